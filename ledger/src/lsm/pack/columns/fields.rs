//! Cuts rows into fields at the boundaries of their MessagePack values.
//!
//! Clients choose the notes in records, so nothing here relies on valid input: the fields of any bytes add up to those
//! bytes.

use super::{BIN8, Derivation, EMPTY_TEXT, ID_BYTES, MAX_FIELDS, PAIR, TEXT8};

/// The levels of byte strings that are cut, too: a fragment has a record, and that has a note.
const MAX_DEPTH: usize = 2;
/// Byte strings up to this length are ids and digests, which may look like an array by chance.
const MAX_HASH_BYTES: usize = 32;
/// The lengths of a UUID's groups of digits.
const UUID_GROUPS: [usize; 5] = [8, 4, 4, 4, 12];
const UUID_BYTES: usize = 36;
/// A row has its transaction's id among this many last fields.
const TXN_FIELDS: usize = 7;
/// The indexes of operations that are always tried for a posting's id.
const FIRST_INDEXES: u8 = 4;

/// Rows of the same shape probably have the same kind of value in each field.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct Shape {
    pub(super) fields: usize,
    /// A hash of the headers of arrays and of the booleans, with their positions. The booleans separate the debit and
    /// the credit rows of balances, whose columns then repeat each other as a whole, so that LZ4 removes them.
    outline: u64,
    /// The field with a derived id.
    pub(super) derived: Option<usize>,
}

pub(super) struct CutRow {
    pub(super) shape: Shape,
    /// The position of its first field in [`Cutter::fields`].
    pub(super) first: usize,
    pub(super) derivation: Option<Derivation>,
}

#[derive(Default)]
pub(super) struct Cutter<'a> {
    /// The fields of all rows so far.
    pub(super) fields: Vec<&'a [u8]>,
    /// Where those of the current row begin.
    first: usize,
    outline: u64,
    /// The index in the last derivation. The postings of a long transaction have consecutive ones.
    last_index: u8,
}

impl<'a> Cutter<'a> {
    pub(super) fn cut(&mut self, row: &'a [u8]) -> CutRow {
        let first = self.fields.len();
        self.first = first;
        self.outline = 0;
        self.cut_values(row, 0);
        if self.fields.len() - first > MAX_FIELDS {
            self.fields.truncate(first + MAX_FIELDS - 1);
            let kept: usize = self.fields[first..].iter().map(|field| field.len()).sum();
            self.fields.push(&row[kept..]);
        }
        let (derived, derivation) = self.find_derived(row).unzip();
        let shape = Shape { fields: self.fields.len() - first, outline: self.outline, derived };
        CutRow { shape, first, derivation }
    }

    fn cut_values(&mut self, mut rest: &'a [u8], depth: usize) {
        while let [marker, after @ ..] = rest {
            // The sizes of the value's header and of its content.
            let (header, content) = match (*marker, after) {
                (0x90..=0x9f | 0xc2 | 0xc3, _) => {
                    let place = (self.fields.len() - self.first) as u64;
                    self.outline = self.outline.wrapping_mul(0x0100_0000_01b3) ^ (place << 8 | u64::from(*marker));
                    (1, 0)
                }
                (EMPTY_TEXT..=0xbf, _) => (1, usize::from(marker - EMPTY_TEXT)),
                (BIN8 | TEXT8, [len, ..]) => (2, usize::from(*len)),
                (0xc5, [high, low, ..]) => (3, usize::from(u16::from_be_bytes([*high, *low]))),
                (0xcc..=0xcf, _) => (1, 1 << (marker - 0xcc)),
                (0xdc, [_, _, ..]) => (3, 0),
                _ => (1, 0),
            };
            // A fragment may end within a value.
            let (value, next) = rest.split_at(rest.len().min(header + content));
            rest = next;
            match (*marker, value.split_at(header)) {
                (EMPTY_TEXT..=0xbf | TEXT8, (header, text)) => {
                    self.fields.push(header);
                    self.cut_text(text);
                }
                (BIN8 | 0xc5, (header, inner @ [0x90..=0x9f, ..])) if content > MAX_HASH_BYTES && depth < MAX_DEPTH => {
                    self.fields.push(header);
                    self.cut_values(inner, depth + 1);
                }
                _ => self.fields.push(value),
            }
        }
    }

    /// Separates the groups of a UUID from its hyphens, so that they are columns of digits.
    fn cut_text(&mut self, mut text: &'a [u8]) {
        let is_uuid = |window: &[u8]| [8, 13, 18, 23].iter().all(|at| window[*at] == b'-');
        if let Some(start) = text.windows(UUID_BYTES).position(is_uuid) {
            let mut gap = start;
            for digits in UUID_GROUPS {
                self.fields.extend([&text[..gap], &text[gap..gap + digits]]);
                text = &text[gap + digits..];
                gap = 1;
            }
        }
        self.fields.push(text);
    }

    /// The field of the current row that has the id of a posting, and its derivation.
    fn find_derived(&mut self, row: &[u8]) -> Option<(usize, Derivation)> {
        let fields = &self.fields[self.first..];
        let mut starts = fields.len().saturating_sub(TXN_FIELDS)..fields.len().saturating_sub(2);
        let txn = starts.rfind(|start| matches!(fields[*start], [PAIR]))?;
        let size = |fields: &[&[u8]]| u8::try_from(fields.iter().map(|field| field.len()).sum::<usize>()).ok();
        let from_end = size(&fields[txn..])?;
        let len = size(&fields[txn..txn + 3])?;
        for index in (0..FIRST_INDEXES).chain([self.last_index, self.last_index.wrapping_add(1)]) {
            let derivation = Derivation { from_end, len, index };
            let id: [u8; ID_BYTES] = derivation.id(row)?;
            if let Some(field) = fields[..txn].iter().position(|field| **field == id) {
                self.last_index = index;
                return Some((field, derivation));
            }
        }
        None
    }
}
