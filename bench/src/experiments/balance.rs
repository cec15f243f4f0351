//! `drachma-bench balance`: measures how fast `balance = on` spreads a skewed load, and how it treats one that changes sides.
//!
//! Three groups have 16 shards each. No transfer leaves its shard, and the clients give each shard a fixed share, however
//! slowly its group answers. Their rate is fixed, too: all nodes share one machine, so its highest rate is too unsteady for
//! balancing, which judges by the lowest and the highest load of a period.

use std::cell::RefCell;
use std::fmt::Write;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use clap::Args;
use drachma::exit::Outcome;
use drachma::output::line;
use drachma_client::Client;
use drachma_config::TlsMode;
use drachma_formats::units;
use drachma_protocol::ids::{GroupId, ShardId};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::rng::Rng;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::transfers::{self, Load};
use crate::cluster::{Cluster, configuration};

const GROUPS: u16 = 3;
const SHARDS: u16 = 48;
const ACCOUNTS_PER_SHARD: u64 = 1_000;
/// The share of the transfers that the hot shards get, in percent.
const HOT: u64 = 80;
/// The periods for which the first load stays, and for which each later one does.
const FIRST_PERIODS: u32 = 5;
const TURN_PERIODS: u32 = 3;
const ANSWER: Duration = Duration::from_secs(20);

/// The options of `drachma-bench balance`.
#[derive(Args, Clone, Debug)]
#[command(
    after_help = "Exit status: 0 done; 1 a transfer or a command failed, or the audit found an error; 2 wrong options."
)]
pub(crate) struct BalanceOptions {
    /// The setting `skew_for`. Nodes report 8 times in it, and a shard's first rest lasts 6 periods.
    #[arg(long, default_value = "4s", value_name = "DURATION", value_parser = units::parse)]
    period: Duration,
    /// How often the load changes sides afterwards, once in 3 periods.
    #[arg(long, default_value_t = 16, value_name = "COUNT")]
    turns: u32,
    /// Replicas in each of the three groups.
    #[arg(long, default_value_t = 3, value_name = "COUNT")]
    replicas: u64,
    /// Clients.
    #[arg(long, default_value_t = 100, value_name = "COUNT")]
    clients: u64,
    /// Transfers per second. Keep it well below what the machine can do.
    #[arg(long, default_value_t = 1000, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Directory for the nodes' data [default: a temporary one]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
}

/// The choice of shards, which all clients share.
struct Skew {
    /// The hot shards, and the others.
    sides: [Vec<ShardId>; 2],
    /// The transfers of each shard since they were last taken.
    counts: Vec<u64>,
    /// The number of all transfers.
    drawn: u32,
    rng: Rng,
}

impl Skew {
    /// Makes the present shards of a group the hot ones.
    fn heat(&mut self, map: &ShardMap, group: GroupId) {
        let (hot, others) = (0..SHARDS).map(ShardId).partition(|shard| map.owner(*shard) == group);
        self.sides = [hot, others];
    }

    /// The shard of the next transfer, and its number.
    fn draw(&mut self) -> (usize, u32) {
        let [hot, others] = &self.sides;
        let side = if others.is_empty() || !hot.is_empty() && self.rng.chance(HOT) { hot } else { others };
        let shard = usize::from(side[self.rng.below(side.len() as u64) as usize].0);
        self.counts[shard] += 1;
        self.drawn += 1;
        (shard, self.drawn)
    }

    /// The transfers of each group since the last call, by the present owners of their shards.
    fn take(&mut self, map: &ShardMap) -> Vec<u64> {
        let counts = std::mem::replace(&mut self.counts, vec![0; SHARDS.into()]);
        let of = |group| map.shards_of(GroupId(group)).iter().map(|shard| counts[usize::from(shard.0)]).sum();
        (1..=GROUPS).map(of).collect()
    }
}

/// The present map, and the number of moves so far.
async fn look(operator: &Client) -> (ShardMap, u64) {
    operator.refresh_map(ANSWER).await;
    let map = operator.map().map;
    let moves = map.terms.iter().map(|term| term.0 - 1).sum();
    (map, moves)
}

/// Runs the benchmark.
pub(crate) async fn measure(options: &BalanceOptions) -> Outcome {
    let accounts = |shard: u16| u64::from(shard) * ACCOUNTS_PER_SHARD + 1..=u64::from(shard + 1) * ACCOUNTS_PER_SHARD;
    let mut placement = "mode = \"range\"\nranges = [\n".to_owned();
    for shard in 0..SHARDS {
        let ((first, last), group) = (accounts(shard).into_inner(), shard % GROUPS + 1);
        // Writing to a string cannot fail.
        let _ = writeln!(placement, "{{ first = {first}, last = {last}, group = \"g{group}\" }},");
    }
    let text = configuration(GROUPS.into(), options.replicas, *accounts(SHARDS - 1).end(), &(placement + "]"));
    let mut cluster = Cluster::of(&text, options.data.clone(), TlsMode::Off).await?;
    let (operator, client, period) = (cluster.connect().await?, cluster.connect().await?, options.period);
    let load = Rc::new(RefCell::new(Load::new((0..SHARDS).map(accounts))));
    let skew = Skew { sides: Default::default(), counts: vec![0; SHARDS.into()], drawn: 0, rng: Rng::new(1) };
    let (skew, mut clients) = (Rc::new(RefCell::new(skew)), JoinSet::new());
    skew.borrow_mut().heat(&operator.map().map, GroupId(1));
    // All nodes share this machine, so no thread may get to be half busy.
    let [skew_for, every, rest] = [period, period / 8, 6 * period].map(units::show);
    let settings =
        format!("balance=on busy_above=0 up_for=0s skew_for={skew_for} report_every={every} rest_for={rest}");
    cluster.command(&format!("placement set {settings}")).await?;
    let (begun, gap) = (Instant::now(), Duration::from_secs(1) / options.rate);
    for _ in 0..options.clients {
        let (client, skew, load) = (client.clone(), skew.clone(), load.clone());
        clients.spawn_local(async move {
            while !load.borrow().is_over {
                let (shard, turn) = skew.borrow_mut().draw();
                sleep_until(begun + gap * turn).await;
                transfers::single(&client, shard, &load).await;
            }
        });
    }
    line(format!(
        "{:>6}{:>10}{:>8}{:>8}{:>8}{:>14}{:>14}",
        "period", "per s", "g1 %", "g2 %", "g3 %", "busiest/mean", "shards moved"
    ))?;
    for number in 1..=FIRST_PERIODS {
        sleep(period).await;
        let (map, moves) = look(&operator).await;
        let counts = skew.borrow_mut().take(&map);
        let all = counts.iter().sum::<u64>().max(1) as f64;
        let shares: String = counts.iter().map(|count| format!("{:>8.0}", 100.0 * *count as f64 / all)).collect();
        let busiest = counts.iter().copied().max().unwrap_or(0) as f64 * f64::from(GROUPS) / all;
        line(format!("{number:>6}{:>10.0}{shares}{busiest:>14.2}{moves:>14}", all / period.as_secs_f64()))?;
    }
    line(format!("{:>10}{:>22}", "turns", "shards moved per turn"))?;
    let (mut first, mut before) = (1, look(&operator).await.1);
    for turn in 1..=options.turns {
        let map = look(&operator).await.0;
        skew.borrow_mut().heat(&map, GroupId(1 + turn as u16 % 2));
        sleep(TURN_PERIODS * period).await;
        if turn.is_power_of_two() && turn > 1 || turn == options.turns {
            let moves = look(&operator).await.1;
            let rate = (moves - before) as f64 / f64::from(turn + 1 - first);
            line(format!("{:>10}{rate:>22.1}", format!("{first}-{turn}")))?;
            (first, before) = (turn + 1, moves);
        }
    }
    cluster.command("placement set balance=off").await?;
    load.borrow_mut().end();
    while clients.join_next().await.is_some() {}
    transfers::verdict(&operator, &cluster, &load).await
}
