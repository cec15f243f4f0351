//! Writes the replica's own snapshots to disk, and fetches those of other replicas. At most one at a time.
//!
//! The pieces of a fetched snapshot are loaded into memory, and the digest of the result must be right. This replica
//! already has the first part of the history, which only grows, and only requests the rest. It uses the state only once
//! that is durable here, like one of its own snapshots, because the log has no entries from before it. Entries that
//! this replica had accepted after it stay. If they do not continue what is chosen, a majority has accepted others
//! under a higher ballot, and they count no more than before. Nothing that this replica has acknowledged is revoked.
//!
//! A replica without history files first [copies](super::file_copier) those of a peer.

use std::sync::Arc;

use drachma_ledger::LendableFiles;
use drachma_ledger::lsm::StorageTask;
use drachma_ledger::snapshot::file::{SnapshotError, SnapshotReader};
use drachma_ledger::snapshot::{KnownRows, Snapshot, SnapshotDecodeError};
use drachma_ledger::{Ledger, retained_since};
use drachma_protocol::ids::{NodeId, Slot};
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::paxos::{FetchFile, FetchSnapshot, SnapshotPiece};
use drachma_protocol::time::Date;

use super::Replica;
use super::common::{Common, Context};
use super::executor::run_tasks;
use super::file_copier::{CopiedRows, FileCopier};
use super::file_lender::{FileLender, release};
use super::learner::Learner;
use super::restore::first_missing;
use crate::role::{Effect, Effects, Event};

/// Maximum number of requests for a piece from the same replica.
const TRIES: u32 = 5;

/// The current transfer, and what remains of earlier ones.
#[derive(Clone, Debug, Default)]
pub(super) struct SnapshotTransfers {
    state: SnapshotTransfer,
    // History rows of an abandoned snapshot or of copied files, and its slot.
    known: Option<(Slot, KnownRows)>,
    // The last fetched snapshot was invalid: load the next one completely, without reusing any rows.
    refused: bool,
    // The last durable snapshot, and the one that is being written.
    stored: SnapshotInfo,
    next: SnapshotInfo,
    pub(super) copier: FileCopier,
    pub(super) lender: FileLender,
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
            retained_since: retained_since(ledger.view()).map(|(date, _)| date),
        }
    }
}

/// The state of a transfer.
#[derive(Clone, Debug, Default)]
enum SnapshotTransfer {
    #[default]
    Idle,
    /// Writes a snapshot of the own state at this slot.
    Writing(Slot),
    /// Fetches another replica's snapshot, piece by piece.
    Fetching(Box<SnapshotFetch>),
    /// Writes the fetched snapshot. Repeating the last request makes the source keep the entries that follow.
    Persisting(Box<Ledger>, FetchSnapshot),
    /// The fetched snapshot is durable, or need not be. It replaces the state in the next turn.
    Ready(Box<Ledger>),
}

/// A snapshot that is being fetched.
#[derive(Clone, Debug)]
struct SnapshotFetch {
    loader: SnapshotReader,
    version: u64,
    tries: u32,
}

impl SnapshotTransfers {
    /// For a replica that starts with this state.
    pub(super) fn new(ledger: &Ledger) -> SnapshotTransfers {
        let files = ledger.lendable_files();
        SnapshotTransfers { stored: SnapshotInfo::new(ledger, files), ..SnapshotTransfers::default() }
    }

    /// Whether the snapshot at which the log begins links history files.
    pub(super) fn has_files(&self) -> bool {
        self.stored.files.is_some()
    }

    /// Handles another replica's request for a piece of these files.
    pub(super) fn on_fetch_file(&mut self, node: NodeId, fetch: FetchFile, cx: &mut Context<'_>) {
        if let Some(files) = &self.stored.files {
            self.lender.on_fetch(node, fetch, files, cx);
        }
    }

    /// [`retained_since`] for the snapshot at which the log begins.
    pub(super) fn retained_since(&self) -> Option<Date> {
        self.stored.retained_since
    }

    /// The format version of the snapshot at which the log begins. A witness has no state that a later build would have
    /// to read.
    pub(super) fn snapshot_format(&self, common: &Common) -> u8 {
        if common.is_witness() { common.config.supported_format } else { self.stored.format_version }
    }

    /// Records the format version of the group's first entry. The log has nothing older, even without a snapshot.
    pub(super) fn on_bootstrapped(&mut self, version: u8) {
        self.stored.format_version = self.stored.format_version.max(version);
    }

    pub(super) fn is_idle(&self) -> bool {
        matches!(self.state, SnapshotTransfer::Idle) && !self.copier.is_active()
    }

    /// Records that a snapshot of the own state is being written.
    pub(super) fn begin_writing(&mut self, ledger: &Ledger, snapshot: &Snapshot) {
        assert!(self.is_idle(), "only one snapshot is written at a time");
        self.state = SnapshotTransfer::Writing(ledger.applied());
        self.known = None;
        self.next = SnapshotInfo::new(ledger, snapshot.lendable_files());
    }

    /// Handles a snapshot that has become durable. Returns whether it replaces the state, whose applied length is
    /// `applied`.
    pub(super) fn on_written(&mut self, slot: Slot, applied: Slot, effects: &mut Effects) -> bool {
        release(self.stored.files.take(), effects);
        self.stored = std::mem::take(&mut self.next);
        if self.has_files() {
            self.copier.discard();
        }
        match std::mem::take(&mut self.state) {
            SnapshotTransfer::Writing(at) if at == slot => {}
            SnapshotTransfer::Persisting(ledger, _) if ledger.applied() == slot => {
                if slot > applied {
                    self.state = SnapshotTransfer::Ready(ledger);
                }
            }
            _ => panic!("the shell wrote another snapshot than requested"),
        }
        !self.is_idle()
    }

    /// Handles a snapshot that could not be written. Returns whether it was one of the own state.
    pub(super) fn on_abandoned(&mut self, effects: &mut Effects) -> bool {
        release(self.next.files.take(), effects);
        match std::mem::take(&mut self.state) {
            SnapshotTransfer::Writing(_) => true,
            SnapshotTransfer::Persisting(..) => false,
            _ => panic!("the shell abandoned a snapshot that was not requested"),
        }
    }

    /// Abandons the snapshot that is being fetched, but keeps its rows for the next one.
    pub(super) fn give_up_fetching(&mut self) {
        self.copier.interrupt();
        match std::mem::take(&mut self.state) {
            SnapshotTransfer::Fetching(fetching) => {
                let slot = fetching.loader.slot();
                self.known = fetching.loader.into_known().map(|rows| (slot, rows));
            }
            other => self.state = other,
        }
    }

    /// Abandons the snapshot that is being fetched with all its rows, which frees their files.
    pub(super) fn drop_fetched(&mut self) {
        self.give_up_fetching();
        self.known = None;
        self.copier.discard();
    }

    /// Whether an offered snapshot must wait for a copy of history files. Begins that copy if necessary.
    fn copies_first(&mut self, node: NodeId, offer: &SnapshotPiece, own: &Ledger, common: &Common) -> bool {
        let known = match &self.state {
            SnapshotTransfer::Idle => self.known.as_ref().map(|(slot, _)| *slot),
            SnapshotTransfer::Fetching(fetching) => Some(fetching.loader.slot()),
            _ => return false,
        };
        if self.copier.waits_for_newer(known > Some(offer.slot), common.now) {
            return true;
        }
        let may_copy = offer.has_files && self.is_idle() && !self.refused && !self.copier.has_failed();
        // Only the copy knows how much an earlier one has left. But nothing is left once space was lacking.
        let lacks_space = common.space.wanted > 0 && common.shortfall(offer.size) > 0;
        let has_fetched_files =
            self.known.as_ref().is_some_and(|(slot, rows)| *slot <= offer.slot && rows.files().size().0 > 0);
        if !may_copy || lacks_space || has_fetched_files || own.files().size().0 > 0 {
            return false;
        }
        self.known = None;
        self.copier.begin(node, offer, common.now);
        true
    }

    /// The bytes of history that a fetch of the snapshot at `slot` need not write again. `own` is the state that it
    /// will replace.
    fn reused_bytes(&self, slot: Slot, own: &Ledger) -> u64 {
        let fetched = match &self.state {
            SnapshotTransfer::Fetching(fetching) => {
                fetching.loader.files().map(|files| (fetching.loader.slot(), files))
            }
            _ => self.known.as_ref().map(|(at, rows)| (*at, rows.files())),
        };
        // Only rows that `accept` keeps count, and only their files: rows in memory still need room.
        let kept = fetched.filter(|(at, files)| !self.refused && *at <= slot && files.rows() > own.files().rows());
        // The fetched rows begin with this node's ones, so a sum would count those twice.
        kept.map_or(0, |(_, files)| files.size().0).max(own.files().disk_bytes())
    }

    /// Accepts another replica's offer of a snapshot, unless another transfer is in progress. `own` is the state that
    /// it will replace.
    fn accept(&mut self, node: NodeId, offer: &SnapshotPiece, own: &Ledger, cx: &mut Context<'_>) {
        let SnapshotPiece { slot, version, .. } = *offer;
        match &self.state {
            SnapshotTransfer::Fetching(fetching) if (fetching.loader.slot(), fetching.version) == (slot, version) => {
                return;
            }
            SnapshotTransfer::Fetching(_) | SnapshotTransfer::Idle => {}
            _ => return,
        }
        assert!(slot > own.applied(), "only a newer state is fetched");
        cx.effects.trace(Event::SnapshotFetched, || format!("{slot} from {node}"));
        let config = &cx.common.config;
        let mut loader = SnapshotReader::new(slot, config.seed, &config.genesis, config.parts)
            .with_supported_format(config.supported_format);
        self.give_up_fetching();
        if !std::mem::take(&mut self.refused) {
            let fetched = self.known.take().filter(|(at, _)| *at <= slot);
            let own = own.view().known_rows();
            let fetched = fetched.map(|(_, rows)| rows);
            loader.reuse_rows(fetched.filter(|rows| rows.len() > own.len()).unwrap_or(own));
        }
        self.state = SnapshotTransfer::Fetching(Box::new(SnapshotFetch { loader, version, tries: 0 }));
    }

    /// Handles the next piece of the snapshot that is being fetched. Returns the state once it is complete.
    fn take_piece(
        &mut self,
        node: NodeId,
        message: &SnapshotPiece,
        learner: &mut Learner,
        cx: &mut Context<'_>,
    ) -> Option<Box<Ledger>> {
        let SnapshotTransfer::Fetching(fetching) = &mut self.state else { return None };
        let SnapshotFetch { loader, version, tries } = &mut **fetching;
        if (loader.slot(), loader.offset(), *version) != (message.slot, message.offset, message.version) {
            return None; // A duplicate.
        }
        *tries = 0;
        // The loader shares files with this replica's ledger, so a task that the ledger has finished may concern it,
        // too.
        loader.collect_finished();
        run_tasks(|| loader.next_task(), cx.effects);
        if loader.flush_lags() {
            return None; // The piece will be requested again.
        }

        if loader.lacks_rows() {
            cx.effects.trace(Event::SnapshotRows, || format!("{} at {}", message.slot, message.offset));
        }
        match loader.push(&message.piece) {
            Ok(None) => {
                run_tasks(|| loader.next_task(), cx.effects);
                if loader.flush_lags() {
                    learner.postpone_retry(cx.common.now)
                } else {
                    self.request_piece(learner, cx)
                }
                None
            }
            Ok(state) => state,
            Err(error) => {
                let is_newer = matches!(error, SnapshotError::Snapshot(SnapshotDecodeError::NewerFormat(_)));
                let event = if is_newer { Event::IgnoreNewer } else { Event::IgnoreSnapshot };
                cx.effects.notice(event, format!("{} from {node}: {error}", message.slot));
                self.give_up_fetching();
                let is_state_invalid = matches!(
                    error,
                    SnapshotError::Snapshot(SnapshotDecodeError::Inconsistent(_) | SnapshotDecodeError::Digest { .. })
                );
                if is_state_invalid {
                    self.refused = true;
                    self.drop_fetched();
                }
                None
            }
        }
    }

    /// Handles a completely fetched state, with its `last` piece. The local log begins at `start`.
    fn on_fetched(&mut self, mut ledger: Box<Ledger>, last: &SnapshotPiece, start: Slot, effects: &mut Effects) {
        assert!(matches!(self.state, SnapshotTransfer::Fetching(_)), "the state was requested");
        self.known = None;
        if ledger.applied() < start {
            // It only leads up to the local log, and no restart will begin with it, so it need not be durable.
            self.state = SnapshotTransfer::Ready(ledger);
            return effects.push(Effect::Continue);
        }
        let snapshot = ledger.snapshot();
        self.next = SnapshotInfo::new(&ledger, snapshot.lendable_files());
        effects.push(Effect::Snapshot(snapshot));
        let request = FetchSnapshot { slot: last.slot, offset: last.offset, version: last.version };
        self.state = SnapshotTransfer::Persisting(ledger, request);
    }

    /// Requests the next piece of the snapshot that is being fetched.
    fn request_piece(&self, learner: &mut Learner, cx: &mut Context<'_>) {
        let SnapshotTransfer::Fetching(fetching) = &self.state else { return };
        let fetch =
            FetchSnapshot { slot: fetching.loader.slot(), offset: fetching.loader.offset(), version: fetching.version };
        learner.request(PaxosMessage::FetchSnapshot(fetch), cx);
    }

    /// Repeats a request while catching up. Returns whether the replica waits for a snapshot.
    pub(super) fn retry(&mut self, learner: &mut Learner, cx: &mut Context<'_>) -> bool {
        match &mut self.state {
            SnapshotTransfer::Idle if self.copier.is_active() => learner.postpone_retry(cx.common.now),
            SnapshotTransfer::Idle | SnapshotTransfer::Writing(_) => return false,
            SnapshotTransfer::Persisting(_, last) => learner.request(PaxosMessage::FetchSnapshot(last.clone()), cx),
            SnapshotTransfer::Ready(_) => learner.postpone_retry(cx.common.now),
            SnapshotTransfer::Fetching(fetching) => {
                // While flushing has to catch up first, the request only keeps the snapshot from being deleted, so it
                // does not count.
                fetching.tries += u32::from(!fetching.loader.flush_lags());
                if fetching.tries > TRIES {
                    self.give_up_fetching();
                    return false;
                }
            }
        }
        self.request_piece(learner, cx);
        true
    }

    /// Handles a finished storage task, which may belong to a fetched state.
    fn on_task_done(&mut self, learner: &mut Learner, cx: &mut Context<'_>) {
        let was_behind = self.flush_lags();
        self.collect_finished(cx.effects);
        if was_behind && !self.flush_lags() {
            self.request_piece(learner, cx);
        }
    }

    /// Frees the flushed rows of a fetched state. While it is still being fetched, also starts further flushing, for
    /// which the next piece may have to wait.
    fn collect_finished(&mut self, effects: &mut Effects) {
        match &mut self.state {
            SnapshotTransfer::Idle | SnapshotTransfer::Writing(_) => {}
            SnapshotTransfer::Fetching(fetching) => {
                fetching.loader.collect_finished();
                run_tasks(|| fetching.loader.next_task(), effects);
            }
            SnapshotTransfer::Persisting(ledger, _) | SnapshotTransfer::Ready(ledger) => ledger.collect_finished(),
        }
    }

    /// Whether the next piece has to wait for flushing.
    fn flush_lags(&self) -> bool {
        matches!(&self.state, SnapshotTransfer::Fetching(fetching) if fetching.loader.flush_lags())
    }
}

/// Handles a finished storage task, which may belong to a fetched state, a copy or a loan.
pub(super) fn on_task_done(replica: &mut Replica, effects: &mut Effects) {
    let cx = &mut replica.common.with(effects);
    replica.transfer.on_task_done(&mut replica.learner, cx);
    for file in replica.transfer.lender.on_task_done(cx) {
        super::row_repair::on_damaged(replica, file, effects);
    }
    advance_copy(replica, effects);
}

/// Continues the copy of history files. At its end, asks the source for a snapshot.
pub(super) fn advance_copy(replica: &mut Replica, effects: &mut Effects) {
    let lacks = first_missing(replica);
    let cx = &mut replica.common.with(effects);
    let copied = replica.transfer.copier.advance(lacks, &replica.executor.ledger, cx);
    if let Some(CopiedRows { source, slot, rows }) = copied {
        replica.transfer.known = Some((slot, rows));
        replica.learner.turn_to(source, lacks, cx);
    }
}

impl Replica {
    /// Replaces the state by a fetched one.
    pub(super) fn install(&mut self, effects: &mut Effects) {
        let state = &mut self.transfer.state;
        let SnapshotTransfer::Ready(ledger) = state else { return };
        std::mem::swap(&mut self.executor.ledger, ledger);
        let SnapshotTransfer::Ready(old) = std::mem::take(state) else { return };
        assert!(self.executor.ledger.applied() > old.applied(), "a fetched state replaces an older one");
        effects
            .notice(Event::SnapshotInstalled, format!("from {} to {}", old.applied(), self.executor.ledger.applied()));
        self.scans.give_up();
        effects.push(Effect::RunTask(StorageTask::free(old))); // Freed in the background, because it takes a while.
        self.executor.backlog.clear();
        self.snapshots.on_installed();
        self.learner.rows.on_installed();
        self.on_state(effects);
        self.scans.begin(&mut self.executor.ledger);
        self.continue_catch_up(effects);
    }

    /// Handles a piece of a snapshot, or an offer of one, which has no content.
    pub(super) fn on_snapshot_piece(&mut self, node: NodeId, message: &SnapshotPiece, effects: &mut Effects) {
        let skips = super::row_repair::skips_with(self, node, message);
        if message.piece.is_empty() && self.learner.source().is_none() && self.common.me.is_none() {
            // It has asked around, and lacks more than entries.
            return self.on_chosen_hint(node, message.slot, effects);
        }
        let is_wanted = self.learner.source() == Some(node);
        let is_newer = message.slot > self.executor.ledger.applied() && message.slot > first_missing(self);
        if !is_wanted || (!is_newer && !skips) || self.transfer.copier.is_active() {
            return;
        }

        self.learner.holes.on_offer();
        let is_offer = message.piece.is_empty();
        if is_offer && self.transfer.copies_first(node, message, &self.executor.ledger, &self.common) {
            return advance_copy(self, effects);
        }
        let cx = &mut self.common.with(effects);
        // It reuses the own history or the rows fetched so far, and needs some room for each piece.
        let wanted = if is_offer {
            message.size.saturating_sub(self.transfer.reused_bytes(message.slot, &self.executor.ledger))
        } else {
            message.piece.len() as u64
        };
        if !cx.common.claim_space(wanted) {
            self.transfer.drop_fetched();
        } else if is_offer {
            self.transfer.accept(node, message, &self.executor.ledger, cx);
            self.transfer.request_piece(&mut self.learner, cx);
        } else if let Some(ledger) = self.transfer.take_piece(node, message, &mut self.learner, cx) {
            self.transfer.on_fetched(ledger, message, self.snapshots.start(), cx.effects);
        }
    }
}

#[cfg(test)]
mod tests {
    use drachma_ledger::lsm::MemoryDevice;
    use drachma_ledger::snapshot::file::SnapshotWriter;
    use drachma_protocol::ids::{AccountId, ClusterId, GroupId, TransferId};
    use drachma_protocol::message::address::{Address, RoleKind};
    use drachma_protocol::message::command::{ClientCommand, Command, CommandKind, Entry, EntryContent, FORMAT};
    use drachma_protocol::model::{Grant, Transfer};
    use drachma_protocol::time::{Date, LogTime, Span};
    use drachma_protocol::wire::codec::to_vec;

    use super::*;
    use crate::paxos::testing::{genesis, lone_replica};

    /// The snapshot of a group with this many posted transfers, in pieces.
    fn snapshot_of(transfers: u128) -> (Slot, Vec<Vec<u8>>) {
        let transfer = |number: u128| {
            let debit = AccountId(number % 100 + 1);
            let credit = AccountId((number + 1) % 100 + 1);
            Transfer { id: TransferId(number), debit, credit, amount: 1, ledger: 1, code: 1, ..Transfer::default() }
        };
        let transfers: Vec<Transfer> = (1..=transfers).map(transfer).collect();
        let command = Command::client(
            ClientCommand {
                kind: CommandKind::Transfers,
                session: None,
                sequence: 0,
                deadline: Span::from_millis(1_000),
                epoch: genesis().map.epoch,
                count: transfers.len() as u32,
                body: to_vec(&transfers).into(),
            },
            Grant::UNRESTRICTED,
        );
        let entry = Entry {
            format: FORMAT,
            time: LogTime(1),
            date: Date(1),
            content: EntryContent::Commands([command].into()),
        };
        let mut ledger = Ledger::new(1, &genesis());
        ledger.begin(Slot(0), to_vec(&entry));
        while !ledger.apply(512, &mut Vec::new()) {}
        assert_eq!(ledger.view().totals().posted, transfers.len() as u64);
        let mut writer = SnapshotWriter::new(ClusterId(1), GroupId(1), ledger.snapshot());
        (ledger.applied(), std::iter::from_fn(|| writer.next_piece()).collect())
    }

    /// Regression test: only arriving pieces started further flushing, and no piece was requested while flushing
    /// lagged.
    #[test]
    fn a_fetched_state_is_flushed_until_it_can_take_the_next_chunk() {
        let (slot, pieces) = snapshot_of(4_000);
        let mut loader = SnapshotReader::new(slot, 1, &genesis(), 1);
        let mut pieces = pieces.iter().skip(1);
        while !loader.flush_lags() {
            let piece = pieces.next().expect("more rows wait than may wait to be flushed");
            assert!(loader.push(piece).unwrap().is_none());
        }
        let state = SnapshotTransfer::Fetching(Box::new(SnapshotFetch { loader, version: 0, tries: 0 }));
        let mut transfer = SnapshotTransfers { state, ..SnapshotTransfers::default() };
        let mut effects = Effects::new(Address { node: NodeId(1), group: GroupId(1), role: RoleKind::Replica });
        transfer.collect_finished(&mut effects);
        while transfer.flush_lags() {
            match effects.pop().expect("flushing lags, so there is a task") {
                Effect::RunTask(task) => task.execute(&mut MemoryDevice::default()).unwrap(),
                effect => assert!(matches!(effect, Effect::Trace(_)), "{effect:?}"),
            }
            transfer.collect_finished(&mut effects);
        }
    }

    /// Regression test: the fetched rows had used up free space, but each offer required room for them again.
    #[test]
    fn a_new_offer_needs_no_room_for_the_fetched_rows_that_it_reuses() {
        let (slot, pieces) = snapshot_of(4_000);
        let mut loader = SnapshotReader::new(slot, 1, &genesis(), 1);
        for piece in &pieces[1..pieces.len() - 1] {
            assert!(loader.push(piece).unwrap().is_none());
            while let Some(task) = loader.next_task() {
                task.execute(&mut MemoryDevice::default()).unwrap();
                loader.collect_finished();
            }
        }
        let (written, in_memory) = loader.files().unwrap().size();
        assert!(written > 0 && in_memory > 0);
        let state = SnapshotTransfer::Fetching(Box::new(SnapshotFetch { loader, version: 0, tries: 0 }));
        let fetching = SnapshotTransfers { state, ..SnapshotTransfers::default() };
        let mut abandoned = fetching.clone();
        abandoned.give_up_fetching();

        // Returns the bytes that the disk lacks, and the bytes of fetched files that remain.
        let offer = |transfer: &SnapshotTransfers, free: u64| {
            let mut replica = lone_replica(Default::default());
            let source = NodeId(2);
            let effects = &mut Effects::new(Address { node: NodeId(1), group: GroupId(1), role: RoleKind::Replica });
            replica.on_chosen_hint(source, slot, effects);
            replica.transfer = transfer.clone();
            replica.common.space.disk.free = free;
            let size = written + 1_000;
            let piece = Default::default();
            let offer = SnapshotPiece { slot, offset: 0, piece, size, version: 1, has_files: false };
            replica.on_snapshot_piece(source, &offer, effects);
            replica.transfer.give_up_fetching();
            (replica.common.lacks_space(), replica.transfer.known.map_or(0, |(_, rows)| rows.files().size().0))
        };
        for transfer in [&fetching, &abandoned] {
            assert_eq!(offer(transfer, 1_000), (0, written));
            assert_eq!(offer(transfer, 999).1, 0, "the rest does not fit");
        }
        let newer = abandoned.known.clone().map(|(_, rows)| (Slot(slot.0 + 1), rows));
        for unusable in
            [SnapshotTransfers { known: newer, ..abandoned.clone() }, SnapshotTransfers { refused: true, ..abandoned }]
        {
            assert_eq!(offer(&unusable, 1_000), (written, 0));
        }
    }
}
