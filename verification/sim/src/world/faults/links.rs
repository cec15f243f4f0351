//! Single links between two nodes that break, in one direction or both.
//!
//! One link at a time is broken, mostly between the leaders of two groups. Unlike other faults, the last one outlasts
//! the healing if every group can do without it. It is only repaired once all clients have their answers, and nothing
//! is in doubt or moving: so the cluster must be live while the link is broken.

use std::collections::{BTreeMap, BTreeSet};

use drachma_ledger::Ledger;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::rng::Rng;

use super::bit_rot::{BitRot, budget};
use crate::coverage::{self, CoverageKind, Wire};
use crate::draw::{exponential, pick, shuffle};
use crate::faults::FaultKind;
use crate::network::{Endpoint, Link};
use crate::trace_event::{FaultStage, TraceEvent};
use crate::world::checks::recovery::unfinished;
use crate::world::clients::Clients;
use crate::world::cluster::Cluster;
use crate::world::cluster::memberships::Membership;
use crate::world::context::Context;
use crate::world::events::{Event, LinkChange};
use crate::world::operators::upgrade::Upgrader;

pub(crate) struct BrokenLink {
    ends: Option<(NodeId, NodeId)>,
    /// Its broken directions.
    cut: BTreeSet<Link>,
    rng: Rng,
}

impl BrokenLink {
    pub(crate) fn new(rng: Rng) -> BrokenLink {
        BrokenLink { ends: None, cut: BTreeSet::new(), rng }
    }

    /// Repairs the broken link, and breaks another one.
    pub(crate) fn on_turn(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster) {
        let kinds: Vec<_> =
            [FaultKind::Partition, FaultKind::OneWay].into_iter().filter(|kind| ctx.swarm.has(*kind)).collect();
        let Some(mean) = ctx.swarm.broken_links.filter(|_| !ctx.healed && !kinds.is_empty()) else { return };
        self.heal(ctx, cluster);
        let mut nodes: Vec<_> = cluster.nodes.iter().map(|node| node.id).collect();
        let rng = &mut self.rng;
        shuffle(rng, &mut nodes);
        if rng.chance(80) {
            nodes.sort_by_key(|node| !cluster.leaders.values().any(|leader| leader == node));
        }
        let kind = pick(rng, &kinds);
        let is_noticed = rng.chance(50);
        let gap = exponential(rng, mean);
        ctx.schedule_in(1 + gap, Event::BreakLink);
        let [a, b, ..] = nodes[..] else { return };
        let directions = [(a, b), (b, a)].map(|(from, to)| (Endpoint::Node(from), Endpoint::Node(to)));
        self.cut = directions.into_iter().take(if kind == FaultKind::OneWay { 1 } else { 2 }).collect();
        self.ends = Some((a, b));
        cluster.transport.network.cut(&self.cut);
        ctx.count(CoverageKind::Wire, coverage::wire(Wire::Broken));
        ctx.record(b"break", || {
            TraceEvent::Fault(
                FaultStage::Injected,
                format!("cut {a}{}{b}", if kind == FaultKind::OneWay { "->" } else { "<->" }),
            )
        });
        if is_noticed {
            notify_ends(ctx, cluster, a, b, LinkChange::Down);
        }
    }

    fn heal(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster) {
        let Some((a, b)) = self.ends.take() else { return };
        cluster.transport.network.heal_cut(&std::mem::take(&mut self.cut));
        ctx.record(b"mend", || TraceEvent::Fault(FaultStage::Ended, format!("link from {a} to {b} restored")));
        notify_ends(ctx, cluster, a, b, LinkChange::Up);
    }

    /// Breaks the link again after all faults were healed, and extends the recovery deadline so that the cluster can
    /// route around it. Leaves the link healed if a group needs it.
    pub(crate) fn keep_after_healing(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        upgrader: &Upgrader,
        bit_rot: &BitRot,
    ) {
        cluster.transport.network.cut(&self.cut);
        if self.is_dispensable(cluster, upgrader, bit_rot) {
            ctx.count(CoverageKind::Wire, coverage::wire(Wire::BrokenAfterHealing));
            ctx.grace += ctx.swarm.recovery_bound();
        } else {
            self.heal(ctx, cluster);
        }
    }

    /// Whether there is a broken link that no group needs. A change of members may need any link, for a new replica to
    /// catch up. A group with voters at both ends needs all its other links, and so all its voters. Every other group
    /// needs a voter that can relay.
    fn is_dispensable(&self, cluster: &Cluster, upgrader: &Upgrader, bit_rot: &BitRot) -> bool {
        // Finalizing an upgrade may need any link too, and moves wait for it.
        let Some((a, b)) = self.ends.filter(|_| !upgrader.is_unfinished(&cluster.memberships)) else { return false };
        let can_do_without = |group: &Membership| {
            let id = group.id();
            let voters = group.voters();
            let votes = |node: &NodeId| {
                cluster.healthy.contains(node)
                    && cluster.voters_at_healing.contains(&(*node, id))
                    && cluster.admits(id, *node)
            };
            let has_both = voters.contains(&a) && voters.contains(&b);
            group.is_steady()
                && !(has_both && budget::needs_peers(&cluster.nodes, id))
                && voters.iter().any(|node| ![a, b].contains(node) && votes(node))
                && (!has_both || (voters.iter().all(votes) && group.fact().witnesses.is_empty()))
        };
        let is_alive = !cluster.is_unrecoverable && !bit_rot.has_destroyed();
        is_alive
            && cluster.healthy.contains(&a)
            && cluster.healthy.contains(&b)
            && cluster.memberships.open_groups().all(can_do_without)
    }

    /// What has not recovered while a link is still broken. When there is nothing, repairs the link, and the time for
    /// the rest of the recovery begins: a replica that is cut off from its leader lags until then.
    pub(crate) fn pending_work_or_heal(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        upgrader: &Upgrader,
        bit_rot: &BitRot,
        clients: &Clients,
    ) -> Option<String> {
        let (a, b) = self.ends?;
        let mut newest: BTreeMap<GroupId, (NodeId, &Ledger)> = BTreeMap::new();
        for (node, ledger, group) in cluster.healthy_replicas() {
            if newest.get(&group).is_none_or(|(_, other)| other.applied() < ledger.applied()) {
                newest.insert(group, (node.id, ledger));
            }
        }
        let of_groups = || newest.iter().find_map(|(group, (node, ledger))| unfinished(*group, *node, ledger));
        if let Some(stuck) =
            clients.pending_work().or_else(of_groups).filter(|_| self.is_dispensable(cluster, upgrader, bit_rot))
        {
            return Some(format!("while the link from {a} to {b} is broken, {stuck}"));
        }
        self.heal(ctx, cluster);
        ctx.grace = ctx.grace.max(ctx.now - ctx.started_at - ctx.swarm.safety);
        None
    }
}

fn notify_ends(ctx: &mut Context<'_>, cluster: &Cluster, a: NodeId, b: NodeId, change: LinkChange) {
    for (watcher, peer) in [(a, b), (b, a)] {
        if let Some(watcher) = cluster.nodes.index_of(watcher) {
            cluster.transport.schedule_link_change(ctx, &cluster.nodes, watcher, peer, change);
        }
    }
}
