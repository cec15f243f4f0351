//! Transfers and their results.

use super::digest::ContentDigest;
use super::outcome::{Outcome, Reason};
use crate::ids::{AccountId, TransferId, TxnId};
use crate::planted::planted;
use crate::time::Date;
use crate::wire::codec::{Decode, DecodeError, Encode, Reader, to_vec, wire_struct, wire_tags};

/// The maximum number of conditions and operations of a transaction together, and that of its labels.
pub const OPERATIONS_LIMIT: usize = 1024;

/// The maximum number of transfers in a batch.
pub const BATCH_LIMIT: usize = 8190;

/// A movement of money between two accounts of one ledger.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct Transfer {
    /// Permanently unique per debit account, among the ids that clients choose. A [derived one](TxnId::posting_id) may
    /// repeat.
    pub id: TransferId,
    /// The account that pays.
    pub debit: AccountId,
    /// The account that is paid.
    pub credit: AccountId,
    /// The amount, in the ledger's smallest unit; not zero.
    pub amount: u128,
    /// The currency of both accounts.
    pub ledger: u32,
    /// The client's own classification.
    pub code: u16,
    /// The caller's own data, which is stored with the transfer.
    pub user_data_128: u128,
    /// As `user_data_128`.
    pub user_data_64: u64,
    /// As `user_data_128`.
    pub user_data_32: u32,
    /// The date on which it counts for the business, if that is not the date of its posting; 0 for none. Only importers
    /// may set it, up to [`Date::LAST`]. Limits follow the order of posting.
    pub effective_at: Date,
}
wire_struct!(Transfer {
    id, debit, credit, amount, ledger, code, user_data_128, user_data_64, user_data_32; effective_at
});

impl Transfer {
    /// A digest of the whole content. The same id with a different digest is an `id_conflict`.
    pub fn digest(&self) -> ContentDigest {
        ContentDigest::of(self)
    }

    /// The date on which it counts by effective dates, if it was posted at `posted`.
    pub fn effective_date(&self, posted: Date) -> Date {
        if self.effective_at == Date(0) { posted } else { self.effective_at }
    }

    /// Its code, if it has an effective date. Only such a transfer can be a closing entry, because a date needs the
    /// permission `backdate`. Otherwise any payer could keep its payments out of the profit.
    pub fn dated_code(&self) -> Option<u16> {
        (self.effective_at != Date(0)).then_some(self.code)
    }

    /// Whether its effective date is after [`Date::LAST`].
    #[inline]
    pub fn is_too_late(&self) -> bool {
        planted!(Bug::DateUnbounded => false, else self.effective_at > Date::LAST)
    }

    /// A fast hash of the whole content, for the digest of the state. Clients can make it collide, so it must never
    /// decide whether two transfers are equal.
    pub fn checksum(&self) -> u128 {
        xxhash_rust::xxh3::xxh3_128(&to_vec(self))
    }
}

/// A posted transfer, as a group has recorded it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct PostedTransfer {
    pub transfer: Transfer,
    /// The accounts of the transfer that this group owns.
    pub sides: Sides,
    /// The date of the posting. For a transfer between groups, this is the date of the decision, in both groups, so
    /// dates do not always grow with the position.
    pub posted_at: Date,
    /// The transaction that posted it; `None` for a separate transfer.
    pub transaction: Option<TxnId>,
}
wire_struct!(PostedTransfer { transfer, sides, posted_at, transaction });

/// The accounts of a transfer that a group owns.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Sides {
    Debit,
    Credit,
    Both,
}
wire_tags!(Sides { 1 => Debit, 2 => Credit, 3 => Both });

impl Sides {
    /// The given sides; `None` if there is none.
    #[inline]
    pub fn of(debit: bool, credit: bool) -> Option<Sides> {
        match (debit, credit) {
            (true, true) => Some(Sides::Both),
            (true, false) => Some(Sides::Debit),
            (false, true) => Some(Sides::Credit),
            (false, false) => None,
        }
    }

    /// Keeps only the sides whose accounts satisfy `counts`.
    pub fn restricted_to(self, transfer: &Transfer, counts: impl Fn(AccountId) -> bool) -> Option<Sides> {
        Sides::of(self != Sides::Credit && counts(transfer.debit), self != Sides::Debit && counts(transfer.credit))
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum TransferResult {
    Done(Outcome),
    /// No result: the queue was full, or the transfer waited until its deadline. Retry with the same id.
    Retry,
    /// No result: this group does not own one of the accounts. Get the current shard map and retry.
    Moved,
    /// No result: a required group had fewer than a majority of its replicas reachable, or none of those reachable
    /// found a quorum. The transfer may have taken effect; its id may still get any outcome.
    Unavailable,
    /// No result: the deadline passed for another reason. The transfer may have taken effect; its id may still get any
    /// outcome.
    Unknown,
    /// No result yet: it waits for others. The result follows in another response to the same request.
    Waiting,
    /// No result: the user may not do this. Nothing is recorded. An earlier attempt with other rights may have taken
    /// effect.
    Denied,
}

impl TransferResult {
    /// Whether it is the final outcome of the id. An id conflict or an id of 0 is not.
    pub fn is_outcome(self) -> bool {
        let none = |outcome| matches!(outcome, Outcome::Rejected(Reason::IdConflict | Reason::ZeroId));
        matches!(self, TransferResult::Done(outcome) if !none(outcome))
    }
}

impl Encode for TransferResult {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            TransferResult::Done(outcome) => outcome.encode(out),
            TransferResult::Retry => 64u8.encode(out),
            TransferResult::Moved => 65u8.encode(out),
            TransferResult::Unavailable => 66u8.encode(out),
            TransferResult::Unknown => 67u8.encode(out),
            TransferResult::Waiting => 68u8.encode(out),
            TransferResult::Denied => 69u8.encode(out),
        }
    }
}

impl Decode for TransferResult {
    fn decode(reader: &mut Reader<'_>) -> Result<TransferResult, DecodeError> {
        match reader.uint()? {
            64 => Ok(TransferResult::Retry),
            65 => Ok(TransferResult::Moved),
            66 => Ok(TransferResult::Unavailable),
            67 => Ok(TransferResult::Unknown),
            68 => Ok(TransferResult::Waiting),
            69 => Ok(TransferResult::Denied),
            0 => Ok(TransferResult::Done(Outcome::Committed)),
            tag => {
                let reason = Reason::ALL.iter().find(|(_, number)| *number == tag).ok_or(DecodeError::Tag(tag))?;
                Ok(TransferResult::Done(Outcome::Rejected(reason.0)))
            }
        }
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct ItemResult {
    pub index: u32,
    pub result: TransferResult,
    /// Whether it had its outcome before this request.
    pub replayed: bool,
}
wire_struct!(ItemResult { index, result, replayed });

impl TxnId {
    /// The identity of a key's change that has no outcome. A transaction that begins with account 0 never commits, so
    /// no other change of a key has it.
    pub fn unrecorded(id: TransferId) -> TxnId {
        TxnId { id, first: AccountId(0) }
    }

    /// Whether it is the identity of [such a change](TxnId::unrecorded).
    pub fn is_unrecorded(self) -> bool {
        self.first == AccountId(0)
    }

    /// The id under which the transaction posts its operation with this index, if that has no id of its own. It is the
    /// same in all groups. It gets no outcome, so another transaction may use it, too, and cannot keep this one out.
    pub fn posting_id(self, index: usize) -> TransferId {
        TransferId(xxhash_rust::xxh3::xxh3_128(&to_vec(&(self, index as u64))))
    }

    /// The number of indexes for which this id is that of the transaction's [posting](TxnId::posting_id). It takes a
    /// thousand hashes.
    pub fn derivations(self, id: TransferId) -> usize {
        (0..OPERATIONS_LIMIT).filter(|index| self.posting_id(*index) == id).count()
    }

    /// Whether this id is that of one of the transaction's [postings](TxnId::posting_id). It may take a thousand
    /// hashes.
    pub fn derives(self, id: TransferId) -> bool {
        (0..OPERATIONS_LIMIT).any(|index| self.posting_id(index) == id)
    }

    /// The id under which this pending transfer expires, when it is due at this date.
    pub fn expiry_id(self, due: Date) -> TransferId {
        TransferId(xxhash_rust::xxh3::xxh3_128(&to_vec(&(self, due))))
    }
}

/// The identity of a transaction that consists of a single transfer.
impl From<&Transfer> for TxnId {
    fn from(transfer: &Transfer) -> TxnId {
        TxnId { id: TransferId(transfer.id.0), first: transfer.debit }
    }
}

#[cfg(test)]
mod tests {
    use super::{Outcome, Reason, TransferResult};
    use crate::wire::codec::{from_slice, to_vec};

    #[test]
    fn every_result_of_a_transfer_has_a_tag_of_its_own() {
        let rejected = Reason::ALL.iter().map(|(reason, _)| TransferResult::Done(Outcome::Rejected(*reason)));
        let open = [TransferResult::Retry, TransferResult::Moved, TransferResult::Unavailable];
        let open = open.into_iter().chain([TransferResult::Unknown, TransferResult::Waiting, TransferResult::Denied]);
        let all: Vec<_> = rejected.chain([TransferResult::Done(Outcome::Committed)]).chain(open).collect();
        let mut bytes: Vec<_> = all.iter().map(to_vec).collect();
        for (result, bytes) in all.iter().zip(&bytes) {
            assert_eq!(from_slice::<TransferResult>(bytes), Ok(*result));
        }
        bytes.sort();
        bytes.dedup();
        assert_eq!(bytes.len(), all.len());
    }
}
