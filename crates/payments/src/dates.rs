//! Finds effective dates that are probably mistakes.

use drachma_types::time::{Date, Span};

use crate::error::{Code, Error};
use crate::request::{Action, Payment};
use crate::stored::VerifiedRecord;

/// How far ahead a payment may be dated: a leap year.
const AHEAD_LIMIT: Span = Span::from_millis(366 * 86_400_000);

/// The refusal of a payment's effective date, if there is one. `original` is the record that its action refers to.
pub(crate) fn refusal(payment: &Payment, original: Option<&VerifiedRecord>, now: Date) -> Option<Error> {
    let effective_at = payment.effective_at?;
    let reversed = original.filter(|_| matches!(payment.action, Action::Reverse { .. }));
    let paid_at =
        reversed.and_then(|paid| Some(paid.committed_note()?.effective_at.unwrap_or(paid.record.decision.at)));
    // Nodes refuse dates beyond the calendar, however wrong the caller's clock is.
    let detail = if effective_at > (now + AHEAD_LIMIT).min(Date::LAST) {
        "an effective date is at most a year ahead; check its year"
    } else if paid_at.is_some_and(|paid_at| effective_at < paid_at) {
        "a reversal cannot count before its payment does; give a later effective date, or none"
    } else {
        return None;
    };
    Some(Error::refused(Code::Invalid, detail).at("/effective_at"))
}
