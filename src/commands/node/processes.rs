//! `drachma node stop`, `drachma node fail` and `drachma node start`: individual nodes of a cluster on this machine.

use std::time::{Duration, Instant};

use drachma_admin::health::Health;
use drachma_protocol::ids::NodeId;

use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::globals::Globals;
use crate::cli::output::{self, Cell};
use crate::cli::target::TargetArgs;
use crate::cli::{Context, block_on, current_settings, data_dir, rights, settings, startup, target};
use crate::local::{DirectoryLock, LocalCluster, LocalError, data};

/// The longest time for a node to recover its log and serve requests.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest time for its replicas to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// How long `node stop` waits for an election, or for other voters to catch up, and how often it looks.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

const HEADERS: [&str; 2] = ["node", "state"];

/// `drachma node stop`.
#[derive(clap::Args, Debug)]
pub(crate) struct StopArgs {
    #[command(flatten)]
    pub(crate) nodes: TargetArgs,
    /// Stop them even if a group loses its majority
    #[arg(long)]
    allow_downtime: bool,
}

fn attach(args: &TargetArgs, globals: &Globals) -> Result<LocalCluster, Failure> {
    let settings = settings(globals)?;
    let data = data_dir(globals, &settings);
    // A wrong target is reported even if no cluster runs.
    target::nodes(&args.target, &current_settings(globals, &settings)).map_err(Failure::usage)?;
    Ok(LocalCluster::attach(settings, data)?.with_identity(globals.identity.clone()))
}

fn select(cluster: &LocalCluster, args: &TargetArgs) -> Result<Vec<NodeId>, Failure> {
    let nodes = match args.target.as_str() {
        "all" => cluster.local_nodes(),
        target => target::nodes(target, cluster.settings()).map_err(Failure::usage)?,
    };
    if let Some(node) = nodes.iter().find(|node| data::is_remote(cluster.settings(), cluster.data(), **node)) {
        let failure = Failure::usage(format!("{node} has joined on another machine, or in another directory"));
        return Err(failure.hint("start and stop it there"));
    }
    Ok(nodes)
}

/// Shuts nodes down gracefully, which hands over their leaderships, and waits for their processes to end. Nodes that
/// do not stop are killed.
///
/// # Errors
/// Exit status 1 if a group would lose its majority or a node was started by hand, 3 if the cluster was not started by `up`.
pub(crate) fn stop(args: &StopArgs, globals: &Globals) -> Outcome {
    // Without the lock, two concurrent commands could each rely on the node that the other is stopping.
    let _lock = DirectoryLock::wait(&data_dir(globals, &settings(globals)?))?;
    let mut cluster = attach(&args.nodes, globals)?;
    let mut nodes = select(&cluster, &args.nodes)?;
    let is_whole_cluster = cluster.settings().nodes().iter().all(|node| nodes.contains(&node.id));
    nodes.retain(|node| cluster.is_running(*node));
    if !args.allow_downtime && !is_whole_cluster && !nodes.is_empty() {
        block_on(require_majorities(&nodes, globals)).map_err(|failure| {
            failure.hint("`drachma cluster health` shows which voters are missing; --allow-downtime skips this check")
        })?;
    }
    stop_in(&mut cluster, &args.nodes, globals)
}

async fn require_majorities(stopping: &[NodeId], globals: &Globals) -> Result<(), Failure> {
    // Endpoints in the environment may lead to another cluster than the one whose processes are stopped.
    let context = Context::connect(&Globals { endpoints: Vec::new(), ..globals.clone() }).await?;
    rights::require_operator(&context).await?;
    let began = Instant::now();
    while let Some(reason) = Health::take(&context.admin()).await.majority_lost_without(stopping) {
        if began.elapsed() >= globals.timeout.unwrap_or(MAJORITY_TIMEOUT) {
            return Err(Failure::failed(format!(
                "stopping {} would cost a majority: {reason}",
                output::list(stopping)
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Like [`stop`], for the given cluster, and without checking its majorities.
pub(crate) fn stop_in(cluster: &mut LocalCluster, args: &TargetArgs, globals: &Globals) -> Outcome {
    terminate(cluster, args, globals, "stopped", LocalCluster::stop)
}

/// Kills nodes to simulate a crash, and waits for the end of their processes.
///
/// # Errors
/// Exit status 3 if the cluster was not started by `up`.
pub(crate) fn fail(args: &TargetArgs, globals: &Globals) -> Outcome {
    fail_in(&mut attach(args, globals)?, args, globals)
}

/// Like [`fail`], in this cluster.
pub(crate) fn fail_in(cluster: &mut LocalCluster, args: &TargetArgs, globals: &Globals) -> Outcome {
    terminate(cluster, args, globals, "killed", LocalCluster::kill_all)
}

fn terminate(
    cluster: &mut LocalCluster,
    args: &TargetArgs,
    globals: &Globals,
    state: &str,
    signal: impl FnOnce(&mut LocalCluster, &[NodeId]) -> Result<(), LocalError>,
) -> Outcome {
    let nodes = select(cluster, args)?;
    let mut unmanaged = cluster.unmanaged();
    unmanaged.retain(|node| nodes.contains(node));
    startup::require_stopped(cluster, &unmanaged)?;
    let running: Vec<bool> = nodes.iter().map(|node| cluster.is_running(*node)).collect();
    signal(cluster, &nodes)?;
    let row = |(node, running): (&NodeId, bool)| {
        vec![Cell::text(node), Cell::text(if running { state } else { "was not running" })]
    };
    let rows: Vec<Vec<Cell>> = nodes.iter().zip(running).map(row).collect();
    output::print(globals.output, &HEADERS, &rows)?;
    Ok(Exit::Done)
}

/// Starts nodes and waits until they serve requests and, if their groups have leaders, have caught up.
///
/// # Errors
/// Exit status 3 if the cluster was not started by `up`, 2 if a node does not start.
pub(crate) fn start(args: &TargetArgs, globals: &Globals) -> Outcome {
    let lock = DirectoryLock::wait(&data_dir(globals, &settings(globals)?))?;
    let mut cluster = attach(args, globals)?;
    let nodes = launch(&mut cluster, args)?;
    drop(lock);
    block_on(catch_up(&mut cluster, &nodes, globals))
}

/// Like [`start`], in this cluster.
pub(crate) async fn start_in(cluster: &mut LocalCluster, args: &TargetArgs, globals: &Globals) -> Outcome {
    let nodes = launch(cluster, args)?;
    catch_up(cluster, &nodes, globals).await
}

fn launch(cluster: &mut LocalCluster, args: &TargetArgs) -> Result<Vec<NodeId>, Failure> {
    let nodes = select(cluster, args)?;
    for node in &nodes {
        // A member without data would start, but never catch up.
        if !cluster.settings().groups_of(*node).is_empty() && data::is_empty(&data::directory(cluster.data(), *node))? {
            return Err(Failure::usage(format!("{node} has no data")).hint(format!(
                "mount its volume; if that is lost, `drachma group member replace-disk {node}` starts and admits it"
            )));
        }
    }
    for node in &nodes {
        cluster.start(*node)?;
    }
    Ok(nodes)
}

async fn catch_up(cluster: &mut LocalCluster, nodes: &[NodeId], globals: &Globals) -> Outcome {
    cluster.wait_all_ready(nodes, READY_TIMEOUT).await?;
    let deadline = Instant::now() + globals.timeout.unwrap_or(CATCH_UP_TIMEOUT);
    let mut rows = Vec::new();
    let mut exit = Exit::Done;
    for node in nodes {
        let left = deadline.saturating_duration_since(Instant::now());
        let state = if cluster.wait_caught_up(*node, left).await {
            "caught up"
        } else {
            exit = Exit::Unavailable;
            "started, not caught up"
        };
        // So that `drachma cluster health` passes next. No request needs this group, so it does not count for the
        // result.
        cluster.wait_placement(Some(*node), deadline.saturating_duration_since(Instant::now())).await;
        rows.push(vec![Cell::text(node), Cell::text(state)]);
    }
    if exit == Exit::Unavailable {
        cluster.require_no_exit(nodes)?;
        startup::require_operator(cluster, CATCH_UP_TIMEOUT).await.map_err(|failure| Failure {
            message: format!("started {}, but cannot watch the progress: {}", output::list(nodes), failure.message),
            ..failure
        })?;
    }
    output::print(globals.output, &HEADERS, &rows)?;
    if exit == Exit::Unavailable {
        output::remark("a node has not caught up; `drachma status` shows why, such as a group without a leader");
    }
    Ok(exit)
}
