//! Rows in files. A snapshot refers to the files, and only contains the rows after them.

use std::sync::Arc;

use super::History;
use super::balances::BalanceRow;
use super::outcomes::{Named, hash};
use super::posted::PostedRow;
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
        let History { posted, outcomes, balances, prefetch: _, residents: _, rows_by_shard, is_stale: _ } = self;
        let (posted, ids, balances) = (posted.snapshot(), outcomes.snapshot(), balances.snapshot());
        let linked = Linked {
            ids: ids.links.clone(),
            posted: posted.links.clone(),
            balances: balances.links.clone(),
            rows_by_shard: rows_by_shard.clone(),
            needs_sweep: self.needs_sweep(),
        };
        HistorySnapshot { linked, posted, ids, balances }
    }

    fn len_of(&self, log: Log) -> u64 {
        match log {
            Log::Posted => self.posted.len(),
            Log::Ids => self.outcomes.len(),
            Log::Balances => self.balances.len(),
        }
    }

    /// The first row in linked files that this replica does not have.
    pub(crate) fn lacks(&self, linked: &Linked) -> Option<RowAt> {
        let rows = |log| RowAt { log, position: self.len_of(log) };
        Log::ALL.into_iter().map(rows).find(|at| at.position < linked.of(at.log).rows())
    }

    /// How many rows of a log this replica has after those in linked files.
    pub(crate) fn known_after(&self, linked: &Linked, log: Log) -> u64 {
        self.len_of(log).saturating_sub(linked.of(log).rows())
    }

    /// Skips a row of a snapshot that this replica already has.
    ///
    /// # Errors
    /// If there is no row.
    pub(crate) fn pass(&self, log: Log, reader: &mut Reader<'_>) -> Result<(), DecodeError> {
        match log {
            Log::Posted => self.posted.pass(reader),
            Log::Ids => self.outcomes.pass(reader),
            Log::Balances => self.balances.pass(reader),
        }
    }

    /// Loads the next posted transfer of a snapshot.
    pub(crate) fn load_posted(&mut self, row: Stored<PostedRow>) {
        match row {
            Stored::Row(row) => self.push_posted(&row, row.posted.transfer.checksum()),
            Stored::Gap(sums) => self.posted.push_gap(sums),
        }
    }

    /// Loads the next outcome of a snapshot.
    pub(crate) fn load_outcome(&mut self, row: Stored<Named>) -> Result<(), Fault> {
        match row {
            Stored::Row((_, row)) if row.outcome == Outcome::Rejected(Reason::IdConflict) => {
                return Err("an id with a conflict as its outcome");
            }
            Stored::Row((txn, row)) => self.outcomes.push(&(txn, row), hash(txn, &row)),
            Stored::Gap(sums) => self.outcomes.push_gap(sums),
        }
        Ok(())
    }

    /// Loads the next balances of a snapshot.
    pub(crate) fn load_balances(&mut self, row: Stored<BalanceRow>) {
        match row {
            Stored::Row(row) => self.balances.push(&row, row.digest(self.balances.len())),
            Stored::Gap(sums) => self.balances.push_gap(sums),
        }
    }

    /// Takes over the estimates and the unfinished clean-up of a snapshot.
    pub(crate) fn load_notes(&mut self, linked: &Linked) {
        self.rows_by_shard.iter_mut().zip(&linked.rows_by_shard).for_each(|(own, rows)| *own = *rows);
        self.is_stale |= linked.needs_sweep;
    }

    /// Whether linked files fit the parameters of these tables.
    pub(crate) fn fits(&self, linked: &Linked) -> bool {
        self.posted.fits(&linked.posted) && self.outcomes.fits(&linked.ids) && self.balances.fits(&linked.balances)
    }

    /// Opens linked files instead of loading their rows.
    ///
    /// # Errors
    /// If one is missing or damaged.
    pub(crate) fn open(&mut self, linked: &Linked, parts: usize, open: Opener<'_>) -> Result<(), Lost> {
        open_log(&mut self.posted, &linked.posted, parts, open)?;
        open_log(&mut self.outcomes, &linked.ids, parts, open)?;
        open_log(&mut self.balances, &linked.balances, parts, open)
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
