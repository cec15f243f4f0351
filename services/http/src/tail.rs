//! Lets the long polls of one token share one reader of the change stream.
//!
//! A poll that has caught up gives up its own reader and its memory, and waits here. The token's *tail* reads for all
//! of them, with a filter that includes each one's. It moves their cursors past the windows that have nothing for them,
//! and wakes a poll when one may have something. The poll then reads for itself again, so a needless wake costs a
//! little time, but cannot change a response.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use drachma_client::books::EventBatch;
use drachma_client::{
    AccountId, Change, ChangeCursor, ChangeFilter, ChangeWindow, Changes, ChangesError, Client, Timestamp, TxnId,
};
use drachma_protocol::model::{ChangeContent, Outcome, Transition};
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};
use tokio::time::{Instant, sleep, timeout_at};

/// The memory of the requests of one token that read changes at the same time, in bytes. Further ones wait.
const READ_MEMORY_BYTES: usize = 32 << 20;
/// The memory of a tail's window, in bytes.
const WINDOW_BYTES: usize = 1 << 20;
/// A request that had caught up, or whose node is cut off, fails after this long without a window. Its client then
/// tries another node.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(4);
/// How often the polls learn that nothing has happened, and how long a tail pauses after an error.
const PAUSE: Duration = Duration::from_millis(200);

#[derive(Clone, Copy)]
pub(crate) struct PollPosition {
    pub(crate) cursor: ChangeCursor,
    /// When that was last known to be the end of the stream.
    pub(crate) current_at: Option<Instant>,
}

pub(crate) enum WakeReason {
    /// It should read from its position: there may be a transaction, or an error.
    Read,
    /// The stream has stalled.
    Stalled(ChangesError),
    TimedOut,
}

/// The readers of changes of one token.
pub(crate) struct Tail {
    reading: Semaphore,
    polls: Mutex<Polls>,
}

#[derive(Default)]
struct Polls {
    waiting: BTreeMap<u64, Poll>,
    last_id: u64,
    /// Whether a task reads for them.
    is_followed: bool,
    /// Whether a poll was added since that task last checked.
    has_grown: bool,
}

struct Poll {
    filter: ChangeFilter,
    /// The filter by which the stream must be read for it. That of events is wider than `filter`.
    source: ChangeFilter,
    position: PollPosition,
    wake: oneshot::Sender<(PollPosition, WakeReason)>,
}

/// Removes a poll whose request is dropped.
struct PollGuard<'a> {
    tail: &'a Tail,
    id: u64,
}

impl Drop for PollGuard<'_> {
    fn drop(&mut self) {
        self.tail.polls().waiting.remove(&self.id);
    }
}

/// The sort key of a position in the stream.
type Rank = (Timestamp, Option<TxnId>);

fn rank(cursor: &ChangeCursor) -> Rank {
    (cursor.timestamp, cursor.txn)
}

impl Tail {
    pub(crate) fn new() -> Arc<Tail> {
        Arc::new(Tail { reading: Semaphore::new(READ_MEMORY_BYTES), polls: Mutex::default() })
    }

    fn polls(&self) -> MutexGuard<'_, Polls> {
        self.polls.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until a request may read with this much memory; `None` if the time is over first.
    pub(crate) async fn acquire(&self, bytes: usize, until: Instant) -> Option<SemaphorePermit<'_>> {
        timeout_at(until, self.reading.acquire_many(bytes.min(READ_MEMORY_BYTES) as u32)).await.ok()?.ok()
    }

    /// Waits for a change that the filter may select. Nothing that it selects lies between the given position and the
    /// returned one. See [`Poll::source`] for the second filter.
    pub(crate) async fn wait(
        self: &Arc<Tail>,
        client: &Client,
        filter: &ChangeFilter,
        source: &ChangeFilter,
        position: PollPosition,
        until: Instant,
    ) -> (PollPosition, WakeReason) {
        let (wake, mut woken) = oneshot::channel();
        let waiting = {
            let mut polls = self.polls();
            let id = polls.last_id + 1;
            polls.waiting.insert(id, Poll { filter: filter.clone(), source: source.clone(), position, wake });
            polls.last_id = id;
            polls.has_grown = true;
            if !std::mem::replace(&mut polls.is_followed, true) {
                tokio::spawn(Arc::clone(self).follow(client.clone()));
            }
            PollGuard { tail: self, id }
        };
        if let Ok(Ok(woken)) = timeout_at(until, &mut woken).await {
            return woken;
        }
        let poll = self.polls().waiting.remove(&waiting.id);
        // A poll that is gone was woken in this very moment.
        poll.map_or_else(
            || woken.try_recv().unwrap_or((position, WakeReason::Read)),
            |poll| (poll.position, WakeReason::TimedOut),
        )
    }

    /// Reads for the polls as long as there are any.
    async fn follow(self: Arc<Tail>, client: Client) {
        loop {
            let Some((from, filter)) = self.polls().begin() else { return };
            let result = match client.changes(from, filter.clone(), Some(STALL_TIMEOUT)).await {
                Ok(changes) => self.read(changes.window_bytes(WINDOW_BYTES).with_all_commits(), &filter).await,
                Err(error) => Err(error),
            };
            if let Err(error) = result {
                // Any other error may be about one poll only, so each finds out for itself.
                let reason = || {
                    if let ChangesError::Waiting(_) = error {
                        WakeReason::Stalled(error.clone())
                    } else {
                        WakeReason::Read
                    }
                };
                for poll in std::mem::take(&mut self.polls().waiting).into_values() {
                    poll.end(reason());
                }
                sleep(PAUSE).await;
            }
        }
    }

    /// Returns when no poll is left, or one needs an earlier position or a wider filter.
    async fn read(&self, mut changes: Changes, filter: &ChangeFilter) -> Result<(), ChangesError> {
        let mut notified_at = Instant::now();
        loop {
            let before = changes.cursor();
            let Some(window) = changes.next(Some(STALL_TIMEOUT)).await? else { return Ok(()) };
            let mut polls = self.polls();
            let after = changes.cursor();
            // A poll that has joined since this reader began may need an earlier position or a wider filter.
            let is_served =
                |poll: &Poll| rank(&poll.position.cursor) >= rank(&before) && union(filter, &poll.source) == *filter;
            let must_widen = std::mem::take(&mut polls.has_grown) && !polls.waiting.values().all(is_served);
            if after != before || !window.rows.is_empty() || must_widen || notified_at.elapsed() >= PAUSE {
                polls.notify(&window, after, is_served);
                notified_at = Instant::now();
            }
            if must_widen || polls.waiting.is_empty() {
                return Ok(());
            }
        }
    }
}

impl Polls {
    /// The cursor and the filter that serve all polls. Without any, the task ends.
    fn begin(&mut self) -> Option<(ChangeCursor, ChangeFilter)> {
        self.is_followed = !self.waiting.is_empty();
        let from = self.waiting.values().map(|poll| poll.position.cursor).min_by_key(rank)?;
        Some((from, self.waiting.values().map(|poll| poll.source.clone()).reduce(|one, other| union(&one, &other))?))
    }

    /// Wakes the polls that a window may concern, and moves the others to its end. Skips the polls whose position or
    /// filter the window does not cover.
    fn notify(&mut self, window: &ChangeWindow, end: ChangeCursor, is_served: impl Fn(&Poll) -> bool) {
        let is_filtered = self.waiting.values().any(|poll| !poll.filter.has_whole_ledger());
        let index = WindowIndex::new(&window.rows, is_filtered);
        let now = Instant::now();
        let is_woken = |_: &u64, poll: &mut Poll| {
            if !is_served(poll) {
                return false;
            }
            if index.may_match(&poll.filter, rank(&poll.position.cursor)) {
                return true;
            }
            let PollPosition { cursor, current_at } = &mut poll.position;
            *cursor = std::cmp::max_by_key(*cursor, end, rank);
            *current_at = (window.is_current && window.until >= cursor.timestamp).then_some(now).or(*current_at);
            false
        };
        for (_, poll) in self.waiting.extract_if(.., is_woken) {
            poll.end(WakeReason::Read);
        }
    }
}

impl Poll {
    fn end(self, reason: WakeReason) {
        // Its request may be gone.
        let _ = self.wake.send((self.position, reason));
    }
}

/// The narrowest filter that selects every row that either of two filters selects.
fn union(one: &ChangeFilter, other: &ChangeFilter) -> ChangeFilter {
    let keys = match (&one.keys, &other.keys) {
        (Some(one), Some(other)) => {
            Some(one.slice(..one.iter().zip(other).take_while(|(one, other)| one == other).count()))
        }
        (one, other) => one.clone().or_else(|| other.clone()),
    };
    ChangeFilter {
        of_ledger: one.of_ledger || other.of_ledger,
        ledger: one.ledger.filter(|_| one.ledger == other.ledger),
        account: one.account.filter(|_| one.account == other.account),
        code: one.code.filter(|_| one.code == other.code),
        keys,
    }
}

/// What a row of the ledger is about.
#[derive(Eq, Ord, PartialEq, PartialOrd)]
enum Topic {
    Any,
    Ledger(u32),
    Account(AccountId),
    Code(u16),
}

/// The last transaction of a window for each topic and key. Applying a thousand filters to every row would take too
/// long.
#[derive(Default)]
struct WindowIndex<'a> {
    topics: BTreeMap<Topic, Rank>,
    keys: BTreeMap<&'a [u8], Rank>,
}

impl<'a> WindowIndex<'a> {
    /// Must find every topic by which [`ChangeFilter::selects`] selects a row, or an [`EventBatch`] a record. Records
    /// are only decoded if a poll `is_filtered`.
    fn new(rows: &'a [Change], is_filtered: bool) -> WindowIndex<'a> {
        let mut index = WindowIndex::default();
        for row in rows {
            let at = (row.at.timestamp, Some(row.txn));
            let mut add_topic = |topic| _ = index.topics.insert(topic, at);
            match &row.what {
                ChangeContent::Key((key, _)) => {
                    index.keys.insert(key.as_bytes(), at);
                    continue;
                }
                ChangeContent::Transition(transition) if let Transition::Created((new, _)) = &**transition => {
                    add_topic(Topic::Code(new.code))
                }
                ChangeContent::Outcome(decided) if is_filtered => {
                    if decided.outcome != Outcome::Committed {
                        add_topic(Topic::Account(decided.id.first));
                    }
                    if let Some(record) = decided.decode_record() {
                        let subjects =
                            record.operations.iter().flat_map(|(_, operation)| operation.subjects()).flatten();
                        for account in subjects.filter_map(|subject| subject.account()) {
                            add_topic(Topic::Account(account));
                        }
                        for ledger in record.ledgers.iter().copied() {
                            add_topic(Topic::Ledger(ledger));
                        }
                        for subject in EventBatch::subjects(record) {
                            let [from, to] = subject.accounts;
                            add_topic(Topic::Account(from));
                            add_topic(Topic::Account(to));
                            add_topic(Topic::Code(subject.code));
                        }
                    }
                }
                _ => {}
            }
            if let ChangeContent::Transition(transition) = &row.what {
                add_topic(Topic::Ledger(transition.ledger()));
                for account in transition.accounts() {
                    add_topic(Topic::Account(account));
                }
            }
            if let Some((transfer, _)) = row.what.transfer_and_sides() {
                add_topic(Topic::Account(transfer.debit));
                add_topic(Topic::Account(transfer.credit));
                add_topic(Topic::Ledger(transfer.ledger));
                add_topic(Topic::Code(transfer.code));
            }
            add_topic(Topic::Any);
        }
        index
    }

    /// Whether a filter may select a row after a position.
    fn may_match(&self, filter: &ChangeFilter, after: Rank) -> bool {
        let has_key = |prefix: &[u8]| {
            let keys = self.keys.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
            keys.take_while(|(key, _)| key.starts_with(prefix)).any(|(_, at)| *at > after)
        };
        let ChangeFilter { of_ledger, ledger, account, code, keys } = filter;
        let topics = [Some(Topic::Any), ledger.map(Topic::Ledger), account.map(Topic::Account), code.map(Topic::Code)];
        let has = |topic: Topic| self.topics.get(&topic).is_some_and(|at| *at > after);
        (*of_ledger && topics.into_iter().flatten().all(has)) || keys.as_deref().is_some_and(has_key)
    }
}
