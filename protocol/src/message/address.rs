//! Message addresses: a group's roles, and the nodes that run them.

use crate::ids::{GroupId, NodeId};
use crate::placement::cluster::GroupKind;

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
    /// Executes the events of the placement group.
    Placer,
}

impl RoleKind {
    /// Whether the role may run on another thread than its group's leader, and so fall behind it for any time.
    ///
    /// The mover may not: its commands and its list of open shards name no ballot, so a later leadership of the same
    /// node would take them for current ones.
    pub const fn may_lag(self) -> bool {
        matches!(self, RoleKind::Coordinator | RoleKind::Participant)
    }

    pub const ALL: [RoleKind; 6] = [
        RoleKind::Replica,
        RoleKind::Leader,
        RoleKind::Coordinator,
        RoleKind::Participant,
        RoleKind::Mover,
        RoleKind::Placer,
    ];

    /// The roles that a group runs. A local message to any other role is dropped.
    pub fn of(kind: GroupKind) -> &'static [RoleKind] {
        use RoleKind::{Coordinator, Leader, Mover, Participant, Placer, Replica};
        match kind {
            GroupKind::Data => &[Replica, Leader, Coordinator, Participant, Mover],
            GroupKind::Placement => &[Replica, Leader, Placer],
        }
    }
}

/// A role of a group on a node.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Address {
    pub node: NodeId,
    pub group: GroupId,
    pub role: RoleKind,
}
