//! `drachma-bench plan` measures the reshard planner, and `drachma-bench reshard` applies a plan to a cluster under load.

use std::cell::RefCell;
use std::fmt::Write;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant};

use clap::Args;
use drachma::exit::{Exit, Failure, Outcome};
use drachma::local::temporary_directory;
use drachma::output::line;
use drachma_client::Client;
use drachma_config::TlsMode;
use drachma_formats::units;
use drachma_protocol::ids::GroupId;
use drachma_protocol::message::operator::{OperatorAnswer, OperatorCall, PageCall};
use drachma_protocol::model::Sides;
use drachma_protocol::placement::layout::Layout;
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::placement::plan::reshard::{Effect, PLAN_LIMIT, Present, Sample, for_workload};
use drachma_workload::communities::{Communities, Settings};
use tokio::task::JoinSet;

use super::transfers::{self, HEADER, Load};
use crate::cluster::Cluster;

/// The number of fresh transfers on which a plan is judged.
const FRESH: usize = 100_000;
const SHARDS: u16 = 64;
const ANSWER: Duration = Duration::from_secs(20);

const fn communities(accounts: u64, size: u64, noise_percent: u64, hub_percent: u64) -> Settings {
    Settings { accounts, size, noise_percent, hub_percent }
}

/// Each workload with its name, its number of groups, and the transfers of its sample.
const WORKLOADS: [(&str, u16, Settings, usize); 7] = [
    ("communities", 3, communities(3000, 10, 2, 0), 30_000),
    ("noisy", 8, communities(30_000, 20, 10, 0), 200_000),
    ("hub", 3, communities(9000, 10, 2, 20), 50_000),
    ("thin", 3, communities(9000, 10, 2, 0), 9000),
    ("random-file", 3, communities(9000, 9000, 0, 0), 300),
    ("random", 3, communities(9000, 9000, 0, 0), 50_000),
    ("million", 8, communities(150_000, 20, 10, 0), 1_000_000),
];

/// The options of `drachma-bench plan`.
#[derive(Args, Clone, Debug)]
pub(crate) struct PlanOptions {
    /// The workloads [default: all]
    #[arg(value_parser = WORKLOADS.map(|(name, ..)| name))]
    workloads: Vec<String>,
    /// Seed of the workloads
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Also write the transfers to NAME.csv and NAME-fresh.csv in this directory, for other partitioners
    #[arg(long, value_name = "DIR")]
    export: Option<PathBuf>,
}

/// `drachma-bench plan`.
pub(crate) fn plan(options: &PlanOptions) -> Outcome {
    line("workload     groups  accounts  transfers   now %  sample %  fresh %    moves  busiest  seconds")?;
    let is_wanted = |name: &str| options.workloads.is_empty() || options.workloads.iter().any(|it| it == name);
    for (name, groups, settings, count) in WORKLOADS.into_iter().filter(|(name, ..)| is_wanted(name)) {
        let owners = (0..SHARDS).map(|shard| GroupId(shard % groups + 1)).collect();
        let present = Present::new(ShardMap::new(Layout::hash(SHARDS), owners));
        let mut partners = Communities::new(settings, options.seed);
        let mut draw = |count: usize, file: String| -> std::io::Result<Sample> {
            let (mut sample, mut text) = (Sample::default(), String::new());
            for [debit, credit] in (0..count).map(|_| partners.draw()) {
                sample.push([debit, credit]);
                // Writing to a string cannot fail.
                let _ = writeln!(text, "{debit},{credit},1");
            }
            options.export.iter().try_for_each(|directory| std::fs::write(directory.join(&file), &text))?;
            Ok(sample)
        };
        let (sample, fresh) = (draw(count, format!("{name}.csv"))?, draw(FRESH, format!("{name}-fresh.csv"))?);
        let begun = Instant::now();
        let proposal = for_workload(&sample, &present, PLAN_LIMIT);
        let (seconds, later) = (begun.elapsed().as_secs_f64(), Effect::of(&proposal.moves, &fresh, &present));
        let [now, own, after] =
            [later.share_now(), proposal.effect.share_after(), later.share_after()].map(|it| it * 100.0);
        let (accounts, moves, busiest) = (settings.accounts, proposal.moves.len(), proposal.effect.busiest);
        line(format!(
            "{name:<13}{groups:>6}{accounts:>10}{count:>11}{now:>8.1}{own:>10.1}{after:>9.1}{moves:>9}{busiest:>9.2}{seconds:>9.2}"
        ))?;
    }
    Ok(Exit::Done)
}

/// The options of `drachma-bench reshard`.
#[derive(Args, Clone, Debug)]
#[command(
    after_help = "Exit status: 0 done; 1 a transfer or a command failed, or the audit found an error; 2 wrong options."
)]
pub(crate) struct ReshardOptions {
    /// Communities of ten accounts; 2 % of their transfers go to random accounts
    #[arg(long, default_value_t = 300, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(3..=20_000))]
    communities: u64,
    /// Replicas in each of the three groups
    #[arg(long, default_value_t = 3, value_name = "COUNT")]
    replicas: u64,
    /// Clients, each of which sends its next transfer after a response
    #[arg(long, default_value_t = 32, value_name = "COUNT")]
    clients: u64,
    /// How long to measure before the plan is made, and after it is applied
    #[arg(long, default_value = "5s", value_name = "DURATION", value_parser = units::parse)]
    duration: Duration,
    /// Directory for the nodes' data [default: a temporary one]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
}

/// `drachma-bench reshard`: plans from the cluster's history, and applies the plan, with an operator's commands.
pub(crate) async fn apply(options: &ReshardOptions) -> Outcome {
    let settings = communities(options.communities * 10, 10, 2, 0);
    let mut cluster =
        Cluster::start(3, options.replicas, settings.accounts, options.data.clone(), TlsMode::Off).await?;
    let (operator, client) = (cluster.connect().await?, cluster.connect().await?);
    let mut partners = Communities::new(settings, 1);
    let (load, mut clients) = (Rc::new(RefCell::new(Load::of([move || partners.draw()]))), JoinSet::new());
    (0..options.clients).for_each(|_| drop(clients.spawn_local(transfers::singles(client.clone(), 0, load.clone()))));
    let directory = temporary_directory()?;
    let file = directory.path().join("plan.txt").display().to_string();

    let (mut lengths, mut said, mut shares, mut read) = (Vec::new(), Vec::new(), Vec::new(), [0; 3]);
    for command in [None, Some("plan"), Some("apply"), None] {
        let begun = load.borrow_mut().begin_period();
        match command {
            Some(command) => said.push(cluster.command(&format!("reshard {command} {file}")).await?),
            None => tokio::time::sleep(options.duration).await,
        }
        lengths.push(load.borrow_mut().begin_period() - begun);
        shares.push(across(&operator, &mut read).await?);
    }
    load.borrow_mut().end();
    while clients.join_next().await.is_some() {}

    said.iter().try_for_each(|text| line(text.trim_end()))?;
    line(format!("{:<10}{:>10}{:>10}{HEADER}", "period", "takes s", "across %"))?;
    for (period, name) in ["before", "planning", "applying", "after"].into_iter().enumerate() {
        // The history that has moved looks like new rows.
        let share = if name == "applying" { "-".to_owned() } else { format!("{:.1}", shares[period] * 100.0) };
        let row = load.borrow().row(2 * period, 0, lengths[period]);
        line(format!("{name:<10}{:>10.2}{share:>10}{row}", lengths[period].as_secs_f64()))?;
    }
    transfers::verdict(&operator, &cluster, &load).await
}

/// The share of transfers that two groups have posted, among those after the positions already `read` in g1, g2 and g3.
async fn across(client: &Client, read: &mut [u64]) -> Result<f64, Failure> {
    let (mut all, mut across) = (0, 0);
    for (group, from) in (1..).map(GroupId).zip(read) {
        let (node, _) =
            client.leader(group, ANSWER).await.ok_or_else(|| Failure::failed(format!("{group} has no leader")))?;
        let mut end = u64::MAX;
        while *from < end {
            let call = OperatorCall::Posted(PageCall { from: *from, limit: 4096 });
            let OperatorAnswer::Posted(page) = client.operator(node, group, call, ANSWER).await? else {
                return Err(Failure::failed(format!("{group} has sent no page of transfers")));
            };
            all += page.rows.iter().filter(|row| row.sides != Sides::Credit).count();
            across += page.rows.iter().filter(|row| row.sides == Sides::Debit).count();
            (*from, end) = (page.next, end.min(page.total));
        }
    }
    Ok(across as f64 / all.max(1) as f64)
}
