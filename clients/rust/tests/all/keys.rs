//! Tests unrecorded writes, lists of keys and locks, with lost responses and moves.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use drachma_client::keys::KeyError;
use drachma_client::{
    Condition, Key, KeyCondition, KeyEntry, Level, Operation, Outcome, Reason, Reply as Yielded, Revision,
    RevisionCondition, ScanRows, Slot, Status, Transaction, Value, new_id,
};
use drachma_protocol::ids::{GroupId, ShardId};
use drachma_protocol::message::changes::ownership_checksum;
use drachma_protocol::message::client::{Call, QueryDone, RefusalReason, Response, TransactionDone, VersionedReply};
use drachma_protocol::model::{KeyPage, TransferResult};
use drachma_protocol::placement::layout::Layout;
use drachma_protocol::placement::map::ShardMap;

use crate::fake::{FakeCluster, ReceivedRequest, Reply, refused};

const TTL: Duration = Duration::from_secs(30);
const DELAY: Duration = Duration::from_millis(20);

fn failed_condition(received: &ReceivedRequest) -> Reply {
    received.reply_to_all(&TransferResult::Done(Outcome::Rejected(Reason::Condition)).into())
}

fn queried(reply: Yielded) -> Reply {
    let found = Some(vec![VersionedReply { reply, version: Slot(1) }]);
    Reply::Answer(Response::Queried(QueryDone { slot: Slot(1), found }))
}

#[tokio::test(start_paused = true)]
async fn the_failed_condition_of_an_unrecorded_write_is_reported_only_if_no_attempt_can_have_committed() {
    let first_attempts: [(fn() -> Reply, Status); 3] = [
        (|| refused(RefusalReason::Overloaded, None), Status::Rejected(Reason::Condition)),
        (|| refused(RefusalReason::Deposed, None), Status::Unknown),
        (|| Reply::HangUp, Status::Unknown),
    ];
    for (first_attempt, expected) in first_attempts {
        // A long key is too large to share a command, and a session has a path of its own.
        for (length, has_session) in [(1, false), (1000, false), (1, true)] {
            let attempts = AtomicU32::new(0);
            let fake = FakeCluster::start(&[&[1]], &[], move |received| match &received.request.call {
                Call::Command(_) if attempts.fetch_add(1, Ordering::SeqCst) == 0 => first_attempt(),
                Call::Command(_) => failed_condition(&received),
                _ => Reply::Silence,
            })
            .await;
            let key = Key::new("k".repeat(length)).unwrap();
            let condition = Condition::Revision(RevisionCondition { key: key.clone(), revision: Revision(7) });
            let mut write = Transaction::new(new_id(), vec![condition], vec![Operation::Delete(key)]);
            write.is_unrecorded = true;
            let client = fake.client().await;
            let answer = if has_session {
                client.session().transact(&write, Level::Session, None).await.unwrap().answer
            } else {
                client.transact(&write, None).await
            };
            assert!(answer.status == expected && answer.attempts > 1, "{length} {has_session}: {answer:?}");
        }
    }
}

/// One key, with the rules for its conditions.
#[derive(Default)]
struct Store {
    entry: Option<KeyEntry>,
    revisions: u64,
    loses_next_response: bool,
    delays_next_response: bool,
    /// Whether the next write has expired by the time of its response.
    expires_next_write: bool,
    is_down: bool,
}

impl Store {
    fn respond(&mut self, received: &ReceivedRequest) -> Reply {
        match received.request.call {
            Call::Query(_) if !self.is_down => return queried(Yielded::Value(self.entry.clone())),
            Call::Command(_) if !self.is_down => {}
            _ => return Reply::Silence,
        }
        let write = received.transactions().remove(0);
        let holds = match &write.conditions[0] {
            Condition::Revision(required) => {
                assert!(write.is_unrecorded, "renewals must leave no history");
                self.entry.as_ref().is_some_and(|entry| entry.revision == required.revision)
            }
            _ => self.entry.is_none(),
        };
        if !holds {
            return failed_condition(received);
        }
        self.revisions += 1;
        let revision = Revision(self.revisions);
        self.entry = match &write.operations[0] {
            Operation::Put(put) => Some(KeyEntry { value: put.value.clone(), revision, expires_at: None }),
            _ => None,
        };
        if std::mem::take(&mut self.expires_next_write) {
            self.entry = None;
        }
        if std::mem::take(&mut self.loses_next_response) {
            return Reply::HangUp;
        }
        let committed = TransactionDone::from(TransferResult::Done(Outcome::Committed));
        match received.reply_to_all(&TransactionDone { revision: Some(revision), ..committed }) {
            Reply::Answer(response) if std::mem::take(&mut self.delays_next_response) => Reply::Later(DELAY, response),
            reply => reply,
        }
    }
}

async fn store() -> (FakeCluster, Arc<Mutex<Store>>) {
    let store = Arc::new(Mutex::new(Store::default()));
    let served = Arc::clone(&store);
    (FakeCluster::start(&[&[1]], &[], move |received| served.lock().unwrap().respond(&received)).await, store)
}

#[tokio::test(start_paused = true)]
async fn a_lock_is_renewed_and_released_although_responses_are_lost() {
    let (fake, store) = store().await;
    let keys = fake.client().await.keys();
    let mut lock = keys.try_lock("lock", "a", TTL).await.unwrap().unwrap();
    store.lock().unwrap().loses_next_response = true;
    assert_eq!(lock.renew().await, Ok(()));
    assert_eq!((lock.token(), store.lock().unwrap().revisions), (Revision(1), 3));
    store.lock().unwrap().loses_next_response = true;
    assert_eq!(lock.release().await, Ok(()));
    assert_eq!(store.lock().unwrap().entry, None);
}

#[tokio::test(start_paused = true)]
async fn a_former_holder_cannot_touch_the_next_acquisition_even_under_the_same_name() {
    let (fake, store) = store().await;
    let keys = fake.client().await.keys();
    let mut former = keys.try_lock("lock", "a", TTL).await.unwrap().unwrap();
    store.lock().unwrap().entry = None;
    let next = keys.try_lock("lock", "a", TTL).await.unwrap().unwrap();
    assert_eq!(former.renew().await, Err(KeyError::LockLost));
    assert_eq!(former.release().await, Err(KeyError::LockLost));
    assert_eq!(keys.get("lock").await.unwrap().map(|entry| entry.revision), Some(next.token()));
}

#[tokio::test(start_paused = true)]
async fn a_lock_is_kept_alive_until_a_lifetime_passes_without_a_renewal() {
    let (fake, store) = store().await;
    let mut lock = fake.client().await.keys().try_lock("lock", "a", TTL).await.unwrap().unwrap();
    assert!(tokio::time::timeout(5 * TTL, lock.keep_alive()).await.is_err());
    assert!((12..=16).contains(&store.lock().unwrap().revisions));
    store.lock().unwrap().is_down = true;
    assert_eq!(tokio::time::timeout(TTL, lock.keep_alive()).await, Ok(KeyError::LockLost));
}

#[tokio::test(start_paused = true)]
async fn a_slow_acquisition_is_renewed_or_counts_as_failed() {
    for has_expired in [false, true] {
        let (fake, store) = store().await;
        let keys = fake.client().await.keys();
        *store.lock().unwrap() =
            Store { delays_next_response: true, expires_next_write: has_expired, ..Store::default() };
        let lock = keys.try_lock("lock", "a", DELAY).await;
        assert_eq!(lock.unwrap().map(|lock| lock.token()), (!has_expired).then_some(Revision(1)));
        assert_eq!(store.lock().unwrap().revisions, if has_expired { 1 } else { 2 });
    }
}

#[tokio::test(start_paused = true)]
async fn a_contender_waits_through_an_outage() {
    let (fake, store) = store().await;
    let keys = fake.client().await.keys();
    let holder = keys.try_lock("lock", "a", TTL).await.unwrap().unwrap();
    let outage = async {
        tokio::time::sleep(TTL).await;
        store.lock().unwrap().is_down = true;
        tokio::time::sleep(5 * TTL).await;
        *store.lock().unwrap() = Store { revisions: 1, ..Store::default() };
    };
    let (next, ()) = tokio::join!(keys.lock("lock", "b", TTL), outage);
    let next = next.unwrap();
    assert!(next.token() > holder.token());
    let value = keys.get("lock").await.unwrap().map(|entry| entry.value);
    assert_eq!(next.key_condition(), Condition::Is(KeyCondition { key: Key::new("lock").unwrap(), value }));
}

#[tokio::test(start_paused = true)]
async fn a_lost_sum_is_read_from_the_key_unless_it_was_written_again() {
    for (revision, expected) in [(Revision(7), Ok(41)), (Revision(8), Err(KeyError::ResultLost(Revision(7))))] {
        let fake = FakeCluster::start(&[&[1]], &[], move |received| match &received.request.call {
            Call::Command(_) => {
                let committed = TransactionDone::from(TransferResult::Done(Outcome::Committed));
                received.reply_to_all(&TransactionDone { revision: Some(Revision(7)), ..committed })
            }
            Call::Query(_) => {
                queried(Yielded::Value(Some(KeyEntry { value: Value::from(41_i64), revision, expires_at: None })))
            }
            _ => Reply::Silence,
        })
        .await;
        assert_eq!(fake.client().await.keys().add("k", 1).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_list_is_read_again_if_a_shard_was_in_no_group() {
    let rounds = AtomicU32::new(0);
    let fake = FakeCluster::start(&[&[1], &[2]], &[], move |received| {
        let group = received.request.group.0;
        let has_shard = group == 1 || rounds.fetch_add(1, Ordering::SeqCst) >= 2;
        let rows = has_shard.then(|| (Key::new(format!("k{group}")).unwrap(), Value::default().into()));
        let found = ScanRows { rows: rows.into_iter().collect(), next: None };
        let map = ShardMap::new(Layout::hash(2), vec![GroupId(1), GroupId(2)]);
        let ownership_checksum = ownership_checksum(map.ownership(ShardId(group - 1)).filter(|_| has_shard));
        queried(Yielded::Keys(KeyPage { found, ownership_checksum }))
    })
    .await;
    let listed = fake.client().await.keys().list("k").await.unwrap();
    assert_eq!(listed.iter().map(|(key, _)| key.as_bytes()).collect::<Vec<_>>(), [b"k1", b"k2"]);
}

#[tokio::test(start_paused = true)]
async fn arguments_out_of_range_are_refused_without_a_request() {
    let fake = FakeCluster::start(&[&[1]], &[], |_| Reply::Silence).await;
    let keys = fake.client().await.keys();
    let large = vec![0; 300_000];
    for (write, part) in [
        (keys.put("", "v"), "1 to 1024 bytes, got 0"),
        (keys.put("k", &large), "got 300000"),
        (keys.delete("k").if_value(&large), "got 300000"),
        (keys.put_expiring("k", "v", Duration::ZERO), "from 1 ms"),
        (keys.put_expiring("k", "v", Duration::MAX), "from 1 ms"),
    ] {
        let result = write.await;
        assert!(matches!(&result, Err(KeyError::Invalid(message)) if message.contains(part)), "{result:?}");
    }
}
