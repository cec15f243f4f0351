//! Passes the node's requests to the log thread and the other storage threads.
//!
//! Appends are limited by *credit*, a budget of bytes: each append takes credit for its size, and the log thread
//! returns it once the records are written.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime};

use crossbeam_channel::bounded;
use drachma_actors::role::FreeSpace;
use drachma_ledger::lsm::StorageTask;
use drachma_ledger::scrub::{FileInventory, ScrubStatus};
use drachma_ledger::snapshot::Snapshot;
use drachma_ledger::wal::store::DamagedFile;
use drachma_protocol::durable::PersistToken;
use drachma_protocol::ids::{GroupId, Incarnation, Slot};
use drachma_protocol::log::record::{RecoveredLog, WalRecord};
use drachma_protocol::message::damage::DamageStatus;
use drachma_protocol::placement::access::AccessList;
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
use super::{LogAge, LogEvent, NodeDamage, NodeStorage, SnapshotState, StorageError, aside, identity, quarantine};
use crate::process::locked;

/// The [`NodeStorage`] of a data directory. Cheap to clone.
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

    /// Requests the repair of a damaged log file, unless the damage is known or the file is no longer needed.
    pub fn report_damage(&self, file: DamagedFile) {
        // If the log is closed, its next start finds the damage.
        let _ = self.queue.send(LogRequest::ReportDamage(file));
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

    /// Whether the node writes mirrors and a summary. [`save_map`](NodeStorage::save_map) may make it true, which it
    /// then stays.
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

    /// [Queues](NodeStorage::enqueue) records, and wakes the log thread.
    ///
    /// # Errors
    /// If there is not enough credit. Nothing was queued.
    pub fn append(&self, group: GroupId, token: PersistToken, records: Vec<WalRecord>) -> Result<(), LogFull> {
        self.enqueue(group, token, records)?;
        self.wake();
        Ok(())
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
        let thread = locked(&self.thread).take();
        if let Some(thread) = thread {
            // A panic on that thread would have ended the process.
            let _ = thread.join();
        }
    }
}

impl NodeStorage for LogHandle {
    fn enqueue(&self, group: GroupId, token: PersistToken, records: Vec<WalRecord>) -> Result<(), LogFull> {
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

    fn wake(&self) {
        self.queue.wake();
    }

    fn fetch(&self, group: GroupId, from: Slot, until: Slot, bytes: usize) {
        // Once the log is closed, no caller waits for the result.
        let _ = self.queue.send(LogRequest::Fetch(FetchRequest { group, from, until, bytes, after: None }));
    }

    fn snapshot(&self, group: GroupId, snapshot: Snapshot) {
        self.snapshots.write(group, snapshot);
    }

    fn read_snapshot(&self, group: GroupId, slot: Slot, offset: u64) {
        self.snapshots.read(group, slot, offset);
    }

    fn compare_snapshot(&self, group: GroupId, slot: Slot) {
        self.snapshots.compare(group, slot);
    }

    fn run_task(&self, group: GroupId, task: StorageTask) {
        self.history.run_task(group, task);
    }

    fn release_memory(&self) {
        self.history.release_memory();
    }

    fn snapshots(&self) -> Vec<(GroupId, SnapshotState)> {
        self.snapshots.states()
    }

    fn credit(&self) -> usize {
        self.shared.credit()
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        self.shared.counters.by_name()
    }

    fn sync_times(&self) -> Vec<(u64, u64)> {
        self.shared.syncs.counts()
    }

    fn set_min_sync_time(&self, time: Duration) {
        self.shared.min_sync_micros.store(time.as_micros() as u64, Ordering::Relaxed);
    }

    fn save_map(&self, map: &ClusterMap) -> Result<(), LogClosed> {
        let OpenDirectory { metadata, lock, volume, .. } = &*self.directory;
        let _lock = lock.upgrade().ok_or(LogClosed)?;
        *self.shared.placement() = map.placement_group().map(|fact| fact.group);
        volume.retry_until_written(|| metadata.save_map(map)).unwrap_or_else(|error| fail(&error));
        // The new map may allow the log to upgrade its format. If the log is closed, its next start checks that.
        let _ = self.queue.send(LogRequest::MapSaved);
        Ok(())
    }

    fn access(&self) -> StoredAccess {
        self.directory.metadata.access()
    }

    fn save_access(&self, list: Arc<AccessList>) -> Result<(), LogClosed> {
        self.change_access(|stored| stored.list = Some(list))
    }

    fn save_denial(&self, denial: String) -> Result<(), LogClosed> {
        self.change_access(|stored| {
            stored.denials.retain(|known| *known != denial);
            stored.denials.push(denial);
        })
    }

    fn create_replica(&self, group: GroupId, is_witness: bool) -> Result<RecoveredLog, LogClosed> {
        let incarnation = Incarnation::new(identity::random_id().unwrap_or_else(|error| fail(&error)), is_witness);
        let (done, created) = bounded(1);
        self.queue.send(LogRequest::CreateReplica(group, incarnation, done))?;
        self.snapshots.add_group(group);
        created.recv().map_err(|_| LogClosed)
    }

    fn delete_replica(&self, group: GroupId) -> Result<(), LogClosed> {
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

    fn move_aside(&self, group: GroupId, is_confirmed: bool) -> Result<Option<PathBuf>, LogClosed> {
        let (done, moved) = bounded(1);
        self.queue.send(LogRequest::MoveAside { group, is_confirmed, done })?;
        moved.recv().map_err(|_| LogClosed)
    }

    fn delete_confirmed(&self) -> Result<(), LogClosed> {
        let _lock = self.directory.lock.upgrade().ok_or(LogClosed)?;
        if let Err(error) = aside::delete_confirmed(&self.directory.layout) {
            tracing::warn!(%error, "cannot delete the files of a replica that has left; the next start tries again");
        }
        Ok(())
    }

    fn record_panic(&self, group: GroupId, slot: Slot) -> Result<bool, StorageError> {
        quarantine::record_panic(&self.directory.layout, group, slot)
    }

    fn quarantined(&self, group: GroupId) -> Option<Slot> {
        quarantine::slot(&self.directory.layout, group)
    }

    fn end_quarantine(&self, group: GroupId) -> Result<(), LogClosed> {
        let _lock = self.directory.lock.upgrade().ok_or(LogClosed)?;
        self.directory
            .volume
            .retry_until_written(|| quarantine::end(&self.directory.layout, group))
            .map_err(|error| fail(&error))
    }

    fn space(&self) -> Option<DiskSpace> {
        let total = self.directory.volume.measure()?;
        let FreeSpace { free, reserve } = self.free_space();
        let segments = fs::read_dir(self.directory.layout.log()).ok()?;
        let log = segments.filter_map(|entry| Some(entry.ok()?.metadata().ok()?.len())).sum();
        Some(DiskSpace { log, free, total, reserve })
    }

    fn probe(&self) {
        let Some(lock) = self.directory.lock.upgrade() else { return };
        // Only the time matters: the log's own writes detect errors.
        let _ = lock.set_modified(SystemTime::now()).and_then(|()| lock.sync_all());
    }

    fn inspect(&self) {
        // If the log is closed, its next start finds them.
        let _ = self.queue.send(LogRequest::Inspect);
        self.snapshots.inspect();
    }

    fn damage(&self) -> DamageStatus {
        self.directory.damage.status()
    }

    fn scrub_status(&self) -> Option<ScrubStatus> {
        self.scrubber.as_ref().map(ScrubHandle::status)
    }

    fn scrub_now(&self) {
        if let Some(scrubber) = &self.scrubber {
            scrubber.scrub_now();
        }
    }

    fn erase(&self, now: Date, period: Span, is_urgent: bool) -> Option<LogAge> {
        // If the log is closed, its next start continues.
        let _ = self.queue.send(LogRequest::Erase { now, period, is_urgent });
        *self.shared.age()
    }

    fn progress(&self) -> LogProgress {
        LogProgress { batches: self.shared.batches.load(Ordering::Relaxed), is_busy: self.credit() < CREDIT }
    }

    fn free_space(&self) -> FreeSpace {
        self.directory.volume.space()
    }

    fn close(&self) {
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
