//! Tests what one user can make a coordinator hold and log.

use drachma_protocol::model::{Put, UserRole};

use super::*;

/// Sends a transaction with a value of 256 KiB and a short deadline, `id` seconds after the start. Returns whether it
/// begins.
fn begins(role: &mut Coordinator, id: u64, by: &Grant) -> bool {
    let put = Put::new(Key::new("orders/1").unwrap(), Value::new(vec![0; VALUE_LIMIT]).unwrap());
    let operations = vec![Operation::Read(AccountId(1)), Operation::Read(AccountId(101)), Operation::Put(put)];
    let body = to_vec(&Transaction::new(TransferId(id.into()), Vec::new(), operations)).into();
    let kind = CommandKind::TransactionAcross;
    let deadline = Span(100);
    let command = ClientCommand { deadline, epoch: Epoch(1), kind, count: 1, body };
    let request = Request { group: GroupId(1), call: Call::Command(command) };
    let origin = Origin { connection: id, correlation: 1 };
    let inputs = [Input::Timer, Input::Request { origin, request, by: by.clone() }, Input::Turn];
    !proposed(&step(role, COORDINATOR, Time(id * 1_000_000), inputs)).is_empty()
}

fn user(name: &str, role: UserRole, keys: &str) -> Grant {
    Grant::new(name.parse().unwrap(), &[role], None, Some(vec![keys.to_owned()])).unwrap()
}

#[test]
fn a_transaction_that_its_grant_alone_forbids_reaches_no_log() {
    let mut coordinator = serving_coordinator();
    assert!(!begins(&mut coordinator, 1, &user("reader", UserRole::Reader, "orders")));
    assert!(!begins(&mut coordinator, 1, &user("other", UserRole::Poster, "prices")));
    assert!(begins(&mut coordinator, 1, &user("shop", UserRole::Poster, "orders")));
}

#[test]
fn large_transactions_count_after_their_requests_have_timed_out() {
    let mut coordinator = serving_coordinator();
    let [greedy, modest] = ["greedy", "modest"].map(|name| user(name, UserRole::Poster, "orders"));
    // 64 values of 256 KiB with their overhead exceed the user's share of 16 MiB.
    assert_eq!((1..200).take_while(|id| begins(&mut coordinator, *id, &greedy)).count(), 63);
    assert!(begins(&mut coordinator, 200, &modest));
}

/// Sends a read across groups without a deadline; returns its `Begin`.
fn endless_read(role: &mut Coordinator, id: u64, by: &Grant) -> Begin {
    let get = Operation::Get(Key::new("orders/1").unwrap());
    let operations = vec![Operation::Read(AccountId(1)), Operation::Read(AccountId(101)), get];
    let body = to_vec(&Transaction::new(TransferId(id.into()), Vec::new(), operations)).into();
    let kind = CommandKind::TransactionAcross;
    let deadline = Span(u64::MAX);
    let command = ClientCommand { deadline, epoch: Epoch(1), kind, count: 1, body };
    let request = Request { group: GroupId(1), call: Call::Command(command) };
    let origin = Origin { connection: id, correlation: 1 };
    match proposals_after(role, Input::Request { origin, request, by: by.clone() }).pop() {
        Some(Command::Begin(begin)) => begin,
        other => panic!("{other:?}"),
    }
}

/// What the replica reports when it begins a read and votes for it with a value of 256 KiB.
fn large_vote(Begin { txn, attempt, .. }: Begin) -> Input {
    let values =
        vec![OperationReply { operation: 2, reply: Reply::Value(Value::new(vec![0; VALUE_LIMIT]).map(Into::into)) }];
    let voted = TxnOutput::Voted { txn, attempt, vote: VoteKind::Yes, at: Moment::default(), values };
    events(vec![TxnOutput::Begun { txn, attempt }, voted])
}

#[test]
fn a_transaction_without_a_deadline_holds_its_locks_for_seconds_only() {
    let begin = endless_read(&mut serving_coordinator(), 1, &user("reader", UserRole::Reader, "orders"));
    assert_eq!(begin.deadline, Span::from_millis(7_500));
}

#[test]
fn an_ended_attempt_frees_the_memory_of_its_votes() {
    let mut coordinator = serving_coordinator();
    let by = user("reader", UserRole::Reader, "orders");
    for _ in 0..200 {
        let begin = endless_read(&mut coordinator, 1, &by);
        let denial = events(vec![TxnOutput::Denied { txn: begin.txn, attempt: begin.attempt }]);
        for input in [large_vote(begin), denial] {
            assert!(proposals_after(&mut coordinator, input).is_empty(), "the vote was refused");
        }
    }
}

#[test]
fn replies_in_votes_count_towards_the_memory_of_their_user() {
    let mut coordinator = serving_coordinator();
    let mut is_aborted = |id, name| {
        let begin = endless_read(&mut coordinator, id, &user(name, UserRole::Reader, "orders"));
        let proposals = proposals_after(&mut coordinator, large_vote(begin));
        matches!(&proposals[..], [Command::Decide(decide)] if decide.verdict == Verdict::Abort)
    };
    // 64 replies of 256 KiB with their overhead exceed the user's share of 16 MiB.
    assert_eq!((1..200).take_while(|id| !is_aborted(*id, "greedy")).count(), 63);
    assert!(!is_aborted(200, "modest"));
}
