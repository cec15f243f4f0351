//! Old copies of disks that their group cannot notice in time, and disks that are too small for a copy.

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use drachma::local::data;
use drachma_config::Settings;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall};

use crate::cluster::common::{PATIENCE, World, text};
use crate::cluster::members::{copy_all, put_back};

const G1: GroupId = GroupId(1);
const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

/// A cluster with these groups, and accounts of 10 in two shards: 1 to 50, and 51 to 100.
fn start(test: &str, groups: &[&[&str]]) -> World {
    let mut text =
        "[placement]\nmode = \"range\"\nshards = 2\n[data_set]\naccounts = 100\ninitial_balance = 10\n".to_owned();
    for (group, nodes) in (1..).zip(groups) {
        nodes.iter().for_each(|node| writeln!(text, "[[node]]\nid = \"{node}\"").unwrap());
        writeln!(text, "[[group]]\nid = \"g{group}\"\nnodes = {nodes:?}").unwrap();
    }
    World::start_with(test, Settings::parse(&text, "the test").unwrap())
}

/// Copies the data directory of a node that is down.
fn back_up(world: &World, node: NodeId) -> PathBuf {
    let directory = data::directory(world.local.data(), node);
    let copy = directory.with_extension("copy");
    copy_all(&directory, &copy);
    copy
}

/// As [`World::until`], for conditions that ask nodes.
fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let end = Instant::now() + PATIENCE;
    while !is_so() {
        assert!(Instant::now() < end, "{what}: not in {PATIENCE:?}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Whether `status` shows this text, whatever its exit status.
fn shows(world: &World, part: &str) -> bool {
    text(&world.drachma(&["status"]).stdout).contains(part)
}

#[test]
fn a_group_that_has_lost_acknowledged_transfers_stops_and_names_who_has_them() {
    let mut world = start("a_group_that_has_lost_acknowledged_transfers", &[&["n1", "n2", "n3"]]);
    world.local.stop_all().unwrap();
    let copy = back_up(&world, N1);
    [N1, N2].into_iter().for_each(|node| world.local.start(node).unwrap());
    world.leader(G1, None);
    // The second entry records on n2's disk that the first is chosen.
    (0..2).for_each(|_| world.expect(0, "transfer 1 2 1", "committed"));
    world.local.stop_all().unwrap();
    put_back(&world, N1, &copy);
    [N1, N3].into_iter().for_each(|node| world.local.start(node).unwrap());
    world.leader(G1, None);
    world.local.start(N2).unwrap();
    until("the group stops", || shows(&world, "acknowledged writes are only on n2"));
    world.says(3, "balance 2");
    until("n2 has kept the transfer", || match world.ask(N2, G1, OperatorCall::Totals(NoArguments {})) {
        Some(OperatorAnswer::Totals(totals)) => totals.posted > 0,
        _ => false,
    });

    world.local.stop(&[N2]).unwrap();
    data::wipe(world.local.data(), N2).unwrap();
    data::format(world.local.settings(), world.local.data(), N2).unwrap();
    world.local.start(N2).unwrap();
    until("the group serves again", || world.drachma(&["balance", "2"]).status.success());
    world.expect(0, "transfer 3 4 1", "committed");
}

#[test]
fn the_others_stop_trading_with_a_group_that_was_restored_alone() {
    let mut world = start("the_others_stop_trading_with_a_group", &[&["n1"], &["n2"]]);
    world.local.stop(&[N2]).unwrap();
    let copy = back_up(&world, N2);
    world.start_all();
    let records = |world: &World| match world.ask(N1, GroupId::NONE, OperatorCall::NodeStatus(NoArguments {}))? {
        OperatorAnswer::NodeStatus(status) => {
            status.counters.iter().find(|it| it.name == "log_records").map(|it| it.value)
        }
        _ => None,
    };
    // The idle n1 only writes how far g2 has come. The first time, that may still be from before the copy.
    for _ in 0..2 {
        let before = std::iter::repeat_with(|| records(&world)).take(30).flatten().next();
        world.expect(0, "transfer 51 52 1", "committed");
        until("n1 has heard of it", || records(&world) > before);
    }
    world.local.stop_all().unwrap();
    put_back(&world, N2, &copy);
    world.start_all();
    until("g1 notices", || shows(&world, "not trading with g2"));
    world.says(3, "transfer 51 1 1");
    world.says(3, "transfer 2 52 1");
    world.expect(0, "transfer 3 4 1", "committed");

    world.expect(2, "group accept-loss g2", "--yes");
    world.says(0, "group accept-loss g2 --yes");
    world.expect(0, "transfer 53 5 1", "committed");
}

/// A file system in memory, which is unmounted when this is dropped.
struct Mounted(PathBuf);

fn mount(options: &str, path: &Path) -> bool {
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
    let mut world = start("a_small_disk_takes_no_shard", &[&["n1"], &["n2"]]);
    world.local.stop_all().unwrap();
    let directory = data::directory(world.local.data(), N2);
    if !mount("size=100m,mode=700", &directory) {
        return println!("skipped: mounting a file system needs root");
    }
    let _mounted = Mounted(directory.clone());
    world.local.format_all().unwrap();
    world.start_all();
    world.expect(1, "shard move s0 g2", "too little free disk space");
    world.says(0, "member add g1 n2 --even --detach");
    until("the learner says what it lacks", || shows(&world, "more disk space"));
    world.expect(0, "transfer 1 51 1", "committed");

    assert!(mount("remount,size=2g", &directory));
    world.says(0, "member add g1 n2 --even");
    world.says(0, "shard move s0 g2");
}
