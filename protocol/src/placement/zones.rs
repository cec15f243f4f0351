//! Spreads replicas over zones.

use std::cmp::Reverse;

use super::cluster::{ClusterMap, GroupFact};
use crate::ids::{GroupId, NodeId};
use crate::quorum::Quorum;

/// The id of the placement group with which a cluster is bootstrapped. A successor has another one, so ask
/// [`ClusterMap::placement_group`] instead of comparing with this.
pub const FIRST_PLACEMENT_GROUP: GroupId = GroupId(0);

/// The number of replicas with which a placement group is bootstrapped, if there are enough nodes.
const PLACEMENT_REPLICAS: usize = 3;

impl ClusterMap {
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
    fn a_majority_in_one_zone_is_found() {
        let map = map("aab--", &[]);
        let found =
            [&[1, 2, 3][..], &[1, 3, 4], &[3, 4, 5], &[1], &[1, 2, 3, 4]].map(|voters| map.majority_zone(&ids(voters)));
        assert_eq!(found, [Some("a"), None, None, None, None]);
    }
}
