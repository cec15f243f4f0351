//! The clean-up: gives back the disk space of rows that count for no account of the group any more.
//!
//! Each replica sweeps its own history, at its own time. That is safe because nothing reads such a row: lookups, lists, exports and
//! the audit all ask [`Residents`] first, and its answer is final. The digest keeps covering removed rows, by the sums in their
//! [gaps](crate::lsm::row_log).

use super::History;
use super::balances::BalanceRow;
use super::linked::Log;
use super::outcomes::{Named, hash};
use super::posted::PostedRow;
use super::records::Fragment;
use super::residents::Residents;
use super::transitions::TransitionRow;
use crate::ids::Slot;
use crate::lsm::sweep::{Fate, SweepStep};
use crate::message::moves::HistoryCursor;
use crate::model::Sides;
use crate::planted::{Bug, planted};

fn of_posted(residents: &Residents, position: u64, row: &PostedRow) -> Fate {
    let transfer = &row.posted.transfer;
    let sides = row.posted.sides;
    let counts = |account| residents.needs(account, row.origin(position));
    let has_credit =
        || planted!(Bug::SweepDropsCredits => false, else sides != Sides::Debit && counts(transfer.credit));
    if row.is_pinned() || sides != Sides::Credit && counts(transfer.debit) {
        Fate::Keep
    } else if has_credit() {
        Fate::KeepWithoutId
    } else {
        Fate::Remove(row.digest(position, transfer.checksum()))
    }
}

fn of_outcome(residents: &Residents, position: u64, (txn, row): &Named) -> Fate {
    if row.is_record(*txn, position, residents) { Fate::Keep } else { Fate::Remove(hash(*txn, row)) }
}

fn of_balances(residents: &Residents, position: u64, row: &BalanceRow) -> Fate {
    let counts = residents.needs(row.after.account, row.origin(position));
    if counts { Fate::Keep } else { Fate::Remove(row.digest(position)) }
}

fn of_transition(residents: &Residents, position: u64, row: &TransitionRow) -> Fate {
    let counts = row.transition.among(|account| residents.needs(account, row.origin(position))).is_some();
    if counts { Fate::Keep } else { Fate::Remove(row.digest(position)) }
}

fn of_fragment(residents: &Residents, position: u64, row: &Fragment) -> Fate {
    if residents.needs(row.home, row.origin()) { Fate::Keep } else { Fate::Remove(row.digest(position)) }
}

fn is_sweeping(history: &History) -> bool {
    Log::ALL.into_iter().any(|log| in_log!(history, log, rows => rows.is_sweeping()))
}

/// Whether a sweep is due, or in progress.
pub(crate) fn is_needed(history: &History) -> bool {
    history.is_stale || is_sweeping(history)
}

/// Begins a sweep of the rows before `end` if one is due, and none is in progress. A reader that needs rows by position although
/// they no longer count holds the clean-up back by this limit.
pub(crate) fn begin(history: &mut History, end: HistoryCursor) {
    if !is_sweeping(history) && std::mem::take(&mut history.is_stale) {
        history.posted.begin_sweep(end.posted);
        history.outcomes.begin_sweep(end.outcomes);
        history.balances.begin_sweep(end.balances);
        history.transitions.begin_sweep(end.transitions);
        history.records.begin_sweep(history.records.len()); // Readers only want those that count.
    }
}

/// Continues the sweep, one log after the other; returns `None` if none is in progress. No file of more than `room` bytes is
/// written.
pub(crate) fn step(history: &mut History, applied: Slot, room: u64) -> Option<SweepStep> {
    // Other replicas take gaps once they have applied the entry that allows them, so it must be complete here (hazard D3).
    if history.residents_since > applied && is_sweeping(history) {
        return Some(SweepStep::Wait);
    }
    let step = step_of_any(history, room);
    if matches!(step, Some(SweepStep::Ended(_))) {
        history.prefetch.on_files_changed();
    }
    step
}

fn step_of_any(history: &mut History, room: u64) -> Option<SweepStep> {
    let [one, two, three, four, five] = [(); 5].map(|()| history.residents.clone());
    (history.posted.sweep(room, move |position, row| of_posted(&one, position, row)))
        .or_else(|| history.outcomes.sweep(room, move |position, row| of_outcome(&two, position, row)))
        .or_else(|| history.balances.sweep(room, move |position, row| of_balances(&three, position, row)))
        .or_else(|| history.transitions.sweep(room, move |position, row| of_transition(&four, position, row)))
        .or_else(|| history.records.sweep(room, move |position, row| of_fragment(&five, position, row)))
}
