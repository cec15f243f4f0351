//! Restores backups of 0.4.0 whose history goes back to earlier versions.

use serde_json::json;

use super::{BACKUPS, Release, restore};
use crate::http::api::Api;
use crate::support::{TestCluster, configuration};

fn restore_history_of_0_3_0() -> TestCluster {
    let backups = Release::old_backup("from-0.3.0").unpack(BACKUPS);
    restore(&backups.path("plain"), &configuration(1, &[&[1], &[1]]))
}

/// The stored answers include the charts, and the reports of closed periods.
#[test]
fn the_requests_of_0_3_0_keep_their_answers() {
    Release::old_backup("from-0.3.0").check_backups();
}

#[test]
fn the_requests_of_0_2_0_keep_their_answers() {
    Release::old_backup("upgraded").check_backups();
}

#[test]
fn a_ledger_of_0_3_0_keeps_its_chart_and_gets_its_zone_once_and_no_retry_pays_again() {
    let cluster = restore_history_of_0_3_0();
    let api = Api::new(&cluster);
    let lines = json!([{"label": "Cash", "match": "bank"}, {"label": "Cards", "match": "card:*"}]);
    api.get("/v1/ledgers/BOOK1/chart").assert_status(200).has(json!({"lines": lines}));

    // 0.3.0 has paid this at midnight in UTC.
    let retry = |date: &str| {
        let transfer = json!({"ledger": "BOOK1", "from": "bank", "to": "card:dana", "amount": "100"});
        api.pay("october-1", &json!({"effective_at": date, "metadata": {"branch": "north-1"}, "transfers": [transfer]}))
    };
    let balance = || api.get("/v1/ledgers/BOOK1/accounts/card:dana").assert_status(200).json["balance"].clone();
    let before = balance();
    retry("2020-10-15").assert_status(201);

    let define = "ledger define BOOK1 --number 101 --scale 0 --yes --time-zone";
    cluster.run_cli(0, &format!("{define} America/Chicago"));
    cluster.assert_cli(1, &format!("{define} Asia/Kolkata"), "America/Chicago");
    retry("2020-10-15T00:00:00Z").assert_status(201);
    // The plain date now means another instant.
    retry("2020-10-15").assert_status(422);
    assert_eq!(balance(), before);
}

#[test]
fn a_run_of_a_version_without_manifests_is_not_paid_again_in_another_form() {
    let cluster = restore_history_of_0_3_0();
    cluster.scratch.file("raw.csv", "1,21,5\n1,21,5\n");
    cluster.assert_cli(2, "run raw.csv --deadline 60s --run-id raw-1 --code 2", "without a manifest");
    cluster.scratch.file("named.csv", "id,from,to,amount\nx,alice-1,bob-1,0.25\n");
    let line = |options: &str| format!("txn run named.csv --ledger EUR --run-id {options}");
    // A run whose rows all had ids has left no trace of its own id.
    for options in ["named-1", "named-1 --column ignore=id --code 2", "traceless --column ignore=id"] {
        cluster.assert_cli(2, &line(options), "without a manifest");
    }
    cluster.assert_cli(0, &line("named-1 --column ignore=id --adopt"), "1 of them replayed");
    cluster.assert_cli(2, &line("named-1"), "changed or went missing");
    cluster.scratch.file("new.json", r#"{"writes": [{"key": "new", "add": 1}]}"#);
    cluster.assert_cli(0, "txn run new.json --run-id new/1", "1 committed");
}
