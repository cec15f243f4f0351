//! The roles of a group's members, and their states during a membership change.

use std::fmt;

use super::Members;
use crate::ids::NodeId;
use crate::wire::codec::wire_tags;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum MemberRole {
    /// It has the state, votes, and may lead.
    Voter,
    /// It votes and keeps the newest log entries, but has no state and never leads.
    Witness,
    /// It has the state and serves weaker reads, but never votes.
    ReadOnly,
}
wire_tags!(MemberRole { 1 => Voter, 2 => Witness, 3 => ReadOnly });

impl fmt::Display for MemberRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            MemberRole::Voter => "voter",
            MemberRole::Witness => "witness",
            MemberRole::ReadOnly => "read-only",
        })
    }
}

/// The state of a node's membership in a group.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum MemberState {
    /// It has this role, and keeps it.
    Member(MemberRole),
    /// A learner, which gets this role when it has caught up.
    Joining(MemberRole),
    /// It votes until the learners have caught up.
    Leaving(MemberRole),
    /// It is removed, and keeps its replica until the others have that on disk.
    Retired,
}

impl MemberState {
    /// The state of a node; `None` if it has no replica.
    pub fn of(members: &Members, node: NodeId) -> Option<MemberState> {
        let role = members
            .voter(node)
            .map(|voter| if voter.incarnation.is_witness() { MemberRole::Witness } else { MemberRole::Voter });
        Some(match role {
            Some(role) if members.change.remove.contains(&node) => MemberState::Leaving(role),
            Some(role) => MemberState::Member(role),
            None if members.change.add.contains(&node) => MemberState::Joining(MemberRole::Voter),
            None if members.change.add_witnesses.contains(&node) => MemberState::Joining(MemberRole::Witness),
            None if members.read_only.contains(&node) => MemberState::Member(MemberRole::ReadOnly),
            None if members.retired.contains(&node) => MemberState::Retired,
            None => return None,
        })
    }

    /// Its role when the change in progress is complete.
    pub fn future_role(self) -> Option<MemberRole> {
        match self {
            MemberState::Member(role) | MemberState::Joining(role) => Some(role),
            MemberState::Leaving(_) | MemberState::Retired => None,
        }
    }

    /// Its present role in one word.
    pub fn role(self) -> String {
        match self {
            MemberState::Member(role) | MemberState::Leaving(role) => role.to_string(),
            MemberState::Joining(_) => "learner".to_owned(),
            MemberState::Retired => "retired".to_owned(),
        }
    }

    /// Describes the member's upcoming change, if any.
    pub fn describe_change(self) -> Option<String> {
        match self {
            MemberState::Member(_) => None,
            MemberState::Joining(role) => Some(format!("becomes a {role}")),
            MemberState::Leaving(_) | MemberState::Retired => Some("leaves".to_owned()),
        }
    }
}

impl Members {
    /// The change in progress in words, such as `adding n10, removing n3`; `None` if there is none.
    pub fn describe_change(&self) -> Option<String> {
        let leaving = self.change.remove.iter().chain(&self.retired).copied();
        let parts = [("adding", self.change.joining().collect::<Vec<_>>()), ("removing", leaving.collect())];
        let parts = parts.into_iter().filter(|(_, nodes)| !nodes.is_empty()).map(|(verb, nodes)| {
            format!("{verb} {}", nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", "))
        });
        (!self.is_settled()).then(|| parts.collect::<Vec<_>>().join(", "))
    }
}
