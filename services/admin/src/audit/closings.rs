//! Recomputes the totals that closings keep. A posting that has joined a closed period shows as a difference, too.

use std::collections::BTreeMap;
use std::time::Duration;

use drachma_client::Client;
use drachma_client::books::{Books, Code, Error, Ledger, LedgerRef, PAGE_LIMIT, Paging};
use drachma_formats::date;
use drachma_protocol::model::{LineKey, LineSums};
use drachma_protocol::stream::closing::KeptClosing;
use drachma_protocol::stream::report::SumsRequest;
use drachma_protocol::time::Date;

use super::report::{AuditReport, AuditVerdict};
use super::{RESPONSE_TIMEOUT, SETTLE_TIMEOUT};

/// How long one kind of totals of one closing may take. It may read all postings.
const SUMS_TIMEOUT: Duration = Duration::from_secs(3_600);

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
            if let Some(finding) = first_difference(books, ledger, timeout).await? {
                report.violated(format!("ledger {ledger}: {finding}"));
            }
        }
        paging.cursor = page.next;
        if paging.cursor.is_none() {
            return Ok(());
        }
    }
}

/// Describes the ledger's first closing with wrong totals.
async fn first_difference(books: &Books, ledger: &Ledger, timeout: Duration) -> Result<Option<String>, Error> {
    // Read first, so that a closing that finishes meanwhile does not look lost.
    let closed = books.closed_before(&LedgerRef::Number(ledger.number), Some(timeout)).await?;
    let mut verified: Option<KeptClosing> = None;
    loop {
        let since = verified.as_ref().map_or(Date(0), KeptClosing::next_date);
        let closing = match books.kept_closing(ledger.number, since, Some(timeout)).await {
            Err(error) if error.code() == Some(Code::ReportFailed) => return Ok(Some(error.to_string())),
            found => found?,
        };
        let Some(closing) = closing else {
            let is_lost = closed > verified.map(|verified| verified.fence.before);
            return Ok(is_lost.then(|| "its last closing lacks its chart and totals".to_owned()));
        };
        // An outage or a transaction in doubt must not take the long timeout to show.
        books.client().cut(Some(closing.fence.before), Some(timeout)).await?;
        for request in closing.requests() {
            let Some(kept) = closing.totals(&request) else { continue };
            if kept != recompute(books.client(), request, verified.as_ref()).await? {
                return Ok(Some(format!(
                    "the totals of the closing before {} differ from the postings; `drachma ledger report --recompute` \
                     shows the true figures, and `drachma backup verify` finds late postings",
                    date::show(closing.fence.before.0)
                )));
            }
        }
        verified = Some(closing);
    }
}

/// Continues from the totals of a verified closing if it can, so that not every closing reads the whole history.
async fn recompute(
    client: &Client,
    mut request: SumsRequest,
    verified: Option<&KeptClosing>,
) -> Result<BTreeMap<LineKey, LineSums>, Error> {
    let mut lines = BTreeMap::new();
    if let Some(verified) = verified
        && let Some(totals) = verified.totals(&request)
    {
        lines = totals;
        request.since = Some(verified.fence.before);
        request.balances = false;
    }
    for (key, sums) in client.report(&request, Some(SUMS_TIMEOUT)).await?.lines {
        *lines.entry(key).or_default() += sums;
    }
    Ok(lines)
}
