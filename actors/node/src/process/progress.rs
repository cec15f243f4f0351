//! Paces the log lines about a long operation of a node.

use std::time::{Duration, Instant};

use drachma_protocol::progress::{ProgressEstimate, ProgressEstimator};
use drachma_protocol::time::Time;

/// The time between two lines while a node starts.
pub(crate) const WHILE_STARTING: Duration = Duration::from_secs(5);

/// The progress of one operation. One that is shorter than the interval logs nothing.
pub(crate) struct ProgressLog {
    estimator: ProgressEstimator,
    began: Instant,
    interval: Duration,
    next_line: Duration,
}

impl ProgressLog {
    pub(crate) fn new(interval: Duration) -> ProgressLog {
        ProgressLog { estimator: ProgressEstimator::default(), began: Instant::now(), interval, next_line: interval }
    }

    /// Records the completed fraction, from 0 to 1. Returns the estimate if a line is due.
    pub(crate) fn advance(&mut self, done: f64) -> Option<ProgressEstimate> {
        let elapsed = self.began.elapsed();
        let estimate = self.estimator.update(Time(elapsed.as_micros() as u64), done);
        if elapsed < self.next_line {
            return None;
        }
        self.next_line = elapsed + self.interval;
        Some(estimate)
    }
}
