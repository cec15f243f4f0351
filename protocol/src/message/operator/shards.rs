//! The arguments and responses of operator requests about shards and moves.

use serde::{Deserialize, Serialize};

use crate::ids::{AccountId, Epoch, GroupId, ShardGeneration, ShardId, Slot};
use crate::message::moves::{AccountOrder, AccountSkipReason, CancelReason, DeparturePhase, MoveOrder, OrderResult};
use crate::placement::account_locations::MovedAccountList;
use crate::placement::map::{Ownership, ShardMap};
use crate::wire::codec::wire_tags;
use crate::wire::tolerant::strict;

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ShardsPage {
    /// The shard map according to the group's log: exact for its own shards, with the epoch of
    /// [`Totals`](super::Totals).
    #[serde(with = "strict")]
    pub map: ShardMap,
    /// Its own shards, sorted.
    pub shards: Vec<ShardStatus>,
    /// The replica's applied length.
    pub applied: Slot,
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ShardStatus {
    pub shard: ShardId,
    pub generation: ShardGeneration,
    /// The number of accounts, without the reserved one.
    pub accounts: u64,
    pub keys: u64,
    /// The size of all keys and values in bytes.
    pub key_bytes: u64,
    /// An estimate of its rows in the history. Those of accounts that have left it still count, and a record counts by
    /// its size.
    #[serde(default)]
    pub rows: u64,
    /// An estimate of the bytes that it takes on the disk of each replica.
    #[serde(default)]
    pub disk_bytes: u64,
}

/// Starts, pauses or cancels the move of a shard. May be repeated.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct MoveCall {
    pub order: MoveOrder,
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct MoveDone {
    pub result: OrderResult,
}

/// The moves of which a group is the source.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct MovesPage {
    /// The shard moves in progress, and for each other shard the last move that has ended under this leader. Sorted by
    /// shard.
    pub moves: Vec<MoveStatus>,
    /// The moves of accounts that are in progress. [`AccountOrderCall`] also knows those that have ended.
    #[serde(default)]
    pub accounts: Vec<AccountMoveStatus>,
    /// The owners of the shards that have left their first generation, according to the group's log at the same moment.
    #[serde(default, with = "strict")]
    pub owners: Vec<Ownership>,
    /// The closings of periods that this group cannot finish at present.
    #[serde(default)]
    pub stuck_closings: Vec<StuckClosing>,
    /// The closings for which it is adding up postings.
    #[serde(default)]
    pub running_closings: Vec<RunningClosing>,
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct RunningClosing {
    pub ledger: u32,
    /// The completed part of the current pass over the postings, in millionths.
    pub millionths: u32,
    /// The number of totals that it has yet to compute, each in a pass of its own.
    pub totals_left: u32,
}

/// An accepted closing that is held up.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct StuckClosing {
    pub ledger: u32,
    /// The cause, such as `it waits for g2 to stop late transfers`.
    pub reason: String,
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct AccountMoveStatus {
    pub order: u64,
    /// The number of its accounts, without those that were skipped.
    pub accounts: u64,
    /// Its progress. The shard is [`ShardId::NONE`].
    pub progress: MoveStatus,
}

/// Starts, pauses or cancels a move of accounts. May be repeated.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct MoveAccountsCall {
    #[serde(with = "strict")]
    pub order: AccountOrder,
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct AccountOrderCall {
    /// See [`AccountOrder::number`].
    pub number: u64,
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct AccountOrderPage {
    /// `None` if the replica has not applied the order, or [many others](crate::message::moves::REMEMBERED_ORDERS) have
    /// finished since.
    pub order: Option<AccountOrderStatus>,
}

/// The state of an order for accounts. It is replicated, so it survives a failover.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct AccountOrderStatus {
    pub target: GroupId,
    /// The phase of its move; never `Waiting` or `DatesDiffer`, which only the leader knows.
    pub phase: MovePhase,
    /// In phase `Cancelled`: why.
    pub cancelled: Option<CancelReason>,
    /// The number of accounts that were not skipped. In phase `Done` they have moved.
    pub accounts: u64,
    /// The accounts that stay, each with the reason.
    #[serde(with = "strict")]
    pub skipped: Vec<(AccountId, AccountSkipReason)>,
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct MovedAccountsCall {
    /// The first shard.
    pub from: ShardId,
}

/// A page of the moved accounts of a group's shards.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct MovedAccountsPage {
    /// The lists of the shards that have moved accounts, sorted by shard.
    #[serde(with = "strict")]
    pub lists: Vec<MovedAccountList>,
    /// The start of the next page; `None` at the end.
    pub next: Option<ShardId>,
    /// The epoch of the group's own map. Pages with different epochs do not belong together.
    pub epoch: Epoch,
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct LocateAccountsCall {
    /// At most [`ACCOUNTS_PER_MOVE_LIMIT`](crate::message::moves::ACCOUNTS_PER_MOVE_LIMIT).
    pub accounts: Vec<AccountId>,
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct LocateAccountsPage {
    /// One for each account, in the order of the request.
    pub accounts: Vec<AccountLocation>,
}

/// An account, as one group knows it.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct AccountLocation {
    /// Its present shard, if it exists in this group.
    pub shard: Option<ShardId>,
    /// Its open pending transfers; counted up to one more than a move takes.
    pub holds: u32,
    /// Why an order would skip it now; `None` if this group would let it go.
    #[serde(with = "strict")]
    pub obstacle: Option<AccountSkipReason>,
}

/// The progress of a move. The counts begin anew with each leader of the source.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct MoveStatus {
    pub shard: ShardId,
    /// Its generation before the move.
    pub generation: ShardGeneration,
    pub target: GroupId,
    pub phase: MovePhase,
    /// The bytes that the target has acknowledged.
    pub bytes: u64,
    /// The rate of copying in the current or last round.
    pub bytes_per_second: u64,
    /// The number of completed rounds of copying.
    pub rounds: u64,
    /// The number of rows that the current round has yet to examine.
    pub rows_left: u64,
    /// The number of attempts to hand the shard over.
    pub attempts: u64,
    /// How long the last attempt has kept writes out at the source, in microseconds.
    pub pause: u64,
    /// In phase `Waiting`: the group that does not respond, or whose decision something in the shard awaits.
    pub waits_for: Option<GroupId>,
    /// In phase `Cancelled`: why.
    pub cancelled: Option<CancelReason>,
}

/// The phase of a move, as operators see it.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum MovePhase {
    /// It copies the shard.
    Copying,
    /// An operator has paused it.
    Paused,
    /// It waits for another group.
    Waiting,
    /// It waits until the source's date is no longer ahead of the target's.
    DatesDiffer,
    /// It waits until nothing in the shard is in doubt.
    Draining,
    /// It copies the last changes, while writes wait.
    Frozen,
    /// The source has given the shard away, and the target has not acknowledged it.
    Committed,
    /// The target serves the shard.
    Done,
    /// The shard stays.
    Cancelled,
}
wire_tags!(MovePhase {
    1 => Copying, 2 => Paused, 3 => Waiting, 4 => DatesDiffer, 5 => Draining, 6 => Frozen, 7 => Committed, 8 => Done,
    9 => Cancelled,
});

impl MovePhase {
    /// The phase of a move with this record, and why it is cancelled if it is.
    pub fn of(record: DeparturePhase) -> (MovePhase, Option<CancelReason>) {
        match record {
            DeparturePhase::Copying(_) => (MovePhase::Copying, None),
            DeparturePhase::Paused(_) => (MovePhase::Paused, None),
            DeparturePhase::Draining(_) => (MovePhase::Draining, None),
            DeparturePhase::Frozen(_) => (MovePhase::Frozen, None),
            DeparturePhase::Committed(_) => (MovePhase::Committed, None),
            DeparturePhase::Cancelled(reason) => (MovePhase::Cancelled, Some(reason)),
        }
    }
}
