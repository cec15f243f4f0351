//! `drachma group member`: changes which nodes have replicas of which groups.

use clap::{Args, Subcommand};
use drachma_admin::member::{self, MembershipPlan};
use drachma_admin::replicas::{self, SurveyedGroup};
use drachma_admin::{Error, Role};
use drachma_protocol::ids::{GroupId, NodeId};

use super::replace_disk::{self, ReplaceDiskArgs};
use crate::cli::Context;
use crate::cli::exit::{Exit, Outcome};
use crate::cli::globals::Globals;
use crate::cli::members::{ChangeOptions, execute};
use crate::cli::output::{self, Cell};

/// `drachma group member`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// Show each group's members, and changes in progress
    List,
    /// Add replicas to a group; they vote once they have caught up
    Add(AddArgs),
    /// Remove replicas from a group; their nodes delete them
    Remove {
        /// The group
        group: GroupId,
        /// The nodes to remove
        #[arg(required = true, value_delimiter = ',')]
        nodes: Vec<NodeId>,
        /// Allow an even number of voters (four tolerate no more failures than three)
        #[arg(long)]
        even: bool,
        /// How to make the change
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Replace a node, dead or alive, in all its groups
    Replace {
        /// The node to replace
        old: NodeId,
        /// Its replacement
        new: NodeId,
        /// How to make the change
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Cancel a group's membership change while its new voters are still catching up
    Cancel {
        /// The group
        group: GroupId,
    },
    /// Readmit a node that lost its disk; it copies its data from the other replicas
    ReplaceDisk(ReplaceDiskArgs),
}

/// `drachma group member add`.
#[derive(Args, Clone, Debug)]
pub(crate) struct AddArgs {
    /// The group
    pub group: GroupId,
    /// The nodes that get a replica
    #[arg(required = true, value_delimiter = ',')]
    pub nodes: Vec<NodeId>,
    /// Add read-only replicas, which serve reads at the levels `session` and `any` and never vote
    #[arg(long, conflicts_with_all = ["witness", "even"])]
    pub read_only: bool,
    /// Add a witness, which votes and keeps the newest log entries, but has no state and never leads
    #[arg(long)]
    pub witness: bool,
    /// Allow an even number of voters (four tolerate no more failures than three)
    #[arg(long)]
    pub even: bool,
    /// How to make the change
    #[command(flatten)]
    pub options: ChangeOptions,
}

/// Runs a command.
///
/// # Errors
/// Exit status 2 if a node or group does not exist, 1 if the change is refused or cancelled, 3 if a group has no leader
/// or a new member does not respond, 130 if it is interrupted.
pub(crate) async fn member(context: &Context, command: &MemberCommand, globals: &Globals) -> Outcome {
    let admin = &context.admin();
    match command {
        MemberCommand::List => list(context).await,
        MemberCommand::Add(AddArgs { group, nodes, read_only, witness, even, options }) => {
            let role = match (read_only, witness) {
                (true, _) => Role::ReadOnly,
                (_, true) => Role::Witness,
                _ => Role::Voter,
            };
            execute(context, MembershipPlan::add(admin, *group, nodes, role, *even).await?, options).await
        }
        MemberCommand::Remove { group, nodes, even, options } => {
            execute(context, MembershipPlan::remove(admin, *group, nodes, *even).await?, options).await
        }
        MemberCommand::Replace { old, new, options } => replace(context, *old, *new, options).await,
        MemberCommand::Cancel { group } => cancel(context, *group).await,
        MemberCommand::ReplaceDisk(args) => replace_disk::replace_disk(context, *args, globals).await,
    }
}

/// Exit status 3 if a group has no leader, so that its members may have changed.
async fn list(context: &Context) -> Outcome {
    // Refresh the map, so that the client knows the newest groups.
    context.client.cluster_map(context.timeout).await?;
    let groups = replicas::with_placement_group(&context.admin()).await;
    let mut rows = Vec::new();
    for group in &groups {
        rows.extend(group.replicas.iter().map(|replica| {
            let is_leader = group.leader().is_some_and(|(node, _)| node == replica.node);
            let state = match replica.status {
                Some(_) if is_leader => Cell::text("leader"),
                Some(_) => Cell::text("up"),
                None => Cell::text(context.admin().absence(&groups, replica.node)),
            };
            vec![
                Cell::text(group.id),
                Cell::text(replica.node),
                Cell::text(replica.state.role()),
                state,
                group.lag(replica.node).map_or(Cell::None, Cell::number),
                Cell::maybe(replica.state.describe_change()),
            ]
        }));
    }
    output::print(context.format, &["group", "node", "role", "state", "lag", "change"], &rows)?;
    require_leaders(&groups)
}

/// Exit status 3 if a data group has no leader.
pub(super) fn require_leaders(groups: &[SurveyedGroup]) -> Outcome {
    let leaderless = groups.iter().find(|group| !group.is_placement && group.leader().is_none());
    leaderless.map_or(Ok(Exit::Done), |group| Err(Error::NoLeader(group.id).into()))
}

async fn replace(context: &Context, old: NodeId, new: NodeId, options: &ChangeOptions) -> Outcome {
    let plan = MembershipPlan::replace(&context.admin(), old, new).await?;
    let is_complete = plan.omitted().is_none();
    if plan.steps().is_empty() && is_complete {
        output::remark(format!("Nothing to do: {old} is in no group"));
        return Ok(Exit::Done);
    }
    let exit = execute(context, plan, options).await?;
    if exit == Exit::Done && is_complete && !options.detach && !options.dry_run {
        output::remark(format!("{old} is in no group now; `drachma node remove {old}` removes it from the cluster"));
    }
    Ok(exit)
}

/// Exit status 1 if it is too late.
async fn cancel(context: &Context, group: GroupId) -> Outcome {
    let Some(members) = member::cancel(&context.admin(), group).await? else {
        output::remark(format!("Nothing to do: {group} has no change that can be cancelled"));
        return Ok(Exit::Done);
    };
    let add = Cell::list(members.change.joining());
    let remove = Cell::list(&members.change.remove);
    let row = vec![Cell::text(group), add, remove, Cell::text("cancelled")];
    output::print(context.format, &["group", "add", "remove", "result"], &[row])?;
    // A relocation may have exchanged some voters already.
    output::remark(format!(
        "The voters of {group} are {}",
        output::list(members.voters.iter().map(|voter| voter.node))
    ));
    Ok(Exit::Done)
}
