//! Reports a measurement as text, as JSON and as an exit status.

use std::collections::BTreeMap;
use std::fmt::Write;

use drachma::cli::exit::Exit;
use drachma::cli::output::{self, Cell};
use drachma_admin::audit::{AuditReport, AuditVerdict};
use drachma_admin::count;
use drachma_bench::driver::OperationKind;
use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::cost::Cost;
use crate::options::Options;
use crate::stats::Stats;

/// Number of points of the latency curve: the share of slower requests halves from each to the next.
const HALVINGS: i32 = 20;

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

/// The result of a measurement. Fields that the summary of `drachma run` also has use the same names.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct RunResult {
    pub(crate) name: String,
    pub(crate) version: String,
    /// `release` or `debug`; empty in older files.
    #[serde(default)]
    pub(crate) build: String,
    pub(crate) seed: u64,
    /// The options, as text for the reader.
    pub(crate) configuration: Value,
    pub(crate) batch: u64,
    pub(crate) connections: u64,
    pub(crate) host: Host,
    pub(crate) stored_before: StoredCounts,
    pub(crate) outcomes: Outcomes,
    pub(crate) retried: u64,
    pub(crate) wall_s: f64,
    pub(crate) offered_per_s: f64,
    pub(crate) committed_per_s: f64,
    pub(crate) read_per_s: f64,
    /// By kind of operation.
    pub(crate) latency_us: BTreeMap<String, Latencies>,
    pub(crate) longest_gap_ms: f64,
    /// The resources used per operation; `None` if the measurement was interrupted.
    pub(crate) per_operation: Option<Cost>,
    pub(crate) over_time: Vec<ResultPoint>,
    pub(crate) silent_clients: usize,
    pub(crate) interrupted: bool,
    pub(crate) workload_holds: bool,
    /// What is wrong with the workload's data at the end.
    pub(crate) workload: Option<String>,
    pub(crate) audit: AuditReport,
}

/// The machine of the load generator.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Host {
    pub(crate) cores: usize,
    pub(crate) processor: Option<String>,
    pub(crate) memory: Option<String>,
    pub(crate) system: String,
}

/// What the cluster had stored before the measurement.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub(crate) struct StoredCounts {
    pub(crate) ids: u64,
    pub(crate) accounts: u64,
    pub(crate) keys: u64,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Outcomes {
    pub(crate) committed: u64,
    pub(crate) rejected: u64,
    pub(crate) id_conflict: u64,
    pub(crate) ok: u64,
    pub(crate) unknown: u64,
}

/// The distribution of latencies, in microseconds.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Latencies {
    pub(crate) count: u64,
    pub(crate) p1: u64,
    pub(crate) p50: u64,
    pub(crate) p90: u64,
    pub(crate) p99: u64,
    pub(crate) p999: u64,
    pub(crate) max: u64,
    /// Half of the requests took longer than the first value, a quarter longer than the second, and so on.
    pub(crate) halvings: Vec<u64>,
    /// By the number of groups involved, if that differs.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) by_groups: BTreeMap<String, Latencies>,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub(crate) struct ResultPoint {
    /// The end of the interval, relative to the start of the measurement.
    pub(crate) at_s: f64,
    pub(crate) per_s: f64,
    pub(crate) unknown_per_s: f64,
    /// Latencies in microseconds.
    pub(crate) p50: u64,
    pub(crate) p99: u64,
    pub(crate) max: u64,
}

pub(crate) struct RunMeasurement {
    /// Its name, to distinguish it from others of a sweep.
    pub(crate) name: String,
    pub(crate) options: Options,
    pub(crate) seed: u64,
    pub(crate) stored: StoredCounts,
    pub(crate) stats: Stats,
    /// The resources used per operation; nothing if it was interrupted.
    pub(crate) cost: Option<Cost>,
    pub(crate) audit: AuditReport,
    /// Whether the invariant of the workload holds at the end.
    pub(crate) workload: Result<(), String>,
    /// Clients without a response at the end.
    pub(crate) silent: usize,
    pub(crate) interrupted: bool,
}

impl RunMeasurement {
    pub(crate) fn exit(&self) -> Exit {
        if self.audit.verdict == AuditVerdict::Violated || self.workload.is_err() {
            Exit::Failed
        } else if self.interrupted {
            Exit::Interrupted
        } else if self.audit.verdict == AuditVerdict::Incomplete || self.stats.counts.unknown > 0 || self.silent > 0 {
            Exit::Unavailable
        } else {
            Exit::Done
        }
    }

    pub(crate) fn result(&self) -> RunResult {
        let counts = &self.stats.counts;
        let wall = self.stats.wall().as_secs_f64();
        let per_second = |count: u64| rounded(if wall > 0.0 { count as f64 / wall } else { 0.0 }, 10.0);
        let points = self.stats.points.iter().map(|point| {
            let per_second = |count: u64| rounded(count as f64 / point.length.as_secs_f64(), 10.0);
            ResultPoint {
                at_s: rounded(point.at.as_secs_f64(), 1e3),
                per_s: per_second(point.counts.committed + point.counts.read),
                unknown_per_s: per_second(point.counts.unknown),
                p50: point.p50,
                p99: point.p99,
                max: point.max,
            }
        });
        RunResult {
            name: self.name.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            build: drachma::cli::version::BUILD.to_owned(),
            seed: self.seed,
            configuration: serde_json::to_value(&self.options).unwrap_or_default(),
            batch: self.options.batch(),
            connections: self.options.connections(),
            host: Host::this(),
            stored_before: self.stored,
            outcomes: Outcomes {
                committed: counts.committed,
                rejected: counts.rejected,
                id_conflict: counts.conflicts,
                ok: counts.read,
                unknown: counts.unknown,
            },
            retried: counts.retries,
            wall_s: rounded(wall, 1e6),
            offered_per_s: self.options.rate.map_or_else(|| per_second(counts.all()), |rate| rate as f64),
            committed_per_s: per_second(counts.committed),
            read_per_s: per_second(counts.read),
            latency_us: self.kinds().into_iter().map(|kind| (kind.as_str().to_owned(), self.latencies(kind))).collect(),
            longest_gap_ms: rounded(self.stats.longest_gap.as_secs_f64() * 1e3, 1e3),
            per_operation: self.cost.clone(),
            over_time: points.collect(),
            silent_clients: self.silent,
            interrupted: self.interrupted,
            workload_holds: self.workload.is_ok(),
            workload: self.workload.clone().err(),
            audit: self.audit.clone(),
        }
    }

    fn latencies(&self, kind: OperationKind) -> Latencies {
        let by_groups = self.stats.latencies.iter().filter(|((of, _), _)| *of == kind);
        let mut by_groups: BTreeMap<String, Latencies> =
            by_groups.map(|((_, groups), latencies)| (groups.to_string(), latencies.into())).collect();
        if by_groups.len() == 1 {
            by_groups.clear();
        }
        Latencies { by_groups, ..Latencies::from(&self.stats.of_kind(kind)) }
    }

    fn kinds(&self) -> Vec<OperationKind> {
        let mut kinds: Vec<OperationKind> = self.stats.latencies.keys().map(|(kind, _)| *kind).collect();
        kinds.dedup();
        kinds
    }

    pub(crate) fn text(&self) -> String {
        let result = self.result();
        let options = &self.options;
        let counts = &self.stats.counts;
        let mut text = format!(
            "{}: {} accounts, {} stored before, {} on {} with {} in flight, batches of {}, seed {}\n",
            self.name,
            options.accounts,
            count(self.stored.ids, "id"),
            count(options.clients, "client"),
            count(options.connections(), "connection"),
            options.in_flight,
            options.batch(),
            self.seed
        );
        // Writing to a string cannot fail.
        let _ = writeln!(
            text,
            "{:.1} committed/s, {:.1} reads/s in {:.1} s ({} committed, {} rejected, {}, {} read, {} unknown, {} sent again)",
            result.committed_per_s,
            result.read_per_s,
            self.stats.wall().as_secs_f64(),
            counts.committed,
            counts.rejected,
            count(counts.conflicts, "id conflict"),
            counts.read,
            counts.unknown,
            counts.retries
        );
        let headers = ["request", "count", "p1_us", "p50_us", "p90_us", "p99_us", "p99.9_us", "max_us"];
        let row = |name: String, of: &Latencies| {
            let numbers = [of.count, of.p1, of.p50, of.p90, of.p99, of.p999, of.max].into_iter().map(Cell::number);
            [Cell::text(name)].into_iter().chain(numbers).collect::<Vec<_>>()
        };
        let mut rows = Vec::new();
        for kind in self.kinds() {
            let latencies = &result.latency_us[kind.as_str()];
            rows.push(row(kind.as_str().to_owned(), latencies));
            rows.extend(
                latencies.by_groups.iter().map(|(groups, of)| row(format!("  {}", count(groups, "group")), of)),
            );
        }
        let _ = writeln!(text, "{}", output::table(&headers, &rows).trim_end());
        if let Some(cost) = &self.cost {
            let _ = writeln!(
                text,
                "an operation: {:.1} us of CPU ({:.1} user, {:.1} system), {:.3} context switches, {} system calls, {:.4} syncs; {} a sync",
                cost.cpu_us,
                cost.user_us,
                cost.system_us,
                cost.context_switches,
                cost.system_calls.map_or("uncounted".to_owned(), |calls| format!("{calls:.3}")),
                cost.syncs,
                count(cost.slots_per_sync, "slot")
            );
        }
        let gap = self.stats.longest_gap.as_secs_f64() * 1e3;
        let _ = write!(text, "longest gap {gap:.1} ms; audit: {}", self.verdict());
        text
    }

    fn verdict(&self) -> String {
        let AuditReport { verdict, acknowledged, replicas, findings, .. } = &self.audit;
        let mut text = match verdict {
            AuditVerdict::Clean => {
                format!(
                    "clean, {} checked on {}",
                    count(acknowledged, "acknowledged transfer"),
                    count(replicas, "replica")
                )
            }
            AuditVerdict::Incomplete => "incomplete".to_owned(),
            AuditVerdict::Violated => "VIOLATED".to_owned(),
        };
        if let Err(violation) = &self.workload {
            let _ = write!(text, "\nthe workload's invariants are violated: {violation}");
        }
        if self.silent > 0 {
            let _ = write!(text, "\n{} had no response at the end", count(self.silent, "client"));
        }
        for finding in findings {
            let _ = write!(text, "\n{finding}");
        }
        text
    }
}

/// Rounds to a multiple of `1 / parts`.
fn rounded(value: f64, parts: f64) -> f64 {
    (value * parts).round() / parts
}

impl From<&Histogram<u64>> for Latencies {
    fn from(latencies: &Histogram<u64>) -> Latencies {
        let quantile = |quantile| latencies.value_at_quantile(quantile);
        let halvings = (1..=HALVINGS).take_while(|halving| latencies.len() >> (halving - 1) > 0);
        Latencies {
            count: latencies.len(),
            p1: quantile(0.01),
            p50: quantile(0.5),
            p90: quantile(0.9),
            p99: quantile(0.99),
            p999: quantile(0.999),
            max: latencies.max(),
            halvings: halvings.map(|halving| quantile(1.0 - 0.5f64.powi(halving))).collect(),
            by_groups: BTreeMap::new(),
        }
    }
}

impl Host {
    fn this() -> Host {
        let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
        let value = |text: &str, name: &str| {
            let found = text.lines().find(|line| line.starts_with(name)).and_then(|line| line.split_once(':'));
            found.map(|(_, value)| value.trim().to_owned())
        };
        let system = rustix::system::uname();
        Host {
            cores: std::thread::available_parallelism().map_or(0, usize::from),
            processor: value(&read("/proc/cpuinfo"), "model name"),
            memory: value(&read("/proc/meminfo"), "MemTotal"),
            system: format!("{} {}", system.sysname().to_string_lossy(), system.release().to_string_lossy()),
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
        let run = RunResult { latency_us, ..RunResult::default() };
        for runs in [vec![run.clone()], vec![run.clone(), run]] {
            let text = serde_json::to_string(&ResultFile::new(&runs)).expect("it can be written");
            let again = serde_json::from_str::<ResultFile>(&text).expect("it can be read").into_runs();
            assert_eq!(serde_json::to_string(&ResultFile::new(&again)).expect("again"), text);
        }
    }
}
