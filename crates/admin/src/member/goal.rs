//! A group's target membership, and the order that achieves it. Has no I/O.

use std::collections::BTreeMap;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::members::{MembersCall, MembersResult};
use drachma_protocol::model::{Members, REPLICAS_LIMIT};
use drachma_protocol::quorum::Quorum;

use crate::standing::in_progress;
use crate::{Error, Role, Standing};

/// The roles that some nodes shall have in a group; `None` for no replica. Other members stay as they are.
#[derive(Clone, Debug)]
pub(crate) struct Goal {
    pub(crate) roles: BTreeMap<NodeId, Option<Role>>,
    /// Whether the number of voters may become even.
    pub(crate) even: bool,
}

impl Goal {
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
    /// truth, and a plan for several groups is refused before it has changed the first.
    pub(super) fn order(
        &self,
        group: GroupId,
        members: &Members,
        is_up: impl Fn(NodeId) -> bool,
    ) -> Result<Option<MembersCall>, Error> {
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
                (Some(role), Some(wanted)) => return Err(Error::OtherRole { node, group, role, wanted }),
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
pub(crate) fn judge(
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

/// The error for an order that a group with these members refuses.
pub(crate) fn refusal(group: GroupId, members: &Members, result: MembersResult) -> Error {
    Error::MembersRefused { group, result, change: in_progress(members) }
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
        goal(roles).order(GroupId(1), members, |node| node != NodeId(3)).map_err(|error| error.to_string())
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
