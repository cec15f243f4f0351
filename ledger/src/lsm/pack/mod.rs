//! Packs the pages of compressed files, and unpacks them to exactly the same bytes.
//!
//! | bytes | content |
//! |---|---|
//! | 0..8 | the checksum of the unpacked page |
//! | 8 | its [`Packing`] |
//! | 9..13 | the size of the next part before LZ4, little-endian |
//! | 13.. | the page in that packing, compressed with LZ4 (block format) |
//!
//! A page that unpacks to other bytes could hide an outcome, and a retry would then pay again. Three rules prevent it:
//!
//! - **Unpacking never changes**, and test vectors pin it. It uses nothing but the packed page: no setting, no type of
//!   a row, and no derivation from another module. The packer's choices are not part of the format, and may improve.
//! - The packer unpacks its result, and uses [`Packing::Plain`] if that differs.
//! - Every read compares the unpacked page with its checksum. If they differ, the page is a hole.
//!
//! The checksums have no key, so they find damage and faulty builds. They cannot stop someone who can write to the data
//! directory from replacing a page together with its checksums.

mod columns;
mod entries;
mod numbers;
#[cfg(test)]
pub(crate) mod tests;

use drachma_protocol::planted::planted;
use lz4_flex::block::{compress_prepend_size, decompress, uncompressed_size};
use xxhash_rust::xxh3::xxh3_64;

/// No byte of LZ4 stands for more bytes than this.
const MAX_LZ4_RATIO: usize = 255;

/// How a page is rearranged before LZ4. Files store these numbers.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Packing {
    /// It stays as it is.
    Plain = 0,
    /// The rows of a log are stored by columns.
    Columns = 1,
    /// The entries of an attribute index are stored as differences.
    Entries = 2,
}

impl Packing {
    pub const ALL: [Packing; 3] = [Packing::Plain, Packing::Columns, Packing::Entries];

    /// The rearranged page; `None` if it must stay as it is.
    fn apply(self, page: &[u8]) -> Option<Vec<u8>> {
        match self {
            Packing::Plain => None,
            Packing::Columns => columns::pack(page),
            Packing::Entries => entries::pack(page),
        }
    }

    /// The reverse of [`apply`](Self::apply); `None` if the bytes cannot come from it.
    fn undo(self, bytes: &[u8]) -> Option<Vec<u8>> {
        match self {
            Packing::Plain => None,
            Packing::Columns => columns::unpack(bytes),
            Packing::Entries => entries::unpack(bytes),
        }
    }
}

/// Appends a packed page to `out`. It takes any bytes, in linear time, and stores them plain if they do not suit the
/// `wanted` packing.
pub fn pack(page: &[u8], wanted: Packing, out: &mut Vec<u8>) {
    let is_exact = |bytes: &Vec<u8>| wanted.undo(bytes).is_some_and(|again| again == page);
    let rearranged = wanted.apply(page).filter(|bytes| is_exact(bytes) || planted!(Bug::UnpackingUnchecked));
    let packing = if rearranged.is_some() { wanted } else { Packing::Plain };
    out.extend_from_slice(&xxh3_64(page).to_be_bytes());
    out.push(packing as u8);
    out.extend_from_slice(&compress_prepend_size(rearranged.as_deref().unwrap_or(page)));
}

/// The page that was packed; `None` if the bytes are malformed, or give a page with another checksum.
pub fn unpack(packed: &[u8]) -> Option<Vec<u8>> {
    let (checksum, rest) = packed.split_first_chunk()?;
    let (number, rest) = rest.split_first()?;
    let packing = Packing::ALL.into_iter().find(|packing| *packing as u8 == *number)?;
    let (size, lz4) = uncompressed_size(rest).ok()?;
    if size > lz4.len().saturating_mul(MAX_LZ4_RATIO) {
        return None;
    }
    let bytes = decompress(lz4, size).ok()?;
    let page = if packing == Packing::Plain { bytes } else { packing.undo(&bytes)? };
    let is_intact = xxh3_64(&page) == u64::from_be_bytes(*checksum);
    (is_intact || planted!(Bug::UnpackingUnchecked)).then_some(page)
}
