//! The API while a group has no quorum, and after all nodes have crashed.

use drachma_protocol::ids::NodeId;
use serde_json::json;

use super::api::{Api, Reply, one};
use super::start;
use crate::rig::{Rig, until};

#[test]
fn without_a_quorum_nothing_is_final_and_nothing_is_forgotten() {
    let (mut rig, api) = start("http-failures", &[1, 2, 3]);
    api.open(&[("alice", "100.00")]);
    let [unused] = rig.tokens(["watcher --role operator"]);
    let first = api.pay("before", &one("alice", "bank", "1.00")).is(201);
    rig.cluster.kill_all(&[NodeId(2), NodeId(3)]).unwrap();
    h17_the_console_needs_no_quorum(&api.as_user(&unused));
    h2_only_outcomes_are_stored_and_for_good(&mut rig, &api, &first);
}

fn h17_the_console_needs_no_quorum(api: &Api) {
    api.get("/v1/whoami").is(200).has(json!({"user": "watcher"}));
    api.without("Authorization").get("/").is(200);
    until("the report shows the outage", || {
        let report = api.get("/v1/cluster").is(200).json;
        let states: Vec<bool> = report["nodes"].as_array().unwrap().iter().map(|node| node["state"] == "up").collect();
        states == [true, false, false]
            && report["groups"].as_array().unwrap().iter().all(|group| group["outage"].is_string())
    });
}

fn h2_only_outcomes_are_stored_and_for_good(rig: &mut Rig, api: &Api, before: &Reply) {
    let (hasty, body) = (api.with("Prefer", "wait=1"), one("alice", "bank", "10.00"));
    hasty.pay("during", &body).fails(503, "unavailable").has(json!({"id": "during"}));
    hasty.cancel("other").fails(503, "unavailable");
    // Never a partial list, and never "not found".
    hasty.get("/v1/ledgers/EUR/accounts").fails(503, "unavailable");
    hasty.transaction("before").fails(503, "unavailable");
    let batch = json!({"transactions": [{"id": "during", "transfers": body["transfers"]}]});
    hasty.post("/v1/batch", batch).is(200).has(json!({"unknown": 1, "results": [{"status": 503}]}));

    rig.cluster.kill(NodeId(1)).unwrap();
    rig.start_all();
    until("the payment gets its outcome", || api.pay("during", &body).status != 503);
    api.pay("during", &body).is(201);
    api.pay("before", &one("alice", "bank", "1.00")).replays(before);
    assert_eq!(api.balance("alice"), "89.00");
}
