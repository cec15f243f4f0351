//! The state of the simulated cluster. Nothing here runs a role, so clients, operators and faults can inspect the
//! cluster, send requests and crash nodes even in the middle of a step.

pub(crate) mod memberships;
pub(crate) mod nodes;
pub(crate) mod shards;
pub(crate) mod transport;
pub(crate) mod traps;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use drachma_ledger::Ledger;
use drachma_protocol::ids::{GroupId, NodeId, ReplicaId};
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::command::Entry;
use drachma_protocol::rng::Rng;

use super::context::Context;
use super::events::{Event, LinkChange};
use super::faults::bit_rot::repair_checks;
use super::faults::damage::{self, RESTART_DELAY};
use super::healing::{self, Voters};
use super::operators::joins::Outsiders;
use crate::checkers::ViolationClass;
use crate::coverage::CoverageKind;
use crate::disk::{Crash, DiskError};
use crate::draw::between;
use crate::faults::{LoopCrash, Swarm, TrapPoint};
use crate::network::{Endpoint, Network};
use crate::node::Node;
use crate::shape::ClusterShape;
use crate::trace_event::{FaultStage, TraceEvent};
use memberships::{Membership, Memberships};
use nodes::Nodes;
use shards::ShardTracker;
use transport::Transport;
use traps::Traps;

/// The machines and their network, and what an observer of all logs and messages knows about the groups.
pub(crate) struct Cluster {
    pub(crate) nodes: Nodes,
    pub(crate) transport: Transport,
    pub(crate) traps: Traps,

    pub(crate) memberships: Memberships,
    pub(crate) shards: ShardTracker,
    pub(crate) outsiders: Outsiders,
    /// The shape of the cluster with its open data groups and their current voters.
    pub(crate) topology: ClusterShape,
    /// The leader of each group, as its traffic shows.
    pub(crate) leaders: BTreeMap<GroupId, NodeId>,
    /// The previous leader of each group, and the time of the change.
    pub(crate) deposed: BTreeMap<GroupId, (NodeId, u64)>,
    /// Every entry that any replica has applied, by group.
    pub(crate) chosen: BTreeMap<GroupId, Vec<Bytes>>,

    /// After the healing, the nodes that run and are checked.
    pub(crate) healthy: BTreeSet<NodeId>,
    /// The replicas whose promises counted towards a majority at the healing.
    pub(crate) voters_at_healing: Voters,
    /// Some group has lost so many disks that it need not recover.
    pub(crate) is_unrecoverable: bool,
}

impl Cluster {
    pub(crate) fn new(swarm: &Swarm, node_rng: Rng, network_rng: Rng) -> Cluster {
        let mut network = Network::new(swarm.network.clone(), network_rng);
        swarm.slowness.apply_to_links(&mut network, &swarm.shape.nodes());
        Cluster {
            nodes: Nodes::new(swarm, node_rng),
            transport: Transport::new(network),
            traps: Traps::default(),
            memberships: Memberships::new(swarm.shape.cluster().groups),
            shards: ShardTracker::new(&swarm.shape),
            outsiders: Outsiders::new(&swarm.shape),
            topology: swarm.shape.clone(),
            leaders: BTreeMap::new(),
            deposed: BTreeMap::new(),
            chosen: BTreeMap::new(),
            healthy: BTreeSet::new(),
            voters_at_healing: BTreeSet::new(),
            is_unrecoverable: false,
        }
    }

    /// Whether a node may run: after the healing only those that were healed.
    pub(crate) fn may_run(&self, ctx: &Context<'_>, node: usize) -> bool {
        !ctx.healed || self.healthy.contains(&self.nodes[node].id)
    }

    /// The groups in which a node votes, or may come to. A closed group counts until its undamaged nodes know that.
    pub(crate) fn groups_with(&self, node: NodeId) -> impl Iterator<Item = &Membership> {
        self.memberships.all().filter(move |group| {
            let involved = group.involved_nodes();
            let is_done = |node: &NodeId| self.nodes.is_damaged(*node) || self.nodes.knows_closed(*node, group.id());
            involved.contains(&node) && !(group.is_closed && involved.iter().all(is_done))
        })
    }

    /// The process stops after the first failure of its disk.
    pub(crate) fn on_disk_failure(&mut self, ctx: &mut Context<'_>, node: usize, error: &DiskError) {
        let id = self.nodes[node].id;
        if let DiskError::Broken(text) = error {
            return ctx.fail("durability", ViolationClass::Safety, format!("{id}: {text}"));
        }
        let host = &self.nodes[node];
        if !host.disk.device().has_failed() && !host.damaged {
            return ctx.fail(
                repair_checks::NAME,
                ViolationClass::Liveness,
                format!("{id} exits, but no write has failed: {error}"),
            );
        }
        ctx.count(CoverageKind::Damage, "stopped by its disk");
        ctx.record(b"disk", || TraceEvent::Node(id, "stops", error.to_string()));
        let downtime = RESTART_DELAY + between(&mut ctx.rng, 0, 1_000_000);
        self.crash(ctx, node, Crash::Kill, downtime);
        self.nodes[node].disk.device_mut().disarm_fault();
    }

    /// Learns from a leader's message who leads, and which members it proposes.
    pub(crate) fn observe_leader(&mut self, ctx: &Context<'_>, from: Address, message: &PaxosMessage) {
        let Some(group) = self.memberships.get_mut(from.group).filter(|group| !group.is_closed) else { return };
        if let PaxosMessage::Accept(accept) = message
            && let Some(members) = Entry::members(&accept.entry)
        {
            group.propose(members);
        }
        let before = self.leaders.insert(from.group, from.node);
        if let Some(before) = before.filter(|before| *before != from.node) {
            self.deposed.insert(from.group, (before, ctx.now));
        }
    }

    /// Fires the trap if it is set for one of these points. Returns whether the node is down.
    pub(crate) fn crashes_at(
        &mut self,
        ctx: &mut Context<'_>,
        node: usize,
        point: TrapPoint,
        other: Option<TrapPoint>,
    ) -> bool {
        let is_trapped =
            self.traps.is_due_at(node, point) || other.is_some_and(|other| self.traps.is_due_at(node, other));
        is_trapped && self.fire_trap(ctx)
    }

    /// Crashes or pauses the trapped node; returns whether it is down.
    pub(crate) fn fire_trap(&mut self, ctx: &mut Context<'_>) -> bool {
        let Some(trap) = self.traps.armed.take() else { return false };
        ctx.record(b"trap", || {
            let verb = trap.crash.map_or("pause", Crash::verb);
            TraceEvent::Fault(
                FaultStage::Triggered,
                format!("{verb} {} {}", self.nodes[trap.node].id, trap.point.name()),
            )
        });
        ctx.count(CoverageKind::Point, trap.point.name());
        self.traps.fired = Some((ctx.now, trap));
        match trap.crash {
            Some(crash) => {
                self.crash(ctx, trap.node, crash, trap.duration);
                let crashes = std::mem::take(&mut self.traps.crash_loop);
                self.schedule_next_crash(ctx, trap.node, trap.duration, crashes);
            }
            None => self.nodes.pause(ctx, trap.node, trap.duration),
        }
        trap.crash.is_some()
    }

    /// Continues a crash loop: crashes a node soon after its start, and schedules the next crash.
    pub(crate) fn crash_again(&mut self, ctx: &mut Context<'_>, node: usize, mut crashes: Vec<LoopCrash>) {
        if ctx.healed {
            return;
        }
        let LoopCrash { crash, down, .. } = crashes.remove(0);
        self.crash(ctx, node, crash, down);
        self.schedule_next_crash(ctx, node, down, crashes);
    }

    fn schedule_next_crash(&self, ctx: &mut Context<'_>, node: usize, down: u64, crashes: Vec<LoopCrash>) {
        let Some(next) = crashes.first() else { return };
        let boot = self.nodes[node].boot + 1;
        ctx.schedule_in(down + next.up, Event::CrashAgain { node, boot, crashes });
    }

    /// Crashes a node unless it is down, and schedules its restart after `downtime` microseconds.
    pub(crate) fn crash(&mut self, ctx: &mut Context<'_>, node: usize, crash: Crash, downtime: u64) {
        if !self.nodes[node].is_up() {
            return;
        }
        self.nodes.count_transitions(ctx, node, None);
        let host = &mut self.nodes[node];
        host.stop();
        let crash = damage::tolerable_crash(self, node, crash);
        let host = &mut self.nodes[node];
        host.disk.crash(crash, &mut host.rng);
        let id = host.id;
        let boot = host.boot;
        self.transport.network.forget(Endpoint::Node(id));
        ctx.record(b"crash", || TraceEvent::Node(id, "is down", crash.cause().to_owned()));
        for peer in self.nodes.others(node) {
            self.transport.schedule_link_change(ctx, &self.nodes, peer, id, LinkChange::Down);
        }
        self.transport.known_down.retain(|(watcher, _)| *watcher != id);
        ctx.schedule_in(downtime, Event::Start { node, boot });
    }

    /// Whether a connection between two nodes can be made.
    pub(crate) fn reaches(&self, node: NodeId, peer: NodeId) -> bool {
        let a = Endpoint::Node(node);
        let b = Endpoint::Node(peer);
        let is_up = self.nodes.index_of(peer).is_some_and(|peer| self.nodes[peer].is_up());
        is_up && !self.transport.network.is_cut((a, b)) && !self.transport.network.is_cut((b, a))
    }

    /// A healed node has found its disk unusable and is not waited for. Its groups must have enough voting replicas
    /// without it.
    pub(crate) fn give_up_node(&mut self, node: usize) {
        let id = self.nodes[node].id;
        self.nodes[node].lost = true;
        if !self.healthy.remove(&id) {
            return;
        }
        let keeps_quorum = |group: &Membership| {
            let can_vote = |node| self.voters_at_healing.contains(&(node, group.id())) && self.healthy.contains(&node);
            group.members.is_some()
                && group.deciding_sets().all(|set| healing::has_quorum(&self.nodes, group.id(), set, can_vote))
        };
        let is_stuck = self.groups_with(id).any(|group| !group.is_closed && !keeps_quorum(group));
        self.is_unrecoverable |= is_stuck;
    }

    /// Whether a node has joined, and is not being removed.
    pub(crate) fn includes(&self, node: NodeId) -> bool {
        ![self.outsiders.joining, self.outsiders.removed].contains(&Some(node))
    }

    /// The peers to which a node's links are down. A real link notices that within seconds, because it keeps trying.
    pub(crate) fn unreachable_from(&self, node: usize) -> Vec<NodeId> {
        let own = Endpoint::Node(self.nodes[node].id);
        let is_cut = |peer| self.transport.network.is_cut((own, peer)) || self.transport.network.is_cut((peer, own));
        self.nodes.iter().filter(|peer| !peer.is_up() || is_cut(Endpoint::Node(peer.id))).map(|peer| peer.id).collect()
    }

    /// Whether a group has the replica on a node among its voters.
    pub(crate) fn admits(&self, group: GroupId, node: NodeId) -> bool {
        match self.memberships.members(group) {
            Some(members) => members.voter(node).is_some_and(|member| self.nodes.has_replica(group, member)),
            // The first leader of an added group accepts any replica on a founder's node.
            None => self.memberships.get(group).is_some_and(|group| {
                let is_bound = self.nodes.index_of(node).is_some_and(|node| !self.nodes[node].has_replaced_disk());
                group.voters().contains(&node) && (is_bound || !group.is_first)
            }),
        }
    }

    /// The replica id of a node in an open group, if it is a voter that is trusted.
    pub(crate) fn replica_of(&self, group: GroupId, node: NodeId) -> Option<ReplicaId> {
        let members = self.memberships.get(group).filter(|group| !group.is_closed)?.members.as_ref()?;
        members.voter(node).filter(|member| !member.incarnation.is_vacant()).map(|member| member.replica)
    }

    /// The running replicas that are voters or read-only members of open groups, without the witnesses.
    pub(crate) fn replicas(&self) -> impl Iterator<Item = (&Node, &Ledger, GroupId)> {
        self.nodes.iter().flat_map(|node| {
            let replicas = node.role_slots.iter().filter(|role_slot| role_slot.address.role == RoleKind::Replica);
            let admitted = replicas.filter(|role_slot| self.is_member(role_slot.address.group, node.id));
            admitted.filter_map(move |role_slot| Some((node, role_slot.role.ledger()?, role_slot.address.group)))
        })
    }

    fn is_member(&self, group: GroupId, node: NodeId) -> bool {
        let is_read_only = self.memberships.members(group).is_some_and(|members| members.read_only.contains(&node));
        self.memberships.get(group).is_some_and(|group| !group.is_closed) && (is_read_only || self.admits(group, node))
    }

    /// The replicas that are checked at the end.
    pub(crate) fn healthy_replicas(&self) -> impl Iterator<Item = (&Node, &Ledger, GroupId)> {
        self.replicas().filter(|(node, ..)| self.healthy.contains(&node.id))
    }
}
