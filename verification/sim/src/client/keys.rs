//! Transactions and queries over keys.
//!
//! Clients do not plan ahead: a client remembers the last value that it has seen of each key, and uses it as the
//! condition of its next operation.

use drachma_protocol::ids::{AccountId, GroupId, ShardId, Slot, TransferId, TxnId};
use drachma_protocol::message::client::{Call, QueryCall, TransactionDone, TransactionsDone, VersionedReply};
use drachma_protocol::message::command::CommandKind;
use drachma_protocol::model::{
    Add, Condition, Key, KeyCondition, Operation, Outcome, Put, Reply, Scan, Swap, Transaction, TransferResult, Value,
};
use drachma_protocol::time::Span;
use drachma_protocol::wire::codec::{Nothing, to_vec};

use super::exchange::{JobPart, RequestBody};
use super::jobs::PartResult;
use super::key_ranges::{COUNTERS, KeyRange, LISTS, RING_KEYS, SWAP_KEYS, TOKEN_BYTES, UNORDERED_KEYS};
use super::names::maybe_named;
use super::owners::{DRAWS, by_key};
use super::{Client, batching, hostile};
use crate::draw::{between, pick};
use crate::history::{History, InvalidRequestRecord, QueryRecord, TransactionAnswer};

/// How long the same lists are in use, in microseconds. Limited, so that they stay short, and new keys are written
/// again and again.
const LIST_LIFETIME: u64 = 4_000_000;
/// The number of the first list that is only written by attempts at write skew.
const FIRST_WRITE_SKEW_LIST: u64 = 5000;
/// Maximum number of confirmations of a query across groups before it takes locks.
const CONFIRMATIONS: u32 = 3;
/// How many of its latest transactions a client may repeat.
const RECENT: u64 = 40;
/// Maximum number of rows in a scan: more than exist.
const ROWS: u32 = 1000;

/// A read of data in several groups.
#[derive(Debug)]
pub(super) struct MultiGroupRead {
    operations: Vec<Operation>,
    // Whether the current round asks one group only.
    alone: bool,
    found: Vec<Option<VersionedReply>>,
    before: Option<Vec<VersionedReply>>,
    // The first round is not confirmed if there are several groups.
    round: u32,
    open_parts: usize,
    in_doubt: bool,
    failed: bool,
    moved: bool,
    invoked: u64,
}

fn get(keys: Vec<Key>) -> Vec<Operation> {
    keys.into_iter().map(Operation::Get).collect()
}

impl Client {
    /// Performs a random operation over keys.
    pub(super) fn key_operation(&mut self, now: u64, history: &mut History) {
        match self.rng.below(100) {
            0..42 => self.list_transaction(now, history),
            42..46 => self.attempt_write_skew(now, history),
            46..54 => self.replace_chain(now, history),
            54..60 => self.write_broadcast(now, history),
            60..68 => self.rewire(now, history),
            68..75 => self.swap_values(now, history),
            75..92 => self.read_keys(now, history),
            92..95 => self.write_unordered(now, history),
            95..97 => self.resend_recent(now, history),
            97 => self.rival_transaction(now, history),
            _ => self.invalid_transaction(now, history),
        }
    }

    pub(super) fn token(&mut self) -> Value {
        Value::new(self.rng.next_u64().to_be_bytes()[..TOKEN_BYTES].to_vec()).expect("a token is short")
    }

    /// Chooses one of the groups for this operation.
    fn pick_part(&mut self, indexes: &[usize]) -> usize {
        pick(&mut self.rng, indexes)
    }

    /// Draws the indexes of the key parts, and so the groups, that an operation may use.
    pub(super) fn draw_parts(&mut self) -> Vec<usize> {
        let all = self.key_ranges.parts.len();
        let most = if self.rng.chance(self.options.keys_across) { 3 } else { 1 };
        let first = self.rng.below(all as u64) as usize;
        (0..between(&mut self.rng, 1, most) as usize).map(|step| (first + step) % all).collect()
    }

    fn list(&mut self, now: u64, indexes: &[usize]) -> Key {
        let index = self.pick_part(indexes);
        let number = now / LIST_LIFETIME * LISTS + self.rng.below(self.options.lists.min(LISTS));
        self.key_ranges.key(index, KeyRange::List, number)
    }

    /// Appends to lists and reads them, as Elle does, and combines this with counters, accounts, conditions and scans.
    fn list_transaction(&mut self, now: u64, history: &mut History) {
        let indexes = self.draw_parts();
        let mut conditions = Vec::new();
        let mut operations = Vec::new();
        for _ in 0..between(&mut self.rng, 1, 4) {
            let key = self.list(now, &indexes);
            operations.push(match self.rng.below(20) {
                0..10 => Operation::Append(Put::new(key, self.token())),
                10..16 => Operation::Get(key),
                16..18 => self.scan(&indexes),
                18 => Operation::Read(self.transfers.account()),
                _ => self.increment(&indexes),
            });
        }
        if self.rng.chance(15) {
            let key = self.list(now, &indexes);
            conditions.push(match self.known_values.get(&key).cloned() {
                Some(value) if self.rng.chance(80) => Condition::Is(KeyCondition { key, value }),
                _ => Condition::IsNot(KeyCondition { key, value: Some(Value::from(0)) }),
            });
        }
        // At most one addition per counter, so that its value belongs to one transaction.
        let mut counted = Vec::new();
        operations.retain(|operation| match operation {
            Operation::Add(add) if counted.contains(&add.key) => false,
            Operation::Add(add) => {
                counted.push(add.key.clone());
                true
            }
            _ => true,
        });
        self.transact(now, conditions, operations, history);
    }

    fn scan(&mut self, indexes: &[usize]) -> Operation {
        let index = self.pick_part(indexes);
        let (from, to) = self.key_ranges.range(index, KeyRange::List);
        let to = if self.rng.chance(80) { Some(to) } else { None };
        Operation::Scan(Scan { from, to, limit: ROWS })
    }

    fn increment(&mut self, indexes: &[usize]) -> Operation {
        let index = self.pick_part(indexes);
        let number = self.rng.below(COUNTERS);
        Operation::Add(Add { key: self.key_ranges.key(index, KeyRange::Counter, number), delta: 1 })
    }

    /// Sends two concurrent transactions, each of which appends to one list on condition that the other one is
    /// unchanged. At most one of them may commit; both would be write skew.
    fn attempt_write_skew(&mut self, now: u64, history: &mut History) {
        let index = self.rng.below(self.key_ranges.parts.len() as u64) as usize;
        let list = |index| self.key_ranges.key(index, KeyRange::List, FIRST_WRITE_SKEW_LIST + now / LIST_LIFETIME);
        let keys = [list(index), list(index + 1)];
        let Some(seen) = self.seen(&keys) else { return self.query(now, get(keys.to_vec()), history) };
        for (unchanged, changed) in [(0, 1), (1, 0)] {
            let key = keys[unchanged].clone();
            let value = seen[unchanged].clone();
            let append = Put::new(keys[changed].clone(), self.token());
            self.transact(
                now,
                vec![Condition::Is(KeyCondition { key, value })],
                vec![Operation::Append(append)],
                history,
            );
        }
        // At least one of them has changed.
        for key in &keys {
            self.known_values.remove(key);
        }
    }

    /// Writes a new value in all groups, on condition of a known one.
    fn replace_chain(&mut self, now: u64, history: &mut History) {
        let keys = self.key_ranges.everywhere(KeyRange::Chain);
        let Some(known) = keys.iter().find_map(|key| self.known_values.get(key).cloned()) else {
            return self.query(now, get(keys), history);
        };
        let index = self.rng.below(keys.len() as u64) as usize;
        let condition = Condition::Is(KeyCondition { key: keys[index].clone(), value: known });
        let value = self.token();
        let operations = keys.into_iter().map(|key| Operation::Put(Put::new(key, value.clone()))).collect();
        self.transact(now, vec![condition], operations, history);
    }

    /// Writes a new value in all groups, or exchanges the values of two of them.
    fn write_broadcast(&mut self, now: u64, history: &mut History) {
        let key_range = if self.rng.chance(30) { KeyRange::Chain } else { KeyRange::Broadcast };
        let keys = self.key_ranges.everywhere(key_range);
        if keys.len() > 1 && (key_range == KeyRange::Chain || self.rng.chance(50)) {
            let left = self.rng.below(keys.len() as u64) as usize;
            let right = (left + 1) % keys.len();
            let swap = Swap { left: keys[left].clone(), right: keys[right].clone() };
            return self.transact(now, Vec::new(), vec![Operation::Swap(swap)], history);
        }
        let value = self.token();
        let put = |key: Key| Operation::Put(Put::new(key, value.clone()));
        let operations = self.key_ranges.everywhere(KeyRange::Broadcast).into_iter().map(put).collect();
        self.transact(now, Vec::new(), operations, history);
    }

    /// The last seen values of these keys; `None` if any was never seen.
    fn seen(&self, keys: &[Key]) -> Option<Vec<Option<Value>>> {
        keys.iter().map(|key| self.known_values.get(key).cloned()).collect()
    }

    /// Removes the successor of a key from the ring and inserts it after the next one, on condition of all three
    /// values.
    fn rewire(&mut self, now: u64, history: &mut History) {
        let keys = self.key_ranges.spread(KeyRange::Ring, RING_KEYS);
        let Some(seen) = self.seen(&keys) else { return self.query(now, get(keys), history) };
        if seen.iter().any(Option::is_none) {
            return self.initialize_keys(now, &keys, |number| (number + 1) % RING_KEYS, history);
        }
        let next = |of: usize| seen[of].as_ref().and_then(Value::number).map_or(0, |next| next as usize % RING_KEYS);
        let first = self.rng.below(RING_KEYS as u64) as usize;
        let second = next(first);
        let third = next(second);
        let is = |of: usize| Condition::Is(KeyCondition { key: keys[of].clone(), value: seen[of].clone() });
        let put = |of: usize, to: usize| Operation::Put(Put::new(keys[of].clone(), Value::from(to as i64)));
        let conditions = [first, second, third].map(is).to_vec();
        let operations = vec![put(first, third), put(second, next(third)), put(third, second)];
        self.transact(now, conditions, operations, history);
    }

    /// Swaps the values of two keys, which must keep the set of all values unchanged.
    fn swap_values(&mut self, now: u64, history: &mut History) {
        let keys = self.key_ranges.spread(KeyRange::Swapped, SWAP_KEYS);
        let Some(seen) = self.seen(&keys) else { return self.query(now, get(keys), history) };
        if seen.iter().any(Option::is_none) {
            return self.initialize_keys(now, &keys, |number| number, history);
        }
        let left = self.rng.below(SWAP_KEYS as u64) as usize;
        let right = (left + between(&mut self.rng, 1, SWAP_KEYS as u64 - 1) as usize) % SWAP_KEYS;
        let mut operations = vec![Operation::Swap(Swap { left: keys[left].clone(), right: keys[right].clone() })];
        if self.rng.chance(30) {
            let other = self.rng.below(SWAP_KEYS as u64) as usize;
            operations.push(Operation::Get(keys[other].clone()));
        }
        self.transact(now, Vec::new(), operations, history);
    }

    /// Sets several keys, if none of them exists.
    fn initialize_keys(&mut self, now: u64, keys: &[Key], value: impl Fn(usize) -> usize, history: &mut History) {
        let absent = |key: &Key| Condition::Is(KeyCondition { key: key.clone(), value: None });
        let put =
            |(number, key): (usize, &Key)| Operation::Put(Put::new(key.clone(), Value::from(value(number) as i64)));
        // The known values may be outdated, so forget them.
        for key in keys {
            self.known_values.remove(key);
        }
        let operations = keys.iter().enumerate().map(put).collect();
        self.transact(now, keys.iter().map(absent).collect(), operations, history);
    }

    fn read_keys(&mut self, now: u64, history: &mut History) {
        let indexes = self.draw_parts();
        let mut operations = match self.rng.below(8) {
            0 => get(self.key_ranges.spread(KeyRange::Ring, RING_KEYS)),
            1 => get(self.key_ranges.spread(KeyRange::Swapped, SWAP_KEYS)),
            2 => get(self.key_ranges.everywhere(KeyRange::Chain)),
            3 => get([KeyRange::Chain, KeyRange::Broadcast]
                .map(|key_range| self.key_ranges.everywhere(key_range))
                .concat()),
            _ => Vec::new(),
        };
        if operations.is_empty() || self.rng.chance(20) {
            for _ in 0..between(&mut self.rng, 1, 4) {
                operations.push(match self.rng.below(8) {
                    0..4 => Operation::Get(self.list(now, &indexes)),
                    4..6 => self.scan(&indexes),
                    6 => Operation::Read(self.transfers.account()),
                    _ => {
                        let index = self.pick_part(&indexes);
                        Operation::Get(self.key_ranges.key(index, KeyRange::Counter, self.rng.below(COUNTERS)))
                    }
                });
            }
        }
        if self.rng.chance(30) {
            return self.transact(now, Vec::new(), operations, history);
        }
        self.query(now, operations, history);
    }

    /// Writes and deletes keys without any order, and sends operations that must fail.
    fn write_unordered(&mut self, now: u64, history: &mut History) {
        let indexes = self.draw_parts();
        let index = self.pick_part(&indexes);
        let number = self.rng.below(UNORDERED_KEYS);
        let key = self.key_ranges.key(index, KeyRange::Unordered, number);
        let put = Operation::Put(Put::new(key.clone(), self.token()));
        let other = self.list(now, &indexes);
        let beside = Operation::Append(Put::new(other, self.token()));
        let operations = match self.rng.below(10) {
            0..4 => vec![put, Operation::Get(key)],
            4..7 => vec![Operation::Delete(key), beside],
            7..9 => vec![beside, put, Operation::Add(Add { key, delta: 1 })],
            _ => {
                let large = Value::new(vec![b'x'; drachma_protocol::model::VALUE_LIMIT]);
                let value = large.expect("a value may have so many bytes");
                let append = Operation::Append(Put::new(key.clone(), Value::from(1)));
                vec![beside, Operation::Put(Put::new(key, value)), append]
            }
        };
        self.transact(now, Vec::new(), operations, history);
    }

    /// Writes or deletes a key in `shard`, if it has one. If `account` is given, the key may be anywhere: the
    /// transaction first reads that account, so its id and replies are stored in the account's shard.
    pub(super) fn change_key_in(
        &mut self,
        now: u64,
        shard: ShardId,
        account: Option<AccountId>,
        history: &mut History,
    ) {
        let mut keys = self.key_ranges.everywhere(KeyRange::Unordered).into_iter();
        let Some(key) = keys.find(|key| account.is_some() || self.map.shard_of_key(key) == shard) else { return };
        let operation =
            if self.rng.chance(50) { Operation::Delete(key) } else { Operation::Put(Put::new(key, self.token())) };
        self.transact(now, Vec::new(), account.map(Operation::Read).into_iter().chain([operation]).collect(), history);
    }

    pub(super) fn transact(
        &mut self,
        now: u64,
        conditions: Vec<Condition>,
        operations: Vec<Operation>,
        history: &mut History,
    ) {
        let transaction = Transaction::new(TransferId(self.rng.next_u128()), conditions, operations);
        let transaction = maybe_named(self, transaction);
        self.submit(now, transaction, history);
    }

    /// Sends a transaction with a new id.
    pub(super) fn submit(&mut self, now: u64, transaction: Transaction, history: &mut History) {
        self.await_transaction(&transaction);
        let across = self.map.participants(&transaction).is_cross_group();
        // A transaction within one group may be coordinated, too, unless it is unrecorded.
        let kind = if across || !transaction.is_unrecorded && self.rng.chance(5) {
            CommandKind::TransactionAcross
        } else {
            CommandKind::Transaction
        };
        let txn = transaction.txn(&self.shape.map);
        history.transact(now, txn, &transaction, kind == CommandKind::TransactionAcross);
        batching::send(self, now, kind, transaction);
    }

    pub(super) fn send_batches(&mut self, now: u64) {
        for ((group, across), all) in std::mem::take(&mut self.batches) {
            for batch in all.chunks(if across { batching::ACROSS_LIMIT } else { usize::MAX }) {
                self.send_standalone(now, group, RequestBody::Transactions { across, transactions: batch.to_vec() });
            }
        }
    }

    /// Handles the response to several transactions. Those without an outcome continue separately. Returns the ids with
    /// an outcome.
    pub(super) fn on_transactions(
        &mut self,
        now: u64,
        number: usize,
        done: &TransactionsDone,
        history: &mut History,
    ) -> Vec<(TxnId, Outcome)> {
        let exchange = &self.exchanges[number];
        let mut settled = Vec::new();
        let (&RequestBody::Transactions { across, transactions: ref asked, .. }, is_closed) =
            (&exchange.body, exchange.is_closed)
        else {
            return settled;
        };
        let alone = if across { CommandKind::TransactionAcross } else { CommandKind::Transaction };
        for (index, (txn, transaction)) in (0..).zip(asked.clone()) {
            let listed = done.items.iter().find(|item| item.index == index).map(|item| item.done.clone());
            let done = listed.unwrap_or_else(|| TransactionDone {
                replies: Some(vec![Reply::Done(Nothing {}); transaction.operations.len()]),
                ..TransferResult::Done(Outcome::Committed).into()
            });
            let done = batching::with_replies(across, &transaction, done);
            history.record_first_response((self.number, number as u64 * super::MAX_COPIES), txn, &done);
            match self.on_transaction(now, txn, &transaction.operations, &done, history) {
                Some(outcome) => settled.push((txn, outcome)),
                None if is_closed => {}
                None => self.send_transaction(now, alone, transaction),
            }
        }
        self.close(now, number, PartResult::Unknown, history);
        settled
    }

    pub(super) fn send_transaction(&mut self, now: u64, kind: CommandKind, transaction: Transaction) {
        let txn = transaction.txn(&self.shape.map);
        let group = self.group_of(txn.first);
        self.send_standalone(now, group, RequestBody::Transaction { kind, txn, transaction });
    }

    /// Handles the response to a transaction; returns the outcome if it is final.
    pub(super) fn on_transaction(
        &mut self,
        now: u64,
        txn: TxnId,
        operations: &[Operation],
        done: &TransactionDone,
        history: &mut History,
    ) -> Option<Outcome> {
        let TransferResult::Done(outcome) = done.result else { return None };
        if let Some(replies) = &done.replies {
            for (operation, reply) in operations.iter().zip(replies) {
                self.learn(operation, reply);
            }
        }
        history.answer_transaction(txn, TransactionAnswer::new(now, outcome, done));
        self.follow_revisions(now, txn, history);
        // A conflict does not tell the outcome of a name, whose own content may have been abandoned.
        if done.result.is_outcome() || !txn.first.is_name_home() {
            self.orphans.remove(&txn);
        }
        if history.answer_hostile(txn, operations, outcome) && outcome == Outcome::Committed {
            hostile::follow_up(self, now, operations, done.decision.map(|decision| decision.at), history);
        }
        self.transaction_ended(now, txn, outcome, done.replies.as_deref(), history);
        Some(outcome)
    }

    /// Remembers the values and revisions that a reply shows.
    fn learn(&mut self, operation: &Operation, reply: &Reply) {
        match (operation, reply) {
            (Operation::Get(key), Reply::Value(entry)) => {
                self.known_values.insert(key.clone(), entry.clone().map(|entry| entry.value));
                self.revisions.learn(key, entry.as_ref());
            }
            (Operation::Scan(_), Reply::Rows(rows)) => {
                for (key, entry) in &rows.rows {
                    self.known_values.insert(key.clone(), Some(entry.value.clone()));
                    self.revisions.learn(key, Some(entry));
                }
            }
            _ => {}
        }
    }

    fn recent_transaction(&mut self) -> Option<(CommandKind, Transaction)> {
        let from = (self.exchanges.len() as u64).saturating_sub(RECENT);
        for _ in 0..8 {
            let number = from + self.rng.below((self.exchanges.len() as u64 - from).max(1));
            if let Some(RequestBody::Transaction { kind, transaction, .. }) =
                self.exchanges.get(number as usize).map(|e| &e.body)
            {
                return Some((*kind, transaction.clone()));
            }
        }
        None
    }

    /// Resends a transaction with the same id, whatever its result was.
    fn resend_recent(&mut self, now: u64, history: &mut History) {
        match self.recent_transaction() {
            Some((kind, transaction)) => self.send_transaction(now, kind, transaction),
            None => self.list_transaction(now, history),
        }
    }

    /// Resends a recent transaction whose id belongs to a shard, if there is one.
    pub(super) fn resend_recent_in(&mut self, now: u64, shard: ShardId) {
        let recent: Vec<_> = (0..DRAWS).filter_map(|_| self.recent_transaction()).collect();
        let is_in =
            |(_, transaction): &(_, Transaction)| self.map.shard_of(transaction.txn(&self.map).first) == Some(shard);
        if let Some((kind, transaction)) = recent.into_iter().find(is_in) {
            self.send_transaction(now, kind, transaction);
        }
    }

    /// Sends different content under an id with an outcome.
    fn rival_transaction(&mut self, now: u64, history: &mut History) {
        let Some((kind, mut transaction)) = self.recent_transaction() else {
            return self.list_transaction(now, history);
        };
        let txn = transaction.txn(&self.shape.map);
        let settled = |record: &crate::history::TransactionRecord| record.is_recorded() && !record.answers.is_empty();
        if !history.transactions.get(&txn).is_some_and(settled) {
            return self.list_transaction(now, history);
        }
        let index = self.rng.below(self.key_ranges.parts.len() as u64) as usize;
        let key = self.list(now, &[index]);
        transaction.operations.push(Operation::Append(Put::new(key, self.token())));
        let across = self.map.participants(&transaction).is_cross_group();
        let kind = if across { CommandKind::TransactionAcross } else { kind };
        let group = self.group_of(txn.first);
        let call = self.command(kind, 1, to_vec(&transaction));
        self.send_invalid_call(now, group, "other content under a settled id", call, history);
    }

    fn send_invalid_call(&mut self, now: u64, group: GroupId, defect: &'static str, call: Call, history: &mut History) {
        let record = history.invalid_requests.len();
        history.invalid_requests.push(InvalidRequestRecord {
            defect,
            transfers: Vec::new(),
            accounts: Vec::new(),
            answers: Vec::new(),
        });
        self.send_standalone(now, group, RequestBody::Invalid { call, record });
    }

    /// Sends a malformed or misrouted transaction.
    fn invalid_transaction(&mut self, now: u64, history: &mut History) {
        let parts = self.key_ranges.parts.len();
        let index = self.rng.below(parts as u64) as usize;
        let group = self.key_ranges.parts[index].0;
        let here = self.list(now, &[index]);
        let there = self.list(now, &[index + 1]);
        let mut append = |key| Operation::Append(Put::new(key, self.token()));
        let here = append(here);
        let there = append(there);
        let id = TransferId(self.rng.next_u128());
        let transaction_of = |operations| Transaction::new(id, Vec::new(), operations);
        let one = to_vec(&transaction_of(vec![here.clone()]));
        let kind = pick(&mut self.rng, &[CommandKind::Transaction, CommandKind::TransactionAcross]);
        let single = CommandKind::Transaction;
        // A move may make a misrouted request valid.
        let is_fixed = parts > 1 && !self.options.shards_move;
        let (defect, kind, body) = match self.rng.below(8) {
            0 => ("a truncated transaction", kind, one[..self.rng.below(one.len() as u64) as usize].to_vec()),
            1 => ("a transaction and a byte", kind, [one, vec![0]].concat()),
            2 => ("noise", kind, (0..self.rng.below(64)).map(|_| self.rng.next_u64() as u8).collect()),
            3 => ("an empty transaction", kind, to_vec(&transaction_of(Vec::new()))),
            4 if self.rng.chance(50) => {
                let kind = CommandKind::TransactionsAtOnce;
                let batch = vec![transaction_of(vec![here]), transaction_of(Vec::new())];
                let call = self.command(kind, 2, to_vec(&batch));
                return self.send_invalid_call(now, group, "a transaction beside an empty one", call, history);
            }
            4 if is_fixed => ("a transaction elsewhere", kind, to_vec(&transaction_of(vec![there]))),
            5 if is_fixed => {
                ("a transaction over groups, not told so", single, to_vec(&transaction_of(vec![here, there])))
            }
            6 if is_fixed => {
                let operations = vec![Operation::Get(self.list(now, &[index + 1]))];
                let confirmed = true;
                let deadline = Span(self.options.deadline);
                let epoch = self.shape.map.epoch;
                let call = Call::Query(QueryCall { operations, confirmed, deadline, epoch });
                return self.send_invalid_call(now, group, "a query elsewhere", call, history);
            }
            _ => {
                let operations = vec![here];
                let confirmed = self.rng.chance(50);
                let deadline = Span(self.options.deadline);
                let epoch = self.shape.map.epoch;
                let call = Call::Query(QueryCall { operations, confirmed, deadline, epoch });
                return self.send_invalid_call(now, group, "a query that writes", call, history);
            }
        };
        let call = self.command(kind, 1, body);
        self.send_invalid_call(now, group, defect, call, history);
    }

    /// Reads several keys and accounts as one snapshot, like the client library: in each group first the leader's
    /// applied state, then a confirmed read, repeated until nothing has changed in between. Under locks if this does
    /// not succeed.
    pub(super) fn query(&mut self, now: u64, operations: Vec<Operation>, history: &mut History) {
        if operations.is_empty() {
            return self.list_transaction(now, history);
        }
        self.open += 1;
        self.last_job += 1;
        let job = self.last_job;
        let read = MultiGroupRead {
            found: vec![None; operations.len()],
            operations,
            round: 0,
            alone: false,
            before: None,
            open_parts: 0,
            in_doubt: false,
            failed: false,
            moved: false,
            invoked: now,
        };
        self.multi_group_reads.insert(job, read);
        self.start_round(now, job);
    }

    fn start_round(&mut self, now: u64, job: u64) {
        let Some(mut read) = self.multi_group_reads.remove(&job) else { return };
        let shares = by_key(&read.operations, |operation| self.group_for(operation));
        read.open_parts = shares.len();
        read.alone = shares.len() == 1;
        read.in_doubt = false;
        read.failed = false;
        read.moved = false;
        read.round = read.round.max(u32::from(read.alone));
        let confirmed = read.round > 0;
        let all = read.operations.clone();
        self.multi_group_reads.insert(job, read);
        for (group, indexes) in shares {
            let operations = indexes.iter().map(|index| all[*index].clone()).collect();
            self.start_exchange(
                now,
                group,
                RequestBody::Query { operations, confirmed },
                Some(JobPart { job, indexes }),
            );
        }
    }

    /// Handles the result of one group.
    pub(super) fn end_query_part(&mut self, now: u64, part: &JobPart, end: PartResult, history: &mut History) {
        let Some(read) = self.multi_group_reads.get_mut(&part.job) else {
            return self.end_list_part(now, part, end, history);
        };
        read.open_parts -= 1;
        match end {
            PartResult::Queried(Some(found)) => {
                for (index, found) in part.indexes.iter().zip(found) {
                    read.found[*index] = Some(found);
                }
            }
            PartResult::Queried(None) => read.in_doubt = true,
            PartResult::Moved => read.moved = true,
            _ => read.failed = true,
        }
        if read.open_parts == 0 {
            self.end_round(now, part.job, history);
        }
    }

    fn end_round(&mut self, now: u64, job: u64, history: &mut History) {
        let Some(mut read) = self.multi_group_reads.remove(&job) else { return };
        let nothing = vec![None; read.found.len()];
        let found: Option<Vec<VersionedReply>> = std::mem::replace(&mut read.found, nothing).into_iter().collect();
        let is_quiet = found.is_some() && !read.in_doubt;
        let alone = read.alone;
        if read.failed {
            return self.finish_operation(now);
        }
        if read.moved {
            // The earlier results are kept on purpose: a changed value must have another version, even in another
            // group.
            self.multi_group_reads.insert(job, read);
            return self.start_round(now, job);
        }
        // Compare only the versions, so that a version that misses a change shows up as a violation.
        let versions = |found: &Option<Vec<VersionedReply>>| -> Option<Vec<Slot>> {
            found.as_ref().map(|found| found.iter().map(|found| found.version).collect())
        };
        let unchanged = versions(&read.before) == versions(&found);
        if read.round > 0 && is_quiet && (alone || unchanged) {
            let replies: Vec<Reply> = found.into_iter().flatten().map(|found| found.reply).collect();
            for (operation, reply) in read.operations.iter().zip(&replies) {
                self.learn(operation, reply);
            }
            let MultiGroupRead { operations, invoked, .. } = read;
            self.query_ended(now, &replies, history);
            history.queries.push(QueryRecord { operations, replies, invoked, completed: now });
            return self.finish_operation(now);
        }
        if read.round > 0 && (!is_quiet || read.round >= CONFIRMATIONS) {
            if self.stopped {
                self.query_given_up(now, history);
            } else {
                self.transact(now, Vec::new(), read.operations, history);
            }
            return self.finish_operation(now);
        }
        read.before = found.filter(|_| is_quiet);
        read.round += 1;
        self.multi_group_reads.insert(job, read);
        self.start_round(now, job);
    }
}
