//! The interface through which a running node uses its storage.

use std::path::PathBuf;
use std::sync::Arc;

use drachma_actors::role::FreeSpace;
use drachma_ledger::lsm::StorageTask;
use drachma_ledger::scrub::ScrubStatus;
use drachma_ledger::snapshot::Snapshot;
use drachma_protocol::durable::PersistToken;
use drachma_protocol::ids::{GroupId, Slot};
use drachma_protocol::log::record::{RecoveredLog, WalRecord};
use drachma_protocol::message::damage::DamageStatus;
use drachma_protocol::placement::access::AccessList;
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::time::{Date, Span};

use super::{DiskSpace, LogAge, LogClosed, LogFull, LogHandle, LogProgress, SnapshotState, StorageError, StoredAccess};

/// Implemented by [`LogHandle`], and by a log in memory for tests.
pub(crate) trait NodeStorage: Send + Sync {
    /// Queues records; completed by `Persisted`, but perhaps only after [`wake`](NodeStorage::wake).
    ///
    /// # Errors
    /// If the queue is full. Nothing was queued.
    fn append(&self, group: GroupId, token: PersistToken, records: Vec<WalRecord>) -> Result<(), LogFull>;
    /// Begins to write the queued records.
    fn wake(&self);
    /// Requests entries; completed by `Fetched`.
    fn fetch(&self, group: GroupId, from: Slot, until: Slot, bytes: usize);
    /// Begins to write a snapshot; completed by `Snapshotted`.
    fn snapshot(&self, group: GroupId, snapshot: Snapshot);
    /// Requests a piece of a snapshot; completed by `SnapshotRead`.
    fn read_snapshot(&self, group: GroupId, slot: Slot, offset: u64);
    /// See [`LogHandle::compare_snapshot`].
    fn compare_snapshot(&self, _group: GroupId, _slot: Slot) {}
    /// Begins a task on a group's history; completed by `TaskDone`.
    fn run_task(&self, group: GroupId, task: StorageTask);
    /// See [`LogHandle::release_memory`].
    fn release_memory(&self) {}
    fn snapshots(&self) -> Vec<(GroupId, SnapshotState)> {
        Vec::new()
    }
    /// The number of bytes that can still be queued.
    fn credit(&self) -> usize;
    /// Its counters since the start, by name; times in microseconds.
    fn counters(&self) -> Vec<(&'static str, u64)> {
        Vec::new()
    }
    /// The durations of its syncs; see [`LogHandle::sync_times`].
    fn sync_times(&self) -> Vec<(u64, u64)> {
        Vec::new()
    }
    /// Replaces the cluster map. Blocks; see [`LogHandle::save_map`].
    fn save_map(&self, map: &ClusterMap) -> Result<(), LogClosed>;
    /// See [`LogHandle::access`].
    fn access(&self) -> StoredAccess {
        StoredAccess::default()
    }
    /// Replaces the stored access list. Blocks; see [`LogHandle::change_access`].
    fn save_access(&self, _list: Arc<AccessList>) -> Result<(), LogClosed> {
        Ok(())
    }
    /// Adds a denial. Blocks in the same way.
    fn save_denial(&self, _denial: String) -> Result<(), LogClosed> {
        Ok(())
    }
    /// Creates an empty replica. Blocks; see [`LogHandle::create_replica`].
    fn create_replica(&self, group: GroupId, is_witness: bool) -> Result<RecoveredLog, LogClosed>;
    /// Deletes a replica. Blocks; see [`LogHandle::delete_replica`].
    fn delete_replica(&self, group: GroupId) -> Result<(), LogClosed>;
    /// Moves a replica aside. Blocks; see [`LogHandle::move_aside`].
    fn move_aside(&self, _group: GroupId, is_confirmed: bool) -> Result<Option<PathBuf>, LogClosed> {
        Ok((!is_confirmed).then(PathBuf::new))
    }
    /// Blocks; see [`LogHandle::delete_confirmed`].
    fn delete_confirmed(&self) -> Result<(), LogClosed> {
        Ok(())
    }
    /// Blocks; see [`LogHandle::record_panic`].
    fn record_panic(&self, _group: GroupId, _slot: Slot) -> Result<bool, StorageError> {
        Ok(false)
    }
    /// Blocks; see [`LogHandle::quarantined`].
    fn quarantined(&self, _group: GroupId) -> Option<Slot> {
        None
    }
    /// Blocks; see [`LogHandle::end_quarantine`].
    fn end_quarantine(&self, _group: GroupId) -> Result<(), LogClosed> {
        Ok(())
    }
    /// Measures the disk space. Blocks.
    fn space(&self) -> Option<DiskSpace> {
        None
    }
    /// Blocks until the disk has completed a small write.
    fn probe(&self) {}
    /// See [`LogHandle::inspect`].
    fn inspect(&self) {}
    /// The damage of the files that belong to no single replica.
    fn damage(&self) -> DamageStatus {
        DamageStatus::default()
    }
    /// The progress of the scrubber, if it runs.
    fn scrub_status(&self) -> Option<ScrubStatus> {
        None
    }
    /// See [`LogHandle::scrub_now`].
    fn scrub_now(&self) {}
    /// See [`LogHandle::erase`].
    fn erase(&self, _now: Date, _period: Span, _is_urgent: bool) -> Option<LogAge> {
        None
    }
    fn progress(&self) -> LogProgress {
        LogProgress::default()
    }
    /// The free space as last measured; see [`LogHandle::free_space`].
    fn free_space(&self) -> FreeSpace {
        FreeSpace::UNLIMITED
    }
    /// Writes everything queued, then stops.
    fn close(&self);
}

/// Calls a blocking method of the log on a separate thread.
pub(crate) async fn blocking<T: Send + 'static>(
    log: &Arc<dyn NodeStorage>,
    call: impl FnOnce(&dyn NodeStorage) -> Result<T, LogClosed> + Send + 'static,
) -> Result<T, LogClosed> {
    let log = log.clone();
    tokio::task::spawn_blocking(move || call(&*log)).await.unwrap_or(Err(LogClosed))
}

impl NodeStorage for LogHandle {
    fn save_map(&self, map: &ClusterMap) -> Result<(), LogClosed> {
        LogHandle::save_map(self, map)
    }

    fn access(&self) -> StoredAccess {
        LogHandle::access(self)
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
        LogHandle::create_replica(self, group, is_witness)
    }

    fn delete_replica(&self, group: GroupId) -> Result<(), LogClosed> {
        LogHandle::delete_replica(self, group)
    }

    fn move_aside(&self, group: GroupId, is_confirmed: bool) -> Result<Option<PathBuf>, LogClosed> {
        LogHandle::move_aside(self, group, is_confirmed)
    }

    fn delete_confirmed(&self) -> Result<(), LogClosed> {
        LogHandle::delete_confirmed(self)
    }

    fn record_panic(&self, group: GroupId, slot: Slot) -> Result<bool, StorageError> {
        LogHandle::record_panic(self, group, slot)
    }

    fn quarantined(&self, group: GroupId) -> Option<Slot> {
        LogHandle::quarantined(self, group)
    }

    fn end_quarantine(&self, group: GroupId) -> Result<(), LogClosed> {
        LogHandle::end_quarantine(self, group)
    }

    fn space(&self) -> Option<DiskSpace> {
        LogHandle::space(self)
    }

    fn inspect(&self) {
        LogHandle::inspect(self);
    }

    fn probe(&self) {
        LogHandle::probe(self);
    }

    fn damage(&self) -> DamageStatus {
        LogHandle::damage(self).status()
    }

    fn scrub_status(&self) -> Option<ScrubStatus> {
        LogHandle::scrub_status(self)
    }

    fn scrub_now(&self) {
        LogHandle::scrub_now(self);
    }

    fn erase(&self, now: Date, period: Span, is_urgent: bool) -> Option<LogAge> {
        LogHandle::erase(self, now, period, is_urgent)
    }

    fn progress(&self) -> LogProgress {
        LogHandle::progress(self)
    }

    fn free_space(&self) -> FreeSpace {
        LogHandle::free_space(self)
    }

    fn append(&self, group: GroupId, token: PersistToken, records: Vec<WalRecord>) -> Result<(), LogFull> {
        LogHandle::enqueue(self, group, token, records)
    }

    fn wake(&self) {
        LogHandle::wake(self);
    }

    fn fetch(&self, group: GroupId, from: Slot, until: Slot, bytes: usize) {
        LogHandle::fetch(self, group, from, until, bytes);
    }

    fn snapshot(&self, group: GroupId, snapshot: Snapshot) {
        LogHandle::snapshot(self, group, snapshot);
    }

    fn read_snapshot(&self, group: GroupId, slot: Slot, offset: u64) {
        LogHandle::read_snapshot(self, group, slot, offset);
    }

    fn compare_snapshot(&self, group: GroupId, slot: Slot) {
        LogHandle::compare_snapshot(self, group, slot);
    }

    fn run_task(&self, group: GroupId, task: StorageTask) {
        LogHandle::run_task(self, group, task);
    }

    fn release_memory(&self) {
        LogHandle::release_memory(self);
    }

    fn snapshots(&self) -> Vec<(GroupId, SnapshotState)> {
        LogHandle::snapshots(self)
    }

    fn credit(&self) -> usize {
        LogHandle::credit(self)
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        LogHandle::counters(self)
    }

    fn sync_times(&self) -> Vec<(u64, u64)> {
        LogHandle::sync_times(self)
    }

    fn close(&self) {
        self.clone().close();
    }
}
