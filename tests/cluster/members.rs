//! Lost disks: a node is readmitted to its groups with a new one.

use std::path::{Path, PathBuf};

use drachma::local::data;
use drachma_protocol::ids::{GroupId, NodeId};

use crate::support::load::{Load, Plan, outcomes};
use crate::support::{Rig, text, until};

pub(crate) fn copy_all(from: &Path, to: &Path) {
    std::fs::create_dir(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let (path, place) = entry.map(|entry| (entry.path(), to.join(entry.file_name()))).unwrap();
        if path.is_dir() { copy_all(&path, &place) } else { std::fs::copy(&path, &place).map(drop).unwrap() }
    }
}

/// Copies the data directory of a node, which is stopped meanwhile. A kill could tear its last write, and a torn log
/// does not count as an old copy.
fn keep_copy(rig: &mut Rig, node: NodeId) -> PathBuf {
    let directory = data::directory(rig.cluster.data(), node);
    let copy = directory.with_extension("copy");
    rig.cluster.stop(&[node]).unwrap();
    copy_all(&directory, &copy);
    rig.start_node(node);
    copy
}

/// Replaces the data directory of a node that is down by the copy.
pub(crate) fn put_back(rig: &Rig, node: NodeId, copy: &Path) {
    let directory = data::directory(rig.cluster.data(), node);
    std::fs::remove_dir_all(&directory).unwrap();
    std::fs::rename(copy, &directory).unwrap();
}

/// Whether the log of a node has an event.
fn has_told(rig: &Rig, node: NodeId, event: &str) -> bool {
    crate::support::read_log(rig.cluster.data(), node).contains(&format!("event=\"{event}\""))
}

fn replace_disk(rig: &Rig, node: NodeId) {
    let output =
        rig.cli(&["group", "member", "replace-disk", &node.to_string(), "--timeout", "60s", "--output", "json"]);
    let said = text(&output.stdout) + &text(&output.stderr);
    assert_eq!(output.status.code(), Some(0), "{said}");
    assert!(said.contains(r#""state":"admitted""#), "{said}");
    println!("{said}");
}

/// A node is restored from an old copy of its disk while the leader is down. The third replica must not elect a leader
/// with it: everything acknowledged by the first two would be lost.
#[test]
fn an_old_copy_of_a_disk_elects_nobody() {
    let mut rig = Rig::by_range("an_old_copy_of_a_disk_elects_nobody");
    let group = GroupId(1);
    let leader = rig.await_leader(group, None);
    let [node, other] = *rig.members(group).into_iter().filter(|node| *node != leader).collect::<Vec<_>>() else {
        panic!("a group of three")
    };
    let copy = keep_copy(&mut rig, node);
    let load = Load::start(&mut rig, Plan::default());
    // Two replicas can commit without the third, so only these events show that `other` knows what `node` has acknowledged.
    let copied = rig.replica(node, 1).length;
    until("the node has acknowledged more than the copy has", || {
        let chosen = rig.replica(other, 1).chosen;
        let followers =
            rig.block_on(rig.client.leader(group, crate::support::PATIENCE)).map(|(_, status)| status.followers);
        followers.iter().flatten().any(|follower| follower.node == node && chosen.0 > copied.0 + follower.lag)
    });
    let length = rig.members(group).into_iter().map(|member| rig.replica(member, 1).length).max();
    until("a later heartbeat has told the third replica", || rig.replica(other, 1).announced > length);
    rig.cluster.kill(node).unwrap();
    rig.cluster.kill(leader).unwrap();
    put_back(&rig, node, &copy);
    rig.cluster.start(node).unwrap();
    rig.until("the old copy is noticed", || has_told(&rig, node, "old_disk") || has_told(&rig, other, "old_disk"));
    rig.start_node(leader);
    load.wait_committed(50);
    let sent = outcomes(&load.stop());
    rig.verify(&sent);
}

/// The same while the leader continues. The node lacks entries, requests them under load, and must not count as caught
/// up before its group has checked what its disk had. It becomes a member again when an operator says so.
#[test]
fn an_old_copy_of_a_disk_is_noticed_by_a_leader_that_goes_on() {
    let mut rig = Rig::by_range("an_old_copy_of_a_disk_is_noticed_by_a_leader_that_goes_on");
    let group = GroupId(1);
    let load = Load::start(&mut rig, Plan::default());
    load.wait_committed(50);
    let leader = rig.await_leader(group, None);
    let node = rig.members(group).into_iter().find(|node| *node != leader).unwrap();
    let copy = keep_copy(&mut rig, node);
    load.wait_committed(100);
    rig.cluster.kill(node).unwrap();
    put_back(&rig, node, &copy);
    rig.cluster.start(node).unwrap();
    rig.until("the leader notices the old copy", || has_told(&rig, leader, "old_disk"));
    rig.until("the node knows that it does not belong to the group", || has_told(&rig, node, "not_member"));
    load.wait_committed(50);
    replace_disk(&rig, node);
    load.wait_committed(50);
    let sent = outcomes(&load.stop());
    rig.verify(&sent);
}

/// One disk after the other is lost, under load. Without readmission the second one would make a majority.
#[test]
fn every_disk_of_a_group_is_lost_once_and_nothing_else() {
    let mut rig = Rig::by_range("every_disk_of_a_group_is_lost_once_and_nothing_else");
    let group = GroupId(1);
    let load = Load::start(&mut rig, Plan::default());
    load.wait_committed(200);
    for node in rig.members(group) {
        rig.cluster.kill(node).unwrap();
        let settings = rig.cluster.settings().clone();
        let root = rig.cluster.data().to_owned();
        data::wipe(&root, node).unwrap();
        data::format(&settings, &root, node).unwrap();
        rig.cluster.start(node).unwrap();
        rig.runtime.block_on(rig.cluster.wait_ready(node, crate::support::PATIENCE)).unwrap();
        replace_disk(&rig, node);
        let again = rig.cli(&["group", "member", "replace-disk", &node.to_string(), "--timeout", "60s"]);
        assert!(text(&again.stdout).contains("already a member"), "{}", text(&again.stderr));
        load.wait_committed(200);
    }
    let sent = outcomes(&load.stop());
    rig.verify(&sent);
    // The new members are on the disks of all nodes.
    for node in rig.members(group) {
        rig.cluster.kill(node).unwrap();
    }
    rig.verify(&sent);
}
