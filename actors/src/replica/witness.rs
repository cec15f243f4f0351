//! A witness: a voter that keeps the newest entries, but no state.
//!
//! With two full replicas it makes a group that survives the loss of any one node, at the price of two copies. It
//! promises and accepts like every replica, so the argument for safety is unchanged. It applies nothing, and so it
//! knows no members, serves no reads and never leads.
//!
//! It deletes an entry only when every full replica has it on disk, and knows that it is chosen. While one of them is
//! away, the witness's log grows. If the other one is then lost, the one that returns fetches what it lacks from the
//! witness.
//!
//! A witness that has fallen behind a snapshot skips entries. Both full replicas have accepted those, but one may not
//! know yet that they are chosen, and it cannot lead until it does. So the witness keeps the [`LogStart`] that
//! identifies them, and passes it on instead of the entries.

use drachma_protocol::ids::{NodeId, Slot};
use drachma_protocol::log::lineage::LogStart;

use super::acceptor::Acceptor;
use super::common::Context;
use super::executor::Executor;
use super::learner::Learner;
use super::prefix;
use super::repair::Repair;
use super::snapshots::Snapshots;
use crate::role::{Effects, Event};

/// Minimum number of entries deleted at once, so that a quiet group does not write a record for each.
const MIN_ENTRIES_TO_DELETE: usize = 8;
/// No log gets this long, and positions after it do not overflow.
const LONGEST_LOG: Slot = Slot(u64::MAX / 2);

/// Deletes the entries before `kept`, which all full replicas have.
pub(super) fn on_kept(
    kept: Slot,
    acceptor: &mut Acceptor,
    repair: &Repair,
    snapshots: &mut Snapshots,
    effects: &mut Effects,
) {
    let start = acceptor.disk_start();
    let slot = kept.min(acceptor.log().chosen());
    let is_repair = repair.is_log_repaired_at(slot, acceptor);
    if is_repair || slot >= start.plus(MIN_ENTRIES_TO_DELETE) || (slot > start && snapshots.take_due()) {
        acceptor.begin_log_at(slot, effects);
    }
}

/// Handles the response that `node`'s log begins after the requested entries. Either this replica or the one on `node`
/// is a witness. Returns whether the catch-up can continue from there.
///
/// This replica may have accepted them, perhaps as the only one that is left. A ballot has only one sequence, so it
/// recognises them by their leader. A witness skips them only if the others have chosen a later entry without it, and
/// therefore have all earlier ones.
pub(super) fn on_log_start(
    node: NodeId,
    other: LogStart,
    acceptor: &mut Acceptor,
    learner: &Learner,
    executor: &Executor,
    cx: &mut Context<'_>,
) -> bool {
    // A new voter asks all its peers about its admission, so it has no single source.
    let is_asked = learner.source().map_or(!cx.common.is_witness(), |source| source == node);
    if !is_asked || executor.is_restoring(acceptor) {
        return false;
    }
    if other.start > other.applied || other.applied > LONGEST_LOG {
        cx.effects.notice(Event::IgnoreMalformed, format!("no log begins at {}", other.start));
        return false;
    }

    let leader = prefix::choose_common(other.applied, other.leader, acceptor, executor);
    let is_left_out =
        acceptor.log().length() < other.applied || acceptor.accepted() < other.leader || leader > other.leader;
    if cx.common.is_witness() && is_left_out && acceptor.log().chosen() < other.start {
        cx.effects.notice(
            Event::Snapshot,
            format!("the other replicas have continued without this witness: skipping to {}", other.start),
        );
        acceptor.begin_log_like(other, cx.effects);
    }
    acceptor.log().chosen() >= other.start
}
