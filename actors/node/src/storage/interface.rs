//! The interface through which a running node uses its storage.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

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

use super::{DiskSpace, LogAge, LogClosed, LogFull, LogProgress, SnapshotState, StorageError, StoredAccess};

/// Sends requests to the threads of a data directory. Only the methods that say so block, and a disk error in one that
/// returns [`LogClosed`] ends the process. The defaults are for tests, which keep their log in memory.
pub trait NodeStorage: Send + Sync {
    /// Queues records of a group; completed by `LogEvent::Persisted`. They may wait until [`wake`](Self::wake) is
    /// called, and so share a sync with later ones. The tokens of a group must be ascending.
    ///
    /// # Errors
    /// If there is not enough credit. Nothing was queued.
    fn enqueue(&self, group: GroupId, token: PersistToken, records: Vec<WalRecord>) -> Result<(), LogFull>;
    /// Makes the log thread write the queued records.
    fn wake(&self);
    /// Requests the entries in `[from, until)`, about `bytes` of them; completed by `LogEvent::Fetched`. Sees
    /// everything appended before.
    fn fetch(&self, group: GroupId, from: Slot, until: Slot, bytes: usize);
    /// Begins to write a snapshot in the background; completed by `LogEvent::Snapshotted`. At most one per group at a
    /// time.
    fn snapshot(&self, group: GroupId, snapshot: Snapshot);
    /// Requests the piece of a snapshot at an offset; completed by `LogEvent::SnapshotRead`, in the order of the
    /// requests. At most 16 per group at a time.
    fn read_snapshot(&self, group: GroupId, slot: Slot, offset: u64);
    /// Compares the files of a snapshot in the background. `LogEvent::SnapshotDamaged` follows unless they are intact
    /// and equal.
    fn compare_snapshot(&self, _group: GroupId, _slot: Slot) {}
    /// Begins a task on a group's history in the background; completed by `LogEvent::TaskDone`.
    fn run_task(&self, group: GroupId, task: StorageTask);
    /// Asks the history threads to return their free memory to the operating system, after their current tasks.
    fn release_memory(&self) {}
    fn snapshots(&self) -> Vec<(GroupId, SnapshotState)> {
        Vec::new()
    }
    /// The number of bytes that can still be queued. A larger request is refused, unless nothing else is in progress.
    fn credit(&self) -> usize;
    /// The log's counters since the start, by name; times in microseconds. Only `log_segments_used` may decrease.
    fn counters(&self) -> Vec<(&'static str, u64)> {
        Vec::new()
    }
    /// The histogram of sync durations since the start: upper bounds in microseconds, each with the number of syncs up
    /// to it and above the previous one. `log_syncs` also includes those above all bounds.
    fn sync_times(&self) -> Vec<(u64, u64)> {
        Vec::new()
    }
    /// Injects a fault: each sync of the log or of a promise takes at least this long from now on.
    fn set_min_sync_time(&self, _time: Duration) {}
    /// Replaces the cluster map, and blocks until that is durable. One call at a time.
    fn save_map(&self, map: &ClusterMap) -> Result<(), LogClosed>;
    /// The access list and the denials on the disk.
    fn access(&self) -> StoredAccess {
        StoredAccess::default()
    }
    /// Replaces the stored access list, and blocks until that is durable.
    fn save_access(&self, _list: Arc<AccessList>) -> Result<(), LogClosed> {
        Ok(())
    }
    /// Adds a denial, and blocks until that is durable.
    fn save_denial(&self, _denial: String) -> Result<(), LogClosed> {
        Ok(())
    }
    /// Creates an empty replica, and blocks until that is durable. The log must not have the group. The replica gets a
    /// new incarnation, so that it cannot vote in the name of an earlier one whose promises it lacks.
    fn create_replica(&self, group: GroupId, is_witness: bool) -> Result<RecoveredLog, LogClosed>;
    /// Deletes a stopped replica with its snapshots, and blocks until that is durable. Afterwards the only events of
    /// the group are [`TaskDone`](super::LogEvent::TaskDone), which are harmless to a later replica.
    fn delete_replica(&self, group: GroupId) -> Result<(), LogClosed>;
    /// Links the files of a stopped replica into `aside`, and blocks until that is durable. Returns their directory if
    /// it is to be kept: the replica has entries, and its removal is not confirmed.
    fn move_aside(&self, _group: GroupId, is_confirmed: bool) -> Result<Option<PathBuf>, LogClosed> {
        Ok((!is_confirmed).then(PathBuf::new))
    }
    /// Deletes the files in `aside` that are not to be kept. Blocks, and only logs a disk error.
    fn delete_confirmed(&self) -> Result<(), LogClosed> {
        Ok(())
    }
    /// Records that applying an entry has panicked, and blocks until that is durable. Returns whether the replica is
    /// quarantined from its next start on.
    ///
    /// # Errors
    /// If the disk fails.
    fn record_panic(&self, _group: GroupId, _slot: Slot) -> Result<bool, StorageError> {
        Ok(false)
    }
    /// The slot from which a replica must apply nothing, if it is quarantined. Blocks.
    fn quarantined(&self, _group: GroupId) -> Option<Slot> {
        None
    }
    /// Gives a quarantined replica one more attempt, and blocks until that is durable.
    fn end_quarantine(&self, _group: GroupId) -> Result<(), LogClosed> {
        Ok(())
    }
    /// Measures the disk space, which may block; `None` if that fails.
    fn space(&self) -> Option<DiskSpace> {
        None
    }
    /// Blocks until the disk has completed a small write. Changes no data.
    fn probe(&self) {}
    /// Asks the storage threads to find and repair files that another program has deleted or changed. Call it every
    /// second.
    fn inspect(&self) {}
    /// The damage of the files that belong to no single replica.
    fn damage(&self) -> DamageStatus {
        DamageStatus::default()
    }
    /// The progress of the scrubber, if it runs.
    fn scrub_status(&self) -> Option<ScrubStatus> {
        None
    }
    /// Makes the scrubber read everything once more, at full speed.
    fn scrub_now(&self) {}
    /// Queues a [step of erasure](drachma_ledger::wal::store::WalStore::erase), which may cause
    /// `LogEvent::SnapshotDue`. Returns the age of the log after the last completed step.
    fn erase(&self, _now: Date, _period: Span, _is_urgent: bool) -> Option<LogAge> {
        None
    }
    fn progress(&self) -> LogProgress {
        LogProgress::default()
    }
    /// The free space as of the last [`space`](Self::space), or of the last writes.
    fn free_space(&self) -> FreeSpace {
        FreeSpace::UNLIMITED
    }
    /// Abandons an unfinished snapshot, writes everything queued, marks the log as closed gracefully, and ends the
    /// threads. Afterwards all handles refuse requests. Must not be called from the sink, which runs on that thread.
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
