//! `drachma-bench http`: measures named payments over HTTP beside raw transfers, on one cluster and in turns. `drachma-bench
//! memory` measures what they leave in a node's memory.

use std::cell::RefCell;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant};

use clap::Args;
use drachma::exit::{Failure, Outcome};
use drachma::output::line;
use drachma_bench::http::{Connection, LEDGER, Site, account, transfers};
use drachma_client::books::{Action, Books, Hold, Leg, Payment, TxnName};
use drachma_client::{Client, Status, Transfer, new_id};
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
    /// A batch of named payments in the binary protocol, which saves the time for JSON.
    Named,
    /// Likewise a batch of named holds, and one that captures them by name.
    Holds,
}

/// One client.
struct Payer {
    books: Books,
    http: Option<Connection>,
    rng: Rng,
}

impl Payer {
    async fn new(work: Work, client: &Client, site: &Site, turn: u64) -> Result<Payer, Failure> {
        let http = if matches!(work, Work::Payment | Work::Batch) { Some(site.connect(turn).await?) } else { None };
        Ok(Payer { books: Books::new(client.clone()), http, rng: Rng::new(drachma::id::random()? as u64) })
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
                committed(self.books.client().transfer(transfer, None).await.status).map(|()| 1)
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
            Work::Named | Work::Holds => {
                let (hold, mut payments) = ((work == Work::Holds).then(Hold::default), Vec::new());
                for _ in 0..BATCH {
                    let (_, from, to) = self.draw();
                    let leg = Leg::parse(LEDGER, &account(from), &account(to), "0.01").map_err(Failure::failed)?;
                    payments.push(Payment { hold, ..Payment::of([leg]) });
                }
                let names = self.pay_all(payments).await?;
                if hold.is_some() {
                    let capture = |of| Payment::from(Action::Capture { of, amounts: None });
                    self.pay_all(names.into_iter().map(capture).collect()).await?;
                }
                Ok(BATCH)
            }
        }
    }

    /// Makes payments under new names, and returns those.
    async fn pay_all(&mut self, payments: Vec<Payment>) -> Result<Vec<TxnName>, Failure> {
        let mut named = Vec::with_capacity(payments.len());
        for payment in payments {
            let name = format!("{:032x}", self.rng.next_u128()).parse::<TxnName>().map_err(Failure::failed)?;
            named.push((name, payment));
        }
        match self.books.pay_all(&named, Some(Duration::from_secs(60))).await.into_iter().find_map(Result::err) {
            Some(error) => Err(Failure::failed(format!("a payment has not committed: {error:?}"))),
            None => Ok(named.into_iter().map(|(name, _)| name).collect()),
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
        let batches = count.saturating_sub(done[kind]).div_ceil(BATCH);
        let (work, mut left) = ([Work::Named, Work::Holds][kind], 0..batches);
        let [rate, ..] = run((work, 3), (&client, &site), move || left.next().is_some()).await?;
        done[kind] += batches * BATCH;
        // The allocator returns freed memory after a second.
        tokio::time::sleep(Duration::from_secs(3)).await;
        let bytes = Spent::now(&client).await.resident() as f64;
        if step >= 2 {
            added[kind] += batches * BATCH;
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

async fn audit(client: &Client, cluster: &Cluster) -> Outcome {
    verdict(client, cluster, &Rc::new(RefCell::new(Load::new([])))).await
}
