//! Lists a group's keys in a range, by merging its shards.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use drachma_protocol::ids::ShardId;
use drachma_protocol::message::changes::ownership_checksum;
use drachma_protocol::model::{Grant, Key, KeyEntry, KeyList, KeyPage, Permission, ScanRows};
use drachma_protocol::time::Date;

use super::read::LedgerQueryResult;
use crate::admission::locks::Lock;
use crate::commit::Participation;
use crate::lsm::effort;
use crate::shards::{Shards, keys};
use crate::state::LedgerState;

/// The ranges of a shard's keys that a user may list, as far as they can meet the list. A range is never searched for
/// the few keys that the user may read, because that could take any time.
fn readable_ranges(shards: &Shards, list: &KeyList, by: &Grant) -> Vec<(ShardId, KeyList)> {
    let with_prefix = |prefix: &[u8]| KeyList::with_prefix(prefix, list.limit).expect("the prefix is short");
    if let Some(key) = list.within_part() {
        let range = (!key.is_reserved()).then(|| (shards.map().shard_of_key(key), list.clone()));
        return range.into_iter().collect();
    }

    let mut ranges = Vec::new();
    let Some(parts) = by.parts_for(Permission::Read) else {
        let reserved = with_prefix(Key::RESERVED);
        for shard in shards.own().ids() {
            ranges.push((shard, KeyList { from: None, to: reserved.from.clone(), ..*list }));
            ranges.push((shard, KeyList { from: reserved.to.clone(), to: None, ..*list }));
        }
        return ranges;
    };
    let mut parts: Vec<&String> = parts.iter().collect();
    parts.sort_unstable();
    parts.dedup();
    for part in parts {
        let below = with_prefix(format!("{part}/").as_bytes());
        let Some(shard) = below.from.as_ref().map(|key| shards.map().shard_of_key(key)) else { continue };
        // The part alone is a key, too, unless it is empty.
        if let Some(itself) = Key::new(part.clone()) {
            ranges.push((shard, KeyList { from: Some(itself), to: Key::new(format!("{part}\0")), ..*list }));
        }
        ranges.push((shard, below));
    }
    ranges
}

/// Merges sorted sequences of different keys.
fn merged<'a>(
    mut sources: Vec<impl Iterator<Item = (&'a Key, &'a KeyEntry)>>,
) -> impl Iterator<Item = (&'a Key, &'a KeyEntry)> {
    let mut heads = BinaryHeap::new();
    for (index, source) in sources.iter_mut().enumerate() {
        heads.extend(source.next().map(|row| Reverse((row, index))));
    }
    std::iter::from_fn(move || {
        let Reverse((row, index)) = heads.pop()?;
        heads.extend(sources[index].next().map(|row| Reverse((row, index))));
        Some(row)
    })
}

/// Whether a transaction that was prepared by `requested_at` may change a list. Another group may have acknowledged its
/// commit already. Later votes are ignored, so the wait ends under any load.
pub(super) fn awaits_decision(state: &LedgerState, list: &KeyList, by: &Grant, requested_at: Date) -> bool {
    let is_listed = |key: &Key| list.covers(key) && !key.is_reserved() && by.has_for_key(Permission::Read, key);
    let changes_list = |held: &Participation| {
        held.needs.locks().iter().any(|lock| matches!(lock, Lock::Exclusive(key) if is_listed(key)))
    };
    state.commits.is_any_held(None, requested_at, changes_list)
}

/// Reads a page. With `requested_at`, it is refused while it [awaits a decision](awaits_decision).
pub(super) fn page(
    state: &LedgerState,
    list: &KeyList,
    by: &Grant,
    requested_at: Option<Date>,
) -> Result<KeyPage, LedgerQueryResult> {
    let shards = &state.shards;
    if list.within_part().is_some_and(|key| !shards.owns(key)) {
        return Err(LedgerQueryResult::Moved);
    }
    if requested_at.is_some_and(|requested_at| awaits_decision(state, list, by, requested_at)) {
        return Err(LedgerQueryResult::InDoubt);
    }
    let ranges = readable_ranges(shards, list, by);
    effort::spend(ranges.len() * effort::ROW);
    let sources = ranges.iter().map(|(shard, range)| {
        let rows = keys::of_shard(shards, *shard, range.from.as_ref().max(list.from.as_ref()));
        rows.take_while(move |(key, _)| range.covers(key) && list.covers(key))
    });
    let found = ScanRows::page(merged(sources.collect()), list.max_rows());
    let owned = shards.own().ids().filter_map(|shard| shards.map().ownership(shard));
    Ok(KeyPage { found, ownership_checksum: ownership_checksum(owned) })
}
