//! Data directory errors, with their remedies.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use drachma_ledger::snapshot::SnapshotDecodeError;
use drachma_ledger::wal::recover::Corruption;
use drachma_protocol::ids::{ClusterId, GroupId, NodeId};

/// The reason why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    #[error("{path}: {error}")]
    Io { path: PathBuf, error: std::io::Error },
    #[error("{path}: directory not found. Mount the volume, and start the node again")]
    Missing { path: PathBuf },
    #[error(
        "{path}: the data directory was moved, unmounted or replaced by another one while the node ran. Put it back, \
         and start the node again"
    )]
    Displaced { path: PathBuf },
    #[error("{path}: empty directory. Mount the volume, and start the node again")]
    NotFormatted { path: PathBuf },
    #[error(
        "{path}: not a data directory: it has files, but no `identity`. Check what it contains; \
         then empty it, or choose another directory"
    )]
    ForeignFiles { path: PathBuf },
    /// The directory to be read or checked is missing, or is not a node's.
    #[error("{path}: not a data directory. Name the directory of one node, such as `data/n1`")]
    NoDataDirectory { path: PathBuf },
    #[error("{path}: already formatted for {node} of cluster {cluster}")]
    AlreadyFormatted { path: PathBuf, cluster: ClusterId, node: NodeId },
    #[error("{path}: not empty; only an empty or missing directory can be formatted")]
    NotEmpty { path: PathBuf },
    /// The file of an unfinished directory is unusable.
    #[error("{path}: {what}. Delete this file, and start the node again")]
    BadBinding { path: PathBuf, what: &'static str },
    #[error(
        "{path}: the restored files of {group} are damaged, incomplete or from another restore. Empty this directory, \
         and run `drachma backup restore` for its node again"
    )]
    RestoreDamaged { path: PathBuf, group: GroupId },
    #[error("{path}: {what}; the node cannot use its data directory without this file")]
    BadIdentity { path: PathBuf, what: &'static str },
    #[error(
        "{path}: {what}. The node does not start without its cluster map, which decides which replicas it keeps. Replace \
         the disk with `drachma group member replace-disk NODE --discard`"
    )]
    BadMap { path: PathBuf, what: &'static str },
    #[error("{path}: {node} has not finished joining its cluster. Repeat `drachma node --id {node}`")]
    NotJoined { path: PathBuf, node: NodeId },
    /// An earlier version has written it, whose data only a backup can bring over.
    #[error(
        "{path}: written by Drachma {version}, whose data directories this version cannot use. The data is unchanged. To \
         keep it, start the cluster with the version that wrote it, and run its `drachma backup`; then run \
         `drachma backup restore` with {successor}. See docs/operations/upgrade.md"
    )]
    EarlierVersion {
        /// The identity file.
        path: PathBuf,
        /// The versions that write its format.
        version: &'static str,
        /// The version that restores its backups.
        successor: &'static str,
    },
    /// Another version has restored into the directory, or has begun to create a cluster in it.
    #[error(
        "{path}: prepared by another version of Drachma, and never started. Use that version, or empty this directory \
         and repeat the restore or the start with this one"
    )]
    PreparedByOtherVersion {
        /// The data directory.
        path: PathBuf,
    },
    /// Another version of Drachma has written it.
    #[error(
        "{path}: written by another version of Drachma, in format {found}, which this version cannot read. Start the node \
         with the version that wrote it, or create a new cluster with `drachma up --fresh`, which deletes all data"
    )]
    OtherFormat { path: PathBuf, found: u16 },
    #[error(
        "{path}: written by a newer version of Drachma, at format version {version}, which this version does not know. The data \
         is intact. Start the node with the newer version: there is no way back once `drachma cluster upgrade finish` has begun"
    )]
    NewerFormat { path: PathBuf, version: u8 },
    #[error("{path}: belongs to cluster {found}, not to {expected}")]
    OtherCluster { path: PathBuf, found: ClusterId, expected: ClusterId },
    #[error("{path}: belongs to {found}, not to {expected}")]
    OtherNode { path: PathBuf, found: NodeId, expected: NodeId },
    #[error("{path}: the log has a replica of {group}, which is not in the cluster map")]
    UnknownGroup { path: PathBuf, group: GroupId },
    #[error("{path}: in use by process {holder}")]
    InUse {
        /// The lock file.
        path: PathBuf,
        /// The description of the process that holds the lock.
        holder: String,
    },
    #[error(
        "{path}: `drachma backup recover` has collected this node for a new cluster, so it must not start again; see \
         docs/operations/recover.md. Only if you abandon the recovery, and the new cluster has never served, delete this file"
    )]
    Collected {
        /// The marker file.
        path: PathBuf,
    },
    /// Synced data is missing or invalid.
    #[error(
        "{path}: damaged at offset {offset}: {what}. The node does not skip damage, because acknowledged entries may \
         follow. Restore the file, or replace the disk with `drachma group member replace-disk NODE --discard`"
    )]
    Damaged {
        path: PathBuf,
        /// In bytes.
        offset: u64,
        what: Corruption,
    },
    /// Both copies of a promise may be lost.
    #[error(
        "{path}: the promises of {group} and the end of the log are damaged, so this replica may have forgotten a \
         promise. Replace the disk with `drachma group member replace-disk NODE --discard`"
    )]
    PromisesLost {
        /// The promise file.
        path: PathBuf,
        group: GroupId,
    },
    #[error(
        "{path}: damaged at offset {offset}. The log of {group} starts at this snapshot, and there is no other replica \
         to copy it from: restore the file"
    )]
    SnapshotDamaged {
        path: PathBuf,
        group: GroupId,
        /// In bytes.
        offset: u64,
    },
    /// The snapshot at which a log begins is intact, but not a valid state of this group.
    #[error(
        "{path}: cannot be loaded: {error}. The file is not damaged: start the node with the version and the \
         configuration that wrote it, or create a new cluster with `drachma up --fresh`, which deletes all data"
    )]
    SnapshotUnusable { path: PathBuf, group: GroupId, error: SnapshotDecodeError },
    #[error(
        "{path}: the machine was restarted while the node ran with a relaxed fsync policy (`interval` or `never`), so \
         acknowledged entries may be lost. Replace the disk with `drachma group member replace-disk NODE --discard`"
    )]
    LostWrites { path: PathBuf },
}

impl StorageError {
    /// Whether the only problem is a damaged snapshot.
    pub fn is_lost_snapshot(&self) -> bool {
        matches!(self, StorageError::SnapshotDamaged { .. })
    }

    /// Whether the disk or a quota is full.
    pub fn is_disk_full(&self) -> bool {
        matches!(self.io_kind(), Some(ErrorKind::StorageFull | ErrorKind::QuotaExceeded))
    }

    pub(super) fn is_not_found(&self) -> bool {
        self.io_kind() == Some(ErrorKind::NotFound)
    }

    fn io_kind(&self) -> Option<ErrorKind> {
        if let StorageError::Io { error, .. } = self { Some(error.kind()) } else { None }
    }

    pub(super) fn io(path: &Path) -> impl FnOnce(std::io::Error) -> StorageError {
        let path = path.to_owned();
        |error| StorageError::Io { path, error }
    }
}
