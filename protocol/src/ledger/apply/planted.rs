//! Functions for planted bugs in this module. Not part of other builds.

use super::needs::effects_in;
use super::transfer::alone;
use crate::ids::TxnId;
use crate::ledger::commit::Participation;
use crate::ledger::shards::evaluate::evaluate_prepared;
use crate::ledger::state::LedgerState;
use crate::ledger::users::UserNumber;
use crate::message::output::CommandResult;
use crate::model::{Expire, Outcome, Reason};
use crate::time::{Date, Span};

/// Prepared attempts are released after this time.
const PATIENCE: Span = Span::from_millis(2_000);

/// Releases the locks of transactions that were prepared for other groups long before `now`.
pub(super) fn lose_holds(state: &mut LedgerState, now: Date) {
    for txn in state.commits.prepared_for_others(state.shards.group(), now, PATIENCE) {
        state.let_go(txn);
    }
}

/// Posts the transfer with this id a second time.
pub(super) fn post_again(state: &mut LedgerState, txn: TxnId) {
    let transfer = state
        .history
        .posted()
        .rows(0..u64::MAX)
        .map(|(_, row)| row.posted.transfer)
        .find(|other| TxnId::from(other) == txn);
    if let Some(transfer) = transfer
        && let Ok(effects) = effects_in(state, state.shards.scope(None), &transfer)
    {
        state.post_all(&[alone(&transfer, transfer.checksum(), &effects)], state.clock.stamp(UserNumber::NONE), None);
    }
}

/// Writes the keys of a transaction before it is decided.
pub(super) fn write_prepared(state: &mut LedgerState, held: &Participation) {
    if let Some(transaction) = held.action.transaction() {
        let writes = evaluate_prepared(held.scope(&state.shards), transaction).writes;
        state.execute(held.txn, transaction, Some(held.listed(&state.shards)), writes, &[], state.clock.stamp(held.by));
    }
}

/// Cancels an id without looking for an operation in progress.
pub(super) fn cancel_unseen(state: &mut LedgerState, txn: TxnId) -> CommandResult {
    let cancelled = Outcome::Rejected(Reason::Cancelled);
    state.record(txn, None, cancelled, UserNumber::NONE);
    CommandResult::Outcome(cancelled)
}

/// Ends an expired pending transfer in this group only. Returns true, because there was one.
pub(super) fn expire_here(state: &mut LedgerState, expire: Expire) -> bool {
    state.end_expired(expire.named(), None, state.clock.date);
    true
}

/// Gives the id of a denied transfer an outcome.
pub(super) fn record_denial(state: &mut LedgerState, txn: TxnId, by: UserNumber) {
    if state.view().outcome(txn).is_none() && !state.is_under_way(txn) {
        state.record(txn, None, Outcome::Rejected(Reason::Cancelled), by);
    }
}
