//! Proofs that transfers are refunds, for users who may not simply pay the same amounts.
//!
//! No single group can tell a refund from a payment: the payment's record is at the home of its name, and its earlier
//! reversals are with the account that pays back. So the client states both facts, and each group checks the one that
//! it has. Neither fact can change, so neither needs a lock. Two refunds that state the same earlier reversals have
//! the same id, and only one of them commits.
//!
//! Any writer can compute those ids, and use them up. So the group with the id marks an outcome as a
//! [reversal](super::IdRecord::is_reversal), and both clients and proofs pass over all other outcomes. That alone would
//! let a writer stay ahead of a chargeback forever. So only the first slots are *open* to every writer, as all were in
//! version 0.4.0. The *protected* slots follow them, whose ids the engine recognises, and denies to anything else.

use sha2::{Digest, Sha256};

use super::name::TxnName;
use super::operation::{Condition, Operation};
use super::transaction::Transaction;
use super::transfer::Transfer;
use crate::ids::{TransferId, TxnId};
use crate::wire::codec::{Encode, encode_array_len, wire_struct};

/// The maximum number of taken slots in a proof, for all its transfers together. Each is looked up in the history.
pub const PROOF_SLOTS_LIMIT: usize = 1024;
/// The number of open slots. Only a reversal of version 0.4.0 can be in a later one that is not protected.
pub const OPEN_SLOTS: u32 = 256;
/// The slot that follows the open ones. The gap keeps the ids of all reversals of version 0.4.0 as they were.
pub const FIRST_PROTECTED_SLOT: u32 = 1 << 31;
/// The upper half of the id of a protected slot.
const PROTECTED_PREFIX: u128 = u64::from_be_bytes(*b"reversal") as u128;

/// The id of a reversal of a payment's transfer. It belongs to the account that pays back, and never changes.
pub fn reversal_id(payment: &TxnName, leg: u32, slot: u32) -> TransferId {
    reversal_id_in_note(payment, leg.into(), slot.into())
}

/// The same for the fields of a note, which need not be valid.
pub(super) fn reversal_id_in_note(payment: &dyn Encode, leg: u64, slot: u64) -> TransferId {
    let mut bytes = Vec::new();
    encode_array_len(&mut bytes, 4);
    for field in [&"reversal" as &dyn Encode, payment, &leg, &slot] {
        field.encode(&mut bytes);
    }
    let hash = u128::from_be_bytes(Sha256::digest(bytes).as_chunks().0[0]);
    TransferId(if slot < FIRST_PROTECTED_SLOT.into() { hash } else { PROTECTED_PREFIX << 64 | hash >> 64 })
}

/// The slots that a reversal has found taken before it took `slot`.
pub(super) fn slots_before(slot: u32) -> impl DoubleEndedIterator<Item = u32> {
    let open = if slot < FIRST_PROTECTED_SLOT { slot } else { OPEN_SLOTS };
    (0..open).chain(FIRST_PROTECTED_SLOT..slot)
}

impl TransferId {
    /// Whether it has the form of a protected slot's id.
    #[inline]
    pub fn is_protected(self) -> bool {
        self.0 >> 64 == PROTECTED_PREFIX
    }
}

/// States which transfers of a transaction pay back an earlier payment. It is not stored in the record.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct RefundProof {
    /// The payment. The transaction must have the condition that it has committed.
    pub of: TxnName,
    /// The transfers, in the order of their operations and of their legs.
    pub legs: Vec<RefundedLeg>,
}
wire_struct!(RefundProof { of, legs });

/// One transfer of a [`RefundProof`].
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct RefundedLeg {
    /// The index of the operation that pays back.
    pub operation: u32,
    /// The index of the original transfer in the payment's note.
    pub leg: u32,
    /// The amount of the original transfer.
    pub paid: u128,
    /// The slot from which the operation's id is derived. All slots before it have outcomes.
    pub slot: u32,
    /// The reversals in those slots, in order.
    pub earlier: Vec<Transfer>,
}
wire_struct!(RefundedLeg { operation, leg, paid, slot, earlier });

impl RefundedLeg {
    /// The ids of the slots before that of `refund`.
    pub fn taken_slots(&self, of: &TxnName, refund: &Transfer) -> impl Iterator<Item = TxnId> {
        slots_before(self.slot).map(move |slot| TxnId { id: reversal_id(of, self.leg, slot), first: refund.debit })
    }

    /// For a refund in a protected slot: the id of the first slot that it has skipped. The proof holds only if that has
    /// no outcome from a backup, or else reversals of version 0.4.0 might follow.
    pub fn skipped_slot(&self, of: &TxnName, refund: &Transfer) -> Option<TxnId> {
        (self.slot >= FIRST_PROTECTED_SLOT)
            .then(|| TxnId { id: reversal_id(of, self.leg, OPEN_SLOTS), first: refund.debit })
    }

    /// Whether `refund` takes this slot and stays within the payment, provided that the stated facts are true.
    pub fn allows(&self, of: &TxnName, refund: &Transfer) -> bool {
        let mut reversals = self.earlier.iter().filter(|earlier| earlier.credit == refund.credit);
        let total = reversals.try_fold(refund.amount, |sum, earlier| sum.checked_add(earlier.amount));
        // A later reversal would not count one in a skipped slot.
        !(OPEN_SLOTS..FIRST_PROTECTED_SLOT).contains(&self.slot)
            && refund.id == reversal_id(of, self.leg, self.slot)
            && total.is_some_and(|total| total <= self.paid)
    }
}

impl RefundProof {
    /// The number of slots that the groups look up.
    pub fn slots(&self) -> usize {
        self.legs.iter().fold(0, |sum, leg| sum.saturating_add(slots_before(leg.slot).count()))
    }

    /// Each leg with the transfer that pays it back.
    pub fn transfers<'a>(&'a self, whole: &'a Transaction) -> impl Iterator<Item = (&'a RefundedLeg, &'a Transfer)> {
        self.legs.iter().filter_map(|leg| match whole.operations.get(leg.operation as usize)? {
            Operation::Transfer(transfer) => Some((leg, transfer)),
            _ => None,
        })
    }

    /// Whether it is well-formed. The condition makes the payment's home take part in the transaction.
    pub(super) fn fits(&self, whole: &Transaction) -> bool {
        self.slots() <= PROOF_SLOTS_LIMIT
            && self.legs.is_sorted_by(|one, next| one.operation < next.operation && one.leg < next.leg)
            && self.transfers(whole).count() == self.legs.len()
            && whole.conditions.contains(&Condition::Committed(self.of.clone()))
    }
}

impl Transaction {
    /// Its proof of refunds, if it has one.
    #[inline]
    pub fn refund_proof(&self) -> Option<&RefundProof> {
        self.naming.as_ref()?.refund.as_deref()
    }

    /// Whether it uses a [protected](TransferId::is_protected) id for anything but a transfer in a named transaction,
    /// which needs the permission `Refund`.
    #[inline]
    pub fn misuses_protected_id(&self) -> bool {
        let may_be_reversal =
            |operation: &Operation| self.naming.is_some() && matches!(operation, Operation::Transfer(_));
        let others = self.operations.iter().filter(|operation| !may_be_reversal(operation));
        others.filter_map(Operation::own_id).any(|own| own.id.is_protected()) || self.id.is_protected()
    }

    /// Whether it states that the operation with this index is a refund.
    #[inline]
    pub fn is_refund(&self, index: usize) -> bool {
        let Some(proof) = self.refund_proof() else { return false };
        proof.legs.binary_search_by_key(&index, |leg| leg.operation as usize).is_ok()
    }
}
