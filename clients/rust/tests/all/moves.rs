//! Requests follow shards and accounts that move.

use std::cell::Cell;
use std::sync::{Arc, Mutex};

use drachma_client::{Client, Level, List, ListOf, ListPage, ListedRows, NewAccount, Operation, Status};
use drachma_protocol::ids::{AccountId, GroupId, ShardId, Slot};
use drachma_protocol::message::client::{
    Call, CreatedDone, QueryDone, ReadDone, RefusalReason, Response, TransfersDone, VersionedReply,
};
use drachma_protocol::message::command::CommandKind;
use drachma_protocol::message::level::{PositionDone, ReplicaReadDone};
use drachma_protocol::model::{self, CreateResult, TransferResult};
use drachma_protocol::wire::codec::Nothing;

use crate::fake::{FakeCluster, ReceivedRequest, Reply, SHORT_DEADLINE, committed, item, refused, transfer};

const NOTHING: model::Reply = model::Reply::Done(Nothing {});
const LIST: List =
    List { of: ListOf::Account(AccountId(1)), newest: false, since: None, until: None, from: None, limit: 1 };

/// The responses of a group that has every shard, at slot 70.
pub(crate) fn serve(received: &ReceivedRequest) -> Reply {
    let slot = Slot(70);
    let found = |reply| Some(vec![VersionedReply { reply, version: Slot(1) }]);
    Reply::Answer(match &received.request.call {
        Call::Command(command) if command.kind == CommandKind::CreateAccounts => {
            Response::Created(CreatedDone { results: vec![CreateResult::Created] })
        }
        Call::Command(_) => return committed(),
        Call::Query(query) if query.operations == [Operation::List(LIST)] => {
            let page = ListPage { rows: ListedRows::Posted(Vec::new()), next: None, by: Vec::new() };
            Response::Queried(QueryDone { slot, found: found(model::Reply::Listed(page)) })
        }
        Call::Query(_) => Response::Queried(QueryDone { slot, found: found(NOTHING) }),
        Call::ReplicaRead(_) => Response::ReplicaRead(ReplicaReadDone { slot, age: None, found: found(NOTHING) }),
        Call::Position(_) => Response::Position(PositionDone { slot, everywhere: true }),
        other => panic!("{other:?}"),
    })
}

/// Each kind of request, from a client that does not know yet that shard s0 has left g1.
async fn every_request_follows(down: &[u16], old_owner: fn() -> Reply) {
    for kind in 0..KINDS {
        let handler = move |received: ReceivedRequest| if received.node == 1 { old_owner() } else { serve(&received) };
        let fake = FakeCluster::start(&[&[1], &[2]], down, handler).await;
        let client = fake.client().await;
        fake.move_shard(0, 2);
        assert!(succeeds(&client, kind).await, "request {kind}");
    }
}

/// The number of kinds of requests.
pub(crate) const KINDS: usize = 8;

/// Whether a request of this kind in shard s0 succeeds.
pub(crate) async fn succeeds(client: &Client, kind: usize) -> bool {
    let account = AccountId(1);
    let transfers = [transfer(1, 1, 2), transfer(2, 1, 2)];
    match kind {
        0 => client.transfer(transfers[0], None).await.status == Status::Committed,
        1 => client.transfers(&transfers, None).await.iter().all(|answer| answer.status == Status::Committed),
        2 => {
            let new = NewAccount { id: account, ledger: 1, ..NewAccount::default() };
            client.create_accounts(&[new], None).await == [Ok(CreateResult::Created)]
        }
        3 => client.query(&[Operation::Read(account)], None).await == Ok(vec![NOTHING]),
        4 => client.list(GroupId(1), LIST, None).await.is_ok(),
        _ => {
            let level = [Level::Any, Level::Session, Level::All][kind - 5];
            client.session().read(account, level, None).await.is_ok_and(|(_, read)| read.level_met)
        }
    }
}

#[tokio::test(start_paused = true)]
async fn every_request_follows_a_move() {
    every_request_follows(&[], || refused(RefusalReason::Moved, None)).await;
}

#[tokio::test(start_paused = true)]
async fn every_request_follows_a_move_if_the_old_owner_is_down() {
    every_request_follows(&[1], || Reply::HangUp).await;
}

#[tokio::test(start_paused = true)]
async fn every_request_follows_a_move_if_the_old_owner_hangs() {
    every_request_follows(&[], || Reply::Silence).await;
}

#[tokio::test(start_paused = true)]
async fn a_moved_transfer_does_not_wait_for_the_rest_of_its_batch() {
    let fake = FakeCluster::start(&[&[1], &[2], &[3]], &[], |received| match received.node {
        1 => Reply::Answer(Response::Transfers(TransfersDone { items: vec![item(0, TransferResult::Moved)] })),
        2 => committed(),
        _ => Reply::Working,
    })
    .await;
    let client = fake.client().await;
    fake.move_shard(0, 2);
    let answers = client.transfers(&[transfer(1, 1, 2), transfer(2, 201, 202)], SHORT_DEADLINE).await;
    assert_eq!([answers[0].status, answers[1].status], [Status::Committed, Status::Unknown]);
}

#[tokio::test(start_paused = true)]
async fn a_session_gets_the_position_of_the_new_owner_once() {
    let asked = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&asked);
    let fake = FakeCluster::start(&[&[1], &[2]], &[], move |received| {
        let after = if let Call::ReplicaRead(read) = &received.request.call { Some(read.after) } else { None };
        log.lock().unwrap().push(after);
        serve(&received)
    })
    .await;
    let client = fake.client().await;
    // The session has used s0 in g2, from where it has come back.
    let mut token = client.session().token();
    token.observe(GroupId(2), Slot(5));
    token.observe_shard(ShardId(0), GroupId(2));
    let session = client.resume(token).unwrap();
    for _ in 0..2 {
        session.read(AccountId(1), Level::Session, None).await.unwrap();
    }
    // One request for the position (`None`), then two reads that require it.
    assert_eq!(*asked.lock().unwrap(), [None, Some(Slot(70)), Some(Slot(70))]);
    assert!(session.token().needs_position(ShardId(0), GroupId(2)));
}

/// Each kind of request, from a client that does not know yet that accounts 1 and 2 have left g1 for shard s1.
async fn every_request_follows_its_accounts(down: &[u16], old_owner: fn() -> Reply) {
    for kind in 0..KINDS {
        let handler = move |received: ReceivedRequest| if received.node == 1 { old_owner() } else { serve(&received) };
        let fake = FakeCluster::start(&[&[1], &[2]], down, handler).await;
        let client = fake.client().await;
        fake.move_accounts(&[1, 2], 0, 1);
        assert!(succeeds(&client, kind).await, "request {kind}");
        assert_eq!(client.group_of(AccountId(1)), Some(GroupId(2)), "request {kind}");
    }
}

#[tokio::test(start_paused = true)]
async fn every_request_follows_a_move_of_its_accounts() {
    every_request_follows_its_accounts(&[], || refused(RefusalReason::Moved, None)).await;
}

#[tokio::test(start_paused = true)]
async fn every_request_follows_its_accounts_if_the_old_owner_is_down_or_hangs() {
    every_request_follows_its_accounts(&[1], || Reply::HangUp).await;
    every_request_follows_its_accounts(&[], || Reply::Silence).await;
}

#[tokio::test(start_paused = true)]
async fn a_token_names_a_moved_account_by_its_original_shard() {
    let handler = |received: ReceivedRequest| {
        if received.node == 1 { refused(RefusalReason::Moved, None) } else { serve(&received) }
    };
    let fake = FakeCluster::start(&[&[1], &[2], &[3]], &[], handler).await;
    let session = fake.client().await.session();
    fake.move_accounts(&[1], 0, 1);
    session.read(AccountId(1), Level::Linearizable, None).await.unwrap();
    // If the account moves on to g3, the session must not read from a replica there that lags.
    assert!(session.token().needs_position(ShardId(0), GroupId(3)));
    assert!(!session.token().needs_position(ShardId(0), GroupId(2)));
}

#[tokio::test(start_paused = true)]
async fn a_read_of_all_groups_waits_while_accounts_are_between_two_groups() {
    let handler = |received: ReceivedRequest| match received.request.call {
        Call::Read(_) => Reply::Answer(Response::Read(ReadDone { account: None, slot: Slot(70) })),
        _ => serve(&received),
    };
    let fake = FakeCluster::start(&[&[1], &[2]], &[], handler).await;
    let client = fake.client().await;
    let walks = Cell::new(0);
    let walk = async || Ok::<_, ()>(walks.replace(walks.get() + 1));
    // Only one end of the move is visible, so the read does not start.
    fake.cross(0, 0, 1);
    client.current_map(None).await.unwrap();
    assert_eq!((client.between_moves(SHORT_DEADLINE, &walk).await, walks.get()), (Err(Status::Unknown), 0));
    // The other end completes the move.
    fake.cross(1, 1, u64::MAX);
    assert_eq!(client.between_moves(None, &walk).await, Ok(Ok(0)));
}
