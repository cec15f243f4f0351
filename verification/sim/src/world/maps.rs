//! The cluster maps of the nodes: how they are saved and exchanged, and the replicas that nodes create and delete for them.
//!
//! A node acts only on a map that is on its disk. Creating or deleting a replica takes the place of a sync of the log, so a
//! crash cuts it at any operation.

use std::rc::Rc;

use drachma_protocol::ids::{GroupId, Incarnation, NodeId};
use drachma_protocol::message::client::{MapDone, Response};
use drachma_protocol::placement::cluster::{ClusterMap, Duty, GroupFact, GroupStage, Merged};
use drachma_protocol::placement::trust::{Hosted, Trust};
use drachma_protocol::rng::Rng;

use super::World;
use super::events::Event;
use crate::checkers::{Class, Left};
use crate::coverage::Kind;
use crate::disk::Refusal;
use crate::draw::{exponential, permille, pick};
use crate::faults::{FaultPoint, Point};
use crate::network::Endpoint;
use crate::trace_event::TraceEvent;

/// Interval at which each node exchanges its map with a random other one, in microseconds.
pub(super) const EXCHANGE_EVERY: u64 = 1_000_000;

/// What the world keeps about maps.
pub(super) struct Maps {
    /// Every fact that some node has saved.
    known: ClusterMap,
    pub(super) rng: Rng,
}

impl Maps {
    pub(super) fn new(founding: ClusterMap, rng: Rng) -> Maps {
        Maps { known: founding, rng }
    }
}

impl World<'_> {
    /// Changes the map in a node's memory, and saves it if that has added anything.
    pub(super) fn change_map(&mut self, node: usize, change: impl FnOnce(&mut ClusterMap) -> Merged) {
        self.hear(node, |_, map, _| change(map));
    }

    /// The same for what the node may or may not believe.
    pub(super) fn hear(&mut self, node: usize, change: impl FnOnce(&mut Trust, &mut ClusterMap, &Hosted) -> Merged) {
        let host = &mut self.nodes[node];
        let Merged { is_new, conflicts } = change(&mut host.trust, &mut host.cluster, host.disk.hosted());
        let id = host.id;
        if let Some(conflict) = conflicts.first() {
            return self.fail("members", Class::Safety, format!("{id}: {conflict}"));
        }
        if is_new && !std::mem::replace(&mut host.is_saving, true) {
            let (boot, delay) = (host.boot, exponential(&mut self.maps.rng, 2 * self.swarm.disk.mean_sync));
            self.at(self.now + 1 + delay, Event::MapSaved { node, boot });
        }
    }

    pub(super) fn on_map_saved(&mut self, node: usize) {
        if self.is_trapped_at(node, Point::Before(FaultPoint::SaveMap)) && self.spring() {
            return;
        }
        self.judge_nodes(node);
        let host = &mut self.nodes[node];
        let has_new_groups = host.disk.map.groups != host.cluster.groups;
        (host.disk.map, host.is_saving) = (host.cluster.clone(), false);
        self.maps.known.merge(&host.cluster);
        if let Err(text) = host.cluster.check() {
            let text = format!("{} has saved an invalid map: {text}: {:?}", host.id, host.cluster);
            return self.fail("members", Class::Safety, text);
        }
        if has_new_groups {
            host.tell_groups(0);
            self.trace.event(self.now, b"map", || TraceEvent::Node(host.id, "saves its map", shown(&host.cluster)));
        }
        if self.is_trapped_at(node, Point::After(FaultPoint::SaveMap)) && self.spring() || self.stop_if_removed(node) {
            return;
        }
        let boot = self.nodes[node].boot;
        (0..self.nodes.len()).for_each(|peer| self.send_map(node, peer));
        self.sync(node);
        if self.is_current(node, boot) {
            self.run_node(node);
        }
    }

    /// Sends a node's map to another one. One that says nothing new is left out, since it could never have an effect.
    pub(super) fn send_map(&mut self, from: usize, to: usize) {
        let (sender, receiver) = (&self.nodes[from], &self.nodes[to]);
        let is_linked =
            [sender.id, receiver.id].iter().all(|it| sender.disk.map.node(*it).is_some_and(|it| !it.is_removed));
        if is_linked && sender.disk.map != receiver.disk.map {
            let event = Event::Map { node: to, from: sender.id, map: Rc::new(sender.disk.map.clone()) };
            self.send_facts(from, to, event);
        }
    }

    fn send_facts(&mut self, from: usize, to: usize, event: Event) {
        let (sender, receiver) = (&self.nodes[from], &self.nodes[to]);
        let is_cut = self.network.is_cut((Endpoint::Node(sender.id), Endpoint::Node(receiver.id)));
        if is_cut || sender.paused || !sender.is_up() || !receiver.is_up() {
            return;
        }
        let (rng, options) = (&mut self.maps.rng, &self.swarm.network);
        if !self.healed && permille(rng, options.loss) {
            return;
        }
        let straggles = !self.healed && permille(rng, options.straggler);
        let delay =
            if straggles { rng.below(options.straggler_delay + 1) } else { exponential(rng, options.mean_delay) };
        self.at(self.now + 1 + delay, event);
    }

    pub(super) fn on_map(&mut self, node: usize, from: NodeId, map: &ClusterMap) {
        let (host, peer) = (&self.nodes[node], self.index_of(from));
        if !host.is_up() || host.paused {
            return;
        }
        let id = host.id;
        if host.disk.map.node(from).is_some_and(|fact| fact.is_removed) {
            if let Some(peer) = peer.filter(|peer| self.nodes[*peer].is_up()) {
                self.hear(peer, |trust, own, _| trust.on_removal(own, id));
            }
            return;
        }
        self.hear(node, |trust, own, hosted| trust.on_map(own, hosted, from, map));
        let facts = self.nodes[node].trust.reports_for(&self.nodes[node].disk.map, map);
        if let Some(peer) = peer.filter(|_| !facts.is_empty()) {
            self.send_facts(node, peer, Event::Reports { node: peer, from: id, facts });
        }
    }

    pub(super) fn on_reports(&mut self, node: usize, from: NodeId, facts: &[GroupFact]) {
        if self.nodes[node].is_up() && !self.nodes[node].paused {
            self.hear(node, |trust, own, hosted| trust.on_reports(own, hosted, from, facts));
        }
    }

    /// Every node exchanges its map with one that it can reach, and sends it to those that are behind or can verify a claim.
    pub(super) fn exchange_maps(&mut self) {
        self.at(self.now + EXCHANGE_EVERY, Event::ExchangeMaps);
        for node in 0..self.nodes.len() {
            let (host, mut peers) = (&self.nodes[node], self.others(node));
            peers.retain(|peer| self.reaches(host.id, self.nodes[*peer].id));
            if host.is_up() && !host.paused && !peers.is_empty() {
                let peer = pick(&mut self.maps.rng, &peers);
                self.send_map(node, peer);
                self.send_map(peer, node);
                let host = &mut self.nodes[node];
                for peer in host.trust.next_round(&host.cluster) {
                    self.index_of(peer).into_iter().for_each(|peer| self.send_map(node, peer));
                }
            }
            self.vouch(node);
        }
    }

    /// Begins a node's next duty; returns whether there is one. It is complete with the next sync.
    ///
    /// # Errors
    /// If the disk fails.
    pub(super) fn begin_duty(&mut self, node: usize) -> Result<bool, Refusal> {
        let host = &mut self.nodes[node];
        let Some(duty) = host.duties().first().copied().filter(|_| !host.paused) else { return Ok(false) };
        let id = host.id;
        host.duty = Some(duty);
        self.trace.event(self.now, b"duty", || TraceEvent::Node(id, "follows its map", format!("{duty:?}")));
        match duty {
            Duty::Enter { group, is_witness } => {
                host.disk.enter(group, Incarnation::new(self.maps.rng.next_u128(), is_witness))?;
                self.count(Kind::Growth, if is_witness { "witness created" } else { "replica created" });
            }
            Duty::Leave(group) => {
                let incarnation = host.disk.incarnation(group).unwrap_or_default();
                let is_closed = self.census.get(group).is_some_and(|group| group.is_closed);
                let found =
                    self.checkers.ask(|checker| checker.on_leave(&Left { node: id, group, incarnation, is_closed }));
                self.check(found);
                self.count(Kind::Growth, "replica deleted");
                self.count_rows(node, Some(group));
                self.nodes[node].stop_group(group);
                self.nodes[node].disk.leave(group)?;
            }
        }
        Ok(true)
    }

    /// The point before or after the duty that a node's sync completes, if there is one.
    pub(super) fn duty_point(&self, node: usize) -> Option<FaultPoint> {
        self.nodes[node].duty.map(|duty| match duty {
            Duty::Enter { .. } => FaultPoint::Enter,
            Duty::Leave(_) => FaultPoint::Leave,
        })
    }

    /// Starts the roles of a replica whose creation is durable.
    pub(super) fn finish_duty(&mut self, node: usize) {
        let host = &mut self.nodes[node];
        let Some(Duty::Enter { group, .. }) = host.duty.take() else { return };
        let recovered = host.disk.acknowledged(group).cloned().unwrap_or_default();
        host.start_group(group, recovered.clone(), self.assembly);
        self.show_start(node, &[(group, recovered)]);
        self.tell_links(node, group);
        self.strand_founders(node, group);
        self.arm_all(node);
    }

    /// The map for a node's new disk: the present one, as after joining, or that of the founding, as from a configuration file.
    pub(super) fn map_for_new_disk(&mut self, node: NodeId) -> ClusterMap {
        let mut map = if self.maps.rng.chance(50) { self.maps.known.clone() } else { self.swarm.shape.cluster() };
        self.prevent_founding(node, &mut map);
        map
    }

    /// Adds to an old map what its node must know. If all founders of a group forget that it has begun, they found it again.
    pub(super) fn prevent_founding(&self, node: NodeId, map: &mut ClusterMap) {
        // No node runs on a map that lacks it.
        let own = self.maps.known.node(node).filter(|_| map.node(node).is_none());
        map.merge(&ClusterMap { nodes: own.into_iter().cloned().collect(), ..ClusterMap::default() });
        for fact in self.maps.known.groups.iter().filter(|fact| fact.founders.contains(&node)) {
            let mut others = self.nodes.iter().filter(|other| other.id != node && fact.founders.contains(&other.id));
            if !others.any(|other| other.disk.map.group(fact.group).is_some_and(|known| !known.may_found())) {
                map.learn_group(fact);
            }
        }
    }

    /// A node's response to a client's request for its map.
    pub(super) fn map_of(&self, node: usize) -> Response {
        Response::Map(MapDone::of(&self.nodes[node].disk.map, self.swarm.shape.map.clone(), String::new()).into())
    }

    /// Whether a node has saved that a group is closed.
    pub(super) fn knows_closed(&self, node: NodeId, group: GroupId) -> bool {
        let fact = self.index_of(node).and_then(|node| self.nodes[node].disk.map.group(group));
        fact.is_some_and(|fact| fact.stage == GroupStage::Closed)
    }
}

/// `g1 Open r3, g2 Closed r7`.
fn shown(map: &ClusterMap) -> String {
    let groups = map.groups.iter().map(|fact| format!("{} {:?} {}", fact.group, fact.stage, fact.version));
    groups.collect::<Vec<_>>().join(", ")
}
