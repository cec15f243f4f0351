//! Charts of accounts, and reports.

use drachma_client::books::{self, AccountSelector};
use serde::{Deserialize, Serialize};

#[cfg(test)]
use super::text::Amount;
use super::text::{DateTime, LedgerId, Pattern};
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
        Chart { lines: chart.lines().iter().map(line).collect() }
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
    /// The first moment that stays open. It must have passed.
    pub(crate) before: DateTime,
    /// With `false`, the totals of the chart are not computed and kept.
    pub(crate) keep_totals: Option<bool>,
}

/// The result of closing a period.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ClosedPeriod {
    /// Transfers with an earlier effective date are rejected.
    pub closed_before: DateTime,
    /// Whether this request has stored the totals of the ledger's chart. If the wait was too short for that, repeat it
    /// with a longer one.
    pub totals_kept: bool,
}

/// How far a ledger is closed.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Closing {
    /// Transfers with an earlier effective date are rejected. It is left out if no period is closed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub closed_before: Option<DateTime>,
}

/// The sums of a ledger in a period, at one moment in all groups. They may exceed 128 bits.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Report {
    ledger: LedgerId,
    /// Whether no transfer can join the period: it has ended or, by effective dates, is closed. A new chart still
    /// regroups it.
    complete: bool,
    /// By chart, all its lines in order. Other lines are sorted, and appear only if they have transfers.
    lines: Vec<ReportLine>,
    totals: ReportTotals,
}

/// Declares a struct that ends with the five amounts. `#[serde(flatten)]` would put an `allOf` into the OpenAPI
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
        Figures { opening, debits, credits, change, closing }
    }
}

impl From<books::ReportLine> for ReportLine {
    fn from(books::ReportLine { label, kind, selector, figures }: books::ReportLine) -> ReportLine {
        let Figures { opening, debits, credits, change, closing } = figures.into();
        let kind = kind.map(AccountType::from);
        let pattern = selector.pattern.map(Pattern);
        let code = selector.code;
        ReportLine { label, kind, pattern, code, opening, debits, credits, change, closing }
    }
}

impl From<books::Report> for Report {
    fn from(books::Report { ledger, complete, lines, types, earnings, all }: books::Report) -> Report {
        use books::AccountType::{Asset, Equity, Expense, Income, Liability};
        let total = |kind| types.iter().find(|total| total.0 == kind).map(|total| Figures::from(total.1));
        let [asset, liability, equity, income, expense] = [Asset, Liability, Equity, Income, Expense].map(total);
        let earnings = earnings.map(Figures::from);
        let all = all.into();
        let totals = ReportTotals { asset, liability, equity, income, expense, earnings, all };
        Report { ledger: ledger.into(), complete, lines: lines.into_iter().map(ReportLine::from).collect(), totals }
    }
}
