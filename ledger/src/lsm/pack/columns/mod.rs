//! Stores a page of rows by columns.
//!
//! The packer cuts each row into [`fields`], and puts rows of the same *shape* together. Their first fields form a
//! column, their second ones the next, and so on. Bytes that are the same in all these rows are stored once.
//!
//! The result begins with a byte for each row: the number of its shape. The *steps* of each shape follow, which write
//! its rows. A step has these parts:
//!
//! 1. A byte with its [`Coding`].
//! 2. Its *literal*, the bytes that it writes first in each row, after their length as a varint.
//! 3. A [list](super::numbers) with a number for each row, except in the last step.
//! 4. The bytes or digits of all rows, if these numbers are lengths.
//!
//! So the [`reader`] only follows steps, and never parses a row. All guesses about rows are in the [`writer`], where a
//! wrong one only costs space.

mod fields;
mod reader;
mod writer;

pub(super) use reader::unpack;
pub(super) use writer::pack;
use xxhash_rust::xxh3::xxh3_128;

/// The rows in a page.
const ROWS: usize = 64;
/// The bytes of an unpacked page before its rows: the end of each, in two bytes.
const ENDS_BYTES: usize = ROWS * size_of::<u16>();
/// The most fields in a row, which bounds the memory and the time for unpacking a page.
const MAX_FIELDS: usize = 256;

const DIGITS: &[u8; 16] = b"0123456789abcdef";

// MessagePack's markers.
const PAIR: u8 = 0x92;
const EMPTY_TEXT: u8 = 0xa0;
const BIN8: u8 = 0xc4;
const TEXT8: u8 = 0xd9;
/// The length of a text from which on it needs [`TEXT8`].
const LONG_TEXT: u8 = 32;

/// What a step writes after its literal, given the row's number in the list. Files store these numbers.
#[derive(Clone, Copy, PartialEq)]
enum Coding {
    /// Nothing: it is the last step.
    End = 0,
    /// That number of bytes.
    Bytes = 1,
    /// That number of [`DIGITS`]. A byte holds two, the first in its upper half.
    Digits = 2,
    /// The number itself, in MessagePack.
    Number = 3,
    /// The header of a MessagePack text of that length.
    TextHeader = 4,
    /// The id that the number's [`Derivation`] gives.
    PostingId = 5,
}

/// The size of an encoded posting id: its header and 16 bytes.
const ID_BYTES: usize = 18;
/// The largest size of an encoded transaction id.
const MAX_TXN_BYTES: usize = 1 + 2 * ID_BYTES;

/// How a posting's id follows from its transaction's id, which is later in the same row.
///
/// This is the only derivation. It repeats [`TxnId::posting_id`](drachma_protocol::ids::TxnId::posting_id) on purpose:
/// if that changed, new pages would grow, but old ones would keep their rows. Other fields are hashes, too, but most
/// need SHA-256, and each read of a page would compute them for all its rows.
#[derive(Clone, Copy)]
struct Derivation {
    /// The distance from the start of the transaction's id to the end of the row.
    from_end: u8,
    /// The length of that id.
    len: u8,
    /// The index of the operation.
    index: u8,
}

impl Derivation {
    fn from_number(number: u64) -> Derivation {
        let [index, len, from_end, ..] = number.to_le_bytes();
        Derivation { from_end, len, index }
    }

    fn to_number(self) -> u64 {
        u32::from_le_bytes([self.index, self.len, self.from_end, 0]).into()
    }

    /// The encoded id; `None` if the row has no such range.
    fn id(self, row: &[u8]) -> Option<[u8; ID_BYTES]> {
        let len = usize::from(self.len);
        let txn = row[row.len().checked_sub(self.from_end.into())?..].get(..len).filter(|_| len <= MAX_TXN_BYTES)?;
        let mut pair = [PAIR; MAX_TXN_BYTES + 2];
        pair[1..=len].copy_from_slice(txn);
        pair[len + 1] = self.index;
        let mut id = [0; ID_BYTES];
        id[..2].copy_from_slice(&[BIN8, 16]);
        id[2..].copy_from_slice(&xxh3_128(&pair[..len + 2]).to_be_bytes());
        Some(id)
    }
}
