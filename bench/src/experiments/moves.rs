//! `drachma-bench move`: moves large shards from g1 to g2 under load.
//!
//! Three sets of clients send single transfers as fast as they are answered: within the shards that move, within another
//! shard of the source, and within a shard of the target. Each set is measured before, during and after the move.

use std::cell::RefCell;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant};

use clap::Args;
use drachma::exit::{Failure, Outcome};
use drachma::output::line;
use drachma_client::Client;
use drachma_config::TlsMode;
use drachma_formats::units;
use drachma_protocol::ids::{GroupId, ShardId, Term};
use drachma_protocol::message::moves::{Destination, MOVES_LIMIT, MoveAction, MoveOrder, OrderResult};
use drachma_protocol::message::operator::{
    MoveCall, MovePhase, MoveStatus, NoArguments, OperatorAnswer, OperatorCall, PageCall,
};
use tokio::task::JoinSet;

use super::transfers::{HEADER, Load, batches, preload, singles, verdict};
use crate::cluster::{Cluster, configuration};

const SOURCE: GroupId = GroupId(1);
const TARGET: GroupId = GroupId(2);

/// Accounts in each of the two shards that stay.
const OTHER_ACCOUNTS: u64 = 10_000;

/// Interval at which the move is looked at, and the time for the answer.
const LOOK: Duration = Duration::from_millis(20);
const ANSWER: Duration = Duration::from_secs(20);

const SETS: [&str; 3] = ["the shards that move", "the source's other shard", "the target's own shard"];
const PERIODS: [&str; 3] = ["before", "during", "after"];

/// The options of `drachma-bench move`.
#[derive(Args, Clone, Debug)]
#[command(
    after_help = "Exit status: 0 done; 1 a transfer or the move failed, or the audit found an error; 2 wrong options."
)]
pub(crate) struct MoveOptions {
    /// Shards that move together. Their transfers are between random accounts of all of them.
    #[arg(long, default_value_t = 1, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=MOVES_LIMIT as i64))]
    shards: u16,
    /// Accounts in these shards.
    #[arg(long, default_value_t = 1_000_000, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(MOVES_LIMIT as u64..=9_000_000))]
    accounts: u64,
    /// Transfers in their history before the load begins.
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
    /// Directory for the nodes' data [default: a temporary one]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
}

/// Sends an operator's call to the leader of the source.
async fn ask(client: &Client, call: OperatorCall) -> Result<OperatorAnswer, Failure> {
    let (node, _) = client.leader(SOURCE, ANSWER).await.ok_or_else(|| Failure::failed("the source has no leader"))?;
    client.operator(node, SOURCE, call, ANSWER).await.map_err(Failure::failed)
}

/// Moves the first shards. Returns their last statuses, and the time until the first round of each was copied.
async fn move_shards(client: &Client, options: &MoveOptions) -> Result<(Vec<MoveStatus>, Duration), Failure> {
    let action = MoveAction::Start(Destination { bytes_per_second: options.rate, ..Destination::new(TARGET) });
    let (begun, mut copied) = (Instant::now(), None);
    for shard in (0..options.shards).map(ShardId) {
        let order = MoveOrder { shard, term: Term(1), action };
        match ask(client, OperatorCall::Move(MoveCall { order })).await? {
            OperatorAnswer::Move(done) if done.result == OrderResult::Accepted => {}
            other => return Err(Failure::failed(format!("the order was not accepted: {other:?}"))),
        }
    }
    loop {
        tokio::time::sleep(LOOK).await;
        let OperatorAnswer::Moves(page) = ask(client, OperatorCall::Moves(NoArguments {})).await? else { continue };
        if page.moves.len() < options.shards.into() {
            return Err(Failure::failed("the source's leader has changed"));
        }
        if let Some(reason) = page.moves.iter().find_map(|status| status.cancelled) {
            return Err(Failure::failed(format!("a move was cancelled: {reason:?}")));
        }
        if page.moves.iter().all(|status| status.rounds > 0) {
            copied.get_or_insert(begun.elapsed());
        }
        if page.moves.iter().all(|status| status.phase == MovePhase::Done) {
            return Ok((page.moves, copied.unwrap_or_default()));
        }
    }
}

/// The rows that the source's leader has read for moves, and the rows of its history.
async fn rows_read(client: &Client) -> Result<(u64, u64), Failure> {
    let status = ask(client, OperatorCall::ReplicaStatus(NoArguments {})).await?;
    match (status, ask(client, OperatorCall::Posted(PageCall { from: 0, limit: 0 })).await?) {
        (OperatorAnswer::ReplicaStatus(status), OperatorAnswer::Posted(page)) => {
            Ok((status.history.rows_read, page.total))
        }
        other => Err(Failure::failed(format!("unexpected responses: {other:?}"))),
    }
}

fn report(load: &Load, lengths: [Duration; 3]) -> std::io::Result<()> {
    line(format!("{:<26}{:<8}{HEADER}", "clients of", ""))?;
    for (set, name) in SETS.iter().enumerate() {
        for (period, (when, length)) in PERIODS.iter().zip(lengths).enumerate() {
            line(format!("{name:<26}{when:<8}{}", load.row(period, set, length)))?;
        }
    }
    Ok(())
}

/// `drachma-bench move`.
pub(crate) async fn measure(options: &MoveOptions) -> Outcome {
    let ends = [0, 1, 2].map(|others| options.accounts + others * OTHER_ACCOUNTS);
    let ranges = [1..=ends[0], ends[0] + 1..=ends[1], ends[1] + 1..=ends[2]];
    let range = |(range, group): (RangeInclusive<u64>, GroupId)| {
        format!("{{ first = {}, last = {}, group = \"{group}\" }}", range.start(), range.end())
    };
    let bound = |shard: u16| options.accounts * u64::from(shard) / u64::from(options.shards);
    let moving = (0..options.shards).map(|shard| (bound(shard) + 1..=bound(shard + 1), SOURCE));
    let placement: Vec<String> = moving.chain(ranges[1..].iter().cloned().zip([SOURCE, TARGET])).map(range).collect();
    let text = configuration(2, options.replicas, ends[2], &format!("ranges = [{}]", placement.join(", ")));
    let cluster = Cluster::of(&text, options.data.clone(), TlsMode::Off).await?;
    let (operator, mut tasks) = (cluster.connect().await?, JoinSet::new());
    let load = Rc::new(RefCell::new(Load::new(ranges)));
    preload(&operator, options.preload, &load).await;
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
    let (moves, copied) = move_shards(&operator, options).await?;
    let took = load.borrow_mut().begin_period() - begun;
    let (read, rows) = rows_read(&operator).await?;
    tokio::time::sleep(options.duration).await;
    load.borrow_mut().end();
    while tasks.join_next().await.is_some() {}

    let sum = |of: fn(&MoveStatus) -> u64| moves.iter().map(of).sum::<u64>();
    let (bytes, rounds, attempts) = (sum(|it| it.bytes), sum(|it| it.rounds), sum(|it| it.attempts));
    let pause = moves.iter().map(|status| status.pause).max().unwrap_or(0);
    let (megabytes, pause) = (bytes as f64 / 1e6, pause as f64 / 1e3);
    line(format!(
        "moved {megabytes:.0} MB in {took:.1?}, {:.1?} of it after the first round",
        took.saturating_sub(copied)
    ))?;
    line(format!("{rounds} rounds, {attempts} attempts; the source kept writes out for at most {pause:.1} ms"))?;
    line(format!("read {read} rows of a history of {rows}: {:.2} times", read as f64 / rows.max(1) as f64))?;
    report(&load.borrow(), [options.duration, took, options.duration])?;
    verdict(&operator, &cluster, &load).await
}
