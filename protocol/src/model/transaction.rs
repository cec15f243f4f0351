//! Transactions over keys and accounts.
//!
//! Conditions and reads see the state before the transaction. Writes to the same key happen in the order of the
//! operations. A swap exchanges the previous values of its two keys, so the same transaction must not write them in any
//! other way. Balance rules apply to the net effect on each account: an account can pass on money that it receives in
//! the same transaction.

use smallvec::SmallVec;

use crate::ids::{AccountId, TransferId, TxnId};
use crate::wire::codec::{Decode, DecodeError, Encode, Reader, to_vec};

use super::account::NewAccount;
use super::digest::ContentDigest;
use super::grant::{Grant, UserRole};
use super::key::Key;
use super::operation::{Add, Condition, Operation, Put, Scan, Subject, Swap};
use super::reply::Reply;
use super::transfer::Transfer;

/// The maximum number of conditions and operations together.
pub const OPERATIONS_LIMIT: usize = 1024;

/// Conditions and operations that count as one step of applying an entry.
const OPERATIONS_PER_STEP: usize = 4;

/// The memory of a decoded condition or operation with its lock, in bytes, apart from its keys and values.
const OPERATION_MEMORY: usize = 256;

/// Conditions and operations on accounts and keys in any shards. It takes effect atomically.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Transaction {
    /// Chosen by the client; permanently unique per first account, or per shard of the first key.
    pub id: TransferId,
    /// Conditions, all of which must hold.
    pub conditions: Vec<Condition>,
    /// The operations.
    pub operations: Vec<Operation>,
}

impl Encode for Transaction {
    fn encode(&self, out: &mut Vec<u8>) {
        (self.id, &self.conditions, &self.operations).encode(out);
    }

    fn encoded_len(&self) -> usize {
        (self.id, &self.conditions, &self.operations).encoded_len()
    }
}

impl Decode for Transaction {
    fn decode(reader: &mut Reader<'_>) -> Result<Transaction, DecodeError> {
        reader.array_of(3)?;
        let id = TransferId::decode(reader)?;
        let conditions: Vec<Condition> = bounded(reader, OPERATIONS_LIMIT)?;
        let operations = bounded(reader, OPERATIONS_LIMIT - conditions.len())?;
        let transaction = Transaction { id, conditions, operations };
        match transaction.fault() {
            None => Ok(transaction),
            Some(fault) => Err(DecodeError::Expected(fault)),
        }
    }
}

impl Transaction {
    /// The names of the fields, in the order of their encoding.
    pub const FIELDS: &'static [&'static str] = &["id", "conditions", "operations"];
}

fn bounded<T: Decode>(reader: &mut Reader<'_>, limit: usize) -> Result<Vec<T>, DecodeError> {
    let count = reader.array_len()? as usize;
    if count > limit {
        return Err(DecodeError::TooMany(OPERATIONS_LIMIT));
    }
    (0..count).map(|_| T::decode(reader)).collect()
}

impl Transaction {
    /// A transaction of linked operations. If the only operation begins or ends a pending transfer, the transaction has
    /// its id. For several operations, the id is derived from all of them, so that the same chain always is the same
    /// transaction.
    pub fn of_chain(operations: Vec<Operation>) -> Transaction {
        let id = match &operations[..] {
            [one] if one.pending().is_some() => one.named().map(|named| named.id),
            _ => None,
        };
        let id = id.unwrap_or_else(|| TransferId(xxhash_rust::xxh3::xxh3_128(&to_vec(&operations))));
        Transaction { id, conditions: Vec::new(), operations }
    }

    /// All accounts and keys that it uses, in the order in which they are written.
    pub fn subjects(&self) -> impl Iterator<Item = Subject<'_>> {
        let conditions = self.conditions.iter().map(Condition::subject);
        conditions.chain(self.operations.iter().flat_map(|operation| operation.subjects().into_iter().flatten()))
    }

    /// Its transfers.
    pub fn transfers(&self) -> impl Iterator<Item = &Transfer> {
        self.operations.iter().filter_map(|operation| match operation {
            Operation::Transfer(transfer) => Some(transfer),
            _ => None,
        })
    }

    /// The accounts that it creates.
    pub(crate) fn creations(&self) -> impl Iterator<Item = &NewAccount> {
        self.operations.iter().filter_map(|operation| match operation {
            Operation::Create(new) => Some(new),
            _ => None,
        })
    }

    /// Whether it changes any data.
    pub fn writes(&self) -> bool {
        self.operations.iter().any(Operation::writes)
    }

    /// Whether a grant has the roles, ledgers and keys that its operations name. Only the state knows the ledgers of accounts.
    pub(crate) fn is_within(&self, by: &Grant) -> bool {
        self.operations.iter().all(|operation| {
            let is_hidden =
                |subject| matches!(subject, Some(Subject::Key(key)) if !by.has_for_key(operation.role(), key));
            operation.has_role_in(by) && !operation.subjects().into_iter().any(is_hidden)
        })
    }

    /// Whether it runs under its user's id across groups. Even a read gets an outcome there, so with an id of its choice, a
    /// reader could use up that of a payment.
    pub(crate) fn keeps_id(&self, by: &Grant) -> bool {
        self.writes() || by.has_everywhere(UserRole::Poster)
    }

    /// Whether `replies` fit the operations. Used to check values from other groups before they take effect.
    pub(crate) fn takes(&self, replies: &[Reply]) -> bool {
        let mut pairs = self.operations.iter().zip(replies);
        self.operations.len() == replies.len() && pairs.all(|(operation, reply)| operation.takes(reply))
    }

    /// A digest of the whole content. The same id with a different digest is an `id_conflict`.
    pub fn digest(&self) -> ContentDigest {
        ContentDigest::of(self)
    }

    /// The work of its conditions and operations, in the steps of applying an entry; 0 for a small transaction.
    pub(crate) fn steps(&self) -> usize {
        (self.conditions.len() + self.operations.len()) / OPERATIONS_PER_STEP
    }

    /// Whether it may cost much more than a transfer: it is long, or copies stored values.
    pub(crate) fn is_costly(&self) -> bool {
        let copies = |operation: &Operation| {
            matches!(operation, Operation::Append(_) | Operation::Swap(_) | Operation::Get(_) | Operation::Scan(_))
        };
        self.steps() > 0 || self.operations.iter().any(copies)
    }

    /// The memory that it takes once it is decoded, in bytes. It decides what may wait, so it is the same on every platform.
    pub(crate) fn memory(&self) -> usize {
        self.encoded_len() + OPERATION_MEMORY * (self.conditions.len() + self.operations.len())
    }

    /// Why the transaction is invalid in any state; `None` if it is not.
    pub fn fault(&self) -> Option<&'static str> {
        if self.conditions.is_empty() && self.operations.is_empty() {
            return Some("at least one condition or operation");
        }
        let mut written: SmallVec<[&Key; 8]> = SmallVec::new();
        let mut swapped: SmallVec<[&Key; 4]> = SmallVec::new();
        let mut ids: SmallVec<[TxnId; 4]> = SmallVec::new();
        let mut pending: SmallVec<[TxnId; 4]> = SmallVec::new();
        let mut switched: SmallVec<[AccountId; 4]> = SmallVec::new();
        for operation in &self.operations {
            pending.extend(operation.pending());
            match operation.named() {
                // Both would be recorded, perhaps under one identity. Only an operation that is the whole transaction
                // may share its id.
                Some(named) if named.id == self.id && !self.is_named_as_its_only_operation() => {
                    return Some("transfers with ids of their own, or with id 0, not with the transaction's");
                }
                named => ids.extend(named),
            }
            match operation {
                Operation::Put(Put { key, .. })
                | Operation::Append(Put { key, .. })
                | Operation::Add(Add { key, .. })
                | Operation::Delete(key) => written.push(key),
                Operation::Swap(Swap { left, right }) => swapped.extend([left, right]),
                Operation::Scan(Scan { from, to: Some(to), .. }) if from.part() != to.part() => {
                    return Some("a scan within the keys that share the part before the first `/`");
                }
                Operation::Pend(pend) if pend.transfer.id == TransferId(0) => {
                    return Some("pending transfers with ids of their own");
                }
                Operation::Close(account)
                | Operation::Open(account)
                | Operation::Create(NewAccount { id: account, .. }) => {
                    switched.push(*account);
                }
                Operation::List(_) => return Some("no lists: they are read by queries"),
                _ => {}
            }
        }
        swapped.sort_unstable();
        written.sort_unstable();
        ids.sort_unstable();
        pending.sort_unstable();
        switched.sort_unstable();
        let twice = swapped.windows(2).any(|pair| pair[0] == pair[1]);
        if twice || swapped.iter().any(|key| written.binary_search(key).is_ok()) {
            return Some("a key that is swapped and not written otherwise in the same transaction");
        }
        if ids.windows(2).any(|pair| pair[0] == pair[1]) {
            return Some("transfers with different ids, or with id 0 for none, in one transaction");
        }
        if pending.windows(2).any(|pair| pair[0] == pair[1]) {
            return Some("each pending transfer once in one transaction");
        }
        if switched.windows(2).any(|pair| pair[0] == pair[1]) {
            return Some("each account created, closed or opened once in one transaction");
        }
        None
    }

    /// Whether its only operation begins or ends a pending transfer, under the transaction's id.
    fn is_named_as_its_only_operation(&self) -> bool {
        let alone = self.conditions.is_empty() && self.operations.len() == 1;
        let first = self.operations.first().filter(|_| alone);
        first.is_some_and(|it| it.pending().is_some() && it.named().is_some_and(|named| named.id == self.id))
    }
}
