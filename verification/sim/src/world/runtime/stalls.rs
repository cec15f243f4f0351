//! Stalls one thread of a node while its others continue.
//!
//! Steps take no simulated time, so without stalls a node's roles would all be idle again before the next message
//! arrives. Stalls add the other orders that [`drachma_actors::role`] allows.
//!
//! A group has two threads: the *transaction thread* with the roles that [may lag](RoleKind::may_lag), and the *group
//! thread* with all others.

use drachma_actors::role::Input;
use drachma_protocol::ids::NodeId;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::rng::Rng;

use super::{Runtime, role_name};
use crate::coverage::CoverageKind;
use crate::draw::{between, exponential, pick};
use crate::node::Node;
use crate::trace_event::TraceEvent;
use crate::world::cluster::Cluster;
use crate::world::context::Context;
use crate::world::events::Event;

/// The longest stall of a thread that is merely busy, in microseconds.
const SHORT: u64 = 1_000;
/// The longest stall that outlasts some rounds of messages, in microseconds.
const MEDIUM: u64 = 100_000;
/// The longest stall that outlasts deadlines and elections, in microseconds.
const LONG: u64 = 3_000_000;

/// Decides when threads stall, and for how long.
pub(crate) struct Stalls {
    rng: Rng,
    /// For each kind of role, the time from which the next one stalls before a step. So stalls hit the busy roles, but
    /// do not become more frequent with the load.
    before_step: [u64; RoleKind::ALL.len()],
    /// The same for stalls between a step and the delivery of its messages within the node.
    before_delivery: [u64; RoleKind::ALL.len()],
}

/// The groups of a node that do not get the messages of a step until its thread continues.
#[derive(Clone, Copy)]
pub(crate) struct LateGroups(u64);

impl LateGroups {
    /// Whether the messages to this role wait.
    pub(crate) fn includes(self, to: Address) -> bool {
        (self.0 >> (to.group.0 % 64)) & 1 == 1
    }
}

impl Stalls {
    pub(crate) fn new(rng: Rng) -> Stalls {
        Stalls { rng, before_step: Default::default(), before_delivery: Default::default() }
    }

    /// May stall a role that is about to take a step. Returns whether it is stalled.
    pub(crate) fn before_step(&mut self, ctx: &mut Context<'_>, host: &mut Node, node: usize, slot: usize) -> bool {
        if host.role_slots[slot].stalled_until.is_some() {
            return true;
        }
        if !are_enabled(ctx) {
            return false;
        }
        let role = host.role_slots[slot].address.role;
        // The replica stands for its whole thread.
        if (role.may_lag() || role == RoleKind::Replica)
            && let Some(length) = draw_if_due(ctx, &mut self.rng, &mut self.before_step[role as usize])
        {
            self.stall(ctx, host, node, slot, length);
            if self.rng.chance(10) {
                self.break_link(ctx, host, node, slot);
            }
            return true;
        }

        let is_busy = role.may_lag() && self.rng.chance(5);
        if is_busy {
            let length = between(&mut self.rng, 1, SHORT);
            self.stall(ctx, host, node, slot, length);
        }
        is_busy
    }

    /// May stall a role whose step has messages for its own node. Those for other nodes still leave.
    pub(crate) fn before_delivery(
        &mut self,
        ctx: &mut Context<'_>,
        host: &mut Node,
        node: usize,
        slot: usize,
    ) -> LateGroups {
        let role = host.role_slots[slot].address.role;
        if are_enabled(ctx)
            && role.may_lag()
            && let Some(length) = draw_if_due(ctx, &mut self.rng, &mut self.before_delivery[role as usize])
        {
            self.stall(ctx, host, node, slot, length);
            // Three groups in four.
            return LateGroups(self.rng.next_u64() | self.rng.next_u64());
        }
        LateGroups(0)
    }

    /// Usually resumes a stalled role soon after it receives `Serve`, so that the proposals of its last
    /// leadership race with the first steps of the new one.
    pub(crate) fn on_serve(&mut self, ctx: &mut Context<'_>, host: &mut Node, node: usize, to: Address) {
        let Some(slot) = host.role_slot_of(to) else { return };
        let hosted = &mut host.role_slots[slot];
        let Some(until) = &mut hosted.stalled_until else { return };
        if !hosted.undelivered.is_empty() {
            ctx.count(CoverageKind::Stall, "delivery after an election");
        }
        if self.rng.chance(80) {
            *until = (ctx.now + exponential(&mut self.rng, SHORT)).min(*until);
            ctx.schedule_at(*until, Event::StallOver { node, boot: host.boot });
        }
    }

    /// Stalls the thread of a role, at most until the faults end. A role that may lag often stalls alone.
    fn stall(&mut self, ctx: &mut Context<'_>, host: &mut Node, node: usize, slot: usize, length: u64) {
        let address = host.role_slots[slot].address;
        let until = ctx.heals_at().min(ctx.now + length);
        let is_alone = address.role.may_lag() && self.rng.chance(50);
        for hosted in &mut host.role_slots {
            let is_hit = if is_alone { hosted.address == address } else { share_thread(hosted.address, address) };
            if is_hit && hosted.stalled_until.is_none() && hosted.needs_turn {
                // As on a real node, the current turn ends before the inputs that arrive meanwhile.
                hosted.mailbox.push_back(Input::Turn);
            }
            if is_hit {
                hosted.stalled_until = hosted.stalled_until.max(Some(until));
            }
        }
        ctx.schedule_at(until, Event::StallOver { node, boot: host.boot });

        let scope = match (is_alone, address.role.may_lag()) {
            (true, _) => "single role",
            (false, true) => "transaction thread",
            (false, false) => "group thread",
        };
        ctx.count(CoverageKind::Stall, scope);
        if until - ctx.now > ctx.swarm.shape.leader_timeout.0 {
            ctx.count(CoverageKind::Stall, "beyond the leader timeout");
        }
        ctx.record(b"stall", || {
            TraceEvent::Node(address.node, "stalls", format!("at {} for {length} us: {scope}", role_name(address)))
        });
    }

    /// Tells only the roles of one thread that a peer is lost, because each thread has its own connections.
    fn break_link(&mut self, ctx: &mut Context<'_>, host: &mut Node, node: usize, slot: usize) {
        let peer = pick(&mut self.rng, &ctx.swarm.shape.nodes());
        if peer == host.id {
            return;
        }
        report_link(host, slot, peer, false);
        ctx.count(CoverageKind::Stall, "link of one thread");
        let at = ctx.heals_at().min(ctx.now + between(&mut self.rng, 1, MEDIUM));
        ctx.schedule_at(at, Event::ThreadReconnects { node, boot: host.boot, role_slot: slot, peer });
    }
}

impl Runtime {
    /// Continues the roles of a node whose stalls are over, beginning with their undelivered messages.
    pub(crate) fn end_stalls(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster, node: usize) {
        let boot = cluster.nodes[node].boot;
        for slot in 0..cluster.nodes[node].role_slots.len() {
            let hosted = &mut cluster.nodes[node].role_slots[slot];
            if hosted.stalled_until.take_if(|until| *until <= ctx.now).is_none() {
                continue;
            }
            for effect in std::mem::take(&mut hosted.undelivered) {
                ctx.count(CoverageKind::Stall, "late delivery");
                self.execute_with_traps(ctx, cluster, node, slot, effect);
                if !cluster.nodes.is_current(node, boot) {
                    return;
                }
            }
        }
        self.run_node(ctx, cluster, node);
    }

    /// Restores the link of one thread, unless the whole node has lost the peer.
    pub(crate) fn reconnect_thread(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        node: usize,
        slot: usize,
        peer: NodeId,
    ) {
        if !cluster.transport.known_down.contains(&(cluster.nodes[node].id, peer)) {
            report_link(&mut cluster.nodes[node], slot, peer, true);
            self.run_node(ctx, cluster, node);
        }
    }
}

fn are_enabled(ctx: &Context<'_>) -> bool {
    ctx.swarm.stalls > 0 && !ctx.healed && ctx.now < ctx.heals_at()
}

fn share_thread(first: Address, second: Address) -> bool {
    first.group == second.group && first.role.may_lag() == second.role.may_lag()
}

/// Draws the length of a stall if one is `due`, and then the time of the next one.
fn draw_if_due(ctx: &Context<'_>, rng: &mut Rng, due: &mut u64) -> Option<u64> {
    if ctx.now < *due {
        return None;
    }
    let longest = match rng.below(10) {
        0 => LONG,
        1..5 => MEDIUM,
        _ => SHORT,
    };
    let length = between(rng, 1, longest);
    *due = ctx.now + length + exponential(rng, ctx.swarm.stalls);
    Some(length)
}

/// Reports the state of a link to all roles on the thread of one.
fn report_link(host: &mut Node, slot: usize, peer: NodeId, up: bool) {
    let address = host.role_slots[slot].address;
    for hosted in &mut host.role_slots {
        if share_thread(hosted.address, address) {
            hosted.mailbox.push_back(Input::Link { node: peer, up });
        }
    }
}
