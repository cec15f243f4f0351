//! Holds, also called pending transfers: an amount is reserved first, and later captured or released.
//!
//! A hold is identified by its id and debit account, like any transfer. The operation that ends it also
//! contains the credit account, so that the participating groups are known.

use std::fmt;

use super::outcome::Reason;
use super::transfer::{Sides, Transfer};
use crate::ids::{AccountId, TransferId, TxnId};
use crate::time::{Date, Span};
use crate::wire::codec::{wire_struct, wire_tags};

/// The state of a hold. All except `Open` are final.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum PendingState {
    /// The amount is reserved.
    Open,
    /// It was captured, fully or partially.
    Posted,
    Voided,
    Expired,
}
wire_tags!(PendingState { 1 => Open, 2 => Posted, 3 => Voided, 4 => Expired });

impl PendingState {
    /// The reason for refusing to end it again, if it has ended.
    pub fn refusal(self) -> Option<Reason> {
        match self {
            PendingState::Open => None,
            PendingState::Posted => Some(Reason::PendingAlreadyPosted),
            PendingState::Voided => Some(Reason::PendingAlreadyVoided),
            PendingState::Expired => Some(Reason::PendingExpired),
        }
    }
}

impl fmt::Display for PendingState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            PendingState::Open => "pending",
            PendingState::Posted => "posted",
            PendingState::Voided => "voided",
            PendingState::Expired => "expired",
        })
    }
}

/// A hold, as a group has recorded it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct PendingTransfer {
    /// The transfer; its amount is the reserved one.
    pub transfer: Transfer,
    /// The accounts of the transfer that this group owns.
    pub sides: Sides,
    /// When it was created.
    pub made_at: Date,
    /// How long it may stay pending; `None` for no limit.
    pub timeout: Option<Span>,
    /// When it expires, by the date of the debit account's group, which alone decides this. `None` if it never expires,
    /// or another group has the debit account.
    pub expires_at: Option<Date>,
    pub state: PendingState,
    /// When it ended; `None` while it is open.
    pub ended_at: Option<Date>,
    /// The posted amount.
    pub posted: u128,
    /// The transaction that began it.
    pub begun_by: TxnId,
    /// The transaction that captured or released it; `None` while it is open, and if it has expired.
    pub ended_by: Option<TxnId>,
}
wire_struct!(PendingTransfer {
    transfer,
    sides,
    made_at,
    timeout,
    expires_at,
    state,
    ended_at,
    posted,
    begun_by,
    ended_by,
});

impl PendingTransfer {
    /// This hold with only the given sides. Only the debit side stores the expiry.
    #[must_use]
    #[inline]
    pub fn with_sides(self, sides: Sides) -> PendingTransfer {
        PendingTransfer { sides, expires_at: self.expires_at.filter(|_| sides != Sides::Credit), ..self }
    }
}

/// Reserves an amount of the debit account for the credit account.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct PlaceHold {
    /// The transfer that a full capture posts. Its id must not be 0.
    pub transfer: Transfer,
    /// How long it may stay pending, by the date of the debit account's group; `None` for no limit.
    pub timeout: Option<Span>,
}
wire_struct!(PlaceHold { transfer, timeout });

/// Captures a hold, fully or partially. The rest is released.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct CaptureHold {
    /// The id of the posting, unique per debit account; 0 for none.
    pub id: TransferId,
    /// The id of the hold.
    pub pending: TransferId,
    /// Its debit account.
    pub debit: AccountId,
    /// Its credit account.
    pub credit: AccountId,
    /// The amount to post: not zero, and at most the hold. `None` for all of it.
    pub amount: Option<u128>,
    /// The code of the posted transfer; `None` for that of the hold.
    pub code: Option<u16>,
    /// As [`code`](Self::code).
    pub user_data_128: Option<u128>,
    /// As [`code`](Self::code).
    pub user_data_64: Option<u64>,
    /// As [`code`](Self::code).
    pub user_data_32: Option<u32>,
    /// The [effective date](Transfer::effective_at) of the posted transfer; 0 for that of the hold, if it has one.
    pub effective_at: Date,
}
wire_struct!(CaptureHold {
    id, pending, debit, credit, amount, code, user_data_128, user_data_64, user_data_32; effective_at
});

impl CaptureHold {
    /// The transfer to post for `pending`.
    pub fn posted(&self, pending: &Transfer) -> Transfer {
        Transfer {
            id: self.id,
            amount: self.amount.unwrap_or(pending.amount),
            code: self.code.unwrap_or(pending.code),
            user_data_128: self.user_data_128.unwrap_or(pending.user_data_128),
            user_data_64: self.user_data_64.unwrap_or(pending.user_data_64),
            user_data_32: self.user_data_32.unwrap_or(pending.user_data_32),
            effective_at: if self.effective_at == Date(0) { pending.effective_at } else { self.effective_at },
            ..*pending
        }
    }
}

/// Releases a hold without posting anything.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct ReleaseHold {
    /// The id of this operation, unique per debit account; 0 for none.
    pub id: TransferId,
    /// The id of the hold.
    pub pending: TransferId,
    /// Its debit account.
    pub debit: AccountId,
    /// Its credit account.
    pub credit: AccountId,
}
wire_struct!(ReleaseHold { id, pending, debit, credit });

/// Ends an expired hold between two groups. Sent by the debit account's group; clients cannot send it.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Expire {
    /// Generated by the coordinator, a new one for each attempt.
    pub id: TransferId,
    /// The id of the hold.
    pub pending: TransferId,
    /// Its debit account.
    pub debit: AccountId,
    /// Its credit account.
    pub credit: AccountId,
}
wire_struct!(Expire { id, pending, debit, credit });

/// A reference to a hold, in an operation that ends it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct PendingRef {
    /// The transaction that made the hold.
    pub txn: TxnId,
    /// The credit account according to the operation.
    pub credit: AccountId,
}

macro_rules! named {
    ($($name:ident),+) => {$(
        impl $name {
            /// The hold that it ends.
            pub fn named(&self) -> PendingRef {
                PendingRef { txn: TxnId { id: self.pending, first: self.debit }, credit: self.credit }
            }
        }
    )+};
}
named!(CaptureHold, ReleaseHold, Expire);
