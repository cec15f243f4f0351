//! The recent changes of keys, for readers of the history.
//!
//! Changes of accounts are kept forever. Changes of keys are limited by size (`[limits] key_change_bytes`) and by age
//! (`key_change_seconds`). Each shard has its own queues, which move with it.
//!
//! A change contains the key's new value, so replaying it twice does no harm. A queue remembers the greatest timestamp
//! that it has dropped. It is complete above that, so a reader can detect a gap.
//!
//! Each user has its own queue in a shard. When space runs out, the user with the most bytes loses its oldest change,
//! so a heavy user cannot push out the changes of a light one. A user's queue also remembers the key parts whose
//! changes it has dropped, so that readers of other keys see no gap. The *common* queue, that of [`UserNumber::NONE`],
//! has the changes without a user. Its gap may concern any key of its shard.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use drachma_protocol::ids::ShardId;
use drachma_protocol::model::{Key, KeyEntry, KeyParts};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Date, Timestamp};
use drachma_protocol::wire::codec::{Encode, wire_enum, wire_struct};
use xxhash_rust::xxh3::{xxh3_128, xxh3_128_with_seed};

use super::{Shard, Shards};
use crate::collections::fifo::Fifo;
use crate::digest::{DigestSum, RowHasher};
use crate::section::{InvalidRow, SectionRows};
use crate::users::{Stamp, UserNumber};

/// The memory of a change in bytes, apart from its key and value.
const CHANGE_BYTES: u64 = 224;

/// Changes that are dropped in one step of an entry.
const DROPPED_PER_STEP: usize = 16;

/// The parts that a queue remembers: the 64 that a user's rights can list, and two families for each of its 64 ledgers.
const LOST_PARTS: usize = 3 * 64;

#[derive(Clone)]
pub(crate) struct KeyChange {
    pub(crate) stamp: Stamp,
    pub(crate) key: Key,
    /// `None` for a deletion.
    pub(crate) entry: Option<KeyEntry>,
}
wire_struct!(KeyChange { stamp, key, entry });

impl KeyChange {
    fn bytes(&self) -> u64 {
        CHANGE_BYTES
            + (self.key.as_bytes().len() + self.entry.as_ref().map_or(0, |entry| entry.value.as_bytes().len())) as u64
    }

    /// Leaves out the user, whose number differs between groups.
    fn hash(&self, number: u64) -> u128 {
        let Stamp { date, timestamp, txn, by: _ } = self.stamp;
        let key = xxh3_128(self.key.as_bytes());
        let content = self.entry.as_ref().map_or(key, |entry| {
            // The timestamp stands for the revision.
            let expiry = entry.expires_at.map_or(0, |date| date.0);
            xxh3_128_with_seed(entry.value.as_bytes(), key as u64 ^ expiry)
        });
        RowHasher::new(b'K')
            .put(&number.to_be_bytes())
            .put(&date.0.to_be_bytes())
            .put(&timestamp.0.to_be_bytes())
            .put(&txn.id.0.to_be_bytes())
            .put(&txn.first.0.to_be_bytes())
            .put(&content.to_be_bytes())
            .hash()
    }
}

/// A row of a snapshot or a copy.
#[derive(Clone)]
pub(crate) enum KeyChangeRow {
    /// The number of changes that the common queue has dropped, and their greatest timestamp.
    Dropped((u64, Timestamp)),
    /// Its next change, with its number.
    Change((u64, KeyChange)),
    /// The same as `Dropped` for a user's queue, with the key parts of the dropped changes.
    DroppedBy((UserNumber, (u64, Timestamp), KeyParts)),
    /// The next change in the queue of its user.
    ChangeBy((u64, KeyChange)),
}
wire_enum!(KeyChangeRow { 1 => Dropped, 2 => Change, 3 => DroppedBy, 4 => ChangeBy });

impl KeyChangeRow {
    pub(super) fn user_mut(&mut self) -> Option<&mut UserNumber> {
        match self {
            KeyChangeRow::Dropped(_) => None,
            KeyChangeRow::DroppedBy((user, ..)) => Some(user),
            KeyChangeRow::Change((_, change)) | KeyChangeRow::ChangeBy((_, change)) => Some(&mut change.stamp.by),
        }
    }

    fn queue(&self) -> UserNumber {
        match self {
            KeyChangeRow::Dropped(_) | KeyChangeRow::Change(_) => UserNumber::NONE,
            KeyChangeRow::DroppedBy((user, ..)) => *user,
            KeyChangeRow::ChangeBy((_, change)) => change.stamp.by,
        }
    }
}

/// Recent changes of a shard's keys, numbered in the order in which they were applied. That is the order of their
/// timestamps for each key, but not for the queue: a decision may have a lower one than a change that was applied
/// before it.
#[derive(Clone, Default)]
pub(crate) struct ChangeQueue {
    rows: Fifo<QueuedChange>,
    newest: Timestamp,
    dropped: Timestamp,
    lost: KeyParts,
    bytes: u64,
    hash_sum: u128,
    /// The sum of the products of each hash with its user's number.
    user_sum: u128,
}

#[derive(Clone)]
struct QueuedChange {
    change: KeyChange,
    hash: u128,
    /// The greatest timestamp up to this change. It never decreases, so a binary search can use it.
    newest: Timestamp,
}

impl ChangeQueue {
    pub(crate) fn numbers(&self) -> Range<u64> {
        self.rows.numbers()
    }

    /// The change with this number, unless it is dropped.
    pub(crate) fn get(&self, number: u64) -> Option<&KeyChange> {
        self.rows.get(number).map(|row| &row.change)
    }

    /// The number of the first change at or above `timestamp`, found by binary search on the running maximum.
    pub(crate) fn first_from(&self, timestamp: Timestamp) -> u64 {
        let Range { mut start, mut end } = self.numbers();
        while start < end && self.newest >= timestamp {
            let middle = start.midpoint(end);
            if self.rows.get(middle).is_some_and(|row| row.newest < timestamp) {
                start = middle + 1
            } else {
                end = middle
            }
        }
        end
    }

    /// The greatest timestamp of a dropped change; 0 if there is none.
    pub(crate) fn dropped(&self) -> Timestamp {
        self.dropped
    }

    /// The keys that the dropped changes may have had.
    pub(crate) fn lost(&self) -> &KeyParts {
        &self.lost
    }

    fn oldest(&self) -> Option<(Timestamp, Date)> {
        self.rows.front().map(|row| (row.change.stamp.timestamp, row.change.stamp.date))
    }

    fn push(&mut self, change: KeyChange) {
        let hash = change.hash(self.numbers().end);
        let bytes = change.bytes();
        let with_user = hash.wrapping_mul(change.stamp.by.0.into());
        self.hash_sum = self.hash_sum.wrapping_add(hash);
        self.user_sum = self.user_sum.wrapping_add(with_user);
        self.bytes += bytes;
        self.newest = self.newest.max(change.stamp.timestamp);
        self.rows.push(QueuedChange { change, hash, newest: self.newest }, bytes as usize);
    }

    /// Drops the oldest change. `user` is the owner of the queue.
    fn drop_oldest(&mut self, user: UserNumber) {
        let QueuedChange { change, hash, .. } = self.rows.front().expect("only a change that is there is dropped");
        let with_user = hash.wrapping_mul(change.stamp.by.0.into());
        self.hash_sum = self.hash_sum.wrapping_sub(*hash);
        self.user_sum = self.user_sum.wrapping_sub(with_user);
        self.bytes -= change.bytes();
        planted!(Bug::DropNotReported => {}, else self.dropped = self.dropped.max(change.stamp.timestamp));
        if user != UserNumber::NONE && self.rows.numbers().start == 0 {
            self.lost = KeyParts::of(&change.key);
        } else if !self.lost.has(&change.key) {
            self.lost.add(&KeyParts::of(&change.key), LOST_PARTS);
        }
        self.rows.drop_front();
    }

    /// The number of rows that make an earlier state of the same queue equal to this one.
    fn rows_after(&self, old: Range<u64>) -> usize {
        let new = self.numbers();
        if new == old { 0 } else { 1 + (new.end - new.start.max(old.end)) as usize }
    }

    /// The row at `index` among those that `rows_after` counts. `user` is the owner of the queue.
    fn row_after(&self, old: Range<u64>, index: usize, user: UserNumber) -> KeyChangeRow {
        let is_common = user == UserNumber::NONE;
        let dropped = (self.numbers().start, self.dropped);
        let Some(index) = index.checked_sub(1) else {
            return if is_common {
                KeyChangeRow::Dropped(dropped)
            } else {
                KeyChangeRow::DroppedBy((user, dropped, self.lost.clone()))
            };
        };
        let number = self.numbers().start.max(old.end) + index as u64;
        let change = (number, self.get(number).expect("the row was counted").clone());
        if is_common { KeyChangeRow::Change(change) } else { KeyChangeRow::ChangeBy(change) }
    }

    /// Loads a row of a snapshot or a copy of the shard `id`.
    fn load(&mut self, map: &ShardMap, id: ShardId, row: KeyChangeRow) -> Result<(), InvalidRow> {
        let user = row.queue();
        let ((count, dropped), lost) = match row {
            KeyChangeRow::Dropped(dropped) => (dropped, KeyParts::default()),
            KeyChangeRow::DroppedBy(_) | KeyChangeRow::ChangeBy(_) if user == UserNumber::NONE => {
                return Err("a user's changes of keys without a user");
            }
            KeyChangeRow::DroppedBy((_, dropped, lost)) => (dropped, lost),
            KeyChangeRow::Change((number, change)) | KeyChangeRow::ChangeBy((number, change)) => {
                let is_next = number == self.numbers().end && map.shard_of_key(&change.key) == id;
                return is_next.then(|| self.push(change)).ok_or("a change of a key of another shard, or out of order");
            }
        };
        if !(self.numbers().start..1 << 62).contains(&count) {
            return Err("dropped changes of keys that are out of order");
        }
        if count >= self.numbers().end {
            *self = ChangeQueue { rows: Fifo::starting_at(count), ..ChangeQueue::default() };
        }
        for _ in self.numbers().start..count {
            self.drop_oldest(user);
        }
        self.dropped = dropped;
        self.lost = lost;
        Ok(())
    }
}

/// Orders the copies of a shard's keys. It counts dropped changes too, and moves with the shard.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
pub(crate) struct KeysVersion {
    /// The greatest timestamp of a change.
    pub(crate) newest: Timestamp,
    pub(crate) changes: u64,
}
wire_struct!(KeysVersion { newest, changes });

/// The queues of a shard, by user.
#[derive(Clone, Default)]
pub(crate) struct KeyChanges(BTreeMap<UserNumber, ChangeQueue>);

impl KeyChanges {
    /// Each queue with its user, in the order of their numbers.
    pub(crate) fn queues(&self) -> impl Iterator<Item = (UserNumber, &ChangeQueue)> {
        self.0.iter().map(|(user, queue)| (*user, queue))
    }

    pub(super) fn version(&self) -> KeysVersion {
        let newest = self.0.values().map(|queue| queue.newest.max(queue.dropped)).max();
        let changes = self.0.values().fold(0, |sum, queue| queue.numbers().end.saturating_add(sum));
        KeysVersion { newest: newest.unwrap_or_default(), changes }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.0.values().map(|queue| queue.bytes).sum()
    }

    /// Adds what source and target of a move have in common to a digest: all but the users' numbers.
    pub(super) fn summarise(&self, sum: &mut DigestSum) {
        for (user, queue) in self.queues() {
            let Range { start, end } = queue.numbers();
            if planted!(Bug::KeyChangesStay => true, else end == 0) {
                continue;
            }
            if user == UserNumber::NONE {
                sum.row(b'K', &[&start, &end, &queue.dropped, &queue.hash_sum]);
            } else {
                sum.row(b'K', &[&start, &end, &queue.dropped, &queue.hash_sum, &queue.lost]);
            }
        }
    }

    /// Adds the queues to the digest of the state.
    pub(super) fn digest(&self, sum: &mut DigestSum) {
        self.summarise(sum);
        for (user, queue) in self.queues() {
            sum.add(queue.user_sum);
            if user != UserNumber::NONE && queue.numbers().end > 0 {
                sum.row(b'K', &[&user, &queue.numbers().end]);
            }
        }
    }

    /// A copy that shares the rows.
    pub(super) fn freeze(&mut self) -> KeyChanges {
        let freeze =
            |queue: &mut ChangeQueue| ChangeQueue { rows: queue.rows.freeze(), lost: queue.lost.clone(), ..*queue };
        KeyChanges(self.0.iter_mut().map(|(user, queue)| (*user, freeze(queue))).collect())
    }

    fn numbers(&self, user: UserNumber) -> Range<u64> {
        self.0.get(&user).map_or(0..0, ChangeQueue::numbers)
    }

    /// The number of rows that make an earlier state of the same shard equal to this one.
    pub(super) fn rows_after(&self, old: &KeyChanges) -> usize {
        self.queues().map(|(user, queue)| queue.rows_after(old.numbers(user))).sum()
    }

    /// The row at `index` among those that `rows_after` counts.
    pub(super) fn row_after(&self, old: &KeyChanges, mut index: usize) -> KeyChangeRow {
        for (user, queue) in self.queues() {
            match index.checked_sub(queue.rows_after(old.numbers(user))) {
                Some(rest) => index = rest,
                None => return queue.row_after(old.numbers(user), index, user),
            }
        }
        unreachable!("the row was counted")
    }

    /// Loads a row of a snapshot or a copy of the shard `id`.
    pub(super) fn load(&mut self, map: &ShardMap, id: ShardId, row: KeyChangeRow) -> Result<(), InvalidRow> {
        self.0.entry(row.queue()).or_default().load(map, id, row)
    }
}

/// The size of the changes in all shards of a group, and which to drop first.
#[derive(Clone, Default)]
pub(super) struct Retention {
    bytes: u64,
    /// For each user with changes: their total size, and the shards that contain them, ordered by the timestamp of the
    /// user's first change there.
    users: BTreeMap<UserNumber, (u64, BTreeSet<(Timestamp, ShardId)>)>,
    /// The queues that have changes, each by the date of its first one. Timestamps would not do: one wrong clock raises
    /// those of all groups.
    by_date: BTreeSet<(Date, ShardId, UserNumber)>,
}

/// The size of a queue, and the timestamp and date of its first change.
type Extent = (u64, Option<(Timestamp, Date)>);

impl Retention {
    /// Counts the changes of a shard that arrives.
    pub(super) fn add(&mut self, id: ShardId, changes: &KeyChanges) {
        for (user, queue) in changes.queues() {
            self.count(id, user, (0, None), (queue.bytes, queue.oldest()));
        }
    }

    /// Forgets the changes of a shard that leaves.
    pub(super) fn remove(&mut self, id: ShardId, changes: &KeyChanges) {
        for (user, queue) in changes.queues() {
            self.count(id, user, (queue.bytes, queue.oldest()), (0, None));
        }
    }

    fn count(&mut self, id: ShardId, user: UserNumber, before: Extent, after: Extent) {
        let (bytes, oldest) = self.users.entry(user).or_default();
        let (bytes_before, first_before) = before;
        let (bytes_after, first_after) = after;
        self.bytes = self.bytes - bytes_before + bytes_after;
        *bytes = *bytes - bytes_before + bytes_after;
        if first_before != first_after {
            if let Some((timestamp, date)) = first_before {
                oldest.remove(&(timestamp, id));
                self.by_date.remove(&(date, id, user));
            }
            if let Some((timestamp, date)) = first_after {
                oldest.insert((timestamp, id));
                self.by_date.insert((date, id, user));
            }
        }
        if *bytes == 0 {
            self.users.remove(&user);
        }
    }

    /// The queue with the oldest change of the user that has the most bytes.
    fn next_to_drop(&self) -> Option<(ShardId, UserNumber)> {
        let (user, (_, oldest)) = self.users.iter().max_by_key(|(_, (bytes, _))| *bytes)?;
        Some((oldest.first()?.1, *user))
    }
}

/// Changes a user's queue in a shard of this group.
fn update<R>(
    shards: &mut Shards,
    id: ShardId,
    user: UserNumber,
    change: impl FnOnce(&mut ChangeQueue, &ShardMap) -> R,
) -> R {
    let queue = shards.own.get_mut(id).expect("only keys of this group change").key_changes.0.entry(user).or_default();
    let before = (queue.bytes, queue.oldest());
    let result = change(queue, &shards.map);
    shards.keys.retention.count(id, user, before, (queue.bytes, queue.oldest()));
    result
}

pub(super) fn record(shards: &mut Shards, id: ShardId, change: KeyChange) {
    let user = change.stamp.by;
    update(shards, id, user, |queue, _| queue.push(change));
}

/// The changes of a shard, if it is in this group.
pub(crate) fn of(shards: &Shards, id: ShardId) -> Option<&KeyChanges> {
    shards.own.get(id).map(|shard| &shard.key_changes)
}

/// The changes of each shard of this group.
pub(crate) fn all(shards: &Shards) -> impl Iterator<Item = (ShardId, &KeyChanges)> {
    shards.own.iter().map(|(id, shard)| (id, &shard.key_changes))
}

/// The memory that the changes of all shards take.
pub(crate) fn bytes(shards: &Shards) -> u64 {
    shards.keys.retention.bytes
}

/// Drops a few changes if they take more than `limit` bytes. Returns whether the limit was exceeded.
pub(crate) fn trim(shards: &mut Shards, limit: u64) -> bool {
    let was_over = bytes(shards) > limit;
    for _ in 0..DROPPED_PER_STEP {
        if bytes(shards) <= limit {
            break;
        }
        let Some((id, user)) = shards.keys.retention.next_to_drop() else { break };
        update(shards, id, user, |queue, _| queue.drop_oldest(user));
    }
    was_over
}

/// The earliest date among the first changes of the queues.
pub(crate) fn oldest(shards: &Shards) -> Option<Date> {
    shards.keys.retention.by_date.first().map(|(date, ..)| *date)
}

/// Drops a change whose date is `until` or earlier; returns whether there was one.
pub(crate) fn expire_one(shards: &mut Shards, until: Date) -> bool {
    let first = shards.keys.retention.by_date.first().copied();
    let Some((_, id, user)) = first.filter(|(date, ..)| *date <= until) else { return false };
    update(shards, id, user, |queue, _| queue.drop_oldest(user));
    true
}

/// The changes of keys in a snapshot. A row is a shard, and a [`KeyChangeRow`].
pub(crate) struct KeyChangesSnapshot(Vec<(ShardId, KeyChanges)>);

impl KeyChangesSnapshot {
    pub(super) fn new(shards: &mut [Option<Shard>]) -> KeyChangesSnapshot {
        let shards = shards.iter_mut().zip(0..).filter_map(|(shard, id)| Some((ShardId(id), shard.as_mut()?)));
        KeyChangesSnapshot(shards.map(|(id, shard)| (id, shard.key_changes.freeze())).collect())
    }
}

impl SectionRows for KeyChangesSnapshot {
    fn parts(&self) -> usize {
        self.0.len()
    }

    fn len(&self, part: usize) -> usize {
        self.0[part].1.rows_after(&KeyChanges::default())
    }

    fn encode(&self, part: usize, row: usize, out: &mut Vec<u8>) {
        let (shard, changes) = &self.0[part];
        (shard, changes.row_after(&KeyChanges::default(), row)).encode(out);
    }
}

/// Loads the next row of a snapshot.
pub(crate) fn load(shards: &mut Shards, (id, row): (ShardId, KeyChangeRow)) -> Result<(), InvalidRow> {
    if !shards.own.has(id) {
        return Err("changes of keys in a shard of another group");
    }
    update(shards, id, row.queue(), |queue, map| queue.load(map, id, row))
}
