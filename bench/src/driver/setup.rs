//! Sets up a workload, and reads its final data.

use std::time::Duration;

use drachma_client::{Client, Status};
use drachma_protocol::ids::TransferId;
use drachma_protocol::model::{
    BATCH_LIMIT, CreateResult, Key, OPERATIONS_LIMIT, Operation, Reply, Scan, Transaction, Transfer,
};
use drachma_protocol::rng::Rng;
use drachma_workload::spec::{FinalData, FinalReads, SetupStep};
use tokio::task::{JoinError, JoinSet};

use super::{WorkloadDriver, WorkloadError, cause_of};

/// Timeout for reads of the remaining data, when there are no more writes.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of setup transactions in parallel: they are independent of each other.
const CONCURRENT_TRANSACTIONS: usize = 64;
/// Number of setup batches in parallel. A single request for all transfers would reach its deadline.
const CONCURRENT_BATCHES: usize = 4;

/// Why the initial data of a workload cannot be written, or its final data cannot be read. Each has the message.
#[derive(Debug)]
pub enum DataError {
    /// The user lacks a right.
    Denied(String),
    /// The cluster has not responded, which says nothing about the data.
    Unavailable(String),
    /// The cluster has rejected the data, or lacks some of it.
    Invalid(String),
}

impl DataError {
    /// The error of a request with this status, which was meant to perform the `action`.
    fn of(client: &Client, status: Status, action: &str) -> DataError {
        let message = format!("cannot {action}: {}", cause_of(client, status));
        match status {
            Status::Denied => DataError::Denied(message),
            status if status.is_final() => DataError::Invalid(message),
            _ => DataError::Unavailable(message),
        }
    }
}

impl From<DataError> for WorkloadError {
    fn from(error: DataError) -> WorkloadError {
        let (DataError::Denied(message) | DataError::Unavailable(message) | DataError::Invalid(message)) = error;
        message
    }
}

impl WorkloadDriver {
    /// Sets the workload up.
    ///
    /// # Errors
    /// If that fails.
    pub async fn set_up(&self, client: &Client, rng: &mut Rng) -> Result<(), DataError> {
        let mut transactions = Vec::new();
        for step in self.workload.setup(rng) {
            match step {
                SetupStep::Accounts(accounts) => {
                    for result in client.create_accounts(&accounts, None).await {
                        let action = "create the workload's accounts";
                        match result.map_err(|status| DataError::of(client, status, action))? {
                            CreateResult::Created | CreateResult::Exists => {}
                            CreateResult::Limit => {
                                return Err(DataError::Invalid(format!("cannot {action}: a group is full")));
                            }
                            _ => {
                                return Err(DataError::Invalid(format!(
                                    "cannot {action}: their numbers are taken, or have no group"
                                )));
                            }
                        }
                    }
                }
                SetupStep::Transfers(transfers) => {
                    let batches: Vec<Vec<Transfer>> = transfers.chunks(BATCH_LIMIT).map(<[Transfer]>::to_vec).collect();
                    let run = |batch: Vec<Transfer>| {
                        let client = client.clone();
                        async move {
                            let answers = client.transfers(&batch, None).await;
                            answers.iter().try_for_each(|answer| require_committed(&client, answer.status))
                        }
                    };
                    run_concurrently(batches, CONCURRENT_BATCHES, run).await?;
                }
                SetupStep::Transaction(operations) => {
                    let id = TransferId(rng.next_u128());
                    transactions.push(Transaction::new(id, Vec::new(), operations));
                }
            }
        }
        let run = |transaction| {
            let client = client.clone();
            async move { require_committed(&client, client.transact(&transaction, None).await.status) }
        };
        run_concurrently(transactions, CONCURRENT_TRANSACTIONS, run).await
    }

    /// Reads the remaining data after all writes have ended.
    ///
    /// # Errors
    /// If there is no response, or an account is missing.
    pub async fn read_final_state(&self, client: &Client) -> Result<FinalData, DataError> {
        let mut data = FinalData::default();
        match self.workload.final_reads() {
            FinalReads::Accounts(ids) => {
                let reads: Vec<Operation> = ids.iter().copied().map(Operation::Read).collect();
                for reply in query(client, &reads).await? {
                    if let Reply::Account(account) = reply {
                        data.accounts.insert(account.id, account);
                    }
                }
                // A sum over the remaining accounts could still be right.
                if let Some(missing) = ids.iter().find(|id| !data.accounts.contains_key(id)) {
                    return Err(DataError::Invalid(format!("the workload's account {missing} does not exist")));
                }
            }
            FinalReads::Keys(keys) => {
                let reads: Vec<Operation> = keys.iter().cloned().map(Operation::Get).collect();
                for (key, reply) in keys.into_iter().zip(query(client, &reads).await?) {
                    if let Reply::Value(Some(entry)) = reply {
                        data.keys.insert(key, entry.value);
                    }
                }
            }
            FinalReads::Parts(parts) => {
                for part in parts {
                    scan(client, part, &mut data).await?;
                }
            }
        }
        Ok(data)
    }
}

/// Executes all jobs in any order, at most `at_once` at a time.
async fn run_concurrently<T, F>(jobs: Vec<T>, at_once: usize, run: impl Fn(T) -> F) -> Result<(), DataError>
where
    F: Future<Output = Result<(), DataError>> + Send + 'static,
{
    let mut running: JoinSet<Result<(), DataError>> = JoinSet::new();
    for job in jobs {
        if running.len() == at_once {
            job_result(running.join_next().await)?;
        }
        running.spawn(run(job));
    }
    while !running.is_empty() {
        job_result(running.join_next().await)?;
    }
    Ok(())
}

fn job_result(job: Option<Result<Result<(), DataError>, JoinError>>) -> Result<(), DataError> {
    job.map_or(Ok(()), |result| result.map_err(|error| DataError::Invalid(error.to_string()))?)
}

fn require_committed(client: &Client, status: Status) -> Result<(), DataError> {
    match status {
        Status::Committed => Ok(()),
        other => Err(DataError::of(client, other, "write the workload's initial data")),
    }
}

/// Reads all keys from one on, page by page.
async fn scan(client: &Client, from: Key, data: &mut FinalData) -> Result<(), DataError> {
    let mut next = Some(from);
    while let Some(from) = next {
        let scan = Operation::Scan(Scan { from, to: None, limit: 1000 });
        let Some(Reply::Rows(page)) = query(client, &[scan]).await?.into_iter().next() else {
            return Err(DataError::Unavailable("unexpected response to a scan".to_owned()));
        };
        data.keys.extend(page.rows.into_iter().map(|(key, entry)| (key, entry.value)));
        next = page.next;
    }
    Ok(())
}

/// Reads any number of things. Nothing changes meanwhile, so they can be split over several requests.
async fn query(client: &Client, reads: &[Operation]) -> Result<Vec<Reply>, DataError> {
    let mut replies = Vec::with_capacity(reads.len());
    for reads in reads.chunks(OPERATIONS_LIMIT) {
        let read = client.query(reads, Some(READ_TIMEOUT)).await;
        replies.extend(read.map_err(|status| DataError::of(client, status, "read the workload's final data"))?);
    }
    Ok(replies)
}
