//! The problems that a node reports about itself and its groups.

use serde::{Deserialize, Serialize};

use crate::ids::{GroupId, NodeId};
use crate::wire::codec::wire_tags;
use crate::wire::tolerant::{strict_field, tolerant};

strict_field!(Impact);
tolerant!(ProblemsPage);

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ProblemsPage {
    /// The problems of the whole node, followed by those of each group.
    pub problems: Vec<Problem>,
}

/// A condition that needs an operator.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Problem {
    /// Its name in metrics and in `docs/operations/runbook.md`, such as `disk_full`.
    pub kind: String,
    /// What it takes out of service.
    pub impact: Impact,
    /// The affected group; `None` for the whole node.
    pub group: Option<GroupId>,
    /// The other node that it concerns, such as one that is unreachable.
    pub peer: Option<NodeId>,
    /// What is wrong, in a few words.
    pub text: String,
    /// What to do about it.
    pub advice: String,
    /// Whether it only reports that something is over, such as damage that was repaired. `health` passes with it.
    #[serde(default)]
    pub is_past: bool,
}

/// What a problem takes out of service.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum Impact {
    /// Nothing on the reporting node.
    Warning,
    /// The node's replica of the group; without a group, all its replicas.
    Replica,
    /// The whole group.
    Group,
}
wire_tags!(Impact { 1 => Warning, 2 => Replica, 3 => Group });

impl Problem {
    /// Whether it concerns the reporting node's replica of `group`.
    pub fn concerns(&self, group: GroupId) -> bool {
        self.group.is_none_or(|own| own == group)
    }
}
