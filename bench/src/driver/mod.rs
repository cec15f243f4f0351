//! Runs a workload on a real cluster: its setup, the operations of its clients, and the final read.
//!
//! Used by fault scripts and the load generator, which decide when the operations start and evaluate the results.

mod completed;
mod setup;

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

pub use completed::{CompletedOperation, OperationKind, OutcomeCounts};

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
}

impl WorkloadDriver {
    pub fn new(workload: WorkloadSpec, client: &Client) -> WorkloadDriver {
        let map = client.map();
        WorkloadDriver {
            workload,
            groups: map.groups.len(),
            has_moved_accounts: map.map.moved_account_count() > 0,
            map: map.map,
        }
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
        match generator {
            ClientWorkload::Accounts(generator) => self.operation(generator.as_mut(), client, timeout).await,
            ClientWorkload::Keys(generator) => Box::pin(self.job(generator.as_mut(), client, timeout)).await,
        }
    }

    async fn operation(
        &self,
        generator: &mut (dyn Workload + Send),
        client: &Client,
        timeout: Option<Duration>,
    ) -> Option<CompletedOperation> {
        let operation = generator.next()?;
        let kind = kind_of(&operation);
        let groups = self.groups_of(client, &operation);
        let started_at = Instant::now();
        let (answer, retries) = execute(client, &operation, timeout).await;
        let latency = started_at.elapsed();
        let counts = OutcomeCounts { retries, ..counts_of(&operation, &answer) };
        let observed = Observation { operation, answer };
        generator.on_result(&observed);
        let is_snapshot = matches!(observed.answer, Answer::Snapshot(_));
        let violation = is_snapshot.then(|| self.workload.check_accounts(&observed.accounts()).err()).flatten();
        Some(CompletedOperation { kind, groups, latency, counts, observed: Some(observed), violation })
    }

    async fn job(
        &self,
        generator: &mut (dyn JobGenerator + Send),
        client: &Client,
        timeout: Option<Duration>,
    ) -> Option<CompletedOperation> {
        let job = generator.next()?;
        let started_at = Instant::now();
        let mut counts = OutcomeCounts::default();
        let mut violation = None;
        let (kind, groups, ended) = match &job {
            Job::Query(reads) => {
                let groups =
                    self.count_groups(client, reads.iter().flat_map(|read| read.subjects().into_iter().flatten()));
                let ended = match client.query(reads, timeout).await {
                    Ok(replies) => {
                        violation = self.workload.check_read(&replies).err();
                        counts.read = 1;
                        JobResult::Replies(replies)
                    }
                    Err(_) => JobResult::Unknown,
                };
                (OperationKind::Query, groups, ended)
            }
            Job::Transact(transaction) => {
                let groups = self.count_groups(client, transaction.subjects());
                let done = client.transact(transaction, timeout).await;
                counts.retries = u64::from(done.attempts.saturating_sub(1));
                let ended = match done.status {
                    Status::Committed => {
                        counts.committed = 1;
                        JobResult::Replies(done.replies.unwrap_or_default())
                    }
                    Status::Rejected(reason) => {
                        counts.rejected = 1;
                        JobResult::Rejected(reason)
                    }
                    // Ids are random, so a conflict would be a bug of the cluster.
                    Status::IdConflict(_) => {
                        counts.conflicts = 1;
                        violation = Some(format!("{}: the id belongs to another transaction", transaction.id));
                        JobResult::Rejected(Reason::IdConflict)
                    }
                    Status::Accepted | Status::Unavailable | Status::Unknown | Status::Denied => JobResult::Unknown,
                };
                (OperationKind::Transaction, groups, ended)
            }
        };
        let latency = started_at.elapsed();
        counts.unknown = u64::from(ended == JobResult::Unknown);
        generator.on_result(&ended);
        Some(CompletedOperation { kind, groups, latency, counts, observed: None, violation })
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

fn kind_of(operation: &Operation) -> OperationKind {
    match operation {
        Operation::CreateAccounts(_) => OperationKind::Create,
        Operation::Transfers(_) => OperationKind::Transfer,
        Operation::Read(_) => OperationKind::Balance,
        Operation::Snapshot(_) => OperationKind::Snapshot,
    }
}

/// The result of an operation, and the number of retries.
async fn execute(client: &Client, operation: &Operation, timeout: Option<Duration>) -> (Answer, u64) {
    let retries = |attempts: u32| u64::from(attempts.saturating_sub(1));
    // Rare cases are boxed: futures are moved, and are as large as their largest part.
    match operation {
        Operation::CreateAccounts(accounts) => {
            let results = Box::pin(client.create_accounts(accounts, timeout)).await;
            (Answer::Created(results.into_iter().map(Result::ok).collect()), 0)
        }
        Operation::Transfers(transfers) => {
            let outcome = |status| match status {
                Status::Committed => Some(Outcome::Committed),
                Status::Rejected(reason) => Some(Outcome::Rejected(reason)),
                Status::IdConflict(_) => Some(Outcome::Rejected(Reason::IdConflict)),
                Status::Accepted | Status::Unavailable | Status::Unknown | Status::Denied => None,
            };
            let answers = if transfers.iter().any(|transfer| transfer.code == HOLD_CODE) {
                Box::pin(client.linked(&with_holds(transfers), timeout)).await
            } else {
                client.transfers(transfers, timeout).await
            };
            let repeated = answers.iter().map(|answer| retries(answer.attempts)).sum();
            (Answer::Transfers(answers.iter().map(|answer| outcome(answer.status)).collect()), repeated)
        }
        Operation::Read(account) => {
            let answer = client.read(*account, timeout).await;
            (answer.account.map_or(Answer::Unknown, Answer::Read), retries(answer.attempts))
        }
        Operation::Snapshot(accounts) => {
            let reads: Vec<TxnOperation> = accounts.iter().map(|account| TxnOperation::Read(*account)).collect();
            let account = |reply| match reply {
                Reply::Account(account) => Some(account),
                _ => None,
            };
            match Box::pin(client.query(&reads, timeout)).await {
                Ok(replies) => (Answer::Snapshot(replies.into_iter().map(account).collect()), 0),
                Err(_) => (Answer::Unknown, 0),
            }
        }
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

fn counts_of(operation: &Operation, answer: &Answer) -> OutcomeCounts {
    let mut counts = OutcomeCounts::default();
    match answer {
        Answer::Created(results) => {
            for result in results {
                match result {
                    Some(CreateResult::Created | CreateResult::Exists) => counts.committed += 1,
                    _ => counts.unknown += 1,
                }
            }
        }
        Answer::Transfers(outcomes) => {
            for outcome in outcomes {
                match outcome {
                    Some(Outcome::Committed) => counts.committed += 1,
                    Some(Outcome::Rejected(Reason::IdConflict)) => counts.conflicts += 1,
                    Some(Outcome::Rejected(_)) => counts.rejected += 1,
                    None => counts.unknown += 1,
                }
            }
        }
        Answer::Read(_) | Answer::Snapshot(_) => counts.read = 1,
        Answer::Unknown => {
            counts.unknown = match operation {
                Operation::CreateAccounts(accounts) => accounts.len() as u64,
                Operation::Transfers(transfers) => transfers.len() as u64,
                Operation::Read(_) | Operation::Snapshot(_) => 1,
            }
        }
    }
    counts
}
