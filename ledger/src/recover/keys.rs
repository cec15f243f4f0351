//! Finds the value of each key after the kept transactions.
//!
//! Keys have no permanent rows. Each shard begins with its newest copy, its *base*, and the recent changes that come
//! with it. The writes that the base lacks are added, and those of transactions that are left out are undone. A write
//! is *hidden* if the base reflects it but no longer has its change. Only the transaction's footprint then reveals it.
//!
//! A *footprint* is stored with a transaction's outcome, and counts its effects. The *cut* is the timestamp below which
//! nothing is lost.
//!
//! # Invariant
//!
//! A key never keeps a value that a transaction which is left out has written, or one that was computed from such a
//! value.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::ShardId;
use drachma_protocol::message::changes::ShardKeys;
use drachma_protocol::model::{Key, KeyEntry, KeyParts, Operation, Revision, Transaction};
use drachma_protocol::placement::layout::Layout;
use drachma_protocol::planted::planted;
use drachma_protocol::time::Timestamp;

use super::collect::{KeyCopy, pages};
use super::draft::{DraftTransaction, KeyWrite, RowProof};
use super::evidence::FoundAttempt;
use super::finding::RecoveryFinding;
use super::plan::{SalvageSource, SourceOwners};
use crate::history::footprint::{LocalEffects, part_hash};
use crate::shards::evaluate::NewValue;

#[derive(Clone, Copy)]
pub(super) struct BaseCopy<'a> {
    pub(super) source: usize,
    pub(super) copy: &'a KeyCopy,
    /// Whether the copy comes from the shard's healthy owner.
    is_current: bool,
    /// The keys whose values it does not know.
    unknown: Option<&'a KeyParts>,
}

/// The writes of one transaction that a source's keys reflect, but whose changes it no longer has.
struct HiddenWrites<'a> {
    source: usize,
    local: &'a LocalEffects,
    count: usize,
}

impl BaseCopy<'_> {
    /// The timestamp up to which changes of a key may be hidden; 0 if none is.
    fn dropped_until(&self, key: &Key) -> Timestamp {
        self.copy.gaps.iter().filter(|(_, parts)| parts.has(key)).map(|(until, _)| *until).max().unwrap_or_default()
    }

    fn knows(&self, key: &Key) -> bool {
        self.unknown.is_none_or(|parts| !parts.has(key))
    }

    fn has(&self, write: &KeyWrite) -> bool {
        write.origins.iter().any(|origin| origin.source == self.source && (self.copy.is_tail || !origin.is_tail))
    }
}

/// The last known writes of a key. A timestamp of 0 means none.
#[derive(Clone, Default)]
struct LastWrites {
    /// The last write that is kept, its entry, and whether it follows all writes in the base.
    kept: Timestamp,
    entry: Option<KeyEntry>,
    is_after_base: bool,
    /// The last write that is left out, and the last such write that the base reflects.
    left_out: Timestamp,
    left_out_in_base: Timestamp,
}

/// Tracks the writes to keys during a merge, and corrects each shard's base at the end.
pub(super) struct KeyRecovery<'a> {
    layout: &'a Layout,
    sources: Vec<SalvageSource<'a>>,
    cut: Timestamp,
    pub(super) bases: BTreeMap<ShardId, BaseCopy<'a>>,
    pub(super) backups: BTreeMap<ShardId, BaseCopy<'a>>,
    /// The older copies that a base with unknown keys has replaced. They only supply the names and last values of those
    /// keys.
    pub(super) replaced: BTreeMap<ShardId, BaseCopy<'a>>,
    /// The sources that have taken part in no move since the cut, each with its shards. They have the footprint of
    /// every later write to these, and every write that their own footprints count.
    unmoved: BTreeMap<usize, BTreeSet<ShardId>>,
    writes: BTreeMap<ShardId, BTreeMap<Key, LastWrites>>,
    /// The last hidden write that is left out, by source and hash of the part; `None` for any part.
    hidden: BTreeMap<(usize, Option<u32>), Timestamp>,
    /// The hashes of the parts of all writes that are left out; `None` for any part.
    left_out_parts: BTreeSet<Option<u32>>,
}

fn parts_of(local: &LocalEffects) -> Vec<Option<u32>> {
    local.parts.all().map_or(vec![None], |parts| parts.iter().copied().map(Some).collect())
}

impl<'a> KeyRecovery<'a> {
    /// Chooses the base of each shard: the healthy owner's copy if there is one, and otherwise the newest.
    pub(super) fn new(
        layout: &'a Layout,
        sources: &[SalvageSource<'a>],
        owners: &SourceOwners<'_>,
        cut: Timestamp,
    ) -> KeyRecovery<'a> {
        let mut bases = BTreeMap::<ShardId, BaseCopy<'a>>::new();
        let mut backups = BTreeMap::new();
        let mut replaced = BTreeMap::new();
        let mut unmoved = BTreeMap::new();
        for (index, source) in sources.iter().enumerate() {
            let contents = source.contents;
            if source.rolled_back
                && source.watermark.timestamp < cut
                && sources.iter().any(|other| other.group.is_none())
            {
                continue; // The backup has writes that this group has forgotten.
            }
            if !source.rolled_back && contents.accepted.moved < cut {
                let owned = contents.accepted.shards.iter().filter(|holding| holding.arrival.is_none());
                unmoved.insert(index, owned.map(|holding| holding.shard).collect());
            }
            // The writes of an uncertain tail are added one by one, so that they need not be undone. Those of a move
            // cannot be.
            let copies = contents.keys.iter().map(|copy| (copy.shard, copy));
            let uses_tail = source.is_healthy || contents.accepted.moved != contents.chosen.moved;
            let copies: BTreeMap<_, _> = if uses_tail { copies.collect() } else { copies.rev().collect() };
            for (shard, copy) in copies {
                let unknown = contents.unknown_keys.as_ref();
                let new = BaseCopy { source: index, copy, is_current: owners.of_shard(shard) == Some(index), unknown };
                if source.group.is_none() {
                    backups.insert(shard, new);
                }
                if unknown.is_some() && source.watermark.timestamp < cut {
                    continue; // The replicas reach further, and know all keys.
                }
                let is_newer = |old: &BaseCopy<'_>| (new.is_current, copy.version) > (old.is_current, old.copy.version);
                if bases.get(&shard).is_none_or(|old| is_newer(old) != planted!(Bug::RecoverStaleKeys)) {
                    let old = bases.insert(shard, new);
                    replaced.extend(old.filter(|_| unknown.is_some()).map(|old| (shard, old)));
                }
            }
        }
        KeyRecovery {
            layout,
            sources: sources.to_vec(),
            cut,
            bases,
            backups,
            replaced,
            unmoved,
            writes: BTreeMap::new(),
            hidden: BTreeMap::new(),
            left_out_parts: BTreeSet::new(),
        }
    }

    fn base(&self, key: &Key) -> Option<BaseCopy<'a>> {
        self.bases.get(&self.layout.shard_of_key(key)).copied()
    }

    fn writes_of(&self, key: &Key) -> LastWrites {
        self.writes.get(&self.layout.shard_of_key(key)).and_then(|keys| keys.get(key)).cloned().unwrap_or_default()
    }

    fn writes_mut(&mut self, key: &Key) -> &mut LastWrites {
        self.writes.entry(self.layout.shard_of_key(key)).or_default().entry(key.clone()).or_default()
    }

    /// Whether the base of a key is from before a timestamp.
    fn is_base_before(&self, key: &Key, at: Timestamp) -> bool {
        self.base(key).is_none_or(|base| !base.is_current && base.copy.version.newest < at)
    }

    pub(super) fn is_unknown(&self, key: &Key) -> bool {
        self.base(key).is_some_and(|base| !base.knows(key))
    }

    fn is_unmoved(&self, base: BaseCopy<'_>) -> bool {
        self.unmoved.get(&base.source).is_some_and(|shards| shards.contains(&base.copy.shard))
    }

    /// The timestamp up to which a key may have a hidden write that is not kept, or not known; 0 if it has none.
    fn hidden_until(&self, key: &Key) -> Timestamp {
        let Some(base) = self.base(key).filter(|base| base.dropped_until(key) >= self.cut || !base.knows(key)) else {
            return Timestamp(0);
        };
        if !self.is_unmoved(base) {
            return base.dropped_until(key);
        }
        let known = [Some(part_hash(key)), None].into_iter().filter_map(|part| self.hidden.get(&(base.source, part)));
        known.max().copied().unwrap_or_default().min(base.dropped_until(key))
    }

    /// Whether the last write of a key so far may be one that is not kept.
    pub(super) fn is_tainted(&self, key: &Key) -> bool {
        let writes = self.writes_of(key);
        writes.left_out.max(self.hidden_until(key)) > writes.kept
    }

    /// The hidden writes of a transaction, for each source that has some.
    fn hidden_writes<'d>(&self, draft: &'d DraftTransaction) -> Vec<HiddenWrites<'d>> {
        let mut hidden = Vec::new();
        for (source, shards) in self.unmoved.iter().filter(|(source, _)| draft.is_from(**source)) {
            let Some(local) = self.sources[*source].group.and_then(|group| draft.local.get(&group)) else { continue };
            let known = draft.writes.keys().filter(|key| shards.contains(&self.layout.shard_of_key(key))).count();
            if known < local.keys as usize {
                hidden.push(HiddenWrites { source: *source, local, count: local.keys as usize - known });
            }
        }
        hidden
    }

    /// The number of a transaction's writes that survive.
    pub(super) fn surviving_writes(&self, draft: &DraftTransaction) -> usize {
        draft.writes.len() + self.hidden_writes(draft).iter().map(|hidden| hidden.count).sum::<usize>()
    }

    /// Whether the transaction may have read a value that the kept transactions do not produce, in one of the keys that
    /// it writes.
    pub(super) fn has_seen_other_values(&self, draft: &DraftTransaction) -> bool {
        let is_of_other_branch = |key: &Key, write: &KeyWrite| {
            let base = self.base(key).map(|base| base.source);
            write.origins.iter().all(|origin| Some(origin.source) != base)
                && write.origins.iter().any(|origin| self.sources[origin.source].rolled_back)
        };
        let is_left_out = |part: Option<u32>| match part {
            Some(_) => self.left_out_parts.contains(&part) || self.left_out_parts.contains(&None),
            None => !self.left_out_parts.is_empty(),
        };
        draft.writes.iter().any(|(key, write)| self.is_tainted(key) || is_of_other_branch(key, write))
            || self.hidden_writes(draft).into_iter().flat_map(|hidden| parts_of(hidden.local)).any(is_left_out)
    }

    /// Whether a key still has the value with which a source has voted. A stale survivor may hold an earlier attempt.
    fn is_as_voted(&self, key: &Key, source: usize, vote: Timestamp) -> bool {
        let is_base = self.base(key).is_some_and(|base| base.source == source);
        (is_base || self.is_base_before(key, vote)) && self.writes_of(key).kept < vote
    }

    /// Adds the writes of a committed transaction that no survivor has applied, as far as they are known.
    pub(super) fn complete(
        &self,
        draft: &mut DraftTransaction,
        transaction: &Transaction,
        attempts: &[FoundAttempt<'_>],
        revision: Revision,
    ) {
        // Collect the values that the participants computed, read and locked when they voted.
        let mut derived = BTreeMap::new();
        let mut before = BTreeMap::new();
        let mut locked = BTreeMap::new();
        let mut expiries = BTreeMap::new();
        for FoundAttempt { source, attempt } in attempts {
            let is_valid =
                |key: &Key| attempt.since.is_none_or(|since| self.is_as_voted(key, *source, since.timestamp));
            derived.extend(attempt.writes.iter().filter(|(key, _)| is_valid(key)).cloned());
            expiries.extend(attempt.expiries.iter().filter(|(key, _)| is_valid(key)).cloned());
            for (key, value) in attempt.before.iter().filter(|(key, _)| is_valid(key)) {
                if attempt.since.is_some() {
                    locked.insert(key, value);
                    before.entry(key).or_insert(value);
                } else {
                    before.insert(key, value);
                }
            }
        }

        // Puts and deletes do not depend on the old value, so the operation alone gives their result.
        let mut assigned = BTreeMap::new();
        for operation in &transaction.operations {
            match operation {
                Operation::Put(put) => _ = assigned.insert(put.key.clone(), Some(NewValue::from(put))),
                Operation::Delete(key) => _ = assigned.insert(key.clone(), None),
                Operation::Append(append) => _ = assigned.remove(&append.key),
                Operation::Add(add) => _ = assigned.remove(&add.key),
                Operation::Swap(swap) => {
                    for (key, other) in [(&swap.left, &swap.right), (&swap.right, &swap.left)] {
                        // The other key must have got the value that this one still has.
                        let written = draft.writes.get(other).map(|write| write.entry.as_ref().map(|new| &new.value));
                        let given = written.or(before.get(key).map(|value| value.as_ref()));
                        let is_unchanged = locked.get(key).is_some_and(|own| Some(own.as_ref()) == given);
                        if let Some(value) = before.get(other).filter(|_| is_unchanged) {
                            let expires_at = expiries.get(key).copied();
                            let new = (*value).clone().map(|value| NewValue { value, ttl: None, expires_at });
                            derived.insert(key.clone(), new);
                        }
                    }
                }
                _ => {}
            }
        }

        // A surviving write always takes precedence over a derived one.
        assigned.retain(|key, _| self.is_base_before(key, draft.at.timestamp));
        for (key, new) in derived.into_iter().chain(assigned) {
            let entry = new.map(|new| new.into_entry(revision, draft.at.date));
            draft.writes.entry(key).or_insert(KeyWrite { entry, origins: Vec::new() });
        }
    }

    /// Notes the next transaction as kept.
    pub(super) fn keep(&mut self, draft: &DraftTransaction) {
        for (key, write) in &draft.writes {
            let is_in_tail_of = |base: BaseCopy<'_>| {
                !base.has(write) && write.origins.iter().any(|origin| origin.source == base.source)
            };
            let is_after_base = write.origins.is_empty()
                || self.is_base_before(key, draft.at.timestamp)
                || self.base(key).is_some_and(is_in_tail_of);
            let writes = self.writes_mut(key);
            assert!(writes.kept <= draft.at.timestamp, "the writes to a key are kept in timestamp order");
            writes.kept = draft.at.timestamp;
            writes.entry.clone_from(&write.entry);
            writes.is_after_base = is_after_base;
        }
    }

    /// Notes the next transaction as left out.
    pub(super) fn leave_out(&mut self, draft: &DraftTransaction) {
        for (key, write) in &draft.writes {
            self.left_out_parts.insert(Some(part_hash(key)));
            self.writes_mut(key).left_out = draft.at.timestamp;
            // The target of a move may still have a change that the base has dropped.
            let is_applied = draft.proof == RowProof::Chosen && !write.origins.is_empty();
            if self
                .base(key)
                .is_some_and(|base| base.has(write) || (is_applied && draft.at.timestamp <= base.dropped_until(key)))
            {
                self.writes_mut(key).left_out_in_base = draft.at.timestamp;
            }
        }
        for HiddenWrites { source, local, .. } in self.hidden_writes(draft) {
            for part in parts_of(local) {
                self.left_out_parts.insert(part);
                self.hidden.insert((source, part), draft.at.timestamp);
            }
        }
    }

    /// Corrects the keys of a shard's base, so that they reflect only kept transactions. `saved` has the backup's keys.
    pub(super) fn correct(
        &self,
        shard: ShardId,
        keys: &mut BTreeMap<Key, KeyEntry>,
        saved: &BTreeMap<Key, KeyEntry>,
    ) -> Vec<RecoveryFinding> {
        let mut findings = Vec::new();
        let mut suspects: BTreeSet<Key> =
            self.writes.get(&shard).into_iter().flat_map(BTreeMap::keys).cloned().collect();
        if let Some(base) = self.bases.get(&shard)
            && (base.unknown.is_some() || base.copy.gaps.iter().any(|(until, _)| *until >= self.cut))
            && (!self.is_unmoved(*base) || self.hidden.keys().any(|(source, _)| *source == base.source))
        {
            findings.push(RecoveryFinding::UnknownKeys(shard));
            suspects.extend(keys.keys().chain(saved.keys()).cloned());
        }

        let backup = self.backups.get(&shard);
        for key in suspects {
            let writes = self.writes_of(&key);
            let dropped = self.base(&key).map_or(Timestamp(0), |base| base.dropped_until(&key));
            let entry = if writes.is_after_base || writes.kept >= dropped {
                // The last kept write is known, and no hidden write can follow it.
                writes.entry
            } else if writes.left_out_in_base.max(self.hidden_until(&key)) <= writes.kept {
                // Nothing that is left out has overwritten the last kept write, so the base is right.
                continue;
            } else if backup.is_some_and(|backup| backup.knows(&key) && backup.copy.version.newest >= dropped) {
                // The backup covers all changes that the base has dropped.
                saved.get(&key).cloned()
            } else {
                // The right value is unknown. Remove the key rather than keep a wrong value.
                findings.push(RecoveryFinding::LostKey(key.clone(), keys.get(&key).map(|entry| entry.value.clone())));
                None
            };
            match entry {
                Some(entry) => keys.insert(key, entry),
                None => keys.remove(&key),
            };
        }
        findings
    }
}

/// The pages of a scan of one shard. There is at least one.
pub(super) fn scan(keys: BTreeMap<Key, KeyEntry>, last: Timestamp) -> Vec<ShardKeys> {
    let mut scan = Vec::new();
    let mut pages = pages(keys).into_iter().peekable();
    while scan.is_empty() || pages.peek().is_some() {
        let rows = pages.next().unwrap_or_default();
        scan.push(ShardKeys { rows, next: pages.peek().map(|page| page[0].0.clone()), last });
    }
    scan
}
