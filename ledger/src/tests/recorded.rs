//! Tests the search for all records of an id.

use drachma_protocol::model::{
    CaptureHold, Grant, IdRecord, LIST_LIMIT, List, ListCursor, ListOf, ListedRows, Operation, PendingState, PlaceHold,
    ReleaseHold, Reply,
};

use super::keys::{CrossGroupTxn, key_of, pair, pay, put, transaction_of};
use super::*;
use crate::LedgerQueryResult;
use crate::lsm::MemoryDevice;
use crate::lsm::attribute_index::SEARCH_BUDGET;

fn list(id: u128, from: Option<ListCursor>) -> List {
    List { of: ListOf::Id(TransferId(id)), newest: false, since: None, until: None, from, limit: LIST_LIMIT }
}

/// Reads all pages of an id's records, each with this search budget.
fn found_with(fixture: &LedgerFixture, id: u128, budget: usize) -> Vec<IdRecord> {
    let mut found = Vec::new();
    let mut from = None;
    loop {
        let page =
            fixture.ledger.view().list(&list(id, from.clone()), &Grant::UNRESTRICTED, &mut budget.clone()).unwrap();
        let ListedRows::Recorded(rows) = page.rows else { panic!("{:?}", page.rows) };
        found.extend(rows);
        assert!(page.next.is_none() || page.next != from, "a page goes on");
        from = page.next;
        if from.is_none() {
            return found;
        }
    }
}

/// Each record: its account, the amount if there is one, the state, and the date.
fn found(fixture: &LedgerFixture, id: u128) -> Vec<(u128, Option<u128>, Option<PendingState>, u64)> {
    let rows = found_with(fixture, id, SEARCH_BUDGET);
    rows.iter().map(|row| (row.txn.first.0, row.transfer.map(|one| one.amount), row.state, row.at.0)).collect()
}

#[test]
fn every_record_of_an_id_is_found_wherever_it_is_stored() {
    const IDS: u128 = 300;
    let mut fixture = LedgerFixture::new(G1);
    // Tables with one part, which are flushed in batches of 64 rows.
    fixture.ledger = Ledger::with_parts(3, &genesis(G1, LedgerLimits::default()), 1);
    let mut device = MemoryDevice::default();
    // Ascending, because an entry would wait for pages of older ids.
    let id = |n: u128| n * 7;
    for n in 1..=IDS {
        fixture.time = n as u64;
        // Two accounts use the same ids, and every third transfer is rejected.
        let amount = u128::from(!n.is_multiple_of(3));
        fixture.run_one(transfers(&[move_money(id(n), 1, 2, amount), move_money(id(n), 2, 1, amount)]));
        fixture.committed(&transaction_of(id(n), &[pay(3, 4, 2), pay(4, 3, 1), pay(4, 3, 1)]));
        while !n.is_multiple_of(7)
            && n < IDS - 40
            && let Some(task) = fixture.ledger.next_task()
        {
            let Ok(()) = task.execute(&mut device);
            fixture.ledger.collect_finished();
        }
    }
    assert!(fixture.ledger.history.posted().snapshot().files.iter().count() > 8, "most rows are flushed");
    for n in 1..=IDS {
        let plain = if n.is_multiple_of(3) { None } else { Some(1) };
        let expected = [(1, plain), (2, plain), (3, Some(2)), (3, Some(1)), (3, Some(1))];
        for budget in [SEARCH_BUDGET, 200] {
            let mut rows = found_with(&fixture, id(n), budget);
            rows.sort_by_key(|row| row.txn.first);
            let actual = rows.iter().map(|row| (row.txn.first.0, row.transfer.map(|one| one.amount)));
            assert_eq!(actual.collect::<Vec<_>>(), expected, "id {} with budget {budget}", id(n));
            assert!(rows.iter().all(|row| row.txn.id.0 == id(n) && row.at.0 == n as u64), "{rows:?}");
            let refused = rows.iter().filter(|row| row.outcome == Outcome::Rejected(Reason::ZeroAmount)).count();
            assert_eq!(refused, if plain.is_none() { 2 } else { 0 });
        }
    }
    assert!(found(&fixture, 8).is_empty());
}

/// Finding records must leave part of the budget for reading them. Otherwise no page would ever contain them.
#[test]
fn a_large_transaction_is_found_though_much_has_to_be_looked_through() {
    let mut fixture = LedgerFixture::new(G1);
    fixture.ledger = Ledger::with_parts(3, &genesis(G1, LedgerLimits::default()), 1);
    let parts: Vec<Operation> = (0..600).map(|n| if n % 2 == 0 { pay(1, 2, 1) } else { pay(2, 1, 1) }).collect();
    fixture.committed(&transaction_of(1, &parts));
    // Rejected, so that each has a row after that of the transaction.
    let refused: Vec<Transfer> = (2..4_000).map(|id| move_money(id, 1, 2, 0)).collect();
    fixture.run_one(transfers(&refused));
    assert_eq!(found_with(&fixture, 1, 1_300).len(), 600);
    assert_eq!(found_with(&fixture, 3_999, 1_300).len(), 1);
}

#[test]
fn the_record_of_a_holds_id_has_its_amount_and_state() {
    let mut fixture = LedgerFixture::new(G1);
    let debit = AccountId(1);
    let credit = AccountId(2);
    let pending = |id| TransferId(id);
    let mut step = |time, id, operation| {
        fixture.time = time;
        fixture.committed(&transaction_of(id, &[operation]));
    };
    for id in 1..=4 {
        let timeout = (id == 4).then_some(Span(10));
        step(id as u64, id, Operation::Hold(PlaceHold { transfer: move_money(id, 1, 2, 2), timeout }));
    }
    let capture = CaptureHold {
        id: TransferId(11),
        pending: pending(1),
        debit,
        credit,
        amount: Some(1),
        ..CaptureHold::default()
    };
    step(5, 11, Operation::Capture(capture.into()));
    step(6, 12, Operation::Release(ReleaseHold { id: TransferId(12), pending: pending(2), debit, credit }));
    step(50, 13, put(&key_of(G1, 1), "v"));
    let states = [PendingState::Posted, PendingState::Voided, PendingState::Open, PendingState::Expired];
    for (id, state) in (1..=4).zip(states) {
        assert_eq!(found(&fixture, id), [(1, Some(2), Some(state), id as u64)]);
    }
    assert_eq!(found(&fixture, 11), [(1, Some(1), None, 5)], "the posting has an id of its own");
    assert_eq!(found(&fixture, 12), [(1, None, None, 6)]);
    let reserved = ShardMap::reserved(fixture.ledger.shards.map().shard_of_key(&key_of(G1, 1))).0;
    assert_eq!(
        found(&fixture, 13),
        [(reserved, None, None, 50)],
        "what begins with a key has its id at a reserved account"
    );
    fixture.run_one(cancel(move_money(14, 5, 2, 1)));
    assert_eq!(found_with(&fixture, 14, SEARCH_BUDGET)[0].outcome, Outcome::Rejected(Reason::Cancelled));
}

#[test]
fn each_group_lists_its_part_of_a_cross_group_transaction_once_it_is_decided() {
    let (mut g1, mut g2) = pair();
    let inner = Operation::Transfer(move_money(77, 2, 12, 3));
    let cross_txn = CrossGroupTxn::new(transaction_of(5, &[pay(1, 2, 1), pay(1, 11, 2), inner, pay(11, 12, 4)]), 1);
    let replies = cross_txn.prepare_both(&mut g1, &mut g2);
    let asked =
        |fixture: &LedgerFixture, id| fixture.ledger.query(&[Operation::List(list(id, None))], &Grant::UNRESTRICTED);
    assert!(
        found(&g1, 5).is_empty() && asked(&g1, 5) != LedgerQueryResult::InDoubt,
        "no client has an answer before g1 decides"
    );
    assert_eq!([asked(&g2, 5), asked(&g2, 77)], [LedgerQueryResult::InDoubt, LedgerQueryResult::InDoubt]);
    cross_txn.commit(&mut g1, &mut g2, replies);
    let amounts = |fixture: &LedgerFixture, id| {
        found(fixture, id).iter().map(|row| row.1.expect("an amount")).collect::<Vec<_>>()
    };
    assert_eq!((amounts(&g1, 5), amounts(&g2, 5)), (vec![1, 2, 3], vec![2, 3, 4]));
    assert_eq!(
        (amounts(&g1, 77), amounts(&g2, 77)),
        (vec![3], vec![]),
        "an id within has its record at its debit account"
    );
    let transfer = move_money(6, 1, 11, 1);
    g1.begin(transfer, 2);
    g2.prepare(transfer, 2);
    assert!(asked(&g2, 6) != LedgerQueryResult::InDoubt, "cancelling a transfer does not wait for its end");
    g1.decide(transfer, 2, Verdict::Commit);
    g2.resolve(transfer, 2, Verdict::Commit);
    assert_eq!((amounts(&g1, 6), amounts(&g2, 6)), (vec![1], vec![1]));
    let LedgerQueryResult::Ready(answer) = g1.ledger.query(&[Operation::List(list(6, None))], &Grant::UNRESTRICTED)
    else {
        panic!("nothing is in doubt")
    };
    assert!(matches!(&answer[0].reply, Reply::Listed(listed) if listed.rows.len() == 1));
}
