//! The changes of accounts and pending transfers that are not postings.

use super::account::NewAccount;
use super::controls::AppliedUpdate;
use super::name::Label;
use super::pending::PendingTransfer;
use crate::ids::AccountId;
use crate::wire::codec::{wire_enum, wire_struct};

/// A step in the life of an account or a pending transfer. With the opening accounts and the postings, these give the
/// state of all accounts and pending transfers.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Transition {
    /// An account was created, with its label if it has one.
    Created((NewAccount, Option<Label>)),
    /// An account was closed, or opened again.
    Switched(AccountClosure),
    /// A pending transfer has begun, if its state is `Open`. Otherwise it has ended.
    Hold(PendingTransfer),
    /// An account was updated, or its debits were forced.
    Updated(AppliedUpdate),
}
wire_enum!(Transition { 1 => Created, 2 => Switched, 3 => Hold, 4 => Updated });

/// The closing or reopening of an account.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct AccountClosure {
    pub account: AccountId,
    /// Its ledger, which decides who may see the change.
    pub ledger: u32,
    /// Whether it is closed now. Before, it was the reverse.
    pub is_closed: bool,
}
wire_struct!(AccountClosure { account, ledger, is_closed });

impl Transition {
    /// The accounts that it concerns; twice the same unless it is one of a pending transfer.
    pub fn accounts(&self) -> [AccountId; 2] {
        match self {
            Transition::Created((NewAccount { id: account, .. }, _))
            | Transition::Switched(AccountClosure { account, .. })
            | Transition::Updated(AppliedUpdate { account, .. }) => [*account; 2],
            Transition::Hold(hold) => [hold.transfer.debit, hold.transfer.credit],
        }
    }

    pub fn ledger(&self) -> u32 {
        match self {
            Transition::Created((NewAccount { ledger, .. }, _))
            | Transition::Switched(AccountClosure { ledger, .. })
            | Transition::Updated(AppliedUpdate { ledger, .. }) => *ledger,
            Transition::Hold(hold) => hold.transfer.ledger,
        }
    }

    /// The part of it that concerns the accounts that satisfy `counts`; `None` if there is none.
    pub fn restricted_to(&self, counts: impl Fn(AccountId) -> bool) -> Option<Transition> {
        match self {
            Transition::Hold(hold) => {
                Some(Transition::Hold(hold.with_sides(hold.sides.restricted_to(&hold.transfer, counts)?)))
            }
            _ => counts(self.accounts()[0]).then(|| self.clone()),
        }
    }
}
