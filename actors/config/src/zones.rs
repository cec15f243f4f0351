//! The zones of nodes, and warnings about a cluster's layout.

use drachma_actors::placer::plan::balance::too_few_shards;
use drachma_protocol::ids::NodeId;
use drachma_protocol::placement::cluster::{ClusterMap, ZONE_LIMIT, is_zone_name};

use super::Settings;

/// Checks the name of a zone.
///
/// # Errors
/// Returns a description of the allowed names.
pub fn zone(text: &str) -> Result<String, String> {
    if is_zone_name(text) {
        Ok(text.to_owned())
    } else {
        Err(format!("a zone must have 1 to {ZONE_LIMIT} letters, digits, `-`, `_` and `.`"))
    }
}

impl Settings {
    /// Warnings about the layout in the [cluster map](Settings::cluster_map): a majority in one zone, too few shards,
    /// a node without a replica, or a preferred zone without a node. The configured zones count, because the nodes
    /// publish them with their next start.
    /// They are not among the [warnings](Settings::warnings) that every command prints: a spare has no replica, and the
    /// number of shards is final.
    pub fn layout_warnings(&self) -> Vec<String> {
        let map = self.with_zones(self.current_map.clone());
        let crowded = map.open_groups().filter_map(|fact| {
            let group = fact.group;
            let zone = map.majority_zone(&fact.voters)?;
            Some(format!("{group} has a majority of its voters in zone `{zone}`, so it stops if that zone fails"))
        });
        // A configuration with one range for each group does not mean to balance them.
        let shards = self.map.owners.len();
        let groups = self.groups.len();
        let is_fixed = shards == self.initial_map.data_groups().count();
        let is_idle = |node: &NodeId| map.open_groups().all(|fact| !fact.has(*node));
        let idle = self.listed.iter().map(|node| node.id).filter(is_idle);
        let idle = idle.filter(|node| self.read_only.iter().all(|(_, member)| member != node));
        let idle = idle.map(|node| format!("{node} has no replica of any group"));
        let empty = self.leader_zones.iter().flatten().filter(|zone| !map.has_zone(zone));
        let empty = empty.map(|zone| format!("leader_zones names `{zone}`, but no node is in that zone"));
        crowded.chain(too_few_shards(shards, groups).filter(|_| !is_fixed)).chain(idle).chain(empty).collect()
    }

    /// A map with the configured zones.
    pub(super) fn with_zones(&self, mut map: ClusterMap) -> ClusterMap {
        for fact in &mut map.nodes {
            fact.zone = self.zones.get(&fact.node).cloned().or(fact.zone.take());
        }
        map
    }
}
