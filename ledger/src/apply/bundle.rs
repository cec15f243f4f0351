//! Applies a target's commands of a bundle. `bundle_decision` has those of the home, and `commit/bundles.rs` the
//! invariants.
//!
//! A `Bundle` votes on each item, and reserves its sides for each yes. A `BundleEnd` releases all of them, and posts
//! those that commit. Neither looks up an id, so neither waits for the history. Both run in small steps.

use std::sync::Arc;

use drachma_protocol::ids::AccountId;
use drachma_protocol::message::bundle::{Bundle, BundleEnd, BundleItem, BundleLeg, BundleRefusal, BundleVote};
use drachma_protocol::model::{Grant, Sides};
use drachma_protocol::planted::planted;
use drachma_protocol::time::Moment;
use drachma_protocol::wire::codec::{Decode, Reader};
use smallvec::SmallVec;

use super::plain::OwnSides;
use super::transfer::{LOOKAHEAD, OperationError};
use crate::access::{AccessCheck, AccessError};
use crate::admission::budget::LEGS_PER_STEP;
use crate::admission::lock_set::LockSet;
use crate::admission::order::Turn;
use crate::commit::bundles::{HeldItem, OpenBundle};
use crate::commit::table::{self, BundleEndRow, BundleRow};
use crate::output::{ApplyOutput, TxnOutput};
use crate::shards::AccountRef;
use crate::shards::accounts::AccountLookup;
use crate::shards::post::LocalPosting;
use crate::state::LedgerState;
use crate::users::UserNumber;

/// Items that are decoded, reserved or ended in one step.
pub(super) const ITEMS_PER_STEP: usize = 4;

/// A bundle on which this group is voting.
#[derive(Clone)]
pub(super) struct BundlePreparation {
    bundle: Bundle,
    users: Users,
    /// The offset of the first item in the body that is not decoded yet.
    offset: usize,
    items: Vec<BundleItem>,
    next: usize,
    held: Vec<HeldItem>,
    refused: Vec<(u32, BundleRefusal)>,
    /// How many items may be held, besides those of the home's other bundles.
    capacity: usize,
}

/// A bundle that is being ended.
#[derive(Clone)]
pub(super) struct BundleResolution {
    end: BundleEnd,
    open: Arc<OpenBundle>,
    users: Users,
    next: usize,
    /// The number of commits passed so far.
    committed: usize,
}

/// The user of each of a bundle's grants.
#[derive(Clone)]
pub(super) struct Users(SmallVec<UserNumber, 4>);

impl Users {
    pub(super) fn new(state: &mut LedgerState, grants: &[Grant]) -> Users {
        Users(grants.iter().map(|grant| state.users.number(grant.user())).collect())
    }

    pub(super) fn of(&self, grant_index: usize) -> UserNumber {
        self.0.get(grant_index).copied().unwrap_or(UserNumber::NONE)
    }
}

impl From<OperationError> for BundleRefusal {
    fn from(error: OperationError) -> BundleRefusal {
        match error {
            OperationError::Rejected(rejection) => BundleRefusal::No(rejection),
            OperationError::Moved => BundleRefusal::Moved,
            OperationError::Busy => BundleRefusal::Later,
        }
    }
}

impl From<AccessError> for BundleRefusal {
    fn from(error: AccessError) -> BundleRefusal {
        match error {
            AccessError::Denied => BundleRefusal::Denied,
            AccessError::Undecided | AccessError::Elsewhere => BundleRefusal::Later,
        }
    }
}

/// Loads the rows of accounts into the CPU cache together, so that the misses overlap.
pub(super) fn warm_accounts(state: &LedgerState, accounts: impl Iterator<Item = AccountId>) {
    let mut ids = SmallVec::<AccountId, LOOKAHEAD>::new();
    ids.extend(accounts.take(2 * LOOKAHEAD));
    let mut places = SmallVec::<AccountRef, LOOKAHEAD>::new();
    places.extend(state.shards.likely_rows(&ids).flatten());
    state.admission.prefetch(&state.shards, &places);
}

fn own_accounts(BundleLeg { transfer, sides, .. }: &BundleLeg) -> [Option<AccountId>; 2] {
    [(*sides != Sides::Credit).then_some(transfer.debit), (*sides != Sides::Debit).then_some(transfer.credit)]
}

impl BundlePreparation {
    /// Begins to vote on a bundle, unless its votes follow from its id.
    pub(super) fn open(
        state: &mut LedgerState,
        bundle: Bundle,
        outputs: &mut Vec<ApplyOutput>,
    ) -> Option<Box<BundlePreparation>> {
        let id = bundle.id;
        let count = bundle.checked_count().filter(|_| id.target == state.shards.group() && id.home != id.target)?;
        let bundles = &state.commits.bundles;
        let first_vote = bundles.open(id).map(|open| open.vote.clone());
        let is_late = planted!(Bug::VotedAfterEnd => false, else bundles.is_behind_mark(id));
        let row = table::bundle(first_vote.is_some(), is_late, bundles.is_full_for(id.home));
        let capacity = state.limits.in_doubt_per_group.saturating_sub(bundles.held_for(id.home));
        state.commits.count_row(row.row());
        let vote = match row {
            BundleRow::Repeated => first_vote.expect("a repeated bundle is open"),
            BundleRow::Late => bundle.refuse(BundleRefusal::Later),
            BundleRow::Full => bundle.refuse(BundleRefusal::Full),
            BundleRow::Fresh => {
                return Some(Box::new(BundlePreparation {
                    users: Users::new(state, bundle.by.all()),
                    bundle,
                    offset: 0,
                    items: Vec::with_capacity(count),
                    next: 0,
                    held: Vec::with_capacity(count),
                    refused: Vec::new(),
                    capacity: planted!(Bug::BundlesUnbounded => usize::MAX, else capacity),
                }));
            }
        };
        outputs.push(ApplyOutput::Txn(TxnOutput::BundleVoted(vote)));
        None
    }

    /// Performs the next step; returns `None` after the last.
    pub(super) fn step(
        mut self: Box<BundlePreparation>,
        state: &mut LedgerState,
        outputs: &mut Vec<ApplyOutput>,
    ) -> Option<Box<BundlePreparation>> {
        // Decode everything before voting, so that a malformed bundle is dropped without reserving anything.
        let count = self.bundle.count as usize;
        if self.items.len() < count {
            let mut reader = Reader::new(&self.bundle.body[self.offset..]);
            for _ in 0..ITEMS_PER_STEP.min(count - self.items.len()) {
                self.items.push(BundleItem::decode(&mut reader).ok()?);
            }
            self.offset = self.bundle.body.len() - reader.remaining();
            return (self.items.len() < count || self.offset == self.bundle.body.len()).then_some(self);
        }

        if self.next.is_multiple_of(LOOKAHEAD) {
            let legs = self.items[self.next..].iter().take(LOOKAHEAD).flat_map(|item| &item.legs);
            warm_accounts(state, legs.flat_map(own_accounts).flatten());
        }
        for _ in 0..ITEMS_PER_STEP.min(count - self.next) {
            let position = self.next as u32;
            match self.reserve(state, position) {
                Ok(item) => self.held.push(item),
                Err(refusal) => self.refused.push((position, refusal)),
            }
            self.next += 1;
        }
        if self.next < count {
            return Some(self);
        }

        // The timestamp is taken last, so that the commits sort after everything that the votes relied on.
        let BundlePreparation { bundle, held, refused, .. } = *self;
        let vote = BundleVote { id: bundle.id, count: bundle.count, at: state.clock.tick(), refused };
        outputs.push(ApplyOutput::Txn(TxnOutput::BundleVoted(vote.clone())));
        // Refusals alone need no record. A copy of the bundle may get other votes, but the home counts only one set,
        // and either set is true.
        if !held.is_empty() {
            state.commits.bundles.insert(OpenBundle { bundle, vote, held });
        }
        None
    }

    /// Votes on an item, and reserves its sides if the vote is yes.
    fn reserve(&self, state: &mut LedgerState, position: u32) -> Result<HeldItem, BundleRefusal> {
        let item = &self.items[position as usize];
        let grant = self.bundle.by.of(position);
        let user = self.users.of(self.bundle.by.grant_index(position));
        if !state.admission.budget.try_spend(user, item.legs.len() / LEGS_PER_STEP) {
            return Err(BundleRefusal::Later);
        }
        for leg in &item.legs {
            // Only this group knows the ledgers of its accounts, so the home cannot have checked the rights to them.
            let look_up = |own: Option<AccountId>| own.map_or(AccountLookup::Remote, |own| state.shards.lookup(own));
            AccessCheck::cross_group(state, grant).transfer(&leg.transfer, own_accounts(leg).map(look_up))?;
            // New reservations must not keep a shard from draining.
            if own_accounts(leg).into_iter().flatten().any(|own| state.shards.account_restriction([own]).is_some()) {
                return Err(BundleRefusal::Later);
            }
        }
        let OwnSides { legs, effects, .. } = OwnSides::of_item(state, item, grant)?.admitted(state, Turn::PREPARE)?;
        if self.held.len() >= self.capacity {
            return Err(BundleRefusal::Later);
        }
        let txn = item.txn();
        state.admission.hold(&mut state.shards, &LockSet::from(effects), txn, state.clock.applied);
        Ok(HeldItem { position, txn, is_payment: item.payment.is_some(), legs })
    }
}

impl BundleResolution {
    /// Begins to end a bundle, or acknowledges an end that has nothing left to do.
    pub(super) fn open(
        state: &mut LedgerState,
        end: BundleEnd,
        outputs: &mut Vec<ApplyOutput>,
    ) -> Option<Box<BundleResolution>> {
        let id = end.id;
        if id.target != state.shards.group() || id.home == id.target {
            return None;
        }
        let bundles = &state.commits.bundles;
        let fits = bundles.open(id).map(|open| open.agrees_with(&end));
        let row = table::bundle_end(fits, !end.commits.is_empty(), bundles.is_behind_mark(id));
        state.commits.count_row(row.row());
        if matches!(row, BundleEndRow::Unknown | BundleEndRow::Contradiction) {
            return None;
        }
        state.commits.bundles.raise_mark(id);
        let Some(open) = state.commits.bundles.remove(id) else {
            outputs.push(ApplyOutput::Txn(TxnOutput::BundleEnded(id)));
            return None;
        };
        let users = Users::new(state, open.bundle.by.all());
        Some(Box::new(BundleResolution { end, open, users, next: 0, committed: 0 }))
    }

    /// Performs the next step; returns `None` after the last.
    pub(super) fn step(
        mut self: Box<BundleResolution>,
        state: &mut LedgerState,
        outputs: &mut Vec<ApplyOutput>,
    ) -> Option<Box<BundleResolution>> {
        let rest = &self.open.held[self.next..];
        if self.next.is_multiple_of(LOOKAHEAD) {
            warm_held(state, &rest[..rest.len().min(LOOKAHEAD)]);
        }
        for item in rest.iter().take(ITEMS_PER_STEP) {
            // Releasing before posting is safe: the woken operations run only after this step.
            let effects = item.effects().expect("what was reserved does not overflow");
            state.admission.release(&mut state.shards, &LockSet::from(effects), item.txn, state.clock.applied);
            let next_commit = self.end.commits.get(self.committed);
            if let Some(commit) = next_commit.filter(|commit| commit.position == item.position) {
                let user = self.users.of(self.open.bundle.by.grant_index(item.position));
                state.admission.budget.charge(user, item.legs.len() / LEGS_PER_STEP);
                post(state, item, self.end.moment_of(*commit), user);
                self.committed += 1;
            }
            self.next += 1;
        }
        if self.next < self.open.held.len() {
            return Some(self);
        }
        assert_eq!(self.committed, self.end.commits.len(), "every commit is posted");
        outputs.push(ApplyOutput::Txn(TxnOutput::BundleEnded(self.end.id)));
        None
    }
}

fn warm_held(state: &LedgerState, items: &[HeldItem]) {
    let mut places = SmallVec::<AccountRef, LOOKAHEAD>::new();
    places.extend(items.iter().flat_map(|item| &item.legs).flat_map(|leg| leg.places()).take(2 * LOOKAHEAD));
    state.admission.prefetch(&state.shards, &places);
    let mut raw = SmallVec::<_, LOOKAHEAD>::new();
    raw.extend(items.iter().filter(|item| !item.is_payment).map(|item| item.txn));
    state.history.posted().warm_for_insert(&raw);
}

/// Posts this group's sides of an item that has committed.
fn post(state: &mut LedgerState, item: &HeldItem, at: Moment, by: UserNumber) {
    // An attempt may still be held under the id. It cannot commit, because the id has its outcome at the home.
    let is_of_other_home = state.commits.held(item.txn).is_some_and(|held| held.attempt.home != state.shards.group());
    if planted!(Bug::OutcomeLeavesHeld => false, else is_of_other_home) {
        state.release_attempt(item.txn);
    }
    let stamp = state.clock.stamp_decided(at, by, item.txn);
    if item.is_payment {
        return state.post_payment(&item.legs, stamp);
    }
    // The row is also the outcome of the id, so that a recovery finds both together. It is posted even if the id has an
    // outcome by now. That can have arrived with the debit account, and does not mean that this side was posted.
    let leg = item.legs[0];
    let posting = LocalPosting::new(leg.transfer, leg.transfer.checksum(), (leg.debit, leg.credit));
    let posting = posting.expect("a leg has an account here");
    // Only a faulty home commits an id that this group is deciding itself, and that decision must stay the first.
    let is_deciding = state.is_deciding(item.txn) || state.commits.is_nested(item.txn);
    state.post_all(&[if is_deciding { posting } else { posting.with_outcome() }], stamp, None);
}
