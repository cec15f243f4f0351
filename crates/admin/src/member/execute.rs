//! Submits membership changes, and waits for them.
//!
//! A group completes a change on its own once it is ordered, so the caller can stop at any moment.

use std::time::Duration;

use drachma_protocol::ids::{GroupId, NodeId, ReplicaId};
use drachma_protocol::message::members::{MembersCall, MembersDone, MembersResult};
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::model::Members;
use drachma_protocol::placement::cluster::ClusterMap;
use tokio::time::{Instant, sleep};

use super::goal::{Goal, refusal};
use crate::admin::ELECTION;
use crate::estimate::{self, SNAPSHOT_RATE};
use crate::replicas::{self, LeaderView};
use crate::standing::in_progress;
use crate::{Admin, CatchUp, Error, Role, Waiting, checks};

/// The polling interval is a tenth of the time since the order, within these limits.
const SHORTEST_POLL: Duration = Duration::from_millis(10);
const LONGEST_POLL: Duration = Duration::from_millis(250);
/// How long new members may be silent before the cluster map is checked for their removal.
const REMOVAL_CHECK_DELAY: Duration = Duration::from_secs(1);

/// Changes to the members of one or more groups.
#[derive(Debug)]
pub struct Plan {
    steps: Vec<Step>,
    unchanged: Vec<(GroupId, Members)>,
}

/// The change of one group.
#[derive(Debug)]
pub struct Step {
    /// The state for which the goal was made.
    led: LeaderView,
    goal: Goal,
    /// `None` if the order was given before.
    call: Option<MembersCall>,
    stage: Stage,
}

/// How far a group's change has got.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Stage {
    /// This plan has not ordered it.
    Planned,
    /// It is ordered, and continues without the caller.
    Ordered,
    /// The group has its new members; the change took this long.
    Done(Duration),
    /// Another order has cancelled it.
    Cancelled,
}

/// An estimate of what the new replicas of a group must copy.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Estimate {
    /// The nodes that copy the state. Witnesses do not.
    pub nodes: Vec<NodeId>,
    /// The size of one copy; 0 if there is none.
    pub bytes: u64,
    /// The time under load; at least 1.
    pub seconds: u64,
}

impl Step {
    /// The group.
    pub fn group(&self) -> GroupId {
        self.led.group
    }

    /// The nodes that get a role.
    pub fn joining(&self) -> impl Iterator<Item = (NodeId, Role)> + use<'_> {
        self.goal.open(&self.led.members).filter_map(|(node, role)| Some((node, role?)))
    }

    /// The nodes that leave the group.
    pub fn leaving(&self) -> impl Iterator<Item = NodeId> + use<'_> {
        self.goal.open(&self.led.members).filter(|(_, role)| role.is_none()).map(|(node, _)| node)
    }

    /// How far the change has got.
    pub fn stage(&self) -> Stage {
        self.stage
    }

    /// Estimates what the new replicas must copy.
    ///
    /// # Errors
    /// If the leader does not respond.
    pub async fn estimate(&self, admin: &Admin) -> Result<Estimate, Error> {
        let nodes: Vec<NodeId> = self.joining().filter(|(_, role)| *role != Role::Witness).map(|it| it.0).collect();
        let bytes =
            if nodes.is_empty() { 0 } else { estimate::group_bytes(admin, self.led.group, self.led.leader).await? };
        Ok(Estimate { nodes, bytes, seconds: bytes.div_ceil(SNAPSHOT_RATE).max(1) })
    }

    /// Returns a version of the members that has the order.
    async fn order(&mut self, admin: &Admin) -> Result<ReplicaId, Error> {
        let ordered = match &self.call {
            Some(call) => order(admin, &self.led, call.clone(), |members| self.goal.is_ordered(members)).await?,
            None => self.led.members.last,
        };
        self.stage = Stage::Ordered;
        Ok(ordered)
    }

    async fn execute(&mut self, admin: &Admin, progress: &mut impl FnMut(Waiting)) -> Result<(), Error> {
        let (begun, group) = (Instant::now(), self.led.group);
        let ordered = self.order(admin).await?;
        loop {
            sleep((begun.elapsed() / 10).clamp(SHORTEST_POLL, LONGEST_POLL)).await;
            let waiting = match replicas::led(admin, group).await {
                // A deposed leader, or one that has not applied the order yet.
                Ok(now) if now.members.last < ordered => continue,
                Ok(now) if !self.goal.is_ordered(&now.members) => {
                    self.stage = Stage::Cancelled;
                    return Err(Error::MembersCancelled(group));
                }
                Ok(now) => {
                    if begun.elapsed() >= REMOVAL_CHECK_DELAY {
                        check_not_removed(admin, &now, &self.goal).await?;
                    }
                    awaited(admin, &now, &self.goal).await
                }
                Err(_) => Some(Waiting::Leader(group)),
            };
            let Some(waiting) = waiting else {
                self.stage = Stage::Done(begun.elapsed());
                return Ok(());
            };
            progress(waiting);
        }
    }
}

impl Plan {
    /// A step for each group that has not reached its goal. Fails if one of the goals is refused.
    pub(crate) async fn new(admin: &Admin, map: &ClusterMap, goals: Vec<(LeaderView, Goal)>) -> Result<Plan, Error> {
        let old = goals.iter().flat_map(|(led, _)| led.members.nodes()).collect();
        let up = checks::responding(admin, &old).await;
        let (mut steps, mut unchanged, mut new) = (Vec::new(), Vec::new(), Vec::new());
        for (led, goal) in goals {
            if goal.open(&led.members).next().is_none() {
                unchanged.push((led.group, led.members));
                continue;
            }
            // New nodes are checked below, with a better message.
            let call = goal.order(led.group, &led.members, |node| up.contains(&node) || !old.contains(&node))?;
            new.extend(call.iter().flat_map(|call| [&call.add, &call.add_witnesses, &call.add_read_only]).flatten());
            steps.push(Step { led, goal, call, stage: Stage::Planned });
        }
        checks::can_host(admin, map, &new).await?;
        Ok(Plan { steps, unchanged })
    }

    /// A step for each group that changes.
    pub fn steps(&self) -> &[Step] {
        &self.steps
    }

    /// The groups that have the wanted members already.
    pub fn unchanged(&self) -> &[(GroupId, Members)] {
        &self.unchanged
    }

    /// Orders the changes, and waits for them. Groups change one after another, because their copies would compete for the same
    /// nodes.
    ///
    /// # Errors
    /// If a change is refused or cancelled, or a group does not confirm its order. No further change is started then.
    pub async fn execute(&mut self, admin: &Admin, mut progress: impl FnMut(Waiting)) -> Result<(), Error> {
        for step in &mut self.steps {
            step.execute(admin, &mut progress).await?;
        }
        Ok(())
    }

    /// Orders all changes, without waiting for them.
    ///
    /// # Errors
    /// Those of [`Plan::execute`].
    pub async fn start(&mut self, admin: &Admin) -> Result<(), Error> {
        for step in &mut self.steps {
            step.order(admin).await?;
        }
        Ok(())
    }
}

/// Fails if the group waits for a node that was removed from the cluster at the time of the order.
async fn check_not_removed(admin: &Admin, led: &LeaderView, goal: &Goal) -> Result<(), Error> {
    let is_silent = |node: &&NodeId| goal.roles[node].is_some() && led.lag(**node).is_none();
    let silent: Vec<NodeId> = goal.roles.keys().filter(is_silent).copied().collect();
    if silent.is_empty() {
        return Ok(());
    }
    // The leader's map suffices, and a silent node would delay a question to all.
    let answer = admin.ask(led.leader, GroupId::NONE, OperatorCall::Cluster(NoArguments {})).await;
    let Ok(OperatorAnswer::Cluster(page)) = answer else { return Ok(()) };
    let is_removed = |node: &NodeId| page.map.node(*node).is_some_and(|fact| fact.is_removed);
    let Some(node) = silent.into_iter().find(is_removed) else { return Ok(()) };
    let is_learner = led.members.change.joining().any(|other| other == node);
    Err(Error::NewMemberRemoved { node, group: led.group, is_learner })
}

/// What the group still waits for; `None` if it has reached the goal.
async fn awaited(admin: &Admin, led: &LeaderView, goal: &Goal) -> Option<Waiting> {
    let change = in_progress(&led.members).filter(|_| goal.open(&led.members).next().is_some());
    let mut replicas = Vec::new();
    for node in led.members.change.joining().filter(|node| goal.roles.contains_key(node)) {
        replicas.push((node, led.lag(node).map_or(CatchUp::Silent, CatchUp::Behind)));
    }
    // A read-only member is one at once, but is of no use before it has the state.
    for (node, role) in &goal.roles {
        if *role == Some(Role::ReadOnly) {
            match admin.ask(*node, led.group, OperatorCall::ReplicaStatus(NoArguments {})).await {
                Ok(OperatorAnswer::ReplicaStatus(status)) if status.read_only => {}
                Ok(_) => replicas.push((*node, CatchUp::Copying)),
                Err(_) => replicas.push((*node, CatchUp::Silent)),
            }
        }
    }
    (change.is_some() || !replicas.is_empty()).then_some(Waiting::Members { group: led.group, change, replicas })
}

/// Sends an order to the leader until one reports the result, and returns a version of the members that has it. The order names
/// the members for which it was made, so it takes effect at most once (hazard G38). If they have changed, `is_ordered`
/// tells whether that was an earlier copy of it.
async fn order(
    admin: &Admin,
    LeaderView { group, members: base, .. }: &LeaderView,
    mut call: MembersCall,
    is_ordered: impl Fn(&Members) -> bool,
) -> Result<ReplicaId, Error> {
    let (group, end) = (*group, Instant::now() + admin.timeout + ELECTION);
    loop {
        let led = replicas::led(admin, group).await?;
        let error = match admin.ask(led.leader, group, OperatorCall::ChangeMembers(call.clone())).await {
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
            Ok(other) => return Err(Error::unexpected(&other)),
            Err(error) => Error::MembersUnconfirmed(group, error),
        };
        if Instant::now() >= end {
            return Err(error);
        }
        sleep(5 * SHORTEST_POLL).await;
    }
}

/// Whether `now` differs from `base` only in that its retired voters are gone.
fn is_release(base: &Members, now: &Members) -> bool {
    !base.retired.is_empty() && *now == Members { retired: Vec::new(), ..base.next() }
}

/// Cancels a group's change of members, if its new voters are still catching up. Returns the members as they were before, with
/// that change; `None` if there is none to cancel.
///
/// # Errors
/// If the group does not exist or has no leader, or the change has ended meanwhile.
pub async fn cancel(admin: &Admin, group: GroupId) -> Result<Option<Members>, Error> {
    checks::group(&admin.cluster_map().await?, group)?;
    let led = replicas::led(admin, group).await?;
    let members = &led.members;
    if members.change.is_empty() {
        return Ok(None);
    }
    let call = MembersCall { after: members.last, cancel: true, ..MembersCall::default() };
    order(admin, &led, call, |now| now.change.is_empty() && now.voters == members.voters).await?;
    Ok(Some(led.members))
}
