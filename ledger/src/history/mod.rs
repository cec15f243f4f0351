//! A group's history: immutable rows. Most of a group's data is here.
//!
//! It consists of five logs ([`RowLog`]), each in the order of the changes: the [posted transfers](posted), the [other
//! outcomes](outcomes), the [records] of names, the [transitions] of accounts and pending transfers, and the [balances]
//! of accounts that store them.
//!
//! A row *counts* while its account belongs to this group, and becomes obsolete when the account moves away.
//! [`row_owners`] decides which rows count, and [garbage collection](gc) removes the others.

/// `in_log!(history, log, rows => expression)`: evaluates the expression with one of the logs, whose rows differ in
/// type. `history` is a reference.
macro_rules! in_log {
    ($history:expr, $log:expr, $rows:ident => $body:expr) => {
        match ($history, $log) {
            (History { posted: $rows, .. }, HistoryLog::Posted) => $body,
            (History { outcomes: $rows, .. }, HistoryLog::Ids) => $body,
            (History { balances: $rows, .. }, HistoryLog::Balances) => $body,
            (History { transitions: $rows, .. }, HistoryLog::Transitions) => $body,
            (History { records: $rows, .. }, HistoryLog::Records) => $body,
        }
    };
}

pub(crate) mod attribute;
pub(crate) mod balances;
pub(crate) mod footprint;
pub(crate) mod gc;
pub(crate) mod holes;
pub(crate) mod lending;
pub(crate) mod linked;
pub(crate) mod outcomes;
pub(crate) mod posted;
pub(crate) mod prefetch;
pub(crate) mod records;
pub(crate) mod row_owners;
pub(crate) mod transitions;

use std::sync::Arc;

use drachma_protocol::ids::{AccountId, ShardId, Slot, TxnId};
use drachma_protocol::message::moves::HistoryCursor;

use crate::lsm::StorageTask;
use crate::lsm::row_log::{RowLog, RowsSnapshot, StoredRows};
use crate::meter::LoadMeter;
use crate::section::SectionRows;
use balances::BalanceRow;
use linked::HistoryLog;
use outcomes::OutcomeRow;
use posted::PostedRow;
use prefetch::Prefetch;
use records::Fragment;
use row_owners::{RowOrigin, RowOwners};
use transitions::TransitionRow;

/// The bytes that a row takes in files, with its index entries.
pub(crate) const ROW_DISK_BYTES: u64 = 120;

#[derive(Clone)]
pub(crate) struct History {
    posted: RowLog<PostedRow>,
    outcomes: RowLog<(TxnId, OutcomeRow)>,
    balances: RowLog<BalanceRow>,
    transitions: RowLog<TransitionRow>,
    records: RowLog<Fragment>,
    prefetch: Prefetch,
    row_owners: Arc<RowOwners>,
    /// An applied length since which the row owners have not changed. No later entry has caused a gap.
    row_owners_since: Slot,
    /// The rows that each shard has got here, for estimates. Not part of the digest.
    rows_by_shard: Vec<u64>,
    /// Whether rows have become obsolete since garbage collection last began. Local to this replica.
    has_garbage: bool,
    /// The recent operations, for load reports.
    pub(crate) meter: LoadMeter,
    /// The bytes of rows that may wait behind a flush. Local to this replica.
    pub(crate) backlog_limit: u64,
    /// Whether the limit is suspended, because the disk is too full to flush.
    pub(crate) is_backlog_unlimited: bool,
}

impl History {
    /// An empty history. `seed` and `parts` are for the hash tables.
    pub(crate) fn new(seed: u64, parts: usize, row_owners: RowOwners) -> History {
        History {
            posted: RowLog::new(seed, parts),
            outcomes: RowLog::new(seed, parts),
            balances: RowLog::new(seed, parts),
            transitions: RowLog::new(seed, parts),
            records: RowLog::new(seed, parts),
            prefetch: Prefetch::default(),
            backlog_limit: u64::MAX,
            is_backlog_unlimited: false,
            rows_by_shard: vec![0; row_owners.shards.len()],
            row_owners: Arc::new(row_owners),
            row_owners_since: Slot(0),
            has_garbage: false,
            meter: LoadMeter::new(seed),
        }
    }

    /// Which rows count.
    pub(crate) fn row_owners(&self) -> &Arc<RowOwners> {
        &self.row_owners
    }

    /// Changes which rows count, after a move has begun or ended. That holds from the applied length `since` on.
    pub(crate) fn set_row_owners(&mut self, row_owners: RowOwners, since: Slot) {
        self.row_owners_since = since;
        self.has_garbage |= self.row_owners.loses_rows_to(&row_owners);
        let rows = (0..).map(ShardId).zip(&mut self.rows_by_shard);
        for (_, rows) in rows.filter(|(shard, _)| !row_owners.has(*shard)) {
            *rows = 0;
        }
        self.row_owners = Arc::new(row_owners);
    }

    /// An estimate of the rows that a copy of a shard would have.
    pub(crate) fn rows_of(&self, shard: ShardId) -> u64 {
        self.rows_by_shard[usize::from(shard.0)]
    }

    /// Replaces the estimate of a shard's rows.
    pub(crate) fn set_rows_of(&mut self, shard: ShardId, rows: u64) {
        self.rows_by_shard[usize::from(shard.0)] = rows;
    }

    pub(crate) fn count_row(&mut self, shard: ShardId) {
        let rows = &mut self.rows_by_shard[usize::from(shard.0)];
        *rows = rows.saturating_add(1);
    }

    pub(crate) fn file_bytes(&self) -> u64 {
        HistoryLog::ALL.map(|log| in_log!(self, log, rows => rows.file_bytes())).iter().sum()
    }

    pub(crate) fn rows_in_memory(&self) -> u64 {
        self.len() - self.stored().map(StoredRows::first_in_memory).iter().sum::<u64>()
    }

    /// The encoded rows of all logs, in the order of [`HistoryLog::ALL`].
    pub(crate) fn stored(&self) -> [&StoredRows; HistoryLog::ALL.len()] {
        HistoryLog::ALL.map(|log| in_log!(self, log, rows => rows.stored()))
    }

    pub(crate) fn posted(&self) -> &RowLog<PostedRow> {
        &self.posted
    }

    /// The outcomes that have no posted transfer, in the order of recording.
    pub(crate) fn outcomes(&self) -> &RowLog<(TxnId, OutcomeRow)> {
        &self.outcomes
    }

    pub(crate) fn records(&self) -> &RowLog<Fragment> {
        &self.records
    }

    /// The balances of accounts that store them.
    pub(crate) fn balances(&self) -> &RowLog<BalanceRow> {
        &self.balances
    }

    /// The transitions of accounts and pending transfers.
    pub(crate) fn transitions(&self) -> &RowLog<TransitionRow> {
        &self.transitions
    }

    /// The number of rows in all logs.
    pub(crate) fn len(&self) -> u64 {
        HistoryLog::ALL.iter().map(|log| log.len_in(self)).sum()
    }

    /// The positions after the last rows. Records follow their outcomes, and need none.
    pub(crate) fn end(&self) -> HistoryCursor {
        let [posted, outcomes, balances, transitions, _] = HistoryLog::ALL.map(|log| log.len_in(self));
        HistoryCursor { posted, outcomes, balances, transitions }
    }

    /// How often an id was recorded or imported.
    pub(crate) fn ids(&self) -> u64 {
        self.outcomes.len().wrapping_add(self.posted.sums().named)
    }

    /// The order-independent digest of all rows.
    pub(crate) fn sum(&self) -> u128 {
        let sums = HistoryLog::ALL.map(|log| in_log!(self, log, rows => rows.sums()));
        sums.into_iter().fold(0, |all, sums| all.wrapping_add(sums.digest))
    }

    /// The next background task. Call it until it returns `None`.
    pub(crate) fn next_task(&mut self) -> Option<StorageTask> {
        let pages = self.prefetch.next_task();
        pages.or_else(|| HistoryLog::ALL.into_iter().find_map(|log| in_log!(&mut *self, log, rows => rows.next_task())))
    }

    /// Frees the memory of rows that have been flushed.
    pub(crate) fn collect_finished(&mut self) {
        for log in HistoryLog::ALL {
            if in_log!(&mut *self, log, rows => rows.collect_finished()) {
                self.prefetch.on_files_changed();
            }
        }
    }

    /// Whether more rows wait to be flushed than memory should hold.
    pub(crate) fn flush_lags(&self) -> bool {
        if self.is_backlog_unlimited {
            return false;
        }
        let backlog: u64 =
            HistoryLog::ALL.into_iter().map(|log| in_log!(self, log, rows => rows.backlog_bytes())).sum();
        backlog > self.backlog_limit
            || HistoryLog::ALL.into_iter().any(|log| in_log!(self, log, rows => rows.flush_lags()))
    }

    /// Asserts the invariants that hold between two entries.
    pub(crate) fn check(&self) {
        assert!(
            self.posted.sums().named <= self.posted.len(),
            "a posted transfer records the outcome of at most one id"
        );
        assert!(!self.prefetch.lacks_pages(), "an entry only ends after all pages that it needs were read");
    }
}

/// Compresses one chunk of the rows in memory; returns whether there was one.
pub(crate) fn compress_chunk(history: &mut History) -> bool {
    HistoryLog::ALL.into_iter().any(|log| in_log!(&mut *history, log, rows => rows.compress_chunk()))
}

/// Keeps the full chunks of a history, so that loading a later snapshot can reuse them.
pub(crate) fn into_reusable(mut history: History) -> History {
    history.is_backlog_unlimited = false;
    history.has_garbage = gc::is_needed(&history);
    history.prefetch = Prefetch::default();
    for log in HistoryLog::ALL {
        in_log!(&mut history, log, rows => rows.keep_full_chunks());
    }
    history
}

/// Clears the row owners of an empty history, so that loading a snapshot does not look like losing shards. The snapshot
/// records whether garbage collection is due.
pub(crate) fn clear_row_owners(history: &mut History) {
    Arc::make_mut(&mut history.row_owners).shards.fill(None);
}

/// The shard in which a row counts for an account, or will when the shard has arrived.
fn shard_for(history: &History, account: AccountId, origin: RowOrigin) -> Option<ShardId> {
    let copied = || history.row_owners.copies.get(&origin.period).copied().flatten();
    history.row_owners.shard_of(account, origin).or_else(copied)
}

fn count_row_of(history: &mut History, account: AccountId, origin: RowOrigin) {
    if let Some(shard) = shard_for(history, account, origin) {
        history.count_row(shard);
    }
}

impl SectionRows for RowsSnapshot {
    fn len(&self, _part: usize) -> usize {
        self.len()
    }

    fn encode(&self, _part: usize, row: usize, out: &mut Vec<u8>) {
        self.encode(row, out);
    }
}
