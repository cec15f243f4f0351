//! Reads single rows of the history: records, labels, pending transfers and outcomes.
//!
//! Each may need pages from the disk, and a record may be large. So a query has a budget, and the reads beyond it are
//! answered with `Later`.

use drachma_protocol::ids::{AccountId, TxnId};
use drachma_protocol::model::{
    Grant, Operation, Outcome, RECORD_LIMIT, REPLIES_LIMIT, Record, RecordReply, Reply, Subject,
};
use drachma_protocol::wire::codec::Nothing;

use super::holds;
use super::read::{LedgerQueryResult, lookup};
use crate::admission::locks::Lock;
use crate::history::outcomes::OutcomeWithId;
use crate::history::transitions;
use crate::lsm::attribute_index::within_budget;
use crate::shards::accounts::AccountLookup;
use crate::state::{LedgerState, LedgerView};

/// The bytes of a query's replies after which no further row is read. Any row fits the rest.
const REPLY_BYTES_LIMIT: usize = REPLIES_LIMIT / 2;
const _: () = assert!(2 * RECORD_LIMIT < REPLY_BYTES_LIMIT);

/// Whether an in-doubt transaction may change the answer. Records of names never wait: this group decides them, so no
/// client can know more.
fn is_in_doubt(state: &LedgerState, operation: &Operation) -> bool {
    let is_locked = |txn: &TxnId| state.admission.is_locked(&Lock::Pending(*txn));
    match operation {
        Operation::Label(account) => state.is_being_created(*account),
        Operation::ReadHold(txn) => is_locked(txn),
        Operation::Outcome(txn) => is_locked(txn) || state.commits.is_in_progress(*txn),
        _ => false,
    }
}

/// Reads a row for a query whose replies take `bytes` so far. With `settled`, refuses a row that a transaction in doubt
/// may change.
pub(super) fn read(
    view: LedgerView<'_>,
    operation: &Operation,
    by: &Grant,
    settled: bool,
    row_budget: &mut usize,
    bytes: usize,
) -> Result<Reply, LedgerQueryResult> {
    let state = view.state;
    let account = operation.subjects()[0].and_then(Subject::account).unwrap_or(AccountId(0));
    let found = lookup(state, by, account);
    if found == AccountLookup::Remote {
        return Err(LedgerQueryResult::Moved);
    }
    if settled && is_in_doubt(state, operation) {
        return Err(LedgerQueryResult::InDoubt);
    }
    // A read that has begun is completed, whatever it costs.
    let mut left = usize::MAX;
    let read = || match *operation {
        Operation::Record(txn) => Reply::Record(match state.history.record_of(txn) {
            Some((record, author)) => record.shown_to(by, state.users.name(author).cloned()),
            None => RecordReply::Absent,
        }),
        Operation::ReadHold(txn) => Reply::Hold(holds::current(state, txn, txn.first).map(Box::new)),
        Operation::Outcome(txn) => Reply::Recorded(super::recorded::one(view, txn, by, &mut left).map(Box::new)),
        _ if found == AccountLookup::NotFound => Reply::Label(None),
        _ => Reply::Label(account.needs_label().then(|| transitions::label(&state.history, account)).flatten()),
    };
    let reply = if bytes < REPLY_BYTES_LIMIT { within_budget(row_budget, read) } else { None };
    *row_budget = row_budget.saturating_sub(usize::MAX - left);
    Ok(reply.unwrap_or(Reply::Later(Nothing {})))
}

impl LedgerView<'_> {
    /// The outcomes of all names whose homes are here, each with its record. For tests and checkers.
    pub fn names(self) -> Vec<(TxnId, Outcome, Option<Record>)> {
        let history = &self.state.history;
        let counts = |(position, (txn, row)): &(u64, OutcomeWithId)| {
            let is_here = history.row_owners().shard_of(txn.first, row.origin(*position)).is_some();
            txn.first.is_name_home() && !row.is_pinned && is_here
        };
        let rows = history.outcomes().rows(0..u64::MAX).filter(counts);
        rows.map(|(_, (txn, row))| (txn, row.outcome, history.record_of(txn).map(|(record, _)| record))).collect()
    }
}
