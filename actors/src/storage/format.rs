//! Formats data directories.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use drachma_protocol::ids::{DirectoryId, Incarnation};
use drachma_protocol::placement::cluster::{ClusterMap, Duty};
use drachma_protocol::wal::segment::Owner;
use drachma_protocol::wal::store;

use super::access_file::AccessFile;
use super::device::Files;
use super::files::{self, Layout};
use super::identity::{Stored, draw, is_empty};
use super::{Identity, StorageError, map_file, private};

/// Size of the first segment in bytes. Small, because a user waits while it is created.
const FIRST_SEGMENT: u32 = 4 << 20;

/// Formats a directory that is empty or does not exist, with the empty replicas that `map` gives the node. Returns its new
/// random id.
///
/// This happens once, when the cluster is created, because a node that has lost its data must not return as if it were
/// new (hazard S25). The identity is written last, so an interrupted formatting does not leave a valid data directory.
///
/// # Errors
/// If the directory is not empty, or an operation fails.
pub fn format(data: &Path, identity: &Identity, map: &ClusterMap) -> Result<DirectoryId, StorageError> {
    let layout = Layout::new(data);
    refuse_used(&layout)?;
    private::make_directory(data).map_err(StorageError::io(data))?;
    // If two processes format it at the same time, one fails here.
    let lock = layout.lock();
    private::options().write(true).create_new(true).open(&lock).map_err(StorageError::io(&lock))?;
    let directory = DirectoryId(draw()?);
    let owner = Owner { cluster: identity.cluster, node: identity.node, directory };
    map_file::write(&layout, owner, map, false)?;
    AccessFile::new(&layout, identity.cluster).format(map)?;
    for part in [layout.log(), layout.promises(), layout.snapshots()] {
        private::make_directory(&part).map_err(StorageError::io(&part))?;
    }
    let mut groups = Vec::new();
    for duty in map.duties(identity.node, []) {
        if let Duty::Enter { group, is_witness } = duty {
            groups.push((group, Incarnation::new(draw()?, is_witness)));
        }
    }
    store::format(Files::new(layout.clone()), owner, &groups, FIRST_SEGMENT)?;
    Stored { owner, founding: identity.founding.clone() }.write(&layout, false)?;
    // The directory itself is an entry of its parent, unless it is a mount point, whose parent may be read-only.
    let device = |path: &Path| fs::metadata(path).map(|found| found.dev()).map_err(StorageError::io(path));
    let parent = data.join("..");
    if device(&parent)? == device(data)? {
        files::sync_directory(&parent)?;
    }
    Ok(directory)
}

fn refuse_used(layout: &Layout) -> Result<(), StorageError> {
    let path = layout.data.clone();
    if let Some(stored) = Stored::read(layout)? {
        let Owner { cluster, node, .. } = stored.owner;
        return Err(StorageError::AlreadyFormatted { path, cluster, node });
    }
    match is_empty(&path) {
        Ok(true) => Ok(()),
        Ok(false) => Err(StorageError::NotEmpty { path }),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(StorageError::Io { path, error }),
    }
}
