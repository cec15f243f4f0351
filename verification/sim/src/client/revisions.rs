//! Keys with lifetimes, conditions on revisions, and locks.
//!
//! A client remembers the last revision that it has seen of each key, which is often stale by the time of its next
//! operation. A holder also keeps using a lock until it learns that it has lost it, so many payments come from
//! deposed holders.

use std::collections::BTreeMap;

use drachma_protocol::ids::{ShardId, TransferId, TxnId};
use drachma_protocol::model::{
    Add, Condition, Key, KeyCondition, KeyEntry, Operation, Outcome, Put, Reason, Revision, RevisionCondition, Scan,
    Subject, Swap, TTL_RANGE, Transaction, Value,
};
use drachma_protocol::time::Span;

use super::Client;
use super::key_ranges::{KeyRange, TIMED_KEYS};
use super::pending_accounts::LONGEST_TIMEOUT;
use crate::draw::{between, pick};
use crate::history::History;

/// The upper bounds of lifetimes in microseconds: about as long as a commit, a handover, an election and a fault.
const LIFETIMES: [u64; 4] = [5_000, 50_000, 500_000, LONGEST_TIMEOUT];
/// Percentage of the writes of a lock after which its holder uses it at once. The usual pause of a client is longer
/// than most lifetimes.
const FOLLOW_UPS: u64 = 70;

#[derive(Default)]
pub(super) struct KnownRevisions {
    /// The last revision that was seen of each key, even if the key is gone.
    seen: BTreeMap<Key, Revision>,
    /// The locks that the client believes it holds, with its tokens.
    held: BTreeMap<Key, Value>,
}

impl KnownRevisions {
    /// Takes in the result of a read. A holder continues with this revision if the value is still its own.
    pub(super) fn learn(&mut self, key: &Key, entry: Option<&KeyEntry>) {
        if self.held.get(key) != entry.map(|entry| &entry.value) {
            self.held.remove(key);
        }
        self.seen.extend(entry.map(|entry| (key.clone(), entry.revision)));
    }

    fn condition(&self, key: &Key) -> Option<Condition> {
        Some(Condition::Revision(RevisionCondition { key: key.clone(), revision: *self.seen.get(key)? }))
    }
}

impl Client {
    /// Performs a random operation with revisions, lifetimes, locks or lists.
    pub(super) fn revision_operation(&mut self, now: u64, history: &mut History) {
        match self.rng.below(100) {
            0..35 => self.write_timed(now, history),
            35..50 => self.read_timed(now, history),
            50..85 => {
                let index = self.rng.below(self.key_ranges.parts.len() as u64) as usize;
                self.use_lock(now, self.key_ranges.key(index, KeyRange::Lock, 0), history);
            }
            _ => self.list_keys(now),
        }
    }

    fn lifetime(&mut self) -> Span {
        let longest = pick(&mut self.rng, &LIFETIMES);
        Span(between(&mut self.rng, TTL_RANGE.start().0, longest))
    }

    fn timed_key(&mut self, indexes: &[usize]) -> Key {
        let index = pick(&mut self.rng, indexes);
        self.key_ranges.key(index, KeyRange::Timed, self.rng.below(TIMED_KEYS))
    }

    /// A put of one of two values, so that it often changes only the revision and the expiry.
    fn timed_put(&mut self, key: Key) -> Operation {
        let ttl = match self.rng.below(10) {
            0..3 => None,
            3 => Some(*TTL_RANGE.end()),
            _ => Some(self.lifetime()),
        };
        Operation::Put(Put { key, value: Value::from(between(&mut self.rng, 1, 2) as i64), ttl })
    }

    /// Writes one or two keys, which may be in different groups, perhaps on a condition and beside a read.
    fn write_timed(&mut self, now: u64, history: &mut History) {
        let indexes = self.draw_parts();
        let key = self.timed_key(&indexes);
        let other = self.timed_key(&indexes);
        let mut operations = vec![match self.rng.below(10) {
            0..5 => self.timed_put(key.clone()),
            5 => Operation::Delete(key.clone()),
            6 => Operation::Append(Put::new(key.clone(), Value::from(7))),
            7 | 8 if key != other => Operation::Swap(Swap { left: key.clone(), right: other.clone() }),
            _ => Operation::Add(Add { key: key.clone(), delta: 1 }),
        }];
        if !matches!(operations[0], Operation::Swap(_)) && self.rng.chance(40) {
            operations.push(self.timed_put(other.clone()));
        }
        if self.rng.chance(40) {
            operations.push(Operation::Get(self.timed_key(&indexes)));
        }
        let examined = if self.rng.chance(70) { key } else { other };
        let condition = match self.rng.below(10) {
            0..4 => self.revisions.condition(&examined),
            4 => Some(Condition::Is(KeyCondition { key: examined, value: None })),
            5 => Some(Condition::IsNot(KeyCondition { key: examined, value: None })),
            _ => None,
        };
        self.transact(now, condition.into_iter().collect(), operations, history);
    }

    fn read_timed(&mut self, now: u64, history: &mut History) {
        let indexes = self.draw_parts();
        let mut operations = Vec::new();
        for _ in 0..between(&mut self.rng, 1, 3) {
            let index = pick(&mut self.rng, &indexes);
            let (from, to) = self.key_ranges.range(index, KeyRange::Timed);
            operations.push(match self.rng.below(6) {
                0 => Operation::Get(self.key_ranges.key(index, KeyRange::Lock, 0)),
                1 => Operation::Scan(Scan { from, to: Some(to), limit: pick(&mut self.rng, &[1, 10]) }),
                _ => Operation::Get(self.timed_key(&indexes)),
            });
        }
        if self.rng.chance(30) {
            return self.transact(now, Vec::new(), operations, history);
        }
        self.query(now, operations, history);
    }

    /// Tries to acquire a lock. If the client believes that it holds it: pays, renews it or releases it.
    fn use_lock(&mut self, now: u64, key: Key, history: &mut History) {
        let ttl = Some(self.lifetime());
        let (Some(token), Some(unchanged)) = (self.revisions.held.get(&key).cloned(), self.revisions.condition(&key))
        else {
            let absent = Condition::Is(KeyCondition { key: key.clone(), value: None });
            let put = Operation::Put(Put { key, value: self.token(), ttl });
            return self.transact(now, vec![absent], vec![put], history);
        };
        if self.rng.chance(50) {
            self.pay_if(now, Condition::Is(KeyCondition { key: key.clone(), value: Some(token.clone()) }), history);
        }
        let operation = match self.rng.below(10) {
            0..6 => Operation::Put(Put { key, value: token, ttl }),
            6 | 7 => Operation::Delete(key),
            _ => return self.query(now, vec![Operation::Get(key)], history),
        };
        let transaction = Transaction::new(TransferId(self.rng.next_u128()), vec![unchanged], vec![operation]);
        let is_unrecorded = self.rng.chance(80);
        self.submit(now, Transaction { is_unrecorded, ..transaction }, history);
    }

    /// Writes the keys of a moving shard, if it has any, and lists all keys.
    pub(super) fn use_revisions_in(&mut self, now: u64, shard: ShardId, history: &mut History) {
        let locks = self.key_ranges.everywhere(KeyRange::Lock);
        if let Some(index) = locks.iter().position(|lock| self.map.shard_of_key(lock) == shard) {
            let key = self.timed_key(&[index]);
            let put = self.timed_put(key);
            self.transact(now, Vec::new(), vec![put], history);
            self.use_lock(now, locks[index].clone(), history);
        }
        if self.rng.chance(30) {
            self.list_keys(now);
        }
    }

    /// Learns from the first answer to a transaction over keys, which the history has already.
    pub(super) fn follow_revisions(&mut self, now: u64, txn: TxnId, history: &mut History) {
        let Some(record) = history.transactions.get(&txn) else { return };
        let [answer] = &record.answers[..] else { return };
        let operation = record.transaction.operations.first();
        let Some(Subject::Key(key)) = operation.and_then(|operation| operation.subjects()[0]) else { return };
        let key = key.clone();
        let revision = answer.revision.filter(|_| operation.is_some_and(Operation::writes));
        self.revisions.seen.extend(revision.map(|revision| (key.clone(), revision)));
        if KeyRange::of(&key) != Some(KeyRange::Lock) || self.stopped || self.begun >= self.options.operations {
            return;
        }
        match (operation, answer.outcome) {
            (Some(Operation::Put(put)), Outcome::Committed) => {
                self.revisions.held.insert(key.clone(), put.value.clone());
                if self.rng.chance(FOLLOW_UPS) && !self.is_ahead(now) {
                    self.begun += 1;
                    self.use_lock(now, key, history);
                    self.send_batches(now);
                }
            }
            (Some(Operation::Delete(_)), Outcome::Committed) => _ = self.revisions.held.remove(&key),
            // An earlier copy of an unrecorded write may have committed, and only the key's value tells.
            (_, Outcome::Rejected(Reason::Condition)) if self.revisions.held.contains_key(&key) => {
                self.query(now, vec![Operation::Get(key)], history);
            }
            _ => {}
        }
    }
}

/// The name in the coverage of each of these operations in a history.
pub(crate) fn coverage(history: &History) -> Vec<&'static str> {
    let mut names = Vec::new();
    for (_, record) in history.all_transactions() {
        let Transaction { conditions, operations, is_unrecorded, .. } = &record.transaction;
        let is_answered = |outcome| record.answers.iter().any(|answer| answer.outcome == outcome);
        let has_committed = is_answered(Outcome::Committed);
        let has_failed = is_answered(Outcome::Rejected(Reason::Condition));
        let has_ttl = operations.iter().any(|operation| matches!(operation, Operation::Put(Put { ttl: Some(_), .. })));
        let by_revision = matches!(conditions[..], [Condition::Revision(_)]);
        let is_payment = matches!(operations.first(), Some(Operation::Transfer(_)))
            && matches!(&conditions[..], [Condition::Is(is)] if KeyRange::of(&is.key) == Some(KeyRange::Lock));
        let all = [
            ("put with a lifetime", has_ttl && has_committed),
            ("current revision", by_revision && has_committed),
            ("stale revision", by_revision && has_failed),
            ("unrecorded write", *is_unrecorded && has_committed),
            ("unrecorded write repeated", has_committed && has_failed),
            ("payment under a lock", is_payment && has_committed),
            ("payment of a deposed holder", is_payment && has_failed),
        ];
        names.extend(all.into_iter().filter_map(|(name, has_happened)| has_happened.then_some(name)));
    }
    names.extend(history.key_lists.iter().map(|page| if page.found.is_some() { "list" } else { "list during a move" }));
    names
}
