//! A joining node's data directory.
//!
//! It is formatted before the cluster is asked, so that its id can identify a repeated request. Its map names
//! the node only after the cluster has agreed. Until then no node runs on it, and it may be deleted.

use std::fs::File;
use std::path::{Path, PathBuf};

use drachma_ledger::wal::segment::LogOwner;
use drachma_protocol::ids::{DirectoryId, NodeId};
use drachma_protocol::placement::cluster::ClusterMap;

use super::access_file::AccessFile;
use super::files::{self, DataLayout};
use super::identity::{self, StoredIdentity};
use super::{StorageError, map_file};

/// A formatted directory whose node has not joined yet. It is locked while this exists.
#[derive(Debug)]
pub struct JoiningDirectory {
    layout: DataLayout,
    owner: LogOwner,
    _lock: File,
}

/// The configuration that a node without one has taken from its cluster when it joined.
pub fn settings_file(data: &Path) -> PathBuf {
    DataLayout::new(data).settings()
}

impl JoiningDirectory {
    /// Opens the directory of an unfinished join; `None` if the directory is in any other state. Empties one whose
    /// formatting for a join was interrupted.
    ///
    /// # Errors
    /// If it is in use or damaged, or an operation fails.
    pub fn resume(data: &Path, node: NodeId) -> Result<Option<JoiningDirectory>, StorageError> {
        let layout = DataLayout::new(data);
        if !layout.lock().exists() || !is_unused(&layout, node)? {
            return Ok(None);
        }
        let _lock = files::lock(&layout)?;
        // Another process may have finished meanwhile.
        if !is_unused(&layout, node)? {
            return Ok(None);
        }
        match StoredIdentity::read(&layout)? {
            Some(StoredIdentity { owner, .. }) => Ok(Some(JoiningDirectory { layout, owner, _lock })),
            None => clear(&layout).map(|()| None),
        }
    }

    pub fn directory(&self) -> DirectoryId {
        self.owner.directory
    }

    /// Stores the map that names the node, and the node's configuration if it has no other.
    ///
    /// # Errors
    /// If an operation fails.
    pub fn finish(self, map: &ClusterMap, settings: Option<&str>) -> Result<(), StorageError> {
        if let Some(settings) = settings {
            files::replace_file(&settings_file(&self.layout.data), settings.as_bytes())?;
        }
        AccessFile::new(&self.layout, self.owner.cluster).format(map)?;
        map_file::write(&self.layout, self.owner, map, false)
    }

    /// Empties the directory, because the cluster has refused the node.
    ///
    /// # Errors
    /// If an operation fails.
    pub fn discard(self) -> Result<(), StorageError> {
        clear(&self.layout)
    }
}

/// Whether no node has ever run on the directory. The map is the first file that formatting writes.
fn is_unused(layout: &DataLayout, node: NodeId) -> Result<bool, StorageError> {
    if layout.map().exists() {
        let stored = map_file::read(layout, None)?.contents;
        return Ok(stored.node == node && stored.map.node(node).is_none());
    }
    let first = [layout.lock(), layout.map().with_extension("next")];
    Ok(entries(layout)?.iter().all(|path| first.contains(path)))
}

fn entries(layout: &DataLayout) -> Result<Vec<PathBuf>, StorageError> {
    identity::entries(&layout.data).map_err(StorageError::io(&layout.data))
}

/// Deletes the contents, in such an order that after a crash the directory is still recognised as unused.
fn clear(layout: &DataLayout) -> Result<(), StorageError> {
    files::remove_file(&layout.identity())?;
    files::sync_directory(&layout.data)?;
    let last = [layout.map(), layout.lock()];
    for path in entries(layout)?.iter().filter(|path| !last.contains(path)) {
        if path.is_dir() { files::remove_directory(path) } else { files::remove_file(path) }?;
    }
    files::sync_directory(&layout.data)?;
    last.iter().try_for_each(|path| files::remove_file(path))
}
