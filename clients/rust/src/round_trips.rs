//! Measures the network's round trip to each node, so that timeouts suit a distant cluster.
//!
//! The measurement is the time to open a TCP connection. The node's kernel answers that, so a busy or paused node
//! prolongs no timeout, and on a fast network all timeouts keep their values.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use drachma_protocol::delay::DelayEstimate;
use drachma_protocol::time::Span;
use tokio::time::{Instant, timeout_at};

/// Timeout for connecting on a fast network. A node that takes longer is unreachable.
const CONNECT_TIMEOUT: Span = Span::from_millis(1_000);
/// Timeout for connecting while nothing is known about the network, and the limit of its backoff.
const MAX_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A request on a new connection takes four round trips: TCP, TLS, Hello and the request. The others are a margin.
const ROUND_TRIPS_PER_CALL: u32 = 6;
/// Maximum number of addresses that are remembered.
const ADDRESSES_LIMIT: usize = 4096;

/// The round trips to the addresses that a client has connected to.
#[derive(Debug, Default)]
pub(crate) struct RoundTrips(Mutex<Estimates>);

#[derive(Debug, Default)]
struct Estimates {
    by_address: BTreeMap<String, DelayEstimate>,
    // The largest of their means.
    slowest: Option<Span>,
}

impl RoundTrips {
    fn estimates(&self) -> MutexGuard<'_, Estimates> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records how long connecting took; `None` if it timed out.
    pub(crate) fn record(&self, address: &str, took: Option<Duration>) {
        let Estimates { by_address, slowest } = &mut *self.estimates();
        if by_address.len() == ADDRESSES_LIMIT {
            by_address.clear();
        }
        let estimate = by_address.entry(address.to_owned()).or_default();
        match took {
            Some(took) => estimate.record(span(took)),
            None => estimate.back_off(),
        }
        *slowest = by_address.values().filter_map(DelayEstimate::mean).max();
    }

    /// The round trip to an address, or else the slowest one known.
    pub(crate) fn to(&self, address: &str) -> Duration {
        let estimates = self.estimates();
        let mean = estimates.by_address.get(address).and_then(DelayEstimate::mean);
        duration(mean.or(estimates.slowest).unwrap_or_default())
    }

    /// The time that the network adds to a request to any node, even on a new connection.
    pub(crate) fn allowance(&self) -> Duration {
        duration(self.estimates().slowest.unwrap_or_default()) * ROUND_TRIPS_PER_CALL
    }

    /// The output of `future`; `None` if `timeout` and the allowance pass first.
    pub(crate) async fn within<T>(&self, timeout: Duration, future: impl Future<Output = T>) -> Option<T> {
        let mut future = pin!(future);
        match Instant::now().checked_add(timeout) {
            Some(end) => self.until(end, &mut future).await,
            None => Some(future.await),
        }
    }

    /// The output of `future`; `None` if `end` and the allowance pass first. The future may itself measure the first
    /// round trip, so the allowance is only determined at `end`.
    pub(crate) async fn until<T>(&self, end: Instant, future: impl Future<Output = T>) -> Option<T> {
        let mut future = pin!(future);
        match timeout_at(end, &mut future).await {
            Ok(output) => Some(output),
            Err(_) => timeout_at(end + self.allowance(), future).await.ok(),
        }
    }

    pub(crate) fn connect_timeout(&self, address: &str) -> Duration {
        let estimates = self.estimates();
        let Some(slowest) = estimates.slowest else { return MAX_CONNECT_TIMEOUT };
        let estimate = estimates.by_address.get(address).copied().unwrap_or_default();
        duration(estimate.timeout(Span(CONNECT_TIMEOUT.0 + slowest.0))).min(MAX_CONNECT_TIMEOUT)
    }
}

pub(crate) fn span(duration: Duration) -> Span {
    Span(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX))
}

pub(crate) fn duration(span: Span) -> Duration {
    Duration::from_micros(span.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_distant_node_is_reached_first_or_beside_a_near_one() {
        let round_trips = RoundTrips::default();
        assert_eq!(round_trips.connect_timeout("far"), MAX_CONNECT_TIMEOUT);
        round_trips.record("near", Some(Duration::ZERO));
        assert_eq!(round_trips.connect_timeout("far"), SECOND);
        round_trips.record("far", None);
        assert_eq!(round_trips.connect_timeout("far"), 2 * SECOND);
        assert_eq!(round_trips.allowance(), Duration::ZERO, "a node that is down prolongs nothing else");
        round_trips.record("far", Some(SECOND));
        assert_eq!(["near", "far", "new"].map(|address| round_trips.to(address)), [Duration::ZERO, SECOND, SECOND]);
        assert_eq!(round_trips.allowance(), 6 * SECOND);
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_gets_the_time_that_its_own_connection_turns_out_to_need() {
        let round_trips = RoundTrips::default();
        let call = async {
            tokio::time::sleep(SECOND).await;
            round_trips.record("far", Some(SECOND));
            tokio::time::sleep(3 * SECOND).await;
        };
        assert_eq!(round_trips.within(2 * SECOND, call).await, Some(()));
        assert_eq!(round_trips.within(2 * SECOND, tokio::time::sleep(9 * SECOND)).await, None);
    }

    #[test]
    fn the_number_of_addresses_is_limited() {
        let round_trips = RoundTrips::default();
        let full = (0..ADDRESSES_LIMIT).map(|number| (number.to_string(), DelayEstimate::default()));
        round_trips.estimates().by_address.extend(full);
        round_trips.record("new", Some(SECOND));
        assert_eq!(round_trips.estimates().by_address.len(), 1);
    }
}
