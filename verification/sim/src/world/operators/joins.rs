//! An operator who lets the last spare node join, and removes a node that belongs to no group.

use drachma_protocol::ids::{DirectoryId, NodeId};
use drachma_protocol::message::members::MembersCall;
use drachma_protocol::placement::cluster::{ClusterMap, ClusterOrder};

use super::members::MemberOperator;
use crate::checkers::ViolationClass;
use crate::coverage::CoverageKind;
use crate::disk::Crash;
use crate::shape::ClusterShape;
use crate::trace_event::TraceEvent;
use crate::world::cluster::Cluster;
use crate::world::cluster::memberships::Membership;
use crate::world::context::Context;
use crate::world::runtime::maps::ClusterMaps;

/// The nodes that do not belong to the cluster.
pub(crate) struct Outsiders {
    pub(crate) joining: Option<NodeId>,
    /// Only one is removed, so that enough are left to change members.
    pub(crate) removed: Option<NodeId>,
}

impl Outsiders {
    pub(crate) fn new(shape: &ClusterShape) -> Outsiders {
        Outsiders { joining: shape.spares.last().copied(), removed: None }
    }
}

/// Whether an order adds a node that the command line would refuse.
pub(crate) fn adds_outsider(cluster: &Cluster, call: &MembersCall) -> bool {
    call.add.iter().chain(&call.add_witnesses).chain(&call.add_read_only).any(|node| !cluster.includes(*node))
}

/// Takes the next step of the join or the removal. Orders go to a random node, and are repeated.
pub(crate) fn change_nodes(
    ctx: &mut Context<'_>,
    cluster: &mut Cluster,
    maps: &mut ClusterMaps,
    member_operator: &MemberOperator,
) {
    let seed = maps.rng.below(cluster.nodes.len() as u64) as usize;
    if !cluster.includes(cluster.nodes[seed].id) {
        return;
    }
    match cluster.outsiders {
        Outsiders { joining: Some(node), .. } => join(ctx, cluster, maps, node, seed),
        Outsiders { removed: Some(node), .. } => {
            maps.apply_order(ctx, cluster, seed, ClusterOrder::RemoveNode(node));
        }
        _ if maps.rng.chance(10) => begin_removal(ctx, cluster, member_operator, cluster.nodes[seed].id),
        _ => {}
    }
}

fn join(ctx: &mut Context<'_>, cluster: &mut Cluster, maps: &mut ClusterMaps, node: NodeId, seed: usize) {
    let Some(index) = cluster.nodes.index_of(node) else { return };
    if cluster.nodes[index].disk.map.node(node).is_some() {
        cluster.outsiders.joining = None;
        ctx.record(b"joined", || TraceEvent::Node(node, "has joined", String::new()));
        return ctx.count(CoverageKind::Growth, "node joined");
    }
    let order = |directory| ClusterOrder::Join((node, node.to_string(), directory));
    if !maps.apply_order(ctx, cluster, seed, order(cluster.nodes[index].first_directory)) {
        return;
    }
    if maps.apply_order(ctx, cluster, seed, order(DirectoryId(1))) {
        return ctx.fail("members", ViolationClass::Safety, format!("two directories have joined as {node}"));
    }
    // The seed responds when its map is saved, and the new node begins with that map.
    let map = cluster.nodes[seed].disk.map.clone();
    if map.node(node).is_some() {
        maps.apply_order(ctx, cluster, index, ClusterOrder::AdoptMap(map));
    }
}

fn begin_removal(ctx: &mut Context<'_>, cluster: &mut Cluster, member_operator: &MemberOperator, node: NodeId) {
    let is_free = |group: &Membership| group.is_steady() && !group.fact().has(node);
    if !member_operator.is_bootstrapping() && cluster.memberships.open_groups().all(is_free) {
        cluster.outsiders.removed = Some(node);
        ctx.record(b"remove", || TraceEvent::Node(node, "is to be removed", String::new()));
    }
}

/// Checks the nodes in a map that a node is about to save.
pub(crate) fn check_removals(ctx: &mut Context<'_>, cluster: &Cluster, node: usize, next: &ClusterMap) {
    let host = &cluster.nodes[node];
    let removed =
        |map: &ClusterMap| map.nodes.iter().filter(|fact| fact.is_removed).map(|fact| fact.node).collect::<Vec<_>>();
    let before = removed(&host.disk.map);
    let after = removed(next);
    if after.iter().any(|node| Some(*node) != cluster.outsiders.removed) || after.len() < before.len() {
        ctx.fail(
            "members",
            ViolationClass::Safety,
            format!("{} had {before:?} as removed, and now has {after:?}", host.id),
        );
    }
}

/// Ends the process of a node that has saved its own removal; returns whether it has.
pub(crate) fn stop_if_removed(ctx: &mut Context<'_>, cluster: &mut Cluster, node: usize) -> bool {
    let host = &cluster.nodes[node];
    let is_removed = host.disk.map.node(host.id).is_some_and(|own| own.is_removed);
    if is_removed {
        ctx.count(CoverageKind::Growth, "node removed");
        cluster.crash(ctx, node, Crash::Kill, 0);
        cluster.nodes[node].lost = true;
        cluster.healthy.remove(&cluster.nodes[node].id);
    }
    is_removed
}

/// A healed node that has not heard of another one that has joined.
pub(crate) fn unknown_node(cluster: &Cluster) -> Option<String> {
    let healthy =
        || cluster.nodes.iter().filter(|host| cluster.healthy.contains(&host.id) && cluster.includes(host.id));
    healthy().find_map(|host| {
        let unknown = healthy().find(|other| host.disk.map.node(other.id).is_none())?;
        Some(format!("{} does not know {}", host.id, unknown.id))
    })
}
