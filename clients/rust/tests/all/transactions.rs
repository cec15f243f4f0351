//! Tests transactions and reads across groups: routing, retries, comparison of versions, and locks.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use crate::fake::{FakeCluster, ReceivedRequest, Reply, RequestLog, SHORT_DEADLINE, refused, transfer};
use drachma_client::Status;
use drachma_protocol::ids::{AccountId, GroupId, Slot, TransferId};
use drachma_protocol::message::client::{
    Call, QueryCall, QueryDone, RefusalReason, Response, TransactionDone, TransactionItem, TransactionsDone,
    VersionedReply,
};
use drachma_protocol::message::command::CommandKind;
use drachma_protocol::model::{
    Add, Key, Operation, Outcome, Put, Reason, Reply as Yielded, Transaction, TransferResult, TxnName, VALUE_LIMIT,
    Value,
};
use drachma_protocol::placement::layout::Layout;
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::wire::codec::{Nothing, from_slice};

/// The `number`th key that `group` owns in a cluster of two groups. A cluster of one group owns all keys.
fn key(group: u16, number: usize) -> Key {
    let owners = vec![GroupId(1), GroupId(2)];
    let map = ShardMap::new(Layout::hash(2), owners);
    let keys = (0..).map(|n| Key::new(format!("k{n}")).unwrap());
    keys.filter(|key| map.owner_of_key(key) == GroupId(group)).nth(number).unwrap()
}

fn put(key: Key) -> Operation {
    Operation::Put(Put::new(key, Value::new("v").unwrap()))
}

fn transaction_of(operations: Vec<Operation>) -> Transaction {
    Transaction::new(TransferId(7), Vec::new(), operations)
}

const COMMITTED: TransferResult = TransferResult::Done(Outcome::Committed);

fn transaction_reply(received: &ReceivedRequest, result: TransferResult, replies: Option<Vec<Yielded>>) -> Reply {
    received.reply_to_all(&TransactionDone {
        result,
        replayed: false,
        replies,
        decision: None,
        waited_for: None,
        revision: None,
    })
}

fn query(received: &ReceivedRequest) -> Option<&QueryCall> {
    match &received.request.call {
        Call::Query(query) => Some(query),
        _ => None,
    }
}

/// Answers every read with `version`, both as its version and as its value.
fn query_reply(query: &QueryCall, version: u64) -> Reply {
    let one = |_: &Operation| VersionedReply {
        reply: Yielded::Value(Some(Value::from(version as i64).into())),
        version: Slot(version),
    };
    let found = Some(query.operations.iter().map(one).collect());
    Reply::Answer(Response::Queried(QueryDone { slot: Slot(version), found }))
}

/// All attempts of a transaction must agree on the group that coordinates it.
#[tokio::test(start_paused = true)]
async fn a_transaction_goes_to_the_group_of_its_first_account_or_key() {
    let seen: RequestLog = Arc::default();
    let asked = Arc::clone(&seen);
    let fake = FakeCluster::start(&[&[1], &[2]], &[], move |received| {
        let operations = received.transactions()[0].operations.len();
        let answer = transaction_reply(&received, COMMITTED, Some(vec![Yielded::Done(Nothing {}); operations]));
        asked.lock().unwrap().push(received);
        answer
    })
    .await;
    let client = fake.client().await;
    let cases = [
        (vec![put(key(1, 0)), put(key(1, 1))], (1, CommandKind::TransactionsAtOnce)),
        (vec![put(key(2, 0))], (2, CommandKind::TransactionsAtOnce)),
        (vec![put(key(2, 0)), put(key(1, 0))], (2, CommandKind::TransactionsAcrossAtOnce)),
        (vec![Operation::Read(AccountId(5)), put(key(2, 0))], (1, CommandKind::TransactionAcross)),
    ];
    for (operations, expected) in cases {
        let count = operations.len();
        let answer = client.transact(&transaction_of(operations), None).await;
        assert_eq!((answer.status, answer.attempts), (Status::Committed, 1));
        assert_eq!(answer.replies.map(|replies| replies.len()), Some(count));
        let received = seen.lock().unwrap().pop().unwrap();
        assert_eq!((received.request.group.0, received.command().kind), expected);
    }

    // The client rejects these two without a request: an account outside all ranges, and a transaction larger than a
    // frame.
    let outside = client.transact(&transaction_of(vec![Operation::Read(AccountId(999)), put(key(1, 0))]), None).await;
    assert_eq!((outside.status, outside.attempts), (Status::Rejected(Reason::NoSuchAccount), 0));
    let large = Value::new(vec![0; VALUE_LIMIT]).unwrap();
    let puts = (0..17).map(|_| Operation::Put(Put::new(key(1, 0), large.clone()))).collect();
    let too_large = client.transact(&transaction_of(puts), None).await;
    assert_eq!((too_large.status, too_large.attempts), (Status::Rejected(Reason::TooLarge), 0));
    assert!(seen.lock().unwrap().is_empty(), "nobody was asked");
}

#[tokio::test(start_paused = true)]
async fn a_transaction_is_resent_unchanged_until_its_result_is_final() {
    let seen: RequestLog = Arc::default();
    let asked = Arc::clone(&seen);
    let fake = FakeCluster::start(&[&[1]], &[], move |received| {
        let mut asked = asked.lock().unwrap();
        let answer = match asked.len() {
            0 => transaction_reply(&received, TransferResult::Retry, None),
            1 => Reply::Answer(Response::refused(RefusalReason::Overloaded)),
            2 => Reply::HangUp,
            _ => transaction_reply(&received, TransferResult::Done(Outcome::Rejected(Reason::Condition)), None),
        };
        asked.push(received);
        answer
    })
    .await;
    let client = fake.client().await;
    let answer = client.transact(&transaction_of(vec![put(key(1, 0))]), None).await;
    assert_eq!((answer.status, answer.attempts, answer.replies), (Status::Rejected(Reason::Condition), 4, None));
    let seen = seen.lock().unwrap();
    assert!(seen.iter().all(|received| received.transactions() == seen[0].transactions()), "under the same id");
    let kinds: Vec<CommandKind> = seen.iter().map(|received| received.command().kind).collect();
    let alone = CommandKind::Transaction;
    assert_eq!(kinds, [CommandKind::TransactionsAtOnce, alone, alone, alone], "waiting transactions delay no others");
}

#[tokio::test(start_paused = true)]
async fn missing_replies_of_a_commit_are_filled_in_only_if_all_are_done() {
    let fake = FakeCluster::start(&[&[1]], &[], |received| transaction_reply(&received, COMMITTED, None)).await;
    let client = fake.client().await;
    let answer = client.transact(&transaction_of(vec![put(key(1, 0)), Operation::Delete(key(1, 0))]), None).await;
    assert_eq!((answer.status, answer.replies), (Status::Committed, Some(vec![Yielded::Done(Nothing {}); 2])));
    let answer = client.transact(&transaction_of(vec![put(key(1, 0)), Operation::Get(key(1, 1))]), None).await;
    assert_eq!((answer.status, answer.replies), (Status::Committed, None), "what was read is not known any more");
}

#[tokio::test(start_paused = true)]
async fn a_transaction_without_an_answer_is_unknown_at_its_deadline_and_a_malformed_one_at_once() {
    let fake = FakeCluster::start(&[&[1]], &[], |_| Reply::Silence).await;
    let answer = fake.client().await.transact(&transaction_of(vec![put(key(1, 0))]), SHORT_DEADLINE).await;
    assert_eq!((answer.status, answer.replies), (Status::Unknown, None));
    let fake = FakeCluster::start(&[&[1]], &[], |_| refused(RefusalReason::Malformed, None)).await;
    let answer = fake.client().await.transact(&transaction_of(vec![put(key(1, 0))]), None).await;
    assert_eq!((answer.status, answer.attempts), (Status::Unknown, 1));
}

#[tokio::test(start_paused = true)]
async fn concurrent_transactions_are_batched_and_each_caller_gets_its_own_reply() {
    let counts: Arc<Mutex<Vec<u32>>> = Arc::default();
    let seen = Arc::clone(&counts);
    let fake = FakeCluster::start(&[&[1]], &[], move |received| {
        seen.lock().unwrap().push(received.command().count);
        let number = |transaction: &Transaction| transaction.id.0 as i64;
        let item = |(index, transaction): (u32, &Transaction)| {
            let replies = Some(vec![Yielded::Number(number(transaction))]);
            TransactionItem {
                index,
                done: TransactionDone {
                    result: COMMITTED,
                    replayed: false,
                    replies,
                    decision: None,
                    waited_for: None,
                    revision: None,
                },
            }
        };
        let items = (0..).zip(&received.transactions()).map(item).collect();
        Reply::Answer(Response::Transactions(TransactionsDone { items }))
    })
    .await;
    let client = fake.client().await;
    let mut callers = tokio::task::JoinSet::new();
    for id in 1..=50 {
        let client = client.clone();
        let add = Operation::Add(Add { key: key(1, 0), delta: 1 });
        let transaction = Transaction { id: TransferId(id), ..transaction_of(vec![add]) };
        callers.spawn(async move { (id, client.transact(&transaction, None).await.replies) });
    }
    let answers = callers.join_all().await;
    assert!(answers.iter().all(|(id, replies)| *replies == Some(vec![Yielded::Number(*id as i64)])), "{answers:?}");
    let counts = counts.lock().unwrap();
    assert_eq!(counts.iter().sum::<u32>(), 50);
    assert!(counts.len() < 25, "{counts:?}");
}

/// Pays from account 1 to each of these.
fn payment(id: u128, credits: &[u128]) -> Transaction {
    let legs = credits.iter().map(|credit| Operation::Transfer(transfer(0, 1, *credit)));
    Transaction { id: TransferId(id), ..transaction_of(legs.collect()) }
}

#[tokio::test(start_paused = true)]
async fn payments_over_eight_groups_share_two_lanes_for_each_home() {
    let counts: Arc<Mutex<Vec<u32>>> = Arc::default();
    let seen = Arc::clone(&counts);
    let one_node: &[u16] = &[1];
    let fake = FakeCluster::start(&[one_node; 8], &[], move |received| {
        seen.lock().unwrap().push(received.command().count);
        transaction_reply(&received, COMMITTED, None)
    })
    .await;
    let client = fake.client().await;
    let mut callers = tokio::task::JoinSet::new();
    for number in 0..1000 {
        let client = client.clone();
        let leg = Operation::Transfer(transfer(0, number % 8 * 100 + 1, number / 8 % 8 * 100 + 2));
        let payment = transaction_of(vec![leg]).named(format!("payment-{number}").parse::<TxnName>().unwrap());
        callers.spawn(async move { client.transact(&payment, None).await.status });
    }
    assert_eq!(callers.join_all().await, [Status::Committed; 1000]);

    // An idle lane sends its first four payments at once, and then all others together.
    let counts = counts.lock().unwrap();
    assert_eq!(counts.iter().sum::<u32>(), 1000);
    assert!(counts.iter().filter(|count| **count > 1).count() <= 16, "{counts:?}");
    assert!(counts.len() <= 16 * 5, "{counts:?}");
}

#[tokio::test(start_paused = true)]
async fn transactions_that_fit_no_bundle_are_combined_for_each_set_of_groups() {
    let counts: Arc<Mutex<Vec<usize>>> = Arc::default();
    let seen = Arc::clone(&counts);
    let fake = FakeCluster::start(&[&[1], &[2], &[3]], &[], move |received| {
        assert_eq!(
            (received.request.group, received.command().kind),
            (GroupId(1), CommandKind::TransactionsAcrossAtOnce)
        );
        let needs_g3: Vec<_> = received.transactions().iter().map(|transaction| transaction.id.0 <= 100).collect();
        assert!(needs_g3.iter().all(|needs| *needs == needs_g3[0]), "{needs_g3:?}");
        if needs_g3[0] {
            return Reply::Working; // g3 is down, so the coordinator keeps waiting.
        }
        seen.lock().unwrap().push(needs_g3.len());
        Reply::Answer(Response::Transactions(TransactionsDone { items: Vec::new() }))
    })
    .await;
    let client = fake.client().await;
    let pay = |id, credits| {
        let client = client.clone();
        let payment = payment(id, credits);
        tokio::spawn(async move { client.transact(&payment, None).await })
    };
    let _waiting: Vec<_> = (1..=100).map(|id| pay(id, &[101, 201])).collect();
    for payment in (101..=200).map(|id| pay(id, &[101, 102])).collect::<Vec<_>>() {
        let answer = payment.await.unwrap();
        assert_eq!((answer.status, answer.replies), (Status::Committed, Some(vec![Yielded::Done(Nothing {}); 2])));
    }
    assert!(counts.lock().unwrap().iter().any(|count| *count > 50), "{counts:?}");
}

#[tokio::test(start_paused = true)]
async fn a_transaction_across_groups_goes_alone_if_it_is_large_or_has_to_be_retried() {
    let kinds: Arc<Mutex<Vec<CommandKind>>> = Arc::default();
    let seen = Arc::clone(&kinds);
    let fake = FakeCluster::start(&[&[1], &[2], &[3], &[4]], &[], move |received| {
        let kind = received.command().kind;
        seen.lock().unwrap().push(kind);
        let late = |result: TransferResult| {
            let item = |result: TransferResult| TransactionItem { index: 0, done: result.into() };
            let first = Response::Transactions(TransactionsDone { items: vec![item(TransferResult::Waiting)] });
            Reply::Answers(
                [first, Response::Late(item(result))].map(|response| (received.correlation, response)).into(),
            )
        };
        match (kind, received.transactions()[0].id.0) {
            (CommandKind::TransactionsAcrossAtOnce, 1) => late(COMMITTED),
            (CommandKind::TransactionsAcrossAtOnce, 2) => late(TransferResult::Retry),
            (CommandKind::TransactionsAcrossAtOnce, 6) => late(TransferResult::Denied),
            _ => transaction_reply(&received, COMMITTED, None),
        }
    })
    .await;
    let client = fake.client().await;
    let together = CommandKind::TransactionsAcrossAtOnce;
    let alone = CommandKind::TransactionAcross;
    // The credited accounts, and the commands expected. Transaction 1 commits late, 2 must be retried, 3 needs three
    // groups, 4 needs too many groups, and 5 has too many transfers.
    let cases: [(&[u128], &[CommandKind]); 5] = [
        (&[101], &[together]),
        (&[101], &[together, alone]),
        (&[201, 101, 201], &[together]),
        (&[101, 201, 301], &[alone]),
        (&[101; 16], &[alone]),
    ];
    for (id, (credits, expected)) in (1..).zip(cases) {
        assert_eq!(client.transact(&payment(id, credits), None).await.status, Status::Committed);
        assert_eq!(std::mem::take(&mut *kinds.lock().unwrap()), expected, "{id}");
    }
    // A late denial of the only attempt is final, so it needs no retry.
    assert_eq!(client.transact(&payment(6, &[101]), None).await.status, Status::Denied);
    assert_eq!(*kinds.lock().unwrap(), [together]);
}

#[tokio::test(start_paused = true)]
async fn one_group_is_read_once_and_confirmed() {
    let reads = Arc::new(AtomicU32::new(0));
    let counter = Arc::clone(&reads);
    let fake = FakeCluster::start(&[&[1], &[2]], &[], move |received| {
        counter.fetch_add(1, Ordering::SeqCst);
        let query = query(&received).unwrap();
        assert!(query.confirmed);
        query_reply(query, 5)
    })
    .await;
    let client = fake.client().await;
    let gets = [key(1, 0), key(1, 1)].map(Operation::Get);
    let value = Yielded::Value(Some(Value::from(5).into()));
    assert_eq!(client.query(&gets, None).await, Ok(vec![value.clone(), value]));
    assert_eq!(reads.load(Ordering::SeqCst), 1);
    let nowhere = client.query(&[Operation::Read(AccountId(999))], None).await;
    assert_eq!(nowhere, Ok(vec![Yielded::Done(Nothing {})]), "such an account does not exist");
    assert_eq!(reads.load(Ordering::SeqCst), 1, "nobody was asked");
}

#[tokio::test(start_paused = true)]
async fn several_groups_are_read_until_nothing_has_changed_between_two_reads() {
    let seen: RequestLog = Arc::default();
    let asked = Arc::clone(&seen);
    // The second group changes between its first and its second read.
    let fake = FakeCluster::start(&[&[1], &[2]], &[], move |received| {
        let mut asked = asked.lock().unwrap();
        let group = received.request.group;
        let before = asked.iter().filter(|known: &&ReceivedRequest| known.request.group == group).count();
        let version = if group == GroupId(2) && before > 0 { 2 } else { 1 };
        let answer = query_reply(query(&received).unwrap(), version);
        asked.push(received);
        answer
    })
    .await;
    let gets = [key(2, 0), key(1, 0)].map(Operation::Get);
    let value = |number: i64| Yielded::Value(Some(Value::from(number).into()));
    assert_eq!(fake.client().await.query(&gets, None).await, Ok(vec![value(2), value(1)]));
    let confirmed: Vec<bool> = seen.lock().unwrap().iter().map(|received| query(received).unwrap().confirmed).collect();
    assert_eq!(confirmed, [false, false, true, true, true, true], "each pair began after the last one had ended");
}

#[tokio::test(start_paused = true)]
async fn data_that_is_in_doubt_or_keeps_changing_is_read_under_locks() {
    for in_doubt in [true, false] {
        let version = AtomicU32::new(0);
        let fake = FakeCluster::start(&[&[1], &[2]], &[], move |received| match query(&received) {
            Some(_) if in_doubt => Reply::Answer(Response::Queried(QueryDone { slot: Slot(1), found: None })),
            Some(query) => query_reply(query, u64::from(version.fetch_add(1, Ordering::SeqCst))),
            None => {
                assert_eq!(received.command().kind, CommandKind::TransactionAcross);
                let transaction: Transaction = from_slice(&received.command().body).unwrap();
                assert!(!transaction.writes() && transaction.operations.len() == 2);
                transaction_reply(
                    &received,
                    COMMITTED,
                    Some(vec![Yielded::Value(None), Yielded::Value(Some(Value::from(9).into()))]),
                )
            }
        })
        .await;
        let gets = [key(1, 0), key(2, 0)].map(Operation::Get);
        let expected = vec![Yielded::Value(None), Yielded::Value(Some(Value::from(9).into()))];
        assert_eq!(fake.client().await.query(&gets, None).await, Ok(expected), "in doubt: {in_doubt}");
    }
}
