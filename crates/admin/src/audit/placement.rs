//! Determines each shard's owner from the audited replicas (hazard G27). Has no I/O.

use std::collections::BTreeMap;

use drachma_protocol::ids::{GroupId, ShardId};

use super::report::AuditReport;

/// The groups that have each shard.
#[derive(Debug)]
pub(super) struct Placement {
    groups: BTreeMap<ShardId, Vec<GroupId>>,
    /// Whether every group has listed its shards, at the epoch of its totals.
    is_complete: bool,
}

impl Placement {
    /// From the shards that each group has, of `shards` in all. `None` for a group whose shards are unknown.
    pub(super) fn new(shards: usize, listed: Vec<(GroupId, Option<Vec<ShardId>>)>) -> Placement {
        let mut groups: BTreeMap<_, _> = (0..).map(ShardId).take(shards).map(|shard| (shard, Vec::new())).collect();
        let is_complete = listed.iter().all(|(_, own)| own.is_some());
        for (group, own) in listed {
            own.into_iter().flatten().for_each(|shard| groups.entry(shard).or_default().push(group));
        }
        Placement { groups, is_complete }
    }

    /// Whether each shard is in exactly one group. Otherwise the sums over all groups mean nothing.
    pub(super) fn is_whole(&self) -> bool {
        self.is_complete && self.groups.values().all(|groups| groups.len() == 1)
    }

    /// The groups that have a shard.
    pub(super) fn groups_of(&self, shard: ShardId) -> &[GroupId] {
        self.groups.get(&shard).map_or(&[], Vec::as_slice)
    }

    /// Reports the shards that are not in exactly one group. Two owners are a violation only if they were seen
    /// `at_one_moment`.
    pub(super) fn judge(&self, at_one_moment: bool, report: &mut AuditReport) {
        for (shard, groups) in &self.groups {
            match groups[..] {
                [] if self.is_complete => report.incomplete(format!("{shard} is in no group: its move has not ended")),
                [first, second, ..] if at_one_moment => {
                    report.violated(format!("{shard} is in both {first} and {second}"))
                }
                [first, second, ..] => report.incomplete(format!("{shard} has moved between {first} and {second}")),
                _ => {}
            }
        }
    }
}
