//! `drachma member`, and the commands of `drachma node` that change the cluster: which nodes have replicas of which groups.
//!
//! Each command states a [`Goal`] for some groups. [`goal`] compares it with the present members, and [`execute`] orders the
//! difference and waits. So a command can be interrupted and repeated: it finds its order in the log, or nothing to do.

pub(super) mod checks;
mod disk;
pub(super) mod execute;
pub(super) mod goal;
mod nodes;
pub(super) mod replicas;

use clap::{Args, Subcommand};
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::placement::cluster::ClusterMap;

pub use disk::ReplaceDiskArgs;
pub(super) use nodes::order_all;
pub use nodes::{NodeCommand, node};

use super::rights::require_operator;
use super::{Context, ask};
use crate::exit::{Exit, Failure, Outcome};
use crate::globals::Globals;
use crate::output::{self, Cell};
use execute::Change;
use goal::{Goal, Role, Standing};

/// `drachma member`.
#[derive(Clone, Debug, Subcommand)]
pub enum MemberCommand {
    /// Show the members of every group, and changes in progress
    List,
    /// Add replicas to a group; they vote once they have caught up
    Add(AddArgs),
    /// Remove replicas from a group; their nodes delete them
    Remove {
        /// The group
        group: GroupId,
        /// The nodes that leave it
        #[arg(required = true, value_delimiter = ',')]
        nodes: Vec<NodeId>,
        /// Allow an even number of voters, which survives no more failures than one voter less
        #[arg(long)]
        even: bool,
        /// How to make the change
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Replace a node, dead or alive, by another one in all its groups
    Replace {
        /// The node that leaves its groups
        old: NodeId,
        /// The node that takes its place
        new: NodeId,
        /// How to make the change
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Cancel a group's change of members, if its new voters are still catching up
    Cancel {
        /// The group
        group: GroupId,
    },
    /// Admit a node with an empty data directory in place of one whose disk was lost; it copies everything from the other replicas
    ReplaceDisk(ReplaceDiskArgs),
}

/// `drachma member add`.
#[derive(Args, Clone, Debug)]
pub struct AddArgs {
    /// The group
    pub group: GroupId,
    /// The nodes that get a replica
    #[arg(required = true, value_delimiter = ',')]
    pub nodes: Vec<NodeId>,
    /// They serve reads at the levels `session` and `any`, and never vote
    #[arg(long, conflicts_with_all = ["witness", "even"])]
    pub read_only: bool,
    /// They vote and keep the newest log entries, but have no state and never lead
    #[arg(long)]
    pub witness: bool,
    /// Allow an even number of voters, which survives no more failures than one voter less
    #[arg(long)]
    pub even: bool,
    /// How to make the change
    #[command(flatten)]
    pub options: ChangeOptions,
}

/// How members are changed.
#[derive(Args, Clone, Copy, Debug)]
pub struct ChangeOptions {
    /// Order the change, and return without waiting for it
    #[arg(long)]
    pub detach: bool,
    /// Only show what would change
    #[arg(long, conflicts_with = "detach")]
    pub dry_run: bool,
}

/// Runs a command.
///
/// # Errors
/// Exit status 2 if a node or group does not exist, 1 if the change is refused or cancelled, 3 if a group has no leader or a
/// new member does not respond, 130 if it is interrupted.
pub fn member(command: &MemberCommand, globals: &Globals) -> Outcome {
    ask(globals, async |context| {
        require_operator(context).await?;
        let map = context.client.cluster_map(context.timeout).await?;
        match command {
            MemberCommand::List => list(context).await,
            MemberCommand::Add(args) => add(context, &map, args).await,
            MemberCommand::Remove { group, nodes, even, options } => {
                remove(context, &map, (*group, nodes), *even, *options).await
            }
            MemberCommand::Replace { old, new, options } => replace(context, &map, (*old, *new), *options).await,
            MemberCommand::Cancel { group } => {
                checks::group(&map, *group)?;
                execute::cancel(context, *group).await
            }
            MemberCommand::ReplaceDisk(args) => disk::replace_disk(context, &map, *args, globals).await,
        }
    })
}

/// Exit status 3 if a group has no leader, so that its members may have changed.
async fn list(context: &Context) -> Outcome {
    let groups = replicas::of_all_groups(context).await;
    let mut rows = Vec::new();
    for group in &groups {
        rows.extend(group.replicas.iter().map(|replica| {
            let is_leader = group.leader().is_some_and(|(node, _)| node == replica.node);
            let state = match replica.status {
                Some(_) if is_leader => "leader",
                Some(_) => "up",
                None => replicas::absence(&groups, replica.node),
            };
            vec![
                Cell::text(group.id),
                Cell::text(replica.node),
                Cell::text(replica.standing.role()),
                Cell::text(state),
                group.lag(replica.node).map_or(Cell::None, Cell::number),
                Cell::maybe(replica.standing.change()),
            ]
        }));
    }
    output::print(context.format, &["group", "node", "role", "state", "lag", "change"], &rows)?;
    groups.iter().try_for_each(|group| group.leader().map(drop).ok_or_else(|| checks::no_leader(group.id)))?;
    Ok(Exit::Done)
}

async fn add(context: &Context, map: &ClusterMap, args: &AddArgs) -> Outcome {
    checks::group(map, args.group)?;
    checks::nodes(map, &args.nodes)?;
    let role = match (args.read_only, args.witness) {
        (true, _) => Role::ReadOnly,
        (_, true) => Role::Witness,
        _ => Role::Voter,
    };
    let goal = Goal { roles: args.nodes.iter().map(|node| (*node, Some(role))).collect(), even: args.even };
    let led = replicas::led(context, args.group).await?;
    execute::carry_out(context, map, vec![Change { led, goal }], args.options).await
}

async fn remove(
    context: &Context,
    map: &ClusterMap,
    (group, nodes): (GroupId, &[NodeId]),
    even: bool,
    options: ChangeOptions,
) -> Outcome {
    checks::group(map, group)?;
    checks::nodes(map, nodes)?;
    let led = replicas::led(context, group).await?;
    let strangers: Vec<_> = nodes.iter().filter(|node| Standing::of(&led.members, **node).is_none()).collect();
    // If none of them is a member, the command was repeated.
    if let Some(stranger) = strangers.first().filter(|_| strangers.len() < nodes.len()) {
        let members = output::list(led.members.nodes());
        return Err(Failure::failed(format!("{stranger} is not a member of {group}; its members are {members}")));
    }
    let goal = Goal { roles: nodes.iter().map(|node| (*node, None)).collect(), even };
    execute::carry_out(context, map, vec![Change { led, goal }], options).await
}

async fn replace(context: &Context, map: &ClusterMap, (old, new): (NodeId, NodeId), options: ChangeOptions) -> Outcome {
    checks::nodes(map, &[old, new])?;
    let mut changes = Vec::new();
    for led in replicas::groups_of(context, map, &[old]).await? {
        let mut goal = Goal::replacing(old);
        match Standing::of(&led.members, old) {
            Some(Standing::Member(_)) if led.members.nodes().any(|node| node == new) => {
                let failure = Failure::failed(format!("{new} already has a replica of {}", led.group));
                return Err(failure.hint(format!("choose another node; `drachma node drain {old}` chooses for you")));
            }
            Some(Standing::Member(role) | Standing::Joining(role) | Standing::Leaving(role)) => {
                goal.roles.insert(new, Some(role));
            }
            Some(Standing::Retired) | None => {}
        }
        changes.push(Change { led, goal });
    }
    if changes.is_empty() {
        output::remark(format!("Nothing to do: {old} is in no group"));
        return Ok(Exit::Done);
    }
    let exit = execute::carry_out(context, map, changes, options).await?;
    if exit == Exit::Done && !options.detach && !options.dry_run {
        output::remark(format!("{old} is in no group now; `drachma node remove {old}` removes it from the cluster"));
    }
    Ok(exit)
}
