//! Tests which reads go to the nearest replica, and what follows if that cannot answer.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use drachma_client::books::{Action, Amounts, Books, Hold, Leg, Payment};
use drachma_client::{Client, Operation, Options, Outcome, Slot};
use drachma_protocol::message::client::{Call, QueryDone, RefusalReason, Response, TransactionDone, VersionedReply};
use drachma_protocol::message::level::ReplicaReadDone;
use drachma_protocol::model::{self, Decision, Record, RecordReply, TransferResult};

use crate::fake::{FakeCluster, ReceivedRequest, Reply, refused};

const LEADER: u16 = 1;
const LOCAL: u16 = 2;

#[derive(Clone, Copy, Debug)]
enum LocalReplica {
    Current,
    Behind,
    Refusing(RefusalReason),
    Hanging,
}

/// A read of a record that a node has answered or ignored.
#[derive(Clone, Copy, Debug, PartialEq)]
enum RecordRead {
    Unconfirmed(u16),
    Confirmed,
}

/// Places a hold through the node `LOCAL`, captures it twice, and returns the reads of its record.
async fn reads_of_two_captures(local: LocalReplica) -> Vec<RecordRead> {
    let hold = OnceLock::<Record>::new();
    let reads = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&reads);
    let handler = move |received: ReceivedRequest| {
        let found = |operations: &[Operation], record: Option<&Record>| {
            let reply = match (operations, record) {
                ([Operation::Record(_)], Some(record)) => {
                    model::Reply::Record(RecordReply::Found(Box::new(record.clone()), None))
                }
                ([Operation::Record(_)], None) => model::Reply::Record(RecordReply::Absent),
                _ => model::Reply::Label(None),
            };
            Some(vec![VersionedReply { reply, version: Slot(0) }])
        };
        match &received.request.call {
            Call::ReplicaRead(read) => {
                let is_record = matches!(read.operations[..], [Operation::Record(_)]);
                log.lock().unwrap().extend(is_record.then_some(RecordRead::Unconfirmed(received.node)));
                let record = match if is_record && received.node == LOCAL { local } else { LocalReplica::Current } {
                    LocalReplica::Current => hold.get(),
                    LocalReplica::Behind => None,
                    LocalReplica::Refusing(why) => return refused(why, None),
                    LocalReplica::Hanging => return Reply::Silence,
                };
                let found = found(&read.operations, record);
                Reply::Answer(Response::ReplicaRead(ReplicaReadDone { slot: Slot(1), age: None, found }))
            }
            _ if received.node != LEADER => refused(RefusalReason::NotLeader, Some(LEADER)),
            Call::Query(query) => {
                let is_record = matches!(query.operations[..], [Operation::Record(_)]);
                log.lock().unwrap().extend(is_record.then_some(RecordRead::Confirmed));
                let found = found(&query.operations, hold.get());
                Reply::Answer(Response::Queried(QueryDone { slot: Slot(1), found }))
            }
            _ => {
                let decision = Decision::of(None, Default::default());
                hold.get_or_init(|| Record::of(&received.transactions()[0], decision).unwrap());
                let committed = TransactionDone::from(TransferResult::Done(Outcome::Committed));
                received.reply_to_all(&TransactionDone { decision: Some(decision), ..committed })
            }
        }
    };
    let fake = FakeCluster::start(&[&[LEADER, LOCAL]], &[], handler).await;
    let books =
        Books::new(Client::connect(Options { endpoints: vec![fake.address(LOCAL)], ..fake.options() }).await.unwrap());
    let deadline = Some(Duration::from_secs(20));
    let held = Payment { hold: Some(Hold::Forever), ..Payment::of([Leg::parse("1", "1", "2", "5").unwrap()]) };
    books.pay(&"hold".parse().unwrap(), &held, deadline).await.unwrap();
    let capture = Payment::from(Action::Capture { of: "hold".parse().unwrap(), amounts: Amounts::Full });
    for _ in 0..2 {
        books.pay(&"capture".parse().unwrap(), &capture, deadline).await.unwrap();
    }
    reads.lock().unwrap().clone()
}

#[tokio::test(start_paused = true)]
async fn a_capture_reads_its_hold_from_the_local_replica() {
    assert_eq!(reads_of_two_captures(LocalReplica::Current).await, [RecordRead::Unconfirmed(LOCAL); 2]);
}

#[tokio::test(start_paused = true)]
async fn a_confirmed_read_follows_if_the_local_replica_lacks_the_hold_or_refuses() {
    let refusals = [RefusalReason::Lagging, RefusalReason::Denied, RefusalReason::Moved, RefusalReason::WrongNode];
    for local in refusals.map(LocalReplica::Refusing).into_iter().chain([LocalReplica::Behind]) {
        let expected = [RecordRead::Unconfirmed(LOCAL), RecordRead::Confirmed].repeat(2);
        assert_eq!(reads_of_two_captures(local).await, expected, "{local:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_hanging_replica_delays_only_the_first_read() {
    let expected = [RecordRead::Unconfirmed(LOCAL), RecordRead::Confirmed, RecordRead::Unconfirmed(LEADER)];
    assert_eq!(reads_of_two_captures(LocalReplica::Hanging).await, expected);
}
