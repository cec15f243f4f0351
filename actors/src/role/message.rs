//! What one role sends to another, on the same node or on another.

use drachma_protocol::message::address::Address;
use drachma_protocol::message::command::Command;
use drachma_protocol::message::faults::FailpointStep;
use drachma_protocol::message::peer::{self, PeerMessage};
use drachma_protocol::message::{PaxosMessage, TxnMessage};

use super::LocalMessage;

#[derive(Clone, Debug)]
pub enum Message {
    /// Within a group.
    Paxos(PaxosMessage),
    /// Between groups.
    Txn(TxnMessage),
    /// Between the roles of one group on one node.
    Local(LocalMessage),
}

impl Message {
    /// Appends its frame, in the version that was agreed on for the connection.
    ///
    /// # Panics
    /// If a role sends a local message to another node, or a Paxos message to another group. Both are bugs.
    pub fn encode_frame(&self, out: &mut Vec<u8>, version: u8, from: Address, to: Address) {
        match self {
            Message::Paxos(message) => peer::encode_paxos(out, version, from, to, message),
            Message::Txn(message) => peer::encode_txn(out, version, from, to, message),
            Message::Local(_) => panic!("local messages stay on their node"),
        }
    }

    /// The step that it belongs to for fault injection, if any.
    pub fn failpoint_step(&self) -> Option<FailpointStep> {
        match self {
            Message::Paxos(PaxosMessage::Promise(_)) => Some(FailpointStep::Promise),
            Message::Paxos(PaxosMessage::Accepted(_)) => Some(FailpointStep::Accepted),
            Message::Paxos(PaxosMessage::Heartbeat(_)) => Some(FailpointStep::Heartbeat),
            Message::Txn(TxnMessage::Prepare(_) | TxnMessage::Bundle(_)) => Some(FailpointStep::Prepare),
            Message::Txn(TxnMessage::Vote(_) | TxnMessage::BundleVote(_)) => Some(FailpointStep::Vote),
            Message::Txn(TxnMessage::Resolve(_) | TxnMessage::BundleEnd(_)) => Some(FailpointStep::Resolve),
            Message::Txn(TxnMessage::Resolved(_) | TxnMessage::BundleEnded(_)) => Some(FailpointStep::Resolved),
            // A batch counts as its first step.
            Message::Txn(TxnMessage::StepBatch(batch)) => match batch.clone().steps().next()? {
                Command::Prepare(_) => Some(FailpointStep::Prepare),
                _ => Some(FailpointStep::Resolve),
            },
            Message::Txn(TxnMessage::StepBatchReply(reply)) if !reply.yes.is_empty() => Some(FailpointStep::Vote),
            Message::Txn(TxnMessage::StepBatchReply(reply)) if !reply.resolved.is_empty() => {
                Some(FailpointStep::Resolved)
            }
            _ => None,
        }
    }
}

impl From<PeerMessage> for Message {
    fn from(message: PeerMessage) -> Message {
        match message {
            PeerMessage::Paxos(message) => Message::Paxos(message),
            PeerMessage::Txn(message) => Message::Txn(message),
        }
    }
}
