//! Simulates an operator who keeps handing over leaderships during the run: to a given node, to the most
//! up-to-date one, or to one that already leads, is down, or has no replica of the group. Its responses prove nothing;
//! the clients' responses do.

use std::collections::BTreeMap;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::client::{Call, Request};
use drachma_protocol::message::operator::{LeaderHandoverCall, OperatorCall};
use drachma_protocol::rng::Rng;

use crate::draw::{exponential, pick};
use crate::shape::ClusterShape;

/// An operator who hands over leaderships at random.
pub struct LeaderMover {
    rng: Rng,
    last_correlation: u64,
}

impl LeaderMover {
    pub fn new(rng: Rng) -> LeaderMover {
        LeaderMover { rng, last_correlation: 0 }
    }

    /// How long until the next move, in microseconds.
    pub fn pause(&mut self, mean: u64) -> u64 {
        1 + exponential(&mut self.rng, mean)
    }

    /// The node to ask, the correlation id, and the request. Mostly the known leader is asked.
    pub fn next_request(
        &mut self,
        shape: &ClusterShape,
        leaders: &BTreeMap<GroupId, NodeId>,
    ) -> (NodeId, u64, Request) {
        self.last_correlation += 1;
        let (group, nodes) = &shape.groups[self.rng.below(shape.groups.len() as u64) as usize];
        let known = leaders.get(group).copied().filter(|_| self.rng.chance(90));
        let node = known.unwrap_or_else(|| pick(&mut self.rng, nodes));
        let target = match self.rng.below(20) {
            0..=3 => None,
            4 => Some(pick(&mut self.rng, &shape.nodes())),
            _ => Some(pick(&mut self.rng, nodes)),
        };
        let call = Call::Operator(OperatorCall::LeaderHandover(LeaderHandoverCall { target }));
        (node, self.last_correlation, Request { group: *group, call })
    }
}
