//! The shards that this group owns.

use super::Shard;
use super::pending::PendingTransfers;
use crate::ids::ShardId;
use crate::ledger::history::residents::Stay;
use crate::message::command::Capacity;

/// The shards by id; `None` for those of other groups.
#[derive(Clone)]
pub(crate) struct OwnShards(pub(super) Vec<Option<Shard>>);

impl OwnShards {
    /// Whether a shard is in this group.
    pub(crate) fn has(&self, shard: ShardId) -> bool {
        self.get(shard).is_some()
    }

    /// Whether this group has no shard.
    pub(crate) fn is_empty(&self) -> bool {
        self.iter().next().is_none()
    }

    /// The stay of a shard, if it is in this group.
    pub(crate) fn stay(&self, shard: ShardId) -> Option<Stay> {
        self.get(shard).map(|shard| shard.stay)
    }

    /// The shards that have come by a move, with their stays.
    pub(crate) fn arrived(&self) -> Vec<(ShardId, Stay)> {
        let all = self.iter().map(|(id, shard)| (id, shard.stay));
        all.filter(|(_, stay)| *stay != Stay::default()).collect()
    }

    /// The part of the group's capacity that one of its shards takes, and the number of its keys.
    pub(crate) fn size(&self, shard: ShardId) -> Option<(Capacity, u64)> {
        self.get(shard).map(|shard| (shard.size(), shard.key_sums.len))
    }

    /// The pending transfers of each shard.
    pub(crate) fn pending(&self) -> impl Iterator<Item = &PendingTransfers> {
        self.iter().map(|(_, shard)| &shard.pending)
    }

    pub(super) fn get(&self, shard: ShardId) -> Option<&Shard> {
        self.0.get(usize::from(shard.0))?.as_ref()
    }

    pub(super) fn get_mut(&mut self, shard: ShardId) -> Option<&mut Shard> {
        self.0.get_mut(usize::from(shard.0))?.as_mut()
    }

    /// All of them, sorted by id.
    pub(super) fn iter(&self) -> impl Iterator<Item = (ShardId, &Shard)> {
        let shards = self.0.iter().enumerate();
        shards.filter_map(|(id, shard)| Some((ShardId(id as u16), shard.as_ref()?)))
    }
}
