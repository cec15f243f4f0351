//! Functions for planted bugs in this module. Not part of other builds.

use drachma_protocol::ids::TxnId;
use drachma_protocol::model::{Expire, Operation, Outcome, Reason, Subject};
use drachma_protocol::time::{Date, Moment, Span, Timestamp};

use super::needs::effects_in_scope;
use super::transfer::standalone_posting;
use crate::commit::Participation;
use crate::output::CommandResult;
use crate::shards::evaluate::evaluate_prepared;
use crate::state::LedgerState;
use crate::users::{Stamp, UserNumber};

/// Prepared attempts are released after this time.
const TIMEOUT: Span = Span::from_millis(2_000);

/// Releases the locks of transactions that were prepared for other groups long before `now`.
pub(super) fn release_old_prepares(state: &mut LedgerState, now: Date) {
    for txn in state.commits.prepared_for_others(state.shards.group(), now, TIMEOUT) {
        state.release_attempt(txn);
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
        && let Ok(effects) = effects_in_scope(state, state.shards.scope(None), &transfer)
    {
        let stamp = state.clock.stamp(UserNumber::NONE, txn);
        state.post_all(&[standalone_posting(&transfer, transfer.checksum(), &effects)], stamp, None);
    }
}

/// Writes the keys of a transaction before it is decided.
pub(super) fn write_prepared(state: &mut LedgerState, held: &Participation) {
    if let Some(transaction) = held.action.transaction() {
        let writes = evaluate_prepared(held.scope(&state.shards), transaction).writes;
        let stamp = state.clock.stamp(held.by, held.txn);
        state.execute(transaction, Some(held.listed(&state.shards)), &held.needs.effects, writes, &[], stamp);
    }
}

/// Cancels an id without looking for an operation in progress.
pub(super) fn cancel_unseen(state: &mut LedgerState, txn: TxnId) -> CommandResult {
    let cancelled = Outcome::Rejected(Reason::Cancelled);
    let stamp = state.clock.stamp(UserNumber::NONE, txn);
    state.record_outcome(txn, None, Some(Reason::Cancelled.into()), stamp);
    CommandResult::Outcome(cancelled)
}

/// Ends an expired pending transfer in this group only. Returns true, because there was one.
pub(super) fn expire_here(state: &mut LedgerState, expire: Expire) -> bool {
    let stamp = state.clock.stamp(UserNumber::NONE, TxnId { id: expire.id, first: expire.debit });
    state.end_expired(expire.named(), None, stamp);
    true
}

/// Gives the id of a denied transfer an outcome.
pub(super) fn record_denial(state: &mut LedgerState, txn: TxnId, by: UserNumber) {
    if state.view().outcome(txn).is_none() && !state.is_in_progress(txn) {
        let stamp = state.clock.stamp(by, txn);
        state.record_outcome(txn, None, Some(Reason::Cancelled.into()), stamp);
    }
}

/// The stamp of a decision, which only raises the group's timestamp if it writes something here.
pub(super) fn raise_for_writes(state: &mut LedgerState, held: &Participation, at: Moment) -> Stamp {
    let scope = held.scope(&state.shards);
    let is_here = |subject: Subject<'_>| match subject {
        Subject::Account(account) => scope.lookup(account).is_own(),
        Subject::Key(key) => scope.owns(key),
        Subject::Name(_) => false,
    };
    let writes = |operation: &Operation| operation.writes() && operation.subjects().into_iter().flatten().any(is_here);
    if held.action.transaction().is_none_or(|transaction| transaction.operations.iter().any(writes)) {
        state.clock.stamp_decided(at, held.by, held.txn)
    } else {
        Stamp::new(at, held.by, held.txn)
    }
}

/// The greatest timestamp among the postings, including those of copies: all that was known when a shard was frozen.
pub(super) fn newest_posting(state: &LedgerState) -> Timestamp {
    state.history.posted().rows(0..u64::MAX).map(|(_, row)| row.moment().timestamp).max().unwrap_or_default()
}
