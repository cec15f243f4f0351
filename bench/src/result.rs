//! The result of a measurement, as `--json` writes it.

use std::collections::BTreeMap;
use std::time::Duration;

use drachma::cli::exit::Exit;
use drachma_admin::audit::{AuditReport, AuditVerdict};
use drachma_bench::driver::OutcomeCounts;
use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use crate::conditions::{Host, ObservedCluster};
use crate::cost::Cost;
use crate::options::{Options, Workload};
use crate::stats::{Point, Stats};

/// The points of a latency curve. Those beyond the table's p99.9 need enough requests.
const PERCENTILES: [f64; 15] =
    [1.0, 25.0, 50.0, 75.0, 85.0, 90.0, 95.0, 97.5, 99.0, 99.5, 99.75, 99.9, 99.95, 99.975, 99.99];

/// The file that `--json` writes.
#[derive(Deserialize, Serialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub(crate) enum ResultFile {
    Bench(Box<RunResult>),
    Sweep { runs: Vec<ResultFile> },
}

impl ResultFile {
    pub(crate) fn new(runs: &[RunResult]) -> ResultFile {
        let file = |run: &RunResult| ResultFile::Bench(Box::new(run.clone()));
        match runs {
            [run] => file(run),
            runs => ResultFile::Sweep { runs: runs.iter().map(file).collect() },
        }
    }

    pub(crate) fn into_runs(self) -> Vec<RunResult> {
        match self {
            ResultFile::Bench(run) => vec![*run],
            ResultFile::Sweep { runs } => runs.into_iter().flat_map(ResultFile::into_runs).collect(),
        }
    }
}

/// The result of a measurement.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct RunResult {
    /// Tells it from the others of its report, such as `clients 10`.
    pub(crate) name: String,
    /// The command line that has made it.
    pub(crate) command: String,
    pub(crate) seed: u64,
    pub(crate) load: Load,
    pub(crate) cluster: ObservedCluster,
    pub(crate) host: Host,
    #[serde(flatten)]
    pub(crate) figures: Figures,
    /// The resources used per operation; `None` if the measurement was cut short, or nothing was done.
    pub(crate) per_operation: Option<Cost>,
    pub(crate) interrupted: bool,
    /// Why the figures may mislead, in sentences.
    pub(crate) warnings: Vec<String>,
    /// It includes the workload's own invariant.
    pub(crate) audit: AuditReport,
}

/// What the clients have sent.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Load {
    pub(crate) workload: String,
    pub(crate) clients: u64,
    /// Requests in flight per client.
    pub(crate) in_flight: u64,
    /// The connections of the binary protocol to each node; `None` for HTTP, where each client has its own.
    pub(crate) connections: Option<u64>,
    /// The HTTP servers.
    pub(crate) urls: Vec<String>,
    /// `None` if the workload has a fixed set of accounts, or none.
    pub(crate) accounts: Option<u64>,
    /// Operations per request that writes.
    pub(crate) batch: u64,
    /// Operations per second; `None` for as many as possible.
    pub(crate) rate: Option<u64>,
}

/// What the clients have seen. [`Stats`] explains which requests count.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Figures {
    pub(crate) wall_s: f64,
    pub(crate) outcomes: OutcomeCounts,
    pub(crate) committed_per_s: f64,
    pub(crate) held_per_s: f64,
    pub(crate) read_per_s: f64,
    /// By kind of request, whatever its outcome.
    pub(crate) latency_us: BTreeMap<String, Latencies>,
    pub(crate) overall_latency_us: Latencies,
    /// The longest time without a final response.
    pub(crate) longest_gap_ms: f64,
    /// It continues beyond the measurement if requests were still open then.
    pub(crate) over_time: Vec<ResultPoint>,
}

/// The distribution of latencies, in microseconds.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Latencies {
    /// The number of requests.
    pub(crate) count: u64,
    pub(crate) p50: u64,
    pub(crate) p90: u64,
    pub(crate) p99: u64,
    pub(crate) p999: u64,
    pub(crate) max: u64,
    pub(crate) percentiles: Vec<Percentile>,
    /// By the number of groups involved, if that differs.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) by_groups: BTreeMap<String, Latencies>,
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) struct Percentile {
    pub(crate) percent: f64,
    pub(crate) us: u64,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub(crate) struct ResultPoint {
    /// The end of the interval, relative to the start of the measurement.
    pub(crate) at_s: f64,
    /// Commits, holds and reads.
    pub(crate) per_s: f64,
    pub(crate) failed_per_s: f64,
    /// The latencies of the requests that have ended in the interval, in microseconds; `None` if none has.
    pub(crate) p50: Option<u64>,
    pub(crate) p99: Option<u64>,
    pub(crate) max: Option<u64>,
}

impl RunResult {
    pub(crate) fn exit(&self) -> Exit {
        let outcomes = &self.figures.outcomes;
        if self.audit.verdict == AuditVerdict::Violated || outcomes.refused > 0 {
            Exit::Failed
        } else if self.interrupted {
            Exit::Interrupted
        } else if self.audit.verdict == AuditVerdict::Incomplete || outcomes.unknown + outcomes.unsent > 0 {
            Exit::Unavailable
        } else if outcomes.done() == 0 {
            Exit::Failed
        } else {
            Exit::Done
        }
    }
}

/// The exit status of the worst of these runs.
pub(crate) fn worst_exit(runs: &[RunResult]) -> Exit {
    let severity = |exit: &Exit| match exit {
        Exit::Done => 0,
        Exit::Unavailable => 1,
        Exit::Interrupted => 2,
        _ => 3,
    };
    runs.iter().map(RunResult::exit).max_by_key(severity).unwrap_or(Exit::Done)
}

impl Load {
    pub(crate) fn new(options: &Options, urls: Vec<String>) -> Load {
        Load {
            workload: options.workload.name(),
            clients: options.clients(),
            in_flight: options.in_flight(),
            connections: (options.workload != Workload::Payments).then(|| options.connections()),
            urls,
            accounts: matches!(options.workload, Workload::Payments | Workload::Transfer).then(|| options.accounts()),
            batch: options.batch(),
            rate: options.rate,
        }
    }
}

impl Figures {
    pub(crate) fn of(stats: &Stats) -> Figures {
        let wall = stats.wall();
        let mut outcomes = stats.counts.clone();
        outcomes.failures.sort_by_key(|failure| (failure.outcome, std::cmp::Reverse(failure.count)));
        let mut latency_us = BTreeMap::new();
        for kind in stats.kinds() {
            let mut latencies = Latencies::from(&stats.latencies_of(|class| class.kind == kind));
            for (class, histogram) in stats.latencies.iter().filter(|(class, _)| class.kind == kind && class.groups > 0)
            {
                latencies.by_groups.insert(class.groups.to_string(), histogram.into());
            }
            if latencies.by_groups.len() == 1 {
                latencies.by_groups.clear();
            }
            latency_us.insert(kind.as_str().to_owned(), latencies);
        }
        Figures {
            wall_s: rounded(wall.as_secs_f64()),
            outcomes,
            committed_per_s: per_second(stats.counts_within.committed, wall),
            held_per_s: per_second(stats.counts_within.held, wall),
            read_per_s: per_second(stats.counts_within.read, wall),
            latency_us,
            overall_latency_us: Latencies::from(&stats.latencies_of(|_| true)),
            longest_gap_ms: rounded(stats.longest_gap.as_secs_f64() * 1e3),
            over_time: stats.points.iter().map(ResultPoint::from).collect(),
        }
    }
}

fn per_second(count: u64, length: Duration) -> f64 {
    if length.is_zero() { 0.0 } else { rounded(count as f64 / length.as_secs_f64()) }
}

/// Rounds to three decimals.
fn rounded(value: f64) -> f64 {
    (value * 1e3).round() / 1e3
}

impl From<&Point> for ResultPoint {
    fn from(point: &Point) -> ResultPoint {
        ResultPoint {
            at_s: rounded(point.at.as_secs_f64()),
            per_s: per_second(point.counts.done(), point.length),
            failed_per_s: per_second(point.counts.failed(), point.length),
            p50: point.latency.map(|latency| latency.p50),
            p99: point.latency.map(|latency| latency.p99),
            max: point.latency.map(|latency| latency.max),
        }
    }
}

impl From<&Histogram<u64>> for Latencies {
    fn from(latencies: &Histogram<u64>) -> Latencies {
        let at = |percent| latencies.value_at_percentile(percent);
        let is_known = |percent: &f64| *percent <= 99.9 || latencies.len() as f64 * (100.0 - percent) >= 99.9;
        Latencies {
            count: latencies.len(),
            p50: at(50.0),
            p90: at(90.0),
            p99: at(99.0),
            p999: at(99.9),
            max: latencies.max(),
            percentiles: PERCENTILES
                .into_iter()
                .filter(is_known)
                .map(|percent| Percentile { percent, us: at(percent) })
                .collect(),
            by_groups: BTreeMap::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_that_was_written_can_be_read_again() {
        let by_groups = ["1", "2"].map(|groups| (groups.to_owned(), Latencies { p50: 7, ..Latencies::default() }));
        let latencies = Latencies { by_groups: by_groups.into(), ..Latencies::default() };
        let latency_us = BTreeMap::from([("transfer".to_owned(), latencies)]);
        let run = RunResult { figures: Figures { latency_us, ..Figures::default() }, ..RunResult::default() };
        for runs in [vec![run.clone()], vec![run.clone(), run]] {
            let text = serde_json::to_string(&ResultFile::new(&runs)).expect("it can be written");
            let again = serde_json::from_str::<ResultFile>(&text).expect("it can be read").into_runs();
            assert_eq!(serde_json::to_string(&ResultFile::new(&again)).expect("again"), text);
        }
    }

    #[test]
    fn a_curve_ends_where_less_than_one_request_is_left() {
        let mut histogram = crate::stats::histogram();
        histogram.saturating_record_n(500, 2000);
        let last = Latencies::from(&histogram).percentiles.pop().expect("it has points");
        assert_eq!((last.percent, last.us), (99.95, 500));
    }
}
