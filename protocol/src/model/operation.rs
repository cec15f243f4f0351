//! The conditions and operations of a transaction.

use super::account::{Account, Balance, NewAccount};
use super::controls::Update;
use super::digest::ContentDigest;
use super::grant::Grant;
use super::key::{Key, Value};
use super::key_entry::Revision;
use super::key_list::KeyList;
use super::list::{List, ListOf};
use super::name::TxnName;
use super::outcome::Reason;
use super::pending::{CaptureHold, PlaceHold, ReleaseHold};
use super::reply::Reply;
use super::transfer::Transfer;
use crate::ids::{AccountId, TransferId, TxnId};
use crate::planted::planted;
use crate::time::Span;
use crate::wire::codec::{wire_enum, wire_struct};

/// The maximum number of rows in a scan.
pub const SCAN_LIMIT: u32 = 1024;

/// A condition that must hold before the transaction.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Condition {
    /// The key has exactly this value; `None`: the key does not exist.
    Is(KeyCondition),
    /// The key has a different value; `None`: the key exists.
    IsNot(KeyCondition),
    /// The account's balance is at least this. If the account does not exist, the transaction is rejected with a
    /// separate reason.
    AtLeast(BalanceCondition),
    /// The account's balance is at most this. If the account does not exist, the transaction is rejected with a
    /// separate reason.
    AtMost(BalanceCondition),
    /// As `AtLeast`, for the [available](Account::available) amount, which counts holds.
    AvailableAtLeast(BalanceCondition),
    /// As `AtMost`, for the available amount.
    AvailableAtMost(BalanceCondition),
    /// As `AtLeast`, for the [held](Account::held) amount.
    HeldAtLeast(HeldCondition),
    /// As `AtMost`, for the held amount.
    HeldAtMost(HeldCondition),
    /// The account has no open pending transfer, in either direction.
    NoHolds(AccountId),
    /// The transaction with this name has committed, and the user may read all its ledgers. This one then follows it in
    /// every order of changes.
    Committed(TxnName),
    /// Never holds, and rejects with this reason, before anything else is checked. It lets a client make a rejection of
    /// its own the outcome of a name. Only in named transactions, and not with `Cancelled`, `IdConflict` or `ZeroId`.
    Never(Reason),
    /// As `AtLeast`, for the pending debits, whatever the account's rule.
    PendingDebitsAtLeast(HeldCondition),
    /// As `AtMost`, for the pending debits.
    PendingDebitsAtMost(HeldCondition),
    /// The key exists, and has this revision.
    Revision(RevisionCondition),
}
wire_enum!(Condition {
    1 => Is, 2 => IsNot, 3 => AtLeast, 4 => AtMost, 5 => AvailableAtLeast, 6 => AvailableAtMost, 7 => HeldAtLeast,
    8 => HeldAtMost, 9 => NoHolds, 10 => Committed, 11 => Never, 12 => PendingDebitsAtLeast, 13 => PendingDebitsAtMost,
    14 => Revision,
});

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct KeyCondition {
    pub key: Key,
    /// The value to compare with; `None` means that the key does not exist.
    pub value: Option<Value>,
}
wire_struct!(KeyCondition { key, value });

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct RevisionCondition {
    pub key: Key,
    pub revision: Revision,
}
wire_struct!(RevisionCondition { key, revision });

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct BalanceCondition {
    pub account: AccountId,
    /// The balance to compare with.
    pub balance: Balance,
}
wire_struct!(BalanceCondition { account, balance });

/// Compares an account's held amount.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct HeldCondition {
    pub account: AccountId,
    /// The amount to compare with.
    pub amount: u128,
}
wire_struct!(HeldCondition { account, amount });

#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Operation {
    /// Moves money. An id other than 0 gets an outcome like that of a separate transfer.
    Transfer(Transfer),
    /// Sets the value of a key, and sets or clears its expiry. All other writes keep the expiry. Returns `Done`.
    Put(Put),
    /// Deletes a key, if it exists. Returns `Done`.
    Delete(Key),
    /// Appends to the value of a key, which may not exist yet. Returns the new `Length`.
    Append(Put),
    /// Adds to the number in a key; a missing key counts as 0. Returns the new `Number`.
    Add(Add),
    /// Exchanges the values of two keys. Returns `Swapped`, with the previous values.
    Swap(Swap),
    /// Reads a key. Returns `Value`.
    Get(Key),
    /// Reads a range of keys, in order. Returns `Rows`.
    Scan(Scan),
    /// Reads an account. Returns `Account`. Rejects the transaction if the account does not exist.
    Read(AccountId),
    /// Places a hold, which reserves the amount of a transfer. Returns `Done`, as do the next four operations.
    Hold(PlaceHold),
    /// Captures a hold, fully or partially.
    Capture(Box<CaptureHold>),
    /// Releases a hold.
    Release(ReleaseHold),
    /// Closes an account: it accepts no more transfers, and its holds can only be released.
    Close(AccountId),
    /// Reopens a closed account.
    Open(AccountId),
    /// Reads a page of a list. Only for queries. Returns `Listed`.
    List(List),
    /// Creates an account, which the transfers of the same transaction may use. If the account exists with the same
    /// content, nothing changes; if its content differs, the transaction is rejected. Returns `Done`.
    Create(NewAccount),
    /// Reads the record of a name, by the [identity](TxnName::txn) of its transaction. Only for queries. Returns
    /// `Record`.
    Record(TxnId),
    /// Reads the label with which an account was created. Only for queries. Returns `Label`.
    Label(AccountId),
    /// Reads a hold, by its id and debit account. Only for queries. Returns `Reply::Hold`.
    ReadHold(TxnId),
    /// Reads the outcome of an id, with its transfer, and the transaction that contains it. Only for queries. Returns
    /// `Recorded`.
    Outcome(TxnId),
    /// Changes the controls of an account, or forces its debits. Returns `Done`.
    Update(Update),
    /// Reads a page of the group's keys. Only for queries. Returns `Keys`.
    Keys(KeyList),
}
wire_enum!(Operation {
    1 => Transfer, 2 => Put, 3 => Delete, 4 => Append, 5 => Add, 6 => Swap, 7 => Get, 8 => Scan, 9 => Read,
    10 => Hold, 11 => Capture, 12 => Release, 13 => Close, 14 => Open, 15 => List,
    16 => Create, 17 => Record, 18 => Label, 19 => ReadHold, 20 => Outcome, 21 => Update, 22 => Keys,
});

/// Sets or extends the value of a key.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Put {
    pub key: Key,
    pub value: Value,
    /// The key's lifetime from the commit on, within [`TTL_RANGE`](super::TTL_RANGE); `None` if it never expires. An
    /// append and a reserved key have none.
    pub ttl: Option<Span>,
}
wire_struct!(Put { key, value; ttl });

impl Put {
    /// A write without a lifetime.
    pub fn new(key: Key, value: Value) -> Put {
        Put { key, value, ttl: None }
    }
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Add {
    pub key: Key,
    /// The amount to add, which may be negative.
    pub delta: i64,
}
wire_struct!(Add { key, delta });

/// Exchanges the values of two keys.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Swap {
    pub left: Key,
    pub right: Key,
}
wire_struct!(Swap { left, right });

/// A range of keys with the same part before the first `/`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Scan {
    /// The start of the range, inclusive.
    pub from: Key,
    /// The end of the range, exclusive, with the same part. `None`: the end of the part.
    pub to: Option<Key>,
    /// Maximum number of rows, up to [`SCAN_LIMIT`].
    pub limit: u32,
}
wire_struct!(Scan { from, to, limit });

impl Scan {
    /// Whether the range contains a key.
    pub fn covers(&self, key: &Key) -> bool {
        key.part() == self.from.part() && *key >= self.from && self.to.as_ref().is_none_or(|to| key < to)
    }
}

/// The target of an operation or condition.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Subject<'a> {
    Account(AccountId),
    Key(&'a Key),
    Name(&'a TxnName),
}

/// Such as `account 7` or `key stock/12`. The bytes of a key that are not printable ASCII are escaped.
impl std::fmt::Display for Subject<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Subject::Account(account) => write!(f, "account {account}"),
            Subject::Key(key) => write!(f, "key {}", key.as_bytes().escape_ascii()),
            Subject::Name(name) => write!(f, "name {name}"),
        }
    }
}

impl Condition {
    /// The account, key or name that it examines, if any.
    pub fn subject(&self) -> Option<Subject<'_>> {
        Some(match self {
            Condition::Is(KeyCondition { key, .. })
            | Condition::IsNot(KeyCondition { key, .. })
            | Condition::Revision(RevisionCondition { key, .. }) => Subject::Key(key),
            Condition::AtLeast(BalanceCondition { account, .. })
            | Condition::AtMost(BalanceCondition { account, .. })
            | Condition::AvailableAtLeast(BalanceCondition { account, .. })
            | Condition::AvailableAtMost(BalanceCondition { account, .. })
            | Condition::HeldAtLeast(HeldCondition { account, .. })
            | Condition::HeldAtMost(HeldCondition { account, .. })
            | Condition::PendingDebitsAtLeast(HeldCondition { account, .. })
            | Condition::PendingDebitsAtMost(HeldCondition { account, .. })
            | Condition::NoHolds(account) => Subject::Account(*account),
            Condition::Committed(name) => Subject::Name(name),
            Condition::Never(_) => return None,
        })
    }

    /// For a condition on the held amount: its account, and the same bound on the pending debits. They differ if the
    /// account's credits must not exceed its debits.
    pub fn on_pending_debits(&self) -> Option<(AccountId, Condition)> {
        match self {
            Condition::HeldAtLeast(bound) => Some((bound.account, Condition::PendingDebitsAtLeast(*bound))),
            Condition::HeldAtMost(bound) => Some((bound.account, Condition::PendingDebitsAtMost(*bound))),
            _ => None,
        }
    }

    /// Whether it holds for its account; true if it is not about an account.
    pub fn holds_for(&self, account: &Account) -> bool {
        match self {
            Condition::AtLeast(bound) => account.balance().is_at_least(bound.balance),
            Condition::AtMost(bound) => bound.balance.is_at_least(account.balance()),
            Condition::AvailableAtLeast(bound) => {
                planted!(Bug::AvailableIgnoresHolds => account.balance(), else account.available())
                    .is_at_least(bound.balance)
            }
            Condition::AvailableAtMost(bound) => bound.balance.is_at_least(account.available()),
            Condition::HeldAtLeast(bound) => account.held() >= bound.amount,
            Condition::HeldAtMost(bound) => account.held() <= bound.amount,
            Condition::PendingDebitsAtLeast(bound) => account.debits_pending >= bound.amount,
            Condition::PendingDebitsAtMost(bound) => account.debits_pending <= bound.amount,
            Condition::NoHolds(_) => account.debits_pending == 0 && account.credits_pending == 0,
            Condition::Is(_) | Condition::IsNot(_) | Condition::Revision(_) => true,
            Condition::Committed(_) | Condition::Never(_) => true,
        }
    }
}

impl Operation {
    /// Whether it returns something other than `Done`.
    pub fn has_reply(&self) -> bool {
        match self {
            Operation::Transfer(_) | Operation::Put(_) | Operation::Delete(_) => false,
            Operation::Hold(_) | Operation::Capture(_) | Operation::Release(_) => false,
            Operation::Close(_) | Operation::Open(_) | Operation::Create(_) | Operation::Update(_) => false,
            Operation::Append(_) | Operation::Add(_) | Operation::Swap(_) => true,
            Operation::Get(_) | Operation::Scan(_) | Operation::Read(_) => true,
            Operation::List(_) | Operation::Keys(_) => true,
            Operation::Record(_) | Operation::Label(_) | Operation::ReadHold(_) | Operation::Outcome(_) => true,
        }
    }

    /// Whether it reads the history or a list, which only a query can do, not a transaction.
    pub fn is_query_only(&self) -> bool {
        matches!(
            self,
            Operation::List(_)
                | Operation::Keys(_)
                | Operation::Record(_)
                | Operation::Label(_)
                | Operation::ReadHold(_)
                | Operation::Outcome(_)
        )
    }

    /// Whether it changes accounts, and so is part of the record of a name.
    pub fn is_recorded(&self) -> bool {
        self.writes() && matches!(self.subjects()[0], Some(Subject::Account(_)))
    }

    /// Whether it changes a key.
    #[inline]
    pub fn writes_key(&self) -> bool {
        use Operation::{Add, Append, Delete, Put, Swap};
        matches!(self, Put(_) | Delete(_) | Append(_) | Add(_) | Swap(_))
    }

    /// Whether it is part of a record, but does not name its ledger. A named transaction must declare that ledger.
    pub fn lacks_ledger(&self) -> bool {
        self.is_recorded() && self.ledger().is_none()
    }

    /// The accounts and keys that it uses, in the order in which they are written.
    #[inline]
    pub fn subjects(&self) -> [Option<Subject<'_>>; 2] {
        match self {
            Operation::Transfer(Transfer { debit, credit, .. })
            | Operation::Hold(PlaceHold { transfer: Transfer { debit, credit, .. }, .. })
            | Operation::Release(ReleaseHold { debit, credit, .. }) => {
                [Some(Subject::Account(*debit)), Some(Subject::Account(*credit))]
            }
            Operation::Capture(capture) => {
                [Some(Subject::Account(capture.debit)), Some(Subject::Account(capture.credit))]
            }
            Operation::Put(Put { key, .. })
            | Operation::Append(Put { key, .. })
            | Operation::Add(Add { key, .. })
            | Operation::Delete(key)
            | Operation::Get(key)
            | Operation::Scan(Scan { from: key, .. }) => [Some(Subject::Key(key)), None],
            Operation::Swap(Swap { left, right }) => [Some(Subject::Key(left)), Some(Subject::Key(right))],
            Operation::Read(account)
            | Operation::Close(account)
            | Operation::Open(account)
            | Operation::Update(Update { account, .. })
            | Operation::Label(account)
            | Operation::Record(TxnId { first: account, .. })
            | Operation::Outcome(TxnId { first: account, .. })
            | Operation::ReadHold(TxnId { first: account, .. }) => [Some(Subject::Account(*account)), None],
            Operation::List(list) => [list.of.account().map(Subject::Account), None],
            Operation::Keys(list) => [list.within_part().map(Subject::Key), None],
            Operation::Create(new) => [Some(Subject::Account(new.id)), None],
        }
    }

    /// The operation's own id, if it has one, with the account under which the id is unique.
    pub fn own_id(&self) -> Option<TxnId> {
        let txn = match self {
            Operation::Transfer(transfer) | Operation::Hold(PlaceHold { transfer, .. }) => TxnId::from(transfer),
            Operation::Capture(capture) => TxnId { id: capture.id, first: capture.debit },
            Operation::Release(release) => TxnId { id: release.id, first: release.debit },
            _ => return None,
        };
        (txn.id != TransferId(0)).then_some(txn)
    }

    /// The pending transfer that it begins or ends.
    pub fn pending(&self) -> Option<TxnId> {
        match self {
            Operation::Hold(hold) => Some(TxnId::from(&hold.transfer)),
            Operation::Capture(capture) => Some(capture.named().txn),
            Operation::Release(release) => Some(release.named().txn),
            _ => None,
        }
    }

    /// A digest of its content, for the record under its own id.
    pub fn digest(&self) -> ContentDigest {
        match self {
            Operation::Transfer(transfer) => transfer.digest(),
            other => ContentDigest::of(other),
        }
    }

    /// Whether the ledger and the amount that it names are within the bounds of a grant.
    pub fn is_within(&self, by: &Grant) -> bool {
        self.ledger().is_none_or(|ledger| by.has_in_ledger(self.access(), ledger))
            && self.amount().is_none_or(|amount| by.may_move(amount))
    }

    /// The amount that it moves or holds, if it states one. A capture of the full amount does not.
    #[inline]
    pub fn amount(&self) -> Option<u128> {
        match self {
            Operation::Transfer(transfer) | Operation::Hold(PlaceHold { transfer, .. }) => Some(transfer.amount),
            Operation::Capture(capture) => capture.amount,
            _ => None,
        }
    }

    /// The ledger that it names, if any.
    pub fn ledger(&self) -> Option<u32> {
        match self {
            Operation::Transfer(transfer) | Operation::Hold(PlaceHold { transfer, .. }) => Some(transfer.ledger),
            Operation::Create(NewAccount { ledger, .. }) | Operation::Update(Update { ledger, .. }) => Some(*ledger),
            Operation::List(List { of: ListOf::Accounts((ledger, _)), .. }) => Some(*ledger),
            _ => None,
        }
    }

    /// Whether it changes any data.
    pub fn writes(&self) -> bool {
        !matches!(self, Operation::Get(_) | Operation::Scan(_) | Operation::Read(_)) && !self.is_query_only()
    }

    /// Whether `reply` has the right type for this operation.
    pub(super) fn matches_reply(&self, reply: &Reply) -> bool {
        matches!(
            (self, reply),
            (
                Operation::Transfer(_)
                    | Operation::Put(_)
                    | Operation::Delete(_)
                    | Operation::Hold(_)
                    | Operation::Capture(_)
                    | Operation::Release(_)
                    | Operation::Close(_)
                    | Operation::Open(_)
                    | Operation::Create(_)
                    | Operation::Update(_),
                Reply::Done(_)
            ) | (Operation::Append(_), Reply::Length(_))
                | (Operation::Add(_), Reply::Number(_))
                | (Operation::Swap(_), Reply::Swapped(_))
                | (Operation::Get(_), Reply::Value(_))
                | (Operation::Scan(_), Reply::Rows(_))
                | (Operation::Read(_), Reply::Account(_))
        )
    }
}
