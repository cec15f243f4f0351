//! Names and decimal amounts on the command line, in the shell and in run files. The tutorial's test covers the tables.

use std::io::Write;

use drachma_protocol::ids::NodeId;
use serde_json::{Value, json};

use crate::support::{Rig, command, configuration, text, tls::TLS, until};

/// The objects that a command prints. It must end with this status.
#[track_caller]
fn rows(rig: &Rig, status: i32, line: &str) -> Vec<Value> {
    let said = rig.says(status, &format!("{line} --output json"));
    said.lines().filter(|line| line.starts_with('{')).map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Checks some members of each object that a command prints; `null` stands for a missing one.
#[track_caller]
fn prints(rig: &Rig, status: i32, line: &str, expected: Value) {
    let (found, expected) = (rows(rig, status, line), expected.as_array().unwrap());
    let has = |(row, members): (&Value, &Value)| members.as_object().unwrap().iter().all(|(key, it)| row[key] == *it);
    assert!(found.len() == expected.len() && found.iter().zip(expected).all(has), "{line}: {}", json!(found));
}

#[track_caller]
fn balances(rig: &Rig, accounts: &str, expected: &str) {
    let found = rows(rig, 0, &format!("balance {accounts} --ledger EUR"));
    assert_eq!(Vec::from_iter(found.iter().map(|row| row["balance"].as_str().unwrap())).join(" "), expected);
}

fn write(rig: &Rig, name: &str, text: &str) {
    std::fs::write(rig.scratch.0.join(name), text).unwrap();
}

/// Runs lines in a shell, and returns all that it prints.
#[track_caller]
fn shell(rig: &Rig, status: i32, lines: &str) -> String {
    let mut shell = command(&rig.scratch.0, &["shell", "--timeout", "30s", "--config"]);
    let piped = std::process::Stdio::piped;
    shell.arg(rig.cluster.data().join("cluster.toml")).stdin(piped()).stdout(piped()).stderr(piped());
    let mut shell = shell.spawn().unwrap();
    shell.stdin.take().unwrap().write_all(lines.as_bytes()).unwrap();
    let output = shell.wait_with_output().unwrap();
    let said = text(&output.stdout) + &text(&output.stderr);
    assert_eq!(output.status.code(), Some(status), "{lines}{said}");
    said
}

#[test]
fn commands_take_names() {
    let mut rig = Rig::start("named_commands", &(configuration(2, &[&[1], &[2]]) + TLS));
    defines_ledgers_and_accounts(&rig);
    pays_once_under_a_name(&rig);
    refuses_amounts_with_two_meanings(&rig);
    blames_the_cause(&rig);
    holds_and_reverses(&rig);
    looks_up_and_cancels(&rig);
    lists(&rig);
    imports(&rig);
    checks_a_file_before_it_pays(&rig);
    serves_a_tenant(&rig);
    moves_and_closes(&rig);
    says_how_to_end_an_unknown_outcome(&mut rig);
}

fn defines_ledgers_and_accounts(rig: &Rig) {
    rig.expect(2, "account create bank --ledger EUR", "`drachma ledger define` adds one");
    for result in ["created", "exists"] {
        prints(rig, 0, "ledger define EUR --number 978 --scale 2", json!([{"ledger": "EUR", "result": result}]));
    }
    rig.expect(1, "ledger define EUR --number 978 --scale 3", "never changes");
    rig.says(0, "ledger define one --number 1 --scale 1");
    prints(rig, 0, "ledger list", json!([{"ledger": "EUR", "number": 978, "scale": 2}, {"ledger": "one"}]));
    rig.says(0, "account create bank --ledger EUR --rule none --code 2");
    let results = json!([{"result": "exists_different"}, {"account": "customer:alice", "result": "created"}, {}, {}]);
    prints(rig, 1, "account create bank customer:alice fees 42 --ledger EUR", results);
    let alice = json!([{"rule": "no_overdraft", "history": true, "closed": false, "balance": "0.00", "ledger": "EUR"}]);
    prints(rig, 0, "account show customer:alice --ledger EUR", alice);
    rig.expect(1, "account show ~42 --ledger EUR", "ledger EUR has no account ~42");
}

fn pays_once_under_a_name(rig: &Rig) {
    let line = "transfer bank customer:alice 100.0 --ledger EUR --name top-up";
    // Even the first answer may be a replay, if the client has sent a copy.
    prints(rig, 0, line, json!([{"name": "top-up", "outcome": "committed", "amounts": ["100.00"]}]));
    prints(rig, 0, line, json!([{"outcome": "committed", "amounts": ["100.00"], "replayed": true}]));
    rig.expect(6, "transfer customer:alice fees 1.00 --ledger EUR --name top-up", "lookup --name top-up");
    let order = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/named/order.txn");
    write(rig, "order.txn", &std::fs::read_to_string(order).unwrap());
    prints(rig, 0, "txn order.txn", json!([{"name": "order-4711", "amounts": ["20.00", "0.20"]}]));
    rig.expect(0, "get orders/4711", "paid");
    balances(rig, "customer:alice seller:bob fees", "79.80 20.00 0.20");
    // With an id, each order of the transfers would pay.
    let block =
        |first: &str, second: &str| format!("txn --name swap\ntransfer {first} 1\ntransfer {second} 1\ncommit\n");
    shell(rig, 0, &block("1 2", "1001 2"));
    assert!(shell(rig, 6, &block("1001 2", "1 2")).contains("id_conflict"));
    assert_eq!((rig.says(0, "balance 2"), rig.says(0, "balance ~2 --ledger one")), ("12\n".into(), "1.2\n".into()));
    for _ in 0..2 {
        prints(rig, 0, "transfer fees 42 all --ledger EUR --name sweep", json!([{"amounts": ["0.20"]}]));
    }
}

fn refuses_amounts_with_two_meanings(rig: &Rig) {
    for (words, part) in [
        ("bank fees 5000 --ledger EUR", "needs a point"),
        ("bank fees 0.001 --ledger EUR", "never rounded"),
        ("bank fees 1.00 --ledger 978", "need a ledger with a name"),
        ("bank fees 1.00 --ledger EUR --level any", "always linearizable"),
    ] {
        rig.expect(2, &format!("transfer {words} --name free"), part);
    }
    prints(rig, 1, "lookup free", json!([{"outcome": "not_found"}]));
}

fn blames_the_cause(rig: &Rig) {
    let poor = json!([{"outcome": "rejected", "reason": "exceeds_credits", "account": "fees"}]);
    prints(rig, 1, "transfer fees bank 9.00 --ledger EUR --name poor", poor);
    prints(rig, 1, "lookup poor", json!([{"reason": "exceeds_credits", "account": "fees"}, {"effect": "none"}]));
    rig.expect(1, "transfer ~1 2 0.1 --ledger one", "The account with that number is '~2'");
    let said =
        shell(rig, 1, "txn --ledger EUR\ncommitted top-up\nat_least fees 1.00\ntransfer bank fees 1.00\ncommit\n");
    assert!(said.contains("condition 2"), "{said}");
    // The first account of these is innocent.
    prints(rig, 1, "transfer 3 100001 1 --id b1", json!([{"reason": "no_such_account", "account": "100001"}]));
    write(
        rig,
        "raw.json",
        r#"{"id":"b2","operations":[{"transfer":{"debit":3,"credit":4,"amount":1}},
                                                      {"transfer":{"debit":1003,"credit":4,"amount":11}}]}"#,
    );
    for line in ["txn raw.json", "lookup b2", "lookup b2 --at 3"] {
        prints(rig, 1, line, json!([{"reason": "exceeds_credits", "account": "1003"}]));
    }
}

fn holds_and_reverses(rig: &Rig) {
    rig.says(
        0,
        "transfer customer:alice seller:bob 15.00 --ledger EUR --hold --expires 1h --name auth-1 --reference inv-9",
    );
    rig.says(0, "transfer customer:alice fees 1.00 --ledger EUR --pending --name auth-2");
    rig.expect(0, "balance customer:alice --ledger EUR", "79.80\navailable: 63.80");
    let first = json!({"transaction": "auth-1", "from": "customer:alice", "to": "seller:bob", "amount": "15.00"});
    prints(rig, 0, "pending --ledger EUR", json!([first, {"transaction": "auth-2", "expires_at": null}]));
    prints(rig, 0, "pending seller:bob --ledger EUR", json!([first]));
    prints(rig, 0, "transfer capture auth-1 12.00 --name capture-1", json!([{"amounts": ["12.00"]}]));
    rig.says(0, "transfer release auth-2");
    prints(rig, 1, "transfer capture auth-2", json!([{"reason": "pending_already_voided"}]));
    prints(rig, 0, "lookup auth-1", json!([{"hold": "captured", "ended_by": "capture-1"}, {"captured": "12.00"}]));
    rig.says(0, "transfer reverse capture-1 5.00 --name refund-1");
    prints(rig, 1, "transfer reverse capture-1 7.01", json!([{"reason": "exceeds_reversible", "cause": "amount 1"}]));
    prints(rig, 0, "transfer reverse capture-1 --name refund-2", json!([{"amounts": ["7.00"]}]));
    let capture = json!({"captures": "auth-1", "reversals": ["refund-1", "refund-2"]});
    prints(rig, 0, "lookup capture-1", json!([capture, {"reversed": "12.00"}]));
    balances(rig, "customer:alice seller:bob", "79.80 20.00");
}

fn looks_up_and_cancels(rig: &Rig) {
    let order = json!({"reference": "inv-88", "metadata": {"basket": "b7"}, "created": ["seller:bob"], "by": "owner"});
    prints(rig, 0, "lookup order-4711", json!([order, {"to": "seller:bob"}, {"to": "fees", "code": 2}]));
    rig.expect(0, "lookup order-4711 --cancel", "Nothing was undone");
    prints(rig, 1, "lookup late --cancel", json!([{"outcome": "rejected", "reason": "cancelled"}]));
    prints(rig, 1, "transfer bank fees 1.00 --ledger EUR --name late", json!([{"reason": "cancelled"}]));
    let uuid = "550e8400-e29b-41d4-a716-446655440000";
    rig.says(0, &format!("transfer bank fees 0.00 --ledger EUR --name {uuid}"));
    prints(rig, 0, &format!("lookup {uuid}"), json!([{"name": uuid, "outcome": "committed"}, {"amount": "0.00"}]));
    rig.expect(2, &format!("lookup {uuid} --cancel"), "may be an id or a name");
    rig.says(0, &format!("lookup --name {uuid} --cancel"));
    rig.expect(0, "log all --txn top-up", "Commit>");
}

fn lists(rig: &Rig) {
    let names = json!([{"account": "42"}, {"account": "customer:alice"}, {"account": "fees", "next": "fees"}]);
    prints(rig, 0, "account list --ledger EUR --code 1 --limit 3", names);
    prints(rig, 0, "account list --ledger EUR --from fees", json!([{"account": "seller:bob", "balance": "20.00"}]));
    prints(rig, 0, "account list --ledger 978 --code 2", json!([{"balance": "-10000"}]));
    let fee = json!({"transaction": "order-4711", "from": "customer:alice", "amount": "0.20", "reference": "inv-88"});
    prints(rig, 0, "transfer list --account fees --ledger EUR", json!([fee, {"transaction": "sweep", "to": "42"}]));
    prints(rig, 0, "transfer list --code 2 --ledger EUR", json!([fee]));
    prints(rig, 0, "transfer list --reference inv-88", json!([{"amount": "20.00"}, fee]));
    let legs = json!([{"name": "order-4711", "to": "seller:bob", "metadata": {"basket": "b7"}}, {"amount": "0.20"}]);
    prints(rig, 0, "transactions --metadata basket=b7", legs);
    let capture = json!({"name": "capture-1", "of": "auth-1", "effect": "captured"});
    let first = rows(rig, 0, "transactions --text auth-1 --limit 1");
    prints(rig, 0, "transactions --text auth-1", json!([capture, {"name": "auth-1", "effect": "held"}]));
    prints(rig, 0, &format!("transactions --from {}", first[0]["next"].as_str().unwrap()), json!([{"name": "auth-1"}]));
    let poor = json!([{"name": "poor", "reason": "exceeds_credits"}]);
    prints(rig, 0, "transactions --ledger EUR --account fees --outcome rejected --amount 9.00", poor);
    prints(rig, 0, "transactions --text late --outcome any", json!([{"reason": "cancelled", "amount": null}]));
    rig.expect(2, "transactions --metadata basket", "KEY=VALUE");
    rig.expect(0, "transactions --text auth --outcome any", "not a part of one");
    rig.expect(0, "transactions --until 2020-01-01", "add --effective");
    prints(rig, 0, "transfer list --pending fees --ledger EUR", json!([{"transaction": "auth-2", "hold": "released"}]));
    let head = json!({"opening": "0.00", "closing": "20.00", "complete": false});
    let first = rows(rig, 0, "account statement seller:bob --ledger EUR --limit 2");
    let line = format!("account history seller:bob --ledger EUR --from {}", first[2]["next"].as_str().unwrap());
    let refunds = [json!({"transaction": "refund-1", "amount": "-5.00", "balance": "27.00"}), json!({"next": null})];
    prints(rig, 0, &line, json!([head, refunds[0], refunds[1]]));
    let at = first[2]["at"].as_str().unwrap();
    let line = format!("account statement seller:bob --ledger EUR --until {at}");
    prints(rig, 0, &line, json!([{"closing": "20.00", "complete": true}, {"other": "customer:alice"}]));
    assert_eq!(
        rig.says(0, &format!("balance seller:bob --ledger EUR --at {}", first[1]["at"].as_str().unwrap())),
        "0.00\n"
    );
    assert_eq!(rig.says(0, "balance 2 --at 2001-01-01"), "10\n");
    let sums =
        json!([{"code": 1, "accounts": 4, "balance": "100.00"}, {"code": 2}, {"code": "all", "balance": "0.00"}]);
    prints(rig, 0, "trial-balance --ledger EUR", sums);
    prints(
        rig,
        0,
        "trial-balance --ledger 978",
        json!([{"balance": "10000"}, {"balance": "-10000"}, {"balance": "0"}]),
    );
}

fn imports(rig: &Rig) {
    rig.says(0, "account create old:a old:b --ledger EUR");
    let (header, first) = ("No;Booked;Soll;Haben;Sum;Text;Clerk\n", "old:1;2020-01-31;bank;old:a;10.50;wages;x\n");
    let line = "run old.csv --deadline 30s --ledger EUR --column id=No --column effective_at=Booked --column from=Soll \
                --column to=Haben --column metadata.memo=Text --column ignore=7";
    write(rig, "old.csv", &format!("{header}{first}"));
    rig.expect(0, line, "audit: clean; conserved, 1 acknowledged, 0 missing");
    write(rig, "old.csv", &format!("{header}{first}old:2;2020-02-01;old:a;old:b;0.5;;y\n"));
    let found = rows(rig, 0, line);
    assert!(
        found[1]["id"] == "old:1" && found[1]["replayed"] == true && found[2]["outcome"] == "committed",
        "{found:?}"
    );
    assert!(found[4]["account"] == "old:a" && found[4]["replicas"].to_string().contains("\"10.00\""), "{found:?}");
    let line = "account statement old:a --ledger EUR --effective --since 2020-02-01 --until 2020-03-01";
    let entry = json!({"transaction": "old:2", "effective_at": "2020-02-01T00:00:00.000000Z"});
    prints(rig, 0, line, json!([{"opening": "10.50", "closing": "10.00", "complete": false}, entry]));
    prints(rig, 0, "lookup old:1", json!([{"metadata": {"memo": "wages"}}, {}]));

    // Without ids: reordered, written differently, and with one more row.
    let line = "run pay.csv --deadline 30s --ledger EUR --run-id may";
    write(rig, "pay.csv", "old:a,old:b,1.0\nold:a,old:b,1.0\nbank,old:b,2.00\n");
    rig.says(0, line);
    write(rig, "pay.csv", "to,from,amount\nold:b,bank,2.0\nold:b,old:a,1.00\nold:b,old:a,1.00\nold:b,old:a,99.00\n");
    rig.expect(1, line, "rejected: exceeds_credits (old:a lacks funds)");
    write(rig, "pay.csv", "1,\"(bank, old:a, 1.00) + (old:a, old:b, 9.00); (old:b)\",\n");
    assert_eq!(rows(rig, 0, line)[2]["value"], "13.50");
    rig.expect(0, "reshard plan plan.txt --from pay.csv --ledger EUR", "on 1 transactions");

    write(rig, "raw.csv", "id,from,to,amount,effective_at\nc1,5,6,1,2020-01-31\n");
    rig.says(0, "run raw.csv --deadline 30s");
    prints(rig, 0, "transfer list --account 5", json!([{"effective_at": "2020-01-31T00:00:00.000000Z"}]));
}

fn checks_a_file_before_it_pays(rig: &Rig) {
    for (options, row, part) in [
        ("", "bank,old:a,1.00,EUR", "bad.csv:2:1: this payment has no name"),
        (" --run-id x", "bank,old:a,100,EUR", "bad.csv:3:1: 100 needs a point"),
        (" --run-id x", "bank,typo,1.00,EUR", "bad.csv:3:1: ledger EUR has no account typo"),
        (" --run-id x", "bank,old:a,1.00,USD", "bad.csv:3:1: no ledger is named USD"),
    ] {
        write(rig, "bad.csv", &format!("from,to,amount,ledger\nbank,old:a,1.00,EUR\n{row}\n"));
        rig.expect(2, &format!("run bad.csv --deadline 30s{options}"), part);
    }
    balances(rig, "old:a", "0.00");
}

fn serves_a_tenant(rig: &Rig) {
    rig.add_users(&["shop --role poster --ledgers 978 --names shop"]);
    let file = rig.identity("shop");
    let shop = |line: &str| format!("{line} --identity {}", file.display());
    rig.says(0, &shop("transfer bank old:a 1.00 --ledger EUR --name shop:1"));
    for line in ["account list --ledger EUR", "pending --ledger EUR", "trial-balance --ledger EUR"] {
        rig.says(0, &shop(line));
    }
    prints(rig, 1, &shop("lookup top-up"), json!([{"outcome": "not_found"}]));
    // The names of others are hidden.
    let line = shop("account statement 42 --ledger EUR");
    prints(rig, 0, &line, json!([{}, {"transaction": null, "other": "fees", "amount": "0.20"}]));
}

fn moves_and_closes(rig: &Rig) {
    for group in ["g1", "g2"] {
        rig.says(0, &format!("account move old:a {group} --ledger EUR"));
    }
    rig.expect(1, "account close old:a --ledger EUR", "pay out its balance first");
    rig.says(0, "transfer old:a bank all --ledger EUR");
    prints(rig, 0, "account close old:a --ledger EUR", json!([{"closed": true}]));
    prints(rig, 1, "transfer bank old:a 1.00 --ledger EUR", json!([{"reason": "closed", "account": "old:a"}]));
    prints(rig, 0, "account open old:a --ledger EUR", json!([{"closed": false}]));
}

fn says_how_to_end_an_unknown_outcome(rig: &mut Rig) {
    rig.cluster.kill(NodeId(2)).unwrap();
    // On a busy machine, the short timeout may already end while it connects.
    until("the command says how to cancel", || {
        rig.says(3, "transfer bank old:a 1.00 --ledger EUR --name lost").contains("drachma lookup --name lost --cancel")
    });
    rig.start_all();
    rig.says(0, "transfer bank old:a 1.00 --ledger EUR --name lost");
    balances(rig, "old:a", "1.00");
}
