//! The shards that this group owns.

use drachma_protocol::ids::{ShardId, TxnId};
use drachma_protocol::message::command::Capacity;

use super::pending::PendingTransfers;
use super::{Shard, Shards};
use crate::digest::DigestSum;
use crate::history::row_owners::OwnershipPeriod;
use crate::section::{InvalidRow, SectionRow};

/// The shards by id; `None` for those of other groups.
#[derive(Clone)]
pub(crate) struct OwnShards(pub(super) Vec<Option<Shard>>);

impl OwnShards {
    pub(crate) fn has(&self, shard: ShardId) -> bool {
        self.get(shard).is_some()
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = ShardId> {
        self.iter().map(|(id, _)| id)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.iter().next().is_none()
    }

    /// The ownership period of a shard, if it is in this group.
    pub(crate) fn period(&self, shard: ShardId) -> Option<OwnershipPeriod> {
        self.get(shard).map(|shard| shard.period)
    }

    /// The shards that have arrived by a move, with their ownership periods.
    pub(crate) fn arrived(&self) -> Vec<(ShardId, OwnershipPeriod)> {
        let all = self.iter().map(|(id, shard)| (id, shard.period));
        all.filter(|(_, period)| *period != OwnershipPeriod::default()).collect()
    }

    /// The part of the group's capacity that one of its shards takes, and the number of its keys.
    pub(crate) fn size(&self, shard: ShardId) -> Option<(Capacity, u64)> {
        self.get(shard).map(|shard| (shard.size(), shard.key_sums.len))
    }

    /// The checksums of the outcomes that were recorded in each shard, if there are any.
    pub(crate) fn outcome_sums(&self) -> impl Iterator<Item = OutcomeSum> {
        self.iter().map(|(id, shard)| (id, shard.outcomes)).filter(|(_, sum)| *sum != 0)
    }

    pub(crate) fn pending(&self) -> impl Iterator<Item = &PendingTransfers> {
        self.iter().map(|(_, shard)| &shard.pending)
    }

    pub(super) fn get(&self, shard: ShardId) -> Option<&Shard> {
        self.0.get(usize::from(shard.0))?.as_ref()
    }

    pub(super) fn get_mut(&mut self, shard: ShardId) -> Option<&mut Shard> {
        self.0.get_mut(usize::from(shard.0))?.as_mut()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (ShardId, &Shard)> {
        let shards = self.0.iter().enumerate();
        shards.filter_map(|(id, shard)| Some((ShardId(id as u16), shard.as_ref()?)))
    }
}

/// A shard with the checksum of its outcomes.
pub(crate) type OutcomeSum = (ShardId, u128);

/// [`Shards::sum`] covers these rows.
impl SectionRow for OutcomeSum {
    fn digest(&self, _: &mut DigestSum) {}
}

/// Adds the checksum of a new outcome or record to the shard of its id. An id outside all ranges has none, and is not
/// in the change stream either.
pub(crate) fn count_outcome(shards: &mut Shards, txn: TxnId, checksum: u128) {
    if let Some(shard) = shards.locate(txn.first).and_then(|id| shards.own.get_mut(id)) {
        shard.outcomes = shard.outcomes.wrapping_add(checksum);
    }
}

/// Loads the next row of a snapshot.
pub(crate) fn load(shards: &mut Shards, (id, sum): OutcomeSum) -> Result<(), InvalidRow> {
    shards.own.get_mut(id).ok_or("outcomes in a shard of another group")?.outcomes = sum;
    Ok(())
}
