//! The model `members`: the same group, while its last voters are exchanged for new ones.
//!
//! The order is recorded, the new nodes have caught up, and n1 has just proposed the exchange. A removed replica is
//! deleted as soon as any node reports members that no longer name it. Beside the rules of Paxos, one thing must hold
//! in every state: if all nodes lose power, and any one of them never returns, the others elect a leader.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};

use drachma_protocol::ids::NodeId;
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::members::MembersCall;
use drachma_protocol::model::Members;

use super::node::{FOUNDERS, Node, NodeEffect, StepMode};
use super::{Packet, PaxosModel, State, index_of, node_at};
use crate::model::Options;
use crate::model::explore::Sometimes;
use crate::model::shared::{Hashed, digest};

/// Everything is synced, and heartbeats are sent.
pub(super) const FAULT_FREE: StepMode = StepMode { sync: true, rots: false, sends_heartbeats: true };
/// How many timers of each node may fire until there is a leader.
const MAX_TIMER_ROUNDS: usize = 40;

fn is_exchanged(members: &Members) -> bool {
    members.voters.iter().any(|member| !FOUNDERS.contains(&member.node))
}

fn members(node: &Node) -> Members {
    node.replica.ledger().view().members().cloned().unwrap_or_default()
}

/// Delivers messages and those that they cause, in order, as long as they `pass`. Returns the others.
pub(super) fn deliver(
    nodes: &mut [Option<Node>],
    outputs: Vec<NodeEffect>,
    pass: impl Fn(&Packet) -> bool,
) -> Vec<Packet> {
    let mut outputs = VecDeque::from(outputs);
    let mut held = Vec::new();
    while let Some(output) = outputs.pop_front() {
        match output {
            NodeEffect::Send(packet) if pass(&packet) => {
                outputs.extend(nodes[index_of(&packet)].iter_mut().flat_map(|node| node.deliver(FAULT_FREE, &packet)));
            }
            NodeEffect::Send(packet) => held.push(packet),
            NodeEffect::Violation(_, text) => panic!("{text}"),
            NodeEffect::Committed(_) | NodeEffect::Released => {}
        }
    }
    held
}

/// Orders the exchange of `count` voters in a formed group, and stops when it is proposed.
pub(super) fn propose_exchange(state: &mut State, count: usize, are_losses_proven: bool) {
    let add: Vec<NodeId> = (FOUNDERS.len()..FOUNDERS.len() + count).map(node_at).collect();
    let old = state.nodes.iter().map(|node| (**node).clone());
    let mut nodes: Vec<Option<Node>> =
        old.chain(add.iter().map(|id| Node::new(*id, FAULT_FREE, are_losses_proven).0)).map(Some).collect();
    let after = members(&state.nodes[0]).last;
    let call =
        MembersCall { after, add, remove: FOUNDERS[FOUNDERS.len() - count..].to_vec(), ..MembersCall::default() };
    // The first entry bootstrapped the group, and the second records the order.
    let is_earlier = |packet: &Packet| !matches!(&packet.message, PaxosMessage::Accept(accept) if accept.slot.0 > 1);
    let mut outputs = nodes[0].iter_mut().flat_map(|node| node.change_members(FAULT_FREE, call.clone())).collect();
    for _ in 0..MAX_TIMER_ROUNDS {
        let held = deliver(&mut nodes, outputs, is_earlier);
        if !held.is_empty() {
            for packet in held {
                state.network.add(packet);
            }
            state.nodes = nodes.into_iter().flatten().map(Hashed::new).collect();
            state.chosen = state.nodes[0].chosen().iter().map(Hashed::digest).collect();
            return;
        }
        outputs = nodes[0].iter_mut().flat_map(|node| node.timer(FAULT_FREE)).collect();
    }
    panic!("the exchange is proposed");
}

impl PaxosModel {
    /// Whether a node's replica is deleted.
    pub(super) fn is_deleted(&self, state: &State, index: usize) -> bool {
        state.is_released && (FOUNDERS.len() - usize::from(self.options.exchanged)..FOUNDERS.len()).contains(&index)
    }

    /// Whether a leader is elected after all nodes have lost power, and `lost` does not return.
    fn recovers_without(&self, state: &State, lost: usize) -> bool {
        let returns = |index: &usize| *index != lost && !self.is_deleted(state, *index);
        let disks: Vec<_> =
            (0..state.nodes.len()).map(|index| returns(&index).then(|| state.nodes[index].durable())).collect();
        self.recoveries.get(digest(&disks), || {
            let restart = |index: usize| returns(&index).then(|| state.nodes[index].crash(FAULT_FREE).0);
            catch_unwind(AssertUnwindSafe(|| elects(&mut (0..state.nodes.len()).map(restart).collect::<Vec<_>>())))
                .unwrap_or(false)
        })
    }
}

/// Lets the timers of the nodes fire in turn until one of them serves.
pub(super) fn elects(nodes: &mut [Option<Node>]) -> bool {
    (0..MAX_TIMER_ROUNDS * nodes.len()).any(|turn| {
        let index = turn % nodes.len();
        let outputs = nodes[index].iter_mut().flat_map(|node| node.timer(FAULT_FREE)).collect();
        deliver(nodes, outputs, |_| true);
        nodes.iter().flatten().any(|node| node.leader.is_serving())
    })
}

/// The name of [`recovers`].
pub(super) const RECOVERS: &str = "after a loss of power and of any one node, a leader is elected";

/// Whether a leader is elected after a power loss, whichever single node does not return.
pub(super) fn recovers(model: &PaxosModel, state: &State) -> bool {
    state.violation.is_some() || (0..state.nodes.len()).all(|lost| model.recovers_without(state, lost))
}

/// What should happen, and the bounds that it needs.
pub(super) fn sometimes(bounds: &Options) -> Vec<Sometimes<PaxosModel>> {
    vec![
        Sometimes::new("the exchange is applied", |_, state: &State| {
            state.nodes.iter().any(|node| is_exchanged(&members(node)))
        }),
        Sometimes::new("a removed replica is deleted", |_, state: &State| state.is_released)
            .needs("--timers 1", bounds.timers > 0),
        Sometimes::new("a new member leads", |_, state: &State| {
            state.nodes[FOUNDERS.len()..].iter().any(|node| node.leader.is_serving())
        })
        .needs("--elections 1", bounds.elections > 0 && bounds.timers > 0),
        Sometimes::new("a command is answered", |_, state: &State| state.usage.answered != 0)
            .needs("--commands 1", bounds.commands > 0),
    ]
}
