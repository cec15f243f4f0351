//! Answers the [calls of the change stream](drachma_protocol::message::changes) from the applied state.
//!
//! The logs of the history are only roughly in the order of timestamps: decisions arrive late, and a move appends old
//! rows. So a page examines all runs of rows whose timestamps overlap the window. It begins at the reader's *bookmark*,
//! before which every row is below `since`, whether it counts or not. That stays true whatever moves later, so a reader
//! at the end only examines new rows.
//!
//! A row *counts* if this group still owns it, so not if a move has left it behind.

use std::ops::Range;

use drachma_protocol::format::STREAM;
use drachma_protocol::ids::{Epoch, ShardId, TxnId};
use drachma_protocol::message::changes::{
    ChangesAnswer, ChangesCall, KeysRequest, PAGE_BYTES, ReplicaWatermark, RowsPage, RowsRequest, ShardKeys,
    StreamOrigin, ownership_checksum,
};
use drachma_protocol::message::client::RefusalReason;
use drachma_protocol::message::moves::HistoryCursor;
use drachma_protocol::model::{
    Change, ChangeContent, ChangeFilter, Grant, Key, KeyParts, OPENING, Outcome, Permission, PostedTransfer, Posting,
    PostingKind, Transition,
};
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Moment, Timestamp};
use drachma_protocol::wire::codec::{Decode, Encode, from_slice, wire_struct};

use crate::access::AccessCheck;
use crate::history::outcomes::OutcomeRow;
use crate::history::posted::PostedRow;
use crate::history::records;
use crate::history::transitions::TransitionRow;
use crate::lsm::attribute_index::Indexed;
use crate::lsm::effort;
use crate::lsm::row_log::{RowLog, RowScanner};
use crate::query::cursor::encode_cursor;
use crate::shards::key_changes::{self, KeyChange};
use crate::shards::keys;
use crate::state::LedgerState;
use crate::users::UserNumber;
use crate::{Genesis, Ledger};

/// Runs of rows that can be skipped in the time of one examined row.
const RUNS_PER_ROW: usize = 16;

/// A scan of the history's logs for the rows in a range of timestamps.
#[derive(Clone)]
pub(super) struct ChangeScan {
    /// The timestamps of the rows that are wanted.
    pub(super) wanted: Range<Timestamp>,
    /// Every row before this position has a timestamp below `wanted`.
    pub(super) bookmark: HistoryCursor,
    pub(super) next: HistoryCursor,
    pub(super) end: HistoryCursor,
}

/// The work that a page may still do, and how far its work has got.
pub(super) struct ScanBudget {
    steps: usize,
    bytes: usize,
    /// The greatest timestamp of all examined rows.
    newest_examined: Timestamp,
    /// The greatest timestamp of the examined rows that are in the stream.
    newest_in_stream: Timestamp,
}

impl ScanBudget {
    /// Enough to examine this many rows.
    pub(super) fn for_rows(rows: usize) -> ScanBudget {
        ScanBudget {
            steps: rows.saturating_mul(RUNS_PER_ROW),
            bytes: PAGE_BYTES,
            newest_examined: Timestamp(0),
            newest_in_stream: Timestamp(0),
        }
    }

    fn is_spent(&self) -> bool {
        self.steps == 0 || self.bytes == 0
    }

    fn spend(&mut self, steps: usize, bytes: usize) {
        effort::spend(steps * effort::ROW / RUNS_PER_ROW + bytes);
        self.steps = self.steps.saturating_sub(steps);
        self.bytes = self.bytes.saturating_sub(bytes);
    }
}

fn change(state: &LedgerState, (at, txn, by): (Moment, TxnId, UserNumber), what: ChangeContent) -> Change {
    Change { at, txn, by: state.users.name(by).cloned(), what }
}

/// A change of a key as a row of the stream.
pub(crate) fn change_of_key(state: &LedgerState, KeyChange { stamp, key, entry }: &KeyChange) -> Change {
    let row = change(state, (stamp.moment(), stamp.txn, stamp.by), ChangeContent::Key((key.clone(), entry.clone())));
    // An expiry is only kept under the key's last writer. No user has asked for it.
    if row.is_key_expiry() { Change { by: None, ..row } } else { row }
}

/// A posting as a row of the stream, with the sides of `posted`.
pub(crate) fn change_of_posting(state: &LedgerState, row: &PostedRow, posted: PostedTransfer) -> Change {
    let alone = if row.is_outcome { PostingKind::Alone } else { PostingKind::Recorded };
    let kind = if posted.transaction.is_some() { PostingKind::Within } else { alone };
    let stamp = (row.moment(), posted.transaction.unwrap_or(TxnId::from(&posted.transfer)), row.by);
    change(state, stamp, ChangeContent::Posted(Posting { transfer: posted.transfer, sides: posted.sides, kind }))
}

/// A transition as a row of the stream.
pub(crate) fn change_of_transition(state: &LedgerState, row: &TransitionRow, transition: Transition) -> Change {
    change(state, (row.stamp.moment(), row.stamp.txn, row.stamp.by), ChangeContent::Transition(Box::new(transition)))
}

/// The outcome at a position as a row of the stream.
pub(crate) fn change_of_outcome(state: &LedgerState, position: u64, id: TxnId, row: &OutcomeRow) -> Change {
    let record = id.first.is_name_home().then(|| records::read_encoded(&state.history, position, row)).flatten();
    let what = ChangeContent::Outcome(Box::new(row.to_change(id, record.map(Into::into))));
    change(state, (row.at, row.within.unwrap_or(id), row.by), what)
}

impl ChangeScan {
    /// Appends the next wanted rows that count for this group. Returns whether it has reached the end.
    pub(super) fn step(&mut self, state: &LedgerState, budget: &mut ScanBudget, rows: &mut Vec<Change>) -> bool {
        let ChangeScan { wanted, bookmark, next, end } = self;
        let history = &state.history;
        let row_owners = history.row_owners();
        let at = (&mut bookmark.posted, &mut next.posted, end.posted);
        scan_log(history.posted(), at, wanted, budget, rows, |position, row| {
            Some(change_of_posting(state, &row, row.counted(position, row_owners)?))
        });
        let at = (&mut bookmark.transitions, &mut next.transitions, end.transitions);
        scan_log(history.transitions(), at, wanted, budget, rows, |position, row| {
            Some(change_of_transition(state, &row, row.counted(position, row_owners)?))
        });
        let at = (&mut bookmark.outcomes, &mut next.outcomes, end.outcomes);
        scan_log(history.outcomes(), at, wanted, budget, rows, |position, (id, row)| {
            // A pinned row is only a participant's copy. The id's own group reports the outcome.
            let shard = row_owners.shard_of(id.first, row.origin(position));
            planted!(Bug::DepartedRowsRead => Some(ShardId(0)), else shard).filter(|_| !row.is_pinned)?;
            Some(change_of_outcome(state, position, id, &row))
        });
        next.posted >= end.posted && next.transitions >= end.transitions && next.outcomes >= end.outcomes
    }
}

/// Scans one log from `next` to `end`, as far as the budget allows. The bookmark follows for as long as all rows are
/// below `wanted`.
fn scan_log<T: Clone + Decode + Encode + Indexed>(
    log: &RowLog<T>,
    (bookmark, next, end): (&mut u64, &mut u64, u64),
    wanted: &Range<Timestamp>,
    budget: &mut ScanBudget,
    rows: &mut Vec<Change>,
    convert: impl Fn(u64, T) -> Option<Change>,
) {
    let mut scan = RowScanner::<T>::new(log.stored());
    let dates = log.index().dates();
    let not_passed = wanted.start..Timestamp(u64::MAX);
    while *next < end && !budget.is_spent() {
        budget.spend(1, 0);
        let mut left = *next..end;
        if *bookmark == *next && dates.skip(&mut left, false, |runs| runs.has_timestamps(&not_passed)) {
            *bookmark = left.start;
            *next = left.start;
            continue;
        }
        if dates.skip(&mut left, false, |runs| runs.has_timestamps(wanted)) {
            *next = left.start;
            continue;
        }

        let run_end = dates.run_at(*next).end.min(end);
        while *next < run_end && !budget.is_spent() {
            let row = scan.once(*next);
            let timestamp = row.as_ref().and_then(Indexed::timestamp);
            let is_passed = planted!(Bug::BookmarkSkips => true, else timestamp < Some(wanted.start));
            *bookmark += u64::from(*bookmark == *next && is_passed);
            let timestamp = timestamp.filter(|timestamp| wanted.contains(timestamp));
            let found = row.filter(|_| timestamp.is_some()).and_then(|row| convert(*next, row));
            let timestamp = timestamp.unwrap_or_default();
            budget.newest_examined = budget.newest_examined.max(timestamp);
            if found.is_some() {
                budget.newest_in_stream = budget.newest_in_stream.max(timestamp);
            }
            budget.spend(RUNS_PER_ROW, found.as_ref().map_or(0, Change::bytes));
            rows.extend(found);
            *next += 1;
        }
    }
}

/// The content of a reader's position.
#[derive(Default)]
struct Position {
    bookmark: HistoryCursor,
    /// Within a window: the next rows of the logs, and the next change of a key by shard and number.
    next: Option<(HistoryCursor, ShardId, u64)>,
    /// The number of the user in whose queue that change is.
    queue: u32,
}
wire_struct!(Position { bookmark, next; queue });

impl Ledger {
    /// Answers a reader of the change stream, after examining about `rows` rows at most.
    ///
    /// # Errors
    /// See [`ChangesCall`].
    ///
    /// # Panics
    /// If an entry is partly applied.
    pub fn changes(
        &self,
        call: &ChangesCall,
        by: &Grant,
        genesis: &Genesis,
        rows: usize,
    ) -> Result<ChangesAnswer, RefusalReason> {
        assert!(!self.is_busy(), "a watermark is only valid between two entries");
        let map = self.state.shards.map();
        let timeline = self.timeline();
        Ok(match call {
            ChangesCall::Origin(_) => {
                let is_visible = by.has_in_ledger(Permission::Read, OPENING.0);
                let (accounts, initial_balance) =
                    if is_visible { (genesis.accounts, genesis.initial_balance) } else { (0, 0) };
                let layout = map.layout.clone();
                let ancestors = genesis.ancestors.clone();
                ChangesAnswer::Origin(StreamOrigin { layout, accounts, initial_balance, ancestors })
            }
            ChangesCall::Watermark(_) => ChangesAnswer::Watermark(ReplicaWatermark {
                format_version: self.format_version().min(STREAM),
                epoch: map.epoch,
                ownership_checksum: ownership_checksum(timeline.shards()),
                watermark: timeline.watermark(),
                last: timeline.last(),
            }),
            ChangesCall::Rows(request) if request.needs_all_rights && !by.sees_digests() => {
                return Err(RefusalReason::Denied);
            }
            ChangesCall::Rows(request) => {
                check_reached(self, request.epoch, request.until)?;
                ChangesAnswer::Rows(page(&self.state, request, by, ScanBudget::for_rows(rows))?)
            }
            ChangesCall::Records(request) => {
                check_reached(self, request.epoch, request.until)?;
                ChangesAnswer::Records(super::records::page(&self.state.history, request, by, rows)?)
            }
            ChangesCall::Keys(_) if !by.reads_everything() => return Err(RefusalReason::Denied),
            ChangesCall::Keys(request) if !self.state.shards.own().has(request.shard) => {
                return Err(RefusalReason::Moved);
            }
            ChangesCall::Keys(request) => {
                if planted!(Bug::StaleScan => false, else request.watermark > timeline.watermark().timestamp) {
                    return Err(RefusalReason::Lagging);
                }
                ChangesAnswer::Keys(shard_keys(&self.state, request, ScanBudget::for_rows(rows)))
            }
        })
    }
}

/// Checks that a replica is in an epoch, and has all rows below a timestamp.
fn check_reached(ledger: &Ledger, wanted: Epoch, until: Timestamp) -> Result<(), RefusalReason> {
    let epoch = planted!(Bug::RowsOfAnyEpoch => wanted, else ledger.state.shards.map().epoch);
    let watermark = planted!(Bug::RowsBeyondMark => until, else ledger.timeline().watermark().timestamp);
    if wanted < epoch {
        Err(RefusalReason::Moved)
    } else if wanted > epoch || until > watermark {
        Err(RefusalReason::Lagging)
    } else {
        Ok(())
    }
}

/// The next page of the stream: first the rows of the history, then the changes of keys, queue by queue.
fn page(
    state: &LedgerState,
    request: &RowsRequest,
    by: &Grant,
    mut budget: ScanBudget,
) -> Result<RowsPage, RefusalReason> {
    let position = request.position.as_ref().map(|encoded| from_slice::<Position>(encoded.as_bytes()));
    let Position { bookmark, next, queue } =
        position.transpose().map_err(|_| RefusalReason::Malformed)?.unwrap_or_default();
    let (next, shard, mut number) = next.unwrap_or((bookmark, ShardId(0), 0));
    let wanted = request.since..request.until;
    let filter = &request.filter;
    let mut queue_id = (shard, UserNumber(queue));
    let mut scan = ChangeScan { wanted: wanted.clone(), bookmark, next, end: state.history.end() };

    // Rows are large, so growing the page would cost as much as encoding it.
    let max_rows = (budget.steps / RUNS_PER_ROW).min(PAGE_BYTES.div_ceil(size_of::<Change>()));
    let mut rows = Vec::with_capacity(max_rows);
    let mut trimmed = None;
    let mut lost = None::<KeyParts>;
    let mut is_last = scan.step(state, &mut budget, &mut rows);

    // Once the history is exhausted, continue with the key changes, and note any that were dropped.
    let shards = key_changes::all(&state.shards).take_while(|_| filter.keys.is_some());
    for (at, changes) in shards.flat_map(|(id, all)| all.queues().map(move |(user, queue)| ((id, user), queue))) {
        if !is_last || at < queue_id {
            continue;
        }
        let has_gap = changes.dropped() >= wanted.start && changes.dropped() > Timestamp(0);
        if has_gap
            && filter.keys.as_ref().is_some_and(|prefix| may_miss_changes(state, at.0, changes.lost(), prefix, by))
        {
            trimmed = trimmed.max(Some(changes.dropped()));
            lost.get_or_insert_with(|| changes.lost().clone()).add(changes.lost(), KeyParts::LIMIT);
        }
        let resume_at = if at == queue_id { number } else { 0 };
        number = changes.first_from(wanted.start).max(resume_at);
        queue_id = at;
        while let Some(found) = changes.get(number).filter(|_| !budget.is_spent()) {
            let found = wanted.contains(&found.stamp.timestamp).then(|| change_of_key(state, found));
            budget.spend(found.as_ref().map_or(1, |_| RUNS_PER_ROW), found.as_ref().map_or(0, Change::bytes));
            rows.extend(found);
            number += 1;
        }
        is_last = number >= changes.numbers().end;
    }

    // Apply the filter and the user's rights. Commits pass the filter, because they may belong to a selected row in
    // another group.
    let is_commit =
        |row: &ChangeContent| matches!(row, ChangeContent::Outcome(decided) if decided.outcome == Outcome::Committed);
    rows.retain(|row| filter.selects(&row.what) || is_commit(&row.what));
    if !by.reads_everything() {
        rows.retain(|row| may_read(state, by, &row.what));
        lost = None;
    }
    if !by.sees_authors_of_changes() {
        for row in &mut rows {
            if !row.what.updated().is_some_and(|updated| updated.shows_author_to(by)) {
                row.by = None;
            }
        }
    }
    if !by.sees_digests() {
        for row in &mut rows {
            if let ChangeContent::Outcome(decided) = &mut row.what {
                decided.withhold_digests();
            }
        }
    }

    let (shard, UserNumber(user)) = queue_id;
    let next = (!is_last).then_some((scan.next, shard, number));
    let queue = if is_last { 0 } else { user };
    let position = encode_cursor(&Position { bookmark: scan.bookmark, next, queue });
    let trimmed = planted!(Bug::TrimNotPassedOn => None, else trimmed);
    // A reader anchors its cursor at this timestamp, so the row must survive moves and restores. But an old cursor may
    // be anchored at any row, such as a rejection outside all ranges, and the request that verifies it must find that
    // row.
    let is_proof = *filter == ChangeFilter::NONE && wanted.end == wanted.start.next();
    let examined = if is_proof { budget.newest_examined } else { budget.newest_in_stream };
    Ok(RowsPage { rows, position, is_last, trimmed, examined, lost: lost.unwrap_or_default() })
}

/// Whether a reader of the keys with a prefix may miss changes that a queue of a shard has dropped.
fn may_miss_changes(state: &LedgerState, shard: ShardId, lost: &KeyParts, prefix: &[u8], by: &Grant) -> bool {
    let is_here = |part: &Key| state.shards.map().shard_of_key(part) == shard && lost.has(part);
    let is_wanted = |part: &Key| is_here(part) && KeyParts::of(part).has_prefix(prefix);
    // The readers of a ledger read its keys, whatever their parts are.
    let is_read = |part: &Key| {
        part.is_reserved() && by.has_for_key(Permission::Read, part) && KeyParts::of(part).has_prefix(prefix)
    };
    let misses_reserved = || lost.listed().is_none_or(|parts| parts.iter().any(is_read));
    let is_unreserved = |part: &Key| part.ledger().is_none() && KeyParts::of(part).has_prefix(prefix);
    let misses_unreserved = || lost.listed().is_none_or(|parts| parts.iter().any(is_unreserved));
    let wants_reserved = Key::RESERVED.starts_with(prefix) || prefix.starts_with(Key::RESERVED);
    match Key::new(prefix.to_vec()).filter(|key| key.part().len() < prefix.len()) {
        Some(key) => is_here(&key) && by.has_for_key(Permission::Read, &key),
        None if wants_reserved && misses_reserved() => true,
        None => misses_unreserved() && by.has_for_any_key(Permission::Read, is_wanted),
    }
}

/// Whether a user may see a row. The stream reveals no more than lists and lookups would.
fn may_read(state: &LedgerState, by: &Grant, row: &ChangeContent) -> bool {
    let reads = |ledger| by.has_in_ledger(Permission::Read, ledger);
    match row {
        ChangeContent::Posted(posting) => reads(posting.transfer.ledger),
        ChangeContent::Transition(transition) => reads(transition.ledger()),
        ChangeContent::Key((key, _)) => by.has_for_key(Permission::Read, key),
        ChangeContent::Outcome(_) if planted!(Bug::OutcomesUnfiltered => true, else false) => true,
        ChangeContent::Outcome(decided) => match decided.decode_record() {
            Some(record) => by.may_see(&record.name) && record.ledgers.into_iter().all(reads),
            None => AccessCheck::single_group(state, by).id(Permission::Read, decided.id, None).is_ok(),
        },
    }
}

fn shard_keys(state: &LedgerState, request: &KeysRequest, mut budget: ScanBudget) -> ShardKeys {
    let mut page = ShardKeys { rows: Vec::new(), next: None, last: state.clock.last };
    for (key, entry) in keys::of_shard(&state.shards, request.shard, request.from.as_ref()) {
        if budget.is_spent() {
            page.next = Some(key.clone());
            break;
        }
        budget.spend(RUNS_PER_ROW, entry.row_bytes(key));
        page.rows.push((key.clone(), entry.clone()));
    }
    page
}
