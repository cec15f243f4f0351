//! The outcomes of ids, which make requests idempotent. An outcome is final.
//!
//! A transfer posted on its own, by far the most frequent case, needs no separate record: its row in the
//! [log](super::posted) is its outcome. Every other outcome has a row here.
//!
//! A lookup finds two kinds of row, and ignores all others, even if they are still on disk:
//!
//! - A row that counts for the id's first account. It moves with the account, so that the new owner recognises retries.
//! - A *pinned* row, which the group wrote as a participant for another home. It stays here forever, because a
//!   duplicate prepare or decision can arrive at any time.

use bytes::Bytes;
use drachma_protocol::ids::TxnId;
use drachma_protocol::model::{
    ContentDigest, Decision, Operation, Outcome, OutcomeChange, Reason, Rejection, RejectionCause, Transfer, checksum,
};
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Date, Moment, Timestamp};
use drachma_protocol::wire::codec::{Decode, Reader, to_vec, wire_struct};

use super::footprint::Footprint;
use super::linked::HistoryLog;
use super::posted::PostedRow;
use super::prefetch::HistoryLookup;
use super::records::{self, EncodedRecord};
use super::row_owners::{RowOrigin, RowOwners};
use super::{History, count_row_of};
use crate::digest::RowHasher;
use crate::history::attribute::Attribute;
use crate::lsm::attribute_index::Indexed;
use crate::lsm::catch_holes;
use crate::users::{Stamp, UserNumber};

/// The recorded outcome of an id, compared with the content of a transaction.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum PriorOutcome {
    /// The id has no outcome.
    Open,
    /// This content has committed here.
    Committed,
    /// This content was rejected, or the id was cancelled.
    Rejected(Reason),
    /// The id has an outcome with other content.
    Conflict,
}

impl PriorOutcome {
    /// The answer to a request with this content, if there is one, and whether it is replayed.
    pub(crate) fn answer(self) -> Option<(Outcome, bool)> {
        match self {
            PriorOutcome::Open => None,
            PriorOutcome::Committed => Some((Outcome::Committed, true)),
            PriorOutcome::Rejected(reason) => Some((Outcome::Rejected(reason), true)),
            PriorOutcome::Conflict => Some((Outcome::Rejected(Reason::IdConflict), false)),
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct OutcomeRow {
    pub(crate) digest: ContentDigest,
    /// Whether the outcome applies to any content, because the content is unknown or irrelevant.
    pub(crate) matches_any: bool,
    pub(crate) outcome: Outcome,
    pub(crate) at: Moment,
    /// For an operation with its own id: the enclosing transaction, so that no cut separates the two.
    pub(crate) within: Option<TxnId>,
    /// The number of transfers that the group had posted by then. The transaction's own are the last of these.
    pub(crate) posted: u64,
    /// The number of rows in the log of [records] by then. Its own record, if it has one, begins there.
    pub(crate) records: u64,
    /// The user who asked for the operation, or cancelled it.
    pub(crate) by: UserNumber,
    /// Whether the group has recorded it as a participant for another home.
    pub(crate) is_pinned: bool,
    /// The number of the [ownership period](super::row_owners::OwnershipPeriod) that imported it; 0 if it was written
    /// here.
    pub(crate) period: u64,
    /// For a rejection: its cause.
    pub(crate) blame: Option<RejectionCause>,
    /// For the commit of a transaction with operations, unless it comes from a backup.
    pub(crate) footprint: Option<Footprint>,
    /// Whether it is the commit of a transfer within a named transaction, which is the form of every reversal. The
    /// digest cannot tell that from a hold or a release under the same id.
    pub(crate) is_reversal: bool,
}
wire_struct!(OutcomeRow {
    digest, matches_any, outcome, at, within, posted, records, by, is_pinned, period; blame, footprint, is_reversal
});

impl OutcomeRow {
    pub(crate) fn origin(&self, position: u64) -> RowOrigin {
        RowOrigin { log: HistoryLog::Ids, position, period: self.period }
    }

    pub(crate) fn to_change(&self, id: TxnId, record: Option<Bytes>) -> OutcomeChange {
        OutcomeChange {
            id,
            outcome: self.outcome,
            digest: (!self.matches_any).then_some(self.digest),
            blame: self.blame,
            record,
        }
    }

    /// Whether a lookup of the id may use this row.
    pub(crate) fn answers_lookups(&self, txn: TxnId, position: u64, row_owners: &RowOwners) -> bool {
        self.is_pinned || row_owners.needs(txn.first, self.origin(position))
    }
}

pub(crate) type OutcomeWithId = (TxnId, OutcomeRow);

impl Indexed for OutcomeWithId {
    type Attribute = Attribute;

    // A snapshot repeats the rows whose ids are not in a run, and named payments need one about this often.
    const WEIGHT: usize = 4;

    const BEFORE_ID: usize = 2;

    /// Outcomes have no date attribute, because they are only found by id.
    fn date(&self) -> Date {
        Date(0)
    }

    fn timestamp(&self) -> Option<Timestamp> {
        Some(self.1.at.timestamp)
    }

    fn attributes(&self) -> impl Iterator<Item = Attribute> {
        std::iter::empty()
    }

    fn id(&self) -> Option<TxnId> {
        Some(self.0)
    }

    fn id_in(row: &[u8]) -> Option<TxnId> {
        let mut reader = Reader::new(row);
        Some(reader.array_of(2).and_then(|()| TxnId::decode(&mut reader)).expect("rows in the log decode"))
    }
}

/// The row that holds an id's outcome.
pub(crate) enum StoredOutcome {
    Row(OutcomeRow),
    Posted(PostedRow),
}

impl StoredOutcome {
    /// Whether it has come from a backup, or with its shard from another group.
    pub(crate) fn is_imported(&self) -> bool {
        match self {
            StoredOutcome::Row(OutcomeRow { period, .. }) | StoredOutcome::Posted(PostedRow { period, .. }) => {
                *period != 0
            }
        }
    }
}

impl History {
    /// Finds the row that holds an id's outcome.
    pub(crate) fn find(&self, txn: TxnId) -> Option<StoredOutcome> {
        self.prefetch.check(HistoryLookup::Outcome(txn));
        find(self, txn)
    }

    /// The outcome of an id, whatever its content.
    pub(crate) fn outcome(&self, txn: TxnId) -> Option<Outcome> {
        self.outcome_by(txn).map(|(outcome, _)| outcome)
    }

    pub(crate) fn outcome_by(&self, txn: TxnId) -> Option<(Outcome, UserNumber)> {
        Some(match self.find(txn)? {
            StoredOutcome::Row(row) => (row.outcome, row.by),
            StoredOutcome::Posted(row) => (Outcome::Committed, row.by),
        })
    }

    /// The outcome of an id with its cause and date. A pinned row has the same as that of the home.
    pub(crate) fn decision(&self, txn: TxnId) -> Option<Decision> {
        Some(match self.find(txn)? {
            StoredOutcome::Row(row) => Decision { outcome: row.outcome, blame: row.blame, at: row.at.date },
            StoredOutcome::Posted(row) => Decision::of(None, row.posted.posted_at),
        })
    }

    /// The outcome of an id, compared with this content.
    pub(crate) fn prior_outcome(&self, txn: TxnId, digest: ContentDigest) -> PriorOutcome {
        compare(self, txn, |posted| posted.digest() == digest, || digest)
    }

    /// The outcome of a plain transfer's id. The transfer is compared with its posted row field by field, so only the
    /// retry of a rejected transfer, or of one with a separate outcome, pays for a digest.
    pub(crate) fn prior_transfer_outcome(&self, transfer: &Transfer) -> PriorOutcome {
        compare(self, TxnId::from(transfer), |posted| posted == transfer, || transfer.digest())
    }

    /// Records a rejection, or with `None` a commit, at the id's home. It must be the first outcome of the id. A name
    /// also gets its `record`. Returns the [checksum] of both.
    pub(crate) fn record(
        &mut self,
        txn: TxnId,
        digest: Option<ContentDigest>,
        rejection: Option<Rejection>,
        record: Option<&EncodedRecord>,
        footprint: Option<Footprint>,
        stamp: Stamp,
    ) -> u128 {
        let row = OutcomeRow { footprint, ..new_row(self, txn, digest, rejection, stamp) };
        self.record_row(txn, row, record)
    }

    /// Records the commit of an operation under its own id. Returns the [checksum].
    pub(crate) fn record_nested(&mut self, own_id: TxnId, operation: &Operation, stamp: Stamp) -> u128 {
        let is_reversal = stamp.txn.first.is_name_home() && matches!(operation, Operation::Transfer(_));
        let row = OutcomeRow { is_reversal, ..new_row(self, own_id, Some(operation.digest()), None, stamp) };
        self.record_row(own_id, row, None)
    }

    fn record_row(&mut self, txn: TxnId, row: OutcomeRow, record: Option<&EncodedRecord>) -> u128 {
        assert_open(self, txn);
        let with_id = (txn, row);
        push(self, &with_id);
        let (_, row) = with_id;
        let sum = checksum::of_outcome(row.at, row.within.unwrap_or(txn), &row.to_change(txn, None));
        sum.wrapping_add(record.map_or(0, |record| record.store(self, txn, &row)))
    }

    /// Records an outcome that another group has decided. A commit gets a pinned row even if the id already has a row
    /// here, because that one leaves with the id's first account.
    pub(crate) fn pin(
        &mut self,
        txn: TxnId,
        digest: Option<ContentDigest>,
        rejection: Option<Rejection>,
        footprint: Option<Footprint>,
        stamp: Stamp,
    ) {
        if rejection.is_none() || self.find(txn).is_none() {
            let row = OutcomeRow { is_pinned: true, footprint, ..new_row(self, txn, digest, rejection, stamp) };
            let hash = hash(txn, &row);
            self.outcomes.push(&(txn, row), hash);
        }
    }
}

fn find(history: &History, txn: TxnId) -> Option<StoredOutcome> {
    let History { posted, outcomes, row_owners, .. } = history;
    let other = || outcomes.find(txn, |position, (_, row)| row.answers_lookups(txn, position, row_owners));
    let posted = posted.find(txn, |position, row| row.answers_lookups(position, row_owners));
    posted.map(StoredOutcome::Posted).or_else(|| other().map(|(_, row)| StoredOutcome::Row(row)))
}

/// Asserts that an id has no outcome. No result depends on that, so it needs no prefetch, and passes at a hole.
pub(crate) fn assert_open(history: &History, txn: TxnId) {
    assert!(catch_holes(|| find(history, txn).is_none()) != Ok(false), "an outcome is final");
}

fn compare(
    history: &History,
    txn: TxnId,
    is_same: impl Fn(&Transfer) -> bool,
    digest: impl Fn() -> ContentDigest,
) -> PriorOutcome {
    match history.find(txn) {
        None => PriorOutcome::Open,
        Some(StoredOutcome::Posted(row)) if !is_same(&row.posted.transfer) => PriorOutcome::Conflict,
        Some(StoredOutcome::Posted(_)) => PriorOutcome::Committed,
        Some(StoredOutcome::Row(row)) if !row.matches_any && row.digest != digest() => PriorOutcome::Conflict,
        Some(StoredOutcome::Row(OutcomeRow { outcome: Outcome::Committed, .. })) => PriorOutcome::Committed,
        Some(StoredOutcome::Row(OutcomeRow { outcome: Outcome::Rejected(reason), .. })) => {
            PriorOutcome::Rejected(reason)
        }
    }
}

/// Adds the outcome of an id that arrives with its first account, and its encoded record if it is a name.
pub(crate) fn import(history: &mut History, txn: TxnId, row: OutcomeRow, record: Option<&Bytes>) {
    let row = OutcomeRow { posted: history.posted.len(), records: history.records.len(), is_pinned: false, ..row };
    let with_id = (txn, row);
    push(history, &with_id);
    if let Some(record) = record {
        records::import(history, txn, &with_id.1, record);
    }
}

fn new_row(
    history: &History,
    txn: TxnId,
    digest: Option<ContentDigest>,
    rejection: Option<Rejection>,
    stamp: Stamp,
) -> OutcomeRow {
    let Decision { outcome, blame, .. } = Decision::of(rejection, stamp.date);
    let blame = planted!(Bug::BlameNotStored => None, else blame);
    assert!(outcome != Outcome::Rejected(Reason::IdConflict), "a conflict is not recorded");
    // Outcomes of cancels apply to any content: either the id was unknown, or the cancel ended whatever was in
    // progress.
    let matches_any = digest.is_none() || outcome == Outcome::Rejected(Reason::Cancelled);
    let digest = digest.unwrap_or_default();
    let posted = history.posted.len();
    let within = planted!(Bug::NestedOutcomeAlone => None, else Some(stamp.txn).filter(|whole| *whole != txn));
    OutcomeRow {
        digest,
        matches_any,
        outcome,
        at: stamp.moment(),
        within,
        posted,
        records: history.records.len(),
        by: stamp.by,
        is_pinned: false,
        period: 0,
        blame,
        footprint: None,
        is_reversal: false,
    }
}

fn push(history: &mut History, with_id: &OutcomeWithId) {
    let (txn, row) = with_id;
    count_row_of(history, txn.first, row.origin(history.outcomes.len()));
    history.outcomes.push(with_id, hash(*txn, row));
}

pub(super) fn hash(txn: TxnId, row: &OutcomeRow) -> u128 {
    let tag = match row.outcome {
        Outcome::Committed => 0,
        Outcome::Rejected(reason) => reason as u8 + 1,
    };
    let within = row.within.map_or(0, |whole| xxhash_rust::xxh3::xxh3_128(&to_vec(&whole)));
    let blame = row.blame.map_or(0, |blame| xxhash_rust::xxh3::xxh3_128(&to_vec(&blame)));
    let details = within ^ blame ^ row.footprint.as_ref().map_or(0, Footprint::checksum);
    RowHasher::new(b'i')
        .put(&txn.id.0.to_be_bytes())
        .put(&txn.first.0.to_be_bytes())
        .put(
            &(row.digest.checksum() ^ details ^ (u128::from(row.records) << 64 | u128::from(row.period))).to_be_bytes(),
        )
        .put(&[tag, u8::from(row.matches_any) | u8::from(row.is_pinned) << 1 | u8::from(row.is_reversal) << 2])
        .put(&row.at.date.0.to_be_bytes())
        .put(&row.at.timestamp.0.to_be_bytes())
        .put(&row.posted.to_be_bytes())
        .put(&row.by.0.to_be_bytes())
        .hash()
}
