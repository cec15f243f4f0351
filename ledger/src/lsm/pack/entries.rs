//! Stores the sorted entries of an [attribute index](crate::lsm::attribute_index) as differences.
//!
//! Each entry begins with a varint. If its lowest bit is 0, the entry has the attribute and the ledger of the previous
//! one, and the other bits say how many rows further it is. Otherwise the second bit says whether the ledger changes,
//! and the other bits how much greater the attribute's hash is. The position follows in two bytes, and a new ledger's
//! hash in three, both little-endian. The entry before the first is 0.

use super::numbers::{read_varint, write_varint};

/// The most entries in a page, which bounds the memory for unpacking it.
const MAX_ENTRIES: usize = 4096;

const IS_NEW_LIST: u64 = 1;
const IS_NEW_LEDGER: u64 = 2;

/// The parts of an entry's 64 bits. Any bits would unpack exactly, but only these give small differences.
#[derive(Clone, Copy, Default)]
struct Entry {
    /// Bits 36 to 63.
    attribute: u64,
    /// Bits 12 to 31.
    ledger: u32,
    /// Bits 32 to 35 with the run, followed by bits 0 to 11 with the row.
    position: u16,
}

impl Entry {
    fn from_bits(bits: u64) -> Entry {
        let position = (bits >> 32 & 0xf) << 12 | bits & 0xfff;
        Entry { attribute: bits >> 36, ledger: bits as u32 >> 12, position: position as u16 }
    }

    fn to_bits(self) -> u64 {
        let position = u64::from(self.position);
        self.attribute << 36 | (position >> 12) << 32 | u64::from(self.ledger << 12) | position & 0xfff
    }
}

/// `None` unless the page consists of entries that are sorted by attribute.
pub(super) fn pack(page: &[u8]) -> Option<Vec<u8>> {
    let (entries, rest) = page.as_chunks();
    if !rest.is_empty() || entries.len() > MAX_ENTRIES {
        return None;
    }
    let mut out = Vec::with_capacity(page.len());
    let mut previous = Entry::default();
    for bytes in entries {
        let entry = Entry::from_bits(u64::from_be_bytes(*bytes));
        let step = entry.attribute.checked_sub(previous.attribute)?;
        let is_new_ledger = entry.ledger != previous.ledger;
        if step == 0 && !is_new_ledger {
            write_varint(u64::from(entry.position.wrapping_sub(previous.position)) << 1, &mut out);
        } else {
            write_varint(step << 2 | IS_NEW_LIST | if is_new_ledger { IS_NEW_LEDGER } else { 0 }, &mut out);
            out.extend_from_slice(&entry.position.to_le_bytes());
            if is_new_ledger {
                out.extend_from_slice(&entry.ledger.to_le_bytes()[..3]);
            }
        }
        previous = entry;
    }
    Some(out)
}

pub(super) fn unpack(mut input: &[u8]) -> Option<Vec<u8>> {
    // An entry takes at least a byte.
    let mut page = Vec::with_capacity(input.len().min(MAX_ENTRIES) * size_of::<u64>());
    let mut entry = Entry::default();
    for _ in 0..MAX_ENTRIES {
        if input.is_empty() {
            break;
        }
        let head = read_varint(&mut input)?;
        if head & IS_NEW_LIST == 0 {
            entry.position = entry.position.wrapping_add((head >> 1) as u16);
        } else {
            entry.attribute = entry.attribute.wrapping_add(head >> 2);
            entry.position = u16::from_le_bytes(*input.split_off(..2)?.as_array()?);
            if head & IS_NEW_LEDGER != 0 {
                let [low, middle, high] = *input.split_off(..3)?.as_array()?;
                entry.ledger = u32::from_le_bytes([low, middle, high, 0]);
            }
        }
        page.extend_from_slice(&entry.to_bits().to_be_bytes());
    }
    input.is_empty().then_some(page)
}
