//! Adds up the rows of an export to a report. The trial balance is a view of that report.

use std::collections::{BTreeMap, HashMap};

use drachma_client::books::{Figures, GroupBy, LedgerRef, Report, ReportRequest, Sum, Sums, TrialBalance};
use drachma_formats::date;
use drachma_protocol::ids::AccountId;
use drachma_protocol::model::{AccountName, ChangeFilter, Chart, LineKey, LineSums, Total, Transfer, Turnover};
use drachma_protocol::time::{Date, DateBasis};

use super::error::ExportError;
use super::source::{AsOf, ExportSource};
use super::tally::{AccountEntry, Cutoff, ExportRow, ExportTally};
use crate::ledger_settings::PeriodChart;

impl AsOf {
    pub fn of_report(request: &ReportRequest) -> AsOf {
        match request.until.filter(|until| until.0 <= date::now()) {
            Some(until) if request.dates == DateBasis::Effective => AsOf::Effective(until, None),
            Some(until) => AsOf::Date(until),
            None => AsOf::Cursor(None),
        }
    }
}

impl ExportSource<'_> {
    /// A report with any number of lines, from a source that was opened with [`AsOf::of_report`]. Without `chart`, it
    /// uses the same one as the cluster.
    ///
    /// # Errors
    /// If the changes cannot be read, no ledger has that name, or the request is invalid.
    pub async fn report(
        &mut self,
        ledger: &LedgerRef,
        request: &ReportRequest,
        chart: Option<Chart>,
    ) -> Result<Report, ExportError> {
        self.add_up(ledger, request, chart).await.map(|(report, _)| report)
    }

    /// The report by code, with the number of accounts in each line.
    ///
    /// # Errors
    /// If the changes cannot be read, or no ledger has that name.
    pub async fn trial_balance(&mut self, ledger: &LedgerRef) -> Result<TrialBalance, ExportError> {
        let (report, tally) = self.add_up(ledger, &ReportRequest::new(GroupBy::Code), None).await?;
        let lines: HashMap<_, _> = report.lines.iter().map(|line| (line.selector.code, line.figures)).collect();
        let zero = Sum { units: Total::ZERO, scale: report.ledger.scale, is_negative: false };
        let sums = |accounts, figures: Option<&Figures>| match figures {
            Some(&Figures { debits, credits, change, .. }) => Sums { accounts, debits, credits, balance: change },
            // A report has no line for a code without postings.
            None => Sums { accounts, debits: zero, credits: zero, balance: zero },
        };
        let counts = tally.counts_by_code(report.ledger.number);
        Ok(TrialBalance {
            codes: counts.iter().map(|(&code, &count)| (code, sums(count, lines.get(&Some(code))))).collect(),
            total: sums(counts.values().sum(), Some(&report.all)),
            ledger: report.ledger,
        })
    }

    async fn add_up(
        &mut self,
        ledger: &LedgerRef,
        request: &ReportRequest,
        chart: Option<Chart>,
    ) -> Result<(Report, ExportTally), ExportError> {
        let known = self.known_ledger(ledger).await?;
        let filter = ChangeFilter { ledger: known.as_ref().map(|ledger| ledger.number), ..ChangeFilter::LEDGER };
        let mut accounts = BTreeMap::new();
        let each = |_: &ExportTally, row: ExportRow<'_>| {
            if let ExportRow::Posted(transfer, posted_at, _) = row {
                add_posting(&mut accounts, request, transfer, posted_at);
            }
            Ok(())
        };
        let tally = self.read(filter, each).await?;

        // Group the sums of the accounts into the report's lines.
        let ledger = known.map_or_else(|| tally.ledger(ledger), Ok)?;
        let (chart, is_chart_fixed) = match chart {
            None if request.needs_chart() => match self.chart(ledger.number, request.until).await? {
                PeriodChart::Kept(chart) => (Some(chart), true),
                PeriodChart::Latest(chart) => (chart, false),
            },
            given => (given, !request.needs_chart()),
        };
        let grouping = request.grouping(chart.as_ref())?;
        let closing_code = request.closing_code(chart.as_ref());
        let mut lines = BTreeMap::<LineKey, LineSums>::new();
        for AccountEntry { account, name, .. } in tally.entries(ledger.number) {
            let Some(line) = grouping.line_of(name.as_ref().map(AccountName::as_str), account.code) else { continue };
            for ((_, code), sums) in accounts.range((account.id, 0)..=(account.id, u16::MAX)) {
                let total = lines.entry(line.owned()).or_default();
                *total += *sums;
                if Some(*code) == closing_code {
                    total.closing_entries += sums.during;
                }
            }
        }

        // The figures are final only if neither the chart nor the postings of the period can change. By effective
        // dates, only a closing rules out further postings.
        let is_complete = match self.cutoff {
            Cutoff::Date(_) => is_chart_fixed,
            Cutoff::Effective(date, _) => is_chart_fixed && Some(date) <= tally.closed_before(ledger.number),
            Cutoff::Cursor(_) => false,
        };
        Ok((Report::of(ledger, request, chart.as_ref(), lines, is_complete), tally))
    }
}

/// Adds to the sums by account and transfer code. The chart, which names the code of closing entries, is read later.
fn add_posting(
    accounts: &mut BTreeMap<(AccountId, u16), LineSums>,
    request: &ReportRequest,
    transfer: &Transfer,
    posted_at: Date,
) {
    let date = if request.dates == DateBasis::Effective { transfer.effective_date(posted_at) } else { posted_at };
    if request.until.is_some_and(|until| date >= until) {
        return;
    }
    let code = if request.needs_chart() { transfer.dated_code().unwrap_or(0) } else { 0 };
    for (account, debits, credits) in [(transfer.debit, transfer.amount, 0), (transfer.credit, 0, transfer.amount)] {
        let LineSums { before, during, .. } = accounts.entry((account, code)).or_default();
        let sums = if request.since.is_some_and(|since| date < since) { before } else { during };
        *sums += Turnover { debits: debits.into(), credits: credits.into() };
    }
}
