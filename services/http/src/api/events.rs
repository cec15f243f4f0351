//! Events. They are read like [changes](super::changes), and get their names in one round of lookups for each page.

use drachma_client::books::EventBatch;
use drachma_client::{Change, ChangeCursor, ChangeFilter};
use serde::Deserialize;

use super::stream::{AccountFilter, DEFAULT_LIMIT, MEMORY_PER_BYTE, PageCollector, PageEnd, StreamQuery, read};
use crate::call::{CallWith, HandlerResult, memory_of_records};
use crate::json::events::{Event, EventPage};
use crate::json::responses::Account;
use crate::json::text::{AccountName, CodeFilter, EventLimit, EventTypes, LedgerId, Pattern};
use crate::tail::STALL_TIMEOUT;

/// An estimate of the rows of a named payment.
const BYTES_PER_EVENT: usize = 1024;

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams))]
#[serde(deny_unknown_fields)]
pub(crate) struct ListEventsParams {
    /// A `cursor` of an earlier response or event, `start` (the default), or `now`.
    from: Option<String>,
    limit: Option<EventLimit>,
    /// Only the events of this ledger: its name or number.
    ledger: Option<LedgerId>,
    /// Only this account of `ledger`, on either side of a transfer.
    account: Option<AccountName>,
    /// Only the transfers, holds and new accounts with this code.
    code: Option<CodeFilter>,
    #[serde(rename = "type")]
    kinds: Option<EventTypes>,
    /// Adds `accounts`: the present amounts of those accounts in the events whose names match.
    balances: Option<Pattern>,
}

impl PageCollector for EventBatch {
    fn start(&self, from: ChangeCursor) -> ChangeCursor {
        EventBatch::start(from)
    }

    fn take_filter(&mut self, filter: &ChangeFilter) -> Option<ChangeFilter> {
        self.select(filter);
        Some(EventBatch::source(filter))
    }

    fn add(&mut self, before: ChangeCursor, rows: &[Change]) {
        self.push(before, rows);
    }

    fn count(&self) -> usize {
        self.len()
    }
}

/// List events
///
/// Returns what has happened in the ledgers that the user may read, oldest first, with names and decimal amounts. Pass
/// `cursor` as the next `from`, with the same filter. The cursors are those of the change stream: they never expire,
/// and work on every node.
///
/// `has_more` is only false once everything that was acknowledged before the request has been returned. With
/// `Prefer: wait=SECONDS`, the request is a long poll: it waits up to that long for the first event.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/events", tag = "changes", params(ListEventsParams),
    responses(
        (status = 200, description = "The next events.", body = EventPage),
        (status = 409, description = "The cluster has lost changes before the cursor, or the next transaction is unreadable."),
    ),
))]
pub(crate) async fn list_events(CallWith(mut call, params): CallWith<ListEventsParams>) -> HandlerResult {
    let ListEventsParams { from, limit, ledger, account, code, kinds, balances } = params;
    let limit = limit.map_or(DEFAULT_LIMIT, |limit| limit.0 as usize);
    let account = account.map(|name| AccountFilter::Named(name.0));
    let query = StreamQuery {
        from,
        limit,
        bytes: limit * BYTES_PER_EVENT,
        is_poll: call.prefers_to_wait(),
        of_ledger: true,
        ledger,
        account,
        code,
        keys: None,
    };
    let mut batch = EventBatch::new(call.grant().await?).only(&kinds.map(|kinds| kinds.0).unwrap_or_default());
    let PageEnd { cursor, has_more, bytes } = read(&mut call, &query, &mut batch).await?;

    let lookups = batch.lookups();
    call.reserve(MEMORY_PER_BYTE * bytes + memory_of_records(lookups.records.len() as u32))?;
    // Reading may have used up the request's time. Without more, a slow reader would never get past this page.
    let books = call.books().await?;
    let deadline = Some(call.time_left().max(STALL_TIMEOUT));
    let known = Box::pin(books.look_up_all(&lookups, deadline)).await?;
    let events = batch.finish(&known);
    let accounts = match balances {
        Some(pattern) => Some(Box::pin(books.balances(&events, &pattern.0, deadline)).await?),
        None => None,
    };
    let accounts = accounts.map(|all| all.into_iter().map(Account::from).collect());
    let data = events.into_iter().map(Event::from).collect();
    call.ok(&EventPage { data, cursor: cursor.to_string(), has_more, accounts })
}
