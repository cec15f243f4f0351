//! Widens a window for slow links and disks, and spreads its further places evenly over a round trip.
//!
//! A small window makes requests share an entry or a round of heartbeats, which saves processor time. But when a round
//! trip is long, it fills within a moment, and the requests that follow wait for the rest of the round trip. A larger
//! window alone would fill just as early under more load. So each further place is used only after a pause. With a
//! round trip of 120 ms, for example, an entry leaves every 5 ms. Nothing here affects safety.

use drachma_protocol::time::{Span, Time};

/// The shortest pause. A shorter wait is not worth the messages of a further entry or round.
const MIN_PAUSE: Span = Span::from_millis(5);
/// Maximum number of further places. A request then waits for at most this fraction of a round trip.
const MAX_PLACES: usize = 24;

/// The places of a window beyond its fixed size.
#[derive(Clone, Debug, Default)]
pub(super) struct Pacer {
    places: usize,
    paused_until: Option<Time>,
}

impl Pacer {
    /// Whether a further place may be taken now, if so many of them are `taken`.
    pub(super) fn allows(&self, taken: usize) -> bool {
        taken < self.places && self.paused_until.is_none()
    }

    /// Begins a pause, because the fixed window is full after a message has left. Its answer will take about `delay`.
    pub(super) fn on_full(&mut self, delay: Span, now: Time) {
        self.places = usize::try_from(delay.0 / MIN_PAUSE.0).unwrap_or(usize::MAX).min(MAX_PLACES);
        self.paused_until = delay.0.checked_div(self.places as u64).map(|pause| now + Span(pause));
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.paused_until
    }

    /// Ends the pause if its time is over, and returns whether it did.
    pub(super) fn on_timer(&mut self, now: Time) -> bool {
        self.paused_until.take_if(|until| *until <= now).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_places_and_the_pause_follow_the_delay() {
        for (delay, places, pause) in [(4, 0, None), (30, 6, Some(5)), (120, 24, Some(5)), (960, 24, Some(40))] {
            let mut pacer = Pacer::default();
            pacer.on_full(Span::from_millis(delay), Time(0));
            assert_eq!(pacer.deadline(), pause.map(|pause| Time(0) + Span::from_millis(pause)));
            assert!(!pacer.allows(0));
            assert_eq!(pacer.on_timer(Time(40_000)), pause.is_some());
            assert_eq!((0..100).filter(|taken| pacer.allows(*taken)).count(), places);
        }
    }
}
