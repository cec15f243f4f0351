//! Widens a window for slow links and disks, and spreads its further places evenly over a round trip.
//!
//! [`Pace`] has the reasons. Nothing here affects safety.

use drachma_protocol::delay::Pace;
use drachma_protocol::time::{Span, Time};

/// The places of a window beyond its fixed size.
#[derive(Clone, Debug, Default)]
pub(super) struct Pacer {
    places: usize,
    paused_until: Option<Time>,
}

impl Pacer {
    /// Whether a further place may be taken now, if this number of them is `taken`.
    pub(super) fn allows(&self, taken: usize) -> bool {
        taken < self.places && self.paused_until.is_none()
    }

    /// Begins a pause, because the fixed window is full after a message has left. Its answer will take about `delay`.
    pub(super) fn on_full(&mut self, delay: Span, now: Time) {
        let pace = Pace::of(delay);
        self.places = pace.map_or(0, |pace| pace.places);
        self.paused_until = pace.map(|pace| now + pace.pause);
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
