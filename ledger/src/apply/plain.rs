//! The short path for raw transfers and [plain payments](Transaction::is_plain_payment), which need no locks and no
//! evaluation. A payment within the group takes it unless it has to wait, and so does each group's part of a bundle.
//!
//! It must give the same rows, reasons and blame as the general path in `needs` and `execute`. `tests/plain.rs`
//! compares the two.

use drachma_protocol::ids::{AccountId, TxnId};
use drachma_protocol::message::bundle::BundleItem;
use drachma_protocol::model::{Decision, Grant, Reason, Rejection, RejectionCause, Sides, Transaction, Transfer};
use drachma_protocol::planted::planted;
use smallvec::SmallVec;

use super::balances::BalanceLegs;
use super::controls::PendingUpdates;
use super::decoded::DecodedTransaction;
use super::names;
use super::transfer::{OperationError, check_content};
use crate::admission::Admissibility;
use crate::admission::lock_set::{AccountEffect, AccountEffects};
use crate::admission::order::Turn;
use crate::commit::bundles::{LocalLeg, LocalLegs};
use crate::history::footprint::{Footprint, LocalEffects};
use crate::shards::AccountRef;
use crate::shards::accounts::AccountLookup;
use crate::shards::post::LocalPosting;
use crate::shards::scope::visible_to;
use crate::state::LedgerState;
use crate::users::Stamp;

#[cfg(test)]
thread_local! {
    /// Sends the payments within a group down the general path, for comparisons.
    pub(crate) static IS_DISABLED: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// Whether a transaction within the group takes this path.
pub(super) fn applies_to(transaction: &Transaction) -> bool {
    #[cfg(test)]
    if IS_DISABLED.get() {
        return false;
    }
    transaction.is_plain_payment()
}

/// The sides of a raw transfer or a payment that this group is to post.
#[derive(Default)]
pub(super) struct OwnSides {
    pub(super) legs: LocalLegs,
    pub(super) effects: AccountEffects,
    /// Whether one of them is at an account of another group.
    has_moved: bool,
}

impl OwnSides {
    /// The sides of a payment at its home. `sides_of` says which sides of the transfer with an index belong here.
    pub(super) fn of_payment(
        state: &LedgerState,
        txn: TxnId,
        payment: &Transaction,
        by: &Grant,
        sides_of: impl Fn(usize, &Transfer) -> Option<Sides>,
    ) -> Result<OwnSides, OperationError> {
        if !state.clock.has_test_version()
            && let Some(rejection) = payment.reject_if_misleading(|| txn, state.clock.date)
        {
            return Err(OperationError::Rejected(rejection));
        }
        let mut own = OwnSides::default();
        for (index, transfer) in (0..).zip(payment.transfers()) {
            own.add(state, index, transfer, sides_of(index as usize, transfer), by).map_err(blame_operation(index))?;
        }
        own.finish()
    }

    /// The debit of a raw transfer, at its home.
    pub(super) fn of_debit(state: &LedgerState, transfer: &Transfer, by: &Grant) -> Result<OwnSides, OperationError> {
        let mut own = OwnSides::default();
        own.add(state, 0, transfer, Some(Sides::Debit), by)?;
        own.finish()
    }

    /// The sides of a bundle's item at a target.
    pub(super) fn of_item(state: &LedgerState, item: &BundleItem, by: &Grant) -> Result<OwnSides, OperationError> {
        let mut own = OwnSides::default();
        for leg in &item.legs {
            let added = own.add(state, leg.index, &leg.transfer, Some(leg.sides), by);
            if item.payment.is_some() { added.map_err(blame_operation(leg.index)) } else { added }?;
        }
        own.finish()
    }

    fn add(
        &mut self,
        state: &LedgerState,
        index: u32,
        transfer: &Transfer,
        sides: Option<Sides>,
        by: &Grant,
    ) -> Result<(), OperationError> {
        check_content(state, transfer)?;
        let Some(sides) = sides else { return Ok(()) };
        let mut leg = LocalLeg { index, transfer: *transfer, debit: None, credit: None };
        if sides != Sides::Credit {
            leg.debit = self.add_side(state, transfer, transfer.debit, AccountEffect::debit, by)?;
        }
        if sides != Sides::Debit {
            leg.credit = self.add_side(state, transfer, transfer.credit, AccountEffect::credit, by)?;
        }
        self.legs.push(leg);
        Ok(())
    }

    fn add_side(
        &mut self,
        state: &LedgerState,
        transfer: &Transfer,
        account: AccountId,
        effect: fn(AccountRef, u128) -> AccountEffect,
        by: &Grant,
    ) -> Result<Option<AccountRef>, OperationError> {
        let place = match visible_to(&state.shards, Some(by), account, state.shards.lookup(account)) {
            AccountLookup::Local(place) => place,
            AccountLookup::NotFound | AccountLookup::Unowned => return Err(state.missing_account_error(account)),
            AccountLookup::Remote => {
                self.has_moved = true;
                return Ok(None);
            }
        };
        if state.shards.row(place).ledger != transfer.ledger {
            let blame = RejectionCause::Account(account);
            return Err(OperationError::Rejected(Rejection::new(Reason::LedgerMismatch).or(blame)));
        }
        match self.effects.merge(effect(place, transfer.amount)) {
            Some(()) => Ok(Some(place)),
            None => Err(OperationError::Rejected(Reason::Overflow.into())),
        }
    }

    fn finish(mut self) -> Result<OwnSides, OperationError> {
        // No other group would post the side.
        if self.has_moved {
            return Err(OperationError::Moved);
        }
        // The order decides which account a rejection blames.
        self.effects.as_mut_slice().sort_unstable_by_key(|effect| effect.place);
        Ok(self)
    }

    /// Checks the accounts' rules, the bounds that prepared transactions have set, and the operations that wait. Fails
    /// with [`OperationError::Busy`] if the sides would have to wait.
    pub(super) fn admitted(self, state: &LedgerState, turn: Turn) -> Result<OwnSides, OperationError> {
        match state.admission.decide_effects(&state.shards, &self.effects, turn) {
            Admissibility::Now => Ok(self),
            Admissibility::Later => planted!(Bug::PlainNeverWaits => Ok(self), else Err(OperationError::Busy)),
            Admissibility::Never(reason) => {
                Err(OperationError::Rejected(state.admission.rejection(&state.shards, &self.effects, reason)))
            }
        }
    }
}

fn blame_operation(index: u32) -> impl Fn(OperationError) -> OperationError {
    move |error| error.map(|rejection| rejection.or(RejectionCause::Operation(index)))
}

impl LedgerState {
    /// Posts this group's sides of a payment.
    pub(super) fn post_payment(&mut self, legs: &[LocalLeg], stamp: Stamp) {
        let txn = stamp.txn;
        let mut balances = BalanceLegs::for_transaction(txn);
        let mut posts: SmallVec<LocalPosting, 1> = SmallVec::new();
        for leg in legs {
            let transfer = leg.posted_within(txn);
            let posting = LocalPosting::new(transfer, transfer.checksum(), (leg.debit, leg.credit));
            let posting = posting.expect("a leg has an account here");
            balances.posting(&self.shards, &posting);
            posts.push(posting);
        }
        let floors = PendingUpdates::of(&mut self.shards, None, &[], &posts);
        self.post_all(&posts, stamp, Some(txn));
        balances.write(self, stamp);
        floors.finish(self, stamp);
    }

    /// Commits a payment at its home: posts the sides that are here, and writes its outcome and its record.
    pub(super) fn commit_payment(
        &mut self,
        DecodedTransaction { transaction, digest, record }: &DecodedTransaction,
        legs: &[LocalLeg],
        stamp: Stamp,
    ) -> Option<Decision> {
        self.post_payment(legs, stamp);
        let footprint = Footprint::of(stamp.txn, transaction, LocalEffects::default());
        names::record_decision(self, *digest, Some(transaction), None, record.as_deref(), Some(footprint), stamp)
    }
}
