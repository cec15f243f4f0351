//! Tells which accounts may run out of room in their 128 bits (rule 5).
//!
//! The surviving rows of a damaged account fitted together with the lost ones. They need not fit together with what a recovery
//! adds or keeps on a guess: an adopted change, a hold whose end is lost, or the funding of such a hold.

use std::collections::BTreeMap;

use super::complete::Draft;
use crate::ids::AccountId;
use crate::model::{Account, Changed, Operation, Pend, PendingState, Transfer};
use crate::stream::Replay;

/// While an account's totals and all that follows stay below this, no guess can make them overflow.
pub(super) const HUGE: u128 = 1 << 120;

/// For each account, an upper bound of the amounts that it gets from the first loss on.
#[derive(Default)]
pub(super) struct Turnover(BTreeMap<AccountId, u128>);

impl Turnover {
    fn add(&mut self, transfer: &Transfer) {
        for account in [transfer.debit, transfer.credit] {
            let sum = self.0.entry(account).or_default();
            *sum = sum.saturating_add(transfer.amount);
        }
    }

    /// Counts an operation whose rows may have to be derived.
    pub(super) fn add_operation(&mut self, operation: &Operation) {
        if let Operation::Transfer(transfer) | Operation::Pend(Pend { transfer, .. }) = operation {
            self.add(transfer);
        }
    }

    /// Counts a row, with the operations in its record.
    pub(super) fn add_row(&mut self, row: &Changed) {
        if let Some((transfer, _)) = row.sided() {
            self.add(transfer);
        } else if let Changed::Outcome(it) = row {
            it.decoded().iter().flat_map(|record| &record.operations).for_each(|(_, it)| self.add_operation(it));
        }
    }

    /// Whether a guess about an account might leave no room for a certain change.
    pub(super) fn is_tight(&self, id: AccountId, books: &Replay) -> bool {
        self.0.get(&id).copied().into_iter().chain(books.account(id).map(largest_total)).any(|sum| sum >= HUGE)
    }
}

/// The greater of an account's debits and credits, posted and pending.
pub(super) fn largest_total(it: &Account) -> u128 {
    it.debits_posted.saturating_add(it.debits_pending).max(it.credits_posted.saturating_add(it.credits_pending))
}

/// Whether the debits or the credits of an account, posted and pending, exceed 128 bits at any row of a transaction.
pub(super) fn overflows(draft: &Draft, it: &Account) -> bool {
    let after = |total: Option<u128>, side: fn(&Transfer) -> AccountId| {
        draft.rows.iter().try_fold(total?, |total, row| match row.sided().filter(|(own, _)| side(own) == it.id) {
            Some((own, _)) if row.hold().is_some_and(|hold| hold.state != PendingState::Open) => {
                Some(total.saturating_sub(own.amount))
            }
            Some((own, _)) => total.checked_add(own.amount),
            None => Some(total),
        })
    };
    after(it.debits_posted.checked_add(it.debits_pending), |own| own.debit).is_none()
        || after(it.credits_posted.checked_add(it.credits_pending), |own| own.credit).is_none()
}
