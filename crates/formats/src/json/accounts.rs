//! Accounts and their balances.

use drachma_types::ids::{AccountId, Slot, TransferId};
use drachma_types::model::{self, Balance, BalancesAt, CreateResult, Flags, Freeze, Posted};
use drachma_types::time::Date;

use super::row::row;
use super::{Freshness, Optional, UserData};

row! {
    /// An account's four totals, in the ledger's smallest unit.
    Totals {
        /// The sum of its posted debits.
        debits_posted: u128,
        /// The sum of its posted credits.
        credits_posted: u128,
        /// The amount reserved by pending transfers from it.
        debits_pending: u128,
        /// The amount reserved by pending transfers to it.
        credits_pending: u128,
    }
}

row! {
    /// An account: `account show`, `account list`.
    Account {
        /// Its id.
        account: AccountId,
        /// Its ledger (currency).
        ledger: u32,
        /// The user's account type.
        code: u16,
        /// The names of its flags, such as `closed`.
        flags: Vec<String>,
        /// If it is frozen: `debits` or `all`.
        frozen: Optional<&'static str>,
        /// Its overdraft limit, if it has one.
        overdraft_limit: Optional<u128>,
        /// The user's own data.
        user_data: UserData,
        /// Posted credits less posted debits.
        balance: Balance,
        /// The balance less pending debits.
        available: Balance,
        /// Its totals.
        totals: Totals,
    }
}

impl From<&model::Account> for Account {
    fn from(account: &model::Account) -> Account {
        let flags = [
            (Flags::DEBITS_MUST_NOT_EXCEED_CREDITS, "debits_must_not_exceed_credits"),
            (Flags::CREDITS_MUST_NOT_EXCEED_DEBITS, "credits_must_not_exceed_debits"),
            (Flags::CLOSED, "closed"),
            (Flags::HISTORY, "history"),
        ];
        let model::Account { debits_posted, credits_posted, debits_pending, credits_pending, .. } = *account;
        Account {
            account: account.id,
            ledger: account.ledger,
            code: account.code,
            flags: flags.iter().filter(|(flag, _)| account.flags.has(*flag)).map(|(_, name)| (*name).into()).collect(),
            frozen: Optional((account.terms.frozen != Freeze::No).then(|| account.terms.frozen.word())),
            overdraft_limit: Optional(Some(account.terms.overdraft_limit).filter(|limit| *limit > 0)),
            user_data: UserData::new(account.user_data_128, account.user_data_64, account.user_data_32),
            balance: account.balance(),
            available: account.available(),
            totals: Totals { debits_posted, credits_posted, debits_pending, credits_pending },
        }
    }
}

row! {
    /// The result of creating an account: `account create`.
    Creation {
        /// The account's id.
        account: AccountId,
        /// Such as `created` or `exists`; `unavailable` or `unknown` if there was no response.
        result: &'static str,
    }
}

impl Creation {
    /// The row for a group's response.
    pub fn new(account: AccountId, result: CreateResult) -> Creation {
        let result = match result {
            CreateResult::Created => "created",
            CreateResult::Exists => "exists",
            CreateResult::ExistsDifferent => "exists_different",
            CreateResult::Limit => "accounts_limit",
            CreateResult::Moved => "outside_all_ranges",
            CreateResult::Denied => "denied",
        };
        Creation { account, result }
    }
}

row! {
    /// An account's balance: `balance`.
    AccountBalance {
        /// The account's id.
        account: AccountId,
        /// Posted credits less posted debits.
        balance: Balance,
        /// The balance less pending debits.
        available: Balance,
        /// The log position at which it was read, if the read belongs to a session.
        slot: Optional<Slot>,
        /// How current it is.
        freshness: Freshness,
    }
}

impl AccountBalance {
    /// The row for an account that was read at this log position.
    pub fn new(account: &model::Account, slot: Option<Slot>, freshness: Freshness) -> AccountBalance {
        let (balance, available) = (account.balance(), account.available());
        AccountBalance { account: account.id, balance, available, slot: Optional(slot), freshness }
    }
}

row! {
    /// A line of an account statement: `account statement`.
    BalanceChange {
        /// The transfer that changed the totals.
        transfer: TransferId,
        /// When it did.
        at: Date,
        /// The transfer's other account, if an amount was posted.
        other_account: Option<AccountId>,
        /// The posted amount; negative for a debit.
        amount: Option<Balance>,
        /// The balance afterwards.
        balance: Balance,
        /// The totals afterwards.
        totals: Totals,
        /// The transaction that contained the transfer.
        transaction: Option<TransferId>,
    }
}

impl BalanceChange {
    /// `posted` is the transfer posted at this change; none if an amount was only reserved or released.
    pub fn new(row: &BalancesAt, posted: Option<&Posted>) -> BalanceChange {
        let transfer = posted.map(|posted| &posted.transfer);
        let is_debit = transfer.is_some_and(|transfer| transfer.debit == row.account);
        let BalancesAt { debits_posted, credits_posted, debits_pending, credits_pending, .. } = *row;
        BalanceChange {
            transfer: row.transfer,
            at: row.at,
            other_account: transfer.map(|transfer| if is_debit { transfer.credit } else { transfer.debit }),
            amount: transfer.map(|transfer| Balance { negative: is_debit, magnitude: transfer.amount }),
            balance: row.balance(),
            totals: Totals { debits_posted, credits_posted, debits_pending, credits_pending },
            transaction: posted.and_then(|posted| posted.transaction).map(|txn| txn.id),
        }
    }
}
