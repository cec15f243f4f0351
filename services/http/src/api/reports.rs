//! Charts of accounts, reports, and closed periods.

use std::sync::Arc;
use std::time::Duration;

use drachma_client::books::{Books, DateBasis, Error, GroupBy, LedgerRef, ReportRequest};
use serde::Deserialize;
use tokio::time::timeout_at;

use super::accounts::{Dates, Format};
use super::csv;
use super::ledgers::{LedgerNamePath, LedgerPath};
use crate::call::{Call, CallWith, HandlerResult};
use crate::json::reports::{Chart, ClosePeriodRequest, ClosedPeriod, Closing, Report};
use crate::json::text::{DateOrTime, DateTime, Depth, Flag, LedgerId, Pattern};
use crate::problem::{Problem, kinds};

/// The longest `Prefer: wait` for a report or a closing, in seconds.
pub(super) const MAX_REPORT_WAIT_SECS: u64 = 900;
const REPORT_TIMED_OUT: &str = "The report did not finish in time. A large one needs `Prefer: wait=900`, and every move of a shard or an \
    account restarts it.";
const CLOSING_TIMED_OUT: &str = "The closing has not finished yet. If it was accepted, the cluster finishes it by itself, \
    and may reject late transfers already. Repeat the request to be sure. It needs every group.";

/// Set a chart of accounts
///
/// Replaces the ledger's chart, which regroups the reports of open periods. Needs the permission `books` for the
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
    since: Option<DateOrTime>,
    /// The end of the period, exclusive.
    until: Option<DateOrTime>,
    /// `effective` by default.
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
        headers(
            ("Drachma-Complete" = String, description = "With CSV: `true` or `false`, like `complete` in JSON."),
            ("Drachma-Dates" = String, description = "With CSV: `posted` or `effective`."),
            ("Drachma-Time-Zone" = String, description = "With CSV: the ledger's time zone."),
        ),
    )),
))]
pub(crate) async fn get_report(CallWith(mut call, params): CallWith<ReportParams>) -> HandlerResult {
    let ReportParams { ledger, by, depth, pattern, line, since, until, dates, balances, recompute, format } = params;
    let by = match (by, depth) {
        (None | Some(ReportBy::Chart), None) => GroupBy::Chart,
        (Some(ReportBy::Code), None) => GroupBy::Code,
        (None | Some(ReportBy::Name), depth) => GroupBy::Name(depth.map_or(u8::MAX, |depth| depth.0)),
        (Some(_), Some(_)) => {
            return Err(Problem::invalid("depth", "`depth` needs by=name"));
        }
    };
    let bounds = [&since, &until].map(|date| date.as_ref().map(|date| date.0));
    let calendar = call.books().await?.calendar_of_request(&ledger.0, &bounds, Some(call.time_left())).await?;
    let dates = if dates == Some(Dates::Posted) { DateBasis::Posted } else { DateBasis::Effective };
    let request = ReportRequest {
        by,
        pattern: pattern.map(|pattern| pattern.0),
        line,
        since: since.map(|since| calendar.resolve(since.0)),
        until: until.map(|until| calendar.resolve(until.0)),
        dates,
        balances: balances.is_none_or(|flag| flag.0),
        recompute: recompute.is_some_and(|flag| flag.0),
    };
    call.allow_wait(MAX_REPORT_WAIT_SECS);
    let report =
        with_report_permit(&mut call, |books, left| async move { books.report(&ledger.0, &request, left).await })
            .await?;
    if Format::is_csv(format, &call) {
        let text = csv::of_report(&report.lines);
        return csv::respond(call, "attachment; filename=report.csv", text, dates, &calendar, report.complete);
    }
    call.ok(&Report::new(report, dates, &calendar))
}

/// Runs a computation that reads a whole ledger, once it is the user's turn. `work` gets the time that is left.
async fn with_report_permit<T, F: Future<Output = Result<T, Error>>>(
    call: &mut Call,
    work: impl FnOnce(Books, Option<Duration>) -> F,
) -> Result<T, Problem> {
    let shared = Arc::clone(&call.shared);
    let token_client = call.token_client();
    let computing = async {
        let turn = timeout_at(call.deadline, token_client.share.report.acquire()).await;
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
/// Closes the ledger before a date, for good, and keeps its chart and totals. Transfers with an earlier `effective_at`
/// are rejected with `period_closed`, and reports by effective dates become `complete`. Check it with `dry_run` first.
/// Needs the permission `books` in the ledger. `Prefer: wait` may be up to 900. The cluster finishes an accepted closing
/// by itself; after a 503, repeat the request, which is always safe.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/ledgers/{ledger}/close-period", tag = "reports", params(LedgerNamePath),
    request_body = ClosePeriodRequest,
    responses(
        (status = 200, description = "The period is closed, by this request or an earlier one; or the dry run has passed.", body = ClosedPeriod),
        (status = 409, description = "The ledger is closed up to a later date."),
    ),
))]
pub(crate) async fn close_period(
    CallWith(mut call, LedgerNamePath { ledger }): CallWith<LedgerNamePath>,
) -> HandlerResult {
    let ClosePeriodRequest { before, dry_run, .. } = call.body()?;
    let ledger = LedgerRef::from(ledger.0);
    call.allow_wait(MAX_REPORT_WAIT_SECS);
    let calendar =
        match call.books().await?.calendar_of_request(&ledger, &[Some(before.0)], Some(call.time_left())).await {
            Err(Error::Unknown(_)) => return Err(kinds::UNAVAILABLE.with_detail(CLOSING_TIMED_OUT.to_owned())),
            calendar => calendar?,
        };
    let before = calendar.resolve(before.0);
    if dry_run == Some(true) {
        let (request, report) =
            with_report_permit(
                &mut call,
                |books, left| async move { books.preview_closing(&ledger, before, left).await },
            )
            .await?;
        return call.ok(&ClosedPeriod::new(before, &calendar, Some(Report::new(report, request.dates, &calendar))));
    }
    let closing = call.books().await?.close_period(&ledger, before, Some(call.time_left()));
    match call.shared.stopping.run_until_cancelled(closing).await {
        Some(Ok(_)) => {}
        None | Some(Err(Error::Unknown(_))) => return Err(kinds::UNAVAILABLE.with_detail(CLOSING_TIMED_OUT.to_owned())),
        Some(Err(error)) => return Err(error.into()),
    }
    call.ok(&ClosedPeriod::new(before, &calendar, None))
}

/// Get the closing date
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/ledgers/{ledger}/closing", tag = "reports", params(LedgerPath),
    responses((status = 200, description = "How far the ledger is closed.", body = Closing)),
))]
pub(crate) async fn get_closing(CallWith(call, LedgerPath { ledger }): CallWith<LedgerPath>) -> HandlerResult {
    let closing_before = call.books().await?.closing_before(&ledger.0, Some(call.time_left())).await?;
    let closed_before = call.books().await?.closed_before(&ledger.0, Some(call.time_left())).await?;
    call.ok(&Closing { closed_before: closed_before.map(DateTime), closing_before: closing_before.map(DateTime) })
}
