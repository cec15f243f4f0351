//! Recomputes the totals that closings keep. A posting that has joined a closed period shows as a difference, too.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use drachma_client::Client;
use drachma_client::books::{Books, Code, Error, Ledger, LedgerRef, PAGE_LIMIT, Paging};
use drachma_formats::date;
use drachma_protocol::model::{LineKey, LineSums};
use drachma_protocol::stream::closing::{KeptClosing, RECOMPUTED_CHARTS_LIMIT};
use drachma_protocol::stream::report::SumsRequest;
use drachma_protocol::time::Date;

use super::report::{AuditReport, AuditVerdict};
use super::{RESPONSE_TIMEOUT, SETTLE_TIMEOUT};

/// How long one kind of totals of one closing may take. It may read all postings.
const SUMS_TIMEOUT: Duration = Duration::from_secs(3_600);
/// The number of a ledger's latest closings that are recomputed. Each takes several calls to every group.
const CLOSINGS_LIMIT: usize = 1_000;

/// Checks the closings of all ledgers, unless the replicas that would add up their postings are known to be wrong.
pub(super) async fn check(client: &Client, report: &mut AuditReport) {
    let timeout = match report.verdict {
        AuditVerdict::Clean => SETTLE_TIMEOUT,
        // A group may be down, and the audit has waited for it already.
        AuditVerdict::Incomplete => RESPONSE_TIMEOUT,
        AuditVerdict::Violated => return,
    };
    if let Err(error) = check_ledgers(&Books::new(client.clone()), timeout, report).await {
        report.skipped(&format!("the totals of closed periods were not recomputed: {error}"));
    }
}

async fn check_ledgers(books: &Books, timeout: Duration, report: &mut AuditReport) -> Result<(), Error> {
    let mut paging = Paging { limit: PAGE_LIMIT, cursor: None };
    loop {
        let page = books.ledgers(&paging, Some(timeout)).await?;
        for ledger in &page.rows {
            check_ledger(&Cluster { books, timeout }, ledger, report).await?;
        }
        paging.cursor = page.next;
        if paging.cursor.is_none() {
            return Ok(());
        }
    }
}

/// The reads of this check. A sound cluster never stores false totals, so tests replace it.
trait ClosingSource {
    async fn closed_before(&self, ledger: u32) -> Result<Option<Date>, Error>;
    async fn kept_closing(&self, ledger: u32, since: Date) -> Result<Option<KeptClosing>, Error>;
    async fn sums(&self, request: &SumsRequest) -> Result<BTreeMap<LineKey, LineSums>, Error>;
}

struct Cluster<'a> {
    books: &'a Books,
    timeout: Duration,
}

impl ClosingSource for Cluster<'_> {
    async fn closed_before(&self, ledger: u32) -> Result<Option<Date>, Error> {
        self.books.closed_before(&LedgerRef::Number(ledger), Some(self.timeout)).await
    }

    async fn kept_closing(&self, ledger: u32, since: Date) -> Result<Option<KeptClosing>, Error> {
        self.books.kept_closing(ledger, since, Some(self.timeout)).await
    }

    async fn sums(&self, request: &SumsRequest) -> Result<BTreeMap<LineKey, LineSums>, Error> {
        // An outage or a transaction in doubt must not take the long timeout to show.
        self.books.client().cut(request.until, Some(self.timeout)).await?;
        Ok(self.books.client().report(request, Some(SUMS_TIMEOUT)).await?.lines)
    }
}

async fn check_ledger(source: &impl ClosingSource, ledger: &Ledger, report: &mut AuditReport) -> Result<(), Error> {
    if let Some(finding) = first_difference(source, ledger.number).await? {
        report.violated(format!("ledger {ledger}: {finding}"));
    }
    Ok(())
}

/// Describes the ledger's first closing with wrong totals.
async fn first_difference(source: &impl ClosingSource, ledger: u32) -> Result<Option<String>, Error> {
    // Read first, so that a closing that finishes meanwhile does not look lost.
    let closed = source.closed_before(ledger).await?;
    let dates = match latest_closings(source, ledger, closed).await {
        Err(error) if error.code() == Some(Code::ReportFailed) => return Ok(Some(error.to_string())),
        found => found?,
    };
    let mut verified: Option<KeptClosing> = None;
    for date in dates {
        let Some(closing) = source.kept_closing(ledger, date).await? else { break };
        for request in closing.requests() {
            let Some(kept) = closing.totals(&request) else { continue };
            if kept != recompute(source, request, verified.as_ref()).await? {
                return Ok(Some(format!(
                    "the totals of the closing before {} differ from the postings; `drachma ledger report --recompute` \
                     shows the true figures, and `drachma backup verify` finds late postings",
                    date::show(closing.fence.before.0)
                )));
            }
        }
        verified = Some(closing);
    }
    let is_lost = closed > verified.map(|verified| verified.fence.before);
    Ok(is_lost.then(|| "its last closing lacks its chart and totals".to_owned()))
}

/// Reads a ledger's closings, and returns the dates of those to recompute, so that no ledger can multiply the audit's
/// time. Totals count from the ledger's beginning, so these still show a posting that has joined an older period.
async fn latest_closings(source: &impl ClosingSource, ledger: u32, closed: Option<Date>) -> Result<Vec<Date>, Error> {
    // Each date with the number of times that the chart had changed by then.
    let mut latest = VecDeque::new();
    let mut changes = 0;
    let mut last: Option<KeptClosing> = None;
    while let Some(closing) = source.kept_closing(ledger, last.as_ref().map_or(Date(0), KeptClosing::next_date)).await?
    {
        changes += usize::from(last.is_some_and(|last| last.chart != closing.chart));
        latest.push_back((closing.fence.before, changes));
        while latest.len() > CLOSINGS_LIMIT || latest[0].1 + RECOMPUTED_CHARTS_LIMIT <= changes {
            latest.pop_front();
        }
        // The ledger may be closed further faster than this loop reads.
        if Some(closing.fence.before) >= closed {
            break;
        }
        last = Some(closing);
    }
    Ok(latest.into_iter().map(|(date, _)| date).collect())
}

/// Continues from the totals of a verified closing if it can, so that not every closing reads the whole history.
async fn recompute(
    source: &impl ClosingSource,
    request: SumsRequest,
    verified: Option<&KeptClosing>,
) -> Result<BTreeMap<LineKey, LineSums>, Error> {
    let (mut lines, rest) =
        verified.and_then(|verified| verified.split(&request)).unwrap_or((BTreeMap::new(), request));
    for (key, sums) in source.sums(&rest).await? {
        *lines.entry(key).or_default() += sums;
    }
    Ok(lines)
}

#[cfg(test)]
mod tests {
    use drachma_protocol::model::{AccountSelector, AccountType, Chart, ChartLine, PeriodFence, Turnover};

    use super::*;

    fn lines(amount: u64) -> BTreeMap<LineKey, LineSums> {
        let total = u128::from(amount).into();
        let during = Turnover { debits: total, credits: total };
        [(LineKey::Code(1), LineSums { during, ..LineSums::default() })].into()
    }

    /// A ledger that posts 1 at every date, is closed before 50, and has closings with these dates and totals.
    struct Stored(&'static [(u64, u64)]);

    impl ClosingSource for Stored {
        async fn closed_before(&self, _: u32) -> Result<Option<Date>, Error> {
            Ok(Some(Date(50)))
        }

        async fn kept_closing(&self, ledger: u32, since: Date) -> Result<Option<KeptClosing>, Error> {
            let Some(&(before, total)) = self.0.iter().find(|(before, _)| *before >= since.0) else { return Ok(None) };
            let mut kept = KeptClosing::new(PeriodFence { ledger, before: Date(before) }, None);
            for request in kept.requests() {
                kept.keep(&request, &lines(total));
            }
            Ok(Some(kept))
        }

        async fn sums(&self, request: &SumsRequest) -> Result<BTreeMap<LineKey, LineSums>, Error> {
            Ok(lines(request.until.unwrap().0 - request.since.unwrap_or_default().0))
        }
    }

    #[tokio::test]
    async fn false_totals_and_a_lost_closing_fail_the_audit() {
        for (stored, verdict) in [
            (Stored(&[(20, 20), (50, 50)]), AuditVerdict::Clean),
            (Stored(&[(20, 20), (50, 51)]), AuditVerdict::Violated),
            (Stored(&[(20, 21), (50, 50)]), AuditVerdict::Violated),
            (Stored(&[(20, 21), (50, 51)]), AuditVerdict::Violated),
            (Stored(&[(20, 20)]), AuditVerdict::Violated),
        ] {
            let mut report = AuditReport::default();
            check_ledger(&stored, &Ledger { name: None, number: 978, scale: 2 }, &mut report).await.unwrap();
            assert_eq!(report.verdict, verdict, "{:?}", stored.0);
        }
    }

    /// A ledger with a closing at every date, and a new chart after this many.
    struct Endless(u64);

    impl ClosingSource for Endless {
        async fn closed_before(&self, _: u32) -> Result<Option<Date>, Error> {
            unreachable!()
        }

        async fn kept_closing(&self, ledger: u32, since: Date) -> Result<Option<KeptClosing>, Error> {
            let selector = AccountSelector { pattern: None, code: Some((since.0 / self.0) as u16) };
            let chart = Chart::new(vec![ChartLine { label: "Cash".to_owned(), kind: AccountType::Asset, selector }]);
            Ok(Some(KeptClosing::new(PeriodFence { ledger, before: since }, chart.ok())))
        }

        async fn sums(&self, _: &SumsRequest) -> Result<BTreeMap<LineKey, LineSums>, Error> {
            unreachable!()
        }
    }

    #[tokio::test]
    async fn an_audit_recomputes_the_latest_thousand_closings_or_sixteen_charts() {
        for (period, closed, first) in [(9_999, 999, 0), (9_999, 1_000, 1), (10, 159, 0), (10, 160, 10), (1, 500, 485)]
        {
            let dates = latest_closings(&Endless(period), 978, Some(Date(closed))).await.unwrap();
            assert_eq!(dates, (first..=closed).map(Date).collect::<Vec<_>>());
        }
    }
}
