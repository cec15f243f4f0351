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
//! - An account's `busy` flag is set exactly if the account has an entry here.

use std::collections::{BTreeMap, BTreeSet};
use std::hint::black_box;
use std::ops::Bound;

use super::Fit;
use super::lock_set::{AccountEffect, AccountEffects, NetChange};
use super::order::{Ahead, PriorityClass, QueuePosition, TxnAge};
use crate::collections::small_map::SmallMap;
use crate::collections::table::Table;
use crate::ledger::section::Fault;
use crate::ledger::shards::accounts::AccountRow;
use crate::ledger::shards::{AccountRef, Shards, terms};
use crate::model::{Flags, Reason, Terms};
use crate::planted::{Bug, planted};

const HELD: &str = "a released effect was held";
const FITS: &str = "a granted effect cannot overflow the in-doubt sums";

/// What a waiting operation needs from an account.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Claim {
    /// Its age.
    pub(crate) txn_age: TxnAge,
    /// The headroom that it needs for debits.
    pub(crate) debit: u128,
    /// The headroom that it needs for credits.
    pub(crate) credit: u128,
}

/// Sums of in-doubt amounts: gross, and net of each operation's own opposite amounts. Overflow checks use the gross
/// amounts, and balance limits the net ones.
#[derive(Clone, Copy, Default, PartialEq)]
struct Sums {
    debits: u128,
    credits: u128,
    debit_nets: NetChange,
    credit_nets: NetChange,
}

impl Sums {
    fn of(effect: &AccountEffect) -> Sums {
        let debit_nets = effect.debit_net();
        let credit_nets = effect.credit_net();
        Sums { debits: effect.debit.grows, credits: effect.credit.grows, debit_nets, credit_nets }
    }

    /// The sum of both; `None` if it does not fit.
    fn and(self, other: Sums) -> Option<Sums> {
        Some(Sums {
            debits: self.debits.checked_add(other.debits)?,
            credits: self.credits.checked_add(other.credits)?,
            debit_nets: self.debit_nets.and(other.debit_nets)?,
            credit_nets: self.credit_nets.and(other.credit_nets)?,
        })
    }

    fn sub(&mut self, other: Sums) {
        self.debits = self.debits.checked_sub(other.debits).expect(HELD);
        self.credits = self.credits.checked_sub(other.credits).expect(HELD);
        self.debit_nets.sub(other.debit_nets);
        self.credit_nets.sub(other.credit_nets);
    }
}

/// An account with in-doubt or waiting operations. Most have only bundled transfers, so everything else is boxed, and
/// an entry fits in one cache line with its key.
#[derive(Clone, Default)]
pub(crate) struct AccountInDoubt {
    // The transfers in bundles: their amounts on each side, and their number.
    debits: u128,
    credits: u128,
    bundled: usize,
    others: Option<Box<Others>>,
}

const _: () = assert!(size_of::<(AccountRef, AccountInDoubt)>() <= 64);

/// The operations at an account that are not in bundles of transfers.
#[derive(Clone, Default)]
struct Others {
    sums: Sums,
    /// The transactions prepared here, oldest first.
    prepared: SmallMap<TxnAge, ()>,
    /// The number of prepared transactions that change the account.
    writers: usize,
    /// The number that read it.
    readers: usize,
    /// The number that close, open or update it.
    switches: usize,
    /// The number that update it.
    updates: usize,
    /// The operations waiting here, in queue order.
    claims: BTreeMap<QueuePosition, Claim>,
    /// The waiting operations that need an account with nothing in doubt: reads, closings, openings and updates.
    waiting_quiet: BTreeSet<TxnAge>,
}

impl AccountInDoubt {
    /// Whether any prepared transaction changes the account.
    pub(crate) fn in_doubt(&self) -> bool {
        self.bundled > 0 || self.has(|others| others.writers > 0)
    }

    /// Whether there are operations outside bundles, and they satisfy `predicate`.
    fn has(&self, predicate: impl FnOnce(&Others) -> bool) -> bool {
        self.others.as_deref().is_some_and(predicate)
    }

    /// All amounts in doubt.
    fn sums(&self) -> Sums {
        let AccountInDoubt { debits, credits, .. } = *self;
        let nets = |takes, grants| NetChange { takes, frees: 0, grants };
        let bundled = Sums { debits, credits, debit_nets: nets(debits, credits), credit_nets: nets(credits, debits) };
        self.others.as_ref().map_or(bundled, |others| bundled.and(others.sums).expect(FITS))
    }

    /// Adds one side of a plain transfer that was granted.
    fn add_bundled(&mut self, effect: &AccountEffect) {
        self.debits = self.debits.checked_add(effect.debit.grows).expect(FITS);
        self.credits = self.credits.checked_add(effect.credit.grows).expect(FITS);
        self.bundled += 1;
    }

    /// The first waiting operation after `after`, or the first of all.
    pub(crate) fn next_claim(&self, after: Option<QueuePosition>) -> Option<QueuePosition> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.others.as_ref()?.claims.range((from, Bound::Unbounded)).next().map(|(key, _)| *key)
    }
}

impl Others {
    /// Whether an older read, closing or opening waits here. Prepares may not overtake it, or it would starve on a busy
    /// account.
    fn older_read(&self, txn_age: TxnAge) -> bool {
        self.waiting_quiet.first().is_some_and(|oldest| *oldest < txn_age)
    }

    /// Whether all prepared and waiting operations here are younger than `txn_age`, so that a prepare may wait for
    /// them. Waiting prepares are queued so that the last one is the oldest; operations of this group are ordered by
    /// age.
    fn all_younger(&self, txn_age: TxnAge) -> bool {
        let local = QueuePosition { lane: PriorityClass::Local, arrival: 0 };
        let oldest_prepare = self.claims.range(..local).next_back().map(|(_, claim)| claim.txn_age);
        let oldest_local = self.claims.range(local..).next().map(|(_, claim)| claim.txn_age);
        self.all_prepared_younger(txn_age)
            && oldest_prepare.is_none_or(|other| txn_age < other)
            && oldest_local.is_none_or(|other| txn_age < other)
    }

    fn all_prepared_younger(&self, txn_age: TxnAge) -> bool {
        self.prepared.iter().next().is_none_or(|(oldest, ())| txn_age < *oldest)
    }

    /// Whether the operations ahead need more than `spare`.
    fn ahead_exceeds(&self, ahead: Ahead, spare: u128, amount: impl Fn(&Claim) -> u128) -> bool {
        let mut sum: u128 = 0;
        for (key, claim) in &self.claims {
            match ahead {
                Ahead::Before(own) if *key >= own => return false,
                // Operations of this group wait in order of age, so all later ones are younger, too.
                Ahead::Older(txn_age) if key.lane == PriorityClass::Local && claim.txn_age > txn_age => return false,
                _ => sum = sum.saturating_add(amount(claim)),
            }
            if sum > spare {
                return true;
            }
        }
        false
    }
}

/// Checks that an effect cannot overflow the totals. Returns `Later` if that depends on in-doubt amounts.
fn room(account: &AccountRow, busy: Option<&AccountInDoubt>, effect: &AccountEffect) -> Fit {
    let sums = busy.map(AccountInDoubt::sums).map_or((0, 0), |sums| (sums.debits, sums.credits));
    let sides = [
        (account.balances.debits_posted, account.balances.debits_pending, effect.debit.grows, sums.0),
        (account.balances.credits_posted, account.balances.credits_pending, effect.credit.grows, sums.1),
    ];
    let mut fit = Fit::Now;
    for (posted, pending, amount, in_doubt) in sides {
        let Some(total) = posted.checked_add(pending).and_then(|sum| sum.checked_add(amount)) else {
            return Fit::Never(Reason::Overflow);
        };
        if amount > 0 && total.checked_add(in_doubt).is_none() {
            fit = Fit::Later;
        }
    }
    fit
}

/// The headroom that remains under a balance limit after taking `amount`, in the worst case.
///
/// `used` is the total of the limited side, `granted` is its limit, and `doubt` is the possible change by in-doubt
/// transactions. Returns `Err` if the amount does not fit even in the best case, and `Ok(None)` if that depends on
/// their outcomes.
fn margin(used: u128, granted: u128, doubt: NetChange, amount: u128) -> Result<Option<u128>, ()> {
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
fn against_terms(busy: Option<&AccountInDoubt>, reason: Reason) -> Fit {
    let may_change = busy.is_some_and(|busy| busy.has(|others| others.updates > 0));
    if planted!(Bug::RejectedByOldTerms => false, else may_change) { Fit::Later } else { Fit::Never(reason) }
}

/// Checks an effect against the account's balance rules. It must leave enough headroom for the operations `ahead`, so
/// that small debits cannot starve a large one.
fn limit(
    account: &AccountRow,
    controls: &Terms,
    busy: Option<&AccountInDoubt>,
    effect: &AccountEffect,
    ahead: Ahead,
) -> Fit {
    let mut fit = Fit::Now;

    // Only an effect that takes headroom is checked, so that an overdrawn account can still be topped up.
    let takes = || planted!(Bug::FloorBindsCredits => effect.writes(), else effect.debit_net().takes > 0);
    if account.flags.has(Flags::DEBITS_MUST_NOT_EXCEED_CREDITS) && takes() && !effect.forced {
        let used = account.balances.debits_posted.saturating_add(account.balances.debits_pending);
        let doubt = busy.map_or_else(NetChange::default, |busy| busy.sums().debit_nets);
        let granted = account.balances.credits_posted.saturating_add(controls.overdraft_limit);
        match margin(used, granted, doubt, effect.debit_net().takes) {
            Err(()) => return against_terms(busy, Reason::ExceedsCredits),
            Ok(None) => fit = Fit::Later,
            Ok(Some(spare)) => {
                if busy.is_some_and(|busy| busy.has(|others| others.ahead_exceeds(ahead, spare, |claim| claim.debit))) {
                    fit = Fit::Later;
                }
            }
        }
    }

    if account.flags.has(Flags::CREDITS_MUST_NOT_EXCEED_DEBITS) && effect.credit_net().takes > 0 {
        let used = account.balances.credits_posted.saturating_add(account.balances.credits_pending);
        let doubt = busy.map_or_else(NetChange::default, |busy| busy.sums().credit_nets);
        match margin(used, account.balances.debits_posted, doubt, effect.credit_net().takes) {
            Err(()) => return Fit::Never(Reason::ExceedsDebits),
            Ok(None) => fit = Fit::Later,
            Ok(Some(spare)) => {
                if busy.is_some_and(|busy| busy.has(|others| others.ahead_exceeds(ahead, spare, |claim| claim.credit)))
                {
                    fit = Fit::Later;
                }
            }
        }
    }
    fit
}

/// Whether the account's balance rules limit an effect. If so, it queues there.
fn is_limited(account: &AccountRow, effect: &AccountEffect) -> bool {
    (effect.debit_net().takes > 0 && account.flags.has(Flags::DEBITS_MUST_NOT_EXCEED_CREDITS))
        || (effect.credit_net().takes > 0 && account.flags.has(Flags::CREDITS_MUST_NOT_EXCEED_DEBITS))
}

/// Whether a lock blocks an effect: it needs an account with nothing in doubt; or it changes the account, which is
/// being read, closed, opened or updated.
fn is_locked(busy: Option<&AccountInDoubt>, effect: &AccountEffect) -> bool {
    busy.is_some_and(|busy| {
        (effect.is_quiet() && busy.in_doubt())
            || busy.has(|others| (others.readers > 0 || others.switches > 0) && effect.writes())
    })
}

/// Whether the account is closed or frozen to an effect. `Later` if something in doubt may change that.
fn closed(account: &AccountRow, controls: &Terms, busy: Option<&AccountInDoubt>, effect: &AccountEffect) -> Fit {
    if !effect.needs_open() || !account.flags.has(Flags::CLOSED) {
        // If it is being closed or frozen, the lock blocks the effect.
        if effect.is_stopped_by(controls.frozen) { against_terms(busy, Reason::Frozen) } else { Fit::Now }
    } else if busy.is_some_and(|busy| busy.has(|others| others.switches > 0)) {
        Fit::Later
    } else {
        Fit::Never(Reason::Closed)
    }
}

/// Runs all checks of an effect on an account, and returns their results in order of precedence.
#[inline]
fn fits(
    shards: &Shards,
    row: &AccountRow,
    busy: Option<&AccountInDoubt>,
    effect: &AccountEffect,
    ahead: Ahead,
) -> [Fit; 3] {
    let controls = terms::of(shards, effect.place, row);
    [closed(row, &controls, busy, effect), room(row, busy, effect), limit(row, &controls, busy, effect, ahead)]
}

/// The reason why a new account does not allow an effect.
pub(crate) fn refusal(new: &AccountRow, effect: &AccountEffect) -> Option<Reason> {
    let controls = &Terms::default();
    let fits =
        [closed(new, controls, None, effect), room(new, None, effect), limit(new, controls, None, effect, Ahead::All)];
    fits.into_iter().find_map(|fit| match fit {
        Fit::Never(reason) => Some(reason),
        Fit::Now | Fit::Later => None,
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

    fn others(&self, shards: &Shards, place: AccountRef) -> Option<&Others> {
        self.at(shards, place)?.others.as_deref()
    }

    fn at_mut(&mut self, shards: &mut Shards, place: AccountRef) -> &mut AccountInDoubt {
        shards.row_mut(place).busy = true;
        self.busy.or_default(place)
    }

    /// Changes the operations at an account that are not in bundles. Removes the account if it has no operations
    /// afterwards.
    fn change(&mut self, shards: &mut Shards, place: AccountRef, change: impl FnOnce(&mut Others)) {
        let busy = self.at_mut(shards, place);
        let others = busy.others.get_or_insert_default();
        change(others);
        if others.prepared.is_empty() && others.claims.is_empty() {
            let counts = [others.writers, others.readers, others.switches, others.updates, others.waiting_quiet.len()];
            assert!(others.sums == Sums::default() && counts == [0; 5], "no effect is in doubt without a transaction");
            busy.others = None;
            if busy.bundled == 0 {
                self.remove(shards, place);
            }
        }
    }

    fn remove(&mut self, shards: &mut Shards, place: AccountRef) {
        let busy = self.busy.remove(&place).expect("a busy account has an entry");
        assert!((busy.debits, busy.credits) == (0, 0), "no amount is in doubt without a transfer");
        shards.row_mut(place).busy = false;
    }

    /// Decides whether an operation can proceed. Among several reasons to reject it, a closed or frozen account comes
    /// first, then an overflow, then a balance rule. Ties go to the first account.
    pub(crate) fn judge(&self, shards: &Shards, effects: &AccountEffects, ahead: Ahead) -> Fit {
        let mut all = Fit::Now;
        // One reason per check. Checks take precedence in order, whichever account they fail on.
        let mut refused: [Option<Reason>; 3] = [None; 3];
        for effect in effects.as_slice() {
            let row = shards.row(effect.place);
            let busy = self.of(row, effect.place);
            if is_locked(busy, effect) {
                all = Fit::Later;
            }
            for (refused, fit) in refused.iter_mut().zip(fits(shards, row, busy, effect, ahead)) {
                match fit {
                    Fit::Now => {}
                    Fit::Later => all = Fit::Later,
                    Fit::Never(reason) => *refused = refused.or(Some(reason)),
                }
            }
        }
        refused.into_iter().flatten().next().map_or(all, Fit::Never)
    }

    /// The accounts at which a waiting operation must be reconsidered after a change: those where a rule limits it, or
    /// where only in-doubt amounts could cause an overflow. Accounts that merely receive are excluded, so that their
    /// traffic does not wake it.
    pub(crate) fn obstacles(&self, shards: &Shards, effects: &AccountEffects) -> AccountEffects {
        let mut found = AccountEffects::default();
        for effect in effects.as_slice() {
            let account = shards.row(effect.place);
            let busy = self.at(shards, effect.place);
            let full = room(account, busy, effect) != Fit::Now;
            if full || effect.is_quiet() || is_locked(busy, effect) || is_limited(account, effect) {
                found.push(*effect);
            }
        }
        found
    }

    /// Whether an older read, closing or opening waits at one of the prepare's accounts.
    pub(crate) fn read_is_ahead(&self, shards: &Shards, effects: &AccountEffects, txn_age: TxnAge) -> bool {
        let mut writes = effects.as_slice().iter().filter(|effect| effect.writes());
        writes.any(|effect| self.others(shards, effect.place).is_some_and(|busy| busy.older_read(txn_age)))
    }

    /// The wait-die rule: a prepare may wait only if it is older than everything that blocks it.
    pub(crate) fn may_wait(&self, shards: &Shards, effects: &AccountEffects, txn_age: TxnAge) -> bool {
        effects.as_slice().iter().filter_map(|e| self.others(shards, e.place)).all(|busy| busy.all_younger(txn_age))
    }

    /// Whether a waiting prepare is still older than everything prepared since it began to wait, so that it may keep
    /// waiting.
    pub(crate) fn may_go_on_waiting(&self, shards: &Shards, effects: &AccountEffects, txn_age: TxnAge) -> bool {
        let mut busy = effects.as_slice().iter().filter_map(|e| self.others(shards, e.place));
        busy.all(|busy| busy.all_prepared_younger(txn_age))
    }

    /// Adds the effects of a transaction that has voted yes.
    pub(crate) fn hold(&mut self, shards: &mut Shards, effects: &AccountEffects, txn_age: TxnAge) {
        for effect in effects.as_slice() {
            self.change(shards, effect.place, |others| {
                assert!(others.prepared.get(&txn_age).is_none(), "a transaction is prepared only once at an account");
                others.prepared.insert(txn_age, ());
                others.sums = others.sums.and(Sums::of(effect)).expect(FITS);
                others.writers += usize::from(effect.writes());
                others.readers += usize::from(effect.read);
                others.switches += usize::from(effect.switched);
                others.updates += usize::from(effect.updated);
            });
        }
    }

    /// Removes the effects of a transaction.
    pub(crate) fn release(&mut self, shards: &mut Shards, effects: &AccountEffects, txn_age: TxnAge) {
        for effect in effects.as_slice() {
            self.change(shards, effect.place, |others| {
                others.prepared.remove(&txn_age).expect(HELD);
                others.sums.sub(Sums::of(effect));
                others.writers = others.writers.checked_sub(usize::from(effect.writes())).expect(HELD);
                others.readers = others.readers.checked_sub(usize::from(effect.read)).expect(HELD);
                others.switches = others.switches.checked_sub(usize::from(effect.switched)).expect(HELD);
                others.updates = others.updates.checked_sub(usize::from(effect.updated)).expect(HELD);
            });
        }
    }

    /// Checks one side of a bundled transfer, and reserves its amount if it can proceed now. It does not overtake
    /// operations that wait for an account with nothing in doubt.
    pub(crate) fn hold_alone(&mut self, shards: &mut Shards, effect: &AccountEffect) -> Fit {
        let row = shards.row(effect.place);
        let known = self.of(row, effect.place);
        if is_locked(known, effect) || known.is_some_and(|busy| busy.has(|others| !others.waiting_quiet.is_empty())) {
            return Fit::Later;
        }
        let fits = fits(shards, row, known, effect, Ahead::All);
        let refused = fits.iter().find(|fit| matches!(fit, Fit::Never(_)));
        if let Some(fit) = refused.or_else(|| fits.iter().find(|fit| **fit == Fit::Later)) {
            return *fit;
        }
        self.at_mut(shards, effect.place).add_bundled(effect);
        Fit::Now
    }

    /// Prefetches several accounts and their in-doubt entries into the CPU cache, so that the misses overlap.
    pub(crate) fn fetch(&self, shards: &Shards, places: &[AccountRef]) {
        // One field in each cache line of a row.
        let ends = |row: &AccountRow| row.balances.debits_pending as usize | usize::from(row.busy);
        black_box(places.iter().fold(0, |all, place| all | ends(shards.row(*place))));
        let entries = places.iter().filter_map(|place| self.busy.get(place));
        black_box(
            entries.fold(0, |all, busy| all | busy.bundled | busy.others.as_ref().map_or(0, |others| others.writers)),
        );
    }

    /// Removes an effect added by [`InDoubtEffects::hold_alone`]. Returns whether operations wait at the account.
    pub(crate) fn release_alone(&mut self, shards: &mut Shards, effect: &AccountEffect) -> bool {
        let busy = self.busy.get_mut(&effect.place).expect(HELD);
        busy.debits = busy.debits.checked_sub(effect.debit.grows).expect(HELD);
        busy.credits = busy.credits.checked_sub(effect.credit.grows).expect(HELD);
        busy.bundled = busy.bundled.checked_sub(1).expect(HELD);
        let is_awaited = busy.has(|others| !others.claims.is_empty());
        if busy.bundled == 0 && busy.others.is_none() {
            self.remove(shards, effect.place);
        }
        is_awaited
    }

    /// Adds an operation that waits at the accounts of `effects`.
    pub(crate) fn claim(
        &mut self,
        shards: &mut Shards,
        position: QueuePosition,
        txn_age: TxnAge,
        effects: &AccountEffects,
    ) {
        for effect in effects.as_slice() {
            self.change(shards, effect.place, |others| {
                let debit = effect.debit_net().takes;
                let credit = effect.credit_net().takes;
                let before = others.claims.insert(position, Claim { txn_age, debit, credit });
                assert!(before.is_none(), "an operation waits only once at an account");
                if effect.is_quiet() {
                    others.waiting_quiet.insert(txn_age);
                }
            });
        }
    }

    /// Removes an operation that waited at the accounts of `effects`.
    pub(crate) fn unclaim(
        &mut self,
        shards: &mut Shards,
        position: QueuePosition,
        txn_age: TxnAge,
        effects: &AccountEffects,
    ) {
        for effect in effects.as_slice() {
            self.change(shards, effect.place, |others| {
                assert!(others.claims.remove(&position).is_some(), "an operation waits where it was put");
                if effect.is_quiet() {
                    assert!(others.waiting_quiet.remove(&txn_age), "an operation waits where it was put");
                }
            });
        }
    }
}

/// Loading of snapshots. Their contents are checked before [`InDoubtEffects::hold`] and [`InDoubtEffects::claim`] rely
/// on them.
impl InDoubtEffects {
    /// As [`InDoubtEffects::hold`], for a row of a snapshot.
    pub(crate) fn load_held(
        &mut self,
        shards: &mut Shards,
        effects: &AccountEffects,
        txn_age: TxnAge,
    ) -> Result<(), Fault> {
        self.check(shards, effects)?;
        let fits = |effect: &AccountEffect| {
            let Some(busy) = self.at(shards, effect.place) else { return true };
            busy.sums().and(Sums::of(effect)).is_some() && !busy.has(|others| others.prepared.get(&txn_age).is_some())
        };
        if !effects.as_slice().iter().all(fits) {
            return Err("more in doubt at an account than fits, or a transaction twice");
        }
        self.hold(shards, effects, txn_age);
        Ok(())
    }

    /// As [`InDoubtEffects::hold_alone`], for a row of a snapshot, whose effect was granted before.
    pub(crate) fn load_alone(&mut self, shards: &mut Shards, effect: &AccountEffect) -> Result<(), Fault> {
        let busy = self.at_mut(shards, effect.place);
        busy.sums().and(Sums::of(effect)).ok_or("more in doubt at an account than fits")?;
        busy.add_bundled(effect);
        Ok(())
    }

    /// As [`InDoubtEffects::claim`], for a row of a snapshot, with its own queue position.
    pub(crate) fn load_claim(
        &mut self,
        shards: &mut Shards,
        position: QueuePosition,
        txn_age: TxnAge,
        effects: &AccountEffects,
    ) -> Result<(), Fault> {
        self.check(shards, effects)?;
        self.claim(shards, position, txn_age, effects);
        Ok(())
    }

    /// Whether all effects are on existing accounts, and no two on the same one.
    pub(crate) fn check(&self, shards: &Shards, effects: &AccountEffects) -> Result<(), Fault> {
        let mut places: Vec<AccountRef> = effects.as_slice().iter().map(|effect| effect.place).collect();
        places.sort_unstable();
        let twice = places.windows(2).any(|pair| pair[0] == pair[1]);
        if twice || !places.into_iter().all(|place| shards.has(place)) {
            return Err("effects on no account, or twice on one");
        }
        Ok(())
    }
}
