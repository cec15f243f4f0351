//! What the clients have seen: counts and latencies, in total and over time.
//!
//! A request counts if it was open at any time of the measurement, even if it ends later or never. Throughput counts
//! only the operations that were done within the measurement.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use drachma_bench::driver::{CompletedOperation, FailureKind, OperationKind, OutcomeCounts};
use drachma_protocol::model::{Outcome, Transfer};
use hdrhistogram::Histogram;

use crate::arrivals::Backlog;

/// The cause of requests that were due, but never sent.
const NO_FREE_CLIENT: &str = "no free client";
/// The maximum latency recorded: one hour, in microseconds.
const LATENCY_LIMIT: u64 = 3_600_000_000;
/// Maximum number of acknowledged operations kept for the audit.
const SAMPLE_SIZE: usize = 100_000;
/// Shorter intervals are too short for a rate.
const SHORTEST_INTERVAL: Duration = Duration::from_millis(100);

/// The requests that have ended in a short interval.
#[derive(Clone, Debug)]
pub(crate) struct Point {
    /// The end of the interval, relative to the start of the measurement.
    pub(crate) at: Duration,
    pub(crate) length: Duration,
    pub(crate) counts: OutcomeCounts,
    /// `None` if no request has ended.
    pub(crate) latency: Option<PointLatency>,
}

/// In microseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PointLatency {
    pub(crate) p50: u64,
    pub(crate) p99: u64,
    pub(crate) max: u64,
}

/// The requests whose latencies are kept together.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct RequestClass {
    pub(crate) kind: OperationKind,
    /// The number of groups involved; zero if that is unknown.
    pub(crate) groups: usize,
}

/// The results of all clients.
pub(crate) struct Stats {
    began: Option<Instant>,
    ended: Option<Instant>,
    pub(crate) latencies: BTreeMap<RequestClass, Histogram<u64>>,
    /// The latencies without the wait for a free client.
    pub(crate) service_times: Histogram<u64>,
    /// The operations of all requests that count, and of those that have ended within the measurement.
    pub(crate) counts: OutcomeCounts,
    pub(crate) counts_within: OutcomeCounts,
    /// The operations of the warm-up.
    pub(crate) counts_before: OutcomeCounts,
    pub(crate) points: Vec<Point>,
    /// The longest time without a final response.
    pub(crate) longest_gap: Duration,
    last_response: Instant,
    /// The open intervals of the curves, and of the progress line.
    recent: SinceLastPoint,
    recent_progress: SinceLastPoint,
    /// The first response that cannot be correct.
    pub(crate) violation: Option<String>,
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
    fn add(&mut self, transfer: impl FnOnce() -> Transfer) {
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
            self.kept.push(transfer());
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

    /// Ends the interval, and begins the next. The point's time counts from `start`.
    fn take(&mut self, start: Instant, now: Instant) -> Point {
        let SinceLastPoint { since, counts, latencies } = std::mem::replace(self, SinceLastPoint::new(now));
        let latency = (!latencies.is_empty()).then(|| PointLatency {
            p50: latencies.value_at_quantile(0.5),
            p99: latencies.value_at_quantile(0.99),
            max: latencies.max(),
        });
        Point { at: now - start, length: now - since, counts, latency }
    }
}

impl Stats {
    /// Empty, and in the warm-up.
    pub(crate) fn new(now: Instant) -> Stats {
        Stats {
            began: None,
            ended: None,
            latencies: BTreeMap::new(),
            service_times: histogram(),
            counts: OutcomeCounts::default(),
            counts_within: OutcomeCounts::default(),
            counts_before: OutcomeCounts::default(),
            points: Vec::new(),
            longest_gap: Duration::ZERO,
            last_response: now,
            recent: SinceLastPoint::new(now),
            recent_progress: SinceLastPoint::new(now),
            violation: None,
            acknowledged: Sample::default(),
            transfers: None,
        }
    }

    pub(crate) fn begin(&mut self, now: Instant) {
        self.began = Some(now);
        self.last_response = now;
        self.recent = SinceLastPoint::new(now);
    }

    /// Ends the measurement. Requests that are still open continue to count.
    pub(crate) fn end(&mut self, now: Instant) {
        if now - self.recent.since >= SHORTEST_INTERVAL || self.points.is_empty() {
            self.point(now);
        }
        self.ended = Some(now);
    }

    /// Adds the requests that were never sent, once the clients have stopped. A request has `size` operations on
    /// average.
    pub(crate) fn finish(&mut self, backlog: &[Backlog], size: f64, now: Instant) {
        if self.began.is_none() {
            return;
        }
        let kind = match self.kinds()[..] {
            [only] => only,
            _ => OperationKind::Unsent,
        };
        for &Backlog { requests, due } in backlog {
            let mut counts = OutcomeCounts::default();
            counts.fail(FailureKind::Unsent, NO_FREE_CLIENT, (requests as f64 * size).round() as u64);
            self.record(RequestClass { kind, groups: 0 }, &counts, now - due, requests);
            self.note_silence(due, now);
        }
        // The usual last responses come within moments, and would only add a point with a meaningless rate.
        let is_remarkable = self.recent.counts.unknown + self.recent.counts.unsent > 0;
        if is_remarkable || self.ended.is_some_and(|ended| now - ended >= SHORTEST_INTERVAL) {
            self.point(now);
        } else if let Some(last) = self.points.last_mut().and_then(|point| point.latency.as_mut()) {
            last.max = last.max.max(self.recent.latencies.max());
        }
    }

    /// The length of the measurement; zero if it has not begun and ended.
    pub(crate) fn wall(&self) -> Duration {
        self.began.zip(self.ended).map_or(Duration::ZERO, |(began, ended)| ended - began)
    }

    /// The time since the last final response.
    pub(crate) fn silence(&self, now: Instant) -> Duration {
        now - self.last_response
    }

    /// Adds a request that was `due` at some time, and has ended `now`.
    pub(crate) fn add(&mut self, done: CompletedOperation, due: Instant, now: Instant) {
        // The checks need everything that has happened, also outside the measurement.
        if self.violation.is_none() {
            self.violation.clone_from(&done.violation);
        }
        for (transfer, outcome) in done.observed.iter().flat_map(|observed| observed.transfers()) {
            if outcome == Some(Outcome::Committed) {
                self.acknowledge(|| *transfer);
            }
            if let Some(all) = &mut self.transfers {
                all.push((*transfer, outcome));
            }
        }
        if done.is_successful_setup() {
            return;
        }
        self.record(RequestClass { kind: done.kind, groups: done.groups }, &done.counts, now - due, 1);
        self.note_silence(due, now);
        if done.counts.unknown < done.counts.all() {
            self.last_response = now;
            if self.began.is_some() {
                self.service_times.saturating_record(micros(done.latency));
            }
        }
    }

    /// Offers a committed operation for the audit's sample.
    pub(crate) fn acknowledge(&mut self, transfer: impl FnOnce() -> Transfer) {
        self.acknowledged.add(transfer);
    }

    fn record(&mut self, class: RequestClass, counts: &OutcomeCounts, latency: Duration, requests: u64) {
        for recent in [&mut self.recent, &mut self.recent_progress] {
            recent.counts.add(counts);
            recent.latencies.saturating_record_n(micros(latency), requests);
        }
        // The warm-up shows in the progress line, but not in the results.
        if self.began.is_none() {
            self.counts_before.add(counts);
            return;
        }
        self.counts.add(counts);
        if self.ended.is_none() {
            self.counts_within.add(counts);
        }
        self.latencies.entry(class).or_insert_with(histogram).saturating_record_n(micros(latency), requests);
    }

    /// Records the time without a response that ends with a request that was `due` at some time.
    fn note_silence(&mut self, due: Instant, now: Instant) {
        // At a low rate, a silence may be mostly the time in which nothing was due.
        let wait = now - due;
        let gap = if self.silence(now) <= 2 * wait { self.silence(now) } else { wait };
        if self.began.is_some() {
            self.longest_gap = self.longest_gap.max(gap);
        }
    }

    /// Ends the current interval of the curves. That of the warm-up is discarded.
    pub(crate) fn point(&mut self, now: Instant) {
        if let Some(began) = self.began {
            self.points.push(self.recent.take(began, now));
        }
    }

    /// The results since the last call.
    pub(crate) fn progress(&mut self, now: Instant) -> Point {
        self.recent_progress.take(now, now)
    }

    /// Operations that were answered `committed`: all of them, or a sample if there are very many.
    pub(crate) fn acknowledged(&self) -> &[Transfer] {
        &self.acknowledged.kept
    }

    /// The kinds of requests that have counted, in order.
    pub(crate) fn kinds(&self) -> Vec<OperationKind> {
        let mut kinds: Vec<OperationKind> = self.latencies.keys().map(|class| class.kind).collect();
        kinds.dedup();
        kinds
    }

    /// The latencies of the selected requests together.
    pub(crate) fn latencies_of(&self, is_selected: impl Fn(RequestClass) -> bool) -> Histogram<u64> {
        let mut all = histogram();
        for (_, latencies) in self.latencies.iter().filter(|(class, _)| is_selected(**class)) {
            all += latencies;
        }
        all
    }
}

fn micros(latency: Duration) -> u64 {
    u64::try_from(latency.as_micros()).unwrap_or(u64::MAX).clamp(1, LATENCY_LIMIT)
}

/// A histogram for latencies in microseconds.
pub(crate) fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_LIMIT, 3).expect("the bounds are constant and valid")
}

#[cfg(test)]
mod tests {
    use drachma_bench::driver::TIMED_OUT;
    use drachma_protocol::ids::TransferId;

    use super::*;

    /// Statistics, and a clock that counts seconds from their start.
    fn stats() -> (Stats, impl Fn(u64) -> Instant) {
        let start = Instant::now();
        (Stats::new(start), move |seconds| start + Duration::from_secs(seconds))
    }

    fn transfer(count: impl FnOnce(&mut OutcomeCounts)) -> CompletedOperation {
        let mut counts = OutcomeCounts::default();
        count(&mut counts);
        let kind = OperationKind::Transfer;
        CompletedOperation {
            kind,
            groups: 1,
            latency: Duration::ZERO,
            counts,
            observed: None,
            committed_txn: None,
            violation: None,
        }
    }

    fn committed(count: u64) -> CompletedOperation {
        transfer(|counts| counts.committed = count)
    }

    fn seconds_at(stats: &Stats, quantile: f64) -> u64 {
        stats.latencies_of(|_| true).value_at_quantile(quantile) / 1_000_000
    }

    #[test]
    fn a_request_that_ends_after_the_measurement_counts_but_not_as_throughput() {
        let (mut stats, at) = stats();
        stats.add(committed(5), at(0), at(30));
        stats.begin(at(30));
        stats.add(committed(7), at(31), at(32));
        stats.end(at(35));
        stats.add(committed(9), at(32), at(40));
        stats.finish(&[], 1.0, at(40));
        assert_eq!((stats.counts.committed, stats.counts_within.committed), (16, 7));
        assert_eq!((seconds_at(&stats, 1.0), stats.longest_gap.as_secs()), (8, 8));
        let points: Vec<_> = stats.points.iter().map(|point| (point.at.as_secs(), point.counts.committed)).collect();
        assert_eq!(points, [(5, 7), (10, 9)]);
    }

    #[test]
    fn requests_that_never_end_or_are_never_sent_count_with_their_wait() {
        let (mut stats, at) = stats();
        stats.begin(at(0));
        stats.add(committed(10), at(0), at(1));
        stats.end(at(10));
        stats.add(transfer(|counts| counts.fail(FailureKind::Unknown, TIMED_OUT, 10)), at(1), at(11));
        stats.finish(&[Backlog { requests: 8, due: at(5) }], 10.0, at(12));
        assert_eq!((stats.counts.all(), stats.counts.unknown, stats.counts.unsent), (100, 10, 80));
        assert_eq!((seconds_at(&stats, 0.5), seconds_at(&stats, 1.0)), (7, 10));
        assert_eq!((stats.kinds(), stats.longest_gap.as_secs()), (vec![OperationKind::Transfer], 11));
    }

    #[test]
    fn the_time_between_rare_requests_is_no_gap() {
        let (mut stats, at) = stats();
        stats.begin(at(0));
        stats.add(committed(1), at(20), at(21));
        stats.end(at(60));
        assert_eq!(stats.longest_gap.as_secs(), 1);
    }

    #[test]
    fn an_interval_without_a_response_has_no_latency() {
        let (mut stats, at) = stats();
        stats.begin(at(0));
        stats.point(at(1));
        assert!(stats.points[0].latency.is_none());
    }

    #[test]
    fn a_sample_of_many_is_even_and_bounded() {
        let mut sample = Sample::default();
        let all = 7 * SAMPLE_SIZE as u128;
        for id in 0..all {
            sample.add(|| Transfer { id: TransferId(id), ..Transfer::default() });
        }
        assert!((SAMPLE_SIZE / 2..=SAMPLE_SIZE).contains(&sample.kept.len()));
        let steps: Vec<u128> = sample.kept.windows(2).map(|pair| pair[1].id.0 - pair[0].id.0).collect();
        assert!(steps.iter().all(|step| *step == 8), "{:?}", &steps[..5]);
    }
}
