//! Paths in a data directory, and functions that make files durable.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use drachma_ledger::snapshot::mirror::SnapshotCopy;
use drachma_protocol::ids::{GroupId, Slot};
use rustix::fs::{FlockOperation, flock};
use rustix::process::{Resource, getrlimit, setrlimit};

use super::{StorageError, private};

#[derive(Clone, Debug)]
pub(super) struct DataLayout {
    pub(super) data: PathBuf,
}

pub(super) struct CompleteSnapshot {
    pub(super) group: GroupId,
    pub(super) slot: Slot,
    /// The size of both its files.
    pub(super) bytes: u64,
}

impl DataLayout {
    pub(super) fn new(data: &Path) -> DataLayout {
        DataLayout { data: data.to_owned() }
    }

    pub(super) fn identity(&self) -> PathBuf {
        self.data.join("identity")
    }

    pub(super) fn map(&self) -> PathBuf {
        self.data.join("map")
    }

    /// The directory with the *mirrors*: the second copies of files.
    pub(super) fn mirrors(&self) -> PathBuf {
        self.data.join("twins")
    }

    pub(super) fn lock(&self) -> PathBuf {
        self.data.join("lock")
    }

    pub(super) fn boot(&self) -> PathBuf {
        self.data.join("boot")
    }

    pub(super) fn scrub_cursor(&self) -> PathBuf {
        self.data.join("scrub")
    }

    pub(super) fn collected(&self) -> PathBuf {
        self.data.join("collected")
    }

    pub(super) fn ballast(&self) -> PathBuf {
        self.data.join("ballast")
    }

    pub(super) fn settings(&self) -> PathBuf {
        self.data.join("cluster.toml")
    }

    /// The folder of the log. No name has the word "log" in it, because clean-up jobs delete such files.
    pub(super) fn log(&self) -> PathBuf {
        self.data.join("segments")
    }

    pub(super) fn segment(&self, number: u32) -> PathBuf {
        self.log().join(format!("{number:08}.segment"))
    }

    pub(super) fn summary(&self) -> PathBuf {
        self.data.join("summary")
    }

    /// An incomplete segment. It gets its final name when it is complete.
    pub(super) fn unfinished_segment(&self) -> PathBuf {
        self.log().join("unfinished")
    }

    pub(super) fn promises(&self) -> PathBuf {
        self.data.join("promises")
    }

    pub(super) fn promise(&self, group: GroupId) -> PathBuf {
        self.promises().join(group.to_string())
    }

    pub(super) fn snapshots(&self) -> PathBuf {
        self.data.join("snapshots")
    }

    pub(super) fn snapshot(&self, group: GroupId, slot: Slot) -> PathBuf {
        self.snapshot_copy(group, slot, SnapshotCopy::Primary)
    }

    /// The directory with one file of each snapshot.
    pub(super) fn snapshot_folder(&self, copy: SnapshotCopy) -> PathBuf {
        if copy == SnapshotCopy::Primary { self.snapshots() } else { self.mirrors() }
    }

    pub(super) fn snapshot_copy(&self, group: GroupId, slot: Slot, copy: SnapshotCopy) -> PathBuf {
        self.snapshot_folder(copy).join(format!("{group}-{}.snapshot", slot.0))
    }

    /// Makes changes to the names of snapshots durable. A directory that is missing has none.
    pub(super) fn sync_snapshots(&self) -> Result<(), StorageError> {
        let directories = SnapshotCopy::BOTH.map(|copy| self.snapshot_folder(copy));
        directories.iter().filter(|path| path.exists()).try_for_each(|path| sync_directory(path))
    }

    /// Creates a directory in the data directory durably, unless it exists.
    pub(super) fn make_directory(&self, path: &Path) -> Result<(), StorageError> {
        if path.is_dir() {
            return Ok(());
        }
        // The data directory may have been moved or unmounted, and must not appear again as a side effect.
        fs::metadata(&self.data).map_err(StorageError::io(&self.data))?;
        private::make_directory(path).map_err(StorageError::io(path))?;
        sync_directory(&self.data)
    }

    pub(super) fn unfinished_snapshot(&self, group: GroupId, copy: SnapshotCopy) -> PathBuf {
        self.snapshot_folder(copy).join(format!("{group}.unfinished"))
    }

    pub(super) fn remove_unfinished_snapshot(&self, group: GroupId) -> Result<(), StorageError> {
        SnapshotCopy::BOTH.into_iter().try_for_each(|copy| remove_file(&self.unfinished_snapshot(group, copy)))
    }

    /// Removes both files of a snapshot, but not those that it links.
    pub(super) fn remove_snapshot(&self, group: GroupId, slot: Slot) -> Result<(), StorageError> {
        SnapshotCopy::BOTH.into_iter().try_for_each(|copy| remove_large_file(&self.snapshot_copy(group, slot, copy)))
    }

    /// The directory with the files of the history that a snapshot links.
    pub(super) fn linked_history(&self, group: GroupId, slot: Slot) -> PathBuf {
        self.snapshots().join(format!("{group}-{}.history", slot.0))
    }

    pub(super) fn history(&self) -> PathBuf {
        self.data.join("history")
    }

    /// The directory with the history files that a group's replica is copying from a peer.
    pub(super) fn copied_history(&self, group: GroupId) -> PathBuf {
        self.history().join(format!("{group}.copy"))
    }

    /// The directory with the replicas that were moved aside.
    pub(super) fn aside(&self) -> PathBuf {
        self.data.join("aside")
    }

    /// In the directory of such a replica: where its records end.
    pub(super) fn end(&self) -> PathBuf {
        self.data.join("end")
    }

    pub(super) fn quarantine(&self) -> PathBuf {
        self.data.join("quarantine")
    }

    /// Removes linked files of snapshots that were never completed, or are deleted, except for the one being written.
    pub(super) fn remove_orphans(&self, writing: Option<(GroupId, Slot)>) -> Result<(), StorageError> {
        let snapshots = self.snapshots();
        let whole = self.complete_snapshots()?;
        let kept = whole.iter().map(|found| (found.group, found.slot)).chain(writing);
        let linked: Vec<PathBuf> = kept.map(|(group, slot)| self.linked_history(group, slot)).collect();
        for path in entries(&snapshots)? {
            if path.extension().is_some_and(|extension| extension == "history") && !linked.contains(&path) {
                remove_directory(&path)?;
            }
        }
        Ok(())
    }

    /// The complete snapshots of which either file exists, by group and slot. Ignores other files.
    pub(super) fn complete_snapshots(&self) -> Result<Vec<CompleteSnapshot>, StorageError> {
        let mut found = BTreeMap::new();
        for copy in SnapshotCopy::BOTH {
            for path in entries(&self.snapshot_folder(copy))? {
                let parts = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".snapshot")?.split_once('-'));
                let name = parts.and_then(|(group, slot)| Some((group.parse().ok()?, Slot(slot.parse().ok()?))));
                let Some(name) = name.filter(|(group, slot)| self.snapshot_copy(*group, *slot, copy) == path) else {
                    continue;
                };
                match fs::symlink_metadata(&path) {
                    Ok(metadata) => *found.entry(name).or_default() += metadata.len(),
                    // The log deletes a snapshot when it has a newer one.
                    Err(error) if is_damage(&error) => {}
                    Err(error) => return Err(StorageError::Io { path, error }),
                }
            }
        }
        Ok(found.into_iter().map(|((group, slot), bytes)| CompleteSnapshot { group, slot, bytes }).collect())
    }

    /// The numbers of the existing segments, in order. Ignores other files.
    pub(super) fn segments(&self) -> Result<Vec<u32>, StorageError> {
        let log = self.log();
        let mut numbers = Vec::new();
        for entry in fs::read_dir(&log).map_err(StorageError::io(&log))? {
            let name = entry.map_err(StorageError::io(&log))?.file_name();
            let number =
                name.to_str().and_then(|name| name.strip_suffix(".segment")).and_then(|digits| digits.parse().ok());
            numbers.extend(number.filter(|number| self.segment(*number).file_name() == Some(&name)));
        }
        numbers.sort_unstable();
        Ok(numbers)
    }
}

/// Locks the directory for this process. The operating system releases the lock when the process ends, for whatever
/// reason.
pub(super) fn lock(layout: &DataLayout) -> Result<File, StorageError> {
    let path = layout.lock();
    let open = private::options().read(true).write(true).create(true).truncate(false).open(&path);
    let mut file = open.map_err(StorageError::io(&path))?;
    if let Err(error) = flock(&file, FlockOperation::NonBlockingLockExclusive) {
        if error != rustix::io::Errno::WOULDBLOCK {
            return Err(StorageError::Io { path, error: error.into() });
        }
        let mut holder = String::new();
        // Only for the message. The other process may not have written its description yet.
        let known = file.read_to_string(&mut holder).is_ok() && !holder.trim().is_empty();
        let holder = if known { holder.trim().to_owned() } else { "unknown".to_owned() };
        return Err(StorageError::InUse { path, holder });
    }
    let write = file.set_len(0).and_then(|()| writeln!(file, "{}", std::process::id()));
    write.map_err(StorageError::io(&path))?;
    Ok(file)
}

/// Ten thousand connections need more file descriptors than most shells allow. Returns the new limit.
pub(crate) fn raise_file_limit() -> usize {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::warn!(%error, "cannot raise the limit of open files");
    }
    getrlimit(Resource::Nofile).current.map_or(usize::MAX, |files| files as usize)
}

/// The name of a file of the history.
pub(super) fn rows_file(number: u64) -> String {
    format!("{number:016x}.rows")
}

/// Whether an error of opening or reading a file means that its contents are lost. A lack of descriptors, memory or
/// rights does not.
pub(super) fn is_damage(error: &std::io::Error) -> bool {
    use rustix::io::Errno;
    // File systems report their own failed checksums as the last two.
    matches!(Errno::from_io_error(error), Some(Errno::NOENT | Errno::IO | Errno::BADMSG | Errno::UCLEAN))
}

/// The contents of a directory, if it exists.
pub(super) fn entries(path: &Path) -> Result<Vec<PathBuf>, StorageError> {
    match fs::read_dir(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        all => all.and_then(|all| all.map(|entry| Ok(entry?.path())).collect()).map_err(StorageError::io(path)),
    }
}

/// Number of bytes written between two syncs.
const SYNC_EVERY_BYTES: usize = 1 << 20;
/// Number of zeros in one write to a new segment. Linux sizes the folios of the page cache by the writes that create
/// them, and each later sync of a few bytes takes more processor time in a large folio.
const ZERO_FILL_BYTES: usize = 64 * 1024;

/// Writes a large file and syncs it in steps. So a concurrent sync of the log waits for one step, and not for gigabytes
/// in the page cache.
#[derive(Default)]
pub(super) struct IncrementalSync {
    unsynced: usize,
}

impl IncrementalSync {
    /// The number of bytes written since the last sync.
    pub(super) fn unsynced(&self) -> usize {
        self.unsynced
    }

    pub(super) fn write(&mut self, mut file: &File, bytes: &[u8]) -> std::io::Result<()> {
        file.write_all(bytes)?;
        self.unsynced += bytes.len();
        if self.unsynced >= SYNC_EVERY_BYTES {
            self.unsynced = 0;
            file.sync_data()?;
        }
        Ok(())
    }
}

/// Creates a segment filled with zeros. All of it is on disk, so that later syncs need not update metadata. Replaces an
/// existing segment with the same number.
pub(super) fn make_segment(layout: &DataLayout, number: u32, size: u32) -> Result<File, StorageError> {
    layout.make_directory(&layout.log())?;
    let unfinished = layout.unfinished_segment();
    let file = make_file(&unfinished, |file| {
        let zeros = vec![0; ZERO_FILL_BYTES];
        let mut steps = IncrementalSync::default();
        let mut left = size as usize;
        while left > 0 {
            let step = left.min(ZERO_FILL_BYTES);
            steps.write(file, &zeros[..step])?;
            left -= step;
        }
        Ok(())
    })?;
    let path = layout.segment(number);
    fs::rename(&unfinished, &path).map_err(StorageError::io(&path))?;
    sync_directory(&layout.log())?;
    Ok(file)
}

/// Creates a file with the given content. It is durable once its directory is synced.
pub(super) fn make_file(
    path: &Path,
    fill: impl FnOnce(&mut File) -> std::io::Result<()>,
) -> Result<File, StorageError> {
    let make = || {
        let mut file = private::options().read(true).write(true).create(true).truncate(true).open(path)?;
        // A part of a file is useless, and may have taken the last free space.
        fill(&mut file).and_then(|()| file.sync_all()).inspect_err(|_| drop(fs::remove_file(path)))?;
        Ok(file)
    };
    make().map_err(StorageError::io(path))
}

/// Fills `into` from an offset on. Returns the number of bytes read, which is smaller only at the end of the file.
pub(super) fn read_at(file: &File, offset: u64, into: &mut [u8]) -> std::io::Result<usize> {
    let mut filled = 0;
    while filled < into.len() {
        match file.read_at(&mut into[filled..], offset + filled as u64)? {
            0 => break,
            count => filled += count,
        }
    }
    Ok(filled)
}

/// Creates or replaces a small file atomically and durably.
pub(super) fn replace_file(path: &Path, content: &[u8]) -> Result<(), StorageError> {
    let next = path.with_extension("next");
    make_file(&next, |file| file.write_all(content))?;
    fs::rename(&next, path).map_err(StorageError::io(path))?;
    sync_directory(path.parent().unwrap_or(Path::new(".")))
}

/// Makes the creation, renaming and removal of files in a directory durable.
pub(super) fn sync_directory(path: &Path) -> Result<(), StorageError> {
    let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
    File::open(path).and_then(|directory| sync_once(&directory)).map_err(StorageError::io(path))
}

/// Syncs a file that will not be written again. A failure never counts as a lack of space, so that it is not repeated.
pub(super) fn sync_once(file: &File) -> std::io::Result<()> {
    file.sync_all().map_err(std::io::Error::other)
}

/// Removes a directory with its contents, if it exists.
pub(super) fn remove_directory(path: &Path) -> Result<(), StorageError> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(StorageError::io(path)(error)),
        _ => Ok(()),
    }
}

/// Removes a file if it exists.
pub(super) fn remove_file(path: &Path) -> Result<(), StorageError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(StorageError::io(path)(error)),
        _ => Ok(()),
    }
}

/// Maximum number of deleted files whose space is not freed yet. Further ones are freed at once.
const UNFREED_FILES: usize = 32;
/// The pause after freeing a file, in which the disk serves the log.
const FREE_PAUSE: Duration = Duration::from_millis(20);

/// As [`remove_file`], but another thread frees the space, one file at a time. Freeing the segments before a snapshot
/// can take longer than a leader may wait for its log, above all on a file system that discards blocks.
pub(super) fn remove_large_file(path: &Path) -> Result<(), StorageError> {
    static TO_CLOSE: LazyLock<SyncSender<File>> = LazyLock::new(|| {
        let (sender, files) = sync_channel::<File>(UNFREED_FILES);
        let free = move || {
            for file in files {
                drop(file);
                std::thread::sleep(FREE_PAUSE);
            }
        };
        // Without the thread, sending fails, and the caller closes the file.
        let _ = std::thread::Builder::new().name("free-space".into()).spawn(free);
        sender
    });
    // The space of a deleted file is freed when its last descriptor is closed.
    let last = File::open(path);
    remove_file(path)?;
    let _ = last.map(|file| TO_CLOSE.try_send(file));
    Ok(())
}
