//! The bodies of requests.

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroU32;

use drachma_client::Scan;
use drachma_client::books::{
    self, Action, Amounts, Bound, Check, Create, LEGS_LIMIT, Leg, METADATA_ENTRIES_LIMIT, Payment, Read,
};
use serde::de::value::SeqAccessDeserializer;
use serde::de::{Error, IntoDeserializer, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use super::keys::{KeyCheck, KeyRead, Write, parse_key};
use super::text::{
    AccountName, Amount, DateOrTime, LedgerName, Quantity, Reference, Revision, TimeZone, TransactionId,
};
use crate::problem::{Problem, kinds};
use crate::strict::at_most;

/// Maximum number of transactions in a batch, and of reads in a snapshot.
const ITEMS_LIMIT: usize = 1000;

/// Defines a request with the members of a payment, besides its own. (`serde` cannot flatten and refuse unknown
/// members.)
macro_rules! payment_request {
    ($(#[$doc:meta])* $name:ident { $($own:tt)* }) => {
        $(#[$doc])*
        #[derive(Deserialize)]
        #[cfg_attr(test, derive(utoipa::ToSchema))]
        #[serde(deny_unknown_fields)]
        pub struct $name {
            $($own)*
            /// The transfers. Balance rules apply to their net effect on each account. A transfer of zero posts
            /// nothing.
            #[serde(default, deserialize_with = "at_most::<_, _, LEGS_LIMIT>")]
            #[cfg_attr(test, schema(max_items = 100))]
            transfers: Vec<NewTransfer>,
            /// Accounts to create first, unless they exist with the same content. Needs the permission `open`.
            #[serde(default, deserialize_with = "at_most::<_, _, LEGS_LIMIT>")]
            #[cfg_attr(test, schema(max_items = 100))]
            create: Vec<NewAccount>,
            /// Changes to accounts, which `create` may make. `transfers` are subject to the earlier controls. Needs the
            /// permission `control`.
            #[serde(default, deserialize_with = "at_most::<_, _, LEGS_LIMIT>")]
            #[cfg_attr(test, schema(max_items = 100))]
            update: Vec<AccountUpdate>,
            /// Reserves `transfers` instead of posting them.
            hold: Option<NewHold>,
            /// Conditions that must all hold before the transaction.
            #[serde(default, deserialize_with = "at_most::<_, _, LEGS_LIMIT>")]
            #[cfg_attr(test, schema(max_items = 100))]
            conditions: Vec<Condition>,
            /// Changes to keys, which commit with the transfers.
            #[serde(default, deserialize_with = "at_most::<_, _, LEGS_LIMIT>")]
            #[cfg_attr(test, schema(max_items = 100))]
            writes: Vec<Write>,
            /// A capture, release or reversal without one gets that of the earlier transaction.
            reference: Option<Reference>,
            /// Your own data: at most 128 entries and 4 KiB. It can never be changed or erased, so keep personal data
            /// out. A capture, release or reversal also gets the other pairs of the earlier transaction.
            #[serde(default, deserialize_with = "metadata")]
            metadata: BTreeMap<String, String>,
            /// The date for which the transfers count, if that is not today. Needs the permission `backdate`. It is
            /// at most a year ahead, and a reversal is not dated before its payment.
            effective_at: Option<DateOrTime>,
        }

        impl $name {
            /// The request for the client library.
            ///
            /// # Errors
            /// If members contradict each other, or one is missing.
            pub fn payment(self, action: Action) -> Result<Payment, Problem> {
                Ok(Payment {
                    action,
                    force: false,
                    transfers: convert_items("transfers", self.transfers, NewTransfer::leg)?,
                    create: self.create.into_iter().map(Create::from).collect(),
                    update: self.update.into_iter().map(Into::into).collect(),
                    hold: self.hold.map(NewHold::hold).transpose()?,
                    conditions: convert_items("conditions", self.conditions, Condition::check)?,
                    writes: convert_items("writes", self.writes, Write::write)?,
                    reference: self.reference.map(|reference| reference.0),
                    metadata: self.metadata,
                    effective_at: self.effective_at.map(|at| at.0),
                })
            }
        }
    };
}

payment_request! {
    /// A transaction. All of it takes effect, or none.
    TransactionRequest {}
}

payment_request! {
    /// A capture or a reversal, with either `amounts` or `full`. The other members commit together with it.
    AmountsRequest {
        /// One amount for each held transfer to capture, or for each posted transfer to reverse. Each source of a
        /// transfer counts as one, as in the response.
        #[serde(default, deserialize_with = "amounts")]
        #[cfg_attr(test, schema(max_items = 1000))]
        amounts: Option<Vec<Amount>>,
        /// `true` takes everything that is held, or not yet reversed.
        full: Option<bool>,
        /// `true` posts these amounts even if their payers lack the money or are frozen. Needs the permission `force`.
        /// A forced reversal is a chargeback, and counts against the same cap as refunds.
        force: Option<bool>,
    }
}

impl AmountsRequest {
    /// The capture or reversal for the client library.
    ///
    /// # Errors
    /// If members contradict each other, or one is missing.
    pub fn follow_up(mut self, action: impl FnOnce(Amounts) -> Action) -> Result<Payment, Problem> {
        let amounts = self.take_amounts()?;
        let force = self.force == Some(true);
        Ok(Payment { force, ..self.payment(action(amounts))? })
    }

    /// Takes out the amounts. The request must have exactly one of `amounts` and `full`.
    fn take_amounts(&mut self) -> Result<Amounts, Problem> {
        const ADVICE: &str = "a capture or a reversal has either `amounts`, or `\"full\": true` for everything";
        // Generated clients send an empty list for one that was never set.
        match (self.amounts.take().filter(|amounts| !amounts.is_empty() || self.full != Some(true)), self.full) {
            (Some(amounts), None | Some(false)) => {
                Ok(Amounts::Each(amounts.into_iter().map(|amount| amount.0).collect()))
            }
            (None, Some(true)) => Ok(Amounts::Full),
            (None, None) => Err(kinds::INVALID_REQUEST.because(ADVICE).at("/amounts")),
            _ => Err(kinds::INVALID_REQUEST.because(ADVICE).at("/full")),
        }
    }
}

payment_request! {
    /// A transaction of a batch.
    BatchItem {
        /// The name of the transaction.
        pub id: TransactionId,
    }
}

payment_request! {
    /// A transaction in a file for `drachma txn run`.
    FileItem {
        /// Its name. Without one, it is named after its run.
        pub id: Option<TransactionId>,
    }
}

fn amounts<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<Amount>>, D::Error> {
    at_most::<_, _, ITEMS_LIMIT>(deserializer).map(Some)
}

/// A plain map would keep the last of two equal members.
fn metadata<'de, D: Deserializer<'de>>(deserializer: D) -> Result<BTreeMap<String, String>, D::Error> {
    struct Entries;

    impl<'de> Visitor<'de> for Entries {
        type Value = BTreeMap<String, String>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an object of strings")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Self::Value, A::Error> {
            let mut entries = BTreeMap::new();
            while let Some((name, value)) = members.next_entry::<String, String>()? {
                if entries.contains_key(&name) {
                    return Err(Error::custom(format_args!("duplicate field `{name}`")));
                }
                if entries.len() == METADATA_ENTRIES_LIMIT {
                    return Err(Error::custom(format_args!("expected at most {METADATA_ENTRIES_LIMIT} entries")));
                }
                entries.insert(name, value);
            }
            Ok(entries)
        }
    }

    deserializer.deserialize_map(Entries)
}

/// Converts the items of the array `name`.
pub(super) fn convert_items<T, U>(
    name: &str,
    items: Vec<T>,
    convert: fn(T) -> Result<U, String>,
) -> Result<Vec<U>, Problem> {
    let invalid = |index, cause: String| kinds::INVALID_REQUEST.because(cause).at(&format!("/{name}/{index}"));
    items.into_iter().enumerate().map(|(index, item)| convert(item).map_err(|cause| invalid(index, cause))).collect()
}

/// Independent transactions, which run concurrently and in any order.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct BatchRequest {
    /// The transactions, each with its name.
    #[serde(deserialize_with = "at_most::<_, _, ITEMS_LIMIT>")]
    #[cfg_attr(test, schema(max_items = 1000))]
    pub transactions: Vec<BatchItem>,
}

/// The accounts that a transfer debits.
struct Sources {
    first: books::AccountRef,
    fallbacks: Vec<books::AccountRef>,
}

impl<'de> Deserialize<'de> for Sources {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Sources, D::Error> {
        struct OneOrSeveral;

        impl<'de> Visitor<'de> for OneOrSeveral {
            type Value = Sources;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("the name of an account, as a string, or an array of such names")
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<Sources, E> {
                let AccountName(first) = AccountName::deserialize(text.into_deserializer())?;
                Ok(Sources { first, fallbacks: Vec::new() })
            }

            fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<Sources, A::Error> {
                let names = at_most::<_, AccountName, LEGS_LIMIT>(SeqAccessDeserializer::new(items))?;
                let mut accounts = names.into_iter().map(|name| name.0);
                let first = accounts.next().ok_or_else(|| Error::custom("expected at least one account"))?;
                Ok(Sources { first, fallbacks: accounts.collect() })
            }
        }

        deserializer.deserialize_any(OneOrSeveral)
    }
}

/// A transfer within a ledger, with one of `amount`, `up_to` and `sweep`.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct NewTransfer {
    ledger: LedgerName,
    /// The account to debit, or a list of sources. Each in turn gives its available amount, less the transaction's other
    /// transfers from it, and needs the rule `no_overdraft`. But the last source of an `amount` pays the rest like any
    /// other payer. The response has one transfer for each source, even if that gave nothing.
    #[cfg_attr(test, schema(value_type = AccountName))]
    from: Sources,
    /// The account to credit.
    to: AccountName,
    amount: Option<Quantity>,
    /// Pays what `from` has available, but at most this. Less is no error, and neither is zero.
    up_to: Option<Quantity>,
    /// `true` pays everything that `from` has available.
    sweep: Option<bool>,
    /// Your own transfer type; 1 by default.
    #[cfg_attr(test, schema(maximum = 65535))]
    code: Option<u16>,
    /// `true` posts it even if `from` lacks the money or is frozen. Needs the permission `force`. A request forces all its
    /// transfers from an account, or none, and no hold.
    force: Option<bool>,
}

impl NewTransfer {
    fn leg(self) -> Result<Leg, String> {
        let NewTransfer { ledger, from, to, amount, up_to, sweep, code, force } = self;
        let amount = match (amount, up_to, sweep) {
            (Some(Quantity(amount)), None, None | Some(false)) => books::Quantity::Exactly(amount),
            (None, Some(Quantity(limit)), None | Some(false)) => books::Quantity::UpTo(limit),
            (None, None, Some(true)) => books::Quantity::Sweep,
            _ => return Err("a transfer has one of `amount`, `up_to` and `\"sweep\": true`".to_owned()),
        };
        Ok(Leg {
            ledger: ledger.0.into(),
            from: from.first,
            fallbacks: from.fallbacks,
            to: to.0,
            amount,
            code: code.unwrap_or(1),
            force: force == Some(true),
        })
    }
}

/// The limit on an account's balance.
///
/// - `no_overdraft`, the default: no debit takes it below zero, or below its `overdraft_limit`, unless the debit is
///   forced.
/// - `no_credit_balance`: never above zero.
/// - `always_zero`: both, so money can only pass through within one transaction.
/// - `none`: any balance, as for the account through which money enters the ledger.
#[derive(Clone, Copy, Deserialize, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub(crate) enum Rule {
    NoOverdraft,
    NoCreditBalance,
    AlwaysZero,
    None,
}

impl From<Rule> for books::Rule {
    fn from(rule: Rule) -> books::Rule {
        match rule {
            Rule::NoOverdraft => books::Rule::NoOverdraft,
            Rule::NoCreditBalance => books::Rule::NeverPositive,
            Rule::AlwaysZero => books::Rule::AlwaysZero,
            Rule::None => books::Rule::None,
        }
    }
}

impl From<books::Rule> for Rule {
    fn from(rule: books::Rule) -> Rule {
        match rule {
            books::Rule::NoOverdraft => Rule::NoOverdraft,
            books::Rule::NeverPositive => Rule::NoCreditBalance,
            books::Rule::AlwaysZero => Rule::AlwaysZero,
            books::Rule::None => Rule::None,
        }
    }
}

/// Which transfers an account rejects with `frozen`. Releases and expiry always pass.
///
/// - `no`: none.
/// - `debits`: new debits and holds. Captures pass.
/// - `all`: also credits and captures.
#[derive(Clone, Copy, Deserialize, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub(crate) enum Freeze {
    No,
    Debits,
    All,
}

impl From<books::Freeze> for Freeze {
    fn from(frozen: books::Freeze) -> Freeze {
        match frozen {
            books::Freeze::No => Freeze::No,
            books::Freeze::Debits => Freeze::Debits,
            books::Freeze::All => Freeze::All,
        }
    }
}

/// A change to an account, with at least one of `frozen`, `overdraft_limit` and `metadata`. What is left out stays as
/// it is.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct AccountUpdate {
    ledger: LedgerName,
    name: AccountName,
    frozen: Option<Freeze>,
    /// How far `available` may fall below zero. It may be less than the present debt. Needs the rule `no_overdraft`.
    overdraft_limit: Option<Amount>,
    /// Pairs to set; an empty value deletes one. They can be erased. All updates together have at most 128 entries and
    /// 4 KiB.
    #[serde(default, deserialize_with = "metadata")]
    metadata: BTreeMap<String, String>,
}

impl From<AccountUpdate> for books::AccountUpdate {
    fn from(AccountUpdate { ledger, name, frozen, overdraft_limit, metadata }: AccountUpdate) -> books::AccountUpdate {
        let frozen = frozen.map(|frozen| match frozen {
            Freeze::No => books::Freeze::No,
            Freeze::Debits => books::Freeze::Debits,
            Freeze::All => books::Freeze::All,
        });
        let overdraft_limit = overdraft_limit.map(|limit| limit.0);
        books::AccountUpdate { ledger: ledger.0.into(), account: name.0, frozen, overdraft_limit, metadata }
    }
}

/// An account that a transaction creates.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct NewAccount {
    ledger: LedgerName,
    name: AccountName,
    rule: Option<Rule>,
    /// Your own account type; 1 by default.
    #[cfg_attr(test, schema(maximum = 65535))]
    code: Option<u16>,
    /// Whether it stores its past balances, which makes statements of old periods fast; true by default.
    history: Option<bool>,
}

impl From<NewAccount> for Create {
    fn from(NewAccount { ledger, name, rule, code, history }: NewAccount) -> Create {
        AccountRequest { rule, code, history }.create(ledger, name)
    }
}

/// The properties of a new account. They never change.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct AccountRequest {
    rule: Option<Rule>,
    /// Your own account type; 1 by default.
    #[cfg_attr(test, schema(maximum = 65535))]
    code: Option<u16>,
    /// Whether it stores its past balances, which makes statements of old periods fast; true by default.
    history: Option<bool>,
}

impl AccountRequest {
    pub(crate) fn create(self, ledger: LedgerName, name: AccountName) -> Create {
        let usual = Create::new(ledger.0.into(), name.0);
        Create {
            rule: self.rule.map_or(usual.rule, Into::into),
            code: self.code.unwrap_or(usual.code),
            history: self.history.unwrap_or(usual.history),
            ..usual
        }
    }
}

/// Closes or reopens an account.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct AccountChange {
    /// Whether it refuses transfers. Closing needs a balance of zero and no holds.
    pub(crate) closed: bool,
}

/// The definition of a ledger. It never changes.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct LedgerRequest {
    /// Leave it out, and the ledger gets an unused number. If you give one, its raw accounts become the ledger's.
    #[cfg_attr(test, schema(format = Int64, maximum = 4294967295u32))]
    pub(crate) number: Option<u32>,
    /// The number of digits after the point.
    #[cfg_attr(test, schema(maximum = 38, example = 2))]
    pub(crate) scale: u8,
    /// The IANA time zone of its plain dates; UTC by default. A ledger from version 0.3.0 has none, and may get it once.
    #[cfg_attr(test, schema(value_type = Option<String>, example = "America/Chicago"))]
    pub(crate) time_zone: Option<TimeZone>,
}

/// The terms of a hold: either `seconds`, or `"expires": false`.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct NewHold {
    /// The hold is released after this many seconds.
    #[cfg_attr(test, schema(value_type = Option<u64>, minimum = 1, maximum = 4294967295u32, example = 604800))]
    seconds: Option<NonZeroU32>,
    /// `false` keeps the hold until it is captured or released.
    expires: Option<bool>,
}

impl NewHold {
    const ADVICE: &str = "a hold has either `seconds`, at least 1, or `\"expires\": false`";

    fn hold(self) -> Result<books::Hold, Problem> {
        match (self.seconds, self.expires) {
            (Some(seconds), None | Some(true)) => Ok(books::Hold::Seconds(seconds.get())),
            (None, Some(false)) => Ok(books::Hold::Forever),
            _ => Err(kinds::INVALID_REQUEST.because(NewHold::ADVICE).at("/hold")),
        }
    }
}

/// The amount of an account that a condition examines, as in its `Account`; `balance` by default.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
enum Measure {
    Balance,
    Available,
    Held,
}

/// A condition, in one of three forms:
///
/// - on an account: `ledger`, `account`, optionally `of`, and either `at_least` or `at_most`;
/// - on a key: `key`, optionally `hex`, and one of `equals`, `not_equals`, `exists` and `revision`;
/// - on another transaction: `committed`.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct Condition {
    ledger: Option<LedgerName>,
    account: Option<AccountName>,
    of: Option<Measure>,
    /// The amount is at least this.
    at_least: Option<Amount>,
    /// The amount is at most this.
    at_most: Option<Amount>,
    /// 1 to 1,024 bytes.
    key: Option<String>,
    /// The key has this value.
    equals: Option<String>,
    /// The key has another value, or none.
    not_equals: Option<String>,
    /// The key has a value, or has none.
    exists: Option<bool>,
    /// The key exists, and has this revision. Renewing a lock changes its revision, so require a lock with `equals`.
    revision: Option<Revision>,
    /// Whether key and value are written in hexadecimal digits.
    hex: Option<bool>,
    /// The transaction with this name has committed.
    committed: Option<TransactionId>,
}

impl Condition {
    fn check(self) -> Result<Check, String> {
        let Condition {
            ledger,
            account,
            of,
            at_least,
            at_most,
            key,
            equals,
            not_equals,
            exists,
            revision,
            hex,
            committed,
        } = self;
        let on_account =
            ledger.is_some() || account.is_some() || of.is_some() || at_least.is_some() || at_most.is_some();
        let on_key = key.is_some()
            || equals.is_some()
            || not_equals.is_some()
            || exists.is_some()
            || revision.is_some()
            || hex.is_some();
        match (on_account, on_key, committed) {
            (true, false, None) => {
                let expected = "a condition on an account has `ledger`, `account`, and either `at_least` or `at_most`";
                let (ledger, account) = ledger.zip(account).ok_or(expected)?;
                let measure = match of {
                    None | Some(Measure::Balance) => books::Measure::Balance,
                    Some(Measure::Available) => books::Measure::Available,
                    Some(Measure::Held) => books::Measure::Held,
                };
                let bound = |Amount(amount)| Bound { ledger: ledger.0.into(), account: account.0, measure, amount };
                match (at_least, at_most) {
                    (Some(amount), None) => Ok(Check::AtLeast(bound(amount))),
                    (None, Some(amount)) => Ok(Check::AtMost(bound(amount))),
                    _ => Err(expected.to_owned()),
                }
            }
            (false, true, None) => {
                let key = key.ok_or(KeyCheck::EXPECTED)?;
                KeyCheck { key, equals, not_equals, exists, revision, hex }.check()
            }
            (false, false, Some(name)) => Ok(Check::Committed(name.0)),
            _ => Err("a condition examines one thing: an `account`, a `key`, or what has `committed`".to_owned()),
        }
    }
}

/// What to read in one snapshot: at most 1,000 things together.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct ReadsRequest {
    /// Accounts, all of which must exist.
    #[serde(default, deserialize_with = "at_most::<_, _, ITEMS_LIMIT>")]
    #[cfg_attr(test, schema(max_items = 1000))]
    accounts: Vec<AccountRead>,
    /// Single keys.
    #[serde(default, deserialize_with = "at_most::<_, _, ITEMS_LIMIT>")]
    #[cfg_attr(test, schema(max_items = 1000))]
    keys: Vec<KeyRead>,
    /// Ranges of keys.
    #[serde(default, deserialize_with = "at_most::<_, _, ITEMS_LIMIT>")]
    #[cfg_attr(test, schema(max_items = 1000))]
    scans: Vec<ScanRead>,
}

impl ReadsRequest {
    /// The accounts, then the keys, then the scans; and for each whether it asks for hexadecimal digits.
    pub(crate) fn reads(self) -> Result<(Vec<Read>, Vec<bool>), Problem> {
        let accounts = self.accounts.into_iter().map(|read| (Read::Account(read.ledger.0.into(), read.name.0), false));
        let keys = convert_items("keys", self.keys, |read| {
            Ok((Read::Key(parse_key(read.key, read.hex)?), read.hex == Some(true)))
        })?;
        Ok(accounts.chain(keys).chain(convert_items("scans", self.scans, ScanRead::read)?).unzip())
    }
}

/// An account to read.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct AccountRead {
    ledger: LedgerName,
    name: AccountName,
}

/// A range of keys that have the same part before the first `/`.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct ScanRead {
    /// The first key.
    #[cfg_attr(test, schema(example = "orders/"))]
    from: String,
    /// The end, exclusive; by default that of the part.
    to: Option<String>,
    /// Maximum number of keys; 100 by default.
    #[cfg_attr(test, schema(minimum = 1, maximum = 1000))]
    limit: Option<u32>,
    /// Whether the keys, and the response, are in hexadecimal digits.
    hex: Option<bool>,
}

impl ScanRead {
    fn read(self) -> Result<(Read, bool), String> {
        let ScanRead { from, to, limit, hex } = self;
        let from = parse_key(from, hex)?;
        let to = to.map(|to| parse_key(to, hex)).transpose()?;
        if to.as_ref().is_some_and(|to| to.part() != from.part()) {
            return Err("`from` and `to` must have the same part before the first `/`".to_owned());
        }
        match limit.unwrap_or(100) {
            limit @ 1..=books::PAGE_LIMIT => Ok((Read::Scan(Scan { from, to, limit }), hex == Some(true))),
            _ => Err(format!("`limit` must be from 1 to {}", books::PAGE_LIMIT)),
        }
    }
}

/// Signs in to `drachma console`.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct SessionRequest {
    /// The one-time code in the address that the command has printed.
    pub(crate) code: String,
}
