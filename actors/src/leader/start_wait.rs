//! Delays the first election after a start, because a replica that has just started may run on an old copy of its disk.
//!
//! Such a replica is *unchecked* until a leader has checked that its disk is not an old copy. A quorum that needs an
//! unchecked replica waits for the missing voters and for the other groups, which may remember writes that the copy
//! lacks. The wait begins with the first election in which the replica's process takes part, and later elections do not
//! prolong it.

use std::collections::BTreeMap;

use drachma_protocol::ids::NodeId;
use drachma_protocol::time::Time;

/// The reasons for which a candidate may have to wait after a start.
#[derive(Clone, Debug, Default)]
pub(super) struct StartWait {
    /// Whether the local replica has asked the other groups what they remember, and lacks answers.
    pub(super) awaits_groups: bool,
    unchecked: BTreeMap<NodeId, UncheckedProcess>,
}

#[derive(Clone, Copy, Debug)]
struct UncheckedProcess {
    process_nonce: u64,
    // The start of the first election in which it took part.
    since: Time,
}

impl StartWait {
    pub(super) fn on_unchecked(&mut self, node: NodeId, process_nonce: u64, began: Time) {
        if self.unchecked.get(&node).is_none_or(|known| known.process_nonce != process_nonce) {
            self.unchecked.insert(node, UncheckedProcess { process_nonce, since: began });
        }
    }

    /// When the wait began for the unchecked process on a node.
    pub(super) fn since(&self, node: NodeId) -> Option<Time> {
        self.unchecked.get(&node).map(|process| process.since)
    }
}
