//! Shards that leave give their disk space back.

use drachma_client::Status;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::operator::HistoryStatus;
use drachma_protocol::model::Transfer;

use crate::support::{TIMEOUT, TestCluster, transfer, wait_until};

/// g1 has s0 to s7, with accounts 1 to 800, on three nodes; g2 has the other shards on one.
const CLUSTER: &str = r#"
node = [{ id = "n1" }, { id = "n2" }, { id = "n3" }, { id = "n4" }]
group = [{ id = "g1", nodes = ["n1", "n2", "n3"] }, { id = "g2", nodes = ["n4"] }]
cluster = { name = "cleanup" }
placement = { mode = "range", shards = 16 }
data_set = { accounts = 1600, initial_balance = 1000000 }
storage = { segment_bytes = 1048576, snapshot_every_bytes = 1048576 }
"#;
const G1: GroupId = GroupId(1);
const TRANSFERS: u128 = 60_000;

fn history(cluster: &TestCluster, node: NodeId) -> HistoryStatus {
    *cluster.replica(node, G1.0).history
}

/// The bytes of a node's snapshots. A history of this size has no files of its own.
fn snapshot_bytes(cluster: &TestCluster, node: NodeId) -> u64 {
    let files = std::fs::read_dir(cluster.local.data().join(format!("{node}/snapshots"))).unwrap();
    files.filter_map(|file| Some(file.ok()?.metadata().ok()?.len())).sum()
}

#[test]
fn shards_that_leave_give_their_space_back_and_return_with_their_ids_and_lists() {
    let mut cluster =
        TestCluster::start("shards_that_leave_give_their_space_back_and_return_with_their_ids_and_lists", CLUSTER);
    // Every tenth transfer is between two shards. Ids are random, so that snapshots cannot compress them.
    let mut draw = |number: u128| {
        let id = u128::from(cluster.rng.below(u64::MAX)) << 64 | u128::from(cluster.rng.below(u64::MAX));
        let credit = if number.is_multiple_of(10) { number + 410 } else { number ^ 1 };
        transfer(id, number % 800 + 1, credit % 800 + 1, 1)
    };
    let sent: Vec<Transfer> = (0..TRANSFERS).map(&mut draw).collect();
    for batch in sent.chunks(5_000) {
        let answers = cluster.block_on(cluster.client.transfers(batch, Some(TIMEOUT)));
        assert!(answers.iter().all(|answer| answer.status == Status::Committed));
    }
    let nodes = cluster.members(G1);
    let bytes = |line: &str, name: &str| -> u64 {
        let rows = cluster.columns(line, &[name, "disk_bytes"]);
        rows.split([' ', ',']).nth(1).unwrap().parse().unwrap()
    };
    // The ids alone take 16 bytes each, in the log or in each of a snapshot's two files.
    let limit = 24 * TRANSFERS as u64;
    assert!(bytes("group list", "group") > limit);
    let shard = bytes("shard move s0 g2 --dry-run", "shard");
    assert!((800_000..1_200_000).contains(&shard), "an eighth of the rows, and those of its partners: {shard}");
    let list = |cluster: &TestCluster| cluster.posted_at(12);
    let before = list(&cluster);
    assert!(before.len() >= 75, "{before:?}");

    // One replica misses the moves.
    let leader = cluster.await_leader(G1, None);
    let late = *nodes.iter().find(|node| **node != leader).unwrap();
    cluster.local.kill(late).unwrap();
    cluster.run_cli(0, "shard move s0-s5 g2");
    cluster.start_node(late);
    let read: u64 = nodes.iter().map(|node| history(&cluster, *node).rows_read).sum();
    assert!(read >= TRANSFERS as u64, "the moves have read {read} rows");
    // A third of the rows is still live, and garbage collection skips the last chunk.
    for node in &nodes {
        let is_clean = |status: HistoryStatus| !status.is_collecting_garbage && status.disk_bytes < limit;
        wait_until("the space is back", || {
            is_clean(history(&cluster, *node)) && snapshot_bytes(&cluster, *node) < limit / 2
        });
    }

    // After the shards return, lists are complete and old ids are still recognized, also after a restart.
    cluster.run_cli(0, "shard move s0-s5 g1");
    let sent: Vec<_> = sent.into_iter().step_by(37).collect();
    for is_restarted in [false, true] {
        if is_restarted {
            cluster.local.kill_all(&cluster.nodes()).unwrap();
            cluster.start_all();
        }
        assert_eq!(list(&cluster), before);
        let answers = cluster.block_on(cluster.client.transfers(&sent, Some(TIMEOUT)));
        assert!(answers.iter().all(|answer| answer.status == Status::Committed && answer.replayed));
        cluster.assert_cli(0, "cluster audit", "clean");
    }
}
