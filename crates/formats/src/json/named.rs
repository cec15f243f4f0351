//! Ledgers, and their accounts and transactions with names and decimal amounts.
//!
//! An account is its name, or `~` and its number. The rows are filled from the results of the client's named API.

use drachma_types::ids::{AccountId, TransferId};
use drachma_types::model::{TxnName, UserName};
use drachma_types::time::Date;

use super::row::row;
use super::{Blame, Cell, Decimal, Field, Optional, Verdict};

row! {
    /// A ledger: `ledger define`, `ledger list`.
    Ledger {
        /// Its name.
        ledger: String,
        /// Its number.
        number: u32,
        /// The number of digits after the point.
        scale: u16,
        /// After `ledger define`: `created` or `exists`.
        result: Optional<&'static str>,
    }
}

row! {
    /// The sums of the accounts with one code, or of all accounts: `trial-balance`.
    Sums {
        /// The accounts' code.
        code: Code,
        /// The number of accounts.
        accounts: u64,
        /// Their posted debits.
        debits: Decimal,
        /// Their posted credits.
        credits: Decimal,
        /// Credits less debits.
        balance: Decimal,
    }
}

/// An account type; `None` is shown as `all`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Code(pub Option<u16>);

impl Field for Code {
    fn cells(&self, cells: &mut Vec<Cell>) {
        cells.push(self.0.map_or_else(|| Cell::text("all"), Cell::number));
    }
}

row! {
    /// The result of creating an account: `account create`.
    Creation {
        /// The account.
        account: String,
        /// Such as `created` or `exists`; `unavailable` or `unknown` if there was no response.
        result: &'static str,
    }
}

row! {
    /// An account: `account show`, `account list`, `account close`, `account open`.
    Account {
        /// The account.
        account: String,
        /// Its ledger.
        ledger: String,
        /// The user's account type.
        code: u16,
        /// The limit on its balance.
        rule: &'static str,
        /// Whether it stores its balances.
        history: bool,
        /// Whether it is closed.
        closed: bool,
        /// If it is frozen: `debits` or `all`.
        frozen: Optional<&'static str>,
        /// Posted credits less posted debits.
        balance: Decimal,
        /// The balance less `held`; with the rule `no-credit-balance`, plus `incoming`.
        available: Decimal,
        /// Its overdraft limit, if it has one.
        overdraft_limit: Optional<Decimal>,
        /// With a limit: `available` plus that.
        spendable: Optional<Decimal>,
        /// Reserved by holds from it.
        held: Decimal,
        /// Reserved by holds for it.
        incoming: Decimal,
        /// Its number, for raw requests; not in the table of a list.
        number: Optional<AccountId>,
        /// With `account show --metadata`: its metadata.
        metadata: Optional<Vec<(String, String)>>,
    }
}

row! {
    /// An account's balance: `balance`.
    Balance {
        /// The account.
        account: String,
        /// Posted credits less posted debits.
        balance: Decimal,
        /// The balance less holds; not for a past date.
        available: Optional<Decimal>,
    }
}

row! {
    /// The outcome of a named transaction: `transfer`, `txn`, `lookup --cancel`.
    Outcome {
        /// Its name.
        name: TxnName,
        /// Its outcome.
        verdict: Verdict,
        /// `true` if an earlier request had already decided the outcome; never `false`.
        replayed: Option<bool>,
        /// The amounts of its transfers.
        amounts: Optional<Vec<String>>,
        /// The cause of its rejection.
        blame: Blame,
    }
}

row! {
    /// A named transaction's record, and what has happened to it since: `lookup`. Its [transfers](Transfer) follow.
    Transaction {
        /// Its name.
        name: TxnName,
        /// Its outcome.
        verdict: Verdict,
        /// When it was decided.
        at: Optional<Date>,
        /// The cause of its rejection.
        blame: Blame,
        /// Its relations to other transactions.
        links: Links,
        /// Its reference.
        reference: Optional<String>,
        /// Its metadata.
        metadata: Optional<Vec<(String, String)>>,
        /// Its effective date.
        effective_at: Optional<Date>,
        /// The accounts that it creates.
        created: Optional<Vec<String>>,
        /// The accounts that it updates.
        updated: Optional<Vec<String>>,
        /// For operators: the user who sent it.
        by: Optional<UserName>,
    }
}

row! {
    /// A transaction's relations to earlier and later ones.
    #[derive(Default)]
    Links {
        /// The hold that it captures.
        captures: Optional<TxnName>,
        /// The hold that it releases.
        releases: Optional<TxnName>,
        /// The payment that it reverses.
        reverses: Optional<TxnName>,
        /// The state of its own hold: `open`, `captured`, `released` or `expired`.
        hold: Optional<&'static str>,
        /// When that hold expires.
        expires_at: Optional<Date>,
        /// The capture or release of that hold.
        ended_by: Optional<TxnName>,
        /// Its reversals.
        reversals: Optional<Vec<String>>,
    }
}

row! {
    /// A transfer: `lookup`, `transfer list`, `pending`.
    #[derive(Default)]
    Transfer {
        /// The name of its transaction.
        transaction: Optional<TxnName>,
        /// Its id, if its transaction has no name that the user may see.
        id: Optional<TransferId>,
        /// The debited account.
        from: String,
        /// The credited account.
        to: String,
        /// The amount.
        amount: Decimal,
        /// The ledger of both accounts.
        ledger: String,
        /// The user's transfer type.
        code: u16,
        /// What its transaction does with it: `posted`, `held`, `captured`, `released`, `reversed`, or `none` if it was rejected.
        effect: Optional<&'static str>,
        /// `true` if it is forced; never `false`.
        forced: Optional<bool>,
        /// In a list of holds: `open`, `captured`, `released` or `expired`.
        hold: Optional<&'static str>,
        /// The part of a hold that was captured.
        captured: Optional<Decimal>,
        /// The part that has been reversed.
        reversed: Optional<Decimal>,
        /// When it was posted or reserved.
        at: Optional<Date>,
        /// Its effective date.
        effective_at: Optional<Date>,
        /// When a hold expires.
        expires_at: Optional<Date>,
        /// Its transaction's reference.
        reference: Optional<String>,
    }
}

row! {
    /// The head of a statement: `account statement`. Its [entries](Entry) follow.
    Statement {
        /// The account.
        account: String,
        /// Its ledger.
        ledger: String,
        /// The balance at the start of the period.
        opening: Decimal,
        /// The balance at its end.
        closing: Decimal,
        /// Whether the period has ended and nothing in it is in doubt, so that the statement never changes.
        complete: bool,
        /// The number of the period's [updates](Update) that the first page has, if there are any.
        updates: Optional<usize>,
    }
}

row! {
    /// A change to an account: `account updates`.
    Update {
        /// When it took effect.
        at: Date,
        /// The name of its transaction.
        transaction: Option<TxnName>,
        /// For the ledger's managers, and users who may read everything: the user who sent it.
        by: Optional<UserName>,
        /// The freeze before it.
        previous_frozen: &'static str,
        /// The freeze after it.
        frozen: &'static str,
        /// The overdraft limit before it.
        previous_overdraft_limit: Decimal,
        /// The overdraft limit after it.
        overdraft_limit: Decimal,
        /// `true` if it has set or deleted metadata; never `false`.
        metadata_changed: Optional<bool>,
    }
}

row! {
    /// A posted transfer in a statement.
    Entry {
        /// The date of posting.
        at: Date,
        /// Its effective date.
        effective_at: Optional<Date>,
        /// The name of its transaction.
        transaction: Option<TxnName>,
        /// Its id, if its transaction has no name that the user may see.
        id: Optional<TransferId>,
        /// The other account.
        other: String,
        /// The amount; negative for a debit.
        amount: Decimal,
        /// The opening balance plus the entries up to this one.
        balance: Decimal,
        /// The user's transfer type.
        code: u16,
        /// `true` if it was forced; never `false`.
        forced: Optional<bool>,
        /// Its transaction's reference.
        reference: Optional<String>,
        /// Its transaction's metadata.
        metadata: Optional<Vec<(String, String)>>,
    }
}

row! {
    /// A named transaction with one of its transfers, if it has any: `transactions`.
    ListedTransaction {
        /// When it was decided.
        at: Date,
        /// Its name.
        name: TxnName,
        /// Its outcome.
        verdict: Verdict,
        /// The debited account.
        from: Option<String>,
        /// The credited account.
        to: Option<String>,
        /// The amount.
        amount: Option<Decimal>,
        /// The ledger of both accounts.
        ledger: Option<String>,
        /// The user's transfer type.
        code: Option<u16>,
        /// As in a [`Transfer`].
        effect: Option<&'static str>,
        /// As in a [`Transfer`].
        forced: Optional<bool>,
        /// The payment that it captures, releases or reverses.
        of: Optional<TxnName>,
        /// The accounts that it updates.
        updated: Optional<Vec<String>>,
        /// Its effective date.
        effective_at: Optional<Date>,
        /// Its reference.
        reference: Optional<String>,
        /// Its metadata.
        metadata: Optional<Vec<(String, String)>>,
    }
}
