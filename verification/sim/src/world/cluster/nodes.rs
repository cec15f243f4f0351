//! The nodes of a run: lookups by id, timers and pauses.

use std::ops::{Deref, DerefMut};

use drachma_actors::role::Input;
use drachma_ledger::commit::table::Row;
use drachma_protocol::ids::{ClusterId, GroupId, NodeId};
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::model::Member;
use drachma_protocol::placement::cluster::GroupStage;
use drachma_protocol::rng::Rng;

use crate::clock::Clock;
use crate::coverage::CoverageKind;
use crate::faults::Swarm;
use crate::node::{Node, RoleSlot};
use crate::world::context::Context;
use crate::world::events::Event;
use crate::world::faults::damage::RESTART_DELAY;

/// All nodes of a run, including the spares. Events and most functions name a node by its index here.
pub(crate) struct Nodes(Vec<Node>);

impl Nodes {
    pub(crate) fn new(swarm: &Swarm, mut rng: Rng) -> Nodes {
        let mut nodes = Vec::new();
        for id in swarm.shape.nodes() {
            let mut node = Node::new(id, &swarm.shape, rng.fork());
            node.sync_time = swarm.slowness.sync_of(id);
            node.clocks = Clock::new(swarm.drift.draw(&mut node.rng));
            // A separate stream, so that the node's other draws do not depend on this.
            let mut own = Rng::new(node.rng.clone().next_u64() ^ 0x6c61_7465);
            if swarm.wrong_majority && own.chance(40) {
                node.clocks.synchronise_late(&mut own);
            }
            nodes.push(node);
        }
        Nodes(nodes)
    }

    /// Takes all nodes out, at the end of a run.
    pub(crate) fn take_all(&mut self) -> Vec<Node> {
        std::mem::take(&mut self.0)
    }

    /// Whether a node still runs the process that it began with this boot.
    pub(crate) fn is_current(&self, node: usize, boot: u32) -> bool {
        self[node].boot == boot && self[node].is_up()
    }

    pub(crate) fn index_of(&self, node: NodeId) -> Option<usize> {
        self.iter().position(|n| n.id == node)
    }

    /// Schedules a check of the role's deadline.
    pub(crate) fn arm_timer(&mut self, ctx: &mut Context<'_>, node: usize, role_slot: usize) {
        let host = &self[node];
        let Some(deadline) = host.role_slots[role_slot].role.deadline() else { return };
        let at = host.clocks.when_reaches(deadline).max(ctx.now + 1);
        if host.role_slots[role_slot].timer_at.is_none_or(|armed| at < armed) {
            let boot = host.boot;
            self[node].role_slots[role_slot].timer_at = Some(at);
            ctx.schedule_at(at, Event::Timer { node, boot, role_slot });
        }
    }

    /// Rearms the timers of all roles of a node, for example after a change of its clock.
    pub(crate) fn arm_timers(&mut self, ctx: &mut Context<'_>, node: usize) {
        for role_slot in 0..self[node].role_slots.len() {
            self.arm_timer(ctx, node, role_slot);
        }
    }

    /// The id that `init` has given the cluster.
    pub(crate) fn cluster_id(&self) -> ClusterId {
        self[0].disk.cluster()
    }

    pub(crate) fn is_damaged(&self, node: NodeId) -> bool {
        self.iter().any(|other| other.id == node && other.may_have_lost_votes())
    }

    pub(crate) fn start_later(&self, ctx: &mut Context<'_>, node: usize) {
        let boot = self[node].boot;
        ctx.schedule_in(RESTART_DELAY, Event::Start { node, boot });
    }

    /// Asks a group's replica for a snapshot, because it keeps the node's log from being trimmed.
    pub(crate) fn request_snapshot(&mut self, node: usize, group: GroupId) {
        let of_group =
            |role_slot: &RoleSlot| role_slot.address.group == group && role_slot.address.role == RoleKind::Replica;
        if let Some(role_slot) = self[node].role_slots.iter().position(of_group) {
            self[node].role_slots[role_slot].mailbox.push_back(Input::SnapshotDue);
        }
    }

    pub(crate) fn pause(&mut self, ctx: &mut Context<'_>, node: usize, length: u64) {
        let host = &mut self[node];
        if host.is_up() && !host.paused {
            host.paused = true;
            let boot = host.boot;
            ctx.schedule_in(length, Event::Resume { node, boot });
        }
    }

    pub(crate) fn others(&self, node: usize) -> Vec<usize> {
        (0..self.len()).filter(|other| *other != node).collect()
    }

    pub(crate) fn is_lost(&self, node: NodeId) -> bool {
        self.iter().any(|other| other.id == node && other.lost)
    }

    pub(crate) fn knows_closed(&self, node: NodeId, group: GroupId) -> bool {
        let fact = self.index_of(node).and_then(|node| self[node].disk.map.group(group));
        fact.is_some_and(|fact| fact.stage == GroupStage::Closed)
    }

    pub(crate) fn has_replica(&self, group: GroupId, member: &Member) -> bool {
        self.index_of(member.node).is_some_and(|node| self[node].disk.incarnation(group) == Some(member.incarnation))
    }

    /// Adds the commit protocol's state transitions on a node's replicas, or on one of them, to the coverage. A
    /// replica's counters are lost when it stops.
    pub(crate) fn count_transitions(&self, ctx: &mut Context<'_>, node: usize, only: Option<GroupId>) {
        let selected =
            self[node].role_slots.iter().filter(|hosted| only.is_none_or(|group| group == hosted.address.group));
        for ledger in selected.filter_map(|role_slot| role_slot.role.ledger()) {
            for row in Row::ALL {
                let counted = ctx.coverage.add_many(CoverageKind::Row, row.name(), ledger.view().row_counts().of(*row));
                debug_assert!(counted.is_ok(), "all transitions are listed");
            }
        }
    }
}

impl Deref for Nodes {
    type Target = [Node];

    fn deref(&self) -> &[Node] {
        &self.0
    }
}

impl DerefMut for Nodes {
    fn deref_mut(&mut self) -> &mut [Node] {
        &mut self.0
    }
}
