//! Reads needed only by planted bugs.

use drachma_protocol::ids::{AccountId, TxnId};
use drachma_protocol::model::Account;

use crate::shards::accounts::AccountLookup;
use crate::state::LedgerView;

impl LedgerView<'_> {
    /// The account with its posted balance, ignoring transactions in doubt.
    pub fn posted_account(self, account: AccountId) -> Option<Account> {
        match self.state.shards.lookup(account) {
            AccountLookup::Local(place) => Some(self.state.shards.scope(None).account(place)),
            _ => None,
        }
    }

    /// The transactions in doubt at an account, each with the amounts that it would debit and credit.
    pub fn in_doubt_at(self, account: AccountId) -> Vec<(TxnId, u128, u128)> {
        let AccountLookup::Local(place) = self.state.shards.lookup(account) else { return Vec::new() };
        let effects = self.state.commits.prepared_effects();
        effects
            .filter(|(_, effect)| effect.place == place)
            .map(|(txn, e)| (txn, e.debit.posts, e.credit.posts))
            .collect()
    }
}
