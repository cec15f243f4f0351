//! `drachma-bench stream`: the change stream and its consumers. Backups, their verification and the restore run as an
//! operator's commands, each in its own process.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use clap::Args;
use drachma::cli::exit::{Exit, Failure, Outcome};
use drachma::cli::output::line;
use drachma::local::temporary_directory;
use drachma_admin::audit::{self, AuditVerdict, SETTLE_TIMEOUT};
use drachma_backup::Backup;
use drachma_bench::driver::WorkloadDriver;
use drachma_client::{ChangeCursor, ChangeFilter, Client};
use drachma_config::TlsMode;
use drachma_formats::units;
use drachma_ledger::backup::chain::FIRST_TIMESTAMP;
use drachma_protocol::time::Timestamp;
use hdrhistogram::Histogram;
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

use super::spread::spread;
use super::transfers::{HEADER, row};
use crate::clients::{Clients, Target, select_workload};
use crate::cluster::{Cluster, configuration, output};
use crate::cost::{ProcessUsage, UsageSnapshot, process_usage};
use crate::options::Options;
use crate::run::preload;
use crate::stats::histogram;
use crate::summary;

/// The interval at which a process, and the end of a backup, are looked at.
const PROCESS_POLL_INTERVAL: Duration = Duration::from_millis(50);
const BACKUP_POLL_INTERVAL: Duration = Duration::from_millis(250);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// The steps by which two builds are compared, as the prefixes of their output lines.
const COMPARED: [&str; 4] = ["catching up", "backup", "backup verify", "backup restore"];

/// The options of `drachma-bench stream`.
#[derive(Args, Clone, Debug)]
#[command(
    after_help = "Exit status: 0 done; 1 a transfer or a command failed, or the restored cluster differs; 2 wrong options."
)]
pub(crate) struct StreamOptions {
    /// Number of groups
    #[arg(long, default_value_t = 3, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..=64))]
    groups: u64,
    /// Replicas per group, each on its own node
    #[arg(long, default_value_t = 3, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..=7))]
    replicas: u64,
    /// Number of shards
    #[arg(long, default_value_t = 64, value_name = "COUNT")]
    shards: u64,
    /// Number of accounts
    #[arg(long, default_value_t = 1_000_000, value_name = "COUNT")]
    accounts: u64,
    /// Number of transfers that are added before the full backup
    #[arg(long, default_value_t = 20_000_000, value_name = "COUNT")]
    transfers: u64,
    /// Clients, which send single transfers
    #[arg(long, default_value_t = 1000, value_name = "COUNT")]
    clients: u64,
    /// Transfers per second, while the subscriber and the continuous backup are measured
    #[arg(long, default_value_t = 10_000, value_name = "PER_SECOND")]
    rate: u64,
    /// How long to measure each load; beside a backup, three times as long
    #[arg(long, default_value = "10s", value_name = "DURATION", value_parser = units::parse)]
    duration: Duration,
    /// Directory for both clusters and the backups, which are kept [default: temporary ones]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Another build of `drachma-bench`: run with both in turn, and compare the times of their steps
    #[arg(long, value_name = "PROGRAM", conflicts_with = "data")]
    against: Option<PathBuf>,
    /// Runs of each build; the table shows their median, minimum and maximum
    #[arg(long, default_value_t = 5, requires = "against", value_parser = clap::value_parser!(u64).range(1..=100))]
    rounds: u64,
}

impl StreamOptions {
    /// The clients' options, as for `drachma-bench run`. Without a rate, they find the cluster's capacity.
    fn load(&self, rate: Option<u64>) -> Result<Options, Failure> {
        let StreamOptions { accounts, transfers, clients, duration, .. } = *self;
        let load = format!("transfer --batch 1 --accounts {accounts} --preload {transfers} --clients {clients}");
        let options = Options::parse(&load).map_err(Failure::usage)?;
        let options = Options { rate, duration, ramp_up: duration / 10, ..options };
        options.plans().map_err(Failure::usage)?;
        Ok(options)
    }

    /// The arguments for one run of any build.
    fn of_one_run(&self) -> String {
        let StreamOptions { groups, replicas, shards, accounts, transfers, clients, rate, duration, .. } = self;
        format!(
            "stream --groups {groups} --replicas {replicas} --shards {shards} --accounts {accounts} --transfers {transfers} \
             --clients {clients} --rate {rate} --duration {}ms",
            duration.as_millis()
        )
    }
}

/// Runs this build and another one in turn. Each has its own nodes, commands and client library.
async fn compare(options: &StreamOptions, other: &Path) -> Outcome {
    let programs = [std::env::current_exe()?, other.to_owned()];
    let mut outputs = [Vec::new(), Vec::new()];
    let words = options.of_one_run();
    for round in 1..=options.rounds {
        eprintln!("round {round} of {}", options.rounds);
        // Each build goes first in every second round.
        for turn in [round, round + 1].map(|number| number as usize % 2) {
            let program = programs[turn].display();
            let mut run = Command::new(&programs[turn]);
            run.args(words.split(' ')).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
            let child = run.spawn().map_err(|error| Failure::usage(format!("{program}: {error}")))?;
            outputs[turn].push(output("bench stream", child).await?);
        }
    }
    line(comparison(&outputs).map_err(Failure::failed)?)?;
    Ok(Exit::Done)
}

/// A table from the outputs of this build's runs, and of the other one's.
fn comparison(outputs: &[Vec<String>; 2]) -> Result<String, String> {
    let mut text = "| step | this build, s | the other, s | times as fast |\n|---|---|---|---|".to_owned();
    for step in COMPARED {
        let seconds = |output: &String| -> Option<f64> {
            let figures = output.lines().find_map(|printed| printed.strip_prefix(step)?.strip_prefix(": "))?;
            figures.split_once(" s,")?.0.rsplit(' ').next()?.parse().ok()
        };
        let [Some(own), Some(other)] =
            outputs.each_ref().map(|all| all.iter().map(seconds).collect::<Option<Vec<_>>>())
        else {
            return Err(format!("a run has not printed the time of `{step}`; is the other program a `drachma-bench`?"));
        };
        let ratios = own.iter().zip(&other).map(|(own, other)| other / own).collect();
        text += &format!("\n| {step} | {} |", [own, other, ratios].map(spread).join(" | "));
    }
    Ok(text)
}

/// Waits for a command that has just started, and describes its time and memory.
async fn time_command(words: &str, child: Child) -> Result<String, Failure> {
    let started_at = Instant::now();
    let mut last = ProcessUsage::default();
    let process = child.id().unwrap_or_default().to_string();
    let watch = async {
        loop {
            // A process that has ended has no memory.
            last = process_usage(&process).filter(|usage| usage.memory > 0).unwrap_or(last);
            sleep(PROCESS_POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        ended = output(words, child) => ended?,
        never = watch => never,
    };
    let seconds = started_at.elapsed().as_secs_f64();
    let cpu = (last.user + last.system) as f64 / 1e6;
    Ok(format!("{words}: {seconds:.2} s, {} MiB, {cpu:.1} s of CPU", last.memory >> 20))
}

pub(crate) async fn measure(options: &StreamOptions) -> Outcome {
    if let Some(other) = &options.against {
        return compare(options, other).await;
    }
    let steady = options.load(Some(options.rate))?;
    let temporary = temporary_directory()?;
    let data = |name| options.data.as_ref().map(|data| data.join(name));
    let [full, second, config] =
        ["backup", "second-backup", "restored.toml"].map(|name| data(name).unwrap_or(temporary.path().join(name)));
    let first =
        configuration(options.groups, options.replicas, options.accounts, &format!("shards = {}", options.shards));
    let mut cluster = Cluster::of(&first, data("first"), TlsMode::Off).await?;
    let client = cluster.connect().await?;
    let mut bench = Bench { cluster: &mut cluster, client, seed: 0 };

    // Measure a live subscriber under a steady load.
    line(format!("{:<44}{HEADER}", "latencies"))?;
    let subscriber = bench.cluster.connect().await?;
    let load = bench.load(&steady).await?;
    let delays = subscribe(&subscriber, options.duration).await?;
    finish("clients beside a subscriber", load).await?;
    let rate = delays.len() as f64 / options.duration.as_secs_f64();
    line(format!("{:<44}{}", "from a change's date to the subscriber", row(rate, &delays)))?;

    // Write a long history, then time reading it, backing it up and verifying the backup.
    preload(&bench.client, &steady, 0).await?;
    let changes = bench.catch_up("catching up").await?;
    // The words name the measurement, and must equal those of other builds, so the option goes with the paths.
    let create = Path::new("--create");
    bench.command("backup", &[&full, create]).await?;
    bench.command("backup verify", &[&full]).await?;
    bench.command("backup restore --prepare", &[&config, &full]).await?;

    // Find the capacity, then measure half of that rate, without and with a running backup.
    let mut rate = None;
    for name in ["clients at full capacity", "clients at half of it"] {
        let load = bench.load(&options.load(rate)?).await?;
        sleep(options.duration).await;
        let reached = finish(name, load).await?;
        // A stall may last for all of a short run, and 0 is not a valid rate.
        rate.get_or_insert(reached.div_ceil(2).max(1));
    }
    let load = bench.load(&options.load(rate)?).await?;
    // Measuring the start of the backup is enough: the rest puts the same load on the cluster.
    let child = bench.cluster.spawn("backup", &[&second, create])?;
    timeout(3 * options.duration, output("backup", child)).await.ok().transpose()?;
    finish("the same during another full backup", load).await?;
    // The restore does not get these changes, because its cut is fixed.
    let load = bench.load(&steady).await?;
    bench.follow(&full, 3 * options.duration).await?;
    finish("clients beside the continuous backup", load).await?;
    drop(cluster);

    // Restore into a new cluster, and compare it with the original.
    let restored = data("restored").unwrap_or(temporary.path().join("restored"));
    let mut restore = Command::new(std::env::current_exe()?);
    restore.args(["backup", "restore"]).arg(&full).arg("--config").arg(&config).arg("--into").arg(&restored);
    let child = restore.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
    line(time_command("backup restore", child).await?)?;
    let mut cluster = Cluster::of(&std::fs::read_to_string(config)?, Some(restored), TlsMode::Off).await?;
    let client = cluster.connect().await?;
    let bench = Bench { cluster: &mut cluster, client, seed: 0 };
    let is_complete = bench.catch_up("catching up, restored").await? == changes;
    let audit = audit::audit(&bench.client, bench.cluster.opening(), std::iter::empty(), SETTLE_TIMEOUT).await;
    audit.findings.iter().try_for_each(line)?;
    let number = if is_complete { "the same" } else { "A DIFFERENT" };
    line(format!("the restored cluster has {number} number of changes; audit: {}", summary::describe_audit(&audit)))?;
    Ok(if is_complete && audit.verdict == AuditVerdict::Clean { Exit::Done } else { Exit::Failed })
}

struct Bench<'a> {
    cluster: &'a mut Cluster,
    client: Client,
    /// The seed of the last load. Each needs its own, or its transfers would be retries.
    seed: u64,
}

impl Bench<'_> {
    /// Starts clients, and measures them once they have warmed up.
    async fn load(&mut self, options: &Options) -> Result<Clients, Failure> {
        let mut connections = Vec::new();
        for _ in 0..options.connections() {
            connections.push(self.cluster.connect().await?);
        }
        self.seed += 1;
        let driver = Arc::new(WorkloadDriver::new(select_workload(options), &self.client));
        let clients = Clients::start(options, self.seed, &driver, &Target::Binary(connections));
        sleep(3 * options.ramp_up).await;
        clients.stats().begin(Instant::now());
        Ok(clients)
    }

    /// Reads the stream from its start; returns the number of changes. The opening accounts are in no log, so they do
    /// not count.
    async fn catch_up(&self, name: &str) -> Result<usize, Failure> {
        let from = ChangeCursor::before(self.client.cluster(), FIRST_TIMESTAMP);
        let changes = self.client.changes(from, ChangeFilter::LEDGER, None).await;
        let mut changes = changes.map_err(Failure::failed)?.read_ahead();
        changes.stop_at(Some(now(&self.client).await?));
        let before = UsageSnapshot::now(&self.client).await;
        let started_at = Instant::now();
        let mut count = 0;
        while let Some(window) = changes.next(Some(RESPONSE_TIMEOUT)).await.map_err(Failure::failed)? {
            count += window.rows.len();
        }
        let seconds = started_at.elapsed().as_secs_f64();
        let cpu = self.cpu_since(&before).await;
        let rate = count as f64 / seconds;
        line(format!("{name}: {count} changes in {seconds:.2} s, {rate:.0}/s; {cpu}"))?;
        Ok(count)
    }

    /// Runs a command, and shows its time and resources.
    async fn command(&mut self, words: &str, paths: &[&Path]) -> Result<(), Failure> {
        let before = UsageSnapshot::now(&self.client).await;
        let own = time_command(words, self.cluster.spawn(words, paths)?).await?;
        let others = self.cpu_since(&before).await;
        Ok(line(format!("{own}; {others}"))?)
    }

    async fn cpu_since(&self, before: &UsageSnapshot) -> String {
        let cost = UsageSnapshot::now(&self.client).await.since(before, None, 1);
        let nodes = cost.nodes_cpu_us.map_or_else(|| "unknown".to_owned(), |micros| format!("{:.1} s", micros / 1e6));
        format!("CPU of the nodes {nodes}, of this process {:.1} s", cost.generator_cpu_us / 1e6)
    }

    /// Continues a backup, and shows how old its stored end gets once it has caught up.
    async fn follow(&mut self, backup: &Path, duration: Duration) -> Result<(), Failure> {
        let url = backup.display().to_string();
        let start = now(&self.client).await?;
        let child = self.cluster.spawn("backup --follow", &[backup])?;
        let watch = async {
            let mut caught_up = None::<Instant>;
            let mut worst = Duration::ZERO;
            while caught_up.is_none_or(|since| since.elapsed() < duration) {
                sleep(BACKUP_POLL_INTERVAL).await;
                let end = Backup::open(&url, None).await?.end();
                if end >= start {
                    caught_up.get_or_insert_with(Instant::now);
                    worst = worst.max(age(Duration::from_nanos(end.0)));
                }
            }
            Ok(line(format!("backup --follow: at most {:.1} s behind", worst.as_secs_f64()))?)
        };
        tokio::select! {
            ended = output("backup --follow", child) => {
                Err(Failure::failed(format!("the backup has ended: {}", ended?)))
            }
            watched = watch => watched,
        }
    }
}

/// The cut above everything that is acknowledged.
async fn now(client: &Client) -> Result<Timestamp, Failure> {
    let cut = client.cut(None, Some(RESPONSE_TIMEOUT)).await;
    cut.map_err(|status| Failure::unavailable(format!("the cluster does not report its cut: {status:?}")))
}

/// The time since a node's date. All nodes have this machine's clock.
fn age(date: Duration) -> Duration {
    (SystemTime::UNIX_EPOCH + date).elapsed().unwrap_or_default()
}

/// Follows the end of the stream. Returns the delays of the changes since their dates, which precede their replication.
async fn subscribe(client: &Client, duration: Duration) -> Result<Histogram<u64>, Failure> {
    let from = ChangeCursor::before(client.cluster(), now(client).await?);
    let mut changes = client.changes(from, ChangeFilter::LEDGER, None).await.map_err(Failure::failed)?;
    let started_at = Instant::now();
    let mut delays = histogram();
    while started_at.elapsed() < duration
        && let Some(window) = changes.next(Some(RESPONSE_TIMEOUT)).await.map_err(Failure::failed)?
    {
        for row in &window.rows {
            delays.saturating_record(age(Duration::from_micros(row.at.date.0)).as_micros() as u64);
        }
    }
    Ok(delays)
}

/// Stops clients, and shows their latencies. Returns their rate.
async fn finish(name: &str, mut clients: Clients) -> Result<u64, Failure> {
    clients.end(RESPONSE_TIMEOUT);
    clients.have_stopped_within(RESPONSE_TIMEOUT).await;
    let stats = clients.into_stats().await;
    if stats.counts.failed() > 0 {
        return Err(Failure::failed(format!("{name}: transfers have failed: {}", summary::failures(&stats.counts))));
    }
    let rate = stats.counts_within.committed as f64 / stats.wall().as_secs_f64();
    line(format!("{name:<44}{}", row(rate, &stats.latencies_of(|_| true))))?;
    Ok(rate as u64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Cli;
    use clap::Parser;

    fn output_with(restore: &str) -> String {
        format!(
            "catching up: 9 changes in 3.0 s, 3/s; CPU of the nodes 1.0 s, of this process 1.0 s\nbackup: 4.0 s, 1 MiB\n\
             backup verify: 1.0 s, 1 MiB\nbackup restore --prepare: 2.0 s, 1 MiB\nbackup --follow: at most 6.4 s behind\n{restore}\n\
             catching up, restored: 9 changes in 7.0 s, 1/s"
        )
    }

    #[test]
    fn builds_are_compared_by_the_times_that_they_print() {
        let outputs = |other| ["backup restore: 4.00 s, 1 MiB", other].map(|line| vec![output_with(line)]);
        let table = comparison(&outputs("backup restore: 6.0 s, 1 MiB")).unwrap();
        let row = |step, figures: [f64; 3]| {
            format!("| {step} | {} |", figures.map(|figure| spread(vec![figure])).join(" | "))
        };
        assert!(
            table.contains(&row("catching up", [3.0, 3.0, 1.0]))
                && table.ends_with(&row("backup restore", [4.0, 6.0, 1.5])),
            "{table}"
        );
        assert!(comparison(&outputs("")).unwrap_err().contains("`backup restore`"));
    }

    #[test]
    fn both_builds_get_the_options_of_the_comparison() {
        let parse =
            |words: &str| match Cli::try_parse_from(["bench"].into_iter().chain(words.split(' '))).unwrap().command {
                crate::options::Command::Stream(options) => options,
                _ => panic!("{words}"),
            };
        let options = parse("stream --transfers 7 --duration 2s --against other --rounds 2");
        let run = parse(&options.of_one_run());
        assert_eq!((run.transfers, run.duration, run.against), (7, Duration::from_secs(2), None));
    }
}
