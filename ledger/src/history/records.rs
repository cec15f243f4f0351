//! The records of names.
//!
//! A record belongs to the row of its name's [outcome](super::outcomes) at the home, which has its position, its user
//! and its timestamp. It counts, moves and is removed with that row, and memory keeps nothing for it. A participant's
//! pinned row has no record, and never stands in for one.
//!
//! A record is stored in *fragments* of a few hundred bytes, one row each. So all limits on rows also limit bytes:
//! those of a page, of the rows that wait to be flushed, and of a move's slice.
//!
//! Each fragment has a [`FragmentTags`], by which lists find the record. Each replica derives it, also for a record
//! that a move or a restore brings. Only a record that cannot be decoded has none.

use std::borrow::Cow;
use std::cell::RefCell;
use std::ops::Range;

use bytes::Bytes;
use drachma_protocol::ids::{AccountId, TxnId};
use drachma_protocol::model::{Decision, Record, RecordIndexKeys, Tag, TxnName, checksum};
use drachma_protocol::time::{Date, Moment, Timestamp};
use drachma_protocol::wire::codec::{Decode, Encode, Reader, encode_array_len, from_slice, wire_struct};

use super::attribute::Attribute;
use super::linked::HistoryLog;
use super::outcomes::{OutcomeRow, OutcomeWithId};
use super::prefetch::HistoryLookup;
use super::row_owners::RowOrigin;
use super::{History, ROW_DISK_BYTES, count_row_of};
use crate::lsm::attribute_index::Indexed;
use crate::lsm::row_log::RowLog;
use crate::lsm::{PageRef, PinnedPages};
use crate::users::UserNumber;

/// The maximum number of a record's bytes in a row. That of a payment with a fee fits one.
const FRAGMENT_BYTES: usize = 512;
/// The maximum number of a record's tags in a row, which must stay below 1 KiB.
const TAGS_PER_FRAGMENT: usize = 64;
/// The number of rows that hold the longest name, a decision, and as many ledgers as a user can be limited to.
const HEAD_ROWS: u64 = 2;

/// The most rows of a record that are read to verify a refund. 100 transfers with the longest names fit.
const REFUNDED_ROWS: u64 = 160;

/// A part of an encoded record.
#[derive(Clone)]
pub(crate) struct Fragment {
    pub(super) home: AccountId,
    outcome: OutcomeLink,
    /// Empty in a row that only has tags.
    bytes: Bytes,
    is_last: bool,
    tagging: Option<FragmentTags>,
}
wire_struct!(Fragment { home, outcome, bytes, is_last; tagging });

/// The position and the ownership period of an outcome's row.
#[derive(Clone)]
struct OutcomeLink {
    position: u64,
    period: u64,
}
wire_struct!(OutcomeLink { position, period });

/// The indexed fields of a fragment.
#[derive(Clone, PartialEq)]
pub(crate) struct FragmentTags {
    /// When the name was decided.
    pub(crate) at: Moment,
    pub(crate) effective_at: Option<Date>,
    /// The record's first ledger; 0 if it has none.
    ledger: u32,
    /// This row's share of the record's tags.
    tags: Vec<Tag>,
    is_first: bool,
    /// Whether the record's tags take several rows.
    is_spread: bool,
}
wire_struct!(FragmentTags { at, effective_at, ledger, tags, is_first, is_spread });

impl Indexed for Fragment {
    type Attribute = Attribute;

    const WEIGHT: usize = 8;

    fn attributes(&self) -> impl Iterator<Item = Attribute> {
        let (tags, is_first, is_spread) = self
            .tagging
            .as_ref()
            .map_or((&[][..], false, false), |tagging| (&tagging.tags[..], tagging.is_first, tagging.is_spread));
        let kinds = is_first.then_some(Attribute::Record).into_iter().chain(is_spread.then_some(Attribute::Spread));
        tags.iter().copied().map(Attribute::Tag).chain(kinds)
    }

    fn date(&self) -> Date {
        self.tagging.as_ref().map_or(Date(0), |tagging| tagging.at.date)
    }

    fn effective(&self) -> Date {
        self.tagging.as_ref().and_then(|tagging| tagging.effective_at).unwrap_or(self.date())
    }

    fn timestamp(&self) -> Option<Timestamp> {
        self.tagging.as_ref().map(|tagging| tagging.at.timestamp)
    }

    fn ledger(&self) -> u32 {
        self.tagging.as_ref().map_or(0, |tagging| tagging.ledger)
    }

    fn id_in(_: &[u8]) -> Option<TxnId> {
        None
    }
}

impl Fragment {
    /// The origin of its outcome's row, which decides whether the fragment counts.
    pub(super) fn origin(&self) -> RowOrigin {
        RowOrigin { log: HistoryLog::Ids, position: self.outcome.position, period: self.outcome.period }
    }

    pub(super) fn digest(&self, position: u64) -> u128 {
        self.hashed(position, &mut Vec::with_capacity(2 * FRAGMENT_BYTES)).0
    }

    /// Its digest, and its encoding within `out`, which must be empty.
    fn hashed<'a>(&self, position: u64, out: &'a mut Vec<u8>) -> (u128, &'a [u8]) {
        encode_array_len(out, 3);
        b'r'.encode(out);
        position.encode(out);
        let start = out.len();
        self.encode(out);
        (xxhash_rust::xxh3::xxh3_128(out), &out[start..])
    }

    /// Whether it exceeds the limits of a row, and so cannot come from a correct replica.
    pub(super) fn is_too_large(&self) -> bool {
        self.bytes.len() > FRAGMENT_BYTES
            || self.tagging.as_ref().is_some_and(|tagging| tagging.tags.len() > TAGS_PER_FRAGMENT)
    }

    /// The position of its outcome, and its tagging, if it has one.
    pub(crate) fn into_tagging(self) -> Option<(u64, FragmentTags)> {
        Some((self.outcome.position, self.tagging?))
    }
}

/// A record that is ready to be stored. It depends on nothing but the record.
#[derive(Clone)]
#[cfg_attr(test, derive(Debug, PartialEq))]
pub(crate) struct EncodedRecord {
    decision: Decision,
    /// Where the decision is in `bytes`.
    decision_range: Range<usize>,
    bytes: Bytes,
    indexed: IndexedFields,
    checksum: u128,
}

/// The fields of a record by which it is found.
#[derive(Clone)]
#[cfg_attr(test, derive(Debug, PartialEq))]
struct IndexedFields {
    /// The record's first ledger, or 0.
    ledger: u32,
    keys: RecordIndexKeys,
}

impl EncodedRecord {
    pub(crate) fn of(record: &Record) -> EncodedRecord {
        // The record of a payment fits without growing the buffer.
        let mut bytes = Vec::with_capacity(record.note.len() + FRAGMENT_BYTES / 2);
        encode_array_len(&mut bytes, 6);
        record.name.encode(&mut bytes);
        let start = bytes.len();
        record.decision.encode(&mut bytes);
        let decision_range = start..bytes.len();
        record.ledgers.encode(&mut bytes);
        record.operations.encode(&mut bytes);
        record.labels.encode(&mut bytes);
        record.note.encode(&mut bytes);
        debug_assert_eq!(bytes, drachma_protocol::wire::codec::to_vec(record), "these are the fields of a record");

        let checksum = checksum::of_record(&bytes);
        let indexed = IndexedFields::of(record);
        EncodedRecord { decision: record.decision, decision_range, bytes: bytes.into(), indexed, checksum }
    }

    /// The record of the same transaction with this decision. `None` for another outcome, because that also changes
    /// other fields and the index keys.
    pub(crate) fn with_decision(&self, decision: Decision) -> Option<Cow<'_, EncodedRecord>> {
        if decision == self.decision {
            return Some(Cow::Borrowed(self));
        }
        if decision.outcome != self.decision.outcome {
            return None;
        }
        let Range { start, end } = self.decision_range;
        let mut bytes = Vec::with_capacity(self.bytes.len());
        bytes.extend_from_slice(&self.bytes[..start]);
        decision.encode(&mut bytes);
        let decision_range = start..bytes.len();
        bytes.extend_from_slice(&self.bytes[end..]);

        let checksum = checksum::of_record(&bytes);
        let indexed = self.indexed.clone();
        Some(Cow::Owned(EncodedRecord { decision, decision_range, bytes: bytes.into(), indexed, checksum }))
    }

    /// Loads its beginning into the CPU cache.
    pub(crate) fn warm(&self) {
        let bytes = [0, 64, 128].map(|at: usize| self.bytes.get(at).copied());
        std::hint::black_box((self.decision, bytes, self.indexed.keys.tags.first().copied()));
    }

    /// Adds its rows. `outcome` is the last row of its log. Returns its [checksum].
    pub(super) fn store(&self, history: &mut History, txn: TxnId, outcome: &OutcomeRow) -> u128 {
        push(history, txn, outcome, &self.bytes, Some(&self.indexed));
        self.checksum
    }
}

impl IndexedFields {
    fn of(record: &Record) -> IndexedFields {
        IndexedFields { ledger: record.ledgers.first().copied().unwrap_or(0), keys: RecordIndexKeys::of(record) }
    }
}

/// The encoded record of the outcome at a position, if it has one. `at` returns a fragment of a log with `len` rows.
pub(crate) fn reassemble(
    position: u64,
    outcome: &OutcomeRow,
    len: u64,
    mut at: impl FnMut(u64) -> Option<Fragment>,
) -> Option<Vec<u8>> {
    let mut record = Vec::new();
    for next in outcome.records..len {
        let fragment = at(next).filter(|fragment| fragment.outcome.position == position)?;
        record.extend_from_slice(&fragment.bytes);
        if fragment.is_last {
            return Some(record);
        }
    }
    None
}

impl History {
    /// The record of a name whose home is here, and the user of its outcome.
    pub(crate) fn record_of(&self, txn: TxnId) -> Option<(Record, UserNumber)> {
        let (position, row) = outcome_at_home(self, txn)?;
        Some((from_slice(&read_encoded(self, position, &row)?).ok()?, row.by))
    }
}

fn outcome_at_home(history: &History, txn: TxnId) -> Option<(u64, OutcomeRow)> {
    history.outcomes.find_map(txn, |position, (_, row)| {
        let counts = history.row_owners.shard_of(txn.first, row.origin(position)).is_some();
        (counts && !row.is_pinned).then(|| (position, row.clone()))
    })
}

/// The ledgers of a name whose home is here. Only the head of its record is read, so this is also `None` if they are
/// too many for any user with a list of ledgers.
pub(crate) fn ledgers_of(history: &History, txn: TxnId) -> Option<Vec<u32>> {
    history.prefetch.check(HistoryLookup::Ledgers(txn));
    let (position, row) = outcome_at_home(history, txn)?;
    let mut head = Vec::new();
    for next in row.records..history.records.len().min(row.records.saturating_add(HEAD_ROWS)) {
        let fragment = history.records.at(next).filter(|fragment| fragment.outcome.position == position)?;
        head.extend_from_slice(&fragment.bytes);
        if fragment.is_last {
            break;
        }
    }
    let mut reader = Reader::new(&head);
    reader.array_len().ok()?;
    TxnName::decode(&mut reader).ok()?;
    Decision::decode(&mut reader).ok()?;
    Decode::decode(&mut reader).ok()
}

/// The record of a payment that a refund's proof refers to, unless it is too long to read while applying an entry.
pub(crate) fn refunded(history: &History, txn: TxnId) -> Option<Record> {
    history.prefetch.check(HistoryLookup::Refunded(txn));
    let (position, row) = outcome_at_home(history, txn)?;
    let end = history.records.len().min(row.records.saturating_add(REFUNDED_ROWS));
    from_slice(&reassemble(position, &row, end, |at| history.records.at(at))?).ok()
}

/// Pins the rows that [`ledgers_of`] or [`refunded`] may read, and returns the first page that is not in memory.
pub(super) fn pin_rows(
    outcomes: &RowLog<OutcomeWithId>,
    records: &RowLog<Fragment>,
    lookup: HistoryLookup,
    txn: TxnId,
    pins: &mut PinnedPages,
) -> Option<PageRef> {
    let is_whole = lookup == HistoryLookup::Refunded(txn);
    for first in first_positions(outcomes, txn) {
        let end = first.saturating_add(if is_whole { REFUNDED_ROWS } else { HEAD_ROWS });
        for position in first..end.min(records.len()) {
            if let Some(page) = records.pin_row(position, pins) {
                return Some(page);
            }
            if is_whole && records.at(position).is_none_or(|fragment| fragment.is_last) {
                break;
            }
        }
    }
    None
}

/// Where the record of a name begins. A move may change which outcome counts, so this covers all of them.
fn first_positions(outcomes: &RowLog<OutcomeWithId>, txn: TxnId) -> Vec<u64> {
    let positions = RefCell::new(Vec::new());
    outcomes.find_map(txn, |_, (_, row)| {
        if !row.is_pinned {
            positions.borrow_mut().push(row.records);
        }
        None::<()>
    });
    positions.into_inner()
}

/// The encoded record of the outcome at a position, if it has one.
pub(crate) fn read_encoded(history: &History, position: u64, outcome: &OutcomeRow) -> Option<Vec<u8>> {
    reassemble(position, outcome, history.records.len(), |at| history.records.at(at))
}

/// Adds the encoded record of the outcome that has just arrived.
pub(super) fn import(history: &mut History, txn: TxnId, outcome: &OutcomeRow, bytes: &Bytes) {
    let record = from_slice::<Record>(bytes).ok();
    push(history, txn, outcome, bytes, record.as_ref().map(IndexedFields::of).as_ref());
}

/// Adds the rows of an encoded record. `outcome` is the last row of its log.
fn push(history: &mut History, txn: TxnId, outcome: &OutcomeRow, record: &Bytes, indexed: Option<&IndexedFields>) {
    assert_eq!(outcome.records, history.records.len(), "a record begins where its outcome says");
    let position = history.outcomes.len() - 1;
    let len = record.len();
    let tags = indexed.map_or(&[][..], |indexed| &indexed.keys.tags[..]);
    let is_spread = tags.len() > TAGS_PER_FRAGMENT;
    let rows = len.div_ceil(FRAGMENT_BYTES).max(tags.len().div_ceil(TAGS_PER_FRAGMENT));
    let mut shares = tags.rchunks(TAGS_PER_FRAGMENT);
    for number in 0..rows {
        let bytes = record.slice(len.min(number * FRAGMENT_BYTES)..len.min((number + 1) * FRAGMENT_BYTES));
        let tags = shares.next().unwrap_or_default().to_vec();
        let at = outcome.at;
        let is_first = number == 0;
        let is_last = number + 1 == rows;
        let tagging = indexed.map(|&IndexedFields { ledger, keys: RecordIndexKeys { effective_at, .. } }| {
            FragmentTags { at, effective_at, ledger, tags, is_first, is_spread }
        });
        let row = Fragment {
            home: txn.first,
            outcome: OutcomeLink { position, period: outcome.period },
            bytes,
            is_last,
            tagging,
        };
        // The count is for estimates of disk space.
        for _ in 0..(row.bytes.len() as u64).div_ceil(ROW_DISK_BYTES) {
            count_row_of(history, txn.first, row.origin());
        }
        history.records.push_hashed(&row, Fragment::hashed);
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::wire::codec::to_vec;

    use super::*;

    #[test]
    fn the_digest_of_a_row_covers_a_letter_its_position_and_its_encoding() {
        let bytes = Bytes::from_static(b"record");
        let row = Fragment {
            home: AccountId(7),
            outcome: OutcomeLink { position: 300, period: 1 },
            bytes,
            is_last: true,
            tagging: None,
        };
        for position in [0, 127, 128, 1 << 40] {
            let digest = xxhash_rust::xxh3::xxh3_128(&to_vec(&(b'r', position, &row)));
            assert_eq!(row.hashed(position, &mut Vec::new()), (digest, &to_vec(&row)[..]));
        }
    }
}
