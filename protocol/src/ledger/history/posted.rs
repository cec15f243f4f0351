//! Posted transfers: immutable rows in posting order.
//!
//! If a transfer was posted on its own, the row is also the outcome of its id, and there is no other record
//! ([`outcomes`](super::outcomes)).

use super::History;
use crate::ids::TxnId;
use crate::ledger::digest::RowHasher;
use crate::ledger::history::attribute::Attribute;
use crate::ledger::section::Fault;
use crate::ledger::users::UserNumber;
use crate::lsm::attribute_index::Indexed;
use crate::model::{Posted, Sides};
use crate::time::Date;
use crate::wire::codec::{to_vec, wire_struct};

/// A posted transfer.
#[derive(Clone, Copy)]
pub(crate) struct PostedRow {
    pub(crate) posted: Posted,
    /// Whether the row is also the outcome of the transfer's id.
    pub(crate) named: bool,
    /// The user who asked for it.
    pub(crate) by: UserNumber,
}
wire_struct!(PostedRow { posted, named, by });

impl Indexed for PostedRow {
    type Attribute = Attribute;

    const BEFORE_ID: usize = 3;

    fn attributes(&self) -> impl Iterator<Item = Attribute> {
        self.posted.attributes()
    }

    fn date(&self) -> Date {
        self.posted.posted_at
    }

    fn ledger(&self) -> u32 {
        self.posted.transfer.ledger
    }

    fn id(&self) -> Option<TxnId> {
        self.named.then(|| TxnId::from(&self.posted.transfer))
    }
}

impl History {
    /// Appends a posted transfer; `checksum` is that of the transfer.
    pub(crate) fn push_posted(&mut self, row: &PostedRow, checksum: u128) {
        let sides = match row.posted.sides {
            Sides::Debit => 1,
            Sides::Credit => 2,
            Sides::Both => 3,
        };
        // Most transfers have no transaction, and the fixed-size row has no room for it, so mix it into the checksum.
        let checksum =
            row.posted.transaction.map_or(checksum, |txn| xxhash_rust::xxh3::xxh3_128(&to_vec(&(txn, checksum))));
        let packer = RowHasher::new(b'p')
            .put(&self.posted.len().to_be_bytes())
            .put(&checksum.to_be_bytes())
            .put(&[sides | u8::from(row.named) << 2])
            .put(&row.posted.posted_at.0.to_be_bytes())
            .put(&row.by.0.to_be_bytes());
        self.posted.push(row, packer.hash());
    }

    /// Loads the next row of a snapshot.
    pub(crate) fn load_posted(&mut self, row: &PostedRow) -> Result<(), Fault> {
        if row.named && self.outcome(TxnId::from(&row.posted.transfer)).is_some() {
            return Err("an id twice");
        }
        self.push_posted(row, row.posted.transfer.checksum());
        Ok(())
    }
}
