//! Tracks each account's in-doubt and waiting operations, and the headroom they leave.
//!
//! This is the escrow method (O'Neil, "The Escrow Transactional Method", 1986), which lets many transactions be
//! prepared on one account at once. Each may still commit or abort, so the balance is a range. Its `low` bound assumes
//! that all in-doubt debits happen and no in-doubt credits do; its `high` bound assumes the reverse.
//!
//! - An operation that `low` allows is granted at once.
//! - An operation that even `high` does not allow is rejected at once.
//! - Any other operation waits.
//!
//! Totals that might overflow are treated in the same way. In both bounds, the amounts of holds count as spent and
//! never as received. If a capture or release is itself in doubt, only `high` counts the amount that it may free.
//!
//! # Invariants
//!
//! - A grant or rejection is correct however the in-doubt transactions end. So a commit can always be applied without
//!   another check.
//! - A transaction that reads an account takes a shared lock. It reads only when no write is in doubt there, and no
//!   write is granted until it ends. So the value is still current when it commits.
//! - A condition on a balance takes no lock, but sets a [floor](super::bounds) that later grants keep.
//! - An account's `busy` flag is set exactly if the account has an entry here.

use std::collections::{BTreeMap, BTreeSet};
use std::hint::black_box;

use drachma_protocol::model::{AccountControls, Flags, Reason};
use drachma_protocol::planted::planted;

use super::Admissibility;
use super::bounds::{Bound, Floors, NetChanges};
use super::lock_set::{AccountEffect, AccountEffects, LockSet, NetChange};
use super::order::{Obstacle, QueuePosition, Turn, WaitPoint};
use super::wide::Wide;
use crate::collections::table::Table;
use crate::section::InvalidRow;
use crate::shards::accounts::AccountRow;
use crate::shards::{AccountRef, Shards, controls};

const WAS_HELD: &str = "a released effect was held";
const HAS_EFFECT: &str = "an account with a bound has an effect";
const NO_OVERFLOW: &str = "a granted effect cannot overflow the in-doubt sums";

/// The headroom that waiting operations need under one of an account's balance rules.
#[derive(Clone, Default)]
struct HeadroomClaims {
    amounts: BTreeMap<QueuePosition, u128>,
    total: Wide,
}

impl HeadroomClaims {
    fn insert(&mut self, position: QueuePosition, amount: u128) {
        if amount > 0 {
            self.amounts.insert(position, amount);
            self.total = self.total + amount.into();
        }
    }

    fn remove(&mut self, position: QueuePosition) {
        self.total = self.total - self.amounts.remove(&position).unwrap_or(0).into();
    }

    /// Whether the operations before `position` need more than `spare`.
    fn exceed(&self, position: QueuePosition, spare: u128) -> bool {
        let all_exceed = self.total > spare.into();
        if !all_exceed || position == QueuePosition::BACK {
            return all_exceed;
        }
        self.amounts.range(..position).try_fold(spare, |left, (_, amount)| left.checked_sub(*amount)).is_none()
    }
}

/// What the waiting operations need from an account.
#[derive(Clone, Default)]
struct AccountClaims {
    count: usize,
    debits: HeadroomClaims,
    credits: HeadroomClaims,
    /// Those that change the account.
    writers: BTreeSet<QueuePosition>,
    /// Those that need an account with nothing in doubt: reads, closings, openings and updates.
    quiescent: BTreeSet<QueuePosition>,
}

impl AccountClaims {
    /// Whether reserving an effect would keep an operation before `position` from locking or changing the account. That
    /// operation would starve on a busy account.
    fn conflict_with(&self, effect: &AccountEffect, position: QueuePosition) -> bool {
        let is_ahead = |waiting: &BTreeSet<QueuePosition>| waiting.first().is_some_and(|first| *first < position);
        (!effect.only_reads() && is_ahead(&self.quiescent)) || (effect.needs_quiescence() && is_ahead(&self.writers))
    }
}

/// Sums of in-doubt amounts: gross, and net of each operation's own opposite amounts. Overflow checks use the gross
/// amounts, and balance limits the net ones.
#[derive(Clone, Copy, Default, PartialEq)]
struct InDoubtSums {
    debits: u128,
    credits: u128,
    nets: NetChanges,
}

impl InDoubtSums {
    fn of(effect: &AccountEffect) -> InDoubtSums {
        InDoubtSums { debits: effect.debit.grows, credits: effect.credit.grows, nets: NetChanges::of(effect) }
    }

    /// The sum of both; `None` if it does not fit.
    fn checked_add(self, other: InDoubtSums) -> Option<InDoubtSums> {
        Some(InDoubtSums {
            debits: self.debits.checked_add(other.debits)?,
            credits: self.credits.checked_add(other.credits)?,
            nets: self.nets.checked_add(other.nets)?,
        })
    }

    fn sub(&mut self, other: InDoubtSums) {
        self.debits = self.debits.checked_sub(other.debits).expect(WAS_HELD);
        self.credits = self.credits.checked_sub(other.credits).expect(WAS_HELD);
        self.nets.sub(other.nets);
    }
}

/// The sums of [plain](AccountEffect::is_plain) effects, without the padding that would push an entry beyond 64 bytes.
#[derive(Clone, Copy, Default)]
#[repr(C, packed(8))]
struct PlainSums {
    debits: u128,
    credits: u128,
}

/// An account with in-doubt or waiting operations. Most have only plain transfers, so everything
/// else is boxed, and an entry fits in one cache line with its key.
#[derive(Clone, Default)]
pub(crate) struct AccountInDoubt {
    // The plain effects: their amounts on each side, and their number.
    plain_sums: PlainSums,
    plain: usize,
    others: Option<Box<OtherOperations>>,
}

const _: () = assert!(size_of::<(AccountRef, AccountInDoubt)>() <= 64);

/// The remaining operations at an account.
#[derive(Clone, Default)]
struct OtherOperations {
    sums: InDoubtSums,
    /// The number of transactions prepared here whose effect is not plain.
    prepared: usize,
    /// The number of prepared transactions that change the account.
    writers: usize,
    /// The number of in-doubt transactions that read the account.
    readers: usize,
    /// The number that close, open or update it.
    reconfigurations: usize,
    /// The number of in-doubt transactions that update the account.
    updates: usize,
    floors: Floors,
    /// `None` if no waiting operation needs the account.
    claims: Option<Box<AccountClaims>>,
}

impl AccountInDoubt {
    /// Whether any prepared transaction changes the account.
    pub(crate) fn in_doubt(&self) -> bool {
        self.plain > 0 || self.has(|others| others.writers > 0)
    }

    /// Whether there are other operations, and they satisfy `predicate`.
    fn has(&self, predicate: impl FnOnce(&OtherOperations) -> bool) -> bool {
        self.others.as_deref().is_some_and(predicate)
    }

    fn sums(&self) -> InDoubtSums {
        let PlainSums { debits, credits } = self.plain_sums;
        let debit = NetChange { takes: debits, frees: 0, grants: credits };
        let credit = NetChange { takes: credits, frees: 0, grants: debits };
        let plain = InDoubtSums { debits, credits, nets: NetChanges { debit, credit, balance: debit } };
        self.others.as_ref().map_or(plain, |others| plain.checked_add(others.sums).expect(NO_OVERFLOW))
    }

    fn add_plain(&mut self, effect: &AccountEffect) {
        let PlainSums { debits, credits } = self.plain_sums;
        self.plain_sums.debits = debits.checked_add(effect.debit.grows).expect(NO_OVERFLOW);
        self.plain_sums.credits = credits.checked_add(effect.credit.grows).expect(NO_OVERFLOW);
        self.plain += 1;
    }

    fn remove_plain(&mut self, effect: &AccountEffect) {
        let PlainSums { debits, credits } = self.plain_sums;
        self.plain_sums.debits = debits.checked_sub(effect.debit.grows).expect(WAS_HELD);
        self.plain_sums.credits = credits.checked_sub(effect.credit.grows).expect(WAS_HELD);
        self.plain = self.plain.checked_sub(1).expect(WAS_HELD);
    }

    fn claims(&self) -> Option<&AccountClaims> {
        self.others.as_ref()?.claims.as_deref()
    }

    /// Adds the effect of a transaction that has voted yes.
    fn hold(&mut self, effect: &AccountEffect) {
        if effect.is_plain() {
            return self.add_plain(effect);
        }
        self.change_others(|others| {
            others.prepared += 1;
            others.sums = others.sums.checked_add(InDoubtSums::of(effect)).expect(NO_OVERFLOW);
            others.writers += usize::from(effect.writes());
            others.readers += usize::from(effect.read);
            others.reconfigurations += usize::from(effect.reconfigured);
            others.updates += usize::from(effect.updated);
        });
    }

    fn release(&mut self, effect: &AccountEffect) {
        if effect.is_plain() {
            return self.remove_plain(effect);
        }
        self.change_others(|others| {
            others.prepared = others.prepared.checked_sub(1).expect(WAS_HELD);
            others.sums.sub(InDoubtSums::of(effect));
            others.writers = others.writers.checked_sub(usize::from(effect.writes())).expect(WAS_HELD);
            others.readers = others.readers.checked_sub(usize::from(effect.read)).expect(WAS_HELD);
            others.reconfigurations =
                others.reconfigurations.checked_sub(usize::from(effect.reconfigured)).expect(WAS_HELD);
            others.updates = others.updates.checked_sub(usize::from(effect.updated)).expect(WAS_HELD);
        });
    }

    /// Changes the other operations, and frees their memory if none is left.
    fn change_others(&mut self, change: impl FnOnce(&mut OtherOperations)) {
        let others = self.others.get_or_insert_default();
        change(others);
        if others.prepared == 0 && others.claims.is_none() && others.floors.is_empty() {
            let counts = [others.writers, others.readers, others.reconfigurations, others.updates];
            assert!(
                others.sums == InDoubtSums::default() && counts == [0; 4],
                "no effect is in doubt without a transaction"
            );
            self.others = None;
        }
    }

    fn is_empty(&self) -> bool {
        self.plain == 0 && self.others.is_none()
    }
}

/// Checks that an effect cannot overflow the totals. Returns `Later` if that depends on in-doubt amounts.
fn check_overflow(account: &AccountRow, busy: Option<&AccountInDoubt>, effect: &AccountEffect) -> Admissibility {
    let in_doubt = busy.map(AccountInDoubt::sums);
    let (debits_in_doubt, credits_in_doubt) = in_doubt.map_or((0, 0), |sums| (sums.debits, sums.credits));
    let sides = [
        (account.balances.debits_posted, account.balances.debits_pending, effect.debit.grows, debits_in_doubt),
        (account.balances.credits_posted, account.balances.credits_pending, effect.credit.grows, credits_in_doubt),
    ];
    let mut fit = Admissibility::Now;
    for (posted, pending, amount, in_doubt) in sides {
        let Some(total) = posted.checked_add(pending).and_then(|sum| sum.checked_add(amount)) else {
            return Admissibility::Never(Reason::Overflow);
        };
        if amount > 0 && total.checked_add(in_doubt).is_none() {
            fit = Admissibility::Later;
        }
    }
    fit
}

/// The headroom that remains under a balance limit after taking `amount`, in the worst case.
///
/// `used` is the total of the limited side, `granted` is its limit, and `doubt` is the possible change by in-doubt
/// transactions. Returns `Err` if the amount does not fit even in the best case, and `Ok(None)` if that depends on
/// their outcomes.
fn remaining_headroom(used: u128, granted: u128, doubt: NetChange, amount: u128) -> Result<Option<u128>, ()> {
    let (granted, coming, taken) = planted!(
        Bug::RejectedAtLow => (granted, 0, doubt.takes),
        Bug::CreditInDoubtSpent => (granted.saturating_add(doubt.gives()), doubt.gives(), doubt.takes),
        Bug::DebitInDoubtFree => (granted, doubt.gives(), 0),
        else (granted, doubt.gives(), doubt.takes)
    );

    // Best case: only the in-doubt transactions that add headroom commit.
    let high = granted.saturating_add(coming).saturating_sub(used);
    if amount > high {
        return Err(());
    }

    // Worst case: only those that take headroom commit.
    let low = granted.checked_sub(used).and_then(|rest| rest.checked_sub(taken));
    Ok(low.and_then(|low| low.checked_sub(amount)))
}

/// Rejects an effect because of the account's controls, unless an update of them is in doubt. That update may already
/// be acknowledged to its client, and a rejection is permanent, so the effect waits instead.
#[cold]
fn reject_by_controls(busy: Option<&AccountInDoubt>, reason: Reason) -> Admissibility {
    let may_change = busy.is_some_and(|busy| busy.has(|others| others.updates > 0));
    if planted!(Bug::RejectedByOldTerms => false, else may_change) {
        Admissibility::Later
    } else {
        Admissibility::Never(reason)
    }
}

/// Checks an effect against the account's balance rules. It must leave enough headroom for the operations before
/// `position`, so that small debits cannot starve a large one.
fn check_balance_rules(
    account: &AccountRow,
    controls: &AccountControls,
    busy: Option<&AccountInDoubt>,
    effect: &AccountEffect,
    position: QueuePosition,
) -> Admissibility {
    let claims = || busy.and_then(AccountInDoubt::claims);
    let mut fit = Admissibility::Now;

    // Only an effect that takes headroom is checked, so that an overdrawn account can still be topped up.
    let takes = || planted!(Bug::FloorBindsCredits => effect.writes(), else effect.debit_net().takes > 0);
    if account.flags.has(Flags::DEBITS_MUST_NOT_EXCEED_CREDITS) && takes() && !effect.forced {
        let used = account.balances.debits_posted.saturating_add(account.balances.debits_pending);
        let doubt = busy.map_or_else(NetChange::default, |busy| busy.sums().nets.debit);
        let granted = account.balances.credits_posted.saturating_add(controls.overdraft_limit);
        match remaining_headroom(used, granted, doubt, effect.debit_net().takes) {
            Err(()) => return reject_by_controls(busy, Reason::ExceedsCredits),
            Ok(None) => fit = Admissibility::Later,
            Ok(Some(spare)) => {
                if claims().is_some_and(|claims| claims.debits.exceed(position, spare)) {
                    fit = Admissibility::Later;
                }
            }
        }
    }

    if account.flags.has(Flags::CREDITS_MUST_NOT_EXCEED_DEBITS) && effect.credit_net().takes > 0 {
        let used = account.balances.credits_posted.saturating_add(account.balances.credits_pending);
        let doubt = busy.map_or_else(NetChange::default, |busy| busy.sums().nets.credit);
        match remaining_headroom(used, account.balances.debits_posted, doubt, effect.credit_net().takes) {
            Err(()) => return Admissibility::Never(Reason::ExceedsDebits),
            Ok(None) => fit = Admissibility::Later,
            Ok(Some(spare)) => {
                if claims().is_some_and(|claims| claims.credits.exceed(position, spare)) {
                    fit = Admissibility::Later;
                }
            }
        }
    }
    fit
}

/// The lock that blocks an effect, if any: it needs an account with nothing in doubt; or it changes an account that is
/// being read, closed, opened or updated; or an earlier operation waits for a conflicting lock. A floor counts as
/// a lock for the changes that could break it.
#[inline]
fn lock_conflict(
    row: &AccountRow,
    busy: Option<&AccountInDoubt>,
    effect: &AccountEffect,
    turn: Turn,
) -> Option<Obstacle> {
    let busy = busy?;
    if effect.needs_quiescence() && busy.in_doubt() {
        return Some(Obstacle::InDoubt);
    }
    let others = busy.others.as_deref()?;
    let is_held = (others.readers > 0 || others.reconfigurations > 0) && effect.writes();
    let is_claimed = turn.reserves && busy.claims().is_some_and(|claims| claims.conflict_with(effect, turn.position));
    if is_held || is_claimed {
        // Those that want the lock keep one line, or it would move whenever a reader follows a writer.
        return Some(if effect.needs_quiescence() { Obstacle::InDoubt } else { Obstacle::Locked });
    }
    let keeps_floors = others.floors.is_empty() || others.floors.allow(row, &busy.sums().nets, effect);
    planted!(Bug::FloorsNotKept => false, else !keeps_floors).then_some(Obstacle::Floor)
}

/// Whether the account is closed or frozen to an effect. `Later` if something in doubt may change that.
fn check_open(
    account: &AccountRow,
    controls: &AccountControls,
    busy: Option<&AccountInDoubt>,
    effect: &AccountEffect,
) -> Admissibility {
    if !effect.needs_open() || !account.flags.has(Flags::CLOSED) {
        // If it is being closed or frozen, the lock blocks the effect.
        if effect.is_stopped_by(controls.frozen) {
            reject_by_controls(busy, Reason::Frozen)
        } else {
            Admissibility::Now
        }
    } else if busy.is_some_and(|busy| busy.has(|others| others.reconfigurations > 0)) {
        Admissibility::Later
    } else {
        Admissibility::Never(Reason::Closed)
    }
}

/// Runs all checks of an effect on an account, and returns their results in order of precedence.
#[inline]
fn run_checks(
    shards: &Shards,
    row: &AccountRow,
    busy: Option<&AccountInDoubt>,
    effect: &AccountEffect,
    position: QueuePosition,
) -> [Admissibility; 3] {
    let controls = controls::of(shards, effect.place, row);
    [
        check_open(row, &controls, busy, effect),
        check_overflow(row, busy, effect),
        check_balance_rules(row, &controls, busy, effect, position),
    ]
}

/// The reason why a new account does not allow an effect.
pub(crate) fn check_new_account(new: &AccountRow, effect: &AccountEffect) -> Option<Reason> {
    let controls = &AccountControls::default();
    let fits = [
        check_open(new, controls, None, effect),
        check_overflow(new, None, effect),
        check_balance_rules(new, controls, None, effect, QueuePosition::BACK),
    ];
    fits.into_iter().find_map(|fit| match fit {
        Admissibility::Never(reason) => Some(reason),
        Admissibility::Now | Admissibility::Later => None,
    })
}

/// All accounts with in-doubt or waiting operations. A flag in each account's row says whether it is here, so that the
/// others cost no lookup.
#[derive(Clone)]
pub(crate) struct InDoubtEffects {
    busy: Table<AccountRef, AccountInDoubt>,
}

impl InDoubtEffects {
    /// No operations yet.
    pub(crate) fn new(seed: u64) -> InDoubtEffects {
        InDoubtEffects { busy: Table::new(seed, 64) }
    }

    /// The in-doubt and waiting operations of an account.
    pub(crate) fn at(&self, shards: &Shards, place: AccountRef) -> Option<&AccountInDoubt> {
        self.of(shards.row(place), place)
    }

    fn of(&self, row: &AccountRow, place: AccountRef) -> Option<&AccountInDoubt> {
        if row.busy { self.busy.get(&place) } else { None }
    }

    fn at_mut(&mut self, shards: &mut Shards, place: AccountRef) -> &mut AccountInDoubt {
        shards.row_mut(place).busy = true;
        self.busy.or_default(place)
    }

    /// Changes the other operations at an account. Removes the account if it has no operations afterwards.
    fn change(&mut self, shards: &mut Shards, place: AccountRef, change: impl FnOnce(&mut OtherOperations)) {
        let busy = self.at_mut(shards, place);
        busy.change_others(change);
        if busy.is_empty() {
            self.remove(shards, place);
        }
    }

    fn remove(&mut self, shards: &mut Shards, place: AccountRef) {
        let busy = self.busy.remove(&place).expect("a busy account has an entry");
        let PlainSums { debits, credits } = busy.plain_sums;
        assert!((debits, credits) == (0, 0), "no amount is in doubt without a transfer");
        shards.row_mut(place).busy = false;
    }

    /// Decides whether an operation can proceed. Among several reasons to reject it, a closed or frozen account comes
    /// first, then an overflow, then a balance rule. Ties go to the first account.
    pub(crate) fn decide(&self, shards: &Shards, effects: &AccountEffects, turn: Turn) -> Admissibility {
        let mut all = Admissibility::Now;
        // One reason per check. Checks take precedence in order, whichever account they fail on.
        let mut refused: [Option<Reason>; 3] = [None; 3];
        for effect in effects.as_slice() {
            let row = shards.row(effect.place);
            let busy = self.of(row, effect.place);
            if lock_conflict(row, busy, effect, turn).is_some() {
                all = Admissibility::Later;
            }
            for (refused, fit) in refused.iter_mut().zip(run_checks(shards, row, busy, effect, turn.position)) {
                match fit {
                    Admissibility::Now => {}
                    Admissibility::Later => all = Admissibility::Later,
                    Admissibility::Never(reason) => *refused = refused.or(Some(reason)),
                }
            }
        }
        refused.into_iter().flatten().next().map_or(all, Admissibility::Never)
    }

    /// The first point at which [`InDoubtEffects::decide`] makes an operation wait.
    pub(crate) fn conflict(&self, shards: &Shards, effects: &AccountEffects, turn: Turn) -> Option<WaitPoint> {
        effects.as_slice().iter().find_map(|effect| {
            let row = shards.row(effect.place);
            let busy = self.of(row, effect.place);
            let lacks_headroom = run_checks(shards, row, busy, effect, turn.position).contains(&Admissibility::Later);
            let obstacle = lock_conflict(row, busy, effect, turn).or(lacks_headroom.then_some(Obstacle::Headroom))?;
            Some(WaitPoint::Account(effect.place, obstacle))
        })
    }

    /// Whether an obstacle at one account makes an operation wait, whatever else does.
    pub(crate) fn blocks(&self, shards: &Shards, needs: &LockSet, turn: Turn, point: WaitPoint) -> bool {
        let WaitPoint::Account(place, obstacle) = point else { return false };
        let row = shards.row(place);
        let (Some(busy), Some(effect)) = (self.of(row, place), needs.effect_on(place)) else { return false };
        match obstacle {
            Obstacle::Headroom => {
                run_checks(shards, row, Some(busy), effect, turn.position).contains(&Admissibility::Later)
            }
            Obstacle::Condition => {
                needs.bounds.iter().any(|bound| bound.place == place && !bound.is_settled(row, &busy.sums().nets))
            }
            Obstacle::InDoubt | Obstacle::Locked | Obstacle::Floor => {
                lock_conflict(row, Some(busy), effect, turn) == Some(obstacle)
            }
        }
    }

    /// The first account at which the transactions in doubt could still decide a condition either way.
    pub(crate) fn unsettled(&self, shards: &Shards, bounds: &[Bound]) -> Option<WaitPoint> {
        let is_unsettled = |bound: &&Bound| {
            let row = shards.row(bound.place);
            self.of(row, bound.place).is_some_and(|busy| !bound.is_settled(row, &busy.sums().nets))
        };
        let bound = planted!(Bug::ConditionIgnoresDoubt => None, else bounds.iter().find(is_unsettled))?;
        Some(WaitPoint::Account(bound.place, Obstacle::Condition))
    }

    /// Sets the floors of a transaction that has voted yes.
    pub(crate) fn set_floors(&mut self, shards: &mut Shards, needs: &LockSet) {
        for bound in &needs.bounds {
            let floor = bound.floor(shards.row(bound.place), needs.effect_on(bound.place).expect(HAS_EFFECT));
            self.change(shards, bound.place, |others| others.floors.insert(floor));
        }
    }

    pub(crate) fn lift_floors(&mut self, shards: &mut Shards, needs: &LockSet) {
        for bound in &needs.bounds {
            let floor = bound.floor(shards.row(bound.place), needs.effect_on(bound.place).expect(HAS_EFFECT));
            self.change(shards, bound.place, |others| others.floors.remove(floor));
        }
    }

    /// Adds the effects of a transaction that has voted yes.
    pub(crate) fn hold(&mut self, shards: &mut Shards, effects: &AccountEffects) {
        for effect in effects.as_slice() {
            self.at_mut(shards, effect.place).hold(effect);
        }
    }

    pub(crate) fn release(&mut self, shards: &mut Shards, effects: &AccountEffects) {
        for effect in effects.as_slice() {
            let busy = self.busy.get_mut(&effect.place).expect(WAS_HELD);
            busy.release(effect);
            if busy.is_empty() {
                self.remove(shards, effect.place);
            }
        }
    }

    /// Prefetches several accounts and their in-doubt entries into the CPU cache, so that the misses overlap.
    pub(crate) fn prefetch(&self, shards: &Shards, places: &[AccountRef]) {
        // One field in each cache line of a row.
        let ends = |row: &AccountRow| row.balances.debits_pending as usize | usize::from(row.busy);
        black_box(places.iter().fold(0, |all, place| all | ends(shards.row(*place))));
        let entries = places.iter().filter_map(|place| self.busy.get(place));
        for busy in entries {
            black_box(busy.plain);
            if let Some(others) = &busy.others {
                black_box((others.sums, others.prepared, others.writers));
            }
        }
    }

    /// Adds an operation that waits at the accounts of `effects`.
    pub(crate) fn claim(&mut self, shards: &mut Shards, position: QueuePosition, effects: &AccountEffects) {
        for effect in effects.as_slice() {
            self.change(shards, effect.place, |others| {
                let claims = others.claims.get_or_insert_default();
                claims.count += 1;
                claims.debits.insert(position, effect.debit_net().takes);
                claims.credits.insert(position, effect.credit_net().takes);
                claims.writers.extend(effect.writes().then_some(position));
                claims.quiescent.extend(effect.needs_quiescence().then_some(position));
            });
        }
    }

    /// Removes an operation that waited at the accounts of `effects`.
    pub(crate) fn unclaim(&mut self, shards: &mut Shards, position: QueuePosition, effects: &AccountEffects) {
        for effect in effects.as_slice() {
            self.change(shards, effect.place, |others| {
                let claims = others.claims.as_mut().expect("an operation waits where it was put");
                claims.count -= 1;
                claims.debits.remove(position);
                claims.credits.remove(position);
                claims.writers.remove(&position);
                claims.quiescent.remove(&position);
                others.claims.take_if(|claims| claims.count == 0);
            });
        }
    }
}

/// Loading of snapshots. Their contents are checked before [`InDoubtEffects::hold`] and [`InDoubtEffects::claim`] rely
/// on them.
impl InDoubtEffects {
    /// As [`InDoubtEffects::hold`], for a row of a snapshot.
    pub(crate) fn load_held(&mut self, shards: &mut Shards, effects: &AccountEffects) -> Result<(), InvalidRow> {
        self.check(shards, effects)?;
        let fits = |effect: &AccountEffect| {
            let Some(busy) = self.at(shards, effect.place) else { return true };
            busy.sums().checked_add(InDoubtSums::of(effect)).is_some()
        };
        if !effects.as_slice().iter().all(fits) {
            return Err("more in doubt at an account than fits");
        }
        self.hold(shards, effects);
        Ok(())
    }

    /// As [`InDoubtEffects::claim`], for a row of a snapshot, with its own queue position.
    pub(crate) fn load_claim(
        &mut self,
        shards: &mut Shards,
        position: QueuePosition,
        effects: &AccountEffects,
    ) -> Result<(), InvalidRow> {
        self.check(shards, effects)?;
        self.claim(shards, position, effects);
        Ok(())
    }

    /// Whether all effects are on existing accounts, and no two on the same one.
    pub(crate) fn check(&self, shards: &Shards, effects: &AccountEffects) -> Result<(), InvalidRow> {
        let mut places: Vec<AccountRef> = effects.as_slice().iter().map(|effect| effect.place).collect();
        places.sort_unstable();
        let twice = places.windows(2).any(|pair| pair[0] == pair[1]);
        if twice || !places.into_iter().all(|place| shards.has(place)) {
            return Err("effects on no account, or twice on one");
        }
        Ok(())
    }
}
