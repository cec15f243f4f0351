//! The process clock. Roles get the time as an argument and never read a clock.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use drachma_protocol::time::{Date, Span, Time};

/// Measures the time since it was started. There is one per node, which is copied everywhere.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    start: Instant,
    started: Date,
    // An artificial error of the wall clock in microseconds, for tests.
    ahead: i64,
}

impl Clock {
    pub(crate) fn start() -> Clock {
        let clock = Clock { start: Instant::now(), started: Date(0), ahead: 0 };
        Clock { started: clock.date(), ..clock }
    }

    /// The same clock, with a wall clock that is ahead of the system's by this many microseconds, for tests.
    pub(crate) fn ahead(self, ahead: i64) -> Clock {
        Clock { ahead, ..self }
    }

    /// Microseconds since the start; never goes back.
    pub(crate) fn now(&self) -> Time {
        Time(u64::try_from(self.start.elapsed().as_micros()).unwrap_or(u64::MAX))
    }

    /// The system's current wall-clock time. The clock may be changed at any time.
    pub(crate) fn date(&self) -> Date {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Date(u64::try_from(since.as_micros()).unwrap_or(u64::MAX).saturating_add_signed(self.ahead))
    }

    /// The date of a time, if the wall clock has run evenly since the start. Unlike [`Clock::date`], it never goes
    /// back.
    pub(crate) fn steady_date(&self, at: Time) -> Date {
        Date(self.started.0.saturating_add(at.0))
    }

    /// Converts a time of this clock to the system's type.
    pub(crate) fn instant(&self, at: Time) -> Instant {
        self.start + Duration::from_micros(at.0)
    }
}

/// Converts a span to the system's type.
pub(crate) fn duration(span: Span) -> Duration {
    Duration::from_micros(span.0)
}
