//! What the clients of a run have measured, on real processes or in the simulator.
//!
//! An operation without a final response counts in the latencies with the time that it has waited, so that a stall
//! cannot hide. It does not count as throughput.

use std::time::Duration;

use drachma::cli::output::{latency, significant};
use drachma_bench::driver::OutcomeCounts;

#[derive(Clone, Debug, Default)]
pub(super) struct Measurements {
    pub(super) counts: OutcomeCounts,
    samples: Vec<Sample>,
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    /// The time of its end since the start of the load.
    ended: Duration,
    latency: Duration,
    is_answered: bool,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct Latencies {
    pub(super) p50: Duration,
    pub(super) p99: Duration,
    pub(super) max: Duration,
}

/// An interval of a run.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Bucket {
    /// The number of operations that got their final response in it.
    pub(super) answered: u64,
    /// The number of operations that ended in it without one.
    pub(super) unanswered: u64,
    /// The latencies of the operations that began in it, if any did.
    pub(super) latencies: Option<Latencies>,
}

/// A time during the load without any final response.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Gap {
    pub(super) since: Duration,
    pub(super) length: Duration,
}

impl Latencies {
    fn of(mut times: Vec<Duration>) -> Option<Latencies> {
        times.sort_unstable();
        let max = *times.last()?;
        Some(Latencies { p50: times[times.len() / 2], p99: times[times.len() * 99 / 100], max })
    }
}

impl Measurements {
    /// Adds an operation that has ended, or was given up, at this time since the start of the load.
    pub(super) fn record(&mut self, ended: Duration, latency: Duration, counts: &OutcomeCounts) {
        self.counts.add(counts);
        self.samples.push(Sample { ended, latency, is_answered: counts.unknown + counts.refused == 0 });
    }

    pub(super) fn latencies(&self) -> Option<Latencies> {
        Latencies::of(self.samples.iter().map(|sample| sample.latency).collect())
    }

    /// The times between final responses in the first `length` of the run.
    pub(super) fn gaps(&self, length: Duration) -> Vec<Gap> {
        let answered = self.samples.iter().filter(|sample| sample.is_answered && sample.ended < length);
        let mut times: Vec<Duration> = answered.map(|sample| sample.ended).collect();
        times.extend([Duration::ZERO, length]);
        times.sort_unstable();
        times.windows(2).map(|pair| Gap { since: pair[0], length: pair[1] - pair[0] }).collect()
    }

    /// The first `length` of the run, in `count` equal intervals.
    pub(super) fn buckets(&self, length: Duration, count: usize) -> Vec<Bucket> {
        let index = |at: Duration| (at.as_micros() * count as u128 / length.as_micros().max(1)) as usize;
        let mut buckets = vec![Bucket::default(); count];
        let mut latencies = vec![Vec::new(); count];
        for sample in &self.samples {
            if let Some(bucket) = buckets.get_mut(index(sample.ended)) {
                bucket.answered += u64::from(sample.is_answered);
                bucket.unanswered += u64::from(!sample.is_answered);
            }
            if let Some(times) = latencies.get_mut(index(sample.ended.saturating_sub(sample.latency))) {
                times.push(sample.latency);
            }
        }
        for (bucket, times) in buckets.iter_mut().zip(latencies) {
            bucket.latencies = Latencies::of(times);
        }
        buckets
    }

    /// The rate and the latency in the `window` before `now`, for the progress display. The operations must have been
    /// recorded as they ended.
    pub(super) fn status_line(&self, now: Duration, window: Duration) -> String {
        let recent = || self.samples.iter().rev().take_while(|sample| sample.ended + window > now);
        let Some(Latencies { p50, p99, .. }) = Latencies::of(recent().map(|sample| sample.latency).collect()) else {
            return "no responses".to_owned();
        };
        let answered = recent().filter(|sample| sample.is_answered).count();
        let rate = significant(answered as f64 / window.min(now).as_secs_f64());
        format!("{rate} responses/s, p50 {}, p99 {}", format_duration(p50), format_duration(p99))
    }
}

/// A duration with three significant digits and its unit.
pub(super) fn format_duration(duration: Duration) -> String {
    latency(duration.as_micros() as u64)
}

#[cfg(test)]
mod tests {
    use drachma_bench::driver::{ABANDONED, FailureKind};

    use super::*;

    #[test]
    fn an_operation_without_a_response_counts_with_its_wait_but_not_as_throughput() {
        let seconds = Duration::from_secs;
        let mut measurements = Measurements::default();
        let committed = OutcomeCounts { committed: 1, ..OutcomeCounts::default() };
        measurements.record(Duration::from_millis(500), Duration::from_millis(2), &committed);
        let mut abandoned = OutcomeCounts::default();
        abandoned.fail(FailureKind::Unknown, ABANDONED, 1);
        measurements.record(seconds(9), seconds(8), &abandoned);

        assert_eq!(measurements.latencies().map(|latencies| latencies.max), Some(seconds(8)));
        let [first, second] = measurements.buckets(seconds(2), 2)[..] else { panic!("two buckets") };
        assert_eq!((first.answered, second.answered), (1, 0));
        assert_eq!(second.latencies.map(|latencies| latencies.max), Some(seconds(8)), "it began in the second");
        assert_eq!(measurements.gaps(seconds(10)).last().map(|gap| gap.length), Some(Duration::from_millis(9_500)));
        assert_eq!(measurements.status_line(seconds(9), seconds(1)), "0 responses/s, p50 8.00 s, p99 8.00 s");
    }
}
