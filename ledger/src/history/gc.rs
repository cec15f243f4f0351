//! Garbage collection: frees the disk space of rows that no longer count for any account of the group.
//!
//! Each replica collects its own history, at its own pace. That is safe because nothing reads such a row: lookups,
//! lists, exports and the audit all consult [`RowOwners`] first, and an obsolete row never counts again. The digest
//! still covers removed rows, through the sums in their [gaps](crate::lsm::row_log).

use drachma_protocol::ids::Slot;
use drachma_protocol::message::moves::HistoryCursor;
use drachma_protocol::model::Sides;
use drachma_protocol::planted::planted;

use super::History;
use super::balances::BalanceRow;
use super::linked::HistoryLog;
use super::outcomes::{OutcomeWithId, hash};
use super::posted::PostedRow;
use super::records::Fragment;
use super::row_owners::RowOwners;
use super::transitions::TransitionRow;
use crate::lsm::gc::{GcDecision, GcStep};

fn decide_posting(row_owners: &RowOwners, position: u64, row: &PostedRow) -> GcDecision {
    let transfer = &row.posted.transfer;
    let sides = row.posted.sides;
    let counts = |account| row_owners.needs(account, row.origin(position));
    let has_credit =
        || planted!(Bug::SweepDropsCredits => false, else sides != Sides::Debit && counts(transfer.credit));
    if row.is_pinned() || (sides != Sides::Credit && counts(transfer.debit)) {
        GcDecision::Keep
    } else if has_credit() {
        GcDecision::KeepWithoutId
    } else {
        GcDecision::Remove(row.digest(position, transfer.checksum()))
    }
}

fn decide_outcome(row_owners: &RowOwners, position: u64, (txn, row): &OutcomeWithId) -> GcDecision {
    if row.answers_lookups(*txn, position, row_owners) { GcDecision::Keep } else { GcDecision::Remove(hash(*txn, row)) }
}

fn decide_balances(row_owners: &RowOwners, position: u64, row: &BalanceRow) -> GcDecision {
    let counts = row_owners.needs(row.after.account, row.origin(position));
    if counts { GcDecision::Keep } else { GcDecision::Remove(row.digest(position)) }
}

fn decide_transition(row_owners: &RowOwners, position: u64, row: &TransitionRow) -> GcDecision {
    let counts = row.transition.restricted_to(|account| row_owners.needs(account, row.origin(position))).is_some();
    if counts { GcDecision::Keep } else { GcDecision::Remove(row.digest(position)) }
}

fn decide_fragment(row_owners: &RowOwners, position: u64, row: &Fragment) -> GcDecision {
    if row_owners.needs(row.home, row.origin()) { GcDecision::Keep } else { GcDecision::Remove(row.digest(position)) }
}

fn is_running(history: &History) -> bool {
    HistoryLog::ALL.into_iter().any(|log| in_log!(history, log, rows => rows.is_gc_running()))
}

/// Whether a collection is due or running.
pub(crate) fn is_needed(history: &History) -> bool {
    history.has_garbage || is_running(history)
}

/// Begins to collect the rows before `end`, if a collection is due and none is running. The limit protects obsolete
/// rows that a reader still needs by position.
pub(crate) fn begin(history: &mut History, end: HistoryCursor) {
    if !is_running(history) && std::mem::take(&mut history.has_garbage) {
        history.posted.begin_gc(end.posted);
        history.outcomes.begin_gc(end.outcomes);
        history.balances.begin_gc(end.balances);
        history.transitions.begin_gc(end.transitions);
        history.records.begin_gc(history.records.len()); // Readers only want those that count.
    }
}

/// Takes one step of the collection, which handles one log after the other. Returns `None` if none is running. Writes
/// no file larger than `free_bytes`.
pub(crate) fn step(history: &mut History, applied: Slot, free_bytes: u64) -> Option<GcStep> {
    // Wait until the entry that made the rows obsolete is fully applied. Other replicas accept this one's gaps once
    // they reach its applied length, and must not mistake a gap for an unused id.
    if history.row_owners_since > applied && is_running(history) {
        return Some(GcStep::Wait);
    }
    let step = step_of_any(history, free_bytes);
    if matches!(step, Some(GcStep::Ended(_))) {
        history.prefetch.on_files_changed();
    }
    step
}

fn step_of_any(history: &mut History, free_bytes: u64) -> Option<GcStep> {
    // Each closure may run on a background thread, and needs its own reference.
    let [for_posted, for_outcomes, for_balances, for_transitions, for_records] =
        [(); 5].map(|()| history.row_owners.clone());
    (history.posted.gc_step(free_bytes, move |position, row| decide_posting(&for_posted, position, row)))
        .or_else(|| {
            history.outcomes.gc_step(free_bytes, move |position, row| decide_outcome(&for_outcomes, position, row))
        })
        .or_else(|| {
            history.balances.gc_step(free_bytes, move |position, row| decide_balances(&for_balances, position, row))
        })
        .or_else(|| {
            history
                .transitions
                .gc_step(free_bytes, move |position, row| decide_transition(&for_transitions, position, row))
        })
        .or_else(|| {
            history.records.gc_step(free_bytes, move |position, row| decide_fragment(&for_records, position, row))
        })
}
