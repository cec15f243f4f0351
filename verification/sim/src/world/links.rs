//! Single links between two nodes that break, in one direction or both.
//!
//! One link at a time is broken, mostly between the leaders of two groups. Unlike other faults, the last one outlasts the
//! healing if every group can do without it. It is only repaired once all clients have their answers, and nothing is in doubt
//! or moving: so the cluster must be live while the link is broken.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::ledger::Ledger;
use drachma_protocol::rng::Rng;

use super::World;
use super::census::Group;
use super::decay::budget;
use super::events::{Change, Event};
use super::watching::unfinished;
use crate::coverage::{self, Kind, Wire};
use crate::draw::{exponential, pick, shuffle};
use crate::faults::FaultKind;
use crate::network::{Endpoint, Link};
use crate::trace_event::TraceEvent;

/// The broken link, if there is one.
pub(super) struct BrokenLink {
    ends: Option<(NodeId, NodeId)>,
    /// Its broken directions.
    cut: BTreeSet<Link>,
    rng: Rng,
}

impl BrokenLink {
    pub(super) fn new(rng: Rng) -> BrokenLink {
        BrokenLink { ends: None, cut: BTreeSet::new(), rng }
    }
}

impl World<'_> {
    /// Repairs the broken link, and breaks another one.
    pub(super) fn break_link(&mut self) {
        let kinds: Vec<_> =
            [FaultKind::Partition, FaultKind::OneWay].into_iter().filter(|it| self.swarm.has(*it)).collect();
        let Some(mean) = self.swarm.broken_links.filter(|_| !self.healed && !kinds.is_empty()) else { return };
        self.repair_link();
        let mut nodes: Vec<_> = self.nodes.iter().map(|node| node.id).collect();
        let rng = &mut self.broken.rng;
        shuffle(rng, &mut nodes);
        if rng.chance(80) {
            nodes.sort_by_key(|node| !self.leaders.values().any(|leader| leader == node));
        }
        let kind = pick(rng, &kinds);
        let is_noticed = rng.chance(50);
        let gap = exponential(rng, mean);
        self.at(self.now + 1 + gap, Event::BreakLink);
        let [a, b, ..] = nodes[..] else { return };
        let directions = [(a, b), (b, a)].map(|(from, to)| (Endpoint::Node(from), Endpoint::Node(to)));
        self.broken.cut = directions.into_iter().take(if kind == FaultKind::OneWay { 1 } else { 2 }).collect();
        self.broken.ends = Some((a, b));
        self.network.cut(&self.broken.cut);
        self.count(Kind::Wire, coverage::wire(Wire::Broken));
        self.trace
            .event(self.now, b"break", || TraceEvent::World("FAULT", format!("{kind:?}: the link from {a} to {b}")));
        if is_noticed {
            self.notice_link((a, b), Change::Down);
        }
    }

    fn repair_link(&mut self) {
        let Some((a, b)) = self.broken.ends.take() else { return };
        self.network.mend(&std::mem::take(&mut self.broken.cut));
        self.trace.event(self.now, b"mend", || TraceEvent::World("MENDED", format!("the link from {a} to {b}")));
        self.notice_link((a, b), Change::Up);
    }

    fn notice_link(&mut self, (a, b): (NodeId, NodeId), change: Change) {
        for (watcher, peer) in [(a, b), (b, a)] {
            for watcher in self.index_of(watcher) {
                self.notice(watcher, peer, change);
            }
        }
    }

    /// Breaks the link again after the healing has repaired all, and allows as much time again for finding a way around it.
    pub(super) fn keep_link_broken(&mut self) {
        self.network.cut(&self.broken.cut);
        if self.can_do_without_link() {
            self.count(Kind::Wire, coverage::wire(Wire::BrokenAfterHealing));
            self.grace += self.swarm.bound();
        } else {
            self.repair_link();
        }
    }

    /// Whether there is a broken link that no group needs. A change of members may need any link, for a new replica to catch up.
    /// A group with both ends needs all its other links, and so all its voters. Any other needs a voter that can relay.
    fn can_do_without_link(&self) -> bool {
        // So may a raise, for which moves wait.
        let Some((a, b)) = self.broken.ends.filter(|_| !super::upgrade::is_unfinished(self)) else { return false };
        let can_do = |group: &Group| {
            let id = group.id();
            let voters = group.voters();
            let votes = |node: &NodeId| {
                self.healthy.contains(node) && self.voters.contains(&(*node, id)) && self.admits(id, *node)
            };
            let has_both = voters.contains(&a) && voters.contains(&b);
            group.is_steady()
                && !(has_both && budget::needs_peers(self, id))
                && voters.iter().any(|node| ![a, b].contains(node) && votes(node))
                && (!has_both || voters.iter().all(votes) && group.fact().witnesses.is_empty())
        };
        let is_alive = !self.hopeless && !self.newest.decay.has_destroyed();
        is_alive && self.healthy.contains(&a) && self.healthy.contains(&b) && self.census.open().all(can_do)
    }

    /// What has not recovered while a link is still broken. When there is nothing, repairs the link, and the time for the rest
    /// of the recovery begins: a replica that is cut off from its leader lags until then.
    pub(super) fn unrest_with_broken_link(&mut self) -> Option<String> {
        let (a, b) = self.broken.ends?;
        let mut newest: BTreeMap<GroupId, (NodeId, &Ledger)> = BTreeMap::new();
        for (node, ledger, group) in self.healthy_replicas() {
            if newest.get(&group).is_none_or(|(_, other)| other.applied() < ledger.applied()) {
                newest.insert(group, (node.id, ledger));
            }
        }
        let of_groups = || newest.iter().find_map(|(group, (node, ledger))| unfinished(*group, *node, ledger));
        if let Some(stuck) = self.waiting_client().or_else(of_groups).filter(|_| self.can_do_without_link()) {
            return Some(format!("while the link from {a} to {b} is broken, {stuck}"));
        }
        self.repair_link();
        self.grace = self.grace.max(self.now - self.since - self.swarm.safety);
        None
    }
}
