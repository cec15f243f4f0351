//! The errors of the payments API.

use std::fmt;

use drachma_protocol::model::{Outcome, Reason, Status};

use crate::view::Receipt;

/// Why a call has no result. **Only a receipt and `Rejected` end a payment.**
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Error {
    /// Final: the payment had no effect. That is recorded under its name, so another attempt needs a new name.
    Rejected(Box<Receipt>),
    /// Final for this request: a different request has already used its name. Contains that request's receipt, if the
    /// user may see it. Money may have moved under the name, so find out what happened before you retry with a new one.
    Conflict(Option<Box<Receipt>>),
    /// Not final: this call had no effect, and left the name free. An earlier call may have committed.
    Refused(Refusal),
    /// Not final: a payment may have committed, or may still do so. Repeat it under the same name, or cancel it. The
    /// status is `Unavailable` or `Unknown`.
    Unknown(Status),
    /// Not final, like `Unknown`: the payment waited behind other transactions until its deadline. Contains what it
    /// waited for, such as `account alice` or `key stock/12`.
    Contended(String),
}

/// Why a request was refused.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Code {
    /// The request is malformed, or exceeds a limit.
    Invalid,
    /// An amount does not fit its ledger's scale, is negative or too large, or is a sweep where that is not allowed.
    InvalidAmount,
    /// The user lacks a right.
    Denied,
    /// No ledger has this name.
    NoSuchLedger,
    /// The ledger has no such account.
    NoSuchAccount,
    /// The name has no record that the user may see. It may still get one.
    NoSuchTransaction,
    /// The ledger or account exists with other content.
    ExistsDifferent,
    /// An account can only be closed with a balance of zero and no holds.
    NotEmpty,
    /// The group has reached `[limits] accounts`.
    AccountsLimit,
    /// A shard or an account has moved since the cursor was issued. Begin the list again.
    CursorExpired,
    /// The ledger has no chart of accounts.
    NoSuchChart,
    /// A report would have more than 10,000 lines, or a whole statement more than 100,000.
    TooManyLines,
    /// The cluster cannot compute a report or a sorted list until an operator has done what the detail says.
    ReportFailed,
    /// The ledger is closed up to a later date.
    AlreadyClosed,
}

impl Code {
    /// The code as a word, such as `no_such_ledger`.
    pub fn name(self) -> &'static str {
        match self {
            Code::Invalid => "invalid",
            Code::InvalidAmount => "invalid_amount",
            Code::Denied => "denied",
            Code::NoSuchLedger => "no_such_ledger",
            Code::NoSuchAccount => "no_such_account",
            Code::NoSuchTransaction => "no_such_transaction",
            Code::ExistsDifferent => "exists_different",
            Code::NotEmpty => "not_empty",
            Code::AccountsLimit => "accounts_limit",
            Code::CursorExpired => "cursor_expired",
            Code::NoSuchChart => "no_such_chart",
            Code::TooManyLines => "too_many_lines",
            Code::ReportFailed => "report_failed",
            Code::AlreadyClosed => "already_closed",
        }
    }
}

/// A refused request.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Refusal {
    /// The kind of problem.
    pub code: Code,
    /// The offending part of a payment or of reads, as a JSON pointer such as `/transfers/0/amount`. For a list, the
    /// name of a filter.
    pub field: Option<String>,
    /// What is wrong and what to do, for people.
    pub detail: String,
}

impl Error {
    /// A refusal that names no field.
    pub fn refused(code: Code, detail: impl Into<String>) -> Error {
        Error::Refused(Refusal { code, field: None, detail: detail.into() })
    }

    /// Names the offending field of a refusal.
    pub fn at(self, field: impl fmt::Display) -> Error {
        match self {
            Error::Refused(refusal) => Error::Refused(Refusal { field: Some(field.to_string()), ..refusal }),
            other => other,
        }
    }

    /// The error of a creation that has not committed.
    pub fn of_creation(status: Status) -> Error {
        match status {
            Status::Rejected(Reason::AccountsLimit) => Error::refused(
                Code::AccountsLimit,
                "the group or your share is full: raise [limits] accounts, or add a group",
            ),
            Status::Rejected(Reason::NoSuchAccount) => Error::refused(
                Code::Invalid,
                "the number is reserved, or outside the ranges in [placement]; use a name",
            ),
            status => status.into(),
        }
    }

    /// The code, if the request was refused.
    pub fn code(&self) -> Option<Code> {
        if let Error::Refused(refusal) = self { Some(refusal.code) } else { None }
    }

    /// Whether repeating the same request can never commit.
    pub fn is_final(&self) -> bool {
        matches!(self, Error::Rejected(_) | Error::Conflict(_))
    }
}

/// The error of a read that ended with this status.
impl From<Status> for Error {
    fn from(status: Status) -> Error {
        match status {
            Status::Denied => {
                Error::refused(Code::Denied, "the user lacks the permission `read` for this ledger, key or name")
            }
            Status::Unavailable => Error::Unknown(status),
            _ => Error::Unknown(Status::Unknown),
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Rejected(receipt) => {
                write!(f, "{} was rejected", receipt.name)?;
                if let Outcome::Rejected(reason) = receipt.outcome {
                    write!(f, ": {reason}")?;
                }
                receipt.culprit.account.iter().try_for_each(|account| write!(f, ", account {account}"))?;
                receipt.culprit.field.iter().try_for_each(|field| write!(f, ", at {field}"))?;
                f.write_str(". No money moved. Another attempt needs a new name")
            }
            Error::Conflict(_) => f.write_str(
                "the name belongs to another request, which may have moved money. Look it up before you pay again",
            ),
            Error::Refused(Refusal { field: Some(field), detail, .. }) => write!(f, "{field}: {detail}"),
            Error::Refused(refusal) => f.write_str(&refusal.detail),
            Error::Contended(subject) => {
                write!(f, "no final answer: it waited for {subject} until its deadline. Repeat the same request")
            }
            Error::Unknown(status) => {
                write!(f, "no final answer ({}). Repeat the same request, or cancel a payment", status.name())
            }
        }
    }
}

impl std::error::Error for Error {}
