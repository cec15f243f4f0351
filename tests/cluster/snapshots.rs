//! Snapshots limit the size of the log, and restore replicas that were down for too long.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use drachma_client::Status;
use drachma_config::Settings;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall, PageCall};
use drachma_protocol::model::Transfer;
use drachma_protocol::rng::Rng;
use drachma_protocol::wire::codec::to_vec;

use super::balance::has_line;
use super::scrub::{entries_named, history, repair_log};
use crate::support::load::{Load, LoadPlan, outcomes};
use crate::support::{TIMEOUT, TestCluster, env_number, text, transfer, wait_until};

const G1: GroupId = GroupId(1);

/// The sample cluster by range, with the smallest segments and the most frequent snapshots.
fn start(test: &str) -> TestCluster {
    let mut text = drachma_config::SAMPLE.to_owned();
    for (name, value) in [
        ("mode = \"hash\"", "mode = \"range\""),
        ("\nlocality_bits = 0\n", "\n"),
        ("segment_bytes = 16777216", "segment_bytes = 1048576"),
        ("snapshot_every_bytes = 268435456", "snapshot_every_bytes = 1048576"),
        ("initial_balance = 10\n", "initial_balance = 1000000\n"),
    ] {
        assert!(text.contains(name), "{name}");
        text = text.replace(name, value);
    }
    let settings = Settings::parse(&text, "the test's").unwrap();
    TestCluster::start_with(test, settings)
}

/// Batches of transfers, which fill the log quickly.
struct Batches {
    rng: Rng,
    next: u128,
    sent: Vec<(Transfer, Status)>,
}

impl Batches {
    fn new(cluster: &mut TestCluster) -> Batches {
        Batches { rng: cluster.rng.fork(), next: 1 << 100, sent: Vec::new() }
    }

    /// Sends batches between accounts of g1 until its log has grown by this many bytes.
    fn fill(&mut self, cluster: &TestCluster, bytes: usize) {
        const BATCH: usize = 2000;
        let mut logged = 0;
        while logged < bytes {
            let batch: Vec<Transfer> = (0..BATCH).map(|_| self.draw()).collect();
            logged += to_vec(&batch).len();
            let answers = cluster.block_on(cluster.client.transfers(&batch, Some(TIMEOUT)));
            self.sent.extend(batch.into_iter().zip(answers).map(|(transfer, answer)| (transfer, answer.status)));
        }
    }

    fn draw(&mut self) -> Transfer {
        self.next += 1;
        let debit = 1 + u128::from(self.rng.below(2999));
        transfer(self.next, debit, 3000, 1)
    }
}

/// The complete snapshots of a node's data groups, by the slots in their names.
fn snapshots(cluster: &TestCluster, node: NodeId) -> Vec<(u64, PathBuf)> {
    let directory = cluster.local.data().join(format!("{node}/snapshots"));
    let names = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let slot = |path: &Path| path.file_name()?.to_str()?.strip_suffix(".snapshot")?.rsplit('-').next()?.parse().ok();
    let is_of_data = |path: &PathBuf| !path.file_name().unwrap().to_string_lossy().starts_with("g0-");
    names.filter(is_of_data).filter_map(|path| Some((slot(&path)?, path))).collect()
}

fn mirror_of(snapshot: &Path) -> PathBuf {
    snapshot.parent().unwrap().with_file_name("twins").join(snapshot.file_name().unwrap())
}

fn first_segment(cluster: &TestCluster, node: NodeId) -> u32 {
    let directory = cluster.local.data().join(format!("{node}/segments"));
    let names = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.filter_map(|name| name.strip_suffix(".segment")?.parse().ok()).min().unwrap()
}

#[test]
#[ignore = "slow: ./check.sh slow-clusters"]
fn snapshots_bound_the_log_and_everything_comes_back() {
    let mut cluster = start("snapshots_bound_the_log_and_everything_comes_back");
    let mut batches = Batches::new(&mut cluster);
    batches.fill(&cluster, 8 << 20);
    for node in cluster.members(G1) {
        cluster.wait_until("the log is cut", || {
            !snapshots(&cluster, node).is_empty() && first_segment(&cluster, node) > 2
        });
    }
    let leader = cluster.await_leader(G1, None);
    assert_log_reports_its_start(&cluster, leader);
    for node in cluster.nodes() {
        cluster.local.kill(node).unwrap();
    }
    cluster.verify(&batches.sent);
    // Old results are remembered: nothing is executed twice.
    let (again, _) = batches.sent[7];
    let answer = cluster.block_on(cluster.client.transfer(again, Some(TIMEOUT)));
    assert_eq!((answer.status, answer.replayed), (Status::Committed, true));
    let nodes = cluster.nodes();
    cluster.local.stop(&nodes).unwrap();
    cluster.verify(&batches.sent);
}

/// The command line reports where the remaining log begins.
fn assert_log_reports_its_start(cluster: &TestCluster, leader: NodeId) {
    let call = OperatorCall::Log(PageCall { from: 0, limit: 10 });
    let OperatorAnswer::Log(page) = cluster.ask(leader, G1.0, call) else { panic!("no page") };
    assert!(page.from.0 > 0 && !page.entries.is_empty(), "{:?} of {:?}", page.from, page.chosen);
    let output = cluster.cli(&["log", &leader.to_string()]);
    let printed = text(&output.stderr);
    assert!(printed.contains("from slot ") && printed.contains("snapshot"), "{printed}");
}

#[test]
#[ignore = "slow: ./check.sh slow-clusters"]
fn a_node_that_was_down_while_the_others_cut_their_logs_comes_back_by_a_snapshot() {
    let mut cluster = start("a_node_that_was_down_while_the_others_cut_their_logs_comes_back_by_a_snapshot");
    let mut batches = Batches::new(&mut cluster);
    batches.fill(&cluster, 1 << 19);
    let leader = cluster.await_leader(G1, None);
    let down = *cluster.members(G1).iter().find(|node| **node != leader).unwrap();
    let Some(OperatorAnswer::ReplicaStatus(status)) =
        cluster.try_ask(down, G1, OperatorCall::ReplicaStatus(NoArguments {}))
    else {
        panic!("no status")
    };
    cluster.local.kill(down).unwrap();
    batches.fill(&cluster, 12 << 20);
    for node in cluster.members(G1).into_iter().filter(|node| *node != down) {
        let is_beyond = |(slot, _): &(u64, PathBuf)| *slot > status.length.0 + 1;
        let cut = || snapshots(&cluster, node).iter().any(is_beyond) && first_segment(&cluster, node) > 2;
        cluster.wait_until("the log is cut", cut);
    }
    let load = Load::start(&mut cluster, LoadPlan::default());
    let started_at = Instant::now();
    cluster.start_node(down);
    println!("{down} is back after {:?}", started_at.elapsed());
    let reported = crate::support::read_log(cluster.local.data(), down);
    assert!(reported.contains("snapshot_installed"), "it came back without a snapshot: {reported}");
    load.wait_committed(200);
    batches.sent.extend(outcomes(&load.stop()));
    cluster.wait_until("it has one of its own", || !snapshots(&cluster, down).is_empty());
    cluster.verify(&batches.sent);
    // The received snapshot is on its own disk.
    cluster.local.kill(down).unwrap();
    cluster.start_node(down);
    cluster.verify(&batches.sent);
}

#[test]
#[ignore = "slow: ./check.sh slow-clusters"]
fn nodes_are_killed_while_snapshots_are_taken_and_sent() {
    let mut cluster = start("nodes_are_killed_while_snapshots_are_taken_and_sent");
    let mut batches = Batches::new(&mut cluster);
    let members = cluster.members(G1);
    let rounds = env_number("DRACHMA_ROUNDS", 4);
    for round in 1..=rounds {
        let load = Load::start(&mut cluster, LoadPlan { clients: 4, ..LoadPlan::default() });
        let node = members[cluster.rng.below(members.len() as u64) as usize];
        let more = (1 << 19) + cluster.rng.below(1 << 20) as usize;
        batches.fill(&cluster, more);
        cluster.local.kill(node).unwrap();
        if cluster.rng.chance(50) {
            // Enough that it needs a snapshot, and it may be killed while it receives it.
            batches.fill(&cluster, 5 << 20);
            cluster.local.start(node).unwrap();
            std::thread::sleep(Duration::from_micros(cluster.rng.below(1_000_000)));
            cluster.local.kill(node).unwrap();
        }
        cluster.start_node(node);
        println!("round {round} of {rounds}: {node} is back");
        batches.sent.extend(outcomes(&load.stop()));
    }
    cluster.verify(&batches.sent);
}

#[test]
#[ignore = "slow: ./check.sh slow-clusters"]
fn a_damaged_or_missing_snapshot_is_made_anew_from_the_others() {
    let mut cluster = start("a_damaged_or_missing_snapshot_is_made_anew_from_the_others");
    let mut batches = Batches::new(&mut cluster);
    batches.fill(&cluster, 8 << 20);
    let leader = cluster.await_leader(G1, None);
    let node = *cluster.members(G1).iter().find(|node| **node != leader).unwrap();
    for missing in [false, true] {
        // While the first segment exists, the log does not need a snapshot.
        let begins_later = || !snapshots(&cluster, node).is_empty() && first_segment(&cluster, node) > 2;
        cluster.wait_until("the log begins at a snapshot", begins_later);
        cluster.local.stop(&[node]).unwrap();
        // Its log begins at one of them; that may not be the newest one if it was stopped just after writing it.
        let mut bad = Vec::new();
        for (_, path) in snapshots(&cluster, node) {
            let mut bytes = std::fs::read(&path).unwrap();
            let at = cluster.rng.below(bytes.len() as u64) as usize;
            bytes[at] ^= 1 << cluster.rng.below(8);
            for path in [&path, &mirror_of(&path)] {
                if missing { std::fs::remove_file(path) } else { std::fs::write(path, &bytes) }.unwrap();
            }
            bad.push((path, bytes));
        }
        batches.fill(&cluster, 1 << 18);
        let log = cluster.local.data().join(format!("{node}.log"));
        let before = std::fs::metadata(&log).unwrap().len() as usize;
        cluster.start_node(node);
        let reported = std::fs::read_to_string(&log).unwrap();
        let is_reported = |path: &Path| reported[before..].contains(&format!("{}: damaged at offset ", path.display()));
        assert!(bad.iter().any(|(path, _)| is_reported(path)), "{}", &reported[before..]);
        cluster.verify(&batches.sent);
        // It has written a new one, and starts from that.
        let is_new = |path: &Path| std::fs::read(path).is_ok_and(|bytes| bad.iter().all(|(_, bad)| bytes != *bad));
        cluster.wait_until("a new one is taken", || snapshots(&cluster, node).iter().any(|(_, path)| is_new(path)));
    }
    cluster.local.kill(node).unwrap();
    cluster.start_node(node);
    cluster.verify(&batches.sent);
}

#[test]
fn damage_to_the_snapshot_the_map_and_the_identity_of_every_replica_is_repaired_at_a_start() {
    let text = "node = [{ id = \"n1\" }, { id = \"n2\" }, { id = \"n3\" }]\n\
        group = [{ id = \"g1\", nodes = [\"n1\", \"n2\", \"n3\"] }]\n\
        data_set = { accounts = 10, initial_balance = 10 }\n\
        storage = { segment_bytes = 1048576, snapshot_every_bytes = 1048576 }\n";
    let mut cluster = TestCluster::start("mirrors", text);
    let nodes = cluster.members(G1);
    cluster.run_cli(0, "transfer 1 2 3 --id a1");
    // The leader waits longest for its snapshot.
    for _ in 0..30 {
        cluster.run_cli(0, &format!("kv put padding {}", "x".repeat(60_000)));
    }
    wait_until("all logs begin at a snapshot", || nodes.iter().all(|node| cluster.replica(*node, 1).start.0 > 0));
    cluster.local.stop(&nodes).unwrap();

    // Damage one copy of each file: a bit flip in the original on n1 and in the mirror on n2, and a read error on n3.
    let mut small = Vec::new();
    for (place, node) in nodes.iter().enumerate() {
        let directory = cluster.local.data().join(node.to_string());
        let own = ["map", "identity"].map(|name| [directory.join(name), directory.join("twins").join(name)]);
        small.extend(own.clone());
        let of_snapshots = snapshots(&cluster, *node).into_iter().map(|(_, path)| [path.clone(), mirror_of(&path)]);
        for [first, mirror] in of_snapshots.chain(own) {
            let path = if place == 1 { mirror } else { first };
            // A node may have stopped between the two renames of a snapshot that its log does not need yet.
            let Ok(mut bytes) = std::fs::read(&path) else { continue };
            let at = cluster.rng.below(bytes.len() as u64) as usize;
            bytes[at] ^= 1 << cluster.rng.below(8);
            std::fs::remove_file(&path).unwrap();
            // Reading this fails with EIO.
            let unreadable = || std::os::unix::fs::symlink("/proc/self/mem", &path);
            if place == 2 { unreadable() } else { std::fs::write(&path, bytes) }.unwrap();
        }
    }
    cluster.start_all();
    cluster.run_cli(0, "transfer 1 2 3 --id a1");
    assert_eq!(cluster.run_cli(0, "balance 2"), "13\n");
    cluster.assert_cli(0, "cluster audit", "clean");
    for node in &nodes {
        wait_until("a new snapshot replaces the damaged one", || cluster.replica(*node, 1).damage.repaired == 1);
    }
    let are_equal = |[first, mirror]: &[PathBuf; 2]| std::fs::read(first).unwrap() == std::fs::read(mirror).unwrap();
    wait_until("the small files are whole", || small.iter().all(are_equal));

    // Only the loss of all snapshots needs an operator.
    cluster.local.stop(&nodes).unwrap();
    for (_, path) in nodes.iter().flat_map(|node| snapshots(&cluster, *node)) {
        for path in &[mirror_of(&path), path] {
            std::fs::write(path, "lost").unwrap();
        }
    }
    for node in &nodes {
        cluster.local.start(*node).unwrap();
    }
    cluster.await_output("cluster health", |output| has_line(output, &["data_at_risk", "g1", "the snapshot"]));
}

#[test]
fn a_quiet_group_does_not_keep_the_log_of_a_busy_one() {
    let text = "[[node]]\nid = \"n1\"\n[[group]]\nid = \"g1\"\nnodes = [\"n1\"]\n[[group]]\nid = \"g2\"\nnodes = [\"n1\"]\n\
        [storage]\nsnapshot_every_bytes = 1048576\nsegment_bytes = 1048576\n\
        [data_set]\naccounts = 6000\ninitial_balance = 1000000\n";
    let settings = Settings::parse(text, "the test's").unwrap();
    let mut cluster = TestCluster::start_with("a_quiet_group_does_not_keep_the_log_of_a_busy_one", settings);
    let quiet = transfer(77, 3001, 3002, 5);
    let answer = cluster.block_on(cluster.client.transfer(quiet, Some(TIMEOUT)));
    assert_eq!(answer.status, Status::Committed);
    let mut batches = Batches::new(&mut cluster);
    let node = cluster.nodes()[0];
    batches.fill(&cluster, 12 << 20);
    cluster.wait_until("the log is cut", || first_segment(&cluster, node) > 2);
    cluster.local.kill(node).unwrap();
    cluster.start_all();
    let answer = cluster.block_on(cluster.client.transfer(quiet, Some(TIMEOUT)));
    assert_eq!((answer.status, answer.replayed), (Status::Committed, true));
}

#[test]
fn new_replicas_copy_files_under_load_and_continue_after_a_kill() {
    const CLUSTER: &str = r#"
node = [{ id = "n1" }, { id = "n2" }, { id = "n3" }]
group = [{ id = "g1", nodes = ["n1"] }]
data_set = { accounts = 3000, initial_balance = 1000000 }
storage = { segment_bytes = 1048576, scrub_every = "1s" }
chaos = { allowed = true, small_tables = true }
"#;
    let mut cluster = TestCluster::start("new_replicas_copy_files_under_load_and_continue_after_a_kill", CLUSTER);
    let [source, killed, other] = [1, 2, 3].map(NodeId);
    let mut batches = Batches::new(&mut cluster);
    batches.fill(&cluster, 1);
    let files = cluster.local.data().join("n1/history");
    wait_until("the rows are in files", || entries_named(&files, "", ".rows").len() >= 60);
    while cluster.replica(source, 1).start.0 == 0 || history(&cluster, source).is_empty() {
        repair_log(&cluster, source);
    }
    // Only then does it forget the first entries.
    cluster.local.kill(source).unwrap();
    cluster.start_node(source);
    cluster.await_leader(G1, None);

    cluster.run_cli(0, "group member add g1 n2 n3 --detach");
    let copies = cluster.local.data().join("n2/history/g1.copy");
    wait_until("a file has arrived", || {
        !entries_named(&copies, "n1-", ".rows").is_empty() || cluster.log(killed).contains("files_copied")
    });
    cluster.local.kill(killed).unwrap();
    // An open file keeps its inode from being reused.
    let arrived = entries_named(&copies, "n1-", ".rows").into_iter().take(20);
    let arrived: Vec<File> = arrived.map(|path| File::open(path).unwrap()).collect();
    cluster.start_node(killed);
    batches.fill(&cluster, 1);

    for node in [killed, other] {
        wait_until("it votes", || !cluster.replica(node, 1).foreign);
        assert!(cluster.log(node).contains("files_copied"), "{}", cluster.log(node));
    }
    wait_until("nothing is left over", || !copies.exists());
    assert!(arrived.is_empty() || arrived.iter().any(|file| file.metadata().unwrap().nlink() > 0));
    let retries: Vec<Transfer> = batches.sent.iter().step_by(20).map(|(transfer, _)| *transfer).collect();
    let answers = cluster.block_on(cluster.client.transfers(&retries, Some(TIMEOUT)));
    assert!(answers.iter().all(|answer| answer.replayed));
    cluster.verify_replicas(&batches.sent, 3);
}
