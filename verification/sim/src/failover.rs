//! Measures in simulated time how long a group is unavailable after losing its leader: from the loss to the next
//! response to a client that something is committed.
//!
//! The cluster is one group of three replicas with the default timers, under the load of a few clients. Its network
//! and disks are fast, unless [`Delays`] slow them down. Each measurement is a run of its own. A client tries another node after [`CLIENT_TIMEOUT`] without a
//! response, so the result measures the group and not the clients' timeout.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use drachma_protocol::ids::GroupId;
use drachma_protocol::rng::Rng;
use drachma_protocol::time::Span;

use crate::checkers::Checkers;
use crate::faults::Swarm;
use crate::run::Simulation;
use crate::shape::ClusterShape;
use crate::world::World;

pub use crate::world::LeaderLoss;

/// Time without a response after which a client tries another node, in microseconds.
pub const CLIENT_TIMEOUT: u64 = 10_000;

/// Heartbeat interval and election timeout, as shipped.
const TIMERS: (Span, Span) = (Span::from_millis(75), Span::from_millis(250));

/// Steady delays on top of those of a local network and a fast disk.
#[derive(Clone, Copy, Debug, Default)]
pub struct Delays {
    /// Between any two nodes.
    pub round_trip: Span,
    pub sync: Span,
}

#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Failovers {
    /// Durations of failovers detected by broken connections, in microseconds, ascending.
    pub noticed: Vec<u64>,
    /// Durations of failovers detected only by missing heartbeats.
    pub silent: Vec<u64>,
    /// The number of failovers without any response.
    pub unanswered: u64,
}

/// Measures `count` leader losses from seed `from` on this many threads. Ends early if `stop` says so.
pub fn measure(
    simulation: &Simulation<'_>,
    delays: Delays,
    from: u64,
    count: u64,
    threads: usize,
    stop: &AtomicBool,
) -> Failovers {
    let next = AtomicU64::new(0);
    let found = Mutex::new(Failovers::default());
    let work = || {
        while !stop.load(Ordering::Relaxed) {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= count {
                return;
            }
            let loss = if number.is_multiple_of(2) { LeaderLoss::Noticed } else { LeaderLoss::Silent };
            let length = measure_one(simulation, delays, from.wrapping_add(number), loss);
            let mut found = found.lock().unwrap_or_else(PoisonError::into_inner);
            match (length, loss) {
                (None, _) => found.unanswered += 1,
                (Some(length), LeaderLoss::Noticed) => found.noticed.push(length),
                (Some(length), LeaderLoss::Silent) => found.silent.push(length),
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(work);
        }
    });
    let mut found = found.into_inner().unwrap_or_else(PoisonError::into_inner);
    found.noticed.sort_unstable();
    found.silent.sort_unstable();
    found
}

/// The duration of one failover in microseconds, or nothing if no client had a response within a simulated minute.
pub fn measure_one(simulation: &Simulation<'_>, delays: Delays, seed: u64, loss: LeaderLoss) -> Option<u64> {
    let mut rng = Rng::new(seed);
    let mut swarm = local_network(&mut rng);
    swarm.slowness.round_trip = delays.round_trip.0;
    swarm.slowness.sync = delays.sync.0;
    let role_factory = (simulation.role_factory)(&swarm);
    // At a random point between two heartbeats, long after the group has started.
    let at = 1_000_000 + 10 * (delays.round_trip.0 + delays.sync.0) + rng.below(500_000);
    World::new(&swarm, role_factory.as_ref(), Checkers::none(), &mut rng, 0).measure(GroupId(1), loss, at)
}

fn local_network(rng: &mut Rng) -> Swarm {
    // The shape is drawn after the rest, as everywhere.
    let drawn = Swarm::draw(rng);
    let mut shape = ClusterShape::draw(rng, 1);
    shape.restrict(1, 3);
    (shape.heartbeat, shape.leader_timeout) = TIMERS;
    let mut swarm = drawn.without_faults(shape, 200);
    let clients = &mut swarm.clients;
    clients.mean_pause = 5_000;
    clients.in_flight = 1;
    clients.operations = u64::MAX;
    clients.pace = u64::MAX;
    clients.reads = 0;
    clients.across = 0;
    clients.largest_amount = 1;
    clients.largest_batch = 1;
    clients.timeout = CLIENT_TIMEOUT;
    clients.deadline = 2_000_000;
    swarm.wrong_majority = false;
    swarm.client_count = 8;
    swarm.safety = 60_000_000;
    swarm
}

/// The quantile of `sorted`, which must be ascending, in thousandths.
pub fn quantile(sorted: &[u64], permille: usize) -> Option<u64> {
    let last = sorted.len().checked_sub(1)?;
    sorted.get((sorted.len() * permille / 1000).min(last)).copied()
}

impl fmt::Display for Failovers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kinds = [("connection broken", &self.noticed), ("machine gone", &self.silent)];
        writeln!(f, "{:<18} {:>6} {:>10} {:>10} {:>10}", "leader lost", "times", "median", "p99", "max")?;
        for (name, lengths) in kinds {
            let at = |permille| match quantile(lengths, permille) {
                Some(length) => format!("{}.{:03} ms", length / 1000, length % 1000),
                None => "-".to_owned(),
            };
            writeln!(f, "{name:<18} {:>6} {:>10} {:>10} {:>10}", lengths.len(), at(500), at(990), at(1000))?;
        }
        write!(f, "{} without an answer", self.unanswered)
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::rng::test_rounds;

    use super::*;
    use crate::roles::REAL;

    #[test]
    #[ignore = "slow: ./check.sh slow-tests"]
    fn failover_is_faster_after_a_broken_connection_than_after_silence() {
        const COUNT: u64 = test_rounds(48);
        let few = |threads| measure(&REAL, Delays::default(), 7, COUNT, threads, &AtomicBool::new(false));
        let found = few(1);
        assert_eq!(
            (found.noticed.len(), found.silent.len(), found.unanswered),
            (COUNT as usize / 2, COUNT as usize / 2, 0),
            "{found}"
        );
        let median = |lengths: &[u64]| quantile(lengths, 500).unwrap_or_default();
        assert!(median(&found.noticed) < median(&found.silent), "{found}");
        // A silent leader is suspected no earlier than its timeout, minus the time since the last heartbeat.
        assert!(found.silent[0] > 150_000, "{found}");
        assert_eq!(few(3), found, "the number of threads changes nothing");
    }

    #[test]
    fn a_group_replaces_its_leader_despite_long_links_and_slow_disks() {
        const DETECTION: u64 = 1_000_000;
        for (round_trip, sync) in [(0, 150), (0, 1000), (300, 2), (900, 2), (500, 500)] {
            let delays = Delays { round_trip: Span::from_millis(round_trip), sync: Span::from_millis(sync) };
            for (seed, loss) in [LeaderLoss::Noticed, LeaderLoss::Silent].into_iter().enumerate() {
                let length = measure_one(&REAL, delays, seed as u64, loss);
                let bound = DETECTION + 10 * (delays.round_trip.0 + delays.sync.0);
                assert!(
                    length.is_some_and(|length| length <= bound),
                    "with a round trip of {round_trip} ms and syncs of {sync} ms, a failover took {length:?} µs (seed {seed})"
                );
            }
        }
    }

    #[test]
    fn quantiles_are_of_the_values() {
        let values: Vec<u64> = (1..=100).collect();
        assert_eq!(quantile(&values, 500), Some(51));
        assert_eq!(quantile(&values, 990), Some(100));
        assert_eq!(quantile(&values, 1000), Some(100));
        assert_eq!(quantile(&[], 500), None);
    }
}
