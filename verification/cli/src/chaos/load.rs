//! The clients of a run on real processes. They send operations at a fixed rate and record every response.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use drachma_client::{Client, Recorder};
use drachma_protocol::model::{Outcome, Transfer};
use drachma_protocol::rng::Rng;
use drachma_sim::script::Script;
use drachma_workload::Observed;
use drachma_workload::play::{Closing, Play, Player};
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until};

use super::report::{End, Sample};
use drachma_bench::play::{Done, Flaw, OutcomeCounts, Stage};

/// Deadline of every second client; the others wait until each operation is final.
const IMPATIENCE: Duration = Duration::from_millis(500);
/// The longest single wait of a client, for its next operation or for its workload.
const PAUSE: Duration = Duration::from_millis(10);

/// The state shared by all clients.
pub(super) struct Shared {
    stage: Stage,
    began: Instant,
    stop: AtomicBool,
    /// The number of `committed` responses.
    committed: AtomicU64,
    seen: Mutex<Seen>,
}

/// The observations of the clients.
#[derive(Default)]
pub(super) struct Seen {
    /// Every operation that has ended.
    pub(super) samples: Vec<Sample>,
    /// Every transfer, with its outcome if known.
    pub(super) transfers: Vec<(Transfer, Option<Outcome>)>,
    /// Violated invariants.
    pub(super) flaws: Vec<Flaw>,
}

/// Running clients.
pub(super) struct Load {
    shared: Arc<Shared>,
    clients: JoinSet<()>,
}

impl Load {
    /// Sets up the workload and starts its clients, whose operations are recorded.
    ///
    /// # Errors
    /// If the setup fails.
    pub(super) async fn start(
        script: &Script,
        play: Play,
        client: &Client,
        recorder: &Recorder,
        rng: &mut Rng,
    ) -> Result<Load, Flaw> {
        // The setup is part of the history.
        let stage = Stage::new(play, client);
        stage.open(&client.recorded(recorder), rng).await?;
        let stop = AtomicBool::new(false);
        let committed = AtomicU64::new(0);
        let seen = Mutex::default();
        let shared = Arc::new(Shared { stage, began: Instant::now(), stop, committed, seen });
        let pace = Duration::from_secs(1) * script.clients / u32::try_from(script.rate).unwrap_or(u32::MAX).max(1);
        let mut clients = JoinSet::new();
        for number in 0..script.clients {
            let player = shared.stage.play().player(shared.stage.map(), rng.next_u64());
            let deadline = (number % 2 == 1).then_some(IMPATIENCE);
            let start_delay = pace * number / script.clients;
            let worker = One { shared: shared.clone(), client: client.recorded(recorder), player, patience: deadline };
            clients.spawn(worker.run(pace, start_delay));
        }
        Ok(Load { shared, clients })
    }

    /// The number of `committed` responses to clients.
    pub(super) fn committed(&self) -> u64 {
        self.shared.committed.load(Ordering::Relaxed)
    }

    /// The recent results of the clients, as text.
    pub(super) fn line(&self, now: Duration, window: Duration) -> String {
        let seen = self.seen();
        let recent = seen.samples.iter().rev().take_while(|sample| sample.at + window > now);
        let mut times: Vec<Duration> =
            recent.filter(|sample| sample.end != End::Unknown).map(|sample| sample.took).collect();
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
    pub(super) fn seen(&self) -> MutexGuard<'_, Seen> {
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
    pub(super) async fn check_end(&self, client: &Client) -> Result<(), Flaw> {
        if let Some(violation) = self.seen().flaws.first() {
            return Err(violation.clone());
        }
        let transfers = self.seen().transfers.clone();
        let left = self.shared.stage.close(client).await?;
        self.shared.stage.play().check_end(&Closing { transfers, ..left })
    }
}

impl Shared {
    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn keep(&self, done: Done) {
        let end = end_of(&done.counts);
        self.committed.fetch_add(u64::from(end == End::Committed), Ordering::Relaxed);
        let mut seen = self.seen();
        seen.samples.push(Sample { at: self.began.elapsed(), took: done.took, end });
        seen.flaws.extend(done.flaw);
        let transfers = done.observed.iter().flat_map(Observed::transfers);
        seen.transfers.extend(transfers.map(|(transfer, outcome)| (*transfer, outcome)));
    }
}

/// One client.
struct One {
    shared: Arc<Shared>,
    client: Client,
    player: Player,
    patience: Option<Duration>,
}

impl One {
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
            match self.shared.stage.next(&mut self.player, &self.client, self.patience).await {
                None => sleep(PAUSE).await,
                Some(done) => self.shared.keep(done),
            }
            // A delayed client does not catch up.
            next = (next + pace).max(tokio::time::Instant::now());
        }
    }
}

fn end_of(counts: &OutcomeCounts) -> End {
    match *counts {
        OutcomeCounts { unknown: 1.., .. } => End::Unknown,
        OutcomeCounts { committed: 1.., .. } => End::Committed,
        OutcomeCounts { rejected: 1.., .. } => End::Rejected,
        _ => End::Read,
    }
}
