//! A node of the model: the real coordinator and participant of its group.

use std::collections::VecDeque;

use drachma_protocol::ids::{AccountId, Epoch, GroupId, NodeId, Origin, Session, SessionId, Slot, TransferId};
use drachma_protocol::ledger::{Genesis, Limits};
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::client::{Call, Request, Response};
use drachma_protocol::message::command::{ClientCommand, Command, CommandKind, Submission};
use drachma_protocol::message::local::{Follow, LocalMessage, Serve};
use drachma_protocol::message::output::TxnOutput;
use drachma_protocol::message::{Message, TxnMessage};
use drachma_protocol::model::{Grant, NewAccount, Outcome, Transfer, TransferResult};
use drachma_protocol::placement::layout::{AccountRange, Layout};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::placement::routes::Routes;
use drachma_protocol::role::{Effect, Effects, Input, Role};
use drachma_protocol::time::{Span, Time};
use drachma_protocol::txn::{Coordinator, Participant, TxnConfig};
use drachma_protocol::wire::codec::to_vec;

use super::Letter;
use crate::model::network::Envelope;
use crate::model::shared::Shared;

/// The groups; group `n` has the nodes `2n-1` and `2n`, of which one leads.
pub(super) const GROUPS: [GroupId; 2] = [GroupId(1), GroupId(2)];

/// The initial balance of an account.
pub(super) const BALANCE: u128 = 10;

/// Short enough that preparing ends before anything is sent again: one timer less on the way to an abort.
const DEADLINE: Span = Span::from_millis(40);

/// How long the roles keep the end of a bundle before they propose it.
const END_DELAY: Span = Span::from_millis(2);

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

fn map() -> ShardMap {
    let range = |first, last| AccountRange { first: AccountId(first), last: AccountId(last) };
    ShardMap::new(Layout::Range(vec![range(1, 2), range(3, 5)]), GROUPS.to_vec())
}

/// The initial state of a group, with the first `accounts` of these: 1 and 2 in the first group, 3 and 4 in the second.
pub(super) fn genesis(group: GroupId, accounts: u64) -> Genesis {
    Genesis { group, map: map(), accounts, initial_balance: BALANCE, limits: Limits::default() }
}

/// The commands of an entry at `slot` that creates the first transfer's credit account, without money.
pub(super) fn create_account(slot: Slot) -> Vec<Command> {
    let session = Session { id: SessionId(1), registered: slot };
    let account = NewAccount { id: transfer(0).credit, ledger: 1, code: 1, ..NewAccount::default() };
    let register = command(CommandKind::Register, to_vec(&session.id));
    let create = command(CommandKind::CreateAccounts, to_vec(&vec![account]));
    let create = ClientCommand { session: Some(session), sequence: 1, ..create };
    [register, create].map(|command| Command::Client(Submission { command, by: Grant::UNRESTRICTED })).into()
}

/// A client's command with one item.
fn command(kind: CommandKind, body: Vec<u8>) -> ClientCommand {
    ClientCommand { kind, session: None, sequence: 0, deadline: DEADLINE, epoch: Epoch(1), count: 1, body: body.into() }
}

/// The node id of an index.
pub(super) fn node_id(index: usize) -> NodeId {
    NodeId(index as u16 + 1)
}

/// The final response to a client; nothing if it may retry.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(super) enum Answer {
    Committed,
    Rejected,
}

/// An effect of a node's step.
#[derive(Clone)]
pub(super) enum Said {
    Send(Letter),
    Propose(Shared<Vec<Command>>),
    Answer(u8, Option<Answer>),
}

/// An input of a node.
#[derive(Clone, Debug)]
pub(super) enum Stimulus {
    Letter(Letter),
    Request(u8),
    Events(Vec<TxnOutput>),
    Serve(Box<Serve>),
    Follow(NodeId),
    Timer,
}

/// One node.
#[derive(Clone, Debug)]
pub(super) struct Node {
    id: NodeId,
    group: GroupId,
    coordinator: Coordinator,
    participant: Participant,
    bundles: bool,
    end_at_once: bool,
    // Its own clock, which only advances when a timer fires.
    pub(super) now: Time,
}

impl Node {
    /// A follower that has just started.
    pub(super) fn new(index: usize, bundles: bool, end_at_once: bool) -> Node {
        let (id, group) = (node_id(index), GROUPS[index / 2]);
        let routes = Routes::new(
            GROUPS.into_iter().enumerate().map(|(n, group)| (group, vec![node_id(2 * n), node_id(2 * n + 1)])),
        );
        let me = Address { node: id, group, role: RoleKind::Coordinator };
        let config = TxnConfig::new(me, routes, map(), u64::from(id.0));
        let config = TxnConfig { bundles: if bundles { config.bundles } else { 0 }, ..config };
        let participant = Participant::new(config.clone());
        Node { id, group, coordinator: Coordinator::new(config), participant, bundles, end_at_once, now: Time(0) }
    }

    /// Restarts the process; its clock continues.
    pub(super) fn restarted(&self) -> Node {
        Node { now: self.now, ..Node::new(usize::from(self.id.0) - 1, self.bundles, self.end_at_once) }
    }

    /// The next deadline of its roles.
    pub(super) fn deadline(&self) -> Option<Time> {
        [self.coordinator.deadline(), self.participant.deadline()].into_iter().flatten().min()
    }

    /// Processes an input, then runs the roles until none has anything left to do.
    pub(super) fn take(&mut self, stimulus: &Stimulus) -> Vec<Said> {
        let mut said = Vec::new();
        let mut inputs = self.inputs(stimulus);
        while let Some((role, input)) = inputs.pop_front() {
            self.step(role, input, &mut said);
        }
        while self.step(RoleKind::Coordinator, Input::Turn, &mut said)
            | self.step(RoleKind::Participant, Input::Turn, &mut said)
        {}
        // An end that is lost while a role keeps it is equivalent to a proposal that is not adopted.
        if self.end_at_once && self.deadline() == Some(self.now + END_DELAY) {
            said.extend(self.take(&Stimulus::Timer));
        }
        said
    }

    fn inputs(&mut self, stimulus: &Stimulus) -> VecDeque<(RoleKind, Input)> {
        let both = [RoleKind::Coordinator, RoleKind::Participant];
        let local = |role, message| {
            let from = Address { node: self.id, group: self.group, role: RoleKind::Replica };
            (role, Input::Message { from, message: Message::Local(message) })
        };
        match stimulus {
            Stimulus::Letter(letter) => {
                let input = Input::Message { from: letter.from, message: Message::Txn(letter.message.clone()) };
                VecDeque::from([(letter.to.role, input)])
            }
            Stimulus::Request(number) => {
                let origin = Origin { connection: 1, correlation: u64::from(*number) };
                VecDeque::from([(
                    RoleKind::Coordinator,
                    Input::Request { origin, request: self.request(*number), by: Grant::UNRESTRICTED },
                )])
            }
            Stimulus::Events(events) => both.map(|role| local(role, LocalMessage::Events(events.clone()))).into(),
            Stimulus::Serve(serve) => both
                .map(|role| {
                    let mut serve = (**serve).clone();
                    serve.bundles.retain(|it| (it.bundle.id.home == self.group) == (role == RoleKind::Coordinator));
                    local(role, LocalMessage::Serve(serve))
                })
                .into(),
            Stimulus::Follow(leader) => {
                let follow = Follow { leader: Some(*leader), no_quorum: false };
                both.map(|role| local(role, LocalMessage::Follow(follow))).into()
            }
            Stimulus::Timer => {
                self.now = self.deadline().map_or(self.now, |at| at.max(self.now));
                both.map(|role| (role, Input::Timer)).into()
            }
        }
    }

    fn request(&self, number: u8) -> Request {
        let command = command(CommandKind::Transact, to_vec(&vec![transfer(number)]));
        Request { group: self.group, call: Call::Command(command) }
    }

    /// Returns whether the role wants another step.
    fn step(&mut self, role: RoleKind, input: Input, said: &mut Vec<Said>) -> bool {
        let me = Address { node: self.id, group: self.group, role };
        let mut effects = Effects::new(me);
        match role {
            RoleKind::Coordinator => self.coordinator.step(self.now, input, &mut effects),
            RoleKind::Participant => self.participant.step(self.now, input, &mut effects),
            RoleKind::Leader | RoleKind::Replica | RoleKind::Mover => return false,
        }
        let mut again = false;
        while let Some(effect) = effects.pop() {
            match effect {
                Effect::Send { to, message: Message::Txn(message) } => said.push(send(me, to, message)),
                Effect::Send { message: Message::Local(LocalMessage::Propose(commands)), .. } => {
                    said.push(Said::Propose(Shared::new(commands)));
                }
                Effect::Reply { to, response } => {
                    said.push(Said::Answer(to.correlation as u8, answer(&response)));
                }
                Effect::Continue => again = true,
                Effect::Send { .. }
                | Effect::Owners(_)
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

fn send(from: Address, to: Address, message: TxnMessage) -> Said {
    Said::Send(Shared::new(Envelope { from, to, message }))
}

fn answer(response: &Response) -> Option<Answer> {
    let Response::Transfers(done) = response else { return None };
    match done.items.first().map(|item| item.result) {
        None | Some(TransferResult::Done(Outcome::Committed)) => Some(Answer::Committed),
        Some(TransferResult::Done(Outcome::Rejected(_))) => Some(Answer::Rejected),
        Some(_) => None,
    }
}
