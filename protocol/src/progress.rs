//! Estimates the time that a long operation still needs. Commands and nodes report it in the same words.

use std::fmt;

use crate::time::{Span, Time};

/// The pace of a shorter period says too little.
const SHORTEST_PERIOD: Span = Span::from_millis(1_000);
/// The pace is that of the last one or two periods. A period has this length, or an eighth of the time so far.
const PERIOD: Span = Span::from_millis(30_000);

/// How far an operation is. It prints as `37 %, about 4 min left`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct ProgressEstimate {
    /// The completed part, rounded down.
    pub percent: u8,
    /// The time left. It is unknown at first, at the end, and while the operation stands still.
    pub left: Option<Span>,
}

impl fmt::Display for ProgressEstimate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} %", self.percent)?;
        match self.left {
            Some(left) => write!(f, ", about {} left", format_estimate(left.0.div_ceil(1_000_000))),
            None => Ok(()),
        }
    }
}

/// Estimates the time left from the recent pace, so an operation may begin halfway, and change its speed.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProgressEstimator {
    began: Time,
    /// The starts of the previous period and of the current one.
    periods: Option<[Sample; 2]>,
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    at: Time,
    done: f64,
}

impl ProgressEstimator {
    /// Records the completed fraction, from 0 to 1. If the operation starts over, so does the estimate.
    pub fn update(&mut self, now: Time, done: f64) -> ProgressEstimate {
        let done = if done.is_nan() { 0.0 } else { done.clamp(0.0, 1.0) };
        let sample = Sample { at: now, done };
        let since = |earlier: Time| now.0.saturating_sub(earlier.0);
        let periods = match self.periods {
            Some([previous, current]) if done >= current.done => {
                let has_ended = since(current.at) >= PERIOD.0.max(since(self.began) / 8);
                if has_ended { [current, sample] } else { [previous, current] }
            }
            _ => {
                self.began = now;
                [sample; 2]
            }
        };
        self.periods = Some(periods);

        let elapsed = since(periods[0].at);
        let gained = done - periods[0].done;
        let is_known = elapsed >= SHORTEST_PERIOD.0 && gained > 0.0 && done < 1.0;
        let left = is_known.then(|| Span((elapsed as f64 * (1.0 - done) / gained) as u64));
        ProgressEstimate { percent: (done * 100.0) as u8, left }
    }
}

/// The completed fraction of `total` units of work, from 0 to 1.
pub fn fraction(done: u64, total: u64) -> f64 {
    if done >= total { 1.0 } else { done as f64 / total as f64 }
}

/// An estimated time, rounded up.
pub fn format_estimate(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{} s", seconds.max(1)),
        120..7200 => format!("{} min", seconds.div_ceil(60)),
        _ => format!("{} h", seconds.div_ceil(3600)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The last estimate after these seconds and fractions.
    fn after(samples: &[(u64, f64)]) -> String {
        let mut estimator = ProgressEstimator::default();
        let mut text = String::new();
        for (second, done) in samples {
            text = estimator.update(Time(second * 1_000_000), *done).to_string();
        }
        text
    }

    #[test]
    fn work_that_was_done_before_does_not_count_for_the_pace() {
        assert_eq!(after(&[(5, 0.5)]), "50 %");
        assert_eq!(after(&[(5, 0.5), (15, 0.625)]), "62 %, about 30 s left");
    }

    #[test]
    fn the_estimate_follows_the_recent_pace() {
        assert_eq!(after(&[(0, 0.0), (30, 0.5), (90, 0.625)]), "62 %, about 3 min left");
        assert_eq!(after(&[(0, 0.0), (30, 0.5), (90, 0.5)]), "50 %");
        assert_eq!(after(&[(0, 0.0), (30, 0.5), (31, 0.0), (41, 0.25)]), "25 %, about 30 s left");
    }

    #[test]
    fn odd_fractions_and_clocks_give_no_time() {
        assert_eq!(after(&[(0, 0.0), (9, f64::NAN)]), "0 %");
        assert_eq!(after(&[(0, -1.0), (9, f64::INFINITY)]), "100 %");
        assert_eq!(after(&[(9, 0.0), (0, 0.5)]), "50 %");
        assert_eq!(after(&[(0, fraction(0, 0))]), "100 %");
    }
}
