//! Finds and repairs damaged files of the history.
//!
//! A *hole* is a range of rows that cannot be read. A *gap* is a range that garbage collection has removed on purpose.

use bytes::Bytes;
use drachma_protocol::ids::Slot;

use super::linked::{HistoryLog, HistoryPosition, LoadableRow};
use super::{History, ROW_DISK_BYTES};
use crate::lsm::repair::{FileRepair, PendingFileRepair};
use crate::lsm::row_log::{RowLog, RowOrGap, RowSums};
use crate::lsm::{FileContent, FileLayout, FileOrigin, RowFileDamage, ScanResult, StorageTask};

#[derive(Clone, Copy)]
pub struct HistoryFileSet<'a>(pub(crate) &'a History);

impl HistoryFileSet<'_> {
    /// The rows in all logs, with gaps and with those that are still in memory.
    pub fn rows(self) -> u64 {
        self.0.len()
    }

    /// The rows in one log, counted in the same way.
    #[inline]
    pub fn rows_in(self, log: HistoryLog) -> u64 {
        log.len_in(self.0)
    }

    pub fn count(self) -> u64 {
        HistoryLog::ALL.into_iter().map(|log| in_log!(self.0, log, rows => rows.file_count())).sum()
    }

    /// The bytes that the history takes on a disk: its files, and an estimate for the rows in memory.
    pub fn disk_bytes(self) -> u64 {
        self.file_bytes() + self.rows_in_memory() * ROW_DISK_BYTES
    }

    pub fn file_bytes(self) -> u64 {
        self.0.file_bytes()
    }

    /// The number of rows that are not in files yet.
    pub fn rows_in_memory(self) -> u64 {
        self.0.rows_in_memory()
    }

    /// The known damage, whether found by reads or [reported](HistoryRepairs::record_damage).
    pub fn holes(self) -> Vec<(HistoryLog, RowFileDamage)> {
        let holes_in =
            |log| in_log!(self.0, log, rows => rows.findings()).into_iter().map(move |finding| (log, finding));
        HistoryLog::ALL.into_iter().flat_map(holes_in).collect()
    }

    pub fn layout(self) -> Vec<HistoryFile> {
        let files_in = |log| {
            in_log!(self.0, log, rows => rows.layout()).into_iter().map(move |layout| HistoryFile { log, layout })
        };
        HistoryLog::ALL.into_iter().flat_map(files_in).collect()
    }

    /// The number of the damaged file that the current entry waits for.
    pub fn awaited_file(self) -> Option<u64> {
        self.0.prefetch.hole()
    }

    /// Reads all rows, and returns whether they add up to the sums that the state's digest covers.
    pub fn verify_sums(self) -> bool {
        HistoryLog::ALL.into_iter().all(|log| in_log!(self.0, log, rows => adds_up(rows)))
    }

    /// Reads all pages of the files whose numbers are chosen. Any damage is then among the [holes](Self::holes).
    pub(crate) fn scrub(self, is_chosen: impl Fn(u64) -> bool) {
        for log in HistoryLog::ALL {
            in_log!(self.0, log, rows => rows.scrub(&is_chosen));
        }
    }

    /// The number of flushed batches whose rows a snapshot would repeat.
    pub fn unlinked_batches(self) -> usize {
        HistoryLog::ALL.into_iter().map(|log| in_log!(self.0, log, rows => rows.unlinked_batches())).sum()
    }

    /// Whether a snapshot would have to read a hole.
    pub fn has_unlinked_holes(self) -> bool {
        HistoryLog::ALL.into_iter().any(|log| in_log!(self.0, log, rows => rows.has_unlinked_holes()))
    }

    /// `None` if the log has no file with this content.
    pub fn origin_of(self, log: HistoryLog, part: FileContent) -> Option<FileOrigin> {
        in_log!(self.0, log, rows => rows.origin_of(part))
    }

    /// An applied length by which all garbage-collected rows were obsolete. A replica must have reached it before it
    /// uses this one's gaps.
    pub fn gc_horizon(self, applied: Slot) -> Slot {
        self.0.row_owners_since.min(applied)
    }

    /// A task that reads the chunk at a position for another replica.
    pub fn read_for_peer(self, at: HistoryPosition) -> (StorageTask, ScanResult<Vec<Bytes>>) {
        self.0.stored()[at.log as usize].read_for_peer(at.position)
    }

    /// A task that finds out whether a row is in a hole; `None` if its file is known to be damaged.
    pub fn probe(self, at: HistoryPosition) -> Option<StorageTask> {
        self.0.stored()[at.log as usize].probe(at.position)
    }

    /// A task that reads what is left of a batch's rows.
    pub fn begin_repair(self, log: HistoryLog, batch: usize) -> (StorageTask, ScanResult<FileRepair>) {
        in_log!(self.0, log, rows => rows.begin_repair(batch))
    }
}

/// A file of the history, for tools that damage or inspect it.
pub struct HistoryFile {
    pub log: HistoryLog,
    pub layout: FileLayout,
}

fn adds_up<T: LoadableRow>(log: &RowLog<T>) -> bool {
    let mut all = RowSums::default();
    for position in 0..log.len() {
        all.add(match log.stored_at(position) {
            Some(RowOrGap::Row(row)) => {
                RowSums { digest: row.checked_digest(position).unwrap_or_default(), named: row.id().is_some().into() }
            }
            Some(RowOrGap::Gap(sums)) => sums.unwrap_or_default(),
            None => return false,
        });
    }
    all == log.sums()
}

pub struct HistoryRepairs<'a>(pub(crate) &'a mut History);

impl HistoryRepairs<'_> {
    /// Marks the file with this number for repair. Returns false if the history has no such file.
    pub fn record_damage(self, number: u64) -> bool {
        HistoryLog::ALL.into_iter().any(|log| in_log!(&*self.0, log, rows => rows.record_damage(number)))
    }

    /// The damaged files, in ascending order. Cheap if there are none.
    pub fn damaged_files(self) -> Vec<(HistoryLog, FileContent)> {
        let mut all = Vec::new();
        for log in HistoryLog::ALL {
            all.extend(in_log!(&mut *self.0, log, rows => rows.damaged()).iter().map(|part| (log, *part)));
        }
        all.sort_unstable();
        all
    }

    /// The next task that writes a damaged index again.
    pub(crate) fn next_rebuild(self) -> Option<StorageTask> {
        HistoryLog::ALL.into_iter().find_map(|log| in_log!(&mut *self.0, log, rows => rows.next_rebuild()))
    }

    pub fn end_repair(self, log: HistoryLog, repair: PendingFileRepair) {
        in_log!(&mut *self.0, log, rows => rows.end_repair(repair));
        self.0.prefetch.on_files_changed();
    }
}
