//! A group's initial state and limits.

use drachma_protocol::ids::{ClusterId, GroupId, Slot};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::time::Timestamp;
use drachma_protocol::wire::codec::{Decode, DecodeError, Encode, Reader};

/// The slot of a restored snapshot, at which the first leader begins the log. It is not 0, so that an empty replica
/// lacks something, and fetches the snapshot.
pub const RESTORED_SLOT: Slot = Slot(1);

/// The initial state of a group. Derived from the cluster's configuration, and the same on every replica.
#[derive(Clone, Debug)]
pub struct Genesis {
    pub group: GroupId,
    /// The assignment of shards to groups.
    pub map: ShardMap,
    /// Accounts 1 to this number exist from the beginning, in the shards of their ids.
    pub accounts: u64,
    /// The initial balance of each of them. The shard's reserved account has the opposite balance.
    pub initial_balance: u128,
    pub limits: LedgerLimits,
    /// For a restored cluster: the clusters from which it descends, each with its cut; that of the backup is the last.
    pub ancestors: Vec<(ClusterId, Timestamp)>,
}

impl Genesis {
    /// The position before which the group's log must not begin: restored shards come from a snapshot.
    pub fn first_slot(&self) -> Slot {
        let is_restored = !self.ancestors.is_empty() && self.map.owners.contains(&self.group);
        if is_restored { RESTORED_SLOT } else { Slot(0) }
    }

    /// The map of an empty replica. In a restored cluster the group's shards belong to [`GroupId::NONE`] in it, so that
    /// they never serve without the restored snapshot.
    pub(crate) fn initial_map(&self) -> ShardMap {
        let mut map = self.map.clone();
        let awaited = map.owners.iter_mut().filter(|owner| **owner == self.group && !self.ancestors.is_empty());
        for owner in awaited {
            *owner = GroupId::NONE;
        }
        map
    }
}

/// Limits used when applying entries. They are the same on all replicas, and part of the cluster's identity.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct LedgerLimits {
    /// Maximum number of waiting operations in a group.
    pub waiting: usize,
    /// Maximum number of transactions in doubt per coordinating group.
    pub in_doubt_per_group: usize,
}

impl Default for LedgerLimits {
    fn default() -> LedgerLimits {
        LedgerLimits { waiting: 65_536, in_doubt_per_group: 65_536 }
    }
}

impl Encode for LedgerLimits {
    fn encode(&self, out: &mut Vec<u8>) {
        let LedgerLimits { waiting, in_doubt_per_group } = *self;
        (waiting as u64, in_doubt_per_group as u64).encode(out);
    }
}

impl Decode for LedgerLimits {
    fn decode(reader: &mut Reader<'_>) -> Result<LedgerLimits, DecodeError> {
        let (waiting, in_doubt_per_group): (u64, u64) = Decode::decode(reader)?;
        let size = |number: u64| usize::try_from(number).map_err(|_| DecodeError::Number);
        Ok(LedgerLimits { waiting: size(waiting)?, in_doubt_per_group: size(in_doubt_per_group)? })
    }
}
