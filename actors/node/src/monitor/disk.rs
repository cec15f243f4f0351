//! Watches the node's disk: its free space, whether and how fast it responds, and whether its files are still there.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use drachma_protocol::time::{Span, Time};

use crate::process::clock::Clock;
use crate::storage::{DiskSpace, NodeStorage, blocking};

const MEASURE_EVERY: Duration = Duration::from_secs(1);
/// An idle disk is synced at every n-th measurement, so that a hang is noticed before the disk is needed.
const PROBE_EVERY: u64 = 3;
const GIB: u64 = 1 << 30;
/// A disk is slow if this many measurements in a row have found slow syncs. Fewer may be a burst of other writes.
const SLOW_MEASUREMENTS: usize = 5;
/// After this time without a sync, the disk's speed is unknown.
const SYNCS_OUTDATED_AFTER: Span = Span::from_millis(30_000);

/// The results of [`watch`].
#[derive(Debug, Default)]
pub(crate) struct DiskWatch {
    space: Cell<Option<DiskSpace>>,
    // When the last measurement ended that found the disk working.
    last_healthy: Cell<Option<Time>>,
    pub(super) syncs: RefCell<SyncTimes>,
}

/// The durations of the log's syncs.
#[derive(Debug, Default)]
pub(super) struct SyncTimes {
    // The totals at the last measurement that found new syncs, and its time.
    count: u64,
    micros: u64,
    measured_at: Time,
    // The average of each of the last such measurements.
    averages: VecDeque<Span>,
}

impl SyncTimes {
    /// Takes the number of all syncs so far, and their total duration.
    fn record(&mut self, count: u64, micros: u64, now: Time) {
        let Some(average) = micros.saturating_sub(self.micros).checked_div(count.saturating_sub(self.count)) else {
            return;
        };
        if self.averages.len() == SLOW_MEASUREMENTS {
            self.averages.pop_front();
        }
        self.averages.push_back(Span(average));
        self.count = count;
        self.micros = micros;
        self.measured_at = now;
    }

    pub(super) fn latest(&self) -> Option<Span> {
        self.averages.back().copied()
    }

    pub(super) fn keep_exceeding(&self, limit: Span, now: Time) -> bool {
        let is_known = self.averages.len() == SLOW_MEASUREMENTS && now.since(self.measured_at) < SYNCS_OUTDATED_AFTER;
        is_known && self.averages.iter().all(|average| *average > limit)
    }
}

impl DiskWatch {
    /// The last measurement; `None` before the first, or if it failed.
    pub(crate) fn space(&self) -> Option<DiskSpace> {
        self.space.get()
    }

    /// How long the disk has left a write or a measurement unfinished, accurate to a second. Zero for a working disk.
    pub(crate) fn stalled_for(&self, now: Time) -> Span {
        let interval = MEASURE_EVERY.as_micros() as u64;
        self.last_healthy.get().map_or(Span(0), |worked| Span(now.since(worked).0.saturating_sub(interval)))
    }
}

/// Whether the disk is running low: less than a tenth is free (at least 1 GiB, at most 16), or less than twice the
/// reserve or the log's size. If a log keeps growing, as a witness's can, the operator then has twice as much time left
/// as it has grown for.
pub(crate) fn is_low(space: DiskSpace) -> bool {
    space.free < low_threshold(space)
}

/// The free bytes below which the disk [is low](is_low).
pub(crate) fn low_threshold(space: DiskSpace) -> u64 {
    (space.total / 10).clamp(GIB, 16 * GIB).max(space.log.max(space.reserve).saturating_mul(2))
}

/// Measures until it is dropped.
pub(crate) async fn watch(log: Arc<dyn NodeStorage>, clock: Clock, results: Rc<DiskWatch>) {
    let mut before = log.progress();
    results.last_healthy.set(Some(clock.now()));
    let mut round = 0;
    loop {
        round += 1;
        log.inspect();
        let counters = log.counters();
        let total = |wanted: &str| counters.iter().find(|(name, _)| *name == wanted).map_or(0, |(_, value)| *value);
        results.syncs.borrow_mut().record(total("log_syncs"), total("log_sync_us"), clock.now());
        let progress = log.progress();
        let has_written = progress.batches != before.batches;
        let is_stuck = !has_written && before.is_busy;
        let should_probe = !has_written && !is_stuck && round % PROBE_EVERY == 0;
        before = progress;
        let measure = move |log: &dyn NodeStorage| {
            if should_probe {
                log.probe();
            }
            Ok(log.space())
        };
        results.space.set(blocking(&log, measure).await.ok().flatten());
        if !is_stuck {
            results.last_healthy.set(Some(clock.now()));
        }
        tokio::time::sleep(MEASURE_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_slow_only_while_its_syncs_keep_taking_long() {
        let is_slow_after = |millis: &[u64], idle: Span| {
            let mut syncs = SyncTimes::default();
            for took in millis {
                syncs.record(syncs.count + 2, syncs.micros + 2_000 * took, Time(0));
                syncs.record(syncs.count, syncs.micros, Time(0));
            }
            assert_eq!(syncs.latest().map(Span::as_millis), millis.last().copied());
            syncs.keep_exceeding(Span::from_millis(125), Time(0) + idle)
        };
        assert!(is_slow_after(&[1, 200, 200, 200, 200, 200], Span(0)));
        assert!(!is_slow_after(&[200; 4], Span(0)) && !is_slow_after(&[1, 1, 1, 1, 9_000], Span(0)));
        assert!(!is_slow_after(&[200, 200, 200, 200, 200, 1], Span(0)));
        assert!(!is_slow_after(&[200; 5], SYNCS_OUTDATED_AFTER));
    }

    #[test]
    fn the_warning_comes_well_before_the_disk_is_full() {
        let low = |log: u64, free: u64, total: u64| {
            is_low(DiskSpace { log: log << 20, free: free << 20, total: total << 20, reserve: 0 })
        };
        assert!(!low(33_000, 67_000, 100_000) && low(34_000, 66_000, 100_000));
        assert!(!low(64, 10_100, 100_000) && low(64, 9_900, 100_000));
        assert!(!low(16, 1_100, 2_000) && low(16, 1_000, 2_000));
        assert!(!low(64, 17_000, 4_000_000) && low(64, 16_000, 4_000_000));
    }
}
