//! An append-only log of rows, found by position.
//!
//! Rows are stored encoded, in a third of the memory: touching new memory costs more than encoding.
//!
//! [Garbage collection](super::gc) replaces rows by *gaps*. One gap of each chunk carries the [`RowSums`] of the
//! chunk's removed rows, so the sums over whole chunks are the same before and after, and a snapshot with gaps can
//! still be verified.

use std::collections::VecDeque;
use std::marker::PhantomData;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use drachma_protocol::ids::{TransferId, TxnId};
use drachma_protocol::wire::codec::{Decode, DecodeError, Encode, Reader, from_slice, to_vec, wire_struct};

use super::attribute_index::{AttributeIndex, FlushedAttributes, FullRuns, Indexed, within_budget};
use super::batch_files::BatchFiles;
use super::file::{Page, PageWriter, PagedFile, RowDevice, RowFile, other_version};
use super::gc::GcPass;
use super::id_index::{Candidates, IdIndex, IdRun};
use super::pack::Packing;
use super::rebuild::RebuildState;
use super::sorted_ids::PackedIds;
use super::{
    CHUNKS_PER_BATCH, Job, MAX_UNFLUSHED_BATCHES, PARTS_PER_RUN_BATCH, PageRef, PinnedPages, ROWS_PER_PART, Runnable,
    StorageTask, TaskKind,
};

/// Rows per page of a file: a few thousand bytes. A row has less than 1 KiB, so limits in rows are limits in bytes.
pub(super) const ROWS_PER_PAGE: usize = 64;
/// Scanning this many rows in memory costs one unit of a search's budget, as does examining one row of a list.
const ROWS_PER_UNIT: usize = 32;

/// The content of a position in a log. A gap is encoded as nil, followed by its sums or another nil.
pub(crate) enum RowOrGap<T> {
    Row(T),
    Gap(Option<RowSums>),
}

impl<T: Decode> Decode for RowOrGap<T> {
    fn decode(reader: &mut Reader<'_>) -> Result<RowOrGap<T>, DecodeError> {
        Ok(match Option::decode(reader)? {
            Some(row) => RowOrGap::Row(row),
            None => RowOrGap::Gap(Option::decode(reader)?),
        })
    }
}

impl<T: Decode> RowOrGap<T> {
    pub(super) fn from_bytes(bytes: &[u8]) -> RowOrGap<T> {
        from_slice(bytes).expect("rows in the log decode")
    }

    pub(super) fn row(self) -> Option<T> {
        if let RowOrGap::Row(row) = self { Some(row) } else { None }
    }
}

/// MessagePack's nil.
pub(super) const NIL: u8 = 0xc0;

/// Encoded rows, one after the other.
#[derive(Clone, Default)]
pub(super) struct RowBlock {
    bytes: Vec<u8>,
    ends: Vec<u32>,
    /// Takes the place of `bytes` in a full chunk that has been compressed.
    compressed: Option<Box<Compressed>>,
}

#[derive(Clone)]
struct Compressed {
    lz4: Arc<[u8]>,
    /// The rows, from the first read on.
    plain: OnceLock<Vec<u8>>,
}

impl RowBlock {
    /// The same rows in less memory, unless they are compressed and have not been read since.
    fn compress(&self) -> Option<RowBlock> {
        let lz4: Arc<[u8]> = match &self.compressed {
            Some(compressed) => compressed.plain.get().map(|_| Arc::clone(&compressed.lz4))?,
            None => lz4_flex::block::compress_prepend_size(&self.bytes).into(),
        };
        let compressed = Some(Box::new(Compressed { lz4, plain: OnceLock::new() }));
        Some(RowBlock { bytes: Vec::new(), ends: self.ends.clone(), compressed })
    }

    fn plain(&self) -> &[u8] {
        let Some(compressed) = &self.compressed else { return &self.bytes };
        let decompress =
            || lz4_flex::block::decompress_size_prepended(&compressed.lz4).expect("it was compressed here");
        compressed.plain.get_or_init(decompress).as_slice()
    }

    /// An empty block with capacity for as many rows of the same size.
    fn empty_like(&self) -> RowBlock {
        let bytes = self.bytes.len() + self.bytes.len() / 16;
        RowBlock { bytes: Vec::with_capacity(bytes), ends: Vec::with_capacity(self.ends.len()), compressed: None }
    }

    fn push(&mut self, row: &impl Encode) {
        row.encode(&mut self.bytes);
        self.end_row();
    }

    pub(super) fn push_encoded(&mut self, row: &[u8]) {
        self.bytes.extend_from_slice(row);
        self.end_row();
    }

    pub(super) fn push_gap(&mut self, sums: Option<RowSums>) {
        self.bytes.push(NIL);
        self.push(&sums);
    }

    fn end_row(&mut self) {
        self.ends.push(u32::try_from(self.bytes.len()).expect("a chunk has less than 2^32 bytes"));
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = &[u8]> {
        let bytes = self.plain();
        self.ends.iter().scan(0, move |start, end| Some(&bytes[std::mem::replace(start, *end) as usize..*end as usize]))
    }

    pub(super) fn bytes(&self) -> u64 {
        self.ends.last().copied().map_or(0, u64::from)
    }

    pub(super) fn has_row(&self, index: usize) -> bool {
        self.row(index)[0] != NIL
    }

    fn row(&self, index: usize) -> &[u8] {
        let start = index.checked_sub(1).map_or(0, |before| self.ends[before]);
        &self.plain()[start as usize..self.ends[index] as usize]
    }
}

/// Appends rows to a page: the end of each, then their bytes.
pub(super) fn encode_page<'a>(rows: impl Iterator<Item = &'a [u8]> + Clone, page: &mut Vec<u8>) {
    let mut end = 0;
    for row in rows.clone() {
        end += row.len();
        page.extend_from_slice(&u16::try_from(end).expect("a row has less than 1 KiB").to_be_bytes());
    }
    for row in rows {
        page.extend_from_slice(row);
    }
}

/// Writes the file of a batch whose first row is at position `first`.
pub(super) fn write_rows<D: RowDevice>(
    first: u64,
    chunks: &[Arc<RowBlock>],
    mut writer: PageWriter<'_, D>,
) -> Result<Arc<PagedFile>, D::Error> {
    let mut remaining = chunks.iter().flat_map(|chunk| chunk.rows()).peekable();
    let mut rows = Vec::new();
    let mut page = Vec::new();
    while remaining.peek().is_some() {
        rows.clear();
        rows.extend(remaining.by_ref().take(ROWS_PER_PAGE));
        page.clear();
        encode_page(rows.iter().copied(), &mut page);
        writer.push(&page, Packing::Columns)?;
    }
    Ok(Arc::new(writer.finish(&first)?))
}

/// Returns a row of a page that [`encode_page`] made from `rows` rows.
pub(super) fn row_of_page(page: &[u8], rows: usize, index: usize) -> &[u8] {
    let (ends, bytes) = page.split_at(rows * size_of::<u16>());
    let end = |index: usize| u16::from_be_bytes(ends.as_chunks().0[index]) as usize;
    &bytes[index.checked_sub(1).map_or(0, end)..end(index)]
}

/// Calls `each` with the number and the bytes of every row in the file of a batch, except for those in holes.
pub(super) fn read_rows(pages: &PagedFile, rows: usize, mut each: impl FnMut(usize, &[u8])) {
    for first in (0..rows).step_by(ROWS_PER_PAGE) {
        let Some(page) = pages.uncached(first / ROWS_PER_PAGE) else { continue };
        for row in 0..ROWS_PER_PAGE {
            each(first + row, row_of_page(&page, ROWS_PER_PAGE, row));
        }
    }
}

/// The rows of a log. A clone shares the files and the full chunks.
#[derive(Clone)]
pub(crate) struct StoredRows {
    /// Rows per chunk.
    pub(super) rows_per_chunk: usize,
    /// The flushed rows: one file per batch.
    pub(super) flushed: BatchFiles<PagedFile>,
    /// The full chunks after them.
    pub(super) full: VecDeque<Arc<RowBlock>>,
    last: RowBlock,
}

impl StoredRows {
    pub(super) fn len(&self) -> usize {
        (self.flushed.len() * CHUNKS_PER_BATCH + self.full.len()) * self.rows_per_chunk + self.last.ends.len()
    }

    pub(crate) fn first_in_memory(&self) -> u64 {
        (self.flushed.len() * CHUNKS_PER_BATCH * self.rows_per_chunk) as u64
    }

    /// Calls `read` with the encoded row at a position, which must exist; `None` in a hole.
    pub(super) fn read<R>(&self, position: usize, read: impl FnOnce(&[u8]) -> R) -> Option<R> {
        let batch = self.rows_per_chunk * CHUNKS_PER_BATCH;
        if let Some(pages) = self.flushed.get(position / batch) {
            let row = position % batch;
            return Some(read(row_of_page(&pages.page(row / ROWS_PER_PAGE)?, ROWS_PER_PAGE, row % ROWS_PER_PAGE)));
        }
        let chunk = position / self.rows_per_chunk - self.flushed.len() * CHUNKS_PER_BATCH;
        Some(read(self.full.get(chunk).map_or(&self.last, |chunk| &**chunk).row(position % self.rows_per_chunk)))
    }
}

/// Reads rows in ascending order. It has its own page, and leaves the cache of lookups alone.
pub(crate) struct RowScanner<'a, T> {
    rows: &'a StoredRows,
    page: Option<(usize, Page)>,
    last: Option<(u64, Option<T>)>,
    /// The bytes read from files so far.
    pub(crate) bytes: u64,
}

impl<'a, T: Clone + Decode> RowScanner<'a, T> {
    pub(crate) fn new(rows: &'a StoredRows) -> RowScanner<'a, T> {
        RowScanner { rows, page: None, last: None, bytes: 0 }
    }

    pub(crate) fn len(&self) -> u64 {
        self.rows.len() as u64
    }

    /// The row at a position, which must exist; `None` for a gap. Asking for the last position again costs nothing.
    pub(crate) fn at(&mut self, position: u64) -> Option<T> {
        if let Some((_, row)) = self.last.as_ref().filter(|(last, _)| *last == position) {
            return row.clone();
        }
        let row = self.once(position);
        self.last.insert((position, row)).1.clone()
    }

    /// Reads the row at a position without keeping a copy.
    pub(crate) fn once(&mut self, position: u64) -> Option<T> {
        let at = position as usize;
        let batch = self.rows.rows_per_chunk * CHUNKS_PER_BATCH;
        let stored = match self.rows.flushed.get(at / batch) {
            None => self.rows.read(at, RowOrGap::from_bytes)?,
            Some(pages) => {
                if self.page.as_ref().is_none_or(|(number, _)| *number != at / ROWS_PER_PAGE) {
                    let page = pages.uncached(at % batch / ROWS_PER_PAGE)?;
                    self.bytes += page.len() as u64;
                    self.page = Some((at / ROWS_PER_PAGE, page));
                }
                RowOrGap::from_bytes(row_of_page(&self.page.as_ref()?.1, ROWS_PER_PAGE, at % ROWS_PER_PAGE))
            }
        };
        stored.row()
    }
}

pub(super) struct FlushBatch {
    first: u64,
    chunks: Vec<Arc<RowBlock>>,
    attributes: FullRuns,
    /// Decodes the id whose outcome a row records, if any.
    id: fn(&[u8]) -> Option<TxnId>,
    /// Whether it is compressed regardless of its rows. Only then is the run of its ids compressed, too.
    must_compress: bool,
    is_worth_compressing: fn(&[u8]) -> bool,
    may_have_gaps: bool,
}

/// A flushed batch, with its indexes.
#[derive(Clone)]
pub(super) struct FlushedRows {
    rows: Arc<PagedFile>,
    attributes: Arc<FlushedAttributes>,
    ids: Arc<PackedIds>,
    compresses_ids: bool,
}

impl Runnable for FlushBatch {
    type Output = FlushedRows;

    fn run<D: RowDevice>(&self, device: &mut D) -> Result<FlushedRows, D::Error> {
        // The first row of each chunk is a sufficient sample: a wrong guess only costs some space or time.
        let samples = self.chunks.iter().filter(|chunk| (self.is_worth_compressing)(chunk.row(0)));
        let is_compressed = self.must_compress || samples.count() > CHUNKS_PER_BATCH / 2;
        // The index is not in row order, so checking every row would cost a cache miss each.
        let is_kept = |chunk: usize, row| !self.may_have_gaps || self.chunks[chunk].has_row(row);
        let attributes = FlushedAttributes::write(&self.attributes, is_kept, PageWriter::new(device, is_compressed)?)?;
        let pages = write_rows(self.first, &self.chunks, PageWriter::new(device, is_compressed)?)?;
        let rows = self.chunks.iter().flat_map(|chunk| chunk.rows());
        let mut ids = Vec::new();
        for (row, position) in rows.zip(self.first..) {
            let Some(txn) = (self.id)(row) else { continue };
            // Usually all rows have an id, or none.
            if ids.is_empty() {
                ids.reserve_exact(self.chunks.iter().map(|chunk| chunk.ends.len()).sum());
            }
            ids.push((txn, position));
        }
        Ok(FlushedRows {
            rows: pages,
            attributes: Arc::new(attributes),
            ids: Arc::new(PackedIds::from_unsorted(&ids)),
            compresses_ids: self.must_compress,
        })
    }
}

#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct RowSums {
    /// An order-independent digest of the rows and their positions.
    pub(crate) digest: u128,
    /// The number of rows with an id.
    pub(crate) named: u64,
}
wire_struct!(RowSums { digest, named });

impl RowSums {
    pub(crate) fn add(&mut self, other: RowSums) {
        self.digest = self.digest.wrapping_add(other.digest);
        self.named = self.named.wrapping_add(other.named);
    }
}

/// The files with the first rows of a log and their indexes. A snapshot has these links instead of the rows.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct LinkedFiles {
    /// The seed of the hashes in the files.
    pub(crate) seed: u64,
    /// Rows per batch.
    batch: u64,
    /// For each batch, the file numbers of its rows and of their attributes.
    batches: Vec<(u64, u64)>,
    /// The file numbers of the runs of ids.
    runs: Vec<u64>,
    sums: RowSums,
}
wire_struct!(LinkedFiles { seed, batch, batches, runs, sums });

impl LinkedFiles {
    pub(crate) fn numbers(&self) -> impl Iterator<Item = u64> {
        self.batches.iter().flat_map(|(rows, attributes)| [*rows, *attributes]).chain(self.runs.iter().copied())
    }

    pub(crate) fn rows(&self) -> u64 {
        self.batch.saturating_mul(self.batches.len() as u64)
    }

    /// Appends encoded rows from `position` on, as in a snapshot, until `out` has `limit` bytes, the file ends, or a
    /// hole begins. `open` finds a file by its number. Returns the number of rows.
    pub(crate) fn read(&self, position: u64, limit: usize, open: FileOpener<'_>, out: &mut Vec<u8>) -> u32 {
        if position >= self.rows() {
            return 0;
        }
        let batch = position / self.batch;
        let first = (position % self.batch) as usize;
        let Some((pages, _)) = open(self.batches[batch as usize].0).and_then(PagedFile::open::<u64>) else { return 0 };
        let mut count = 0;
        for number in first / ROWS_PER_PAGE..self.batch as usize / ROWS_PER_PAGE {
            let Some(page) = pages.read(number) else { return count };
            for row in first.saturating_sub(number * ROWS_PER_PAGE)..ROWS_PER_PAGE {
                out.extend_from_slice(row_of_page(&page, ROWS_PER_PAGE, row));
                count += 1;
                if out.len() >= limit {
                    return count;
                }
            }
        }
        count
    }
}

/// Finds a file by its number; returns `None` if it is missing.
pub(crate) type FileOpener<'a> = &'a mut dyn FnMut(u64) -> Option<Arc<dyn RowFile>>;

/// The number and the version of an intact file that this build cannot read.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct OtherVersion(pub(crate) u64, pub(crate) u16);

/// Opens a linked file. One that is missing, or whose index is damaged, becomes one large hole.
fn open_file<F>(
    number: u64,
    find: FileOpener<'_>,
    open: fn(Arc<dyn RowFile>) -> Option<F>,
    unusable: fn(PagedFile) -> F,
) -> Result<Arc<F>, OtherVersion> {
    let file = find(number);
    if let Some(opened) = file.clone().and_then(open) {
        return Ok(Arc::new(opened));
    }
    match file.as_deref().and_then(other_version) {
        Some(version) => Err(OtherVersion(number, version)),
        None => Ok(Arc::new(unusable(PagedFile::unusable(number, file)))),
    }
}

/// A log of rows of one type.
#[derive(Clone)]
pub(crate) struct RowLog<T> {
    pub(super) seed: u64,
    pub(super) stored: StoredRows,
    pub(super) index: AttributeIndex,
    pub(super) ids: IdIndex,
    sums: RowSums,
    /// The sums at the end of the last full chunk.
    sums_of_chunks: RowSums,
    /// The sums at the end of each batch that is not linked yet.
    sums_at_ends: VecDeque<RowSums>,
    /// The sums at the end of the last linked batch.
    sums_of_linked: RowSums,
    pub(super) flush: Option<Arc<Job<FlushBatch>>>,
    pub(super) gc: Option<GcPass>,
    /// Batches that begin before this position are always compressed when they are flushed. Only they may have gaps.
    pub(super) compressed_until: u64,
    pub(super) damage: RebuildState,
    /// For [`RowLog::push_hashed`].
    buffer: Vec<u8>,
    rows: PhantomData<fn() -> T>,
}

impl<T: Encode + Decode + Indexed> RowLog<T> {
    /// An empty log. `seed` is for the hashes; `parts`, a power of two, is the number of parts of the ledger's tables.
    pub(crate) fn new(seed: u64, parts: usize) -> RowLog<T> {
        let chunk = parts * ROWS_PER_PART;
        let stored = StoredRows {
            rows_per_chunk: chunk,
            flushed: BatchFiles::default(),
            full: VecDeque::new(),
            last: RowBlock::default(),
        };
        let batches = (parts / PARTS_PER_RUN_BATCH / T::WEIGHT).max(1);
        RowLog {
            seed,
            stored,
            sums: RowSums::default(),
            sums_of_chunks: RowSums::default(),
            sums_at_ends: VecDeque::new(),
            sums_of_linked: RowSums::default(),
            index: AttributeIndex::new(seed, chunk),
            ids: IdIndex::new(seed, chunk * CHUNKS_PER_BATCH, batches, T::FILTER_BITS),
            flush: None,
            gc: None,
            compressed_until: 0,
            damage: RebuildState::default(),
            buffer: Vec::new(),
            rows: PhantomData,
        }
    }

    /// Reopens a log whose first rows are in linked files. `parts` must be the same as when they were written.
    pub(crate) fn open(links: &LinkedFiles, parts: usize, open: FileOpener<'_>) -> Result<RowLog<T>, OtherVersion> {
        let mut rows = Vec::new();
        let mut attributes = Vec::new();
        let mut runs = Vec::new();
        for (of_rows, of_attributes) in &links.batches {
            rows.push(open_file(*of_rows, open, |file| Some(PagedFile::open::<u64>(file)?.0), |pages| pages)?);
            attributes.push(open_file(*of_attributes, open, FlushedAttributes::open, FlushedAttributes::unusable)?);
        }
        for run in &links.runs {
            runs.push(open_file(*run, open, IdRun::open, IdRun::unusable)?);
        }
        Ok(RowLog::new(links.seed, parts).with_files(rows, attributes, runs, links.sums))
    }

    /// An empty log, continued by the rows in these files.
    fn with_files(
        mut self,
        rows: Vec<Arc<PagedFile>>,
        attributes: Vec<Arc<FlushedAttributes>>,
        runs: Vec<Arc<IdRun>>,
        sums: RowSums,
    ) -> RowLog<T> {
        for pages in rows {
            self.stored.flushed.push(pages);
        }
        self.ids.open(self.stored.flushed.len(), runs);
        self.index.open(attributes);
        self.sums = sums;
        self.sums_of_chunks = sums;
        self.sums_of_linked = sums;
        self
    }

    /// The number of batches that a snapshot links: those whose ids, if they have any, are in runs.
    fn linked(&self) -> usize {
        self.ids.covered_batches()
    }

    /// The number of flushed batches after those.
    pub(crate) fn unlinked_batches(&self) -> usize {
        self.stored.flushed.len() - self.linked()
    }

    /// Whether a snapshot would have to read a hole, because it contains the rows of files that it does not link.
    pub(crate) fn has_unlinked_holes(&self) -> bool {
        self.stored.flushed.range(self.linked()..self.stored.flushed.len()).any(|pages| pages.has_holes())
    }

    /// Whether all its rows are in the first of these files.
    pub(crate) fn is_prefix_of(&self, links: &LinkedFiles) -> bool {
        let own = self.stored.flushed.iter().map(|pages| pages.file().number());
        let linked = links.batches.iter().take(self.stored.flushed.len()).map(|(rows, _)| *rows);
        self.len() == self.stored.first_in_memory() && own.eq(linked)
    }

    /// Whether the files belong to a log with the same parameters.
    pub(crate) fn fits(&self, links: &LinkedFiles) -> bool {
        let batch = (self.stored.rows_per_chunk * CHUNKS_PER_BATCH) as u64;
        links.rows() == 0 || links.batch == batch
    }

    pub(crate) fn len(&self) -> u64 {
        self.stored.len() as u64
    }

    pub(crate) fn sums(&self) -> RowSums {
        self.sums
    }

    pub(crate) fn index(&self) -> &AttributeIndex {
        &self.index
    }

    pub(crate) fn stored(&self) -> &StoredRows {
        &self.stored
    }

    pub(crate) fn file_bytes(&self) -> u64 {
        let runs: u64 = self.ids.runs().iter().map(|run| run.pages().bytes()).sum();
        self.stored.flushed.bytes() + self.index.flushed().bytes() + runs
    }

    pub(crate) fn file_count(&self) -> u64 {
        (self.stored.flushed.len() + self.index.flushed().len() + self.ids.runs().len()) as u64
    }

    /// The first result of `of_row` for the rows that record an id, newest first. It also gets their positions.
    pub(crate) fn find_map<R>(&self, txn: TxnId, of_row: impl Fn(u64, &T) -> Option<R>) -> Option<R> {
        let row = |position| of_row(position, &self.at(position).filter(|row| row.id() == Some(txn))?);
        self.ids.find_map(txn, |mut found| {
            found.sort_unstable();
            found.into_iter().rev().find_map(row)
        })
    }

    /// The newest row that records an id and satisfies `is_valid`, which also gets its position.
    pub(crate) fn find(&self, txn: TxnId, is_valid: impl Fn(u64, &T) -> bool) -> Option<T>
    where
        T: Clone,
    {
        self.find_map(txn, |position, row| is_valid(position, row).then(|| row.clone()))
    }

    /// Positions from `from` on of rows that may have an id, under any account, and where to continue if there may be
    /// more. Flushed rows are found by their sorted ids. Newer rows are scanned, because an index for them would cost
    /// every transfer. Stops after the first rows found, so that some of the budget remains to read them.
    pub(crate) fn with_id(&self, id: TransferId, from: u64, budget: &mut usize) -> (Vec<u64>, Option<u64>) {
        let StoredRows { rows_per_chunk: chunk, full, last, .. } = &self.stored;
        let in_memory = self.stored.first_in_memory();
        if from < in_memory {
            match within_budget(budget, || self.ids.flushed_with(id, from)) {
                None => return (Vec::new(), Some(from)),
                Some(found) if !found.is_empty() => return (found, Some(in_memory)),
                Some(_) => {}
            }
        }

        let id = to_vec(&id);
        let from = from.max(in_memory);
        for (chunk_rows, first) in full.iter().map(|rows| &**rows).chain([last]).zip((in_memory..).step_by(*chunk)) {
            let start = from.saturating_sub(first) as usize;
            let end = chunk_rows.ends.len();
            if start >= end {
                continue;
            }
            match budget.checked_sub((end - start) / ROWS_PER_UNIT + 1) {
                Some(left) => *budget = left,
                None => return (Vec::new(), Some(first + start as u64)),
            }
            let has_id =
                |row: &usize| chunk_rows.row(*row).get(T::BEFORE_ID..).is_some_and(|bytes| bytes.starts_with(&id));
            let with_id = (start..end).filter(has_id);
            let found: Vec<u64> = with_id.map(|row| first + row as u64).collect();
            if !found.is_empty() {
                return (found, Some(first + end as u64));
            }
        }
        (Vec::new(), None)
    }

    /// Loads the data for looking up these ids into the CPU cache.
    pub(crate) fn warm_for_lookup(&self, txns: &[TxnId]) {
        self.ids.warm_for_lookup(txns);
    }

    /// Loads the data for appending rows with these ids into the CPU cache.
    pub(crate) fn warm_for_insert(&self, txns: &[TxnId]) {
        self.ids.warm_for_insert(txns);
    }

    /// Prepares the lookup of an id. Pins the pages that it reads, and returns the one that must be read first, if
    /// there is one: a page of ids, later a page of rows.
    #[inline]
    pub(crate) fn prefetch(&mut self, txn: TxnId, pins: &mut PinnedPages) -> Option<PageRef> {
        if self.ids.is_empty() {
            return None;
        }
        let mut found = Candidates::new();
        if let Err(page) = self.ids.prefetch(txn, pins, &mut found) {
            return Some(page);
        }
        found.iter().find_map(|position| self.pin_row(*position, pins))
    }

    /// Pins the page of a flushed row, or returns it if it must be read first.
    pub(crate) fn pin_row(&self, position: u64, pins: &mut PinnedPages) -> Option<PageRef> {
        let batch = self.stored.rows_per_chunk * CHUNKS_PER_BATCH;
        let pages = self.stored.flushed.get(position as usize / batch)?;
        pins.add(pages, position as usize % batch / ROWS_PER_PAGE).err()
    }

    /// Appends a row. `digest` covers the row and its position.
    pub(crate) fn push(&mut self, row: &T, digest: u128) {
        self.index_row(row, digest);
        self.stored.last.push(row);
        self.end_row();
    }

    /// Appends a row whose digest is computed from its encoding, and encodes it only once. `hash` gets the row, its
    /// position and an empty buffer. It returns the digest, and the encoded row within the buffer.
    pub(crate) fn push_hashed(
        &mut self,
        row: &T,
        hash: impl for<'a> FnOnce(&T, u64, &'a mut Vec<u8>) -> (u128, &'a [u8]),
    ) {
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.clear();
        let (digest, encoded) = hash(row, self.len(), &mut buffer);
        self.index_row(row, digest);
        self.stored.last.push_encoded(encoded);
        self.end_row();
        self.buffer = buffer;
    }

    /// Adds the next row to the sums and the indexes.
    #[inline]
    fn index_row(&mut self, row: &T, digest: u128) {
        let position = self.len();
        self.sums.digest = self.sums.digest.wrapping_add(digest);
        self.index.insert(position, Some(row));
        if let Some(txn) = row.id() {
            self.sums.named = self.sums.named.wrapping_add(1);
            self.ids.insert(txn, position);
        }
    }

    /// Appends a gap of a snapshot.
    pub(crate) fn push_gap(&mut self, sums: Option<RowSums>) {
        self.sums.add(sums.unwrap_or_default());
        self.index.insert(self.len(), None::<&T>);
        self.stored.last.push_gap(sums);
        self.end_row();
        self.compress_on_flush();
    }

    fn end_row(&mut self) {
        let StoredRows { rows_per_chunk: chunk, full, last, .. } = &mut self.stored;
        if last.ends.len() < *chunk {
            return;
        }
        let next = last.empty_like();
        full.push_back(Arc::new(std::mem::replace(last, next)));
        self.sums_of_chunks = self.sums;
        if self.stored.full.len().is_multiple_of(CHUNKS_PER_BATCH) {
            self.sums_at_ends.push_back(self.sums);
        }
    }

    /// Compresses one full chunk that no flush is about to take; returns whether there was one. A read decompresses it
    /// again.
    pub(crate) fn compress_chunk(&mut self) -> bool {
        let first = self.stored.full.len() / CHUNKS_PER_BATCH * CHUNKS_PER_BATCH;
        for chunk in self.stored.full.range_mut(first..) {
            if let Some(smaller) = chunk.compress() {
                *chunk = Arc::new(smaller);
                return true;
            }
        }
        false
    }

    /// Marks the rows that are in memory now for compression when they are flushed.
    pub(crate) fn compress_on_flush(&mut self) {
        self.compressed_until = self.len();
    }

    /// Prepares the log for being continued from another replica's snapshot. That one may have gaps in the last chunk,
    /// whose sums are only known for the chunk as a whole, so the chunk is dropped. Its ids stay in the index; a lookup
    /// checks the row. If the new snapshot could not be written because of a hole, only the linked files are kept.
    pub(crate) fn keep_full_chunks(&mut self) {
        if self.has_unlinked_holes() {
            let linked = self.linked();
            let runs = self.ids.runs().to_vec();
            let rows = self.stored.flushed.range(0..linked).cloned().collect();
            let attributes = self.index.flushed().range(0..linked).cloned().collect();
            let empty = RowLog::new(self.seed, self.stored.rows_per_chunk / ROWS_PER_PART);
            *self = empty.with_files(rows, attributes, runs, self.sums_of_linked);
        }
        if !self.stored.last.ends.is_empty() {
            self.stored.last = RowBlock::default();
            self.index.drop_open_run();
        }
        self.sums = self.sums_of_chunks;
        self.gc = None;
    }

    pub(crate) fn skip_row(&self, reader: &mut Reader<'_>) -> Result<(), DecodeError> {
        RowOrGap::<T>::decode(reader).map(drop)
    }

    /// The row at a position, which must exist; `None` for a gap.
    pub(crate) fn at(&self, position: u64) -> Option<T> {
        self.stored_at(position)?.row()
    }

    /// The row or the gap at a position, which must exist; `None` in a hole.
    pub(crate) fn stored_at(&self, position: u64) -> Option<RowOrGap<T>> {
        self.stored.read(position as usize, RowOrGap::from_bytes)
    }

    /// The rows in a range, each with its position.
    pub(crate) fn rows(&self, positions: Range<u64>) -> impl Iterator<Item = (u64, T)> {
        (positions.start..positions.end.min(self.len())).filter_map(|position| Some((position, self.at(position)?)))
    }

    /// Captures the current rows for a snapshot, which links the files of all rows whose ids are in runs, damaged
    /// or not.
    pub(crate) fn snapshot(&self) -> RowsSnapshot {
        let batch = self.stored.rows_per_chunk * CHUNKS_PER_BATCH;
        let linked = self.linked();
        let attributes = self.index.flushed().clone();
        let runs: Vec<_> = self.ids.runs().iter().map(|run| run.pages().file().clone()).collect();
        let links = match linked {
            0 => LinkedFiles::default(),
            _ => LinkedFiles {
                seed: self.seed,
                batch: batch as u64,
                batches: self.stored.flushed.numbers().zip(attributes.numbers()).take(linked).collect(),
                runs: runs.iter().map(|file| file.number()).collect(),
                sums: self.sums_of_linked,
            },
        };
        let files = SnapshotRowFiles { batches: linked, rows: self.stored.flushed.clone(), attributes, runs };
        RowsSnapshot { stored: self.stored.clone(), links, files }
    }

    /// The next rows to flush or runs to merge, unless either is in progress.
    pub(crate) fn next_task(&mut self) -> Option<StorageTask> {
        self.damaged();
        self.next_flush().or_else(|| self.ids.next_merge(self.damage.run()))
    }

    fn next_flush(&mut self) -> Option<StorageTask> {
        let full = &self.stored.full;
        if self.flush.is_some() || full.len() < CHUNKS_PER_BATCH {
            return None;
        }
        let attributes = self.index.full()?;
        let first = self.stored.first_in_memory();
        let id = |row: &[u8]| if row[0] == NIL { None } else { T::id_in(row) };
        let chunks = full.iter().take(CHUNKS_PER_BATCH).cloned().collect();
        let may_have_gaps = first < self.compressed_until;
        let must_compress = T::IS_COMPRESSED || may_have_gaps;
        let is_worth_compressing = T::is_worth_compressing;
        let job =
            Job::new(FlushBatch { first, chunks, attributes, id, must_compress, is_worth_compressing, may_have_gaps });
        self.flush = Some(job.clone());
        Some(StorageTask(TaskKind::FlushBatch(job)))
    }

    /// Frees the memory of flushed rows, and the files of merged runs. Returns whether a lookup may now read other
    /// pages.
    pub(crate) fn collect_finished(&mut self) -> bool {
        let linked_before = self.linked();
        let mut has_changed = false;
        if let Some(flushed) = self.flush.as_ref().and_then(|job| job.result()?.ok()).cloned() {
            let FlushedRows { rows, attributes, ids, compresses_ids } = flushed;
            self.ids.add_flushed(ids, compresses_ids);
            self.stored.flushed.push(rows);
            self.stored.full.drain(..CHUNKS_PER_BATCH);
            self.index.add_flushed(attributes);
            self.flush = None;
            has_changed = true;
        }
        has_changed |= self.ids.take_merged();
        for _ in linked_before..self.linked() {
            self.sums_of_linked = self.sums_at_ends.pop_front().expect("a flushed batch is full");
        }
        has_changed | self.take_rebuilt()
    }

    /// The approximate size of the full chunks that wait behind the next batch to flush.
    pub(crate) fn backlog_bytes(&self) -> u64 {
        self.stored
            .full
            .get(CHUNKS_PER_BATCH)
            .map_or(0, |chunk| chunk.bytes() * (self.stored.full.len() - CHUNKS_PER_BATCH) as u64)
    }

    /// Whether more rows wait to be flushed than memory should hold.
    pub(crate) fn flush_lags(&self) -> bool {
        self.stored.full.len() > CHUNKS_PER_BATCH * (MAX_UNFLUSHED_BATCHES / T::WEIGHT).max(2)
    }
}

pub(crate) struct RowsSnapshot {
    stored: StoredRows,
    /// Links that replace the first rows.
    pub(crate) links: LinkedFiles,
    pub(crate) files: SnapshotRowFiles,
}

/// Keeps the files that a snapshot links. Making or cloning it does not visit them.
#[derive(Clone)]
pub(crate) struct SnapshotRowFiles {
    /// The number of linked batches.
    batches: usize,
    rows: BatchFiles<PagedFile>,
    attributes: BatchFiles<FlushedAttributes>,
    runs: Vec<Arc<dyn RowFile>>,
}

impl SnapshotRowFiles {
    /// The files, in the order of [`LinkedFiles::numbers`].
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<dyn RowFile>> {
        let batches = self.rows.iter().zip(self.attributes.iter()).take(self.batches);
        batches.flat_map(|(rows, attributes)| [rows.file(), attributes.pages().file()]).chain(&self.runs)
    }
}

impl RowsSnapshot {
    /// The number of rows that are not in linked files.
    pub(crate) fn len(&self) -> usize {
        self.stored.len() - self.links.rows() as usize
    }

    pub(crate) fn encode(&self, row: usize, out: &mut Vec<u8>) {
        self.stored.read(self.links.rows() as usize + row, |bytes| out.extend_from_slice(bytes));
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::time::{Date, DateBasis};
    use drachma_protocol::wire::codec::to_vec;

    use super::super::attribute_index::{RowQuery, SEARCH_BUDGET};
    use super::super::file::MemoryDevice;
    use super::*;

    #[derive(Clone, Copy, Debug, Eq, PartialEq)]
    struct Row {
        position: u64,
        /// Varies, so that rows have different lengths.
        amount: u128,
    }
    wire_struct!(Row { position, amount });

    impl Indexed for Row {
        type Attribute = u64;

        fn attributes(&self) -> impl Iterator<Item = u64> {
            [self.position % 7].into_iter()
        }

        fn date(&self) -> Date {
            Date(self.position)
        }
    }

    fn row(position: u64) -> Row {
        Row { position, amount: 1 << (position % 100) }
    }

    /// Checks that every row can be read, however many are flushed.
    fn check(log: &RowLog<Row>, rows: u64) {
        assert!(log.rows(0..u64::MAX).map(|(_, row)| row).eq((0..rows).map(row)), "{rows} rows");
        for newest_first in [false, true] {
            let residue = 3;
            let dates = Date(0)..=Date(rows);
            let query = RowQuery {
                attribute: residue,
                ledgers: None,
                dated: DateBasis::Posted,
                positions: 1..rows,
                dates,
                newest_first,
                limit: usize::MAX,
            };
            let found = log.index().find(query, &mut SEARCH_BUDGET.clone(), |at| log.at(at));
            let mut expected_rows: Vec<Row> = (1..rows).filter(|row| row % 7 == 3).map(row).collect();
            if newest_first {
                expected_rows.reverse();
            }
            assert_eq!((found.rows, found.next), (expected_rows, None), "{rows} rows, newest first: {newest_first}");
        }
        let mut bytes = Vec::new();
        let snapshot = log.snapshot();
        for row in 0..snapshot.len() {
            snapshot.encode(row, &mut bytes);
        }
        let rest = snapshot.links.rows()..rows;
        assert_eq!(bytes, rest.flat_map(|at| to_vec(&row(at))).collect::<Vec<_>>());
    }

    /// Reopens the log from its snapshot.
    fn reopened(log: &RowLog<Row>) -> RowLog<Row> {
        let snapshot = log.snapshot();
        let links = snapshot.links.clone();
        let mut open = |number| snapshot.files.iter().find(|file| file.number() == number).cloned();
        let mut read = Vec::new();
        links.read(links.rows() / 2, 1, &mut open, &mut read);
        assert_eq!(read, if links.rows() > 0 { to_vec(&row(links.rows() / 2)) } else { Vec::new() });
        let mut again = RowLog::open(&links, 1, &mut open).unwrap();
        for position in again.len()..log.len() {
            again.push(&row(position), position.into());
        }
        assert_eq!(again.sums(), log.sums());
        again
    }

    /// A row that records an id unless it is 0.
    #[derive(Clone)]
    struct MaybeNamed {
        id: u64,
    }
    wire_struct!(MaybeNamed { id });

    fn txn(id: u64) -> TxnId {
        TxnId { id: TransferId(id.into()), ..TxnId::default() }
    }

    impl Indexed for MaybeNamed {
        type Attribute = u64;

        fn attributes(&self) -> impl Iterator<Item = u64> {
            [0].into_iter()
        }

        fn date(&self) -> Date {
            Date(1)
        }

        fn id(&self) -> Option<TxnId> {
            (self.id > 0).then(|| txn(self.id))
        }
    }

    #[test]
    fn batches_without_ids_are_linked_before_their_table_is_full_and_no_id_is_lost() {
        let parts = 4 * PARTS_PER_RUN_BATCH;
        let batch = (parts * ROWS_PER_PART * CHUNKS_PER_BATCH) as u64;
        let ids = [batch + 7, 6 * batch];
        let mut device = MemoryDevice::default();
        let mut fill = |log: &mut RowLog<MaybeNamed>, end: u64| {
            for position in log.len()..end {
                log.push(&MaybeNamed { id: if ids.contains(&position) { position } else { 0 } }, position.into());
            }
            while let Some(task) = log.next_task() {
                task.execute(&mut device).unwrap();
                log.collect_finished();
            }
        };

        let mut log = RowLog::new(1, parts);
        for (flushed, linked) in [(1, 1), (3, 1), (4, 4), (6, 6), (7, 6), (9, 9)] {
            let end = flushed * batch + 1;
            fill(&mut log, end);
            let sums = log.sums();
            let snapshot = log.snapshot();
            let links = snapshot.links.clone();
            assert_eq!(links.rows(), linked * batch);
            assert!(log.fits(&links));

            let mut open = |number| snapshot.files.iter().find(|file| file.number() == number).cloned();
            log = RowLog::open(&links, parts, &mut open).unwrap();
            fill(&mut log, end);
            assert_eq!(log.sums(), sums);
            for id in ids {
                assert_eq!(log.find_map(txn(id), |position, _| Some(position)), (id < end).then_some(id));
            }
        }
    }

    #[test]
    fn compressed_chunks_are_read_and_flushed_like_the_others() {
        let batch = (ROWS_PER_PART * CHUNKS_PER_BATCH) as u64;
        let mut log = RowLog::new(1, 1);
        for position in 0..batch - 1 {
            log.push(&row(position), position.into());
        }
        // Reading decompresses the chunks, so the second round compresses them all again.
        for _ in 0..2 {
            check(&log, batch - 1);
            assert_eq!((0..2 * CHUNKS_PER_BATCH).filter(|_| log.compress_chunk()).count(), CHUNKS_PER_BATCH - 1);
        }
        for position in batch - 1..=batch {
            log.push(&row(position), position.into());
        }
        assert!(!log.compress_chunk());
        log.next_task().unwrap().execute(&mut MemoryDevice::default()).unwrap();
        assert!(log.collect_finished());
        check(&log, batch + 1);
    }

    #[test]
    fn rows_are_the_same_before_during_and_after_a_flush() {
        let batch = (ROWS_PER_PART * CHUNKS_PER_BATCH) as u64;
        let mut log = RowLog::new(1, 1);
        let mut flush: Vec<StorageTask> = Vec::new();
        let mut device = MemoryDevice::default();
        for position in 0..batch * 4 {
            log.push(&row(position), position.into());
            if position % 50 == 0 {
                check(&log, position + 1);
                check(&reopened(&log), position + 1);
            }
            if position % batch == batch / 2 {
                for job in flush.drain(..) {
                    job.execute(&mut device).unwrap();
                }
                log.collect_finished();
                flush.extend(std::iter::from_fn(|| log.next_task()));
                // One batch, and the ids of the previous one.
                assert_eq!(flush.len() as u64, (position / batch).min(2), "at {position}");
            }
        }
        assert_eq!((log.stored.flushed.len(), log.snapshot().links.batches.len()), (2, 1));
        assert!(!log.flush_lags());
        for position in 0..batch * (MAX_UNFLUSHED_BATCHES as u64) {
            log.push(&row(position), position.into());
        }
        assert!(log.flush_lags());
    }
}
