//! Reads needed only by planted bugs.

use crate::ids::{AccountId, TxnId};
use crate::ledger::shards::accounts::Lookup;
use crate::ledger::state::View;
use crate::model::Account;

impl View<'_> {
    /// The account with its posted balance, ignoring transactions in doubt.
    pub(crate) fn posted_account(self, account: AccountId) -> Option<Account> {
        match self.state.shards.lookup(account) {
            Lookup::Local(place) => Some(self.state.shards.scope(None).account(place)),
            _ => None,
        }
    }

    /// The transactions in doubt at an account, each with the amounts that it would debit and credit.
    pub(crate) fn doubts_of(self, account: AccountId) -> Vec<(TxnId, u128, u128)> {
        let Lookup::Local(place) = self.state.shards.lookup(account) else { return Vec::new() };
        let effects = self.state.commits.prepared_effects();
        effects
            .filter(|(_, effect)| effect.place == place)
            .map(|(txn, e)| (txn, e.debit.posts, e.credit.posts))
            .collect()
    }
}
