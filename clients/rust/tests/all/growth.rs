//! Requests follow new nodes, new members, and groups that are bootstrapped or closed.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use drachma_client::{Client, IdRecord, Level, List, ListOf, ListPage, ListedRows, MapDone, Options, Outcome};
use drachma_protocol::ids::{AccountId, GroupId, NodeId, ReplicaId, ShardId, Slot, TransferId, TxnId};
use drachma_protocol::message::client::{
    Call, GroupNodes, QueryDone, ReadDone, RefusalReason, Response, VersionedReply,
};
use drachma_protocol::model;

use crate::fake::{FakeCluster, ReceivedRequest, Reply, group, refused, transfer};
use crate::moves::{KINDS, serve, succeeds};

/// A client that only knows g1, on n1 and n2, with all shards. The nodes' map then has all nodes again, and no other
/// change.
async fn early_client(fake: &FakeCluster) -> Client {
    let options = Options { endpoints: vec![fake.address(1)], ..fake.options() };
    let nodes = map(fake).nodes.clone();
    {
        let mut map = map(fake);
        map.map.owners.fill(GroupId(1));
        map.groups.truncate(1);
        map.nodes.truncate(2);
    }
    let client = Client::connect(options).await.unwrap();
    map(fake).nodes = nodes;
    client
}

fn map(fake: &FakeCluster) -> std::sync::MutexGuard<'_, MapDone> {
    fake.map.lock().unwrap()
}

/// Moves g1 to n3.
fn relocate(fake: &FakeCluster) {
    map(fake).groups = vec![GroupNodes { version: ReplicaId(9), ..group(1, &[3]) }];
}

/// g2 is bootstrapped on n3, gets all shards, and g1 closes.
fn replace_group(fake: &FakeCluster) {
    for shard in 0..2 {
        fake.move_shard(shard, 2);
    }
    let mut map = map(fake);
    map.groups = vec![group(2, &[3])];
    map.closed = vec![GroupId(1)];
}

/// Starts n1 and n2, which react with `old`, and n3, which serves everything.
async fn start(old: fn() -> Reply) -> FakeCluster {
    FakeCluster::start(
        &[&[1, 2], &[3]],
        &[],
        move |asked: ReceivedRequest| if asked.node == 3 { serve(&asked) } else { old() },
    )
    .await
}

async fn every_request_follows(change: fn(&FakeCluster), old: fn() -> Reply) {
    for kind in 0..KINDS {
        let fake = start(old).await;
        let client = early_client(&fake).await;
        change(&fake);
        // Shorter than the interval of routine refreshes.
        let done = tokio::time::timeout(Duration::from_secs(4), succeeds(&client, kind)).await;
        assert_eq!(done, Ok(true), "request {kind}");
    }
}

#[tokio::test(start_paused = true)]
async fn every_request_follows_a_group_to_other_nodes() {
    every_request_follows(relocate, || refused(RefusalReason::WrongNode, None)).await;
    every_request_follows(relocate, || refused(RefusalReason::NotLeader, Some(3))).await;
    every_request_follows(relocate, || Reply::Silence).await;
}

#[tokio::test(start_paused = true)]
async fn every_request_follows_a_group_whose_nodes_are_all_gone() {
    for kind in 0..KINDS {
        let fake = FakeCluster::start(&[&[1, 2], &[3]], &[1, 2], |received| serve(&received)).await;
        let client = fake.client().await;
        relocate(&fake);
        assert!(succeeds(&client, kind).await, "request {kind}");
    }
}

#[tokio::test(start_paused = true)]
async fn every_request_follows_the_shards_of_a_closed_group_to_a_new_one() {
    every_request_follows(replace_group, || refused(RefusalReason::Moved, None)).await;
    every_request_follows(replace_group, || refused(RefusalReason::WrongNode, None)).await;
}

#[tokio::test(start_paused = true)]
async fn an_idle_client_outlives_all_nodes_that_it_knew() {
    let fake = start(|| Reply::HangUp).await;
    let client = early_client(&fake).await;
    relocate(&fake);
    map(&fake).removed = vec![NodeId(1), NodeId(2)];
    while client.map().removed.is_empty() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(client.map().nodes.iter().map(|known| known.node).collect::<Vec<_>>(), [NodeId(3)]);
    assert!(succeeds(&client, 0).await);
}

#[tokio::test(start_paused = true)]
async fn a_session_and_a_list_that_name_a_closed_group_still_work() {
    let fake = start(|| refused(RefusalReason::WrongNode, None)).await;
    let client = early_client(&fake).await;
    let mut token = client.session().token();
    token.observe(GroupId(1), Slot(1_000));
    token.observe_shard(ShardId(0), GroupId(1));
    replace_group(&fake);
    let session = client.resume(token).unwrap();
    let (_, read) = session.read(AccountId(1), Level::Session, None).await.unwrap();
    assert_eq!(read.slots.into_iter().collect::<Vec<_>>(), [(GroupId(2), Slot(70))]);
    let list = List { of: ListOf::Code(1), newest: false, since: None, until: None, from: None, limit: 1 };
    assert_eq!(client.list(GroupId(1), list, None).await.unwrap().rows, ListedRows::Posted(Vec::new()));
    assert_eq!(client.current_map(None).await.unwrap().closed, [GroupId(1)]);
}

#[tokio::test(start_paused = true)]
async fn an_id_is_found_in_a_group_that_the_client_did_not_know() {
    let txn = TxnId { id: TransferId(1), first: AccountId(1) };
    let row = IdRecord {
        txn,
        outcome: Outcome::Committed,
        at: Default::default(),
        transfer: Some(transfer(1, 1, 2)),
        state: None,
        blame: None,
        transaction: None,
        is_reversal: false,
        is_imported: false,
    };
    let fake = FakeCluster::start(&[&[1, 2], &[3]], &[], move |asked| {
        match asked.request.call {
            Call::Read(_) => return Reply::Answer(Response::Read(ReadDone { account: None, slot: Slot(1) })),
            Call::Position(_) => return serve(&asked),
            _ => {}
        }
        let rows = ListedRows::Recorded(if asked.node == 3 { vec![row] } else { Vec::new() });
        let reply = model::Reply::Listed(ListPage { rows, next: None, by: Vec::new() });
        Reply::Answer(Response::Queried(QueryDone {
            slot: Slot(1),
            found: Some(vec![VersionedReply { reply, version: Slot(1) }]),
        }))
    })
    .await;
    let client = early_client(&fake).await;
    map(&fake).groups.push(group(2, &[3]));
    fake.move_shard(0, 2);
    assert_eq!(client.find(txn.id, None).await, Ok(vec![row]));
}

#[tokio::test(start_paused = true)]
async fn reads_use_read_only_members_and_nothing_goes_to_a_witness() {
    let asked = Arc::new(Mutex::new(BTreeSet::new()));
    let log = Arc::clone(&asked);
    let fake = FakeCluster::start(&[&[1, 2, 3, 4]], &[], move |received| {
        let is_read = matches!(received.request.call, Call::ReplicaRead(_));
        log.lock().unwrap().insert((received.node, is_read));
        if is_read || received.node == 3 { serve(&received) } else { refused(RefusalReason::NotLeader, None) }
    })
    .await;
    let client = fake.client().await;
    let witnesses = vec![NodeId(2)];
    let read_only = vec![NodeId(4)];
    map(&fake).groups = vec![GroupNodes { witnesses, read_only, version: ReplicaId(9), ..group(1, &[1, 2, 3]) }];
    client.refresh_map(Duration::from_secs(10)).await;
    assert_eq!(client.map().groups, map(&fake).groups);
    for kind in 0..KINDS {
        assert!(succeeds(&client, kind).await, "request {kind}");
    }
    while !asked.lock().unwrap().contains(&(4, true)) {
        client.session().read(AccountId(1), Level::Any, None).await.unwrap();
    }
    assert!(asked.lock().unwrap().iter().all(|(node, is_read)| *node != 2 && (*node != 4 || *is_read)));
}
