//! Moves of shards and accounts: operator orders, the commands in the logs of source and target, and the messages
//! between the two. `actors/src/mover` explains the protocol.

use bytes::Bytes;

use super::command::Capacity;
use super::members::CloseResult;
use crate::ids::{Ballot, GroupId, MoveId, ShardGeneration, ShardId};
use crate::model::PeriodFence;
use crate::placement::account_locations::MOVED_PER_CLUSTER_LIMIT;
use crate::placement::event::MovePace;
use crate::placement::map::ShardMap;
use crate::time::{Date, Moment, Span, Time};
use crate::wire::codec::{Nothing, wire_enum, wire_struct, wire_tags};

pub use crate::placement::account_locations::{ACCOUNTS_PER_MOVE_LIMIT, AccountMove};

/// Maximum number of shards that a group copies to others at a time.
pub const MOVES_LIMIT: usize = 64;

/// Maximum number of open pending transfers that the accounts of a move have together. They are copied while the
/// accounts are frozen. One between two of these accounts counts twice.
pub const MOVED_HOLDS_LIMIT: usize = 2048;
/// Number of finished account orders that a group remembers.
pub const REMEMBERED_ORDERS: usize = 256;

/// An operator's order to the owner of a shard.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct MoveOrder {
    pub shard: ShardId,
    /// Its generation, as the operator saw it. An order for an older state changes nothing.
    pub generation: ShardGeneration,
    pub action: MoveAction,
}
wire_struct!(MoveOrder { shard, generation, action });

/// An operator's order to move accounts from one group to another.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct AccountOrder {
    /// Identifies the order at the source; choose it at random. A group starts one move for each number: a repeated
    /// `Start` resumes that move, and does nothing once it is committed or cancelled.
    pub number: u64,
    pub action: MoveAction,
    /// For the first `Start`: 1 to [`ACCOUNTS_PER_MOVE_LIMIT`] different accounts. Ignored otherwise.
    pub accounts: Vec<AccountMove>,
}
wire_struct!(AccountOrder { number, action, accounts });

impl AccountOrder {
    /// Whether the cluster of `map` has capacity for the moved accounts that it adds.
    pub fn fits(&self, map: &ShardMap) -> bool {
        let is_new = |moved: &&AccountMove| map.shard_of(moved.account) == Some(moved.from);
        let new = self.accounts.iter().filter(is_new).count() as u64;
        !matches!(self.action, MoveAction::Start(_))
            || new == 0
            || map.moved_account_count() + new <= MOVED_PER_CLUSTER_LIMIT as u64
    }
}

/// The reason why one account of an order is not moved.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum AccountSkipReason {
    /// It does not exist.
    Missing,
    /// It is not in this group, or not in the shard that the order names.
    NotHere,
    /// It is the reserved account of a shard.
    Reserved,
    /// It or its shard is in another move.
    Moving,
    /// It has more than [`MOVED_HOLDS_LIMIT`] open pending transfers.
    TooManyHolds,
    /// The other accounts have left no capacity for its pending transfers. It fits another order.
    OrderFull,
    /// The target does not have its host.
    NoHost,
    /// Its host is leaving the target.
    HostMoving,
    /// Its host has [`MOVED_PER_SHARD_LIMIT`](crate::placement::account_locations::MOVED_PER_SHARD_LIMIT) moved
    /// accounts.
    HostFull,
}
wire_tags!(AccountSkipReason {
    1 => Missing, 2 => NotHere, 3 => Reserved, 4 => Moving, 5 => TooManyHolds, 6 => OrderFull, 7 => NoHost,
    8 => HostMoving, 9 => HostFull,
});

/// The target's refusal of some or all accounts for a *host*: the shard that they should move into.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct HostRefusal {
    pub host: ShardId,
    pub reason: AccountSkipReason,
    /// For [`AccountSkipReason::HostFull`]: the number of moved accounts that it still takes.
    pub capacity: u32,
}
wire_struct!(HostRefusal { host, reason, capacity });

/// What an operator wants of a shard, or of the accounts of an order.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum MoveAction {
    /// Move it. If it is on its way to this group already, the move continues at the new pace, even if it was paused.
    Start(Destination),
    /// Stop copying, and keep the copy.
    Pause(Nothing),
    /// End the move, unless it is committed.
    Cancel(Nothing),
}
wire_enum!(MoveAction { 1 => Start, 2 => Pause, 3 => Cancel });

/// The target of a move, and the limits on its impact.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Destination {
    /// The group that gets it.
    pub target: GroupId,
    /// Maximum rate of copying. All moves out of a group share the highest of their rates. It is exceeded while writes
    /// wait, and if the copy could not catch up otherwise.
    pub bytes_per_second: u64,
    /// The longest time for draining the shard in one attempt, and again for the last round of copying.
    pub longest_pause: Span,
}
wire_struct!(Destination { target, bytes_per_second, longest_pause });

impl Destination {
    /// The defaults: 4 MiB/s, which takes about a quarter of the time of each replica of the target, and 2 s.
    pub fn new(target: GroupId) -> Destination {
        Destination { target, bytes_per_second: 4 << 20, longest_pause: Span::from_millis(2_000) }
    }

    /// A target at an event's pace.
    pub fn at(target: GroupId, pace: MovePace) -> Destination {
        let usual = Destination::new(target);
        Destination {
            target,
            bytes_per_second: pace.bytes_per_second.unwrap_or(usual.bytes_per_second),
            longest_pause: pace.longest_pause.unwrap_or(usual.longest_pause),
        }
    }
}

/// The result of an order. Only `Accepted` has changed anything.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum OrderResult {
    /// It is in the log, and takes effect whatever happens to the operator or the leader.
    Accepted,
    /// The shard is not in this group at this generation: it has moved since.
    Outdated,
    /// The target owns the shard already.
    SameGroup,
    /// The target does not exist, or is closed.
    NoSuchGroup,
    /// The shard is on its way to another group.
    OtherTarget,
    /// The group has [`MOVES_LIMIT`] moves already, or accounts are moving to or from the shard. Repeat the order
    /// later.
    TooMany,
    /// There is no move to pause or cancel.
    NotMoving,
    /// The order has no accounts, too many, or one twice.
    Invalid,
    /// The source reaches no majority of the target. Only for accounts.
    TargetDown,
    /// The cluster would have more than [`MOVED_PER_CLUSTER_LIMIT`] moved accounts.
    TooManyMovedAccounts,
}
wire_tags!(OrderResult {
    1 => Accepted, 2 => Outdated, 3 => SameGroup, 4 => NoSuchGroup, 5 => OtherTarget, 6 => TooMany, 7 => NotMoving,
    8 => Invalid, 9 => TargetDown, 10 => TooManyMovedAccounts,
});

/// A command of a move. `Expect`, `Import` and `End` are for the log of the target, the others for that of the source.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum MoveCommand {
    /// Carries out an order. The number identifies the request at the leader.
    Order((u64, MoveOrder)),
    /// Begins an attempt to hand the shard over: it is frozen as soon as nothing in it is in doubt.
    Drain(Handover),
    /// Ends an attempt without success. The shard takes writes again.
    Reopen(Handover),
    /// Gives the frozen shard away, of which the target has a copy with this summary. The commit point of the move.
    Commit((Handover, ShardSummary)),
    /// Ends a move that the target cannot take.
    GiveUp((MoveId, CancelReason)),
    /// Deletes the record of a move whose end the target has acknowledged.
    Forget(MoveId),
    /// Begins a copy, or reports how far it is.
    Expect(MoveOffer),
    /// Adds a piece to the copy, if it is the next one.
    Import(MovePiece),
    /// Makes the copy a shard of this group, or drops it.
    End(MoveEnd),
    /// Ends a group that has nothing left. The number identifies the request at the leader.
    Close(u64),
    /// Carries out an order for accounts. The number identifies the request at the leader.
    OrderAccounts((u64, AccountOrder)),
    /// Takes the accounts that the target refuses out of a move.
    Skip((MoveId, HostRefusal)),
}
wire_enum!(MoveCommand {
    1 => Order, 2 => Drain, 3 => Reopen, 4 => Commit, 5 => GiveUp, 6 => Forget, 7 => Expect, 8 => Import, 9 => End,
    10 => Close, 11 => OrderAccounts, 12 => Skip,
});

/// One attempt to hand a shard over.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Handover {
    pub id: MoveId,
    /// Distinguishes the attempts of a leader. None outlives its leader.
    pub number: u64,
}
wire_struct!(Handover { id, number });

/// The source's record of a move, from the order until the target has acknowledged the end.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Departure {
    pub id: MoveId,
    /// The target, and the pace.
    pub to: Destination,
    /// The accounts and bytes of keys that the shard had when the move was ordered.
    pub size: Capacity,
    pub phase: DeparturePhase,
    /// Once a move of accounts is committed: the greatest generation of their former shards. Otherwise 0.
    pub generation: ShardGeneration,
}
wire_struct!(Departure { id, to, size, phase, generation });

/// The phase of a move at its source.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum DeparturePhase {
    /// The shard serves as usual, and is copied.
    Copying(Nothing),
    /// The shard serves as usual, and is not copied.
    Paused(Nothing),
    /// In the attempt with this number, the shard only takes writes that this group can carry out alone and at once.
    Draining(u64),
    /// In the attempt with this number, nothing in the shard is in doubt, and nothing changes it.
    Frozen(u64),
    /// The shard has belonged to the target since this moment.
    Committed(Moment),
    /// The shard stays.
    Cancelled(CancelReason),
}
wire_enum!(DeparturePhase { 1 => Copying, 2 => Paused, 3 => Draining, 4 => Frozen, 5 => Committed, 6 => Cancelled });

impl DeparturePhase {
    /// The number of the attempt in progress, if any.
    pub fn attempt(self) -> Option<u64> {
        match self {
            DeparturePhase::Draining(number) | DeparturePhase::Frozen(number) => Some(number),
            _ => None,
        }
    }

    /// Whether the move is committed or cancelled.
    pub fn is_decided(self) -> bool {
        matches!(self, DeparturePhase::Committed(_) | DeparturePhase::Cancelled(_))
    }
}

/// Why a move was cancelled.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum CancelReason {
    /// An operator wanted it.
    Ordered,
    /// The shard would exceed the capacity of the target.
    TargetFull,
    /// The copy differs from the shard, because of a bug or faulty memory.
    CopyDiffers,
    /// The target was closed before the copy began.
    TargetClosed,
    /// A disk of the target has too little free space for the shard.
    TargetDiskFull,
    /// Every account of the order was skipped.
    AllSkipped,
}
wire_tags!(CancelReason {
    1 => Ordered, 2 => TargetFull, 3 => CopyDiffers, 4 => TargetClosed, 5 => TargetDiskFull, 6 => AllSkipped,
});

/// The pieces that one leader of the source sends for a move. A stream with a greater id replaces the others.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct StreamId {
    pub id: MoveId,
    pub ballot: Ballot,
    /// Distinguishes the streams of a leader.
    pub number: u64,
    /// The format version of the source, for which all its pieces are written. Only a group at that version takes them.
    pub format_version: u8,
}
wire_struct!(StreamId { id, ballot, number, format_version });

/// Positions in the logs of a group's history, except that of the records, which follow their outcomes.
/// They are the same on all its replicas.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct HistoryCursor {
    /// In the posted transfers.
    pub posted: u64,
    /// In the other outcomes.
    pub outcomes: u64,
    /// In the recorded balances.
    pub balances: u64,
    /// In the transitions of accounts and pending transfers.
    pub transitions: u64,
}
wire_struct!(HistoryCursor { posted, outcomes, balances, transitions });

impl HistoryCursor {
    fn zip(self, other: HistoryCursor, of: fn(u64, u64) -> u64) -> HistoryCursor {
        let posted = of(self.posted, other.posted);
        let outcomes = of(self.outcomes, other.outcomes);
        let balances = of(self.balances, other.balances);
        let transitions = of(self.transitions, other.transitions);
        HistoryCursor { posted, outcomes, balances, transitions }
    }

    /// The earlier position in each log.
    pub fn earliest(self, other: HistoryCursor) -> HistoryCursor {
        self.zip(other, u64::min)
    }

    /// The later position in each log.
    pub fn latest(self, other: HistoryCursor) -> HistoryCursor {
        self.zip(other, u64::max)
    }

    /// The number of rows before it.
    pub fn rows(self) -> u64 {
        self.posted.saturating_add(self.outcomes).saturating_add(self.balances).saturating_add(self.transitions)
    }

    /// The number of rows from here up to `end`.
    pub fn rows_until(self, end: HistoryCursor) -> u64 {
        end.zip(self, u64::saturating_sub).rows()
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct MoveOffer {
    pub stream: StreamId,
    /// The capacity that the shard needs.
    pub size: Capacity,
    /// By the clock of the source's leader, which gets it back in the response.
    pub sent_at: Time,
}
wire_struct!(MoveOffer { stream, size; sent_at });

/// Some rows of a shard.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct MovePiece {
    pub stream: StreamId,
    /// The position in the stream, from 0.
    pub number: u64,
    /// The rows, opaque until they are applied.
    pub rows: Bytes,
    /// How far the source's history is copied with this piece.
    pub history: HistoryCursor,
    /// Only in the last piece of a frozen shard. Boxed, because every command is as large as a piece.
    pub seal: Option<Box<MoveSeal>>,
}
wire_struct!(MovePiece { stream, number, rows, history, seal });

/// Says that a copy is complete, and what it must contain.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct MoveSeal {
    /// The attempt in which the shard is frozen. A vote on an earlier attempt must not count, because its copy lacks
    /// the writes since then.
    pub attempt: u64,
    /// The source's date.
    pub date: Date,
    pub summary: ShardSummary,
    /// The source's fences, which the target takes over so that closed periods stay closed.
    pub fences: Vec<PeriodFence>,
}
wire_struct!(MoveSeal { attempt, date, summary; fences });

/// Counts and sums over the accounts, keys and pending transfers of a shard, or of the accounts of a move.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct ShardSummary {
    /// The number of account rows, including the reserved account and those that have left.
    pub accounts: u64,
    pub keys: u64,
    /// The number of open pending transfers.
    pub pending: u64,
    /// The order-independent digest of all of them.
    pub digest: u128,
    /// Debits less credits posted, modulo 2^128, for each ledger in which they differ: the money that has crossed the
    /// shard's border.
    pub differences: Vec<(u32, u128)>,
}
wire_struct!(ShardSummary { accounts, keys, pending, digest, differences });

/// How far a copy is, from the target's applied state.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct CopyProgress {
    pub stream: StreamId,
    pub target: GroupId,
    /// The number of its pieces that are applied.
    pub pieces: u64,
    /// How far the source's history is copied, by this stream and earlier ones.
    pub history: HistoryCursor,
    /// The state after the last of these pieces.
    pub state: CopyState,
    /// A host that cannot take its accounts. The copy stays partial until the source has skipped them.
    pub refusal: Option<HostRefusal>,
    /// Only in the response to an offer: its [`MoveOffer::sent_at`].
    pub offered_at: Option<Time>,
}
wire_struct!(CopyProgress { stream, target, pieces, history, state, refusal; offered_at });

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum CopyState {
    /// More pieces are needed.
    Partial,
    /// It matches the seal of its last piece: the target's yes vote.
    Complete,
    /// It matches, but the source's date is too far ahead of the target's, so that the shard's dates would go back.
    DatesDiffer,
    /// It contradicts itself or its seal.
    Differs,
    /// The target has no capacity for the shard.
    NoRoom,
    /// A disk of the target has too little free space. Disks are not replicated, so its leader says this without the
    /// log.
    DiskFull,
    /// The target and the stream have different format versions. The move waits until the older group is upgraded.
    LevelsDiffer,
}
wire_tags!(CopyState {
    1 => Partial, 2 => Complete, 3 => DatesDiffer, 4 => Differs, 5 => NoRoom, 6 => DiskFull, 7 => LevelsDiffer,
});

/// The decision on a move, from the source's applied state.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct MoveEnd {
    pub id: MoveId,
    /// The moment of the commit; `None` if the move is cancelled.
    pub committed: Option<Moment>,
    /// See [`Departure::generation`].
    pub generation: ShardGeneration,
}
wire_struct!(MoveEnd { id, committed, generation });

/// A message between the movers of two groups.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum MoveMessage {
    /// Source: begins a stream. Repeated until the target responds.
    Offer(MoveOffer),
    /// Source: the next piece. Repeated while the target is silent.
    Piece(MovePiece),
    /// Source: the decision. Repeated until the target has acknowledged it.
    End(MoveEnd),
    /// Target: the response to an offer or a piece.
    Progress(CopyProgress),
    /// Target, which names itself: the decision is applied here.
    Ended((MoveId, GroupId)),
}
wire_enum!(MoveMessage { 1 => Offer, 2 => Piece, 3 => End, 4 => Progress, 5 => Ended });

impl MoveMessage {
    /// The group on whose behalf the message is sent.
    pub fn sender_group(&self) -> GroupId {
        match self {
            MoveMessage::Offer(MoveOffer { stream, .. }) | MoveMessage::Piece(MovePiece { stream, .. }) => {
                stream.id.source
            }
            MoveMessage::End(end) => end.id.source,
            MoveMessage::Progress(CopyProgress { target, .. }) | MoveMessage::Ended((_, target)) => *target,
        }
    }
}

/// What applying an entry has done to a move.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum MoveOutput {
    /// Source: the result of the order with this number.
    Ordered(u64, OrderResult),
    /// Source: the result of the order for accounts with this number.
    AccountsOrdered(u64, OrderResult),
    /// Source: a record is new, or has changed.
    Changed(Departure),
    /// Source: a record is deleted.
    Forgotten(MoveId),
    /// Target: the result of an offer or a piece.
    Progress(CopyProgress),
    /// Target: the decision is applied, now or earlier.
    Ended(MoveId),
    /// The result of the order to close the group with this number.
    Closed(u64, CloseResult),
    /// The group has a new format version, so its streams must begin again.
    Upgraded(u8),
}

/// Asks the replica for the next piece of a stream.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct PieceRequest {
    pub stream: StreamId,
    /// For its first piece: how much of the history the target has.
    pub history: HistoryCursor,
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct PieceResponse {
    pub piece: MovePiece,
    /// The number of rows that its round has yet to examine; 0 exactly in the last piece of a round.
    pub rows_left: u64,
    /// A group whose decision something in the shard had awaited for long when the round began.
    pub waits_for: Option<GroupId>,
}
