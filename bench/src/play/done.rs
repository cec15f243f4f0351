//! Completed client operations and their results.

use std::time::Duration;

use drachma_workload::Observed;

use super::Flaw;

/// The kind of an operation.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Kind {
    /// Creates accounts.
    Create,
    /// A transfer, or a batch of them.
    Transfer,
    /// Reads an account.
    Balance,
    /// Reads several accounts at once.
    Snapshot,
    /// Reads keys and accounts at once.
    Query,
    /// A transaction.
    Transaction,
}

impl Kind {
    /// Its name in reports.
    pub const fn word(self) -> &'static str {
        match self {
            Kind::Create => "create",
            Kind::Transfer => "transfer",
            Kind::Balance => "balance",
            Kind::Snapshot => "snapshot",
            Kind::Query => "query",
            Kind::Transaction => "transaction",
        }
    }
}

/// Single operations by their result; a batch counts once per transfer.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct OutcomeCounts {
    /// Committed.
    pub committed: u64,
    /// Rejected.
    pub rejected: u64,
    /// Rejected because their ids belong to others.
    pub conflicts: u64,
    /// Reads with a response.
    pub read: u64,
    /// Without a final response.
    pub unknown: u64,
    /// The number of retries.
    pub again: u64,
}

impl OutcomeCounts {
    /// The number of operations.
    pub fn all(&self) -> u64 {
        self.committed + self.rejected + self.conflicts + self.read + self.unknown
    }

    /// Adds the counts of `other`.
    pub fn add(&mut self, other: &OutcomeCounts) {
        self.committed += other.committed;
        self.rejected += other.rejected;
        self.conflicts += other.conflicts;
        self.read += other.read;
        self.unknown += other.unknown;
        self.again += other.again;
    }
}

/// An operation of a client with its result.
#[derive(Debug)]
pub struct Done {
    /// Its kind.
    pub kind: Kind,
    /// The number of groups involved.
    pub groups: usize,
    /// Its latency.
    pub took: Duration,
    /// Its results.
    pub counts: OutcomeCounts,
    /// The operation and its result, if it only concerned accounts.
    pub observed: Option<Observed>,
    /// Why its result is wrong, if it is.
    pub flaw: Option<Flaw>,
}
