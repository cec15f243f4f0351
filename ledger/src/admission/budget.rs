//! Limits the work of an entry, because all replicas do it, and every later entry waits for it.
//!
//! A few bytes of a request can cause much work: a scan, an append to a long value, a credit to an account at which
//! thousands of operations wait. So work is counted, whether the operation commits, is rejected, or only reads. The
//! unit is a *step*, about a microsecond. The counts depend on the log alone, so all replicas refuse the same
//! operations. They begin at zero in each entry, so a user's first transaction there always runs, and snapshots need
//! not contain them.

use drachma_protocol::model::Transaction;
use drachma_protocol::planted::planted;

use crate::collections::small_map::SmallMap;
use crate::users::UserNumber;

/// The steps of one user in one entry, after which its costly transactions have to be retried.
pub(crate) const STEPS_PER_USER: usize = 4096;
/// The steps that one entry may spend on rechecking operations that remain blocked. Beyond it, such operations have to
/// be retried.
const WASTED_STEPS_LIMIT: usize = 16_384;
/// The most steps of an ordinary payment, with a few transfers and conditions.
pub(crate) const ORDINARY_STEPS: usize = 3;
/// The transfers of a bundled payment that count as one step at a target.
pub(crate) const LEGS_PER_STEP: usize = 4;

/// Bytes that are read, copied or hashed in a step.
const BYTES_PER_STEP: usize = 512;

/// The work of the current entry.
#[derive(Clone, Default)]
pub(crate) struct EntryBudget {
    users: SmallMap<UserNumber, usize>,
    wasted: usize,
    total: usize,
    /// Completed steps that have not yet been counted against a slice, which is one call of `Ledger::apply`.
    debt: usize,
}

impl EntryBudget {
    pub(crate) fn has_steps_for(&self, user: UserNumber) -> bool {
        planted!(Bug::BudgetWithoutEnd => return true, else {});
        self.total < STEPS_PER_USER || self.users.get(&user).is_none_or(|steps| *steps < STEPS_PER_USER)
    }

    /// Whether a transaction may run now. Charges its operations if so.
    pub(crate) fn try_admit(&mut self, user: UserNumber, transaction: &Transaction) -> bool {
        let is_admitted = self.has_steps_for(user) || !transaction.is_costly();
        if is_admitted {
            self.charge(user, transaction.steps());
        }
        is_admitted
    }

    /// Whether a user may take these steps now. Charges them if so.
    pub(crate) fn try_spend(&mut self, user: UserNumber, steps: usize) -> bool {
        let is_admitted = steps == 0 || self.has_steps_for(user);
        if is_admitted {
            self.charge(user, steps);
        }
        is_admitted
    }

    pub(crate) fn charge(&mut self, user: UserNumber, steps: usize) {
        if steps > 0 {
            *self.users.or_insert(user, 0) += steps;
            self.total += steps;
            self.debt += steps;
        }
    }

    /// Counts bytes that were read, copied or hashed for a user.
    pub(crate) fn charge_bytes(&mut self, user: UserNumber, bytes: usize) {
        self.charge(user, bytes / BYTES_PER_STEP);
    }

    /// Charges the recheck of an operation that remains blocked, at one step plus `steps`. Returns whether it may keep
    /// waiting.
    pub(crate) fn charge_recheck(&mut self, steps: usize) -> bool {
        self.wasted += 1 + steps;
        self.total += 1 + steps;
        self.debt += steps;
        self.wasted <= WASTED_STEPS_LIMIT
    }

    /// Counts steps against the slices only: work that is proportional to the size of the entry, or cannot be refused.
    pub(crate) fn add_debt(&mut self, steps: usize) {
        self.debt += steps;
    }

    /// Pays one step of the debt; returns false if there is none.
    pub(crate) fn pay_debt(&mut self) -> bool {
        let owes = self.debt > 0;
        self.debt -= usize::from(owes);
        owes
    }

    /// The steps of all users, plus those wasted on rechecks.
    pub(crate) fn total(&self) -> usize {
        self.total
    }
}
