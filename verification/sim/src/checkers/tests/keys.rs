//! Tests the checker of serializability for keys, with one invalid history for each rule.

use drachma_protocol::model::{
    Add, Condition, KeyCondition, Operation, Put, Reply, Scan, ScanRows, Swap, SwappedValues, Transaction,
};
use drachma_protocol::wire::codec::Nothing;

use super::*;
use crate::client::key_ranges::{KeyRange, KeyRanges, RING_KEYS, SWAP_KEYS};
use crate::history::{QueryRecord, TransactionAnswer};

const COMMITTED: Outcome = Outcome::Committed;
const REFUSED: Outcome = Outcome::Rejected(Reason::Condition);

fn key_ranges() -> KeyRanges {
    KeyRanges::of(&swarm().shape)
}

/// The key of a list in the first group (`place` 0) or the second (1).
fn list(place: usize) -> Key {
    key_ranges().key(place, KeyRange::List, 0)
}

fn value(text: &str) -> Value {
    Value::new(text.as_bytes().to_vec()).unwrap()
}

fn append(place: usize, token: &str) -> Operation {
    Operation::Append(Put::new(list(place), value(token)))
}

fn get(place: usize) -> Operation {
    Operation::Get(list(place))
}

fn present(text: &str) -> Reply {
    Reply::Value(Some(value(text).into()))
}

const ABSENT: Reply = Reply::Value(None);
const DONE: Reply = Reply::Done(Nothing {});

impl RunBuilder {
    /// Requests a transaction across groups; returns its identity.
    fn transacts(&mut self, id: u128, from: u64, conditions: Vec<Condition>, operations: Vec<Operation>) -> TxnId {
        let transaction = Transaction::new(TransferId(id), conditions, operations);
        let txn = transaction.txn(&self.swarm.shape.map);
        self.history.transact(from, txn, &transaction, true);
        txn
    }

    fn answered(&mut self, txn: TxnId, at: u64, outcome: Outcome, replies: Option<Vec<Reply>>) -> &mut RunBuilder {
        self.history
            .answer_transaction(txn, TransactionAnswer { at, outcome, replayed: false, replies, revision: None });
        self
    }

    fn committed(&mut self, id: u128, from: u64, until: u64, operations: Vec<Operation>, replies: Vec<Reply>) -> TxnId {
        let txn = self.transacts(id, from, Vec::new(), operations);
        self.answered(txn, until, COMMITTED, Some(replies));
        txn
    }

    fn queried(&mut self, from: u64, until: u64, operations: Vec<Operation>, replies: Vec<Reply>) -> &mut RunBuilder {
        self.history.queries.push(QueryRecord { operations, replies, invoked: from, completed: until });
        self
    }

    /// Sets the final value of a key on all replicas of its group.
    fn final_value(&mut self, key: &Key, text: &str) -> &mut RunBuilder {
        let group = self.swarm.shape.map.owner_of_key(key);
        for view in self.groups.get_mut(&group).unwrap() {
            view.keys.insert(key.clone(), value(text));
        }
        self
    }
}

/// Asserts that only the `keys` checker fails, with a message that contains `part`.
fn assert_fails(builder: &RunBuilder, part: &str) {
    assert_eq!(builder.failing_checkers(), ["keys"]);
    let message = builder.run_checker(&mut super::super::keys::Keys).unwrap_err();
    assert!(message.contains(part), "{message}");
}

fn assert_passes(builder: &RunBuilder) {
    assert_eq!(builder.run_checker(&mut super::super::keys::Keys), Ok(()));
    assert_eq!(builder.failing_checkers(), Vec::<&str>::new());
}

/// A valid run: two transactions in sequence append two tokens to the first list and one to the second.
fn valid_run() -> RunBuilder {
    let mut builder = RunBuilder::new();
    builder.committed(1, 10, 20, vec![append(0, "aaaaaa"), get(1)], vec![Reply::Length(6), ABSENT]);
    builder.committed(
        2,
        21,
        30,
        vec![append(1, "bbbbbb"), append(0, "cccccc")],
        vec![Reply::Length(6), Reply::Length(12)],
    );
    builder.final_value(&list(0), "aaaaaacccccc").final_value(&list(1), "bbbbbb");
    builder
}

#[test]
fn a_serializable_history_passes_with_unanswered_transactions() {
    let mut builder = valid_run();
    let unknown = builder.transacts(3, 25, Vec::new(), vec![append(0, "dddddd")]);
    builder.queried(31, 40, vec![get(0), get(1)], vec![present("aaaaaacccccc"), present("bbbbbb")]);
    assert_passes(&builder);
    builder.final_value(&list(0), "aaaaaaccccccdddddd");
    assert_passes(&builder);
    builder.history.settle_transaction(50, unknown, COMMITTED);
    assert_passes(&builder);
}

#[test]
fn a_read_that_misses_what_was_answered_before_is_a_cycle() {
    let mut builder = valid_run();
    builder.queried(31, 40, vec![get(0)], vec![present("aaaaaa")]);
    assert_fails(&builder, "no serial order");
}

#[test]
fn a_fractured_read_is_a_cycle() {
    let mut builder = valid_run();
    builder.queried(15, 40, vec![get(0), get(1)], vec![present("aaaaaa"), present("bbbbbb")]);
    assert_fails(&builder, "no serial order");
}

#[test]
fn write_skew_is_a_cycle() {
    let mut builder = RunBuilder::new();
    builder.committed(1, 10, 20, vec![get(1), append(0, "aaaaaa")], vec![ABSENT, Reply::Length(6)]);
    builder.committed(2, 10, 20, vec![get(0), append(1, "bbbbbb")], vec![ABSENT, Reply::Length(6)]);
    builder.final_value(&list(0), "aaaaaa").final_value(&list(1), "bbbbbb");
    assert_fails(&builder, "no serial order");
}

#[test]
fn a_condition_that_held_is_a_read() {
    let mut builder = RunBuilder::new();
    let absent = |place| vec![Condition::Is(KeyCondition { key: list(place), value: None })];
    for (id, place, token) in [(1, 0, "aaaaaa"), (2, 1, "bbbbbb")] {
        let txn = builder.transacts(id, 10, absent(1 - place), vec![append(place, token)]);
        builder.answered(txn, 20, COMMITTED, Some(vec![Reply::Length(6)])).final_value(&list(place), token);
    }
    assert_fails(&builder, "no serial order");
}

#[test]
fn a_phantom_is_a_cycle() {
    let mut builder = RunBuilder::new();
    let (from, to) = key_ranges().range(0, KeyRange::List);
    let scan = || Operation::Scan(Scan { from: from.clone(), to: Some(to.clone()), limit: 9 });
    builder.committed(
        1,
        10,
        20,
        vec![append(0, "aaaaaa"), append(1, "bbbbbb")],
        vec![Reply::Length(6), Reply::Length(6)],
    );
    builder.final_value(&list(0), "aaaaaa").final_value(&list(1), "bbbbbb");
    let row = (list(0), value("aaaaaa").into());
    builder.queried(21, 30, vec![scan()], vec![Reply::Rows(ScanRows { rows: vec![row], next: None })]);
    assert_passes(&builder);
    builder.queried(21, 30, vec![scan()], vec![Reply::Rows(ScanRows::default())]);
    assert_fails(&builder, "no serial order");
}

#[test]
fn invented_rejected_lost_and_duplicated_appends_are_found() {
    let mut builder = valid_run();
    builder.final_value(&list(0), "aaaaaaccccccxxxxxx");
    assert_fails(&builder, "never to be appended");
    let mut builder = valid_run();
    let rejected = builder.transacts(3, 10, Vec::new(), vec![append(1, "dddddd")]);
    builder.answered(rejected, 20, Outcome::Rejected(Reason::Cancelled), None).final_value(&list(1), "bbbbbbdddddd");
    assert_fails(&builder, "what was rejected");
    assert_fails(valid_run().final_value(&list(1), ""), "of 2 tokens");
    assert_fails(valid_run().final_value(&list(0), "aaaaaaccccccaaaaaa"), "twice");
    let mut builder = valid_run();
    builder.transacts(3, 10, Vec::new(), vec![append(0, "eeeeee"), append(1, "dddddd")]);
    builder.final_value(&list(1), "bbbbbbdddddd");
    assert_fails(&builder, "of 2 tokens");
}

#[test]
fn a_read_that_is_no_prefix_is_found_and_an_append_is_where_it_says() {
    let mut builder = valid_run();
    builder.queried(31, 40, vec![get(0)], vec![present("cccccc")]);
    assert_fails(&builder, "never held");
    let mut builder = RunBuilder::new();
    builder.committed(1, 10, 20, vec![append(0, "aaaaaa")], vec![Reply::Length(12)]);
    builder.final_value(&list(0), "aaaaaa");
    assert_fails(&builder, "was not 12 long");
}

#[test]
fn an_operation_does_not_read_what_it_writes_itself() {
    let mut builder = RunBuilder::new();
    builder.committed(1, 10, 20, vec![append(0, "aaaaaa"), get(0)], vec![Reply::Length(6), present("aaaaaa")]);
    builder.final_value(&list(0), "aaaaaa");
    assert_fails(&builder, "what it wrote itself");
}

#[test]
fn retries_of_a_transaction_must_get_the_same_answer() {
    let mut builder = valid_run();
    let txn = builder.committed(3, 10, 20, vec![get(1)], vec![ABSENT]);
    builder.answered(txn, 25, COMMITTED, Some(vec![present("bbbbbb")]));
    assert_fails(&builder, "yielded different things");
    let mut builder = valid_run();
    let txn = builder.committed(3, 10, 20, vec![get(1)], vec![ABSENT]);
    builder.history.settle_transaction(30, txn, Outcome::Rejected(Reason::Cancelled));
    assert_fails(&builder, "in different ways");
    let mut builder = valid_run();
    let txn = builder.committed(3, 10, 20, vec![get(1)], vec![ABSENT]);
    let at = 30;
    let outcome = COMMITTED;
    let replayed = true;
    let replies = None;
    builder.history.answer_transaction(txn, TransactionAnswer { at, outcome, replayed, replies, revision: None });
    assert_fails(&builder, "was forgotten");
}

#[test]
fn a_retried_read_only_transaction_in_one_group_may_see_newer_values() {
    let mut builder = valid_run();
    let transaction = Transaction::new(TransferId(3), Vec::new(), vec![get(1)]);
    let txn = transaction.txn(&builder.swarm.shape.map);
    builder.history.transact(5, txn, &transaction, false);
    builder.answered(txn, 12, COMMITTED, Some(vec![ABSENT])).answered(
        txn,
        40,
        COMMITTED,
        Some(vec![present("bbbbbb")]),
    );
    assert_passes(&builder);
}

#[test]
fn an_impossible_rejection_and_a_missing_one_are_found() {
    let mut builder = valid_run();
    let txn = builder.transacts(3, 10, Vec::new(), vec![append(0, "dddddd")]);
    builder.answered(txn, 20, REFUSED, None);
    assert_fails(&builder, "was not to be rejected so");
    let mut builder = valid_run();
    let key = key_ranges().key(0, KeyRange::Unordered, 0);
    builder.committed(3, 10, 20, vec![Operation::Add(Add { key, delta: 1 })], vec![Reply::Number(1)]);
    assert_fails(&builder, "was to be rejected");
}

#[test]
fn a_condition_that_held_all_the_time_does_not_reject() {
    let is = |text| vec![Condition::Is(KeyCondition { key: list(1), value: Some(value(text)) })];
    let mut builder = valid_run();
    let txn = builder.transacts(3, 31, is("bbbbbb"), vec![append(0, "dddddd")]);
    builder.answered(txn, 40, REFUSED, None);
    assert_fails(&builder, "held all the time");
    let mut builder = valid_run();
    let txn = builder.transacts(3, 29, is("bbbbbb"), vec![append(0, "dddddd")]);
    builder.answered(txn, 40, REFUSED, None);
    assert_passes(&builder);
}

#[test]
fn a_counter_has_what_was_added_to_it() {
    let key = key_ranges().key(0, KeyRange::Counter, 0);
    let add = || vec![Operation::Add(Add { key: key.clone(), delta: 1 })];
    let mut builder = RunBuilder::new();
    builder.committed(1, 10, 20, add(), vec![Reply::Number(1)]);
    builder.transacts(2, 10, Vec::new(), add());
    assert_passes(builder.final_value(&key, "1"));
    assert_passes(builder.final_value(&key, "2"));
    assert_fails(builder.final_value(&key, "3"), "not from 1 to 2");
    builder.committed(3, 30, 40, add(), vec![Reply::Number(1)]);
    assert_fails(builder.final_value(&key, "2"), "twice");
}

fn put_all(key_range: KeyRange, text: &str) -> Vec<Operation> {
    let keys = key_ranges().everywhere(key_range);
    keys.into_iter().map(|key| Operation::Put(Put::new(key, value(text)))).collect()
}

#[test]
fn two_conditional_writes_that_replace_the_same_value_are_found() {
    let keys = key_ranges().everywhere(KeyRange::Chain);
    let is = |text: Option<&str>| vec![Condition::Is(KeyCondition { key: keys[1].clone(), value: text.map(value) })];
    let mut builder = RunBuilder::new();
    let first = builder.transacts(1, 10, is(None), put_all(KeyRange::Chain, "first."));
    let second = builder.transacts(2, 20, is(Some("first.")), put_all(KeyRange::Chain, "second"));
    builder.answered(first, 15, COMMITTED, Some(vec![DONE, DONE])).answered(
        second,
        25,
        COMMITTED,
        Some(vec![DONE, DONE]),
    );
    for key in &keys {
        builder.final_value(key, "second");
    }
    assert_passes(&builder);
    let third = builder.transacts(3, 20, is(Some("first.")), put_all(KeyRange::Chain, "third."));
    assert_passes(&builder);
    builder.answered(third, 25, COMMITTED, Some(vec![DONE, DONE]));
    assert_fails(&builder, "not part of the chain");
}

#[test]
fn what_is_written_together_is_seen_together() {
    let keys = key_ranges().everywhere(KeyRange::Broadcast);
    let mut builder = RunBuilder::new();
    builder.committed(1, 10, 20, put_all(KeyRange::Broadcast, "first."), vec![DONE, DONE]);
    for key in &keys {
        builder.final_value(key, "first.");
    }
    assert_passes(&builder);
    let get = keys.iter().cloned().map(Operation::Get).collect();
    builder.queried(11, 30, get, vec![present("first."), ABSENT]);
    assert_fails(&builder, "a mixture");
    let mut builder = RunBuilder::new();
    builder.committed(1, 10, 20, put_all(KeyRange::Broadcast, "first."), vec![DONE, DONE]);
    assert_fails(builder.final_value(&keys[0], "first."), "at the end: a mixture");
}

#[test]
fn a_broken_ring_and_a_swap_that_loses_a_value_are_found() {
    let ring = key_ranges().spread(KeyRange::Ring, RING_KEYS);
    let mut builder = RunBuilder::new();
    for (number, key) in ring.iter().enumerate() {
        builder.final_value(key, &((number + 1) % RING_KEYS).to_string());
    }
    assert_passes(&builder);
    builder.final_value(&ring[0], "3");
    assert_fails(&builder, "the ring is broken");
    let keys = key_ranges().spread(KeyRange::Swapped, SWAP_KEYS);
    let mut builder = RunBuilder::new();
    for (number, key) in keys.iter().enumerate() {
        builder.final_value(key, &number.to_string());
    }
    let swap = Swap { left: keys[0].clone(), right: keys[1].clone() };
    let swapped = SwappedValues { left: Some(value("1")), right: Some(value("0")) };
    builder.committed(1, 10, 20, vec![Operation::Swap(swap)], vec![Reply::Swapped(swapped)]);
    assert_passes(&builder);
    assert_fails(builder.final_value(&keys[0], "1"), "lost or doubled");
}
