//! A node of the model: the real coordinator, participant and mover of its group.

use std::collections::VecDeque;
use std::ops::Range;

use drachma_actors::coordinator::Coordinator;
use drachma_actors::mover::Mover;
use drachma_actors::participant::Participant;
use drachma_actors::role::local::{Follow, LocalMessage, Serve};
use drachma_actors::role::{Effect, Effects, Input, Message, Role};
use drachma_actors::two_phase_commit::TxnConfig;
use drachma_ledger::output::TxnOutput;
use drachma_ledger::{Genesis, LedgerLimits};
use drachma_protocol::ids::{
    AccountId, Attempt, Ballot, Epoch, GroupId, NodeId, Origin, ShardGeneration, TransferId, TxnId,
};
use drachma_protocol::message::TxnMessage;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::client::{Call, Request, Response};
use drachma_protocol::message::command::{Cancel, ClientCommand, Command, CommandKind, Prepare, Resolve, Verdict};
use drachma_protocol::message::moves::{MoveOrder, PieceRequest, PieceResponse};
use drachma_protocol::message::operator::{MoveCall, OperatorCall};
use drachma_protocol::model::{
    Action, Grant, ItemResult, NewAccount, Operation, Outcome, Transaction, Transfer, TransferResult,
};
use drachma_protocol::placement::layout::{AccountRange, Layout};
use drachma_protocol::placement::map::{Ownership, ShardMap};
use drachma_protocol::placement::routes::Routes;
use drachma_protocol::time::{Moment, Span, Time};
use drachma_protocol::wire::codec::to_vec;

use super::Packet;
use super::bundles::{PARTICIPANTS, payment, transaction};
use super::waiting;
use crate::model::network::Envelope;
use crate::model::shared::Hashed;

/// The groups; group `n` has the nodes `2n-1` and `2n`, of which one leads. Only `bundles` has the third.
pub(super) const GROUPS: [GroupId; 3] = [GroupId(1), GroupId(2), GroupId(3)];

pub(super) const BALANCE: u128 = 10;

/// Short enough that preparing ends before anything is sent again: one timer less on the way to an abort.
const DEADLINE: Span = Span::from_millis(40);

/// How long a target keeps the end of a bundle before it proposes it.
const END_DELAY: Span = Span::from_millis(2);

/// The connection of the operator. Its responses are ignored.
const OPERATOR: u64 = 2;

/// The transfers of clients, by number. The second finds insufficient funds if the first commits, the third runs the
/// other way, the fourth names an account that does not exist.
pub(super) fn transfer(number: u8) -> Transfer {
    let (debit, credit, amount) = [(1, 3, 6), (1, 3, 6), (3, 1, 3), (2, 5, 1)][usize::from(number) % 4];
    Transfer {
        id: TransferId(u128::from(number) + 1),
        debit: AccountId(debit),
        credit: AccountId(credit),
        amount,
        ledger: 1,
        code: 1,
        ..Transfer::default()
    }
}

/// The command that creates the first transfer's credit account, without money.
pub(super) fn create_account() -> Command {
    let account = NewAccount { id: transfer(0).credit, ledger: 1, code: 1, ..NewAccount::default() };
    Command::client(command(CommandKind::CreateAccounts, to_vec(&vec![account])), Grant::UNRESTRICTED)
}

/// The id of the transaction of [`closing`].
pub(super) const CLOSING: TransferId = TransferId(99);

/// The prepare of an attempt that would close the first transfer's credit account, and its abort. It belongs to no
/// leader of the model, so its home presumes that abort, too. With three groups it closes the hold's account instead,
/// because a first attempt only waits in its highest group.
pub(super) fn closing(setup: Setup) -> [Command; 2] {
    let map = setup.map();
    let (closed, credit) =
        if setup.general { (AccountId(4), AccountId(3)) } else { (transfer(0).credit, AccountId(4)) };
    let other = Transfer { id: TransferId(0), debit: AccountId(2), credit, ..transfer(0) };
    let operations = vec![Operation::Transfer(other), Operation::Close(closed)];
    let action = Action::from(Transaction::new(CLOSING, Vec::new(), operations));
    let attempt = Attempt { generation: ShardGeneration(0), home: GROUPS[0], ballot: Ballot::default(), number: 1 };
    let txn = action.txn(&map);
    let participants = action.participants(&map);
    let action = action.into();
    let by = Grant::UNRESTRICTED;
    [
        Command::Prepare(Prepare { txn, attempt, is_ordered: true, participants, action, deadline: DEADLINE, by }),
        Command::Resolve(Resolve { txn, attempt, verdict: Verdict::Abort, at: Moment::default(), values: Vec::new() }),
    ]
}

/// The command that cancels the first transfer or transaction.
pub(super) fn cancel(setup: Setup) -> Command {
    let name = setup.transaction(0).filter(|_| setup.general).and_then(|first| first.name().cloned());
    Command::Cancel(Cancel { txn: setup.txn(0), by: Grant::UNRESTRICTED, name })
}

/// A client's command with one item.
fn command(kind: CommandKind, body: Vec<u8>) -> ClientCommand {
    ClientCommand { kind, deadline: DEADLINE, epoch: Epoch(1), count: 1, body: body.into() }
}

/// The command with the transfer of this number.
pub(super) fn submit(kind: CommandKind, number: u8) -> ClientCommand {
    command(kind, to_vec(&vec![transfer(number)]))
}

/// What the groups and their nodes are configured with.
#[derive(Clone, Copy, Debug)]
pub(super) struct Setup {
    pub(super) commands: u8,
    /// Accounts up to this id begin with a balance.
    pub(super) funded: u64,
    pub(super) bundles: bool,
    pub(super) end_at_once: bool,
    /// Whether the first shard moves.
    pub(super) moves: bool,
    /// Whether there is a second shard, in the second group.
    pub(super) across: bool,
    /// Whether there are three groups, and general transactions instead of transfers.
    pub(super) general: bool,
    /// Whether these are plain payments, which travel in bundles.
    pub(super) payments: bool,
    /// Whether there are transactions that conflict instead of transfers.
    pub(super) conflicts: bool,
    /// Whether changes get different timestamps.
    pub(super) timestamps: bool,
}

impl Setup {
    pub(super) fn groups(self) -> usize {
        if self.general { 3 } else { 2 }
    }

    /// The groups of a transfer or transaction while no shard has moved, its home first.
    pub(super) fn participants(self, number: usize) -> &'static [usize] {
        if self.general {
            PARTICIPANTS[number]
        } else if self.conflicts {
            waiting::PARTICIPANTS[number]
        } else if transfer(number as u8).debit.0 > 2 {
            &[1, 0]
        } else {
            &[0, 1]
        }
    }

    /// The transaction with this number; `None` if the model has transfers.
    fn transaction(self, number: u8) -> Option<Transaction> {
        if self.conflicts {
            Some(waiting::transaction(number))
        } else if self.payments {
            Some(payment(number))
        } else {
            self.general.then(|| transaction(number))
        }
    }

    /// The identity of a transfer or transaction.
    pub(super) fn txn(self, number: u8) -> TxnId {
        self.transaction(number).map_or_else(|| TxnId::from(&transfer(number)), |whole| whole.txn(&self.map()))
    }

    /// The operations of a transfer or transaction.
    pub(super) fn operations(self, number: u8) -> Vec<Operation> {
        self.transaction(number).map_or_else(|| vec![Operation::Transfer(transfer(number))], |whole| whole.operations)
    }

    /// The numbers in the request that has this one: all transactions travel together, and each transfer alone.
    pub(super) fn request(self, number: u8) -> Range<u8> {
        if self.general { 0..self.commands } else { number..number + 1 }
    }

    /// The command of that request.
    fn command(self, number: u8) -> ClientCommand {
        if self.conflicts {
            return command(CommandKind::TransactionAcross, to_vec(&waiting::transaction(number)));
        }
        if !self.general {
            return submit(CommandKind::TransfersAcross, number);
        }
        let body = to_vec(&self.request(number).filter_map(|number| self.transaction(number)).collect::<Vec<_>>());
        ClientCommand { count: self.commands.into(), ..command(CommandKind::TransactionsAcrossAtOnce, body) }
    }

    fn map(self) -> ShardMap {
        let range = |first, last| AccountRange { first: AccountId(first), last: AccountId(last) };
        let ranges = match (self.general, self.across) {
            (true, _) => vec![range(1, 2), range(3, 4), range(5, 6)],
            (false, true) => vec![range(1, 2), range(3, 5)],
            (false, false) => vec![range(1, 5)],
        };
        let owners = GROUPS[..ranges.len()].to_vec();
        ShardMap::new(Layout::Range(ranges), owners)
    }

    /// The initial state of a group. Accounts 1 and 2 are in the first shard, 3 and 4 in the next if there is one.
    pub(super) fn genesis(self, group: GroupId) -> Genesis {
        Genesis {
            group,
            map: self.map(),
            accounts: self.funded,
            initial_balance: BALANCE,
            limits: LedgerLimits::default(),
            ancestors: Vec::new(),
        }
    }
}

pub(super) fn node_id(index: usize) -> NodeId {
    NodeId(index as u16 + 1)
}

/// A final response to a client.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(super) enum Answer {
    Committed,
    Rejected,
}

#[derive(Clone)]
pub(super) enum NodeEffect {
    Send(Packet),
    Propose(Hashed<Vec<Command>>),
    Answer(u8, Option<Answer>),
    /// A result that its response had left out.
    Late(u8, Option<Answer>),
    Pull(PieceRequest),
}

#[derive(Clone, Debug)]
pub(super) enum NodeInput {
    Packet(Packet),
    Request(u8),
    Events(Vec<TxnOutput>),
    Serve(Box<Serve>),
    Follow(NodeId),
    Order(MoveOrder),
    Owners(Vec<Ownership>),
    /// Owners from another group's announcement.
    Announced(Vec<Ownership>),
    Pulled(Box<PieceResponse>),
    Timer,
}

#[derive(Clone, Debug)]
pub(super) struct Node {
    id: NodeId,
    group: GroupId,
    coordinator: Coordinator,
    participant: Participant,
    // Only if shards move.
    mover: Option<Mover>,
    setup: Setup,
    // Its own clock, which only advances when a timer fires.
    pub(super) now: Time,
}

impl Node {
    /// A follower that has just started.
    pub(super) fn new(index: usize, setup: Setup) -> Node {
        let id = node_id(index);
        let group = GROUPS[index / 2];
        let routes = Routes::new((0..setup.groups()).map(|n| (GROUPS[n], vec![node_id(2 * n), node_id(2 * n + 1)])));
        let me = Address { node: id, group, role: RoleKind::Coordinator };
        let config = TxnConfig::new(me, routes, setup.map(), u64::from(id.0));
        // Relays only lose and reorder messages, which the model's network does anyway.
        let config = TxnConfig { bundles: if setup.bundles { config.bundles } else { 0 }, ping_after: None, ..config };
        let participant = Participant::new(config.clone());
        let mover = setup.moves.then(|| Mover::new(config.clone()));
        // Its first timer ends the wait for a silent group, so that short paths have both bundles and separate
        // transactions.
        let config = TxnConfig { inquire_after: Span::from_millis(20), ..config };
        Node { id, group, coordinator: Coordinator::new(config), participant, mover, setup, now: Time(0) }
    }

    /// Restarts the process; its clock continues.
    pub(super) fn restarted(&self) -> Node {
        Node { now: self.now, ..Node::new(usize::from(self.id.0) - 1, self.setup) }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        [self.coordinator.deadline(), self.participant.deadline(), self.mover.as_ref().and_then(Mover::deadline)]
            .into_iter()
            .flatten()
            .min()
    }

    /// Processes an input, then runs the roles until none has anything left to do.
    pub(super) fn handle(&mut self, node_input: &NodeInput) -> Vec<NodeEffect> {
        let mut outputs = Vec::new();
        let mut inputs = self.inputs(node_input);
        while let Some((role, input)) = inputs.pop_front() {
            self.step(role, input, &mut outputs);
        }
        while self.step(RoleKind::Coordinator, Input::Turn, &mut outputs)
            | self.step(RoleKind::Participant, Input::Turn, &mut outputs)
            | self.step(RoleKind::Mover, Input::Turn, &mut outputs)
        {}
        // An end that is lost while a role keeps it is equivalent to a proposal that is not adopted.
        if self.setup.end_at_once && self.deadline() == Some(self.now + END_DELAY) {
            outputs.extend(self.handle(&NodeInput::Timer));
        }
        outputs
    }

    fn inputs(&mut self, node_input: &NodeInput) -> VecDeque<(RoleKind, Input)> {
        let all = [RoleKind::Coordinator, RoleKind::Participant, RoleKind::Mover];
        let local = |role, message| {
            let from = Address { node: self.id, group: self.group, role: RoleKind::Replica };
            (role, Input::Message { from, message: Message::Local(message) })
        };
        match node_input {
            NodeInput::Packet(packet) => {
                let input = Input::Message { from: packet.from, message: Message::Txn(packet.message.clone()) };
                VecDeque::from([(packet.to.role, input)])
            }
            NodeInput::Request(number) => {
                let origin = Origin { connection: 1, correlation: u64::from(*number) };
                VecDeque::from([(
                    RoleKind::Coordinator,
                    Input::Request {
                        origin,
                        request: Request { group: self.group, call: Call::Command(self.setup.command(*number)) },
                        by: Grant::UNRESTRICTED,
                    },
                )])
            }
            NodeInput::Events(events) => all.map(|role| local(role, LocalMessage::Events(events.clone()))).into(),
            NodeInput::Serve(serve) => all.map(|role| local(role, LocalMessage::Serve((**serve).clone()))).into(),
            NodeInput::Follow(leader) => {
                let follow = Follow { leader: Some(*leader), no_quorum: false };
                all.map(|role| local(role, LocalMessage::Follow(follow))).into()
            }
            NodeInput::Order(order) => {
                let call = Call::Operator(OperatorCall::Move(MoveCall { order: *order }));
                let origin = Origin { connection: OPERATOR, correlation: 0 };
                let request = Request { group: self.group, call };
                VecDeque::from([(RoleKind::Mover, Input::Request { origin, request, by: Grant::UNRESTRICTED })])
            }
            NodeInput::Owners(owners) => [RoleKind::Coordinator, RoleKind::Mover]
                .map(|role| local(role, LocalMessage::Owners(owners.clone())))
                .into(),
            NodeInput::Announced(owners) => VecDeque::from([(RoleKind::Coordinator, Input::Owners(owners.clone()))]),
            NodeInput::Pulled(pulled) => {
                VecDeque::from([local(RoleKind::Mover, LocalMessage::Pulled((**pulled).clone()))])
            }
            NodeInput::Timer => {
                self.now = self.deadline().map_or(self.now, |at| at.max(self.now));
                all.map(|role| (role, Input::Timer)).into()
            }
        }
    }

    /// Returns whether the role wants another step.
    fn step(&mut self, role: RoleKind, input: Input, outputs: &mut Vec<NodeEffect>) -> bool {
        let me = Address { node: self.id, group: self.group, role };
        let mut effects = Effects::new(me);
        match (role, &mut self.mover) {
            (RoleKind::Mover, Some(mover)) => mover.step(self.now, input, &mut effects),
            (RoleKind::Coordinator, _) => self.coordinator.step(self.now, input, &mut effects),
            (RoleKind::Participant, _) => self.participant.step(self.now, input, &mut effects),
            (RoleKind::Leader | RoleKind::Replica | RoleKind::Mover | RoleKind::Placer, _) => return false,
        }
        let mut again = false;
        while let Some(effect) = effects.pop() {
            match effect {
                Effect::Send { to, message: Message::Txn(message) } => outputs.push(send(me, to, message)),
                Effect::Send { message: Message::Local(LocalMessage::Propose(commands)), .. } => {
                    outputs.push(NodeEffect::Propose(Hashed::new(commands)));
                }
                Effect::Send { message: Message::Local(LocalMessage::Pull(pull)), .. } => {
                    outputs.push(NodeEffect::Pull(pull))
                }
                Effect::Reply { to, .. } if to.connection == OPERATOR => {}
                Effect::Reply { to, response } => {
                    outputs.extend(
                        self.setup.request(to.correlation as u8).filter_map(|number| answer(&response, number)),
                    );
                }
                Effect::Group(_) => {}
                Effect::Continue => again = true,
                Effect::Send { .. }
                | Effect::Owners(_)
                | Effect::Access(_)
                | Effect::AccountLocations(_)
                | Effect::Persist { .. }
                | Effect::Fetch { .. }
                | Effect::Snapshot(_)
                | Effect::ReadSnapshot { .. }
                | Effect::RunTask(_)
                | Effect::Trace(_) => {}
            }
        }
        again
    }
}

fn send(from: Address, to: Address, message: TxnMessage) -> NodeEffect {
    NodeEffect::Send(Hashed::new(Envelope { from, to, message }))
}

/// What a response says about one number of its request; `None` if that is still to come.
fn answer(response: &Response, number: u8) -> Option<NodeEffect> {
    let index = u32::from(number);
    let answer = match response {
        Response::Transfers(done) => answer_of(&done.items),
        Response::Transaction(done) => final_answer(done.result),
        Response::Transactions(done) => match done.items.iter().find(|item| item.index == index) {
            Some(item) if item.done.result == TransferResult::Waiting => return None,
            Some(item) => final_answer(item.done.result),
            None => Some(Answer::Committed),
        },
        Response::Late(item) => {
            return (item.index == index).then(|| NodeEffect::Late(number, final_answer(item.done.result)));
        }
        _ => None,
    };
    Some(NodeEffect::Answer(number, answer))
}

/// The answer to a batch of one transfer, given its listed results.
pub(super) fn answer_of(items: &[ItemResult]) -> Option<Answer> {
    items.first().map_or(Some(Answer::Committed), |item| final_answer(item.result))
}

fn final_answer(result: TransferResult) -> Option<Answer> {
    match result {
        TransferResult::Done(Outcome::Committed) => Some(Answer::Committed),
        TransferResult::Done(Outcome::Rejected(_)) => Some(Answer::Rejected),
        _ => None,
    }
}
