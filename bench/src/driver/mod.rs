//! Runs a workload on a real cluster: its setup, the operations of its clients, and the final read.
//!
//! Used by fault scripts and the load generator, which decide when the operations start and evaluate the results.

mod completed;
mod setup;

use std::future::pending;
use std::time::{Duration, Instant};

use drachma_client::{Client, Linked, Status};
use drachma_protocol::ids::GroupId;
use drachma_protocol::model::{
    CreateResult, Operation as TxnOperation, Outcome, PlaceHold, Reason, Reply, Subject, Transfer,
};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::time::Span;
use drachma_workload::jobs::{Job, JobGenerator, JobResult};
use drachma_workload::spec::{ClientWorkload, WorkloadSpec};
use drachma_workload::transfer::HOLD_CODE;
use drachma_workload::{Answer, Observation, Operation, Workload};

pub use completed::{
    ABANDONED, CompletedOperation, FailureCount, FailureKind, OperationKind, OutcomeCounts, TIMED_OUT,
};
pub use setup::DataError;

const HOLD_TIMEOUT: Span = Span::from_millis(10_000);

/// A violated invariant, or the reason why it could not be checked.
pub type WorkloadError = String;

/// Executes the operations of a workload on a cluster.
#[derive(Clone, Debug)]
pub struct WorkloadDriver {
    workload: WorkloadSpec,
    map: ShardMap,
    groups: usize,
    has_moved_accounts: bool,
    may_repeat_ids: bool,
}

impl WorkloadDriver {
    pub fn new(workload: WorkloadSpec, client: &Client) -> WorkloadDriver {
        let map = client.map();
        WorkloadDriver {
            workload,
            groups: map.groups.len(),
            has_moved_accounts: map.map.moved_account_count() > 0,
            map: map.map,
            may_repeat_ids: false,
        }
    }

    /// For a run whose ids an earlier one may have used. Its replays then do not count as committed. In other runs, a
    /// replay is the response to a retry of the run's own write.
    #[must_use]
    pub fn with_repeated_ids(self) -> WorkloadDriver {
        WorkloadDriver { may_repeat_ids: true, ..self }
    }

    pub fn may_repeat_ids(&self) -> bool {
        self.may_repeat_ids
    }

    pub fn workload(&self) -> &WorkloadSpec {
        &self.workload
    }

    pub fn map(&self) -> &ShardMap {
        &self.map
    }

    /// Runs the next operation of a client; `None` if it has to wait for another operation first.
    pub async fn next(
        &self,
        generator: &mut ClientWorkload,
        client: &Client,
        timeout: Option<Duration>,
    ) -> Option<CompletedOperation> {
        self.next_until(generator, client, timeout, pending()).await
    }

    /// Like `next`, but stops waiting when `abandon` completes. The operation's outcome is then unknown.
    pub async fn next_until(
        &self,
        generator: &mut ClientWorkload,
        client: &Client,
        timeout: Option<Duration>,
        abandon: impl Future<Output = ()>,
    ) -> Option<CompletedOperation> {
        match generator {
            ClientWorkload::Accounts(generator) => self.operation(generator.as_mut(), client, timeout, abandon).await,
            ClientWorkload::Keys(generator) => Box::pin(self.job(generator.as_mut(), client, timeout, abandon)).await,
        }
    }

    async fn operation(
        &self,
        generator: &mut (dyn Workload + Send),
        client: &Client,
        timeout: Option<Duration>,
        abandon: impl Future<Output = ()>,
    ) -> Option<CompletedOperation> {
        let operation = generator.next()?;
        let kind = self.kind_of(&operation);
        let groups = self.groups_of(client, &operation);
        let started_at = Instant::now();
        let mut counts = OutcomeCounts::default();
        let answer = tokio::select! {
            biased;
            answer = self.execute(client, &operation, timeout, &mut counts) => answer,
            () = abandon => {
                counts.fail(FailureKind::Unknown, ABANDONED, operations_in(&operation));
                Answer::Unknown
            }
        };
        let latency = started_at.elapsed();
        let observed = Observation { operation, answer };
        generator.on_result(&observed);
        let is_snapshot = matches!(observed.answer, Answer::Snapshot(_));
        let violation = is_snapshot.then(|| self.workload.check_accounts(&observed.accounts()).err()).flatten();
        Some(CompletedOperation {
            kind,
            groups,
            latency,
            counts,
            observed: Some(observed),
            committed_txn: None,
            violation,
        })
    }

    async fn job(
        &self,
        generator: &mut (dyn JobGenerator + Send),
        client: &Client,
        timeout: Option<Duration>,
        abandon: impl Future<Output = ()>,
    ) -> Option<CompletedOperation> {
        let job = generator.next()?;
        let (kind, groups) = match &job {
            Job::Query(reads) => {
                let subjects = reads.iter().flat_map(|read| read.subjects().into_iter().flatten());
                (OperationKind::Query, self.count_groups(client, subjects))
            }
            Job::Transact(transaction) => {
                (OperationKind::Transaction, self.count_groups(client, transaction.subjects()))
            }
        };
        let started_at = Instant::now();
        let mut counts = OutcomeCounts::default();
        let result = tokio::select! {
            biased;
            result = self.execute_job(client, &job, timeout, &mut counts) => result,
            () = abandon => {
                counts.fail(FailureKind::Unknown, ABANDONED, 1);
                JobResult::Unknown
            }
        };
        let latency = started_at.elapsed();
        let violation = match (&job, &result) {
            (Job::Query(_), JobResult::Replies(replies)) => self.workload.check_read(replies).err(),
            // Ids are random, so a conflict would be a bug of the cluster.
            (Job::Transact(transaction), JobResult::Rejected(Reason::IdConflict)) if !self.may_repeat_ids => {
                Some(format!("{}: the id belongs to another transaction", transaction.id))
            }
            _ => None,
        };
        let committed_txn = match (&job, &result) {
            (Job::Transact(transaction), JobResult::Replies(_)) if !transaction.is_unrecorded => {
                Some(transaction.txn(&self.map))
            }
            _ => None,
        };
        generator.on_result(&result);
        Some(CompletedOperation { kind, groups, latency, counts, observed: None, committed_txn, violation })
    }

    /// Sends an operation. It changes `counts` only once it has the result.
    async fn execute(
        &self,
        client: &Client,
        operation: &Operation,
        timeout: Option<Duration>,
        counts: &mut OutcomeCounts,
    ) -> Answer {
        // Rare cases are boxed: futures are moved, and are as large as their largest part.
        match operation {
            Operation::CreateAccounts(accounts) => {
                let results = Box::pin(client.create_accounts(accounts, timeout)).await;
                for result in &results {
                    match result {
                        Ok(CreateResult::Created) => counts.committed += 1,
                        Ok(CreateResult::Exists) => counts.replayed += 1,
                        Ok(_) => counts.fail(FailureKind::Refused, "cannot create an account", 1),
                        Err(status) => count_failure(counts, client, *status),
                    }
                }
                Answer::Created(results.into_iter().map(Result::ok).collect())
            }
            Operation::Transfers(transfers) => {
                let answers = if transfers.iter().any(|transfer| transfer.code == HOLD_CODE) {
                    Box::pin(client.linked(&with_holds(transfers), timeout)).await
                } else {
                    client.transfers(transfers, timeout).await
                };
                for (transfer, answer) in transfers.iter().zip(&answers) {
                    counts.retries += retries(answer.attempts);
                    match answer.status {
                        Status::Committed if answer.replayed && self.may_repeat_ids => counts.replayed += 1,
                        Status::Committed if transfer.code == HOLD_CODE => counts.held += 1,
                        Status::Committed => counts.committed += 1,
                        status => count_failure(counts, client, status),
                    }
                }
                Answer::Transfers(answers.iter().map(|answer| outcome_of(answer.status)).collect())
            }
            Operation::Read(account) => {
                let answer = client.read(*account, timeout).await;
                counts.retries = retries(answer.attempts);
                count_read(counts, client, answer.account).map_or(Answer::Unknown, Answer::Read)
            }
            Operation::Snapshot(accounts) => {
                let reads: Vec<TxnOperation> = accounts.iter().map(|account| TxnOperation::Read(*account)).collect();
                let account = |reply| match reply {
                    Reply::Account(account) => Some(account),
                    _ => None,
                };
                let read = Box::pin(client.query(&reads, timeout)).await;
                match count_read(counts, client, read) {
                    Some(replies) => Answer::Snapshot(replies.into_iter().map(account).collect()),
                    None => Answer::Unknown,
                }
            }
        }
    }

    /// Sends a job. It changes `counts` only once it has the result.
    async fn execute_job(
        &self,
        client: &Client,
        job: &Job,
        timeout: Option<Duration>,
        counts: &mut OutcomeCounts,
    ) -> JobResult {
        match job {
            Job::Query(reads) => {
                let read = client.query(reads, timeout).await;
                count_read(counts, client, read).map_or(JobResult::Unknown, JobResult::Replies)
            }
            Job::Transact(transaction) => {
                let answer = client.transact(transaction, timeout).await;
                counts.retries = retries(answer.attempts);
                match answer.status {
                    Status::Committed if answer.replayed && self.may_repeat_ids => counts.replayed += 1,
                    Status::Committed => counts.committed += 1,
                    status => count_failure(counts, client, status),
                }
                match outcome_of(answer.status) {
                    Some(Outcome::Committed) => JobResult::Replies(answer.replies.unwrap_or_default()),
                    Some(Outcome::Rejected(reason)) => JobResult::Rejected(reason),
                    None => JobResult::Unknown,
                }
            }
        }
    }

    fn kind_of(&self, operation: &Operation) -> OperationKind {
        match (operation, &self.workload) {
            (Operation::CreateAccounts(_), _) => OperationKind::Setup,
            (Operation::Transfers(transfers), WorkloadSpec::Bank(bank)) if *transfers == bank.funding() => {
                OperationKind::Setup
            }
            (Operation::Transfers(_), _) => OperationKind::Transfer,
            (Operation::Read(_), _) => OperationKind::Balance,
            (Operation::Snapshot(_), _) => OperationKind::Snapshot,
        }
    }

    fn groups_of(&self, client: &Client, operation: &Operation) -> usize {
        match operation {
            Operation::Transfers(transfers) => self.count_groups(
                client,
                transfers.iter().flat_map(|transfer| [transfer.debit, transfer.credit]).map(Subject::Account),
            ),
            Operation::CreateAccounts(accounts) => {
                self.count_groups(client, accounts.iter().map(|account| Subject::Account(account.id)))
            }
            Operation::Read(_) => 1,
            Operation::Snapshot(accounts) => self.count_groups(client, accounts.iter().copied().map(Subject::Account)),
        }
    }

    /// The number of groups that own these. Stops early, since most batches soon involve all groups.
    fn count_groups<'a>(&self, client: &Client, mut subjects: impl Iterator<Item = Subject<'a>>) -> usize {
        let mut seen: Vec<GroupId> = Vec::with_capacity(self.groups);
        while seen.len() < self.groups {
            let Some(subject) = subjects.next() else { break };
            let owner = match subject {
                Subject::Account(account) if self.has_moved_accounts => client.group_of(account),
                _ => subject.owner(&self.map),
            };
            if let Some(group) = owner.filter(|group| !seen.contains(group)) {
                seen.push(group);
            }
        }
        seen.len()
    }
}

/// The number of single operations in a request.
fn operations_in(operation: &Operation) -> u64 {
    match operation {
        Operation::CreateAccounts(accounts) => accounts.len() as u64,
        Operation::Transfers(transfers) => transfers.len() as u64,
        Operation::Read(_) | Operation::Snapshot(_) => 1,
    }
}

fn retries(attempts: u32) -> u64 {
    u64::from(attempts.saturating_sub(1))
}

fn outcome_of(status: Status) -> Option<Outcome> {
    match status {
        Status::Committed => Some(Outcome::Committed),
        Status::Rejected(reason) => Some(Outcome::Rejected(reason)),
        Status::IdConflict(_) => Some(Outcome::Rejected(Reason::IdConflict)),
        Status::Accepted | Status::Unavailable | Status::Unknown | Status::Denied => None,
    }
}

fn count_read<T>(counts: &mut OutcomeCounts, client: &Client, read: Result<T, Status>) -> Option<T> {
    match &read {
        Ok(_) => counts.read += 1,
        Err(status) => count_failure(counts, client, *status),
    }
    read.ok()
}

/// Counts an operation whose status is not `Committed`.
fn count_failure(counts: &mut OutcomeCounts, client: &Client, status: Status) {
    let outcome = match status {
        Status::Rejected(_) | Status::IdConflict(_) => FailureKind::Rejected,
        Status::Denied => FailureKind::Refused,
        _ => FailureKind::Unknown,
    };
    counts.fail(outcome, cause_of(client, status), 1);
}

/// Why a request has not succeeded, in a word or a few.
pub fn cause_of(client: &Client, status: Status) -> String {
    match status {
        Status::Rejected(reason) => reason.to_string(),
        Status::Unavailable if client.refusal().is_some() => "certificate refused".to_owned(),
        Status::Unavailable => "no quorum".to_owned(),
        Status::Unknown => TIMED_OUT.to_owned(),
        Status::Committed | Status::Accepted | Status::IdConflict(_) | Status::Denied => status.name().to_owned(),
    }
}

/// Turns each transfer into a separate transaction, which is a hold if it has the code `HOLD_CODE`.
fn with_holds(transfers: &[Transfer]) -> Vec<Linked> {
    let operation = |transfer: &Transfer| match transfer.code {
        HOLD_CODE => TxnOperation::Hold(PlaceHold { transfer: *transfer, timeout: Some(HOLD_TIMEOUT) }),
        _ => TxnOperation::Transfer(*transfer),
    };
    transfers.iter().map(|transfer| Linked { operation: operation(transfer), linked: false }).collect()
}
