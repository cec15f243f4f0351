//! Old copies of disks that their group cannot notice in time, and disks that are full, or too small for a copy.

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use drachma::local::data;
use drachma_actors::storage::LogReader;
use drachma_config::Settings;
use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall};
use rustix::process::{Signal, kill_process};

use crate::members::{copy_all, put_back};
use crate::support::{PATIENCE, Rig, configuration, skip, text, transfer, until};

const G1: GroupId = GroupId(1);
const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

/// A cluster with these groups, and accounts of 10 in two shards: 1 to 50, and 51 to 100.
fn start(test: &str, groups: &[&[&str]]) -> Rig {
    let mut text =
        "[placement]\nmode = \"range\"\nshards = 2\n[data_set]\naccounts = 100\ninitial_balance = 10\n".to_owned();
    for (group, nodes) in (1..).zip(groups) {
        for node in nodes.iter() {
            writeln!(text, "[[node]]\nid = \"{node}\"").unwrap();
        }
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

pub(super) fn is_stopped(rig: &Rig, node: NodeId, group: GroupId) -> bool {
    let answer = rig.try_ask(node, group, OperatorCall::ReplicaStatus(NoArguments {}));
    matches!(answer, Some(OperatorAnswer::ReplicaStatus(status)) if !status.claims.stopped_by().is_empty())
}

#[test]
fn a_group_that_has_lost_acknowledged_transfers_stops_and_names_who_has_them() {
    let mut rig = start("a_group_that_has_lost_acknowledged_transfers", &[&["n1", "n2", "n3"]]);
    rig.cluster.stop_all().unwrap();
    let copy = back_up(&rig, N1);
    for node in [N1, N2] {
        rig.cluster.start(node).unwrap();
    }
    rig.await_leader(G1, None);
    // The second entry records on n2's disk that the first is chosen.
    for _ in 0..2 {
        rig.expect(0, "transfer 1 2 1", "committed");
    }
    rig.cluster.stop_all().unwrap();
    put_back(&rig, N1, &copy);
    for node in [N1, N3] {
        rig.cluster.start(node).unwrap();
    }
    rig.await_leader(G1, None);
    rig.cluster.start(N2).unwrap();
    until("the group stops", || shows(&rig, "lacks writes known to n2"));
    rig.says(3, "balance 2");
    until("n2 has kept the transfer", || match rig.try_ask(N2, G1, OperatorCall::Totals(NoArguments {})) {
        Some(OperatorAnswer::Totals(totals)) => totals.posted > 0,
        _ => false,
    });

    rig.cluster.stop_all().unwrap();
    for node in [N1, N3] {
        rig.cluster.start(node).unwrap();
    }
    until("both remember the stop", || [N1, N3].into_iter().all(|node| is_stopped(&rig, node, G1)));
    rig.expect(2, "group claims g1 --dismiss n2 --reason resent", "--yes");
    rig.expect(1, "group claims g1 --dismiss backup --reason resent --yes", "has made no claim");
    rig.says(0, "group claims g1 --dismiss n2 --reason resent --yes");
    until("the group serves again", || rig.cli(&["balance", "2"]).status.success());
    rig.expect(0, "transfer 3 4 1", "committed");
    rig.expect(0, "group claims g1", "resent");
}

/// Waits until a node has on its disk what another node's group has written so far.
fn await_remembered(rig: &Rig, node: NodeId, (other, group): (NodeId, GroupId)) {
    let status = rig.replica(other, group.0);
    let written = status.lineage.last_write(status.lineage.mark(status.applied).unwrap()).length;
    let directory = data::directory(rig.cluster.data(), node);
    until("the node remembers the group's position", || {
        let Ok(logs) = LogReader::open(&directory, FORMAT) else { return false };
        let mut rows = logs.groups().values().flat_map(|log| log.recovered().neighbours);
        rows.any(|row| row.group == group && row.mark.length >= written)
    });
}

/// Two groups, of which g2 has forgotten this command, and has stopped.
fn g2_restored_alone(name: &str, forgotten: &str) -> Rig {
    let mut rig = start(name, &[&["n1"], &["n2"]]);
    rig.cluster.stop(&[N2]).unwrap();
    let copy = back_up(&rig, N2);
    rig.start_all();
    rig.says(0, forgotten);
    await_remembered(&rig, N1, (N2, GroupId(2)));
    rig.cluster.stop_all().unwrap();
    put_back(&rig, N2, &copy);
    for node in [N1, N2] {
        rig.cluster.start(node).unwrap();
    }
    until("g2 stops", || shows(&rig, "lacks writes known to n1"));
    rig
}

#[test]
fn a_group_that_was_restored_alone_stops_and_is_recovered() {
    let mut rig = g2_restored_alone("a_group_that_was_restored_alone", "transfer 6 56 4");
    rig.says(3, "transfer 51 52 1");
    rig.await_leader(G1, None);
    rig.expect(0, "transfer 3 4 1", "committed");

    rig.cluster.stop_all().unwrap();
    rig.says(0, "backup recover collect --data data/n1 --data data/n2 out --yes");
    rig.expect(0, "backup recover merge out --yes", "went back in time");
    let changes = rig.says(0, "changes --backup out/backup --account 56 --output json");
    assert!(changes.contains(r#""amount":"4""#), "{changes}");
}

#[test]
fn a_dismissed_loss_of_one_side_of_a_transfer_stops_backups() {
    let mut rig = g2_restored_alone("a_dismissed_loss", "transfer 6 56 4");
    rig.says(0, "group claims g2 --dismiss n1 --reason wrong --yes");
    rig.await_leader(GroupId(2), None);
    rig.expect(0, "transfer 53 5 1", "committed");
    rig.expect(1, "backup stuck", "unreadable_change");
}

#[test]
fn a_loss_that_includes_a_move_cannot_be_dismissed() {
    let rig = g2_restored_alone("a_loss_that_includes_a_move", "shard move s0 g2");
    rig.expect(1, "group claims g2 --dismiss n1 --reason wrong --yes", "also lost the moves of s0");
}

/// A cluster whose only group is on n1, with the spare n2, and a copy of n1 from before these commands.
fn copied_before(name: &str, commands: &[&str]) -> (Rig, PathBuf) {
    let text = "node = [{ id = 'n1' }, { id = 'n2' }]\ngroup = [{ id = 'g1', nodes = ['n1'] }]\n\
                placement = { nodes = ['n1'], shards = 2 }\ndata_set = { accounts = 100, initial_balance = 10 }";
    let mut rig = Rig::start_with(name, Settings::parse(text, "the test").unwrap());
    rig.cluster.stop(&[N1]).unwrap();
    let copy = back_up(&rig, N1);
    rig.start_all();
    for command in commands {
        rig.says(0, command);
    }
    (rig, copy)
}

#[test]
fn a_group_that_was_added_after_the_copy_stops_it() {
    let (mut rig, copy) = copied_before("added_after_the_copy", &["transfer 1 2 1", "group add g2 n2"]);
    await_remembered(&rig, N2, (N1, G1));
    await_remembered(&rig, N2, (N1, GroupId(0)));
    rig.cluster.stop(&[N1]).unwrap();
    put_back(&rig, N1, &copy);
    rig.cluster.start(N1).unwrap();
    until("g1 and the placement group stop", || is_stopped(&rig, N1, G1) && is_stopped(&rig, N1, GroupId(0)));
}

#[test]
fn a_copy_from_before_a_change_of_members_stops_and_reports_its_own_writes() {
    let (mut rig, copy) = copied_before("before_a_change_of_members", &["group relocate g1 n2", "transfer 1 2 1"]);
    rig.cluster.stop(&[N1]).unwrap();
    put_back(&rig, N1, &copy);
    let successor = rig.process(N2);
    kill_process(successor, Signal::STOP).unwrap();
    rig.cluster.start(N1).unwrap();
    until("the copy pays", || rig.cli(&["transfer", "3", "4", "1"]).status.success());
    kill_process(successor, Signal::CONT).unwrap();
    until("both sides stop", || is_stopped(&rig, N1, G1) && is_stopped(&rig, N2, G1));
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

/// Puts the data directory of a stopped node on a disk of its own; `None` without the right to mount.
pub(super) fn move_to_small_disk(rig: &Rig, node: NodeId, mebibytes: u64) -> Option<Mounted> {
    let directory = data::directory(rig.cluster.data(), node);
    let before = directory.with_extension("before");
    std::fs::rename(&directory, &before).unwrap();
    std::fs::create_dir(&directory).unwrap();
    let mounted = mount(&format!("size={mebibytes}m,mode=700"), &directory).then(|| Mounted(directory))?;
    assert!(Command::new("cp").args(["-aT", "--sparse=never"]).args([&before, &mounted.0]).status().unwrap().success());
    Some(mounted)
}

/// Lets the file `filler` grow until only so much of a running node's disk is free.
pub(super) fn fill(directory: &Path, mebibytes: u64) {
    let path = directory.join("filler");
    until("the node has a ballast", || path.exists() || directory.join("ballast").exists());
    let mut filler = std::fs::File::options().append(true).create(true).open(path).unwrap();
    let has_more = || rustix::fs::statvfs(directory).is_ok_and(|disk| disk.f_bavail * disk.f_frsize > mebibytes << 20);
    while has_more() && std::io::Write::write_all(&mut filler, &[1; 1 << 16]).is_ok() {}
}

#[test]
fn a_full_disk_refuses_writes_serves_the_rest_and_needs_no_restart() {
    let mut rig = start("a_full_disk_refuses_writes", &[&["n1"], &["n2"]]);
    rig.cluster.stop_all().unwrap();
    let Some(disk) = move_to_small_disk(&rig, N2, 48) else { return skip("mounting a file system needs root") };
    rig.start_all();
    let is_refused = |rig: &Rig| rig.cli(&["transfer", "51", "52", "1", "--timeout", "300ms"]).status.code() == Some(3);
    fill(&disk.0, 0);
    rig.await_output("cluster health", |said| said.contains("disk_full"));
    until("g2 refuses writes", || is_refused(&rig));
    rig.cluster.kill(N2).unwrap();
    rig.start_all();
    rig.expect(0, "balance 60", "10");
    rig.says(0, "backup saved");
    rig.says(0, "shard move s1 g1");
    rig.expect(0, "transfer 61 62 1", "committed");

    std::fs::remove_file(disk.0.join("filler")).unwrap();
    until("g2 has room again", || rig.cli(&["shard", "move", "s1", "g2"]).status.success());
    rig.expect(0, "transfer 61 62 1", "committed");
}

#[test]
fn a_start_serves_reads_although_its_history_has_no_room() {
    let settings = configuration(1, &[&[1], &[1]]) + "[chaos]\nallowed = true\nsmall_tables = true\n";
    let mut rig = Rig::start("a_start_serves_reads_although_its_history", &settings);
    let transfers: Vec<_> = (0..4_001).map(|number| transfer(number + 1, 1 + number % 2, 2 - number % 2, 1)).collect();
    rig.block_on(rig.client.transfers(&transfers, Some(PATIENCE)));
    let before = rig.says(0, "balance 2");
    until("n1 has a ballast", || data::directory(rig.cluster.data(), N1).join("ballast").exists());
    rig.cluster.stop_all().unwrap();
    let Some(disk) = move_to_small_disk(&rig, N1, 48) else { return skip("mounting a file system needs root") };
    // A start deletes these files, and writes them again from the log. Another program takes their space in between.
    std::fs::remove_dir_all(disk.0.join("history")).unwrap();
    fill(&disk.0, 0);
    rig.start_all();
    assert_eq!(rig.says(0, "balance 2"), before);
}

#[test]
fn a_small_disk_takes_no_shard_and_no_replica_until_it_is_enlarged() {
    let mut rig = start("a_small_disk_takes_no_shard", &[&["n1"], &["n2"]]);
    rig.cluster.stop_all().unwrap();
    let Some(disk) = move_to_small_disk(&rig, N2, 96) else { return skip("mounting a file system needs root") };
    rig.start_all();
    // The reserve is a third of so small a disk.
    fill(&disk.0, 31);
    rig.await_output("cluster health", |said| {
        ["30", "31"].iter().any(|free| said.contains(&format!("{free} of 96 MiB")))
    });
    rig.expect(1, "shard move s0 g2", "too little free disk space");
    rig.says(0, "group member add g1 n2 --even --detach");
    until("the learner says what it lacks", || shows(&rig, "more disk space"));
    rig.expect(0, "transfer 1 51 1", "committed");

    assert!(mount("remount,size=2g", &disk.0));
    rig.says(0, "group member add g1 n2 --even");
    rig.says(0, "shard move s0 g2");
}
