//! Formats data directories.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use drachma_actors::bootstrap::DiskBinding;
use drachma_ledger::RESTORED_SLOT;
use drachma_ledger::wal::segment::LogOwner;
use drachma_ledger::wal::store;
use drachma_protocol::ids::{DirectoryId, Incarnation};
use drachma_protocol::log::proof::ProofKey;
use drachma_protocol::placement::access::AccessList;
use drachma_protocol::placement::cluster::{ClusterMap, ReconcileAction};

use super::access_file::{AccessFile, StoredAccess};
use super::device::FileDevice;
use super::files::{self, DataLayout};
use super::identity::{StoredIdentity, entries, random_id};
use super::{DirectoryIdentity, StorageError, map_file, private};

/// Size of the first segment in bytes. Small, because a user waits while it is created.
const FIRST_SEGMENT: u32 = 4 << 20;

/// The file of a directory whose creation is unfinished.
pub(super) const BOOTSTRAP: &str = "bootstrap";

#[cfg(test)]
pub(crate) fn format(data: &Path, identity: &DirectoryIdentity, map: &ClusterMap) -> Result<DirectoryId, StorageError> {
    format_with_users(data, identity, map, None, None)
}

/// Formats a directory that has at most restored snapshots, with the replicas that `map` gives the node, and the
/// cluster's first access list unless the map knows a later one. Returns the directory's new random id.
pub(super) fn format_with_users(
    data: &Path,
    identity: &DirectoryIdentity,
    map: &ClusterMap,
    users: Option<String>,
    binding: Option<&DiskBinding>,
) -> Result<DirectoryId, StorageError> {
    let list = users.map(AccessList::first).filter(|list| map.access.is_none_or(|known| known == list.version));
    let map = &ClusterMap { access: map.access.or(list.as_ref().map(|list| list.version)), ..map.clone() };
    let layout = DataLayout::new(data);
    require_empty(&layout)?;
    private::make_directory(data).map_err(StorageError::io(data))?;
    // If two processes format it at the same time, one fails here.
    let lock = layout.lock();
    private::options().write(true).create_new(true).open(&lock).map_err(StorageError::io(&lock))?;

    let directory = DirectoryId(random_id()?);
    let owner = LogOwner { cluster: identity.cluster, node: identity.node, directory };
    map_file::write(&layout, owner, map, false)?;
    let access = AccessFile::new(&layout, identity.cluster);
    match list {
        Some(list) => access.write(&StoredAccess { list: Some(list.into()), denials: Vec::new() })?,
        None => access.format(map)?,
    }
    for part in [layout.log(), layout.promises(), layout.snapshots()] {
        private::make_directory(&part).map_err(StorageError::io(&part))?;
    }

    let mut groups = Vec::new();
    for action in map.reconcile_actions(identity.node, []) {
        if let ReconcileAction::CreateReplica { group, is_witness } = action {
            let bound = binding.and_then(|binding| binding.replica(identity.cluster, group, is_witness));
            groups.push((group, bound.unwrap_or(Incarnation::new(random_id()?, is_witness))));
        }
    }
    let restored = binding.map(|binding| binding.restored_replicas(identity.cluster, map)).unwrap_or_default();
    let snapshots: Vec<_> = restored.into_iter().map(|(group, _)| (group, RESTORED_SLOT)).collect();
    store::format(FileDevice::new(layout.clone()), owner, &groups, &snapshots, FIRST_SEGMENT)?;

    // The identity comes last: a directory that has one is completely formatted.
    let proof_key = ProofKey(random_id()?);
    StoredIdentity { owner, proof_key, bootstrap: identity.bootstrap.clone() }.write(&layout, false)?;
    sync_entry(data)?;
    Ok(directory)
}

/// Makes a directory's entry in its parent durable, unless it is a mount point, whose parent may be read-only.
pub(super) fn sync_entry(data: &Path) -> Result<(), StorageError> {
    let device = |path: &Path| fs::metadata(path).map(|found| found.dev()).map_err(StorageError::io(path));
    let parent = data.join("..");
    if device(&parent)? == device(data)? {
        files::sync_directory(&parent)?;
    }
    Ok(())
}

fn require_empty(layout: &DataLayout) -> Result<(), StorageError> {
    let path = layout.data.clone();
    if let Some(stored) = StoredIdentity::read(layout)? {
        let LogOwner { cluster, node, .. } = stored.owner;
        return Err(StorageError::AlreadyFormatted { path, cluster, node });
    }
    let allowed = [path.join(BOOTSTRAP), layout.snapshots(), layout.mirrors()];
    match entries(&path).map(|entries| entries.iter().all(|entry| allowed.contains(entry))) {
        Ok(true) => Ok(()),
        Ok(false) => Err(StorageError::NotEmpty { path }),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(StorageError::Io { path, error }),
    }
}
