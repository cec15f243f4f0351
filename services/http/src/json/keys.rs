//! The requests and responses of keys.

use drachma_client::books::{self, LEGS_LIMIT};
use drachma_client::{
    Add, Change, ChangeContent, Condition, Key, KeyCondition, Operation, Put, Reply, StreamOrigin, Swap, Value,
};
use drachma_formats::bytes::{from_hex, key_of, to_hex, value_of};
use drachma_protocol::model::{KeyEntry, RevisionCondition};
use serde::{Deserialize, Serialize};

use super::requests::convert_items;
use super::text::{DateTime, Revision, Ttl};
use crate::problem::{Problem, kinds};
use crate::strict::at_most;

/// The bytes of a text, or those that its hexadecimal digits stand for.
pub(crate) fn parse_bytes(text: String, hex: Option<bool>) -> Result<Vec<u8>, String> {
    if hex == Some(true) { from_hex(&text) } else { Ok(text.into_bytes()) }
}

pub(super) fn parse_key(text: String, hex: Option<bool>) -> Result<Key, String> {
    key_of(parse_bytes(text, hex)?)
}

fn parse_value(text: String, hex: Option<bool>) -> Result<Value, String> {
    value_of(parse_bytes(text, hex)?)
}

/// The cause with which a reserved key is refused.
pub(crate) const RESERVED: &str = "keys that begin with the byte ff and `drachma:` are reserved for ledgers";

/// A transaction on keys in any groups. All of it takes effect, or none.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct KeyTransaction {
    /// Conditions that must all hold before the transaction.
    #[serde(default, deserialize_with = "at_most::<_, _, LEGS_LIMIT>")]
    #[cfg_attr(test, schema(max_items = 100))]
    conditions: Vec<KeyCheck>,
    /// Changes, which take effect in this order.
    #[serde(default, deserialize_with = "at_most::<_, _, LEGS_LIMIT>")]
    #[cfg_attr(test, schema(max_items = 100))]
    writes: Vec<KeyWrite>,
    /// Keys to read as they are before the transaction.
    #[serde(default, deserialize_with = "at_most::<_, _, LEGS_LIMIT>")]
    #[cfg_attr(test, schema(max_items = 100))]
    reads: Vec<KeyRead>,
}

/// A [`KeyTransaction`] in the cluster's terms.
pub(crate) struct ParsedTransaction {
    pub(crate) conditions: Vec<Condition>,
    /// The writes, and then the reads.
    pub(crate) operations: Vec<Operation>,
    /// For each read, whether it asks for hexadecimal digits.
    pub(crate) wants_hex: Vec<bool>,
}

impl KeyTransaction {
    pub(crate) fn parse(self) -> Result<ParsedTransaction, Problem> {
        let conditions = convert_items("conditions", self.conditions, KeyCheck::condition)?;
        let mut operations = convert_items("writes", self.writes, KeyWrite::operation)?;
        let wants_hex = self.reads.iter().map(|read| read.hex == Some(true)).collect();
        let reads = convert_items("reads", self.reads, |read| parse_key(read.key, read.hex).map(Operation::Get))?;
        operations.extend(reads);
        if conditions.is_empty() && operations.is_empty() {
            return Err(kinds::INVALID_REQUEST.because("a transaction needs `conditions`, `writes` or `reads`").at(""));
        }
        Ok(ParsedTransaction { conditions, operations, wants_hex })
    }
}

/// A condition on a key: one of `equals`, `not_equals`, `exists` and `revision`.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = KeyCondition))]
#[serde(deny_unknown_fields)]
pub(super) struct KeyCheck {
    /// 1 to 1,024 bytes.
    #[cfg_attr(test, schema(example = "config/mode"))]
    pub(super) key: String,
    /// The key has this value.
    pub(super) equals: Option<String>,
    /// The key has another value, or none.
    pub(super) not_equals: Option<String>,
    /// The key has a value, or has none.
    pub(super) exists: Option<bool>,
    /// The key exists, and has this revision.
    pub(super) revision: Option<Revision>,
    /// Whether key and value are written in hexadecimal digits.
    pub(super) hex: Option<bool>,
}

impl KeyCheck {
    pub(super) const EXPECTED: &str =
        "a condition on a key has `key`, and one of `equals`, `not_equals`, `exists` and `revision`";

    /// The condition of a payment.
    pub(super) fn check(self) -> Result<books::Check, String> {
        Ok(match self.condition()? {
            Condition::Is(condition) => books::Check::Is(condition),
            Condition::IsNot(condition) => books::Check::IsNot(condition),
            Condition::Revision(condition) => books::Check::Revision(condition),
            _ => return Err(KeyCheck::EXPECTED.to_owned()),
        })
    }

    fn condition(self) -> Result<Condition, String> {
        let KeyCheck { key, equals, not_equals, exists, revision, hex } = self;
        let key = parse_key(key, hex)?;
        let value = |text| parse_value(text, hex).map(Some);
        match (equals, not_equals, exists, revision) {
            (Some(text), None, None, None) => Ok(Condition::Is(KeyCondition { key, value: value(text)? })),
            (None, Some(text), None, None) => Ok(Condition::IsNot(KeyCondition { key, value: value(text)? })),
            (None, None, Some(true), None) => Ok(Condition::IsNot(KeyCondition { key, value: None })),
            (None, None, Some(false), None) => Ok(Condition::Is(KeyCondition { key, value: None })),
            (None, None, None, Some(Revision(revision))) => {
                Ok(Condition::Revision(RevisionCondition { key, revision }))
            }
            _ => Err(KeyCheck::EXPECTED.to_owned()),
        }
    }
}

/// A change to a key: one of `put`, `append`, `add` and `delete`.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct Write {
    /// 1 to 1,024 bytes. Keys with the same part before the first `/` are stored together, and can be scanned.
    #[cfg_attr(test, schema(example = "orders/4711"))]
    key: String,
    /// Sets the value, of at most 256 KiB.
    put: Option<String>,
    /// Appends to the value.
    append: Option<String>,
    /// Adds to the whole number in the value; a missing key counts as 0.
    add: Option<i64>,
    /// `true` deletes the key.
    delete: Option<bool>,
    /// Whether key and value are written in hexadecimal digits.
    hex: Option<bool>,
}

impl Write {
    /// The write of a payment.
    pub(super) fn write(self) -> Result<books::Write, String> {
        let key = parse_key(self.key, self.hex)?;
        match (self.put, self.append, self.add, self.delete) {
            (Some(text), None, None, None) => Ok(books::Write::Put(Put::new(key, parse_value(text, self.hex)?))),
            (None, Some(text), None, None) => Ok(books::Write::Append(Put::new(key, parse_value(text, self.hex)?))),
            (None, None, Some(delta), None) => Ok(books::Write::Add(Add { key, delta })),
            (None, None, None, Some(true)) => Ok(books::Write::Delete(key)),
            _ => Err("a write has one of `put`, `append`, `add` and `\"delete\": true`".to_owned()),
        }
    }
}

/// A change to a key: one of `put`, `append`, `add`, `swap` and `delete`. Only a put changes the key's expiry.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct KeyWrite {
    /// 1 to 1,024 bytes. Keys with the same part before the first `/` are stored together.
    #[cfg_attr(test, schema(example = "config/mode"))]
    key: String,
    /// Sets the value, of at most 256 KiB.
    put: Option<String>,
    ttl: Option<Ttl>,
    /// Appends to the value.
    append: Option<String>,
    /// Adds to the whole number in the value; a missing key counts as 0.
    add: Option<i64>,
    /// Exchanges the value with that of this other key. The transaction must not write either key otherwise.
    swap: Option<String>,
    /// `true` deletes the key.
    delete: Option<bool>,
    /// Whether keys and value are written in hexadecimal digits.
    hex: Option<bool>,
}

impl KeyWrite {
    fn operation(self) -> Result<Operation, String> {
        let KeyWrite { key, put, ttl, append, add, swap, delete, hex } = self;
        let writable = |text| {
            let key = parse_key(text, hex)?;
            if key.is_reserved() { Err(RESERVED.to_owned()) } else { Ok(key) }
        };
        let key = writable(key)?;
        if ttl.is_some() && put.is_none() {
            return Err("only a `put` has a `ttl`; other writes keep the key's expiry".to_owned());
        }
        let ttl = ttl.map(|ttl| ttl.0);
        match (put, append, add, swap, delete) {
            (Some(text), None, None, None, None) => {
                Ok(Operation::Put(Put { key, value: parse_value(text, hex)?, ttl }))
            }
            (None, Some(text), None, None, None) => Ok(Operation::Append(Put::new(key, parse_value(text, hex)?))),
            (None, None, Some(delta), None, None) => Ok(Operation::Add(Add { key, delta })),
            (None, None, None, Some(other), None) => Ok(Operation::Swap(Swap { left: key, right: writable(other)? })),
            (None, None, None, None, Some(true)) => Ok(Operation::Delete(key)),
            _ => Err("a write has one of `put`, `append`, `add`, `swap` and `\"delete\": true`".to_owned()),
        }
    }
}

/// A key to read.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct KeyRead {
    /// 1 to 1,024 bytes.
    #[cfg_attr(test, schema(example = "orders/4711"))]
    pub(super) key: String,
    /// Whether the key, and the response, are in hexadecimal digits.
    pub(super) hex: Option<bool>,
}

/// A key with its value, or a change of it.
#[derive(Default, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct KeyValue {
    pub(super) key: String,
    /// Missing if the key does not exist.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    revision: Option<Revision>,
    /// When the key expires, if it does. It may vanish a little later.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<DateTime>,
    /// In a watch: `true` if the key was deleted, or has expired.
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted: Option<bool>,
    /// In a watch: `true` if the key has expired.
    #[serde(skip_serializing_if = "Option::is_none")]
    expired: Option<bool>,
    /// `true` if key and value are in hexadecimal digits: on request, or because one of them is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) hex: Option<bool>,
}

impl KeyValue {
    /// Uses hexadecimal digits on request, or if the bytes are not UTF-8.
    pub fn new(key: &Key, entry: Option<&KeyEntry>, wants_hex: bool) -> KeyValue {
        let key = key.as_bytes();
        let value = entry.map(|entry| entry.value.as_bytes());
        let is_hex = wants_hex || [Some(key), value].into_iter().flatten().any(|bytes| str::from_utf8(bytes).is_err());
        let text = |bytes| if is_hex { to_hex(bytes) } else { String::from_utf8_lossy(bytes).into_owned() };
        KeyValue {
            key: text(key),
            value: value.map(text),
            revision: entry.map(|entry| Revision(entry.revision)),
            expires_at: entry.and_then(|entry| entry.expires_at).map(DateTime),
            hex: is_hex.then_some(true),
            ..KeyValue::default()
        }
    }

    /// A row of the stream with this origin; `None` unless it changes an application's key.
    pub(crate) fn of_change(row: &Change, origin: &StreamOrigin, wants_hex: bool) -> Option<KeyValue> {
        match &row.what {
            ChangeContent::Key((key, _)) if key.is_reserved() => None,
            ChangeContent::Key((key, Some(entry))) => Some(KeyValue::new(key, Some(entry), wants_hex)),
            ChangeContent::Key((key, None)) => Some(KeyValue {
                revision: Some(Revision(origin.revision_at(row.at.timestamp))),
                deleted: Some(true),
                expired: row.is_key_expiry().then_some(true),
                ..KeyValue::new(key, None, wants_hex)
            }),
            _ => None,
        }
    }
}

/// A page of a list of keys, or the next changes of a watch.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct KeyPage {
    /// Of a list: the keys, sorted by their bytes. Of a watch: the changes of whole transactions, oldest first.
    pub(crate) data: Vec<KeyValue>,
    /// The `cursor` of the next page; null after the last one, and in a watch.
    #[cfg_attr(test, schema(required))]
    pub(crate) next: Option<String>,
    /// The `watch` that returns all later changes. A watch has it, and so does the first page of a list with
    /// `watchable=true`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) watch: Option<String>,
}

/// A committed put.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct KeyPutResult {
    /// The key's new revision. It is only missing in a retry of a put from before the cluster was restored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) revision: Option<Revision>,
}

/// The result of a deletion.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct KeyDeleteResult {
    /// Whether the key existed.
    pub(crate) deleted: bool,
    /// The revision of the deletion, if the key existed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) revision: Option<Revision>,
}

/// A committed transaction on keys. The cluster does not store `results` and `reads`, so a retry may lack both.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct KeyTransactionResult {
    /// The revision of all keys that it has written; missing if it has no writes.
    #[serde(skip_serializing_if = "Option::is_none")]
    revision: Option<Revision>,
    /// One for each write.
    #[serde(skip_serializing_if = "Option::is_none")]
    results: Option<Vec<KeyWriteResult>>,
    /// One for each read.
    #[serde(skip_serializing_if = "Option::is_none")]
    reads: Option<Vec<KeyValue>>,
}

/// The result of a write. It is empty except for `add` and `append`.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct KeyWriteResult {
    /// After `add`: the new number. It has 64 bits, so it is a string.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(example = "42"))]
    number: Option<String>,
    /// After `append`: the new length of the value in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    length: Option<u64>,
}

impl KeyTransactionResult {
    /// See [`ParsedTransaction`] for `operations` and `wants_hex`.
    pub(crate) fn new(
        revision: Option<Revision>,
        replies: Option<Vec<Reply>>,
        operations: &[Operation],
        wants_hex: &[bool],
    ) -> KeyTransactionResult {
        let Some(replies) = replies else { return KeyTransactionResult { revision, results: None, reads: None } };
        let mut results = Vec::new();
        let mut reads = Vec::new();
        for (operation, reply) in operations.iter().zip(replies) {
            match (operation, reply) {
                (Operation::Get(key), Reply::Value(entry)) => {
                    reads.push(KeyValue::new(key, entry.as_ref(), wants_hex[reads.len()]));
                }
                (_, Reply::Number(new)) => results.push(KeyWriteResult { number: Some(new.to_string()), length: None }),
                (_, Reply::Length(new)) => results.push(KeyWriteResult { number: None, length: Some(new) }),
                _ => results.push(KeyWriteResult { number: None, length: None }),
            }
        }
        KeyTransactionResult { revision, results: Some(results), reads: Some(reads) }
    }
}
