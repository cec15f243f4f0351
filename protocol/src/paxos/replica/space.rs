//! Prevents a replica's initial copy from filling the disk, which would also stop the node's other groups.
//!
//! No replica fetches a snapshot that the disk cannot hold. One that does not vote also leaves the node's reserve alone: it takes
//! no entries until there is room again. A voter takes entries until the disk is full, because its group may need it.

use crate::ledger::{compress_history, history_rows, limit_backlog};
use crate::message::PaxosMessage;
use crate::role::MemoryState;

use super::Replica;
use super::common::Common;

/// After this many reports about memory without a new row, a group is idle: two seconds.
const IDLE_REPORTS: u32 = 20;

/// Handles a report about the node's memory. An idle group compresses its newest rows, which no flush will take, a chunk at a time.
pub(super) fn on_memory(replica: &mut Replica, memory: MemoryState) {
    replica.local_reads.reports.on_memory(memory, &replica.common.config, replica.common.now);
    let (space, ledger) = (&mut replica.common.space, &mut replica.executor.ledger);
    space.is_memory_full = memory.is_full;
    limit_backlog(ledger, memory.backlog);
    let rows = history_rows(ledger);
    space.idle_reports = if rows == space.history_rows { space.idle_reports.saturating_add(1) } else { 0 };
    space.history_rows = rows;
    if space.idle_reports >= IDLE_REPORTS {
        compress_history(ledger);
    }
}

/// See [`Role::finish_start`](crate::role::Role::finish_start).
pub(super) fn finish_start(replica: &mut Replica) -> bool {
    // Also during the replay: the allocator cannot return all of a peak.
    while compress_history(&mut replica.executor.ledger) {}
    replica.executor.ledger.applied() >= replica.acceptor.log().chosen()
}

impl Common {
    /// Whether the group can do without this replica. A retired voter must still learn that it is released.
    fn is_spare(&self) -> bool {
        let is_retired = self.membership.known().is_some_and(|members| members.retired.contains(&self.config.node));
        self.me.is_none() && !self.is_witness() && !is_retired
    }

    /// The bytes of the disk that this replica leaves free.
    fn kept_free(&self) -> u64 {
        if self.is_spare() { self.space.disk.reserve } else { 0 }
    }

    /// The bytes that the disk lacks for writing `bytes` more.
    pub(super) fn lacks(&self, bytes: u64) -> u64 {
        bytes.saturating_add(self.kept_free()).saturating_sub(self.space.disk.free)
    }

    /// Whether this replica has stopped copying its group.
    pub(super) fn is_out_of_room(&self) -> bool {
        self.is_spare() && self.space.disk.room() == 0
    }

    /// Whether a message has entries for which this replica has no room.
    pub(super) fn has_no_room_for(&self, message: &PaxosMessage) -> bool {
        use PaxosMessage::{Accept, ChosenEntries, Synchronise};
        matches!(message, Accept(_) | Synchronise(_) | ChosenEntries(_)) && self.is_out_of_room()
    }

    /// The bytes that this replica lacks to continue copying; 0 if it has room.
    pub(super) fn lacks_space(&self) -> u64 {
        self.lacks(self.space.wanted.max(self.is_out_of_room().into()))
    }
}
