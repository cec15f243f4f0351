//! Tests ids that belong to another transfer or transaction.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use drachma_client::books::{Books, Code, Error, Leg, Payment};
use drachma_client::{
    AccountId, Key, Level, Linked, Operation, Outcome, Put, Reason, Status, Transaction, Transfer, TransferId, Value,
};
use drachma_protocol::message::client::{
    Call, OutcomeDone, QueryDone, RefusalReason, Response, TransactionDone, TransfersDone, VersionedReply,
};
use drachma_protocol::message::command::CommandKind;
use drachma_protocol::message::level::{WriteDone, WriteResult};
use drachma_protocol::model::{self, Decision, Record, RecordReply, TransferResult, TxnName};
use drachma_protocol::wire::codec::Nothing;

use crate::fake::{FakeCluster, ReceivedRequest, Reply, item, refused, transfer};

const CONFLICT: TransferResult = TransferResult::Done(Outcome::Rejected(Reason::IdConflict));

/// Answers every write with an id conflict. Lookups find that id 1 committed, 2 was rejected, and others have no
/// outcome.
fn reply_with_conflict(received: ReceivedRequest) -> Reply {
    let done = |received: &ReceivedRequest| {
        let items = (0..received.command().count).map(|index| item(index, CONFLICT)).collect();
        TransfersDone { items }
    };
    let transaction = TransactionDone {
        result: CONFLICT,
        replayed: false,
        replies: None,
        decision: None,
        waited_for: None,
        revision: None,
    };
    Reply::Answer(match &received.request.call {
        Call::Lookup(call) => {
            let outcome = match call.txn.id.0 {
                1 => Some(Outcome::Committed),
                2 => Some(Outcome::Rejected(Reason::Closed)),
                _ => None,
            };
            Response::Outcome(OutcomeDone { outcome })
        }
        Call::Write(call) => {
            assert_eq!(call.command.kind, CommandKind::Transfers);
            let result = WriteResult::Transfers(TransfersDone { items: vec![item(0, CONFLICT)] });
            Response::Written(WriteDone { result, slot: Default::default(), level_met: true })
        }
        _ if matches!(
            received.command().kind,
            CommandKind::TransactionsAtOnce | CommandKind::TransactionsAcrossAtOnce
        ) =>
        {
            return received.reply_to_all(&transaction);
        }
        _ if matches!(received.command().kind, CommandKind::Transaction | CommandKind::TransactionAcross) => {
            Response::Transaction(transaction)
        }
        _ => Response::Transfers(done(&received)),
    })
}

#[tokio::test(start_paused = true)]
async fn a_reused_id_returns_a_conflict_with_the_original_outcome() {
    let fake = FakeCluster::start(&[&[1], &[2]], &[], reply_with_conflict).await;
    let client = fake.client().await;
    let expected = [
        Status::IdConflict(Some(Outcome::Committed)),
        Status::IdConflict(Some(Outcome::Rejected(Reason::Closed))),
        Status::IdConflict(None),
    ];
    let transfers = [1, 2, 3].map(|id| transfer(id, 1, 2));
    for (transfer, expected) in transfers.iter().zip(expected) {
        let answer = client.transfer(*transfer, None).await;
        assert_eq!((answer.status, answer.replayed), (expected, false));
        assert!(answer.status.is_final());
        let leveled = client.session().transfer(*transfer, Level::Session, None).await.unwrap();
        assert_eq!(leveled.answer.status, expected, "in a session, too");
    }
    let over_groups = transfers.map(|transfer| Transfer { credit: AccountId(101), ..transfer });
    for transfers in [transfers, over_groups] {
        let answers = client.transfers(&transfers, None).await;
        assert_eq!(answers.iter().map(|answer| answer.status).collect::<Vec<_>>(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_chain_reports_the_conflict_on_the_member_that_reuses_an_id() {
    let fake = FakeCluster::start(&[&[1], &[2]], &[], reply_with_conflict).await;
    let client = fake.client().await;
    let member = |id, linked| Linked { operation: Operation::Transfer(transfer(id, 1, 2)), linked };
    let chain = [member(8, true), member(2, true), member(9, false)];
    let statuses: Vec<Status> = client.linked(&chain, None).await.iter().map(|answer| answer.status).collect();
    let failed = Status::Rejected(Reason::LinkedEventFailed);
    assert_eq!(statuses, [failed, Status::IdConflict(Some(Outcome::Rejected(Reason::Closed))), failed]);
}

#[tokio::test(start_paused = true)]
async fn a_transaction_that_reuses_a_transfer_id_returns_a_conflict() {
    let fake = FakeCluster::start(&[&[1], &[2]], &[], reply_with_conflict).await;
    let client = fake.client().await;
    let put = Put::new(Key::new("a").unwrap(), Value::new("1").unwrap());
    let operations = vec![Operation::Read(AccountId(1)), Operation::Transfer(transfer(1, 1, 2)), Operation::Put(put)];
    let transaction = Transaction::new(TransferId(50), Vec::new(), operations);
    let done = client.transact(&transaction, None).await;
    assert_eq!(done.status, Status::IdConflict(Some(Outcome::Committed)));
}

#[tokio::test(start_paused = true)]
async fn a_denial_after_a_lost_attempt_is_reported_as_unknown() {
    type First = fn() -> Reply;
    let cases: [(First, Status); 3] = [
        (|| Reply::HangUp, Status::Unknown),
        (|| refused(RefusalReason::Deposed, None), Status::Unknown),
        (|| refused(RefusalReason::NotLeader, None), Status::Denied),
    ];
    let name: TxnName = "order-1".parse().unwrap();
    for (first, expected) in cases {
        let start = async || {
            let is_first = AtomicBool::new(true);
            let deny = move |received: ReceivedRequest| {
                if is_first.swap(false, Ordering::Relaxed) {
                    first()
                } else if matches!(received.request.call, Call::Cancel(_)) {
                    refused(RefusalReason::Denied, None)
                } else {
                    received.reply_to_all(&TransferResult::Denied.into())
                }
            };
            FakeCluster::start(&[&[1]], &[], deny).await
        };
        let closing = Transaction::new(TransferId(1), Vec::new(), vec![Operation::Close(AccountId(1))]);
        for transaction in [Transaction::default().named(name.clone()), closing] {
            let fake = start().await;
            assert_eq!(fake.client().await.transact(&transaction, None).await.status, expected);
        }
        let fake = start().await;
        let error = Books::new(fake.client().await).cancel(&name, None).await.unwrap_err();
        assert_eq!(error.code() == Some(Code::Denied), expected == Status::Denied, "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_denial_after_moved_is_reported_unless_an_attempt_was_lost() {
    type Moved = fn(&ReceivedRequest) -> Reply;
    let forms: [Moved; 2] =
        [|received| received.reply_to_all(&TransferResult::Moved.into()), |_| refused(RefusalReason::Moved, None)];
    // A transaction with one operation goes through the batcher; one with 400 gets a command of its own.
    for (moved, count) in forms.into_iter().flat_map(|moved| [(moved, 1), (moved, 400)]) {
        for (lost, expected) in [(0, Status::Denied), (1, Status::Unknown)] {
            let asked = AtomicU32::new(0);
            let deny = move |received: ReceivedRequest| match asked.fetch_add(1, Ordering::Relaxed) {
                number if number < lost => Reply::HangUp,
                number if number == lost => moved(&received),
                _ => received.reply_to_all(&TransferResult::Denied.into()),
            };
            let fake = FakeCluster::start(&[&[1]], &[], deny).await;
            let closing = Transaction::new(TransferId(1), Vec::new(), vec![Operation::Close(AccountId(1)); count]);
            assert_eq!(fake.client().await.transact(&closing, None).await.status, expected, "{count} operations");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_denial_waits_for_the_copy_that_another_node_got() {
    let after = |millis: u64, reply: Reply| match reply {
        Reply::Answer(response) => Reply::Later(Duration::from_millis(millis), response),
        other => other,
    };
    for (why, expected) in [(RefusalReason::NotLeader, Status::Denied), (RefusalReason::Deposed, Status::Unknown)] {
        // A transaction with one operation goes through the batcher; one with 400 gets a command of its own.
        for count in [1, 400] {
            let asked = AtomicU32::new(0);
            let deny_slowly = move |received: ReceivedRequest| {
                let denial = received.reply_to_all(&TransferResult::Denied.into());
                match asked.fetch_add(1, Ordering::Relaxed) {
                    0 => after(350, denial),
                    1 => after(400, refused(why, None)),
                    _ => denial,
                }
            };
            let fake = FakeCluster::start(&[&[1, 2]], &[], deny_slowly).await;
            let closing = Transaction::new(TransferId(1), Vec::new(), vec![Operation::Close(AccountId(1)); count]);
            assert_eq!(fake.client().await.transact(&closing, None).await.status, expected, "{count} operations");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_that_a_full_group_refuses_gets_its_receipt_over_a_slow_network() {
    let record = OnceLock::new();
    let full_group = move |received: ReceivedRequest| {
        let Call::Query(query) = &received.request.call else {
            let decision = Decision::of(None, Default::default());
            record.get_or_init(|| Record::of(&received.transactions()[0], decision).unwrap());
            return refused(RefusalReason::Overloaded, None);
        };
        let answer = |reply| {
            let found = Some(vec![VersionedReply { reply, version: Default::default() }]);
            Response::Queried(QueryDone { slot: Default::default(), found })
        };
        if let [Operation::Record(_)] = query.operations[..] {
            let found = RecordReply::Found(Box::new(record.get().unwrap().clone()), None);
            Reply::Later(Duration::from_millis(300), answer(model::Reply::Record(found)))
        } else {
            Reply::Answer(answer(model::Reply::Done(Nothing {})))
        }
    };
    let fake = FakeCluster::start(&[&[1]], &[], full_group).await;
    let books = Books::new(fake.client().await);
    let payment = Payment::of([Leg::parse("1", "1", "2", "5").unwrap()]);
    let receipt = books.pay(&"order-1".parse().unwrap(), &payment, Some(Duration::from_secs(20))).await.unwrap();
    assert!(receipt.replayed);
}

#[tokio::test(start_paused = true)]
async fn a_payment_that_waits_until_its_deadline_says_what_it_waited_for() {
    let shop = "shop".parse::<model::AccountName>().unwrap().account(1);
    let busy_payee = move |received: ReceivedRequest| {
        let Call::Query(query) = &received.request.call else {
            let is_payee = |subject| subject == model::Subject::Account(shop);
            let waited_for = received.transactions()[0].subjects().position(is_payee).map(|index| index as u32);
            return received.reply_to_all(&TransactionDone { waited_for, ..TransferResult::Retry.into() });
        };
        let reply = match query.operations[..] {
            [Operation::Record(_)] => model::Reply::Record(RecordReply::Absent),
            _ => model::Reply::Done(Nothing {}),
        };
        let found = Some(vec![VersionedReply { reply, version: Default::default() }]);
        Reply::Answer(Response::Queried(QueryDone { slot: Default::default(), found }))
    };
    let fake = FakeCluster::start(&[&[1]], &[], busy_payee).await;
    let books = Books::new(fake.client().await);
    let payment = Payment::of([Leg::parse("1", "alice", "shop", "5").unwrap()]);
    let result = books.pay(&"order-1".parse().unwrap(), &payment, Some(Duration::from_secs(2))).await;
    assert_eq!(result, Err(Error::Contended("account shop".to_owned())));
}
