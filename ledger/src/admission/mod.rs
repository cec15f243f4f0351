//! Concurrency control: decides whether an operation proceeds, waits or is rejected.
//!
//! An operation proceeds if its accounts have headroom for it however the in-doubt transactions end ([`in_doubt`]), its
//! [`locks`] are free, its conditions on balances do not depend on those transactions ([`bounds`]), and it overtakes no
//! operation that has precedence in the [`queue`].
//!
//! Deadlocks are prevented by acquiring resources in a fixed order (Havender, "Avoiding Deadlock in Multitasking
//! Systems", 1968), here that of the groups' numbers.
//!
//! # Invariants
//!
//! - A prepare waits only while its attempt holds nothing in a higher group. Otherwise it votes `Blocked`.
//! - A waiting operation holds nothing in this group. It acquires everything that it needs at once.
//! - It waits for an earlier operation in the queue, or for a holder, which is running or waits in a higher group.
//!   Neither chain can return, so no cycle can form. Bundles never wait.
//! - No later operation reserves anything that would block it, so it cannot starve. Freezes are the exception.
//! - A change at an account or lock wakes the first operation in its line, which is reconsidered before the entry ends.
//!   An operation that leaves a line wakes the next one.

pub(crate) mod bounds;
pub(crate) mod budget;
pub(crate) mod fences;
pub(crate) mod in_doubt;
pub(crate) mod lock_set;
pub(crate) mod locks;
pub(crate) mod order;
pub(crate) mod queue;
mod wide;

use std::collections::BTreeSet;
use std::sync::Arc;

use drachma_protocol::ids::{Slot, TxnId};
use drachma_protocol::model::{Grant, Reason, Rejection, RejectionCause, Transaction};
use drachma_protocol::share::Pool;
use drachma_protocol::time::LogTime;

use crate::section::InvalidRow;
use crate::shards::accounts::AccountLookup;
use crate::shards::{AccountRef, Shards};
use crate::users::UserNumber;
use budget::{EntryBudget, STEPS_PER_USER};
use fences::Fences;
use in_doubt::{AccountInDoubt, InDoubtEffects};
use lock_set::{AccountEffect, AccountEffects, LockSet};
use locks::{Lock, Locks};
use order::{QueuePosition, Turn, WaitPoint};
use queue::{QueuedKind, QueuedOperation, Requester, WaitQueue};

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
    /// The operations to reconsider before the next command.
    woken: BTreeSet<QueuePosition>,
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
            woken: BTreeSet::new(),
            budget: EntryBudget::default(),
            fences: Fences::default(),
        }
    }

    /// Decides whether an operation can proceed, given the headroom of its accounts and its locks.
    pub(crate) fn decide(&self, shards: &Shards, needs: &LockSet, turn: Turn) -> Admissibility {
        match self.decide_effects(shards, &needs.effects, turn) {
            Admissibility::Now if self.in_doubt.unsettled(shards, &needs.bounds).is_some() => Admissibility::Later,
            Admissibility::Now if self.locks.conflict(needs.locks(), turn.position).is_some() => Admissibility::Later,
            fit => fit,
        }
    }

    /// As [`Admission::decide`], for an operation that has just arrived. Moves the `turn` of a freeze to the front, so
    /// that the payments that it is meant to stop cannot delay it.
    pub(crate) fn decide_new(
        &self,
        shards: &Shards,
        needs: &LockSet,
        transaction: Option<&Transaction>,
        turn: &mut Turn,
    ) -> Admissibility {
        match self.decide(shards, needs, *turn) {
            Admissibility::Later if transaction.is_some_and(Transaction::only_freezes) => {
                turn.position = QueuePosition::FRONT;
                self.decide(shards, needs, *turn)
            }
            fit => fit,
        }
    }

    /// As [`Admission::decide`], for an operation without locks.
    pub(crate) fn decide_effects(&self, shards: &Shards, effects: &AccountEffects, turn: Turn) -> Admissibility {
        self.in_doubt.decide(shards, effects, turn)
    }

    /// Where an operation waits that cannot proceed yet. Locks come first: a lock that is free for an operation stays
    /// free, whereas an account may block it again, and a whole line would then move back and forth.
    fn wait_point(&self, shards: &Shards, needs: &LockSet, turn: Turn) -> WaitPoint {
        let at_lock = self.locks.conflict(needs.locks(), turn.position);
        let point = at_lock.or_else(|| self.in_doubt.conflict(shards, &needs.effects, turn));
        point
            .or_else(|| self.in_doubt.unsettled(shards, &needs.bounds))
            .expect("a waiting operation waits for something")
    }

    /// Turns an [`Admissibility::Never`] into a rejection that blames the first account that refuses for this reason.
    #[cold]
    pub(crate) fn rejection(&self, shards: &Shards, effects: &AccountEffects, reason: Reason) -> Rejection {
        let refuses = |effect: &&AccountEffect| {
            let mut alone = AccountEffects::default();
            alone.push(**effect);
            self.decide_effects(shards, &alone, Turn::LOCAL) == Admissibility::Never(reason)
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

    /// Whether one more operation fits into its user's share of the queue, and of each part where it needs locks. A
    /// freeze may use their reserves.
    pub(crate) fn may_queue(&self, needs: &LockSet, turn: Turn, user: UserNumber, by: &Grant) -> bool {
        let is_freeze = !turn.position.is_ordinary;
        let fits = |more, pool: Pool| by.may_take(more, pool) || (is_freeze && pool.with_reserve(true).admits(more));
        let locks = needs.locks();
        fits(1, self.queue.pool_for(user))
            && locks.iter().all(|lock| fits(locks.len(), self.locks.pool_for(lock, user)))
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
    pub(crate) fn hold(&mut self, shards: &mut Shards, needs: &LockSet, txn: TxnId, slot: Slot) {
        self.in_doubt.hold(shards, &needs.effects);
        self.in_doubt.set_floors(shards, needs);
        self.locks.hold(needs.locks(), txn);
        bump_versions(shards, needs, slot);
    }

    /// Releases the needs of a transaction, and wakes the operations that waited for them.
    pub(crate) fn release(&mut self, shards: &mut Shards, needs: &LockSet, txn: TxnId, slot: Slot) {
        self.in_doubt.lift_floors(shards, needs);
        self.in_doubt.release(shards, &needs.effects);
        self.locks.release(needs.locks(), txn);
        bump_versions(shards, needs, slot);
        self.wake_all(needs, None);
    }

    /// Prefetches into the CPU cache the data needed to release and post at several accounts.
    pub(crate) fn prefetch(&self, shards: &Shards, places: &[AccountRef]) {
        self.in_doubt.prefetch(shards, places);
    }

    /// As [`Admission::hold`], for a row of a snapshot.
    pub(crate) fn load_held(&mut self, shards: &mut Shards, needs: &LockSet, txn: TxnId) -> Result<(), InvalidRow> {
        if needs.bounds.iter().any(|bound| needs.effect_on(bound.place).is_none()) {
            return Err("a bound on an account without an effect");
        }
        self.in_doubt.load_held(shards, &needs.effects)?;
        self.in_doubt.set_floors(shards, needs);
        self.locks.hold(needs.locks(), txn);
        Ok(())
    }
}

/// Operations that cannot proceed wait in the queue.
impl Admission {
    pub(crate) fn queue(&self) -> &WaitQueue {
        &self.queue
    }

    /// Adds an operation that cannot proceed in its `turn` to the queue, which must not be full.
    pub(crate) fn enqueue(
        &mut self,
        shards: &mut Shards,
        kind: QueuedKind,
        requester: Option<Requester>,
        mut claims: LockSet,
        turn: Turn,
        deadline: LogTime,
    ) -> QueuePosition {
        let waits_at = self.wait_point(shards, &claims, turn);
        claims.claim_quiescence(|place| waits_at.is_bound_on(place));
        let position = self.queue.next_position(turn.position.is_ordinary);
        self.claim(shards, position, kind.user(), &claims);
        let requesters = requester.into_iter().collect();
        self.queue.insert(position, QueuedOperation { kind, deadline, claims, waits_at, requesters });
        position
    }

    /// Removes an operation from the queue, and wakes those behind it.
    ///
    /// # Panics
    /// If it is not in the queue.
    pub(crate) fn dequeue(&mut self, shards: &mut Shards, position: QueuePosition) -> QueuedOperation {
        let waiter = self.queue.remove(position).expect("the operation is in the queue");
        self.woken.remove(&position);
        self.unclaim(shards, position, waiter.kind.user(), &waiter.claims);
        waiter
    }

    /// Updates the claims and the line of an operation that still cannot proceed in its `turn`.
    ///
    /// # Panics
    /// If it is not in the queue.
    pub(crate) fn keep_waiting(&mut self, shards: &mut Shards, turn: Turn, mut needs: LockSet) {
        let position = turn.position;
        let waiter = self.queue.get(position).expect("the operation is in the queue");
        let user = waiter.kind.user().copied();
        let point_before = waiter.waits_at;
        // Leaving a line wakes the next in it, so a passing obstacle must not move the whole line.
        let stays = self.in_doubt.blocks(shards, &needs, turn, point_before);
        let point = if stays { point_before } else { self.wait_point(shards, &needs, turn) };
        // After a bound has blocked it, new reservations at that account wait until it has left the queue. Otherwise
        // they could keep the range open, or set new floors, forever.
        let was_claimed = |place| waiter.claims.effect_on(place).is_some_and(|claim| claim.read);
        needs.claim_quiescence(|place| point.is_bound_on(place) || was_claimed(place));
        if waiter.claims != needs {
            let before = self.queue.replace_claims(position, needs.clone());
            self.unclaim(shards, position, user.as_ref(), &before);
            self.claim(shards, position, user.as_ref(), &needs);
        }
        if point != point_before {
            self.queue.change_line(position, point);
            self.wake(point_before, Some(position));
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

    /// Registers a waiting operation at its accounts and locks.
    fn claim(&mut self, shards: &mut Shards, position: QueuePosition, user: Option<&UserNumber>, claims: &LockSet) {
        self.in_doubt.claim(shards, position, &claims.effects);
        self.locks.claim(position, user, claims.locks());
    }

    /// Reverses [`Admission::claim`], and wakes the later operations that the claims may have blocked.
    fn unclaim(&mut self, shards: &mut Shards, position: QueuePosition, user: Option<&UserNumber>, claims: &LockSet) {
        self.in_doubt.unclaim(shards, position, &claims.effects);
        self.locks.unclaim(position, user, claims.locks());
        self.wake_all(claims, Some(position));
    }

    /// Loads the next waiting operation of a snapshot.
    pub(crate) fn load_waiter(
        &mut self,
        shards: &mut Shards,
        row: (QueuePosition, QueuedOperation),
    ) -> Result<(), InvalidRow> {
        let (position, waiter) = row;
        let user = waiter.kind.user().copied();
        let claims = waiter.claims.clone();
        if !claims.wait_points().any(|point| point == waiter.waits_at) {
            return Err("a waiter in the line of something that it does not need");
        }
        match &waiter.kind {
            QueuedKind::Read(account, place) if shards.lookup(*account) != AccountLookup::Local(*place) => {
                return Err("a read of an account that is not where it says");
            }
            QueuedKind::Transfer(waiting) => self.in_doubt.check(shards, &waiting.effects)?,
            _ => {}
        }
        self.queue.load(position, waiter)?;
        self.in_doubt.load_claim(shards, position, &claims.effects)?;
        self.locks.claim(position, user.as_ref(), claims.locks());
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
    /// The next operation to reconsider.
    pub(crate) fn next_woken(&mut self) -> Option<QueuePosition> {
        self.woken.pop_first()
    }

    /// Puts back what [`next_woken`](Self::next_woken) has returned.
    pub(crate) fn wake_again(&mut self, position: QueuePosition) {
        self.woken.insert(position);
    }

    /// Wakes the first operation in each line of an account that has changed.
    #[inline]
    pub(crate) fn wake_account(&mut self, place: AccountRef) {
        if self.queue.len() > 0 {
            for point in WaitPoint::of_account(place) {
                self.wake(point, None);
            }
        }
    }

    /// Wakes the first operation in a line, if it is behind the one that has `left`. An earlier one did not wait for
    /// that.
    fn wake(&mut self, point: WaitPoint, left: Option<QueuePosition>) {
        self.woken.extend(self.queue.first_in_line(point).filter(|first| left < Some(*first)));
    }

    fn wake_all(&mut self, needs: &LockSet, left: Option<QueuePosition>) {
        if self.queue.len() > 0 {
            for point in needs.wait_points() {
                self.wake(point, left);
            }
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
