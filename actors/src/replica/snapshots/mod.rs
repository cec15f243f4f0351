//! Snapshots. They bound the log, and replicas that lag too far behind download them.
//!
//! When the [`schedule`] says so, the replica captures its state, which is fast, and has it written in the background.
//! Once the snapshot is durable, a record says that the log begins there. The [`sender`] provides it to the
//! [`download`] of another replica, and the [`file_lender`] provides the history files that it links to that replica's
//! [`file_copier`]. The [`gc`] rewrites those files after moves.
//!
//! # Invariants
//!
//! - A snapshot contains only chosen entries.
//! - The log's start only moves to a snapshot that is durable, so a crash never leaves a gap between the two.
//! - At most one snapshot is being written or downloaded.

mod download;
mod file_copier;
mod file_lender;
mod gc;
mod replay_cost;
mod schedule;
mod sender;

use std::sync::Arc;

use bytes::Bytes;

use crate::role::{Effect, Effects, Event};
use drachma_ledger::lsm::StorageTask;
use drachma_ledger::output::{ApplyOutput, TxnOutput};
use drachma_ledger::snapshot::file;
use drachma_ledger::{Ledger, LendableFiles};
use drachma_protocol::ids::{NodeId, Slot};
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::damage::{DamageStatus, Hole};
use drachma_protocol::message::members::CopyProgress;
use drachma_protocol::message::moves::MoveOutput;
use drachma_protocol::message::operator::HistoryStatus;
use drachma_protocol::message::paxos::{FetchFile, FetchSnapshot, FilePiece, SnapshotPiece};
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Date, Span, Time};

use super::acceptor::Acceptor;
use super::common::{Common, Context};
use super::executor::Executor;
use super::flow::Flow;
use super::learner::Learner;
use download::SnapshotDownload;
use file_lender::{FileLender, release};
use gc::GarbageCollector;
use schedule::Schedule;
use sender::SnapshotSender;

/// The snapshot at which the log begins, and the way to the next one.
#[derive(Clone, Debug, Default)]
pub(super) struct Snapshots {
    // The last durable snapshot, and the one that is being written.
    stored: SnapshotInfo,
    next: SnapshotInfo,
    // The slot of the latter, if it is of the replica's own state.
    taking: Option<Slot>,
    schedule: Schedule,
    sender: SnapshotSender,
    lender: FileLender,
    download: SnapshotDownload,
    gc: GarbageCollector,
}

/// The metadata of a snapshot, kept so that its file need not be read.
#[derive(Clone, Debug, Default)]
struct SnapshotInfo {
    files: Option<Arc<LendableFiles>>,
    format_version: u8,
    retained_since: Option<Date>,
}

impl SnapshotInfo {
    fn new(ledger: &Ledger, files: Option<Arc<LendableFiles>>) -> SnapshotInfo {
        SnapshotInfo {
            files,
            format_version: ledger.format_version(),
            retained_since: ledger.view().retained_since().map(|(date, _)| date),
        }
    }
}

/// The replica's own snapshots.
impl Snapshots {
    /// For a replica that starts with this state.
    pub(super) fn new(ledger: &Ledger) -> Snapshots {
        let files = ledger.lendable_files();
        Snapshots { stored: SnapshotInfo::new(ledger, files), schedule: Schedule::new(ledger), ..Snapshots::default() }
    }

    /// Whether no snapshot is being written or downloaded.
    pub(super) fn is_idle(&self) -> bool {
        self.taking.is_none() && self.download.is_idle()
    }

    /// [`retained_since`](drachma_ledger::LedgerView::retained_since) for the snapshot at which the log begins.
    pub(super) fn retained_since(&self) -> Option<Date> {
        self.stored.retained_since
    }

    /// The format version of the snapshot at which the log begins. A witness has no state that a later build would have
    /// to read.
    pub(super) fn format_version(&self, common: &Common) -> u8 {
        if common.is_witness() { common.config.supported_format } else { self.stored.format_version }
    }

    /// The replica's disk space and garbage collection, for operators.
    pub(super) fn history_status(&self, acceptor: &Acceptor, ledger: &Ledger, rows_read: u64) -> HistoryStatus {
        let disk_bytes = self.schedule.disk_bytes(acceptor.disk_start(), ledger);
        HistoryStatus { disk_bytes, rows_read, is_collecting_garbage: self.gc.is_busy() || self.schedule.is_freeing() }
    }

    /// The damage of the snapshot. `loss` describes it if it has any.
    pub(super) fn damage(&self, loss: Hole) -> DamageStatus {
        self.schedule.damage(loss)
    }

    /// Counts the bytes of an entry that begins. Returns the argument for [`Self::after_applying`].
    pub(super) fn before_applying(&mut self, bytes: usize, ledger: &Ledger) -> u64 {
        self.schedule.before_applying(bytes, ledger)
    }

    pub(super) fn after_applying(&mut self, cost_before: u64, ledger: &Ledger) {
        self.schedule.after_applying(cost_before, ledger);
    }

    /// Records the format version of the group's first entry. The log has nothing older, even without a snapshot.
    pub(super) fn on_entry_applied(&mut self, ledger: &Ledger) {
        if ledger.applied() == Slot(1) {
            self.stored.format_version = self.stored.format_version.max(ledger.format_version());
        }
    }

    /// Frees disk space soon if the last slice has ended a move that leaves this group without the shard.
    pub(super) fn on_outputs(&mut self, executor: &Executor, common: &Common) {
        let map = executor.ledger().view().map();
        let is_elsewhere = |shard| map.ownership(shard).is_some_and(|ownership| ownership.owner != common.config.group);
        let is_dropped = |output: &ApplyOutput| match output {
            ApplyOutput::Txn(TxnOutput::Move(MoveOutput::Ended(id))) => is_elsewhere(id.shard),
            _ => false,
        };
        if executor.outputs().iter().any(is_dropped) {
            self.schedule.on_move_ended(common);
            self.gc.skip_cooldown();
        }
    }

    /// Handles the passing of time since the last step.
    pub(super) fn on_time(&mut self, before: Time, now: Time, ledger: &Ledger, effects: &mut Effects) {
        self.schedule.on_time(before, now, ledger, effects);
    }

    /// Handles a report about the node's disk. They come regularly, so they also end loans.
    pub(super) fn on_disk_report(&mut self, cx: &mut Context<'_>) {
        self.lender.expire(cx.common.now, cx.effects);
        if self.is_idle() {
            self.schedule.force_if_full(cx);
        }
    }

    /// Asks for a snapshot as soon as any entry is applied after the last.
    pub(super) fn make_due(&mut self, effects: &mut Effects) {
        self.schedule.make_due(effects);
    }

    /// Whether a snapshot was asked for since the last call. For a witness, which takes none.
    pub(super) fn take_due(&mut self) -> bool {
        self.schedule.take_due()
    }

    /// Records that the snapshot is lost and must be replaced; returns whether this is new.
    pub(super) fn record_lost(&mut self) -> bool {
        self.schedule.record_damage()
    }

    /// A file of the snapshot at `slot` is damaged. The state is in memory, so a new snapshot repairs it.
    pub(super) fn on_damaged(&mut self, slot: Slot, acceptor: &Acceptor, cx: &mut Context<'_>) {
        if slot == acceptor.disk_start() && slot > Slot(0) && !cx.common.is_witness() && self.schedule.record_damage() {
            cx.effects.notice(Event::SnapshotDamaged, format!("at {slot}: a new one replaces it"));
            cx.effects.push(Effect::Continue);
        }
    }

    /// The snapshot links damaged files that the history no longer uses. So may one that is being written.
    pub(super) fn on_files_replaced(&mut self, acceptor: &Acceptor, effects: &mut Effects) {
        if acceptor.disk_start() > Slot(0) || !self.is_idle() {
            self.schedule.on_files_replaced(if self.is_idle() { 1 } else { 2 });
            effects.push(Effect::Continue);
        }
    }

    /// Continues the garbage collection of the history, which may make a snapshot due.
    pub(super) fn collect_garbage(&mut self, acceptor: &Acceptor, ledger: &mut Ledger, cx: &mut Context<'_>) {
        if let Some(request) = self.gc.advance(ledger, self.schedule.last_size(), cx) {
            self.schedule.on_gc_request(request, ledger.applied(), acceptor.disk_start(), cx.common);
        }
    }

    pub(super) fn is_due(&self, acceptor: &Acceptor, ledger: &Ledger, common: &Common) -> bool {
        // A snapshot follows each finalized upgrade, so that a later build need not read the previous format version.
        ledger.format_version() > self.format_version(common)
            || self.schedule.is_due(ledger.applied(), acceptor.disk_start(), &self.sender, common)
    }

    /// Takes a snapshot, if the ledger is between two entries and no other snapshot is in progress.
    pub(super) fn try_take(&mut self, acceptor: &mut Acceptor, ledger: &mut Ledger, effects: &mut Effects) {
        if ledger.is_busy() || !self.is_idle() {
            return;
        }
        let files = ledger.files();
        if planted!(Bug::HoleStopsSnapshots => !files.holes().is_empty(), else files.has_unlinked_holes()) {
            return;
        }
        let slot = ledger.applied();
        if slot == acceptor.disk_start() {
            self.sender.begin_rewrite();
        }
        self.schedule.on_taken(ledger);
        self.gc.on_snapshot();

        let snapshot = ledger.snapshot();
        self.taking = Some(slot);
        self.download.forget_rows();
        self.next = SnapshotInfo::new(ledger, snapshot.lendable_files());
        if snapshot.files().next().is_some() {
            effects.trace(Event::SnapshotLinked, || format!("{} files", snapshot.files().count()));
        }
        effects.push(Effect::Snapshot(snapshot));
        planted!(Bug::SnapshotNotAwaited => self.begin_log_at(slot, acceptor, effects), else {});
    }

    fn begin_log_at(&mut self, slot: Slot, acceptor: &mut Acceptor, effects: &mut Effects) {
        self.sender.on_replaced();
        acceptor.begin_log_at(slot, effects);
    }

    /// Handles a taken or downloaded snapshot that has become durable: the log now begins there.
    pub(super) fn on_written(
        &mut self,
        slot: Slot,
        bytes: u64,
        acceptor: &mut Acceptor,
        learner: &mut Learner,
        executor: &Executor,
        cx: &mut Context<'_>,
    ) {
        let applied = executor.ledger().applied();
        self.schedule.on_written(slot, bytes, applied);
        self.sender.end_rewrite();
        self.begin_log_at(slot, acceptor, cx.effects);
        cx.effects.notice(Event::Snapshot, format!("at {slot}: the log begins there"));

        release(self.stored.files.take(), cx.effects);
        self.stored = std::mem::take(&mut self.next);
        if self.stored.files.is_some() {
            self.download.discard_copy();
        }
        match self.taking.take() {
            Some(taken) => assert_eq!(taken, slot, "the shell writes the requested snapshot"),
            None => self.download.on_written(slot, applied),
        }
        if !self.download.is_idle() {
            acceptor.skip_to(slot); // Its state is installed in the next turn.
        }
        self.advance_copy(acceptor, learner, executor, cx);
        cx.effects.push(Effect::Continue);
    }

    /// Handles a snapshot that has met a hole. One of the own state is taken again after the repair; a downloaded one
    /// is downloaded again.
    pub(super) fn on_abandoned(&mut self, effects: &mut Effects) {
        release(self.next.files.take(), effects);
        if self.taking.take().is_some() {
            self.schedule.on_abandoned();
            self.sender.end_rewrite();
        } else {
            self.download.on_abandoned();
        }
        effects.push(Effect::Continue);
    }

    /// Handles a finished storage task, which may belong to a download or a loan. Returns the numbers of the lent files
    /// that were found damaged.
    pub(super) fn on_task_done(&mut self, ledger: &Ledger, cx: &mut Context<'_>) -> Vec<u64> {
        self.schedule.on_task_done(ledger);
        self.download.on_task_done(cx.effects);
        self.lender.on_task_done(cx)
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.gc.deadline()
    }

    pub(super) fn on_timer(&mut self, cx: &mut Context<'_>) {
        self.gc.on_timer(cx);
    }

    /// Asserts the invariants that hold between two inputs.
    pub(super) fn check(&self) {
        assert!(self.taking.is_none() || self.download.is_idle(), "only one snapshot is in progress");
        self.sender.check();
    }
}

/// Sending the snapshot to other replicas.
impl Snapshots {
    /// Offers the snapshot and its history files to a replica that requests entries from before it.
    pub(super) fn offer(&mut self, node: NodeId, acceptor: &Acceptor, ledger: &Ledger, cx: &mut Context<'_>) {
        let offer =
            SnapshotPiece { has_files: self.stored.files.is_some(), ..self.new_offer(acceptor, ledger, cx.common) };
        cx.send(node, PaxosMessage::SnapshotPiece(offer));
    }

    /// Offers the snapshot to a replica that keeps its own history.
    pub(super) fn offer_without_files(
        &mut self,
        node: NodeId,
        acceptor: &Acceptor,
        ledger: &Ledger,
        cx: &mut Context<'_>,
    ) {
        cx.send(node, PaxosMessage::SnapshotPiece(self.new_offer(acceptor, ledger, cx.common)));
    }

    fn new_offer(&mut self, acceptor: &Acceptor, ledger: &Ledger, common: &Common) -> SnapshotPiece {
        let size = ledger.view().used().disk_bytes().max(self.schedule.last_size()) + ledger.files().disk_bytes();
        self.sender.offer(acceptor.disk_start(), size, common)
    }

    pub(super) fn on_fetch(&mut self, node: NodeId, fetch: &FetchSnapshot, acceptor: &Acceptor, cx: &mut Context<'_>) {
        self.sender.on_fetch(node, fetch, acceptor.disk_start(), cx);
    }

    pub(super) fn on_fetch_file(&mut self, node: NodeId, fetch: FetchFile, cx: &mut Context<'_>) {
        if let Some(files) = &self.stored.files {
            self.lender.on_fetch(node, fetch, files, cx);
        }
    }

    /// Whether a response to a node waits for the disk.
    pub(super) fn is_reading_for(&self, node: NodeId) -> bool {
        self.sender.is_reading_for(node) || self.lender.is_reading_for(node)
    }

    /// Another replica requests the entries from `from` on, which are on the disk.
    pub(super) fn on_log_read(&mut self, node: NodeId, from: Slot, now: Time) {
        self.sender.on_log_read(node, from, now);
    }

    /// Handles a chunk that was read for another replica; `None` if it is unreadable.
    pub(super) fn on_read(
        &mut self,
        slot: Slot,
        offset: u64,
        piece: Option<Bytes>,
        acceptor: &Acceptor,
        ledger: &Ledger,
        cx: &mut Context<'_>,
    ) {
        if self.sender.on_read(slot, offset, piece, cx) {
            return;
        }
        if file::is_in_file(offset) {
            self.on_damaged(slot, acceptor, cx);
        }
        // If a file of the history itself is damaged, a new snapshot would link the same file. So the snapshot waits
        // for that file's repair.
        match file::row_at(offset).map(|at| ledger.files().probe(at)) {
            Some(None) => return,
            Some(Some(task)) => cx.effects.push(Effect::RunTask(task)),
            None => {}
        }
        if slot == acceptor.disk_start() {
            self.schedule.make_urgent();
        }
        cx.effects.push(Effect::Continue);
    }
}

/// Downloading the snapshot of another replica.
impl Snapshots {
    /// Whether history files are being copied, which precedes the download.
    pub(super) fn is_copying(&self) -> bool {
        self.download.is_copying()
    }

    /// Whether it is fetching a peer's snapshot, or the history files that this needs.
    pub(super) fn is_downloading(&self) -> bool {
        !self.download.is_idle()
    }

    pub(super) fn copy_progress(&self) -> Option<CopyProgress> {
        self.download.copy_progress()
    }

    /// The bytes that this replica lacks to continue copying its group; 0 if it has space.
    pub(super) fn lacks_space(&self, common: &Common) -> u64 {
        self.download.space().lacking(common)
    }

    /// The log has all entries that the leader knows to be chosen.
    pub(super) fn on_caught_up(&mut self) {
        self.download.forget_space();
    }

    /// Handles a wanted piece of a snapshot, or an offer of one.
    pub(super) fn on_piece(
        &mut self,
        node: NodeId,
        message: &SnapshotPiece,
        acceptor: &Acceptor,
        learner: &mut Learner,
        executor: &Executor,
        cx: &mut Context<'_>,
    ) {
        let own = executor.ledger();
        // An offer that arrives while the replica writes its own snapshot is requested again later.
        let may_begin = message.piece.is_empty() && self.taking.is_none();
        if may_begin && self.download.copies_first(node, message, own, cx.common) {
            learner.on_piece(node, 0, cx.common.now);
            return self.advance_copy(acceptor, learner, executor, cx);
        }
        if !self.download.request_space(message, own, cx.common) {
            return;
        }
        if may_begin {
            self.download.accept(node, message, own, learner, cx);
        } else {
            self.download.on_piece(node, message, learner, cx);
        }
    }

    pub(super) fn is_fetching(&self, slot: Slot) -> bool {
        self.download.is_fetching(slot)
    }

    /// The slot of the snapshot that is being fetched, if its next chunk has arrived.
    pub(super) fn loading(&self) -> Option<Slot> {
        self.download.loading()
    }

    /// Loads that chunk. After the last one, has the snapshot written.
    pub(super) fn load_chunk(&mut self, acceptor: &Acceptor, learner: &mut Learner, cx: &mut Context<'_>) {
        let Some(mut ledger) = self.download.load_chunk(learner, cx) else { return };
        self.download.forget_rows();
        if ledger.applied() < acceptor.disk_start() {
            // It only leads up to the local log, and no restart will begin with it, so it need not be durable.
            return self.download.finish(ledger, false);
        }
        let snapshot = ledger.snapshot();
        self.next = SnapshotInfo::new(&ledger, snapshot.lendable_files());
        cx.effects.push(Effect::Snapshot(snapshot));
        self.download.finish(ledger, true);
    }

    pub(super) fn on_file_piece(
        &mut self,
        node: NodeId,
        piece: FilePiece,
        acceptor: &Acceptor,
        learner: &mut Learner,
        executor: &Executor,
        cx: &mut Context<'_>,
    ) {
        self.download.on_file_piece(node, piece, cx.common);
        self.advance_copy(acceptor, learner, executor, cx);
    }

    /// Continues the copy of history files, if there is one.
    pub(super) fn advance_copy(
        &mut self,
        acceptor: &Acceptor,
        learner: &mut Learner,
        executor: &Executor,
        cx: &mut Context<'_>,
    ) {
        self.download.advance_copy(executor.first_wanted(acceptor), executor.ledger(), learner, cx);
    }

    /// The flow of the requests for history files.
    pub(super) fn copy_flow(&mut self) -> &mut Flow {
        self.download.copy_flow()
    }

    pub(super) fn on_echo(&mut self, node: NodeId, probed_at: Time, cx: &mut Context<'_>) {
        self.download.on_echo(node, probed_at, cx);
    }

    /// The least silence after which another replica replaces the source of the catch-up.
    pub(super) fn patience(&self) -> Span {
        self.download.patience()
    }

    /// Asks the source of a download to keep its snapshot, and the entries that follow.
    pub(super) fn keep_source_snapshot(&self, learner: &Learner, cx: &mut Context<'_>) {
        self.download.keep_source_snapshot(learner, cx);
    }

    /// Repeats the last request. Returns whether the replica waits for a snapshot.
    pub(super) fn retry_download(&mut self, learner: &mut Learner, cx: &mut Context<'_>) -> bool {
        self.download.retry(learner, cx)
    }

    /// Abandons the download, but keeps its rows for the next one.
    pub(super) fn interrupt_download(&mut self) {
        self.download.interrupt();
    }

    /// Abandons the download with all its rows, which frees their files.
    pub(super) fn discard_download(&mut self) {
        self.download.discard();
    }

    /// Replaces the executor's state if a downloaded one is ready, and returns whether it has.
    pub(super) fn install(&mut self, executor: &mut Executor, effects: &mut Effects) -> bool {
        let Some(mut other) = self.download.take_ready() else { return false };
        executor.swap_state(&mut other);
        effects
            .notice(Event::SnapshotInstalled, format!("from {} to {}", other.applied(), executor.ledger().applied()));
        effects.push(Effect::RunTask(StorageTask::free(other))); // Freed in the background, because it takes a while.
        self.schedule.on_installed();
        self.gc = GarbageCollector::default();
        true
    }
}
