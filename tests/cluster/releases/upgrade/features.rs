//! Uses many features on the accounts, payments, holds, keys and files from before the upgrade. The console, S3 and
//! the memory budget are left to their own tests.

use std::fs;
use std::io::Read;
use std::net::TcpListener;

use drachma_protocol::ids::NodeId;
use serde_json::{Value, json};

use super::{BACKUP, REQUESTS, cursor_of_now, rows};
use crate::http::api::{Api, assert_has, leg, one};
use crate::releases::{FOLLOW_UPS, Release};
use crate::scrub::{flip, history};
use crate::support::{KillOnDrop, ScratchDir, TIMEOUT, TestCluster, configuration, text, wait_until};

/// Each part continues with the balances that the earlier ones leave.
pub(super) fn use_all(cluster: &TestCluster, api: &Api) {
    access_list(cluster, api);
    lists(cluster, api);
    webhook(cluster);
    // Otherwise a reader at the end of the stream would wait for long.
    let stream = api.with("Prefer", "wait=5");
    let basket = || stream.stream("/v1/changes", "ledger=EUR&keys=basket&limit=1000");
    assert!(basket().0.contains("cGVhcnM="), "the stream has the deleted value `pears`");
    apply_settings(cluster);
    wait_until("the deleted value is erased", || basket().1.json["code"] == "keys_trimmed");
    restore_in_a_gap(cluster, api);
    holds_limit(cluster, api);
    controls(cluster, api);
    new_forms(cluster, api);
    reports_and_closing(cluster, api);
    events_and_export(cluster);
    repair(cluster);
}

/// A member of each row.
fn column(rows: &[Value], name: &str) -> Value {
    rows.iter().map(|row| row[name].clone()).collect()
}

fn access_list(cluster: &TestCluster, api: &Api) {
    let created = cluster.run_cli(0, "access token create shop --role manager --ledgers EUR --names all");
    let token = created.lines().next().unwrap();
    let shop = api.as_user(token);
    assert_eq!(shop.balance("alice-1"), api.balance("alice-1"));
    for caller in [api, &shop] {
        caller.pay("all", &one("bob-1", "alice-1", "all")).assert_problem(400, "invalid_amount");
    }
    cluster.assert_cli(0, &format!("access token revoke {token}"), "in force on 9 of 9 nodes");
    shop.get("/v1/whoami").assert_status(401);
}

fn lists(cluster: &TestCluster, api: &Api) {
    for (query, names) in [
        ("ledger=EUR&outcome=rejected", json!(["too-much-2", "too-much-1"])),
        ("ledger=EUR&account=alice-1&amount=20.00", json!(["order-1"])),
        ("ledger=EUR&min_amount=100.00", json!(["top-up-2", "top-up-1"])),
        // A refund inherits the reference and the metadata of its payment.
        ("text=invoice-2", json!(["refund-2", "order-2"])),
        ("metadata[note]=f%C3%BCr%20Bob", json!(["refund-2", "order-2", "refund-1", "order-1"])),
    ] {
        assert_eq!(column(&api.list("/v1/transactions", query, 100), "id"), names, "{query}");
    }
    cluster.assert_cli(0, "txn list --reference invoice-1", "refund-1");
    let accounts = api.list("/v1/ledgers/EUR/accounts", "match=alice-*", 100);
    assert_eq!(column(&accounts, "name"), json!(["alice-1", "alice-2"]));
    let entries = api.list("/v1/ledgers/EUR/accounts/alice-1/entries", "", 100);
    assert!(entries.iter().any(|entry| entry["metadata"]["note"] == "für Bob"), "{entries:?}");
}

fn webhook(cluster: &TestCluster) {
    let receiver = TcpListener::bind("127.0.0.1:0").unwrap();
    receiver.set_nonblocking(true).unwrap();
    let secret = cluster.scratch.file("hook.secret", &format!("whsec_{}", "a".repeat(32)));
    let options = format!("--url http://{}/ --secret-file {secret}", receiver.local_addr().unwrap());
    let _hook = KillOnDrop(
        cluster.spawn(&format!("changes webhook {options} --cursor-file hook --ledger EUR --type hold.expired")),
    );
    let mut connection = None;
    wait_until("the webhook connects", || {
        connection = receiver.accept().ok();
        connection.is_some()
    });
    let (mut stream, _) = connection.unwrap();
    stream.set_nonblocking(false).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut request = Vec::new();
    let mut byte = [0];
    while !request.ends_with(b"]}}") {
        stream.read_exact(&mut byte).unwrap();
        request.push(byte[0]);
    }
    let request = text(&request);
    assert!(request.contains("webhook-signature: v1,") && request.contains(r#""id":"expired-1""#), "{request}");
}

/// Restarts the nodes with low limits.
fn apply_settings(cluster: &TestCluster) {
    let path = cluster.local.data().join("cluster.toml");
    let settings = fs::read_to_string(&path).unwrap();
    let settings = settings.replace("[limits]\n", "[limits]\nholds = 1\nkey_change_seconds = 2\n");
    fs::write(path, settings.replace("[storage]\n", "[storage]\nscrub_every = \"20s\"\n")).unwrap();
    // A local cluster takes over a new configuration only in `up`.
    cluster.run_cli(0, "down");
    cluster.run_cli(0, "up --detach");
}

/// An old key changes twice, and both changes are erased before the backup reads them.
fn restore_in_a_gap(cluster: &TestCluster, api: &Api) {
    cluster.run_cli(0, "kv put greeting/1 goodbye");
    api.pay("in-gap", &one("bank", "bob-1", "1.00")).assert_status(201);
    let cursor = cursor_of_now(api);
    cluster.run_cli(0, "kv del greeting/1");
    wait_until("the changes are erased", || {
        api.get(&format!("/v1/changes?from={cursor}&keys=greeting/")).status == 410
    });
    cluster.run_cli(0, &format!("backup {BACKUP}"));

    let scratch = ScratchDir::new("gap");
    let backup = cluster.scratch.path(BACKUP);
    let shape = scratch.file("shape.toml", &configuration(1, &[&[1], &[1]]));
    let prepare = ["--config", &shape, "backup", "restore", &backup, "--before", "in-gap", "--prepare", "new.toml"];
    scratch.refused(&prepare, 2, &["lacks the keys of", "`greeting`"]);
    let prepared = scratch.run(&[&prepare[..], &["--without-lost-keys"]].concat());
    assert!(prepared.status.success(), "{prepared:?}");
}

/// The old holds fill their groups, and can still be ended.
fn holds_limit(cluster: &TestCluster, api: &Api) {
    cluster.assert_cli(0, "status", "of [limits] holds");
    let hold = json!({"transfers": vec![leg("alice-1", "bob-1", "1.00"); 2], "hold": {"seconds": 60}});
    // The test format version gives a reason that has no code of its own, instead of `holds_limit`.
    api.pay("one-too-many", &hold).assert_problem(402, "rejected");
    Release::old_backup(REQUESTS).replay(FOLLOW_UPS, cluster, api);
}

fn controls(cluster: &TestCluster, api: &Api) {
    cluster.run_cli(0, "account update alice-1 --ledger EUR --frozen debits --metadata tier=gold --name freeze");
    api.pay("frozen", &one("alice-1", "bob-1", "1.00")).assert_problem(402, "frozen");
    cluster.run_cli(0, "pay alice-1 bob-1 1.00 --ledger EUR --force --name forced");
    cluster.run_cli(0, "account update alice-1 --ledger EUR --frozen no --overdraft-limit 500.00 --name thaw");
    api.pay("overdrawn", &one("alice-1", "bob-1", "400.00")).assert_status(201);
    let account = json!([{"balance": "-312.75", "spendable": "187.25", "metadata": {"tier": "gold"}}]);
    assert_has(&json!(rows(cluster, "account show alice-1 --ledger EUR --metadata")), &account);
    let updates = json!([{"transaction": "freeze", "by": "owner"}, {"transaction": "thaw", "by": "owner"}]);
    assert_has(&json!(rows(cluster, "account updates alice-1 --ledger EUR")), &updates);
}

fn new_forms(cluster: &TestCluster, api: &Api) {
    cluster.assert_cli(0, "pay bob-2 alice-2 --sweep --ledger EUR --name sweep", "12.75");
    cluster.assert_cli(0, "txn reverse typed-1 --full --name undo", "0.50");
    api.pay("-dash", &one("bank", "bob-1", "1.00")).assert_status(201).has(json!({"id": "-dash"}));
}

/// The only payments of 2020 are two old top-ups of 100.00.
fn reports_and_closing(cluster: &TestCluster, api: &Api) {
    let by_name = rows(cluster, "ledger report --ledger EUR --by name --dates effective --until 2020-03-01");
    assert_eq!(column(by_name[0]["lines"].as_array().unwrap(), "closing"), json!(["100.00", "100.00", "-200.00"]));
    assert_eq!(by_name[0]["totals"]["all"]["closing"], "0.00");
    let by_code = rows(cluster, "ledger trial-balance --ledger EUR --dates effective --at 2020-03-01");
    assert_eq!(column(by_code[0]["codes"].as_array().unwrap(), "balance"), json!(["-200.00", "200.00"]));
    assert_eq!(by_code[0]["balance"], "0.00");
    let cash = json!({"label": "Cash", "type": "asset", "match": "bank"});
    let deposits = json!({"label": "Deposits", "type": "liability", "code": 2});
    api.put("/v1/ledgers/EUR/chart", json!({"lines": [cash, deposits]})).assert_status(200);
    let assert_sheet = |is_complete: bool| {
        let totals = json!({"asset": {"closing": "200.00"}, "liability": {"closing": "200.00"}});
        let sheet = api.get("/v1/ledgers/EUR/report?dates=effective&until=2020-03-01T00:00:00Z");
        sheet.assert_status(200).has(json!({"complete": is_complete, "totals": totals}));
    };
    assert_sheet(false);
    cluster.run_cli(0, "ledger close-period EUR --before 2021-01-01 --yes");
    let mut late = one("bank", "bob-1", "1.00");
    late["effective_at"] = json!("2020-02-01T00:00:00Z");
    api.pay("late", &late).assert_problem(402, "period_closed");
    assert_sheet(true);
}

fn events_and_export(cluster: &TestCluster) {
    let events = rows(cluster, "changes --named --ledger EUR");
    let position = |kind: &str, name: Option<&str>| {
        let found = events.iter().position(|event| event["type"] == kind && event["data"]["id"].as_str() == name);
        found.unwrap_or_else(|| panic!("no {kind} of {name:?} in {events:?}"))
    };
    let order = [
        position("transaction.committed", Some("top-up-1")),
        position("transaction.rejected", Some("too-much-1")),
        position("account.updated", Some("freeze")),
        position("period.closed", None),
    ];
    assert!(order.is_sorted(), "{order:?}");
    cluster.run_cli(0, "ledger export books");
    for (file, name) in [("books/transfers.csv", "top-up-1"), ("books/updates.csv", "freeze")] {
        assert!(fs::read_to_string(cluster.scratch.path(file)).unwrap().contains(name), "{file} lacks {name}");
    }
}

/// One node loses a page of its history, and the second copy of its map.
fn repair(cluster: &TestCluster) {
    let node = NodeId(2);
    let directory = cluster.local.data().join("n2");
    let check = format!("node disk check {}", directory.display());
    cluster.run_cli(0, "node stop n2");
    cluster.assert_cli(0, &check, "no damage in");
    let damaged = history(cluster, node).remove(0);
    let mirror = directory.join("twins/map");
    flip(&damaged, 9);
    fs::remove_file(&mirror).unwrap();
    cluster.assert_cli(1, &check, "damaged page 0");
    cluster.run_cli(0, "node start n2");
    let is_replaced = || history(cluster, node).iter().all(|file| file.file_name() != damaged.file_name());
    wait_until("n2 is repaired", || mirror.exists() && is_replaced() && cluster.replica(node, 1).damage.open == 0);
}

/// Ends the cluster: g1 loses all disks but one, and a page of that one. Returns the backup that a recovery makes of
/// the rest.
pub(super) fn recover(cluster: &TestCluster) -> String {
    cluster.run_cli(0, "down");
    for node in ["n2", "n3", "n9"] {
        fs::remove_dir_all(cluster.local.data().join(node)).unwrap();
    }
    flip(&history(cluster, NodeId(1))[0], 9);
    cluster.run_cli(0, "backup recover collect --data data salvage --yes");
    cluster.run_cli(0, &format!("backup recover merge salvage --backup {BACKUP} --yes"));
    cluster.scratch.path("salvage/backup")
}
