//! `drachma node`: runs one node in the foreground.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use clap::Args;
use drachma_client::{Identity, Options};
use drachma_config::address::{address, bindable, listen, on_this_machine};
use drachma_config::{NodeConfig, OwnAddresses, Settings, StorageConfig, Timers};
use drachma_http::{Access, ServiceConfig};
use drachma_node::logging;
use drachma_node::node::{self, HttpApiFactory, NodeError};
use drachma_node::signals::ShutdownSignal;
use drachma_node::storage::{self, StorageError};
use drachma_protocol::ids::NodeId;
use drachma_tls::Certificate;
use drachma_tls::files::{self, Protection};
use rustix::process::{Pid, Signal, getppid, set_parent_process_death_signal};

use super::join::{JoiningNode, start_failure, wait_for_name};
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::globals::Globals;
use crate::cli::logging::start_logging;
use crate::cli::{block_on, data_dir, output, settings_without_warnings};
use crate::local::data;

/// The end of the help text, which `drachma node` also prints if it has no arguments.
pub(crate) const FIRST_START: &str = "\
`drachma up` starts all nodes of ./cluster.toml. To start a new cluster by hand instead, run:
  drachma access cert create
  drachma node --id n1
  drachma cluster init
Repeat the second command for every other node, each in its own terminal. It is the same after a restart, on an empty \
disk and for a new node: a node without data asks its peers, or those of --endpoints, and joins their cluster. \
For HTTP, start a node with --http, and get a token from `drachma access token create owner`.";

/// `drachma node`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ServeArgs {
    /// The node's id, such as n1
    #[arg(long)]
    pub id: NodeId,
    /// Address to advertise to nodes and clients; may change between starts [default: the previous one, initially the
    /// configured one]
    #[arg(long, value_name = "HOST:PORT", value_parser = address)]
    pub address: Option<String>,
    /// The address to listen on, such as 0.0.0.0 in a container [default: `listen` in the configuration, else its
    /// address]
    #[arg(long, value_name = "IP[:PORT]", value_parser = listen)]
    pub listen: Option<(IpAddr, Option<u16>)>,
    /// The node's failure domain, such as a rack [default: from the configuration or its join file, else the previous
    /// one]
    #[arg(long, value_name = "NAME", value_parser = drachma_config::zone)]
    pub zone: Option<String>,
    /// The address for metrics and health checks [default: from the configuration]
    #[arg(long, value_name = "HOST:PORT", value_parser = bindable)]
    pub metrics: Option<String>,
    /// The address for the HTTP API and the console [default: from the configuration]
    #[arg(long, value_name = "HOST:PORT", value_parser = bindable)]
    pub http: Option<String>,
    /// Process id of the parent; the node ends with it
    #[arg(long, hide = true, value_name = "PROCESS")]
    pub die_with_parent: Option<u32>,
}

/// Runs a node until it is asked to stop (SIGTERM, Ctrl-C). Without data, it first waits for a cluster.
///
/// # Errors
/// Exit status 2 if it cannot start or is removed from its cluster, 3 if the cluster stops responding while it joins.
pub(crate) fn serve(args: ServeArgs, globals: &Globals) -> Outcome {
    if cfg!(feature = "planted") {
        return Err(Failure::usage(
            "this build contains planted bugs for tests and runs no nodes; build it without the feature `planted`",
        ));
    }
    let stop = ShutdownSignal::on_signals(Exit::Done.status().into())?;
    logging::start()?;
    if let Some(parent) = args.die_with_parent {
        die_with(parent)?;
    }

    // Get a data directory. A node without one waits here until it has found its cluster.
    let id = args.id;
    let own = OwnAddresses { address: args.address, listen: args.listen, metrics: args.metrics, http: args.http };
    let globals = &Globals { identity: identity(globals), ..globals.clone() };
    let configured = settings_without_warnings(globals)?.with_node_identity(globals.identity.clone());
    let root = data_dir(globals, &configured);
    let joiner = JoiningNode { node: id, settings: &configured, root: &root, own: &own, globals };
    // A node without a configuration finds its settings for logging in its data directory.
    if joiner.is_configured() {
        start_logging(configured.log())?;
    }
    block_on(Box::pin(joiner.ensure_data_directory()))?;

    // Combine the configuration, the stored cluster map and the command line.
    let settings = settings_of(id, configured.clone(), &root)?.with_node_identity(globals.identity.clone());
    let settings = settings.of_node(id, &own)?;
    let directory = data::directory(&root, id);
    let Some(config) = settings.node_config(id, directory.clone()) else {
        return Err(match settings.cluster_map().node(id) {
            Some(_) => Failure::usage(NodeError::Removed(id)),
            None => Failure::usage(StorageError::NotJoined { path: directory, node: id }),
        });
    };
    let zone = args.zone.or(config.zone.clone()).or(joiner.zone_in_file()?);
    let storage = StorageConfig { supported_format: crate::cli::version::supported_format(), ..config.storage };
    let local_node_count = std::env::var(crate::local::NODES_VARIABLE).ok().and_then(|nodes| nodes.parse().ok());
    let memory = config.memory.on_this_machine(local_node_count.unwrap_or(1));
    // The nodes of a local cluster start together, so one that is missing was stopped on purpose.
    let start_wait = config.timers.start_wait.or(local_node_count.map(|_| drachma_protocol::time::Span(0)));
    let timers = Timers { start_wait, ..config.timers };
    let config = NodeConfig { seeds: joiner.given_seeds(), timers, zone, storage, memory, ..config };

    if !joiner.is_configured() {
        start_logging(settings.log())?;
    }
    if crate::cli::version::is_debug_build() {
        tracing::info!("this is a debug build; for production, use a package or `cargo build --release`");
    }
    let unused = settings.unused_http(config.http.is_some());
    for warning in configured.warnings().iter().chain(settings.warnings()).chain(&unused).collect::<BTreeSet<_>>() {
        tracing::warn!("{}: {warning}", settings.origin());
    }

    wait_for_name(&config.listen, globals.timeout)?;
    // On its own thread, because standard output may be as stuck as standard error.
    let ready = move |address| {
        std::thread::spawn(move || {
            logging::flush();
            if let Err(error) = output::line(format!("ready {id} {address}")) {
                tracing::warn!(%error, "standard output is closed: cannot report that this node is ready");
            }
        });
    };
    node::run(&config, &stop, api(&config), ready).map_err(|error| start_failure(&error))?;
    Ok(Exit::Done)
}

/// The HTTP API, which enters the cluster through its own node.
fn api(config: &NodeConfig) -> HttpApiFactory {
    let options = Options {
        cluster: Some(config.cluster),
        identity: config.tls.as_ref().map_or(Identity::None, |tls| Identity::File(tls.identity.clone())),
        ..Options::from(on_this_machine(&config.listen))
    };
    let is_loopback = config.http.as_ref().is_some_and(|http| http.is_local);
    let memory = usize::try_from(config.memory.buffers()).unwrap_or(usize::MAX);
    Box::new(move |tokens, outage, stopping| {
        drachma_http::service(ServiceConfig {
            options,
            access: Access::Tokens(tokens),
            is_loopback,
            is_cut_off: outage.is_cut_off,
            is_isolated: outage.is_isolated,
            stopping,
            memory,
        })
    })
}

/// The identity file that the node was given. A user's file in `DRACHMA_IDENTITY` is meant for the other commands of
/// that shell.
fn identity(globals: &Globals) -> Option<PathBuf> {
    let is_inherited = |file: &Path| std::env::var_os("DRACHMA_IDENTITY").is_some_and(|variable| variable == file);
    let is_of_user = |file: &Path| {
        let all = files::read(file, Protection::None).ok().and_then(|text| Certificate::all_in(&text).ok());
        all.is_some_and(|all| !all[0].names.iter().any(|name| name.starts_with("node.")))
    };
    globals.identity.clone().filter(|file| !(is_inherited(file) && is_of_user(file)))
}

/// The settings of a node that has a data directory.
fn settings_of(node: NodeId, mut settings: Settings, root: &Path) -> Result<Settings, Failure> {
    let directory = data::directory(root, node);
    let adopted = storage::settings_file(&directory);
    if settings.is_sample() && adopted.exists() {
        settings = Settings::load(Some(&adopted))?.without_addresses();
    }
    Ok(data::settings_from_node(&settings, root, node)?)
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
