//! Downloads the snapshot of another replica.
//!
//! The pieces of the snapshot are loaded into memory, and the digest of the result must be right. This replica already
//! has the first part of the history, which only grows, and only requests the rest. It uses the state only once that is
//! durable here, like one of its own snapshots, because the log has no entries from before it. Entries that this
//! replica had accepted after it stay. If they do not continue what is chosen, a majority has accepted others under a
//! higher ballot, and they count no more than before. Nothing that this replica has acknowledged is revoked.
//!
//! A replica without history files first [copies](super::file_copier) those of a peer.

use bytes::Bytes;
use drachma_ledger::Ledger;
use drachma_ledger::snapshot::file::{SnapshotError, SnapshotReader, split_chunk};
use drachma_ledger::snapshot::{KnownRows, SnapshotDecodeError};
use drachma_protocol::ids::{NodeId, Slot};
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::members::CopyProgress;
use drachma_protocol::message::paxos::{FetchSnapshot, FilePiece, SnapshotPiece};
use drachma_protocol::time::{Span, Time};

use super::file_copier::{CopiedRows, FileCopier};
use crate::replica::common::{Common, Context, run_tasks};
use crate::replica::flow::{Flow, PROBE_INTERVAL};
use crate::replica::learner::Learner;
use crate::replica::space::WantedSpace;
use crate::role::{Effect, Effects, Event};

/// How often a request for a piece is repeated, if the source shows each time that no response is coming.
const TRIES: u32 = 5;
/// The least silence after which another source replaces that of a download, which then begins again.
const PATIENCE: Span = Span::from_millis(600);

/// The current download, and what remains of earlier ones.
#[derive(Clone, Debug, Default)]
pub(super) struct SnapshotDownload {
    state: Stage,
    known: Option<KeptRows>,
    // The last snapshot was invalid: load the next one completely, without reusing any rows.
    was_invalid: bool,
    copier: FileCopier,
    space: WantedSpace,
}

/// History rows of an abandoned snapshot or of copied files. They fit every snapshot from `slot` on.
#[derive(Clone, Debug)]
struct KeptRows {
    slot: Slot,
    rows: KnownRows,
}

#[derive(Clone, Debug, Default)]
enum Stage {
    #[default]
    Idle,
    /// Fetches another replica's snapshot, piece by piece.
    Fetching(Box<SnapshotFetch>),
    /// Writes the fetched snapshot. Meanwhile the source is asked to keep the entries that follow.
    Persisting { ledger: Box<Ledger>, keep: FetchSnapshot },
    /// The fetched snapshot is durable, or need not be. It replaces the state in the next turn.
    Ready(Box<Ledger>),
}

#[derive(Clone, Debug)]
struct SnapshotFetch {
    loader: SnapshotReader,
    version: u64,
    tries: u32,
    // The chunks that have arrived and are not loaded yet: those of the snapshot's file, and those with rows of the
    // history. The file's chunks wait while the rows that it links are fetched.
    file_chunks: Bytes,
    row_chunks: Bytes,
}

impl SnapshotFetch {
    fn new(loader: SnapshotReader, version: u64) -> SnapshotFetch {
        SnapshotFetch { loader, version, tries: 0, file_chunks: Bytes::new(), row_chunks: Bytes::new() }
    }

    /// The chunks of the kind that the loader needs next.
    fn chunks(&mut self) -> &mut Bytes {
        if self.loader.lacks_rows() { &mut self.row_chunks } else { &mut self.file_chunks }
    }

    fn has_next_chunk(&self) -> bool {
        !if self.loader.lacks_rows() { &self.row_chunks } else { &self.file_chunks }.is_empty()
    }

    fn request(&self, bytes: u64) -> FetchSnapshot {
        FetchSnapshot { slot: self.loader.slot(), offset: self.loader.offset(), version: self.version, bytes }
    }
}

impl SnapshotDownload {
    pub(super) fn is_idle(&self) -> bool {
        matches!(self.state, Stage::Idle) && !self.is_copying()
    }

    pub(super) fn is_copying(&self) -> bool {
        self.copier.is_active()
    }

    pub(super) fn copy_progress(&self) -> Option<CopyProgress> {
        self.copier.progress()
    }

    pub(super) fn space(&self) -> WantedSpace {
        self.space
    }

    /// No snapshot is needed any more, so neither is space for one.
    pub(super) fn forget_space(&mut self) {
        self.space = WantedSpace::default();
    }

    /// Frees the rows that an earlier download has left.
    pub(super) fn forget_rows(&mut self) {
        self.known = None;
    }

    /// Deletes the copied files that neither a ledger nor a snapshot uses.
    pub(super) fn discard_copy(&mut self) {
        self.copier.discard();
    }

    /// The downloaded snapshot has become durable. It replaces the state, unless that has reached it meanwhile.
    pub(super) fn on_written(&mut self, slot: Slot, applied: Slot) {
        match std::mem::take(&mut self.state) {
            Stage::Persisting { ledger, .. } if ledger.applied() == slot => {
                if slot > applied {
                    self.state = Stage::Ready(ledger);
                }
            }
            _ => panic!("the shell wrote another snapshot than requested"),
        }
    }

    /// The downloaded snapshot could not be written.
    pub(super) fn on_abandoned(&mut self) {
        let was_persisting = matches!(std::mem::take(&mut self.state), Stage::Persisting { .. });
        assert!(was_persisting, "the shell only abandons requested snapshots");
    }

    /// The downloaded state, once it may replace the replica's.
    pub(super) fn take_ready(&mut self) -> Option<Box<Ledger>> {
        match std::mem::take(&mut self.state) {
            Stage::Ready(ledger) => return Some(ledger),
            other => self.state = other,
        }
        None
    }

    /// Abandons the snapshot that is being fetched, but keeps its rows for the next one.
    pub(super) fn interrupt(&mut self) {
        self.copier.interrupt();
        match std::mem::take(&mut self.state) {
            Stage::Fetching(fetching) => {
                let slot = fetching.loader.slot();
                self.known = fetching.loader.into_known().map(|rows| KeptRows { slot, rows });
            }
            other => self.state = other,
        }
    }

    /// Abandons the snapshot that is being fetched with all its rows, which frees their files.
    pub(super) fn discard(&mut self) {
        self.interrupt();
        self.known = None;
        self.copier.discard();
    }

    /// Whether an offered snapshot must wait for a copy of history files. Begins that copy if necessary.
    pub(super) fn copies_first(&mut self, node: NodeId, offer: &SnapshotPiece, own: &Ledger, common: &Common) -> bool {
        let known = match &self.state {
            Stage::Idle => self.known.as_ref().map(|known| known.slot),
            Stage::Fetching(fetching) => Some(fetching.loader.slot()),
            _ => return false,
        };
        if self.copier.waits_for_newer(known, offer.slot, common.now) {
            return true;
        }
        let may_copy = offer.has_files && self.is_idle() && !self.was_invalid && !self.copier.has_failed();
        // Only the copy knows how much an earlier one has left. But nothing is left once space was lacking.
        let lacks_space = self.space.was_refused() && common.shortfall(offer.size) > 0;
        let has_fetched_files =
            self.known.as_ref().is_some_and(|known| known.slot <= offer.slot && known.rows.files().file_bytes() > 0);
        if !may_copy || lacks_space || has_fetched_files || own.files().file_bytes() > 0 {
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
            Stage::Fetching(fetching) => fetching.loader.files().map(|files| (fetching.loader.slot(), files)),
            _ => self.known.as_ref().map(|known| (known.slot, known.rows.files())),
        };
        // Only rows that `accept` keeps count, and only their files: rows in memory still need space.
        let kept = fetched.filter(|(at, files)| !self.was_invalid && *at <= slot && files.rows() > own.files().rows());
        // The fetched rows begin with this node's ones, so a sum would count those twice.
        kept.map_or(0, |(_, files)| files.file_bytes()).max(own.files().disk_bytes())
    }

    /// Whether the disk can hold a piece, or the snapshot of an offer. If not, the download is discarded.
    pub(super) fn request_space(&mut self, message: &SnapshotPiece, own: &Ledger, common: &Common) -> bool {
        // It reuses the own history or the rows fetched so far.
        let wanted = if message.piece.is_empty() {
            message.size.saturating_sub(self.reused_bytes(message.slot, own))
        } else {
            message.piece.len() as u64
        };
        let fits = self.space.request(wanted, common);
        if !fits {
            self.discard();
        }
        fits
    }

    /// Accepts another replica's offer of a snapshot, unless a download is past fetching. `own` is the state that
    /// it will replace.
    pub(super) fn accept(
        &mut self,
        node: NodeId,
        offer: &SnapshotPiece,
        own: &Ledger,
        learner: &mut Learner,
        cx: &mut Context<'_>,
    ) {
        let SnapshotPiece { slot, version, .. } = *offer;
        match &self.state {
            Stage::Fetching(fetching) if (fetching.loader.slot(), fetching.version) == (slot, version) => {
                return;
            }
            Stage::Fetching(_) | Stage::Idle => {}
            _ => return,
        }
        assert!(slot > own.applied(), "only a newer state is fetched");
        cx.effects.trace(Event::SnapshotFetched, || format!("{slot} from {node}"));
        let config = &cx.common.config;
        let mut loader = SnapshotReader::new(slot, config.seed, &config.genesis, config.parts)
            .with_supported_format(config.supported_format);
        self.interrupt();
        if !std::mem::take(&mut self.was_invalid) {
            let fetched = self.known.take().filter(|known| known.slot <= slot).map(|known| known.rows);
            let own = own.view().known_rows();
            loader.reuse_rows(fetched.filter(|rows| rows.len() > own.len()).unwrap_or(own));
        }
        self.state = Stage::Fetching(Box::new(SnapshotFetch::new(loader, version)));
        learner.on_piece(node, 0, cx.common.now);
        self.request_piece(learner, cx);
    }

    /// Keeps the next piece of the snapshot that is being fetched, for the following turns.
    pub(super) fn on_piece(
        &mut self,
        node: NodeId,
        message: &SnapshotPiece,
        learner: &mut Learner,
        cx: &mut Context<'_>,
    ) {
        let Stage::Fetching(fetching) = &mut self.state else { return };
        let FetchSnapshot { slot, offset, version, .. } = fetching.request(0);
        if (slot, offset, version) != (message.slot, message.offset, message.version) || fetching.has_next_chunk() {
            return; // A duplicate.
        }
        fetching.tries = 0;
        *fetching.chunks() = message.piece.clone();
        learner.on_piece(node, message.piece.len(), cx.common.now);
        cx.effects.push(Effect::Continue);
    }

    pub(super) fn is_fetching(&self, slot: Slot) -> bool {
        matches!(&self.state, Stage::Fetching(fetching) if fetching.loader.slot() == slot)
    }

    /// The slot of the snapshot that is being fetched, if its next chunk has arrived.
    pub(super) fn loading(&self) -> Option<Slot> {
        let Stage::Fetching(fetching) = &self.state else { return None };
        fetching.has_next_chunk().then(|| fetching.loader.slot())
    }

    /// Loads one chunk, so that a turn stays short, and requests the next piece after the last. Returns the state once
    /// it is complete.
    pub(super) fn load_chunk(&mut self, learner: &mut Learner, cx: &mut Context<'_>) -> Option<Box<Ledger>> {
        // The loader shares files with this replica's ledger, so a task that the ledger has finished may concern it,
        // too.
        self.collect_finished(cx.effects);
        if self.flush_lags() {
            return None;
        }
        let Stage::Fetching(fetching) = &mut self.state else { return None };
        let chunk = split_chunk(fetching.chunks());
        let loader = &mut fetching.loader;
        let slot = loader.slot();
        if loader.lacks_rows() {
            cx.effects.trace(Event::SnapshotRows, || format!("{slot} at {}", loader.offset()));
        }
        match loader.push(&chunk) {
            Ok(None) => {
                run_tasks(|| loader.next_task(), cx.effects);
                if fetching.has_next_chunk() {
                    cx.effects.push(Effect::Continue);
                } else {
                    self.request_piece(learner, cx);
                }
                None
            }
            Ok(state) => state,
            Err(error) => {
                let is_newer = matches!(error, SnapshotError::Snapshot(SnapshotDecodeError::NewerFormat(_)));
                let event = if is_newer { Event::IgnoreNewer } else { Event::IgnoreSnapshot };
                cx.effects.notice(event, format!("{slot} from {}: {error}", learner.source().unwrap_or_default()));
                self.interrupt();
                let is_state_invalid = matches!(
                    error,
                    SnapshotError::Snapshot(SnapshotDecodeError::Inconsistent(_) | SnapshotDecodeError::Digest { .. })
                );
                if is_state_invalid {
                    self.was_invalid = true;
                    self.discard();
                }
                None
            }
        }
    }

    /// Keeps a complete state until it is installed. If its snapshot `is_being_written`, that must be durable first.
    pub(super) fn finish(&mut self, ledger: Box<Ledger>, is_being_written: bool) {
        let Stage::Fetching(fetching) = &self.state else { panic!("the state was requested") };
        let keep = fetching.request(0);
        self.state = if is_being_written { Stage::Persisting { ledger, keep } } else { Stage::Ready(ledger) };
    }

    pub(super) fn copy_flow(&mut self) -> &mut Flow {
        self.copier.flow()
    }

    pub(super) fn on_echo(&mut self, node: NodeId, probed_at: Time, cx: &mut Context<'_>) {
        self.copier.on_echo(node, probed_at, cx);
    }

    /// The least silence after which another replica replaces the source of the catch-up.
    pub(super) fn patience(&self) -> Span {
        if self.is_idle() { PROBE_INTERVAL } else { PATIENCE }
    }

    pub(super) fn on_file_piece(&mut self, node: NodeId, piece: FilePiece, common: &Common) {
        self.copier.on_piece(node, piece, common);
    }

    /// Continues the copy of history files. At its end, asks the source for a snapshot. `lacks` is the first entry that
    /// the replica lacks, and `own` its state.
    pub(super) fn advance_copy(&mut self, lacks: Slot, own: &Ledger, learner: &mut Learner, cx: &mut Context<'_>) {
        if let Some(CopiedRows { source, slot, rows }) = self.copier.advance(lacks, own, &mut self.space, cx) {
            self.known = Some(KeptRows { slot, rows });
            learner.turn_to(source, lacks, cx);
        }
    }

    /// Requests the next piece of the snapshot that is being fetched.
    fn request_piece(&self, learner: &mut Learner, cx: &mut Context<'_>) {
        let Stage::Fetching(fetching) = &self.state else { return };
        learner.request(|bytes| PaxosMessage::FetchSnapshot(fetching.request(bytes)), cx);
    }

    /// Asks the source to keep its snapshot, and the entries that follow.
    pub(super) fn keep_source_snapshot(&self, learner: &Learner, cx: &mut Context<'_>) {
        let keep = match &self.state {
            Stage::Fetching(fetching) => fetching.request(0),
            Stage::Persisting { keep, .. } => keep.clone(),
            Stage::Idle | Stage::Ready(_) => return,
        };
        if let Some(source) = learner.source() {
            cx.send(source, PaxosMessage::FetchSnapshot(keep));
        }
    }

    /// Repeats the request for a piece, if one is missing. Returns whether the replica waits for a snapshot.
    pub(super) fn retry(&mut self, learner: &mut Learner, cx: &mut Context<'_>) -> bool {
        match &mut self.state {
            Stage::Idle if !self.copier.is_active() => return false,
            Stage::Fetching(fetching) if !fetching.has_next_chunk() => {
                fetching.tries += 1;
                if fetching.tries > TRIES {
                    self.interrupt();
                    return false;
                }
                self.request_piece(learner, cx);
            }
            _ => learner.pause(cx.common.now),
        }
        true
    }

    /// Handles a finished storage task, which may belong to a fetched state.
    pub(super) fn on_task_done(&mut self, effects: &mut Effects) {
        self.collect_finished(effects);
        if self.loading().is_some() && !self.flush_lags() {
            effects.push(Effect::Continue);
        }
    }

    /// Frees the flushed rows of a fetched state. While it is still being fetched, also starts further flushing, for
    /// which the next chunk may have to wait.
    fn collect_finished(&mut self, effects: &mut Effects) {
        match &mut self.state {
            Stage::Idle => {}
            Stage::Fetching(fetching) => {
                fetching.loader.collect_finished();
                run_tasks(|| fetching.loader.next_task(), effects);
            }
            Stage::Persisting { ledger, .. } | Stage::Ready(ledger) => ledger.collect_finished(),
        }
    }

    /// Whether the next chunk has to wait for flushing.
    fn flush_lags(&self) -> bool {
        matches!(&self.state, Stage::Fetching(fetching) if fetching.loader.flush_lags())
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
    use drachma_protocol::time::{Date, LogTime};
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
        let state = Stage::Fetching(Box::new(SnapshotFetch::new(loader, 0)));
        let mut download = SnapshotDownload { state, ..SnapshotDownload::default() };
        let mut effects = Effects::new(Address { node: NodeId(1), group: GroupId(1), role: RoleKind::Replica });
        download.collect_finished(&mut effects);
        while download.flush_lags() {
            match effects.pop().expect("flushing lags, so there is a task") {
                Effect::RunTask(task) => task.execute(&mut MemoryDevice::default()).unwrap(),
                effect => assert!(matches!(effect, Effect::Trace(_)), "{effect:?}"),
            }
            download.collect_finished(&mut effects);
        }
    }

    /// Regression test: the fetched rows had used up free space, but each offer required space for them again.
    #[test]
    fn a_new_offer_needs_no_space_for_the_fetched_rows_that_it_reuses() {
        let (slot, pieces) = snapshot_of(4_000);
        let mut loader = SnapshotReader::new(slot, 1, &genesis(), 1);
        for piece in &pieces[1..pieces.len() - 1] {
            assert!(loader.push(piece).unwrap().is_none());
            while let Some(task) = loader.next_task() {
                task.execute(&mut MemoryDevice::default()).unwrap();
                loader.collect_finished();
            }
        }
        let files = loader.files().unwrap();
        let written = files.file_bytes();
        let in_memory = files.rows_in_memory();
        assert!(written > 0 && in_memory > 0);
        let state = Stage::Fetching(Box::new(SnapshotFetch::new(loader, 0)));
        let fetching = SnapshotDownload { state, ..SnapshotDownload::default() };
        let mut abandoned = fetching.clone();
        abandoned.interrupt();

        // Returns the bytes that the disk lacks, and the bytes of fetched files that remain.
        let offer = |download: &SnapshotDownload, free: u64| {
            let mut replica = lone_replica(Default::default());
            let source = NodeId(2);
            let effects = &mut Effects::new(Address { node: NodeId(1), group: GroupId(1), role: RoleKind::Replica });
            replica.learner.start(source, slot, Slot(0), &mut replica.common.with(effects));
            replica.snapshots.download = download.clone();
            replica.common.disk.free = free;
            let size = written + 1_000;
            let piece = Default::default();
            let offer = SnapshotPiece { slot, offset: 0, piece, size, version: 1, has_files: false };
            replica.on_snapshot_piece(source, &offer, effects);
            replica.snapshots.interrupt_download();
            let kept = replica.snapshots.download.known.as_ref().map_or(0, |known| known.rows.files().file_bytes());
            (replica.snapshots.lacks_space(&replica.common), kept)
        };
        for download in [&fetching, &abandoned] {
            assert_eq!(offer(download, 1_000), (0, written));
            assert_eq!(offer(download, 999).1, 0, "the rest does not fit");
        }
        let newer = abandoned.known.clone().map(|known| KeptRows { slot: slot.next(), ..known });
        for unusable in [
            SnapshotDownload { known: newer, ..abandoned.clone() },
            SnapshotDownload { was_invalid: true, ..abandoned },
        ] {
            assert_eq!(offer(&unusable, 1_000), (written, 0));
        }
    }
}
