//! `drachma-bench large` and `restart`: a node's memory during a snapshot, and the time that it takes to apply its log again.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Instant;

use clap::{Args, value_parser};
use drachma::exit::{Failure, Outcome};
use drachma::output::line;
use drachma_client::Client;
use drachma_config::TlsMode;
use drachma_protocol::ids::NodeId;

use super::transfers::{Load, Shared, preload, verdict};
use crate::cluster::{Cluster, configuration};
use crate::cost::Spent;

const EXIT: &str = "Exit status: 0 done; 1 a transfer failed, or the audit found an error; 2 wrong options.";
/// Transfers between two checks for a complete snapshot.
const STEP: u64 = 100_000;
/// The greatest `snapshot_every_bytes`.
const NEVER: u64 = 1 << 50;

/// The cluster of both measurements: one group.
#[derive(Args, Clone, Debug)]
struct Group {
    /// Replicas of the group
    #[arg(long, default_value_t = 3, value_name = "COUNT", value_parser = value_parser!(u16).range(1..))]
    replicas: u16,
    /// Directory for the nodes' data [default: a temporary one]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
}

impl Group {
    /// Starts the cluster, and prepares transfers with scattered ids between random accounts.
    async fn start(&self, accounts: u64, snapshot_every: u64) -> Result<(Cluster, Client, Shared), Failure> {
        let text = configuration(1, self.replicas.into(), accounts, "mode = \"hash\"");
        let text = format!("{text}[storage]\nsnapshot_every_bytes = {snapshot_every}\n");
        let cluster = Cluster::of(&text, self.data.clone(), TlsMode::Off).await?;
        let client = cluster.connect().await?;
        Ok((cluster, client, Rc::new(RefCell::new(Load::new([1..=accounts]).with_scattered_ids()))))
    }

    fn nodes(&self) -> Vec<NodeId> {
        (1..=self.replicas).map(NodeId).collect()
    }
}

/// The options of `drachma-bench large`.
#[derive(Args, Clone, Debug)]
#[command(after_help = EXIT)]
pub(crate) struct LargeOptions {
    /// Number of accounts
    #[arg(long, default_value_t = 10_000_000, value_name = "COUNT", value_parser = value_parser!(u64).range(2..))]
    accounts: u64,
    /// Minimum number of transfers; they continue until a node has written a snapshot
    #[arg(long, default_value_t = 50_000_000, value_name = "COUNT")]
    transfers: u64,
    /// Log between two snapshots
    #[arg(long, default_value_t = 256, value_name = "MIB")]
    snapshot_every: u32,
    #[command(flatten)]
    group: Group,
}

/// The options of `drachma-bench restart`.
#[derive(Args, Clone, Debug)]
#[command(after_help = EXIT)]
pub(crate) struct RestartOptions {
    /// Number of accounts
    #[arg(long, default_value_t = 10_000, value_name = "COUNT", value_parser = value_parser!(u64).range(2..))]
    accounts: u64,
    /// Transfers in the log
    #[arg(long, default_value_t = 5_000_000, value_name = "COUNT")]
    transfers: u64,
    /// Restart all nodes together, instead of one
    #[arg(long)]
    all: bool,
    /// Number of restarts
    #[arg(long, default_value_t = 5, value_name = "COUNT", value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    #[command(flatten)]
    group: Group,
}

/// Whether a data directory has a complete snapshot of g1.
fn has_snapshot(directory: &Path) -> bool {
    let files = std::fs::read_dir(directory.join("snapshots")).into_iter().flatten().flatten();
    let mut names = files.filter_map(|file| file.file_name().into_string().ok());
    names.any(|name| name.starts_with("g1-") && name.ends_with(".snapshot"))
}

/// Prints the peak resident memory of the largest node so far.
async fn print_peak(client: &Client, when: &str, accounts: u64) -> Result<(), Failure> {
    let bytes = Spent::now(client).await.peak().ok_or_else(|| Failure::failed("no node reports its status"))?;
    line(format!("{when}: {} MB resident, {} bytes per account", bytes / 1_000_000, bytes / accounts))?;
    Ok(())
}

/// `drachma-bench large`.
pub(crate) async fn memory(options: &LargeOptions) -> Outcome {
    let LargeOptions { accounts, mut transfers, snapshot_every, group } = options.clone();
    let (mut cluster, client, load) = group.start(accounts, u64::from(snapshot_every) << 20).await?;
    let directories = group.nodes().into_iter().map(|node| cluster.directory(node)).collect::<Result<Vec<_>, _>>()?;
    print_peak(&client, "at the start", accounts).await?;
    let begun = Instant::now();
    preload(&client, transfers, &load).await;
    while !directories.iter().any(|directory| has_snapshot(directory)) && !load.borrow().has_failed() {
        transfers += STEP;
        preload(&client, transfers, &load).await;
    }
    line(format!("{transfers} transfers, {:.0} per s", transfers as f64 / begun.elapsed().as_secs_f64()))?;
    print_peak(&client, "peak with snapshots", accounts).await?;
    verdict(&client, &cluster, &load).await
}

/// `drachma-bench restart`.
pub(crate) async fn restart(options: &RestartOptions) -> Outcome {
    let (mut cluster, client, load) = options.group.start(options.accounts, NEVER).await?;
    preload(&client, options.transfers, &load).await;
    let all = options.group.nodes();
    cluster.wait_caught_up(&all).await?;
    let nodes = if options.all { &all[..] } else { &all[all.len() - 1..] };
    let mut times = Vec::new();
    for round in 1..=options.rounds {
        nodes.iter().try_for_each(|node| cluster.kill(*node))?;
        let begun = Instant::now();
        nodes.iter().try_for_each(|node| cluster.start_node(*node))?;
        cluster.wait_caught_up(nodes).await?;
        let took = begun.elapsed();
        line(format!("restart {round}: {:.2} s", took.as_secs_f64()))?;
        times.push(took);
    }
    times.sort_unstable();
    let median = times[times.len() / 2].as_secs_f64();
    line(format!("median: {median:.2} s, {:.0} transfers per s", options.transfers as f64 / median))?;
    verdict(&cluster.connect().await?, &cluster, &load).await
}
