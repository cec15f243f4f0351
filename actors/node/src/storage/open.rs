//! Opens a data directory: checks, locks and recovers it.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use drachma_config::{Fsync, StorageConfig};
use drachma_ledger::wal::recover::Corruption;
use drachma_ledger::wal::segment::{LogOwner, MAX_SEGMENT};
use drachma_ledger::wal::store::{LogProblems, StoreError, WalStore};
use drachma_protocol::ids::{ClusterId, GroupId, NodeId};

use super::device::FileDevice;
use super::files::{self, CompleteSnapshot, DataLayout};
use super::history::HistoryFiles;
use super::identity::{self, StoredIdentity};
use super::metadata::MetadataFiles;
use super::volume::Volume;
use super::{NodeDamage, RecoveredDirectory, SnapshotState, StorageError, aside, private};

/// The open log.
pub struct LogFiles {
    pub(super) layout: DataLayout,
    pub(super) fsync: Fsync,
    pub(super) store: WalStore<FileDevice>,
    /// Bytes of a group's log between two snapshots.
    pub(super) snapshot_every: u64,
    pub(super) owner: LogOwner,
    pub(super) metadata: Arc<MetadataFiles>,
    /// The placement group in the cluster map that was found.
    pub(super) placement: Option<GroupId>,
    /// The snapshots found for each group.
    pub(super) snapshots: BTreeMap<GroupId, SnapshotState>,
    /// Held until the log and the snapshots are closed.
    pub(super) lock: Arc<File>,
    pub(super) damage: NodeDamage,
}

/// Minimum size of a segment in bytes; smaller settings are raised to it.
const MIN_SEGMENT: u32 = 64 << 10;

/// Opens, locks and recovers a directory. On a full disk, it frees the ballast (a file that reserves space for this
/// case), and then waits for space.
///
/// # Errors
/// If it is missing, empty, in use, damaged (with file and offset), of a newer version, or belongs to another
/// cluster or node; or if the machine was restarted under a relaxed fsync policy.
pub fn open(
    data: &Path,
    cluster: ClusterId,
    node: NodeId,
    config: StorageConfig,
) -> Result<RecoveredDirectory, StorageError> {
    Volume::new(DataLayout::new(data), 0).retry_until_written(|| try_open(data, cluster, node, config))
}

fn try_open(
    data: &Path,
    cluster: ClusterId,
    node: NodeId,
    config: StorageConfig,
) -> Result<RecoveredDirectory, StorageError> {
    let layout = DataLayout::new(data);
    let damage = NodeDamage::default();
    let stored = identify(&layout, cluster, node)?;
    let lock = files::lock(&layout)?;
    super::refuse_collected(data)?;

    let (metadata, repaired) = MetadataFiles::open(&layout, stored.clone())?;
    for path in repaired {
        damage.record_found(&path);
        damage.record_repaired(&path);
    }
    let map = metadata.map();
    check_boot(&layout)?;

    // Data directories of earlier builds have no directory for snapshots.
    private::make_directory(&layout.snapshots()).map_err(StorageError::io(&layout.snapshots()))?;
    // These directories may have been deleted. With a summary of the log, recovery can tell what they contained.
    if metadata.has_mirrors() {
        for path in &[layout.log(), layout.promises()] {
            private::make_directory(path).map_err(StorageError::io(path))?;
        }
    }

    // Delete the temporary files of the previous process.
    files::remove_file(&layout.unfinished_segment())?;
    HistoryFiles::new(layout.clone()).clear()?;
    aside::delete_confirmed(&layout)?;

    // Recover the log. Only damaged segments stay listed: recovery has already repaired the other files.
    let segment_bytes = u32::try_from(config.segment_bytes).unwrap_or(MAX_SEGMENT).clamp(MIN_SEGMENT, MAX_SEGMENT);
    let opened = WalStore::open(FileDevice::new(layout.clone()), stored.owner, segment_bytes, config.supported_format);
    let (mut store, found) = opened.map_err(|error| storage_error(&layout, error))?;
    warn_of_torn_tail(&layout, &found);
    for (path, what) in damaged_files(&layout, &found) {
        damage.record_found(&path);
        tracing::warn!(path = %path.display(), what, "the start has skipped or repaired damage");
        if !store.damaged_segments().iter().any(|segment| layout.segment(*segment) == path) {
            damage.record_repaired(&path);
        }
    }
    if metadata.has_mirrors() {
        store.upgrade_format()?;
    }
    record_boot(&layout, config.fsync)?;

    // A crash may have interrupted the deletion of a replica.
    for group in map.groups.iter().map(|fact| fact.group) {
        layout.remove_unfinished_snapshot(group)?;
        if !store.groups().contains_key(&group) {
            files::remove_file(&layout.promise(group))?;
            files::remove_directory(&layout.copied_history(group))?;
        }
    }
    layout.remove_orphans(None)?;

    let groups = store.groups().iter().map(|(group, state)| (*group, state.recovered())).collect::<BTreeMap<_, _>>();
    let snapshots = snapshots_of(&layout, &store)?;
    let log = LogFiles {
        layout,
        fsync: config.fsync,
        store,
        snapshot_every: config.snapshot_every_bytes,
        owner: stored.owner,
        metadata: Arc::new(metadata),
        placement: map.placement_group().map(|fact| fact.group),
        snapshots,
        lock: Arc::new(lock),
        damage,
    };
    Ok(RecoveredDirectory { directory: stored.owner.directory, map, groups, log })
}

fn snapshots_of(
    layout: &DataLayout,
    store: &WalStore<FileDevice>,
) -> Result<BTreeMap<GroupId, SnapshotState>, StorageError> {
    let mut states: BTreeMap<_, _> = store.groups().keys().map(|group| (*group, SnapshotState::default())).collect();
    for CompleteSnapshot { group, slot, bytes } in layout.complete_snapshots()? {
        states.insert(group, SnapshotState { slot, bytes, ..SnapshotState::default() });
    }
    Ok(states)
}

/// Converts an error of the log store, adding the path of the file.
pub(super) fn storage_error(layout: &DataLayout, error: StoreError<StorageError>) -> StorageError {
    match error {
        StoreError::Device(error) => error,
        StoreError::Damage(damage) => {
            let path = layout.segment(damage.segment);
            match damage.corruption {
                Corruption::Version(found) => StorageError::OtherFormat { path, found },
                Corruption::FormatVersion(version) => StorageError::NewerFormat { path, version },
                what => StorageError::Damaged { path, offset: damage.offset, what },
            }
        }
        StoreError::PromisesLost(group) => StorageError::PromisesLost { path: layout.promise(group), group },
        StoreError::PromiseVersion(group, found) => StorageError::OtherFormat { path: layout.promise(group), found },
        StoreError::SummaryVersion(found) => StorageError::OtherFormat { path: layout.summary(), found },
    }
}

/// The damaged files of a log, each with what is wrong with it.
pub(super) fn damaged_files(layout: &DataLayout, found: &LogProblems) -> BTreeMap<PathBuf, String> {
    let segments = found
        .damage
        .iter()
        .rev()
        .map(|damage| (layout.segment(damage.segment), format!("offset {}: {}", damage.offset, damage.corruption)));
    let promises = found.torn_promises.iter().map(|group| (layout.promise(*group), "damaged or missing".to_owned()));
    let summary = found.is_summary_damaged.then(|| (layout.summary(), "damaged or missing".to_owned()));
    let log =
        found.is_older_than_promises.then(|| (layout.log(), "older than the promises: its end is lost".to_owned()));
    segments.chain(promises).chain(summary).chain(log).collect()
}

fn warn_of_torn_tail(layout: &DataLayout, found: &LogProblems) {
    if let Some(end) = found.maybe_truncated {
        tracing::warn!(
            path = %layout.segment(end.segment).display(),
            offset = end.offset,
            "invalid bytes after the last good record: the replicas of this node do not vote until they have caught up"
        );
    }
}

/// Reads the identity, and checks that the directory belongs to this node of this cluster.
fn identify(layout: &DataLayout, cluster: ClusterId, node: NodeId) -> Result<StoredIdentity, StorageError> {
    let path = layout.data.clone();
    let empty = match identity::is_empty(&path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Err(StorageError::Missing { path }),
        empty => empty.map_err(StorageError::io(&path))?,
    };
    let Some(stored) = StoredIdentity::read(layout)? else {
        return Err(if empty { StorageError::NotFormatted { path } } else { StorageError::ForeignFiles { path } });
    };
    let owner = stored.owner;
    if owner.cluster != cluster {
        return Err(StorageError::OtherCluster { path, found: owner.cluster, expected: cluster });
    }
    if owner.node != node {
        return Err(StorageError::OtherNode { path, found: owner.node, expected: node });
    }
    Ok(stored)
}

/// Identifies the current boot of the machine.
fn boot_id() -> Result<String, StorageError> {
    let path = Path::new("/proc/sys/kernel/random/boot_id");
    fs::read_to_string(path).map_err(StorageError::io(path))
}

/// Checks that the machine was not restarted, because unsynced writes survive a crash of the process, but not of the
/// machine.
pub(super) fn check_boot(layout: &DataLayout) -> Result<(), StorageError> {
    let path = layout.boot();
    match fs::read_to_string(&path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(StorageError::Io { path, error }),
        Ok(boot) if boot == boot_id()? => Ok(()),
        Ok(_) => Err(StorageError::LostWrites { path: layout.data.clone() }),
    }
}

/// Under a relaxed policy, records the current boot before the first write.
fn record_boot(layout: &DataLayout, fsync: Fsync) -> Result<(), StorageError> {
    match fsync {
        Fsync::Always => forget_boot(layout),
        Fsync::Interval(_) | Fsync::Never => files::replace_file(&layout.boot(), boot_id()?.as_bytes()),
    }
}

/// Removes the record of the boot. All writes must be synced.
pub(super) fn forget_boot(layout: &DataLayout) -> Result<(), StorageError> {
    files::remove_file(&layout.boot())?;
    files::sync_directory(&layout.data)
}
