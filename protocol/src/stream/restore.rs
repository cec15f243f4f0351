//! Feeds a [`Restore`] from the books of a replay.

use super::Books;
use crate::ledger::{Restore, ShardTables};
use crate::model::Change;

impl Restore {
    /// Adds the history of a transaction. `books` are those right after it.
    pub fn add(&mut self, transaction: &[Change], books: &Books) {
        self.add_history(transaction, |id| books.account(id));
    }

    /// Divides the books at the cut among the shards. Pass each part to [`seal`](Restore::seal).
    pub fn tables<'a>(&self, books: &'a Books) -> Vec<ShardTables<'a>> {
        let accounts = books.accounts().map(|account| (account, books.has_posted(account.id)));
        self.divide(accounts, books.holds(), &books.keys, books.outcome_sum())
    }
}
