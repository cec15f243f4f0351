//! The records of names.
//!
//! A record belongs to the row of its name's [outcome](super::outcomes) at the home, which has its position, its user and its
//! timestamp. It counts, moves and is removed with that row, so it needs no index, and memory keeps nothing for it. A participant's
//! pinned row has no record, and never stands in for one (hazard B23).
//!
//! A record is stored in *fragments* of a few hundred bytes, one row each. So all limits on rows also limit bytes: those of a page,
//! of the rows that wait to be flushed, and of a move's slice.

use bytes::Bytes;

use super::attribute::Attribute;
use super::linked::Log;
use super::outcomes::OutcomeRow;
use super::residents::Origin;
use super::{History, ROW_DISK_BYTES, count_row_of};
use crate::ids::{AccountId, TxnId};
use crate::ledger::users::UserNumber;
use crate::lsm::attribute_index::Indexed;
use crate::model::{Record, checksum};
use crate::time::Date;
use crate::wire::codec::{from_slice, to_vec, wire_struct};

/// The maximum number of a record's bytes in a row. That of a payment with a fee fits one.
pub(super) const FRAGMENT: usize = 512;

/// A part of an encoded record.
#[derive(Clone)]
pub(crate) struct Fragment {
    /// The home of the name.
    pub(super) home: AccountId,
    /// The position and the stay of the outcome's row.
    outcome: (u64, u64),
    pub(super) bytes: Bytes,
    is_last: bool,
}
wire_struct!(Fragment { home, outcome, bytes, is_last });

impl Indexed for Fragment {
    type Attribute = Attribute;

    const WEIGHT: usize = 8;

    fn attributes(&self) -> impl Iterator<Item = Attribute> {
        std::iter::empty()
    }

    fn date(&self) -> Date {
        Date(0)
    }
}

impl Fragment {
    /// That of its outcome.
    pub(super) fn origin(&self) -> Origin {
        Origin { log: Log::Ids, position: self.outcome.0, stay: self.outcome.1 }
    }

    pub(super) fn digest(&self, position: u64) -> u128 {
        xxhash_rust::xxh3::xxh3_128(&to_vec(&(b'r', position, self)))
    }
}

/// The encoded record of the outcome at a position, if it has one. `at` returns a fragment of a log with `len` rows.
pub(crate) fn gather(
    (position, outcome): (u64, &OutcomeRow),
    len: u64,
    mut at: impl FnMut(u64) -> Option<Fragment>,
) -> Option<Vec<u8>> {
    let mut record = Vec::new();
    for next in outcome.records..len {
        let fragment = at(next).filter(|fragment| fragment.outcome.0 == position)?;
        record.extend_from_slice(&fragment.bytes);
        if fragment.is_last {
            return Some(record);
        }
    }
    None
}

impl History {
    /// Stores the record of a name, and returns its [checksum].
    ///
    /// # Panics
    /// Unless the last outcome is that of the name, recorded at its home, and has no record yet.
    pub(crate) fn add_record(&mut self, txn: TxnId, record: &Record) -> u128 {
        let record = to_vec(record);
        let sum = checksum::of_record(&record);
        push(self, txn, record.into());
        sum
    }

    /// The record of a name whose home is here, and the user of its outcome.
    pub(crate) fn record_of(&self, txn: TxnId) -> Option<(Record, UserNumber)> {
        let (position, row) = self.outcomes.find_map(txn, |position, (_, row)| {
            let counts = self.residents.shard_of(txn.first, row.origin(position)).is_some();
            (counts && !row.is_pinned).then_some((position, *row))
        })?;
        Some((from_slice(&encoded(self, position, &row)?).ok()?, row.by))
    }
}

/// The encoded record of the outcome at a position, if it has one.
pub(crate) fn encoded(history: &History, position: u64, outcome: &OutcomeRow) -> Option<Vec<u8>> {
    gather((position, outcome), history.records.len(), |at| history.records.at(at))
}

/// Adds the encoded record of the outcome that has just arrived.
pub(crate) fn import(history: &mut History, txn: TxnId, record: Bytes) {
    push(history, txn, record);
}

fn push(history: &mut History, txn: TxnId, mut record: Bytes) {
    let position = history.outcomes.len().checked_sub(1).expect("a record follows its outcome");
    let is_its_own =
        |(id, row): &(TxnId, OutcomeRow)| *id == txn && !row.is_pinned && row.records == history.records.len();
    let (_, outcome) = history.outcomes.at(position).filter(is_its_own).expect("a record follows its outcome");
    while !record.is_empty() {
        let bytes = record.split_to(record.len().min(FRAGMENT));
        let row = Fragment { home: txn.first, outcome: (position, outcome.stay), bytes, is_last: record.is_empty() };
        // The count is for estimates of disk space.
        (0..(row.bytes.len() as u64).div_ceil(ROW_DISK_BYTES))
            .for_each(|_| count_row_of(history, txn.first, row.origin()));
        history.records.push(&row, row.digest(history.records.len()));
    }
}
