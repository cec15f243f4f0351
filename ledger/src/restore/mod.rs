//! Builds the groups of a new cluster from the verified changes of a backup, without a running node.
//!
//! A [`RowSplitter`] divides the changes among the groups; every account goes to its birth shard. A [`GroupBuilder`]
//! appends a group's rows to its history. At the *cut*, the timestamp up to which changes are restored, it takes the
//! tables from the replayed books, and writes the snapshot with which the group's replicas start.
//!
//! Until then, a restore can be interrupted and continued to any later cut. A *checkpoint* is a snapshot with the
//! history alone. It owns no shard, so it can never serve. The [`RestoreManifest`] names one checkpoint of each group.
//!
//! A group's state depends only on the changes, the cut and the map. So machines that build it separately get the same
//! digest, whatever their seeds, batches and checkpoints were.

mod builder;
mod manifest;
mod split;
mod tables;

use drachma_protocol::ids::{ClusterId, GroupId, ShardId, TxnId};
use drachma_protocol::model::LEDGERS_LIMIT;
use drachma_protocol::placement::map::ShardMap;

use crate::snapshot::file::SnapshotError;

pub use builder::{GroupBuilder, RestoredGroup, check_outcomes};
pub use manifest::{GroupCheckpoint, RestoreManifest};
pub use split::{GroupRows, RowSplitter};
pub use tables::check_books;

/// The cluster in the headers of a restore's snapshots. The new cluster only gets its id when it is founded.
pub const UNFOUNDED: ClusterId = ClusterId(0);

const START_OVER: &str = "restore into an empty directory";

/// The target of a restore on one machine. It stays the same when the restore is continued.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct RestoreTarget {
    /// The id of the backup.
    pub backup: u128,
    /// The new cluster's first map, with the backup's layout.
    pub map: ShardMap,
    /// The groups to build, in ascending order.
    pub groups: Vec<GroupId>,
    /// The number of parts of the nodes' tables, which determines the size of history files.
    pub parts: usize,
}

/// Why a group cannot be built.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum RestoreError<E> {
    /// The device has failed. The restore can continue from its manifest.
    #[error("{0}")]
    Device(E),
    /// Any other reason.
    #[error(transparent)]
    Fault(#[from] RestoreFault),
}

/// A defect in the backup, the new cluster's shape, or the files of an earlier run.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum RestoreFault {
    /// The manifest cannot be read.
    #[error("the manifest of the earlier restore is damaged; {START_OVER}")]
    DamagedManifest,
    /// The earlier run had another [`RestoreTarget`] or version. The text names the difference.
    #[error("the directory has a restore with {0}; continue that one as it was begun, or {START_OVER}")]
    OtherRestore(&'static str),
    /// The earlier run has passed the cut.
    #[error("the directory is already restored beyond this moment; choose a later one, or {START_OVER}")]
    BeyondCut,
    /// A snapshot cannot be loaded.
    #[error("the restored snapshot of {0} is unreadable ({1}); check the disk, and {START_OVER}")]
    DamagedSnapshot(GroupId, SnapshotError),
    #[error("the snapshot of {0} does not belong to the manifest of this restore; {START_OVER}")]
    OtherSnapshot(GroupId),
    #[error("a restored history file of {0} is damaged or missing; check the disk, and {START_OVER}")]
    DamagedHistory(GroupId),
    /// The backup has an id with two outcomes, or with an impossible one.
    #[error("the backup is wrong: id {0} has two outcomes; restore to an earlier moment, or use another backup")]
    SecondOutcome(TxnId),
    /// The backup has a row that a shard cannot accept.
    #[error("the backup cannot be restored: shard {0} would have {1}")]
    InvalidRow(ShardId, &'static str),
    #[error("{group} needs [limits] {setting} = {needed} or more; raise that limit, or restore into more groups")]
    OverCapacity {
        group: GroupId,
        /// The name of the limit in the configuration.
        setting: &'static str,
        /// Its lowest sufficient value.
        needed: u64,
    },
    #[error("{0} would have more than {LEDGERS_LIMIT} ledgers; restore into more groups")]
    TooManyLedgers(GroupId),
    /// The result is not the state that the backup describes. The text names the part.
    #[error("the restored {0} differ from the backup; {START_OVER}, and report a bug if this happens again")]
    Differs(&'static str),
}
