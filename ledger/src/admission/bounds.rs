//! Conditions on an account's balance or available amount, as bounds on the range that transactions in doubt could
//! leave.
//!
//! Such a condition takes no lock. It is evaluated as soon as the whole range agrees on it. A yes vote then sets a
//! temporary *floor*, and every later change waits unless its worst case stays above the highest floor. So the
//! condition holds in every order of commits. An upper bound is a floor of the negated amount.

use std::collections::BTreeMap;

use drachma_protocol::model::{Balance, Condition, Flags};
use drachma_protocol::wire::codec::wire_struct;

use super::lock_set::{AccountEffect, NetChange};
use super::wide::Wide;
use crate::shards::AccountRef;
use crate::shards::accounts::AccountRow;

/// An amount of an account that can have a floor.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Gauge {
    /// Whether it is the available amount instead of the balance.
    is_available: bool,
    is_negated: bool,
}
wire_struct!(Gauge { is_available, is_negated });

/// How far some effects can lower and raise a gauge.
#[derive(Clone, Copy)]
struct Swing {
    down: Wide,
    up: Wide,
}

/// The net changes of one or several effects, from which each gauge takes its swing.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) struct NetChanges {
    /// Under the rule "debits must not exceed credits".
    pub(super) debit: NetChange,
    /// Under the rule "credits must not exceed debits".
    pub(super) credit: NetChange,
    /// Of the posted amounts alone.
    pub(super) balance: NetChange,
}

impl NetChanges {
    pub(super) fn of(effect: &AccountEffect) -> NetChanges {
        let takes = effect.debit.posts.saturating_sub(effect.credit.posts);
        let grants = effect.credit.posts.saturating_sub(effect.debit.posts);
        let balance = NetChange { takes, frees: 0, grants };
        NetChanges { debit: effect.debit_net(), credit: effect.credit_net(), balance }
    }

    /// The sum of both; `None` if it does not fit.
    pub(super) fn checked_add(self, other: NetChanges) -> Option<NetChanges> {
        Some(NetChanges {
            debit: self.debit.checked_add(other.debit)?,
            credit: self.credit.checked_add(other.credit)?,
            balance: self.balance.checked_add(other.balance)?,
        })
    }

    pub(super) fn sub(&mut self, other: NetChanges) {
        self.debit.sub(other.debit);
        self.credit.sub(other.credit);
        self.balance.sub(other.balance);
    }
}

impl Gauge {
    fn signed(self, amount: Wide) -> Wide {
        if self.is_negated { -amount } else { amount }
    }

    /// Its value without the transactions in doubt.
    fn value(self, row: &AccountRow) -> Wide {
        let totals = &row.balances;
        let pending = match (self.is_available, row.flags.has(Flags::CREDITS_MUST_NOT_EXCEED_DEBITS)) {
            (false, _) => Wide::default(),
            (true, false) => -Wide::from(totals.debits_pending),
            (true, true) => totals.credits_pending.into(),
        };
        self.signed(Wide::from(totals.credits_posted) - totals.debits_posted.into() + pending)
    }

    fn swing(self, row: &AccountRow, changes: &NetChanges) -> Swing {
        // The headroom for credits is the negated available amount.
        let (net, is_negated) = match (self.is_available, row.flags.has(Flags::CREDITS_MUST_NOT_EXCEED_DEBITS)) {
            (false, _) => (changes.balance, self.is_negated),
            (true, false) => (changes.debit, self.is_negated),
            (true, true) => (changes.credit, !self.is_negated),
        };
        let takes = Wide::from(net.takes);
        let gives = Wide::from(net.frees) + net.grants.into();
        if is_negated { Swing { down: gives, up: takes } } else { Swing { down: takes, up: gives } }
    }
}

/// A condition on the balance or the available amount of an account in this group.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Bound {
    pub(super) place: AccountRef,
    gauge: Gauge,
    /// As in the condition, and so not negated.
    amount: Balance,
}
wire_struct!(Bound { place, gauge, amount });

impl Bound {
    /// The bound of a condition on the account at `place`; `None` if the condition needs a lock.
    pub(crate) fn of(condition: &Condition, place: AccountRef) -> Option<Bound> {
        let (is_available, is_negated, compared) = match condition {
            Condition::AtLeast(compared) => (false, false, compared),
            Condition::AtMost(compared) => (false, true, compared),
            Condition::AvailableAtLeast(compared) => (true, false, compared),
            Condition::AvailableAtMost(compared) => (true, true, compared),
            _ => return None,
        };
        Some(Bound { place, gauge: Gauge { is_available, is_negated }, amount: compared.balance })
    }

    /// The lowest value of its gauge for which it holds.
    fn least(&self) -> Wide {
        let magnitude = Wide::from(self.amount.magnitude);
        self.gauge.signed(if self.amount.negative { -magnitude } else { magnitude })
    }

    /// Whether it holds, or fails, however the transactions in doubt end.
    pub(super) fn is_settled(&self, row: &AccountRow, in_doubt: &NetChanges) -> bool {
        let value = self.gauge.value(row);
        let Swing { down, up } = self.gauge.swing(row, in_doubt);
        value - down >= self.least() || value + up < self.least()
    }

    /// The floor that keeps it true. The worst case includes the transaction's `own` effect, which comes after its
    /// conditions, so the floor is lower by that.
    pub(super) fn floor(&self, row: &AccountRow, own: &AccountEffect) -> Floor {
        Floor { gauge: self.gauge, least: self.least() - self.gauge.swing(row, &NetChanges::of(own)).down }
    }
}

/// The lowest value that a gauge may have in the worst case.
#[derive(Clone, Copy)]
pub(super) struct Floor {
    gauge: Gauge,
    least: Wide,
}

/// The floors that prepared transactions have set at an account, each with their number.
#[derive(Clone, Default)]
pub(super) struct Floors(BTreeMap<Gauge, BTreeMap<Wide, usize>>);

impl Floors {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn insert(&mut self, Floor { gauge, least }: Floor) {
        *self.0.entry(gauge).or_default().entry(least).or_default() += 1;
    }

    pub(super) fn remove(&mut self, Floor { gauge, least }: Floor) {
        let floors = self.0.get_mut(&gauge).expect("a released floor was set");
        let count = floors.get_mut(&least).expect("a released floor was set");
        *count -= 1;
        if *count == 0 {
            floors.remove(&least);
        }
        if floors.is_empty() {
            self.0.remove(&gauge);
        }
    }

    /// Whether all floors are kept after an effect, however the transactions in doubt end.
    pub(super) fn allow(&self, row: &AccountRow, in_doubt: &NetChanges, effect: &AccountEffect) -> bool {
        let own = NetChanges::of(effect);
        self.0.iter().all(|(gauge, floors)| {
            let worst = gauge.value(row) - gauge.swing(row, in_doubt).down - gauge.swing(row, &own).down;
            floors.last_key_value().is_none_or(|(highest, _)| worst >= *highest)
        })
    }
}
