//! Applies chosen entries to the ledger in slices, so that other inputs never wait long.
//!
//! This is state machine replication (Schneider, 1990): the ledger is deterministic, so replicas that apply the same
//! entries reach the same state.
//!
//! # Invariants
//!
//! - Only chosen entries are applied, in the order of their slots, and none is skipped except by installing a snapshot.
//! - Reads and snapshots see the state between two entries, never half an entry.
//! - This node serves only while the last leader in the applied log is this process.

use std::collections::VecDeque;

use bytes::Bytes;
use drachma_ledger::Ledger;
use drachma_ledger::output::ApplyOutput;
use drachma_protocol::ids::{Ballot, Slot};

use super::acceptor::Acceptor;
use super::common::{Common, ReplicaConfig, run_tasks};
use crate::role::Effects;

/// Operations per slice: well under a millisecond.
const SLICE: usize = 512;
/// The size from which another thread decodes an entry, in bytes for each part of the ledger's tables. With the default
/// number of parts that is 16 KiB, or about a millisecond of applying, beside which waking a thread costs little. Tests
/// with small tables decode nearly all.
const DECODED_FROM: usize = 16;

/// The state machine, and the entries to apply.
#[derive(Clone, Debug)]
pub(super) struct Executor {
    ledger: Ledger,
    // Entries that were read back from the disk and are applied next.
    backlog: VecDeque<Bytes>,
    // The length of the backlog at which the next entries are requested: half of the last part.
    refill_at: usize,
    // The last entry that the local log could not provide.
    missing: Option<Slot>,
    is_witness: bool,
    // This node's ballot, if its first entry was the last leader's entry applied. Outputs then go to this node's roles.
    serving: Option<Ballot>,
    // Empty between two slices, to be used again.
    outputs: Vec<ApplyOutput>,
    // The slot from which nothing is applied, because its entry panics. It is never skipped: its first commands may be
    // acknowledged, and a skipped `Resolve` would lose one side of a transfer.
    quarantine: Option<Slot>,
    // The slot of the entry that is being applied. `None` between two steps, unless one has panicked.
    applying: Option<Slot>,
}

/// What is left of one turn's share of applying.
pub(super) struct Slice {
    budget: usize,
    // Whether it has begun within an entry.
    is_resumed: bool,
}

/// A change in whether this node's roles serve clients.
pub(super) enum Serving {
    Began(Ballot),
    Ended,
}

impl Executor {
    pub(super) fn new(ledger: Ledger, config: &ReplicaConfig) -> Executor {
        Executor {
            ledger,
            backlog: VecDeque::new(),
            refill_at: 0,
            missing: None,
            is_witness: config.incarnation.is_witness(),
            serving: None,
            outputs: Vec::new(),
            quarantine: None,
            applying: None,
        }
    }

    pub(super) fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// For work that leaves the replicated state as it is, such as scans and the upkeep of files.
    pub(super) fn ledger_mut(&mut self) -> &mut Ledger {
        &mut self.ledger
    }

    /// The ballot of the last leader whose first entry is applied.
    pub(super) fn last_leader(&self) -> Ballot {
        self.ledger.view().leader()
    }

    pub(super) fn serving(&self) -> Option<Ballot> {
        self.serving
    }

    /// Whether this node serves under the ballot that it has promised last.
    pub(super) fn is_leading(&self, acceptor: &Acceptor) -> bool {
        self.serving == Some(acceptor.promise())
    }

    #[cfg(test)]
    pub(super) fn pretend_to_serve(&mut self) {
        self.serving = Some(Ballot::default());
    }

    pub(super) fn quarantine(&self) -> Option<Slot> {
        self.quarantine
    }

    pub(super) fn set_quarantine(&mut self, slot: Option<Slot>) {
        self.quarantine = slot;
    }

    pub(super) fn applying(&self) -> Option<Slot> {
        self.applying
    }

    /// The outputs of this turn's slice, until they are routed.
    pub(super) fn outputs(&self) -> &[ApplyOutput] {
        &self.outputs
    }

    pub(super) fn drain_outputs(&mut self) -> std::vec::Drain<'_, ApplyOutput> {
        self.outputs.drain(..)
    }

    /// The position after the entries that are applied, being applied, or in the backlog.
    pub(super) fn end(&self) -> Slot {
        // The current entry is no longer in the backlog.
        self.ledger.applied().plus(usize::from(self.ledger.is_busy()) + self.backlog.len())
    }

    pub(super) fn backlog(&self) -> &VecDeque<Bytes> {
        &self.backlog
    }

    /// Queues chosen entries that continue at [`Self::end`].
    pub(super) fn enqueue(&mut self, entries: Vec<Bytes>) {
        self.backlog.extend(entries);
    }

    /// Like [`Self::enqueue`], for entries from the local disk. More are wanted when half of them are applied.
    pub(super) fn refill(&mut self, entries: Vec<Bytes>) {
        self.refill_at = entries.len() / 2;
        self.enqueue(entries);
    }

    /// Whether to read the entries from [`Self::end`] on back from the disk, because they are not in memory.
    pub(super) fn wants_refill(&self, acceptor: &Acceptor) -> bool {
        let next = self.end();
        let is_low = next < acceptor.log().start() && self.backlog.len() <= self.refill_at;
        is_low && !self.is_restoring(acceptor) && !self.is_quarantined() && !self.is_missing(next)
    }

    /// Records that an entry must come from another replica.
    pub(super) fn set_missing(&mut self, slot: Slot) {
        self.missing = Some(slot);
    }

    pub(super) fn is_missing(&self, slot: Slot) -> bool {
        self.missing == Some(slot)
    }

    /// Whether the state ends before the local log begins.
    pub(super) fn lacks_state(&self, acceptor: &Acceptor) -> bool {
        self.ledger.applied() < acceptor.disk_start() && !self.is_witness
    }

    /// Whether the next entry to apply is not in the local log: the state ends before that begins, or at a hole.
    pub(super) fn is_restoring(&self, acceptor: &Acceptor) -> bool {
        self.lacks_state(acceptor) || self.is_missing(self.ledger.applied())
    }

    /// The first entry to fetch from other replicas: for the state while it is being restored, otherwise for the log.
    pub(super) fn first_wanted(&self, acceptor: &Acceptor) -> Slot {
        if self.is_restoring(acceptor) { self.end() } else { acceptor.log().chosen() }
    }

    /// Skips to the state of a snapshot. Afterwards `other` has the previous state.
    pub(super) fn swap_state(&mut self, other: &mut Ledger) {
        assert!(other.applied() > self.ledger.applied(), "a fetched state replaces an older one");
        std::mem::swap(&mut self.ledger, other);
        self.backlog.clear();
    }

    pub(super) fn begin_slice(&self) -> Slice {
        Slice { budget: if self.ledger.flush_lags() { 0 } else { SLICE }, is_resumed: self.ledger.is_busy() }
    }

    /// Prepares the next call of [`Self::apply`]. Returns the bytes of the entry that it has begun for that, 0 if it
    /// continues one, and `None` at the end of the slice.
    pub(super) fn next_entry(&mut self, slice: &Slice, acceptor: &Acceptor) -> Option<usize> {
        if slice.budget == 0 || self.is_quarantined() {
            self.applying = None;
            return None;
        }
        self.applying = Some(self.ledger.applied());
        let bytes = if self.ledger.is_busy() { Some(0) } else { self.begin_entry(acceptor) };
        if bytes.is_none() {
            self.applying = None;
        }
        bytes
    }

    /// Begins the next chosen entry if it is in memory, and returns its size in bytes.
    fn begin_entry(&mut self, acceptor: &Acceptor) -> Option<usize> {
        let slot = self.ledger.applied();
        if slot >= acceptor.log().chosen() {
            return None;
        }
        let entry = self.backlog.pop_front().or_else(|| acceptor.log().get(slot).cloned())?;
        let bytes = entry.len();
        self.ledger.begin(slot, entry);
        Some(bytes)
    }

    /// Applies as much of the current entry as the slice allows. Returns whether the entry has ended.
    pub(super) fn apply(&mut self, slice: &mut Slice) -> bool {
        let is_done = self.ledger.apply(slice.budget, &mut self.outputs);
        // Each entry costs at least one operation, so that many small ones end the slice, too.
        let left = slice.budget.saturating_sub(self.ledger.last_work().max(1));
        // Reads are served between two entries. So the slice ends with a long entry, or a backlog of those would starve
        // them.
        slice.budget = if is_done && !slice.is_resumed { left } else { 0 };
        is_done
    }

    /// Checks whether the applied state makes this node the serving leader, or another one.
    pub(super) fn update_serving(&mut self, acceptor: &Acceptor, common: &Common) -> Option<Serving> {
        let leader = self.last_leader();
        if self.serving == Some(leader) {
            return None;
        }
        // Serve only a ballot of this process that is still the promised one. Replaying the log after a restart also
        // applies this node's earlier first entries, and those leaderships are over.
        let is_own = Some(leader.replica) == common.me && acceptor.is_from_this_process(leader);
        if !is_own || leader != acceptor.promise() {
            return self.serving.take().map(|_| Serving::Ended);
        }
        // Outputs from before this ballot's first entry: no client of this node waits for them.
        self.outputs.clear();
        self.serving = Some(leader);
        Some(Serving::Began(leader))
    }

    fn is_quarantined(&self) -> bool {
        self.quarantine.is_some_and(|slot| self.ledger.applied() >= slot)
    }

    /// Whether more can be applied now. Not while the entry waits for the disk, or the next one is not in memory.
    pub(super) fn has_more(&self, acceptor: &Acceptor) -> bool {
        let ledger = &self.ledger;
        let log = acceptor.log();
        if ledger.view().awaits_disk() {
            return false; // It continues once history was flushed or read.
        }
        let ready = ledger.is_busy() || !self.backlog.is_empty();
        !self.is_quarantined() && (ready || (ledger.applied() < log.chosen() && log.get(ledger.applied()).is_some()))
    }

    /// Has another thread decode the entries that are applied next, even before they are chosen.
    pub(super) fn decode_ahead(&mut self, acceptor: &Acceptor, parts: usize, effects: &mut Effects) {
        if self.quarantine.is_some() {
            return;
        }
        let backlog = &self.backlog;
        let first = self.ledger.applied().plus(usize::from(self.ledger.is_busy()));
        let entry_at = |slot: Slot| backlog.get(slot.distance_from(first)).or_else(|| acceptor.log().get(slot));
        run_tasks(|| self.ledger.decode_ahead(parts * DECODED_FROM, entry_at), effects);
    }

    /// Frees the entries that are no longer needed in memory. A serving leader keeps those that it has yet to apply,
    /// which are few. At a hole it might have to skip them for a peer's snapshot, and its roles would miss their
    /// outputs.
    pub(super) fn trim(&self, acceptor: &mut Acceptor) {
        acceptor.trim_before(if self.is_leading(acceptor) { self.ledger.applied() } else { acceptor.written() });
    }
}

#[cfg(test)]
mod tests {
    use drachma_ledger::lsm::TaskPriority;
    use drachma_protocol::ids::{GroupId, NodeId};
    use drachma_protocol::log::record::RecoveredLog;
    use drachma_protocol::message::address::{Address, RoleKind};
    use drachma_protocol::message::command::CommandKind;
    use drachma_protocol::time::Time;

    use super::*;
    use crate::paxos::testing::{client_entry, lone_config, lone_replica};
    use crate::role::{Effect, Input, Role};

    #[test]
    fn a_large_entry_is_decoded_before_it_is_chosen_unless_the_replica_is_quarantined() {
        let entry = |bytes: usize| Bytes::from(client_entry(CommandKind::TransactionsAtOnce, 1, vec![0; bytes]));
        for (quarantine, tasks) in [(None, 1), (Some(Slot(1)), 0)] {
            let tail = vec![entry(1), entry(lone_config().parts * DECODED_FROM)];
            let mut replica = lone_replica(RecoveredLog { tail, ..RecoveredLog::default() });
            let mut effects = Effects::new(Address { node: NodeId(1), group: GroupId(1), role: RoleKind::Replica });
            for input in [Input::Quarantine(quarantine), Input::Turn, Input::Turn] {
                replica.step(Time(0), input, &mut effects);
            }
            let decodes =
                |effect: &Effect| matches!(effect, Effect::RunTask(task) if task.priority() == TaskPriority::Decode);
            assert_eq!(std::iter::from_fn(|| effects.pop()).filter(decodes).count(), tasks);
        }
    }
}
