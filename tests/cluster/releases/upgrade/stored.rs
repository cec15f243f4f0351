//! Fills a cluster with each kind of data that it can store, and keeps its answers.

use std::fs;

use drachma_protocol::ids::NodeId;
use serde_json::{Value, json};

use super::{REQUESTS, cursor_of_now};
use crate::http::api::Api;
use crate::releases::step::RecordedStep;
use crate::releases::{ANSWERS, Release, await_expiry};
use crate::scrub::entries_named;
use crate::support::{TestCluster, wait_until};

/// The first request of the second round, from which the last request reads the change stream.
const SECOND_ROUND: &str = "drachma account create 32 ";

/// Retries, conflicts and reads, each with the answer from before the upgrade.
pub(super) struct Answers(Vec<(String, RecordedStep)>);

impl Answers {
    /// Repeats the wanted requests, which must get the same answers.
    pub(super) fn check(&self, cluster: &TestCluster, api: &Api, is_wanted: impl Fn(&str) -> bool) {
        for (_, step) in self.0.iter().filter(|(request, _)| is_wanted(request)) {
            step.run(cluster, api);
        }
    }
}

/// Sends the requests that are stored with an old backup. Their answers there have the dates and cursors of another
/// cluster.
pub(super) fn fill(cluster: &TestCluster, api: &Api) -> Answers {
    for (ledger, number, scale) in [("EUR", 978, 2), ("PTS", 2, 0)] {
        api.put(&format!("/v1/ledgers/{ledger}"), json!({"number": number, "scale": scale})).assert_status(201);
        api.put(&format!("/v1/ledgers/{ledger}/accounts/bank"), json!({"rule": "none"})).assert_status(201);
    }
    let mut steps = Vec::new();
    let mut cursor = None;
    for line in fs::read_to_string(Release::old_backup(REQUESTS).0.join(ANSWERS)).unwrap().lines() {
        let mut fields: Value = serde_json::from_str(line).unwrap();
        let mut request = fields["request"].as_str().unwrap().to_owned();
        if request.starts_with(SECOND_ROUND) {
            cursor = Some(cursor_of_now(api));
        }
        if let Some((start, _)) = request.split_once(" --from ") {
            request = format!("{start} --from {}", cursor.as_ref().unwrap());
        }
        fields["request"] = json!(request);
        fields["answer"] = Value::Null;
        let step: RecordedStep = serde_json::from_value(fields).unwrap();
        step.run(cluster, api);
        steps.push((request, step));
    }
    await_expiry(api, "expired-1");
    await_expiry(api, "expired-2");
    for batch in 0..4 {
        pay_customers(api, batch);
    }
    for line in ["account move 11 g2", "account move 12 g3", "shard move s0 g2", "shard move s3 g1"] {
        cluster.run_cli(0, line);
    }
    cluster.run_cli(0, "group member add g1 n9 --read-only");
    cluster.run_cli(0, "cluster placement set balance=off");
    Answers(steps.into_iter().map(|(request, step)| (request, step.recorded(cluster, api))).collect())
}

/// Pays new accounts, so that each kind of row fills history files.
fn pay_customers(api: &Api, batch: usize) {
    const COUNT: usize = 160;
    let item = |number| {
        let name = format!("c{batch}-{number}");
        let transfer = json!({"ledger": "PTS", "from": "bank", "to": name, "amount": "5"});
        json!({"id": name, "create": [{"ledger": "PTS", "name": name}], "transfers": [transfer]})
    };
    let body = json!({"transactions": (0..COUNT).map(item).collect::<Vec<_>>()});
    wait_until("all customers are paid", || {
        api.post("/v1/batch", body.clone()).assert_status(200).json["committed"] == COUNT
    });
}

/// Fills the logs until each voter has a snapshot with history files. The filler is a long condition that fails.
pub(super) fn force_snapshots(cluster: &TestCluster) {
    let has_history = |node: NodeId| {
        let snapshots = cluster.local.data().join(format!("{node}/snapshots"));
        !entries_named(&snapshots, &format!("g{}-", node.0.div_ceil(3)), ".history").is_empty()
    };
    let long = "x".repeat(100_000);
    let mut key = 0;
    wait_until("every voter has a snapshot", || {
        key += 1;
        cluster.run_cli(1, &format!("kv cas filler-{key} {long} never"));
        cluster.nodes().into_iter().all(has_history)
    });
}
