//! Messages between the leaders and replicas of a group. `actors/src/paxos/mod.rs` explains the protocol.

use bytes::Bytes;

use crate::durable::Durable;
use crate::ids::{Ballot, Incarnation, NodeId, ReplicaId, Slot};
use crate::log::claim::Claims;
use crate::log::lineage::{Lineage, LogMark, LogStart};
use crate::log::record::RememberedAck;
use crate::message::members::CopyProgress;
use crate::message::memory::Pressure;
use crate::time::{Date, Span, Time};
use crate::wire::codec::{wire_enum, wire_newtype, wire_struct, wire_tags};

wire_newtype!(Time);

/// A message of Multi-Paxos. The tag is part of the protocol between nodes.
#[derive(Clone, Debug)]
pub enum PaxosMessage {
    /// Leader role to all others: have you lost the leader, too?
    PreVoteRequest(PreVoteRequest),
    PreVoteReply(PreVoteReply),
    /// Candidate to replicas: phase 1.
    Prepare(Prepare),
    /// The response to [`Prepare`], sent once the promise is durable.
    Promise(Durable<Promise>),
    /// Leader to a replica: replace your log from your chosen length on.
    Synchronise(Synchronise),
    /// Leader to a replica: the next entry.
    Accept(Accept),
    /// The response to both, sent once the log is durable.
    Accepted(Durable<Accepted>),
    /// Leader to replicas: the chosen length.
    Commit(Commit),
    /// Leader to replicas: the leader is alive.
    Heartbeat(Heartbeat),
    HeartbeatAck(HeartbeatAck),
    /// Replica to leader: refused, because of a higher promise or a missing one.
    Refused(Refused),
    /// Replica to leader: entries or a synchronisation are missing.
    Missing(Missing),
    /// Replica to replica: requests chosen entries.
    FetchChosen(FetchChosen),
    ChosenEntries(ChosenEntries),
    /// Leader to the leader role of another node: take over leadership.
    StartElection(StartElection),
    /// Replica to replica: requests a piece of a snapshot.
    FetchSnapshot(FetchSnapshot),
    /// The response to [`FetchSnapshot`]; also to [`FetchChosen`], if only a snapshot has the requested entries.
    SnapshotPiece(SnapshotPiece),
    /// Replica to leader: requests the group's current chosen length.
    ReadIndex(ReadIndex),
    /// The response to [`ReadIndex`], after a quorum has confirmed the leader.
    ReadIndexReply(ReadIndexReply),
    /// The response to a witness's [`FetchChosen`], if only a snapshot has the requested entries. A witness passes it
    /// on to those who request entries that it has skipped.
    LogStart(LogStart),
    /// Replica to replica: requests rows of the history that the sender cannot read.
    FetchRows(FetchRows),
    HistoryRows(HistoryRows),
    /// Between replicas and leader roles: entries that the group is said to have chosen.
    Claims(ClaimsUpdate),
    /// Replica to replica: requests a piece of a history file, or of their list.
    FetchFile(FetchFile),
    FilePiece(FilePiece),
    /// Replica to replica: tells a slow response to any of these requests from a lost one.
    Flow(FlowSignal),
    /// Between leader roles: measures a round trip.
    RoundTripProbe(RoundTripProbe),
    RoundTripReply(RoundTripReply),
}
wire_enum!(PaxosMessage {
    1 => PreVoteRequest, 2 => PreVoteReply, 3 => Prepare, 4 => Promise, 5 => Synchronise, 6 => Accept, 7 => Accepted,
    8 => Commit, 9 => Heartbeat, 10 => HeartbeatAck, 11 => Refused, 12 => Missing, 13 => FetchChosen,
    14 => ChosenEntries, 15 => StartElection, 16 => FetchSnapshot, 17 => SnapshotPiece, 18 => ReadIndex,
    19 => ReadIndexReply, 20 => LogStart, 21 => FetchRows, 22 => HistoryRows, 23 => Claims, 24 => FetchFile,
    25 => FilePiece, 26 => Flow, 27 => RoundTripProbe, 28 => RoundTripReply,
});

impl PaxosMessage {
    /// The ballot of the sender, if it sends this as candidate or leader. Only the node of that ballot's replica may
    /// send it.
    pub fn sender_ballot(&self) -> Option<Ballot> {
        match self {
            PaxosMessage::Prepare(message) => Some(message.ballot),
            PaxosMessage::Synchronise(message) => Some(message.ballot),
            PaxosMessage::Accept(message) => Some(message.ballot),
            PaxosMessage::Commit(message) => Some(message.ballot),
            PaxosMessage::Heartbeat(message) => Some(message.ballot),
            PaxosMessage::StartElection(message) => Some(message.ballot),
            _ => None,
        }
    }

    /// The highest ballot in the message, not counting its entries.
    #[inline]
    pub fn highest_ballot(&self) -> Option<Ballot> {
        match self {
            PaxosMessage::PreVoteRequest(message) => Some(message.ballot),
            PaxosMessage::PreVoteReply(message) => Some(message.ballot),
            PaxosMessage::Prepare(message) => Some(message.ballot.max(message.accepted)),
            PaxosMessage::Promise(message) => Some(message.get().ballot.max(message.get().accepted)),
            PaxosMessage::Accepted(message) => Some(message.get().ballot),
            PaxosMessage::HeartbeatAck(message) => Some(message.ballot),
            PaxosMessage::Refused(message) => Some(message.ballot.max(message.promised)),
            PaxosMessage::Missing(message) => Some(message.ballot),
            PaxosMessage::LogStart(message) => Some(message.leader),
            PaxosMessage::FetchChosen(_)
            | PaxosMessage::ChosenEntries(_)
            | PaxosMessage::FetchRows(_)
            | PaxosMessage::HistoryRows(_)
            | PaxosMessage::Claims(_)
            | PaxosMessage::FetchFile(_)
            | PaxosMessage::FilePiece(_)
            | PaxosMessage::Flow(_)
            | PaxosMessage::FetchSnapshot(_)
            | PaxosMessage::SnapshotPiece(_)
            | PaxosMessage::RoundTripProbe(_)
            | PaxosMessage::RoundTripReply(_)
            | PaxosMessage::ReadIndex(_)
            | PaxosMessage::ReadIndexReply(_) => None,
            leader => leader.sender_ballot(),
        }
    }
}

/// Asks whether others have lost the leader, too. A node that returns from a partition must not depose a healthy
/// leader.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct PreVoteRequest {
    /// Identifies the request.
    pub round: u64,
    /// The ballot of the lost leader.
    pub ballot: Ballot,
}
wire_struct!(PreVoteRequest { round, ballot });

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct PreVoteReply {
    /// The request's round.
    pub round: u64,
    /// Whether this replica has no leader either.
    pub lost: bool,
    /// The highest ballot that this replica knows.
    pub ballot: Ballot,
}
wire_struct!(PreVoteReply { round, lost, ballot });

/// Phase 1: asks a replica to accept nothing below this ballot, and to report what it has accepted.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Prepare {
    /// The candidate's ballot. Its disk ensures that no later process of the candidate uses it.
    pub ballot: Ballot,
    /// The ballot under which the candidate's log was last accepted.
    pub accepted: Ballot,
    /// The candidate's log length.
    pub length: Slot,
    /// The candidate's chosen length. Promises contain no entries below it.
    pub chosen: Slot,
    /// The id of the candidate's replica.
    pub incarnation: Incarnation,
    /// The number of the leader's request. A process that answers a request made after another process of the replica
    /// had answered must have started later.
    pub request_number: u64,
}
wire_struct!(Prepare { ballot, accepted, length, chosen, incarnation, request_number });

/// The response to [`Prepare`], with the end of the replica's log, possibly in parts.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Promise {
    pub ballot: Ballot,
    /// The ballot under which this replica's log was last accepted.
    pub accepted: Ballot,
    /// This replica's log length.
    pub length: Slot,
    /// This replica's chosen length.
    pub chosen: Slot,
    /// The position of the first entry of this part.
    pub start: Slot,
    /// The entries from `start`. All parts together contain those from the greater of both chosen lengths to `length`;
    /// none if the candidate's log is at least as good.
    pub entries: Vec<Bytes>,
    pub last: bool,
    /// Whether this replica's log may be truncated. If so, the promise counts only together with those of all other
    /// replicas.
    pub maybe_truncated: bool,
    /// The id of this replica.
    pub incarnation: Incarnation,
    /// The current wall-clock time of its node.
    pub clock: Date,
    /// The greatest length at which this replica's log was accepted under that ballot. Entries that were only learned
    /// do not count.
    pub reached: Slot,
    /// The request number of the [`Prepare`].
    pub request_number: u64,
    /// Random number that identifies the replica's process.
    pub process_nonce: u64,
    /// The promise on its disk when its process started.
    pub recovered: Ballot,
    /// Evidence by which the candidate detects disks that were restored from an old copy.
    pub evidence: Box<RollbackEvidence>,
    /// Whether this replica's log has provably lost its end. If a majority has, chosen entries may be gone, so no
    /// leader is elected.
    pub lost_tail: bool,
}
wire_struct!(Promise {
    ballot,
    accepted,
    length,
    chosen,
    start,
    entries,
    last,
    maybe_truncated,
    incarnation,
    clock,
    reached,
    request_number,
    process_nonce,
    recovered,
    evidence;
    lost_tail
});

/// A replica's memory of its group's history. A disk that was rolled back to an old copy contradicts it.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct RollbackEvidence {
    /// Whether no leader has checked its disk since its process started.
    pub is_unchecked: bool,
    /// The other replicas' acknowledged lengths.
    pub remembered: Vec<RememberedAck>,
    /// Its chosen entries; `None` if it has none, or does not know their last leader.
    pub mark: Option<LogMark>,
    /// The last leaders among its applied entries.
    pub lineage: Lineage,
    /// The claims that it has stored.
    pub claims: Claims,
}
wire_struct!(RollbackEvidence { is_unchecked, remembered, mark, lineage; claims });

/// The claims about a group that the sender knows.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ClaimsUpdate {
    /// The open and the dismissed ones.
    pub claims: Claims,
    /// From a leader: the marks of the receiver's claims whose entries the group has.
    pub satisfied: Vec<LogMark>,
}
wire_struct!(ClaimsUpdate { claims, satisfied });

/// Replaces the replica's log from its chosen length on. Sent in parts, but takes effect atomically.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Synchronise {
    pub ballot: Ballot,
    /// The start of the whole synchronisation; everything before it is chosen.
    pub from: Slot,
    /// The position of the first entry of this part.
    pub start: Slot,
    /// The entries from `start`.
    pub entries: Vec<Bytes>,
    pub last: bool,
    /// The leader's chosen length.
    pub chosen: Slot,
    /// The `process_nonce` in the [`Promise`] that this responds to. A replica that has restarted since then ignores
    /// the message.
    pub process_nonce: u64,
}
wire_struct!(Synchronise { ballot, from, start, entries, last, chosen, process_nonce });

/// The entry at `slot`, which directly follows the previous one.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Accept {
    pub ballot: Ballot,
    pub slot: Slot,
    /// The leader's chosen length.
    pub chosen: Slot,
    /// The encoded [`Entry`](super::command::Entry).
    pub entry: Bytes,
}
wire_struct!(Accept { ballot, slot, chosen, entry });

/// Confirms that this replica's log is durable under `ballot` up to `length`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Accepted {
    /// The leader's ballot, which is the log's accepted ballot.
    pub ballot: Ballot,
    pub length: Slot,
    /// Random number that identifies the replica's process.
    pub process_nonce: u64,
}
wire_struct!(Accepted { ballot, length, process_nonce });

/// The chosen length. Only valid for a replica that was synchronised under this ballot: any other may have different
/// entries at these slots.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Commit {
    pub ballot: Ballot,
    /// The length of the prefix of the log that is chosen.
    pub chosen: Slot,
}
wire_struct!(Commit { ballot, chosen });

/// Shows that the leader is alive.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Heartbeat {
    pub ballot: Ballot,
    /// The number of the leader's round. A read is confirmed by a round that began after it arrived.
    pub round: u64,
    /// The leader's log length.
    pub length: Slot,
    /// The leader's chosen length.
    pub chosen: Slot,
    /// The order in which replicas should campaign if the leader fails.
    pub succession: Vec<ReplicaId>,
    /// The acknowledged length of each replica, so that others notice, too, if a replica returns with less.
    pub acknowledged: Vec<Acknowledged>,
    /// The length that all full replicas have on their disks as chosen. Witnesses may delete the entries before it.
    pub chosen_on_all_disks: Slot,
    /// Whether the group can do without the followers whose disks are exhausted, so that they need not take entries.
    pub may_skip_full_disks: bool,
    /// How the leader regards the receiver. Only reports depend on it.
    pub standing: Standing,
}
wire_struct!(Heartbeat {
    ballot, round, length, chosen, succession, acknowledged, chosen_on_all_disks; may_skip_full_disks, standing
});

/// Whether a leader counts a replica. The replica cannot tell: on a new disk it does not know the members before it has
/// copied the state, a witness never knows them, and an old copy of a disk names it as a member.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Standing {
    /// The leader does not count it yet, or does not hear it.
    #[default]
    Pending,
    /// Its data directory is not that of a voter.
    NotVoter,
    /// It is a voter, knows that, and has acknowledged the leader's entries.
    Voter,
}
wire_tags!(Standing { 1 => Pending, 2 => NotVoter, 3 => Voter });

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Acknowledged {
    pub replica: ReplicaId,
    /// The length of its log under the leader's ballot.
    pub length: Slot,
}
wire_struct!(Acknowledged { replica, length });

/// The response to a heartbeat: this replica has promised no higher ballot.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct HeartbeatAck {
    pub ballot: Ballot,
    pub round: u64,
    /// The chosen length on this replica's disk.
    pub chosen: Slot,
    /// The version of the last members that it has applied, and would find again after a restart.
    pub members: ReplicaId,
    /// Random number that identifies the replica's process.
    pub process_nonce: u64,
    /// The current wall-clock time of its node. The leader's date follows a majority of the clocks.
    pub clock: Date,
    /// The last computed digest of its state.
    pub digest: Option<StateDigest>,
    /// The bytes that copies of shards may take on its disk.
    pub free_space: u64,
    /// The highest format version that its process knows.
    pub supported_format: u8,
    /// The format version of the snapshot at which its log begins. A witness has none, and repeats `supported_format`.
    pub snapshot_format: u8,
    /// Whether its node has used up its memory.
    pub is_memory_full: bool,
    /// Whether it needs a peer to repair its disk.
    pub has_hole: bool,
    /// How short its node is of disk space.
    pub disk: Pressure,
    /// Its progress, while it copies a peer's history files.
    pub copy: Option<CopyProgress>,
    /// The bytes of its node's reserve that one user may spend, while the node is short of memory or disk space.
    pub reserve_share: u64,
    /// The bytes of that share that a user regains in a second.
    pub reserve_refill: u64,
}
wire_struct!(HeartbeatAck {
    ballot, round, chosen, members, process_nonce, clock, digest, free_space, supported_format, snapshot_format;
    is_memory_full, has_hole, disk, copy, reserve_share, reserve_refill
});

/// A digest of a replica's whole state. Equal on all replicas at the same slot.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct StateDigest {
    /// The number of applied entries.
    pub slot: Slot,
    /// The digest of [`Totals`](super::operator::Totals).
    pub digest: u128,
}
wire_struct!(StateDigest { slot, digest });

/// Refuses a ballot, because the replica has promised a higher one, or has not promised this one.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Refused {
    /// The refused ballot.
    pub ballot: Ballot,
    pub promised: Ballot,
    /// The id of this replica.
    pub incarnation: Incarnation,
    /// The ballot under which this replica's log was last accepted.
    pub accepted: Ballot,
    /// As in [`Promise::reached`]; `None` if the log may be truncated, or the promise is not on disk yet.
    pub reached: Option<Slot>,
}
wire_struct!(Refused { ballot, promised, incarnation, accepted, reached });

/// Reports what a replica still needs from its leader.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Missing {
    pub ballot: Ballot,
    /// Whether the replica is synchronised under this ballot. If so, it needs the entries from `from` on, otherwise a
    /// synchronisation from there.
    pub synchronised: bool,
    /// The length of its log if it is synchronised, otherwise its chosen length.
    pub from: Slot,
    /// Random number that identifies the replica's process.
    pub process_nonce: u64,
}
wire_struct!(Missing { ballot, synchronised, from, process_nonce });

/// Requests the chosen entries from a position on.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct FetchChosen {
    /// The requester's chosen length.
    pub from: Slot,
    /// The requester's chosen entries. A replica whose log contradicts them does not respond.
    pub mark: Option<LogMark>,
    /// Maximum size of the response in bytes. It has at least one entry, however large, unless this is 0: then it
    /// only has the chosen length.
    pub bytes: u64,
}
wire_struct!(FetchChosen { from, mark, bytes });

/// Chosen entries, as many as fit a frame.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ChosenEntries {
    /// The position of the first entry.
    pub start: Slot,
    pub entries: Vec<Bytes>,
    /// The sender's chosen length.
    pub chosen: Slot,
}
wire_struct!(ChosenEntries { start, entries, chosen });

/// Asks a replica to take over leadership: to start an election at once, without a pre-vote. By now all proposed
/// entries are chosen, the receiver has accepted them, and the sender proposes nothing more until the receiver leads or
/// the transfer has failed. The receiver runs phase 1 like every candidate.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct StartElection {
    /// The leader's ballot. Ignored if a newer leader is known.
    pub ballot: Ballot,
    /// If the leader has decided on this handover itself: the number of such handovers lately, including this one. It
    /// determines how long the receiver rests before the next.
    pub recent_moves: u8,
    /// Whether an operator or the placer has named the receiver, which then counts as preferred for a while.
    pub is_requested: bool,
}
wire_struct!(StartElection { ballot; recent_moves, is_requested });

/// Measures the round trip to the receiver.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct RoundTripProbe {
    /// The time by the sender's clock.
    pub sent_at: Time,
    /// From the leader to a voter: the voters, which the receiver then probes itself.
    pub voters: Vec<NodeId>,
}
wire_struct!(RoundTripProbe { sent_at, voters });

/// The response to a [`RoundTripProbe`].
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct RoundTripReply {
    /// The probe's time.
    pub sent_at: Time,
    /// Whether the sender would campaign if it were asked to.
    pub may_lead: bool,
    /// The sender's round trips to those of the probe's voters that respond to it.
    pub round_trips: Vec<PeerRoundTrip>,
}
wire_struct!(RoundTripReply { sent_at, may_lead, round_trips });

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct PeerRoundTrip {
    pub node: NodeId,
    /// The last measurement.
    pub latest: Span,
    /// The shortest measurement of about the last day.
    pub usual: Span,
}
wire_struct!(PeerRoundTrip { node, latest, usual });

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct FetchSnapshot {
    /// The snapshot's slot: the number of entries applied in it.
    pub slot: Slot,
    /// The offset of the piece; see `ledger/src/snapshot/file.rs`.
    pub offset: u64,
    /// The version that was announced.
    pub version: u64,
    /// The response ends with the chunk that reaches this size. With 0 there is none, and the receiver only keeps the
    /// snapshot.
    pub bytes: u64,
}
wire_struct!(FetchSnapshot { slot, offset, version, bytes });

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct SnapshotPiece {
    pub slot: Slot,
    /// The offset of the piece, in bytes.
    pub offset: u64,
    /// One or more chunks with their heads. Empty to announce that this snapshot exists.
    pub piece: Bytes,
    /// In an announcement: the estimated size of the state and its history on a disk, in bytes.
    pub size: u64,
    /// Distinguishes snapshots of the same slot. Their pieces must not be mixed, because garbage collection may have
    /// removed different rows.
    pub version: u64,
    /// In an announcement: whether the snapshot links history files, which a replica can copy.
    pub has_files: bool,
}
wire_struct!(SnapshotPiece { slot, offset, piece, size, version; has_files });

/// Requests a piece of a history file that the receiver's snapshot links.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct FetchFile {
    /// The file's number; `None` for the list of the files.
    pub file: Option<u64>,
    /// The offset of the piece, in bytes.
    pub offset: u64,
    /// The length of the piece, in bytes.
    pub length: u64,
    /// Whether the file has arrived damaged. The receiver then verifies it instead of sending a piece.
    pub is_suspect: bool,
}
wire_struct!(FetchFile { file, offset, length, is_suspect });

/// A piece of a history file, or of their list.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct FilePiece {
    /// The request's file.
    pub file: Option<u64>,
    /// The request's offset.
    pub offset: u64,
    /// Fewer than requested at the end of the list, and none if the sender no longer has the file.
    pub bytes: Bytes,
}
wire_struct!(FilePiece { file, offset, bytes });

/// Flow control between a replica that fetches something and its source.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum FlowSignal {
    /// Requests an echo of this time, which is on the sender's clock.
    Probe(Time),
    /// The sender has sent all its responses to the requests before that probe.
    Echo(Time),
    /// A response of this many bytes follows.
    Sending(u64),
}
wire_enum!(FlowSignal { 1 => Probe, 2 => Echo, 3 => Sending });

/// Requests a chunk of the history. Each position of a log has the same row on every replica, or a gap that garbage
/// collection has left.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct FetchRows {
    /// The log: 0 postings, 1 outcomes, 2 balances, 3 transitions, 4 records.
    pub log: u8,
    /// The position of the chunk's first row.
    pub first: u64,
    /// As in [`FetchChosen`].
    pub mark: Option<LogMark>,
    /// Also requests the offer of a snapshot of at least this slot, because the sender needs rows that the receiver has
    /// garbage-collected.
    pub snapshot: Option<Slot>,
}
wire_struct!(FetchRows { log, first, mark, snapshot });

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct HistoryRows {
    /// The request's log.
    pub log: u8,
    /// The request's position.
    pub first: u64,
    /// Its pages of 64 rows, as in a file before compression. One that the sender cannot read is empty. They end early
    /// if the sender's rows do.
    pub pages: Vec<Bytes>,
    /// An applied length at which all rows in the gaps were already garbage.
    pub collected_at: Slot,
}
wire_struct!(HistoryRows { log, first, pages, collected_at });

/// Requests the current chosen length, so that a replica can tell the age of its state.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct ReadIndex {
    /// A random number of the replica's process, which reveals responses to an earlier process.
    pub nonce: u64,
    /// The time of the request by the replica's clock. Ages count from here.
    pub sent_at: Time,
}
wire_struct!(ReadIndex { nonce, sent_at });

/// Confirms that at some moment after the request, this leader led the group and `chosen` was the chosen length.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct ReadIndexReply {
    pub request: ReadIndex,
    /// The chosen length. It includes everything that was acknowledged to anyone before the request.
    pub chosen: Slot,
}
wire_struct!(ReadIndexReply { request, chosen });
