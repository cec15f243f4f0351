//! The clients of a run on real processes. They send operations at a fixed rate and record every response.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use drachma_client::{Client, Recorder};
use drachma_protocol::model::{Outcome, Transfer};
use drachma_protocol::rng::Rng;
use drachma_sim::script::Script;
use drachma_workload::Observation;
use drachma_workload::spec::{ClientWorkload, FinalData, WorkloadSpec};
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until};

use super::report::{Sample, SampleOutcome};
use drachma_bench::driver::{CompletedOperation, OutcomeCounts, WorkloadDriver, WorkloadError};

/// Deadline of every second client; the others wait until each operation is final.
const SHORT_DEADLINE: Duration = Duration::from_millis(500);
/// The longest single wait of a client, for its next operation or for its workload.
const PAUSE: Duration = Duration::from_millis(10);

/// The state shared by all clients.
pub(super) struct LoadState {
    stage: WorkloadDriver,
    began: Instant,
    stop: AtomicBool,
    /// The number of `committed` responses.
    committed: AtomicU64,
    seen: Mutex<Observations>,
}

/// The observations of the clients.
#[derive(Default)]
pub(super) struct Observations {
    /// Every operation that has ended.
    pub(super) samples: Vec<Sample>,
    /// Every transfer, with its outcome if known.
    pub(super) transfers: Vec<(Transfer, Option<Outcome>)>,
    /// Violated invariants.
    pub(super) violations: Vec<WorkloadError>,
}

/// Running clients.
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
        play: WorkloadSpec,
        client: &Client,
        recorder: &Recorder,
        rng: &mut Rng,
    ) -> Result<Load, WorkloadError> {
        // The setup is part of the history.
        let stage = WorkloadDriver::new(play, client);
        stage.set_up(&client.recorded(recorder), rng).await?;
        let stop = AtomicBool::new(false);
        let committed = AtomicU64::new(0);
        let seen = Mutex::default();
        let shared = Arc::new(LoadState { stage, began: Instant::now(), stop, committed, seen });
        let pace = Duration::from_secs(1) * script.clients / u32::try_from(script.rate).unwrap_or(u32::MAX).max(1);
        let mut clients = JoinSet::new();
        for number in 0..script.clients {
            let player = shared.stage.workload().for_client(shared.stage.map(), rng.next_u64());
            let deadline = (number % 2 == 1).then_some(SHORT_DEADLINE);
            let start_delay = pace * number / script.clients;
            let worker = LoadClient { shared: shared.clone(), client: client.recorded(recorder), player, deadline };
            clients.spawn(worker.run(pace, start_delay));
        }
        Ok(Load { shared, clients })
    }

    /// The number of `committed` responses to clients.
    pub(super) fn committed(&self) -> u64 {
        self.shared.committed.load(Ordering::Relaxed)
    }

    /// The recent results of the clients, as text.
    pub(super) fn status_line(&self, now: Duration, window: Duration) -> String {
        let seen = self.seen();
        let recent = seen.samples.iter().rev().take_while(|sample| sample.at + window > now);
        let mut times: Vec<Duration> =
            recent.filter(|sample| sample.end != SampleOutcome::Unknown).map(|sample| sample.took).collect();
        times.sort_unstable();
        let median = times
            .get(times.len() / 2)
            .map_or_else(|| "-".to_owned(), |time| format!("{:.1} ms", time.as_secs_f64() * 1e3));
        format!("{:.0} responses/s, p50 {median}", times.len() as f64 / window.as_secs_f64())
    }

    /// The time when the clients started.
    pub(super) fn began(&self) -> Instant {
        self.shared.began
    }

    /// The observations so far.
    pub(super) fn seen(&self) -> MutexGuard<'_, Observations> {
        self.shared.seen()
    }

    /// Lets every client finish its operation, and returns how many are still busy after `timeout`.
    pub(super) async fn stop(&mut self, timeout: Duration) -> usize {
        self.shared.stop.store(true, Ordering::Relaxed);
        let all = async { while self.clients.join_next().await.is_some() {} };
        let _ = tokio::time::timeout(timeout, all).await;
        self.clients.len()
    }

    /// Checks the invariant of the workload after all writes have ended.
    pub(super) async fn check_end(&self, client: &Client) -> Result<(), WorkloadError> {
        if let Some(violation) = self.seen().violations.first() {
            return Err(violation.clone());
        }
        let transfers = self.seen().transfers.clone();
        let left = self.shared.stage.read_final_state(client).await?;
        self.shared.stage.workload().check_end(&FinalData { transfers, ..left })
    }
}

impl LoadState {
    fn seen(&self) -> MutexGuard<'_, Observations> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn record(&self, done: CompletedOperation) {
        let end = end_of(&done.counts);
        self.committed.fetch_add(u64::from(end == SampleOutcome::Committed), Ordering::Relaxed);
        let mut seen = self.seen();
        seen.samples.push(Sample { at: self.began.elapsed(), took: done.latency, end });
        seen.violations.extend(done.violation);
        let transfers = done.observed.iter().flat_map(Observation::transfers);
        seen.transfers.extend(transfers.map(|(transfer, outcome)| (*transfer, outcome)));
    }
}

/// One client.
struct LoadClient {
    shared: Arc<LoadState>,
    client: Client,
    player: ClientWorkload,
    deadline: Option<Duration>,
}

impl LoadClient {
    async fn run(mut self, pace: Duration, start_delay: Duration) {
        let mut next = tokio::time::Instant::now() + start_delay;
        while !self.shared.stop.load(Ordering::Relaxed) {
            // In short steps, so that an idle client can be stopped quickly.
            let now = tokio::time::Instant::now();
            if next > now + PAUSE {
                sleep(PAUSE).await;
                continue;
            }
            sleep_until(next).await;
            match self.shared.stage.next(&mut self.player, &self.client, self.deadline).await {
                None => sleep(PAUSE).await,
                Some(done) => self.shared.record(done),
            }
            // A delayed client does not catch up.
            next = (next + pace).max(tokio::time::Instant::now());
        }
    }
}

fn end_of(counts: &OutcomeCounts) -> SampleOutcome {
    match *counts {
        OutcomeCounts { unknown: 1.., .. } => SampleOutcome::Unknown,
        OutcomeCounts { committed: 1.., .. } => SampleOutcome::Committed,
        OutcomeCounts { rejected: 1.., .. } => SampleOutcome::Rejected,
        _ => SampleOutcome::Read,
    }
}
