//! Encodes a snapshot.

use std::sync::Arc;

use drachma_protocol::planted::planted;
use drachma_protocol::wire::codec::{Decode, DecodeError, Encode, Reader, encode_array_len, encode_bin, to_vec};
use xxhash_rust::xxh3::Xxh3;

use super::{CHUNK_BYTES, End, Section, SnapshotParts};
use crate::digest::DigestSum;

/// Encodes a snapshot in chunks, each in bounded time.
pub struct SnapshotEncoder {
    parts: Arc<SnapshotParts>,
    section: Section,
    part: usize,
    row: usize,
    // Rows that are not in a chunk yet.
    buffer: Vec<u8>,
    number: u32,
    checksum: u64,
    sum: DigestSum,
    done: bool,
}

impl SnapshotEncoder {
    pub(super) fn new(parts: Arc<SnapshotParts>) -> SnapshotEncoder {
        let mut sum = DigestSum::default();
        sum.add(parts.maintained_digest);
        SnapshotEncoder {
            parts,
            section: Section::Head,
            part: 0,
            row: 0,
            buffer: Vec::new(),
            number: 0,
            checksum: 0,
            sum,
            done: false,
        }
    }

    /// The next chunk, of at most [`CHUNK_LIMIT`](super::CHUNK_LIMIT) bytes; `None` after the last.
    pub fn next_chunk(&mut self) -> Option<Vec<u8>> {
        while !self.done {
            while self.buffer.len() < CHUNK_BYTES && self.encode_row() {}
            let section = self.section;
            if self.buffer.len() < CHUNK_BYTES {
                self.next_section();
            }
            if !self.buffer.is_empty() {
                let rest = self.buffer.split_off(self.buffer.len().min(CHUNK_BYTES));
                let rows = std::mem::replace(&mut self.buffer, rest);
                let chunk = SnapshotChunk::new(self.number, section, self.checksum, &rows);
                self.number += 1;
                self.checksum = chunk.checksum;
                return Some(chunk.to_bytes());
            }
        }
        None
    }

    /// The number of chunks so far.
    pub fn chunks(&self) -> u32 {
        self.number
    }

    /// The digest of the state, available after the last chunk.
    pub fn digest(&self) -> Option<u128> {
        self.done.then(|| self.sum.total())
    }

    /// Appends the next row of the section; returns false if there is none.
    fn encode_row(&mut self) -> bool {
        let Some(rows) = self.parts.rows(self.section) else {
            let is_first = self.row == 0;
            if is_first {
                End { digest: self.sum.total() }.encode(&mut self.buffer);
                self.row = 1;
            }
            return is_first;
        };
        if is_forgotten(self.section) {
            return false;
        }
        while self.part < rows.parts() {
            if self.row < rows.len(self.part) {
                rows.encode(self.part, self.row, &mut self.buffer);
                rows.digest(self.part, self.row, &mut self.sum);
                self.row += 1;
                return true;
            }
            self.part += 1;
            self.row = 0;
        }
        false
    }

    fn next_section(&mut self) {
        let next = Section::ALL.iter().map(|(section, _)| *section).find(|section| *section > self.section);
        match next {
            Some(section) => {
                self.section = section;
                self.part = 0;
                self.row = 0;
            }
            None => self.done = true,
        }
    }
}

/// Whether a planted bug omits a section from snapshots.
pub(super) fn is_forgotten(section: Section) -> bool {
    section == Section::Held && planted!(Bug::SnapshotForgetsDoubt => true, else false)
}

pub(super) struct SnapshotChunk<'a> {
    /// Its number, from 0.
    pub(super) number: u32,
    pub(super) section: Section,
    /// The checksum of this chunk and all before it.
    pub(super) checksum: u64,
    /// The next bytes of the section's rows.
    pub(super) rows: &'a [u8],
}

impl<'a> SnapshotChunk<'a> {
    /// `before` is the checksum of the previous chunk, 0 for the first.
    pub(super) fn new(number: u32, section: Section, before: u64, rows: &'a [u8]) -> SnapshotChunk<'a> {
        SnapshotChunk { number, section, checksum: checksum(number, section, before, rows), rows }
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.rows.len() + 32);
        encode_array_len(&mut out, 4);
        self.number.encode(&mut out);
        self.section.encode(&mut out);
        self.checksum.encode(&mut out);
        encode_bin(&mut out, self.rows);
        out
    }

    /// Decodes a chunk without verifying it: see [`SnapshotChunk::follows`].
    pub(super) fn from_bytes(bytes: &'a [u8]) -> Result<SnapshotChunk<'a>, DecodeError> {
        let mut reader = Reader::new(bytes);
        reader.array_of(4)?;
        let number = u32::decode(&mut reader)?;
        let section = Section::decode(&mut reader)?;
        let chunk = SnapshotChunk { number, section, checksum: reader.uint()?, rows: reader.bin()? };
        reader.finish()?;
        Ok(chunk)
    }

    /// Whether the chunk is intact and follows one with the checksum `before`.
    pub(super) fn follows(&self, before: u64) -> bool {
        self.checksum == checksum(self.number, self.section, before, self.rows)
    }
}

fn checksum(number: u32, section: Section, before: u64, rows: &[u8]) -> u64 {
    let mut hash = Xxh3::with_seed(before);
    hash.update(&to_vec(&(number, section)));
    hash.update(rows);
    hash.digest()
}
