//! The audit report.

use drachma_protocol::model::Transfer;
use serde::{Deserialize, Serialize};

/// The worst finding.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum AuditVerdict {
    /// Everything was checked, and is correct.
    #[default]
    Clean,
    /// Not everything could be checked, or a transaction is in doubt. What was checked is correct.
    Incomplete,
    /// Something is wrong.
    Violated,
}

/// The result of an audit, or of several.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct AuditReport {
    /// The worst finding.
    pub verdict: AuditVerdict,
    /// No money was created or lost, in each group and over all of them. `None` if that could not be checked.
    pub conserved: Option<bool>,
    pub acknowledged: u64,
    /// Transfers, acknowledged or posted elsewhere, that are missing on some replica.
    pub missing: u64,
    /// Transfers that a replica has posted twice.
    pub doubled: u64,
    /// Transactions in doubt at the end.
    pub in_doubt: u64,
    /// Replicas that responded.
    pub replicas: u64,
    /// The findings as text: at most [`FINDINGS_LIMIT`], and a line if there are more.
    pub findings: Vec<String>,
}

pub const FINDINGS_LIMIT: usize = 100;

impl Default for AuditReport {
    fn default() -> AuditReport {
        AuditReport {
            verdict: AuditVerdict::Clean,
            conserved: Some(true),
            acknowledged: 0,
            missing: 0,
            doubled: 0,
            in_doubt: 0,
            replicas: 0,
            findings: Vec::new(),
        }
    }
}

impl AuditReport {
    pub fn violated(&mut self, finding: String) {
        self.verdict = AuditVerdict::Violated;
        self.add_finding(finding);
    }

    /// Adds something that could not be checked.
    pub fn incomplete(&mut self, finding: String) {
        self.verdict = self.verdict.max(AuditVerdict::Incomplete);
        self.merge_conserved(None);
        self.add_finding(finding);
    }

    /// Records that a check did not run. The reason is only added if no finding explains the verdict yet.
    pub(super) fn skipped(&mut self, reason: &str) {
        self.merge_conserved(None);
        if self.verdict == AuditVerdict::Clean {
            self.incomplete(reason.to_owned());
        }
    }

    /// A violation outweighs an unknown result, which outweighs a good one.
    fn merge_conserved(&mut self, other: Option<bool>) {
        if self.conserved == Some(true) || other == Some(false) {
            self.conserved = other;
        }
    }

    /// Adds another audit: counts are summed, the worst verdict remains.
    pub fn merge(&mut self, other: AuditReport) {
        self.verdict = self.verdict.max(other.verdict);
        self.merge_conserved(other.conserved);
        self.acknowledged += other.acknowledged;
        self.missing += other.missing;
        self.doubled += other.doubled;
        self.in_doubt += other.in_doubt;
        self.replicas += other.replicas;
        for finding in other.findings {
            self.add_finding(finding);
        }
    }

    pub(super) fn add_finding(&mut self, finding: String) {
        match self.findings.len() {
            length if length < FINDINGS_LIMIT => self.findings.push(finding),
            FINDINGS_LIMIT => self.findings.push("more findings exist".to_owned()),
            _ => {}
        }
    }
}

/// The text that identifies a transfer.
pub(super) fn name(transfer: &Transfer) -> String {
    format!("transfer {} of {} from {} to {}", transfer.id, transfer.amount, transfer.debit, transfer.credit)
}
