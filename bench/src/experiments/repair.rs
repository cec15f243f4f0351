//! `drachma-bench repair`: damages one page of a leader's history, and measures the request that needs it, and the repair.

use std::cell::RefCell;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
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

use super::transfers::{Load, preload, single, verdict};
use crate::cluster::Cluster;
use crate::cost;

const GROUP: GroupId = GroupId(1);
const ACCOUNTS: u64 = 10_000;
/// The time for the nodes to finish their flushes and snapshots.
const REST: Duration = Duration::from_secs(5);
const ANSWER: Duration = Duration::from_secs(60);

/// The options of `drachma-bench repair`.
#[derive(Args, Clone, Debug)]
#[command(after_help = "It counts all bytes of the loopback interface, so run it on a quiet machine.\n\
                        Exit status: 0 done; 1 no repair, or the audit found an error; 2 wrong options.")]
pub(crate) struct RepairOptions {
    /// Transfers in the history.
    #[arg(long, default_value_t = 3_000_000, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(200_000..))]
    preload: u64,
    /// Directory for the nodes' data [default: a temporary one]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
}

/// The bytes that have passed between the processes of this machine.
fn loopback_bytes() -> std::io::Result<u64> {
    let lines = fs::read_to_string("/proc/net/dev")?;
    Ok(lines.lines().map(|line| cost::line(line.trim_start(), "lo:")).sum())
}

/// Flips a bit in the first page of the postings. Returns the size of the whole history.
fn damage(directory: &Path) -> Result<u64, Failure> {
    let (mut bytes, mut is_done) = (0, false);
    for entry in fs::read_dir(directory.join("history"))? {
        let file = File::options().read(true).write(true).open(entry?.path())?;
        let (size, mut end, mut byte) = (file.metadata()?.len(), [0; 2], [0]);
        bytes += size;
        // The index of that file ends with `false` for pages that are not packed, and 0 for the position of its first row.
        if file.read_exact_at(&mut end, size.saturating_sub(10)).is_ok() && end == [0xc2, 0] {
            file.read_exact_at(&mut byte, 20)?;
            file.write_all_at(&[byte[0] ^ 1], 20)?;
            is_done = true;
        }
    }
    if is_done { Ok(bytes) } else { Err(Failure::failed("the first postings are in no file; raise --preload")) }
}

async fn await_repair(client: &Client, node: NodeId) -> Result<(), Failure> {
    let end = Instant::now() + ANSWER;
    while Instant::now() < end {
        let status = client.operator(node, GROUP, OperatorCall::ReplicaStatus(NoArguments {}), ANSWER).await;
        if matches!(status, Ok(OperatorAnswer::ReplicaStatus(it)) if it.damage.repaired > 0 && it.damage.open == 0) {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Err(Failure::failed(format!("{node} has not repaired the page")))
}

/// `drachma-bench repair`.
pub(crate) async fn measure(options: &RepairOptions) -> Outcome {
    let mut cluster = Cluster::start(1, 3, ACCOUNTS, options.data.clone(), TlsMode::Off).await?;
    let client = cluster.connect().await?;
    // Each begins with the same transfer.
    let [load, again] = [(); 2].map(|()| Rc::new(RefCell::new(Load::new([1..=ACCOUNTS]))));
    single(&client, 0, &load).await;
    preload(&client, options.preload, &load).await;
    tokio::time::sleep(REST).await;
    let (leader, _) = client.leader(GROUP, ANSWER).await.ok_or_else(|| Failure::failed("g1 has no leader"))?;
    let history = damage(&cluster.directory(leader)?)?;

    let (before, begun) = (loopback_bytes()?, Instant::now());
    single(&client, 0, &again).await;
    let paused = begun.elapsed();
    await_repair(&client, leader).await?;
    let (copied, repaired) = (loopback_bytes()? - before, begun.elapsed());
    if again.borrow().has_failed() {
        return Err(Failure::failed("the retry has not got its first outcome"));
    }
    line(format!("history of {leader}, the leader:       {:>8.1} MB", history as f64 / 1e6))?;
    line(format!("sent until the page is repaired: {:>8.2} MB", copied as f64 / 1e6))?;
    line(format!("a retry that needs the page:     {:>8.3} s", paused.as_secs_f64()))?;
    line(format!("until the repair has ended:      {:>8.3} s", repaired.as_secs_f64()))?;
    verdict(&client, &cluster, &load).await
}
