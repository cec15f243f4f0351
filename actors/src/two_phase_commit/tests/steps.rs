//! Tests step batches in a [`Cluster`].

use drachma_protocol::message::client::{Response, TransactionItem};
use drachma_protocol::message::step_batch::StepBatch;
use drachma_protocol::model::TransferResult;

use super::cluster::{Cluster, INSUFFICIENT_FUNDS, leader, response_with};
use super::*;

#[test]
fn the_home_logs_one_batch_and_each_target_gets_only_its_own_transactions() {
    let mut cluster = Cluster::new();
    cluster.pay(1, &[&[(1, 101, 1)], &[(1, 201, 1)], &[(1, 102, 1), (102, 202, 2)]]);
    cluster.run(10);
    assert_eq!(cluster.responses, [response_with(&[])]);
    assert_eq!(cluster.log(1), ["Begin 1, Begin 2, Begin 3", "Decide 1, Decide 2, Decide 3"]);
    assert_eq!(cluster.log(2), ["Prepare 1, Prepare 3", "Resolve 1, Resolve 3"]);
    assert_eq!(cluster.log(3), ["Prepare 2, Prepare 3", "Resolve 2, Resolve 3"]);
    assert_eq!([2, 3].map(|group| cluster.received(group)), [["StepBatch"; 2]; 2]);
    assert_eq!(cluster.received(1), ["StepBatchReply"; 4]);
    cluster.run(200);
    assert!(cluster.ledgers[&GroupId(1)].view().coordinated().is_empty(), "all commits are acknowledged");
}

#[test]
fn a_refusal_beside_yes_votes_rejects_only_its_own_transaction() {
    let mut cluster = Cluster::new();
    cluster.pay(1, &[&[(1, 101, 1)], &[(2, 102, 1)], &[(3, 103, 1), (104, 4, 11)], &[(5, 105, 1)], &[(6, 106, 1)]]);
    cluster.run(10);
    assert_eq!(cluster.received(1)[..3], ["StepBatchReply", "Vote", "StepBatchReply"]);
    assert_eq!(cluster.responses, [response_with(&[(2, INSUFFICIENT_FUNDS)])]);
    assert_eq!(cluster.in_doubt(), [0; 3]);
}

#[test]
fn a_transaction_that_waits_at_home_or_at_a_target_delays_no_other() {
    for (contested, other) in [(9, 109), (109, 9)] {
        let mut cluster = Cluster::new();
        // g3 gets no votes, so its transaction stays in doubt, and reserves 8 of the contested account's 10.
        cluster.unreachable = Some(GroupId(3));
        cluster.pay(3, &[&[(201, 202, 1), (contested, 203, 8)]]);
        cluster.run(5);

        // The first payment needs 5 from that account, and waits. The second commits.
        cluster.pay(1, &[&[(1, 101, 1), (contested, other, 5)], &[(2, 102, 1)]]);
        cluster.run(10);
        assert_eq!(std::mem::take(&mut cluster.responses), [response_with(&[(0, TransferResult::Waiting)])]);

        // g3's transaction commits, which leaves too little for the waiting payment.
        cluster.unreachable = None;
        cluster.run(1200);
        assert_eq!(
            cluster.responses,
            [response_with(&[]), Response::Late(TransactionItem { index: 0, done: INSUFFICIENT_FUNDS.into() })]
        );
        assert_eq!(cluster.in_doubt(), [0; 3]);
    }
}

#[test]
fn a_lost_group_holds_up_only_its_own_transactions_of_a_batch() {
    let mut cluster = Cluster::new();
    cluster.unreachable = Some(GroupId(3));
    cluster.pay(1, &[&[(1, 101, 1)]]);
    cluster.pay(1, &[&[(2, 102, 1), (2, 202, 1)]]);
    cluster.run(10);
    assert_eq!(cluster.log(2), ["Prepare 1, Prepare 2", "Resolve 1"]);
    assert_eq!(std::mem::take(&mut cluster.responses), [response_with(&[])]);
    assert_eq!(cluster.in_doubt(), [1, 1, 0]);
    cluster.run(2000);
    let [first, Response::Late(late)] = &cluster.responses[..] else { panic!("{:?}", cluster.responses) };
    assert_eq!(*first, response_with(&[(0, TransferResult::Waiting)]), "the client may send its next command");
    assert!(matches!(late.done.result, TransferResult::Unknown | TransferResult::Unavailable), "{late:?}");
    assert_eq!(cluster.in_doubt(), [0; 3], "the deadline frees its money");
}

/// A client that does not know of a moved account combines transactions of different groups.
#[test]
fn a_lost_group_withholds_no_other_result_of_the_same_command() {
    let mut cluster = Cluster::new();
    cluster.pay(1, &[&[(3, 203, 1)]]);
    cluster.run(10);
    cluster.unreachable = Some(GroupId(3));
    cluster.responses = Vec::new();
    cluster.pay(1, &[&[(1, 101, 1)], &[(2, 202, 1)], &[(4, 104, 11)]]);
    cluster.run(310);
    assert_eq!(cluster.responses, [response_with(&[(1, TransferResult::Waiting), (2, INSUFFICIENT_FUNDS)])]);
}

#[test]
fn a_command_that_is_only_slow_gets_one_response() {
    let mut cluster = Cluster::new();
    cluster.pay(1, &[&[(3, 103, 1)]]);
    cluster.run(10);
    cluster.unreachable = Some(GroupId(2));
    cluster.responses = Vec::new();
    cluster.pay(1, &[&[(1, 101, 1)], &[(2, 102, 1)]]);
    cluster.run(400);
    cluster.unreachable = None;
    cluster.run(400);
    assert_eq!(cluster.responses, [response_with(&[])]);
}

/// If a probe or its reply overtook the collected steps, the receiver would conclude that they were lost.
#[test]
fn collected_steps_leave_before_a_probe_and_its_reply() {
    let mut cluster = Cluster::new();
    cluster.pay(1, &[&[(1, 101, 1)], &[(2, 102, 1)]]);
    cluster.run(2);
    cluster.queue_input(leader(2, RoleKind::Participant), "probe n1");
    cluster.run(2);
    assert_eq!(cluster.received(1), ["StepBatchReply", "ProbeReply"]);
    // The decisions are applied, and g2 has been silent since.
    cluster.now = cluster.now + Span::from_millis(1100);
    cluster.run(1);
    assert_eq!(cluster.received(2), ["StepBatch", "StepBatch", "Probe"]);
}

#[test]
fn a_participant_logs_no_batch_for_another_group_or_in_the_name_of_one() {
    let mut sender = Cluster::new();
    sender.pay(1, &[&[(1, 101, 1)], &[(2, 102, 1)]]);
    sender.run(1);
    let Some((_, TxnMessage::StepBatch(valid))) = sender.sent.pop() else { panic!("a batch is sent") };
    // The sender, the home and the target. With the target as its home, the steps would be a coordinator's.
    for case @ (from, home, target) in [(1, 1, 2), (1, 1, 3), (1, 1, 1), (1, 2, 2), (2, 2, 2), (3, 1, 2), (3, 3, 2)] {
        let mut cluster = Cluster::new();
        let batch = StepBatch { home: GroupId(home), target: GroupId(target), ..valid.clone() };
        let to = leader(2, RoleKind::Participant);
        let message = Message::Txn(TxnMessage::StepBatch(batch));
        cluster.execute(leader(from, RoleKind::Coordinator), Effect::Send { to, message });
        cluster.run(1);
        assert_eq!(cluster.logged.len(), usize::from(case == (1, 1, 2)), "{case:?}");
    }
}
