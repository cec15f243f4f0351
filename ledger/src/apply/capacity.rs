//! Enforces the limits of a group's accounts, ledgers, open holds and keys, and each user's
//! [share](drachma_protocol::share) of them.
//!
//! A key counts for the user who wrote it last, a hold for the user who began it, an account for the managers of its
//! ledger, and a ledger for the user who created its first account. Holds are counted by their sides, so no move of
//! shards or accounts changes the cluster's sum.
//!
//! - Only replicated state decides, so every replica rejects the same transactions.
//! - A prepared transaction counts from its vote on.
//! - A transaction that adds nothing to its user's share always passes.
//! - Shares are enforced only once the group is full enough for operators to be warned.

use std::collections::BTreeSet;

use drachma_protocol::model::{Grant, LEDGERS_LIMIT, Reason, Rejection, Transaction};
use drachma_protocol::planted::planted;
use drachma_protocol::share::Pool;

use super::transfer::OperationError;
use crate::shards::evaluate::{Evaluation, bytes_taken_over, key_growth, max_key_growth};
use crate::shards::reserve::{added_sides, open_sides, open_sides_of};
use crate::shards::scope::ShardScope;
use crate::shards::{accounts, keys};
use crate::state::LedgerState;
use crate::users::UserNumber;

const FULL: OperationError = OperationError::Rejected(Rejection::new(Reason::AccountsLimit));

/// The fast path: whether `more` would fit even if one user owned everything in use. If so, no owner needs to be looked
/// up.
fn fits_any_share(limit: usize, used: usize, more: usize) -> bool {
    Pool { limit, used, own: Some(used) }.admits_stored(more)
}

/// Checks that a user has capacity for the keys and holds that an evaluated transaction adds in a scope.
pub(super) fn check(
    state: &LedgerState,
    scope: ShardScope<'_>,
    transaction: &Transaction,
    evaluation: &Evaluation,
    by: UserNumber,
) -> Result<(), Rejection> {
    if !keys_fit(state, scope, transaction, evaluation, by) {
        Err(Reason::KeyBytesLimit.into())
    } else if holds_fit(state, scope, transaction, by) {
        Ok(())
    } else if state.clock.has_test_version() {
        Err(Rejection::OF_TEST_VERSION)
    } else {
        Err(Reason::HoldsLimit.into())
    }
}

fn keys_fit(
    state: &LedgerState,
    scope: ShardScope<'_>,
    transaction: &Transaction,
    evaluation: &Evaluation,
    by: UserNumber,
) -> bool {
    let stored = keys::memory(&state.shards);
    let claimed = &state.commits.claims.key_bytes;
    let limit = state.capacity.key_bytes as usize;
    let used = stored.total() + claimed.total();
    if fits_any_share(limit, used, max_key_growth(transaction, evaluation)) {
        return true;
    }

    // An accepted closing must finish. The next one is not accepted while the group is full, which bounds the excess.
    if transaction.updates().any(|update| update.closed_before.is_some()) {
        return true;
    }

    // If overwriting were free, one user could empty another's share again and again, and the two would fill the group.
    let taken = by.owner().map_or(0, |user| bytes_taken_over(scope, transaction, evaluation, *user));
    let more = key_growth(scope, transaction, evaluation) + taken;
    let own = by.owner().map(|user| stored.used_by(Some(user)) + claimed.used_by(Some(user)));
    let pool = Pool { limit, used: used.saturating_sub(taken), own };
    if !transaction.is_freeze() {
        return pool.admits_stored(more);
    }

    // A user who has used up its share must still be able to give the reason for a freeze. But the reserve is only for
    // users who store little: with it, a manager who freezes without end could take all that the others have left.
    Pool { own: own.map(|own| own / 4), ..pool }.admits_stored(more) || pool.with_reserve(true).admits(more)
}

fn holds_fit(state: &LedgerState, scope: ShardScope<'_>, transaction: &Transaction, by: UserNumber) -> bool {
    // The limit counts holds, and each hold has two sides. Zero means no limit.
    let limit = state.capacity.holds.saturating_mul(2) as usize;
    let more = added_sides(scope, transaction) as usize;
    let claimed = &state.commits.claims.hold_sides;
    let used = open_sides(&state.shards) as usize + claimed.total();
    if limit == 0 {
        return true;
    }
    if more == 0 {
        return planted!(Bug::FullGroupKeepsHolds => transaction.operations.is_empty() || used <= limit, else true);
    }
    let own = || by.owner().map(|user| open_sides_of(&state.shards, by) + claimed.used_by(Some(user)));
    let fits = fits_any_share(limit, used, more) || Pool { limit, used, own: own() }.admits_stored(more);
    planted!(Bug::OwnMemoryRejects => fits && state.history.backlog_limit > 0, else fits)
}

/// Checks that a user has capacity for those of `ledgers` that are new to the group. Nothing ever frees such a place.
fn check_ledgers(state: &LedgerState, ledgers: &[u32], by: Option<&Grant>) -> Result<(), OperationError> {
    let more = state.shards.new_ledgers(ledgers.iter().copied()).len();
    let used = state.shards.ledger_count();
    if more == 0 || fits_any_share(LEDGERS_LIMIT, used, more) {
        return Ok(());
    }
    if used + more > LEDGERS_LIMIT {
        return Err(FULL);
    }
    let user = by.ok_or(OperationError::Busy)?.user();
    let own = user.map(|user| state.users.find(user).map_or(0, |number| state.shards.ledger_count_of(number)));
    if (Pool { limit: LEDGERS_LIMIT, used, own }).admits_stored(more) { Ok(()) } else { Err(FULL) }
}

/// Checks that a user has capacity for a new account in each of `ledgers`.
///
/// The queue does not store rights, so `by` is `None` for a transaction that has waited. If the rights matter, it must
/// be retried.
pub(super) fn check_accounts(state: &LedgerState, ledgers: &[u32], by: Option<&Grant>) -> Result<(), OperationError> {
    check_ledgers(state, ledgers, by)?;
    let stored = accounts::by_ledger(&state.shards);
    let claimed = &state.commits.claims.accounts;
    let limit = state.capacity.accounts as usize;
    let used = stored.total() + claimed.total();
    if fits_any_share(limit, used, ledgers.len()) {
        return Ok(());
    }
    let by = by.ok_or(OperationError::Busy)?;
    // If all ledgers counted for a manager of all, any tenant could use up that manager's share.
    let owned: BTreeSet<&u32> = by.ledgers().unwrap_or(ledgers).iter().collect();
    let own = owned.into_iter().map(|ledger| stored.used_by(Some(ledger)) + claimed.used_by(Some(ledger))).sum();
    let pool = Pool { limit, used, own: by.user().map(|_| own) };
    if pool.admits_stored(ledgers.len()) { Ok(()) } else { Err(FULL) }
}
