//! The steps of a change of members.

use std::collections::BTreeMap;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::members::{FollowerStatus, MembersCall, MembersResult};
use drachma_protocol::message::operator::{LeaderStatus, NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::model::{MemberRole, MemberState, Members, REPLICAS_LIMIT};
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::placement::event::{MembersGoal, OrderKind, SkipCause, StepOrder, StepSkip, StepStage};
use drachma_protocol::quorum::Quorum;

use super::{Decision, Progress, RequestState, StepContext, no_leader};
use crate::placer::balancer::check_zones;

/// Why a group cannot be given the members of a goal.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum GoalRefusal {
    /// Its leader would refuse the order with this result.
    Members(MembersResult),
    /// A node cannot change from the first role to the second.
    OtherRole(NodeId, MemberRole, MemberRole),
}

/// The order that a goal still needs, if any. The leader validates it again. It is checked here so that a dry run is
/// accurate, and a plan for several groups is refused before it changes the first one.
///
/// # Errors
/// Why the group cannot have these members, or not now.
pub fn members_order(
    goal: &MembersGoal,
    members: &Members,
    is_up: impl Fn(NodeId) -> bool,
) -> Result<Option<MembersCall>, GoalRefusal> {
    if goal.is_ordered(members) {
        return Ok(None);
    }
    if !members.change.is_empty() {
        return Err(GoalRefusal::Members(MembersResult::Busy));
    }
    let mut call = MembersCall { after: members.last, ..MembersCall::default() };
    for (node, role) in goal.unordered(members) {
        match (MemberState::of(members, node).and_then(MemberState::future_role), role) {
            (_, None) => call.remove.push(node),
            (None | Some(MemberRole::ReadOnly), Some(MemberRole::Voter)) => call.add.push(node),
            (None, Some(MemberRole::Witness)) => call.add_witnesses.push(node),
            (None, Some(MemberRole::ReadOnly)) => call.add_read_only.push(node),
            (Some(role), Some(wanted)) => return Err(GoalRefusal::OtherRole(node, role, wanted)),
        }
    }
    let roles = goal.result(members);
    let voters = roles.values().filter(|role| **role != MemberRole::ReadOnly).count();
    // A group that has an even number of voters needs no permission to keep it.
    call.even = goal.even || voters == members.voters.len();
    check_members(&roles, call.even, is_up).map_err(GoalRefusal::Members)?;
    Ok(Some(call))
}

/// Checks the voters once the goal is reached.
///
/// # Errors
/// Those of [`check_zones`].
pub fn check_members_zones(goal: &MembersGoal, members: &Members, map: &ClusterMap) -> Result<(), String> {
    let before: Vec<NodeId> = members.voters.iter().map(|member| member.node).collect();
    let after = goal.result(members).into_iter().filter(|(_, role)| *role != MemberRole::ReadOnly);
    check_zones(map, goal.group, &before, &after.map(|(node, _)| node).collect::<Vec<_>>())
}

/// Whether a group can work with these members.
///
/// # Errors
/// The result with which a leader would refuse them.
pub fn check_members(
    roles: &BTreeMap<NodeId, MemberRole>,
    even: bool,
    is_up: impl Fn(NodeId) -> bool,
) -> Result<(), MembersResult> {
    let with = |wanted: MemberRole| roles.iter().filter(move |(_, role)| **role == wanted).map(|(node, _)| *node);
    let full = with(MemberRole::Voter).count();
    let witnesses = with(MemberRole::Witness).count();
    let up = with(MemberRole::Voter).chain(with(MemberRole::Witness)).filter(|node| is_up(*node)).count();
    let voters = full + witnesses;
    match voters {
        _ if voters.max(roles.len() - voters) > REPLICAS_LIMIT => Err(MembersResult::TooMany),
        _ if !Members::is_valid_size(voters, witnesses) => Err(MembersResult::NoState),
        _ if voters % 2 == 0 && !even => Err(MembersResult::Even),
        _ if !Quorum::new(voters).is_quorum(up) || !with(MemberRole::Voter).any(is_up) => Err(MembersResult::NoQuorum),
        _ => Ok(()),
    }
}

/// Explains a refusal. `change` describes the group's change in progress.
pub fn members_refusal(group: GroupId, refusal: GoalRefusal, change: Option<&str>) -> String {
    let result = match refusal {
        GoalRefusal::Members(result) => result,
        GoalRefusal::OtherRole(node, role, _) => return format!("{node} already has the role {role} in {group}"),
    };
    match result {
        MembersResult::Outdated => format!("another order has changed the members of {group} meanwhile"),
        MembersResult::Busy => format!("{group} is already {}", change.unwrap_or("changing its members")),
        MembersResult::TooMany => format!("{group} would have more than {REPLICAS_LIMIT} voters or read-only members"),
        MembersResult::Even => {
            format!("{group} would have an even number of voters, which survives no more failures than one voter less")
        }
        MembersResult::NoState => format!("{group} would have too few full replicas, or too many witnesses"),
        MembersResult::NoQuorum => format!("{group} would stop: too few of its remaining voters are up"),
        MembersResult::HasHole => {
            format!("a replica of {group} has a damaged disk, and the one to remove may have the last good copy")
        }
        MembersResult::Ordered | MembersResult::AlreadyMember | MembersResult::NotMember | MembersResult::Invalid => {
            format!("{group} has refused the change: {result:?}")
        }
    }
}

pub(super) fn decide(goal: &MembersGoal, stage: &StepStage, cx: &mut StepContext<'_>) -> Decision {
    cx.require_open(goal.group)?;
    let answer = cx.ask_leader(goal.group, OperatorCall::LeaderStatus(NoArguments {}))?;
    let OperatorAnswer::LeaderStatus(LeaderStatus { members: Some(members), followers, .. }) = answer else {
        return Err(no_leader(goal.group));
    };
    let step = MembersStep { goal, members, followers };
    let version = u64::from(members.last.0);
    match stage {
        StepStage::Sending(order) if version == order.version => step.send(*order, cx),
        StepStage::Sending(order) if version > order.version => {
            Ok(Progress::Enter(if goal.is_ordered(members) { StepStage::Running(*order) } else { StepStage::PLANNED }))
        }
        StepStage::Running(order) if version > order.version => step.watch(*order, cx),
        StepStage::Cancelling((order, skip)) if version > order.version => step.cancel(skip, cx),
        StepStage::Planned(_) => step.plan(cx),
        // The report is a deposed leader's.
        _ => Err(no_leader(goal.group)),
    }
}

/// A goal, and the report of its group's leader.
struct MembersStep<'a> {
    goal: &'a MembersGoal,
    members: &'a Members,
    followers: &'a [FollowerStatus],
}

impl MembersStep<'_> {
    /// The number of entries that a replica lacks, if the leader hears it.
    fn lag(&self, node: NodeId) -> Option<u64> {
        self.followers.iter().find(|follower| follower.node == node && follower.is_heard).map(|follower| follower.lag)
    }

    fn refused(&self, refusal: GoalRefusal) -> Progress {
        let text = members_refusal(self.goal.group, refusal, self.members.describe_change().as_deref());
        match refusal {
            GoalRefusal::Members(MembersResult::Busy | MembersResult::Outdated) => Progress::Wait(text),
            GoalRefusal::Members(MembersResult::NoQuorum) => Progress::Unresponsive(text),
            _ => Progress::refused(text),
        }
    }

    /// A new member that was removed from the cluster, and so will never be ready.
    fn removed(&self, cx: &StepContext<'_>) -> Option<String> {
        let mut new = self.goal.roles.iter().filter(|(_, role)| role.is_some());
        let (node, _) = new.find(|(node, _)| cx.cluster.map.node(*node).is_some_and(|fact| fact.is_removed))?;
        Some(format!("{node} was removed from the cluster, so it cannot join {}", self.goal.group))
    }

    fn plan(&self, cx: &StepContext<'_>) -> Decision {
        if let Some(text) = self.removed(cx) {
            return Ok(Progress::refused(text));
        }
        let is_heard = |node: NodeId| self.lag(node).is_some();
        let is_up = |node| self.members.voter(node).is_none() || is_heard(node);
        let order = StepOrder { verb: OrderKind::Start, group: self.goal.group, version: self.members.last.0.into() };
        Ok(match members_order(self.goal, self.members, is_up) {
            Ok(Some(_)) => {
                cx.unless_forced(check_members_zones(self.goal, self.members, cx.cluster.map))?;
                Progress::Enter(StepStage::Sending(order))
            }
            // The group has already accepted such an order. Record the version before the current one, because a
            // running step expects the group to be past its order's version.
            Ok(None) => {
                Progress::Enter(StepStage::Running(StepOrder { version: order.version.saturating_sub(1), ..order }))
            }
            Err(refusal) => {
                match (self.refused(refusal), self.members.change.joining().find(|node| !is_heard(*node))) {
                    // The blocking change may belong to no event and never end, so this wait must be able to time out.
                    (Progress::Wait(text), Some(node)) => {
                        Progress::Unresponsive(format!("{text}; no response from {node}"))
                    }
                    (progress, _) => progress,
                }
            }
        })
    }

    /// Sends the logged order. The membership is still at the order's version, so every placer derives the same call.
    fn send(&self, order: StepOrder, cx: &mut StepContext<'_>) -> Decision {
        assert_eq!(u64::from(self.members.last.0), order.version, "the order was planned for other members");
        let Ok(Some(call)) = members_order(self.goal, self.members, |_| true) else {
            return Ok(Progress::Enter(StepStage::PLANNED));
        };
        let OperatorAnswer::ChangeMembers(done) = cx.ask_leader(order.group, OperatorCall::ChangeMembers(call))? else {
            return Err(no_leader(order.group));
        };
        Ok(match (done.result, self.refused(GoalRefusal::Members(done.result))) {
            (MembersResult::Ordered, _) => Progress::Enter(StepStage::Running(order)),
            // An earlier copy of the order may be the cause. The next report will show that.
            (MembersResult::Outdated | MembersResult::Busy, waiting) | (_, waiting @ Progress::Enter(_)) => waiting,
            (_, waiting) => cx.retry(waiting),
        })
    }

    fn watch(&self, order: StepOrder, cx: &mut StepContext<'_>) -> Decision {
        let group = self.goal.group;
        let members = self.members;
        if !self.goal.is_ordered(members) {
            let text = format!("another order has cancelled the change of {group}");
            return Ok(Progress::Enter(StepStage::Skipped(StepSkip::new(SkipCause::Cancelled, text))));
        }
        if let Some(text) = self.removed(cx) {
            return Ok(Progress::Enter(StepStage::Cancelling((order, StepSkip::new(SkipCause::Refused, text)))));
        }
        let mut parts: Vec<_> =
            members.describe_change().filter(|_| self.goal.open(members).next().is_some()).into_iter().collect();
        // Once the voters are exchanged, only silent voters delay the end.
        let is_stuck = members.change.is_empty()
            || check_members(&self.goal.result(members), true, |node| self.lag(node).is_some()).is_err();
        let mut is_silent = is_stuck && !parts.is_empty();
        for (node, role) in self.goal.roles.iter().copied() {
            let state = match role {
                // A read-only member is one at once, but is of no use before it has the state.
                Some(MemberRole::ReadOnly) => {
                    match cx.ask(Some(node), group, OperatorCall::ReplicaStatus(NoArguments {})) {
                        RequestState::Answer(OperatorAnswer::ReplicaStatus(status)) if status.read_only => continue,
                        RequestState::Answer(_) => Some(format!("{node} is copying the state")),
                        _ => None,
                    }
                }
                Some(_) if members.voter(node).is_none() => {
                    self.lag(node).map(|lag| format!("{node} is {lag} entries behind"))
                }
                _ => continue,
            };
            let copy = FollowerStatus::copy_of(self.followers, node);
            let state = copy.map(|copy| format!("{node} is {copy}")).or(state);
            is_silent |= state.is_none();
            parts.push(state.unwrap_or_else(|| format!("no response from {node}")));
        }
        let text = format!("{group}: {}", parts.join("; "));
        Ok(if parts.is_empty() {
            Progress::done()
        } else if is_silent {
            Progress::Unresponsive(text)
        } else {
            Progress::Wait(text)
        })
    }

    fn cancel(&self, skip: &StepSkip, cx: &mut StepContext<'_>) -> Decision {
        let group = self.goal.group;
        let members = self.members;
        if self.goal.is_ordered(members) {
            if self.goal.open(members).any(|(node, _)| MemberState::of(members, node) != Some(MemberState::Retired)) {
                let call = MembersCall { after: members.last, cancel: true, ..MembersCall::default() };
                cx.ask_leader(group, OperatorCall::ChangeMembers(call))?;
                return Ok(Progress::Unresponsive(format!("{group} has not cancelled its change yet")));
            }
            // It is too late. Only a read-only member may still be missing.
            let is_read_only = |(_, role): &(NodeId, Option<MemberRole>)| *role == Some(MemberRole::ReadOnly);
            if skip.cause == SkipCause::Cancelled || !self.goal.roles.iter().any(is_read_only) {
                return Ok(Progress::done());
            }
        }
        Ok(Progress::Enter(StepStage::Skipped(skip.clone())))
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::{Incarnation, ReplicaId};
    use drachma_protocol::model::Member;

    use super::*;

    const VOTER: Option<MemberRole> = Some(MemberRole::Voter);

    fn members(count: u16) -> Members {
        let incarnation = Incarnation::new(1, false);
        Members::initial(
            (1..=count).map(|n| Member { replica: ReplicaId(n.into()), node: NodeId(n), incarnation }).collect(),
        )
    }

    fn goal(roles: &[(u16, Option<MemberRole>)]) -> MembersGoal {
        let roles = roles.iter().map(|(node, role)| (NodeId(*node), *role)).collect();
        MembersGoal { group: GroupId(1), roles, even: false }
    }

    /// The order that these roles need while n3 is down, or the text of its refusal.
    fn order(members: &Members, roles: &[(u16, Option<MemberRole>)]) -> Result<Option<MembersCall>, String> {
        let explain = |refusal| members_refusal(GroupId(1), refusal, members.describe_change().as_deref());
        members_order(&goal(roles), members, |node| node != NodeId(3)).map_err(explain)
    }

    #[test]
    fn a_replacement_is_one_order_and_a_repeated_command_waits_for_it() {
        let mut members = members(3);
        let roles = [(3, None), (4, VOTER)];
        let call = order(&members, &roles).unwrap().unwrap();
        assert_eq!((call.after, &call.add[..], &call.remove[..]), (ReplicaId(3), &[NodeId(4)][..], &[NodeId(3)][..]));
        members.change.add = call.add;
        members.change.remove = call.remove;
        assert_eq!(order(&members, &roles), Ok(None));
        assert_eq!(order(&members, &[(3, None), (5, VOTER)]), Err("g1 is already adding n4, removing n3".to_owned()));
        members = members.admit(NodeId(4), Incarnation::new(2, false)).retire(NodeId(3));
        assert_eq!((order(&members, &roles), goal(&roles).open(&members).count()), (Ok(None), 1));
        members.retired.clear();
        assert_eq!(goal(&roles).open(&members).count(), 0);
    }

    #[test]
    fn members_that_cannot_work_are_refused() {
        let witness = Some(MemberRole::Witness);
        let many: Vec<_> = (4..10).map(|node| (node, VOTER)).collect();
        let cases: [(&[_], _); 6] = [
            (&[(4, VOTER)], "even number"),
            (&many, "more than 7"),
            (&[(1, None), (2, None), (3, None)], "too few full replicas"),
            (&[(2, None), (3, None), (4, witness), (5, witness)], "too few full replicas"),
            (&[(1, None), (2, None)], "would stop"),
            (&[(1, witness)], "already has the role voter"),
        ];
        for (roles, part) in cases {
            let message = order(&members(3), roles).unwrap_err();
            assert!(message.contains(part), "{roles:?}: {message}");
        }
    }

    #[test]
    fn a_group_of_two_needs_no_permission_to_keep_two_voters() {
        for roles in [&[(2, None), (4, VOTER)][..], &[(4, Some(MemberRole::ReadOnly))]] {
            assert!(order(&members(2), roles).unwrap().unwrap().even);
        }
    }
}
