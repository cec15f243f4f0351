//! The controls of an account (overdraft limit, freeze and closing date), and the operation that changes them.

use std::fmt;
use std::str::FromStr;

use super::grant::{Grant, UserName};
use super::key::Key;
use super::period::PeriodFence;
use super::permission::Permission;
use super::reserved::LedgerSetting;
use crate::ids::{AccountId, TxnId};
use crate::time::Date;
use crate::wire::codec::{wire_struct, wire_tags};

/// Which transfers a frozen account rejects. Releases and expiry always pass.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum Freeze {
    /// None: the account is not frozen.
    #[default]
    No,
    /// New debits, and new holds against the account. Captures pass.
    Debits,
    /// Also credits, new holds in its favour, and captures in both directions.
    All,
}
wire_tags!(Freeze { 1 => No, 2 => Debits, 3 => All });

impl Freeze {
    /// Its name in JSON and on the command line.
    pub fn as_str(self) -> &'static str {
        match self {
            Freeze::No => "no",
            Freeze::Debits => "debits",
            Freeze::All => "all",
        }
    }
}

impl FromStr for Freeze {
    type Err = &'static str;

    fn from_str(word: &str) -> Result<Freeze, &'static str> {
        [Freeze::No, Freeze::Debits, Freeze::All]
            .into_iter()
            .find(|freeze| freeze.as_str() == word)
            .ok_or("no, debits or all")
    }
}

impl fmt::Display for Freeze {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// The settings of an account that an [`Update`] can change. A new account has the default. They are not flags, because
/// older decoders refuse unknown flags.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub struct AccountControls {
    /// How far the available amount may fall below zero, in smallest units. Only if the account's rules
    /// [allow it](super::Flags::allows_limit). The debt may be greater: after a forced posting, or after the limit was
    /// lowered.
    pub overdraft_limit: u128,
    pub frozen: Freeze,
    /// Only in the [definition of a ledger](AccountId::of_ledger): its periods before this date are closed. 0 for none.
    pub closed_before: Date,
}
wire_struct!(AccountControls { overdraft_limit, frozen, closed_before });

/// Changes the controls of an account, or forces its debits. It waits until no transaction is in doubt at the account,
/// because those were admitted under the old controls.
///
/// The transfers of the same transaction are checked against the old controls, too.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Update {
    /// The account. It may be closed, or created by the same transaction.
    pub account: AccountId,
    pub ledger: u32,
    /// The new limit; `None` keeps it. Rejected with `NoFloor` unless the account's rules [allow
    /// one](super::Flags::allows_limit).
    pub overdraft_limit: Option<u128>,
    /// The new freeze; `None` keeps it.
    pub frozen: Option<Freeze>,
    /// The new closing date; `None` keeps it. Only the cluster's closer may set it.
    ///
    /// Rejected with `PeriodClosed` unless it is later than the present one, and
    /// with `Overflow` if it is in the future, or beyond the group's [fence](PeriodFence).
    pub closed_before: Option<Date>,
    /// Whether the transaction also writes the account's [metadata](Key::of_account). No record has keys, so
    /// only this shows such a change.
    pub metadata: bool,
    /// Whether the account's floor and freeze let this transaction's debits pass. The transaction must not begin a hold
    /// against it. Transfers to the account pass its freeze too, unless they exceed what is posted from it.
    pub forced: bool,
    /// Only for the definition of a ledger: the setting whose value the transaction writes.
    pub setting: Option<LedgerSetting>,
}
wire_struct!(Update { account, ledger, overdraft_limit, frozen, closed_before, metadata, forced; setting });

impl Update {
    /// An update that changes nothing yet.
    pub fn of(account: AccountId, ledger: u32) -> Update {
        Update { account, ledger, ..Update::default() }
    }

    /// Whether it only forces, and so needs no other permission.
    pub fn only_forces(&self) -> bool {
        *self == Update { forced: true, ..Update::of(self.account, self.ledger) }
    }

    /// The effect of this update on an account with these controls.
    pub fn applied_to(&self, before: AccountControls) -> AppliedUpdate {
        let Update { account, ledger, metadata, forced, setting, .. } = *self;
        let after = AccountControls {
            overdraft_limit: self.overdraft_limit.unwrap_or(before.overdraft_limit),
            frozen: self.frozen.unwrap_or(before.frozen),
            closed_before: self.closed_before.unwrap_or(before.closed_before),
        };
        AppliedUpdate { account, ledger, before, after, metadata, forced, setting }
    }

    /// Why it is invalid in any state; `None` if it is not.
    pub(super) fn validation_error(&self) -> Option<&'static str> {
        let Update { ledger, closed_before, setting, .. } = *self;
        let is_valid = match (closed_before, setting) {
            (None, None) => !self.account.is_definition(),
            (Some(_), Some(_)) => false,
            _ => *self == Update { closed_before, setting, ..Update::of(AccountId::of_ledger(ledger), ledger) },
        };
        (!is_valid).then_some("a closing date or a setting in each update of a ledger, alone, and in no other update")
    }
}

/// The effect of an [`Update`]. It is recorded for each one that commits, even if the controls stay the same.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct AppliedUpdate {
    pub account: AccountId,
    /// Its ledger, which decides who may see the change.
    pub ledger: u32,
    /// The controls before the transaction.
    pub before: AccountControls,
    /// The controls after it.
    pub after: AccountControls,
    /// See [`Update::metadata`].
    pub metadata: bool,
    /// See [`Update::forced`].
    pub forced: bool,
    /// See [`Update::setting`].
    pub setting: Option<LedgerSetting>,
}
wire_struct!(AppliedUpdate { account, ledger, before, after, metadata, forced; setting });

impl AppliedUpdate {
    /// The keys of the ledger itself that its transaction has changed.
    pub fn ledger_keys(&self) -> Vec<Key> {
        match PeriodFence::of(self) {
            Some(fence) => vec![fence.key(), LedgerSetting::Closing.key(self.ledger)],
            None => self.setting.iter().map(|setting| setting.key(self.ledger)).collect(),
        }
    }

    /// Whether it has forced debits, and changed nothing else.
    pub fn only_forces(&self) -> bool {
        self.forced && !self.metadata && self.before == self.after
    }

    /// Whether a user may know who made it: it may make such updates itself, or sees authors.
    pub fn shows_author_to(&self, by: &Grant) -> bool {
        let makes = if self.account.is_definition() { Permission::Books } else { Permission::Control };
        by.has_in_ledger(makes, self.ledger)
            || (by.sees_authors_of_changes() && by.has_in_ledger(Permission::Read, self.ledger))
    }
}

/// A row in the list of an account's updates.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct UpdateRecord {
    pub updated: AppliedUpdate,
    /// Its date, which is also that of the transaction's postings.
    pub at: Date,
    /// The transaction that made it.
    pub transaction: TxnId,
    /// The user who sent that transaction, [if the reader may know](AppliedUpdate::shows_author_to).
    pub by: Option<UserName>,
}
wire_struct!(UpdateRecord { updated, at, transaction, by });
