//! Upgrades and downgrades nodes, raises format levels, and checks that no node meets a level too early.
//!
//! The old version is this build, and the new one also knows the test level.
//! The operator is more careless than `drachma cluster upgrade finish`:
//! it orders raises group by group, whatever the nodes run, so only the leaders protect them. It also goes back too late. Such a
//! node must abstain or refuse to start, and catch up once it is upgraded again.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use drachma_protocol::format::{FORMAT, NEXT};
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::address::Address;
use drachma_protocol::message::client::{Call, Request};
use drachma_protocol::message::command::Entry;
use drachma_protocol::message::members::RaiseCall;
use drachma_protocol::message::moves::MoveMessage;
use drachma_protocol::message::operator::OperatorCall;
use drachma_protocol::message::txn::{Vote, VoteKind};
use drachma_protocol::message::{Message, PaxosMessage, TxnMessage};
use drachma_protocol::model::{Members, Rejection};
use drachma_protocol::rng::Rng;
use drachma_protocol::role::{self, Trace};

use super::World;
use super::census::Group;
use super::events::Event;
use crate::checkers::Class;
use crate::coverage::Kind;
use crate::disk::Crash;
use crate::draw::{exponential, pick};
use crate::faults::Swarm;
use crate::trace_event::TraceEvent;

/// The operator's number, after those of the clients.
const CLIENT: u32 = 9;
/// Time that a process takes to restart, in microseconds.
const RESTART: u64 = 20_000;
/// Interval between orders once the cluster is healed, in microseconds.
const FINISH_EVERY: u64 = 300_000;

/// The operator, and what the checks know.
pub(super) struct Upgrade {
    rng: Rng,
    /// From when the operator orders raises; `None` if it never does, and the nodes stay mixed.
    finish_at: Option<u64>,
    asked: u64,
    /// When each group was first ordered to raise its level.
    ordered: BTreeMap<GroupId, u64>,
    /// When each node last went back to the old version.
    went_back: BTreeMap<NodeId, u64>,
    /// The groups in which a leader has proposed a raise.
    raised: BTreeSet<GroupId>,
    /// The groups with which the cluster was founded.
    first: BTreeSet<GroupId>,
}

impl Upgrade {
    pub(super) fn new(swarm: &Swarm, mut rng: Rng) -> Upgrade {
        Upgrade {
            finish_at: (swarm.upgrade.is_some() && rng.chance(80)).then(|| rng.below(swarm.safety + 1)),
            rng,
            asked: 0,
            ordered: BTreeMap::new(),
            went_back: BTreeMap::new(),
            raised: BTreeSet::new(),
            first: swarm.shape.cluster().groups.iter().map(|fact| fact.group).collect(),
        }
    }

    /// Whether a group may have the new level: it was raised, or founded after another one was.
    fn may_have_next(&self, group: GroupId) -> bool {
        self.raised.contains(&group) || !self.first.contains(&group) && !self.raised.is_empty()
    }
}

/// Gives some nodes the new version before they first start.
pub(super) fn begin(world: &mut World<'_>) {
    let Some(mean) = world.swarm.upgrade else { return };
    let rng = &mut world.newest.upgrade.rng;
    let share = pick(rng, &[0, 50, 90]);
    for node in world.nodes.iter_mut() {
        node.known_level = if rng.chance(share) { NEXT } else { FORMAT };
    }
    world.at(world.now + mean, Event::Upgrade);
}

/// Restarts a node with the other version, or orders a raise.
pub(super) fn on_turn(world: &mut World<'_>) {
    let Some(mean) = world.swarm.upgrade else { return };
    if world.healed {
        return finish(world);
    }
    let groups: Vec<GroupId> = unraised(world).map(Group::id).collect();
    let (old, new): (Vec<usize>, Vec<usize>) =
        (0..world.nodes.len()).partition(|node| world.nodes[*node].known_level < NEXT);
    let Upgrade { rng, finish_at, .. } = &mut world.newest.upgrade;
    let is_finishing = finish_at.is_some_and(|at| world.now >= at);
    let pause = 1 + exponential(rng, mean);
    if is_finishing && !groups.is_empty() && rng.chance(40) {
        let group = pick(rng, &groups);
        order(world, group);
    } else if !new.is_empty() && rng.chance(if is_finishing { 5 } else { 20 }) {
        let node = pick(rng, &new);
        install(world, node, FORMAT);
    } else if !old.is_empty() {
        let node = pick(rng, &old);
        install(world, node, NEXT);
    }
    world.at(world.now + pause, Event::Upgrade);
}

/// Orders the raises that are left after the healing.
fn finish(world: &mut World<'_>) {
    if world.newest.upgrade.finish_at.is_none() {
        return;
    }
    for group in unraised(world).map(Group::id).collect::<Vec<_>>() {
        order(world, group);
    }
    world.at(world.now + FINISH_EVERY, Event::Upgrade);
}

/// Upgrades the remaining nodes when the faults end, if the upgrade is to be finished.
pub(super) fn heal(world: &mut World<'_>) {
    if world.newest.upgrade.finish_at.is_some() {
        for node in 0..world.nodes.len() {
            install(world, node, NEXT);
        }
    }
}

/// Downgrades a node at the worst moment.
pub(super) fn go_back(world: &mut World<'_>, node: usize) {
    if !world.healed {
        install(world, node, FORMAT);
    }
}

/// Restarts a node with the version that knows this level, unless it has that one.
fn install(world: &mut World<'_>, node: usize, level: u8) {
    let id = world.nodes[node].id;
    if world.nodes[node].known_level == level {
        return;
    }
    world.crash(node, Crash::Kill, RESTART);
    world.nodes[node].known_level = level;
    let is_old = level == FORMAT;
    if is_old {
        world.newest.upgrade.went_back.insert(id, world.now);
    }
    world.count(Kind::Growth, if is_old { "node downgraded" } else { "node upgraded" });
    world.trace.event(world.now, b"install", || TraceEvent::Node(id, "gets the version of level", level.to_string()));
}

fn order(world: &mut World<'_>, group: GroupId) {
    let Some(node) = world.leaders.get(&group).copied() else { return };
    let upgrade = &mut world.newest.upgrade;
    upgrade.ordered.entry(group).or_insert(world.now);
    upgrade.asked += 1;
    let correlation = upgrade.asked;
    let call = Call::Operator(OperatorCall::Raise(RaiseCall { level: NEXT }));
    world.ask(world.swarm.client_count + CLIENT, node, correlation, &Request { group, call });
}

/// The open groups that have begun, and lack the new level.
fn unraised<'a>(world: &'a World<'_>) -> impl Iterator<Item = &'a Group> {
    world.census.open().filter(|group| group.members.as_ref().is_some_and(|members| members.level < NEXT))
}

/// Whether all replicas of a group were healed. A voter that has lost its disk counts as missing if a retired one stays in its
/// place: that change of members only ends when an operator admits the new disk, and no level is raised during a change.
/// [`World::unsettled`] finds a retired voter that stays without need.
fn is_whole(world: &World<'_>, group: &Group) -> bool {
    let awaits_disk =
        |it: &Members| !it.retired.is_empty() && it.voters.iter().any(|voter| !world.holds(group.id(), voter));
    group.members.iter().all(|it| !awaits_disk(it) && it.nodes().all(|node| world.healthy.contains(&node)))
}

/// Whether the operator has yet to raise a group.
pub(super) fn is_unfinished(world: &World<'_>) -> bool {
    world.newest.upgrade.finish_at.is_some() && unraised(world).next().is_some()
}

/// A group that could be raised after the healing, and is not.
pub(super) fn unrest(world: &World<'_>) -> Option<String> {
    let group = unraised(world).find(|group| is_unfinished(world) && is_whole(world, group))?;
    Some(format!("the format level of {} is not raised", group.id()))
}

/// Whether no move between two groups can end after the healing, so that the operators must cancel it.
///
/// A move waits while its groups have different levels, and a group that has lost a replica keeps its level until that
/// one is replaced. Any other group must be raised, and its moves must then end without help.
pub(super) fn blocks_moves(world: &World<'_>, source: GroupId, target: GroupId) -> bool {
    let level = |group: GroupId| world.census.members(group).map(|members| members.level);
    let lower = match (level(source), level(target)) {
        (Some(of_source), Some(of_target)) if of_source < of_target => source,
        (Some(of_source), Some(of_target)) if of_source > of_target => target,
        _ => return false,
    };
    !unraised(world).any(|group| group.id() == lower && is_whole(world, group))
}

/// Fails unless a group may have the new level.
fn demand_next(world: &mut World<'_>, group: GroupId, what: impl FnOnce() -> String) {
    if !world.newest.upgrade.may_have_next(group) {
        world.fail("formats", Class::Safety, format!("{}, but {group} was not raised", what()));
    }
}

/// Checks that a message is written for a level that its receiver's group has.
pub(super) fn on_sent(world: &mut World<'_>, from: Address, to: Address, message: &Message) {
    let level = match message {
        Message::Paxos(PaxosMessage::Accept(accept)) => Entry::level(&accept.entry),
        Message::Txn(TxnMessage::Vote(Vote { vote: VoteKind::No(rejection), .. })) => {
            (*rejection == Rejection::OF_TEST_LEVEL).then_some(NEXT)
        }
        Message::Txn(TxnMessage::Move(MoveMessage::Piece(piece))) => Some(piece.stream.level),
        _ => None,
    };
    if level.is_none_or(|level| level < NEXT) {
        return;
    }
    if let Message::Paxos(PaxosMessage::Accept(accept)) = message {
        judge_raise(world, from, &accept.entry);
    }
    demand_next(world, to.group, || format!("{} on {} writes for the new level to {}", from.group, from.node, to.node));
}

/// Checks an entry of the new level, if it is a raise: it was ordered, and every replica has run the new version since.
fn judge_raise(world: &mut World<'_>, Address { node: leader, group, .. }: Address, entry: &Bytes) {
    let is_below = world.census.members(group).is_some_and(|members| members.level < NEXT);
    let is_below = is_below && Entry::leader(entry).is_none(); // A first entry lists members, too.
    let Some(members) = Entry::members(entry).filter(|members| is_below && members.level == NEXT) else {
        return;
    };
    let Some(ordered) = world.newest.upgrade.ordered.get(&group).copied() else {
        return world.fail("formats", Class::Safety, format!("{leader} raises {group} without an order"));
    };
    let replicas: Vec<usize> = members.nodes().filter_map(|node| world.index_of(node)).collect();
    let was_new = |id: NodeId| world.newest.upgrade.went_back.get(&id).is_some_and(|at| *at >= ordered);
    let mut nodes = replicas.iter().map(|node| &world.nodes[*node]);
    if let Some(old) = nodes.find(|node| node.known_level < NEXT && !was_new(node.id)).map(|node| node.id) {
        return world.fail("formats", Class::Safety, format!("{leader} raises {group}, but {old} has the old version"));
    }
    // Some replicas, perhaps a majority, go back after their reports and before the entry arrives.
    if world.newest.upgrade.raised.insert(group) && world.newest.upgrade.rng.chance(25) {
        for node in replicas {
            if world.nodes[node].id != leader && world.newest.upgrade.rng.chance(60) {
                world.at(world.now, Event::Downgrade { node });
            }
        }
    }
}

/// Checks that a role only meets an unknown level after its group's raise has begun.
pub(super) fn on_trace(world: &mut World<'_>, from: Address, told: &Trace) {
    if let Trace::Event { event: role::Event::IgnoreNewer, detail, .. } = told {
        demand_next(world, from.group, || format!("{} meets a level that it does not know ({detail})", from.node));
    }
}

/// A node does not start, because its disk has a level that it does not know. The operator installs the new version again.
pub(super) fn on_refused(world: &mut World<'_>, node: usize) {
    let id = world.nodes[node].id;
    if world.newest.upgrade.raised.is_empty() || world.nodes[node].known_level == NEXT {
        world.fail("formats", Class::Safety, format!("{id} cannot read its own disk"));
    }
    world.count(Kind::Growth, "downgraded too late");
    install(world, node, NEXT);
}
