//! Read-only queries, which bypass the log.
//!
//! A row of the history *counts* if this group still owns it, so not if a move has left it behind. A *run* is a range
//! of consecutive rows that the index summarises together. A *hole* is a damaged part of the history that is not
//! repaired yet.

pub(crate) mod account_locations;
pub(crate) mod changes;
pub(crate) mod check;
mod cursor;
mod directory;
pub(crate) mod export;
mod holds;
mod key_list;
mod lists;
mod load;
pub(crate) mod names;
mod pages;
#[cfg(any(feature = "planted", debug_assertions))]
mod planted;
pub(crate) mod read;
mod recorded;
mod records;
mod report;
mod retention;
mod rows;
pub(crate) mod shared_scan;
mod statement;
pub(crate) mod sums;
pub(crate) mod timeline;
pub(crate) mod totals;
mod updates;
pub(crate) mod waits;

use drachma_protocol::ids::Ballot;
use drachma_protocol::message::command::Capacity;
use drachma_protocol::message::memory::{HoldsStatus, LedgersStatus, is_near_limit};
use drachma_protocol::message::moves::{CopyProgress, Departure};
use drachma_protocol::model::Members;
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::time::{Date, LogTime};

use crate::commit::table::RowCounts;
use crate::shards::{key_changes, keys, reserve};
use crate::state::LedgerView;

impl<'a> LedgerView<'a> {
    /// How often this replica has taken each transition of two-phase commit. Not part of the replicated state.
    pub fn row_counts(self) -> &'a RowCounts {
        self.state.commits.row_counts()
    }

    /// The log time at which the first waiting operation expires.
    pub fn next_expiry(self) -> Option<LogTime> {
        self.state.admission.queue().next_expiry()
    }

    /// The date at which the first pending transfer or key expires.
    pub fn next_due(self) -> Option<Date> {
        reserve::next_due(&self.state.shards).into_iter().chain(self.state.next_key_expiry()).min()
    }

    pub fn used(self) -> Capacity {
        let shards = &self.state.shards;
        Capacity {
            accounts: shards.client_accounts(),
            key_bytes: keys::memory(shards).total() as u64,
            key_change_bytes: key_changes::bytes(shards),
            holds: reserve::open_sides(shards).div_ceil(2),
            ..Capacity::ZERO
        }
    }

    /// The group's open holds, for operators.
    pub fn holds_status(self) -> HoldsStatus {
        let open = reserve::open_sides(&self.state.shards).div_ceil(2);
        let limit = self.state.capacity.holds;
        let ledger =
            (limit > 0 && is_near_limit(open, limit)).then(|| reserve::busiest_ledger(&self.state.shards)).flatten();
        HoldsStatus { open, limit, ledger }
    }

    /// The group's ledgers, for operators.
    pub fn ledgers_status(self) -> LedgersStatus {
        LedgersStatus {
            with_accounts: self.state.shards.ledger_count() as u64,
            with_closings: self.state.admission.fences.count() as u64,
        }
    }

    /// The shard map according to the log: exact for the shards of this group. Its epoch changes whenever the group
    /// gets or loses a shard or an account.
    pub fn map(self) -> &'a ShardMap {
        self.state.shards.map()
    }

    /// The moves of which this group is the source.
    pub fn departures(self) -> Vec<Departure> {
        self.state.moves.departures.values().copied().collect()
    }

    /// The copies of shards that are arriving.
    pub fn arrivals(self) -> Vec<CopyProgress> {
        self.state.moves.arrivals.values().map(|arrival| arrival.progress).collect()
    }

    /// Whether applying must wait for the disk to finish [a task](crate::Ledger::next_task).
    pub fn awaits_disk(self) -> bool {
        self.state.is_reading() || self.state.flush_lags()
    }

    /// The group's limits for data in memory.
    pub fn capacity(self) -> Capacity {
        self.state.capacity
    }

    /// The members of the group; `None` before its first entry.
    pub fn members(self) -> Option<&'a Members> {
        self.state.clock.members.as_ref()
    }

    /// The ballot of the last applied `LeaderStart`.
    pub fn leader(self) -> Ballot {
        self.state.clock.leader
    }
}
