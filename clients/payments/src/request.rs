//! What callers ask for: payments, accounts, reads and pages.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use drachma_protocol::ids::AccountId;
use drachma_protocol::model::{
    AccountName, Add, Flags, Freeze, Key, KeyCondition, Label, LedgerName, NameError, NewAccount, Put,
    RevisionCondition, Scan, TxnName,
};
pub use drachma_protocol::model::{METADATA_ENTRIES_LIMIT, METADATA_KEY_LIMIT, METADATA_LIMIT};
use drachma_protocol::time::{Date, DateBasis, GivenDate};

use crate::amount::Amount;
use crate::cursor::{Cursor, CursorKind};

/// Maximum number of transfers in a payment, and of its created accounts, its updates, its conditions and its writes,
/// each. A transfer counts once for each of its sources.
pub const LEGS_LIMIT: usize = 100;
/// Maximum length of a reference in UTF-8 bytes.
pub const REFERENCE_LIMIT: usize = 255;
/// Maximum number of rows in a page, and of reads in a snapshot.
pub const PAGE_LIMIT: u32 = 1000;

/// A ledger in a request. As text: `EUR`, or `978`.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub enum LedgerRef {
    /// A defined ledger. Amounts have a point if it has a scale.
    Name(LedgerName),
    /// Any ledger, defined or not. Amounts in requests are whole numbers of its smallest unit.
    Number(u32),
}

impl From<LedgerName> for LedgerRef {
    fn from(name: LedgerName) -> LedgerRef {
        LedgerRef::Name(name)
    }
}

impl FromStr for LedgerRef {
    type Err = String;

    fn from_str(text: &str) -> Result<LedgerRef, String> {
        if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_digit()) {
            return text.parse().map(LedgerRef::Name).map_err(|error| format!("{error}"));
        }
        text.parse().map(LedgerRef::Number).map_err(|_| "a ledger's number is at most 4294967295".to_owned())
    }
}

impl fmt::Display for LedgerRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LedgerRef::Name(name) => name.fmt(f),
            LedgerRef::Number(number) => number.fmt(f),
        }
    }
}

/// An account within a ledger. As text, `42` is a name, and `~42` is the account with that number.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub enum AccountRef {
    Name(AccountName),
    /// The account with this number, if it is in the ledger.
    Raw(AccountId),
}

impl AccountRef {
    /// The account's number.
    pub fn id(&self, ledger: u32) -> AccountId {
        match self {
            AccountRef::Name(name) => name.account(ledger),
            AccountRef::Raw(id) => *id,
        }
    }

    /// The label with which it is created, if it has a name.
    pub fn label(&self, ledger: u32) -> Option<Label> {
        if let AccountRef::Name(name) = self { Some(Label::Account { ledger, name: name.clone() }) } else { None }
    }

    /// The name in an account's label, or else its number.
    pub fn of(id: AccountId, label: Option<&Label>) -> AccountRef {
        match label {
            Some(Label::Account { name, .. }) => AccountRef::Name(name.clone()),
            _ => AccountRef::Raw(id),
        }
    }
}

/// A name that has an explicit home, such as `order-4711@978:customer:alice`: its outcome is recorded in the group of
/// that account, wherever the account moves. Most applications do not need this. `ledger` is the ledger's number; a raw
/// account ignores it.
///
/// The home is part of the name: the result differs from `name` itself, and from `name` with any other home. Use the
/// same text to retry, look up and cancel.
///
/// # Errors
/// If `name` has a home already, the result exceeds 255 bytes, or a raw account is not from 1 to 2^96 - 1.
pub fn with_home(name: &TxnName, ledger: u32, account: &AccountRef) -> Result<TxnName, NameError> {
    match account {
        AccountRef::Name(account) => name.at_named(ledger, account),
        AccountRef::Raw(account) => name.at_raw(*account),
    }
}

impl From<AccountName> for AccountRef {
    fn from(name: AccountName) -> AccountRef {
        AccountRef::Name(name)
    }
}

impl FromStr for AccountRef {
    type Err = String;

    fn from_str(text: &str) -> Result<AccountRef, String> {
        let Some(digits) = text.strip_prefix('~') else {
            return text.parse().map(AccountRef::Name).map_err(|error| format!("{error}"));
        };
        // One spelling for each number, so that `~007` is not taken for `~7`.
        let number = digits.parse::<u128>().ok().filter(|number| number.to_string() == digits);
        let expected = "`~` is followed by an account number without leading zeros, such as ~42";
        number.map(|number| AccountRef::Raw(AccountId(number))).ok_or_else(|| expected.to_owned())
    }
}

impl fmt::Display for AccountRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AccountRef::Name(name) => name.fmt(f),
            AccountRef::Raw(id) => write!(f, "~{}", id.0),
        }
    }
}

/// The limit on an account's balance.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Rule {
    /// No debit takes the balance below zero, unless the account has an overdraft limit, or the debit is forced.
    #[default]
    NoOverdraft,
    /// The balance never rises above zero.
    NeverPositive,
    /// Both: money can only pass through, within one transaction.
    AlwaysZero,
    /// Any balance, as for the bank account through which money enters.
    None,
}

impl Rule {
    pub fn of(flags: Flags) -> Rule {
        let rules = [Rule::AlwaysZero, Rule::NoOverdraft, Rule::NeverPositive];
        rules.into_iter().find(|rule| flags.has(rule.flags())).unwrap_or(Rule::None)
    }

    /// Its name in the HTTP API and in exports.
    pub fn name(self) -> &'static str {
        match self {
            Rule::NoOverdraft => "no_overdraft",
            Rule::NeverPositive => "no_credit_balance",
            Rule::AlwaysZero => "always_zero",
            Rule::None => "none",
        }
    }

    pub fn flags(self) -> Flags {
        match self {
            Rule::NoOverdraft => Flags::DEBITS_MUST_NOT_EXCEED_CREDITS,
            Rule::NeverPositive => Flags::CREDITS_MUST_NOT_EXCEED_DEBITS,
            Rule::AlwaysZero => Flags::DEBITS_MUST_NOT_EXCEED_CREDITS.with(Flags::CREDITS_MUST_NOT_EXCEED_DEBITS),
            Rule::None => Flags::NONE,
        }
    }
}

/// An account to create. [`Create::new`] fills in the defaults.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Create {
    pub ledger: LedgerRef,
    /// The account's name or number.
    pub account: AccountRef,
    /// The limit on its balance.
    pub rule: Rule,
    /// Your own account type. The trial balance adds up by it.
    pub code: u16,
    /// Whether it stores its balances, which statements and balances at a date need.
    pub history: bool,
}

impl Create {
    /// An account with the defaults: no overdraft, code 1, with history.
    pub fn new(ledger: LedgerRef, account: AccountRef) -> Create {
        Create { ledger, account, rule: Rule::NoOverdraft, code: 1, history: true }
    }

    /// The raw account, given the number of its ledger.
    pub fn in_ledger(&self, ledger: u32) -> NewAccount {
        let flags = self.rule.flags().with(if self.history { Flags::HISTORY } else { Flags::NONE });
        NewAccount { id: self.account.id(ledger), ledger, code: self.code, flags, ..NewAccount::default() }
    }
}

/// A change to an account. Needs the permission `control`. The transfers of the same payment are checked against the
/// account's previous controls.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct AccountUpdate {
    pub ledger: LedgerRef,
    /// The account's name or number. The payment may create it.
    pub account: AccountRef,
    /// Which transfers it rejects from now on; `None` keeps that.
    pub frozen: Option<Freeze>,
    /// How far its available amount may fall below zero; `None` keeps that. It may be below the present debt. Only with
    /// [`Rule::NoOverdraft`].
    pub overdraft_limit: Option<Amount>,
    /// Pairs to set; an empty value deletes one. They are stored as keys, so they can be erased. All updates of a
    /// payment together have the limits of its own metadata.
    pub metadata: BTreeMap<String, String>,
}

impl AccountUpdate {
    /// An update that changes nothing yet.
    pub fn new(ledger: LedgerRef, account: AccountRef) -> AccountUpdate {
        AccountUpdate { ledger, account, frozen: None, overdraft_limit: None, metadata: BTreeMap::new() }
    }
}

/// The amount of a transfer.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Quantity {
    /// This amount. Zero is accepted, and posts nothing.
    Exactly(Amount),
    /// As much as the sources have available, but at most this. Less is no error, and neither is zero.
    UpTo(Amount),
    /// Everything that the sources have available.
    Sweep,
}

impl From<Amount> for Quantity {
    fn from(amount: Amount) -> Quantity {
        Quantity::Exactly(amount)
    }
}

/// One transfer of a payment.
///
/// Its *sources* are `from` and the `fallbacks`. Each in turn gives its available amount, less the payment's other
/// transfers from it. A source must have [`Rule::NoOverdraft`], and its overdraft limit is not used. But the last source
/// of an exact amount pays the rest like any other payer.
///
/// The receipt has one transfer for each source, even if that gave nothing. A capture or reversal takes one amount for
/// each of these.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Leg {
    /// The ledger of both accounts.
    pub ledger: LedgerRef,
    /// The account to debit, which pays.
    pub from: AccountRef,
    /// The accounts that pay what `from` lacks, in this order.
    pub fallbacks: Vec<AccountRef>,
    /// The account to credit, which is paid.
    pub to: AccountRef,
    /// How much it takes from all sources together.
    pub amount: Quantity,
    /// Your own transfer type.
    pub code: u16,
    /// Whether it passes even if its sources lack the money or are frozen. Needs the permission `force`. A payment
    /// forces all its transfers from an account, or none, and no hold.
    pub force: bool,
}

impl Leg {
    /// A transfer with code 1, from text: `Leg::parse("EUR", "customer:alice", "seller:bob", "20.00")`.
    ///
    /// # Errors
    /// The expected form of a malformed argument. The amount is always a number, so it may come from a form.
    pub fn parse(ledger: &str, from: &str, to: &str, amount: &str) -> Result<Leg, String> {
        Ok(Leg { amount: Quantity::Exactly(amount.parse()?), ..Leg::sweep(ledger, from, to)? })
    }

    /// A transfer of what `from` has available, but at most `limit`.
    ///
    /// # Errors
    /// The expected form of a malformed argument.
    pub fn up_to(ledger: &str, from: &str, to: &str, limit: &str) -> Result<Leg, String> {
        Ok(Leg { amount: Quantity::UpTo(limit.parse()?), ..Leg::sweep(ledger, from, to)? })
    }

    /// A transfer of everything that `from` has available.
    ///
    /// # Errors
    /// The expected form of a malformed argument.
    pub fn sweep(ledger: &str, from: &str, to: &str) -> Result<Leg, String> {
        let ledger = ledger.parse()?;
        let from = from.parse()?;
        let to = to.parse()?;
        Ok(Leg { ledger, from, fallbacks: Vec::new(), to, amount: Quantity::Sweep, code: 1, force: false })
    }

    /// The same transfer with one more source: `Leg::parse("EUR", "promo", "shop", "20.00")?.then_from("cash")`.
    ///
    /// # Errors
    /// The expected form of a malformed account.
    pub fn then_from(mut self, source: &str) -> Result<Leg, String> {
        self.fallbacks.push(source.parse()?);
        Ok(self)
    }

    /// The accounts to debit, in order.
    pub fn sources(&self) -> impl Iterator<Item = &AccountRef> {
        std::iter::once(&self.from).chain(&self.fallbacks)
    }
}

/// How much a capture or a reversal takes.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Amounts {
    /// One amount for each transfer in the earlier payment's receipt, in its order. Zero skips a transfer.
    Each(Vec<Amount>),
    /// Everything that is held, or not yet reversed.
    Full,
}

impl Amounts {
    /// The amounts, if they are given one by one.
    pub fn each(&self) -> Option<&[Amount]> {
        if let Amounts::Each(amounts) = self { Some(amounts) } else { None }
    }
}

/// What a payment does to an earlier one. Its own transfers commit together with that.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub enum Action {
    /// Nothing: an ordinary payment.
    #[default]
    Pay,
    /// Posts the held transfers of a payment, and releases the rest.
    Capture {
        /// The payment with the hold.
        of: TxnName,
        /// How much of its held transfers.
        amounts: Amounts,
    },
    /// Releases the held transfers of a payment.
    Release {
        /// The payment with the hold.
        of: TxnName,
    },
    /// Pays back posted transfers. All reversals of a transfer together never exceed it.
    Reverse {
        /// The payment or capture.
        of: TxnName,
        /// How much of its posted transfers.
        amounts: Amounts,
    },
}

impl Action {
    /// The earlier payment.
    pub fn of(&self) -> Option<&TxnName> {
        match self {
            Action::Pay => None,
            Action::Capture { of, .. } | Action::Release { of } | Action::Reverse { of, .. } => Some(of),
        }
    }
}

/// Reserves a payment's transfers instead of posting them.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Hold {
    /// The hold expires after this many seconds, at least 1.
    Seconds(u32),
    /// Only a capture or a release ends the hold.
    Forever,
}

impl Hold {
    /// After how many seconds it expires, if it does.
    pub fn seconds(self) -> Option<u32> {
        if let Hold::Seconds(seconds) = self { Some(seconds) } else { None }
    }
}

/// An amount of an account that a condition examines.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Measure {
    /// Posted credits less posted debits.
    Balance,
    /// The balance after the account's holds.
    Available,
    /// The amount that holds from the account have reserved.
    Held,
}

/// A comparison of an account's amount.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Bound {
    pub ledger: LedgerRef,
    pub account: AccountRef,
    /// The amount of the account that is compared.
    pub measure: Measure,
    /// The inclusive bound, which may be negative.
    pub amount: Amount,
}

/// A condition that must hold before the payment.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Check {
    /// An account's amount is at least this.
    AtLeast(Bound),
    /// An account's amount is at most this.
    AtMost(Bound),
    /// The key has exactly this value; `None`: it does not exist.
    Is(KeyCondition),
    /// The key has another value; `None`: it exists.
    IsNot(KeyCondition),
    /// The key exists, and has this revision.
    Revision(RevisionCondition),
    /// The transaction with this name has committed.
    Committed(TxnName),
}

impl Check {
    pub(crate) fn bound(&self) -> Option<&Bound> {
        if let Check::AtLeast(bound) | Check::AtMost(bound) = self { Some(bound) } else { None }
    }
}

/// A change to a key that commits with the payment.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Write {
    /// Sets a value.
    Put(Put),
    /// Deletes a key.
    Delete(Key),
    /// Appends to a value.
    Append(Put),
    /// Adds to a counter.
    Add(Add),
}

/// A request to move money, or to change accounts. All of it takes effect, or none.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Payment {
    /// Whether it captures, releases or reverses an earlier payment.
    pub action: Action,
    /// Whether the captured or reversed transfers are [forced](Leg::force). A forced reversal is a chargeback: it counts
    /// against the same cap as refunds do.
    pub force: bool,
    /// Its own transfers. Rules apply to their net effect on each account.
    pub transfers: Vec<Leg>,
    /// Accounts to create first, unless they exist with the same content.
    pub create: Vec<Create>,
    /// Changes to the controls and metadata of accounts. They need the permission `control`.
    pub update: Vec<AccountUpdate>,
    /// Reserves `transfers` instead of posting them.
    pub hold: Option<Hold>,
    /// Conditions, all of which must hold.
    pub conditions: Vec<Check>,
    /// Changes to keys.
    pub writes: Vec<Write>,
    /// Your own text to search by, such as an invoice number. Need not be unique. A capture, release or reversal
    /// without one gets that of the earlier payment.
    pub reference: Option<String>,
    /// Your own data. It can never be changed or erased, so keep personal data out of it. A capture, release or
    /// reversal also gets the pairs of the earlier payment whose keys it lacks.
    pub metadata: BTreeMap<String, String>,
    /// The date for which the transfers count, if that is not the date of posting. Needs the permission `backdate`. Not for
    /// a request that only holds or releases. It is at most a year ahead, and a reversal's is not before that of its payment.
    /// A plain date is in the time zone of the transfers' ledgers.
    pub effective_at: Option<GivenDate>,
}

/// A place where a payment names a ledger, so that an error can point to it.
pub struct LedgerUse<'a> {
    pub ledger: &'a LedgerRef,
    /// The name of the payment's field, such as `transfers`.
    pub list: &'static str,
    pub index: usize,
}

impl Payment {
    /// An ordinary payment with these transfers.
    pub fn of(transfers: impl IntoIterator<Item = Leg>) -> Payment {
        Payment { transfers: transfers.into_iter().collect(), ..Payment::default() }
    }

    /// The number of transfers that its own have in the receipt.
    pub(crate) fn source_count(&self) -> usize {
        self.transfers.iter().map(|leg| 1 + leg.fallbacks.len()).sum()
    }

    /// Whether it forces any transfer.
    pub fn is_forced(&self) -> bool {
        self.force || self.transfers.iter().any(|leg| leg.force)
    }

    /// Its effective date, after the payer has resolved it.
    pub(crate) fn effective_date(&self) -> Option<Date> {
        self.effective_at.map(GivenDate::in_utc)
    }

    /// The ledgers that it names, with repetitions.
    pub fn ledgers(&self) -> impl Iterator<Item = LedgerUse<'_>> {
        let named = |ledger, list, index| LedgerUse { ledger, list, index };
        let transfers =
            self.transfers.iter().enumerate().map(move |(index, leg)| named(&leg.ledger, "transfers", index));
        let created = self.create.iter().enumerate().map(move |(index, new)| named(&new.ledger, "create", index));
        let bounds = self
            .conditions
            .iter()
            .enumerate()
            .filter_map(move |(index, check)| Some(named(&check.bound()?.ledger, "conditions", index)));
        let updated = self.update.iter().enumerate().map(move |(index, update)| named(&update.ledger, "update", index));
        transfers.chain(created).chain(updated).chain(bounds)
    }
}

impl From<Action> for Payment {
    fn from(action: Action) -> Payment {
        Payment { action, ..Payment::default() }
    }
}

/// One read of a snapshot.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Read {
    Account(LedgerRef, AccountRef),
    Key(Key),
    /// A range of keys.
    Scan(Scan),
}

/// Selects a page of a list.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Paging {
    /// `next` of the previous page. It contains the list's filter, which need not be given again, and must not change.
    pub cursor: Option<Cursor>,
    /// Maximum number of rows: 1 to [`PAGE_LIMIT`], by default 100.
    pub limit: u32,
}

impl Default for Paging {
    fn default() -> Paging {
        Paging { cursor: None, limit: 100 }
    }
}

/// The period and order of a statement. `None` means what the cursor says; without one, all entries, oldest first.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Period {
    /// The start, inclusive.
    pub since: Option<Date>,
    /// The end, exclusive.
    pub until: Option<Date>,
    /// Whether to select and sort by `effective_at`, where a transfer has one.
    pub effective: Option<bool>,
    /// Whether the newest entry comes first.
    pub newest: Option<bool>,
}

impl Period {
    /// The dates by which a statement goes: those that are asked for, or else those of its cursor.
    pub fn dates(&self, cursor: Option<&Cursor>) -> DateBasis {
        let is_sorted = cursor.is_some_and(|cursor| cursor.has_kind(CursorKind::SortedStatement));
        if self.effective.unwrap_or(is_sorted) { DateBasis::Effective } else { DateBasis::Posted }
    }
}
