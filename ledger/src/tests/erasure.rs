//! Tests that old values of keys leave the state by their age.

use drachma_protocol::model::{Key, Operation, Transaction};

use super::keys::{CrossGroupTxn, key_of, put, transaction_of};
use super::moving::{MoveDriver, S0, move_shard, reloaded};
use super::*;

const SECOND: u64 = 1_000_000;
const CAPACITY: Capacity =
    Capacity { accounts: 99, key_bytes: 1 << 20, key_change_bytes: 1 << 20, holds: 0, key_change_seconds: 10 };

/// A group that keeps old values for ten seconds, at second 100.
fn group(id: GroupId) -> LedgerFixture {
    let mut fixture = LedgerFixture {
        ledger: Ledger::new(7, &genesis(id, LedgerLimits::default())),
        time: 100 * SECOND,
        log: Vec::new(),
    };
    let ballot = Ballot { round: 1, replica: ReplicaId(1) };
    let members = Some(Vec::new());
    fixture.entry(EntryContent::LeaderStart(LeaderStart { ballot, members, capacity: CAPACITY }));
    fixture
}

fn wait_until(fixture: &mut LedgerFixture, time: u64) {
    fixture.time = time;
    fixture.run(Vec::<Command>::new());
}

fn moving_key() -> Key {
    let map = genesis(G1, LedgerLimits::default()).map;
    (0..).filter_map(|n| Key::new(format!("k{n}"))).find(|key| map.shard_of_key(key) == S0).expect("a key")
}

/// Writes a key, and stores a reply with its value.
fn write(id: u128, key: &Key) -> Transaction {
    transaction_of(id, &[put(key, "12 Old Street"), Operation::Get(key.clone())])
}

/// Whether a group keeps a change, and whether a retry gets its replies.
fn kept(fixture: &mut LedgerFixture, transaction: &Transaction) -> (bool, bool) {
    let done = fixture.transact(transaction).expect("it does not wait");
    assert!(done.replayed && done.result == COMMITTED, "the outcome stays: {done:?}");
    (fixture.ledger.view().used().key_change_bytes > 0, done.replies.is_some())
}

#[test]
fn an_old_value_schedules_its_erasure_and_is_not_dropped_early() {
    let mut fixture = group(G1);
    let key = key_of(G1, 0);
    assert_eq!(fixture.ledger.view().next_erasure(), None);
    fixture.time += 1;
    fixture.committed(&write(1, &key));
    assert_eq!(fixture.ledger.view().next_erasure(), Some(Date(111 * SECOND)));
    assert_eq!(reloaded(&mut fixture).view().next_erasure(), Some(Date(111 * SECOND)));
    wait_until(&mut fixture, 110 * SECOND);
    assert_eq!(kept(&mut fixture, &write(1, &key)), (true, true));
    wait_until(&mut fixture, 110 * SECOND + 1);
    assert_eq!(kept(&mut fixture, &write(1, &key)), (false, false));
    assert_eq!((fixture.ledger.view().next_erasure(), fixture.ledger.view().retained_since()), (None, None));
    assert_eq!(
        fixture.committed(&transaction_of(2, &[Operation::Get(key.clone())])),
        fixture.committed(&write(3, &key))[1..],
        "the key stays"
    );
}

#[test]
fn a_move_keeps_the_dates_of_replies_and_expires_no_newer_ones() {
    let mut g1 = group(G1);
    let mut g2 = group(G2);
    let old = write(1, &moving_key());
    let new = write(2, &key_of(G2, 0));
    g1.committed(&old);
    g1.time = 105 * SECOND;
    g2.time = 105 * SECOND;
    g2.committed(&new);
    move_shard(S0, &mut g1, &mut g2);
    assert_eq!(kept(&mut g2, &old), (true, true));
    assert_eq!(g2.ledger.view().next_erasure(), Some(Date(110 * SECOND)));
    wait_until(&mut g2, 110 * SECOND);
    assert_eq!([kept(&mut g2, &old).1, kept(&mut g2, &new).1], [false, true]);
    assert_eq!(reloaded(&mut g2).view().retained_since(), Some((Date(105 * SECOND), "a change of a key")));
    // The source has a copy of the reply, too.
    wait_until(&mut g1, 110 * SECOND);
    assert_eq!(g1.ledger.view().retained_since(), None);
}

#[test]
fn unfinished_transactions_and_moves_count_as_retained() {
    let mut g1 = group(G1);
    let mut g2 = group(G2);
    let cross_txn = CrossGroupTxn::new(transaction_of(1, &[put(&key_of(G1, 0), "a"), put(&key_of(G2, 0), "b")]), 1);
    cross_txn.prepare_both(&mut g1, &mut g2);
    wait_until(&mut g2, 200 * SECOND);
    assert_eq!(g2.ledger.view().retained_since(), Some((Date(100 * SECOND), "an unfinished transaction")));

    let mut g1 = group(G1);
    let mut g2 = group(G2);
    MoveDriver::start(S0, &mut g1, &mut g2).round(&mut g1, &mut g2);
    wait_until(&mut g2, 200 * SECOND);
    assert_eq!(reloaded(&mut g2).view().retained_since(), Some((Date(90 * SECOND), "the copy of an unfinished move")));
}

#[test]
fn nothing_is_dropped_by_age_without_the_setting() {
    let mut fixture = LedgerFixture::new(G1);
    let transaction = write(1, &key_of(G1, 0));
    fixture.committed(&transaction);
    wait_until(&mut fixture, 1_000_000 * SECOND);
    assert_eq!((kept(&mut fixture, &transaction), fixture.ledger.view().next_erasure()), ((true, true), None));
}
