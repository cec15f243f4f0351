//! The command line, and the checks of its options.

use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};
use drachma_formats::units;
use drachma_protocol::model::BATCH_LIMIT;
use drachma_workload::spec::WorkloadName;
use serde::{Serialize, Serializer};

use crate::experiments;

/// A short run that needs no cluster, and suits a debug build.
pub(crate) const FIRST_RUN: &str = "drachma bench run transfer --embedded --batch 1 --clients 16 --duration 5s";

/// What to type for a first run.
pub(crate) fn example() -> String {
    format!(
        "this measures transfers on a temporary cluster:\n  {FIRST_RUN}\n\
         Without --embedded, it uses your running cluster. `drachma bench --help` lists all measurements."
    )
}

/// Load tests for Drachma
#[derive(Clone, Debug, Parser)]
#[command(name = "drachma-bench", version)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a workload, and measure throughput and latency
    Run(Box<Options>),
    /// Compare results on a web page
    Page(PageOptions),
    /// Cap each node at a share of a core, and measure capacity against groups
    Scale(experiments::scale::ScaleOptions),
    /// Send a numbered series of raw transfers to a running cluster, or repeat a sample of it
    Fill(crate::fill::FillOptions),
    /// Send the costliest requests that the limits allow as one user, and time the transfers of another
    Costly(experiments::costly::CostlyOptions),
    /// Upgrade nine nodes to another build under load, go back, upgrade again and finish
    Upgrade(experiments::upgrade::UpgradeOptions),
    /// Measure the change stream, and the backup, verification and restore of a large cluster
    Stream(experiments::stream::StreamOptions),
    /// Verify a backup with many small objects in a simulated, distant bucket
    Objects(experiments::objects::ObjectsOptions),
}

/// `drachma-bench page`.
#[derive(Args, Clone, Debug)]
pub(crate) struct PageOptions {
    /// The page to write
    pub(crate) page: PathBuf,
    /// Files written by `run --json`
    #[arg(required = true, value_name = "RESULT")]
    pub(crate) results: Vec<PathBuf>,
}

/// `drachma-bench run`. What is written here is in the result, too.
#[derive(Args, Clone, Debug, Serialize)]
#[command(
    after_help = "Exit status: 0 done; 1 the audit found an error; 2 wrong options; 3 operations without a response, or \
                  an incomplete audit; 130 interrupted."
)]
pub(crate) struct Options {
    /// The workload: transfer, bank, ledger, cycle, ycsb, tpcb or smallbank
    #[arg(value_parser = workload)]
    #[serde(serialize_with = "word")]
    pub(crate) workload: WorkloadName,

    /// Start a temporary cluster on this machine, on free ports
    #[arg(long)]
    pub(crate) embedded: bool,
    /// Number of groups
    #[arg(long, default_value_t = 1, value_name = "COUNT", requires = "embedded")]
    pub(crate) groups: u64,
    /// Replicas per group, each on its own node
    #[arg(long, default_value_t = 3, value_name = "COUNT", requires = "embedded")]
    pub(crate) replicas: u64,
    /// Encrypt all its connections, with throwaway certificates
    #[arg(long, requires = "embedded")]
    #[serde(default)]
    pub(crate) tls: bool,
    /// Data directory of its nodes, which is kept [default: a temporary directory]
    #[arg(long, value_name = "DIR", requires = "embedded")]
    #[serde(skip)]
    pub(crate) data: Option<PathBuf>,
    /// Configuration of a running cluster [default: ./cluster.toml, else the built-in sample]
    #[arg(long, value_name = "FILE", conflicts_with = "embedded")]
    #[serde(skip)]
    pub(crate) config: Option<PathBuf>,
    /// Node addresses of a running cluster, `host:port`, comma-separated [default: from the configuration]
    #[arg(long, env = "DRACHMA_ENDPOINTS", value_name = "LIST", value_delimiter = ',')]
    #[serde(skip)]
    pub(crate) endpoints: Vec<String>,
    /// Identity file for a running cluster [default: owner.pem in the configuration's TLS directory]
    #[arg(long, env = "DRACHMA_IDENTITY", value_name = "FILE")]
    #[serde(skip)]
    pub(crate) identity: Option<PathBuf>,

    /// Number of accounts, with ids from 1; missing ones are created, without limits
    #[arg(long, default_value_t = 10_000, value_name = "COUNT")]
    pub(crate) accounts: u64,
    /// Number of transfers before the measurement, so that their ids are stored
    #[arg(long, default_value_t = 0, value_name = "COUNT")]
    pub(crate) preload: u64,
    /// Number of clients
    #[arg(long, default_value_t = 1, value_name = "COUNT")]
    pub(crate) clients: u64,
    /// Connections to each node, shared by the clients [default: one per client, at most 16]
    #[arg(long, value_name = "COUNT")]
    pub(crate) connections: Option<u64>,
    /// Requests in flight per client
    #[arg(long, default_value_t = 1, value_name = "COUNT")]
    pub(crate) in_flight: u64,
    /// Operations per second, at random times; latencies include the delay of late requests [default: each client sends
    /// its next request after a response]
    #[arg(long, value_name = "PER_SECOND")]
    pub(crate) rate: Option<u64>,
    /// Period over which the clients start
    #[arg(long, default_value = "1s", value_name = "DURATION", value_parser = units::parse)]
    #[serde(serialize_with = "seconds")]
    pub(crate) ramp_up: Duration,
    /// Unmeasured load after the ramp-up
    #[arg(long, default_value = "5s", value_name = "DURATION", value_parser = units::parse)]
    #[serde(serialize_with = "seconds")]
    pub(crate) warmup: Duration,
    /// Duration of the measurement
    #[arg(long, default_value = "30s", value_name = "DURATION", value_parser = units::parse)]
    #[serde(serialize_with = "seconds")]
    pub(crate) duration: Duration,
    /// End the measurement after this number of operations instead
    #[arg(long, value_name = "COUNT", conflicts_with = "duration")]
    pub(crate) count: Option<u64>,
    /// Timeout of a request
    #[arg(long, default_value = "10s", value_name = "DURATION", value_parser = units::parse)]
    #[serde(serialize_with = "seconds")]
    pub(crate) deadline: Duration,
    /// Seed for all random choices, including ids. A running cluster treats a repeated seed's transfers as retries, so
    /// use a new one [default: a random one, which is printed]
    #[arg(long)]
    pub(crate) seed: Option<u64>,

    /// transfer: transfers per request [default: 8189]
    #[arg(long, value_name = "COUNT")]
    pub(crate) batch: Option<u64>,
    /// transfer: mean amount, exponentially distributed; with 1, every amount is 1 [default: 10000; on a running
    /// cluster 1]
    #[arg(long, value_name = "MEAN")]
    pub(crate) amount: Option<u64>,
    /// transfer: distribution of accounts [default: uniform]
    #[arg(long, value_name = "HOW")]
    pub(crate) draw: Option<AccountDistribution>,
    /// transfer: kind of ids [default: random]
    #[arg(long, value_name = "HOW")]
    pub(crate) ids: Option<IdKind>,
    /// transfer: percentage of transfers to another group [default: depends on the accounts]
    #[arg(long, value_name = "PERCENT")]
    pub(crate) across: Option<u64>,
    /// transfer: percentage of pending transfers, which expire after ten seconds [default: 0]
    #[arg(long, value_name = "PERCENT")]
    pub(crate) pending: Option<u64>,
    /// transfer: percentage of requests that read an account instead [default: 0]
    #[arg(long, value_name = "PERCENT")]
    pub(crate) reads: Option<u64>,
    /// transfer: number of hot accounts; smallbank: of hot customers [default: 0]
    #[arg(long, value_name = "COUNT")]
    pub(crate) hot: Option<u64>,
    /// Percentage of accounts or customers chosen among the hot ones [default: 90]
    #[arg(long, value_name = "PERCENT", requires = "hot")]
    pub(crate) hot_share: Option<u64>,
    /// ycsb: the mix of operations [default: a]
    #[arg(long)]
    pub(crate) mix: Option<Mix>,
    /// ycsb: initial number of records [default: 10000]; cycle: number of keys [default: 1000]
    #[arg(long, value_name = "COUNT")]
    pub(crate) records: Option<u64>,
    /// tpcb: number of branches [default: 10]
    #[arg(long, value_name = "COUNT")]
    pub(crate) scale: Option<u64>,
    /// smallbank: number of customers [default: 1000000]
    #[arg(long, value_name = "COUNT")]
    pub(crate) customers: Option<u64>,

    /// Measure once for each value of an option (clients, batch, connections, in-flight, rate, across or reads), such
    /// as `clients=1,10,100,1000`
    #[arg(long, value_name = "OPTION=LIST")]
    #[serde(skip)]
    pub(crate) sweep: Option<Sweep>,
    /// Write the result to this file, as JSON
    #[arg(long, value_name = "FILE")]
    #[serde(skip)]
    pub(crate) json: Option<PathBuf>,
    /// Write the result to this file, as a web page
    #[arg(long, value_name = "FILE")]
    #[serde(skip)]
    pub(crate) html: Option<PathBuf>,
    /// Record all requests and responses in this file, for `drachma sim verify`
    #[arg(long, value_name = "FILE")]
    #[serde(skip)]
    pub(crate) history: Option<PathBuf>,
}

/// How accounts are drawn.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum AccountDistribution {
    /// All accounts with the same probability
    Uniform,
    /// Zipfian: of 1,000 accounts, the first is chosen in 12.9 % of cases
    Zipfian,
    /// Scrambled zipfian, as in YCSB: the hottest account is chosen in 3.78 % of cases
    Scrambled,
}

/// How the ids of transfers are made.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum IdKind {
    /// Random
    Random,
    /// Sequential for each client
    Sequential,
    /// Time-ordered
    Time,
}

/// A mix of YCSB.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Mix {
    /// Half reads, half updates.
    A,
    /// 95 % reads.
    B,
    /// Reads only.
    C,
    /// Reads of the latest, 5 % inserts.
    D,
    /// Scans, 5 % inserts.
    E,
    /// Half reads, half read-modify-write.
    F,
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Sweep {
    pub(crate) option: String,
    pub(crate) values: Vec<u64>,
}

impl FromStr for Sweep {
    type Err = String;

    fn from_str(text: &str) -> Result<Sweep, String> {
        let invalid = || "expected an option and its values, such as `clients=1,10,100`".to_owned();
        let (option, values) = text.split_once('=').ok_or_else(invalid)?;
        let values = values.split(',').map(|value| value.parse().map_err(|_| invalid()));
        Ok(Sweep { option: option.to_owned(), values: values.collect::<Result<_, _>>()? })
    }
}

impl Options {
    /// Transfers per request.
    pub(crate) fn batch(&self) -> u64 {
        if self.workload == WorkloadName::Transfer { self.batch.unwrap_or(8189) } else { 1 }
    }

    pub(crate) fn amount(&self) -> u64 {
        self.amount.unwrap_or(if self.embedded { 10_000 } else { 1 })
    }

    pub(crate) fn connections(&self) -> u64 {
        self.connections.unwrap_or(self.clients.min(16))
    }

    /// The options of each measurement, with a name for it.
    ///
    /// # Errors
    /// If an option is invalid: which one, and the allowed values.
    pub(crate) fn measurements(&self) -> Result<Vec<(String, Options)>, String> {
        let Some(sweep) = &self.sweep else {
            self.check()?;
            return Ok(vec![(self.workload.as_str().to_owned(), self.clone())]);
        };
        let with = |value: &u64| {
            let mut options = self.clone();
            let value = *value;
            match sweep.option.as_str() {
                "clients" => options.clients = value,
                "batch" => options.batch = Some(value),
                "connections" => options.connections = Some(value),
                "in-flight" => options.in_flight = value,
                "rate" => options.rate = Some(value),
                "across" => options.across = Some(value),
                "reads" => options.reads = Some(value),
                other => {
                    let allowed = "clients, batch, connections, in-flight, rate, across, reads";
                    return Err(format!("--sweep: unknown option `{other}`; expected one of {allowed}"));
                }
            }
            options.check().map_err(|error| format!("--sweep {}={value}: {error}", sweep.option))?;
            Ok((format!("{} {value}", sweep.option), options))
        };
        sweep.values.iter().map(with).collect()
    }

    fn check(&self) -> Result<(), String> {
        let population =
            if self.workload == WorkloadName::Smallbank { self.customers.unwrap_or(1_000_000) } else { self.accounts };
        let max_connections = self.clients.min(10_000);
        let numbers = [
            ("groups", Some(self.groups), 1, 64),
            ("replicas", Some(self.replicas), 1, 7),
            ("accounts", Some(self.accounts), 2, 1_000_000_000),
            ("preload", Some(self.preload), 0, u64::MAX),
            ("clients", Some(self.clients), 1, 100_000),
            ("connections", self.connections, 1, max_connections),
            ("in-flight", Some(self.in_flight), 1, 1000),
            ("rate", self.rate, 1, 100_000_000),
            ("count", self.count, 1, u64::MAX),
            ("batch", self.batch, 1, BATCH_LIMIT as u64),
            ("amount", self.amount, 1, 1_000_000_000),
            ("across", self.across, 0, 100),
            ("pending", self.pending, 0, 100),
            ("reads", self.reads, 0, 100),
            ("hot", self.hot, 1, population.saturating_sub(1)),
            ("hot-share", self.hot_share, 1, 100),
            ("records", self.records, 3, 10_000_000),
            ("scale", self.scale, 1, 10_000),
            ("customers", self.customers, 2, 10_000_000),
        ];
        for (name, value, min, max) in numbers {
            if let Some(value) = value.filter(|value| !(min..=max).contains(value)) {
                return Err(format!("--{name} must be {min} to {max}, got {value}"));
            }
        }
        if self.duration.is_zero() {
            return Err("--duration must be more than 0".to_owned());
        }
        self.check_workload_options()
    }

    /// Refuses options of other workloads, which would have no effect.
    fn check_workload_options(&self) -> Result<(), String> {
        use WorkloadName::{Cycle, Smallbank, Tpcb, Transfer, Ycsb};
        let own: [(&str, bool, &[WorkloadName]); 13] = [
            ("batch", self.batch.is_some(), &[Transfer]),
            ("amount", self.amount.is_some(), &[Transfer]),
            ("draw", self.draw.is_some(), &[Transfer]),
            ("ids", self.ids.is_some(), &[Transfer]),
            ("across", self.across.is_some(), &[Transfer]),
            ("pending", self.pending.is_some(), &[Transfer]),
            ("reads", self.reads.is_some(), &[Transfer]),
            ("preload", self.preload > 0, &[Transfer]),
            ("hot", self.hot.is_some(), &[Transfer, Smallbank]),
            ("mix", self.mix.is_some(), &[Ycsb]),
            ("records", self.records.is_some(), &[Ycsb, Cycle]),
            ("scale", self.scale.is_some(), &[Tpcb]),
            ("customers", self.customers.is_some(), &[Smallbank]),
        ];
        match own.into_iter().find(|(_, is_set, workloads)| *is_set && !workloads.contains(&self.workload)) {
            None => Ok(()),
            Some((name, _, workloads)) => {
                let names: Vec<&str> = workloads.iter().map(|name| name.as_str()).collect();
                Err(format!("--{name} works with {}, not with {}", names.join(" and "), self.workload.as_str()))
            }
        }
    }
}

fn workload(text: &str) -> Result<WorkloadName, String> {
    let words = WorkloadName::ALL.map(WorkloadName::as_str).join(", ");
    WorkloadName::ALL.into_iter().find(|name| name.as_str() == text).ok_or_else(|| format!("expected one of {words}"))
}

fn word<S: Serializer>(name: &WorkloadName, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(name.as_str())
}

fn seconds<S: Serializer>(duration: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_f64(duration.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    fn options(line: &str) -> Result<Vec<(String, Options)>, String> {
        let words = ["drachma-bench", "run"].into_iter().chain(line.split(' '));
        match Cli::try_parse_from(words).map_err(|error| error.to_string())?.command {
            Command::Run(options) => options.measurements(),
            _ => Err("another command".to_owned()),
        }
    }

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn an_invalid_option_is_refused_and_named_in_the_error() {
        for (line, part) in [
            ("transfer --clients 0", "--clients must be 1 to 100000, got 0"),
            ("transfer --across 101", "--across must be 0 to 100"),
            ("transfer --accounts 10 --hot 10", "--hot must be 1 to 9"),
            ("transfer --batch 8191", "--batch must be 1 to 8190"),
            ("transfer --connections 2", "--connections must be 1 to 1"),
            ("transfer --hot-share 5", "--hot"),
            ("transfer --mix a", "--mix works with ycsb, not with transfer"),
            ("ycsb --batch 5", "--batch works with transfer, not with ycsb"),
            ("transfer --duration 0s", "--duration must be more than 0"),
            ("transfer --duration 5", "a whole number with a unit"),
            ("transfer --count 5 --duration 5s", "cannot be used with"),
            ("transfer --groups 2", "--embedded"),
            ("transfer --sweep clients", "an option and its values"),
            ("transfer --sweep seed=1,2", "unknown option `seed`"),
            ("transfer --sweep clients=1,0", "--sweep clients=0: --clients must be"),
            ("shopping", "expected one of transfer, bank"),
        ] {
            let error = options(line).expect_err(line);
            assert!(error.contains(part), "{line}: {error}");
        }
    }

    #[test]
    fn a_sweep_is_one_measurement_for_each_value() {
        let swept = options("transfer --batch 1 --sweep clients=1,100").expect("it is possible");
        let actual: Vec<(&str, u64, u64)> =
            swept.iter().map(|(name, run)| (name.as_str(), run.clients, run.connections())).collect();
        assert_eq!(actual, [("clients 1", 1, 1), ("clients 100", 100, 16)]);
        assert_eq!(options("transfer").expect("it is possible")[0].1.batch(), 8189);
    }
}
