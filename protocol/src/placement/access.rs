//! The cluster's access list: the text of an `access.toml` with a version. `actors/src/gossip/access/` says how it gets
//! from the placement group's log to every node.

use std::fmt;

use super::cluster::{ClusterMap, GroupFact};
use super::zones::FIRST_PLACEMENT_GROUP;
use crate::ids::{GroupId, NodeId};
use crate::planted::planted;
use crate::wire::codec::wire_struct;

/// Maximum size of the list's text in bytes.
pub const ACCESS_LIMIT: usize = 1_000_000;

/// Identifies an access list.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct AccessVersion {
    /// The placement group that has logged it.
    pub group: GroupId,
    /// Its number in that group, from 1.
    pub number: u64,
}
wire_struct!(AccessVersion { group, number });

impl AccessVersion {
    /// The version of the list with which a cluster is created.
    pub const FIRST: AccessVersion = AccessVersion { group: FIRST_PLACEMENT_GROUP, number: 1 };

    /// Whether this list, which must be of the open placement group, replaces another. Each group counts from 1.
    pub fn replaces(self, other: AccessVersion) -> bool {
        planted!(Bug::AccessNumbersCompared => false, else self.group != other.group) || self.number > other.number
    }

    /// Sorts lists by age, because successors get rising ids. Any node can claim a high rank, so it never decides which
    /// list to take.
    pub fn rank(self) -> (GroupId, u64) {
        (self.group, self.number)
    }

    /// Whether this is the other list, or a later one of the same group.
    pub fn includes(self, other: AccessVersion) -> bool {
        self.group == other.group && self.number >= other.number
    }
}

impl fmt::Display for AccessVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.group, self.number)
    }
}

/// The users of a cluster. `Debug` omits the text.
#[derive(Clone, Eq, PartialEq)]
pub struct AccessList {
    pub version: AccessVersion,
    /// Its text, in the format of `access.toml`; at most [`ACCESS_LIMIT`] bytes.
    pub text: String,
}
wire_struct!(AccessList { version, text });

impl AccessList {
    /// The list with which a cluster is created.
    pub fn first(text: String) -> AccessList {
        AccessList { version: AccessVersion::FIRST, text }
    }

    /// Whether it is within its limits.
    pub fn is_valid(&self) -> bool {
        self.version.number > 0 && self.text.len() <= ACCESS_LIMIT
    }
}

impl fmt::Debug for AccessList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "list {} of {} bytes", self.version, self.text.len())
    }
}

impl ClusterMap {
    /// The full voters of the open placement group, which are the only trusted sources of the access list.
    pub fn access_sources(&self) -> Vec<NodeId> {
        let full = |fact: &GroupFact| {
            fact.voters.iter().copied().filter(|node| !fact.witnesses.contains(node)).collect::<Vec<_>>()
        };
        self.placement_group().map(full).unwrap_or_default()
    }
}
