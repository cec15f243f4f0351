//! Measures how long the replicas take to answer during an election, so that its deadlines suit the network and the
//! disks.
//!
//! A promise takes a round trip and two syncs, which may be far longer than `leader_timeout`. A fixed deadline would
//! then end every election just before its answers arrive. So an answer still counts as a measurement if it comes too
//! late, and the next attempt waits long enough. Silence prolongs nothing, because the replica may simply be down.
//!
//! Everything is forgotten once this node serves or hears another leader, so elections become quick again when the
//! delays end. Winning is not enough: a winner that is deposed at once must leave its rival as much time as it took.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use drachma_protocol::delay::MAX_TIMEOUT;
use drachma_protocol::ids::{Ballot, NodeId};
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Span, Time};

/// The number of expired requests whose answers are still recognised.
const EXPIRED_REQUESTS: usize = 16;

/// A request of an election, to all voters.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum ElectionRequest {
    PreVote { round: u64 },
    Prepare(Ballot),
}

/// A request, and who has answered it. Only a node's first answer is measured, because requests are repeated: a
/// candidate that keeps asking would otherwise keep prolonging its own deadline.
#[derive(Clone, Debug)]
struct Request {
    name: ElectionRequest,
    first_sent: Time,
    answered: BTreeSet<NodeId>,
}

/// The response times since the group last had a leader.
#[derive(Clone, Debug, Default)]
pub(super) struct ResponseTimes {
    by_node: BTreeMap<NodeId, Span>,
    // The latest requests whose deadlines have passed.
    expired: VecDeque<Request>,
}

impl ResponseTimes {
    /// Twice the slowest response time, up to [`MAX_TIMEOUT`]; zero without a measurement.
    pub(super) fn timeout(&self) -> Span {
        let slowest = self.by_node.values().copied().max().unwrap_or_default();
        planted!(Bug::FixedElectionDeadline => Span(0), else Span(slowest.0.saturating_mul(2)).min(MAX_TIMEOUT))
    }

    /// The response time of a node; zero without a measurement.
    pub(super) fn of(&self, node: NodeId) -> Span {
        self.by_node.get(&node).copied().unwrap_or_default()
    }

    /// Records the time that a node took for its first promise of a ballot. It replaces the earlier times, because
    /// their cause may be gone.
    pub(super) fn on_promise(&mut self, node: NodeId, took: Span) {
        self.by_node.insert(node, took);
    }

    /// Remembers a request whose deadline has passed, with the nodes that have answered it in time.
    pub(super) fn on_expired(&mut self, name: ElectionRequest, first_sent: Time, answered: BTreeSet<NodeId>) {
        if self.expired.len() == EXPIRED_REQUESTS {
            self.expired.pop_front();
        }
        self.expired.push_back(Request { name, first_sent, answered });
    }

    /// Handles an answer that is not for the current request. Returns whether it is for an expired one.
    pub(super) fn on_late_answer(&mut self, node: NodeId, name: ElectionRequest, now: Time) -> bool {
        let Some(request) = self.expired.iter_mut().find(|request| request.name == name) else { return false };
        if request.answered.insert(node) {
            // A quick pre-vote must not replace the time of a promise, which includes the disk's.
            let known = self.by_node.entry(node).or_default();
            *known = now.since(request.first_sent).max(*known);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const N2: NodeId = NodeId(2);

    #[test]
    fn only_an_answer_to_an_expired_request_prolongs_the_timeout() {
        let [first, other] = [1, 2].map(|round| ElectionRequest::PreVote { round });
        let mut times = ResponseTimes::default();
        times.on_expired(first, Time(0), BTreeSet::new());
        assert!(!times.on_late_answer(N2, other, Time(900_000)));
        assert_eq!(times.timeout(), Span(0));
        assert!(times.on_late_answer(N2, first, Time(900_000)));
        assert_eq!(times.timeout(), Span::from_millis(1_800));
    }

    #[test]
    fn the_answer_to_a_repeated_request_measures_nothing() {
        let request = ElectionRequest::PreVote { round: 1 };
        let mut times = ResponseTimes::default();
        times.on_expired(request, Time(0), BTreeSet::from([N2]));
        assert!(times.on_late_answer(N2, request, Time(900_000)));
        assert_eq!(times.timeout(), Span(0));
    }

    #[test]
    fn the_timeout_is_limited_and_shrinks_with_the_next_promise_of_the_slow_node() {
        let mut times = ResponseTimes::default();
        times.on_promise(N2, Span::from_millis(60_000));
        times.on_promise(NodeId(3), Span::from_millis(1));
        assert_eq!(times.timeout(), MAX_TIMEOUT);
        times.on_promise(N2, Span::from_millis(3));
        assert_eq!(times.timeout(), Span::from_millis(6));
    }
}
