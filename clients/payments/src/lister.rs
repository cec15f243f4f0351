//! Reads one page of a list of transactions from all groups, newest first.
//!
//! A record is stored completely in one group, the home of its name, so a page is simply the merge of each group's
//! records:
//!
//! 1. A new list begins at a cut: a timestamp, obtained from the leaders, that follows everything acknowledged so far.
//! 2. The watermarks of all groups must have passed the list's position, and cover each shard and account once.
//! 3. Each group is searched backwards, in the epoch of its watermark. A row counts once all groups have been searched
//!    back to its timestamp.

use std::collections::BTreeMap;

use drachma_protocol::ids::{ClusterId, GroupId, TxnId};
use drachma_protocol::message::changes::{
    ChangesAnswer, ChangesCall, ListedRecord, RecordsRequest, ReplicaWatermark, full_ownership_checksum,
};
use drachma_protocol::message::client::Response;
use drachma_protocol::message::cut::{CutAnswer, CutRequest, cut_after};
use drachma_protocol::model::{self, Record};
use drachma_protocol::placement::layout::Layout;
use drachma_protocol::stream::{StreamError, StreamRequest};
use drachma_protocol::time::{Date, DateBasis, Moment, Timestamp};
use drachma_protocol::wire::codec::{Nothing, from_slice};

use crate::criteria::{Criteria, TransactionFilter};
use crate::cursor::{Cursor, CursorKind};
use crate::error::{Code, Error};
use crate::request::{PAGE_LIMIT, Paging};
use crate::stored::VerifiedRecord;
use crate::view::Ledger;

/// After this many requests to a group, a page ends where the search has got to.
const ROUNDS: u32 = 64;
/// The maximum size of a page's encoded records, in bytes. Any record fits.
const PAGE_BYTES: usize = 1 << 20;

/// A position in the change stream.
type ListPosition = (Timestamp, TxnId);

/// What the driver of a [`Lister`] does next.
pub enum ListStep {
    /// Ask these groups, and pass their answers to [`Lister::on_answers`].
    Ask(Vec<(GroupId, StreamRequest)>),
    /// Pause, get a newer shard map, and call [`Lister::begin`].
    Remap,
    /// The page is complete.
    Done(Listing),
}

/// A page of records.
pub struct Listing {
    /// The records with their positions in the change stream, newest first.
    pub rows: Vec<(ListPosition, VerifiedRecord)>,
    /// No record of this timestamp or a later one was looked for. On a first page, it is the cut.
    pub below: Timestamp,
    /// Where the list continues; only `None` ends it.
    pub next: Option<Cursor>,
    /// With `next`: everything that was decided after this date has been searched.
    pub searched_to: Option<Date>,
}

/// Reads one page, without I/O.
pub struct Lister {
    cluster: ClusterId,
    /// The ownership checksum of the whole cluster.
    ownership_checksum: u64,
    shards: usize,
    criteria: Criteria,
    limit: u32,
    /// The number of candidates that did not match. It is added to the limit of each request; otherwise a page with a
    /// small limit could need one request per false positive.
    false_positives: u32,
    /// The number of rounds of requests that are left for this page.
    rounds: u32,
    /// The page has the records before this position.
    start: ListPosition,
    /// All records from this position on have been found.
    searched: ListPosition,
    has_cut: bool,
    /// The newest records so far, with their sizes.
    found: BTreeMap<ListPosition, (VerifiedRecord, usize)>,
    /// Whether `found` has no capacity for an older record.
    is_full: bool,
    groups: BTreeMap<GroupId, GroupSearch>,
    phase: Phase,
}

#[derive(Default)]
struct GroupSearch {
    watermark: Option<ReplicaWatermark>,
    /// All its records from this timestamp on have been found.
    searched: Timestamp,
    position: Option<model::ListCursor>,
}

enum Phase {
    Cut,
    Watermarks,
    Advancing,
    Records { asked: Vec<GroupId>, until: Timestamp },
}

/// The position before all transactions of a timestamp.
fn before(timestamp: Timestamp) -> ListPosition {
    (timestamp, TxnId::default())
}

/// The exclusive upper bound on the timestamps of the transactions before a position.
fn end_of(position: ListPosition) -> Timestamp {
    let (timestamp, _) = position;
    if position == before(timestamp) { timestamp } else { timestamp.next() }
}

impl Lister {
    /// A reader of the page at `paging`. `ledger` is that of the filter. With a cursor, the filter may be the default
    /// one.
    ///
    /// # Errors
    /// [`Code::Invalid`] or [`Code::InvalidAmount`] for a bad filter or limit, or the cursor of another list, filter or
    /// cluster.
    pub fn new(
        cluster: ClusterId,
        layout: &Layout,
        filter: &TransactionFilter,
        ledger: Option<&Ledger>,
        paging: &Paging,
    ) -> Result<Lister, Error> {
        if !(1..=PAGE_LIMIT).contains(&paging.limit) {
            return Err(Error::refused(Code::Invalid, format!("the limit must be 1 to {PAGE_LIMIT}")));
        }
        let mut criteria = Criteria::new(filter, ledger)?;
        let mut start = before(Timestamp(u64::MAX));
        if let Some(cursor) = &paging.cursor {
            let fits = |(stored, (cursor_cluster, _)): &(Criteria, (ClusterId, ListPosition))| {
                *cursor_cluster == cluster
                    && stored.is_valid()
                    && (*stored == criteria || *filter == TransactionFilter::default())
            };
            let foreign =
                || Error::refused(Code::Invalid, "the cursor belongs to another list, filter or cluster").at("cursor");
            let (stored, (_, position)) = cursor.open(CursorKind::Transactions).filter(fits).ok_or_else(foreign)?;
            criteria = stored;
            start = position;
        }
        Ok(Lister {
            cluster,
            ownership_checksum: full_ownership_checksum(layout),
            shards: layout.shards(),
            criteria,
            limit: paging.limit,
            false_positives: 0,
            rounds: ROUNDS,
            start,
            searched: start,
            has_cut: false,
            found: BTreeMap::new(),
            is_full: false,
            groups: BTreeMap::new(),
            phase: Phase::Watermarks,
        })
    }

    /// Changes the number of requests to each group after which the page ends. It takes more if the list would not
    /// advance otherwise.
    pub fn set_rounds(&mut self, rounds: u32) {
        self.rounds = rounds;
    }

    /// Begins, or continues after [`ListStep::Remap`]. `groups` are those that own shards, as far as the driver knows.
    pub fn begin(&mut self, groups: &[GroupId]) -> ListStep {
        let known = |group: &GroupId| GroupSearch {
            watermark: self.groups.get(group).and_then(|search| search.watermark),
            ..GroupSearch::default()
        };
        self.groups = groups.iter().map(|group| (*group, known(group))).collect();
        if self.start.0 == Timestamp(u64::MAX) { self.request_cut() } else { self.request_watermarks() }
    }

    /// Takes the answers to the last [`ListStep::Ask`], in its order; `None` after `Moved`, or if the driver has given
    /// up.
    ///
    /// # Errors
    /// If an answer does not fit its question.
    pub fn on_answers(&mut self, answers: Vec<Option<Response>>) -> Result<ListStep, StreamError> {
        let Some(answers) = answers.into_iter().collect::<Option<Vec<Response>>>() else { return Ok(ListStep::Remap) };
        match std::mem::replace(&mut self.phase, Phase::Watermarks) {
            Phase::Cut => Ok(self.on_cut(answers)),
            Phase::Watermarks => self.on_watermarks(answers),
            Phase::Advancing => Ok(self.request_watermarks()),
            Phase::Records { asked, until } => {
                asked.into_iter().zip(answers).try_for_each(|(group, answer)| self.on_page(group, until, answer))?;
                self.rounds = self.rounds.saturating_sub(1);
                let searched = self.groups.values().map(|group| group.searched).max().unwrap_or_default();
                self.searched = self.searched.min(before(searched));
                Ok(self.request_records(until))
            }
        }
    }

    fn request_from_all(&self, question: &StreamRequest) -> ListStep {
        ListStep::Ask(self.groups.keys().map(|group| (*group, question.clone())).collect())
    }

    fn request_cut(&mut self) -> ListStep {
        self.phase = Phase::Cut;
        self.request_from_all(&StreamRequest::Leader(CutRequest::Reach(Moment::default())))
    }

    fn request_watermarks(&mut self) -> ListStep {
        self.phase = Phase::Watermarks;
        self.request_from_all(&StreamRequest::Replica(ChangesCall::Watermark(Nothing {})))
    }

    fn on_cut(&mut self, answers: Vec<Response>) -> ListStep {
        let position =
            |answer| if let Response::Cut(CutAnswer::Now(position)) = answer { Some(position) } else { None };
        let positions: Vec<_> = answers.into_iter().filter_map(position).collect();
        let Some(cut) = cut_after(positions.iter(), self.shards) else { return ListStep::Remap };
        self.start = self.start.min(before(cut));
        self.searched = self.searched.min(before(cut));
        self.has_cut = true;
        self.request_watermarks()
    }

    fn on_watermarks(&mut self, answers: Vec<Response>) -> Result<ListStep, StreamError> {
        let until = end_of(self.searched);
        let mut checksum = 0u64;
        let mut behind = Vec::new();
        for ((id, group), answer) in self.groups.iter_mut().zip(answers) {
            let Response::Changes(ChangesAnswer::Watermark(new)) = answer else { return Err(StreamError::Protocol) };
            // A watermark stays true, so a stale replica does no harm.
            let best = group
                .watermark
                .filter(|old| (old.epoch, old.watermark.timestamp) > (new.epoch, new.watermark.timestamp));
            let latest = best.unwrap_or(new);
            *group = GroupSearch { watermark: Some(latest), searched: until, position: None };
            checksum = checksum.wrapping_add(latest.ownership_checksum);
            if latest.watermark.timestamp < until {
                behind.push(*id);
            }
        }
        Ok(if checksum != self.ownership_checksum {
            ListStep::Remap
        } else if behind.is_empty() {
            self.request_records(until)
        } else if self.has_cut {
            self.phase = Phase::Advancing;
            let reach = StreamRequest::Leader(CutRequest::Reach(Moment { timestamp: until, date: Date(0) }));
            ListStep::Ask(behind.into_iter().map(|group| (group, reach.clone())).collect())
        } else {
            // A cursor may be made up, and must not advance the groups beyond the present.
            self.request_cut()
        })
    }

    /// The lowest timestamp that a record of this page may have.
    fn since(&self) -> Timestamp {
        let filter = self.criteria.filter();
        // A transaction's timestamp is never earlier than its posting date, so that date bounds the search. An
        // effective date does not.
        let first = filter.since.filter(|_| filter.dated == DateBasis::Posted).map_or(Timestamp(0), Timestamp::from);
        self.oldest().map_or(first, |(timestamp, _)| timestamp)
    }

    /// The position of the last row, if the page is full.
    fn oldest(&self) -> Option<ListPosition> {
        if self.is_full { self.found.keys().next().copied() } else { None }
    }

    fn request_records(&mut self, until: Timestamp) -> ListStep {
        let since = self.since();
        if self.searched <= before(since) {
            return self.finish(self.oldest());
        }
        if self.rounds == 0 && self.searched < self.start {
            return self.finish(Some(self.oldest().map_or(self.searched, |oldest| oldest.max(self.searched))));
        }
        let limit = self.limit.saturating_add(self.false_positives).min(PAGE_LIMIT);
        let question = |(id, group): (&GroupId, &GroupSearch)| {
            if group.searched <= since {
                return None;
            }
            let epoch = group.watermark?.epoch;
            let filter = self.criteria.filter().clone();
            let position = group.position.clone();
            let question = RecordsRequest { epoch, since, until, filter, limit, position };
            Some((*id, StreamRequest::Replica(ChangesCall::Records(question))))
        };
        let questions: Vec<_> = self.groups.iter().filter_map(question).collect();
        self.phase = Phase::Records { asked: questions.iter().map(|(group, _)| *group).collect(), until };
        ListStep::Ask(questions)
    }

    fn on_page(&mut self, group: GroupId, until: Timestamp, answer: Response) -> Result<(), StreamError> {
        let Response::Changes(ChangesAnswer::Records(page)) = answer else { return Err(StreamError::Protocol) };
        let oldest = self.oldest().unwrap_or_default();
        for ListedRecord { timestamp, txn, record } in page.rows {
            if timestamp >= until {
                return Err(StreamError::Protocol);
            }
            if (oldest..self.start).contains(&(timestamp, txn)) {
                let stored = VerifiedRecord::from(from_slice::<Record>(&record).map_err(|_| StreamError::Protocol)?);
                if self.criteria.confirm(&stored) {
                    self.found.insert((timestamp, txn), (stored, record.len()));
                } else {
                    self.false_positives = self.false_positives.saturating_add(1);
                }
            }
        }

        // Keep only the newest records that fit the page.
        let mut bytes: usize = self.found.values().map(|(_, bytes)| bytes).sum();
        self.is_full |= self.found.len() >= self.limit as usize || bytes > PAGE_BYTES;
        while self.found.len() > self.limit as usize || (bytes > PAGE_BYTES && self.found.len() > 1) {
            bytes -= self.found.pop_first().map_or(0, |(_, (_, bytes))| bytes);
        }
        let group = self.groups.entry(group).or_default();
        group.searched = page.searched;
        group.position = page.position;
        Ok(())
    }

    /// Ends the page. `next` is where the list continues, or `None` at its end.
    fn finish(&mut self, next: Option<ListPosition>) -> ListStep {
        let rows = self.found.split_off(&next.unwrap_or_default());
        ListStep::Done(Listing {
            rows: rows.into_iter().rev().map(|(position, (stored, _))| (position, stored)).collect(),
            below: end_of(self.start),
            next: next.map(|position| Cursor::new(CursorKind::Transactions, &self.criteria, &(self.cluster, position))),
            // A timestamp has 1,000 ticks per microsecond.
            searched_to: next.map(|(timestamp, _)| Date(timestamp.0 / 1000)),
        })
    }
}
