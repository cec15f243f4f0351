//! Load reports: a node's measurements for the placer. They are in no log.

use serde::{Deserialize, Serialize};

use crate::ids::{AccountId, Ballot, GroupId, NodeId, ShardId, Term};
use crate::time::Span;
use crate::wire::tolerant::{strict, tolerant};

tolerant!(NodeReport, GroupLoad);

/// Maximum number of sampled operations in a group's report.
pub const PAIRS_LIMIT: usize = 1024;

/// A node's measurements since its previous report.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct NodeReport {
    /// The time since its process started.
    pub uptime: Span,
    /// The disk of its data directory; `None` if it could not be measured.
    pub disk: Option<DiskUse>,
    /// The groups that it leads.
    pub groups: Vec<GroupReport>,
}

/// The size of a disk.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct DiskUse {
    /// The free bytes.
    pub free: u64,
    /// All bytes.
    pub total: u64,
}

impl DiskUse {
    /// The used share after writing `more` bytes, in percent: rounded up, and at most 100.
    pub fn percent_with(self, more: u64) -> u64 {
        let used = self.total.saturating_sub(self.free.saturating_sub(more));
        (u128::from(used) * 100).div_ceil(u128::from(self.total.max(1))) as u64
    }
}

/// A leader's report on its group.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct GroupReport {
    /// The group.
    pub group: GroupId,
    /// The leader's ballot.
    pub ballot: Ballot,
    /// The members that do not respond to the leader.
    pub silent: Vec<NodeId>,
    /// The time that the group's thread has worked during [`GroupLoad::span`], in percent.
    pub busy: u8,
    /// The group's shards and operations.
    pub load: GroupLoad,
}

/// The operations of a replica since it was last asked.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct GroupLoad {
    /// The measured time; zero if nothing was measured yet, which says nothing about the load.
    pub span: Span,
    /// The number of transfers, key writes and confirmed reads in that time.
    pub operations: u64,
    /// A uniform sample of them, at most [`PAIRS_LIMIT`]: a shard of this group, and that of a transfer's other account. Other
    /// operations name their shard twice.
    #[serde(with = "strict")]
    pub pairs: Vec<(ShardId, ShardId)>,
    /// The group's most frequent account in the sample, with the number of its operations there.
    #[serde(with = "strict")]
    pub hottest: Option<(AccountId, u32)>,
    /// The group's shards, sorted.
    pub shards: Vec<ShardSize>,
}

/// The size of a shard.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ShardSize {
    /// The shard.
    pub shard: ShardId,
    /// Its term.
    pub term: Term,
    /// The estimated bytes of a copy, with its history.
    pub bytes: u64,
}
