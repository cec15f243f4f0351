//! Accounts, their rules and balances.

use std::fmt;

use super::controls::{AccountControls, Freeze};
use crate::ids::{AccountId, TransferId};
use crate::time::Date;
use crate::wire::codec::{Decode, DecodeError, Encode, Reader, wire_struct, wire_tags};

/// The maximum number of ledgers in which a group ever has accounts. Its totals, and the seal of a shard that moves,
/// have a row for each, and must fit a frame.
pub const LEDGERS_LIMIT: usize = 16_384;

/// The ledger and the code of the opening accounts.
pub const OPENING: (u32, u16) = (1, 1);

/// The rules of an account, as a set of bits.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Flags(u8);

impl Flags {
    pub const NONE: Flags = Flags(0);
    /// No debit takes the balance below its *floor*: zero, less the [overdraft
    /// limit](AccountControls::overdraft_limit).
    pub const DEBITS_MUST_NOT_EXCEED_CREDITS: Flags = Flags(1);
    /// The balance never rises above zero.
    pub const CREDITS_MUST_NOT_EXCEED_DEBITS: Flags = Flags(2);
    /// Accepts no transfers; its holds can only be released.
    pub const CLOSED: Flags = Flags(4);
    /// Stores its balances after each change.
    pub const HISTORY: Flags = Flags(8);

    /// The union of both sets.
    #[must_use]
    pub const fn with(self, other: Flags) -> Flags {
        Flags(self.0 | other.0)
    }

    /// This set without the flags in `other`.
    #[must_use]
    pub const fn without(self, other: Flags) -> Flags {
        Flags(self.0 & !other.0)
    }

    pub const fn has(self, other: Flags) -> bool {
        self.0 & other.0 == other.0
    }

    /// Whether an account with these rules may have an [overdraft limit](AccountControls::overdraft_limit): it has a
    /// floor, and no ceiling. One with both rules must stay at zero.
    pub const fn allows_limit(self) -> bool {
        self.has(Flags::DEBITS_MUST_NOT_EXCEED_CREDITS) && !self.has(Flags::CREDITS_MUST_NOT_EXCEED_DEBITS)
    }

    /// The bits, as encoded in messages.
    pub const fn bits(self) -> u8 {
        self.0
    }

    /// The set with these [bits](Flags::bits).
    pub const fn from_bits(bits: u8) -> Flags {
        Flags(bits)
    }
}

impl Encode for Flags {
    fn encode(&self, out: &mut Vec<u8>) {
        self.0.encode(out);
    }

    fn encoded_len(&self) -> usize {
        self.0.encoded_len()
    }
}

impl Decode for Flags {
    fn decode(reader: &mut Reader<'_>) -> Result<Flags, DecodeError> {
        match u8::decode(reader)? {
            bits if bits < 16 => Ok(Flags(bits)),
            _ => Err(DecodeError::Number),
        }
    }
}

/// A client's request for a new account.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct NewAccount {
    /// Chosen by the client.
    pub id: AccountId,
    /// The currency; both accounts of a transfer must have the same one.
    pub ledger: u32,
    /// The client's own classification.
    pub code: u16,
    /// All rules and options; only the flags that are named here apply.
    pub flags: Flags,
    /// Arbitrary user data, such as a customer number.
    pub user_data_128: u128,
    /// As `user_data_128`.
    pub user_data_64: u64,
    /// As `user_data_128`.
    pub user_data_32: u32,
}
wire_struct!(NewAccount { id, ledger, code, flags, user_data_128, user_data_64, user_data_32 });

impl NewAccount {
    /// An account without overdraft, with code 1, as on the command line. (`NewAccount::default()` has no
    /// rule.) Add flags with [`NewAccount::with`]: assigning `flags` replaces the rule, too.
    pub fn new(id: AccountId, ledger: u32) -> NewAccount {
        NewAccount { id, ledger, code: 1, flags: Flags::DEBITS_MUST_NOT_EXCEED_CREDITS, ..NewAccount::default() }
    }

    /// The same account with more flags, such as [`Flags::HISTORY`].
    #[must_use]
    pub fn with(self, flags: Flags) -> NewAccount {
        NewAccount { flags: self.flags.with(flags), ..self }
    }

    /// Whether an existing account matches this request. Ignores whether it is closed, because that may have changed
    /// before a retry.
    pub fn matches(&self, account: &Account) -> bool {
        let Account { id, ledger, code, flags, user_data_128, user_data_64, user_data_32, .. } = *account;
        let rules = |new: NewAccount| NewAccount { flags: new.flags.without(Flags::CLOSED), ..new };
        rules(*self) == rules(NewAccount { id, ledger, code, flags, user_data_128, user_data_64, user_data_32 })
    }
}

/// An account with its four totals.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Account {
    /// Chosen by the client.
    pub id: AccountId,
    /// The currency; both accounts of a transfer must have the same one.
    pub ledger: u32,
    /// The client's own classification.
    pub code: u16,
    pub flags: Flags,
    /// The caller's own data, as given when the account was created.
    pub user_data_128: u128,
    /// As `user_data_128`.
    pub user_data_64: u64,
    /// As `user_data_128`.
    pub user_data_32: u32,
    /// Reserved by pending transfers out of the account.
    pub debits_pending: u128,
    pub debits_posted: u128,
    /// Reserved by pending transfers into the account.
    pub credits_pending: u128,
    pub credits_posted: u128,
    /// Its overdraft limit and its freeze.
    pub controls: AccountControls,
}
wire_struct!(Account {
    id,
    ledger,
    code,
    flags,
    user_data_128,
    user_data_64,
    user_data_32,
    debits_pending,
    debits_posted,
    credits_pending,
    credits_posted;
    controls,
});

impl From<NewAccount> for Account {
    fn from(new: NewAccount) -> Account {
        let NewAccount { id, ledger, code, flags, user_data_128, user_data_64, user_data_32 } = new;
        Account { id, ledger, code, flags, user_data_128, user_data_64, user_data_32, ..Account::default() }
    }
}

/// A signed amount. Credits less debits may need 129 bits.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Balance {
    pub negative: bool,
    pub magnitude: u128,
}
wire_struct!(Balance { negative, magnitude });

impl fmt::Display for Balance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", if self.negative { "-" } else { "" }, self.magnitude)
    }
}

impl Balance {
    /// Computes credits less debits.
    pub fn of(credits: u128, debits: u128) -> Balance {
        Balance { negative: debits > credits, magnitude: credits.abs_diff(debits) }
    }

    /// Whether it is greater than or equal to `least`.
    pub fn is_at_least(self, least: Balance) -> bool {
        match (self.negative && self.magnitude > 0, least.negative && least.magnitude > 0) {
            (false, false) => self.magnitude >= least.magnitude,
            (true, true) => self.magnitude <= least.magnitude,
            (negative, _) => !negative,
        }
    }
}

impl Account {
    /// Credits posted less debits posted.
    pub fn balance(&self) -> Balance {
        Balance::of(self.credits_posted, self.debits_posted)
    }

    /// The amount that is pending against it, by which [`available`](Account::available) differs from the balance.
    pub fn held(&self) -> u128 {
        if self.flags.has(Flags::CREDITS_MUST_NOT_EXCEED_DEBITS) { self.credits_pending } else { self.debits_pending }
    }

    /// The balance after posting everything that is pending against it: pending debits, or pending credits for accounts
    /// whose credits must not exceed their debits. The maximum that can be moved, if the account has such a rule.
    pub fn available(&self) -> Balance {
        let mut debits = self.debits_posted;
        let mut credits = self.credits_posted;
        if self.flags.has(Flags::CREDITS_MUST_NOT_EXCEED_DEBITS) {
            credits = credits.saturating_add(self.credits_pending);
        } else {
            debits = debits.saturating_add(self.debits_pending);
        }
        Balance::of(credits, debits)
    }

    /// By how much its debits, posted and pending, exceed its posted credits against its rule; 0 without that rule.
    pub fn overdraft(&self) -> u128 {
        let excess = self.debits_posted.saturating_add(self.debits_pending).saturating_sub(self.credits_posted);
        if self.flags.has(Flags::DEBITS_MUST_NOT_EXCEED_CREDITS) { excess } else { 0 }
    }

    /// The greatest [overdraft](Account::overdraft) that the next transaction may leave without force. An account that
    /// is below its floor may stay there, but not sink.
    pub fn max_overdraft(&self) -> u128 {
        self.overdraft().max(self.controls.overdraft_limit)
    }

    /// The [available](Account::available) amount plus the overdraft limit. Below zero if the account is below its
    /// floor, and never above zero while it is frozen or closed.
    pub fn spendable(&self) -> Balance {
        let Balance { negative, magnitude } = self.available();
        let limit = self.controls.overdraft_limit;
        let rest =
            if negative { Balance::of(limit, magnitude) } else { Balance::of(magnitude.saturating_add(limit), 0) };
        let can_pay = self.controls.frozen == Freeze::No && !self.flags.has(Flags::CLOSED);
        if can_pay || rest.negative { rest } else { Balance::of(0, 0) }
    }
}

/// The totals of an account after a change.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct BalancesAt {
    pub account: AccountId,
    /// The transfer that was posted, reserved or released.
    pub transfer: TransferId,
    /// The date of the change.
    pub at: Date,
    /// Pending debits after the change.
    pub debits_pending: u128,
    /// Posted debits after the change.
    pub debits_posted: u128,
    /// Pending credits after the change.
    pub credits_pending: u128,
    /// Posted credits after the change.
    pub credits_posted: u128,
}
impl BalancesAt {
    /// Credits posted less debits posted.
    pub fn balance(&self) -> Balance {
        Balance::of(self.credits_posted, self.debits_posted)
    }
}
wire_struct!(BalancesAt { account, transfer, at, debits_pending, debits_posted, credits_pending, credits_posted });

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum CreateResult {
    Created,
    /// It already exists with the same content, perhaps because an earlier copy of the request created it.
    Exists,
    /// It already exists with different content; nothing was changed.
    ExistsDifferent,
    /// The id is outside all ranges, reserved, derived from a name, or owned by another group.
    Moved,
    /// The group has reached its limit, `[limits] accounts`.
    Limit,
    /// The user may not create it.
    Denied,
}
wire_tags!(CreateResult { 1 => Created, 2 => Exists, 3 => ExistsDifferent, 4 => Moved, 5 => Limit, 6 => Denied });
