//! Determines when a request is also sent to another node, because the first one does not respond, and limits how often
//! that happens.
//!
//! The delay follows the measured latency, like TCP's retransmission timeout (RFC 6298), so an overloaded cluster,
//! which responds slowly, gets no additional requests. The budget is a leaky bucket: at most [`BURST`] additional
//! requests at once, and on average one per [`INTERVAL`], for all requests of a client together.

use std::time::Duration;

use drachma_protocol::delay::DelayEstimate;
use tokio::time::Instant;

use crate::round_trips::{duration, span};

/// The delay before anything was measured.
const INITIAL_DELAY: Duration = Duration::from_millis(50);
/// The minimum delay, because a node may well pause for less.
const MIN_DELAY: Duration = Duration::from_millis(30);
/// The maximum delay, unless the network alone takes longer.
const MAX_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of additional requests at once.
const BURST: u32 = 32;
/// Average interval between additional requests.
const INTERVAL: Duration = Duration::from_millis(10);

/// The latency of a cluster, and the budget for additional requests.
#[derive(Debug)]
pub(crate) struct Hedging {
    latency: DelayEstimate,
    // No response can come much sooner.
    network_time: Duration,
    budget: RetryBudget,
}

/// A budget for additional requests.
#[derive(Debug)]
pub(crate) struct RetryBudget {
    // When it will be full again.
    full_at: Instant,
}

impl Hedging {
    /// For a cluster whose nearest known node has this round trip.
    pub(crate) fn new(round_trip: Duration) -> Hedging {
        Hedging { latency: DelayEstimate::default(), network_time: round_trip * 3 / 2, budget: RetryBudget::new() }
    }

    pub(crate) fn record_latency(&mut self, latency: Duration) {
        self.latency.record(span(latency));
    }

    /// How long to wait for a node before another one gets the request, too.
    pub(crate) fn delay(&self) -> Duration {
        self.latency_bound().clamp(MIN_DELAY, MAX_DELAY).max(self.network_time)
    }

    /// A duration that hardly any response exceeds.
    pub(crate) fn latency_bound(&self) -> Duration {
        self.latency.mean().map_or(INITIAL_DELAY, |_| duration(self.latency.upper_bound()))
    }

    /// The time to add to a short timeout for a request to a leader.
    pub(crate) fn allowance(&self) -> Duration {
        duration(self.latency.allowance())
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
        let mut hedging = Hedging::new(Duration::ZERO);
        assert_eq!(hedging.delay(), INITIAL_DELAY);
        for _ in 0..50 {
            hedging.record_latency(Duration::from_micros(600));
        }
        assert_eq!(hedging.delay(), MIN_DELAY);
        for _ in 0..50 {
            hedging.record_latency(Duration::from_millis(150));
        }
        assert!((220..230).contains(&hedging.delay().as_millis()), "{:?}", hedging.delay());
        for _ in 0..50 {
            hedging.record_latency(Duration::from_secs(3));
        }
        assert_eq!(hedging.delay(), MAX_DELAY);
        assert_eq!(Hedging::new(Duration::from_secs(1)).delay(), Duration::from_millis(1_500));
    }

    #[tokio::test(start_paused = true)]
    async fn the_budget_is_spent_and_fills_again() {
        let mut hedging = Hedging::new(Duration::ZERO);
        assert_eq!((0..1000).filter(|_| hedging.take()).count(), BURST as usize);
        advance(INTERVAL * 3).await;
        assert_eq!((0..1000).filter(|_| hedging.take()).count(), 3);
        advance(Duration::from_secs(3600)).await;
        assert_eq!((0..1000).filter(|_| hedging.take()).count(), BURST as usize);
    }
}
