//! A shared scan: reads the history once for all moves of a group, and distributes its rows to their exports.
//!
//! Each export has an [`ExportBacklog`] of rows that are read but not sent. A slice is read from the lowest cursor
//! among the exports that wait for rows, and every export with free space gets the rows from its own cursor on. So a
//! move that begins later catches up with the others, and from then on they share each slice.
//!
//! - **Far from the end** of the history, a storage task reads the slices, at most [`BYTES_PER_SECOND`] bytes per
//!   second. The scan waits for an export whose backlog is full, or the moves would drift apart. After
//!   [`FULL_BACKLOG_TIMEOUT`] it continues without that export, which is served by a later scan.
//! - **Near the end**, the thread that applies entries reads from memory, so that the last round waits for no other
//!   thread.
//!
//! A slice with a hole is discarded, and read again until the hole is repaired.

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use crate::collections::table::PARTS;
use crate::history::History;
use crate::history::balances::BalanceRow;
use crate::history::outcomes::{OutcomeRow, OutcomeWithId};
use crate::history::posted::{PostedRow, with_sides};
use crate::history::records::{self, Fragment};
use crate::history::row_owners::{RowOrigin, RowOwners};
use crate::history::transitions::TransitionRow;
use crate::moves::ShardRow;
use drachma_protocol::ids::{AccountId, ShardId, TxnId};

use crate::lsm::row_log::{RowScanner, StoredRows};
use crate::lsm::{ScanResult, StorageTask, TaskPriority, catch_holes};
use crate::state::LedgerState;
use crate::users::{Stamp, UserNumber};
use drachma_protocol::message::moves::{HistoryCursor, StreamId};
use drachma_protocol::model::OPERATIONS_LIMIT;
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Span, Time};
use drachma_protocol::wire::codec::Encode;

/// Maximum bytes per second that a group reads from files for its moves. Two rows are exempt for each row written
/// meanwhile, so that the scan catches up under any load.
const BYTES_PER_SECOND: u64 = 64 << 20;
/// Rows per task, with the default number of parts; and the least with fewer parts.
const TASK_ROWS: usize = 16 * 1024;
const SMALLEST_TASK: usize = 64;
/// An export with at most this many rows to go is near the end, if they are in memory.
const NEAR_END_ROWS: u64 = 16 * 1024;
/// Rows that are read near the end in one turn, in addition to twice those that the history has got since the last
/// turn.
const TURN_ROWS: u64 = 1024;
/// The bytes at which a backlog is full, with the default number of parts. It accepts rows again at half of that.
const BACKLOG_BYTES: usize = 256 * 1024;
/// How long the scan waits for a full backlog, in addition to twice the time that sending all backlogs should take.
const FULL_BACKLOG_TIMEOUT: Span = Span::from_millis(2_000);
/// The pause after a slice with a hole.
const HOLE_PAUSE: Span = Span::from_millis(100);

/// The rows that belong to a move.
#[derive(Clone)]
pub(super) enum RowSelection {
    Shard(ShardId),
    /// Sorted. The target ignores rows that were read before their account was skipped.
    Accounts(Arc<[AccountId]>),
}

impl RowSelection {
    /// Whether the move includes the rows that count for `account` in `shard`.
    fn has(&self, account: AccountId, shard: ShardId) -> bool {
        match self {
            RowSelection::Shard(own) => *own == shard,
            RowSelection::Accounts(all) => {
                all.binary_search(&planted!(Bug::NamesStay => account, else account.anchor())).is_ok()
            }
        }
    }
}

/// Encoded rows of one move. The postings and outcomes of a transaction are never split, because a search for its id
/// expects them side by side.
#[derive(Clone, Default)]
pub(super) struct Segment {
    pub(super) rows: Vec<u8>,
    /// The users that the rows name.
    pub(super) users: BTreeSet<UserNumber>,
    /// The position in the history after the segment's last row.
    pub(super) end: HistoryCursor,
}

/// The rows that were read for an export, and are not yet sent.
#[derive(Clone)]
pub struct ExportBacklog {
    stream: StreamId,
    selection: RowSelection,
    /// The position up to which the history has been read for the export.
    read: HistoryCursor,
    /// How far its current round needs the history; `None` before the first.
    goal: Option<HistoryCursor>,
    /// Whether writes wait for that round.
    blocks_writes: bool,
    segments: VecDeque<Segment>,
    bytes: usize,
    /// The size of a full backlog, in bytes.
    max_bytes: usize,
    /// The size of a full segment.
    segment_bytes: usize,
    is_full: bool,
    /// When the scan first found it full.
    full_since: Option<Time>,
    /// Whether its next rows have a hole.
    is_stalled: bool,
}

impl ExportBacklog {
    /// An empty backlog for pieces of `piece_bytes`. `parts` is the number of parts of the ledger's tables.
    pub(super) fn new(stream: StreamId, selection: RowSelection, piece_bytes: usize, parts: usize) -> ExportBacklog {
        ExportBacklog {
            stream,
            selection,
            read: HistoryCursor::default(),
            goal: None,
            blocks_writes: false,
            segments: VecDeque::new(),
            bytes: 0,
            max_bytes: BACKLOG_BYTES * parts / PARTS,
            segment_bytes: piece_bytes / 8,
            is_full: false,
            full_since: None,
            is_stalled: false,
        }
    }

    /// Begins a round that needs the rows from `from` up to `goal`.
    pub(super) fn begin_round(&mut self, from: HistoryCursor, goal: HistoryCursor, blocks_writes: bool) {
        self.read = self.read.latest(from);
        self.goal = Some(goal);
        self.blocks_writes = blocks_writes;
    }

    /// Selects the accounts of its move, which its stream does not name.
    pub(super) fn select(&mut self, accounts: impl Iterator<Item = AccountId>) {
        self.selection = RowSelection::Accounts(accounts.collect());
    }

    pub(super) fn pop(&mut self) -> Option<Segment> {
        let segment = self.segments.pop_front()?;
        self.bytes -= segment.rows.len();
        if self.bytes <= self.max_bytes / 2 {
            self.is_full = false;
            self.full_since = None;
        }
        Some(segment)
    }

    fn has_space(&self) -> bool {
        self.goal.is_some() && !self.is_full
    }

    fn lacks_rows(&self) -> bool {
        self.has_space() && self.goal.is_some_and(|goal| self.read.rows_until(goal) > 0)
    }

    fn is_urgent(&self) -> bool {
        self.lacks_rows() && self.blocks_writes
    }

    /// Whether the thread that applies entries reads its rows.
    pub fn is_near_end(&self, LedgerState { history, .. }: &LedgerState) -> bool {
        let [posted, outcomes, balances, transitions, _] = history.stored().map(StoredRows::first_in_memory);
        self.read.rows_until(HistoryCursor { posted, outcomes, balances, transitions }) == 0
            && self.read.rows_until(history.end()) <= NEAR_END_ROWS
            && !self.is_stalled
    }

    fn share(&self) -> SliceShare {
        let stream = self.stream;
        let selection = self.selection.clone();
        let from = self.read;
        let segment_bytes = self.segment_bytes;
        SliceShare { stream, selection, from, segment_bytes, open: Segment::default(), segments: Vec::new() }
    }

    /// Adds its share of a slice, if there is one that continues its rows.
    fn take(&mut self, shares: &[SliceShare]) {
        let Some(share) = shares.iter().find(|share| (share.stream, share.from) == (self.stream, self.read)) else {
            return;
        };
        self.is_stalled = false;
        for segment in &share.segments {
            self.read = segment.end;
            let is_empty = planted!(Bug::PassSkipsSlowExport => self.is_full, else false) || segment.rows.is_empty();
            match self.segments.back_mut() {
                Some(last) if is_empty => last.end = segment.end,
                _ => {
                    self.bytes += segment.rows.len();
                    self.segments.push_back(segment.clone());
                }
            }
        }
        self.is_full |= self.bytes >= self.max_bytes;
    }

    /// Reads about `rows` rows for this backlog alone, on this thread, if it lacks any.
    pub(super) fn read_alone(&mut self, history: &History, rows: u64) {
        if self.lacks_rows() {
            let slice = scan_slice(history.stored(), history.row_owners(), vec![self.share()], rows);
            self.take(&slice.shares);
        }
    }
}

/// Shows how far the history is read.
impl fmt::Debug for ExportBacklog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Backlog").field("read", &self.read).field("bytes", &self.bytes).finish()
    }
}

/// One export's rows from a slice.
#[derive(Clone)]
struct SliceShare {
    stream: StreamId,
    selection: RowSelection,
    /// The export already has the rows before this cursor.
    from: HistoryCursor,
    segment_bytes: usize,
    open: Segment,
    segments: Vec<Segment>,
}

impl SliceShare {
    fn add(&mut self, row: &ShardRow) {
        row.encode(&mut self.open.rows);
        if let ShardRow::Posted(PostedRow { by, .. })
        | ShardRow::Outcome((_, OutcomeRow { by, .. }, _))
        | ShardRow::Transition(TransitionRow { stamp: Stamp { by, .. }, .. }) = row
        {
            self.open.users.insert(*by);
        }
    }

    fn end_segment(&mut self, at: HistoryCursor) {
        self.segments.push(Segment { end: self.from.latest(at), ..std::mem::take(&mut self.open) });
    }
}

/// A slice of the history, divided among the exports.
struct ScannedSlice {
    shares: Vec<SliceShare>,
    /// The rows that were read, and their bytes in files.
    rows: u64,
    bytes: u64,
}

/// Reads about `rows` postings, outcomes and fragments of records, and as many balances and transitions, from the
/// lowest cursor of the shares on.
fn scan_slice(logs: [&StoredRows; 5], row_owners: &RowOwners, shares: Vec<SliceShare>, rows: u64) -> ScannedSlice {
    let start = shares.iter().map(|share| share.from).reduce(HistoryCursor::earliest).unwrap_or_default();
    let [posted, outcomes, balances, transitions, records] = logs;
    let posted = RowScanner::new(posted);
    let outcomes = RowScanner::new(outcomes);
    let balances = RowScanner::new(balances);
    let transitions = RowScanner::new(transitions);
    let records = RowScanner::new(records);
    let mut scanner =
        SliceScanner { posted, outcomes, balances, transitions, records, fragments: 0, row_owners, shares, at: start };

    while start.rows_until(scanner.at) + scanner.fragments < rows && (scanner.next_outcome() || scanner.next_postings())
    {
        scanner.end_full_segments();
    }
    while scanner.at.balances - start.balances < rows && scanner.next_balances() {
        scanner.end_full_segments();
    }
    while scanner.at.transitions - start.transitions < rows && scanner.next_transition() {
        scanner.end_full_segments();
    }

    let SliceScanner { posted, outcomes, balances, transitions, records, fragments, mut shares, at, .. } = scanner;
    for share in &mut shares {
        share.end_segment(at);
    }
    let bytes = posted.bytes + outcomes.bytes + balances.bytes + transitions.bytes + records.bytes;
    ScannedSlice { shares, rows: start.rows_until(at) + fragments, bytes }
}

struct SliceScanner<'a> {
    posted: RowScanner<'a, PostedRow>,
    outcomes: RowScanner<'a, OutcomeWithId>,
    balances: RowScanner<'a, BalanceRow>,
    transitions: RowScanner<'a, TransitionRow>,
    records: RowScanner<'a, Fragment>,
    /// The number of rows read from `records`.
    fragments: u64,
    row_owners: &'a RowOwners,
    shares: Vec<SliceShare>,
    at: HistoryCursor,
}

impl SliceScanner<'_> {
    fn end_full_segments(&mut self) {
        let full = self.shares.iter_mut().filter(|share| share.open.rows.len() >= share.segment_bytes);
        for share in full {
            share.end_segment(self.at);
        }
    }

    /// Adds a row of one account to the shares that lack it. `from` selects its log in a cursor.
    fn distribute(&mut self, account: AccountId, origin: RowOrigin, from: fn(HistoryCursor) -> u64, row: &ShardRow) {
        let Some(shard) = self.row_owners.shard_of(account, origin) else { return };
        let lacks =
            |share: &&mut SliceShare| from(share.from) <= origin.position && share.selection.has(account, shard);
        for share in self.shares.iter_mut().filter(lacks) {
            share.add(row);
        }
    }

    /// Distributes the next outcome, if it was recorded before the next posted transfer. Returns whether there was one.
    fn next_outcome(&mut self) -> bool {
        let position = self.at.outcomes;
        if position >= self.outcomes.len() {
            return false;
        }
        let found = self.outcomes.at(position);
        if found.as_ref().is_some_and(|(_, row)| row.posted.min(self.posted.len()) > self.at.posted) {
            return false;
        }
        self.at.outcomes += 1;
        // A pinned row stays here. The owner of the id has a row of its own.
        if let Some((txn, row)) = found.filter(|(_, row)| planted!(Bug::OutcomesStay => false, else !row.is_pinned)) {
            let record = planted!(Bug::RecordStays => None, else self.record(txn.first, position, &row));
            self.distribute(
                txn.first,
                row.origin(position),
                |from| from.outcomes,
                &ShardRow::Outcome((txn, row, record)),
            );
        }
        true
    }

    /// The record of an outcome under an account, if that is a home of names that moves.
    fn record(&mut self, account: AccountId, position: u64, row: &OutcomeRow) -> Option<Bytes> {
        let shard = account.is_name_home().then(|| self.row_owners.shard_of(account, row.origin(position)))??;
        self.shares.iter().find(|share| share.selection.has(account, shard))?;
        let len = self.records.len();
        let fragment = |at| {
            self.fragments += 1;
            self.records.at(at)
        };
        records::reassemble(position, row, len, fragment).map(Bytes::from)
    }

    /// Distributes the next posted transfer, the others of its transaction, and their outcomes. Returns whether there
    /// was one.
    fn next_postings(&mut self) -> bool {
        if self.at.posted >= self.posted.len() {
            return false;
        }
        let transaction = self.next_posting().and_then(|row| row.posted.transaction);
        let mut gaps = 0;
        while transaction.is_some() && self.at.posted < self.posted.len() && gaps < OPERATIONS_LIMIT {
            match self.posted.at(self.at.posted) {
                Some(next) if next.posted.transaction != transaction => break,
                next => gaps += usize::from(next.is_none()),
            }
            self.next_posting();
        }

        // A second record might not fit a piece. But after a restore, a transaction's outcomes are sorted by id, so some
        // of its own may follow its record.
        let fragments = self.fragments;
        for _ in 0..=OPERATIONS_LIMIT {
            if !self.next_outcome() || (self.fragments > fragments && !self.may_continue(transaction)) {
                break;
            }
        }
        true
    }

    /// Whether the next outcome is that of an operation of this transaction, or has been removed and may have been.
    fn may_continue(&mut self, transaction: Option<TxnId>) -> bool {
        transaction.is_some()
            && self.at.outcomes < self.outcomes.len()
            && self.outcomes.at(self.at.outcomes).is_none_or(|(_, row)| row.within == transaction)
    }

    fn next_posting(&mut self) -> Option<PostedRow> {
        let position = self.at.posted;
        self.at.posted += 1;
        let row = self.posted.at(position)?;
        let debit = row.posted.transfer.debit;
        let credit = row.posted.transfer.credit;
        let shards = [debit, credit].map(|account| self.row_owners.shard_of(account, row.origin(position)));
        for share in self.shares.iter_mut().filter(|share| share.from.posted <= position) {
            let has = |account| {
                shards[usize::from(account != debit)].is_some_and(|shard| share.selection.has(account, shard))
            };
            if let Some(posted) = with_sides(row.posted, has) {
                share.add(&ShardRow::Posted(PostedRow { posted, ..row }));
            }
        }
        Some(row)
    }

    fn next_balances(&mut self) -> bool {
        let position = self.at.balances;
        if position >= self.balances.len() {
            return false;
        }
        self.at.balances += 1;
        if let Some(row) = self.balances.at(position) {
            self.distribute(row.after.account, row.origin(position), |from| from.balances, &ShardRow::Balances(row));
        }
        true
    }

    fn next_transition(&mut self) -> bool {
        let position = self.at.transitions;
        if position >= self.transitions.len() {
            return false;
        }
        self.at.transitions += 1;
        let Some(row) = self.transitions.at(position) else { return true };
        let accounts = row.transition.accounts();
        let shards = accounts.map(|account| self.row_owners.shard_of(account, row.origin(position)));
        for share in self.shares.iter_mut().filter(|share| share.from.transitions <= position) {
            let has = |account| {
                shards[usize::from(account != accounts[0])].is_some_and(|shard| share.selection.has(account, shard))
            };
            planted!(Bug::HoldsStay => if share.stream.id.is_account_move() { continue }, else {});
            if let Some(transition) = row.transition.restricted_to(has) {
                share.add(&ShardRow::Transition(TransitionRow { transition, stamp: row.stamp, period: row.period }));
            }
        }
        true
    }
}

/// The shares of the next slice, and where it begins; `None` if no export waits for rows. Exports of frozen data come
/// first, because writes wait for them.
fn next_shares(backlogs: &[&mut ExportBacklog]) -> Option<(Vec<SliceShare>, u64)> {
    let lacking = backlogs.iter().filter(|backlog| backlog.lacks_rows());
    let (_, front) = lacking.map(|backlog| (!backlog.is_urgent(), backlog.read.rows())).min()?;
    let has_space = |backlog: &ExportBacklog| {
        planted!(
            Bug::PassSkipsSlowExport => backlog.goal.is_some(),
            else backlog.has_space()
        )
    };
    let takers = backlogs.iter().filter(|backlog| has_space(backlog) && backlog.read.rows() >= front);
    Some((takers.map(|backlog| backlog.share()).collect(), front))
}

/// The shared scan of a group's leader.
#[derive(Clone, Default)]
pub struct SharedScan {
    /// The task in progress, and when it was started.
    running: Option<(ScanResult<ScannedSlice>, Time)>,
    /// The earliest time for the next task.
    next: Time,
    /// The rows that the history has got since the last task ended.
    grown: u64,
    rows_read: u64,
}

impl SharedScan {
    /// The rows that this replica has read for moves since it started.
    pub fn rows_read(&self) -> u64 {
        self.rows_read
    }

    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Distributes the slice of a finished task, and reads one near the end. The history has `grown` by this many rows
    /// since the last call.
    pub fn distribute<'a>(
        &mut self,
        state: &LedgerState,
        backlogs: impl Iterator<Item = &'a mut ExportBacklog>,
        grown: u64,
    ) {
        self.grown += grown;
        let history = &state.history;
        let mut backlogs = backlogs.collect::<Vec<_>>();
        if let Some((result, started)) = self.running.take_if(|(result, _)| result.get().is_some()) {
            let Some(Ok(slice)) = result.get() else {
                self.next = started + HOLE_PAUSE;
                return;
            };
            for backlog in &mut backlogs {
                backlog.take(&slice.shares);
            }
            let free = 2 * std::mem::take(&mut self.grown);
            let bytes = slice.bytes * slice.rows.saturating_sub(free) / slice.rows.max(1);
            self.next = started + Span(bytes * 1_000_000 / BYTES_PER_SECOND);
            self.rows_read += slice.rows;
        }

        backlogs.retain(|backlog| backlog.is_near_end(state));
        let Some((shares, _)) = next_shares(&backlogs) else { return };
        // The records of these rows may be in files.
        let Ok(slice) =
            catch_holes(|| scan_slice(history.stored(), history.row_owners(), shares, TURN_ROWS + 2 * grown))
        else {
            for backlog in &mut backlogs {
                backlog.is_stalled = true;
            }
            return;
        };
        for backlog in &mut backlogs {
            backlog.take(&slice.shares);
        }
        self.rows_read += slice.rows;
    }

    /// The task of reading the next slice far from the end, if one is wanted. The error is the time to ask again.
    /// `parts` is the number of parts of the ledger's tables.
    pub fn next_task<'a>(
        &mut self,
        state: &LedgerState,
        backlogs: impl Iterator<Item = &'a mut ExportBacklog>,
        parts: usize,
        now: Time,
    ) -> Result<Option<StorageTask>, Time> {
        let history = &state.history;
        let rows = (TASK_ROWS * parts / PARTS).max(SMALLEST_TASK) as u64;
        let mut backlogs: Vec<_> = backlogs.filter(|backlog| !backlog.is_near_end(state)).collect();
        for backlog in backlogs.iter_mut().filter(|backlog| backlog.is_full) {
            backlog.full_since.get_or_insert(now);
        }
        let next = if self.running.is_none() { next_shares(&backlogs) } else { None };
        let Some((shares, front)) = next else { return Ok(None) };

        // Wait for full backlogs just behind the front, unless writes are waiting for an export.
        let mut at = self.next;
        if planted!(Bug::PassSkipsSlowExport => false, else !backlogs.iter().any(|backlog| backlog.is_urgent())) {
            let rate = state.moves.undecided().map(|departure| departure.to.bytes_per_second).max().unwrap_or(0);
            let bytes = backlogs.iter().map(|backlog| backlog.bytes as u64).sum::<u64>();
            let timeout = Span(FULL_BACKLOG_TIMEOUT.0 + 2 * bytes * 1_000_000 / rate.max(1));
            let beside = backlogs
                .iter()
                .filter(|backlog| (front.saturating_sub(2 * rows)..=front).contains(&backlog.read.rows()));
            at = beside.filter_map(|backlog| backlog.full_since).map(|since| since + timeout).fold(at, Time::max);
        }
        if now < at {
            return Err(at);
        }

        let logs = history.stored().map(StoredRows::clone);
        let row_owners = history.row_owners().clone();
        let (task, result) = StorageTask::scan(TaskPriority::Scan, move || {
            scan_slice(logs.each_ref(), &row_owners, shares.clone(), rows)
        });
        self.running = Some((result, now));
        Ok(Some(task))
    }
}

/// Shows whether a task is running.
impl fmt::Debug for SharedScan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pass").field("is_running", &self.running.is_some()).finish_non_exhaustive()
    }
}
