//! No committed row stops a reader, on real processes. A [hostile client](hostile) continues the misleading rows of an
//! old backup. Then every reader runs. The simulator and the fuzzer `history` check the same with far more histories,
//! but cannot run commands or the HTTP API.

use std::collections::VecDeque;

use drachma_client::Status;
use drachma_protocol::model::{Operation, TxnName};
use drachma_workload::hostile::{self, Hostile, Request};
use serde_json::{Value, json};

use super::{BACKUPS, Release, restore};
use crate::http::api::Api;
use crate::http::schema::{assert_obeys, is_date};
use crate::support::{TIMEOUT, TestCluster, configuration, content, text};

const TURNS: usize = 60;

/// Sends the hostile client's requests, and returns the names that got outcomes. No request that `hostile::excess`
/// objects to may commit.
fn play(cluster: &TestCluster, hostile: &mut Hostile<'_>) -> Vec<TxnName> {
    let mut requests = VecDeque::from([hostile.setup()]);
    let mut names = Vec::new();
    for _ in 0..TURNS {
        requests.extend(hostile.draw());
    }
    let client = &cluster.client;
    let map = cluster.local.settings().shard_map();
    let wait = Some(TIMEOUT);
    while let Some(request) = requests.pop_front() {
        let (status, excess) = match &request {
            Request::Honest(transaction) | Request::Transaction(transaction) => {
                let done = cluster.block_on(client.transact(transaction, wait));
                names.extend(done.decision.and(transaction.name()).cloned());
                if done.status == Status::Committed {
                    let follow_ups =
                        hostile.follow_ups(&transaction.operations, done.decision.map(|decision| decision.at));
                    for follow_up in follow_ups.into_iter().rev() {
                        requests.push_front(follow_up);
                    }
                }
                (done.status, hostile::excess(transaction.txn(&map), &transaction.operations))
            }
            Request::Transfer(transfer) => {
                let excess = hostile::excess(transfer.into(), &[Operation::Transfer(*transfer)]);
                (cluster.block_on(client.transfer(*transfer, wait)).status, excess)
            }
            Request::Cancel(txn) => (cluster.block_on(client.settle(*txn, wait)).status, None),
        };
        let is_right = match status {
            Status::Committed => excess.is_none(),
            Status::IdConflict(_) => !matches!(request, Request::Honest(_)),
            status => status.is_final(),
        };
        assert!(is_right, "{status:?} for {request:?}");
    }
    names
}

/// Reads all pages of every resource that shows rows. Changes of keys only exist from the cursor `restored` on.
fn read_over_http(api: &Api, names: &[TxnName], restored: &str) {
    let get = |target: &str| {
        let reply = api.get(target).assert_status(200);
        assert_obeys(target, &reply);
        reply.json
    };
    let list = |path: &str, query: &str| {
        let mut page = get(&format!("{path}?{query}"));
        while let Some(next) = page["next"].as_str() {
            page = get(&format!("{path}?cursor={next}"));
        }
    };
    for (keys, from) in [("", "start"), ("&keys=", restored)] {
        let mut page = get(&format!("/v1/changes?from={from}{keys}"));
        while page["has_more"] == true {
            page = get(&format!("/v1/changes?from={}{keys}", page["cursor"].as_str().unwrap()));
        }
    }
    let own = (hostile::definition().name.to_string(), hostile::accounts().map(|(_, name)| name.to_string()).to_vec());
    for (ledger, accounts) in [own, ("old".to_owned(), vec!["~1".to_owned(), "~11".to_owned()])] {
        let sums = get(&format!("/v1/ledgers/{ledger}/trial-balance"));
        assert_eq!(sums["debits"], sums["credits"]);
        list(&format!("/v1/ledgers/{ledger}/accounts"), "");
        list(&format!("/v1/ledgers/{ledger}/accounts"), "order=name");
        let report = get(&format!("/v1/ledgers/{ledger}/report?by=name&dates=effective&since=2020-01-01T00:00:00Z"));
        assert_eq!(report["totals"]["all"]["debits"], report["totals"]["all"]["credits"]);
        for account in accounts.iter().map(|name| format!("/v1/ledgers/{ledger}/accounts/{name}")) {
            get(&account);
            list(&format!("{account}/holds"), "");
            list(&format!("{account}/entries"), "dates=posted");
            list(&format!("{account}/entries"), "dates=effective");
        }
    }
    list("/v1/ledgers", "");
    for name in names {
        drop(get(&format!("/v1/transactions/{name}")));
    }
}

/// Asserts that each line is a JSON object, whose dates are RFC 3339.
fn assert_documents(lines: &str) {
    fn assert_dates(name: &str, value: &Value) {
        match value {
            Value::Object(members) => {
                for (name, member) in members {
                    assert_dates(name, member);
                }
            }
            Value::Array(items) => {
                for item in items {
                    assert_dates(name, item);
                }
            }
            Value::String(text) if ["at", "date"].contains(&name) || name.ends_with("_at") => {
                assert!(is_date(text), "`{name}` is {text}");
            }
            _ => {}
        }
    }
    for line in lines.lines() {
        assert_dates("", &serde_json::from_str(line).unwrap());
    }
}

fn read_with_commands(cluster: &TestCluster) {
    let ledger = hostile::definition().name;
    let statements = hostile::accounts().map(|(_, name)| format!("account statement {name} --ledger {ledger}"));
    let holds = format!("account holds --ledger {ledger}");
    let others = [
        "cluster audit",
        "changes",
        &holds,
        "account holds --ledger 1",
        "ledger export live --as jsonl",
        "backup saved --create",
        "backup verify saved",
    ];
    let sums = ["", " --backup saved"].map(|source| format!("ledger trial-balance --ledger {ledger}{source}"));
    for line in statements.iter().map(String::as_str).chain(others).chain([
        "ledger export again --backup saved",
        &sums[0],
        &sums[1],
    ]) {
        let output = cluster.cli(&line.split(' ').chain(["--timeout", "30s", "--output", "json"]).collect::<Vec<_>>());
        assert!(output.status.success(), "{line}: {output:?}");
        assert_documents(&text(&output.stdout));
    }
    let files = content(&cluster.scratch.0.join("live"));
    for (_, contents) in files.iter().filter(|(path, _)| path.extension().unwrap() == "jsonl") {
        assert_documents(&text(contents));
    }
}

#[test]
fn every_reader_copes_with_what_a_hostile_client_has_committed() {
    let backups = Release::old_backup("misleading-rows").unpack(BACKUPS);
    let shape = configuration(1, &[&[1], &[1]]);
    let mut cluster = restore(&backups.path("backup"), &shape);
    let map = cluster.local.settings().shard_map();
    let mut rng = cluster.rng.fork();
    let mut below = |bound| rng.below(bound);
    let mut hostile = Hostile::new(&map, 1 << 64, &mut below);
    let api = Api::new(&cluster);
    // The old rows are in ledger 1.
    api.put("/v1/ledgers/old", json!({"number": 1, "scale": 0})).assert_status(201);
    let now = api.without("Prefer").get("/v1/changes?from=now").assert_status(200).json;
    let names = play(&cluster, &mut hostile);
    read_over_http(&api, &names, now["cursor"].as_str().unwrap());
    read_with_commands(&cluster);

    let restored = restore(&cluster.scratch.path("saved"), &shape);
    restored.run_cli(0, "cluster audit");

    cluster.local.stop_all().unwrap();
    cluster.assert_cli(0, "backup recover --data data --into recovered --yes", "healthy");
    cluster.run_cli(0, "backup verify recovered/backup");
}
