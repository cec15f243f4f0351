//! What a key holds: its value, its revision and its expiry.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use super::key::{Key, Value};
use super::reply::ROW_BYTES;
use crate::planted::planted;
use crate::time::{Date, Span, Timestamp};
use crate::wire::codec::{
    DEFAULT_AT_END, Decode, DecodeError, Encode, Reader, array_head_len, encode_array_len, wire_newtype,
};

/// The lifetimes that a put may give its key: from a millisecond to 3,650 days.
pub const TTL_RANGE: RangeInclusive<Span> = Span::from_millis(1)..=Span::from_millis(3_650 * 86_400_000);

/// Identifies one write of a key. Each later write of the same key has a greater revision, even after a deletion, a
/// failover, a move or a restore, so a revision can serve as a fencing token. All keys that a transaction writes get
/// the same one.
///
/// It is the write's [`Timestamp`], plus [`Revision::RESTORE_LEAD`] for each restore in the cluster's ancestry. As
/// text, it is a decimal number.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Revision(pub u64);
wire_newtype!(Revision);

impl Revision {
    /// The revision of a key from a backup of version 0.4.0 or earlier, until its next write.
    pub const INITIAL: Revision = Revision(1);

    /// How far each restore raises the revisions: 30 days. A restore may lose the last writes of the old cluster, and
    /// with them their timestamps. New revisions exceed the lost ones unless the new cluster's clocks are further
    /// behind than this. Revisions stay below 2^63 for the first 2,000 restores.
    pub const RESTORE_LEAD: Span = Span::from_millis(30 * 86_400_000);

    /// The revision of a write with this timestamp, in a cluster that descends from this number of restores.
    pub fn of(timestamp: Timestamp, restores: usize) -> Revision {
        let restores = planted!(Bug::RevisionsIgnoreRestores => 0, else restores as u64);
        let lead = Timestamp::from(Date(Revision::RESTORE_LEAD.0)).0.saturating_mul(restores);
        Revision(timestamp.0.saturating_add(lead))
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for Revision {
    type Err = &'static str;

    /// Accepts only the form that `Display` writes, so that equal revisions have equal texts.
    fn from_str(text: &str) -> Result<Revision, &'static str> {
        let is_plain = text.starts_with(|first| matches!(first, '1'..='9'));
        text.parse().ok().filter(|_| is_plain).map(Revision).ok_or("a revision: a whole number from 1 to 2^64-1")
    }
}

/// The present state of a key that exists.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct KeyEntry {
    pub value: Value,
    /// The revision of its last write.
    pub revision: Revision,
    /// When its group deletes it, by the group's date; `None` for never. It may vanish a little later, but not earlier.
    pub expires_at: Option<Date>,
}

impl KeyEntry {
    /// Whether it has neither a revision of its own nor an expiry. It is then encoded and hashed as its bare value,
    /// which is all that older backups have.
    pub(super) fn is_bare(&self) -> bool {
        self.revision == Revision::INITIAL && self.expires_at.is_none()
    }

    /// A copy that shares no buffer, for storing it.
    pub fn detached(&self) -> KeyEntry {
        KeyEntry { value: self.value.detached(), ..*self }
    }

    /// The bytes that it counts towards the size of a page, together with its key.
    pub fn row_bytes(&self, key: &Key) -> usize {
        ROW_BYTES + key.as_bytes().len() + self.value.as_bytes().len()
    }

    /// Whether its expiry is `today` or earlier.
    pub fn is_overdue(&self, today: Date) -> bool {
        self.expires_at.is_some_and(|date| date <= today)
    }
}

/// An entry with the [initial](Revision::INITIAL) revision that never expires.
impl From<Value> for KeyEntry {
    fn from(value: Value) -> KeyEntry {
        KeyEntry { value, revision: Revision::INITIAL, expires_at: None }
    }
}

impl Encode for KeyEntry {
    fn encode(&self, out: &mut Vec<u8>) {
        if self.is_bare() {
            return self.value.encode(out);
        }
        encode_array_len(out, 2 + usize::from(self.expires_at.is_some()));
        self.value.encode(out);
        self.revision.encode(out);
        if let Some(date) = self.expires_at {
            date.encode(out);
        }
    }

    fn encoded_len(&self) -> usize {
        if self.is_bare() {
            return self.value.encoded_len();
        }
        let expiry = self.expires_at.map_or(0, |date| date.encoded_len());
        array_head_len(3) + self.value.encoded_len() + self.revision.encoded_len() + expiry
    }
}

impl Decode for KeyEntry {
    fn decode(reader: &mut Reader<'_>) -> Result<KeyEntry, DecodeError> {
        if !reader.is_at_short_array() {
            return Value::decode(reader).map(KeyEntry::from);
        }
        let has_expiry = reader.array_within(2, 3)? > 0;
        let value = Value::decode(reader)?;
        let revision = Revision::decode(reader)?;
        let expires_at = has_expiry.then(|| Date::decode(reader)).transpose()?;
        let entry = KeyEntry { value, revision, expires_at };
        if entry.is_bare() { Err(DEFAULT_AT_END) } else { Ok(entry) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::codec::{from_slice, to_vec};

    #[test]
    fn a_bare_value_is_an_entry_with_the_initial_revision() {
        let value = Value::from(7);
        assert_eq!(from_slice(&to_vec(&value)), Ok(KeyEntry::from(value.clone())));
        assert_eq!(from_slice::<KeyEntry>(&to_vec(&(&value, Revision::INITIAL))), Err(DEFAULT_AT_END));
        for (revision, expires_at) in [(1, None), (1, Some(Date(5))), (1 << 60, None), (1 << 60, Some(Date(1 << 50)))] {
            let entry = KeyEntry { value: value.clone(), revision: Revision(revision), expires_at };
            let encoded = to_vec(&entry);
            assert_eq!(encoded.len(), entry.encoded_len());
            assert_eq!(from_slice(&encoded), Ok(entry));
        }
    }

    #[test]
    fn a_revision_has_one_text() {
        assert_eq!("18446744073709551615".parse(), Ok(Revision(u64::MAX)));
        for text in ["", "0", "01", "+1", "-1", " 1", "1 ", "1.0", "18446744073709551616"] {
            assert!(text.parse::<Revision>().is_err(), "{text:?}");
        }
    }

    #[test]
    fn a_restored_cluster_is_ahead_although_its_clocks_are_29_days_behind() {
        let lost = Date(1_800_000_000_000_000);
        let behind = Date(lost.0 - 29 * 86_400_000_000);
        assert!(Revision::of(behind.into(), 3) > Revision::of(lost.into(), 2));
        assert!(i64::try_from(Revision::of(Date(2 * lost.0).into(), 2_000).0).is_ok());
    }
}
