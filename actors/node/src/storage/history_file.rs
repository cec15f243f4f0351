//! One file of the history.
//!
//! Each file has its own name in `history/`. Until a snapshot links it, it usually stays open; afterwards it has a
//! second hard link beside that snapshot. So if another program deletes or replaces it, the node can restore it without
//! a peer. The page checksums still verify the contents.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{ErrorKind, IoSliceMut, Result as IoResult, Seek, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use drachma_ledger::lsm::RowFile;
use drachma_protocol::ids::GroupId;
use rustix::io::{Errno, ReadWriteFlags, preadv2};

use super::fatal::fail;
use super::files::{self, DataLayout, IncrementalSync};
use super::stamp::{FileStamp, warn_of_change};
use super::{StorageError, private};
use crate::process::{locked, random_u64};

/// Maximum number of files per inspection, so that a long history does not keep an idle node busy.
const INSPECTED_AT_ONCE: usize = 2048;

/// Counts open files: each holds a clone, so it is no longer counted however it is closed.
pub(super) type OpenCount = Arc<()>;

/// A file of the history. It is deleted when the last reference is dropped.
pub(super) struct HistoryFile(Arc<Inner>);

struct Inner {
    layout: DataLayout,
    path: PathBuf,
    group: GroupId,
    number: u64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Kept open until it is durable, because an I/O error might not be reported to a file that is opened again.
    unsynced: Option<OpenFile>,
    /// Its name in the last snapshot.
    linked: Option<PathBuf>,
    /// `None` until it is finished.
    stamp: Option<FileStamp>,
}

struct OpenFile {
    file: File,
    steps: IncrementalSync,
    _count: OpenCount,
}

/// The finished files of this process, in the order of their next inspection.
fn watched() -> MutexGuard<'static, VecDeque<Weak<Inner>>> {
    static WATCHED: Mutex<VecDeque<Weak<Inner>>> = Mutex::new(VecDeque::new());
    locked(&WATCHED)
}

/// Restores history files that were deleted or replaced. Returns the group and number of each that only a peer can
/// restore.
pub(super) fn inspect(layout: &DataLayout) -> Vec<(GroupId, u64)> {
    let next: Vec<Weak<Inner>> = {
        let mut watched = watched();
        let count = watched.len().min(INSPECTED_AT_ONCE);
        let existing: Vec<Weak<Inner>> = watched.drain(..count).filter(|file| file.strong_count() > 0).collect();
        watched.extend(existing.iter().cloned());
        existing
    };
    let own = next.iter().filter_map(Weak::upgrade).filter(|file| file.layout.data == layout.data);
    let changed: Vec<Arc<Inner>> = own.filter(|file| file.has_changed()).collect();
    if let Some(file) = changed.first() {
        warn_of_change(&file.path);
    }
    let mut lost = Vec::new();
    // After an error, the next inspection tries again.
    for file in changed.iter().filter(|file| matches!(file.restore(), Ok(false))) {
        watched().retain(|other| other.as_ptr() != Arc::as_ptr(file));
        lost.push((file.group, file.number));
    }
    lost
}

/// A unique name, because an earlier process that has not quite ended may still delete its files.
fn new_name(layout: &DataLayout, name: u64) -> Result<PathBuf, StorageError> {
    layout.make_directory(&layout.history())?;
    Ok(layout.history().join(files::rows_file(name)))
}

impl HistoryFile {
    fn new(layout: &DataLayout, path: PathBuf, group: GroupId, number: u64, state: State) -> HistoryFile {
        HistoryFile(Arc::new(Inner { layout: layout.clone(), path, group, number, state: Mutex::new(state) }))
    }

    /// Creates an empty file.
    pub(super) fn create(layout: &DataLayout, group: GroupId, open: OpenCount) -> Result<HistoryFile, StorageError> {
        let number = random_u64();
        let path = new_name(layout, number)?;
        let file = private::options().read(true).append(true).create_new(true).open(&path);
        let file = file.map_err(StorageError::io(&path))?;
        let unsynced = Some(OpenFile { file, steps: IncrementalSync::default(), _count: open });
        Ok(HistoryFile::new(layout, path, group, number, State { unsynced, ..State::default() }))
    }

    /// Opens a file in the `directory` of a snapshot under a separate name; returns `None` if it is missing.
    pub(super) fn open(
        layout: &DataLayout,
        group: GroupId,
        directory: &Path,
        number: u64,
    ) -> Result<Option<HistoryFile>, StorageError> {
        HistoryFile::open_at(layout, group, directory.join(files::rows_file(number)), number)
    }

    /// As [`open`](Self::open), for a durable file with any name.
    pub(super) fn open_at(
        layout: &DataLayout,
        group: GroupId,
        linked: PathBuf,
        number: u64,
    ) -> Result<Option<HistoryFile>, StorageError> {
        let path = new_name(layout, random_u64())?;
        match fs::hard_link(&linked, &path) {
            Err(error) if files::is_damage(&error) => return Ok(None),
            made => made.map_err(StorageError::io(&linked))?,
        }
        let stamp = FileStamp::at(&path).map(FileStamp::without_time);
        let file = HistoryFile::new(layout, path, group, number, State { unsynced: None, linked: Some(linked), stamp });
        watched().push_back(Arc::downgrade(&file.0));
        Ok(Some(file))
    }

    pub(super) fn append(&self, bytes: &[u8], syncs_in_steps: bool) -> Result<(), StorageError> {
        let mut state = self.0.state();
        let OpenFile { file, steps, .. } = state.unsynced.as_mut().expect("a file is open until it is finished");
        let written = if syncs_in_steps { steps.write(file, bytes) } else { file.write_all(bytes) };
        written.map_err(StorageError::io(&self.0.path))
    }

    /// Ends the writing. Unless the file may stay open, it is synced and closed.
    pub(super) fn finish(&self, may_stay_open: bool) -> Result<(), StorageError> {
        let mut state = self.0.state();
        state.stamp = state.unsynced.as_ref().and_then(|open| FileStamp::of(&open.file)).map(FileStamp::without_time);
        if let Some(OpenFile { file, .. }) = state.unsynced.take_if(|_| !may_stay_open) {
            file.sync_all().map_err(StorageError::io(&self.0.path))?;
        }
        watched().push_back(Arc::downgrade(&self.0));
        Ok(())
    }

    #[cfg(test)]
    pub(super) fn is_open(&self) -> bool {
        self.0.state().unsynced.is_some()
    }

    /// Uses the file by its name; `None` if it is damaged. Any other error ends the process.
    fn by_name<T>(&self, action: impl Fn(&Path) -> IoResult<T>) -> Option<T> {
        let path = &self.0.path;
        let result = match action(path) {
            Err(error) if error.kind() == ErrorKind::NotFound && matches!(self.0.restore(), Ok(true)) => action(path),
            result => result,
        };
        match result {
            Err(error) if !files::is_damage(&error) => fail(&StorageError::io(path)(error)),
            result => result.ok(),
        }
    }
}

impl Inner {
    fn state(&self) -> MutexGuard<'_, State> {
        locked(&self.state)
    }

    fn has_changed(&self) -> bool {
        self.state().stamp.is_some_and(|stamp| !stamp.is_at(&self.path))
    }

    /// Gives the file its own name back, if necessary. Returns false if its contents are lost.
    fn restore(&self) -> Result<bool, StorageError> {
        let state = &mut *self.state();
        let Some(stamp) = state.stamp.filter(|stamp| !stamp.is_at(&self.path)) else { return Ok(true) };
        let has_size = |found: Option<FileStamp>| found.is_some_and(|found| found.size == stamp.size);
        self.layout.make_directory(&self.layout.history())?;

        // Copy from the open descriptor if there is one; otherwise use the snapshot's hard link.
        if let Some(OpenFile { file: open, .. }) = &mut state.unsynced
            && has_size(FileStamp::of(open))
        {
            files::remove_file(&self.path)?;
            let copy = |to: &mut File| open.rewind().and_then(|()| std::io::copy(open, to)).map(drop);
            *open = files::make_file(&self.path, copy)?;
        } else {
            if let Some(linked) = state.linked.as_ref().filter(|linked| has_size(FileStamp::at(linked))) {
                files::remove_file(&self.path)?;
                fs::hard_link(linked, &self.path).map_err(StorageError::io(&self.path))?;
            } else if !has_size(FileStamp::at(&self.path)) {
                return Ok(false);
            }
            // It may be a copy that another program has made. That will do, because these files never change.
            File::open(&self.path).and_then(|file| files::sync_once(&file)).map_err(StorageError::io(&self.path))?;
        }
        state.stamp = FileStamp::at(&self.path).map(FileStamp::without_time).or(Some(stamp));
        Ok(true)
    }
}

impl RowFile for HistoryFile {
    fn read(&self, offset: u64, into: &mut [u8]) {
        let read = self.by_name(|path| File::open(path)).map(|file| files::read_at(&file, offset, into));
        if let Some(Err(error)) = read
            && !files::is_damage(&error)
        {
            fail(&StorageError::io(&self.0.path)(error));
        }
    }

    fn read_at_once(&self, offset: u64, into: &mut [u8]) -> bool {
        let wanted = into.len();
        let Ok(file) = File::open(&self.0.path) else { return false };
        match preadv2(&file, &mut [IoSliceMut::new(into)], offset, ReadWriteFlags::NOWAIT) {
            Ok(read) => read == wanted,
            // Not all file systems support this.
            Err(Errno::OPNOTSUPP) => files::read_at(&file, offset, into).is_ok_and(|read| read == wanted),
            Err(_) => false,
        }
    }

    fn size(&self) -> u64 {
        self.by_name(|path| fs::metadata(path)).map_or(0, |metadata| metadata.len())
    }

    fn link(&self, name: &Path) -> IoResult<u64> {
        let is_whole = match self.0.restore() {
            Err(StorageError::Io { error, .. }) => return Err(error),
            restored => matches!(restored, Ok(true)),
        };
        let mut state = self.0.state();
        let mut written = 0;
        if let Some(OpenFile { file, steps, .. }) = &state.unsynced {
            files::sync_once(file)?;
            written = steps.unsynced() as u64;
        }
        // An earlier snapshot of the same slot has this name, too, and another program may have replaced it.
        if is_whole && name.exists() && state.stamp.is_some_and(|stamp| !stamp.is_at(name)) {
            fs::remove_file(name)?;
        }
        match fs::hard_link(&self.0.path, name) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            // It was deleted just now, and the next attempt may restore it.
            Err(error) if error.kind() == ErrorKind::NotFound && is_whole && state.stamp.is_some() => {
                return Err(error);
            }
            // The snapshot lists the file anyway, so that a lost file does not prevent truncating the log.
            Err(error) if files::is_damage(&error) && !self.0.path.exists() => return Ok(written),
            made => made?,
        }
        state.unsynced = None;
        state.linked = Some(name.to_owned());
        Ok(written)
    }

    fn number(&self) -> u64 {
        self.0.number
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        if let Err(error) = files::remove_file(&self.path) {
            tracing::warn!(%error, "cannot delete a file: it uses disk space until the node restarts");
        }
    }
}
