//! Applies a transaction's updates of account controls, and asserts that its transfers have obeyed the previous
//! controls.

use drachma_protocol::model::{Operation, Transition, Update};
use drachma_protocol::placement::ParticipantShare;
use smallvec::SmallVec;

use crate::shards::accounts::AccountLookup;
use crate::shards::post::LocalPosting;
use crate::shards::{AccountRef, Shards, controls};
use crate::state::LedgerState;
use crate::users::Stamp;

/// The checks and updates that follow once a transaction's money has moved.
#[derive(Default)]
pub(super) struct PendingUpdates<'a> {
    /// The accounts of the transaction's holds.
    held: SmallVec<AccountRef, 4>,
    /// The accounts with updated controls that the transaction debits without force, each with the greatest overdraft
    /// that it may leave there.
    bounds: Vec<(AccountRef, u128)>,
    updates: Vec<(AccountRef, &'a Update)>,
}

impl<'a> PendingUpdates<'a> {
    /// Examines the transaction's accounts before any of them changes. `listed` is this group's share of a cross-group
    /// transaction.
    pub(super) fn of(
        shards: &mut Shards,
        listed: Option<ParticipantShare<'_>>,
        operations: &'a [Operation],
        posts: &[LocalPosting],
    ) -> PendingUpdates<'a> {
        let scope = shards.scope(listed);
        let mut pending = PendingUpdates::default();
        let here = |account| if let AccountLookup::Local(place) = scope.lookup(account) { Some(place) } else { None };
        for operation in operations {
            match operation {
                Operation::Update(update) => pending.updates.extend(here(update.account).map(|place| (place, update))),
                Operation::Hold(_) | Operation::Capture(_) | Operation::Release(_) => {
                    pending
                        .held
                        .extend(operation.subjects().into_iter().filter_map(|subject| here(subject?.account()?)));
                }
                _ => {}
            }
        }

        let mut forced: Vec<_> =
            pending.updates.iter().filter(|(_, update)| update.forced).map(|(place, _)| *place).collect();
        forced.sort_unstable();
        for place in posts.iter().filter_map(|post| post.debit).chain(pending.held.iter().copied()) {
            if scope.row(place).is_updated && forced.binary_search(&place).is_err() {
                pending.bounds.push((place, scope.account(place).max_overdraft()));
            }
        }

        // A forced debit may overdraw the account, so exempt it from the plain balance assertion before posting.
        for place in forced {
            shards.row_mut(place).is_updated = true;
        }
        pending
    }

    /// Asserts the balance rules of the accounts, and then changes their controls.
    pub(super) fn finish(self, state: &mut LedgerState, stamp: Stamp) {
        for place in &self.held {
            state.shards.row(*place).check_rules();
        }
        for (place, bound) in self.bounds {
            let overdraft = state.shards.scope(None).account(place).overdraft();
            assert!(overdraft <= bound, "a transaction takes an account below its floor without force");
        }
        for (place, update) in self.updates {
            let updated = Transition::Updated(controls::update(&mut state.shards, place, update));
            state.history.add_transition(updated, stamp);
            state.mark_changed((Some(place), None));
        }
    }
}
