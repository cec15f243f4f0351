//! Posted transfers: immutable rows in posting order.
//!
//! If a transfer was posted on its own, the row is also the outcome of its id, and there is no other record
//! ([`outcomes`](super::outcomes)).

use drachma_protocol::ids::{AccountId, TxnId};
use drachma_protocol::model::{PostedTransfer, Sides};
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Date, Moment, Timestamp};
use drachma_protocol::wire::codec::{Decode, DecodeError, Reader, from_slice, to_vec, wire_struct};

use super::linked::HistoryLog;
use super::row_owners::{RowOrigin, RowOwners};
use super::{History, shard_for};
use crate::digest::RowHasher;
use crate::history::attribute::Attribute;
use crate::lsm::attribute_index::Indexed;
use crate::users::UserNumber;

#[derive(Clone, Copy)]
pub(crate) struct PostedRow {
    pub(crate) posted: PostedTransfer,
    /// Whether the row is also the outcome of the transfer's id.
    pub(crate) is_outcome: bool,
    /// The user who asked for it.
    pub(crate) by: UserNumber,
    /// The number of the [ownership period](super::row_owners::OwnershipPeriod) that imported it; 0 if it was written
    /// here.
    pub(crate) period: u64,
    /// Its timestamp, as the [distance](Moment::lead) from its date.
    pub(crate) lead: u64,
}
// `is_outcome` comes first, so that flushing needs only the beginning of a row.
wire_struct!(PostedRow { is_outcome, posted, by, period, lead });

impl Indexed for PostedRow {
    type Attribute = Attribute;

    const BEFORE_ID: usize = 4;
    const IS_COMPRESSED: bool = false;

    fn attributes(&self) -> impl Iterator<Item = Attribute> {
        self.posted.attributes()
    }

    fn date(&self) -> Date {
        self.posted.posted_at
    }

    fn effective(&self) -> Date {
        self.posted.effective()
    }

    fn timestamp(&self) -> Option<Timestamp> {
        Some(self.moment().timestamp)
    }

    fn ledger(&self) -> u32 {
        self.posted.transfer.ledger
    }

    fn id(&self) -> Option<TxnId> {
        self.is_outcome.then(|| TxnId::from(&self.posted.transfer))
    }

    fn id_in(row: &[u8]) -> Option<TxnId> {
        read_id(&mut Reader::new(row)).expect("rows in the log decode")
    }

    /// A transaction costs so much more than a raw transfer that packing its postings adds little.
    fn is_worth_compressing(row: &[u8]) -> bool {
        from_slice::<PostedRow>(row).is_ok_and(|row| row.posted.transaction.is_some())
    }
}

/// Reads the beginning of a row, and returns the id whose outcome it is, if any.
fn read_id(reader: &mut Reader<'_>) -> Result<Option<TxnId>, DecodeError> {
    reader.array_len()?;
    if !bool::decode(reader)? {
        return Ok(None);
    }
    // The posting begins with its transfer, and that with its id and its debit account.
    reader.array_len()?;
    reader.array_len()?;
    Ok(Some(TxnId { id: Decode::decode(reader)?, first: Decode::decode(reader)? }))
}

impl PostedRow {
    pub(crate) fn moment(&self) -> Moment {
        Moment::with_lead(self.posted.posted_at, self.lead)
    }

    pub(crate) fn origin(&self, position: u64) -> RowOrigin {
        RowOrigin { log: HistoryLog::Posted, position, period: self.period }
    }

    /// The transfer with only the sides that count. Rows left by an earlier ownership period or a cancelled move have
    /// none, or they would be listed twice.
    pub(crate) fn counted(&self, position: u64, row_owners: &RowOwners) -> Option<PostedTransfer> {
        planted!(Bug::DepartedRowsCount => return Some(self.posted), else {});
        with_sides(self.posted, |account| row_owners.shard_of(account, self.origin(position)).is_some())
    }

    /// Whether it is the outcome of a transfer that another group has coordinated. Such a row is never removed, so that
    /// a late duplicate is not posted again.
    pub(super) fn is_pinned(&self) -> bool {
        self.is_outcome && self.posted.sides == Sides::Credit
    }

    /// Whether a lookup of the transfer's id may use this row.
    pub(crate) fn answers_lookups(&self, position: u64, row_owners: &RowOwners) -> bool {
        self.is_pinned() || (self.is_outcome && row_owners.needs(self.posted.transfer.debit, self.origin(position)))
    }

    /// The row's part of the state digest. `checksum` is that of the transfer.
    pub(super) fn digest(&self, position: u64, checksum: u128) -> u128 {
        let sides = match self.posted.sides {
            Sides::Debit => 1,
            Sides::Credit => 2,
            Sides::Both => 3,
        };
        // The fixed-size hasher has no space for the transaction, which most transfers lack. Mix it into the checksum.
        let checksum =
            self.posted.transaction.map_or(checksum, |txn| xxhash_rust::xxh3::xxh3_128(&to_vec(&(txn, checksum))));
        RowHasher::new(b'p')
            .put(&position.to_be_bytes())
            .put(&checksum.to_be_bytes())
            .put(&[sides | u8::from(self.is_outcome) << 2])
            .put(&self.posted.posted_at.0.to_be_bytes())
            .put(&self.by.0.to_be_bytes())
            .put(&self.period.to_be_bytes())
            .put(&self.lead.to_be_bytes())
            .hash()
    }
}

impl History {
    /// Appends a posted transfer; `checksum` is that of the transfer.
    pub(crate) fn push_posted(&mut self, row: &PostedRow, checksum: u128) {
        self.posted.push(row, row.digest(self.posted.len(), checksum));
    }
}

/// Adds a row of a moved account, and marks its batch for compression.
pub(crate) fn import(history: &mut History, row: PostedRow) {
    add(history, row);
    history.posted.compress_on_flush();
}

/// Adds a row from another group or a backup. An id stays with its debit account, so a credit side records none.
pub(crate) fn add(history: &mut History, row: PostedRow) {
    let transfer = row.posted.transfer;
    let is_credit = row.posted.sides == Sides::Credit;
    let origin = row.origin(history.posted.len());
    let debit = if is_credit { None } else { shard_for(history, transfer.debit, origin) };
    let credit = if row.posted.sides == Sides::Debit { None } else { shard_for(history, transfer.credit, origin) };
    let shards = if debit == credit { [debit, None] } else { [debit, credit] };
    for shard in shards.into_iter().flatten() {
        history.count_row(shard);
    }
    history.push_posted(&PostedRow { is_outcome: row.is_outcome && !is_credit, ..row }, transfer.checksum());
}

/// A posted transfer with only those of its sides whose accounts satisfy `counts`; `None` if there are none.
pub(crate) fn with_sides(posted: PostedTransfer, counts: impl Fn(AccountId) -> bool) -> Option<PostedTransfer> {
    Some(PostedTransfer { sides: posted.sides.restricted_to(&posted.transfer, counts)?, ..posted })
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::TransferId;
    use drachma_protocol::model::Transfer;

    use super::*;

    #[test]
    fn the_id_at_the_beginning_of_an_encoded_row_is_that_of_the_row() {
        for (id, debit, date) in [(1, u128::MAX, 0), (u128::MAX, 300, 0), (1 << 40, 2, 7)] {
            let id = TransferId(id);
            let transfer = Transfer { id, debit: AccountId(debit), effective_at: Date(date), ..Transfer::default() };
            let posted = PostedTransfer { transfer, sides: Sides::Both, posted_at: Date(9), transaction: None };
            for is_outcome in [false, true] {
                let row = PostedRow { posted, is_outcome, by: UserNumber(3), period: 0, lead: 0 };
                let bytes = to_vec(&row);
                assert_eq!(PostedRow::id_in(&bytes), row.id());
                assert!(bytes[PostedRow::BEFORE_ID..].starts_with(&to_vec(&id)));
            }
        }
    }
}
