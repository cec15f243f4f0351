//! Prevents a replica from filling the disk, which would also stop the node's other groups.
//!
//! No replica fetches a snapshot that the disk cannot hold. One that does not vote also leaves the node's reserve
//! alone: it takes no entries until there is space again. A voter stops only when its disk is exhausted, and only while
//! its leader says that the group can do without it. Ignoring entries is always safe, because the network may lose
//! them, too.

use drachma_ledger::{compress_history, history_rows, limit_backlog};
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::memory::Pressure;
use drachma_protocol::time::{Span, Time};

use super::Replica;
use super::common::Common;
use crate::role::{Effect, Effects, FreeSpace, MemoryState};

/// After this many reports about memory without a new row, a group is idle: two seconds.
const IDLE_REPORTS: u32 = 20;
/// How long a replica may ignore entries after its leader has excused it. This outlasts an election, in which the
/// replica would otherwise begin to catch up.
const EXCUSE_PERIOD: Span = Span::from_millis(3_000);
/// The time between two snapshots that a full disk causes.
const FORCED_SNAPSHOT_INTERVAL: Span = Span::from_millis(60_000);

/// Handles a report about the node's disk. Only a snapshot frees the log and the space of deleted keys, and a group
/// that refuses writes would never get to its next one.
pub(super) fn on_disk(replica: &mut Replica, disk: FreeSpace, effects: &mut Effects) {
    let Common { space, now, .. } = &mut replica.common;
    space.disk = disk;
    replica.transfer.lender.expire(*now, effects);
    if disk.pressure() == Pressure::Full && *now >= space.next_forced_snapshot && replica.transfer.is_idle() {
        space.next_forced_snapshot = *now + FORCED_SNAPSHOT_INTERVAL;
        replica.snapshots.on_due(effects);
        effects.push(Effect::Continue);
    }
}

/// Handles a report about the node's memory. An idle group compresses its newest rows, which no flush will take, a
/// chunk at a time.
pub(super) fn on_memory(replica: &mut Replica, memory: MemoryState) {
    replica.local_reads.reports.on_memory(memory, &replica.common.config, replica.common.now);
    let space = &mut replica.common.space;
    let ledger = &mut replica.executor.ledger;
    space.is_memory_full = memory.is_full;
    // Reads wait for applying, so it must not wait for a flush that has no space, as long as memory can hold the rows.
    let waits_for_flushes = memory.is_low || !space.disk.pressure().is_full();
    limit_backlog(ledger, waits_for_flushes.then_some(memory.backlog));
    let rows = history_rows(ledger);
    space.idle_reports = if rows == space.history_rows { space.idle_reports.saturating_add(1) } else { 0 };
    space.history_rows = rows;
    if space.idle_reports >= IDLE_REPORTS {
        compress_history(ledger);
    }
}

/// See [`Role::finish_start`](crate::role::Role::finish_start).
pub(super) fn finish_start(replica: &mut Replica) -> u64 {
    // Compress during the replay, too, because the allocator cannot return all memory after a peak.
    while compress_history(&mut replica.executor.ledger) {}
    replica.acceptor.log().chosen().0.saturating_sub(replica.executor.ledger.applied().0)
}

impl Common {
    /// Whether the group can do without this replica. A retired voter must still learn that it is released.
    fn is_spare(&self) -> bool {
        let is_retired = self.membership.known().is_some_and(|members| members.retired.contains(&self.config.node));
        self.me.is_none() && !self.is_witness() && !is_retired
    }

    /// The bytes of the disk that this replica leaves free.
    fn kept_free(&self) -> u64 {
        if self.is_spare() { self.space.disk.reserve } else { self.space.disk.kept_for_log() }
    }

    /// Records whether the leader can do without this replica if its disk is exhausted.
    pub(super) fn set_excused(&mut self, is_excused: bool) {
        self.space.excused_until = if is_excused { self.now + EXCUSE_PERIOD } else { Time(0) };
    }

    /// The bytes that the disk lacks for writing `bytes` more.
    pub(super) fn shortfall(&self, bytes: u64) -> u64 {
        bytes.saturating_add(self.kept_free()).saturating_sub(self.space.disk.free)
    }

    /// Whether the disk has room for `bytes` more of a peer's state. If not, the status shows it.
    pub(super) fn claim_space(&mut self, bytes: u64) -> bool {
        self.space.wanted = if self.shortfall(bytes) > 0 { bytes } else { 0 };
        self.space.wanted == 0
    }

    /// Whether this replica has stopped copying its group.
    pub(super) fn is_out_of_space(&self) -> bool {
        let is_excused = self.now < self.space.excused_until && self.space.disk.pressure() == Pressure::Exhausted;
        is_excused || (self.is_spare() && self.space.disk.available() == 0)
    }

    /// Whether a message has entries for which this replica has no space.
    pub(super) fn has_no_space_for(&self, message: &PaxosMessage) -> bool {
        use PaxosMessage::{Accept, ChosenEntries, Synchronise};
        matches!(message, Accept(_) | Synchronise(_) | ChosenEntries(_)) && self.is_out_of_space()
    }

    /// The bytes that this replica lacks to continue copying; 0 if it has space.
    pub(super) fn lacks_space(&self) -> u64 {
        let wanted = self.space.wanted.max(self.is_out_of_space().into());
        if wanted == 0 { 0 } else { self.shortfall(wanted) }
    }
}
