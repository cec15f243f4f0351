//! Ledgers and their trial balances.

use std::sync::Arc;
use std::time::Duration;

use drachma_client::books::Page;
use serde::Deserialize;
use tokio::time::timeout_at;

use super::put_status;
use crate::call::{CallWith, HandlerResult, MAX_WAIT_SECS};
use crate::json::requests::LedgerRequest;
use crate::json::responses::{Ledger, LedgerPage, LedgerUpdatePage, TrialBalance};
use crate::json::text::{Cursor, LedgerId, LedgerName, Limit, paging};
use crate::problem::kinds;

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams))]
#[serde(deny_unknown_fields)]
pub(crate) struct LedgerNamePath {
    pub(super) ledger: LedgerName,
}

/// Define a ledger
///
/// A definition never changes, and may be repeated. Needs the permission `books` for all ledgers.
#[cfg_attr(test, utoipa::path(
    put, path = "/v1/ledgers/{ledger}", tag = "ledgers", params(LedgerNamePath), request_body = LedgerRequest,
    responses(
        (status = 201, description = "It was defined.", body = Ledger),
        (status = 200, description = "It existed with the same content.", body = Ledger),
        (status = 409, description = "The name or the number has another definition or time zone."),
    ),
))]
pub(crate) async fn define_ledger(
    CallWith(call, LedgerNamePath { ledger }): CallWith<LedgerNamePath>,
) -> HandlerResult {
    let LedgerRequest { number, scale, time_zone } = call.body()?;
    let books = call.books().await?;
    let deadline = Some(call.time_left());
    let time_zone = time_zone.map(|zone| zone.0);
    let ledger = books.define_in_zone(&ledger.0, scale, number, time_zone.as_ref(), deadline).await?;
    let calendar = books.calendar(&(&ledger.value).into(), Some(call.time_left())).await?;
    call.json(put_status(ledger.is_new), &Ledger::from((ledger.value, calendar.to_string())))
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams))]
#[serde(deny_unknown_fields)]
pub(crate) struct LedgerPath {
    pub(super) ledger: LedgerId,
}

/// Get a ledger
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/ledgers/{ledger}", tag = "ledgers", params(LedgerPath),
    responses((status = 200, description = "The ledger.", body = Ledger)),
))]
pub(crate) async fn get_ledger(CallWith(call, LedgerPath { ledger }): CallWith<LedgerPath>) -> HandlerResult {
    let books = call.books().await?;
    let ledger = books.ledger(&ledger.0, Some(call.time_left())).await?;
    let mut zones = books.time_zones(std::slice::from_ref(&ledger), Some(call.time_left())).await?;
    call.ok(&Ledger::from((ledger, zones.remove(0))))
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams))]
#[serde(deny_unknown_fields)]
pub(crate) struct ListLedgersParams {
    cursor: Option<Cursor>,
    limit: Option<Limit>,
}

/// List ledgers
///
/// Lists the defined ledgers that the user may read, by name.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/ledgers", tag = "ledgers", params(ListLedgersParams),
    responses((status = 200, description = "A page.", body = LedgerPage)),
))]
pub(crate) async fn list_ledgers(
    CallWith(call, ListLedgersParams { cursor, limit }): CallWith<ListLedgersParams>,
) -> HandlerResult {
    let books = call.books().await?;
    let Page { rows, next } = books.ledgers(&paging(cursor, limit), Some(call.time_left())).await?;
    let zones = books.time_zones(&rows, Some(call.time_left())).await?;
    call.ok(&LedgerPage::from(Page { rows: rows.into_iter().zip(zones).collect(), next }))
}

/// Get a trial balance
///
/// Adds up the ledger's accounts by code, at one moment in all groups. A user gets one at a time. For a large ledger,
/// send `Prefer: wait=30`.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/ledgers/{ledger}/trial-balance", tag = "ledgers", params(LedgerPath),
    responses((status = 200, description = "The sums.", body = TrialBalance)),
))]
pub(crate) async fn get_trial_balance(CallWith(call, LedgerPath { ledger }): CallWith<LedgerPath>) -> HandlerResult {
    let books = call.books().await?.clone();
    let permit = timeout_at(call.deadline, Arc::clone(&call.token_client().share.trial_balance).acquire_owned()).await;
    let permit =
        permit.map_err(|_| kinds::OVERLOADED.because("a node computes one trial balance at a time for each user"))?;
    // The groups continue to compute after the caller has gone, so the permit is held until they have answered.
    let adding = tokio::spawn(async move {
        let sums = books.trial_balance(&ledger.0, Some(Duration::from_secs(MAX_WAIT_SECS))).await;
        drop(permit);
        sums
    });
    let Ok(Ok(sums)) = timeout_at(call.deadline, adding).await else {
        return Err(kinds::UNAVAILABLE.because("the cluster did not answer in time"));
    };
    call.ok(&TrialBalance::from(sums?))
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams))]
#[serde(deny_unknown_fields)]
pub(crate) struct LedgerUpdatesParams {
    ledger: LedgerId,
    cursor: Option<Cursor>,
    limit: Option<Limit>,
}

/// List the updates of a ledger
///
/// Who has set its chart of accounts or its time zone, or closed a period, and when. The newest comes first.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/ledgers/{ledger}/updates", tag = "ledgers", params(LedgerUpdatesParams),
    responses((status = 200, description = "A page.", body = LedgerUpdatePage)),
))]
pub(crate) async fn list_ledger_updates(CallWith(call, params): CallWith<LedgerUpdatesParams>) -> HandlerResult {
    let paging = paging(params.cursor, params.limit);
    let page = call.books().await?.ledger_updates(&params.ledger.0, &paging, Some(call.time_left())).await?;
    call.ok(&LedgerUpdatePage::from(page))
}
