//! `drachma group`: lists, adds, removes and relocates groups.
//!
//! Adding is founding a group and moving shards to it; removing is moving its shards away and closing it. Each step finds
//! out whether it is done already, so a command can be interrupted and repeated.

mod capacity;
mod forecast;
mod life;
mod resume;

use std::collections::{BTreeMap, BTreeSet};

use clap::{Args, Subcommand};
use drachma_protocol::ids::{GroupId, NodeId, ShardId};
use drachma_protocol::message::members::AcceptLossCall;
use drachma_protocol::message::operator::{OperatorAnswer, OperatorCall};
use drachma_protocol::model::Members;
use drachma_protocol::placement::cluster::{ClusterMap, GroupFact, GroupStage};

use super::Context;
use super::member::execute::{self, Change};
use super::member::goal::{self, Goal, Role};
use super::member::{ChangeOptions, checks, replicas};
use super::shard::survey::Survey;
use super::shard::{self, MoveOptions, Pace, plan};
use crate::exit::{Exit, Failure, Outcome};
use crate::output::{self, Cell};

/// `drachma group`.
#[derive(Clone, Debug, Subcommand)]
pub enum GroupCommand {
    /// Show every group: its members, its leader and its size
    List,
    /// Create a group, and move shards to it until all groups have the same number
    Add {
        /// The group and its nodes
        #[command(flatten)]
        place: Place,
        /// Move no shards to it
        #[arg(long)]
        empty: bool,
        /// How fast shards move
        #[command(flatten)]
        pace: Pace,
        /// Only show what would move, and the capacity to expect
        #[arg(long)]
        dry_run: bool,
    },
    /// Move all shards out of a group, and delete it; its id is never used again
    Remove {
        /// The group
        group: GroupId,
        /// How fast shards move
        #[command(flatten)]
        pace: Pace,
        /// Only show what would move, and the capacity to expect
        #[arg(long)]
        dry_run: bool,
    },
    /// End the quarantine of a group's replicas, after you have installed a build that can apply their entry
    Resume {
        /// The group
        group: GroupId,
    },
    /// Move a group to other nodes; its shards and read-only members stay
    Relocate {
        /// The group and its nodes
        #[command(flatten)]
        place: Place,
        /// How to make the change
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Trade again with a group that was restored from a backup alone, although it has lost writes
    AcceptLoss {
        /// The group that went back in time
        group: GroupId,
        /// Confirm that the lost writes are given up
        #[arg(long)]
        yes: bool,
    },
}

/// A group with the voters that it shall have.
#[derive(Args, Clone, Debug)]
pub struct Place {
    /// The group
    pub group: GroupId,
    /// The nodes with a full replica
    #[arg(required = true, value_delimiter = ',')]
    pub nodes: Vec<NodeId>,
    /// A further node that votes and keeps the newest log entries, but has no state and never leads
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    pub witness: Vec<NodeId>,
    /// Allow an even number of voters, which survives no more failures than one voter less
    #[arg(long)]
    pub even: bool,
}

impl Place {
    fn roles(&self, map: &ClusterMap) -> Result<BTreeMap<NodeId, Role>, Failure> {
        checks::nodes(map, &[&self.nodes[..], &self.witness].concat())?;
        let full = self.nodes.iter().map(|node| (*node, Role::Voter));
        Ok(full.chain(self.witness.iter().map(|node| (*node, Role::Witness))).collect())
    }

    /// The founding order, which does not depend on the order of the words.
    fn founding(&self) -> GroupFact {
        let [full, witnesses] = [&self.nodes, &self.witness].map(|nodes| BTreeSet::from_iter(nodes.iter().copied()));
        let founders = full.iter().chain(&witnesses).copied().collect();
        GroupFact::founding(self.group, founders, witnesses.into_iter().collect())
    }
}

/// Runs a command.
///
/// # Errors
/// Exit status 2 if a node or group does not exist, 1 if the change or a move is refused, 3 if a group has no leader or
/// nodes do not respond, 130 if it is interrupted.
pub async fn group(context: &Context, command: &GroupCommand) -> Outcome {
    let map = context.client.cluster_map(context.timeout).await?;
    let moving = |pace: &Pace, dry_run: &bool| MoveOptions { pace: *pace, detach: false, dry_run: *dry_run };
    match command {
        GroupCommand::List => list(context).await,
        GroupCommand::Add { place, empty, pace, dry_run } => {
            add(context, &map, place, *empty, moving(pace, dry_run)).await
        }
        GroupCommand::Remove { group, pace, dry_run } => remove(context, &map, *group, moving(pace, dry_run)).await,
        GroupCommand::Resume { group } => resume::resume(context, checks::group(&map, *group)?).await,
        GroupCommand::Relocate { place, options } => relocate(context, &map, place, *options).await,
        GroupCommand::AcceptLoss { group, yes } => accept_loss(context, &map, *group, *yes).await,
    }
}

/// Tells every replica of the other groups to forget how far `lost` had come.
async fn accept_loss(context: &Context, map: &ClusterMap, lost: GroupId, is_confirmed: bool) -> Outcome {
    if !map.open_groups().any(|fact| fact.group == lost) {
        return Err(Failure::usage(format!("there is no group {lost}")));
    }
    if !is_confirmed {
        let deed = format!("transfers that {lost} has forgotten will exist in the other groups only, for good");
        return Err(Failure::usage(deed).hint("see `group_went_back` in docs/guides/runbook.md; add --yes to confirm"));
    }
    let others = map.open_groups().filter(|fact| fact.group != lost);
    let call = OperatorCall::AcceptLoss(AcceptLossCall { group: lost });
    let calls: Vec<_> = others.flat_map(|fact| fact.nodes().map(|node| (node, fact.group, call.clone()))).collect();
    let answers = context.ask_all(calls.clone()).await;
    let silent = calls.iter().zip(answers).filter(|(_, answer)| !matches!(answer, Ok(OperatorAnswer::AcceptLoss(_))));
    let silent: BTreeSet<String> = silent.map(|((node, ..), _)| node.to_string()).collect();
    if !silent.is_empty() {
        let text = format!("no response from {}", Vec::from_iter(silent).join(", "));
        return Err(Failure::unavailable(text)
            .hint("the other nodes have accepted the loss; repeat the command when all are up"));
    }
    output::remark(format!("the other groups trade with {lost} again; run `drachma audit`"));
    Ok(Exit::Done)
}

/// Exit status 3 if a group has no leader.
async fn list(context: &Context) -> Outcome {
    let (groups, survey) = tokio::join!(replicas::of_all_groups(context), Survey::take(context));
    let mut rows = Vec::new();
    for group in &groups {
        let shards = survey.map.shards_of(group.id);
        let accounts: Option<u64> = shards.iter().map(|shard| Some(survey.size(*shard)?.accounts)).sum();
        let mut row = vec![Cell::text(group.id), Cell::maybe(group.leader().map(|(node, _)| node))];
        row.extend([Role::Voter, Role::Witness, Role::ReadOnly].map(|role| Cell::list(group.nodes(role))));
        row.extend([Cell::number(shards.len()), accounts.map_or(Cell::None, Cell::number)]);
        row.push(Cell::maybe(group.members.as_ref().and_then(goal::in_progress)));
        rows.push(row);
    }
    let headers = ["group", "leader", "voters", "witnesses", "read_only", "shards", "accounts", "change"];
    output::print(context.format, &headers, &rows)?;
    groups.iter().try_for_each(|group| group.leader().map(drop).ok_or_else(|| checks::no_leader(group.id)))?;
    Ok(Exit::Done)
}

/// The groups that may get or give shards. Omits those that have no shards and have never had a leader.
fn working<'a>(map: &'a ClusterMap, survey: &'a Survey) -> impl Iterator<Item = GroupId> + use<'a> {
    let works = |fact: &&GroupFact| !fact.may_found() || survey.map.owners.contains(&fact.group);
    map.open_groups().filter(works).map(|fact| fact.group)
}

/// Warns of the target groups that have fewer voters than a group from which they get a shard.
fn warn_of_fewer_copies<'a>(
    groups: impl Iterator<Item = &'a GroupFact>,
    survey: &Survey,
    targets: &BTreeMap<ShardId, GroupId>,
) {
    let voters: BTreeMap<GroupId, usize> = groups.map(|fact| (fact.group, fact.voters.len())).collect();
    let is_weaker = |(shard, to): &(&ShardId, &GroupId)| voters.get(to) < voters.get(&survey.owner(**shard).owner);
    let weaker: BTreeSet<GroupId> = targets.iter().filter(is_weaker).map(|(_, to)| *to).collect();
    for group in weaker {
        output::remark(format!(
            "warning: {group} has fewer voters than a group whose shards it gets, and survives fewer failures"
        ));
    }
}

async fn add(context: &Context, map: &ClusterMap, place: &Place, is_empty: bool, options: MoveOptions) -> Outcome {
    let (group, order) = (place.group, place.founding());
    let roles = place.roles(map)?;
    goal::judge(&roles, place.even, |_| true).map_err(|result| goal::refusal(group, &Members::default(), result))?;
    let exists = life::is_founded(map, &order)?;
    if !exists {
        checks::can_host(context, map, &order.founders).await?;
    }
    let (mut survey, mut targets) = (Survey::take(context).await, BTreeMap::new());
    let mut groups: BTreeSet<GroupId> = working(map, &survey).filter(|it| *it != group).collect();
    if !is_empty {
        survey.await_leaders(context, groups.clone()).await?;
        groups.insert(group);
        targets = shard::even(&survey, &groups).unwrap_or_default();
        // Moves between other groups keep their rate, or stay paused.
        targets.retain(|shard, to| *to == group || survey.undecided(*shard).is_none());
        warn_of_fewer_copies(map.open_groups().chain([&order]), &survey, &targets);
        forecast::show(context, &survey, &targets, options.pace, options.dry_run).await?;
    }
    let nodes = output::list(&order.founders);
    if options.dry_run {
        output::remark(format!("Dry run: {group} {} on {nodes}", if exists { "exists" } else { "would be created" }));
        return Ok(Exit::Done);
    }
    // The order may have reached only nodes that the others do not believe.
    if !exists || map.group(group) == Some(&order) {
        life::found(context, map, &order).await?;
    }
    if life::await_leader(context, group).await == Exit::Interrupted {
        return Ok(Exit::Interrupted);
    }
    output::remark(format!("{group} {} on {nodes}", if exists { "already exists" } else { "was created" }));
    if is_empty {
        return Ok(Exit::Done);
    }
    plan::carry_out(context, Survey::take(context).await, &targets, &options).await
}

async fn remove(context: &Context, map: &ClusterMap, group: GroupId, options: MoveOptions) -> Outcome {
    if map.group(group).is_some_and(|fact| fact.stage == GroupStage::Closed) {
        output::remark(format!("Nothing to do: {group} was already removed"));
        return Ok(Exit::Done);
    }
    let fact = checks::group(map, group)?;
    let nodes: Vec<NodeId> = fact.nodes().collect();
    let mut survey = Survey::take(context).await;
    if working(map, &survey).all(|it| it != group) && survey.leader(group).is_err() {
        return life::abandon(context, map, fact, options.dry_run).await;
    }
    let mut groups: BTreeSet<GroupId> = working(map, &survey).chain([group]).collect();
    survey.await_leaders(context, groups.clone()).await?;
    groups.remove(&group);
    let mut targets = shard::even(&survey, &groups).ok_or_else(|| {
        Failure::failed(format!("{group} is the only group, so its shards have nowhere to go"))
            .hint("`drachma group relocate` moves it to other nodes")
    })?;
    // The shards of other groups stay, however they are spread.
    targets.retain(|shard, _| [survey.owner(*shard).owner, survey.heading(*shard)].contains(&group));
    warn_of_fewer_copies(map.open_groups(), &survey, &targets);
    forecast::show(context, &survey, &targets, options.pace, options.dry_run).await?;
    if options.dry_run {
        output::remark(format!("Dry run: {group} would be removed"));
        return Ok(Exit::Done);
    }
    let mut exit =
        if targets.is_empty() { Exit::Done } else { plan::carry_out(context, survey, &targets, &options).await? };
    if exit == Exit::Done {
        exit = life::close(context, group).await?;
    }
    if exit == Exit::Done {
        output::remark(format!("{group} was removed"));
        let free: Vec<_> = nodes.iter().filter(|node| checks::hosted(map, **node).all(|it| it == group)).collect();
        if !free.is_empty() {
            let words = output::list(free).replace(',', "");
            output::remark(format!("hint: `drachma node remove {words}` removes the nodes that are in no group now"));
        }
    }
    Ok(exit)
}

async fn relocate(context: &Context, map: &ClusterMap, place: &Place, options: ChangeOptions) -> Outcome {
    checks::group(map, place.group)?;
    let wanted = place.roles(map)?;
    let led = replicas::led(context, place.group).await?;
    let others = led.members.nodes().filter(|node| !led.members.read_only.contains(node)).map(|node| (node, None));
    let mut roles: BTreeMap<NodeId, Option<Role>> = others.collect();
    roles.extend(wanted.into_iter().map(|(node, role)| (node, Some(role))));
    execute::carry_out(context, map, vec![Change { led, goal: Goal { roles, even: place.even } }], options).await
}
