//! Finds the candidates of a list of transactions, from the newest timestamp down.
//!
//! Positions say little about timestamps, because a move appends old records after new ones. So the search goes through
//! *windows* of timestamps, each of which covers the next few runs of rows. Within a window it goes by position, which
//! is the same on all replicas. Records are found by the index of their log.

use std::ops::{Range, RangeInclusive};

use drachma_protocol::ids::TxnId;
use drachma_protocol::message::changes::{ListedRecord, PAGE_BYTES, RecordsPage, RecordsRequest};
use drachma_protocol::message::client::RefusalReason;
use drachma_protocol::model::{Grant, Outcome, Permission, Record, RecordFilter, Tag};
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Date, Timestamp};
use drachma_protocol::wire::codec::{from_slice, to_vec, wire_struct};

use super::cursor::encode_cursor;
use crate::history::History;
use crate::history::attribute::Attribute;
use crate::history::outcomes::OutcomeWithId;
use crate::history::records::{self, Fragment, FragmentTags};
use crate::lsm::attribute_index::{AttributeIndex, within_budget};
use crate::lsm::dates::DateBounds;
use crate::lsm::effort;
use crate::lsm::row_log::RowScanner;

/// Work is counted in *steps*: the time to pass over a row. A row of the change stream takes this many.
const STEPS_PER_ROW: usize = 4;
/// Decoding and checking a record takes this many, and more if it is large.
const STEPS_PER_RECORD: usize = 10;
/// Bytes that are read from a file, or decoded, in one step.
const BYTES_PER_STEP: usize = 256;
/// Entries of an index, or dates of runs, that are compared in one step.
const ENTRIES_PER_STEP: usize = 16;
/// Up to this many rows of a run are read without looking up further tags.
const FEW_ROWS: usize = 8;
/// The runs that the first window adds to those that it cannot avoid.
const FIRST_RUNS: u32 = 2;

/// The content of a reader's position: a window, and how much of it is left.
#[derive(Clone, Copy)]
struct Window {
    since: Timestamp,
    until: Timestamp,
    /// The number of runs for which it was chosen.
    runs: u32,
    /// The rows of the log of records that are left are those before this position.
    tagged: u64,
}
wire_struct!(Window { since, until, runs, tagged });

/// The remaining budget of a page.
struct SearchBudget {
    steps: usize,
    bytes: usize,
    rows: usize,
}

impl SearchBudget {
    fn is_spent(&self) -> bool {
        self.steps == 0 || self.bytes == 0 || self.rows == 0
    }

    fn spend(&mut self, steps: usize) {
        effort::spend(steps * effort::ROW / STEPS_PER_ROW);
        self.steps = self.steps.saturating_sub(steps);
    }

    /// The positions in a run that may have an attribute, in ascending order.
    fn look_up(&mut self, index: &AttributeIndex, first: u64, of: Attribute, ledgers: Option<&[u32]>) -> Vec<u64> {
        // The last step of a page may be a lookup, whose result must count.
        self.steps = self.steps.saturating_add(1);
        let found = within_budget(&mut self.steps, || index.positions_with(first, &of, ledgers)).unwrap_or_default();
        self.spend(1 + ledgers.map_or(1, <[u32]>::len) + found.len() / ENTRIES_PER_STEP);
        found
    }
}

/// The work for one page.
struct Search<'a> {
    history: &'a History,
    filter: &'a RecordFilter,
    by: &'a Grant,
    /// The ledgers under which the user's records are indexed; `None` for all. Searching only these keeps the progress
    /// of a search from revealing other ledgers' records.
    ledgers: Option<Vec<u32>>,
    /// The filter's tags, and that of rejections if it wants only those.
    tags: Vec<Tag>,
    dates: RangeInclusive<Date>,
    fragments: RowScanner<'a, Fragment>,
    outcomes: RowScanner<'a, OutcomeWithId>,
    budget: SearchBudget,
    found: Vec<ListedRecord>,
}

/// Answers after the work of about `rows` rows of the change stream.
pub(super) fn page(
    history: &History,
    request: &RecordsRequest,
    by: &Grant,
    rows: usize,
) -> Result<RecordsPage, RefusalReason> {
    let RecordsRequest { since, until, ref filter, limit, ref position, .. } = *request;
    let position = position.as_ref().map(|encoded| from_slice::<Window>(encoded.as_bytes()));
    let position = position.transpose().map_err(|_| RefusalReason::Malformed)?;
    if filter.tags.len() > RecordFilter::TAGS_LIMIT {
        return Err(RefusalReason::Malformed);
    }

    let steps = rows.saturating_mul(STEPS_PER_ROW);
    let budget = SearchBudget { steps, bytes: PAGE_BYTES, rows: (limit as usize).max(1) };
    let mut search = Search::new(history, filter, by, budget);
    let mut window = position.unwrap_or_else(|| search.window(until, FIRST_RUNS).0);
    window.until = window.until.min(until);
    window.tagged = window.tagged.min(history.records().len());

    let mut is_begun_here = position.is_none();
    while window.until > since && !search.budget.is_spent() {
        let wanted = window.since.max(since)..window.until;
        search.search_window(&wanted, &mut window.tagged);
        if window.tagged == 0 {
            // A reader that stops loses the work on its last window, so none should take much more than a page.
            let runs = if is_begun_here { window.runs.saturating_mul(2) } else { (window.runs / 2).max(1) };
            let (next, work) = search.window(wanted.start.min(window.until), runs);
            window = next;
            is_begun_here = true;
            search.budget.spend((1 + work / ENTRIES_PER_STEP).min(steps.div_ceil(4)));
        }
    }

    let position = (window.until > since).then(|| encode_cursor(&window));
    Ok(RecordsPage { rows: search.found, searched: window.until.max(since).min(until), position })
}

impl<'a> Search<'a> {
    fn new(history: &'a History, filter: &'a RecordFilter, by: &'a Grant, budget: SearchBudget) -> Search<'a> {
        let own = if by.has_in_all_ledgers(Permission::Read) { None } else { by.ledgers() };
        // Records without a ledger are indexed under 0. A user with limited ledgers gets them only through a name
        // prefix, or it could search those of all users.
        let ledgers = own.map(|own| own.iter().copied().chain((!by.sees_all_names()).then_some(0)).collect());
        let rejected = (filter.is_committed == Some(false)).then_some(Tag::REJECTED);
        Search {
            history,
            filter,
            by,
            ledgers,
            tags: filter.tags.iter().copied().chain(rejected).collect(),
            dates: filter.since.unwrap_or_default()..=filter.until.unwrap_or(Date(u64::MAX)),
            fragments: RowScanner::new(history.records().stored()),
            outcomes: RowScanner::new(history.outcomes().stored()),
            budget,
            found: Vec::new(),
        }
    }

    /// The window that ends at a timestamp, and the number of dates examined. It is never empty, unless it ends at 0.
    fn window(&self, until: Timestamp, runs: u32) -> (Window, usize) {
        let records = self.history.records();
        let is_wanted = |bounds: &DateBounds| bounds.has_dates(&self.dates, self.filter.dated);
        let (since, work) = records.index().dates().window_start(until, runs, is_wanted);
        (Window { since, until, runs, tagged: records.len() }, work)
    }

    /// Searches the log of records backwards from the position `end`, and lowers `end` to where the search has stopped.
    fn search_window(&mut self, wanted: &Range<Timestamp>, end: &mut u64) {
        let dates = self.history.records().index().dates();
        let mut skips = 0usize;
        while *end > 0 && !self.budget.is_spent() {
            let is_wanted = |runs: &DateBounds| {
                let may_have = runs.has_dates(&self.dates, self.filter.dated) && runs.has_timestamps(wanted);
                planted!(Bug::ListByPosition => true, else may_have)
            };
            let mut left = 0..*end;
            if dates.skip(&mut left, true, is_wanted) {
                *end = left.end;
                skips += 1;
                if skips.is_multiple_of(ENTRIES_PER_STEP) {
                    self.budget.spend(1);
                }
                continue;
            }
            let first = dates.run_at(*end - 1).start;
            let mut candidates = self.candidates(first);
            candidates.truncate(candidates.partition_point(|position| *position < *end));
            for position in candidates.into_iter().rev() {
                let before = self.bytes_read();
                let fragment = self.fragments.once(position);
                self.budget.spend(1 + (self.bytes_read() - before) / BYTES_PER_STEP);
                if let Some((outcome, FragmentTags { at, effective_at, .. })) =
                    fragment.and_then(Fragment::into_tagging)
                {
                    if planted!(Bug::ListByPosition => at.timestamp < wanted.start, else false) {
                        *end = 0;
                        return;
                    }
                    if wanted.contains(&at.timestamp) && self.filter.has_dates(at.date, effective_at) {
                        self.examine(outcome);
                    }
                }
                if self.budget.is_spent() {
                    *end = position;
                    return;
                }
            }
            *end = first;
        }
    }

    /// The rows of a run that may belong to a wanted record, in ascending order.
    fn candidates(&mut self, first: u64) -> Vec<u64> {
        let index = self.history.records().index();
        let ledgers = self.ledgers.as_deref();
        let budget = &mut self.budget;
        let mut rows = match (self.tags.first(), self.filter.ledger) {
            (Some(tag), _) => budget.look_up(index, first, Attribute::Tag(*tag), ledgers),
            (None, None) => budget.look_up(index, first, Attribute::Record, ledgers),
            (None, Some(ledger)) if !self.by.has_in_ledger(Permission::Read, ledger) => Vec::new(),
            (None, Some(ledger)) => {
                let mut rows = budget.look_up(index, first, Attribute::Record, Some(&[ledger][..]));
                rows.extend(budget.look_up(index, first, Attribute::Tag(Tag::of_ledger(ledger)), ledgers));
                rows.sort_unstable();
                rows
            }
        };
        for tag in self.tags.iter().skip(1) {
            if rows.len() > FEW_ROWS {
                // A record with many tags may have the others in another row, even in another run.
                let others =
                    [Attribute::Tag(*tag), Attribute::Spread].map(|of| budget.look_up(index, first, of, ledgers));
                rows.retain(|row| others.iter().any(|others| others.binary_search(row).is_ok()));
            }
        }
        rows
    }

    fn bytes_read(&self) -> usize {
        (self.fragments.bytes + self.outcomes.bytes) as usize
    }

    /// Adds the record of the outcome at a position, if it is wanted. It is charged first, so that the cost does not
    /// reveal whether a hidden record matches.
    fn examine(&mut self, position: u64) {
        let before = self.bytes_read();
        let found = self.record(position);
        let bytes = self.bytes_read() - before + found.as_ref().map_or(0, |(_, _, record)| record.len());
        let steps = STEPS_PER_RECORD + bytes / BYTES_PER_STEP;
        self.budget.spend(steps);
        let Some((timestamp, txn, record)) = found else { return };
        let Ok(decoded) = from_slice::<Record>(&record) else { return };
        if decoded.is_listed_for(self.by) && self.filter.selects(&decoded) {
            let record = if self.by.sees_digests() { record } else { to_vec(&decoded.without_digest()) };
            self.budget.rows -= 1;
            self.budget.bytes = self.budget.bytes.saturating_sub(size_of::<ListedRecord>() + record.len());
            self.found.push(ListedRecord { timestamp, txn, record: record.into() });
        }
    }

    /// The encoded record of the outcome at a position, if it counts in this group.
    fn record(&mut self, position: u64) -> Option<(Timestamp, TxnId, Vec<u8>)> {
        let (txn, row) = (position < self.outcomes.len()).then(|| self.outcomes.once(position)).flatten()?;
        self.history.row_owners().shard_of(txn.first, row.origin(position)).filter(|_| !row.is_pinned)?;
        if self.filter.is_committed.is_some_and(|wanted| wanted != (row.outcome == Outcome::Committed)) {
            return None;
        }
        let len = self.fragments.len();
        let fragment = |at| self.fragments.once(at);
        Some((row.at.timestamp, txn, records::reassemble(position, &row, len, fragment)?))
    }
}
