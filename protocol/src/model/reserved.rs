//! The rules for [reserved keys](Key::is_reserved), which store the settings and closings of ledgers, and the metadata
//! of accounts.
//!
//! Only an [`Update`] changes them. It carries the permission, the author and the event, and is permanent. Its values
//! are writes of keys in the same transaction, so they are in no record, and can be erased.

use std::collections::BTreeSet;

use super::chart::Chart;
use super::closing::ClosingRequest;
use super::controls::Update;
use super::key::{Key, Value};
use super::operation::{Add, Operation, Put, Swap};
use super::period::PeriodFence;
use super::transaction::Transaction;
use crate::ids::{AccountId, TransferId};
use crate::wire::codec::{from_slice, wire_tags};

/// Maximum size of a payment's metadata, and of the account metadata that one transaction sets: the UTF-8 bytes of all
/// keys and values.
pub const METADATA_LIMIT: usize = 4096;
/// Maximum number of entries in either.
pub const METADATA_ENTRIES_LIMIT: usize = 128;
/// Maximum length of a key in an account's metadata, in UTF-8 bytes.
pub const METADATA_KEY_LIMIT: usize = 255;

/// Maximum length of a time zone's name in bytes.
const ZONE_NAME_LIMIT: usize = 64;

/// A setting that an [`Update`] of a ledger's definition can set.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum LedgerSetting {
    /// Its [`Chart`] of accounts.
    Chart,
    /// The name of its time zone. It is set once: another name is rejected with `ExistsDifferent`.
    TimeZone,
    /// The [`ClosingRequest`] that the cluster is to finish.
    Closing,
}
wire_tags!(LedgerSetting { 1 => Chart, 2 => TimeZone, 3 => Closing });

impl LedgerSetting {
    /// Its name in JSON, in exports and in its key.
    pub fn as_str(self) -> &'static str {
        match self {
            LedgerSetting::Chart => "chart",
            LedgerSetting::TimeZone => "time_zone",
            LedgerSetting::Closing => "closing",
        }
    }

    /// The key that stores it for a ledger.
    pub fn key(self, ledger: u32) -> Key {
        Key::of_ledger(ledger, self.as_str())
    }

    /// The ledger whose setting a key stores, if it stores this one.
    #[inline]
    pub fn ledger_of(self, key: &Key) -> Option<u32> {
        if !key.is_reserved() {
            return None;
        }
        key.ledger().filter(|ledger| *key == self.key(*ledger))
    }

    /// Whether it can have this value. Only the form of a zone's name counts, because replicas with different zone
    /// databases must agree.
    pub fn accepts(self, value: &Value) -> bool {
        match self {
            LedgerSetting::Chart => Chart::from_value(value).is_some(),
            LedgerSetting::Closing => from_slice::<ClosingRequest>(value.as_bytes()).is_ok(),
            LedgerSetting::TimeZone => {
                let name = value.as_bytes();
                let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || b"/_+-".contains(byte);
                (1..=ZONE_NAME_LIMIT).contains(&name.len()) && name.iter().all(is_allowed)
            }
        }
    }

    /// The operations that set it. The ledger must be defined, at the latest by the same transaction. A transaction
    /// updates only one ledger, and a chart comes first in it.
    pub fn operations(self, ledger: u32, value: Value) -> [Operation; 2] {
        let update = Update { setting: Some(self), ..Update::of(AccountId::of_ledger(ledger), ledger) };
        [Operation::Update(update), Operation::Put(Put::new(self.key(ledger), value))]
    }

    /// A transaction of only these operations.
    pub fn transaction(self, id: TransferId, ledger: u32, value: Value) -> Transaction {
        Transaction::new(id, Vec::new(), self.operations(ledger, value).into())
    }
}

/// A valid pair of an account's metadata, or its deletion.
pub struct MetadataPair {
    pub ledger: u32,
    pub account: AccountId,
    /// Its size, as counted towards [`METADATA_LIMIT`].
    bytes: usize,
}

impl MetadataPair {
    /// The pair that a key with this value stores; `None` if either is malformed.
    pub fn of(key: &Key, value: Option<&Value>) -> Option<MetadataPair> {
        let (owner, name) = str::from_utf8(key.as_bytes().strip_prefix(Key::RESERVED)?).ok()?.split_once('/')?;
        let (ledger, account) = owner.split_once(':')?;
        let ledger = ledger.parse().ok()?;
        let account = AccountId(account.parse().ok()?);
        // A number has other spellings, such as `007`, under which no reader would look.
        let is_canonical = Key::of_account(ledger, account, name)? == *key;
        let text = value.map(|value| str::from_utf8(value.as_bytes())).transpose().ok()?;
        let bytes = name.len() + text.map_or(0, str::len);
        let fits = (1..=METADATA_KEY_LIMIT).contains(&name.len()) && text != Some("") && bytes <= METADATA_LIMIT;
        (is_canonical && fits).then_some(MetadataPair { ledger, account, bytes })
    }
}

impl Operation {
    #[inline]
    pub fn writes_reserved_key(&self) -> bool {
        match self {
            Operation::Put(Put { key, .. })
            | Operation::Append(Put { key, .. })
            | Operation::Add(Add { key, .. })
            | Operation::Delete(key) => key.is_reserved(),
            Operation::Swap(Swap { left, right }) => left.is_reserved() || right.is_reserved(),
            _ => false,
        }
    }
}

impl Update {
    /// Whether a write of one of the ledger's own keys is a valid value of this update.
    fn has_value(&self, key: &Key, value: Option<&Value>) -> bool {
        let Some(value) = value else {
            return self.closed_before.is_some() && *key == ClosingRequest::key(self.ledger);
        };
        match self.setting {
            Some(setting) => *key == setting.key(self.ledger) && setting.accepts(value),
            None => PeriodFence::of_key(key).is_some_and(|fence| Some(fence.before) == self.closed_before),
        }
    }
}

impl Transaction {
    /// Whether it writes a reserved key other than as a valid value of one of its updates, or updates a setting without
    /// a value. No user may send such a transaction.
    #[inline]
    pub fn has_untyped_write(&self) -> bool {
        let is_relevant = |operation: &Operation| match operation {
            Operation::Update(update) => update.setting.is_some(),
            other => other.writes_reserved_key(),
        };
        self.operations.iter().any(is_relevant) && !self.values_match_updates()
    }

    /// Whether it sets a chart, which takes long to check. That must be its first operation, so that counting the
    /// [steps](Transaction::steps) of other transactions needs no search.
    #[inline]
    pub(super) fn sets_chart(&self) -> bool {
        matches!(self.operations.first(), Some(Operation::Update(Update { setting: Some(LedgerSetting::Chart), .. })))
    }

    fn values_match_updates(&self) -> bool {
        let mut of_ledgers = self.updates().filter(|update| update.account.is_definition());
        let of_ledger = of_ledgers.next();
        let has_chart = of_ledger.is_some_and(|update| update.setting == Some(LedgerSetting::Chart));
        if of_ledgers.next().is_some() || has_chart != self.sets_chart() {
            return false;
        }
        let with_metadata: BTreeSet<_> =
            self.updates().filter(|update| update.metadata).map(|update| (update.ledger, update.account)).collect();

        let mut written = BTreeSet::new();
        let mut pairs = 0;
        let mut bytes = 0;
        for operation in self.operations.iter().filter(|operation| operation.writes_reserved_key()) {
            let (key, value) = match operation {
                Operation::Put(put) => (&put.key, Some(&put.value)),
                Operation::Delete(key) => (key, None),
                _ => return false,
            };
            let has_update = if let Some(pair) = MetadataPair::of(key, value) {
                pairs += 1;
                bytes += pair.bytes;
                with_metadata.contains(&(pair.ledger, pair.account))
            } else {
                of_ledger.is_some_and(|update| key.ledger() == Some(update.ledger) && update.has_value(key, value))
            };
            if !has_update || !written.insert(key) || pairs > METADATA_ENTRIES_LIMIT || bytes > METADATA_LIMIT {
                return false;
            }
        }
        match of_ledger {
            Some(Update { ledger, setting: Some(setting), .. }) => written.contains(&setting.key(*ledger)),
            _ => true,
        }
    }
}
