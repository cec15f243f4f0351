//! Watches a long change to the cluster: a status line, time estimates, and Ctrl-C.

use std::fmt::Display;
use std::time::{Duration, Instant};

use drachma_admin::Error;

use super::exit::{Exit, Outcome};
use super::output;
use super::progress::Progress;

/// A status line that appears only if the change takes a while.
pub(crate) struct StatusLine {
    progress: Progress,
    started_at: Instant,
    quiet_period: Duration,
}

impl StatusLine {
    /// Shows nothing for the first `quiet` seconds.
    pub(crate) fn new(quiet: u64) -> StatusLine {
        StatusLine {
            progress: Progress::indeterminate(),
            started_at: Instant::now(),
            quiet_period: Duration::from_secs(quiet),
        }
    }

    /// Updates the status line.
    pub(crate) fn status(&mut self, line: impl Display) {
        if self.started_at.elapsed() >= self.quiet_period {
            self.progress.draw(self.started_at.elapsed(), |_| line.to_string());
        }
    }

    /// Prints an event above the status line.
    pub(crate) fn event(&self, text: &str) {
        if self.started_at.elapsed() >= self.quiet_period {
            self.progress.print_event(self.started_at.elapsed(), text);
        }
    }

    /// Removes the status line, and begins another quiet period.
    pub(crate) fn reset(&mut self) {
        self.progress.finish();
        *self = StatusLine::new(self.quiet_period.as_secs());
    }

    /// Runs a change until it ends or the user interrupts it, and removes the status line.
    pub(crate) async fn run(mut self, change: impl AsyncFnOnce(&mut StatusLine) -> Result<(), Error>) -> Outcome {
        let outcome = tokio::select! {
            biased;
            _ = tokio::signal::ctrl_c() => Ok(Exit::Interrupted),
            ended = change(&mut self) => ended.map(|()| Exit::Done),
        };
        self.progress.finish();
        Ok(outcome?)
    }
}

/// Tells the user how to continue if the command was interrupted.
pub(crate) fn hint_if_interrupted(outcome: Outcome) -> Outcome {
    if matches!(outcome, Ok(Exit::Interrupted)) {
        output::remark("Interrupted; repeat the command to finish the plan");
    }
    outcome
}

/// An estimated time, rounded up.
pub(crate) fn format_estimate(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{} s", seconds.max(1)),
        120..7200 => format!("{} min", seconds.div_ceil(60)),
        _ => format!("{} h", seconds.div_ceil(3600)),
    }
}
