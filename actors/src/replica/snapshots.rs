//! The replica's own snapshots. They bound the log, and replicas that lag too far behind fetch them.
//!
//! **Taking one.** When enough of the log is applied, the replica captures its state, which is fast, and has it written
//! in the background. Once the snapshot is durable, a record says that the log begins there. The configuration says how
//! many bytes of entries are enough; if the last snapshot was larger, its size counts. Entries that are
//! [costly to replay](super::replay_cost) make it due sooner. The leader waits longer than the others, so that the
//! replicas take turns and it comes last.
//!
//! **Sending one.** A replica that no longer has the requested entries offers its snapshot instead. The other replica
//! requests it piece by piece, each with a checksum, and repeats requests for lost pieces. Meanwhile no newer snapshot
//! replaces this one, unless it turns out to be damaged; the state itself is in memory. A replica that keeps starting
//! over loses that privilege, because repairs and the deletion of the node's log wait for the next snapshot.
//!
//! # Invariants
//!
//! - A snapshot contains only chosen entries.
//! - The log's start only moves to a snapshot that is durable, so a crash never leaves a gap between the two.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::role::{Effect, Effects, Event};
use drachma_ledger::Ledger;
use drachma_ledger::snapshot::file;
use drachma_protocol::ids::{NodeId, Slot};
use drachma_protocol::log::lineage::LogStart;
use drachma_protocol::log::record::WalRecord;
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::damage::{DamageStatus, Hole};
use drachma_protocol::message::operator::HistoryStatus;
use drachma_protocol::message::paxos::{FetchSnapshot, SnapshotPiece};
use drachma_protocol::model::Members;
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Span, Time};

use super::Replica;
use super::acceptor::Acceptor;
use super::common::{Common, Context};
use super::gc::{GarbageCollector, SnapshotRequest};
use super::replay_cost::ReplayCost;

/// A snapshot that was requested this recently is not replaced, unless the log gets very long.
const PIN_PERIOD: Span = Span::from_millis(1_000);
/// For this long after such a request, only the log's size makes a snapshot due. The other replica has yet to load the
/// state, and would otherwise find the entries after it deleted, again and again.
const CATCH_UP_PERIOD: Span = Span::from_millis(60_000);
/// The number of offers of one snapshot, and of attempts by one replica to fetch it, that keep it from being replaced.
const PIN_LIMIT: u8 = 16;
/// A group with history files takes a snapshot at least this often, unless it has applied nothing.
const DAY: Span = Span::from_millis(86_400_000);
/// Maximum number of requests for pieces that wait for the disk.
const READ_LIMIT: usize = 16;

/// Minimum bytes for which a move or a garbage collection causes a snapshot.
const WORTH_FREEING: u64 = 1 << 20;
/// The bytes of a history row in a snapshot, about.
const ROW_BYTES: u64 = 45;

/// The snapshot at which the log begins, and whether the next one is due.
#[derive(Clone, Debug, Default)]
pub(super) struct OwnSnapshots {
    // The start of the log on disk. The snapshot of that slot has the state before it.
    start: Slot,
    // The log of a full replica to which this witness has last skipped.
    skipped: LogStart,
    // Bytes of entries applied since the last snapshot.
    applied_bytes: u64,
    // Those before the snapshot that is being written. The log has them until it is durable.
    covered_bytes: u64,
    // The size of the last snapshot with its mirror; unknown after a start.
    size: u64,
    // Whether the node's log needs a new snapshot of this group.
    due: bool,
    damage: Damage,
    sending: SnapshotReaders,
    // How often this process has begun to replace a snapshot by one of the same slot, and whether it is doing so.
    rewrites: u64,
    is_rewriting: bool,
    // Whether it has files that garbage collection or a repair has replaced. The next one is then due, even at the same
    // slot.
    has_stale_files: bool,
    // Whether one is due or being written that frees disk space after a move.
    is_freeing: bool,
    pub(super) replay: ReplayCost,
    pub(super) gc: GarbageCollector,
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

/// Other replicas' requests for the snapshot.
#[derive(Clone, Debug, Default)]
struct SnapshotReaders {
    // The time of the last request for a piece. No newer snapshot is taken for a while.
    asked: Option<Time>,
    // The nodes for which pieces are being read, with the versions that they asked for.
    readers: VecDeque<(NodeId, u64)>,
    // How often this snapshot was offered, and how often each node has requested its first piece.
    offers: u8,
    attempts: BTreeMap<NodeId, u8>,
    // The furthest entry that each of these nodes has requested since.
    positions: BTreeMap<NodeId, Slot>,
}

impl SnapshotReaders {
    /// Pins the snapshot for an offer, up to a limit: a replica that can send but not receive keeps asking for offers.
    fn on_offer(&mut self, now: Time) {
        self.offers = self.offers.saturating_add(1);
        if self.offers <= PIN_LIMIT {
            self.asked = Some(now);
        }
    }

    /// Pins the snapshot for a request, up to a limit on attempts: a replica that cannot use it keeps starting over. A
    /// single attempt may take any time.
    fn on_fetch(&mut self, node: NodeId, offset: u64, now: Time) {
        let attempts = self.attempts.entry(node).or_default();
        *attempts = attempts.saturating_add(u8::from(offset == 0));
        if *attempts <= PIN_LIMIT {
            self.asked = Some(now);
        }
    }

    fn on_replaced(&mut self) {
        self.offers = 0;
        self.attempts.clear();
        self.positions.clear();
    }

    fn may_be_catching_up(&self, now: Time) -> bool {
        self.asked.is_some_and(|at| now < at + CATCH_UP_PERIOD)
    }

    fn is_pinned(&self, now: Time) -> bool {
        self.asked.is_some_and(|at| now < at + PIN_PERIOD)
    }
}

impl OwnSnapshots {
    pub(super) fn starting_at(start: Slot, skipped: LogStart) -> OwnSnapshots {
        OwnSnapshots { start, skipped, ..OwnSnapshots::default() }
    }

    pub(super) fn skipped(&self) -> LogStart {
        self.skipped
    }

    /// The start of the log on disk.
    pub(super) fn start(&self) -> Slot {
        self.start
    }

    /// Records that the snapshot is lost and must be replaced; returns whether this is new.
    pub(super) fn record_lost(&mut self) -> bool {
        self.damage.record()
    }

    /// A file of the snapshot at `slot` is damaged. The state is in memory, so a new snapshot repairs it.
    pub(super) fn on_damaged(&mut self, slot: Slot, cx: &mut Context<'_>) {
        if slot == self.start && slot > Slot(0) && !cx.common.is_witness() && self.damage.record() {
            cx.effects.notice(Event::SnapshotDamaged, format!("at {slot}: a new one replaces it"));
            cx.effects.push(Effect::Continue);
        }
    }

    /// The damage of the snapshot, for a state that has `applied` entries. `is_lost`: no member can give the next one.
    pub(super) fn damage(&self, applied: Slot, is_lost: bool) -> DamageStatus {
        let Damage { is_open, found, relapses, unsaved, .. } = self.damage;
        let mut status =
            DamageStatus { found, repaired: found - u64::from(is_open), relapses, ..DamageStatus::default() };
        if is_open {
            let is_covered = applied >= self.start;
            status.add(Hole { is_covered, ..Hole::whole("the snapshot") }.lost_if(is_lost && !is_covered));
        } else if unsaved > 0 {
            status.add(Hole::covered("the snapshot's files of the history"));
        }
        status
    }

    /// Records that the log begins at a snapshot; for a witness, that the entries before are no longer needed.
    pub(super) fn begin_log_at(&mut self, slot: Slot, acceptor: &mut Acceptor, effects: &mut Effects) {
        assert!(slot >= self.start, "snapshots are taken in ascending order");
        self.start = slot;
        self.sending.on_replaced();
        acceptor.persist(vec![WalRecord::Snapshot(slot)], effects);
    }

    /// Records that a witness's log begins where that of a full replica does.
    pub(super) fn skip_to(&mut self, other: LogStart, acceptor: &mut Acceptor, effects: &mut Effects) {
        assert!(other.start > acceptor.log().chosen(), "entries that are known to be chosen are not skipped");
        self.start = other.start;
        self.skipped = other;
        acceptor.skip_to(other.start);
        acceptor.persist(vec![WalRecord::Skip(other), WalRecord::Snapshot(other.start)], effects);
    }

    /// Counts the bytes of an applied entry.
    pub(super) fn on_entry(&mut self, bytes: usize) {
        self.applied_bytes += bytes as u64;
        self.replay.on_entry(bytes);
    }

    /// The state was replaced by that of a newer snapshot.
    pub(super) fn on_installed(&mut self) {
        self.applied_bytes = 0;
        self.replay = ReplayCost::default();
        self.has_stale_files = self.damage.unsaved > 0;
        self.gc = GarbageCollector::default();
    }

    /// The node's log is long or old, and this group needs its oldest part.
    pub(super) fn on_due(&mut self, effects: &mut Effects) {
        self.due = true;
        effects.trace(Event::SnapshotDue, || format!("{} bytes after the last", self.applied_bytes));
    }

    /// The snapshot links damaged files that the history no longer uses. So may one that is being written, unless the
    /// transfer `is_idle`.
    pub(super) fn on_files_replaced(&mut self, is_idle: bool, effects: &mut Effects) {
        if self.start > Slot(0) || !is_idle {
            self.has_stale_files = true;
            self.damage.unsaved = if is_idle { 1 } else { 2 };
            effects.push(Effect::Continue);
        }
    }

    /// A move has ended. The log and the last snapshot keep the disk space of its rows until the next snapshot.
    pub(super) fn on_move_ended(&mut self, common: &Common) {
        self.due |= self.applied_bytes.saturating_add(self.size) >= WORTH_FREEING.min(common.config.snapshot_every);
    }

    /// Continues the garbage collection of the history, which may make a snapshot due.
    pub(super) fn collect_garbage(&mut self, ledger: &mut Ledger, cx: &mut Context<'_>) {
        let Some(request) = self.gc.advance(ledger, self.size, cx) else { return };
        self.on_move_ended(cx.common);
        self.has_stale_files |= match request {
            SnapshotRequest::AfterMoves => false,
            SnapshotRequest::Collected(bytes) => bytes >= WORTH_FREEING.min(cx.common.config.snapshot_every),
            SnapshotRequest::Now => true,
        };
        self.is_freeing |= self.has_stale_files || (self.due && ledger.applied() > self.start);
    }

    /// The replica's disk space and garbage collection, for operators.
    pub(super) fn history_status(&self, ledger: &Ledger, rows_read: u64) -> HistoryStatus {
        let (files, rows) = ledger.files().size();
        let is_unknown = self.size == 0 && self.start > Slot(0);
        let snapshot = if is_unknown { ledger.view().used().disk_bytes() + rows * ROW_BYTES } else { self.size };
        let is_collecting_garbage = self.gc.is_busy() || self.is_freeing;
        HistoryStatus {
            disk_bytes: files + snapshot + self.covered_bytes + self.applied_bytes,
            rows_read,
            is_collecting_garbage,
        }
    }

    /// Whether the node's log has asked for a snapshot since the last call.
    pub(super) fn take_due(&mut self) -> bool {
        std::mem::take(&mut self.due)
    }

    /// Whether to take the next snapshot at this applied length.
    fn is_due(&self, applied: Slot, common: &Common) -> bool {
        let every = common.config.snapshot_every;
        let turn = OwnSnapshots::turn(common);
        let interval = turn.map_or(u64::MAX, |(turn, replicas)| self.interval_bytes_at(every, turn, replicas));
        let is_costly = turn.is_some_and(|(turn, replicas)| self.replay.is_due(every, turn, replicas));
        let is_long = self.applied_bytes >= interval || (is_costly && !self.sending.may_be_catching_up(common.now));
        // Readers delay the next snapshot only until the log has grown to four intervals.
        let is_pinned = self.sending.is_pinned(common.now) && self.applied_bytes / 4 < interval;
        self.damage.is_urgent
            || self.damage.is_open
            || (!is_pinned && (self.has_stale_files || ((is_long || self.due) && applied > self.start)))
    }

    /// This replica's turn, and the number of voters. The leader comes last.
    fn turn(common: &Common) -> Option<(usize, usize)> {
        let Members { voters: nodes, .. } = common.membership.known()?;
        let position = |node: NodeId| nodes.iter().position(|other| other.node == node).unwrap_or(0);
        let leader = common.leader_node().map_or(0, position);
        let turn = (position(common.config.node) + nodes.len() - leader - 1) % nodes.len();
        Some((turn, nodes.len()))
    }

    /// The bytes between two snapshots of the replica at position `turn` of `replicas`; the last one waits longest.
    fn interval_bytes_at(&self, every: u64, turn: usize, replicas: usize) -> u64 {
        let every = every.max(self.size);
        every.saturating_add(every / replicas as u64 * turn as u64)
    }

    /// Asserts the invariants that hold between two inputs.
    pub(super) fn check(&self, chosen: Slot) {
        assert!(self.start <= chosen, "a snapshot contains only chosen entries");
        assert!(self.sending.readers.len() <= READ_LIMIT, "the number of reads is limited");
    }

    /// The version of the snapshot. It differs between replicas, and between the processes of one.
    fn version(&self, common: &Common) -> u64 {
        common.config.seed.wrapping_add(self.rewrites)
    }

    /// Offers the snapshot to a replica that requests entries from before it, and its files if it `has_files`.
    pub(super) fn offer(&mut self, node: NodeId, ledger: &Ledger, has_files: bool, cx: &mut Context<'_>) {
        self.sending.on_offer(cx.common.now);
        let size = ledger.view().used().disk_bytes().max(self.size) + ledger.files().disk_bytes();
        let version = self.version(cx.common);
        let offer = SnapshotPiece { slot: self.start, offset: 0, piece: Bytes::new(), size, version, has_files };
        cx.send(node, PaxosMessage::SnapshotPiece(offer));
    }

    /// Keeps the log for a replica that has fetched the snapshot, as long as it advances through the entries after it.
    /// Otherwise it would need the next snapshot, too, and might never catch up with a busy group.
    pub(super) fn on_log_read(&mut self, node: NodeId, from: Slot, now: Time) {
        let readers = &mut self.sending;
        if readers.attempts.contains_key(&node) && readers.positions.get(&node) < Some(&from) {
            readers.positions.insert(node, from);
            readers.asked = Some(now);
        }
    }

    /// Handles another replica's request for a piece of a snapshot.
    pub(super) fn on_fetch(&mut self, node: NodeId, fetch: &FetchSnapshot, cx: &mut Context<'_>) {
        let is_replaced = self.is_rewriting || fetch.version != self.version(cx.common);
        if fetch.slot != self.start || fetch.slot == Slot(0) || is_replaced {
            // The snapshot was deleted. If the replica still needs one, it requests entries again, and gets an offer of
            // the current one.
            cx.effects.trace(Event::SnapshotGone, || format!("{} for {node}", fetch.slot));
            return;
        }
        self.sending.on_fetch(node, fetch.offset, cx.common.now);
        if self.sending.readers.len() < READ_LIMIT {
            self.sending.readers.push_back((node, fetch.version));
            cx.effects.push(Effect::ReadSnapshot { slot: fetch.slot, offset: fetch.offset });
        }
    }

    /// Sends a piece that was read from the disk to the replica that requested it.
    pub(super) fn on_read(
        &mut self,
        slot: Slot,
        offset: u64,
        piece: Option<Bytes>,
        ledger: &Ledger,
        cx: &mut Context<'_>,
    ) {
        let (node, version) = self.sending.readers.pop_front().expect("the shell only returns requested pieces");
        if let Some(piece) = piece {
            let piece = SnapshotPiece { slot, offset, piece, size: 0, version, has_files: false };
            return cx.send(node, PaxosMessage::SnapshotPiece(piece));
        }
        cx.effects.notice(Event::SnapshotGone, format!("{slot} at {offset} cannot be read, for {node}"));
        if file::is_in_file(offset) {
            self.on_damaged(slot, cx);
        }
        // If a file of the history itself is damaged, a new snapshot would link the same file. So the snapshot waits
        // for that file's repair.
        match file::row_at(offset).map(|at| ledger.files().probe(at)) {
            Some(None) => return,
            Some(Some(task)) => cx.effects.push(Effect::RunTask(task)),
            None => {}
        }
        self.damage.is_urgent |= slot == self.start;
        cx.effects.push(Effect::Continue);
    }
}

impl Replica {
    /// Takes a snapshot if it is due. Only possible between two entries.
    pub(super) fn take_snapshot(&mut self, effects: &mut Effects) {
        let slot = self.executor.ledger.applied();
        let is_busy = self.executor.ledger.is_busy() || !self.transfer.is_idle() || self.is_restoring();
        let version = self.executor.ledger.format_version();
        // A snapshot follows each finalized upgrade, so that a later build need not read the previous format version.
        let is_upgraded = version > self.transfer.snapshot_format(&self.common);
        let is_repair = self.learner.holes.are_repaired_at(slot, self.snapshots.start);
        if is_busy || (!is_upgraded && !is_repair && !self.snapshots.is_due(slot, &self.common)) {
            return;
        }
        let files = self.executor.ledger.files();
        if planted!(Bug::HoleStopsSnapshots => !files.holes().is_empty(), else files.has_unlinked_holes()) {
            return;
        }

        self.snapshots.damage.is_urgent = false;
        self.snapshots.due = false;
        self.snapshots.has_stale_files = false;
        self.snapshots.damage.unsaved = self.snapshots.damage.unsaved.min(1);
        self.snapshots.covered_bytes = std::mem::take(&mut self.snapshots.applied_bytes);
        if slot == self.snapshots.start {
            self.snapshots.rewrites += 1;
            self.snapshots.is_rewriting = true;
        }
        self.snapshots.gc.on_snapshot();
        self.snapshots.replay = ReplayCost::after_snapshot(&self.executor.ledger);

        let snapshot = self.executor.ledger.snapshot();
        self.transfer.begin_writing(&self.executor.ledger, &snapshot);
        if snapshot.files().next().is_some() {
            effects.trace(Event::SnapshotLinked, || format!("{} files", snapshot.files().count()));
        }
        effects.push(Effect::Snapshot(snapshot));
        planted!(Bug::SnapshotNotAwaited => self.snapshots.begin_log_at(slot, &mut self.acceptor, effects), else {});
    }

    /// Handles a snapshot that has become durable: the log now begins there.
    pub(super) fn on_snapshotted(&mut self, slot: Slot, bytes: u64, effects: &mut Effects) {
        self.snapshots.size = bytes;
        self.snapshots.is_rewriting = false;
        self.snapshots.damage.on_replaced();
        self.snapshots.covered_bytes = 0;
        self.snapshots.is_freeing &=
            self.snapshots.has_stale_files || (self.snapshots.due && self.executor.ledger.applied() > slot);
        self.snapshots.begin_log_at(slot, &mut self.acceptor, effects);
        effects.notice(Event::Snapshot, format!("at {slot}: the log begins there"));
        if self.transfer.on_written(slot, self.executor.ledger.applied(), effects) {
            self.acceptor.skip_to(slot);
        }
        super::snapshot_transfer::advance_copy(self, effects);
        effects.push(Effect::Continue);
    }
}

/// Makes a snapshot due once a day. The scrubber only reads the files that a snapshot links, so those of a quiet group
/// could otherwise rot on all replicas, until a snapshot links them and releases the entries from which a start would
/// rebuild them.
pub(super) fn on_time(replica: &mut Replica, now: Time, effects: &mut Effects) {
    if is_another_day(replica.common.now, now) && replica.executor.ledger.files().size().0 > 0 {
        replica.snapshots.on_due(effects);
        effects.push(Effect::Continue);
    }
}

fn is_another_day(before: Time, now: Time) -> bool {
    before.0 / DAY.0 < now.0 / DAY.0
}

/// Handles a snapshot that has met a hole. One of the own state is taken again after the repair; a fetched one is
/// fetched again.
pub(super) fn on_abandoned(replica: &mut Replica, effects: &mut Effects) {
    let snapshots = &mut replica.snapshots;
    if replica.transfer.on_abandoned(effects) {
        snapshots.applied_bytes += std::mem::take(&mut snapshots.covered_bytes);
        snapshots.has_stale_files = true;
        snapshots.is_rewriting = false;
    }
    effects.push(Effect::Continue);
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
    fn a_replica_that_keeps_starting_over_does_not_hold_a_snapshot_indefinitely() {
        let mut readers = SnapshotReaders::default();
        let mut now = Time(0);
        let mut holds = |readers: &mut SnapshotReaders, request: &dyn Fn(&mut SnapshotReaders, Time)| {
            let mut held = 0_u32;
            for _ in 0..300 {
                now = Time(now.0 + PIN_PERIOD.0);
                request(readers, now);
                held += u32::from(readers.is_pinned(now));
            }
            held
        };
        let start_over = |readers: &mut SnapshotReaders, now: Time| {
            readers.on_fetch(NodeId(1), 0, now);
            readers.on_fetch(NodeId(1), 64, now);
        };
        for _ in 0..2 {
            assert_eq!(holds(&mut readers, &SnapshotReaders::on_offer), u32::from(PIN_LIMIT));
            assert_eq!(holds(&mut readers, &start_over), u32::from(PIN_LIMIT));
            let continue_fetch = |readers: &mut SnapshotReaders, now: Time| readers.on_fetch(NodeId(2), 64, now);
            assert_eq!(holds(&mut readers, &continue_fetch), 300, "one long attempt");
            readers.on_replaced();
        }
    }

    #[test]
    fn the_log_grows_as_long_as_the_last_snapshot_and_the_replicas_take_turns() {
        let of_size = |size| OwnSnapshots { size, ..OwnSnapshots::default() };
        let turns = |snapshots: OwnSnapshots| [0, 1, 2].map(|turn| snapshots.interval_bytes_at(300, turn, 3));
        assert_eq!(turns(of_size(0)), [300, 400, 500]);
        assert_eq!(turns(of_size(299)), [300, 400, 500]);
        assert_eq!(turns(of_size(900)), [900, 1200, 1500]);
        assert_eq!(of_size(900).interval_bytes_at(u64::MAX, 2, 3), u64::MAX, "no snapshots are taken");
    }
}
