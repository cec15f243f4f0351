//! Spreads replicas over zones, and names the zones that are preferred for leaders.

use std::cmp::Reverse;

use super::cluster::{ClusterMap, GroupFact, is_zone_name};
use crate::ids::{GroupId, NodeId};
use crate::quorum::Quorum;
use crate::wire::codec::wire_struct;

/// The id of the placement group with which a cluster is bootstrapped. A successor has another one, so ask
/// [`ClusterMap::placement_group`] instead of comparing with this.
pub const FIRST_PLACEMENT_GROUP: GroupId = GroupId(0);

/// The number of replicas with which a placement group is bootstrapped, if there are enough nodes.
const PLACEMENT_REPLICAS: usize = 3;

/// The maximum number of zones that are preferred for leaders.
pub const LEADER_ZONES_LIMIT: usize = 16;

/// The setting `leader_zones`. It is a fact of the cluster map, so that every leader knows it, even while the placement
/// group is down. The greater of two facts wins.
#[derive(Clone, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct LeaderZones {
    /// The number of changes since the first value in `cluster.toml`.
    pub version: u64,
    /// The zones in which leaders should be; none for no preference.
    pub zones: Vec<String>,
    /// The last value in `cluster.toml`. A node that restarts with the same one does not undo an operator's change.
    pub configured: Vec<String>,
}
wire_struct!(LeaderZones { version, zones, configured });

impl LeaderZones {
    pub(super) fn is_valid(&self) -> bool {
        let is_list =
            |zones: &[String]| zones.len() <= LEADER_ZONES_LIMIT && zones.iter().all(|zone| is_zone_name(zone));
        is_list(&self.zones) && is_list(&self.configured)
    }
}

impl ClusterMap {
    /// The zones in which leaders should be; none for no preference.
    pub fn preferred_zones(&self) -> &[String] {
        self.leader_zones.as_ref().map_or(&[], |fact| &fact.zones)
    }

    /// Whether any node is in this zone.
    pub fn has_zone(&self, zone: &str) -> bool {
        self.present_nodes().any(|fact| fact.zone.as_deref() == Some(zone))
    }

    /// Whether a node is in a zone that is preferred for leaders.
    pub fn is_preferred(&self, node: NodeId) -> bool {
        self.zone(node).is_some_and(|zone| self.preferred_zones().iter().any(|preferred| preferred == zone))
    }

    /// The fact with which an operator changes the preferred zones.
    pub fn next_leader_zones(&self, zones: Vec<String>) -> LeaderZones {
        let last = self.leader_zones.as_deref().cloned().unwrap_or_default();
        LeaderZones { version: last.version.saturating_add(1), zones, ..last }
    }

    /// Records the preferred zones in the `cluster.toml` of a node that starts, if they have changed there. Returns
    /// whether the map has changed.
    pub fn record_configured_zones(&mut self, zones: &[String]) -> bool {
        let version = match &self.leader_zones {
            Some(last) if last.configured == zones => return false,
            Some(last) => last.version.saturating_add(1),
            // The map may be that of a new disk, so this must not replace what the cluster knows.
            None => 0,
        };
        self.learn_leader_zones(Some(&LeaderZones { version, zones: zones.to_vec(), configured: zones.to_vec() }))
    }

    /// Returns whether the fact was newer.
    pub(super) fn learn_leader_zones(&mut self, fact: Option<&LeaderZones>) -> bool {
        let is_newer = fact > self.leader_zones.as_deref();
        if is_newer {
            self.leader_zones = fact.cloned().map(Box::new);
        }
        is_newer
    }

    /// The zone that has a majority of these voters, so that its outage stops their group. A single voter has none.
    pub fn majority_zone(&self, voters: &[NodeId]) -> Option<&str> {
        let zones = || voters.iter().filter_map(|node| self.zone(*node));
        let has_majority =
            |zone: &&str| Quorum::new(voters.len()).is_quorum(zones().filter(|other| other == zone).count());
        if voters.len() > 1 { zones().find(has_majority) } else { None }
    }

    /// Chooses the nodes of a new placement group among `candidates`: three, or one if there are fewer. The result is
    /// sorted, and depends only on the map and the set of candidates.
    ///
    /// It prefers another zone, then a node that votes in a data group, then other groups. Of a group it takes the last
    /// full replica, which is the least likely to lead: n3, n6 and n9 in three groups of three.
    pub fn placement_founders(&self, candidates: &[NodeId]) -> Vec<NodeId> {
        let wanted = if candidates.len() < PLACEMENT_REPLICAS { 1 } else { PLACEMENT_REPLICAS };
        let mut chosen = self.complete_placement(&[], candidates, wanted);
        chosen.sort_unstable();
        chosen
    }

    /// Chooses up to `wanted` further nodes for a placement group that has the voters `staying`, as
    /// [`Self::placement_founders`] does. Returns only the new ones.
    pub fn complete_placement(&self, staying: &[NodeId], candidates: &[NodeId], wanted: usize) -> Vec<NodeId> {
        let groups_of = |node: NodeId| self.data_groups().filter(move |fact| fact.voters.contains(&node));
        let mut chosen = staying.to_vec();
        for _ in 0..wanted {
            let cost = |node: &NodeId| {
                let zone = self.zone(*node);
                let in_zone = chosen.iter().filter(|other| zone.is_some() && self.zone(**other) == zone);
                let shared = groups_of(*node).filter(|fact| chosen.iter().any(|other| fact.voters.contains(other)));
                let full = groups_of(*node).find(|fact| !fact.witnesses.contains(node));
                let place = full.map(|fact| (fact.group, Reverse(fact.voters.iter().position(|voter| voter == node))));
                let is_idle = groups_of(*node).next().is_none();
                (in_zone.count(), is_idle, full.is_none(), shared.count(), place, *node)
            };
            let next = candidates.iter().copied().filter(|node| !chosen.contains(node)).min_by_key(cost);
            chosen.extend(next);
        }
        chosen.split_off(staying.len())
    }

    /// The map of a new cluster with its placement group, on the nodes that [`Self::placement_founders`] chooses.
    #[must_use]
    pub fn with_placement_group(mut self) -> ClusterMap {
        let nodes: Vec<NodeId> = self.present_nodes().map(|fact| fact.node).collect();
        self.learn_group(&GroupFact::bootstrap_placement(FIRST_PLACEMENT_GROUP, self.placement_founders(&nodes)));
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(nodes: &[u16]) -> Vec<NodeId> {
        nodes.iter().copied().map(NodeId).collect()
    }

    /// One node for each letter of `zones`; `-` is no zone.
    fn map(zones: &str, groups: &[&[u16]]) -> ClusterMap {
        let nodes = (1..=zones.len() as u16).map(|node| (NodeId(node), format!("host:{node}")));
        let group = |(group, nodes): (u16, &&[u16])| GroupFact::bootstrap(GroupId(group), ids(nodes), Vec::new());
        let mut map = ClusterMap::bootstrap(nodes, (1..).zip(groups).map(group));
        for (fact, zone) in map.nodes.iter_mut().zip(zones.chars()) {
            fact.zone = (zone != '-').then(|| zone.to_string());
        }
        map
    }

    fn founders(map: ClusterMap) -> Vec<u16> {
        let map = map.with_placement_group();
        assert_eq!(map.check(), Ok(()));
        map.placement_group().unwrap().voters.iter().map(|node| node.0).collect()
    }

    #[test]
    fn the_placement_group_is_spread_over_zones_and_groups() {
        let three: &[&[u16]] = &[&[1, 2, 3], &[4, 5, 6], &[7, 8, 9]];
        assert_eq!(founders(map("---------", three)), [3, 6, 9]);
        assert_eq!(founders(map("abcabcabc", three)), [3, 5, 7]);
        assert_eq!(founders(map("aaaaaaaab", three)), [3, 6, 9]);
        assert_eq!(founders(map("aaaaaaaaabc", three)), [3, 10, 11]);
        assert_eq!(founders(map("-----", &three[..1])), [1, 2, 3]);
        assert_eq!(founders(map("---", &[&[2]])), [1, 2, 3]);
    }

    #[test]
    fn with_fewer_than_three_nodes_the_placement_group_has_one_replica() {
        assert_eq!([founders(map("-", &[&[1]])), founders(map("--", &[&[1]]))], [[1], [1]]);
    }

    #[test]
    fn the_latest_change_of_the_preferred_zones_wins() {
        let zones = |name: &str| vec![name.to_owned()];
        let mut running = map("abc", &[]);
        assert!(running.record_configured_zones(&zones("a")));
        running.learn_leader_zones(Some(&running.next_leader_zones(zones("b"))));
        assert!(!running.record_configured_zones(&zones("a")), "a restart undoes nothing");

        let mut new_disk = map("abc", &[]);
        new_disk.record_configured_zones(&zones("a"));
        assert!(!running.merge(&new_disk).is_new, "nor does a node with a new disk");
        new_disk.merge(&running.newer_than(&new_disk));
        assert_eq!(ids(&[1, 2]).into_iter().map(|node| new_disk.is_preferred(node)).collect::<Vec<_>>(), [false, true]);

        assert!(running.record_configured_zones(&zones("c")));
        assert_eq!(running.preferred_zones(), zones("c"));
    }

    #[test]
    fn the_preferred_zones_are_limited() {
        let mut map = map("abc", &[]);
        for (count, is_valid) in [(LEADER_ZONES_LIMIT, true), (LEADER_ZONES_LIMIT + 1, false)] {
            map.learn_leader_zones(Some(&map.next_leader_zones(vec!["a".to_owned(); count])));
            assert_eq!(map.check().is_ok(), is_valid);
        }
    }

    #[test]
    fn a_majority_in_one_zone_is_found() {
        let map = map("aab--", &[]);
        let found =
            [&[1, 2, 3][..], &[1, 3, 4], &[3, 4, 5], &[1], &[1, 2, 3, 4]].map(|voters| map.majority_zone(&ids(voters)));
        assert_eq!(found, [Some("a"), None, None, None, None]);
    }
}
