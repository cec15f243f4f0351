//! Reads a page of the change stream, for changes, events and watches. The stream arrives in *windows*: all rows
//! between two timestamps. Each request runs its own reader, so a node keeps no state for a consumer between requests.
//! Only idle long polls share a reader, their token's [`Tail`](crate::tail::Tail).

use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use drachma_client::books::{AccountRef, Books, LedgerRef};
use drachma_client::{
    AccountId, Change, ChangeCursor, ChangeFilter, ChangeWindow, Changes, ChangesError, Client, CursorError, Timestamp,
};
use drachma_protocol::message::changes::PAGE_BYTES;
use tokio::time::Instant;

use crate::call::Call;
use crate::json::text::{CodeFilter, LedgerId};
use crate::problem::{Problem, kinds};
use crate::tail::{PollPosition, STALL_TIMEOUT, WakeReason};

pub(super) const DEFAULT_LIMIT: usize = 1000;
/// The bounds of a window, in bytes.
const SMALLEST_WINDOW: usize = 64 << 10;
const LARGEST_WINDOW: usize = 4 << 20;
/// An estimate of a request's memory for each byte of its window: as rows, rendered, and as JSON.
pub(super) const MEMORY_PER_BYTE: usize = 6;
/// A long poll that times out counts as caught up if it was caught up at most this long ago.
const CURRENT_FOR: Duration = Duration::from_secs(2);
/// A response ends after this many windows, or after a long one, so that no request costs the whole history.
const MAX_WINDOWS_PER_PAGE: usize = 64;

#[derive(Default)]
pub(super) struct StreamQuery {
    pub(super) from: Option<String>,
    /// A page ends with the transaction that brings it to this many items.
    pub(super) limit: usize,
    /// An estimate of the memory of their rows.
    pub(super) bytes: usize,
    /// Whether it waits for its first item.
    pub(super) is_poll: bool,
    /// Whether it reads the changes of ledgers, which the next three fields filter.
    pub(super) of_ledger: bool,
    pub(super) ledger: Option<LedgerId>,
    pub(super) account: Option<AccountFilter>,
    pub(super) code: Option<CodeFilter>,
    pub(super) keys: Option<Bytes>,
}

pub(super) enum AccountFilter {
    /// A name if the ledger is given by its name, and otherwise a number.
    Text(String),
    /// An account of the ledger.
    Named(AccountRef),
}

/// Collects the items of a page.
pub(super) trait PageCollector: Send {
    /// Where to read for the items after a cursor.
    fn start(&self, from: ChangeCursor) -> ChangeCursor {
        from
    }

    /// A collector that applies the filter itself returns the wider filter by which the stream must be read. It then
    /// also receives the outcome of every committed transaction.
    fn take_filter(&mut self, _filter: &ChangeFilter) -> Option<ChangeFilter> {
        None
    }

    /// Adds the items, if any, of the transaction that follows the cursor `before`.
    fn add(&mut self, before: ChangeCursor, rows: &[Change]);

    fn count(&self) -> usize;
}

pub(super) struct PageEnd {
    pub(super) cursor: ChangeCursor,
    pub(super) has_more: bool,
    /// The memory of the rows behind its items.
    pub(super) bytes: usize,
}

pub(super) async fn read(
    call: &mut Call,
    query: &StreamQuery,
    items: &mut dyn PageCollector,
) -> Result<PageEnd, Problem> {
    let stopping = call.shared.stopping.clone();
    let mut reached = None;
    let ended = stopping.run_until_cancelled(follow(call, query, items, &mut reached)).await;
    call.check_token()?;
    match ended {
        Some(end) => end,
        // Only a long poll has a cursor, and it never waits once it has items.
        None => Ok(empty_page(reached.ok_or_else(|| kinds::UNAVAILABLE.because("the node is stopping"))?, true)),
    }
}

/// Reads once the token's other readers allow it. A long poll that finds nothing releases its memory, waits, and reads
/// again; meanwhile `reached` has its cursor. Readers are boxed, so that a waiting poll stays small.
async fn follow(
    call: &mut Call,
    query: &StreamQuery,
    items: &mut dyn PageCollector,
    reached: &mut Option<ChangeCursor>,
) -> Result<PageEnd, Problem> {
    let bytes = query.bytes.clamp(SMALLEST_WINDOW, LARGEST_WINDOW);
    let books = call.books().await?.clone();
    let token_client = call.token_client();
    let client = books.client();
    let filter = Box::pin(query.filter(&books, call)).await?;
    let memory = MEMORY_PER_BYTE * bytes + PAGE_BYTES * client.map().groups.len();
    let wider = items.take_filter(&filter);
    let mut first_cursor = None;
    let source = wider.as_ref().unwrap_or(&filter);
    loop {
        let read = Box::pin(async {
            let busy = || kinds::UNAVAILABLE.because("the token's earlier requests for changes have not ended");
            let _turn = token_client.tail.acquire(memory, call.deadline).await.ok_or_else(busy)?;
            call.reserve(memory)?;
            let from = match *reached {
                Some(cursor) => cursor,
                None => {
                    let from = query.start(client, call).await?;
                    items.start(from)
                }
            };
            let mut changes = client.changes(from, source.clone(), Some(call.time_left())).await?.window_bytes(bytes);
            if wider.is_some() {
                changes = changes.with_all_commits();
            }
            first_cursor.get_or_insert(changes.cursor());
            if !query.is_poll {
                changes.stop_at(Some(current_cut(client, call.time_left()).await?));
            }
            fill_page(changes, call, items, query, bytes).await
        });
        let position = match (read.await, *reached) {
            (Ok(ReadOutcome::Page(end)), _) => return Ok(end),
            (Ok(ReadOutcome::Idle(position)), _) => position,
            // It was woken too late to read.
            (Err(_), Some(cursor)) if call.time_left().is_zero() => return Ok(empty_page(cursor, true)),
            (Err(problem), _) => return Err(problem),
        };
        // A waiting poll gives back the memory of its reader.
        call.reserve(0)?;
        *reached = Some(position.cursor);
        let (PollPosition { cursor, current_at }, wake) =
            token_client.tail.wait(client, &filter, source, position, call.deadline).await;
        *reached = Some(cursor);
        match wake {
            WakeReason::Read => {}
            _ if current_at.is_some_and(|at| at.elapsed() < CURRENT_FOR) => return Ok(empty_page(cursor, false)),
            WakeReason::Stalled(error) if first_cursor == Some(cursor) => return Err(error.into()),
            WakeReason::TimedOut if first_cursor == Some(cursor) => {
                return Err(kinds::UNAVAILABLE.because("the cluster did not answer in time"));
            }
            // Without the leaders' confirmation, the page must not claim to be current. If the problem lasts, the next
            // request reports it.
            WakeReason::Stalled(_) | WakeReason::TimedOut => return Ok(empty_page(cursor, true)),
        }
    }
}

fn empty_page(cursor: ChangeCursor, has_more: bool) -> PageEnd {
    PageEnd { cursor, has_more, bytes: 0 }
}

/// A timestamp above all that is acknowledged.
async fn current_cut(client: &Client, wait: Duration) -> Result<Timestamp, Problem> {
    let cut = client.cut(None, Some(wait)).await;
    cut.map_err(|status| Problem::from(drachma_client::books::Error::Unknown(status)))
}

/// The cursor after all that is acknowledged. Every change before it has been applied, so later reads see it. Only a
/// reader of keys needs to get beyond the last permanent row.
pub(super) async fn now(client: &Client, has_keys: bool, wait: Duration) -> Result<ChangeCursor, Problem> {
    let until = Instant::now() + wait;
    let cut = current_cut(client, wait).await?;
    let cursor = client.cursor_at(cut, Some(until.saturating_duration_since(Instant::now()))).await?;
    Ok(if has_keys { cursor.advanced_to(cut) } else { cursor })
}

/// This node's clock, which timestamps roughly follow.
fn clock() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

impl StreamQuery {
    async fn start(&self, client: &Client, call: &Call) -> Result<ChangeCursor, Problem> {
        let from = match self.from.as_deref() {
            None | Some("start") => ChangeCursor::start(client.cluster()),
            Some("now") => now(client, self.keys.is_some(), call.time_left()).await?,
            Some(cursor) => cursor.parse().map_err(ChangesError::Cursor)?,
        };
        client.require_past(from, Some(call.time_left())).await?;
        Ok(from)
    }

    async fn filter(&self, books: &Books, call: &Call) -> Result<ChangeFilter, Problem> {
        let (ledger, named_ledger) = match self.ledger.as_ref().map(|ledger| &ledger.0) {
            None => (None, None),
            Some(LedgerRef::Number(number)) => (Some(*number), None),
            Some(name) => {
                let number = books.ledger(name, Some(call.time_left())).await?.number;
                (Some(number), Some(number))
            }
        };
        let account = |text: &str| match named_ledger {
            Some(ledger) => {
                text.parse::<AccountRef>().map(|account| account.id(ledger)).map_err(|error| error.to_string())
            }
            None => (text.strip_prefix('~').unwrap_or(text).parse().map(AccountId))
                .map_err(|_| "expected an account's number; its name needs the name of its `ledger`".to_owned()),
        };
        let account = self.account.as_ref().map(|given| match given {
            AccountFilter::Text(text) => account(text),
            AccountFilter::Named(name) => {
                ledger.map(|ledger| name.id(ledger)).ok_or_else(|| "it needs `ledger`".to_owned())
            }
        });
        let account = account.transpose();
        Ok(ChangeFilter {
            of_ledger: self.of_ledger,
            ledger,
            account: account.map_err(|cause| Problem::invalid("account", cause))?,
            code: self.code.as_ref().map(|code| code.0),
            keys: self.keys.clone(),
        })
    }
}

/// The result of a request's own reader.
enum ReadOutcome {
    Page(PageEnd),
    /// A long poll has reached the present without an item.
    Idle(PollPosition),
}

/// Whether a window ends at or shortly before the present. In a busy cluster, few end exactly at it.
fn is_recent(window: &ChangeWindow) -> bool {
    window.is_current || Duration::from_nanos(window.until.0) + CURRENT_FOR >= clock()
}

/// Reads until the page has its limit of items or `bytes` of rows, the stream stops, or the time or the work of a
/// request is used up. A long poll ends with its first items.
async fn fill_page(
    mut changes: Changes,
    call: &Call,
    items: &mut dyn PageCollector,
    query: &StreamQuery,
    bytes: usize,
) -> Result<ReadOutcome, Problem> {
    let from = changes.cursor();
    let StreamQuery { limit, is_poll, .. } = *query;
    let mut cursor = from;
    let mut used = 0;
    let mut windows = 0;
    let may_wait = || !call.time_left().is_zero() && !call.shared.is_cut_off.load(Ordering::Relaxed);
    let has_more = 'windows: loop {
        let window = match changes.next(Some(call.time_left().min(STALL_TIMEOUT))).await {
            Ok(Some(window)) => window,
            Ok(None) => break false,
            Err(ChangesError::Waiting(_)) if may_wait() => continue,
            // The caller gets what was read. If the problem lasts, the next request reports it.
            Err(ChangesError::Waiting(_)) if cursor != from => break true,
            Err(_) if items.count() > 0 => break true,
            Err(error) => return Err(error.into()),
        };
        for rows in window.transactions() {
            if items.count() >= limit || used >= bytes {
                break 'windows true;
            }
            let count = items.count();
            items.add(cursor, rows);
            if items.count() > count {
                used += rows.iter().map(Change::bytes).sum::<usize>();
            }
            cursor = rows.first().map_or(cursor, |row| ChangeCursor::after(cursor.cluster, row));
        }
        cursor = changes.cursor();
        if is_poll && items.count() > 0 {
            break !window.is_current;
        }
        if is_poll && is_recent(&window) {
            return Ok(ReadOutcome::Idle(PollPosition { cursor, current_at: window.is_current.then(Instant::now) }));
        }
        windows += 1;
        // A page ends early only once its cursor has moved, so that a client always makes progress.
        if cursor != from && (call.time_left().is_zero() || window.is_long || windows >= MAX_WINDOWS_PER_PAGE) {
            break true;
        }
        // The windows of the opening accounts need no I/O, and a narrow filter may pass over millions of them.
        tokio::task::yield_now().await;
    };
    Ok(ReadOutcome::Page(PageEnd { cursor, has_more, bytes: used }))
}

impl From<ChangesError> for Problem {
    fn from(error: ChangesError) -> Problem {
        let cause = error.to_string();
        match error {
            ChangesError::Cursor(CursorError::Diverged(_) | CursorError::Lost) => {
                kinds::CURSOR_DIVERGED.because(cause).in_parameter("from")
            }
            ChangesError::Cursor(_) => Problem::invalid("from", cause),
            ChangesError::KeysTrimmed(_) => kinds::KEYS_TRIMMED.problem().in_parameter("keys"),
            ChangesError::Denied => kinds::DENIED.because(cause),
            ChangesError::Unreadable { .. } => kinds::UNREADABLE_CHANGE.because(cause),
            ChangesError::Waiting(_) | ChangesError::Stream(_) => kinds::UNAVAILABLE.because(cause),
        }
    }
}
