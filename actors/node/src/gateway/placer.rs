//! The calls of placers and closers. They arrive over the links between nodes, and are then handled like a client's.

use actix::{Context, Handler};
use drachma_actors::role::{Input, Message};
use drachma_protocol::ids::Origin;
use drachma_protocol::message::TxnMessage;
use drachma_protocol::message::client::{Request, Response};
use drachma_protocol::message::placer::InternalAnswer;

use super::GatewayActor;
use crate::roles::mailbox::InternalCalls;
use crate::security::AuditLog;

impl Handler<InternalCalls> for GatewayActor {
    type Result = ();

    fn handle(&mut self, InternalCalls { group, calls, bytes }: InternalCalls, _: &mut Context<Self>) {
        self.gauge.handled(bytes);
        self.begin_internal_turn();
        for (from, call) in calls {
            // Check against the draft map, so that a slow disk does not lock out a new member.
            let Some(origin) = call.admit(&self.context.map_sync.draft(), from, group) else {
                self.context.counters.placer_calls_refused.increment();
                continue;
            };
            if let Some(order) = call.of_placer() {
                AuditLog::ordered(from, group, order);
            }
            let by = call.grant();
            self.route(origin, Request { group, call: call.call }, &by);
        }
    }
}

impl GatewayActor {
    /// Sends the response if the request was a placer's or a closer's, and returns whether it was.
    pub(super) fn answer_internal_call(&self, origin: Origin, response: &Response) -> bool {
        let Some((from, to, answer)) = InternalAnswer::to(origin, self.context.node, response) else { return false };
        let message = Message::Txn(TxnMessage::Answer(Box::new(answer)));
        if to.node == from.node {
            // The sender's group may have left this node.
            let _ = self.registry.deliver(to.group, to.role, vec![Input::Message { from, message }]);
        } else {
            self.context.links.send(from, to, &message);
            self.context.links.flush();
        }
        true
    }
}
