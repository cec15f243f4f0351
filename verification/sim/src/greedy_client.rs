//! A client that pushes every limit at once: frames, operations, keys, values, replies and deadlines of the maximum
//! size, and small requests that cost much. It has keys of its own, and never waits for a response. The test is that
//! all frames and all work stay within their bounds, and that the other clients notice nothing.

use drachma_protocol::ids::{Epoch, GroupId, TransferId};
use drachma_protocol::message::client::{Call, QueryCall, Request};
use drachma_protocol::message::command::{ClientCommand, CommandKind};
use drachma_protocol::model::{
    Add, Condition, KEY_LIMIT, Key, KeyCondition, OPERATIONS_LIMIT, Operation, Put, Scan, Transaction, VALUE_LIMIT,
    Value,
};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::rng::Rng;
use drachma_protocol::time::Span;
use drachma_protocol::wire::codec::{Encode, to_vec};
use drachma_protocol::wire::frame::{HEADER, LIMIT_CLIENT};

use crate::draw::{between, pick};

/// The number of its turns in a run. Few, because each may put megabytes into every log.
const TURNS: u64 = 10;
const NEVER: Span = Span(u64::MAX);

/// A client whose requests are as large and as costly as the limits allow.
pub struct GreedyClient {
    rng: Rng,
    turns: u64,
    last_correlation: u64,
    /// Whether it has sent a frame of the maximum size, which it does once.
    has_filled: bool,
}

/// A key of the maximum length. No other client uses these parts.
fn key(part: usize) -> Key {
    Key::new(format!("{:x<KEY_LIMIT$}", format!("greedy{part}/"))).expect("it has the maximum length")
}

/// The first key of the first part. It never has a value.
fn short() -> Key {
    Key::new(key(0).part().to_vec()).expect("a part is a key")
}

fn put(part: usize, bytes: usize) -> Put {
    Put::new(key(part), Value::new(vec![b'v'; bytes]).expect("it has at most the maximum length"))
}

/// The most scans that a transaction may have beside one other operation. Each returns only the key at which to
/// continue.
fn scans() -> Vec<Operation> {
    vec![Operation::Scan(Scan { from: short(), to: None, limit: 0 }); OPERATIONS_LIMIT - 1]
}

fn command(kind: CommandKind, count: usize, body: &impl Encode) -> Call {
    let count = count as u32;
    let body = to_vec(body).into();
    Call::Command(ClientCommand { kind, deadline: NEVER, epoch: Epoch(1), count, body })
}

impl GreedyClient {
    /// A client that has sent nothing yet.
    pub fn new(rng: Rng) -> GreedyClient {
        GreedyClient { rng, turns: 0, last_correlation: 0, has_filled: false }
    }

    /// The time until its next turn, in microseconds; `None` after the last.
    pub fn pause(&mut self) -> Option<u64> {
        (self.turns < TURNS).then(|| between(&mut self.rng, 1_000, 8_000_000))
    }

    /// The group that has its first key, and the requests of a turn with their correlation ids.
    pub fn next_requests(&mut self, map: &ShardMap) -> (GroupId, Vec<(u64, Request)>) {
        self.turns += 1;
        let group = map.owner_of_key(&key(0));
        // A key in another group, if there is one.
        let far = (1..100).find(|part| map.owner_of_key(&key(*part)) != group);
        // In every turn, because any request may be lost or denied.
        let stored = self.transaction(vec![Operation::Put(put(0, VALUE_LIMIT))]);
        let mut calls = vec![command(CommandKind::Transaction, 1, &stored)];
        let kind = if far.is_some() { CommandKind::TransactionAcross } else { CommandKind::Transaction };
        let far = Operation::Get(key(far.unwrap_or(0)));
        match self.rng.below(6) {
            0 => calls.push(self.batch(8, &scans())),
            1 => {
                let rejected = [Operation::Append(put(0, 0)), Operation::Add(Add { key: key(0), delta: 1 })];
                calls.push(self.batch(200, &rejected));
            }
            2 => {
                calls.extend((0..2).map(|_| command(kind, 1, &self.transaction([scans(), vec![far.clone()]].concat()))))
            }
            3 => calls.push(self.batch(40, &vec![Operation::Delete(short()); OPERATIONS_LIMIT])),
            4 if !std::mem::replace(&mut self.has_filled, true) => calls.push(self.full_frame(group, kind, far)),
            _ => {
                let operations = pick(&mut self.rng, &[7, 8, OPERATIONS_LIMIT]);
                let operations = vec![Operation::Get(key(0)); operations];
                let confirmed = self.rng.chance(50);
                calls.push(Call::Query(QueryCall { operations, confirmed, deadline: NEVER, epoch: Epoch(1) }));
            }
        }
        let first = self.last_correlation + 1;
        self.last_correlation += calls.len() as u64;
        (group, (first..).zip(calls.into_iter().map(|call| Request { group, call })).collect())
    }

    fn transaction(&mut self, operations: Vec<Operation>) -> Transaction {
        Transaction::new(TransferId(self.rng.next_u128()), Vec::new(), operations)
    }

    fn batch(&mut self, count: usize, operations: &[Operation]) -> Call {
        let batch: Vec<Transaction> = (0..count).map(|_| self.transaction(operations.to_vec())).collect();
        command(CommandKind::TransactionsAtOnce, count, &batch)
    }

    /// A transaction that fills a frame to its last byte. Its condition fails, so the state stays small.
    fn full_frame(&mut self, group: GroupId, kind: CommandKind, far: Operation) -> Call {
        let conditions = vec![Condition::Is(KeyCondition { key: key(0), value: Some(Value::from(0)) })];
        let operations = [vec![far], vec![Operation::Put(put(0, VALUE_LIMIT)); 15]].concat();
        let transaction = Transaction { conditions, ..self.transaction(operations) };
        let with = |bytes| {
            let mut transaction = transaction.clone();
            transaction.operations.push(Operation::Put(put(0, bytes)));
            command(kind, 1, &transaction)
        };
        let half = VALUE_LIMIT / 2;
        with(half + LIMIT_CLIENT - HEADER - Request { group, call: with(half) }.encoded_len())
    }
}
