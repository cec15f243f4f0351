//! Spaces out elections that keep failing.
//!
//! A majority may answer a pre-vote and still be unable to elect: a directory is not admitted, a log may have lost its
//! tail, or a disk hangs. Each attempt then costs a new ballot and a sync on every replica, and ends like the one
//! before. So after a few attempts the pauses double. Pre-votes continue, and any change that could let an election
//! succeed ends the pause.

use std::collections::BTreeSet;

use drachma_protocol::ids::NodeId;
use drachma_protocol::time::{Span, Time};

/// The number of elections in a row that follow each other without a pause. A failover needs one, or two after a tie.
const UNDELAYED_ELECTIONS: u32 = 4;
/// The first and the longest pause, from one election to the next, as doublings of `leader_timeout`.
const MIN_DOUBLINGS: u32 = 2;
const MAX_DOUBLINGS: u32 = 5;

/// The elections that this role has started because it found no leader.
#[derive(Clone, Debug, Default)]
pub(super) struct ElectionBackoff {
    /// The number of pre-votes since the role started.
    pub(super) pre_votes: u64,
    /// The number of elections since the role started.
    pub(super) total: u64,
    // The number of elections since the last reset.
    in_a_row: u32,
    // The earliest time of the next election.
    next: Time,
    // The nodes that have answered the last pre-votes.
    heard: BTreeSet<NodeId>,
}

impl ElectionBackoff {
    /// Counts an election and returns true, unless it is too early for one.
    pub(super) fn admit(&mut self, now: Time, leader_timeout: Span) -> bool {
        if now < self.next {
            return false;
        }
        self.total += 1;
        self.in_a_row = self.in_a_row.saturating_add(1);
        if let Some(delayed) = self.in_a_row.checked_sub(UNDELAYED_ELECTIONS) {
            self.next = now + Span(leader_timeout.0 << delayed.saturating_add(MIN_DOUBLINGS).min(MAX_DOUBLINGS));
        }
        true
    }

    /// Whether the next election is expected to fail like the last ones.
    pub(super) fn is_active(&self) -> bool {
        self.in_a_row >= UNDELAYED_ELECTIONS
    }

    /// Records the response to a pre-vote. A node that was silent before may complete the majority.
    pub(super) fn on_response(&mut self, node: NodeId) {
        // Responders are recorded from one election before the backoff on, so that the usual ones do not end it.
        if self.in_a_row >= UNDELAYED_ELECTIONS - 1 && self.heard.insert(node) && self.is_active() {
            self.reset();
        }
    }

    /// Ends the backoff, because the group has a leader or the next election may go differently.
    pub(super) fn reset(&mut self) {
        if self.in_a_row > 0 {
            *self = ElectionBackoff { pre_votes: self.pre_votes, total: self.total, ..ElectionBackoff::default() };
        }
    }
}
