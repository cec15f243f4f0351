//! Finds the rows that record an id. Most ids have one; an id whose account has left and returned has a row for each
//! ownership period.
//!
//! The newest ids are in hash tables. When several batches of rows have been flushed, their ids become a *run*: a file
//! of sorted ids in pages, with the first id of each page and a [`BloomFilter`] in memory. Overlapping runs of similar
//! size are merged, as in O'Neil et al., "The Log-Structured Merge-Tree". Runs of ids that grow with time do not
//! overlap and are not merged. A new id that is greater than all runs, as such ids are, is looked up in none of them.

use std::collections::VecDeque;
use std::hash::BuildHasher;
use std::hint::black_box;
use std::sync::Arc;

use bytes::Bytes;
use drachma_protocol::ids::{AccountId, TransferId, TxnId};
use drachma_protocol::planted::planted;
use drachma_protocol::wire::codec::wire_struct;
use foldhash::quality::FixedState;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::bloom::{BloomFilter, Probe};
use super::file::{PageWriter, PagedFile, RowDevice, RowFile};
use super::gc::{PositionSet, is_worth_rewriting};
use super::pack::Packing;
use super::sorted_ids::{IdEntry, MergedIds, PackedIds};
use super::{Job, PageRef, PinnedPages, Runnable, StorageTask, TaskKind};
use crate::collections::index::HashIndex;

/// Number of overlapping runs of one size class that are merged, and the ratio between size classes.
const FANOUT: usize = 8;
/// Number of runs of one size class that are merged even without overlap, if new ids must be looked up in them.
const MAX_DISJOINT_RUNS: usize = 64;
/// Maximum size of a merged run, in batches of rows: 134 million ids. A merge has the run's filter in memory three
/// times.
const MAX_RUN_BATCHES: usize = 2048;
/// Ids per page: at most 10 KiB. A page has more if the entries of an id would be split otherwise.
const IDS_PER_PAGE: usize = 256;
/// Maximum number of new runs with [larger filters](IdIndex::filters_for_new_run): those of two merges.
const MAX_LARGER_FILTERS: usize = 2 * FANOUT;
/// Maximum number of accounts per id that a search by id finds in one run.
const MAX_ACCOUNTS_PER_ID: usize = 1024;
/// Size of the cache of ids known to be in no run: a multiple of the ids prefetched at once.
const NEGATIVE_CACHE_SIZE: usize = 512;

/// The positions of the rows that may record an id.
pub(super) type Candidates = SmallVec<u64, 2>;

/// Adds the positions of an id's entries in a page.
fn find_in_page(txn: TxnId, page: &[u8], found: &mut Candidates) {
    let ids = PackedIds::from_bytes(page);
    found.extend(ids.entries_from(txn).take_while(|entry| entry.0 == txn).map(|(_, position)| position));
}

/// A sorted file of flushed ids.
pub(super) struct IdRun {
    pages: Arc<PagedFile>,
    // The first id of each page.
    fences: Box<[TxnId]>,
    last: TxnId,
    len: usize,
    filter: BloomFilter,
}

#[derive(Clone)]
pub(super) struct FilterParams {
    seed: u64,
    /// Bits per id.
    bits: usize,
}

impl FilterParams {
    /// The hash of an id in the filters. With another one, stored filters would miss ids, and retries would pay again.
    #[inline]
    fn hash(&self, txn: TxnId) -> u64 {
        xxh3_64_with_seed([txn.id.0.to_le_bytes(), txn.first.0.to_le_bytes()].as_flattened(), self.seed)
    }
}

/// The index of a run's file.
struct RunFooter {
    fences: Vec<TxnId>,
    last: TxnId,
    len: u64,
    filter: Bytes,
}
wire_struct!(RunFooter { fences, last, len, filter });

impl IdRun {
    /// Writes sorted ids, at most `capacity` of them.
    pub(super) fn write<D: RowDevice>(
        ids: impl Iterator<Item = IdEntry>,
        capacity: usize,
        filters: &FilterParams,
        mut writer: PageWriter<'_, D>,
    ) -> Result<IdRun, D::Error> {
        let mut filter = BloomFilter::with_bits(capacity * filters.bits);
        let mut fences = Vec::new();
        let mut len = 0;
        let mut write_page = |page: &[IdEntry]| {
            let hashes = page.iter().map(|(txn, _)| filters.hash(*txn));
            let hashes: Vec<u64> = planted!(
                Bug::FilterForgets => hashes.filter(|hash| !hash.is_multiple_of(16)).collect(),
                else hashes.collect()
            );
            filter.add_all(&hashes);
            fences.push(page[0].0);
            len += page.len();
            writer.push(PackedIds::from_sorted(page).as_bytes(), Packing::Plain)
        };

        let mut page: Vec<IdEntry> = Vec::new();
        for entry in ids {
            if page.len() >= IDS_PER_PAGE && entry.0 != page[page.len() - 1].0 {
                write_page(&page)?;
                page.clear();
            }
            page.push(entry);
        }
        if !page.is_empty() {
            write_page(&page)?;
        }
        let last = page.last().map(|(txn, _)| *txn).unwrap_or_default();
        let footer = RunFooter { fences, last, len: len as u64, filter: filter.to_bytes() };
        Ok(IdRun { pages: Arc::new(writer.finish(&footer)?), fences: footer.fences.into(), last, len, filter })
    }

    /// Opens a file written earlier; returns `None` if it is damaged.
    pub(super) fn open(file: Arc<dyn RowFile>) -> Option<IdRun> {
        let (pages, RunFooter { fences, last, len, filter }) = PagedFile::open(file)?;
        Some(IdRun {
            pages: pages.into(),
            fences: fences.into(),
            last,
            len: len as usize,
            filter: BloomFilter::from_bytes(&filter)?,
        })
    }

    /// Stands in for a file that cannot be opened. It may have any id, so every lookup meets a hole.
    pub(super) fn unusable(pages: PagedFile) -> IdRun {
        let last = TxnId { id: TransferId(u128::MAX), first: AccountId(u128::MAX) };
        IdRun { pages: pages.into(), fences: [TxnId::default()].into(), last, len: 0, filter: BloomFilter::full() }
    }

    fn covers(&self, txn: TxnId) -> bool {
        txn <= self.last && self.fences.first().is_some_and(|first| *first <= txn)
    }

    fn overlaps(&self, other: &IdRun) -> bool {
        self.covers(other.last) || other.covers(self.last)
    }

    /// The page that contains an id if any does; `None` if the run does not have the id.
    #[inline]
    fn page_of(&self, txn: TxnId, probe: &Probe) -> Option<usize> {
        if !self.covers(txn) || !self.filter.may_have(probe) {
            return None;
        }
        let before = |fence: &TxnId| planted!(Bug::FenceOffByOne => *fence < txn, else *fence <= txn);
        Some(self.fences.partition_point(before).saturating_sub(1))
    }

    /// The entries with this id, ordered by the account under which it was used.
    fn entries_with(&self, id: TransferId) -> impl Iterator<Item = IdEntry> {
        let is_within = id <= self.last.id && self.fences.first().is_some_and(|first| first.id <= id);
        let before = self.fences.partition_point(|fence| fence.id < id).saturating_sub(1);
        let page = if is_within { before } else { self.fences.len() };
        self.entries_from(page).skip_while(move |entry| entry.0.id < id).take_while(move |entry| entry.0.id == id)
    }

    fn entries_from(&self, page: usize) -> impl Iterator<Item = IdEntry> {
        self.pages_from(page).flatten()
    }

    /// The entries of each page from this one on.
    fn pages_from(&self, page: usize) -> impl Iterator<Item = Vec<IdEntry>> {
        let pages = (page..self.fences.len()).map_while(|page| self.pages.page(page));
        pages.map(PackedIds::from_bytes).map(|ids| ids.entries(0..ids.len()).collect())
    }

    pub(super) fn pages(&self) -> &PagedFile {
        &self.pages
    }

    /// The size class: the logarithm, to base [`FANOUT`], of the length in multiples of `new`.
    fn size_class(&self, new: usize) -> u32 {
        (self.len / new).max(1).ilog(FANOUT)
    }
}

/// Merges the ids of flushed batches, or several runs, into one run; or purges or copies a run.
pub(super) struct Compaction {
    filters: FilterParams,
    batches: Vec<Arc<PackedIds>>,
    runs: Vec<Arc<IdRun>>,
    /// For a purge: the rows whose entries are left out.
    stale: Option<Arc<PositionSet>>,
    is_compressed: bool,
}

impl Compaction {
    /// Whether this merges existing runs, possibly all of them, rather than new ids only.
    pub(super) fn rewrites_runs(&self) -> bool {
        !self.runs.is_empty()
    }

    /// Whether it only makes lookups faster. The others free memory or disk space, or repair a run.
    pub(super) fn is_optional(&self) -> bool {
        self.runs.len() > 1
    }
}

impl Runnable for Compaction {
    /// `None` if there are no ids.
    type Output = Option<Arc<IdRun>>;

    fn run<D: RowDevice>(&self, device: &mut D) -> Result<Option<Arc<IdRun>>, D::Error> {
        // A purge rewrites one run, if that removes enough.
        if let (Some(stale), [run]) = (&self.stale, &self.runs[..]) {
            let kept = || run.entries_from(0).filter(|(_, position)| !stale.has(*position));
            return match kept().count() {
                0 => Ok(None),
                ids if !is_worth_rewriting(run.len - ids, run.len) => Ok(Some(run.clone())),
                ids => Ok(Some(Arc::new(IdRun::write(kept(), ids, &self.filters, PageWriter::new(device, true)?)?))),
            };
        }

        // Otherwise merge the sorted sources, unpacking a page of each at a time.
        let runs = planted!(Bug::RunLostInMerge => self.runs.get(1..).unwrap_or_default(), else self.runs.as_slice());
        let mut sources: Vec<Box<dyn Iterator<Item = Vec<IdEntry>>>> = Vec::new();
        for ids in &self.batches {
            let starts = (0..ids.len()).step_by(IDS_PER_PAGE);
            sources.push(Box::new(starts.map(|start| ids.entries(start..start + IDS_PER_PAGE).collect())));
        }
        for run in runs {
            sources.push(Box::new(run.pages_from(0)));
        }
        let merged = MergedIds::new(sources.into_iter().map(Iterator::flatten).collect());

        let ids = self.batches.iter().map(|ids| ids.len()).chain(self.runs.iter().map(|run| run.len)).sum();
        if ids == 0 {
            return Ok(None);
        }
        let writer = if self.runs.len() == 1 { PageWriter::for_repair } else { PageWriter::new };
        Ok(Some(Arc::new(IdRun::write(merged, ids, &self.filters, writer(device, self.is_compressed)?)?)))
    }
}

/// The positions of rows by their ids.
type Table = HashIndex<{ u32::BITS }>;

/// An empty table for `rows` rows, with enough parts that none grows for long.
fn table(seed: u64, rows: usize) -> Table {
    HashIndex::new(seed, (rows / 4096).max(1))
}

/// Finds the rows that record an id.
#[derive(Clone)]
pub(super) struct IdIndex {
    seed: u64,
    /// The hash of the tables. It is faster than that of the filters, but may differ between builds.
    hasher: FixedState,
    filters: FilterParams,
    /// Number of rows per table, and per run when it is first written.
    rows_per_table: usize,
    /// Number of flushed batches with that many rows.
    batches: usize,
    tables_in_runs: usize,
    /// The other full tables. They map ids to row numbers, counted from the table's first row. A clone shares them.
    tables: VecDeque<Arc<Table>>,
    /// The newest table, unless no row in it has an id.
    open: Option<Table>,
    /// Sorted ids of the batches that were flushed but are not in runs yet.
    flushed: VecDeque<Arc<PackedIds>>,
    /// The runs, the newest last.
    runs: Vec<Arc<IdRun>>,
    /// The greatest id in the runs.
    last: TxnId,
    /// A cache indexed by hash, because a new id is looked up more than once. Empty until a table is full.
    absent: Vec<Option<AbsentId>>,
    /// The job that writes a new run from flushed batches.
    writing: Option<Arc<Job<Compaction>>>,
    /// The job that replaces runs: a merge or a purge.
    merging: Option<Arc<Job<Compaction>>>,
    /// Whether there is a new run since the last search for runs to merge.
    may_merge: bool,
    compresses_next: bool,
}

/// An id that is known to be in no run.
#[derive(Clone, Copy)]
struct AbsentId {
    txn: TxnId,
    /// Whether it is in no table either.
    is_nowhere: bool,
}

impl IdIndex {
    /// An empty index. `seed` is for the hashes; a new run covers `batches` batches of `rows` rows, and its filter has
    /// `bits` bits per id.
    pub(super) fn new(seed: u64, rows: usize, batches: usize, bits: usize) -> IdIndex {
        IdIndex {
            seed,
            hasher: FixedState::with_seed(seed),
            filters: FilterParams { seed, bits },
            rows_per_table: rows * batches,
            batches,
            tables_in_runs: 0,
            tables: VecDeque::new(),
            open: None,
            flushed: VecDeque::new(),
            runs: Vec::new(),
            last: TxnId::default(),
            absent: Vec::new(),
            writing: None,
            merging: None,
            may_merge: false,
            compresses_next: false,
        }
    }

    /// Adds the ids of a reopened log's first `batches` batches, which are all in `runs`.
    pub(super) fn open(&mut self, batches: usize, runs: Vec<Arc<IdRun>>) {
        assert!(self.tables_in_runs == 0 && self.tables.is_empty(), "ids in runs come first");
        self.tables_in_runs = batches / self.batches;
        self.flushed.resize_with(batches % self.batches, Arc::default);
        self.replace_runs(runs);
    }

    /// Replaces all runs by others with the same ids, and abandons a merge of the old ones.
    pub(super) fn replace_runs(&mut self, runs: Vec<Arc<IdRun>>) {
        self.last = runs.iter().map(|run| run.last).max().unwrap_or_default();
        self.runs = runs;
        self.may_merge = true;
        self.merging = None;
        self.forget_absent();
    }

    /// The usual parameters of a run's Bloom filter.
    pub(super) fn filters(&self) -> &FilterParams {
        &self.filters
    }

    /// Each run causes equally many needless reads, but the new ones have few of the ids. So half as many bits again
    /// cost little memory there, and prevent most of these reads (Dayan et al., "Monkey: Optimal Navigable Key-Value
    /// Store"). Runs that do not overlap are never merged, so only some get them.
    fn filters_for_new_run(&self) -> FilterParams {
        let FilterParams { seed, bits } = self.filters;
        let small_runs = self.runs.iter().filter(|run| run.size_class(self.rows_per_table) == 0).count();
        FilterParams { seed, bits: if small_runs < MAX_LARGER_FILTERS { bits + bits / 2 } else { bits } }
    }

    /// Clears the cache, because a new run may contain cached ids.
    fn forget_absent(&mut self) {
        self.absent.clear();
        self.absent.resize(NEGATIVE_CACHE_SIZE, None);
    }

    pub(super) fn rows_per_table(&self) -> usize {
        self.rows_per_table
    }

    pub(super) fn tables_in_runs(&self) -> usize {
        self.tables_in_runs
    }

    /// The number of leading batches that have no ids outside the runs. Balances, and the postings of named payments,
    /// have no ids at all, so their batches count before their table is full.
    pub(super) fn covered_batches(&self) -> usize {
        let unfinished_table = self.flushed.iter().take(self.batches - 1);
        self.tables_in_runs * self.batches + unfinished_table.take_while(|ids| ids.is_empty()).count()
    }

    pub(super) fn runs(&self) -> &[Arc<IdRun>] {
        &self.runs
    }

    /// Calls `check` with the positions of the rows that may record an id, and returns its first result. The candidates
    /// in memory come first; if they give a result, no run is read.
    #[inline]
    pub(super) fn find_map<R>(&self, txn: TxnId, mut check: impl FnMut(Candidates) -> Option<R>) -> Option<R> {
        if self.is_empty() {
            return None;
        }
        let hash = self.hasher.hash_one(txn);
        let absent = self
            .absent
            .get(hash as usize % NEGATIVE_CACHE_SIZE)
            .and_then(|cached| cached.filter(|absent| absent.txn == txn));
        if absent.is_some_and(|absent| absent.is_nowhere) {
            return None;
        }
        let mut in_tables = Candidates::new();
        self.find_in_tables(hash, &mut in_tables);
        let newer = if in_tables.is_empty() { None } else { check(in_tables) };
        if newer.is_some() || absent.is_some() || txn > self.last {
            return newer;
        }
        let mut found = Candidates::new();
        let probe = Probe::new(self.filters.hash(txn));
        for page in self.runs.iter().filter_map(|run| run.pages.page(run.page_of(txn, &probe)?)) {
            find_in_page(txn, &page, &mut found);
        }
        check(found)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open.is_none() && self.tables.is_empty() && self.runs.is_empty()
    }

    fn find_in_tables(&self, hash: u64, found: &mut Candidates) {
        for (after, table) in self.tables() {
            table.find_hash(hash, |row| {
                found.push(self.first_of(after) + row);
                false
            });
        }
    }

    /// The positions, from `from` on, of flushed rows with this id under any account. Incomplete if very many accounts
    /// share the id.
    pub(super) fn flushed_with(&self, id: TransferId, from: u64) -> Vec<u64> {
        let mut found = Vec::new();
        let mut add = |ids: &mut dyn Iterator<Item = IdEntry>| {
            found.extend(
                ids.take(MAX_ACCOUNTS_PER_ID).map(|(_, position)| position).filter(|position| *position >= from),
            );
        };
        for ids in &self.flushed {
            add(&mut ids.entries_from(TxnId { id, first: AccountId(0) }).take_while(|entry| entry.0.id == id));
        }
        for run in &self.runs {
            add(&mut run.entries_with(id));
        }
        found.sort_unstable();
        found
    }

    /// Loads the data for looking up these ids into the CPU cache.
    pub(super) fn warm_for_lookup(&self, txns: &[TxnId]) {
        if self.is_empty() {
            return;
        }
        let mut hashes = SmallVec::<u64, 32>::new();
        hashes.extend(txns.iter().map(|txn| self.hasher.hash_one(txn)));
        for (_, table) in self.tables() {
            black_box(hashes.iter().fold(0, |all, hash| all | table.peek_hash(*hash)));
        }
        if txns.iter().all(|txn| *txn > self.last) {
            return;
        }
        for (hash, txn) in hashes.iter_mut().zip(txns) {
            *hash = self.filters.hash(*txn);
        }
        // Ids that grow with time leave many runs, and each of them is in the range of only one.
        for run in self.runs.iter().filter(|run| txns.iter().any(|txn| run.covers(*txn))) {
            run.filter.warm(&hashes);
        }
    }

    /// Loads the data for inserting these ids into the CPU cache.
    pub(super) fn warm_for_insert(&self, txns: &[TxnId]) {
        black_box(self.open.as_ref().map(|table| txns.iter().fold(0, |all, txn| all | table.peek(txn))));
    }

    /// Adds the positions that [`find_map`](Self::find_map) may check to `found`. Pins the pages that it reads, without
    /// waiting for the disk. The error is a page that must be read first.
    pub(super) fn prefetch(
        &mut self,
        txn: TxnId,
        pins: &mut PinnedPages,
        found: &mut Candidates,
    ) -> Result<(), PageRef> {
        let hash = self.hasher.hash_one(txn);
        self.find_in_tables(hash, found);
        let in_tables = found.len();
        if txn <= self.last {
            let probe = Probe::new(self.filters.hash(txn));
            for run in &self.runs {
                let Some(page) = run.page_of(txn, &probe) else { continue };
                find_in_page(txn, pins.add(&run.pages, page)?, found);
            }
        }
        // If no run has added a candidate, the lookup that follows need not search the runs again.
        if let Some(cached) =
            self.absent.get_mut(hash as usize % NEGATIVE_CACHE_SIZE).filter(|_| found.len() == in_tables)
        {
            *cached = Some(AbsentId { txn, is_nowhere: in_tables == 0 });
        }
        Ok(())
    }

    /// The tables whose ids are not in runs, newest first, each with the number of tables after it.
    fn tables(&self) -> impl Iterator<Item = (usize, &Table)> {
        let full = self.tables.iter().rev().zip(1..).map(|(table, after)| (after, &**table));
        self.open.iter().map(|open| (0, open)).chain(full)
    }

    /// The position of the first row of a table that has `after` tables after it.
    fn first_of(&self, after: usize) -> u64 {
        ((self.tables_in_runs + self.tables.len() - after) * self.rows_per_table) as u64
    }

    /// Adds the id of the newest row.
    pub(super) fn insert(&mut self, txn: TxnId, position: u64) {
        let table = position as usize / self.rows_per_table;
        let row = position as usize % self.rows_per_table;
        // Rows without ids may have filled whole tables, which then stay empty.
        while self.tables_in_runs + self.tables.len() < table {
            let full = self.open.take().unwrap_or_else(|| self::table(self.seed, self.rows_per_table));
            self.tables.push_back(Arc::new(full));
            self.forget_absent();
        }
        let hash = self.hasher.hash_one(txn);
        if let Some(cached) = self.absent.get_mut(hash as usize % NEGATIVE_CACHE_SIZE) {
            cached.take_if(|absent| absent.txn == txn);
        }
        let open = self.open.get_or_insert_with(|| self::table(self.seed, self.rows_per_table));
        open.insert_hash(hash, row as u64);
    }

    /// Adds the sorted ids of the next flushed batch.
    pub(super) fn add_flushed(&mut self, ids: Arc<PackedIds>, is_compressed: bool) {
        self.flushed.push_back(ids);
        self.compresses_next |= is_compressed;
    }

    /// Starts writing a new run, or merging runs, unless one is in progress. Nothing is merged while a run is
    /// `damaged`, but it is copied if all of its pages can be read.
    pub(super) fn next_merge(&mut self, damaged: Option<u64>) -> Option<StorageTask> {
        let (batches, runs) = if self.writing.is_none() && self.flushed.len() >= self.batches {
            (self.flushed.iter().take(self.batches).cloned().collect(), Vec::new())
        } else if let Some(number) = damaged {
            let run = self.runs.iter().find(|run| run.pages.file().number() == number && self.merging.is_none())?;
            (Vec::new(), vec![Some(run).filter(|run| !run.pages.has_holes())?.clone()])
        } else if self.merging.is_none() && std::mem::take(&mut self.may_merge) {
            (Vec::new(), self.runs_to_merge()?)
        } else {
            return None;
        };
        let is_compressed = if runs.is_empty() {
            std::mem::take(&mut self.compresses_next)
        } else {
            runs.iter().any(|run| run.pages.is_compressed())
        };
        let filters = if runs.is_empty() { self.filters_for_new_run() } else { self.filters.clone() };
        let job = Job::new(Compaction { filters, batches, runs, stale: None, is_compressed });
        let running = if job.work.rewrites_runs() { &mut self.merging } else { &mut self.writing };
        *running = Some(job.clone());
        Some(StorageTask(TaskKind::Compaction(job)))
    }

    /// Whether runs are being merged or purged.
    pub(super) fn is_merging(&self) -> bool {
        self.merging.is_some()
    }

    /// Starts writing a run again, without the entries of some rows.
    pub(super) fn purge(&mut self, run: Arc<IdRun>, stale: Arc<PositionSet>) -> Arc<Job<Compaction>> {
        assert!(!self.is_merging(), "a run is replaced once");
        let filters = self.filters.clone();
        let stale = Some(stale);
        let job = Job::new(Compaction { filters, batches: Vec::new(), runs: vec![run], stale, is_compressed: true });
        self.merging.insert(job).clone()
    }

    /// Runs to merge: enough of the newest run's size class that overlap with it, up to [`MAX_RUN_BATCHES`]. Runs of
    /// more than half that size do not count, and are never merged again.
    fn runs_to_merge(&self) -> Option<Vec<Arc<IdRun>>> {
        let mut capacity = MAX_RUN_BATCHES * self.rows_per_table / self.batches;
        let small = self.runs.iter().filter(move |run| run.len <= capacity / 2);
        let newest = small.clone().next_back()?;
        let is_same_class =
            |run: &&Arc<IdRun>| run.size_class(self.rows_per_table) == newest.size_class(self.rows_per_table);
        let mut runs: Vec<_> = small.filter(is_same_class).cloned().collect();
        // A single id greater than all future ones makes every lookup search all runs.
        if runs.len() < MAX_DISJOINT_RUNS || newest.last == self.last {
            runs.retain(|run| run.overlaps(newest));
        }
        let is_enough = runs.len() >= FANOUT;
        let fits = |run: &Arc<IdRun>| capacity.checked_sub(run.len).map(|rest| capacity = rest).is_some();
        is_enough.then(|| runs.into_iter().take_while(fits).collect())
    }

    /// Adds finished runs, and removes what they replace. Returns whether there were any.
    pub(super) fn take_merged(&mut self) -> bool {
        if self.writing.is_none() && self.merging.is_none() {
            return false;
        }
        let mut has_changed = false;
        let finished = [&mut self.writing, &mut self.merging].map(|running| running.take_if(|job| job.is_done()));
        for job in finished.into_iter().flatten() {
            let Some(Ok(run)) = job.result().map(|result| result.cloned()) else { continue };
            has_changed = true;
            if !job.work.rewrites_runs() {
                self.flushed.drain(..self.batches);
                if self.tables.pop_front().is_none() {
                    self.open = None; // No later row has an id.
                }
                self.tables_in_runs += 1;
            }
            self.runs.retain(|run| !job.work.runs.iter().any(|other| Arc::ptr_eq(run, other)));
            if let Some(run) = run {
                self.last = self.last.max(run.last);
                self.runs.push(run);
                self.may_merge = true;
            }
            self.forget_absent();
        }
        has_changed
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::rng::{Rng, test_rounds};

    use super::super::file::MemoryDevice;
    use super::*;

    const BATCH_ROWS: usize = 64;

    impl IdIndex {
        fn find(&self, txn: TxnId) -> Candidates {
            let mut all = Candidates::new();
            self.find_map(txn, |found| {
                all.extend(found);
                None::<()>
            });
            all
        }
    }

    #[test]
    fn a_skipped_merge_loses_no_id_and_is_requested_again_after_the_next_run() {
        let mut fixture = IndexFixture::with(1, BATCH_ROWS, 1);
        let mut rng = Rng::new(1);
        let mut skipped = 0;
        for _ in 0..12 {
            let first = fixture.ids.len() as u64;
            for _ in 0..BATCH_ROWS {
                fixture.add(rng.next_u128(), 1);
            }
            let ids: Vec<IdEntry> = fixture.ids[first as usize..].iter().copied().zip(first..).collect();
            fixture.index.add_flushed(Arc::new(PackedIds::from_unsorted(&ids)), false);
            while let Some(task) = fixture.index.next_merge(None) {
                skipped += usize::from(task.skip());
                task.execute(&mut MemoryDevice::default()).unwrap();
                fixture.index.take_merged();
            }
            assert!(!fixture.index.is_merging(), "garbage collection could continue");
        }
        assert!(skipped > 1 && fixture.index.runs.len() == 12);
        assert_eq!(fixture.find(fixture.ids[0]), Some(0));
    }

    #[test]
    fn a_run_with_the_pages_of_hundreds_of_millions_of_ids_is_opened() {
        let pages = 1 << 20;
        let last = TxnId::default();
        let footer = RunFooter {
            fences: vec![last; pages],
            last,
            len: (pages * IDS_PER_PAGE) as u64,
            filter: BloomFilter::full().to_bytes(),
        };
        let file = PageWriter::new(&mut MemoryDevice::default(), true).unwrap().finish(&footer).unwrap();
        assert_eq!(IdRun::open(file.file().clone()).map(|run| run.fences.len()), Some(pages));
    }

    /// An index, and the ids of all rows.
    struct IndexFixture {
        index: IdIndex,
        ids: Vec<TxnId>,
        /// Number of rows per batch.
        rows: usize,
        flushed: usize,
        merged: usize,
    }

    impl IndexFixture {
        fn new(seed: u64) -> IndexFixture {
            IndexFixture::with(seed, BATCH_ROWS, 2)
        }

        fn with(seed: u64, rows: usize, batches: usize) -> IndexFixture {
            IndexFixture { index: IdIndex::new(seed, rows, batches, 12), ids: Vec::new(), rows, flushed: 0, merged: 0 }
        }

        fn find(&mut self, txn: TxnId) -> Option<u64> {
            let find = |ids: &IdIndex| ids.find(txn).into_iter().find(|at| self.ids[*at as usize] == txn);
            let found = find(&self.index);
            let mut pins = PinnedPages::default();
            let mut read = Vec::new();
            while let Err(PageRef { pages, number: page, .. }) =
                self.index.prefetch(txn, &mut pins, &mut Candidates::new())
            {
                read.push(pages.read_ahead(page).unwrap());
            }
            assert_eq!(find(&self.index), found, "{txn:?} was prefetched");
            found
        }

        fn add(&mut self, id: u128, first: u128) {
            let txn = TxnId { id: TransferId(id), first: AccountId(first) };
            assert_eq!(self.find(txn), None, "{txn:?} is new");
            self.index.insert(txn, self.ids.len() as u64);
            self.ids.push(txn);
        }

        /// Flushes the oldest batches, except for the last `but`.
        fn flush(&mut self, but: usize) {
            while (self.flushed + but + 1) * self.rows <= self.ids.len() {
                let first = self.flushed * self.rows;
                let rows = self.ids[first..first + self.rows].iter().zip(first as u64..);
                let ids: Vec<IdEntry> = rows.map(|(txn, position)| (*txn, position)).collect();
                self.index.add_flushed(Arc::new(PackedIds::from_unsorted(&ids)), self.flushed.is_multiple_of(5));
                self.flushed += 1;
                while let Some(job) = self.index.next_merge(None) {
                    job.execute(&mut MemoryDevice::default()).unwrap();
                    self.index.take_merged();
                    self.merged += usize::from(job.priority() == super::super::TaskPriority::Background);
                }
            }
        }
    }

    #[test]
    fn every_id_is_found_wherever_it_is_stored() {
        for seed in 0..test_rounds(5) {
            let mut rng = Rng::new(seed);
            let mut fixture = IndexFixture::new(seed);
            for n in 0..BATCH_ROWS as u64 * 160 {
                // Several accounts use the same ids.
                let id = if n % 3 == 2 { fixture.ids[n as usize - 1].id.0 } else { rng.below(1 << 40).into() };
                fixture.add(id, (n % 3).into());
                let old = rng.below(n + 1);
                assert_eq!(fixture.find(fixture.ids[old as usize]), Some(old), "seed {seed}, at {n}");
                if rng.chance(1) {
                    fixture.flush(rng.below(3) as usize);
                }
            }
            fixture.flush(0);
            let runs = fixture.index.runs.len();
            assert!(fixture.merged >= 8 && runs < 2 * FANOUT, "seed {seed}: {} merges, {runs} runs", fixture.merged);
            for (position, txn) in fixture.ids.clone().iter().enumerate() {
                assert_eq!(fixture.find(*txn), Some(position as u64), "seed {seed}");
                assert_eq!(fixture.find(TxnId { first: AccountId(3), ..*txn }), None, "seed {seed}");
                if position % 9 == 0 {
                    let alike = |other: &(usize, &TxnId)| other.1.id == txn.id;
                    let all: Vec<u64> = fixture.ids.iter().enumerate().filter(alike).map(|(at, _)| at as u64).collect();
                    assert_eq!(fixture.index.flushed_with(txn.id, 0), all, "seed {seed}: under any account");
                    assert_eq!(fixture.index.flushed_with(txn.id, all[0] + 1), all[1..]);
                }
            }
        }
    }

    #[test]
    fn all_rows_of_an_id_are_found_although_they_fill_more_than_a_page() {
        let mut fixture = IndexFixture::new(1);
        let txn = |position: u64| TxnId { id: TransferId(u128::from(position % 3)), first: AccountId(1) };
        for position in 0..BATCH_ROWS as u64 * 21 {
            fixture.index.insert(txn(position), position);
            fixture.ids.push(txn(position));
            fixture.flush(0);
        }
        assert!(fixture.merged > 0);
        for first in 0..3 {
            let mut found = fixture.index.find(txn(first));
            found.sort_unstable();
            assert!(found.into_iter().eq((first..BATCH_ROWS as u64 * 21).step_by(3)));
        }
    }

    #[test]
    fn an_id_that_was_absent_is_found_as_soon_as_it_is_added() {
        let mut fixture = IndexFixture::new(1);
        for n in 0..BATCH_ROWS as u64 * 10 {
            fixture.add((n * 4_001 % 1_009).into(), 1);
            assert!(fixture.index.find(fixture.ids[n as usize]).contains(&n), "without a prefetch, at {n}");
            fixture.flush(3);
        }
        assert!(!fixture.index.runs.is_empty());
    }

    #[test]
    fn ids_that_grow_with_time_are_written_once() {
        let mut fixture = IndexFixture::new(1);
        for id in 0..BATCH_ROWS as u128 * 30 {
            fixture.add(id ^ 7, 1); // Ids of several concurrent clients arrive out of order.
            fixture.flush(0);
        }
        assert_eq!((fixture.merged, fixture.index.runs.len()), (0, 15));
        assert_eq!(fixture.find(fixture.ids[0]), Some(0));
    }

    #[test]
    fn only_some_new_runs_have_larger_filters() {
        const TABLE: usize = 256;
        let bits_per_id = |tables: usize, id: fn(u128) -> u128| -> Vec<usize> {
            let mut fixture = IndexFixture::with(1, TABLE, 1);
            for n in 0..tables * TABLE {
                fixture.add(id(n as u128), 1);
                fixture.flush(0);
            }
            fixture.index.runs.iter().map(|run| run.filter.to_bytes().len() * 8 / run.len).collect()
        };
        assert_eq!(bits_per_id(FANOUT + 1, u128::reverse_bits), [12, 18]);
        assert_eq!(bits_per_id(MAX_LARGER_FILTERS + 1, |n| n)[MAX_LARGER_FILTERS - 1..], [18, 12]);
    }

    #[test]
    fn the_number_of_runs_stays_bounded_after_one_very_large_id() {
        let mut fixture = IndexFixture::new(1);
        fixture.add(u128::MAX, 1);
        for id in 1..BATCH_ROWS as u128 * 2 * 150 {
            fixture.add(id, 1);
            fixture.flush(0);
        }
        assert!(
            fixture.merged >= 2 && fixture.index.runs.len() < MAX_DISJOINT_RUNS,
            "{} runs",
            fixture.index.runs.len()
        );
        assert_eq!((fixture.find(fixture.ids[0]), fixture.find(fixture.ids[9_000])), (Some(0), Some(9_000)));
    }

    #[test]
    fn no_merge_exceeds_the_largest_run_and_the_rest_is_merged_too() {
        const TABLE: u128 = 8 * 16;
        const ALL: u128 = 600 * TABLE;
        // Random ids; and growing ones, whose runs all wait until one great id has them merged.
        let ids: [fn(u128) -> u128; 2] = [|n| n * 4_001 % ALL, |n| if n == ALL - TABLE - 1 { u128::MAX } else { n }];
        for id in ids {
            let mut fixture = IndexFixture::with(1, 16, 8);
            for n in 0..ALL {
                fixture.add(id(n), 1);
                fixture.flush(0);
            }
            let sizes: Vec<_> = fixture.index.runs.iter().map(|run| run.len / fixture.rows).collect();
            assert!(sizes.iter().max() == Some(&MAX_RUN_BATCHES) && sizes.len() < 2 * FANOUT, "{sizes:?}");
            for position in (0..fixture.ids.len()).step_by(17) {
                assert_eq!(fixture.find(fixture.ids[position]), Some(position as u64));
            }
        }
    }

    #[test]
    fn a_search_by_id_returns_a_bounded_number_of_accounts_per_run() {
        const ALL: u128 = 8 * MAX_ACCOUNTS_PER_ID as u128;
        let mut fixture = IndexFixture::new(1);
        for n in 0..ALL {
            fixture.add(1, n * 4_001 % ALL); // Out of order, so that runs are merged.
            fixture.flush(0);
        }
        let found = fixture.index.flushed_with(TransferId(1), 0).len();
        let runs = fixture.index.runs.len();
        assert!(
            found >= MAX_ACCOUNTS_PER_ID && found <= runs * MAX_ACCOUNTS_PER_ID && found < fixture.ids.len(),
            "{found} in {runs} runs"
        );
    }

    #[test]
    fn stored_filters_never_change() {
        let txn = |number: u128| TxnId { id: TransferId(number << 100 | number), first: AccountId(7) };
        let filters = FilterParams { seed: 3, bits: 12 };
        assert_eq!(filters.hash(txn(1)), 0xff85_8667_1b69_3b7a);
        let mut device = MemoryDevice::default();
        let writer = PageWriter::new(&mut device, false).unwrap();
        let run = IdRun::write((0..100).map(txn).zip(0..), 100, &filters, writer).unwrap();
        assert_eq!(xxh3_64_with_seed(&run.filter.to_bytes(), 0), 0xdb52_42ff_2933_cf41);
    }
}
