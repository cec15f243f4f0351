//! Uses types to ensure that a message is sent only after its disk write is durable.
//!
//! Paxos is only safe if a replica remembers its promises and accepted entries after a crash. So the messages that
//! report them contain a [`Durable`], which only a [`DurabilityGate`] can create. A role starts the write and hands the
//! message to the gate, which releases it once the write is on disk.

use std::collections::VecDeque;

use crate::ids::NodeId;
use crate::wire::codec::{Decode, DecodeError, Encode, Reader};

/// The sequence number of a role's disk write. The role's driver confirms writes in ascending order.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct PersistToken(pub u64);

/// A message that may be sent, because the state that it reports is on disk. Only a [`DurabilityGate`] and the decoder
/// of received messages create one.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Durable<T>(T);

impl<T> Durable<T> {
    pub fn get(&self) -> &T {
        &self.0
    }

    pub fn into_inner(self) -> T {
        self.0
    }
}

impl<T: Encode> Encode for Durable<T> {
    fn encode(&self, out: &mut Vec<u8>) {
        self.0.encode(out);
    }
}

impl<T: Decode> Decode for Durable<T> {
    fn decode(reader: &mut Reader<'_>) -> Result<Durable<T>, DecodeError> {
        T::decode(reader).map(Durable)
    }
}

/// Holds messages back until the writes before them are on disk.
#[derive(Clone, Debug)]
pub struct DurabilityGate<M> {
    last_issued: PersistToken,
    persisted: PersistToken,
    held: VecDeque<HeldMessage<M>>,
}

#[derive(Clone, Debug)]
struct HeldMessage<M> {
    /// The last write that must be on disk before the message is sent.
    after: PersistToken,
    to: NodeId,
    message: M,
}

impl<M> Default for DurabilityGate<M> {
    fn default() -> DurabilityGate<M> {
        DurabilityGate {
            last_issued: PersistToken::default(),
            persisted: PersistToken::default(),
            held: VecDeque::new(),
        }
    }
}

impl<M> DurabilityGate<M> {
    /// Issues the token for the next write.
    pub fn next_token(&mut self) -> PersistToken {
        self.last_issued = PersistToken(self.last_issued.0 + 1);
        self.last_issued
    }

    /// Holds a message for `to` until all writes that were started so far are on disk.
    pub fn hold<T>(&mut self, to: NodeId, value: T, message: impl FnOnce(Durable<T>) -> M) {
        self.held.push_back(HeldMessage { after: self.last_issued, to, message: message(Durable(value)) });
    }

    /// Records that everything up to `token` is on disk.
    ///
    /// # Panics
    /// If `token` was never issued, or is lower than an earlier one.
    pub fn on_persisted(&mut self, token: PersistToken) {
        assert!(
            token <= self.last_issued && token >= self.persisted,
            "tokens must be issued before they are confirmed, in ascending order"
        );
        self.persisted = token;
    }

    /// The next message that may be sent, in the order of [`DurabilityGate::hold`]. `early` selects messages that skip
    /// the wait, which only planted bugs do.
    pub fn release(&mut self, early: impl Fn(&M) -> bool) -> Option<(NodeId, M)> {
        let first = self.held.front()?;
        if first.after > self.persisted && !early(&first.message) {
            return None;
        }
        self.held.pop_front().map(|held| (held.to, held.message))
    }

    /// The message that [`DurabilityGate::release`] returns next, if its writes are on disk.
    pub fn ready(&self) -> Option<(NodeId, &M)> {
        self.held.front().filter(|held| held.after <= self.persisted).map(|held| (held.to, &held.message))
    }

    pub fn held(&self) -> impl Iterator<Item = (NodeId, &M)> {
        self.held.iter().map(|held| (held.to, &held.message))
    }
}
