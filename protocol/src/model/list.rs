//! Lists: postings by account, code or user data, and an account's pending transfers and balances.

use crate::ids::{AccountId, TransferId, TxnId};
use crate::time::Date;
use crate::wire::codec::{wire_enum, wire_struct};

use super::account::BalancesAt;
use super::grant::UserName;
use super::outcome::Outcome;
use super::pending::{PendingState, PendingTransfer};
use super::transfer::{Posted, Transfer};

/// The maximum number of rows in one page of a list.
pub const LIST_LIMIT: u32 = 1024;

/// The contents of a list.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ListOf {
    /// Transfers posted to or from an account.
    Account(AccountId),
    /// Transfers posted with this code.
    Code(u16),
    /// Transfers posted with this user data; 0 means none and is not listed.
    UserData128(u128),
    /// As `UserData128`.
    UserData64(u64),
    /// As `UserData128`.
    UserData32(u32),
    /// An account's pending transfers, including those that have ended.
    Pending(AccountId),
    /// An account's balances after each change, if it stores them.
    Balances(AccountId),
    /// All records of an id, under any account. Order and dates cannot be chosen. The transfers of one transaction stay
    /// together, so a page may exceed its limit by a few rows.
    Id(TransferId),
}
wire_enum!(ListOf {
    1 => Account, 2 => Code, 3 => UserData128, 4 => UserData64, 5 => UserData32, 6 => Pending, 7 => Balances,
    8 => Id,
});

/// Requests a page of a list.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct List {
    /// The contents of the list.
    pub of: ListOf,
    /// Whether to return the newest rows first instead of the oldest.
    pub newest: bool,
    /// The earliest date; `None` for no limit.
    pub since: Option<Date>,
    /// The date before which rows must be; `None` for no limit.
    pub until: Option<Date>,
    /// The start of the page: `next` of the previous one. In the list of an account, it stays valid when the shard moves.
    pub from: Option<u128>,
    /// Maximum number of rows, up to [`LIST_LIMIT`].
    pub limit: u32,
}
wire_struct!(List { of, newest, since, until, from, limit });

/// A page of a list.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Listed {
    /// The rows, in the requested order.
    pub rows: ListedRows,
    /// The start of the next page, if there are more rows.
    pub next: Option<u128>,
    /// For operators: the user who posted or reserved each transfer. Empty for other users and lists, and if no row has a user.
    pub by: Vec<Option<UserName>>,
}
wire_struct!(Listed { rows, next, by });

/// The rows of a list.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum ListedRows {
    /// Posted transfers.
    Posted(Vec<Posted>),
    /// Pending transfers.
    Pending(Vec<PendingTransfer>),
    /// Balances.
    Balances(Vec<BalancesAt>),
    /// Records of an id.
    Recorded(Vec<Recorded>),
}
wire_enum!(ListedRows { 1 => Posted, 2 => Pending, 3 => Balances, 4 => Recorded });

/// A record of an id. A transaction has one for each transfer that it posted in the group.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Recorded {
    /// The id, and the account under which it was used.
    pub txn: TxnId,
    /// The outcome of the id.
    pub outcome: Outcome,
    /// The date of the outcome.
    pub at: Date,
    /// The transfer that was posted or reserved under the id. `None` if it was rejected, or if the transaction posted
    /// no transfers.
    pub transfer: Option<Transfer>,
    /// For a pending transfer: its current state.
    pub state: Option<PendingState>,
}
wire_struct!(Recorded { txn, outcome, at, transfer, state });

impl ListedRows {
    /// The number of rows.
    pub(crate) fn len(&self) -> usize {
        match self {
            ListedRows::Posted(rows) => rows.len(),
            ListedRows::Pending(rows) => rows.len(),
            ListedRows::Balances(rows) => rows.len(),
            ListedRows::Recorded(rows) => rows.len(),
        }
    }
}

impl ListOf {
    /// The size of a row in memory, in bytes.
    pub fn row_size(&self) -> usize {
        match self {
            ListOf::Pending(_) => size_of::<PendingTransfer>(),
            ListOf::Balances(_) => size_of::<BalancesAt>(),
            ListOf::Id(_) => size_of::<Recorded>(),
            _ => size_of::<Posted>(),
        }
    }

    /// The account of the list, if it has one.
    pub fn account(&self) -> Option<AccountId> {
        match self {
            ListOf::Account(account) | ListOf::Pending(account) | ListOf::Balances(account) => Some(*account),
            _ => None,
        }
    }
}
