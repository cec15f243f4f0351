//! Tests requests that reuse an id which the ledger derives for a posting, or have dates beyond the calendar. The test
//! format version accepts both.

use drachma_protocol::format::NEXT;
use drachma_protocol::message::bundle::BundleRefusal;
use drachma_protocol::model::{
    CaptureHold, List, ListOf, ListedRows, Members, Operation, PlaceHold, ReleaseHold, Transaction,
};
use drachma_protocol::time::DateBasis;

use super::bundles::{bundle, id};
use super::keys::{CrossGroupTxn, pay, transaction_of};
use super::lists::{ALL, listed};
use super::phases::{capture_hold, create_hold};
use super::*;

/// The id of the first posting of a transaction of account 1.
pub(super) fn derived(id: u128) -> u128 {
    TxnId { id: TransferId(id), first: AccountId(1) }.posting_id(0).0
}

/// A transaction that pays 1 from account 1 under its derived id, and then an amount under the same id.
pub(super) fn with_duplicate_id(id: u128, credit: u128, (other_credit, amount): (u128, u128)) -> Transaction {
    transaction_of(id, &[pay(1, credit, 1), Operation::Transfer(move_money(derived(id), 1, other_credit, amount))])
}

/// Two groups that accept misleading requests.
pub(super) fn lenient_pair() -> (LedgerFixture, LedgerFixture) {
    [G1, G2].map(|group| LedgerFixture::at_format(NEXT, group, LedgerLimits::default())).into()
}

/// Gives a group the usual rules while it keeps its rows, as the restore of an old backup does.
fn make_strict(fixture: &mut LedgerFixture) {
    fixture.entry(EntryContent::Members(Members { format_version: FORMAT, ..Members::default() }));
}

/// The result of a transaction, and whether it is replayed.
fn result(fixture: &mut LedgerFixture, transaction: &Transaction) -> (TransferResult, bool) {
    fixture.transact(transaction).map(|done| (done.result, done.replayed)).expect("it does not wait")
}

fn amounts(fixture: &LedgerFixture, id: u128) -> Vec<Option<u128>> {
    let page = listed(fixture, List { of: ListOf::Id(TransferId(id)), ..ALL }).expect("it is a valid list");
    let ListedRows::Recorded(rows) = page.rows else { panic!("{:?}", page.rows) };
    rows.iter().map(|row| row.transfer.map(|transfer| transfer.amount)).collect()
}

fn release(id: u128, pending: u128) -> Operation {
    let id = TransferId(id);
    let pending = TransferId(pending);
    Operation::Release(ReleaseHold { id, pending, debit: AccountId(1), credit: AccountId(2) })
}

#[test]
fn no_operation_has_an_id_that_its_transaction_derives() {
    let (mut g1, mut g2) = lenient_pair();
    g1.committed(&create_hold(9, 1, 2, 1, None));
    let old = with_duplicate_id(1, 2, (3, 2));
    g1.committed(&old);
    assert_eq!(amounts(&g1, derived(1)), [Some(2)], "the id's outcome is that of the operation that has it");
    make_strict(&mut g1);
    make_strict(&mut g2);
    assert_eq!(result(&mut g1, &old), (COMMITTED, true));

    let taken = move_money(derived(2), 1, 2, 1);
    let pending = TransferId(9);
    let debit = AccountId(1);
    let credit = AccountId(2);
    let capture = Operation::Capture(Box::new(CaptureHold { pending, debit, credit, ..CaptureHold::default() }));
    for operations in [
        [pay(1, 2, 1), Operation::Transfer(taken)],
        [pay(1, 2, 1), Operation::Hold(PlaceHold { transfer: taken, timeout: None })],
        [pay(1, 2, 1), release(derived(2), 9)],
        [capture, Operation::Transfer(taken)],
    ] {
        assert_eq!(
            result(&mut g1, &transaction_of(2, &operations)),
            (rejected(Reason::IdConflict), false),
            "{operations:?}"
        );
    }
    let cross_txn = CrossGroupTxn::new(with_duplicate_id(2, 11, (11, 1)), 1);
    for vote in [votes(&g1.run_one(cross_txn.begin())), votes(&g2.run_one(cross_txn.prepare()))] {
        assert_eq!(vote, [VoteKind::No(Reason::IdConflict.into())]);
    }
}

#[test]
fn taking_a_derived_id_does_not_block_the_payment_that_derives_it() {
    let mut fixture = LedgerFixture::new(G1);
    assert_eq!(fixture.transfer(move_money(derived(1), 1, 2, 2)), Some(COMMITTED));
    fixture.run_one(cancel(move_money(derived(2), 1, 2, 1)));
    fixture.committed(&create_hold(derived(3), 1, 2, 1, None));
    for id in 1..=4 {
        fixture.committed(&transaction_of(id, &[pay(1, 3, 1)]));
    }
    fixture.committed(&transaction_of(5, &[release(derived(4), derived(3))]));
    assert_eq!(fixture.balance(3), 14);
    assert_eq!([1, 4].map(|id| amounts(&fixture, derived(id))), [[Some(2)], [None]], "lookups do not mix them up");
}

#[test]
fn dates_end_with_9998() {
    let (mut g1, mut g2) = lenient_pair();
    let dated = |id, credit, date| Transfer { effective_at: Date(date), ..move_money(id, 1, credit, 1) };
    let late = Date::LAST.0 + 1;
    let endless = create_hold(1, 1, 2, 1, Span(u64::MAX));
    g1.committed(&endless);
    assert_eq!(g1.transfer(dated(2, 2, u64::MAX)), Some(COMMITTED));
    let list = List { of: ListOf::Entries((AccountId(1), DateBasis::Effective)), newest: true, ..ALL };
    let ListedRows::Entries(entries) = listed(&g1, list).unwrap().rows else { panic!("a statement has entries") };
    assert_eq!(
        entries.iter().map(|entry| entry.debits_posted).collect::<Vec<_>>(),
        [1],
        "even the last date is in the balance"
    );

    make_strict(&mut g1);
    make_strict(&mut g2);
    assert_eq!(result(&mut g1, &endless), (COMMITTED, true));
    assert_eq!(g1.transfer(dated(2, 2, u64::MAX)), Some(COMMITTED));
    g1.committed(&capture_hold(3, (1, 1, 2), None));

    g1.time = 5;
    g1.committed(&create_hold(4, 1, 2, 1, Span(Date::LAST.0 - 5)));
    assert_eq!(g1.transfer(dated(5, 2, Date::LAST.0)), Some(COMMITTED));
    assert_eq!(g1.transfer(dated(6, 2, late)), Some(rejected(Reason::Overflow)));
    for transaction in [
        create_hold(7, 1, 2, 1, Span(late - 5)),
        transaction_of(8, &[Operation::Transfer(dated(0, 2, late))]),
        transaction_of(9, &[Operation::Hold(PlaceHold { transfer: dated(9, 2, late), timeout: None })]),
    ] {
        assert_eq!(result(&mut g1, &transaction), (rejected(Reason::Overflow), false));
    }
    assert_eq!(g2.prepare(dated(10, 11, late), 1), [VoteKind::No(Reason::Overflow.into())]);
    let outputs = g2.run_one(bundle(id(1, 1), &[dated(11, 11, late)]));
    let [ApplyOutput::Txn(TxnOutput::BundleVoted(vote))] = &outputs[..] else { panic!("{outputs:?}") };
    assert_eq!(vote.refused[..], [(0, BundleRefusal::No(Reason::Overflow.into()))]);
}
