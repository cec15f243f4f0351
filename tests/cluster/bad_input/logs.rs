//! Foreign logs, and damage to the only copy of a log.

use std::path::Path;

use drachma_client::Status;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall};

use crate::support::{TIMEOUT, TestCluster, configuration, content, transfer, wait_until};

const N1: NodeId = NodeId(1);

/// A single node that was shut down gracefully after some transfers.
fn stopped_cluster(name: &str) -> TestCluster {
    let mut cluster = TestCluster::start(name, &configuration(1, &[&[1], &[1]]));
    let transfers: Vec<_> = (1..=40).map(|n| transfer(n, n, n + 980, 1)).collect();
    let answers = cluster.block_on(cluster.client.transfers(&transfers, Some(TIMEOUT)));
    assert!(answers.iter().all(|answer| answer.status == Status::Committed), "{answers:?}");
    // With the next entries, the log records that these are chosen.
    assert_eq!(
        cluster.block_on(cluster.client.transfer(transfer(41, 41, 1021, 1), Some(TIMEOUT))).status,
        Status::Committed
    );
    wait_until("the node has a summary", || cluster.local.data().join("n1/summary").exists());
    cluster.local.stop_all().unwrap();
    cluster
}

fn write(path: &Path, bytes: impl AsRef<[u8]>) {
    std::fs::write(path, bytes).unwrap();
}

#[test]
fn the_log_of_another_directory_is_refused_and_left_as_it_is() {
    // Same cluster, same node, same groups; only the directory's random id differs.
    let one = stopped_cluster("mine");
    let other = stopped_cluster("foreign");
    let [own, foreign] = [&one, &other].map(|cluster| cluster.local.data().join("n1"));
    std::fs::remove_dir_all(own.join("segments")).unwrap();
    for name in ["segments", "summary"] {
        std::fs::rename(foreign.join(name), own.join(name)).unwrap();
    }
    let files = || {
        let mut files = content(&own);
        // Every start writes the lock, and deletes temporary files.
        files.retain(|path, _| {
            !(path.ends_with("lock") || path.ends_with("segments/unfinished") || path.starts_with(own.join("history")))
        });
        files
    };
    let before = files();
    let start = ["node", "--id", "n1", "--config", "data/cluster.toml", "--data", "data"];
    one.scratch.refused(&start, 2, &["data/n1/segments/0000000", "damaged at offset 16", "belongs to"]);
    assert!(files() == before, "the directory was changed");
}

#[test]
fn lost_entries_are_reported_and_restoring_the_segments_recovers_them() {
    let mut cluster = stopped_cluster("restored");
    let segments = content(&cluster.local.data().join("n1/segments"));
    let used: Vec<_> = segments.iter().filter(|(_, bytes)| bytes.starts_with(b"DRACHLOG")).collect();
    for (path, _) in &used {
        write(path, "From: me\nTo: you\n");
    }
    cluster.local.start(N1).unwrap();
    wait_until("the replica names its lost entries", || {
        let status = cluster.try_ask(N1, GroupId(1), OperatorCall::ReplicaStatus(NoArguments {}));
        let Some(OperatorAnswer::ReplicaStatus(status)) = status else { return false };
        status.damage.holes.iter().any(|hole| hole.is_lost && hole.what == "log entries")
    });
    cluster.local.stop_all().unwrap();
    for (path, bytes) in &used {
        write(path, bytes);
    }
    cluster.start_node(N1);
    let answer = cluster.block_on(cluster.client.transfer(transfer(7, 7, 987, 1), Some(TIMEOUT)));
    assert_eq!((answer.status, answer.replayed), (Status::Committed, true));
}
