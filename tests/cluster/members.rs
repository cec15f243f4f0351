//! Lost disks: a node is readmitted to its groups with a new one.

use std::path::{Path, PathBuf};

use drachma::local::data;
use drachma_protocol::ids::{GroupId, NodeId};

use crate::support::load::{Load, LoadPlan, outcomes};
use crate::support::{TestCluster, text, wait_until};

pub(crate) fn copy_all(from: &Path, to: &Path) {
    std::fs::create_dir(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let (path, place) = entry.map(|entry| (entry.path(), to.join(entry.file_name()))).unwrap();
        if path.is_dir() { copy_all(&path, &place) } else { std::fs::copy(&path, &place).map(drop).unwrap() }
    }
}

/// Copies the data directory of a node, which is stopped meanwhile. A kill could tear its last write, and a torn log
/// does not count as an old copy.
pub(crate) fn keep_copy(cluster: &mut TestCluster, node: NodeId) -> PathBuf {
    let directory = data::directory(cluster.local.data(), node);
    let copy = directory.with_extension("copy");
    cluster.local.stop(&[node]).unwrap();
    copy_all(&directory, &copy);
    cluster.start_node(node);
    copy
}

/// Replaces the data directory of a node that is down by the copy.
pub(crate) fn put_back(cluster: &TestCluster, node: NodeId, copy: &Path) {
    let directory = data::directory(cluster.local.data(), node);
    std::fs::remove_dir_all(&directory).unwrap();
    std::fs::rename(copy, &directory).unwrap();
}

/// Whether the log of a node has an event.
fn has_reported(cluster: &TestCluster, node: NodeId, event: &str) -> bool {
    crate::support::read_log(cluster.local.data(), node).contains(&format!("event=\"{event}\""))
}

fn replace_disk(cluster: &TestCluster, node: NodeId) {
    let output =
        cluster.cli(&["group", "member", "replace-disk", &node.to_string(), "--timeout", "60s", "--output", "json"]);
    let printed = text(&output.stdout) + &text(&output.stderr);
    assert_eq!(output.status.code(), Some(0), "{printed}");
    assert!(printed.contains(r#""state":"admitted""#), "{printed}");
    println!("{printed}");
}

/// A node is restored from an old copy of its disk while the leader is down. The third replica must not elect a leader
/// with it: everything acknowledged by the first two would be lost.
#[test]
fn an_old_copy_of_a_disk_cannot_help_elect_a_leader() {
    let mut cluster = TestCluster::by_range("an_old_copy_of_a_disk_cannot_help_elect_a_leader");
    let group = GroupId(1);
    let leader = cluster.await_leader(group, None);
    let [node, other] = *cluster.members(group).into_iter().filter(|node| *node != leader).collect::<Vec<_>>() else {
        panic!("a group of three")
    };
    let copy = keep_copy(&mut cluster, node);
    let load = Load::start(&mut cluster, LoadPlan::default());
    // Two replicas can commit without the third, so only these events show that `other` knows what `node` has
    // acknowledged.
    let copied = cluster.replica(node, 1).length;
    wait_until("the node has acknowledged more than the copy has", || {
        let chosen = cluster.replica(other, 1).chosen;
        let followers =
            cluster.block_on(cluster.client.leader(group, crate::support::TIMEOUT)).map(|(_, status)| status.followers);
        followers.iter().flatten().any(|follower| follower.node == node && chosen.0 > copied.0 + follower.lag)
    });
    let length = cluster.members(group).into_iter().map(|member| cluster.replica(member, 1).length).max();
    wait_until("a later heartbeat has told the third replica", || cluster.replica(other, 1).announced > length);
    cluster.local.kill(node).unwrap();
    cluster.local.kill(leader).unwrap();
    put_back(&cluster, node, &copy);
    cluster.local.start(node).unwrap();
    cluster.wait_until("the old copy is noticed", || {
        has_reported(&cluster, node, "old_disk") || has_reported(&cluster, other, "old_disk")
    });
    cluster.start_node(leader);
    load.wait_committed(50);
    let sent = outcomes(&load.stop());
    cluster.verify(&sent);
}

/// The same while the leader continues. The node lacks entries, requests them under load, and must not count as caught
/// up before its group has checked what its disk had. It becomes a member again when an operator says so.
#[test]
fn an_old_copy_of_a_disk_is_noticed_by_a_leader_that_goes_on() {
    let mut cluster = TestCluster::with_steady_leaders("an_old_copy_of_a_disk_is_noticed_by_a_leader_that_goes_on");
    let group = GroupId(1);
    let load = Load::start(&mut cluster, LoadPlan::default());
    load.wait_committed(50);
    let leader = cluster.await_leader(group, None);
    let node = cluster.members(group).into_iter().find(|node| *node != leader).unwrap();
    let copy = keep_copy(&mut cluster, node);
    load.wait_committed(100);
    cluster.local.kill(node).unwrap();
    put_back(&cluster, node, &copy);
    cluster.local.start(node).unwrap();
    cluster.wait_until("the leader notices the old copy", || has_reported(&cluster, leader, "old_disk"));
    cluster.wait_until("the node knows that it does not belong to the group", || {
        has_reported(&cluster, node, "not_member")
    });
    load.wait_committed(50);
    replace_disk(&cluster, node);
    load.wait_committed(50);
    let sent = outcomes(&load.stop());
    cluster.verify(&sent);
}

/// One disk after the other is lost, under load. Without readmission the second one would make a majority.
#[test]
fn losing_every_disk_of_a_group_in_turn_loses_no_transfer() {
    let mut cluster = TestCluster::by_range("losing_every_disk_of_a_group_in_turn_loses_no_transfer");
    let group = GroupId(1);
    let load = Load::start(&mut cluster, LoadPlan::default());
    load.wait_committed(200);
    for node in cluster.members(group) {
        cluster.local.kill(node).unwrap();
        let settings = cluster.local.settings().clone();
        let root = cluster.local.data().to_owned();
        data::wipe(&root, node).unwrap();
        data::format(&settings, &root, node).unwrap();
        cluster.local.start(node).unwrap();
        cluster.runtime.block_on(cluster.local.wait_ready(node, crate::support::TIMEOUT)).unwrap();
        replace_disk(&cluster, node);
        let again = cluster.cli(&["group", "member", "replace-disk", &node.to_string(), "--timeout", "60s"]);
        assert!(text(&again.stdout).contains("already a member"), "{}", text(&again.stderr));
        load.wait_committed(200);
    }
    let sent = outcomes(&load.stop());
    cluster.verify(&sent);
    // The new members are on the disks of all nodes.
    for node in cluster.members(group) {
        cluster.local.kill(node).unwrap();
    }
    cluster.verify(&sent);
}
