//! Proofs that transfers are refunds, for users who may not simply pay the same amounts.
//!
//! No single group can tell a refund from a payment: the payment's record is at the home of its name, and its earlier
//! reversals are with the account that pays back. So the client states both facts, and each group checks the one that
//! it has. Neither fact can change, so neither needs a lock. Two refunds that state the same earlier reversals have
//! the same id, and only one of them commits.
//!
//! Any writer can compute those ids, and use them up. So the group with the id marks an outcome as a
//! [reversal](super::IdRecord::is_reversal), and both clients and proofs pass over all other outcomes.

use sha2::{Digest, Sha256};

use super::name::TxnName;
use super::operation::{Condition, Operation};
use super::transaction::Transaction;
use super::transfer::Transfer;
use crate::ids::{TransferId, TxnId};
use crate::wire::codec::{Encode, encode_array_len, wire_struct};

/// The maximum number of taken slots in a proof, for all its transfers together. Each is looked up in the history.
pub const PROOF_SLOTS_LIMIT: usize = 256;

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
    TransferId(u128::from_be_bytes(Sha256::digest(bytes).as_chunks().0[0]))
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
        (0..self.slot).map(move |slot| TxnId { id: reversal_id(of, self.leg, slot), first: refund.debit })
    }

    /// Whether `refund` takes this slot and stays within the payment, provided that the stated facts are true.
    pub fn allows(&self, of: &TxnName, refund: &Transfer) -> bool {
        let mut reversals = self.earlier.iter().filter(|earlier| earlier.credit == refund.credit);
        let total = reversals.try_fold(refund.amount, |sum, earlier| sum.checked_add(earlier.amount));
        refund.id == reversal_id(of, self.leg, self.slot) && total.is_some_and(|total| total <= self.paid)
    }
}

impl RefundProof {
    /// The number of slots that the groups look up.
    pub fn slots(&self) -> usize {
        self.legs.iter().fold(0, |sum, leg| sum.saturating_add(leg.slot as usize))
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

    /// Whether it states that the operation with this index is a refund.
    #[inline]
    pub fn is_refund(&self, index: usize) -> bool {
        let Some(proof) = self.refund_proof() else { return false };
        proof.legs.binary_search_by_key(&index, |leg| leg.operation as usize).is_ok()
    }
}
