//! Tests that requests which wait through an outage share their retries. `clients/tests/test_outages.py` has real nodes.
//!
//! Time is paused and only advances while all tasks wait, so the counts do not depend on the machine.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use drachma_client::{Client, Status};
use drachma_types::ids::{AccountId, GroupId, Slot};
use drachma_types::message::client::{Call, ReadDone, Response, Why};
use drachma_types::model::TransferResult;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::fake::{Fake, Question, Reply, committed, done, item, refused, transfer};

const WAITING: u128 = 1000;
const OUTAGE: Duration = Duration::from_secs(4);
/// By then, every request has had its first round, and only its pauses limit it.
const SETTLED: Duration = Duration::from_secs(1);
/// A round of three attempts every 10 ms, and some to spare.
const MOST_ATTEMPTS: usize = 1000;

/// Two groups. During the outage, `during` responds to the requests that need the second one.
async fn cluster(during: fn(&Question) -> Reply) -> (Fake, Arc<AtomicUsize>) {
    let (began, attempts) = (Instant::now(), Arc::new(AtomicUsize::new(0)));
    let counted = Arc::clone(&attempts);
    let fake = Fake::start(&[&[1, 2, 3], &[4, 5, 6]], &[], move |question| {
        let is_read = matches!(question.request.call, Call::Read(_));
        if began.elapsed() < OUTAGE && (question.request.group == GroupId(2) || !is_read) {
            counted.fetch_add(usize::from(began.elapsed() >= SETTLED), Ordering::SeqCst);
            during(&question)
        } else if is_read {
            Reply::Answer(Response::Read(ReadDone { account: None, slot: Slot(1) }))
        } else {
            committed()
        }
    });
    (fake.await, attempts)
}

/// Has many requests wait through the outage. `request` returns whether it has succeeded before its deadline.
async fn wait_through<F>(during: fn(&Question) -> Reply, request: fn(Client, u128, Option<Duration>) -> F)
where
    F: Future<Output = bool> + Send + 'static,
{
    let began = Instant::now();
    let (fake, attempts) = cluster(during).await;
    let client = fake.client().await;
    // The first ones, which get the first retries, are dropped or give up.
    let dropped = JoinSet::from_iter((1..=50).map(|id| request(client.clone(), id, None)));
    let impatient = JoinSet::from_iter((51..=100).map(|id| request(client.clone(), id, Some(SETTLED))));
    let patient = JoinSet::from_iter((101..=WAITING).map(|id| request(client.clone(), id, Some(2 * OUTAGE))));
    sleep(SETTLED).await;
    drop(dropped);
    assert!(!impatient.join_all().await.contains(&true));

    let healthy = client.read(AccountId(1), Some(Duration::from_millis(10))).await;
    assert_eq!(healthy.account, Ok(None), "a request for another group does not wait");

    assert!(!patient.join_all().await.contains(&false));
    // One pause until a request is answered, and one until all have noticed.
    assert!(began.elapsed() <= OUTAGE + Duration::from_millis(500), "{:?}", began.elapsed());
    let attempts = attempts.load(Ordering::SeqCst);
    assert!((1..=MOST_ATTEMPTS).contains(&attempts), "{attempts} attempts");
}

async fn read(client: Client, _: u128, deadline: Option<Duration>) -> bool {
    client.read(AccountId(101), deadline).await.account.is_ok()
}

async fn pay_across(client: Client, id: u128, deadline: Option<Duration>) -> bool {
    client.transfer(transfer(id, 1, 101), deadline).await.status == Status::Committed
}

fn all(question: &Question, result: TransferResult) -> Reply {
    Reply::Answer(done((0..question.command().count).map(|index| item(index, result)).collect()))
}

#[tokio::test(start_paused = true)]
async fn requests_for_a_group_without_a_quorum_share_their_retries() {
    wait_through(|_| refused(Why::NoQuorum, None), read).await;
}

#[tokio::test(start_paused = true)]
async fn requests_for_an_overloaded_group_share_their_retries() {
    wait_through(|_| refused(Why::Overloaded, None), read).await;
}

#[tokio::test(start_paused = true)]
async fn transfers_to_a_group_that_is_down_do_not_flood_their_coordinator() {
    wait_through(|question| all(question, TransferResult::Unavailable), pay_across).await;
}

#[tokio::test(start_paused = true)]
async fn transfers_to_a_group_that_hangs_do_not_flood_their_coordinator() {
    wait_through(|question| all(question, TransferResult::Retry), pay_across).await;
}
