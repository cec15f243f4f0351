//! Notices leaders that do not last.

use std::collections::VecDeque;

use drachma_protocol::message::operator::LeaderStatus;
use drachma_protocol::time::Time;

use super::RECENT;
use crate::monitor::group_view::has_leader;

/// The number of failovers within [`RECENT`] that is reported.
const FAILOVERS_THRESHOLD: usize = 5;

/// The elections that a node has started in one group.
#[derive(Debug, Default)]
pub(super) struct ElectionTracker {
    // Their number when the node last had a leader.
    before: u64,
    // The times at which the group regained a leader after such elections.
    failovers: VecDeque<Time>,
}

impl ElectionTracker {
    /// Takes in the present status; returns the problem's text, if there is one. An outage counts as one failover once
    /// it has ended, however many elections failed during it.
    pub(super) fn check(&mut self, now: Time, status: &LeaderStatus) -> Option<String> {
        self.failovers.retain(|at| now.since(*at) < RECENT);
        if has_leader(status) && std::mem::replace(&mut self.before, status.elections) < status.elections {
            self.failovers.push_back(now);
        }
        let failovers = self.failovers.len();
        (failovers >= FAILOVERS_THRESHOLD)
            .then(|| format!("has started an election after losing the leader {failovers} times in two minutes"))
    }
}
