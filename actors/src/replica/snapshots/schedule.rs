//! Decides when the replica takes its next snapshot.
//!
//! The configuration says how many bytes of entries are enough; if the last snapshot was larger, its size counts.
//! Entries that are [costly to replay](super::replay_cost) make it due sooner. The leader waits longer than the others,
//! so that the replicas take turns and it comes last. A snapshot is also due if it frees disk space, or replaces a
//! damaged one.

use drachma_ledger::Ledger;
use drachma_protocol::ids::{NodeId, Slot};
use drachma_protocol::message::damage::{DamageStatus, Hole};
use drachma_protocol::message::memory::Pressure;
use drachma_protocol::model::Members;
use drachma_protocol::time::{Span, Time};

use super::gc::SnapshotRequest;
use super::replay_cost::{self, ReplayCost, Turn};
use super::sender::SnapshotSender;
use crate::replica::common::{Common, Context};
use crate::role::{Effect, Effects, Event};

/// A group with history files takes a snapshot at least this often, unless it has applied nothing.
const DAY: Span = Span::from_millis(86_400_000);
/// The time between two snapshots that a full disk causes.
const FORCED_INTERVAL: Span = Span::from_millis(60_000);
/// Minimum bytes for which a move or a garbage collection causes a snapshot.
const WORTH_FREEING: u64 = 1 << 20;
/// The bytes of a history row in a snapshot, about.
const ROW_BYTES: u64 = 45;

/// The reasons for the next snapshot.
#[derive(Clone, Debug, Default)]
pub(super) struct Schedule {
    // Bytes of entries applied since the last snapshot.
    applied_bytes: u64,
    // Those before the snapshot that is being written. The log has them until it is durable.
    covered_bytes: u64,
    // The size of the last snapshot with its mirror; unknown after a start.
    size: u64,
    // Whether a snapshot was asked for. It is taken once any entry is applied after the last.
    due: bool,
    damage: Damage,
    // Whether the last snapshot has files that garbage collection or a repair has replaced. The next one is then due,
    // even at the same slot.
    has_stale_files: bool,
    // Whether one is due or being written that frees disk space after a move.
    is_freeing: bool,
    // The earliest time for the next one that a full disk causes.
    next_forced: Time,
    replay: ReplayCost,
}

/// The damage of the snapshot's files.
#[derive(Clone, Debug, Default)]
struct Damage {
    // Whether a peer could not read it, so that a new one must replace it as soon as possible.
    is_urgent: bool,
    // Whether one of its files is damaged, which has the same effect.
    is_open: bool,
    // Whether it has replaced a damaged one.
    is_repair: bool,
    // The number of snapshots that must be completed until none links a damaged file that the history has replaced.
    unsaved: u8,
    found: u64,
    relapses: u64,
}

impl Damage {
    /// Records damage, and returns whether it is new.
    fn record(&mut self) -> bool {
        let is_new = !std::mem::replace(&mut self.is_open, true);
        self.found += u64::from(is_new);
        self.relapses += u64::from(is_new && self.is_repair);
        is_new
    }

    fn on_replaced(&mut self) {
        self.is_urgent = false;
        self.is_repair = std::mem::take(&mut self.is_open);
        self.unsaved = self.unsaved.saturating_sub(1);
    }
}

impl Schedule {
    /// For a replica that starts with this state.
    pub(super) fn new(ledger: &Ledger) -> Schedule {
        Schedule { replay: ReplayCost::after_snapshot(ledger), ..Schedule::default() }
    }

    /// The bytes of the last snapshot; 0 until this process has written one.
    pub(super) fn last_size(&self) -> u64 {
        self.size
    }

    /// Records that the snapshot is lost or damaged, and must be replaced. Returns whether this is new.
    pub(super) fn record_damage(&mut self) -> bool {
        self.damage.record()
    }

    /// A peer waits for a snapshot that can be read.
    pub(super) fn make_urgent(&mut self) {
        self.damage.is_urgent = true;
    }

    /// The damage of the snapshot. `loss` describes it if it has any.
    pub(super) fn damage(&self, loss: Hole) -> DamageStatus {
        let Damage { is_open, found, relapses, unsaved, .. } = self.damage;
        let mut status =
            DamageStatus { found, repaired: found - u64::from(is_open), relapses, ..DamageStatus::default() };
        if is_open {
            status.add(loss);
        } else if unsaved > 0 {
            status.add(Hole::covered("the snapshot's files of the history"));
        }
        status
    }

    /// Counts the bytes of an entry that begins. Returns the argument for [`Self::after_applying`].
    pub(super) fn before_applying(&mut self, bytes: usize, ledger: &Ledger) -> u64 {
        self.applied_bytes += bytes as u64;
        self.replay.on_entry(bytes);
        replay_cost::of_rows(ledger)
    }

    pub(super) fn after_applying(&mut self, cost_before: u64, ledger: &Ledger) {
        self.replay.on_slice(ledger, cost_before);
    }

    pub(super) fn on_task_done(&mut self, ledger: &Ledger) {
        self.replay.on_task_done(ledger.files().unlinked_batches());
    }

    /// The state was replaced by that of a newer snapshot.
    pub(super) fn on_installed(&mut self) {
        self.applied_bytes = 0;
        self.replay = ReplayCost::default();
        self.has_stale_files = self.damage.unsaved > 0;
    }

    /// Asks for a snapshot, for example because the node's log is long or old, and this group needs its oldest part.
    pub(super) fn make_due(&mut self, effects: &mut Effects) {
        self.due = true;
        effects.trace(Event::SnapshotDue, || format!("{} bytes after the last", self.applied_bytes));
    }

    /// Makes a snapshot due once a day. The scrubber only reads the files that a snapshot links, so those of a quiet
    /// group could otherwise rot on all replicas, until a snapshot links them and releases the entries from which a
    /// start would rebuild them.
    pub(super) fn on_time(&mut self, before: Time, now: Time, ledger: &Ledger, effects: &mut Effects) {
        if is_another_day(before, now) && ledger.files().file_bytes() > 0 {
            self.make_due(effects);
            effects.push(Effect::Continue);
        }
    }

    /// Makes a snapshot due if the disk is full. Nothing else frees the log and the space of deleted keys, and a group
    /// that refuses writes would never get to its next one.
    pub(super) fn force_if_full(&mut self, cx: &mut Context<'_>) {
        if cx.common.disk.pressure() == Pressure::Full && cx.common.now >= self.next_forced {
            self.next_forced = cx.common.now + FORCED_INTERVAL;
            self.make_due(cx.effects);
            cx.effects.push(Effect::Continue);
        }
    }

    /// Damaged files were replaced. No snapshot links them any more once `snapshots` further ones are complete.
    pub(super) fn on_files_replaced(&mut self, snapshots: u8) {
        self.has_stale_files = true;
        self.damage.unsaved = snapshots;
    }

    /// A move has ended. The log and the last snapshot keep the disk space of its rows until the next snapshot.
    pub(super) fn on_move_ended(&mut self, common: &Common) {
        self.due |= self.applied_bytes.saturating_add(self.size) >= WORTH_FREEING.min(common.config.snapshot_every);
    }

    /// Handles a request of the garbage collector. The last snapshot is that of `start`.
    pub(super) fn on_gc_request(&mut self, request: SnapshotRequest, applied: Slot, start: Slot, common: &Common) {
        self.on_move_ended(common);
        self.has_stale_files |= match request {
            SnapshotRequest::AfterMoves => false,
            SnapshotRequest::Collected(bytes) => bytes >= WORTH_FREEING.min(common.config.snapshot_every),
            SnapshotRequest::Now => true,
        };
        self.is_freeing |= self.has_stale_files || (self.due && applied > start);
    }

    /// Whether a snapshot is due or being written that frees disk space after a move.
    pub(super) fn is_freeing(&self) -> bool {
        self.is_freeing
    }

    /// The bytes of the history, of the snapshot at `start` and of the applied entries after it.
    pub(super) fn disk_bytes(&self, start: Slot, ledger: &Ledger) -> u64 {
        let files = ledger.files();
        let is_unknown = self.size == 0 && start > Slot(0);
        let snapshot =
            if is_unknown { ledger.view().used().disk_bytes() + files.rows_in_memory() * ROW_BYTES } else { self.size };
        files.file_bytes() + snapshot + self.covered_bytes + self.applied_bytes
    }

    /// Whether a snapshot was asked for since the last call.
    pub(super) fn take_due(&mut self) -> bool {
        std::mem::take(&mut self.due)
    }

    /// Whether to take the next snapshot at this applied length. The last one is that of `start`.
    pub(super) fn is_due(&self, applied: Slot, start: Slot, sender: &SnapshotSender, common: &Common) -> bool {
        let every = common.config.snapshot_every;
        let turn = Schedule::turn(common);
        let interval = turn.map_or(u64::MAX, |turn| self.interval_bytes_at(every, turn));
        let is_costly = turn.is_some_and(|turn| self.replay.is_due(every, turn));
        let is_long = self.applied_bytes >= interval || (is_costly && !sender.may_be_catching_up(common.now));
        // Readers delay the next snapshot only until the log has grown to four intervals.
        let is_pinned = sender.is_pinned(common.now) && self.applied_bytes / 4 < interval;
        self.damage.is_urgent
            || self.damage.is_open
            || (!is_pinned && (self.has_stale_files || ((is_long || self.due) && applied > start)))
    }

    /// `None` until the members are known.
    fn turn(common: &Common) -> Option<Turn> {
        let Members { voters: nodes, .. } = common.membership.known()?;
        let position = |node: NodeId| nodes.iter().position(|other| other.node == node).unwrap_or(0);
        let leader = common.leader_node().map_or(0, position);
        let turn = (position(common.config.node) + nodes.len() - leader - 1) % nodes.len();
        Some(Turn { position: turn, replicas: nodes.len() })
    }

    /// The bytes between two snapshots of a replica; the last one in turn waits longest.
    fn interval_bytes_at(&self, every: u64, turn: Turn) -> u64 {
        let every = every.max(self.size);
        every.saturating_add(every / turn.replicas as u64 * turn.position as u64)
    }

    /// A snapshot of this state is being written.
    pub(super) fn on_taken(&mut self, ledger: &Ledger) {
        self.damage.is_urgent = false;
        self.due = false;
        self.has_stale_files = false;
        self.damage.unsaved = self.damage.unsaved.min(1);
        self.covered_bytes = std::mem::take(&mut self.applied_bytes);
        self.replay = ReplayCost::after_snapshot(ledger);
    }

    /// A snapshot of `slot` with this many bytes has become durable.
    pub(super) fn on_written(&mut self, slot: Slot, bytes: u64, applied: Slot) {
        self.size = bytes;
        self.damage.on_replaced();
        self.covered_bytes = 0;
        self.is_freeing &= self.has_stale_files || (self.due && applied > slot);
    }

    /// The snapshot that was taken could not be written, so it stays due.
    pub(super) fn on_abandoned(&mut self) {
        self.applied_bytes += std::mem::take(&mut self.covered_bytes);
        self.has_stale_files = true;
    }
}

fn is_another_day(before: Time, now: Time) -> bool {
    before.0 / DAY.0 < now.0 / DAY.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_day_begins_once_however_often_the_replica_steps() {
        for step in [DAY.0 / 1_000, DAY.0 / 3, DAY.0] {
            let days =
                (0..3 * DAY.0 / step).filter(|index| is_another_day(Time(index * step), Time((index + 1) * step)));
            assert_eq!(days.count(), 3);
        }
    }

    #[test]
    fn the_log_grows_as_long_as_the_last_snapshot_and_the_replicas_take_turns() {
        let turn = |position| Turn { position, replicas: 3 };
        let of_size = |size| Schedule { size, ..Schedule::default() };
        let turns = |schedule: Schedule| [0, 1, 2].map(|position| schedule.interval_bytes_at(300, turn(position)));
        assert_eq!(turns(of_size(0)), [300, 400, 500]);
        assert_eq!(turns(of_size(299)), [300, 400, 500]);
        assert_eq!(turns(of_size(900)), [900, 1200, 1500]);
        assert_eq!(of_size(900).interval_bytes_at(u64::MAX, turn(2)), u64::MAX, "no snapshots are taken");
    }
}
