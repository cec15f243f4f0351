//! A node of the model: the real leader and replica, run in the same way as by the shell.

use std::collections::VecDeque;

use drachma_actors::leader::{Leader, LeaderConfig, PipelineLimits};
use drachma_actors::replica::{Replica, ReplicaConfig};
use drachma_actors::role::{Effect, Effects, Input, Message, Role};
use drachma_ledger::{Genesis, LedgerLimits};
use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::{AccountId, Ballot, Epoch, GroupId, Incarnation, NodeId, Origin, Slot, TransferId};
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::client::{Call, Request, Response};
use drachma_protocol::message::command::{ClientCommand, CommandKind};
use drachma_protocol::message::members::MembersCall;
use drachma_protocol::message::operator::{LeaderHandoverCall, OperatorCall};
use drachma_protocol::message::paxos::PreVoteReply;
use drachma_protocol::model::{Grant, Transfer};
use drachma_protocol::placement::layout::{AccountRange, Layout};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::time::{Span, Time};
use drachma_protocol::wire::codec::to_vec;

use super::disk::{Disk, Entry};
use crate::model::Rule;
use crate::model::network::Envelope;
use crate::model::shared::Hashed;

pub(super) const GROUP: GroupId = GroupId(1);
pub(super) const FOUNDERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

#[derive(Clone)]
pub(super) enum NodeEffect {
    Send(Hashed<Envelope<PaxosMessage>>),
    /// The response to a command: it is committed.
    Committed(u64),
    /// Members on its disk that no longer name the removed voters.
    Released,
    Violation(Rule, String),
}

#[derive(Clone, Debug)]
pub(super) struct Node {
    id: NodeId,
    pub(super) leader: Leader,
    pub(super) replica: Replica,
    pub(super) disk: Disk,
    // Its own clock, which only advances when a timer fires.
    now: Time,
    starts: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct StepMode {
    /// Writes are synced at once: there are no more crashes.
    pub(super) sync: bool,
    /// A synced record may still be damaged.
    pub(super) rots: bool,
    /// Heartbeats and pre-votes are sent.
    pub(super) sends_heartbeats: bool,
}

/// One step of a node in progress, with the inputs that its roles have yet to process.
struct Run<'a> {
    node: &'a mut Node,
    mode: StepMode,
    is_campaigning: bool,
    inputs: VecDeque<(RoleKind, Input)>,
    again: bool,
    outputs: Vec<NodeEffect>,
}

fn genesis() -> Genesis {
    let all = AccountRange { first: AccountId(1), last: AccountId(2) };
    let map = ShardMap::new(Layout::Range(vec![all]), vec![GROUP]);
    Genesis {
        group: GROUP,
        map,
        accounts: 2,
        initial_balance: 1000,
        limits: LedgerLimits::default(),
        ancestors: Vec::new(),
    }
}

/// A client's command: transfers that differ only in their number.
fn request(command: u64) -> Request {
    let transfer = Transfer {
        id: TransferId(u128::from(command) + 1),
        debit: AccountId(1),
        credit: AccountId(2),
        amount: 1,
        ledger: 1,
        code: 1,
        ..Transfer::default()
    };
    let command = ClientCommand {
        kind: CommandKind::Transfers,
        deadline: Span::from_millis(60_000),
        epoch: Epoch(1),
        count: 1,
        body: to_vec(&vec![transfer]).into(),
    };
    Request { group: GROUP, call: Call::Command(command) }
}

impl Node {
    /// A node that has never run.
    pub(super) fn new(id: NodeId, mode: StepMode, are_losses_proven: bool) -> (Node, Vec<NodeEffect>) {
        Node::start(id, Disk::new(are_losses_proven), 0, mode)
    }

    fn start(id: NodeId, disk: Disk, starts: u64, mode: StepMode) -> (Node, Vec<NodeEffect>) {
        let recovered = disk.recovered();
        let incarnation = Incarnation(u128::from(id.0));
        let seed = u64::from(id.0) + 100 * (starts + 1);
        let leader = Leader::new(LeaderConfig {
            node: id,
            group: GROUP,
            founders: FOUNDERS.to_vec(),
            incarnation,
            heartbeat: Span::from_millis(50),
            leader_timeout: Span::from_millis(250),
            restart_wait: Span(0), // Waiting only leaves out some orders of messages.
            promise: recovered.promise,
            capacity: drachma_protocol::message::command::Capacity::default(),
            seed,
            supported_format: FORMAT,
            initial_format: FORMAT,
            pipeline: PipelineLimits::default(),
            first_members: None,
        });
        let group = GROUP;
        let nodes = FOUNDERS.to_vec();
        // Every state has its own copy, so it is kept small.
        let snapshot_every = u64::MAX;
        let parts = 1;
        let config = ReplicaConfig {
            node: id,
            group,
            founders: nodes,
            has_fixed_founders: false,
            incarnation,
            genesis: genesis(),
            snapshot_every,
            parts,
            seed,
            supported_format: FORMAT,
        };
        let replica = Replica::new(config, recovered);
        let mut node = Node { id, leader, replica, disk, now: Time(0), starts };
        let outputs = node.run(mode, false, VecDeque::from([(RoleKind::Replica, Input::Turn)]));
        (node, outputs)
    }

    /// The process restarts from the durable state.
    pub(super) fn crash(&self, mode: StepMode) -> (Node, Vec<NodeEffect>) {
        let mut disk = self.disk.clone();
        disk.crash(mode.rots);
        Node::start(self.id, disk, self.starts + 1, mode)
    }

    /// The same, but the tail of its log is found damaged.
    pub(super) fn rot(&self, mode: StepMode) -> (Node, Vec<NodeEffect>) {
        let mut disk = self.disk.clone();
        disk.rot();
        Node::start(self.id, disk, self.starts + 1, mode)
    }

    /// Its next process after a crash, and after each proven loss.
    pub(super) fn possible_restarts(&self, mode: StepMode) -> Vec<Node> {
        let losses = self.disk.losses().map(|disk| Node::start(self.id, disk, self.starts + 1, mode).0);
        losses.chain([self.crash(mode).0]).collect()
    }

    pub(super) fn deliver(&mut self, mode: StepMode, envelope: &Envelope<PaxosMessage>) -> Vec<NodeEffect> {
        let message = Message::Paxos(envelope.message.clone());
        let input = Input::Message { from: envelope.from, message };
        self.run(mode, false, VecDeque::from([(envelope.to.role, input)]))
    }

    /// The disk syncs all writes.
    pub(super) fn sync(&mut self, mode: StepMode) -> Vec<NodeEffect> {
        match self.disk.sync(mode.rots) {
            Ok(None) => Vec::new(),
            Ok(Some(token)) => self.run(mode, false, VecDeque::from([(RoleKind::Replica, Input::Persisted(token))])),
            Err(text) => vec![NodeEffect::Violation(Rule::Assertion, text)],
        }
    }

    pub(super) fn submit(&mut self, mode: StepMode, command: u64) -> Vec<NodeEffect> {
        let origin = Origin { connection: 1, correlation: command };
        let input = Input::Request { origin, request: request(command), by: Grant::UNRESTRICTED };
        self.run(mode, false, VecDeque::from([(RoleKind::Leader, input)]))
    }

    /// An operator asks it to hand over its leadership.
    pub(super) fn leader_handover(&mut self, mode: StepMode, target: NodeId) -> Vec<NodeEffect> {
        let origin = Origin { connection: 2, correlation: 0 };
        let call = Call::Operator(OperatorCall::LeaderHandover(LeaderHandoverCall { target: Some(target) }));
        let input = Input::Request { origin, request: Request { group: GROUP, call }, by: Grant::UNRESTRICTED };
        self.run(mode, false, VecDeque::from([(RoleKind::Leader, input)]))
    }

    /// An operator orders a change of the members.
    pub(super) fn change_members(&mut self, mode: StepMode, call: MembersCall) -> Vec<NodeEffect> {
        let request = Request { group: GROUP, call: Call::Operator(OperatorCall::ChangeMembers(call)) };
        let input =
            Input::Request { origin: Origin { connection: 2, correlation: 0 }, request, by: Grant::UNRESTRICTED };
        self.run(mode, false, VecDeque::from([(RoleKind::Leader, input)]))
    }

    /// Its clock advances until it has sent a round of heartbeats, or no longer serves.
    pub(super) fn send_heartbeats(&mut self, mode: StepMode) -> Vec<NodeEffect> {
        let is_heartbeat = |output: &NodeEffect| match output {
            NodeEffect::Send(packet) => matches!(packet.message, PaxosMessage::Heartbeat(_)),
            _ => false,
        };
        let mut outputs = Vec::new();
        while self.leader.is_serving() && !outputs.iter().any(is_heartbeat) {
            outputs.extend(self.timer(StepMode { sends_heartbeats: true, ..mode }));
        }
        outputs
    }

    /// Identifies what a restart would find.
    pub(super) fn durable(&self) -> u128 {
        self.disk.durable_digest()
    }

    /// It starts an election: it has lost its leader, and so have all nodes that it asks.
    pub(super) fn campaign(&mut self, mode: StepMode) -> Vec<NodeEffect> {
        self.now = self.leader.deadline().map_or(self.now, |at| at.max(self.now));
        self.run(mode, true, VecDeque::from([(RoleKind::Leader, Input::Timer)]))
    }

    /// Its clock reaches the next deadline.
    pub(super) fn timer(&mut self, mode: StepMode) -> Vec<NodeEffect> {
        let deadlines = [self.leader.deadline(), self.replica.deadline()];
        let Some(at) = deadlines.into_iter().flatten().min() else { return Vec::new() };
        self.now = self.now.max(at);
        let due = [(RoleKind::Replica, deadlines[1]), (RoleKind::Leader, deadlines[0])];
        let due = due.into_iter().filter(|(_, deadline)| deadline.is_some_and(|at| at <= self.now));
        let inputs = due.map(|(role, _)| (role, Input::Timer)).collect();
        self.run(mode, false, inputs)
    }

    /// The entries that it knows to be chosen.
    pub(super) fn chosen(&self) -> &[Entry] {
        let log = self.disk.log();
        &log[..(self.replica.chosen().0 as usize).min(log.len())]
    }

    pub(super) fn applied(&self) -> &[Entry] {
        let log = self.disk.log();
        &log[..(self.replica.ledger().applied().0 as usize).min(log.len())]
    }

    fn run(&mut self, mode: StepMode, is_campaigning: bool, inputs: VecDeque<(RoleKind, Input)>) -> Vec<NodeEffect> {
        let mut run = Run { node: self, mode, is_campaigning, inputs, again: false, outputs: Vec::new() };
        run.until_rest();
        let outputs = run.outputs;
        let log = self.disk.log();
        for (slot, written) in (0..).map(Slot).zip(log) {
            let own = self.replica.entry(slot);
            assert!(own.is_none_or(|own| *own == **written), "the memory matches what was written");
        }
        outputs
    }
}

impl Run<'_> {
    /// Processes the inputs, then runs the roles until none has anything left to do.
    fn until_rest(&mut self) {
        loop {
            while let Some((role, input)) = self.inputs.pop_front() {
                self.step(role, input);
            }
            self.again = false;
            self.step(RoleKind::Replica, Input::Turn);
            self.step(RoleKind::Leader, Input::Turn);
            if !self.inputs.is_empty() || self.again {
                continue;
            }
            if !self.mode.sync || !self.node.disk.is_dirty() {
                return;
            }
            match self.node.disk.sync(self.mode.rots) {
                Ok(Some(token)) => self.inputs.push_back((RoleKind::Replica, Input::Persisted(token))),
                Ok(None) => return,
                Err(text) => return self.outputs.push(NodeEffect::Violation(Rule::Assertion, text)),
            }
        }
    }

    fn step(&mut self, role: RoleKind, input: Input) {
        let me = Address { node: self.node.id, group: GROUP, role };
        let mut effects = Effects::new(me);
        match role {
            RoleKind::Leader => self.node.leader.step(self.node.now, input, &mut effects),
            RoleKind::Replica => self.node.replica.step(self.node.now, input, &mut effects),
            RoleKind::Coordinator | RoleKind::Participant | RoleKind::Mover | RoleKind::Placer => return,
        }
        while let Some(effect) = effects.pop() {
            self.execute(me, effect);
        }
    }

    fn execute(&mut self, me: Address, effect: Effect) {
        match effect {
            Effect::Send { to, message } => self.send(me, to, message),
            Effect::Persist { token, records } => self.node.disk.write(token, records),
            Effect::Fetch { from, until, .. } => {
                let log = self.node.disk.log();
                let range = from.0 as usize..(until.0 as usize).min(log.len());
                let entries = log.get(range).unwrap_or_default().iter().map(|entry| (**entry).clone()).collect();
                self.inputs.push_back((me.role, Input::Fetched { start: from, entries }));
            }
            Effect::Reply { to, response: Response::Transfers(done) } if done.items.is_empty() => {
                self.outputs.push(NodeEffect::Committed(to.correlation));
            }
            Effect::Snapshot(_) | Effect::ReadSnapshot { .. } | Effect::RunTask(_) => {
                unreachable!("a model's log is short")
            }
            Effect::Reply { .. }
            | Effect::Trace(_)
            | Effect::Owners(_)
            | Effect::AccountLocations(_)
            | Effect::Access(_) => {}
            Effect::Group(fact) if fact.voters != FOUNDERS && fact.retired.is_empty() => {
                self.outputs.push(NodeEffect::Released)
            }
            Effect::Group(_) => {}
            Effect::Continue => self.again = true,
        }
    }

    fn send(&mut self, from: Address, to: Address, message: Message) {
        if let Message::Paxos(message) = &message
            && let Err(text) = self.check_durable(message)
        {
            self.outputs.push(NodeEffect::Violation(Rule::DurableBeforeSent, text));
        }
        match message {
            message if to.node == self.node.id => {
                self.inputs.push_back((to.role, Input::Message { from, message }));
            }
            Message::Paxos(PaxosMessage::PreVoteRequest(check)) if self.is_campaigning => {
                // The node asked has lost the leader, too; it may know of no higher ballot.
                let reply = PreVoteReply { round: check.round, lost: true, ballot: Ballot::default() };
                let message = Message::Paxos(PaxosMessage::PreVoteReply(reply));
                self.inputs.push_back((RoleKind::Leader, Input::Message { from: to, message }));
            }
            Message::Paxos(
                PaxosMessage::Heartbeat(_)
                | PaxosMessage::HeartbeatAck(_)
                | PaxosMessage::PreVoteRequest(_)
                | PaxosMessage::PreVoteReply(_),
            ) if !self.mode.sends_heartbeats => {}
            Message::Paxos(message) => self.outputs.push(NodeEffect::Send(Hashed::new(Envelope { from, to, message }))),
            Message::Txn(_) | Message::Local(_) => {}
        }
    }

    /// Whether everything that a message promises is on this node's disk.
    fn check_durable(&self, message: &PaxosMessage) -> Result<(), String> {
        let disk = &self.node.disk;
        let found = disk.recovered();
        let id = self.node.id;
        let length = disk.synced_len();
        match message {
            PaxosMessage::Promise(promise) => {
                let promise = promise.get();
                if found.promise < promise.ballot || found.accepted < promise.accepted {
                    let claimed = promise.ballot;
                    let has = found.promise;
                    return Err(format!("{id} promises {claimed}, and its disk has the promise of {has}"));
                }
            }
            PaxosMessage::Accepted(accepted) => {
                let accepted = accepted.get();
                let covered = found.accepted == accepted.ballot && length >= accepted.length.0;
                if !covered && found.accepted <= accepted.ballot {
                    let claimed = accepted.length;
                    let ballot = accepted.ballot;
                    let has = found.accepted;
                    return Err(format!(
                        "{id} has accepted {claimed} entries under {ballot}, and its disk has {length} under {has}"
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
