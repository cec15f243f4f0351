//! Reads and writes small files that are stored twice: as `NAME`, and as `twins/NAME`. [`drachma_ledger::mirror`] has
//! the format.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};

use drachma_ledger::mirror::{CopyError, MirrorFormat, NewestCopy};

use super::StorageError;
use super::files::{self, DataLayout};
use crate::process::locked;

/// Locks out repairs and checks while a file is replaced. A repair would bring the old contents back.
pub(super) fn lock() -> MutexGuard<'static, ()> {
    static WRITING: Mutex<()> = Mutex::new(());
    locked(&WRITING)
}

/// Reads a copy; `None` if it is missing, or the disk cannot read it.
pub(super) fn read_copy(path: &Path) -> Result<Option<Vec<u8>>, StorageError> {
    match fs::read(path) {
        Err(error) if files::is_damage(&error) => Ok(None),
        read => read.map(Some).map_err(StorageError::io(path)),
    }
}

/// Replaces a copy atomically and durably, also if its directory is missing.
pub(super) fn write_copy(layout: &DataLayout, path: &Path, bytes: &[u8]) -> Result<(), StorageError> {
    if path.starts_with(layout.mirrors()) {
        layout.make_directory(&layout.mirrors())?;
    }
    files::replace_file(path, bytes)
}

/// A small file in a data directory, and its mirror.
#[derive(Clone, Debug)]
pub(super) struct MirroredFile {
    layout: DataLayout,
    name: &'static str,
    format: MirrorFormat,
}

/// The newest intact contents of a [`MirroredFile`].
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct MirroredContents {
    pub(super) bytes: Vec<u8>,
    /// Their counter; 0 for a file that has never had a mirror.
    pub(super) counter: u64,
    /// The copy that is damaged, missing or older, if there is one.
    pub(super) bad: Option<PathBuf>,
    /// Whether a crash or a running replacement explains that copy.
    pub(super) is_interrupted: bool,
}

impl MirroredContents {
    /// The bad copy, if it is a sign of damage. In a running node a crash cannot explain it, because startup repairs
    /// such copies.
    pub(super) fn damaged(&self, is_running: bool) -> Option<PathBuf> {
        self.bad.clone().filter(|_| is_running || !self.is_interrupted)
    }
}

impl MirroredFile {
    /// The file `name` in the directory `data`.
    pub(super) fn new(data: &Path, name: &'static str, format: MirrorFormat) -> MirroredFile {
        MirroredFile { layout: DataLayout::new(data), name, format }
    }

    /// The paths of the file and its mirror.
    pub(super) fn paths(&self) -> [PathBuf; 2] {
        [self.layout.data.join(self.name), self.layout.mirrors().join(self.name)]
    }

    /// Reads the newest intact copy; the inner error says why there is none. `check` rejects contents that do not
    /// belong here.
    ///
    /// # Errors
    /// If a copy has an unknown version, or reading fails for another reason than damage.
    pub(super) fn read(
        &self,
        check: impl Fn(&[u8]) -> Result<(), &'static str>,
    ) -> Result<Result<MirroredContents, &'static str>, StorageError> {
        let [first, mirror] = self.paths();
        self.choose([read_copy(&first)?, read_copy(&mirror)?], check)
    }

    /// As [`read`](Self::read), for copies that the caller has read.
    ///
    /// # Errors
    /// If a copy has an unknown version.
    pub(super) fn choose(
        &self,
        copies: [Option<Vec<u8>>; 2],
        check: impl Fn(&[u8]) -> Result<(), &'static str>,
    ) -> Result<Result<MirroredContents, &'static str>, StorageError> {
        let paths = self.paths();
        match self.format.newest(copies.each_ref().map(Option::as_deref), check) {
            Ok(NewestCopy { counter, contents, needs_rewrite, is_interrupted }) => {
                let bad = paths.into_iter().zip(needs_rewrite).find_map(|(path, is_bad)| is_bad.then_some(path));
                Ok(Ok(MirroredContents { bytes: contents.to_vec(), counter, bad, is_interrupted }))
            }
            Err(CopyError::Damaged(what)) => Ok(Err(what)),
            Err(CopyError::Version(found)) => Err(StorageError::OtherFormat { path: paths[0].clone(), found }),
        }
    }

    /// Replaces both copies, one after the other. They are durable afterwards.
    pub(super) fn write(&self, contents: &[u8]) -> Result<(), StorageError> {
        let _write_guard = lock();
        let last = self.read(|_| Ok(()))?.map_or(0, |last| last.counter);
        let bytes = self.format.encode(last.saturating_add(1), contents);
        self.paths().iter().try_for_each(|path| write_copy(&self.layout, path, &bytes))
    }

    /// As [`read`](Self::read), and replaces a bad copy by the good one.
    pub(super) fn repair(
        &self,
        check: impl Fn(&[u8]) -> Result<(), &'static str>,
    ) -> Result<Result<MirroredContents, &'static str>, StorageError> {
        let _write_guard = lock();
        let read = self.read(check)?;
        if let Ok(MirroredContents { bytes, counter, bad: Some(path), .. }) = &read {
            write_copy(&self.layout, path, &self.format.encode(*counter, bytes))?;
        }
        Ok(read)
    }
}
