//! An entry that panics stops its replica, and not the node.

use std::sync::{Arc, mpsc};

use drachma::local::data;
use drachma_client::Status;
use drachma_node::storage::{self, NodeStorage};
use drachma_protocol::durable::PersistToken;
use drachma_protocol::ids::{Ballot, GroupId, NodeId, Slot};
use drachma_protocol::log::record::{LearnRecord, WalRecord};
use drachma_protocol::message::command::{Capacity, Entry, EntryContent, FORMAT, LeaderStart};
use drachma_protocol::time::{Date, LogTime};
use drachma_protocol::wire::codec::to_vec;

use crate::support::{TIMEOUT, TestCluster, configuration, content, text, transfer, wait_until};

const N1: NodeId = NodeId(1);

/// Appends a chosen entry to g1 on a stopped node, which fails an assertion when it is applied. Returns its slot.
pub(super) fn poison(cluster: &TestCluster) -> Slot {
    let config = cluster.local.settings().node_config(N1, data::directory(cluster.local.data(), N1)).unwrap();
    let opened = storage::open(&config.data, config.cluster, N1, config.storage).unwrap();
    let start = opened.groups[&GroupId(1)].chosen;
    let content = EntryContent::LeaderStart(LeaderStart {
        ballot: Ballot::default(),
        members: None,
        capacity: Capacity::default(),
    });
    let bad = to_vec(&Entry { format: FORMAT, time: LogTime(0), date: Date(0), content }).into();
    let entries: Vec<_> = opened.groups[&GroupId(1)].tail.iter().cloned().chain([bad]).collect();
    let slot = start.plus(entries.len() - 1);
    let (sender, events) = mpsc::channel();
    let log = opened.log.start(Arc::new(move |event| drop(sender.send(event))));
    log.append(GroupId(1), PersistToken(1), vec![WalRecord::Learn(LearnRecord { start, entries })]).unwrap();
    events.recv().unwrap();
    log.close();
    slot
}

fn start(cluster: &mut TestCluster, node: NodeId) {
    cluster.local.start(node).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(cluster.local.wait_ready(node, TIMEOUT)).unwrap();
}

fn status_and_output(cluster: &TestCluster, line: &str) -> (Option<i32>, String) {
    let output = cluster.cli(&[&line.split(' ').collect::<Vec<_>>()[..], &["--timeout", "30s"]].concat());
    (output.status.code(), text(&output.stdout) + &text(&output.stderr))
}

#[test]
fn after_two_panics_the_other_group_runs_and_the_entry_can_be_read_offline() {
    let mut cluster = TestCluster::start("quarantine", &configuration(1, &[&[1], &[1]]));
    cluster.assert_serves(1);
    cluster.local.stop(&[N1]).unwrap();
    let slot = poison(&cluster);
    let directory = data::directory(cluster.local.data(), N1);
    let await_panic = |cluster: &mut TestCluster, panics| {
        wait_until("the node stops", || !cluster.local.is_running(N1));
        let named = format!("the replica of g1 has failed while applying the entry at slot {slot}.");
        wait_until("the panic names the entry", || cluster.log(N1).matches(&named).count() == panics);
    };
    for panics in 1..=2 {
        cluster.local.start(N1).unwrap();
        await_panic(&mut cluster, panics);
    }

    let before = content(&directory);
    let offline = format!("log g1 --offline {}", directory.display());
    let (status, entry) = status_and_output(&cluster, &format!("{offline} --from {slot}"));
    assert_eq!((status, entry), (Some(0), format!("g1 slot {slot}: {} starts to lead\n", Ballot::default())));
    assert!(status_and_output(&cluster, &offline).1.contains("900") && content(&directory) == before);
    assert_eq!(status_and_output(&cluster, &offline.replace("g1", "g7")).0, Some(2));
    // The parent of the nodes' directories is an easy mistake, so the error must not advise deleting it.
    for command in ["log g1", "access export"] {
        cluster.assert_cli(
            2,
            &format!("{command} --offline {}", cluster.local.data().display()),
            "the directory of one node",
        );
    }

    // The node now starts with g1 quarantined, and g2 serves. It does so again after a failed `group resume`.
    for id in [7, 8] {
        start(&mut cluster, N1);
        let answer = cluster.block_on(cluster.client.transfer(transfer(id, 1900, 1901, 1), Some(TIMEOUT)));
        assert_eq!(answer.status, Status::Committed);
        wait_until("everything before the entry is applied", || cluster.replica(N1, 1).applied == slot);
        let named = format!("quarantined: the entry at slot {slot}");
        wait_until("status says what to do", || {
            let (_, status) = status_and_output(&cluster, "status");
            status.contains(&named) && status.contains("drachma group resume g1")
        });
        if id == 7 {
            let stop = format!("the entry at slot {slot} panics");
            let (status, output) = status_and_output(&cluster, "log all");
            assert!(status == Some(1) && output.contains(&stop) && output.contains("Update, 900"), "{output}");
            assert!(output.contains("Update, 1900"), "the other group is shown: {output}");
            for line in [format!("log g1 --from {slot}"), "log all --txn 7".to_owned()] {
                let (status, output) = status_and_output(&cluster, &line);
                assert!(matches!(status, Some(1 | 3)) && output.contains(&stop), "{line}: {status:?}: {output}");
            }
            // The entry still panics in this build, so resuming fails.
            assert_eq!(status_and_output(&cluster, "group resume g1").0, Some(1));
            await_panic(&mut cluster, 3);
        }
    }
}

#[test]
fn a_quarantined_replica_votes_and_a_corrected_build_resumes_it() {
    let mut cluster = TestCluster::small("resume");
    cluster.assert_serves(1);
    cluster.quiescent_state();
    let slot = cluster.replica(N1, 1).applied;
    let others = [NodeId(2), NodeId(3)];
    cluster.local.stop(&others).unwrap();
    // As if an earlier build had panicked at the next entry on n2.
    let notes = data::directory(cluster.local.data(), others[0]).join("quarantine");
    std::fs::create_dir(&notes).unwrap();
    std::fs::write(notes.join("g1"), format!("slot {slot}, panics 2\n")).unwrap();
    start(&mut cluster, others[0]);
    cluster.assert_serves(2);
    wait_until("n2 has the entries", || cluster.replica(others[0], 1).chosen > slot);
    assert_eq!((cluster.leader(1), cluster.replica(others[0], 1).applied), (N1, slot));

    start(&mut cluster, others[1]);
    let (status, output) = status_and_output(&cluster, "group resume g1");
    assert!(status == Some(0) && output.contains(&format!("n2 has applied slot {slot} of g1")), "{output}");
    cluster.restart(others[0]);
    cluster.quiescent_state();
    assert!(status_and_output(&cluster, "group resume g1").1.contains("Nothing to do"));
}
