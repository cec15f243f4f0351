//! The lock table: locks on keys, holds and new account ids, and the operations that wait for them.
//!
//! Cross-group transactions use strict two-phase locking (Eswaran et al., 1976), from their prepare until their
//! decision is applied. A single-group operation takes no locks: it waits until they are free, and then runs in one
//! step.
//!
//! - A read locks its key shared, and a write locks it exclusively.
//! - A scan locks its whole range, including absent keys, which prevents phantoms.
//! - Creating or ending a hold locks it, so that it ends only once, and with the same result in both groups.
//! - Creating an account locks its id.
//!
//! Locks are grouped by the *part* of their key, which no scan crosses. Each hold and account id is a part of its own.
//! An operation waits at the part, and is reconsidered when any lock there is released.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{AccountId, TransferId, TxnId};
use drachma_protocol::model::{Key, Scan};
use drachma_protocol::planted::planted;
use drachma_protocol::wire::codec::{Decode, DecodeError, Encode, Reader};

use super::order::{PriorityClass, QueuePosition, TxnAge, WaitersAhead};
use crate::collections::small_map::SmallMap;
use crate::collections::table::Table;

/// Maximum number of operations waiting at one part, and of the locks that they wait for, because each new operation is
/// compared with all of them.
const WAITING_LIMIT: usize = 4096;

/// A lock, named after what an operation does.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Lock {
    /// Reads a key. Others may read it, too.
    Shared(Key),
    Exclusive(Key),
    /// Reads all keys in a range.
    Range(Scan),
    /// Begins or ends a pending transfer.
    Pending(TxnId),
    Account(AccountId),
}

/// Identifies a part, at which operations wait. Parts with the same hash share their waiting operations, which only
/// costs an unnecessary check.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub(crate) struct PartId(u64);

impl PartId {
    pub(crate) fn of(key: &Key) -> PartId {
        PartId(key.part_hash())
    }
}

impl Lock {
    /// The part at which an operation waits for the lock.
    pub(crate) fn part(&self) -> PartId {
        match self {
            Lock::Shared(key) | Lock::Exclusive(key) | Lock::Range(Scan { from: key, .. }) => PartId::of(key),
            Lock::Pending(_) | Lock::Account(_) => {
                let TxnId { id, first } = self.index_id();
                PartId(xxhash_rust::xxh3::xxh3_64([id.0, first.0].map(u128::to_le_bytes).as_flattened()))
            }
        }
    }

    /// The id under which a lock on a hold or an account is indexed. Accounts use the transfer id 0, which no hold has.
    /// At worst, an invalid attempt to end hold 0 waits for the creation of its debit account.
    fn index_id(&self) -> TxnId {
        match *self {
            Lock::Pending(txn) => txn,
            Lock::Account(first) => TxnId { id: TransferId(0), first },
            Lock::Shared(_) | Lock::Exclusive(_) | Lock::Range(_) => unreachable!("keys have an index of their own"),
        }
    }
}

impl Encode for Lock {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Lock::Shared(key) => (1u8, key).encode(out),
            Lock::Exclusive(key) => (2u8, key).encode(out),
            Lock::Range(scan) => (3u8, scan).encode(out),
            Lock::Pending(txn) => (4u8, txn).encode(out),
            Lock::Account(account) => (5u8, account).encode(out),
        }
    }
}

impl Decode for Lock {
    fn decode(reader: &mut Reader<'_>) -> Result<Lock, DecodeError> {
        reader.array_of(2)?;
        match reader.uint()? {
            1 => Key::decode(reader).map(Lock::Shared),
            2 => Key::decode(reader).map(Lock::Exclusive),
            3 => Scan::decode(reader).map(Lock::Range),
            4 => TxnId::decode(reader).map(Lock::Pending),
            5 => AccountId::decode(reader).map(Lock::Account),
            tag => Err(DecodeError::Tag(tag)),
        }
    }
}

/// Finds the owners of locks, and conflicts between them.
#[derive(Clone)]
struct LockIndex<O> {
    /// The owners of each key, and whether their locks are exclusive.
    keys: SmallMap<Key, SmallMap<O, bool>>,
    ranges: BTreeMap<O, Vec<Scan>>,
    /// The locks on pending transfers and accounts. They differ only if their hashes collide.
    ids: SmallMap<(O, TxnId), ()>,
    len: usize,
    scans: usize,
}

impl<O> Default for LockIndex<O> {
    fn default() -> LockIndex<O> {
        let (keys, ranges, ids) = Default::default();
        LockIndex { keys, ranges, ids, len: 0, scans: 0 }
    }
}

impl<O: Copy + Ord> LockIndex<O> {
    fn insert(&mut self, owner: O, lock: &Lock) {
        self.len += 1;
        match lock {
            Lock::Shared(key) | Lock::Exclusive(key) => {
                let exclusive = matches!(lock, Lock::Exclusive(_));
                *self.keys.or_insert(key.clone(), SmallMap::default()).or_insert(owner, exclusive) |= exclusive;
            }
            Lock::Range(scan) => {
                self.scans += 1;
                self.ranges.entry(owner).or_default().push(scan.clone());
            }
            Lock::Pending(_) | Lock::Account(_) => self.ids.insert((owner, lock.index_id()), ()),
        }
    }

    fn remove(&mut self, owner: O, lock: &Lock) {
        self.len = self.len.checked_sub(1).expect("only held locks are released");
        match lock {
            Lock::Shared(key) | Lock::Exclusive(key) => {
                if let Some(owners) = self.keys.get_mut(key) {
                    owners.remove(&owner);
                    if owners.is_empty() {
                        self.keys.remove(key);
                    }
                }
            }
            Lock::Range(_) => {
                self.scans -= 1;
                self.ranges.remove(&owner);
            }
            Lock::Pending(_) | Lock::Account(_) => drop(self.ids.remove(&(owner, lock.index_id()))),
        }
    }

    /// The most comparisons of a key with a range that [`LockIndex::conflicts`] makes.
    fn comparisons(&self, lock: &Lock) -> usize {
        match lock {
            Lock::Exclusive(_) => self.scans,
            Lock::Range(_) => self.len - self.scans,
            Lock::Shared(_) | Lock::Pending(_) | Lock::Account(_) => 0,
        }
    }

    /// The owners of locks that conflict with `lock`.
    fn conflicts<'a>(&'a self, lock: &'a Lock) -> Box<dyn Iterator<Item = O> + 'a> {
        let writers =
            |owners: &'a SmallMap<O, bool>| owners.iter().filter(|(_, exclusive)| **exclusive).map(|(o, _)| *o);
        match lock {
            Lock::Shared(key) => Box::new(self.keys.get(key).into_iter().flat_map(writers)),
            Lock::Exclusive(key) => {
                let owners = self.keys.get(key).into_iter();
                let ranges = self.ranges.iter().filter(|(_, scans)| scans.iter().any(|scan| scan.covers(key)));
                let ranges = ranges.map(|(owner, _)| *owner);
                planted!(
                    Bug::SharedLockFree => Box::new(owners.flat_map(writers).chain(ranges)),
                    else Box::new(owners.flat_map(SmallMap::iter).map(|(owner, _)| *owner).chain(ranges))
                )
            }
            Lock::Range(scan) => {
                let covered = self.keys.range_from(&scan.from);
                let covered = covered.take_while(|(key, _)| scan.to.as_ref().is_none_or(|to| *key < to));
                Box::new(covered.filter(|(key, _)| scan.covers(key)).flat_map(move |(_, owners)| writers(owners)))
            }
            Lock::Pending(_) | Lock::Account(_) => {
                Box::new(self.ids.iter().filter(|((_, of), ())| *of == lock.index_id()).map(|((owner, _), ())| *owner))
            }
        }
    }
}

#[derive(Clone, Default)]
struct PartLocks {
    held: LockIndex<TxnAge>,
    /// `None` if no operation waits.
    waiting: Option<Box<LockWaiters>>,
}

/// The operations that wait at a part.
#[derive(Clone, Default)]
struct LockWaiters {
    claims: LockIndex<(QueuePosition, TxnAge)>,
    positions: BTreeSet<QueuePosition>,
}

impl PartLocks {
    /// The operations that wait for a lock that conflicts with `lock`.
    fn conflicting_claims<'a>(&'a self, lock: &'a Lock) -> impl Iterator<Item = (QueuePosition, TxnAge)> + 'a {
        self.waiting.iter().flat_map(|waiting| waiting.claims.conflicts(lock))
    }

    fn claims(&self) -> usize {
        self.waiting.as_ref().map_or(0, |waiting| waiting.claims.len)
    }
}

#[derive(Clone)]
pub(crate) struct Locks {
    parts: Table<PartId, Box<PartLocks>>,
}

impl Locks {
    pub(crate) fn new(seed: u64) -> Locks {
        Locks { parts: Table::new(seed, 64) }
    }

    fn part(&self, lock: &Lock) -> Option<&PartLocks> {
        if self.parts.is_empty() { None } else { self.parts.get(&lock.part()).map(|part| &**part) }
    }

    /// The most comparisons of a key with a range that are needed to find the conflicts of a lock.
    pub(crate) fn comparisons(&self, lock: &Lock) -> usize {
        if !matches!(lock, Lock::Exclusive(_) | Lock::Range(_)) {
            return 0;
        }
        let Some(part) = self.part(lock) else { return 0 };
        part.held.comparisons(lock) + part.waiting.as_ref().map_or(0, |waiting| waiting.claims.comparisons(lock))
    }

    /// Whether an operation can get its locks now.
    pub(crate) fn are_free(&self, locks: &[Lock], ahead: WaitersAhead) -> bool {
        let free = |lock: &Lock| {
            let Some(part) = self.part(lock) else { return true };
            part.held.conflicts(lock).next().is_none()
                && !part.conflicting_claims(lock).any(|claim| is_ahead(claim, ahead))
        };
        locks.iter().all(free)
    }

    /// Whether one more operation may wait for these locks.
    pub(crate) fn may_queue(&self, locks: &[Lock]) -> bool {
        locks.iter().all(|lock| self.part(lock).is_none_or(|part| part.claims() + locks.len() <= WAITING_LIMIT))
    }

    /// The wait-die rule: a prepare may wait only if it is older than everything that blocks it.
    pub(crate) fn may_wait(&self, locks: &[Lock], txn_age: TxnAge) -> bool {
        let older = |lock: &Lock| {
            self.part(lock).is_none_or(|part| part.conflicting_claims(lock).all(|(_, other)| txn_age < other))
        };
        self.may_keep_waiting(locks, txn_age) && locks.iter().all(older)
    }

    /// Whether a waiting prepare is still older than every conflicting transaction prepared since it began to wait.
    pub(crate) fn may_keep_waiting(&self, locks: &[Lock], txn_age: TxnAge) -> bool {
        let older =
            |lock: &Lock| self.part(lock).is_none_or(|part| part.held.conflicts(lock).all(|other| txn_age < other));
        locks.iter().all(older)
    }

    /// Takes the locks of a transaction that has voted yes.
    pub(crate) fn hold(&mut self, locks: &[Lock], txn_age: TxnAge) {
        planted!(Bug::LocksNotHeld => return, else {});
        for lock in locks {
            self.change(lock, |part| part.held.insert(txn_age, lock));
        }
    }

    pub(crate) fn release(&mut self, locks: &[Lock], txn_age: TxnAge) {
        planted!(Bug::LocksNotHeld => return, else {});
        for lock in locks {
            self.change(lock, |part| part.held.remove(txn_age, lock));
        }
    }

    /// Adds an operation that waits for its locks.
    pub(crate) fn claim(&mut self, position: QueuePosition, txn_age: TxnAge, locks: &[Lock]) {
        for lock in locks {
            self.change(lock, |part| {
                let waiting = part.waiting.get_or_insert_default();
                waiting.claims.insert((position, txn_age), lock);
                waiting.positions.insert(position);
            });
        }
    }

    /// Removes a waiting operation.
    pub(crate) fn unclaim(&mut self, position: QueuePosition, txn_age: TxnAge, locks: &[Lock]) {
        for lock in locks {
            self.change(lock, |part| {
                let waiting = part.waiting.as_mut().expect("only waiting operations are removed");
                waiting.claims.remove((position, txn_age), lock);
                waiting.positions.remove(&position);
                if waiting.claims.len == 0 {
                    part.waiting = None;
                }
            });
        }
    }

    /// The first operation that waits at a part, or the first after `after`.
    pub(crate) fn next_waiting(&self, part: PartId, after: Option<QueuePosition>) -> Option<QueuePosition> {
        let waiting = &self.parts.get(&part)?.waiting.as_ref()?.positions;
        match after {
            None => waiting.first().copied(),
            Some(after) => {
                waiting.range((std::ops::Bound::Excluded(after), std::ops::Bound::Unbounded)).next().copied()
            }
        }
    }

    /// Whether a pending decision may change the data under a lock.
    pub(crate) fn is_in_doubt(&self, lock: &Lock) -> bool {
        self.part(lock).is_some_and(|part| part.held.conflicts(lock).next().is_some())
    }

    /// Changes the part of a lock. Removes it if it has no locks afterwards.
    fn change(&mut self, lock: &Lock, change: impl FnOnce(&mut PartLocks)) {
        let id = lock.part();
        let part = self.parts.or_default(id);
        change(part);
        if part.held.len == 0 && part.waiting.is_none() {
            self.parts.remove(&id);
        }
    }
}

/// Whether a waiting operation has precedence.
fn is_ahead((position, txn_age): (QueuePosition, TxnAge), ahead: WaitersAhead) -> bool {
    match ahead {
        WaitersAhead::All => true,
        WaitersAhead::Older(own) => position.class != PriorityClass::Local || txn_age < own,
        WaitersAhead::Before(own) => position < own,
    }
}
