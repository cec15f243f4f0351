//! `drachma-bench replication`: measures what batching and pipelined accepts each gain.
//!
//! One group of three replicas commits single transfers with neither, with each alone, and with both: once on loopback,
//! and once with a delay between its nodes. The cluster's `[chaos]` table has the switches.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, value_parser};
use drachma::cli::exit::{Exit, Failure, Outcome};
use drachma::cli::output::{self, Cell, check_writable, latency, line, significant, write_report};
use drachma::id::random_seed;
use drachma_config::TlsMode;
use drachma_formats::units;
use serde_json::{Value, json};

use super::spread::median;
use crate::cluster::{BY_HASH, Cluster, configuration};
use crate::interrupt::{Interrupts, interrupted};
use crate::options::{Options, Plan};
use crate::result::RunResult;
use crate::run::Bench;
use crate::{page, summary};

const REPLICAS: u64 = 3;

/// The first is the baseline.
const MODES: [Mode; 4] = [
    Mode { name: "neither", batching: false, pipelining: false },
    Mode { name: "pipelining alone", batching: false, pipelining: true },
    Mode { name: "batching alone", batching: true, pipelining: false },
    Mode { name: "both", batching: true, pipelining: true },
];

/// The options of `drachma-bench replication`.
#[derive(Args, Clone, Debug)]
#[command(after_help = "Exit status: 0 done; 1 the audit found an error; 2 wrong options; 3 a transfer got no final \
                        response, or the audit is incomplete; 130 interrupted.")]
pub(crate) struct ReplicationOptions {
    /// Number of clients, each with one transfer in flight
    #[arg(long, default_value_t = 64, value_name = "COUNT", value_parser = value_parser!(u64).range(1..=500))]
    clients: u64,
    /// The round trip between the nodes in the second half of the runs
    #[arg(long, default_value = "10ms", value_name = "DURATION", value_parser = units::parse)]
    round_trip: Duration,
    /// Duration of each measurement, after a warm-up of a third of that time
    #[arg(long, default_value = "3s", value_parser = units::parse)]
    duration: Duration,
    /// Runs of each configuration; the results are their medians
    #[arg(long, default_value_t = 3, value_name = "COUNT", value_parser = value_parser!(u64).range(1..=100))]
    rounds: u64,
    /// Write a report with charts to this file, as a web page
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
}

#[derive(Clone, Copy)]
struct Mode {
    name: &'static str,
    batching: bool,
    pipelining: bool,
}

/// A configuration, and its runs so far.
struct Row {
    mode: Mode,
    round_trip: Duration,
    runs: Vec<RunResult>,
}

impl Row {
    fn network(&self) -> String {
        match self.round_trip {
            Duration::ZERO => "no delay".to_owned(),
            round_trip => format!("{} ms round trip", round_trip.as_secs_f64() * 1e3),
        }
    }

    fn median(&self, of: impl Fn(&RunResult) -> f64) -> f64 {
        median(self.runs.iter().map(of).collect())
    }

    fn rate(&self) -> f64 {
        self.median(|run| run.figures.committed_per_s)
    }

    fn p50(&self) -> f64 {
        self.median(|run| run.figures.overall_latency_us.p50 as f64)
    }

    fn p99(&self) -> f64 {
        self.median(|run| run.figures.overall_latency_us.p99 as f64)
    }

    /// The transfers in a log entry, from the length of the log. It shows what the switch has really done.
    fn batch_size(&self) -> f64 {
        self.median(|run| run.per_operation.as_ref().map_or(0.0, |cost| 1.0 / cost.entries))
    }
}

/// Runs the experiment, and reports whatever it has measured, even if a run fails.
///
/// # Errors
/// If the options are invalid, a cluster does not start, or a run has errors.
pub(crate) async fn measure(options: &ReplicationOptions) -> Outcome {
    if !(Duration::from_millis(1)..=Duration::from_millis(100)).contains(&options.round_trip) {
        return Err(Failure::usage(format!(
            "--round-trip must be 1ms to 100ms, got {}",
            units::show(options.round_trip)
        )));
    }
    let load = options.load()?;
    options.html.iter().try_for_each(|path| check_writable(path))?;
    let mut rows = Vec::new();
    for round_trip in [Duration::ZERO, options.round_trip] {
        rows.extend(MODES.map(|mode| Row { mode, round_trip, runs: Vec::new() }));
    }
    let measured = measure_rounds(options.rounds, &load, &mut rows).await;
    rows.retain(|row| !row.runs.is_empty());
    if !rows.is_empty() {
        let failure = measured.as_ref().err();
        // Neither output is lost because the other cannot be written.
        let printed = line(text(&rows, failure));
        if let Some(path) = &options.html {
            write_report(path, &page(&rows, failure))?;
        }
        printed?;
    }
    measured.map(|()| Exit::Done)
}

impl ReplicationOptions {
    fn load(&self) -> Result<Options, Failure> {
        let clients = self.clients;
        // Clients that share a connection would combine their transfers into one command, which is batching, too.
        let arguments = format!("transfer --batch 1 --clients {clients} --connections {clients} --deadline 120s");
        let options = Options::parse(&arguments).map_err(Failure::usage)?;
        let options =
            Options { ramp_up: Duration::ZERO, warmup: self.duration / 3, duration: self.duration, ..options };
        options.plans().map_err(Failure::usage)?;
        Ok(options)
    }
}

/// The configurations take turns, so that a machine whose speed drifts affects all of them.
async fn measure_rounds(rounds: u64, load: &Options, rows: &mut [Row]) -> Result<(), Failure> {
    let mut interrupts = Interrupts::listen()?;
    for round in 1..=rounds {
        for row in &mut *rows {
            let name = format!("{}, {}", row.mode.name, row.network());
            let seed = random_seed()?;
            let bench = interrupts.run(start(row, load, seed)).await.ok_or_else(interrupted)??;
            let label = format!("round {round} of {rounds}, {name}: ");
            let run = bench.measure(Plan { name, options: load.clone() }, seed, &label, &mut interrupts).await?;
            match run.exit() {
                Exit::Done => row.runs.push(run),
                Exit::Interrupted => return Err(interrupted()),
                exit => {
                    return Err(Failure { exit, ..Failure::failed(format!("a run failed:\n{}", summary::text(&run))) });
                }
            }
        }
    }
    Ok(())
}

async fn start(row: &Row, load: &Options, seed: u64) -> Result<Bench, Failure> {
    let Mode { batching, pipelining, .. } = row.mode;
    let delay = units::show(row.round_trip / 2);
    let switches = format!(
        "[chaos]\nallowed = true\nbatching = {batching}\npipelining = {pipelining}\nlink_delay = \"{delay}\"\n"
    );
    let configuration = configuration(1, REPLICAS, load.accounts(), BY_HASH) + &switches;
    Bench::new(Cluster::of(&configuration, None, TlsMode::Off).await?, load, &[], seed).await
}

/// The rate of a row, relative to the baseline with the same delay.
fn gain(row: &Row, rows: &[Row]) -> f64 {
    let baseline = rows.iter().find(|other| other.round_trip == row.round_trip).unwrap_or(row);
    row.rate() / baseline.rate()
}

/// The warnings about the setup, and then those about single configurations.
fn warnings(rows: &[Row]) -> Vec<String> {
    let first = &rows[0].runs[0];
    let general = summary::setup_warnings(&first.cluster, &first.host);
    let mut warnings = general.clone();
    for row in rows {
        let own = row.runs.iter().flat_map(|run| &run.warnings).find(|warning| !general.contains(warning));
        warnings.extend(own.map(|warning| format!("{}: {warning}", row.runs[0].name)));
    }
    warnings
}

fn text(rows: &[Row], failure: Option<&Failure>) -> String {
    let mut cells = Vec::new();
    for row in rows {
        let figures = [
            significant(row.rate()),
            significant(gain(row, rows)),
            latency(row.p50() as u64),
            latency(row.p99() as u64),
            significant(row.batch_size()),
        ];
        let names = [Cell::text(row.network()), Cell::text(row.mode.name)];
        cells.push(names.into_iter().chain(figures.map(Cell::Number)).collect());
    }
    let headers = ["network", "mode", "transfers/s", "gain", "p50", "p99", "transfers per entry"];
    let first = &rows[0].runs[0];
    let mut lines = vec![
        format!("single transfers: {}", summary::describe_load(&first.load)),
        format!("on {}\n", first.cluster.describe()),
        output::table(&headers, &cells).trim_end().to_owned(),
    ];
    if failure.is_none() {
        lines.push("audit: clean after every run".to_owned());
    }
    lines.extend(warnings(rows).iter().map(|warning| format!("warning: {warning}")));
    lines.join("\n")
}

fn page(rows: &[Row], failure: Option<&Failure>) -> String {
    let row = |row: &Row| {
        json!({
            "network": row.network(),
            "mode": row.mode.name,
            "runs": row.runs.len(),
            "rate": row.rate(),
            "gain": gain(row, rows),
            "p50": row.p50(),
            "p99": row.p99(),
            "batch_size": row.batch_size(),
        })
    };
    let data = json!({
        "rows": rows.iter().map(row).collect::<Vec<Value>>(),
        "first": page::with_words(&rows[0].runs[0]),
        "warnings": warnings(rows),
        "failure": failure.map(|failure| &failure.message),
    });
    page::render("Batching and pipelining", include_str!("replication.js"), &data)
}
