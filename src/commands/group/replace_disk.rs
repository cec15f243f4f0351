//! `drachma group member replace-disk`.

use std::time::Duration;

use clap::Args;
use drachma_admin::member::disk;
use drachma_admin::{Admin, Error};
use drachma_protocol::ids::{GroupId, NodeId, ReplicaId};
use drachma_protocol::message::members::FollowerStatus;
use drachma_protocol::message::operator::{ReplaceDiskDone, ReplaceDiskResult};
use tokio::time::Instant;

use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::globals::Globals;
use crate::cli::output::{self, Cell};
use crate::cli::watch::StatusLine;
use crate::cli::{Context, advice, data_dir, settings_without_warnings};
use crate::local::{DirectoryLock, LocalCluster, data};

/// `drachma group member replace-disk`.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct ReplaceDiskArgs {
    /// The node
    pub node: NodeId,
    /// Move the damaged contents of its data directory aside first; never use them again
    #[arg(long)]
    pub discard: bool,
}

/// How long the node may take to start.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// The default timeout of an admission. It is long, because the node has to copy the whole state, and begins again if
/// that copy has advanced.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(600);

/// Admits a node's new directory to each of its groups, one after the other.
///
/// If `up` has started the node and its directory is missing or empty, it is started. Any other node must
/// be running.
///
/// # Errors
/// Exit status 2 if the node does not exist or its directory is not empty; 3 if a group does not admit it in time.
/// Groups that have admitted it keep it, and the same command continues with the rest.
pub(super) async fn replace_disk(context: &Context, args: ReplaceDiskArgs, globals: &Globals) -> Outcome {
    let admin = &context.admin();
    let mut groups = disk::groups(admin, args.node).await?;
    let placement = disk::placement_group(admin, args.node);
    prepare(admin, args, globals).await?;
    let mut leaderless = None;
    if let Some(group) = placement {
        match admin.await_leader(group).await {
            Some(_) => groups.push(group),
            None => leaderless = Some(group),
        }
    }
    if groups.is_empty() && leaderless.is_none() {
        output::remark(format!(
            "{} votes in no group, so it needs no admission; it copies its replicas by itself",
            args.node
        ));
        return Ok(Exit::Done);
    }
    let deadline = globals.timeout.map(|timeout| Instant::now() + timeout);
    let mut rows = Vec::new();
    for group in groups {
        let begun = Instant::now();
        let admission = admit(admin, group, args.node, deadline).await.map_err(advice::failure_after_retries)?;
        let state = if admission.end == ReplaceDiskResult::Already { "already a member" } else { "admitted" };
        rows.push(vec![
            Cell::text(group),
            Cell::text(args.node),
            Cell::text(state),
            Cell::text(admission.replica.unwrap_or(ReplicaId(0))),
            Cell::number(begun.elapsed().as_millis() as u64),
        ]);
    }
    output::print(context.format, &["group", "node", "state", "replica", "ms"], &rows)?;
    let Some(group) = leaderless else { return Ok(Exit::Done) };
    Err(Failure::unavailable(format!(
        "the placement group {group} has no leader, so it has not admitted {}",
        args.node
    ))
    .hint("repeat this command once it has one; if it is lost for good, run `drachma cluster placement reset`"))
}

/// Admits the node to a group, and shows the progress of its copy meanwhile.
async fn admit(
    admin: &Admin,
    group: GroupId,
    node: NodeId,
    deadline: Option<Instant>,
) -> Result<ReplaceDiskDone, Error> {
    let mut line = StatusLine::new(1);
    let mut percent = 0;
    loop {
        let before = percent;
        let end = deadline.unwrap_or_else(|| Instant::now() + ADMISSION_TIMEOUT);
        let show_progress = async {
            loop {
                tokio::time::sleep(Duration::from_secs(1)).await;
                if let Some((_, leader)) = admin.await_leader(group).await
                    && let Some(copy) = FollowerStatus::copy_of(&leader.followers, node)
                {
                    percent = copy.percent;
                    line.status(format!("{group}: {node} is {copy}"));
                }
            }
        };
        let result = tokio::select! {
            result = disk::admit(admin, group, node, end) => result,
            never = show_progress => never,
        };
        if result.is_ok() || deadline.is_some() || percent <= before {
            return result;
        }
    }
}

/// Ensures that the node runs, if `up` has started its cluster here.
async fn prepare(admin: &Admin, args: ReplaceDiskArgs, globals: &Globals) -> Result<(), Failure> {
    let settings = settings_without_warnings(globals)?;
    let node = args.node;
    let root = data_dir(globals, &settings);
    let attached =
        DirectoryLock::wait(&root).and_then(|lock| Ok((lock, LocalCluster::attach(settings, root.clone())?)));
    let (lock, mut cluster) = match attached {
        Ok(attached) => attached,
        Err(error) if args.discard => return Err(error.into()),
        Err(_) => return Ok(()), // The node is not part of a local cluster, so its operator must have started it.
    };
    if data::is_remote(cluster.settings(), &root, node) {
        let failure =
            Failure::usage(format!("{node} has joined on another machine, so --discard cannot move its data"));
        return if args.discard { Err(failure) } else { Ok(()) };
    }
    if cluster.is_running(node) || data::is_in_use(&root, node) {
        if args.discard {
            return Err(Failure::usage(format!("{node} is running; stop it before you discard its data directory")));
        }
        return Ok(());
    }

    // A damaged directory may still have the only copy of some entries, so check that its groups can do without it.
    if args.discard && !data::is_empty(&data::directory(&root, node))? {
        disk::check_dispensable(admin, node).await.map_err(|error| match error {
            Error::DiskNeeded { group, .. } if disk::placement_group(admin, node) == Some(group) => {
                Failure::from(error)
                    .hint("start its other nodes; if it is lost for good, run `drachma cluster placement reset` first")
            }
            error => error.into(),
        })?;
    }
    if args.discard
        && let Some(place) = data::set_aside(&root, node)?
    {
        output::remark(format!("moved the old data of {node} to {}; never start a node from it", place.display()));
    }
    cluster.start(node)?;
    drop(lock);
    cluster.wait_ready(node, READY_TIMEOUT).await.map_err(|error| {
        Failure::usage(format!(
            "{error}\nif its data is lost for good, `drachma group member replace-disk {node} --discard` starts it from an \
             empty directory"
        ))
    })
}
