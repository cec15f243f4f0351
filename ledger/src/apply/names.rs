//! Records the outcome of a transaction and, if it has a name, its record.
//!
//! A name maps to one transaction id, whose home decides it like any other id. So a name has one outcome, and all code
//! that moves, pins or looks up outcomes works for names, too. Only the home stores the record, in the same step as the
//! outcome.

use drachma_protocol::ids::TxnId;
use drachma_protocol::message::client::TransactionDone;
use drachma_protocol::model::{
    ContentDigest, Decision, Outcome, Reason, Record, Rejection, Transaction, TransferResult, TxnName,
};
use drachma_protocol::planted::planted;

use super::transfer::store_outcome;
use crate::history::footprint::Footprint;
use crate::history::records::EncodedRecord;
use crate::state::LedgerState;
use crate::users::Stamp;

/// Stores a transaction's outcome at its home. If it has a name, also stores its record and returns the decision.
///
/// `transaction` is `None` for other kinds of action, and `rejection` is `None` for a commit. `cached` is a record that
/// was encoded in advance, and is used only if it predicted the outcome.
pub(super) fn record_decision(
    state: &mut LedgerState,
    digest: ContentDigest,
    transaction: Option<&Transaction>,
    rejection: Option<Rejection>,
    cached: Option<&EncodedRecord>,
    footprint: Option<Footprint>,
    stamp: Stamp,
) -> Option<Decision> {
    let decision = Decision::of(rejection, stamp.date);
    let cached = cached.and_then(|record| record.with_decision(decision));
    let encoded = match transaction {
        Some(transaction) if cached.is_none() => Record::of(transaction, decision),
        _ => None,
    };
    let encoded = encoded.map(|record| EncodedRecord::of(&record));
    let record = cached.as_deref().or(encoded.as_ref());
    store_outcome(state, stamp.txn, Some(digest), rejection, record, footprint, stamp);
    record.map(|_| decision)
}

/// Cancels an id or a name that has no outcome, whatever its content. Returns the result for clients that wait for it.
pub(super) fn cancel(state: &mut LedgerState, name: Option<TxnName>, stamp: Stamp) -> TransactionDone {
    let record = name.map(|name| Record::cancelled(name, stamp.date));
    let encoded = record.as_ref().map(EncodedRecord::of);
    let encoded = planted!(Bug::CancelWithoutRecord => None, else encoded);
    store_outcome(state, stamp.txn, None, Some(Reason::Cancelled.into()), encoded.as_ref(), None, stamp);
    let result = TransferResult::Done(Outcome::Rejected(Reason::Cancelled));
    TransactionDone { decision: record.map(|record| record.decision), ..result.into() }
}

/// The original decision, for a retry that has found `outcome`. `None` if the transaction has no name, or the retry has
/// different content.
pub(super) fn stored_decision(state: &LedgerState, txn: TxnId, outcome: Outcome) -> Option<Decision> {
    if !txn.first.is_name_home() || outcome == Outcome::Rejected(Reason::IdConflict) {
        return None;
    }
    let decision = state.history.decision(txn)?;
    Some(planted!(Bug::RepeatRedated => Decision { at: state.clock.date, ..decision }, else decision))
}
