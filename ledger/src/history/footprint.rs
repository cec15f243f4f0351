//! Summarises the effects of a committed transaction. Each of its groups stores this *footprint* with the outcome, so
//! that a [recovery](crate::recover) can check that the whole transaction has survived.
//!
//! A footprint is permanent, so it has nothing that can be erased: only counts, and hashes of names and of the parts of
//! keys. It moves with its outcome, and keeps that row below 1 KiB. Backups have no footprints, because their
//! transactions are whole.

use drachma_protocol::ids::{GroupId, TransferId, TxnId};
use drachma_protocol::model::{Condition, Key, Operation, Subject, Transaction};
use drachma_protocol::wire::codec::{Decode, DecodeError, Encode, Reader, to_vec, wire_struct};
use smallvec::SmallVec;

/// The effects of a whole transaction, in all its groups.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Footprint {
    /// The number of its rows if every operation changes something, without its own outcome and its keys.
    pub(crate) rows: u32,
    /// The names that must have committed before it, by [`name_hash`].
    pub(crate) required: Hashes<u64, 64>,
    /// The number of keys that it writes.
    pub(crate) keys: u32,
    /// Whether its writes may depend on earlier values of keys.
    pub(crate) reads_keys: bool,
    /// `None` if all its effects in this group have permanent rows.
    pub(crate) local: Option<LocalEffects>,
}
wire_struct!(Footprint { rows; required, keys, reads_keys, local });

/// What a transaction has done in one group without leaving a permanent row.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct LocalEffects {
    pub(crate) group: GroupId,
    /// The number of accounts that were created, closed or open already.
    pub(crate) unchanged: u32,
    /// The number of keys that it has written.
    pub(crate) keys: u32,
    /// Their parts, by [`part_hash`].
    pub(crate) parts: Hashes<u32, 16>,
}
wire_struct!(LocalEffects { group, unchanged, keys, parts });

impl Footprint {
    pub(crate) fn of(txn: TxnId, transaction: &Transaction, local: LocalEffects) -> Footprint {
        let mut footprint = Footprint::default();
        for condition in &transaction.conditions {
            match condition {
                Condition::Committed(name) => footprint.required.insert(name_hash(name.id())),
                Condition::Is(_) | Condition::IsNot(_) | Condition::Revision(_) => footprint.reads_keys = true,
                _ => {}
            }
        }
        let mut keys: SmallVec<&Key, 4> = SmallVec::new();
        for operation in &transaction.operations {
            if operation.is_recorded() {
                // A capture ends its hold, and posts a transfer.
                footprint.rows += if matches!(operation, Operation::Capture(_)) { 2 } else { 1 };
                footprint.rows += u32::from(operation.own_id().is_some_and(|id| id != txn));
            } else if operation.writes() {
                footprint.reads_keys |= !matches!(operation, Operation::Put(_) | Operation::Delete(_));
                for subject in operation.subjects() {
                    if let Some(Subject::Key(key)) = subject {
                        keys.push(key);
                    }
                }
            }
        }
        keys.sort_unstable();
        keys.dedup();
        footprint.keys = keys.len() as u32;
        footprint.local = (local.unchanged > 0 || local.keys > 0).then_some(local);
        footprint
    }

    /// Its part of the digest of the state. That of an ordinary payment needs no encoding.
    pub(super) fn checksum(&self) -> u128 {
        if self.trailing_fields() == 0 { u128::from(self.rows) + 1 } else { xxhash_rust::xxh3::xxh3_128(&to_vec(self)) }
    }
}

/// Shortens the id of a name, which is a SHA-256.
pub(crate) fn name_hash(id: TransferId) -> u64 {
    (id.0 >> 64) as u64
}

/// A short hash of a key's part. A collision only makes a recovery more cautious.
pub(crate) fn part_hash(key: &Key) -> u32 {
    (key.part_hash() >> 32) as u32
}

/// A set of up to `LIMIT` hashes. One more shows that there were too many.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Hashes<T, const LIMIT: usize>(Vec<T>);

impl<T: PartialEq, const LIMIT: usize> Hashes<T, LIMIT> {
    pub(crate) fn insert(&mut self, hash: T) {
        if self.0.len() <= LIMIT && !self.0.contains(&hash) {
            self.0.push(hash);
        }
    }

    /// `None` if there were too many.
    pub(crate) fn all(&self) -> Option<&[T]> {
        (self.0.len() <= LIMIT).then_some(&self.0[..])
    }
}

impl<T: Encode, const LIMIT: usize> Encode for Hashes<T, LIMIT> {
    fn encode(&self, out: &mut Vec<u8>) {
        self.0.encode(out);
    }

    fn encoded_len(&self) -> usize {
        self.0.encoded_len()
    }
}

impl<T: Decode, const LIMIT: usize> Decode for Hashes<T, LIMIT> {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let count = reader.array_within(0, LIMIT + 1)?;
        (0..count).map(|_| T::decode(reader)).collect::<Result<_, _>>().map(Hashes)
    }
}
