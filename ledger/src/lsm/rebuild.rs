//! Keeps track of a log's damaged files, and writes damaged indexes again from its rows.
//!
//! An attribute file comes from its batch. A run of ids does not record which rows it covers, so a hole in one run
//! replaces all runs of the log, with one new run for each table. The old runs serve until the last new one is written.

use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use drachma_protocol::ids::TxnId;
use drachma_protocol::planted::planted;
use drachma_protocol::time::Date;
use drachma_protocol::wire::codec::{Decode, Encode};

use super::attribute_index::{AttributeIndex, FlushedAttributes, Indexed};
use super::file::{Hole, PageWriter, PagedFile, RowDevice, damaged_file_count};
use super::id_index::{FilterParams, IdRun};
use super::row_log::{ROWS_PER_PAGE, RowLog, RowOrGap, read_rows};
use super::sorted_ids::IdEntry;
use super::{CHUNKS_PER_BATCH, Job, Runnable, StorageTask, TaskKind};

/// The content of one of a log's files.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum FileContent {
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
    pub part: FileContent,
    pub number: u64,
    /// The positions of its batch; empty for a run. A file of rows has 64 in each page.
    pub rows: Range<u64>,
    pub is_compressed: bool,
    /// The offset after each page; the index follows. Empty if the file could not be opened.
    pub ends: Vec<u64>,
}

/// Which file has some content, and what has written it.
#[derive(Clone, Copy, Default)]
pub struct FileOrigin {
    pub number: u64,
    /// Whether a repair has written the file. New damage in such a file suggests a failing disk.
    pub is_repair: bool,
}

/// A damaged file, or a range of unreadable rows in it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct RowFileDamage {
    pub part: FileContent,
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
pub(super) struct RebuildState {
    /// The value of `damaged_file_count` at the last search for damaged files.
    searched: Option<u64>,
    parts: Vec<FileContent>,
    attributes: Option<Arc<Job<RebuildAttributes>>>,
    /// The new runs for the first tables; `None` for a table without ids.
    runs: Vec<Option<Arc<IdRun>>>,
    next_run: Option<Arc<Job<RebuildRun>>>,
}

impl RebuildState {
    pub(super) fn run(&self) -> Option<u64> {
        self.parts.last().and_then(|part| if let FileContent::Run(number) = part { Some(*number) } else { None })
    }
}

/// Writes the attribute file of a batch.
pub(super) struct RebuildAttributes {
    batch: usize,
    rows: Arc<PagedFile>,
    seed: u64,
    /// Rows per chunk.
    chunk: usize,
    /// Adds an encoded row, or with `None` a gap.
    insert: fn(&mut AttributeIndex, u64, Option<&[u8]>),
}

impl Runnable for RebuildAttributes {
    type Output = Arc<FlushedAttributes>;

    fn run<D: RowDevice>(&self, device: &mut D) -> Result<Arc<FlushedAttributes>, D::Error> {
        let mut index = AttributeIndex::new(self.seed, self.chunk);
        let rows = self.chunk * CHUNKS_PER_BATCH;
        read_rows(&self.rows, rows, |at, row| (self.insert)(&mut index, at as u64, Some(row)));
        (self.insert)(&mut index, rows as u64, None);
        let runs = index.full().expect("the position after a batch ends its last run");
        let writer = PageWriter::for_repair(device, self.rows.is_compressed())?;
        Ok(Arc::new(FlushedAttributes::write(&runs, |_, _| true, writer)?))
    }
}

/// Writes the run of a table's ids.
pub(super) struct RebuildRun {
    table: usize,
    /// The files of its rows, and the number of rows in each.
    files: Vec<Arc<PagedFile>>,
    rows: usize,
    id: fn(&[u8]) -> Option<TxnId>,
    filters: FilterParams,
}

impl Runnable for RebuildRun {
    type Output = Option<Arc<IdRun>>;

    fn run<D: RowDevice>(&self, device: &mut D) -> Result<Option<Arc<IdRun>>, D::Error> {
        let mut ids: Vec<IdEntry> = Vec::new();
        for (pages, batch) in self.files.iter().zip(self.table * self.files.len()..) {
            let position = |row: usize| (batch * self.rows + row) as u64;
            let mut read = || read_rows(pages, self.rows, |at, row| ids.extend((self.id)(row).zip(Some(position(at)))));
            planted!(Bug::RebuildSkipsHoles => _ = super::catch_holes(&mut read), else read());
        }
        if ids.is_empty() {
            return Ok(None);
        }
        ids.sort();
        let writer = PageWriter::for_repair(device, self.files.iter().any(|pages| pages.is_compressed()))?;
        Ok(Some(Arc::new(IdRun::write(ids.iter().copied(), ids.len(), &self.filters, writer)?)))
    }
}

impl<T: Encode + Decode + Indexed> RowLog<T> {
    /// All files, runs last.
    fn files(&self) -> impl Iterator<Item = (FileContent, &PagedFile)> {
        let rows = self.stored.flushed.iter().enumerate().map(|(batch, rows)| (FileContent::Rows(batch), &**rows));
        let attributes =
            self.index.flushed().iter().enumerate().map(|(at, file)| (FileContent::Attributes(at), file.pages()));
        let runs = self.ids.runs().iter().map(|run| (FileContent::Run(run.pages().file().number()), run.pages()));
        rows.chain(attributes).chain(runs)
    }

    fn file(&self, part: FileContent) -> Option<&PagedFile> {
        match part {
            FileContent::Rows(batch) => self.stored.flushed.get(batch).map(|rows| &**rows),
            FileContent::Attributes(batch) => self.index.flushed().get(batch).map(|attributes| attributes.pages()),
            FileContent::Run(number) => {
                self.ids.runs().iter().map(|run| run.pages()).find(|pages| pages.file().number() == number)
            }
        }
    }

    pub(crate) fn origin_of(&self, part: FileContent) -> Option<FileOrigin> {
        self.file(part).map(|pages| FileOrigin { number: pages.file().number(), is_repair: pages.is_repair() })
    }

    fn positions(&self, part: FileContent) -> Range<u64> {
        let rows = (self.stored.rows_per_chunk * CHUNKS_PER_BATCH) as u64;
        match part {
            FileContent::Rows(batch) | FileContent::Attributes(batch) => batch as u64 * rows..(batch as u64 + 1) * rows,
            FileContent::Run(_) => 0..0,
        }
    }

    pub(crate) fn layout(&self) -> Vec<FileLayout> {
        let layout = |(part, pages): (FileContent, &PagedFile)| {
            let number = pages.file().number();
            let rows = self.positions(part);
            FileLayout { part, number, rows, is_compressed: pages.is_compressed(), ends: pages.ends().to_vec() }
        };
        self.files().map(layout).collect()
    }

    /// Marks the file with this number as damaged. Returns false if the log has none.
    pub(crate) fn record_damage(&self, number: u64) -> bool {
        self.files()
            .find(|(_, pages)| pages.file().number() == number)
            .inspect(|(_, pages)| pages.record_damage())
            .is_some()
    }

    /// Reads all pages of the files whose numbers are chosen, which marks the damaged ones.
    pub(crate) fn scrub(&self, is_chosen: impl Fn(u64) -> bool) {
        for (_, pages) in self.files().filter(|(_, pages)| is_chosen(pages.file().number())) {
            for number in 0..pages.ends().len() {
                pages.read(number);
            }
        }
    }

    /// The damaged files. Cheap if there are none.
    #[inline]
    pub(crate) fn damaged(&mut self) -> &[FileContent] {
        let damaged_count = damaged_file_count();
        if self.damage.searched != Some(damaged_count) || !self.damage.parts.is_empty() {
            self.damage.parts = self.damaged_files().into_iter().map(|(part, _)| part).collect();
            self.damage.searched = Some(damaged_count);
        }
        &self.damage.parts
    }

    /// The damaged files. Examines the others only if damage has been found since the last search.
    fn damaged_files(&self) -> Vec<(FileContent, &PagedFile)> {
        let is_damaged = |(_, pages): &(FileContent, &PagedFile)| pages.is_damaged();
        if self.damage.searched != Some(damaged_file_count()) {
            return self.files().filter(is_damaged).collect();
        }
        self.damage.parts.iter().filter_map(|part| Some((*part, self.file(*part)?))).filter(is_damaged).collect()
    }

    pub(crate) fn findings(&self) -> Vec<RowFileDamage> {
        let mut all = Vec::new();
        for (part, pages) in self.damaged_files() {
            let batch = self.positions(part);
            let is_unreadable = pages.has_holes();
            // Only a file of rows has pages that correspond to positions. An index is reported as a whole.
            let count = if matches!(part, FileContent::Rows(_)) {
                self.stored.rows_per_chunk * CHUNKS_PER_BATCH / ROWS_PER_PAGE
            } else {
                0
            };
            let holes = pages.holes(count);
            if holes.is_empty() {
                all.push(RowFileDamage { part, rows: 0..0, dates: Date(0)..=Date(0), is_unreadable, is_lost: false });
            }
            for adjacent in holes.chunk_by(|one, next| one.page + 1 == next.page && one.is_lost == next.is_lost) {
                let Hole { page, is_lost } = adjacent[0];
                let first = batch.start + (page * ROWS_PER_PAGE) as u64;
                let rows = first..first + (adjacent.len() * ROWS_PER_PAGE) as u64;
                all.push(RowFileDamage {
                    part,
                    dates: self.index.dates().dates_of(&rows),
                    rows,
                    is_unreadable,
                    is_lost,
                });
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
        let is_possible = |part: &FileContent| match part {
            FileContent::Attributes(batch) if !self.stored.flushed[*batch].has_holes() => Some(*batch),
            _ => None,
        };
        let batch = self.damage.parts.iter().find_map(is_possible).filter(|_| self.damage.attributes.is_none())?;
        let insert = |index: &mut AttributeIndex, position, row: Option<&[u8]>| {
            index.insert(position, row.and_then(|row| RowOrGap::<T>::from_bytes(row).row()).as_ref());
        };
        let rows = self.stored.flushed[batch].clone();
        let seed = self.seed;
        let chunk = self.stored.rows_per_chunk;
        let job = Job::new(RebuildAttributes { batch, rows, seed, chunk, insert });
        Some(StorageTask(TaskKind::Attributes(self.damage.attributes.insert(job).clone())))
    }

    fn next_run(&mut self) -> Option<StorageTask> {
        self.damage.run()?;
        let table = self.damage.runs.len();
        let rows = self.stored.rows_per_chunk * CHUNKS_PER_BATCH;
        if self.damage.next_run.is_some() || !self.ids.runs().iter().any(|run| run.pages().has_holes()) {
            return None;
        }
        let batches = self.ids.rows_per_table() / rows;
        let files: Vec<_> = self.stored.flushed.range(table * batches..(table + 1) * batches).cloned().collect();
        // The ids in a hole would be left out, and a retried transfer would then be posted twice.
        if planted!(Bug::RebuildSkipsHoles => false, else files.iter().any(|pages| pages.has_holes())) {
            return None;
        }
        let id = |row: &[u8]| RowOrGap::<T>::from_bytes(row).row()?.id();
        let job = Job::new(RebuildRun { table, files, rows, id, filters: self.ids.filters().clone() });
        Some(StorageTask(TaskKind::Run(self.damage.next_run.insert(job).clone())))
    }

    /// Uses the indexes that have been written again. Returns whether the runs have changed.
    pub(super) fn take_rebuilt(&mut self) -> bool {
        if let Some(job) = self.damage.attributes.take_if(|job| job.is_done())
            && let Some(Ok(attributes)) = job.result()
        {
            self.index.replace_flushed(job.work.batch, attributes.clone());
        }
        let Some(job) = self.damage.next_run.take_if(|job| job.is_done()) else { return false };
        self.damage.runs.extend(job.result().and_then(Result::ok).cloned());
        let is_complete = self.damage.runs.len() == self.ids.tables_in_runs();
        if is_complete {
            self.ids.replace_runs(self.damage.runs.drain(..).flatten().collect());
        }
        is_complete
    }
}
