//! A measurement in words, for the terminal and for the report.

use std::time::Duration;

use drachma::cli::output::{self, Cell, grouped, latency, list, significant};
use drachma_admin::audit::{AuditReport, AuditVerdict};
use drachma_admin::count;
use drachma_bench::driver::OutcomeCounts;

use crate::conditions::{Host, ObservedCluster};
use crate::cost::Cost;
use crate::options::{Options, Workload};
use crate::result::{Figures, Latencies, Load, RunResult};
use crate::stats::{Point, Stats};

/// From this share of a core on, the load generator limits the rate and adds to the latency, because it has one thread.
pub(crate) const BUSY_GENERATOR: f64 = 0.75;
/// A pause of the load generator from this length on would show in the latencies.
const LONG_PAUSE: Duration = Duration::from_millis(500);
/// If a rate keeps the clients busy for this share of their time, many requests have to wait for a free one.
const BUSY_CLIENTS: f64 = 0.5;

/// How the load generator itself has fared during a measurement.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct GeneratorLoad {
    /// Its share of a core, from 0 to 1.
    pub(crate) busy: f64,
    /// The longest time for which it did not get to run its timers.
    pub(crate) longest_pause: Duration,
}

/// What is wrong with measuring this cluster from this machine.
pub(crate) fn setup_warnings(cluster: &ObservedCluster, host: &Host) -> Vec<String> {
    let mut warnings = Vec::new();
    let unoptimised = match (cluster.is_debug_build, host.is_debug_build) {
        (true, true) => Some("The nodes and the load generator are unoptimised builds"),
        (true, false) => Some("The nodes are unoptimised builds"),
        (false, true) => Some("The load generator is an unoptimised build"),
        (false, false) => None,
    };
    if let Some(unoptimised) = unoptimised {
        warnings.push(format!(
            "{unoptimised}. A release build is several times faster: `cargo build --release --workspace`."
        ));
    }
    if cluster.is_in_memory {
        warnings.push("The data was in memory, where a sync costs nothing. Put it on a disk with `--data`.".to_owned());
    }
    if !cluster.unreachable_nodes.is_empty() {
        warnings.push(format!("{} did not respond before the measurement.", list(&cluster.unreachable_nodes)));
    }
    warnings
}

/// Why the figures of a load may say less about the cluster than they seem to.
pub(crate) fn load_warnings(options: &Options, stats: &Stats, generator: GeneratorLoad) -> Vec<String> {
    let mut warnings = Vec::new();
    if generator.busy >= BUSY_GENERATOR {
        warnings.push(format!(
            "The load generator was the limit: its thread was busy for {:.0} % of the time, so the cluster may be \
             faster. Run several generators.",
            100.0 * generator.busy.min(1.0)
        ));
    }
    if generator.longest_pause >= LONG_PAUSE {
        let pause = latency(generator.longest_pause.as_micros() as u64);
        warnings.push(format!("The load generator itself stalled for {pause}, and the latencies include that time."));
    }
    if let Some(rate) = options.rate.filter(|_| !stats.service_times.is_empty()) {
        let clients = options.clients() * options.in_flight();
        let median = stats.service_times.value_at_quantile(0.5);
        let capacity = clients as f64 * options.operations_per_request() / (median as f64 / 1e6);
        if rate as f64 >= BUSY_CLIENTS * capacity {
            warnings.push(format!(
                "Requests waited for a free client: at {} a request, {} can send at most {} operations a second. \
                 Unless the cluster is overloaded, the load generator was the limit, so raise `--clients`.",
                latency(median),
                count(grouped(clients), "client"),
                significant(capacity)
            ));
        }
    }
    let counts = &stats.counts;
    if counts.replayed > 0 {
        warnings.push(format!(
            "{} moved nothing, because the cluster already had their ids. They are retries, perhaps of an earlier run: \
             use another `--seed`, or none.",
            count(grouped(counts.replayed), "operation")
        ));
    }
    if counts.done() == 0 && !stats.wall().is_zero() {
        warnings.push("Nothing was committed or read.".to_owned());
    }
    // The other workloads provoke rejections.
    if matches!(options.workload, Workload::Payments | Workload::Transfer) && counts.rejected > counts.done() {
        warnings.push("Most operations were rejected, so the latencies are mostly those of rejections.".to_owned());
    }
    warnings
}

/// Such as `64 clients over HTTP to 3 servers, 10,000 accounts, one per request, as fast as possible`.
pub(crate) fn describe_load(load: &Load) -> String {
    let mut clients = count(grouped(load.clients), "client");
    if let Some(connections) = load.connections.filter(|connections| *connections < load.clients) {
        clients += &format!(" on {}", count(grouped(connections), "connection"));
    }
    if load.in_flight > 1 {
        clients += &format!(" with {} requests in flight each", load.in_flight);
    }
    if !load.urls.is_empty() {
        let protocol = if load.urls.iter().all(|url| url.starts_with("https")) { "HTTPS" } else { "HTTP" };
        clients += &format!(" over {protocol} to {}", count(load.urls.len(), "server"));
    }
    let mut parts = vec![clients];
    if let Some(accounts) = load.accounts {
        parts.push(count(grouped(accounts), "account"));
        parts.push(if load.batch == 1 {
            "one per request".to_owned()
        } else {
            format!("batches of {}", grouped(load.batch))
        });
    }
    parts
        .push(load.rate.map_or_else(|| "as fast as possible".to_owned(), |rate| format!("{} a second", grouped(rate))));
    list(parts)
}

/// Such as `clean, 8,011 acknowledged writes checked on 9 replicas`.
pub(crate) fn describe_audit(audit: &AuditReport) -> String {
    let replicas = count(audit.replicas, "replica");
    match audit.verdict {
        AuditVerdict::Clean if audit.acknowledged == 0 => format!("clean, {replicas} checked"),
        AuditVerdict::Clean => {
            format!("clean, {} checked on {replicas}", count(grouped(audit.acknowledged), "acknowledged write"))
        }
        AuditVerdict::Incomplete => "incomplete".to_owned(),
        AuditVerdict::Violated => "VIOLATED".to_owned(),
    }
}

/// Everything about a measurement, for the terminal.
pub(crate) fn text(run: &RunResult) -> String {
    let figures = &run.figures;
    let mut lines = vec![
        format!("{}: {}, seed {}", run.name, describe_load(&run.load), run.seed),
        format!("on {}", run.cluster.describe()),
        String::new(),
    ];
    if figures.wall_s == 0.0 {
        lines.push("The run ended during the warm-up, so nothing was measured.".to_owned());
    } else {
        lines.push(throughput_line(figures));
        lines.push(outcomes_line(&figures.outcomes));
        lines.push(latency_table(figures));
        lines.push(format!("longest time without a response: {}", latency((figures.longest_gap_ms * 1e3) as u64)));
    }
    lines.extend(run.per_operation.iter().map(cost_line));
    lines.push(format!("audit: {}", describe_audit(&run.audit)));
    lines.extend(run.audit.findings.iter().cloned());
    lines.extend(run.warnings.iter().map(|warning| format!("warning: {warning}")));
    lines.join("\n")
}

fn throughput_line(figures: &Figures) -> String {
    let mut rates = vec![format!("{} committed/s", significant(figures.committed_per_s))];
    for (rate, unit) in [(figures.held_per_s, "holds/s"), (figures.read_per_s, "reads/s")] {
        if rate > 0.0 {
            rates.push(format!("{} {unit}", significant(rate)));
        }
    }
    format!("{} for {} s", list(rates), significant(figures.wall_s))
}

/// Such as `3,540 committed, 12 failed: 10 rejected (exceeds_credits), 2 unknown (timed out); 5 resent`.
fn outcomes_line(counts: &OutcomeCounts) -> String {
    let mut parts = vec![format!("{} committed", grouped(counts.committed))];
    for (number, name) in [(counts.held, "held"), (counts.read, "read"), (counts.replayed, "replayed")] {
        if number > 0 {
            parts.push(format!("{} {name}", grouped(number)));
        }
    }
    let mut line = format!("{}, {} failed", list(parts), grouped(counts.failed()));
    if counts.failed() > 0 {
        line += &format!(": {}", failures(counts));
    }
    if counts.retries > 0 {
        line += &format!("; {} resent", grouped(counts.retries));
    }
    line
}

/// Such as `10 rejected (exceeds_credits), 2 unknown (timed out)`.
pub(crate) fn failures(counts: &OutcomeCounts) -> String {
    let failures = counts.failures.iter();
    list(failures.map(|failure| format!("{} {} ({})", grouped(failure.count), failure.outcome.as_str(), failure.cause)))
}

fn latency_table(figures: &Figures) -> String {
    let row = |name: String, of: &Latencies| {
        let mut cells = vec![Cell::text(name), Cell::Number(grouped(of.count))];
        cells.extend([of.p50, of.p90, of.p99, of.p999, of.max].map(|micros| Cell::Number(latency(micros))));
        cells
    };
    let mut rows = Vec::new();
    for (kind, latencies) in &figures.latency_us {
        rows.push(row(kind.clone(), latencies));
        for (groups, latencies) in &latencies.by_groups {
            rows.push(row(format!("  {}", count(groups, "group")), latencies));
        }
    }
    output::table(&["latency", "requests", "p50", "p90", "p99", "p99.9", "max"], &rows).trim_end().to_owned()
}

fn cost_line(cost: &Cost) -> String {
    let generator = significant(cost.generator_cpu_us);
    let processor = match cost.nodes_cpu_us {
        Some(nodes) => format!("{} µs of processor time in the nodes and {generator} µs", significant(nodes)),
        None => format!("{generator} µs of processor time"),
    };
    let syncs = cost.syncs.map_or_else(String::new, |syncs| format!(", {} disk syncs", significant(syncs)));
    let log = cost.log_bytes.map_or_else(String::new, |bytes| format!(", {} bytes of logs", significant(bytes)));
    format!("per operation: {processor} in the load generator{syncs}{log}")
}

/// The state of a running load, after `silence` without a response.
pub(crate) fn progress_line(point: &Point, silence: Duration) -> String {
    let per_second = |count: u64| significant(count as f64 / point.length.as_secs_f64());
    let mut parts = vec![format!("{}/s", per_second(point.counts.done()))];
    parts.push(match point.latency {
        Some(recent) => format!("p50 {}, p99 {}", latency(recent.p50), latency(recent.p99)),
        None => format!("no response for {}", latency(silence.as_micros() as u64)),
    });
    if let Some(commonest) = point.counts.failures.iter().max_by_key(|failure| failure.count) {
        parts.push(format!("{}/s failed ({})", per_second(point.counts.failed()), commonest.cause));
    }
    list(parts)
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use drachma_bench::driver::{FailureKind, TIMED_OUT};

    use super::*;

    /// The warnings about a load whose requests have taken 10 ms.
    fn warnings(arguments: &str, generator: GeneratorLoad) -> String {
        let mut stats = Stats::new(Instant::now());
        stats.service_times.saturating_record(10_000);
        load_warnings(&Options::parse(arguments).expect("they are valid"), &stats, generator).join("\n")
    }

    #[test]
    fn a_load_generator_that_was_the_limit_is_named() {
        let idle = GeneratorLoad { busy: 0.3, longest_pause: Duration::from_millis(20) };
        assert_eq!(warnings("payments", idle), "");
        assert!(warnings("payments", GeneratorLoad { busy: 0.98, ..idle }).contains("was the limit: its thread"));
        let paused = GeneratorLoad { longest_pause: Duration::from_secs(2), ..idle };
        assert!(warnings("payments", paused).contains("itself stalled for 2.00 s"));
        assert_eq!(warnings("payments --rate 1000", idle), "");
        assert!(warnings("payments --rate 1000 --clients 2", idle).contains("2 clients can send at most 200"));
    }

    #[test]
    fn unoptimised_nodes_are_named_even_by_an_optimised_generator() {
        let mut cluster = ObservedCluster::default();
        assert!(setup_warnings(&cluster, &Host::default()).is_empty());
        cluster.is_debug_build = true;
        assert!(setup_warnings(&cluster, &Host::default())[0].starts_with("The nodes are unoptimised"));
    }

    #[test]
    fn failures_are_named_by_their_cause() {
        let mut counts = OutcomeCounts { committed: 3540, retries: 5, ..OutcomeCounts::default() };
        counts.fail(FailureKind::Rejected, "exceeds_credits", 10);
        counts.fail(FailureKind::Unknown, TIMED_OUT, 2);
        let expected = "3,540 committed, 12 failed: 10 rejected (exceeds_credits), 2 unknown (timed out); 5 resent";
        assert_eq!(outcomes_line(&counts), expected);
    }
}
