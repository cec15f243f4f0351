//! `drachma-bench reclaim`: moves half of g1's shards to g2 and back, and measures the disk space of a node of g1.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use clap::Args;
use drachma::exit::{Failure, Outcome};
use drachma::output::line;
use drachma_client::Client;
use drachma_config::TlsMode;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall};

use super::transfers::{Load, preload, verdict};
use crate::cluster::{Cluster, configuration};

const NODE: NodeId = NodeId(1);
/// The shards of g1, and the accounts in each shard.
const SHARDS: u64 = 32;
const ACCOUNTS: u64 = 1_000;
/// The space is measured once it has stayed the same for this long.
const STILL: Duration = Duration::from_secs(3);
const ANSWER: Duration = Duration::from_secs(20);

/// The options of `drachma-bench reclaim`.
#[derive(Args, Clone, Debug)]
#[command(
    after_help = "Exit status: 0 done; 1 a transfer or a move failed, or the audit found an error; 2 wrong options."
)]
pub(crate) struct ReclaimOptions {
    /// Transfers between random accounts, before the first move.
    #[arg(long, default_value_t = 10_000_000, value_name = "COUNT")]
    preload: u64,
    /// Spread the transfers over both groups, instead of keeping them within g1.
    #[arg(long)]
    across: bool,
    /// How often the shards leave and return.
    #[arg(long, default_value_t = 2, value_name = "COUNT")]
    trips: u32,
    /// Replicas in each of the two groups.
    #[arg(long, default_value_t = 3, value_name = "COUNT")]
    replicas: u64,
    /// Directory for the nodes' data [default: a temporary one]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
}

/// Adds the files under a path by inode, so that hard links count once. Files that vanish meanwhile are left out.
fn add_files(path: &Path, sizes: &mut BTreeMap<u64, u64>) {
    for entry in std::fs::read_dir(path).into_iter().flatten().flatten() {
        match entry.metadata() {
            Ok(found) if found.is_dir() => add_files(&entry.path(), sizes),
            Ok(found) => drop(sizes.insert(found.ino(), found.blocks() * 512)),
            Err(_) => {}
        }
    }
}

/// The bytes in some folders of a data directory.
fn bytes(directory: &Path, folders: &[&str]) -> u64 {
    let mut sizes = BTreeMap::new();
    folders.iter().for_each(|folder| add_files(&directory.join(folder), &mut sizes));
    sizes.values().sum()
}

/// Waits until the node has cleaned up. Returns the bytes of history and snapshots, those of the log, and the time until the last
/// change.
async fn space(client: &Client, directory: &Path) -> Result<(u64, u64, Duration), Failure> {
    let (begun, mut changed, mut last) = (Instant::now(), Instant::now(), (0, 0));
    while changed.elapsed() < STILL {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let status = client.operator(NODE, GroupId(1), OperatorCall::ReplicaStatus(NoArguments {}), ANSWER).await;
        let OperatorAnswer::ReplicaStatus(status) = status.map_err(Failure::failed)? else { continue };
        let now = (bytes(directory, &["history", "snapshots", "twins"]), bytes(directory, &["log"]));
        if std::mem::replace(&mut last, now) != now || status.history.is_cleaning {
            changed = Instant::now();
        }
    }
    Ok((last.0, last.1, changed - begun))
}

/// `drachma-bench reclaim`.
pub(crate) async fn measure(options: &ReclaimOptions) -> Outcome {
    let range = |shard: u64| {
        let (first, last) = (shard * ACCOUNTS + 1, (shard + 1) * ACCOUNTS);
        format!("{{ first = {first}, last = {last}, group = \"g{}\" }}", shard / SHARDS + 1)
    };
    let ranges: Vec<String> = (0..2 * SHARDS).map(range).collect();
    let text = configuration(2, options.replicas, 2 * SHARDS * ACCOUNTS, &format!("ranges = [{}]", ranges.join(", ")));
    let mut cluster = Cluster::of(&text, options.data.clone(), TlsMode::Off).await?;
    let (operator, directory) = (cluster.connect().await?, cluster.directory(NODE)?);
    let load = Rc::new(RefCell::new(Load::new([1..=SHARDS * ACCOUNTS * if options.across { 2 } else { 1 }])));
    preload(&operator, options.preload, &load).await;
    let before = space(&operator, &directory).await?;
    // Until the first snapshot, the newest rows are only in the log.
    let first = before.0 + before.1;
    line(format!(
        "{:<22}{:>10}{:>10}{:>8}{:>10}{:>12}",
        "on n1", "state MB", "log MB", "times", "move s", "clean-up s"
    ))?;
    let row = |name: &str, (state, log, cleaned): (u64, u64, Duration), moved: Duration| {
        let ([state, log, first], [moved, cleaned]) =
            ([state, log, first].map(|it| it as f64 / 1e6), [moved, cleaned].map(|it| it.as_secs_f64()));
        line(format!("{name:<22}{state:>10.0}{log:>10.0}{:>8.2}{moved:>10.1}{cleaned:>12.1}", (state + log) / first))
    };
    row("before", (before.0, before.1, Duration::ZERO), Duration::ZERO)?;
    for _ in 0..options.trips {
        for (target, name) in [("g2", "half has left"), ("g1", "half has returned")] {
            let begun = Instant::now();
            cluster.command(&format!("shard move s0-s{} {target} --rate 64MiB", SHARDS / 2 - 1)).await?;
            let moved = begun.elapsed();
            row(name, space(&operator, &directory).await?, moved)?;
        }
    }
    verdict(&operator, &cluster, &load).await
}
