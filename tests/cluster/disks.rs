//! Old copies of disks that their group cannot notice in time, and disks that are full, or too small for a copy.

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use drachma::local::data;
use drachma_config::Settings;
use drachma_node::storage::LogReader;
use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall};
use rustix::process::{Signal, kill_process};

use crate::members::{copy_all, put_back};
use crate::support::{TIMEOUT, TestCluster, configuration, skip, text, transfer, wait_until};

const G1: GroupId = GroupId(1);
const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

/// A cluster with these groups, and accounts of 10 in two shards: 1 to 50, and 51 to 100.
fn start(test: &str, groups: &[&[&str]]) -> TestCluster {
    let mut text =
        "[placement]\nmode = \"range\"\nshards = 2\n[data_set]\naccounts = 100\ninitial_balance = 10\n".to_owned();
    for (group, nodes) in (1..).zip(groups) {
        for node in *nodes {
            writeln!(text, "[[node]]\nid = \"{node}\"").unwrap();
        }
        writeln!(text, "[[group]]\nid = \"g{group}\"\nnodes = {nodes:?}").unwrap();
    }
    TestCluster::start_with(test, Settings::parse(&text, "the test").unwrap())
}

/// Copies the data directory of a node that is down.
fn back_up(cluster: &TestCluster, node: NodeId) -> PathBuf {
    let directory = data::directory(cluster.local.data(), node);
    let copy = directory.with_extension("copy");
    copy_all(&directory, &copy);
    copy
}

/// Whether `status` shows this text, whatever its exit status.
fn shows(cluster: &TestCluster, part: &str) -> bool {
    text(&cluster.cli(&["status"]).stdout).contains(part)
}

pub(super) fn is_stopped(cluster: &TestCluster, node: NodeId, group: GroupId) -> bool {
    let answer = cluster.try_ask(node, group, OperatorCall::ReplicaStatus(NoArguments {}));
    matches!(answer, Some(OperatorAnswer::ReplicaStatus(status)) if !status.claims.stopped_by().is_empty())
}

#[test]
fn a_group_that_has_lost_acknowledged_transfers_stops_and_names_who_has_them() {
    let mut cluster = start("a_group_that_has_lost_acknowledged_transfers", &[&["n1", "n2", "n3"]]);
    // n1 and n2 commit transfers while n3 is down.
    cluster.local.stop_all().unwrap();
    let copy = back_up(&cluster, N1);
    for node in [N1, N2] {
        cluster.local.start(node).unwrap();
    }
    cluster.await_leader(G1, None);
    // The second entry records on n2's disk that the first is chosen.
    for _ in 0..2 {
        cluster.assert_cli(0, "transfer 1 2 1", "committed");
    }

    // With n1 rolled back, n1 and n3 form a majority that lacks the transfers. n2 reveals the loss when it returns.
    cluster.local.stop_all().unwrap();
    put_back(&cluster, N1, &copy);
    for node in [N1, N3] {
        cluster.local.start(node).unwrap();
    }
    cluster.await_leader(G1, None);
    cluster.local.start(N2).unwrap();
    wait_until("the group stops", || shows(&cluster, "lacks writes known to n2"));
    cluster.run_cli(3, "balance 2");
    wait_until("n2 has kept the transfer", || match cluster.try_ask(N2, G1, OperatorCall::Totals(NoArguments {})) {
        Some(OperatorAnswer::Totals(totals)) => totals.posted > 0,
        _ => false,
    });

    // The group stays stopped across a restart, until an operator dismisses n2's claim.
    cluster.local.stop_all().unwrap();
    for node in [N1, N3] {
        cluster.local.start(node).unwrap();
    }
    wait_until("both remember the stop", || [N1, N3].into_iter().all(|node| is_stopped(&cluster, node, G1)));
    cluster.assert_cli(2, "group claims g1 --dismiss n2 --reason resent", "--yes");
    cluster.assert_cli(1, "group claims g1 --dismiss backup --reason resent --yes", "has made no claim");
    cluster.run_cli(0, "group claims g1 --dismiss n2 --reason resent --yes");
    wait_until("the group serves again", || cluster.cli(&["balance", "2"]).status.success());
    cluster.assert_cli(0, "transfer 3 4 1", "committed");
    cluster.assert_cli(0, "group claims g1", "resent");
}

/// Waits until `node` has stored the log position of the last write of `group`, which runs on `other`.
fn await_remembered(cluster: &TestCluster, node: NodeId, (other, group): (NodeId, GroupId)) {
    let status = cluster.replica(other, group.0);
    let written = status.lineage.last_write(status.lineage.mark(status.applied).unwrap()).length;
    let directory = data::directory(cluster.local.data(), node);
    wait_until("the node remembers the group's position", || {
        let Ok(logs) = LogReader::open(&directory, FORMAT) else { return false };
        let mut rows = logs.groups().values().flat_map(|log| log.recovered().neighbours);
        rows.any(|row| row.group == group && row.mark.length >= written)
    });
}

/// Starts two groups, runs the command `forgotten`, rolls g2's disk back to before it, and waits until g2 stops.
fn g2_restored_alone(name: &str, forgotten: &str) -> TestCluster {
    let mut cluster = start(name, &[&["n1"], &["n2"]]);
    cluster.local.stop(&[N2]).unwrap();
    let copy = back_up(&cluster, N2);
    cluster.start_all();
    cluster.run_cli(0, forgotten);
    await_remembered(&cluster, N1, (N2, GroupId(2)));
    cluster.local.stop_all().unwrap();
    put_back(&cluster, N2, &copy);
    for node in [N1, N2] {
        cluster.local.start(node).unwrap();
    }
    wait_until("g2 stops", || shows(&cluster, "lacks writes known to n1"));
    cluster
}

#[test]
fn a_group_that_was_restored_alone_stops_and_is_recovered() {
    let mut cluster = g2_restored_alone("a_group_that_was_restored_alone", "transfer 6 56 4");
    cluster.run_cli(3, "transfer 51 52 1");
    cluster.await_leader(G1, None);
    cluster.assert_cli(0, "transfer 3 4 1", "committed");

    cluster.local.stop_all().unwrap();
    cluster.run_cli(0, "backup recover collect --data data/n1 --data data/n2 out --yes");
    let merged = cluster.run_cli(0, "backup recover merge out --yes");
    assert!(merged.contains("went back in time") && merged.contains("NO BACKUP"), "{merged}");
    let changes = cluster.run_cli(0, "changes --backup out/backup --account 56 --output json");
    assert!(changes.contains(r#""amount":"4""#), "{changes}");
}

#[test]
fn the_audit_fails_on_lost_writes_although_the_books_balance() {
    let cluster = g2_restored_alone("the_audit_fails_on_lost_writes", "transfer 51 52 4");
    cluster.assert_cli(1, "cluster audit", "g2: the group has lost acknowledged writes");
}

#[test]
fn a_dismissed_loss_of_one_side_of_a_transfer_stops_backups() {
    let mut cluster = g2_restored_alone("a_dismissed_loss", "transfer 6 56 4");
    cluster.run_cli(0, "group claims g2 --dismiss n1 --reason wrong --yes");
    cluster.await_leader(GroupId(2), None);
    cluster.assert_cli(0, "transfer 53 5 1", "committed");
    cluster.assert_cli(1, "backup stuck --create", "unreadable_change");
}

#[test]
fn a_loss_that_includes_a_move_cannot_be_dismissed() {
    let cluster = g2_restored_alone("a_loss_that_includes_a_move", "shard move s0 g2");
    cluster.assert_cli(1, "group claims g2 --dismiss n1 --reason wrong --yes", "also lost the moves of s0");
}

/// A cluster whose only group is on n1, with the spare n2, and a copy of n1 from before these commands.
fn copied_before(name: &str, commands: &[&str]) -> (TestCluster, PathBuf) {
    let text = "node = [{ id = 'n1' }, { id = 'n2' }]\ngroup = [{ id = 'g1', nodes = ['n1'] }]\n\
                placement = { nodes = ['n1'], shards = 2 }\ndata_set = { accounts = 100, initial_balance = 10 }";
    let mut cluster = TestCluster::start_with(name, Settings::parse(text, "the test").unwrap());
    cluster.local.stop(&[N1]).unwrap();
    let copy = back_up(&cluster, N1);
    cluster.start_all();
    for command in commands {
        cluster.run_cli(0, command);
    }
    (cluster, copy)
}

#[test]
fn an_old_disk_copy_is_detected_by_a_group_added_later() {
    let (mut cluster, copy) = copied_before("added_after_the_copy", &["transfer 1 2 1", "group add g2 n2"]);
    await_remembered(&cluster, N2, (N1, G1));
    await_remembered(&cluster, N2, (N1, GroupId(0)));
    cluster.local.stop(&[N1]).unwrap();
    put_back(&cluster, N1, &copy);
    cluster.local.start(N1).unwrap();
    wait_until("g1 and the placement group stop", || {
        is_stopped(&cluster, N1, G1) && is_stopped(&cluster, N1, GroupId(0))
    });
}

#[test]
fn a_copy_from_before_a_change_of_members_stops_and_reports_its_own_writes() {
    let (mut cluster, copy) = copied_before("before_a_change_of_members", &["group relocate g1 n2", "transfer 1 2 1"]);
    cluster.local.stop(&[N1]).unwrap();
    put_back(&cluster, N1, &copy);
    let successor = cluster.process(N2);
    kill_process(successor, Signal::STOP).unwrap();
    cluster.local.start(N1).unwrap();
    wait_until("the copy pays", || cluster.cli(&["transfer", "3", "4", "1"]).status.success());
    kill_process(successor, Signal::CONT).unwrap();
    wait_until("both sides stop", || is_stopped(&cluster, N1, G1) && is_stopped(&cluster, N2, G1));
}

/// A file system in memory, which is unmounted when this is dropped.
pub(super) struct Tmpfs(pub(super) PathBuf);

pub(super) fn mount(options: &str, path: &Path) -> bool {
    let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", options, "none"]).arg(path).output();
    mounted.is_ok_and(|output| output.status.success())
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

/// Puts the data directory of a stopped node on a disk of its own; `None` without the right to mount.
pub(super) fn move_to_small_disk(cluster: &TestCluster, node: NodeId, mebibytes: u64) -> Option<Tmpfs> {
    let directory = data::directory(cluster.local.data(), node);
    let before = directory.with_extension("before");
    std::fs::rename(&directory, &before).unwrap();
    std::fs::create_dir(&directory).unwrap();
    let mounted = mount(&format!("size={mebibytes}m,mode=700"), &directory).then(|| Tmpfs(directory))?;
    assert!(Command::new("cp").args(["-aT", "--sparse=never"]).args([&before, &mounted.0]).status().unwrap().success());
    Some(mounted)
}

/// Grows the file `filler` until at most `mebibytes` of a running node's disk are free.
pub(super) fn fill(directory: &Path, mebibytes: u64) {
    let path = directory.join("filler");
    wait_until("the node has a ballast", || path.exists() || directory.join("ballast").exists());
    let mut filler = std::fs::File::options().append(true).create(true).open(path).unwrap();
    let has_more = || rustix::fs::statvfs(directory).is_ok_and(|disk| disk.f_bavail * disk.f_frsize > mebibytes << 20);
    while has_more() && std::io::Write::write_all(&mut filler, &[1; 1 << 16]).is_ok() {}
}

#[test]
fn a_full_disk_refuses_writes_serves_the_rest_and_needs_no_restart() {
    let mut cluster = start("a_full_disk_refuses_writes", &[&["n1"], &["n2"]]);
    cluster.local.stop_all().unwrap();
    let Some(disk) = move_to_small_disk(&cluster, N2, 48) else { return skip("mounting a file system needs root") };
    cluster.start_all();
    let is_refused = |cluster: &TestCluster| {
        cluster.cli(&["transfer", "51", "52", "1", "--timeout", "300ms"]).status.code() == Some(3)
    };
    fill(&disk.0, 0);
    cluster.await_output("cluster health", |output| output.contains("disk_full"));
    wait_until("g2 refuses writes", || is_refused(&cluster));
    cluster.local.kill(N2).unwrap();
    cluster.start_all();
    cluster.assert_cli(0, "balance 60", "10");
    cluster.run_cli(0, "backup saved --create");
    cluster.run_cli(0, "shard move s1 g1");
    cluster.assert_cli(0, "transfer 61 62 1", "committed");

    std::fs::remove_file(disk.0.join("filler")).unwrap();
    wait_until("g2 has room again", || cluster.cli(&["shard", "move", "s1", "g2"]).status.success());
    cluster.assert_cli(0, "transfer 61 62 1", "committed");
}

#[test]
fn large_deletions_do_not_spend_the_reserve_of_a_full_disk() {
    use drachma_protocol::ids::{AccountId, TransferId};
    use drachma_protocol::model::{Freeze, Key, Operation, Put, Status, Transaction, Update, Value};

    let mut cluster = start("large_deletions_do_not_spend", &[&["n1"]]);
    cluster.local.stop_all().unwrap();
    let Some(disk) = move_to_small_disk(&cluster, N1, 96) else { return skip("mounting a file system needs root") };
    cluster.start_all();
    // The reserve is 32 MiB, of which 4 are kept for freezes. So a share has at most 1 MiB.
    fill(&disk.0, 20);
    wait_until("g1 refuses payments", || {
        cluster.cli(&["transfer", "1", "2", "1", "--timeout", "300ms"]).status.code() == Some(3)
    });
    let commits = |id, operations, deadline| {
        let transaction = Transaction::new(TransferId(id), Vec::new(), operations);
        cluster.block_on(cluster.client.transact(&transaction, Some(deadline))).status == Status::Committed
    };
    // Refused writes wait in the same client, and must not keep a deletion behind them.
    let key = Key::new("k").unwrap();
    let send = async |id, operation, deadline| {
        let transaction = Transaction::new(TransferId(id), Vec::new(), vec![operation]);
        cluster.client.transact(&transaction, Some(deadline)).await.status
    };
    let put = |id| send(id, Operation::Put(Put::new(key.clone(), Value::from(1))), 10 * TIMEOUT);
    cluster.block_on(async {
        tokio::select! {
            biased;
            ended = async { tokio::join!(put(51), put(52), put(53), put(54)) } => panic!("{ended:?}"),
            status = send(55, Operation::Delete(key.clone()), TIMEOUT) => assert_eq!(status, Status::Committed),
        }
    });

    // Each is charged 45 kB, so the least share, which a leader assumes without a measurement, would take two.
    let deletions = vec![Operation::Delete(Key::new(vec![b'k'; 1_000]).unwrap()); 20];
    assert!((1..=4).all(|id| commits(id, deletions.clone(), TIMEOUT)));
    let is_refused = |id| !commits(id, deletions.clone(), std::time::Duration::from_millis(200));
    assert!((5..25).any(is_refused));

    let freeze = Update { frozen: Some(Freeze::All), ..Update::of(AccountId(1), 1) };
    assert!(commits(100, vec![Operation::Update(freeze)], TIMEOUT));
}

#[test]
fn a_node_starts_and_serves_reads_without_disk_space_for_history() {
    let settings = configuration(1, &[&[1], &[1]]) + "[chaos]\nallowed = true\nsmall_tables = true\n";
    let mut cluster = TestCluster::start("a_start_serves_reads_although_its_history", &settings);
    let transfers: Vec<_> = (0..4_001).map(|number| transfer(number + 1, 1 + number % 2, 2 - number % 2, 1)).collect();
    cluster.block_on(cluster.client.transfers(&transfers, Some(TIMEOUT)));
    let before = cluster.run_cli(0, "balance 2");
    wait_until("n1 has a ballast", || data::directory(cluster.local.data(), N1).join("ballast").exists());
    cluster.local.stop_all().unwrap();
    let Some(disk) = move_to_small_disk(&cluster, N1, 48) else { return skip("mounting a file system needs root") };
    // A start deletes these files, and writes them again from the log. Another program takes their space in between.
    std::fs::remove_dir_all(disk.0.join("history")).unwrap();
    fill(&disk.0, 0);
    cluster.start_all();
    assert_eq!(cluster.run_cli(0, "balance 2"), before);
}

#[test]
fn a_small_disk_takes_no_shard_and_no_replica_until_it_is_enlarged() {
    let mut cluster = start("a_small_disk_takes_no_shard", &[&["n1"], &["n2"]]);
    cluster.local.stop_all().unwrap();
    let Some(disk) = move_to_small_disk(&cluster, N2, 96) else { return skip("mounting a file system needs root") };
    cluster.start_all();
    // The reserve is a third of so small a disk.
    fill(&disk.0, 31);
    cluster.await_output("cluster health", |output| {
        ["30", "31"].iter().any(|free| output.contains(&format!("{free} of 96 MiB")))
    });
    // A running replica learns the free space only at intervals, so possibly after the health check.
    cluster.local.stop_all().unwrap();
    cluster.start_all();
    cluster.assert_cli(1, "shard move s0 g2", "too little free disk space");
    cluster.run_cli(0, "group member add g1 n2 --even --detach");
    wait_until("the learner says what it lacks", || shows(&cluster, "more disk space"));
    cluster.assert_cli(0, "transfer 1 51 1", "committed");

    assert!(mount("remount,size=2g", &disk.0));
    cluster.run_cli(0, "group member add g1 n2 --even");
    cluster.run_cli(0, "shard move s0 g2");
}
