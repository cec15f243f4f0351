//! Accounts, their statements, updates and holds, and consistent reads.

use std::sync::Arc;

use drachma_client::books::{
    AccountRef, Calendar, CursorKind, DateBasis, Error, LedgerRef, Period, Read, ReadValue, STATEMENT_LIMIT,
};
use drachma_protocol::model::StatementEntry;
use serde::Deserialize;

use super::reports::MAX_REPORT_WAIT_SECS;
use super::{csv, put_status};
use crate::call::{Call, CallWith, HandlerResult, Nothing, memory_of_records};
use crate::json::keys::KeyValue;
use crate::json::requests::{AccountChange, AccountRequest, ReadsRequest};
use crate::json::responses::{Account, AccountPage, HoldPage, ReadsResponse, ScanPage, Statement, UpdatePage};
use crate::json::text::{AccountName, CodeFilter, Cursor, DateOrTime, LedgerId, LedgerName, Limit, Pattern, paging};
use crate::problem::{Problem, kinds};

/// The memory for reading and sorting the longest period.
const PERIOD_MEMORY: usize = STATEMENT_LIMIT as usize * (size_of::<StatementEntry>() + 16);
/// Maximum size of a statement as CSV, in bytes. Only very long texts reach it before the limit on entries.
const FILE_LIMIT: usize = 32 << 20;
const FILE_TIMED_OUT: &str =
    "The file did not finish in time. A large one needs `Prefer: wait=900`, and all groups must respond.";

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams))]
#[serde(deny_unknown_fields)]
pub(crate) struct AccountPath {
    ledger: LedgerName,
    name: AccountName,
}

/// Create an account
///
/// May be repeated. Needs the permission `open`, and `issue` for an account without a floor.
#[cfg_attr(test, utoipa::path(
    put, path = "/v1/ledgers/{ledger}/accounts/{name}", tag = "accounts", params(AccountPath),
    request_body = Option<AccountRequest>,
    responses(
        (status = 201, description = "It was created.", body = Account),
        (status = 200, description = "It existed with the same content.", body = Account),
        (status = 409, description = "It exists with other content, or its group is full."),
    ),
))]
pub(crate) async fn create_account(
    CallWith(call, AccountPath { ledger, name }): CallWith<AccountPath>,
) -> HandlerResult {
    let create = call.optional_body::<AccountRequest>()?.create(ledger, name);
    let account = call.books().await?.create(&create, Some(call.time_left())).await?;
    call.json(put_status(account.is_new), &Account::from(account.value))
}

/// Close or reopen an account
///
/// Needs the permission `control`. A freeze, an overdraft limit and metadata are set by `update` in `POST /v1/transactions`.
#[cfg_attr(test, utoipa::path(
    patch, path = "/v1/ledgers/{ledger}/accounts/{name}", tag = "accounts", params(AccountPath),
    request_body = AccountChange,
    responses(
        (status = 200, description = "The account afterwards.", body = Account),
        (status = 409, description = "It has a balance or holds."),
    ),
))]
pub(crate) async fn update_account(
    CallWith(call, AccountPath { ledger, name }): CallWith<AccountPath>,
) -> HandlerResult {
    let AccountChange { closed } = call.body()?;
    let account = call.books().await?.set_closed(&ledger.0.into(), &name.0, closed, Some(call.time_left())).await?;
    call.ok(&Account::from(account))
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams))]
#[serde(deny_unknown_fields)]
pub(crate) struct AccountParams {
    ledger: LedgerId,
    name: AccountName,
    /// Returns the balance of everything before this date.
    at: Option<DateOrTime>,
    dates: Option<Dates>,
    include: Option<Include>,
}

/// `metadata` adds the account's metadata.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub(crate) enum Include {
    Metadata,
}

/// Get an account
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/ledgers/{ledger}/accounts/{name}", tag = "accounts", params(AccountParams),
    responses((status = 200, description = "The account.", body = Account)),
))]
pub(crate) async fn get_account(
    CallWith(mut call, AccountParams { ledger, name, at, dates, include }): CallWith<AccountParams>,
) -> HandlerResult {
    if include.is_some() {
        call.reserve(VALUES_MEMORY)?;
    }
    let books = call.books().await?;
    let deadline = Some(call.time_left());
    let account = match at {
        Some(at) => {
            let calendar = books.calendar_of_request(&ledger.0, &[Some(at.0)], deadline).await?;
            let at = calendar.resolve(at.0);
            let dates = if dates == Some(Dates::Effective) { DateBasis::Effective } else { DateBasis::Posted };
            let past = books.account_at(&ledger.0, &name.0, at, dates, Some(call.time_left())).await?;
            Account::from(past).at(at, dates, &calendar)
        }
        None if dates.is_some() => {
            return Err(Problem::invalid("dates", "`dates` needs `at`"));
        }
        None => Account::from(books.account(&ledger.0, &name.0, deadline).await?),
    };
    let account = match include {
        Some(Include::Metadata) => {
            account.with_metadata(books.metadata(&ledger.0, &name.0, Some(call.time_left())).await?)
        }
        None => account,
    };
    call.ok(&account)
}

/// `name` sorts by the bytes of the names, and leaves out accounts without a name. `match` implies it.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub(crate) enum AccountOrder {
    Name,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams))]
#[serde(deny_unknown_fields)]
pub(crate) struct ListAccountsParams {
    ledger: LedgerId,
    code: Option<CodeFilter>,
    order: Option<AccountOrder>,
    #[serde(rename = "match")]
    pattern: Option<Pattern>,
    cursor: Option<Cursor>,
    limit: Option<Limit>,
}

/// List accounts
///
/// In no particular order, unless `order` or `match` is given. The balances are not those of one moment: for that, use
/// `POST /v1/reads`.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/ledgers/{ledger}/accounts", tag = "accounts", params(ListAccountsParams),
    responses((status = 200, description = "A page.", body = AccountPage)),
))]
pub(crate) async fn list_accounts(CallWith(call, params): CallWith<ListAccountsParams>) -> HandlerResult {
    let ListAccountsParams { ledger, code, order, pattern, cursor, limit } = params;
    let code = code.map(|code| code.0);
    let pattern = pattern.map(|pattern| pattern.0);
    let paging = paging(cursor, limit);
    let books = call.books().await?;
    let deadline = Some(call.time_left());
    let page = if order.is_some()
        || pattern.is_some()
        || paging.cursor.as_ref().is_some_and(|cursor| cursor.has_kind(CursorKind::Sorted))
    {
        books.accounts_by_name(&ledger.0, pattern.as_ref(), code, &paging, deadline).await?
    } else {
        books.accounts(&ledger.0, code, &paging, deadline).await?
    };
    call.ok(&AccountPage::from(page))
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams))]
#[serde(deny_unknown_fields)]
pub(crate) struct ListHoldsParams {
    ledger: LedgerId,
    name: AccountName,
    cursor: Option<Cursor>,
    limit: Option<Limit>,
}

/// List open holds
///
/// Those from the account and those for it, oldest first.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/ledgers/{ledger}/accounts/{name}/holds", tag = "accounts", params(ListHoldsParams),
    responses((status = 200, description = "A page.", body = HoldPage)),
))]
pub(crate) async fn list_holds(
    CallWith(mut call, ListHoldsParams { ledger, name, cursor, limit }): CallWith<ListHoldsParams>,
) -> HandlerResult {
    let paging = paging(cursor, limit);
    call.reserve_records(paging.limit)?;
    let page = call.books().await?.holds(&ledger.0, &name.0, &paging, Some(call.time_left())).await?;
    call.ok(&HoldPage::from(page))
}

/// Which date of a transfer counts; `posted` by default, except in reports.
#[derive(Deserialize, PartialEq)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub(crate) enum Dates {
    Posted,
    Effective,
}

/// `asc`, the default, has the oldest entry first.
#[derive(Deserialize, PartialEq)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub(crate) enum Order {
    Asc,
    Desc,
}

/// The format of the response; by default the one that `Accept` names, or else `json`.
#[derive(Deserialize, PartialEq)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub(crate) enum Format {
    Json,
    Csv,
}

impl Format {
    pub(super) fn is_csv(format: Option<Format>, call: &Call) -> bool {
        format.map_or_else(|| call.prefers_csv(), |format| format == Format::Csv)
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams))]
#[serde(deny_unknown_fields)]
pub(crate) struct ListEntriesParams {
    ledger: LedgerId,
    name: AccountName,
    /// The start of the period, inclusive.
    since: Option<DateOrTime>,
    /// The end of the period, exclusive.
    until: Option<DateOrTime>,
    dates: Option<Dates>,
    order: Option<Order>,
    format: Option<Format>,
    cursor: Option<Cursor>,
    limit: Option<Limit>,
}

/// Get a statement
///
/// Lists the posted transfers of a period, with the opening, running and closing balance. The first page in JSON also
/// has the period's updates of the account.
///
/// By effective dates, it is sorted by them, and all pages show the period as it was at the first. As CSV, it is the
/// whole period, whatever the `limit`. In both cases, a period with more than 100,000 entries is refused.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/ledgers/{ledger}/accounts/{name}/entries", tag = "accounts", params(ListEntriesParams),
    responses((
        status = 200, description = "A page.",
        content((Statement = "application/json"), (String = "text/csv")),
        headers(
            ("Drachma-Complete" = String, description = "With CSV: `true` or `false`, like `complete` in JSON."),
            ("Drachma-Dates" = String, description = "With CSV: `posted` or `effective`."),
            ("Drachma-Time-Zone" = String, description = "With CSV: the ledger's time zone."),
        ),
    )),
))]
pub(crate) async fn list_entries(CallWith(mut call, params): CallWith<ListEntriesParams>) -> HandlerResult {
    let ListEntriesParams { ledger, name, since, until, dates, order, format, cursor, limit } = params;
    let bounds = [&since, &until].map(|date| date.as_ref().map(|date| date.0));
    let calendar = call.books().await?.calendar_of_request(&ledger.0, &bounds, Some(call.time_left())).await?;
    let period = Period {
        since: since.map(|since| calendar.resolve(since.0)),
        until: until.map(|until| calendar.resolve(until.0)),
        effective: dates.map(|dates| dates == Dates::Effective),
        newest: order.map(|order| order == Order::Desc),
    };
    if Format::is_csv(format, &call) {
        if cursor.is_some() {
            return Err(Problem::invalid("cursor", "a CSV file has no pages"));
        }
        let shared = Arc::clone(&call.shared);
        let writing = Box::pin(statement_file(call, &ledger.0, &name.0, period, &calendar));
        let response = shared.stopping.run_until_cancelled(writing).await;
        return response.ok_or_else(|| kinds::UNAVAILABLE.because("this node is stopping"))?;
    }
    let paging = paging(cursor, limit);
    let sorting = if period.dates(paging.cursor.as_ref()) == DateBasis::Effective { PERIOD_MEMORY } else { 0 };
    call.reserve(sorting + memory_of_statement(paging.limit, paging.cursor.is_none()))?;
    let statement = call.books().await?.statement(&ledger.0, &name.0, period, &paging, Some(call.time_left())).await?;
    call.ok(&Statement::new(statement, &calendar))
}

/// Responds with a whole statement as CSV. It is not streamed, because a failure halfway would leave the caller with
/// status 200 and a file that looks whole.
async fn statement_file(
    mut call: Call,
    ledger: &LedgerRef,
    account: &AccountRef,
    period: Period,
    calendar: &Calendar,
) -> HandlerResult {
    let problem = |error| match error {
        Error::Unknown(_) => kinds::UNAVAILABLE.with_detail(FILE_TIMED_OUT.to_owned()),
        error => Problem::from(error),
    };
    let reading = PERIOD_MEMORY + memory_of_records(STATEMENT_LIMIT);
    call.allow_wait(MAX_REPORT_WAIT_SECS);
    call.reserve(reading)?;
    let books = call.books().await?;
    let mut statement =
        books.whole_statement(ledger, account, period, Some(call.time_left())).await.map_err(problem)?;
    let mut text = csv::STATEMENT_HEADER.to_owned();
    while let Some(entries) = statement.next_entries(Some(call.time_left())).await.map_err(problem)? {
        text += &csv::of_entries(&entries, period.dates(None), calendar);
        check_file_size(text.len())?;
        call.reserve(reading + text.len())?;
    }
    csv::respond(call, "attachment; filename=statement.csv", text, period.dates(None), calendar, statement.complete)
}

fn check_file_size(bytes: usize) -> Result<(), Problem> {
    if bytes > FILE_LIMIT {
        let detail = format!("A CSV file has at most {} MiB. Choose a shorter period.", FILE_LIMIT >> 20);
        return Err(kinds::TOO_MANY_LINES.with_detail(detail));
    }
    Ok(())
}

/// The first page also reads as many updates as entries.
fn memory_of_statement(limit: u32, is_first_page: bool) -> usize {
    memory_of_records(limit) * if is_first_page { 2 } else { 1 }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams))]
#[serde(deny_unknown_fields)]
pub(crate) struct ListUpdatesParams {
    ledger: LedgerId,
    name: AccountName,
    /// The start of the period, inclusive.
    since: Option<DateOrTime>,
    /// The end of the period, exclusive.
    until: Option<DateOrTime>,
    order: Option<Order>,
    cursor: Option<Cursor>,
    limit: Option<Limit>,
}

/// List the updates of an account
///
/// Who has changed its freeze, its overdraft limit or its metadata, and when. Forced transfers are marked in its
/// statement.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/ledgers/{ledger}/accounts/{name}/updates", tag = "accounts", params(ListUpdatesParams),
    responses((status = 200, description = "A page.", body = UpdatePage)),
))]
pub(crate) async fn list_updates(CallWith(mut call, params): CallWith<ListUpdatesParams>) -> HandlerResult {
    let ListUpdatesParams { ledger, name, since, until, order, cursor, limit } = params;
    let bounds = [&since, &until].map(|date| date.as_ref().map(|date| date.0));
    let calendar = call.books().await?.calendar_of_request(&ledger.0, &bounds, Some(call.time_left())).await?;
    let since = since.map(|since| calendar.resolve(since.0));
    let until = until.map(|until| calendar.resolve(until.0));
    let newest = order.map(|order| order == Order::Desc);
    let period = Period { since, until, effective: None, newest };
    let paging = paging(cursor, limit);
    call.reserve_records(paging.limit)?;
    let page = call.books().await?.updates(&ledger.0, &name.0, period, &paging, Some(call.time_left())).await?;
    call.ok(&UpdatePage::from(page))
}

/// An estimate of the keys and values that a snapshot may return.
pub(super) const VALUES_MEMORY: usize = 4 << 20;

/// Read a consistent snapshot
///
/// Reads accounts, keys and ranges of keys as of one moment, in any groups.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/reads", tag = "accounts", request_body = ReadsRequest,
    responses((status = 200, description = "The snapshot.", body = ReadsResponse)),
))]
pub(crate) async fn read(CallWith(mut call, Nothing {}): CallWith<Nothing>) -> HandlerResult {
    let (reads, wants_hex) = call.body::<ReadsRequest>()?.reads()?;
    if !reads.iter().all(|read| matches!(read, Read::Account(..))) {
        call.reserve(VALUES_MEMORY)?;
    }
    let found = call.books().await?.read(&reads, Some(call.time_left())).await;
    // The accounts come first, and the other reads have been checked.
    let found = found.map_err(|error| Problem::from(error).within("/accounts"))?;
    let mut response = ReadsResponse::default();
    for ((read, found), wants_hex) in reads.iter().zip(found).zip(wants_hex) {
        match (read, found) {
            (_, ReadValue::Account(Some(account))) => response.accounts.push(Account::from(*account)),
            (Read::Key(key), ReadValue::Value(entry)) => {
                response.keys.push(KeyValue::new(key, entry.as_ref(), wants_hex))
            }
            (_, ReadValue::Rows(rows)) => response.scans.push(ScanPage::new(&rows, wants_hex)),
            _ => return Err(kinds::NO_SUCH_ACCOUNT.problem().at(&format!("/accounts/{}", response.accounts.len()))),
        }
    }
    call.ok(&response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_page_of_a_statement_reserves_memory_for_its_updates() {
        let list = memory_of_records(100);
        assert_eq!([true, false].map(|is_first_page| memory_of_statement(100, is_first_page)), [2 * list, list]);
    }

    #[test]
    fn a_file_beyond_its_limit_is_refused() {
        assert!(check_file_size(32 << 20).is_ok());
        assert!(check_file_size((32 << 20) + 1).is_err());
    }
}
