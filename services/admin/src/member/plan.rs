//! The plan for changes of members, and the cancellation of one.

use std::time::Duration;

use drachma_actors::placer::{GoalRefusal, check_members_zones, members_order};
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::members::{MembersCall, MembersDone, MembersResult};
use drachma_protocol::message::operator::{OperatorAnswer, OperatorCall};
use drachma_protocol::model::Members;
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::placement::event::MembersGoal;
use tokio::time::{Instant, sleep};

use crate::admin::ELECTION_TIMEOUT;
use crate::estimate::{self, SNAPSHOT_RATE};
use crate::event::{self, ClusterEventKind, EventRequest, Goal};
use crate::replicas::{self, LeaderView};
use crate::{Admin, Error, Role, checks};

/// Interval between orders that a leader has not accepted.
const PAUSE: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub struct MembershipPlan {
    kind: ClusterEventKind,
    subject: String,
    steps: Vec<MembershipStep>,
    unchanged: Vec<(GroupId, Members)>,
    pub(super) omitted: Option<GroupId>,
}

#[derive(Debug)]
pub struct MembershipStep {
    /// The nodes that have not reached their roles yet.
    pub goal: MembersGoal,
    /// Why the step would violate the zone rule, if it would. Its event must then be forced.
    pub zone_risk: Option<String>,
    leader: NodeId,
}

/// An estimate of what the new replicas of a group must copy.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct CopyEstimate {
    /// The nodes that copy the state. Witnesses do not.
    pub nodes: Vec<NodeId>,
    /// The size of one copy; 0 if there is none.
    pub bytes: u64,
    /// The time under load; at least 1.
    pub seconds: u64,
}

impl MembershipStep {
    /// Estimates what the new replicas must copy.
    ///
    /// # Errors
    /// If the leader does not respond.
    pub async fn estimate(&self, admin: &Admin) -> Result<CopyEstimate, Error> {
        let copying = self.goal.roles.iter().filter(|(_, role)| role.is_some_and(|role| role != Role::Witness));
        let nodes: Vec<NodeId> = copying.map(|(node, _)| *node).collect();
        let bytes =
            if nodes.is_empty() { 0 } else { estimate::group_bytes(admin, self.goal.group, self.leader).await? };
        Ok(CopyEstimate { nodes, bytes, seconds: bytes.div_ceil(SNAPSHOT_RATE).max(1) })
    }
}

impl MembershipPlan {
    /// A step for each group that has not reached its goal. Fails if one of the goals is refused.
    pub(crate) async fn new(
        admin: &Admin,
        map: &ClusterMap,
        kind: ClusterEventKind,
        subject: String,
        goals: Vec<(LeaderView, MembersGoal)>,
    ) -> Result<MembershipPlan, Error> {
        let old = goals.iter().flat_map(|(view, _)| view.members.nodes()).collect();
        let up = checks::responding_nodes(admin, &old).await;
        let mut steps = Vec::new();
        let mut unchanged = Vec::new();
        let mut new = Vec::new();
        for (LeaderView { group, leader, members }, goal) in goals {
            let mut roles: Vec<_> = goal.open(&members).collect();
            if roles.is_empty() {
                unchanged.push((group, members));
                continue;
            }
            // New nodes are checked below, with a better message.
            let call = members_order(&goal, &members, |node| up.contains(&node) || !old.contains(&node));
            let call = call.map_err(|why| refusal(group, &members, why))?;
            let added = call.iter().flat_map(|call| [&call.add, &call.add_witnesses, &call.add_read_only]).flatten();
            new.extend(added.map(|node| (*node, members.format_version)));
            roles.sort_by_key(|(node, _)| *node);
            let zone_risk = check_members_zones(&goal, &members, map).err();
            steps.push(MembershipStep { goal: MembersGoal { roles, ..goal }, zone_risk, leader });
        }
        checks::can_host(admin, map, &new).await?;
        Ok(MembershipPlan { kind, subject, steps, unchanged, omitted: None })
    }

    /// A step for each group that changes.
    pub fn steps(&self) -> &[MembershipStep] {
        &self.steps
    }

    /// The groups that have the wanted members already.
    pub fn unchanged(&self) -> &[(GroupId, Members)] {
        &self.unchanged
    }

    /// The placement group, if the plan should change it but cannot, because it has no leader.
    pub fn omitted(&self) -> Option<GroupId> {
        self.omitted
    }

    /// The event that makes the changes, if there are any. Data groups change one after another, because their copies
    /// would compete for the same nodes.
    pub fn event(&self) -> Option<EventRequest> {
        let goals: Vec<_> = self.steps.iter().map(|step| Goal::Members(step.goal.clone())).collect();
        (!goals.is_empty()).then(|| event::request(self.kind, self.subject.clone(), goals))
    }
}

/// The error for an order that a group with these members refuses.
pub(crate) fn refusal(group: GroupId, members: &Members, why: GoalRefusal) -> Error {
    match why {
        GoalRefusal::Members(result) => Error::MembersRefused { group, result, change: members.describe_change() },
        GoalRefusal::OtherRole(node, role, wanted) => Error::OtherRole { node, group, role, wanted },
    }
}

/// Cancels a group's change of members, if its new voters are still catching up. Returns the members as they were
/// before, with that change; `None` if there is none to cancel. It needs no placement group; an event that has ordered
/// the change ends.
///
/// # Errors
/// If the group does not exist or has no leader, or the change has ended meanwhile.
pub async fn cancel(admin: &Admin, group: GroupId) -> Result<Option<Members>, Error> {
    checks::group(&admin.cluster_map().await?, group)?;
    let base = replicas::leader_view(admin, group).await?.members;
    if base.change.is_empty() {
        return Ok(None);
    }
    // The order names the membership for which it was made, so a retry can never cancel a later change.
    let call = MembersCall { after: base.last, cancel: true, ..MembersCall::default() };
    let deadline = Instant::now() + admin.timeout + ELECTION_TIMEOUT;
    loop {
        let leader = replicas::leader_view(admin, group).await?.leader;
        let error = match admin.ask(leader, group, OperatorCall::ChangeMembers(call.clone())).await {
            Ok(OperatorAnswer::ChangeMembers(MembersDone { result, members })) => {
                let error = refusal(group, &members, GoalRefusal::Members(result));
                match result {
                    MembersResult::Ordered => return Ok(Some(base)),
                    // That was an earlier copy of this order.
                    MembersResult::Outdated if members.change.is_empty() && members.voters == base.voters => {
                        return Ok(Some(base));
                    }
                    // A new leader has not heard its followers yet, or a step of the change is on its way.
                    MembersResult::NoQuorum | MembersResult::Busy => error,
                    _ => return Err(error),
                }
            }
            Ok(other) => return Err(Error::unexpected(&other)),
            Err(error) => Error::MembersUnconfirmed(group, error),
        };
        if Instant::now() >= deadline {
            return Err(error);
        }
        sleep(PAUSE).await;
    }
}
