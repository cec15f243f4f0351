//! The simulated world: one queue of events in simulated time, nodes with real roles, a network, disks, clients and
//! faults. Everything that happens follows from the seed.
//!
//! Roles are run as by the actors: all waiting inputs are passed in, then the role gets its turn. Which role of a node
//! goes first is drawn. Messages that leave a node are encoded, and decoded on arrival.

mod access;
mod altered;
mod auditor;
mod balancing;
mod bookkeeper;
mod census;
mod creation;
mod damage;
mod decay;
mod disaster;
mod effects;
mod erasure;
mod events;
mod faults;
mod follower;
mod growth;
mod healing;
mod hearsay;
mod joins;
mod late;
mod links;
mod maps;
mod memory;
pub mod past;
mod paying;
mod placing;
mod repair;
mod restorer;
pub mod scale;
mod scripted;
mod shards;
mod space;
mod strike;
mod submitter;
#[cfg(test)]
mod tests;
mod upgrade;
mod watching;
mod wire;
mod work;

pub use scripted::Performed;
pub use strike::Loss;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use drachma_protocol::ids::{AccountId, GroupId, NodeId};
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::client::Response;
use drachma_protocol::model::Outcome as TransferOutcome;
use drachma_protocol::rng::Rng;
use drachma_protocol::role::{CLOCK_EVERY, Effect, Effects, Input};
use drachma_protocol::time::Date;

use crate::checkers::{Answered, Checkers, Class, Violation};
use crate::client::{Alarm, Client};
use crate::clock::Clock;
use crate::coverage::Coverage;
use crate::disk::Crash;
use crate::draw::permille;
use crate::ending::{Ending, NotJudged};
use crate::faults::{Fall, Injector, Point, Swarm};
use crate::greedy_client::GreedyClient;
use crate::history::History;
use crate::leader_mover::LeaderMover;
use crate::malformed_client::MalformedClient;
use crate::network::Network;
use crate::node::{Assembly, Node};
use crate::panics;
use crate::shape::Shape;
use crate::shop::{Shop, ShopAlarm};
use crate::trace::{Keep, Trace};
use crate::trace_event::{Party, TraceEvent};
use events::{Event, Queue};
use watching::Progress;
use work::Work;

/// Interval at which the accounts of all replicas are checked, in microseconds.
const SAMPLE_EVERY: u64 = 250_000;
/// Interval at which the cluster is checked for recovery once it is healed, in microseconds.
const REST_EVERY: u64 = 100_000;
/// How long a client may still take a deposed leader for the leader, in microseconds.
const YESTERDAY: u64 = 2_000_000;
/// More events than any run needs: a role must be looping.
const EVENT_LIMIT: u64 = 20_000_000;

/// A node that will crash or be paused when it reaches some point.
#[derive(Clone, Copy, Debug)]
struct Trap {
    node: usize,
    // The first node that reaches the point, instead of `node`.
    anyone: bool,
    point: Point,
    // How often to pass the point before.
    skip: u32,
    // How it crashes; nothing if it is paused, after the step that reached the point.
    crash: Option<Crash>,
    length: u64,
}

/// The two clients of the hostile connection. A run uses one of them at most.
struct Hostile {
    greedy: GreedyClient,
    malformed: MalformedClient,
}

/// The world of one run.
pub struct World<'a> {
    assembly: &'a dyn Assembly,
    swarm: &'a Swarm,
    now: u64,
    queue: Queue,
    nodes: Vec<Node>,
    network: Network,
    broken: links::BrokenLink,
    // The buffer in which frames are encoded.
    scratch: Vec<u8>,
    // The number of frames sent.
    frames: u32,
    clients: Vec<Client>,
    shop: Shop,
    hostile: Hostile,
    leader_mover: LeaderMover,
    newest: shards::Newest,
    // Determines the users' rights at all times.
    rights_seed: u64,
    creation: creation::Creation,
    injector: Injector,
    rng: Rng,
    trap: Option<Trap>,
    // Further crashes after the trap has sprung.
    falls: Vec<Fall>,
    // The leader of each group, judging by its traffic.
    leaders: BTreeMap<GroupId, NodeId>,
    // The previous leader, and the time of the change.
    deposed: BTreeMap<GroupId, (NodeId, u64)>,
    // Pairs of nodes: the first has been told that it lost the second.
    lost: BTreeSet<(NodeId, NodeId)>,
    census: census::Census,
    // The cluster with its open data groups and their present voters.
    present: Shape,
    maps: maps::Maps,
    operator: growth::Operator,
    outsiders: joins::Outsiders,
    // Every entry applied on any replica, by group.
    chosen: BTreeMap<GroupId, Vec<Bytes>>,
    healed: bool,
    // After the healing, the nodes that run and are checked.
    healthy: BTreeSet<NodeId>,
    // The replicas whose promises counted towards a majority at the healing.
    voters: healing::Voters,
    // Some group cannot recover even with all nodes healed.
    hopeless: bool,
    // Added to the time to recover.
    grace: u64,
    progress: Progress,
    // A cluster that does not recover is not a violation.
    patient: bool,
    // When the healing began.
    since: u64,
    checkers: Checkers,
    history: History,
    trace: Trace,
    coverage: Coverage,
    // The verdict, if the run were to stop now.
    ending: Ending,
    // The number of events after which the run is abandoned.
    patience: u64,
    strike: Option<strike::Strike>,
    scripted: Option<scripted::Scripted>,
    late: late::Proposals,
    altered: Option<altered::Altered>,
}

/// The result of a run.
#[derive(Debug)]
pub struct Outcome {
    /// Whether it has passed.
    pub ending: Ending,
    /// Equal for equal runs.
    pub hash: u64,
    /// The number of events.
    pub events: u64,
    /// Its length in simulated microseconds.
    pub length: u64,
    /// The number of faults drawn.
    pub faults: u64,
    /// The duration of the recovery after the healing, in simulated microseconds.
    pub rest: u64,
    /// The longest permitted recovery, in simulated microseconds.
    pub bound: u64,
    /// The counts of everything that happened: faults, messages, transitions, timers, events of roles.
    pub coverage: Coverage,
    /// The requests and responses of the clients.
    pub history: History,
    /// The number of dropped lines before `lines`.
    pub left_out: u64,
    /// The last lines of the trace, if requested.
    pub lines: Vec<String>,
}

impl<'a> World<'a> {
    /// A world before its first event; it keeps `lines` of its trace.
    pub fn new(swarm: &'a Swarm, assembly: &'a dyn Assembly, checkers: Checkers, rng: &mut Rng, lines: usize) -> Self {
        // One stream for each purpose, so that fewer draws for one do not shift those of another.
        let mut for_nodes = rng.fork();
        let mut for_clients = rng.fork();
        let for_moves = rng.clone().fork();
        let mut for_growth = Rng::new(rng.clone().next_u64() ^ 0x6772_6f77_7468);
        let broken = links::BrokenLink::new(Rng::new(rng.clone().next_u64() ^ 0x6272_6f6b_656e));
        let creation = creation::Creation::new(&swarm.shape, Rng::new(rng.clone().next_u64() ^ 0x696e_6974));
        let shop = Shop::new(swarm, Rng::new(rng.clone().next_u64() ^ 0x7368_6f70));
        let node = |id| Node::new(id, &swarm.shape, for_nodes.fork());
        let mut nodes: Vec<Node> = swarm.shape.nodes().into_iter().map(node).collect();
        for node in &mut nodes {
            node.clocks = Clock::new(swarm.drift.draw(&mut node.rng));
        }
        let client = |number| Client::new(&swarm.clients, &swarm.shape, for_clients.fork()).numbered(number);
        let clients = (0..swarm.client_count).map(client).collect();
        let mut world = World {
            assembly,
            swarm,
            now: 0,
            queue: Queue::default(),
            nodes,
            network: Network::new(swarm.network.clone(), rng.fork()),
            broken,
            scratch: Vec::new(),
            frames: 0,
            clients,
            shop,
            hostile: Hostile {
                greedy: GreedyClient::new(rng.clone().fork()),
                malformed: MalformedClient::new(rng.fork()),
            },
            rights_seed: for_moves.clone().next_u64(),
            creation,
            newest: shards::Newest::new(swarm, for_moves.clone().fork()),
            leader_mover: LeaderMover::new(for_moves),
            injector: Injector::new(swarm, rng.fork()),
            rng: rng.fork(),
            trap: None,
            falls: Vec::new(),
            leaders: BTreeMap::new(),
            deposed: BTreeMap::new(),
            lost: BTreeSet::new(),
            census: census::Census::new(swarm.shape.cluster().groups),
            present: swarm.shape.clone(),
            maps: maps::Maps::new(swarm.shape.cluster(), for_growth.fork()),
            operator: growth::Operator::new(swarm, for_growth),
            outsiders: joins::Outsiders::new(&swarm.shape),
            chosen: BTreeMap::new(),
            healed: false,
            healthy: BTreeSet::new(),
            voters: BTreeSet::new(),
            hopeless: false,
            grace: 0,
            progress: Progress::default(),
            patient: false,
            since: 0,
            checkers,
            history: History { has_users: swarm.rights.is_some(), ..History::default() },
            trace: Trace::new(Keep::lines(lines)),
            coverage: Coverage::default(),
            ending: Ending::NotJudged(NotJudged::Unfinished),
            patience: u64::MAX,
            strike: None,
            scripted: None,
            late: late::Proposals::default(),
            altered: None,
        };
        let created = creation::begin(&mut world);
        world.check(created);
        world
    }

    /// Keeps this part of the trace.
    pub fn keep(mut self, keep: Keep) -> Self {
        self.trace = Trace::new(keep);
        self
    }

    /// Abandons the run after this many events, without a result.
    pub fn until_bored(mut self, events: u64) -> Self {
        self.patience = events;
        self
    }

    /// Runs until everything has recovered, the time is over, or a violation is found. A role that panics is a
    /// violation, in builds that can catch panics. In some runs, the backup or the result of a recovery is then restored
    /// in a second world.
    pub fn run(mut self) -> Outcome {
        self.play();
        let recovered = self.newest.disasters.to_restore();
        let restores =
            self.ending.has_passed() && self.swarm.restores && (recovered.is_some() || !self.history.backup.is_empty());
        let mut rng = self.rng.fork();
        let has_text = !self.trace.has_states();
        let mut outcome = self.outcome();
        if restores {
            restorer::after_run(&mut outcome, recovered, &mut rng, has_text);
        }
        outcome
    }

    fn play(&mut self) {
        if let Err(text) = panics::catch(|| self.go()) {
            self.trace.event(self.now, b"panic", || TraceEvent::World("PANIC", text.clone()));
            self.fail("assertion", Class::Crash, text);
        }
    }

    fn go(&mut self) {
        let swarm = self.swarm;
        self.check_begin(swarm);
        upgrade::begin(self);
        for node in 0..self.nodes.len() {
            self.start(node);
        }
        for client in 0..self.swarm.client_count {
            self.at(self.now + 1 + u64::from(client), Event::Alarm { client, alarm: Alarm::Begin });
        }
        self.since = self.now;
        self.at(self.now + SAMPLE_EVERY, Event::Sample);
        if self.swarm.malformed_client {
            self.at(self.now + SAMPLE_EVERY, Event::Strange);
        }
        if self.swarm.moves.is_some() {
            self.at(self.now + SAMPLE_EVERY, Event::Move);
        }
        if self.swarm.payments.is_some() {
            self.at(self.now + SAMPLE_EVERY, Event::Shop(ShopAlarm::Customer));
        }
        if self.swarm.controls.is_some() {
            self.at(self.now + SAMPLE_EVERY, Event::Shop(ShopAlarm::Case));
            self.at(self.now + SAMPLE_EVERY, Event::Periods);
        }
        if self.swarm.audits.is_some() {
            self.at(self.now + SAMPLE_EVERY, Event::Audit);
        }
        if self.swarm.stream.is_some() {
            self.at(self.now + SAMPLE_EVERY, Event::Stream);
        }
        if self.swarm.books.is_some() {
            self.at(self.now + SAMPLE_EVERY, Event::Books);
        }
        if self.swarm.disasters > 0 {
            self.at(self.now + SAMPLE_EVERY, Event::Disaster);
        }
        if self.swarm.shard_moves.is_some() {
            self.at(self.now + SAMPLE_EVERY, Event::ShardTurn);
        }
        if self.swarm.clients.changing {
            self.at(self.now + SAMPLE_EVERY, Event::MemberTurn);
            self.at(self.now + growth::FOLLOW_UP_EVERY, Event::FollowUp);
        }
        if submitter::is_active(swarm) {
            self.at(self.now + SAMPLE_EVERY, Event::Submit);
        }
        self.at(self.now + maps::EXCHANGE_EVERY, Event::ExchangeMaps);
        if self.swarm.repairs.is_some() {
            self.at(self.now + SAMPLE_EVERY, Event::Repair);
        }
        if self.swarm.shape.erasure > 0 {
            self.at(self.now + SAMPLE_EVERY, Event::Erase);
        }
        self.at(self.now + self.swarm.safety, Event::Heal);
        self.at(self.now + SAMPLE_EVERY, Event::BreakLink);
        self.schedule_fault();
        decay::begin(self);
        while !self.ending.has_failed() && self.trace.events() < self.patience {
            let Some((at, event)) = self.queue.pop() else { break };
            self.now = at;
            if matches!(event, Event::Rest) && self.is_finished() {
                return;
            }
            self.happen(event);
            if self.trace.events() > EVENT_LIMIT {
                self.fail("world", Class::Liveness, "a role spins: too many events".to_owned());
            }
        }
        // The checks of erasure and of a corrupted state follow the final checks, and may have been cut short.
        if !self.ending.has_failed() {
            self.ending = Ending::NotJudged(NotJudged::Unfinished);
        }
    }

    fn outcome(self) -> Outcome {
        let rested = self.altered.as_ref().map_or(self.now, |altered| altered.rested);
        let rested = self.newest.erasure.as_ref().map_or(rested, |deadline| deadline.rested);
        Outcome {
            ending: self.ending,
            hash: self.trace.hash(),
            events: self.trace.events(),
            length: self.now,
            rest: rested.saturating_sub(self.since + self.swarm.safety),
            bound: self.swarm.bound(),
            coverage: self.coverage,
            history: self.history,
            faults: self.injector.drawn(),
            left_out: self.trace.left_out(),
            lines: self.trace.into_lines(),
        }
    }

    fn at(&mut self, at: u64, event: Event) {
        self.queue.push(at.max(self.now), event);
    }

    fn fail(&mut self, checker: &'static str, class: Class, text: String) {
        self.check(Err(Violation { checker, class, text }));
    }

    fn check(&mut self, found: Result<(), Violation>) {
        if let Err(violation) = found
            && !self.ending.has_failed()
        {
            self.trace.violation(self.now, &violation);
            self.ending = Ending::Failed(violation);
        }
    }

    fn check_begin(&mut self, swarm: &Swarm) {
        let begun = self.checkers.ask(|checker| {
            checker.on_begin(swarm);
            for fact in swarm.shape.cluster().groups.iter() {
                checker.on_founding(fact);
            }
            Ok(())
        });
        self.check(begun);
    }

    fn is_current(&self, node: usize, boot: u32) -> bool {
        self.nodes[node].boot == boot && self.nodes[node].is_up()
    }

    fn index_of(&self, node: NodeId) -> Option<usize> {
        self.nodes.iter().position(|n| n.id == node)
    }

    /// Whether a node may run: after the healing only those that were healed.
    fn may_run(&self, node: usize) -> bool {
        !self.healed || self.healthy.contains(&self.nodes[node].id)
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Frame { link, number, arrival, bytes } => self.on_frame((link, number), arrival, &bytes),
            Event::Stall { link, life } => self.on_stall(link, life),
            Event::Alarm { client, alarm } => {
                self.clients[client as usize].on_alarm(self.now, alarm, &mut self.history);
                self.grant(client);
            }
            Event::Shop(alarm) => {
                self.shop.on_alarm(self.now, alarm, &mut self.history);
                paying::carry_out(self);
            }
            Event::Timer { node, boot, role_slot } if self.is_current(node, boot) => self.on_timer(node, role_slot),
            Event::Again { node, boot, role_slot } if self.is_current(node, boot) => {
                self.nodes[node].role_slots[role_slot].turn = true;
                self.run_node(node);
            }
            Event::Echo { node, boot, to, input } if self.is_current(node, boot) => {
                self.nodes[node].put(to, *input);
                self.run_node(node);
            }
            Event::Go { node, boot } if self.is_current(node, boot) => {
                self.nodes[node].busy = false;
                self.run_node(node);
            }
            Event::Synced { node, boot } if self.is_current(node, boot) => self.on_synced(node),
            Event::Fetched { node, boot, role_slot, start, entries } if self.is_current(node, boot) => {
                self.nodes[node].role_slots[role_slot].mailbox.push_back(Input::Fetched { start, entries });
                self.run_node(node);
            }
            Event::Snapshotted { node, boot, role_slot, slot, bytes } if self.is_current(node, boot) => {
                let group = self.nodes[node].role_slots[role_slot].address.group;
                self.nodes[node].disk.finish_snapshot(group);
                self.nodes[node].role_slots[role_slot].mailbox.push_back(Input::Snapshotted { slot, bytes });
                self.run_node(node);
            }
            Event::SnapshotRead { node, boot, role_slot, slot, offset, piece } if self.is_current(node, boot) => {
                self.nodes[node].role_slots[role_slot].mailbox.push_back(Input::SnapshotRead { slot, offset, piece });
                self.run_node(node);
            }
            Event::TaskDone { node, boot, role_slot, task } if self.is_current(node, boot) => {
                let Ok(()) = task.carry_out(&mut self.nodes[node].disk.history());
                self.nodes[node].role_slots[role_slot].mailbox.push_back(Input::TaskDone);
                self.run_node(node);
            }
            Event::Link { node, boot, peer, change } if self.is_current(node, boot) => self.on_link(node, peer, change),
            Event::Creation => creation::on_turn(self),
            Event::Fault => self.on_fault(),
            Event::Decay => decay::strike(self),
            Event::Scrub => decay::scrubbers::on_turn(self),
            Event::Erase => erasure::on_turn(self),
            Event::Inspect => decay::inspect(self),
            Event::BreakLink => self.break_link(),
            Event::Mend(links) => self.mend(&links),
            Event::Clear(links, weather) if !self.healed => self.network.end_weather(&links, weather),
            Event::Clog { node, until } => self.clog(node, until),
            Event::Start { node, boot }
                if self.nodes[node].boot == boot && !self.nodes[node].is_up() && self.may_run(node) =>
            {
                self.start(node);
            }
            Event::Relapse { node, boot, falls } if self.is_current(node, boot) => self.relapse(node, falls),
            Event::Resume { node, boot } if self.is_current(node, boot) => self.resume(node),
            Event::Hasten { node, slow } if self.nodes[node].slow == slow => self.nodes[node].slow = 0,
            Event::Late { number } => self.on_late(number),
            Event::Strange => self.on_strange(),
            Event::Move => self.on_move(),
            Event::ShardTurn => self.on_shard_turn(),
            Event::Order { group, call } => self.order(group, call),
            Event::MemberTurn => self.on_member_turn(),
            Event::Submit => submitter::on_turn(self),
            Event::Audit => auditor::on_turn(self),
            Event::Stream => follower::on_turn(self),
            Event::Books => bookkeeper::on_turn(self),
            Event::Periods => bookkeeper::periods::on_turn(self),
            Event::Disaster => disaster::on_turn(self),
            Event::Restore => restorer::on_turn(self),
            Event::Upgrade => upgrade::on_turn(self),
            Event::Downgrade { node } => upgrade::go_back(self, node),
            Event::FollowUp => self.follow_up(),
            Event::MapSaved { node, boot, map } if self.is_current(node, boot) => self.on_map_saved(node, &map),
            Event::Map { node, from, message } => self.on_map(node, from, &message),
            Event::ExchangeMaps => self.exchange_maps(),
            Event::Repair => self.on_repair(),
            Event::PutBack { node } => self.put_back(node),
            Event::Sample => self.sample(),
            Event::Heal => self.heal(),
            Event::Rest => self.at(self.now + REST_EVERY, Event::Rest),
            Event::Strike => self.on_strike(),
            Event::Look => self.on_look(),
            Event::Timer { .. }
            | Event::Again { .. }
            | Event::Echo { .. }
            | Event::Go { .. }
            | Event::Synced { .. }
            | Event::Fetched { .. }
            | Event::Snapshotted { .. }
            | Event::SnapshotRead { .. }
            | Event::TaskDone { .. }
            | Event::MapSaved { .. }
            | Event::Link { .. }
            | Event::Start { .. }
            | Event::Relapse { .. }
            | Event::Resume { .. }
            | Event::Hasten { .. }
            | Event::Clear(..) => {}
        }
    }

    fn on_strange(&mut self) {
        if self.healed {
            return;
        }
        if self.swarm.greedy {
            return self.on_greedy();
        }
        let (node, correlation, request) = self.hostile.malformed.ask(self.now, &self.present, &mut self.history);
        self.ask(self.swarm.client_count, node, correlation, &request);
        let pause = self.hostile.malformed.pause();
        self.at(self.now + pause, Event::Strange);
    }

    fn on_greedy(&mut self) {
        let (group, requests) = self.hostile.greedy.ask(&self.newest.map);
        if let Some(node) = self.leaders.get(&group).copied() {
            for (correlation, request) in requests {
                self.ask(self.swarm.client_count, node, correlation, &request);
            }
        }
        if let Some(pause) = self.hostile.greedy.pause() {
            self.at(self.now + pause, Event::Strange);
        }
    }

    fn on_move(&mut self) {
        let Some(mean) = self.swarm.moves.filter(|_| !self.healed) else { return };
        let placement = placing::catalog(self).map(|(group, _)| group);
        if let Some(group) = placement.filter(|_| self.rng.chance(20)) {
            self.leader_transfer(group);
        } else {
            let (node, correlation, request) = self.leader_mover.ask(&self.present, &self.leaders);
            self.ask(self.swarm.client_count + 1, node, correlation, &request);
        }
        let pause = self.leader_mover.pause(mean);
        self.at(self.now + pause, Event::Move);
    }

    fn on_response(&mut self, client: u32, correlation: u64, from: NodeId, response: &Response) {
        if client == self.swarm.client_count + auditor::CLIENT {
            return auditor::on_response(self, correlation, response);
        }
        if client == self.swarm.client_count + restorer::CLIENT {
            return restorer::on_response(self, correlation, response);
        }
        if [follower::CLIENT, follower::TENANT].map(|it| self.swarm.client_count + it).contains(&client) {
            return follower::on_response(self, correlation, response);
        }
        if bookkeeper::rights_of(self, client).is_some() {
            return bookkeeper::on_response(self, (from, correlation), response);
        }
        if self.shop.has_asked(client, correlation) {
            self.shop.on_response(self.now, (from, correlation), response, &mut self.history);
            return paying::carry_out(self);
        }
        let Some(requester) = self.clients.get_mut(client as usize) else {
            return self.hostile.malformed.on_response(response);
        };
        let reads = self.history.reads.len();
        let settled = requester.on_response(self.now, from, correlation, response, &mut self.history);
        for (txn, outcome) in settled {
            if let (Some(scripted), TransferOutcome::Committed) = (&mut self.scripted, outcome) {
                scripted.committed += 1;
            }
            self.see_answer(from, txn, outcome);
            if outcome == TransferOutcome::Committed {
                self.spread(client, txn.first);
            }
            if let Some(record) = self.history.answer(self.now, txn, outcome) {
                let answered = Answered { client, record };
                let found = self.checkers.ask(|checker| checker.on_answer(&answered));
                self.check(found);
            }
        }
        for read in reads..self.history.reads.len() {
            let found = self.checkers.ask(|checker| checker.on_read(client, &self.history.reads[read]));
            self.check(found);
        }
        self.grant(client);
    }

    /// A client knows that an account has changed. If the account's group has a new leader, another client that knows
    /// only the old leader may hear of the change outside the system.
    fn spread(&mut self, client: u32, account: AccountId) {
        let deposed = self.newest.map.owner_of(account).and_then(|group| self.deposed.get(&group));
        let Some((node, _)) = deposed.copied().filter(|(_, since)| self.now - since < YESTERDAY) else { return };
        if permille(&mut self.rng, self.swarm.clients.hearsay) {
            let client = (client + 1) % self.swarm.client_count;
            self.at(self.now + 1, Event::Alarm { client, alarm: Alarm::Hearsay(account, node) });
        }
    }

    fn on_timer(&mut self, node: usize, role_slot: usize) {
        let now = self.now;
        let host = &mut self.nodes[node];
        let clock = host.clock(now);
        let place = &mut host.role_slots[role_slot];
        if place.armed != Some(now) {
            return; // It was rearmed for an earlier time.
        }
        place.armed = None;
        if host.paused {
            return; // It is rearmed when the node resumes.
        }
        if place.role.deadline().is_some_and(|deadline| deadline <= clock) {
            place.mailbox.push_back(Input::Timer);
            let address = place.address;
            self.trace.event(now, b"timer", || TraceEvent::Timer(address));
            self.run_node(node);
        } else {
            self.arm(node, role_slot);
        }
    }

    /// Runs the roles of a node until none has anything left to do. A slow node takes one step, and the next one when
    /// the duration of the first is over.
    fn run_node(&mut self, node: usize) {
        let boot = self.nodes[node].boot;
        while self.is_current(node, boot)
            && !self.nodes[node].paused
            && !self.nodes[node].busy
            && !self.ending.has_failed()
        {
            let Some(role_slot) = self.nodes[node].next_role_slot() else { return };
            let waiting = self.nodes[node].role_slots[role_slot].mailbox.len();
            for _ in 0..waiting {
                let Some(input) = self.nodes[node].role_slots[role_slot].mailbox.pop_front() else { break };
                self.nodes[node].role_slots[role_slot].turn = true;
                self.step(node, role_slot, input);
                if !self.is_current(node, boot) || self.nodes[node].busy {
                    return;
                }
            }
            if waiting == 0 {
                self.nodes[node].role_slots[role_slot].turn = false;
                self.step(node, role_slot, Input::Turn);
            }
        }
    }

    fn step(&mut self, node: usize, role_slot: usize, input: Input) {
        let now = self.now;
        let space = self.free_space(node);
        let memory = memory::of_node(self, node);
        let host = &mut self.nodes[node];
        let clock = host.clock(now);
        let boot = host.boot;
        assert!(clock >= host.told, "the clock that roles see never goes back");
        host.told = clock;
        let place = &mut host.role_slots[role_slot];
        let mut work = Work::default();
        let applies = matches!(input, Input::Turn);
        let mut effects = std::mem::replace(&mut place.effects, Effects::new(place.address));
        if matches!(place.address.role, RoleKind::Replica | RoleKind::Leader) && clock >= place.clock_at {
            place.clock_at = clock + CLOCK_EVERY;
            if place.address.role == RoleKind::Replica {
                place.role.step(clock, Input::Clock(Date(host.clocks.wall(now))), &mut effects);
                place.role.step(clock, Input::Space(space), &mut effects);
            }
            place.role.step(clock, Input::Memory(memory), &mut effects);
        }
        let occasion = decay::removals::Occasion::of(&input);
        let mut answered = Vec::new();
        place.role.step(clock, input, &mut effects);
        if self.trace.has_states() {
            self.trace.state(now, place.address, place.role.shown());
        }
        if let (true, Some(ledger)) = (applies, place.role.ledger()) {
            work.operations = ledger.last_work() as u64;
            work.of_entry = ledger.recent_cost() as u64;
        }
        self.look(node, role_slot);
        decay::audits::after_step(self, node, role_slot);
        while let Some(effect) = effects.pop() {
            work.add(&effect);
            if let (Some(_), Effect::Reply { to, .. }) = (&occasion, &effect) {
                answered.push(*to);
            }
            self.carry_out(node, role_slot, effect);
            if !self.is_current(node, boot) {
                return; // It went down in the middle: the rest did not happen.
            }
        }
        self.nodes[node].role_slots[role_slot].effects = effects;
        for it in occasion {
            it.judge(self, (node, role_slot), &answered);
        }
        if work.is_too_much(self.swarm.is_greedy()) {
            let who = name(self.nodes[node].role_slots[role_slot].address);
            self.fail("work", Class::Liveness, format!("{who} did too much in one step: {work:?}"));
        }
        self.arm(node, role_slot);
        let slow = self.nodes[node].slow;
        if slow > 0 {
            self.nodes[node].busy = true;
            self.at(now + slow, Event::Go { node, boot });
        }
    }

    /// Schedules a check of the role's deadline.
    fn arm(&mut self, node: usize, role_slot: usize) {
        let host = &self.nodes[node];
        let Some(deadline) = host.role_slots[role_slot].role.deadline() else { return };
        let at = host.clocks.moment(deadline).max(self.now + 1);
        if host.role_slots[role_slot].armed.is_none_or(|armed| at < armed) {
            let boot = host.boot;
            self.nodes[node].role_slots[role_slot].armed = Some(at);
            self.at(at, Event::Timer { node, boot, role_slot });
        }
    }

    /// The same for all roles of a node, after a change of its clock.
    fn arm_all(&mut self, node: usize) {
        for role_slot in 0..self.nodes[node].role_slots.len() {
            self.arm(node, role_slot);
        }
    }
}

/// `g1/n1/Leader`.
fn name(address: Address) -> String {
    Party::from(address).to_string()
}
