//! Executes the effects of roles and clients.

use drachma_protocol::ids::{GroupId, Slot};
use drachma_protocol::ledger::snapshot::Snapshot;
use drachma_protocol::lsm::{MemoryDevice, Priority};
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::bundle::bundled;
use drachma_protocol::message::command::{Command, Entry};
use drachma_protocol::message::faults::FailpointStep;
use drachma_protocol::message::moves::{CopyState, MoveCommand, MoveMessage};
use drachma_protocol::message::output::TxnOutput;
use drachma_protocol::message::{LocalMessage, Message, PaxosMessage, TxnMessage};
use drachma_protocol::role::{self, Effect, Input, Trace};
use drachma_protocol::wal::record::Record;

use super::events::Event;
use super::{World, balancing, name, placing, upgrade};
use crate::checkers::{Class, Persisted, Reply, Sent};
use crate::client::ClientAction;
use crate::coverage::{self, Kind, Wire};
use crate::draw::{between, exponential, permille};
use crate::faults::{FaultPoint, MoveStep, Point};
use crate::node::{RoleSlot, Wanted};
use crate::trace_event::{Content, Passing, TraceEvent};

/// Maximum duration of a read from the disk, in microseconds.
const LONGEST_FETCH: u64 = 2_000;
/// Maximum duration of writing a snapshot, in microseconds.
const LONGEST_SNAPSHOT: u64 = 2_000_000;
/// Maximum delay before a long turn continues, in microseconds.
const LONGEST_AGAIN: u64 = 50;

/// The step that an effect belongs to, if nodes can crash or be paused before and after it.
fn deed(effect: &Effect) -> Option<FaultPoint> {
    let is_decide =
        |commands: &[Command]| commands.iter().flat_map(Command::steps).any(|step| matches!(step, Command::Decide(_)));
    let is_decided = |events: &[TxnOutput]| events.iter().any(|event| matches!(event, TxnOutput::Decided { .. }));
    match effect {
        Effect::Persist { .. } => Some(FaultPoint::Append),
        Effect::Reply { .. } => Some(FaultPoint::Leaves(FailpointStep::Answer)),
        Effect::Snapshot(_) => Some(FaultPoint::Snapshot),
        Effect::Send { message, .. } => match message {
            Message::Local(LocalMessage::Propose(commands)) if is_decide(commands) => Some(FaultPoint::Decide),
            Message::Local(LocalMessage::Events(events)) if is_decided(events) => Some(FaultPoint::Decided),
            message => move_step(message).map(FaultPoint::Move).or(FailpointStep::of(message).map(FaultPoint::Leaves)),
        },
        _ => None,
    }
}

/// The step of a move that a message belongs to, if any.
fn move_step(message: &Message) -> Option<MoveStep> {
    match message {
        Message::Local(LocalMessage::Propose(commands)) => commands.iter().find_map(|command| match command {
            Command::Move(MoveCommand::Drain(_)) => Some(MoveStep::Drain),
            Command::Move(MoveCommand::Commit(_)) => Some(MoveStep::Commit),
            Command::Move(MoveCommand::End(_)) => Some(MoveStep::Arrive),
            _ => None,
        }),
        Message::Txn(TxnMessage::Move(message)) => match message {
            MoveMessage::Piece(piece) => Some(if piece.seal.is_some() { MoveStep::Seal } else { MoveStep::Piece }),
            MoveMessage::Progress(it) => {
                Some(if it.state == CopyState::Complete { MoveStep::Complete } else { MoveStep::Progress })
            }
            MoveMessage::End(_) => Some(MoveStep::End),
            MoveMessage::Ended(_) => Some(MoveStep::Ended),
            MoveMessage::Offer(_) => None,
        },
        _ => None,
    }
}

/// Counts what a message has in bundles of transactions.
fn count_bundled(world: &mut World<'_>, message: &Message) {
    match message {
        Message::Local(LocalMessage::Propose(commands)) => {
            for bundle in commands.iter().filter(|command| matches!(command, Command::TxnBundle(_))) {
                for step in bundle.steps() {
                    world.count(Kind::Bundled, step.kind());
                }
                if bundle.grants().windows(2).any(|pair| pair[0].user() != pair[1].user()) {
                    world.count(Kind::Bundled, "several users");
                }
            }
        }
        Message::Txn(TxnMessage::TxnBundleReply(reply)) => {
            for (attempts, name) in [(&reply.yes, "Vote"), (&reply.resolved, "Resolved"), (&reply.waiting, "waiting")] {
                for _ in attempts.iter() {
                    world.count(Kind::Bundled, name);
                }
            }
        }
        _ => {}
    }
}

impl World<'_> {
    pub(super) fn carry_out(&mut self, node: usize, role_slot: usize, effect: Effect) {
        let deed = if self.has_trap(node) { deed(&effect) } else { None };
        let before = |world: &mut Self, deed| world.is_trapped_at(node, Point::Before(deed));
        if (self.is_trapped_by_effect(node) || deed.is_some_and(|deed| before(self, deed))) && self.spring() {
            return;
        }
        self.do_effect(node, role_slot, effect);
        if deed.is_some_and(|deed| self.is_trapped_at(node, Point::After(deed))) {
            self.spring();
        }
    }

    fn do_effect(&mut self, node: usize, role_slot: usize, effect: Effect) {
        let from = self.nodes[node].role_slots[role_slot].address;
        let boot = self.nodes[node].boot;
        if let Effect::Send { message, .. } = &effect {
            count_bundled(self, message);
        }
        match effect {
            Effect::Send { to, message } if to.node == from.node => {
                self.trace.event(self.now, b"local", || {
                    let content = Content::Message(&message);
                    TraceEvent::Handed(Passing { from: from.into(), to: to.into(), number: 0, content })
                });
                match &message {
                    Message::Paxos(message) => self.count(Kind::Paxos, message.kind()),
                    Message::Txn(message) => self.count(Kind::Txn, message.kind()),
                    Message::Local(message) => {
                        self.count(Kind::Local, message.kind());
                        self.follow_moves(message);
                    }
                }
                if !matches!(message, Message::Local(_)) {
                    self.show_message(from, to, &message, 0);
                }
                if let Message::Local(LocalMessage::Propose(commands)) = &message {
                    self.judge_room(node, commands);
                    balancing::judge_proposals(self, node, from, commands);
                    self.echo((node, boot), (from, to), commands);
                }
                if matches!((&message, to.role), (Message::Local(LocalMessage::Serve(_)), RoleKind::Coordinator)) {
                    self.begin_again(node, from.group);
                }
                let message = self.hold_up((node, boot), (from, to), message);
                if let Some(input) = placing::divert(self, node, to, Input::Message { from, message }) {
                    self.nodes[node].put(to, input);
                }
            }
            Effect::Send { to, message } => {
                self.count_refused_copy(&message);
                self.send(from, to, &message);
            }
            Effect::Persist { token, records } => {
                self.trace.event(self.now, b"persist", || TraceEvent::Persists(from, token, &records));
                let chosen = self.chosen.get(&from.group).map_or(&[][..], Vec::as_slice);
                let disk = &mut self.nodes[node].disk;
                let filled = records.iter().try_for_each(|record| match record {
                    Record::Snapshot(slot) => disk.fill(from.group, *slot, chosen),
                    _ => Ok(()),
                });
                if let Err(text) = filled.and_then(|()| disk.append(from.group, &records)) {
                    return self.fail("log", Class::Safety, format!("{}: {text}", name(from)));
                }
                let seen = Persisted { node: from.node, group: from.group, token, records: &records };
                let found = self.checkers.ask(|checker| checker.on_persist(&seen));
                self.check(found);
                self.nodes[node].unsynced.push((role_slot, token));
                self.sync(node);
            }
            Effect::Fetch { from, until, bytes } => {
                // Appended records must be readable, so they are committed first.
                let host = &mut self.nodes[node];
                let after = host.syncs.0 + u64::from(host.disk.is_queued());
                host.fetches.push_back((after, Wanted { role_slot, from, until, bytes }));
                self.fetch(node);
            }
            Effect::Snapshot(snapshot) => {
                let chosen = self.chosen.get(&from.group).map_or(&[][..], Vec::as_slice);
                self.nodes[node].disk.expect_snapshot(from.group, snapshot.slot(), chosen);
                self.snapshot(node, role_slot, snapshot);
            }
            Effect::ReadSnapshot { slot, offset } => {
                let piece = match self.nodes[node].disk.read_snapshot(from.group, slot, offset) {
                    Ok(piece) => piece,
                    Err(refusal) => return self.disk_failed(node, &refusal),
                };
                let is_damaged = std::mem::take(&mut self.nodes[node].disk.device_mut().has_read_around);
                let place = &mut self.nodes[node].role_slots[role_slot];
                place.mailbox.extend(is_damaged.then_some(Input::SnapshotDamaged(slot)));
                let at = (self.now + between(&mut self.rng, 1, LONGEST_FETCH)).max(place.fetched);
                place.fetched = at;
                self.at(at, Event::SnapshotRead { node, boot, role_slot, slot, offset, piece });
            }
            // A snapshot or another flush may complete before it.
            Effect::RunTask(task) => {
                let is_slow = match task.priority() {
                    // An entry or a move waits for it, for as long as a disk hangs.
                    Priority::Urgent | Priority::Scan => !self.healed && permille(&mut self.rng, self.swarm.disk.slow),
                    // A good disk never hangs: see `Swarm::scripted`.
                    Priority::Normal | Priority::Background => self.rng.chance(10) && self.swarm.disk.slow > 0,
                    // In time or never, so the replicas of a group differ in it, and the checkers compare them. It draws
                    // no random number: a seed must give the same run either way.
                    Priority::Decode => {
                        if !(self.now + node as u64).is_multiple_of(3) {
                            let Ok(()) = task.carry_out(&mut MemoryDevice::default());
                        }
                        return;
                    }
                };
                let longest = if is_slow { LONGEST_SNAPSHOT } else { LONGEST_FETCH };
                let at = self.now + between(&mut self.rng, 1, longest);
                self.at(at, Event::TaskDone { node, boot, role_slot, task });
            }
            Effect::Reply { to, response } if placing::answer(self, from, to, &response) => {}
            Effect::Reply { to, response } => {
                let place = self.nodes[node]
                    .role_slots
                    .iter()
                    .find(|place| (place.address.group, place.address.role) == (from.group, RoleKind::Replica));
                let applied = place.map_or(Slot(0), |place| place.applied);
                let clock = self.nodes[node].clocks.now(self.now);
                let seen = Reply { from, to, response: &response, applied, clock };
                let found = self.checkers.ask(|checker| checker.on_reply(&seen));
                self.check(found);
                self.reply(from, to, &response);
            }
            Effect::Owners(owners) => self.with_keeper(node, |keeper, _| keeper.on_own_owners(owners)),
            Effect::Access(list) => super::access::on_applied(self, node, list),
            Effect::Guests(list) => self.newest.learn_guests((node, self.nodes[node].boot), list),
            Effect::Group(fact) => {
                if let Some((group, replica)) =
                    self.census.get_mut(fact.group).zip(self.nodes[node].disk.incarnation(fact.group))
                {
                    group.report(replica, fact.version);
                }
                self.with_keeper(node, |keeper, hosted| keeper.on_own_report(hosted, &fact));
            }
            Effect::Continue => {
                let at = self.now + between(&mut self.rng, 1, LONGEST_AGAIN);
                self.at(at, Event::Again { node, boot, role_slot });
            }
            Effect::Trace(told) => {
                self.trace.event(self.now, told.name().as_bytes(), || TraceEvent::Role(from, &told));
                self.count_told(&told);
                upgrade::on_trace(self, from, &told);
                super::decay::audits::on_trace(self, from, &told);
            }
        }
    }

    /// Starts writing a snapshot, which takes a while, sometimes long.
    fn snapshot(&mut self, node: usize, role_slot: usize, snapshot: Snapshot) {
        let from = self.nodes[node].role_slots[role_slot].address;
        let boot = self.nodes[node].boot;
        let slot = snapshot.slot();
        self.trace.event(self.now, b"snapshot", || {
            TraceEvent::Node(from.node, "writes a snapshot", format!("of {} at slot {slot}", from.group))
        });
        let bytes = match self.nodes[node].disk.start_snapshot(from.group, snapshot) {
            Ok(Some(bytes)) => bytes,
            Ok(None) => return self.nodes[node].role_slots[role_slot].mailbox.push_back(Input::SnapshotAbandoned),
            Err(refusal) => return self.disk_failed(node, &refusal),
        };
        let longest = if !self.healed && self.rng.chance(30) { LONGEST_SNAPSHOT } else { LONGEST_SNAPSHOT / 50 };
        let at = self.now + between(&mut self.rng, 1_000, longest);
        self.at(at, Event::Snapshotted { node, boot, role_slot, slot, bytes });
    }

    /// May deliver copies of proposals to the leader again, since records are only validated when they are applied. Not
    /// so a Begin: its coordinator proposes it once, and no copy arrives after the attempt was forgotten.
    fn echo(&mut self, (node, boot): (usize, u32), (from, to): (Address, Address), commands: &[Command]) {
        if self.healed || !permille(&mut self.rng, self.swarm.echoes) {
            return;
        }
        let again =
            |command: &Command| matches!(command, Command::Prepare(_) | Command::Decide(_) | Command::Resolve(_));
        let commands = bundled(commands.iter().flat_map(Command::steps).filter(again), from.group);
        if commands.is_empty() {
            return;
        }
        self.count(Kind::Wire, coverage::wire(Wire::Echoed));
        let at = self.now + 1 + exponential(&mut self.rng, self.swarm.mean_echo);
        let input = Input::Message { from, message: Message::Local(LocalMessage::Propose(commands)) };
        self.at(at, Event::Echo { node, boot, to, input: Box::new(input) });
    }

    fn count_told(&mut self, told: &Trace) {
        let (event, detail) = match told {
            Trace::Timer(timer) => return self.count(Kind::Timer, timer.name()),
            Trace::Event { event, detail, .. } => (event, detail),
        };
        self.count(Kind::Event, event.name());
        if let role::Event::Inquiry | role::Event::Recovery = event {
            let row = detail.split(' ').next().unwrap_or_default();
            self.count(Kind::Recovery, row);
        }
    }

    /// Starts a sync, if there is something to sync and none is in progress. A duty of the node's map goes first.
    pub(super) fn sync(&mut self, node: usize) {
        if self.nodes[node].syncing {
            return;
        }
        match super::decay::scrubbers::tell_log(self, node).and_then(|()| self.begin_duty(node)) {
            Ok(true) => {}
            Ok(false) if self.nodes[node].unsynced.is_empty() => return,
            Ok(false) => {
                let host = &mut self.nodes[node];
                host.syncs.0 += 1;
                host.in_sync = std::mem::take(&mut host.unsynced);
                match host.disk.start_sync(self.swarm.shape.snapshot_every) {
                    Ok(None) => {}
                    Ok(Some(group)) => self.snapshot_due(node, group),
                    Err(refusal) => return self.disk_failed(node, &refusal),
                }
            }
            Err(refusal) => return self.disk_failed(node, &refusal),
        }
        self.nodes[node].syncing = true;
        let options = &self.swarm.disk;
        let slowness = if !self.healed && permille(&mut self.rng, options.slow) { 100 } else { 1 };
        // A slow node's disk is slow, too. But a sync in progress at the healing must still end within the bound.
        let slowness = slowness.max(1 + self.nodes[node].slow / 20).min(100);
        let at = self.now + 1 + exponential(&mut self.rng, options.mean_sync * slowness);
        let boot = self.nodes[node].boot;
        self.at(at, Event::Synced { node, boot });
    }

    /// The log of a node has grown long or old because of this group.
    pub(super) fn snapshot_due(&mut self, node: usize, group: GroupId) {
        let of_group =
            |role_slot: &RoleSlot| role_slot.address.group == group && role_slot.address.role == RoleKind::Replica;
        if let Some(role_slot) = self.nodes[node].role_slots.iter().position(of_group) {
            self.nodes[node].role_slots[role_slot].mailbox.push_back(Input::SnapshotDue);
        }
    }

    pub(super) fn show_message(&mut self, from: Address, to: Address, message: &Message, bytes: usize) {
        if let Message::Paxos(message @ (PaxosMessage::Accept(_) | PaxosMessage::Heartbeat(_))) = message {
            self.see_leader(from, message);
        }
        placing::on_sent(self, from, to, message);
        upgrade::on_sent(self, from, to, message);
        let sent = Sent { from, to, message, bytes, at: self.now };
        let found = self.checkers.ask(|checker| checker.on_message(&sent));
        self.check(found);
    }

    /// Learns from a leader's message who leads, and which members it proposes.
    fn see_leader(&mut self, from: Address, message: &PaxosMessage) {
        let Some(group) = self.census.get_mut(from.group).filter(|group| !group.is_closed) else { return };
        if let PaxosMessage::Accept(accept) = message {
            for members in Entry::members(&accept.entry) {
                group.propose(members);
            }
        }
        let before = self.leaders.insert(from.group, from.node);
        if let Some(before) = before.filter(|before| *before != from.node) {
            self.deposed.insert(from.group, (before, self.now));
        }
    }

    /// Serves the reads of roles whose entries are committed.
    fn fetch(&mut self, node: usize) {
        let boot = self.nodes[node].boot;
        while let Some((_, wanted)) = {
            let host = &mut self.nodes[node];
            let ended = host.syncs.1;
            host.fetches.pop_front_if(|(after, _)| *after <= ended)
        } {
            let host = &mut self.nodes[node];
            let Wanted { role_slot, from: start, until, bytes } = wanted;
            let group = host.role_slots[role_slot].address.group;
            let entries = match host.disk.read(group, start, until, bytes) {
                Ok(entries) => entries,
                Err(refusal) => return self.disk_failed(node, &refusal),
            };
            self.nodes[node].tell_log_damage();
            let place = &mut self.nodes[node].role_slots[role_slot];
            let at = (self.now + between(&mut self.rng, 1, LONGEST_FETCH)).max(place.fetched);
            place.fetched = at;
            self.at(at, Event::Fetched { node, boot, role_slot, start, entries });
        }
    }

    pub(super) fn on_synced(&mut self, node: usize) {
        let duty = self.duty_point(node);
        let is_trapped = |world: &mut Self, point, of_duty: Option<Point>| {
            (world.is_trapped_at(node, point) || of_duty.is_some_and(|point| world.is_trapped_at(node, point)))
                && world.spring()
        };
        if is_trapped(self, Point::BeforeSync, duty.map(Point::Before)) {
            return;
        }
        self.nodes[node].disk.finish_sync();
        if is_trapped(self, Point::AfterSync, duty.map(Point::After)) {
            return;
        }
        self.finish_duty(node);
        let host = &mut self.nodes[node];
        host.syncing = false;
        host.syncs.1 = host.syncs.0;
        let boot = host.boot;
        let id = host.id;
        let mut found = Ok(());
        for (role_slot, token) in std::mem::take(&mut host.in_sync) {
            let group = host.role_slots[role_slot].address.group;
            found = found.and_then(|()| self.checkers.ask(|checker| checker.on_durable(id, group, token)));
            host.role_slots[role_slot].mailbox.push_back(Input::Persisted(token));
        }
        self.check(found);
        self.trace.event(self.now, b"synced", || TraceEvent::Node(id, "synced", String::new()));
        self.fetch(node);
        if self.is_current(node, boot) {
            self.sync(node);
        }
        self.run_node(node);
        if self.is_current(node, boot) && self.is_trapped_at(node, Point::AfterPersisted) {
            self.spring();
        }
    }

    /// Carries out what a client requests.
    pub(super) fn grant(&mut self, client: u32) {
        for action in self.clients[client as usize].wishes() {
            match action {
                ClientAction::Wake { at, alarm } => self.at(at, Event::Alarm { client, alarm }),
                ClientAction::Send { node, correlation, request } => {
                    let found = self.checkers.ask(|checker| checker.on_request(client, &request));
                    self.check(found);
                    self.ask(client, node, correlation, &request);
                }
            }
        }
    }
}
