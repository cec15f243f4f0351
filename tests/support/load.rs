//! Clients that send transfers until they are stopped, on a separate thread, and record every response.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use drachma::local::LocalCluster;
use drachma_client::{Client, Options, Status};
use drachma_protocol::ids::AccountId;
use drachma_protocol::model::{Reason, Transfer};
use drachma_workload::transfer::{Settings, Transfers};
use tokio::runtime::Builder;
use tokio::task::{JoinSet, LocalSet};

use super::{TIMEOUT, TestCluster};

#[derive(Clone, Debug)]
pub(crate) struct LoadPlan {
    pub(crate) clients: u64,
    /// The clients use the accounts from 1 to this one.
    pub(crate) accounts: u64,
    /// Percentage of transfers that cross groups. With `None`, accounts are drawn without regard to their groups.
    pub(crate) across_percent: Option<u64>,
    /// Applies to every second client; the others wait until each transfer is final.
    pub(crate) deadline: Duration,
    /// No client uses this account.
    pub(crate) spare: Option<AccountId>,
    /// No transfer leaves its shard.
    pub(crate) is_local: bool,
}

impl Default for LoadPlan {
    fn default() -> LoadPlan {
        LoadPlan {
            clients: 16,
            accounts: 9000,
            across_percent: None,
            deadline: Duration::from_millis(100),
            spare: None,
            is_local: false,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct TransferSample {
    pub(crate) transfer: Transfer,
    pub(crate) status: Status,
    pub(crate) answered_at: Instant,
    pub(crate) latency: Duration,
}

#[derive(Default)]
struct LoadState {
    stop: AtomicBool,
    answers: Mutex<Vec<TransferSample>>,
    answer_added: Condvar,
}

pub(crate) struct Load {
    shared: Arc<LoadState>,
    thread: Option<JoinHandle<()>>,
}

impl Load {
    pub(crate) fn start(cluster: &mut TestCluster, plan: LoadPlan) -> Load {
        Load::on(&cluster.local, plan, cluster.rng.next_u64())
    }

    /// Like `start`, for a cluster that no `TestCluster` owns.
    pub(crate) fn on(cluster: &LocalCluster, plan: LoadPlan, seed: u64) -> Load {
        let shared = Arc::new(LoadState::default());
        let target = Target { options: cluster.client_options(Some(TIMEOUT)), map: cluster.settings().shard_map() };
        let thread = std::thread::spawn({
            let shared = Arc::clone(&shared);
            move || {
                let runtime = Builder::new_current_thread().enable_all().build().unwrap();
                LocalSet::new().block_on(&runtime, run(shared, target, plan, seed));
            }
        });
        Load { shared, thread: Some(thread) }
    }

    /// Waits until this many more transfers have committed.
    pub(crate) fn wait_committed(&self, more: usize) {
        let end = Instant::now() + TIMEOUT;
        let committed = |answers: &[TransferSample]| answers.iter().filter(|a| a.status == Status::Committed).count();
        let mut answers = self.shared.answers.lock().unwrap();
        let mut seen = answers.len();
        let mut count = 0;
        while count < more {
            let left = end.saturating_duration_since(Instant::now());
            assert!(!left.is_zero(), "only {count} of {more} more transfers were committed in {TIMEOUT:?}");
            answers = self.shared.answer_added.wait_timeout(answers, left).unwrap().0;
            count += committed(&answers[seen..]);
            seen = answers.len();
        }
    }

    /// Lets every client finish its transfer; returns all responses in the order of their arrival.
    pub(crate) fn stop(mut self) -> Vec<TransferSample> {
        self.shared.stop.store(true, Ordering::SeqCst);
        self.thread.take().unwrap().join().expect("the clients end without a panic");
        std::mem::take(&mut *self.shared.answers.lock().unwrap())
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        // A failed test does not wait for clients that may wait forever: they end with the process.
        self.shared.stop.store(true, Ordering::SeqCst);
    }
}

struct Target {
    options: Options,
    map: drachma_protocol::placement::map::ShardMap,
}

async fn run(shared: Arc<LoadState>, target: Target, plan: LoadPlan, seed: u64) {
    let client = Client::connect(target.options).await.unwrap();
    let mut clients = JoinSet::new();
    for number in 0..plan.clients {
        let settings = Settings { accounts: plan.accounts, across_percent: plan.across_percent, ..Settings::default() };
        let transfers = Transfers::new(settings, target.map.clone(), seed.wrapping_add(number));
        // The other half use the client's default deadline, which is so long that they never give up.
        let deadline = (number % 2 == 1).then_some(plan.deadline);
        let map = target.map.clone();
        let is_wanted = move |&Transfer { debit, credit, .. }: &Transfer| {
            plan.spare.is_none_or(|spare| ![debit, credit].contains(&spare))
                && (!plan.is_local || map.shard_of(debit) == map.shard_of(credit))
        };
        clients.spawn_local(run_client(Arc::clone(&shared), client.clone(), transfers, deadline, is_wanted));
    }
    while let Some(ended) = clients.join_next().await {
        ended.expect("a client ends without a panic");
    }
}

async fn run_client(
    shared: Arc<LoadState>,
    client: Client,
    mut transfers: Transfers,
    deadline: Option<Duration>,
    is_wanted: impl Fn(&Transfer) -> bool,
) {
    while !shared.stop.load(Ordering::SeqCst) {
        let transfer = transfers.draw();
        if !is_wanted(&transfer) {
            continue;
        }
        let started_at = Instant::now();
        let status = client.transfer(transfer, deadline).await.status;
        let at = Instant::now();
        shared.answers.lock().unwrap().push(TransferSample {
            transfer,
            status,
            answered_at: at,
            latency: at - started_at,
        });
        shared.answer_added.notify_all();
    }
}

pub(crate) fn outcomes(answers: &[TransferSample]) -> Vec<(Transfer, Status)> {
    answers.iter().map(|answered| (answered.transfer, answered.status)).collect()
}

/// The longest time between two acknowledgements.
pub(crate) fn longest_gap<'a>(answers: impl Iterator<Item = &'a TransferSample>) -> Duration {
    let committed: Vec<Instant> =
        answers.filter(|answered| answered.status == Status::Committed).map(|answered| answered.answered_at).collect();
    committed.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
}

/// Clients that never give up, so that every answer must be final.
pub(crate) fn start_patient_load(cluster: &mut TestCluster) -> Load {
    Load::start(cluster, LoadPlan { clients: 8, deadline: TIMEOUT, ..LoadPlan::default() })
}

pub(crate) fn assert_no_errors(answers: &[TransferSample]) {
    let is_fine = |answer: &&TransferSample| {
        matches!(answer.status, Status::Committed | Status::Rejected(Reason::ExceedsCredits))
    };
    let failed: Vec<&TransferSample> = answers.iter().filter(|answer| !is_fine(answer)).collect();
    assert!(failed.is_empty(), "{failed:?}");
    println!("{} transfers, the slowest in {:?}", answers.len(), answers.iter().map(|answer| answer.latency).max());
}
