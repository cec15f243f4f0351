//! The calls of placers. They arrive over the links between nodes, and are then handled like an operator's.

use actix::{Context, Handler};
use drachma_protocol::ids::Origin;
use drachma_protocol::message::client::{Call, Request, Response};
use drachma_protocol::message::placer::PlacerAnswer;
use drachma_protocol::message::{Message, TxnMessage};
use drachma_protocol::model::Grant;
use drachma_protocol::role::Input;

use super::GatewayActor;
use crate::mailbox::PlacerCalls;
use crate::security::AuditLog;

impl Handler<PlacerCalls> for GatewayActor {
    type Result = ();

    fn handle(&mut self, PlacerCalls { group, calls, bytes }: PlacerCalls, _: &mut Context<Self>) {
        self.gauge.handled(bytes);
        self.begin_internal_turn();
        for (from, call) in calls {
            // Check against the draft map, so that a slow disk does not lock out a new member.
            let Some(origin) = call.admit(&self.context.map_sync.draft(), from, group) else {
                self.context.counters.placer_calls_refused.increment();
                continue;
            };
            AuditLog::ordered(from, group, &call.call);
            self.route(origin, Request { group, call: Call::Operator(call.call) }, &Grant::UNRESTRICTED);
        }
    }
}

impl GatewayActor {
    /// Sends the response if the request was a placer's, and returns whether it was.
    pub(super) fn answer_placer(&self, origin: Origin, response: &Response) -> bool {
        let Some((from, to, answer)) = PlacerAnswer::to(origin, self.context.node, response) else { return false };
        let message = Message::Txn(TxnMessage::Answer(Box::new(answer)));
        if to.node == from.node {
            // The placement group may have left this node.
            let _ = self.registry.deliver(to.group, to.role, vec![Input::Message { from, message }]);
        } else {
            self.context.links.send(from, to, &message);
            self.context.links.flush();
        }
        true
    }
}
