//! What callers get back: receipts, accounts, statements and pages.

use std::collections::BTreeMap;
use std::fmt;

use drachma_protocol::ids::{AccountId, GroupId, TransferId};
use drachma_protocol::message::cut;
use drachma_protocol::model::{
    self, Flags, Freeze, KeyEntry, LedgerDefinition, LedgerName, Outcome, PendingState, ScanRows, TxnName,
    UpdateRecord, UserName,
};
use drachma_protocol::time::{Date, DateBasis};

use crate::amount::{Amount, Sum};
use crate::cursor::Cursor;
use crate::request::{AccountRef, AccountUpdate, Create, Hold, LedgerRef, Rule};

/// A ledger. It never changes once it is defined.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Ledger {
    /// Its name; `None` if the number was never defined.
    pub name: Option<LedgerName>,
    /// The number that raw accounts and transfers carry in place of the name.
    pub number: u32,
    /// The number of digits after the point; 0 if it is not defined.
    pub scale: u8,
}

impl Ledger {
    /// An amount, given in this ledger's smallest units.
    pub fn amount(&self, units: u128) -> Amount {
        Amount::of(units, self.scale)
    }
}

impl From<LedgerDefinition> for Ledger {
    fn from(LedgerDefinition { name, number, scale }: LedgerDefinition) -> Ledger {
        Ledger { name: Some(name), number, scale }
    }
}

impl From<&Ledger> for LedgerRef {
    fn from(ledger: &Ledger) -> LedgerRef {
        ledger.name.clone().map_or(LedgerRef::Number(ledger.number), LedgerRef::Name)
    }
}

/// The ledgers that one call needs.
#[derive(Default)]
pub struct Ledgers(pub Vec<Ledger>);

impl Ledgers {
    pub(crate) fn find(&self, wanted: &LedgerRef) -> Option<&Ledger> {
        self.0.iter().find(|ledger| match wanted {
            LedgerRef::Name(name) => ledger.name.as_ref() == Some(name),
            LedgerRef::Number(number) => ledger.number == *number,
        })
    }

    /// The number of a ledger in a request, and the scale of the amounts there.
    pub(crate) fn number_and_scale(&self, wanted: &LedgerRef) -> (u32, u8) {
        match wanted {
            LedgerRef::Name(_) => {
                self.find(wanted).map(|ledger| (ledger.number, ledger.scale)).expect("resolved before planning")
            }
            LedgerRef::Number(number) => (*number, 0),
        }
    }

    pub(crate) fn number(&self, wanted: &LedgerRef) -> u32 {
        let (number, _) = self.number_and_scale(wanted);
        number
    }

    /// The first of these ledgers that it lacks.
    pub fn missing(&self, numbers: &[u32]) -> Option<LedgerRef> {
        numbers.iter().map(|number| LedgerRef::Number(*number)).find(|wanted| self.find(wanted).is_none())
    }

    pub(crate) fn by_number(&self, number: u32) -> Ledger {
        self.find(&LedgerRef::Number(number)).cloned().unwrap_or(Ledger { name: None, number, scale: 0 })
    }
}

/// The name, or else the number.
impl fmt::Display for Ledger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) => name.fmt(f),
            None => self.number.fmt(f),
        }
    }
}

/// The result of defining a ledger or creating an account.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct CreateOutcome<T> {
    /// The ledger or account.
    pub value: T,
    /// Whether it was missing when the call began. Several concurrent calls may all see that.
    pub is_new: bool,
}

/// An account with its amounts.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Account {
    pub ledger: Ledger,
    /// The account's name, or its number if it has none.
    pub name: AccountRef,
    /// The limit on its balance.
    pub rule: Rule,
    /// Posted credits less posted debits.
    pub balance: Amount,
    /// The balance after its holds: see [`model::Account::available`].
    pub available: Amount,
    /// Reserved by holds from this account.
    pub held: Amount,
    /// Reserved by holds for this account.
    pub incoming: Amount,
    /// Which transfers it rejects.
    pub frozen: Freeze,
    /// With [`Rule::NoOverdraft`]: how far `available` may fall below zero.
    pub overdraft_limit: Option<Amount>,
    /// With [`Rule::NoOverdraft`]: `available` plus the limit, but at most zero while the account is frozen or closed.
    /// Negative if the debt exceeds the limit.
    pub spendable: Option<Amount>,
    /// Its number, code, flags and totals in smallest units.
    pub raw: model::Account,
}

impl Account {
    /// A raw account with its name, in the scale of its ledger.
    pub fn of(ledger: Ledger, name: AccountRef, raw: model::Account) -> Account {
        let balance = Amount::signed(raw.balance(), ledger.scale);
        let available = Amount::signed(raw.available(), ledger.scale);
        let held = ledger.amount(raw.debits_pending);
        let incoming = ledger.amount(raw.credits_pending);
        let rule = Rule::of(raw.flags);
        let Controls { frozen, overdraft_limit } = Controls::of(&ledger, raw.controls);
        let [overdraft_limit, spendable] = [overdraft_limit, Amount::signed(raw.spendable(), ledger.scale)]
            .map(|amount| (rule == Rule::NoOverdraft).then_some(amount));
        Account { ledger, name, rule, balance, available, held, incoming, frozen, overdraft_limit, spendable, raw }
    }

    /// Whether it is closed, and so takes no transfers.
    pub fn is_closed(&self) -> bool {
        self.raw.flags.has(Flags::CLOSED)
    }

    /// Whether it stores its balances.
    pub fn has_history(&self) -> bool {
        self.raw.flags.has(Flags::HISTORY)
    }
}

/// What an update of an account can change, besides its metadata.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Controls {
    /// Which transfers the account rejects.
    pub frozen: Freeze,
    /// How far its available amount may fall below zero.
    pub overdraft_limit: Amount,
}

impl Controls {
    fn of(ledger: &Ledger, raw: model::AccountControls) -> Controls {
        Controls { frozen: raw.frozen, overdraft_limit: ledger.amount(raw.overdraft_limit) }
    }
}

/// A committed update of an account.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ControlsChange {
    /// When it took effect.
    pub at: Date,
    /// Its transaction, if that has a name that the user may see.
    pub transaction: Option<TxnName>,
    /// The user who sent it. Only the ledger's managers, and users who may read everything, get it.
    pub by: Option<UserName>,
    /// The controls before it.
    pub before: Controls,
    /// The controls after it. They may be the same.
    pub after: Controls,
    /// Whether it has set or deleted metadata. The pairs are not recorded, so that they can be erased.
    pub metadata_changed: bool,
}

impl ControlsChange {
    /// A raw update with the name of its transaction, in the scale of its ledger.
    pub fn of(ledger: &Ledger, raw: UpdateRecord, transaction: Option<TxnName>) -> ControlsChange {
        let UpdateRecord { updated, at, by, .. } = raw;
        let [before, after] = [updated.before, updated.after].map(|controls| Controls::of(ledger, controls));
        ControlsChange { at, transaction, by, before, after, metadata_changed: updated.metadata }
    }
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Metadata {
    pub pairs: BTreeMap<String, String>,
    /// Whether the account has more pairs than one read returns. `pairs` are the first by key; deleting some reveals
    /// the next.
    pub is_truncated: bool,
}

/// What a transaction does to an earlier one, if anything.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum ReceiptKind {
    /// An ordinary payment, or a hold.
    Payment,
    /// A capture of this hold.
    Capture(TxnName),
    /// A release of this hold.
    Release(TxnName),
    /// A reversal of this payment.
    Reversal(TxnName),
    /// A cancelled name, or a transaction that does not follow the rules of named payments. Only its operations are
    /// shown.
    Other,
}

/// What a transaction does with a transfer.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Effect {
    /// Posts it.
    Posted,
    /// Reserves it.
    Held,
    /// Posts this much of a held transfer, and releases the rest.
    Captured,
    /// Releases a held transfer of this amount.
    Released,
    /// Pays back this much of a posted transfer. `from` is the account that pays back.
    Reversed,
}

/// A transfer of a receipt.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Line {
    pub ledger: Ledger,
    /// The debit account.
    pub from: AccountRef,
    /// The credit account.
    pub to: AccountRef,
    /// The amount. For a transfer with several sources or without an exact amount, it is what this source gave.
    pub amount: Amount,
    /// Your own transfer type.
    pub code: u16,
    /// What the transaction does with it, or would have done.
    pub effect: Effect,
    /// Whether the transaction forces the debits of `from`.
    pub forced: bool,
    /// Whether `from` is one of the [fallbacks](crate::Leg::fallbacks) of the request's transfer that began in an
    /// earlier line.
    pub fallback: bool,
}

/// The cause of a rejection, as far as it is known.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Culprit {
    /// The part of the request as a JSON pointer: `/transfers/1`, `/amounts/0`, `/create/0`, `/update/0`,
    /// `/conditions/2` or `/writes/0`.
    pub field: Option<String>,
    /// The index in [`Receipt::transfers`].
    pub transfer: Option<usize>,
    /// The account that caused the rejection.
    pub account: Option<AccountRef>,
}

/// The stored record of a named transaction. Apart from `replayed`, it is the same every time.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Receipt {
    /// The name that the caller gave it, which is its idempotency key.
    pub name: TxnName,
    /// Its final outcome.
    pub outcome: Outcome,
    /// The date of the outcome.
    pub at: Date,
    /// Whether the outcome existed before the attempt that was answered. The first answer that a caller gets may be a
    /// replay.
    pub replayed: bool,
    pub kind: ReceiptKind,
    /// The transfers that it captures, releases or reverses, then its own: one for each source.
    pub transfers: Vec<Line>,
    /// The accounts in its `create`. Their ledger is given by name if it has one.
    pub created: Vec<Create>,
    /// The accounts in its `update`, in the same way. Their metadata is not recorded, so it is empty.
    pub updated: Vec<AccountUpdate>,
    /// Its hold, as requested.
    pub hold: Option<Hold>,
    /// The caller's reference, by which transactions can be searched.
    pub reference: Option<String>,
    /// The caller's pairs, as they were sent.
    pub metadata: BTreeMap<String, String>,
    /// The effective date that the request gave, if it gave one.
    pub effective_at: Option<Date>,
    /// The cause of a rejection. Empty for a commit.
    pub culprit: Culprit,
}

/// The current state of a payment's hold.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct HoldState {
    /// `Posted` if any transfer was captured; `Expired` as soon as one has expired.
    pub state: PendingState,
    /// When the first transfer expires.
    pub expires_at: Option<Date>,
    /// The capture or release, if the user may see it.
    pub ended_by: Option<TxnName>,
}

/// A receipt, and what has happened to the transaction since.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Details {
    pub receipt: Receipt,
    /// The state of its hold, if it has committed one.
    pub hold: Option<HoldState>,
    /// For each transfer: the captured amount, if it was held.
    pub captured: Vec<Option<Amount>>,
    /// For each transfer: the amount reversed so far, if it can be reversed. It may be too low if the user loses the
    /// right to read the ledger during the lookup.
    pub reversed: Vec<Option<Amount>>,
    /// Its committed reversals that the user may see, oldest first.
    pub reversals: Vec<TxnName>,
    /// The groups that own its name and its accounts now, as far as this client knows; that of the name first.
    pub groups: Vec<GroupId>,
    /// With the permission `authors`: the user who sent it.
    pub by: Option<UserName>,
}

/// The final outcome that a cancel has forced or found.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[must_use = "a cancel undoes nothing: the transaction may have committed"]
pub enum Cancellation {
    /// The name will never commit: it is `Cancelled` now, or was rejected before.
    Never(model::Reason),
    /// A request under this name has committed, perhaps another one than yours. Nothing was undone.
    AlreadyCommitted,
}

impl From<Outcome> for Cancellation {
    fn from(outcome: Outcome) -> Cancellation {
        match outcome {
            Outcome::Committed => Cancellation::AlreadyCommitted,
            Outcome::Rejected(reason) => Cancellation::Never(reason),
        }
    }
}

/// A page of a list. Pass `next` back to get the following one.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Page<T> {
    /// The rows. There may be fewer than the limit, or none, before the end.
    pub rows: Vec<T>,
    /// Where the list continues; only `None` ends it.
    pub next: Option<Cursor>,
}

/// A page of a list of transactions, newest first.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Transactions {
    pub page: Page<Receipt>,
    /// Unless the list has ended: everything that was decided after this date has been searched.
    pub searched_to: Option<Date>,
}

/// The parts of a named transaction that statements, holds and events show.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Title {
    pub name: TxnName,
    pub reference: Option<String>,
    pub metadata: BTreeMap<String, String>,
    /// The accounts whose debits it forces.
    pub forced: Vec<AccountId>,
}

/// An open hold on an account.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct OpenHold {
    /// The payment to capture or release, if it has a name that the user may see.
    pub transaction: Option<TxnName>,
    /// The id of the pending transfer.
    pub id: TransferId,
    pub transfer: Line,
    /// When it was made.
    pub at: Date,
    /// When it expires; `None` if only a capture or a release ends it.
    pub expires_at: Option<Date>,
    /// The payment's reference.
    pub reference: Option<String>,
}

/// A posted transfer in a statement.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Entry {
    /// The date of posting.
    pub at: Date,
    /// Its effective date, if it has one.
    pub effective_at: Option<Date>,
    /// Its transaction, if that has a name that the user may see.
    pub transaction: Option<TxnName>,
    /// The id of the transfer.
    pub id: TransferId,
    /// The other account.
    pub other: AccountRef,
    /// The amount; negative for a debit.
    pub amount: Amount,
    /// The opening balance plus the entries up to this one.
    pub balance: Amount,
    /// Your own transfer type.
    pub code: u16,
    /// Whether it was forced, as far as the user may see its transaction.
    pub forced: bool,
    /// The transaction's reference.
    pub reference: Option<String>,
    /// The transaction's metadata.
    pub metadata: BTreeMap<String, String>,
}

/// A page of an account's statement.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Statement {
    /// The account's ledger.
    pub ledger: Ledger,
    /// The dates by which the entries are selected and ordered.
    pub dates: DateBasis,
    /// The balance at the start of the period.
    pub opening: Amount,
    /// The balance at its end. Unless the statement is complete, later pages may show another one.
    pub closing: Amount,
    /// Whether the period has ended and nothing in it is in doubt, so that it never changes. By effective dates, it
    /// must be closed.
    pub complete: bool,
    pub page: Page<Entry>,
    /// On the first page only: the updates of the account that took effect in the period. Their cursor continues the
    /// list of updates, not the statement.
    pub updates: Page<ControlsChange>,
}

/// The sums of some accounts.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Sums {
    /// The number of accounts.
    pub accounts: u64,
    /// Their posted debits.
    pub debits: Sum,
    /// Their posted credits.
    pub credits: Sum,
    /// Credits less debits.
    pub balance: Sum,
}

/// The sums of a ledger at one moment.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct TrialBalance {
    pub ledger: Ledger,
    /// The sums for each account code, in ascending order.
    pub codes: Vec<(u16, Sums)>,
    /// The sums of all accounts. Their balance is zero.
    pub total: Sums,
}

impl TrialBalance {
    /// Raw sums, in the scale of their ledger.
    pub fn of(ledger: Ledger, found: &cut::TrialBalance) -> TrialBalance {
        let sum = |units| Sum { units, scale: ledger.scale, is_negative: false };
        let sums = |totals: &cut::CodeTotals| Sums {
            accounts: totals.accounts,
            debits: sum(totals.debits),
            credits: sum(totals.credits),
            balance: Sum { is_negative: totals.credits < totals.debits, ..sum(totals.credits.abs_diff(totals.debits)) },
        };
        let codes = found.codes.iter().map(|totals| (totals.code, sums(totals))).collect();
        let total = sums(&found.total());
        TrialBalance { ledger, codes, total }
    }
}

/// The result of one read of a snapshot.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum ReadValue {
    /// An account; `None` if the ledger has no such account.
    Account(Option<Box<Account>>),
    /// A key's value, revision and expiry; `None` if it does not exist.
    Value(Option<KeyEntry>),
    /// A range of keys.
    Rows(ScanRows),
}
