//! Finds and repairs damaged files of the history.
//!
//! A *hole* is a range of rows that cannot be read. A *gap* is a range that garbage collection has removed on purpose.

use bytes::Bytes;

use super::linked::{Loaded, Log, RowAt};
use super::{History, ROW_DISK_BYTES};
use crate::ids::Slot;
use crate::lsm::repair::{Patch, Patching};
use crate::lsm::row_log::{RowLog, Stored, Sums};
use crate::lsm::{FileLayout, Finding, Part, Scanned, StorageTask};

/// Read access to the files of a history.
#[derive(Clone, Copy)]
pub struct Files<'a>(pub(crate) &'a History);

impl Files<'_> {
    /// The rows in all logs, with gaps and with those that are still in memory.
    pub fn rows(self) -> u64 {
        self.0.len()
    }

    /// The bytes that the history takes on a disk: its files, and an estimate for the rows in memory.
    pub fn disk_bytes(self) -> u64 {
        let (files, rows) = self.size();
        files + rows * ROW_DISK_BYTES
    }

    /// The bytes of the files, and the number of rows that are not in files.
    pub(crate) fn size(self) -> (u64, u64) {
        self.0.size()
    }

    /// The known damage, whether found by reads or [reported](HistoryRepairs::note_damage).
    pub fn holes(self) -> Vec<(Log, Finding)> {
        let of = |log| in_log!(self.0, log, rows => rows.findings()).into_iter().map(move |finding| (log, finding));
        Log::ALL.into_iter().flat_map(of).collect()
    }

    /// All files, with their pages.
    pub fn layout(self) -> Vec<(Log, FileLayout)> {
        let of = |log| in_log!(self.0, log, rows => rows.layout()).into_iter().map(move |file| (log, file));
        Log::ALL.into_iter().flat_map(of).collect()
    }

    /// The number of the damaged file that the current entry waits for.
    pub fn awaited(self) -> Option<u64> {
        self.0.prefetch.hole()
    }

    /// Reads all rows, and returns whether they add up to the sums that the state's digest covers.
    pub fn add_up(self) -> bool {
        Log::ALL.into_iter().all(|log| in_log!(self.0, log, rows => adds_up(rows)))
    }

    /// Whether a snapshot would have to read a hole.
    pub(crate) fn has_unlinked_holes(self) -> bool {
        Log::ALL.into_iter().any(|log| in_log!(self.0, log, rows => rows.has_unlinked_holes()))
    }

    /// The number of a part's file, and whether a repair has written it.
    pub(crate) fn origin_of(self, log: Log, part: Part) -> Option<(u64, bool)> {
        in_log!(self.0, log, rows => rows.origin_of(part))
    }

    /// An applied length by which all garbage-collected rows were obsolete. A replica must have reached it before it
    /// uses this one's gaps.
    pub(crate) fn swept(self, applied: Slot) -> Slot {
        self.0.residents_since.min(applied)
    }

    /// A task that reads the chunk at a position for another replica.
    pub(crate) fn lend(self, at: RowAt) -> (StorageTask, Scanned<Vec<Bytes>>) {
        self.0.stored()[at.log as usize].lend(at.position)
    }

    /// A task that finds out whether a row is in a hole; `None` if its file is known to be damaged.
    pub(crate) fn probe(self, at: RowAt) -> Option<StorageTask> {
        self.0.stored()[at.log as usize].probe(at.position)
    }

    /// A task that reads what is left of a batch's rows.
    pub(crate) fn begin_repair(self, log: Log, batch: usize) -> (StorageTask, Scanned<Patch>) {
        in_log!(self.0, log, rows => rows.begin_repair(batch))
    }
}

fn adds_up<T: Loaded>(log: &RowLog<T>) -> bool {
    let mut all = Sums::default();
    for position in 0..log.len() {
        all.add(match log.stored_at(position) {
            Some(Stored::Row(row)) => {
                Sums { digest: row.checked(position).unwrap_or_default(), named: row.id().is_some().into() }
            }
            Some(Stored::Gap(sums)) => sums.unwrap_or_default(),
            None => return false,
        });
    }
    all == log.sums()
}

/// Changes the files of a history.
pub struct Repairs<'a>(pub(crate) &'a mut History);

impl Repairs<'_> {
    /// Marks the file with this number for repair. Returns false if the history has no such file.
    pub fn note_damage(self, number: u64) -> bool {
        Log::ALL.into_iter().any(|log| in_log!(&*self.0, log, rows => rows.note_damage(number)))
    }

    /// The damaged files, in ascending order. Cheap if there are none.
    pub(crate) fn damaged(self) -> Vec<(Log, Part)> {
        let mut all = Vec::new();
        for log in Log::ALL {
            all.extend(in_log!(&mut *self.0, log, rows => rows.damaged()).iter().map(|part| (log, *part)));
        }
        all.sort_unstable();
        all
    }

    /// The next task that writes a damaged index again.
    pub(crate) fn next_rebuild(self) -> Option<StorageTask> {
        Log::ALL.into_iter().find_map(|log| in_log!(&mut *self.0, log, rows => rows.next_rebuild()))
    }

    /// Uses a repaired file of rows.
    pub(crate) fn end_repair(self, log: Log, patching: Patching) {
        in_log!(&mut *self.0, log, rows => rows.end_repair(patching));
        self.0.prefetch.on_files_changed();
    }
}
