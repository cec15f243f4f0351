//! The errors of all operations.

use drachma_client::ClientError;
use drachma_protocol::ids::{GroupId, NodeId, ShardId, Slot};
use drachma_protocol::message::members::MembersResult;
use drachma_protocol::message::moves::{MOVES_LIMIT, OrderResult};
use drachma_protocol::message::operator::{LeaderTransferEnd, MoveStatus, OperatorAnswer, ReplaceDiskEnd};
use drachma_protocol::model::REPLICAS_LIMIT;
use drachma_protocol::placement::cluster::GROUPS_PER_NODE_LIMIT;

use crate::standing::Role;
use crate::text::{cancel_reason, list, ranges};

/// The class of an [`Error`], from which an exit status or an HTTP status follows.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ErrorKind {
    /// The request is wrong; for example, it names a node that does not exist.
    Invalid,
    /// The cluster's state does not allow the change, or another order has undone it.
    Refused,
    /// A node or group did not respond in time. An order may still take effect; it is safe to try again.
    Unavailable,
}

/// Why an operation failed. The message says what is wrong; advice is left to the caller, who knows the user's tools.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the comment and the message of each variant explain its fields")]
pub enum Error {
    /// A request failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// A response of this kind does not match the request.
    #[error("unexpected response from a node: {0}. Does it run another version?")]
    UnexpectedResponse(&'static str),
    /// The group has no leader.
    #[error("{0} has no leader")]
    NoLeader(GroupId),
    /// A node that is needed does not respond.
    #[error("{0} does not respond: {1}")]
    NodeSilent(NodeId, ClientError),
    /// The group does not exist; `groups` do.
    #[error("there is no group {group}; the groups are {}", list(.groups))]
    NoSuchGroup { group: GroupId, groups: Vec<GroupId> },
    /// The operation is only for data groups.
    #[error("{0} is the placement group, which has no shards and is never removed")]
    PlacementGroup(GroupId),
    /// The group no longer exists; `groups` do.
    #[error("{group} was removed; the groups are {}", list(.groups))]
    GroupRemoved { group: GroupId, groups: Vec<GroupId> },
    /// The node does not exist.
    #[error("there is no node {0} in the cluster")]
    NoSuchNode(NodeId),
    /// The node no longer exists.
    #[error("{0} was removed from the cluster")]
    NodeRemoved(NodeId),
    /// The request names a node twice.
    #[error("{0} is named twice")]
    NodeNamedTwice(NodeId),

    /// The shard does not exist.
    #[error("there is no shard {shard}; the shards are s0 to {last}")]
    NoSuchShard { shard: ShardId, last: ShardId },
    /// Every group was excluded from balancing.
    #[error("no group is left for the shards")]
    NoGroupLeft,
    /// The shard is moving to another target, which may be unknown.
    #[error("{shard} is already moving to {}", .target.map_or_else(|| "another group".to_owned(), |it| it.to_string()))]
    AlreadyMoving { shard: ShardId, target: Option<GroupId> },
    /// These shards have no move to pause or cancel.
    #[error("there is no move of {} in progress", ranges(.0))]
    NotMoving(Vec<ShardId>),
    /// The plan has too many moves to start at once.
    #[error("{count} shards would leave {group} at once; the limit is {MOVES_LIMIT}")]
    TooManyAtOnce { group: GroupId, count: usize },
    /// The group accepts no further move.
    #[error(
        "{0} is already moving {MOVES_LIMIT} shards, which is the limit, or accounts to or from this shard; try again later"
    )]
    TooManyMoves(GroupId),
    /// The shard's group has not heard of the target.
    #[error("{from} knows no group {to}")]
    UnknownTarget { from: GroupId, to: GroupId },
    /// The shard's group has refused the move for another reason.
    #[error("{from} has refused to move {shard}: {result:?}")]
    MoveRefused { shard: ShardId, from: GroupId, result: OrderResult },
    /// The leader has not responded to an order for a shard.
    #[error("{group} has not confirmed the order for {shard}: {error}")]
    MoveUnconfirmed { group: GroupId, shard: ShardId, error: ClientError },
    /// The shard has gone to `owner` instead of `to`.
    #[error("another order has moved {shard} to {owner}")]
    MovedElsewhere { shard: ShardId, owner: GroupId, to: GroupId },
    /// The move was cancelled; `status` has the reason, if the source still knows it.
    #[error(
        "the move of {shard} to {to} was cancelled{}; it stays in {from}",
        .status.as_deref().map_or_else(String::new, |status| format!(" ({})", cancel_reason(status.cancelled, status.target)))
    )]
    MoveCancelled { shard: ShardId, from: GroupId, to: GroupId, status: Option<Box<MoveStatus>> },

    /// The node is not in the group.
    #[error("{node} is not a member of {group}; its members are {}", list(.members))]
    NotMember { node: NodeId, group: GroupId, members: Vec<NodeId> },
    /// The node that should replace `old` is in the same group.
    #[error("{new} already has a replica of {group}")]
    SuccessorIsMember { old: NodeId, new: NodeId, group: GroupId },
    /// No node can replace a drained one.
    #[error("{group} would be left short: no other node can take the place of {node}")]
    NoSuccessor { node: NodeId, group: GroupId },
    /// A member cannot change from its role to the wanted one.
    #[error("{node} already has the role {role} in {group}")]
    OtherRole { node: NodeId, group: GroupId, role: Role, wanted: Role },
    /// The node has no room for another replica.
    #[error("{0} would have more than {GROUPS_PER_NODE_LIMIT} replicas")]
    NodeFull(NodeId),
    /// A node that should get a replica is down.
    #[error("{0} does not respond, so it cannot get a replica")]
    NewMemberSilent(NodeId),
    /// The group cannot have these members, or not now; `change` describes its change in progress.
    #[error("{}", members_refusal(*.group, *.result, .change.as_deref()))]
    MembersRefused { group: GroupId, result: MembersResult, change: Option<String> },
    /// The leader has not responded to a change of members.
    #[error("{0} has not confirmed the order: {1}")]
    MembersUnconfirmed(GroupId, ClientError),
    /// The change of members was cancelled.
    #[error("another order has cancelled the change of {0}")]
    MembersCancelled(GroupId),
    /// A new member, a learner or a read-only one, will never be ready.
    #[error("{node} was removed from the cluster meanwhile, so {group} waits for it in vain")]
    NewMemberRemoved { node: NodeId, group: GroupId, is_learner: bool },
    /// The node's disk must not be replaced, because its group may need it.
    #[error("{group} has no leader, so {node} may have its only intact copy: nothing was changed")]
    DiskNeeded { node: NodeId, group: GroupId },
    /// The group has not admitted the node's new disk.
    #[error("{}", disk_refusal(*.node, *.group, *.end))]
    DiskNotAdmitted { node: NodeId, group: GroupId, end: ReplaceDiskEnd },

    /// The node cannot be removed.
    #[error("{node} has a replica of {group}")]
    NodeInUse { node: NodeId, group: GroupId },
    /// No node has responded to the removal of this node.
    #[error("no node has confirmed the removal of {0}")]
    NodeRemovalUnconfirmed(NodeId),
    /// The node has not adopted the other's cluster map.
    #[error("{node} refuses the cluster map of {from} as invalid")]
    MapRefused { node: NodeId, from: NodeId },

    /// No group can have this id. Here and below, `free` is an unused one.
    #[error("{group} is reserved")]
    GroupIdReserved { group: GroupId, free: Option<GroupId> },
    /// A group with this id has other voters.
    #[error("{group} already exists, on {}", list(.voters))]
    GroupExists { group: GroupId, voters: Vec<NodeId>, free: Option<GroupId> },
    /// A removed group had this id.
    #[error("{group} was removed, and its id is never used again")]
    GroupIdUsed { group: GroupId, free: Option<GroupId> },
    /// A concurrent order has taken this id.
    #[error("another `group add` has reserved {0} for other nodes")]
    GroupIdTaken(GroupId),
    /// The cluster map has no room for the group.
    #[error("cannot create {0}: the cluster has had too many groups, or one of the nodes has too many replicas")]
    NoRoomForGroup(GroupId),
    /// A node of the new group is missing from the cluster map.
    #[error("{0} was removed meanwhile, or most nodes do not know it")]
    FounderUnknown(NodeId),
    /// Creating a group needs a majority of all nodes.
    #[error("only {agreed} of {nodes} nodes have agreed to create {group}")]
    CreationUnconfirmed { group: GroupId, agreed: usize, nodes: usize },
    /// The last group cannot be removed.
    #[error("{0} is the only group, so its shards have nowhere to go")]
    OnlyGroup(GroupId),
    /// The group cannot close, because it has a shard.
    #[error("another order is moving a shard to {0}, or has moved one")]
    GroupHasShards(GroupId),
    /// The group can be neither abandoned nor closed before its first election has ended.
    #[error("{0} has begun to elect a leader")]
    GroupStarting(GroupId),
    /// No node has responded to the removal of this group.
    #[error("no node has confirmed the removal of {0}")]
    GroupRemovalUnconfirmed(GroupId),
    /// A resumed replica is silent, or in quarantine again.
    #[error("{node} has not applied slot {slot} of {group}; it has probably panicked again")]
    PanickedAgain { node: NodeId, group: GroupId, slot: Slot },
    /// These nodes could not be resumed.
    #[error("no response from {}, where {group} may still be quarantined", list(.nodes))]
    ResumeUnconfirmed { group: GroupId, nodes: Vec<NodeId> },
    /// These nodes have not accepted a group's loss; the others have.
    #[error("no response from {}", list(.0))]
    LossUnconfirmed(Vec<NodeId>),
    /// The group whose loss should be accepted is not the one that is `reported`.
    #[error("no replica reports that {group} went back in time, but {} did", list(.reported))]
    OtherGroupWentBack { group: GroupId, reported: Vec<GroupId> },
    /// The group has forgotten that these shards came or left.
    #[error("{group} has also lost the moves of {}, which would be in two groups or in none", ranges(.shards))]
    MovesLost { group: GroupId, shards: Vec<ShardId> },

    /// The node is not one of the group's `voters`.
    #[error("{node} has no replica of {group}; its nodes are {}", list(.voters))]
    NoReplica { node: NodeId, group: GroupId, voters: Vec<NodeId> },
    /// The node is a witness or a read-only member.
    #[error("{node} is a {} of {group}, which never leads", if *.role == Role::Witness { "witness" } else { "read-only member" })]
    NeverLeads { node: NodeId, group: GroupId, role: Role },
    /// `leader` leads the group instead of `node`.
    #[error("{}", transfer_refusal(*.node, *.group, *.leader, *.end))]
    LeaderNotTransferred { node: NodeId, group: GroupId, leader: NodeId, end: LeaderTransferEnd },
    /// The new leader has not begun to serve within the timeout.
    #[error("{node} was elected leader of {group}, but does not serve yet")]
    LeaderNotServing { node: NodeId, group: GroupId },

    /// A log entry cannot be decoded.
    #[error("slot {slot} is no entry: {reason}")]
    InvalidEntry { slot: Slot, reason: String },
}

impl Error {
    /// The error for a response that does not match the request, as from a node of another version.
    pub fn unexpected(answer: &OperatorAnswer) -> Error {
        Error::UnexpectedResponse(answer.kind())
    }

    /// The error's class.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Error::Client(ClientError::Identity(_))
            | Error::NoSuchGroup { .. }
            | Error::PlacementGroup(_)
            | Error::GroupRemoved { .. }
            | Error::NoSuchNode(_)
            | Error::NodeRemoved(_)
            | Error::NodeNamedTwice(_)
            | Error::NoSuchShard { .. }
            | Error::NoGroupLeft
            | Error::UnknownTarget { .. }
            | Error::GroupIdReserved { .. }
            | Error::NoReplica { .. }
            | Error::NeverLeads { .. }
            | Error::LeaderNotTransferred { end: LeaderTransferEnd::NotMember, .. } => ErrorKind::Invalid,
            Error::AlreadyMoving { .. }
            | Error::OtherGroupWentBack { .. }
            | Error::MovesLost { .. }
            | Error::NotMoving(_)
            | Error::TooManyAtOnce { .. }
            | Error::TooManyMoves(_)
            | Error::MoveRefused { .. }
            | Error::MovedElsewhere { .. }
            | Error::MoveCancelled { .. }
            | Error::NotMember { .. }
            | Error::SuccessorIsMember { .. }
            | Error::NoSuccessor { .. }
            | Error::OtherRole { .. }
            | Error::NodeFull(_)
            | Error::MembersRefused { .. }
            | Error::MembersCancelled(_)
            | Error::NewMemberRemoved { .. }
            | Error::NodeInUse { .. }
            | Error::MapRefused { .. }
            | Error::GroupExists { .. }
            | Error::GroupIdUsed { .. }
            | Error::GroupIdTaken(_)
            | Error::NoRoomForGroup(_)
            | Error::FounderUnknown(_)
            | Error::OnlyGroup(_)
            | Error::GroupHasShards(_)
            | Error::PanickedAgain { .. }
            | Error::InvalidEntry { .. } => ErrorKind::Refused,
            Error::Client(_)
            | Error::UnexpectedResponse(_)
            | Error::NoLeader(_)
            | Error::NodeSilent(..)
            | Error::MoveUnconfirmed { .. }
            | Error::NewMemberSilent(_)
            | Error::MembersUnconfirmed(..)
            | Error::DiskNeeded { .. }
            | Error::DiskNotAdmitted { .. }
            | Error::NodeRemovalUnconfirmed(_)
            | Error::CreationUnconfirmed { .. }
            | Error::GroupStarting(_)
            | Error::GroupRemovalUnconfirmed(_)
            | Error::ResumeUnconfirmed { .. }
            | Error::LossUnconfirmed(_)
            | Error::LeaderNotTransferred { .. }
            | Error::LeaderNotServing { .. } => ErrorKind::Unavailable,
        }
    }
}

fn members_refusal(group: GroupId, result: MembersResult, change: Option<&str>) -> String {
    match result {
        MembersResult::Outdated => format!("another order has changed the members of {group} meanwhile"),
        MembersResult::Busy => format!("{group} is already {}", change.unwrap_or("changing its members")),
        MembersResult::TooMany => format!("{group} would have more than {REPLICAS_LIMIT} voters or read-only members"),
        MembersResult::Even => {
            format!("{group} would have an even number of voters, which survives no more failures than one voter less")
        }
        MembersResult::NoState => format!("{group} would have too few full replicas, or too many witnesses"),
        MembersResult::NoQuorum => format!("{group} would stop: too few of its remaining voters are up"),
        MembersResult::Ordered | MembersResult::AlreadyMember | MembersResult::NotMember | MembersResult::Invalid => {
            format!("{group} has refused the change: {result:?}")
        }
    }
}

fn disk_refusal(node: NodeId, group: GroupId, end: ReplaceDiskEnd) -> String {
    match end {
        ReplaceDiskEnd::Admitted | ReplaceDiskEnd::Already => format!("{node} is a member of {group}"),
        ReplaceDiskEnd::NotMember => format!("{node} has no replica of {group}"),
        ReplaceDiskEnd::Down => format!("{group} cannot reach {node}"),
        ReplaceDiskEnd::NoQuorum => format!("too few other replicas of {group} are up to change its members"),
        ReplaceDiskEnd::Busy => format!("{group} is changing its members"),
    }
}

fn transfer_refusal(node: NodeId, group: GroupId, leader: NodeId, end: LeaderTransferEnd) -> String {
    let leads = format!("{leader} leads {group}");
    match end {
        LeaderTransferEnd::Moved | LeaderTransferEnd::Already => format!("{leads}: it was elected in the meantime"),
        LeaderTransferEnd::NotMember => format!("{node} has no replica of {group}"),
        LeaderTransferEnd::Down => format!("{node} is unreachable or does not vote; {leads}"),
        LeaderTransferEnd::Lagging => format!("{node} is too far behind in the log; {leads}"),
        LeaderTransferEnd::NotTaken => format!("{node} did not take over in time; {leads}"),
        LeaderTransferEnd::Busy => format!("another leader transfer of {group} is in progress; {leads}"),
    }
}
