//! Placement events (the queued jobs that change a cluster, such as shard moves): their order, pausing and cancelling
//! them, and failures of the placement group.

use std::time::Duration;

use drachma_protocol::ids::{GroupId, NodeId};
use serde_json::Value;

use super::moves::{interrupt, part_in_s0};
use crate::support::{TestCluster, configuration, text, wait_until};

const G0: GroupId = GroupId(0);

/// g1 and g3 on n1, g2 and g4 on n2, and g0 on the other three nodes. At 1 KiB a second, s0 of g1 takes minutes to
/// move.
fn start_cluster(name: &str) -> TestCluster {
    let placement = "[placement]\nnodes = [\"n3\", \"n4\", \"n5\"]\n";
    let text = configuration(5, &[&[1], &[2], &[1], &[2]]).replace("[placement]\n", placement);
    let text = text
        .replace("199999, group = \"g1", "199999, group = \"g3")
        .replace("299999, group = \"g2", "299999, group = \"g4");
    let cluster = TestCluster::start(name, &text);
    let part = part_in_s0(&cluster);
    let value = "x".repeat(60_000);
    for number in 0..8 {
        drop(cluster.run_cli(0, &format!("kv put {part}/{number} {value}")));
    }
    cluster
}

impl TestCluster {
    /// The first line of JSON that a command prints; null if it fails.
    fn first(&self, line: &str) -> Value {
        let output = self.cli(&line.split(' ').chain(["--output", "json"]).collect::<Vec<_>>());
        serde_json::from_str(text(&output.stdout).lines().next().unwrap_or("null")).unwrap()
    }

    #[track_caller]
    fn await_event(&self, number: u64, field: &str, part: &str) {
        let has_part = || {
            self.first(&format!("cluster events show {number}"))[field].as_str().is_some_and(|text| text.contains(part))
        };
        self.wait_until(&format!("the {field} of event {number} has `{part}`"), has_part);
    }

    fn shard_of(&self, group: u16) -> String {
        format!("s{}", self.owners().iter().position(|owner| *owner == group).unwrap())
    }
}

#[test]
fn events_on_other_groups_run_together_and_the_rest_in_order() {
    let cluster = start_cluster("events-order");
    cluster.assert_cli(0, "shard move s0 g2 --rate 1KiB --detach --reason testing", "Event 1 continues");
    cluster.assert_cli(0, "shard move s0 g2 --rate 1KiB --detach", "Following event 1");
    cluster.assert_cli(0, &format!("shard move {} g4", cluster.shard_of(3)), "moved");
    cluster.assert_cli(0, "group member add g2 n3 --read-only --detach", "Event 3 continues after event 1");
    cluster.assert_cli(0, "cluster events", "s0 to g2; testing; copying s0 to g2");
    assert_eq!(
        cluster.columns("cluster events", &["id", "kind", "state"]),
        "1 move running, 2 move done, 3 relocate waiting"
    );
    cluster.assert_cli(0, "status", "Event 1 (move) is running, 0/1 steps: s0 to g2");

    // A paused event holds up no other.
    cluster.assert_cli(0, "cluster events pause 1", "paused");
    cluster.await_event(3, "state", "done");
    cluster.await_event(1, "detail", "the move of s0 is paused");
    cluster.run_cli(0, "cluster events resume 1");
    cluster.await_event(1, "detail", "copying s0");
    cluster.run_cli(0, "cluster events cancel 1");
    cluster.await_event(1, "state", "cancelled");
    assert_eq!(cluster.owners()[0], 1);
    cluster.assert_cli(1, "cluster events resume 1", "it is too late: event 1 is cancelled");
    cluster.assert_cli(2, "cluster events show 4", "there is no event 4");

    let first = cluster.first("cluster placement --version 1");
    let newest = cluster.first("cluster placement");
    assert_eq!((&first["configuration"], &first["newest"]), (&Value::from(1), &newest["configuration"]));
    assert_ne!(first["groups"][3]["shards"], newest["groups"][3]["shards"]);
    cluster.assert_cli(2, "cluster placement --version 99", "there is no configuration 99");
    cluster.assert_cli(2, "cluster placement set balance=maybe", "balance must be one of off, advise, on");
    cluster.assert_cli(2, "node mark n9 --spare", "there is no node n9");
    cluster.run_cli(0, "node mark n4 n5 --spare");
    cluster.run_cli(0, "node mark n4 --clear");
    cluster.assert_cli(0, "cluster placement", "Spares: n5 (in use)");
    cluster.assert_cli(0, "cluster audit", "clean");
}

#[test]
fn an_event_outlives_its_command_and_the_leader_of_the_placement_group() {
    let mut cluster = start_cluster("events-leader");
    let removing = cluster.spawn("group remove g1 --rate 1KiB");
    cluster.await_event(1, "detail", "copying s0");
    assert!(interrupt(removing).contains("Interrupted"));

    let following = cluster.spawn("group remove g1 --rate 1KiB");
    let leader = cluster.await_leader(G0, None);
    cluster.local.kill(leader).unwrap();
    cluster.await_leader(G0, Some(leader));
    cluster.await_event(1, "detail", "copying s0");
    // Repeating a move without `--rate` lifts its limit. `following` may set the limit again at any time, so keep
    // repeating.
    cluster.wait_until("the event is done", || {
        cluster.cli(&["shard", "move", "s0", &target_of_s0(&cluster), "--detach"]);
        cluster.first("cluster events show 1")["state"] == "done"
    });
    let output = text(&following.wait_with_output().unwrap().stderr);
    assert!(output.contains("g1 was removed") || output.contains("g1 was already removed"), "{output}");
    assert!(!cluster.owners().contains(&1));
    cluster.assert_cli(0, "cluster audit", "clean");
}

/// The group to which event 1 moves s0.
fn target_of_s0(cluster: &TestCluster) -> String {
    let steps = cluster.run_cli(0, "cluster events show 1");
    steps.split("move s0 from g1 to ").nth(1).unwrap()[..2].to_owned()
}

#[test]
fn a_step_whose_target_dies_is_cancelled_and_says_so() {
    let mut cluster = start_cluster("events-dead");
    cluster.run_cli(0, "cluster placement set repair=off");
    let moving = cluster.spawn("shard move s0 g3 --rate 1KiB");
    cluster.await_event(1, "detail", "copying");
    cluster.run_cli(0, "cluster events cancel 1");
    assert!(text(&moving.wait_with_output().unwrap().stderr).contains("event 1 was cancelled"));

    cluster.local.kill(NodeId(2)).unwrap();
    cluster.run_cli(0, "shard move s0 g2 --detach");
    cluster.await_event(2, "detail", "no response from g2");
    cluster.run_cli(0, "cluster placement set dead_after=1s");
    cluster.await_event(2, "state", "failed");
    cluster.assert_cli(0, "cluster events", "gave up: no response from g2, the target of s0");
    cluster.start_all();
    cluster.assert_cli(0, "cluster audit", "clean");
}

#[test]
fn a_second_reset_counts_a_node_that_has_missed_the_first() {
    let text = configuration(4, &[&[1], &[2]]).replace("[placement]\n", "[placement]\nnodes = [\"n4\"]\n");
    let mut cluster = TestCluster::start("events-lost-twice", &text);
    cluster.local.kill(NodeId(4)).unwrap();
    cluster.assert_cli(0, "cluster placement reset --yes", "g1000 is the placement group now");
    cluster.assert_cli(0, "group relocate g1000 n3", "changed");
    cluster.start_all();
    cluster.local.kill(NodeId(3)).unwrap();
    cluster.assert_cli(0, "cluster placement reset --yes", "g1001 is the placement group now");
    cluster.assert_cli(0, "shard move s0 g2", "moved");
}

#[test]
fn without_the_placement_group_changes_run_directly_and_a_reset_replaces_it() {
    let mut cluster = start_cluster("events-lost");
    cluster.assert_cli(1, "cluster placement reset --yes", "the placement group g0 is not lost");
    cluster.run_cli(0, "cluster placement set balance=off");
    cluster.local.kill_all(&[NodeId(4), NodeId(5)]).unwrap();
    wait_until("g0 has no leader", || cluster.block_on(cluster.client.leader(G0, Duration::from_secs(1))).is_none());
    cluster.assert_cli(3, "shard move s0 g2", "add --direct");
    cluster.assert_cli(0, "shard move s0 g2 --direct", "moved");
    cluster.assert_cli(0, "group member add g1 n3 --read-only --direct", "changed");
    cluster.assert_cli(0, "group add g5 n2 --empty --direct", "g5 was created");

    cluster.assert_cli(0, "cluster placement reset --yes", "g1000 is the placement group now");
    cluster.assert_cli(0, "cluster placement", "balance: advise");
    cluster.assert_cli(0, "group remove g5", "g5 was removed");
    assert_eq!(cluster.columns("cluster events", &["kind", "state"]), "scale-down done");
    cluster.start_all();
    cluster.run_cli(0, "node sync n4 --from n1");
    cluster.run_cli(0, "node sync n5 --from n1");
    cluster.assert_cli(0, "shard move s0 g1", "moved");
    cluster.assert_cli(0, "cluster audit", "clean");
}
