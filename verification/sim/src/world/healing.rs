//! The liveness phase: a quorum of each group is healed and must recover, whatever happens to the other nodes.
//!
//! The quorum is drawn among the replicas that may vote (hazard L15). A replica that was damaged or wiped, or whose log
//! is in doubt, counts only if no replica is missing. So if there are not enough others, the whole group is healed; the
//! same applies to a group that has not started yet, because its first leader may need every replica. A damaged node that
//! only now finds its disk unusable is not waited for. A group with neither a voting quorum nor every replica is
//! hopeless. Unless it recovers all the same, the run is not judged, and a hunt fails if it has too many such runs.
//!
//! If the voters of a group may be changing, all of them are healed, old and new: no one can say which majorities it will need.

use std::collections::BTreeSet;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::model::Member;

use super::census::Group;
use super::decay::budget;
use super::events::{Change, Event};
use super::wire::REST_OF_FRAME;
use super::{REST_EVERY, World, paying, upgrade};
use crate::clock::Drift;
use crate::disk::Crash;
use crate::draw::{between, shuffle};
use crate::network::{Endpoint, Link};
use crate::trace_event::TraceEvent;

/// The replicas that may vote.
pub(super) type Voters = BTreeSet<(NodeId, GroupId)>;

impl World<'_> {
    /// Starts the liveness phase: nothing fails any more, and clients finish their open operations.
    pub(super) fn heal(&mut self) {
        self.trap = None;
        self.hurry();
        for node in self.nodes.iter_mut() {
            node.disk.device_mut().relieve();
        }
        super::creation::heal(self);
        upgrade::heal(self);
        let voters = self.find_voters();
        self.healthy = self.draw_healthy(&voters);
        self.healed = true;
        let cut = self.leave_the_rest(&voters);
        self.voters = voters;
        self.network.heal(self.now, &cut);
        // Frames damaged before the healing may still be waited for.
        self.grace = if self.network.is_in_mid_frame() { REST_OF_FRAME } else { 0 };
        self.keep_link_broken();
        let healthy = self.healthy.clone();
        self.trace.event(self.now, b"heal", || TraceEvent::World("HEAL", format!("{healthy:?}")));
        for node in self.healthy_indexes() {
            self.heal_node(node);
        }
        for (watcher, peer) in self.lost.clone() {
            if let Some(watcher) = self.index_of(watcher) {
                self.notice(watcher, peer, Change::Up);
            }
        }
        for client in 0..self.clients.len() {
            self.clients[client].stop(self.now, &mut self.history);
            self.grant(client as u32);
        }
        self.shop.stop(self.now);
        paying::carry_out(self);
        self.at(self.now + REST_EVERY, Event::Rest);
    }

    fn healthy_indexes(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|node| self.healthy.contains(&self.nodes[*node].id)).collect()
    }

    fn heal_node(&mut self, node: usize) {
        self.nodes[node].slow = 0;
        self.nodes[node].clocks.set_right(self.now);
        if self.swarm.drift == Drift::Extreme {
            // No bound is fair with clock rates that differ by a factor of four. Jumps are over anyway.
            let host = &mut self.nodes[node];
            let rate = Drift::Usual.draw(&mut host.rng);
            host.clocks.set_rate(self.now, rate);
            self.arm_all(node);
        }
        if self.nodes[node].is_up() {
            self.resume(node);
        } else {
            let boot = self.nodes[node].boot;
            let at = self.now + between(&mut self.rng, 1, 100_000);
            self.at(at, Event::Start { node, boot });
        }
    }

    /// All nodes, or a quorum of each group.
    fn draw_healthy(&mut self, voters: &Voters) -> BTreeSet<NodeId> {
        let mut healthy = BTreeSet::new();
        for group in self.census.all().cloned().collect::<Vec<_>>() {
            let id = group.id();
            let members = group.voters();
            let can_decide = |set: &[Member]| {
                let is_there = |member: &Member| !self.is_lost(member.node) && self.holds(id, member);
                self.is_enough(id, set, |node| voters.contains(&(node, id))) || set.iter().all(is_there)
            };
            let can_begin =
                group.members.is_some() || group.is_first || !members.iter().any(|node| self.is_lost(*node));
            let recovers = group.is_closed || can_begin && group.deciding().all(can_decide);
            self.hopeless |= !recovers;
            let mut sure: Vec<NodeId> = members.clone();
            sure.retain(|node| voters.contains(&(*node, id)) && self.admits(id, *node));
            // A raise needs every replica, and a repair may need any.
            let is_quorum_only = self.swarm.quorum_only
                && !upgrade::is_unfinished(self)
                && !budget::needs_peers(self, id)
                && !self.newest.decay.has_destroyed();
            if is_quorum_only && group.is_steady() && !group.is_closed && 2 * sure.len() > members.len() {
                shuffle(&mut self.rng, &mut sure);
                healthy.extend(&sure[..members.len() / 2 + 1]);
            } else {
                let exists = |node: &NodeId| self.index_of(*node).is_some() && !self.is_lost(*node);
                healthy.extend(group.involved().into_iter().filter(exists));
                if self.newest.decay.needs_read_only(id) {
                    healthy.extend(group.fact().read_only.into_iter().filter(exists));
                }
            }
        }
        healthy
    }

    /// Whether the nodes that are sure to vote have a majority of a set of voters, whichever others are missing.
    fn is_enough(&self, group: GroupId, set: &[Member], is_sure: impl Fn(NodeId) -> bool) -> bool {
        2 * set.iter().filter(|member| is_sure(member.node) && self.holds(group, member)).count() > set.len()
    }

    fn is_lost(&self, node: NodeId) -> bool {
        self.nodes.iter().any(|other| other.id == node && other.lost)
    }

    /// A healed node has found its disk unusable and is not waited for. Its groups must have enough voting replicas
    /// without it.
    pub(super) fn lose_for_good(&mut self, node: usize) {
        let id = self.nodes[node].id;
        self.nodes[node].lost = true;
        if !self.healthy.remove(&id) {
            return;
        }
        let goes_on = |group: &Group| {
            let is_sure = |node| self.voters.contains(&(node, group.id())) && self.healthy.contains(&node);
            group.members.is_some() && group.deciding().all(|set| self.is_enough(group.id(), set, is_sure))
        };
        let is_stuck = self.groups_with(id).any(|group| !group.is_closed && !goes_on(group));
        self.hopeless |= is_stuck;
    }

    /// Determines which replicas may vote. For this, nodes that are down are started for a moment.
    fn find_voters(&mut self) -> Voters {
        let mut voters = BTreeSet::new();
        for node in 0..self.nodes.len() {
            let host = &mut self.nodes[node];
            if host.lost {
                continue;
            }
            let id = host.id;
            let was_up = host.is_up();
            if !was_up && let Err(refusal) = host.start(self.now, self.assembly) {
                self.not_started(node, &refusal);
                continue;
            }
            let host = &mut self.nodes[node];
            let may = |group: &GroupId| {
                let mut role_slots = host.role_slots.iter().filter(|role_slot| role_slot.address.group == *group);
                role_slots.all(|role_slot| role_slot.role.may_vote())
            };
            if !host.is_unsure() {
                voters.extend(host.disk.hosted().keys().copied().filter(may).map(|group| (id, group)));
            }
            if !was_up {
                host.stop();
                host.disk.crash(Crash::Kill, &mut host.rng);
            }
        }
        voters
    }

    /// Decides about the other nodes: some are healed after all, some stay down, some are cut off. Returns the links
    /// that stay cut.
    fn leave_the_rest(&mut self, voters: &Voters) -> BTreeSet<Link> {
        let mut cut = BTreeSet::new();
        for node in 0..self.nodes.len() {
            let id = self.nodes[node].id;
            if self.healthy.contains(&id) {
                continue;
            }
            match self.rng.below(3) {
                0 if !self.nodes[node].lost && self.groups_with(id).all(|group| voters.contains(&(id, group.id()))) => {
                    self.healthy.insert(id);
                }
                1 if self.nodes[node].is_up() => {
                    let from_clients = self.rng.chance(50);
                    let deaf = self.rng.chance(50);
                    let links = self.isolation(id, from_clients);
                    // With `deaf`, a node that can send but not receive: a former leader in this position must step
                    // down (hazard L7).
                    cut.extend(links.into_iter().filter(|(_, to)| !deaf || *to == Endpoint::Node(id)));
                }
                _ => self.crash(node, Crash::Kill, 0),
            }
        }
        cut
    }

    fn isolation(&self, node: NodeId, from_clients: bool) -> BTreeSet<Link> {
        let clients = if from_clients { self.swarm.client_count } else { 0 };
        let nodes = self.nodes.iter().map(|node| Endpoint::Node(node.id));
        let node = Endpoint::Node(node);
        let others = nodes.chain((0..clients).map(Endpoint::Client)).filter(|other| *other != node);
        others.flat_map(|other| [(node, other), (other, node)]).collect()
    }
}
