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
//! An operation waits at the key that blocks it, or at the part if the conflict involves a range.

use std::collections::BTreeMap;

use drachma_protocol::ids::{AccountId, TransferId, TxnId};
use drachma_protocol::model::{Key, Scan};
use drachma_protocol::planted::planted;
use drachma_protocol::share::Pool;
use drachma_protocol::wire::codec::{Decode, DecodeError, Encode, Reader};

use super::order::{QueuePosition, WaitPoint};
use crate::collections::small_map::SmallMap;
use crate::collections::table::Table;
use crate::collections::usage::UsageByUser;
use crate::users::UserNumber;

/// Maximum number of locks that operations wait for at one part, because each range is compared with all keys there.
const WAITING_LIMIT: usize = 16_384;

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

/// Identifies a part by its hash.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
struct PartId(u64);

fn key_point(key: &Key) -> WaitPoint {
    WaitPoint::Key(xxhash_rust::xxh3::xxh3_64(key.as_bytes()))
}

impl Lock {
    /// The points at which an operation can wait for this lock, or because of it.
    pub(crate) fn wait_points(&self) -> impl Iterator<Item = WaitPoint> + use<> {
        let key = match self {
            Lock::Shared(key) | Lock::Exclusive(key) => Some(key_point(key)),
            Lock::Range(_) | Lock::Pending(_) | Lock::Account(_) => None,
        };
        key.into_iter().chain([self.part_point()])
    }

    fn part_point(&self) -> WaitPoint {
        WaitPoint::Part(self.part().0)
    }

    fn part(&self) -> PartId {
        match self {
            Lock::Shared(key) | Lock::Exclusive(key) | Lock::Range(Scan { from: key, .. }) => PartId(key.part_hash()),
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

/// The owners of the locks on one key, each after whether its lock is shared. So the writers come first.
type KeyOwners<O> = SmallMap<(bool, Option<O>), ()>;

/// The first owner of a shared lock, or of an exclusive one.
fn first_owner<O: Copy + Ord>(owners: &KeyOwners<O>, is_shared: bool) -> Option<O> {
    let ((found, owner), ()) = owners.range_from(&(is_shared, None)).next()?;
    owner.filter(|_| *found == is_shared)
}

/// Finds conflicts between locks.
#[derive(Clone)]
struct LockIndex<O> {
    keys: SmallMap<Key, KeyOwners<O>>,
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
                let is_shared = matches!(lock, Lock::Shared(_));
                self.keys.or_insert(key.clone(), SmallMap::default()).insert((is_shared, Some(owner)), ());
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
                    owners.remove(&(matches!(lock, Lock::Shared(_)), Some(owner)));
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

    /// The most comparisons of a key with a range that [`LockIndex::conflict`] makes.
    fn comparisons(&self, lock: &Lock) -> usize {
        match lock {
            Lock::Exclusive(_) => self.scans,
            Lock::Range(_) => self.len - self.scans,
            Lock::Shared(_) | Lock::Pending(_) | Lock::Account(_) => 0,
        }
    }

    /// Where `lock` has to wait for an owner that `is_ahead`, if anywhere. That must hold for the smallest owners, so
    /// that the cost does not depend on the length of a key's queue.
    fn conflict(&self, lock: &Lock, is_ahead: impl Fn(O) -> bool) -> Option<WaitPoint> {
        let has = |owners: &KeyOwners<O>, is_shared| first_owner(owners, is_shared).is_some_and(&is_ahead);
        let is_blocked_at_part = match lock {
            Lock::Shared(key) => return self.keys.get(key).filter(|owners| has(owners, false)).map(|_| key_point(key)),
            Lock::Exclusive(key) => {
                let has_reader = |owners| planted!(Bug::SharedLockFree => false, else has(owners, true));
                if self.keys.get(key).is_some_and(|owners| has(owners, false) || has_reader(owners)) {
                    return Some(key_point(key));
                }
                let mut ahead = self.ranges.iter().take_while(|(owner, _)| is_ahead(**owner));
                ahead.any(|(_, scans)| scans.iter().any(|scan| scan.covers(key)))
            }
            Lock::Range(scan) => {
                let covered = self.keys.range_from(&scan.from);
                let mut covered = covered.take_while(|(key, _)| scan.to.as_ref().is_none_or(|to| *key < to));
                covered.any(|(key, owners)| scan.covers(key) && has(owners, false))
            }
            Lock::Pending(_) | Lock::Account(_) => {
                let mut ahead = self.ids.iter().take_while(|((owner, _), ())| is_ahead(*owner));
                ahead.any(|((_, id), ())| *id == lock.index_id())
            }
        };
        is_blocked_at_part.then(|| lock.part_point())
    }
}

#[derive(Clone, Default)]
struct PartLocks {
    held: LockIndex<TxnId>,
    /// `None` if no operation waits.
    waiting: Option<Box<LockWaiters>>,
}

/// The locks that waiting operations need at a part.
#[derive(Clone, Default)]
struct LockWaiters {
    claims: LockIndex<QueuePosition>,
    claims_by_user: UsageByUser<UserNumber>,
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

    /// Where an operation at `position` has to wait for its locks; `None` if it can get them now.
    pub(crate) fn conflict(&self, locks: &[Lock], position: QueuePosition) -> Option<WaitPoint> {
        locks.iter().find_map(|lock| {
            let part = self.part(lock)?;
            let claimed = || part.waiting.as_ref()?.claims.conflict(lock, |other| other < position);
            part.held.conflict(lock, |_| true).or_else(claimed)
        })
    }

    /// The capacity for waiting locks at the part of `lock`, and a user's share of it.
    pub(crate) fn pool_for(&self, lock: &Lock, user: UserNumber) -> Pool {
        let waiting = self.part(lock).and_then(|part| part.waiting.as_deref());
        let own = waiting.map_or(0, |waiting| waiting.claims_by_user.used_by(Some(&user)));
        Pool { limit: WAITING_LIMIT, used: waiting.map_or(0, |waiting| waiting.claims.len), own: Some(own) }
    }

    /// Takes the locks of a transaction that has voted yes.
    pub(crate) fn hold(&mut self, locks: &[Lock], txn: TxnId) {
        planted!(Bug::LocksNotHeld => return, else {});
        for lock in locks {
            self.change(lock, |part| part.held.insert(txn, lock));
        }
    }

    pub(crate) fn release(&mut self, locks: &[Lock], txn: TxnId) {
        planted!(Bug::LocksNotHeld => return, else {});
        for lock in locks {
            self.change(lock, |part| part.held.remove(txn, lock));
        }
    }

    /// Adds an operation that waits for its locks.
    pub(crate) fn claim(&mut self, position: QueuePosition, user: Option<&UserNumber>, locks: &[Lock]) {
        for lock in locks {
            self.change(lock, |part| {
                let waiting = part.waiting.get_or_insert_default();
                waiting.claims.insert(position, lock);
                waiting.claims_by_user.add(user, 1);
            });
        }
    }

    /// Removes a waiting operation.
    pub(crate) fn unclaim(&mut self, position: QueuePosition, user: Option<&UserNumber>, locks: &[Lock]) {
        for lock in locks {
            self.change(lock, |part| {
                let waiting = part.waiting.as_mut().expect("only waiting operations are removed");
                waiting.claims.remove(position, lock);
                waiting.claims_by_user.remove(user, 1);
                if waiting.claims.len == 0 {
                    part.waiting = None;
                }
            });
        }
    }

    /// Whether a pending decision may change the data under a lock.
    pub(crate) fn is_in_doubt(&self, lock: &Lock) -> bool {
        self.part(lock).is_some_and(|part| part.held.conflict(lock, |_| true).is_some())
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
