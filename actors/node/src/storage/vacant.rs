//! A data directory on which no node has run yet.
//!
//! The file `bootstrap` is written before all others, and deleted after the last one is durable. So a crash at any
//! point leaves a directory that is either complete or still vacant. The file stores the *binding*, if there is one:
//! the cluster to which `drachma cluster init` has assigned this disk. It also describes the snapshots that a restore
//! has put there. So a restore ends an earlier binding in the same write, and formatting uses up both.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use drachma_actors::bootstrap::{DiskBinding, RestoredDisk};
use drachma_protocol::format::OLDEST;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::wire::checksum;
use drachma_protocol::wire::codec::{from_slice, to_vec, wire_struct};

use super::files::{self, DataLayout};
use super::format::{BOOTSTRAP, format_with_users, sync_entry};
use super::joining::settings_file;
use super::restored_files::{Fingerprint, RestoredFiles};
use super::{DirectoryIdentity, StorageError, identity, private};

/// The files that an interrupted formatting can leave behind.
const LEFTOVERS: [&str; 10] =
    [BOOTSTRAP, "lock", "map", "access", "twins", "segments", "promises", "snapshots", "identity", "cluster.toml"];

/// The contents of the file `bootstrap`, which follow a checksum and the format version of the restored snapshots.
#[derive(Debug, Default)]
struct Marker {
    binding: Option<DiskBinding>,
    /// Whether a restore has begun to put snapshots here. Otherwise, snapshots are those of a node that has run.
    has_snapshots: bool,
    /// Set once all those snapshots are durable.
    restored: Option<RestoredDisk>,
    fingerprints: Vec<(GroupId, Fingerprint)>,
}
wire_struct!(Marker { binding, has_snapshots, restored, fingerprints });

impl Marker {
    fn read(data: &Path) -> Result<Marker, StorageError> {
        let path = data.join(BOOTSTRAP);
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Marker::default()),
            bytes => bytes.map_err(StorageError::io(&path))?,
        };
        let intact = bytes.split_first_chunk().filter(|(sum, body)| u32::from_be_bytes(**sum) == checksum(body));
        let damaged = StorageError::BadBinding { path, what: "damaged" };
        match intact.map(|(_, body)| body) {
            Some([OLDEST, encoded @ ..]) => from_slice(encoded).map_err(|_| damaged),
            Some([_, ..]) => Err(StorageError::PreparedByOtherVersion { path: data.to_owned() }),
            _ => Err(damaged),
        }
    }

    fn of_node(data: &Path, expected: NodeId) -> Result<Marker, StorageError> {
        let marker = Marker::read(data)?;
        let bound = marker.binding.as_ref().map(|binding| binding.node);
        match bound.or(marker.restored.as_ref().map(|restored| restored.node)) {
            Some(found) if found != expected => {
                Err(StorageError::OtherNode { path: data.join(BOOTSTRAP), found, expected })
            }
            _ => Ok(marker),
        }
    }

    fn write(&self, data: &Path) -> Result<(), StorageError> {
        let body = [vec![OLDEST], to_vec(self)].concat();
        files::replace_file(&data.join(BOOTSTRAP), &[&checksum(&body).to_be_bytes()[..], &body].concat())
    }

    /// The restored files of a group, if they are as the restore has left them.
    fn intact_files(&self, data: &Path, group: GroupId) -> Result<RestoredFiles, StorageError> {
        let found = RestoredFiles::new(data, group);
        if self.fingerprints.contains(&(group, found.fingerprint()?)) { Ok(found) } else { Err(found.damaged()) }
    }

    fn check_files(&self, data: &Path) -> Result<(), StorageError> {
        for (group, _) in &self.fingerprints {
            self.intact_files(data, *group)?;
        }
        Ok(())
    }
}

/// Whether a directory is missing or empty, or its creation is unfinished.
///
/// # Errors
/// If it cannot be read, or a node's data was copied into an unfinished directory.
pub fn is_vacant(data: &Path) -> Result<bool, StorageError> {
    let entries = match identity::entries(data) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(true),
        entries => entries.map_err(StorageError::io(data))?,
    };
    let path = data.join(BOOTSTRAP);
    if !entries.contains(&path) {
        return Ok(entries.iter().all(|entry| *entry == path.with_extension("next")));
    }
    let layout = DataLayout::new(data);
    let is_leftover = |entry: &PathBuf| {
        LEFTOVERS.iter().map(|name| data.join(name)).any(|own| *entry == own || *entry == own.with_extension("next"))
    };
    let has_snapshots = identity::is_empty(&layout.snapshots()).is_ok_and(|is_empty| !is_empty);
    // Every node that runs writes its process id into the lock.
    let is_used = fs::metadata(layout.lock()).is_ok_and(|lock| lock.len() > 0)
        || (has_snapshots && !Marker::read(data)?.has_snapshots);
    if is_used || !entries.iter().all(is_leftover) {
        return Err(StorageError::BadBinding { path, what: "other data was put beside it" });
    }
    Ok(true)
}

/// The binding in the vacant directory of `node`, if it has one.
///
/// # Errors
/// If it is unreadable or damaged, or belongs to another node.
pub fn binding(data: &Path, node: NodeId) -> Result<Option<DiskBinding>, StorageError> {
    Ok(Marker::of_node(data, node)?.binding)
}

/// The finished restore in the vacant directory of `node`, if it has one.
///
/// # Errors
/// As for [`binding`].
pub fn restored(data: &Path, node: NodeId) -> Result<Option<RestoredDisk>, StorageError> {
    Ok(Marker::of_node(data, node)?.restored)
}

/// Whether a directory has a finished restore, whose files look as that has left them.
pub fn has_intact_restore(data: &Path) -> bool {
    Marker::read(data).is_ok_and(|marker| marker.restored.is_some() && marker.check_files(data).is_ok())
}

/// A [vacant](is_vacant) directory, which no other process changes while this exists.
#[derive(Debug)]
pub struct VacantDirectory {
    data: PathBuf,
    _lock: File,
}

impl VacantDirectory {
    /// Creates the directory if necessary, and waits for its lock.
    ///
    /// # Errors
    /// If it is not vacant, or an operation fails.
    pub fn lock(data: &Path) -> Result<VacantDirectory, StorageError> {
        let directory =
            private::make_directory(data).and_then(|()| File::open(data)).map_err(StorageError::io(data))?;
        // Some file systems cannot lock directories. Continue without the lock there: it only matters if two processes
        // start at once.
        let _ = directory.lock();
        if !is_vacant(data)? {
            return Err(StorageError::NotEmpty { path: data.to_owned() });
        }
        Ok(VacantDirectory { data: data.to_owned(), _lock: directory })
    }

    /// Stores a binding durably.
    ///
    /// # Errors
    /// If restored files are damaged, or an operation fails.
    pub fn bind(self, binding: DiskBinding) -> Result<(), StorageError> {
        let marker = Marker::of_node(&self.data, binding.node)?;
        // Formatting would find damage only after the cluster's id is recorded.
        marker.check_files(&self.data)?;
        Marker { binding: Some(binding), ..marker }.write(&self.data)?;
        sync_entry(&self.data)
    }

    /// Links the snapshots and history that a restore has built in `from`, unless the directory has them. That replaces
    /// any other restore, and makes this a new disk. It can be interrupted and repeated.
    ///
    /// # Errors
    /// If a snapshot is damaged, or an operation fails.
    pub fn install(self, from: &Path, restored: RestoredDisk) -> Result<(), StorageError> {
        let old = Marker::of_node(&self.data, restored.node)?;
        if old.restored.as_ref() == Some(&restored) && old.check_files(&self.data).is_ok() {
            // An interrupted run may not have synced the marker's name.
            return files::sync_directory(&self.data);
        }
        let mut marker = Marker { has_snapshots: true, ..Marker::default() };
        marker.write(&self.data)?;
        sync_entry(&self.data)?;
        clear(&self.data, &[self.data.join(BOOTSTRAP)])?;
        for (group, _) in &restored.digests {
            let own = RestoredFiles::new(&self.data, *group);
            own.link_from(from)?;
            marker.fingerprints.push((*group, own.fingerprint()?));
        }
        Marker { restored: Some(restored), ..marker }.write(&self.data)
    }

    /// Formats the directory. A founder has the cluster's first `users`, and a node without a configuration has
    /// `settings`. Restored files stay only if the disk is bound to the cluster.
    ///
    /// # Errors
    /// If a founder lacks a restored snapshot, or an operation fails.
    pub fn format(
        self,
        identity: &DirectoryIdentity,
        map: &ClusterMap,
        users: Option<String>,
        settings: Option<&str>,
    ) -> Result<(), StorageError> {
        let path = self.data.join(BOOTSTRAP);
        let marker = Marker::of_node(&self.data, identity.node)?;
        if !path.exists() {
            marker.write(&self.data)?;
        }
        let binding = marker.binding.as_ref();
        let replicas = binding.map(|binding| binding.restored_replicas(identity.cluster, map)).unwrap_or_default();
        let mut kept = vec![path.clone()];
        for (group, is_witness) in replicas {
            if !is_witness {
                let own = marker.intact_files(&self.data, group)?;
                own.assign_to(identity.cluster)?;
                kept.extend(own.paths());
            }
        }
        clear(&self.data, &kept)?;
        format_with_users(&self.data, identity, map, users, binding)?;
        if let Some(settings) = settings {
            files::replace_file(&settings_file(&self.data), settings.as_bytes())?;
        }
        files::remove_file(&path)?;
        files::sync_directory(&self.data)
    }
}

/// Deletes everything in a directory but the `kept` files and folders, which may be nested.
fn clear(directory: &Path, kept: &[PathBuf]) -> Result<(), StorageError> {
    for path in identity::entries(directory).map_err(StorageError::io(directory))? {
        match kept.iter().find(|kept| kept.starts_with(&path)) {
            Some(found) if *found == path => {}
            Some(_) => clear(&path, kept)?,
            None if path.is_dir() => files::remove_directory(&path)?,
            None => files::remove_file(&path)?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::ClusterId;

    use super::*;

    #[test]
    fn a_directory_that_another_version_has_prepared_is_refused() {
        let scratch = tempfile::tempdir().unwrap();
        // Version 0.4.0 wrote no format version.
        let body = to_vec(&Marker { has_snapshots: true, ..Marker::default() });
        fs::write(scratch.path().join(BOOTSTRAP), [&checksum(&body).to_be_bytes()[..], &body].concat()).unwrap();
        let bound = VacantDirectory::lock(scratch.path()).unwrap().bind(DiskBinding::unbound(NodeId(1), 7));
        assert!(matches!(bound, Err(StorageError::PreparedByOtherVersion { .. })), "{bound:?}");
    }

    #[test]
    fn an_interrupted_formatting_keeps_its_binding_and_is_repeated_but_data_is_never_deleted() {
        let scratch = tempfile::tempdir().unwrap();
        let data = scratch.path().join("n1");
        let identity = DirectoryIdentity { cluster: ClusterId(1), node: NodeId(1), bootstrap: String::new() };
        let map = crate::testing::map(&[(1, "a:1".to_owned())], &[]);
        let format =
            || VacantDirectory::lock(&data)?.format(&identity, &map, Some("users".to_owned()), Some("settings"));
        let bound = DiskBinding::unbound(NodeId(1), 7);
        VacantDirectory::lock(&data).unwrap().bind(bound.clone()).unwrap();
        let mark = fs::read(data.join(BOOTSTRAP)).unwrap();
        // Putting the marker file back imitates a crash just before its deletion.
        for _ in 0..2 {
            assert_eq!(binding(&data, NodeId(1)).unwrap(), Some(bound.clone()));
            format().unwrap();
            assert!(matches!(format(), Err(StorageError::NotEmpty { .. })));
            fs::write(data.join(BOOTSTRAP), &mark).unwrap();
        }
        assert!(matches!(binding(&data, NodeId(2)), Err(StorageError::OtherNode { .. })));

        // Any sign that a node has run here prevents formatting.
        for foreign in ["lock", "summary", "log.bak", "snapshots/g1-1.snapshot"] {
            fs::write(data.join(foreign), "42").unwrap();
            assert!(matches!(format(), Err(StorageError::BadBinding { .. })) && data.join("identity").exists());
            fs::remove_file(data.join(foreign)).unwrap();
        }

        // A truncated marker file is detected.
        for length in 0..mark.len() {
            fs::write(data.join(BOOTSTRAP), &mark[..length]).unwrap();
            assert!(binding(&data, NodeId(1)).is_err());
        }
    }
}
