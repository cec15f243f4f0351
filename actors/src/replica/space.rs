//! Prevents a replica from filling the disk, which would also stop the node's other groups, and saves memory.
//!
//! No replica fetches a snapshot that the disk cannot hold. One that does not vote also leaves the node's reserve
//! alone: it takes no entries until there is space again. A voter stops only when its disk is exhausted, and only while
//! its leader says that the group can do without it. Ignoring entries is always safe, because the network may lose
//! them, too.

use drachma_ledger::Ledger;
use drachma_protocol::ids::NodeId;
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::memory::Pressure;
use drachma_protocol::message::paxos::Heartbeat;
use drachma_protocol::time::{Span, Time};

use super::common::Common;
use crate::role::{FreeSpace, MemoryState, Share, reserve};

/// After this many reports about memory without a new row, a group is idle: two seconds.
const IDLE_REPORTS: u32 = 20;
/// How long a replica may ignore entries after its leader has said that the group can do without it. This outlasts an
/// election, in which the replica would otherwise begin to catch up.
const DISPENSABLE_PERIOD: Span = Span::from_millis(3_000);

/// What follows from the node's reports about its memory.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct MemoryWatch {
    last: Option<MemoryState>,
    // The rows of the history at the last report, and the reports since that number has changed.
    history_rows: u64,
    idle_reports: u32,
}

impl MemoryWatch {
    pub(super) fn is_full(self) -> bool {
        self.last.is_some_and(|memory| memory.is_full)
    }

    /// A user's share of the node's reserves.
    pub(super) fn reserve_share(self, disk: FreeSpace) -> Share {
        reserve::share_of_node(disk, self.last)
    }

    /// An idle group compresses its newest rows, which no flush will take, a chunk at a time.
    pub(super) fn on_report(&mut self, memory: MemoryState, disk: FreeSpace, ledger: &mut Ledger) {
        self.last = Some(memory);
        // Reads wait for applying, so it must not wait for a flush that has no space, as long as memory holds the rows.
        let waits_for_flushes = memory.is_low || !disk.pressure().is_full();
        ledger.limit_backlog(waits_for_flushes.then_some(memory.backlog));
        let rows = ledger.files().rows();
        self.idle_reports = if rows == self.history_rows { self.idle_reports.saturating_add(1) } else { 0 };
        self.history_rows = rows;
        if self.idle_reports >= IDLE_REPORTS {
            ledger.compress_history();
        }
    }
}

/// The bytes of a peer's state that were last refused for lack of space; 0 if they fitted. The status shows them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct WantedSpace(u64);

impl WantedSpace {
    /// Whether the disk can hold `bytes` more.
    pub(super) fn request(&mut self, bytes: u64, common: &Common) -> bool {
        self.0 = if common.shortfall(bytes) > 0 { bytes } else { 0 };
        !self.was_refused()
    }

    pub(super) fn was_refused(self) -> bool {
        self.0 > 0
    }

    /// The bytes that this replica lacks to continue copying; 0 if it has space.
    pub(super) fn lacking(self, common: &Common) -> u64 {
        let wanted = self.0.max(common.is_out_of_space().into());
        if wanted == 0 { 0 } else { common.shortfall(wanted) }
    }
}

impl Common {
    /// Whether the group can do without this replica. A retired voter must still learn that it is released.
    fn is_spare(&self) -> bool {
        let is_retired = self.membership.known().is_some_and(|members| members.retired.contains(&self.config.node));
        self.me.is_none() && !self.is_witness() && !is_retired
    }

    /// The bytes of the disk that this replica leaves free.
    fn kept_free(&self) -> u64 {
        if self.is_spare() { self.disk.reserve } else { self.disk.kept_for_log() }
    }

    /// Records whether the leader on `node` can do without this replica if its disk is exhausted.
    pub(super) fn update_dispensable(&mut self, node: NodeId, heartbeat: &Heartbeat) {
        let is_dispensable = heartbeat.may_skip_full_disks && node != self.config.node;
        self.dispensable_until = if is_dispensable { self.now + DISPENSABLE_PERIOD } else { Time(0) };
    }

    /// The bytes that the disk lacks for writing `bytes` more.
    pub(super) fn shortfall(&self, bytes: u64) -> u64 {
        bytes.saturating_add(self.kept_free()).saturating_sub(self.disk.free)
    }

    /// Whether this replica has stopped copying its group.
    pub(super) fn is_out_of_space(&self) -> bool {
        let may_pause = self.now < self.dispensable_until && self.disk.pressure() == Pressure::Exhausted;
        may_pause || (self.is_spare() && self.disk.available() == 0)
    }

    /// Whether a message has entries for which this replica has no space.
    pub(super) fn has_no_space_for(&self, message: &PaxosMessage) -> bool {
        use PaxosMessage::{Accept, ChosenEntries, Synchronise};
        matches!(message, Accept(_) | Synchronise(_) | ChosenEntries(_)) && self.is_out_of_space()
    }
}
