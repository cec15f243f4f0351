//! Tests the expiry of keys. The fixture's date counts microseconds.

use drachma_protocol::model::{Add, Change, Key, Operation, Put, Reply, Scan};

use super::keys::{CrossGroupTxn, done, get, is, key_of, pair, pay, put, swap, transaction_of, value, voted, when};
use super::*;
use crate::testing::moving::{MoveDriver, reloaded};

/// A put with a lifetime in milliseconds.
pub(super) fn put_for(key: &Key, text: &str, millis: u64) -> Operation {
    Operation::Put(Put { ttl: Some(Span::from_millis(millis)), ..Put::new(key.clone(), value(text)) })
}

impl LedgerFixture {
    fn expiry_of(&self, key: &Key) -> Option<u64> {
        self.key_entry(key).expect("the key exists").expires_at.map(|date| date.0)
    }

    /// Applies an empty entry at this date.
    fn tick(&mut self, time: u64) {
        self.time = time;
        self.run([]);
    }

    fn has_key(&self, key: &Key) -> bool {
        self.ledger.shards.entry(key).is_some()
    }

    fn key_changes(&self, key: &Key) -> Vec<Change> {
        let queues = self.ledger.timeline().key_queues(self.ledger.shards.map().shard_of_key(key));
        queues.into_iter().flatten().flat_map(|queue| queue.changes(0)).collect()
    }
}

#[test]
fn a_key_expires_at_its_date_with_a_row_in_the_stream_but_none_in_the_history() {
    let mut fixture = LedgerFixture::new(G1);
    let key = key_of(G1, 0);
    fixture.time = 500;
    fixture.committed(&transaction_of(1, &[put_for(&key, "a", 2)]));
    fixture.ledger = reloaded(&mut fixture);
    let end = fixture.ledger.timeline().end();
    assert_eq!((fixture.expiry_of(&key), fixture.ledger.view().next_due()), (Some(2_500), Some(Date(2_500))));
    fixture.tick(2_499);
    assert!(fixture.has_key(&key));
    fixture.tick(2_500);
    assert!(!fixture.has_key(&key) && fixture.ledger.view().next_due().is_none());
    assert!(fixture.key_changes(&key).iter().map(Change::is_key_expiry).eq([false, true]));
    assert_eq!((fixture.ledger.timeline().end(), fixture.ledger.view().used().key_bytes), (end, 0));
}

#[test]
fn a_put_sets_or_clears_the_expiry_and_other_writes_keep_it() {
    let mut fixture = LedgerFixture::new(G1);
    let [key, other] = [0, 1].map(|number| key_of(G1, number));
    let add = Operation::Add(Add { key: key.clone(), delta: 1 });
    let append = Operation::Append(Put::new(key.clone(), value("0")));
    let delete = Operation::Delete(key.clone());
    let steps = [
        (vec![put_for(&key, "1", 1), put(&other, "2")], Some(1_000)),
        (vec![put_for(&key, "1", 5), add.clone()], Some(5_000)),
        (vec![add.clone(), append], Some(5_000)),
        (vec![swap(&key, &other)], Some(5_000)),
        (vec![delete, add], None),
        (vec![put_for(&key, "1", 5)], Some(5_000)),
        (vec![put(&key, "1")], None),
    ];
    for (id, (operations, expected)) in (1..).zip(steps) {
        fixture.committed(&transaction_of(id, &operations));
        assert_eq!([&key, &other].map(|key| fixture.expiry_of(key)), [expected, None], "{operations:?}");
        assert_eq!(fixture.ledger.view().next_due(), expected.map(Date));
    }
}

#[test]
fn a_payment_that_has_locked_the_key_delays_its_expiry_and_later_ones_find_it_gone() {
    let (mut g1, mut g2) = pair();
    let lock = key_of(G1, 0);
    g1.committed(&transaction_of(1, &[put_for(&lock, "me", 1)]));
    let payment = |id| when(id, &[is(&lock, Some("me"))], &[pay(1, 11, 1)]);
    let in_time = CrossGroupTxn::new(payment(2), 1);
    let replies = in_time.prepare_both(&mut g1, &mut g2);
    g1.tick(1_000);
    assert!(g1.has_key(&lock));
    assert_eq!(g1.ledger.view().next_due(), Some(Date(21_000)), "the leader does not spin");

    // Shared locks would let both of them in at once.
    let late = CrossGroupTxn::new(payment(3), 2);
    assert_eq!(votes(&g1.run_one(late.begin())), []);
    let read = transaction_of(4, &[get(&lock)]);
    assert_eq!(g1.transact(&read), None);
    let outputs = g1.run_one(in_time.decide(Verdict::Commit, replies));
    assert_eq!(voted(&outputs).0, VoteKind::No(Reason::Condition.into()));
    assert_eq!(done(&outputs).and_then(|done| done.replies.clone()), Some(vec![Reply::Value(None)]));
    assert_eq!((g1.balance(1), g1.has_key(&lock)), (9, false));
}

#[test]
fn overlapping_scans_do_not_keep_a_key_alive() {
    let (mut g1, mut g2) = pair();
    let key = key_of(G1, 0);
    g1.committed(&transaction_of(1, &[put_for(&key, "a", 1)]));
    let scan = Operation::Scan(Scan { from: key.clone(), to: None, limit: 9 });
    let reader = |id| CrossGroupTxn::new(transaction_of(id, &[scan.clone(), get(&key_of(G2, 0))]), id as u64);
    let replies = reader(2).prepare_both(&mut g1, &mut g2);
    g1.time = 1_000;
    g1.run_one(reader(3).begin());
    assert!(g1.has_key(&key));
    g1.run_one(reader(2).decide(Verdict::Commit, replies));
    assert!(!g1.has_key(&key));
}

#[test]
fn an_entry_deletes_a_bounded_number_but_no_transaction_sees_the_rest() {
    let mut fixture = LedgerFixture::new(G1);
    let part = key_of(G1, 0).part_prefix();
    let keys: Vec<Key> = (1000..2000).map(|n| Key::new([&part, n.to_string().as_bytes()].concat()).unwrap()).collect();
    let puts: Vec<_> = keys.iter().map(|key| put_for(key, "5", 1)).collect();
    fixture.committed(&transaction_of(1, &puts));
    fixture.time = 1_000;
    let last = keys.last().unwrap();
    let add = transaction_of(2, &[Operation::Add(Add { key: last.clone(), delta: 1 })]);
    assert_eq!((fixture.committed(&add), fixture.expiry_of(last)), (vec![Reply::Number(1)], None));
    assert_eq!((fixture.ledger.shards.key_sums().len, fixture.ledger.view().next_due()), (488, Some(Date(2_000))));
    fixture.run([]);
    assert_eq!(fixture.ledger.shards.key_sums().len, 1);
}

#[test]
fn a_key_in_a_frozen_shard_expires_at_the_target_of_the_move() {
    let (mut g1, mut g2) = pair();
    let key = key_of(G1, 0);
    g1.committed(&transaction_of(1, &[put_for(&key, "a", 1)]));
    let mut moving = MoveDriver::start(g1.ledger.shards.map().shard_of_key(&key), &mut g1, &mut g2);
    moving.round(&mut g1, &mut g2);
    // Only the revision and the date differ from the copy.
    g1.committed(&transaction_of(2, &[put_for(&key, "a", 2)]));
    moving.freeze(&mut g1, 1);
    g1.tick(2_000);
    assert!(g1.has_key(&key) && g1.ledger.view().next_due().is_none());
    moving.round(&mut g1, &mut g2);
    let end = moving.commit(&mut g1, 1).expect("the copy is complete");
    g2.step(drachma_protocol::message::moves::MoveCommand::End(end));
    assert_eq!([&g1, &g2].map(|group| group.ledger.view().next_due().is_some()), [false, true]);
    assert_eq!(g2.expiry_of(&key), Some(2_000));
    g2.tick(2_000);
    assert!(!g2.has_key(&key));
}

#[test]
fn only_the_put_of_an_ordinary_key_has_a_lifetime_and_that_is_bounded() {
    let key = key_of(G1, 0);
    let with = |key: &Key, micros| Put { ttl: Some(Span(micros)), ..Put::new(key.clone(), value("a")) };
    for write in [
        Operation::Put(with(&key, 999)),
        Operation::Put(with(&key, u64::MAX)),
        Operation::Put(with(&Key::of_ledger(1, "chart"), 1_000)),
        Operation::Append(with(&key, 1_000)),
    ] {
        let transaction = drachma_protocol::model::Transaction::new(TransferId(1), Vec::new(), vec![write]);
        assert!(transaction.validation_error().is_some(), "{transaction:?}");
    }
}
