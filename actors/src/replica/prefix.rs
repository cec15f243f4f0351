//! Compares this replica's log with another's, without the entries.
//!
//! A ballot has only one sequence. So a prefix of a log is identified by its length and its last leader: a [`LogMark`].

use drachma_protocol::ids::{Ballot, Slot};
use drachma_protocol::log::lineage::LogMark;
use drachma_protocol::planted::planted;

use super::acceptor::Acceptor;
use super::common::Common;
use super::executor::Executor;

/// Identifies the chosen entries, if their last leader is known.
pub(super) fn own_mark(acceptor: &Acceptor, executor: &Executor, common: &Common) -> Option<LogMark> {
    let log = acceptor.log();
    // A leader that the log has skipped is in the snapshot.
    let has_state = !common.is_witness() && !executor.lacks_state(acceptor);
    log.mark().or_else(|| if has_state { executor.ledger().lineage().mark(log.chosen()) } else { None })
}

/// Whether this node's chosen entries continue those of `mark`, as far as this replica can tell. While it reads its log
/// back after a start, it may not know yet.
pub(super) fn continues(mark: LogMark, acceptor: &Acceptor, executor: &Executor, common: &Common) -> bool {
    let own = common.mark;
    let ledger = executor.ledger();
    let will_apply = !common.is_witness() && !executor.is_restoring(acceptor) && executor.quarantine().is_none();
    let is_older = own.is_some_and(|own| mark.length < own.leadership.slot);
    let is_early = will_apply && is_older && ledger.applied() < mark.length;
    let forks = own.is_some_and(|own| own.contradicts(mark)) || ledger.lineage().contradicts(ledger.applied(), mark);
    planted!(Bug::OldCopyVotes => true, else !is_early && !forks)
}

/// Another replica has `length` chosen entries, of which the last is by the leader with the ballot `theirs`. Marks this
/// node's entries as chosen as far as they must be the same. Returns the last leader of this node's entries up to
/// there.
pub(super) fn choose_common(length: Slot, theirs: Ballot, acceptor: &mut Acceptor, executor: &Executor) -> Ballot {
    let skipped = acceptor.skipped();
    let chosen = acceptor.log().chosen();
    let accepted = acceptor.accepted();
    let common = length.min(acceptor.log().length());
    // The leader's first entry may be before the start of this log.
    let earlier = if chosen >= skipped.applied { skipped.leader } else { Ballot::default() };
    let earlier = earlier.max(executor.last_leader());
    let leader = acceptor.log().leader_before(common.max(chosen)).max(earlier);

    // One ballot has only one sequence, so two logs whose entries up to here come from the same leader are equal.
    // Entries that were accepted under a lower ballot stay behind a fetched snapshot, but are not that leader's. A
    // snapshot hides no later leader of them, because a leader proposes nothing more until its first entry is chosen.
    if accepted == theirs || (accepted > theirs && leader == theirs) {
        acceptor.choose(common);
    }
    leader
}
