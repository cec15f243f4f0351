//! Tests the client against fake nodes.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::fake::{
    FakeCluster, Reply, RequestLog, SHORT_DEADLINE, committed, item, refused, transfer, transfers_response,
};
use drachma_client::{Client, ClientError, LookupError, Options, Status};
use drachma_protocol::ids::{AccountId, GroupId, NodeId, Slot, TransferId, TxnId};
use drachma_protocol::ids::{Ballot, ClusterId};
use drachma_protocol::message::client::{
    Call, CreatedDone, OutcomeDone, QueryDone, ReadDone, RefusalReason, Response, VersionedReply,
};
use drachma_protocol::message::operator::{LeaderPhase, LeaderStatus, NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::model::{
    self, Account, CreateResult, IdRecord, ItemResult, List, ListOf, ListPage, ListedRows, NewAccount, Operation,
    Outcome, Reason, TransferResult,
};
use drachma_protocol::time::Date;
use drachma_protocol::wire::codec::from_slice;
use drachma_protocol::wire::frame::{self, FrameKind, LIMIT_PEER};

#[tokio::test(start_paused = true)]
async fn hello_passes_and_the_map_is_learnt_from_any_endpoint() {
    let fake = FakeCluster::start(&[&[1, 2, 3]], &[], |_| committed()).await;
    let mut options = fake.options();
    // The first endpoint is a port without a listener.
    options.endpoints.insert(0, "127.0.0.1:1".to_owned());
    options.cluster = None;
    let client = Client::connect(options).await.unwrap();
    assert_eq!(client.map(), *fake.map.lock().unwrap());
}

#[tokio::test(start_paused = true)]
async fn connecting_fails_for_another_cluster_or_without_a_reachable_endpoint() {
    let fake = FakeCluster::start(&[&[1]], &[], |_| committed()).await;
    let options = Options { cluster: Some(ClusterId(1)), ..fake.options() };
    assert!(matches!(Client::connect(options).await, Err(ClientError::Protocol(text)) if text.contains("Cluster")));
    let endpoints = vec!["127.0.0.1:1".to_owned()];
    let options = Options { endpoints, deadline: SHORT_DEADLINE, ..Options::default() };
    assert!(matches!(Client::connect(options).await, Err(ClientError::Unreachable(_))));
    let none = Options { endpoints: Vec::new(), deadline: SHORT_DEADLINE, ..Options::default() };
    assert!(matches!(Client::connect(none).await, Err(ClientError::Unreachable(_))));
}

/// Responds to two commands at once, in reverse order, so that two are always in progress while transfers wait.
async fn a_thousand_transfers_share_one_connection() {
    let held: Mutex<(usize, Vec<(u64, Response)>)> = Mutex::default();
    let commands = Arc::new(AtomicU32::new(0));
    let counted = Arc::clone(&commands);
    let connections: Arc<Mutex<BTreeSet<u64>>> = Arc::default();
    let seen = Arc::clone(&connections);
    let fake = FakeCluster::start(&[&[1]], &[], move |received| {
        seen.lock().unwrap().insert(received.connection);
        let reason = TransferResult::Done(Outcome::Rejected(Reason::Closed));
        let transfers = received.transfers();
        let odd = (0..).zip(&transfers).filter(|(_, transfer)| transfer.id.0 % 2 == 1);
        let items = odd.map(|(index, _)| item(index, reason)).collect();
        counted.fetch_add(1, Ordering::SeqCst);
        let (arrived, held) = &mut *held.lock().unwrap();
        *arrived += transfers.len();
        held.push((received.correlation, transfers_response(items)));
        if *arrived < 500 && held.len() < 2 {
            return Reply::Silence;
        }
        // Responses may arrive in any order.
        held.reverse();
        Reply::Answers(std::mem::take(held))
    })
    .await;
    let client = fake.client().await;
    let mut tasks = tokio::task::JoinSet::new();
    for id in 2..1002 {
        let client = client.clone();
        tasks.spawn(async move { (id, client.transfer(transfer(id, 1, 2), None).await) });
    }
    for (id, answer) in tasks.join_all().await {
        let expected = if id % 2 == 1 { Status::Rejected(Reason::Closed) } else { Status::Committed };
        assert_eq!((answer.status, answer.attempts), (expected, 1), "transfer {id}");
    }
    assert_eq!(connections.lock().unwrap().len(), 1);
    assert!(commands.load(Ordering::SeqCst) < 500, "transfers are collected while two commands are in progress");
}

#[tokio::test(start_paused = true)]
async fn a_thousand_transfers_share_one_connection_on_one_thread() {
    a_thousand_transfers_share_one_connection().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "gate: the clock of several threads cannot be paused"]
async fn a_thousand_transfers_share_one_connection_on_two_threads() {
    a_thousand_transfers_share_one_connection().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_hint_is_followed_and_remembered() {
    let seen: RequestLog = Arc::default();
    let asked = Arc::clone(&seen);
    let fake = FakeCluster::start(&[&[1, 2, 3]], &[], move |received| {
        let node = received.node;
        asked.lock().unwrap().push(received);
        if node == 3 { committed() } else { refused(RefusalReason::NotLeader, Some(3)) }
    })
    .await;
    let client = fake.client().await;
    let first = client.transfer(transfer(1, 1, 2), None).await;
    assert_eq!((first.status, first.attempts), (Status::Committed, 2));
    let second = client.transfer(transfer(2, 1, 2), None).await;
    assert_eq!((second.status, second.attempts), (Status::Committed, 1));
    let nodes: Vec<u16> = seen.lock().unwrap().iter().map(|received| received.node).collect();
    assert_eq!(nodes, [1, 3, 3]);
}

#[tokio::test(start_paused = true)]
async fn nodes_that_all_deny_a_quorum_are_unavailable() {
    let fake = FakeCluster::start(&[&[1, 2, 3]], &[], |_| refused(RefusalReason::NoQuorum, None)).await;
    let answer = fake.client().await.transfer(transfer(1, 1, 2), SHORT_DEADLINE).await;
    assert_eq!(answer.status, Status::Unavailable);
    assert!(answer.attempts >= 3);
}

#[tokio::test(start_paused = true)]
async fn one_node_without_a_quorum_is_unknown_not_unavailable() {
    let fake = FakeCluster::start(&[&[1, 2, 3]], &[], |received| match received.node {
        1 => refused(RefusalReason::NoQuorum, None),
        _ => refused(RefusalReason::NotLeader, None),
    })
    .await;
    let answer = fake.client().await.transfer(transfer(1, 1, 2), SHORT_DEADLINE).await;
    assert_eq!(answer.status, Status::Unknown);
}

#[tokio::test(start_paused = true)]
async fn silence_is_unknown_at_the_deadline() {
    let fake = FakeCluster::start(&[&[1, 2, 3]], &[], |_| Reply::Silence).await;
    let client = fake.client().await;
    let began = tokio::time::Instant::now();
    let answer = client.transfer(transfer(1, 1, 2), SHORT_DEADLINE).await;
    assert_eq!((answer.status, answer.attempts), (Status::Unknown, 3), "each node is asked once");
    assert!((300..=301).contains(&began.elapsed().as_millis()), "{:?}", began.elapsed());
    assert_eq!(client.read(AccountId(1), SHORT_DEADLINE).await.account, Err(Status::Unknown));
    assert_eq!(
        client.lookup(TxnId { id: TransferId(1), first: AccountId(1) }, SHORT_DEADLINE).await,
        Err(LookupError::NotFinal(Status::Unknown))
    );
}

/// The first copy may have arrived, and may commit later.
#[tokio::test(start_paused = true)]
async fn refused_retries_after_a_lost_attempt_end_as_unknown() {
    for why in [RefusalReason::Overloaded, RefusalReason::Expired, RefusalReason::NotLeader] {
        let copies = AtomicU32::new(0);
        let fake = FakeCluster::start(&[&[1, 2, 3]], &[], move |_| match copies.fetch_add(1, Ordering::SeqCst) {
            0 => Reply::HangUp,
            _ => refused(why, None),
        })
        .await;
        let answer = fake.client().await.transfer(transfer(1, 1, 2), SHORT_DEADLINE).await;
        assert!(answer.attempts > 1);
        assert_eq!(answer.status, Status::Unknown, "{why:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_majority_that_refuses_connections_is_unavailable() {
    // The remaining node does not lead. Without a majority there is no leader.
    let fake = FakeCluster::start(&[&[1, 2, 3]], &[1, 3], |_| refused(RefusalReason::NotLeader, None)).await;
    let client = fake.client().await;
    let answer = client.transfer(transfer(1, 1, 2), SHORT_DEADLINE).await;
    assert_eq!(answer.status, Status::Unavailable);
    assert_eq!(client.read(AccountId(1), SHORT_DEADLINE).await.account, Err(Status::Unavailable));
    let created =
        client.create_accounts(&[NewAccount { id: AccountId(1), ..NewAccount::default() }], SHORT_DEADLINE).await;
    assert_eq!(created, [Err(Status::Unavailable)]);
}

#[tokio::test(start_paused = true)]
async fn a_minority_that_refuses_connections_is_passed_over() {
    let fake = FakeCluster::start(&[&[1, 2, 3]], &[1], |received| match received.node {
        3 => committed(),
        // Hints to unreachable nodes are ignored.
        _ => refused(RefusalReason::NotLeader, Some(1)),
    })
    .await;
    let answer = fake.client().await.transfer(transfer(1, 1, 2), None).await;
    assert_eq!((answer.status, answer.attempts), (Status::Committed, 2));
}

#[tokio::test(start_paused = true)]
async fn a_lost_connection_is_followed_by_the_same_id_and_body() {
    let seen: RequestLog = Arc::default();
    let asked = Arc::clone(&seen);
    let fake = FakeCluster::start(&[&[1]], &[], move |received| {
        let mut asked = asked.lock().unwrap();
        asked.push(received);
        if asked.len() == 1 {
            return Reply::HangUp;
        }
        let replayed = ItemResult { replayed: true, ..item(0, TransferResult::Done(Outcome::Committed)) };
        Reply::Answer(transfers_response(vec![replayed]))
    })
    .await;
    let answer = fake.client().await.transfer(transfer(7, 1, 2), None).await;
    assert_eq!((answer.status, answer.attempts, answer.replayed), (Status::Committed, 2, true));
    let seen = seen.lock().unwrap();
    let first = seen[0].command();
    let second = seen[1].command();
    assert_ne!(seen[0].connection, seen[1].connection);
    assert_eq!(first.body, second.body);
    assert_eq!((first.kind, first.count), (second.kind, second.count));
    assert!(second.deadline < first.deadline, "the request contains the remaining time");
}

#[tokio::test(start_paused = true)]
async fn a_frame_over_the_limit_closes_the_connection_before_memory_is_taken() {
    let seen: RequestLog = Arc::default();
    let asked = Arc::clone(&seen);
    let fake = FakeCluster::start(&[&[1]], &[], move |received| {
        let mut asked = asked.lock().unwrap();
        asked.push(received);
        match asked.len() {
            // Announces a frame that never arrives. A client that trusted the length would wait forever.
            1 => Reply::Raw(u32::try_from(LIMIT_PEER + 1 - 8).unwrap().to_be_bytes().to_vec()),
            2 => Reply::Raw(vec![0xff; 64]),
            _ => committed(),
        }
    })
    .await;
    let answer = fake.client().await.transfer(transfer(1, 1, 2), None).await;
    assert_eq!((answer.status, answer.attempts), (Status::Committed, 3));
    let connections: BTreeSet<u64> = seen.lock().unwrap().iter().map(|received| received.connection).collect();
    assert_eq!(connections.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_wrong_checksum_causes_a_retry_and_an_unknown_correlation_id_is_ignored() {
    let tries = AtomicU32::new(0);
    let fake = FakeCluster::start(&[&[1]], &[], move |received| {
        let mut bytes = Vec::new();
        match tries.fetch_add(1, Ordering::SeqCst) {
            0 => {
                frame::encode(
                    &mut bytes,
                    frame::NEWEST,
                    FrameKind::Response,
                    received.correlation,
                    &transfers_response(Vec::new()),
                );
                bytes[21] ^= 1;
            }
            _ => {
                frame::encode(
                    &mut bytes,
                    frame::NEWEST,
                    FrameKind::Response,
                    999_999,
                    &transfers_response(vec![item(0, TransferResult::Retry)]),
                );
                frame::encode(
                    &mut bytes,
                    frame::NEWEST,
                    FrameKind::Response,
                    received.correlation,
                    &transfers_response(Vec::new()),
                );
            }
        }
        Reply::Raw(bytes)
    })
    .await;
    let answer = fake.client().await.transfer(transfer(1, 1, 2), None).await;
    assert_eq!((answer.status, answer.attempts), (Status::Committed, 2));
}

#[tokio::test(start_paused = true)]
async fn the_answer_to_an_earlier_try_is_taken() {
    // The first node responds after the second one was asked, too.
    let fake = FakeCluster::start(&[&[1, 2]], &[], |received| match received.node {
        1 => Reply::Later(Duration::from_millis(200), transfers_response(Vec::new())),
        _ => Reply::Silence,
    })
    .await;
    let answer = fake.client().await.transfer(transfer(1, 1, 2), None).await;
    assert_eq!((answer.status, answer.attempts), (Status::Committed, 2));
}

#[tokio::test(start_paused = true)]
async fn new_accounts_get_their_results_in_order() {
    let fake = FakeCluster::start(&[&[1]], &[], |received| {
        let accounts: Vec<NewAccount> = from_slice(&received.command().body).unwrap();
        let results = accounts.iter().map(|account| match account.id.0 {
            50 => CreateResult::Exists,
            _ => CreateResult::Created,
        });
        Reply::Answer(Response::Created(CreatedDone { results: results.collect() }))
    })
    .await;
    let accounts = [50, 999, 51].map(|id| NewAccount { id: AccountId(id), ledger: 1, ..NewAccount::default() });
    let results = fake.client().await.create_accounts(&accounts, None).await;
    assert_eq!(results, [Ok(CreateResult::Exists), Ok(CreateResult::Moved), Ok(CreateResult::Created)]);
}

#[tokio::test(start_paused = true)]
async fn a_new_account_is_only_denied_if_no_other_attempt_can_have_created_it() {
    let created = |result| Reply::Answer(Response::Created(CreatedDone { results: vec![result] }));
    let deposed = || refused(RefusalReason::Deposed, None);
    let moved = || refused(RefusalReason::Moved, None);
    for (replies, expected) in [
        (vec![created(CreateResult::Denied)], Status::Denied),
        (vec![moved(), created(CreateResult::Moved), created(CreateResult::Denied)], Status::Denied),
        (vec![deposed(), created(CreateResult::Denied)], Status::Unknown),
        (vec![deposed(), refused(RefusalReason::Denied, None)], Status::Unknown),
        (vec![deposed(), moved(), created(CreateResult::Denied)], Status::Unknown),
        (vec![deposed(), created(CreateResult::Moved), created(CreateResult::Denied)], Status::Unknown),
    ] {
        let replies = Mutex::new(replies.into_iter());
        let fake = FakeCluster::start(&[&[1]], &[], move |_| replies.lock().unwrap().next().unwrap()).await;
        let account = NewAccount { id: AccountId(50), ledger: 1, ..NewAccount::default() };
        assert_eq!(fake.client().await.create_accounts(&[account], None).await, [Err(expected)]);
    }
}

#[tokio::test(start_paused = true)]
async fn reads_cancels_and_lookups() {
    let fake = FakeCluster::start(&[&[1], &[2]], &[], |received| {
        Reply::Answer(match &received.request.call {
            Call::Read(call) => {
                let account = Account { id: call.account, credits_posted: 5, ..Account::default() };
                Response::Read(ReadDone { account: Some(account).filter(|account| account.id.0 != 3), slot: Slot(9) })
            }
            Call::Cancel(_) => Response::Outcome(OutcomeDone { outcome: Some(Outcome::Rejected(Reason::Cancelled)) }),
            Call::Lookup(call) => {
                Response::Outcome(OutcomeDone { outcome: (call.txn.id.0 == 1).then_some(Outcome::Committed) })
            }
            other => panic!("{other:?}"),
        })
    })
    .await;
    let client = fake.client().await;
    let read = client.read(AccountId(101), None).await;
    assert_eq!((read.account.unwrap().unwrap().credits_posted, read.slot, read.attempts), (5, Slot(9), 1));
    assert_eq!(client.read(AccountId(3), None).await.account, Ok(None));
    let nowhere = client.read(AccountId(201), None).await;
    assert_eq!((nowhere.account, nowhere.attempts), (Ok(None), 0));
    let txn = |id, first| TxnId { id: TransferId(id), first: AccountId(first) };
    let cancelled = client.settle(txn(1, 1), None).await;
    assert_eq!((cancelled.status, cancelled.replayed), (Status::Rejected(Reason::Cancelled), false));
    assert_eq!(client.lookup(txn(1, 1), None).await, Ok(Some(Outcome::Committed)));
    let no_such_account = Outcome::Rejected(Reason::NoSuchAccount);
    assert_eq!(client.lookup(txn(1, 999), None).await, Ok(Some(no_such_account)));
    assert_eq!(client.settle(txn(1, 999), None).await.status, no_such_account.into());
}

/// Account 101 belongs to the second group, and has a committed transfer with id 2.
#[tokio::test(start_paused = true)]
async fn cancel_and_lookup_fail_if_the_id_committed_under_another_account() {
    let txn = |id, first| TxnId { id: TransferId(id), first: AccountId(first) };
    let paid = move |id| {
        let paid = transfer(2, 101, 1);
        let txn = TxnId::from(&paid);
        let outcome = Outcome::Committed;
        let at = Date(5);
        let transfer = Some(paid);
        if id == TransferId(2) {
            vec![IdRecord {
                txn,
                outcome,
                at,
                transfer,
                state: None,
                blame: None,
                transaction: None,
                is_reversal: false,
                is_imported: false,
            }]
        } else {
            Vec::new()
        }
    };
    let fake = FakeCluster::start(&[&[1], &[2]], &[], move |received| {
        Reply::Answer(match &received.request.call {
            Call::Lookup(_) => Response::Outcome(OutcomeDone { outcome: None }),
            Call::Cancel(call) if call.txn.id.0 == 3 => {
                Response::Outcome(OutcomeDone { outcome: Some(Outcome::Rejected(Reason::Cancelled)) })
            }
            Call::Query(call) => {
                let [Operation::List(List { of: ListOf::Id(id), .. })] = call.operations[..] else {
                    panic!("{call:?}")
                };
                let rows = if received.request.group == GroupId(2) { paid(id) } else { Vec::new() };
                let reply =
                    model::Reply::Listed(ListPage { rows: ListedRows::Recorded(rows), next: None, by: Vec::new() });
                Response::Queried(QueryDone {
                    slot: Slot(1),
                    found: Some(vec![VersionedReply { reply, version: Slot(1) }]),
                })
            }
            other => panic!("{other:?}"),
        })
    })
    .await;
    let client = fake.client().await;
    assert_eq!(client.find(TransferId(2), None).await, Ok(paid(TransferId(2))));
    let other = LookupError::OtherAccount(AccountId(101));
    assert_eq!(client.lookup(txn(2, 1), None).await, Err(other));
    assert_eq!(client.cancel(txn(2, 1), None).await, Err(other), "no cancel was sent");
    assert_eq!(client.lookup(txn(3, 1), None).await, Ok(None));
    assert_eq!(client.cancel(txn(3, 1), None).await, Ok(Outcome::Rejected(Reason::Cancelled)));
}

#[tokio::test(start_paused = true)]
async fn an_operator_call_goes_to_one_node_once() {
    let status = LeaderStatus {
        phase: LeaderPhase::Serving,
        ballot: Ballot::default(),
        leader: Some(NodeId(2)),
        no_quorum: false,
        waiting: 0,
        in_flight: 0,
        elections: 1,
        pre_votes: 0,
        old_copies: Vec::new(),
        latency: Box::default(),
        clocks: None,
        differ: Vec::new(),
        forked: Vec::new(),
        followers: Vec::new(),
        members: None,
    };
    let answer = OperatorAnswer::LeaderStatus(status);
    let response = answer.clone();
    let fake = FakeCluster::start(&[&[1, 2, 3]], &[3], move |received| {
        if received.node == 1 {
            refused(RefusalReason::WrongNode, None)
        } else {
            Reply::Answer(Response::Operator(response.clone()))
        }
    })
    .await;
    let client = fake.client().await;
    let call = || OperatorCall::LeaderStatus(NoArguments {});
    let ask = |node| client.operator(NodeId(node), GroupId(1), call(), Duration::from_secs(5));
    assert_eq!(ask(2).await.unwrap(), answer);
    assert!(matches!(ask(1).await, Err(ClientError::Protocol(text)) if text.contains("WrongNode")));
    assert!(matches!(ask(3).await, Err(ClientError::Unreachable(_))));
    assert!(matches!(ask(4).await, Err(ClientError::Protocol(_))));
}

#[tokio::test(start_paused = true)]
async fn a_request_that_is_found_malformed_is_not_repeated() {
    let fake = FakeCluster::start(&[&[1]], &[], |_| refused(RefusalReason::Malformed, None)).await;
    let answer = fake.client().await.transfer(transfer(1, 1, 2), None).await;
    assert_eq!((answer.status, answer.attempts), (Status::Unknown, 1));
}

#[tokio::test(start_paused = true)]
async fn an_overloaded_node_is_asked_again() {
    let tries = AtomicU32::new(0);
    let fake = FakeCluster::start(&[&[1, 2, 3]], &[], move |received| {
        assert_eq!(received.node, 1, "the others would only redirect to it");
        match tries.fetch_add(1, Ordering::SeqCst) {
            0 => refused(RefusalReason::Overloaded, None),
            1 => refused(RefusalReason::Expired, None),
            _ => committed(),
        }
    })
    .await;
    let answer = fake.client().await.transfer(transfer(1, 1, 2), None).await;
    assert_eq!((answer.status, answer.attempts), (Status::Committed, 3));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_comes_back_is_found_before_the_deadline() {
    // Only the node that is down at first could lead.
    let mut fake = FakeCluster::start(&[&[1, 2, 3]], &[1], |_| refused(RefusalReason::NotLeader, Some(1))).await;
    let client = fake.client().await;
    let asking = tokio::spawn({
        let client = client.clone();
        async move { client.transfer(transfer(1, 1, 2), None).await }
    });
    fake.revive(1, |_| committed());
    assert_eq!(asking.await.unwrap().status, Status::Committed);
}

#[tokio::test(start_paused = true)]
async fn connections_close_with_the_last_client() {
    let fake = FakeCluster::start(&[&[1]], &[], |_| committed()).await;
    let client = fake.client().await;
    let clone = client.clone();
    assert_eq!(client.transfer(transfer(1, 1, 2), None).await.status, Status::Committed);
    drop(client);
    assert_eq!(clone.transfer(transfer(2, 1, 2), None).await.status, Status::Committed);
    drop(clone);
    // Returns when the other side has closed all connections.
    fake.until_all_closed().await;
}

#[tokio::test(start_paused = true)]
async fn a_deadline_that_overflows_the_clock_means_no_deadline() {
    let fake = FakeCluster::start(&[&[1]], &[], |_| committed()).await;
    let answer = fake.client().await.transfer(transfer(1, 1, 2), Some(Duration::MAX)).await;
    assert_eq!(answer.status, Status::Committed);
}

/// The machine at the other end may have lost power, which TCP would only notice after minutes.
#[tokio::test(start_paused = true)]
async fn a_connection_that_stays_silent_is_given_up() {
    let silent = Mutex::new(None);
    let fake = FakeCluster::start(&[&[1]], &[], move |received| {
        let first = *silent.lock().unwrap().get_or_insert(received.connection);
        if received.connection == first { Reply::Silence } else { committed() }
    })
    .await;
    let minute = Some(Duration::from_secs(60));
    assert_eq!(fake.client().await.transfer(transfer(1, 1, 2), minute).await.status, Status::Committed);
}

#[tokio::test(start_paused = true)]
async fn a_request_without_a_deadline_outlives_a_node_that_was_away() {
    let mut fake = FakeCluster::start(&[&[1], &[2]], &[2], |_| committed()).await;
    let options = Options { deadline: None, ..fake.options() };
    let client = Client::connect(options).await.unwrap();
    let short = client.transfer(transfer(1, 101, 102), SHORT_DEADLINE).await;
    assert_eq!((short.status, short.attempts), (Status::Unavailable, 0));
    let asking = tokio::spawn({
        let client = client.clone();
        async move { client.transfer(transfer(1, 101, 102), None).await }
    });
    let (deadline_sender, mut deadlines) = tokio::sync::mpsc::unbounded_channel();
    fake.revive(2, move |received| {
        deadline_sender.send(received.command().deadline).unwrap();
        committed()
    });
    assert_eq!(asking.await.unwrap().status, Status::Committed);
    assert_eq!(deadlines.recv().await.unwrap().as_millis(), 10_000);
}

#[tokio::test(start_paused = true)]
async fn account_creation_is_retried_after_moved_unless_the_id_is_reserved() {
    let tries = AtomicU32::new(0);
    let fake = FakeCluster::start(&[&[1]], &[], move |_| {
        match tries.fetch_add(1, Ordering::SeqCst) {
            0 => refused(RefusalReason::Moved, None),
            // The map does not change, as while no group has the shard.
            1..4 => Reply::Answer(Response::Created(CreatedDone { results: vec![CreateResult::Moved] })),
            _ => Reply::Answer(Response::Created(CreatedDone { results: vec![CreateResult::Created] })),
        }
    })
    .await;
    let accounts = [50, u128::MAX].map(|id| NewAccount { id: AccountId(id), ..NewAccount::default() });
    let results = fake.client().await.create_accounts(&accounts, None).await;
    assert_eq!(results, [Ok(CreateResult::Created), Ok(CreateResult::Moved)]);
}

#[tokio::test(start_paused = true)]
async fn retries_back_off_while_the_leader_is_silent() {
    let fake = FakeCluster::start(&[&[1, 2, 3]], &[3], |received| match received.node {
        1 => Reply::Silence,
        _ => refused(RefusalReason::NotLeader, Some(1)),
    })
    .await;
    let answer = fake.client().await.transfer(transfer(7, 1, 2), Some(Duration::from_millis(1_200))).await;
    assert_eq!(answer.status, Status::Unknown);
    assert!((2..10).contains(&answer.attempts), "{answer:?}");
}
