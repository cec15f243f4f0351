//! Detects whether a path still leads to the file that the node has written. Writes to an open file succeed even after
//! another program has deleted or replaced it, so only such a comparison reveals that.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use rustix::io::Errno;

/// The identity and size of a file, and possibly the time of its last change.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct FileStamp {
    device: (u32, u32),
    inode: u64,
    pub(super) size: u64,
    modified: Option<(i64, u32)>,
}

impl FileStamp {
    /// The stamp of an open file, unless `statx` fails.
    pub(super) fn of(file: &File) -> Option<FileStamp> {
        FileStamp::read(file, Path::new(""), true).ok()
    }

    /// The stamp of the file at a path, if there is one.
    pub(super) fn at(path: &Path) -> Option<FileStamp> {
        FileStamp::read(CWD, path, true).ok()
    }

    /// A stamp that still matches after writes within the file.
    pub(super) fn without_time(self) -> FileStamp {
        FileStamp { modified: None, ..self }
    }

    /// Whether the file is unchanged, and still at this path. Also true after an error other than "not found".
    pub(super) fn is_at(self, path: &Path) -> bool {
        match FileStamp::read(CWD, path, self.modified.is_some()) {
            Ok(found) => found == self,
            Err(error) => !matches!(error, Errno::NOENT | Errno::NOTDIR),
        }
    }

    fn read(base: impl AsFd, path: &Path, has_time: bool) -> Result<FileStamp, Errno> {
        // Once the time has been asked for, Linux records that of the next write exactly, which would slow the log.
        let time = if has_time { StatxFlags::MTIME } else { StatxFlags::empty() };
        let found = statx(base, path, AtFlags::EMPTY_PATH, StatxFlags::INO | StatxFlags::SIZE | time)?;
        Ok(FileStamp {
            device: (found.stx_dev_major, found.stx_dev_minor),
            inode: found.stx_ino,
            size: found.stx_size,
            modified: has_time.then_some((found.stx_mtime.tv_sec, found.stx_mtime.tv_nsec)),
        })
    }
}

#[derive(Debug, Default)]
pub(super) struct FileStamps(BTreeMap<PathBuf, FileStamp>);

impl FileStamps {
    /// Expects a stamp at a path from now on. `None` ends the expectation.
    pub(super) fn set(&mut self, path: PathBuf, stamp: Option<FileStamp>) {
        match stamp {
            Some(stamp) => self.0.insert(path, stamp),
            None => self.0.remove(&path),
        };
    }

    /// Expects the files to stay as they are now. One that is missing keeps its earlier stamp.
    pub(super) fn record(&mut self, paths: impl IntoIterator<Item = PathBuf>) {
        self.0.extend(paths.into_iter().filter_map(|path| FileStamp::at(&path).map(|stamp| (path, stamp))));
    }

    /// Whether the file at this path is not the expected one.
    pub(super) fn has_changed(&self, path: &Path) -> bool {
        self.0.get(path).is_some_and(|stamp| !stamp.is_at(path))
    }

    /// The first path without its expected file.
    pub(super) fn first_changed(&self) -> Option<&Path> {
        self.0.iter().find(|(path, stamp)| !stamp.is_at(path)).map(|(path, _)| path.as_path())
    }
}

/// Logs that a file or folder is not as the node has left it.
pub(super) fn warn_of_change(path: &Path) {
    tracing::warn!(
        path = %path.display(),
        "another program has deleted or changed this; repairing it. Keep clean-up jobs out of the data directory"
    );
}
