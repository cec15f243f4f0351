//! Completed client operations and their results.

use std::fmt::Display;
use std::time::Duration;

use drachma_protocol::ids::TxnId;
use drachma_workload::Observation;
use serde::{Deserialize, Serialize};

use super::WorkloadError;

/// The cause of a request that got no response within its timeout.
pub const TIMED_OUT: &str = "timed out";
/// The cause of a request whose client has stopped waiting, because the run was over.
pub const ABANDONED: &str = "no response when the run ended";

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum OperationKind {
    /// Opens or funds the workload's accounts. Every client does that once, so it is no part of the load.
    Setup,
    /// A raw transfer, or a batch of them.
    Transfer,
    /// A named payment over HTTP, or a batch of them.
    Payment,
    Balance,
    /// Reads several accounts at once.
    Snapshot,
    /// Reads keys and accounts at once.
    Query,
    Transaction,
    /// A request of a mixed workload that was due, but never drawn.
    Unsent,
}

impl OperationKind {
    pub const fn as_str(self) -> &'static str {
        match self {
            OperationKind::Setup => "setup",
            OperationKind::Transfer => "transfer",
            OperationKind::Payment => "payment",
            OperationKind::Balance => "balance",
            OperationKind::Snapshot => "snapshot",
            OperationKind::Query => "query",
            OperationKind::Transaction => "transaction",
            OperationKind::Unsent => "unsent",
        }
    }
}

/// The ways in which an operation can fail.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum FailureKind {
    /// The ledger has decided against it.
    Rejected,
    /// The cluster did not take the request, for example because the user lacks a right.
    Refused,
    /// There was no final response, so it may have taken effect.
    Unknown,
    /// It was due, but no client was free to send it.
    Unsent,
}

impl FailureKind {
    pub const fn as_str(self) -> &'static str {
        match self {
            FailureKind::Rejected => "rejected",
            FailureKind::Refused => "refused",
            FailureKind::Unknown => "unknown",
            FailureKind::Unsent => "unsent",
        }
    }
}

/// The operations that have failed for one cause.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct FailureCount {
    pub outcome: FailureKind,
    /// The code of a rejection or of an HTTP error, such as `exceeds_credits`, or a few words, such as `timed out`.
    pub cause: String,
    pub count: u64,
}

/// Single operations by their result; a batch counts once per transfer or payment.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct OutcomeCounts {
    /// Writes that have taken effect, other than holds.
    pub committed: u64,
    /// Holds that were placed. They reserve money, but move none.
    pub held: u64,
    /// Reads with a response.
    pub read: u64,
    /// Writes whose ids an earlier run may have used, and that the cluster reported as committed before.
    pub replayed: u64,
    pub rejected: u64,
    pub refused: u64,
    pub unknown: u64,
    pub unsent: u64,
    /// The last four by their causes.
    pub failures: Vec<FailureCount>,
    /// How often an operation was sent again.
    pub retries: u64,
}

impl OutcomeCounts {
    pub fn all(&self) -> u64 {
        self.done() + self.replayed + self.failed()
    }

    /// The operations that count as throughput.
    pub fn done(&self) -> u64 {
        self.committed + self.held + self.read
    }

    pub fn failed(&self) -> u64 {
        self.rejected + self.refused + self.unknown + self.unsent
    }

    pub fn fail(&mut self, outcome: FailureKind, cause: impl Display, count: u64) {
        *match outcome {
            FailureKind::Rejected => &mut self.rejected,
            FailureKind::Refused => &mut self.refused,
            FailureKind::Unknown => &mut self.unknown,
            FailureKind::Unsent => &mut self.unsent,
        } += count;
        let cause = cause.to_string();
        match self.failures.iter_mut().find(|known| known.outcome == outcome && known.cause == cause) {
            Some(known) => known.count += count,
            None => self.failures.push(FailureCount { outcome, cause, count }),
        }
    }

    pub fn add(&mut self, other: &OutcomeCounts) {
        self.committed += other.committed;
        self.held += other.held;
        self.read += other.read;
        self.replayed += other.replayed;
        self.retries += other.retries;
        for FailureCount { outcome, cause, count } in &other.failures {
            self.fail(*outcome, cause, *count);
        }
    }
}

#[derive(Debug)]
pub struct CompletedOperation {
    pub kind: OperationKind,
    /// The number of groups that it involves; zero if that is unknown.
    pub groups: usize,
    /// The time from its first attempt to its end.
    pub latency: Duration,
    pub counts: OutcomeCounts,
    /// The operation and its result, if it only concerned accounts.
    pub observed: Option<Observation>,
    /// Its identity, if it is a transaction that has committed and whose outcome is stored.
    pub committed_txn: Option<TxnId>,
    /// Why its result is wrong, if it is.
    pub violation: Option<WorkloadError>,
}

impl CompletedOperation {
    /// Whether it has only prepared the workload, and so does not count.
    pub fn is_successful_setup(&self) -> bool {
        self.kind == OperationKind::Setup && self.counts.failed() == 0
    }
}
