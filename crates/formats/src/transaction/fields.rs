//! The conditions and operations of a transaction, as users write them.
//!
//! All forms share these fields: `serde` reads them from the tables of a file, and `clap` from the words of a command or
//! of a line in a shell, in this order.

use std::fmt;
use std::str::FromStr;

use clap::{Args, Subcommand, ValueEnum};
use drachma_protocol::ids::{AccountId, TransferId};
use drachma_protocol::model::{
    Add, Balance, BalanceIs, Condition, Flags, Key, KeyIs, NewAccount, Operation, Pend, PostPending, Put, SCAN_LIMIT,
    Scan, Swap, Transfer, Value, VoidPending,
};
use drachma_protocol::time::Span;
use serde::Deserialize;
use serde::de::{Deserializer, Error, MapAccess, Visitor};

use crate::bytes;
use crate::literals::{Amount, Written};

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
}

impl TryFrom<WrittenCondition> for Condition {
    type Error = String;

    fn try_from(written: WrittenCondition) -> Result<Condition, String> {
        Ok(match written {
            WrittenCondition::Is(is) => Condition::Is(is.condition()?),
            WrittenCondition::IsNot(is) => Condition::IsNot(is.condition()?),
            WrittenCondition::Absent(OneKey { key }) => Condition::Is(KeyIs { key: key.0, value: None }),
            WrittenCondition::Exists(OneKey { key }) => Condition::IsNot(KeyIs { key: key.0, value: None }),
            WrittenCondition::AtLeast(is) => Condition::AtLeast(is.into()),
            WrittenCondition::AtMost(is) => Condition::AtMost(is.into()),
        })
    }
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
}

impl WrittenOperation {
    /// The operation; several if it creates several accounts.
    ///
    /// # Errors
    /// If a value is invalid.
    pub(super) fn operations(self) -> Result<Vec<Operation>, String> {
        Ok(vec![match self {
            WrittenOperation::Transfer(fields) | WrittenOperation::Pend(fields) => fields.operation(NO_ID),
            WrittenOperation::Put(put) => Operation::Put(put.put()?),
            WrittenOperation::Delete(OneKey { key }) => Operation::Delete(key.0),
            WrittenOperation::Append(put) => Operation::Append(put.put()?),
            WrittenOperation::Add(add) => Operation::Add(add.add()),
            WrittenOperation::Swap(swap) => Operation::Swap(swap.swap()),
            WrittenOperation::Get(OneKey { key }) => Operation::Get(key.0),
            WrittenOperation::Scan { from, to, limit } => {
                Operation::Scan(Scan { from: from.0, to: to.map(|to| to.0), limit: or(limit, SCAN_LIMIT) })
            }
            WrittenOperation::Read(account) => Operation::Read(account.0),
            WrittenOperation::Post(fields) => Operation::Post(fields.post(NO_ID)),
            WrittenOperation::Void(fields) => Operation::Void(fields.void(NO_ID)),
            WrittenOperation::Close(account) => Operation::Close(account.0),
            WrittenOperation::Open(account) => Operation::Open(account.0),
            WrittenOperation::Create(fields) => return Ok(fields.operations()),
        }])
    }
}

/// Stands for no id within a transaction.
pub const NO_ID: TransferId = TransferId(0);

/// The default if nothing is written.
fn or<T>(written: Option<Written<T>>, default: T) -> T {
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

    fn condition(self) -> Result<KeyIs, String> {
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

/// An account and a balance to compare with.
#[derive(Args, Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AccountBalance {
    /// The account
    account: Written<AccountId>,
    /// The balance: credits less debits
    #[arg(allow_negative_numbers = true)]
    balance: Written<Balance>,
}

impl From<AccountBalance> for BalanceIs {
    fn from(AccountBalance { account, balance }: AccountBalance) -> BalanceIs {
        BalanceIs { account: account.0, balance: balance.0 }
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
#[derive(Args, Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TransferFields {
    /// Account to debit
    debit: Written<AccountId>,
    /// Account to credit
    credit: Written<AccountId>,
    /// Amount in the ledger's smallest unit, such as cents
    amount: Written<Amount>,
    /// Transfer id: 1 to 32 hexadecimal digits or a UUID. A retry with the same id takes effect only once [default: a
    /// new id]
    #[arg(long)]
    id: Option<Written<TransferId>>,
    /// The ledger (currency) of both accounts [default: 1]
    #[arg(long)]
    ledger: Option<Written<u32>>,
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
    /// Only reserve the amount, until `transfer post` or `transfer void`
    #[arg(long)]
    #[serde(skip)]
    pending: bool,
    /// Release the reserved amount after this time, such as `30s` [default: never]
    #[arg(long, value_name = "DURATION", requires = "pending")]
    #[serde(rename = "timeout")]
    expires: Option<Written<Span>>,
}

impl TransferFields {
    /// The operation, under this id if it has none of its own.
    pub fn operation(&self, id: TransferId) -> Operation {
        let transfer = Transfer {
            id: or(self.id, id),
            debit: self.debit.0,
            credit: self.credit.0,
            amount: self.amount.0.0,
            ledger: or(self.ledger, 1),
            code: or(self.code, 1),
            user_data_128: or(self.user_data_128, 0),
            user_data_64: or(self.user_data_64, 0),
            user_data_32: or(self.user_data_32, 0),
            ..Transfer::default()
        };
        match self.pending {
            true => Operation::Pend(Pend { transfer, timeout: self.expires.map(|timeout| timeout.0) }),
            false => Operation::Transfer(transfer),
        }
    }
}

/// The error for a pending transfer without an id.
pub const NEEDS_ID: &str = "a pending transfer in a transaction needs an id, to post or void it later";

/// Checked here, where the format knows the position.
fn transfer<'de, D: Deserializer<'de>>(table: D) -> Result<TransferFields, D::Error> {
    let fields = TransferFields::deserialize(table)?;
    match fields.expires {
        Some(_) => Err(D::Error::custom("only a pending transfer (`pend`) can have a timeout")),
        None => Ok(fields),
    }
}

fn pending_transfer<'de, D: Deserializer<'de>>(table: D) -> Result<TransferFields, D::Error> {
    match TransferFields::deserialize(table)? {
        TransferFields { id: None, .. } => Err(D::Error::custom(NEEDS_ID)),
        fields => Ok(TransferFields { pending: true, ..fields }),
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
    /// Ids for the new accounts
    #[arg(required = true, value_name = "ID")]
    #[serde(rename = "id", deserialize_with = "one")]
    ids: Vec<Written<AccountId>>,
    /// The ledger (currency) [default: 1]
    #[arg(long)]
    ledger: Option<Written<u32>>,
    /// Your own account type [default: 1]
    #[arg(long)]
    code: Option<Written<u16>>,
    /// Balance limit
    #[arg(long, value_enum, default_value_t)]
    #[serde(default)]
    rule: Rule,
    /// Keep a history of balances; cannot be enabled later
    #[arg(long)]
    #[serde(default)]
    history: bool,
    /// Create them closed
    #[arg(long)]
    #[serde(default)]
    closed: bool,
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

fn one<'de, D: Deserializer<'de>>(id: D) -> Result<Vec<Written<AccountId>>, D::Error> {
    Written::deserialize(id).map(|id| vec![id])
}

/// The limit of an account's balance.
#[derive(Clone, Copy, Debug, Default, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum Rule {
    /// The balance never falls below zero
    #[default]
    DebitsMustNotExceedCredits,
    /// The balance never rises above zero
    CreditsMustNotExceedDebits,
    /// No limit
    None,
}

impl CreateFields {
    /// The accounts to create.
    pub fn accounts(&self) -> Vec<NewAccount> {
        let rule = match self.rule {
            Rule::DebitsMustNotExceedCredits => Flags::DEBITS_MUST_NOT_EXCEED_CREDITS,
            Rule::CreditsMustNotExceedDebits => Flags::CREDITS_MUST_NOT_EXCEED_DEBITS,
            Rule::None => Flags::NONE,
        };
        let flag = |wanted, flag| if wanted { flag } else { Flags::NONE };
        let flags = rule.with(flag(self.history, Flags::HISTORY)).with(flag(self.closed, Flags::CLOSED));
        let new = |id: &Written<AccountId>| NewAccount {
            id: id.0,
            ledger: or(self.ledger, 1),
            code: or(self.code, 1),
            flags,
            user_data_128: or(self.user_data_128, 0),
            user_data_64: or(self.user_data_64, 0),
            user_data_32: or(self.user_data_32, 0),
        };
        self.ids.iter().map(new).collect()
    }

    /// One operation for each account.
    pub fn operations(&self) -> Vec<Operation> {
        self.accounts().into_iter().map(Operation::Create).collect()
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
