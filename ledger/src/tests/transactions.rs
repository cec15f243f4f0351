//! Tests two-phase commit at the ledger: records, cancels, attached requests and invalid ids.
//!
//! `begin` and `prepare` take a transfer and an attempt number. `late` returns the results of transfers that waited, as
//! (slot, index in the batch, result).

use drachma_protocol::message::command::Forget;
use drachma_protocol::model::Flags;

use super::*;

fn outcome(fixture: &LedgerFixture, transfer: Transfer) -> Option<Outcome> {
    fixture.ledger.view().outcome(TxnId::from(&transfer))
}

#[test]
fn a_commit_takes_effect_in_both_groups_and_is_forgotten_at_the_end() {
    let mut g1 = LedgerFixture::new(G1);
    let mut g2 = LedgerFixture::new(G2);
    let transfer = move_money(1, 1, 11, 4);
    assert_eq!(g1.begin(transfer, 1), [VoteKind::Yes]);
    let record = &g1.ledger.view().coordinated()[0];
    assert_eq!((record.vote, record.verdict), (Some(VoteKind::Yes), None));
    assert_eq!(g2.prepare(transfer, 1), [VoteKind::Yes]);
    assert_eq!(decided(&g1.decide(transfer, 1, Verdict::Commit)), Some(Verdict::Commit));
    assert!(is_resolved(&g2.resolve(transfer, 1, Verdict::Commit)));
    assert_eq!((g1.balance(1), g2.balance(11)), (6, 14));
    assert_eq!(g1.ledger.view().coordinated()[0].verdict, Some(Verdict::Commit));
    let forget = Forget {
        ended: vec![(TxnId::from(&transfer), attempt(2)), (TxnId::from(&transfer), attempt(1))],
        ..Forget::default()
    };
    assert_eq!(g1.run_one(Command::Forget(forget)), []);
    assert_eq!(g1.ledger.view().coordinated(), []);
    assert_eq!((outcome(&g1, transfer), outcome(&g2, transfer)), (Some(Outcome::Committed), Some(Outcome::Committed)));
}

#[test]
fn an_undecided_record_is_not_forgotten() {
    let mut fixture = LedgerFixture::new(G1);
    let transfer = move_money(1, 1, 11, 4);
    fixture.begin(transfer, 1);
    fixture.run_one(Command::Forget(Forget { ended: vec![(TxnId::from(&transfer), attempt(1))], ..Forget::default() }));
    assert_eq!(fixture.ledger.view().coordinated().len(), 1);
}

#[test]
fn a_begin_of_a_known_id_begins_nothing() {
    let mut fixture = LedgerFixture::new(G1);
    let done = move_money(1, 1, 2, 4);
    fixture.transfer(done);
    for (transfer, wanted) in
        [(done, Outcome::Committed), (Transfer { amount: 5, ..done }, Outcome::Rejected(Reason::IdConflict))]
    {
        let outputs = fixture.run_one(begin(transfer, 1));
        let [ApplyOutput::Txn(TxnOutput::Known { outcome, .. })] = outputs[..] else { panic!("{outputs:?}") };
        assert_eq!(outcome, wanted);
    }
    assert_eq!(fixture.ledger.view().coordinated(), []);
}

#[test]
fn a_local_rejection_is_a_vote_and_a_rejecting_decision_records_it() {
    let mut fixture = LedgerFixture::new(G1);
    let transfer = move_money(1, 1, 11, 40);
    assert_eq!(fixture.begin(transfer, 1), [VoteKind::No(Reason::ExceedsCredits.into())]);
    assert_eq!(
        fixture.ledger.view().coordinated()[0].vote.map(unblamed),
        Some(VoteKind::No(Reason::ExceedsCredits.into()))
    );
    assert_eq!(fixture.decide(transfer, 1, Verdict::Commit), [], "no commit without the own yes");
    fixture.decide(transfer, 1, Verdict::Reject(Reason::ExceedsCredits.into()));
    assert_eq!(outcome(&fixture, transfer), Some(Outcome::Rejected(Reason::ExceedsCredits)));
}

#[test]
fn a_conflict_is_not_recorded_by_a_decision() {
    let mut g1 = LedgerFixture::new(G1);
    let mut g2 = LedgerFixture::new(G2);
    let transfer = move_money(1, 1, 11, 4);
    g1.begin(transfer, 1);
    g2.prepare(transfer, 1);
    g1.decide(transfer, 1, Verdict::Reject(Reason::IdConflict.into()));
    assert!(is_resolved(&g2.resolve(transfer, 1, Verdict::Reject(Reason::IdConflict.into()))));
    assert_eq!((outcome(&g1, transfer), outcome(&g2, transfer)), (None, None));
    assert_eq!((g1.ledger.view().totals().in_doubt, g2.ledger.view().totals().in_doubt), (0, 0));
}

#[test]
fn a_repeated_prepare_gets_the_same_vote_and_a_late_copy_none() {
    let mut fixture = LedgerFixture::new(G2);
    let transfer = move_money(1, 1, 11, 4);
    assert_eq!(fixture.prepare(transfer, 2), [VoteKind::Yes]);
    assert_eq!(fixture.prepare(transfer, 2), [VoteKind::Yes]);
    assert_eq!(fixture.prepare(transfer, 1), []);
    assert_eq!(fixture.ledger.view().totals().in_doubt, 1);
}

#[test]
fn a_newer_attempt_of_a_waiting_prepare_takes_its_place() {
    let mut fixture = LedgerFixture::new(G1);
    let flags = Flags::CREDITS_MUST_NOT_EXCEED_DEBITS;
    fixture.create(&[NewAccount { id: AccountId(101), ledger: 1, code: 1, flags, ..NewAccount::default() }]);
    let debit = move_money(2, 101, 11, 5);
    fixture.begin(debit, 1);
    // This credit is allowed only if the debit commits, so it waits.
    let waits = move_money(3, 12, 101, 5);
    assert_eq!(fixture.prepare(waits, 1), []);
    assert_eq!(fixture.prepare(waits, 2), []);
    assert_eq!(fixture.prepare(waits, 2), [], "a second copy has no output");
    assert_eq!(fixture.resolve(waits, 2, Verdict::Commit), [], "a commit of what has not voted is not acknowledged");
    let outputs = fixture.decide(debit, 1, Verdict::Commit);
    let Some(ApplyOutput::Txn(TxnOutput::Voted { attempt: voted, vote, .. })) = outputs.last() else {
        panic!("{outputs:?}")
    };
    assert_eq!((*voted, *vote), (attempt_at(G2, 2), VoteKind::Yes));
}

#[test]
fn an_inconsistent_or_misrouted_prepare_is_refused() {
    let mut fixture = LedgerFixture::new(G2);
    let altered = |mut command: Command, change: &dyn Fn(&mut Prepare)| {
        let Command::Prepare(prepare) = &mut command else { panic!("a prepare") };
        change(prepare);
        command
    };
    let transfer = move_money(1, 1, 11, 4);
    type Case<'a> = (&'a dyn Fn(&mut Prepare), &'a [VoteKind]);
    let cases: [Case<'_>; 4] = [
        (&|p| p.participants = Vec::new().into(), &[VoteKind::Moved]),
        (&|p| p.participants = participants(move_money(1, 1, 2, 4)), &[VoteKind::Moved]),
        (&|p| p.txn.id = TransferId(5), &[VoteKind::No(Reason::IdConflict.into())]),
        (&|p| p.action = move_money(1, 1, 2, 4).into(), &[VoteKind::Moved]),
    ];
    for (change, wanted) in cases {
        assert_eq!(votes(&fixture.run_one(altered(prepare(transfer, 1), change))), wanted);
    }
    assert_eq!(votes(&fixture.run_one(prepare(move_money(1, 12, 11, 4), 1))), [], "this group decides that itself");
    assert_eq!(fixture.ledger.view().totals().in_doubt, 0);
    assert_eq!(fixture.resolve(move_money(1, 12, 11, 4), 1, Verdict::Reject(Reason::Closed.into())), []);
    let outputs = fixture.resolve(move_money(1, 77, 11, 4), 1, Verdict::Reject(Reason::Cancelled.into()));
    assert!(
        matches!(outputs[..], [ApplyOutput::Txn(TxnOutput::Resolved { .. })]),
        "its home is another group: {outputs:?}"
    );
    assert_eq!(fixture.ledger.view().totals().ids, 1, "a late copy finds the rejection");
}

#[test]
fn a_begin_of_another_home_is_void() {
    let mut fixture = LedgerFixture::new(G2);
    let outputs = fixture.run_one(begin(move_money(1, 1, 11, 4), 1));
    assert!(matches!(outputs[..], [ApplyOutput::Txn(TxnOutput::Void { .. })]), "{outputs:?}");
    assert_eq!(fixture.ledger.view().coordinated(), []);
}

#[test]
fn a_transaction_within_one_group_is_one_transfer() {
    let mut fixture = LedgerFixture::new(G1);
    let transfer = move_money(1, 1, 2, 4);
    assert_eq!(fixture.begin(transfer, 1), [VoteKind::Yes]);
    assert_eq!(fixture.transfer(transfer), None, "the same content attaches to it");
    assert_eq!(fixture.transfer(Transfer { amount: 5, ..transfer }), Some(TransferResult::Retry));
    let outputs = fixture.decide(transfer, 1, Verdict::Commit);
    assert_eq!(late(&outputs), [(2, 0, COMMITTED)]);
    assert_eq!((fixture.balance(1), fixture.balance(2)), (6, 14));
    let totals = fixture.ledger.view().totals();
    assert_eq!((totals.ledgers[0].sent, totals.ledgers[0].received, totals.posted), (0, 0, 1));
}

#[test]
fn an_abort_answers_attached_requests_with_retry() {
    let mut fixture = LedgerFixture::new(G1);
    let transfer = move_money(1, 1, 2, 4);
    fixture.begin(transfer, 1);
    fixture.transfer(transfer);
    assert_eq!(late(&fixture.decide(transfer, 1, Verdict::Abort)), [(2, 0, TransferResult::Retry)]);
}

#[test]
fn a_begin_is_void_while_a_one_group_operation_waits_under_its_id() {
    let mut fixture = LedgerFixture::new(G1);
    let holder = move_money(1, 1, 11, 8);
    fixture.begin(holder, 1);
    let waits = move_money(2, 1, 2, 8);
    assert_eq!(fixture.transfer(waits), None);
    let outputs = fixture.run_one(begin(waits, 1));
    assert!(matches!(outputs[..], [ApplyOutput::Txn(TxnOutput::Void { .. })]));
}

#[test]
fn a_cancel_rejects_undecided_and_waiting_transfers() {
    let mut fixture = LedgerFixture::new(G1);
    let live = move_money(1, 1, 11, 8);
    fixture.begin(live, 1);
    let waits = move_money(2, 1, 2, 8);
    assert_eq!(fixture.transfer(waits), None);
    let outputs = fixture.run_one(cancel(waits));
    assert_eq!(late(&outputs), [(2, 0, rejected(Reason::Cancelled))]);
    let outputs = fixture.run_one(cancel(live));
    assert_eq!(decided(&outputs), Some(Verdict::Reject(Reason::Cancelled.into())));
    assert_eq!(fixture.ledger.view().totals().in_doubt, 0);
    for transfer in [live, waits] {
        assert_eq!(outcome(&fixture, transfer), Some(Outcome::Rejected(Reason::Cancelled)));
        assert!(!fixture.ledger.is_in_progress(TxnId::from(&transfer)));
    }
    assert_eq!(fixture.decide(live, 1, Verdict::Commit), [], "the first decision stands");
}

#[test]
fn a_cancel_after_an_abort_closes_the_id() {
    let mut fixture = LedgerFixture::new(G1);
    let transfer = move_money(1, 1, 11, 8);
    fixture.begin(transfer, 1);
    fixture.decide(transfer, 1, Verdict::Abort);
    fixture.run_one(cancel(transfer));
    let outputs = fixture.run_one(begin(transfer, 2));
    let cancelled = Outcome::Rejected(Reason::Cancelled);
    assert!(matches!(outputs[..], [ApplyOutput::Txn(TxnOutput::Known { outcome, .. })] if outcome == cancelled));
}

#[test]
fn the_end_of_a_newer_attempt_ends_an_orphan_too() {
    let mut fixture = LedgerFixture::new(G2);
    let transfer = move_money(1, 1, 11, 4);
    fixture.prepare(transfer, 1);
    assert!(is_resolved(&fixture.resolve(transfer, 2, Verdict::Reject(Reason::Cancelled.into()))));
    assert_eq!(
        (fixture.ledger.view().totals().in_doubt, outcome(&fixture, transfer)),
        (0, Some(Outcome::Rejected(Reason::Cancelled)))
    );
}

#[test]
fn members_and_leaders_are_recorded() {
    use drachma_protocol::ids::{Incarnation, NodeId};
    use drachma_protocol::model::Member;
    let mut ledger = Ledger::new(1, &genesis(G1, LedgerLimits::default()));
    let member = |n| Member { replica: ReplicaId(n), node: NodeId(n as u16), incarnation: Incarnation(u128::from(n)) };
    for (slot, members) in [Some(vec![member(1), member(2)]), None, Some(vec![member(3)])].into_iter().enumerate() {
        let ballot = Ballot { round: slot as u64 + 1, replica: ReplicaId(1) };
        let content = EntryContent::LeaderStart(LeaderStart { ballot, members, capacity: Capacity::default() });
        ledger.begin(Slot(slot as u64), to_vec(&Entry { format: FORMAT, time: LogTime(0), date: Date(0), content }));
        assert!(ledger.apply(10, &mut Vec::new()));
        assert_eq!(ledger.view().leader(), ballot);
        let voters = ledger.view().members().map(|members| members.voters.as_slice());
        assert_eq!(voters, Some(&[member(1), member(2)][..]), "recorded once");
    }
}
