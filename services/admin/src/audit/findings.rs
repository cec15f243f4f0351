//! The findings of an audit in progress. Each transfer is counted once, however often it is found.

use std::collections::BTreeSet;

use drachma_protocol::ids::{GroupId, NodeId, TxnId};
use drachma_protocol::model::{Outcome, Transfer};

use super::postings::Difference;
use super::report::{AuditReport, name};

/// A report, with the transfers that it has counted.
#[derive(Debug, Default)]
pub(super) struct AuditFindings {
    pub(super) report: AuditReport,
    missing: BTreeSet<TxnId>,
    doubled: BTreeSet<TxnId>,
}

impl AuditFindings {
    /// Reports the differences between two replicas.
    pub(super) fn add_differences(
        &mut self,
        group: GroupId,
        reference: NodeId,
        other: NodeId,
        differences: Vec<Difference>,
    ) {
        for difference in differences {
            match difference {
                Difference::Missing(row) => {
                    let transfer = name(&row.transfer);
                    let finding = format!("{group}: {other} is missing {transfer}, which {reference} has posted");
                    self.report_missing(&row.transfer, finding);
                }
                Difference::Extra(row) => {
                    let transfer = name(&row.transfer);
                    let finding = format!("{group}: {other} has posted {transfer} more often than {reference}");
                    self.report_posted_twice(&row.transfer, finding);
                }
                Difference::Changed { reference: expected, other: row } => {
                    let row = name(&row.transfer);
                    let expected = name(&expected.transfer);
                    self.report.violated(format!("{group}: {other} has posted {row}, but {reference} {expected}"));
                }
            }
        }
    }

    /// Checks a replica's outcomes for acknowledged transfers, given by their indices in the batch.
    pub(super) fn check_outcomes(
        &mut self,
        group: GroupId,
        node: NodeId,
        batch: &[Transfer],
        found: impl Iterator<Item = (usize, Option<Outcome>)>,
    ) {
        for (index, outcome) in found {
            let verb = match outcome {
                Some(Outcome::Committed) => continue,
                Some(Outcome::Rejected(reason)) => format!("says `{reason}` of"),
                None => "does not know".to_owned(),
            };
            let transfer = &batch[index];
            self.report_missing(transfer, format!("{group}: {node} {verb} {}, which was acknowledged", name(transfer)));
        }
    }

    pub(super) fn report_missing(&mut self, transfer: &Transfer, finding: String) {
        self.missing.insert(TxnId::from(transfer));
        self.report.violated(finding);
    }

    /// Records that a transfer took effect more than once.
    pub(super) fn report_posted_twice(&mut self, transfer: &Transfer, finding: String) {
        self.doubled.insert(TxnId::from(transfer));
        self.report.violated(finding);
    }

    pub(super) fn finish(mut self) -> AuditReport {
        self.report.missing = self.missing.len() as u64;
        self.report.doubled = self.doubled.len() as u64;
        self.report
    }
}
