//! Snapshot sections: encodable rows that a digest covers.

use std::sync::Arc;

use drachma_protocol::wire::codec::Encode;

use crate::catalog::CatalogRow;
use crate::digest::DigestSum;

/// A description of what is wrong with a row of a snapshot.
pub(crate) type InvalidRow = &'static str;

/// The rows of a section.
pub(crate) trait SectionRows: Send + Sync {
    fn parts(&self) -> usize {
        1
    }

    fn len(&self, part: usize) -> usize;

    fn encode(&self, part: usize, row: usize, out: &mut Vec<u8>);

    /// Adds a row to the digest of the state. Not needed if the table maintains the sum itself.
    fn digest(&self, _part: usize, _row: usize, _sum: &mut DigestSum) {}
}

/// A row of a section that is a list.
pub(crate) trait SectionRow: Encode + Send + Sync {
    /// Adds the row to the digest of the state. Not needed if the table maintains the sum itself.
    fn digest(&self, sum: &mut DigestSum);
}

/// The catalog has its own sum.
impl SectionRow for CatalogRow {
    fn digest(&self, _: &mut DigestSum) {}
}

impl<T: SectionRow> SectionRow for Arc<T> {
    fn digest(&self, sum: &mut DigestSum) {
        (**self).digest(sum);
    }
}

impl<T: SectionRow> SectionRows for Vec<T> {
    fn len(&self, _part: usize) -> usize {
        self.as_slice().len()
    }

    fn encode(&self, _part: usize, row: usize, out: &mut Vec<u8>) {
        self[row].encode(out);
    }

    fn digest(&self, _part: usize, row: usize, sum: &mut DigestSum) {
        self[row].digest(sum);
    }
}
