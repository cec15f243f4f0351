//! The change stream, as whole transactions.

use drachma_client::{Change, ChangeCursor, StreamOrigin};
use serde::Deserialize;

use super::stream::{AccountFilter, DEFAULT_LIMIT, PageCollector, PageEnd, StreamQuery, read};
use crate::call::{CallWith, HandlerResult};
use crate::json::changes::{ChangePage, ChangeTransaction};
use crate::json::text::{ChangeLimit, CodeFilter, LedgerId};

/// An estimate that sizes the stream's windows by `limit`. Larger windows would be wasted, because rows that do not fit
/// the response are read again for the next one.
const BYTES_PER_TRANSACTION: usize = 512;

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams))]
#[serde(deny_unknown_fields)]
pub(crate) struct ListChangesParams {
    /// A `cursor` of an earlier response, `start` (the default), or `now`.
    from: Option<String>,
    limit: Option<ChangeLimit>,
    /// Only the accounts, transfers and holds of this ledger: its name or number.
    ledger: Option<LedgerId>,
    /// Only this account, on either side of a transfer: its name if `ledger` is a name, otherwise its number.
    account: Option<String>,
    /// Only the transfers, holds and new accounts with this code.
    code: Option<CodeFilter>,
    /// Adds the changes of the keys that begin with this text; empty for all keys.
    keys: Option<String>,
}

/// List changes
///
/// Returns the changes that the user may read, as whole transactions, in the same order for every reader. Pass `cursor`
/// as the next `from`, with the same filter. Cursors never expire, and work on every node.
///
/// `has_more` is only false once everything that was acknowledged before the request has been returned. A node that
/// cannot tell answers 503. With `Prefer: wait=SECONDS`, the request is a long poll: it waits up to that long for the
/// first transaction.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/changes", tag = "changes", params(ListChangesParams),
    responses(
        (status = 200, description = "The next transactions.", body = ChangePage),
        (status = 409, description = "The cluster has lost changes before the cursor, or the next transaction is unreadable."),
        (status = 410, description = "Changes of keys after the cursor are no longer kept."),
    ),
))]
pub(crate) async fn list_changes(CallWith(mut call, params): CallWith<ListChangesParams>) -> HandlerResult {
    let ListChangesParams { from, limit, ledger, account, code, keys } = params;
    let limit = limit.map_or(DEFAULT_LIMIT, |limit| limit.0 as usize);
    let account = account.map(AccountFilter::Text);
    let query = StreamQuery {
        from,
        limit,
        bytes: limit * BYTES_PER_TRANSACTION,
        is_poll: call.prefers_to_wait(),
        of_ledger: true,
        ledger,
        account,
        code,
        keys: keys.map(Into::into),
    };
    let token_client = call.token_client();
    let mut page = Transactions { origin: token_client.origin(call.deadline).await?, all: Vec::new() };
    let PageEnd { cursor, has_more, .. } = read(&mut call, &query, &mut page).await?;
    call.ok(&ChangePage { transactions: page.all, cursor: cursor.to_string(), has_more })
}

struct Transactions<'a> {
    origin: &'a StreamOrigin,
    all: Vec<ChangeTransaction>,
}

impl PageCollector for Transactions<'_> {
    fn add(&mut self, before: ChangeCursor, rows: &[Change]) {
        self.all.extend(ChangeTransaction::new(before.cluster, self.origin, rows));
    }

    fn count(&self) -> usize {
        self.all.len()
    }
}
