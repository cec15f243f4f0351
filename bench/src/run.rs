//! Makes one measurement, or one for each value of a sweep.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use drachma::cli::exit::{Exit, Failure, Outcome};
use drachma::cli::progress::Progress;
use drachma::id;
use drachma_admin::audit::{self, SETTLE_TIMEOUT};
use drachma_bench::driver::WorkloadDriver;
use drachma_client::{Client, Recorder};
use drachma_protocol::model::{BATCH_LIMIT, Outcome as Settled, Transfer};
use drachma_protocol::rng::Rng;
use drachma_workload::spec::{FinalData, WorkloadName, WorkloadSpec};
use drachma_workload::transfer::{Settings, Transfers};

use crate::clients::{Clients, select_workload};
use crate::cluster::{Cluster, count_stored, ensure_accounts};
use crate::cost::{Cost, UsageSnapshot};
use crate::options::Options;
use crate::page;
use crate::result::{ResultFile, RunMeasurement, RunResult};
use crate::syscalls::SyscallCounter;

/// Interval at which a measurement is checked, and at which it gets a point for its curves.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const PRELOAD_CONCURRENCY: usize = 4;

/// `drachma-bench run`.
///
/// # Errors
/// If the options are invalid, or there is no cluster.
pub(crate) fn main(options: &Options) -> Outcome {
    let measurements = options.measurements().map_err(Failure::usage)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let results = runtime.block_on(measure_all(options, measurements))?;
    let runs: Vec<RunResult> = results.iter().map(RunMeasurement::result).collect();
    if let Some(path) = &options.html {
        write(path, &page::page(&runs).map_err(Failure::failed)?)?;
    }
    if let Some(path) = &options.json {
        let object = serde_json::to_string(&ResultFile::new(&runs)).map_err(Failure::failed)?;
        write(path, &format!("{object}\n"))?;
    }
    let worst = results.iter().map(RunMeasurement::exit).max_by_key(|exit| match exit {
        Exit::Done => 0,
        Exit::Unavailable => 1,
        Exit::Interrupted => 2,
        _ => 3,
    });
    Ok(worst.unwrap_or(Exit::Done))
}

/// Writes a file; the error names it.
pub(crate) fn write(path: &Path, text: &str) -> Result<(), Failure> {
    std::fs::write(path, text).map_err(|error| Failure::usage(format!("{}: {error}", path.display())))
}

async fn measure_all(options: &Options, measurements: Vec<(String, Options)>) -> Result<Vec<RunMeasurement>, Failure> {
    let cluster = Cluster::open(options).await?;
    let client = cluster.connect().await?;
    let seed = options.seed.map_or_else(|| id::random().map(|random| u64::from(random as u32)), Ok);
    let seed = seed.map_err(|error| Failure::failed(format!("no seed: {error}")))?;
    let history = options.history.as_deref().map(Recorder::create).transpose()?;
    if options.workload == WorkloadName::Transfer {
        ensure_accounts(&client, options.accounts).await?;
        preload(&client, options, seed).await?;
    }
    let client = history.as_ref().map_or_else(|| client.clone(), |history| client.recorded(history));
    let mut rng = Rng::new(seed);
    let driver = WorkloadDriver::new(select_workload(options), &client);
    if driver.workload().has_unplaced_accounts(driver.map()) {
        let reason = "creates its own accounts, which placement by ranges does not allow";
        return Err(Failure::usage(format!("{} {reason}; use --embedded", options.workload.as_str())));
    }
    driver.set_up(&client, &mut rng).await.map_err(Failure::failed)?;

    let mut results = Vec::new();
    for (number, (name, options)) in measurements.into_iter().enumerate() {
        // The first measurement uses the seed itself, so that it can be repeated alone.
        let seed = seed + number as u64;
        let runner = MeasurementRunner { cluster: &cluster, client: &client, history: history.as_ref(), seed };
        let measured = runner.run(name, options).await?;
        drachma::cli::output::line(measured.text())?;
        if measured.stats.counts.unknown > 0 {
            drachma::cli::output::remark(
                "hint: some requests timed out. If the cluster is overloaded, lower --batch or --clients, or raise --deadline",
            );
        }
        let interrupted = measured.interrupted;
        results.push(measured);
        if interrupted {
            break;
        }
    }
    if let Some(history) = &history {
        history.flush()?;
    }
    Ok(results)
}

/// Executes transfers, so that their ids are stored.
pub(crate) async fn preload(client: &Client, options: &Options, seed: u64) -> Result<(), Failure> {
    if options.preload == 0 {
        return Ok(());
    }
    let settings = Settings { accounts: options.accounts, ..Settings::default() };
    // A different stream than that of any client.
    let mut transfers = Transfers::new(settings, client.map().map, !seed);
    let started_at = Instant::now();
    let mut done = 0;
    // The progress bar measures time, so each transfer counts as one millisecond.
    let mut progress = Progress::new(Duration::from_millis(options.preload));
    let mut running = tokio::task::JoinSet::new();
    let mut left = options.preload;
    while left > 0 || !running.is_empty() {
        while left > 0 && running.len() < PRELOAD_CONCURRENCY {
            let batch = transfers.batch(left.min(BATCH_LIMIT as u64));
            left -= batch.len() as u64;
            let client = client.clone();
            running.spawn(async move { (batch.len() as u64, client.transfers(&batch, None).await) });
        }
        let Some(ended) = running.join_next().await else { break };
        let (size, answers) = ended.map_err(|error| Failure::failed(error.to_string()))?;
        if let Some(open) = answers.iter().find(|answer| !answer.status.is_final()) {
            return Err(Failure::unavailable(format!("a transfer of the preload is {:?}", open.status)));
        }
        done += size;
        progress.draw(Duration::from_millis(done), |_| {
            let rate = done as f64 / started_at.elapsed().as_secs_f64();
            format!("{done} of {} ids stored, {rate:.0}/s", options.preload)
        });
    }
    progress.finish();
    Ok(())
}

struct MeasurementRunner<'a> {
    cluster: &'a Cluster,
    client: &'a Client,
    history: Option<&'a Recorder>,
    seed: u64,
}

impl MeasurementRunner<'_> {
    async fn run(&self, name: String, options: Options) -> Result<RunMeasurement, Failure> {
        let stored = count_stored(self.client).await;
        let mut connections = Vec::new();
        for _ in 0..options.connections() {
            let client = self.cluster.connect().await?;
            connections.push(self.history.map_or_else(|| client.clone(), |history| client.recorded(history)));
        }
        let driver = Arc::new(WorkloadDriver::new(select_workload(&options), self.client));
        let mut clients = Clients::start(&options, self.seed, &driver, &connections);
        let mut interrupt = std::pin::pin!(tokio::signal::ctrl_c());
        let cost = tokio::select! {
            biased;
            _ = &mut interrupt => {
                clients.stats().end();
                None
            }
            cost = self.measure(&options, &clients) => Some(cost),
        };

        let interrupted = cost.is_none();
        // If the cluster has gone away, clients give up after their deadline. After an interrupt the user does not want
        // to wait that long.
        let grace_period = if interrupted { Duration::from_secs(1) } else { options.deadline + SETTLE_TIMEOUT };
        let silent = clients.stop(grace_period).await;
        let (acknowledged, workload) = {
            let mut stats = clients.stats();
            let transfers = stats.transfers.take().unwrap_or_default();
            let violation = stats.violations.first().cloned().map_or(Ok(()), Err);
            (stats.acknowledged().to_vec(), violation.map(|()| transfers))
        };
        let workload = match workload {
            Ok(transfers) => self.check_end(&driver, transfers).await,
            Err(violation) => Err(violation),
        };
        let audit = audit::audit(self.client, self.cluster.opening(), acknowledged.into_iter(), SETTLE_TIMEOUT).await;
        let stats = clients.into_stats().await;
        Ok(RunMeasurement { name, options, seed: self.seed, stored, stats, cost, audit, workload, silent, interrupted })
    }

    /// Runs ramp-up, warm-up and the measurement; returns the resources used.
    async fn measure(&self, options: &Options, clients: &Clients) -> Cost {
        let unmeasured = options.ramp_up + options.warmup;
        let length = if options.count.is_some() { Duration::ZERO } else { options.duration };
        let mut progress = Progress::new(unmeasured + length);
        let warmup_start = Instant::now();
        let mut recent = clients.stats().point();
        let mut draw = |point| {
            recent = point;
            progress.draw(warmup_start.elapsed(), |_| progress_line(&recent, warmup_start.elapsed() < unmeasured));
        };
        let mut next = Instant::now() + SAMPLE_INTERVAL;
        while warmup_start.elapsed() < unmeasured {
            tokio::time::sleep(POLL_INTERVAL.min(unmeasured.saturating_sub(warmup_start.elapsed()))).await;
            if Instant::now() >= next {
                next += SAMPLE_INTERVAL;
                draw(clients.stats().point());
            }
        }

        let before = UsageSnapshot::now(self.client).await;
        let calls = SyscallCounter::begin(&before.processes());
        clients.stats().begin();
        let measurement_start = Instant::now();
        let mut next = measurement_start + SAMPLE_INTERVAL;
        loop {
            let is_over = match options.count {
                Some(count) => clients.stats().counts.all() >= count,
                None => measurement_start.elapsed() >= options.duration,
            };
            if is_over {
                break;
            }
            if Instant::now() >= next {
                next += SAMPLE_INTERVAL;
                draw(clients.stats().point());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }

        let operations = {
            let mut stats = clients.stats();
            stats.end();
            stats.counts.all()
        };
        let calls = calls.and_then(SyscallCounter::end);
        let spent = UsageSnapshot::now(self.client).await.since(&before, calls, operations);
        progress.finish();
        spent
    }

    /// Checks the invariant of the workload after all writes have ended.
    async fn check_end(
        &self,
        driver: &WorkloadDriver,
        transfers: Vec<(Transfer, Option<Settled>)>,
    ) -> Result<(), String> {
        if matches!(driver.workload(), WorkloadSpec::Transfer(_)) {
            return Ok(()); // Covered by the audit.
        }
        let final_state = driver.read_final_state(self.client).await?;
        driver.workload().check_end(&FinalData { transfers, ..final_state })
    }
}

fn progress_line(point: &crate::stats::Point, is_warming_up: bool) -> String {
    let per_second = |count: u64| count as f64 / point.length.as_secs_f64();
    format!(
        "{}{:.0}/s, p50 {:.2} ms, p99 {:.2} ms, {:.0}/s without a response",
        if is_warming_up { "warming up: " } else { "" },
        per_second(point.counts.committed + point.counts.read),
        point.p50 as f64 / 1e3,
        point.p99 as f64 / 1e3,
        per_second(point.counts.unknown)
    )
}
