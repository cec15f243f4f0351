//! The snapshot thread: writes snapshots in the background, and reads them for other nodes.
//!
//! It writes one snapshot of the node at a time, piece by piece, with pauses. Reads for other nodes take place between
//! the pieces. The state that a snapshot shares with its replica is freed here and not on the replica's thread, because
//! freeing a million rows takes a while.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded, unbounded};
use drachma_actors::role::FreeSpace;
use drachma_ledger::snapshot::Snapshot;
use drachma_ledger::snapshot::file::{self, SnapshotDevice, SnapshotName, SnapshotWriter};
use drachma_ledger::snapshot::mirror::SnapshotChecker;
use drachma_protocol::ids::{ClusterId, GroupId, Slot};

use super::fatal::{AbortOnPanic, fail};
use super::snapshot_files::SnapshotFiles;
use super::volume::{PostponedWrite, SpaceBudget, Volume};
use super::{LogClosed, LogEvent, SnapshotState, StorageError, history_file};
use crate::process::locked;

/// Maximum write rate of snapshots in bytes per second. An ordinary disk writes 200 MiB per second, and so has two
/// thirds of its time left for the log, on whose syncs all clients wait. 10 million accounts take about 10 s. The
/// thread also pauses for as long as it has worked, so it uses at most half a core.
const MAX_WRITE_RATE: u64 = 64 << 20;

/// Files that are linked between two pauses, unless one must be synced. A pause costs more than a link.
const LINKS_AT_ONCE: usize = 64;

/// The niceness of the thread, so that threads serving clients have precedence when there are not enough cores. It is
/// low, because the log that a restart replays grows for as long as a snapshot takes.
const NICE: i32 = 3;

/// How long after a snapshot the files of the previous one are deleted. The log deletes that snapshot first.
const CLEANUP_DELAY: Duration = Duration::from_millis(250);

/// A request to the thread. There are few at once: a replica has one snapshot written, and a few pieces read.
enum SnapshotJob {
    Write(GroupId, Snapshot),
    Read(Read),
    Compare(GroupId, Slot),
    /// Another thread has found damage in a snapshot that it began to read at this time.
    ReportDamage(GroupId, Slot, Instant),
    /// Abandon and delete everything of a group; the channel gets a value afterwards.
    RemoveGroup(GroupId, Sender<()>),
    /// Look for snapshots and history files that another program has deleted or changed.
    Inspect,
    Close,
}

struct Read {
    group: GroupId,
    slot: Slot,
    offset: u64,
}

/// The status of each group's snapshots.
type States = Arc<Mutex<BTreeMap<GroupId, SnapshotState>>>;

/// Sends requests to the thread. Only [`remove_group`](SnapshotHandle::remove_group) blocks.
#[derive(Clone)]
pub(super) struct SnapshotHandle {
    queue: Sender<SnapshotJob>,
    states: States,
    thread: Arc<Mutex<Option<JoinHandle<()>>>>,
}

impl SnapshotHandle {
    /// Begins to write a snapshot; completed by `LogEvent::Snapshotted`.
    pub(super) fn write(&self, group: GroupId, snapshot: Snapshot) {
        self.send(SnapshotJob::Write(group, snapshot));
    }

    /// Reads a piece; completed by `LogEvent::SnapshotRead`, in the order of the requests.
    pub(super) fn read(&self, group: GroupId, slot: Slot, offset: u64) {
        self.send(SnapshotJob::Read(Read { group, slot, offset }));
    }

    /// Compares the files of a snapshot; `LogEvent::SnapshotDamaged` follows if they are not both intact and equal.
    pub(super) fn compare(&self, group: GroupId, slot: Slot) {
        self.send(SnapshotJob::Compare(group, slot));
    }

    /// Sends `LogEvent::SnapshotDamaged`, unless the snapshot was replaced after the reader began at `since`. The new
    /// one may have the same slot, so the replica would count the damage twice, and conclude that the disk is failing.
    pub(super) fn report_damage(&self, group: GroupId, slot: Slot, since: Instant) {
        self.send(SnapshotJob::ReportDamage(group, slot, since));
    }

    /// See [`NodeStorage::inspect`](super::NodeStorage::inspect).
    pub(super) fn inspect(&self) {
        self.send(SnapshotJob::Inspect);
    }

    /// Adds a group without a snapshot.
    pub(super) fn add_group(&self, group: GroupId) {
        locked(&self.states).insert(group, SnapshotState::default());
    }

    /// Abandons the requests of a group and deletes its snapshots; returns when that is done.
    pub(super) fn remove_group(&self, group: GroupId) -> Result<(), LogClosed> {
        let (done, removed) = bounded(1);
        self.send(SnapshotJob::RemoveGroup(group, done));
        removed.recv().map_err(|_| LogClosed)
    }

    pub(super) fn states(&self) -> Vec<(GroupId, SnapshotState)> {
        let states = locked(&self.states);
        states.iter().map(|(group, state)| (*group, *state)).collect()
    }

    pub(super) fn sizes(&self) -> SnapshotSizes {
        SnapshotSizes(self.states.clone())
    }

    /// Ends the thread, and abandons an unfinished snapshot.
    pub(super) fn close(&self) {
        // If the thread has already ended, there is nothing to stop.
        let _ = self.queue.send(SnapshotJob::Close);
        let thread = locked(&self.thread).take();
        if let Some(thread) = thread {
            // A panic on that thread would have ended the process.
            let _ = thread.join();
        }
    }

    fn send(&self, work: SnapshotJob) {
        // Once the thread has ended, no caller waits for the result.
        let _ = self.queue.send(work);
    }
}

/// The size of each group's snapshot, updated while the thread runs.
pub(super) struct SnapshotSizes(States);

impl SnapshotSizes {
    /// The size in bytes; 0 if the group has no snapshot.
    pub(super) fn bytes(&self, group: GroupId) -> u64 {
        let states = locked(&self.0);
        states.get(&group).map_or(0, |state| state.bytes)
    }
}

/// Starts the thread. `lock` protects the directory until it has ended. A disk error ends the process.
pub(super) fn start(
    mut files: SnapshotFiles,
    cluster: ClusterId,
    states: BTreeMap<GroupId, SnapshotState>,
    volume: Arc<Volume>,
    lock: Arc<File>,
    sink: Arc<dyn Fn(LogEvent) + Send + Sync>,
) -> std::io::Result<SnapshotHandle> {
    let (queue, work) = unbounded();
    for (group, state) in &states {
        files.watch(*group, state.slot);
    }
    let states = Arc::new(Mutex::new(states));
    let thread = SnapshotThread {
        files,
        cluster,
        work,
        states: states.clone(),
        sink,
        waiting: VecDeque::new(),
        reads: VecDeque::new(),
        comparing: VecDeque::new(),
        current: None,
        finished: BTreeMap::new(),
        cleanup_at: None,
        budget: SpaceBudget::new(&volume, FreeSpace::kept_for_log),
        volume,
        postponed: BTreeMap::new(),
        abandoned: Vec::new(),
    };
    thread.update_reserve();
    let thread = std::thread::Builder::new().name("snapshot".into()).spawn(move || {
        let _guard = AbortOnPanic;
        let _lock = lock;
        // Only affects this thread. A failure would only slow down the others.
        let _ = rustix::process::nice(NICE);
        if let Err(error) = thread.run() {
            fail(&error);
        }
    })?;
    Ok(SnapshotHandle { queue, states, thread: Arc::new(Mutex::new(Some(thread))) })
}

struct SnapshotInProgress {
    group: GroupId,
    slot: Slot,
    writer: SnapshotWriter,
    begun: Instant,
    bytes: u64,
    /// When the next piece is due.
    next: Instant,
}

struct SnapshotThread {
    files: SnapshotFiles,
    cluster: ClusterId,
    work: Receiver<SnapshotJob>,
    states: States,
    sink: Arc<dyn Fn(LogEvent) + Send + Sync>,
    waiting: VecDeque<(GroupId, Snapshot)>,
    reads: VecDeque<Read>,
    comparing: VecDeque<SnapshotChecker>,
    current: Option<SnapshotInProgress>,
    /// When each group's last snapshot was completed and renamed into place.
    finished: BTreeMap<GroupId, Instant>,
    cleanup_at: Option<Instant>,
    volume: Arc<Volume>,
    /// The disk space that the current snapshot may use.
    budget: SpaceBudget,
    /// The groups whose last snapshot has failed.
    postponed: BTreeMap<GroupId, PostponedWrite>,
    /// The groups whose snapshot was abandoned. Their replicas retry at once, so they are only notified at the next
    /// inspection.
    abandoned: Vec<GroupId>,
}

impl SnapshotThread {
    fn run(mut self) -> Result<(), StorageError> {
        while self.receive()? {
            while let Some(read) = self.reads.pop_front() {
                self.read(&read)?;
            }
            self.compare()?;
            for (group, slot) in std::mem::take(&mut self.files.damaged) {
                (self.sink)(LogEvent::SnapshotDamaged(group, slot));
            }
            self.write()?;
            let writing = self.current.as_ref().map(|current| (current.group, current.slot));
            if self.cleanup_at.take_if(|at| *at <= Instant::now()).is_some() && self.files.remove_orphans(writing)? {
                self.cleanup_at = Some(Instant::now() + CLEANUP_DELAY);
            }
        }
        Ok(())
    }

    /// Takes all waiting requests, or waits for one if there is nothing to do. Returns false at the end.
    fn receive(&mut self) -> Result<bool, StorageError> {
        let writes = self.current.as_ref().map(|current| current.next);
        let compares = (!self.comparing.is_empty()).then(Instant::now);
        let first = match compares.or(writes).or((!self.waiting.is_empty()).then(Instant::now)).or(self.cleanup_at) {
            Some(deadline) => self.work.recv_deadline(deadline),
            None => self.work.recv().map_err(|_| RecvTimeoutError::Disconnected),
        };
        let mut next = match first {
            Ok(work) => Some(work),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => return Ok(false),
        };
        while let Some(work) = next {
            match work {
                SnapshotJob::Write(group, _) if self.postponed.get(&group).is_some_and(|last| !last.is_due()) => {
                    self.abandoned.push(group);
                }
                SnapshotJob::Inspect => self.inspect(),
                SnapshotJob::Write(group, snapshot) => self.waiting.push_back((group, snapshot)),
                SnapshotJob::Read(read) => self.reads.push_back(read),
                SnapshotJob::Compare(group, slot) => {
                    self.comparing.push_back(SnapshotChecker::new(SnapshotName { cluster: self.cluster, group, slot }));
                }
                SnapshotJob::ReportDamage(group, slot, since) => {
                    if self.finished.get(&group) < Some(&since) {
                        self.files.damaged.insert((group, slot));
                    }
                }
                SnapshotJob::RemoveGroup(group, done) => {
                    self.remove_group(group)?;
                    // The caller is gone if the node stops.
                    let _ = done.send(());
                }
                SnapshotJob::Close => return Ok(false),
            }
            next = self.work.try_recv().ok();
        }
        Ok(true)
    }

    fn inspect(&mut self) {
        for (group, number) in history_file::inspect(&self.files.layout) {
            (self.sink)(LogEvent::HistoryDamaged(group, number));
        }
        self.files.inspect();
        for group in self.abandoned.drain(..) {
            (self.sink)(LogEvent::SnapshotAbandoned(group));
        }
    }

    fn remove_group(&mut self, group: GroupId) -> Result<(), StorageError> {
        self.postponed.remove(&group);
        self.abandoned.retain(|of| *of != group);
        self.waiting.retain(|(of, _)| *of != group);
        self.reads.retain(|read| read.group != group);
        self.comparing.retain(|checker| checker.name().group != group);
        self.current.take_if(|current| current.group == group);
        locked(&self.states).remove(&group);
        self.update_reserve();
        self.files.remove_group(group, self.current.as_ref().map(|current| (current.group, current.slot)))
    }

    fn read(&mut self, read: &Read) -> Result<(), StorageError> {
        let Read { group, slot, offset } = *read;
        let piece = match file::read(&mut self.files, group, slot, offset) {
            // Reading history rows creates a hard link to their file, which can fail. The peer asks again, or asks
            // another replica.
            Err(error) if error.is_disk_full() || error.is_not_found() => None,
            piece => piece?,
        };
        (self.sink)(LogEvent::SnapshotRead { group, slot, offset, piece });
        Ok(())
    }

    /// Compares the next chunk of a snapshot and its mirror.
    fn compare(&mut self) -> Result<(), StorageError> {
        let Some(checker) = self.comparing.front_mut() else { return Ok(()) };
        let SnapshotName { group, slot, .. } = checker.name();
        let verdict = checker.step(&mut |copy, at, into| self.files.read_snapshot((group, slot, copy), at, into))?;
        if let Some(verdict) = verdict {
            self.comparing.pop_front();
            if verdict.is_damaged() {
                self.files.damaged.insert((group, slot));
            }
        }
        Ok(())
    }

    /// Continues the current snapshot, or begins the next. Abandons it if the disk is full, or its files were deleted.
    fn write(&mut self) -> Result<(), StorageError> {
        let current = self.current.as_ref().map(|current| (current.group, current.slot));
        let next = || self.waiting.front().map(|(group, snapshot)| (*group, snapshot.slot()));
        let Some((group, slot)) = current.or_else(next) else { return Ok(()) };
        let Err(error) = self.write_piece() else { return Ok(()) };
        self.postponed.insert(group, self.budget.clone().postpone(error)?);
        self.current = None;
        self.files.abandon(group)?;
        if locked(&self.states).get(&group).is_some_and(|last| last.slot < slot) {
            // One of its files may already have been renamed into place, and the log would never delete it.
            self.files.layout.remove_snapshot(group, slot)?;
            self.volume.retry_until_written(|| self.files.layout.sync_snapshots())?;
        }
        self.cleanup_at = Some(Instant::now());
        self.update_state(group, |state| state.writing = false);
        self.abandoned.push(group);
        Ok(())
    }

    /// Writes the next piece, if it is due.
    fn write_piece(&mut self) -> Result<(), StorageError> {
        if self.current.is_none() {
            let Some((group, snapshot)) = self.waiting.pop_front() else { return Ok(()) };
            self.current = Some(self.begin(group, snapshot)?);
        }
        let now = Instant::now();
        let Some(current) = self.current.as_mut().filter(|current| current.next <= now) else { return Ok(()) };
        let written = if let Some(file) = current.writer.next_file() {
            let mut synced = self.files.link(current.group, current.slot, &*file)?;
            for _ in 1..LINKS_AT_ONCE {
                if synced > 0 {
                    break;
                }
                let Some(file) = current.writer.next_file() else { break };
                synced = self.files.link(current.group, current.slot, &*file)?;
            }
            synced
        } else if let Some(piece) = current.writer.next_piece() {
            let bytes = SnapshotWriter::COPIES * piece.len() as u64;
            self.budget.take(bytes)?;
            self.files.append_snapshot(current.group, &piece)?;
            current.bytes += bytes;
            bytes
        } else {
            return self.finish();
        };
        let pause = Duration::from_secs_f64(written as f64 / MAX_WRITE_RATE as f64);
        current.next = Instant::now() + pause.max(now.elapsed());
        Ok(())
    }

    fn begin(&mut self, group: GroupId, snapshot: Snapshot) -> Result<SnapshotInProgress, StorageError> {
        let slot = snapshot.slot();
        self.postponed.remove(&group);
        self.budget = SpaceBudget::new(&self.volume, FreeSpace::kept_for_log);
        let writer = SnapshotWriter::begin(&mut self.files, self.cluster, group, snapshot)?;
        self.update_state(group, |state| state.writing = true);
        let now = Instant::now();
        Ok(SnapshotInProgress { group, slot, writer, begun: now, bytes: 0, next: now })
    }

    fn finish(&mut self) -> Result<(), StorageError> {
        let Some(SnapshotInProgress { group, slot, begun, bytes, writer, .. }) = self.current.take() else {
            return Ok(());
        };
        if writer.is_abandoned() {
            self.files.abandon(group)?;
            self.update_state(group, |state| state.writing = false);
            (self.sink)(LogEvent::SnapshotAbandoned(group));
            return Ok(());
        }
        self.files.finish_snapshot(group, slot)?;
        self.finished.insert(group, Instant::now());
        self.comparing.retain(|checker| checker.name().group != group);
        self.cleanup_at = Some(Instant::now() + CLEANUP_DELAY);
        let took = begun.elapsed();
        tracing::info!(%group, %slot, bytes, millis = took.as_millis() as u64, "snapshot written");
        self.update_state(group, |state| {
            *state = SnapshotState { slot, bytes, took, written: state.written + 1, writing: false };
        });
        self.update_reserve();
        (self.sink)(LogEvent::Snapshotted { group, slot, bytes });
        Ok(())
    }

    /// Reports the total size of the snapshots to the volume, whose reserve depends on it.
    fn update_reserve(&self) {
        let states = locked(&self.states);
        self.volume.set_snapshot_bytes(states.values().map(|state| state.bytes).sum());
    }

    fn update_state(&self, group: GroupId, change: impl FnOnce(&mut SnapshotState)) {
        change(locked(&self.states).entry(group).or_default());
    }
}
