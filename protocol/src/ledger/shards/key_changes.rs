//! The recent changes of keys, for readers of the history.
//!
//! Changes of the ledger stay for ever, those of keys only while the group has room for them (`[limits] key_change_bytes`). Each
//! shard has its own queue, which moves with it. A change has the key's new value, so replaying it twice does no harm (hazard B11).
//! A shard remembers the greatest timestamp that it has dropped: its queue is complete above that, and a reader can tell a gap
//! (hazard B9).

use std::collections::BTreeSet;
use std::ops::Range;

use xxhash_rust::xxh3::{xxh3_128, xxh3_128_with_seed};

use super::{Shard, Shards};
use crate::collections::fifo::Fifo;
use crate::ids::ShardId;
use crate::ledger::digest::{DigestSum, RowHasher};
use crate::ledger::section::{Fault, Rows};
use crate::ledger::users::Stamp;
use crate::model::{Key, Value};
use crate::placement::map::ShardMap;
use crate::planted::{Bug, planted};
use crate::time::Timestamp;
use crate::wire::codec::{Encode, wire_enum, wire_struct};

/// The memory of a change in bytes, apart from its key and value.
const CHANGE_BYTES: u64 = 192;

/// Changes that are dropped in one step of an entry.
const DROPPED_PER_STEP: usize = 16;

/// The new value of a key.
#[derive(Clone)]
pub(crate) struct KeyChange {
    pub(crate) stamp: Stamp,
    pub(crate) key: Key,
    /// `None` for a deletion.
    pub(crate) value: Option<Value>,
}
wire_struct!(KeyChange { stamp, key, value });

impl KeyChange {
    fn bytes(&self) -> u64 {
        CHANGE_BYTES + (self.key.as_bytes().len() + self.value.as_ref().map_or(0, |it| it.as_bytes().len())) as u64
    }

    /// Leaves out the user, whose number differs between groups.
    fn hash(&self, number: u64) -> u128 {
        let (Stamp { date, timestamp, txn, by: _ }, key) = (self.stamp, xxh3_128(self.key.as_bytes()));
        let content = self.value.as_ref().map_or(key, |value| xxh3_128_with_seed(value.as_bytes(), key as u64));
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
    /// The number of changes that the shard has dropped, and their greatest timestamp.
    Dropped((u64, Timestamp)),
    /// The next change, with its number.
    Change((u64, KeyChange)),
}
wire_enum!(KeyChangeRow { 1 => Dropped, 2 => Change });

/// The recent changes of a shard's keys, numbered in the order in which they were applied. That is the order of their timestamps
/// for each key, but not for the shard: a decision may have a lower one than a change that was applied before it.
#[derive(Clone, Default)]
pub(crate) struct KeyChanges {
    /// Each with its hash, and the greatest timestamp up to it.
    rows: Fifo<(KeyChange, u128, Timestamp)>,
    newest: Timestamp,
    dropped: Timestamp,
    bytes: u64,
    /// The sum of the hashes, and that of their products with the users' numbers.
    sums: (u128, u128),
}

impl KeyChanges {
    /// The numbers of the changes that are kept.
    pub(crate) fn numbers(&self) -> Range<u64> {
        self.rows.numbers()
    }

    /// The change with this number, unless it is dropped.
    pub(crate) fn get(&self, number: u64) -> Option<&KeyChange> {
        self.rows.get(number).map(|(change, ..)| change)
    }

    /// A number before which all changes that are kept are below a timestamp.
    pub(crate) fn first_from(&self, timestamp: Timestamp) -> u64 {
        let Range { mut start, mut end } = self.numbers();
        while start < end && self.newest >= timestamp {
            let middle = start.midpoint(end);
            match self.rows.get(middle).is_some_and(|(.., newest)| *newest < timestamp) {
                true => start = middle + 1,
                false => end = middle,
            }
        }
        end
    }

    /// The greatest timestamp of a dropped change; 0 if there is none.
    pub(crate) fn dropped(&self) -> Timestamp {
        self.dropped
    }

    /// The greatest timestamp of all changes, kept or dropped.
    pub(super) fn newest(&self) -> Timestamp {
        self.newest.max(self.dropped)
    }

    /// The memory that they take.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    fn oldest(&self) -> Option<Timestamp> {
        self.rows.front().map(|(change, ..)| change.stamp.timestamp)
    }

    fn push(&mut self, change: KeyChange) {
        let (hash, bytes) = (change.hash(self.numbers().end), change.bytes());
        let with_user = hash.wrapping_mul(change.stamp.by.0.into());
        self.sums = (self.sums.0.wrapping_add(hash), self.sums.1.wrapping_add(with_user));
        self.bytes += bytes;
        self.newest = self.newest.max(change.stamp.timestamp);
        self.rows.push((change, hash, self.newest), bytes as usize);
    }

    fn drop_oldest(&mut self) {
        let (change, hash, _) = self.rows.front().expect("only a change that is there is dropped");
        let with_user = hash.wrapping_mul(change.stamp.by.0.into());
        self.sums = (self.sums.0.wrapping_sub(*hash), self.sums.1.wrapping_sub(with_user));
        self.bytes -= change.bytes();
        planted!(Bug::DropNotReported => {}, else self.dropped = self.dropped.max(change.stamp.timestamp));
        self.rows.drop_front();
    }

    /// Adds what source and target of a move have in common to a digest: all but the users.
    pub(super) fn summarise(&self, sum: &mut DigestSum) {
        let Range { start, end } = self.numbers();
        if planted!(Bug::KeyChangesStay => false, else end > 0) {
            sum.row(b'K', &[&start, &end, &self.dropped, &self.sums.0]);
        }
    }

    /// Adds them to the digest of the state.
    pub(super) fn digest(&self, sum: &mut DigestSum) {
        self.summarise(sum);
        sum.add(self.sums.1);
    }

    /// A copy that shares the rows.
    pub(super) fn freeze(&mut self) -> KeyChanges {
        KeyChanges { rows: self.rows.freeze(), ..*self }
    }

    /// The number of rows that make an earlier state of the same queue equal to this one.
    pub(super) fn rows_after(&self, old: &KeyChanges) -> usize {
        let (new, old) = (self.numbers(), old.numbers());
        if new == old { 0 } else { 1 + (new.end - new.start.max(old.end)) as usize }
    }

    /// One of those rows.
    pub(super) fn row_after(&self, old: &KeyChanges, index: usize) -> KeyChangeRow {
        let Some(index) = index.checked_sub(1) else {
            return KeyChangeRow::Dropped((self.numbers().start, self.dropped));
        };
        let number = self.numbers().start.max(old.numbers().end) + index as u64;
        KeyChangeRow::Change((number, self.get(number).expect("the row was counted").clone()))
    }

    /// Takes in such a row, for the shard `id`.
    pub(super) fn load(&mut self, map: &ShardMap, id: ShardId, row: KeyChangeRow) -> Result<(), Fault> {
        match row {
            KeyChangeRow::Dropped((count, dropped)) if (self.numbers().start..1 << 62).contains(&count) => {
                if count >= self.numbers().end {
                    *self = KeyChanges { rows: Fifo::starting_at(count), ..KeyChanges::default() };
                }
                (self.numbers().start..count).for_each(|_| self.drop_oldest());
                self.dropped = dropped;
            }
            KeyChangeRow::Change((number, it)) if number == self.numbers().end && map.shard_of_key(&it.key) == id => {
                self.push(it);
            }
            _ => return Err("a change of a key of another shard, or out of order"),
        }
        Ok(())
    }
}

/// The size of the changes in all shards of a group, and which to drop first.
#[derive(Clone, Default)]
pub(super) struct Retention {
    bytes: u64,
    /// The shards that have changes, each by the timestamp of its first one.
    oldest: BTreeSet<(Timestamp, ShardId)>,
}

impl Retention {
    /// Counts the changes of a shard that arrives.
    pub(super) fn add(&mut self, id: ShardId, changes: &KeyChanges) {
        self.bytes += changes.bytes;
        self.oldest.extend(changes.oldest().map(|oldest| (oldest, id)));
    }

    /// Forgets the changes of a shard that leaves.
    pub(super) fn remove(&mut self, id: ShardId, changes: &KeyChanges) {
        self.bytes -= changes.bytes;
        changes.oldest().map(|oldest| self.oldest.remove(&(oldest, id)));
    }
}

/// Changes the queue of a shard of this group.
fn update<R>(shards: &mut Shards, id: ShardId, change: impl FnOnce(&mut KeyChanges, &ShardMap) -> R) -> R {
    let changes = &mut shards.own.get_mut(id).expect("only keys of this group change").key_changes;
    let (bytes, oldest, retention) = (changes.bytes, changes.oldest(), &mut shards.keys.retention);
    let result = change(changes, &shards.map);
    retention.bytes = retention.bytes - bytes + changes.bytes;
    if changes.oldest() != oldest {
        oldest.map(|oldest| retention.oldest.remove(&(oldest, id)));
        retention.oldest.extend(changes.oldest().map(|oldest| (oldest, id)));
    }
    result
}

/// Records a change of a key in its shard.
pub(super) fn record(shards: &mut Shards, id: ShardId, change: KeyChange) {
    update(shards, id, |changes, _| changes.push(change));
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

/// Drops a few of the oldest changes if they take more than `limit` bytes; returns whether they did.
pub(crate) fn trim(shards: &mut Shards, limit: u64) -> bool {
    let was_over = bytes(shards) > limit;
    for _ in 0..DROPPED_PER_STEP {
        let Some(&(_, id)) = shards.keys.retention.oldest.first().filter(|_| bytes(shards) > limit) else { break };
        update(shards, id, |changes, _| changes.drop_oldest());
    }
    was_over
}

/// The changes of keys in a snapshot. A row is a shard, and a [`KeyChangeRow`].
pub(crate) struct KeyChangesSnapshot(Vec<(ShardId, KeyChanges)>);

impl KeyChangesSnapshot {
    /// Captures the current changes.
    pub(super) fn new(shards: &mut [Option<Shard>]) -> KeyChangesSnapshot {
        let shards = shards.iter_mut().zip(0..).filter_map(|(shard, id)| Some((ShardId(id), shard.as_mut()?)));
        KeyChangesSnapshot(shards.map(|(id, shard)| (id, shard.key_changes.freeze())).collect())
    }
}

impl Rows for KeyChangesSnapshot {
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
pub(crate) fn load(shards: &mut Shards, (id, row): (ShardId, KeyChangeRow)) -> Result<(), Fault> {
    if !shards.own.has(id) {
        return Err("changes of keys in a shard of another group");
    }
    update(shards, id, |changes, map| changes.load(map, id, row))
}
