//! The errors of all operations.

use drachma_actors::placer::{GoalRefusal, members_refusal};
use drachma_client::ClientError;
use drachma_protocol::ids::{GroupId, NodeId, ShardId, Slot};
use drachma_protocol::message::members::MembersResult;
use drachma_protocol::message::operator::{LeaderHandoverResult, OperatorAnswer, ReplaceDiskResult};
use drachma_protocol::placement::cluster::GROUPS_PER_NODE_LIMIT;
use drachma_protocol::placement::event::{EventState, STEPS_LIMIT, SkipCause, StepSkip, TEXT_LIMIT};

use crate::Role;
use crate::text::{list, ranges};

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
    #[error(transparent)]
    Client(#[from] ClientError),
    /// A response of this kind does not match the request.
    #[error("unexpected response from a node: {0}. Does it run another version?")]
    UnexpectedResponse(&'static str),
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
    #[error("there is no node {0} in the cluster")]
    NoSuchNode(NodeId),
    #[error("{0} was removed from the cluster")]
    NodeRemoved(NodeId),
    #[error("{0} is named twice")]
    NodeNamedTwice(NodeId),

    #[error("there is no shard {shard}; the shards are s0 to {last}")]
    NoSuchShard { shard: ShardId, last: ShardId },
    /// Every group was excluded from balancing.
    #[error("no group is left for the shards")]
    NoGroupLeft,
    /// The shard is moving to another target, which may be unknown.
    #[error("{shard} is already moving to {}", .target.map_or_else(|| "another group".to_owned(), |to| to.to_string()))]
    AlreadyMoving { shard: ShardId, target: Option<GroupId> },
    /// These shards have no move to pause or cancel.
    #[error("there is no move of {} in progress", ranges(.0))]
    NotMoving(Vec<ShardId>),
    /// The leader has not responded to an order for a shard.
    #[error("{group} has not confirmed the order for {shard}: {error}")]
    MoveUnconfirmed { group: GroupId, shard: ShardId, error: ClientError },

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
    /// The node has no capacity for another replica.
    #[error("{0} would have more than {GROUPS_PER_NODE_LIMIT} replicas")]
    NodeFull(NodeId),
    /// A node that should get a replica is down.
    #[error("{0} does not respond, so it cannot get a replica")]
    NewMemberSilent(NodeId),
    /// The group cannot have these members, or not now; `change` describes its change in progress.
    #[error("{}", members_refusal(*.group, GoalRefusal::Members(*.result), .change.as_deref()))]
    MembersRefused { group: GroupId, result: MembersResult, change: Option<String> },
    /// The leader has not responded to a change of members.
    #[error("{0} has not confirmed the order: {1}")]
    MembersUnconfirmed(GroupId, ClientError),
    /// The node's disk must not be replaced, because its group may need it.
    #[error("{group} has no working majority, so {node} may have its only intact copy: nothing was changed")]
    DiskNeeded { node: NodeId, group: GroupId },
    #[error("{}", disk_refusal(*.node, *.group, *.result))]
    DiskNotAdmitted { node: NodeId, group: GroupId, result: ReplaceDiskResult },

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
    #[error("{group} already exists, on {}", list(.voters))]
    GroupExists { group: GroupId, voters: Vec<NodeId>, free: Option<GroupId> },
    #[error("{group} was removed, and its id is never used again")]
    GroupIdUsed { group: GroupId, free: Option<GroupId> },
    /// Creating a group needs a majority of all nodes.
    #[error("only {up} of {nodes} nodes respond, which are too few to create {group}")]
    NoMajority { group: GroupId, up: usize, nodes: usize },
    #[error("{0} is the only group, so its shards have nowhere to go")]
    OnlyGroup(GroupId),
    /// The group can be neither abandoned nor closed before its first election has ended.
    #[error("{0} has begun to elect a leader")]
    GroupStarting(GroupId),
    /// A resumed replica is silent, or in quarantine again.
    #[error("{node} has not applied slot {slot} of {group}; it has probably panicked again")]
    PanickedAgain { node: NodeId, group: GroupId, slot: Slot },
    /// These nodes could not be resumed.
    #[error("no response from {}, where {group} may still be quarantined", list(.nodes))]
    ResumeUnconfirmed { group: GroupId, nodes: Vec<NodeId> },
    /// Without these voters, no majority of a group has responded.
    #[error("no response from {}", list(.0))]
    VotersSilent(Vec<NodeId>),
    #[error("{claimant} has made no claim about {group}")]
    NoClaim { group: GroupId, claimant: String },
    /// The group has forgotten that these shards came or left.
    #[error("{group} has also lost the moves of {}, which would be in two groups or in none", ranges(.shards))]
    MovesLost { group: GroupId, shards: Vec<ShardId> },

    /// The placement group has no leader. Requests and ordered steps continue.
    #[error("the placement group {0} has no leader")]
    PlacementDown(GroupId),
    /// The placement group has lost its leader during an order.
    #[error("the placement group {0} has not confirmed the order")]
    PlacementUnconfirmed(GroupId),
    /// The placement group takes no orders before its clocks have agreed once.
    #[error("the placement group {group} {reason}")]
    PlacementWithoutDate { group: GroupId, reason: String },
    /// A reset has closed the placement group, but has not bootstrapped its successor.
    #[error("the cluster has no placement group")]
    NoPlacementGroup,
    /// A reset has closed the placement group meanwhile.
    #[error("the placement group {0} was replaced, and its events are lost")]
    PlacementReplaced(GroupId),
    /// A placement group that works is not replaced.
    #[error("the placement group {group} is not lost: {leader} leads it")]
    PlacementAlive { group: GroupId, leader: NodeId },
    /// The user may not change the access list.
    #[error("this needs the role admin")]
    NotAdmin,
    /// A node has refused an access list or a denial, for this reason.
    #[error("{0}")]
    AccessRefused(String),
    /// No access list is known to be the newest. These nodes have these versions.
    #[error("no majority of the nodes has the same access list, or one has another ({})", list(.0))]
    AccessListsDiffer(Vec<String>),
    /// The configuration is not kept, or does not exist yet.
    #[error("there is no configuration {number}; those from {oldest} to {newest} are kept")]
    NoSuchConfiguration { number: u64, oldest: u64, newest: u64 },
    /// A setting's value is out of its range, or too many nodes would be marked.
    #[error("the placement group has refused the value")]
    SettingInvalid,
    /// The event is not kept, or does not exist yet.
    #[error("there is no event {0}")]
    NoSuchEvent(u64),
    /// The event can no longer be paused, resumed or cancelled.
    #[error("it is too late: event {number} is {state}")]
    EventEnded { number: u64, state: EventState },
    /// The placement group accepts no further event.
    #[error("too many events are open")]
    TooManyEvents,
    /// The request exceeds a limit.
    #[error("an event has 1 to {STEPS_LIMIT} steps, and its reason is one line of at most {TEXT_LIMIT} bytes")]
    EventInvalid,
    /// An operator has cancelled the event.
    #[error("event {0} was cancelled; completed steps are not undone")]
    EventCancelled(u64),
    /// The event has skipped this step, and perhaps others.
    #[error("{}", .0.text)]
    StepSkipped(StepSkip),

    /// The node is not one of the group's `voters`.
    #[error("{node} has no replica of {group}; its nodes are {}", list(.voters))]
    NoReplica { node: NodeId, group: GroupId, voters: Vec<NodeId> },
    /// The node is a witness or a read-only member.
    #[error(
        "{node} is a {} of {group}, which never leads",
        if *.role == Role::Witness { "witness" } else { "read-only member" }
    )]
    NeverLeads { node: NodeId, group: GroupId, role: Role },
    /// `leader` leads the group instead of `node`.
    #[error("{}", handover_refusal(*.node, *.group, *.leader, *.result))]
    HandoverFailed { node: NodeId, group: GroupId, leader: NodeId, result: LeaderHandoverResult },
    /// The new leader has not begun to serve within the timeout.
    #[error("{node} was elected leader of {group}, but does not serve yet")]
    LeaderNotServing { node: NodeId, group: GroupId },

    /// The group has too few voters to serve while the node restarts.
    #[error("{group} has too few voters to serve while {node} restarts; no node was restarted")]
    NeedsDowntime { node: NodeId, group: GroupId },
    /// A group needs the node for now.
    #[error("{node} cannot stop: {why}")]
    NodeNeeded { node: NodeId, why: String },
    /// The process that responds is older than the restart.
    #[error("{0} was not restarted: its old process still responds")]
    NotRestarted(NodeId),
    /// The node does not respond after its restart, or a replica is not in service.
    #[error("{node} is not back: {why}")]
    NotBack { node: NodeId, why: String },

    #[error("slot {slot} is not a valid entry: {reason}")]
    InvalidEntry { slot: Slot, reason: String },
    /// A replica's log cannot be replayed beyond the entry that panics.
    #[error("{group} is quarantined on {node}: the entry at slot {slot} panics, so it and later ones are not shown")]
    Quarantined { node: NodeId, group: GroupId, slot: Slot },
    /// A log entry has a format version that this program does not know.
    #[error("slot {slot} was written by a newer version, at format version {version}")]
    NewerEntry { slot: Slot, version: u8 },
    /// These nodes are too old to finish an upgrade, or to get a replica after one.
    #[error("format version {version} is unknown to {}", list(.nodes))]
    NotUpgraded { nodes: Vec<NodeId>, version: u8 },
    #[error("{0} does not respond, so it may still run the old version")]
    UpgradeNeedsNode(NodeId),
    /// A group's upgrade cannot be finalized now.
    #[error("{0} is changing its members, so its upgrade cannot be finalized")]
    FinalizeBusy(GroupId),
    /// A replica still has data of an earlier format version.
    #[error("{node} has not reported a snapshot of {group} since its upgrade was finalized")]
    NoSnapshotSinceUpgrade { node: NodeId, group: GroupId },
}

impl Error {
    /// The error for a response that does not match the request, as from a node of another version.
    pub fn unexpected(answer: &OperatorAnswer) -> Error {
        Error::UnexpectedResponse(answer.kind())
    }

    pub fn kind(&self) -> ErrorKind {
        match self {
            Error::StepSkipped(StepSkip { cause: SkipCause::Silent, .. }) => ErrorKind::Unavailable,
            Error::Client(ClientError::Identity(_))
            | Error::NoSuchConfiguration { .. }
            | Error::SettingInvalid
            | Error::NoSuchEvent(_)
            | Error::EventInvalid
            | Error::NoSuchGroup { .. }
            | Error::PlacementGroup(_)
            | Error::GroupRemoved { .. }
            | Error::NoSuchNode(_)
            | Error::NodeRemoved(_)
            | Error::NodeNamedTwice(_)
            | Error::NoSuchShard { .. }
            | Error::NoGroupLeft
            | Error::GroupIdReserved { .. }
            | Error::NoReplica { .. }
            | Error::NeverLeads { .. }
            | Error::HandoverFailed { result: LeaderHandoverResult::NotMember, .. } => ErrorKind::Invalid,
            Error::AlreadyMoving { .. }
            | Error::NoClaim { .. }
            | Error::MovesLost { .. }
            | Error::NotMoving(_)
            | Error::PlacementReplaced(_)
            | Error::PlacementAlive { .. }
            | Error::NotAdmin
            | Error::AccessRefused(_)
            | Error::AccessListsDiffer(_)
            | Error::EventEnded { .. }
            | Error::TooManyEvents
            | Error::EventCancelled(_)
            | Error::StepSkipped(_)
            | Error::NotMember { .. }
            | Error::SuccessorIsMember { .. }
            | Error::NoSuccessor { .. }
            | Error::OtherRole { .. }
            | Error::NodeFull(_)
            | Error::MembersRefused { .. }
            | Error::NodeInUse { .. }
            | Error::MapRefused { .. }
            | Error::GroupExists { .. }
            | Error::GroupIdUsed { .. }
            | Error::OnlyGroup(_)
            | Error::PanickedAgain { .. }
            | Error::Quarantined { .. }
            | Error::NewerEntry { .. }
            | Error::NotUpgraded { .. }
            | Error::UpgradeNeedsNode(_)
            | Error::FinalizeBusy(_)
            | Error::NoSnapshotSinceUpgrade { .. }
            | Error::NeedsDowntime { .. }
            | Error::NodeNeeded { .. }
            | Error::NotRestarted(_)
            | Error::InvalidEntry { .. } => ErrorKind::Refused,
            Error::Client(_)
            | Error::UnexpectedResponse(_)
            | Error::NoLeader(_)
            | Error::PlacementDown(_)
            | Error::PlacementUnconfirmed(_)
            | Error::PlacementWithoutDate { .. }
            | Error::NoPlacementGroup
            | Error::NoMajority { .. }
            | Error::NodeSilent(..)
            | Error::MoveUnconfirmed { .. }
            | Error::NewMemberSilent(_)
            | Error::MembersUnconfirmed(..)
            | Error::DiskNeeded { .. }
            | Error::DiskNotAdmitted { .. }
            | Error::NodeRemovalUnconfirmed(_)
            | Error::GroupStarting(_)
            | Error::ResumeUnconfirmed { .. }
            | Error::VotersSilent(_)
            | Error::NotBack { .. }
            | Error::HandoverFailed { .. }
            | Error::LeaderNotServing { .. } => ErrorKind::Unavailable,
        }
    }
}

fn disk_refusal(node: NodeId, group: GroupId, result: ReplaceDiskResult) -> String {
    match result {
        ReplaceDiskResult::Admitted | ReplaceDiskResult::Already => format!("{node} is a member of {group}"),
        ReplaceDiskResult::NotMember => format!("{node} has no replica of {group}"),
        ReplaceDiskResult::Down => format!("{group} cannot reach {node}"),
        ReplaceDiskResult::NoQuorum => format!("too few other replicas of {group} are up to change its members"),
        ReplaceDiskResult::Busy => format!("{group} is changing its members"),
    }
}

fn handover_refusal(node: NodeId, group: GroupId, leader: NodeId, result: LeaderHandoverResult) -> String {
    let leads = format!("{leader} leads {group}");
    match result {
        LeaderHandoverResult::Moved | LeaderHandoverResult::Already => {
            format!("{leads}: it was elected in the meantime")
        }
        LeaderHandoverResult::NotMember => format!("{node} has no replica of {group}"),
        LeaderHandoverResult::Down => format!("{node} is unreachable or does not vote; {leads}"),
        LeaderHandoverResult::Lagging => format!("{node} is too far behind in the log; {leads}"),
        LeaderHandoverResult::NotTaken => format!("{node} did not take over in time; {leads}"),
        LeaderHandoverResult::Busy => format!("another leader handover of {group} is in progress; {leads}"),
    }
}
