//! The outcomes of transactions with their blame, and the records of names.
//!
//! A name has one outcome because it has one identity, whose home decides as for any id. Everything that moves, pins or looks
//! up an outcome therefore works for names, too. Only the home adds the record, in the same step as the outcome.

use crate::ids::TxnId;
use crate::ledger::shards::own;
use crate::ledger::state::LedgerState;
use crate::ledger::users::Stamp;
use crate::message::client::TransactionDone;
use crate::model::{ContentDigest, Decision, Outcome, Reason, Record, Rejection, Transaction, TransferResult, TxnName};
use crate::planted::{Bug, planted};

/// Gives a transaction its outcome at its home, and its name a record. Returns the decision if it has a name. `transaction` is
/// `None` for other actions, `rejection` for a commit.
pub(super) fn settle(
    state: &mut LedgerState,
    (digest, transaction): (ContentDigest, Option<&Transaction>),
    rejection: Option<Rejection>,
    stamp: Stamp,
) -> Option<Decision> {
    let decision = Decision::of(rejection, stamp.date);
    state.record(stamp.txn, Some(digest), rejection, stamp);
    let record = Record::of(transaction?, decision)?;
    add_record(state, stamp.txn, &record);
    Some(decision)
}

fn add_record(state: &mut LedgerState, txn: TxnId, record: &Record) {
    let checksum = state.history.add_record(txn, record, state.clock.level());
    own::count_outcome(&mut state.shards, txn, checksum);
}

/// Cancels an id or a name that has no outcome, whatever its content. Returns the result for clients that wait for it.
pub(super) fn cancel(state: &mut LedgerState, name: Option<TxnName>, stamp: Stamp) -> TransactionDone {
    state.record(stamp.txn, None, Some(Reason::Cancelled.into()), stamp);
    let record = name.map(|name| Record::cancelled(name, stamp.date));
    if let Some(record) = &record {
        planted!(Bug::CancelWithoutRecord => {}, else add_record(state, stamp.txn, record));
    }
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
