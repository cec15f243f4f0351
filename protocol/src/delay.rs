//! Estimates how long an answer takes, so that timeouts, retries and windows suit the network and the disks.
//!
//! Whatever waits for a peer keeps a [`DelayEstimate`] of that wait. The rules are those of TCP's retransmission timer
//! (RFC 6298). Only liveness and speed depend on an estimate, never safety.

use crate::time::Span;

/// The longest timeout that measurements and backoff lead to. It suffices for a round trip and two syncs of 2 s each.
/// With a higher limit, one hung disk or lost link would delay the retries after its end for longer.
pub const MAX_TIMEOUT: Span = Span::from_millis(8_000);
/// The largest [`DelayEstimate::allowance`].
pub const MAX_ALLOWANCE: Span = Span::from_millis(2_000);

/// A moving average of a delay and of its deviation, and the backoff since the last measurement.
///
/// For example, with a floor of 100 ms the timeout is 100 ms at first, and 200 ms after it has passed once. After one
/// answer that took 150 ms it is 450 ms, and it approaches 225 ms if all answers take that long.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct DelayEstimate {
    mean: Option<Span>,
    deviation: Span,
    // The timeouts since the last measurement.
    timeouts: u8,
}

impl DelayEstimate {
    /// Adds a measurement, and ends the backoff. Delays above [`MAX_TIMEOUT`] count as that.
    ///
    /// Measure only an answer that belongs to one known request. If a request was repeated, its answer may be to either
    /// copy (Karn's rule).
    pub fn record(&mut self, delay: Span) {
        let delay = delay.min(MAX_TIMEOUT).0;
        self.timeouts = 0;
        let Some(Span(mean)) = self.mean else {
            self.mean = Some(Span(delay));
            self.deviation = Span(delay / 2);
            return;
        };
        self.deviation = Span((self.deviation.0 * 3 + delay.abs_diff(mean)) / 4);
        self.mean = Some(Span((mean * 7 + delay) / 8));
    }

    /// Doubles the timeout until the next measurement. Call it when a timeout has passed.
    pub fn back_off(&mut self) {
        self.timeouts = self.timeouts.saturating_add(1);
    }

    /// Ends the backoff without a measurement, for example because a broken connection explains the silence.
    pub fn end_backoff(&mut self) {
        self.timeouts = 0;
    }

    /// The average delay; `None` before the first measurement.
    pub fn mean(&self) -> Option<Span> {
        self.mean
    }

    /// The time within which nearly all answers arrive, without backoff; zero before the first measurement. It is at
    /// least one and a half times the mean, because a steady delay has almost no deviation.
    pub fn upper_bound(&self) -> Span {
        let mean = self.mean.unwrap_or_default().0;
        Span(mean + (4 * self.deviation.0).max(mean / 2)).min(MAX_TIMEOUT)
    }

    /// The time to add to a timeout that suits a fast network: the [upper bound](Self::upper_bound), up to
    /// [`MAX_ALLOWANCE`]. This is for a delay that is rarely measured, where one outlier would count for a long time.
    pub fn allowance(&self) -> Span {
        self.upper_bound().min(MAX_ALLOWANCE)
    }

    /// How long to wait for an answer: the [upper bound](Self::upper_bound) or `floor`, whichever is longer, doubled
    /// for each timeout. It exceeds [`MAX_TIMEOUT`] only if `floor` does.
    pub fn timeout(&self, floor: Span) -> Span {
        let factor = 1u64.checked_shl(self.timeouts.into()).unwrap_or(u64::MAX);
        Span(self.upper_bound().max(floor).0.saturating_mul(factor)).min(MAX_TIMEOUT).max(floor)
    }
}

/// How to widen a small window for a long delay: by further places, each of which is used only after a pause.
///
/// A small window makes requests share a message, which saves processor time. But when a round trip is long, it fills
/// within a moment, and the requests that follow wait for the rest of the round trip. A larger window alone would fill
/// just as early under more load. With pauses, a delay of 120 ms lets one message leave every 5 ms.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Pace {
    /// At most 24, so a request waits for at most that fraction of the delay.
    pub places: usize,
    /// At least 5 ms, because a shorter wait is not worth a further message.
    pub pause: Span,
}

impl Pace {
    const MIN_PAUSE: Span = Span::from_millis(5);
    const MAX_PLACES: u64 = 24;

    /// The pace for answers that take this long; `None` if they are so quick that the window needs no further place.
    pub fn of(delay: Span) -> Option<Pace> {
        let places = (delay.0 / Pace::MIN_PAUSE.0).min(Pace::MAX_PLACES);
        Some(Pace { places: places as usize, pause: Span(delay.0.checked_div(places)?) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FLOOR: Span = Span::from_millis(10);

    #[test]
    fn the_timeout_follows_a_delay_up_and_down_again() {
        let mut estimate = DelayEstimate::default();
        for (delay, timeout) in [(1, 10), (1_000, 1_500), (1, 10)] {
            for _ in 0..100 {
                estimate.record(Span::from_millis(delay));
            }
            assert!(estimate.timeout(FLOOR).as_millis().abs_diff(timeout) <= 1, "{estimate:?}");
        }
    }

    #[test]
    fn no_delay_and_no_backoff_exceeds_the_limit() {
        let mut estimate = DelayEstimate::default();
        for _ in 0..300 {
            estimate.back_off();
        }
        assert_eq!(estimate.timeout(FLOOR), MAX_TIMEOUT);
        estimate.end_backoff();
        assert_eq!(estimate.timeout(FLOOR), FLOOR);
        estimate.record(Span(u64::MAX));
        assert_eq!(estimate.timeout(FLOOR), MAX_TIMEOUT);
        assert_eq!(estimate.timeout(Span::from_millis(9_000)), Span::from_millis(9_000));
    }
}
