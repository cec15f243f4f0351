//! If an id is used with several contents (*rivals*), at most one of them has its own outcome, and the others get a
//! conflict.

use drachma_protocol::ids::TxnId;
use drachma_protocol::model::{Outcome, Reason, Transfer};

use super::{Checker, FinalState, Verdict};
use crate::history::{IdConflictRecord, TransferRecord};

const CONFLICT: Outcome = Outcome::Rejected(Reason::IdConflict);
const CANCELLED: Outcome = Outcome::Rejected(Reason::Cancelled);

/// Checks the outcomes of ids that were sent with several contents.
pub struct IdConflicts;

impl Checker for IdConflicts {
    fn name(&self) -> &'static str {
        "id conflicts"
    }

    fn at_end(&mut self, end: &FinalState<'_>) -> Verdict {
        for (txn, conflict) in &end.history.id_conflicts {
            let outcome = match end.history.transfers.get(txn) {
                Some(first) => check_late_rivals(first, conflict)?,
                None => check_concurrent_rivals(conflict)?,
            };
            check_posted_as_answered(end, *txn, outcome)?;
        }
        Ok(())
    }
}

/// The id already had an outcome when the rivals were sent, so they may only get that outcome or a conflict.
fn check_late_rivals(
    first: &TransferRecord,
    conflict: &IdConflictRecord,
) -> Result<Option<(Transfer, Outcome)>, String> {
    let Some(settled) = first.outcome() else { return Ok(None) };
    for rival in &conflict.rivals {
        // The outcome of a cancel applies to any content.
        let is_right = |answer: Outcome| answer == CONFLICT || (settled == CANCELLED && answer == CANCELLED);
        if let Some((_, wrong)) = rival.answers.iter().find(|(_, answer)| !is_right(*answer)) {
            return Err(format!("{rival:?} was answered {wrong:?} under an id that was settled before: {first:?}"));
        }
    }
    Ok(Some((first.transfer, settled)))
}

/// All contents were sent concurrently: the first outcome of any of them is the outcome of the id.
fn check_concurrent_rivals(conflict: &IdConflictRecord) -> Result<Option<(Transfer, Outcome)>, String> {
    let mut winner: Option<(Transfer, Outcome)> = None;
    let mut cancelled = false;
    for rival in &conflict.rivals {
        for (_, answer) in &rival.answers {
            match (*answer, winner) {
                (CONFLICT, _) => {}
                (CANCELLED, _) => cancelled = true,
                (outcome, None) => winner = Some((rival.transfer, outcome)),
                (outcome, Some((transfer, known))) if (transfer, known) == (rival.transfer, outcome) => {}
                (outcome, Some(other)) => {
                    return Err(format!("{:?} was answered {outcome:?}, and {other:?} has the id", rival.transfer));
                }
            }
        }
    }
    for (_, outcome) in &conflict.settled {
        let is_right = match winner {
            Some((_, won)) => won == *outcome,
            None => *outcome != CONFLICT,
        };
        if !is_right || (cancelled && *outcome != CANCELLED) {
            return Err(format!("the id was settled as {outcome:?}: {conflict:?}"));
        }
    }
    if cancelled && winner.is_some() {
        return Err(format!("the id was cancelled and has another outcome: {conflict:?}"));
    }
    Ok(winner)
}

/// Checks that the content posted under the id is the committed one.
fn check_posted_as_answered(end: &FinalState<'_>, txn: TxnId, outcome: Option<(Transfer, Outcome)>) -> Verdict {
    let Some((transfer, outcome)) = outcome else { return Ok(()) };
    for (group, rows) in end.posted() {
        let row = rows.get(&txn);
        let owns = |account| end.owner_of(account) == Some(*group);
        let touches = owns(transfer.debit) || owns(transfer.credit);
        match row {
            Some(row) if outcome != Outcome::Committed || row.transfer != transfer => {
                return Err(format!("{group} posted {row:?}; {transfer:?} was answered {outcome:?}"));
            }
            None if outcome == Outcome::Committed && touches => {
                return Err(format!("{group} did not post {transfer:?}, which was answered {outcome:?}"));
            }
            _ => {}
        }
    }
    Ok(())
}
