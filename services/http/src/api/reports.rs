//! Charts of accounts, reports, and closed periods.

use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderName, HeaderValue};
use drachma_client::books::{Books, DateBasis, Error, GroupBy, LedgerRef, ReportRequest};
use serde::Deserialize;
use tokio::time::timeout_at;

use super::accounts::{Dates, Format};
use super::csv;
use super::ledgers::{LedgerNamePath, LedgerPath};
use crate::call::{Call, CallWith, HandlerResult};
use crate::json::reports::{Chart, ClosePeriodRequest, ClosedPeriod, Closing, Report};
use crate::json::text::{DateTime, Depth, Flag, LedgerId, Pattern};
use crate::problem::{Problem, kinds};

const COMPLETE: HeaderName = HeaderName::from_static("drachma-complete");

/// The longest `Prefer: wait` for a report or a closing, in seconds.
const MAX_REPORT_WAIT_SECS: u64 = 900;
const REPORT_TIMED_OUT: &str = "The report did not finish in time. A large one needs `Prefer: wait=900`, and every move of a shard or an \
    account restarts it.";
const CLOSING_TIMED_OUT: &str = "The closing did not finish in time. Repeat it; until then, some groups may reject late transfers, and \
    reports may not be complete. It needs every group, and waits for transactions in doubt.";

/// Set a chart of accounts
///
/// Replaces the ledger's chart, which regroups all reports, also those of the past. Needs the role `manager` for the
/// ledger.
#[cfg_attr(test, utoipa::path(
    put, path = "/v1/ledgers/{ledger}/chart", tag = "reports", params(LedgerNamePath), request_body = Chart,
    responses((status = 200, description = "The chart.", body = Chart)),
))]
pub(crate) async fn set_chart(CallWith(call, LedgerNamePath { ledger }): CallWith<LedgerNamePath>) -> HandlerResult {
    let chart = call.body::<Chart>()?.checked()?;
    call.books().await?.set_chart(&ledger.0.into(), &chart, Some(call.time_left())).await?;
    call.ok(&Chart::from(&chart))
}

/// Get a chart of accounts
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/ledgers/{ledger}/chart", tag = "reports", params(LedgerPath),
    responses((status = 200, description = "The chart.", body = Chart)),
))]
pub(crate) async fn get_chart(CallWith(call, LedgerPath { ledger }): CallWith<LedgerPath>) -> HandlerResult {
    let chart = call.books().await?.chart(&ledger.0, Some(call.time_left())).await?;
    call.ok(&Chart::from(&chart.ok_or_else(|| kinds::NO_SUCH_CHART.problem())?))
}

/// What the lines of a report are: those of the ledger's `chart`, or the accounts' `code` or `name`. The default is
/// `chart`, or with `depth`, `name`.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub(crate) enum ReportBy {
    Chart,
    Code,
    Name,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams))]
#[serde(deny_unknown_fields)]
pub(crate) struct ReportParams {
    ledger: LedgerId,
    by: Option<ReportBy>,
    depth: Option<Depth>,
    #[serde(rename = "match")]
    pattern: Option<Pattern>,
    /// Only the accounts of the chart's line with this label, or `unassigned`. All amounts then have the sign of that
    /// line.
    line: Option<String>,
    /// The start of the period, inclusive.
    since: Option<DateTime>,
    /// The end of the period, exclusive.
    until: Option<DateTime>,
    dates: Option<Dates>,
    /// With `false`, there are no opening and closing amounts, and only the period's transfers are read.
    balances: Option<Flag>,
    /// With `true`, the transfers are added up even if the totals of a closed period are kept.
    recompute: Option<Flag>,
    format: Option<Format>,
}

/// Get a report
///
/// Adds up a ledger's accounts by line, at one moment in all groups. By chart, the closing amounts are the balance
/// sheet, and the changes are the income statement. It has at most 10,000 lines. A user gets one at a time, and
/// `Prefer: wait` may be up to 900.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/ledgers/{ledger}/report", tag = "reports", params(ReportParams),
    responses((
        status = 200, description = "The report.",
        content((Report = "application/json"), (String = "text/csv")),
        headers(("Drachma-Complete" = String, description = "With CSV: `true` or `false`, like `complete` in JSON.")),
    )),
))]
pub(crate) async fn get_report(CallWith(mut call, params): CallWith<ReportParams>) -> HandlerResult {
    let ReportParams { ledger, by, depth, pattern, line, since, until, dates, balances, recompute, format } = params;
    let by = match (by, depth) {
        (None | Some(ReportBy::Chart), None) => GroupBy::Chart,
        (Some(ReportBy::Code), None) => GroupBy::Code,
        (None | Some(ReportBy::Name), depth) => GroupBy::Name(depth.map_or(u8::MAX, |depth| depth.0)),
        (Some(_), Some(_)) => {
            return Err(kinds::INVALID_REQUEST.because("`depth` needs by=name").in_parameter("depth"));
        }
    };
    let request = ReportRequest {
        by,
        pattern: pattern.map(|pattern| pattern.0),
        line,
        since: since.map(|since| since.0),
        until: until.map(|until| until.0),
        dates: if dates == Some(Dates::Effective) { DateBasis::Effective } else { DateBasis::Posted },
        balances: balances.is_none_or(|flag| flag.0),
        recompute: recompute.is_some_and(|flag| flag.0),
    };
    call.allow_wait(MAX_REPORT_WAIT_SECS);
    let report =
        with_report_permit(&mut call, |books, left| async move { books.report(&ledger.0, &request, left).await })
            .await?;
    if Format::is_csv(format, &call) {
        let mut response = csv::respond(call, "attachment; filename=report.csv", csv::of_report(&report.lines))?;
        let complete = if report.complete { "true" } else { "false" };
        response.headers_mut().insert(COMPLETE, HeaderValue::from_static(complete));
        return Ok(response);
    }
    call.ok(&Report::from(report))
}

/// Runs a computation that reads a whole ledger, once it is the user's turn. `work` gets the time that is left.
async fn with_report_permit<T, F: Future<Output = Result<T, Error>>>(
    call: &mut Call,
    work: impl FnOnce(Books, Option<Duration>) -> F,
) -> Result<T, Problem> {
    let shared = Arc::clone(&call.shared);
    let session = call.session();
    let computing = async {
        let turn = timeout_at(call.deadline, session.share.report.acquire()).await;
        let _turn =
            turn.map_err(|_| kinds::OVERLOADED.because("a node computes one report at a time for each user"))?;
        let memory = timeout_at(call.deadline, call.charge.add_report()).await;
        let _memory = memory.map_err(|_| kinds::OVERLOADED.because("other requests use the memory for reports"))?;
        let books = call.books().await?.clone();
        work(books, Some(call.time_left())).await.map_err(|error| match error {
            Error::Unknown(_) if call.time_left().is_zero() => {
                kinds::UNAVAILABLE.with_detail(REPORT_TIMED_OUT.to_owned())
            }
            error => error.into(),
        })
    };
    let result = shared.stopping.run_until_cancelled(computing).await;
    result.ok_or_else(|| kinds::UNAVAILABLE.because("this node is stopping"))?
}

/// Close a period
///
/// Closes the ledger before a date, for good: transfers with an earlier `effective_at` are rejected with
/// `period_closed`, and reports by effective dates become `complete`. It then computes and keeps the totals of the
/// chart, for which `Prefer: wait` may be up to 900. Needs the role `manager` for the ledger. After a 503, repeat it;
/// that is always safe.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/ledgers/{ledger}/close-period", tag = "reports", params(LedgerNamePath),
    request_body = ClosePeriodRequest,
    responses(
        (status = 200, description = "The period is closed, by this request or an earlier one.", body = ClosedPeriod),
        (status = 409, description = "The ledger is closed up to a later date."),
    ),
))]
pub(crate) async fn close_period(
    CallWith(mut call, LedgerNamePath { ledger }): CallWith<LedgerNamePath>,
) -> HandlerResult {
    let ClosePeriodRequest { before, keep_totals } = call.body()?;
    let ledger = LedgerRef::from(ledger.0);
    call.allow_wait(MAX_REPORT_WAIT_SECS);
    let closing = call.books().await?.close_period(&ledger, before.0, Some(call.time_left()));
    match call.shared.stopping.run_until_cancelled(closing).await {
        Some(Ok(_)) => {}
        None | Some(Err(Error::Unknown(_))) => return Err(kinds::UNAVAILABLE.with_detail(CLOSING_TIMED_OUT.to_owned())),
        Some(Err(error)) => return Err(error.into()),
    }
    // The period is closed whatever becomes of its totals, and an error would say otherwise.
    let totals_kept = keep_totals != Some(false)
        && with_report_permit(&mut call, |books, left| async move { books.keep_totals(&ledger, left).await })
            .await
            .unwrap_or(false);
    call.ok(&ClosedPeriod { closed_before: before, totals_kept })
}

/// Get the closing date
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/ledgers/{ledger}/closing", tag = "reports", params(LedgerPath),
    responses((status = 200, description = "How far the ledger is closed.", body = Closing)),
))]
pub(crate) async fn get_closing(CallWith(call, LedgerPath { ledger }): CallWith<LedgerPath>) -> HandlerResult {
    let closed_before = call.books().await?.closed_before(&ledger.0, Some(call.time_left())).await?;
    call.ok(&Closing { closed_before: closed_before.map(DateTime) })
}
