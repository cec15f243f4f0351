//! Completed client operations and their results.

use std::time::Duration;

use drachma_workload::Observation;

use super::WorkloadError;

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum OperationKind {
    Create,
    /// A transfer, or a batch of them.
    Transfer,
    Balance,
    /// Reads several accounts at once.
    Snapshot,
    /// Reads keys and accounts at once.
    Query,
    Transaction,
}

impl OperationKind {
    pub const fn as_str(self) -> &'static str {
        match self {
            OperationKind::Create => "create",
            OperationKind::Transfer => "transfer",
            OperationKind::Balance => "balance",
            OperationKind::Snapshot => "snapshot",
            OperationKind::Query => "query",
            OperationKind::Transaction => "transaction",
        }
    }
}

/// Single operations by their result; a batch counts once per transfer.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct OutcomeCounts {
    pub committed: u64,
    pub rejected: u64,
    /// Rejected because their ids belong to others.
    pub conflicts: u64,
    /// Reads with a response.
    pub read: u64,
    /// Without a final response.
    pub unknown: u64,
    pub retries: u64,
}

impl OutcomeCounts {
    pub fn all(&self) -> u64 {
        self.committed + self.rejected + self.conflicts + self.read + self.unknown
    }

    pub fn add(&mut self, other: &OutcomeCounts) {
        self.committed += other.committed;
        self.rejected += other.rejected;
        self.conflicts += other.conflicts;
        self.read += other.read;
        self.unknown += other.unknown;
        self.retries += other.retries;
    }
}

#[derive(Debug)]
pub struct CompletedOperation {
    pub kind: OperationKind,
    pub groups: usize,
    pub latency: Duration,
    pub counts: OutcomeCounts,
    /// The operation and its result, if it only concerned accounts.
    pub observed: Option<Observation>,
    /// Why its result is wrong, if it is.
    pub violation: Option<WorkloadError>,
}
