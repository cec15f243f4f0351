//! Applies `Close`, which permanently ends a group once no other group needs it.
//! `actors/src/two_phase_commit/closed.rs` explains what other groups conclude from it.
//!
//! A closed group refuses offers. Everything else needs a shard: without one, a `Begin` is void, neither a `Prepare`
//! nor a bundle gets a yes, and nothing waits. The marks of bundles are permanent, so they do not count.

use drachma_protocol::message::members::CloseResult;
use drachma_protocol::planted::planted;

use crate::state::LedgerState;

/// Closes the group, unless it has a shard, holds something, or has a record that another group may still need.
pub(super) fn close(state: &mut LedgerState) -> CloseResult {
    if state.moves.has_shards(&state.shards) {
        return CloseResult::HasShards;
    }
    let LedgerState { commits, admission, moves, .. } = state;
    let holds = commits.held_len() > 0 || commits.bundles.held_len() > 0 || admission.queue().len() > 0;
    let has_records = commits.records_len() > 0 || commits.bundles.ends_len() > 0 || !moves.departures.is_empty();
    if holds || planted!(Bug::ClosedWithRecord => false, else has_records) {
        return CloseResult::Busy;
    }
    moves.is_closed = true;
    CloseResult::Closed
}
