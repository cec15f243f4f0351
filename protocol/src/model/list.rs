//! Lists: postings, pending transfers, statements, accounts and ledgers.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;

use crate::ids::{AccountId, TransferId, TxnId};
use crate::time::{Date, DateBasis};
use crate::wire::codec::{
    Decode, DecodeError, Encode, Nothing, Reader, encode_array_len, encode_bin, wire_enum, wire_struct,
};
use crate::wire::hex::from_hex;

use super::account::{Account, Balance, BalancesAt};
use super::controls::UpdateRecord;
use super::grant::UserName;
use super::name::{Label, LedgerDefinition, MAX_NAME_LENGTH};
use super::outcome::Outcome;
use super::pending::{PendingState, PendingTransfer};
use super::record::RejectionCause;
use super::transfer::{PostedTransfer, Transfer};

/// The maximum number of rows in one page of a list.
pub const LIST_LIMIT: u32 = 1024;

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
    /// An account's balances after each change, if it stores them. With `since` or `until` they are those of a
    /// statement: the balances at the period's start, plus the listed changes so far. So the newest row before `until`
    /// has the balances at that date.
    Balances(AccountId),
    /// All records of an id, under any account. Order and dates cannot be chosen. The transfers of one transaction stay
    /// together, so a page may exceed its limit by a few rows.
    Id(TransferId),
    /// Posted transfers that satisfy several conditions.
    Matching(ListFilter),
    /// The statement of an account: its postings, each with the balance at the period's start plus the entries so far.
    /// The second field says which date `since` and `until` select; the order is that of posting.
    ///
    /// Within a transaction, an account that stores its balances gets its money before it spends it. For other accounts
    /// the order is that of the operations, and the first row takes longer the more was posted since the period.
    Entries((AccountId, DateBasis)),
    /// The totals of everything that an account has before `until`, or at all: one row, in the last page. The pending
    /// amounts are 0 if the account does not store its balances.
    BalanceAt((AccountId, DateBasis)),
    /// The open pending transfers from or to an account, by date.
    Open(AccountId),
    /// Pending transfers with this `user_data_128`, including those that have ended.
    PendingWith(u128),
    /// The accounts of a ledger, or those with a code; without reserved accounts and definitions. Order and dates
    /// cannot be chosen.
    Accounts((u32, Option<u16>)),
    /// The defined ledgers. Each is in the list of one group.
    Ledgers(Nothing),
    /// As `Matching`, but `since` and `until` select by effective date.
    Effective(ListFilter),
    /// The updates of an account, without those that only force.
    Updates(AccountId),
}
wire_enum!(ListOf {
    1 => Account, 2 => Code, 3 => UserData128, 4 => UserData64, 5 => UserData32, 6 => Pending, 7 => Balances,
    8 => Id, 9 => Matching, 10 => Entries, 11 => BalanceAt, 12 => Open, 13 => PendingWith, 14 => Accounts,
    15 => Ledgers, 16 => Effective, 17 => Updates,
});

/// Conditions on a transfer, all of which must hold. A list needs at least one other than the ledger, which has no
/// index.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct ListFilter {
    /// Its debit or credit account; `None` for any.
    pub account: Option<AccountId>,
    /// Its ledger; `None` for any.
    pub ledger: Option<u32>,
    /// Its code; `None` for any.
    pub code: Option<u16>,
    /// Its user data; 0 for any.
    pub user_data_128: u128,
    /// As `user_data_128`.
    pub user_data_64: u64,
    /// As `user_data_128`.
    pub user_data_32: u32,
}

impl ListFilter {
    /// The names of the fields, in the order of their encoding.
    pub const FIELDS: &'static [&'static str] =
        &["account", "ledger", "code", "user_data_128", "user_data_64", "user_data_32"];

    /// Whether a transfer satisfies all conditions.
    pub fn matches(&self, transfer: &Transfer) -> bool {
        self.account.is_none_or(|account| [transfer.debit, transfer.credit].contains(&account))
            && self.ledger.is_none_or(|ledger| ledger == transfer.ledger)
            && self.code.is_none_or(|code| code == transfer.code)
            && [0, transfer.user_data_128].contains(&self.user_data_128)
            && [0, transfer.user_data_64].contains(&self.user_data_64)
            && [0, transfer.user_data_32].contains(&self.user_data_32)
    }
}

impl Encode for ListFilter {
    fn encode(&self, out: &mut Vec<u8>) {
        let ListFilter { account, ledger, code, user_data_128, user_data_64, user_data_32 } = self;
        let fields: [&dyn Encode; 6] = [account, ledger, code, user_data_128, user_data_64, user_data_32];
        encode_array_len(out, fields.len());
        for field in fields {
            field.encode(out);
        }
    }
}

impl Decode for ListFilter {
    fn decode(reader: &mut Reader<'_>) -> Result<ListFilter, DecodeError> {
        reader.array_of(6)?;
        let filter = ListFilter {
            account: Decode::decode(reader)?,
            ledger: Decode::decode(reader)?,
            code: Decode::decode(reader)?,
            user_data_128: Decode::decode(reader)?,
            user_data_64: Decode::decode(reader)?,
            user_data_32: Decode::decode(reader)?,
        };
        if (ListFilter { ledger: None, ..filter }) == ListFilter::default() {
            return Err(DecodeError::Expected("a filter with an account, a code or user data"));
        }
        Ok(filter)
    }
}

/// Where a list continues: 1 to 128 opaque bytes. As text, hexadecimal digits.
///
/// Use it with the same list, order and dates. A list with a cursor that no node has issued may be empty or
/// meaningless, but has no rows that its user may not read.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ListCursor(Bytes);

impl ListCursor {
    /// The maximum length in bytes.
    pub const LIMIT: usize = 128;

    /// A cursor of these bytes; `None` if there are none or too many.
    pub fn new(bytes: &[u8]) -> Option<ListCursor> {
        (1..=ListCursor::LIMIT).contains(&bytes.len()).then(|| ListCursor(Bytes::copy_from_slice(bytes)))
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Display for ListCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl FromStr for ListCursor {
    type Err = &'static str;

    fn from_str(digits: &str) -> Result<ListCursor, &'static str> {
        from_hex(digits).and_then(|bytes| ListCursor::new(&bytes)).ok_or("2 to 256 hexadecimal digits")
    }
}

impl Encode for ListCursor {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_bin(out, &self.0);
    }
}

impl Decode for ListCursor {
    fn decode(reader: &mut Reader<'_>) -> Result<ListCursor, DecodeError> {
        ListCursor::new(reader.bin()?).ok_or(DecodeError::Expected("a cursor of 1 to 128 bytes"))
    }
}

/// Requests a page of a list.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct List {
    pub of: ListOf,
    /// Whether to return the newest rows first instead of the oldest.
    pub newest: bool,
    /// The earliest date; `None` for no limit.
    pub since: Option<Date>,
    /// The date before which rows must be; `None` for no limit.
    pub until: Option<Date>,
    /// The start of the page: `next` of the previous one. In the list of an account, it stays valid when the shard
    /// moves.
    pub from: Option<ListCursor>,
    /// Maximum number of rows, up to [`LIST_LIMIT`].
    pub limit: u32,
}
wire_struct!(List { of, newest, since, until, from, limit });

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ListPage {
    /// The rows, in the requested order.
    pub rows: ListedRows,
    /// The start of the next page, if there are more rows.
    pub next: Option<ListCursor>,
    /// With the permission `Authors`: the user who posted or reserved each transfer.
    /// Empty for other users and lists, and if no row has
    /// a user.
    pub by: Vec<Option<UserName>>,
}
wire_struct!(ListPage { rows, next, by });

#[derive(Clone, Debug, Eq, PartialEq)]
pub enum ListedRows {
    Posted(Vec<PostedTransfer>),
    Pending(Vec<PendingTransfer>),
    Balances(Vec<BalancesAt>),
    Recorded(Vec<IdRecord>),
    Entries(Vec<StatementEntry>),
    /// Accounts, each with its label if it has one.
    Accounts(Vec<(Account, Option<Label>)>),
    Ledgers(Vec<LedgerDefinition>),
    Updates(Vec<UpdateRecord>),
}
wire_enum!(ListedRows {
    1 => Posted, 2 => Pending, 3 => Balances, 4 => Recorded, 5 => Entries, 6 => Accounts, 7 => Ledgers, 8 => Updates,
});

/// A posting in the statement of an account.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct StatementEntry {
    pub at: Date,
    /// The transfer's effective date; 0 for none.
    pub effective_at: Date,
    /// The transfer's id, which is unique under its debit account.
    pub transfer: TransferId,
    /// The transaction that posted it; `None` for a separate transfer.
    pub transaction: Option<TxnId>,
    /// The transfer's other account.
    pub other: AccountId,
    /// Whether the statement's account was debited.
    pub is_debit: bool,
    pub amount: u128,
    pub code: u16,
    /// The debits before the period, and in it up to this entry.
    pub debits_posted: u128,
    /// The credits before the period, and in it up to this entry.
    pub credits_posted: u128,
}
wire_struct!(StatementEntry {
    at,
    effective_at,
    transfer,
    transaction,
    other,
    is_debit,
    amount,
    code,
    debits_posted,
    credits_posted,
});

impl StatementEntry {
    /// The balance after it.
    pub fn balance(&self) -> Balance {
        Balance::of(self.credits_posted, self.debits_posted)
    }
}

/// A record of an id. A transaction has one for each transfer that it posted in the group.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct IdRecord {
    /// The id, and the account under which it was used.
    pub txn: TxnId,
    pub outcome: Outcome,
    /// The date of the outcome.
    pub at: Date,
    /// The transfer that was posted or reserved under the id. `None` if it was rejected, if the transaction posted
    /// no transfers, or if the user may not read the transfer's ledger.
    pub transfer: Option<Transfer>,
    /// For a pending transfer: its current state.
    pub state: Option<PendingState>,
    /// For a rejection: its cause, unless it has no single one.
    pub blame: Option<RejectionCause>,
    /// For an operation with its own id inside a transaction: that transaction.
    pub transaction: Option<TxnId>,
    /// Whether a named transaction has posted a transfer under this id. That needs the permission `Refund`, so only
    /// such a record in the [slot](super::reversal_id) of a payment counts as its reversal.
    pub is_reversal: bool,
    /// Whether the outcome has come from a backup, or with its shard from another group. Only the reply to
    /// [`Operation::Outcome`](super::Operation::Outcome) says so.
    pub is_imported: bool,
}
wire_struct!(IdRecord { txn, outcome, at, transfer, state; blame, transaction, is_reversal, is_imported });

impl ListedRows {
    #[expect(clippy::len_without_is_empty, reason = "pages are counted, and an empty one is not the last")]
    pub fn len(&self) -> usize {
        match self {
            ListedRows::Posted(rows) => rows.len(),
            ListedRows::Pending(rows) => rows.len(),
            ListedRows::Balances(rows) => rows.len(),
            ListedRows::Recorded(rows) => rows.len(),
            ListedRows::Updates(rows) => rows.len(),
            ListedRows::Entries(rows) => rows.len(),
            ListedRows::Accounts(rows) => rows.len(),
            ListedRows::Ledgers(rows) => rows.len(),
        }
    }
}

impl ListOf {
    /// A page without rows.
    pub fn no_rows(&self) -> ListedRows {
        match self {
            ListOf::Pending(_) | ListOf::Open(_) | ListOf::PendingWith(_) => ListedRows::Pending(Vec::new()),
            ListOf::Balances(_) | ListOf::BalanceAt(_) => ListedRows::Balances(Vec::new()),
            ListOf::Id(_) => ListedRows::Recorded(Vec::new()),
            ListOf::Updates(_) => ListedRows::Updates(Vec::new()),
            ListOf::Entries(_) => ListedRows::Entries(Vec::new()),
            ListOf::Accounts(_) => ListedRows::Accounts(Vec::new()),
            ListOf::Ledgers(_) => ListedRows::Ledgers(Vec::new()),
            _ => ListedRows::Posted(Vec::new()),
        }
    }

    /// The size of a row in memory, in bytes.
    pub fn row_size(&self) -> usize {
        match self.no_rows() {
            ListedRows::Posted(_) => size_of::<PostedTransfer>(),
            ListedRows::Pending(_) => size_of::<PendingTransfer>(),
            ListedRows::Balances(_) => size_of::<BalancesAt>(),
            ListedRows::Recorded(_) => size_of::<IdRecord>(),
            ListedRows::Updates(_) => size_of::<UpdateRecord>(),
            ListedRows::Entries(_) => size_of::<StatementEntry>(),
            ListedRows::Accounts(_) | ListedRows::Ledgers(_) => size_of::<(Account, Label)>() + MAX_NAME_LENGTH,
        }
    }

    /// The account of the list, if it has one.
    pub fn account(&self) -> Option<AccountId> {
        match self {
            ListOf::Account(account)
            | ListOf::Pending(account)
            | ListOf::Open(account)
            | ListOf::Updates(account)
            | ListOf::Balances(account)
            | ListOf::Entries((account, _))
            | ListOf::BalanceAt((account, _)) => Some(*account),
            ListOf::Matching(filter) | ListOf::Effective(filter) => filter.account,
            _ => None,
        }
    }

    /// Which date of a row `since` and `until` select.
    pub fn date_basis(&self) -> DateBasis {
        match self {
            ListOf::Entries((_, dated)) | ListOf::BalanceAt((_, dated)) => *dated,
            ListOf::Effective(_) => DateBasis::Effective,
            _ => DateBasis::Posted,
        }
    }
}
