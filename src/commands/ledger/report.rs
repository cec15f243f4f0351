//! `drachma ledger report`, and the commands of `drachma ledger` for charts and closed periods.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, ValueEnum};
use drachma_admin::{count, shard};
use drachma_backup::export::{AsOf, FileFormat};
use drachma_client::books::{
    AccountType, Calendar, Chart, Code, Date, DateBasis, Error, Figures, GivenDate, GroupBy, LedgerName, LedgerRef,
    Pattern, Report, ReportRequest, Sum,
};
use drachma_formats::escape::escape_formulas;
use drachma_formats::json::Table;
use drachma_formats::{date, literals, text_file};
use drachma_http::json::reports;
use drachma_http::json::text::DateTime;
use drachma_protocol::model::Total;

use super::export::{file_format, print_as};
use super::source::BackupSourceArgs;
use crate::cli::dates::DatesArg;
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::globals::Globals;
use crate::cli::output::{self, Cell, Format};
use crate::cli::watch::StatusLine;
use crate::cli::{Context, confirm, text};

/// How long a cluster may compute a report, unless `--timeout` is given.
const REPORT_TIMEOUT: Duration = Duration::from_secs(900);

/// The hint for a chart that leaves accounts out: its balance sheet need not balance.
const UNASSIGNED_ACCOUNTS: &str = "hint: some accounts match no line of the chart, so neither the balance sheet nor the income \
    statement has them; --by name --line unassigned lists them";

pub(crate) const HELP: &str = "By chart, the closing amounts are the balance sheet, and the changes are the income statement. \
    Assets and expenses are debits less credits; all other amounts are credits less debits. Without --timeout, it waits up to 15 \
    minutes.";

pub(crate) const CHART_HELP: &str = r#"A chart has up to 200 lines. An account belongs to the first that matches its name, its code, or both:
  {"lines": [{"label": "Deposits", "type": "liability", "match": "customer:*"},
             {"label": "Fees", "type": "income", "code": 2}]}
The types are asset, liability, equity, income and expense. With "closing_code": 99 beside "lines", transfers with that
code and an effective date are closing entries: they change balances, but not a period's profit."#;

#[derive(Clone, Copy, Debug, ValueEnum)]
enum GroupByArg {
    /// The lines of the ledger's chart of accounts
    Chart,
    /// The names of accounts
    Name,
    /// The codes of accounts
    Code,
}

/// `drachma ledger report`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ReportArgs {
    /// The ledger, such as EUR
    #[arg(long)]
    ledger: LedgerRef,
    /// What the lines are [default: chart; with --depth, name]
    #[arg(long, value_enum)]
    by: Option<GroupByArg>,
    /// Cut names after this many segments: with 1, customer:alice counts as customer
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..))]
    depth: Option<u8>,
    /// Only accounts with such a name, in which one `*` stands for any text: 'customer:*'
    #[arg(long = "match", value_name = "PATTERN")]
    pattern: Option<Pattern>,
    /// Only the accounts of this line of the chart, or `unassigned`, with its sign
    #[arg(long, value_name = "LABEL")]
    line: Option<String>,
    /// The start of the period, inclusive, in the ledger's time zone: 2026-10-01, today, 2h (ago)
    #[arg(long, value_name = "DATE", value_parser = date::parse_given)]
    since: Option<GivenDate>,
    /// The end of the period, exclusive
    #[arg(long, value_name = "DATE", value_parser = date::parse_given)]
    until: Option<GivenDate>,
    #[command(flatten)]
    dates: DatesArg,
    /// Leave out opening and closing amounts; a cluster then reads only the period's transfers
    #[arg(long)]
    no_balances: bool,
    /// Add up the transfers even if the totals of a closed period are kept
    #[arg(long)]
    recompute: bool,
    /// Print the lines in the format of an export, without totals
    #[arg(long = "as", value_name = "FORMAT", value_parser = file_format())]
    format: Option<FileFormat>,
    #[command(flatten)]
    pub(crate) input: BackupSourceArgs,
    /// Use the chart in this JSON file instead of the backup's
    #[arg(long, value_name = "FILE", requires = "backup")]
    chart: Option<PathBuf>,
}

/// `drachma ledger close-period`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ClosePeriodArgs {
    /// The ledger, such as EUR
    name: LedgerName,
    /// The first day that stays open, in the ledger's time zone: 2026-11-01 closes October. A time of day needs its
    /// offset: 2026-11-01T06:00:00+01:00
    #[arg(long, value_name = "DATE", value_parser = closing_date)]
    before: GivenDate,
    /// Only show the moment and the figures that would become final
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Confirm that the period can never be opened again
    #[arg(long)]
    yes: bool,
}

impl ReportArgs {
    fn request(&self, calendar: &Calendar) -> Result<ReportRequest, Failure> {
        let by = match (self.by, self.depth) {
            (None | Some(GroupByArg::Chart), None) => GroupBy::Chart,
            (Some(GroupByArg::Code), None) => GroupBy::Code,
            (None | Some(GroupByArg::Name), depth) => GroupBy::Name(depth.unwrap_or(u8::MAX)),
            (Some(_), Some(_)) => return Err(Failure::usage("--depth needs --by name")),
        };
        Ok(ReportRequest {
            by,
            pattern: self.pattern.clone(),
            line: self.line.clone(),
            since: self.since.map(|since| calendar.resolve(since)),
            until: self.until.map(|until| calendar.resolve(until)),
            dates: self.dates.given().unwrap_or(DateBasis::Effective),
            balances: !self.no_balances,
            recompute: self.recompute,
        })
    }
}

/// Shows a report. With `--backup` it needs no `context`.
///
/// # Errors
/// Exit status 2 if the options are invalid or the chart is missing; 1 if the ledger's debits and credits differ, a
/// right is missing or the backup is damaged; 3 if a group does not respond in time.
pub(crate) async fn report(context: Option<&Context>, args: &ReportArgs, globals: &Globals) -> Outcome {
    let has_plain_date = [args.since, args.until].iter().flatten().any(|date| date.instant().is_none());
    let calendar = match context {
        Some(context) => {
            context.books.calendar_of_request(&args.ledger, &[args.since, args.until], Some(context.timeout)).await?
        }
        None => args.input.calendar(Some(&args.ledger), has_plain_date).await?,
    };
    let request = args.request(&calendar)?;
    let chart = args.chart.as_deref().map(read_chart).transpose()?;
    let live = match context {
        Some(context) => of_cluster(context, &args.ledger, &request, globals.timeout).await?,
        None => None,
    };
    let report = match live {
        Some(report) => report,
        None => {
            let as_of = AsOf::of_report(&request);
            args.input.read(context, as_of, async |source| source.report(&args.ledger, &request, chart).await).await?
        }
    };
    if request.by == GroupBy::Chart && request.line.is_none() && report.lines.iter().any(|line| line.kind.is_none()) {
        output::remark(UNASSIGNED_ACCOUNTS);
    }
    let outcome = check_report(&report, &request);
    if args.format.is_none() && context.map_or(globals.output, |context| context.format) == Format::Json {
        output::json_line(&reports::Report::new(report, request.dates, &calendar))?;
    } else {
        print_tables(&report, &request, args.format)?;
        output::remark(text::period(request.dates, &calendar, request.since, request.until));
    }
    outcome
}

/// Fails if the report covers a whole ledger, and its debits and credits differ.
fn check_report(report: &Report, request: &ReportRequest) -> Outcome {
    if request.pattern.is_some() || request.line.is_some() {
        return Ok(Exit::Done);
    }
    if let Some(opening) = report.all.opening {
        check_balanced(opening)?;
    }
    check_balanced(report.all.change)
}

/// Fails unless the difference between a ledger's debits and credits is zero.
pub(super) fn check_balanced(difference: Sum) -> Outcome {
    if difference.units != Total::ZERO {
        return Err(Failure::failed("debits and credits differ").hint("`drachma cluster audit` shows where"));
    }
    Ok(Exit::Done)
}

/// The amounts that a report has, with their titles.
fn columns(figures: Figures) -> impl Iterator<Item = (&'static str, Sum)> {
    let all = [
        ("opening", figures.opening),
        ("debits", Some(figures.debits)),
        ("credits", Some(figures.credits)),
        ("change", Some(figures.change)),
        ("closing_entries", figures.closing_entries),
        ("closing", figures.closing),
    ];
    all.into_iter().filter_map(|(title, sum)| Some((title, sum?)))
}

/// Prints the lines and the totals, or only the lines in the format of an export.
fn print_tables(report: &Report, request: &ReportRequest, format: Option<FileFormat>) -> Result<(), Failure> {
    let amounts: Vec<_> = columns(report.all).map(|(title, _)| title).collect();
    let amounts = &amounts[..];
    let row = |mut cells: Vec<Cell>, figures| {
        cells.extend(columns(figures).map(|(_, sum)| Cell::wide(sum)));
        cells
    };
    let mut lines = Table { headers: [&["label", "type"], amounts].concat(), rows: Vec::new() };
    for line in &report.lines {
        // Unlike an export, this file is for a spreadsheet.
        let label = if format == Some(FileFormat::Csv) { escape_formulas(&line.label) } else { line.label.clone() };
        lines.rows.push(row(vec![Cell::Text(label), Cell::maybe(line.kind.map(AccountType::name))], line.figures));
    }
    if let Some(format) = format {
        print_as(format, lines)?;
    } else {
        let types = report.types.iter().map(|&(kind, figures)| (kind.name(), figures));
        let totals = types.chain(report.earnings.map(|figures| ("earnings", figures))).chain([("all", report.all)]);
        let totals: Vec<_> = totals.map(|(name, figures)| row(vec![Cell::text(name)], figures)).collect();
        output::print(Format::Table, &lines.headers, &lines.rows)?;
        output::line("")?;
        output::print(Format::Table, &[&["total"], amounts].concat(), &totals)?;
    }
    if request.dates == DateBasis::Effective && request.until.is_some() {
        output::remark(if report.complete {
            "The period is closed, so these figures are final"
        } else {
            "These figures are not final until a closing covers the period and keeps its chart; `drachma ledger closing LEDGER` shows how far the ledger is closed"
        });
    }
    Ok(())
}

/// The report that the cluster computes; `None` if it has too many lines for that.
async fn of_cluster(
    context: &Context,
    ledger: &LedgerRef,
    request: &ReportRequest,
    timeout: Option<Duration>,
) -> Result<Option<Report>, Failure> {
    // Check with the short timeout that all groups are up, so that an outage does not take the report's timeout to
    // show.
    context.client.cut(None, Some(context.timeout)).await.map_err(Error::from)?;
    let report = Box::pin(context.books.report(ledger, request, timeout.or(Some(REPORT_TIMEOUT))));
    let found = match follow_report(context, report).await {
        Err(error) if error.code() == Some(Code::TooManyLines) => {
            output::remark("The report has more than 10,000 lines, so it is computed from the whole change stream");
            return Ok(None);
        }
        Err(Error::Unknown(_)) => {
            return Err(Failure::unavailable("the report has not finished in time").hint(
                "`drachma status` shows whether a group is down. Every move of a shard or an account restarts a report, so wait \
                 until the moves have ended, or use --backup",
            ));
        }
        found => found?,
    };
    Ok(Some(found))
}

/// Shows the progress of a report that this command computes.
async fn follow_report<T>(context: &Context, work: impl Future<Output = T>) -> T {
    StatusLine::new(2)
        .follow(work, async || (context.client.report_progress(), "adding up the ledger".to_owned()))
        .await
}

/// Shows the progress of a closing that the cluster computes.
async fn follow_closing<T>(context: &Context, ledger: u32, work: impl Future<Output = T>) -> T {
    let admin = context.admin();
    let progress = async || match shard::running_closing(&admin, ledger).await {
        Some(closing) => {
            let later = count(u64::from(closing.totals_left.saturating_sub(1)), "more total");
            (Some(f64::from(closing.millionths) / 1e6), format!("adding up the period, and then {later}"))
        }
        None => (None, "closing the period".to_owned()),
    };
    StatusLine::new(2).follow(work, progress).await
}

fn read_chart(path: &Path) -> Result<Chart, Failure> {
    let chart = reports::chart_of_json(text_file::read(path)?.as_bytes());
    chart.map_err(|problem| Failure::usage(format!("{}: {problem}", path.display())))
}

/// Shows a ledger's chart, after replacing it with the one in a file.
///
/// # Errors
/// Exit status 2 if the file is invalid, or the ledger has no chart; 1 if a right is missing; 3 if a group does not
/// respond in time.
pub(super) async fn chart(context: &Context, name: &LedgerName, file: Option<&Path>) -> Result<(), Failure> {
    let ledger = LedgerRef::Name(name.clone());
    let timeout = Some(context.timeout);
    let chart = match file.map(read_chart).transpose()? {
        Some(chart) => context.books.set_chart(&ledger, &chart, timeout).await.map(|()| Some(chart))?,
        None => context.books.chart(&ledger, timeout).await?,
    };
    let chart = chart
        .ok_or_else(|| Failure::usage(format!("{name} has no chart of accounts")).hint("--set FILE gives it one"))?;
    if context.format == Format::Json {
        return Ok(output::json_line(&reports::Chart::from(&chart))?);
    }
    if let Some(code) = chart.closing_code() {
        output::remark(format!("Transfers with the code {code} and an effective date are closing entries"));
    }
    let rows = chart.lines().iter().map(|line| {
        let pattern = line.selector.pattern.as_ref();
        let code = line.selector.code;
        vec![
            Cell::text(&line.label),
            Cell::text(line.kind.name()),
            Cell::maybe(pattern),
            code.map_or(Cell::None, Cell::number),
        ]
    });
    Ok(output::print(context.format, &["label", "type", "match", "code"], &rows.into_iter().collect::<Vec<_>>())?)
}

/// Reads a date that means the same whenever and wherever the command runs.
fn closing_date(text: &str) -> Result<GivenDate, &'static str> {
    match literals::read::<GivenDate>(text) {
        Ok(given) if given.instant().is_some() || text.len() == "2026-11-01".len() => Ok(given),
        _ => Err("a closing cannot be undone, so it needs a date such as 2026-11-01, or a time with its offset"),
    }
}

/// Shows what the closing of a ledger's periods will do and, once the user confirms, closes them.
///
/// # Errors
/// Exit status 2 if the date is in the future, or the user does not confirm; 1 if a later date is closed, or a right is
/// missing; 3 if the closing does not finish in time.
pub(super) async fn close_period(context: &Context, args: &ClosePeriodArgs, globals: &Globals) -> Result<(), Failure> {
    let ClosePeriodArgs { name, before, dry_run, yes } = args;
    let books = &context.books;
    let ledger = LedgerRef::Name(name.clone());
    let timeout = Some(context.timeout);
    let long_timeout = globals.timeout.or(Some(REPORT_TIMEOUT));
    let calendar = books.calendar_of_request(&ledger, &[Some(*before)], timeout).await?;
    let before = calendar.resolve(*before);
    let effect = format!("{name} before {} ({}) for good", calendar.show(before), calendar.name());

    // A period that is already closed needs neither a preview nor a confirmation.
    if *dry_run || (!yes && Some(before) > books.closed_before(&ledger, timeout).await?) {
        // An outage must not take the long timeout to show.
        context.client.cut(None, timeout).await.map_err(Error::from)?;
        let preview = Box::pin(books.preview_closing(&ledger, before, long_timeout));
        let (request, report) = follow_report(context, preview).await?;
        if request.by == GroupBy::Chart && report.all.closing_entries.is_none() {
            output::remark(
                "hint: the chart that this closing keeps has no closing_code. If the period has closing entries, set \
                 one first, or they cancel its profit",
            );
        }
        if context.format == Format::Json {
            let preview = reports::Report::new(report, request.dates, &calendar);
            output::json_line(&reports::ClosedPeriod::new(before, &calendar, Some(preview)))?;
        } else {
            print_tables(&report, &request, None)?;
        }
        if request.by != GroupBy::Chart {
            output::remark(
                "warning: the ledger has no chart of accounts for the closing to keep; consider setting one first",
            );
        }
        if *dry_run {
            output::remark(format!("Dry run: this would close {effect}"));
            return Ok(());
        }
        confirm::confirm(&format!("this closes {effect}"))?;
    }

    let mut closing = books.close_period(&ledger, before, timeout).await.map(|closing| closing.is_new);
    // If every group responds, the timeout only means that the closing takes long, so wait for it.
    if matches!(closing, Err(Error::Unknown(_)))
        && globals.timeout.is_none()
        && context.client.cut(None, timeout).await.is_ok()
    {
        output::remark("Waiting for the cluster to add up the period");
        let number = books.ledger(&ledger, timeout).await?.number;
        let wait = Box::pin(books.close_period(&ledger, before, long_timeout));
        closing = follow_closing(context, number, wait).await.map(|_| true);
    }
    let is_new = closing.map_err(|error| match error {
        Error::Unknown(_) => Failure::unavailable("the closing has not finished yet").hint(format!(
            "if `drachma ledger closing {name}` shows it, the cluster finishes it by itself, and may reject late transfers \
             already; otherwise repeat it. `drachma status` says what it waits for"
        )),
        error => error.into(),
    })?;
    if context.format == Format::Json {
        return Ok(output::json_line(&reports::ClosedPeriod::new(before, &calendar, None))?);
    }
    let result = Cell::text(if is_new { "closed" } else { "already closed" });
    let row = vec![Cell::text(name), Cell::text(calendar.show(before)), Cell::text(calendar.name()), result];
    Ok(output::print(context.format, &["ledger", "closed_before", "time_zone", "result"], &[row])?)
}

/// Shows how far a ledger is closed, and the closing in progress.
///
/// # Errors
/// Exit status 2 if the ledger is not defined; 1 if a right is missing; 3 if a group does not respond in time.
pub(super) async fn closing(context: &Context, name: &LedgerName) -> Result<(), Failure> {
    let ledger = LedgerRef::Name(name.clone());
    let timeout = Some(context.timeout);
    let closing = context.books.closing_before(&ledger, timeout).await?;
    let closed = context.books.closed_before(&ledger, timeout).await?;
    if context.format == Format::Json {
        let state = reports::Closing { closed_before: closed.map(DateTime), closing_before: closing.map(DateTime) };
        return Ok(output::json_line(&state)?);
    }
    let calendar = context.books.calendar_of_request(&ledger, &[], timeout).await?;
    let cell = |date: Option<Date>| Cell::maybe(date.map(|date| calendar.show(date)));
    let row = vec![Cell::text(name), cell(closed), cell(closing)];
    Ok(output::print(context.format, &["ledger", "closed_before", "closing_before"], &[row])?)
}

#[cfg(test)]
mod tests {
    use drachma_client::books::Ledger;
    use drachma_protocol::model::{LineKey, LineSums, Turnover};

    use super::*;

    #[test]
    fn a_closing_date_is_neither_relative_nor_ambiguous() {
        for text in ["2026-11-01", "2026-11-01T01:30:00-05:00", "2026-11-01T00:00:00Z"] {
            assert!(closing_date(text).is_ok(), "{text}");
        }
        for text in ["today", "yesterday", "1m", "2026", "20261101", "1793491200", "11/01/2026", "2026-11-01T01:30:00"]
        {
            assert!(closing_date(text).is_err(), "{text}");
        }
    }

    #[test]
    fn only_the_report_of_a_whole_ledger_must_balance() {
        let passes = |request: &ReportRequest, before, during| {
            let ledger = Ledger { name: None, number: 1, scale: 0 };
            let lines = [(LineKey::Code(1), LineSums { before, during, ..LineSums::default() })];
            check_report(&Report::of(ledger, request, None, lines.into(), false), request).is_ok()
        };
        let equal = Turnover { debits: 5.into(), credits: 5.into() };
        let unequal = Turnover { debits: 5.into(), credits: 4.into() };
        let whole = ReportRequest::new(GroupBy::Code);
        assert!(passes(&whole, equal, equal));
        assert!(!passes(&whole, equal, unequal));
        assert!(!passes(&whole, unequal, equal));
        assert!(passes(&ReportRequest { pattern: "customer:*".parse().ok(), ..whole }, unequal, unequal));
    }
}
