//! Concurrency control: decides whether an operation proceeds, waits or is rejected.
//!
//! An operation proceeds if its accounts have headroom for it however the in-doubt transactions end ([`in_doubt`]), its
//! [`locks`] are free, and it overtakes no operation that has precedence in the [`queue`].
//!
//! Deadlocks are prevented by wait-die (Rosenkrantz, Stearns and Lewis, "System Level Concurrency Control for
//! Distributed Database Systems", 1978). A prepare that is blocked by an older transaction votes `Die`, and is retried
//! with its original age, so that it eventually becomes the oldest.
//!
//! # Invariants
//!
//! - A prepare waits only for younger transactions, or for bundles, which never wait. So no cycle can form, even across
//!   groups.
//! - A waiting operation holds nothing in this group. It acquires everything that it needs at once.
//! - A change at an account or lock wakes the operations that wait there, and all of them are reconsidered before the
//!   entry ends.

pub(crate) mod budget;
pub(crate) mod fences;
pub(crate) mod in_doubt;
pub(crate) mod lock_set;
pub(crate) mod locks;
pub(crate) mod order;
pub(crate) mod queue;
mod wake;

use std::sync::Arc;

use drachma_protocol::ids::Slot;
use drachma_protocol::model::{Reason, Rejection, RejectionCause};
use drachma_protocol::time::LogTime;

use crate::section::InvalidRow;
use crate::shards::accounts::AccountLookup;
use crate::shards::{AccountRef, Shards};
use crate::users::UserNumber;
use budget::{EntryBudget, STEPS_PER_USER};
use fences::Fences;
use in_doubt::{AccountInDoubt, InDoubtEffects};
use lock_set::{AccountEffect, AccountEffects, LockSet, WaitPoint};
use locks::{Lock, Locks};
use order::{PriorityClass, QueuePosition, TxnAge, WaitersAhead};
use queue::{QueuedKind, QueuedOperation, Requester, WaitQueue};
use wake::WakeList;

/// Comparisons of a key with a range that count as one step.
const COMPARISONS_PER_STEP: usize = 64;

/// Whether an operation can proceed.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Admissibility {
    /// Yes, whatever happens to the transactions in doubt.
    Now,
    /// It depends on transactions in doubt, or on operations ahead in the queue.
    Later,
    /// No, whatever happens.
    Never(Reason),
}

/// The in-doubt effects, locks, fences and waiting operations of a group.
#[derive(Clone)]
pub(crate) struct Admission {
    in_doubt: InDoubtEffects,
    locks: Locks,
    queue: WaitQueue,
    woken: WakeList,
    pub(crate) budget: EntryBudget,
    pub(crate) fences: Fences,
}

/// Whether an operation may proceed.
impl Admission {
    /// No operations yet. `limit` is the maximum number of waiting operations.
    pub(crate) fn new(seed: u64, limit: usize) -> Admission {
        Admission {
            in_doubt: InDoubtEffects::new(seed),
            locks: Locks::new(seed),
            queue: WaitQueue::new(seed, limit),
            woken: WakeList::default(),
            budget: EntryBudget::default(),
            fences: Fences::default(),
        }
    }

    /// Decides whether an operation can proceed, given the headroom of its accounts and its locks.
    pub(crate) fn decide(&self, shards: &Shards, needs: &LockSet, ahead: WaitersAhead) -> Admissibility {
        match self.decide_effects(shards, &needs.effects, ahead) {
            Admissibility::Now if !self.locks.are_free(needs.locks(), ahead) => Admissibility::Later,
            fit => fit,
        }
    }

    /// As [`Admission::decide`], for an operation without locks.
    pub(crate) fn decide_effects(
        &self,
        shards: &Shards,
        effects: &AccountEffects,
        ahead: WaitersAhead,
    ) -> Admissibility {
        self.in_doubt.decide(shards, effects, ahead)
    }

    /// Turns an [`Admissibility::Never`] into a rejection that blames the first account that refuses for this reason.
    #[cold]
    pub(crate) fn rejection(&self, shards: &Shards, effects: &AccountEffects, reason: Reason) -> Rejection {
        let refuses = |effect: &&AccountEffect| {
            let mut alone = AccountEffects::default();
            alone.push(**effect);
            self.decide_effects(shards, &alone, WaitersAhead::All) == Admissibility::Never(reason)
        };
        let blame =
            effects.as_slice().iter().find(refuses).map(|effect| RejectionCause::Account(shards.row(effect.place).id));
        Rejection { reason, blame }
    }

    /// Charges a user for comparing these locks with those that are held or awaited. Returns false, and charges
    /// nothing, if the user's budget does not allow it.
    pub(crate) fn try_charge_locks(&mut self, user: UserNumber, needs: &LockSet) -> bool {
        let steps = needs.locks().iter().map(|lock| self.locks.comparisons(lock)).sum::<usize>() / COMPARISONS_PER_STEP;
        let is_affordable = steps == 0 || (steps <= STEPS_PER_USER && self.budget.has_steps_for(user));
        if is_affordable {
            self.budget.charge(user, steps);
        }
        is_affordable
    }

    /// As [`Admission::is_locked`], for the locks of one query. `compared` counts their comparisons; once these are too
    /// many, everything counts as locked.
    pub(crate) fn may_be_locked(&self, lock: &Lock, compared: &mut usize) -> bool {
        *compared += self.locks.comparisons(lock);
        *compared > STEPS_PER_USER * COMPARISONS_PER_STEP || self.is_locked(lock)
    }

    /// Whether one more operation may wait for these locks. It also needs a place in the queue.
    pub(crate) fn may_queue(&self, needs: &LockSet) -> bool {
        self.locks.may_queue(needs.locks())
    }

    /// The wait-die rule: a prepare may wait only if it is older than everything that blocks it.
    pub(crate) fn may_wait(&self, shards: &Shards, needs: &LockSet, txn_age: TxnAge) -> bool {
        self.in_doubt.may_wait(shards, &needs.effects, txn_age) && self.locks.may_wait(needs.locks(), txn_age)
    }

    /// Whether a waiting prepare is still older than everything prepared since it began to wait, so that it may keep
    /// waiting.
    pub(crate) fn may_keep_waiting(&self, shards: &Shards, needs: &LockSet, txn_age: TxnAge) -> bool {
        self.in_doubt.may_keep_waiting(shards, &needs.effects, txn_age)
            && self.locks.may_keep_waiting(needs.locks(), txn_age)
    }

    /// Whether an older read, closing or opening waits at one of the prepare's accounts.
    pub(crate) fn read_is_ahead(&self, shards: &Shards, needs: &LockSet, txn_age: TxnAge) -> bool {
        self.in_doubt.read_is_ahead(shards, &needs.effects, txn_age)
    }

    /// Whether a pending decision may change an account.
    pub(crate) fn is_in_doubt(&self, shards: &Shards, place: AccountRef) -> bool {
        self.in_doubt.at(shards, place).is_some_and(AccountInDoubt::in_doubt)
    }

    /// Whether a pending decision may change the data under a lock.
    pub(crate) fn is_locked(&self, lock: &Lock) -> bool {
        self.locks.is_in_doubt(lock)
    }
}

/// Prepared transactions hold what they need.
impl Admission {
    /// Reserves the needs of a transaction that has voted yes, in the entry at `slot`.
    pub(crate) fn hold(&mut self, shards: &mut Shards, needs: &LockSet, txn_age: TxnAge, slot: Slot) {
        self.in_doubt.hold(shards, &needs.effects, txn_age);
        self.locks.hold(needs.locks(), txn_age);
        bump_versions(shards, needs, slot);
        // A waiting prepare may now be blocked by this older transaction. Wake it, so that it dies instead of risking a
        // deadlock.
        self.wake_all(shards, needs, None);
    }

    /// Releases the needs of a transaction, and wakes the operations that waited for them.
    pub(crate) fn release(&mut self, shards: &mut Shards, needs: &LockSet, txn_age: TxnAge, slot: Slot) {
        self.in_doubt.release(shards, &needs.effects, txn_age);
        self.locks.release(needs.locks(), txn_age);
        bump_versions(shards, needs, slot);
        self.wake_all(shards, needs, None);
    }

    /// Checks one side of a bundled transfer in the entry at `slot`, and reserves its amount if it can proceed. It
    /// needs no age: it never waits, so any operation may wait for it.
    pub(crate) fn hold_bundled(&mut self, shards: &mut Shards, effect: &AccountEffect, slot: Slot) -> Admissibility {
        let fit = self.in_doubt.hold_bundled(shards, effect);
        if fit == Admissibility::Now {
            shards.touch(effect.place, slot);
        }
        fit
    }

    /// Prefetches into the CPU cache the data needed to release and post at several accounts.
    pub(crate) fn prefetch(&self, shards: &Shards, places: &[AccountRef]) {
        self.in_doubt.prefetch(shards, places);
    }

    /// Releases what [`Admission::hold_bundled`] has reserved, and wakes the operations that waited for it.
    pub(crate) fn release_bundled(&mut self, shards: &mut Shards, effect: &AccountEffect, slot: Slot) {
        if self.in_doubt.release_bundled(shards, effect) {
            self.wake(shards, WaitPoint::Account(effect.place), None);
        }
        shards.touch(effect.place, slot);
    }

    /// As [`Admission::hold_bundled`], for a row of a snapshot.
    pub(crate) fn load_bundled(&mut self, shards: &mut Shards, effect: &AccountEffect) -> Result<(), InvalidRow> {
        self.in_doubt.load_bundled(shards, effect)
    }

    /// As [`Admission::hold`], for a row of a snapshot.
    pub(crate) fn load_held(
        &mut self,
        shards: &mut Shards,
        needs: &LockSet,
        txn_age: TxnAge,
    ) -> Result<(), InvalidRow> {
        self.in_doubt.load_held(shards, &needs.effects, txn_age)?;
        self.locks.hold(needs.locks(), txn_age);
        Ok(())
    }
}

/// Operations that cannot proceed wait in the queue.
impl Admission {
    pub(crate) fn queue(&self) -> &WaitQueue {
        &self.queue
    }

    /// Adds an operation to the queue, which must not be full.
    pub(crate) fn enqueue(
        &mut self,
        shards: &mut Shards,
        class: PriorityClass,
        (kind, txn_age, requesters): (QueuedKind, TxnAge, Vec<Requester>),
        deadline: LogTime,
        needs: &LockSet,
    ) -> QueuePosition {
        let blockers = match class {
            PriorityClass::Read => needs.clone(),
            PriorityClass::Prepare | PriorityClass::Local => self.blockers(shards, needs),
        };
        let position = self.queue.next_position(class);
        self.claim(shards, position, txn_age, &blockers);
        self.queue.insert(position, QueuedOperation { kind, txn_age, deadline, blockers, requesters });
        position
    }

    /// Removes an operation from the queue, and wakes those behind it.
    ///
    /// # Panics
    /// If it is not in the queue.
    pub(crate) fn dequeue(&mut self, shards: &mut Shards, position: QueuePosition) -> QueuedOperation {
        let waiter = self.queue.remove(position).expect("the operation is in the queue");
        self.in_doubt.unclaim(shards, position, waiter.txn_age, &waiter.blockers.effects);
        self.locks.unclaim(position, waiter.txn_age, waiter.blockers.locks());
        self.wake_all(shards, &waiter.blockers, Some(position));
        waiter
    }

    /// Updates what a waiting operation waits for.
    ///
    /// # Panics
    /// If it is not in the queue.
    pub(crate) fn keep_waiting(&mut self, shards: &mut Shards, position: QueuePosition, needs: &LockSet) {
        let waiter = self.queue.get(position).expect("the operation is in the queue");
        let txn_age = waiter.txn_age;
        let before = waiter.blockers.clone();
        let blockers = self.blockers(shards, needs);
        if blockers == before {
            return;
        }

        // Add new accounts before removing old ones, so that no account is dropped in between.
        let new = blockers.effects.without(&before.effects);
        let old = before.effects.without(&blockers.effects);
        // Where only the amount differs, the old claim goes first, because there is one claim per account.
        let (same, gone) = old.clone().partition(|old| new.as_slice().iter().any(|new| new.place == old.place));
        self.in_doubt.unclaim(shards, position, txn_age, &same);
        self.in_doubt.claim(shards, position, txn_age, &new);
        self.in_doubt.unclaim(shards, position, txn_age, &gone);

        self.queue.set_blockers(position, blockers);
        for effect in old.as_slice() {
            self.wake(shards, WaitPoint::Account(effect.place), Some(position));
        }
    }

    /// Adds a retry to a waiting operation, to share its result. Returns false if the queue is full.
    pub(crate) fn attach(&mut self, position: QueuePosition, requester: Requester) -> bool {
        self.queue.attach(position, requester)
    }

    /// Another client reads the same account: extends the deadline of the waiting read if necessary.
    pub(crate) fn extend_deadline(&mut self, position: QueuePosition, deadline: LogTime) {
        self.queue.extend_deadline(position, deadline);
    }

    /// Registers a waiting operation at the accounts and locks of `at`.
    fn claim(&mut self, shards: &mut Shards, position: QueuePosition, txn_age: TxnAge, at: &LockSet) {
        self.in_doubt.claim(shards, position, txn_age, &at.effects);
        self.locks.claim(position, txn_age, at.locks());
    }

    /// What an operation that cannot proceed waits for: its locks, and the accounts that block it.
    fn blockers(&self, shards: &Shards, needs: &LockSet) -> LockSet {
        let at = needs.with_effects(self.in_doubt.blocking_effects(shards, &needs.effects));
        assert!(!at.is_empty(), "a waiting operation waits for something");
        at
    }

    /// Loads the next waiting operation of a snapshot.
    pub(crate) fn load_waiter(
        &mut self,
        shards: &mut Shards,
        row: (QueuePosition, QueuedOperation),
    ) -> Result<(), InvalidRow> {
        let (position, waiter) = row;
        let txn_age = waiter.txn_age;
        let at = waiter.blockers.clone();
        match &waiter.kind {
            QueuedKind::Read(account, place) if shards.lookup(*account) != AccountLookup::Local(*place) => {
                return Err("a read of an account that is not where it says");
            }
            QueuedKind::Transfer(waiting) => self.in_doubt.check(shards, &waiting.effects)?,
            _ => {}
        }
        self.queue.load(position, waiter)?;
        self.in_doubt.load_claim(shards, position, txn_age, &at.effects)?;
        self.locks.claim(position, txn_age, at.locks());
        Ok(())
    }

    /// Sets the number of operations that have ever waited, from the head of a snapshot.
    pub(crate) fn load_arrivals(&mut self, arrivals: u64) {
        self.queue.load_arrivals(arrivals);
    }

    /// All waiting operations, in queue order.
    ///
    /// # Panics
    /// If any of them still has to be reconsidered, which never happens between two entries.
    pub(crate) fn snapshot(&self) -> Vec<(QueuePosition, Arc<QueuedOperation>)> {
        // In-doubt effects and locks are derived from the prepared and waiting operations. Fences have their own
        // section.
        let Admission { in_doubt: _, locks: _, queue, woken, budget: _, fences: _ } = self;
        assert!(woken.is_empty(), "no operation has to be reconsidered between two entries");
        queue.snapshot()
    }
}

/// Operations are reconsidered when something that they wait for changes.
impl Admission {
    /// The next operation to reconsider, and the account or part that changed.
    pub(crate) fn next_woken(&mut self) -> Option<(QueuePosition, WaitPoint)> {
        self.woken.pop()
    }

    /// Puts back what [`next_woken`](Self::next_woken) has returned.
    pub(crate) fn wake_again(&mut self, position: QueuePosition, wait_point: WaitPoint) {
        self.woken.schedule(wait_point, position);
    }

    /// Schedules all operations that wait at `wait_point` for reconsideration, starting after `after`.
    pub(crate) fn wake(&mut self, shards: &Shards, wait_point: WaitPoint, after: Option<QueuePosition>) {
        let next = match wait_point {
            WaitPoint::Account(place) => self.in_doubt.at(shards, place).and_then(|busy| busy.next_claim(after)),
            WaitPoint::Part(part) => self.locks.next_waiting(part, after),
        };
        if let Some(position) = next {
            self.woken.schedule(wait_point, position);
        }
    }

    fn wake_all(&mut self, shards: &Shards, needs: &LockSet, after: Option<QueuePosition>) {
        if self.queue.len() == 0 {
            return;
        }
        for wait_point in needs.wait_points() {
            self.wake(shards, wait_point, after);
        }
    }

    /// Asserts the invariants that hold between two entries.
    pub(crate) fn check(&self) {
        assert!(self.woken.is_empty(), "an entry ends when no queued operation can proceed");
        self.queue.check();
    }
}

/// Updates the versions of accounts and keys, so that a repeated read with the same version proves that nothing changed
/// in between.
fn bump_versions(shards: &mut Shards, needs: &LockSet, slot: Slot) {
    for effect in needs.effects.as_slice().iter().filter(|effect| effect.writes()) {
        shards.touch(effect.place, slot);
    }
    for lock in needs.locks() {
        if let Lock::Exclusive(key) = lock {
            shards.touch_key(key, slot);
        }
    }
}
