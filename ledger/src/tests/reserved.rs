//! Tests the shards' reserved accounts, which balance the opening balances. No operation can use them.

use drachma_protocol::message::client::VersionedReply;
use drachma_protocol::model::{
    BalanceCondition, CaptureHold, Condition, CreateResult, Grant, Operation, PlaceHold, ReleaseHold, Reply,
};
use drachma_protocol::wire::codec::Nothing;

use super::keys::{CrossGroupTxn, all_done, at_least, at_once, key_of, pair, pay, put, transaction_of, voted, when};
use super::*;
use crate::{AccountReadResult, LedgerQueryResult};

/// Reserved accounts of a shard of g1, and of one of g2.
const OWN: u128 = u128::MAX;
const OTHER: u128 = u128::MAX - 1;
const NO_SUCH_ACCOUNT: TransferResult = rejected(Reason::NoSuchAccount);

fn hold(id: u128, debit: u128, credit: u128) -> Operation {
    Operation::Hold(PlaceHold { transfer: move_money(id, debit, credit, 1), timeout: None })
}

/// Every operation with an account, applied to a reserved account of g1.
fn operations(id: u128) -> Vec<Operation> {
    let account = AccountId(OWN);
    vec![
        pay(OWN, 1, 1),
        pay(1, OWN, 1),
        hold(id, OWN, 1),
        hold(id, 1, OWN),
        Operation::Read(account),
        Operation::Close(account),
        Operation::Open(account),
        controls::force(OWN),
    ]
}

#[test]
fn no_transfer_moves_money_to_or_from_a_reserved_account() {
    let (mut g1, mut g2) = pair();
    for (id, debit, credit) in [(1, OWN, 2), (2, 2, OWN), (3, OWN, OWN - 2)] {
        assert_eq!(g1.transfer(move_money(id, debit, credit, 1_000_000)), Some(NO_SUCH_ACCOUNT));
    }
    // Across groups, each side refuses separately.
    assert_eq!(g1.begin(move_money(4, OWN, 11, 5), 1), [VoteKind::No(Reason::NoSuchAccount.into())]);
    assert_eq!(g2.prepare(move_money(5, 1, OTHER, 5), 1), [VoteKind::No(Reason::NoSuchAccount.into())]);
    for fixture in [&g1, &g2] {
        let totals = fixture.ledger.view().totals();
        assert_eq!((totals.posted, totals.reserved_moved), (0, 0));
    }
}

#[test]
fn no_transaction_touches_a_reserved_account() {
    let mut fixture = LedgerFixture::new(G1);
    for (index, operation) in operations(500).into_iter().enumerate() {
        let id = 100 + 10 * index as u128;
        let result =
            |fixture: &mut LedgerFixture, transaction| fixture.transact(&transaction).expect("it does not wait").result;
        assert_eq!(
            result(&mut fixture, transaction_of(id, std::slice::from_ref(&operation))),
            NO_SUCH_ACCOUNT,
            "{operation:?}"
        );
        let chain = transaction_of(id + 1, &[Operation::Transfer(move_money(id + 2, 1, 2, 1)), operation.clone()]);
        assert_eq!(result(&mut fixture, chain), NO_SUCH_ACCOUNT, "in a chain: {operation:?}");
        let outputs = fixture.run_one(at_once(&[
            transaction_of(id + 3, std::slice::from_ref(&operation)),
            transaction_of(id + 4, &[pay(1, 2, 1)]),
        ]));
        assert_eq!(all_done(&outputs)[0].done.result, NO_SUCH_ACCOUNT, "in a batch: {operation:?}");
    }
    let is = BalanceCondition { account: AccountId(OWN), balance: drachma_protocol::model::Balance::default() };
    for (id, condition) in [(1, at_least(OWN, 0)), (2, Condition::AtMost(is))] {
        let result = fixture.transact(&when(id, &[condition], &[pay(1, 2, 1)])).expect("it does not wait");
        assert_eq!(result.result, NO_SUCH_ACCOUNT);
    }
    // Nothing can be pending there, so there is nothing to end.
    let pending = TransferId(500);
    let debit = AccountId(OWN);
    let credit = AccountId(1);
    let capture = CaptureHold { id: TransferId(3), pending, debit, credit, amount: None, ..CaptureHold::default() };
    let release = ReleaseHold { id: TransferId(4), pending, debit, credit };
    for (id, end) in [(3, Operation::Capture(capture.into())), (4, Operation::Release(release))] {
        let result = fixture.transact(&transaction_of(id, &[end])).expect("it does not wait");
        assert_eq!(result.result, rejected(Reason::PendingNotFound));
    }
    assert_eq!(fixture.ledger.view().totals().reserved_moved, 0);
}

#[test]
fn over_groups_no_transaction_touches_a_reserved_account() {
    let elsewhere = Operation::Read(AccountId(12));
    for operation in operations(500) {
        // As coordinator, and as participant, with a first account of the other group.
        let (mut g1, _) = pair();
        let cross_txn = CrossGroupTxn::new(transaction_of(9, &[operation.clone(), elsewhere.clone()]), 1);
        assert_eq!(
            voted(&g1.run_one(cross_txn.begin())).0,
            VoteKind::No(Reason::NoSuchAccount.into()),
            "{operation:?}"
        );
        let cross_txn = CrossGroupTxn::new(transaction_of(9, &[elsewhere.clone(), operation.clone()]), 1);
        assert_eq!(
            voted(&g1.run_one(cross_txn.prepare())).0,
            VoteKind::No(Reason::NoSuchAccount.into()),
            "{operation:?}"
        );
    }
}

#[test]
fn a_reserved_account_can_be_neither_read_nor_created() {
    let mut fixture = LedgerFixture::new(G1);
    assert_eq!(fixture.ledger.view().read(AccountId(OWN)), AccountReadResult::Ready(None));
    assert_eq!(reads(&fixture.run_one(read(OWN))), [None]);
    let query = fixture.ledger.query(&[Operation::Read(AccountId(OWN))], &Grant::UNRESTRICTED);
    let LedgerQueryResult::Ready(found) = query else { panic!("{query:?}") };
    assert!(matches!(found[..], [VersionedReply { reply: Reply::Done(Nothing {}), .. }]), "{found:?}");
    let new = |id| NewAccount { id: AccountId(id), ledger: 1, code: 1, ..NewAccount::default() };
    let outputs = fixture.run_one(create(&[new(OWN), new(OWN - 2), new(101)]));
    let [ApplyOutput::Client(output)] = &outputs[..] else { panic!("{outputs:?}") };
    let expected = vec![CreateResult::Moved, CreateResult::Moved, CreateResult::Created];
    assert_eq!(output.result, CommandResult::Created(expected));
}

#[test]
fn a_transaction_that_begins_with_a_key_still_has_the_identity_of_its_shard() {
    let mut fixture = LedgerFixture::new(G1);
    let transaction = transaction_of(1, &[put(&key_of(G1, 0), "a"), pay(1, 2, 1)]);
    let results = [0, 1].map(|_| fixture.transact(&transaction).expect("it does not wait"));
    assert_eq!(results.map(|done| (done.result, done.replayed)), [(COMMITTED, false), (COMMITTED, true)]);
}

#[test]
fn totals_count_reserved_accounts_with_postings() {
    let mut fixture = LedgerFixture::new(G1);
    let place = {
        let rows = fixture.ledger.shards.accounts_from(crate::shards::AccountRef::default());
        let mut found = rows.filter(|(_, row)| row.id == AccountId(OWN)).map(|(place, _)| place);
        found.next().expect("it has a row")
    };
    fixture.ledger.state.shards.row_mut(place).has_posted = true;
    assert_eq!(fixture.ledger.view().totals().reserved_moved, 1);
}
