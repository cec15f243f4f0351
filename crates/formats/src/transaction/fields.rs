//! The conditions and operations of a transaction, as users write them.
//!
//! All forms share these fields: `serde` reads them from the tables of a file, and `clap` from the words of a command or
//! of a line in a shell, in this order.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use clap::{Args, Subcommand, ValueEnum};
use drachma_types::ids::{AccountId, TransferId};
use drachma_types::model::{
    Add, Balance, BalanceIs, Condition, Flags, Freeze, HeldIs, Key, KeyIs, NewAccount, Operation, Pend, PostPending,
    Put, Swap, Transfer, TxnName, Value, VoidPending,
};
use drachma_types::time::{Date, Span};
use serde::Deserialize;
use serde::de::{Deserializer, Error, MapAccess, Visitor};

use crate::bytes;
use crate::literals::{Amount, LedgerWord, Word, Written, name_argument};

/// A condition. All conditions of a transaction must hold before it.
#[derive(Debug, Deserialize, Subcommand)]
#[serde(rename_all = "snake_case")]
#[command(rename_all = "snake_case")]
pub enum WrittenCondition {
    /// Condition: the key has exactly this value
    Is(KeyValue),
    /// Condition: the key has another value, or does not exist
    IsNot(KeyValue),
    /// Condition: the key does not exist
    Absent(OneKey),
    /// Condition: the key exists
    Exists(OneKey),
    /// Condition: the account's balance is at least this
    AtLeast(AccountBalance),
    /// Condition: the account's balance is at most this
    AtMost(AccountBalance),
    /// Condition: the transaction with this name has committed
    Committed(OneName),
}

/// An operation in a file. Commands have other words for some of them.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum WrittenOperation {
    #[serde(deserialize_with = "transfer")]
    Transfer(TransferFields),
    Put(KeyValue),
    Delete(OneKey),
    Append(KeyValue),
    Add(KeyNumber),
    Swap(TwoKeys),
    Get(OneKey),
    Scan {
        from: WrittenKey,
        to: Option<WrittenKey>,
        limit: Option<Written<u32>>,
    },
    Read(Written<AccountId>),
    #[serde(deserialize_with = "pending_transfer")]
    Pend(TransferFields),
    Post(PostFields),
    Void(VoidFields),
    Close(Written<AccountId>),
    Open(Written<AccountId>),
    Create(CreateFields),
    Update(UpdateFields),
    Capture(EarlierFields),
    Release(OneName),
    Reverse(EarlierFields),
}

/// Stands for no id within a transaction.
pub const NO_ID: TransferId = TransferId(0);

/// The error for a transfer without an amount in a ledger that is written as a number.
pub const SWEEP_NEEDS_NAME: &str = "a sweep needs a ledger with a name, such as `--ledger EUR`";

/// The default if nothing is written.
pub(super) fn or<T>(written: Option<Written<T>>, default: T) -> T {
    written.map_or(default, |written| written.0)
}

/// A key and a value.
#[derive(Args, Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyValue {
    /// The key
    key: WrittenKey,
    /// The value; put `--` before one that begins with `-`
    value: WrittenValue,
    /// The value is given as hexadecimal digits
    #[arg(long)]
    #[serde(skip)]
    hex: bool,
}

impl KeyValue {
    /// The key with its value.
    ///
    /// # Errors
    /// If the value is invalid.
    pub fn put(self) -> Result<Put, String> {
        Ok(Put { key: self.key.0, value: self.value.value(self.hex)? })
    }

    pub(super) fn condition(self) -> Result<KeyIs, String> {
        self.put().map(|Put { key, value }| KeyIs { key, value: Some(value) })
    }
}

/// A key.
#[derive(Args, Clone, Debug, Deserialize)]
#[serde(transparent)]
pub struct OneKey {
    /// The key
    pub key: WrittenKey,
}

/// The name of another transaction.
#[derive(Args, Clone, Debug, Deserialize)]
#[serde(transparent)]
pub struct OneName {
    /// The transaction's name
    #[arg(value_name = "NAME", value_parser = |text: &str| name_argument(text).map(Written), allow_hyphen_values = true)]
    pub of: Written<TxnName>,
}

/// An earlier transaction to capture or reverse.
#[derive(Args, Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EarlierFields {
    /// The earlier transaction's name
    #[arg(value_name = "NAME", value_parser = |text: &str| name_argument(text).map(Written), allow_hyphen_values = true)]
    pub of: Written<TxnName>,
    /// One decimal amount for each of its transfers
    #[arg(value_name = "AMOUNT")]
    pub amounts: Option<Vec<Word>>,
    /// Take everything that is left [default without amounts]
    #[arg(long, conflicts_with = "amounts", num_args = 0, default_missing_value = "true")]
    pub full: Option<bool>,
}

/// An account and a balance to compare with.
#[derive(Args, Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AccountBalance {
    /// The account
    pub account: Word,
    /// The balance: credits less debits
    #[arg(allow_negative_numbers = true)]
    pub balance: Word,
    /// The account's ledger
    #[arg(long)]
    ledger: Option<Written<LedgerWord>>,
    /// Which amount to compare
    #[arg(long, value_enum, default_value_t)]
    #[serde(default)]
    pub of: Measure,
}

/// An amount of an account.
#[derive(Clone, Copy, Debug, Default, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Measure {
    /// Posted credits less posted debits
    #[default]
    Balance,
    /// The balance less holds
    Available,
    /// The amount in holds from the account
    Held,
}

impl AccountBalance {
    /// Its own ledger, or else the usual one.
    pub fn ledger<'a>(&'a self, usual: &'a LedgerWord) -> &'a LedgerWord {
        self.ledger.as_ref().map_or(usual, |ledger| &ledger.0)
    }

    /// The raw condition, with a lower or an upper bound.
    pub(super) fn condition(&self, is_lower: bool) -> Result<Condition, String> {
        let account = self.account.raw()?;
        let is = || self.balance.raw::<Balance>().map(|balance| BalanceIs { account, balance });
        let held = || self.balance.raw().map(|Amount(amount)| HeldIs { account, amount });
        Ok(match (self.of, is_lower) {
            (Measure::Balance, true) => Condition::AtLeast(is()?),
            (Measure::Balance, false) => Condition::AtMost(is()?),
            (Measure::Available, true) => Condition::AvailableAtLeast(is()?),
            (Measure::Available, false) => Condition::AvailableAtMost(is()?),
            (Measure::Held, true) => Condition::HeldAtLeast(held()?),
            (Measure::Held, false) => Condition::HeldAtMost(held()?),
        })
    }
}

/// What `add` adds to a key.
#[derive(Args, Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyNumber {
    /// The key
    key: WrittenKey,
    /// The number to add; may be negative
    #[arg(allow_negative_numbers = true)]
    number: Written<i64>,
}

impl KeyNumber {
    /// The operation.
    pub fn add(self) -> Add {
        Add { key: self.key.0, delta: self.number.0 }
    }
}

/// The keys of `swap`.
#[derive(Args, Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TwoKeys {
    /// A key
    #[arg(value_name = "KEY")]
    left: WrittenKey,
    /// Another key
    #[arg(value_name = "KEY")]
    right: WrittenKey,
}

impl TwoKeys {
    /// The operation.
    pub fn swap(self) -> Swap {
        Swap { left: self.left.0, right: self.right.0 }
    }
}

/// A transfer, or a pending one.
#[derive(Args, Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TransferFields {
    /// Account to debit
    pub debit: Word,
    /// Account to credit
    pub credit: Word,
    /// Amount: decimal in a ledger with a name, otherwise smallest units, such as cents
    #[arg(required_unless_present = "sweep")]
    pub amount: Option<Word>,
    /// Instead of an amount: pay everything that the debit account has available. Only in a ledger with a name
    #[arg(long, conflicts_with = "amount")]
    #[serde(default)]
    sweep: bool,
    /// Post it even if the debit account lacks the money or is frozen; needs the role forcer
    #[arg(long, conflicts_with = "pending")]
    #[serde(default)]
    pub force: bool,
    /// The ledger (currency) of both accounts. With a name, such as EUR, accounts are names and amounts are decimal; with a
    /// number, both are whole numbers [default: 1]
    #[arg(long)]
    ledger: Option<Written<LedgerWord>>,
    /// Id of a raw transfer: 1 to 32 hexadecimal digits or a UUID. It belongs to the debit account: a retry with the same id
    /// and debit account takes effect only once [default: a new id]
    #[arg(long)]
    pub id: Option<Written<TransferId>>,
    /// Your own transfer type, such as 10 for top-ups [default: 1]
    #[arg(long)]
    code: Option<Written<u16>>,
    /// Your own 128-bit value, such as an order number [default: 0]
    #[arg(long, value_name = "NUMBER")]
    user_data_128: Option<Written<u128>>,
    /// Your own 64-bit value [default: 0]
    #[arg(long, value_name = "NUMBER")]
    user_data_64: Option<Written<u64>>,
    /// Your own 32-bit value [default: 0]
    #[arg(long, value_name = "NUMBER")]
    user_data_32: Option<Written<u32>>,
    /// Only reserve the amount, until `transfer capture` or `transfer release` (raw: `transfer post` or `transfer void`)
    #[arg(long, visible_alias = "hold")]
    #[serde(skip)]
    pub pending: bool,
    /// Release the reserved amount after this time, such as `30s` [default: never]
    #[arg(long, value_name = "DURATION", requires = "pending")]
    #[serde(rename = "timeout")]
    pub expires: Option<Written<Span>>,
}

impl TransferFields {
    /// Its own ledger, or else the usual one.
    pub fn ledger<'a>(&'a self, usual: &'a LedgerWord) -> &'a LedgerWord {
        self.ledger.as_ref().map_or(usual, |ledger| &ledger.0)
    }

    /// Its transfer type.
    pub fn code(&self) -> u16 {
        or(self.code, 1)
    }

    /// Whether it has user data.
    pub fn has_user_data(&self) -> bool {
        self.user_data_128.is_some() || self.user_data_64.is_some() || self.user_data_32.is_some()
    }

    /// The raw operation.
    pub(super) fn operation(&self, usual: &LedgerWord, effective_at: Option<Date>) -> Result<Operation, String> {
        let amount = self.amount.as_ref().ok_or(SWEEP_NEEDS_NAME)?;
        let transfer = Transfer {
            id: or(self.id, NO_ID),
            debit: self.debit.raw()?,
            credit: self.credit.raw()?,
            amount: amount.raw::<Amount>()?.0,
            ledger: number(self.ledger(usual))?,
            code: self.code(),
            user_data_128: or(self.user_data_128, 0),
            user_data_64: or(self.user_data_64, 0),
            user_data_32: or(self.user_data_32, 0),
            effective_at: effective_at.unwrap_or_default(),
        };
        match (self.pending, self.id) {
            (true, None) => {
                Err("a pending transfer in a raw transaction needs an id, to post or void it later".to_owned())
            }
            (true, Some(_)) => Ok(Operation::Pend(Pend { transfer, timeout: self.expires.map(|timeout| timeout.0) })),
            (false, _) => Ok(Operation::Transfer(transfer)),
        }
    }
}

/// A change to an account.
#[derive(Args, Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UpdateFields {
    /// The account
    pub account: Word,
    /// The account's ledger
    #[arg(long)]
    ledger: Option<Written<LedgerWord>>,
    /// What it rejects: `debits` for new debits and holds, `all` also for credits and captures, `no` for nothing
    #[arg(long, value_name = "no|debits|all")]
    pub frozen: Option<Written<Freeze>>,
    /// How far its available amount may fall below zero; needs the rule no-overdraft
    #[arg(long, value_name = "AMOUNT", allow_negative_numbers = true)]
    pub overdraft_limit: Option<Word>,
    /// Your own data about the account, which can be erased; an empty value deletes the key; may be repeated
    #[arg(long = "metadata", value_name = "KEY=VALUE", value_parser = pair)]
    #[serde(default, rename = "metadata", deserialize_with = "pairs")]
    pub pairs: Vec<(String, String)>,
}

impl UpdateFields {
    /// Its own ledger, or else the usual one.
    pub fn ledger<'a>(&'a self, usual: &'a LedgerWord) -> &'a LedgerWord {
        self.ledger.as_ref().map_or(usual, |ledger| &ledger.0)
    }
}

pub(super) fn pair(text: &str) -> Result<(String, String), &'static str> {
    text.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned())).ok_or("expected KEY=VALUE")
}

fn pairs<'de, D: Deserializer<'de>>(table: D) -> Result<Vec<(String, String)>, D::Error> {
    BTreeMap::<String, String>::deserialize(table).map(Vec::from_iter)
}

/// The ledger of a raw operation.
fn number(ledger: &LedgerWord) -> Result<u32, String> {
    ledger.number().ok_or_else(|| "a raw operation needs the number of its ledger".to_owned())
}

/// Checked here, where the format knows the position.
fn transfer<'de, D: Deserializer<'de>>(table: D) -> Result<TransferFields, D::Error> {
    let fields = with_amount(table)?;
    match fields.expires {
        Some(_) => Err(D::Error::custom("only a pending transfer (`pend`) can have a timeout")),
        None => Ok(fields),
    }
}

fn pending_transfer<'de, D: Deserializer<'de>>(table: D) -> Result<TransferFields, D::Error> {
    with_amount(table).map(|fields| TransferFields { pending: true, ..fields })
}

fn with_amount<'de, D: Deserializer<'de>>(table: D) -> Result<TransferFields, D::Error> {
    let fields = TransferFields::deserialize(table)?;
    match (&fields.amount, fields.sweep) {
        (None, false) => Err(D::Error::missing_field("amount")),
        (Some(_), true) => Err(D::Error::custom("a transfer has either an `amount`, or `sweep`")),
        _ => Ok(fields),
    }
}

/// Posts a pending transfer.
#[derive(Args, Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PostFields {
    /// The pending transfer's id
    pending: Written<TransferId>,
    /// Its debit account
    debit: Written<AccountId>,
    /// Its credit account
    credit: Written<AccountId>,
    /// Amount to post; the rest is released [default: all]
    #[arg(long)]
    amount: Option<Written<Amount>>,
    /// Id for this post: 1 to 32 hexadecimal digits or a UUID. A retry with the same id takes effect only once
    /// [default: a new id]
    #[arg(long)]
    id: Option<Written<TransferId>>,
    /// Your own transfer type [default: the pending transfer's]
    #[arg(long)]
    code: Option<Written<u16>>,
    /// Your own 128-bit value [default: the pending transfer's]
    #[arg(long, value_name = "NUMBER")]
    user_data_128: Option<Written<u128>>,
    /// Your own 64-bit value [default: the pending transfer's]
    #[arg(long, value_name = "NUMBER")]
    user_data_64: Option<Written<u64>>,
    /// Your own 32-bit value [default: the pending transfer's]
    #[arg(long, value_name = "NUMBER")]
    user_data_32: Option<Written<u32>>,
}

impl PostFields {
    /// The posting, under this id if it has none of its own.
    pub fn post(&self, id: TransferId) -> PostPending {
        PostPending {
            id: or(self.id, id),
            pending: self.pending.0,
            debit: self.debit.0,
            credit: self.credit.0,
            amount: self.amount.map(|amount| amount.0.0),
            code: self.code.map(|code| code.0),
            user_data_128: self.user_data_128.map(|data| data.0),
            user_data_64: self.user_data_64.map(|data| data.0),
            user_data_32: self.user_data_32.map(|data| data.0),
        }
    }
}

/// Voids a pending transfer.
#[derive(Args, Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VoidFields {
    /// The pending transfer's id
    pending: Written<TransferId>,
    /// Its debit account
    debit: Written<AccountId>,
    /// Its credit account
    credit: Written<AccountId>,
    /// Id for this void: 1 to 32 hexadecimal digits or a UUID. A retry with the same id takes effect only once
    /// [default: a new id]
    #[arg(long)]
    id: Option<Written<TransferId>>,
}

impl VoidFields {
    /// The voiding, under this id if it has none of its own.
    pub fn void(&self, id: TransferId) -> VoidPending {
        VoidPending { id: or(self.id, id), pending: self.pending.0, debit: self.debit.0, credit: self.credit.0 }
    }
}

/// Creates accounts; in a file, one.
#[derive(Args, Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CreateFields {
    /// The new accounts
    #[arg(required = true, value_name = "ACCOUNT")]
    #[serde(rename = "id", alias = "name", deserialize_with = "one")]
    pub accounts: Vec<Word>,
    /// The ledger (currency). With a name, such as EUR, the accounts are names; with a number, they are numbers [default: 1]
    #[arg(long)]
    ledger: Option<Written<LedgerWord>>,
    /// Your own account type [default: 1]
    #[arg(long)]
    code: Option<Written<u16>>,
    /// Balance limit
    #[arg(long, value_enum, default_value_t)]
    #[serde(default)]
    pub rule: Rule,
    /// Keep a history of balances; cannot be enabled later [default in a ledger with a name]
    #[arg(long, num_args = 0, default_missing_value = "true")]
    history: Option<bool>,
    /// Keep no history of balances [default in a ledger with a number]
    #[arg(long, conflicts_with = "history")]
    #[serde(skip)]
    no_history: bool,
    /// Create them closed
    #[arg(long)]
    #[serde(default)]
    pub closed: bool,
    /// Your own 128-bit value, such as a customer number [default: 0]
    #[arg(long, value_name = "NUMBER")]
    user_data_128: Option<Written<u128>>,
    /// Your own 64-bit value [default: 0]
    #[arg(long, value_name = "NUMBER")]
    user_data_64: Option<Written<u64>>,
    /// Your own 32-bit value [default: 0]
    #[arg(long, value_name = "NUMBER")]
    user_data_32: Option<Written<u32>>,
}

fn one<'de, D: Deserializer<'de>>(account: D) -> Result<Vec<Word>, D::Error> {
    Word::deserialize(account).map(|account| vec![account])
}

/// The limit of an account's balance.
#[derive(Clone, Copy, Debug, Default, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Rule {
    /// No debit takes the balance below zero, unless it is forced or within an overdraft limit
    #[default]
    #[value(aliases = ["no_overdraft", "debits-must-not-exceed-credits"])]
    #[serde(alias = "no_overdraft", alias = "debits-must-not-exceed-credits")]
    NoOverdraft,
    /// The balance never rises above zero
    #[value(aliases = ["no_credit_balance", "credits-must-not-exceed-debits"])]
    #[serde(alias = "no_credit_balance", alias = "credits-must-not-exceed-debits")]
    NoCreditBalance,
    /// No limit
    None,
}

impl Rule {
    /// The rule as flags.
    pub fn flags(self) -> Flags {
        match self {
            Rule::NoOverdraft => Flags::DEBITS_MUST_NOT_EXCEED_CREDITS,
            Rule::NoCreditBalance => Flags::CREDITS_MUST_NOT_EXCEED_DEBITS,
            Rule::None => Flags::NONE,
        }
    }
}

impl CreateFields {
    /// Its own ledger, or else the usual one.
    pub fn ledger<'a>(&'a self, usual: &'a LedgerWord) -> &'a LedgerWord {
        self.ledger.as_ref().map_or(usual, |ledger| &ledger.0)
    }

    /// Its account type.
    pub fn code(&self) -> u16 {
        or(self.code, 1)
    }

    /// Whether the accounts keep a history of balances.
    pub fn has_history(&self, usual: &LedgerWord) -> bool {
        self.history.unwrap_or(!self.no_history && self.ledger(usual).name().is_some())
    }

    /// Whether it has user data.
    pub fn has_user_data(&self) -> bool {
        self.user_data_128.is_some() || self.user_data_64.is_some() || self.user_data_32.is_some()
    }

    /// The raw accounts to create.
    ///
    /// # Errors
    /// If an account or the ledger is not a number.
    pub fn accounts(&self, usual: &LedgerWord) -> Result<Vec<NewAccount>, String> {
        let flag = |wanted, flag| if wanted { flag } else { Flags::NONE };
        let flags = flag(self.has_history(usual), Flags::HISTORY).with(flag(self.closed, Flags::CLOSED));
        let new = |account: &Word| {
            Ok(NewAccount {
                id: account.raw()?,
                ledger: number(self.ledger(usual))?,
                code: self.code(),
                flags: self.rule.flags().with(flags),
                user_data_128: or(self.user_data_128, 0),
                user_data_64: or(self.user_data_64, 0),
                user_data_32: or(self.user_data_32, 0),
            })
        };
        self.accounts.iter().map(new).collect()
    }
}

/// A key: a text, or in a file also `{ hex = "00ff" }`.
#[derive(Clone, Debug)]
pub struct WrittenKey(pub Key);

impl FromStr for WrittenKey {
    type Err = String;

    fn from_str(text: &str) -> Result<WrittenKey, String> {
        bytes::key(text).map(WrittenKey)
    }
}

impl<'de> Deserialize<'de> for WrittenKey {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<WrittenKey, D::Error> {
        deserializer.deserialize_any(BytesVisitor(|bytes| bytes::key_of(bytes).map(WrittenKey)))
    }
}

/// A value: a text, or in a file also `{ hex = "00ff" }`. A command says with an option that it is hexadecimal digits.
#[derive(Clone, Debug)]
pub enum WrittenValue {
    /// From a command line; not checked yet.
    Text(String),
    /// From a file.
    Bytes(Value),
}

impl WrittenValue {
    /// The value; with `hex`, a text is read as hexadecimal digits.
    ///
    /// # Errors
    /// If it is too long, or not in the format that `hex` requires.
    pub fn value(self, hex: bool) -> Result<Value, String> {
        match self {
            WrittenValue::Text(digits) if hex => bytes::value_of(bytes::from_hex(&digits)?),
            WrittenValue::Text(text) => bytes::value_of(text),
            WrittenValue::Bytes(value) => Ok(value),
        }
    }
}

impl From<&str> for WrittenValue {
    fn from(text: &str) -> WrittenValue {
        WrittenValue::Text(text.to_owned())
    }
}

impl<'de> Deserialize<'de> for WrittenValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<WrittenValue, D::Error> {
        deserializer.deserialize_any(BytesVisitor(|bytes| bytes::value_of(bytes).map(WrittenValue::Bytes)))
    }
}

/// Errors are created here, inside the visitor, where the format knows the position.
struct BytesVisitor<T>(fn(Vec<u8>) -> Result<T, String>);

impl<'de, T> Visitor<'de> for BytesVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a text, or bytes as { hex = \"00ff\" }")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<T, E> {
        (self.0)(text.as_bytes().to_vec()).map_err(E::custom)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<T, A::Error> {
        let mut bytes = None;
        while let Some(name) = map.next_key::<String>()? {
            if name != "hex" {
                return Err(A::Error::unknown_field(&name, &["hex"]));
            }
            let digits: String = map.next_value()?;
            bytes = Some(bytes::from_hex(&digits).map_err(A::Error::custom)?);
        }
        let bytes = bytes.ok_or_else(|| A::Error::missing_field("hex"))?;
        (self.0)(bytes).map_err(A::Error::custom)
    }
}
