//! Snapshot files, one per snapshot, and its [twin](drachma_protocol::ledger::snapshot::twins).
//!
//! A snapshot has another name until it is complete and durable. Opening the directory removes incomplete ones left by
//! a crash.
//!
//! The directory beside it contains the files of the history that it links: additional names of files that the node
//! already has.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use drachma_protocol::ids::{GroupId, Slot};
use drachma_protocol::ledger::snapshot::SnapshotDecodeError;
use drachma_protocol::ledger::snapshot::file::{self, LoadError, SnapshotDevice, SnapshotError, SnapshotName};
use drachma_protocol::ledger::snapshot::twins::Side;
use drachma_protocol::ledger::{Genesis, Ledger};
use drachma_protocol::lsm::RowFile;

use super::files::{self, Layout, Steps};
use super::history::{HistoryFiles, Written};
use super::{StorageError, private};

/// The snapshots of a data directory.
pub(super) struct SnapshotFiles {
    layout: Layout,
    unfinished: BTreeMap<GroupId, Unfinished>,
    /// The snapshot of each group that was read last.
    reading: BTreeMap<(GroupId, Side), (Slot, File)>,
    /// The snapshots in which reads have met damage.
    pub(super) damaged: BTreeSet<(GroupId, Slot)>,
}

struct Unfinished {
    files: Vec<(Side, File, Steps)>,
    /// The files that it links.
    linked: BTreeSet<PathBuf>,
}

impl SnapshotFiles {
    pub(super) fn new(layout: Layout) -> SnapshotFiles {
        SnapshotFiles { layout, unfinished: BTreeMap::new(), reading: BTreeMap::new(), damaged: BTreeSet::new() }
    }

    /// Deletes the files that only deleted snapshots link: there may be thousands, which would delay the log. `writing` is an
    /// unfinished snapshot. Returns whether the log has yet to delete a snapshot.
    pub(super) fn tidy(&self, writing: Option<(GroupId, Slot)>) -> Result<bool, StorageError> {
        let whole = self.layout.whole_snapshots()?;
        self.layout.remove_orphans(writing)?;
        Ok(whole.iter().map(|(group, ..)| group).collect::<BTreeSet<_>>().len() < whole.len())
    }

    /// Deletes the unfinished snapshot of a group.
    pub(super) fn abandon(&mut self, group: GroupId) -> Result<(), StorageError> {
        self.unfinished.remove(&group);
        Side::BOTH.into_iter().try_for_each(|side| files::remove_file(&self.layout.unfinished_snapshot(group, side)))
    }

    /// Deletes all snapshots of a group, and the files that they link. `writing` is an unfinished one of another group.
    pub(super) fn remove_group(
        &mut self,
        group: GroupId,
        writing: Option<(GroupId, Slot)>,
    ) -> Result<(), StorageError> {
        self.unfinished.remove(&group);
        self.reading.retain(|(of, _), _| *of != group);
        self.layout.remove_unfinished_snapshot(group)?;
        for (_, slot, _) in self.layout.whole_snapshots()?.into_iter().filter(|(of, ..)| *of == group) {
            self.layout.remove_snapshot(group, slot)?;
        }
        self.layout.remove_orphans(writing)?;
        self.layout.sync_snapshots()
    }
}

impl SnapshotDevice for SnapshotFiles {
    type Error = StorageError;

    fn begin_snapshot(&mut self, group: GroupId) -> Result<(), StorageError> {
        self.tidy(None)?;
        let mut files = Vec::new();
        for side in Side::BOTH {
            self.layout.make_directory(&self.layout.snapshots_side(side))?;
            let path = self.layout.unfinished_snapshot(group, side);
            let open = private::options().write(true).create(true).truncate(true).open(&path);
            files.push((side, open.map_err(StorageError::io(&path))?, Steps::default()));
        }
        self.unfinished.insert(group, Unfinished { files, linked: BTreeSet::new() });
        Ok(())
    }

    fn link(&mut self, group: GroupId, slot: Slot, file: &dyn RowFile) -> Result<u64, StorageError> {
        let directory = self.layout.linked(group, slot);
        let unfinished = self.unfinished.get_mut(&group).expect("a snapshot is begun before it links anything");
        if unfinished.linked.is_empty() {
            // There may be one from another snapshot of the same slot.
            private::make_directory(&directory).map_err(StorageError::io(&directory))?;
        }
        let linked = directory.join(files::rows_file(file.number()));
        unfinished.linked.insert(linked.clone());
        file.link(&linked).map_err(StorageError::io(&linked))
    }

    fn open_linked(
        &mut self,
        group: GroupId,
        slot: Slot,
        number: u64,
    ) -> Result<Option<Arc<dyn RowFile>>, StorageError> {
        let file = Written::open(&self.layout, &self.layout.linked(group, slot), number)?;
        Ok(file.map(|file| Arc::new(file) as Arc<dyn RowFile>))
    }

    fn append_snapshot(&mut self, group: GroupId, bytes: &[u8]) -> Result<(), StorageError> {
        let unfinished = self.unfinished.get_mut(&group).expect("a snapshot is begun before it is written");
        unfinished.files.iter_mut().try_for_each(|(side, file, steps)| {
            steps.write(file, bytes).map_err(StorageError::io(&self.layout.unfinished_snapshot(group, *side)))
        })
    }

    fn finish_snapshot(&mut self, group: GroupId, slot: Slot) -> Result<(), StorageError> {
        let Unfinished { files: written, linked } =
            self.unfinished.remove(&group).expect("a snapshot is begun before it is finished");
        let directory = self.layout.linked(group, slot);
        if !linked.is_empty() {
            files::sync_directory(&directory)?;
        }
        for (side, file, _) in &written {
            file.sync_all().map_err(StorageError::io(&self.layout.unfinished_snapshot(group, *side)))?;
        }
        for (side, ..) in written {
            let to = self.layout.snapshot_side(group, slot, side);
            fs::rename(self.layout.unfinished_snapshot(group, side), &to).map_err(StorageError::io(&to))?;
        }
        // The previous snapshot will be deleted, and an open file would keep its disk space.
        self.reading.retain(|(of, _), _| *of != group);
        self.layout.sync_snapshots()?;
        // It may have replaced one of the same slot, from before a sweep or a repair.
        let is_replaced = |path: &PathBuf| {
            path.extension().is_some_and(|it| it == "rows" || it == "damaged") && !linked.contains(path)
        };
        files::entries(&directory)?.into_iter().filter(is_replaced).try_for_each(|path| files::remove_file(&path))
    }

    fn read_snapshot(
        &mut self,
        (group, slot, side): (GroupId, Slot, Side),
        offset: u64,
        into: &mut [u8],
    ) -> Result<usize, StorageError> {
        let path = self.layout.snapshot_side(group, slot, side);
        let mut read = || {
            if self.reading.get(&(group, side)).is_none_or(|(open, _)| *open != slot) {
                self.reading.insert((group, side), (slot, File::open(&path)?));
            }
            files::read_at(&self.reading[&(group, side)].1, offset, into)
        };
        match read() {
            Err(error) if files::is_damage(&error) => Ok(0),
            read => read.map_err(StorageError::io(&path)),
        }
    }

    fn note_damaged(&mut self, group: GroupId, slot: Slot) {
        self.damaged.insert((group, slot));
    }
}

/// Loads a snapshot of a data directory. `tables` has the seed of the hash tables, and their number of parts.
///
/// # Errors
/// If it is damaged (with file and offset), belongs to another cluster, is above `known_level`, or cannot be read.
pub(crate) fn load(
    data: &Path,
    name: SnapshotName,
    tables: (u64, &Genesis, usize),
    known_level: u8,
) -> Result<Ledger, StorageError> {
    let layout = Layout::new(data);
    let path = layout.snapshot(name.group, name.slot);
    let (group, linked) = (name.group, layout.linked(name.group, name.slot));
    let mut history = HistoryFiles::new(layout.clone());
    let loaded = file::load(&mut SnapshotFiles::new(layout), &mut history, name, tables, known_level);
    loaded.map_err(|error| match error {
        LoadError::Device(error) => error,
        LoadError::Snapshot(SnapshotError::Version(found)) => StorageError::OtherFormat { path, found },
        LoadError::Snapshot(SnapshotError::Snapshot(SnapshotDecodeError::HistoryVersion { file, found })) => {
            StorageError::OtherFormat { path: linked.join(files::rows_file(file)), found }
        }
        LoadError::Snapshot(SnapshotError::Snapshot(SnapshotDecodeError::Level(level))) => {
            StorageError::NewerLevel { path, level }
        }
        LoadError::Snapshot(SnapshotError::Header) => StorageError::SnapshotDamaged { path, group, offset: 0 },
        LoadError::Snapshot(SnapshotError::Chunk(offset)) => StorageError::SnapshotDamaged { path, group, offset },
        LoadError::Snapshot(SnapshotError::Snapshot(error)) => StorageError::SnapshotUnusable { path, group, error },
    })
}
