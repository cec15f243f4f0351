//! Multi-Paxos: three replicas, leaders that do not know of each other, crashes, and a network that does not preserve
//! order.
//!
//! A node is the real [`Leader`](drachma_actors::leader::Leader) and [`Replica`](drachma_actors::replica::Replica)
//! with a disk that distinguishes written from synced. Messages of a node to itself are part of its step, as in the
//! shell. The group exists already: n1 leads it, and its first entry is applied everywhere.

mod disk;
mod losses;
mod members;
mod node;
mod show;

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use stateright::{Model, Property};

use drachma_protocol::ids::{Ballot, NodeId};
use drachma_protocol::message::PaxosMessage;

use super::explore::{self, Describe, Sometimes};
use super::network::{Envelope, Network};
use super::shared::{Hashed, Memo, digest};
use super::{Options, Rule, RuleViolation, panic_text};
use losses::LOST_TAILS;
use node::{FOUNDERS, Node, NodeEffect, StepMode};

type Packet = Hashed<Envelope<PaxosMessage>>;

/// How much of each bound has been used.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
struct Usage {
    elections: u8,
    moves: u8,
    crashes: u8,
    doubts: u8,
    duplicates: u8,
    drops: u8,
    timers: u8,
    // Bit sets of the commands submitted and answered.
    submitted: u8,
    answered: u8,
    // A crash has lost something that was written.
    lost: bool,
}

#[derive(Clone, Debug, Hash, PartialEq)]
pub(super) struct State {
    nodes: Vec<Hashed<Node>>,
    /// Whether the removed voters are released, and so deleted.
    is_released: bool,
    network: Network<PaxosMessage>,
    /// The longest log known to be chosen by any node, as digests.
    chosen: Vec<u128>,
    usage: Usage,
    violation: Option<RuleViolation>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Action {
    Deliver(Packet),
    Duplicate(Packet),
    Drop(Packet),
    Sync(usize),
    Crash(usize),
    /// A crash after which the tail of the node's log is found damaged.
    Rot(usize),
    Campaign(usize),
    /// An operator asks the first node to hand over its leadership to the second.
    Move(usize, usize),
    Submit(usize, u64),
    Timer(usize),
    /// Two rounds of heartbeats as one step, in `members`. Their order matters little, and would multiply the states.
    Heartbeats(usize),
}

type StepResult = (Hashed<Node>, Arc<Vec<NodeEffect>>);

pub(super) struct PaxosModel {
    options: Options,
    initial: State,
    memo: Memo<StepResult>,
    recoveries: Memo<bool>,
    elections: Memo<losses::LeaderLogs>,
}

impl PaxosModel {
    pub(super) fn new(options: &Options) -> PaxosModel {
        let are_losses_proven = options.invariants.iter().any(|name| name == LOST_TAILS);
        let mut initial = initial_state(options.doubts.min(options.crashes) > 0, are_losses_proven);
        if options.exchanged > 0 {
            members::propose_exchange(&mut initial, options.exchanged.into(), are_losses_proven);
        }
        PaxosModel {
            options: options.clone(),
            initial,
            memo: Memo::new(),
            recoveries: Memo::new(),
            elections: Memo::new(),
        }
    }

    fn step_mode(&self, usage: &Usage) -> StepMode {
        let crashes = usage.crashes < self.options.crashes;
        let rots = crashes && usage.doubts < self.options.doubts;
        StepMode { sync: !crashes, rots, sends_heartbeats: self.options.timers > 0 && self.options.exchanged == 0 }
    }

    /// Delivers the heartbeats in flight, and the responses to them.
    fn answer_heartbeats(&self, state: &mut State, mode: StepMode) {
        let is_due =
            |packet: &&Packet| matches!(packet.message, PaxosMessage::Heartbeat(_) | PaxosMessage::HeartbeatAck(_));
        loop {
            let Some(packet) = state.network.iter().find(is_due).cloned() else { return };
            state.network.take(&packet);
            let index = index_of(&packet);
            if !self.is_deleted(state, index) {
                let (node, outputs) = self.cached_step(
                    &state.nodes[index],
                    &Action::Deliver(packet.clone()),
                    StepMode { sends_heartbeats: true, ..mode },
                );
                // Acknowledgements that a heartbeat causes repeat earlier ones.
                let is_heartbeat = matches!(packet.message, PaxosMessage::Heartbeat(_));
                let is_repeated = |output: &NodeEffect| match output {
                    NodeEffect::Send(sent) => is_heartbeat && matches!(sent.message, PaxosMessage::Accepted(_)),
                    _ => false,
                };
                state.apply_step(
                    index,
                    &(node, Arc::new(outputs.iter().filter(|output| !is_repeated(output)).cloned().collect())),
                );
            }
        }
    }

    fn cached_step(&self, node: &Hashed<Node>, action: &Action, mode: StepMode) -> StepResult {
        let action_key = match action {
            Action::Deliver(packet) | Action::Duplicate(packet) => (1, packet.digest()),
            Action::Drop(_) => (0, 0),
            Action::Sync(_) => (2, 0),
            Action::Crash(_) => (3, 0),
            Action::Campaign(_) => (4, 0),
            Action::Submit(_, command) => (5, u128::from(*command)),
            Action::Timer(_) => (6, 0),
            Action::Rot(_) => (7, 0),
            Action::Heartbeats(_) => (9, 0),
            Action::Move(_, target) => (8, *target as u128),
        };
        let key = digest(&(node.digest(), action_key, mode.sync, mode.rots, mode.sends_heartbeats));
        self.memo.get(key, || {
            let step = || step(node, action, mode);
            let (node, outputs) = catch_unwind(AssertUnwindSafe(step)).unwrap_or_else(|panic| {
                let text = panic_text(panic.as_ref());
                ((**node).clone(), vec![NodeEffect::Violation(Rule::Assertion, text)])
            });
            (Hashed::new(node), Arc::new(outputs))
        })
    }
}

fn step(node: &Node, action: &Action, mode: StepMode) -> (Node, Vec<NodeEffect>) {
    match action {
        Action::Crash(_) => return node.crash(mode),
        Action::Rot(_) => return node.rot(mode),
        _ => {}
    }
    let mut node = node.clone();
    let outputs = match action {
        Action::Deliver(packet) | Action::Duplicate(packet) => node.deliver(mode, packet),
        Action::Sync(_) => node.sync(mode),
        Action::Campaign(_) => node.campaign(mode),
        Action::Move(_, target) => node.leader_handover(mode, node_at(*target)),
        Action::Submit(_, command) => node.submit(mode, *command),
        Action::Timer(_) => node.timer(mode),
        Action::Heartbeats(_) => node.send_heartbeats(mode),
        Action::Crash(_) | Action::Rot(_) | Action::Drop(_) => Vec::new(),
    };
    (node, outputs)
}

/// A group in which n1 has been elected and its first entry is applied everywhere.
fn initial_state(rots: bool, are_losses_proven: bool) -> State {
    let mode = StepMode { sync: true, rots, sends_heartbeats: false };
    let mut nodes = FOUNDERS.map(|id| Node::new(id, mode, are_losses_proven).0);
    let mut outputs = nodes[0].campaign(mode);
    for round in 0..3 {
        while !outputs.is_empty() {
            for one in std::mem::take(&mut outputs) {
                let NodeEffect::Send(packet) = one else { continue };
                outputs.extend(nodes[index_of(&packet)].deliver(mode, &packet));
            }
        }
        if round < 2 {
            outputs = nodes[0].timer(mode); // Tells the others which entries are chosen.
        }
    }
    let state = State {
        chosen: nodes[0].chosen().iter().map(Hashed::digest).collect(),
        nodes: nodes.map(Hashed::new).into(),
        is_released: false,
        network: Network::new(),
        usage: Usage::default(),
        violation: None,
    };
    let ready = state.nodes.iter().all(|node| node.applied().len() == 1);
    assert!(ready && state.nodes[0].leader.is_serving(), "the group is formed");
    state
}

fn node_at(index: usize) -> NodeId {
    NodeId(index as u16 + 1)
}

fn index_of(packet: &Envelope<PaxosMessage>) -> usize {
    usize::from(packet.to.node.0) - 1
}

impl State {
    fn apply_step(&mut self, index: usize, (node, outputs): &StepResult) {
        let before = std::mem::replace(&mut self.nodes[index], node.clone());
        for one in outputs.iter() {
            match one {
                NodeEffect::Send(packet) => self.network.add(packet.clone()),
                NodeEffect::Committed(command) => self.usage.answered |= 1 << command,
                NodeEffect::Released => self.is_released = true,
                NodeEffect::Violation(rule, text) => self.record_violation(*rule, text.clone()),
            }
        }
        let id = node_at(index);
        let chosen: Vec<u128> = node.chosen().iter().map(Hashed::digest).collect();
        if chosen.iter().zip(&self.chosen).any(|(one, other)| one != other) {
            self.record_violation(
                Rule::Agreement,
                format!("{id} takes something for chosen that contradicts what was chosen"),
            );
        } else if chosen.len() > self.chosen.len() {
            self.chosen = chosen;
        }
        let agree = before.applied().iter().zip(node.applied()).all(|(old, new)| old == new);
        if !agree {
            self.record_violation(Rule::AppliedPrefix, format!("{id} has applied something else before"));
        }
        if let Some((one, other, ballot)) = self.diverging_logs() {
            let one = node_at(one);
            let other = node_at(other);
            self.record_violation(
                Rule::OneLogPerBallot,
                format!("{one} and {other} have different logs under {ballot}"),
            );
        }
    }

    fn record_violation(&mut self, rule: Rule, text: String) {
        self.violation.get_or_insert(RuleViolation { rule, text });
    }

    /// Two nodes whose logs under the same ballot are not prefixes of one log.
    fn diverging_logs(&self) -> Option<(usize, usize, Ballot)> {
        let mut pairs = (0..self.nodes.len()).flat_map(|other| (0..other).map(move |one| (one, other)));
        pairs.find_map(|(one, other)| {
            let a = &self.nodes[one];
            let b = &self.nodes[other];
            let ballot = a.replica.accepted();
            let same = ballot == b.replica.accepted() && ballot != Ballot::default();
            let differ = || a.disk.log().iter().zip(b.disk.log()).any(|(one, other)| one != other);
            (same && differ()).then_some((one, other, ballot))
        })
    }
}

impl Model for PaxosModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![self.initial.clone()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.violation.is_some() {
            return;
        }
        let usage = &state.usage;
        let bounds = &self.options;
        for packet in state.network.iter().filter(|packet| !self.is_deleted(state, index_of(packet))) {
            actions.push(Action::Deliver(packet.clone()));
            if usage.duplicates < bounds.duplicates {
                actions.push(Action::Duplicate(packet.clone()));
            }
            if usage.drops < bounds.drops {
                actions.push(Action::Drop(packet.clone()));
            }
        }
        for (index, node) in state.nodes.iter().enumerate().filter(|(index, _)| !self.is_deleted(state, *index)) {
            if node.disk.is_dirty() {
                actions.push(Action::Sync(index));
            }
            if usage.crashes < bounds.crashes {
                actions.push(Action::Crash(index));
            }
            // Two damaged disks at the same time can lose chosen entries; nothing protects against that.
            let others_sound =
                (0..state.nodes.len()).all(|other| other == index || !state.nodes[other].disk.is_in_doubt());
            if usage.crashes < bounds.crashes && usage.doubts < bounds.doubts && node.disk.can_rot() && others_sound {
                actions.push(Action::Rot(index));
            }
            if usage.elections < bounds.elections && node.leader.ballot().is_none() {
                actions.push(Action::Campaign(index));
            }
            if usage.moves < bounds.moves && node.leader.is_serving() {
                let others = (0..state.nodes.len()).filter(|other| *other != index);
                actions.extend(others.map(|other| Action::Move(index, other)));
            }
            if usage.timers < bounds.timers && bounds.exchanged == 0 {
                actions.push(Action::Timer(index));
            } else if usage.timers < bounds.timers && node.leader.is_serving() {
                actions.push(Action::Heartbeats(index));
            }
            // Only the next command: commands differ in nothing but their number.
            let next = usage.submitted.trailing_ones() as u8;
            if next < bounds.commands && node.leader.is_serving() {
                actions.push(Action::Submit(index, u64::from(next)));
            }
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        let usage = &mut state.usage;
        let index = match &action {
            Action::Deliver(packet) => {
                state.network.take(packet);
                index_of(packet)
            }
            Action::Duplicate(packet) => {
                usage.duplicates += 1;
                index_of(packet)
            }
            Action::Drop(packet) => {
                usage.drops += 1;
                state.network.take(packet);
                return Some(state);
            }
            Action::Sync(index) => *index,
            Action::Crash(index) => {
                usage.crashes += 1;
                usage.lost |= last.nodes[*index].disk.is_dirty();
                *index
            }
            Action::Rot(index) => {
                usage.doubts += 1;
                usage.crashes += 1;
                usage.lost |= last.nodes[*index].disk.is_dirty();
                *index
            }
            Action::Campaign(index) => {
                usage.elections += 1;
                *index
            }
            Action::Move(index, _) => {
                usage.moves += 1;
                *index
            }
            Action::Submit(index, command) => {
                usage.submitted |= 1 << command;
                *index
            }
            Action::Timer(index) | Action::Heartbeats(index) => {
                usage.timers += 1;
                *index
            }
        };
        let mode = self.step_mode(&state.usage);
        let turn = self.cached_step(&last.nodes[index], &action, mode);
        state.apply_step(index, &turn);
        if matches!(action, Action::Heartbeats(_)) {
            // The first round tells what is chosen, and the responses to the second what is applied.
            self.answer_heartbeats(&mut state, mode);
            let again = self.cached_step(&state.nodes[index], &action, mode);
            state.apply_step(index, &again);
            self.answer_heartbeats(&mut state, mode);
        }
        if mode.sync && !self.step_mode(&last.usage).sync {
            // The last crash is over, so the other nodes' writes can be synced at once.
            for other in (0..state.nodes.len()).filter(|other| *other != index) {
                if state.nodes[other].disk.is_dirty() || state.nodes[other].disk.can_rot() {
                    let turn = self.cached_step(&state.nodes[other].clone(), &Action::Sync(other), mode);
                    state.apply_step(other, &turn);
                }
            }
        }
        Some(state)
    }

    fn format_action(&self, action: &Action) -> String {
        self.describe(action)
    }

    fn properties(&self) -> Vec<Property<PaxosModel>> {
        let mut always = vec![
            Property::always("agreement", |_, state: &State| !violates(state, Rule::Agreement)),
            Property::always("the applied prefix never changes", |_, state: &State| {
                !violates(state, Rule::AppliedPrefix)
            }),
            Property::always("durable before said", |_, state: &State| !violates(state, Rule::DurableBeforeSent)),
            Property::always("one log per ballot", |_, state: &State| !violates(state, Rule::OneLogPerBallot)),
            Property::always("the roles' assertions hold", |_, state: &State| !violates(state, Rule::Assertion)),
        ];
        if self.options.invariants.iter().any(|name| name == LOG_MATCHING) {
            always.push(Property::always(LOG_MATCHING, log_matching));
        }
        if self.options.invariants.iter().any(|name| name == LOST_TAILS) {
            always.push(Property::always(LOST_TAILS, losses::holds));
        }
        if self.options.exchanged > 0 {
            always.push(Property::always(members::RECOVERS, members::recovers));
        }
        explore::properties(self, always)
    }
}

/// What should happen, and the bounds that it needs.
fn sometimes(bounds: &Options) -> Vec<Sometimes<PaxosModel>> {
    let Options { elections, moves, crashes, doubts, commands, .. } = *bounds;
    let election = |one: Sometimes<PaxosModel>| one.needs("--elections 1", elections + moves > 0);
    // A new leader writes its first entry, so an election can replace a command where something just has to be written.
    let write = |one: Sometimes<PaxosModel>| one.needs("--commands 1", commands + elections + moves > 0);
    let crash = |one: Sometimes<PaxosModel>| write(one.needs("--crashes 1", crashes > 0));
    vec![
        Sometimes::new("a command is answered", |_, state: &State| state.usage.answered != 0)
            .needs("--commands 1", commands > 0),
        election(Sometimes::new("a second leader serves", second_serves)),
        election(Sometimes::new("two leaders serve at once", |_, state: &State| {
            state.nodes.iter().filter(|node| node.leader.is_serving()).count() > 1
        })),
        // A leader that hands over its leadership has no unchosen entries left.
        Sometimes::new("a value accepted under an old ballot is adopted", adopts)
            .needs("--elections 1", elections > 0)
            .needs("--commands 1", commands > 0 || elections > 1),
        crash(Sometimes::new("a crash comes between a write and its sync", |_, state: &State| state.usage.lost)),
        crash(Sometimes::new("something is chosen before the leader's own disk has it", chosen_before_leader_sync)),
        crash(Sometimes::new("a log in doubt is synchronised", |_, state: &State| {
            state.usage.doubts > 0 && state.nodes.iter().all(|node| !node.disk.is_in_doubt())
        }))
        .needs("--doubt 1", doubts > 0),
    ]
}

/// The extra invariants of this model.
pub(super) const INVARIANTS: &[&str] = &[LOG_MATCHING, LOST_TAILS];
const LOG_MATCHING: &str = "log-matching";

fn violates(state: &State, rule: Rule) -> bool {
    state.violation.as_ref().is_some_and(|broken| broken.rule == rule)
}

fn second_serves(model: &PaxosModel, state: &State) -> bool {
    let first = model.initial.nodes[0].leader.ballot();
    state.nodes.iter().any(|node| node.leader.is_serving() && node.leader.ballot() != first)
}

/// A leader knows that an entry is chosen which its own disk has not synced: two followers were faster.
fn chosen_before_leader_sync(_: &PaxosModel, state: &State) -> bool {
    let mut leading = state.nodes.iter().filter(|node| node.leader.ballot() == Some(node.replica.accepted()));
    leading.any(|node| node.chosen().len() as u64 > node.disk.synced_len())
}

/// A leader's log has an entry of an older ballot that no node knows to be chosen.
fn adopts(model: &PaxosModel, state: &State) -> bool {
    let first = model.initial.nodes[0].leader.ballot();
    state.nodes.iter().any(|node| {
        let leads = node.leader.ballot() == Some(node.replica.accepted()) && node.leader.ballot() != first;
        // What it adopted lies before its own first entry, the last one of a log that was just synchronised.
        leads && !node.leader.is_serving() && node.disk.log().len() > state.chosen.len() + 1
    })
}

/// Every entry in flight under a ballot equals the entry in that slot of every log of that ballot.
fn log_matching(_: &PaxosModel, state: &State) -> bool {
    let agrees = |ballot: Ballot, slot: u64, entry: &bytes::Bytes| {
        state
            .nodes
            .iter()
            .filter(|node| node.replica.accepted() == ballot)
            .all(|node| node.disk.log().get(slot as usize).is_none_or(|own| **own == *entry))
    };
    state.network.iter().all(|packet| match &packet.message {
        PaxosMessage::Accept(accept) => agrees(accept.ballot, accept.slot.0, &accept.entry),
        PaxosMessage::Synchronise(sync) => {
            let slots = sync.start.0..;
            slots.zip(&sync.entries).all(|(slot, entry)| agrees(sync.ballot, slot, entry))
        }
        _ => true,
    })
}

impl fmt::Display for Usage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Usage { elections, moves, crashes, timers, .. } = self;
        write!(f, "{elections} elections, {moves} leader handovers, {crashes} crashes, {timers} timers")
    }
}
