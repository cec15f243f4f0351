//! Old copies of disks that their group cannot notice in time, and disks that are too small for a copy.

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use drachma::local::data;
use drachma_config::Settings;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall};

use crate::members::{copy_all, put_back};
use crate::support::{Rig, skip, text, until};

const G1: GroupId = GroupId(1);
const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

/// A cluster with these groups, and accounts of 10 in two shards: 1 to 50, and 51 to 100.
fn start(test: &str, groups: &[&[&str]]) -> Rig {
    let mut text =
        "[placement]\nmode = \"range\"\nshards = 2\n[data_set]\naccounts = 100\ninitial_balance = 10\n".to_owned();
    for (group, nodes) in (1..).zip(groups) {
        nodes.iter().for_each(|node| writeln!(text, "[[node]]\nid = \"{node}\"").unwrap());
        writeln!(text, "[[group]]\nid = \"g{group}\"\nnodes = {nodes:?}").unwrap();
    }
    Rig::start_with(test, Settings::parse(&text, "the test").unwrap())
}

/// Copies the data directory of a node that is down.
fn back_up(rig: &Rig, node: NodeId) -> PathBuf {
    let directory = data::directory(rig.cluster.data(), node);
    let copy = directory.with_extension("copy");
    copy_all(&directory, &copy);
    copy
}

/// Whether `status` shows this text, whatever its exit status.
fn shows(rig: &Rig, part: &str) -> bool {
    text(&rig.cli(&["status"]).stdout).contains(part)
}

#[test]
fn a_group_that_has_lost_acknowledged_transfers_stops_and_names_who_has_them() {
    let mut rig = start("a_group_that_has_lost_acknowledged_transfers", &[&["n1", "n2", "n3"]]);
    rig.cluster.stop_all().unwrap();
    let copy = back_up(&rig, N1);
    [N1, N2].into_iter().for_each(|node| rig.cluster.start(node).unwrap());
    rig.await_leader(G1, None);
    // The second entry records on n2's disk that the first is chosen.
    (0..2).for_each(|_| rig.expect(0, "transfer 1 2 1", "committed"));
    rig.cluster.stop_all().unwrap();
    put_back(&rig, N1, &copy);
    [N1, N3].into_iter().for_each(|node| rig.cluster.start(node).unwrap());
    rig.await_leader(G1, None);
    rig.cluster.start(N2).unwrap();
    until("the group stops", || shows(&rig, "acknowledged writes are only on n2"));
    rig.says(3, "balance 2");
    until("n2 has kept the transfer", || match rig.try_ask(N2, G1, OperatorCall::Totals(NoArguments {})) {
        Some(OperatorAnswer::Totals(totals)) => totals.posted > 0,
        _ => false,
    });

    rig.cluster.stop(&[N2]).unwrap();
    data::wipe(rig.cluster.data(), N2).unwrap();
    data::format(rig.cluster.settings(), rig.cluster.data(), N2).unwrap();
    rig.cluster.start(N2).unwrap();
    until("the group serves again", || rig.cli(&["balance", "2"]).status.success());
    rig.expect(0, "transfer 3 4 1", "committed");
}

/// Two groups, of which g2 has forgotten this command and two transfers, and g1 has noticed that.
fn g2_restored_alone(name: &str, forgotten: &str) -> Rig {
    let mut rig = start(name, &[&["n1"], &["n2"]]);
    rig.cluster.stop(&[N2]).unwrap();
    let copy = back_up(&rig, N2);
    rig.start_all();
    rig.says(0, forgotten);
    let records = |rig: &Rig| match rig.try_ask(N1, GroupId::NONE, OperatorCall::NodeStatus(NoArguments {}))? {
        OperatorAnswer::NodeStatus(status) => {
            status.counters.iter().find(|it| it.name == "log_records").map(|it| it.value)
        }
        _ => None,
    };
    // The idle n1 only writes how far g2 has come. The first time, that may still be from before the copy. Before that, it may write
    // the end of a forgotten transfer across groups, and that this entry is chosen.
    for _ in 0..4 {
        let before = std::iter::repeat_with(|| records(&rig)).take(30).flatten().next();
        rig.expect(0, "transfer 51 52 1", "committed");
        until("n1 has heard of it", || records(&rig) > before);
    }
    rig.cluster.stop_all().unwrap();
    put_back(&rig, N2, &copy);
    rig.start_all();
    until("g1 notices", || shows(&rig, "not trading with g2"));
    rig
}

#[test]
fn the_others_stop_trading_with_a_group_that_was_restored_alone() {
    let mut rig = g2_restored_alone("the_others_stop_trading_with_a_group", "transfer 6 56 4");
    rig.says(3, "transfer 51 1 1");
    rig.says(3, "transfer 2 52 1");
    rig.expect(0, "transfer 3 4 1", "committed");

    rig.expect(1, "group accept-loss g1 --yes", "but g2 did");
    rig.expect(2, "group accept-loss g2", "--yes");
    rig.says(0, "group accept-loss g2 --yes");
    rig.expect(0, "transfer 53 5 1", "committed");
    rig.expect(0, "group accept-loss g2 --yes", "Nothing to do");

    // The transfer that g2 has forgotten stops a backup, until a recovery gives it its other side (hazard B32).
    rig.expect(1, "backup stuck", "unreadable_change");
    rig.cluster.stop_all().unwrap();
    rig.says(0, "backup recover collect --data data/n1 --data data/n2 out --yes");
    rig.expect(1, "backup recover merge out --yes", "--went-back");
    rig.expect(2, "backup recover merge out --went-back g3 --yes", "no replica of g3");
    rig.expect(0, "backup recover merge out --went-back g2 --yes", "went back in time");
    let changes = rig.says(0, "changes --backup out/backup --account 56 --output json");
    assert!(changes.contains(r#""amount":"4""#), "{changes}");
}

#[test]
fn a_loss_that_includes_a_move_cannot_be_accepted() {
    let rig = g2_restored_alone("a_loss_that_includes_a_move", "shard move s0 g2");
    rig.expect(1, "group accept-loss g2 --yes", "also lost the moves of s0");
}

/// A file system in memory, which is unmounted when this is dropped.
pub(super) struct Mounted(pub(super) PathBuf);

pub(super) fn mount(options: &str, path: &Path) -> bool {
    let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", options, "none"]).arg(path).output();
    mounted.is_ok_and(|output| output.status.success())
}

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

#[test]
fn a_small_disk_takes_no_shard_and_no_replica_until_it_is_enlarged() {
    let mut rig = start("a_small_disk_takes_no_shard", &[&["n1"], &["n2"]]);
    rig.cluster.stop_all().unwrap();
    let directory = data::directory(rig.cluster.data(), N2);
    if !mount("size=100m,mode=700", &directory) {
        return skip("mounting a file system needs root");
    }
    let _mounted = Mounted(directory.clone());
    rig.cluster.format_all().unwrap();
    rig.start_all();
    rig.expect(1, "shard move s0 g2", "too little free disk space");
    rig.says(0, "group member add g1 n2 --even --detach");
    until("the learner says what it lacks", || shows(&rig, "more disk space"));
    rig.expect(0, "transfer 1 51 1", "committed");

    assert!(mount("remount,size=2g", &directory));
    rig.says(0, "group member add g1 n2 --even");
    rig.says(0, "shard move s0 g2");
}
