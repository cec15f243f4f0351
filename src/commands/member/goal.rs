//! What a command wants of a group's members, and the order that achieves it. Has no I/O.

use std::collections::BTreeMap;
use std::fmt;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::members::{MembersCall, MembersResult};
use drachma_protocol::model::{Members, REPLICAS_LIMIT};
use drachma_protocol::quorum::Quorum;

use crate::exit::Failure;
use crate::output;

/// The kind of a member.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(in crate::commands) enum Role {
    Voter,
    Witness,
    ReadOnly,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Role::Voter => "voter",
            Role::Witness => "witness",
            Role::ReadOnly => "read-only",
        })
    }
}

/// The place of a node among the members of a group.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(in crate::commands) enum Standing {
    Member(Role),
    /// A learner, which gets this role when it has caught up.
    Joining(Role),
    /// It votes until the learners have caught up.
    Leaving(Role),
    /// It is removed, and keeps its replica until the others have that on disk.
    Retired,
}

impl Standing {
    pub(in crate::commands) fn of(members: &Members, node: NodeId) -> Option<Standing> {
        let role = members.voter(node).map(|it| if it.incarnation.is_witness() { Role::Witness } else { Role::Voter });
        Some(match role {
            Some(role) if members.change.remove.contains(&node) => Standing::Leaving(role),
            Some(role) => Standing::Member(role),
            None if members.change.add.contains(&node) => Standing::Joining(Role::Voter),
            None if members.change.add_witnesses.contains(&node) => Standing::Joining(Role::Witness),
            None if members.read_only.contains(&node) => Standing::Member(Role::ReadOnly),
            None if members.retired.contains(&node) => Standing::Retired,
            None => return None,
        })
    }

    /// Its role when the change in progress is complete.
    pub(in crate::commands) fn future(self) -> Option<Role> {
        match self {
            Standing::Member(role) | Standing::Joining(role) => Some(role),
            Standing::Leaving(_) | Standing::Retired => None,
        }
    }

    /// Its present role in one word.
    pub(in crate::commands) fn role(self) -> String {
        match self {
            Standing::Member(role) | Standing::Leaving(role) => role.to_string(),
            Standing::Joining(_) => "learner".to_owned(),
            Standing::Retired => "retired".to_owned(),
        }
    }

    /// What is about to happen to it.
    pub(in crate::commands) fn change(self) -> Option<String> {
        match self {
            Standing::Member(_) => None,
            Standing::Joining(role) => Some(format!("becomes a {role}")),
            Standing::Leaving(_) | Standing::Retired => Some("leaves".to_owned()),
        }
    }
}

/// The roles that some nodes shall have in a group; `None` for no replica. Other members stay as they are.
#[derive(Clone, Debug)]
pub(in crate::commands) struct Goal {
    pub(in crate::commands) roles: BTreeMap<NodeId, Option<Role>>,
    /// Whether the number of voters may become even.
    pub(in crate::commands) even: bool,
}

impl Goal {
    /// The goal that a node leaves; the caller adds its successor.
    pub(super) fn replacing(old: NodeId) -> Goal {
        Goal { roles: BTreeMap::from([(old, None)]), even: false }
    }

    /// The nodes that have not reached their roles yet.
    pub(super) fn open<'a>(&'a self, members: &'a Members) -> impl Iterator<Item = (NodeId, Option<Role>)> + 'a {
        let roles = self.roles.iter().map(|(node, role)| (*node, *role));
        roles.filter(|(node, role)| Standing::of(members, *node) != role.map(Standing::Member))
    }

    /// The nodes that will not reach their roles without a further order.
    fn unordered<'a>(&'a self, members: &'a Members) -> impl Iterator<Item = (NodeId, Option<Role>)> + 'a {
        self.open(members).filter(|(node, role)| Standing::of(members, *node).and_then(Standing::future) != *role)
    }

    /// Whether the goal is reached, or will be by the change in progress.
    pub(super) fn is_ordered(&self, members: &Members) -> bool {
        self.unordered(members).next().is_none()
    }

    /// The order that is still needed, if any. The leader judges it again; it is judged here so that a dry run tells the
    /// truth, and a command for several groups is refused before it has changed the first.
    pub(super) fn order(
        &self,
        group: GroupId,
        members: &Members,
        is_up: impl Fn(NodeId) -> bool,
    ) -> Result<Option<MembersCall>, Failure> {
        if self.is_ordered(members) {
            return Ok(None);
        }
        if !members.change.is_empty() {
            return Err(refusal(group, members, MembersResult::Busy));
        }
        let mut call = MembersCall { after: members.last, ..MembersCall::default() };
        for (node, role) in self.unordered(members) {
            match (Standing::of(members, node).and_then(Standing::future), role) {
                (_, None) => call.remove.push(node),
                (None | Some(Role::ReadOnly), Some(Role::Voter)) => call.add.push(node),
                (None, Some(Role::Witness)) => call.add_witnesses.push(node),
                (None, Some(Role::ReadOnly)) => call.add_read_only.push(node),
                (Some(old), Some(new)) => {
                    return Err(Failure::failed(format!("{node} already has the role {old} in {group}"))
                        .hint(format!("to give it the role {new}, remove it from the group and add it again")));
                }
            }
        }
        let future = |node| self.roles.get(&node).copied().unwrap_or_else(|| Standing::of(members, node)?.future());
        let all = members.nodes().chain(self.roles.keys().copied());
        let roles: BTreeMap<NodeId, Role> = all.filter_map(|node| Some((node, future(node)?))).collect();
        let voters = roles.values().filter(|role| **role != Role::ReadOnly).count();
        // A group that has an even number of voters needs no permission to keep it.
        call.even = self.even || voters == members.voters.len();
        judge(&roles, call.even, is_up).map_err(|result| refusal(group, members, result))?;
        Ok(Some(call))
    }
}

/// Whether a group can work with these members.
pub(in crate::commands) fn judge(
    roles: &BTreeMap<NodeId, Role>,
    even: bool,
    is_up: impl Fn(NodeId) -> bool,
) -> Result<(), MembersResult> {
    let with = |wanted: Role| roles.iter().filter(move |(_, role)| **role == wanted).map(|(node, _)| *node);
    let (full, witnesses) = (with(Role::Voter).count(), with(Role::Witness).count());
    let up = with(Role::Voter).chain(with(Role::Witness)).filter(|node| is_up(*node)).count();
    let voters = full + witnesses;
    match voters {
        _ if voters.max(roles.len() - voters) > REPLICAS_LIMIT => Err(MembersResult::TooMany),
        _ if !Members::may_have(voters, witnesses) => Err(MembersResult::NoState),
        _ if voters % 2 == 0 && !even => Err(MembersResult::Even),
        _ if !Quorum::new(voters).is_quorum(up) || !with(Role::Voter).any(is_up) => Err(MembersResult::NoQuorum),
        _ => Ok(()),
    }
}

/// The change in progress in words, such as `adding n10, removing n3`; `None` if there is none.
pub(in crate::commands) fn in_progress(members: &Members) -> Option<String> {
    let joining: Vec<NodeId> = members.change.joining().collect();
    let leaving = [&members.change.remove[..], &members.retired].concat();
    let parts = [("adding", joining), ("removing", leaving)].into_iter().filter(|(_, nodes)| !nodes.is_empty());
    let parts = parts.map(|(verb, nodes)| format!("{verb} {}", output::list(nodes)));
    (!members.is_settled()).then(|| output::list(parts))
}

/// Why an order for a group with these members has changed nothing, and what to do.
pub(in crate::commands) fn refusal(group: GroupId, members: &Members, result: MembersResult) -> Failure {
    let look = "`drachma member list` shows its members";
    let (why, hint) = match result {
        MembersResult::Outdated => (
            format!("another order has changed the members of {group} meanwhile"),
            format!("{look}; repeat the command if you still want it"),
        ),
        MembersResult::Busy => (
            format!("{group} is already {}", in_progress(members).unwrap_or_else(|| "changing its members".to_owned())),
            format!("wait for that change, or end it with `drachma member cancel {group}`"),
        ),
        MembersResult::TooMany => (
            format!("{group} would have more than {REPLICAS_LIMIT} voters or read-only members"),
            "name fewer nodes".to_owned(),
        ),
        MembersResult::Even => (
            format!("{group} would have an even number of voters, which survives no more failures than one voter less"),
            "name one node more or less, or allow it with --even; `drachma member replace` exchanges a node".to_owned(),
        ),
        MembersResult::NoState => (
            format!("{group} would have too few full replicas, or too many witnesses"),
            "it needs at least one, and may have one witness; `drachma group remove` ends a group".to_owned(),
        ),
        MembersResult::NoQuorum => (
            format!("{group} would stop: too few of its remaining voters are up"),
            "start them, or remove those that are down instead; `drachma status` shows them".to_owned(),
        ),
        MembersResult::Ordered | MembersResult::AlreadyMember | MembersResult::NotMember | MembersResult::Invalid => {
            (format!("{group} has refused the change: {result:?}"), look.to_owned())
        }
    };
    Failure::failed(why).hint(hint)
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::{Incarnation, ReplicaId};
    use drachma_protocol::model::Member;

    use super::*;

    const VOTER: Option<Role> = Some(Role::Voter);

    fn members(count: u16) -> Members {
        let incarnation = Incarnation::new(1, false);
        Members::first(
            (1..=count).map(|n| Member { replica: ReplicaId(n.into()), node: NodeId(n), incarnation }).collect(),
        )
    }

    fn goal(roles: &[(u16, Option<Role>)]) -> Goal {
        Goal { roles: roles.iter().map(|(node, role)| (NodeId(*node), *role)).collect(), even: false }
    }

    /// With n3 down.
    fn order(members: &Members, roles: &[(u16, Option<Role>)]) -> Result<Option<MembersCall>, String> {
        goal(roles).order(GroupId(1), members, |node| node != NodeId(3)).map_err(|failure| failure.message)
    }

    #[test]
    fn g37_a_replacement_is_one_order_and_a_repeated_command_waits_for_it() {
        let (mut members, roles) = (members(3), [(3, None), (4, VOTER)]);
        let call = order(&members, &roles).unwrap().unwrap();
        assert_eq!((call.after, &call.add[..], &call.remove[..]), (ReplicaId(3), &[NodeId(4)][..], &[NodeId(3)][..]));
        (members.change.add, members.change.remove) = (call.add, call.remove);
        assert_eq!(order(&members, &roles), Ok(None));
        assert_eq!(order(&members, &[(3, None), (5, VOTER)]), Err("g1 is already adding n4, removing n3".to_owned()));
        members = members.admit(NodeId(4), Incarnation::new(2, false)).retire(NodeId(3));
        assert_eq!((order(&members, &roles), goal(&roles).open(&members).count()), (Ok(None), 1));
        members.retired.clear();
        assert_eq!(goal(&roles).open(&members).count(), 0);
    }

    #[test]
    fn members_that_cannot_work_are_refused() {
        let witness = Some(Role::Witness);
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
            let said = order(&members(3), roles).unwrap_err();
            assert!(said.contains(part), "{roles:?}: {said}");
        }
    }

    #[test]
    fn a_group_of_two_stays_one_without_permission() {
        for roles in [&[(2, None), (4, VOTER)][..], &[(4, Some(Role::ReadOnly))]] {
            assert!(order(&members(2), roles).unwrap().unwrap().even);
        }
    }
}
