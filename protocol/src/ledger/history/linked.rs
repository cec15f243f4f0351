//! Rows in files. A snapshot refers to the files, and only contains the rows after them.

use std::sync::Arc;

use super::balances::BalanceRow;
use super::outcomes::{Named, hash};
use super::posted::PostedRow;
use super::{History, sweep};
use crate::ledger::section::{Fault, Rows};
use crate::lsm::RowFile;
use crate::lsm::attribute_index::Indexed;
use crate::lsm::row_log::{LinkedFiles, Lost, Opener, RowLog, RowsSnapshot, Stored};
use crate::model::{Outcome, Reason};
use crate::wire::codec::{Decode, DecodeError, Encode, Reader, wire_struct};

/// One of the logs of the history.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Log {
    /// Posted transfers.
    Posted,
    /// Other outcomes, by id.
    Ids,
    /// Balances of accounts that store them.
    Balances,
}

impl Log {
    /// All logs, in the order in which their rows are fetched.
    const ALL: [Log; 3] = [Log::Posted, Log::Ids, Log::Balances];

    fn len_in(self, history: &History) -> u64 {
        match self {
            Log::Posted => history.posted.len(),
            Log::Ids => history.outcomes.len(),
            Log::Balances => history.balances.len(),
        }
    }

    /// Skips a row of a snapshot that this replica already has.
    ///
    /// # Errors
    /// If there is no row.
    pub(crate) fn pass(self, history: &History, reader: &mut Reader<'_>) -> Result<(), DecodeError> {
        match self {
            Log::Posted => history.posted.pass(reader),
            Log::Ids => history.outcomes.pass(reader),
            Log::Balances => history.balances.pass(reader),
        }
    }
}

/// The position of a row.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct RowAt {
    /// In which log.
    pub log: Log,
    /// The number of rows before it.
    pub position: u64,
}

/// The files of the history that a snapshot refers to, and what else only its replica knows.
#[derive(Clone, Debug)]
pub(crate) struct Linked {
    ids: LinkedFiles,
    posted: LinkedFiles,
    balances: LinkedFiles,
    rows_by_shard: Vec<u64>,
    needs_sweep: bool,
}
wire_struct!(Linked { ids, posted, balances, rows_by_shard, needs_sweep });

impl Linked {
    pub(crate) fn of(&self, log: Log) -> &LinkedFiles {
        match log {
            Log::Posted => &self.posted,
            Log::Ids => &self.ids,
            Log::Balances => &self.balances,
        }
    }

    /// The first row in linked files that this replica does not have.
    pub(crate) fn lacks(&self, history: &History) -> Option<RowAt> {
        let rows = |log| RowAt { log, position: log.len_in(history) };
        Log::ALL.into_iter().map(rows).find(|at| at.position < self.of(at.log).rows())
    }

    /// How many rows of a log this replica has after those in linked files.
    pub(crate) fn known_after(&self, history: &History, log: Log) -> u64 {
        log.len_in(history).saturating_sub(self.of(log).rows())
    }

    /// Whether linked files fit the parameters of these tables.
    pub(crate) fn fits(&self, history: &History) -> bool {
        history.posted.fits(&self.posted) && history.outcomes.fits(&self.ids) && history.balances.fits(&self.balances)
    }

    /// Opens linked files instead of loading their rows.
    ///
    /// # Errors
    /// If one is missing or damaged.
    pub(crate) fn open(&self, history: &mut History, parts: usize, open: Opener<'_>) -> Result<(), Lost> {
        open_log(&mut history.posted, &self.posted, parts, open)?;
        open_log(&mut history.outcomes, &self.ids, parts, open)?;
        open_log(&mut history.balances, &self.balances, parts, open)
    }

    /// Passes the estimates and the unfinished clean-up on to a loaded history.
    pub(crate) fn restore_notes(&self, history: &mut History) {
        history.rows_by_shard.iter_mut().zip(&self.rows_by_shard).for_each(|(own, rows)| *own = *rows);
        history.is_stale |= self.needs_sweep;
    }
}

impl Rows for Linked {
    fn len(&self, _part: usize) -> usize {
        1
    }

    fn encode(&self, _part: usize, _row: usize, out: &mut Vec<u8>) {
        Encode::encode(self, out);
    }
}

/// The history in a snapshot.
pub(crate) struct HistorySnapshot {
    pub(crate) linked: Linked,
    pub(crate) posted: RowsSnapshot,
    pub(crate) ids: RowsSnapshot,
    pub(crate) balances: RowsSnapshot,
}

impl HistorySnapshot {
    /// The linked files. They exist as long as the snapshot does.
    pub(crate) fn files(&self) -> impl Iterator<Item = &Arc<dyn RowFile>> {
        [&self.ids, &self.posted, &self.balances].into_iter().flat_map(|rows| &rows.files)
    }
}

impl History {
    /// Captures the current rows.
    pub(crate) fn snapshot(&self) -> HistorySnapshot {
        // Prefetched pages only matter within an entry, and the residents are derived.
        let History { posted, outcomes, balances, prefetch: _, residents: _, rows_by_shard, is_stale: _, meter: _ } =
            self;
        let (posted, ids, balances) = (posted.snapshot(), outcomes.snapshot(), balances.snapshot());
        let linked = Linked {
            ids: ids.links.clone(),
            posted: posted.links.clone(),
            balances: balances.links.clone(),
            rows_by_shard: rows_by_shard.clone(),
            needs_sweep: sweep::is_needed(self),
        };
        HistorySnapshot { linked, posted, ids, balances }
    }
}

/// Loads the next posted transfer of a snapshot.
pub(crate) fn load_posted(history: &mut History, row: Stored<PostedRow>) {
    match row {
        Stored::Row(row) => history.push_posted(&row, row.posted.transfer.checksum()),
        Stored::Gap(sums) => history.posted.push_gap(sums),
    }
}

/// Loads the next outcome of a snapshot.
pub(crate) fn load_outcome(history: &mut History, row: Stored<Named>) -> Result<(), Fault> {
    match row {
        Stored::Row((_, row)) if row.outcome == Outcome::Rejected(Reason::IdConflict) => {
            return Err("an id with a conflict as its outcome");
        }
        Stored::Row((txn, row)) => history.outcomes.push(&(txn, row), hash(txn, &row)),
        Stored::Gap(sums) => history.outcomes.push_gap(sums),
    }
    Ok(())
}

/// Loads the next balances of a snapshot.
pub(crate) fn load_balances(history: &mut History, row: Stored<BalanceRow>) {
    match row {
        Stored::Row(row) => history.balances.push(&row, row.digest(history.balances.len())),
        Stored::Gap(sums) => history.balances.push_gap(sums),
    }
}

fn open_log<T: Encode + Decode + Indexed>(
    log: &mut RowLog<T>,
    links: &LinkedFiles,
    parts: usize,
    open: Opener<'_>,
) -> Result<(), Lost> {
    if links.rows() > 0 {
        *log = RowLog::open(links, parts, open)?;
    }
    Ok(())
}
