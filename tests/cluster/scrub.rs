//! Damage that no request reads is found, reported and repaired, and a failing disk is replaced.

use std::fs;
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use drachma_client::Status;
use drachma_protocol::ids::NodeId;
use drachma_protocol::model::Transfer;

use super::balance::has_line;
use crate::support::{TIMEOUT, TestCluster, content, transfer, wait_until};

/// With small tables, 64 transfers make a file of rows, one of attributes, and one of ids.
const CLUSTER: &str = r#"
node = [{ id = "n1" }, { id = "n2" }, { id = "n3" }, { id = "n4" }]
group = [{ id = "g1", nodes = ["n1", "n2", "n3"] }]
data_set = { accounts = 10, initial_balance = 1000 }
timers = { leader_timeout = "1s" }
storage = { segment_bytes = 1048576, scrub_every = "1s" }
chaos = { allowed = true, small_tables = true }
"#;
/// The disk of the machine that runs the tests may be nearly full.
const HEALTH: &str = "cluster health --ignore disk_low";
const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

fn directory(cluster: &TestCluster, node: NodeId) -> PathBuf {
    cluster.local.data().join(node.to_string())
}

/// The entries of a directory whose names begin and end like this, in order.
pub(crate) fn entries_named(directory: &Path, start: &str, end: &str) -> Vec<PathBuf> {
    let names = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.file_name());
    let fits = |name: &String| name.starts_with(start) && name.ends_with(end);
    let mut paths: Vec<_> =
        names.flat_map(|name| name.into_string()).filter(fits).map(|name| directory.join(name)).collect();
    paths.sort();
    paths
}

/// The history files that g1's newest snapshot links.
pub(crate) fn history(cluster: &TestCluster, node: NodeId) -> Vec<PathBuf> {
    let linked = entries_named(&directory(cluster, node).join("snapshots"), "g1-", ".history");
    let slot = |path: &PathBuf| path.file_stem()?.to_str()?.strip_prefix("g1-")?.parse::<u64>().ok();
    linked.into_iter().max_by_key(slot).map_or_else(Vec::new, |directory| entries_named(&directory, "", ".rows"))
}

/// Flips a bit in a file. Returns the damaged contents, because a node may replace them before they can be read.
pub(crate) fn flip(path: &Path, offset: u64) -> Vec<u8> {
    let mut file = fs::File::options().read(true).write(true).open(path).unwrap();
    let mut contents = Vec::new();
    file.read_to_end(&mut contents).unwrap();
    let modified = file.metadata().unwrap().modified().unwrap();
    let byte = &mut contents[usize::try_from(offset).unwrap()];
    *byte ^= 4;
    file.write_all_at(&[*byte], offset).unwrap();
    // Bit rot does not change the modification time, so only a read can find the damage.
    file.set_modified(modified).unwrap();
    contents
}

/// Damages a file, and waits until the node has replaced it, or no longer has it.
fn damage_and_await_repair(path: &Path, offset: u64) {
    let damaged = flip(path, offset);
    wait_until(&format!("{} is repaired", path.display()), || !fs::read(path).is_ok_and(|now| now == damaged));
}

/// Gives a node a snapshot of each group, by damaging the segment that it is writing.
pub(crate) fn repair_log(cluster: &TestCluster, node: NodeId) {
    let first = entries_named(&directory(cluster, node).join("segments"), "", ".segment").remove(0);
    flip(&first, 4_100);
    wait_until("the damaged segment is deleted", || !first.exists());
}

#[test]
fn every_kind_of_file_is_scrubbed_and_repaired_and_a_failing_disk_is_replaced() {
    let mut cluster =
        TestCluster::start("every_kind_of_file_is_scrubbed_and_repaired_and_a_failing_disk_is_replaced", CLUSTER);
    let n1 = directory(&cluster, NODES[0]);
    let processes = NODES.map(|node| cluster.pid(node));
    let sent: Vec<Transfer> = (1..=100).map(|id| transfer(id * 77 % 211, id % 10 + 1, (id + 1) % 10 + 1, 1)).collect();
    let pay = |cluster: &TestCluster, is_replayed: bool| {
        let answers = cluster.block_on(cluster.client.transfers(&sent, Some(TIMEOUT)));
        assert!(answers.iter().all(|answer| answer.status == Status::Committed && (answer.replayed || !is_replayed)));
    };
    pay(&cluster, false);
    for node in NODES {
        let files = || entries_named(&directory(&cluster, node).join("history"), "", ".rows").len();
        wait_until("the rows are in files", || files() >= 3 && directory(&cluster, node).join("summary").exists());
        // Finalizing the upgrade has ended the first segment, which may be deleted before the scrubber reads it.
        repair_log(&cluster, node);
        repair_log(&cluster, node);
    }
    let is_repaired =
        |output: &str| output.contains("healthy") && has_line(output, &["disk_damaged", "n1", "was repaired"]);
    cluster.await_output(HEALTH, is_repaired);
    cluster.assert_cli(0, HEALTH, "disk damage was repaired");
    cluster.assert_cli(0, "status", "disk damage was repaired");
    assert!(cluster.log(NODES[0]).lines().any(|line| line.contains("WARN") && line.contains("disk_damaged")));

    for name in ["identity", "twins/identity", "map", "twins/map"] {
        // A repair writes all four again, this one last. Damage that is done meanwhile would vanish unseen.
        let written_last = || fs::read(n1.join("twins/map")).unwrap();
        let before = written_last();
        damage_and_await_repair(&n1.join(name), 40);
        wait_until("the repair has ended", || written_last() != before);
    }
    for name in ["summary", "promises/g1"] {
        damage_and_await_repair(&n1.join(name), 40);
    }
    for folder in ["snapshots", "twins"] {
        wait_until("a snapshot is complete", || cluster.replica(NODES[0], 1).damage.open == 0);
        damage_and_await_repair(&entries_named(&n1.join(folder), "g1-", ".snapshot").pop().unwrap(), 100);
    }
    // Rows, attributes and ids: first in their pages, then as missing files.
    let damaged = history(&cluster, NODES[0]);
    assert_eq!(damaged.len(), 3, "{damaged:?}");
    for path in &damaged {
        flip(path, 9);
    }
    let is_whole = || {
        let files = history(&cluster, NODES[0]);
        let is_new = |file: &PathBuf| damaged.iter().all(|old| old.file_name() != file.file_name());
        files.len() == 3 && files.iter().all(is_new) && cluster.replica(NODES[0], 1).damage.open == 0
    };
    wait_until("the history is repaired", is_whole);
    for path in &history(&cluster, NODES[0]) {
        fs::remove_file(path).unwrap();
    }
    wait_until("the history is back", is_whole);
    pay(&cluster, true);

    // After this many repairs n1's disk counts as failing, and the placer replaces the node once there is a spare.
    cluster.await_output(HEALTH, |output| has_line(output, &["disk_failing", "n1"]));
    cluster.run_cli(0, "cluster placement set report_every=200ms up_for=0s");
    cluster.await_output("status", |output| {
        output.contains("n1 has a failing disk and is not replaced: there is no spare")
    });
    cluster.run_cli(0, "node mark n4 --spare");
    cluster.await_output("cluster events", |output| {
        has_line(output, &["replace", "done", "n1 has a failing disk", "spare n4"])
    });
    pay(&cluster, true);
    cluster.assert_cli(0, "cluster audit", "clean");
    assert_eq!(NODES.map(|node| cluster.pid(node)), processes, "no process has ended");

    // The check of a stopped node.
    let check = format!("node disk check {}", directory(&cluster, NODES[1]).display());
    cluster.assert_cli(2, &check, "a running node checks its files itself");
    cluster.assert_cli(2, &format!("node disk check {}", cluster.local.data().display()), "not a data directory");
    cluster.local.kill_all(&cluster.nodes()).unwrap();
    for node in cluster.nodes() {
        cluster.assert_cli(0, &format!("node disk check {}", directory(&cluster, node).display()), "no damage in");
    }
    let members = [NODES[1], NODES[2], NodeId(4)];
    let rows = history(&cluster, members[0]);
    let mirror = directory(&cluster, members[0]).join("twins/map");
    for path in &rows {
        flip(path, 9);
    }
    fs::remove_file(&mirror).unwrap();
    let before = content(&directory(&cluster, members[0]));
    let output = cluster.run_cli(1, &check);
    assert!(rows.iter().all(|path| has_line(&output, &[path.to_str().unwrap(), "damaged page 0"])), "{output}");
    assert!(
        output.contains(mirror.to_str().unwrap()) && before == content(&directory(&cluster, members[0])),
        "{output}"
    );
    cluster.start_all();
    wait_until("n2 has repaired its history", || history(&cluster, members[0]).iter().all(|path| !rows.contains(path)));

    // Rows that are damaged on all replicas are reported as lost. Balances can still be read.
    for node in members {
        if history(&cluster, node).is_empty() {
            repair_log(&cluster, node);
        }
    }
    cluster.local.kill_all(&members).unwrap();
    for path in members.iter().flat_map(|node| history(&cluster, *node)) {
        flip(&path, 9);
    }
    cluster.start_all();
    cluster
        .await_output(HEALTH, |output| has_line(output, &["data_at_risk", "g1", "no replica has a good copy of rows"]));
    cluster.assert_cli(0, "balance 1", "1000");
    cluster.assert_cli(3, "cluster audit", "no replica has a good copy of rows");
}
