//! Keeps the reversals of a transfer from exceeding it, even if they are concurrent.
//!
//! Each transfer has a numbered sequence of derived ids, its *slots*. A reversal reads the used ones, and posts under
//! the first free one. An id commits only once, so a reversal that commits has seen all earlier ones.
//!
//! Any writer of the ledger can compute these ids, even before the payment exists, and use the first [`OPEN_SLOTS`] for
//! anything. So a taken slot proves nothing by itself. It counts only if the engine has marked it as a reversal, which
//! takes the permission `Refund`, and if its posting has moved money back between the payment's accounts. Every other
//! slot is passed over, and counts towards no limit. An amount is never assumed.

use drachma_protocol::ids::{AccountId, TxnId};
use drachma_protocol::model::{
    FIRST_PROTECTED_SLOT, IdRecord, OPEN_SLOTS, Operation, Outcome, PROOF_SLOTS_LIMIT, RefundProof, RefundedLeg,
    Transfer, TxnName, reversal_id,
};
use drachma_protocol::planted::planted;
use drachma_protocol::time::Date;

use crate::error::Error;
use crate::note::NoteStep;
use crate::question::UNKNOWN;

/// Maximum number of partial refunds of one transfer, because each further one reads them all. A chargeback, or a
/// refund of all that is left, is exempt. Otherwise a payee could prevent both by refunding a cent this many times.
pub const REVERSALS_LIMIT: u32 = 1000;
/// The number of slots of each transfer in the first read.
const FIRST_READ_SLOTS: u32 = 2;
/// Each later read is four times as large, up to this many slots.
const MAX_READ_SLOTS: u32 = 1024;

/// The reversals of one posted transfer, as far as they have been read.
#[derive(Clone, Debug)]
pub(crate) struct ReversalSlots {
    payment: TxnName,
    /// The index of the transfer in its payment.
    pub(crate) leg: u32,
    // The accounts of a reversal.
    debit: AccountId,
    credit: AccountId,
    /// The posted amount.
    pub(crate) cap: u128,
    /// The sum in the slots before `next`.
    pub(crate) reversed: u128,
    /// The number of those slots that contain a reversal.
    pub(crate) count: u32,
    /// The first slot that is not known to be taken.
    pub(crate) next: u32,
    /// The transactions of the reversals, with their dates.
    pub(crate) by: Vec<(Date, TxnId)>,
    /// The transfers that the engine has marked as reversals, as far as a proof can state them.
    earlier: Vec<Transfer>,
}

impl ReversalSlots {
    pub(crate) fn new(payment: &TxnName, leg: u32, step: &NoteStep) -> ReversalSlots {
        let debit = step.to.id;
        let credit = step.from.id;
        let cap = step.amount;
        ReversalSlots {
            payment: payment.clone(),
            leg,
            debit,
            credit,
            cap,
            reversed: 0,
            count: 0,
            next: 0,
            by: Vec::new(),
            earlier: Vec::new(),
        }
    }

    /// Whether a further slot could matter.
    pub(crate) fn is_open(&self) -> bool {
        self.reversed < self.cap
    }

    pub(crate) fn id(&self, slot: u32) -> TxnId {
        TxnId { id: reversal_id(&self.payment, self.leg, slot), first: self.debit }
    }

    /// Takes the outcomes of the slots from `next` on. Returns whether one of them is the first free slot.
    fn take_all(&mut self, found: &[Option<IdRecord>]) -> bool {
        for used in found {
            // Version 0.4.0 went on past the open slots. Its reversals there, and all slots before them, have come from
            // a backup. So reading stops at the first other one, and a writer cannot prolong it.
            let is_past_open = (OPEN_SLOTS..FIRST_PROTECTED_SLOT).contains(&self.next);
            if is_past_open && !used.is_some_and(|used| used.is_imported) {
                self.next = FIRST_PROTECTED_SLOT;
                return false;
            }
            let Some(used) = used else { return true };
            self.take(used);
        }
        false
    }

    /// Counts the outcome of the slot `next`, if it is a reversal of this transfer.
    pub(crate) fn take(&mut self, used: &IdRecord) {
        let id = self.id(self.next).id;
        self.next += 1;
        let posted = used.transfer.filter(|_| used.is_reversal);
        if self.earlier.len() < PROOF_SLOTS_LIMIT {
            self.earlier.extend(posted);
        }
        let amount = match posted {
            _ if planted!(Bug::CancelledSlotCounts) && used.outcome != Outcome::Committed => self.cap,
            Some(transfer) if (transfer.id, transfer.debit, transfer.credit) == (id, self.debit, self.credit) => {
                transfer.amount
            }
            _ => return,
        };
        self.reversed = planted!(Bug::ReversalIgnoresSlot => amount, else self.reversed.saturating_add(amount));
        self.count += 1;
        self.by.extend(used.transaction.map(|txn| (used.at, txn)));
    }
}

/// The proof that the operations in the first free slots are refunds; `None` if there are none, or too many slots are
/// taken. Without it, they count as payments.
pub(crate) fn refund_proof(all: &[ReversalSlots], operations: &[Operation]) -> Option<Box<RefundProof>> {
    let mut proof = RefundProof { of: all.first()?.payment.clone(), legs: Vec::new() };
    for slots in all {
        let id = slots.id(slots.next);
        if let Some(index) = operations.iter().position(|operation| operation.own_id() == Some(id)) {
            proof.legs.push(RefundedLeg {
                operation: index as u32,
                leg: slots.leg,
                paid: slots.cap,
                slot: slots.next,
                earlier: slots.earlier.clone(),
            });
        }
    }
    (!proof.legs.is_empty() && proof.slots() <= PROOF_SLOTS_LIMIT).then(|| Box::new(proof))
}

/// Reads the slots of several transfers, each up to its first free one. A taken slot never changes, so this needs no
/// snapshot.
pub(crate) struct SlotScan {
    /// The indexes of the transfers whose first free slot is not known yet.
    open: Vec<usize>,
    /// The number of slots of each in the next read.
    count: u32,
}

impl SlotScan {
    /// `None` if no further slot could matter.
    pub(crate) fn new(all: &[ReversalSlots]) -> Option<SlotScan> {
        let open: Vec<_> = (0..all.len()).filter(|index| all[*index].is_open()).collect();
        (!open.is_empty()).then_some(SlotScan { open, count: FIRST_READ_SLOTS })
    }

    /// The ids to read next.
    pub(crate) fn ids(&self, all: &[ReversalSlots]) -> Vec<TxnId> {
        let open = self.open.iter().map(|index| &all[*index]);
        open.flat_map(|slots| (0..self.count).map(|more| slots.id(slots.next + more))).collect()
    }

    /// Whether the next read stays within the open slots. One of those that looks free is used, so a stale read causes
    /// a conflict. A later one is passed over instead, with any reversal that a lagging replica has yet to import.
    pub(crate) fn reads_only_open_slots(&self, all: &[ReversalSlots]) -> bool {
        self.open.iter().all(|index| all[*index].next.saturating_add(self.count) <= OPEN_SLOTS)
    }

    /// Takes the outcomes of the ids that were read. Returns `None` if the scan is complete.
    pub(crate) fn take(
        mut self,
        all: &mut [ReversalSlots],
        found: &[Option<IdRecord>],
    ) -> Result<Option<SlotScan>, Error> {
        // Passing over a reversal whose amount is unknown could pay it again.
        let lacks_amount = found.iter().flatten().any(|used| used.is_reversal && used.transfer.is_none());
        if lacks_amount || found.len() != self.open.len() * self.count as usize {
            return Err(UNKNOWN);
        }
        let mut windows = found.chunks(self.count as usize);
        self.open.retain(|index| {
            let slots = &mut all[*index];
            let has_free_slot = slots.take_all(windows.next().unwrap_or_default());
            !has_free_slot && slots.is_open()
        });
        self.count = (self.count * 4).min(MAX_READ_SLOTS);
        Ok((!self.open.is_empty()).then_some(self))
    }
}
