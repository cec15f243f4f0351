//! Resolves plain effective dates, and finds those that are probably mistakes.

use drachma_protocol::time::{Date, GivenDate, Span};

use crate::calendar::Calendar;
use crate::error::{Code, Error};
use crate::request::{Action, Payment};
use crate::stored::VerifiedRecord;

/// How far ahead a payment may be dated: a leap year.
const AHEAD_LIMIT: Span = Span::from_millis(366 * 86_400_000);
/// How far ahead a payment may be dated and still count as present, because callers' clocks differ.
const CLOCK_TOLERANCE: Span = Span::from_millis(300_000);

/// The instant of a payment's plain date. `zones` has those of the ledgers in which it moves money.
pub(crate) fn resolve(
    given: GivenDate,
    zones: &[String],
    payment: &Payment,
    original: Option<&VerifiedRecord>,
) -> Result<Date, Error> {
    let calendar = Calendar::shared(zones.iter().map(String::as_str)).map_err(|error| error.at("/effective_at"))?;
    if calendar.is_ambiguous(given) {
        return Err(invalid(&format!("the clocks in {calendar} skip or repeat this time; give it an offset")));
    }
    let date = calendar.resolve(given);
    match reversed_date(payment, original) {
        // The start of the payment's own day would be before the payment.
        Some(paid_at) if given.is_day() && calendar.day(paid_at) == calendar.day(date) => Ok(paid_at),
        _ if date == Date(0) => Err(invalid("an effective date must be after 1970-01-01T00:00:00Z")),
        _ => Ok(date),
    }
}

/// The refusal of a payment's effective date, if there is one. `original` is the record that its action refers to.
pub(crate) fn refusal(payment: &Payment, original: Option<&VerifiedRecord>, now: Date) -> Option<Error> {
    let Some(effective_at) = payment.effective_date() else {
        let Action::Reverse { .. } = payment.action else { return None };
        let is_early = original?.committed_note()?.effective_at? > now + CLOCK_TOLERANCE;
        return is_early
            .then(|| invalid("the payment counts in the future; give its reversal the same effective date"));
    };
    // Nodes refuse dates beyond the calendar, however wrong the caller's clock is.
    if effective_at > (now + AHEAD_LIMIT).min(Date::LAST) {
        Some(invalid("an effective date is at most a year ahead; check its year"))
    } else if reversed_date(payment, original).is_some_and(|paid_at| effective_at < paid_at) {
        Some(invalid("a reversal cannot count before its payment does; give a later effective date"))
    } else {
        None
    }
}

/// For a reversal, the effective date of its payment.
fn reversed_date(payment: &Payment, original: Option<&VerifiedRecord>) -> Option<Date> {
    let Action::Reverse { .. } = payment.action else { return None };
    let paid = original?;
    Some(paid.committed_note()?.effective_at.unwrap_or(paid.record.decision.at))
}

fn invalid(detail: &str) -> Error {
    Error::refused(Code::Invalid, detail).at("/effective_at")
}
