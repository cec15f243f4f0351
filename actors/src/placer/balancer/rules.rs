//! The rules of disks and zones, which apply to the steps of operators and of the placer alike.

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::placement::policy::Setting;
use drachma_protocol::planted::planted;

use super::{BalancerInput, LoadObserver};

impl LoadObserver {
    /// Checks, before a copy begins, that the disks of `nodes` stay within `disk_limit` with `bytes` more. A node whose
    /// disk usage is unknown passes.
    ///
    /// # Errors
    /// Which disk would be too full.
    pub fn check_copy(&self, nodes: &[NodeId], bytes: u64, input: &BalancerInput<'_>) -> Result<(), String> {
        let limit = planted!(Bug::DiskLimitIgnored => 100, else input.policy.get(Setting::DiskLimit));
        match self.fullest(nodes, bytes).filter(|(_, percent)| *percent > limit) {
            Some((node, percent)) => {
                Err(format!("the disk of {node} would be {percent} % full; disk_limit is {limit} %"))
            }
            None => Ok(()),
        }
    }

    /// Why a running copy to these nodes must be cancelled, if a disk is beyond `disk_cancel`.
    pub fn overflow(&self, nodes: &[NodeId], input: &BalancerInput<'_>) -> Option<String> {
        let limit = input.policy.get(Setting::DiskCancel).max(input.policy.get(Setting::DiskLimit));
        let (node, percent) = self.fullest(nodes, 0).filter(|(_, percent)| *percent > limit)?;
        Some(format!("the disk of {node} is {percent} % full; disk_cancel is {limit} %"))
    }

    fn fullest(&self, nodes: &[NodeId], more: u64) -> Option<(NodeId, u64)> {
        let percent = |node: &NodeId| Some((*node, self.disk(*node)?.percent_with(more)));
        nodes.iter().filter_map(percent).max_by_key(|(_, percent)| *percent)
    }
}

/// Checks a change of a group's voters, `before` being empty for a new group. A zone that has a majority already may
/// keep it, but gets no further voter: with two zones, a dead node can still be replaced.
///
/// # Errors
/// If a zone gets a majority, or a larger one.
pub fn check_zones(map: &ClusterMap, group: GroupId, before: &[NodeId], after: &[NodeId]) -> Result<(), String> {
    let Some(zone) = map.majority_zone(after) else { return Ok(()) };
    let count = |voters: &[NodeId]| voters.iter().filter(|node| map.zone(**node) == Some(zone)).count();
    let is_no_worse = map.majority_zone(before) == Some(zone) && count(after) <= count(before);
    if is_no_worse { Ok(()) } else { Err(format!("a majority of {group} would be in zone {zone}")) }
}
