//! Keys and values.

use std::fmt;

use bytes::{Bytes, BytesMut};

use super::grant::NAME_LIMIT;
use crate::ids::{AccountId, TransferId};
use crate::wire::codec::{Decode, DecodeError, Encode, Reader, encode_bin};

/// The maximum length of a key in bytes; the minimum is 1.
pub const KEY_LIMIT: usize = 1024;

/// The maximum length of a value in bytes.
pub const VALUE_LIMIT: usize = 256 * 1024;

/// The maximum length of a counter's value in bytes.
const NUMBER_LIMIT: usize = 20;

/// Ends the part of a key that determines its shard.
const SEPARATOR: u8 = b'/';

/// A key: 1 to [`KEY_LIMIT`] bytes, ordered bytewise.
#[derive(Clone, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Key(Bytes);

impl Key {
    /// The start of the keys that belong to a ledger, such as its chart. It is not UTF-8, so no text is such a key by
    /// accident.
    pub const RESERVED: &'static [u8] = b"\xffdrachma:";

    /// One of a ledger's keys: the reserved start, the ledger's number, a `/` and the name.
    pub fn of_ledger(ledger: u32, name: &str) -> Key {
        Key([Key::RESERVED, format!("{ledger}/{name}").as_bytes()].concat().into())
    }

    /// One pair of an account's metadata: the reserved start, the ledger's number, a `:`, the account's number, a `/`
    /// and the name. With an empty name, where a scan of all pairs begins. `None` if it gets too long.
    pub fn of_account(ledger: u32, account: AccountId, name: &str) -> Option<Key> {
        Key::new([Key::RESERVED, format!("{ledger}:{}/{name}", account.0).as_bytes()].concat())
    }

    /// Whether it belongs to a ledger, whose readers may read it. Only an [`Update`](super::Update) changes such a key.
    #[inline]
    pub fn is_reserved(&self) -> bool {
        self.0.starts_with(Key::RESERVED)
    }

    /// The ledger of a reserved key, if its part names one.
    pub fn ledger(&self) -> Option<u32> {
        std::str::from_utf8(self.part().strip_prefix(Key::RESERVED)?).ok()?.split(':').next()?.parse().ok()
    }

    /// Whether it stores a setting or a closing of a ledger, rather than metadata or an application's value.
    pub fn is_of_ledger(&self) -> bool {
        self.ledger().is_some_and(|ledger| self.part() == Key::of_ledger(ledger, "").part())
    }

    /// Creates a key; `None` if it is empty or too long.
    pub fn new(bytes: impl Into<Bytes>) -> Option<Key> {
        let bytes = bytes.into();
        (1..=KEY_LIMIT).contains(&bytes.len()).then_some(Key(bytes))
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// A copy that shares no buffer, for storing it.
    pub fn detached(&self) -> Key {
        Key(Bytes::copy_from_slice(&self.0))
    }

    /// The part before the first `/`. Keys with the same part are in the same shard and can be scanned in order.
    pub fn part(&self) -> &[u8] {
        self.0.split(|byte| *byte == SEPARATOR).next().unwrap_or_default()
    }

    /// The hash of its part, which determines its shard.
    pub fn part_hash(&self) -> u64 {
        xxhash_rust::xxh3::xxh3_64(self.part())
    }

    /// The id under which its expiry appears in the change stream.
    pub fn expiry_id(&self) -> TransferId {
        TransferId(xxhash_rust::xxh3::xxh3_128(&self.0))
    }

    /// The first possible key with this part: the part and a `/`.
    pub fn part_prefix(&self) -> Vec<u8> {
        [self.part(), &[SEPARATOR]].concat()
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({})", self.0.escape_ascii())
    }
}

impl Encode for Key {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_bin(out, &self.0);
    }

    fn encoded_len(&self) -> usize {
        self.0.encoded_len()
    }
}

impl Decode for Key {
    fn decode(reader: &mut Reader<'_>) -> Result<Key, DecodeError> {
        Key::new(reader.small_bytes()?).ok_or(DecodeError::Expected("a key of 1 to 1024 bytes"))
    }
}

/// The keys whose changes were dropped: those with certain [parts](Key::part), or by default any.
///
/// Rights are given by parts and ledgers, so this tells a tenant whether a gap concerns it. A tenant can make any
/// number of parts, so two kinds of entries stand for a whole *family*:
///
/// - The reserved start, a ledger's number and a `:` stand for the metadata of all its accounts.
/// - The reserved start alone stands for all keys that belong to no ledger. It replaces parts that are too many, or too
///   long to be in a user's rights.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct KeyParts(Vec<Key>); // Each part with its `/`, in order.

impl KeyParts {
    pub const LIMIT: usize = 1024;

    /// The family of the keys that belong to no ledger.
    fn unreserved() -> Key {
        Key(Bytes::from_static(b"\xffdrachma:/"))
    }

    /// The entry of a key's family. A ledger's own keys, such as its chart, are one part, and their own family.
    fn family(key: &Key) -> Key {
        let Some(ledger) = key.ledger() else { return KeyParts::unreserved() };
        let own = Key::of_ledger(ledger, "");
        if key.part() == own.part() { own } else { Key([own.part(), b":/"].concat().into()) }
    }

    /// The part of a key, or its family if no right can name the part.
    pub fn of(key: &Key) -> KeyParts {
        let is_named = !key.is_reserved() && key.part().len() <= NAME_LIMIT;
        KeyParts(vec![if is_named { Key(key.part_prefix().into()) } else { KeyParts::family(key) }])
    }

    /// The first key below each part; `None` for any.
    pub fn listed(&self) -> Option<&[Key]> {
        (!self.0.is_empty()).then_some(&self.0)
    }

    /// Whether a key is among them.
    pub fn has(&self, key: &Key) -> bool {
        self.0.is_empty() || self.find(key).is_ok() || self.find(&KeyParts::family(key)).is_ok()
    }

    fn find(&self, key: &Key) -> Result<usize, usize> {
        self.0.binary_search_by(|part| part.part().cmp(key.part()))
    }

    /// Whether a key with this prefix may be among them.
    pub fn has_prefix(&self, prefix: &[u8]) -> bool {
        let Some(start) = Key::new(prefix.to_vec()) else { return true };
        let has_whole_ledger = start.is_reserved() && prefix[Key::RESERVED.len()..].contains(&b':');
        let may_be_any_family = start.is_reserved() && !has_whole_ledger && !prefix.contains(&SEPARATOR);
        let meets = |part: &Key| part.0.starts_with(prefix) || (may_be_any_family && part.is_reserved());
        self.has(&start) || self.0.iter().any(meets)
    }

    /// Adds other parts. More than `limit` are replaced by their families, and more than `limit` families count as any.
    pub fn add(&mut self, other: &KeyParts, limit: usize) {
        if self.0.is_empty() {
            return;
        }
        for part in &other.0 {
            self.insert(part);
        }
        if self.0.len() > limit {
            for part in std::mem::take(&mut self.0) {
                self.insert(&KeyParts::family(&part));
            }
        }
        if other.0.is_empty() || self.0.len() > limit {
            *self = KeyParts::default();
        }
    }

    fn insert(&mut self, part: &Key) {
        if let Err(place) = self.find(part) {
            self.0.insert(place, part.detached());
        }
    }
}

impl fmt::Display for KeyParts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |part: &Key| match part.ledger() {
            Some(ledger) if *part == Key::of_ledger(ledger, "") => format!("the chart and totals in ledger {ledger}"),
            Some(ledger) => format!("account metadata in ledger {ledger}"),
            None if *part == KeyParts::unreserved() => "any part outside the ledgers".to_owned(),
            None => format!("`{}`", part.part().escape_ascii()),
        };
        let names: Vec<String> = self.0.iter().map(name).collect();
        if names.is_empty() { f.write_str("any part") } else { f.write_str(&names.join(", ")) }
    }
}

impl Encode for KeyParts {
    fn encode(&self, out: &mut Vec<u8>) {
        self.0.encode(out);
    }
}

impl Decode for KeyParts {
    fn decode(reader: &mut Reader<'_>) -> Result<KeyParts, DecodeError> {
        let parts = Vec::<Key>::decode(reader)?;
        let is_part = |key: &Key| key.0.len() == key.part().len() + 1 && key.part().len() <= NAME_LIMIT;
        let is_sorted = parts.is_sorted_by(|one, next| one.part() < next.part());
        if parts.len() > KeyParts::LIMIT || !is_sorted || !parts.iter().all(is_part) {
            return Err(DecodeError::Expected("at most 1024 parts of keys, in order, each with its `/`"));
        }
        Ok(KeyParts(parts.iter().map(Key::detached).collect()))
    }
}

/// The value of a key: up to [`VALUE_LIMIT`] bytes.
#[derive(Clone, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Value(Bytes);

impl Value {
    /// Creates a value; `None` if it is too long.
    pub fn new(bytes: impl Into<Bytes>) -> Option<Value> {
        let bytes = bytes.into();
        (bytes.len() <= VALUE_LIMIT).then_some(Value(bytes))
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// A copy that shares no buffer, for storing it.
    pub fn detached(&self) -> Value {
        Value(Bytes::copy_from_slice(&self.0))
    }

    /// The value with `more` at its end; `None` if that is too long. Copies the value only if it is shared.
    pub fn extended(self, more: &Value) -> Option<Value> {
        let mut bytes = BytesMut::from(self.0);
        bytes.extend_from_slice(&more.0);
        Value::new(bytes)
    }

    /// The value as a decimal number, for `add`; `None` if it is not a number.
    pub fn number(&self) -> Option<i64> {
        let digits = Some(&self.0).filter(|digits| digits.len() <= NUMBER_LIMIT)?;
        let number: i64 = std::str::from_utf8(digits).ok()?.parse().ok()?;
        // Accept only one form of each number, so that equal counters have equal bytes.
        (number.to_string().as_bytes() == &self.0[..]).then_some(number)
    }
}

impl From<i64> for Value {
    fn from(number: i64) -> Value {
        Value(number.to_string().into())
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0[..] {
            short if short.len() <= 64 => write!(f, "Value({})", short.escape_ascii()),
            long => write!(f, "Value({}.. {} bytes)", long[..32].escape_ascii(), long.len()),
        }
    }
}

impl Encode for Value {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_bin(out, &self.0);
    }

    fn encoded_len(&self) -> usize {
        self.0.encoded_len()
    }
}

impl Decode for Value {
    fn decode(reader: &mut Reader<'_>) -> Result<Value, DecodeError> {
        Value::new(reader.small_bytes()?).ok_or(DecodeError::Expected("a value of at most 256 KiB"))
    }
}
