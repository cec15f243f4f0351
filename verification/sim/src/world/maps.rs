//! The cluster maps of the nodes: how they are saved and exchanged, and the replicas that nodes create and delete for them.
//!
//! A node acts only on a map that is on its disk. Creating or deleting a replica takes the place of a sync of the log, so a
//! crash cuts it at any operation.

use drachma_protocol::ids::{GroupId, Incarnation, NodeId};
use drachma_protocol::message::client::{MapDone, Response};
use drachma_protocol::placement::cluster::{ClusterMap, Duty, GroupStage};
use drachma_protocol::placement::keeper::{Keeper, MapMessage, Output, ROUND};
use drachma_protocol::placement::trust::Hosted;
use drachma_protocol::rng::Rng;

use super::World;
use super::events::Event;
use crate::checkers::{Class, Left};
use crate::coverage::Kind;
use crate::disk::Refusal;
use crate::draw::{exponential, permille};
use crate::faults::{FaultPoint, Point};
use crate::network::Endpoint;
use crate::trace_event::TraceEvent;

/// Interval between two rounds of the keepers, in microseconds.
pub(super) const EXCHANGE_EVERY: u64 = ROUND.0;

/// What the world keeps about maps.
pub(super) struct Maps {
    /// Every fact that some node has saved.
    known: ClusterMap,
    pub(super) rng: Rng,
    pub(super) lists: super::access::Lists,
}

impl Maps {
    pub(super) fn new(founding: ClusterMap, rng: Rng) -> Maps {
        Maps { known: founding, rng, lists: Default::default() }
    }
}

impl World<'_> {
    /// Calls a node's keeper, and executes its outputs. Its roles may have inputs afterwards.
    pub(super) fn with_keeper<T>(&mut self, node: usize, call: impl FnOnce(&mut Keeper, &Hosted) -> T) -> T {
        let host = &mut self.nodes[node];
        let result = call(&mut host.keeper, host.disk.hosted());
        let id = host.id;
        let boot = host.boot;
        while let Some(output) = self.nodes[node].keeper.pop() {
            match output {
                Output::Send(peers, message) => {
                    for to in peers {
                        self.send_map(node, to, &message);
                    }
                }
                Output::Owners(owners) => self.nodes[node].tell_owners(0, &owners),
                Output::Save(map) => {
                    let delay = exponential(&mut self.maps.rng, 2 * self.swarm.disk.mean_sync);
                    self.at(self.now + 1 + delay, Event::MapSaved { node, boot, map });
                }
                Output::Access(list) => super::access::store(self, node, list),
                Output::Conflict(conflict) => self.fail("members", Class::Safety, format!("{id}: {conflict}")),
            }
        }
        result
    }

    pub(super) fn on_map_saved(&mut self, node: usize, map: &ClusterMap) {
        if self.is_trapped_at(node, Point::Before(FaultPoint::SaveMap)) && self.spring() {
            return;
        }
        self.judge_nodes(node, map);
        let host = &mut self.nodes[node];
        let id = host.id;
        let boot = host.boot;
        let has_new_groups = host.disk.map.groups != map.groups;
        host.disk.map.clone_from(map);
        host.disk.save_map();
        self.maps.known.merge(map);
        if let Err(text) = map.check() {
            return self.fail("members", Class::Safety, format!("{id} has saved an invalid map: {text}: {map:?}"));
        }
        host.tell_placers();
        if has_new_groups {
            host.tell_groups(0);
            self.trace.event(self.now, b"map", || TraceEvent::Node(id, "saves its map", shown(map)));
        }
        if self.is_trapped_at(node, Point::After(FaultPoint::SaveMap)) && self.spring() {
            return;
        }
        self.nodes[node].disk.save_twin_of_map();
        if self.stop_if_removed(node) {
            return;
        }
        let down = self.unreachable_from(node);
        self.with_keeper(node, |keeper, _| keeper.on_saved(|peer| !down.contains(&peer)));
        self.sync(node);
        if self.is_current(node, boot) {
            self.run_node(node);
        }
    }

    /// The peers to which a node's links are down. A real link notices that within seconds, because it keeps trying.
    fn unreachable_from(&self, node: usize) -> Vec<NodeId> {
        let own = Endpoint::Node(self.nodes[node].id);
        let is_cut = |peer| self.network.is_cut((own, peer)) || self.network.is_cut((peer, own));
        self.nodes.iter().filter(|peer| !peer.is_up() || is_cut(Endpoint::Node(peer.id))).map(|peer| peer.id).collect()
    }

    fn send_map(&mut self, node: usize, to: NodeId, message: &MapMessage) {
        let (sender, Some(peer)) = (&self.nodes[node], self.index_of(to)) else { return };
        let from = sender.id;
        let is_linked = [from, to].iter().all(|it| sender.disk.map.node(*it).is_some_and(|it| !it.is_removed));
        let is_cut = self.network.is_cut((Endpoint::Node(from), Endpoint::Node(to)));
        if !is_linked || is_cut || sender.paused || !self.nodes[peer].is_up() {
            return;
        }
        let rng = &mut self.maps.rng;
        let options = &self.swarm.network;
        if !self.healed && permille(rng, options.loss) {
            return;
        }
        let straggles = !self.healed && permille(rng, options.straggler);
        let delay =
            if straggles { rng.below(options.straggler_delay + 1) } else { exponential(rng, options.mean_delay) };
        self.at(self.now + 1 + delay, Event::Map { node: peer, from, message: message.clone() });
    }

    pub(super) fn on_map(&mut self, node: usize, from: NodeId, message: &MapMessage) {
        let host = &self.nodes[node];
        let peer = self.index_of(from);
        if !host.is_up() || host.paused {
            return;
        }
        let id = host.id;
        if host.disk.map.node(from).is_some_and(|fact| fact.is_removed) {
            if let Some(peer) = peer.filter(|peer| self.nodes[*peer].is_up()) {
                self.with_keeper(peer, |keeper, _| keeper.on_removal(id));
            }
            return;
        }
        self.with_keeper(node, |keeper, hosted| keeper.on_message(hosted, from, message));
        self.run_node(node);
    }

    /// The keeper of every running node begins a round.
    pub(super) fn exchange_maps(&mut self) {
        self.at(self.now + EXCHANGE_EVERY, Event::ExchangeMaps);
        for node in 0..self.nodes.len() {
            if self.nodes[node].is_up() && !self.nodes[node].paused {
                let down = self.unreachable_from(node);
                self.with_keeper(node, |keeper, _| keeper.next_round(|peer| !down.contains(&peer)));
            }
            // Only changes of members leave a node with facts that it cannot verify.
            if self.swarm.clients.changing {
                self.vouch(node);
            }
        }
    }

    /// A healed node whose map lacks a move.
    pub(super) fn unknown_owner(&self) -> Option<String> {
        let newest = ClusterMap { owners: self.newest.map.moved(), ..ClusterMap::default() };
        let mut healthy = self.nodes.iter().filter(|it| self.healthy.contains(&it.id) && self.is_inside(it.id));
        healthy.find_map(|host| {
            let lacking = newest.newer_than(&host.disk.map).owners.pop()?;
            Some(format!("the map of {} lacks {lacking:?}", host.id))
        })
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
        let mut shards = self.swarm.shape.map.clone();
        shards.learn(self.nodes[node].keeper.draft().owners.iter().copied());
        Response::Map(MapDone::of(&self.nodes[node].disk.map, shards, String::new()).into())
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
