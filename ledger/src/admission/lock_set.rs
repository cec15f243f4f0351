//! An operation's requirements in this group: account headroom and locks.

use drachma_protocol::ids::AccountId;
use drachma_protocol::model::Freeze;
use drachma_protocol::planted::planted;
use drachma_protocol::wire::codec::{Decode, DecodeError, Encode, Reader, wire_struct};
use smallvec::SmallVec;

use super::bounds::Bound;
use super::locks::Lock;
use super::order::WaitPoint;
use crate::shards::accounts::SideChange;
use crate::shards::{AccountRef, Shards};

/// The net effect of an operation under one balance limit, after offsetting its own opposite amounts. Sums over all
/// in-doubt operations fit 128 bits, because they were checked for overflow; `frees` and `grants` together need not.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) struct NetChange {
    pub(super) takes: u128,
    /// The headroom that it adds by releasing amounts on the limited side.
    pub(super) frees: u128,
    /// The headroom that it adds by posting on the other side.
    pub(super) grants: u128,
}

impl NetChange {
    /// `limited` is the side whose total may not exceed the posted total of the other.
    pub(super) fn of(limited: &SideChange, other: &SideChange) -> NetChange {
        let after_frees = limited.grows.saturating_sub(limited.frees);
        NetChange {
            takes: after_frees.saturating_sub(other.posts),
            frees: limited.frees.saturating_sub(limited.grows),
            grants: other.posts.saturating_sub(after_frees),
        }
    }

    /// The sum of both; `None` if it does not fit.
    pub(super) fn checked_add(self, other: NetChange) -> Option<NetChange> {
        Some(NetChange {
            takes: self.takes.checked_add(other.takes)?,
            frees: self.frees.checked_add(other.frees)?,
            grants: self.grants.checked_add(other.grants)?,
        })
    }

    pub(super) fn sub(&mut self, other: NetChange) {
        self.takes = self.takes.checked_sub(other.takes).expect("what is released was held");
        self.frees = self.frees.checked_sub(other.frees).expect("what is released was held");
        self.grants = self.grants.checked_sub(other.grants).expect("what is released was held");
    }

    pub(super) fn gives(&self) -> u128 {
        self.frees.saturating_add(self.grants)
    }
}

/// The effect of an operation on one account.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct AccountEffect {
    pub(crate) place: AccountRef,
    pub(crate) debit: SideChange,
    pub(crate) credit: SideChange,
    pub(crate) read: bool,
    /// Whether the account is closed, opened or updated, which requires that nothing else is in doubt.
    pub(crate) reconfigured: bool,
    pub(crate) updated: bool,
    /// Whether that update forces its debits.
    pub(crate) forced: bool,
}

wire_struct!(AccountEffect { place, debit, credit, read, reconfigured; updated, forced });

impl AccountEffect {
    /// A debit without a pending phase.
    pub(crate) fn debit(place: AccountRef, amount: u128) -> AccountEffect {
        AccountEffect { place, debit: SideChange::of(amount), ..AccountEffect::default() }
    }

    /// A credit without a pending phase.
    pub(crate) fn credit(place: AccountRef, amount: u128) -> AccountEffect {
        AccountEffect { place, credit: SideChange::of(amount), ..AccountEffect::default() }
    }

    /// Whether it is a single [`debit`](Self::debit) or [`credit`](Self::credit), and nothing else.
    pub(super) fn is_plain(&self) -> bool {
        match (self.debit.grows, self.credit.grows) {
            (0, 0) => false,
            (0, amount) => *self == AccountEffect::credit(self.place, amount),
            (amount, _) => *self == AccountEffect::debit(self.place, amount),
        }
    }

    pub(crate) fn writes(&self) -> bool {
        self.reconfigured || !self.debit.is_none() || !self.credit.is_none()
    }

    /// Whether it requires an account with nothing in doubt.
    pub(super) fn needs_quiescence(&self) -> bool {
        self.read || self.reconfigured
    }

    /// Whether it can share an account with a read.
    pub(super) fn only_reads(&self) -> bool {
        self.read && !self.writes()
    }

    /// Whether a closed account refuses it. Only releases are allowed there.
    pub(super) fn needs_open(&self) -> bool {
        let adds = |side: &SideChange| side.grows > 0 || side.posts > 0;
        adds(&self.debit) || planted!(Bug::ClosedForDebitsOnly => false, else adds(&self.credit))
    }

    /// Whether a freeze refuses it. Gross amounts count: otherwise releasing a hold of 100 and paying out 100 would net
    /// to zero and pass.
    pub(super) fn is_stopped_by(&self, freeze: Freeze) -> bool {
        let adds = |side: &SideChange| side.grows > 0 || side.posts > 0;
        match freeze {
            Freeze::No => false,
            Freeze::Debits => {
                planted!(Bug::FreezeByNetEffect => self.debit_net().takes, else self.debit.grows) > 0 && !self.forced
            }
            // A chargeback also returns the seller's fee. But force never lets a frozen account gain, now or by a hold.
            Freeze::All if self.forced => self.credit.posts > self.debit.posts || self.credit.grows > self.credit.posts,
            Freeze::All => adds(&self.debit) || adds(&self.credit),
        }
    }

    /// The net effect under the rule "debits must not exceed credits".
    pub(super) fn debit_net(&self) -> NetChange {
        NetChange::of(&self.debit, &self.credit)
    }

    /// The net effect under the rule "credits must not exceed debits".
    pub(super) fn credit_net(&self) -> NetChange {
        NetChange::of(&self.credit, &self.debit)
    }
}

/// The effects of an operation on this group's accounts, one for each account.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct AccountEffects(SmallVec<AccountEffect, 2>);

impl AccountEffects {
    /// Scanning this many effects is cheaper than a lookup in an index.
    pub(crate) const FEW: usize = 4;

    pub(crate) fn push(&mut self, effect: AccountEffect) {
        self.0.push(effect);
    }

    /// Adds the amounts of an effect to those at its account; `None` if they do not fit. It scans all effects, so it is
    /// only for short transactions.
    pub(crate) fn merge(&mut self, effect: AccountEffect) -> Option<()> {
        let Some(known) = self.0.iter_mut().find(|known| known.place == effect.place) else {
            self.0.push(effect);
            return Some(());
        };
        known.debit = known.debit.checked_add(effect.debit)?;
        known.credit = known.credit.checked_add(effect.credit)?;
        Some(())
    }

    pub(crate) fn as_slice(&self) -> &[AccountEffect] {
        &self.0
    }

    pub(crate) fn as_mut_slice(&mut self) -> &mut [AccountEffect] {
        &mut self.0
    }

    /// The first account that does not belong to a ledger.
    pub(crate) fn first_outside_ledger(&self, shards: &Shards, ledger: u32) -> Option<AccountId> {
        self.0.iter().map(|effect| shards.row(effect.place)).find(|row| row.ledger != ledger).map(|row| row.id)
    }
}

impl Encode for AccountEffects {
    fn encode(&self, out: &mut Vec<u8>) {
        self.0.as_slice().encode(out);
    }
}

impl Decode for AccountEffects {
    fn decode(reader: &mut Reader<'_>) -> Result<AccountEffects, DecodeError> {
        Vec::decode(reader).map(|effects| AccountEffects(effects.into()))
    }
}

/// Everything that an operation needs in this group before it can proceed.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct LockSet {
    pub(crate) effects: AccountEffects,
    /// Its locks, one for each key or range; none for transfers.
    locks: Vec<Lock>,
    /// Its conditions on balances. Each of their accounts also has an effect, which may be empty.
    pub(super) bounds: Vec<Bound>,
}
wire_struct!(LockSet { effects, locks; bounds });

impl From<AccountEffects> for LockSet {
    fn from(effects: AccountEffects) -> LockSet {
        LockSet { effects, locks: Vec::new(), bounds: Vec::new() }
    }
}

impl LockSet {
    pub(crate) fn new(effects: AccountEffects, locks: Vec<Lock>, bounds: Vec<Bound>) -> LockSet {
        LockSet { effects, locks, bounds }
    }

    /// Its effect on an account.
    pub(super) fn effect_on(&self, place: AccountRef) -> Option<&AccountEffect> {
        let effects = self.effects.as_slice();
        if effects.len() <= AccountEffects::FEW {
            return effects.iter().find(|effect| effect.place == place);
        }
        // Only a transaction has more, and those are sorted.
        effects.binary_search_by_key(&place, |effect| effect.place).ok().map(|index| &effects[index])
    }

    /// Makes these claims of a waiting operation keep later reservations off an account, as those of a read do.
    pub(super) fn claim_quiescence(&mut self, is_claimed: impl Fn(AccountRef) -> bool) {
        for effect in self.effects.as_mut_slice() {
            effect.read |= is_claimed(effect.place);
        }
    }

    pub(crate) fn locks(&self) -> &[Lock] {
        &self.locks
    }

    /// All points at which it can wait, or keep others waiting.
    pub(crate) fn wait_points(&self) -> impl Iterator<Item = WaitPoint> {
        let lines = |effect: &AccountEffect| WaitPoint::of_account(effect.place);
        self.effects.as_slice().iter().flat_map(lines).chain(self.locks.iter().flat_map(Lock::wait_points))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.effects.as_slice().is_empty() && self.locks.is_empty()
    }
}
