//! Sends transfers while a cluster changes, and records throughput and latency.
//!
//! A *set* is a class of clients with its own range of accounts. A *period* is a phase of the experiment. Results are
//! kept for each set in each period.

use std::cell::RefCell;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::{Duration, Instant};

use drachma::cli::exit::{Exit, Outcome};
use drachma::cli::output::{line, remark, significant};
use drachma_admin::audit::{self, AuditVerdict, SETTLE_TIMEOUT};
use drachma_client::{Client, Status};
use drachma_protocol::ids::{AccountId, TransferId};
use drachma_protocol::model::Transfer;
use drachma_protocol::rng::Rng;
use hdrhistogram::Histogram;

use super::payer::{Payer, pair};
use crate::cluster::Cluster;
use crate::stats::histogram;

/// The titles of the columns of [`Load::row`].
pub(crate) const HEADER: &str = "     per s    p50 ms    p99 ms    max ms";

/// Makes transfers with unique ids.
struct Transfers {
    accounts: RangeInclusive<u64>,
    rng: Rng,
    last: u128,
}

impl Transfers {
    fn next(&mut self) -> Transfer {
        let first = *self.accounts.start();
        let indexes = pair(&mut self.rng, self.accounts.end() - first + 1);
        let [debit, credit] = indexes.map(|index| AccountId(u128::from(first + index)));
        self.last += 1;
        Transfer { id: TransferId(self.last), debit, credit, amount: 1, ledger: 1, code: 1, ..Transfer::default() }
    }
}

pub(crate) struct Load {
    transfers: Vec<Transfers>,
    /// The latencies in microseconds, by period and set. A request counts in the period in which it began.
    latencies: Vec<Vec<Histogram<u64>>>,
    failed: u64,
    /// A sample of the acknowledged transfers, for the audit.
    acknowledged: Vec<Transfer>,
    should_stop: bool,
}

pub(crate) type SharedLoad = Rc<RefCell<Load>>;

impl Load {
    /// A load with a set of clients for each range of accounts.
    pub(crate) fn new(ranges: impl IntoIterator<Item = RangeInclusive<u64>>) -> Load {
        let transfers =
            ranges.into_iter().map(|accounts| Transfers { rng: Rng::new(*accounts.start()), accounts, last: 0 });
        Load {
            transfers: transfers.collect(),
            latencies: Vec::new(),
            failed: 0,
            acknowledged: Vec::new(),
            should_stop: false,
        }
    }

    /// Makes the clients stop after their current requests.
    pub(crate) fn end(&mut self) {
        self.should_stop = true;
    }

    /// The longest latency of all periods and sets.
    pub(crate) fn longest(&self) -> Duration {
        Duration::from_micros(self.latencies.iter().flatten().map(Histogram::max).max().unwrap_or(0))
    }

    /// The rate and latencies of a set in a period, in the columns of [`HEADER`].
    pub(crate) fn row(&self, period: usize, set: usize, length: Duration) -> String {
        let latencies = &self.latencies[period][set];
        row(latencies.len() as f64 / length.as_secs_f64(), latencies)
    }

    /// Begins the next period; the first one has the number 0.
    pub(crate) fn begin_period(&mut self) -> Instant {
        self.latencies.push(self.transfers.iter().map(|_| histogram()).collect());
        Instant::now()
    }

    fn record(&mut self, transfer: Transfer, status: Status) {
        if status != Status::Committed {
            self.failed += 1;
        } else if transfer.id.0.is_multiple_of(256) {
            self.acknowledged.push(transfer);
        }
    }
}

/// The rate and latencies of a period's requests, in the columns of [`HEADER`].
pub(crate) fn row(rate: f64, micros: &Histogram<u64>) -> String {
    let [p50, p99, max] = [0.5, 0.99, 1.0].map(|quantile| significant(micros.value_at_quantile(quantile) as f64 / 1e3));
    format!("{:>10}{p50:>10}{p99:>10}{max:>10}", significant(rate))
}

/// Sends single transfers of a set until the load is over.
pub(crate) async fn singles(client: Client, set: usize, load: SharedLoad) {
    while !load.borrow().should_stop {
        single(&client, set, &load).await;
    }
}

/// Sends one transfer of a set.
async fn single(client: &Client, set: usize, load: &SharedLoad) {
    let transfer = load.borrow_mut().transfers[set].next();
    let period = load.borrow().latencies.len().checked_sub(1);
    let started_at = Instant::now();
    let status = client.transfer(transfer, None).await.status;
    let mut load = load.borrow_mut();
    load.record(transfer, status);
    if let Some(period) = period {
        load.latencies[period][set].saturating_record(started_at.elapsed().as_micros() as u64);
    }
}

/// Sends the requests of a payer, which count for a set, until the load is over or one has failed.
pub(crate) async fn payments(mut payer: Payer, set: usize, load: SharedLoad) {
    while !load.borrow().should_stop {
        let period = load.borrow().latencies.len().checked_sub(1);
        let started_at = Instant::now();
        let sent = payer.send().await;
        let mut load = load.borrow_mut();
        if let Some(period) = period {
            load.latencies[period][set].saturating_record(started_at.elapsed().as_micros() as u64);
        }
        if let Err(failure) = sent {
            remark(failure);
            load.failed += 1;
            break;
        }
    }
    load.borrow_mut().acknowledged.append(&mut payer.acknowledged);
}

/// Audits the cluster after the load, and shows whether everything went well.
pub(crate) async fn verdict(operator: &Client, cluster: &Cluster, load: &SharedLoad) -> Outcome {
    let (failed, acknowledged) = {
        let mut load = load.borrow_mut();
        (load.failed, std::mem::take(&mut load.acknowledged))
    };
    line(format!("{} failed", drachma_admin::count(failed, "transfer")))?;
    let audit = audit::audit(operator, cluster.opening(), acknowledged.into_iter(), SETTLE_TIMEOUT).await;
    audit.findings.iter().try_for_each(line)?;
    let is_clean = audit.verdict == AuditVerdict::Clean;
    line(format!("audit: {}", if is_clean { "clean" } else { "not clean" }))?;
    Ok(if is_clean && failed == 0 { Exit::Done } else { Exit::Failed })
}
