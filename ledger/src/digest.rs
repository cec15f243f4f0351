//! The state digest: an order-independent sum over rows, so that it does not depend on the memory layout.

use drachma_protocol::wire::codec::Encode;
use xxhash_rust::xxh3::xxh3_128;

/// Hashes a small row of fixed form without an allocation, because every transfer needs it.
pub(crate) struct RowHasher {
    bytes: [u8; 80],
    len: usize,
}

impl RowHasher {
    /// Begins a row of the given kind. Each kind has its own letter.
    pub(crate) fn new(kind: u8) -> RowHasher {
        let mut bytes = [0; 80];
        bytes[0] = kind;
        RowHasher { bytes, len: 1 }
    }

    /// Appends a field. A row has at most 80 bytes.
    #[inline]
    pub(crate) fn put(&mut self, field: &[u8]) -> &mut RowHasher {
        let end = self.len + field.len();
        self.bytes[self.len..end].copy_from_slice(field);
        self.len = end;
        self
    }

    pub(crate) fn hash(&self) -> u128 {
        xxh3_128(&self.bytes[..self.len])
    }
}

/// A sum over rows of any form.
#[derive(Clone, Default)]
pub(crate) struct DigestSum {
    total: u128,
    row: Vec<u8>,
}

impl DigestSum {
    pub(crate) fn add(&mut self, sum: u128) {
        self.total = self.total.wrapping_add(sum);
    }

    pub(crate) fn row(&mut self, kind: u8, fields: &[&dyn Encode]) {
        self.row.clear();
        self.row.push(kind);
        for field in fields {
            field.encode(&mut self.row);
        }
        self.total = self.total.wrapping_add(xxh3_128(&self.row));
    }

    pub(crate) fn total(&self) -> u128 {
        self.total
    }
}
