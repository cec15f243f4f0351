//! Remembers which voters this node's elections have found on old copies of their disks, so that operators see it.
//!
//! Such a voter does not count, so its group may stay without a leader although a majority of its nodes runs. No
//! decision depends on this record: each election compares the promises anew.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::NodeId;
use drachma_protocol::time::{Span, Time};

use crate::paxos::peer_progress::AcceptedPosition;

/// How long it is reported that a group has continued on a majority of old copies.
const RESUMED_REPORTED_FOR: Span = Span::from_millis(24 * 3_600_000);

#[derive(Clone, Debug, Default)]
pub(super) struct OldCopies {
    // Each voter with the position that it showed.
    found: BTreeMap<NodeId, AcceptedPosition>,
    // The majority on which the group has continued, and when its report ends.
    resumed: BTreeSet<NodeId>,
    resumed_until: Time,
}

impl OldCopies {
    pub(super) fn nodes(&self, now: Time) -> Vec<NodeId> {
        let mut nodes: BTreeSet<NodeId> = self.found.keys().copied().collect();
        nodes.extend(self.resumed.iter().filter(|_| now < self.resumed_until));
        nodes.into_iter().collect()
    }

    pub(super) fn add(&mut self, node: NodeId, shown: AcceptedPosition) {
        self.found.insert(node, shown);
    }

    /// Handles a voter's promise. Without a leader its position only changes if it has got another disk.
    pub(super) fn on_promise(&mut self, node: NodeId, shown: AcceptedPosition) {
        self.found.retain(|other, known| *other != node || *known == shown);
    }

    /// A leader dismisses the old copies, which the group's members then show.
    pub(super) fn on_leader(&mut self) {
        self.found.clear();
    }

    /// This node has won an election although these nodes are a majority. They may have chosen entries among
    /// themselves that no disk has any more.
    pub(super) fn on_resumed(&mut self, nodes: BTreeSet<NodeId>, now: Time) {
        self.resumed = nodes;
        self.resumed_until = now + RESUMED_REPORTED_FOR;
    }
}
