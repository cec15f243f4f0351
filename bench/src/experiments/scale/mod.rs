//! `drachma-bench scale`: measures capacity against the number of groups, on one machine.
//!
//! Each node gets a fixed share of a core from a [`cgroup`], in place of a machine of its own. A [`run`] loads a new
//! cluster until its nodes are the limit. The [`report`] compares each run with one of a single group in the same
//! round, so that a machine whose speed drifts affects both.

mod cgroup;
mod report;
mod run;

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, ValueEnum, value_parser};
use drachma::cli::exit::{Exit, Failure, Outcome};
use drachma::cli::output::{check_writable, line, write_report};
use drachma_formats::units;
use serde::{Deserialize, Serialize};

use crate::experiments::payer::{Home, PaymentKind};
use crate::interrupt::{Interrupts, interrupted};
use cgroup::ParentCgroup;
use report::Record;

/// The quota for which [`Workload::clients`] are chosen, in percent.
const DEFAULT_QUOTA: u64 = 7;
/// An overloaded cluster has this many times the clients.
const OVERLOAD: u64 = 3;

/// The options of `drachma-bench scale`.
#[derive(Args, Clone, Debug)]
#[command(
    after_help = "Needs the right to create cgroups, which usually means root.\nExit status: 0 done; 1 a payment \
                        failed, the audit found an error, or a run collapsed; 2 wrong options, or no cgroups; 3 the \
                        nodes were not the limit; 130 interrupted."
)]
pub(crate) struct ScaleOptions {
    /// The kinds of payments [default: all]
    #[arg(value_name = "WORKLOAD")]
    workloads: Vec<Workload>,
    /// Who pays whom
    #[arg(long, value_delimiter = ',', default_value = "random,local", value_name = "LIST")]
    partners: Vec<Partners>,
    /// The numbers of groups; one group is always measured, for comparison
    #[arg(long, value_delimiter = ',', default_value = "1,2,4,8", value_name = "LIST")]
    #[arg(value_parser = value_parser!(u64).range(1..=64))]
    groups: Vec<u64>,
    /// Replicas in each group
    #[arg(long, default_value_t = 1, value_name = "COUNT", value_parser = value_parser!(u64).range(1..=7))]
    replicas: u64,
    /// Each node's share of a core
    #[arg(
        long,
        default_value_t = DEFAULT_QUOTA,
        value_name = "PERCENT",
        value_parser = value_parser!(u64).range(1..=100)
    )]
    quota: u64,
    /// Runs per row; with 0, only show and draw the --results
    #[arg(long, default_value_t = 5, value_name = "COUNT", value_parser = value_parser!(u64).range(0..=1000))]
    rounds: u64,
    /// Duration of a measurement
    #[arg(long, default_value = "3s", value_parser = units::parse)]
    duration: Duration,
    /// Unmeasured load before it; the clients start in its first half
    #[arg(long, default_value = "1500ms", value_name = "DURATION", value_parser = units::parse)]
    warmup: Duration,
    /// Clients per group [default: by workload and quota]
    #[arg(long, value_name = "COUNT", value_parser = value_parser!(u64).range(1..=100_000))]
    clients: Option<u64>,
    /// Number of accounts [default: 100000; 10000 if they are named or form communities]
    #[arg(long, value_name = "COUNT", value_parser = value_parser!(u64).range(200..=10_000_000))]
    accounts: Option<u64>,
    /// Test for a collapse under overload instead: one normal run, then --rounds with three times the clients
    #[arg(long, conflicts_with_all = ["results", "html"])]
    overload: bool,
    /// Add each run to this file, as a line of JSON, and report all runs in it
    #[arg(long, value_name = "FILE")]
    results: Option<PathBuf>,
    /// Write a report with charts to this file, as a web page
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// The cgroup in which to create those of the nodes [default: the root with the `cpu` controller]
    #[arg(long, value_name = "DIR")]
    cgroup: Option<PathBuf>,
}

/// A kind of payment.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum Workload {
    /// Single raw transfers
    Singles,
    /// Batches of 2,000 raw transfers
    Batches,
    /// Raw holds, one per transaction
    Holds,
    /// Named payments of the Rust client, with the payer as home
    Named,
    /// The same, with plain names, whose hash selects the home
    NamedHash,
    /// Payments over HTTP, as in `bench run payments`
    Http,
}

impl Workload {
    fn payment_kind(self) -> PaymentKind {
        match self {
            Workload::Singles => PaymentKind::Raw,
            Workload::Batches => PaymentKind::RawBatch,
            Workload::Holds => PaymentKind::RawHold,
            Workload::Named => PaymentKind::Named(Home::Payer),
            Workload::NamedHash => PaymentKind::Named(Home::Hash),
            Workload::Http => PaymentKind::Http,
        }
    }

    /// Clients per group at [`DEFAULT_QUOTA`]. With far fewer, the pauses of the caps limit the rate; with far more,
    /// responses take so long that clients send requests again.
    fn clients(self) -> u64 {
        match self {
            Workload::Singles => 3000,
            Workload::Batches => 3,
            Workload::Holds => 600,
            Workload::Named | Workload::NamedHash => 300,
            Workload::Http => 150,
        }
    }
}

/// Who pays whom.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum Partners {
    /// Any two accounts
    Random,
    /// Two accounts of one group
    Local,
    /// Communities of ten accounts, with 2 % random partners, after `reshard apply`
    Communities,
}

/// The name of a value on the command line.
fn word(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

/// What a run measures. Runs with equal setups form a row of the report.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
struct Setup {
    workload: Workload,
    partners: Partners,
    replicas: u64,
    accounts: u64,
    quota: u64,
    /// Per group.
    clients: u64,
    groups: u64,
}

impl Setup {
    /// The single-group baseline of this setup. In one group all partners are local, so all kinds of partners share a
    /// baseline.
    fn with_one_group(self) -> Setup {
        Setup { groups: 1, partners: Partners::Random, ..self }
    }
}

impl ScaleOptions {
    fn setups(&self) -> Vec<Setup> {
        let workloads = if self.workloads.is_empty() { Workload::value_variants() } else { &self.workloads };
        let replicas = self.replicas;
        let quota = self.quota;
        let mut setups = Vec::new();
        for &workload in workloads {
            let clients = self.clients.unwrap_or((workload.clients() * quota).div_ceil(DEFAULT_QUOTA).max(2));
            for &partners in &self.partners {
                // Creating named accounts takes time, and so does moving accounts.
                let is_slow = workload.payment_kind().is_named() || partners == Partners::Communities;
                let accounts = self.accounts.unwrap_or(if is_slow { 10_000 } else { 100_000 });
                let setup = |&groups| Setup { workload, partners, replicas, accounts, quota, clients, groups };
                setups.extend(self.groups.iter().map(setup));
            }
        }
        setups
    }

    fn parent(&self) -> Result<ParentCgroup, Failure> {
        let parent = match &self.cgroup {
            Some(path) => ParentCgroup::at(path.clone())?,
            None => ParentCgroup::find(&std::fs::read_to_string("/proc/self/mounts")?)?,
        };
        eprintln!("each node gets {} % of a core, by cgroups {:?}", self.quota, parent.version);
        Ok(parent)
    }
}

pub(crate) async fn measure(options: &ScaleOptions) -> Outcome {
    if options.duration.is_zero() {
        return Err(Failure::usage("--duration must be more than 0"));
    }
    options.html.iter().try_for_each(|path| check_writable(path))?;
    // Dropping a run ends its nodes and removes its cgroups.
    let mut interrupts = Interrupts::listen()?;
    if options.overload {
        return interrupts.run(overload(options)).await.unwrap_or(Ok(Exit::Interrupted));
    }
    let mut records = options.results.as_deref().map(load).transpose()?.unwrap_or_default();
    let Err(failure) =
        interrupts.run(measure_rounds(options, &mut records)).await.unwrap_or_else(|| Err(interrupted()))
    else {
        return report(options, &records, None);
    };
    if !records.is_empty() {
        report(options, &records, Some(&failure))?;
    }
    Err(failure)
}

/// Measures every setup in each round, and adds the runs to the `records`.
async fn measure_rounds(options: &ScaleOptions, records: &mut Vec<Record>) -> Result<(), Failure> {
    let parent = (options.rounds > 0).then(|| options.parent()).transpose()?;
    for (round, parent) in (1..=options.rounds).zip(parent.iter().cycle()) {
        let mut rates: BTreeMap<Setup, f64> = BTreeMap::new();
        // Each setup is compared with a single group, which is measured before it, once in each round.
        let with_comparison = |setup: Setup| [Some(setup.with_one_group()), (setup.groups > 1).then_some(setup)];
        for setup in options.setups().into_iter().flat_map(with_comparison).flatten() {
            if rates.contains_key(&setup) {
                continue;
            }
            let measured = run::run(setup, options, parent).await?;
            eprintln!("round {round} of {}: {}", options.rounds, report::summary(setup, &measured));
            if let Some(failure) = &measured.failure {
                return Err(Failure::failed(failure));
            }
            rates.insert(setup, measured.rate);
            let record = Record { setup, one_group_rate: rates[&setup.with_one_group()], measured };
            options.results.iter().try_for_each(|path| save(path, &record))?;
            records.push(record);
        }
    }
    Ok(())
}

/// Reports the runs that succeeded, before the `failure` that ended the experiment, if any.
fn report(options: &ScaleOptions, records: &[Record], failure: Option<&Failure>) -> Outcome {
    if records.is_empty() {
        return Err(Failure::usage("there are no runs to report; --rounds 0 needs --results with some"));
    }
    // Neither output is lost because the other cannot be written.
    let printed = line(report::table(records));
    if let Some(path) = &options.html {
        write_report(path, &report::page(records, failure))?;
    }
    printed?;
    let advice = report::advice(records);
    advice.iter().try_for_each(line)?;
    if let Some(failure) = failure {
        return Ok(failure.exit);
    }
    line(if advice.is_empty() {
        "The nodes were the limit in every row, and every audit was clean"
    } else {
        "Every audit was clean"
    })?;
    Ok(if advice.is_empty() { Exit::Done } else { Exit::Unavailable })
}

/// Compares overloaded runs of every setup with a usual one.
async fn overload(options: &ScaleOptions) -> Outcome {
    let parent = options.parent()?;
    let mut runs = 0;
    let mut collapses = 0;
    for setup in options.setups() {
        let baseline = run::run(setup, options, &parent).await?;
        line(format!("usual load: {}", report::summary(setup, &baseline)))?;
        if let Some(failure) = &baseline.failure {
            return Err(Failure::failed(failure));
        }
        let setup = Setup { clients: setup.clients * OVERLOAD, ..setup };
        for round in 1..=options.rounds {
            let measured = run::run(setup, options, &parent).await?;
            let collapse = measured.collapse(baseline.rate);
            let verdict = collapse.as_ref().map_or_else(String::new, |reason| format!("; COLLAPSE: {reason}"));
            line(format!("overload {round}: {}{verdict}", report::summary(setup, &measured)))?;
            runs += 1;
            collapses += u64::from(collapse.is_some());
        }
    }
    line(format!("{collapses} of {} collapsed; every audit was clean", drachma_admin::count(runs, "overloaded run")))?;
    Ok(if collapses == 0 { Exit::Done } else { Exit::Failed })
}

/// The runs in a file of results, which need not exist yet.
fn load(path: &Path) -> Result<Vec<Record>, Failure> {
    let name = path.display();
    let text = match std::fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        text => text.map_err(|error| Failure::usage(format!("{name}: {error}")))?,
    };
    let record = |(line, number): (&str, usize)| {
        serde_json::from_str(line)
            .map_err(|error| Failure::usage(format!("{name}:{number}: not a run of `drachma-bench scale`: {error}")))
    };
    text.lines().zip(1..).map(record).collect()
}

fn save(path: &Path, record: &Record) -> Result<(), Failure> {
    let text = serde_json::to_string(record).map_err(Failure::failed)? + "\n";
    let file = OpenOptions::new().append(true).create(true).open(path);
    let written = file.and_then(|mut file| file.write_all(text.as_bytes()));
    written.map_err(|error| Failure::usage(format!("{}: {error}", path.display())))
}
