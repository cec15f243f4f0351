//! Keeps a lost race from becoming the outcome of a name.
//!
//! A client that computes amounts from balances sends what it has read as *guards*. They are checked and reserved like
//! any other condition. But if one fails, the amounts are stale, and so is every reason to reject them. The rejection
//! then becomes a conflict, which is not recorded, so the client can read again under the same name.
//!
//! Unlike other conditions, a guard may be on an account that its transaction creates, and sees that as empty.

use drachma_protocol::model::{Condition, Reason, Rejection, Subject, Transaction};
use drachma_protocol::planted::planted;

use crate::shards::accounts::AccountLookup;
use crate::state::LedgerState;

impl LedgerState {
    /// The rejection of a transaction, or a conflict if one of its guards in this group has failed.
    #[cold]
    pub(super) fn unless_guard_fails(&self, transaction: &Transaction, rejection: Rejection) -> Rejection {
        let Some(naming) = &transaction.naming else { return rejection };
        let scope = self.shards.scope(None);
        let has_failed = |guard: &Condition| {
            let found = guard.subject().and_then(Subject::account).map(|account| scope.lookup(account));
            let Some(AccountLookup::Local(place)) = found else { return false };
            let account = scope.account(place);
            // Another group may have applied its side of a transfer to this source already, and voted accordingly.
            let may_fail =
                matches!(guard, Condition::AvailableAtMost(_)) && self.admission.is_in_doubt(&self.shards, place);
            // The user may read the declared ledgers. For any other account, the answer would reveal its balance.
            naming.ledgers.contains(&account.ledger) && (may_fail || !guard.holds_for(&account))
        };
        let is_stale = planted!(Bug::LostRaceRecorded => false, else transaction.guards().iter().any(has_failed));
        if is_stale { Reason::IdConflict.into() } else { rejection }
    }
}
