//! `drachma node`: runs one node in the foreground.

use std::io::IsTerminal;
use std::time::Duration;

use clap::Args;
use drachma_actors::node::{self, NodeError};
use drachma_client::{ClientError, Identity};
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall};
use rustix::process::{Pid, Signal, getppid, set_parent_process_death_signal};
use tracing_subscriber::EnvFilter;

use super::{block_on, connect, data_dir, settings};
use crate::cli::Globals;
use crate::exit::{Exit, Failure, Outcome};
use crate::local::{data, tls};
use crate::output;
use crate::settings::{LogSettings, Settings};

/// `drachma node`.
#[derive(Args, Clone, Copy, Debug)]
pub struct NodeArgs {
    /// The node's name in the configuration, such as n1
    #[arg(long)]
    pub id: NodeId,
    /// Only format its data directory; do this once per node when you create a cluster
    #[arg(long)]
    pub format: bool,
    /// Process id of the parent; the node ends with it
    #[arg(long, hide = true, value_name = "PROCESS")]
    pub die_with_parent: Option<u32>,
}

/// How long a node that is formatted looks for the others.
const OTHERS: Duration = Duration::from_secs(1);

/// Runs a node until it is asked to stop (SIGTERM, Ctrl-C), or formats its directory.
///
/// # Errors
/// Exit status 2 if it cannot start.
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
    let missing =
        |settings: &Settings| Failure::usage(format!("there is no node {} in {}", args.id, settings.origin()));
    if settings.node_address(args.id).is_none() {
        return Err(missing(&settings));
    }
    if args.format {
        let own = tls::directory(&settings, &root).identity(args.id);
        let identity = tls::identity(&settings, globals.identity.as_deref(), own);
        let settings = block_on(joined_by_others(settings, args.id, identity))?;
        data::format(&settings, &root, args.id)?;
        return Ok(Exit::Done);
    }
    let settings = data::joined(&settings, &root, args.id)?;
    let directory = data::directory(&root, args.id);
    let Some(config) = settings.node_config(args.id, directory) else { return Err(missing(&settings)) };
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

/// The settings for the cluster that the other nodes already form: then this node's disk was replaced, or it is a late
/// one. If none responds, the cluster is new.
async fn joined_by_others(settings: Settings, node: NodeId, identity: Identity) -> Result<Settings, Failure> {
    let others = settings.nodes().iter().filter(|other| other.id != node);
    let endpoints: Vec<String> = others.map(|other| other.address.clone()).collect();
    let client = match connect(&settings, endpoints, identity, Some(OTHERS)).await {
        Ok(client) => client,
        Err(ClientError::Unreachable(_)) => return Ok(settings),
        Err(error) => return Err(Failure::usage(error)),
    };
    let asked = client.map().nodes.iter().map(|other| (other.node, GroupId::NONE, founding())).collect();
    let answers = client.operators(asked, OTHERS).await;
    let Some(founding) = answers.into_iter().find_map(|answer| match answer {
        Ok(OperatorAnswer::Founding(founding)) => Some(founding.configuration),
        _ => None,
    }) else {
        return Err(Failure::unavailable("no node of the cluster says how it was founded; try again"));
    };
    let joined = settings.joined(client.cluster(), &founding, "the running cluster")?;
    if joined.node_address(node).is_none() {
        return Err(Failure::usage(format!("{node} is not a node of the running cluster")));
    }
    Ok(joined)
}

fn founding() -> OperatorCall {
    OperatorCall::Founding(NoArguments {})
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
