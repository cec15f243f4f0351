//! Deletes the keys whose lifetimes have ended.
//!
//! A key is *overdue* once its group's replicated date has reached its expiry, so all replicas delete it at the same
//! step. The deletion is a change like any other, with a fresh timestamp, which the stream, backups and moves pass on.
//! It happens in one of two ways:
//!
//! - Each entry begins by deleting some overdue keys that are neither locked nor in a frozen shard.
//! - A transaction that uses an overdue key locks it exclusively, and deletes it when its turn comes. So it never
//!   relies on a lock that has expired, and overlapping readers cannot keep the key alive.

use drachma_protocol::ids::TxnId;
use drachma_protocol::model::Key;
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Date, Span};

use crate::admission::lock_set::LockSet;
use crate::admission::locks::Lock;
use crate::shards::keys;
use crate::state::LedgerState;

/// The most keys that an entry deletes, and the size of their values at which it stops. Together they delay its
/// commands by about a millisecond.
const KEYS_PER_ENTRY: usize = 512;
const BYTES_PER_ENTRY: usize = 4 << 20;
/// The most overdue keys that an entry examines, and those of one shard. A shard whose keys stay locked, because
/// another group is down, must not hold up the others.
const EXAMINED_PER_ENTRY: usize = 4_096;
const EXAMINED_PER_SHARD: usize = 1_024;
/// The interval between attempts to delete a key that is locked.
const RETRY_INTERVAL: Span = Span::from_millis(20);
/// The interval between the entries that an idle group needs for more overdue keys than one entry deletes.
const BACKLOG_INTERVAL: Span = Span::from_millis(1);

impl LedgerState {
    fn is_key_locked(&self, key: &Key) -> bool {
        planted!(Bug::KeyExpiresWhileLocked => false, else self.admission.is_locked(&Lock::Exclusive(key.clone())))
    }

    /// The keys that the entry deletes before its commands.
    pub(super) fn expired_keys(&self) -> Vec<Key> {
        let today = self.clock.date;
        let shards = keys::due_shards(&self.shards).take_while(|(date, _)| *date <= today);
        let overdue = shards.flat_map(|(_, id)| keys::overdue(&self.shards, id, today).take(EXAMINED_PER_SHARD));
        let mut expired = Vec::new();
        let mut bytes = 0;
        for key in overdue.take(EXAMINED_PER_ENTRY).filter(|key| !self.is_key_locked(key)) {
            expired.push(key.clone());
            bytes += self.shards.value(key).map_or(0, |value| value.as_bytes().len());
            if expired.len() == KEYS_PER_ENTRY || bytes >= BYTES_PER_ENTRY {
                break;
            }
        }
        expired
    }

    /// The date at which an entry is needed to delete a key. It is always after the group's date: the leader asks once
    /// for each date that it learns, and an entry may leave overdue keys behind.
    pub(crate) fn next_key_expiry(&self) -> Option<Date> {
        let (date, shard) = keys::due_shards(&self.shards).next()?;
        let first = keys::overdue(&self.shards, shard, self.clock.date).next();
        let pause = if first.is_some_and(|key| self.is_key_locked(key)) { RETRY_INTERVAL } else { BACKLOG_INTERVAL };
        Some(if first.is_some() { self.clock.date + pause } else { date })
    }

    /// Deletes the overdue keys among the needs of a transaction whose locks are free.
    #[inline]
    pub(super) fn expire_keys_of(&mut self, needs: &LockSet) {
        for lock in needs.locks() {
            if let Lock::Exclusive(key) = lock
                && keys::is_overdue(&self.shards, key, self.clock.date)
            {
                self.expire_key(key);
            }
        }
    }

    /// Deletes an overdue key. The change counts towards the share of its last writer, who could otherwise push the
    /// changes of other users out of the stream.
    pub(super) fn expire_key(&mut self, key: &Key) {
        let stamp = self.clock.stamp(keys::writer(&self.shards, key), TxnId::unrecorded(key.expiry_id()));
        planted!(Bug::KeyExpiresWithoutRow => return self.shards.remove_silently(key), else {});
        self.shards.set_key(key, None, self.clock.applied, stamp);
    }
}
