//! An entry that panics stops its replica, and not the node.

use std::sync::{Arc, mpsc};

use drachma::local::data;
use drachma_actors::storage;
use drachma_client::Status;
use drachma_protocol::durable::PersistToken;
use drachma_protocol::ids::{Ballot, GroupId, NodeId, Slot};
use drachma_protocol::message::command::{Capacity, Content, Entry, FORMAT, LeaderStart};
use drachma_protocol::time::{Date, LogTime};
use drachma_protocol::wal::record::{LearnRecord, Record};
use drachma_protocol::wire::codec::to_vec;

use crate::support::{PATIENCE, Rig, configuration, content, text, transfer, until};

const N1: NodeId = NodeId(1);

/// Appends a chosen entry to g1 on a stopped node, which fails an assertion when it is applied. Returns its slot.
pub(super) fn poison(rig: &Rig) -> Slot {
    let config = rig.cluster.settings().node_config(N1, data::directory(rig.cluster.data(), N1)).unwrap();
    let opened = storage::open(&config.data, config.cluster, N1, config.storage).unwrap();
    let start = opened.groups[&GroupId(1)].chosen;
    let content =
        Content::LeaderStart(LeaderStart { ballot: Ballot::default(), members: None, capacity: Capacity::default() });
    let bad = to_vec(&Entry { format: FORMAT, time: LogTime(0), date: Date(0), content }).into();
    let entries: Vec<_> = opened.groups[&GroupId(1)].tail.iter().cloned().chain([bad]).collect();
    let slot = start.plus(entries.len() - 1);
    let (tell, told) = mpsc::channel();
    let log = opened.log.start(Arc::new(move |event| drop(tell.send(event))));
    log.append(GroupId(1), PersistToken(1), vec![Record::Learn(LearnRecord { start, entries })]).unwrap();
    told.recv().unwrap();
    log.close();
    slot
}

fn start(rig: &mut Rig, node: NodeId) {
    rig.cluster.start(node).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(rig.cluster.wait_ready(node, PATIENCE)).unwrap();
}

fn says(rig: &Rig, line: &str) -> (Option<i32>, String) {
    let output = rig.cli(&[&line.split(' ').collect::<Vec<_>>()[..], &["--timeout", "30s"]].concat());
    (output.status.code(), text(&output.stdout) + &text(&output.stderr))
}

#[test]
fn after_two_panics_the_other_group_runs_and_the_entry_can_be_read_offline() {
    let mut rig = Rig::start("quarantine", &configuration(1, &[&[1], &[1]]));
    rig.assert_serves(1);
    rig.cluster.stop(&[N1]).unwrap();
    let slot = poison(&rig);
    let directory = data::directory(rig.cluster.data(), N1);
    let await_panic = |rig: &mut Rig, panics| {
        until("the node stops", || !rig.cluster.is_running(N1));
        let named = format!("the replica of g1 has failed while applying the entry at slot {slot}.");
        until("the panic names the entry", || rig.log(N1).matches(&named).count() == panics);
    };
    for panics in 1..=2 {
        rig.cluster.start(N1).unwrap();
        await_panic(&mut rig, panics);
    }

    let before = content(&directory);
    let offline = format!("log g1 --offline {}", directory.display());
    let (status, entry) = says(&rig, &format!("{offline} --from {slot}"));
    assert_eq!((status, entry), (Some(0), format!("g1 slot {slot}: {} starts to lead\n", Ballot::default())));
    assert!(says(&rig, &offline).1.contains("900") && content(&directory) == before);
    assert_eq!(says(&rig, &offline.replace("g1", "g7")).0, Some(2));
    // The parent of the nodes' directories is an easy mistake, so the error must not advise deleting it.
    for command in ["log g1", "access export"] {
        rig.expect(2, &format!("{command} --offline {}", rig.cluster.data().display()), "the directory of one node");
    }

    for id in [7, 8] {
        start(&mut rig, N1);
        let answer = rig.block_on(rig.client.transfer(transfer(id, 1900, 1901, 1), Some(PATIENCE)));
        assert_eq!(answer.status, Status::Committed);
        until("everything before the entry is applied", || rig.replica(N1, 1).applied == slot);
        let named = format!("quarantined: the entry at slot {slot}");
        until("status says what to do", || {
            let (_, status) = says(&rig, "status");
            status.contains(&named) && status.contains("drachma group resume g1")
        });
        if id == 7 {
            let stop = format!("the entry at slot {slot} panics");
            let (status, said) = says(&rig, "log all");
            assert!(status == Some(1) && said.contains(&stop) && said.contains("Update, 900"), "{said}");
            assert!(said.contains("Update, 1900"), "the other group is shown: {said}");
            for line in [format!("log g1 --from {slot}"), "log all --txn 7".to_owned()] {
                let (status, said) = says(&rig, &line);
                assert!(matches!(status, Some(1 | 3)) && said.contains(&stop), "{line}: {status:?}: {said}");
            }
            // This build is not corrected.
            assert_eq!(says(&rig, "group resume g1").0, Some(1));
            await_panic(&mut rig, 3);
        }
    }
}

#[test]
fn a_quarantined_replica_votes_and_a_corrected_build_resumes_it() {
    let mut rig = Rig::small("resume");
    rig.assert_serves(1);
    rig.settled();
    let slot = rig.replica(N1, 1).applied;
    let others = [NodeId(2), NodeId(3)];
    rig.cluster.stop(&others).unwrap();
    // As if an earlier build had panicked at the next entry on n2.
    let notes = data::directory(rig.cluster.data(), others[0]).join("quarantine");
    std::fs::create_dir(&notes).unwrap();
    std::fs::write(notes.join("g1"), format!("slot {slot}, panics 2\n")).unwrap();
    start(&mut rig, others[0]);
    rig.assert_serves(2);
    until("n2 has the entries", || rig.replica(others[0], 1).chosen > slot);
    assert_eq!((rig.leader(1), rig.replica(others[0], 1).applied), (N1, slot));

    start(&mut rig, others[1]);
    let (status, said) = says(&rig, "group resume g1");
    assert!(status == Some(0) && said.contains(&format!("n2 has applied slot {slot} of g1")), "{said}");
    rig.restart(others[0]);
    rig.settled();
    assert!(says(&rig, "group resume g1").1.contains("Nothing to do"));
}
