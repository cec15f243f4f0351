//! Refuses valid requests that are probably mistakes.

use drachma_types::time::{Date, Span};

use crate::error::{Code, Error, Refusal};
use crate::request::{Action, Payment};
use crate::stored::Stored;

/// How far ahead a strict caller may date a payment: a leap year.
const AHEAD_LIMIT: Span = Span::from_millis(366 * 86_400_000);

/// Which valid requests a [`Payer`](crate::Payer) does not send. If the name already has an outcome, the caller still gets that:
/// the first attempt may have come from a lenient caller.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Caution {
    /// It sends all of them.
    Lenient,
    /// It refuses an effective date more than a year after this one, which is the present, and a reversal that is dated before
    /// its payment.
    Strict(Date),
    /// It refuses this request, for this reason.
    Refuse(Refusal),
}

impl Caution {
    /// The reason not to send a payment. `original` is the record that its action refers to.
    pub(crate) fn objection(&self, payment: &Payment, original: Option<&Stored>) -> Option<Error> {
        let (now, at) = match self {
            Caution::Lenient => return None,
            Caution::Strict(now) => (*now, payment.effective_at?),
            Caution::Refuse(refusal) => return Some(Error::Refused(refusal.clone())),
        };
        let reversed = original.filter(|_| matches!(payment.action, Action::Reverse { .. }));
        let paid_at = reversed.and_then(|it| Some(it.committed()?.effective_at.unwrap_or(it.record.decision.at)));
        let detail = if at > now + AHEAD_LIMIT {
            "an effective date is at most a year ahead; check its year"
        } else if paid_at.is_some_and(|paid_at| at < paid_at) {
            "a reversal cannot count before its payment does; give a later effective date, or none"
        } else {
            return None;
        };
        Some(Error::refused(Code::Invalid, detail).at("/effective_at"))
    }
}
