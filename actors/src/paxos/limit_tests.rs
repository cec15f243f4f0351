//! Tests the leader's limits on client requests: at the limit, and one request beyond it.

use bytes::Bytes;
use drachma_protocol::ids::{AccountId, Epoch, NodeId};
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::client::{Call, LeaderCall, ReadCall, RefusalReason, Response};
use drachma_protocol::message::command::{ClientCommand, CommandKind};
use drachma_protocol::message::level::PositionCall;
use drachma_protocol::message::operator::{
    LeaderHandoverCall, LeaderHandoverResult, OperatorAnswer, OperatorCall, ReplaceDiskCall, ReplaceDiskResult,
};
use drachma_protocol::model::{Grant, UserRole};
use drachma_protocol::time::Span;

use super::testing::{NOTHING_APPLIED, TestGroup};
use crate::role::local::ApplyProgress;

const N1: NodeId = NodeId(1);

/// Checks that the leader accepts `limit` requests before its turn and refuses the next one, and that it has capacity
/// again after the turn.
fn assert_queue_limit(limit: usize, call: &Call) {
    let mut group = TestGroup::new(1);
    for line in ["quiet", "run 1000"] {
        group.command(line);
    }
    for _ in 0..limit {
        group.submit(N1, RoleKind::Leader, call.clone());
    }
    assert_eq!(group.answers(), [], "{limit} wait");
    group.submit(N1, RoleKind::Leader, call.clone());
    let answers = group.answers();
    let [Response::Refused(refused)] = &answers[..] else { panic!("{answers:?}") };
    assert_eq!(refused.why, RefusalReason::Overloaded);
    assert!(refused.after > Span(0), "the refusal says when to retry");
    group.command("run 1000");
    assert_eq!(group.answers().len(), limit, "all accepted requests get a response");
    group.submit(N1, RoleKind::Leader, call.clone());
    assert_eq!(group.answers(), [], "there is room again");
}

#[test]
fn waiting_position_requests_are_bounded() {
    let everywhere = false;
    let deadline = Span::from_millis(1_000);
    let epoch = Epoch(1);
    assert_queue_limit(65_536, &Call::Position(PositionCall { everywhere, deadline, epoch }));
}

#[test]
fn a_user_leaves_half_of_each_queue_of_a_leader_to_the_others() {
    let deadline = Span::from_millis(1_000);
    let epoch = Epoch(1);
    let [greedy, modest] =
        ["greedy", "modest"].map(|user| Grant::new(user.parse().unwrap(), &[UserRole::Reader], None, None).unwrap());
    for (node, call) in [
        (N1, Call::Position(PositionCall { everywhere: true, deadline, epoch })),
        (N1, Call::Read(ReadCall { account: AccountId(1), deadline, epoch })),
        (NodeId(2), Call::Leader(LeaderCall { silent: N1 })),
    ] {
        let mut group = TestGroup::new(3);
        for line in ["quiet", "run 1000"] {
            group.command(line);
        }
        // One request more than half of the queue of 65,536, so exactly one is refused.
        for _ in 0..=32_768 {
            group.submit_as(node, RoleKind::Leader, call.clone(), greedy.clone());
        }
        assert_eq!(group.answers().len(), 1, "{call:?}");
        group.submit_as(node, RoleKind::Leader, call.clone(), modest.clone());
        assert_eq!(group.answers(), [], "{call:?}");
    }
}

#[test]
fn commands_that_wait_for_a_place_in_the_log_are_bounded() {
    // With their envelopes, 16 of these are just below 16 MiB.
    let body = Bytes::from(vec![0xc1; 1024 * 1024 - 64]);
    let kind = CommandKind::Transfers;
    let deadline = Span::from_millis(1_000);
    assert_queue_limit(16, &Call::Command(ClientCommand { kind, deadline, epoch: Epoch(1), count: 1, body }));
}

#[test]
fn a_leader_proposes_nothing_while_its_replica_lags_in_applying() {
    let mut group = TestGroup::new(1);
    for line in ["quiet", "run 1000"] {
        group.command(line);
    }
    group.report_applied(N1, ApplyProgress { lags: true, ..NOTHING_APPLIED });
    for line in ["transfer n1 1", "run 1000"] {
        group.command(line);
    }
    assert_eq!(group.answers(), []);
    group.report_applied(N1, NOTHING_APPLIED);
    group.command("run 1000");
    assert_eq!(group.answers().len(), 1);
}

#[test]
fn queued_large_commands_are_proposed_one_per_step() {
    let mut group = TestGroup::new(1);
    for line in ["quiet", "run 1000"] {
        group.command(line);
    }
    let kind = CommandKind::Transfers;
    let deadline = Span::from_millis(1_000);
    let body = Bytes::from(vec![0xc1; 300 * 1024]);
    let command = ClientCommand { kind, deadline, epoch: Epoch(1), count: 1, body };
    for _ in 0..6 {
        group.submit(N1, RoleKind::Leader, Call::Command(command.clone()));
    }
    group.command("run 1000");
    assert_eq!(group.answers().len(), 6);
    assert!(group.most_proposed < 301 * 1024, "{} bytes in one step", group.most_proposed);
}

/// The response to the last of 65 operators who make the same request, which cannot complete yet.
fn answer_beyond_limit(group: &mut TestGroup, call: OperatorCall) -> OperatorAnswer {
    for _ in 0..64 {
        group.submit(N1, RoleKind::Leader, Call::Operator(call.clone()));
    }
    assert_eq!(group.answers(), []);
    group.submit(N1, RoleKind::Leader, Call::Operator(call));
    match &group.answers()[..] {
        [Response::Operator(answer)] => answer.clone(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn waiting_requests_of_operators_are_bounded() {
    let mut group = TestGroup::new(3);
    for line in ["quiet", "run 1000"] {
        group.command(line);
    }
    // Nothing is delivered, so no request completes.
    let target = Some(NodeId(2));
    let answer = answer_beyond_limit(&mut group, OperatorCall::LeaderHandover(LeaderHandoverCall { target }));
    assert!(
        matches!(answer, OperatorAnswer::LeaderHandover(done) if done.end == LeaderHandoverResult::Busy),
        "{answer:?}"
    );

    let mut group = TestGroup::new(3);
    for line in ["quiet", "run 1000", "crash n3", "wipe n3", "start n3", "run 300"] {
        group.command(line);
    }
    let answer = answer_beyond_limit(&mut group, OperatorCall::ReplaceDisk(ReplaceDiskCall { node: NodeId(3) }));
    assert!(matches!(answer, OperatorAnswer::ReplaceDisk(done) if done.end == ReplaceDiskResult::Busy), "{answer:?}");
}
