//! Fills the *holes* (unreadable pages) in a file of rows with the pages of other replicas.
//!
//! A position has the same row on every replica, or a gap that [garbage collection](super::gc) has left. One gap of
//! a chunk carries the sums of all its removed rows, so the pages of different replicas only fit together if none of
//! them has a gap. Otherwise the chunk must come whole from one replica.
//!
//! Replicas exchange unpacked pages, so they need not agree on how to pack them.
//!
//! A repair writes a new file, because the last snapshot shares the old one. After a crash the replica applies entries
//! again that may need rows which are gaps now.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use drachma_protocol::planted::planted;
use drachma_protocol::wire::codec::{Decode, Encode, from_slice};

use super::attribute_index::Indexed;
use super::file::{PageWriter, PagedFile, RowDevice};
use super::pack::Packing;
use super::row_log::{NIL, ROWS_PER_PAGE, RowLog, RowOrGap, StoredRows, encode_page, row_of_page};
use super::{CHUNKS_PER_BATCH, Job, Runnable, ScanResult, StorageTask, TaskKind, TaskPriority};

/// The bytes of a page before its rows: the end of each.
const ENDS: usize = ROWS_PER_PAGE * size_of::<u16>();

/// The number of pages that are requested together: those of a chunk, or one page with several chunks.
fn pages_per_chunk(rows: &StoredRows) -> usize {
    rows.rows_per_chunk.div_ceil(ROWS_PER_PAGE)
}

fn rows_of(page: &[u8]) -> impl Iterator<Item = &[u8]> {
    (0..ROWS_PER_PAGE).map(|row| row_of_page(page, ROWS_PER_PAGE, row))
}

fn has_gaps(page: &[u8]) -> bool {
    rows_of(page).any(|row| row[0] == NIL)
}

/// Whether bytes from another node are a page, with rows that satisfy `is_row`.
fn is_page(page: &[u8], is_row: fn(&[u8]) -> bool) -> bool {
    let Some((ends, bytes)) = page.split_at_checked(ENDS) else { return false };
    let ends = ends.as_chunks().0.iter().map(|end| usize::from(u16::from_be_bytes(*end)));
    ends.clone().is_sorted() && ends.clone().next_back() == Some(bytes.len()) && rows_of(page).all(is_row)
}

/// Whether two copies of a page have the same rows, where both have one.
fn agree(one: &[u8], other: &[u8]) -> bool {
    rows_of(one).zip(rows_of(other)).all(|(one, other)| one[0] == NIL || other[0] == NIL || one == other)
}

impl StoredRows {
    /// A task that reads the pages of the chunk at `first`, for another replica. A hole is an empty page. The pages end
    /// early if the rows do.
    pub(crate) fn read_for_peer(&self, first: u64) -> (StorageTask, ScanResult<Vec<Bytes>>) {
        let rows = self.clone();
        let pages = pages_per_chunk(self);
        let first = usize::try_from(first).ok().filter(|first| first.is_multiple_of(pages * ROWS_PER_PAGE));
        let numbers = first.map_or(0..0, |first| {
            first / ROWS_PER_PAGE..(first / ROWS_PER_PAGE + pages).min(self.len() / ROWS_PER_PAGE)
        });
        StorageTask::scan(TaskPriority::Urgent, move || numbers.clone().map(|number| rows.copy_page(number)).collect())
    }

    /// A task that finds out whether the page of a row is a hole; `None` if its file is known to be damaged.
    pub(crate) fn probe(&self, position: u64) -> Option<StorageTask> {
        let position = usize::try_from(position).unwrap_or(usize::MAX);
        let batch = self.rows_per_chunk * CHUNKS_PER_BATCH;
        let file = self.flushed.get(position / batch).cloned();
        let is_known = file.as_ref().is_some_and(|pages| pages.is_damaged());
        let read = move || file.as_ref().is_some_and(|pages| pages.read(position % batch / ROWS_PER_PAGE).is_some());
        (!is_known).then(|| StorageTask::scan(TaskPriority::Normal, read).0)
    }

    fn copy_page(&self, number: usize) -> Bytes {
        let per_batch = self.rows_per_chunk * CHUNKS_PER_BATCH / ROWS_PER_PAGE;
        if let Some(pages) = self.flushed.get(number / per_batch) {
            return pages.read(number % per_batch).map(|page| Bytes::copy_from_slice(&page)).unwrap_or_default();
        }
        let rows = (number * ROWS_PER_PAGE..(number + 1) * ROWS_PER_PAGE)
            .filter_map(|position| self.read(position, <[u8]>::to_vec));
        let rows = rows.collect::<Vec<_>>();
        let mut page = Vec::new();
        encode_page(rows.iter().map(Vec::as_slice), &mut page);
        page.into()
    }
}

/// The result of offering another replica's copy of a chunk to a repair.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum CopyOutcome {
    /// The chunk has no holes any more.
    Filled,
    /// It would fill them, but it has gaps that this replica may not have yet.
    TooEarly,
    /// The copy has holes, too.
    Damaged,
    /// The other replica does not have all of these rows.
    Short,
    /// It is malformed, or contradicts the rows here.
    Invalid,
}

/// The pages of a damaged file in memory, and those that other replicas have given.
#[derive(Clone)]
pub struct FileRepair {
    batch: usize,
    /// The position of its first row.
    first: u64,
    file: Arc<PagedFile>,
    /// `None` for a hole.
    pages: Vec<Option<Bytes>>,
    /// For each page, a copy without gaps.
    gapless: Vec<Option<Bytes>>,
    per_chunk: usize,
    /// Whether the file is worth rewriting: a new one would have fewer holes, or none.
    is_better: bool,
    is_row: fn(&[u8]) -> bool,
}

impl FileRepair {
    fn chunks(&self) -> impl Iterator<Item = Range<usize>> + use<> {
        let per_chunk = self.per_chunk;
        (0..self.pages.len()).step_by(per_chunk).map(move |first| first..first + per_chunk)
    }

    fn position(&self, page: usize) -> u64 {
        self.first + (page * ROWS_PER_PAGE) as u64
    }

    /// The first position of each chunk that has holes.
    pub fn chunks_with_holes(&self) -> Vec<u64> {
        let open = self.chunks().filter(|pages| self.pages[pages.clone()].contains(&None));
        open.map(|pages| self.position(pages.start)).collect()
    }

    /// Uses another replica's copy of the chunk at `first`. `takes_gaps` says that this replica has applied the entries
    /// that made the rows in the copy's gaps obsolete; before that, it may still need them. Returns `None` if this file
    /// has no such chunk.
    pub fn offer(&mut self, first: u64, copy: &[Bytes], takes_gaps: bool) -> Option<CopyOutcome> {
        let pages = self.chunks().find(|pages| self.position(pages.start) == first)?;
        let own = &mut self.pages[pages.clone()];
        let gapless = &mut self.gapless[pages];
        if !own.contains(&None) {
            return Some(CopyOutcome::Filled);
        }

        // The copy is outside input: each page must decode, and agree with the rows that are known here.
        let is_valid = |(page, (own, gapless)): (&Bytes, (&Option<Bytes>, &Option<Bytes>))| {
            page.is_empty() || (is_page(page, self.is_row) && own.iter().chain(gapless).all(|known| agree(known, page)))
        };
        if copy.len() > own.len() || !copy.iter().zip(own.iter().zip(&*gapless)).all(is_valid) {
            return Some(CopyOutcome::Invalid);
        }

        // Pages without gaps are the same everywhere, so they can be collected from several replicas.
        for (page, gapless) in copy.iter().zip(&mut *gapless).filter(|(page, _)| !page.is_empty() && !has_gaps(page)) {
            *gapless = Some(page.clone());
        }
        let whole = if !gapless.contains(&None) {
            gapless.to_vec()
        } else if copy.len() < own.len() {
            return Some(CopyOutcome::Short);
        } else if copy.iter().any(Bytes::is_empty) {
            return Some(CopyOutcome::Damaged);
        } else if planted!(Bug::GapsTooEarly => false, else !takes_gaps) {
            return Some(CopyOutcome::TooEarly);
        } else {
            copy.iter().cloned().map(Some).collect()
        };

        // Replace the intact pages, too, so that the sums in the gaps match the chunk.
        for (own, page) in own.iter_mut().zip(whole) {
            *own = planted!(Bug::ChunksMixed => own.take().or(page), else page);
        }
        self.is_better = true;
        Some(CopyOutcome::Filled)
    }

    /// Ends the collection of copies. No replica can fill the chunks at the `lost` positions. Returns the task of
    /// writing the new file, unless it would have the same holes.
    pub fn finish(mut self, lost: &BTreeSet<u64>) -> Option<(StorageTask, PendingFileRepair)> {
        let mut lost_pages = BTreeSet::new();
        for pages in self.chunks() {
            // Single pages may fill a chunk that keeps a hole. It is then replaced as a whole later, so its sums cannot
            // go wrong.
            if pages.clone().any(|page| self.pages[page].is_none() && self.gapless[page].is_none()) {
                for (own, gapless) in self.pages[pages.clone()].iter_mut().zip(&self.gapless[pages.clone()]) {
                    self.is_better |= own.is_none() && gapless.is_some();
                    *own = own.take().or_else(|| gapless.clone());
                }
            }
            if lost.contains(&self.position(pages.start)) {
                lost_pages.extend(pages.filter(|page| self.pages[*page].is_none()));
            }
        }
        self.file.set_lost(lost_pages.clone());
        let job = self.is_better.then(|| Job::new(self))?;
        Some((StorageTask(TaskKind::Repair(job.clone())), PendingFileRepair { job, lost_pages }))
    }

    fn write<D: RowDevice>(&self, device: &mut D) -> Result<PagedFile, D::Error> {
        let is_compressed = self.file.is_compressed() || self.pages.iter().flatten().any(|page| has_gaps(page));
        let mut writer = PageWriter::for_repair(device, is_compressed)?;
        for page in &self.pages {
            match page {
                Some(page) => writer.push(page, Packing::Columns)?,
                None => writer.push_hole(),
            }
        }
        writer.finish(&self.first)
    }
}

impl Runnable for FileRepair {
    type Output = Arc<PagedFile>;

    fn run<D: RowDevice>(&self, device: &mut D) -> Result<Arc<PagedFile>, D::Error> {
        let pages = match planted!(Bug::RepairInPlace => in_place(self), else None) {
            Some(pages) => pages,
            None => self.write(device)?,
        };
        for page in (0..self.pages.len()).filter(|page| self.pages[*page].is_none()) {
            pages.record_hole(page);
        }
        Ok(Arc::new(pages))
    }
}

/// The planted bug: writes the new pages over the old file.
#[cfg(any(feature = "planted", debug_assertions))]
fn in_place(repair: &FileRepair) -> Option<PagedFile> {
    let file = repair.file.file();
    let Ok(new) = repair.write(&mut super::MemoryDevice::after(file.number().wrapping_sub(1)));
    let mut bytes = vec![0; new.bytes() as usize];
    new.file().read(0, &mut bytes);
    file.overwrite(&bytes);
    Some(PagedFile::open::<u64>(file.clone())?.0)
}

/// A new file that is being written.
#[derive(Clone)]
pub struct PendingFileRepair {
    job: Arc<Job<FileRepair>>,
    /// The pages that no replica has.
    lost_pages: BTreeSet<usize>,
}

impl PendingFileRepair {
    pub fn is_done(&self) -> bool {
        self.job.is_done()
    }
}

impl<T: Encode + Decode + Indexed> RowLog<T> {
    /// A task that reads what is left of a batch's file. It tries known holes again, because a disk error may be
    /// transient.
    pub(crate) fn begin_repair(&self, batch: usize) -> (StorageTask, ScanResult<FileRepair>) {
        let file = self.stored.flushed[batch].clone();
        let rows = self.stored.rows_per_chunk * CHUNKS_PER_BATCH;
        let first = (batch * rows) as u64;
        let per_chunk = pages_per_chunk(&self.stored);
        let is_row: fn(&[u8]) -> bool = |row| from_slice::<RowOrGap<T>>(row).is_ok();
        StorageTask::scan(TaskPriority::Normal, move || {
            let copy = |number| file.read(number).map(|page| Bytes::copy_from_slice(&page));
            let pages: Vec<Option<Bytes>> = (0..rows / ROWS_PER_PAGE).map(copy).collect();
            let gapless = pages.iter().map(|page| page.clone().filter(|page| !has_gaps(page))).collect();
            let holes = pages.iter().filter(|page| page.is_none()).count();
            // Even without a copy, a new file is worth writing if pages that had failed could be read this time.
            let is_better = holes == 0 || holes < file.holes(pages.len()).len();
            FileRepair { batch, first, file: file.clone(), pages, gapless, per_chunk, is_better, is_row }
        })
    }

    /// Uses the new file, unless the old one has been replaced meanwhile.
    pub(crate) fn end_repair(&mut self, PendingFileRepair { job, lost_pages }: PendingFileRepair) {
        let is_current = self.stored.flushed.get(job.work.batch).is_some_and(|old| Arc::ptr_eq(old, &job.work.file));
        if is_current && let Some(Ok(new)) = job.result() {
            new.set_lost(lost_pages);
            self.stored.flushed.replace(job.work.batch, new.clone());
        }
    }
}
