//! Selects the node of a group to contact, using hints about leaders and reachability.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{GroupId, NodeId};
use crate::quorum::Quorum;

/// The groups with their nodes and probable leaders.
#[derive(Clone, Debug)]
pub struct Routes {
    groups: BTreeMap<GroupId, Route>,
    down: BTreeSet<NodeId>,
}

#[derive(Clone, Debug, Default)]
struct Route {
    // The voters that may lead.
    nodes: Vec<NodeId>,
    // The other voters. They only count for the majority.
    witnesses: Vec<NodeId>,
    // An index into `nodes`.
    current: usize,
    // Nodes that reported no quorum since the last successful response.
    no_quorum: BTreeSet<NodeId>,
    // Nodes that did not respond or had no quorum, since the last successful response or the last hint to them.
    failed: BTreeSet<NodeId>,
}

impl Routes {
    pub fn new(groups: impl IntoIterator<Item = (GroupId, Vec<NodeId>)>) -> Routes {
        let route = |nodes| Route { nodes, ..Route::default() };
        let groups = groups.into_iter().map(|(group, nodes)| (group, route(nodes))).collect();
        Routes { groups, down: BTreeSet::new() }
    }

    /// Adds a group, or changes its voters. The probable leader stays the same if it is still among them.
    pub fn set(&mut self, group: GroupId, voters: &[NodeId], witnesses: &[NodeId]) {
        let before = self.target(group);
        let route = self.groups.entry(group).or_default();
        (route.witnesses, route.nodes) = voters.iter().partition(|node| witnesses.contains(node));
        route.no_quorum.retain(|node| voters.contains(node));
        route.failed.retain(|node| voters.contains(node));
        let kept = route.nodes.iter().position(|node| Some(*node) == before);
        route.current = kept.or(route.nodes.iter().position(|node| !self.down.contains(node))).unwrap_or(0);
    }

    pub fn remove(&mut self, group: GroupId) {
        self.groups.remove(&group);
    }

    /// The node to contact next; `None` if the group is unknown.
    pub fn target(&self, group: GroupId) -> Option<NodeId> {
        let route = self.groups.get(&group)?;
        route.nodes.get(route.current).copied()
    }

    pub fn groups(&self) -> impl Iterator<Item = GroupId> + use<'_> {
        self.groups.keys().copied()
    }

    /// The nodes that may lead a group: its voters, except for witnesses.
    pub fn nodes(&self, group: GroupId) -> &[NodeId] {
        self.groups.get(&group).map_or(&[], |route| &route.nodes)
    }

    /// The voters of a group, including witnesses.
    pub fn voters(&self, group: GroupId) -> impl Iterator<Item = NodeId> + use<'_> {
        self.groups.get(&group).into_iter().flat_map(|route| route.nodes.iter().chain(&route.witnesses)).copied()
    }

    /// Follows a node's hint about the leader. Without a usable hint, selects the next reachable node.
    pub fn redirect(&mut self, group: GroupId, from: NodeId, leader: Option<NodeId>, no_quorum: bool) {
        let Some(route) = self.groups.get_mut(&group) else { return };
        if no_quorum {
            route.no_quorum.insert(from);
            route.failed.insert(from);
        } else {
            route.no_quorum.remove(&from);
        }
        if route.nodes.get(route.current) != Some(&from) {
            return; // Another node was selected meanwhile.
        }
        // Ignore one hint to a node that failed to respond: the hint may be outdated, or the node may lead by now.
        // Otherwise two nodes in a minority partition would redirect a client to each other forever.
        let is_usable = |node: &NodeId| *node != from && !self.down.contains(node) && !route.failed.remove(node);
        let hinted = leader.filter(is_usable);
        match hinted.and_then(|node| route.nodes.iter().position(|n| *n == node)) {
            Some(index) => route.current = index,
            None => self.advance(group),
        }
    }

    /// The current node did not respond: selects the next one, and ignores the next hint back.
    pub fn on_timeout(&mut self, group: GroupId) {
        if let Some(route) = self.groups.get_mut(&group) {
            route.failed.extend(route.nodes.get(route.current).copied());
        }
        self.advance(group);
    }

    /// Selects the next node.
    pub fn advance(&mut self, group: GroupId) {
        let Some(route) = self.groups.get_mut(&group) else { return };
        let count = route.nodes.len();
        let next = (1..=count).map(|step| (route.current + step) % count.max(1));
        let up = next.clone().find(|index| !self.down.contains(&route.nodes[*index]));
        route.current = up.or(next.clone().next()).unwrap_or(0);
    }

    /// Records that a node responded as leader of the group.
    pub fn confirm(&mut self, group: GroupId, node: NodeId) {
        let Some(route) = self.groups.get_mut(&group) else { return };
        route.no_quorum.clear();
        route.failed.clear();
        if let Some(index) = route.nodes.iter().position(|n| *n == node) {
            route.current = index;
        }
    }

    /// Records that a connection was made or lost.
    pub fn on_link_change(&mut self, node: NodeId, up: bool) {
        if up {
            self.down.remove(&node);
            return;
        }
        self.down.insert(node);
        let lost: Vec<GroupId> =
            self.groups.keys().copied().filter(|group| self.target(*group) == Some(node)).collect();
        for group in lost {
            self.advance(group);
        }
    }

    /// Whether the group seems unavailable: fewer than a majority of its voters are reachable, or all reachable ones
    /// that may lead reported no quorum.
    pub fn unavailable(&self, group: GroupId) -> bool {
        let Some(route) = self.groups.get(&group) else { return true };
        let is_up = |node: &NodeId| !self.down.contains(node);
        let quorum = Quorum::new(self.voters(group).count().max(1));
        !quorum.is_quorum(self.voters(group).filter(is_up).count())
            || route.nodes.iter().all(|node| self.cannot_lead(group, *node))
    }

    /// Whether a node is unreachable, or has reported that the group has no quorum.
    pub fn cannot_lead(&self, group: GroupId, node: NodeId) -> bool {
        self.down.contains(&node) || self.groups.get(&group).is_some_and(|route| route.no_quorum.contains(&node))
    }
}

#[cfg(test)]
mod tests {
    use super::Routes;
    use crate::ids::{GroupId, NodeId};

    fn routes() -> Routes {
        Routes::new([(GroupId(1), vec![NodeId(1), NodeId(2), NodeId(3)])])
    }

    #[test]
    fn hints_are_followed_and_dead_nodes_skipped() {
        let mut routes = routes();
        let g = GroupId(1);
        assert_eq!(routes.target(g), Some(NodeId(1)));
        routes.redirect(g, NodeId(1), Some(NodeId(3)), false);
        assert_eq!(routes.target(g), Some(NodeId(3)));
        routes.on_link_change(NodeId(1), false);
        routes.on_link_change(NodeId(3), false);
        assert_eq!(routes.target(g), Some(NodeId(2)));
    }

    #[test]
    fn a_hint_to_an_unresponsive_node_is_ignored_once() {
        let mut routes = routes();
        let g = GroupId(1);
        // Node 1 does not respond; node 2, in a minority partition, still considers it the leader; node 3 leads.
        routes.on_timeout(g);
        assert_eq!(routes.target(g), Some(NodeId(2)));
        routes.redirect(g, NodeId(2), Some(NodeId(1)), false);
        assert_eq!(routes.target(g), Some(NodeId(3)));
        // Alternatively, node 1 leads and is back: the next hint is followed.
        routes.redirect(g, NodeId(3), Some(NodeId(1)), false);
        assert_eq!(routes.target(g), Some(NodeId(1)));
        routes.confirm(g, NodeId(3));
        routes.redirect(g, NodeId(3), Some(NodeId(1)), false);
        assert_eq!(routes.target(g), Some(NodeId(1)), "hints count again after a successful response");
    }

    #[test]
    fn a_client_escapes_a_redirect_loop_between_two_nodes() {
        let g = GroupId(1);
        let mut routes = Routes::new([(g, (1..=5).map(NodeId).collect())]);
        // Nodes 1 and 2 are in a minority partition: one has lost its quorum, the other still follows it.
        routes.redirect(g, NodeId(1), None, true);
        assert_eq!(routes.target(g), Some(NodeId(2)));
        routes.redirect(g, NodeId(2), Some(NodeId(1)), false);
        assert_eq!(routes.target(g), Some(NodeId(3)));
    }

    #[test]
    fn new_members_keep_the_leader_if_it_stays() {
        let mut routes = routes();
        let g = GroupId(1);
        routes.confirm(g, NodeId(3));
        routes.set(g, &[3, 4, 5].map(NodeId), &[]);
        assert_eq!(routes.target(g), Some(NodeId(3)));
        routes.on_link_change(NodeId(4), false);
        routes.set(g, &[4, 5, 6].map(NodeId), &[]);
        assert_eq!(routes.target(g), Some(NodeId(5)));
        routes.remove(g);
        assert_eq!(routes.target(g), None);
    }

    #[test]
    fn a_witness_is_never_contacted_but_counts_for_the_majority() {
        let mut routes = routes();
        let g = GroupId(1);
        routes.set(g, &[1, 2, 3].map(NodeId), &[NodeId(2)]);
        routes.on_link_change(NodeId(1), false);
        assert_eq!((routes.target(g), routes.unavailable(g)), (Some(NodeId(3)), false));
        routes.on_link_change(NodeId(2), false);
        assert!(routes.unavailable(g));
    }

    #[test]
    fn a_group_without_a_majority_is_unavailable() {
        let mut routes = routes();
        let g = GroupId(1);
        assert!(!routes.unavailable(g));
        routes.on_link_change(NodeId(1), false);
        assert!(!routes.unavailable(g));
        routes.redirect(g, NodeId(2), None, true);
        routes.redirect(g, NodeId(3), None, true);
        assert!(routes.unavailable(g));
        routes.confirm(g, NodeId(2));
        assert!(!routes.unavailable(g));
        routes.on_link_change(NodeId(2), false);
        assert!(routes.unavailable(g));
    }
}
