//! The history in snapshots. A snapshot links to the files of flushed rows, and contains only the rows after them.

use std::sync::Arc;

use drachma_protocol::model::{Outcome, Reason};
use drachma_protocol::wire::codec::{Decode, DecodeError, Encode, Reader};

use super::balances::BalanceRow;
use super::outcomes::{OutcomeWithId, hash};
use super::posted::PostedRow;
use super::records::Fragment;
use super::transitions::TransitionRow;
use super::{History, gc};
use crate::lsm::RowFile;
use crate::lsm::attribute_index::Indexed;
use crate::lsm::row_log::{FileOpener, LinkedFiles, OtherVersion, RowLog, RowOrGap, RowsSnapshot};
use crate::section::{InvalidRow, SectionRows};

/// One of the logs of the history.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum HistoryLog {
    /// Posted transfers.
    Posted,
    /// Other outcomes, by id.
    Ids,
    /// Balances of accounts that store them.
    Balances,
    /// Transitions of accounts and pending transfers.
    Transitions,
    /// Records of names.
    Records,
}

const LOGS: usize = 5;

impl HistoryLog {
    /// All logs, in the order of their declaration, in which their rows are fetched.
    pub const ALL: [HistoryLog; LOGS] =
        [HistoryLog::Posted, HistoryLog::Ids, HistoryLog::Balances, HistoryLog::Transitions, HistoryLog::Records];

    /// What operators call its rows.
    pub fn name(self) -> &'static str {
        ["postings", "outcomes", "balances", "transitions", "records"][self as usize]
    }

    pub(crate) fn len_in(self, history: &History) -> u64 {
        in_log!(history, self, rows => rows.len())
    }

    /// Skips a row of a snapshot that this replica already has.
    ///
    /// # Errors
    /// If there is no row.
    pub(crate) fn skip_row(self, history: &History, reader: &mut Reader<'_>) -> Result<(), DecodeError> {
        in_log!(history, self, rows => rows.skip_row(reader))
    }

    /// Loads the next row of a snapshot.
    ///
    /// # Errors
    /// The outer one if there is no row, the inner one if the row is impossible.
    pub(crate) fn load(
        self,
        history: &mut History,
        reader: &mut Reader<'_>,
    ) -> Result<Result<(), InvalidRow>, DecodeError> {
        Ok(in_log!(history, self, rows => load(rows, Decode::decode(reader)?)))
    }
}

/// A row that a snapshot can have.
pub(super) trait LoadableRow: Encode + Decode + Indexed {
    /// Validates the row, and returns its digest at a position.
    fn checked_digest(&self, position: u64) -> Result<u128, InvalidRow>;
}

impl LoadableRow for PostedRow {
    fn checked_digest(&self, position: u64) -> Result<u128, InvalidRow> {
        Ok(self.digest(position, self.posted.transfer.checksum()))
    }
}

impl LoadableRow for OutcomeWithId {
    fn checked_digest(&self, _position: u64) -> Result<u128, InvalidRow> {
        let is_conflict = self.1.outcome == Outcome::Rejected(Reason::IdConflict);
        if is_conflict { Err("an id with a conflict as its outcome") } else { Ok(hash(self.0, &self.1)) }
    }
}

impl LoadableRow for BalanceRow {
    fn checked_digest(&self, position: u64) -> Result<u128, InvalidRow> {
        Ok(self.digest(position))
    }
}

impl LoadableRow for TransitionRow {
    fn checked_digest(&self, position: u64) -> Result<u128, InvalidRow> {
        Ok(self.digest(position))
    }
}

impl LoadableRow for Fragment {
    fn checked_digest(&self, position: u64) -> Result<u128, InvalidRow> {
        if self.is_too_large() { Err("too much of a record in one row") } else { Ok(self.digest(position)) }
    }
}

fn load<T: LoadableRow>(log: &mut RowLog<T>, row: RowOrGap<T>) -> Result<(), InvalidRow> {
    match row {
        RowOrGap::Row(row) => log.push(&row, row.checked_digest(log.len())?),
        RowOrGap::Gap(sums) => log.push_gap(sums),
    }
    Ok(())
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct HistoryPosition {
    pub log: HistoryLog,
    /// The number of rows before it.
    pub position: u64,
}

/// The history files that a snapshot links to, and the history's state that is local to this replica.
#[derive(Clone, Debug)]
pub(crate) struct LinkedHistory {
    pub(super) files: [LinkedFiles; LOGS],
    rows_by_shard: Vec<u64>,
    pub(super) needs_gc: bool,
}

impl Encode for LinkedHistory {
    fn encode(&self, out: &mut Vec<u8>) {
        let LinkedHistory { files, rows_by_shard, needs_gc } = self;
        (&files[..], rows_by_shard, needs_gc).encode(out);
    }
}

impl Decode for LinkedHistory {
    fn decode(reader: &mut Reader<'_>) -> Result<LinkedHistory, DecodeError> {
        let (files, rows_by_shard, needs_gc): (Vec<LinkedFiles>, _, _) = Decode::decode(reader)?;
        let files = files.try_into().map_err(|_| DecodeError::Expected("the files of each log"))?;
        Ok(LinkedHistory { files, rows_by_shard, needs_gc })
    }
}

impl LinkedHistory {
    pub(crate) fn of(&self, log: HistoryLog) -> &LinkedFiles {
        &self.files[log as usize]
    }

    /// The first row in linked files that this replica does not have.
    pub(crate) fn first_missing(&self, history: &History) -> Option<HistoryPosition> {
        let rows = |log| HistoryPosition { log, position: log.len_in(history) };
        HistoryLog::ALL.into_iter().map(rows).find(|at| at.position < self.of(at.log).rows())
    }

    /// How many rows of a log this replica has after those in linked files.
    pub(crate) fn known_after(&self, history: &History, log: HistoryLog) -> u64 {
        log.len_in(history).saturating_sub(self.of(log).rows())
    }

    /// Whether linked files fit the parameters of these tables.
    pub(crate) fn fits(&self, history: &History) -> bool {
        HistoryLog::ALL.into_iter().all(|log| in_log!(history, log, rows => rows.fits(self.of(log))))
    }

    /// Opens linked files instead of loading their rows.
    ///
    /// # Errors
    /// If one is of another version. Missing and damaged ones become holes.
    pub(crate) fn open(&self, history: &mut History, parts: usize, open: FileOpener<'_>) -> Result<(), OtherVersion> {
        for log in HistoryLog::ALL.into_iter().filter(|log| self.of(*log).rows() > 0) {
            in_log!(&mut *history, log, rows => *rows = RowLog::open(self.of(log), parts, open)?);
        }
        Ok(())
    }

    /// Restores the row estimates, and the need for garbage collection, in a loaded history.
    pub(crate) fn restore_local_state(&self, history: &mut History) {
        for (own, rows) in history.rows_by_shard.iter_mut().zip(&self.rows_by_shard) {
            *own = *rows;
        }
        history.has_garbage |= self.needs_gc;
    }
}

impl SectionRows for LinkedHistory {
    fn len(&self, _part: usize) -> usize {
        1
    }

    fn encode(&self, _part: usize, _row: usize, out: &mut Vec<u8>) {
        Encode::encode(self, out);
    }
}

pub(crate) struct HistorySnapshot {
    pub(crate) linked: LinkedHistory,
    logs: [RowsSnapshot; LOGS],
}

impl HistorySnapshot {
    /// The rows of a log after those in linked files.
    pub(crate) fn rows(&self, log: HistoryLog) -> &RowsSnapshot {
        &self.logs[log as usize]
    }

    /// The linked files. They exist as long as the snapshot does.
    pub(crate) fn files(&self) -> impl Iterator<Item = &Arc<dyn RowFile>> {
        self.logs.iter().flat_map(|rows| rows.files.iter())
    }
}

impl History {
    /// Captures the current rows.
    pub(crate) fn snapshot(&self) -> HistorySnapshot {
        // Prefetched pages only matter within an entry, and the row owners are derived.
        let History {
            posted,
            outcomes,
            balances,
            transitions,
            records,
            prefetch: _,
            row_owners: _,
            row_owners_since: _,
            rows_by_shard,
            has_garbage: _,
            meter: _,
            backlog_limit: _,
            is_backlog_unlimited: _,
        } = self;
        let logs =
            [posted.snapshot(), outcomes.snapshot(), balances.snapshot(), transitions.snapshot(), records.snapshot()];
        let files = logs.each_ref().map(|rows| rows.links.clone());
        let linked = LinkedHistory { files, rows_by_shard: rows_by_shard.clone(), needs_gc: gc::is_needed(self) };
        HistorySnapshot { linked, logs }
    }
}
