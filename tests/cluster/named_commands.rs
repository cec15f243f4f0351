//! Names and decimal amounts on the command line, in the shell and in run files. The tutorial's test covers the tables.

use std::io::Write;

use drachma_client::{Operation, Transaction, TransferId};
use drachma_protocol::ids::NodeId;
use serde_json::{Value, json};

use crate::http::api::{Api, assert_has, one};
use crate::support::{TestCluster, command, configuration, text, transfer, wait_until};

/// The objects that a command prints. It must end with this status.
#[track_caller]
fn rows(cluster: &TestCluster, status: i32, line: &str) -> Vec<Value> {
    let output = cluster.run_cli(status, &format!("{line} --output json"));
    output.lines().filter(|line| line.starts_with('{')).map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Checks some members of each object that a command prints; `null` stands for a missing one.
#[track_caller]
fn assert_prints(cluster: &TestCluster, status: i32, line: &str, expected: Value) {
    assert_has(&json!(rows(cluster, status, line)), &expected);
}

#[track_caller]
fn assert_balances(cluster: &TestCluster, accounts: &str, expected: &str) {
    let found = rows(cluster, 0, &format!("balance {accounts} --ledger EUR"));
    assert_eq!(found.iter().map(|row| row["balance"].as_str().unwrap()).collect::<Vec<_>>().join(" "), expected);
}

fn write(cluster: &TestCluster, name: &str, text: &str) {
    std::fs::write(cluster.scratch.0.join(name), text).unwrap();
}

/// Runs lines in a shell, and returns all that it prints.
#[track_caller]
fn shell(cluster: &TestCluster, status: i32, lines: &str) -> String {
    let mut shell = command(&cluster.scratch.0, &["shell", "--timeout", "30s", "--config"]);
    let piped = std::process::Stdio::piped;
    shell.arg(cluster.local.data().join("cluster.toml")).stdin(piped()).stdout(piped()).stderr(piped());
    let mut shell = shell.spawn().unwrap();
    shell.stdin.take().unwrap().write_all(lines.as_bytes()).unwrap();
    let output = shell.wait_with_output().unwrap();
    let printed = text(&output.stdout) + &text(&output.stderr);
    assert_eq!(output.status.code(), Some(status), "{lines}{printed}");
    printed
}

#[test]
fn commands_take_names() {
    let mut cluster = TestCluster::with_http("named_commands", &configuration(2, &[&[1], &[2]]));
    defines_ledgers_and_accounts(&cluster);
    pays_once_under_a_name(&cluster);
    refuses_amounts_with_two_meanings(&cluster);
    a_rejection_names_its_cause(&cluster);
    holds_and_reverses(&cluster);
    looks_up_and_cancels(&cluster);
    lists(&cluster);
    prints_what_the_api_answers(&cluster);
    imports(&cluster);
    serves_a_tenant(&cluster);
    moves_and_closes(&cluster);
    says_how_to_end_an_unknown_outcome(&mut cluster);
}

fn defines_ledgers_and_accounts(cluster: &TestCluster) {
    cluster.assert_cli(2, "account create bank --ledger EUR", "`drachma ledger define` adds one");
    for result in ["created", "exists"] {
        assert_prints(
            cluster,
            0,
            "ledger define EUR --number 978 --scale 2",
            json!([{"name": "EUR", "result": result}]),
        );
    }
    cluster.assert_cli(1, "ledger define EUR --number 978 --scale 3", "never changes");
    cluster.run_cli(0, "ledger define one --number 1 --scale 1");
    assert_prints(cluster, 0, "ledger list", json!([{"name": "EUR", "number": 978, "scale": 2}, {"name": "one"}]));
    cluster.run_cli(0, "account create bank --ledger EUR --rule none --code 2");
    let results = json!([{"result": "exists_different"}, {"name": "customer:alice", "result": "created"}, {}, {}]);
    assert_prints(cluster, 1, "account create bank customer:alice fees 42 --ledger EUR", results);
    cluster.assert_cli(1, "account create bank --ledger EUR", "rule, code and history never change");
    let alice = json!([{"rule": "no_overdraft", "history": true, "closed": false, "balance": "0.00", "ledger": "EUR"}]);
    assert_prints(cluster, 0, "account show customer:alice --ledger EUR", alice);
    cluster.assert_cli(1, "account show ~42 --ledger EUR", "ledger EUR has no account ~42");
}

fn pays_once_under_a_name(cluster: &TestCluster) {
    let line = "pay bank customer:alice 100.0 --ledger EUR --name top-up";
    // Even the first answer may be a replay, if the client has sent a copy.
    assert_prints(
        cluster,
        0,
        line,
        json!([{"id": "top-up", "outcome": "committed", "transfers": [{"amount": "100.00"}]}]),
    );
    assert_prints(
        cluster,
        0,
        line,
        json!([{"outcome": "committed", "transfers": [{"amount": "100.00"}], "replayed": true}]),
    );
    cluster.assert_cli(6, "pay customer:alice fees 1.00 --ledger EUR --name top-up", "txn show top-up");
    let order = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/transactions/order.json");
    write(cluster, "order.json", &std::fs::read_to_string(order).unwrap());
    assert_prints(cluster, 0, "txn run order.json", json!([{"id": "order-4711", "outcome": "committed"}]));
    cluster.assert_cli(0, "kv get orders/4711", "paid");
    assert_balances(cluster, "customer:alice seller:bob fees", "79.80 20.00 0.20");
    // A name also conflicts if the transfers are reordered. A raw id would not: it belongs to the first debit account.
    for (status, payers, outcome) in [(0, ["~1", "~1001"], "committed"), (6, ["~1001", "~1"], "conflict")] {
        let transfers = payers.map(|from| json!({"ledger": "one", "from": from, "to": "~2", "amount": "0.1"}));
        write(cluster, "swap.json", &json!({"id": "swap", "transfers": transfers}).to_string());
        assert!(shell(cluster, status, "txn run swap.json\n").contains(outcome));
    }
    assert_eq!(
        (cluster.run_cli(0, "balance 2"), cluster.run_cli(0, "balance ~2 --ledger one")),
        ("12\n".into(), "1.2\n".into())
    );
    for _ in 0..2 {
        assert_prints(
            cluster,
            0,
            "pay fees 42 --sweep --ledger EUR --name sweep",
            json!([{"transfers": [{"amount": "0.20"}]}]),
        );
    }
}

fn refuses_amounts_with_two_meanings(cluster: &TestCluster) {
    for (words, part) in [
        ("bank fees 5000 --ledger EUR", "needs a point"),
        ("bank fees 0.001 --ledger EUR", "never rounded"),
        ("bank fees 1.00 --ledger 978", "the ledger's name"),
    ] {
        cluster.assert_cli(2, &format!("pay {words} --name free"), part);
    }
    cluster.assert_cli(2, "balance bank --ledger EUR --level any", "always linearizable");
    assert_prints(cluster, 1, "txn show free", json!([{"code": "no_such_transaction", "final": false}]));
}

fn a_rejection_names_its_cause(cluster: &TestCluster) {
    let poor = json!([{"outcome": "rejected", "code": "exceeds_credits", "account": "fees"}]);
    assert_prints(cluster, 1, "pay fees bank 9.00 --ledger EUR --name poor", poor);
    assert_prints(cluster, 1, "txn show poor", json!([{"code": "exceeds_credits", "account": "fees"}]));
    cluster.assert_cli(1, "txn show poor", "none");
    cluster.assert_cli(1, "pay ~1 2 0.1 --ledger one --name digits", "Here, 2 is a name");
    let guarded = json!({
        "id": "guarded",
        "conditions": [{"committed": "top-up"}, {"ledger": "EUR", "account": "fees", "at_least": "1.00"}],
        "transfers": [{"ledger": "EUR", "from": "bank", "to": "fees", "amount": "1.00"}],
    });
    write(cluster, "guarded.json", &guarded.to_string());
    cluster.assert_cli(1, "txn run guarded.json", "rejected: condition, at /conditions/1");
    // The rejection names the account that caused it, which here is not the first one.
    assert_prints(cluster, 1, "transfer 3 100001 1 --id b1", json!([{"code": "no_such_account", "account": "100001"}]));
    let transfers = [transfer(0, 3, 4, 1), transfer(0, 1003, 4, 11)].map(Operation::Transfer);
    cluster.block_on(cluster.client.transact(&Transaction::new(TransferId(0xb2), Vec::new(), transfers.into()), None));
    for line in ["txn show --id b2", "txn show --id b2 --account 3"] {
        assert_prints(cluster, 1, line, json!([{"code": "exceeds_credits", "account": "1003"}]));
    }
}

fn holds_and_reverses(cluster: &TestCluster) {
    cluster.run_cli(0, "pay customer:alice seller:bob 15.00 --ledger EUR --hold 1h --name auth-1 --reference inv-9");
    cluster.run_cli(0, "pay customer:alice fees 1.00 --ledger EUR --hold forever --name auth-2");
    cluster.assert_cli(0, "balance customer:alice --ledger EUR", "79.80\navailable: 63.80");
    let first = json!({"transaction": "auth-1", "from": "customer:alice", "to": "seller:bob", "amount": "15.00"});
    assert_prints(
        cluster,
        0,
        "account holds --ledger EUR",
        json!([first, {"transaction": "auth-2", "expires_at": null}]),
    );
    assert_prints(cluster, 0, "account holds seller:bob --ledger EUR", json!([first]));
    assert_prints(
        cluster,
        0,
        "txn capture auth-1 12.00 --name capture-1",
        json!([{"transfers": [{"amount": "12.00"}]}]),
    );
    cluster.assert_cli(1, "txn reverse auth-2 --full --name undo-2", "`drachma txn release`");
    cluster.run_cli(0, "txn release auth-2 --name release-2");
    assert_prints(
        cluster,
        1,
        "txn capture auth-2 --full --name capture-2",
        json!([{"code": "pending_already_voided"}]),
    );
    let captured =
        json!({"hold": {"state": "captured", "ended_by": "capture-1"}, "transfers": [{"captured": "12.00"}]});
    assert_prints(cluster, 0, "txn show auth-1", json!([captured]));
    cluster.run_cli(0, "txn reverse capture-1 5.00 --name refund-1");
    let excess = json!([{"code": "exceeds_reversible", "pointer": "#/amounts/0"}]);
    assert_prints(cluster, 1, "txn reverse capture-1 7.01 --name excess", excess);
    assert_prints(
        cluster,
        0,
        "txn reverse capture-1 --full --name refund-2",
        json!([{"transfers": [{"amount": "7.00"}]}]),
    );
    let capture =
        json!({"captures": "auth-1", "reversals": ["refund-1", "refund-2"], "transfers": [{"reversed": "12.00"}]});
    assert_prints(cluster, 0, "txn show capture-1", json!([capture]));
    assert_balances(cluster, "customer:alice seller:bob", "79.80 20.00");
}

fn looks_up_and_cancels(cluster: &TestCluster) {
    let order = json!({
        "reference": "inv-88",
        "metadata": {"basket": "b7"},
        "created": [{"name": "seller:bob"}],
        "transfers": [{"to": "seller:bob"}, {"to": "fees", "code": 2}],
        "by": "owner",
    });
    assert_prints(cluster, 0, "txn show order-4711", json!([order]));
    cluster.assert_cli(1, "txn cancel order-4711", "Nothing was undone");
    assert_prints(cluster, 0, "txn cancel late", json!([{"outcome": "rejected", "code": "cancelled"}]));
    assert_prints(cluster, 1, "pay bank fees 1.00 --ledger EUR --name late", json!([{"code": "cancelled"}]));
    let uuid = "550e8400-e29b-41d4-a716-446655440000";
    cluster.run_cli(0, &format!("pay bank fees 0.00 --ledger EUR --name {uuid}"));
    assert_prints(cluster, 0, &format!("txn show {uuid}"), json!([{"id": uuid, "outcome": "committed"}]));
    cluster.assert_cli(2, &format!("txn cancel {uuid}"), "may be an id or a name");
    cluster.run_cli(1, &format!("txn cancel --name {uuid}"));
    for line in [format!("txn show --id {uuid}"), format!("txn cancel --id {uuid} --key k")] {
        cluster.assert_cli(1, &line, &format!("a transaction with the name {uuid} has committed"));
    }
    cluster.run_cli(0, "kv put lock mine");
    let locked = "pay bank fees 0.00 --ledger EUR --if lock";
    assert_prints(cluster, 1, &format!("{locked} yours --name deposed"), json!([{"code": "condition"}]));
    assert_prints(cluster, 0, &format!("{locked} mine --name holder"), json!([{"outcome": "committed"}]));
    cluster.assert_cli(1, "txn show b1", "txn show --id b1");
    cluster.assert_cli(0, "log all --txn top-up", "Commit>");
}

fn lists(cluster: &TestCluster) {
    let names = json!([{"name": "42"}, {"name": "customer:alice"}, {"name": "fees", "next": "fees"}]);
    assert_prints(cluster, 0, "account list --ledger EUR --code 1 --limit 3", names);
    assert_prints(
        cluster,
        0,
        "account list --ledger EUR --from fees",
        json!([{"name": "seller:bob", "balance": "20.00"}]),
    );
    assert_prints(cluster, 0, "account list --ledger 978 --code 2", json!([{"name": "bank", "balance": "-100.00"}]));
    let order = json!({"id": "order-4711", "transfers": [{"amount": "20.00"}, {"amount": "0.20"}]});
    assert_prints(cluster, 0, "txn list --reference inv-88", json!([order]));
    assert_prints(cluster, 0, "txn list --metadata basket=b7", json!([order]));
    let capture = json!({"id": "capture-1", "captures": "auth-1", "transfers": [{"effect": "captured"}]});
    let first = rows(cluster, 0, "txn list --text auth-1 --limit 1");
    assert_prints(
        cluster,
        0,
        "txn list --text auth-1",
        json!([capture, {"id": "auth-1", "transfers": [{"effect": "held"}]}]),
    );
    assert_prints(
        cluster,
        0,
        &format!("txn list --from {}", first[0]["next"].as_str().unwrap()),
        json!([{"id": "auth-1"}]),
    );
    let poor = json!([{"id": "poor", "code": "exceeds_credits"}]);
    assert_prints(cluster, 0, "txn list --ledger EUR --account fees --outcome rejected --amount 9.00", poor);
    assert_prints(cluster, 0, "txn list --text late --outcome any", json!([{"code": "cancelled", "transfers": []}]));
    cluster.assert_cli(2, "txn list --metadata basket", "KEY=VALUE");
    cluster.assert_cli(0, "txn list --text auth --outcome any", "not a part of one");
    cluster.assert_cli(0, "txn list --until 2020-01-01", "add --dates effective");
    assert_prints(cluster, 0, "txn show auth-2", json!([{"hold": {"state": "released"}}]));
    let first = rows(cluster, 0, "account statement seller:bob --ledger EUR --limit 2").remove(0);
    let line = format!("account statement seller:bob --ledger EUR --from {}", first["next"].as_str().unwrap());
    let refunds = json!([{"transaction": "refund-1", "amount": "-5.00", "balance": "27.00"}, {}]);
    let rest = json!({"opening": "0.00", "closing": "20.00", "complete": false, "data": refunds, "next": null});
    assert_prints(cluster, 0, &line, json!([rest]));
    let date_of = |entry: usize| first["data"][entry]["at"].as_str().unwrap();
    let line = format!("account statement seller:bob --ledger EUR --until {}", date_of(1));
    assert_prints(
        cluster,
        0,
        &line,
        json!([{"closing": "20.00", "complete": true, "data": [{"other": "customer:alice"}]}]),
    );
    let past = cluster.run_cli(0, &format!("balance seller:bob --ledger EUR --at {}", date_of(0)));
    assert!(past.starts_with("0.00\nBy posting dates in UTC"), "{past}");
    let past = cluster.run_cli(0, "balance 2 --at 2001-01-01");
    assert_eq!(past, "10\nBy posting dates in UTC, before 2001-01-01T00:00:00Z\n");
    let sums = json!({"codes": [{"code": 1, "accounts": 4, "balance": "100.00"}, {"code": 2}], "balance": "0.00"});
    for ledger in ["EUR", "978"] {
        assert_prints(cluster, 0, &format!("ledger trial-balance --ledger {ledger}"), json!([sums]));
    }
}

fn prints_what_the_api_answers(cluster: &TestCluster) {
    let api = Api::new(cluster);
    cluster.run_cli(0, "pay bank fees 0.01 --ledger EUR --hold 1h --name open");
    cluster.run_cli(0, "account update fees --ledger EUR --metadata tier=gold --name tier");
    let fees = "/v1/ledgers/EUR/accounts/fees";
    // A ledger's number changes neither names nor amounts.
    for ledger in ["EUR", "978"] {
        for (command, path) in [
            ("balance", ""),
            ("balance --at 2020-01-01", "?at=2020-01-01T00:00:00Z"),
            ("account show --metadata", "?include=metadata"),
            ("account statement", "/entries"),
        ] {
            let answer = api.get(&format!("{fees}{path}")).assert_status(200).json;
            assert_eq!(rows(cluster, 0, &format!("{command} fees --ledger {ledger}")), [answer], "{command}");
        }
    }
    for (line, path) in [
        ("account holds fees --ledger EUR", format!("{fees}/holds")),
        ("account updates fees --ledger EUR", format!("{fees}/updates")),
        ("ledger list", "/v1/ledgers".to_owned()),
        ("txn list", "/v1/transactions".to_owned()),
    ] {
        assert_eq!(rows(cluster, 0, line), api.list(&path, "", 100), "{line}");
    }
    assert_eq!(rows(cluster, 0, "access whoami"), [api.get("/v1/whoami").json]);
    for (name, shown, cancelled) in [("auth-1", 0, 1), ("poor", 1, 0), ("unused", 1, 0)] {
        let path = format!("/v1/transactions/{name}");
        assert_eq!(rows(cluster, shown, &format!("txn show {name}")), [api.get(&path).json]);
        assert_eq!(
            rows(cluster, cancelled, &format!("txn cancel {name}")),
            [api.post(&(path + "/cancel"), json!({})).json]
        );
    }
    for (status, name, [from, to, amount]) in [
        (0, "top-up", ["bank", "customer:alice", "100.00"]),
        (1, "poor", ["fees", "bank", "9.00"]),
        (6, "top-up", ["bank", "fees", "1.00"]),
    ] {
        let mut answer = api.pay(name, &one(from, to, amount)).json;
        if status != 6 {
            answer["replayed"] = json!(true);
        }
        assert_eq!(rows(cluster, status, &format!("pay {from} {to} {amount} --ledger EUR --name {name}")), [answer]);
    }
}

fn imports(cluster: &TestCluster) {
    cluster.run_cli(0, "account create old:a old:b --ledger EUR");
    let header = "No;Booked;Soll;Haben;Sum;Text;Clerk\n";
    let first = "old:1;2020-01-31;bank;old:a;10.50;wages;x\n";
    let line = "txn run old.csv --run-id old --ledger EUR --column id=No --column effective_at=Booked \
                --column from=Soll --column to=Haben --column metadata.memo=Text --column ignore=7";
    write(cluster, "old.csv", &format!("{header}{first}"));
    cluster.assert_cli(0, line, "1 row: 1 committed");
    write(cluster, "old.csv", &format!("{header}{first}old:2;2020-02-01;old:a;old:b;0.5;;y\n"));
    assert_prints(
        cluster,
        0,
        line,
        json!([{"id": "old:1", "replayed": true}, {"id": "old:2", "outcome": "committed"}]),
    );
    assert_balances(cluster, "old:a", "10.00");
    let line = "account statement old:a --ledger EUR --dates effective --since 2020-02-01 --until 2020-03-01";
    let entry = json!({"transaction": "old:2", "effective_at": "2020-02-01T00:00:00.000000Z"});
    assert_prints(
        cluster,
        0,
        line,
        json!([{"opening": "10.50", "closing": "10.00", "complete": false, "data": [entry]}]),
    );
    assert_prints(cluster, 0, "txn show old:1", json!([{"metadata": {"memo": "wages"}}]));

    // Without ids: reordered, written differently, and with one more row.
    let line = "txn run pay.csv --ledger EUR --run-id may";
    write(cluster, "pay.csv", "old:a,old:b,1.0\nold:a,old:b,1.0\nbank,old:b,2.00\n");
    cluster.run_cli(0, line);
    write(
        cluster,
        "pay.csv",
        "to,from,amount\nold:b,bank,2.0\nold:b,old:a,1.00\nold:b,old:a,1.00\nold:b,old:a,99.00\n",
    );
    cluster.assert_cli(1, line, "rejected: exceeds_credits, account old:a");
    write(cluster, "pay.csv", "old:a,old:b,8.00\n");
    cluster.run_cli(0, "txn run pay.csv --ledger EUR --run-id june");
    assert_balances(cluster, "old:a old:b", "0.00 12.50");
    cluster.assert_cli(0, "reshard plan plan.txt --from pay.csv --ledger EUR", "on 1 transactions");

    write(cluster, "raw.csv", "id,from,to,amount,effective_at\nc1,5,6,1,2020-01-31\n");
    cluster.run_cli(0, "run raw.csv --deadline 30s");
    let entry = json!({"effective_at": "2020-01-31T00:00:00.000000Z"});
    assert_prints(cluster, 0, "account statement ~5 --ledger one", json!([{"data": [entry]}]));
}

fn serves_a_tenant(cluster: &TestCluster) {
    cluster.add_users(&["shop --role poster --ledgers 978 --names shop"]);
    let file = cluster.identity("shop");
    let shop = |line: &str| format!("{line} --identity {}", file.display());
    cluster.run_cli(0, &shop("pay bank old:a 1.00 --ledger EUR --name shop:1"));
    for line in ["account list --ledger EUR", "account holds --ledger EUR", "ledger trial-balance --ledger EUR"] {
        cluster.run_cli(0, &shop(line));
    }
    assert_prints(cluster, 1, &shop("txn show top-up"), json!([{"code": "no_such_transaction", "final": false}]));
    // The names of others are hidden.
    let line = shop("account statement 42 --ledger EUR");
    assert_prints(cluster, 0, &line, json!([{"data": [{"transaction": null, "other": "fees", "amount": "0.20"}]}]));
}

fn moves_and_closes(cluster: &TestCluster) {
    for group in ["g1", "g2"] {
        cluster.run_cli(0, &format!("account move old:a {group} --ledger EUR"));
    }
    cluster.assert_cli(1, "account close old:a --ledger EUR", "pay out its balance first");
    cluster.run_cli(0, "pay old:a bank --sweep --ledger EUR --name empty");
    assert_prints(cluster, 0, "account close old:a --ledger EUR", json!([{"closed": true}]));
    assert_prints(
        cluster,
        1,
        "pay bank old:a 1.00 --ledger EUR --name closed",
        json!([{"code": "closed", "account": "old:a"}]),
    );
    assert_prints(cluster, 0, "account open old:a --ledger EUR", json!([{"closed": false}]));
}

fn says_how_to_end_an_unknown_outcome(cluster: &mut TestCluster) {
    cluster.local.kill(NodeId(2)).unwrap();
    // On a busy machine, the short timeout may already end while it connects.
    wait_until("the command says how to cancel", || {
        cluster.run_cli(3, "pay bank old:a 1.00 --ledger EUR --name lost").contains("drachma txn cancel --name lost")
    });
    cluster.start_all();
    cluster.run_cli(0, "pay bank old:a 1.00 --ledger EUR --name lost");
    assert_balances(cluster, "old:a", "1.00");
}
