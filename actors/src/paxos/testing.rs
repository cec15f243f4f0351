//! A test cluster: one group's real roles, with scripted messages, disks and clocks.

mod disk;
mod entries;
mod script;
mod show;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use disk::Disk;
use drachma_ledger::lsm::TaskPriority;
use drachma_ledger::{Genesis, Ledger};
use drachma_protocol::format::{FORMAT, NEXT};
use drachma_protocol::ids::{AccountId, Ballot, GroupId, Incarnation, NodeId, Origin, ReplicaId, Slot};
use drachma_protocol::log::record::{RecoveredLog, WalRecord};
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::client::{Call, Request, Response};
use drachma_protocol::message::command::{Capacity, Command};
use drachma_protocol::message::operator::{LeaderPhase, LeaderStatus, ReplicaStatus};
use drachma_protocol::message::step_batch::batch_steps;
use drachma_protocol::model::{Grant, Member};
use drachma_protocol::placement::cluster::GroupFact;
use drachma_protocol::placement::layout::{AccountRange, Layout};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::time::{Date, LogTime, Span, Time};
use drachma_protocol::wire::codec::{from_slice, to_vec};

use crate::leader::{Leader, LeaderConfig, PipelineLimits};
use crate::replica::{Replica, ReplicaConfig};
use crate::role::local::ApplyProgress;
use crate::role::{Effect, Input, LocalMessage, Message, Role, Trace};
use crate::testing;
pub(crate) use entries::{client_entry, ledger_after};
pub(crate) use script::commands;

const GROUP: GroupId = GroupId(1);
/// The correct wall-clock time at the start of a test, in microseconds since 1970.
const EPOCH: u64 = 1_800_000_000_000_000;

struct Node {
    leader: Leader,
    replica: Replica,
    up: bool,
    boot: Time,
    // The error of its wall clock in seconds.
    wrong: i64,
    disk: Disk,
    // Its disk before it was wiped.
    replaced: Disk,
}

/// Selects queued messages; `None` stands for any value.
struct Filter<'a> {
    from: Option<NodeId>,
    to: Option<NodeId>,
    kind: Option<&'a str>,
}

pub(crate) struct TestGroup {
    nodes: BTreeMap<NodeId, Node>,
    founders: Vec<NodeId>,
    first_members: Option<Vec<Member>>,

    pub(crate) now: Time,
    // The messages in flight, each with its sender and its receiver.
    wires: VecDeque<(Address, Address, PaxosMessage)>,
    // The links that lose all messages, in both directions.
    cut: BTreeSet<(NodeId, NodeId)>,
    // The nodes that are cut off from all others.
    lost: BTreeSet<NodeId>,
    // The one-way delays of links, by the lower node and the higher one, and the messages that they hold back until then.
    delays: BTreeMap<(NodeId, NodeId), Span>,
    delayed: Vec<(Time, (Address, Address, PaxosMessage))>,
    requests: u64,
    answers: Vec<Response>,
    trace: Vec<String>,
    quiet: bool,
    snapshot_every: u64,
    pipeline: PipelineLimits,
    // Whether to damage the next piece of a snapshot.
    damage: bool,
    // Maximum size of the entries sent in one step.
    pub(crate) most_proposed: usize,
}

pub(crate) fn genesis() -> Genesis {
    let range = AccountRange { first: AccountId(1), last: AccountId(100) };
    let elsewhere = AccountRange { first: AccountId(101), last: AccountId(200) };
    testing::genesis(GROUP, ShardMap::new(Layout::Range(vec![range, elsewhere]), vec![GROUP, GroupId(2)]), 100)
}

/// The progress report of a replica that has applied nothing.
pub(crate) const NOTHING_APPLIED: ApplyProgress = ApplyProgress {
    applied: Slot(0),
    chosen: Slot(0),
    leader: Ballot { round: 0, replica: ReplicaId(0) },
    time: LogTime(0),
    expiry: None,
    due: None,
    lags: false,
    awaits: None,
};

/// The replica of a group with a single member.
pub(crate) fn lone_replica(recovered: RecoveredLog) -> Replica {
    Replica::new(lone_config(), recovered)
}

pub(crate) fn lone_config() -> ReplicaConfig {
    ReplicaConfig {
        node: NodeId(1),
        group: GROUP,
        founders: vec![NodeId(1)],
        has_fixed_founders: false,
        incarnation: Incarnation(1),
        genesis: genesis(),
        snapshot_every: u64::MAX,
        parts: 16,
        supported_format: FORMAT,
        seed: 1,
    }
}

impl TestGroup {
    pub(crate) fn new(count: u16) -> TestGroup {
        TestGroup::with_witnesses(count, 0)
    }

    /// A new group whose last members are witnesses.
    pub(super) fn with_witnesses(count: u16, witnesses: u16) -> TestGroup {
        let mut group = TestGroup {
            nodes: BTreeMap::new(),
            founders: (1..=count).map(NodeId).collect(),
            first_members: None,
            now: Time(0),
            wires: VecDeque::new(),
            cut: BTreeSet::new(),
            lost: BTreeSet::new(),
            delays: BTreeMap::new(),
            delayed: Vec::new(),
            requests: 0,
            answers: Vec::new(),
            trace: Vec::new(),
            quiet: false,
            snapshot_every: u64::MAX,
            pipeline: PipelineLimits::default(),
            damage: false,
            most_proposed: 0,
        };
        for node in 1..=count {
            group.create(NodeId(node), node > count - witnesses);
        }
        group
    }

    /// Fixes the present replicas as the first members, as the creation of a cluster does.
    fn bind(&mut self) {
        let members = self.nodes.iter().map(|(id, node)| Member {
            replica: ReplicaId(id.0.into()),
            node: *id,
            incarnation: Incarnation(node.disk.incarnation),
        });
        self.first_members = Some(members.collect());
        for node in self.founders.clone() {
            self.start(node);
        }
    }

    /// Starts an empty replica on a node, in place of the one that it may have.
    fn create(&mut self, node: NodeId, is_witness: bool) {
        let starts = self.nodes.get(&node).map_or(0, |old| old.disk.starts + 50);
        let incarnation = Incarnation::new(u128::from(node.0) + 100 * u128::from(starts), is_witness).0;
        let mut disk = Disk { incarnation, starts, ..Disk::default() };
        let (leader, replica) =
            boot(node, &self.founders, self.first_members.clone(), &mut disk, self.snapshot_every, self.pipeline);
        self.nodes.insert(
            node,
            Node { leader, replica, up: true, boot: self.now, wrong: 0, disk, replaced: Disk::default() },
        );
    }

    fn say(&mut self, line: &str) {
        if !self.quiet {
            self.trace.push(line.to_owned());
        }
    }

    /// Passes an input to a role.
    pub(crate) fn step(&mut self, node: NodeId, role: RoleKind, input: Input) {
        let now = self.now;
        let Some(state) = self.nodes.get_mut(&node) else { return };
        if !state.up {
            return;
        }
        let me = Address { node, group: GROUP, role };
        let local = Time(now.since(state.boot).0);
        let clock = Date((EPOCH + now.0).saturating_add_signed(state.wrong * 1_000_000));
        let effects = match role {
            RoleKind::Leader => testing::step(&mut state.leader, me, local, [input]),
            _ => testing::step(&mut state.replica, me, local, [Input::Clock(clock), input]),
        };
        let bytes = |effect: &Effect| match effect {
            Effect::Send { message: Message::Paxos(PaxosMessage::Accept(accept)), .. } => accept.entry.len(),
            _ => 0,
        };
        self.most_proposed = self.most_proposed.max(effects.iter().map(bytes).sum());
        for effect in effects {
            self.carry_out(me, effect);
        }
    }

    fn carry_out(&mut self, me: Address, effect: Effect) {
        match effect {
            Effect::Send { to, message } if to.node == me.node => self.local(me, to, message),
            Effect::Send { to, message: Message::Paxos(message) } => {
                match self.delays.get(&(me.node.min(to.node), me.node.max(to.node))) {
                    Some(delay) => self.delayed.push((self.now + *delay, (me, to, message))),
                    None => self.wires.push_back((me, to, message)),
                }
            }
            Effect::Send { message: Message::Txn(_), .. } => {}
            Effect::Send { .. } => panic!("local messages stay on their node"),
            Effect::Persist { token, records } => {
                let Some(node) = self.nodes.get_mut(&me.node) else { return };
                node.disk.records.extend(records);
                node.disk.writing.push_back((token, node.disk.records.len()));
            }
            Effect::Fetch { from, until, .. } => {
                let Some(node) = self.nodes.get_mut(&me.node) else { return };
                let (_, log) =
                    Disk { records: node.disk.records.clone(), synced: usize::MAX, ..Disk::default() }.recover();
                let holes = node.disk.holes.iter().filter(|hole| hole.end > from);
                let until = holes.map(|hole| hole.start.max(from)).fold(until, Slot::min);
                let entries = log[from.0 as usize..until.0 as usize].to_vec();
                self.step(me.node, me.role, Input::Fetched { start: from, entries });
            }
            Effect::Snapshot(snapshot) => {
                let Some(node) = self.nodes.get_mut(&me.node) else { return };
                assert!(node.disk.snapshot.replace(snapshot).is_none(), "only one snapshot is written at a time");
            }
            Effect::RunTask(task) => {
                let unread = self.nodes.get_mut(&me.node).and_then(|node| node.disk.unread.as_mut());
                if task.priority() == TaskPriority::Urgent
                    && let Some(unread) = unread
                {
                    return unread.push(task);
                }
                let Ok(()) = task.execute(&mut self.node(me.node).disk);
                if task.priority() != TaskPriority::Decode {
                    self.step(me.node, me.role, Input::TaskDone);
                    self.step(me.node, me.role, Input::Turn);
                }
            }
            Effect::ReadSnapshot { slot, offset } => {
                let Some(node) = self.nodes.get_mut(&me.node) else { return };
                let piece = node.disk.piece(slot, offset);
                self.step(me.node, me.role, Input::SnapshotRead { slot, offset, piece });
            }
            Effect::Reply { to, response } => {
                let line = format!("  {} answers {}: {}", me.node, to.correlation, show::response(&response));
                self.say(&line);
                self.answers.push(response);
            }
            Effect::Group(fact) => self.on_report(me.node, &fact),
            Effect::Continue => self.step(me.node, me.role, Input::Turn),
            Effect::Trace(Trace::Timer(timer)) => {
                let (_, name) = timer.name().split_once('/').expect("a trace has the role and the timer's purpose");
                let line = format!("  {} {:?} timer: {name}", me.node, me.role);
                self.say(&line);
            }
            Effect::Trace(Trace::Event { event, detail, notable: true }) => {
                let line = format!("  {} {:?} {event}: {detail}", me.node, me.role);
                self.say(&line);
            }
            Effect::Trace(_) | Effect::Owners(_) | Effect::AccountLocations(_) | Effect::Access(_) => {}
        }
    }

    fn on_report(&mut self, node: NodeId, fact: &GroupFact) {
        if fact.version.0 as usize > self.founders.len() {
            self.say(&format!("  {node} has the members {} on disk", fact.version));
        }
    }

    fn local(&mut self, me: Address, to: Address, message: Message) {
        match (&message, to.role) {
            (
                Message::Local(
                    LocalMessage::FreeSpace(u64::MAX) | LocalMessage::Catalog(_) | LocalMessage::Pressure(_),
                ),
                _,
            ) => {}
            (Message::Local(LocalMessage::FreeSpace(room)), _) => {
                self.say(&format!("  {} takes copies of {room} bytes", me.node))
            }
            (Message::Local(LocalMessage::Serve(_) | LocalMessage::Follow(_) | LocalMessage::Events(_)), role)
                if role != RoleKind::Leader && role != RoleKind::Replica => {}
            _ => {
                self.step(to.node, to.role, Input::Message { from: me, message });
                self.step(to.node, to.role, Input::Turn);
            }
        }
    }

    /// Sets the round trip between two nodes.
    pub(super) fn set_round_trip(&mut self, one: NodeId, other: NodeId, round_trip: Span) {
        self.delays.insert((one.min(other), one.max(other)), Span(round_trip.0 / 2));
    }

    /// Whether the node leads and serves.
    pub(crate) fn leads(&self, node: NodeId) -> bool {
        self.nodes[&node].leader.is_serving()
    }

    /// The phase of the node's leader role.
    pub(crate) fn phase(&self, node: NodeId) -> LeaderPhase {
        self.nodes[&node].leader.status().phase
    }

    /// What the node's leader role reports to operators.
    pub(super) fn leader_status(&self, node: NodeId) -> LeaderStatus {
        self.nodes[&node].leader.status()
    }

    /// What the node's replica reports to operators.
    pub(crate) fn status(&self, node: NodeId) -> ReplicaStatus {
        self.nodes[&node].replica.status()
    }

    /// The applied length of the node.
    pub(crate) fn applied(&self, node: NodeId) -> Slot {
        self.nodes[&node].replica.ledger().applied()
    }

    /// Sends a progress report to the node's leader role, as if from its replica.
    pub(crate) fn report_applied(&mut self, node: NodeId, applied: ApplyProgress) {
        let from = Address { node, group: GROUP, role: RoleKind::Replica };
        let message = Message::Local(LocalMessage::Applied(applied));
        self.step(node, RoleKind::Leader, Input::Message { from, message });
    }

    /// Proposes steps of transactions as the node's participant, in one turn.
    fn propose(&mut self, node: NodeId, steps: impl Iterator<Item = Command>) {
        let at = |role| Address { node, group: GROUP, role };
        let message = Message::Local(LocalMessage::Propose(batch_steps(steps, GROUP)));
        self.local(at(RoleKind::Participant), at(RoleKind::Leader), message);
    }

    /// Passes a client's request to a role, without giving it a turn.
    pub(crate) fn submit(&mut self, node: NodeId, role: RoleKind, call: Call) {
        self.submit_as(node, role, call, Grant::UNRESTRICTED);
    }

    /// Submits a call with a user's rights.
    pub(crate) fn submit_as(&mut self, node: NodeId, role: RoleKind, call: Call, by: Grant) {
        self.requests += 1;
        let origin = Origin { connection: 1, correlation: self.requests };
        self.step(node, role, Input::Request { origin, request: Request { group: GROUP, call }, by });
    }

    /// The responses to clients since the last call.
    pub(crate) fn answers(&mut self) -> Vec<Response> {
        std::mem::take(&mut self.answers)
    }

    /// Completes the pending snapshot and the oldest log write of each disk that is not held. Returns whether any log
    /// was written.
    fn disks(&mut self) -> bool {
        let ready: Vec<NodeId> = self
            .nodes
            .iter()
            .filter(|(_, n)| n.up && !n.disk.hold && !n.disk.writing.is_empty())
            .map(|(id, _)| *id)
            .collect();
        let snapshots: Vec<NodeId> = self.nodes.keys().copied().collect();
        for id in snapshots {
            let Some(node) = self.nodes.get_mut(&id).filter(|node| node.up && !node.disk.hold) else { continue };
            if let Some(slot) = node.disk.write_snapshot() {
                // Size 0, so that only `snapshots` determines when the next one is due.
                self.step(id, RoleKind::Replica, Input::Snapshotted { slot, bytes: 0 });
                self.step(id, RoleKind::Replica, Input::Turn);
            }
        }
        for id in &ready {
            let Some(node) = self.nodes.get_mut(id) else { continue };
            let Some((token, records)) = node.disk.writing.pop_front() else { continue };
            node.disk.synced = records;
            self.step(*id, RoleKind::Replica, Input::Persisted(token));
            self.step(*id, RoleKind::Replica, Input::Turn);
        }
        !ready.is_empty()
    }

    fn deliver(&mut self, index: usize) {
        let Some((from, to, message)) = self.wires.remove(index) else { return };
        let cut = [(from.node, to.node), (to.node, from.node)].iter().any(|pair| self.cut.contains(pair));
        let dead = self.lost.contains(&from.node) || self.lost.contains(&to.node);
        let down = !self.nodes.get(&to.node).is_some_and(|node| node.up);
        let mark = if cut || dead || down { " (lost)" } else { "" };
        let role = |role| if role == RoleKind::Leader { "leader" } else { "replica" };
        let sender = role(from.role);
        let receiver = role(to.role);
        let line = format!("  {}.{sender} -> {}.{receiver} {}{mark}", from.node, to.node, show::message(&message));
        self.say(&line);
        let piece = matches!(&message, PaxosMessage::SnapshotPiece(piece) if !piece.piece.is_empty());
        if mark.is_empty() && piece && std::mem::take(&mut self.damage) {
            let PaxosMessage::SnapshotPiece(mut piece) = message else { return };
            let mut bytes = piece.piece.to_vec();
            bytes[30] ^= 1;
            piece.piece = bytes.into();
            let message = Message::Paxos(PaxosMessage::SnapshotPiece(piece));
            self.step(to.node, to.role, Input::Message { from, message });
        } else if mark.is_empty() {
            let message: PaxosMessage = from_slice(&to_vec(&message)).unwrap();
            self.step(to.node, to.role, Input::Message { from, message: Message::Paxos(message) });
            self.step(to.node, to.role, Input::Turn);
        }
    }

    fn deliver_all(&mut self) {
        loop {
            let wrote = self.disks();
            if self.wires.is_empty() && !wrote {
                return;
            }
            if !self.wires.is_empty() {
                self.deliver(0);
            }
        }
    }

    /// The positions of the queued messages that match.
    fn matching(&self, filter: &Filter<'_>) -> Vec<usize> {
        let fits = |(from, to, message): &(Address, Address, PaxosMessage)| {
            filter.from.is_none_or(|node| node == from.node)
                && filter.to.is_none_or(|node| node == to.node)
                && filter.kind.is_none_or(|kind| kind == message.kind())
        };
        self.wires.iter().enumerate().filter(|(_, wire)| fits(wire)).map(|(index, _)| index).collect()
    }

    /// Delivers the queued messages that match, and completes writes. Returns the number of messages.
    fn deliver_some(&mut self, filter: &Filter<'_>) -> usize {
        let found = self.matching(filter);
        for (done, index) in found.iter().enumerate() {
            self.deliver(index - done);
        }
        while self.disks() {}
        found.len()
    }

    /// Drops the queued messages that match.
    fn drop_some(&mut self, filter: &Filter<'_>) {
        for index in self.matching(filter).into_iter().rev() {
            drop(self.wires.remove(index));
        }
    }

    /// Reverses the order of the queued messages that match.
    fn reverse(&mut self, filter: &Filter<'_>) {
        let found = self.matching(filter);
        let pairs = found.iter().zip(found.iter().rev()).take(found.len() / 2);
        for (one, other) in pairs {
            self.wires.swap(*one, *other);
        }
    }

    fn tick(&mut self, deliver: bool) {
        self.now = self.now + Span::from_millis(5);
        let now = self.now;
        self.wires.extend(self.delayed.extract_if(.., |(due, _)| *due <= now).map(|(_, wire)| wire));
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            for role in [RoleKind::Leader, RoleKind::Replica] {
                let node = &self.nodes[&id];
                let deadline = if role == RoleKind::Leader { node.leader.deadline() } else { node.replica.deadline() };
                let local = Time(self.now.since(node.boot).0);
                if deadline.is_some_and(|at| at <= local) {
                    self.step(id, role, Input::Timer);
                    self.step(id, role, Input::Turn);
                }
            }
        }
        if deliver {
            self.deliver_all();
        }
    }

    fn request(&mut self, node: NodeId, call: Call) {
        let role = if matches!(call, Call::ReplicaRead(_)) { RoleKind::Replica } else { RoleKind::Leader };
        self.submit(node, role, call);
        self.step(node, role, Input::Turn);
    }

    fn node(&mut self, node: NodeId) -> &mut Node {
        self.nodes.get_mut(&node).expect("a node of the group")
    }

    /// The disk completes no writes until it is released.
    fn hold_disk(&mut self, node: NodeId, hold: bool) {
        self.node(node).disk.hold = hold;
        while self.disks() {}
    }

    /// Pages of the ledger's history cannot be read until the disk is released.
    fn hold_history(&mut self, node: NodeId, hold: bool) {
        let before = std::mem::replace(&mut self.node(node).disk.unread, hold.then(Vec::new));
        let me = Address { node, group: GROUP, role: RoleKind::Replica };
        for task in before.into_iter().flatten() {
            self.carry_out(me, Effect::RunTask(task));
        }
    }

    /// Replaces the disk by an empty one.
    fn wipe(&mut self, node: NodeId) {
        let node = self.node(node);
        let incarnation = node.disk.incarnation + 1000;
        let disk = Disk { incarnation, starts: node.disk.starts + 50, ..Disk::default() };
        node.replaced = std::mem::replace(&mut node.disk, disk);
    }

    /// The other nodes notice that the connection to a node breaks, or returns.
    fn link(&mut self, lost: NodeId, up: bool) {
        for id in self.nodes.keys().copied().filter(|id| *id != lost).collect::<Vec<_>>() {
            self.step(id, RoleKind::Leader, Input::Link { node: lost, up });
            self.step(id, RoleKind::Replica, Input::Link { node: lost, up });
        }
    }

    /// Stops a node, and drops the messages to it. Unless `late`, also those that it has sent.
    fn crash(&mut self, node: NodeId, late: bool) {
        self.node(node).up = false;
        self.wires.retain(|(from, to, _)| (late || from.node != node) && to.node != node);
    }

    fn start(&mut self, id: NodeId) {
        let founders = self.founders.clone();
        let first_members = self.first_members.clone();
        let now = self.now;
        let snapshot_every = self.snapshot_every;
        let pipeline = self.pipeline;
        let node = self.node(id);
        (node.leader, node.replica) = boot(id, &founders, first_members, &mut node.disk, snapshot_every, pipeline);
        node.up = true;
        node.boot = now;
        self.step(id, RoleKind::Replica, Input::Turn);
    }

    /// Restarts all nodes, which take a snapshot after this many bytes of entries from then on.
    fn set_snapshots(&mut self, every: u64) {
        self.snapshot_every = every;
        self.restart_all();
    }

    /// Restarts all nodes with these limits.
    pub(super) fn set_pipeline(&mut self, pipeline: PipelineLimits) {
        self.pipeline = pipeline;
        self.restart_all();
    }

    fn restart_all(&mut self) {
        let all: Vec<NodeId> = self.nodes.keys().copied().collect();
        for node in all {
            self.start(node);
        }
    }

    /// Shows the state of all nodes; `dates`: also their clocks.
    fn state(&mut self, dates: bool) {
        let mut lines = Vec::new();
        for (id, node) in &self.nodes {
            let ledger = node.replica.ledger();
            let serving = if node.leader.is_serving() { " serving" } else { "" };
            let up = if node.up { "" } else { " down" };
            let ahead = ledger.date().0 as i64 - (EPOCH + self.now.0) as i64;
            let clocks = match node.leader.status().clocks {
                Some(clocks) if clocks.agree => ", clocks agree",
                Some(_) => ", clocks do not agree",
                None => "",
            };
            let time = ledger.time().0 as f64 / 1e6;
            let date = format!(" time {time:.1} s date {:+.1} s{clocks}", ahead as f64 / 1e6);
            let date = if dates { date } else { String::new() };
            let start = node.disk.records.iter().rev().find_map(|record| match record {
                WalRecord::Snapshot(slot) => Some(*slot),
                _ => None,
            });
            let is_witness = Incarnation(node.disk.incarnation).is_witness();
            let date = if is_witness {
                format!(", a witness with the entries from {}", start.unwrap_or_default())
            } else {
                date
            };
            lines.push(format!(
                "  {id}{up}: promise {} chosen {} applied {} posted {}{serving}{date}",
                node.replica.promise(),
                node.replica.chosen(),
                ledger.applied(),
                ledger.view().totals().posted,
            ));
        }
        for line in &lines {
            self.say(line);
        }
    }

    /// Checks that all nodes agree on the entries in memory, in every scenario.
    fn check_agreement(&self) {
        let mut chosen: BTreeMap<Slot, &Bytes> = BTreeMap::new();
        for node in self.nodes.values().filter(|node| node.up) {
            for slot in (0..node.replica.chosen().0).map(Slot) {
                if let Some(entry) = node.replica.entry(slot) {
                    assert_eq!(*chosen.entry(slot).or_insert(entry), entry, "two values were chosen for {slot}");
                }
            }
        }
    }
}

fn boot(
    node: NodeId,
    all: &[NodeId],
    first_members: Option<Vec<Member>>,
    disk: &mut Disk,
    snapshot_every: u64,
    pipeline: PipelineLimits,
) -> (Leader, Replica) {
    disk.snapshot = None;
    let (recovered, _) = disk.recover();
    let incarnation = Incarnation(disk.incarnation);
    disk.starts += 1;
    let seed = u64::from(node.0) + 100 * disk.starts;
    let promise = recovered.promise;
    let supported_format = if disk.is_upgraded { NEXT } else { FORMAT };
    let ledger = if disk.snapshots.contains_key(&recovered.start) {
        disk.load(recovered.start, seed)
    } else {
        Ledger::with_parts(seed, &genesis(), 16)
    };
    let replica = ReplicaConfig {
        node,
        group: GROUP,
        founders: all.to_vec(),
        has_fixed_founders: first_members.is_some(),
        incarnation,
        genesis: genesis(),
        snapshot_every,
        parts: 16,
        supported_format,
        seed,
    };
    let leader = LeaderConfig {
        node,
        group: GROUP,
        founders: all.to_vec(),
        incarnation,
        heartbeat: Span::from_millis(50),
        leader_timeout: Span::from_millis(250),
        restart_wait: LeaderConfig::restart_wait(Span::from_millis(250)).max(Span::from_millis(disk.start_wait)),
        promise,
        capacity: Capacity::default(),
        supported_format,
        initial_format: FORMAT,
        pipeline,
        first_members,
        seed,
    };
    (Leader::new(leader), Replica::with_ledger(replica, recovered, ledger))
}
