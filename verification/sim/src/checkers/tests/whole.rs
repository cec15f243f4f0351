//! Tests the checkers of a whole run: that everything completes, and at a bounded cost.

use drachma_protocol::ids::{Ballot, ReplicaId};
use drachma_protocol::log::record::AcceptRecord;
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::client::{Call, ReadCall};
use drachma_protocol::message::paxos::{Accept, Commit};

use super::*;

const NO_FINDINGS: [&str; 0] = [];

#[test]
fn a_stuck_run_is_a_liveness_violation() {
    let mut builder = RunBuilder::new();
    builder.stuck = Some("a client waits");
    assert_eq!(builder.failing_checkers(), ["liveness"]);
    assert_eq!(liveness::Liveness.class(), ViolationClass::Liveness);
    builder.stuck = None;
    assert_eq!(builder.failing_checkers(), NO_FINDINGS);
}

fn leader(round: u64) -> Ballot {
    Ballot { round, replica: ReplicaId(1) }
}

fn sends(builder: &mut RunBuilder, message: PaxosMessage, bytes: usize, times: usize, at: u64) {
    let from = address(G1, 1, RoleKind::Leader);
    let to = address(G1, 2, RoleKind::Replica);
    let message = Message::Paxos(message);
    builder.happens(move |checker| {
        (0..times).try_for_each(|_| checker.on_message(&SentMessage { from, to, message: &message, bytes, at }))
    });
}

fn commit() -> PaxosMessage {
    PaxosMessage::Commit(Commit { ballot: leader(1), chosen: Slot(0) })
}

#[test]
fn messages_out_of_proportion_to_the_work_are_found() {
    let findings_with_handovers =
        |requests: usize, messages: usize, is_calm: bool, mean_transfer_interval: Option<u64>| {
            let mut builder = RunBuilder::new();
            builder.swarm.leader_handovers = mean_transfer_interval;
            builder.swarm.network.loss = u64::from(!is_calm);
            builder.happens(move |checker| {
                let read = ReadCall { account: AccountId(1), deadline: Span(1), epoch: Epoch(1) };
                let request = Request { group: G1, call: Call::Read(read) };
                (0..requests).try_for_each(|_| checker.on_request(0, &request))
            });
            sends(&mut builder, commit(), 10, messages, 1_000_000);
            builder.failing_checkers()
        };
    let findings = |requests, messages, is_calm| findings_with_handovers(requests, messages, is_calm, None);
    assert_eq!(findings(10, 1_080, true), NO_FINDINGS);
    assert_eq!(findings(10, 1_081, true), ["bounds"]);
    assert_eq!(findings(11, 1_081, true), NO_FINDINGS, "one more request");
    assert_eq!(findings_with_handovers(10, 1_081, true, Some(1_000_000)), NO_FINDINGS, "a handover");
    assert_eq!(findings(10, 1_081, false), NO_FINDINGS, "something is sent again");
    assert_eq!(findings(10, 7_000, false), ["bounds"]);
}

#[test]
fn a_message_longer_than_a_frame_and_a_window_that_does_not_close_are_found() {
    let length = |bytes| {
        let mut builder = RunBuilder::new();
        sends(&mut builder, commit(), bytes, 1, 0);
        builder.failing_checkers()
    };
    let frame = (4 << 20) + (64 << 10);
    assert_eq!((length(frame), length(frame + 1)), (vec![], vec!["bounds"]));
    let window = |slot| {
        let mut builder = RunBuilder::new();
        let accept = Accept { ballot: leader(1), slot: Slot(slot), chosen: Slot(3), entry: Bytes::new() };
        sends(&mut builder, PaxosMessage::Accept(accept), 10, 1, 0);
        builder.failing_checkers()
    };
    assert_eq!((window(67), window(68)), (vec![], vec!["bounds"]));
}

#[test]
fn a_log_out_of_proportion_to_the_work_is_found() {
    let findings = |bytes: usize| {
        let mut builder = RunBuilder::new();
        builder.happens(move |checker| {
            let entry = Bytes::from(vec![0; bytes]);
            let record = WalRecord::Accept(AcceptRecord { slot: Slot(0), chosen: Slot(0), entry });
            let node = NodeId(1);
            let token = PersistToken(1);
            checker.on_persist(&LogWrite { node, group: G1, token, records: &[record] })
        });
        builder.failing_checkers()
    };
    assert_eq!((findings(90_000), findings(90_001)), (vec![], vec!["bounds"]));
}

#[test]
fn more_waiting_commands_than_requests_are_found() {
    let findings = |waiting| {
        let mut builder = RunBuilder::new();
        let totals = Totals { waiting, ..totals(0) };
        builder.happens(move |checker| {
            let state = Some(AppliedState { totals: &totals, time: LogTime(0), date: Date(0) });
            let node = NodeId(1);
            let at = Slot(0);
            checker.on_applied(&AppliedEntries {
                node,
                group: G1,
                from: at,
                until: at,
                begun: at,
                entries: &[],
                posted: &[],
                state,
            })
        });
        builder.failing_checkers()
    };
    assert_eq!((findings(0), findings(1)), (vec![], vec!["bounds"]));
}
