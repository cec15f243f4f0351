//! Tests that batches are split by group and kind, that results are combined, and that transfers are retried
//! individually.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::fake::{
    FakeCluster, Reply, RequestLog, SHORT_DEADLINE, committed, item, refused, transfer, transfers_response,
};
use drachma_client::{Answer, Status};
use drachma_protocol::ids::{AccountId, Epoch, GroupId};
use drachma_protocol::message::client::{CreatedDone, RefusalReason, Response, TransactionItem};
use drachma_protocol::message::command::CommandKind;
use drachma_protocol::model::{ItemResult, Outcome, Reason, Transfer, TransferResult};
use drachma_protocol::placement::layout::{AccountRange, Layout};
use drachma_protocol::placement::map::ShardMap;
use tokio::sync::Notify;

#[tokio::test(start_paused = true)]
async fn a_batch_is_split_by_group_and_kind_and_put_together_again() {
    let seen: RequestLog = Arc::default();
    let asked = Arc::clone(&seen);
    let fake = FakeCluster::start(&[&[1], &[2]], &[], move |received| {
        let rejected = TransferResult::Done(Outcome::Rejected(Reason::ExceedsCredits));
        // In each command, ids that end in 5 are rejected; everything else is not listed.
        let fives = (0..).zip(received.transfers()).filter(|(_, transfer)| transfer.id.0 % 10 == 5);
        let items: Vec<ItemResult> = fives.map(|(index, _)| item(index, rejected)).collect();
        asked.lock().unwrap().push(received);
        Reply::Answer(transfers_response(items))
    })
    .await;
    let client = fake.client().await;
    // Within g1, within g2, from g1 to g2, from g1 to an account without an owner, from such an account.
    let pairs = [(1, 2), (101, 102), (1, 101), (1, 999), (999, 1)];
    let batch: Vec<Transfer> =
        (10..20_010).map(|id| (id, pairs[id as usize % 5])).map(|(id, (from, to))| transfer(id, from, to)).collect();
    let answers = client.transfers(&batch, None).await;
    assert_eq!(answers.len(), batch.len());
    for (transfer, answer) in batch.iter().zip(&answers) {
        let expected = match transfer {
            Transfer { debit: AccountId(999), .. } => (Status::Rejected(Reason::NoSuchAccount), 0),
            Transfer { id, .. } if id.0 % 10 == 5 => (Status::Rejected(Reason::ExceedsCredits), 1),
            _ => (Status::Committed, 1),
        };
        assert_eq!((answer.status, answer.attempts), expected, "{transfer:?}");
    }
    let mut commands: Vec<(u16, u16, CommandKind, u32)> = Vec::new();
    for received in seen.lock().unwrap().iter() {
        let command = received.command();
        commands.push((received.request.group.0, received.node, command.kind, command.count));
    }
    commands.sort_by_key(|command| (command.0, command.2 as u8, command.3));
    // The debit account's ledger rejects transfers to accounts that do not exist.
    assert_eq!(
        commands,
        [
            (1, 1, CommandKind::Transfers, 3904),
            (1, 1, CommandKind::Transfers, 4096),
            (1, 1, CommandKind::TransfersAcross, 4000),
            (2, 2, CommandKind::Transfers, 4000)
        ]
    );
}

#[tokio::test(start_paused = true)]
async fn a_large_batch_becomes_several_commands() {
    let counts: Arc<Mutex<Vec<u32>>> = Arc::default();
    let seen = Arc::clone(&counts);
    let fake = FakeCluster::start(&[&[1]], &[], move |received| {
        seen.lock().unwrap().push(received.command().count);
        committed()
    })
    .await;
    let largest = u128::MAX;
    let batch: Vec<Transfer> = (0..2 * 4096 + 1)
        .map(|id| Transfer { amount: largest, user_data_128: largest, ..transfer(largest - id, 1, 2) })
        .collect();
    let answers = fake.client().await.transfers(&batch, None).await;
    assert!(answers.iter().all(|answer| answer.status == Status::Committed));
    counts.lock().unwrap().sort_unstable();
    assert_eq!(*counts.lock().unwrap(), [1, 4096, 4096]);
    assert!(fake.client().await.transfers(&[], None).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn items_without_an_answer_are_sent_again_alone() {
    let seen: RequestLog = Arc::default();
    let asked = Arc::clone(&seen);
    let fake = FakeCluster::start(&[&[1]], &[], move |received| {
        let mut asked = asked.lock().unwrap();
        asked.push(received);
        if asked.len() > 1 {
            return committed();
        }
        let rejected = TransferResult::Done(Outcome::Rejected(Reason::Overflow));
        let unknown = [(1, TransferResult::Retry), (2, TransferResult::Unknown), (4, TransferResult::Unavailable)];
        // Transfers that waited come after the others.
        let items = [(3, rejected)].into_iter().chain(unknown).map(|(index, result)| item(index, result));
        Reply::Answer(transfers_response(items.collect()))
    })
    .await;
    let batch: Vec<Transfer> = (1..=5).map(|id| transfer(id, 1, 2)).collect();
    let answers = fake.client().await.transfers(&batch, None).await;
    let statuses: Vec<(Status, u32)> = answers.iter().map(|answer| (answer.status, answer.attempts)).collect();
    let again = (Status::Committed, 2);
    assert_eq!(statuses, [(Status::Committed, 1), again, again, (Status::Rejected(Reason::Overflow), 1), again]);
    let seen = seen.lock().unwrap();
    assert_eq!(seen[1].transfers(), [batch[1], batch[2], batch[4]]);
}

#[tokio::test(start_paused = true)]
async fn the_status_at_the_deadline_follows_the_coordinators_last_result() {
    let fake = FakeCluster::start(&[&[1], &[2]], &[], |received| {
        let results = [TransferResult::Unavailable, TransferResult::Unknown, TransferResult::Retry];
        let items =
            (0..).zip(received.transfers()).map(|(index, transfer)| item(index, results[transfer.id.0 as usize - 1]));
        Reply::Answer(transfers_response(items.collect()))
    })
    .await;
    let batch: Vec<Transfer> = (1..=3).map(|id| transfer(id, 1, 101)).collect();
    let answers = fake.client().await.transfers(&batch, SHORT_DEADLINE).await;
    let statuses: Vec<Status> = answers.iter().map(|answer| answer.status).collect();
    assert_eq!(statuses, [Status::Unavailable, Status::Unknown, Status::Unknown]);
}

#[tokio::test(start_paused = true)]
async fn a_response_that_does_not_match_the_request_causes_a_retry() {
    let tries = AtomicU32::new(0);
    let fake = FakeCluster::start(&[&[1]], &[], move |_| {
        let rejected = TransferResult::Done(Outcome::Rejected(Reason::Closed));
        match tries.fetch_add(1, Ordering::SeqCst) {
            // An invalid index, a duplicate one, another kind of response.
            0 => Reply::Answer(transfers_response(vec![item(2, rejected)])),
            1 => Reply::Answer(transfers_response(vec![item(0, rejected), item(0, rejected)])),
            2 => Reply::Answer(Response::Created(CreatedDone { results: Vec::new() })),
            _ => committed(),
        }
    })
    .await;
    let answers = fake.client().await.transfers(&[transfer(1, 1, 2), transfer(2, 1, 2)], None).await;
    assert!(answers.iter().all(|answer| (answer.status, answer.attempts) == (Status::Committed, 4)));
}

#[tokio::test(start_paused = true)]
async fn moved_fetches_the_map_and_asks_the_new_owner() {
    let seen: RequestLog = Arc::default();
    let asked = Arc::clone(&seen);
    let fake = FakeCluster::start(&[&[1], &[2]], &[], move |received| {
        let group = received.request.group;
        let epoch = received.command().epoch;
        asked.lock().unwrap().push(received);
        match (group, epoch) {
            (GroupId(1), Epoch(1)) => refused(RefusalReason::Moved, None),
            (GroupId(2), Epoch(2)) => committed(),
            other => panic!("{other:?}"),
        }
    })
    .await;
    let client = fake.client().await;
    fake.move_shard(0, 2);
    let answer = client.transfer(transfer(1, 1, 2), None).await;
    assert_eq!((answer.status, answer.attempts), (Status::Committed, 2));
    assert_eq!(client.map().map.epoch, Epoch(2));
    assert_eq!(seen.lock().unwrap().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn moved_items_are_split_anew() {
    let fake = FakeCluster::start(&[&[1], &[2]], &[], |received| {
        if received.request.group == GroupId(1) && received.command().epoch == Epoch(1) {
            return Reply::Answer(transfers_response(vec![item(1, TransferResult::Moved)]));
        }
        assert_eq!((received.request.group, received.command().kind), (GroupId(2), CommandKind::TransfersAcross));
        assert_eq!(received.transfers(), [transfer(2, 2, 60)]);
        committed()
    })
    .await;
    let range = |(first, last)| AccountRange { first: AccountId(first), last: AccountId(last) };
    let layout = Layout::Range([(1, 50), (51, 100), (101, 200)].map(range).to_vec());
    fake.map.lock().unwrap().map = ShardMap::new(layout, vec![GroupId(1), GroupId(1), GroupId(2)]);
    let client = fake.client().await;
    fake.move_shard(0, 2);
    let answers = client.transfers(&[transfer(1, 60, 61), transfer(2, 2, 60)], None).await;
    let statuses: Vec<(Status, u32)> = answers.iter().map(|answer| (answer.status, answer.attempts)).collect();
    assert_eq!(statuses, [(Status::Committed, 1), (Status::Committed, 2)]);
}

/// Transfer 7 is answered with `Waiting`. When transfer 8 arrives, the node sends the result of 7, or hangs up if
/// `is_lost`. Returns the answers to both.
async fn a_transfer_that_waits(is_lost: bool) -> (Answer, Answer) {
    let waiting: Mutex<Option<u64>> = Mutex::default();
    let has_arrived = Arc::new(Notify::new());
    let arrived = Arc::clone(&has_arrived);
    let fake = FakeCluster::start(&[&[1]], &[], move |received| {
        let mut waiting = waiting.lock().unwrap();
        let is_first = received.transfers()[0].id.0 == 7 && received.command().kind == CommandKind::TransfersAtOnce;
        match waiting.take() {
            _ if is_first => {
                *waiting = Some(received.correlation);
                arrived.notify_one();
                Reply::Answer(transfers_response(vec![item(0, TransferResult::Waiting)]))
            }
            Some(_) if is_lost => Reply::HangUp,
            Some(correlation) => {
                let late = TransactionItem { index: 0, done: TransferResult::Done(Outcome::Committed).into() };
                Reply::Answers(vec![
                    (received.correlation, transfers_response(Vec::new())),
                    (correlation, Response::Late(late)),
                ])
            }
            None => committed(),
        }
    })
    .await;
    let client = fake.client().await;
    let first = tokio::spawn({
        let client = client.clone();
        async move { client.transfer(transfer(7, 1, 2), None).await }
    });
    has_arrived.notified().await;
    let next = client.transfer(transfer(8, 1, 2), None).await;
    (first.await.unwrap(), next)
}

#[tokio::test(start_paused = true)]
async fn the_result_of_a_transfer_that_waits_follows_without_another_request() {
    let (first, next) = a_transfer_that_waits(false).await;
    assert_eq!((first.status, first.attempts), (Status::Committed, 1));
    assert_eq!((next.status, next.attempts), (Status::Committed, 1));
}

#[tokio::test(start_paused = true)]
async fn a_transfer_that_waits_is_sent_again_if_the_connection_is_lost() {
    let (first, next) = a_transfer_that_waits(true).await;
    assert_eq!((first.status, first.attempts), (Status::Committed, 2));
    assert_eq!((next.status, next.attempts), (Status::Committed, 2));
}

#[tokio::test(start_paused = true)]
async fn a_batched_transfer_answered_with_retry_is_resent_in_its_own_command() {
    let kinds: Arc<Mutex<Vec<CommandKind>>> = Arc::default();
    let seen = Arc::clone(&kinds);
    let fake = FakeCluster::start(&[&[1]], &[], move |received| {
        let kind = received.command().kind;
        seen.lock().unwrap().push(kind);
        let retry = vec![item(0, TransferResult::Retry)];
        if kind == CommandKind::TransfersAtOnce { Reply::Answer(transfers_response(retry)) } else { committed() }
    })
    .await;
    let answer = fake.client().await.transfer(transfer(1, 1, 2), None).await;
    assert_eq!((answer.status, answer.attempts), (Status::Committed, 2));
    assert_eq!(*kinds.lock().unwrap(), [CommandKind::TransfersAtOnce, CommandKind::Transfers]);
}

#[tokio::test(start_paused = true)]
async fn a_transfer_that_expires_in_the_queue_reports_zero_attempts() {
    let fake = FakeCluster::start(&[&[1]], &[], |_| Reply::Silence).await;
    let client = fake.client().await;
    // Four unanswered commands occupy the batcher, so the fifth transfer expires in its queue.
    let ask = async |id| {
        // Callers of the same moment would share a command.
        tokio::time::sleep(Duration::from_millis(id as u64)).await;
        let deadline = if id < 5 { SHORT_DEADLINE } else { SHORT_DEADLINE.map(|short| short / 4) };
        client.transfer(transfer(id, 1, 2), deadline).await
    };
    let answers: [Answer; 5] = tokio::join!(ask(1), ask(2), ask(3), ask(4), ask(5)).into();
    assert!(answers.iter().all(|answer| answer.status == Status::Unknown));
    assert_eq!(answers.map(|answer| answer.attempts), [1, 1, 1, 1, 0]);
}

#[tokio::test(start_paused = true)]
async fn the_requests_of_one_moment_take_two_commands() {
    let sizes: Arc<Mutex<BTreeSet<usize>>> = Arc::default();
    let seen = Arc::clone(&sizes);
    let fake = FakeCluster::start(&[&[1]], &[], move |received| {
        seen.lock().unwrap().insert(received.transfers().len());
        committed()
    })
    .await;
    let client = fake.client().await;
    futures_util::future::join_all((1..=100).map(|id| client.transfer(transfer(id, 1, 2), None))).await;
    assert_eq!(*sizes.lock().unwrap(), [1, 99].into());
}

#[tokio::test(start_paused = true)]
async fn dropped_callers_do_not_block_queued_transfers() {
    let asked = Arc::new(tokio::sync::Semaphore::new(0));
    let seen = Arc::clone(&asked);
    let fake = FakeCluster::start(&[&[1]], &[], move |received| {
        seen.add_permits(1);
        assert!(received.transfers().iter().all(|sent| sent.id.0 != 6), "the request of a dropped caller is not sent");
        if received.transfers()[0].id.0 < 5 { Reply::Working } else { committed() }
    })
    .await;
    let client = fake.client().await;
    let ask = |id| {
        let client = client.clone();
        tokio::spawn(async move { client.transfer(transfer(id, 1, 2), None).await })
    };
    let mut silent = Vec::new();
    for id in 1..=4 {
        silent.push(ask(id));
        asked.acquire().await.unwrap().forget();
    }
    let last = ask(5);
    tokio::task::yield_now().await;
    // Transfer 6 is polled once, so that it joins the queue, and is then dropped.
    tokio::select! {
        biased;
        answer = client.transfer(transfer(6, 1, 2), None) => panic!("{answer:?}"),
        () = std::future::ready(()) => {}
    }
    for caller in &silent {
        caller.abort();
    }
    let last = last.await.unwrap();
    assert_eq!((last.status, last.attempts), (Status::Committed, 1));
}

/// The number of batches that a node receives from twenty callers with a full batch each, given its answers.
async fn count_received_batches(answer: fn() -> Reply) -> usize {
    let heard: Arc<Mutex<BTreeSet<u128>>> = Arc::default();
    let hears = Arc::clone(&heard);
    let fake = FakeCluster::start(&[&[1]], &[], move |received| {
        // The top byte of an id identifies the caller.
        hears.lock().unwrap().insert(received.transfers()[0].id.0 >> 120);
        answer()
    })
    .await;
    let client = fake.client().await;
    let mut callers = tokio::task::JoinSet::new();
    for caller in 1..=20 {
        let client = client.clone();
        let batch: Vec<Transfer> = (0..8189).map(|id| transfer(caller << 120 | id, 1, 2)).collect();
        callers.spawn(async move { client.transfers(&batch, SHORT_DEADLINE).await[0] });
    }
    let answers = callers.join_all().await;
    assert!(answers.iter().all(|answer| answer.status == Status::Unknown));
    let heard = heard.lock().unwrap().len();
    assert_eq!(answers.iter().filter(|answer| answer.attempts > 0).count(), heard);
    heard
}

#[tokio::test(start_paused = true)]
async fn a_node_that_does_not_answer_is_not_sent_everything() {
    let heard = count_received_batches(|| Reply::Silence).await;
    assert!((1..10).contains(&heard), "{heard}");
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_overloaded_is_not_sent_everything_in_turn() {
    let heard = count_received_batches(|| refused(RefusalReason::Overloaded, None)).await;
    assert!((1..10).contains(&heard), "{heard}");
}

#[tokio::test(start_paused = true)]
async fn single_transfers_across_groups_are_combined_and_none_waits_for_a_lost_group() {
    let commands = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&commands);
    let fake = FakeCluster::start(&[&[1], &[2], &[3]], &[], move |received| {
        if received.command().kind == CommandKind::TransfersAcross {
            return Reply::Working; // A transfer to g3 asks again.
        }
        assert_eq!((received.request.group, received.command().kind), (GroupId(1), CommandKind::TransfersAcrossAtOnce));
        let credits: Vec<u128> = received.transfers().iter().map(|transfer| transfer.credit.0).collect();
        // g3 is lost, so the results of its transfers never follow.
        let lost = (0..).zip(&credits).filter(|(_, credit)| **credit == 201);
        let waiting = lost.map(|(index, _)| item(index, TransferResult::Waiting)).collect();
        seen.lock().unwrap().push(credits);
        Reply::Answer(transfers_response(waiting))
    })
    .await;
    let client = fake.client().await;
    let pay = |id, credit| {
        let client = client.clone();
        tokio::spawn(async move { client.transfer(transfer(id, 1, credit), None).await })
    };
    let _waiting: Vec<_> = (1..=100).map(|id| pay(id, 201)).collect();
    for payment in (101..=200).map(|id| pay(id, 101)).collect::<Vec<_>>() {
        let answer = payment.await.unwrap();
        assert_eq!((answer.status, answer.attempts), (Status::Committed, 1));
    }
    let commands = commands.lock().unwrap();
    assert!(commands.iter().any(|credits| credits.contains(&101) && credits.contains(&201)), "{commands:?}");
}
