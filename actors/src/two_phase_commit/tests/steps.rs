//! Tests step batches with both roles and the ledgers of three groups. A message, or an entry, takes a
//! millisecond.

use drachma_ledger::Ledger;
use drachma_protocol::message::client::{Response, TransactionItem, TransactionsDone};
use drachma_protocol::message::command::{Capacity, EntryContent, LeaderStart};
use drachma_protocol::message::step_batch::StepBatch;
use drachma_protocol::model::{Outcome, Transfer, TransferResult};

use super::*;

const ROLES: [RoleKind; 2] = [RoleKind::Coordinator, RoleKind::Participant];
const INSUFFICIENT_FUNDS: TransferResult = TransferResult::Done(Outcome::Rejected(Reason::ExceedsCredits));

fn leader(group: u16, role: RoleKind) -> Address {
    at(3 * group - 2, role)
}

/// Debit account, credit account and amount. Each account begins with 10. Accounts 1 to 100 are in g1, the next hundred
/// in g2, and the rest in g3.
type Leg = (u128, u128, u128);

#[derive(Default)]
struct Cluster {
    now: Time,
    roles: BTreeMap<Address, Box<dyn Role>>,
    inputs: BTreeMap<Address, Vec<Input>>,
    ledgers: BTreeMap<GroupId, Ledger>,
    /// A group that receives no messages.
    unreachable: Option<GroupId>,
    last_id: u128,
    logged: Vec<(GroupId, Command)>,
    /// The messages with their receivers.
    sent: Vec<(GroupId, TxnMessage)>,
    responses: Vec<Response>,
}

impl Cluster {
    fn new() -> Cluster {
        let mut cluster = Cluster::default();
        for number in 1..=3 {
            let group = GroupId(number);
            cluster.ledgers.insert(group, Ledger::new(7, &testing::genesis(group, map(), 300)));
            let start = LeaderStart { ballot: parse::round(5), members: None, capacity: Capacity::default() };
            cluster.apply(group, EntryContent::LeaderStart(start));
            for me in ROLES.map(|role| leader(number, role)) {
                cluster.roles.insert(me, role(TxnConfig { limit: 100, peer_limit: 100, bundles: 4, ..config(me) }));
                cluster.queue_input(me, "serve ballot=5");
            }
        }
        cluster.run(1);
        cluster
    }

    /// Gives a role an input in the notation of the scripts.
    fn queue_input(&mut self, me: Address, command: &str) {
        self.inputs.entry(me).or_default().push(input(me, command));
    }

    /// Sends one command with these payments, whose ids count up from 1.
    fn pay(&mut self, group: u16, payments: &[&[Leg]]) {
        let leg = |&(debit, credit, amount): &Leg| {
            let debit = AccountId(debit);
            let credit = AccountId(credit);
            Operation::Transfer(Transfer { debit, credit, amount, ledger: 1, code: 1, ..Transfer::default() })
        };
        let all: Vec<_> = payments
            .iter()
            .map(|legs| {
                self.last_id += 1;
                Transaction::new(TransferId(self.last_id), Vec::new(), legs.iter().map(leg).collect())
            })
            .collect();
        let kind = CommandKind::TransactionsAcrossAtOnce;
        let count = all.len() as u32;
        let body = to_vec(&all).into();
        let deadline = Span::from_millis(2000);
        let command = ClientCommand { kind, deadline, epoch: Epoch(1), count, body };
        let request = Request { group: GroupId(group), call: Call::Command(command) };
        let input = Input::Request { origin: Origin::default(), request, by: Grant::UNRESTRICTED };
        self.inputs.entry(leader(group, RoleKind::Coordinator)).or_default().push(input);
    }

    fn run(&mut self, millis: u64) {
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

    fn execute(&mut self, from: Address, effect: Effect) {
        match effect {
            Effect::Send { to, message: Message::Txn(message) } => {
                self.sent.push((to.group, message.clone()));
                if self.unreachable != Some(to.group) {
                    let input = Input::Message { from, message: Message::Txn(message) };
                    self.inputs.entry(leader(to.group.0, to.role)).or_default().push(input);
                }
            }
            Effect::Send { message: Message::Local(LocalMessage::Propose(commands)), .. } => {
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
    fn log(&self, group: u16) -> Vec<String> {
        let step = |step: Command| step.transaction().map(|txn| format!("{} {}", step.kind(), txn.id.0));
        let commands = self.logged.iter().filter(|(of, _)| of.0 == group);
        let lines = commands.map(|(_, command)| command.steps().filter_map(step).collect::<Vec<_>>().join(", "));
        lines.filter(|line| !line.is_empty()).collect()
    }

    fn received(&self, group: u16) -> Vec<&'static str> {
        self.sent.iter().filter(|(to, _)| to.0 == group).map(|(_, message)| message.kind()).collect()
    }

    fn in_doubt(&self) -> Vec<u64> {
        self.ledgers.values().map(|ledger| ledger.view().totals().in_doubt).collect()
    }
}

/// The expected response to a command. It lists only the transactions that have not simply committed, by index.
fn response_with(items: &[(u32, TransferResult)]) -> Response {
    let items = items.iter().map(|&(index, result)| TransactionItem { index, done: result.into() }).collect();
    Response::Transactions(TransactionsDone { items })
}

#[test]
fn the_home_logs_one_batch_and_each_target_gets_only_its_own_transactions() {
    let mut cluster = Cluster::new();
    cluster.pay(1, &[&[(1, 101, 1)], &[(1, 201, 1)], &[(1, 102, 1), (102, 202, 2)]]);
    cluster.run(10);
    assert_eq!(cluster.responses, [response_with(&[])]);
    assert_eq!(cluster.log(1), ["Begin 1, Begin 2, Begin 3", "Decide 1, Decide 2, Decide 3"]);
    assert_eq!(cluster.log(2), ["Prepare 1, Prepare 3", "Resolve 1, Resolve 3"]);
    assert_eq!(cluster.log(3), ["Prepare 2, Prepare 3", "Resolve 2, Resolve 3"]);
    assert_eq!([2, 3].map(|group| cluster.received(group)), [["StepBatch"; 2]; 2]);
    assert_eq!(cluster.received(1), ["StepBatchReply"; 4]);
    cluster.run(200);
    assert!(cluster.ledgers[&GroupId(1)].view().coordinated().is_empty(), "all commits are acknowledged");
}

#[test]
fn a_refusal_beside_yes_votes_rejects_only_its_own_transaction() {
    let mut cluster = Cluster::new();
    cluster.pay(1, &[&[(1, 101, 1)], &[(2, 102, 1)], &[(3, 103, 1), (104, 4, 11)], &[(5, 105, 1)], &[(6, 106, 1)]]);
    cluster.run(10);
    assert_eq!(cluster.received(1)[..3], ["StepBatchReply", "Vote", "StepBatchReply"]);
    assert_eq!(cluster.responses, [response_with(&[(2, INSUFFICIENT_FUNDS)])]);
    assert_eq!(cluster.in_doubt(), [0; 3]);
}

#[test]
fn a_transaction_that_waits_at_home_or_at_a_target_delays_no_other() {
    for (contested, other) in [(9, 109), (109, 9)] {
        let mut cluster = Cluster::new();
        // g3 gets no votes, so its transaction stays in doubt, and reserves 8 of the contested account's 10.
        cluster.unreachable = Some(GroupId(3));
        cluster.pay(3, &[&[(201, 202, 1), (contested, 203, 8)]]);
        cluster.run(5);

        // The first payment needs 5 from that account, and waits. The second commits.
        cluster.pay(1, &[&[(1, 101, 1), (contested, other, 5)], &[(2, 102, 1)]]);
        cluster.run(10);
        assert_eq!(std::mem::take(&mut cluster.responses), [response_with(&[(0, TransferResult::Waiting)])]);

        // g3's transaction commits, which leaves too little for the waiting payment.
        cluster.unreachable = None;
        cluster.run(1200);
        assert_eq!(
            cluster.responses,
            [response_with(&[]), Response::Late(TransactionItem { index: 0, done: INSUFFICIENT_FUNDS.into() })]
        );
        assert_eq!(cluster.in_doubt(), [0; 3]);
    }
}

#[test]
fn a_lost_group_holds_up_only_its_own_transactions_of_a_batch() {
    let mut cluster = Cluster::new();
    cluster.unreachable = Some(GroupId(3));
    cluster.pay(1, &[&[(1, 101, 1)]]);
    cluster.pay(1, &[&[(2, 102, 1), (2, 202, 1)]]);
    cluster.run(10);
    assert_eq!(cluster.log(2), ["Prepare 1, Prepare 2", "Resolve 1"]);
    assert_eq!(std::mem::take(&mut cluster.responses), [response_with(&[])]);
    assert_eq!(cluster.in_doubt(), [1, 1, 0]);
    cluster.run(2000);
    let [first, Response::Late(late)] = &cluster.responses[..] else { panic!("{:?}", cluster.responses) };
    assert_eq!(*first, response_with(&[(0, TransferResult::Waiting)]), "the client may send its next command");
    assert!(matches!(late.done.result, TransferResult::Unknown | TransferResult::Unavailable), "{late:?}");
    assert_eq!(cluster.in_doubt(), [0; 3], "the deadline frees its money");
}

/// A client that does not know of a moved account combines transactions of different groups.
#[test]
fn a_lost_group_withholds_no_other_result_of_the_same_command() {
    let mut cluster = Cluster::new();
    cluster.pay(1, &[&[(3, 203, 1)]]);
    cluster.run(10);
    cluster.unreachable = Some(GroupId(3));
    cluster.responses = Vec::new();
    cluster.pay(1, &[&[(1, 101, 1)], &[(2, 202, 1)], &[(4, 104, 11)]]);
    cluster.run(310);
    assert_eq!(cluster.responses, [response_with(&[(1, TransferResult::Waiting), (2, INSUFFICIENT_FUNDS)])]);
}

#[test]
fn a_command_that_is_only_slow_gets_one_response() {
    let mut cluster = Cluster::new();
    cluster.pay(1, &[&[(3, 103, 1)]]);
    cluster.run(10);
    cluster.unreachable = Some(GroupId(2));
    cluster.responses = Vec::new();
    cluster.pay(1, &[&[(1, 101, 1)], &[(2, 102, 1)]]);
    cluster.run(400);
    cluster.unreachable = None;
    cluster.run(400);
    assert_eq!(cluster.responses, [response_with(&[])]);
}

/// If a probe or its reply overtook the collected steps, the receiver would conclude that they were lost.
#[test]
fn collected_steps_leave_before_a_probe_and_its_reply() {
    let mut cluster = Cluster::new();
    cluster.pay(1, &[&[(1, 101, 1)], &[(2, 102, 1)]]);
    cluster.run(2);
    cluster.queue_input(leader(2, RoleKind::Participant), "probe n1");
    cluster.run(2);
    assert_eq!(cluster.received(1), ["StepBatchReply", "ProbeReply"]);
    // The decisions are applied, and g2 has been silent since.
    cluster.now = cluster.now + Span::from_millis(1100);
    cluster.run(1);
    assert_eq!(cluster.received(2), ["StepBatch", "StepBatch", "Probe"]);
}

#[test]
fn a_participant_logs_no_batch_for_another_group_or_in_the_name_of_one() {
    let mut sender = Cluster::new();
    sender.pay(1, &[&[(1, 101, 1)], &[(2, 102, 1)]]);
    sender.run(1);
    let Some((_, TxnMessage::StepBatch(valid))) = sender.sent.pop() else { panic!("a batch is sent") };
    // The sender, the home and the target. With the target as its home, the steps would be a coordinator's.
    for case @ (from, home, target) in [(1, 1, 2), (1, 1, 3), (1, 1, 1), (1, 2, 2), (2, 2, 2), (3, 1, 2), (3, 3, 2)] {
        let mut cluster = Cluster::new();
        let batch = StepBatch { home: GroupId(home), target: GroupId(target), ..valid.clone() };
        let to = leader(2, RoleKind::Participant);
        let message = Message::Txn(TxnMessage::StepBatch(batch));
        cluster.execute(leader(from, RoleKind::Coordinator), Effect::Send { to, message });
        cluster.run(1);
        assert_eq!(cluster.logged.len(), usize::from(case == (1, 1, 2)), "{case:?}");
    }
}
