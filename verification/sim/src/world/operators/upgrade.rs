//! Upgrades and downgrades nodes, finalizes the upgrade, and checks that no node meets the new format version too
//! early.
//!
//! The old release is this build, and the new one also knows a format version that exists for tests. The operator is
//! more careless than `drachma cluster upgrade finish`: it finalizes group by group, whatever the nodes run, so only
//! the leaders protect them. It also downgrades too late. Such a node must abstain or refuse to start, and catch up
//! once it is upgraded again.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use drachma_actors::role::{self, Message, Trace};
use drachma_protocol::format::{FORMAT, NEXT};
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::address::Address;
use drachma_protocol::message::client::{Call, Request};
use drachma_protocol::message::command::Entry;
use drachma_protocol::message::members::FinalizeUpgradeCall;
use drachma_protocol::message::moves::MoveMessage;
use drachma_protocol::message::operator::OperatorCall;
use drachma_protocol::message::txn::{Vote, VoteKind};
use drachma_protocol::message::{PaxosMessage, TxnMessage};
use drachma_protocol::model::{Members, Rejection};
use drachma_protocol::rng::Rng;

use crate::checkers::ViolationClass;
use crate::coverage::CoverageKind;
use crate::disk::Crash;
use crate::draw::{exponential, pick};
use crate::faults::Swarm;
use crate::trace_event::TraceEvent;
use crate::world::cluster::Cluster;
use crate::world::cluster::memberships::{Membership, Memberships};
use crate::world::cluster::nodes::Nodes;
use crate::world::context::Context;
use crate::world::events::Event;

/// The operator's number, after those of the clients.
const CLIENT: u32 = 9;
/// Time that a process takes to restart, in microseconds.
const RESTART_DURATION: u64 = 20_000;
/// Interval between orders once the cluster is healed, in microseconds.
const FINISH_EVERY: u64 = 300_000;

/// The operator, and what the checks know.
pub(crate) struct Upgrader {
    rng: Rng,
    /// From when the operator finalizes the upgrade; `None` if it never does, and the nodes stay mixed.
    finish_at: Option<u64>,
    last_correlation: u64,
    /// When each group was first ordered to finalize.
    ordered: BTreeMap<GroupId, u64>,
    /// When each node last went back to the old version.
    downgraded_at: BTreeMap<NodeId, u64>,
    /// The groups in which a leader has proposed to finalize.
    finalize_proposed: BTreeSet<GroupId>,
    /// The groups with which the cluster was bootstrapped.
    initial_groups: BTreeSet<GroupId>,
}

impl Upgrader {
    pub(crate) fn new(swarm: &Swarm, mut rng: Rng) -> Upgrader {
        Upgrader {
            // `swarm.safety` is the duration of the phase with faults.
            finish_at: (swarm.upgrade.is_some() && rng.chance(80)).then(|| rng.below(swarm.safety + 1)),
            rng,
            last_correlation: 0,
            ordered: BTreeMap::new(),
            downgraded_at: BTreeMap::new(),
            finalize_proposed: BTreeSet::new(),
            initial_groups: swarm.shape.cluster().groups.iter().map(|fact| fact.group).collect(),
        }
    }

    /// Whether a group may have the new format version: it was finalized, or bootstrapped after another one was.
    fn may_have_next(&self, group: GroupId) -> bool {
        self.finalize_proposed.contains(&group)
            || (!self.initial_groups.contains(&group) && !self.finalize_proposed.is_empty())
    }

    /// Gives some nodes the new version before they first start.
    pub(crate) fn begin(&mut self, ctx: &mut Context<'_>, nodes: &mut Nodes) {
        let Some(mean) = ctx.swarm.upgrade else { return };
        let rng = &mut self.rng;
        let share = pick(rng, &[0, 50, 90]);
        for node in nodes.iter_mut() {
            node.supported_format = if rng.chance(share) { NEXT } else { FORMAT };
        }
        ctx.schedule_in(mean, Event::Upgrade);
    }

    /// Restarts a node with the other release, or orders a group to finalize.
    pub(crate) fn on_turn(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster) {
        let Some(mean) = ctx.swarm.upgrade else { return };
        if ctx.healed {
            return self.finish(ctx, cluster);
        }
        let groups: Vec<GroupId> = unfinalized_groups(&cluster.memberships).map(Membership::id).collect();
        let (old, new): (Vec<usize>, Vec<usize>) =
            (0..cluster.nodes.len()).partition(|node| cluster.nodes[*node].supported_format < NEXT);
        let Upgrader { rng, finish_at, .. } = self;
        let is_finishing = finish_at.is_some_and(|at| ctx.now >= at);
        let pause = 1 + exponential(rng, mean);
        if is_finishing && !groups.is_empty() && rng.chance(40) {
            let group = pick(rng, &groups);
            self.order_finalize(ctx, cluster, group);
        } else if !new.is_empty() && rng.chance(if is_finishing { 5 } else { 20 }) {
            let node = pick(rng, &new);
            self.install(ctx, cluster, node, FORMAT);
        } else if !old.is_empty() {
            let node = pick(rng, &old);
            self.install(ctx, cluster, node, NEXT);
        }
        ctx.schedule_in(pause, Event::Upgrade);
    }

    /// Orders the remaining groups to finalize, after the healing.
    fn finish(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster) {
        if self.finish_at.is_none() {
            return;
        }
        for group in unfinalized_groups(&cluster.memberships).map(Membership::id).collect::<Vec<_>>() {
            self.order_finalize(ctx, cluster, group);
        }
        ctx.schedule_in(FINISH_EVERY, Event::Upgrade);
    }

    /// Upgrades the remaining nodes when the faults end, if the upgrade is to be finished.
    pub(crate) fn heal(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster) {
        if self.finish_at.is_some() {
            for node in 0..cluster.nodes.len() {
                self.install(ctx, cluster, node, NEXT);
            }
        }
    }

    /// Downgrades a node at the worst moment.
    pub(crate) fn downgrade(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster, node: usize) {
        if !ctx.healed {
            self.install(ctx, cluster, node, FORMAT);
        }
    }

    /// Restarts a node with the release that knows this format version, unless it runs that one.
    fn install(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster, node: usize, format_version: u8) {
        let id = cluster.nodes[node].id;
        if cluster.nodes[node].supported_format == format_version {
            return;
        }
        cluster.crash(ctx, node, Crash::Kill, RESTART_DURATION);
        cluster.nodes[node].supported_format = format_version;
        let is_old = format_version == FORMAT;
        if is_old {
            self.downgraded_at.insert(id, ctx.now);
        }
        ctx.count(CoverageKind::Growth, if is_old { "node downgraded" } else { "node upgraded" });
        ctx.record(b"install", || TraceEvent::Node(id, "gets a build with format version", format_version.to_string()));
    }

    fn order_finalize(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster, group: GroupId) {
        let Some(node) = cluster.leaders.get(&group).copied() else { return };
        self.ordered.entry(group).or_insert(ctx.now);
        self.last_correlation += 1;
        let correlation = self.last_correlation;
        let call = Call::Operator(OperatorCall::FinalizeUpgrade(FinalizeUpgradeCall { format_version: NEXT }));
        cluster.transport.send_request(
            ctx,
            ctx.swarm.client_count + CLIENT,
            node,
            correlation,
            &Request { group, call },
        );
    }

    /// Whether the operator has yet to finalize a group.
    pub(crate) fn is_unfinished(&self, memberships: &Memberships) -> bool {
        self.finish_at.is_some() && unfinalized_groups(memberships).next().is_some()
    }

    /// A group that could be finalized after the healing, and is not.
    pub(crate) fn pending_work(&self, cluster: &Cluster) -> Option<String> {
        let group = unfinalized_groups(&cluster.memberships)
            .find(|group| self.is_unfinished(&cluster.memberships) && is_fully_healed(cluster, group))?;
        Some(format!("the upgrade of {} is not finalized", group.id()))
    }

    /// Fails unless a group may have the new format version.
    fn require_new_format(&self, ctx: &mut Context<'_>, group: GroupId, describe: impl FnOnce() -> String) {
        if !self.may_have_next(group) {
            ctx.fail(
                "formats",
                ViolationClass::Safety,
                format!("{}, but the upgrade of {group} was not finalized", describe()),
            );
        }
    }

    /// Checks that a message is written for a format version that its receiver's group has.
    pub(crate) fn on_sent(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &Cluster,
        from: Address,
        to: Address,
        message: &Message,
    ) {
        let format_version = match message {
            Message::Paxos(PaxosMessage::Accept(accept)) => Entry::format_version(&accept.entry),
            Message::Txn(TxnMessage::Vote(Vote { vote: VoteKind::No(rejection), .. })) => {
                (*rejection == Rejection::OF_TEST_VERSION).then_some(NEXT)
            }
            Message::Txn(TxnMessage::Move(MoveMessage::Piece(piece))) => Some(piece.stream.format_version),
            _ => None,
        };
        if format_version.is_none_or(|format_version| format_version < NEXT) {
            return;
        }
        if let Message::Paxos(PaxosMessage::Accept(accept)) = message {
            self.check_finalize(ctx, cluster, from, &accept.entry);
        }
        self.require_new_format(ctx, to.group, || {
            format!("{} on {} writes in the new format to {}", from.group, from.node, to.node)
        });
    }

    /// Checks an entry that finalizes the upgrade: it was ordered, and every replica has run the new release since.
    fn check_finalize(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &Cluster,
        Address { node: leader, group, .. }: Address,
        entry: &Bytes,
    ) {
        let can_finalize = cluster.memberships.members(group).is_some_and(|members| members.format_version < NEXT);
        let can_finalize = can_finalize && Entry::leader(entry).is_none(); // A first entry lists members, too.
        let Some(members) = Entry::members(entry).filter(|members| can_finalize && members.format_version == NEXT)
        else {
            return;
        };
        let Some(ordered) = self.ordered.get(&group).copied() else {
            return ctx.fail(
                "formats",
                ViolationClass::Safety,
                format!("{leader} finalizes the upgrade of {group} without an order"),
            );
        };
        let replicas: Vec<usize> = members.nodes().filter_map(|node| cluster.nodes.index_of(node)).collect();
        let was_new = |id: NodeId| self.downgraded_at.get(&id).is_some_and(|at| *at >= ordered);
        let mut nodes = replicas.iter().map(|node| &cluster.nodes[*node]);
        if let Some(old) = nodes.find(|node| node.supported_format < NEXT && !was_new(node.id)).map(|node| node.id) {
            return ctx.fail(
                "formats",
                ViolationClass::Safety,
                format!("{leader} finalizes the upgrade of {group}, but {old} has the old version"),
            );
        }
        // Some replicas, perhaps a majority, go back after their reports and before the entry arrives.
        if self.finalize_proposed.insert(group) && self.rng.chance(25) {
            for node in replicas {
                if cluster.nodes[node].id != leader && self.rng.chance(60) {
                    ctx.schedule_at(ctx.now, Event::Downgrade { node });
                }
            }
        }
    }

    /// Checks that a role only meets an unknown format version after its group has begun to finalize.
    pub(crate) fn on_trace(&self, ctx: &mut Context<'_>, from: Address, trace: &Trace) {
        if let Trace::Event { event: role::Event::IgnoreNewer, detail, .. } = trace {
            self.require_new_format(ctx, from.group, || {
                format!("{} meets a format version that it does not know ({detail})", from.node)
            });
        }
    }

    /// A node does not start, because its disk has a format version that it does not know. The operator installs the
    /// new version again.
    pub(crate) fn on_refused(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster, node: usize) {
        let id = cluster.nodes[node].id;
        if self.finalize_proposed.is_empty() || cluster.nodes[node].supported_format == NEXT {
            ctx.fail("formats", ViolationClass::Safety, format!("{id} cannot read its own disk"));
        }
        ctx.count(CoverageKind::Growth, "downgraded too late");
        self.install(ctx, cluster, node, NEXT);
    }
}

/// The open groups that have begun, and lack the new format version.
fn unfinalized_groups(memberships: &Memberships) -> impl Iterator<Item = &Membership> {
    memberships
        .open_groups()
        .filter(|group| group.members.as_ref().is_some_and(|members| members.format_version < NEXT))
}

/// Whether all members of a group are on healthy nodes, and no membership change is waiting for a new disk.
///
/// If a voter has lost its disk, a retired voter stays in its place until an operator admits the new disk. That keeps
/// the change open, and no upgrade is finalized during a change. `MemberOperator::pending_work` detects a retired voter
/// that stays without this reason.
fn is_fully_healed(cluster: &Cluster, group: &Membership) -> bool {
    let awaits_disk = |members: &Members| {
        !members.retired.is_empty() && members.voters.iter().any(|voter| !cluster.nodes.has_replica(group.id(), voter))
    };
    group
        .members
        .iter()
        .all(|members| !awaits_disk(members) && members.nodes().all(|node| cluster.healthy.contains(&node)))
}

/// Whether no move between two groups can end after the healing, so that the operators must cancel it.
///
/// A move waits while its groups have different format versions, and a group that has lost a replica keeps its format
/// version until that one is replaced. Any other group must be finalized, and its moves must then end without help.
pub(crate) fn blocks_moves(cluster: &Cluster, source: GroupId, target: GroupId) -> bool {
    let format_version = |group: GroupId| cluster.memberships.members(group).map(|members| members.format_version);
    let lower = match (format_version(source), format_version(target)) {
        (Some(of_source), Some(of_target)) if of_source < of_target => source,
        (Some(of_source), Some(of_target)) if of_source > of_target => target,
        _ => return false,
    };
    !unfinalized_groups(&cluster.memberships).any(|group| group.id() == lower && is_fully_healed(cluster, group))
}
