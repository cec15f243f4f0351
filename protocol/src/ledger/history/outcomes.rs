//! The outcomes of ids, kept permanently.
//!
//! A transfer posted on its own, by far the most frequent case, needs no separate record: its row in the
//! [log](super::posted) is its outcome. Every other outcome has a row here.

use super::History;
use super::posted::PostedRow;
use crate::ids::TxnId;
use crate::ledger::digest::RowHasher;
use crate::ledger::history::attribute::Attribute;
use crate::ledger::section::Fault;
use crate::ledger::users::{Stamp, UserNumber};
use crate::lsm::attribute_index::Indexed;
use crate::model::{ContentDigest, Outcome, Reason, Transfer};
use crate::time::Date;
use crate::wire::codec::wire_struct;

/// The recorded outcome of an id, compared with the content of a transaction.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Known {
    /// The id has no outcome.
    Open,
    /// This content has committed here.
    Committed,
    /// This content was rejected, or the id was cancelled.
    Rejected(Reason),
    /// The id has an outcome with other content.
    Conflict,
}

impl Known {
    /// The answer to a request with this content, if there is one, and whether it is replayed.
    pub(crate) fn answer(self) -> Option<(Outcome, bool)> {
        match self {
            Known::Open => None,
            Known::Committed => Some((Outcome::Committed, true)),
            Known::Rejected(reason) => Some((Outcome::Rejected(reason), true)),
            Known::Conflict => Some((Outcome::Rejected(Reason::IdConflict), false)),
        }
    }
}

/// The outcome of an id.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OutcomeRow {
    /// The digest of the content.
    pub(crate) digest: ContentDigest,
    /// Whether the outcome applies to any content, because the content is unknown or irrelevant.
    pub(crate) any: bool,
    pub(crate) outcome: Outcome,
    /// The date when it was recorded.
    pub(crate) at: Date,
    /// The number of transfers that the group had posted by then. The transaction's own are the last of these.
    pub(crate) posted: u64,
    /// The user who asked for the operation, or cancelled it.
    pub(crate) by: UserNumber,
}
wire_struct!(OutcomeRow { digest, any, outcome, at, posted, by });

/// An id with its outcome.
type Named = (TxnId, OutcomeRow);

impl Indexed for Named {
    type Attribute = Attribute;

    const BEFORE_ID: usize = 2;

    /// Outcomes have no date attribute, because they are only found by id.
    fn date(&self) -> Date {
        Date(0)
    }

    fn attributes(&self) -> impl Iterator<Item = Attribute> {
        std::iter::empty()
    }

    fn id(&self) -> Option<TxnId> {
        Some(self.0)
    }
}

/// The record of an id.
enum Record {
    Row(OutcomeRow),
    Posted(PostedRow),
}

impl History {
    fn find(&self, txn: TxnId) -> Option<Record> {
        self.posted.find(txn).map(Record::Posted).or_else(|| self.outcomes.find(txn).map(|(_, row)| Record::Row(row)))
    }

    /// The outcome of an id, whatever its content.
    pub(crate) fn outcome(&self, txn: TxnId) -> Option<Outcome> {
        let posted = self.posted.position(txn).map(|_| Outcome::Committed);
        posted.or_else(|| self.outcomes.find(txn).map(|(_, row)| row.outcome))
    }

    /// The outcome of an id, and its user.
    pub(crate) fn outcome_by(&self, txn: TxnId) -> Option<(Outcome, UserNumber)> {
        Some(match self.find(txn)? {
            Record::Row(row) => (row.outcome, row.by),
            Record::Posted(row) => (Outcome::Committed, row.by),
        })
    }

    /// The outcome of an id, compared with this content.
    pub(crate) fn known(&self, txn: TxnId, digest: ContentDigest) -> Known {
        self.compare(txn, |posted| posted.digest() == digest, || digest)
    }

    /// The same for a plain transfer. It is compared with its posted row field by field, so only the retry of a rejected
    /// transfer, or of one with a separate outcome, pays for a digest.
    pub(crate) fn known_transfer(&self, transfer: &Transfer) -> Known {
        self.compare(TxnId::from(transfer), |posted| posted == transfer, || transfer.digest())
    }

    fn compare(&self, txn: TxnId, is: impl Fn(&Transfer) -> bool, digest: impl Fn() -> ContentDigest) -> Known {
        match self.find(txn) {
            None => Known::Open,
            Some(Record::Posted(row)) if !is(&row.posted.transfer) => Known::Conflict,
            Some(Record::Posted(_)) => Known::Committed,
            Some(Record::Row(row)) if !row.any && row.digest != digest() => Known::Conflict,
            Some(Record::Row(OutcomeRow { outcome: Outcome::Committed, .. })) => Known::Committed,
            Some(Record::Row(OutcomeRow { outcome: Outcome::Rejected(reason), .. })) => Known::Rejected(reason),
        }
    }

    /// Records an outcome. It must be the first one of the id.
    pub(crate) fn record(
        &mut self,
        txn: TxnId,
        digest: Option<ContentDigest>,
        outcome: Outcome,
        Stamp { date: at, by }: Stamp,
    ) {
        // Outcomes of cancels apply to any content: either the id was unknown, or the cancel ended whatever was in
        // progress.
        let any = digest.is_none() || outcome == Outcome::Rejected(Reason::Cancelled);
        let row = OutcomeRow { digest: digest.unwrap_or_default(), any, outcome, at, posted: self.posted.len(), by };
        assert!(row.outcome != Outcome::Rejected(Reason::IdConflict), "a conflict is not recorded");
        assert!(self.insert(txn, row), "an outcome is final");
    }

    /// Adds a row; returns false if the id already has one.
    fn insert(&mut self, txn: TxnId, row: OutcomeRow) -> bool {
        if self.find(txn).is_some() {
            return false;
        }
        self.outcomes.push(&(txn, row), hash(txn, &row));
        true
    }

    /// Adds the outcome of an id that arrives with its shard, unless this group knows it from its own part.
    pub(crate) fn import_outcome(&mut self, txn: TxnId, row: OutcomeRow) {
        self.insert(txn, OutcomeRow { posted: self.posted.len(), ..row });
    }

    /// Loads the next row of a snapshot.
    pub(crate) fn load_outcome(&mut self, (txn, row): Named) -> Result<(), Fault> {
        if row.outcome == Outcome::Rejected(Reason::IdConflict) || !self.insert(txn, row) {
            return Err("an id twice, or with a conflict as its outcome");
        }
        Ok(())
    }
}

fn hash(txn: TxnId, row: &OutcomeRow) -> u128 {
    let tag = match row.outcome {
        Outcome::Committed => 0,
        Outcome::Rejected(reason) => reason as u8 + 1,
    };
    RowHasher::new(b'i')
        .put(&txn.id.0.to_be_bytes())
        .put(&txn.first.0.to_be_bytes())
        .put(&row.digest.checksum().to_be_bytes())
        .put(&[tag, u8::from(row.any)])
        .put(&row.at.0.to_be_bytes())
        .put(&row.posted.to_be_bytes())
        .put(&row.by.0.to_be_bytes())
        .hash()
}
