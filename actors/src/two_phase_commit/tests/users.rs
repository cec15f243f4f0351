//! Tests what one user can make a coordinator hold and log.

use drachma_ledger::output::TxnOutput;
use drachma_protocol::message::command::{Begin, Command, Verdict};
use drachma_protocol::message::txn::VoteKind;
use drachma_protocol::model::{OperationReply, Put, Reply, UserRole};
use drachma_protocol::time::Moment;

use super::*;

fn serving() -> (Coordinator, Effects) {
    let me = Address { node: NodeId(1), group: GroupId(1), role: RoleKind::Coordinator };
    let mut role = Coordinator::new(TxnConfig { limit: 2000, peer_limit: 2000, ..config(me) });
    let mut effects = Effects::new(me);
    role.step(Time(0), parse::input(me, "serve ballot=5", &mut parse::Records::default()), &mut effects);
    (role, effects)
}

/// Sends a transaction with a value of 256 KiB and a short deadline, `id` seconds after the start. Returns whether it
/// begins.
fn begins((role, effects): &mut (Coordinator, Effects), id: u64, by: &Grant) -> bool {
    let put = Put { key: Key::new("orders/1").unwrap(), value: Value::new(vec![0; VALUE_LIMIT]).unwrap() };
    let operations = vec![Operation::Read(AccountId(1)), Operation::Read(AccountId(101)), Operation::Put(put)];
    let body = to_vec(&Transaction::new(TransferId(id.into()), Vec::new(), operations)).into();
    let kind = CommandKind::TransactionAcross;
    let deadline = Span(100);
    let command = ClientCommand { deadline, epoch: Epoch(1), kind, count: 1, body };
    let request = Request { group: GroupId(1), call: Call::Command(command) };
    let origin = Origin { connection: id, correlation: 1 };
    for input in [Input::Timer, Input::Request { origin, request, by: by.clone() }, Input::Turn] {
        role.step(Time(id * 1_000_000), input, effects);
    }
    let is_proposal =
        |effect: &Effect| matches!(effect, Effect::Send { message: Message::Local(LocalMessage::Propose(_)), .. });
    std::iter::from_fn(|| effects.pop()).filter(is_proposal).count() > 0
}

fn user(name: &str, role: UserRole, keys: &str) -> Grant {
    Grant::new(name.parse().unwrap(), &[role], None, Some(vec![keys.to_owned()])).unwrap()
}

#[test]
fn a_transaction_that_its_grant_alone_forbids_reaches_no_log() {
    let mut coordinator = serving();
    assert!(!begins(&mut coordinator, 1, &user("reader", UserRole::Reader, "orders")));
    assert!(!begins(&mut coordinator, 1, &user("other", UserRole::Poster, "prices")));
    assert!(begins(&mut coordinator, 1, &user("shop", UserRole::Poster, "orders")));
}

#[test]
fn large_transactions_count_after_their_requests_have_timed_out() {
    let mut coordinator = serving();
    let [greedy, modest] = ["greedy", "modest"].map(|name| user(name, UserRole::Poster, "orders"));
    // 64 values of 256 KiB with their overhead exceed the user's share of 16 MiB.
    assert_eq!((1..200).take_while(|id| begins(&mut coordinator, *id, &greedy)).count(), 63);
    assert!(begins(&mut coordinator, 200, &modest));
}

/// Sends a read across groups without a deadline; returns its `Begin`.
fn endless_read((role, effects): &mut (Coordinator, Effects), id: u64, by: &Grant) -> Begin {
    let get = Operation::Get(Key::new("orders/1").unwrap());
    let operations = vec![Operation::Read(AccountId(1)), Operation::Read(AccountId(101)), get];
    let body = to_vec(&Transaction::new(TransferId(id.into()), Vec::new(), operations)).into();
    let kind = CommandKind::TransactionAcross;
    let deadline = Span(u64::MAX);
    let command = ClientCommand { deadline, epoch: Epoch(1), kind, count: 1, body };
    let request = Request { group: GroupId(1), call: Call::Command(command) };
    role.step(
        Time(0),
        Input::Request { origin: Origin { connection: id, correlation: 1 }, request, by: by.clone() },
        effects,
    );
    match proposed(role, effects).pop() {
        Some(Command::Begin(begin)) => begin,
        other => panic!("{other:?}"),
    }
}

fn proposed(role: &mut Coordinator, effects: &mut Effects) -> Vec<Command> {
    role.step(Time(0), Input::Turn, effects);
    let commands = std::iter::from_fn(|| effects.pop()).filter_map(|effect| match effect {
        Effect::Send { message: Message::Local(LocalMessage::Propose(commands)), .. } => Some(commands),
        _ => None,
    });
    commands.flatten().collect()
}

#[test]
fn a_transaction_without_a_deadline_holds_its_locks_for_seconds_only() {
    let begin = endless_read(&mut serving(), 1, &user("reader", UserRole::Reader, "orders"));
    assert_eq!(begin.deadline, Span::from_millis(7_500));
}

#[test]
fn an_ended_attempt_frees_the_memory_of_its_votes() {
    let mut coordinator = serving();
    let by = user("reader", UserRole::Reader, "orders");
    for _ in 0..200 {
        let Begin { txn, attempt, .. } = endless_read(&mut coordinator, 1, &by);
        let values = vec![OperationReply { operation: 2, reply: Reply::Value(Value::new(vec![0; VALUE_LIMIT])) }];
        let voted = TxnOutput::Voted { txn, attempt, vote: VoteKind::Yes, counter: 0, at: Moment::default(), values };
        let (role, effects) = &mut coordinator;
        let from = Address { node: NodeId(1), group: GroupId(1), role: RoleKind::Replica };
        for events in [vec![TxnOutput::Begun { txn, attempt }, voted], vec![TxnOutput::Denied { txn, attempt }]] {
            role.step(Time(0), Input::Message { from, message: Message::Local(LocalMessage::Events(events)) }, effects);
            assert!(proposed(role, effects).is_empty(), "the vote was refused");
        }
    }
}

#[test]
fn replies_in_votes_count_towards_the_memory_of_their_user() {
    let mut coordinator = serving();
    let mut is_aborted = |id, name| {
        let Begin { txn, attempt, .. } = endless_read(&mut coordinator, id, &user(name, UserRole::Reader, "orders"));
        let values = vec![OperationReply { operation: 2, reply: Reply::Value(Value::new(vec![0; VALUE_LIMIT])) }];
        let voted = TxnOutput::Voted { txn, attempt, vote: VoteKind::Yes, counter: 0, at: Moment::default(), values };
        let message = Message::Local(LocalMessage::Events(vec![TxnOutput::Begun { txn, attempt }, voted]));
        let (role, effects) = &mut coordinator;
        let from = Address { node: NodeId(1), group: GroupId(1), role: RoleKind::Replica };
        role.step(Time(0), Input::Message { from, message }, effects);
        matches!(&proposed(role, effects)[..], [Command::Decide(decide)] if decide.verdict == Verdict::Abort)
    };
    // 64 replies of 256 KiB with their overhead exceed the user's share of 16 MiB.
    assert_eq!((1..200).take_while(|id| !is_aborted(*id, "greedy")).count(), 63);
    assert!(!is_aborted(200, "modest"));
}
