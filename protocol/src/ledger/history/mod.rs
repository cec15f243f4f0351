//! A group's history: immutable, permanent rows. Most of a group's data is here.
//!
//! It consists of three logs ([`RowLog`]): the [posted transfers](posted), the [other outcomes](outcomes), and the
//! [balances] of accounts that store them, in the order of the changes.

pub(crate) mod attribute;
pub(crate) mod balances;
pub(crate) mod linked;
pub(crate) mod outcomes;
pub(crate) mod posted;
mod prefetch;

use crate::ids::TxnId;
use crate::ledger::section::Rows;
use crate::lsm::StorageTask;
use crate::lsm::row_log::{RowLog, RowsSnapshot};
use crate::message::moves::HistoryCursor;
use crate::wire::codec::to_vec;
use balances::BalanceRow;
use outcomes::OutcomeRow;
use posted::PostedRow;
use prefetch::Prefetch;

/// The history of a group.
#[derive(Clone)]
pub(crate) struct History {
    posted: RowLog<PostedRow>,
    outcomes: RowLog<(TxnId, OutcomeRow)>,
    balances: RowLog<BalanceRow>,
    prefetch: Prefetch,
}

impl History {
    /// An empty history. `seed` and `parts` are for the hash tables.
    pub(crate) fn new(seed: u64, parts: usize) -> History {
        History {
            posted: RowLog::new(seed, parts),
            outcomes: RowLog::new(seed, parts),
            balances: RowLog::new(seed, parts),
            prefetch: Prefetch::default(),
        }
    }

    /// A copy of the rows for another ledger. Shares files and full chunks.
    pub(crate) fn rows(&self) -> History {
        let History { posted, outcomes, balances, prefetch: _ } = self.clone();
        History { posted, outcomes, balances, prefetch: Prefetch::default() }
    }

    /// The posted transfers.
    pub(crate) fn posted(&self) -> &RowLog<PostedRow> {
        &self.posted
    }

    /// The outcomes that have no posted transfer, in the order of recording.
    pub(crate) fn outcomes(&self) -> &RowLog<(TxnId, OutcomeRow)> {
        &self.outcomes
    }

    /// The balances of accounts that store them.
    pub(crate) fn balances(&self) -> &RowLog<BalanceRow> {
        &self.balances
    }

    /// The number of rows in all logs.
    pub(crate) fn len(&self) -> u64 {
        self.posted.len() + self.outcomes.len() + self.balances.len()
    }

    /// The positions after the last rows.
    pub(crate) fn end(&self) -> HistoryCursor {
        HistoryCursor { posted: self.posted.len(), outcomes: self.outcomes.len(), balances: self.balances.len() }
    }

    /// The number of ids with an outcome.
    pub(crate) fn ids(&self) -> u64 {
        self.outcomes.len() + self.posted.sums().named
    }

    /// Records the balances of an account after a change.
    pub(crate) fn push_balances(&mut self, row: BalanceRow) {
        let mut bytes = to_vec(&(self.balances.len(), row));
        bytes.push(b'b');
        self.balances.push(&row, xxhash_rust::xxh3::xxh3_128(&bytes));
    }

    /// The order-independent digest of all rows.
    pub(crate) fn sum(&self) -> u128 {
        let sums = [self.outcomes.sums(), self.posted.sums(), self.balances.sums()];
        sums.into_iter().fold(0, |all, sums| all.wrapping_add(sums.digest))
    }

    /// The next background task. Call it until it returns `None`.
    pub(crate) fn next_task(&mut self) -> Option<StorageTask> {
        let pages = self.prefetch.next_task();
        let rows = pages.or_else(|| self.posted.next_task()).or_else(|| self.balances.next_task());
        rows.or_else(|| self.outcomes.next_task())
    }

    /// Frees the memory of rows that have been flushed.
    pub(crate) fn collect_finished(&mut self) {
        self.posted.collect_finished();
        self.balances.collect_finished();
        self.outcomes.collect_finished();
    }

    /// Whether more rows wait to be flushed than memory should hold.
    pub(crate) fn flush_lags(&self) -> bool {
        self.posted.flush_lags() || self.balances.flush_lags() || self.outcomes.flush_lags()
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

impl Rows for RowsSnapshot {
    fn len(&self, _part: usize) -> usize {
        self.len()
    }

    fn encode(&self, _part: usize, row: usize, out: &mut Vec<u8>) {
        self.encode(row, out);
    }
}
