//! Remembers where a group's leader should be, and how long it must rest before it moves of its own accord.

use std::sync::Arc;

use drachma_protocol::ids::NodeId;
use drachma_protocol::message::paxos::StartElection;
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::time::{Span, Time};

use super::common::Common;

/// The rest after a single move. It doubles with each further one, up to about 20 minutes.
const FIRST_REST: Span = Span::from_millis(5_000);
const DOUBLINGS_LIMIT: u8 = 8;
/// Moves are forgotten after this many rests without another.
const RESTS_UNTIL_FORGOTTEN: u64 = 16;
/// How long a leader that was requested counts as preferred. It equals the default of the setting `rest_for`.
const REQUEST_LIFETIME: Span = Span::from_millis(3_600_000);

#[derive(Clone, Debug, Default)]
pub(super) struct LeaderPreference {
    map: Option<Arc<ClusterMap>>,
    // The group's recent moves that a leader has decided on itself, including those that failed, and the last one's
    // time. Each successor gets their number, so the rest grows wherever the leadership goes.
    moves: u8,
    moved_at: Time,
    // Until then, this node counts as preferred, because an operator or the placer has made it the leader.
    requested_until: Time,
}

impl LeaderPreference {
    /// Whether the node has told this role its cluster map.
    pub(super) fn is_known(&self) -> bool {
        self.map.is_some()
    }

    pub(super) fn is_in_preferred_zone(&self, node: NodeId) -> bool {
        self.map.as_ref().is_some_and(|map| map.is_preferred(node))
    }

    pub(super) fn is_requested(&self, now: Time) -> bool {
        now < self.requested_until
    }

    /// Records that an operator or the placer wants this node to lead.
    pub(super) fn on_request(&mut self, now: Time) {
        self.requested_until = now + REQUEST_LIFETIME;
    }

    pub(super) fn end_request(&mut self) {
        self.requested_until = Time(0);
    }

    pub(super) fn is_resting(&self, now: Time) -> bool {
        now < self.moved_at + self.rest()
    }

    /// Begins a longer rest. Returns the number of recent moves, including this one.
    pub(super) fn record_move(&mut self, now: Time) -> u8 {
        self.moves = self.recent_moves(now).saturating_add(1);
        self.moved_at = now;
        self.moves
    }

    /// Handles the leader's request that this node take over.
    pub(super) fn on_start_election(&mut self, message: &StartElection, now: Time) {
        if message.is_requested {
            self.on_request(now);
        }
        if message.recent_moves > 0 {
            self.moves = self.recent_moves(now).max(message.recent_moves);
            self.moved_at = now;
        }
    }

    fn rest(&self) -> Span {
        self.moves.checked_sub(1).map_or(Span(0), |doublings| Span(FIRST_REST.0 << doublings.min(DOUBLINGS_LIMIT)))
    }

    fn recent_moves(&self, now: Time) -> u8 {
        if now.since(self.moved_at).0 < RESTS_UNTIL_FORGOTTEN * self.rest().0 { self.moves } else { 0 }
    }
}

impl Common {
    pub(super) fn on_map(&mut self, map: Arc<ClusterMap>) {
        if let Some(old) = &self.preference.map {
            // A node that has moved to another zone has other usual round trips.
            self.round_trips.retain(|node| old.zone(node).is_none_or(|zone| map.zone(node) == Some(zone)));
            if old.leader_zones != map.leader_zones {
                // An operator's change is no flapping, so it does not wait for the rest.
                self.preference = LeaderPreference::default();
            }
        }
        self.preference.map = Some(map);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rest_grows_up_to_a_limit_and_is_short_again_after_a_quiet_time() {
        let mut preference = LeaderPreference::default();
        let mut now = Time(0);
        let mut rests = Vec::new();
        for _ in 0..300 {
            assert!(!preference.is_resting(now));
            preference.record_move(now);
            rests.push(preference.rest().as_millis() / 1_000);
            now = now + preference.rest();
        }
        assert_eq!(rests[..3], [5, 10, 20]);
        assert_eq!(rests.last(), Some(&1_280));
        assert_eq!(preference.record_move(now + Span::from_millis(6 * 3_600_000)), 1);
    }
}
