//! The calls of placers. They arrive over the links between nodes, and are then handled like an operator's.

use actix::{Context, Handler};
use drachma_protocol::ids::{GroupId, Origin};
use drachma_protocol::message::client::{Call, Request, Response};
use drachma_protocol::message::placer::PlacerAnswer;
use drachma_protocol::message::{Message, TxnMessage};
use drachma_protocol::model::Grant;
use drachma_protocol::role::Input;

use super::GatewayActor;
use crate::mailbox::{MailboxRegistry, PlacerCalls};
use crate::security::Audit;

/// Passes the calls among the inputs for a placer's address to the gateway, and leaves the other inputs. Returns false if they
/// were dropped instead, because the gateway is behind. `bytes` of the inputs came from outside.
pub(crate) fn divert_calls(registry: &MailboxRegistry, group: GroupId, inputs: &mut Vec<Input>, bytes: usize) -> bool {
    let mut calls = Vec::new();
    for input in std::mem::take(inputs) {
        match input {
            Input::Message { from, message: Message::Txn(TxnMessage::Call(call)) } => calls.push((from.node, *call)),
            other => inputs.push(other),
        }
    }
    calls.is_empty() || registry.gateway().call(PlacerCalls { group, calls, bytes })
}

impl Handler<PlacerCalls> for GatewayActor {
    type Result = ();

    fn handle(&mut self, PlacerCalls { group, calls, bytes }: PlacerCalls, _: &mut Context<Self>) {
        self.gauge.handled(bytes);
        self.begin_own_turn();
        for (from, call) in calls {
            // By the draft, so that a slow disk does not keep out a new member.
            let Some(origin) = call.admit(&self.about.keeper.draft(), from, group) else {
                self.about.counters.placer_calls_refused.bump();
                continue;
            };
            Audit::ordered(from, group, &call.call);
            self.route(origin, Request { group, call: Call::Operator(call.call) }, &Grant::UNRESTRICTED);
        }
    }
}

impl GatewayActor {
    /// Sends the response if the request was a placer's, and returns whether it was.
    pub(super) fn answer_placer(&self, origin: Origin, response: &Response) -> bool {
        let Some((from, to, answer)) = PlacerAnswer::to(origin, self.about.node, response) else { return false };
        let message = Message::Txn(TxnMessage::Answer(Box::new(answer)));
        if to.node == from.node {
            // The placement group may have left this node.
            let _ = self.registry.deliver(to.group, to.role, vec![Input::Message { from, message }]);
        } else {
            self.about.links.send(from, to, &message);
            self.about.links.flush();
        }
        true
    }
}
