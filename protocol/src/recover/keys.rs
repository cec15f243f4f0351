//! Chooses the newest copy of each shard's keys, and adds the writes that it lacks (rule 6).

use std::collections::BTreeMap;

use super::collect::{KeyCopy, pages};
use super::plan::{Owners, Source};
use crate::ids::ShardId;
use crate::message::changes::ShardKeys;
use crate::model::{KeptTotals, Key, Value};
use crate::placement::layout::Layout;
use crate::planted::{Bug, planted};
use crate::stream::Replay;
use crate::time::Timestamp;

/// The copy that is used for a shard.
#[derive(Clone, Copy)]
pub(super) struct Base<'a> {
    pub(super) source: usize,
    pub(super) copy: &'a KeyCopy,
    /// Whether it is that of the shard's healthy owner.
    is_current: bool,
}

pub(super) struct Keys<'a> {
    layout: &'a Layout,
    pub(super) bases: BTreeMap<ShardId, Base<'a>>,
    writes: BTreeMap<ShardId, BTreeMap<Key, Option<Value>>>,
}

impl<'a> Keys<'a> {
    pub(super) fn new(layout: &'a Layout, sources: &[Source<'a>], owners: &Owners<'_>) -> Keys<'a> {
        let mut bases = BTreeMap::<ShardId, Base<'a>>::new();
        for (source, it) in sources.iter().enumerate() {
            let copies = it.contents.keys.iter().map(|copy| (copy.shard, copy));
            // The writes of an uncertain tail are added one by one, so that they can be dropped.
            let copies = if it.is_healthy { BTreeMap::from_iter(copies) } else { BTreeMap::from_iter(copies.rev()) };
            for (shard, copy) in copies {
                let new = Base { source, copy, is_current: owners.of_shard(shard) == Some(source) };
                let is_newer = |old: &Base<'_>| (new.is_current, new.copy.version) > (old.is_current, old.copy.version);
                if bases
                    .get(&shard)
                    .is_none_or(|old| planted!(Bug::RecoverStaleKeys => !is_newer(old), else is_newer(old)))
                {
                    bases.insert(shard, new);
                }
            }
        }
        Keys { layout, bases, writes: BTreeMap::new() }
    }

    /// Whether the copy in use lacks a write that the copy of `source` lacks.
    pub(super) fn lacks(&self, source: usize, at: Timestamp, key: &Key) -> bool {
        self.is_older(key, at) || self.bases[&self.layout.shard_of_key(key)].source == source
    }

    /// Whether the copy in use is from before a write at this timestamp.
    pub(super) fn is_older(&self, key: &Key, at: Timestamp) -> bool {
        self.bases.get(&self.layout.shard_of_key(key)).is_none_or(|base| !base.is_current && at > base.copy.version.0)
    }

    /// Adds a write that the copy of `source` lacks. They must come in the order of their timestamps.
    pub(super) fn write(&mut self, source: usize, at: Timestamp, (key, value): (Key, Option<Value>)) {
        if self.lacks(source, at, &key) {
            self.writes.entry(self.layout.shard_of_key(&key)).or_default().insert(key, value);
        }
    }

    /// The pages of a shard's scan, from the keys of its base. It lacks the kept totals of periods that are open in `books`, which
    /// would count once these are closed again (hazard R12).
    pub(super) fn scan(
        &mut self,
        shard: ShardId,
        mut keys: BTreeMap<Key, Value>,
        books: &Replay,
        last: Timestamp,
    ) -> Vec<ShardKeys> {
        for (key, value) in self.writes.remove(&shard).unwrap_or_default() {
            match value {
                Some(value) => keys.insert(key, value),
                None => keys.remove(&key),
            };
        }
        keys.retain(|key, _| KeptTotals::closing_of(key).is_none_or(|it| it.before <= books.closed_before(it.ledger)));
        let (mut scan, mut pages) = (Vec::new(), pages(keys).into_iter().peekable());
        while scan.is_empty() || pages.peek().is_some() {
            let rows = pages.next().unwrap_or_default();
            scan.push(ShardKeys { rows, next: pages.peek().map(|page| page[0].0.clone()), last });
        }
        scan
    }
}
