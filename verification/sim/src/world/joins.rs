//! An operator who lets the last spare node join, and removes a node that is in no group.

use drachma_protocol::ids::{DirectoryId, NodeId};
use drachma_protocol::message::members::MembersCall;
use drachma_protocol::placement::cluster::{ClusterMap, ClusterOrder};

use super::World;
use super::census::Group;
use crate::checkers::Class;
use crate::coverage::Kind;
use crate::disk::Crash;
use crate::shape::Shape;
use crate::trace_event::TraceEvent;

/// The nodes that do not belong to the cluster.
pub(super) struct Outsiders {
    joining: Option<NodeId>,
    /// Only one is removed, so that enough are left to change members.
    removed: Option<NodeId>,
}

impl Outsiders {
    pub(super) fn new(shape: &Shape) -> Outsiders {
        Outsiders { joining: shape.spares.last().copied(), removed: None }
    }
}

impl World<'_> {
    /// Whether a node has joined, and is not being removed.
    pub(super) fn is_inside(&self, node: NodeId) -> bool {
        ![self.outsiders.joining, self.outsiders.removed].contains(&Some(node))
    }

    /// Whether an order adds a node that the command line would refuse.
    pub(super) fn adds_outsider(&self, call: &MembersCall) -> bool {
        call.add.iter().chain(&call.add_witnesses).chain(&call.add_read_only).any(|node| !self.is_inside(*node))
    }

    /// Takes the next step of the join or the removal. Orders go to a random node, and are repeated.
    pub(super) fn change_nodes(&mut self) {
        let seed = self.maps.rng.below(self.nodes.len() as u64) as usize;
        if !self.is_inside(self.nodes[seed].id) {
            return;
        }
        match self.outsiders {
            Outsiders { joining: Some(node), .. } => self.join(node, seed),
            Outsiders { removed: Some(node), .. } => drop(self.order_cluster(seed, ClusterOrder::RemoveNode(node))),
            _ if self.maps.rng.chance(10) => self.begin_removal(self.nodes[seed].id),
            _ => {}
        }
    }

    fn join(&mut self, node: NodeId, seed: usize) {
        let Some(index) = self.index_of(node) else { return };
        if self.nodes[index].disk.map.node(node).is_some() {
            self.outsiders.joining = None;
            self.trace.event(self.now, b"joined", || TraceEvent::Node(node, "has joined", String::new()));
            return self.count(Kind::Growth, "node joined");
        }
        let order = |directory| ClusterOrder::Join((node, node.to_string(), directory));
        if !self.order_cluster(seed, order(self.nodes[index].first_directory)) {
            return;
        }
        if self.order_cluster(seed, order(DirectoryId(1))) {
            return self.fail("members", Class::Safety, format!("two directories have joined as {node}"));
        }
        // The seed responds when its map is saved, and the new node begins with that map.
        let map = self.nodes[seed].disk.map.clone();
        if map.node(node).is_some() {
            self.order_cluster(index, ClusterOrder::AdoptMap(map));
        }
    }

    fn begin_removal(&mut self, node: NodeId) {
        let is_free = |group: &Group| group.is_steady() && !group.fact().has(node);
        if !self.operator.is_founding() && self.census.open().all(is_free) {
            self.outsiders.removed = Some(node);
            self.trace.event(self.now, b"remove", || TraceEvent::Node(node, "is to be removed", String::new()));
        }
    }

    /// Checks the nodes in a map that a node is about to save.
    pub(super) fn judge_nodes(&mut self, node: usize, next: &ClusterMap) {
        let host = &self.nodes[node];
        let removed =
            |map: &ClusterMap| map.nodes.iter().filter(|it| it.is_removed).map(|it| it.node).collect::<Vec<_>>();
        let before = removed(&host.disk.map);
        let after = removed(next);
        if after.iter().any(|it| Some(*it) != self.outsiders.removed) || after.len() < before.len() {
            self.fail(
                "members",
                Class::Safety,
                format!("{} had {before:?} as removed, and now has {after:?}", host.id),
            );
        }
    }

    /// Ends the process of a node that has saved its own removal; returns whether it has.
    pub(super) fn stop_if_removed(&mut self, node: usize) -> bool {
        let host = &self.nodes[node];
        let is_removed = host.disk.map.node(host.id).is_some_and(|own| own.is_removed);
        if is_removed {
            self.count(Kind::Growth, "node removed");
            self.crash(node, Crash::Kill, 0);
            self.nodes[node].lost = true;
            self.healthy.remove(&self.nodes[node].id);
        }
        is_removed
    }

    /// A healed node that has not heard of another one that has joined.
    pub(super) fn unknown_node(&self) -> Option<String> {
        let healthy = || self.nodes.iter().filter(|it| self.healthy.contains(&it.id) && self.is_inside(it.id));
        healthy().find_map(|host| {
            let unknown = healthy().find(|other| host.disk.map.node(other.id).is_none())?;
            Some(format!("{} does not know {}", host.id, unknown.id))
        })
    }
}
