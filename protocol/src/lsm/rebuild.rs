//! Keeps track of a log's damaged files, and writes damaged indexes again from its rows.
//!
//! An attribute file comes from its batch. A run of ids does not record which rows it covers, so a hole in one run
//! replaces all runs of the log, with one new run for each table. The old runs serve until the last new one is written.

use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use super::attribute_index::{AttributeIndex, FlushedAttributes, Indexed};
use super::file::{PageWriter, Pages, RowDevice, findings};
use super::id_index::{Filters, IdEntry, Run};
use super::row_log::{PAGE, RowLog, Stored, read_rows};
use super::{CHUNKS, Job, Runnable, StorageTask, Work};
use crate::ids::TxnId;
use crate::planted::{Bug, planted};
use crate::time::Date;
use crate::wire::codec::{Decode, Encode};

/// The content of one of a log's files.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Part {
    /// The rows of the batch with this number.
    Rows(usize),
    /// Their attributes.
    Attributes(usize),
    /// The run of ids with this file number.
    Run(u64),
}

/// Where a file has its pages, for tools that aim faults at them.
#[derive(Clone, Debug)]
pub struct FileLayout {
    /// Its content.
    pub part: Part,
    /// Its number.
    pub number: u64,
    /// The positions of its batch; empty for a run. A file of rows has 64 in each page.
    pub rows: Range<u64>,
    /// Whether its pages are compressed.
    pub is_packed: bool,
    /// The offset after each page; the index follows. Empty if the file could not be opened.
    pub ends: Vec<u64>,
}

/// A damaged file, or a range of unreadable rows in it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Finding {
    /// The file's content.
    pub part: Part,
    /// The unreadable rows; empty if there are none, and for an index.
    pub rows: Range<u64>,
    /// The dates that these rows may have. Outcomes and records have no dates in the index.
    pub dates: RangeInclusive<Date>,
    /// Whether reads fail. Otherwise only the scrubber or an earlier process has seen the damage.
    pub is_unreadable: bool,
    /// Whether no replica has a good copy of the rows.
    pub is_lost: bool,
}

/// The damaged files of a log, and the work on its indexes.
#[derive(Clone, Default)]
pub(super) struct Damage {
    /// The process's [`findings`] at the last search for damaged files.
    searched: Option<u64>,
    parts: Vec<Part>,
    attributes: Option<Arc<Job<RebuildAttributes>>>,
    /// The new runs for the first tables; `None` for a table without ids.
    runs: Vec<Option<Arc<Run>>>,
    next_run: Option<Arc<Job<RebuildRun>>>,
}

impl Damage {
    /// The number of a damaged run.
    pub(super) fn run(&self) -> Option<u64> {
        self.parts.last().and_then(|part| if let Part::Run(number) = part { Some(*number) } else { None })
    }
}

/// Writes the attribute file of a batch.
pub(super) struct RebuildAttributes {
    batch: usize,
    rows: Arc<Pages>,
    seed: u64,
    /// Rows per chunk.
    chunk: usize,
    /// Adds an encoded row, or with `None` a gap.
    enter: fn(&mut AttributeIndex, u64, Option<&[u8]>),
}

impl Runnable for RebuildAttributes {
    type Output = Arc<FlushedAttributes>;

    fn run<D: RowDevice>(&self, device: &mut D) -> Result<Arc<FlushedAttributes>, D::Error> {
        let mut index = AttributeIndex::new(self.seed, self.chunk);
        let rows = self.chunk * CHUNKS;
        read_rows(&self.rows, rows, |at, row| (self.enter)(&mut index, at as u64, Some(row)));
        (self.enter)(&mut index, rows as u64, None);
        let runs = index.full().expect("the position after a batch ends its last run");
        let writer = PageWriter::for_repair(device, self.rows.is_packed())?;
        Ok(Arc::new(FlushedAttributes::write(&runs, |_, _| true, writer)?))
    }
}

/// Writes the run of a table's ids.
pub(super) struct RebuildRun {
    table: usize,
    /// The files of its rows, and the number of rows in each.
    files: Vec<Arc<Pages>>,
    rows: usize,
    id: fn(&[u8]) -> Option<TxnId>,
    filters: Filters,
}

impl Runnable for RebuildRun {
    type Output = Option<Arc<Run>>;

    fn run<D: RowDevice>(&self, device: &mut D) -> Result<Option<Arc<Run>>, D::Error> {
        let mut ids: Vec<IdEntry> = Vec::new();
        for (pages, batch) in self.files.iter().zip(self.table * self.files.len()..) {
            let position = |row: usize| (batch * self.rows + row) as u64;
            let mut read = || read_rows(pages, self.rows, |at, row| ids.extend((self.id)(row).zip(Some(position(at)))));
            planted!(Bug::RebuildSkipsHoles => _ = super::readable(&mut read), else read());
        }
        if ids.is_empty() {
            return Ok(None);
        }
        ids.sort();
        let writer = PageWriter::for_repair(device, self.files.iter().any(|pages| pages.is_packed()))?;
        Ok(Some(Arc::new(Run::write(ids.iter().copied(), ids.len(), &self.filters, writer)?)))
    }
}

impl<T: Encode + Decode + Indexed> RowLog<T> {
    /// All files, runs last.
    fn files(&self) -> impl Iterator<Item = (Part, &Pages)> {
        let rows = self.kept.flushed.iter().enumerate().map(|(batch, rows)| (Part::Rows(batch), &**rows));
        let attributes = self.index.flushed().iter().enumerate().map(|(at, file)| (Part::Attributes(at), file.pages()));
        let runs = self.places.runs().iter().map(|run| (Part::Run(run.pages().file().number()), run.pages()));
        rows.chain(attributes).chain(runs)
    }

    fn file(&self, part: Part) -> Option<&Pages> {
        match part {
            Part::Rows(batch) => self.kept.flushed.get(batch).map(|rows| &**rows),
            Part::Attributes(batch) => self.index.flushed().get(batch).map(|attributes| attributes.pages()),
            Part::Run(number) => {
                self.places.runs().iter().map(|run| run.pages()).find(|pages| pages.file().number() == number)
            }
        }
    }

    /// The number of a part's file, and whether a repair has written it.
    pub(crate) fn origin_of(&self, part: Part) -> Option<(u64, bool)> {
        self.file(part).map(|pages| (pages.file().number(), pages.is_repair()))
    }

    /// The positions of a part's batch.
    fn positions(&self, part: Part) -> Range<u64> {
        let rows = (self.kept.chunk * CHUNKS) as u64;
        match part {
            Part::Rows(batch) | Part::Attributes(batch) => batch as u64 * rows..(batch as u64 + 1) * rows,
            Part::Run(_) => 0..0,
        }
    }

    pub(crate) fn layout(&self) -> Vec<FileLayout> {
        let layout = |(part, pages): (Part, &Pages)| {
            let number = pages.file().number();
            let rows = self.positions(part);
            FileLayout { part, number, rows, is_packed: pages.is_packed(), ends: pages.ends().to_vec() }
        };
        self.files().map(layout).collect()
    }

    /// Marks the file with this number as damaged. Returns false if the log has none.
    pub(crate) fn note_damage(&self, number: u64) -> bool {
        self.files()
            .find(|(_, pages)| pages.file().number() == number)
            .inspect(|(_, pages)| pages.note_damage())
            .is_some()
    }

    /// The damaged files. Cheap if there are none.
    #[inline]
    pub(crate) fn damaged(&mut self) -> &[Part] {
        let findings = findings();
        if self.damage.searched.replace(findings) != Some(findings) {
            self.damage.parts = self.files().filter(|(_, pages)| pages.is_damaged()).map(|(part, _)| part).collect();
        } else if !self.damage.parts.is_empty() {
            let mut parts = std::mem::take(&mut self.damage.parts);
            parts.retain(|part| self.file(*part).is_some_and(Pages::is_damaged));
            self.damage.parts = parts;
        }
        &self.damage.parts
    }

    /// The known damage.
    pub(crate) fn findings(&self) -> Vec<Finding> {
        let mut all = Vec::new();
        for (part, pages) in self.files().filter(|(_, pages)| pages.is_damaged()) {
            let batch = self.positions(part);
            let is_unreadable = pages.has_holes();
            let count = if matches!(part, Part::Rows(_)) { self.kept.chunk * CHUNKS / PAGE } else { 0 };
            let holes = pages.holes(count);
            if holes.is_empty() {
                all.push(Finding { part, rows: 0..0, dates: Date(0)..=Date(0), is_unreadable, is_lost: false });
            }
            for adjacent in holes.chunk_by(|one, next| (one.0 + 1, one.1) == *next) {
                let first = batch.start + (adjacent[0].0 * PAGE) as u64;
                let is_lost = adjacent[0].1;
                let rows = first..first + (adjacent.len() * PAGE) as u64;
                all.push(Finding { part, dates: self.index.dates_of(&rows), rows, is_unreadable, is_lost });
            }
        }
        all
    }

    /// Begins to write an index again, if its rows can be read.
    pub(crate) fn next_rebuild(&mut self) -> Option<StorageTask> {
        if self.damaged().is_empty() {
            // A merge has replaced the damaged run. A later rebuild would take the job's result for the first table.
            self.damage.runs = Vec::new();
            self.damage.next_run = None;
            return None;
        }
        self.next_attributes().or_else(|| self.next_run())
    }

    fn next_attributes(&mut self) -> Option<StorageTask> {
        let is_possible = |part: &Part| match part {
            Part::Attributes(batch) if !self.kept.flushed[*batch].has_holes() => Some(*batch),
            _ => None,
        };
        let batch = self.damage.parts.iter().find_map(is_possible).filter(|_| self.damage.attributes.is_none())?;
        let insert = |index: &mut AttributeIndex, position, row: Option<&[u8]>| {
            index.enter(position, row.and_then(|row| Stored::<T>::of(row).row()).as_ref());
        };
        let rows = self.kept.flushed[batch].clone();
        let seed = self.seed;
        let chunk = self.kept.chunk;
        let job = Job::new(RebuildAttributes { batch, rows, seed, chunk, enter: insert });
        Some(StorageTask(Work::Attributes(self.damage.attributes.insert(job).clone())))
    }

    fn next_run(&mut self) -> Option<StorageTask> {
        self.damage.run()?;
        let table = self.damage.runs.len();
        let rows = self.kept.chunk * CHUNKS;
        if self.damage.next_run.is_some() || !self.places.runs().iter().any(|run| run.pages().has_holes()) {
            return None;
        }
        let batches = self.places.together() / rows;
        let files = &self.kept.flushed[table * batches..][..batches];
        // The ids in a hole would be left out, and a retried transfer would then be posted twice.
        if planted!(Bug::RebuildSkipsHoles => false, else files.iter().any(|pages| pages.has_holes())) {
            return None;
        }
        let id = |row: &[u8]| Stored::<T>::of(row).row()?.id();
        let job =
            Job::new(RebuildRun { table, files: files.to_vec(), rows, id, filters: self.places.filters().clone() });
        Some(StorageTask(Work::Run(self.damage.next_run.insert(job).clone())))
    }

    /// Uses the indexes that have been written again. Returns whether the runs have changed.
    pub(super) fn take_rebuilt(&mut self) -> bool {
        if let Some(job) = self.damage.attributes.take_if(|job| job.is_done())
            && let Some(Ok(attributes)) = job.result()
        {
            self.index.replace_flushed(job.what.batch, attributes.clone());
        }
        let Some(job) = self.damage.next_run.take_if(|job| job.is_done()) else { return false };
        self.damage.runs.extend(job.result().and_then(Result::ok).cloned());
        let is_complete = self.damage.runs.len() == self.places.written();
        if is_complete {
            self.places.replace_runs(self.damage.runs.drain(..).flatten().collect());
        }
        is_complete
    }
}
