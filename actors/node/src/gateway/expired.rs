//! Hands leaderships over once the node's certificate has expired.
//!
//! Its open links stay up, so it could keep leading, but clients can no longer connect to it.
//!
//! A node does not know its peers' current certificates. So it offers each leadership to the next voters in turn, and
//! a successor with the same problem passes it on. The pauses grow, because all certificates may have expired, and
//! the clients that are still connected need a steady leader.

use std::collections::BTreeMap;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::placement::cluster::GroupFact;
use drachma_protocol::time::{Span, Time};

const FIRST_PAUSE: Span = Span::from_millis(2_000);
/// The pause doubles this many times, to about four minutes.
const DOUBLINGS: usize = 7;

/// The handovers that a node has attempted since its certificate expired.
#[derive(Default)]
pub(super) struct ExpiredHandovers {
    groups: BTreeMap<GroupId, Attempts>,
}

#[derive(Default)]
struct Attempts {
    count: usize,
    next: Time,
}

impl ExpiredHandovers {
    /// The voter that should take a group over from its `leader`; `None` during a pause, or if no other can lead.
    pub(super) fn successor(&mut self, leader: NodeId, fact: &GroupFact, now: Time) -> Option<NodeId> {
        let can_lead = |node: &NodeId| *node != leader && !fact.witnesses.contains(node);
        let mut others: Vec<NodeId> = fact.voters.iter().copied().filter(can_lead).collect();
        others.sort_by_key(|node| (*node < leader, *node));
        let attempts = self.groups.entry(fact.group).or_default();
        if others.is_empty() || now < attempts.next {
            return None;
        }
        let successor = others[attempts.count % others.len()];
        attempts.next = now + Span(FIRST_PAUSE.0 << attempts.count.min(DOUBLINGS));
        attempts.count += 1;
        Some(successor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_other_full_voter_gets_a_turn_after_growing_pauses() {
        let fact = GroupFact::bootstrap(GroupId(1), [1, 2, 3, 4].map(NodeId).to_vec(), vec![NodeId(4)]);
        let mut handovers = ExpiredHandovers::default();
        let mut offer = |second: u64| {
            let successor = handovers.successor(NodeId(2), &fact, Time(second * 1_000_000))?;
            Some((second, successor.0))
        };
        assert_eq!((0..30).filter_map(&mut offer).collect::<Vec<_>>(), [(0, 3), (2, 1), (6, 3), (14, 1)]);
        assert!((30..3_600).filter_map(offer).count() < 20);

        let alone = GroupFact::bootstrap(GroupId(2), vec![NodeId(2)], Vec::new());
        assert_eq!(handovers.successor(NodeId(2), &alone, Time(0)), None);
    }
}
