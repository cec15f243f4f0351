//! What a report asks for, and how the sums of its lines become a balance sheet and an income statement.

use std::collections::BTreeMap;

use drachma_protocol::model::{
    AccountSelector, AccountType, Chart, GroupBy, Grouping, LineKey, LineSums, Pattern, Turnover, UNASSIGNED,
};
use drachma_protocol::stream::report::SumsRequest;
use drachma_protocol::time::{Date, DateBasis};

use crate::amount::Sum;
use crate::error::{Code, Error};
use crate::view::Ledger;

/// In a report by name, the label of the accounts without a name. It cannot collide, because names contain no spaces.
const UNNAMED: &str = "unnamed accounts";

/// Asks for the sums of a ledger's accounts in a period.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ReportRequest {
    /// How accounts are grouped into lines.
    pub by: GroupBy,
    /// Only the accounts with a matching name.
    pub pattern: Option<Pattern>,
    /// Only the accounts of the chart's line with this label, or `unassigned`. All amounts then have the sign of that
    /// line.
    pub line: Option<String>,
    /// The start of the period, inclusive; `None` for the beginning of the ledger.
    pub since: Option<Date>,
    /// Its end, exclusive; `None` for everything that is posted.
    pub until: Option<Date>,
    /// Which date of a transfer counts.
    pub dates: DateBasis,
    /// Whether it has opening and closing amounts. Without them, only the period's postings are read.
    pub balances: bool,
    /// Whether to add up the postings even if the totals of a closed period are kept.
    pub recompute: bool,
}

impl ReportRequest {
    /// A report of all accounts as they are now. A period that is added to it goes by effective dates.
    pub fn new(by: GroupBy) -> ReportRequest {
        ReportRequest {
            by,
            pattern: None,
            line: None,
            since: None,
            until: None,
            dates: DateBasis::Effective,
            balances: true,
            recompute: false,
        }
    }

    /// Whether it depends on the ledger's chart.
    pub fn needs_chart(&self) -> bool {
        self.by == GroupBy::Chart || self.line.is_some()
    }

    /// Checks the request, and returns the rule for its lines.
    ///
    /// # Errors
    /// [`Code::NoSuchChart`] if it needs a chart; [`Code::Invalid`] for an unknown line, a depth of 0, or a period that
    /// ends before it begins.
    pub fn grouping(&self, chart: Option<&Chart>) -> Result<Grouping, Error> {
        let invalid = |detail: &str| Error::refused(Code::Invalid, detail);
        if self.since.zip(self.until).is_some_and(|(since, until)| since > until) {
            return Err(invalid("the period ends before it begins: `since` is after `until`"));
        }
        if self.by == GroupBy::Name(0) {
            return Err(invalid("the depth is at least 1"));
        }
        let lines = match chart {
            _ if !self.needs_chart() => &[][..],
            Some(chart) => chart.lines(),
            None => {
                let detail = "the ledger has no chart of accounts; give it one, or report by name or by code";
                return Err(Error::refused(Code::NoSuchChart, detail));
            }
        };
        let index = |label: &str| {
            let labels: Vec<_> = lines.iter().map(|line| line.label.as_str()).chain([UNASSIGNED]).collect();
            let index = labels.iter().position(|known| *known == label).map(|index| index as u8);
            index
                .ok_or_else(|| invalid(&format!("the chart has no such line; choose one of `{}`", labels.join("`, `"))))
        };
        let only = self.line.as_deref().map(index).transpose()?;
        let chart = lines.iter().map(|line| line.selector.clone()).collect();
        Ok(Grouping { by: self.by, pattern: self.pattern.clone(), chart, only })
    }

    /// The request for the sums that the report needs from the groups. Fails like [`ReportRequest::grouping`].
    pub(crate) fn sums(&self, ledger: u32, chart: Option<&Chart>) -> Result<SumsRequest, Error> {
        let ReportRequest { since, until, dates: dated, balances, .. } = *self;
        let closing_code = self.closing_code(chart);
        Ok(SumsRequest { ledger, grouping: self.grouping(chart)?, since, until, dated, balances, closing_code })
    }

    /// The code of the transfers that it shows as closing entries. Only a report that uses the chart has any.
    pub fn closing_code(&self, chart: Option<&Chart>) -> Option<u16> {
        if self.needs_chart() { chart?.closing_code() } else { None }
    }
}

/// The amounts of a line or a total. Those of assets and expenses are debits less credits; all others are credits less
/// debits.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Figures {
    /// The balance at the start of the period, if the report has balances.
    pub opening: Option<Sum>,
    /// The debits of the period.
    pub debits: Sum,
    /// Its credits.
    pub credits: Sum,
    /// By how much they have changed the balance.
    pub change: Sum,
    /// By how much closing entries have changed it, if the chart has a code for them. They count in the balances, but
    /// not in the three amounts above.
    pub closing_entries: Option<Sum>,
    /// The balance at the end of the period, if the report has balances.
    pub closing: Option<Sum>,
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ReportLine {
    /// The label in the chart or `unassigned`; the code; the name as far as the depth, or `unnamed accounts`.
    pub label: String,
    /// Its type, if it belongs to a line of the chart.
    pub kind: Option<AccountType>,
    /// By chart, what the line selects; by code, the code.
    pub selector: AccountSelector,
    pub figures: Figures,
}

/// The sums of a ledger in a period, at one moment in all groups. By chart, the closing amounts of assets, liabilities
/// and equity are the balance sheet, and the changes of income and expenses are the income statement.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Report {
    pub ledger: Ledger,
    /// Whether no posting can join the period: it has ended or, by effective dates, is closed. In either case, a
    /// closing must also have kept the chart, if the report uses one.
    pub complete: bool,
    /// All lines of the chart in its order; other lines only if they have postings, and sorted.
    pub lines: Vec<ReportLine>,
    /// By chart, the total of each of the five types.
    pub types: Vec<(AccountType, Figures)>,
    /// By chart, income less expenses.
    pub earnings: Option<Figures>,
    /// The total of all lines. For a whole ledger, its balances are zero.
    pub all: Figures,
}

impl Report {
    /// The report with these sums, which [`ReportRequest::grouping`] has grouped by the same `chart`.
    pub fn of(
        ledger: Ledger,
        request: &ReportRequest,
        chart: Option<&Chart>,
        mut sums: BTreeMap<LineKey, LineSums>,
        complete: bool,
    ) -> Report {
        let has_closing_code = request.closing_code(chart).is_some();
        let chart = chart.map_or(&[][..], Chart::lines);
        let is_by_chart = request.by == GroupBy::Chart;
        let only = chart.iter().find(|line| Some(&line.label) == request.line.as_ref()).map(|line| line.kind);
        // An account that is created later must not change a past report.
        sums.retain(|_, line| !line.during.is_zero() || (request.balances && !line.before.is_zero()));
        if is_by_chart {
            for (line, index) in chart.iter().zip(0u8..) {
                if request.line.as_ref().is_none_or(|label| *label == line.label) {
                    sums.entry(LineKey::Chart(index)).or_default();
                }
            }
        }

        let figures = |sums, kind| Figures::of(sums, kind, ledger.scale, request.balances, has_closing_code);
        let line = |(key, sums): (&LineKey, &LineSums)| {
            let other = |label: &str, code| (label.to_owned(), only, AccountSelector { pattern: None, code });
            let (label, kind, selector) = match key {
                LineKey::Chart(index) if usize::from(*index) < chart.len() => {
                    let line = &chart[usize::from(*index)];
                    (line.label.clone(), Some(line.kind), line.selector.clone())
                }
                LineKey::Code(code) => other(&code.to_string(), Some(*code)),
                LineKey::Name(name) => other(name, None),
                LineKey::Chart(_) | LineKey::Unassigned => other(if is_by_chart { UNASSIGNED } else { UNNAMED }, None),
            };
            ReportLine { label, kind, selector, figures: figures(*sums, kind) }
        };
        let lines: Vec<_> = sums.iter().map(line).collect();
        let total = |has: &dyn Fn(Option<AccountType>) -> bool, sign| {
            let mut total = LineSums::default();
            for (_, sums) in lines.iter().zip(sums.values()).filter(|(line, _)| has(line.kind)) {
                total += *sums;
            }
            figures(total, sign)
        };
        let kinds = AccountType::ALL.iter().map(|(kind, _)| *kind).filter(|_| is_by_chart);
        let types = kinds.map(|kind| (kind, total(&|other| other == Some(kind), Some(kind)))).collect();
        let earnings =
            is_by_chart.then(|| total(&|kind| matches!(kind, Some(AccountType::Income | AccountType::Expense)), None));
        let all = total(&|_| true, only);
        Report { ledger, complete, lines, types, earnings, all }
    }
}

impl Figures {
    fn of(sums: LineSums, kind: Option<AccountType>, scale: u8, balances: bool, has_closing_code: bool) -> Figures {
        let LineSums { before, mut during, closing_entries } = sums;
        let sum = |units| Sum { units, scale, is_negative: false };
        let net = |Turnover { debits, credits }: Turnover| {
            let is_negative =
                if kind.is_some_and(AccountType::grows_by_debits) { debits < credits } else { credits < debits };
            Sum { is_negative, ..sum(debits.abs_diff(credits)) }
        };
        let mut both = before;
        both += during;
        let [opening, closing] = [before, both].map(|turnover| balances.then(|| net(turnover)));
        during -= closing_entries;
        let closing_entries = has_closing_code.then(|| net(closing_entries));
        Figures {
            opening,
            debits: sum(during.debits),
            credits: sum(during.credits),
            change: net(during),
            closing_entries,
            closing,
        }
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::model::AccountType::{Asset, Equity, Expense, Income, Liability};
    use drachma_protocol::model::ChartLine;

    use super::*;

    fn chart() -> Chart {
        let line = |(label, kind): (&str, AccountType)| ChartLine {
            label: label.to_uppercase(),
            kind,
            selector: AccountSelector { pattern: format!("{label}*").parse().ok(), code: None },
        };
        let lines = [("bank", Asset), ("customer", Liability), ("owner", Equity), ("fees", Income), ("rent", Expense)];
        Chart::new(lines.map(line).into()).unwrap()
    }

    /// The lines and totals of a small bank, each with its opening amount, its change and its closing amount.
    fn report(request: &ReportRequest) -> Vec<String> {
        // The debits and credits before the period, and then those during it.
        let accounts: [(&str, [u128; 4]); 7] = [
            ("bank", [100, 0, 900, 50]),
            ("customer:a", [0, 100, 20, 895]),
            ("customer:b", [7, 7, 0, 0]),
            ("customer:new", [0; 4]),
            ("fees", [0, 0, 0, 20]),
            ("rent", [0, 0, 50, 0]),
            ("suspense", [0, 0, 0, 5]),
        ];
        let grouping = request.grouping(Some(&chart())).unwrap();
        let mut sums = BTreeMap::<_, LineSums>::new();
        for (name, amounts) in accounts {
            let Some(key) = grouping.line_of(Some(name), 0) else { continue };
            let line = sums.entry(key.owned()).or_default();
            let [a, b, c, d] = amounts.map(Into::into);
            line.before += Turnover { debits: a, credits: b };
            line.during += Turnover { debits: c, credits: d };
        }
        let report = Report::of(Ledger { name: None, number: 1, scale: 0 }, request, Some(&chart()), sums, false);
        let rows = report.lines.iter().map(|line| (&*line.label, line.figures));
        let rows = rows.chain(report.types.iter().map(|(kind, figures)| (kind.name(), *figures)));
        let rows = rows.chain(report.earnings.map(|figures| ("earnings", figures))).chain([("all", report.all)]);
        let show = |sum: Option<Sum>| sum.map_or("-".to_owned(), |sum| sum.to_string());
        rows.map(|(label, row)| format!("{label} {} {} {}", show(row.opening), row.change, show(row.closing))).collect()
    }

    #[test]
    fn assets_and_expenses_grow_by_debits() {
        assert_eq!(
            report(&ReportRequest::new(GroupBy::Chart)).join(", "),
            "BANK 100 850 950, CUSTOMER 100 875 975, OWNER 0 0 0, FEES 0 20 20, RENT 0 50 50, unassigned 0 5 5, \
             asset 100 850 950, liability 100 875 975, equity 0 0 0, income 0 20 20, expense 0 50 50, \
             earnings 0 -30 -30, all 0 0 0"
        );
        let of_line = |label: &str| {
            report(&ReportRequest { line: Some(label.to_owned()), ..ReportRequest::new(GroupBy::Name(1)) })
        };
        assert_eq!(of_line("BANK"), ["bank 100 850 950", "all 100 850 950"]);
        assert_eq!(of_line("unassigned"), ["suspense 0 5 5", "all 0 5 5"]);
    }

    #[test]
    fn a_name_without_postings_has_no_line() {
        let request = ReportRequest { pattern: "customer:*".parse().ok(), ..ReportRequest::new(GroupBy::Name(2)) };
        assert_eq!(report(&request), ["customer:a 100 875 975", "customer:b 0 0 0", "all 100 875 975"]);
        assert_eq!(report(&ReportRequest { balances: false, ..request }), ["customer:a - 875 -", "all - 875 -"]);
    }

    #[test]
    fn an_impossible_request_is_refused() {
        let code = |request: ReportRequest, chart: Option<&Chart>| request.grouping(chart).unwrap_err().code().unwrap();
        let by_code = ReportRequest::new(GroupBy::Code);
        assert_eq!(code(ReportRequest::new(GroupBy::Chart), None), Code::NoSuchChart);
        assert_eq!(code(ReportRequest::new(GroupBy::Name(0)), None), Code::Invalid);
        assert_eq!(
            code(ReportRequest { line: Some("bank".to_owned()), ..by_code.clone() }, Some(&chart())),
            Code::Invalid
        );
        assert_eq!(code(ReportRequest { since: Some(Date(2)), until: Some(Date(1)), ..by_code }, None), Code::Invalid);
    }
}
