//! Chooses the node that gets a failpoint.

use drachma_protocol::ids::NodeId;
use drachma_protocol::message::faults::{Failpoint, FailpointStep};
use drachma_protocol::rng::Rng;

#[derive(Clone, Copy, Debug)]
pub(super) struct ArmedFailpoint {
    pub(super) node: NodeId,
    /// Whether the script leaves the choice of the node open.
    pub(super) is_for_any_node: bool,
    pub(super) failpoint: Failpoint,
    /// For how many microseconds the node that triggers it stays down or paused.
    pub(super) length: u64,
}

impl ArmedFailpoint {
    /// Moves to a node that will reach the failpoint soon, unless its own will. Another fault may stop or depose a
    /// leader first, and a follower would keep a leader's failpoint for the rest of the run.
    pub(super) fn retarget(&mut self, running: &[NodeId], leaders: &[NodeId], rng: &mut Rng) {
        let needs_follower = matches!(self.failpoint.step, FailpointStep::Promise | FailpointStep::Accepted);
        let mut candidates = running.to_vec();
        candidates.retain(|node| leaders.contains(node) != needs_follower);
        if self.is_for_any_node && !candidates.is_empty() && !candidates.contains(&self.node) {
            self.node = candidates[rng.below(candidates.len() as u64) as usize];
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failpoint_for_any_node_leaves_a_node_that_cannot_reach_it() {
        let [n1, n2, n3] = [1, 2, 3].map(NodeId);
        let target = |step, is_for_any_node, running: &[NodeId], leaders: &[NodeId]| {
            let failpoint = Failpoint { step, before: false, pause: false };
            let mut armed = ArmedFailpoint { node: n1, is_for_any_node, failpoint, length: 0 };
            armed.retarget(running, leaders, &mut Rng::new(1));
            armed.node
        };
        assert_eq!(target(FailpointStep::Prepare, true, &[n1, n2, n3], &[n1, n2, n3]), n1, "it still leads");
        assert_eq!(target(FailpointStep::Prepare, true, &[n2, n3], &[n1, n3]), n3, "it was killed");
        assert_eq!(target(FailpointStep::Prepare, true, &[n1, n2, n3], &[n2]), n2, "it was deposed");
        assert_eq!(target(FailpointStep::Accepted, true, &[n1, n2], &[n1]), n2, "it was elected");
        assert_eq!(target(FailpointStep::Prepare, true, &[n2, n3], &[n1]), n1, "there is no other leader yet");
        assert_eq!(target(FailpointStep::Prepare, false, &[n1, n2, n3], &[n2]), n1, "the script names it");
    }
}
