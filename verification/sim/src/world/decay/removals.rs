//! Tempts a leader that knows of a hole to remove a running replica, and checks that it refuses (hazard D16).

use drachma_protocol::ids::{NodeId, Origin};
use drachma_protocol::message::client::{Call, Request};
use drachma_protocol::message::members::{FollowerStatus, MembersCall};
use drachma_protocol::message::operator::OperatorCall;
use drachma_protocol::message::{Message, PaxosMessage};
use drachma_protocol::role::Input;

use super::super::World;
use crate::checkers::Class;
use crate::draw::pick;

/// An input of a leader that concerns this rule.
pub(in crate::world) enum Occasion {
    /// The replica on this node reports a hole.
    Hole(NodeId),
    /// An order removes these nodes, and adds no full replica.
    Removal(Origin, Vec<NodeId>),
}

impl Occasion {
    pub(in crate::world) fn of(input: &Input) -> Option<Occasion> {
        match input {
            Input::Message { from, message: Message::Paxos(PaxosMessage::HeartbeatAck(ack)) } if ack.has_hole => {
                Some(Occasion::Hole(from.node))
            }
            Input::Request {
                origin,
                request: Request { call: Call::Operator(OperatorCall::ChangeMembers(call)), .. },
                ..
            } if call.add.is_empty() => Some(Occasion::Removal(*origin, call.remove.clone())),
            _ => None,
        }
    }

    /// Runs after the role's step, in which it has responded to `answered`.
    pub(in crate::world) fn judge(self, world: &mut World<'_>, (node, role_slot): (usize, usize), answered: &[Origin]) {
        let place = &world.nodes[node].role_slots[role_slot];
        let (address, Some(status)) = (place.address, place.role.status()) else { return };
        let Some(members) = &status.members else { return };
        let running = || status.followers.iter().filter(|it| it.is_heard && it.votes);
        match self {
            Occasion::Hole(damaged) => {
                let others: Vec<_> = running()
                    .map(|it| it.node)
                    .filter(|it| ![damaged, address.node].contains(it))
                    .into_iter()
                    .collect();
                let rng = &mut world.newest.decay.rng;
                if world.swarm.members.is_some() && !world.healed && !others.is_empty() && rng.chance(20) {
                    let remove = vec![pick(rng, &others)];
                    let call = MembersCall { after: members.last, remove, even: true, ..MembersCall::default() };
                    world.order_members(address.group, call);
                }
            }
            // An order that is accepted gets its response when it is in the log.
            Occasion::Removal(origin, _) if answered.contains(&origin) => {}
            Occasion::Removal(_, leaving) => {
                let needs =
                    |it: &&FollowerStatus| it.has_hole && !members.is_witness(it.node) && !leaving.contains(&it.node);
                if let Some((damaged, source)) =
                    running().find(needs).zip(running().find(|it| leaving.contains(&it.node)))
                {
                    let text = format!("{} removes {}, while {} has a hole", address.group, source.node, damaged.node);
                    world.fail("members", Class::Safety, text);
                }
            }
        }
    }
}
