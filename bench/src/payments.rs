//! `drachma-bench http`: measures named payments over HTTP beside raw transfers, on one cluster and in turns. `drachma-bench
//! memory` measures what they leave in a node's memory.

use std::cell::RefCell;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant};

use clap::Args;
use drachma::exit::{Failure, Outcome};
use drachma::output::line;
use drachma_bench::http::{Connection, Site, transfers};
use drachma_client::{Client, Linked, Operation, Pend, Status, Transfer, VoidPending, new_id};
use drachma_formats::units;
use drachma_protocol::ids::AccountId;
use drachma_protocol::rng::Rng;
use tokio::task::JoinSet;

use crate::cluster::Cluster;
use crate::cost::Spent;
use crate::stats::histogram;
use crate::transfers::{Load, verdict};

/// The number of named accounts, and of raw ones.
const ACCOUNTS: u64 = 10_000;
/// The payments in a `POST /batch`.
const BATCH: u64 = 1_000;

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
    /// Duration of each measurement
    #[arg(long, default_value = "5s", value_parser = units::parse)]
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

/// What a client sends.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Work {
    /// One transfer with an id, in the binary protocol. All clients share one connection to each node.
    Raw,
    /// `POST /transactions`, on a connection of its own.
    Payment,
    /// `POST /batch`, likewise.
    Batch,
    /// A batch of raw holds, and one that releases them.
    Holds,
}

/// One client.
struct Payer {
    client: Client,
    http: Option<Connection>,
    rng: Rng,
}

impl Payer {
    async fn new(work: Work, client: &Client, site: &Site, turn: u64) -> Result<Payer, Failure> {
        let http = if matches!(work, Work::Payment | Work::Batch) { Some(site.connect(turn).await?) } else { None };
        Ok(Payer { client: client.clone(), http, rng: Rng::new(drachma::id::random()? as u64) })
    }

    /// A new name or id, and two accounts from 0.
    fn draw(&mut self) -> (u128, u64, u64) {
        let from = self.rng.below(ACCOUNTS);
        (self.rng.next_u128(), from, (from + 1 + self.rng.below(ACCOUNTS - 1)) % ACCOUNTS)
    }

    fn transfer(&mut self) -> Transfer {
        let (_, from, to) = self.draw();
        let [debit, credit] = [from, to].map(|index| AccountId(u128::from(index) + 1));
        Transfer { id: new_id(), debit, credit, amount: 1, ledger: 1, code: 1, ..Transfer::default() }
    }

    /// Sends one request, and returns the number of its payments.
    async fn send(&mut self, work: Work) -> Result<u64, Failure> {
        let committed =
            |status: Status| (status == Status::Committed).then_some(()).ok_or_else(|| Failure::failed(status.name()));
        match work {
            Work::Raw => {
                let transfer = self.transfer();
                committed(self.client.transfer(transfer, None).await.status).map(|()| 1)
            }
            Work::Payment => {
                let (name, from, to) = self.draw();
                self.connection().pay(&format!("{name:032x}"), from, to, 1).await.map_err(Failure::failed).map(|()| 1)
            }
            Work::Batch => {
                let item =
                    |(name, from, to): (u128, _, _)| format!(r#"{{"id":"{name:032x}",{}}}"#, transfers(from, to, 1));
                let items: Vec<String> = (0..BATCH).map(|_| item(self.draw())).collect();
                let body = format!(r#"{{"transactions":[{}]}}"#, items.join(","));
                for _ in 0..5 {
                    let done =
                        self.connection().succeed("POST", "/v1/batch", None, &body).await.map_err(Failure::failed)?;
                    if done.contains(&format!(r#""committed":{BATCH},"#)) {
                        return Ok(BATCH);
                    }
                }
                Err(Failure::failed("not all payments of a batch have committed"))
            }
            Work::Holds => {
                let held: Vec<Transfer> = (0..BATCH).map(|_| self.transfer()).collect();
                let pend = |transfer: &Transfer| Operation::Pend(Pend { transfer: *transfer, timeout: None });
                let void = |&Transfer { id: pending, debit, credit, .. }: &Transfer| {
                    Operation::Void(VoidPending { id: new_id(), pending, debit, credit })
                };
                for step in [pend, void] {
                    let batch: Vec<Linked> =
                        held.iter().map(|it| Linked { operation: step(it), linked: false }).collect();
                    let answers = self.client.linked(&batch, Some(Duration::from_secs(60))).await;
                    answers.iter().try_for_each(|answer| committed(answer.status))?;
                }
                Ok(BATCH)
            }
        }
    }

    fn connection(&mut self) -> &mut Connection {
        self.http.as_mut().expect("this work has a connection")
    }
}

/// Runs clients for as long as `goes_on` allows another request. Returns payments per second, p50 and p99 in milliseconds, and the
/// nodes' CPU time per payment in microseconds.
async fn run(
    (work, clients): (Work, u64),
    (client, site): (&Client, &Site),
    goes_on: impl FnMut() -> bool + 'static,
) -> Result<[f64; 4], Failure> {
    let (shared, mut payers) = (Rc::new(RefCell::new((goes_on, histogram(), 0))), JoinSet::new());
    let (before, begun) = (Spent::now(client).await, Instant::now());
    for turn in 0..clients {
        let (mut payer, shared) = (Payer::new(work, client, site, turn).await?, shared.clone());
        payers.spawn_local(async move {
            while shared.borrow_mut().0() {
                let (sent, count) = (Instant::now(), payer.send(work).await?);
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
        ("HTTP payments", (Work::Payment, 1)),
        ("raw transfers", (Work::Raw, 64)),
        ("HTTP payments", (Work::Payment, 64)),
        ("raw transfers", (Work::Raw, 1_000)),
        ("HTTP batches", (Work::Batch, 4)),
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

/// `drachma-bench memory`.
pub(crate) async fn memory(options: &MemoryOptions) -> Outcome {
    let (cluster, site) = Cluster::with_http(1, 1, ACCOUNTS, options.data.clone()).await?;
    let (client, mut done, mut first) = (cluster.connect().await?, 0, None);
    line(format!("{:>10}{:>14}{:>36}", "payments", "resident MB", "bytes per payment and hold since"))?;
    for count in &options.at {
        let batches = count.saturating_sub(done).div_ceil(BATCH);
        for work in [Work::Holds, Work::Batch] {
            let mut left = 0..batches;
            run((work, 2), (&client, &site), move || left.next().is_some()).await?;
        }
        done += batches * BATCH;
        // The allocator returns freed memory after a second.
        tokio::time::sleep(Duration::from_secs(3)).await;
        let bytes = Spent::now(&client).await.resident() as f64;
        let (from, before) = *first.get_or_insert((done, bytes));
        let each = (bytes - before) / (2 * (done - from)).max(1) as f64;
        line(format!("{done:>10}{:>14.1}{each:>36.1}", bytes / 1e6))?;
    }
    audit(&client, &cluster).await
}

async fn audit(client: &Client, cluster: &Cluster) -> Outcome {
    verdict(client, cluster, &Rc::new(RefCell::new(Load::new([])))).await
}
