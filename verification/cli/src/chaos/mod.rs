//! `drachma chaos`: runs a fault script on real processes, or on a simulated cluster.
//!
//! [`read`] parses the script. For both kinds of cluster, the director in `drachma_sim` decides which fault to inject
//! when.
//!
//! [`real`] runs a script on processes: [`nodes`] and [`topology`] carry out the director's actions, while the clients
//! of [`load`] run a workload and those of [`shop`], [`controls`] and [`locks`] use HTTP. Afterwards
//! [`post_run_checks`] moves shards, restores a backup and recovers the cluster. [`simulated`] runs a script in the
//! simulator.
//!
//! Both produce [`measurements`] and a [`report`], which [`page`] renders as HTML.

mod audit;
mod commands;
mod controls;
mod effects;
mod interrupt;
mod leaders;
mod linearizability;
mod load;
mod locks;
mod measurements;
mod nodes;
mod page;
mod post_run_checks;
mod read;
mod real;
mod report;
mod shop;
mod simulated;
mod topology;
mod trace;

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use drachma_config::Settings;
use drachma_formats::text_file;
use drachma_formats::units;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::placement::cluster::GroupFact;
use drachma_sim::script::{FOREVER, Script, Verb, Workload};
use drachma_workload::spec::WorkloadSpec;

use crate::trace_file;
use drachma::cli::exit::{Failure, Outcome};
use drachma::cli::globals::Globals;
use drachma::cli::output::{self, Format};
use report::Report;

/// The default cluster of a script: three groups of three replicas, where every account exists.
const CLUSTER: &str = include_str!("cluster.toml");

/// Extra settings for scripts that use `rot`: history files appear within seconds, and the scrubber finds each flipped
/// bit before the next one.
const BIT_ROT_SETTINGS: &str = "scrub_every = \"10s\"\n[chaos]\nallowed = true\nsmall_tables = true\n";

/// `drachma chaos`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum ChaosCommand {
    /// Run a fault-injection script
    Run(ChaosArgs),
}

/// `drachma chaos run`.
#[derive(Args, Clone, Debug)]
#[command(
    after_help = "Starts a throwaway cluster on this machine, with free ports and temporary data directories. It has 9 \
                  nodes in 3 groups and 3 zones, unless you pass --config. Ctrl-C stops the run and reports what it has \
                  measured.\nExit status: 0 all checks passed; 1 a check failed; 2 invalid script or options; 3 \
                  undecided; 130 interrupted."
)]
pub(crate) struct ChaosArgs {
    /// The fault script, in TOML
    pub file: PathBuf,
    /// Run on a simulated cluster instead of real processes
    #[arg(long)]
    pub sim: bool,
    /// Seed for all random choices [default: random; the report shows it]
    #[arg(long, value_name = "SEED")]
    pub seed: Option<u64>,
    /// Duration of load and faults, such as `10m` [default: from the script]
    #[arg(long = "for", value_name = "DURATION", value_parser = units::parse)]
    pub length: Option<Duration>,
    /// Write an HTML report with charts to this file
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
    /// Write the trace to this file: as a web page if its name ends in `.html`, otherwise as text [default: with
    /// `--sim --html NAME.html`, `NAME.trace.html`]
    #[arg(long, value_name = "FILE", requires = "sim")]
    pub trace: Option<PathBuf>,
    #[arg(long, value_name = "SIZE", requires = "sim", value_parser = trace_file::parse_size)]
    #[arg(help = trace_file::LIMIT_HELP)]
    pub trace_limit: Option<usize>,
    /// Record all requests and responses in this file, for `drachma sim verify`
    #[arg(long, value_name = "FILE", conflicts_with = "sim")]
    pub history: Option<PathBuf>,
    /// Enable TLS, and add clients that race payments, holds, refunds, cancels, freezes and closings over HTTP
    #[arg(long, conflicts_with = "sim")]
    pub http: bool,
}

/// A script with its options.
struct ChaosPlan {
    file: String,
    /// The command-line options that override the script, needed to repeat the run.
    overrides: String,
    script: Script,
    settings: Settings,
    seed: u64,
    history: Option<PathBuf>,
    http: bool,
}

impl ChaosPlan {
    /// The cluster's initial nodes and groups.
    fn cluster(&self) -> ClusterMap {
        self.settings.cluster_map().clone()
    }

    /// Whether the nodes serve HTTP, for which they also need TLS.
    fn serves_http(&self) -> bool {
        self.http || self.script.locks
    }

    fn groups(&self) -> Vec<(GroupId, Vec<NodeId>)> {
        self.settings.groups().iter().map(|group| (group.id, group.nodes.clone())).collect()
    }
}

/// What to type for a first run. Outside the repository, that includes the script.
pub(crate) fn example() -> String {
    const PATH: &str = "examples/faults/kill-leader.toml";
    const SCRIPT: &str = include_str!("../../../../examples/faults/kill-leader.toml");
    let commands = if Path::new(PATH).exists() {
        format!("  drachma chaos run {PATH}")
    } else {
        format!("cat > kill-leader.toml <<'END'\n{SCRIPT}END\ndrachma chaos run kill-leader.toml")
    };
    format!(
        "name a fault script. This one starts a temporary cluster, and kills a leader under load:\n{commands}\n\
         docs/internals/testing.md#inject-faults explains how to write your own."
    )
}

/// Runs a fault script.
///
/// # Errors
/// If the script or the configuration is invalid, or the cluster does not start.
pub(crate) fn run(args: &ChaosArgs, globals: &Globals) -> Outcome {
    refuse_other_clusters(globals)?;
    let built_in = |more: &str| Settings::parse(&format!("{CLUSTER}{more}"), "the built-in cluster for chaos scripts");
    let mut settings = match &globals.config {
        Some(config) => Settings::load(Some(config))?,
        None => built_in("")?,
    };
    let file = args.file.display().to_string();
    let text = text_file::read(&args.file).map_err(|error| {
        let failure = Failure::usage(error);
        if args.file.is_file() { failure } else { failure.hint(example()) }
    })?;
    let mut script = read::read(&text, &file, &settings)?;
    if globals.config.is_none() && !args.sim && script.verbs().any(|verb| verb == Verb::Rot) {
        settings = built_in(BIT_ROT_SETTINGS)?;
    }
    if let Some(length) = args.length {
        script.length = u64::try_from(length.as_micros()).unwrap_or(FOREVER);
    }

    check_workload(script.workload, &settings).map_err(|why| Failure::usage(format!("{file}: {why}")))?;
    if !args.sim
        && let Some(why) = &script.simulator_only
    {
        return Err(Failure::usage(format!("{file} runs only in the simulator ({why}); add --sim")));
    }
    let is_special = |group: &GroupFact| !group.witnesses.is_empty() || !group.read_only.is_empty();
    if args.sim && settings.initial_map().groups.iter().any(is_special) {
        return Err(Failure::usage("a simulated script cannot have witnesses or read-only members")
            .hint("remove them from the configuration, or leave out --sim"));
    }

    let seed = args.seed.map_or_else(drachma::id::random_seed, Ok)?;
    let length = args.length.map_or_else(String::new, |length| format!(" --for {}", units::show(length)));
    let config = globals.config.as_ref().map_or_else(String::new, |path| format!(" --config {}", path.display()));
    let overrides = length + &config + if args.http { " --http" } else { "" };
    let plan = ChaosPlan { file, overrides, script, settings, seed, history: args.history.clone(), http: args.http };

    output::check_all_writable(args.html.iter().chain(&args.history))?;
    let trace_file = trace::file(args)?;
    for output in args.html.iter().chain(&args.history).chain(trace_file.as_ref().map(|file| &file.path)) {
        refuse_to_overwrite(&args.file, "script", output)?;
        if let Some(config) = &globals.config {
            refuse_to_overwrite(config, "configuration", output)?;
        }
    }
    interrupt::listen()?;
    if let Some(file) = trace_file {
        let (mut report, run) = simulated::run_traced(&plan, file.retention());
        report.trace = trace::url(&file, args.html.as_deref());
        // Neither output is lost because the other cannot be written.
        let published = publish(&report, args, globals);
        trace::write(&file, &report, run)?;
        return published;
    }
    let report = if args.sim { simulated::run(&plan) } else { real::run(&plan)? };
    publish(&report, args, globals)
}

/// Checks that the cluster has the accounts that a workload needs, or can create them.
fn check_workload(workload: Workload, settings: &Settings) -> Result<(), String> {
    let name = workload.as_str();
    let accounts = settings.accounts();
    if workload == Workload::Transfer && accounts < 2 {
        return Err(format!(
            "workload `{name}` needs at least 2 accounts, but the configuration has {accounts}; add a [data_set] with \
             `accounts = 60` and `initial_balance = 1000`, or use the workload `bank`"
        ));
    }
    if WorkloadSpec::new(workload, accounts).has_unplaced_accounts(&settings.shard_map()) {
        return Err(format!(
            "workload `{name}` creates its own accounts, which placement by ranges does not allow; use a cluster with \
             `mode = \"hash\"`, or the workload `transfer`"
        ));
    }
    Ok(())
}

/// Refuses an output that is the same file as an input, also through a link.
fn refuse_to_overwrite(input: &Path, kind: &str, output: &Path) -> Result<(), Failure> {
    // A terminal can be both input and output.
    let identity =
        |path: &Path| path.metadata().ok().filter(|file| file.is_file()).map(|file| (file.dev(), file.ino()));
    if identity(input).is_some_and(|input| identity(output) == Some(input)) {
        let message = format!("writing {} would overwrite the {kind}", output.display());
        return Err(Failure::usage(message).hint("name another file for the output"));
    }
    Ok(())
}

/// Refuses the global options that point to a running cluster, which a script never touches.
fn refuse_other_clusters(globals: &Globals) -> Result<(), Failure> {
    // A variable is meant for other commands, too.
    let is_typed = |variable| std::env::var_os(variable).is_none();
    for (option, is_set) in [
        ("--endpoints", !globals.endpoints.is_empty() && is_typed("DRACHMA_ENDPOINTS")),
        ("--identity", globals.identity.is_some() && is_typed("DRACHMA_IDENTITY")),
        ("--data", globals.data.is_some()),
        ("--timeout", globals.timeout.is_some()),
    ] {
        if is_set {
            return Err(Failure::usage(format!(
                "{option} does not apply, because a script runs on a cluster of its own"
            )));
        }
    }
    Ok(())
}

fn publish(report: &Report, args: &ChaosArgs, globals: &Globals) -> Outcome {
    // Neither output is lost because the other cannot be written.
    let printed = print(report, globals.output);
    if let Some(path) = &args.html {
        output::write_report(path, &page::render(report))?;
    }
    printed?;
    Ok(report.exit())
}

fn print(report: &Report, format: Format) -> std::io::Result<()> {
    match format {
        Format::Json => output::line(report.to_json()),
        Format::Table => output::line(report),
    }
}

#[cfg(test)]
mod tests;
