//! The messages in flight between the nodes of a model: an unordered bag, so that they may arrive in any order.

use std::fmt;
use std::hash::{Hash, Hasher};

use drachma_protocol::message::address::Address;

use super::shared::Hashed;

/// A message with sender and receiver.
#[derive(Clone, Debug)]
pub(super) struct Envelope<M> {
    pub(super) from: Address,
    pub(super) to: Address,
    pub(super) message: M,
}

/// The messages in flight, by digest, with the number of copies.
pub(super) struct Network<M> {
    messages: Vec<(Hashed<Envelope<M>>, u32)>,
}

// Derived implementations would require the same traits of the messages.
impl<M> Clone for Network<M> {
    fn clone(&self) -> Network<M> {
        Network { messages: self.messages.clone() }
    }
}

impl<M> Hash for Network<M> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.messages.hash(state);
    }
}

impl<M> PartialEq for Network<M> {
    fn eq(&self, other: &Network<M>) -> bool {
        self.messages == other.messages
    }
}

impl<M> Network<M> {
    pub(super) fn new() -> Network<M> {
        Network { messages: Vec::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// The number of messages, counting each copy.
    pub(super) fn len(&self) -> u32 {
        self.messages.iter().map(|(_, copies)| copies).sum()
    }

    /// Every distinct message, in a fixed order.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Hashed<Envelope<M>>> {
        self.messages.iter().map(|(envelope, _)| envelope)
    }

    pub(super) fn add(&mut self, envelope: Hashed<Envelope<M>>) {
        match self.find(&envelope) {
            Ok(index) => {
                let (_, copies) = &mut self.messages[index];
                *copies += 1;
            }
            Err(index) => self.messages.insert(index, (envelope, 1)),
        }
    }

    pub(super) fn take(&mut self, envelope: &Hashed<Envelope<M>>) {
        if let Ok(index) = self.find(envelope) {
            let (_, copies) = &mut self.messages[index];
            *copies -= 1;
            if *copies == 0 {
                self.messages.remove(index);
            }
        }
    }

    /// Removes all messages that `keeps` does not accept.
    pub(super) fn retain(&mut self, keeps: impl Fn(&Envelope<M>) -> bool) {
        self.messages.retain(|(envelope, _)| keeps(envelope));
    }

    /// Removes one copy of the first message.
    pub(super) fn pop(&mut self) -> Option<Hashed<Envelope<M>>> {
        let first = self.iter().next().cloned();
        first.inspect(|envelope| self.take(envelope))
    }

    fn find(&self, envelope: &Hashed<Envelope<M>>) -> Result<usize, usize> {
        self.messages.binary_search_by_key(&envelope.digest(), |(other, _)| other.digest())
    }
}

impl<M: fmt::Debug> fmt::Debug for Network<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(&self.messages).finish()
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::{GroupId, NodeId};
    use drachma_protocol::message::address::RoleKind;

    use super::*;

    #[test]
    fn copies_are_counted_and_the_order_of_sending_does_not_matter() {
        let at = |node| Address { node: NodeId(node), group: GroupId(1), role: RoleKind::Leader };
        let envelope = |text| Hashed::new(Envelope { from: at(1), to: at(2), message: text });
        let mut one = Network::new();
        let mut other = Network::new();
        for text in ["a", "b", "b", "b"] {
            one.add(envelope(text));
        }
        for text in ["b", "a", "b", "b"] {
            other.add(envelope(text));
        }
        assert!(one == other);
        assert_eq!((one.iter().count(), one.len()), (2, 4));
        one.take(&envelope("b"));
        one.take(&envelope("b"));
        assert_eq!((one.iter().count(), one.len()), (2, 2));
        one.take(&envelope("b"));
        one.take(&envelope("a"));
        assert!(one.is_empty());
    }
}
