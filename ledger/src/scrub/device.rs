//! The scrubber's interface to a data directory: files on a node, bytes in memory in the simulator.

use std::collections::BTreeMap;

use drachma_protocol::ids::{GroupId, Incarnation, Slot};

use crate::snapshot::mirror::SnapshotCopy;
use crate::wal::device::Device;
use crate::wal::index::RecordPosition;
use crate::wal::segment::LogOwner;
use crate::wal::state::GroupLog;
use crate::wal::store::{LogOutline, ReadOnlyStore, WalStore};

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum DataFile {
    /// A small metadata file that the device checks itself, identified by its path. For example, `twins/map` is the
    /// mirror of the cluster map.
    Metadata(&'static str),
    /// The second copy of a group's promise.
    Promise(GroupId),
    Summary,
    Segment(u32),
    /// One of the files of a group's snapshot at a slot. The check of the first one covers both.
    Snapshot(GroupId, Slot, SnapshotCopy),
    /// A history file that such a snapshot links, by its number.
    History(GroupId, Slot, u64),
}

impl DataFile {
    /// The sort key of a history file within a pass, whichever snapshot links it.
    pub(super) fn history_key(self) -> Option<(GroupId, u64)> {
        if let DataFile::History(group, _, number) = self { Some((group, number)) } else { None }
    }
}

/// The files that a node needs at one moment.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct FileInventory {
    pub owner: LogOwner,
    /// See [`DataFile::Metadata`].
    pub metadata_files: Vec<&'static str>,
    /// The oldest segment that is needed.
    pub first_segment: u32,
    /// The position of the next record. Everything before it is written.
    pub end: RecordPosition,
    /// Everything else that the log knows about its files.
    pub outline: LogOutline,
    /// Each replica's id, and the slot at which its log begins.
    pub replicas: BTreeMap<GroupId, (Incarnation, Slot)>,
}

impl FileInventory {
    /// The inventory of an open log whose records are all written, without metadata files.
    pub fn from_store<D: Device>(store: &WalStore<D>, owner: LogOwner) -> FileInventory {
        let end = store.position();
        FileInventory::new(owner, store.groups(), end.segment + 1 - store.segments(), end, store.outline())
    }

    /// The inventory of a stopped node's log, without metadata files.
    pub fn from_stopped_store<D: Device>(log: &ReadOnlyStore<D>, owner: LogOwner) -> FileInventory {
        let end = log.position();
        let needed = log.groups().values().filter_map(GroupLog::oldest).min();
        FileInventory::new(owner, log.groups(), needed.unwrap_or(end.segment), end, log.outline())
    }

    fn new(
        owner: LogOwner,
        groups: &BTreeMap<GroupId, GroupLog>,
        first_segment: u32,
        end: RecordPosition,
        outline: LogOutline,
    ) -> FileInventory {
        let replicas = groups.iter().map(|(group, log)| (*group, (log.incarnation(), log.start()))).collect();
        FileInventory { owner, metadata_files: Vec::new(), first_segment, end, outline, replicas }
    }

    /// The snapshots at which logs begin. A witness has none.
    pub(super) fn snapshots(&self) -> impl Iterator<Item = (GroupId, Slot)> {
        let full = self.replicas.iter().filter(|(_, (replica, start))| !replica.is_witness() && *start > Slot(0));
        full.map(|(group, (_, start))| (*group, *start))
    }

    /// The files that a node reads at startup.
    pub(super) fn start_files(&self) -> Vec<DataFile> {
        (self.metadata_files.iter().copied().map(DataFile::Metadata))
            .chain(self.replicas.keys().copied().map(DataFile::Promise))
            .chain(self.outline.has_summary.then_some(DataFile::Summary))
            .chain((self.first_segment..=self.end.segment).map(DataFile::Segment))
            .chain(self.snapshots().map(|(group, slot)| DataFile::Snapshot(group, slot, SnapshotCopy::Primary)))
            .collect()
    }

    /// Whether the node still needs a file of an earlier inventory.
    pub(super) fn needs(&self, file: DataFile) -> bool {
        match file {
            DataFile::Metadata(name) => self.metadata_files.contains(&name),
            DataFile::Promise(group) => self.replicas.contains_key(&group),
            DataFile::Summary => true,
            DataFile::Segment(number) => number >= self.first_segment,
            DataFile::Snapshot(group, slot, _) | DataFile::History(group, slot, _) => {
                self.snapshots().any(|snapshot| snapshot == (group, slot))
            }
        }
    }
}

/// An operation has failed for a reason that says nothing about the data, such as a lack of file descriptors.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct TransientError;

/// The reason why a read has failed.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ReadError {
    /// There is no such file.
    Missing,
    /// The disk cannot read some of the bytes.
    Unreadable,
    /// The read may succeed later; see [`TransientError`].
    Busy,
}

/// A data directory, as the scrubber reads it. All methods may block.
pub trait ScrubDevice {
    /// The files that the node needs now.
    ///
    /// # Errors
    /// If that is not known at the moment.
    fn inventory(&mut self) -> Result<FileInventory, TransientError>;

    /// Replaces the contents of `into` by `length` bytes of a file from `offset` on, or fewer at its end, and returns
    /// the size of the file. The bytes must come from the disk, because a cache hides a bad sector.
    ///
    /// # Errors
    /// See [`ReadError`].
    fn read(&mut self, file: DataFile, offset: u64, length: usize, into: &mut Vec<u8>) -> Result<u64, ReadError>;

    /// Whether a [metadata file](DataFile::Metadata) is intact, and as new as its mirror.
    ///
    /// # Errors
    /// If that is not known at the moment.
    fn is_intact(&mut self, name: &'static str) -> Result<bool, TransientError>;

    /// Stores the [cursor](super::ScrubCursor::to_bytes) for the next process. Losing it only repeats some reads.
    fn save_cursor(&mut self, bytes: &[u8]);
}
