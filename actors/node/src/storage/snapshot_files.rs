//! Snapshot files. Each snapshot has one file and its [mirror](drachma_ledger::snapshot::mirror).
//!
//! A snapshot has a temporary name until it is complete and durable. Opening the directory removes incomplete ones left
//! by a crash.
//!
//! The directory beside it contains hard links to the history files that it refers to, so history is never copied.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use drachma_ledger::Ledger;
use drachma_ledger::lsm::RowFile;
use drachma_ledger::snapshot::file::{self, LedgerSetup, LoadError, SnapshotDevice, SnapshotError, SnapshotName};
use drachma_ledger::snapshot::mirror::SnapshotCopy;
use drachma_ledger::snapshot::{LinkedRows, SnapshotDecodeError};
use drachma_protocol::ids::{GroupId, Slot};
use drachma_protocol::progress::fraction;

use super::files::{self, DataLayout, IncrementalSync};
use super::history::HistoryFiles;
use super::history_file::HistoryFile;
use super::stamp::{FileStamp, FileStamps, warn_of_change};
use super::volume::Volume;
use super::{StorageError, private};
use crate::process::progress::{ProgressLog, WHILE_STARTING};

/// Opening a history file takes about as long as loading this many bytes of a snapshot.
const BYTES_PER_OPEN: u64 = 4096;

pub(super) struct SnapshotFiles {
    pub(super) layout: DataLayout,
    /// Whether no other thread writes snapshots here. Their links would look like orphans.
    pub(super) is_sole_writer: bool,
    unfinished: BTreeMap<GroupId, UnfinishedSnapshot>,
    /// The snapshot of each group that was read last.
    reading: BTreeMap<(GroupId, SnapshotCopy), (Slot, File)>,
    /// The lists of files in the snapshots whose rows peers have read.
    lists: BTreeMap<(GroupId, Slot), Option<Arc<LinkedRows>>>,
    /// The snapshots in which reads have met damage.
    pub(super) damaged: BTreeSet<(GroupId, Slot)>,
    watched: BTreeMap<GroupId, WatchedSnapshot>,
    loading: Option<LoadProgress>,
}

/// The progress of loading a snapshot, in bytes.
struct LoadProgress {
    log: ProgressLog,
    done: u64,
    total: u64,
}

/// The last snapshot of a group, as this process has left it.
struct WatchedSnapshot {
    slot: Slot,
    /// The stamps of the snapshot file and its mirror.
    copies: FileStamps,
    /// The stamps of its links to history files.
    links: FileStamps,
    /// The stamp of the links' folder when they were last compared. Deleting a link changes it, which saves checking
    /// thousands of links each time.
    folder: Option<FileStamp>,
}

struct UnfinishedSnapshot {
    files: Vec<UnfinishedFile>,
    /// The files that it links.
    linked: BTreeSet<PathBuf>,
    links: FileStamps,
}

struct UnfinishedFile {
    copy: SnapshotCopy,
    file: File,
    steps: IncrementalSync,
}

impl SnapshotFiles {
    pub(super) fn new(layout: DataLayout) -> SnapshotFiles {
        SnapshotFiles {
            layout,
            is_sole_writer: true,
            unfinished: BTreeMap::new(),
            reading: BTreeMap::new(),
            lists: BTreeMap::new(),
            damaged: BTreeSet::new(),
            watched: BTreeMap::new(),
            loading: None,
        }
    }

    /// Like `new`, but logs the progress of loading this snapshot.
    fn for_loading(layout: DataLayout, group: GroupId, slot: Slot) -> SnapshotFiles {
        let bytes = fs::metadata(layout.snapshot(group, slot)).map_or(0, |file| file.len());
        let links = fs::read_dir(layout.linked_history(group, slot)).map_or(0, Iterator::count);
        let total = bytes + links as u64 * BYTES_PER_OPEN;
        let loading = Some(LoadProgress { log: ProgressLog::new(WHILE_STARTING), done: 0, total });
        SnapshotFiles { loading, ..SnapshotFiles::new(layout) }
    }

    fn count_loaded(&mut self, group: GroupId, bytes: u64) {
        let Some(LoadProgress { log, done, total }) = &mut self.loading else { return };
        *done += bytes;
        if let Some(estimate) = log.advance(fraction(*done, *total)) {
            tracing::info!(%group, "loading the snapshot: {estimate}");
        }
    }

    /// Begins to watch a snapshot that was found at startup.
    pub(super) fn watch(&mut self, group: GroupId, slot: Slot) {
        let mut copies = FileStamps::default();
        copies.record(SnapshotCopy::BOTH.map(|copy| self.layout.snapshot_copy(group, slot, copy)));
        let mut links = FileStamps::default();
        for path in files::entries(&self.layout.linked_history(group, slot)).unwrap_or_default() {
            links.set(path.clone(), FileStamp::at(&path).map(FileStamp::without_time));
        }
        self.watched.insert(group, WatchedSnapshot { slot, copies, links, folder: None });
    }

    /// Adds the snapshots that another program has deleted or changed to the damaged ones, each once.
    pub(super) fn inspect(&mut self) {
        self.watched.retain(|group, watched| {
            // The next snapshot is the repair, and may change the links itself.
            if self.unfinished.contains_key(group) {
                return true;
            }
            let folder = FileStamp::at(&self.layout.linked_history(*group, watched.slot));
            let has_same_links = std::mem::replace(&mut watched.folder, folder) == folder && folder.is_some();
            let link = if has_same_links { None } else { watched.links.first_changed() };
            let Some(path) = watched.copies.first_changed().or(link) else { return true };
            warn_of_change(path);
            self.damaged.insert((*group, watched.slot));
            false
        });
    }

    /// Deletes the files that only deleted snapshots link: there may be thousands, which would delay the log. `writing`
    /// is an unfinished snapshot. Returns whether the log has yet to delete a snapshot.
    pub(super) fn remove_orphans(&self, writing: Option<(GroupId, Slot)>) -> Result<bool, StorageError> {
        let complete = self.layout.complete_snapshots()?;
        self.layout.remove_orphans(writing)?;
        Ok(complete.iter().map(|found| found.group).collect::<BTreeSet<_>>().len() < complete.len())
    }

    /// Deletes the unfinished snapshot of a group.
    pub(super) fn abandon(&mut self, group: GroupId) -> Result<(), StorageError> {
        self.unfinished.remove(&group);
        SnapshotCopy::BOTH
            .into_iter()
            .try_for_each(|copy| files::remove_file(&self.layout.unfinished_snapshot(group, copy)))
    }

    /// Deletes all snapshots of a group, and the files that they link. `writing` is an unfinished one of another group.
    pub(super) fn remove_group(
        &mut self,
        group: GroupId,
        writing: Option<(GroupId, Slot)>,
    ) -> Result<(), StorageError> {
        self.unfinished.remove(&group);
        self.watched.remove(&group);
        self.lists.retain(|(of, _), _| *of != group);
        self.reading.retain(|(of, _), _| *of != group);
        self.layout.remove_unfinished_snapshot(group)?;
        for found in self.layout.complete_snapshots()?.into_iter().filter(|found| found.group == group) {
            self.layout.remove_snapshot(group, found.slot)?;
        }
        self.layout.remove_orphans(writing)?;
        self.layout.sync_snapshots()
    }
}

impl SnapshotDevice for SnapshotFiles {
    type Error = StorageError;

    fn begin_snapshot(&mut self, group: GroupId) -> Result<(), StorageError> {
        if self.is_sole_writer {
            self.remove_orphans(None)?;
        }
        let mut files = Vec::new();
        for copy in SnapshotCopy::BOTH {
            self.layout.make_directory(&self.layout.snapshot_folder(copy))?;
            let path = self.layout.unfinished_snapshot(group, copy);
            let open = private::options().write(true).create(true).truncate(true).open(&path);
            let file = open.map_err(StorageError::io(&path))?;
            files.push(UnfinishedFile { copy, file, steps: IncrementalSync::default() });
        }
        self.unfinished
            .insert(group, UnfinishedSnapshot { files, linked: BTreeSet::new(), links: FileStamps::default() });
        Ok(())
    }

    fn link(&mut self, group: GroupId, slot: Slot, file: &dyn RowFile) -> Result<u64, StorageError> {
        let directory = self.layout.linked_history(group, slot);
        let unfinished = self.unfinished.get_mut(&group).expect("a snapshot is begun before it links anything");
        if unfinished.linked.is_empty() {
            // There may be one from another snapshot of the same slot.
            self.layout.make_directory(&directory)?;
        }
        let linked = directory.join(files::rows_file(file.number()));
        unfinished.linked.insert(linked.clone());
        let synced = file.link(&linked).map_err(StorageError::io(&linked))?;
        unfinished.links.set(linked.clone(), FileStamp::at(&linked).map(FileStamp::without_time));
        Ok(synced)
    }

    fn open_linked(
        &mut self,
        group: GroupId,
        slot: Slot,
        number: u64,
    ) -> Result<Option<Arc<dyn RowFile>>, StorageError> {
        self.count_loaded(group, BYTES_PER_OPEN);
        let file = HistoryFile::open(&self.layout, group, &self.layout.linked_history(group, slot), number)?;
        Ok(file.map(|file| Arc::new(file) as Arc<dyn RowFile>))
    }

    fn append_snapshot(&mut self, group: GroupId, bytes: &[u8]) -> Result<(), StorageError> {
        let unfinished = self.unfinished.get_mut(&group).expect("a snapshot is begun before it is written");
        unfinished.files.iter_mut().try_for_each(|UnfinishedFile { copy, file, steps }| {
            steps.write(file, bytes).map_err(StorageError::io(&self.layout.unfinished_snapshot(group, *copy)))
        })
    }

    fn finish_snapshot(&mut self, group: GroupId, slot: Slot) -> Result<(), StorageError> {
        let UnfinishedSnapshot { files: written, linked, links } =
            self.unfinished.remove(&group).expect("a snapshot is begun before it is finished");
        let directory = self.layout.linked_history(group, slot);

        // Make the links and both copies durable before either copy gets its final name.
        if !linked.is_empty() {
            files::sync_directory(&directory)?;
        }
        for UnfinishedFile { copy, file, .. } in &written {
            file.sync_all().map_err(StorageError::io(&self.layout.unfinished_snapshot(group, *copy)))?;
        }
        if let Some(path) = links.first_changed() {
            return Err(StorageError::io(path)(std::io::ErrorKind::NotFound.into()));
        }

        self.lists.retain(|(of, _), _| *of != group);
        let mut copies = FileStamps::default();
        for UnfinishedFile { copy, file, .. } in written {
            let to = self.layout.snapshot_copy(group, slot, copy);
            copies.set(to.clone(), FileStamp::of(&file));
            fs::rename(self.layout.unfinished_snapshot(group, copy), &to).map_err(StorageError::io(&to))?;
        }
        // The previous snapshot will be deleted, and an open file would keep its disk space.
        self.reading.retain(|(of, _), _| *of != group);
        self.layout.sync_snapshots()?;
        self.watched.insert(group, WatchedSnapshot { slot, copies, links, folder: None });

        // It may have replaced a snapshot of the same slot, from before a garbage collection or a repair.
        // Delete the links that only that one needed.
        let is_replaced = |path: &PathBuf| {
            path.extension().is_some_and(|extension| extension == "rows" || extension == "damaged")
                && !linked.contains(path)
        };
        files::entries(&directory)?.into_iter().filter(is_replaced).try_for_each(|path| files::remove_file(&path))
    }

    fn read_snapshot(
        &mut self,
        (group, slot, copy): (GroupId, Slot, SnapshotCopy),
        offset: u64,
        into: &mut [u8],
    ) -> Result<usize, StorageError> {
        if copy == SnapshotCopy::Primary {
            self.count_loaded(group, into.len() as u64);
        }
        let path = self.layout.snapshot_copy(group, slot, copy);
        let mut read = || {
            if self.reading.get(&(group, copy)).is_none_or(|(open, _)| *open != slot) {
                self.reading.insert((group, copy), (slot, File::open(&path)?));
            }
            let (_, file) = &self.reading[&(group, copy)];
            files::read_at(file, offset, into)
        };
        match read() {
            Err(error) if files::is_damage(&error) => Ok(0),
            read => read.map_err(StorageError::io(&path)),
        }
    }

    fn cached_list(&mut self, group: GroupId, slot: Slot) -> Option<&mut Option<Arc<LinkedRows>>> {
        Some(self.lists.entry((group, slot)).or_default())
    }

    fn record_damaged(&mut self, group: GroupId, slot: Slot) {
        self.damaged.insert((group, slot));
    }
}

/// Loads a snapshot of a data directory.
///
/// # Errors
/// If it is damaged (with file and offset), belongs to another cluster, is above `supported_format`, or cannot be read.
pub(crate) fn load(
    data: &Path,
    name: SnapshotName,
    setup: LedgerSetup<'_>,
    supported_format: u8,
) -> Result<Ledger, StorageError> {
    let layout = DataLayout::new(data);
    let path = layout.snapshot(name.group, name.slot);
    let group = name.group;
    let linked = layout.linked_history(name.group, name.slot);
    let mut history = HistoryFiles::new(layout.clone());
    history.group = group;
    let snapshots = || SnapshotFiles::for_loading(layout.clone(), group, name.slot);
    let load = || match file::load(&mut snapshots(), &mut history, name, setup, supported_format) {
        Err(LoadError::Device(error)) => {
            history.is_full = error.is_disk_full();
            Err(error)
        }
        loaded => Ok(loaded),
    };
    let loaded = Volume::new(layout.clone(), 0).retry_until_written(load)?;
    loaded.map_err(|error| match error {
        LoadError::Device(error) => error,
        LoadError::Snapshot(SnapshotError::Version(found)) => StorageError::OtherFormat { path, found },
        LoadError::Snapshot(SnapshotError::Snapshot(SnapshotDecodeError::HistoryVersion { file, found })) => {
            StorageError::OtherFormat { path: linked.join(files::rows_file(file)), found }
        }
        LoadError::Snapshot(SnapshotError::Snapshot(SnapshotDecodeError::NewerFormat(version))) => {
            StorageError::NewerFormat { path, version }
        }
        LoadError::Snapshot(SnapshotError::Header) => StorageError::SnapshotDamaged { path, group, offset: 0 },
        LoadError::Snapshot(SnapshotError::Chunk(offset)) => StorageError::SnapshotDamaged { path, group, offset },
        LoadError::Snapshot(SnapshotError::Snapshot(error)) => StorageError::SnapshotUnusable { path, group, error },
    })
}
