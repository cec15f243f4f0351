//! The node's metadata files: `identity`, `map` and `access`. No peer has a copy of them, so each has a mirror on the
//! same disk.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};

use drachma_ledger::mirror::needs_mirrors;
use drachma_protocol::placement::cluster::ClusterMap;

use super::access_file::{AccessFile, StoredAccess};
use super::files::{self, DataLayout};
use super::identity::StoredIdentity;
use super::stamp::FileStamps;
use super::{StorageError, map_file, mirror};
use crate::process::locked;

/// The copies of `identity`, `map` and `access` in a directory that are damaged or missing. `read` returns a file's
/// bytes, if it can. Changes nothing. `is_running`: the caller is the directory's node.
///
/// # Errors
/// If the directory has no intact identity, or a file of an unknown version.
pub(super) fn damaged_metadata_files(
    data: &Path,
    is_running: bool,
    mut read: impl FnMut(&Path) -> Option<Vec<u8>>,
) -> Result<Vec<PathBuf>, StorageError> {
    let layout = DataLayout::new(data);
    let _write_guard = mirror::lock();
    let identity =
        StoredIdentity::read(&layout)?.ok_or_else(|| StorageError::ForeignFiles { path: data.to_owned() })?;
    let [map, map_mirror] = map_file::file(&layout).paths();
    let stored = match map_file::choose(&layout, [read(&map), read(&map_mirror)], identity.owner) {
        Err(StorageError::BadMap { .. }) => None,
        stored => Some(stored?),
    };
    // The map says which files must exist. Without an intact one, only the presence of its mirror tells anything.
    let has_mirror = stored.as_ref().map_or_else(|| map_mirror.exists(), |stored| stored.has_mirror);
    let has_list = stored.as_ref().is_some_and(|stored| stored.contents.map.access.is_some());
    let copies = 1 + usize::from(has_mirror);
    let mut damaged: Vec<PathBuf> = match stored {
        Some(stored) => stored.copies.damaged(is_running).into_iter().collect(),
        None => [map, map_mirror].into_iter().take(copies).collect(),
    };
    let bytes = Some(identity.encode().into_bytes());
    damaged.extend(StoredIdentity::paths(&layout).into_iter().take(copies).filter(|path| read(path) != bytes));
    damaged.extend(AccessFile::new(&layout, identity.owner.cluster).damaged(has_list, is_running, read)?);
    Ok(damaged)
}

/// The identity, the cluster map and the access list of a locked directory.
pub(super) struct MetadataFiles {
    layout: DataLayout,
    identity: StoredIdentity,
    /// The map that was written last. Locked while it is written.
    map: Mutex<ClusterMap>,
    /// The stored access list and denials; `None` while there is no such file.
    access: Mutex<Option<StoredAccess>>,
    has_mirrors: AtomicBool,
    /// The copies as this process has left them. Locked while any of them is written.
    stamps: Mutex<FileStamps>,
}

impl MetadataFiles {
    /// Reads the map, and rewrites bad copies of all files. Also returns their paths.
    pub(super) fn open(
        layout: &DataLayout,
        identity: StoredIdentity,
    ) -> Result<(MetadataFiles, Vec<PathBuf>), StorageError> {
        let owner = identity.owner;
        let node = identity.owner.node;
        let map_file::StoredMap { contents, has_mirror, copies } = map_file::repair(layout, owner)?;
        let map = contents.map;
        if map.node(node).is_none() {
            return Err(StorageError::NotJoined { path: layout.data.clone(), node });
        }
        let mut repaired: Vec<_> = copies.damaged(false).into_iter().collect();
        // A copy may have been renamed into place, but not synced, and the node is about to act on it.
        files::sync_directory(&layout.data)?;
        if has_mirror {
            files::sync_directory(&layout.mirrors())?;
            repaired.extend(identity.repair(layout)?);
        }
        let (access, bad) = AccessFile::new(layout, owner.cluster).open(map.access.is_some())?;
        repaired.extend(bad);
        let layout = layout.clone();
        let has_mirrors = AtomicBool::new(has_mirror);
        let metadata = MetadataFiles {
            layout,
            identity,
            map: Mutex::new(map.clone()),
            access: Mutex::new(access),
            has_mirrors,
            stamps: Mutex::default(),
        };
        metadata.stamps().record(["identity", "map", "access"].into_iter().flat_map(|name| metadata.copies(name)));
        if !has_mirror && needs_mirrors(&map) {
            metadata.save_map(&map)?;
        }
        Ok((metadata, repaired))
    }

    fn stamps(&self) -> MutexGuard<'_, FileStamps> {
        locked(&self.stamps)
    }

    fn copies(&self, name: &str) -> [PathBuf; 2] {
        [self.layout.data.join(name), self.layout.mirrors().join(name)]
    }

    /// Writes the copies of a file, and records their stamps. A write that fails may have replaced one, too.
    fn write(&self, name: &str, write: impl FnOnce() -> Result<(), StorageError>) -> Result<(), StorageError> {
        let mut stamps = self.stamps();
        let written = write();
        stamps.record(self.copies(name));
        written
    }

    /// A copy that another program has deleted or changed. Never waits for a write, so the log thread may call it.
    pub(super) fn changed_copy(&self) -> Option<PathBuf> {
        self.stamps.try_lock().ok()?.first_changed().map(Path::to_owned)
    }

    /// The map that was written last.
    pub(super) fn map(&self) -> ClusterMap {
        locked(&self.map).clone()
    }

    /// Whether the node writes mirrors and a summary. Once true, it stays so, also after a restart.
    pub(super) fn has_mirrors(&self) -> bool {
        self.has_mirrors.load(Ordering::Acquire)
    }

    /// Replaces the map durably. The new map may switch on the mirrors and the summary.
    pub(super) fn save_map(&self, map: &ClusterMap) -> Result<(), StorageError> {
        let mut last = locked(&self.map);
        let owner = self.identity.owner;
        let starts_mirroring = !self.has_mirrors() && needs_mirrors(map);
        if starts_mirroring {
            // Mirror the identity first: once the map has a mirror, a missing mirror of the identity counts as damage.
            self.write("identity", || self.identity.repair(&self.layout).map(drop))?;
        }
        self.write("map", || map_file::write(&self.layout, owner, map, starts_mirroring || self.has_mirrors()))?;
        self.has_mirrors.fetch_or(starts_mirroring, Ordering::Release);
        last.clone_from(map);
        Ok(())
    }

    /// The access list and the denials that were written last.
    pub(super) fn access(&self) -> StoredAccess {
        locked(&self.access).clone().unwrap_or_default()
    }

    /// Changes the access list or the denials durably.
    pub(super) fn change_access(&self, change: impl FnOnce(&mut StoredAccess)) -> Result<(), StorageError> {
        let mut access = locked(&self.access);
        let stored = access.get_or_insert_default();
        change(stored);
        self.write("access", || AccessFile::new(&self.layout, self.identity.owner.cluster).write(stored))
    }

    /// Writes all copies again from memory.
    pub(super) fn rewrite(&self) -> Result<(), StorageError> {
        if locked(&self.access).is_some() {
            self.change_access(|_| {})?;
        }
        let map = locked(&self.map);
        self.write("identity", || self.identity.write(&self.layout, self.has_mirrors()))?;
        self.write("map", || map_file::write(&self.layout, self.identity.owner, &map, self.has_mirrors()))
    }
}
