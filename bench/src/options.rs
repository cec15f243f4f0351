//! The command line, and the checks of its options.

use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};
use drachma_formats::units;
use drachma_protocol::model::BATCH_LIMIT;

use crate::{experiments, payments};

const DEFAULT_ACCOUNTS: u64 = 10_000;
const DEFAULT_TRANSFER_BATCH: u64 = 8189;
/// Requests arrive at random, so a measurement that expects fewer may have none.
const MIN_REQUESTS: f64 = 10.0;

/// A short run that needs no cluster, and suits a debug build.
pub(crate) const FIRST_RUN: &str = "drachma bench run payments --embedded --accounts 1000 --duration 5s";

/// What to type for a first run.
pub(crate) fn example() -> String {
    format!(
        "this measures payments over HTTP on a temporary cluster:\n  {FIRST_RUN}\n\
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
    /// Compare saved results in one report
    Page(PageOptions),
    /// Measure what batching and pipelined accepts each gain, without delay and across a network
    Replication(experiments::replication::ReplicationOptions),
    /// Measure the latency of payments at each node, and failover, in three zones and in three regions
    Networks(experiments::networks::NetworksOptions),
    /// Measure how throughput grows with the groups, with each node limited to a share of a core
    Scale(experiments::scale::ScaleOptions),
    /// Send a numbered series of raw transfers to a running cluster, or repeat a sample of it
    Fill(crate::fill::FillOptions),
    /// Measure how much one user's most expensive requests delay another's transfers
    Costly(experiments::costly::CostlyOptions),
    /// Measure latency during a rolling upgrade of nine nodes, a rollback and a second upgrade
    Upgrade(experiments::upgrade::UpgradeOptions),
    /// Measure the change stream, and the backup, verification and restore of a large cluster
    Stream(experiments::stream::StreamOptions),
    /// Measure the verification of a backup with many small objects in a simulated, distant bucket
    Objects(experiments::objects::ObjectsOptions),
}

/// `drachma-bench page`.
#[derive(Args, Clone, Debug)]
pub(crate) struct PageOptions {
    /// The report to write, as a web page
    pub(crate) page: PathBuf,
    /// Files written by `run --json`
    #[arg(required = true, value_name = "RESULT")]
    pub(crate) results: Vec<PathBuf>,
}

/// `drachma-bench run`.
#[derive(Args, Clone, Debug)]
#[command(
    after_help = "Exit status: 0 done; 1 the audit found an error, the cluster refused a request, or nothing was done; \
                  2 wrong options; 3 some requests got no final response or were never sent, or the audit is \
                  incomplete; 130 interrupted."
)]
pub(crate) struct Options {
    /// What the clients send
    pub(crate) workload: Workload,

    /// Start a temporary cluster on this machine, instead of using a running one
    #[arg(long, help_heading = TEMPORARY)]
    pub(crate) embedded: bool,
    /// Number of groups
    #[arg(long, default_value_t = 1, value_name = "COUNT", requires = "embedded", help_heading = TEMPORARY)]
    pub(crate) groups: u64,
    /// Replicas per group, each on its own node
    #[arg(long, default_value_t = 3, value_name = "COUNT", requires = "embedded", help_heading = TEMPORARY)]
    pub(crate) replicas: u64,
    /// Use TLS, which a cluster for `payments` always does
    #[arg(long, requires = "embedded", help_heading = TEMPORARY)]
    pub(crate) tls: bool,
    /// Keep the nodes' data in this directory, which must be new or empty [default: a temporary one]
    #[arg(long, value_name = "DIR", requires = "embedded", help_heading = TEMPORARY)]
    pub(crate) data: Option<PathBuf>,

    /// The cluster's configuration [default: $DRACHMA_CONFIG, else ./cluster.toml, else the built-in sample]
    #[arg(long, value_name = "FILE", conflicts_with = "embedded", help_heading = RUNNING)]
    pub(crate) config: Option<PathBuf>,
    /// Node addresses, `host:port`, comma-separated [default: $DRACHMA_ENDPOINTS, else from the configuration]
    #[arg(long, value_name = "LIST", value_delimiter = ',', conflicts_with = "embedded", help_heading = RUNNING)]
    pub(crate) endpoints: Vec<String>,
    /// Your key and certificate [default: $DRACHMA_IDENTITY, else owner.pem in the configuration's TLS directory]
    #[arg(long, value_name = "FILE", conflicts_with = "embedded", help_heading = RUNNING)]
    pub(crate) identity: Option<PathBuf>,
    /// payments: URLs of the HTTP API, comma-separated [default: those of all nodes]
    #[arg(long, value_name = "LIST", value_delimiter = ',', conflicts_with = "embedded", help_heading = RUNNING)]
    pub(crate) url: Vec<String>,
    /// payments: file with a token for the HTTP API [default: owner.token in the configuration's TLS directory]
    #[arg(long, value_name = "FILE", conflicts_with = "embedded", help_heading = RUNNING)]
    pub(crate) token_file: Option<PathBuf>,
    /// payments: CA certificates to trust for HTTPS [default: ca.pem in the configuration's TLS directory]
    #[arg(long, value_name = "FILE", conflicts_with = "embedded", help_heading = RUNNING)]
    pub(crate) ca: Option<PathBuf>,

    /// Operations per second, at random times. Latency then includes the wait for a free client [default: as fast as
    /// possible, so that each client sends its next request after a response]
    #[arg(long, value_name = "PER_SECOND", help_heading = LOAD)]
    pub(crate) rate: Option<u64>,
    /// Number of clients [default: 1; for payments, contention or a fixed rate: 64, or 4 with batches]
    #[arg(long, value_name = "COUNT", help_heading = LOAD)]
    pub(crate) clients: Option<u64>,
    /// Connections to each node, shared by the clients; not for payments [default: one per client, at most 16]
    #[arg(long, value_name = "COUNT", help_heading = LOAD)]
    pub(crate) connections: Option<u64>,
    /// Requests in flight per client; not for payments [default: 1]
    #[arg(long, value_name = "COUNT", help_heading = LOAD)]
    pub(crate) in_flight: Option<u64>,
    /// Time to ramp the load up
    #[arg(long, default_value = "1s", value_name = "DURATION", value_parser = units::parse, help_heading = LOAD)]
    pub(crate) ramp_up: Duration,
    /// Unmeasured load after the ramp-up
    #[arg(long, default_value = "5s", value_name = "DURATION", value_parser = units::parse, help_heading = LOAD)]
    pub(crate) warmup: Duration,
    /// Duration of the measurement
    #[arg(long, default_value = "30s", value_name = "DURATION", value_parser = units::parse, help_heading = LOAD)]
    pub(crate) duration: Duration,
    /// End the measurement instead once at least this number of operations has finished
    #[arg(long, value_name = "COUNT", conflicts_with = "duration", help_heading = LOAD)]
    pub(crate) count: Option<u64>,
    /// Timeout of a request, including its retries
    #[arg(long, default_value = "10s", value_name = "DURATION", value_parser = units::parse, help_heading = LOAD)]
    pub(crate) deadline: Duration,
    /// Seed of all random choices, including ids. Use a new one for each run on the same cluster, or its writes are
    /// retries that move nothing [default: a random one, which is printed]
    #[arg(long, help_heading = LOAD)]
    pub(crate) seed: Option<u64>,
    /// Measure once for each value of an option (clients, batch, connections, in-flight, rate, across or reads), such
    /// as `clients=1,10,100,1000`
    #[arg(long, value_name = "OPTION=LIST", help_heading = LOAD)]
    pub(crate) sweep: Option<Sweep>,

    /// payments, transfer: number of accounts; missing ones are created [default: 10000]
    #[arg(long, value_name = "COUNT", help_heading = WORKLOADS)]
    pub(crate) accounts: Option<u64>,
    /// payments, transfer: operations per request [default: 1; for transfer without a rate, 8189]
    #[arg(long, value_name = "COUNT", help_heading = WORKLOADS)]
    pub(crate) batch: Option<u64>,
    /// payments, transfer: distribution of accounts [default: uniform]
    #[arg(long, value_name = "HOW", help_heading = WORKLOADS)]
    pub(crate) draw: Option<AccountDistribution>,
    /// payments, transfer: number of hot accounts; smallbank: of hot customers [default: none]
    #[arg(long, value_name = "COUNT", help_heading = WORKLOADS)]
    pub(crate) hot: Option<u64>,
    /// Percentage of accounts or customers that are chosen among the hot ones [default: 90]
    #[arg(long, value_name = "PERCENT", requires = "hot", help_heading = WORKLOADS)]
    pub(crate) hot_share: Option<u64>,
    /// transfer: number of transfers to store before the measurement [default: 0]
    #[arg(long, value_name = "COUNT", help_heading = WORKLOADS)]
    pub(crate) preload: Option<u64>,
    /// transfer: mean amount, exponentially distributed; with 1, every amount is 1 [default: 10000; on a running
    /// cluster 1]
    #[arg(long, value_name = "MEAN", help_heading = WORKLOADS)]
    pub(crate) amount: Option<u64>,
    /// transfer: kind of ids [default: random]
    #[arg(long, value_name = "HOW", help_heading = WORKLOADS)]
    pub(crate) ids: Option<IdKind>,
    /// transfer: percentage of transfers to another group [default: depends on the accounts]
    #[arg(long, value_name = "PERCENT", help_heading = WORKLOADS)]
    pub(crate) across: Option<u64>,
    /// transfer: percentage of holds, which expire after ten seconds [default: 0]
    #[arg(long, value_name = "PERCENT", help_heading = WORKLOADS)]
    pub(crate) pending: Option<u64>,
    /// transfer: percentage of requests that read an account instead [default: 0]
    #[arg(long, value_name = "PERCENT", help_heading = WORKLOADS)]
    pub(crate) reads: Option<u64>,
    /// ycsb: the mix of operations [default: a]
    #[arg(long, help_heading = WORKLOADS)]
    pub(crate) mix: Option<Mix>,
    /// ycsb: initial number of records [default: 10000]; cycle: number of keys [default: 1000]
    #[arg(long, value_name = "COUNT", help_heading = WORKLOADS)]
    pub(crate) records: Option<u64>,
    /// tpcb: number of branches [default: 10]
    #[arg(long, value_name = "COUNT", help_heading = WORKLOADS)]
    pub(crate) scale: Option<u64>,
    /// smallbank: number of customers [default: 1000000]
    #[arg(long, value_name = "COUNT", help_heading = WORKLOADS)]
    pub(crate) customers: Option<u64>,
    /// contention: what the clients contend for [default: counter]
    #[arg(long, help_heading = WORKLOADS)]
    pub(crate) kind: Option<ContentionKind>,

    /// Write a report with charts to this file, as a web page
    #[arg(long, value_name = "FILE", help_heading = OUTPUT)]
    pub(crate) html: Option<PathBuf>,
    /// Write the results to this file, as JSON
    #[arg(long, value_name = "FILE", help_heading = OUTPUT)]
    pub(crate) json: Option<PathBuf>,
    /// Record all requests and responses in this file, for `drachma sim verify`; not for payments
    #[arg(long, value_name = "FILE", help_heading = OUTPUT)]
    pub(crate) history: Option<PathBuf>,
}

/// The headings of the options in the help.
const TEMPORARY: &str = "A temporary cluster";
const RUNNING: &str = "A running cluster";
const LOAD: &str = "Load";
const WORKLOADS: &str = "Workload options";
const OUTPUT: &str = "Output";

#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
pub(crate) enum Workload {
    /// Payments over HTTP, each with a random idempotency key, a reference and metadata
    Payments,
    /// Raw transfers in the binary protocol
    Transfer,
    /// Jepsen's bank test: transfers between eight accounts, and reads of all of them
    Bank,
    /// Jepsen's ledger test: a deposit, then withdrawals of which only one is covered
    Ledger,
    /// FoundationDB's cycle test, which rewires a ring of keys
    Cycle,
    /// The YCSB mixes, on keys
    Ycsb,
    /// The TPC-B transaction
    Tpcb,
    /// The six transactions of SmallBank
    Smallbank,
    /// Named transactions from all clients on the same accounts or keys
    Contention,
}

/// What the clients of the workload `contention` contend for.
#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
pub(crate) enum ContentionKind {
    /// Payments between the same two accounts, as the baseline
    Plain,
    /// The same payments, with a condition on the payee's balance that always holds
    Condition,
    /// Increments of one key
    Counter,
    /// Increments of the same four keys
    Keys,
    /// Compare-and-swap on a series of keys, with one winner for each
    Swap,
    /// Payments from an account that can afford half of them
    Scarce,
}

impl Workload {
    /// Its name on the command line.
    pub(crate) fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }
}

/// How accounts are drawn.
#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
pub(crate) enum AccountDistribution {
    /// All accounts with the same probability
    Uniform,
    /// Zipfian: of 1,000 accounts, the first is chosen in 12.9 % of cases
    Zipfian,
    /// Scrambled zipfian, as in YCSB: the hottest account is chosen in 3.78 % of cases
    Scrambled,
}

/// How the ids of transfers are made.
#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
pub(crate) enum IdKind {
    /// Random
    Random,
    /// Sequential for each client
    Sequential,
    /// Time-ordered
    Time,
}

/// A mix of YCSB.
#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
pub(crate) enum Mix {
    /// Half reads, half updates
    A,
    /// 95 % reads
    B,
    /// Reads only
    C,
    /// Reads of the latest, 5 % inserts
    D,
    /// Scans, 5 % inserts
    E,
    /// Half reads, half read-modify-write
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

/// The options of one measurement.
pub(crate) struct Plan {
    /// Tells it from the others of its report, such as `clients 10`.
    pub(crate) name: String,
    pub(crate) options: Options,
}

/// An option that only some workloads have.
struct WorkloadOption {
    name: &'static str,
    is_set: bool,
    workloads: &'static [Workload],
}

impl Options {
    /// The options of `drachma-bench run` with these arguments, for an experiment.
    pub(crate) fn parse(arguments: &str) -> Result<Options, clap::Error> {
        #[derive(Parser)]
        struct Run {
            #[command(flatten)]
            options: Options,
        }
        Ok(Run::try_parse_from(["run"].into_iter().chain(arguments.split_whitespace()))?.options)
    }

    pub(crate) fn accounts(&self) -> u64 {
        self.accounts.unwrap_or(DEFAULT_ACCOUNTS)
    }

    /// Operations per request that writes.
    pub(crate) fn batch(&self) -> u64 {
        self.batch.unwrap_or(if self.workload == Workload::Transfer && self.rate.is_none() {
            DEFAULT_TRANSFER_BATCH
        } else {
            1
        })
    }

    /// The mean number of operations in a request. A read is always alone.
    pub(crate) fn operations_per_request(&self) -> f64 {
        let reads = self.reads.unwrap_or(0) as f64 / 100.0;
        reads + (1.0 - reads) * self.batch() as f64
    }

    pub(crate) fn amount(&self) -> u64 {
        self.amount.unwrap_or(if self.embedded { 10_000 } else { 1 })
    }

    pub(crate) fn clients(&self) -> u64 {
        let concurrent = if self.batch() == 1 { 64 } else { 4 };
        let needs_several = matches!(self.workload, Workload::Payments | Workload::Contention) || self.rate.is_some();
        self.clients.unwrap_or(if needs_several { concurrent } else { 1 })
    }

    pub(crate) fn in_flight(&self) -> u64 {
        self.in_flight.unwrap_or(1)
    }

    /// The connections of the binary protocol to each node.
    pub(crate) fn connections(&self) -> u64 {
        self.connections.unwrap_or(self.clients().min(16))
    }

    /// The measurements to make: one, or one for each value of the sweep.
    ///
    /// # Errors
    /// If an option is invalid or would have no effect: which one, and the allowed values.
    pub(crate) fn plans(&self) -> Result<Vec<Plan>, String> {
        let Some(Sweep { option, values }) = &self.sweep else {
            self.check()?;
            return Ok(vec![Plan { name: self.workload.name(), options: self.clone() }]);
        };
        let mut plans = Vec::new();
        for &value in values {
            let mut options = self.clone();
            let swept = match option.as_str() {
                "clients" => &mut options.clients,
                "batch" => &mut options.batch,
                "connections" => &mut options.connections,
                "in-flight" => &mut options.in_flight,
                "rate" => &mut options.rate,
                "across" => &mut options.across,
                "reads" => &mut options.reads,
                other => {
                    let allowed = "clients, batch, connections, in-flight, rate, across, reads";
                    return Err(format!("--sweep: unknown option `{other}`; expected one of {allowed}"));
                }
            };
            if swept.replace(value).is_some() {
                return Err(format!("--sweep sets --{option}; remove one of them"));
            }
            options.check().map_err(|error| format!("--sweep {option}={value}: {error}"))?;
            plans.push(Plan { name: format!("{option} {value}"), options });
        }
        Ok(plans)
    }

    fn check(&self) -> Result<(), String> {
        self.check_workload_options()?;
        self.check_ranges()?;
        self.check_effects()
    }

    fn check_ranges(&self) -> Result<(), String> {
        let population =
            if self.workload == Workload::Smallbank { self.customers.unwrap_or(1_000_000) } else { self.accounts() };
        let (max_batch, max_clients) = match self.workload {
            Workload::Payments => (payments::BATCH_LIMIT, 10_000),
            _ => (BATCH_LIMIT as u64, 100_000),
        };
        let numbers = [
            ("groups", Some(self.groups), 1..=64),
            ("replicas", Some(self.replicas), 1..=7),
            ("accounts", self.accounts, 2..=1_000_000_000),
            ("clients", self.clients, 1..=max_clients),
            ("connections", self.connections, 1..=self.clients().min(10_000)),
            ("in-flight", self.in_flight, 1..=1000.min(1_000_000 / self.clients().max(1))),
            ("rate", self.rate, 1..=100_000_000),
            ("count", self.count, 1..=1_000_000_000_000),
            ("batch", self.batch, 1..=max_batch),
            ("amount", self.amount, 1..=1_000_000_000),
            ("across", self.across, 0..=100),
            ("pending", self.pending, 0..=100),
            ("reads", self.reads, 0..=100),
            ("customers", self.customers, 2..=10_000_000),
            ("hot", self.hot, 1..=population.saturating_sub(1)),
            ("hot-share", self.hot_share, 1..=100),
            ("records", self.records, 3..=10_000_000),
            ("scale", self.scale, 1..=10_000),
        ];
        for (name, value, allowed) in numbers {
            if let Some(value) = value.filter(|value| !allowed.contains(value)) {
                return Err(format!("--{name} must be {} to {}, got {value}", allowed.start(), allowed.end()));
            }
        }
        let year = Duration::from_secs(365 * 24 * 3600);
        let millisecond = Duration::from_millis(1);
        for (name, value, least) in [
            ("ramp-up", self.ramp_up, Duration::ZERO),
            ("warmup", self.warmup, Duration::ZERO),
            ("duration", self.duration, millisecond),
            ("deadline", self.deadline, millisecond),
        ] {
            if !(least..=year).contains(&value) {
                return Err(format!("--{name} must be {}ms to a year, got {}", least.as_millis(), units::show(value)));
            }
        }
        Ok(())
    }

    /// Refuses options of other workloads.
    fn check_workload_options(&self) -> Result<(), String> {
        use Workload::{Bank, Contention, Cycle, Ledger, Payments, Smallbank, Tpcb, Transfer, Ycsb};
        const BINARY: &[Workload] = &[Transfer, Bank, Ledger, Cycle, Ycsb, Tpcb, Smallbank, Contention];
        let option = |name, is_set, workloads| WorkloadOption { name, is_set, workloads };
        let options = [
            option("url", !self.url.is_empty(), &[Payments]),
            option("token-file", self.token_file.is_some(), &[Payments]),
            option("ca", self.ca.is_some(), &[Payments]),
            option("connections", self.connections.is_some(), BINARY),
            option("in-flight", self.in_flight.is_some(), BINARY),
            option("history", self.history.is_some(), BINARY),
            option("accounts", self.accounts.is_some(), &[Payments, Transfer]),
            option("batch", self.batch.is_some(), &[Payments, Transfer]),
            option("draw", self.draw.is_some(), &[Payments, Transfer]),
            option("hot", self.hot.is_some(), &[Payments, Transfer, Smallbank]),
            option("preload", self.preload.is_some(), &[Transfer]),
            option("amount", self.amount.is_some(), &[Transfer]),
            option("ids", self.ids.is_some(), &[Transfer]),
            option("across", self.across.is_some(), &[Transfer]),
            option("pending", self.pending.is_some(), &[Transfer]),
            option("reads", self.reads.is_some(), &[Transfer]),
            option("mix", self.mix.is_some(), &[Ycsb]),
            option("records", self.records.is_some(), &[Ycsb, Cycle]),
            option("scale", self.scale.is_some(), &[Tpcb]),
            option("customers", self.customers.is_some(), &[Smallbank]),
            option("kind", self.kind.is_some(), &[Contention]),
        ];
        for WorkloadOption { name, is_set, workloads } in options {
            if is_set && !workloads.contains(&self.workload) {
                let names: Vec<String> = workloads.iter().map(|workload| workload.name()).collect();
                return Err(format!(
                    "--{name} does not apply to {}, only to {}",
                    self.workload.name(),
                    names.join(", ")
                ));
            }
        }
        Ok(())
    }

    /// Refuses options that another one leaves without effect.
    fn check_effects(&self) -> Result<(), String> {
        // The other values of a sweep over the reads have transfers.
        if self.reads == Some(100) && self.sweep.as_ref().is_none_or(|sweep| sweep.option != "reads") {
            for (name, is_set) in [
                ("batch", self.batch.is_some_and(|batch| batch > 1)),
                ("amount", self.amount.is_some()),
                ("ids", self.ids.is_some()),
                ("across", self.across.is_some()),
                ("pending", self.pending.is_some()),
            ] {
                if is_set {
                    return Err(format!("--{name} has no effect with --reads 100, which sends no transfers"));
                }
            }
        }
        if let Some(rate) = self.rate.filter(|_| self.count.is_none()) {
            let requests = rate as f64 * self.duration.as_secs_f64() / self.operations_per_request();
            if requests < MIN_REQUESTS && self.batch() > 1 {
                let batch = self.batch();
                return Err(format!(
                    "--rate {rate} with batches of {batch} gives too few requests to measure; lower --batch, or raise \
                     --rate or --duration"
                ));
            }
        }
        if self.hot_share == Some(100) && self.draw.is_some() {
            return Err("--draw has no effect with --hot-share 100, which chooses only hot accounts".to_owned());
        }
        if self.hot_share == Some(100) && self.hot == Some(1) && self.reads != Some(100) {
            return Err("--hot-share 100 needs --hot 2 or more, because a transfer has two accounts".to_owned());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    fn plans(line: &str) -> Result<Vec<Plan>, String> {
        Options::parse(line).map_err(|error| error.to_string())?.plans()
    }

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[track_caller]
    fn assert_refused(line: &str, part: &str) {
        let error = plans(line).err().expect(line);
        assert!(error.contains(part), "{line}: {error}");
    }

    #[test]
    fn an_invalid_option_is_refused_and_named_in_the_error() {
        assert_refused("transfer --clients 0", "--clients must be 1 to 100000, got 0");
        assert_refused("transfer --across 101", "--across must be 0 to 100");
        assert_refused("transfer --accounts 10 --hot 10", "--hot must be 1 to 9");
        assert_refused("transfer --batch 8191", "--batch must be 1 to 8190");
        assert_refused("payments --batch 1001", "--batch must be 1 to 1000");
        assert_refused("transfer --connections 2", "--connections must be 1 to 1");
        assert_refused("transfer --duration 0s", "--duration must be 1ms to a year");
        assert_refused("transfer --deadline 0s", "--deadline must be 1ms to a year");
        assert_refused("transfer --duration 5", "a whole number with a unit");
        assert_refused("transfer --rate 100 --batch 5000", "with batches of 5000 gives too few requests");
        assert_refused("transfer --sweep clients", "an option and its values");
        assert_refused("transfer --sweep seed=1,2", "unknown option `seed`");
        assert_refused("transfer --sweep clients=1,0", "--sweep clients=0: --clients must be");
        assert_refused("shopping", "payments, transfer, bank");
    }

    #[test]
    fn an_option_that_would_have_no_effect_is_refused() {
        assert_refused("transfer --mix a", "--mix does not apply to transfer, only to ycsb");
        assert_refused("ycsb --batch 5", "--batch does not apply to ycsb, only to payments, transfer");
        assert_refused("bank --accounts 50", "--accounts does not apply to bank");
        assert_refused("payments --in-flight 2", "--in-flight does not apply to payments");
        assert_refused("payments --sweep across=0,100", "--across does not apply to payments");
        assert_refused("transfer --url http://a", "--url does not apply to transfer");
        assert_refused("transfer --hot-share 5", "--hot");
        assert_refused("transfer --groups 2", "--embedded");
        assert_refused("transfer --embedded --endpoints a:1", "cannot be used with");
        assert_refused("transfer --embedded --identity a.pem", "cannot be used with");
        assert_refused("transfer --count 5 --duration 5s", "cannot be used with");
        assert_refused("transfer --clients 5 --sweep clients=1,2", "--sweep sets --clients");
        assert_refused("transfer --reads 100 --pending 5", "--pending has no effect with --reads 100");
        assert_refused("transfer --hot 5 --hot-share 100 --draw zipfian", "--draw has no effect");
    }

    #[test]
    fn a_sweep_is_one_measurement_for_each_value() {
        let swept = plans("transfer --batch 1 --sweep clients=1,100").expect("it is possible");
        let actual: Vec<(&str, u64, u64)> =
            swept.iter().map(|plan| (plan.name.as_str(), plan.options.clients(), plan.options.connections())).collect();
        assert_eq!(actual, [("clients 1", 1, 1), ("clients 100", 100, 16)]);
    }

    #[test]
    fn a_rate_counts_a_read_as_one_operation_however_large_the_batches_are() {
        let options = Options::parse("transfer --batch 99 --reads 50").expect("it is possible");
        assert_eq!(options.operations_per_request(), 50.0);
    }
}
