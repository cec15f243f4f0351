//! Message addresses: a group's roles, and the nodes that run them.

use crate::ids::{GroupId, NodeId};

/// The roles of a group; each is one actor.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum RoleKind {
    /// Accepts entries, learns which are chosen, and applies them.
    Replica,
    /// Elections, batching, pipelining and reads.
    Leader,
    /// Coordinates transactions across groups.
    Coordinator,
    /// Votes on transactions that other groups coordinate.
    Participant,
    /// Gives shards to other groups, and takes them.
    Mover,
}

impl RoleKind {
    /// Every role.
    pub const ALL: [RoleKind; 5] =
        [RoleKind::Replica, RoleKind::Leader, RoleKind::Coordinator, RoleKind::Participant, RoleKind::Mover];
}

/// A role of a group on a node.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Address {
    /// The node on which it runs.
    pub node: NodeId,
    /// Its group.
    pub group: GroupId,
    /// The role.
    pub role: RoleKind,
}
