//! The files of an unfinished restore or a standby. [`drachma_ledger::restore`] decides their contents.
//!
//! Their directory has snapshots and history like a node's, but no identity, so no node starts from it. Its `manifest`
//! names one snapshot of each group. It is replaced only when all of these are durable, and the earlier ones are deleted
//! only after that. So whenever the process ends, the next one finds all groups at the same place in the backup.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use drachma_ledger::Genesis;
use drachma_ledger::backup::Replay;
use drachma_ledger::restore::{GroupBuilder, GroupCheckpoint, GroupRows, RestoreError, RestoreManifest, RestoredGroup};
use drachma_ledger::snapshot::mirror::SnapshotCopy;
use drachma_protocol::ids::{GroupId, Slot};
use drachma_protocol::message::command::Capacity;
use drachma_protocol::time::Date;

use super::files::{self, CompleteSnapshot, DataLayout};
use super::format::sync_entry;
use super::history::HistoryFiles;
use super::snapshot_files::SnapshotFiles;
use super::{StorageError, identity, private};
use crate::process::random_u64;

const MANIFEST: &str = "manifest";
const VERIFIER: &str = "verifier";
/// All that a restore creates, in the order of deletion.
const CONTENTS: [&str; 7] = [MANIFEST, "manifest.next", VERIFIER, "snapshots", "twins", "history", "lock"];

/// The working directory of a restore, which no other process uses while this exists.
#[derive(Debug)]
pub struct RestoreDirectory {
    layout: DataLayout,
    _lock: File,
}

impl RestoreDirectory {
    /// Its name beside the directories of the nodes.
    pub const NAME: &str = "restore";

    /// Creates it in `parent` if necessary, and locks it.
    ///
    /// # Errors
    /// If it is in use, has other files or is open to other users, or an operation fails.
    pub fn lock(parent: &Path) -> Result<RestoreDirectory, StorageError> {
        let path = parent.join(RestoreDirectory::NAME);
        for directory in [parent, path.as_path()] {
            let is_new = !directory.exists();
            private::make_directory(directory).map_err(StorageError::io(directory))?;
            if is_new {
                sync_entry(directory)?;
            }
        }
        let entries = identity::entries(&path).map_err(StorageError::io(&path))?;
        let layout = DataLayout::new(&path);
        // The lock is the first file that a restore creates, and the last that it deletes.
        let has_lock = entries.contains(&layout.lock());
        let is_own = |entry: &Path| has_lock && CONTENTS.iter().any(|name| entry.ends_with(name));
        if let Some(other) = entries.iter().find(|entry| !is_own(entry)) {
            return Err(StorageError::io(other)(std::io::Error::other("not from a restore; move it elsewhere")));
        }
        let lock = files::lock(&layout)?;
        // The previous process may have been killed between renaming the manifest and syncing its name.
        files::sync_directory(&path)?;
        HistoryFiles::new(layout.clone()).clear()?;
        // A history file that cannot stay open until the next checkpoint has to be synced at once.
        files::raise_file_limit();
        Ok(RestoreDirectory { layout, _lock: lock })
    }

    pub fn path(&self) -> &Path {
        &self.layout.data
    }

    /// The file in which the backup's verifier keeps what grows with the history.
    pub fn verifier_file(&self) -> PathBuf {
        self.path().join(VERIFIER)
    }

    /// The manifest that was last committed, if any.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn manifest(&self) -> Result<Option<Bytes>, StorageError> {
        let path = self.path().join(MANIFEST);
        match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            read => Ok(Some(read.map_err(StorageError::io(&path))?.into())),
        }
    }

    /// Replaces the manifest durably, and deletes the snapshots of the previous one.
    ///
    /// # Errors
    /// If an operation fails.
    pub fn commit(&self, manifest: &RestoreManifest) -> Result<(), StorageError> {
        files::replace_file(&self.path().join(MANIFEST), &manifest.to_bytes())?;
        self.remove_unlisted(manifest)
    }

    /// Deletes the snapshots that the committed manifest does not name. No group may be writing one.
    ///
    /// # Errors
    /// If an operation fails.
    pub fn remove_unlisted(&self, manifest: &RestoreManifest) -> Result<(), StorageError> {
        for CompleteSnapshot { group, slot, .. } in self.layout.complete_snapshots()? {
            if manifest.slot() != Some(slot) {
                for copy in SnapshotCopy::BOTH {
                    files::remove_file(&self.layout.snapshot_copy(group, slot, copy))?;
                }
            }
        }
        self.layout.remove_orphans(None)
    }

    /// Deletes it. The nodes' directories keep their links to its files.
    ///
    /// # Errors
    /// If an operation fails.
    pub fn remove(self) -> Result<(), StorageError> {
        for path in CONTENTS.map(|name| self.path().join(name)) {
            if path.is_dir() { files::remove_directory(&path) } else { files::remove_file(&path) }?;
            if path.ends_with(MANIFEST) {
                files::sync_directory(self.path())?;
            }
        }
        // This fails if a disk is mounted or linked there.
        let _ = fs::remove_dir(self.path());
        Ok(())
    }
}

/// A [`GroupBuilder`] on the files of a [`RestoreDirectory`]. Several may work in it at once.
pub struct OfflineGroup {
    builder: GroupBuilder,
    snapshots: SnapshotFiles,
    history: HistoryFiles,
}

impl OfflineGroup {
    /// Begins a group, or continues it from the manifest's checkpoint.
    ///
    /// # Errors
    /// As [`GroupBuilder::open`].
    pub fn open(
        directory: &RestoreDirectory,
        manifest: &RestoreManifest,
        group: GroupId,
    ) -> Result<OfflineGroup, RestoreError<StorageError>> {
        let mut snapshots = SnapshotFiles::new(directory.layout.clone());
        snapshots.is_sole_writer = false;
        let mut history = HistoryFiles::new(directory.layout.clone());
        history.group = group;
        history.syncs_in_steps = false;
        let builder = GroupBuilder::open(&mut snapshots, &mut history, manifest, group, random_u64())?;
        Ok(OfflineGroup { builder, snapshots, history })
    }

    /// Appends rows to its history.
    ///
    /// # Errors
    /// As [`GroupBuilder::add`].
    pub fn add(&mut self, rows: GroupRows) -> Result<(), RestoreError<StorageError>> {
        self.builder.add(&mut self.history, rows)
    }

    /// Makes its history durable, for the next manifest.
    ///
    /// # Errors
    /// As [`GroupBuilder::checkpoint`].
    pub fn checkpoint(&mut self, slot: Slot) -> Result<GroupCheckpoint, RestoreError<StorageError>> {
        self.builder.checkpoint(&mut self.snapshots, slot)
    }

    /// See [`GroupBuilder::limit_date`].
    pub fn limit_date(&mut self, today: Date, books: &Replay) {
        self.builder.limit_date(today, books);
    }

    /// Writes and checks the snapshot from which its replicas start.
    ///
    /// # Errors
    /// As [`GroupBuilder::finish`].
    pub fn finish(
        mut self,
        genesis: &Genesis,
        capacity: Capacity,
        books: &Replay,
    ) -> Result<RestoredGroup, RestoreError<StorageError>> {
        self.builder.finish(&mut self.snapshots, &mut self.history, genesis, capacity, books)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_that_is_in_use_or_has_other_files_is_refused() {
        let scratch = tempfile::tempdir().unwrap();
        let directory = RestoreDirectory::lock(scratch.path()).unwrap();
        assert!(matches!(RestoreDirectory::lock(scratch.path()), Err(StorageError::InUse { .. })));
        let other = directory.path().join("notes");
        fs::write(&other, "precious").unwrap();
        directory.remove().unwrap();
        assert!(RestoreDirectory::lock(scratch.path()).unwrap_err().to_string().contains("not from a restore"));
        fs::rename(&other, other.with_file_name("snapshots")).unwrap();
        assert!(RestoreDirectory::lock(scratch.path()).unwrap_err().to_string().contains("not from a restore"));
    }
}
