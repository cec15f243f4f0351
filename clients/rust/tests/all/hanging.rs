//! Tests that hanging nodes barely delay responses, and cause few additional requests.
//!
//! Time is paused and only advances while all tasks wait, so the measured times are those that the client waits.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use drachma_client::{Client, ClientError, Level, Options, Status};
use drachma_protocol::ids::{AccountId, Ballot, GroupId, NodeId, Slot};
use drachma_protocol::message::client::{Call, LeaderDone, ReadDone, RefusalReason, Response, VersionedReply};
use drachma_protocol::message::level::ReplicaReadDone;
use drachma_protocol::message::operator::{LeaderPhase, LeaderStatus, NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::model::{Account, Reply as Value};
use tokio::time::Instant;

use crate::fake::{
    FakeCluster, ReceivedRequest, Reply, SHORT_DEADLINE, committed, refused, transfer, transfers_response,
};

/// How a node hangs.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Hang {
    /// It accepts connections and never responds.
    Frozen,
    /// Its address does not respond.
    Gone,
    /// It responds to Hello, and then to nothing.
    Mute,
}

const HANGS: [Hang; 3] = [Hang::Frozen, Hang::Gone, Hang::Mute];

/// A cluster in which the nodes `hanging` hang. The first of the others leads all groups.
async fn cluster(groups: &[&[u16]], hanging: &[u16], hang: Hang) -> FakeCluster {
    let mute: Vec<u16> = if hang == Hang::Mute { hanging.to_vec() } else { Vec::new() };
    let leaders: Vec<u16> =
        groups.iter().map(|nodes| *nodes.iter().find(|node| !hanging.contains(node)).unwrap()).collect();
    let down = if hang == Hang::Mute { &[] } else { hanging };
    let mut fake = FakeCluster::start(groups, down, move |received| {
        let leader = leaders[usize::from(received.request.group.0) - 1];
        match received.node {
            node if mute.contains(&node) => Reply::Silence,
            node if node == leader => answer(&received),
            _ => refused(RefusalReason::NotLeader, Some(leader)),
        }
    })
    .await;
    for node in hanging {
        match hang {
            Hang::Frozen => fake.freeze(*node),
            Hang::Gone => fake.cut_off(*node).await,
            Hang::Mute => {}
        }
    }
    fake
}

fn answer(received: &ReceivedRequest) -> Reply {
    match &received.request.call {
        Call::Read(call) => {
            let account = Account { id: call.account, ..Account::default() };
            Reply::Answer(Response::Read(ReadDone { account: Some(account), slot: Slot(1) }))
        }
        _ => committed(),
    }
}

async fn connect(fake: &FakeCluster, nodes: &[u16]) -> Client {
    let endpoints = nodes.iter().map(|node| fake.address(*node)).collect();
    Client::connect(Options { endpoints, ..fake.options() }).await.unwrap()
}

async fn millis<T>(future: impl Future<Output = T>) -> (T, u128) {
    let started_at = Instant::now();
    let value = future.await;
    (value, started_at.elapsed().as_millis())
}

#[tokio::test(start_paused = true)]
async fn a_new_client_has_its_answer_soon_whichever_node_hangs() {
    for hang in HANGS {
        for hanging in [1, 2, 3] {
            let fake = cluster(&[&[1, 2, 3]], &[hanging], hang).await;
            let first_transfer = async {
                let client = connect(&fake, &[1, 2, 3]).await;
                client.transfer(transfer(1, 1, 2), None).await.status
            };
            let (status, took) = millis(first_transfer).await;
            assert_eq!(status, Status::Committed);
            assert!(took <= 150, "{hang:?}, node {hanging}: {took} ms");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn two_of_five_that_hang_cost_no_more_than_a_moment_each() {
    for hang in HANGS {
        let fake = cluster(&[&[1, 2, 3, 4, 5]], &[1, 2], hang).await;
        let first_transfer = async {
            let client = connect(&fake, &[1, 2, 3, 4, 5]).await;
            client.transfer(transfer(1, 1, 2), None).await.status
        };
        let (status, took) = millis(first_transfer).await;
        assert_eq!(status, Status::Committed);
        assert!(took <= 250, "{hang:?}: {took} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_node_is_asked_last_in_all_groups() {
    for hang in HANGS {
        // The hanging node comes first in each group.
        let fake = cluster(&[&[1, 2, 3], &[1, 4, 5], &[1, 6, 7]], &[1], hang).await;
        let client = connect(&fake, &[7]).await;
        let (status, took) = millis(async { client.transfer(transfer(1, 1, 2), None).await.status }).await;
        assert_eq!(status, Status::Committed);
        assert!((30..=60).contains(&took), "{hang:?}: {took} ms");
        for group in [0, 1, 2] {
            let account = AccountId(group * 100 + 1);
            let (read, took) = millis(client.read(account, None)).await;
            assert_eq!(read.account.unwrap().unwrap().id, account);
            assert_eq!(took, 0, "{hang:?}, group {group}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_next_leader_is_found_soon_after_its_election() {
    // The followers redirect to the hanging node until they have elected another one.
    let started_at = Instant::now();
    let is_elected = move || started_at.elapsed() >= Duration::from_millis(400);
    let asked = Arc::new(AtomicU32::new(0));
    let counted = Arc::clone(&asked);
    let fake = FakeCluster::start(&[&[1, 2, 3]], &[], move |received| {
        counted.fetch_add(1, Ordering::SeqCst);
        match received.node {
            1 => Reply::Silence,
            3 if is_elected() => committed(),
            _ => refused(RefusalReason::NotLeader, Some(if is_elected() { 3 } else { 1 })),
        }
    })
    .await;
    let client = fake.client().await;
    let (answer, took) = millis(client.transfer(transfer(1, 1, 2), None)).await;
    assert_eq!(answer.status, Status::Committed);
    assert!((400..800).contains(&took), "{took} ms");
    assert!(asked.load(Ordering::SeqCst) <= 12, "{asked:?} requests");
    assert!(answer.attempts <= 12, "{answer:?}");
}

/// A group whose leader n1 responds only to reads of account 1. n3 is elected after `millis`, and n2 says so when it is
/// asked.
async fn with_election(millis: u64, watches: Arc<AtomicU32>) -> FakeCluster {
    let elected = Instant::now() + Duration::from_millis(millis);
    FakeCluster::start_with_leader_watch(&[&[1, 2, 3]], &[], move |received| {
        match (received.node, &received.request.call) {
            (1, Call::Read(call)) if call.account.0 == 1 => answer(&received),
            (1, _) | (3, Call::Leader(_)) => Reply::Silence,
            (_, Call::Leader(_)) => {
                watches.fetch_add(1, Ordering::SeqCst);
                Reply::Later(elected - Instant::now(), Response::Leader(LeaderDone { leader: Some(NodeId(3)) }))
            }
            (3, _) if Instant::now() >= elected => answer(&received),
            _ => refused(RefusalReason::NotLeader, Some(1)),
        }
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn all_requests_reach_the_successor_as_soon_as_it_is_named() {
    let started_at = Instant::now();
    let watches = Arc::new(AtomicU32::new(0));
    let fake = with_election(330, Arc::clone(&watches)).await;
    let client = connect(&fake, &[1]).await;
    // More reads than the budget for copies allows, and a batch that is too large for copies.
    let mut reads = tokio::task::JoinSet::new();
    for account in 2..100 {
        let client = client.clone();
        reads.spawn(async move { client.read(AccountId(account), None).await.account.is_ok() });
    }
    let batch: Vec<_> = (1..=1000).map(|id| transfer(id, 1, 2)).collect();
    assert!(client.transfers(&batch, None).await.iter().all(|answer| answer.status == Status::Committed));
    assert!(reads.join_all().await.into_iter().all(|is_read| is_read));
    assert!((330..=340).contains(&started_at.elapsed().as_millis()), "{:?}", started_at.elapsed());
    assert_eq!(watches.load(Ordering::SeqCst), 1);
}

#[tokio::test(start_paused = true)]
async fn failover_is_prompt_even_if_the_hanging_leader_answered_a_later_request() {
    let started_at = Instant::now();
    let fake = with_election(230, Arc::default()).await;
    let client = connect(&fake, &[1]).await;
    let (waiting, later) = tokio::join!(client.read(AccountId(2), None), client.read(AccountId(1), None));
    assert!(waiting.account.is_ok() && later.account.is_ok());
    assert!((230..=240).contains(&started_at.elapsed().as_millis()), "{:?}", started_at.elapsed());
}

#[tokio::test(start_paused = true)]
async fn the_connect_error_names_the_hanging_endpoint() {
    for hang in [Hang::Frozen, Hang::Gone] {
        let fake = cluster(&[&[1, 2]], &[1], hang).await;
        let options = Options { endpoints: vec![fake.address(1)], deadline: SHORT_DEADLINE, ..fake.options() };
        let (refused, took) = millis(Client::connect(options)).await;
        let Err(ClientError::Unreachable(text)) = refused else { panic!("{hang:?}: connecting succeeds") };
        assert!(text.contains(&fake.address(1)), "{text}");
        assert!((300..=310).contains(&took), "{took} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn an_overloaded_cluster_is_not_asked_twice_as_often() {
    // Each response takes a second, without any other bytes on the connection.
    let asked: Arc<Mutex<[u32; 4]>> = Arc::default();
    let counted = Arc::clone(&asked);
    let fake = FakeCluster::start(&[&[1, 2, 3]], &[], move |received| {
        counted.lock().unwrap()[usize::from(received.node)] += 1;
        match received.node {
            1 => Reply::Later(Duration::from_secs(1), transfers_response(Vec::new())),
            _ => refused(RefusalReason::NotLeader, Some(1)),
        }
    })
    .await;
    let client = connect(&fake, &[1]).await;
    for id in 1..=20 {
        assert_eq!(client.transfer(transfer(id, 1, 2), None).await.status, Status::Committed);
    }
    let [_, leader, others @ ..] = *asked.lock().unwrap();
    // Copies are only sent until the client knows the typical latency. The other nodes refuse requests cheaply; on
    // average at most two of them are asked for each transfer.
    assert!(leader <= 25, "{leader} requests for 20 transfers");
    assert!(others.iter().sum::<u32>() <= 40, "{others:?} requests to those that do not lead");
}

#[tokio::test(start_paused = true)]
async fn a_request_that_waits_at_a_living_node_is_not_sent_to_others() {
    // Reads of account 7 wait; all others get a response.
    let fake = FakeCluster::start(&[&[1, 2, 3]], &[], |received| match &received.request.call {
        _ if received.node != 1 => panic!("node {} does not lead", received.node),
        Call::Read(call) if call.account.0 == 7 => Reply::Silence,
        _ => answer(&received),
    })
    .await;
    let client = connect(&fake, &[1]).await;
    let waiting = tokio::spawn({
        let client = client.clone();
        async move { client.read(AccountId(7), Some(Duration::from_millis(450))).await }
    });
    while !waiting.is_finished() {
        assert!(client.read(AccountId(1), None).await.account.is_ok());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let read = waiting.await.unwrap();
    assert_eq!((read.account, read.attempts), (Err(Status::Unknown), 1));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_works_on_a_request_gets_no_copy_and_neither_do_the_others() {
    let asked = Arc::new(AtomicU32::new(0));
    let counted = Arc::clone(&asked);
    let fake = FakeCluster::start(&[&[1, 2, 3], &[4]], &[], move |received| {
        assert_eq!(received.node, 1, "the others do not lead");
        counted.fetch_add(1, Ordering::SeqCst);
        Reply::Working
    })
    .await;
    let client = connect(&fake, &[1]).await;
    let deadline = Some(Duration::from_secs(9));
    // One and many transfers, within a group and across groups.
    let large = |credit| (1..=1000).map(|id| transfer(id, 1, credit)).collect::<Vec<_>>();
    for batch in [vec![transfer(1, 1, 2)], vec![transfer(1, 1, 101)], large(2), large(101)] {
        let answers = client.transfers(&batch, deadline).await;
        assert!(answers.iter().all(|answer| (answer.status, answer.attempts) == (Status::Unknown, 1)), "{answers:?}");
    }
    assert_eq!(asked.load(Ordering::SeqCst), 4);
}

#[tokio::test(start_paused = true)]
async fn a_request_that_was_lost_on_a_working_connection_is_repeated_soon() {
    let asked = AtomicU32::new(0);
    let fake = FakeCluster::start(&[&[1]], &[], move |_| match asked.fetch_add(1, Ordering::SeqCst) {
        0 => Reply::Lost,
        _ => committed(),
    })
    .await;
    let client = connect(&fake, &[1]).await;
    let (answer, took) = millis(client.transfer(transfer(1, 1, 2), None)).await;
    assert_eq!((answer.status, answer.attempts), (Status::Committed, 2));
    assert!(took <= 50, "{took} ms");
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_hangs_does_not_hold_up_reads_of_a_session() {
    for hang in HANGS {
        let mute = move |node| hang == Hang::Mute && node == 1;
        let down: &[u16] = if hang == Hang::Mute { &[] } else { &[1] };
        let mut fake = FakeCluster::start(&[&[1, 2, 3]], down, move |received| {
            let Call::ReplicaRead(_) = &received.request.call else { panic!("another question") };
            if mute(received.node) {
                return Reply::Silence;
            }
            let found = vec![VersionedReply { reply: Value::Account(Account::default()), version: Slot(1) }];
            Reply::Answer(Response::ReplicaRead(ReplicaReadDone { slot: Slot(1), age: None, found: Some(found) }))
        })
        .await;
        match hang {
            Hang::Frozen => fake.freeze(1),
            Hang::Gone => fake.cut_off(1).await,
            Hang::Mute => {}
        }
        let client = connect(&fake, &[2]).await;
        let session = client.session();
        let mut slow = 0;
        for _ in 0..20 {
            let (read, took) = millis(session.read(AccountId(1), Level::Session, None)).await;
            assert!(read.is_ok());
            assert!(took <= 60, "{hang:?}: {took} ms");
            slow += u32::from(took > 0);
        }
        assert!(slow <= 1, "{hang:?}: {slow} reads waited for the hanging node");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_hangs_does_not_hold_up_the_command_line() {
    for hang in HANGS {
        let down: &[u16] = if hang == Hang::Mute { &[] } else { &[1] };
        let mut fake = FakeCluster::start(&[&[1, 2, 3]], down, |received| {
            let leads = received.node == 3;
            let status = LeaderStatus {
                phase: if leads { LeaderPhase::Serving } else { LeaderPhase::Following },
                ballot: Ballot::default(),
                leader: Some(NodeId(3)),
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
            match received.node {
                1 => Reply::Silence,
                _ => Reply::Answer(Response::Operator(OperatorAnswer::LeaderStatus(status))),
            }
        })
        .await;
        match hang {
            Hang::Frozen => fake.freeze(1),
            Hang::Gone => fake.cut_off(1).await,
            Hang::Mute => {}
        }
        let client = connect(&fake, &[2]).await;
        let timeout = Duration::from_secs(5);
        let (leader, took) = millis(client.leader(GroupId(1), timeout)).await;
        assert_eq!((leader.unwrap().0, took), (NodeId(3), 0), "{hang:?}");
        let call = |node| (NodeId(node), GroupId(1), OperatorCall::LeaderStatus(NoArguments {}));
        let (answers, took) = millis(client.operators(vec![call(1), call(2), call(3)], timeout)).await;
        assert_eq!(answers.iter().map(Result::is_ok).collect::<Vec<_>>(), [false, true, true]);
        assert!((500..=501).contains(&took), "{hang:?}: {took} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn a_deadline_is_kept_while_the_leader_is_lost_and_its_followers_hang() {
    let mut fake = FakeCluster::start(&[&[1, 2, 3], &[4]], &[2, 3], |_| Reply::HangUp).await;
    fake.freeze(2);
    fake.freeze(3);
    let client = connect(&fake, &[1]).await;
    let (answer, took) = millis(client.transfer(transfer(1, 1, 101), Some(Duration::from_millis(50)))).await;
    assert!(matches!(answer.status, Status::Unknown | Status::Unavailable), "{answer:?}");
    assert!((50..=51).contains(&took), "{took} ms");
}

#[tokio::test(start_paused = true)]
async fn a_silent_connection_to_a_node_that_still_leads_is_replaced_within_a_second() {
    let first = Mutex::new(None);
    let fake = FakeCluster::start(&[&[1, 2, 3]], &[], move |received| {
        if received.node != 1 {
            return refused(RefusalReason::NotLeader, Some(1));
        }
        // The connection is forgotten after its first transfer.
        let mut first = first.lock().unwrap();
        if *first == Some(received.connection) {
            return Reply::Silence;
        }
        first.get_or_insert(received.connection);
        committed()
    })
    .await;
    let client = connect(&fake, &[1]).await;
    assert_eq!(client.transfer(transfer(1, 1, 2), None).await.status, Status::Committed);
    let (answer, took) = millis(client.transfer(transfer(2, 1, 2), None)).await;
    assert_eq!(answer.status, Status::Committed);
    assert!(took < 1_000, "{took} ms");
}
