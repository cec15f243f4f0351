//! Tracks log time at the leader, and decides when an entry must advance it.
//!
//! Log time begins when a group's clocks first agree. So a log time of 0 tells every later leader that the group has
//! never had an agreed date. The date in the ledger cannot tell that, because a restored group inherits one, which may
//! be months old.

use drachma_protocol::message::operator::ClocksStatus;
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Date, LogTime, Span, Time};

use crate::leader::clocks::GroupClock;
use crate::leader::common::Common;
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
    // Whether no entry shows yet that the clocks have agreed.
    awaits_first_date: bool,
}

impl LogClock {
    /// The clock of a leader whose first entry is not applied.
    pub(super) fn new(clocks: GroupClock) -> LogClock {
        LogClock { serving: None, clocks, expiry: None, due: None, awaits_first_date: false }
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
        self.awaits_first_date = serve.time == LogTime(0);
    }

    /// Whether the first entry is applied.
    pub(super) fn is_started(&self) -> bool {
        self.serving.is_some()
    }

    /// Whether the clocks have agreed under this leader, or are known to have agreed under an earlier one.
    fn has_date(&self) -> bool {
        self.clocks.has_agreed() || self.serving.is_some_and(|(time, _)| time > LogTime(0))
    }

    /// Whether the group has never had an agreed date. That is only known once the first entry is applied.
    pub(super) fn lacks_date(&self) -> bool {
        planted!(Bug::WritesWithoutDate => false, else self.is_started() && !self.has_date())
    }

    /// The current log time: the last applied value, advanced by the leader's monotonic clock.
    pub(super) fn log_time(&self, now: Time) -> LogTime {
        if !self.has_date() {
            return LogTime(0);
        }
        self.serving.map_or(LogTime(0), |(time, since)| time + now.since(since)).max(LogTime(1))
    }

    /// The date of the next entry; 0 while it is unknown, which leaves the ledger's date as it is.
    pub(super) fn date(&self, now: Time) -> Date {
        if self.has_date() { self.clocks.date(now) } else { Date(0) }
    }

    pub(super) fn status(&self, common: &Common) -> ClocksStatus {
        if self.has_date() { self.clocks.status(common) } else { self.clocks.status_without_date(common) }
    }

    /// Records what expires next.
    pub(super) fn on_applied(&mut self, applied: &ApplyProgress) {
        self.expiry = applied.expiry;
        self.due = applied.due;
    }

    /// When an entry is needed, so that something expires, or the first agreement of the clocks is logged.
    pub(super) fn deadline(&self) -> Option<Time> {
        let (time, since) = self.serving?;
        let expiry = self.expiry.map(|expiry| since + Span(expiry.0.saturating_sub(time.0)));
        let due = self.due.map(|due| self.clocks.time_of(due));
        expiry.into_iter().chain(due).chain(self.awaits_first_date.then_some(since)).min()
    }

    /// Whether an entry is needed now. The local replica then reports what expires next.
    pub(super) fn take_expired(&mut self, now: Time) -> bool {
        // Without this entry an idle group would forget the agreement, and a later disagreement could stop its writes.
        let is_first_date = std::mem::take(&mut self.awaits_first_date);
        let expired = self.expiry.is_some_and(|expiry| self.log_time(now) >= expiry);
        let is_due = self.due.is_some_and(|due| self.date(now) >= due);
        if expired || is_due {
            self.expiry = None;
            self.due = None;
        }
        expired || is_due || is_first_date
    }
}
