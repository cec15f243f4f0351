//! Fails one leader under load and measures how long its group is unavailable, for [`crate::failover`].

use drachma_protocol::ids::{GroupId, NodeId, TxnId};
use drachma_protocol::model::Outcome;

use crate::disk::Crash;
use crate::world::World;
use crate::world::cluster::Cluster;
use crate::world::context::Context;
use crate::world::events::Event;

/// The lost node does not come back during the measurement.
const FOREVER: u64 = 1 << 40;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum LeaderLoss {
    /// The process ends and its connections break: the others notice at once, as fast as the network is.
    Noticed,
    /// The machine is gone: only missing heartbeats reveal it.
    Silent,
}

/// A leader to be lost, and the measurement.
#[derive(Debug)]
pub(crate) struct FailoverProbe {
    group: GroupId,
    // The lost leader, with the time.
    lost: Option<(u64, NodeId)>,
    // When a client had the next response that something is committed.
    answered: Option<u64>,
}

impl World<'_> {
    /// Runs until the leader of this group is lost at `at`, or as soon after that as there is one, and then until
    /// another node tells a client that a transfer is committed. Returns the time in between in microseconds; nothing
    /// if the run ended without such a response.
    pub fn measure(mut self, group: GroupId, loss: LeaderLoss, at: u64) -> Option<u64> {
        self.clients.failover = Some(FailoverProbe { group, lost: None, answered: None });
        self.cluster.transport.measured_loss = Some(loss);
        self.ctx.schedule_at(at, Event::KillLeader);
        self.run_events();
        let strike = self.clients.failover?;
        Some(strike.answered?.saturating_sub(strike.lost?.0))
    }
}

impl FailoverProbe {
    /// Kills the group's leader, or tries again soon if it has none.
    pub(crate) fn kill_leader(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster) {
        let leader = cluster.leaders.get(&self.group).and_then(|leader| cluster.nodes.index_of(*leader));
        let Some(node) = leader.filter(|node| cluster.nodes[*node].is_up()) else {
            return ctx.schedule_in(1_000, Event::KillLeader);
        };
        cluster.crash(ctx, node, Crash::Kill, FOREVER);
        self.lost = Some((ctx.now, cluster.nodes[node].id));
    }

    /// Ends the run at the first commit that another node of the group reports to a client.
    pub(crate) fn on_outcome(&mut self, ctx: &mut Context<'_>, from: NodeId, txn: TxnId, outcome: Outcome) {
        let is_of_group = ctx.swarm.shape.map.owner_of(txn.first) == Some(self.group);
        if outcome == Outcome::Committed && is_of_group && self.lost.is_some_and(|(_, lost)| lost != from) {
            self.answered = Some(ctx.now);
            ctx.max_events = 0;
        }
    }
}
