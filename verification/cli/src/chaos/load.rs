//! The clients of a run on real processes. They send operations at a fixed rate and record every response.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use drachma_client::{Client, Recorder};
use drachma_protocol::ids::TxnId;
use drachma_protocol::model::{Outcome, Transfer};
use drachma_protocol::rng::Rng;
use drachma_sim::script::Script;
use drachma_workload::Observation;
use drachma_workload::spec::{ClientWorkload, FinalData, WorkloadSpec};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until};

use super::audit::Acknowledged;
use super::measurements::Measurements;
use drachma_bench::driver::{CompletedOperation, WorkloadDriver, WorkloadError};

/// Deadline of every second client; the others wait until each operation is final.
const SHORT_DEADLINE: Duration = Duration::from_millis(500);
/// The longest single wait of a client, for its next operation or for its workload.
const PAUSE: Duration = Duration::from_millis(10);

pub(super) struct LoadState {
    driver: WorkloadDriver,
    began: Instant,
    stop: AtomicBool,
    /// Tells the clients to stop waiting for their responses.
    abandon: watch::Sender<bool>,
    observations: Mutex<Observations>,
}

#[derive(Default)]
pub(super) struct Observations {
    pub(super) measurements: Measurements,
    /// Every transfer, with its outcome if known.
    pub(super) transfers: Vec<(Transfer, Option<Outcome>)>,
    committed_txns: Vec<TxnId>,
    pub(super) violations: Vec<WorkloadError>,
}

pub(super) struct Load {
    shared: Arc<LoadState>,
    clients: JoinSet<()>,
}

impl Load {
    /// Sets up the workload and starts its clients, whose operations are recorded.
    ///
    /// # Errors
    /// If the setup fails.
    pub(super) async fn start(
        script: &Script,
        spec: WorkloadSpec,
        client: &Client,
        recorder: &Recorder,
        rng: &mut Rng,
    ) -> Result<Load, WorkloadError> {
        // The setup is part of the history.
        let driver = WorkloadDriver::new(spec, client);
        driver.set_up(&client.recorded(recorder), rng).await?;
        let stop = AtomicBool::new(false);
        let abandon = watch::Sender::new(false);
        let observations = Mutex::default();
        let shared = Arc::new(LoadState { driver, began: Instant::now(), stop, abandon, observations });
        let interval = Duration::from_secs(1) * script.clients / u32::try_from(script.rate).unwrap_or(u32::MAX).max(1);
        let mut clients = JoinSet::new();
        for number in 0..script.clients {
            let workload = shared.driver.workload().for_client(shared.driver.map(), rng.next_u64());
            let deadline = (number % 2 == 1).then_some(SHORT_DEADLINE);
            let start_delay = interval * number / script.clients;
            let worker = LoadClient { shared: shared.clone(), client: client.recorded(recorder), workload, deadline };
            clients.spawn(worker.run(interval, start_delay));
        }
        Ok(Load { shared, clients })
    }

    /// The number of `committed` responses to clients.
    pub(super) fn committed(&self) -> u64 {
        self.observations().measurements.counts.committed
    }

    pub(super) fn acknowledged(&self) -> Acknowledged {
        let observations = self.observations();
        let committed = observations.transfers.iter().filter(|(_, outcome)| *outcome == Some(Outcome::Committed));
        Acknowledged {
            transfers: committed.map(|(transfer, _)| *transfer).collect(),
            transactions: observations.committed_txns.clone(),
        }
    }

    /// The time when the clients started.
    pub(super) fn began(&self) -> Instant {
        self.shared.began
    }

    pub(super) fn observations(&self) -> MutexGuard<'_, Observations> {
        self.shared.observations()
    }

    /// Lets every client finish its operation, and returns how many are still busy after `timeout`.
    pub(super) async fn stop(&mut self, timeout: Duration) -> usize {
        self.shared.stop.store(true, Ordering::Relaxed);
        let all = async { while self.clients.join_next().await.is_some() {} };
        let _ = tokio::time::timeout(timeout, all).await;
        self.clients.len()
    }

    /// Ends the clients at once. Operations without a response count with the time that they have waited.
    pub(super) async fn into_measurements(mut self) -> Measurements {
        self.shared.stop.store(true, Ordering::Relaxed);
        self.shared.abandon.send_replace(true);
        while self.clients.join_next().await.is_some() {}
        std::mem::take(&mut self.observations().measurements)
    }

    /// Checks the invariant of the workload after all writes have ended.
    pub(super) async fn check_end(&self, client: &Client) -> Result<(), WorkloadError> {
        if let Some(violation) = self.observations().violations.first() {
            return Err(violation.clone());
        }
        let transfers = self.observations().transfers.clone();
        let final_state = self.shared.driver.read_final_state(client).await?;
        self.shared.driver.workload().check_end(&FinalData { transfers, ..final_state })
    }
}

impl LoadState {
    fn observations(&self) -> MutexGuard<'_, Observations> {
        self.observations.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn record(&self, operation: CompletedOperation) {
        let mut observations = self.observations();
        if !operation.is_successful_setup() {
            observations.measurements.record(self.began.elapsed(), operation.latency, &operation.counts);
        }
        observations.violations.extend(operation.violation);
        observations.committed_txns.extend(operation.committed_txn);
        let transfers = operation.observed.iter().flat_map(Observation::transfers);
        observations.transfers.extend(transfers.map(|(transfer, outcome)| (*transfer, outcome)));
    }
}

struct LoadClient {
    shared: Arc<LoadState>,
    client: Client,
    workload: ClientWorkload,
    deadline: Option<Duration>,
}

impl LoadClient {
    async fn run(mut self, interval: Duration, start_delay: Duration) {
        let mut abandon = self.shared.abandon.subscribe();
        let mut next = tokio::time::Instant::now() + start_delay;
        while !self.shared.stop.load(Ordering::Relaxed) {
            // In short steps, so that an idle client can be stopped quickly.
            let now = tokio::time::Instant::now();
            if next > now + PAUSE {
                sleep(PAUSE).await;
                continue;
            }
            sleep_until(next).await;
            let abandoned = async { drop(abandon.wait_for(|is_abandoned| *is_abandoned).await) };
            match self.shared.driver.next_until(&mut self.workload, &self.client, self.deadline, abandoned).await {
                None => sleep(PAUSE).await,
                Some(done) => self.shared.record(done),
            }
            // A delayed client does not catch up.
            next = (next + interval).max(tokio::time::Instant::now());
        }
    }
}
