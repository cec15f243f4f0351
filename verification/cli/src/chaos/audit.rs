//! The audit after a run on real processes: the replicas agree, and no write that a client saw commit is missing.

use std::time::Duration;

use drachma_admin::audit::{self, AuditReport, AuditVerdict, OpeningBalances};
use drachma_admin::count;
use drachma_client::Client;
use drachma_protocol::ids::TxnId;
use drachma_protocol::model::{OPERATIONS_LIMIT, Outcome, Transfer};

use super::report::{CheckStatus, Verdict};

/// The writes that were answered `committed`. A workload makes either transfers or transactions.
pub(super) struct Acknowledged {
    pub(super) transfers: Vec<Transfer>,
    pub(super) transactions: Vec<TxnId>,
}

pub(super) async fn check(
    client: &Client,
    opening: OpeningBalances,
    Acknowledged { transfers, transactions }: Acknowledged,
    timeout: Duration,
) -> Verdict {
    let report = audit::audit(client, Some(opening), transfers.into_iter(), timeout).await;
    let missing = missing_transactions(client, &transactions, timeout).await;
    verdict(report, transactions.len(), missing)
}

/// The transactions that their groups do not know as committed. It is enough to ask the leaders, because the audit
/// compares the other replicas with them.
async fn missing_transactions(client: &Client, txns: &[TxnId], timeout: Duration) -> Result<Vec<TxnId>, String> {
    let mut missing = Vec::new();
    for chunk in txns.chunks(OPERATIONS_LIMIT) {
        let records = client.outcomes(chunk, Some(timeout)).await;
        let records =
            records.map_err(|status| format!("cannot look up the committed transactions: {}", status.name()))?;
        for (txn, record) in chunk.iter().zip(records) {
            if record.is_none_or(|record| record.outcome != Outcome::Committed) {
                missing.push(*txn);
            }
        }
    }
    Ok(missing)
}

fn verdict(report: AuditReport, transactions: usize, missing: Result<Vec<TxnId>, String>) -> Verdict {
    let mut state = match report.verdict {
        AuditVerdict::Clean => CheckStatus::Pass,
        AuditVerdict::Incomplete => CheckStatus::Undecided,
        AuditVerdict::Violated => CheckStatus::Fail,
    };
    let mut findings = report.findings;
    match missing.as_deref() {
        Ok([]) => {}
        Ok(missing @ [first, ..]) => {
            state = CheckStatus::Fail;
            findings.push(format!("{} missing, first {first}", count(missing.len(), "committed transaction")));
        }
        Err(problem) => {
            state = state.max(CheckStatus::Undecided);
            findings.push(problem.clone());
        }
    }
    if !findings.is_empty() {
        return Verdict { checker: "audit", state, text: findings.join("; ") };
    }

    let agree = if report.replicas == 1 { "is consistent" } else { "agree" };
    let mut text = format!("{} {agree}, money is conserved", count(report.replicas, "replica"));
    for (checked, noun) in [(report.acknowledged, "committed transfer"), (transactions as u64, "committed transaction")]
    {
        if checked > 0 {
            text += &format!(", {} {} present", count(checked, noun), if checked == 1 { "is" } else { "are" });
        }
    }
    Verdict { checker: "audit", state, text }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::{AccountId, TransferId};

    use super::*;

    fn clean(transfers: u64) -> AuditReport {
        AuditReport { verdict: AuditVerdict::Clean, replicas: 3, acknowledged: transfers, ..AuditReport::default() }
    }

    #[test]
    fn the_audit_names_only_the_writes_that_it_has_checked() {
        let text = |transfers, transactions| verdict(clean(transfers), transactions, Ok(Vec::new())).text;
        assert_eq!(text(0, 0), "3 replicas agree, money is conserved");
        assert_eq!(text(1, 0), "3 replicas agree, money is conserved, 1 committed transfer is present");
        assert_eq!(text(0, 2), "3 replicas agree, money is conserved, 2 committed transactions are present");
    }

    #[test]
    fn the_audit_passes_only_if_every_transaction_was_found() {
        let lost = TxnId { id: TransferId(7), first: AccountId(1) };
        assert_eq!(verdict(clean(0), 2, Ok(vec![lost])).state, CheckStatus::Fail);
        assert_eq!(verdict(clean(0), 2, Err("no response".to_owned())).state, CheckStatus::Undecided);
    }
}
