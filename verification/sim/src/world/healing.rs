//! The liveness phase: a quorum of each group is healed and must recover, whatever happens to the other nodes.
//!
//! The quorum is drawn among the replicas that may vote. A replica that was damaged or wiped, or whose log
//! is in doubt, counts only if no replica is missing. So if there are not enough others, the whole group is healed; the
//! same applies to a group that has not started yet, because its first leader may need every replica. A damaged node
//! that only now finds its disk unusable is not waited for. A group with neither a voting quorum nor every replica is
//! unrecoverable. Unless it recovers all the same, the run has no verdict, and a search over many seeds fails if it has
//! too many such runs.
//!
//! If the voters of a group may be changing, all of them are healed, old and new: no one can say which majorities it
//! will need.

use std::collections::BTreeSet;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::model::Member;

use super::cluster::Cluster;
use super::cluster::nodes::Nodes;
use super::cluster::transport::FRAME_TIMEOUT;
use super::context::Context;
use super::events::{Event, LinkChange};
use super::faults::bit_rot::{BitRot, budget};
use super::operators::upgrade::Upgrader;
use super::runtime::{self, Runtime};
use crate::clock::Drift;
use crate::disk::Crash;
use crate::draw::{between, shuffle};
use crate::network::{Endpoint, Link};
use crate::trace_event::{FaultStage, TraceEvent};

/// The replicas that may vote.
pub(crate) type Voters = BTreeSet<(NodeId, GroupId)>;

/// Chooses the nodes that must recover, and ends all network faults except those that isolate other nodes.
pub(crate) fn heal_network(ctx: &mut Context<'_>, cluster: &mut Cluster, upgrader: &mut Upgrader, bit_rot: &BitRot) {
    let voters = find_voters(ctx, cluster, upgrader);
    cluster.healthy = draw_healthy(ctx, cluster, upgrader, bit_rot, &voters);
    ctx.healed = true;
    let cut = draw_lasting_faults(ctx, cluster, &voters);
    cluster.voters_at_healing = voters;
    cluster.transport.network.heal(ctx.now, &cut);
    if ctx.swarm.slowness.is_slow() {
        // A gap in a window looks like a loss, and would excuse the resends that these runs count.
        cluster.transport.network.keep_order();
    }
    // A receiver may still wait for the rest of a frame that was damaged before the healing.
    ctx.grace = if cluster.transport.network.is_in_mid_frame() { FRAME_TIMEOUT } else { 0 };
}

/// Starts or resumes the chosen nodes, and lets all nodes notice the links that work again.
pub(crate) fn heal_nodes(ctx: &mut Context<'_>, cluster: &mut Cluster, runtime: &mut Runtime) {
    let healthy = cluster.healthy.clone();
    ctx.record(b"heal", || {
        TraceEvent::Fault(FaultStage::Ended, format!("no more faults; {} nodes must recover", healthy.len()))
    });
    for node in healthy_indexes(cluster) {
        heal_node(ctx, cluster, runtime, node);
    }
    for (watcher, peer) in cluster.transport.known_down.clone() {
        if let Some(watcher) = cluster.nodes.index_of(watcher) {
            cluster.transport.schedule_link_change(ctx, &cluster.nodes, watcher, peer, LinkChange::Up);
        }
    }
}

fn healthy_indexes(cluster: &Cluster) -> Vec<usize> {
    (0..cluster.nodes.len()).filter(|node| cluster.healthy.contains(&cluster.nodes[*node].id)).collect()
}

fn heal_node(ctx: &mut Context<'_>, cluster: &mut Cluster, runtime: &mut Runtime, node: usize) {
    cluster.nodes[node].step_duration = 0;
    cluster.nodes[node].clocks.set_right(ctx.now);
    if ctx.swarm.drift == Drift::Extreme {
        // No bound is fair with clock rates that differ by a factor of four. Jumps are over anyway.
        let host = &mut cluster.nodes[node];
        let rate = Drift::Usual.draw(&mut host.rng);
        host.clocks.set_rate(ctx.now, rate);
        cluster.nodes.arm_timers(ctx, node);
    }
    if cluster.nodes[node].is_up() {
        runtime.resume(ctx, cluster, node);
    } else {
        let boot = cluster.nodes[node].boot;
        let at = ctx.now + between(&mut ctx.rng, 1, 100_000);
        ctx.schedule_at(at, Event::Start { node, boot });
    }
}

/// All nodes, or a quorum of each group.
fn draw_healthy(
    ctx: &mut Context<'_>,
    cluster: &mut Cluster,
    upgrader: &Upgrader,
    bit_rot: &BitRot,
    voters: &Voters,
) -> BTreeSet<NodeId> {
    let mut healthy = BTreeSet::new();
    for group in cluster.memberships.all().cloned().collect::<Vec<_>>() {
        let id = group.id();
        let members = group.voters();
        let can_decide = |set: &[Member]| {
            let is_there =
                |member: &Member| !cluster.nodes.is_lost(member.node) && cluster.nodes.has_replica(id, member);
            has_quorum(&cluster.nodes, id, set, |node| voters.contains(&(node, id))) || set.iter().all(is_there)
        };
        let can_begin =
            group.members.is_some() || group.is_first || !members.iter().any(|node| cluster.nodes.is_lost(*node));
        let recovers = group.is_closed || (can_begin && group.deciding_sets().all(can_decide));
        cluster.is_unrecoverable |= !recovers;
        let mut able_voters: Vec<NodeId> = members.clone();
        able_voters.retain(|node| voters.contains(&(*node, id)) && cluster.admits(id, *node));
        // Finalizing an upgrade needs every replica, and a repair may need any.
        let is_quorum_only = ctx.swarm.quorum_only
            && !upgrader.is_unfinished(&cluster.memberships)
            && !budget::needs_peers(&cluster.nodes, id)
            && !bit_rot.has_destroyed();
        if is_quorum_only && group.is_steady() && !group.is_closed && 2 * able_voters.len() > members.len() {
            shuffle(&mut ctx.rng, &mut able_voters);
            healthy.extend(&able_voters[..members.len() / 2 + 1]);
        } else {
            let exists = |node: &NodeId| cluster.nodes.index_of(*node).is_some() && !cluster.nodes.is_lost(*node);
            healthy.extend(group.involved_nodes().into_iter().filter(exists));
            if bit_rot.needs_read_only(id) {
                healthy.extend(group.fact().read_only.into_iter().filter(exists));
            }
        }
    }
    healthy
}

/// Whether the nodes that are sure to vote have a majority of a set of voters, whichever others are missing.
pub(crate) fn has_quorum(nodes: &Nodes, group: GroupId, set: &[Member], is_sure: impl Fn(NodeId) -> bool) -> bool {
    2 * set.iter().filter(|member| is_sure(member.node) && nodes.has_replica(group, member)).count() > set.len()
}

/// Determines which replicas may vote. For this, nodes that are down are started for a moment.
fn find_voters(ctx: &mut Context<'_>, cluster: &mut Cluster, upgrader: &mut Upgrader) -> Voters {
    let mut voters = BTreeSet::new();
    for node in 0..cluster.nodes.len() {
        let host = &mut cluster.nodes[node];
        if host.lost {
            continue;
        }
        let id = host.id;
        let was_up = host.is_up();
        if !was_up && let Err(error) = host.start(ctx.now, ctx.role_factory) {
            runtime::on_start_refused(ctx, cluster, upgrader, node, &error);
            continue;
        }
        let host = &mut cluster.nodes[node];
        let may_vote = |group: &GroupId| {
            let mut role_slots = host.role_slots.iter().filter(|role_slot| role_slot.address.group == *group);
            role_slots.all(|role_slot| role_slot.role.may_vote())
        };
        if !host.may_have_lost_votes() {
            voters.extend(host.disk.hosted().keys().copied().filter(may_vote).map(|group| (id, group)));
        }
        if !was_up {
            host.stop();
            host.disk.crash(Crash::Kill, &mut host.rng);
        }
    }
    voters
}

/// Decides about the other nodes: some are healed after all, some stay down, some are cut off. Returns the links
/// that stay cut.
fn draw_lasting_faults(ctx: &mut Context<'_>, cluster: &mut Cluster, voters: &Voters) -> BTreeSet<Link> {
    let mut cut = BTreeSet::new();
    for node in 0..cluster.nodes.len() {
        let id = cluster.nodes[node].id;
        if cluster.healthy.contains(&id) {
            continue;
        }
        match ctx.rng.below(3) {
            0 if !cluster.nodes[node].lost
                && cluster.groups_with(id).all(|group| voters.contains(&(id, group.id()))) =>
            {
                cluster.healthy.insert(id);
            }
            1 if cluster.nodes[node].is_up() => {
                let from_clients = ctx.rng.chance(50);
                let deaf = ctx.rng.chance(50);
                let links = isolation(ctx, cluster, id, from_clients);
                // With `deaf`, a node that can send but not receive: a former leader in this position must step
                // down.
                cut.extend(links.into_iter().filter(|(_, to)| !deaf || *to == Endpoint::Node(id)));
            }
            _ => cluster.crash(ctx, node, Crash::Kill, 0),
        }
    }
    cut
}

fn isolation(ctx: &Context<'_>, cluster: &Cluster, node: NodeId, from_clients: bool) -> BTreeSet<Link> {
    let clients = if from_clients { ctx.swarm.client_count } else { 0 };
    let nodes = cluster.nodes.iter().map(|node| Endpoint::Node(node.id));
    let node = Endpoint::Node(node);
    let others = nodes.chain((0..clients).map(Endpoint::Client)).filter(|other| *other != node);
    others.flat_map(|other| [(node, other), (other, node)]).collect()
}
