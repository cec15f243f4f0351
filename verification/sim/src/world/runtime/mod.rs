//! Starts nodes and runs their roles.
//!
//! Roles are run as in production: all waiting inputs are passed in, and then the role gets its turn. Which role of a
//! node goes first is drawn at random, and [`stalls`] lets some of them fall behind.

pub(crate) mod access;
pub(crate) mod balancing;
pub(crate) mod delays;
mod effects;
mod gateway;
pub(crate) mod maps;
pub(crate) mod placement;
pub(crate) mod stalls;
mod work;

use drachma_actors::role::{CLOCK_INTERVAL, Effect, Effects, Input};
use drachma_protocol::ids::{GroupId, NodeId, Slot};
use drachma_protocol::log::record::RecoveredLog;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::command::Entry;
use drachma_protocol::message::operator::PageCall;
use drachma_protocol::time::Date;

use super::checks::steady::SteadyChecks;
use super::cluster::Cluster;
use super::context::Context;
use super::events::{Event, LinkChange};
use super::faults::bit_rot::removals::RemovalTrigger;
use super::faults::bit_rot::{BitRot, audits};
use super::faults::{damage, memory, space};
use super::operators::disks;
use super::operators::members::{self, MemberOperator};
use super::operators::moves::ShardOperator;
use super::operators::upgrade::Upgrader;
use crate::checkers::{AppliedEntries, AppliedState, ReplicaStart, ViolationClass};
use crate::coverage::CoverageKind;
use crate::disk::{Crash, DiskError};
use crate::trace_event::{Party, TraceEvent};
use delays::DelayedProposals;
use maps::ClusterMaps;
use placement::PlacerMonitor;
use stalls::Stalls;
use work::StepCost;

/// Up to this slot, the state of every replica is hashed after each slice of entries; later only at multiples of
/// [`HASH_EVERY`]. Hashing costs time in proportion to the number of accounts, and states that differ once stay
/// different.
const ALWAYS_HASHED: Slot = Slot(64);
const HASH_EVERY: u64 = 8;

/// Runs the roles of the nodes. It owns the parts that must observe a step, or intervene in it, before the step ends.
pub(crate) struct Runtime {
    pub(crate) maps: ClusterMaps,
    pub(crate) delayed: DelayedProposals,
    pub(crate) stalls: Stalls,
    pub(crate) placer_monitor: PlacerMonitor,
    pub(crate) steady: SteadyChecks,
    pub(crate) member_operator: MemberOperator,
    pub(crate) shard_operator: ShardOperator,
    pub(crate) upgrader: Upgrader,
    pub(crate) bit_rot: BitRot,
}

impl Runtime {
    /// Starts a node that has been down since this boot, unless the healing has left it down.
    pub(crate) fn restart(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster, node: usize, boot: u32) {
        if cluster.nodes[node].boot == boot && !cluster.nodes[node].is_up() && cluster.may_run(ctx, node) {
            self.start(ctx, cluster, node);
        }
    }

    /// Gives another turn to a role that has asked for one.
    pub(crate) fn continue_turn(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        node: usize,
        role_slot: usize,
    ) {
        cluster.nodes[node].role_slots[role_slot].needs_turn = true;
        self.run_node(ctx, cluster, node);
    }

    /// Gives an input to the role with this address, if it still exists.
    pub(crate) fn deliver(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        node: usize,
        to: Address,
        input: Input,
    ) {
        cluster.nodes[node].enqueue_input(to, input);
        self.run_node(ctx, cluster, node);
    }

    /// Lets a slow node take its next step.
    pub(crate) fn on_step_done(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster, node: usize) {
        cluster.nodes[node].busy = false;
        self.run_node(ctx, cluster, node);
    }

    /// Gives a role the result of a disk operation.
    pub(crate) fn complete_io(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        node: usize,
        role_slot: usize,
        result: Input,
    ) {
        cluster.nodes[node].role_slots[role_slot].mailbox.push_back(result);
        self.run_node(ctx, cluster, node);
    }

    /// Gives a role its timer input if its deadline has passed, and rearms the timer otherwise.
    pub(crate) fn on_timer(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster, node: usize, role_slot: usize) {
        let now = ctx.now;
        let host = &mut cluster.nodes[node];
        let clock = host.clock(now);
        let hosted = &mut host.role_slots[role_slot];
        if hosted.timer_at != Some(now) {
            return; // It was rearmed for an earlier time.
        }
        hosted.timer_at = None;
        if host.paused {
            return; // It is rearmed when the node resumes.
        }
        if hosted.role.deadline().is_some_and(|deadline| deadline <= clock) {
            hosted.mailbox.push_back(Input::Timer);
            let address = hosted.address;
            ctx.record(b"timer", || TraceEvent::Timer(address));
            self.run_node(ctx, cluster, node);
        } else {
            cluster.nodes.arm_timer(ctx, node, role_slot);
        }
    }

    /// Runs the roles of a node until none has anything left to do. A slow node takes one step, and the next one when
    /// the duration of the first is over.
    pub(crate) fn run_node(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster, node: usize) {
        let boot = cluster.nodes[node].boot;
        while cluster.nodes.is_current(node, boot)
            && !cluster.nodes[node].paused
            && !cluster.nodes[node].busy
            && !ctx.verdict.has_failed()
        {
            let Some(role_slot) = cluster.nodes[node].next_role_slot() else { return };
            let waiting = cluster.nodes[node].role_slots[role_slot].mailbox.len();
            for _ in 0..waiting {
                if self.stalls.before_step(ctx, &mut cluster.nodes[node], node, role_slot) {
                    break;
                }
                let Some(input) = cluster.nodes[node].role_slots[role_slot].mailbox.pop_front() else { break };
                cluster.nodes[node].role_slots[role_slot].needs_turn = true;
                self.step(ctx, cluster, node, role_slot, input);
                if !cluster.nodes.is_current(node, boot) || cluster.nodes[node].busy {
                    return;
                }
            }
            if waiting == 0 && !self.stalls.before_step(ctx, &mut cluster.nodes[node], node, role_slot) {
                cluster.nodes[node].role_slots[role_slot].needs_turn = false;
                self.step(ctx, cluster, node, role_slot, Input::Turn);
            }
        }
    }

    /// Gives one input to a role, and executes the effects.
    fn step(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster, node: usize, role_slot: usize, input: Input) {
        let now = ctx.now;
        let space = space::free_space(ctx, &cluster.nodes, node);
        let memory = memory::memory_state(ctx, node);
        let host = &mut cluster.nodes[node];
        let clock = host.clock(now);
        let boot = host.boot;
        assert!(clock >= host.last_step_time, "the clock that roles see never goes back");
        host.last_step_time = clock;
        let hosted = &mut host.role_slots[role_slot];
        let mut work = StepCost::default();
        let applies = matches!(input, Input::Turn);
        let mut effects = std::mem::replace(&mut hosted.effects, Effects::new(hosted.address));

        // Replicas and leaders get readings from their node at regular intervals.
        if matches!(hosted.address.role, RoleKind::Replica | RoleKind::Leader) && clock >= hosted.next_readings_at {
            hosted.next_readings_at = clock + CLOCK_INTERVAL;
            if hosted.address.role == RoleKind::Replica {
                hosted.role.step(clock, Input::Clock(Date(host.clocks.wall(now))), &mut effects);
                hosted.role.step(clock, Input::Space(space), &mut effects);
            }
            hosted.role.step(clock, Input::Memory(memory), &mut effects);
        }

        let trigger = RemovalTrigger::from_input(&input);
        let mut answered = Vec::new();
        hosted.role.step(clock, input, &mut effects);
        if ctx.trace.has_states() {
            ctx.trace.state(now, hosted.address, hosted.role.state_summary());
        }
        if applies && let Some(ledger) = hosted.role.ledger() {
            work.operations = ledger.last_work() as u64;
            work.entry_steps = ledger.recent_cost() as u64;
        }

        // The checkers must see what the step has applied before any of its effects.
        self.observe_applied(ctx, cluster, node, role_slot);
        audits::after_step(ctx, &cluster.nodes, &mut self.bit_rot, node, role_slot);
        let mut late_groups = None;
        while let Some(effect) = effects.pop() {
            work.add(&effect);
            if let (Some(_), Effect::Reply { to, .. }) = (&trigger, &effect) {
                answered.push(*to);
            }
            let host = &mut cluster.nodes[node];
            if let Effect::Send { to, .. } = &effect
                && to.node == host.id
            {
                let late = late_groups.get_or_insert_with(|| self.stalls.before_delivery(ctx, host, node, role_slot));
                if late.includes(*to) {
                    host.role_slots[role_slot].undelivered.push(effect);
                    continue;
                }
            }
            self.execute_with_traps(ctx, cluster, node, role_slot, effect);
            if !cluster.nodes.is_current(node, boot) {
                return; // It went down in the middle: the rest did not happen.
            }
        }
        cluster.nodes[node].role_slots[role_slot].effects = effects;
        if let Some(trigger) = trigger {
            trigger.check(ctx, cluster, &mut self.member_operator, &mut self.bit_rot, (node, role_slot), &answered);
        }

        if work.exceeds_limit(ctx.swarm.is_greedy()) {
            let who = role_name(cluster.nodes[node].role_slots[role_slot].address);
            ctx.fail("work", ViolationClass::Liveness, format!("{who} did too much in one step: {work:?}"));
        }
        cluster.nodes.arm_timer(ctx, node, role_slot);
        let slow = cluster.nodes[node].step_duration;
        if slow > 0 {
            cluster.nodes[node].busy = true;
            ctx.schedule_in(slow, Event::StepDone { node, boot });
        }
    }

    /// Starts a node from its disk, if it can run.
    pub(crate) fn start(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster, node: usize) {
        if cluster.nodes[node].lost {
            return; // It stays down for the rest of the run.
        }
        if cluster.nodes[node].is_waiting {
            return;
        }
        if damage::interrupts_start(ctx, cluster, node) {
            return cluster.nodes.start_later(ctx, node);
        }
        match cluster.nodes[node].start(ctx.now, ctx.role_factory) {
            Ok(logs) => check_recovered(ctx, cluster, node, &logs),
            Err(error) => return on_start_refused(ctx, cluster, &mut self.upgrader, node, &error),
        }

        access::on_start(ctx, cluster, &mut self.maps, node);
        audits::on_start(&cluster.nodes, &mut self.bit_rot, node);
        let id = cluster.nodes[node].id;
        self.steady.on_start(id);
        ctx.record(b"start", || TraceEvent::Node(id, "starts", String::new()));
        for peer in cluster.nodes.others(node) {
            let peer_id = cluster.nodes[peer].id;
            cluster.transport.schedule_link_change(ctx, &cluster.nodes, node, peer_id, LinkChange::Up);
            cluster.transport.schedule_link_change(ctx, &cluster.nodes, peer, id, LinkChange::Up);
        }
        cluster.nodes.arm_timers(ctx, node);
        self.sync(ctx, cluster, node);
        self.run_node(ctx, cluster, node);
    }

    /// Resumes a paused node, which finds everything that has arrived meanwhile.
    pub(crate) fn resume(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster, node: usize) {
        if !cluster.nodes[node].paused {
            return;
        }
        cluster.nodes[node].paused = false;
        cluster.nodes[node].shuffle_mailboxes();
        if ctx.rng.chance(50) {
            // Inputs left in sockets arrive one by one, and the roles work in between. Timers are checked after them.
            let boot = cluster.nodes[node].boot;
            for (to, input) in cluster.nodes[node].take_unread() {
                ctx.schedule_at(ctx.now, Event::LocalInput { node, boot, to, input: Box::new(input) });
            }
        }
        cluster.nodes.arm_timers(ctx, node);
        self.sync(ctx, cluster, node);
        self.run_node(ctx, cluster, node);
    }

    /// Notifies the roles of a node that its link to a peer has changed.
    pub(crate) fn on_link(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        node: usize,
        peer: NodeId,
        change: LinkChange,
    ) {
        let id = cluster.nodes[node].id;
        let up = change == LinkChange::Up;
        if change != LinkChange::Broken && cluster.reaches(id, peer) != up {
            return; // The link has changed again since this notification was scheduled.
        }
        if change == LinkChange::Broken {
            cluster.transport.schedule_link_change(ctx, &cluster.nodes, node, peer, LinkChange::Up);
        }
        let host = &mut cluster.nodes[node];
        if up {
            cluster.transport.known_down.remove(&(id, peer));
        } else {
            cluster.transport.known_down.insert((id, peer));
        }
        for role_slot in &mut host.role_slots {
            role_slot.mailbox.push_back(Input::Link { node: peer, up });
        }
        if up {
            self.maps.with_sync(ctx, cluster, node, |sync, _| sync.on_link_up(peer));
        }
        let verb = if up { "connects to" } else { "disconnects from" };
        ctx.record(b"link", || TraceEvent::Node(id, verb, peer.to_string()));
        self.run_node(ctx, cluster, node);
    }

    /// Shows the checkers what a replica has applied, before any other role learns of it.
    fn observe_applied(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster, node: usize, role_slot: usize) {
        let host = &cluster.nodes[node];
        let hosted = &host.role_slots[role_slot];
        let Some(ledger) = hosted.role.ledger() else { return };
        let from = hosted.applied;
        let until = ledger.applied();
        let begun = until.plus(usize::from(ledger.is_busy()));
        let group = hosted.address.group;
        let known = cluster.chosen.entry(group).or_default();
        let total = ledger.view().posted_page(&PageCall { from: 0, limit: 0 }).total;
        if until == from && !ledger.is_busy() && total == hosted.posted {
            return;
        }

        let should_hash = until < ALWAYS_HASHED || until.0.is_multiple_of(HASH_EVERY);
        let totals = (should_hash && !ledger.is_busy()).then(|| ledger.view().totals());

        // The first replica to apply an entry adds it to the chosen log.
        let mut entries = host.disk.appended(group, from, begun);
        let new = entries.get(known.len().saturating_sub(from.0 as usize)..).unwrap_or_default();
        let mut members = Vec::new();
        if from.0 as usize <= known.len() {
            members.extend(new.iter().filter_map(|entry| Entry::members(entry)));
            known.extend_from_slice(new);
        }
        if entries.len() < begun.distance_from(from) {
            // The state came from a snapshot and not from these entries.
            entries = known.get(from.0 as usize..begun.0 as usize).unwrap_or(entries);
        }

        let is_first = begun.0 as usize >= known.len();
        let named = &mut self.shard_operator.mover.accounts.named;
        let shards = if is_first { cluster.shards.observe(group, ledger, named, ctx.now) } else { None };
        let verdict = shards.map_or(Ok(()), |shards| ctx.checkers.check_each(|checker| checker.on_shards(&shards)));
        let posted = cluster.shards.take_newly_posted(group, ledger);
        let applied = AppliedEntries {
            node: host.id,
            group,
            from,
            until,
            begun,
            entries,
            posted: &posted,
            state: totals.as_ref().map(|totals| AppliedState { totals, time: ledger.time(), date: ledger.date() }),
        };
        let verdict = verdict.and_then(|()| ctx.checkers.on_applied(&applied));
        let closed = members::newly_closed(&cluster.memberships, group, ledger);
        let hosted = &mut cluster.nodes[node].role_slots[role_slot];
        hosted.applied = until;
        hosted.posted = total;

        // React to the changes of members, groups and catalogs among the new entries.
        for members in members {
            self.member_operator.on_members(ctx, cluster, &mut self.shard_operator, node, group, members);
        }
        if let Some(has_open_work) = closed {
            self.member_operator.on_closed(ctx, cluster, &mut self.shard_operator, group, has_open_work);
        }
        self.placer_monitor.observe_catalog(ctx, cluster, node, role_slot);
        disks::clear_damage_if_readmitted(ctx, cluster, node);
        ctx.check(verdict);
    }
}

/// Formats an address as `g1/n1/Leader`.
fn role_name(address: Address) -> String {
    Party::from(address).to_string()
}

pub(crate) fn on_start_refused(
    ctx: &mut Context<'_>,
    cluster: &mut Cluster,
    upgrader: &mut Upgrader,
    node: usize,
    error: &DiskError,
) {
    let host = &mut cluster.nodes[node];
    let id = host.id;
    let damaged = host.damaged;
    host.disk.crash(Crash::Kill, &mut host.rng);
    ctx.record(b"refused", || TraceEvent::Node(id, "does not start", error.to_string()));
    match error {
        DiskError::Broken(text) => ctx.fail("durability", ViolationClass::Safety, format!("{id}: {text}")),
        DiskError::Failed(_) => {
            cluster.nodes[node].disk.device_mut().disarm_fault();
            cluster.nodes.start_later(ctx, node);
        }
        DiskError::NewerFormat(_) => {
            upgrader.on_refused(ctx, cluster, node);
            cluster.nodes.start_later(ctx, node);
        }
        DiskError::Unusable(_) | DiskError::NotFormatted if damaged => {
            ctx.count(CoverageKind::Damage, "refuses its disk");
            cluster.give_up_node(node);
        }
        _ => ctx.fail(
            "durability",
            ViolationClass::Safety,
            format!("{id} has no damage that needs an operator, and refuses: {error}"),
        ),
    }
}

/// Shows the checkers what a node has recovered from its disk.
fn check_recovered(ctx: &mut Context<'_>, cluster: &mut Cluster, node: usize, logs: &[(GroupId, RecoveredLog)]) {
    for (group, recovered) in logs {
        if recovered.maybe_truncated {
            disks::on_start_in_doubt(cluster, node, *group);
        }
    }
    let host = &cluster.nodes[node];
    let damaged = host.may_have_lost_votes();
    let node = host.id;
    for (group, recovered) in logs {
        let start = ReplicaStart { node, group: *group, recovered, damaged };
        ctx.notify_checkers(|checker| checker.on_restart(&start));
    }
}
