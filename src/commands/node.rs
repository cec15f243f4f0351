//! `drachma node`: runs one node in the foreground.

use std::io::IsTerminal;
use std::path::Path;

use clap::Args;
use drachma_actors::node::{self, NodeError};
use drachma_actors::storage::{self, StorageError};
use drachma_protocol::ids::NodeId;
use rustix::process::{Pid, Signal, getppid, set_parent_process_death_signal};
use tracing_subscriber::EnvFilter;

use super::join::{Applicant, missing};
use super::{block_on, data_dir, settings};
use crate::cli::Globals;
use crate::exit::{Exit, Failure, Outcome};
use crate::local::data;
use crate::output;
use crate::settings::{LogSettings, Settings, address};

/// `drachma node`.
#[derive(Args, Clone, Debug)]
pub struct NodeArgs {
    /// The node's id, such as n1
    #[arg(long)]
    pub id: NodeId,
    /// Only format its data directory; do this once per node when you create a cluster. After replacing its disk, add --join
    #[arg(long)]
    pub format: bool,
    /// Join the running cluster of these nodes, comma-separated, unless it has joined before [default: those in its identity file or configuration]
    #[arg(long, value_name = "HOST:PORT", num_args = 0..=1, value_delimiter = ',', value_parser = address)]
    pub join: Option<Vec<String>>,
    /// The address at which nodes and clients reach it [default: that of the configuration, else the last one]
    #[arg(long, value_name = "HOST:PORT", value_parser = address)]
    pub address: Option<String>,
    /// Process id of the parent; the node ends with it
    #[arg(long, hide = true, value_name = "PROCESS")]
    pub die_with_parent: Option<u32>,
}

/// Runs a node until it is asked to stop (SIGTERM, Ctrl-C), or formats its directory.
///
/// # Errors
/// Exit status 2 if it cannot start or is removed from its cluster, 3 if the cluster that it joins does not respond.
pub fn node(args: NodeArgs, globals: &Globals) -> Outcome {
    if cfg!(feature = "planted") {
        return Err(Failure::usage(
            "this build contains planted bugs for tests and runs no nodes; build it without the feature `planted`",
        ));
    }
    if let Some(parent) = args.die_with_parent {
        die_with(parent)?;
    }
    let settings = settings(globals)?;
    let root = data_dir(globals, &settings);
    let (seeds, address) = (args.join.as_deref(), args.address.as_deref());
    let applicant = Applicant { node: args.id, settings, root: &root, seeds, address, globals };
    if args.format {
        block_on(applicant.format())?;
        return Ok(Exit::Done);
    }
    if seeds.is_some() {
        block_on(applicant.join())?;
    }
    let settings = settings_of(args.id, applicant.settings, &root, address)?;
    let directory = data::directory(&root, args.id);
    let Some(config) = settings.node_config(args.id, directory.clone()) else {
        return Err(match settings.cluster_map().node(args.id) {
            Some(_) => Failure::usage(NodeError::Removed(args.id)),
            None => Failure::usage(StorageError::NotJoined { path: directory, node: args.id }),
        });
    };
    start_logging(settings.log())?;
    for warning in settings.warnings() {
        tracing::warn!("{}: {warning}", settings.origin());
    }
    let id = args.id;
    let ready = move |address| {
        if let Err(error) = output::line(format!("ready {id} {address}")) {
            tracing::warn!(%error, "standard output is closed: cannot report that this node is ready");
        }
    };
    node::run(&config, ready).map_err(|error| failure(&error))?;
    Ok(Exit::Done)
}

/// The settings of a node that has a data directory.
fn settings_of(node: NodeId, mut settings: Settings, root: &Path, address: Option<&str>) -> Result<Settings, Failure> {
    let directory = data::directory(root, node);
    let adopted = storage::settings_file(&directory);
    if settings.is_sample() && adopted.exists() {
        settings = Settings::load(Some(&adopted))?.without_addresses();
    } else if settings.node_address(node).is_none() && data::is_empty(&directory)? {
        return Err(missing(node, settings.origin()));
    }
    let settings = data::joined(&settings, root, node)?;
    // An address from the map is checked like one in the configuration.
    let unlisted = settings.node_address(node).filter(|_| settings.listed_address(node).is_none());
    match address.or(unlisted).map(str::to_owned) {
        Some(address) => Ok(settings.with_address(node, address)?),
        None => Ok(settings),
    }
}

fn failure(error: &NodeError) -> Failure {
    match error {
        NodeError::Listen { error: cause, .. } if cause.kind() == std::io::ErrorKind::AddrInUse => {
            Failure::usage(format!(
                "{error}: is the node already running? `drachma down` stops it; `base_port` and `address` in the \
                 configuration choose other ports"
            ))
        }
        NodeError::Metrics { error: cause, .. } if cause.kind() == std::io::ErrorKind::AddrInUse => {
            Failure::usage(format!(
                "{error}: another program uses that port; choose another with `[metrics] address` (n1 gets that port, \
                 n2 the next one, and so on)"
            ))
        }
        NodeError::Tls(error) => Failure::from(error.clone())
            .hint("a node needs its own identity file and access.toml; `drachma cert create` creates them"),
        _ => Failure::usage(error),
    }
}

/// Makes the system end this process with its parent, in whatever way the parent ends.
fn die_with(parent: u32) -> Result<(), Failure> {
    set_parent_process_death_signal(Some(Signal::KILL)).map_err(std::io::Error::from)?;
    // The parent may have ended before the call.
    let expected = i32::try_from(parent).ok().and_then(Pid::from_raw);
    if getppid() != expected {
        return Err(Failure::unavailable("the process that started this node has ended"));
    }
    Ok(())
}

fn start_logging(log: &LogSettings) -> Result<(), Failure> {
    let filter = EnvFilter::try_new(&log.level).map_err(Failure::usage)?;
    let ansi = std::io::stderr().is_terminal();
    let builder = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).with_ansi(ansi);
    // A log that cannot be written, perhaps because the disk is full, is no reason to stop. By default the subscriber
    // reports that on standard error, and panics if that fails, too.
    let builder = builder.log_internal_errors(false);
    let started = if log.json { builder.json().try_init() } else { builder.try_init() };
    started.map_err(Failure::usage)
}
