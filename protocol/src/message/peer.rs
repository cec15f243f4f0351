//! Frames between nodes: a message and its address.
//!
//! `Paxos`: `[group, sending role, receiving role, message]`. `Txn`: `[receiving group, sending group, sending role,
//! receiving role, message]`. Roles are replica 1, leader 2, coordinator 3, participant 4, mover 5, placer 6. The
//! sending node is known from Hello.

use crate::ids::{GroupId, NodeId};
use crate::message::address::{Address, RoleKind};
use crate::message::{PaxosMessage, TxnMessage};
use crate::wire::codec::{Decode, DecodeError, Encode, Reader, encode_array_len};
use crate::wire::frame::{self, Frame, FrameKind};

/// A message from a role on one node to a role on another.
#[derive(Clone, Debug)]
pub enum PeerMessage {
    /// Within a group.
    Paxos(PaxosMessage),
    /// Between groups.
    Txn(TxnMessage),
}

impl PeerMessage {
    /// Appends its frame, in the version that was agreed on for the connection.
    pub fn encode_frame(&self, out: &mut Vec<u8>, version: u8, from: Address, to: Address) {
        match self {
            PeerMessage::Paxos(message) => encode_paxos(out, version, from, to, message),
            PeerMessage::Txn(message) => encode_txn(out, version, from, to, message),
        }
    }
}

/// A decoded frame between nodes.
#[derive(Debug)]
pub struct PeerFrame {
    pub from: Address,
    pub to: Address,
    pub message: PeerMessage,
}

fn encode_role(role: RoleKind, out: &mut Vec<u8>) {
    (role as u64 + 1).encode(out);
}

fn decode_role(reader: &mut Reader<'_>) -> Result<RoleKind, DecodeError> {
    let tag = reader.uint()?;
    let index = usize::try_from(tag).ok().and_then(|tag| tag.checked_sub(1)).ok_or(DecodeError::Tag(tag))?;
    RoleKind::ALL.get(index).copied().ok_or(DecodeError::Tag(tag))
}

impl Encode for Address {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_array_len(out, 3);
        self.node.encode(out);
        self.group.encode(out);
        encode_role(self.role, out);
    }
}

impl Decode for Address {
    fn decode(reader: &mut Reader<'_>) -> Result<Address, DecodeError> {
        reader.array_of(3)?;
        Ok(Address { node: NodeId::decode(reader)?, group: GroupId::decode(reader)?, role: decode_role(reader)? })
    }
}

struct PaxosBody<'a> {
    from: Address,
    to: Address,
    message: &'a PaxosMessage,
}

impl Encode for PaxosBody<'_> {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_array_len(out, 4);
        self.to.group.encode(out);
        encode_role(self.from.role, out);
        encode_role(self.to.role, out);
        self.message.encode(out);
    }
}

struct TxnBody<'a> {
    from: Address,
    to: Address,
    message: &'a TxnMessage,
}

impl Encode for TxnBody<'_> {
    fn encode(&self, out: &mut Vec<u8>) {
        let TxnBody { from, to, message } = self;
        encode_array_len(out, 5);
        to.group.encode(out);
        from.group.encode(out);
        encode_role(from.role, out);
        encode_role(to.role, out);
        message.encode(out);
    }
}

/// Appends the frame of a message within a group, in the version that was agreed on for the connection.
///
/// # Panics
/// If the receiver is in another group.
pub fn encode_paxos(out: &mut Vec<u8>, version: u8, from: Address, to: Address, message: &PaxosMessage) {
    assert_eq!(from.group, to.group, "Paxos messages stay within a group");
    frame::encode(out, version, FrameKind::Paxos, 0, &PaxosBody { from, to, message });
}

/// Appends the frame of a message between groups, in the version that was agreed on for the connection.
pub fn encode_txn(out: &mut Vec<u8>, version: u8, from: Address, to: Address, message: &TxnMessage) {
    frame::encode(out, version, FrameKind::Txn, 0, &TxnBody { from, to, message });
}

/// Decodes a frame that `sender` sent to `own`.
///
/// # Errors
/// If it is malformed, or not a frame between nodes.
pub fn decode(frame: Frame<'_>, sender: NodeId, own: NodeId) -> Result<PeerFrame, DecodeError> {
    let mut reader = Reader::new(frame.body);
    let paxos = match frame.kind {
        FrameKind::Paxos => true,
        FrameKind::Txn => false,
        _ => return Err(DecodeError::Expected("a message between nodes")),
    };

    // A Paxos message stays within its group, so its frame omits the sending group.
    reader.array_of(if paxos { 4 } else { 5 })?;
    let group = GroupId::decode(&mut reader)?;
    let from_group = if paxos { group } else { GroupId::decode(&mut reader)? };
    let from = Address { node: sender, group: from_group, role: decode_role(&mut reader)? };
    let to = Address { node: own, group, role: decode_role(&mut reader)? };
    let message = if paxos {
        PeerMessage::Paxos(PaxosMessage::decode(&mut reader)?)
    } else {
        PeerMessage::Txn(TxnMessage::decode(&mut reader)?)
    };
    reader.finish()?;
    Ok(PeerFrame { from, to, message })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Slot;
    use crate::message::paxos::{Accept, FetchChosen};
    use crate::message::txn::Redirect;
    use crate::wire::frame::{HEADER, LIMIT_CLIENT, LIMIT_PEER};

    fn address(node: u16, group: u16, role: RoleKind) -> Address {
        Address { node: NodeId(node), group: GroupId(group), role }
    }

    #[test]
    fn a_message_keeps_its_address() {
        let from = address(1, 2, RoleKind::Leader);
        for (to, message) in [
            (
                address(3, 2, RoleKind::Replica),
                PeerMessage::Paxos(PaxosMessage::FetchChosen(FetchChosen { from: Slot(7), mark: None, bytes: 0 })),
            ),
            (
                address(3, 4, RoleKind::Participant),
                PeerMessage::Txn(TxnMessage::Redirect(Redirect { group: GroupId(2), leader: None, no_quorum: true })),
            ),
        ] {
            let mut out = Vec::new();
            message.encode_frame(&mut out, frame::NEWEST, from, to);
            let frame = frame::decode(&out).unwrap();
            let PeerFrame { from: sender, to: reached, message: read } = decode(frame, NodeId(1), NodeId(3)).unwrap();
            assert_eq!((sender, reached), (from, to));
            assert_eq!(format!("{read:?}"), format!("{message:?}"));
        }
    }

    #[test]
    fn roles_that_do_not_exist_are_malformed() {
        for tag in [0u8, 7, 127] {
            assert_eq!(decode_role(&mut Reader::new(&[tag])), Err(DecodeError::Tag(u64::from(tag))));
        }
    }

    #[test]
    fn a_clients_largest_request_fits_a_peers_frame() {
        let entry = bytes::Bytes::from(vec![0; LIMIT_CLIENT - HEADER]);
        let accept = Accept {
            ballot: crate::ids::Ballot { round: u64::MAX, replica: crate::ids::ReplicaId(u32::MAX) },
            slot: Slot(u64::MAX),
            chosen: Slot(u64::MAX),
            entry,
        };
        let mut out = Vec::new();
        let leader = address(u16::MAX, u16::MAX, RoleKind::Leader);
        let replica = address(1, u16::MAX, RoleKind::Replica);
        encode_paxos(&mut out, frame::NEWEST, leader, replica, &PaxosMessage::Accept(accept));
        // An entry adds less than 1 KiB to its only command.
        assert!(out.len() + 1024 <= LIMIT_PEER, "{}", out.len());
    }
}
