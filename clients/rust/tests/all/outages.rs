//! Tests that requests which wait through an outage share their retries. `clients/tests/test_outages.py` has real
//! nodes.
//!
//! Time is paused and only advances while all tasks wait, so the counts do not depend on the machine.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use drachma_client::{Client, GroupDown, Status, fail_fast};
use drachma_protocol::ids::{AccountId, GroupId, NodeId, Slot};
use drachma_protocol::message::client::{Call, LeaderDone, ReadDone, RefusalReason, Response};
use drachma_protocol::model::TransferResult;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use crate::fake::{FakeCluster, ReceivedRequest, Reply, committed, item, refused, transfer, transfers_response};

const WAITING: u128 = 1000;
const OUTAGE: Duration = Duration::from_secs(4);
/// By then, every request has had its first round, and only its pauses limit it.
const SETTLED: Duration = Duration::from_secs(1);
/// A round of three attempts every 10 ms, and some to spare.
const MAX_ATTEMPTS: usize = 1000;

/// Two groups. During the outage, `during` responds to the requests that need the second one.
async fn cluster(during: fn(&ReceivedRequest) -> Reply) -> (FakeCluster, Arc<AtomicUsize>) {
    let started_at = Instant::now();
    let attempts = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&attempts);
    let fake = FakeCluster::start(&[&[1, 2, 3], &[4, 5, 6]], &[], move |received| {
        let is_read = matches!(received.request.call, Call::Read(_));
        if started_at.elapsed() < OUTAGE && (received.request.group == GroupId(2) || !is_read) {
            counted.fetch_add(usize::from(started_at.elapsed() >= SETTLED), Ordering::SeqCst);
            during(&received)
        } else if is_read {
            Reply::Answer(Response::Read(ReadDone { account: None, slot: Slot(1) }))
        } else {
            committed()
        }
    });
    (fake.await, attempts)
}

/// Has many requests wait through the outage. `request` returns whether it has succeeded before its deadline.
async fn wait_through<F>(during: fn(&ReceivedRequest) -> Reply, request: fn(Client, u128, Option<Duration>) -> F)
where
    F: Future<Output = bool> + Send + 'static,
{
    let started_at = Instant::now();
    let (fake, attempts) = cluster(during).await;
    let client = fake.client().await;
    // The first ones, which get the first retries, are dropped or give up.
    let dropped: JoinSet<_> = (1..=50).map(|id| request(client.clone(), id, None)).collect();
    let impatient: JoinSet<_> = (51..=100).map(|id| request(client.clone(), id, Some(SETTLED))).collect();
    let patient: JoinSet<_> = (101..=WAITING).map(|id| request(client.clone(), id, Some(2 * OUTAGE))).collect();
    sleep(SETTLED).await;
    drop(dropped);
    assert!(!impatient.join_all().await.contains(&true));

    let healthy = client.read(AccountId(1), Some(Duration::from_millis(10))).await;
    assert_eq!(healthy.account, Ok(None), "a request for another group does not wait");

    assert!(!patient.join_all().await.contains(&false));
    // One pause until a request is answered, and one until all have noticed.
    assert!(started_at.elapsed() <= OUTAGE + Duration::from_millis(500), "{:?}", started_at.elapsed());
    let attempts = attempts.load(Ordering::SeqCst);
    assert!((1..=MAX_ATTEMPTS).contains(&attempts), "{attempts} attempts");
}

async fn read(client: Client, _: u128, deadline: Option<Duration>) -> bool {
    client.read(AccountId(101), deadline).await.account.is_ok()
}

async fn pay_across(client: Client, id: u128, deadline: Option<Duration>) -> bool {
    client.transfer(transfer(id, 1, 101), deadline).await.status == Status::Committed
}

fn all(received: &ReceivedRequest, result: TransferResult) -> Reply {
    Reply::Answer(transfers_response((0..received.command().count).map(|index| item(index, result)).collect()))
}

#[tokio::test(start_paused = true)]
async fn requests_for_a_group_without_a_quorum_share_their_retries() {
    wait_through(|_| refused(RefusalReason::NoQuorum, None), read).await;
}

#[tokio::test(start_paused = true)]
async fn requests_for_an_overloaded_group_share_their_retries() {
    wait_through(|_| refused(RefusalReason::Overloaded, None), read).await;
}

#[tokio::test(start_paused = true)]
async fn transfers_to_a_group_that_is_down_do_not_flood_their_coordinator() {
    wait_through(|received| all(received, TransferResult::Unavailable), pay_across).await;
}

#[tokio::test(start_paused = true)]
async fn transfers_to_a_group_that_hangs_do_not_flood_their_coordinator() {
    wait_through(|received| all(received, TransferResult::Retry), pay_across).await;
}

#[tokio::test(start_paused = true)]
async fn a_call_fails_fast_only_while_a_group_that_it_needs_is_down() {
    let started_at = Instant::now();
    let fake = FakeCluster::start_with_leader_watch(&[&[1], &[2]], &[], move |received| {
        let is_down = received.request.group == GroupId(2) && (SETTLED..OUTAGE).contains(&started_at.elapsed());
        match received.request.call {
            Call::Leader(_) => Reply::Answer(Response::Leader(LeaderDone { leader: (!is_down).then_some(NodeId(2)) })),
            _ if is_down => refused(RefusalReason::NoQuorum, None),
            _ => committed(),
        }
    })
    .await;
    let client = fake.client().await;
    let pay = async |id, debit, credit| {
        fail_fast(client.transfer(transfer(id, debit, credit), None)).await.map(|answer| answer.status)
    };
    let down = Err(GroupDown { group: GroupId(2) });
    sleep_until(started_at + SETTLED - ELECTION).await;
    assert_eq!(pay(1, 101, 102).await, Ok(Status::Committed));
    sleep_until(started_at + SETTLED).await;
    assert_eq!(pay(2, 101, 102).await, down);
    assert!(started_at.elapsed() > SETTLED + ELECTION, "it waits through an election");

    let known_at = Instant::now();
    assert_eq!(pay(3, 101, 102).await, down);
    assert_eq!(pay(4, 1, 101).await, down);
    assert_eq!(known_at.elapsed(), Duration::ZERO);
    assert_eq!(pay(5, 1, 2).await, Ok(Status::Committed));

    // Although no request waits for the group, the client notices its return.
    sleep_until(started_at + OUTAGE).await;
    assert_eq!(pay(6, 101, 102).await, down);
    sleep(ELECTION).await;
    assert_eq!(pay(6, 101, 102).await, Ok(Status::Committed));
}

#[tokio::test(start_paused = true)]
async fn a_group_that_hangs_counts_as_down() {
    let fake = FakeCluster::start(&[&[1], &[2]], &[], |_| Reply::Silence).await;
    let client = fake.client().await;
    assert_eq!(client.transfer(transfer(1, 101, 102), Some(SETTLED)).await.status, Status::Unknown);
    let started_at = Instant::now();
    let answer = fail_fast(client.transfer(transfer(2, 101, 102), Some(SETTLED))).await;
    assert_eq!((answer.err(), started_at.elapsed()), (Some(GroupDown { group: GroupId(2) }), Duration::ZERO));
}

#[tokio::test(start_paused = true)]
async fn large_batches_to_a_group_that_goes_down_leave_the_window_to_the_others() {
    let fake = FakeCluster::start(&[&[1], &[2], &[3]], &[3], |received| {
        let is_for_third = received.transfers()[0].credit == AccountId(201);
        if is_for_third { all(&received, TransferResult::Unavailable) } else { committed() }
    })
    .await;
    let client = fake.client().await;
    let send = |first: u128, credit| {
        let client = client.clone();
        let batch: Vec<_> = (first..first + 4000).map(|id| transfer(id, 1, credit)).collect();
        async move { client.transfers(&batch, Some(OUTAGE)).await }
    };
    // Two of them fill the window, before the client knows of the outage.
    let _stuck: JoinSet<_> = [1, 10_000, 20_000].into_iter().map(|first| send(first, 201)).collect();
    sleep(Duration::from_millis(1)).await;
    let started_at = Instant::now();
    assert!(send(30_000, 101).await.iter().all(|answer| answer.status == Status::Committed));
    assert!(started_at.elapsed() <= SETTLED, "{:?}", started_at.elapsed());
}

const ELECTION: Duration = Duration::from_millis(350);

/// Sends a large batch to a group whose only node serves after [`ELECTION`], and gives this response when it is asked
/// for the next leader. Returns how often the batch was sent, and how long it took.
async fn batch_during_election(next_leader: fn(Duration) -> Reply) -> (u32, Duration) {
    let started_at = Instant::now();
    let fake = FakeCluster::start_with_leader_watch(&[&[1]], &[], move |received| match received.request.call {
        Call::Leader(_) => next_leader(ELECTION.saturating_sub(started_at.elapsed())),
        _ if started_at.elapsed() < ELECTION => refused(RefusalReason::NoQuorum, None),
        _ => committed(),
    })
    .await;
    let batch: Vec<_> = (1..=4000).map(|id| transfer(id, 1, 2)).collect();
    let answers = fake.client().await.transfers(&batch, None).await;
    assert!(answers.iter().all(|answer| answer.status == Status::Committed));
    (answers[0].attempts, started_at.elapsed())
}

fn n1_leads() -> Response {
    Response::Leader(LeaderDone { leader: Some(NodeId(1)) })
}

#[tokio::test(start_paused = true)]
async fn a_large_batch_waits_for_the_next_leader_instead_of_polling() {
    let (attempts, took) = batch_during_election(|remaining| Reply::Later(remaining, n1_leads())).await;
    assert_eq!(attempts, 2);
    assert!(took <= ELECTION + Duration::from_millis(5), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn a_large_batch_is_repeated_even_if_no_node_names_a_leader() {
    let (attempts, took) = batch_during_election(|_| Reply::Silence).await;
    assert_eq!(attempts, 2);
    assert!(took <= Duration::from_millis(505), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn a_large_batch_still_backs_off_if_the_named_leader_does_not_serve() {
    let (attempts, _) = batch_during_election(|_| Reply::Answer(n1_leads())).await;
    assert!(attempts <= 11, "{attempts} attempts");
}
