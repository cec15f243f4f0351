//! Reports progress on standard error: a live status line, and events as they happen.

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use super::output;

/// Update interval on a terminal.
const TERMINAL_INTERVAL: Duration = Duration::from_millis(200);
/// Update interval if standard error is a file or a pipe.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The number of steps of a bar that shows a fraction instead of time.
const BAR_STEPS: u64 = 1000;

/// The status line.
pub struct Progress {
    bar: ProgressBar,
    next_draw: Instant,
    position: Option<u64>,
}

impl Progress {
    /// For an operation of this length.
    pub fn new(length: Duration) -> Progress {
        Progress::from_template("{bar:30} {msg}", Some(length.as_millis() as u64))
    }

    /// For an operation that reports the completed fraction through `set_fraction`.
    pub fn fractional() -> Progress {
        Progress::from_template("{elapsed:>4} {bar:30} {wide_msg}", Some(BAR_STEPS))
    }

    /// For an operation whose length is unknown.
    pub fn indeterminate() -> Progress {
        Progress::from_template("{elapsed:>4} {wide_msg}", None)
    }

    fn from_template(template: &str, length: Option<u64>) -> Progress {
        let bar = if std::io::stderr().is_terminal() {
            let style = ProgressStyle::with_template(template);
            ProgressBar::with_draw_target(length, ProgressDrawTarget::stderr())
                .with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
        } else {
            ProgressBar::hidden()
        };
        Progress { bar, next_draw: Instant::now(), position: None }
    }

    /// Sets the completed fraction, from 0 to 1.
    pub fn set_fraction(&mut self, fraction: f64) {
        self.position = Some((fraction * BAR_STEPS as f64) as u64);
    }

    /// Prints an event.
    pub fn print_event(&self, at: Duration, text: &str) {
        self.bar.suspend(|| output::remark(format!("{:>7.2} s  {text}", at.as_secs_f64())));
    }

    /// Updates the status line if it is time. `line` gets the length of the period that it should cover: a second, or
    /// the time since the last line.
    pub fn draw(&mut self, at: Duration, line: impl FnOnce(Duration) -> String) {
        if Instant::now() < self.next_draw {
            return;
        }
        let interval = if self.bar.is_hidden() { LOG_INTERVAL } else { TERMINAL_INTERVAL };
        self.next_draw = Instant::now() + interval;
        let line = line(Duration::from_secs(1).max(interval));
        if self.bar.is_hidden() {
            output::remark(format!("{:>7.2} s  {line}", at.as_secs_f64()));
        } else {
            self.bar.set_position(self.position.unwrap_or(at.as_millis() as u64));
            self.bar.set_message(output::printable(&line).into_owned());
        }
    }

    /// Like `draw`, but the bar shows this completed fraction, from 0 to 1.
    pub fn draw_fraction(&mut self, at: Duration, fraction: f64, line: impl FnOnce() -> String) {
        self.draw(at, |_| line());
        self.bar.set_position((fraction * self.bar.length().unwrap_or(0) as f64) as u64);
    }

    /// Removes the status line.
    pub fn finish(&self) {
        self.bar.finish_and_clear();
    }
}
