//! Compares the states of the replicas. All of them apply the same entries, so they must be equal at the same position.
//! If they are not, a disk, memory or the program has failed, and it is unknown which balance is right.
//!
//! Replicas compute a digest of their state at agreed positions, and after a period without entries. They report the
//! last one in each response to a heartbeat. If two digests differ, the group stops writing until they agree again, or
//! the wrong replica has been replaced. No state is discarded or preferred, but operators see which nodes differ.

use std::collections::BTreeMap;

use drachma_protocol::ids::{NodeId, Slot};
use drachma_protocol::message::paxos::StateDigest;
use drachma_protocol::planted::planted;
use drachma_protocol::quorum::Quorum;

use crate::leader::common::Context;
use crate::role::Event;

/// Number of digests kept per node, because one may be a few positions behind the others.
const DIGESTS_PER_NODE: usize = 4;

/// The digests reported by the replicas.
#[derive(Clone, Debug, Default)]
pub(super) struct Digests {
    // The last digests of each node, the newest at the end.
    reported: BTreeMap<NodeId, Vec<StateDigest>>,
    diverged: Vec<NodeId>,
}

impl Digests {
    /// The nodes whose states differ: the minority, or all if there is no majority. Empty if all agree.
    pub(super) fn diverged(&self) -> &[NodeId] {
        &self.diverged
    }

    /// Handles a digest in a response to a heartbeat. Returns whether the set of diverged nodes has changed.
    pub(super) fn on_digest(&mut self, node: NodeId, digest: StateDigest, cx: &mut Context<'_>) -> bool {
        planted!(Bug::DigestIgnored => return false, else {});
        let before = self.diverged.clone();
        self.record(node, digest, cx.common.majority());
        if self.diverged == before {
            return false;
        }
        let slot = digest.slot;
        if self.diverged.is_empty() {
            let detail = format!("the replicas agree again after {slot} entries: writing resumes");
            cx.effects.notice(Event::Agreed, detail);
        } else {
            let names = self.diverged.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
            let detail = format!("the state of {names} differs after {slot} entries: the group writes nothing more");
            cx.effects.notice(Event::Diverged, detail);
        }
        true
    }

    /// Records a digest. A second one for the same position replaces the first, because the replica may have restarted.
    fn record(&mut self, node: NodeId, digest: StateDigest, quorum: Quorum) {
        let reported = self.reported.entry(node).or_default();
        if reported.last() == Some(&digest) {
            return;
        }
        reported.retain(|other| other.slot != digest.slot);
        reported.push(digest);
        reported.drain(..reported.len().saturating_sub(DIGESTS_PER_NODE));
        self.compare(quorum);
    }

    /// Removes the digests of a node whose replica was replaced.
    pub(super) fn forget(&mut self, node: NodeId, quorum: Quorum) {
        self.reported.remove(&node);
        self.compare(quorum);
    }

    pub(super) fn check(&self) {
        assert!(self.diverged.iter().all(|node| self.reported.contains_key(node)), "only reported states differ");
    }

    /// Compares each node with the others at the last position that it shares with any of them. Earlier differences do
    /// not matter once the states are equal.
    fn compare(&mut self, quorum: Quorum) {
        let shared = |node: &NodeId| {
            let others = || self.reported.iter().filter(|(other, _)| *other != node).flat_map(|(_, reported)| reported);
            let slots = self.reported[node].iter().map(|digest| digest.slot);
            slots.filter(|slot| others().any(|other| other.slot == *slot)).max()
        };
        let mut diverged = Vec::new();
        for slot in self.reported.keys().filter_map(shared) {
            let values = self.at(slot);
            let majority_value =
                values.values().find(|value| quorum.is_quorum(values.values().filter(|other| other == value).count()));
            let is_odd = |value: &u128| majority_value != Some(value);
            if values.values().any(|value| Some(value) != values.values().next()) {
                diverged.extend(values.iter().filter(|(_, value)| is_odd(value)).map(|(node, _)| *node));
            }
        }
        diverged.sort_unstable();
        diverged.dedup();
        self.diverged = diverged;
    }

    fn at(&self, slot: Slot) -> BTreeMap<NodeId, u128> {
        let at_slot = |reported: &Vec<StateDigest>| {
            reported.iter().find(|digest| digest.slot == slot).map(|digest| digest.digest)
        };
        self.reported.iter().filter_map(|(node, reported)| Some((*node, at_slot(reported)?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NONE: [u16; 0] = [];

    /// The nodes that differ after these reports, each with a node, a slot and a digest.
    fn differ(reported: &[(u16, u64, u128)]) -> Vec<u16> {
        let mut digests = Digests::default();
        for (node, slot, digest) in reported {
            digests.record(NodeId(*node), StateDigest { slot: Slot(*slot), digest: *digest }, Quorum::new(3));
        }
        digests.diverged().iter().map(|node| node.0).collect()
    }

    #[test]
    fn the_minority_counts_as_diverged_or_all_if_there_is_no_majority() {
        assert_eq!(differ(&[(1, 8, 7), (2, 8, 7), (3, 8, 7)]), NONE);
        assert_eq!(differ(&[(1, 8, 7), (2, 8, 7), (3, 8, 6)]), [3]);
        assert_eq!(differ(&[(1, 8, 7), (3, 8, 6)]), [1, 3]);
        assert_eq!(differ(&[(1, 8, 5), (2, 8, 6), (3, 8, 7)]), [1, 2, 3]);
        assert_eq!(differ(&[(1, 8, 7), (2, 9, 6), (3, 10, 5)]), NONE, "states after different numbers of entries");
    }

    #[test]
    fn a_difference_stays_until_the_node_shows_the_same_again() {
        let odd = [(1, 8, 7), (2, 8, 7), (3, 8, 6), (1, 9, 1), (2, 9, 1)];
        assert_eq!(differ(&odd), [3], "the difference remains when only the others continue");
        assert_eq!(differ(&[&odd[..], &[(3, 9, 1)]].concat()), NONE);
        assert_eq!(differ(&[&odd[..], &[(3, 8, 7)]].concat()), NONE, "the node was restarted with a new state");
    }

    #[test]
    fn digests_of_a_replaced_replica_are_forgotten() {
        let mut digests = Digests::default();
        for (node, digest) in [(1, 7), (2, 7), (3, 6)] {
            digests.record(NodeId(node), StateDigest { slot: Slot(8), digest }, Quorum::new(3));
        }
        digests.forget(NodeId(3), Quorum::new(3));
        assert!(digests.diverged().is_empty());
    }
}
