//! The standard workloads over keys and transactions, all at once on one cluster whose leaders are killed. The
//! invariant of each holds at any time, and at the end.

use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use drachma_client::{Client, Recorder, Status};
use drachma_config::Settings;
use drachma_protocol::ids::{AccountId, TransferId};
use drachma_protocol::model::{Account, CreateResult, Operation, Reply, Scan, Transaction, Transfer};
use drachma_protocol::rng::Rng;
use drachma_sim::verify::{Verdict, clients};
use drachma_workload::jobs::{Job, JobGenerator, JobResult};
use drachma_workload::{cycle, smallbank, tpcb, ycsb};
use tokio::task::JoinSet;

use crate::support::{TIMEOUT, TestCluster, env_number, text};

const CLIENTS: u64 = 4;
/// The accounts of the bank, beyond those of the data set.
const BANK: AccountId = AccountId(100_000);

#[test]
fn every_workload_keeps_its_promise_while_leaders_die() {
    let mut cluster = TestCluster::start_with("every_workload_keeps_its_promise_while_leaders_die", Settings::sample());
    let ring = cycle::Settings { length: 30, prefix: "ring".to_owned() };
    let bank = smallbank::Settings { customers: 30, ..smallbank::Settings::uniform(BANK) };
    let branches = tpcb::Settings { accounts: 100, ..tpcb::Settings::new(3, 15) };
    let mixes = [ycsb::Mix::A, ycsb::Mix::B, ycsb::Mix::C, ycsb::Mix::D, ycsb::Mix::E, ycsb::Mix::F];
    let tables = mixes.map(|mix| {
        let prefix = format!("{mix:?}");
        ycsb::Settings { mix, records: 90, parts: 3, clients: 1, client: 0, prefix }
    });
    let mut rng = cluster.rng.fork();
    cluster.block_on(load_initial_data(&cluster.client, &mut rng, &ring, &bank, &tables));

    let file = cluster.local.data().join("history.jsonl");
    let recorder = Recorder::create(&file).unwrap();
    let stop = Arc::new(AtomicBool::new(false));
    let mut clients = JoinSet::new();
    let mut progress = Vec::new();
    let mut new_progress_counter = || {
        progress.push(Arc::new(AtomicU64::new(0)));
        Arc::clone(&progress[progress.len() - 1])
    };
    let runtime = cluster.runtime.handle().clone();
    for number in 0..CLIENTS {
        let mut start = |jobs: Box<dyn JobGenerator + Send>| {
            let client = cluster.connect(number as usize, None).recorded(&recorder);
            clients.spawn_on(run_jobs(client, jobs, |_| {}, new_progress_counter(), Arc::clone(&stop)), &runtime);
        };
        start(Box::new(cycle::Cycle::new(ring.clone(), rng.next_u64())));
        start(Box::new(smallbank::Smallbank::new(bank.clone(), rng.next_u64())));
        start(Box::new(tpcb::Tpcb::new(branches.clone(), rng.next_u64())));
    }
    // Not recorded: each read is checked by itself, and their scans would make the history large.
    for table in &tables {
        let jobs = Box::new(ycsb::Ycsb::new(table.clone(), rng.next_u64()));
        let table = table.clone();
        let check_read = move |replies: &[Reply]| ycsb::check(&table, &replies[0]).unwrap();
        clients.spawn_on(
            run_jobs(cluster.client.clone(), jobs, check_read, new_progress_counter(), Arc::clone(&stop)),
            &runtime,
        );
    }
    let watching_client = cluster.client.recorded(&recorder);
    let watcher = runtime.spawn(watch_invariants(
        watching_client,
        ring.clone(),
        bank.clone(),
        new_progress_counter(),
        Arc::clone(&stop),
    ));

    let read_progress = || progress.iter().map(|count| count.load(Ordering::SeqCst)).collect::<Vec<u64>>();
    for round in 0..env_number("DRACHMA_ROUNDS", 5) {
        // Every workload makes progress between two failures.
        let before = read_progress();
        cluster.wait_until("every client goes on", || {
            read_progress().iter().zip(&before).all(|(now, before)| *now >= before + 5)
        });
        let group = cluster.groups()[round as usize % cluster.groups().len()];
        let killed = cluster.await_leader(group, None);
        cluster.local.kill(killed).unwrap();
        cluster.await_leader(group, Some(killed));
        cluster.start_node(killed);
    }
    stop.store(true, Ordering::SeqCst);
    let joined = async { (clients.join_all().await, watcher.await) };
    let joined = cluster.block_on(async { tokio::time::timeout(TIMEOUT, joined).await });
    let (counts_by_client, watched) = joined.expect("every operation has ended");
    watched.expect("the watcher saw complete states");
    for counts in &counts_by_client {
        println!("{counts:?}");
    }
    cluster.block_on(async {
        assert_invariants(&cluster.client, &ring, &bank).await;
        sum_branches(&cluster.client, &branches).await.check().unwrap();
    });
    recorder.flush().unwrap();
    let recorded = clients::read(&std::fs::read_to_string(&file).unwrap()).unwrap();
    assert!(matches!(recorded.check(&|| false), Verdict::Good), "{} is not linearizable", file.display());
    assert_cli_succeeds(&cluster, &["cluster", "audit", "--timeout", "30s"]);
}

/// A command that must succeed without findings.
fn assert_cli_succeeds(cluster: &TestCluster, arguments: &[&str]) {
    let process = cluster.cli(arguments);
    let output = text(&process.stdout) + &text(&process.stderr);
    println!("{output}");
    assert_eq!(process.status.code(), Some(0), "{arguments:?}: {output}");
}

#[derive(Debug, Default)]
struct OperationCounts {
    committed: u64,
    rejected: u64,
    read: u64,
}

/// Runs jobs until it is stopped, and counts those that read or committed. Without deadlines, every job has a final
/// result.
async fn run_jobs(
    client: Client,
    mut jobs: Box<dyn JobGenerator + Send>,
    check: impl Fn(&[Reply]) + Send,
    progress: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
) -> OperationCounts {
    let mut counts = OperationCounts::default();
    while !stop.load(Ordering::SeqCst) {
        let result = match jobs.next().expect("the last one has ended") {
            Job::Query(reads) => {
                let replies = client.query(&reads, None).await.unwrap();
                check(&replies);
                counts.read += 1;
                progress.fetch_add(1, Ordering::SeqCst);
                JobResult::Replies(replies)
            }
            Job::Transact(transaction) => {
                let answer = client.transact(&transaction, None).await;
                match answer.status {
                    Status::Committed => {
                        counts.committed += 1;
                        progress.fetch_add(1, Ordering::SeqCst);
                        JobResult::Replies(answer.replies.unwrap_or_default())
                    }
                    Status::Rejected(reason) => {
                        counts.rejected += 1;
                        JobResult::Rejected(reason)
                    }
                    status => panic!("{status:?} of {transaction:?}"),
                }
            }
        };
        jobs.on_result(&result);
    }
    counts
}

/// Repeatedly reads the ring and the bank, each as one snapshot.
async fn watch_invariants(
    client: Client,
    ring: cycle::Settings,
    bank: smallbank::Settings,
    progress: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
) {
    while !stop.load(Ordering::SeqCst) {
        assert_invariants(&client, &ring, &bank).await;
        progress.fetch_add(1, Ordering::SeqCst);
    }
}

async fn assert_invariants(client: &Client, ring: &cycle::Settings, bank: &smallbank::Settings) {
    let keys: Vec<Operation> = (0..ring.length).map(|node| Operation::Get(ring.key(node))).collect();
    cycle::check(ring, &client.query(&keys, None).await.unwrap()).unwrap();
    let accounts: Vec<Operation> = bank.new_accounts().iter().map(|account| Operation::Read(account.id)).collect();
    let found: Vec<Account> = client.query(&accounts, None).await.unwrap().iter().map(expect_account).collect();
    smallbank::check(bank, found).unwrap();
}

fn expect_account(reply: &Reply) -> Account {
    match reply {
        Reply::Account(account) => *account,
        other => panic!("{other:?}"),
    }
}

async fn load_initial_data(
    client: &Client,
    rng: &mut Rng,
    ring: &cycle::Settings,
    bank: &smallbank::Settings,
    tables: &[ycsb::Settings],
) {
    let mut all = ring.setup(10);
    for table in tables {
        all.push((0..table.records).flat_map(|record| table.insert(record, rng)).collect());
    }
    for operations in all {
        let transaction = Transaction::new(TransferId(rng.next_u128()), Vec::new(), operations);
        assert_committed(client.transact(&transaction, None).await.status, &transaction.id);
    }
    let created = client.create_accounts(&bank.new_accounts(), None).await;
    assert!(
        created.iter().all(|result| matches!(result, Ok(CreateResult::Created | CreateResult::Exists))),
        "{created:?}"
    );
    let funding: Vec<Transfer> = (0..bank.customers).flat_map(|customer| bank.funding(customer)).collect();
    for answer in &client.transfers(&funding, None).await {
        assert_committed(answer.status, answer);
    }
}

fn assert_committed(status: Status, context: &impl Debug) {
    assert_eq!(status, Status::Committed, "{context:?}");
}

/// Adds up all rows of the TPC-B branches. The pages are not one snapshot, so all writes must have ended.
async fn sum_branches(client: &Client, branches: &tpcb::Settings) -> tpcb::Sums {
    let mut sums = tpcb::Sums::default();
    for branch in 0..branches.branches {
        let mut next = Some(branches.part(branch));
        while let Some(from) = next {
            let scan = Operation::Scan(Scan { from, to: None, limit: 1000 });
            let replies = client.query(&[scan], None).await.unwrap();
            let Reply::Rows(page) = &replies[0] else { panic!("{replies:?}") };
            for (key, entry) in &page.rows {
                sums.add(key, &entry.value).unwrap();
            }
            next = page.next.clone();
        }
    }
    sums
}
