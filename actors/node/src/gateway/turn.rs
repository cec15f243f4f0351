//! Batches the gateway's output without a timer.
//!
//! A *turn* covers the messages that are in the actor's mailbox when it handles the first of them. It ends with an
//! [`EndOfTurn`] that the actor sends to itself. Then all requests of the turn for one role become one message, and all
//! responses to one client one write.

use std::sync::Arc;

use actix::Addr;
use drachma_protocol::ids::GroupId;
use drachma_protocol::message::address::RoleKind;

use super::GatewayActor;
use super::clients::Clients;
use crate::roles::mailbox::{EndOfTurn, MailboxGauge, MailboxRegistry, RoleBatch};

pub(super) struct Turn {
    gateway: Addr<GatewayActor>,
    gauge: Arc<MailboxGauge>,
    // Whether an `EndOfTurn` is waiting.
    is_open: bool,
    batches: Vec<RoleBatch>,
    // The connections that have responses to write.
    answered: Vec<u64>,
}

impl Turn {
    pub(super) fn new(gateway: Addr<GatewayActor>, gauge: Arc<MailboxGauge>) -> Turn {
        Turn { gateway, gauge, is_open: false, batches: Vec::new(), answered: Vec::new() }
    }

    /// Counts a message as handled, with its `bytes` from outside, and begins a turn unless one is open.
    pub(super) fn on_message(&mut self, bytes: usize) {
        self.gauge.handled(bytes);
        if !self.is_open {
            self.is_open = true;
            self.gateway.do_send(EndOfTurn);
        }
    }

    /// The same for an event that no sender has counted, such as a timer.
    pub(super) fn on_event(&mut self) {
        self.gauge.sent(0);
        self.on_message(0);
    }

    pub(super) fn batch_for(&mut self, group: GroupId, role: RoleKind) -> Option<&mut RoleBatch> {
        self.batches.iter_mut().find(|batch| batch.group == group && batch.role == role)
    }

    pub(super) fn add_batch(&mut self, batch: RoleBatch) {
        self.batches.push(batch);
    }

    pub(super) fn discard_batches(&mut self, group: GroupId) {
        self.batches.retain(|batch| batch.group != group);
    }

    pub(super) fn flush_later(&mut self, connection: u64) {
        self.answered.push(connection);
    }

    /// Delivers the batches, and writes the responses.
    pub(super) fn end(&mut self, registry: &MailboxRegistry, clients: &Clients) {
        self.is_open = false;
        for RoleBatch { group, role, inputs } in self.batches.drain(..) {
            // If the group has stopped in this turn, `GroupStopped` follows.
            let _ = registry.deliver(group, role, inputs);
        }
        self.answered.sort_unstable();
        self.answered.dedup();
        for connection in self.answered.drain(..) {
            if let Some(client) = clients.get(connection) {
                client.flush();
            }
        }
    }
}
