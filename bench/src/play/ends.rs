//! Sets up a workload, and reads its final data.

use std::time::Duration;

use drachma_client::{Client, Status};
use drachma_protocol::ids::TransferId;
use drachma_protocol::model::{
    BATCH_LIMIT, CreateResult, Key, OPERATIONS_LIMIT, Operation, Reply, Scan, Transaction, Transfer,
};
use drachma_protocol::rng::Rng;
use drachma_workload::play::{Closing, Opening, Rest};
use tokio::task::{JoinError, JoinSet};

use super::{Flaw, Stage};

/// Timeout for reads of the remaining data, when there are no more writes.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of setup transactions in parallel: they are independent of each other.
const TRANSACTIONS: usize = 64;
/// Number of setup batches in parallel. A single request for all transfers would reach its deadline.
const BATCHES: usize = 4;

impl Stage {
    /// Sets the workload up.
    ///
    /// # Errors
    /// If that fails.
    pub async fn open(&self, client: &Client, rng: &mut Rng) -> Result<(), Flaw> {
        let mut transactions = Vec::new();
        for opening in self.play.opening(rng) {
            match opening {
                Opening::Accounts(accounts) => {
                    for result in client.create_accounts(&accounts, None).await {
                        if !matches!(result, Ok(CreateResult::Created | CreateResult::Exists)) {
                            return Err(format!("the workload could not open an account: {result:?}"));
                        }
                    }
                }
                Opening::Transfers(transfers) => {
                    let batches: Vec<Vec<Transfer>> = transfers.chunks(BATCH_LIMIT).map(<[Transfer]>::to_vec).collect();
                    let run = |batch: Vec<Transfer>| {
                        let client = client.clone();
                        async move {
                            let answers = client.transfers(&batch, None).await;
                            answers.iter().try_for_each(|answer| committed(answer.status))
                        }
                    };
                    all(batches, BATCHES, run).await?;
                }
                Opening::Transaction(operations) => {
                    let id = TransferId(rng.next_u128());
                    transactions.push(Transaction::new(id, Vec::new(), operations));
                }
            }
        }
        let run = |transaction| {
            let client = client.clone();
            async move { committed(client.transact(&transaction, None).await.status) }
        };
        all(transactions, TRANSACTIONS, run).await
    }

    /// Reads the remaining data after all writes have ended.
    ///
    /// # Errors
    /// If there is no response, or an account is missing.
    pub async fn close(&self, client: &Client) -> Result<Closing, Flaw> {
        let mut closing = Closing::default();
        match self.play.rest() {
            Rest::Accounts(ids) => {
                let reads: Vec<Operation> = ids.iter().copied().map(Operation::Read).collect();
                for reply in query(client, &reads).await? {
                    if let Reply::Account(account) = reply {
                        closing.accounts.insert(account.id, account);
                    }
                }
                // A sum over the remaining accounts could still be right.
                if let Some(missing) = ids.iter().find(|id| !closing.accounts.contains_key(id)) {
                    return Err(format!("account {missing} of the workload does not exist at the end"));
                }
            }
            Rest::Keys(keys) => {
                let reads: Vec<Operation> = keys.iter().cloned().map(Operation::Get).collect();
                for (key, reply) in keys.into_iter().zip(query(client, &reads).await?) {
                    if let Reply::Value(Some(value)) = reply {
                        closing.keys.insert(key, value);
                    }
                }
            }
            Rest::Parts(parts) => {
                for part in parts {
                    scan(client, part, &mut closing).await?;
                }
            }
        }
        Ok(closing)
    }
}

/// Executes all jobs in any order, at most `at_once` at a time.
async fn all<T, F>(jobs: Vec<T>, at_once: usize, run: impl Fn(T) -> F) -> Result<(), Flaw>
where
    F: Future<Output = Result<(), Flaw>> + Send + 'static,
{
    let mut running: JoinSet<Result<(), Flaw>> = JoinSet::new();
    for job in jobs {
        if running.len() == at_once {
            ended(running.join_next().await)?;
        }
        running.spawn(run(job));
    }
    while !running.is_empty() {
        ended(running.join_next().await)?;
    }
    Ok(())
}

fn ended(job: Option<Result<Result<(), Flaw>, JoinError>>) -> Result<(), Flaw> {
    job.map_or(Ok(()), |result| result.map_err(|error| error.to_string())?)
}

fn committed(status: Status) -> Result<(), Flaw> {
    match status {
        Status::Committed => Ok(()),
        other => Err(format!("the workload could not begin: {other:?}")),
    }
}

/// Reads all keys from one on, page by page.
async fn scan(client: &Client, from: Key, closing: &mut Closing) -> Result<(), Flaw> {
    let mut next = Some(from);
    while let Some(from) = next {
        let scan = Operation::Scan(Scan { from, to: None, limit: 1000 });
        let Some(Reply::Rows(page)) = query(client, &[scan]).await?.into_iter().next() else {
            return Err("unexpected response to a scan".to_owned());
        };
        closing.keys.extend(page.rows);
        next = page.next;
    }
    Ok(())
}

/// Reads any number of things. Nothing changes meanwhile, so they can be split over several requests.
async fn query(client: &Client, reads: &[Operation]) -> Result<Vec<Reply>, Flaw> {
    let mut replies = Vec::with_capacity(reads.len());
    for reads in reads.chunks(OPERATIONS_LIMIT) {
        let read = client.query(reads, Some(READ_TIMEOUT)).await;
        replies.extend(read.map_err(|status| format!("the final read failed: {status:?}"))?);
    }
    Ok(replies)
}
