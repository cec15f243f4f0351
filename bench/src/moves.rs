//! `drachma-bench move`: moves a large shard from g1 to g2 under load.
//!
//! Three sets of clients send single transfers as fast as they are answered: within the shard that moves, within another
//! shard of the source, and within a shard of the target. Each set is measured before, during and after the move.

use std::cell::RefCell;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant};

use clap::Args;
use drachma::audit::{self, SETTLE, Verdict};
use drachma::exit::{Exit, Failure, Outcome};
use drachma::output::line;
use drachma::settings::{TlsMode, units};
use drachma_client::{Client, Status};
use drachma_protocol::ids::{AccountId, GroupId, ShardId, Term, TransferId};
use drachma_protocol::message::moves::{Destination, MoveAction, MoveOrder, OrderResult};
use drachma_protocol::message::operator::{MoveCall, MovePhase, MoveStatus, NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::model::{BATCH_LIMIT, Transfer};
use drachma_protocol::rng::Rng;
use hdrhistogram::Histogram;
use tokio::task::{JoinSet, LocalSet};

use crate::cluster::{Cluster, configuration};
use crate::stats::histogram;

const SOURCE: GroupId = GroupId(1);
const TARGET: GroupId = GroupId(2);

/// Accounts in each of the two shards that stay.
const OTHER_ACCOUNTS: u64 = 10_000;

/// Concurrent batches that write the history.
const PRELOADING: usize = 4;

/// Interval at which the move is looked at, and the time for the answer.
const LOOK: Duration = Duration::from_millis(20);
const ANSWER: Duration = Duration::from_secs(20);

const SETS: [&str; 3] = ["the shard that moves", "the source's other shard", "the target's own shard"];
const PERIODS: [&str; 3] = ["before", "during", "after"];

/// The options of `drachma-bench move`.
#[derive(Args, Clone, Debug)]
#[command(
    after_help = "Exit status: 0 done; 1 a transfer or the move failed, or the audit found an error; 2 wrong options."
)]
pub(crate) struct MoveOptions {
    /// Accounts in the shard that moves.
    #[arg(long, default_value_t = 1_000_000, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(2..=9_000_000))]
    accounts: u64,
    /// Transfers in its history before the load begins.
    #[arg(long, default_value_t = 10_000_000, value_name = "COUNT")]
    preload: u64,
    /// Replicas in each of the two groups.
    #[arg(long, default_value_t = 3, value_name = "COUNT")]
    replicas: u64,
    /// Clients in each of the three sets.
    #[arg(long, default_value_t = 100, value_name = "COUNT")]
    clients: u64,
    /// Overload the source: keep this many batches of 8,190 transfers in flight in its other shard.
    #[arg(long, default_value_t = 0, value_name = "COUNT")]
    flood: u64,
    /// Maximum rate of copying, in bytes per second.
    #[arg(long, default_value_t = Destination::new(TARGET).bytes_per_second, value_name = "BYTES")]
    rate: u64,
    /// How long to measure before the move, and after it.
    #[arg(long, default_value = "10s", value_name = "DURATION", value_parser = units::parse)]
    duration: Duration,
    /// The directory for the nodes' data. Default: a temporary one.
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
}

/// Makes transfers between random accounts of one shard, with ascending ids.
struct Transfers {
    accounts: RangeInclusive<u64>,
    rng: Rng,
    last: u128,
}

impl Transfers {
    fn next(&mut self) -> Transfer {
        let count = self.accounts.end() - self.accounts.start() + 1;
        let debit = self.rng.below(count);
        let credit = (debit + 1 + self.rng.below(count - 1)) % count;
        let [debit, credit] = [debit, credit].map(|at| AccountId(u128::from(self.accounts.start() + at)));
        self.last += 1;
        Transfer { id: TransferId(self.last), debit, credit, amount: 1, ledger: 1, code: 1, ..Transfer::default() }
    }
}

/// What the clients share.
struct Load {
    transfers: [Transfers; 3],
    /// The latencies in microseconds, by period and set. A request counts in the period in which it began.
    latencies: Vec<[Histogram<u64>; 3]>,
    failed: u64,
    /// A sample of the acknowledged transfers, for the audit.
    acknowledged: Vec<Transfer>,
    is_over: bool,
}

type Shared = Rc<RefCell<Load>>;

impl Load {
    fn begin_period(&mut self) -> Instant {
        self.latencies.push([(); 3].map(|()| histogram()));
        Instant::now()
    }

    fn note(&mut self, transfer: Transfer, status: Status) {
        if status != Status::Committed {
            self.failed += 1;
        } else if transfer.id.0.is_multiple_of(256) {
            self.acknowledged.push(transfer);
        }
    }
}

/// Sends single transfers of a set until the load is over.
async fn singles(client: Client, set: usize, load: Shared) {
    while !load.borrow().is_over {
        let transfer = load.borrow_mut().transfers[set].next();
        let (period, begun) = (load.borrow().latencies.len().checked_sub(1), Instant::now());
        let status = client.transfer(transfer, None).await.status;
        let mut load = load.borrow_mut();
        load.note(transfer, status);
        if let Some(period) = period {
            load.latencies[period][set].saturating_record(begun.elapsed().as_micros() as u64);
        }
    }
}

/// Sends batches of a set until its ids reach `until`, or the load is over.
async fn batches(client: Client, set: usize, until: u128, load: Shared) {
    while !load.borrow().is_over && load.borrow().transfers[set].last < until {
        let batch: Vec<Transfer> = {
            let transfers = &mut load.borrow_mut().transfers[set];
            (0..(until - transfers.last).min(BATCH_LIMIT as u128)).map(|_| transfers.next()).collect()
        };
        let answers = client.transfers(&batch, Some(ANSWER)).await;
        batch.into_iter().zip(answers).for_each(|(transfer, answer)| load.borrow_mut().note(transfer, answer.status));
    }
}

/// Sends an operator's call to the leader of the source.
async fn ask(client: &Client, call: OperatorCall) -> Result<OperatorAnswer, Failure> {
    let (node, _) = client.leader(SOURCE, ANSWER).await.ok_or_else(|| Failure::failed("the source has no leader"))?;
    client.operator(node, SOURCE, call, ANSWER).await.map_err(Failure::failed)
}

/// Moves the shard. Returns its last status, and the time until the first round was copied.
async fn move_shard(client: &Client, rate: u64) -> Result<(MoveStatus, Duration), Failure> {
    let action = MoveAction::Start(Destination { bytes_per_second: rate, ..Destination::new(TARGET) });
    let order = MoveOrder { shard: ShardId(0), term: Term(1), action };
    let (begun, mut copied) = (Instant::now(), None);
    match ask(client, OperatorCall::Move(MoveCall { order })).await? {
        OperatorAnswer::Move(done) if done.result == OrderResult::Accepted => {}
        other => return Err(Failure::failed(format!("the order was not accepted: {other:?}"))),
    }
    loop {
        tokio::time::sleep(LOOK).await;
        let OperatorAnswer::Moves(page) = ask(client, OperatorCall::Moves(NoArguments {})).await? else { continue };
        let status = *page.moves.first().ok_or_else(|| Failure::failed("the source's leader has changed"))?;
        if status.rounds > 0 {
            copied.get_or_insert(begun.elapsed());
        }
        match status.phase {
            MovePhase::Done => return Ok((status, copied.unwrap_or_default())),
            MovePhase::Cancelled => {
                return Err(Failure::failed(format!("the move was cancelled: {:?}", status.cancelled)));
            }
            _ => {}
        }
    }
}

fn report(load: &Load, lengths: [Duration; 3]) -> std::io::Result<()> {
    line(format!("{:<26}{:<8}{:>10}{:>10}{:>10}{:>10}", "clients of", "", "per s", "p50 ms", "p99 ms", "max ms"))?;
    for (set, name) in SETS.iter().enumerate() {
        for ((period, length), latencies) in PERIODS.iter().zip(lengths).zip(&load.latencies) {
            let times = &latencies[set];
            let [p50, p99, max] = [0.5, 0.99, 1.0].map(|quantile| times.value_at_quantile(quantile) as f64 / 1e3);
            let rate = times.len() as f64 / length.as_secs_f64();
            line(format!("{name:<26}{period:<8}{rate:>10.0}{p50:>10.2}{p99:>10.2}{max:>10.2}"))?;
        }
    }
    line(format!("{} transfers failed", load.failed))
}

async fn measure(options: &MoveOptions) -> Outcome {
    let ends = [0, 1, 2].map(|others| options.accounts + others * OTHER_ACCOUNTS);
    let ranges = [1..=ends[0], ends[0] + 1..=ends[1], ends[1] + 1..=ends[2]];
    let range = |(range, group): (&RangeInclusive<u64>, GroupId)| {
        format!("{{ first = {}, last = {}, group = \"{group}\" }}", range.start(), range.end())
    };
    let placement: Vec<String> = ranges.iter().zip([SOURCE, SOURCE, TARGET]).map(range).collect();
    let text = configuration(2, options.replicas, ends[2], &format!("ranges = [{}]", placement.join(", ")));
    let cluster = Cluster::of(&text, options.data.clone(), TlsMode::Off).await?;
    let (operator, mut tasks) = (cluster.connect().await?, JoinSet::new());
    let transfers = ranges.map(|accounts| Transfers { rng: Rng::new(*accounts.start()), accounts, last: 0 });
    let load = Rc::new(RefCell::new(Load {
        transfers,
        latencies: Vec::new(),
        failed: 0,
        acknowledged: Vec::new(),
        is_over: false,
    }));
    for _ in 0..PRELOADING {
        tasks.spawn_local(batches(operator.clone(), 0, options.preload.into(), load.clone()));
    }
    while tasks.join_next().await.is_some() {}
    for set in 0..SETS.len() {
        let client = cluster.connect().await?;
        (0..options.clients).for_each(|_| drop(tasks.spawn_local(singles(client.clone(), set, load.clone()))));
    }
    for _ in 0..options.flood {
        tasks.spawn_local(batches(cluster.connect().await?, 1, u128::MAX, load.clone()));
    }
    // The nodes still flush the history, and take snapshots.
    tokio::time::sleep(options.duration).await;
    load.borrow_mut().begin_period();
    tokio::time::sleep(options.duration).await;
    let begun = load.borrow_mut().begin_period();
    let (status, copied) = move_shard(&operator, options.rate).await?;
    let took = load.borrow_mut().begin_period() - begun;
    tokio::time::sleep(options.duration).await;
    load.borrow_mut().is_over = true;
    while tasks.join_next().await.is_some() {}

    let MoveStatus { bytes, rounds, attempts, pause, .. } = status;
    let (megabytes, pause) = (bytes as f64 / 1e6, pause as f64 / 1e3);
    line(format!(
        "moved {megabytes:.0} MB in {took:.1?}, {:.1?} of it after the first round",
        took.saturating_sub(copied)
    ))?;
    line(format!("{rounds} rounds, {attempts} attempts; the source kept writes out for {pause:.1} ms"))?;
    report(&load.borrow(), [options.duration, took, options.duration])?;
    let acknowledged = std::mem::take(&mut load.borrow_mut().acknowledged);
    let audit = audit::audit(&operator, cluster.opening(), acknowledged.into_iter(), SETTLE).await;
    audit.findings.iter().try_for_each(line)?;
    let is_clean = audit.verdict == Verdict::Clean;
    line(format!("audit: {}", if is_clean { "clean" } else { "not clean" }))?;
    Ok(if is_clean && load.borrow().failed == 0 { Exit::Done } else { Exit::Failed })
}

/// `drachma-bench move`.
///
/// # Errors
/// If the cluster does not start, or the move fails.
pub(crate) fn main(options: &MoveOptions) -> Outcome {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, measure(options))
}
