//! Several keys of several groups are written and read together while leaders are killed. No read sees a partial write,
//! and the recorded history is serializable.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use drachma_client::{Client, Recorder, Status};
use drachma_ledger::LedgerLimits;
use drachma_protocol::ids::{GroupId, ShardId, TransferId};
use drachma_protocol::message::operator::{KeysCall, NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::model::{Condition, Key, KeyCondition, Operation, Put, Reason, Reply, Swap, Transaction, Value};
use drachma_protocol::rng::Rng;
use drachma_protocol::time::Span;
use drachma_sim::checkers::keys::Keys;
use drachma_sim::checkers::{Checker, FinalState, ReplicaView};
use drachma_sim::client::key_ranges::{KeyRange, KeyRanges, TOKEN_BYTES};
use drachma_sim::history::{History, QueryRecord};
use drachma_sim::recorded;
use drachma_sim::shape::ClusterShape;
use tokio::task::JoinSet;

use crate::support::{TestCluster, env_number};

const CLIENTS: usize = 32;

struct Shared {
    keys: Vec<Key>,
    // One key per group. All of them are replaced together, on the condition of their previous values.
    chain: Vec<Key>,
    /// The next value to write to all of `keys`.
    next: AtomicU64,
    stop: AtomicBool,
    puts: AtomicU64,
    swaps: AtomicU64,
    /// The number of committed replacements of `chain`.
    links: AtomicU64,
    reads: AtomicU64,
}

#[test]
#[ignore = "slow: ./check.sh slow-clusters"]
fn no_read_sees_part_of_a_multi_key_write() {
    let mut cluster = TestCluster::by_range("no_read_sees_part_of_a_multi_key_write");
    let seconds = env_number("DRACHMA_SECONDS", 5);
    let groups = cluster.groups();
    let shape = shape(&cluster);
    let key_ranges = KeyRanges::of(&shape);
    let file = cluster.local.data().join("history.jsonl");
    let recorder = Recorder::create(&file).unwrap();
    let shared = Arc::new(Shared {
        keys: key_ranges.everywhere(KeyRange::Broadcast),
        chain: key_ranges.everywhere(KeyRange::Chain),
        next: AtomicU64::new(1),
        stop: AtomicBool::new(false),
        puts: AtomicU64::new(0),
        swaps: AtomicU64::new(0),
        links: AtomicU64::new(0),
        reads: AtomicU64::new(0),
    });
    let mut clients = JoinSet::new();
    for number in 0..CLIENTS {
        let client = cluster.connect(number % cluster.nodes().len(), None).recorded(&recorder);
        clients.spawn_on(run_client(client, Arc::clone(&shared), cluster.rng.fork()), cluster.runtime.handle());
    }
    // Every half second another group loses its leader, whose node is restarted.
    for round in 0..(seconds * 2).max(2) {
        cluster.block_on(async { tokio::time::sleep(Duration::from_millis(250)).await });
        let group = groups[round as usize % groups.len()];
        let killed = cluster.await_leader(group, None);
        cluster.local.kill(killed).unwrap();
        cluster.block_on(async { tokio::time::sleep(Duration::from_millis(250)).await });
        let next = cluster.await_leader(group, Some(killed));
        println!("{group}: {killed} was killed, {next} took over");
        cluster.start_node(killed);
    }
    shared.stop.store(true, Ordering::SeqCst);
    cluster.block_on(clients.join_all());
    let count = |counter: &AtomicU64| counter.load(Ordering::SeqCst);
    let puts = count(&shared.puts);
    let swaps = count(&shared.swaps);
    let reads = count(&shared.reads);
    let links = count(&shared.links);
    println!("{puts} times all keys were set, {swaps} swaps, {links} links, {reads} times all were read: no mixture");
    assert!(puts > 20 && swaps > 20 && links > 5 && reads > 20, "{puts} {swaps} {links} {reads}");
    recorder.flush().unwrap();
    check_history(&mut cluster, &shape, &std::fs::read_to_string(&file).unwrap());
    cluster.verify(&[]);
}

/// This cluster in the checkers' format. They do not need the timers.
fn shape(cluster: &TestCluster) -> ClusterShape {
    let settings = cluster.local.settings();
    let none = Span(0);
    ClusterShape {
        has_placement: false,
        zones: 0,
        leader_zone: None,
        witnesses: 0,
        spares: Vec::new(),
        groups: settings.groups().iter().map(|group| (group.id, group.nodes.clone())).collect(),
        map: settings.shard_map(),
        accounts: settings.accounts(),
        initial_balance: settings.initial_balance(),
        ancestors: Vec::new(),
        limits: LedgerLimits::default(),
        heartbeat: none,
        leader_timeout: none,
        probe_after: none,
        inquire_after: none,
        snapshot_every: u64::MAX,
        parts: 1,
        holds: 0,
        lacks_memory: 0,
        erasure: 0,
    }
}

/// The simulator's checkers check the recorded history.
fn check_history(cluster: &mut TestCluster, shape: &ClusterShape, text: &str) {
    let history = recorded::read(text, &shape.map).unwrap();
    let groups: BTreeMap<GroupId, Vec<ReplicaView>> =
        cluster.groups().into_iter().map(|group| (group, vec![view(cluster, group)])).collect();
    let verdict = |history: &History| Keys.at_end(&FinalState::new(shape, history, &groups, None));
    println!("{} transactions and {} queries were recorded", history.transactions.len(), history.queries.len());
    assert_eq!(verdict(&history), Ok(()));
    // Test the checker itself: it must reject a read that began at the end but returned the first state.
    let mut old = history.clone();
    let chain = |query: &&QueryRecord| query.replies.iter().all(|reply| matches!(reply, Reply::Value(Some(_))));
    let links = old.queries.iter().filter(chain).filter(|query| query.operations.iter().any(is_link));
    let mut stale = links.min_by_key(|query| query.completed).expect("the chain was read").clone();
    let last = old.queries.iter().map(|query| query.completed).max().unwrap_or_default();
    stale.invoked = last + 1;
    stale.completed = last + 2;
    old.queries.push(stale);
    assert!(verdict(&old).is_err(), "a stale read passes");
}

fn is_link(operation: &Operation) -> bool {
    matches!(operation, Operation::Get(key) if KeyRange::of(key) == Some(KeyRange::Chain))
}

/// The final keys of the group's leader.
fn view(cluster: &mut TestCluster, group: GroupId) -> ReplicaView {
    let node = cluster.await_leader(group, None);
    let OperatorAnswer::Totals(totals) = cluster.ask(node, group.0, OperatorCall::Totals(NoArguments {})) else {
        panic!("{node} does not tell its totals");
    };
    let mut keys = BTreeMap::new();
    let mut next = Some((ShardId(0), None));
    while let Some((shard, from)) = next {
        let call = KeysCall { shard, from, limit: 1000 };
        let OperatorAnswer::Keys(page) = cluster.ask(node, group.0, OperatorCall::Keys(call)) else {
            panic!("{node} does not tell its keys");
        };
        keys.extend(page.rows.into_iter().map(|(key, entry)| (key, entry.value)));
        next = page.next.map(|(shard, key)| (shard, Some(key)));
    }
    ReplicaView {
        node,
        totals,
        posted: Vec::new(),
        accounts: Vec::new(),
        keys,
        pending: Vec::new(),
        posted_by: Vec::new(),
        stored: None,
    }
}

/// Sets all keys to a new value, swaps two of them, or reads them all, until it is stopped.
async fn run_client(client: Client, shared: Arc<Shared>, mut rng: Rng) {
    while !shared.stop.load(Ordering::SeqCst) {
        match rng.below(5) {
            0 => set(&client, &shared, &mut rng).await,
            1 => swap(&client, &shared, &mut rng).await,
            2 => link(&client, &shared, &mut rng).await,
            _ => read(&client, &shared).await,
        }
    }
}

async fn set(client: &Client, shared: &Shared, rng: &mut Rng) {
    let value = Value::from(shared.next.fetch_add(1, Ordering::SeqCst) as i64);
    let put = |key: &Key| Operation::Put(Put::new(key.clone(), value.clone()));
    let transaction = new_transaction(rng, shared.keys.iter().map(put).collect());
    let done = client.transact(&transaction, None).await;
    assert_eq!(done.status, Status::Committed, "{transaction:?}");
    shared.puts.fetch_add(1, Ordering::SeqCst);
}

async fn swap(client: &Client, shared: &Shared, rng: &mut Rng) {
    let first = rng.below(shared.keys.len() as u64) as usize;
    let second = (first + 1 + rng.below(shared.keys.len() as u64 - 1) as usize) % shared.keys.len();
    let left = shared.keys[first].clone();
    let right = shared.keys[second].clone();
    let transaction = new_transaction(rng, vec![Operation::Swap(Swap { left, right })]);
    let done = client.transact(&transaction, None).await;
    assert_eq!(done.status, Status::Committed, "{transaction:?}");
    match done.replies.as_deref() {
        Some([Reply::Swapped(held)]) => assert_eq!(held.left, held.right, "a swap has seen a mixture"),
        // Replies are not kept forever.
        None => assert!(done.replayed, "a commit says what it has yielded"),
        other => panic!("{other:?}"),
    }
    shared.swaps.fetch_add(1, Ordering::SeqCst);
}

/// Reads the chain, and replaces it if it has not changed.
async fn link(client: &Client, shared: &Shared, rng: &mut Rng) {
    let gets: Vec<Operation> = shared.chain.iter().cloned().map(Operation::Get).collect();
    let replies = client.query(&gets, None).await.unwrap();
    assert!(replies.iter().all(|reply| *reply == replies[0]), "a mixture: {replies:?}");
    let Reply::Value(entry) = &replies[0] else { panic!("{replies:?}") };
    let key = shared.chain[rng.below(shared.chain.len() as u64) as usize].clone();
    let condition = Condition::Is(KeyCondition { key, value: entry.as_ref().map(|entry| entry.value.clone()) });
    let token = Value::new(rng.next_u64().to_be_bytes()[..TOKEN_BYTES].to_vec()).unwrap();
    let put = |key: &Key| Operation::Put(Put::new(key.clone(), token.clone()));
    let operations = shared.chain.iter().map(put).collect();
    let transaction = Transaction { conditions: vec![condition], ..new_transaction(rng, operations) };
    let done = client.transact(&transaction, None).await;
    match done.status {
        Status::Committed => drop(shared.links.fetch_add(1, Ordering::SeqCst)),
        status => assert_eq!(status, Status::Rejected(Reason::Condition), "{transaction:?}"),
    }
}

async fn read(client: &Client, shared: &Shared) {
    let gets: Vec<Operation> = shared.keys.iter().cloned().map(Operation::Get).collect();
    let replies = client.query(&gets, None).await.unwrap();
    assert_eq!(replies.len(), gets.len());
    // A swap gives two keys a new revision, so only the values must agree.
    let value = |reply: &Reply| match reply {
        Reply::Value(entry) => entry.clone().map(|entry| entry.value),
        other => panic!("{other:?}"),
    };
    assert!(replies.iter().all(|reply| value(reply) == value(&replies[0])), "a mixture: {replies:?}");
    shared.reads.fetch_add(1, Ordering::SeqCst);
}

fn new_transaction(rng: &mut Rng, operations: Vec<Operation>) -> Transaction {
    Transaction::new(TransferId(rng.next_u128()), Vec::new(), operations)
}
