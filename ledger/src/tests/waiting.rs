//! Tests operations in doubt and waiting ones: balance ranges, queue order, votes, and expiry.
//!
//! *Low* and *high* are the least and the greatest balance that an account can have once its in-doubt transactions are
//! decided. `begin` and `prepare` take an attempt number.

use drachma_protocol::message::client::TransactionDone;
use drachma_protocol::model::{Operation, Reply};

use super::*;
use crate::AccountReadResult;
use crate::output::ClientOutput;

/// A transfer from account 11, which g2 coordinates.
fn incoming(id: u128, to: u128, amount: u128) -> Transfer {
    move_money(id, 11, to, amount)
}

/// A transfer to account 11, which g1 coordinates.
fn outgoing(id: u128, from: u128, amount: u128) -> Transfer {
    move_money(id, from, 11, amount)
}

#[test]
fn between_low_and_high_a_debit_waits_and_follows_the_decision() {
    for (verdict, result) in [(Verdict::Commit, COMMITTED), (Verdict::Abort, rejected(Reason::ExceedsCredits))] {
        let mut fixture = LedgerFixture::new(G1);
        let credit = incoming(1, 1, 5);
        assert_eq!(fixture.prepare(credit, 1), [VoteKind::Yes]);
        assert_eq!(fixture.transfer(move_money(2, 1, 2, 10)), Some(COMMITTED), "low allows it");
        assert_eq!(fixture.transfer(move_money(3, 1, 2, 6)), Some(rejected(Reason::ExceedsCredits)), "high does not");
        assert_eq!(fixture.transfer(move_money(4, 1, 2, 5)), None);
        let slot = fixture.ledger.applied().0 - 1;
        let outputs = fixture.resolve(credit, 1, verdict);
        assert!(is_resolved(&outputs));
        assert_eq!(late(&outputs), [(slot, 0, result)]);
        assert_eq!(fixture.ledger.view().totals().waiting, 0);
    }
}

#[test]
fn another_group_cannot_end_an_operation_that_waits_here() {
    let mut fixture = LedgerFixture::new(G1);
    let credit = incoming(1, 1, 5);
    assert_eq!(fixture.prepare(credit, 1), [VoteKind::Yes]);
    let waits = move_money(2, 1, 2, 12);
    assert_eq!(fixture.transfer(waits), None);
    let attempt = attempt_at(G2, 1);
    let txn = TxnId::from(&waits);
    let verdict = Verdict::Reject(Reason::Closed.into());
    let end = Command::Resolve(Resolve { txn, attempt, verdict, at: Date(0).into(), values: Vec::new() });
    assert_eq!(fixture.run_one(end), []);
    let outputs = fixture.resolve(credit, 1, Verdict::Commit);
    assert_eq!(late(&outputs).len(), 1, "it still gets its own result");
}

// For each late result, whether it was replayed.
fn replayed(outputs: &[ApplyOutput]) -> Vec<bool> {
    let late = |output: &ApplyOutput| match output {
        ApplyOutput::Client(ClientOutput { result: CommandResult::Late(item), .. }) => Some(item.done.replayed),
        _ => None,
    };
    outputs.iter().filter_map(late).collect()
}

#[test]
fn all_but_the_first_request_for_a_waiting_transfer_are_marked_replayed() {
    for verdict in [Verdict::Commit, Verdict::Abort] {
        let mut fixture = LedgerFixture::new(G1);
        let credit = incoming(1, 1, 5);
        assert_eq!(fixture.prepare(credit, 1), [VoteKind::Yes]);
        for _ in 0..3 {
            assert_eq!(fixture.transfer(move_money(2, 1, 2, 12)), None);
        }
        assert_eq!(replayed(&fixture.resolve(credit, 1, verdict)), [false, true, true], "{verdict:?}");
    }
}

#[test]
fn a_request_attached_to_a_cross_group_transfer_is_marked_replayed() {
    for verdict in [Verdict::Commit, Verdict::Reject(Reason::Closed.into())] {
        let mut fixture = LedgerFixture::new(G1);
        let debit = outgoing(1, 1, 8);
        assert_eq!(fixture.begin(debit, 1), [VoteKind::Yes]);
        assert_eq!(fixture.transfer(debit), None);
        assert_eq!(replayed(&fixture.decide(debit, 1, verdict)), [true], "{verdict:?}");
    }
}

#[test]
fn an_expired_wait_is_never_marked_replayed() {
    let mut fixture = LedgerFixture::new(G1);
    fixture.begin(outgoing(1, 1, 10), 1);
    assert_eq!([0; 2].map(|_| fixture.transfer(move_money(2, 1, 2, 6))), [None, None]);
    fixture.time += LONG.0;
    assert_eq!(replayed(&fixture.run([])), [false, false]);
}

#[test]
fn a_batch_at_once_names_the_transfers_that_wait_and_their_results_follow() {
    let mut fixture = LedgerFixture::new(G1);
    assert_eq!(fixture.prepare(incoming(1, 1, 5), 1), [VoteKind::Yes]);
    assert_eq!(fixture.transfer(move_money(2, 1, 2, 12)), None);
    // The second one may have to wait for transactions in doubt; the third repeats one that waits.
    let batch = [move_money(3, 3, 2, 1), move_money(4, 1, 2, 12), move_money(2, 1, 2, 12)];
    let outputs = fixture.run_one(client(CommandKind::TransfersAtOnce, &batch));
    let waits = |index| ItemResult { index, result: TransferResult::Waiting, replayed: false };
    assert_eq!(outputs.iter().find_map(transfers_done), Some((&vec![waits(1), waits(2)], 2)));
    assert_eq!((fixture.ledger.view().totals().waiting, fixture.ledger.view().totals().ids), (2, 1));
    let slot = fixture.ledger.applied().0 - 1;
    let outputs = fixture.resolve(incoming(1, 1, 5), 1, Verdict::Commit);
    let of_batch: Vec<_> = late(&outputs).into_iter().filter(|(of, ..)| *of == slot).collect();
    assert_eq!(of_batch, [(slot, 2, COMMITTED), (slot, 1, rejected(Reason::ExceedsCredits))]);
}

#[test]
fn a_batch_marks_its_waiting_transactions_and_their_replies_follow() {
    let mut fixture = LedgerFixture::new(G1);
    assert_eq!(fixture.prepare(incoming(1, 1, 5), 1), [VoteKind::Yes]);
    // The second one has to wait for the transaction in doubt.
    let read = |id, account| keys::transaction_of(id, &[Operation::Read(AccountId(account))]);
    let outputs =
        fixture.run_one(keys::at_once(&[keys::transaction_of(3, &[keys::pay(3, 2, 1)]), read(4, 1), read(5, 3)]));
    let items = keys::all_done(&outputs);
    let results: Vec<_> = items.iter().map(|item| (item.index, item.done.result)).collect();
    assert_eq!(results, [(1, TransferResult::Waiting), (2, COMMITTED)]);
    let account = |done: &TransactionDone| match done.replies.as_deref() {
        Some([Reply::Account(account)]) => (account.credits_posted, account.debits_posted),
        other => panic!("{other:?}"),
    };
    assert_eq!(account(&items[1].done), (10, 1));
    let outputs = fixture.resolve(incoming(1, 1, 5), 1, Verdict::Commit);
    let late = outputs.iter().find_map(|output| match output {
        ApplyOutput::Client(ClientOutput { result: CommandResult::Late(item), .. }) => Some(item),
        _ => None,
    });
    let late = late.expect("it has waited");
    assert_eq!((late.index, account(&late.done)), (1, (15, 0)));
}

#[test]
fn an_in_doubt_debit_is_taken_off_until_it_aborts() {
    let mut fixture = LedgerFixture::new(G1);
    let debit = outgoing(1, 1, 8);
    assert_eq!(fixture.begin(debit, 1), [VoteKind::Yes]);
    assert_eq!(fixture.transfer(move_money(2, 1, 2, 2)), Some(COMMITTED));
    assert_eq!(fixture.transfer(move_money(3, 1, 2, 8)), None);
    let outputs = fixture.decide(debit, 1, Verdict::Abort);
    assert_eq!(decided(&outputs), Some(Verdict::Abort));
    assert_eq!(late(&outputs).len(), 1);
    assert_eq!((fixture.balance(1), fixture.balance(2)), (0, 20));
}

#[test]
fn one_group_credits_release_waiters_too() {
    let mut fixture = LedgerFixture::new(G1);
    fixture.prepare(incoming(1, 1, 5), 1);
    assert_eq!(fixture.transfer(move_money(2, 1, 2, 12)), None);
    let outputs = fixture.run_one(transfers(&[move_money(3, 3, 1, 2)]));
    assert_eq!(late(&outputs), [(2, 0, COMMITTED)]);
    assert!(transfers_done(&outputs[0]).is_some(), "the batch is answered before what it released");
}

#[test]
fn the_queue_is_first_in_first_out() {
    let mut fixture = LedgerFixture::new(G1);
    let debit = outgoing(1, 1, 10);
    fixture.begin(debit, 1);
    assert_eq!(fixture.transfer(move_money(2, 1, 2, 6)), None);
    assert_eq!(fixture.transfer(move_money(3, 1, 2, 6)), None);
    assert_eq!(fixture.transfer(move_money(4, 1, 2, 4)), None);
    let outputs = fixture.decide(debit, 1, Verdict::Abort);
    assert_eq!(late(&outputs), [(2, 0, COMMITTED), (3, 0, rejected(Reason::ExceedsCredits)), (4, 0, COMMITTED)]);
}

/// A request that has waited too long must not block its id.
#[test]
fn waiting_ends_at_the_deadline_and_the_id_stays_open() {
    let mut fixture = LedgerFixture::new(G1);
    let debit = outgoing(1, 1, 10);
    fixture.begin(debit, 1);
    assert_eq!(fixture.transfer(move_money(2, 1, 2, 6)), None);
    fixture.time += LONG.0 - 1;
    assert_eq!(fixture.run([]), []);
    fixture.time += 1;
    assert_eq!(late(&fixture.run([])), [(2, 0, TransferResult::Retry)]);
    assert_eq!(fixture.ledger.view().outcome(TxnId::from(&move_money(2, 1, 2, 6))), None);
    fixture.decide(debit, 1, Verdict::Abort);
    assert_eq!(fixture.transfer(move_money(2, 1, 2, 6)), Some(COMMITTED));
}

#[test]
fn an_expired_waiter_unblocks_the_queue() {
    let mut fixture = LedgerFixture::new(G1);
    fixture.begin(outgoing(1, 1, 5), 1);
    assert_eq!(fixture.transfer(move_money(2, 1, 2, 8)), None);
    fixture.time += 10;
    assert_eq!(fixture.transfer(move_money(3, 1, 2, 3)), None, "not before the one that waits");
    fixture.time = LONG.0;
    assert_eq!(late(&fixture.run([])), [(2, 0, TransferResult::Retry), (3, 0, COMMITTED)]);
}

#[test]
fn a_waiting_prepare_is_rejected_when_the_decision_leaves_no_room() {
    let mut fixture = LedgerFixture::new(G1);
    let holder = outgoing(1, 1, 8);
    fixture.begin(holder, 1);
    fixture.begin(outgoing(3, 1, 5), 1);
    let outputs = fixture.decide(holder, 1, Verdict::Commit);
    assert_eq!(votes(&outputs), [VoteKind::No(Reason::ExceedsCredits.into())]);
}

#[test]
fn a_waiting_prepare_expires_and_a_prepared_one_does_not() {
    let mut fixture = LedgerFixture::new(G1);
    let holder = incoming(1, 1, 8);
    fixture.prepare(holder, 1);
    let waits = outgoing(2, 1, 15);
    assert_eq!(fixture.begin(waits, 1), []);
    fixture.time = LONG.0 * 100;
    assert_eq!(votes(&fixture.run([])), [VoteKind::TimedOut(0)]);
    assert_eq!(fixture.ledger.view().in_doubt().len(), 1);
    assert!(is_resolved(&fixture.resolve(holder, 1, Verdict::Commit)));
    assert_eq!(fixture.balance(1), 18);
}

#[test]
fn a_read_waits_for_a_quiet_moment_and_one_serves_all() {
    let mut fixture = LedgerFixture::new(G1);
    assert_eq!(reads(&fixture.run_one(read(1))), [Some(10)]);
    assert_eq!(reads(&fixture.run_one(read(109))), [None]);
    let credit = incoming(1, 1, 5);
    fixture.prepare(credit, 1);
    assert_eq!(fixture.ledger.view().read(AccountId(1)), AccountReadResult::InDoubt);
    assert_eq!(fixture.run_one(read(1)), []);
    assert_eq!(fixture.run_one(read(1)), []);
    assert_eq!(fixture.ledger.view().totals().waiting, 1);
    assert_eq!(reads(&fixture.resolve(credit, 1, Verdict::Commit)), [Some(15)]);
    assert!(matches!(fixture.ledger.view().read(AccountId(1)), AccountReadResult::Ready(Some(_))));
}

#[test]
fn a_read_that_waits_too_long_expires() {
    let mut fixture = LedgerFixture::new(G1);
    fixture.prepare(incoming(1, 1, 5), 1);
    fixture.run_one(read(1));
    fixture.time = LONG.0;
    assert_eq!(fixture.run([]), [ApplyOutput::ReadExpired(AccountId(1))]);
}

#[test]
fn a_snapshot_is_loaded_however_many_requests_wait_for_one_transfer() {
    let limits = LedgerLimits { waiting: 1 << 20, ..LedgerLimits::default() };
    let mut fixture = LedgerFixture::with(G1, limits);
    let credit = incoming(1, 1, 5);
    fixture.prepare(credit, 1);
    for _ in 0..27 {
        fixture.run_one(transfers(&vec![move_money(2, 1, 2, 12); 8_000]));
    }
    fixture.ledger = moving::reloaded(&mut fixture);
    assert_eq!(late(&fixture.resolve(credit, 1, Verdict::Commit)).len(), 27 * 8_000);
}

/// A request that has found a full queue must not block its id.
#[test]
fn a_full_queue_says_retry_and_records_nothing() {
    let mut fixture = LedgerFixture::with(G1, LedgerLimits { waiting: 2, ..LedgerLimits::default() });
    fixture.prepare(incoming(1, 1, 5), 1);
    assert_eq!(fixture.transfer(move_money(2, 1, 2, 12)), None);
    assert_eq!(fixture.transfer(move_money(2, 1, 2, 12)), None, "an attached one takes a place, too");
    assert_eq!(fixture.transfer(move_money(3, 1, 2, 12)), Some(TransferResult::Retry));
    assert_eq!(fixture.transfer(move_money(2, 1, 2, 12)), Some(TransferResult::Retry));
    assert_eq!(fixture.run_one(read(1)), [ApplyOutput::ReadExpired(AccountId(1))]);
    assert_eq!(fixture.begin(outgoing(4, 1, 15), 1), [VoteKind::Expired], "there is no place");
    assert_eq!(fixture.ledger.view().totals().ids, 0);
    assert!(is_resolved(&fixture.resolve(incoming(1, 1, 5), 1, Verdict::Commit)), "what ends a wait is never refused");
}
