//! Takes decoded frames from the transport: peers' messages go straight to the roles, and clients' requests to the
//! gateway's actor.

use std::rc::Rc;
use std::sync::Arc;

use actix::Addr;
use drachma_actors::role::{Backlog, Input, Message};
use drachma_protocol::ids::{NodeId, Origin};
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::client::Request;
use drachma_protocol::message::gossip::MapMessage;

use super::clients::Clients;
use super::{GatewayActor, RequestBatch};
use crate::map_sync::MapSyncDriver;
use crate::process::counters::Counters;
use crate::roles::mailbox::MailboxRegistry;
use crate::transport::{ConnectedClient, InboundHandler, ReconnectSignal};

pub(super) struct Ingress {
    pub(super) registry: MailboxRegistry,
    pub(super) clients: Clients,
    pub(super) gateway: Addr<GatewayActor>,
    pub(super) reconnect: ReconnectSignal,
    pub(super) map_sync: Rc<MapSyncDriver>,
    pub(super) counters: Arc<Counters>,
}

impl InboundHandler for Ingress {
    fn on_peer(&self, node: NodeId) {
        self.reconnect.notify(node);
    }

    fn on_backlog(&self, backlog: Backlog) {
        self.registry.report_backlog(backlog);
    }

    fn on_map(&self, from: Option<NodeId>, message: &MapMessage) {
        self.map_sync.on_message(from, message);
    }

    fn on_messages(&self, to: Address, mut inputs: Vec<Input>, bytes: usize) {
        // Placers and closers send their calls to this address in any group, and the gateway routes them.
        if to.role == RoleKind::Placer {
            if !self.registry.gateway().divert_calls(to.group, &mut inputs, bytes) {
                self.counters.peer_messages_dropped.increment();
            }
            if inputs.is_empty() {
                return;
            }
        }
        if self.registry.has(to.group) {
            // Check against the draft map, so that a slow disk does not lock out a new member.
            let map = self.map_sync.draft();
            let is_from_non_member = |input: &mut Input| match input {
                Input::Message { from, message: Message::Paxos(_) } => !map.is_member(to.group, from.node),
                _ => false,
            };
            self.counters.peer_messages_not_member.add(inputs.extract_if(.., is_from_non_member).count() as u64);
        }
        let count = inputs.len() as u64;
        self.registry.with(to.group, to.role, |mailbox| match mailbox {
            None => self.counters.peer_messages_misrouted.add(count),
            Some(mailbox) if mailbox.is_full() => self.counters.peer_messages_dropped.add(count),
            Some(mailbox) => {
                self.counters.peer_messages.add(count);
                mailbox.deliver(inputs, bytes);
            }
        });
    }

    fn on_client(&self, client: Rc<ConnectedClient>) {
        self.clients.insert(client);
    }

    fn on_requests(&self, requests: Vec<(Origin, Request)>) {
        let Some(client) = requests.first().and_then(|(origin, _)| self.clients.get(origin.connection)) else { return };
        self.registry.gateway().gauge.sent(0);
        self.gateway.do_send(RequestBatch { requests, by: client.grant() });
    }

    fn on_client_gone(&self, connection: u64) {
        self.clients.remove(connection);
    }
}
