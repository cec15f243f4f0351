//! Group membership and its changes.
//!
//! A change takes three entries, each with all [`Members`] after it. The first records the [`MemberChange`], so that
//! every later leader continues it, and the nodes that join create their replicas. The second exchanges the voters. The
//! third releases the removed ones, which may then delete their replicas.

use std::fmt;

use crate::format::OLDEST;
use crate::ids::{Incarnation, NodeId, ReplicaId};
use crate::planted::planted;
use crate::wire::codec::{DecodeError, wire_struct};

/// The maximum number of voters of a group, and also of its read-only members.
pub const REPLICAS_LIMIT: usize = 7;
/// The maximum number of removed voters that wait to be released.
pub const RETIRED_LIMIT: usize = 2 * REPLICAS_LIMIT;

/// A voting member of a group.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Member {
    /// The replica's id, used in ballots.
    pub replica: ReplicaId,
    pub node: NodeId,
    /// The replica that was admitted. Another replica on this node lacks its promises, and so must not vote in its
    /// place.
    pub incarnation: Incarnation,
}
wire_struct!(Member { replica, node, incarnation });

impl Member {
    /// Whether this member is the replica with this id, which runs on its node.
    pub fn is(&self, incarnation: Incarnation) -> bool {
        planted!(Bug::NonMemberVotes => true, else self.incarnation == incarnation && !incarnation.is_vacant())
    }
}

/// A change of the voters that is ordered and not made yet.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct MemberChange {
    /// Nodes that become voters with a full replica. Until then they are learners.
    pub add: Vec<NodeId>,
    pub add_witnesses: Vec<NodeId>,
    /// Voters that are removed in the same entry. Adding first would enlarge the quorum, so that one more failure could
    /// stop the group.
    pub remove: Vec<NodeId>,
}
wire_struct!(MemberChange { add, add_witnesses, remove });

impl MemberChange {
    pub fn is_empty(&self) -> bool {
        *self == MemberChange::default()
    }

    /// The nodes that become voters.
    pub fn joining(&self) -> impl Iterator<Item = NodeId> + use<'_> {
        self.add.iter().chain(&self.add_witnesses).copied()
    }
}

/// The members of a group, and the format version that all of them must support.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Members {
    /// The highest replica id that the group has ever used. Every change raises it, so it is also the version of the
    /// members.
    pub last: ReplicaId,
    /// All voting members; at least one, each on a different node.
    pub voters: Vec<Member>,
    /// Nodes whose replicas follow the log and serve reads, but do not vote. One that is being promoted stays here
    /// until it is.
    pub read_only: Vec<NodeId>,
    /// The change in progress; empty if there is none.
    pub change: MemberChange,
    /// Removed voters that keep their replicas until a majority of the voters has their removal on disk.
    pub retired: Vec<NodeId>,
    /// The group's [format version](crate::format). Finalizing an upgrade is a change of its own.
    pub format_version: u8,
}
wire_struct!(Members { last, voters, read_only, change, retired, format_version });

impl Default for Members {
    fn default() -> Members {
        Members::initial(Vec::new())
    }
}

impl Members {
    /// The first members of a group.
    pub fn initial(voters: Vec<Member>) -> Members {
        let last = voters.iter().map(|member| member.replica).max().unwrap_or_default();
        let change = MemberChange::default();
        Members { last, voters, read_only: Vec::new(), change, retired: Vec::new(), format_version: OLDEST }
    }

    /// Whether a group may have this many voters and, among them, witnesses. It needs a full replica, and has at most
    /// one witness: a witness may skip entries that were chosen without it, so those must be on full replicas.
    pub fn is_valid_size(voters: usize, witnesses: usize) -> bool {
        witnesses <= 1 && voters > witnesses
    }

    pub fn voter(&self, node: NodeId) -> Option<&Member> {
        self.voters.iter().find(|member| member.node == node)
    }

    /// Whether a node has a witness, or shall get one.
    pub fn is_witness(&self, node: NodeId) -> bool {
        self.voter(node).is_some_and(|member| member.incarnation.is_witness())
            || self.change.add_witnesses.contains(&node)
    }

    /// All nodes that have a replica or shall get one, the voters first.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> + use<'_> {
        let voters = self.voters.iter().map(|member| member.node);
        voters.chain(self.change.joining()).chain(self.staying_read_only()).chain(self.retired.iter().copied())
    }

    /// The read-only members that are not being promoted.
    pub fn staying_read_only(&self) -> impl Iterator<Item = NodeId> + use<'_> {
        self.read_only.iter().copied().filter(|node| !self.change.add.contains(node))
    }

    /// Whether no change is in progress, and the last one is complete.
    pub fn is_settled(&self) -> bool {
        self.change.is_empty() && self.retired.is_empty()
    }

    /// The same members with the next version.
    pub fn next(&self) -> Members {
        Members { last: ReplicaId(self.last.0 + 1), ..self.clone() }
    }

    /// Makes a replica a voter, in place of the previous one on its node, if any. It gets a new id.
    pub fn admit(&self, node: NodeId, incarnation: Incarnation) -> Members {
        let mut next = self.next();
        let replica =
            planted!(Bug::OldIdAdmitted => self.voter(node).map_or(next.last, |old| old.replica), else next.last);
        let member = Member { replica, node, incarnation };
        match next.voters.iter_mut().find(|member| member.node == node) {
            Some(place) => *place = member,
            None => next.voters.push(member),
        }
        next.read_only.retain(|other| *other != node);
        next.change.add.retain(|other| *other != node);
        next.change.add_witnesses.retain(|other| *other != node);
        next
    }

    /// Removes a voter that the change in progress names.
    pub fn retire(&self, node: NodeId) -> Members {
        let mut next = planted!(Bug::VersionNotRaised => self.clone(), else self.next());
        next.voters.retain(|member| member.node != node);
        next.change.remove.retain(|other| *other != node);
        next.retired.push(node);
        next
    }

    /// Checks members that come from outside.
    ///
    /// # Errors
    /// If no group can have them: an empty quorum would decide anything, and no replica may count twice.
    pub fn check(&self) -> Result<(), DecodeError> {
        let MemberChange { add, add_witnesses, remove } = &self.change;
        let counts = [self.voters.len(), self.read_only.len(), add.len() + add_witnesses.len(), remove.len()];
        let is_bounded = counts.iter().all(|count| *count <= REPLICAS_LIMIT) && self.retired.len() <= RETIRED_LIMIT;
        let is_sound = is_bounded
            && self.last.0 < u32::MAX - 4 * REPLICAS_LIMIT as u32
            && self.voters.iter().any(|member| !member.incarnation.is_witness())
            && self.voters.iter().all(|member| member.replica <= self.last)
            && remove.iter().all(|node| self.voter(*node).is_some())
            && are_distinct(self.voters.iter().map(|member| member.replica))
            && are_distinct(remove.iter())
            && are_distinct(self.nodes());
        if is_sound { Ok(()) } else { Err(DecodeError::Expected("members of a group")) }
    }
}

impl fmt::Display for Members {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let voter = |Member { replica, node, incarnation }: &Member| match (
            incarnation.is_vacant(),
            incarnation.is_witness(),
        ) {
            (true, _) => format!("vacant on {node}"),
            (_, true) => format!("{replica} on {node} (witness)"),
            _ => format!("{replica} on {node}"),
        };
        f.write_str(&self.voters.iter().map(voter).collect::<Vec<_>>().join(", "))?;
        let MemberChange { add, add_witnesses, remove } = &self.change;
        let lists = [
            ("to add", add),
            ("to add as witnesses", add_witnesses),
            ("to remove", remove),
            ("read-only", &self.read_only),
            ("retired", &self.retired),
        ];
        for (name, nodes) in lists.into_iter().filter(|(_, nodes)| !nodes.is_empty()) {
            write!(f, "; {name} {}", nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "))?;
        }
        if self.format_version == OLDEST { Ok(()) } else { write!(f, "; format version {}", self.format_version) }
    }
}

/// Whether no item occurs twice.
pub fn are_distinct<T: Ord>(items: impl IntoIterator<Item = T>) -> bool {
    let mut seen = std::collections::BTreeSet::new();
    items.into_iter().all(|item| seen.insert(item))
}
