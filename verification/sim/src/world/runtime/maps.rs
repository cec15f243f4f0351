//! The cluster maps of the nodes: how they are saved and exchanged, and the replicas that nodes create and delete for
//! them.
//!
//! A node acts only on a map that is on its disk. Creating or deleting a replica takes the place of a sync of the log,
//! so a crash can interrupt it at any disk operation.
//!
//! A *fact* is a map's record of one group or node. A node's *draft* is its map in memory, which may not be saved yet.

use drachma_actors::gossip::{ClusterMapSync, MapSyncOutput, ROUND};
use drachma_protocol::ids::{Incarnation, NodeId};
use drachma_protocol::message::client::{MapDone, Response};
use drachma_protocol::message::gossip::MapMessage;
use drachma_protocol::placement::cluster::{
    ClusterMap, ClusterOrder, ClusterResult, GroupFact, GroupStage, ReconcileAction,
};
use drachma_protocol::placement::trust::HostedReplicas;
use drachma_protocol::rng::Rng;

use super::Runtime;
use super::access::{self, AccessLists};
use crate::checkers::{ReplicaDeletion, ViolationClass};
use crate::coverage::CoverageKind;
use crate::disk::DiskError;
use crate::draw::{exponential, permille};
use crate::faults::{FaultPoint, TrapPoint};
use crate::network::Endpoint;
use crate::node::Node;
use crate::trace_event::TraceEvent;
use crate::world::cluster::Cluster;
use crate::world::cluster::nodes::Nodes;
use crate::world::context::Context;
use crate::world::events::Event;
use crate::world::operators::{joins, members};

/// Interval between two rounds of map sync, in microseconds.
pub(crate) const EXCHANGE_EVERY: u64 = ROUND.0;

impl ClusterMaps {
    /// Gives an order to a node's map; returns whether the node has carried it out.
    pub(crate) fn apply_order(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        node: usize,
        order: ClusterOrder,
    ) -> bool {
        let runs = cluster.nodes[node].is_up() && !cluster.nodes[node].paused;
        runs && matches!(self.with_sync(ctx, cluster, node, |sync, _| sync.order(order)), ClusterResult::Done(_))
    }

    /// Acts as the operator who gives a node another node's map. That is needed if the map has news of a group, and no
    /// peer that the node both reaches and trusts can confirm it.
    fn adopt_unverifiable_map(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster, node: usize) {
        let runs = |peer: &&Node| peer.is_up() && !peer.paused && (!ctx.healed || cluster.healthy.contains(&peer.id));
        let running = || cluster.nodes.iter().filter(runs).filter(|peer| cluster.includes(peer.id));
        let Some(own) = running().find(|host| host.id == cluster.nodes[node].id).map(|host| host.map_sync.draft())
        else {
            return;
        };
        let can_verify = |fact: &GroupFact| {
            let has_news = |peer: &Node| peer.map_sync.draft().group(fact.group).is_some_and(|known| own.lacks(known));
            let id = cluster.nodes[node].id;
            // A replica of a closed group needs the report of one of its last voters. An empty one cannot make that
            // itself.
            let needs_report = fact.stage == GroupStage::Closed
                && cluster.nodes[node].disk.hosted().contains_key(&fact.group)
                && cluster.nodes[node].map_sync.unverified().iter().any(|(group, _)| *group == fact.group);
            let can_report = |peer: &Node| !needs_report || (fact.has(peer.id) && !fact.read_only.contains(&peer.id));
            running().any(|peer| {
                own.trusts(peer.id, fact) && has_news(peer) && can_report(peer) && cluster.reaches(id, peer.id)
            })
        };
        let is_stuck = |fact: &GroupFact| fact.stage > GroupStage::Reserved && own.lacks(fact) && !can_verify(fact);
        if let Some(map) = running().map(|peer| &peer.disk.map).find(|map| map.groups.iter().any(is_stuck)).cloned() {
            ctx.count(CoverageKind::Growth, "map adopted");
            self.apply_order(ctx, cluster, node, ClusterOrder::AdoptMap(map));
        }
    }
}

/// Saves and delivers the cluster maps and access lists of all nodes.
pub(crate) struct ClusterMaps {
    /// Every fact that some node has saved.
    pub(crate) known: ClusterMap,
    pub(crate) rng: Rng,
    pub(crate) lists: AccessLists,
}

impl ClusterMaps {
    pub(crate) fn new(initial_map: ClusterMap, initial_users: String, rng: Rng) -> ClusterMaps {
        ClusterMaps { known: initial_map, rng, lists: AccessLists::new(initial_users) }
    }

    /// Calls a node's map sync, and executes its outputs. Its roles may have inputs afterwards.
    pub(crate) fn with_sync<T>(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        node: usize,
        call: impl FnOnce(&mut ClusterMapSync, &HostedReplicas) -> T,
    ) -> T {
        let host = &mut cluster.nodes[node];
        let result = call(&mut host.map_sync, host.disk.hosted());
        let id = host.id;
        let boot = host.boot;
        while let Some(output) = cluster.nodes[node].map_sync.pop() {
            match output {
                MapSyncOutput::Send(peers, message) => {
                    for to in peers {
                        self.send_map(ctx, cluster, node, to, &message);
                    }
                }
                MapSyncOutput::Owners(owners) => cluster.nodes[node].notify_owners(0, &owners),
                MapSyncOutput::Save(map) => {
                    let delay =
                        2 * cluster.nodes[node].sync_time + exponential(&mut self.rng, 2 * ctx.swarm.disk.mean_sync);
                    ctx.schedule_in(1 + delay, Event::MapSaved { node, boot, map });
                }
                MapSyncOutput::Access(list) => access::store(ctx, &mut cluster.nodes, self, node, list),
                MapSyncOutput::Conflict(conflict) => {
                    ctx.fail("members", ViolationClass::Safety, format!("{id}: {conflict}"))
                }
            }
        }
        result
    }

    fn send_map(&mut self, ctx: &mut Context<'_>, cluster: &Cluster, node: usize, to: NodeId, message: &MapMessage) {
        let sender = &cluster.nodes[node];
        let Some(peer) = cluster.nodes.index_of(to) else { return };
        let from = sender.id;
        let is_linked = [from, to].iter().all(|node| sender.disk.map.node(*node).is_some_and(|fact| !fact.is_removed));
        let link = (Endpoint::Node(from), Endpoint::Node(to));
        let is_cut = cluster.transport.network.is_cut(link);
        if !is_linked || is_cut || sender.paused || !cluster.nodes[peer].is_up() {
            return;
        }
        let rng = &mut self.rng;
        let options = &ctx.swarm.network;
        if !ctx.healed && permille(rng, options.loss) {
            return;
        }
        let straggles = !ctx.healed && permille(rng, options.straggler);
        let delay =
            if straggles { rng.below(options.straggler_delay + 1) } else { exponential(rng, options.mean_delay) };
        let steady_delay = cluster.transport.network.delay(link);
        ctx.schedule_in(1 + steady_delay + delay, Event::Map { node: peer, from, message: message.clone() });
    }

    /// Every running node begins a round of map sync.
    pub(crate) fn exchange(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster) {
        ctx.schedule_in(EXCHANGE_EVERY, Event::ExchangeMaps);
        for node in 0..cluster.nodes.len() {
            if cluster.nodes[node].is_up() && !cluster.nodes[node].paused {
                let down = cluster.unreachable_from(node);
                self.with_sync(ctx, cluster, node, |sync, _| sync.next_round(|peer| !down.contains(&peer)));
            }
            // Only changes of members leave a node with facts that it cannot verify.
            if ctx.swarm.clients.members_change {
                self.adopt_unverifiable_map(ctx, cluster, node);
            }
        }
    }

    /// Begins to create or delete a replica if the node's map calls for that, and returns whether it does. The next
    /// sync completes the action.
    ///
    /// # Errors
    /// If the disk fails.
    pub(crate) fn begin_reconcile(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        node: usize,
    ) -> Result<bool, DiskError> {
        let host = &mut cluster.nodes[node];
        let Some(action) = host.reconcile_actions().first().copied().filter(|_| !host.paused) else { return Ok(false) };
        let id = host.id;
        host.reconciling = Some(action);
        ctx.record(b"duty", || TraceEvent::Node(id, "follows its map", format!("{action:?}")));
        match action {
            ReconcileAction::CreateReplica { group, is_witness } => {
                host.disk.create_replica(group, Incarnation::new(self.rng.next_u128(), is_witness))?;
                ctx.count(CoverageKind::Growth, if is_witness { "witness created" } else { "replica created" });
            }
            ReconcileAction::DeleteReplica(group) => {
                let incarnation = host.disk.incarnation(group).unwrap_or_default();
                let is_closed = cluster.memberships.get(group).is_some_and(|group| group.is_closed);
                ctx.notify_checkers(|checker| {
                    checker.on_replica_deletion(&ReplicaDeletion { node: id, group, incarnation, is_closed })
                });
                ctx.count(CoverageKind::Growth, "replica deleted");
                cluster.nodes.count_transitions(ctx, node, Some(group));
                cluster.nodes[node].stop_group(group);
                cluster.nodes[node].disk.delete_replica(group)?;
            }
        }
        Ok(true)
    }

    /// The map for a node's new disk: the current one, as after joining, or the initial one, as from a configuration
    /// file.
    pub(crate) fn map_for_new_disk(&mut self, ctx: &Context<'_>, nodes: &Nodes, node: NodeId) -> ClusterMap {
        let mut map = if self.rng.chance(50) { self.known.clone() } else { ctx.swarm.shape.cluster() };
        self.prevent_second_bootstrap(nodes, node, &mut map);
        map
    }

    /// Adds to an old map what its node must know. If all founders of a group forgot that it has begun, they would
    /// bootstrap it again.
    pub(crate) fn prevent_second_bootstrap(&self, nodes: &Nodes, node: NodeId, map: &mut ClusterMap) {
        // No node runs on a map that lacks it.
        let own = self.known.node(node).filter(|_| map.node(node).is_none());
        map.merge(&ClusterMap { nodes: own.into_iter().cloned().collect(), ..ClusterMap::default() });
        for fact in self.known.groups.iter().filter(|fact| fact.founders.contains(&node)) {
            let mut others = nodes.iter().filter(|other| other.id != node && fact.founders.contains(&other.id));
            if !others.any(|other| other.disk.map.group(fact.group).is_some_and(|known| !known.may_bootstrap())) {
                map.learn_group(fact);
            }
        }
    }
}

pub(crate) fn on_map_saved(
    ctx: &mut Context<'_>,
    cluster: &mut Cluster,
    runtime: &mut Runtime,
    node: usize,
    map: &ClusterMap,
) {
    if cluster.traps.is_due_at(node, TrapPoint::Before(FaultPoint::SaveMap)) && cluster.fire_trap(ctx) {
        return;
    }
    joins::check_removals(ctx, cluster, node, map);
    let host = &mut cluster.nodes[node];
    let id = host.id;
    let boot = host.boot;
    let has_new_groups = host.disk.map.groups != map.groups;
    host.disk.map.clone_from(map);
    host.disk.save_map();
    runtime.maps.known.merge(map);
    if let Err(text) = map.check() {
        return ctx.fail("members", ViolationClass::Safety, format!("{id} has saved an invalid map: {text}: {map:?}"));
    }
    host.notify_map(0);
    if has_new_groups {
        host.notify_groups(0);
        ctx.record(b"map", || TraceEvent::Node(id, "saves its map", describe(map)));
    }
    if cluster.traps.is_due_at(node, TrapPoint::After(FaultPoint::SaveMap)) && cluster.fire_trap(ctx) {
        return;
    }
    cluster.nodes[node].disk.save_mirror_of_map();
    if joins::stop_if_removed(ctx, cluster, node) {
        return;
    }
    let down = cluster.unreachable_from(node);
    runtime.maps.with_sync(ctx, cluster, node, |sync, _| sync.on_saved(|peer| !down.contains(&peer)));
    runtime.sync(ctx, cluster, node);
    if cluster.nodes.is_current(node, boot) {
        runtime.run_node(ctx, cluster, node);
    }
}

pub(crate) fn on_map(
    ctx: &mut Context<'_>,
    cluster: &mut Cluster,
    runtime: &mut Runtime,
    node: usize,
    from: NodeId,
    message: &MapMessage,
) {
    let host = &cluster.nodes[node];
    let peer = cluster.nodes.index_of(from);
    if !host.is_up() || host.paused {
        return;
    }
    let id = host.id;
    if host.disk.map.node(from).is_some_and(|fact| fact.is_removed) {
        if let Some(peer) = peer.filter(|peer| cluster.nodes[*peer].is_up()) {
            runtime.maps.with_sync(ctx, cluster, peer, |sync, _| sync.on_removal(id));
        }
        return;
    }
    runtime.maps.with_sync(ctx, cluster, node, |sync, hosted| sync.on_message(hosted, from, message));
    runtime.run_node(ctx, cluster, node);
}

/// A healed node whose map lacks a move.
pub(crate) fn unknown_owner(cluster: &Cluster) -> Option<String> {
    let newest = ClusterMap { owners: cluster.shards.map.moved(), ..ClusterMap::default() };
    let mut healthy =
        cluster.nodes.iter().filter(|host| cluster.healthy.contains(&host.id) && cluster.includes(host.id));
    healthy.find_map(|host| {
        let lacking = newest.newer_than(&host.disk.map).owners.pop()?;
        Some(format!("the map of {} lacks {lacking:?}", host.id))
    })
}

/// The fault point of the creation or deletion that a node's current sync completes, if any.
pub(crate) fn reconcile_point(nodes: &Nodes, node: usize) -> Option<FaultPoint> {
    nodes[node].reconciling.map(|action| match action {
        ReconcileAction::CreateReplica { .. } => FaultPoint::CreateReplica,
        ReconcileAction::DeleteReplica(_) => FaultPoint::DeleteReplica,
    })
}

/// Starts the roles of a replica whose creation is durable.
pub(crate) fn finish_reconcile(ctx: &mut Context<'_>, cluster: &mut Cluster, node: usize) {
    let host = &mut cluster.nodes[node];
    let Some(ReconcileAction::CreateReplica { group, .. }) = host.reconciling.take() else { return };
    let recovered = host.disk.acknowledged(group).cloned().unwrap_or_default();
    host.start_group(group, recovered.clone(), ctx.role_factory);
    super::check_recovered(ctx, cluster, node, &[(group, recovered)]);
    cluster.transport.report_down_links(&mut cluster.nodes, node, group);
    members::isolate_founders(ctx, cluster, node, group);
    cluster.nodes.arm_timers(ctx, node);
}

/// A node's response to a client's request for its map.
pub(crate) fn map_response(ctx: &Context<'_>, nodes: &Nodes, node: usize) -> Response {
    let mut shards = ctx.swarm.shape.map.clone();
    shards.learn(nodes[node].map_sync.draft().owners.iter().copied());
    Response::Map(MapDone::of(&nodes[node].disk.map, shards, String::new()).into())
}

/// Formats the groups of a map for the trace, such as `g1 Open r3, g2 Closed r7`.
fn describe(map: &ClusterMap) -> String {
    let groups = map.groups.iter().map(|fact| format!("{} {:?} {}", fact.group, fact.stage, fact.version));
    groups.collect::<Vec<_>>().join(", ")
}
