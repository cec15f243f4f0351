//! The outcomes of transactions with their blame, and the records of names.
//!
//! A name has one outcome because it has one identity, whose home decides as for any id. Everything that moves, pins or looks
//! up an outcome therefore works for names, too. Only the home adds the record, in the same step as the outcome.

use super::transfer::record_with;
use crate::ids::TxnId;
use crate::ledger::history::footprint::Footprint;
use crate::ledger::history::records::EncodedRecord;
use crate::ledger::state::LedgerState;
use crate::ledger::users::Stamp;
use crate::message::client::TransactionDone;
use crate::model::{ContentDigest, Decision, Outcome, Reason, Record, Rejection, Transaction, TransferResult, TxnName};
use crate::planted::{Bug, planted};

/// Gives a transaction its outcome at its home, and its name a record. Returns the decision if it has a name. `transaction` is
/// `None` for other actions, `rejection` for a commit. `prepared` is a record of it that was made in advance, for a guessed
/// decision.
pub(super) fn settle(
    state: &mut LedgerState,
    (digest, transaction): (ContentDigest, Option<&Transaction>),
    rejection: Option<Rejection>,
    prepared: Option<&EncodedRecord>,
    footprint: Option<Footprint>,
    stamp: Stamp,
) -> Option<Decision> {
    let decision = Decision::of(rejection, stamp.date);
    let prepared = prepared.filter(|record| record.is_for(decision));
    let made = transaction.filter(|_| prepared.is_none()).and_then(|it| Record::of(it, decision));
    let made = made.map(|record| EncodedRecord::of(&record));
    let record = prepared.or(made.as_ref());
    record_with(state, stamp.txn, Some(digest), rejection, record, footprint, stamp);
    record.map(|_| decision)
}

/// Cancels an id or a name that has no outcome, whatever its content. Returns the result for clients that wait for it.
pub(super) fn cancel(state: &mut LedgerState, name: Option<TxnName>, stamp: Stamp) -> TransactionDone {
    let record = name.map(|name| Record::cancelled(name, stamp.date));
    let encoded = record.as_ref().map(EncodedRecord::of);
    let encoded = planted!(Bug::CancelWithoutRecord => None, else encoded);
    record_with(state, stamp.txn, None, Some(Reason::Cancelled.into()), encoded.as_ref(), None, stamp);
    let result = TransferResult::Done(Outcome::Rejected(Reason::Cancelled));
    TransactionDone { decision: record.map(|record| record.decision), ..result.into() }
}

/// The decision for a repeat that has found this outcome; `None` without a name, and for other content.
pub(super) fn repeated(state: &LedgerState, txn: TxnId, outcome: Outcome) -> Option<Decision> {
    if !txn.first.is_name_home() || outcome == Outcome::Rejected(Reason::IdConflict) {
        return None;
    }
    let decision = state.history.decision(txn)?;
    Some(planted!(Bug::RepeatRedated => Decision { at: state.clock.date, ..decision }, else decision))
}
