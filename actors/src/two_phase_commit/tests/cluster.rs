//! Both roles and the ledgers of three groups. A message, or an entry, takes a millisecond.

use drachma_ledger::Ledger;
use drachma_protocol::message::client::{Response, TransactionItem, TransactionsDone};
use drachma_protocol::message::command::{Capacity, EntryContent, LeaderStart};
use drachma_protocol::model::{Outcome, Transfer, TransferResult};
use drachma_protocol::wire::codec::Encode;

use super::*;

const ROLES: [RoleKind; 2] = [RoleKind::Coordinator, RoleKind::Participant];
pub(super) const INSUFFICIENT_FUNDS: TransferResult = TransferResult::Done(Outcome::Rejected(Reason::ExceedsCredits));

pub(super) fn leader(group: u16, role: RoleKind) -> Address {
    at(3 * group - 2, role)
}

/// Debit account, credit account and amount. Each account begins with 10. Accounts 1 to 100 are in g1, the next hundred
/// in g2, and the rest in g3.
pub(super) type Leg = (u128, u128, u128);

pub(super) fn transaction(id: u128, legs: &[Leg]) -> Transaction {
    let leg = |&(debit, credit, amount): &Leg| {
        let debit = AccountId(debit);
        let credit = AccountId(credit);
        Operation::Transfer(Transfer { debit, credit, amount, ledger: 1, code: 1, ..Transfer::default() })
    };
    Transaction::new(TransferId(id), Vec::new(), legs.iter().map(leg).collect())
}

#[derive(Default)]
pub(super) struct Cluster {
    pub(super) now: Time,
    roles: BTreeMap<Address, Box<dyn Role>>,
    inputs: BTreeMap<Address, Vec<Input>>,
    pub(super) ledgers: BTreeMap<GroupId, Ledger>,
    /// A group that receives no messages.
    pub(super) unreachable: Option<GroupId>,
    /// A group that responds to probes, but applies nothing.
    pub(super) stuck: Option<GroupId>,
    last_id: u128,
    pub(super) logged: Vec<(GroupId, Command)>,
    /// The messages with their receivers.
    pub(super) sent: Vec<(GroupId, TxnMessage)>,
    pub(super) responses: Vec<Response>,
}

impl Cluster {
    pub(super) fn new() -> Cluster {
        let mut cluster = Cluster::default();
        for number in 1..=3 {
            let group = GroupId(number);
            cluster.ledgers.insert(group, Ledger::new(7, &testing::genesis(group, map(), 300)));
            let start = LeaderStart { ballot: parse::round(1), members: None, capacity: Capacity::default() };
            cluster.apply(group, EntryContent::LeaderStart(start));
            for me in ROLES.map(|role| leader(number, role)) {
                cluster.roles.insert(me, role(TxnConfig { limit: 1000, peer_limit: 100, bundles: 4, ..config(me) }));
                cluster.queue_input(me, "serve ballot=1");
            }
        }
        cluster.run(1);
        cluster
    }

    /// Gives a role an input in the notation of the scripts.
    pub(super) fn queue_input(&mut self, me: Address, command: &str) {
        self.inputs.entry(me).or_default().push(input(me, command));
    }

    /// Sends one command with these payments, whose ids count up from 1. They have no names, and so no place in
    /// bundles.
    pub(super) fn pay(&mut self, group: u16, payments: &[&[Leg]]) {
        let all = (self.last_id + 1..).zip(payments).map(|(id, legs)| transaction(id, legs)).collect();
        self.last_id += payments.len() as u128;
        self.submit(group, all);
    }

    /// Sends one command with these transactions.
    pub(super) fn submit(&mut self, group: u16, all: Vec<Transaction>) {
        self.submit_as(Grant::UNRESTRICTED, group, all);
    }

    pub(super) fn submit_as(&mut self, by: Grant, group: u16, all: Vec<Transaction>) {
        self.send(by, group, CommandKind::TransactionsAcrossAtOnce, all);
    }

    /// Sends a command with these transactions or transfers.
    pub(super) fn send(&mut self, by: Grant, group: u16, kind: CommandKind, all: Vec<impl Encode>) {
        let count = all.len() as u32;
        let body = to_vec(&all).into();
        let deadline = Span::from_millis(2000);
        let command = ClientCommand { kind, deadline, epoch: Epoch(1), count, body };
        let request = Request { group: GroupId(group), call: Call::Command(command) };
        let input = Input::Request { origin: Origin::default(), request, by };
        self.inputs.entry(leader(group, RoleKind::Coordinator)).or_default().push(input);
    }

    pub(super) fn run(&mut self, millis: u64) {
        for _ in 0..millis {
            self.now = self.now + Span::from_millis(1);
            let mut inputs = std::mem::take(&mut self.inputs);
            for me in self.roles.keys().copied().collect::<Vec<_>>() {
                let role = self.roles.get_mut(&me).expect("a role");
                let all = inputs.remove(&me).into_iter().flatten().chain([Input::Turn]);
                for effect in step(role.as_mut(), me, self.now, all) {
                    self.execute(me, effect);
                }
            }
        }
    }

    pub(super) fn execute(&mut self, from: Address, effect: Effect) {
        match effect {
            Effect::Send { to, message: Message::Txn(message) } => {
                self.sent.push((to.group, message.clone()));
                if self.unreachable != Some(to.group) {
                    let input = Input::Message { from, message: Message::Txn(message) };
                    self.inputs.entry(leader(to.group.0, to.role)).or_default().push(input);
                }
            }
            Effect::Send { message: Message::Local(LocalMessage::Propose(commands)), .. }
                if self.stuck != Some(from.group) =>
            {
                self.logged.extend(commands.iter().map(|command| (from.group, command.clone())));
                let events = self.apply(from.group, EntryContent::Commands(commands));
                for role in ROLES {
                    let input = Input::Message { from, message: Message::Local(LocalMessage::Events(events.clone())) };
                    self.inputs.entry(Address { role, ..from }).or_default().push(input);
                }
            }
            Effect::Reply { response, .. } => self.responses.push(response),
            _ => {}
        }
    }

    fn apply(&mut self, group: GroupId, content: EntryContent) -> Vec<TxnOutput> {
        testing::apply(self.ledgers.get_mut(&group).expect("a group"), self.now, content)
    }

    /// The commands of a group, each as its steps with their ids.
    pub(super) fn log(&self, group: u16) -> Vec<String> {
        let step = |step: Command| step.transaction().map(|txn| format!("{} {}", step.kind(), txn.id.0));
        let commands = self.logged.iter().filter(|(of, _)| of.0 == group);
        let lines = commands.map(|(_, command)| command.steps().filter_map(step).collect::<Vec<_>>().join(", "));
        lines.filter(|line| !line.is_empty()).collect()
    }

    pub(super) fn received(&self, group: u16) -> Vec<&'static str> {
        self.sent.iter().filter(|(to, _)| to.0 == group).map(|(_, message)| message.kind()).collect()
    }

    pub(super) fn in_doubt(&self) -> Vec<u64> {
        self.ledgers.values().map(|ledger| ledger.view().totals().in_doubt).collect()
    }
}

/// The expected response to a command. It lists only the transactions that have not simply committed, by index.
pub(super) fn response_with(items: &[(u32, TransferResult)]) -> Response {
    let items = items.iter().map(|&(index, result)| TransactionItem { index, done: result.into() }).collect();
    Response::Transactions(TransactionsDone { items })
}
