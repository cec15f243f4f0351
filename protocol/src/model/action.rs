//! The operations of a transaction across groups.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use crate::wire::codec::{Decode, Reader, from_slice, to_vec, wire_enum, wire_struct, wire_tags};

use super::digest::ContentDigest;
use super::pending::Expire;
use super::transaction::Transaction;
use super::transfer::Transfer;

/// The operations of a transaction across groups. Reference-counted, because they are stored and sent once per
/// participant, and small, because every message is as large as the largest one.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Action {
    /// A single transfer: the common case.
    Transfer(Arc<Transfer>),
    /// Any other transaction.
    Transaction(Arc<Transaction>),
    /// The expiry of a pending transfer.
    Expire(Arc<Expire>),
}
wire_enum!(Action { 1 => Transfer, 2 => Transaction, 3 => Expire });

impl Action {
    /// The tags of the first two variants, for code that decodes them in place.
    pub const TRANSFER_TAG: u64 = 1;
    pub const TRANSACTION_TAG: u64 = 2;

    pub fn digest(&self) -> ContentDigest {
        match self {
            Action::Transfer(transfer) => transfer.digest(),
            Action::Transaction(transaction) => transaction.digest(),
            Action::Expire(expire) => ContentDigest::of(&**expire),
        }
    }

    /// See [`Transaction::steps`].
    #[inline]
    pub fn steps(&self) -> usize {
        self.transaction().map_or(0, Transaction::steps)
    }

    /// Its transfers, without those of holds.
    pub fn transfers(&self) -> impl Iterator<Item = &Transfer> {
        let single = if let Action::Transfer(transfer) = self { Some(&**transfer) } else { None };
        single.into_iter().chain(self.transaction().into_iter().flat_map(Transaction::transfers))
    }

    /// The client's transaction, if this is one.
    pub fn transaction(&self) -> Option<&Transaction> {
        match self {
            Action::Transfer(_) | Action::Expire(_) => None,
            Action::Transaction(transaction) => Some(transaction),
        }
    }
}

/// An [`Action`] in a command or message. It is decoded only where it takes effect, not where it is forwarded or
/// stored.
#[derive(Clone, Eq, PartialEq)]
pub struct EncodedAction {
    kind: ActionKind,
    body: Bytes,
}
wire_struct!(EncodedAction { kind, body });

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum ActionKind {
    Transfer,
    Transaction,
    Expire,
}
wire_tags!(ActionKind { 1 => Transfer, 2 => Transaction, 3 => Expire });

impl EncodedAction {
    /// The action; `None` if a faulty node has sent something else.
    pub fn decode(&self) -> Option<Action> {
        match self.kind {
            ActionKind::Transfer => from_slice(&self.body).ok().map(Action::Transfer),
            ActionKind::Transaction => {
                // One copy for all keys and values.
                let body = Bytes::copy_from_slice(&self.body);
                let mut reader = Reader::sharing(&body, 0);
                let transaction = Decode::decode(&mut reader).and_then(|found| reader.finish().map(|()| found));
                transaction.ok().map(Action::Transaction)
            }
            ActionKind::Expire => from_slice(&self.body).ok().map(Action::Expire),
        }
    }

    #[inline]
    pub fn is_transaction(&self) -> bool {
        self.kind == ActionKind::Transaction
    }

    /// The same as [`Action::digest`], because each value has only one valid encoding.
    pub fn digest(&self) -> ContentDigest {
        ContentDigest::of_encoded(&self.body)
    }
}

impl From<Action> for EncodedAction {
    fn from(action: Action) -> EncodedAction {
        let (kind, body) = match action {
            Action::Transfer(transfer) => (ActionKind::Transfer, to_vec(&*transfer)),
            Action::Transaction(transaction) => (ActionKind::Transaction, to_vec(&*transaction)),
            Action::Expire(expire) => (ActionKind::Expire, to_vec(&*expire)),
        };
        EncodedAction { kind, body: body.into() }
    }
}

impl From<Transfer> for EncodedAction {
    fn from(transfer: Transfer) -> EncodedAction {
        EncodedAction::from(Action::from(transfer))
    }
}

impl fmt::Debug for EncodedAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.decode() {
            Some(action) => action.fmt(f),
            None => f.write_str("malformed"),
        }
    }
}

impl From<Transfer> for Action {
    fn from(transfer: Transfer) -> Action {
        Action::Transfer(Arc::new(transfer))
    }
}

impl From<Expire> for Action {
    fn from(expire: Expire) -> Action {
        Action::Expire(Arc::new(expire))
    }
}

impl From<Transaction> for Action {
    fn from(transaction: Transaction) -> Action {
        Action::Transaction(Arc::new(transaction))
    }
}
