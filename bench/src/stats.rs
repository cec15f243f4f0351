//! Client statistics: counts and latencies, in total and over time.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use drachma_bench::driver::{CompletedOperation, OperationKind, OutcomeCounts};
use drachma_protocol::model::{Outcome, Transfer};
use hdrhistogram::Histogram;

/// The maximum latency recorded: one hour, in microseconds.
const LATENCY_LIMIT: u64 = 3_600_000_000;
/// Maximum number of acknowledged transfers kept for the audit.
const SAMPLE_SIZE: usize = 100_000;

/// The results of a short period.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Point {
    /// The end of the interval, relative to the start of the measurement.
    pub(crate) at: Duration,
    pub(crate) length: Duration,
    pub(crate) counts: OutcomeCounts,
    /// In microseconds.
    pub(crate) p50: u64,
    pub(crate) p99: u64,
    pub(crate) max: u64,
}

/// The results of all clients between [`Stats::begin`] and [`Stats::end`].
pub(crate) struct Stats {
    began: Option<Instant>,
    ended: Option<Instant>,
    /// Request latencies, by kind and number of groups involved.
    pub(crate) latencies: BTreeMap<(OperationKind, usize), Histogram<u64>>,
    pub(crate) counts: OutcomeCounts,
    pub(crate) points: Vec<Point>,
    /// The longest time without a commit or read.
    pub(crate) longest_gap: Duration,
    last_answer: Instant,
    recent: SinceLastPoint,
    /// Responses that cannot be correct.
    pub(crate) violations: Vec<String>,
    acknowledged: Sample,
    /// All transfers, if the final check of the workload needs them.
    pub(crate) transfers: Option<Vec<(Transfer, Option<Outcome>)>>,
}

/// An even sample of many items: first every one, then every second, every fourth, and so on.
#[derive(Default)]
struct Sample {
    kept: Vec<Transfer>,
    seen: u64,
    step: u64,
}

impl Sample {
    fn add(&mut self, transfer: &Transfer) {
        if self.kept.len() == SAMPLE_SIZE {
            let mut number = 0;
            self.kept.retain(|_| {
                number += 1;
                number % 2 == 1
            });
            self.step *= 2;
        }
        self.step = self.step.max(1);
        if self.seen.is_multiple_of(self.step) {
            self.kept.push(*transfer);
        }
        self.seen += 1;
    }
}

/// The operations that the next [`Point`] describes.
struct SinceLastPoint {
    since: Instant,
    counts: OutcomeCounts,
    latencies: Histogram<u64>,
}

impl SinceLastPoint {
    fn new(since: Instant) -> SinceLastPoint {
        SinceLastPoint { since, counts: OutcomeCounts::default(), latencies: histogram() }
    }
}

impl Stats {
    /// Empty; records nothing yet.
    pub(crate) fn new(keeps_transfers: bool) -> Stats {
        let now = Instant::now();
        Stats {
            began: None,
            ended: None,
            latencies: BTreeMap::new(),
            counts: OutcomeCounts::default(),
            points: Vec::new(),
            longest_gap: Duration::ZERO,
            last_answer: now,
            recent: SinceLastPoint::new(now),
            violations: Vec::new(),
            acknowledged: Sample::default(),
            transfers: keeps_transfers.then(Vec::new),
        }
    }

    pub(crate) fn begin(&mut self) {
        let now = Instant::now();
        self.began = Some(now);
        self.last_answer = now;
        self.recent = SinceLastPoint::new(now);
    }

    pub(crate) fn end(&mut self) {
        self.point();
        let now = Instant::now();
        self.longest_gap = self.longest_gap.max(now - self.last_answer);
        self.ended = Some(now);
    }

    pub(crate) fn wall(&self) -> Duration {
        self.began.map_or(Duration::ZERO, |began| self.ended.unwrap_or_else(Instant::now) - began)
    }

    /// Adds a request that has ended; `took` is the time that the client waited.
    pub(crate) fn add(&mut self, done: CompletedOperation, took: Duration) {
        // Errors and final results matter even outside the measurement.
        self.violations.extend(done.violation);
        if let Some(observed) = &done.observed {
            for (transfer, outcome) in observed.transfers() {
                if outcome == Some(Outcome::Committed) {
                    self.acknowledged.add(transfer);
                }
                if let Some(all) = &mut self.transfers {
                    all.push((*transfer, outcome));
                }
            }
        }
        if self.ended.is_some() {
            return;
        }
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX).clamp(1, LATENCY_LIMIT);
        self.recent.counts.add(&done.counts);
        self.recent.latencies.saturating_record(micros);
        // The warm-up shows in the progress line, but not in the results.
        if self.began.is_none() {
            return;
        }
        self.counts.add(&done.counts);
        self.latencies.entry((done.kind, done.groups)).or_insert_with(histogram).saturating_record(micros);
        if done.counts.committed + done.counts.read > 0 {
            let now = Instant::now();
            self.longest_gap = self.longest_gap.max(now - self.last_answer);
            self.last_answer = now;
        }
    }

    /// Ends the current interval, and returns its results.
    pub(crate) fn point(&mut self) -> Point {
        let now = Instant::now();
        let SinceLastPoint { since, counts, latencies } = std::mem::replace(&mut self.recent, SinceLastPoint::new(now));
        let quantile = |q| latencies.value_at_quantile(q);
        let p50 = quantile(0.5);
        let p99 = quantile(0.99);
        let max = latencies.max();
        let point = Point { at: self.wall(), length: now - since, counts, p50, p99, max };
        if self.began.is_some() && !point.is_empty() {
            self.points.push(point);
        }
        point
    }

    /// Transfers that were answered `committed`: all of them, or a sample if there are very many.
    pub(crate) fn acknowledged(&self) -> &[Transfer] {
        &self.acknowledged.kept
    }

    /// The latencies of a kind, for any number of groups.
    pub(crate) fn of_kind(&self, kind: OperationKind) -> Histogram<u64> {
        let mut all = histogram();
        for (_, latencies) in self.latencies.iter().filter(|((own, _), _)| *own == kind) {
            all += latencies;
        }
        all
    }
}

impl Point {
    /// Whether it is the empty rest after the last point of a measurement.
    fn is_empty(&self) -> bool {
        self.length < Duration::from_millis(10) && self.counts == OutcomeCounts::default()
    }
}

/// A histogram for latencies in microseconds.
pub(crate) fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_LIMIT, 3).expect("the bounds are constant and valid")
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::TransferId;

    use super::*;

    fn completed_operation(committed: u64) -> CompletedOperation {
        let counts = OutcomeCounts { committed, ..OutcomeCounts::default() };
        CompletedOperation {
            kind: OperationKind::Transfer,
            groups: 1,
            latency: Duration::ZERO,
            counts,
            observed: None,
            violation: None,
        }
    }

    #[test]
    fn operations_that_end_outside_the_measurement_are_not_counted() {
        let mut stats = Stats::new(false);
        stats.add(completed_operation(5), Duration::from_secs(9));
        stats.begin();
        stats.add(completed_operation(7), Duration::from_millis(2));
        stats.end();
        stats.add(completed_operation(9), Duration::from_secs(9));
        let latencies = stats.of_kind(OperationKind::Transfer);
        assert_eq!((stats.counts.committed, latencies.len(), latencies.max() / 100), (7, 1, 20));
        assert_eq!(stats.points.iter().map(|point| point.counts.committed).sum::<u64>(), 7);
    }

    #[test]
    fn a_sample_of_many_is_even_and_bounded() {
        let mut sample = Sample::default();
        let all = 7 * SAMPLE_SIZE as u128;
        for id in 0..all {
            sample.add(&Transfer { id: TransferId(id), ..Transfer::default() });
        }
        assert!((SAMPLE_SIZE / 2..=SAMPLE_SIZE).contains(&sample.kept.len()));
        let steps: Vec<u128> = sample.kept.windows(2).map(|pair| pair[1].id.0 - pair[0].id.0).collect();
        assert!(steps.iter().all(|step| *step == 8), "{:?}", &steps[..5]);
    }
}
