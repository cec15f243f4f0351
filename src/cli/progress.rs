//! Reports progress on standard error: a live status line, and events as they happen.

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use super::output;

const TERMINAL_INTERVAL: Duration = Duration::from_millis(200);
/// Update interval if standard error is a file or a pipe.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The number of steps of a bar that shows a fraction instead of time.
const BAR_STEPS: u64 = 1000;

pub struct Progress {
    bar: ProgressBar,
    next_draw: Instant,
    position: Option<u64>,
}

impl Progress {
    pub fn new(length: Duration) -> Progress {
        Progress::from_template("{bar:30} {msg}", Some(length.as_millis() as u64))
    }

    /// For an operation whose length is unknown. It gets a bar once it calls `set_fraction`.
    pub fn indeterminate() -> Progress {
        Progress::from_template("{elapsed:>4} {wide_msg}", None)
    }

    fn from_template(template: &str, length: Option<u64>) -> Progress {
        let bar = if std::io::stderr().is_terminal() {
            ProgressBar::with_draw_target(length, ProgressDrawTarget::stderr()).with_style(style(template))
        } else {
            ProgressBar::hidden()
        };
        Progress { bar, next_draw: Instant::now(), position: None }
    }

    /// Sets the completed fraction, from 0 to 1.
    pub fn set_fraction(&mut self, fraction: f64) {
        if self.position.is_none() {
            self.bar.set_style(style("{elapsed:>4} {bar:12} {wide_msg}"));
            self.bar.set_length(BAR_STEPS);
        }
        self.position = Some((fraction * BAR_STEPS as f64) as u64);
    }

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

    pub fn finish(&self) {
        self.bar.finish_and_clear();
    }
}

fn style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar())
}
