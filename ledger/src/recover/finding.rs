//! The findings that a merge reports to the operator. A transaction that is kept needs no finding.

use drachma_protocol::ids::{AccountId, ShardId, TxnId};
use drachma_protocol::model::{AccountName, Key, TxnName, Value};
use drachma_protocol::time::Moment;

/// An account, with its name if it has one and that has survived.
pub type NamedAccount = (AccountId, Option<AccountName>);

#[derive(Clone, Debug, Eq, PartialEq)]
pub enum RecoveryFinding {
    /// A transaction has left a trace, but has no effect in the result.
    LeftOut(OmittedTransaction),
    /// The right value of a key cannot be known, so it is absent. The value is the last one that it had.
    LostKey(Key, Option<Value>),
    /// This shard may lack keys whose names are unknown, for example because a transaction that is left out has deleted
    /// them.
    UnknownKeys(ShardId),
    /// A kept transaction has spent from this account, or has updated, closed or opened it, after one that may be sent
    /// again.
    AccountOrder(NamedAccount),
    /// A kept transaction has written this key after one that may be sent again.
    KeyOrder(Key),
}

impl RecoveryFinding {
    pub fn kind(&self) -> &'static str {
        match self {
            RecoveryFinding::LeftOut(_) => "left_out",
            RecoveryFinding::LostKey(..) | RecoveryFinding::UnknownKeys(_) => "lost_key",
            RecoveryFinding::AccountOrder(_) | RecoveryFinding::KeyOrder(_) => "order",
        }
    }
}

/// A transaction that is not in the result. It may have been acknowledged.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct OmittedTransaction {
    /// When it took effect, or was prepared.
    pub at: Moment,
    pub txn: TxnId,
    /// Its name, if it has one and that has survived.
    pub name: Option<TxnName>,
    /// The accounts that it is known to change.
    pub accounts: Vec<NamedAccount>,
    /// Why it is left out.
    pub cause: OmissionCause,
}

/// Why a transaction is left out.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum OmissionCause {
    /// No decision on it has survived.
    Undecided,
    /// Some of its effects are lost, or the record of its name is.
    Incomplete,
    /// It requires a name, a hold, an earlier reversal or a value of a key that is not kept.
    Dependent,
    /// One of its accounts is missing, or the account's rules forbid it without the transactions that are not kept.
    Rule,
    /// It closes a period that may lack a transfer, or stores the totals of such a period.
    OpenPeriod,
    /// A group that was rolled back has decided one of its ids twice. The first outcome is kept.
    IdTaken,
}

impl OmissionCause {
    pub fn name(self) -> &'static str {
        match self {
            OmissionCause::Undecided => "undecided",
            OmissionCause::Incomplete => "incomplete",
            OmissionCause::Dependent => "dependent",
            OmissionCause::Rule => "rule",
            OmissionCause::OpenPeriod => "open_period",
            OmissionCause::IdTaken => "id_taken",
        }
    }
}
