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

use super::Replica;
use super::acceptor::Acceptor;
use super::holes::Holes;
use super::learner::choose_common_prefix;
use super::snapshots::OwnSnapshots;
use crate::role::{Effects, Event};

/// Minimum number of entries deleted at once, so that a quiet group does not write a record for each.
const MIN_ENTRIES_TO_DELETE: usize = 8;
/// No log gets this long, and positions after it do not overflow.
const LONGEST_LOG: Slot = Slot(u64::MAX / 2);

/// Deletes the entries before `kept`, which all full replicas have.
pub(super) fn on_kept(
    kept: Slot,
    acceptor: &mut Acceptor,
    holes: &Holes,
    log: &mut OwnSnapshots,
    effects: &mut Effects,
) {
    let slot = kept.min(acceptor.log().chosen());
    let is_repair = holes.are_repaired_at(slot, log.start());
    if is_repair || slot >= log.start().plus(MIN_ENTRIES_TO_DELETE) || (slot > log.start() && log.take_due()) {
        log.begin_log_at(slot, acceptor, effects);
    }
}

/// Handles the response that `node`'s log begins after the requested entries. Either this replica or the one on `node`
/// is a witness.
///
/// This replica may have accepted them, perhaps as the only one that is left. A ballot has only one sequence, so it
/// recognises them by their leader. A witness skips them only if the others have chosen a later entry without it, and
/// therefore have all earlier ones.
pub(super) fn on_log_start(replica: &mut Replica, node: NodeId, other: LogStart, effects: &mut Effects) {
    // A new voter asks all its peers about its admission, so it has no single source.
    let is_asked = replica.learner.source().map_or(!replica.common.is_witness(), |source| source == node);
    let applied = replica.executor.ledger.applied();
    if applied < other.start {
        replica.learner.holes.on_refused(node, applied);
    }
    if !is_asked || replica.is_restoring() {
        return;
    }
    if other.start > other.applied || other.applied > LONGEST_LOG {
        return effects.notice(Event::IgnoreMalformed, format!("no log begins at {}", other.start));
    }

    let leader = choose_common_prefix(replica, other.applied, other.leader);
    let acceptor = &mut replica.acceptor;
    let is_left_out =
        acceptor.log().length() < other.applied || acceptor.accepted() < other.leader || leader > other.leader;
    if replica.common.is_witness() && is_left_out && acceptor.log().chosen() < other.start {
        effects.notice(
            Event::Snapshot,
            format!("the other replicas have continued without this witness: skipping to {}", other.start),
        );
        replica.snapshots.skip_to(other, acceptor, effects);
    }
    if acceptor.log().chosen() >= other.start {
        replica.transfer.give_up_fetching();
        replica.continue_catch_up(effects);
    }
}
