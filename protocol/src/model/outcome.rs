//! Outcomes of transfers and transactions. They are final.

use std::fmt;

use crate::wire::codec::{Decode, DecodeError, Encode, Reader, wire_tags};

#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum Reason {
    /// The debit account has insufficient funds: its debits would exceed its credits.
    ExceedsCredits,
    /// The credit account's credits would exceed its debits.
    ExceedsDebits,
    /// One of the accounts does not exist.
    NoSuchAccount,
    /// Debit and credit account are the same.
    SameAccount,
    /// The amount is zero.
    ZeroAmount,
    /// The accounts and the transfer do not all have the same ledger.
    LedgerMismatch,
    /// One of the accounts is closed.
    Closed,
    /// A total would exceed 128 bits.
    Overflow,
    /// A condition of the transaction does not hold.
    Condition,
    /// The id was cancelled before the transfer arrived.
    Cancelled,
    /// The id was used before with other content, or a [guard](super::Transaction::guards) has failed. Not recorded.
    IdConflict,
    /// A value, or the replies of the transaction, would exceed the size limit.
    TooLarge,
    /// The value of the key for `add` is not a number.
    NotANumber,
    /// There is no pending transfer with this id and debit account.
    PendingNotFound,
    /// The hold was already captured.
    PendingAlreadyPosted,
    /// The hold was already released.
    PendingAlreadyVoided,
    /// The pending transfer has expired.
    PendingExpired,
    /// The amount to capture exceeds the held amount.
    ExceedsPendingAmount,
    /// The pending transfer has another credit account.
    PendingDifferentAccounts,
    /// Another transfer of the linked chain was rejected. Only client libraries use this.
    LinkedEventFailed,
    /// The batch ended before the linked chain did. Only client libraries use this.
    LinkedEventChainOpen,
    /// An account to be created exists with different content.
    ExistsDifferent,
    /// The group has reached its limit, `[limits] accounts`.
    AccountsLimit,
    /// The group's keys and values would exceed the limit, `[limits] key_bytes`.
    KeyBytesLimit,
    /// The account does not store its balances. Only client libraries use this.
    NoHistory,
    /// The id is 0, which means "none": two payments with it could not be distinguished. Not recorded.
    ZeroId,
    /// The reversals of a transfer would exceed its amount. Given by a client, in a
    /// [condition](super::Condition::Never).
    ExceedsReversible,
    /// The transaction to capture or release is not a hold. Given by a client, in a
    /// [condition](super::Condition::Never).
    NotAHold,
    /// The transaction to reverse has posted nothing. Given by a client, in a [condition](super::Condition::Never).
    NotReversible,
    /// The transaction to capture, release or reverse has not committed. Given by a client, in a
    /// [condition](super::Condition::Never).
    NoSuchTransaction,
    /// The account to close has a balance or holds. Given by a client, in a [condition](super::Condition::Never).
    NotEmpty,
    /// A reason that the connection's version of the protocol does not have. Later nodes send it in place of their new
    /// ones, because no other reason fits every case: after `Condition`, for example, a client would read again and
    /// retry.
    Other,
    /// The group has reached its limit of open holds, `[limits] holds`.
    HoldsLimit,
    /// One of the accounts is frozen.
    Frozen,
    /// The effective date is in a closed period; or the closing date of an update is before the present one.
    PeriodClosed,
    /// The account cannot have an overdraft limit, because its debits may exceed its credits anyway, or it must stay at
    /// zero.
    NoFloor,
}
wire_tags!(Reason {
    1 => ExceedsCredits, 2 => ExceedsDebits, 3 => NoSuchAccount, 4 => SameAccount, 5 => ZeroAmount,
    6 => LedgerMismatch, 7 => Closed, 8 => Overflow, 9 => Condition, 10 => Cancelled, 11 => IdConflict,
    12 => TooLarge, 13 => NotANumber, 14 => PendingNotFound, 15 => PendingAlreadyPosted, 16 => PendingAlreadyVoided,
    17 => PendingExpired, 18 => ExceedsPendingAmount, 19 => PendingDifferentAccounts, 20 => LinkedEventFailed,
    21 => LinkedEventChainOpen, 22 => ExistsDifferent, 23 => AccountsLimit, 24 => KeyBytesLimit, 25 => NoHistory,
    26 => ZeroId, 27 => ExceedsReversible, 28 => NotAHold, 29 => NotReversible, 30 => NoSuchTransaction, 31 => NotEmpty,
    32 => Other, 33 => HoldsLimit, 34 => Frozen, 35 => PeriodClosed, 36 => NoFloor,
});

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Reason::ExceedsCredits => "exceeds_credits",
            Reason::ExceedsDebits => "exceeds_debits",
            Reason::NoSuchAccount => "no_such_account",
            Reason::SameAccount => "same_account",
            Reason::ZeroAmount => "zero_amount",
            Reason::LedgerMismatch => "ledger_mismatch",
            Reason::Closed => "closed",
            Reason::Overflow => "overflow",
            Reason::Condition => "condition",
            Reason::Cancelled => "cancelled",
            Reason::IdConflict => "id_conflict",
            Reason::TooLarge => "too_large",
            Reason::NotANumber => "not_a_number",
            Reason::PendingNotFound => "pending_not_found",
            Reason::PendingAlreadyPosted => "pending_already_posted",
            Reason::PendingAlreadyVoided => "pending_already_voided",
            Reason::PendingExpired => "pending_expired",
            Reason::ExceedsPendingAmount => "exceeds_pending_amount",
            Reason::PendingDifferentAccounts => "pending_different_accounts",
            Reason::LinkedEventFailed => "linked_event_failed",
            Reason::LinkedEventChainOpen => "linked_event_chain_open",
            Reason::ExistsDifferent => "exists_different",
            Reason::AccountsLimit => "accounts_limit",
            Reason::KeyBytesLimit => "key_bytes_limit",
            Reason::NoHistory => "no_history",
            Reason::ZeroId => "zero_id",
            Reason::ExceedsReversible => "exceeds_reversible",
            Reason::NotAHold => "not_a_hold",
            Reason::NotReversible => "not_reversible",
            Reason::NoSuchTransaction => "no_such_transaction",
            Reason::NotEmpty => "not_empty",
            Reason::Other => "other",
            Reason::HoldsLimit => "holds_limit",
            Reason::Frozen => "frozen",
            Reason::PeriodClosed => "period_closed",
            Reason::NoFloor => "no_floor",
        })
    }
}

/// The final outcome of a transfer or transaction.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Outcome {
    /// It took effect.
    Committed,
    /// It had no effect and never will. (`IdConflict` concerns only this content, not the id.)
    Rejected(Reason),
}

/// The status of a request, as its client sees it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Status {
    /// Final: it took effect.
    Committed,
    /// Final: it did not take effect and never will.
    Rejected(Reason),
    /// Final: it did not take effect, because its id belongs to another transfer or transaction with different content.
    /// Money may have moved under this id. The outcome is that of the other one, or `None` if it was not found in time.
    /// An earlier attempt of the same payment with different content leads to this, too.
    ///
    /// A failed [guard](super::Transaction::guards) also has this status. That is not final: it may hold again when a
    /// delayed copy arrives.
    IdConflict(Option<Outcome>),
    /// Not final: at level `any`, the write is on the leader's own disk. It may still be rejected, or lost in a
    /// failover.
    Accepted,
    /// Not final: a required group had fewer than a majority of its replicas reachable, or none of those reachable
    /// found a quorum.
    Unavailable,
    /// Not final: the deadline passed for another reason.
    Unknown,
    /// Not final: the user may not do this, so this attempt had no effect, and the id is not used up. If the user had
    /// other rights during an earlier attempt, that one may have taken effect. The client's `grant` returns the rights.
    Denied,
}

impl Status {
    /// Whether the status can no longer change. For a transaction with [guards](super::Transaction::guards), a
    /// conflict still can.
    pub fn is_final(self) -> bool {
        matches!(self, Status::Committed | Status::Rejected(_) | Status::IdConflict(_))
    }

    /// Its name in the command line's output, such as `committed` or `id_conflict`.
    pub fn name(self) -> &'static str {
        match self {
            Status::Committed => "committed",
            Status::Rejected(_) => "rejected",
            Status::IdConflict(_) => "id_conflict",
            Status::Accepted => "accepted",
            Status::Unavailable => "unavailable",
            Status::Unknown => "unknown",
            Status::Denied => "denied",
        }
    }
}

impl From<Outcome> for Status {
    fn from(outcome: Outcome) -> Status {
        match outcome {
            Outcome::Committed => Status::Committed,
            Outcome::Rejected(Reason::IdConflict) => Status::IdConflict(None),
            Outcome::Rejected(reason) => Status::Rejected(reason),
        }
    }
}

impl Encode for Outcome {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Outcome::Committed => 0u8.encode(out),
            Outcome::Rejected(reason) => reason.encode(out),
        }
    }
}

impl Decode for Outcome {
    fn decode(reader: &mut Reader<'_>) -> Result<Outcome, DecodeError> {
        // No reason has tag 0, so 0 means committed.
        let tag = reader.uint()?;
        if tag == 0 {
            return Ok(Outcome::Committed);
        }
        let reason = Reason::ALL.iter().find(|(_, number)| *number == tag).ok_or(DecodeError::Tag(tag))?;
        Ok(Outcome::Rejected(reason.0))
    }
}
