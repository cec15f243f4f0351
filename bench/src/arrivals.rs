//! When the requests of a load at a fixed rate are due.
//!
//! They arrive as a Poisson process, whatever the responses do, and wait in one queue for the next free client. So a
//! stall delays every request that was due during it, and not just one for each client. Leaving the others out is known
//! as *coordinated omission*.

use std::time::{Duration, Instant};

use drachma_protocol::rng::Rng;

/// The most steps in which a backlog is counted, however long it is.
const BACKLOG_STEPS: u64 = 1000;

pub(crate) struct Arrivals {
    start: Instant,
    /// The rate grows evenly from zero during this time.
    ramp_up: Duration,
    /// The mean time between two requests, and the time of the next one since the start, in seconds.
    mean_gap: f64,
    next: f64,
    rng: Rng,
}

/// Requests that were due at about the same time, and never sent.
#[derive(Debug)]
pub(crate) struct Backlog {
    pub(crate) requests: u64,
    /// When the last of them was due.
    pub(crate) due: Instant,
}

impl Arrivals {
    pub(crate) fn new(start: Instant, ramp_up: Duration, requests_per_second: f64, rng: Rng) -> Arrivals {
        let mut arrivals = Arrivals { start, ramp_up, mean_gap: 1.0 / requests_per_second, next: 0.0, rng };
        arrivals.advance();
        arrivals
    }

    /// Takes the next request, and returns when it is due: in the past if all clients were busy. `None` if that is
    /// after the `end`.
    pub(crate) fn take(&mut self, end: Option<Instant>) -> Option<Instant> {
        let due = self.time_of(self.next);
        if end.is_some_and(|end| due >= end) {
            return None;
        }
        self.advance();
        Some(due)
    }

    /// The requests that were due before the `end`, and that no client has taken. There may be billions, so this counts
    /// them by their rate instead of drawing each.
    pub(crate) fn backlog(&self, end: Instant) -> Vec<Backlog> {
        let end = self.position_of(end);
        if self.next >= end {
            return Vec::new();
        }
        let count = 1 + ((end - self.next) / self.mean_gap) as u64;
        let step = count.div_ceil(BACKLOG_STEPS);
        let mut backlog = Vec::new();
        for first in (0..count).step_by(step as usize) {
            let requests = step.min(count - first);
            let due = self.time_of(self.next + (first + requests - 1) as f64 * self.mean_gap);
            backlog.push(Backlog { requests, due });
        }
        backlog
    }

    fn advance(&mut self) {
        // An exponentially distributed gap, from a uniform number in (0, 1].
        let uniform = ((self.rng.next_u64() >> 11) + 1) as f64 / (1u64 << 53) as f64;
        self.next -= self.mean_gap * uniform.ln();
    }

    /// Converts seconds at the full rate to a time. The ramp-up has as many requests as half its length at that rate.
    fn time_of(&self, position: f64) -> Instant {
        let ramp_up = self.ramp_up.as_secs_f64();
        let seconds =
            if position < ramp_up / 2.0 { (2.0 * position * ramp_up).sqrt() } else { position + ramp_up / 2.0 };
        self.start + Duration::from_secs_f64(seconds)
    }

    /// The reverse of `time_of`.
    fn position_of(&self, time: Instant) -> f64 {
        let ramp_up = self.ramp_up.as_secs_f64();
        let seconds = (time - self.start).as_secs_f64();
        if seconds < ramp_up { seconds * seconds / ramp_up / 2.0 } else { seconds - ramp_up / 2.0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn due_before(arrivals: &mut Arrivals, end: Instant) -> usize {
        std::iter::from_fn(|| arrivals.take(Some(end))).count()
    }

    #[test]
    fn the_rate_grows_during_the_ramp_up_and_is_then_kept() {
        let start = Instant::now();
        let mut arrivals = Arrivals::new(start, 2 * SECOND, 10_000.0, Rng::new(7));
        for (second, expected) in [(1, 2_500), (2, 7_500), (3, 10_000), (4, 10_000)] {
            let count = due_before(&mut arrivals, start + second * SECOND);
            assert!(count.abs_diff(expected) < expected / 20, "{count} in second {second}");
        }
    }

    #[test]
    fn a_backlog_of_any_length_is_counted_in_few_steps() {
        let start = Instant::now();
        let end = start + 30 * SECOND;
        for rate in [10, 100_000_000] {
            let mut arrivals = Arrivals::new(start, Duration::ZERO, rate as f64, Rng::new(1));
            let first = arrivals.take(None).expect("there is no end");
            let backlog = arrivals.backlog(end);
            let count: u64 = backlog.iter().map(|step| step.requests).sum();
            assert!(count.abs_diff(30 * rate) <= 10 && backlog.len() <= 1000, "{count} in {} steps", backlog.len());
            assert!(backlog.iter().all(|step| (first..=end).contains(&step.due)));
        }
    }

    #[test]
    fn clients_that_keep_up_leave_no_backlog() {
        let start = Instant::now();
        let mut arrivals = Arrivals::new(start, SECOND, 1000.0, Rng::new(3));
        assert!(due_before(&mut arrivals, start + 5 * SECOND) > 4000);
        assert!(arrivals.backlog(start + 5 * SECOND).is_empty());
    }
}
