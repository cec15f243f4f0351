//! `drachma member`, and the commands of `drachma node` that change the cluster: which nodes have replicas of which groups.

mod disk;
mod nodes;

use clap::{Args, Subcommand};
use drachma_admin::event::Goal;
use drachma_admin::member::{self, Plan};
use drachma_admin::replicas::{self, Group};
use drachma_admin::{Error, Role};
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::placement::event::MembersGoal;

pub use disk::ReplaceDiskArgs;
pub use nodes::{NodeCommand, node};

use super::events::{self, EventOptions};
use super::rights::require_operator;
use super::watch;
use super::{Context, ask};
use crate::exit::{Exit, Outcome};
use crate::globals::Globals;
use crate::output::{self, Cell};

/// `drachma member`.
#[derive(Clone, Debug, Subcommand)]
pub enum MemberCommand {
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

/// `drachma member add`.
#[derive(Args, Clone, Debug)]
pub struct AddArgs {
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

/// How members are changed.
#[derive(Args, Clone, Debug)]
pub struct ChangeOptions {
    /// Start the change, and return without waiting for it
    #[arg(long, conflicts_with = "direct")]
    pub detach: bool,
    /// Print the plan without changing anything
    #[arg(long, conflicts_with = "detach")]
    pub dry_run: bool,
    /// How to submit it
    #[command(flatten)]
    pub event: EventOptions,
}

/// Runs a command.
///
/// # Errors
/// Exit status 2 if a node or group does not exist, 1 if the change is refused or cancelled, 3 if a group has no leader or a
/// new member does not respond, 130 if it is interrupted.
pub fn member(command: &MemberCommand, globals: &Globals) -> Outcome {
    ask(globals, async |context| {
        require_operator(context).await?;
        let admin = &context.admin();
        match command {
            MemberCommand::List => list(context).await,
            MemberCommand::Add(AddArgs { group, nodes, read_only, witness, even, options }) => {
                let role = match (read_only, witness) {
                    (true, _) => Role::ReadOnly,
                    (_, true) => Role::Witness,
                    _ => Role::Voter,
                };
                execute(context, Plan::add(admin, *group, nodes, role, *even).await?, options).await
            }
            MemberCommand::Remove { group, nodes, even, options } => {
                execute(context, Plan::remove(admin, *group, nodes, *even).await?, options).await
            }
            MemberCommand::Replace { old, new, options } => replace(context, *old, *new, options).await,
            MemberCommand::Cancel { group } => cancel(context, *group).await,
            MemberCommand::ReplaceDisk(args) => disk::replace_disk(context, *args, globals).await,
        }
    })
}

/// Exit status 3 if a group has no leader, so that its members may have changed.
async fn list(context: &Context) -> Outcome {
    // So that the client knows the newest groups.
    context.client.cluster_map(context.timeout).await?;
    let groups = replicas::with_placement_group(&context.admin()).await;
    let mut rows = Vec::new();
    for group in &groups {
        rows.extend(group.replicas.iter().map(|replica| {
            let is_leader = group.leader().is_some_and(|(node, _)| node == replica.node);
            let state = match replica.status {
                Some(_) if is_leader => Cell::text("leader"),
                Some(_) => Cell::text("up"),
                None => Cell::text(replicas::absence(&groups, replica.node)),
            };
            vec![
                Cell::text(group.id),
                Cell::text(replica.node),
                Cell::text(replica.standing.role()),
                state,
                group.lag(replica.node).map_or(Cell::None, Cell::number),
                Cell::maybe(replica.standing.change()),
            ]
        }));
    }
    output::print(context.format, &["group", "node", "role", "state", "lag", "change"], &rows)?;
    require_leaders(&groups)
}

/// Exit status 3 if a data group has no leader.
pub(super) fn require_leaders(groups: &[Group]) -> Outcome {
    let leaderless = groups.iter().find(|group| !group.is_placement && group.leader().is_none());
    leaderless.map_or(Ok(Exit::Done), |group| Err(Error::NoLeader(group.id).into()))
}

async fn replace(context: &Context, old: NodeId, new: NodeId, options: &ChangeOptions) -> Outcome {
    let plan = Plan::replace(&context.admin(), old, new).await?;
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
    let (add, remove) = (Cell::list(members.change.joining()), Cell::list(&members.change.remove));
    let row = vec![Cell::text(group), add, remove, Cell::text("cancelled")];
    output::print(context.format, &["group", "add", "remove", "result"], &[row])?;
    // A relocation may have exchanged some voters already.
    output::remark(format!("The voters of {group} are {}", output::list(members.voters.iter().map(|it| it.node))));
    Ok(Exit::Done)
}

/// Executes a plan and prints a row for each group, or only shows the plan.
pub(super) async fn execute(context: &Context, plan: Plan, options: &ChangeOptions) -> Outcome {
    match plan.omitted() {
        Some(group) if options.event.direct => output::remark(format!(
            "warning: the placement group {group} has no leader, so its members stay; repeat the command when it has one"
        )),
        Some(group) => return Err(Error::PlacementDown(group).into()),
        None => {}
    }
    for (group, members) in plan.unchanged() {
        let voters = output::list(members.voters.iter().map(|member| member.node));
        let others = output::list(&members.read_only);
        let others = if others.is_empty() { others } else { format!(", and the read-only members {others}") };
        output::remark(format!("Nothing to do: {group} has the voters {voters}{others}"));
    }
    let Some(request) = plan.event() else { return Ok(Exit::Done) };
    let (admin, mut rows) = (&context.admin(), Vec::new());
    for step in plan.steps() {
        let copy = step.estimate(admin).await?;
        let is_refused = step.crowding.is_some() && !options.event.force;
        if !options.dry_run && !is_refused && !copy.nodes.is_empty() {
            let (size, time) = (output::bytes(copy.bytes), watch::time(copy.seconds));
            output::remark(format!(
                "Copying {} to {}: about {size}, {time}",
                step.goal.group,
                output::list(copy.nodes)
            ));
        }
        rows.push(change(&step.goal).chain([copy.bytes, copy.seconds].map(Cell::number)).collect());
    }
    if options.dry_run {
        output::print(context.format, &["group", "add", "remove", "bytes", "seconds"], &rows)?;
        let crowded = plan.steps().iter().filter_map(|step| step.crowding.as_ref());
        crowded.for_each(|why| output::remark(format!("warning: {why}; that needs --force")));
        output::remark("Dry run: nothing has changed; bytes and seconds are estimates");
        return Ok(Exit::Done);
    }
    events::run(context, request, (&options.event, options.detach), |event| {
        let row = |(goal, step): (&Goal, _)| {
            let Goal::Members(goal) = goal else { return None };
            let result = events::result(step, ["changing", "changed"]);
            Some(change(goal).chain([Cell::text(result), events::took(step)]).collect())
        };
        let rows = Vec::from_iter(event.goals().filter_map(row));
        match events::has_begun(event) {
            true => output::print(context.format, &["group", "add", "remove", "result", "ms"], &rows),
            false => Ok(()),
        }
    })
    .await
}

/// The columns `group`, `add` and `remove`.
fn change(goal: &MembersGoal) -> impl Iterator<Item = Cell> + use<> {
    let named = |(node, role): &(NodeId, Option<Role>)| {
        role.map(|role| if role == Role::Voter { format!("{node}") } else { format!("{node}({role})") })
    };
    let leaving = goal.roles.iter().filter(|(_, role)| role.is_none()).map(|(node, _)| node);
    [Cell::text(goal.group), Cell::list(goal.roles.iter().filter_map(named)), Cell::list(leaving)].into_iter()
}
