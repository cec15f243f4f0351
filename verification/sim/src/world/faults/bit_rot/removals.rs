//! Checks that a leader refuses to remove a running replica while another one has a *hole*: damaged data that it must
//! repair from a peer. Also requests such removals, to provoke the mistake.

use drachma_actors::role::{Input, Message};
use drachma_protocol::ids::{NodeId, Origin};
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::client::{Call, Request};
use drachma_protocol::message::members::{FollowerStatus, MembersCall};
use drachma_protocol::message::operator::OperatorCall;

use super::BitRot;
use crate::checkers::ViolationClass;
use crate::draw::pick;
use crate::world::cluster::Cluster;
use crate::world::context::Context;
use crate::world::operators::members::MemberOperator;

/// An input of a leader that concerns this rule.
pub(crate) enum RemovalTrigger {
    /// The replica on this node reports a hole.
    Hole(NodeId),
    /// A request removes these nodes, and adds no full replica.
    Removal(Origin, Vec<NodeId>),
}

impl RemovalTrigger {
    pub(crate) fn from_input(input: &Input) -> Option<RemovalTrigger> {
        match input {
            Input::Message { from, message: Message::Paxos(PaxosMessage::HeartbeatAck(ack)) } if ack.has_hole => {
                Some(RemovalTrigger::Hole(from.node))
            }
            Input::Request {
                origin,
                request: Request { call: Call::Operator(OperatorCall::ChangeMembers(call)), .. },
                ..
            } if call.add.is_empty() => Some(RemovalTrigger::Removal(*origin, call.remove.clone())),
            _ => None,
        }
    }

    /// Runs after the role's step, in which it has responded to `answered`.
    pub(crate) fn check(
        self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        member_operator: &mut MemberOperator,
        bit_rot: &mut BitRot,
        (node, role_slot): (usize, usize),
        answered: &[Origin],
    ) {
        let hosted = &cluster.nodes[node].role_slots[role_slot];
        let address = hosted.address;
        let Some(status) = hosted.role.status() else { return };
        let Some(members) = &status.members else { return };
        let running = || status.followers.iter().filter(|follower| follower.is_heard && follower.votes);
        match self {
            RemovalTrigger::Hole(damaged) => {
                let others: Vec<_> = running()
                    .map(|follower| follower.node)
                    .filter(|peer| ![damaged, address.node].contains(peer))
                    .collect();
                let rng = &mut bit_rot.rng;
                if ctx.swarm.members.is_some() && !ctx.healed && !others.is_empty() && rng.chance(20) {
                    let remove = vec![pick(rng, &others)];
                    let call = MembersCall { after: members.last, remove, even: true, ..MembersCall::default() };
                    member_operator.order_members(ctx, cluster, address.group, call);
                }
            }
            // An immediate response is a refusal: an accepted request is answered only once it is in the log.
            RemovalTrigger::Removal(origin, _) if answered.contains(&origin) => {}
            RemovalTrigger::Removal(_, leaving) => {
                let needs_repair = |follower: &&FollowerStatus| {
                    follower.has_hole && !members.is_witness(follower.node) && !leaving.contains(&follower.node)
                };
                if let Some((damaged, source)) =
                    running().find(needs_repair).zip(running().find(|follower| leaving.contains(&follower.node)))
                {
                    let text = format!("{} removes {}, while {} has a hole", address.group, source.node, damaged.node);
                    ctx.fail("members", ViolationClass::Safety, text);
                }
            }
        }
    }
}
