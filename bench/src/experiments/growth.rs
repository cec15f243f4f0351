//! `drachma-bench replace` and `drachma-bench grow`: change the shape of a cluster under load, with an operator's commands.
//!
//! Clients send single transfers between random accounts, as fast as they are answered.

use std::cell::RefCell;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use clap::Args;
use drachma::exit::{Failure, Outcome};
use drachma::output::line;
use drachma_client::Client;
use drachma_config::TlsMode;
use drachma_formats::units;
use drachma_protocol::ids::{GroupId, NodeId};
use tokio::task::JoinSet;

use super::transfers::{self, Load, Shared};
use crate::cluster::Cluster;
use crate::cost::Spent;

const REPLICAS: u16 = 3;
/// The numbers of groups at which the capacity is measured.
const SIZES: [u16; 4] = [1, 2, 3, 6];
const ANSWER: Duration = Duration::from_secs(20);

/// The options of `drachma-bench replace` and `drachma-bench grow`.
#[derive(Args, Clone, Debug)]
#[command(
    after_help = "Exit status: 0 done; 1 a transfer or a command failed, or the audit found an error; 2 wrong options."
)]
pub(crate) struct GrowthOptions {
    /// Accounts.
    #[arg(long, default_value_t = 100_000, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(2..=9_000_000))]
    accounts: u64,
    /// Transfers in the history before the load begins.
    #[arg(long, default_value_t = 0, value_name = "COUNT")]
    preload: u64,
    /// Clients for each group.
    #[arg(long, default_value_t = 100, value_name = "COUNT")]
    clients: u64,
    /// How long to measure while nothing changes.
    #[arg(long, default_value = "5s", value_name = "DURATION", value_parser = units::parse)]
    duration: Duration,
    /// Directory for the nodes' data [default: a temporary one]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
}

/// A cluster under load.
struct Run {
    cluster: Cluster,
    operator: Client,
    load: Shared,
    clients: JoinSet<()>,
}

impl Run {
    /// Starts one group, and writes its history.
    async fn start(options: &GrowthOptions) -> Result<Run, Failure> {
        let cluster = Cluster::start(1, REPLICAS.into(), options.accounts, options.data.clone(), TlsMode::Off).await?;
        let (operator, load) = (cluster.connect().await?, Rc::new(RefCell::new(Load::new([1..=options.accounts]))));
        transfers::preload(&operator, options.preload, &load).await;
        Ok(Run { cluster, operator, load, clients: JoinSet::new() })
    }

    /// Adds clients until there are `count`.
    async fn have_clients(&mut self, count: u64) -> Result<(), Failure> {
        let client = self.cluster.connect().await?;
        while (self.clients.len() as u64) < count {
            self.clients.spawn_local(transfers::singles(client.clone(), 0, self.load.clone()));
        }
        Ok(())
    }

    async fn leader(&self) -> Result<NodeId, Failure> {
        let found = self.operator.leader(GroupId(1), ANSWER).await;
        found.map(|(node, _)| node).ok_or_else(|| Failure::failed("g1 has no leader"))
    }

    /// A voter of g1 that does not lead.
    async fn follower(&self) -> Result<NodeId, Failure> {
        self.operator.refresh_map(ANSWER).await;
        let (leader, mut groups) = (self.leader().await?, self.operator.map().groups.into_iter());
        let found = groups.next().and_then(|group| group.nodes.into_iter().find(|node| *node != leader));
        found.ok_or_else(|| Failure::failed("g1 has no follower"))
    }

    async fn end(mut self) -> Outcome {
        self.load.borrow_mut().end();
        while self.clients.join_next().await.is_some() {}
        transfers::verdict(&self.operator, &self.cluster, &self.load).await
    }
}

/// `drachma-bench replace`: compares what clients notice of a leader transfer, and of nodes that are replaced.
pub(crate) async fn replace(options: &GrowthOptions) -> Outcome {
    const STEPS: [&str; 5] =
        ["nothing", "a leader transfer", "a follower is replaced", "the leader is replaced", "a dead node is replaced"];
    let mut run = Run::start(options).await?;
    run.cluster.add_nodes((4..=6).map(NodeId)).await?;
    run.have_clients(options.clients).await?;
    tokio::time::sleep(options.duration).await;
    let mut lengths = Vec::new();
    for step in 0..STEPS.len() {
        let old = if step == 3 { run.leader().await? } else { run.follower().await? };
        if step == 4 {
            run.cluster.kill(old)?;
        }
        let begun = run.load.borrow_mut().begin_period();
        match step {
            0 => tokio::time::sleep(options.duration).await,
            1 => drop(run.cluster.command(&format!("leader move g1 {old}")).await?),
            _ => drop(run.cluster.command(&format!("member replace {old} n{}", step + 2)).await?),
        }
        lengths.push(run.load.borrow_mut().begin_period() - begun);
        tokio::time::sleep(options.duration / 2).await;
    }
    line(format!("{:<26}{:>10}{}", "what happens", "takes s", transfers::HEADER))?;
    for (step, (name, length)) in STEPS.iter().zip(lengths).enumerate() {
        line(format!("{name:<26}{:>10.2}{}", length.as_secs_f64(), run.load.borrow().row(2 * step, 0, length)))?;
    }
    run.end().await
}

/// `drachma-bench grow`: adds one group after the other, and compares the capacity with what `group add` has predicted.
///
/// All nodes share this machine. So the capacity is estimated from the CPU time that the busiest group takes for a transfer.
pub(crate) async fn grow(options: &GrowthOptions) -> Outcome {
    let mut run = Run::start(options).await?;
    let (mut predicted, mut first, mut rows) = (1.0, None, Vec::new());
    for groups in 1..=SIZES[SIZES.len() - 1] {
        if groups > 1 {
            run.cluster.add_nodes(nodes_of(groups)).await?;
            let nodes: Vec<String> = nodes_of(groups).map(|node| node.to_string()).collect();
            predicted *= prediction(&run.cluster.command(&format!("group add g{groups} {}", nodes.join(" "))).await?)?;
        }
        run.have_clients(options.clients * u64::from(groups)).await?;
        tokio::time::sleep(options.duration / 2).await;
        if SIZES.contains(&groups) {
            run.operator.refresh_map(ANSWER).await;
            let (before, begun) = (Spent::now(&run.operator).await, run.load.borrow_mut().begin_period());
            tokio::time::sleep(options.duration).await;
            let (period, length) = (2 * rows.len(), run.load.borrow_mut().begin_period() - begun);
            let cost = Spent::now(&run.operator).await.since(&before, None, run.load.borrow().count(period, 0));
            let busiest = (1..=groups).map(|group| cost.of_nodes(nodes_of(group))).fold(f64::EPSILON, f64::max);
            let capacity = *first.get_or_insert(busiest) / busiest;
            let load = run.load.borrow().row(period, 0, length);
            rows.push(format!("{groups:>6}{busiest:>10.2}{capacity:>10.2}{predicted:>11.2}{load}"));
        }
    }
    line(format!("groups{:>10}{:>10}{:>11}{}", "CPU us", "capacity", "predicted", transfers::HEADER))?;
    rows.iter().try_for_each(line)?;
    run.end().await
}

fn nodes_of(group: u16) -> impl Iterator<Item = NodeId> {
    (1..=REPLICAS).map(move |place| NodeId((group - 1) * REPLICAS + place))
}

/// The gain of capacity that `group add` has announced.
fn prediction(output: &str) -> Result<f64, Failure> {
    let number = output.split_once("Expected capacity: ").and_then(|(_, rest)| rest.split(' ').next()?.parse().ok());
    number.ok_or_else(|| Failure::failed(format!("`group add` has predicted no capacity:\n{output}")))
}
