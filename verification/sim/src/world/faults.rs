//! Injects crashes, restarts, pauses and partitions, and notifies the nodes that would notice.

use std::collections::BTreeSet;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::role::Input;
use drachma_protocol::wal::record::Recovered;

use super::events::{Change, Event};
use super::{Trap, World};
use crate::checkers::Restarted;
use crate::coverage::Kind;
use crate::disk::Crash;
use crate::draw::{exponential, shuffle};
use crate::faults::{Act, Fall, Harm, Point, Seen};
use crate::network::{Endpoint, Link};
use crate::node::Node;
use crate::trace_event::TraceEvent;

/// Usual time until a broken or new connection is noticed, in microseconds.
const SOON: u64 = 3_000;
/// Time that a process takes to restart, in microseconds.
const RESTART: u64 = 20_000;
/// Time until a change is noticed without any signal, in microseconds.
const LATE: u64 = 2_000_000;

impl World<'_> {
    pub(super) fn schedule_fault(&mut self) {
        if let Some(gap) = self.injector.gap() {
            self.at(self.now + gap, Event::Fault);
        }
    }

    pub(super) fn on_fault(&mut self) {
        if self.healed {
            return;
        }
        self.schedule_fault();
        // A node without replicas is no target, and is not missed.
        let is_used = |node: &&Node| self.census.open().any(|group| group.fact().nodes().any(|other| other == node.id));
        let used = || self.nodes.iter().filter(is_used);
        let running: Vec<NodeId> = used().filter(|n| n.is_up() && !n.paused).map(|n| n.id).collect();
        let leaders: Vec<NodeId> = self.leaders.values().copied().collect();
        let down = used().count() - running.len();
        let Some((kind, act)) = self.injector.act(&Seen { running: &running, down, leaders: &leaders }) else { return };
        self.count(Kind::Fault, kind.name());
        self.trace.event(self.now, b"fault", || TraceEvent::World("FAULT", format!("{kind:?}: {act:?}")));
        self.befall(act);
    }

    pub(super) fn befall(&mut self, act: Act) {
        match act {
            Act::Cut(links, length) => self.cut(links, length),
            Act::Clog(clogs) => {
                for (link, length) in clogs {
                    self.network.clog(link, self.now + length);
                }
            }
            Act::Swizzle(stops) => {
                for (node, stop, release) in stops {
                    self.at(self.now + stop, Event::Clog { node, until: self.now + release });
                }
            }
            Act::Crash(node, crash, length) => self.with(node, |world, node| world.crash(node, crash, length)),
            Act::CrashAt(node, point, skip, crash, length) => {
                self.set_trap(node, point, skip, (Some(crash), length));
            }
            Act::CrashLoop(node, length, falls) => {
                self.set_trap(Some(node), Point::BeforeSync, 0, (Some(Crash::Kill), length));
                self.falls = falls;
            }
            Act::PauseAt(node, point, skip, length) => self.set_trap(node, point, skip, (None, length)),
            Act::Damage(node, harm, length) => self.with(node, |world, node| world.damage(node, harm, length)),
            Act::Pause(node, length) => self.with(node, |world, node| world.pause(node, length)),
            Act::Slow(node, step, length) => self.with(node, |world, node| {
                world.nodes[node].slow = step;
                world.at(world.now + length, Event::Hasten { node, slow: step });
            }),
            Act::Blackout(crash, back) => {
                for (node, length) in back {
                    self.with(node, |world, node| world.crash(node, crash, length));
                }
            }
            Act::ClockJump(node, by) => self.with(node, |world, node| {
                world.nodes[node].clocks.jump(world.now, by);
                world.arm_all(node);
            }),
            Act::ClockDrift(node, rate) => self.with(node, |world, node| {
                world.nodes[node].clocks.set_rate(world.now, rate);
                world.arm_all(node);
            }),
            Act::Weather(links, weather, length) => {
                self.network.add_weather(&links, weather);
                self.at(self.now + length, Event::Clear(links, weather));
            }
            Act::Rot(node) => self.with(node, |world, node| world.damage(node, Harm::Rot, super::damage::RETRY)),
            Act::Restart(node) => self.with(node, |world, node| {
                if world.nodes[node].is_up() {
                    world.crash(node, Crash::Kill, RESTART)
                } else {
                    let boot = world.nodes[node].boot;
                    world.at(world.now + RESTART, Event::Start { node, boot });
                }
            }),
            Act::Resume(node) => self.with(node, |world, node| world.resume(node)),
            Act::LeaderTransfer(group) => self.leader_transfer(group),
            Act::MoveShard(source, target, number) => self.move_shard(source, target, number),
            Act::ChangeMembers(group, call) => self.insist(group, call),
            Act::AddGroup(fact) => self.found_group(fact),
            Act::RemoveGroup(group) => self.close_group(group),
            Act::WallClock => self.set_clocks(),
        }
    }

    /// Sets the wall clocks: some wrong, the others correct. In most runs only those of a minority of each group are
    /// wrong, including those whose old readings may still count.
    fn set_clocks(&mut self) {
        let now = self.now;
        let mut order = (0..self.nodes.len()).collect::<Vec<usize>>();
        shuffle(&mut self.rng, &mut order);
        for node in order {
            let id = self.nodes[node].id;
            let is_wrong =
                |other| other == id || self.index_of(other).is_some_and(|it| self.nodes[it].clocks.was_wrong(now));
            let is_bearable = self.groups_with(id).all(|group| group.tolerates(is_wrong));
            // Otherwise the same clocks would be wrong for ever.
            let is_corrected = self.nodes[node].clocks.was_wrong(now) && self.rng.chance(50);
            let host = &mut self.nodes[node];
            if self.swarm.wrong_majority || is_bearable && !is_corrected {
                host.clocks.set_wrong(now, &mut host.rng);
            } else {
                host.clocks.set_right(now);
            }
        }
    }

    fn with(&mut self, node: NodeId, act: impl FnOnce(&mut Self, usize)) {
        if let Some(node) = self.index_of(node) {
            act(self, node);
        }
    }

    /// Stalls all links of a node until then.
    pub(super) fn clog(&mut self, node: NodeId, until: u64) {
        if self.healed {
            return;
        }
        let nodes = self.nodes.iter().map(|node| Endpoint::Node(node.id));
        let others: Vec<Endpoint> = nodes.chain((0..self.swarm.client_count).map(Endpoint::Client)).collect();
        let node = Endpoint::Node(node);
        for other in others.into_iter().filter(|other| *other != node) {
            self.network.clog((node, other), until);
            self.network.clog((other, node), until);
        }
    }

    pub(super) fn set_trap(
        &mut self,
        node: Option<NodeId>,
        point: Point,
        skip: u32,
        (crash, length): (Option<Crash>, u64),
    ) {
        let place = node.and_then(|node| self.index_of(node));
        let anyone = place.is_none();
        let node = place.unwrap_or(0);
        self.falls.clear();
        self.trap = Some(Trap { node, anyone, point, skip, crash, length });
    }

    /// Whether a node will crash or be paused at some point of its work.
    pub(super) fn has_trap(&self, node: usize) -> bool {
        self.trap.is_some_and(|trap| trap.anyone || trap.node == node)
    }

    /// Whether the trap is set for this point; counts down the times that the point is passed.
    pub(super) fn is_trapped_at(&mut self, node: usize, point: Point) -> bool {
        match &mut self.trap {
            Some(trap) if (trap.anyone || trap.node == node) && trap.point == point => {
                let sprung = trap.skip == 0;
                trap.node = node;
                trap.skip = trap.skip.saturating_sub(1);
                sprung
            }
            _ => false,
        }
    }

    /// Counts down the effects of a node that will crash in the middle of its work.
    pub(super) fn is_trapped_by_effect(&mut self, node: usize) -> bool {
        match &mut self.trap {
            Some(Trap { node: trapped, anyone, point: Point::Effects(left), .. }) if *anyone || *trapped == node => {
                *left = left.saturating_sub(1);
                *trapped = node;
                *left == 0
            }
            _ => false,
        }
    }

    /// Crashes or pauses the trapped node; returns whether it is down.
    pub(super) fn spring(&mut self) -> bool {
        let Some(trap) = self.trap.take() else { return false };
        self.trace.event(self.now, b"trap", || TraceEvent::World("FAULT", format!("{trap:?}")));
        self.count(Kind::Point, trap.point.name());
        match trap.crash {
            Some(crash) => {
                self.crash(trap.node, crash, trap.length);
                let falls = std::mem::take(&mut self.falls);
                self.relapse_later(trap.node, trap.length, falls);
            }
            None => self.pause(trap.node, trap.length),
        }
        trap.crash.is_some()
    }

    /// Crashes a node again soon after its start, and once more for each remaining fall.
    pub(super) fn relapse(&mut self, node: usize, mut falls: Vec<Fall>) {
        if self.healed {
            return;
        }
        let Fall { crash, down, .. } = falls.remove(0);
        self.crash(node, crash, down);
        self.relapse_later(node, down, falls);
    }

    fn relapse_later(&mut self, node: usize, down: u64, falls: Vec<Fall>) {
        let Some(next) = falls.first() else { return };
        let boot = self.nodes[node].boot + 1;
        self.at(self.now + down + next.up, Event::Relapse { node, boot, falls });
    }

    pub(super) fn crash(&mut self, node: usize, crash: Crash, length: u64) {
        if !self.nodes[node].is_up() {
            return;
        }
        self.count_rows(node, None);
        let host = &mut self.nodes[node];
        host.stop();
        let crash = self.bearable(node, crash);
        let host = &mut self.nodes[node];
        host.disk.crash(crash, &mut host.rng);
        let id = host.id;
        let boot = host.boot;
        self.network.forget(Endpoint::Node(id));
        self.trace.event(self.now, b"crash", || TraceEvent::Node(id, "is down", format!("{crash:?}")));
        for peer in self.others(node) {
            self.notice(peer, id, Change::Down);
        }
        self.lost.retain(|(watcher, _)| *watcher != id);
        self.at(self.now + length, Event::Start { node, boot });
    }

    /// A node begins to run.
    pub(super) fn start(&mut self, node: usize) {
        if self.nodes[node].lost {
            return; // It stays down for the rest of the run.
        }
        if self.nodes[node].is_waiting {
            return;
        }
        if self.is_interrupted(node) {
            return self.start_later(node);
        }
        match self.nodes[node].start(self.now, self.assembly) {
            Ok(found) => self.show_start(node, &found),
            Err(refusal) => return self.not_started(node, &refusal),
        }
        super::access::on_start(self, node);
        super::decay::audits::on_start(self, node);
        let id = self.nodes[node].id;
        self.trace.event(self.now, b"start", || TraceEvent::Node(id, "starts", String::new()));
        for peer in self.others(node) {
            let peer_id = self.nodes[peer].id;
            self.notice(node, peer_id, Change::Up);
            self.notice(peer, id, Change::Up);
        }
        self.arm_all(node);
        self.sync(node);
        self.run_node(node);
    }

    /// Tells the new roles of a group which nodes their node has lost.
    pub(super) fn tell_links(&mut self, node: usize, group: GroupId) {
        let host = &mut self.nodes[node];
        for (_, peer) in self.lost.iter().filter(|(watcher, _)| *watcher == host.id) {
            for role_slot in host.role_slots.iter_mut().filter(|role_slot| role_slot.address.group == group) {
                role_slot.mailbox.push_back(Input::Link { node: *peer, up: false });
            }
        }
    }

    /// Shows the checkers what a node has recovered from its disk.
    pub(super) fn show_start(&mut self, node: usize, found: &[(GroupId, Recovered)]) {
        let host = &mut self.nodes[node];
        for (group, recovered) in found {
            if recovered.maybe_truncated && host.outdated.contains_key(group) {
                host.outdated_in_doubt.push(*group);
            }
        }
        let (node, damaged) = (self.nodes[node].id, self.nodes[node].is_unsure());
        for (group, recovered) in found {
            let seen = Restarted { node, group: *group, recovered, damaged };
            let verdict = self.checkers.ask(|checker| checker.on_restart(&seen));
            self.check(verdict);
        }
    }

    pub(super) fn pause(&mut self, node: usize, length: u64) {
        let host = &mut self.nodes[node];
        if host.is_up() && !host.paused {
            host.paused = true;
            let boot = host.boot;
            self.at(self.now + length, Event::Resume { node, boot });
        }
    }

    pub(super) fn resume(&mut self, node: usize) {
        if !self.nodes[node].paused {
            return;
        }
        self.nodes[node].paused = false;
        self.nodes[node].mix();
        if self.rng.chance(50) {
            // Inputs left in sockets arrive one by one, and the roles work in between. Timers are checked after them.
            let boot = self.nodes[node].boot;
            for (to, input) in self.nodes[node].unread() {
                self.at(self.now, Event::Echo { node, boot, to, input: Box::new(input) });
            }
        }
        self.arm_all(node);
        self.sync(node);
        self.run_node(node);
    }

    pub(super) fn others(&self, node: usize) -> Vec<usize> {
        (0..self.nodes.len()).filter(|other| *other != node).collect()
    }

    /// Whether a connection between two nodes can be made.
    pub(super) fn reaches(&self, node: NodeId, peer: NodeId) -> bool {
        let a = Endpoint::Node(node);
        let b = Endpoint::Node(peer);
        let is_up = self.index_of(peer).is_some_and(|peer| self.nodes[peer].is_up());
        is_up && !self.network.is_cut((a, b)) && !self.network.is_cut((b, a))
    }

    /// Schedules that a node notices the loss or return of another one, if it is still true by then. This is only a
    /// hint, and may be late.
    pub(super) fn notice(&mut self, watcher: usize, peer: NodeId, change: Change) {
        let boot = self.nodes[watcher].boot;
        let soon = self.rng.chance(80) || self.healed;
        let mut mean = if soon { SOON } else { LATE };
        if let Some(measured) = self.notice_of_loss() {
            let Some(delay) = measured else { return };
            mean = delay;
        }
        let delay = exponential(&mut self.rng, mean);
        self.at(self.now + 1 + delay, Event::Link { node: watcher, boot, peer, change });
    }

    pub(super) fn on_link(&mut self, node: usize, peer: NodeId, change: Change) {
        let id = self.nodes[node].id;
        let up = change == Change::Up;
        if change != Change::Broken && self.reaches(id, peer) != up {
            return; // It is no longer true.
        }
        if change == Change::Broken {
            self.notice(node, peer, Change::Up);
        }
        let host = &mut self.nodes[node];
        if up {
            self.lost.remove(&(id, peer));
        } else {
            self.lost.insert((id, peer));
        }
        for role_slot in &mut host.role_slots {
            role_slot.mailbox.push_back(Input::Link { node: peer, up });
        }
        if up {
            self.with_keeper(node, |keeper, _| keeper.on_link_up(peer));
        }
        let what = if up { "reaches" } else { "has lost" };
        self.trace.event(self.now, b"link", || TraceEvent::Node(id, what, peer.to_string()));
        self.run_node(node);
    }

    fn cut(&mut self, links: BTreeSet<Link>, length: u64) {
        self.network.cut(&links);
        // Usually a partition only causes silence; sometimes connections break.
        if self.rng.chance(30) {
            for (watcher, peer) in self.node_pairs(&links) {
                self.notice(watcher, peer, Change::Down);
            }
        }
        self.at(self.now + length, Event::Mend(links));
    }

    pub(super) fn mend(&mut self, links: &BTreeSet<Link>) {
        if self.healed {
            return; // All links were repaired at once.
        }
        self.network.mend(links);
        self.trace.event(self.now, b"mend", || TraceEvent::World("MENDED", format!("{} links", links.len())));
        for (watcher, peer) in self.node_pairs(links) {
            self.notice(watcher, peer, Change::Up);
        }
    }

    /// The nodes at the ends of these links, each as the watcher of the other.
    fn node_pairs(&self, links: &BTreeSet<Link>) -> Vec<(usize, NodeId)> {
        let mut pairs = BTreeSet::new();
        for link in links {
            if let (Endpoint::Node(a), Endpoint::Node(b)) = link {
                pairs.extend(self.index_of(*a).map(|watcher| (watcher, *b)));
                pairs.extend(self.index_of(*b).map(|watcher| (watcher, *a)));
            }
        }
        pairs.into_iter().collect()
    }
}
