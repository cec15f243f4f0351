//! The snapshots and history that a restore puts into a vacant directory, until the directory is formatted.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

use drachma_ledger::RESTORED_SLOT;
use drachma_ledger::snapshot::file::{SnapshotDevice, SnapshotName};
use drachma_ledger::snapshot::mirror::{self, SnapshotCopy};
use drachma_protocol::ids::{ClusterId, GroupId};
use drachma_protocol::wire::checksum;
use drachma_protocol::wire::codec::wire_struct;

use super::StorageError;
use super::files::{self, DataLayout};
use super::snapshot_files::SnapshotFiles;

/// Hashes of a group's restored files.
#[derive(Debug, PartialEq)]
pub(super) struct Fingerprint {
    snapshot: u64,
    /// Only of the names and sizes of the history files. Reading them would take hours, and their pages have checksums.
    listing: u64,
}
wire_struct!(Fingerprint { snapshot, listing });

pub(super) struct RestoredFiles {
    layout: DataLayout,
    group: GroupId,
}

impl RestoredFiles {
    pub(super) fn new(data: &Path, group: GroupId) -> RestoredFiles {
        RestoredFiles { layout: DataLayout::new(data), group }
    }

    fn snapshot(&self, copy: SnapshotCopy) -> PathBuf {
        self.layout.snapshot_copy(self.group, RESTORED_SLOT, copy)
    }

    fn history(&self) -> PathBuf {
        self.layout.linked_history(self.group, RESTORED_SLOT)
    }

    /// The snapshot, its mirror and the folder of its history.
    pub(super) fn paths(&self) -> [PathBuf; 3] {
        [self.snapshot(SnapshotCopy::Primary), self.snapshot(SnapshotCopy::Mirror), self.history()]
    }

    pub(super) fn damaged(&self) -> StorageError {
        StorageError::RestoreDamaged { path: self.layout.data.clone(), group: self.group }
    }

    /// Takes the files from the directory in which they were built, durably.
    pub(super) fn link_from(&self, from: &Path) -> Result<(), StorageError> {
        let built = RestoredFiles::new(from, self.group);
        for copy in SnapshotCopy::BOTH {
            self.layout.make_directory(&self.layout.snapshot_folder(copy))?;
            link_or_copy(&built.snapshot(copy), &self.snapshot(copy))?;
        }
        let history = self.history();
        self.layout.make_directory(&history)?;
        for file in files::entries(&built.history())? {
            link_or_copy(&file, &history.join(file.file_name().unwrap_or_default()))?;
        }
        files::sync_directory(&history)?;
        self.layout.sync_snapshots()
    }

    /// Reads the snapshot, and lists the history.
    pub(super) fn fingerprint(&self) -> Result<Fingerprint, StorageError> {
        let mut listing = 0;
        for file in files::entries(&self.history())? {
            let size = fs::metadata(&file).map_err(StorageError::io(&file))?.len();
            let name = file.file_name().unwrap_or_default().to_string_lossy();
            listing += u64::from(checksum(format!("{name} {size}").as_bytes()));
        }
        Ok(Fingerprint { snapshot: self.read_as(ClusterId(0), |_| Ok(()))?, listing })
    }

    /// Replaces the snapshot and its mirror by those of `cluster`. It can be interrupted and repeated.
    pub(super) fn assign_to(&self, cluster: ClusterId) -> Result<(), StorageError> {
        for copy in SnapshotCopy::BOTH {
            self.layout.make_directory(&self.layout.snapshot_folder(copy))?;
            let next = self.layout.unfinished_snapshot(self.group, copy);
            let mut file = files::make_file(&next, |_| Ok(()))?;
            self.read_as(cluster, |piece| file.write_all(piece).map_err(StorageError::io(&next)))?;
            file.sync_all().and_then(|()| fs::rename(&next, self.snapshot(copy))).map_err(StorageError::io(&next))?;
        }
        self.layout.sync_snapshots()
    }

    fn read_as(
        &self,
        cluster: ClusterId,
        write: impl FnMut(&[u8]) -> Result<(), StorageError>,
    ) -> Result<u64, StorageError> {
        let name = SnapshotName { cluster, group: self.group, slot: RESTORED_SLOT };
        let mut device = SnapshotFiles::new(self.layout.clone());
        let mut read = |copy, at, into: &mut [u8]| device.read_snapshot((name.group, name.slot, copy), at, into);
        mirror::restamp(&mut read, name, write)?.ok_or_else(|| self.damaged())
    }
}

fn link_or_copy(from: &Path, to: &Path) -> Result<(), StorageError> {
    match fs::hard_link(from, to) {
        Err(error) if error.kind() == ErrorKind::CrossesDevices => {
            let mut source = File::open(from).map_err(StorageError::io(from))?;
            files::make_file(to, |file| std::io::copy(&mut source, file).map(drop)).map(drop)
        }
        linked => linked.map_err(StorageError::io(from)),
    }
}
