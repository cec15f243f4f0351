//! Determines when a request is also sent to another node, because the first one does not respond, and limits how often
//! that happens.
//!
//! The delay follows the measured latency, like TCP's retransmission timeout (RFC 6298), so an overloaded cluster,
//! which responds slowly, gets no additional requests. The budget is a leaky bucket: at most [`BURST`] additional
//! requests at once, and on average one per [`INTERVAL`], for all requests of a client together.

use std::time::Duration;

use tokio::time::Instant;

/// The delay before anything was measured.
const INITIAL_DELAY: Duration = Duration::from_millis(50);
/// The minimum delay, because a node may well pause for less.
const MIN_DELAY: Duration = Duration::from_millis(30);
const MAX_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of additional requests at once.
const BURST: u32 = 32;
/// Average interval between additional requests.
const INTERVAL: Duration = Duration::from_millis(10);

/// The latency of a cluster, and the budget for additional requests.
#[derive(Debug)]
pub(crate) struct Hedging {
    // `None` before the first measurement.
    latency: Option<Latency>,
    budget: RetryBudget,
}

/// Moving averages, with the weights that TCP uses for its round-trip time (RFC 6298).
#[derive(Clone, Copy, Debug)]
struct Latency {
    mean: Duration,
    deviation: Duration,
}

/// A budget for additional requests.
#[derive(Debug)]
pub(crate) struct RetryBudget {
    // When it will be full again.
    full_at: Instant,
}

impl Hedging {
    pub(crate) fn new() -> Hedging {
        Hedging { latency: None, budget: RetryBudget::new() }
    }

    pub(crate) fn record_latency(&mut self, latency: Duration) {
        let Latency { mean, deviation } = self.latency.unwrap_or(Latency { mean: latency, deviation: latency / 2 });
        let error = latency.abs_diff(mean);
        self.latency = Some(Latency { mean: (mean * 7 + latency) / 8, deviation: (deviation * 3 + error) / 4 });
    }

    /// How long to wait for a node before another one gets the request, too.
    pub(crate) fn delay(&self) -> Duration {
        self.latency_bound().clamp(MIN_DELAY, MAX_DELAY)
    }

    /// A duration that hardly any response exceeds.
    pub(crate) fn latency_bound(&self) -> Duration {
        self.latency.map_or(INITIAL_DELAY, |latency| latency.mean + latency.deviation * 4)
    }

    /// As [`RetryBudget::take`].
    pub(crate) fn take(&mut self) -> bool {
        self.budget.take()
    }
}

impl RetryBudget {
    pub(crate) fn new() -> RetryBudget {
        RetryBudget { full_at: Instant::now() }
    }

    /// Takes an additional request from the budget; returns false if it is used up.
    pub(crate) fn take(&mut self) -> bool {
        let now = Instant::now();
        let full_at = self.full_at.max(now) + INTERVAL;
        let is_available = full_at - now <= INTERVAL * BURST;
        if is_available {
            self.full_at = full_at;
        }
        is_available
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_delay_follows_the_latency_within_its_bounds() {
        let mut hedging = Hedging::new();
        assert_eq!(hedging.delay(), INITIAL_DELAY);
        for _ in 0..50 {
            hedging.record_latency(Duration::from_micros(600));
        }
        assert_eq!(hedging.delay(), MIN_DELAY);
        for _ in 0..50 {
            hedging.record_latency(Duration::from_millis(150));
        }
        assert!((150..200).contains(&hedging.delay().as_millis()), "{:?}", hedging.delay());
        for _ in 0..50 {
            hedging.record_latency(Duration::from_secs(3));
        }
        assert_eq!(hedging.delay(), MAX_DELAY);
    }

    #[tokio::test(start_paused = true)]
    async fn the_budget_is_spent_and_fills_again() {
        let mut hedging = Hedging::new();
        assert_eq!((0..1000).filter(|_| hedging.take()).count(), BURST as usize);
        advance(INTERVAL * 3).await;
        assert_eq!((0..1000).filter(|_| hedging.take()).count(), 3);
        advance(Duration::from_secs(3600)).await;
        assert_eq!((0..1000).filter(|_| hedging.take()).count(), BURST as usize);
    }
}
