//! The keys and their values, by shard, in order.

use std::collections::BTreeMap;
use std::sync::Arc;

use drachma_protocol::ids::{ShardId, Slot};
use drachma_protocol::model::{
    ClosingRequest, Key, REPLIES_LIMIT, ROW_BYTES, SCAN_LIMIT, Scan, ScanRows, Value, checksum,
};
use drachma_protocol::time::Date;
use drachma_protocol::wire::codec::Encode;

use super::key_changes::{self, KeyChange, Retention};
use super::sorted::{Piece, Row, SortedKeys};
use super::{Shard, Shards};
use crate::collections::usage::UsageByUser;
use crate::digest::DigestSum;
use crate::section::{InvalidRow, SectionRows};
use crate::users::{Stamp, UserNumber};

/// The memory of a key beyond its bytes and those of its value: a row in a piece that may be half empty, and the
/// reference counts and padding of two allocations.
pub(crate) const KEY_OVERHEAD: usize = 256;
const _: () = assert!(2 * size_of::<Row>() + 2 * 48 <= KEY_OVERHEAD);

/// The bytes that a key counts towards `[limits] key_bytes`.
pub(crate) fn cost(key: &Key, value: &Value) -> usize {
    KEY_OVERHEAD + size(key, value) as usize
}

/// The cost of a key if it counts for another user than this one, and otherwise 0.
pub(crate) fn cost_to_others(shards: &Shards, key: &Key, user: UserNumber) -> usize {
    let row = shard_keys(shards, key).and_then(|rows| rows.row(key));
    row.filter(|row| row.by != user && row.by != UserNumber::NONE).map_or(0, |row| cost(key, &row.value))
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
fn index_closing(closings: &mut BTreeMap<u32, Date>, key: &Key, value: Option<&Value>) {
    let Some(ledger) = ClosingRequest::ledger_of(key) else { return };
    match value.and_then(|value| ClosingRequest::from_entry(key, value)) {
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
    fn of(key: &Key, value: &Value) -> KeySums {
        KeySums { len: 1, bytes: size(key, value), digest: checksum::of_key(key, value) }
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
}

impl GroupKeys {
    /// Counts a shard that arrives.
    pub(super) fn add(&mut self, id: ShardId, shard: &Shard) {
        self.sums.add(shard.key_sums);
        self.memory.add_all(&shard.key_memory);
        self.closings.extend(&shard.closings);
        self.retention.add(id, &shard.key_changes);
    }

    /// Forgets a shard that leaves.
    pub(super) fn remove(&mut self, id: ShardId, shard: &Shard) {
        self.sums.sub(shard.key_sums);
        self.memory.remove_all(&shard.key_memory);
        self.closings.retain(|ledger, _| !shard.closings.contains_key(ledger));
        self.retention.remove(id, &shard.key_changes);
    }
}

impl Shard {
    /// Sets or removes a key, and returns its previous cost and user. The value must not be a slice of a larger buffer.
    pub(super) fn put_key(&mut self, key: &Key, value: Option<Value>, by: UserNumber) -> Option<(usize, UserNumber)> {
        if key.is_reserved() {
            index_closing(&mut self.closings, key, value.as_ref());
        }
        if let Some(value) = &value {
            self.key_sums.add(KeySums::of(key, value));
            self.key_memory.add(by.owner(), cost(key, value));
        }
        let (before, writer) = match value {
            Some(value) => self.keys.insert(key, value, by)?,
            None => self.keys.remove(key)?,
        };
        self.key_sums.sub(KeySums::of(key, &before));
        self.key_memory.remove(writer.owner(), cost(key, &before));
        Some((cost(key, &before), writer))
    }
}

impl Shards {
    pub(crate) fn owns(&self, key: &Key) -> bool {
        self.own.has(self.map.shard_of_key(key))
    }

    /// The value of a key that this group owns.
    pub(crate) fn value(&self, key: &Key) -> Option<&Value> {
        shard_keys(self, key)?.get(key)
    }

    /// Sets or removes a key, in the entry at `slot`, and records the change.
    ///
    /// # Panics
    /// If another group owns it.
    pub(crate) fn set_key(&mut self, key: &Key, value: Option<Value>, slot: Slot, stamp: Stamp) {
        let id = self.map.shard_of_key(key);
        let value = value.as_ref().map(Value::detached);
        self.versions.touch_key(key, slot);
        self.put_key(id, key, value.clone(), stamp.by);
        key_changes::record(self, id, KeyChange { stamp, key: key.detached(), value });
    }

    fn put_key(&mut self, id: ShardId, key: &Key, value: Option<Value>, by: UserNumber) {
        let shard = self.own.get_mut(id).expect("this group owns every key that it writes");
        if key.is_reserved() {
            index_closing(&mut self.keys.closings, key, value.as_ref());
        }
        self.keys.sums.sub(shard.key_sums);
        if let Some(value) = &value {
            self.keys.memory.add(by.owner(), cost(key, value));
        }
        if let Some((freed, writer)) = shard.put_key(key, value, by) {
            self.keys.memory.remove(writer.owner(), freed);
        }
        self.keys.sums.add(shard.key_sums);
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

/// The last of the rows of a range below a part, up to its limit.
pub(crate) fn last(shards: &Shards, scan: &Scan) -> Option<(Key, Value)> {
    let rows = shard_keys(shards, &scan.from)?.from(Some(&scan.from));
    let (key, value) = rows.take_while(|(key, _)| scan.covers(key)).take(scan.limit as usize).last()?;
    Some((key.clone(), value.clone()))
}

/// The rows of a range, up to its limit, up to [`SCAN_LIMIT`] rows, and up to half of [`REPLIES_LIMIT`] bytes.
pub(crate) fn scan(shards: &Shards, scan: &Scan) -> ScanRows {
    let mut found = ScanRows::default();
    let Some(rows) = shard_keys(shards, &scan.from) else { return found };
    let limit = scan.limit.min(SCAN_LIMIT) as usize;
    // The part itself is a key, too. Other parts with the same hash may be between it and the keys below it.
    let below = Key::new(scan.from.part_prefix());
    let is_part = scan.from.as_bytes() == scan.from.part();
    let itself = rows.get(&scan.from).filter(|_| is_part).map(|value| (&scan.from, value));
    let start = match &below {
        Some(below) if *below > scan.from => Some(below),
        Some(_) => Some(&scan.from),
        None => None, // The part alone has the maximum length of a key.
    };
    let rest = start.into_iter().flat_map(|start| rows.from(Some(start)));
    let rest = rest.take_while(|(key, _)| scan.covers(key));

    let mut bytes = 0;
    for (key, value) in itself.filter(|(key, _)| scan.covers(key)).into_iter().chain(rest) {
        bytes += ROW_BYTES + key.as_bytes().len() + value.as_bytes().len();
        if found.rows.len() == limit || bytes > REPLIES_LIMIT / 2 {
            found.next = Some(key.clone());
            break;
        }
        found.rows.push((key.clone(), value.clone()));
    }
    found
}

/// All keys from one on, shard by shard.
pub(crate) fn from<'a>(
    shards: &'a Shards,
    first: ShardId,
    key: Option<&'a Key>,
) -> impl Iterator<Item = (ShardId, &'a Key, &'a Value)> {
    shards.own.iter().skip_while(move |(id, _)| *id < first).flat_map(move |(id, shard)| {
        let rows = shard.keys.from(key.filter(|_| id == first));
        rows.map(move |(key, value)| (id, key, value))
    })
}

fn size(key: &Key, value: &Value) -> u64 {
    (key.as_bytes().len() + value.as_bytes().len()) as u64
}

/// The keys in a snapshot, in pieces, by shard and in order.
pub(crate) struct KeysSnapshot(Vec<(ShardId, Arc<Piece>)>);

/// A row of a snapshot. Within a shard, rows are in the order of the keys.
pub(crate) type SnapshotRow = (ShardId, Key, (Value, UserNumber));

impl SectionRows for KeysSnapshot {
    fn parts(&self) -> usize {
        self.0.len()
    }

    fn len(&self, part: usize) -> usize {
        self.0[part].1.len()
    }

    fn encode(&self, part: usize, row: usize, out: &mut Vec<u8>) {
        let (shard, piece) = &self.0[part];
        let Row { key, value, by, .. } = &piece[row];
        (shard, key, (value, by)).encode(out);
    }
}

impl KeysSnapshot {
    pub(super) fn new(shards: &mut [Option<Shard>]) -> KeysSnapshot {
        let shards = shards.iter_mut().zip(0..).filter_map(|(shard, id)| Some((ShardId(id), shard.as_mut()?)));
        let pieces = shards.flat_map(|(id, shard)| shard.keys.freeze().map(move |piece| (id, piece)));
        KeysSnapshot(pieces.collect())
    }
}

pub(crate) fn load(shards: &mut Shards, (shard, key, (value, by)): SnapshotRow) -> Result<(), InvalidRow> {
    if shards.map.shard_of_key(&key) != shard || !shard_keys(shards, &key).is_some_and(|rows| rows.ends_before(&key)) {
        return Err("a key in another shard than its own, or out of order");
    }
    shards.put_key(shard, &key, Some(value.detached()), by);
    Ok(())
}
