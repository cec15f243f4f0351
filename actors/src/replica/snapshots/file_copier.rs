//! Copies a peer's history files to a replica that has none, which is far cheaper than indexing their rows again.
//!
//! A copy proceeds in *rounds*. Each fetches the list of the files that the source's snapshot links, deletes the local
//! ones that it does not name, and copies the missing ones, which the source [keeps](super::file_lender) meanwhile.
//! Once a round is short, the files are opened as at a restart. The replica then [downloads](super::download) a
//! snapshot like any other that already has most rows.
//!
//! # Invariants
//!
//! - A file counts as complete only when it is durable and all its pages are intact. So a new replica has no holes.
//! - The opened files are exactly those of one list, with that list's seeds. Otherwise a filter could miss an id, and a
//!   retry would pay twice.
//! - Complete files are the only durable state. An interrupted copy continues with them, and with their source.
//! - One task at a time works on the files.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, ErrorKind};
use std::sync::Arc;

use bytes::Bytes;
use drachma_ledger::Ledger;
use drachma_ledger::LentList;
use drachma_ledger::lsm::copy::{CopyName, CopyStore};
use drachma_ledger::lsm::file::is_whole;
use drachma_ledger::lsm::{CopyResult, StorageTask};
use drachma_ledger::snapshot::KnownRows;
use drachma_protocol::ids::{NodeId, Slot};
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::members::CopyProgress;
use drachma_protocol::message::paxos::{FetchFile, FilePiece, SnapshotPiece};
use drachma_protocol::planted::planted;
use drachma_protocol::progress::{ProgressEstimator, fraction};
use drachma_protocol::time::{Span, Time};

use super::file_lender::PIECE_LIMIT;
use crate::replica::common::{Common, Context};
use crate::replica::flow::{Flow, PROBE_INTERVAL, TARGET_DELAY};
use crate::replica::space::WantedSpace;
use crate::role::{Effect, Event};

/// Maximum number of pieces that are requested together. To the [flow control](crate::replica::flow) they are one
/// response.
const BATCH_PIECES: usize = 16;
/// Maximum number of pieces that are requested or wait for the next write. As many again may be being written.
const BUFFERED_PIECES: usize = 32;
/// A round of at most this many full pieces is the last.
const SHORT_ROUND_PIECES: u64 = 64;
/// Maximum size of a list of files in bytes, twice that in a snapshot.
const LIST_LIMIT: usize = 128 << 20;
/// A file that has arrived damaged this often is not requested again. Its source must replace it.
const FILE_ATTEMPTS: u8 = 2;
/// After this many failed copies, the replica fetches rows instead. A copy fails if its source stays damaged, or a disk
/// error ends it before it has added a file.
const FAILURE_LIMIT: u8 = 2;
/// The longest wait for a source.
const PATIENCE_LIMIT: Span = Span::from_millis(600_000);
/// The time between two log lines about the progress.
const REPORT_INTERVAL: Span = Span::from_millis(10_000);

/// The size of a piece. Tests with small tables have small files, which should still have several pieces.
fn piece_bytes(common: &Common) -> u64 {
    (common.config.parts as u64 * 2048).min(PIECE_LIMIT)
}

/// The time that a source gets to replace a damaged file or list, before the next round. Larger pieces mean larger files.
fn repair_pause(common: &Common) -> Span {
    Span(TARGET_DELAY.0 + 4 * piece_bytes(common))
}

/// The copy in progress, and what earlier ones have left.
#[derive(Clone, Debug, Default)]
pub(super) struct FileCopier {
    copy: Option<Box<FileCopy>>,
    /// The task in progress, which may belong to an abandoned copy.
    task: Option<CopyResult<TaskOutput>>,
    leftovers: Leftovers,
    /// A source that was awaited in vain, so the next copy does not return to it.
    avoided: Option<NodeId>,
    failures: u8,
    finished: Option<FinishedCopy>,
    flow: Flow,
}

/// Whether the disk has copied files.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
enum Leftovers {
    /// This process or an earlier one may have left some.
    #[default]
    Possible,
    /// The next task deletes them.
    Unwanted,
    Deleted,
}

/// A copy whose rows wait for a snapshot that is not older.
#[derive(Clone, Copy, Debug)]
struct FinishedCopy {
    source: NodeId,
    patience: Span,
    /// Since when only older snapshots have been offered.
    waits_since: Option<Time>,
}

pub(super) struct CopiedRows {
    pub(super) source: NodeId,
    /// The slot of the snapshot that links them.
    pub(super) slot: Slot,
    pub(super) rows: KnownRows,
}

#[derive(Clone, Debug)]
struct FileCopy {
    source: NodeId,
    /// The offer that has started it.
    offer: SnapshotPiece,
    stage: Stage,
    /// The complete files.
    copied: FileTotals,
    has_added_files: bool,
    /// The bytes of all files in the last list; 0 before the first.
    total_bytes: u64,
    /// The bytes that the previous round had to copy.
    previous_round: u64,
    /// How often each file of the last list has arrived damaged.
    rejections: BTreeMap<u64, u8>,
    /// When it last got further.
    advanced_at: Time,
    estimator: ProgressEstimator,
    progress: CopyProgress,
    next_report: Time,
}

#[derive(Clone, Copy, Debug, Default)]
struct FileTotals {
    files: u64,
    bytes: u64,
}

impl FileTotals {
    fn add(&mut self, bytes: u64) {
        self.files += 1;
        self.bytes += bytes;
    }
}

#[derive(Clone, Debug)]
enum Stage {
    /// Has yet to look for the files of an earlier copy.
    Starting,
    /// The result of the task decides the next stage.
    Waiting,
    /// Fetches the list, and has its first bytes. The next request is `due` at that time, unless it is in flight.
    Listing {
        list: Vec<u8>,
        due: Time,
    },
    /// Has the whole list.
    Listed(Bytes),
    Copying(Box<Round>),
}

impl Stage {
    fn listing_from(due: Time) -> Stage {
        Stage::Listing { list: Vec::new(), due }
    }
}

#[derive(Clone, Debug)]
struct Round {
    list: Arc<LentList>,
    /// The size of the files that were missing at its start.
    bytes: u64,
    /// The files with pieces to request, and the next offset in the first one.
    queue: VecDeque<MissingFile>,
    offset: u64,
    /// The requests in flight, by file and offset, and the bytes that have arrived of their batch.
    requests: BTreeMap<(u64, u64), FetchFile>,
    received: usize,
    arriving: BTreeMap<u64, ArrivingFile>,
}

#[derive(Clone, Copy, Debug)]
struct MissingFile {
    name: CopyName,
    size: u64,
}

#[derive(Clone, Debug)]
struct ArrivingFile {
    name: CopyName,
    size: u64,
    received: u64,
    /// The pieces that wait for the next write, with their offsets.
    pieces: Vec<(u64, Bytes)>,
}

#[derive(Clone, Debug)]
enum TaskOutput {
    Cleared,
    /// The complete files of an earlier copy, and their source.
    Found {
        source: Option<NodeId>,
        found: FileTotals,
    },
    InvalidList,
    Planned {
        list: Arc<LentList>,
        kept: FileTotals,
        missing: VecDeque<MissingFile>,
    },
    /// The sizes of the files that are now complete, and the numbers of those that were damaged.
    Written {
        completed: Vec<u64>,
        rejected: Vec<u64>,
    },
    Opened {
        slot: Slot,
        rows: Box<KnownRows>,
    },
}

type CopyTask = (StorageTask, CopyResult<TaskOutput>);

impl FileCopier {
    pub(super) fn is_active(&self) -> bool {
        self.copy.is_some()
    }

    /// Whether copying has failed so often that the replica should fetch rows.
    pub(super) fn has_failed(&self) -> bool {
        self.failures >= FAILURE_LIMIT
    }

    pub(super) fn progress(&self) -> Option<CopyProgress> {
        self.copy.as_ref().map(|copy| copy.progress)
    }

    /// Begins to copy from the node that offers a snapshot, or continues an earlier copy from another.
    pub(super) fn begin(&mut self, source: NodeId, offer: &SnapshotPiece, now: Time) {
        self.leftovers = Leftovers::Possible;
        self.finished = None;
        self.copy = Some(Box::new(FileCopy {
            source,
            offer: offer.clone(),
            stage: Stage::Starting,
            copied: FileTotals::default(),
            has_added_files: false,
            total_bytes: 0,
            previous_round: u64::MAX,
            rejections: BTreeMap::new(),
            advanced_at: now,
            estimator: ProgressEstimator::default(),
            progress: CopyProgress::default(),
            next_report: now,
        }));
    }

    /// Interrupts the copy. Its complete files stay.
    pub(super) fn interrupt(&mut self) {
        self.copy = None;
        self.flow.cancel();
    }

    /// Ends the copy and deletes its files, except for those that a ledger or a snapshot uses.
    pub(super) fn discard(&mut self) {
        self.interrupt();
        self.finished = None;
        if self.leftovers == Leftovers::Possible {
            self.leftovers = Leftovers::Unwanted;
        }
    }

    /// Whether to ignore an `offered` snapshot because it is older than the `copied` rows, which would all be lost.
    /// Other replicas take their snapshots at other times, so a newer one usually follows.
    pub(super) fn waits_for_newer(&mut self, copied: Option<Slot>, offered: Slot, now: Time) -> bool {
        let Some(finished) = &mut self.finished else { return false };
        if copied <= Some(offered) {
            finished.waits_since = None;
            return false;
        }
        let waits = now.since(*finished.waits_since.get_or_insert(now)) < finished.patience;
        if !waits {
            self.avoided = Some(finished.source);
        }
        waits
    }

    pub(super) fn on_piece(&mut self, node: NodeId, piece: FilePiece, common: &Common) {
        let Some(copy) = self.copy.as_mut().filter(|copy| copy.source == node) else { return };
        match (&mut copy.stage, piece.file) {
            (Stage::Listing { list, due }, None) if piece.offset == list.len() as u64 => {
                list.extend_from_slice(&piece.bytes);
                *due = common.now;
                self.flow.on_response(node, piece.bytes.len(), common.now);
                if piece.bytes.len() as u64 != piece_bytes(common) || list.len() > LIST_LIMIT {
                    copy.stage = Stage::Listed(std::mem::take(list).into());
                } else if copy.rejections.is_empty() {
                    copy.advanced_at = common.now;
                }
            }
            (Stage::Copying(round), Some(number)) => {
                round.on_piece(number, piece);
                if round.requests.is_empty() {
                    self.flow.on_response(node, round.received, common.now);
                }
            }
            _ => {}
        }
    }

    pub(super) fn flow(&mut self) -> &mut Flow {
        &mut self.flow
    }

    /// Repeats the requests in flight if the echo of a probe shows that they are lost.
    pub(super) fn on_echo(&mut self, node: NodeId, probed_at: Time, cx: &mut Context<'_>) {
        if self.flow.on_echo(node, probed_at, cx.common.now)
            && let Some(copy) = &mut self.copy
        {
            copy.request(&mut self.flow, cx);
        }
    }

    /// Does what is due. `lacks` is the first entry that the replica lacks, and `own` its state. Returns the rows once
    /// the copy is finished.
    pub(super) fn advance(
        &mut self,
        lacks: Slot,
        own: &Ledger,
        space: &mut WantedSpace,
        cx: &mut Context<'_>,
    ) -> Option<CopiedRows> {
        if self.copy.as_ref().is_some_and(|copy| lacks >= copy.offer.slot) {
            self.discard(); // The entries have arrived in another way.
        }
        if let Some(task) = self.task.take_if(|task| task.get().is_some())
            && let Some(rows) = self.on_output(task.get()?, space, cx)
        {
            return Some(rows);
        }
        if self.task.is_none() {
            self.check_patience(cx);
            if let Some((task, result)) = self.next_task(own, cx) {
                self.task = Some(result);
                cx.effects.push(Effect::RunTask(task));
            }
        }
        let copy = self.copy.as_mut()?;
        copy.request(&mut self.flow, cx);
        copy.report(cx);
        None
    }

    fn on_output(
        &mut self,
        output: &io::Result<TaskOutput>,
        space: &mut WantedSpace,
        cx: &mut Context<'_>,
    ) -> Option<CopiedRows> {
        let copy = self.copy.as_mut()?;
        if matches!(copy.stage, Stage::Starting) {
            return None; // The task is from before this copy.
        }
        let now = cx.common.now;
        match output {
            Err(error) => {
                self.failures += u8::from(!copy.has_added_files && error.kind() != ErrorKind::StorageFull);
                cx.effects.notice(Event::CopyInterrupted, format!("from {}: {error}", copy.source));
                self.interrupt();
            }
            Ok(TaskOutput::Cleared) => {}
            Ok(TaskOutput::Found { source, found }) => {
                if let Some(source) = *source
                    && self.avoided != Some(source)
                {
                    copy.source = source;
                    copy.copied = *found;
                }
                copy.advanced_at = now;
                copy.stage = Stage::listing_from(now);
            }
            Ok(TaskOutput::InvalidList) => copy.stage = Stage::listing_from(now + repair_pause(cx.common)),
            Ok(TaskOutput::Planned { list, kept, missing }) => {
                self.avoided = None;
                copy.begin_round(list.clone(), *kept, missing.clone(), now);
                let wanted = copy.total_bytes.max(copy.offer.size) - kept.bytes;
                if !space.request(wanted, cx.common) {
                    self.discard();
                }
            }
            Ok(TaskOutput::Written { completed, rejected }) => copy.on_written(completed, rejected, cx),
            Ok(TaskOutput::Opened { slot, rows }) => {
                let source = copy.source;
                cx.effects.notice(Event::FilesCopied, format!("{} files from {source}", copy.copied.files));
                self.finished =
                    Some(FinishedCopy { source, patience: copy.patience(&self.flow, cx.common), waits_since: None });
                self.copy = None;
                return Some(CopiedRows { source, slot: *slot, rows: KnownRows::clone(rows) });
            }
        }
        None
    }

    /// Gives up a source that has been of no use for too long.
    fn check_patience(&mut self, cx: &mut Context<'_>) {
        let Some(copy) = &self.copy else { return };
        let awaits_source = matches!(copy.stage, Stage::Listing { .. } | Stage::Copying(_));
        if !awaits_source || cx.common.now.since(copy.advanced_at) < copy.patience(&self.flow, cx.common) {
            return;
        }
        self.flow.give_up();
        let is_damaged = copy.rejections.values().any(|count| *count >= FILE_ATTEMPTS);
        let why = if is_damaged { "it has not repaired its damaged files" } else { "it does not respond" };
        cx.effects.notice(Event::CopyInterrupted, format!("from {}: {why}", copy.source));
        self.failures += u8::from(is_damaged);
        self.avoided = Some(copy.source);
        self.interrupt();
    }

    fn next_task(&mut self, own: &Ledger, cx: &mut Context<'_>) -> Option<CopyTask> {
        if self.has_failed() {
            self.discard();
        }
        if self.leftovers == Leftovers::Unwanted {
            self.leftovers = Leftovers::Deleted;
            return Some(StorageTask::copy(|store| store.clear().map(|()| TaskOutput::Cleared)));
        }
        self.copy.as_mut()?.next_task(own, cx)
    }
}

impl FileCopy {
    /// How long to wait for the source: about as long as a slow copy of the same files from another would take.
    fn patience(&self, flow: &Flow, common: &Common) -> Span {
        const BYTES_PER_MICROSECOND: u64 = 16;
        const MICROSECONDS_PER_FILE: u64 = 2_000;
        let copying = self.copied.bytes / BYTES_PER_MICROSECOND + self.copied.files * MICROSECONDS_PER_FILE;
        Span(12 * flow.timeout(PROBE_INTERVAL).max(repair_pause(common)).0 + copying).min(PATIENCE_LIMIT)
    }

    fn begin_round(&mut self, list: Arc<LentList>, kept: FileTotals, mut queue: VecDeque<MissingFile>, now: Time) {
        let bytes: u64 = queue.iter().map(|file| file.size).sum();
        if self.total_bytes == 0 || bytes == 0 {
            self.advanced_at = now;
        }
        self.copied = kept;
        self.total_bytes = kept.bytes + bytes;
        let earlier = std::mem::take(&mut self.rejections);
        for file in &queue {
            self.rejections.extend(earlier.get_key_value(&file.name.number));
        }
        queue.retain(|file| earlier.get(&file.name.number) < Some(&FILE_ATTEMPTS));
        let requests = BTreeMap::new();
        let arriving = BTreeMap::new();
        let round = Round { list, bytes, queue, offset: 0, requests, received: 0, arriving };
        self.stage = Stage::Copying(Box::new(round));
    }

    fn on_written(&mut self, completed: &[u64], rejected: &[u64], cx: &mut Context<'_>) {
        self.advanced_at = cx.common.now;
        for size in completed {
            self.copied.add(*size);
            self.has_added_files = true;
        }
        for number in rejected {
            let count = self.rejections.entry(*number).or_default();
            *count = count.saturating_add(1);
            cx.effects.notice(Event::CopyRejected, format!("file {number:016x} from {} is damaged", self.source));
        }
    }

    fn next_task(&mut self, own: &Ledger, cx: &mut Context<'_>) -> Option<CopyTask> {
        let source = self.source;
        let task = match &mut self.stage {
            Stage::Waiting | Stage::Listing { .. } => return None,
            Stage::Starting => StorageTask::copy(find_earlier),
            Stage::Listed(list) => {
                let list = list.clone();
                StorageTask::copy(move |store| plan_round(store, source, &list))
            }
            Stage::Copying(round) => {
                if !round.queue.is_empty() || !round.requests.is_empty() || round.buffered() > 0 {
                    return round.next_write();
                }
                let list = round.list.clone();
                let bytes = round.bytes;
                if let Some(start) = self.end_round(bytes, cx) {
                    self.stage = Stage::listing_from(start);
                    return None;
                }
                open_files(source, list, own, cx.common)
            }
        };
        self.stage = Stage::Waiting;
        Some(task)
    }

    /// Ends a round that had to copy this many bytes. Returns when the next one begins, unless it was the last.
    fn end_round(&mut self, bytes: u64, cx: &mut Context<'_>) -> Option<Time> {
        if self.copied.bytes < self.total_bytes {
            for number in self.rejections.keys().take(BATCH_PIECES / 2) {
                let fetch = FetchFile { file: Some(*number), offset: 0, length: 0, is_suspect: true };
                cx.send(self.source, PaxosMessage::FetchFile(fetch));
            }
            return Some(cx.common.now + repair_pause(cx.common));
        }
        // Each round must halve the work, or a busy source could keep the copy going forever.
        let is_shrinking = bytes <= std::mem::replace(&mut self.previous_round, bytes) / 2;
        (is_shrinking && bytes > SHORT_ROUND_PIECES * piece_bytes(cx.common)).then_some(cx.common.now)
    }

    /// Sends the next requests, or those that were lost, unless a response may still come.
    fn request(&mut self, flow: &mut Flow, cx: &mut Context<'_>) {
        if flow.is_waiting() {
            return flow.probe(cx);
        }
        match &mut self.stage {
            Stage::Listing { list, due } if *due <= cx.common.now => {
                flow.on_request(self.source, cx.common.now);
                let length = piece_bytes(cx.common);
                let fetch = FetchFile { file: None, offset: list.len() as u64, length, is_suspect: false };
                cx.send(self.source, PaxosMessage::FetchFile(fetch));
            }
            Stage::Copying(round) => round.request(self.source, flow, cx),
            _ => {}
        }
    }

    fn report(&mut self, cx: &mut Context<'_>) {
        if self.total_bytes == 0 {
            return;
        }
        let now = cx.common.now;
        let estimate = self.estimator.update(now, fraction(self.copied.bytes, self.total_bytes));
        self.progress = estimate.into();
        if now >= self.next_report {
            self.next_report = now + REPORT_INTERVAL;
            let size = self.total_bytes.div_ceil(1 << 20);
            cx.effects.notice(Event::CopyingFiles, format!("{size} MiB from {}: {estimate}", self.source));
        }
    }
}

impl Round {
    fn buffered(&self) -> usize {
        self.arriving.values().map(|file| file.pieces.len()).sum()
    }

    /// Sends the requests that were lost, or else the next batch.
    fn request(&mut self, source: NodeId, flow: &mut Flow, cx: &mut Context<'_>) {
        if self.requests.is_empty() {
            self.plan_batch(flow.budget(source), cx.common);
        }
        self.received = 0;
        for fetch in self.requests.values() {
            cx.send(source, PaxosMessage::FetchFile(*fetch));
        }
        if !self.requests.is_empty() {
            flow.on_request(source, cx.common.now);
        }
    }

    fn plan_batch(&mut self, mut budget: u64, common: &Common) {
        let limit = BATCH_PIECES.min(BUFFERED_PIECES.saturating_sub(self.buffered()));
        while budget > 0
            && self.requests.len() < limit
            && let Some(MissingFile { name, size }) = self.queue.front().copied()
        {
            let length = piece_bytes(common).min(budget).min(size - self.offset);
            let fetch = FetchFile { file: Some(name.number), offset: self.offset, length, is_suspect: false };
            self.arriving.entry(name.number).or_insert(ArrivingFile { name, size, received: 0, pieces: Vec::new() });
            self.requests.insert((name.number, self.offset), fetch);
            budget -= length;
            self.offset += length;
            if self.offset == size {
                self.next_file();
            }
        }
    }

    fn next_file(&mut self) {
        self.queue.pop_front();
        self.offset = 0;
    }

    fn on_piece(&mut self, number: u64, piece: FilePiece) {
        let Some(request) = self.requests.remove(&(number, piece.offset)) else { return };
        self.received += piece.bytes.len();
        if piece.bytes.len() as u64 != request.length {
            // The source no longer has the file. The next list names its replacement.
            self.arriving.remove(&number);
            self.requests.retain(|(file, _), _| *file != number);
            if self.queue.front().is_some_and(|file| file.name.number == number) {
                self.next_file();
            }
        } else if let Some(file) = self.arriving.get_mut(&number) {
            file.received += request.length;
            file.pieces.push((piece.offset, piece.bytes));
        }
    }

    /// A task that writes all pieces that have arrived. The slower the disk, the more of them share a sync.
    fn next_write(&mut self) -> Option<CopyTask> {
        let mut files = Vec::new();
        for file in self.arriving.values_mut().filter(|file| !file.pieces.is_empty()) {
            files.push(ArrivingFile { pieces: std::mem::take(&mut file.pieces), ..*file });
        }
        self.arriving.retain(|_, file| file.received < file.size);
        (!files.is_empty()).then(|| StorageTask::copy(move |store| write_pieces(store, &files)))
    }
}

fn find_earlier(store: &mut dyn CopyStore) -> io::Result<TaskOutput> {
    let mut source = None;
    let mut found = FileTotals::default();
    for (name, size) in store.list()?.into_iter().filter(|(name, _)| name.is_complete) {
        source = Some(name.source);
        found.add(size);
    }
    Ok(TaskOutput::Found { source, found })
}

/// Keeps the complete files that a list names, and deletes all others.
fn plan_round(store: &mut dyn CopyStore, source: NodeId, list: &[u8]) -> io::Result<TaskOutput> {
    let Some(list) = LentList::from_bytes(list) else { return Ok(TaskOutput::InvalidList) };
    let mut unused: BTreeMap<CopyName, u64> = store.list()?.into_iter().collect();
    let mut kept = FileTotals::default();
    let mut missing = VecDeque::new();
    for (name, size) in list.copies(source) {
        match unused.remove(&name.completed()) {
            Some(_) => kept.add(size),
            None => missing.push_back(MissingFile { name, size }),
        }
    }
    for name in unused.into_keys() {
        store.remove(name)?;
    }
    Ok(TaskOutput::Planned { list: Arc::new(list), kept, missing })
}

fn write_pieces(store: &mut dyn CopyStore, files: &[ArrivingFile]) -> io::Result<TaskOutput> {
    let mut completed = Vec::new();
    let mut rejected = Vec::new();
    for file in files {
        store.write(file.name, &file.pieces)?;
        if file.received < file.size {
            continue;
        }
        if planted!(Bug::CopyNotVerified => true, else is_whole(&*store.open(file.name)?)) {
            store.complete(file.name)?;
            completed.push(file.size);
        } else {
            rejected.push(file.name.number);
        }
    }
    Ok(TaskOutput::Written { completed, rejected })
}

/// A task that opens the files of a list. It deletes those that were damaged since they arrived, and then fails.
fn open_files(source: NodeId, list: Arc<LentList>, own: &Ledger, common: &Common) -> CopyTask {
    let open = KnownRows::opener(own, common.config.seed, common.config.parts);
    StorageTask::copy(move |store| {
        let mut files = BTreeMap::new();
        for (name, _) in list.copies(source) {
            files.insert(name.number, (name.completed(), store.open(name.completed())?));
        }
        let damaged = match open(&list, &mut |number| files.get(&number).map(|(_, file)| file.clone())) {
            Ok(rows) => return Ok(TaskOutput::Opened { slot: list.slot, rows: Box::new(rows) }),
            Err(damaged) => damaged,
        };
        for (name, _) in damaged.iter().filter_map(|number| files.get(number)) {
            store.remove(*name)?;
        }
        Err(io::Error::other("the copied files cannot be opened"))
    })
}
