//! Load reports: a node's measurements for the placer, and the placer's conclusions for operators. Neither is logged.

use serde::{Deserialize, Serialize};

use crate::ids::{AccountId, Ballot, GroupId, NodeId, ShardGeneration, ShardId};
use crate::message::operator::{LeaderPhase, LeaderStatus};
use crate::time::Span;
use crate::wire::tolerant::{strict, tolerant};

tolerant!(NodeReport, Measurement);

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
    /// The highest format version that it knows.
    #[serde(default)]
    pub supported_format: u8,
    /// Whether its disk keeps damaging files.
    #[serde(default)]
    pub is_disk_failing: bool,
}

/// The disk space of a node. The files of other programs do not count, so a shared disk that they have filled to 85 %
/// is an empty, smaller one.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct DiskUse {
    /// The free bytes.
    pub free: u64,
    /// The free bytes, and those of the node's data directory.
    pub total: u64,
}

impl DiskUse {
    /// The used share after writing `more` bytes, in percent: rounded up, and at most 100.
    pub fn percent_with(self, more: u64) -> u64 {
        let used = self.total.saturating_sub(self.free.saturating_sub(more));
        (u128::from(used) * 100).div_ceil(u128::from(self.total.max(1))) as u64
    }
}

#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct GroupReport {
    pub group: GroupId,
    pub ballot: Ballot,
    /// The members that do not respond to the leader.
    pub silent: Vec<NodeId>,
    /// The time that the group's thread has worked during [`GroupLoad::span`], in percent.
    pub busy: u8,
    pub load: GroupLoad,
    /// The voters that should not lead, because they are slow or outside the preferred zones.
    #[serde(default)]
    pub avoided: Vec<NodeId>,
}

impl GroupReport {
    /// The report of a node whose thread has `worked` for this long during the measurement; `None` unless the node
    /// serves as the leader. `host` locates accounts that have moved.
    pub fn of(
        group: GroupId,
        leader: &LeaderStatus,
        Measurement { mut load, partners }: Measurement,
        worked: Span,
        host: impl Fn(AccountId) -> Option<ShardId>,
    ) -> Option<GroupReport> {
        for (at, account) in partners {
            if let Some(((_, other), shard)) = load.pairs.get_mut(usize::from(at)).zip(host(account)) {
                *other = shard;
            }
        }
        let silent =
            leader.followers.iter().filter(|follower| !follower.is_heard).map(|follower| follower.node).collect();
        let busy = worked.0.saturating_mul(100).checked_div(load.span.0).unwrap_or_default().min(100) as u8;
        (leader.phase == LeaderPhase::Serving).then_some(GroupReport {
            group,
            ballot: leader.ballot,
            silent,
            busy,
            load,
            avoided: leader.latency.avoided.clone(),
        })
    }
}

/// A replica's part of a report.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct Measurement {
    /// Its load. The pairs have the birth shards of other groups' accounts, because only the node knows where those
    /// have moved.
    pub load: GroupLoad,
    /// These accounts, each with the index of its pair.
    #[serde(with = "strict")]
    pub partners: Vec<(u16, AccountId)>,
}

/// The operations of a replica since it was last asked.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct GroupLoad {
    /// The measured time; zero if nothing was measured yet, which says nothing about the load.
    pub span: Span,
    /// The number of transfers, rejections, key writes and reads at the leader in that time.
    pub operations: u64,
    /// A uniform sample of them, at most [`PAIRS_LIMIT`]: a shard of this group, and that of a transfer's other
    /// account. Other operations name their shard twice.
    #[serde(with = "strict")]
    pub pairs: Vec<(ShardId, ShardId)>,
    /// The group's most frequent account in the sample, with the number of its operations there.
    #[serde(with = "strict")]
    pub hottest: Option<(AccountId, u32)>,
    /// The group's shards, sorted.
    pub shards: Vec<ShardSize>,
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ShardSize {
    pub shard: ShardId,
    pub generation: ShardGeneration,
    /// The estimated bytes that it takes on the disk of each replica.
    pub bytes: u64,
}

/// The placer's conclusions from the latest reports.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct PlacementStatus {
    /// The data groups whose load is known, by id.
    pub groups: Vec<GroupLoadStatus>,
    /// The busiest group, if it has been overloaded for a whole period.
    pub overloaded: Option<GroupId>,
    /// The step that `balance = on` takes next.
    pub advice: Option<BalanceAdvice>,
    /// Why there is no advice for the overloaded group.
    pub obstacle: Option<String>,
    /// The dead nodes that are still members of a group.
    pub dead: Vec<DeadNode>,
    /// The spares that are up and in no group.
    pub spares: Vec<NodeId>,
    /// The groups with a majority of their voters in one zone.
    pub crowded: Vec<ZoneRisk>,
    /// The nodes with a failing disk that are still members of a group.
    #[serde(default)]
    pub failing: Vec<DeadNode>,
}

/// A group that the outage of one zone would stop.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ZoneRisk {
    pub group: GroupId,
    pub zone: String,
}

/// The load of a group, from its latest report.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct GroupLoadStatus {
    pub group: GroupId,
    pub leader: NodeId,
    /// How busy the leader's thread is, in percent.
    pub busy: u8,
    /// Operations per second; the group's side of a transfer across groups counts 1.4 times.
    pub load: u64,
    /// The load relative to the mean of these groups, in percent.
    pub of_mean: u64,
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct BalanceAdvice {
    /// The commands with which an operator would take it.
    pub commands: Vec<String>,
    /// Why, and the expected result.
    pub reason: String,
}

/// A node that needs replacing: it has been silent for `dead_after`, or its disk is failing.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct DeadNode {
    pub node: NodeId,
    /// Why it is not replaced; `None` if it is, or will be without an operator.
    pub obstacle: Option<String>,
}

impl DeadNode {
    /// The sentence for operators about a node whose disk is failing.
    pub fn failing_disk_message(&self) -> String {
        match &self.obstacle {
            Some(why) => format!("{} has a failing disk and is not replaced: {why}", self.node),
            None => format!("{} has a failing disk, and gets a spare", self.node),
        }
    }

    /// The sentence for operators about a dead node, if it needs one.
    pub fn dead_node_message(&self) -> Option<String> {
        Some(format!("{} is dead and is not replaced: {}", self.node, self.obstacle.as_ref()?))
    }
}
