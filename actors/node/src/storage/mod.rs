//! The node's files: its identity, write-ahead log, promises, snapshots and history.
//!
//! | in the data directory | contents |
//! |---|---|
//! | `identity` | the directory's owner, its secret and its cluster's immutable settings; the last file that formatting writes |
//! | `map` | the node's [cluster map](drachma_protocol::placement::cluster), saved before the node acts on it |
//! | `access` | the cluster's [access list](drachma_protocol::placement::access) and the node's own revocations |
//! | `twins/` | second copies of `identity`, `map`, `access` and the snapshots |
//! | `cluster.toml` | only on a node that joined without a configuration: the one that it took from its cluster |
//! | `bootstrap` | only until the directory is complete: its restore, and the cluster to which it is bound |
//! | `lock` | held by the process that uses the directory |
//! | `ballast` | empty space that the node frees for its log and its small files when the disk is full |
//! | `boot` | only under a relaxed fsync policy: the boot id of the machine with possibly unsynced writes |
//! | `segments/00000001.segment`, ... | the segments of the log, see [`drachma_ledger::wal`] |
//! | `summary` | the state of the log about a second ago, see [`drachma_ledger::wal::summary`] |
//! | `promises/g1`, ... | the second copy of each group's promise, see [`drachma_ledger::wal::promise`] |
//! | `snapshots/g1-42.snapshot`, ... | g1's state after 42 entries: [`drachma_ledger::snapshot::file`] |
//! | `snapshots/g1.unfinished`, `segments/unfinished` | an incomplete snapshot and segment; useless after a crash |
//! | `history/*.rows` | the history that a running node does not keep in memory, see [`drachma_ledger::lsm`] |
//! | `scrub` | where the [scrubber](drachma_ledger::scrub) is in the history; may be lost |
//! | `aside/g1-ID`, ... | the files of a replica that has left the node |
//! | `quarantine/g1`, ... | the slot of an entry that has panicked, and how often |
//! | `collected` | only after `drachma backup recover` has read the directory: no node starts from it |
//!
//! [`VacantDirectory::format`] creates a directory, [`open()`] checks and recovers it, and [`LogFiles::start`] starts
//! the only thread that writes the log, and others for snapshots and history. [`drachma_ledger::wal::store`] decides
//! what is written and synced when; this module has the files, threads and queues.
//!
//! # Invariants
//!
//! - Records are reported as persisted only when they are as durable as the fsync policy demands, and in order within
//!   each group.
//! - Segments, snapshots and metadata files get their final names only when they are complete and synced.
//! - Only the process that holds the lock changes the directory.
//! - Damage is repaired, and a full disk is waited out. Any other failure to write the log ends the process.

mod access_file;
mod aside;
mod check;
mod copies;
mod damage;
mod device;
mod direct;
mod error;
mod fatal;
mod files;
mod format;
mod handle;
mod history;
mod history_file;
mod identity;
mod interface;
mod joining;
mod map_file;
mod metadata;
mod mirror;
mod offline;
mod open;
mod prepare;
pub mod private;
mod quarantine;
mod reader;
mod restored_files;
mod scrub;
mod shared;
mod snapshot_files;
mod snapshot_thread;
mod stamp;
mod survivor;
mod thread;
mod vacant;
mod volume;

#[cfg(test)]
mod history_tests;
#[cfg(test)]
mod map_tests;
#[cfg(test)]
mod restored_tests;
#[cfg(test)]
mod scrub_tests;
#[cfg(test)]
mod snapshot_tests;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod watch_tests;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use drachma_protocol::durable::PersistToken;
use drachma_protocol::ids::{ClusterId, DirectoryId, GroupId, NodeId, Slot};
use drachma_protocol::log::record::{LogDamage, RecoveredLog};
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::time::Date;

pub use access_file::{StoredAccess, stored_access};
pub use check::{CheckReport, check};
use damage::NodeDamage;
pub use error::StorageError;
pub use fatal::EXIT_DISK;
pub(crate) use files::raise_file_limit;
#[cfg(test)]
pub(crate) use format::format;
pub use handle::{DiskSpace, LogClosed, LogFull, LogHandle, LogProgress};
pub use identity::identity;
pub(crate) use identity::proof_key;
pub use interface::NodeStorage;
pub(crate) use interface::blocking;
pub use joining::{JoiningDirectory, settings_file};
pub use map_file::cluster_map;
use metadata::damaged_metadata_files;
pub use offline::{OfflineGroup, RestoreDirectory};
pub use open::{LogFiles, open};
pub use reader::LogReader;
pub(crate) use snapshot_files::load;
pub use survivor::{SurvivingDirectory, refuse_collected};
pub use vacant::{VacantDirectory, binding, has_intact_restore, is_vacant, restored};

/// The owner of a directory.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct DirectoryIdentity {
    pub cluster: ClusterId,
    pub node: NodeId,
    /// The settings that were fixed at bootstrap, as the command line writes them.
    pub bootstrap: String,
}

/// An opened directory.
pub struct RecoveredDirectory {
    /// The random id from when it was formatted.
    pub directory: DirectoryId,
    pub map: ClusterMap,
    /// Each group's recovered state. It has been synced again, because the previous process may have left it only in
    /// the page cache, and the replica is about to act on it.
    pub groups: BTreeMap<GroupId, RecoveredLog>,
    /// The log, ready to start.
    pub log: LogFiles,
}

#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct SnapshotState {
    /// The last complete one: the number of entries applied in it; 0 if there is none.
    pub slot: Slot,
    /// Its size in bytes, with that of its mirror.
    pub bytes: u64,
    /// How long writing it took; zero if that was before the node started.
    pub took: Duration,
    /// The number of snapshots written since the node started.
    pub written: u64,
    pub writing: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct LogAge {
    /// It has no entry from before this date.
    pub since: Date,
    /// Whether `aside` keeps a replica, whose age is unknown.
    pub has_aside: bool,
}

/// Events of the storage threads.
#[derive(Debug)]
pub enum LogEvent {
    /// Everything of this group up to the token is as durable as configured.
    Persisted(GroupId, PersistToken),
    /// The result of a fetch: the position of the first entry, and at least one entry unless none is stored there, or a
    /// hole.
    Fetched(GroupId, Slot, Vec<Bytes>),
    /// A snapshot is durable.
    Snapshotted {
        group: GroupId,
        slot: Slot,
        /// In bytes, with its mirror.
        bytes: u64,
    },
    /// The log is long or old, and this group still needs its oldest segment: it should take a snapshot.
    SnapshotDue(GroupId),
    /// A file of the snapshot of this slot is damaged or missing.
    SnapshotDamaged(GroupId, Slot),
    /// The history file with this number is damaged or missing.
    HistoryDamaged(GroupId, u64),
    /// The snapshot of this group was not written, because some of its rows could not be read, the disk was full,
    /// or its files were deleted meanwhile.
    SnapshotAbandoned(GroupId),
    /// The log is damaged where the group needs it.
    LogDamaged(GroupId, LogDamage),
    /// A task on a group's history is done.
    TaskDone(GroupId),
    /// A piece of a snapshot.
    SnapshotRead {
        group: GroupId,
        slot: Slot,
        /// In bytes, from the start of the snapshot.
        offset: u64,
        /// `None` if there is no such snapshot, no piece begins there, or it is damaged.
        piece: Option<Bytes>,
    },
}
