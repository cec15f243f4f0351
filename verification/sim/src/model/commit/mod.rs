//! Two-phase commit: two groups, leaders that fail, and a network that does not preserve order.
//!
//! A node is the real [`Coordinator`](drachma_actors::coordinator::Coordinator) and
//! [`Participant`](drachma_actors::participant::Participant), a group the real [`Ledger`](drachma_ledger::Ledger).
//! The log between them is idealised, since the other model checks it: proposals of a leader are chosen in their order
//! or lost when the leader fails, and its successor's first entry comes before any other proposal of the successor. A
//! deposed leader may continue until it learns of its successor.
//!
//! The model `move` is the same with a shard that moves: see [`moves`]. The model `bundles` has a third group, and
//! general transactions: see [`bundles`]. In the model `waiting`, transactions conflict: see [`waiting`].

pub(super) mod bundles;
mod group;
mod moves;
mod node;
mod show;
#[cfg(test)]
mod tests;
mod waiting;

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use stateright::{Model, Property};

use drachma_ledger::output::TxnOutput;
use drachma_protocol::ids::{Attempt, BundleId, TxnId};
use drachma_protocol::message::TxnMessage;
use drachma_protocol::message::bundle::BundleEnd;
use drachma_protocol::message::command::{Command, EntryContent};
use drachma_protocol::message::moves::MoveOrder;
use drachma_protocol::message::txn::{Vote, VoteKind};
use drachma_protocol::model::{Outcome, Reason};
use drachma_protocol::time::{LogTime, Moment, Time};

use super::explore::{self, Sometimes};
use super::network::{Envelope, Network};
use super::shared::{Hashed, Memo, digest};
use super::{ModelName, Options, Rule, RuleViolation, panic_text};
use group::{EntryResults, ModelLedger, ballot};
use moves::{ActiveExport, PermanentFacts};
use node::{Answer, GROUPS, Node, NodeEffect, NodeInput, Setup, cancel, closing, create_account};

type Packet = Hashed<Envelope<TxnMessage>>;
type StepResult = (Hashed<Node>, Arc<Vec<NodeEffect>>, Option<String>);
type ApplyResult = (Hashed<ModelLedger>, Arc<EntryResults>, Option<String>);

/// The most timers that may fire until all transactions have ended.
const MAX_TIMER_ROUNDS: usize = 100;

#[derive(Clone, Debug, Hash, PartialEq)]
struct Group {
    applied: Hashed<ModelLedger>,
    leader: usize,
    /// A deposed leader that does not know it yet.
    deposed: Option<usize>,
    round: u64,
    /// A log time, and the time of the leader's clock that it belongs to.
    clock: (LogTime, Time),
    pending: Vec<Hashed<Vec<Command>>>,
    /// Every yes vote that an applied entry has produced here. Kept only for the invariant about it.
    voted: BTreeSet<(TxnId, Attempt)>,
    /// What the replica of its leader reads of a shard that leaves.
    copying: Option<Hashed<ActiveExport>>,
}

/// A client with its transfer or transaction.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
struct Client {
    sends: u8,
    /// The node that must answer it.
    waits_for: Option<usize>,
    answer: Option<Answer>,
    /// If shards move: the groups that it has asked.
    asked: [bool; 2],
    /// It has got two different final responses.
    has_conflicting_answers: bool,
}

/// How much of each bound has been used, and earlier events that the properties look for.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
struct Usage {
    failures: u8,
    crashes: u8,
    duplicates: u8,
    drops: u8,
    timers: u8,
    orders: u8,
    /// The other group's epoch that each node has heard of.
    heard: [u8; 4],
    /// The late account exists.
    created: bool,
    /// The locked account is free.
    unlocked: bool,
    cancels: u8,
    /// The third group is lost.
    lost: bool,
    /// The groups that have applied a step batch.
    batched: [bool; 3],
    /// A prepare or a decision has overtaken an earlier one of its transaction.
    overtaken: bool,
}

/// Events of the step that led to a state, for the `Sometimes` properties. The next step forgets them, because each one
/// that is kept can double the number of later states.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
struct LastStep {
    vote_repeated: bool,
    /// A group lost its leader while it held something for the other one.
    failed_over_in_doubt: bool,
    /// An outcome followed the response that had left it out.
    answered_late: bool,
}

#[derive(Clone, Debug, Hash, PartialEq)]
pub(super) struct State {
    groups: Vec<Group>,
    nodes: Vec<Hashed<Node>>,
    network: Network<TxnMessage>,
    clients: Vec<Client>,
    usage: Usage,
    last_step: LastStep,
    facts: PermanentFacts,
    violation: Option<RuleViolation>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Action {
    Deliver(Packet),
    Duplicate(Packet),
    Drop(Packet),
    /// The first proposal in the queue is chosen and applied.
    Choose(usize),
    /// The leader fails, and this many proposals in the queue are adopted. It crashes, or continues without knowing.
    Fail {
        group: usize,
        adopted: usize,
        crash: bool,
    },
    /// A deposed leader learns of its successor.
    Learn(usize),
    Submit(u8),
    /// The home gets a copy of the request with the transactions, whether that is answered or not.
    Repeat,
    /// The third group is lost for good.
    Lose,
    Timer(usize),
    /// Log time advances, and transactions waiting in the group expire.
    Expire(usize),
    /// A client sends its transfer to a group, whether that has the shard or not.
    SubmitTo(u8, usize),
    /// An operator gives an order to the leader of a group.
    Order(usize, MoveOrder),
    /// A node gets the other group's announcement of its moves.
    Hear(usize),
    /// The replica of a group's leader makes the piece that was requested.
    Export(usize),
    /// The leader of a group proposes to cancel the id of the first transfer.
    Cancel(usize),
    /// The second group applies an entry that creates the late account.
    CreateAccount,
    /// The second group applies the abort of the attempt that locks an account.
    Unlock,
}

pub(super) struct CommitModel {
    options: Options,
    setup: Setup,
    initial: State,
    step_cache: Memo<StepResult>,
    apply_cache: Memo<ApplyResult>,
    piece_cache: Memo<moves::PieceResult>,
}

impl CommitModel {
    pub(super) fn new(name: ModelName, options: &Options) -> CommitModel {
        let commands = options.commands;
        let moves = name == ModelName::Move;
        let general = name == ModelName::Bundles;
        let setup = Setup {
            commands,
            funded: match (general, options.late_account) {
                (true, _) => 6,
                (false, true) => 2,
                (false, false) => 4,
            },
            bundles: options.bundles || general,
            end_at_once: options.end_at_once,
            moves,
            across: options.across || !moves,
            general,
            payments: general && options.bundles,
            conflicts: name == ModelName::Waiting,
            timestamps: options.invariants.iter().any(|name| name == bundles::DECISIONS_FOLLOW_VOTES),
        };
        let group = |index: usize| Group {
            applied: Hashed::new(ModelLedger::new(index, setup)),
            leader: 2 * index,
            deposed: None,
            round: 0,
            clock: (LogTime(0), Time(0)),
            pending: Vec::new(),
            voted: BTreeSet::new(),
            copying: None,
        };
        let empty = State {
            groups: (0..setup.groups()).map(group).collect(),
            nodes: (0..2 * setup.groups()).map(|index| Hashed::new(Node::new(index, setup))).collect(),
            network: Network::new(),
            clients: vec![Client::default(); usize::from(commands)],
            usage: Usage::default(),
            last_step: LastStep::default(),
            facts: PermanentFacts::default(),
            violation: None,
        };
        let mut model = CommitModel {
            options: options.clone(),
            setup,
            initial: empty.clone(),
            step_cache: Memo::new(),
            apply_cache: Memo::new(),
            piece_cache: Memo::new(),
        };
        model.initial = empty;
        for group in 0..setup.groups() {
            let mut state = model.initial.clone();
            model.elect(&mut state, group, 2 * group);
            model.initial = state;
        }
        if options.locked_account {
            let mut state = model.initial.clone();
            let [prepare, _] = closing(setup);
            model.apply_ahead(&mut state, vec![prepare]);
            assert!(!state.groups[1].applied.ledger.view().in_doubt().is_empty(), "the attempt holds the account");
            // Its vote would only add states.
            state.network = Network::new();
            model.initial = state;
        }
        model
    }

    /// Runs a node on an input, and carries out the effects.
    fn step_node(&self, state: &mut State, index: usize, input: &NodeInput) {
        let node = &state.nodes[index];
        let input_digest = match input {
            NodeInput::Packet(packet) => packet.digest(),
            other => digest(other),
        };
        let (node, effects, panic) = self.step_cache.get(digest(&(node.digest(), input_digest)), || {
            let step = || {
                let mut next = (**node).clone();
                let effects = next.handle(input);
                (next, effects)
            };
            match catch_unwind(AssertUnwindSafe(step)) {
                Ok((next, effects)) => (Hashed::new(next), Arc::new(effects), None),
                Err(panic) => (node.clone(), Arc::default(), Some(panic_text(panic.as_ref()))),
            }
        });
        state.nodes[index] = node;
        if let Some(text) = panic {
            state.record_violation(text);
        }
        let living = state.live_groups();
        let group = &mut state.groups[index / 2];
        for effect in effects.iter() {
            match effect {
                NodeEffect::Send(packet) if index_of(packet) / 2 >= living => {}
                NodeEffect::Send(packet) => state.network.add(packet.clone()),
                NodeEffect::Propose(commands) if group.leader == index => group.pending.push(commands.clone()),
                NodeEffect::Pull(pull) if group.leader == index => group.pull(*pull),
                NodeEffect::Propose(_) | NodeEffect::Pull(_) => {} // Its leader role no longer leads.
                NodeEffect::Answer(number, answer) => state.clients[usize::from(*number)].on_response(*answer),
                NodeEffect::Late(number, answer) => {
                    state.last_step.answered_late |= answer.is_some();
                    state.clients[usize::from(*number)].on_response(*answer);
                }
            }
        }
    }

    /// Chooses and applies an entry; returns its results.
    fn apply(&self, state: &mut State, index: usize, time: LogTime, content: EntryContent) -> Arc<EntryResults> {
        let ledger = &state.groups[index].applied;
        let key = digest(&(ledger.digest(), time, &content));
        let (ledger, results, panic) = self.apply_cache.get(key, || {
            let step = || ledger.apply(time, content.clone(), self.setup);
            match catch_unwind(AssertUnwindSafe(step)) {
                Ok((next, results)) => (Hashed::new(next), Arc::new(results), None),
                Err(panic) => (ledger.clone(), Arc::default(), Some(panic_text(panic.as_ref()))),
            }
        });
        if let EntryContent::Commands(commands) = &content {
            state.usage.batched[index] |= commands.iter().any(|command| matches!(command, Command::StepBatch(_)));
        }
        let group = &mut state.groups[index];
        group.applied = ledger;
        if self.keeps_votes() {
            group.keep_votes(&results.events);
        }
        if self.setup.moves {
            state.note_facts(index);
        }
        if let Some(text) = panic {
            state.record_violation(text);
        }
        results
    }

    /// A node is elected, and its first entry applied.
    fn elect(&self, state: &mut State, index: usize, leader: usize) {
        let group = &mut state.groups[index];
        group.round += 1;
        group.leader = leader;
        group.copying = None;
        let content = group.applied.start(index, ballot(group.round, leader));
        self.apply(state, index, LogTime(0), content);
        let group = &mut state.groups[index];
        group.clock = (group.applied.ledger.time(), state.nodes[leader].now);
        let serve = Box::new(group.applied.serve());
        self.step_node(state, leader, &NodeInput::Serve(serve));
    }

    fn choose(&self, state: &mut State, index: usize) {
        let commands = state.groups[index].pending.remove(0);
        let time = state.log_time(index);
        let epoch = state.groups[index].applied.ledger.view().map().epoch;
        let results = self.apply(state, index, time, EntryContent::Commands((*commands).clone()));
        let Group { applied: books, leader, .. } = state.groups[index].clone();
        if books.ledger.view().map().epoch != epoch {
            self.step_node(state, leader, &NodeInput::Owners(books.ledger.view().map().moved()));
        }
        if let [Command::Client(sent)] = commands.as_slice()
            && let Some(number) =
                (0..self.setup.commands).find(|number| node::submit(sent.command.kind, *number) == sent.command)
        {
            state.clients[usize::from(number)].on_response(results.answer);
        }
        if let [Command::Cancel(_)] = commands.as_slice() {
            state.clients[0].record_answer(results.answer);
        }
        self.notify_leader(state, index, &results.events);
    }

    /// The second group applies an entry before those that its leader has proposed.
    fn apply_ahead(&self, state: &mut State, commands: Vec<Command>) {
        state.groups[1].pending.insert(0, Hashed::new(commands));
        self.choose(state, 1);
    }

    fn notify_leader(&self, state: &mut State, index: usize, events: &[TxnOutput]) {
        if !events.is_empty() {
            let leader = state.groups[index].leader;
            self.step_node(state, leader, &NodeInput::Events(events.to_vec()));
        }
    }

    fn fail_over(&self, state: &mut State, index: usize, adopted: usize, crash: bool) {
        let old = state.groups[index].leader;
        let pending = std::mem::take(&mut state.groups[index].pending);
        for commands in pending.into_iter().take(adopted) {
            let time = state.log_time(index);
            self.apply(state, index, time, EntryContent::Commands((*commands).clone()));
        }
        if crash {
            state.nodes[old] = Hashed::new(state.nodes[old].restarted());
            for client in state.clients.iter_mut().filter(|client| client.waits_for == Some(old)) {
                client.waits_for = None;
            }
        }
        state.groups[index].deposed = (!crash).then_some(old);
        let mut sides = state.groups[index].applied.sides.iter().enumerate();
        state.last_step.failed_over_in_doubt = sides.any(|(number, side)| side.is_held && self.home(number) != index);
        // The group's other node takes over.
        self.elect(state, index, old ^ 1);
    }

    /// The group that coordinates a transfer or transaction.
    fn home(&self, number: usize) -> usize {
        self.setup.participants(number)[0]
    }

    /// The leader of its home gets the request with this number.
    fn submit(&self, state: &mut State, number: u8) {
        let leader = state.groups[self.home(number.into())].leader;
        for number in self.setup.request(number) {
            let client = &mut state.clients[usize::from(number)];
            client.sends += 1;
            client.waits_for = Some(leader);
        }
        self.step_node(state, leader, &NodeInput::Request(number));
    }

    /// The requests that clients may send, each by its first number.
    fn requests(&self, state: &State) -> Vec<u8> {
        let is_open = |number: &u8| {
            let client = &state.clients[usize::from(*number)];
            let home = self.home(usize::from(*number));
            client.answer.is_none()
                && client.sends <= self.options.retries
                && client.waits_for != Some(state.groups[home].leader)
        };
        let open = (0..self.setup.commands).filter(is_open);
        let mut requests: Vec<_> = open.map(|number| self.setup.request(number).start).collect();
        requests.dedup();
        requests
    }

    fn notify_deposed(&self, state: &mut State, index: usize) {
        let group = &mut state.groups[index];
        let leader = node::node_id(group.leader);
        if let Some(old) = group.deposed.take() {
            self.step_node(state, old, &NodeInput::Follow(leader));
        }
    }

    fn expire(&self, state: &mut State, index: usize) {
        let time = state.groups[index].applied.ledger.view().next_expiry().unwrap_or_default();
        let results = self.apply(state, index, time, EntryContent::Commands(Vec::new()));
        self.notify_leader(state, index, &results.events);
    }

    /// Delivers, chooses and learns everything until nothing is in doubt. False if that does not end. Decisions that a
    /// lost group cannot acknowledge may stay.
    fn comes_to_rest(&self, state: &State) -> bool {
        let mut state = state.clone();
        let living = state.live_groups();
        for _ in 0..MAX_TIMER_ROUNDS {
            for group in 0..living {
                self.notify_deposed(&mut state, group);
            }
            while let Some(packet) = state.network.pop() {
                self.step_node(&mut state, index_of(&packet), &NodeInput::Packet(packet));
            }
            for group in 0..living {
                while !state.groups[group].pending.is_empty() {
                    self.choose(&mut state, group);
                }
                self.export(&mut state, group);
            }
            if !state.is_quiet() {
                continue;
            }
            let rests =
                |group: &Group| if state.usage.lost { group.applied.holds_nothing } else { group.applied.at_rest };
            if state.groups[..living].iter().all(rests) && state.has_no_move() {
                return state.violation.is_none() && (self.setup.moves || is_atomic(self, &state));
            }

            // Nothing is in flight, so only timers can make progress.
            let waiting = (0..living).find(|group| state.groups[*group].applied.ledger.view().next_expiry().is_some());
            for index in 0..state.nodes.len() {
                if state.nodes[index].deadline().is_some() {
                    self.step_node(&mut state, index, &NodeInput::Timer);
                }
            }
            if let (Some(group), true) = (waiting, state.is_quiet()) {
                self.expire(&mut state, group);
            }
        }
        false
    }
}

fn index_of(packet: &Envelope<TxnMessage>) -> usize {
    usize::from(packet.to.node.0) - 1
}

impl Group {
    fn keep_votes(&mut self, events: &[TxnOutput]) {
        for event in events {
            if let TxnOutput::Voted { txn, attempt, vote: VoteKind::Yes, .. } = event {
                self.voted.insert((*txn, *attempt));
            }
        }
    }
}

impl Client {
    fn on_response(&mut self, answer: Option<Answer>) {
        self.waits_for = None;
        self.record_answer(answer);
    }

    /// Notes a response to the transfer or to its cancellation.
    fn record_answer(&mut self, answer: Option<Answer>) {
        self.has_conflicting_answers |= self.answer.zip(answer).is_some_and(|(first, next)| first != next);
        self.answer = self.answer.or(answer);
    }
}

impl State {
    fn record_violation(&mut self, text: String) {
        self.violation.get_or_insert(RuleViolation { rule: Rule::Assertion, text });
    }

    /// The log time that the group's leader gives to its next entry.
    fn log_time(&self, index: usize) -> LogTime {
        let group = &self.groups[index];
        let (log_time, read_at) = group.clock;
        log_time + self.nodes[group.leader].now.since(read_at)
    }

    /// No messages are in flight, within groups or between them.
    fn is_quiet(&self) -> bool {
        self.network.is_empty() && self.groups.iter().all(|group| group.pending.is_empty() && !group.is_pulled())
    }
}

impl Model for CommitModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![self.initial.clone()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.violation.is_some() {
            return;
        }
        if let Some(packet) = state.network.iter().find(|packet| self.arrives_first(state, packet)) {
            return actions.push(Action::Deliver(packet.clone()));
        }
        let usage = &state.usage;
        let bounds = &self.options;
        for packet in state.network.iter() {
            actions.push(Action::Deliver(packet.clone()));
            if usage.duplicates < bounds.duplicates {
                actions.push(Action::Duplicate(packet.clone()));
            }
            if usage.drops < bounds.drops {
                actions.push(Action::Drop(packet.clone()));
            }
        }
        for (index, group) in state.groups[..state.live_groups()].iter().enumerate() {
            if !group.pending.is_empty() {
                actions.push(Action::Choose(index));
            }
            if group.deposed.is_some() {
                actions.push(Action::Learn(index));
            }
            if usage.timers < bounds.timers && group.applied.ledger.view().next_expiry().is_some() {
                actions.push(Action::Expire(index));
            }
            if usage.failures < bounds.elections {
                for adopted in 0..=group.pending.len() {
                    actions.push(Action::Fail { group: index, adopted, crash: false });
                    if usage.crashes < bounds.crashes {
                        actions.push(Action::Fail { group: index, adopted, crash: true });
                    }
                }
            }
        }
        if self.setup.moves {
            self.move_actions(state, actions);
        } else {
            actions.extend(self.requests(state).into_iter().map(Action::Submit));
        }
        let is_sent = state.clients.first().is_some_and(|client| client.sends > 0);
        if self.setup.general && is_sent && usage.duplicates < bounds.duplicates {
            actions.push(Action::Repeat);
        }
        if bounds.lost && !usage.lost {
            actions.push(Action::Lose);
        }
        if usage.cancels < bounds.cancels && !state.clients.is_empty() {
            // If shards move, the client may ask either group.
            actions.extend((0..if self.setup.moves { state.groups.len() } else { 1 }).map(Action::Cancel));
        }
        if bounds.late_account && !usage.created {
            actions.push(Action::CreateAccount);
        }
        if bounds.locked_account && !usage.unlocked {
            actions.push(Action::Unlock);
        }
        if usage.timers < bounds.timers {
            let armed = (0..state.nodes.len()).filter(|index| state.nodes[*index].deadline().is_some());
            actions.extend(armed.map(Action::Timer));
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = State { last_step: LastStep::default(), ..last.clone() };
        match action {
            Action::Deliver(packet) => {
                state.network.take(&packet);
                self.deliver(&mut state, packet);
            }
            Action::Duplicate(packet) => {
                state.usage.duplicates += 1;
                self.deliver(&mut state, packet);
            }
            Action::Drop(packet) => {
                state.usage.drops += 1;
                state.network.take(&packet);
            }
            Action::Choose(group) => self.choose(&mut state, group),
            Action::Fail { group, adopted, crash } => {
                state.usage.failures += 1;
                state.usage.crashes += u8::from(crash);
                self.fail_over(&mut state, group, adopted, crash);
            }
            Action::Learn(group) => self.notify_deposed(&mut state, group),
            Action::Submit(number) => self.submit(&mut state, number),
            Action::Repeat => {
                state.usage.duplicates += 1;
                self.submit(&mut state, 0);
            }
            Action::Lose => state.lose_third_group(),
            Action::Timer(index) => {
                state.usage.timers += 1;
                self.step_node(&mut state, index, &NodeInput::Timer);
            }
            Action::Expire(group) => {
                state.usage.timers += 1;
                self.expire(&mut state, group);
            }
            Action::SubmitTo(number, group) => self.submit_to(&mut state, number, group),
            Action::Order(group, order) => {
                state.usage.orders += 1;
                let leader = state.groups[group].leader;
                self.step_node(&mut state, leader, &NodeInput::Order(order));
            }
            Action::Export(group) => self.export(&mut state, group),
            Action::Hear(node) => self.announce_owners(&mut state, node),
            Action::Cancel(group) => {
                state.usage.cancels += 1;
                state.groups[group].pending.push(Hashed::new(vec![cancel(self.setup)]));
            }
            Action::CreateAccount => {
                state.usage.created = true;
                self.apply_ahead(&mut state, vec![create_account()]);
            }
            Action::Unlock => {
                state.usage.unlocked = true;
                let [_, abort] = closing(self.setup);
                self.apply_ahead(&mut state, vec![abort]);
            }
        }
        Some(state)
    }

    fn format_action(&self, action: &Action) -> String {
        explore::Describe::describe(self, action)
    }

    fn properties(&self) -> Vec<Property<CommitModel>> {
        let commit = vec![
            Property::always("atomicity", is_atomic),
            Property::always("conservation, and nothing takes effect twice", |_, state: &State| {
                state.groups.iter().all(|group| group.applied.balanced)
            }),
            Property::always("what is answered is what happened", answers_are_true),
            Property::always("a final response never changes", |_, state: &State| {
                state.clients.iter().all(|client| !client.has_conflicting_answers)
            }),
            // Not so if shards move: the outcome may arrive with the shard of its id.
            Property::always("no attempt is held under an id with an outcome", |_, state: &State| {
                state.groups.iter().all(|group| !group.applied.holds_after_outcome)
            }),
        ];
        let mut always = if self.setup.moves { moves::always() } else { commit };
        if self.setup.general {
            always.extend(bundles::always(self));
        }
        if self.setup.conflicts {
            always.extend(waiting::always());
        }
        always.extend([
            Property::always("the roles' assertions hold", |_, state: &State| state.violation.is_none()),
            Property::always("without faults everything comes to rest", |model: &CommitModel, state: &State| {
                !state.is_quiet() || state.violation.is_some() || model.comes_to_rest(state)
            }),
        ]);
        if self.keeps_votes() {
            always.push(Property::always(VOTES_ARE_APPLIED, votes_are_applied));
        }
        if self.options.invariants.iter().any(|name| name == ENDS_ARE_KNOWN) {
            always.push(Property::always(ENDS_ARE_KNOWN, ends_are_known));
        }
        explore::properties(self, always)
    }
}

/// What should happen, and the bounds that it needs.
fn sometimes(bounds: &Options) -> Vec<Sometimes<CommitModel>> {
    let command = |one: Sometimes<CommitModel>| one.needs("--commands 1", bounds.commands > 0);
    let may_reject = bounds.commands > 1 || bounds.late_account || bounds.cancels > 0;
    let commands = |one: Sometimes<CommitModel>| one.needs("--commands 2", may_reject);
    let election = |one: Sometimes<CommitModel>| one.needs("--elections 1", bounds.elections > 0);
    let timer = |one: Sometimes<CommitModel>| one.needs("--timers 1", bounds.timers > 0);
    let alone = |one: Sometimes<CommitModel>| one.needs("no --bundles", !bounds.bundles);
    let bundled = |one: Sometimes<CommitModel>| one.needs("--bundles", bounds.bundles);
    let cancels = |one: Sometimes<CommitModel>| one.needs("--cancels 1", bounds.cancels > 0);
    let may_end = !bounds.bundles || bounds.end_at_once || bounds.timers > 0;
    // Preparing ends before anything is sent again, so this needs a copy, or a new coordinator that asks again.
    let copy = |one: Sometimes<CommitModel>| one.needs("--duplicating 1", bounds.elections + bounds.duplicates > 0);
    vec![
        command(Sometimes::new("a client is told `committed`", |_, state: &State| {
            has_answer(state, Answer::Committed)
        })),
        commands(command(Sometimes::new("a client is told `rejected`", |_, state: &State| {
            has_answer(state, Answer::Rejected)
        }))),
        command(Sometimes::new("a transfer ends in both groups", |_, state: &State| {
            state.groups.iter().all(|group| group.applied.sides.iter().any(|side| side.outcome.is_some()))
        }))
        .needs("--end-at-once", may_end),
        election(command(Sometimes::new("a new coordinator decides", |_, state: &State| {
            state.groups.iter().any(|group| group.applied.decided_for_another)
        }))),
        election(command(Sometimes::new("a participant fails over with a transfer in doubt", |_, state: &State| {
            state.last_step.failed_over_in_doubt
        }))),
        election(Sometimes::new("a deposed leader goes on", |_, state: &State| {
            state.groups.iter().any(|group| group.deposed.is_some())
        })),
        alone(timer(command(Sometimes::new("an aborted transfer is tried again", |_, state: &State| {
            state.groups.iter().any(|group| group.applied.tried_again)
        }))))
        .needs("--retries 1", bounds.retries > 0),
        bundled(timer(command(Sometimes::new("a bundle and an attempt hold the same id", |_, state: &State| {
            state.groups.iter().any(|group| group.applied.holds_twice)
        })))),
        cancels(command(Sometimes::new("a transfer is cancelled", |_, state: &State| {
            state.groups[0]
                .applied
                .sides
                .first()
                .is_some_and(|side| side.outcome == Some(Outcome::Rejected(Reason::Cancelled)))
        }))),
        cancels(bundled(command(Sometimes::new("a cancellation overtakes a bundle", |_, state: &State| {
            state.is_cancelled_while_held()
        })))),
        copy(command(Sometimes::new("a vote is told again", |_, state: &State| state.last_step.vote_repeated))),
    ]
}

impl State {
    /// Whether the first transfer or transaction is cancelled at its home, while the second group holds it.
    fn is_cancelled_while_held(&self) -> bool {
        let [home, target] = [0, 1].map(|group| self.groups[group].applied.sides.first());
        home.is_some_and(|side| side.outcome == Some(Outcome::Rejected(Reason::Cancelled)))
            && target.is_some_and(|side| side.is_held)
    }
}

fn has_answer(state: &State, answer: Answer) -> bool {
    state.clients.iter().any(|client| client.answer == Some(answer))
}

impl CommitModel {
    fn keeps_votes(&self) -> bool {
        self.options.invariants.iter().any(|name| name == VOTES_ARE_APPLIED)
    }

    /// Whether a message is delivered before anything else may happen: a partial-order reduction.
    ///
    /// Once the elections are used up, a follower stays one. A message does not change it, and gets at most one
    /// response, a redirection. So a message that is late, lost or doubled on its way there has the same effect as a
    /// response that is late, lost or doubled on its way back, and the groups, nodes and clients reach the same states.
    /// [`Self::deliver`] reports a follower that does more.
    ///
    /// That does not hold if followers learn of moves, or if their group can be lost. With a limit of depth, these
    /// deliveries would use up steps that other paths need.
    fn arrives_first(&self, state: &State, packet: &Packet) -> bool {
        let index = index_of(packet);
        let group = &state.groups[index / 2];
        let follows = group.leader != index && group.deposed != Some(index);
        let may_reduce = !self.setup.moves && !self.options.lost && self.options.depth.is_none();
        may_reduce && follows && state.usage.failures == self.options.elections
    }

    fn deliver(&self, state: &mut State, packet: Packet) {
        let index = index_of(&packet);
        let is_first = self.arrives_first(state, &packet);
        let node_before = state.nodes[index].digest();
        let messages_before = state.network.len();
        let is_vote = |packet: &&Packet| matches!(packet.message, TxnMessage::Vote(_) | TxnMessage::BundleVote(_));
        let votes = |state: &State| state.network.iter().filter(is_vote).count();
        let votes_before = votes(state);
        let overtakes = self.setup.conflicts && waiting::overtakes(state, &packet.message);
        state.usage.overtaken |= overtakes;
        let asks = matches!(packet.message, TxnMessage::Prepare(_) | TxnMessage::Bundle(_) | TxnMessage::Probe(_));
        self.step_node(state, index, &NodeInput::Packet(packet));
        if is_first && (state.nodes[index].digest() != node_before || state.network.len() > messages_before + 1) {
            state.record_violation("a follower has changed or responded twice, so the reduction is wrong".to_owned());
        }
        // Nothing was applied, so the vote existed before.
        let repeats_vote = asks && votes(state) > votes_before;
        state.last_step.vote_repeated = repeats_vote && !self.setup.general && !self.setup.conflicts;
    }
}

/// The extra invariants of this model.
pub(super) const INVARIANTS: &[&str] = &[VOTES_ARE_APPLIED, ENDS_ARE_KNOWN];
const ENDS_ARE_KNOWN: &str = "ends-are-known";
const VOTES_ARE_APPLIED: &str = "votes-are-applied";

/// No group has posted its side unless its home has, and every other one has posted its side or holds it.
fn is_atomic(model: &CommitModel, state: &State) -> bool {
    (0..state.clients.len()).all(|number| {
        let side = |group: &usize| state.groups[*group].applied.sides[number];
        let decided = side(&model.home(number)).outcome;
        model.setup.participants(number)[1..].iter().map(side).all(|other| match (decided, other.outcome) {
            (Some(Outcome::Committed), None) => other.is_held,
            (_, Some(Outcome::Committed)) => decided == Some(Outcome::Committed),
            (Some(decided), Some(other)) => decided == other,
            (_, None) | (None, Some(Outcome::Rejected(_))) => true,
        })
    })
}

/// Every response to a client matches the log of the coordinator's group.
fn answers_are_true(model: &CommitModel, state: &State) -> bool {
    state.clients.iter().enumerate().all(|(number, client)| {
        let decided = state.groups[model.home(number)].applied.sides[number].outcome;
        match client.answer {
            None => true,
            Some(Answer::Committed) => decided == Some(Outcome::Committed),
            Some(Answer::Rejected) => matches!(decided, Some(Outcome::Rejected(_))),
        }
    })
}

/// Every yes vote in flight is the result of an applied entry: no leader votes on the basis of a mere proposal.
fn votes_are_applied(_: &CommitModel, state: &State) -> bool {
    let is_applied = |vote: &Vote| {
        let mut groups = GROUPS.iter().zip(&state.groups);
        groups.any(|(id, group)| *id == vote.group && group.voted.contains(&(vote.txn, vote.attempt)))
    };
    state.network.iter().all(|packet| match &packet.message {
        TxnMessage::Vote(vote) if vote.vote == VoteKind::Yes => is_applied(vote),
        TxnMessage::StepBatchReply(reply) => reply.votes().all(|vote| is_applied(&vote)),
        _ => true,
    })
}

/// A target would not acknowledge a commit in a bundle that it has never seen. Only a faulty home sends such an end, so
/// it is applied to a copy of the target's ledger.
fn ends_are_known(model: &CommitModel, state: &State) -> bool {
    let ballot = state.groups[0].applied.ledger.view().leader();
    let mut end = BundleEnd::abort(BundleId { home: GROUPS[0], target: GROUPS[1], ballot, number: u64::MAX });
    end.commit(0, Moment::default());
    let target = &state.groups[1].applied;
    let content = EntryContent::Commands(vec![Command::BundleEnd(end)]);
    let (_, results) = target.apply(target.ledger.time(), content, model.setup);
    !results.events.iter().any(|event| matches!(event, TxnOutput::BundleEnded(_)))
}
