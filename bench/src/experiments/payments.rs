//! `drachma-bench http`: measures named payments over HTTP beside raw transfers, on one cluster and in turns. `drachma-bench
//! memory` measures what they leave in a node's memory.

use std::cell::RefCell;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant};

use clap::Args;
use drachma::exit::{Failure, Outcome};
use drachma::output::line;
use drachma_bench::http::Site;
use drachma_client::Client;
use drachma_client::books::Books;
use drachma_formats::units;
use tokio::task::JoinSet;

use super::payer::{Draw, Home, NAMED_BATCH, Payer, Work, pair};
use super::transfers::{Load, verdict};
use crate::cluster::Cluster;
use crate::cost::Spent;
use crate::stats::histogram;

/// The number of named accounts, and of raw ones.
const ACCOUNTS: u64 = 10_000;

/// The options of `drachma-bench http`.
#[derive(Args, Clone, Debug)]
#[command(after_help = "Exit status: 0 done; 1 a payment failed, or the audit found an error; 2 wrong options.")]
pub(crate) struct HttpOptions {
    /// Groups in the cluster
    #[arg(long, default_value_t = 1, value_name = "COUNT")]
    groups: u64,
    /// Replicas in each group
    #[arg(long, default_value_t = 3, value_name = "COUNT")]
    replicas: u64,
    /// Duration of each measurement. Nodes write their history after every 65,536 payments, so a short one may miss that cost
    #[arg(long, default_value = "15s", value_parser = units::parse)]
    duration: Duration,
    /// Number of rounds; the results are medians
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=100))]
    rounds: u64,
    /// Directory for the nodes' data [default: a temporary one]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
}

/// The options of `drachma-bench memory`.
#[derive(Args, Clone, Debug)]
#[command(after_help = "Exit status: 0 done; 1 a payment failed, or the audit found an error; 2 wrong options.")]
pub(crate) struct MemoryOptions {
    /// The numbers of payments at which to measure; there are as many ended holds
    #[arg(long, value_delimiter = ',', default_value = "2000000,3000000,4000000,5000000", value_name = "COUNTS")]
    at: Vec<u64>,
    /// Directory for the node's data [default: a temporary one]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
}

/// Runs clients for as long as `goes_on` allows another request. Returns payments per second, p50 and p99 in milliseconds, and the
/// nodes' CPU time per payment in microseconds.
pub(super) async fn run(
    (work, clients): (Work, u64),
    (client, site): (&Client, &Site),
    goes_on: impl FnMut() -> bool + 'static,
) -> Result<[f64; 4], Failure> {
    let (shared, mut payers) = (Rc::new(RefCell::new((goes_on, histogram(), 0))), JoinSet::new());
    let (books, draw): (_, Draw) = (Books::new(client.clone()), Rc::new(|rng| pair(rng, ACCOUNTS)));
    let (before, begun) = (Spent::now(client).await, Instant::now());
    for turn in 0..clients {
        let (mut payer, shared) = (Payer::new(work, &draw, &books, (Some(site), turn)).await?, shared.clone());
        payers.spawn_local(async move {
            while shared.borrow_mut().0() {
                let (sent, count) = (Instant::now(), payer.send().await?);
                let (_, latencies, done) = &mut *shared.borrow_mut();
                latencies.saturating_record(sent.elapsed().as_micros() as u64);
                *done += count;
            }
            Ok::<(), Failure>(())
        });
    }
    payers.join_all().await.into_iter().collect::<Result<(), _>>()?;
    let (seconds, after) = (begun.elapsed().as_secs_f64(), Spent::now(client).await);
    let (_, latencies, done) = &*shared.borrow();
    let cpu = after.since(&before, None, *done).of_nodes(client.map().nodes.iter().map(|it| it.node));
    let [p50, p99] = [0.5, 0.99].map(|quantile| latencies.value_at_quantile(quantile) as f64 / 1e3);
    Ok([*done as f64 / seconds, p50, p99, cpu])
}

/// `drachma-bench http`.
pub(crate) async fn measure(options: &HttpOptions) -> Outcome {
    let (cluster, site) = Cluster::with_http(options.groups, options.replicas, ACCOUNTS, options.data.clone()).await?;
    let client = cluster.connect().await?;
    let rows = [
        ("raw transfers", (Work::Raw, 1)),
        ("HTTP payments", (Work::Http(Home::Hash), 1)),
        ("raw transfers", (Work::Raw, 64)),
        ("HTTP payments", (Work::Http(Home::Hash), 64)),
        ("raw transfers", (Work::Raw, 1_000)),
        ("HTTP batches", (Work::HttpBatch, 4)),
    ];
    let mut results = rows.map(|_| Vec::new());
    for _ in 0..options.rounds {
        for ((_, load), results) in rows.iter().zip(&mut results) {
            let end = Instant::now() + options.duration;
            results.push(run(*load, (&client, &site), move || Instant::now() < end).await?);
        }
    }
    line(format!(
        "{:<16}{:>8}{:>10}{:>10}{:>10}{:>14}",
        "work", "clients", "per s", "p50 ms", "p99 ms", "nodes' CPU us"
    ))?;
    for ((name, (_, clients)), mut rounds) in rows.into_iter().zip(results) {
        let [rate, p50, p99, cpu] = [0, 1, 2, 3].map(|column| {
            rounds.sort_by(|left, right| left[column].total_cmp(&right[column]));
            rounds[rounds.len() / 2][column]
        });
        line(format!("{name:<16}{clients:>8}{rate:>10.0}{p50:>10.2}{p99:>10.2}{cpu:>14.1}"))?;
    }
    audit(&client, &cluster).await
}

/// `drachma-bench memory`. Both kinds reach the first count. Then each grows alone, so that its cost can be told apart.
pub(crate) async fn memory(options: &MemoryOptions) -> Outcome {
    let (cluster, site) = Cluster::with_http(1, 1, ACCOUNTS, options.data.clone()).await?;
    let client = cluster.connect().await?;
    let (first, rest) = options.at.split_first().ok_or_else(|| Failure::usage("--at needs a count"))?;
    let later = [0, 1].into_iter().flat_map(|kind| rest.iter().map(move |count| (kind, *count)));
    // By kind: how many exist; and how many were added since the first count, with the bytes by which memory grew meanwhile.
    let (mut done, mut added, mut grown, mut before) = ([0_u64; 2], [0_u64; 2], [0.0_f64; 2], 0.0_f64);
    line(format!("{:>10}{:>14}{:>10}{:>14}", "payments", "ended holds", "per s", "resident MB"))?;
    for (step, (kind, count)) in [(0_usize, *first), (1, *first)].into_iter().chain(later).enumerate() {
        let batches = count.saturating_sub(done[kind]).div_ceil(NAMED_BATCH);
        let (work, mut left) = ([Work::NamedBatch, Work::NamedHolds][kind], 0..batches);
        let [rate, ..] = run((work, 3), (&client, &site), move || left.next().is_some()).await?;
        done[kind] += batches * NAMED_BATCH;
        // The allocator returns freed memory after a second.
        tokio::time::sleep(Duration::from_secs(3)).await;
        let bytes = Spent::now(&client).await.resident() as f64;
        if step >= 2 {
            added[kind] += batches * NAMED_BATCH;
            grown[kind] += bytes - before;
        }
        before = bytes;
        line(format!("{:>10}{:>14}{rate:>10.0}{:>14.1}", done[0], done[1], bytes / 1e6))?;
    }
    let [payment, hold, both] =
        [(grown[0], added[0]), (grown[1], added[1]), (grown[0] + grown[1], added[0] + added[1])]
            .map(|(bytes, count)| bytes / count.max(1) as f64);
    line(format!("growth in bytes: {payment:.1} per payment, {hold:.1} per ended hold, {both:.1} on average"))?;
    audit(&client, &cluster).await
}

pub(super) async fn audit(client: &Client, cluster: &Cluster) -> Outcome {
    verdict(client, cluster, &Rc::new(RefCell::new(Load::new([])))).await
}
