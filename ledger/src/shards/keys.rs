//! The keys and their values, by shard, in order.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use drachma_protocol::ids::{ShardId, Slot};
use drachma_protocol::model::{ClosingRequest, Key, KeyEntry, SCAN_LIMIT, Scan, ScanRows, Value, checksum};
use drachma_protocol::planted::planted;
use drachma_protocol::time::Date;
use drachma_protocol::wire::codec::Encode;

use super::key_changes::{self, KeyChange, Retention};
use super::moves::MoveRestriction;
use super::sorted::{Piece, Row, SortedKeys};
use super::{Shard, Shards};
use crate::collections::usage::UsageByUser;
use crate::digest::DigestSum;
use crate::section::{InvalidRow, SectionRows};
use crate::users::{Stamp, UserNumber};

/// The memory of a key beyond its bytes and those of its value: a row in a piece that may be half empty, and the
/// reference counts and padding of two allocations. A key that expires takes up to 80 bytes more, in an index.
pub(crate) const KEY_OVERHEAD: usize = 288;
const _: () = assert!(2 * size_of::<Row>() + 2 * 48 <= KEY_OVERHEAD);

/// The bytes that a key counts towards `[limits] key_bytes`.
pub(crate) fn cost(key: &Key, value: &Value) -> usize {
    KEY_OVERHEAD + size(key, value) as usize
}

/// The cost of a key if it counts for another user than this one, and otherwise 0.
pub(crate) fn cost_to_others(shards: &Shards, key: &Key, user: UserNumber) -> usize {
    let row = shard_keys(shards, key).and_then(|rows| rows.row(key));
    row.filter(|row| row.by != user && row.by != UserNumber::NONE).map_or(0, |row| cost(key, &row.entry.value))
}

/// Adds the memory of each user's keys to a digest. It decides outcomes, so replicas must agree on it.
pub(super) fn digest_memory(memory: &UsageByUser<UserNumber>, sum: &mut DigestSum) {
    for (user, bytes) in memory.owners() {
        sum.row(b'k', &[user, &(bytes as u64)]);
    }
}

/// The [cost] of a group's keys, by the user who wrote each last.
pub(crate) fn memory(shards: &Shards) -> &UsageByUser<UserNumber> {
    &shards.keys.memory
}

/// The dates of the [`ClosingRequest`]s among a group's keys, by ledger.
pub(crate) fn closing_dates(shards: &Shards) -> &BTreeMap<u32, Date> {
    &shards.keys.closings
}

/// Updates such an index for the write of a reserved key.
#[cold]
fn index_closing(closings: &mut BTreeMap<u32, Date>, key: &Key, entry: Option<&KeyEntry>) {
    let Some(ledger) = ClosingRequest::ledger_of(key) else { return };
    match entry.and_then(|entry| ClosingRequest::from_entry(key, &entry.value)) {
        Some(request) => closings.insert(ledger, request.fence.before),
        None => closings.remove(&ledger),
    };
}

/// Sums over the keys of a shard or a group.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct KeySums {
    pub(crate) len: u64,
    /// The size of all keys and values in bytes.
    pub(crate) bytes: u64,
    /// The order-independent digest of all rows.
    pub(crate) digest: u128,
}

impl KeySums {
    fn of(key: &Key, entry: &KeyEntry) -> KeySums {
        KeySums { len: 1, bytes: size(key, &entry.value), digest: checksum::of_key(key, entry) }
    }

    fn add(&mut self, other: KeySums) {
        self.len += other.len;
        self.bytes += other.bytes;
        self.digest = self.digest.wrapping_add(other.digest);
    }

    fn sub(&mut self, other: KeySums) {
        self.len -= other.len;
        self.bytes -= other.bytes;
        self.digest = self.digest.wrapping_sub(other.digest);
    }
}

/// Totals over the keys of all shards of a group.
#[derive(Clone, Default)]
pub(super) struct GroupKeys {
    pub(super) sums: KeySums,
    memory: UsageByUser<UserNumber>,
    pub(super) retention: Retention,
    closings: BTreeMap<u32, Date>,
    /// The first expiry of a key in each shard that has one.
    due: BTreeSet<(Date, ShardId)>,
}

impl GroupKeys {
    /// Counts a shard that arrives.
    pub(super) fn add(&mut self, id: ShardId, shard: &Shard) {
        self.sums.add(shard.key_sums);
        self.memory.add_all(&shard.key_memory);
        self.closings.extend(&shard.closings);
        planted!(Bug::ExpiriesStayBehind => {}, else self.due.extend(shard.first_expiry(id)));
        self.retention.add(id, &shard.key_changes);
    }

    /// Forgets a shard that leaves.
    pub(super) fn remove(&mut self, id: ShardId, shard: &Shard) {
        self.sums.sub(shard.key_sums);
        self.memory.remove_all(&shard.key_memory);
        self.closings.retain(|ledger, _| !shard.closings.contains_key(ledger));
        if let Some(due) = shard.first_expiry(id) {
            self.due.remove(&due);
        }
        self.retention.remove(id, &shard.key_changes);
    }
}

impl Shard {
    /// Sets or removes a key, and returns its previous cost and user. The value must not be a slice of a larger buffer.
    pub(super) fn put_key(
        &mut self,
        key: &Key,
        entry: Option<KeyEntry>,
        by: UserNumber,
    ) -> Option<(usize, UserNumber)> {
        if key.is_reserved() {
            index_closing(&mut self.closings, key, entry.as_ref());
        }
        let expires_at = entry.as_ref().and_then(|entry| entry.expires_at);
        if let Some(entry) = &entry {
            self.key_sums.add(KeySums::of(key, entry));
            self.key_memory.add(by.owner(), cost(key, &entry.value));
        }
        let replaced = match entry {
            Some(entry) => self.keys.insert(key, entry, by),
            None => self.keys.remove(key),
        };
        if let Some(date) = replaced.as_ref().and_then(|(before, _)| before.expires_at) {
            self.key_expiries.remove(&(date, key.clone()));
        }
        if let Some(date) = expires_at {
            // The index shares the bytes of the row's key.
            let row = self.keys.row(key).expect("the key was just inserted");
            self.key_expiries.insert((date, row.key.clone()));
        }

        let (before, writer) = replaced?;
        self.key_sums.sub(KeySums::of(key, &before));
        self.key_memory.remove(writer.owner(), cost(key, &before.value));
        Some((cost(key, &before.value), writer))
    }

    /// Its entry in [`GroupKeys::due`], if it has a key that expires.
    fn first_expiry(&self, id: ShardId) -> Option<(Date, ShardId)> {
        self.key_expiries.first().map(|(date, _)| (*date, id))
    }
}

impl Shards {
    pub(crate) fn owns(&self, key: &Key) -> bool {
        self.own.has(self.map.shard_of_key(key))
    }

    /// The entry of a key that this group owns.
    pub(crate) fn entry(&self, key: &Key) -> Option<&KeyEntry> {
        shard_keys(self, key)?.get(key)
    }

    /// The value of a key that this group owns.
    pub(crate) fn value(&self, key: &Key) -> Option<&Value> {
        self.entry(key).map(|entry| &entry.value)
    }

    /// Sets or removes a key, in the entry at `slot`, and records the change.
    ///
    /// # Panics
    /// If another group owns it.
    pub(crate) fn set_key(&mut self, key: &Key, entry: Option<KeyEntry>, slot: Slot, stamp: Stamp) {
        let id = self.map.shard_of_key(key);
        let entry = entry.as_ref().map(KeyEntry::detached);
        self.versions.touch_key(key, slot);
        self.put_key(id, key, entry.clone(), stamp.by);
        key_changes::record(self, id, KeyChange { stamp, key: key.detached(), entry });
    }

    /// Removes a key without recording the change.
    #[cfg(any(feature = "planted", debug_assertions))]
    pub(crate) fn remove_silently(&mut self, key: &Key) {
        self.put_key(self.map.shard_of_key(key), key, None, UserNumber::NONE);
    }

    fn put_key(&mut self, id: ShardId, key: &Key, entry: Option<KeyEntry>, by: UserNumber) {
        let shard = self.own.get_mut(id).expect("this group owns every key that it writes");
        if key.is_reserved() {
            index_closing(&mut self.keys.closings, key, entry.as_ref());
        }
        self.keys.sums.sub(shard.key_sums);
        if let Some(entry) = &entry {
            self.keys.memory.add(by.owner(), cost(key, &entry.value));
        }
        let was_due = shard.first_expiry(id);
        if let Some((freed, writer)) = shard.put_key(key, entry, by) {
            self.keys.memory.remove(writer.owner(), freed);
        }
        self.keys.sums.add(shard.key_sums);
        if shard.first_expiry(id) != was_due {
            if let Some(due) = was_due {
                self.keys.due.remove(&due);
            }
            self.keys.due.extend(shard.first_expiry(id));
        }
    }

    /// Records that a key has become in doubt, or is no longer, in the entry at `slot`.
    pub(crate) fn touch_key(&mut self, key: &Key, slot: Slot) {
        self.versions.touch_key(key, slot);
    }

    pub(crate) fn key_sums(&self) -> KeySums {
        self.keys.sums
    }
}

/// The keys in the same shard as `key`, if this group owns it.
fn shard_keys<'a>(shards: &'a Shards, key: &Key) -> Option<&'a SortedKeys> {
    shards.own.get(shards.map.shard_of_key(key)).map(|shard| &shard.keys)
}

/// The user who wrote a key last.
pub(crate) fn writer(shards: &Shards, key: &Key) -> UserNumber {
    shard_keys(shards, key).and_then(|rows| rows.row(key)).map_or(UserNumber::NONE, |row| row.by)
}

/// The shards with keys that expire, each with its first expiry, in the order of these. Frozen shards are left out,
/// because the copy at their target would miss the deletion.
pub(crate) fn due_shards(shards: &Shards) -> impl Iterator<Item = (Date, ShardId)> {
    shards.keys.due.iter().copied().filter(|(_, id)| shards.shard_restriction([*id]) != Some(MoveRestriction::Frozen))
}

/// The keys of a shard whose expiry is `today` or earlier, the oldest first.
pub(crate) fn overdue(shards: &Shards, id: ShardId, today: Date) -> impl Iterator<Item = &Key> {
    let expiries = shards.own.get(id).into_iter().flat_map(|shard| &shard.key_expiries);
    expiries.take_while(move |(date, _)| *date <= today).map(|(_, key)| key)
}

/// Whether the expiry of a key is `today` or earlier. Looks the key up only if that is true of any in the group.
#[inline]
pub(crate) fn is_overdue(shards: &Shards, key: &Key, today: Date) -> bool {
    shards.keys.due.first().is_some_and(|(first, _)| *first <= today)
        && shards.entry(key).is_some_and(|entry| entry.is_overdue(today))
}

/// The rows of a scan's range, in order.
fn covered<'a>(shards: &'a Shards, scan: &'a Scan) -> impl Iterator<Item = (&'a Key, &'a KeyEntry)> {
    // The part itself is a key, too. Other parts may sort between it and the keys below it: `a`, `a-1`, `a/1`.
    let is_part = scan.from.as_bytes() == scan.from.part();
    let itself = is_part.then(|| shards.entry(&scan.from)).flatten().map(|entry| (&scan.from, entry));
    // There is no key below a part that has the maximum length of a key.
    let start = if is_part { Key::new(scan.from.part_prefix()) } else { Some(scan.from.clone()) };
    let below = start.map(|start| of_shard(shards, shards.map.shard_of_key(&start), Some(&start)));
    itself.into_iter().chain(below.into_iter().flatten()).take_while(|(key, _)| scan.covers(key))
}

/// The last of the rows of a range, up to its limit.
pub(crate) fn last(shards: &Shards, scan: &Scan) -> Option<(Key, Value)> {
    let (key, entry) = covered(shards, scan).take(scan.limit as usize).last()?;
    Some((key.clone(), entry.value.clone()))
}

/// A [page](ScanRows::page) of the rows of a range, up to its limit, and up to [`SCAN_LIMIT`] rows.
pub(crate) fn scan(shards: &Shards, scan: &Scan) -> ScanRows {
    ScanRows::page(covered(shards, scan), scan.limit.min(SCAN_LIMIT) as usize)
}

/// The keys of a shard from one on; none if the shard is in another group.
pub(crate) fn of_shard<'a>(
    shards: &'a Shards,
    id: ShardId,
    from: Option<&Key>,
) -> impl Iterator<Item = (&'a Key, &'a KeyEntry)> + use<'a> {
    shards.own.get(id).map(|shard| shard.keys.from(from)).into_iter().flatten()
}

/// All keys from one on, shard by shard.
pub(crate) fn from<'a>(
    shards: &'a Shards,
    first: ShardId,
    key: Option<&'a Key>,
) -> impl Iterator<Item = (ShardId, &'a Key, &'a KeyEntry)> {
    shards.own.iter().skip_while(move |(id, _)| *id < first).flat_map(move |(id, shard)| {
        let rows = shard.keys.from(key.filter(|_| id == first));
        rows.map(move |(key, entry)| (id, key, entry))
    })
}

fn size(key: &Key, value: &Value) -> u64 {
    (key.as_bytes().len() + value.as_bytes().len()) as u64
}

/// The keys in a snapshot, in pieces, by shard and in order.
pub(crate) struct KeysSnapshot(Vec<(ShardId, Arc<Piece>)>);

/// A row of a snapshot. Within a shard, rows are in the order of the keys.
pub(crate) type SnapshotRow = (ShardId, Key, (KeyEntry, UserNumber));

impl SectionRows for KeysSnapshot {
    fn parts(&self) -> usize {
        self.0.len()
    }

    fn len(&self, part: usize) -> usize {
        self.0[part].1.len()
    }

    fn encode(&self, part: usize, row: usize, out: &mut Vec<u8>) {
        let (shard, piece) = &self.0[part];
        let Row { key, entry, by } = &piece[row];
        (shard, key, (entry, by)).encode(out);
    }
}

impl KeysSnapshot {
    pub(super) fn new(shards: &mut [Option<Shard>]) -> KeysSnapshot {
        let shards = shards.iter_mut().zip(0..).filter_map(|(shard, id)| Some((ShardId(id), shard.as_mut()?)));
        let pieces = shards.flat_map(|(id, shard)| shard.keys.freeze().map(move |piece| (id, piece)));
        KeysSnapshot(pieces.collect())
    }
}

pub(crate) fn load(shards: &mut Shards, (shard, key, (entry, by)): SnapshotRow) -> Result<(), InvalidRow> {
    if shards.map.shard_of_key(&key) != shard || !shard_keys(shards, &key).is_some_and(|rows| rows.ends_before(&key)) {
        return Err("a key in another shard than its own, or out of order");
    }
    shards.put_key(shard, &key, Some(entry.detached()), by);
    Ok(())
}
