//! `drachma-bench large`: a large node's memory during a snapshot, and the time that it takes to restart.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Instant;

use clap::{Args, value_parser};
use drachma::cli::exit::{Failure, Outcome};
use drachma::cli::output::line;
use drachma_client::Client;
use drachma_config::TlsMode;
use drachma_protocol::ids::NodeId;

use super::transfers::{Load, preload, verdict};
use crate::cluster::{Cluster, configuration};
use crate::cost::UsageSnapshot;

const EXIT: &str = "Exit status: 0 done; 1 a transfer failed, or the audit found an error; 2 wrong options.";
/// Transfers between two checks for a complete snapshot.
const STEP: u64 = 100_000;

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
    /// Replicas of the group
    #[arg(long, default_value_t = 3, value_name = "COUNT", value_parser = value_parser!(u16).range(1..))]
    replicas: u16,
    /// Directory for the nodes' data [default: a temporary one]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
}

/// Whether a data directory has a complete snapshot of g1.
fn has_snapshot(directory: &Path) -> bool {
    let files = std::fs::read_dir(directory.join("snapshots")).into_iter().flatten().flatten();
    let mut names = files.filter_map(|file| file.file_name().into_string().ok());
    names.any(|name| name.starts_with("g1-") && name.ends_with(".snapshot"))
}

/// Prints the peak resident memory of the largest node so far.
async fn print_peak(client: &Client, when: &str, accounts: u64) -> Result<(), Failure> {
    let bytes = UsageSnapshot::now(client).await.peak().ok_or_else(|| Failure::failed("no node reports its status"))?;
    line(format!("{when}: {} MB resident, {} bytes per account", bytes / 1_000_000, bytes / accounts))?;
    Ok(())
}

/// `drachma-bench large`.
pub(crate) async fn measure(options: &LargeOptions) -> Outcome {
    let LargeOptions { accounts, mut transfers, snapshot_every, replicas, data } = options.clone();
    let text = configuration(1, replicas.into(), accounts, "mode = \"hash\"");
    let text = format!("{text}[storage]\nsnapshot_every_bytes = {}\n", u64::from(snapshot_every) << 20);
    let mut cluster = Cluster::of(&text, data, TlsMode::Off).await?;
    let client = cluster.connect().await?;
    let load = Rc::new(RefCell::new(Load::new([1..=accounts]).with_scattered_ids()));
    let directories = (1..=replicas).map(|node| cluster.directory(NodeId(node))).collect::<Result<Vec<_>, _>>()?;
    print_peak(&client, "at the start", accounts).await?;
    let started_at = Instant::now();
    preload(&client, transfers, &load).await;
    while !directories.iter().any(|directory| has_snapshot(directory)) && !load.borrow().has_failed() {
        transfers += STEP;
        preload(&client, transfers, &load).await;
    }
    line(format!("{transfers} transfers, {:.0} per s", transfers as f64 / started_at.elapsed().as_secs_f64()))?;
    print_peak(&client, "peak with snapshots", accounts).await?;

    let node = NodeId(replicas);
    // A backlog from the load is no part of the restart.
    cluster.wait_caught_up(node).await?;
    cluster.kill(node)?;
    let killed = Instant::now();
    cluster.start_node(node)?;
    cluster.wait_caught_up(node).await?;
    line(format!("restart after a kill: {:.2} s", killed.elapsed().as_secs_f64()))?;
    verdict(&cluster.connect().await?, &cluster, &load).await
}
