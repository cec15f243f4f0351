//! Charts of accounts, and reports.

use drachma_client::books::{self, AccountSelector};
use serde::{Deserialize, Serialize};

#[cfg(test)]
use super::text::Amount;
use super::text::{DateOrTime, DateTime, LedgerId, Pattern};
use crate::problem::{Problem, kinds};
use crate::strict::{self, at_most};

/// The type of a line. Assets and expenses are debits less credits; all other amounts are credits less debits.
#[derive(Clone, Copy, Deserialize, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
enum AccountType {
    Asset,
    Liability,
    Equity,
    Income,
    Expense,
}

impl From<books::AccountType> for AccountType {
    fn from(kind: books::AccountType) -> AccountType {
        match kind {
            books::AccountType::Asset => AccountType::Asset,
            books::AccountType::Liability => AccountType::Liability,
            books::AccountType::Equity => AccountType::Equity,
            books::AccountType::Income => AccountType::Income,
            books::AccountType::Expense => AccountType::Expense,
        }
    }
}

impl From<AccountType> for books::AccountType {
    fn from(kind: AccountType) -> books::AccountType {
        match kind {
            AccountType::Asset => books::AccountType::Asset,
            AccountType::Liability => books::AccountType::Liability,
            AccountType::Equity => books::AccountType::Equity,
            AccountType::Income => books::AccountType::Income,
            AccountType::Expense => books::AccountType::Expense,
        }
    }
}

/// A chart of accounts. An account belongs to the first line that selects it, and otherwise is `unassigned`.
#[derive(Deserialize, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Chart {
    /// The lines. One whose accounts all belong to an earlier one is refused.
    #[serde(deserialize_with = "at_most::<_, _, { books::CHART_LIMIT }>")]
    #[cfg_attr(test, schema(min_items = 1, max_items = 200))]
    lines: Vec<ChartLine>,
    /// The transfer code of closing entries, which move income and expenses to retained earnings. Reports that use the
    /// chart show them apart, so that they do not erase a period's profit. Each needs an `effective_at`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(minimum = 2, maximum = 65535))]
    closing_code: Option<u16>,
}

/// A line of a chart. It needs `match` or `code`; with both, an account must have both.
#[derive(Deserialize, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct ChartLine {
    /// Its title in reports: 1 to 100 bytes, unique in the chart, and not `unassigned`.
    #[cfg_attr(test, schema(min_length = 1, max_length = 100, example = "Deposits"))]
    label: String,
    #[serde(rename = "type")]
    kind: AccountType,
    #[serde(rename = "match", skip_serializing_if = "Option::is_none")]
    pattern: Option<Pattern>,
    /// Selects the accounts with this code.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(maximum = 65535))]
    code: Option<u16>,
}

impl Chart {
    pub(crate) fn checked(self) -> Result<books::Chart, Problem> {
        let line = |ChartLine { label, kind, pattern, code }| books::ChartLine {
            label,
            kind: kind.into(),
            selector: AccountSelector { pattern: pattern.map(|pattern| pattern.0), code },
        };
        let chart = books::Chart::new(self.lines.into_iter().map(line).collect());
        let chart = chart.and_then(|chart| chart.with_closing_code(self.closing_code));
        chart.map_err(|error| kinds::INVALID_REQUEST.because(error.problem).at(&error.field))
    }
}

impl From<&books::Chart> for Chart {
    fn from(chart: &books::Chart) -> Chart {
        let line = |line: &books::ChartLine| ChartLine {
            label: line.label.clone(),
            kind: line.kind.into(),
            pattern: line.selector.pattern.clone().map(Pattern),
            code: line.selector.code,
        };
        Chart { lines: chart.lines().iter().map(line).collect(), closing_code: chart.closing_code() }
    }
}

/// Reads a chart of accounts in the JSON of the API.
///
/// # Errors
/// What is wrong, and where.
pub fn chart_of_json(bytes: &[u8]) -> Result<books::Chart, String> {
    strict::body(bytes).and_then(Chart::checked).map_err(Problem::into_text)
}

/// Closes a ledger's periods.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct ClosePeriodRequest {
    /// The first moment that stays open: a date in the ledger's time zone, or a time with its offset. It must have
    /// passed.
    pub(crate) before: DateOrTime,
    /// With `true`, nothing is closed, and the response shows what would be.
    pub(crate) dry_run: Option<bool>,
    /// Ignored: a closing always keeps its totals.
    #[serde(rename = "keep_totals")]
    _keep_totals: Option<bool>,
}

/// The result of closing a period, or of a dry run.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ClosedPeriod {
    /// Transfers with an earlier effective date are rejected, or after a dry run would be.
    pub closed_before: DateTime,
    /// The ledger's time zone.
    pub time_zone: String,
    /// Only `false` after a dry run.
    pub totals_kept: bool,
    /// Only after a dry run: the figures since the last closing, by the ledger's chart or else by code.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub preview: Option<Report>,
}

impl ClosedPeriod {
    /// The result of a closing; with a preview, that of a dry run.
    pub fn new(before: books::Date, calendar: &books::Calendar, preview: Option<Report>) -> ClosedPeriod {
        let time_zone = calendar.name().to_owned();
        ClosedPeriod { closed_before: DateTime(before), time_zone, totals_kept: preview.is_none(), preview }
    }
}

/// How far a ledger is closed.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Closing {
    /// Transfers with an earlier effective date are rejected. It is left out if no period is closed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub closed_before: Option<DateTime>,
    /// The date of a closing that the cluster has accepted, and not finished yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub closing_before: Option<DateTime>,
}

/// The sums of a ledger in a period, at one moment in all groups. They may exceed 128 bits.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Report {
    ledger: LedgerId,
    /// The dates by which transfers count: `effective` or `posted`.
    dates: &'static str,
    /// The ledger's time zone, in which plain dates were read.
    time_zone: String,
    /// Whether no transfer can join the period: it has ended or, by effective dates, is closed. In either case, a
    /// closing must also have kept the chart, if the report uses one.
    complete: bool,
    /// By chart, all its lines in order. Other lines are sorted, and appear only if they have transfers.
    lines: Vec<ReportLine>,
    totals: ReportTotals,
}

/// Declares a struct that ends with the amounts. `#[serde(flatten)]` would put an `allOf` into the OpenAPI
/// document, for which generators write awkward types.
macro_rules! with_figures {
    ($(#[$($attribute:tt)*])* struct $name:ident { $($fields:tt)* }) => {
        $(#[$($attribute)*])*
        #[derive(Serialize)]
        #[cfg_attr(test, derive(utoipa::ToSchema))]
        struct $name {
            $($fields)*
            /// The balance at the start of the period; absent with `balances=false`.
            #[serde(skip_serializing_if = "Option::is_none")]
            #[cfg_attr(test, schema(value_type = Option<Amount>))]
            opening: Option<String>,
            /// The debits of the period.
            #[cfg_attr(test, schema(value_type = Amount))]
            debits: String,
            /// The credits of the period.
            #[cfg_attr(test, schema(value_type = Amount))]
            credits: String,
            /// By how much they have changed the balance.
            #[cfg_attr(test, schema(value_type = Amount))]
            change: String,
            /// By how much closing entries have changed it; only if the chart has a `closing_code`. They count in the
            /// balances, but not in `debits`, `credits` and `change`.
            #[serde(skip_serializing_if = "Option::is_none")]
            #[cfg_attr(test, schema(value_type = Option<Amount>))]
            closing_entries: Option<String>,
            /// The balance at the end of the period; absent with `balances=false`.
            #[serde(skip_serializing_if = "Option::is_none")]
            #[cfg_attr(test, schema(value_type = Option<Amount>))]
            closing: Option<String>,
        }
    };
}

with_figures! {
    /// A line of a report. Without a `type`, its amounts are credits less debits.
    struct ReportLine {
        /// The label in the chart, or `unassigned`; the code; or the name as far as `depth`, or `unnamed accounts`.
        label: String,
        #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
        kind: Option<AccountType>,
        #[serde(rename = "match", skip_serializing_if = "Option::is_none")]
        pattern: Option<Pattern>,
        /// The code of its accounts.
        #[serde(skip_serializing_if = "Option::is_none")]
        code: Option<u16>,
    }
}

/// The totals of a report. Only a report by chart has those of the types, and `earnings`: income less expenses. `all`
/// has all lines, so its balances are zero for a whole ledger.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct ReportTotals {
    #[serde(skip_serializing_if = "Option::is_none")]
    asset: Option<Figures>,
    #[serde(skip_serializing_if = "Option::is_none")]
    liability: Option<Figures>,
    #[serde(skip_serializing_if = "Option::is_none")]
    equity: Option<Figures>,
    #[serde(skip_serializing_if = "Option::is_none")]
    income: Option<Figures>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expense: Option<Figures>,
    #[serde(skip_serializing_if = "Option::is_none")]
    earnings: Option<Figures>,
    all: Figures,
}

with_figures! {
    /// The amounts of a total.
    struct Figures {}
}

impl From<books::Figures> for Figures {
    fn from(figures: books::Figures) -> Figures {
        let [opening, closing] = [figures.opening, figures.closing].map(|sum| sum.map(|sum| sum.to_string()));
        let [debits, credits, change] = [figures.debits, figures.credits, figures.change].map(|sum| sum.to_string());
        let closing_entries = figures.closing_entries.map(|sum| sum.to_string());
        Figures { opening, debits, credits, change, closing_entries, closing }
    }
}

impl From<books::ReportLine> for ReportLine {
    fn from(books::ReportLine { label, kind, selector, figures }: books::ReportLine) -> ReportLine {
        let Figures { opening, debits, credits, change, closing_entries, closing } = figures.into();
        let kind = kind.map(AccountType::from);
        let pattern = selector.pattern.map(Pattern);
        let code = selector.code;
        ReportLine { label, kind, pattern, code, opening, debits, credits, change, closing_entries, closing }
    }
}

impl Report {
    /// A report that was made by these dates, in this calendar.
    pub fn new(report: books::Report, dates: books::DateBasis, calendar: &books::Calendar) -> Report {
        use books::AccountType::{Asset, Equity, Expense, Income, Liability};
        let books::Report { ledger, complete, lines, types, earnings, all } = report;
        let total = |kind| types.iter().find(|(other, _)| *other == kind).map(|(_, sums)| Figures::from(*sums));
        let [asset, liability, equity, income, expense] = [Asset, Liability, Equity, Income, Expense].map(total);
        let earnings = earnings.map(Figures::from);
        let all = all.into();
        let totals = ReportTotals { asset, liability, equity, income, expense, earnings, all };
        Report {
            ledger: ledger.into(),
            dates: dates.name(),
            time_zone: calendar.to_string(),
            complete,
            lines: lines.into_iter().map(ReportLine::from).collect(),
            totals,
        }
    }
}
