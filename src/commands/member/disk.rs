//! `drachma member replace-disk`.

use std::time::Duration;

use clap::Args;
use drachma_config::Settings;
use drachma_protocol::ids::{GroupId, NodeId, ReplicaId};
use drachma_protocol::message::operator::{
    OperatorAnswer, OperatorCall, ReplaceDiskCall, ReplaceDiskDone, ReplaceDiskEnd,
};
use drachma_protocol::placement::cluster::ClusterMap;
use tokio::time::{Instant, sleep};

use super::checks;
use super::replicas::{self, Group};
use crate::commands::context::unexpected;
use crate::commands::{Context, data_dir};
use crate::exit::{Exit, Failure, Outcome};
use crate::globals::Globals;
use crate::local::{LocalCluster, data};
use crate::output::{self, Cell};

/// `drachma member replace-disk`.
#[derive(Args, Clone, Copy, Debug)]
pub struct ReplaceDiskArgs {
    /// The node
    pub node: NodeId,
    /// Move the damaged contents of its data directory aside first; never use them again
    #[arg(long)]
    pub discard: bool,
}

/// The longest start of a node.
const READY: Duration = Duration::from_secs(60);
/// Interval between requests to a group that is not ready.
const PAUSE: Duration = Duration::from_millis(20);
/// How long a reachable node may take to contact its leader.
const APPEARS: Duration = Duration::from_secs(5);
/// The longest replacement if no timeout is given: a large state has to be sent.
const PATIENCE: Duration = Duration::from_secs(600);

/// Admits a node's new directory to each of its groups, one after the other.
///
/// If `up` has started the node and its directory is missing or empty, it is formatted and started. Any other node must
/// be running.
///
/// # Errors
/// Exit status 2 if the node does not exist or its directory is not empty; 3 if a group does not admit it in time.
/// Groups that have admitted it keep it, and the same command continues with the rest.
pub(super) async fn replace_disk(
    context: &Context,
    map: &ClusterMap,
    args: ReplaceDiskArgs,
    globals: &Globals,
) -> Outcome {
    checks::nodes(map, &[args.node])?;
    // Other members need no admission: their node creates a new replica, which copies the state.
    let voting = map.open_groups().filter(|fact| fact.voters.contains(&args.node));
    let mut groups: Vec<GroupId> = voting.map(|fact| fact.group).collect();
    if groups.is_empty() {
        // The map may not have the last change of members yet.
        let votes = |group: &&Group| group.members.as_ref().is_some_and(|members| members.voter(args.node).is_some());
        groups = replicas::of_all_groups(context).await.iter().filter(votes).map(|group| group.id).collect();
    }
    // Discarding the old disk does not harm a group that works without it. A group that does not may need it.
    for group in &groups {
        if context.elected(*group).await.is_none() {
            return Err(Failure::unavailable(format!(
                "{group} has no leader, so {} may have its only intact copy: nothing was changed. First bring back \
                     the other replicas; `drachma status` shows them",
                args.node
            )));
        }
    }
    prepare(args, globals).await?;
    if groups.is_empty() {
        output::remark(format!(
            "{} votes in no group, so it needs no admission; it copies its replicas by itself",
            args.node
        ));
        return Ok(Exit::Done);
    }
    let end = Instant::now() + globals.timeout.unwrap_or(PATIENCE);
    let mut rows = Vec::new();
    for group in groups {
        let begun = Instant::now();
        let done = admit(context, group, args.node, end).await?;
        let state = if done.end == ReplaceDiskEnd::Already { "already a member" } else { "admitted" };
        rows.push(vec![
            Cell::text(group),
            Cell::text(args.node),
            Cell::text(state),
            Cell::text(done.replica.unwrap_or(ReplicaId(0))),
            Cell::number(begun.elapsed().as_millis() as u64),
        ]);
    }
    output::print(context.format, &["group", "node", "state", "replica", "ms"], &rows)?;
    Ok(Exit::Done)
}

/// Ensures that the node runs, if `up` has started its cluster here.
async fn prepare(args: ReplaceDiskArgs, globals: &Globals) -> Result<(), Failure> {
    let settings = Settings::load(globals.config.as_deref())?;
    let (node, root) = (args.node, data_dir(globals, &settings));
    let mut cluster = match LocalCluster::attach(settings, root.clone()) {
        Ok(cluster) => cluster,
        Err(error) if args.discard => return Err(error.into()),
        Err(_) => return Ok(()), // It runs elsewhere and gets the request.
    };
    if data::is_elsewhere(cluster.settings(), &root, node) {
        let failure =
            Failure::usage(format!("{node} has joined on another machine, so --discard cannot move its data"));
        return if args.discard { Err(failure) } else { Ok(()) };
    }
    if cluster.is_running(node) {
        if args.discard {
            return Err(Failure::usage(format!("{node} is running; stop it before you discard its data directory")));
        }
        return Ok(());
    }
    if args.discard
        && let Some(place) = data::set_aside(&root, node)?
    {
        output::remark(format!("moved the old data of {node} to {}; never start a node from it", place.display()));
    }
    if data::is_empty(&data::directory(&root, node))? {
        data::format(cluster.settings(), &root, node)?;
    }
    cluster.start(node)?;
    cluster.wait_ready(node, READY).await.map_err(|error| {
        Failure::usage(format!(
            "{error}\nif its data is lost for good, `drachma member replace-disk {node} --discard` starts it from an \
             empty directory"
        ))
    })
}

/// Sends the request to the current leader until the node is a member, or it is clear that it cannot become one now.
async fn admit(context: &Context, group: GroupId, node: NodeId, end: Instant) -> Result<ReplaceDiskDone, Failure> {
    let appears = Instant::now() + APPEARS;
    let mut last = format!("{group} has no leader; `drachma status` shows its replicas");
    while Instant::now() < end {
        if let Some((leader, _)) = context.leader(group).await {
            let call = OperatorCall::ReplaceDisk(ReplaceDiskCall { node });
            let left = end.saturating_duration_since(Instant::now());
            match context.client.operator(leader, group, call, left).await {
                Ok(OperatorAnswer::ReplaceDisk(done)) if done.end.is_member() => return Ok(done),
                Ok(OperatorAnswer::ReplaceDisk(done)) => {
                    last = refusal(group, node, done.end);
                    if done.end == ReplaceDiskEnd::Down && Instant::now() >= appears {
                        break;
                    }
                }
                Ok(other) => return Err(unexpected(&other)),
                Err(error) => last = format!("{error}; `drachma leader` shows the leaders"),
            }
        }
        sleep(PAUSE).await;
    }
    Err(Failure::unavailable(last))
}

/// Why the node is not admitted, and what to do.
fn refusal(group: GroupId, node: NodeId, end: ReplaceDiskEnd) -> String {
    match end {
        ReplaceDiskEnd::Admitted | ReplaceDiskEnd::Already => format!("{node} is a member of {group}"),
        ReplaceDiskEnd::NotMember => format!("{node} has no replica of {group}"),
        ReplaceDiskEnd::Down => format!(
            "{group} cannot reach {node}. On its machine, run `drachma node --id {node} --format --join`, which creates an \
             empty directory, and `drachma node --id {node}`; then try again"
        ),
        ReplaceDiskEnd::NoQuorum => {
            format!("too few other replicas of {group} are up to change its members; `drachma status` shows them")
        }
        ReplaceDiskEnd::Busy => {
            format!("{group} is changing its members; try again when `drachma member list` shows no change")
        }
    }
}
