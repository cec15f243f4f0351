//! Watches a long operation: a status line with the time left, and Ctrl-C.

use std::fmt::Display;
use std::time::{Duration, Instant};

use drachma_admin::Error;
use drachma_protocol::progress::ProgressEstimator;
use drachma_protocol::time::Time;

use super::exit::{Exit, Outcome};
use super::output;
use super::progress::Progress;

/// How often [`StatusLine::follow`] asks for the progress.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A status line that appears only if the operation takes a while. Dropping it removes it.
pub(crate) struct StatusLine {
    progress: Progress,
    estimator: ProgressEstimator,
    started_at: Instant,
    quiet_period: Duration,
}

impl StatusLine {
    /// Shows nothing for the first `quiet` seconds.
    pub(crate) fn new(quiet: u64) -> StatusLine {
        StatusLine {
            progress: Progress::indeterminate(),
            estimator: ProgressEstimator::default(),
            started_at: Instant::now(),
            quiet_period: Duration::from_secs(quiet),
        }
    }

    pub(crate) fn status(&mut self, line: impl Display) {
        if self.started_at.elapsed() >= self.quiet_period {
            self.progress.draw(self.started_at.elapsed(), |_| line.to_string());
        }
    }

    /// Updates the status line, which begins with the completed fraction, from 0 to 1, and the time left.
    pub(crate) fn advance(&mut self, done: f64, line: impl FnOnce() -> String) {
        let elapsed = self.started_at.elapsed();
        let estimate = self.estimator.update(Time(elapsed.as_micros() as u64), done);
        if elapsed >= self.quiet_period {
            self.progress.set_fraction(done);
            self.progress.draw(elapsed, |_| format!("{estimate}: {}", line()));
        }
    }

    pub(crate) fn event(&self, text: &str) {
        if self.started_at.elapsed() >= self.quiet_period {
            self.progress.print_event(self.started_at.elapsed(), text);
        }
    }

    /// Removes the status line, and begins another quiet period.
    pub(crate) fn reset(&mut self) {
        *self = StatusLine::new(self.quiet_period.as_secs());
    }

    /// Runs `work`, and meanwhile shows what `progress` returns: the completed fraction if it is known, and a text.
    pub(crate) async fn follow<T>(
        mut self,
        work: impl Future<Output = T>,
        mut progress: impl AsyncFnMut() -> (Option<f64>, String),
    ) -> T {
        let show = async {
            loop {
                tokio::time::sleep(POLL_INTERVAL).await;
                match progress().await {
                    (Some(done), line) => self.advance(done, || line),
                    (None, line) => self.status(line),
                }
            }
        };
        tokio::select! {
            ended = work => ended,
            never = show => never,
        }
    }

    /// Runs a change until it ends or the user interrupts it, and removes the status line.
    pub(crate) async fn run(mut self, change: impl AsyncFnOnce(&mut StatusLine) -> Result<(), Error>) -> Outcome {
        let outcome = tokio::select! {
            biased;
            _ = tokio::signal::ctrl_c() => Ok(Exit::Interrupted),
            ended = change(&mut self) => ended.map(|()| Exit::Done),
        };
        Ok(outcome?)
    }
}

impl Drop for StatusLine {
    fn drop(&mut self) {
        self.progress.finish();
    }
}

/// Tells the user how to continue if the command was interrupted.
pub(crate) fn hint_if_interrupted(outcome: Outcome) -> Outcome {
    if matches!(outcome, Ok(Exit::Interrupted)) {
        output::remark("Interrupted; repeat the command to finish the plan");
    }
    outcome
}
