//! Tests property 5 for keys, with one invalid history for each rule.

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

/// A list of the first group, and one of the second.
fn list(place: usize) -> Key {
    key_ranges().key(place, KeyRange::List, 0)
}

fn value(text: &str) -> Value {
    Value::new(text.as_bytes().to_vec()).unwrap()
}

fn append(place: usize, token: &str) -> Operation {
    Operation::Append(Put { key: list(place), value: value(token) })
}

fn get(place: usize) -> Operation {
    Operation::Get(list(place))
}

fn held(text: &str) -> Reply {
    Reply::Value(Some(value(text)))
}

const NOTHING: Reply = Reply::Value(None);
const DONE: Reply = Reply::Done(Nothing {});

impl RunBuilder {
    /// Requests a transaction across groups; returns its identity.
    fn transacts(&mut self, id: u128, from: u64, conditions: Vec<Condition>, operations: Vec<Operation>) -> TxnId {
        let transaction = Transaction::new(TransferId(id), conditions, operations);
        let txn = transaction.txn(&self.swarm.shape.map);
        self.history.transact(from, txn, &transaction, true);
        txn
    }

    fn told(&mut self, txn: TxnId, at: u64, outcome: Outcome, replies: Option<Vec<Reply>>) -> &mut RunBuilder {
        self.history.answer_transaction(txn, TransactionAnswer { at, outcome, replayed: false, replies });
        self
    }

    /// Adds a committed transaction.
    fn did(&mut self, id: u128, from: u64, until: u64, operations: Vec<Operation>, replies: Vec<Reply>) -> TxnId {
        let txn = self.transacts(id, from, Vec::new(), operations);
        self.told(txn, until, COMMITTED, Some(replies));
        txn
    }

    fn asks(&mut self, from: u64, until: u64, operations: Vec<Operation>, replies: Vec<Reply>) -> &mut RunBuilder {
        self.history.queries.push(QueryRecord { operations, replies, invoked: from, completed: until });
        self
    }

    /// Sets the final value of a key on all replicas of its group.
    fn holds(&mut self, key: &Key, text: &str) -> &mut RunBuilder {
        let group = self.swarm.shape.map.owner_of_key(key);
        for view in self.groups.get_mut(&group).unwrap() {
            view.keys.insert(key.clone(), value(text));
        }
        self
    }
}

fn fails(builder: &RunBuilder, part: &str) {
    assert_eq!(builder.failing_checkers(), ["keys"]);
    let said = builder.run_checker(&mut super::super::keys::Keys).unwrap_err();
    assert!(said.contains(part), "{said}");
}

fn passes(builder: &RunBuilder) {
    assert_eq!(builder.run_checker(&mut super::super::keys::Keys), Ok(()));
    assert_eq!(builder.failing_checkers(), Vec::<&str>::new());
}

/// Two lists with two appends each, in the same order everywhere.
fn good() -> RunBuilder {
    let mut builder = RunBuilder::new();
    builder.did(1, 10, 20, vec![append(0, "aaaaaa"), get(1)], vec![Reply::Length(6), NOTHING]);
    builder.did(2, 21, 30, vec![append(1, "bbbbbb"), append(0, "cccccc")], vec![Reply::Length(6), Reply::Length(12)]);
    builder.holds(&list(0), "aaaaaacccccc").holds(&list(1), "bbbbbb");
    builder
}

#[test]
fn what_has_a_serial_order_passes_answered_or_not() {
    let mut builder = good();
    let unknown = builder.transacts(3, 25, Vec::new(), vec![append(0, "dddddd")]);
    builder.asks(31, 40, vec![get(0), get(1)], vec![held("aaaaaacccccc"), held("bbbbbb")]);
    passes(&builder);
    builder.holds(&list(0), "aaaaaaccccccdddddd");
    passes(&builder);
    builder.history.settle_transaction(50, unknown, COMMITTED);
    passes(&builder);
}

#[test]
fn a_read_that_misses_what_was_answered_before_is_a_cycle() {
    let mut builder = good();
    builder.asks(31, 40, vec![get(0)], vec![held("aaaaaa")]);
    fails(&builder, "no serial order");
}

#[test]
fn a_fractured_read_is_a_cycle() {
    let mut builder = good();
    builder.asks(15, 40, vec![get(0), get(1)], vec![held("aaaaaa"), held("bbbbbb")]);
    fails(&builder, "no serial order");
}

#[test]
fn write_skew_is_a_cycle() {
    let mut builder = RunBuilder::new();
    builder.did(1, 10, 20, vec![get(1), append(0, "aaaaaa")], vec![NOTHING, Reply::Length(6)]);
    builder.did(2, 10, 20, vec![get(0), append(1, "bbbbbb")], vec![NOTHING, Reply::Length(6)]);
    builder.holds(&list(0), "aaaaaa").holds(&list(1), "bbbbbb");
    fails(&builder, "no serial order");
}

#[test]
fn a_condition_that_held_is_a_read() {
    let mut builder = RunBuilder::new();
    let absent = |place| vec![Condition::Is(KeyCondition { key: list(place), value: None })];
    for (id, place, token) in [(1, 0, "aaaaaa"), (2, 1, "bbbbbb")] {
        let txn = builder.transacts(id, 10, absent(1 - place), vec![append(place, token)]);
        builder.told(txn, 20, COMMITTED, Some(vec![Reply::Length(6)])).holds(&list(place), token);
    }
    fails(&builder, "no serial order");
}

#[test]
fn a_phantom_is_a_cycle() {
    let mut builder = RunBuilder::new();
    let (from, to) = key_ranges().range(0, KeyRange::List);
    let scan = || Operation::Scan(Scan { from: from.clone(), to: Some(to.clone()), limit: 9 });
    builder.did(1, 10, 20, vec![append(0, "aaaaaa"), append(1, "bbbbbb")], vec![Reply::Length(6), Reply::Length(6)]);
    builder.holds(&list(0), "aaaaaa").holds(&list(1), "bbbbbb");
    let row = (list(0), value("aaaaaa"));
    builder.asks(21, 30, vec![scan()], vec![Reply::Rows(ScanRows { rows: vec![row], next: None })]);
    passes(&builder);
    builder.asks(21, 30, vec![scan()], vec![Reply::Rows(ScanRows::default())]);
    fails(&builder, "no serial order");
}

#[test]
fn tokens_that_nobody_meant_or_that_were_rejected_lost_or_doubled_are_found() {
    let mut builder = good();
    builder.holds(&list(0), "aaaaaaccccccxxxxxx");
    fails(&builder, "never to be appended");
    let mut builder = good();
    let rejected = builder.transacts(3, 10, Vec::new(), vec![append(1, "dddddd")]);
    builder.told(rejected, 20, Outcome::Rejected(Reason::Cancelled), None).holds(&list(1), "bbbbbbdddddd");
    fails(&builder, "what was rejected");
    fails(good().holds(&list(1), ""), "of 2 tokens");
    fails(good().holds(&list(0), "aaaaaaccccccaaaaaa"), "twice");
    let mut builder = good();
    builder.transacts(3, 10, Vec::new(), vec![append(0, "eeeeee"), append(1, "dddddd")]);
    builder.holds(&list(1), "bbbbbbdddddd");
    fails(&builder, "of 2 tokens");
}

#[test]
fn a_read_that_is_no_prefix_is_found_and_an_append_is_where_it_says() {
    let mut builder = good();
    builder.asks(31, 40, vec![get(0)], vec![held("cccccc")]);
    fails(&builder, "never held");
    let mut builder = RunBuilder::new();
    builder.did(1, 10, 20, vec![append(0, "aaaaaa")], vec![Reply::Length(12)]);
    builder.holds(&list(0), "aaaaaa");
    fails(&builder, "was not 12 long");
}

#[test]
fn an_operation_does_not_read_what_it_writes_itself() {
    let mut builder = RunBuilder::new();
    builder.did(1, 10, 20, vec![append(0, "aaaaaa"), get(0)], vec![Reply::Length(6), held("aaaaaa")]);
    builder.holds(&list(0), "aaaaaa");
    fails(&builder, "what it wrote itself");
}

#[test]
fn answers_to_copies_say_the_same() {
    let mut builder = good();
    let txn = builder.did(3, 10, 20, vec![get(1)], vec![NOTHING]);
    builder.told(txn, 25, COMMITTED, Some(vec![held("bbbbbb")]));
    fails(&builder, "yielded different things");
    let mut builder = good();
    let txn = builder.did(3, 10, 20, vec![get(1)], vec![NOTHING]);
    builder.history.settle_transaction(30, txn, Outcome::Rejected(Reason::Cancelled));
    fails(&builder, "in different ways");
    let mut builder = good();
    let txn = builder.did(3, 10, 20, vec![get(1)], vec![NOTHING]);
    let at = 30;
    let outcome = COMMITTED;
    let replayed = true;
    let replies = None;
    builder.history.answer_transaction(txn, TransactionAnswer { at, outcome, replayed, replies });
    fails(&builder, "was forgotten");
}

#[test]
fn what_only_reads_in_one_group_is_read_anew_for_everyone_who_asks() {
    let mut builder = good();
    let transaction = Transaction::new(TransferId(3), Vec::new(), vec![get(1)]);
    let txn = transaction.txn(&builder.swarm.shape.map);
    builder.history.transact(5, txn, &transaction, false);
    builder.told(txn, 12, COMMITTED, Some(vec![NOTHING])).told(txn, 40, COMMITTED, Some(vec![held("bbbbbb")]));
    passes(&builder);
}

#[test]
fn a_rejection_has_a_reason_that_can_be() {
    let mut builder = good();
    let txn = builder.transacts(3, 10, Vec::new(), vec![append(0, "dddddd")]);
    builder.told(txn, 20, REFUSED, None);
    fails(&builder, "was not to be rejected so");
    let mut builder = good();
    let key = key_ranges().key(0, KeyRange::Unordered, 0);
    builder.did(3, 10, 20, vec![Operation::Add(Add { key, delta: 1 })], vec![Reply::Number(1)]);
    fails(&builder, "was to be rejected");
}

#[test]
fn a_condition_that_held_all_the_time_does_not_reject() {
    let is = |text| vec![Condition::Is(KeyCondition { key: list(1), value: Some(value(text)) })];
    let mut builder = good();
    let txn = builder.transacts(3, 31, is("bbbbbb"), vec![append(0, "dddddd")]);
    builder.told(txn, 40, REFUSED, None);
    fails(&builder, "held all the time");
    let mut builder = good();
    let txn = builder.transacts(3, 29, is("bbbbbb"), vec![append(0, "dddddd")]);
    builder.told(txn, 40, REFUSED, None);
    passes(&builder);
}

#[test]
fn a_counter_has_what_was_added_to_it() {
    let key = key_ranges().key(0, KeyRange::Counter, 0);
    let add = || vec![Operation::Add(Add { key: key.clone(), delta: 1 })];
    let mut builder = RunBuilder::new();
    builder.did(1, 10, 20, add(), vec![Reply::Number(1)]);
    builder.transacts(2, 10, Vec::new(), add());
    passes(builder.holds(&key, "1"));
    passes(builder.holds(&key, "2"));
    fails(builder.holds(&key, "3"), "not from 1 to 2");
    builder.did(3, 30, 40, add(), vec![Reply::Number(1)]);
    fails(builder.holds(&key, "2"), "twice");
}

fn put_all(key_range: KeyRange, text: &str) -> Vec<Operation> {
    let keys = key_ranges().everywhere(key_range);
    keys.into_iter().map(|key| Operation::Put(Put { key, value: value(text) })).collect()
}

#[test]
fn one_value_takes_the_place_of_another_once() {
    let keys = key_ranges().everywhere(KeyRange::Chain);
    let is = |text: Option<&str>| vec![Condition::Is(KeyCondition { key: keys[1].clone(), value: text.map(value) })];
    let mut builder = RunBuilder::new();
    let first = builder.transacts(1, 10, is(None), put_all(KeyRange::Chain, "first."));
    let second = builder.transacts(2, 20, is(Some("first.")), put_all(KeyRange::Chain, "second"));
    builder.told(first, 15, COMMITTED, Some(vec![DONE, DONE])).told(second, 25, COMMITTED, Some(vec![DONE, DONE]));
    for key in &keys {
        builder.holds(key, "second");
    }
    passes(&builder);
    let third = builder.transacts(3, 20, is(Some("first.")), put_all(KeyRange::Chain, "third."));
    passes(&builder);
    builder.told(third, 25, COMMITTED, Some(vec![DONE, DONE]));
    fails(&builder, "not part of the chain");
}

#[test]
fn what_is_written_together_is_seen_together() {
    let keys = key_ranges().everywhere(KeyRange::Broadcast);
    let mut builder = RunBuilder::new();
    builder.did(1, 10, 20, put_all(KeyRange::Broadcast, "first."), vec![DONE, DONE]);
    for key in &keys {
        builder.holds(key, "first.");
    }
    passes(&builder);
    let get = keys.iter().cloned().map(Operation::Get).collect();
    builder.asks(11, 30, get, vec![held("first."), NOTHING]);
    fails(&builder, "a mixture");
    let mut builder = RunBuilder::new();
    builder.did(1, 10, 20, put_all(KeyRange::Broadcast, "first."), vec![DONE, DONE]);
    fails(builder.holds(&keys[0], "first."), "at the end: a mixture");
}

#[test]
fn a_ring_is_one_ring_and_numbers_that_are_exchanged_stay() {
    let ring = key_ranges().spread(KeyRange::Ring, RING_KEYS);
    let mut builder = RunBuilder::new();
    for (number, key) in ring.iter().enumerate() {
        builder.holds(key, &((number + 1) % RING_KEYS).to_string());
    }
    passes(&builder);
    builder.holds(&ring[0], "3");
    fails(&builder, "the ring is broken");
    let role_slots = key_ranges().spread(KeyRange::Swapped, SWAP_KEYS);
    let mut builder = RunBuilder::new();
    for (number, key) in role_slots.iter().enumerate() {
        builder.holds(key, &number.to_string());
    }
    let swap = Swap { left: role_slots[0].clone(), right: role_slots[1].clone() };
    let swapped = SwappedValues { left: Some(value("1")), right: Some(value("0")) };
    builder.did(1, 10, 20, vec![Operation::Swap(swap)], vec![Reply::Swapped(swapped)]);
    passes(&builder);
    fails(builder.holds(&role_slots[0], "1"), "lost or doubled");
}
