//! Errors as problem details (RFC 9457). Each says whether it ends a payment.

pub(crate) mod kinds;

use std::fmt::Write;

use axum::http::header::{RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use drachma_client::books::{Code, Error, Receipt, Refusal, TxnName};
use drachma_client::{Outcome, Status};
use serde::Serialize;

use crate::call::{response, to_json};
use crate::json::responses::Transaction;
use crate::json::text::{AccountName, DateTime, TransactionId};

/// Texts that may quote a request are cut to this many bytes.
const QUOTE_LIMIT: usize = 512;

#[derive(Debug)]
pub(crate) struct ProblemType {
    pub(crate) status: u16,
    pub(crate) code: &'static str,
    pub(crate) title: &'static str,
    /// What it means, and what to do.
    pub(crate) advice: &'static str,
}

impl ProblemType {
    pub(crate) fn problem(&self) -> Problem {
        self.with_detail(self.advice.to_owned())
    }

    /// A problem whose detail is a cause, followed by the kind's advice.
    pub(crate) fn because(&self, cause: impl AsRef<str>) -> Problem {
        self.with_detail(format!("{}. {}", truncated(cause.as_ref()).trim_end_matches('.'), self.advice))
    }

    pub(crate) fn with_detail(&self, detail: String) -> Problem {
        let ProblemType { status, code, title, .. } = *self;
        let outcome = match status {
            402 => ProblemOutcome::Rejected,
            422 => ProblemOutcome::Conflict,
            429 | 500.. => ProblemOutcome::Unknown,
            _ => ProblemOutcome::Refused,
        };
        let members = Box::new(Members {
            page: format!("/problems/{code}"),
            title,
            status,
            code,
            detail,
            outcome,
            is_final: matches!(outcome, ProblemOutcome::Rejected | ProblemOutcome::Conflict),
            id: None,
            at: None,
            pointer: None,
            parameter: None,
            account: None,
            existing: None,
        });
        Problem { members }
    }
}

fn truncated(text: &str) -> &str {
    &text[..text.floor_char_boundary(QUOTE_LIMIT)]
}

/// What a problem means for a payment, or likewise for a write of keys.
///
/// - `rejected`: no money moved, and that is recorded under the name.
/// - `conflict`: the name belongs to another request, which may have moved money.
/// - `refused`: this request had no effect, and left the name free. An earlier one may have committed.
/// - `unknown`: money may have moved, or may still do so. Repeat the request with the same name, or cancel it.
#[derive(Clone, Copy, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
enum ProblemOutcome {
    Rejected,
    Conflict,
    Refused,
    Unknown,
}

#[derive(Serialize)]
#[serde(transparent)]
pub struct Problem {
    /// Boxed, because every handler's result has room for a problem.
    members: Box<Members>,
}

/// An error, by RFC 9457.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[cfg_attr(test, schema(as = Problem))]
pub(crate) struct Members {
    /// The path of a page that explains the code.
    #[serde(rename = "type")]
    #[cfg_attr(test, schema(example = "/problems/exceeds_credits"))]
    page: String,
    /// A short summary of the code, for people.
    title: &'static str,
    /// The HTTP status.
    status: u16,
    /// A stable word for programs. Later versions may add codes.
    #[cfg_attr(test, schema(example = "exceeds_credits"))]
    code: &'static str,
    /// What is wrong and what to do, for people.
    detail: String,
    outcome: ProblemOutcome,
    /// Whether repeating this request can never commit.
    #[serde(rename = "final")]
    is_final: bool,
    /// The transaction's name.
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<TransactionId>,
    /// When it was rejected.
    #[serde(skip_serializing_if = "Option::is_none")]
    at: Option<DateTime>,
    /// The part of the body that is at fault, as a JSON pointer.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(example = "#/transfers/0"))]
    pointer: Option<String>,
    /// The parameter or header that is at fault.
    #[serde(skip_serializing_if = "Option::is_none")]
    parameter: Option<String>,
    /// The account that caused a rejection.
    #[serde(skip_serializing_if = "Option::is_none")]
    account: Option<AccountName>,
    /// After a conflict: the transaction that has the name, if the user may see it.
    #[serde(skip_serializing_if = "Option::is_none")]
    existing: Option<Transaction>,
}

impl Problem {
    /// A request with an invalid parameter or header of this name.
    pub(crate) fn invalid(name: &str, cause: impl AsRef<str>) -> Problem {
        kinds::INVALID_REQUEST.because(cause).in_parameter(name)
    }

    pub(crate) fn status(&self) -> StatusCode {
        StatusCode::from_u16(self.members.status).expect("kinds have valid statuses")
    }

    pub(crate) fn is(&self, kind: &ProblemType) -> bool {
        self.members.code == kind.code
    }

    /// Replaces the advice for payments with that for keys.
    pub(crate) fn about_keys(mut self) -> Problem {
        if let Some(cause) = self.members.detail.strip_suffix(kinds::UNAVAILABLE.advice) {
            self.members.detail = [cause, kinds::KEY_UNAVAILABLE.advice].concat();
        }
        self
    }

    /// Marks a failed write of keys as the outcome of its `Idempotency-Key`.
    pub(crate) fn recorded(mut self) -> Problem {
        self.members.outcome = ProblemOutcome::Rejected;
        self.members.is_final = true;
        self.members.detail += " Another attempt needs a new Idempotency-Key.";
        self
    }

    /// Where a body is wrong, and how, for a command that has read it from a file.
    pub fn into_text(self) -> String {
        let Members { pointer, detail, .. } = *self.members;
        let location = pointer.as_deref().and_then(|pointer| pointer.strip_prefix('#')).filter(|path| !path.is_empty());
        location.map_or(String::new(), |location| format!("{location}: "))
            + detail.rsplit_once(". ").map_or(&*detail, |(cause, _advice)| cause)
    }

    /// Points at a part of the body, such as `/transfers/0`.
    pub(crate) fn at(mut self, pointer: &str) -> Problem {
        self.members.pointer = Some(fragment(truncated(pointer)));
        self
    }

    /// Moves the pointer into a part of the body.
    pub(crate) fn within(mut self, outer: &str) -> Problem {
        self.members.pointer = self.members.pointer.take().map(|pointer| pointer.replacen('#', &fragment(outer), 1));
        self
    }

    /// Names the transaction of a batch into which it points. `name` finds that by its index.
    pub(crate) fn in_batch(mut self, name: impl FnOnce(usize) -> Option<TxnName>) -> Problem {
        let rest = self.members.pointer.as_deref().and_then(|pointer| pointer.strip_prefix("#/transactions/"));
        let Some(name) = rest.and_then(|rest| rest.split('/').next()?.parse().ok()).and_then(name) else { return self };
        self.members.detail = format!("The batch was refused because of {name}: {}", self.members.detail);
        self.about(&name)
    }

    pub(crate) fn in_parameter(mut self, name: &str) -> Problem {
        self.members.parameter = Some(truncated(name).to_owned());
        self
    }

    #[must_use]
    pub fn about(mut self, name: &TxnName) -> Problem {
        self.members.id = Some(TransactionId(name.clone()));
        self
    }

    /// Rendered from the record alone, so that every repeat gets the same body.
    fn rejected(receipt: Receipt) -> Problem {
        let Outcome::Rejected(reason) = receipt.outcome else { return kinds::UNAVAILABLE.problem() };
        let kind = kinds::of_rejection(reason);
        let account = receipt.culprit.account;
        let subject = account.as_ref().map_or_else(|| "An account".to_owned(), ToString::to_string);
        let cause = kind.advice.replacen("An account", &subject, 1);
        let mut problem = kind.with_detail(format!("{cause} {}", kinds::AFTER_REJECTION)).about(&receipt.name);
        problem.members.at = Some(DateTime(receipt.at));
        problem.members.pointer = receipt.culprit.field.as_deref().map(fragment);
        problem.members.account = account.map(AccountName);
        problem
    }

    fn refused(Refusal { code, field, detail }: Refusal) -> Problem {
        let kind = match code {
            Code::Invalid => &kinds::INVALID_REQUEST,
            Code::InvalidAmount => &kinds::INVALID_AMOUNT,
            Code::Denied => &kinds::DENIED,
            Code::NoSuchLedger => &kinds::NO_SUCH_LEDGER,
            Code::NoSuchAccount => &kinds::NO_SUCH_ACCOUNT,
            Code::NoSuchTransaction => &kinds::NO_SUCH_TRANSACTION,
            Code::ExistsDifferent => &kinds::EXISTS_DIFFERENT,
            Code::NotEmpty => &kinds::NOT_EMPTY,
            Code::AccountsLimit => &kinds::ACCOUNTS_LIMIT,
            Code::CursorExpired => &kinds::CURSOR_EXPIRED,
            Code::NoSuchChart => &kinds::NO_SUCH_CHART,
            Code::TooManyLines => &kinds::TOO_MANY_LINES,
            Code::ReportFailed => &kinds::REPORT_FAILED,
            Code::AlreadyClosed => &kinds::ALREADY_CLOSED,
        };
        // The library's detail says what to do.
        let mut problem = kind.with_detail(detail);
        problem.members.pointer = field.as_deref().map(fragment);
        problem
    }
}

/// A JSON pointer as a URI fragment (RFC 6901, section 6).
pub(crate) fn fragment(pointer: &str) -> String {
    pointer.bytes().fold("#".to_owned(), |mut text, byte| {
        if byte.is_ascii_alphanumeric() || b"/~-_.".contains(&byte) {
            text.push(char::from(byte));
        } else {
            write!(text, "%{byte:02X}").expect("a string takes everything");
        }
        text
    })
}

impl From<Error> for Problem {
    fn from(error: Error) -> Problem {
        match error {
            Error::Rejected(receipt) => Problem::rejected(*receipt),
            Error::Conflict(existing) => {
                let mut problem = kinds::IDEMPOTENCY_CONFLICT.problem();
                problem.members.existing = existing.map(|receipt| Transaction::from(*receipt));
                problem
            }
            Error::Refused(refusal) => Problem::refused(refusal),
            Error::Contended(subject) => {
                kinds::UNAVAILABLE.because(format!("other transactions kept {subject} busy until the deadline"))
            }
            Error::Unknown(Status::Unavailable) => kinds::UNAVAILABLE.because("a group has no quorum"),
            Error::Unknown(_) => {
                kinds::UNAVAILABLE.because("the cluster gave no final answer; `drachma cluster health` may show why")
            }
        }
    }
}

pub(crate) const PROBLEM_JSON: &str = "application/problem+json";

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let mut response = response(self.status(), PROBLEM_JSON, to_json(&self));
        match self.members.status {
            401 => response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer")),
            429 | 503 => response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1")),
            _ => None,
        };
        response
    }
}
