//! Two-phase commit messages between groups. They contain the sending group; the transport adds the sending node.
//!
//! Coordinator to participant: `Prepare`, `Resolve`, `Probe`, `Bundle`, `BundleEnd`, `StepBatch`. Participant to
//! coordinator: `Vote`, `Resolved`, `Inquire`, `ProbeReply`, `BundleVote`, `BundleEnded`, `StepBatchReply`. In both
//! directions: `Redirect`, from a node that does not lead the target group. Between any two roles: `Ping` and `Relay`,
//! which get around a broken link.

use bytes::Bytes;

use super::bundle::{Bundle, BundleEnd, BundleEnded, BundleVote};
use super::command::{Prepare, Resolve};
use super::step_batch::{StepBatch, StepBatchReply};
use crate::ids::{Attempt, BundleId, GroupId, NodeId, ShardGeneration, ShardId, Slot, TxnId};
use crate::log::lineage::{Lineage, LogMark};
use crate::message::address::Address;
use crate::message::moves::MoveMessage;
use crate::message::placer::{InternalAnswer, InternalCall};
use crate::model::{OperationReply, Rejection};
use crate::placement::account_locations::MovedAccountList;
use crate::time::{Date, Moment, Time, Timestamp};
use crate::wire::codec::{from_slice, to_vec, wire_enum, wire_struct};

/// A message of two-phase commit. The tag is part of the protocol between nodes.
#[derive(Clone, Debug, PartialEq)]
pub enum TxnMessage {
    /// Coordinator: asks for a vote. Resent if the participant lacks it.
    Prepare(Prepare),
    /// Participant: the vote, from applied state. Resent when the coordinator probes or repeats the `Prepare`.
    Vote(Vote),
    /// Coordinator: the decision, from applied state. Resent if the participant lacks it; an abort is sent only once.
    Resolve(Resolve),
    /// Participant: the decision is applied here.
    Resolved(Resolved),
    /// Participant: asks for the decision on an attempt. Resent while the attempt is in doubt.
    Inquire(Inquire),
    /// The response of a node that does not lead the target group.
    Redirect(Redirect),
    /// Coordinator: asks which of its messages are missing. Repeated while the participant is silent.
    Probe(Probe),
    /// Participant: the response to a `Probe`.
    ProbeReply(ProbeReply),
    /// Coordinator: asks for the votes on the receiver's sides of a bundle.
    Bundle(Bundle),
    /// Participant: the votes, from applied state. Repeated while the bundle is in doubt, which is an inquiry.
    BundleVote(BundleVote),
    /// Coordinator: the decisions on a bundle, from applied state. Resent if it commits anything and the participant
    /// lacks it.
    BundleEnd(BundleEnd),
    /// Participant: the end of a bundle is applied here.
    BundleEnded(BundleEnded),
    /// Between movers: a step of a shard's move.
    Move(MoveMessage),
    /// Any role: tests the path to a node, or responds to that.
    Ping(Ping),
    /// Any role: another message on its way through a third node.
    Relay(Relay),
    /// The leader's replica, to the replicas of all other groups: how far its log has come. Sent every second while it
    /// grows.
    LogPosition(LogPosition),
    /// Between any two replicas: how far the receiver's group had come, as the sender remembers it.
    Reminder(Reminder),
    /// Placer or closer, to a node: a request. Repeated while a step needs it.
    Call(Box<InternalCall>),
    /// That node, to the sender: the response.
    Answer(Box<InternalAnswer>),
    /// Coordinator, whether it leads or not, to another one: asks for the moved accounts of shards. Repeated until they
    /// have arrived.
    AskMovedAccounts(MovedAccountsRequest),
    /// Coordinator: the moved accounts of a shard of its group.
    MovedAccounts(MovedAccountList),
    /// Coordinator: many `Prepare` and `Resolve` messages.
    StepBatch(StepBatch),
    /// Participant: many `Vote` and `Resolved` messages.
    StepBatchReply(StepBatchReply),
}
wire_enum!(TxnMessage {
    1 => Prepare, 2 => Vote, 3 => Resolve, 4 => Resolved, 5 => Inquire, 6 => Redirect, 7 => Probe, 8 => ProbeReply,
    9 => Bundle, 10 => BundleVote, 11 => BundleEnd, 12 => BundleEnded, 13 => Move, 15 => Ping,
    16 => Relay, 17 => LogPosition, 18 => Reminder, 24 => Call, 25 => Answer, 30 => AskMovedAccounts, 31 => MovedAccounts,
    32 => StepBatch, 33 => StepBatchReply,
});

impl TxnMessage {
    /// The group on whose behalf the message is sent. Only the home of an attempt asks for votes, and decides.
    pub fn sender_group(&self) -> GroupId {
        match self {
            TxnMessage::Prepare(message) => message.attempt.home,
            TxnMessage::Vote(message) => message.group,
            TxnMessage::Resolve(message) => message.attempt.home,
            TxnMessage::Resolved(message) => message.group,
            TxnMessage::Inquire(message) => message.group,
            TxnMessage::Redirect(message) => message.group,
            TxnMessage::Probe(message) => message.group,
            TxnMessage::ProbeReply(message) => message.group,
            TxnMessage::Bundle(message) => message.id.home,
            TxnMessage::BundleVote(message) => message.id.target,
            TxnMessage::BundleEnd(message) => message.id.home,
            TxnMessage::BundleEnded(message) => message.id.target,
            TxnMessage::Move(message) => message.sender_group(),
            TxnMessage::Ping(message) => message.group,
            TxnMessage::Relay(message) => message.from.group,
            TxnMessage::LogPosition(message) => message.group,
            TxnMessage::Reminder(message) => message.group,
            TxnMessage::Call(message) => message.group,
            TxnMessage::Answer(message) => message.group,
            TxnMessage::AskMovedAccounts(message) => message.group,
            TxnMessage::MovedAccounts(list) => list.of.owner,
            TxnMessage::StepBatch(message) => message.home,
            TxnMessage::StepBatchReply(message) => message.group,
        }
    }
}

/// Tests the path to a node, and measures its round trip. The response returns on the same path.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Ping {
    pub group: GroupId,
    pub is_response: bool,
    /// When the request was sent, by its sender's clock. The response repeats it.
    pub sent_at: Time,
}
wire_struct!(Ping { group, is_response, sent_at });

/// A message that a third node passes on, because the link between its sender and its receiver is broken.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Relay {
    pub from: Address,
    pub to: Address,
    /// The encoded message. The third node does not decode it.
    pub message: Bytes,
}
wire_struct!(Relay { from, to, message });

impl Relay {
    pub fn new(from: Address, to: Address, message: &TxnMessage) -> Relay {
        Relay { from, to, message: to_vec(message).into() }
    }

    /// The message; `None` if it is malformed, or another `Relay`.
    pub fn open(&self) -> Option<TxnMessage> {
        from_slice(&self.message).ok().filter(|message| !matches!(message, TxnMessage::Relay(_)))
    }
}

/// The applied entries of a group, by which others notice if it has gone back in time.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct LogPosition {
    pub group: GroupId,
    /// The last leaders among these entries.
    pub lineage: Lineage,
    /// Their number.
    pub applied: Slot,
    /// The group's date after them.
    pub date: Date,
    /// Its greatest timestamp. Readers may advance other groups this far, although its clocks are ahead of theirs.
    pub last: Timestamp,
    /// The marks whose claims an operator has dismissed, and which the receiver may therefore forget.
    pub dismissed: Vec<LogMark>,
}
wire_struct!(LogPosition { group, lineage, applied, date, last; dismissed });

/// Reminds a replica of entries that its group has chosen.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Reminder {
    pub group: GroupId,
    /// The entries; `None` if the sender knows of none.
    pub mark: Option<LogMark>,
    /// Whether the sender asks for a reminder in return.
    pub wants_reply: bool,
}
wire_struct!(Reminder { group, mark, wants_reply });

/// Maximum number of shards in a [`MovedAccountsRequest`].
pub const REQUESTED_LISTS_LIMIT: usize = 16;

/// Asks a node of their owner for the moved accounts of some shards.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct MovedAccountsRequest {
    pub group: GroupId,
    /// The shards, each with the minimum generation that the sender needs.
    pub shards: Vec<(ShardId, ShardGeneration)>,
}
wire_struct!(MovedAccountsRequest { group, shards });

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum VoteKind {
    /// Prepared: the group holds what the transaction needs until the coordinator's group decides, however long that
    /// takes.
    Yes,
    /// The current state does not allow the transaction; the rejection is final.
    No(Rejection),
    /// The prepare would have to wait, but the attempt may hold something in a higher group: abort, and ask the groups
    /// in ascending order.
    Blocked,
    /// Another attempt or operation is still in progress under the id: abort, and retry after a pause.
    InProgress,
    /// The group cannot take the prepare now, for example because its queue is full: abort. The id has no outcome.
    Expired,
    /// The prepare waited until its deadline for the action's [subject](crate::model::Action::subjects) with this index:
    /// abort. The id has no outcome.
    TimedOut(u32),
    /// The transaction has committed here before.
    AlreadyCommitted,
    /// The group does not own the accounts or keys of the transaction.
    Moved,
    /// The user may not use the accounts or keys of this group: abort. The id has no outcome.
    Denied,
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Vote {
    pub txn: TxnId,
    pub attempt: Attempt,
    pub group: GroupId,
    pub vote: VoteKind,
    /// When the vote was given. The decision has neither an earlier date nor a lower timestamp.
    pub at: Moment,
    /// For a yes vote: the replies to operations on this group's data, read under its locks.
    pub values: Vec<OperationReply>,
}
wire_struct!(Vote { txn, attempt, group, vote, at, values });

/// Acknowledges a `Resolve`, from applied state.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Resolved {
    pub txn: TxnId,
    pub attempt: Attempt,
    /// The acknowledging group.
    pub group: GroupId,
}
wire_struct!(Resolved { txn, attempt, group });

/// Asks for the decision on an attempt in doubt.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Inquire {
    pub txn: TxnId,
    pub attempt: Attempt,
    pub group: GroupId,
}
wire_struct!(Inquire { txn, attempt, group });

/// Says that this node does not lead the target group.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Redirect {
    pub group: GroupId,
    /// The node that may lead it.
    pub leader: Option<NodeId>,
    /// Whether this node looked for a quorum of the group and found none.
    pub no_quorum: bool,
}
wire_struct!(Redirect { group, leader, no_quorum });

/// Maximum number of attempts and bundles in a [`Probe`].
pub const PROBE_LIMIT: usize = 512;

/// Asks a participant which messages it lacks. A copy of a message costs as much as the message itself, so a
/// coordinator sends one only if it is missing. Without attempts, the response still shows that the participant is at
/// work.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Probe {
    pub group: GroupId,
    /// Attempts for which a `Prepare` was sent, and no vote has arrived.
    pub undecided: Vec<(TxnId, Attempt)>,
    /// Attempts for which a `Resolve` was sent, and no acknowledgement has arrived. At most [`PROBE_LIMIT`] with the
    /// others.
    pub decided: Vec<(TxnId, Attempt)>,
    /// Bundles for which a vote or an acknowledgement is missing.
    pub bundles: Vec<BundleId>,
}
wire_struct!(Probe { group, undecided, decided, bundles });

/// The response to a [`Probe`]. All other attempts are in progress, or their votes are sent again.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct ProbeReply {
    pub group: GroupId,
    /// The attempts whose message is missing.
    pub missing: Vec<(TxnId, Attempt)>,
    /// The bundles that are unknown here.
    pub bundles: Vec<BundleId>,
}
wire_struct!(ProbeReply { group, missing, bundles });

mod vote_kind {
    use super::VoteKind;
    use crate::model::Rejection;
    use crate::wire::codec::{Decode, DecodeError, Encode, Reader};

    /// The tag of `TimedOut`, to which its index is added.
    const TIMED_OUT: u64 = 256;

    // 0 is a yes vote, 64 and above are the special ones, anything else is a rejection.
    impl Encode for VoteKind {
        fn encode(&self, out: &mut Vec<u8>) {
            match self {
                VoteKind::Yes => 0u8.encode(out),
                VoteKind::No(rejection) => rejection.encode(out),
                VoteKind::Blocked => 64u8.encode(out),
                VoteKind::Expired => 65u8.encode(out),
                VoteKind::AlreadyCommitted => 66u8.encode(out),
                VoteKind::Moved => 67u8.encode(out),
                VoteKind::Denied => 68u8.encode(out),
                VoteKind::InProgress => 69u8.encode(out),
                VoteKind::TimedOut(subject) => (TIMED_OUT + u64::from(*subject)).encode(out),
            }
        }
    }

    impl Decode for VoteKind {
        fn decode(reader: &mut Reader<'_>) -> Result<VoteKind, DecodeError> {
            match Rejection::decode_or_tag(reader)? {
                Ok(rejection) => Ok(VoteKind::No(rejection)),
                Err(0) => Ok(VoteKind::Yes),
                Err(64) => Ok(VoteKind::Blocked),
                Err(65) => Ok(VoteKind::Expired),
                Err(66) => Ok(VoteKind::AlreadyCommitted),
                Err(67) => Ok(VoteKind::Moved),
                Err(68) => Ok(VoteKind::Denied),
                Err(69) => Ok(VoteKind::InProgress),
                Err(tag) => {
                    let subject = tag.checked_sub(TIMED_OUT).and_then(|subject| u32::try_from(subject).ok());
                    subject.map(VoteKind::TimedOut).ok_or(DecodeError::Tag(tag))
                }
            }
        }
    }
}
