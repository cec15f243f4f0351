//! Tests accounts that are created inside a transaction.

use drachma_protocol::message::client::RefusalReason;
use drachma_protocol::model::{Account, CreateResult, Flags, Operation, PlaceHold, Transaction};

use super::keys::{CrossGroupTxn, at_least, command, done, pair, pay, transaction_of, voted, when};
use super::*;
use crate::AccountReadResult;

fn new(id: u128, flags: Flags) -> NewAccount {
    NewAccount { id: AccountId(id), ledger: 1, code: 1, flags, ..NewAccount::default() }
}

fn creation(id: u128) -> Operation {
    Operation::Create(new(id, Flags::NONE))
}

fn account(fixture: &LedgerFixture, id: u128) -> Option<Account> {
    match fixture.ledger.view().read(AccountId(id)) {
        AccountReadResult::Ready(account) => account,
        other => panic!("{other:?}"),
    }
}

fn result(fixture: &mut LedgerFixture, transaction: &Transaction) -> TransferResult {
    fixture.transact(transaction).expect("it does not wait").result
}

#[test]
fn transfers_use_the_accounts_that_their_transaction_creates() {
    let mut fixture = LedgerFixture::new(G1);
    let limited = Operation::Create(new(102, Flags::DEBITS_MUST_NOT_EXCEED_CREDITS));
    let hold = Operation::Hold(PlaceHold { transfer: move_money(5, 102, 2, 1), timeout: None });
    // An account can pass on money that it receives in the same transaction, in any order.
    let transaction = transaction_of(1, &[pay(102, 1, 3), creation(101), pay(101, 102, 5), limited, hold]);
    assert_eq!(result(&mut fixture, &transaction), COMMITTED);
    let found = account(&fixture, 102).expect("it was created");
    assert_eq!((found.debits_posted, found.credits_posted, found.debits_pending), (3, 5, 1));
    assert_eq!([101, 102, 1].map(|id| fixture.balance(id)), [-5, 2, 13]);
    let again = fixture.transact(&transaction).expect("it is known");
    assert_eq!((again.result, again.replayed), (COMMITTED, true));
    assert_eq!(fixture.balance(1), 13);
}

#[test]
fn an_account_that_exists_alike_stays_and_one_that_differs_is_a_rejection() {
    let mut fixture = LedgerFixture::new(G1);
    assert_eq!(result(&mut fixture, &transaction_of(1, &[creation(101), pay(101, 1, 3)])), COMMITTED);
    assert_eq!(result(&mut fixture, &transaction_of(2, &[creation(101), pay(101, 1, 3)])), COMMITTED);
    assert_eq!(fixture.balance(101), -6);
    let differs = Operation::Create(NewAccount { user_data_32: 1, ..new(101, Flags::NONE) });
    assert_eq!(result(&mut fixture, &transaction_of(3, &[differs, pay(1, 2, 1)])), rejected(Reason::ExistsDifferent));
    assert_eq!(result(&mut fixture, &transaction_of(4, &[Operation::Close(AccountId(101))])), COMMITTED);
    assert_eq!(
        result(&mut fixture, &transaction_of(5, &[creation(101)])),
        COMMITTED,
        "whether it is closed is not compared"
    );
}

#[test]
fn a_new_account_obeys_its_rules_and_a_rejection_creates_nothing() {
    let mut fixture = LedgerFixture::new(G1);
    let with = |flags| Operation::Create(new(101, flags));
    let of_ledger = |ledger| Operation::Create(NewAccount { ledger, ..new(101, Flags::NONE) });
    let most = Operation::Transfer(move_money(0, 101, 102, u128::MAX));
    let cases = [
        (vec![with(Flags::DEBITS_MUST_NOT_EXCEED_CREDITS), pay(101, 1, 1)], Reason::ExceedsCredits),
        (vec![with(Flags::CREDITS_MUST_NOT_EXCEED_DEBITS), pay(1, 101, 1)], Reason::ExceedsDebits),
        (vec![with(Flags::CLOSED), pay(1, 101, 1)], Reason::Closed),
        (vec![of_ledger(2), pay(1, 101, 1)], Reason::LedgerMismatch),
        (vec![creation(101), creation(102), most.clone(), most], Reason::Overflow),
        (vec![creation(101), pay(1, 101, 11)], Reason::ExceedsCredits),
        (vec![creation(101), Operation::Read(AccountId(101))], Reason::NoSuchAccount),
        (vec![creation(101), pay(1, 103, 1)], Reason::NoSuchAccount),
        (vec![creation(u128::MAX)], Reason::NoSuchAccount),
        (vec![creation(77), creation(101)], Reason::NoSuchAccount),
    ];
    for (index, (operations, reason)) in cases.into_iter().enumerate() {
        assert_eq!(
            result(&mut fixture, &transaction_of(1 + index as u128, &operations)),
            rejected(reason),
            "{operations:?}"
        );
        assert_eq!(account(&fixture, 101), None);
    }
    let transaction = when(50, &[at_least(101, 0)], &[creation(101)]);
    assert_eq!(result(&mut fixture, &transaction), rejected(Reason::NoSuchAccount), "conditions see the state before");
    let twice = |operation| Transaction { operations: vec![creation(101), operation], ..Transaction::default() };
    for operation in [creation(101), Operation::Close(AccountId(101)), Operation::Open(AccountId(101))] {
        assert!(twice(operation).validation_error().is_some());
    }
}

#[test]
fn an_id_that_was_used_before_its_account_existed_is_used() {
    let mut fixture = LedgerFixture::new(G1);
    let transfer = move_money(7, 101, 1, 3);
    assert_eq!(fixture.transfer(transfer), Some(rejected(Reason::NoSuchAccount)));
    let transaction = transaction_of(1, &[creation(101), Operation::Transfer(transfer)]);
    assert_eq!(result(&mut fixture, &transaction), rejected(Reason::IdConflict));
    assert_eq!(account(&fixture, 101), None);
}

#[test]
fn over_groups_a_prepared_creation_locks_the_id() {
    let (mut g1, mut g2) = pair();
    let cross_txn = CrossGroupTxn::new(transaction_of(1, &[pay(11, 101, 4), creation(101), pay(101, 1, 1)]), 1);
    let replies = cross_txn.prepare_both(&mut g2, &mut g1);
    // It is unknown here whether the account exists, although clients may already know.
    assert_eq!(g1.ledger.view().read(AccountId(101)), AccountReadResult::InDoubt);
    assert!(matches!(g1.run_one(read(101))[..], [ApplyOutput::ReadExpired(AccountId(101))]));
    assert_eq!(g1.transfer(move_money(2, 1, 101, 1)), Some(TransferResult::Retry));
    assert_eq!(result(&mut g1, &transaction_of(3, &[pay(1, 101, 1)])), TransferResult::Retry);
    let refused = g1.run_one(create(&[new(102, Flags::NONE), new(101, Flags::HISTORY)]));
    let [ApplyOutput::Client(output)] = &refused[..] else { panic!("{refused:?}") };
    assert_eq!(output.result, CommandResult::Refused(RefusalReason::Overloaded));
    // Another transaction that creates the account waits.
    let rival = transaction_of(4, &[Operation::Create(new(101, Flags::HISTORY))]);
    assert_eq!(done(&g1.run_one(command(&rival))), None);
    assert_eq!(decided(&g2.run_one(cross_txn.decide(Verdict::Commit, replies))), Some(Verdict::Commit));
    let outputs = g1.run_one(cross_txn.resolve(Verdict::Commit, Vec::new()));
    assert!(is_resolved(&outputs));
    assert_eq!(done(&outputs).map(|done| done.result), Some(rejected(Reason::ExistsDifferent)));
    assert_eq!((g1.balance(101), g1.balance(1), g2.balance(11)), (3, 11, 6));
    let again = g1.run_one(create(&[new(102, Flags::NONE), new(101, Flags::HISTORY)]));
    let [ApplyOutput::Client(output)] = &again[..] else { panic!("{again:?}") };
    let results = vec![CreateResult::Created, CreateResult::ExistsDifferent];
    assert_eq!(output.result, CommandResult::Created(results), "the refused command had created nothing");
}

#[test]
fn an_abort_leaves_no_account_and_the_id_free() {
    let (mut g1, mut g2) = pair();
    let cross_txn = CrossGroupTxn::new(transaction_of(1, &[pay(11, 101, 4), creation(101)]), 1);
    cross_txn.prepare_both(&mut g2, &mut g1);
    assert!(is_resolved(&g1.run_one(cross_txn.resolve(Verdict::Abort, Vec::new()))));
    assert_eq!(account(&g1, 101), None);
    assert_eq!(result(&mut g1, &transaction_of(2, &[Operation::Create(new(101, Flags::HISTORY))])), COMMITTED);
    // A later attempt finds the account with different content.
    let again =
        CrossGroupTxn { number: 2, ..CrossGroupTxn::new(transaction_of(1, &[pay(11, 101, 4), creation(101)]), 2) };
    assert_eq!(voted(&g1.run_one(again.prepare())).0, VoteKind::No(Reason::ExistsDifferent.into()));
}

#[test]
fn a_group_that_only_creates_an_account_takes_part() {
    let (mut g1, mut g2) = pair();
    let cross_txn = CrossGroupTxn::new(transaction_of(1, &[pay(11, 12, 4), creation(101)]), 1);
    let replies = cross_txn.prepare_both(&mut g2, &mut g1);
    cross_txn.commit(&mut g2, &mut g1, replies);
    assert_eq!(account(&g1, 101), Some(new(101, Flags::NONE).into()));
    assert_eq!(g1.ledger.view().outcome(cross_txn.txn), Some(Outcome::Committed));
}
