//! Tests the consistency levels: the requests of a session, their targets, and the interpretation of responses.

use std::io::Write;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::fake::{CLUSTER, FakeCluster, ReceivedRequest, Reply, SHORT_DEADLINE, committed, refused, transfer};
use drachma_client::{Level, LevelError, Linked, OtherCluster, ReadError, Recorder, SessionToken, Status};
use drachma_protocol::ids::{AccountId, ClusterId, GroupId, NodeId, Slot};
use drachma_protocol::message::client::{
    Call, QueryDone, RefusalReason, Refused, Response, TransactionDone, TransfersDone, VersionedReply,
};
use drachma_protocol::message::command::CommandKind;
use drachma_protocol::message::level::{PositionDone, ReplicaReadCall, ReplicaReadDone, WriteDone, WriteResult};
use drachma_protocol::model::{Operation, Outcome, Reply as Yielded, TransferResult, Value};
use drachma_protocol::time::Span;
use drachma_protocol::wire::codec::Nothing;

fn read(account: u128) -> Vec<Operation> {
    vec![Operation::Read(AccountId(account))]
}

fn number(value: i64) -> Yielded {
    Yielded::Value(Some(Value::from(value).into()))
}

fn replica_reply(call: &ReplicaReadCall, slot: u64, value: i64, age: Option<u64>) -> Reply {
    let one = |_: &Operation| VersionedReply { reply: number(value), version: Slot(3) };
    let found = Some(call.operations.iter().map(one).collect());
    Reply::Answer(Response::ReplicaRead(ReplicaReadDone { slot: Slot(slot), age: age.map(Span), found }))
}

fn written(slot: u64) -> Reply {
    let result = WriteResult::Transfers(TransfersDone { items: Vec::new() });
    Reply::Answer(Response::Written(WriteDone { result, slot: Slot(slot), level_met: true }))
}

fn position(slot: u64, everywhere: bool) -> Reply {
    Reply::Answer(Response::Position(PositionDone { slot: Slot(slot), everywhere }))
}

fn confirmed(received: &ReceivedRequest, slot: u64) -> Option<Reply> {
    let Call::Query(query) = &received.request.call else { return None };
    let one = |_: &Operation| VersionedReply { reply: number(7), version: Slot(3) };
    let found = Some(query.operations.iter().map(one).collect());
    Some(Reply::Answer(Response::Queried(QueryDone { slot: Slot(slot), found })))
}

#[tokio::test(start_paused = true)]
async fn a_session_read_carries_its_slot_and_skips_lagging_replicas() {
    let asked: Arc<Mutex<Vec<(u16, Slot, bool)>>> = Arc::default();
    let seen = Arc::clone(&asked);
    let fake = FakeCluster::start(&[&[1, 2, 3]], &[], move |received| match &received.request.call {
        Call::Write(write) => {
            assert_eq!(write.level, Level::Session);
            written(40)
        }
        Call::ReplicaRead(call) => {
            seen.lock().unwrap().push((received.node, call.after, call.settled));
            if received.node == 3 { replica_reply(call, 45, 9, None) } else { refused(RefusalReason::Lagging, Some(1)) }
        }
        other => panic!("{other:?}"),
    })
    .await;
    let session = fake.client().await.session();
    let done = session.transfer(transfer(1, 1, 2), Level::Session, None).await.unwrap();
    assert!(done.level_met && done.answer.status == Status::Committed);
    let read = session.query(&read(1), Level::Session, None).await.unwrap();
    assert_eq!((read.replies, read.slots[&GroupId(1)], read.age), (vec![number(9)], Slot(45), None));
    assert_eq!(session.token().slot(GroupId(1)), Slot(45));
    let asked = asked.lock().unwrap();
    assert_eq!(asked.last().map(|(node, ..)| *node), Some(3));
    assert!(asked.iter().all(|(_, after, settled)| *after == Slot(40) && *settled), "{asked:?}");
}

#[tokio::test(start_paused = true)]
async fn a_session_read_falls_back_to_the_leader_if_all_replicas_lag() {
    let fake = FakeCluster::start(&[&[1, 2, 3]], &[], |received| match &received.request.call {
        Call::ReplicaRead(_) => refused(RefusalReason::Lagging, Some(1)),
        Call::Position(_) => position(50, false),
        _ => confirmed(&received, 49).unwrap(),
    })
    .await;
    let session = fake.client().await.session();
    let found = session.query(&read(1), Level::Session, None).await.unwrap();
    assert_eq!((found.replies, found.slots[&GroupId(1)]), (vec![number(7)], Slot(50)));
}

/// Otherwise a session could miss its own transfer in another group.
#[tokio::test(start_paused = true)]
async fn a_write_across_groups_adds_each_groups_position_to_the_token() {
    let fake = FakeCluster::start(&[&[1], &[2]], &[], |received| match &received.request.call {
        Call::Command(_) => committed(),
        Call::Position(call) => position(u64::from(received.node) * 10, call.everywhere && received.node == 1),
        other => panic!("{other:?}"),
    })
    .await;
    let client = fake.client().await;
    let session = client.session();
    let done = session.transfer(transfer(1, 1, 101), Level::Session, None).await.unwrap();
    assert!(done.level_met);
    let token = session.token();
    assert_eq!((token.slot(GroupId(1)), token.slot(GroupId(2))), (Slot(10), Slot(20)));
    let all = session.transfer(transfer(2, 1, 101), Level::All, None).await.unwrap();
    assert_eq!((all.answer.status, all.level_met), (Status::Committed, false), "the second group has a replica down");
    let any = session.transfer(transfer(3, 1, 101), Level::Any, None).await;
    assert_eq!(any.err(), Some(LevelError::SeveralGroups));
}

#[tokio::test(start_paused = true)]
async fn a_write_without_an_outcome_meets_no_level() {
    let fake =
        FakeCluster::start(&[&[1], &[2]], &[], |_| Reply::Answer(Response::refused(RefusalReason::Overloaded))).await;
    let session = fake.client().await.session();
    // Within a group, and across groups.
    for (credit, level) in [(2, Level::All), (101, Level::All), (2, Level::Session), (2, Level::Any)] {
        let done = session.transfer(transfer(1, 1, credit), level, Some(Duration::from_millis(50))).await.unwrap();
        assert!(!done.answer.status.is_final() && !done.level_met, "{credit} at {level:?}: {done:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn level_any_reports_the_age_of_reads_and_only_accepts_writes() {
    let fake = FakeCluster::start(&[&[1, 2]], &[], |received| match &received.request.call {
        Call::Write(_) => {
            let result = WriteResult::Accepted(Nothing {});
            Reply::Answer(Response::Written(WriteDone { result, slot: Slot(0), level_met: true }))
        }
        Call::ReplicaRead(call) => {
            assert!(call.after == Slot(0) && !call.settled);
            let age = (call.operations.len() == 1).then_some(2_000);
            replica_reply(call, 8, 1, age)
        }
        other => panic!("{other:?}"),
    })
    .await;
    let session = fake.client().await.session();
    let done = session.transfer(transfer(1, 1, 2), Level::Any, None).await.unwrap();
    assert_eq!((done.answer.status, done.answer.status.is_final()), (Status::Accepted, false));
    assert_eq!(session.token().slot(GroupId(1)), Slot(0), "nobody knows where it will be");
    let age = session.query(&read(1), Level::Any, None).await.unwrap().age;
    assert_eq!(age, Some(Duration::from_millis(2)));
    let two = [read(1), read(2)].concat();
    assert_eq!(session.query(&two, Level::Any, None).await.unwrap().age, None, "unknown");
}

/// A lagging replica means that the level is not met; a replica with another value at the same version is an error.
#[tokio::test(start_paused = true)]
async fn level_all_reads_every_replica_and_detects_divergence() {
    let start = async |diverged: Option<u16>, lagging_node: Option<u16>| {
        FakeCluster::start(&[&[1, 2, 3]], &[], move |received| match &received.request.call {
            Call::ReplicaRead(call) if lagging_node == Some(received.node) => {
                assert_eq!(call.after, Slot(50));
                refused(RefusalReason::Lagging, None)
            }
            Call::ReplicaRead(call) => {
                replica_reply(call, 51, if diverged == Some(received.node) { 8 } else { 7 }, None)
            }
            Call::Position(_) => position(50, false),
            _ => confirmed(&received, 49).unwrap(),
        })
        .await
    };
    let good = start(None, None).await;
    let read_all =
        async |fake: &FakeCluster| fake.client().await.session().query(&read(1), Level::All, SHORT_DEADLINE).await;
    assert!(read_all(&good).await.unwrap().level_met);
    let lagging = start(None, Some(2)).await;
    let found = read_all(&lagging).await.unwrap();
    assert_eq!((found.replies, found.level_met), (vec![number(7)], false));
    let broken = start(Some(3), None).await;
    assert_eq!(read_all(&broken).await.err(), Some(ReadError::Differ(GroupId(1))));
}

#[tokio::test(start_paused = true)]
async fn a_token_resumes_a_session_only_in_its_own_cluster() {
    let fake = FakeCluster::start(&[&[1]], &[], |_| Reply::Silence).await;
    let client = fake.client().await;
    let mut token = SessionToken::new(CLUSTER);
    token.observe(GroupId(1), Slot(12));
    let resumed = client.resume(token.to_string().parse().unwrap()).ok().unwrap();
    assert_eq!(resumed.token(), token);
    assert_eq!(client.resume(SessionToken::new(ClusterId(5))).err(), Some(OtherCluster));
}

/// A writer that keeps its output in memory.
#[derive(Clone, Default)]
struct SharedBuffer(Arc<Mutex<Vec<u8>>>);

impl Write for SharedBuffer {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn a_recorded_client_writes_the_beginning_and_the_end_of_each_operation() {
    let fake = FakeCluster::start(&[&[1]], &[], |received| match &received.request.call {
        Call::Command(_) if received.transfers() == [transfer(7, 1, 2)] => committed(),
        Call::Command(_) => Reply::Silence,
        _ => {
            let refused = Refused { why: RefusalReason::Malformed, leader: Some(NodeId(1)), after: Span(0) };
            Reply::Answer(Response::Refused(refused))
        }
    })
    .await;
    let buffer = SharedBuffer::default();
    let recorder = Recorder::new(buffer.clone());
    let client = fake.client().await.recorded(&recorder);
    client.transfer(transfer(7, 1, 2), None).await;
    client.transfer(transfer(8, 1, 2), SHORT_DEADLINE).await;
    recorder.flush().unwrap();
    let text = String::from_utf8(buffer.0.lock().unwrap().clone()).unwrap();
    let lines: Vec<&str> = text.lines().collect();
    let has = |line: usize, part: &str| assert!(lines[line].contains(part), "{part} in {}", lines[line]);
    assert_eq!(lines.len(), 4, "{text}");
    has(
        0,
        r#"{"client":0,"number":0,"kind":"invoke","operation":{"f":"transfer","id":"00000000000000000000000000000007","content":"99070102010101000000","level":"linearizable"},"start":"#,
    );
    has(1, r#"{"client":0,"number":0,"kind":"ok","answer":{"outcome":"committed","replayed":false},"start":"#);
    has(2, r#""number":1,"kind":"invoke""#);
    has(3, r#""number":1,"kind":"info","answer":{"outcome":"unknown","replayed":false}"#);
}

#[tokio::test(start_paused = true)]
async fn batches_with_chains_are_recorded_as_they_are_sent() {
    let fake = FakeCluster::start(&[&[1]], &[], |_| Reply::Silence).await;
    let buffer = SharedBuffer::default();
    let recorder = Recorder::new(buffer.clone());
    let client = fake.client().await.recorded(&recorder);
    let member = |id, linked| Linked { operation: Operation::Transfer(transfer(id, 1, 2)), linked };
    let answers = client.linked(&[member(7, false), member(8, true), member(9, false)], SHORT_DEADLINE).await;
    assert!(answers.iter().all(|answer| answer.status == Status::Unknown), "{answers:?}");
    recorder.flush().unwrap();
    let text = String::from_utf8(buffer.0.lock().unwrap().clone()).unwrap();
    let count = |part: &str| text.lines().filter(|line| line.contains(part)).count();
    assert_eq!((text.lines().count(), count(r#""kind":"info""#)), (4, 2), "{text}");
    assert_eq!((count(r#""f":"transfer""#), count(r#""f":"transact""#)), (1, 1), "{text}");
}

#[tokio::test(start_paused = true)]
async fn a_chain_does_not_wait_for_the_rest_of_its_batch() {
    let fake = FakeCluster::start(&[&[1]], &[], |received| match &received.request.call {
        Call::Command(command) if command.kind == CommandKind::TransactionsAtOnce => {
            let result = TransferResult::Done(Outcome::Committed);
            received.reply_to_all(&TransactionDone {
                result,
                replayed: false,
                replies: Some(Vec::new()),
                decision: None,
                waited_for: None,
                revision: None,
            })
        }
        _ => Reply::Silence,
    })
    .await;
    let member = |id, linked| Linked { operation: Operation::Transfer(transfer(id, 1, 2)), linked };
    let batch = [member(7, false), member(8, true), member(9, false)];
    let statuses: Vec<Status> =
        fake.client().await.linked(&batch, SHORT_DEADLINE).await.into_iter().map(|answer| answer.status).collect();
    assert_eq!(statuses, [Status::Unknown, Status::Committed, Status::Committed]);
}
