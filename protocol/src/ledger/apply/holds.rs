//! Enforces the limit of open holds.
//!
//! The limit counts *sides*, two to a hold, so no move of shards or accounts changes the cluster's sum. A prepared hold counts from
//! its vote on. All of this is replicated state, so every replica rejects the same holds (hazard D17).

use crate::ledger::shards::reserve::{added_sides, open_sides};
use crate::ledger::shards::scope::Scope;
use crate::ledger::state::LedgerState;
use crate::model::{Reason, Rejection, Transaction};
use crate::planted::{Bug, planted};

/// Whether the group has room for the holds that a transaction adds in a scope. One that adds none always passes (hazard D18).
pub(super) fn check_room(state: &LedgerState, scope: Scope<'_>, transaction: &Transaction) -> Result<(), Rejection> {
    let (limit, added) = (state.capacity.holds, added_sides(scope, transaction));
    let passes = planted!(Bug::FullGroupKeepsHolds => transaction.operations.is_empty(), else added == 0);
    if limit == 0 || passes {
        return Ok(());
    }
    let fits = open_sides(&state.shards) + state.commits.sides + added <= limit.saturating_mul(2);
    let fits = planted!(Bug::OwnMemoryRejects => fits && state.history.backlog_limit > 0, else fits);
    if fits {
        Ok(())
    } else if state.clock.has_test_level() {
        Err(Rejection::OF_TEST_LEVEL)
    } else {
        Err(Reason::HoldsLimit.into())
    }
}
