//! A witness: a voter that keeps the newest entries, but no state.
//!
//! With two full replicas it makes a group that survives the loss of any one node, at the price of two copies. It promises
//! and accepts like every replica, so the argument for safety is unchanged. It applies nothing, and so it knows no members,
//! serves no reads and never leads.
//!
//! It deletes an entry only when every full replica has it on disk, and knows that it is chosen. While one of them is away,
//! the witness's log grows. If the other one is then lost, the one that returns fetches what it lacks from the witness.

use crate::ids::Slot;
use crate::message::paxos::LogStart;
use crate::role::{Effects, Event};

use super::acceptor::Acceptor;
use super::snapshots::OwnSnapshots;

/// Minimum number of entries deleted at once, so that a quiet group does not write a record for each.
const DELETE_AT_ONCE: usize = 8;
/// No log gets this long, and positions after it do not overflow.
const LONGEST_LOG: Slot = Slot(u64::MAX / 2);

/// Deletes the entries before `kept`, which all full replicas have.
pub(super) fn on_kept(kept: Slot, acceptor: &mut Acceptor, log: &mut OwnSnapshots, effects: &mut Effects) {
    let slot = kept.min(acceptor.log().chosen());
    if slot >= log.start().plus(DELETE_AT_ONCE) || slot > log.start() && log.take_due() {
        log.begin_log_at(slot, acceptor, effects);
    }
}

/// Continues from a full replica's log, which begins after the entries that this witness knows to be chosen.
///
/// The witness may have accepted the entries between, perhaps as the only one beside the sender. A ballot has only one
/// sequence, so it recognises them by their leader, and keeps them. It skips them only if the others have chosen a later entry
/// without it, and therefore have all earlier ones.
pub(super) fn on_log_start(other: &LogStart, acceptor: &mut Acceptor, log: &mut OwnSnapshots, effects: &mut Effects) {
    if other.start > other.applied || other.applied > LONGEST_LOG {
        return effects.note(Event::IgnoreMalformed, format!("no log begins at {}", other.start));
    }
    let (common, accepted) = (other.applied.min(acceptor.log().length()), acceptor.accepted());
    // Too low if the witness has skipped that leader's first entry.
    let leader = acceptor.log().leader_before(common.max(acceptor.log().chosen()));
    if accepted == other.leader || leader == other.leader {
        acceptor.choose(common);
    }
    let is_left_out = common < other.applied || accepted < other.leader || leader > other.leader;
    if is_left_out && acceptor.log().chosen() < other.start {
        effects.note(
            Event::Snapshot,
            format!("the other replicas have continued without this witness: skipping to {}", other.start),
        );
        acceptor.skip_to(other.start);
        log.begin_log_at(other.start, acceptor, effects);
    }
}
