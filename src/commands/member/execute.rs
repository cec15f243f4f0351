//! Shows changes of members, orders them, and waits for them.
//!
//! A group carries out a change on its own once it is ordered, so the command can end at any moment. Groups change one after
//! another, because their copies would compete for the same nodes.

use std::time::Duration;

use drachma_protocol::ids::{GroupId, NodeId, ReplicaId};
use drachma_protocol::message::members::{MembersCall, MembersDone, MembersResult};
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::model::Members;
use drachma_protocol::placement::cluster::ClusterMap;
use tokio::time::{Instant, sleep};

use super::goal::{Goal, Role, in_progress, refusal};
use super::replicas::{self, LeaderView};
use super::{ChangeOptions, checks};
use crate::commands::Context;
use crate::commands::context::{ELECTION, unexpected};
use crate::commands::estimate::{self, SNAPSHOT_RATE};
use crate::exit::{Exit, Failure, Outcome};
use crate::output::{self, Cell};
use crate::progress::Progress;

/// The polling interval is a tenth of the time since the order, within these limits.
const SHORTEST_POLL: Duration = Duration::from_millis(10);
const LONGEST_POLL: Duration = Duration::from_millis(250);
/// Changes that end sooner need no status line.
const QUIET: Duration = Duration::from_secs(1);

/// What a command wants of one group.
pub(in crate::commands) struct Change {
    /// The state for which the goal was made.
    pub(in crate::commands) led: LeaderView,
    pub(in crate::commands) goal: Goal,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Stage {
    Planned,
    Ordered,
    Done(Duration),
    Cancelled,
}

struct Step {
    change: Change,
    /// `None` if an earlier command has given the order.
    call: Option<MembersCall>,
    stage: Stage,
}

impl Step {
    fn joining(&self) -> impl Iterator<Item = (NodeId, Role)> + use<'_> {
        self.change.goal.open(&self.change.led.members).filter_map(|(node, role)| Some((node, role?)))
    }

    /// The first columns of its row: `group`, `add` and `remove`.
    fn cells(&self) -> Vec<Cell> {
        let Change { led, goal } = &self.change;
        let named = |(node, role)| if role == Role::Voter { format!("{node}") } else { format!("{node}({role})") };
        let leaving = goal.open(&led.members).filter(|(_, role)| role.is_none()).map(|(node, _)| node);
        vec![Cell::text(led.group), Cell::list(self.joining().map(named)), Cell::list(leaving)]
    }

    fn row(&self) -> Vec<Cell> {
        let (result, took) = match self.stage {
            Stage::Planned => ("not_started", Cell::None),
            Stage::Ordered => ("changing", Cell::None),
            Stage::Done(took) => ("changed", Cell::number(took.as_millis() as u64)),
            Stage::Cancelled => ("cancelled", Cell::None),
        };
        self.cells().into_iter().chain([Cell::text(result), took]).collect()
    }
}

/// Brings groups to their goals, or only shows what that takes. Changes nothing if one of the goals is refused.
pub(in crate::commands) async fn carry_out(
    context: &Context,
    map: &ClusterMap,
    changes: Vec<Change>,
    options: ChangeOptions,
) -> Outcome {
    let mut steps = plan(context, map, changes).await?;
    if steps.is_empty() {
        return Ok(Exit::Done);
    }
    preview(context, &steps, options.dry_run).await?;
    if options.dry_run {
        return Ok(Exit::Done);
    }
    let mut progress = Progress::without_end();
    let outcome = tokio::select! {
        biased;
        _ = tokio::signal::ctrl_c() => Ok(Exit::Interrupted),
        ended = run(context, &mut steps, options.detach, &mut progress) => ended.map(|()| Exit::Done),
    };
    progress.end();
    if steps.iter().any(|step| step.stage != Stage::Planned) {
        let rows: Vec<Vec<Cell>> = steps.iter().map(Step::row).collect();
        output::print(context.format, &["group", "add", "remove", "result", "ms"], &rows)?;
    }
    if steps.iter().any(|step| step.stage == Stage::Ordered) {
        output::remark(
            "Started changes continue; `drachma member list` shows them, and `drachma member cancel` ends one",
        );
    }
    if matches!(outcome, Ok(Exit::Interrupted)) {
        output::remark("Interrupted; repeat the command to finish the plan");
    }
    outcome
}

/// A step for each group that has not reached its goal.
async fn plan(context: &Context, map: &ClusterMap, changes: Vec<Change>) -> Result<Vec<Step>, Failure> {
    let old = changes.iter().flat_map(|change| change.led.members.nodes()).collect();
    let up = checks::responding(context, &old).await;
    let (mut steps, mut new) = (Vec::new(), Vec::new());
    for change in changes {
        let Change { led: LeaderView { group, members, .. }, goal } = &change;
        if goal.open(members).next().is_none() {
            let voters = output::list(members.voters.iter().map(|member| member.node));
            let others = output::list(&members.read_only);
            let others = if others.is_empty() { others } else { format!(", and the read-only members {others}") };
            output::remark(format!("Nothing to do: {group} has the voters {voters}{others}"));
            continue;
        }
        // New nodes are checked below, with a better message.
        let call = goal.order(*group, members, |node| up.contains(&node) || !old.contains(&node))?;
        new.extend(call.iter().flat_map(|call| [&call.add, &call.add_witnesses, &call.add_read_only]).flatten());
        steps.push(Step { change, call, stage: Stage::Planned });
    }
    checks::can_host(context, map, &new).await?;
    Ok(steps)
}

/// Shows what each new full replica has to copy: as the result of a dry run, otherwise as remarks.
async fn preview(context: &Context, steps: &[Step], is_dry_run: bool) -> Result<(), Failure> {
    let mut rows = Vec::new();
    for step in steps {
        let LeaderView { group, leader, .. } = step.change.led;
        let copying: Vec<NodeId> = step.joining().filter(|(_, role)| *role != Role::Witness).map(|it| it.0).collect();
        let size = if copying.is_empty() { 0 } else { estimate::group_bytes(context, group, leader).await? };
        let seconds = size.div_ceil(SNAPSHOT_RATE).max(1);
        if !is_dry_run && !copying.is_empty() {
            let (size, time) = (output::bytes(size), estimate::time(seconds));
            output::remark(format!("Copying {group} to {}: about {size}, {time}", output::list(copying)));
        }
        rows.push(step.cells().into_iter().chain([size, seconds].map(Cell::number)).collect());
    }
    if is_dry_run {
        output::print(context.format, &["group", "add", "remove", "bytes", "seconds"], &rows)?;
        output::remark("Dry run: nothing has changed; bytes and seconds are estimates");
    }
    Ok(())
}

async fn run(context: &Context, steps: &mut [Step], detach: bool, progress: &mut Progress) -> Result<(), Failure> {
    let begun = Instant::now();
    for step in steps {
        let (at, Change { led, goal }) = (Instant::now(), &step.change);
        let ordered = match &step.call {
            Some(call) => order(context, led, call.clone(), |members| goal.is_ordered(members)).await?,
            None => led.members.last,
        };
        step.stage = Stage::Ordered;
        while !detach && step.stage == Stage::Ordered {
            sleep((at.elapsed() / 10).clamp(SHORTEST_POLL, LONGEST_POLL)).await;
            let doing = match replicas::led(context, led.group).await {
                // A deposed leader, or one that has not applied the order yet.
                Ok(now) if now.members.last < ordered => continue,
                Ok(now) if !goal.is_ordered(&now.members) => {
                    step.stage = Stage::Cancelled;
                    return Err(Failure::failed(format!("another order has cancelled the change of {}", led.group)));
                }
                Ok(now) => {
                    if begun.elapsed() >= QUIET {
                        check_not_removed(context, &now, goal).await?;
                    }
                    awaited(context, &now, goal).await
                }
                Err(failure) => Some(failure.message),
            };
            match doing {
                None => step.stage = Stage::Done(at.elapsed()),
                Some(doing) if begun.elapsed() >= QUIET => progress.draw(begun.elapsed(), |_| doing),
                Some(_) => {}
            }
        }
    }
    Ok(())
}

/// Fails if the group waits for a node that was removed from the cluster at the time of the order.
async fn check_not_removed(context: &Context, led: &LeaderView, goal: &Goal) -> Result<(), Failure> {
    let is_silent = |node: &&NodeId| goal.roles[node].is_some() && led.lag(**node).is_none();
    let silent: Vec<NodeId> = goal.roles.keys().filter(is_silent).copied().collect();
    if silent.is_empty() {
        return Ok(());
    }
    // The leader's map suffices, and a silent node would delay a question to all.
    let answer = context.ask(led.leader, GroupId::NONE, OperatorCall::Cluster(NoArguments {})).await;
    let Ok(OperatorAnswer::Cluster(page)) = answer else { return Ok(()) };
    let is_removed = |node: &NodeId| page.map.node(*node).is_some_and(|fact| fact.is_removed);
    let Some(node) = silent.into_iter().find(is_removed) else { return Ok(()) };
    let group = led.group;
    let undo = match led.members.change.joining().any(|other| other == node) {
        true => format!("`drachma member cancel {group}` ends the change"),
        false => format!("`drachma member remove {group} {node}` takes it out of the group"),
    };
    Err(Failure::failed(format!("{node} was removed from the cluster meanwhile, so {group} waits for it in vain"))
        .hint(undo))
}

/// What the group still waits for; `None` if it has reached the goal.
async fn awaited(context: &Context, led: &LeaderView, goal: &Goal) -> Option<String> {
    let mut parts: Vec<String> =
        in_progress(&led.members).filter(|_| goal.open(&led.members).next().is_some()).into_iter().collect();
    for node in led.members.change.joining().filter(|node| goal.roles.contains_key(node)) {
        parts.push(match led.lag(node) {
            Some(lag) => format!("{node} is {lag} entries behind"),
            None => format!("no response from {node}"),
        });
    }
    // A read-only member is one at once, but is of no use before it has the state.
    for (node, _) in goal.roles.iter().filter(|(_, role)| **role == Some(Role::ReadOnly)) {
        let call = OperatorCall::ReplicaStatus(NoArguments {});
        match context.ask(*node, led.group, call).await {
            Ok(OperatorAnswer::ReplicaStatus(status)) if status.read_only => {}
            Ok(_) => parts.push(format!("{node} is copying the state")),
            Err(_) => parts.push(format!("no response from {node}")),
        }
    }
    (!parts.is_empty()).then(|| format!("{}: {}", led.group, parts.join("; ")))
}

/// Sends an order to the leader until one reports the result, and returns a version of the members that has it. The order names
/// the members for which it was made, so it takes effect at most once (hazard G38). If they have changed, `is_ordered`
/// tells whether that was an earlier copy of it.
async fn order(
    context: &Context,
    LeaderView { group, members: base, .. }: &LeaderView,
    mut call: MembersCall,
    is_ordered: impl Fn(&Members) -> bool,
) -> Result<ReplicaId, Failure> {
    let (group, end) = (*group, Instant::now() + context.timeout + ELECTION);
    loop {
        let led = replicas::led(context, group).await?;
        let failure = match context.ask(led.leader, group, OperatorCall::ChangeMembers(call.clone())).await {
            Ok(OperatorAnswer::ChangeMembers(MembersDone { result, members })) => match result {
                MembersResult::Ordered => return Ok(ReplicaId(call.after.0.saturating_add(1))),
                MembersResult::Outdated if members.last > call.after && is_ordered(&members) => return Ok(members.last),
                // The previous change has only released its retired voters.
                MembersResult::Outdated if is_release(base, &members) => {
                    call.after = members.last;
                    refusal(group, &members, result)
                }
                // A new leader has not heard its followers yet, or the previous change is about to end.
                MembersResult::NoQuorum | MembersResult::Busy => refusal(group, &members, result),
                _ => return Err(refusal(group, &members, result)),
            },
            Ok(other) => return Err(unexpected(&other)),
            Err(error) => Failure::unavailable(format!("{group} has not confirmed the order: {error}"))
                .hint("it may still take effect; repeating the command is safe"),
        };
        if Instant::now() >= end {
            return Err(failure);
        }
        sleep(5 * SHORTEST_POLL).await;
    }
}

/// Whether `now` differs from `base` only in that its retired voters are gone.
fn is_release(base: &Members, now: &Members) -> bool {
    !base.retired.is_empty() && *now == Members { retired: Vec::new(), ..base.next() }
}

/// Gives up a group's change of members. Exit status 1 if it is too late for that.
pub(super) async fn cancel(context: &Context, group: GroupId) -> Outcome {
    let led = replicas::led(context, group).await?;
    let members = &led.members;
    if members.change.is_empty() {
        output::remark(format!("Nothing to do: {group} has no change that can be cancelled"));
        return Ok(Exit::Done);
    }
    let call = MembersCall { after: members.last, cancel: true, ..MembersCall::default() };
    order(context, &led, call, |now| now.change.is_empty() && now.voters == members.voters).await?;
    let (add, remove) = (Cell::list(members.change.joining()), Cell::list(&members.change.remove));
    let row = vec![Cell::text(group), add, remove, Cell::text("cancelled")];
    output::print(context.format, &["group", "add", "remove", "result"], &[row])?;
    // A relocation may have exchanged some voters already.
    output::remark(format!("The voters of {group} are {}", output::list(members.voters.iter().map(|it| it.node))));
    Ok(Exit::Done)
}
