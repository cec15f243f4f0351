//! `db`, `log` and the commands that move accounts show names instead of numbers, also during an outage.

use drachma_protocol::ids::NodeId;
use drachma_protocol::model::{AccountName, TxnName};
use serde_json::{Value, json};

use crate::http::api::assert_has;
use crate::support::{TestCluster, configuration, wait_until};

/// What a command prints, with single spaces between the columns.
fn table(cluster: &TestCluster, line: &str) -> String {
    let output = cluster.run_cli(0, line);
    output.lines().map(|row| row.split_whitespace().collect::<Vec<_>>().join(" ") + "\n").collect()
}

fn rows(cluster: &TestCluster, line: &str) -> Value {
    let output = cluster.run_cli(0, &format!("{line} --output json"));
    output.lines().filter(|row| row.starts_with('{')).map(|row| serde_json::from_str::<Value>(row).unwrap()).collect()
}

#[track_caller]
fn assert_shows(cluster: &TestCluster, line: &str, part: &str) {
    let shown = table(cluster, line);
    assert!(shown.contains(part), "{line}: no `{part}` in:\n{shown}");
}

fn number_of(account: &str) -> String {
    account.parse::<AccountName>().unwrap().account(978).to_string()
}

#[test]
fn accounts_and_payments_are_shown_by_name() {
    let mut cluster = TestCluster::start("names_in_logs", &configuration(4, &[&[4], &[1, 2, 3], &[4]]));
    for line in [
        "ledger define EUR --number 978 --scale 2",
        "account create bank --ledger EUR --rule none",
        "account create alice --ledger EUR",
        "account move alice g2 --ledger EUR",
        "account move bank g1 --ledger EUR",
        "pay bank alice 5.00 --ledger EUR --name top-up",
        "txn cancel late",
    ] {
        cluster.run_cli(0, line);
    }
    wait_until("all replicas show the payment", || {
        table(&cluster, "db").contains("\nEUR/alice 5.00 5.00 5.00\nEUR/bank -5.00\n")
    });

    let alice = number_of("alice");
    let bank = number_of("bank");
    assert_shows(&cluster, "log n3", "<top-up, Start>\n<top-up, Update, EUR/alice, 5.00>\n<top-up, Commit>\n");
    assert_shows(&cluster, "log all", "<late, Abort>");
    assert_shows(&cluster, "log committed n3", " EUR/bank EUR/alice 5.00 credit ");
    assert_shows(&cluster, "cluster events", "account EUR/bank to g1");

    // JSON keeps the numbers, and the smallest unit.
    let balances = json!([{"account": alice, "account_name": "alice", "ledger": "EUR", "replicas": {"n3": "500"}}]);
    assert_has(&rows(&cluster, "db n3"), &balances);
    let id = "top-up".parse::<TxnName>().unwrap().id().to_string();
    let start = json!({"id": id, "name": "top-up", "account_name": null});
    let update = json!({"account": alice, "account_name": "alice", "ledger": "EUR", "balance": "500"});
    assert_has(&rows(&cluster, "log n3 --txn top-up"), &json!([start, update, start]));
    let posted =
        json!([{"debit": bank, "debit_name": "bank", "credit_name": "alice", "ledger": "EUR", "amount": "500"}]);
    assert_has(&rows(&cluster, "log committed n3"), &posted);

    // The plan says that alice is in g3, so the account is skipped.
    let plan = cluster.scratch.file("plan.txt", &format!("{alice} g3 g1\n"));
    assert_shows(&cluster, &format!("reshard apply {plan} --dry-run"), "\nEUR/alice g3 g1 elsewhere ");

    // One replica is enough.
    for node in [1, 2] {
        cluster.local.kill(NodeId(node)).unwrap();
    }
    assert_shows(&cluster, "db g2", "\nEUR/alice down down 5.00\n");

    // Without any replica of its group, an account keeps its number.
    cluster.local.kill(NodeId(4)).unwrap();
    let posted = json!([{"debit": bank, "debit_name": null, "credit_name": "alice"}]);
    assert_has(&rows(&cluster, "log committed n3"), &posted);
    assert_shows(&cluster, "log committed n3", &format!(" {bank} "));
}
