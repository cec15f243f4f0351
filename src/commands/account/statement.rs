//! `drachma account statement` and `drachma account updates`.

use clap::Args;
use drachma_client::books::{self, AccountRef, Calendar, GivenDate, LedgerRef, PAGE_LIMIT, Paging, Period};
use drachma_formats::date;
use drachma_http::json::responses::{Entry, Statement, TermsChange};
use serde_json::json;

use crate::cli::advice::IMPORTED_LATER;
use crate::cli::dates::DatesArg;
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::output::{self, Cell, Format};
use crate::cli::tables::{self, Column};
use crate::cli::{Context, paging, text};

const ENTRY_COLUMNS: &[Column] = &[
    Column::text("at", "/at"),
    Column::text("effective_at", "/effective_at"),
    Column::text("transaction", "/transaction"),
    Column::text("other", "/other"),
    Column::number("amount", "/amount"),
    Column::number("balance", "/balance"),
    Column::number("code", "/code"),
    Column::text("forced", "/forced"),
    Column::text("reference", "/reference"),
    Column::text("metadata", "/metadata"),
];

const UPDATE_COLUMNS: &[Column] = &[
    Column::text("at", "/at"),
    Column::text("transaction", "/transaction"),
    Column::text("by", "/by"),
    Column::text("previous_frozen", "/before/frozen"),
    Column::text("frozen", "/after/frozen"),
    Column::number("previous_overdraft_limit", "/before/overdraft_limit"),
    Column::number("overdraft_limit", "/after/overdraft_limit"),
    Column::text("metadata_changed", "/metadata_changed"),
];

/// A page of an account's history.
#[derive(Args, Debug)]
pub(crate) struct HistoryArgs {
    /// The account
    account: AccountRef,
    /// Its ledger, such as EUR
    #[arg(long)]
    ledger: LedgerRef,
    /// Newest first
    #[arg(long)]
    newest: bool,
    /// Start date, in the ledger's time zone: 2026-11-01, yesterday, 2026-11-01T10:00:00Z, 3d (ago)
    #[arg(long, value_name = "DATE", value_parser = date::parse_given)]
    since: Option<GivenDate>,
    /// End date, exclusive; waits for transfers in doubt that may still get an earlier date
    #[arg(long, value_name = "DATE", value_parser = date::parse_given)]
    until: Option<GivenDate>,
    /// Continue from the cursor that the previous page printed
    #[arg(long, value_name = "CURSOR")]
    from: Option<String>,
    /// Maximum number of rows
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
}

impl HistoryArgs {
    fn period(&self, calendar: &Calendar, is_effective: bool) -> Period {
        Period {
            since: self.since.map(|date| calendar.resolve(date)),
            until: self.until.map(|date| calendar.resolve(date)),
            effective: is_effective.then_some(true),
            newest: self.newest.then_some(true),
        }
    }
}

/// `drachma account statement`.
#[derive(Args, Debug)]
pub(crate) struct StatementArgs {
    #[command(flatten)]
    history: HistoryArgs,
    #[command(flatten)]
    dates: DatesArg,
}

/// Shows the opening and closing balance of a period, and then a page of its entries.
///
/// Exit status 1 if the account does not exist, 2 if the page is invalid, 3 if a group does not respond in time.
pub(super) async fn statement(context: &Context, StatementArgs { history, dates }: &StatementArgs) -> Outcome {
    let calendar = context
        .books
        .calendar_of_request(&history.ledger, &[history.since, history.until], Some(context.timeout))
        .await?;
    let is_effective = dates.is_effective();
    let period = history.period(&calendar, is_effective);
    let statement = read(context, history, period, history.limit).await?;
    if statement.page.rows.is_empty() && history.from.is_none() && history.until.is_some() && !is_effective {
        let by_effective_dates = read(context, history, history.period(&calendar, true), 1).await;
        if by_effective_dates.is_ok_and(|other| !other.page.rows.is_empty()) {
            output::remark(IMPORTED_LATER);
        }
    }
    if context.format == Format::Json {
        output::json_line(&Statement::new(statement, &calendar))?;
        return Ok(Exit::Done);
    }
    let books::Statement { ledger, dates, opening, closing, complete, page, updates } = statement;
    output::line(text::period(dates, &calendar, period.since, period.until))?;
    let account = Cell::text(&history.account);
    let head = vec![account, Cell::text(ledger), Cell::wide(opening), Cell::wide(closing), Cell::Bool(complete)];
    output::print(context.format, &["account", "ledger", "opening", "closing", "complete"], &[head])?;
    output::line("")?;
    if !updates.rows.is_empty() {
        tables::print(context.format, UPDATE_COLUMNS, updates.rows.into_iter().map(TermsChange::from))?;
        output::line("")?;
        if updates.next.is_some() {
            output::remark("More updates may exist; `drachma account updates` lists them");
        }
    }
    let rows = page.rows.into_iter().map(|entry| text::in_local_time(json!(Entry::from(entry)), &calendar));
    paging::print(context, ENTRY_COLUMNS, rows.collect(), page.next)
}

/// Joins the pages of a statement until it has `limit` entries.
async fn read(context: &Context, args: &HistoryArgs, period: Period, limit: u32) -> Result<books::Statement, Failure> {
    let page = async |cursor, wanted: u32| {
        let paging = Paging { cursor, limit: wanted.min(PAGE_LIMIT) };
        context.books.statement(&args.ledger, &args.account, period, &paging, Some(context.timeout)).await
    };
    let mut statement = page(paging::cursor(&args.from)?, limit).await?;
    while statement.page.next.is_some() && statement.page.rows.len() < limit as usize {
        let more = page(statement.page.next.take(), limit - statement.page.rows.len() as u32).await?;
        statement.page.rows.extend(more.page.rows);
        statement.page.next = more.page.next;
        // The page with the newest entry has the closing balance that fits it.
        if !args.newest {
            statement.closing = more.closing;
        }
    }
    Ok(statement)
}

/// Lists the updates of an account. Exit statuses as for [`statement`].
pub(super) async fn updates(context: &Context, args: &HistoryArgs) -> Outcome {
    let calendar =
        context.books.calendar_of_request(&args.ledger, &[args.since, args.until], Some(context.timeout)).await?;
    let period = args.period(&calendar, false);
    let (updates, next) = paging::collect(paging::cursor(&args.from)?, args.limit, async |page| {
        context.books.updates(&args.ledger, &args.account, period, page, Some(context.timeout)).await
    })
    .await?;
    paging::print(context, UPDATE_COLUMNS, updates.into_iter().map(TermsChange::from).collect(), next)
}
