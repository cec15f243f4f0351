//! Operator requests that change a cluster's members, nodes, groups and format versions.

use serde::{Deserialize, Serialize};

use crate::ids::{GroupId, NodeId, ReplicaId};
use crate::log::claim::Claims;
use crate::log::lineage::{Lineage, LogMark};
use crate::log::proof::MarkProof;
use crate::model::{Members, REPLICAS_LIMIT};
use crate::placement::cluster::{ClusterMap, ClusterOrder, ClusterResult};
use crate::progress::ProgressEstimate;
use crate::time::Span;
use crate::wire::codec::{wire_struct, wire_tags};
use crate::wire::tolerant::{strict, strict_field, tolerant};

strict_field!(MembersResult, CloseResult, FinalizeUpgradeResult, Members, Claims, Lineage, MarkProof);
tolerant!(
    ClaimsCall,
    MembersCall,
    MembersDone,
    ClusterPage,
    ClusterCall,
    ClusterDone,
    CloseDone,
    FinalizeUpgradeCall,
    FinalizeUpgradeDone
);

/// Changes the claims that a replica has stored. The response comes when they are on its disk.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct ClaimsCall {
    /// Entries of the group that a backup has seen. Only an operator is believed.
    #[serde(with = "strict")]
    pub of_backup: Option<LogMark>,
    pub dismiss: Claims,
    /// The reason for that.
    pub reason: String,
    /// Entries that this node has once proved to a backup.
    #[serde(default)]
    pub proof: Option<Box<MarkProof>>,
}

/// Orders a change of a group's members. The response comes when the order is in the log; from then on every leader
/// continues it, until [`Members::is_settled`].
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct MembersCall {
    /// The [`Members::last`] for which the order was made. The order is refused if the members have changed since.
    pub after: ReplicaId,
    /// Nodes that become voters with a full replica; they may be read-only members now.
    pub add: Vec<NodeId>,
    pub add_witnesses: Vec<NodeId>,
    pub add_read_only: Vec<NodeId>,
    /// Voters and read-only members that are removed.
    pub remove: Vec<NodeId>,
    /// Whether the group may be left with an even number of voters.
    pub even: bool,
    /// Whether to give up the change in progress instead. All lists are then empty.
    pub cancel: bool,
}

impl MembersCall {
    /// Whether every node that it adds to a group has capacity for the replica. Only a node's map can tell, not the
    /// group's leader.
    pub fn fits(&self, group: GroupId, map: &ClusterMap) -> bool {
        // The leader refuses an order that names more.
        let added = self.add.iter().chain(&self.add_witnesses).chain(&self.add_read_only);
        added.take(4 * REPLICAS_LIMIT).all(|node| map.has_capacity(*node, group))
    }
}

/// The result of a [`MembersCall`]. Only `Ordered` changes anything.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum MembersResult {
    /// The order is in the log.
    Ordered,
    /// It was made for other members than the present ones. That is also the result of repeating it.
    Outdated,
    /// Another change is in progress, or a node to add is still retired.
    Busy,
    /// A node to add is a member already.
    AlreadyMember,
    /// A node to remove is not a member.
    NotMember,
    /// It names a node twice, or changes nothing.
    Invalid,
    /// The group would have more than seven voters, or read-only members.
    TooMany,
    /// The group would have an even number of voters.
    Even,
    /// The group would have no full replica, or more than one witness.
    NoState,
    /// Too few of the voters that would be left can be reached.
    NoQuorum,
    /// A remaining voter has a hole, and the order removes a running replica without adding a full one.
    HasHole,
}
wire_tags!(MembersResult {
    1 => Ordered, 2 => Outdated, 3 => Busy, 4 => AlreadyMember, 5 => NotMember, 6 => Invalid, 7 => TooMany, 8 => Even,
    9 => NoState, 10 => NoQuorum, 11 => HasHole,
});

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct MembersDone {
    pub result: MembersResult,
    /// The present members. Boxed, so that the responses on the throughput path stay small.
    pub members: Box<Members>,
}

/// Finalizes an upgrade: advances a group's format version by one, unless it already has the requested one. The
/// response comes when the change is applied.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct FinalizeUpgradeCall {
    pub format_version: u8,
}

/// The result of a [`FinalizeUpgradeCall`]. Only `Finalized` may have changed anything.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum FinalizeUpgradeResult {
    /// The upgrade is finalized, now or earlier.
    Finalized,
    /// The members are changing, or another upgrade is being finalized.
    Busy,
    /// A replica has not responded since the order.
    Down,
    /// A replica's node does not know the next version.
    OldBuild,
    /// A replica has not written a snapshot since the previous upgrade.
    NoSnapshot,
}
wire_tags!(FinalizeUpgradeResult { 1 => Finalized, 2 => Busy, 3 => Down, 4 => OldBuild, 5 => NoSnapshot });

/// The response to [`FinalizeUpgradeCall`].
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct FinalizeUpgradeDone {
    pub result: FinalizeUpgradeResult,
    /// The group's present version.
    pub format_version: u8,
    /// The node that is in the way, if one is.
    pub node: Option<NodeId>,
}

/// What a leader knows about the replica on a node.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct FollowerStatus {
    pub node: NodeId,
    /// Whether the replica has responded recently.
    pub is_heard: bool,
    /// Whether it counts as a voter.
    pub votes: bool,
    /// The number of chosen entries that it lacks.
    pub lag: u64,
    /// Whether it has said that it needs a peer to repair its disk.
    #[serde(default)]
    pub has_hole: bool,
    /// Its progress, while it copies a peer's history files.
    #[serde(default)]
    pub copy: Option<CopyProgress>,
}

impl FollowerStatus {
    /// The progress of a node among these followers, if it copies history files and the leader hears it.
    pub fn copy_of(followers: &[FollowerStatus], node: NodeId) -> Option<CopyProgress> {
        followers.iter().find(|follower| follower.node == node && follower.is_heard)?.copy
    }
}

/// How far a new replica has copied a peer's history files. It prints as `copying files: 37 %, about 4 min left`.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct CopyProgress {
    /// The copied part of the bytes.
    pub percent: u8,
    /// The estimated time left; 0 if it is unknown.
    pub seconds_left: u32,
}
wire_struct!(CopyProgress { percent, seconds_left });

impl From<ProgressEstimate> for CopyProgress {
    fn from(estimate: ProgressEstimate) -> CopyProgress {
        let seconds = estimate.left.map_or(0, |left| left.0.div_ceil(1_000_000));
        CopyProgress { percent: estimate.percent, seconds_left: u32::try_from(seconds).unwrap_or(u32::MAX) }
    }
}

impl std::fmt::Display for CopyProgress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let left = (self.seconds_left > 0).then(|| Span::from_millis(u64::from(self.seconds_left) * 1_000));
        write!(f, "copying files: {}", ProgressEstimate { percent: self.percent, left })
    }
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ClusterPage {
    #[serde(with = "strict")]
    pub map: ClusterMap,
}

/// Changes a node's cluster map, from where the change spreads.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ClusterCall {
    #[serde(with = "strict")]
    pub order: ClusterOrder,
}

/// The response to [`ClusterCall`], once the map is on the node's disk.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ClusterDone {
    #[serde(with = "strict")]
    pub result: ClusterResult,
}

/// The result of an order to close a group.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum CloseResult {
    /// The group is closed, now or before.
    Closed,
    /// It has a shard, or one is arriving.
    HasShards,
    /// Something is in doubt or waits, or another group has not acknowledged a decision. Try again.
    Busy,
}
wire_tags!(CloseResult { 1 => Closed, 2 => HasShards, 3 => Busy });

/// The response to an order to close a group.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct CloseDone {
    pub result: CloseResult,
}
