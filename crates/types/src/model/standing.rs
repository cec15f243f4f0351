//! The roles of a group's members, and their states during a membership change.

use std::fmt;

use super::Members;
use crate::ids::NodeId;
use crate::wire::codec::wire_tags;

/// The kind of a member.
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
pub enum Standing {
    /// It has this role, and keeps it.
    Member(MemberRole),
    /// A learner, which gets this role when it has caught up.
    Joining(MemberRole),
    /// It votes until the learners have caught up.
    Leaving(MemberRole),
    /// It is removed, and keeps its replica until the others have that on disk.
    Retired,
}

impl Standing {
    /// The state of a node; `None` if it has no replica.
    pub fn of(members: &Members, node: NodeId) -> Option<Standing> {
        let role = members
            .voter(node)
            .map(|voter| if voter.incarnation.is_witness() { MemberRole::Witness } else { MemberRole::Voter });
        Some(match role {
            Some(role) if members.change.remove.contains(&node) => Standing::Leaving(role),
            Some(role) => Standing::Member(role),
            None if members.change.add.contains(&node) => Standing::Joining(MemberRole::Voter),
            None if members.change.add_witnesses.contains(&node) => Standing::Joining(MemberRole::Witness),
            None if members.read_only.contains(&node) => Standing::Member(MemberRole::ReadOnly),
            None if members.retired.contains(&node) => Standing::Retired,
            None => return None,
        })
    }

    /// Its role when the change in progress is complete.
    pub fn future(self) -> Option<MemberRole> {
        match self {
            Standing::Member(role) | Standing::Joining(role) => Some(role),
            Standing::Leaving(_) | Standing::Retired => None,
        }
    }

    /// Its present role in one word.
    pub fn role(self) -> String {
        match self {
            Standing::Member(role) | Standing::Leaving(role) => role.to_string(),
            Standing::Joining(_) => "learner".to_owned(),
            Standing::Retired => "retired".to_owned(),
        }
    }

    /// What is about to happen to it.
    pub fn change(self) -> Option<String> {
        match self {
            Standing::Member(_) => None,
            Standing::Joining(role) => Some(format!("becomes a {role}")),
            Standing::Leaving(_) | Standing::Retired => Some("leaves".to_owned()),
        }
    }
}

impl Members {
    /// The change in progress in words, such as `adding n10, removing n3`; `None` if there is none.
    pub fn in_progress(&self) -> Option<String> {
        let leaving = self.change.remove.iter().chain(&self.retired).copied();
        let parts = [("adding", self.change.joining().collect::<Vec<_>>()), ("removing", leaving.collect())];
        let parts = parts.into_iter().filter(|(_, nodes)| !nodes.is_empty()).map(|(verb, nodes)| {
            format!("{verb} {}", nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", "))
        });
        (!self.is_settled()).then(|| parts.collect::<Vec<_>>().join(", "))
    }
}
