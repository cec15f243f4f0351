//! Replays executions that would break the safety or liveness of a naive ledger.
//!
//! `begin` and `prepare` take a transfer and an attempt number. `late` returns the results of transfers that waited, as
//! (slot, index in the batch, result).

use drachma_protocol::message::client::RefusalReason;
use drachma_protocol::model::Flags;

use super::keys::{pay, transaction_of};
use super::*;

#[test]
fn a_read_is_evaluated_where_nothing_is_in_doubt() {
    // A read sees either all or nothing of a transaction that is prepared while it waits, and of a transfer that is
    // posted meanwhile.
    let mut fixture = LedgerFixture::new(G1);
    let first = move_money(1, 11, 1, 5);
    fixture.prepare(first, 1);
    assert_eq!(fixture.run_one(read(1)), []);
    assert_eq!(fixture.transfer(move_money(2, 2, 1, 1)), Some(COMMITTED), "one-group transfers may pass");
    let second = move_money(3, 12, 1, 7);
    assert_eq!(fixture.prepare(second, 1), [], "it waits behind the read");
    let outputs = fixture.resolve(first, 1, Verdict::Commit);
    assert_eq!((reads(&outputs), votes(&outputs)), (vec![Some(16)], vec![VoteKind::Yes]));
}

#[test]
fn a_credit_decided_elsewhere_is_not_ignored() {
    let mut fixture = LedgerFixture::new(G2);
    fixture.transfer(move_money(1, 11, 12, 10));
    let decided_in_g1 = move_money(2, 1, 11, 10);
    fixture.prepare(decided_in_g1, 1);
    assert_eq!(fixture.transfer(move_money(3, 11, 12, 5)), None, "neither rejected nor granted");
    assert_eq!(late(&fixture.resolve(decided_in_g1, 1, Verdict::Commit))[0].2, COMMITTED);
}

#[test]
fn all_debits_in_doubt_count_together() {
    let mut fixture = LedgerFixture::new(G1);
    fixture.begin(move_money(1, 1, 11, 4), 1);
    fixture.begin(move_money(2, 1, 11, 4), 1);
    assert_eq!(fixture.transfer(move_money(3, 1, 2, 3)), None);
    assert_eq!(fixture.transfer(move_money(4, 1, 2, 11)), Some(rejected(Reason::ExceedsCredits)));
    fixture.decide(move_money(1, 1, 11, 4), 1, Verdict::Commit);
    let outputs = fixture.decide(move_money(2, 1, 11, 4), 1, Verdict::Commit);
    assert_eq!(late(&outputs)[0].2, rejected(Reason::ExceedsCredits));
    assert_eq!(fixture.balance(1), 2);
}

#[test]
fn a_prepared_effect_is_always_applicable() {
    let mut fixture = LedgerFixture::new(G1);
    let new = |id| NewAccount { id: AccountId(id), ledger: 1, code: 1, flags: Flags::NONE, ..NewAccount::default() };
    fixture.create(&[new(101), new(102)]);
    // The account has room for ten more credits.
    assert_eq!(fixture.transfer(move_money(900, 102, 101, u128::MAX - 10)), Some(COMMITTED));
    let a = move_money(1, 11, 101, 6);
    let b = move_money(2, 12, 101, 6);
    assert_eq!(fixture.prepare(a, 1), [VoteKind::Yes]);
    assert_eq!(fixture.prepare(b, 1), [], "it fits only if the first does not");
    assert_eq!(fixture.transfer(move_money(3, 1, 101, 5)), None, "so must a transfer");
    assert_eq!(fixture.transfer(move_money(4, 1, 101, 4)), Some(COMMITTED));
    let outputs = fixture.resolve(a, 1, Verdict::Commit);
    assert!(is_resolved(&outputs));
    assert_eq!(votes(&outputs), [VoteKind::No(Reason::Overflow.into())]);
    assert_eq!(late(&outputs)[0].2, rejected(Reason::Overflow));
}

#[test]
fn a_delayed_abort_of_an_older_attempt_does_not_release_the_newer() {
    let mut fixture = LedgerFixture::new(G2);
    let transfer = move_money(1, 1, 11, 5);
    assert_eq!(fixture.prepare(transfer, 1), [VoteKind::Yes]);
    assert_eq!(
        fixture.prepare(transfer, 2),
        [VoteKind::InProgress],
        "a participant that voted yes waits for the end of that attempt"
    );
    assert!(is_resolved(&fixture.resolve(transfer, 1, Verdict::Abort)));
    assert_eq!(fixture.prepare(transfer, 3), [VoteKind::Yes]);
    assert!(is_resolved(&fixture.resolve(transfer, 1, Verdict::Abort)));
    assert_eq!(fixture.ledger.view().in_doubt()[0].attempt, attempt(3));
    assert!(!is_resolved(&fixture.resolve(transfer, 1, Verdict::Commit)), "nor is the older one's commit taken for it");
    assert!(is_resolved(&fixture.resolve(transfer, 3, Verdict::Commit)));
    assert_eq!(fixture.balance(11), 15);
    assert_eq!(fixture.prepare(transfer, 1), [VoteKind::AlreadyCommitted]);
}

#[test]
fn a_newer_attempt_does_not_end_one_that_may_be_committed() {
    // Attempt 1 has committed in g1, and its resolve is late. A retry of the client sends a `Prepare` for attempt 2,
    // whose `Begin` outputs `Known`. Cleaning up attempt 2 must not cost attempt 1 its credit.
    let mut fixture = LedgerFixture::new(G2);
    let transfer = move_money(1, 1, 11, 5);
    fixture.prepare(transfer, 1);
    assert_eq!(fixture.prepare(transfer, 2), [VoteKind::InProgress]);
    assert!(is_resolved(&fixture.resolve(transfer, 2, Verdict::Abort)));
    assert!(is_resolved(&fixture.resolve(transfer, 2, Verdict::Reject(Reason::IdConflict.into()))));
    assert!(is_resolved(&fixture.resolve(transfer, 1, Verdict::Commit)));
    assert_eq!(fixture.balance(11), 15);
}

#[test]
fn a_begin_after_its_own_abort_is_void() {
    let mut fixture = LedgerFixture::new(G1);
    let transfer = move_money(1, 1, 11, 5);
    fixture.begin(transfer, 1);
    fixture.decide(transfer, 1, Verdict::Abort);
    let void = |outputs: &[ApplyOutput]| matches!(outputs, [ApplyOutput::Txn(TxnOutput::Void { .. })]);
    assert!(void(&fixture.run_one(begin(transfer, 1))));
    assert_eq!(fixture.begin(transfer, 2), [VoteKind::Yes], "a newer attempt takes the record over");
    assert!(void(&fixture.run_one(begin(transfer, 3))), "while it is undecided, no other begins");
    assert_eq!(fixture.decide(transfer, 1, Verdict::Abort), [], "the old attempt is gone");
    assert_eq!(decided(&fixture.decide(transfer, 2, Verdict::Commit)), Some(Verdict::Commit));
}

#[test]
fn a_prepare_repeated_after_the_end_is_answered_from_the_record() {
    let mut fixture = LedgerFixture::new(G2);
    let transfer = move_money(1, 1, 11, 5);
    fixture.prepare(transfer, 1);
    assert!(is_resolved(&fixture.resolve(transfer, 1, Verdict::Commit)));
    assert_eq!(fixture.prepare(transfer, 1), [VoteKind::AlreadyCommitted]);
    assert!(is_resolved(&fixture.resolve(transfer, 1, Verdict::Commit)), "acknowledged again, not applied again");
    assert_eq!(fixture.balance(11), 15);
    let rejected = move_money(2, 1, 11, 5);
    fixture.prepare(rejected, 1);
    fixture.resolve(rejected, 1, Verdict::Reject(Reason::ExceedsCredits.into()));
    assert_eq!(fixture.prepare(rejected, 1), [VoteKind::No(Reason::ExceedsCredits.into())]);
    assert_eq!(fixture.balance(11), 15);
}

#[test]
fn a_decision_without_a_begin_is_void_and_the_first_one_stands() {
    let mut fixture = LedgerFixture::new(G1);
    let transfer = move_money(1, 1, 11, 5);
    assert_eq!(fixture.decide(transfer, 1, Verdict::Commit), []);
    assert_eq!(fixture.ledger.view().outcome(TxnId::from(&transfer)), None);
    fixture.begin(transfer, 1);
    assert_eq!(decided(&fixture.decide(transfer, 1, Verdict::Abort)), Some(Verdict::Abort));
    assert_eq!(fixture.decide(transfer, 1, Verdict::Commit), []);
    assert_eq!(fixture.balance(1), 10);
}

#[test]
fn a_prepared_transaction_never_expires() {
    let mut fixture = LedgerFixture::new(G2);
    let transfer = move_money(1, 1, 11, 5);
    fixture.prepare(transfer, 1);
    fixture.time = u64::MAX / 2;
    assert_eq!(fixture.run([]), []);
    fixture.lead(2);
    assert_eq!(fixture.ledger.view().in_doubt().len(), 1, "neither with time nor with its leader");
    assert!(is_resolved(&fixture.resolve(transfer, 1, Verdict::Commit)));
    assert_eq!(fixture.balance(11), 15);
}

#[test]
fn an_unknown_commit_is_never_acknowledged() {
    let mut fixture = LedgerFixture::new(G2);
    let transfer = move_money(1, 1, 11, 5);
    assert_eq!(fixture.resolve(transfer, 1, Verdict::Commit), []);
    assert!(is_resolved(&fixture.resolve(transfer, 1, Verdict::Abort)));
    assert!(is_resolved(&fixture.resolve(transfer, 1, Verdict::Reject(Reason::Cancelled.into()))));
    assert_eq!(fixture.resolve(transfer, 1, Verdict::Commit), [], "nor one that contradicts the record");
    assert_eq!(fixture.prepare(transfer, 2), [VoteKind::No(Reason::Cancelled.into())]);
}

#[test]
fn an_id_belongs_to_its_debit_account_and_rejections_are_final() {
    let mut fixture = LedgerFixture::new(G1);
    assert_eq!(fixture.transfer(move_money(7, 1, 2, 1)), Some(COMMITTED));
    assert_eq!(fixture.transfer(move_money(7, 3, 2, 1)), Some(COMMITTED), "the same id under another account");
    assert_eq!(fixture.transfer(move_money(8, 1, 2, 12)), Some(rejected(Reason::ExceedsCredits)));
    assert_eq!(fixture.transfer(move_money(9, 2, 1, 10)), Some(COMMITTED));
    assert_eq!(fixture.transfer(move_money(8, 1, 2, 12)), Some(rejected(Reason::ExceedsCredits)), "still");
}

#[test]
fn a_cancel_stops_the_first_copy_that_arrives_late() {
    let mut fixture = LedgerFixture::new(G1);
    let transfer = move_money(7, 1, 2, 1);
    let settled = |outputs: &[ApplyOutput]| match outputs.last() {
        Some(ApplyOutput::Client(output)) => output.result.clone(),
        _ => panic!("{outputs:?}"),
    };
    let cancelled = Outcome::Rejected(Reason::Cancelled);
    assert_eq!(settled(&fixture.run_one(cancel(transfer))), CommandResult::Outcome(cancelled));
    assert_eq!(fixture.transfer(transfer), Some(rejected(Reason::Cancelled)));
    assert_eq!(fixture.transfer(Transfer { amount: 2, ..transfer }), Some(rejected(Reason::Cancelled)), "any content");
    let done = move_money(8, 1, 2, 1);
    fixture.transfer(done);
    assert_eq!(settled(&fixture.run_one(cancel(done))), CommandResult::Outcome(Outcome::Committed));
    let elsewhere = move_money(9, 11, 1, 1);
    assert_eq!(settled(&fixture.run_one(cancel(elsewhere))), CommandResult::Refused(RefusalReason::Moved));
}

#[test]
fn a_retry_attaches_to_the_waiting_transfer() {
    let mut fixture = LedgerFixture::new(G1);
    let debit = move_money(1, 1, 11, 10);
    fixture.begin(debit, 1);
    let waits = move_money(2, 1, 2, 6);
    let outputs = fixture.run_one(transfers(&[move_money(3, 3, 2, 1), waits, waits]));
    assert_eq!(transfers_done(&outputs[0]).map(|(items, waiting)| (items.len(), waiting)), Some((0, 2)));
    assert_eq!(fixture.transfer(waits), None);
    assert_eq!(fixture.transfer(Transfer { amount: 7, ..waits }), Some(TransferResult::Retry), "other content");
    let outputs = fixture.decide(debit, 1, Verdict::Abort);
    assert_eq!(late(&outputs), [(2, 1, COMMITTED), (2, 2, COMMITTED), (3, 0, COMMITTED)]);
    assert_eq!((fixture.balance(1), fixture.ledger.view().totals().posted), (4, 2));
}

#[test]
fn log_time_never_goes_back() {
    let mut fixture = LedgerFixture::new(G1);
    fixture.time = 100;
    fixture.run([]);
    fixture.time = 90;
    fixture.run([]);
    assert_eq!(fixture.ledger.time(), LogTime(100));
}

#[test]
fn a_begin_of_an_older_ballot_is_void_after_a_newer_leaders_first_entry() {
    let mut fixture = LedgerFixture::new(G1);
    fixture.lead(2);
    let outputs = fixture.run_one(begin(move_money(1, 1, 11, 5), 1));
    assert!(matches!(outputs[..], [ApplyOutput::Txn(TxnOutput::Void { .. })]));
    assert_eq!(fixture.ledger.view().coordinated(), []);
}

#[test]
fn a_first_attempt_never_waits_for_a_one_group_operation_in_a_lower_group() {
    let mut fixture = LedgerFixture::new(G1);
    fixture.begin(move_money(1, 2, 11, 4), 1);
    // This transaction waits for account 2, and also needs most of account 1.
    assert_eq!(fixture.transact(&transaction_of(2, &[pay(1, 3, 8), pay(2, 3, 8)])), None);
    assert_eq!(votes(&fixture.run_one(unordered(begin(move_money(3, 1, 11, 5), 1)))), [VoteKind::Blocked]);
    assert_eq!(votes(&fixture.run_one(unordered(begin(move_money(4, 1, 11, 2), 1)))), [VoteKind::Yes], "both fit");
}

#[test]
fn a_later_debit_does_not_starve_one_that_waits() {
    let mut fixture = LedgerFixture::new(G1);
    let held = move_money(1, 1, 11, 5);
    fixture.begin(held, 1);
    assert_eq!(fixture.transfer(move_money(2, 1, 2, 8)), None);
    for id in 3..8 {
        assert_eq!(fixture.transfer(move_money(id, 1, 2, 1)), None, "though the lowest possible balance covers it");
    }
    let outputs = fixture.decide(held, 1, Verdict::Abort);
    assert_eq!(late(&outputs)[0].2, COMMITTED);
    assert_eq!(fixture.balance(1), 0);
}

#[test]
fn a_read_is_evaluated_before_the_next_grant() {
    let mut fixture = LedgerFixture::new(G1);
    let holder = move_money(1, 1, 11, 10);
    fixture.begin(holder, 1);
    assert_eq!(fixture.begin(move_money(2, 1, 11, 4), 1), []);
    fixture.run_one(read(1));
    let outputs = fixture.decide(holder, 1, Verdict::Abort);
    let read_at = outputs.iter().position(|output| matches!(output, ApplyOutput::Read(..)));
    let vote_at = outputs.iter().position(|output| matches!(output, ApplyOutput::Txn(TxnOutput::Voted { .. })));
    assert!(read_at.is_some() && read_at < vote_at, "{outputs:?}");
    assert_eq!((reads(&outputs), votes(&outputs)), (vec![Some(10)], vec![VoteKind::Yes]));
}

#[test]
fn deadlines_are_spans_of_this_groups_log_time() {
    let mut fixture = LedgerFixture::new(G1);
    fixture.time = 3_600_000_000;
    fixture.run([]);
    fixture.prepare(move_money(1, 11, 1, 5), 1);
    assert_eq!(fixture.begin(move_money(2, 1, 11, 12), 1), []);
    fixture.time += LONG.0 / 4 * 3 - 1;
    assert_eq!(fixture.run([]), []);
    fixture.time += 1;
    assert_eq!(votes(&fixture.run([])), [VoteKind::TimedOut(0)]);
}

#[test]
fn a_decision_is_applied_even_at_the_limits() {
    let mut fixture = LedgerFixture::with(G1, LedgerLimits { waiting: 0, in_doubt_per_group: 1 });
    let transfer = move_money(1, 1, 11, 5);
    fixture.begin(transfer, 1);
    assert_eq!(decided(&fixture.decide(transfer, 1, Verdict::Commit)), Some(Verdict::Commit));
}

#[test]
fn the_abort_of_a_waiting_prepare_takes_it_out() {
    let mut fixture = LedgerFixture::new(G1);
    let holder = move_money(1, 11, 1, 5);
    fixture.prepare(holder, 1);
    // g2 coordinates a credit that must wait, on an account with limited credits.
    let flags = Flags::CREDITS_MUST_NOT_EXCEED_DEBITS;
    fixture.create(&[NewAccount { id: AccountId(101), ledger: 1, code: 1, flags, ..NewAccount::default() }]);
    let debit = move_money(2, 101, 11, 5);
    fixture.begin(debit, 1);
    let waits = move_money(3, 12, 101, 5);
    assert_eq!(fixture.prepare(waits, 1), []);
    assert!(fixture.ledger.view().in_doubt().iter().any(|row| row.waiting));
    assert!(is_resolved(&fixture.resolve(waits, 1, Verdict::Abort)));
    let outputs = fixture.decide(debit, 1, Verdict::Commit);
    assert_eq!(votes(&outputs), [], "nothing is granted any more");
    assert_eq!((fixture.ledger.view().in_doubt().len(), fixture.ledger.view().totals().waiting), (1, 0));
}

#[test]
fn in_doubt_transactions_are_bounded_per_group() {
    let limits = LedgerLimits { in_doubt_per_group: 2, ..LedgerLimits::default() };
    let mut fixture = LedgerFixture::with(G2, limits);
    for id in 1..=2 {
        assert_eq!(fixture.prepare(move_money(id, 1, 11, 1), 1), [VoteKind::Yes]);
    }
    assert_eq!(fixture.prepare(move_money(3, 1, 12, 1), 1), [VoteKind::Expired]);
    fixture.resolve(move_money(1, 1, 11, 1), 1, Verdict::Abort);
    assert_eq!(fixture.prepare(move_money(3, 1, 12, 1), 2), [VoteKind::Yes]);

    // A coordinator has the same limit for unacknowledged decisions.
    let mut fixture = LedgerFixture::with(G1, limits);
    for id in 1..=2 {
        fixture.begin(move_money(id, 1, 11, 1), 1);
        fixture.decide(move_money(id, 1, 11, 1), 1, Verdict::Commit);
    }
    let outputs = fixture.run_one(begin(move_money(3, 1, 11, 1), 1));
    assert!(matches!(outputs[..], [ApplyOutput::Txn(TxnOutput::Void { .. })]), "g2 has acknowledged nothing");
}

#[test]
fn sent_less_received_equals_debits_less_credits() {
    let mut fixture = LedgerFixture::new(G1);
    fixture.begin(move_money(1, 1, 11, 4), 1);
    fixture.decide(move_money(1, 1, 11, 4), 1, Verdict::Commit);
    fixture.prepare(move_money(2, 11, 1, 3), 1);
    fixture.resolve(move_money(2, 11, 1, 3), 1, Verdict::Commit);
    let ledger = fixture.ledger.view().totals().ledgers[0];
    assert_eq!((ledger.sent, ledger.received), (4, 3));
    assert_eq!(ledger.debits.wrapping_sub(ledger.credits), 1);
}

#[test]
fn a_batch_is_answered_with_the_number_that_wait() {
    let mut fixture = LedgerFixture::new(G1);
    fixture.begin(move_money(1, 1, 11, 10), 1);
    let outputs = fixture.run_one(transfers(&[move_money(2, 1, 2, 6), move_money(3, 3, 2, 6), move_money(4, 3, 2, 6)]));
    let (items, waiting) = transfers_done(&outputs[0]).expect("a batch is answered");
    assert_eq!((items.len(), items[0].index, waiting), (1, 2, 1));
}

#[test]
fn expiry_comes_before_the_commands_of_an_entry() {
    let mut fixture = LedgerFixture::new(G1);
    let debit = move_money(1, 1, 11, 10);
    fixture.begin(debit, 1);
    fixture.transfer(move_money(2, 1, 2, 6));
    fixture.time = LONG.0;
    let outputs = fixture.decide(debit, 1, Verdict::Abort);
    assert_eq!(late(&outputs), [(2, 0, TransferResult::Retry)], "the release comes too late for it");
}
