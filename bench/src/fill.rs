//! `drachma-bench fill`: sends a numbered series of raw transfers, for `bench/large.py`.
//!
//! A transfer depends only on its number, so a later run can continue the series, or repeat a sample of it.

use std::time::Duration;

use clap::{Args, value_parser};
use drachma::cli::exit::{Exit, Failure, Outcome};
use drachma::cli::globals::Globals;
use drachma::cli::output::line;
use drachma_client::{Client, Status};
use drachma_protocol::ids::{AccountId, TransferId};
use drachma_protocol::model::{BATCH_LIMIT, Transfer};
use drachma_protocol::rng::Rng;
use tokio::task::JoinSet;

use crate::cluster::Cluster;
use crate::experiments::payer::pair;

/// Batches in flight.
const CONCURRENCY: usize = 4;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);
/// The difference between successive ids. It is odd, so they never repeat, and they cost as much as random ones.
const ID_STRIDE: u128 = 0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835;

/// The options of `drachma-bench fill`.
#[derive(Args, Clone, Debug)]
#[command(after_help = "It uses the cluster of ./cluster.toml, and the accounts of its [data_set].")]
pub(crate) struct FillOptions {
    /// The number of the first transfer
    first: u64,
    /// The number after the last transfer
    end: u64,
    /// The distance between the numbers that are sent
    #[arg(long, default_value_t = 1, value_name = "COUNT", value_parser = value_parser!(u64).range(1..))]
    step: u64,
    /// Number of accounts
    #[arg(long, value_name = "COUNT", value_parser = value_parser!(u64).range(2..))]
    accounts: u64,
}

fn transfer(number: u64, accounts: u64) -> Transfer {
    let id = TransferId((u128::from(number) + 1).wrapping_mul(ID_STRIDE));
    let [debit, credit] = pair(&mut Rng::new(number), accounts).map(|index| AccountId(u128::from(index) + 1));
    Transfer { id, debit, credit, amount: 1, ledger: 1, code: 1, ..Transfer::default() }
}

/// Returns how many of the transfers had committed before.
async fn commit(client: Client, batch: Vec<Transfer>) -> Result<usize, Failure> {
    let answers = client.transfers(&batch, Some(RESPONSE_TIMEOUT)).await;
    match answers.iter().find(|answer| answer.status != Status::Committed) {
        Some(answer) => Err(Failure::failed(format!("a transfer has not committed: {:?}", answer.status))),
        None => Ok(answers.iter().filter(|answer| answer.replayed).count()),
    }
}

/// `drachma-bench fill`.
///
/// # Errors
/// If there is no cluster, or a transfer does not commit.
pub(crate) async fn send(options: &FillOptions) -> Outcome {
    let client = Cluster::running(&Globals::default())?.connect().await?;
    let mut numbers = (options.first..options.end).step_by(options.step as usize).peekable();
    let mut batches = JoinSet::new();
    let mut replayed = 0;
    loop {
        while batches.len() < CONCURRENCY && numbers.peek().is_some() {
            let batch = numbers.by_ref().take(BATCH_LIMIT).map(|number| transfer(number, options.accounts));
            batches.spawn_local(commit(client.clone(), batch.collect()));
        }
        let Some(ended) = batches.join_next().await else { break };
        replayed += ended.map_err(Failure::failed)??;
    }
    line(format!("all committed, {replayed} replayed"))?;
    Ok(Exit::Done)
}
