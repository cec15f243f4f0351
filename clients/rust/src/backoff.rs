//! Exponential backoff with jitter, so that clients that were refused together do not retry together.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::time::Duration;

/// The pauses between attempts: each longer than the last, up to a limit.
#[derive(Clone, Debug)]
pub(crate) struct Backoff {
    min: Duration,
    max: Duration,
    // Each pause is longer than the last by `1 / divisor` of it.
    divisor: u32,
    nominal: Duration,
}

impl Backoff {
    /// Pauses that double from `min` to `max`.
    pub(crate) fn new(min: Duration, max: Duration) -> Backoff {
        Backoff { min, max, divisor: 1, nominal: min.min(max) }
    }

    /// The pauses between attempts of a request.
    pub(crate) fn for_requests() -> Backoff {
        Backoff::new(Duration::from_millis(2), Duration::from_millis(200))
    }

    /// The pauses while a shard is handed over. They grow slowly, so that they add at most a third to the wait.
    pub(crate) fn for_moves() -> Backoff {
        Backoff { divisor: 3, ..Backoff::for_requests() }
    }

    /// The next pause: between half of its nominal length and all of it.
    pub(crate) fn pause(&mut self) -> Duration {
        let nominal = self.nominal;
        self.nominal = nominal.saturating_add(nominal / self.divisor).min(self.max);
        let half = nominal / 2;
        let spread = u64::try_from(half.as_micros()).unwrap_or(u64::MAX).saturating_add(1);
        half + Duration::from_micros(random() % spread)
    }

    /// Starts over with the shortest pause, after progress.
    pub(crate) fn reset(&mut self) {
        self.nominal = self.min.min(self.max);
    }
}

/// 64 random bits from the source with which the standard library seeds its hash maps.
pub(crate) fn random() -> u64 {
    RandomState::new().build_hasher().finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_to_the_limit_and_stay_within_their_bounds() {
        let mut backoff = Backoff::for_requests();
        for nominal in [2u64, 4, 8, 16, 32, 64, 128, 200, 200, 200] {
            let pause = backoff.pause();
            let nominal = Duration::from_millis(nominal);
            assert!(nominal / 2 <= pause && pause <= nominal, "{pause:?} of {nominal:?}");
        }
        backoff.reset();
        assert!(backoff.pause() <= Duration::from_millis(2));
    }

    #[test]
    fn a_request_that_waits_for_a_move_adds_little_to_the_wait() {
        let mut backoff = Backoff::for_moves();
        let mut waited = Duration::ZERO;
        while waited < Duration::from_millis(45) {
            waited += backoff.pause();
        }
        assert!(waited < Duration::from_millis(80), "{waited:?}");
    }

    #[test]
    fn a_thousand_tries_do_not_overflow() {
        let mut backoff = Backoff::for_requests();
        assert!((0..1000).all(|_| backoff.pause() <= Duration::from_millis(200)));
    }
}
