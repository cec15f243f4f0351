//! Run statistics: rows, outcomes, latencies, gaps, and the time spent on rows.

use std::collections::BTreeMap;
use std::time::Duration;

use drachma_admin::audit::AuditReport;
use serde::Serialize;

use hdrhistogram::Histogram;

/// The maximum latency recorded: one hour, in microseconds.
const LATENCY_LIMIT: u64 = 3_600_000_000;
const SIGNIFICANT_DIGITS: u8 = 3;

/// The statistics of a run. Times are relative to its start.
#[derive(Debug)]
pub(super) struct Stats {
    rows: u64,
    outcomes: BTreeMap<&'static str, u64>,
    replayed: u64,
    level_not_met: u64,
    transfers: Histogram<u64>,
    balances: Histogram<u64>,
    clock: ActiveClock,
    // On the active clock.
    last_answer: Duration,
    longest_gap: Duration,
}

/// Runs while rows are in flight: between two barriers, from the first row sent to the last response.
#[derive(Clone, Copy, Debug, Default)]
struct ActiveClock {
    past: Duration,
    since: Option<Duration>,
    last: Duration,
}

impl ActiveClock {
    fn start(&mut self, at: Duration) {
        self.stop();
        self.since = Some(at);
        self.last = at;
    }

    fn advance_to(&mut self, at: Duration) -> Duration {
        self.last = at;
        self.reading()
    }

    fn stop(&mut self) {
        self.past = self.reading();
        self.since = None;
    }

    fn reading(&self) -> Duration {
        self.past + self.since.map_or(Duration::ZERO, |since| self.last.saturating_sub(since))
    }
}

impl Stats {
    pub(super) fn new() -> Stats {
        let histogram = || {
            Histogram::new_with_bounds(1, LATENCY_LIMIT, SIGNIFICANT_DIGITS)
                .expect("the bounds are ordered and three digits fine")
        };
        Stats {
            rows: 0,
            outcomes: BTreeMap::new(),
            replayed: 0,
            level_not_met: 0,
            transfers: histogram(),
            balances: histogram(),
            clock: ActiveClock::default(),
            last_answer: Duration::ZERO,
            longest_gap: Duration::ZERO,
        }
    }

    /// The first row after a barrier is sent.
    pub(super) fn start(&mut self, at: Duration) {
        self.clock.start(at);
    }

    /// Every row in flight has a response.
    pub(super) fn stop(&mut self) {
        self.clock.stop();
    }

    /// Counts a row that stops or starts a node, which has no outcome.
    pub(super) fn record_control_row(&mut self) {
        self.rows += 1;
    }

    /// Counts a row that was sent. If the run has stopped waiting for it, `latency` is the time until then.
    pub(super) fn record_response(
        &mut self,
        at: Duration,
        outcome: &'static str,
        is_transfer: bool,
        latency: Duration,
    ) {
        self.rows += 1;
        *self.outcomes.entry(outcome).or_default() += 1;
        let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
        let histogram = if is_transfer { &mut self.transfers } else { &mut self.balances };
        histogram.saturating_record(micros.clamp(1, LATENCY_LIMIT));
        let reading = self.clock.advance_to(at);
        // A row without an answer extends the gap, so that a stall at the end of a run counts.
        self.longest_gap = self.longest_gap.max(reading.saturating_sub(self.last_answer));
        if !matches!(outcome, "unknown" | "unavailable") {
            self.last_answer = reading;
        }
    }

    /// A row that counts as committed has moved nothing, because an earlier request had done so.
    pub(super) fn record_replay(&mut self) {
        self.replayed += 1;
    }

    /// The response to a row does not satisfy its level.
    pub(super) fn record_level_missed(&mut self) {
        self.level_not_met += 1;
    }

    pub(super) fn summary<'a>(
        &self,
        run_id: &'a str,
        interrupted: bool,
        audit: Option<&'a AuditReport>,
    ) -> Summary<'a> {
        let wall = self.clock.reading().as_secs_f64();
        let committed = self.outcomes.get("committed").copied().unwrap_or(0) - self.replayed;
        let per_second = if wall > 0.0 { committed as f64 / wall } else { 0.0 };
        Summary {
            kind: "summary",
            run_id,
            rows: self.rows,
            outcomes: self.outcomes.clone(),
            replayed: self.replayed,
            level_not_met: self.level_not_met,
            wall_s: rounded(wall, 1e6),
            committed_per_s: rounded(per_second, 10.0),
            latency_us: Latencies { transfer: quantiles(&self.transfers), balance: quantiles(&self.balances) },
            longest_gap_ms: rounded(self.longest_gap.as_secs_f64() * 1e3, 1e3),
            interrupted,
            audit,
        }
    }
}

/// Rounds to a multiple of `1 / parts`.
fn rounded(value: f64, parts: f64) -> f64 {
    (value * parts).round() / parts
}

fn quantiles(histogram: &Histogram<u64>) -> Option<Quantiles> {
    (!histogram.is_empty()).then(|| Quantiles {
        p50: histogram.value_at_quantile(0.5),
        p99: histogram.value_at_quantile(0.99),
        max: histogram.max(),
    })
}

/// The last line of a run.
#[derive(Debug, Serialize)]
pub(super) struct Summary<'a> {
    kind: &'static str,
    pub(super) run_id: &'a str,
    pub(super) rows: u64,
    pub(super) outcomes: BTreeMap<&'static str, u64>,
    /// The committed rows that an earlier request had already paid. The rate leaves them out.
    pub(super) replayed: u64,
    pub(super) level_not_met: u64,
    pub(super) wall_s: f64,
    pub(super) committed_per_s: f64,
    pub(super) latency_us: Latencies,
    /// The longest time in which rows were in flight and none got an answer.
    pub(super) longest_gap_ms: f64,
    pub(super) interrupted: bool,
    pub(super) audit: Option<&'a AuditReport>,
}

/// Latencies by kind of row. Kinds that did not occur are omitted.
#[derive(Debug, Serialize)]
pub(super) struct Latencies {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) transfer: Option<Quantiles>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) balance: Option<Quantiles>,
}

/// In microseconds, with three significant digits.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize)]
pub(super) struct Quantiles {
    pub(super) p50: u64,
    pub(super) p99: u64,
    pub(super) max: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn time_runs_while_rows_are_in_flight_only() {
        let mut stats = Stats::new();
        let audit = AuditReport::default();
        stats.start(ms(1000));
        stats.record_response(ms(1100), "committed", true, ms(100));
        stats.record_response(ms(1400), "committed", true, ms(300));
        stats.record_response(ms(1500), "unavailable", true, ms(400));
        stats.stop();
        stats.record_control_row(); // A node takes five seconds to start.
        stats.start(ms(6500));
        stats.record_response(ms(6700), "committed", true, ms(200));
        stats.record_response(ms(6800), "ok", false, ms(50));
        stats.stop();
        let summary = stats.summary("r", false, Some(&audit));
        assert_eq!((summary.rows, summary.wall_s, summary.committed_per_s), (6, 0.8, 3.8));
        // From 400 to 700 on the clock, which stops at the barrier.
        assert_eq!(summary.longest_gap_ms, 300.0);
        let outcomes: Vec<(&str, u64)> = summary.outcomes.into_iter().collect();
        assert_eq!(outcomes, [("committed", 3), ("ok", 1), ("unavailable", 1)]);
        assert_eq!(summary.latency_us.balance.map(|quantiles| quantiles.p50 / 100), Some(500));
        assert_eq!(summary.latency_us.transfer.map(|quantiles| quantiles.max / 1000), Some(400));
    }

    #[test]
    fn a_run_without_rows_has_zeros_and_no_latencies() {
        let audit = AuditReport::default();
        let stats = Stats::new();
        let text = serde_json::to_string(&stats.summary("r", true, Some(&audit))).expect("fine");
        let expected = concat!(
            r#"{"kind":"summary","run_id":"r","rows":0,"outcomes":{},"replayed":0,"level_not_met":0,"wall_s":0.0,"committed_per_s":0.0,"#,
            r#""latency_us":{},"longest_gap_ms":0.0,"interrupted":true,"audit":{"verdict":"clean""#
        );
        assert!(text.starts_with(expected), "{text}");
    }

    #[test]
    fn a_stall_at_the_end_counts_in_the_time_the_latencies_and_the_gap() {
        let mut stats = Stats::new();
        stats.start(ms(10));
        stats.record_response(ms(30), "committed", true, ms(20));
        stats.record_response(ms(4030), "unavailable", true, ms(4000));
        stats.record_response(ms(10_030), "unknown", true, ms(6000));
        let summary = stats.summary("r", true, None);
        assert_eq!((summary.rows, summary.wall_s, summary.longest_gap_ms), (3, 10.02, 10_000.0));
        assert_eq!(summary.latency_us.transfer.map(|quantiles| quantiles.max / 100_000), Some(60));
    }

    #[test]
    fn replays_do_not_count_in_the_rate() {
        let mut stats = Stats::new();
        stats.start(ms(0));
        for at in [500, 1000] {
            stats.record_response(ms(at), "committed", true, ms(500));
        }
        stats.record_replay();
        let summary = stats.summary("r", false, None);
        assert_eq!((summary.outcomes["committed"], summary.replayed, summary.committed_per_s), (2, 1, 1.0));
    }

    #[test]
    fn quantiles_have_three_digits() {
        let mut stats = Stats::new();
        stats.start(ms(0));
        for micros in 1..=10_000u64 {
            stats.record_response(ms(1), "committed", true, Duration::from_micros(micros));
        }
        let audit = AuditReport::default();
        let quantiles = stats.summary("r", false, Some(&audit)).latency_us.transfer.expect("fine");
        assert!((4990..=5010).contains(&quantiles.p50), "{quantiles:?}");
        assert!((9890..=9910).contains(&quantiles.p99), "{quantiles:?}");
    }
}
