//! The interface through which the protocol roles use the log thread and the other storage threads.
//!
//! Appends are limited by *credit*, a budget of bytes: each append takes credit for its size, and the log thread
//! returns it once the records are written.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::thread::JoinHandle;
use std::time::SystemTime;

use crossbeam_channel::bounded;
use drachma_actors::role::FreeSpace;
use drachma_ledger::lsm::StorageTask;
use drachma_ledger::scrub::{FileInventory, ScrubStatus};
use drachma_ledger::snapshot::Snapshot;
use drachma_ledger::wal::store::DamagedFile;
use drachma_protocol::durable::PersistToken;
use drachma_protocol::ids::{GroupId, Incarnation, Slot};
use drachma_protocol::log::record::{RecoveredLog, WalRecord};
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::time::{Date, Span};

use super::StoredAccess;
use super::fatal::{cannot_start, fail};
use super::files::DataLayout;
use super::history::HistoryHandle;
use super::metadata::MetadataFiles;
use super::scrub::ScrubHandle;
use super::shared::{AppendRequest, CREDIT, FetchRequest, LogQueue, LogRequest, SharedLogState, count};
use super::snapshot_thread::SnapshotHandle;
use super::volume::Volume;
use super::{LogAge, LogEvent, NodeDamage, SnapshotState, StorageError, aside, identity, quarantine};

/// Sends requests to the threads of a data directory. Cheap to clone. Only the methods that say so block.
#[derive(Clone)]
pub struct LogHandle {
    pub(super) queue: LogQueue,
    pub(super) directory: Arc<OpenDirectory>,
    pub(super) shared: Arc<SharedLogState>,
    pub(super) snapshots: SnapshotHandle,
    pub(super) history: HistoryHandle,
    pub(super) scrubber: Option<ScrubHandle>,
    pub(super) thread: Arc<Mutex<Option<JoinHandle<()>>>>,
}

/// The log's queue is full, or the log is closed: retry later.
#[derive(Debug)]
pub struct LogFull;

/// The log is closed, because the node stops.
#[derive(Debug)]
pub struct LogClosed;

/// The disk space of a node in bytes.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct DiskSpace {
    /// The size of the log's segments.
    pub log: u64,
    /// The space that is still available on their file system.
    pub free: u64,
    /// The size of that file system.
    pub total: u64,
    /// See [`FreeSpace::reserve`].
    pub reserve: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct LogProgress {
    /// The number of batches of records that it has completed.
    pub batches: u64,
    /// Whether records are queued or being written.
    pub is_busy: bool,
}

pub(super) struct OpenDirectory {
    pub(super) layout: DataLayout,
    pub(super) metadata: Arc<MetadataFiles>,
    /// Weak, so that a remaining handle does not keep a closed directory locked.
    pub(super) lock: Weak<File>,
    pub(super) volume: Arc<Volume>,
    pub(super) damage: NodeDamage,
}

impl LogHandle {
    /// Starts the scrubber, which reads the history within `every`, and runs until the log is closed. It passes the
    /// findings that concern a replica to `sink`.
    pub fn with_scrubber(self, every: Span, sink: Arc<dyn Fn(LogEvent) + Send + Sync>) -> LogHandle {
        let scrubber = ScrubHandle::start(self.clone(), every, sink);
        LogHandle { scrubber: Some(scrubber.unwrap_or_else(|error| cannot_start("scrub", &error))), ..self }
    }

    /// The files that the log needs now. Blocks.
    pub(super) fn inventory(&self) -> Result<FileInventory, LogClosed> {
        let (done, inventory) = bounded(1);
        self.queue.send(LogRequest::Inventory(done))?;
        inventory.recv().map_err(|_| LogClosed)
    }

    /// The progress of the scrubber, if it runs.
    pub fn scrub_status(&self) -> Option<ScrubStatus> {
        self.scrubber.as_ref().map(ScrubHandle::status)
    }

    /// Makes the scrubber read everything once more, at full speed.
    pub fn scrub_now(&self) {
        if let Some(scrubber) = &self.scrubber {
            scrubber.scrub_now();
        }
    }

    /// The damage of the files that belong to no single replica.
    pub fn damage(&self) -> &NodeDamage {
        &self.directory.damage
    }

    /// Replaces the cluster map, and blocks until that is durable. One call at a time. A disk error ends the process.
    ///
    /// # Errors
    /// If the log is closed.
    pub fn save_map(&self, map: &ClusterMap) -> Result<(), LogClosed> {
        let OpenDirectory { metadata, lock, volume, .. } = &*self.directory;
        let _lock = lock.upgrade().ok_or(LogClosed)?;
        *self.shared.placement() = map.placement_group().map(|fact| fact.group);
        volume.retry_until_written(|| metadata.save_map(map)).unwrap_or_else(|error| fail(&error));
        // The new map may allow the log to upgrade its format. If the log is closed, its next start checks that.
        let _ = self.queue.send(LogRequest::MapSaved);
        Ok(())
    }

    /// Requests the repair of a damaged log file, unless the damage is known or the file is no longer needed.
    pub fn report_damage(&self, file: DamagedFile) {
        // If the log is closed, its next start finds the damage.
        let _ = self.queue.send(LogRequest::ReportDamage(file));
    }

    /// Queues a [step of erasure](drachma_ledger::wal::store::WalStore::erase), which may cause
    /// `LogEvent::SnapshotDue`. Returns the age of the log after the last completed step.
    pub fn erase(&self, now: Date, period: Span, is_urgent: bool) -> Option<LogAge> {
        // If the log is closed, its next start continues.
        let _ = self.queue.send(LogRequest::Erase { now, period, is_urgent });
        *self.shared.age()
    }

    /// The access list and the denials on the disk.
    pub fn access(&self) -> StoredAccess {
        self.directory.metadata.access()
    }

    /// Changes the access list or the denials, and blocks until that is durable. A disk error ends the process.
    ///
    /// # Errors
    /// If the log is closed.
    pub fn change_access(&self, change: impl FnOnce(&mut StoredAccess)) -> Result<(), LogClosed> {
        let _lock = self.directory.lock.upgrade().ok_or(LogClosed)?;
        // A second attempt only writes what the first one has changed in memory.
        let mut change = Some(change);
        let mut once = |stored: &mut StoredAccess| change.take().map_or((), |change| change(stored));
        self.directory
            .volume
            .retry_until_written(|| self.directory.metadata.change_access(&mut once))
            .map_err(|error| fail(&error))
    }

    /// Whether the node writes mirrors and a summary. [`save_map`](Self::save_map) may make it true, which it then
    /// stays.
    pub fn has_mirrors(&self) -> bool {
        self.directory.metadata.has_mirrors()
    }

    /// Repairs a `damaged` copy of `identity` or `map`: writes all of them again from memory, and blocks until that is
    /// durable. A disk error ends the process.
    ///
    /// # Errors
    /// If the log is closed.
    pub fn repair_metadata_file(&self, damaged: &Path) -> Result<(), LogClosed> {
        let _lock = self.directory.lock.upgrade().ok_or(LogClosed)?;
        self.directory.damage.record_found(damaged);
        self.directory
            .volume
            .retry_until_written(|| self.directory.metadata.rewrite())
            .unwrap_or_else(|error| fail(&error));
        self.directory.damage.record_repaired(damaged);
        Ok(())
    }

    /// Creates an empty replica, and blocks until that is durable. The log must not have the group. The replica gets a
    /// new incarnation, so that it cannot vote in the name of an earlier one whose promises it lacks.
    ///
    /// # Errors
    /// If the log is closed.
    pub fn create_replica(&self, group: GroupId, is_witness: bool) -> Result<RecoveredLog, LogClosed> {
        let incarnation = Incarnation::new(identity::random_id().unwrap_or_else(|error| fail(&error)), is_witness);
        let (done, created) = bounded(1);
        self.queue.send(LogRequest::CreateReplica(group, incarnation, done))?;
        self.snapshots.add_group(group);
        created.recv().map_err(|_| LogClosed)
    }

    /// Links the files of a stopped replica into `aside`, and blocks until that is durable. Returns their directory if
    /// it is to be kept: the replica has entries, and its removal is not confirmed.
    ///
    /// # Errors
    /// If the log is closed.
    pub fn move_aside(&self, group: GroupId, is_confirmed: bool) -> Result<Option<PathBuf>, LogClosed> {
        let (done, moved) = bounded(1);
        self.queue.send(LogRequest::MoveAside { group, is_confirmed, done })?;
        moved.recv().map_err(|_| LogClosed)
    }

    /// Deletes the files in `aside` that are not to be kept. Blocks.
    ///
    /// # Errors
    /// If the log is closed.
    pub fn delete_confirmed(&self) -> Result<(), LogClosed> {
        let _lock = self.directory.lock.upgrade().ok_or(LogClosed)?;
        if let Err(error) = aside::delete_confirmed(&self.directory.layout) {
            tracing::warn!(%error, "cannot delete the files of a replica that has left; the next start tries again");
        }
        Ok(())
    }

    /// Records that applying an entry has panicked, and blocks until that is durable. Returns whether the replica is
    /// quarantined from its next start on.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn record_panic(&self, group: GroupId, slot: Slot) -> Result<bool, StorageError> {
        quarantine::record_panic(&self.directory.layout, group, slot)
    }

    /// The slot from which a replica must apply nothing, if it is quarantined. Blocks.
    pub fn quarantined(&self, group: GroupId) -> Option<Slot> {
        quarantine::slot(&self.directory.layout, group)
    }

    /// Gives a quarantined replica one more attempt, and blocks until that is durable. A disk error ends the process.
    ///
    /// # Errors
    /// If the log is closed.
    pub fn end_quarantine(&self, group: GroupId) -> Result<(), LogClosed> {
        let _lock = self.directory.lock.upgrade().ok_or(LogClosed)?;
        self.directory
            .volume
            .retry_until_written(|| quarantine::end(&self.directory.layout, group))
            .map_err(|error| fail(&error))
    }

    /// Deletes a stopped replica with its snapshots, and blocks until that is durable. Afterwards the only events of
    /// the group are [`TaskDone`](super::LogEvent::TaskDone), which are harmless to a later replica.
    ///
    /// # Errors
    /// If the log is closed.
    pub fn delete_replica(&self, group: GroupId) -> Result<(), LogClosed> {
        // The log first, because it must not begin at a deleted snapshot. After a crash, opening it deletes the rest.
        let (done, deleted) = bounded(1);
        self.queue.send(LogRequest::DeleteReplica(group, done))?;
        deleted.recv().map_err(|_| LogClosed)?;
        if self.directory.layout.copied_history(group).exists() {
            // As a task, so that it follows the replica's last write.
            self.history.run_task(group, StorageTask::clear_copies());
        }
        self.snapshots.remove_group(group)
    }

    /// Measures the disk space, which may block; `None` if that fails.
    pub fn space(&self) -> Option<DiskSpace> {
        let total = self.directory.volume.measure()?;
        let FreeSpace { free, reserve } = self.free_space();
        let segments = fs::read_dir(self.directory.layout.log()).ok()?;
        let log = segments.filter_map(|entry| Some(entry.ok()?.metadata().ok()?.len())).sum();
        Some(DiskSpace { log, free, total, reserve })
    }

    /// The free space as of the last [`space`](Self::space), or of the last writes.
    pub fn free_space(&self) -> FreeSpace {
        self.directory.volume.space()
    }

    /// Asks the storage threads to find and repair files that another program has deleted or changed. Call it every
    /// second.
    pub fn inspect(&self) {
        // If the log is closed, its next start finds them.
        let _ = self.queue.send(LogRequest::Inspect);
        self.snapshots.inspect();
    }

    /// Blocks until the disk has completed a small write. Changes no data.
    pub fn probe(&self) {
        let Some(lock) = self.directory.lock.upgrade() else { return };
        // Only the time matters: the log's own writes detect errors.
        let _ = lock.set_modified(SystemTime::now()).and_then(|()| lock.sync_all());
    }

    pub fn progress(&self) -> LogProgress {
        LogProgress { batches: self.shared.batches.load(Ordering::Relaxed), is_busy: self.credit() < CREDIT }
    }

    /// Queues records of a group; completed by `LogEvent::Persisted`. Tokens of a group must be ascending.
    ///
    /// # Errors
    /// If there is not enough credit. Nothing was queued.
    pub fn append(&self, group: GroupId, token: PersistToken, records: Vec<WalRecord>) -> Result<(), LogFull> {
        self.enqueue(group, token, records)?;
        self.wake();
        Ok(())
    }

    /// Makes the log thread write the queued records.
    pub(crate) fn wake(&self) {
        self.queue.wake();
    }

    /// The same as `append`, but the records may wait until `wake` is called, and share a sync with later ones.
    pub(crate) fn enqueue(&self, group: GroupId, token: PersistToken, records: Vec<WalRecord>) -> Result<(), LogFull> {
        let cost = cost(&records);
        if !self.shared.take_credit(cost) {
            count(&self.shared.counters.refused, 1);
            return Err(LogFull);
        }
        self.queue.requests.send(LogRequest::Append(AppendRequest { group, token, records, cost })).map_err(|_| {
            self.shared.return_credit(cost);
            LogFull
        })
    }

    /// Requests the entries in `[from, until)`, about `bytes` of them; completed by `LogEvent::Fetched`. Sees
    /// everything appended before.
    pub fn fetch(&self, group: GroupId, from: Slot, until: Slot, bytes: usize) {
        // Once the log is closed, no caller waits for the result.
        let _ = self.queue.send(LogRequest::Fetch(FetchRequest { group, from, until, bytes, after: None }));
    }

    /// Begins to write a snapshot in the background; completed by `LogEvent::Snapshotted`. At most one per group at a
    /// time.
    pub fn snapshot(&self, group: GroupId, snapshot: Snapshot) {
        self.snapshots.write(group, snapshot);
    }

    /// Requests the piece of a snapshot at an offset; completed by `LogEvent::SnapshotRead`, in the order of the
    /// requests. At most 16 per group at a time.
    pub fn read_snapshot(&self, group: GroupId, slot: Slot, offset: u64) {
        self.snapshots.read(group, slot, offset);
    }

    /// Compares the files of a snapshot in the background. `LogEvent::SnapshotDamaged` follows unless they are intact
    /// and equal.
    pub fn compare_snapshot(&self, group: GroupId, slot: Slot) {
        self.snapshots.compare(group, slot);
    }

    /// Begins a task on a group's history in the background; completed by `LogEvent::TaskDone`.
    pub fn run_task(&self, group: GroupId, task: StorageTask) {
        self.history.run_task(group, task);
    }

    /// Asks the history threads to return their free memory to the operating system, after their current tasks.
    pub(crate) fn release_memory(&self) {
        self.history.release_memory();
    }

    pub fn snapshots(&self) -> Vec<(GroupId, SnapshotState)> {
        self.snapshots.states()
    }

    /// The number of bytes that can still be queued. A larger request is refused, unless nothing else is in progress.
    pub fn credit(&self) -> usize {
        self.shared.credit()
    }

    /// The log's counters since the start, by name; times in microseconds. Only `log_segments_used` may decrease.
    pub fn counters(&self) -> Vec<(&'static str, u64)> {
        self.shared.counters.by_name()
    }

    /// The histogram of sync durations since the start: upper bounds in microseconds, each with the number of syncs up
    /// to it and above the previous one. `log_syncs` also includes those above all bounds.
    pub fn sync_times(&self) -> Vec<(u64, u64)> {
        self.shared.syncs.counts()
    }

    /// Abandons an unfinished snapshot, writes everything queued, marks the log as closed gracefully, and ends the
    /// threads. Afterwards all handles refuse requests. Must not be called from the sink, which runs on that thread.
    pub fn close(self) {
        self.directory.volume.stop_waiting();
        if let Some(scrubber) = &self.scrubber {
            scrubber.close();
        }
        self.snapshots.close();
        self.history.close();
        // If the thread has already ended, there is nothing left to write.
        let _ = self.queue.send(LogRequest::Close);
        self.join();
    }

    /// Ends the thread without closing the log gracefully.
    #[cfg(test)]
    pub(super) fn crash(self) {
        self.snapshots.close();
        self.history.close();
        let _ = self.queue.send(LogRequest::Crash);
        self.join();
    }

    fn join(&self) {
        let thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(thread) = thread {
            // A panic on that thread would have ended the process.
            let _ = thread.join();
        }
    }
}

/// The approximate size of records in memory and on disk. Never zero, so that the credit also limits their number.
fn cost(records: &[WalRecord]) -> usize {
    const REQUEST: usize = 128;
    const ENTRY: usize = 64;
    let entries = |entries: &[bytes::Bytes]| entries.iter().map(|entry| ENTRY + entry.len()).sum::<usize>();
    let record = |record: &WalRecord| match record {
        WalRecord::Accept(accept) => ENTRY + accept.entry.len(),
        WalRecord::Synchronise(synchronise) => ENTRY + entries(&synchronise.entries),
        WalRecord::Learn(learn) => ENTRY + entries(&learn.entries),
        WalRecord::Base(base) => ENTRY + entries(&base.tail),
        WalRecord::Promise(_)
        | WalRecord::Chosen(_)
        | WalRecord::Doubt(_)
        | WalRecord::Snapshot(_)
        | WalRecord::Remember(_)
        | WalRecord::Neighbours(_)
        | WalRecord::Claims(_)
        | WalRecord::Skip(_) => ENTRY,
    };
    REQUEST + records.iter().map(record).sum::<usize>()
}
