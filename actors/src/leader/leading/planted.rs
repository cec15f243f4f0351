//! Functions for planted bugs of a leader. Not part of other builds.

use drachma_protocol::ids::NodeId;
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::paxos::{ReadIndex, ReadIndexReply};

use super::Leading;
use crate::leader::common::Context;

impl Leading {
    /// Answers the reads and other requests that have arrived without asking a quorum.
    pub(super) fn answer_unconfirmed(&mut self, cx: &mut Context<'_>) {
        if let Some(round) = self.rounds.collect(self.replication.log().chosen()) {
            round.answer(&mut self.acks, cx);
            self.acknowledge(cx);
        }
    }

    /// Tells a replica the chosen length without asking a quorum.
    pub(super) fn answer_read_index(&self, node: NodeId, request: ReadIndex, cx: &mut Context<'_>) {
        let reply = ReadIndexReply { request, chosen: self.replication.log().chosen() };
        cx.send(node, PaxosMessage::ReadIndexReply(reply));
    }
}
