//! The placement group as a group: its bootstrap, its members, and a cluster without it.

use drachma_protocol::ids::NodeId;

use crate::support::{TestCluster, configuration, text, wait_until};

/// The disk of the machine that runs the tests may be nearly full.
const HEALTH: &str = "cluster health --ignore disk_low";

/// Two groups on n1 alone, and g0 on the other three nodes.
fn start_cluster(name: &str) -> TestCluster {
    let text =
        configuration(4, &[&[1], &[1]]).replace("[placement]\n", "[placement]\nnodes = [\"n2\", \"n3\", \"n4\"]\n");
    TestCluster::start(name, &text.replace("id = \"n2\"\n", "id = \"n2\"\nzone = \"east\"\n"))
}

fn is_healthy(cluster: &TestCluster) -> bool {
    cluster.cli(&HEALTH.split(' ').collect::<Vec<_>>()).status.success()
}

/// The nodes of g0, as `group member list` shows them.
fn members(cluster: &TestCluster) -> Vec<String> {
    let list = cluster.run_cli(0, "group member list");
    list.lines().filter_map(|line| Some(line.strip_prefix("g0 ")?.split_whitespace().next()?.to_owned())).collect()
}

#[test]
fn without_the_placement_group_requests_are_served_and_only_health_fails() {
    let mut cluster = start_cluster("placement-down");
    wait_until("the cluster is healthy", || is_healthy(&cluster));
    cluster.assert_cli(0, HEALTH, "nodes: 4, groups: 2");
    for line in ["leader", "group list", "status"] {
        assert!(!text(&cluster.cli(&line.split(' ').collect::<Vec<_>>()).stdout).contains("g0"), "{line}");
    }
    let nodes = cluster.run_cli(0, "node list");
    assert!(nodes.lines().any(|line| ["n2", "east", "g0"].iter().all(|part| line.contains(part))), "{nodes}");
    assert_eq!(members(&cluster), ["n2", "n3", "n4"]);
    cluster.assert_cli(2, "group remove g0", "g0 is the placement group");
    cluster.assert_cli(2, "shard move s0 g0", "g0");
    cluster.assert_cli(1, "cluster health --may-stop n2,n3", "g0");

    cluster.local.kill_all(&[NodeId(2), NodeId(3)]).unwrap();
    cluster.assert_serves(1);
    cluster.assert_cli(1, HEALTH, "placement_down");
    cluster.assert_cli(0, "status", "the placement group is down");
    cluster.start_all();
    wait_until("the cluster is healthy again", || is_healthy(&cluster));
}

#[test]
fn a_node_that_has_only_the_placement_group_is_removed_without_a_drain() {
    let cluster = start_cluster("placement-moves");
    cluster.assert_cli(0, "node remove n4", "removed");
    assert_eq!(members(&cluster), ["n2", "n3", "n1"]);
    // No node is left to take over, so the group shrinks.
    cluster.assert_cli(0, "node remove n3", "removed");
    assert_eq!(members(&cluster), ["n2", "n1"]);
    cluster.assert_cli(0, "leader move g0 n1", "n1");
}
