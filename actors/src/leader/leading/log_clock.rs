//! Tracks log time at the leader, and decides when an entry must advance it.

use drachma_protocol::time::{Date, LogTime, Span, Time};

use crate::leader::clocks::GroupClock;
use crate::role::local::{ApplyProgress, Serve};

/// Log time and date at a leader.
#[derive(Clone, Debug)]
pub(super) struct LogClock {
    // The log time at a moment of the local clock, once the first entry is applied.
    serving: Option<(LogTime, Time)>,
    pub(super) clocks: GroupClock,
    // The log time at which the next waiting operation expires, and the date at which the next hold or old value does.
    expiry: Option<LogTime>,
    due: Option<Date>,
}

impl LogClock {
    /// The clock of a leader whose first entry is not applied.
    pub(super) fn new(clocks: GroupClock) -> LogClock {
        LogClock { serving: None, clocks, expiry: None, due: None }
    }

    /// A clock that does not wait for the first entry.
    #[cfg(any(feature = "planted", debug_assertions))]
    pub(super) fn started(clocks: GroupClock, now: Time) -> LogClock {
        LogClock { serving: Some((LogTime(0), now)), ..LogClock::new(clocks) }
    }

    /// Starts log time, because the first entry of this ballot is applied.
    pub(super) fn start(&mut self, serve: &Serve, now: Time) {
        self.serving = Some((serve.time, now));
        self.clocks.continue_from(serve.date, now);
    }

    /// Whether the first entry is applied.
    pub(super) fn is_started(&self) -> bool {
        self.serving.is_some()
    }

    /// The current log time: the last applied value, advanced by the leader's monotonic clock.
    pub(super) fn log_time(&self, now: Time) -> LogTime {
        self.serving.map_or(LogTime(0), |(time, since)| time + now.since(since))
    }

    /// The date of the next entry.
    pub(super) fn date(&self, now: Time) -> Date {
        self.clocks.date(now)
    }

    /// Records what expires next.
    pub(super) fn on_applied(&mut self, applied: &ApplyProgress) {
        self.expiry = applied.expiry;
        self.due = applied.due;
    }

    /// When an entry is needed, so that something expires.
    pub(super) fn deadline(&self) -> Option<Time> {
        let (time, since) = self.serving?;
        let expiry = self.expiry.map(|expiry| since + Span(expiry.0.saturating_sub(time.0)));
        let due = self.due.map(|due| self.clocks.time_of(due));
        expiry.into_iter().chain(due).min()
    }

    /// Whether something expires now. The local replica then reports what expires next.
    pub(super) fn take_expired(&mut self, now: Time) -> bool {
        let expired = self.expiry.is_some_and(|expiry| self.log_time(now) >= expiry);
        let is_due = self.due.is_some_and(|due| self.date(now) >= due);
        if expired || is_due {
            self.expiry = None;
            self.due = None;
        }
        expired || is_due
    }
}
