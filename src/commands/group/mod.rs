//! `drachma group`: lists, adds, removes and relocates groups.

mod claims;
mod forecast;
mod member;
mod replace_disk;

use clap::{Args, Subcommand};
use drachma_actors::placer::plan::balance::too_few_shards;
use drachma_admin::event::{ClusterEvent, Goal, StepStage};
use drachma_admin::group::{self, AdditionPlan, RemovalPlan, ResumeEvent};
use drachma_admin::shard::ShardSurvey;
use drachma_admin::{Role, replicas};
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::model::Members;

use crate::cli::Context;
use crate::cli::events::EventOptions;
use crate::cli::exit::{Exit, Outcome};
use crate::cli::globals::Globals;
use crate::cli::members::{self, ChangeOptions};
use crate::cli::moves::{self, MoveOptions, RateLimitArgs};
use crate::cli::output::{self, Cell};
use crate::cli::startup::date_warnings;
use crate::cli::watch::{self, StatusLine};

/// `drachma group`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum GroupCommand {
    /// Show every group: its members, its leader and its size
    List,
    /// List, add, remove or replace the replicas of groups
    #[command(subcommand)]
    Member(member::MemberCommand),
    /// Create a group, and move shards to it until all groups have the same number
    Add {
        /// The group and its nodes
        #[command(flatten)]
        place: GroupNodesArgs,
        /// Move no shards to it
        #[arg(long)]
        empty: bool,
        /// How fast shards move
        #[command(flatten)]
        pace: RateLimitArgs,
        /// Print the planned moves and the expected throughput, without changing anything
        #[arg(long)]
        dry_run: bool,
        /// How to submit the change
        #[command(flatten)]
        event: EventOptions,
    },
    /// Move all shards out of a group, and delete it; its id is never used again
    Remove {
        /// The group
        group: GroupId,
        /// How fast shards move
        #[command(flatten)]
        pace: RateLimitArgs,
        /// Print the planned moves and the expected throughput, without changing anything
        #[arg(long)]
        dry_run: bool,
        /// How to submit the change
        #[command(flatten)]
        event: EventOptions,
    },
    /// Resume a group's quarantined replicas, after you have installed a fixed build
    Resume {
        /// The group
        group: GroupId,
    },
    /// Move a group to other nodes; its shards and read-only members stay
    Relocate {
        /// The group and its nodes
        #[command(flatten)]
        place: GroupNodesArgs,
        /// How to make the change
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Show who knows of writes that a stopped group lacks, or dismiss a false claim
    Claims(claims::ClaimsArgs),
}

/// A group and its intended voters.
#[derive(Args, Clone, Debug)]
pub(crate) struct GroupNodesArgs {
    /// The group
    pub group: GroupId,
    /// The nodes with a full replica
    #[arg(required = true, value_delimiter = ',')]
    pub nodes: Vec<NodeId>,
    /// An additional node that votes and keeps the newest log entries, but has no state and never leads
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    pub witness: Vec<NodeId>,
    /// Allow an even number of voters (four tolerate no more failures than three)
    #[arg(long)]
    pub even: bool,
}

impl From<&GroupNodesArgs> for group::GroupSpec {
    fn from(GroupNodesArgs { group, nodes, witness, even }: &GroupNodesArgs) -> group::GroupSpec {
        group::GroupSpec { group: *group, nodes: nodes.clone(), witnesses: witness.clone(), even: *even }
    }
}

/// Seconds until a group's resumption gets a status line.
const QUIET_SECONDS: u64 = 2;

/// Runs a command.
///
/// # Errors
/// Exit status 2 if a node or group does not exist, 1 if the change or a move is refused, 3 if a group has no leader or
/// nodes do not respond, 130 if it is interrupted.
pub(crate) async fn group(context: &Context, command: &GroupCommand, globals: &Globals) -> Outcome {
    let move_options = |pace: &RateLimitArgs, dry_run: &bool, event: &EventOptions| MoveOptions {
        pace: *pace,
        detach: false,
        dry_run: *dry_run,
        event: event.clone(),
    };
    match command {
        GroupCommand::List => list(context).await,
        GroupCommand::Member(command) => member::member(context, command, globals).await,
        GroupCommand::Add { place, empty, pace, dry_run, event } => {
            add(context, place, *empty, move_options(pace, dry_run, event)).await
        }
        GroupCommand::Remove { group, pace, dry_run, event } => {
            remove(context, *group, move_options(pace, dry_run, event)).await
        }
        GroupCommand::Resume { group } => resume(context, *group).await,
        GroupCommand::Relocate { place, options } => {
            members::execute(context, group::relocate(&context.admin(), &place.into()).await?, options).await
        }
        GroupCommand::Claims(args) => claims::claims(context, args).await,
    }
}

/// Exit status 3 if a group has no leader.
async fn list(context: &Context) -> Outcome {
    // Refresh the map, so that the client knows the newest groups.
    context.client.cluster_map(context.timeout).await?;
    let admin = &context.admin();
    let (groups, survey) = tokio::join!(replicas::of_all_groups(admin), ShardSurvey::take(admin));
    let mut rows = Vec::new();
    for group in &groups {
        let shards: Vec<_> = survey.shards().filter(|shard| shard.ownership.owner == group.id).collect();
        let accounts: Option<u64> = shards.iter().map(|shard| Some(shard.size?.accounts)).sum();
        let mut row = vec![Cell::text(group.id), Cell::maybe(group.leader().map(|(node, _)| node))];
        row.extend([Role::Voter, Role::Witness, Role::ReadOnly].map(|role| Cell::list(group.nodes(role))));
        row.extend([Cell::number(shards.len()), accounts.map_or(Cell::None, Cell::number)]);
        row.push(group.disk_bytes().map_or(Cell::None, Cell::number));
        row.push(Cell::maybe(group.members.as_ref().and_then(Members::describe_change)));
        rows.push(row);
    }
    let headers = ["group", "leader", "voters", "witnesses", "read_only", "shards", "accounts", "disk_bytes", "change"];
    output::print(context.format, &headers, &rows)?;
    member::require_leaders(&groups)
}

async fn add(context: &Context, group_nodes: &GroupNodesArgs, is_empty: bool, options: MoveOptions) -> Outcome {
    let admin = &context.admin();
    let group = group_nodes.group;
    let addition = AdditionPlan::plan(admin, &group_nodes.into(), is_empty).await?;
    if let Some(rebalance) = &addition.rebalance {
        forecast::show(context, rebalance, &options).await?;
    }
    let map = context.client.map();
    if let Some(warning) = too_few_shards(map.map.owners.len(), map.groups.len() + usize::from(!addition.exists)) {
        output::remark(format!("warning: {warning}"));
    }
    let exists = addition.exists;
    let nodes = output::list(addition.nodes());
    if options.dry_run {
        if let Some(reason) = addition.zone_risk() {
            output::remark(format!("warning: {reason}; that needs --force"));
        }
        output::remark(format!("Dry run: {group} {} on {nodes}", if exists { "exists" } else { "would be created" }));
        return Ok(Exit::Done);
    }
    let report_group =
        || output::remark(format!("{group} {} on {nodes}", if exists { "already exists" } else { "was created" }));
    let request = addition.event()?;
    let is_balanced =
        addition.rebalance.is_some() && request.iter().all(|request| !request.goals.iter().any(Goal::is_move));
    let report = |event: &ClusterEvent| {
        // The group exists once all steps other than the shard moves are done.
        if event.goals().all(|(goal, step)| goal.is_move() || matches!(step.stage, StepStage::Done(_))) {
            report_group();
        }
        moves::report(context, event, &options)
    };
    let exit = match request {
        Some(request) => moves::run(context, request, &options, report).await?,
        None => {
            report_group();
            Exit::Done
        }
    };
    if is_balanced && exit == Exit::Done {
        output::remark("Nothing to move");
    }
    if exit == Exit::Done && !options.detach {
        for warning in date_warnings(&context.client, &[group]).await {
            output::remark(warning);
        }
    }
    Ok(exit)
}

async fn remove(context: &Context, group: GroupId, options: MoveOptions) -> Outcome {
    let removal = RemovalPlan::plan(&context.admin(), group).await?;
    if let RemovalPlan::Working { rebalance, .. } = &removal {
        forecast::show(context, rebalance, &options).await?;
    }
    let Some(request) = removal.event(group)? else {
        output::remark(format!("Nothing to do: {group} was already removed"));
        return Ok(Exit::Done);
    };
    if options.dry_run {
        let state = if matches!(removal, RemovalPlan::NeverLed) { " has never had a leader, and" } else { "" };
        output::remark(format!("Dry run: {group}{state} would be removed"));
        return Ok(Exit::Done);
    }
    if moves::run(context, request, &options, |event| moves::report(context, event, &options)).await? != Exit::Done {
        return Ok(Exit::Interrupted);
    }
    let RemovalPlan::Working { freed, .. } = removal else {
        output::remark(format!("{group} was removed; it has never had a leader"));
        return Ok(Exit::Done);
    };
    output::remark(format!("{group} was removed"));
    if !freed.is_empty() {
        let words = output::list(freed).replace(',', "");
        output::remark(format!("hint: `drachma node remove {words}` removes the nodes that are in no data group"));
    }
    Ok(Exit::Done)
}

async fn resume(context: &Context, group: GroupId) -> Outcome {
    let resumed = StatusLine::new(QUIET_SECONDS).run(async |watch| {
        let progress = |event| match event {
            ResumeEvent::Waiting(node, slot) => watch.status(format!("{node} has not applied slot {slot} yet")),
            ResumeEvent::Resumed(node, slot) => {
                watch.reset();
                output::remark(format!("{node} has applied slot {slot} of {group}, and runs again"));
            }
        };
        if group::resume(&context.admin(), group, progress).await?.is_empty() {
            output::remark(format!("Nothing to do: no replica of {group} is quarantined"));
        }
        Ok(())
    });
    watch::hint_if_interrupted(resumed.await)
}
