//! Indexes log rows by attribute: account, code or user data.
//!
//! Each row is indexed by (attribute hash, ledger hash, row number). These entries are collected for a run of rows and
//! then sorted once, so adding a row needs no lookup, and finding one searches each run. There is no list per attribute
//! that would have to grow and move. The entries of several runs are merged when they are flushed.
//!
//! A search in some ledgers never examines the rows of others. So neither where it stops nor what it costs tells a user
//! anything about them.
//!
//! A search skips the runs outside the requested period by their [dates](super::dates).

use std::cell::Cell;
use std::collections::VecDeque;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use drachma_protocol::ids::TxnId;
use drachma_protocol::time::{Date, DateBasis, Timestamp};
use drachma_protocol::wire::codec::{Decode, from_slice};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::CHUNKS_PER_BATCH;
use super::batch_files::BatchFiles;
use super::dates::{DateBounds, DateTree};
use super::effort;
use super::file::{PageWriter, PagedFile, RowDevice, RowFile, reads};
use super::pack::Packing;

pub(crate) const MAX_RUN_ROWS: usize = 4096;
/// The bits of an index entry with the row's number in its run.
const ROW_MASK: u64 = MAX_RUN_ROWS as u64 - 1;
/// The number of bits above these with the hash of the row's ledger.
const LEDGER_BITS: u32 = 20;
/// The lowest of the next bits, with the run's number in its flushed batch; they are 0 in memory.
const FIRST_OF_RUN: u64 = (MAX_RUN_ROWS as u64) << LEDGER_BITS;
/// The remaining bits, with the attribute's hash.
const ATTRIBUTE_MASK: u64 = !(FIRST_OF_RUN * CHUNKS_PER_BATCH as u64 - 1);
/// Flushed index entries per page: 4 KiB.
const ENTRIES_PER_PAGE: usize = 512;

/// The budget of one request, in examined runs and rows. Spending it takes well under a millisecond.
pub(crate) const SEARCH_BUDGET: usize = 2048;
/// Cost of reading a page from a file, in examined rows: a disk may take a tenth of a millisecond.
const PAGE_COST: usize = 8;
/// Ledgers that can be searched in a run in the time of one examined row.
const LEDGERS_PER_UNIT: usize = 4;
/// [Skips](DateTree::skip) in the time of one examined row.
const SKIPS_PER_UNIT: usize = 32;

/// A value by which rows are indexed.
pub(crate) trait IndexKey: Eq {
    /// Its kind and its value. Files store their hash, so these numbers never change.
    fn kind_and_value(&self) -> (u8, u128);
}

/// A row that the index can find.
pub(crate) trait Indexed {
    /// Bytes in an encoded row before the id whose outcome it records, so that a search by id need not decode rows.
    const BEFORE_ID: usize = 0;

    /// Divides the number of rows that may wait to be flushed, for rows that are large or rare. It also divides the
    /// size of runs, so a change would make existing files unreadable.
    const WEIGHT: usize = 1;

    /// Whether all files are compressed. Otherwise only those with rows that a move has brought or left are, and the
    /// batches whose rows are mostly [worth it](Indexed::is_worth_compressing).
    const IS_COMPRESSED: bool = true;

    /// Bits per id in the filters of runs; 12 give 0.3 % false positives, 6 give 10 %.
    const FILTER_BITS: usize = 12;

    type Attribute: IndexKey;

    fn attributes(&self) -> impl Iterator<Item = Self::Attribute>;

    fn date(&self) -> Date;

    fn effective(&self) -> Date {
        self.date()
    }

    /// The row's timestamp, if the change stream reads it.
    fn timestamp(&self) -> Option<Timestamp> {
        None
    }

    /// The row's ledger, if it is searched by [`RowQuery::ledgers`].
    fn ledger(&self) -> u32 {
        0
    }

    /// The id whose outcome this row records, if any.
    fn id(&self) -> Option<TxnId> {
        None
    }

    /// The id of an encoded row. Flushing calls this for every row, so implementations should avoid decoding all of it.
    fn id_in(row: &[u8]) -> Option<TxnId>
    where
        Self: Decode,
    {
        from_slice::<Self>(row).expect("rows in the log decode").id()
    }

    /// Whether a batch of such encoded rows is compressed, although not [all files](Indexed::IS_COMPRESSED) are.
    fn is_worth_compressing(_row: &[u8]) -> bool {
        false
    }
}

/// Finds the rows of a log by their attributes.
#[derive(Clone)]
pub(crate) struct AttributeIndex {
    seed: u64,
    /// Rows per run.
    rows_per_run: usize,
    /// The oldest runs, in batches of those flushed together.
    flushed: BatchFiles<FlushedAttributes>,
    /// The full runs after them. Each is sorted by hash, then row.
    runs: VecDeque<Arc<Vec<u64>>>,
    /// Entries of the newest rows, unsorted.
    open: Vec<u64>,
    dates: DateTree,
}

#[derive(Clone, Debug)]
pub(crate) struct RowQuery<A> {
    pub(crate) attribute: A,
    /// The ledgers of the rows; `None` for all.
    pub(crate) ledgers: Option<Vec<u32>>,
    pub(crate) positions: Range<u64>,
    pub(crate) dates: RangeInclusive<Date>,
    /// Which date of a row must be among them.
    pub(crate) dated: DateBasis,
    /// Whether to return the newest rows first instead of the oldest.
    pub(crate) newest_first: bool,
    pub(crate) limit: usize,
}

#[derive(Debug, Eq, PartialEq)]
pub(crate) struct RowMatches<T> {
    /// In the requested order.
    pub(crate) rows: Vec<T>,
    /// The position at which to continue, if there may be more rows.
    pub(crate) next: Option<u64>,
}

/// Calls `examine` and charges its cost to `budget`; returns `None` without calling it if the budget is used up.
pub(crate) fn within_budget<T>(budget: &mut usize, examine: impl FnOnce() -> T) -> Option<T> {
    *budget = budget.checked_sub(1)?;
    effort::spend(effort::ROW);
    let before = reads();
    let found = examine();
    *budget = budget.saturating_sub(reads().wrapping_sub(before) * PAGE_COST);
    Some(found)
}

impl AttributeIndex {
    /// An index without rows. `run` is the number of rows per run, at most `MAX_RUN_ROWS`.
    pub(crate) fn new(seed: u64, run: usize) -> AttributeIndex {
        assert!((1..=MAX_RUN_ROWS).contains(&run), "a row's number in its run fits an index entry");
        AttributeIndex {
            seed,
            rows_per_run: run,
            flushed: BatchFiles::default(),
            runs: VecDeque::new(),
            open: Vec::new(),
            dates: DateTree::new(run),
        }
    }

    /// Adds the row at `position`, which must be greater than all others; `None` for a gap.
    pub(crate) fn insert(&mut self, position: u64, row: Option<&impl Indexed>) {
        let run = position as usize / self.rows_per_run;
        let row_of_run = position as usize % self.rows_per_run;
        while self.flushed.len() * CHUNKS_PER_BATCH + self.runs.len() < run {
            let mut full = std::mem::take(&mut self.open);
            full.sort_unstable();
            self.open.reserve(full.len());
            self.runs.push_back(Arc::new(full));
        }
        let dates = self.dates.newest_run(run);
        let Some(row) = row else { return };
        dates.add(row);
        let rest = hash_of_ledger(row.ledger()) | row_of_run as u64;
        for attribute in row.attributes() {
            self.open.push(self.hash(&attribute) | rest);
        }
    }

    /// The dates and timestamps of the runs.
    pub(crate) fn dates(&self) -> &DateTree {
        &self.dates
    }

    /// The positions of the rows that may have an attribute, in the run that starts at `first`, in order.
    pub(crate) fn positions_with(&self, first: u64, attribute: &impl IndexKey, ledgers: Option<&[u32]>) -> Vec<u64> {
        let rows = self.rows_with(first as usize / self.rows_per_run, &entries(self.hash(attribute), ledgers));
        rows.into_iter().map(|row| first + row).collect()
    }

    /// Removes the entries of the newest run, which is not full.
    pub(super) fn drop_open_run(&mut self) {
        self.open.clear();
    }

    /// The next runs to flush, if there are enough of them.
    pub(super) fn full(&self) -> Option<FullRuns> {
        (self.runs.len() >= CHUNKS_PER_BATCH).then(|| FullRuns {
            attributes: self.runs.iter().take(CHUNKS_PER_BATCH).cloned().collect(),
            dates: self.dates.next_batch().to_vec(),
        })
    }

    /// Adds the flushed runs of a reopened log.
    pub(super) fn open(&mut self, flushed: Vec<Arc<FlushedAttributes>>) {
        assert!(self.flushed.is_empty() && self.runs.is_empty(), "flushed runs come first");
        for attributes in flushed {
            self.dates.add_flushed(attributes.dates.clone());
            self.flushed.push(attributes);
        }
    }

    pub(super) fn flushed(&self) -> &BatchFiles<FlushedAttributes> {
        &self.flushed
    }

    /// Replaces the oldest runs in memory by their flushed form.
    pub(super) fn add_flushed(&mut self, attributes: Arc<FlushedAttributes>) {
        self.dates.add_flushed(attributes.dates.clone());
        self.flushed.push(attributes);
        self.runs.drain(..CHUNKS_PER_BATCH);
    }

    pub(super) fn replace_flushed(&mut self, batch: usize, attributes: Arc<FlushedAttributes>) {
        self.dates.replace_flushed(batch, attributes.dates.clone());
        self.flushed.replace(batch, attributes);
    }

    #[inline]
    fn hash(&self, attribute: &impl IndexKey) -> u64 {
        let (kind, value) = attribute.kind_and_value();
        xxh3_64_with_seed(&value.to_le_bytes(), self.seed.wrapping_add(kind.into())) & ATTRIBUTE_MASK
    }

    /// Finds rows. Stops when it has examined as many runs and rows as `budget` allows, and reduces the budget
    /// accordingly. `row` returns the row at a position; `None` for a gap.
    pub(crate) fn find<T: Indexed>(
        &self,
        query: RowQuery<T::Attribute>,
        budget: &mut usize,
        row: impl Fn(u64) -> Option<T>,
    ) -> RowMatches<T> {
        self.find_where(query, budget, row, |_| true)
    }

    /// Finds the first row, and examines no further one. If the budget ends before, returns where to continue.
    pub(crate) fn first<T: Indexed>(
        &self,
        query: RowQuery<T::Attribute>,
        budget: &mut usize,
        row: impl Fn(u64) -> Option<T>,
    ) -> Result<Option<T>, u64> {
        // A search with a limit of 0 stops at the first row that matches.
        let is_found = Cell::new(false);
        let note = |_: &T| {
            is_found.set(true);
            true
        };
        match self.find_where(RowQuery { limit: 0, ..query }, budget, &row, note).next {
            Some(position) if !is_found.get() => Err(position),
            found => Ok(found.and_then(row)),
        }
    }

    /// Like [`AttributeIndex::find`], but only the rows that satisfy `is_wanted`.
    pub(crate) fn find_where<T: Indexed>(
        &self,
        query: RowQuery<T::Attribute>,
        budget: &mut usize,
        row: impl Fn(u64) -> Option<T>,
        is_wanted: impl Fn(&T) -> bool,
    ) -> RowMatches<T> {
        let RowQuery { attribute: wanted, ledgers, mut positions, dates, dated, newest_first, limit } = query;
        let entries = entries(self.hash(&wanted), ledgers.as_deref());
        let is_in_ledgers = |row: &T| ledgers.as_ref().is_none_or(|ledgers| ledgers.contains(&row.ledger()));
        let mut rows = Vec::new();
        let mut skips = 0usize;
        while !positions.is_empty() {
            let edge = if newest_first { positions.end - 1 } else { positions.start };
            let first = edge - edge % self.rows_per_run as u64;
            if self.dates.skip(&mut positions, newest_first, |run| run.has_dates(&dates, dated)) {
                skips += 1;
                if skips.is_multiple_of(SKIPS_PER_UNIT) && within_budget(budget, || ()).is_none() {
                    return RowMatches { rows, next: Some(edge) };
                }
                continue;
            }

            // The index has only hashes, so each candidate is checked against its row.
            let lookup = || self.rows_with(first as usize / self.rows_per_run, &entries);
            let Some(mut candidates) = within_budget(budget, lookup) else {
                return RowMatches { rows, next: Some(edge) };
            };
            *budget = budget.saturating_sub(entries.len() / LEDGERS_PER_UNIT);
            if newest_first {
                candidates.reverse();
            }
            for position in
                candidates.into_iter().map(|row| first + row).filter(|position| positions.contains(position))
            {
                let Some(found) = within_budget(budget, || row(position)) else {
                    return RowMatches { rows, next: Some(position) };
                };
                let Some(found) = found else { continue };
                let date = if dated == DateBasis::Posted { found.date() } else { found.effective() };
                if !dates.contains(&date) || found.attributes().all(|attribute| attribute != wanted) {
                    continue;
                }
                if !is_in_ledgers(&found) || !is_wanted(&found) {
                    continue;
                }
                if rows.len() == limit {
                    return RowMatches { rows, next: Some(position) };
                }
                rows.push(found);
            }
            if newest_first {
                positions.end = first;
            } else {
                positions.start = first + self.rows_per_run as u64;
            }
        }
        RowMatches { rows, next: None }
    }

    /// The rows of a run whose index entries are in these ranges, counted from the run's first, in order.
    fn rows_with(&self, run: usize, ranges: &[RangeInclusive<u64>]) -> Vec<u64> {
        let mut rows = Vec::new();
        for range in ranges {
            if let Some(attributes) = self.flushed.get(run / CHUNKS_PER_BATCH) {
                rows.extend(attributes.rows_with(run % CHUNKS_PER_BATCH, range));
            } else if let Some(sorted) = self.runs.get(run - self.flushed.len() * CHUNKS_PER_BATCH) {
                let from = &sorted[sorted.partition_point(|entry| entry < range.start())..];
                rows.extend(from.iter().take_while(|entry| range.contains(entry)).map(|entry| entry & ROW_MASK));
            } else {
                effort::spend(self.open.len());
                rows.extend(self.open.iter().filter(|entry| range.contains(entry)).map(|entry| entry & ROW_MASK));
            }
        }
        rows.sort_unstable();
        rows.dedup(); // Two attributes of a row, or two ledgers, may have the same hash.
        rows
    }
}

/// A ledger's bits of an index entry. With Fibonacci hashing, ledgers less than 500,000 apart never share them.
fn hash_of_ledger(ledger: u32) -> u64 {
    (u64::from(ledger).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - LEDGER_BITS)) * MAX_RUN_ROWS as u64
}

/// The ranges of index entries with an attribute's hash, in these ledgers or in all.
fn entries(hash: u64, ledgers: Option<&[u32]>) -> Vec<RangeInclusive<u64>> {
    let of_ledger = |ledger: &u32| hash | hash_of_ledger(*ledger)..=hash | hash_of_ledger(*ledger) | ROW_MASK;
    let of_all = hash..=hash | (FIRST_OF_RUN - 1);
    ledgers.map_or_else(|| vec![of_all], |ledgers| ledgers.iter().map(of_ledger).collect())
}

/// Full runs to flush, and their dates.
pub(super) struct FullRuns {
    attributes: Vec<Arc<Vec<u64>>>,
    dates: Vec<DateBounds>,
}

/// Flushed runs.
pub(super) struct FlushedAttributes {
    pages: PagedFile,
    // The first entry of each page.
    fences: Box<[u64]>,
    // The dates of each run.
    dates: Arc<[DateBounds]>,
}

impl AsRef<PagedFile> for FlushedAttributes {
    fn as_ref(&self) -> &PagedFile {
        &self.pages
    }
}

impl FlushedAttributes {
    /// Writes runs to a file. `is_kept` gets the number of a run and of a row in it.
    pub(super) fn write<D: RowDevice>(
        runs: &FullRuns,
        is_kept: impl Fn(usize, usize) -> bool,
        writer: PageWriter<'_, D>,
    ) -> Result<FlushedAttributes, D::Error> {
        let mut attributes: Vec<u64> = Vec::with_capacity(runs.attributes.iter().map(|run| run.len()).sum());
        for (run, of_run) in runs.attributes.iter().enumerate() {
            attributes.extend(of_run.iter().map(|attribute| attribute | (run as u64 * FIRST_OF_RUN)));
        }
        attributes.sort(); // Fast, because each run is sorted already.
        FlushedAttributes::write_sorted(attributes, &runs.dates, is_kept, writer)
    }

    /// Writes a copy that has only the entries of some rows.
    pub(super) fn rewrite<D: RowDevice>(
        &self,
        is_kept: impl Fn(usize, usize) -> bool,
        writer: PageWriter<'_, D>,
    ) -> Result<FlushedAttributes, D::Error> {
        let mut attributes = Vec::with_capacity(self.fences.len() * ENTRIES_PER_PAGE);
        for page in (0..self.fences.len()).map_while(|page| self.pages.uncached(page)) {
            attributes.extend(page.as_chunks().0.iter().copied().map(u64::from_be_bytes));
        }
        FlushedAttributes::write_sorted(attributes, &self.dates, is_kept, writer)
    }

    fn write_sorted<D: RowDevice>(
        mut attributes: Vec<u64>,
        dates: &[DateBounds],
        is_kept: impl Fn(usize, usize) -> bool,
        mut writer: PageWriter<'_, D>,
    ) -> Result<FlushedAttributes, D::Error> {
        attributes
            .retain(|entry| is_kept(((entry & !ATTRIBUTE_MASK) / FIRST_OF_RUN) as usize, (entry & ROW_MASK) as usize));
        let mut page = Vec::with_capacity(ENTRIES_PER_PAGE * size_of::<u64>());
        for attributes in attributes.chunks(ENTRIES_PER_PAGE) {
            page.clear();
            for attribute in attributes {
                page.extend_from_slice(&attribute.to_be_bytes());
            }
            writer.push(&page, Packing::Entries)?;
        }
        let fences: Vec<u64> = attributes.chunks(ENTRIES_PER_PAGE).map(|attributes| attributes[0]).collect();
        let pages = writer.finish(&(fences.clone(), dates))?;
        Ok(FlushedAttributes { pages, fences: fences.into(), dates: dates.into() })
    }

    /// Opens a file written earlier; returns `None` if it is damaged.
    pub(super) fn open(file: Arc<dyn RowFile>) -> Option<FlushedAttributes> {
        let (pages, (fences, dates)) = PagedFile::open::<(Vec<u64>, Vec<DateBounds>)>(file)?;
        let is_whole = dates.len() == CHUNKS_PER_BATCH;
        is_whole.then(|| FlushedAttributes { pages, fences: fences.into(), dates: dates.into() })
    }

    /// Stands in for a file that cannot be opened. Every search in it meets a hole.
    pub(super) fn unusable(pages: PagedFile) -> FlushedAttributes {
        FlushedAttributes { pages, fences: [0].into(), dates: [DateBounds::unknown(); CHUNKS_PER_BATCH].into() }
    }

    pub(super) fn pages(&self) -> &PagedFile {
        &self.pages
    }

    fn rows_with(&self, run: usize, entries: &RangeInclusive<u64>) -> Vec<u64> {
        let [first, last] = [entries.start(), entries.end()].map(|entry| entry | (run as u64 * FIRST_OF_RUN));
        // Entries equal to the first one of a page may begin in the page before.
        let page = self.fences.partition_point(|fence| *fence < first).saturating_sub(1);
        let pages = self.fences[page..].iter().take_while(|fence| **fence <= last).enumerate();
        let mut rows = Vec::new();
        for (next, _) in pages {
            let Some(page) = self.pages.page(page + next) else { break };
            let sorted = page.as_chunks().0;
            let start = sorted.partition_point(|entry| u64::from_be_bytes(*entry) < first);
            let from = sorted[start..].iter().map(|entry| u64::from_be_bytes(*entry));
            rows.extend(from.take_while(|entry| *entry <= last).map(|entry| entry & ROW_MASK));
        }
        rows
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl IndexKey for u64 {
        fn kind_and_value(&self) -> (u8, u128) {
            (1, u128::from(*self))
        }
    }

    /// A row with two of seven attributes.
    #[derive(Clone, Copy, Debug, Eq, PartialEq)]
    struct Row(u64);

    impl Indexed for Row {
        type Attribute = u64;

        fn attributes(&self) -> impl Iterator<Item = u64> {
            [self.0 % 7, (self.0 + 1) % 7].into_iter()
        }

        /// Goes back and forth by up to nine.
        fn date(&self) -> Date {
            Date(100 + self.0 - self.0 * 7 % 10)
        }
    }

    const RUN: u64 = 64;
    const ROWS: u64 = 3 * RUN + 5;
    const ALL: RangeInclusive<Date> = Date(0)..=Date(u64::MAX);

    fn row(position: u64) -> Option<Row> {
        Some(Row(position))
    }

    fn index() -> AttributeIndex {
        let mut index = AttributeIndex::new(3, RUN as usize);
        for position in 0..ROWS {
            index.insert(position, Some(&Row(position)));
        }
        index
    }

    fn pages(index: &AttributeIndex, rows: Range<u64>, newest_first: bool, limit: usize, budget: usize) -> Vec<u64> {
        pages_of(
            index,
            RowQuery {
                attribute: 3,
                ledgers: None,
                dated: DateBasis::Posted,
                positions: rows,
                dates: ALL,
                newest_first,
                limit,
            },
            budget,
        )
    }

    /// The positions of all matching rows, fetched page by page with this budget for each page.
    fn pages_of(index: &AttributeIndex, query: RowQuery<u64>, budget: usize) -> Vec<u64> {
        let newest_first = query.newest_first;
        let limit = query.limit;
        let mut found = Vec::new();
        let mut left = query.positions.clone();
        loop {
            let mut allowed = budget;
            let page = index.find(RowQuery { positions: left.clone(), ..query.clone() }, &mut allowed, row);
            assert!(page.rows.len() <= limit && allowed <= budget);
            found.extend(page.rows.into_iter().map(|Row(position)| position));
            match page.next {
                None => return found,
                Some(next) if newest_first => left.end = next + 1,
                Some(next) => left.start = next,
            }
        }
    }

    #[test]
    fn pages_have_every_row_once_in_both_directions_over_full_runs_and_the_open_one() {
        let index = index();
        for rows in [0..ROWS, 0..1, 7..8, RUN - 3..RUN + 9, 2 * RUN..3 * RUN, ROWS - 1..ROWS, 5..5] {
            let mut expected_rows: Vec<u64> = rows.clone().filter(|row| row % 7 == 3 || row % 7 == 2).collect();
            for (limit, budget) in [(1, 2), (100, 2), (1024, 3), (usize::MAX, SEARCH_BUDGET)] {
                assert_eq!(pages(&index, rows.clone(), false, limit, budget), expected_rows, "{rows:?}");
            }
            expected_rows.reverse();
            for (limit, budget) in [(1, 2), (100, 2), (1024, 3), (usize::MAX, SEARCH_BUDGET)] {
                assert_eq!(pages(&index, rows.clone(), true, limit, budget), expected_rows, "{rows:?}");
            }
        }
    }

    #[test]
    fn dates_that_do_not_grow_with_the_position_are_all_found_and_other_runs_are_not_looked_at() {
        let index = index();
        for dates in [Date(0)..=Date(99), Date(100)..=Date(100), Date(150)..=Date(170), Date(160)..=Date(1000)] {
            for newest_first in [false, true] {
                let is_in = |row: &u64| (row % 7 == 3 || row % 7 == 2) && dates.contains(&Row(*row).date());
                let mut expected: Vec<u64> = (0..ROWS).filter(is_in).collect();
                if newest_first {
                    expected.reverse();
                }
                let query = RowQuery {
                    attribute: 3,
                    ledgers: None,
                    dated: DateBasis::Posted,
                    positions: 0..ROWS,
                    dates: dates.clone(),
                    newest_first,
                    limit: 3,
                };
                assert_eq!(pages_of(&index, query, SEARCH_BUDGET), expected, "{dates:?}");
            }
        }
        let mut budget = SEARCH_BUDGET;
        let dates = Date(0)..=Date(93);
        index.find(
            RowQuery {
                attribute: 3,
                ledgers: None,
                dated: DateBasis::Posted,
                positions: 0..ROWS,
                dates,
                newest_first: false,
                limit: 3,
            },
            &mut budget,
            row,
        );
        assert_eq!(budget, SEARCH_BUDGET, "no run has such a date");
    }

    #[test]
    fn a_search_stops_when_its_budget_is_spent() {
        let index = index();
        let absent = |newest_first| RowQuery {
            attribute: 7,
            ledgers: None,
            dated: DateBasis::Posted,
            positions: 0..ROWS,
            dates: ALL,
            newest_first,
            limit: 10,
        };
        let mut budget = 2;
        let page = index.find(absent(false), &mut budget, row);
        assert_eq!((page, budget), (RowMatches { rows: vec![], next: Some(2 * RUN) }, 0));
        let page = index.find(absent(true), &mut 2, row);
        assert_eq!(page, RowMatches { rows: vec![], next: Some(2 * RUN - 1) });
        let page = index.find(absent(true), &mut SEARCH_BUDGET.clone(), row);
        assert_eq!(page, RowMatches { rows: vec![], next: None });
        // Budget for a run and two rows.
        let page = index.find(RowQuery { attribute: 3, ..absent(false) }, &mut 3, row);
        assert_eq!(page, RowMatches { rows: vec![Row(2), Row(3)], next: Some(9) });
    }

    #[test]
    fn stored_entries_never_change() {
        let mut index = AttributeIndex::new(3, RUN as usize);
        index.insert(5, Some(&Row(5)));
        assert_eq!(index.open, [0xb615_4c70_0000_0005, 0xdbe3_1400_0000_0005]);
        assert_eq!((hash_of_ledger(978), FIRST_OF_RUN), (0x6fef_0000, 1 << 32));
    }

    #[test]
    fn skipping_runs_without_a_summary_uses_up_the_budget() {
        let mut index = AttributeIndex::new(3, 1);
        for position in 0..1_000 {
            index.insert(position, Some(&Row(position)));
        }
        let query = RowQuery {
            attribute: 3,
            ledgers: None,
            dated: DateBasis::Posted,
            positions: 0..1_000,
            dates: Date(1_080)..=Date(2_000),
            newest_first: false,
            limit: 10,
        };
        assert_eq!(index.find(query.clone(), &mut 2, row).next, Some(3 * SKIPS_PER_UNIT as u64 - 1));
        assert_eq!(pages_of(&index, query.clone(), 2), pages_of(&index, query, SEARCH_BUDGET));
    }
}
