//! Makes one measurement, or one for each value of a sweep.

use std::sync::Arc;
use std::time::{Duration, Instant};

use drachma::cli::exit::{Failure, Outcome};
use drachma::cli::output::{check_all_writable, grouped, line, remark, significant, write_file, write_report};
use drachma::cli::progress::Progress;
use drachma::id::random_seed;
use drachma_admin::audit::{self, AuditReport, SETTLE_TIMEOUT};
use drachma_bench::driver::{DataError, WorkloadDriver, cause_of};
use drachma_bench::http::HttpEndpoints;
use drachma_client::{Client, Recorder};
use drachma_protocol::model::BATCH_LIMIT;
use drachma_protocol::rng::Rng;
use drachma_workload::spec::FinalData;
use drachma_workload::transfer::{Settings, Transfers};

use crate::clients::{Clients, Target, select_workload};
use crate::cluster::{BALANCE, Cluster, RIGHTS_HINT, check_rights, ensure_accounts};
use crate::conditions::{Host, ObservedCluster};
use crate::cost::{Cost, UsageSnapshot, process_usage};
use crate::interrupt::{Interrupts, interrupted};
use crate::options::{Options, Plan, Workload};
use crate::page;
use crate::result::{Figures, Load, ResultFile, RunResult, worst_exit};
use crate::stats::Stats;
use crate::summary::{self, GeneratorLoad};
use crate::syscalls::SyscallCounter;

/// The interval at which a measurement is checked for its end.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The curves get a point at this interval. In a long measurement it grows, so that they keep to this number.
const POINT_INTERVAL: Duration = Duration::from_millis(250);
const MAX_POINTS: u32 = 240;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// How long the clients get to finish after an interrupt.
const SHORT_GRACE_PERIOD: Duration = Duration::from_secs(1);
const PRELOAD_CONCURRENCY: usize = 4;

/// `drachma-bench run`.
///
/// # Errors
/// If the options are invalid, there is no cluster, or it refuses the load. The measurements so far are still reported.
pub(crate) async fn main(options: &Options) -> Outcome {
    let plans = options.plans().map_err(Failure::usage)?;
    check_all_writable([&options.html, &options.json, &options.history].into_iter().flatten())?;
    let mut runs = Vec::new();
    let measured = measure_all(options, plans, &mut runs).await;
    let saved = save(options, &runs);
    measured.and(saved)?;
    Ok(worst_exit(&runs))
}

/// Writes each of the files, even if the other fails.
fn save(options: &Options, runs: &[RunResult]) -> Result<(), Failure> {
    if runs.is_empty() {
        return Ok(());
    }
    let json = serde_json::to_string(&ResultFile::new(runs)).map_err(Failure::failed)? + "\n";
    let saved = options.json.iter().try_for_each(|path| write_file(path, &json));
    if let Some(path) = &options.html {
        write_report(path, &page::load_report(runs))?;
    }
    saved
}

async fn measure_all(options: &Options, plans: Vec<Plan>, runs: &mut Vec<RunResult>) -> Result<(), Failure> {
    let mut interrupts = Interrupts::listen()?;
    let seed = options.seed.map_or_else(random_seed, Ok)?;
    let opening = async { Bench::new(Cluster::open(options).await?, options, &plans, seed).await };
    let bench = interrupts.run(opening).await.ok_or_else(interrupted)??;
    let count = plans.len();
    for (number, plan) in plans.into_iter().enumerate() {
        let label = if count == 1 { String::new() } else { format!("{} ({} of {count}): ", plan.name, number + 1) };
        // The first measurement uses the seed itself, so that it can be repeated alone.
        let run = bench.measure(plan, seed.wrapping_add(number as u64), &label, &mut interrupts).await?;
        let text = summary::text(&run);
        let refusal = (run.figures.outcomes.refused > 0).then(|| refused(options, &run));
        let is_interrupted = run.interrupted;
        runs.push(run);
        line(if number == 0 { text } else { format!("\n{text}") })?;
        if let Some(refusal) = refusal {
            return Err(refusal);
        } else if is_interrupted {
            break;
        }
    }
    Ok(())
}

fn refused(options: &Options, run: &RunResult) -> Failure {
    let failures = summary::failures(&run.figures.outcomes);
    Failure::failed(format!("the measurement stopped because the cluster refused requests: {failures}")).hint(
        match options.workload {
            Workload::Payments => "the token's user needs the role `manager`, as the owner has; see --token-file",
            _ => RIGHTS_HINT,
        },
    )
}

/// Executes transfers, so that their ids are stored.
pub(crate) async fn preload(client: &Client, options: &Options, seed: u64) -> Result<(), Failure> {
    let Some(total) = options.preload.filter(|total| *total > 0) else { return Ok(()) };
    let settings = Settings { accounts: options.accounts(), ..Settings::default() };
    // A different stream than that of any client.
    let mut transfers = Transfers::new(settings, client.map().map, !seed);
    let started_at = Instant::now();
    let mut done = 0;
    // The progress bar measures time, so each transfer counts as one millisecond.
    let mut progress = Progress::new(Duration::from_millis(total));
    let mut running = tokio::task::JoinSet::new();
    let mut left = total;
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
            return Err(Failure::unavailable(format!("cannot preload a transfer: {}", cause_of(client, open.status))));
        }
        done += size;
        progress.draw(Duration::from_millis(done), |_| {
            let rate = done as f64 / started_at.elapsed().as_secs_f64();
            format!("preloading: {} of {} transfers, {}/s", grouped(done), grouped(total), significant(rate))
        });
    }
    progress.finish();
    Ok(())
}

/// A cluster that is ready for a workload.
pub(crate) struct Bench {
    /// For everything but the load.
    client: Client,
    http: Option<HttpEndpoints>,
    history: Option<Recorder>,
    cluster: Cluster,
}

impl Bench {
    /// Creates the data that the workload needs.
    ///
    /// # Errors
    /// If the cluster does not respond, the user lacks a right, or one of the `plans` does not suit this cluster.
    pub(crate) async fn new(cluster: Cluster, options: &Options, plans: &[Plan], seed: u64) -> Result<Bench, Failure> {
        let client = cluster.connect().await?;
        check_rights(&client).await?;
        let driver = WorkloadDriver::new(select_workload(options), &client);
        if driver.workload().has_unplaced_accounts(driver.map()) {
            let reason = "creates its own accounts, which placement by ranges does not allow";
            return Err(Failure::usage(format!("{} {reason}; use --embedded", options.workload.name())));
        }
        let crosses_groups = plans.iter().any(|plan| plan.options.across.is_some_and(|percent| percent > 0));
        if crosses_groups && client.map().groups.len() == 1 {
            let hint = "measure a cluster with several groups, such as that of --embedded --groups 2";
            return Err(Failure::usage("--across has no effect, because the cluster has only one group").hint(hint));
        }

        let http = (options.workload == Workload::Payments).then(|| cluster.http(options)).transpose()?;
        // Otherwise one cluster could get the load, and another the audit.
        let http = http.map(|http| http.only_to(client.cluster()));
        if let Some(http) = &http {
            remark(format!("Opening {} accounts", grouped(options.accounts())));
            http.open_accounts(options.accounts(), BALANCE).await?;
        } else if options.workload == Workload::Transfer {
            ensure_accounts(&client, options.accounts()).await?;
            preload(&client, options, seed).await?;
        }
        let history = options.history.as_deref().map(Recorder::create).transpose()?;
        let client = history.as_ref().map_or_else(|| client.clone(), |history| client.recorded(history));
        driver.set_up(&client, &mut Rng::new(seed)).await.map_err(|error| match error {
            DataError::Denied(message) => Failure::failed(message).hint(RIGHTS_HINT),
            DataError::Unavailable(message) => Failure::unavailable(message),
            DataError::Invalid(message) => Failure::failed(message),
        })?;
        Ok(Bench { client, http, history, cluster })
    }

    /// Makes one measurement, and audits the cluster. Its progress line begins with the `label`.
    ///
    /// An interrupt ends the measurement early, and another one skips the audit.
    ///
    /// # Errors
    /// If the clients cannot connect, or the interrupt comes before that.
    pub(crate) async fn measure(
        &self,
        Plan { name, options }: Plan,
        seed: u64,
        label: &str,
        interrupts: &mut Interrupts,
    ) -> Result<RunResult, Failure> {
        let connecting = async {
            let unreachable = match &self.http {
                Some(http) => http.unreachable().await,
                None => Vec::new(),
            };
            (self.connect(&options).await, ObservedCluster::of(&self.cluster, &self.client).await, unreachable)
        };
        let (target, cluster, unreachable) = interrupts.run(connecting).await.ok_or_else(interrupted)?;
        let driver = WorkloadDriver::new(select_workload(&options), &self.client);
        let driver =
            Arc::new(if options.seed.is_some() && !options.embedded { driver.with_repeated_ids() } else { driver });
        let mut load = RunningLoad::new(&options, label, Clients::start(&options, seed, &driver, &target?));

        let per_operation = interrupts.run(load.measure(&self.client)).await;
        let mut is_interrupted = per_operation.is_none();
        if !is_interrupted {
            is_interrupted = interrupts.run(load.finish(options.deadline)).await.is_none();
        }
        if is_interrupted {
            load.progress.finish();
            remark("Interrupted. Auditing what was measured; press Ctrl-C again to skip that.");
            load.clients.end(SHORT_GRACE_PERIOD);
            load.clients.have_stopped_within(SHORT_GRACE_PERIOD).await;
        }
        load.progress.finish();
        let generator = load.generator;
        let mut stats = load.clients.into_stats().await;
        if stats.wall().is_zero() {
            // Nothing was measured, but the cause may be among the failures of the warm-up.
            for failure in &stats.counts_before.failures {
                stats.counts.fail(failure.outcome, &failure.cause, failure.count);
            }
        }

        let audit = interrupts.run(self.audit(&driver, &mut stats)).await.unwrap_or_else(|| {
            is_interrupted = true;
            let mut skipped = AuditReport::default();
            skipped.incomplete("the audit was interrupted".to_owned());
            skipped
        });
        if let Some(history) = &self.history {
            history.flush()?;
        }
        let host = Host::this();
        let mut warnings = summary::setup_warnings(&cluster, &host);
        warnings.extend(unreachable.iter().map(|url| format!("{url} accepted no connection before the measurement.")));
        let urls = self.http.iter().flat_map(HttpEndpoints::urls).filter(|url| !unreachable.contains(url)).collect();
        warnings.extend(summary::load_warnings(&options, &stats, generator));
        Ok(RunResult {
            name,
            command: command_line(),
            seed,
            load: Load::new(&options, urls),
            cluster,
            host,
            figures: Figures::of(&stats),
            per_operation: per_operation.flatten(),
            interrupted: is_interrupted,
            warnings,
            audit,
        })
    }

    async fn connect(&self, options: &Options) -> Result<Target, Failure> {
        if let Some(http) = &self.http {
            return Ok(Target::Http(http.clone()));
        }
        let mut connections = Vec::new();
        for _ in 0..options.connections() {
            let client = self.cluster.connect().await?;
            connections.push(self.history.as_ref().map_or_else(|| client.clone(), |history| client.recorded(history)));
        }
        Ok(Target::Binary(connections))
    }

    /// Audits the cluster, and checks the invariant of the workload.
    async fn audit(&self, driver: &WorkloadDriver, stats: &mut Stats) -> AuditReport {
        let acknowledged = stats.acknowledged().iter().copied();
        let mut report = audit::audit(&self.client, self.cluster.opening(), acknowledged, SETTLE_TIMEOUT).await;
        let checked = match driver.read_final_state(&self.client).await {
            Ok(state) => {
                let transfers = stats.transfers.take().unwrap_or_default();
                driver.workload().check_end(&FinalData { transfers, ..state })
            }
            Err(DataError::Invalid(what)) => Err(what),
            Err(DataError::Unavailable(reason) | DataError::Denied(reason)) => {
                report.incomplete(reason);
                Ok(())
            }
        };
        for violation in stats.violation.take().into_iter().chain(checked.err()) {
            report.violated(format!("the workload's invariant is violated: {violation}"));
        }
        report
    }
}

/// This process's command line, as a user would type it.
fn command_line() -> String {
    let mut words = vec!["drachma bench".to_owned()];
    for argument in std::env::args_os().skip(1) {
        let word = argument.to_string_lossy();
        let is_plain = word.chars().all(|character| character.is_alphanumeric() || "-_=,./:".contains(character));
        words.push(if is_plain { word.into_owned() } else { shlex::try_quote(&word).unwrap_or_default().into_owned() });
    }
    words.join(" ")
}

/// Watches the clients of a measurement, and shows their progress.
struct RunningLoad<'a> {
    options: &'a Options,
    label: &'a str,
    clients: Clients,
    progress: Progress,
    started_at: Instant,
    point_interval: Duration,
    next_point: Instant,
    next_progress: Instant,
    generator: GeneratorLoad,
}

impl<'a> RunningLoad<'a> {
    fn new(options: &'a Options, label: &'a str, clients: Clients) -> RunningLoad<'a> {
        let (progress, point_interval) = match options.count {
            Some(_) => (Progress::indeterminate(), 4 * POINT_INTERVAL),
            None => {
                let length = options.ramp_up + options.warmup + options.duration;
                (Progress::new(length), POINT_INTERVAL.max(options.duration / MAX_POINTS))
            }
        };
        let started_at = Instant::now();
        let next_point = started_at + point_interval;
        let next_progress = started_at + PROGRESS_INTERVAL;
        let generator = GeneratorLoad::default();
        RunningLoad {
            options,
            label,
            clients,
            progress,
            started_at,
            point_interval,
            next_point,
            next_progress,
            generator,
        }
    }

    /// Runs the ramp-up, the warm-up and the measurement, unless the cluster refuses a request. Returns the resources
    /// used, if any operation was done.
    async fn measure(&mut self, client: &Client) -> Option<Cost> {
        let options = self.options;
        while self.started_at.elapsed() < options.ramp_up + options.warmup && !self.is_refused() {
            self.poll("warming up, ").await;
        }
        if self.is_refused() {
            return None;
        }

        let before = UsageSnapshot::now(client).await;
        let calls = SyscallCounter::begin(&before.processes());
        let own_cpu = || process_usage("self").unwrap_or_default().cpu();
        let cpu_before = own_cpu();
        let began = Instant::now();
        self.clients.stats().begin(began);
        self.next_point = began + self.point_interval;
        self.generator = GeneratorLoad::default();
        loop {
            let fraction = match options.count {
                Some(count) => self.clients.stats().counts.all() as f64 / count as f64,
                None => began.elapsed().div_duration_f64(options.duration),
            };
            if fraction >= 1.0 || self.is_refused() {
                break;
            } else if options.count.is_some() {
                self.progress.set_fraction(fraction);
            }
            self.poll("").await;
        }
        self.clients.end(options.deadline);

        // The system counts in ticks of 10 ms, which say little about a shorter time.
        let length = began.elapsed().max(Duration::from_millis(200));
        self.generator.busy = Duration::from_micros(own_cpu() - cpu_before).div_duration_f64(length);
        let calls = calls.and_then(SyscallCounter::end);
        let after = UsageSnapshot::now(client).await;
        // Until that snapshot, the nodes have also worked on the requests that were open at the end.
        let operations = self.clients.stats().counts.done();
        (operations > 0).then(|| after.since(&before, calls, operations))
    }

    /// Waits for the requests that were open or overdue at the end. Each of those has a `timeout`.
    async fn finish(&mut self, timeout: Duration) {
        self.clients.end(if self.is_refused() { Duration::ZERO } else { timeout });
        let limit = Instant::now() + 2 * timeout + SHORT_GRACE_PERIOD;
        self.next_point = Instant::now() + self.point_interval;
        while !self.clients.have_stopped_within(POLL_INTERVAL).await && Instant::now() < limit {
            self.show("waiting for the last responses, ");
        }
    }

    fn is_refused(&self) -> bool {
        let stats = self.clients.stats();
        stats.counts_before.refused + stats.counts.refused > 0
    }

    async fn poll(&mut self, phase: &str) {
        let before = Instant::now();
        tokio::time::sleep(POLL_INTERVAL).await;
        self.generator.longest_pause = self.generator.longest_pause.max(before.elapsed());
        self.show(phase);
    }

    /// Adds a point to the curves, and updates the progress line, if it is time.
    fn show(&mut self, phase: &str) {
        let now = Instant::now();
        let mut stats = self.clients.stats();
        if now >= self.next_point {
            stats.point(now);
            // After a pause, the missed points are skipped.
            while self.next_point <= now + self.point_interval / 2 {
                self.next_point += self.point_interval;
            }
        }
        if now >= self.next_progress {
            self.next_progress = now + PROGRESS_INTERVAL;
            let state = summary::progress_line(&stats.progress(now), stats.silence(now));
            self.progress.draw(now - self.started_at, |_| format!("{}{phase}{state}", self.label));
        }
    }
}
