//! Merges the rows of all groups into one sequence, without IO. It repeats:
//!
//! 1. Ask a replica of each group for its watermark. Together they must cover each shard and account exactly once.
//! 2. Fetch the rows below the lowest watermark, or fewer if they would not fit the window. If data has moved, restart.
//! 3. Sort them, and join the sides of transfers. A side without its partner ends the stream, so every reader audits.
//!
//! No group ever gets another row below its watermark, so a window is complete, and never changes. A watermark stays
//! valid, so the reader keeps the highest one of each group, and a stale replica does no harm. If an idle group holds
//! the others back, its leader is asked to advance.

use std::collections::{BTreeMap, BTreeSet};

use super::ChangeCursor;
use super::window::{self, ChangeWindow};
use crate::ids::{GroupId, TxnId};
use crate::message::changes::{ChangesAnswer, ChangesCall, ReplicaWatermark, RowsRequest, full_ownership_checksum};
use crate::message::client::Response;
use crate::message::command::FORMAT;
use crate::message::cut::CutRequest;
use crate::model::{Change, ChangeContent, ChangeFilter, ListCursor, Sides};
use crate::placement::layout::Layout;
use crate::planted::planted;
use crate::time::{Date, Moment, Timestamp};
use crate::wire::codec::Nothing;

/// The factor by which a window may be wider than the one before.
const MAX_WINDOW_GROWTH: u64 = 16;
/// After this many pages of a group, a window ends with what has been examined. Otherwise a filter that selects little
/// would make the first window as long as the history.
const PAGES_PER_WINDOW: usize = 32;

#[derive(Clone, Debug, Eq, PartialEq)]
pub enum StreamRequest {
    /// Ask any replica with a state. After any refusal but `Moved`, try another.
    Replica(ChangesCall),
    /// Ask the leader.
    Leader(CutRequest),
}

/// What the driver of a reader does next. After all but `Ask`, it calls [`StreamReader::begin`].
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum ReaderStep {
    /// Ask these groups, and pass their answers to [`StreamReader::on_answers`].
    Ask(Vec<(GroupId, StreamRequest)>),
    /// Hand the next window to the consumer.
    Deliver(ChangeWindow),
    /// Pause, because there is nothing new.
    Wait,
    /// Pause, and get a newer shard map: something has moved, or a group has not answered.
    Remap,
}

/// Why the stream cannot continue.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum StreamError {
    /// The cluster writes rows of a newer format, whose new fields this build would drop.
    #[error("the cluster has format version {0}, but this build only reads up to {FORMAT}; upgrade this program")]
    FormatVersion(u8),
    /// A transfer or a hold has only one side.
    #[error("one side of a transfer is missing from the history; run `drachma cluster audit`. The other side is {0:?}")]
    Unpaired(Box<Change>),
    /// An answer does not fit its question.
    #[error("a node has answered with something other than what was requested")]
    Protocol,
}

/// Reads the change stream from a timestamp on.
#[derive(Clone, Debug)]
pub struct StreamReader {
    ownership_checksum: u64,
    filter: ChangeFilter,
    keeps_commits: bool,
    needs_all_rights: bool,
    window_bytes: usize,
    /// The first timestamp of the next window.
    since: Timestamp,
    /// The last transaction that the consumer does not want, so that its rows need no partners.
    skipped: Option<(Timestamp, TxnId)>,
    /// The greatest timestamp that a leader is known to have applied.
    expected: Timestamp,
    /// The first timestamp that the consumer does not want.
    end: Option<Timestamp>,
    /// The timestamps that the next window may span.
    width: u64,
    groups: BTreeMap<GroupId, GroupProgress>,
    /// Every change that is dated before this has been delivered.
    complete: Date,
    completing: Option<Completing>,
    phase: Phase,
}

/// A date that is complete once the stream has passed `newest`.
#[derive(Clone, Copy, Debug)]
struct Completing {
    date: Date,
    newest: Timestamp,
}

#[derive(Clone, Debug, Default)]
struct GroupProgress {
    watermark: Option<ReplicaWatermark>,
    /// Where its last complete window has ended.
    position: Option<ListCursor>,
}

#[derive(Clone, Debug)]
enum Phase {
    Watermarks,
    Advancing,
    Rows(PartialWindow),
}

#[derive(Clone, Debug)]
struct PartialWindow {
    window: ChangeWindow,
    bytes: usize,
    /// The groups that have more pages, with their positions.
    open: Vec<(GroupId, Option<ListCursor>)>,
    pages: usize,
    /// The greatest timestamp that each group has examined.
    examined: BTreeMap<GroupId, Timestamp>,
    /// The greatest examined timestamp of each page, because the window may still be shortened.
    seen: BTreeSet<Timestamp>,
}

impl StreamReader {
    /// A reader of the changes from `since` on. A window takes at most `window_bytes` of memory, unless it has only one
    /// timestamp.
    pub fn new(layout: &Layout, since: Timestamp, filter: ChangeFilter, window_bytes: usize) -> StreamReader {
        StreamReader {
            ownership_checksum: full_ownership_checksum(layout),
            filter,
            keeps_commits: false,
            needs_all_rights: false,
            window_bytes,
            since,
            skipped: None,
            expected: Timestamp(0),
            end: None,
            width: u64::MAX,
            groups: BTreeMap::new(),
            complete: Date(0),
            completing: None,
            phase: Phase::Watermarks,
        }
    }

    pub fn set_window_bytes(&mut self, bytes: usize) {
        self.window_bytes = bytes;
    }

    /// Makes replicas refuse a user who may not read everything, instead of leaving out rows.
    pub fn require_all_rights(&mut self) {
        self.needs_all_rights = true;
    }

    /// Keeps the outcomes of all commits, also of those without a selected row. Replicas send them anyway.
    pub fn keep_commits(&mut self) {
        self.keeps_commits = true;
    }

    /// Lets a window end exactly at `end`, and none beyond.
    pub fn stop_at(&mut self, end: Option<Timestamp>) {
        self.end = end;
    }

    /// Lets the transactions before a cursor have sides without partners. Their rows are still delivered.
    pub fn skip(&mut self, cursor: &ChangeCursor) {
        self.skipped = cursor.txn.map(|txn| (cursor.timestamp, txn));
    }

    /// Notes a cut that the leaders have given. The reader does not wait, and no window is current, until it has got
    /// there.
    pub fn expect(&mut self, cut: Timestamp) {
        self.expected = self.expected.max(Timestamp(cut.0.saturating_sub(1)));
    }

    /// Forgets all watermarks and cursors in the groups' histories, which do not hold for a cluster that has
    /// restarted on older disks. Call [`StreamReader::begin`] next.
    pub fn reset_progress(&mut self) {
        self.groups = BTreeMap::new();
        self.expected = Timestamp(0);
    }

    /// The end of the last window.
    pub fn position(&self) -> Timestamp {
        self.since
    }

    pub fn has_ended(&self) -> bool {
        self.end.is_some_and(|end| end <= self.since)
    }

    /// An empty window at its position.
    pub fn empty_window(&self) -> ChangeWindow {
        let since = self.since;
        let is_current = self.newest() < self.since;
        ChangeWindow { since, until: since, complete: self.complete, is_current, ..ChangeWindow::default() }
    }

    /// A second reader for the window that will begin at `since`, and where that will end unless it is too large.
    /// `None` unless all groups are known to be past that end. Pass its first window to [`StreamReader::adopt`].
    pub fn ahead(&self, since: Timestamp) -> Option<(StreamReader, Timestamp)> {
        let until = Timestamp(since.0.checked_add(self.width)?);
        let reached = self.watermarks().map(|(_, latest)| latest.watermark.timestamp).min()?.min(self.newest());
        // The groups' cursors only hold from this reader's position on.
        let is_known = self.since <= since && until <= self.end.map_or(reached, |end| end.min(reached));
        is_known.then(|| {
            let filter = self.filter.clone();
            let groups = self.groups.clone();
            (StreamReader { filter, since, groups, phase: Phase::Watermarks, ..*self }, until)
        })
    }

    /// Takes the window of a reader [ahead](StreamReader::ahead) as its own next one; `None` if it does not begin at
    /// the position, or passes the end. Call [`StreamReader::begin`] next.
    pub fn adopt(&mut self, ahead: StreamReader, window: ChangeWindow) -> Option<ChangeWindow> {
        if window.since != self.since || self.end.is_some_and(|end| window.until > end) {
            return None;
        }
        self.groups = ahead.groups;
        self.width = ahead.width;
        self.skipped = ahead.skipped;
        self.completing = self.completing.or(ahead.completing);
        Some(self.advance_past(window))
    }

    /// Begins the next window, and drops an unfinished one. `groups` are those that own shards, as far as the driver
    /// knows.
    pub fn begin(&mut self, groups: &[GroupId]) -> ReaderStep {
        self.groups =
            groups.iter().map(|group| (*group, self.groups.get(group).cloned().unwrap_or_default())).collect();
        self.request_watermarks()
    }

    /// Takes the answers to the last [`ReaderStep::Ask`], in its order; `None` after `Moved`, or if the driver has
    /// given up.
    ///
    /// # Errors
    /// If the stream cannot continue.
    pub fn on_answers(&mut self, answers: Vec<Option<Response>>) -> Result<ReaderStep, StreamError> {
        match std::mem::replace(&mut self.phase, Phase::Watermarks) {
            Phase::Watermarks => self.on_watermarks(answers),
            Phase::Advancing if answers.contains(&None) => Ok(ReaderStep::Remap),
            Phase::Advancing => Ok(self.request_watermarks()),
            Phase::Rows(fetching) => self.on_pages(fetching, answers),
        }
    }

    fn request_watermarks(&mut self) -> ReaderStep {
        self.phase = Phase::Watermarks;
        ReaderStep::Ask(
            self.groups
                .keys()
                .map(|group| (*group, StreamRequest::Replica(ChangesCall::Watermark(Nothing {}))))
                .collect(),
        )
    }

    fn watermarks(&self) -> impl Iterator<Item = (GroupId, ReplicaWatermark)> {
        self.groups.iter().filter_map(|(id, group)| Some((*id, group.watermark?)))
    }

    fn newest(&self) -> Timestamp {
        self.watermarks().map(|(_, latest)| latest.last).fold(self.expected, Timestamp::max)
    }

    fn on_watermarks(&mut self, answers: Vec<Option<Response>>) -> Result<ReaderStep, StreamError> {
        let is_answered = !answers.contains(&None);
        for (group, answer) in self.groups.values_mut().zip(answers) {
            let progress = |latest: &ReplicaWatermark| {
                (latest.epoch, latest.watermark.timestamp, latest.watermark.date, latest.last)
            };
            match answer {
                Some(Response::Changes(ChangesAnswer::Watermark(new))) => {
                    if planted!(Bug::NewerLevelRead => false, else new.format_version > FORMAT) {
                        return Err(StreamError::FormatVersion(new.format_version));
                    }
                    group.watermark = group.watermark.into_iter().chain([new]).max_by_key(progress);
                }
                Some(_) => return Err(StreamError::Protocol),
                None => {}
            }
        }

        // Unless the groups together own everything exactly once, the rows of moving data could be missed or repeated.
        let checksum = self.watermarks().fold(0, |sum: u64, (_, latest)| sum.wrapping_add(latest.ownership_checksum));
        let lowest = self.watermarks().map(|(_, latest)| latest.watermark).reduce(Moment::earliest);
        let is_whole = planted!(Bug::HoldingsIgnored => true, else checksum == self.ownership_checksum);
        if !is_answered || !is_whole {
            return Ok(ReaderStep::Remap);
        }
        let Some(lowest) = lowest else { return Ok(ReaderStep::Remap) };
        let newest = self.newest();
        self.advance_complete(Some(Completing { date: lowest.date, newest }));

        // Everything below the lowest watermark is final, and can be fetched.
        let until = lowest.timestamp.min(Timestamp(self.since.0.saturating_add(self.width)));
        let until = self.end.map_or(until, |end| end.min(until));
        if until > self.since {
            let open = self.groups.iter().map(|(id, group)| (*id, group.position.clone())).collect();
            let window = ChangeWindow { since: self.since, until, ..ChangeWindow::default() };
            let examined = BTreeMap::new();
            let seen = BTreeSet::new();
            return Ok(self.request_rows(PartialWindow { window, bytes: 0, open, pages: 0, examined, seen }));
        }
        if newest < self.since || self.has_ended() {
            return Ok(ReaderStep::Wait);
        }

        // There are newer changes, but some watermarks have not passed them yet.
        self.phase = Phase::Advancing;
        let reach = StreamRequest::Leader(CutRequest::Reach(Moment { timestamp: newest.next(), date: Date(0) }));
        let behind = self.watermarks().filter(|(_, latest)| latest.watermark.timestamp <= newest);
        Ok(ReaderStep::Ask(behind.map(|(group, _)| (group, reach.clone())).collect()))
    }

    /// Advances the date before which the stream is complete. All rows that are dated before the watermarks were
    /// applied when those were read, so the date is complete once the stream has passed the newest timestamp of that
    /// time.
    fn advance_complete(&mut self, new: Option<Completing>) {
        for completing in [self.completing.take(), new].into_iter().flatten() {
            if completing.newest < self.since {
                self.complete = self.complete.max(completing.date);
            } else {
                self.completing.get_or_insert(completing);
            }
        }
    }

    fn request_rows(&mut self, fetching: PartialWindow) -> ReaderStep {
        let ChangeWindow { since, until, .. } = fetching.window;
        let request = |(group, position): &(GroupId, Option<ListCursor>)| {
            let epoch =
                self.groups[group].watermark.expect("rows are fetched after the watermarks of all groups").epoch;
            let filter = self.filter.clone();
            let position = position.clone();
            let needs_all_rights = self.needs_all_rights;
            let request = RowsRequest { epoch, since, until, filter, position, needs_all_rights };
            (*group, StreamRequest::Replica(ChangesCall::Rows(request)))
        };
        let requests = fetching.open.iter().map(request).collect();
        self.phase = Phase::Rows(fetching);
        ReaderStep::Ask(requests)
    }

    fn on_pages(
        &mut self,
        mut fetching: PartialWindow,
        answers: Vec<Option<Response>>,
    ) -> Result<ReaderStep, StreamError> {
        let PartialWindow { window, bytes, open, pages, examined, seen } = &mut fetching;
        for ((group, _), answer) in std::mem::take(open).into_iter().zip(answers) {
            let page = match answer {
                Some(Response::Changes(ChangesAnswer::Rows(page))) => page,
                Some(_) => return Err(StreamError::Protocol),
                None => {
                    // A shorter window may fit between two moves.
                    self.width = (window.until.0 - window.since.0).div_ceil(2);
                    return Ok(ReaderStep::Remap);
                }
            };
            if !page.rows.iter().all(|row| (window.since..window.until).contains(&row.at.timestamp)) {
                return Err(StreamError::Protocol);
            }
            *bytes += page.rows.iter().map(Change::bytes).sum::<usize>();
            window.rows.extend(page.rows);
            if let Some(trimmed) = page.trimmed {
                window.record_key_gap(trimmed, page.lost);
            }
            let greatest = examined.entry(group).or_default();
            *greatest = page.examined.max(*greatest);
            seen.insert(page.examined);
            if page.is_last {
                self.groups.entry(group).or_default().position = Some(page.position)
            } else {
                open.push((group, Some(page.position)))
            }
        }

        // Shorten the window if it takes too many pages, or too much memory.
        *pages += 1;
        let reached =
            open.iter().map(|(group, _)| examined[group]).filter(|timestamp| *timestamp >= window.since).min();
        if let Some(reached) = reached
            && pages.is_multiple_of(PAGES_PER_WINDOW)
        {
            window.until = window.until.min(reached.next());
            window.is_long = true;
            window.rows.retain(|row| row.at.timestamp < window.until);
            *bytes = window.rows.iter().map(Change::bytes).sum();
        }
        while *bytes > self.window_bytes && halve(window) {
            *bytes = window.rows.iter().map(Change::bytes).sum();
        }
        if open.is_empty() { self.deliver(fetching) } else { Ok(self.request_rows(fetching)) }
    }

    fn deliver(
        &mut self,
        PartialWindow { mut window, bytes, seen, .. }: PartialWindow,
    ) -> Result<ReaderStep, StreamError> {
        if !window::merge(&mut window.rows) {
            self.end_before_unpaired(&mut window)?;
        }
        let last = window.rows.iter().rfind(|row| !matches!(row.what, ChangeContent::Key(_)));
        let last = last.map(|row| &row.at.timestamp).filter(|timestamp| **timestamp < window.until);
        let newest = seen.range(window.since..window.until).next_back().max(last);
        window.newest = newest.copied().unwrap_or_default();
        if !self.keeps_commits {
            window.retain(&self.filter);
        }
        // Aim at half the limit, because the rows beyond it are fetched twice.
        let span = window.until.0 - window.since.0;
        let target_bytes = (self.window_bytes / 2).max(size_of::<Change>());
        let fitting = u128::from(span) * target_bytes as u128 / bytes.max(1) as u128;
        let fitting = u64::try_from(fitting).unwrap_or(u64::MAX).min(span.saturating_mul(MAX_WINDOW_GROWTH)).max(1);
        self.width = if bytes > target_bytes / 2 { fitting } else { self.width.max(fitting) };
        Ok(ReaderStep::Deliver(self.advance_past(window)))
    }

    /// Moves past a window, and notes in it how far the stream is then.
    fn advance_past(&mut self, window: ChangeWindow) -> ChangeWindow {
        self.since = window.until;
        self.advance_complete(None);
        ChangeWindow { complete: self.complete, is_current: self.newest() < self.since, ..window }
    }

    /// Ends a window before its first side without a partner. So a consumer has all earlier transactions when the
    /// stream fails, and loses only that one if it continues after it.
    fn end_before_unpaired(&mut self, window: &mut ChangeWindow) -> Result<(), StreamError> {
        let position = |row: &Change| Some((row.at.timestamp, row.txn));
        let skipped = self.skipped;
        let is_unpaired = |row: &&Change| row.what.transfer_and_sides().is_some_and(|(_, sides)| sides != Sides::Both);
        let mut wanted = window.rows.iter().filter(|row| position(row) > skipped);
        let Some(unpaired) = wanted.clone().find(is_unpaired).cloned() else { return Ok(()) };
        let is_first = wanted.next().is_some_and(|row| position(row) == position(&unpaired));
        window.until = unpaired.at.timestamp;
        if window.until > window.since {
            window.rows.retain(|row| row.at.timestamp < unpaired.at.timestamp);
        } else if is_first || self.needs_all_rights {
            // A backup cannot store a part of a timestamp.
            return Err(StreamError::Unpaired(Box::new(unpaired)));
        } else {
            window.rows.retain(|row| position(row) < position(&unpaired));
            self.skipped = window.rows.last().and_then(position);
        }
        Ok(())
    }
}

/// Drops about the later half of a window's rows, unless they all have one timestamp.
fn halve(window: &mut ChangeWindow) -> bool {
    let mut timestamps: Vec<_> = window.rows.iter().map(|row| row.at.timestamp).collect();
    let count = timestamps.len();
    let Some(first) = timestamps.iter().min().copied() else { return false };
    let (_, median, _) = timestamps.select_nth_unstable(count / 2);
    window.until = first.next().max(*median);
    window.rows.retain(|row| row.at.timestamp < window.until);
    window.rows.len() < count
}
