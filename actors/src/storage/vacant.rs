//! A data directory on which no node has run yet.
//!
//! The file `bootstrap` is written before all others, and deleted after the last one is durable. So a crash at any
//! point leaves a directory that is either complete or still vacant. The file stores the *binding*, if there is one:
//! the cluster to which `drachma cluster init` has assigned this disk.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use drachma_protocol::bootstrap::DiskBinding;
use drachma_protocol::ids::NodeId;
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::wire::checksum;
use drachma_protocol::wire::codec::{from_slice, to_vec};

use super::files::{self, DataLayout};
use super::format::{BOOTSTRAP, format_with_users, sync_entry};
use super::joining::settings_file;
use super::{DirectoryIdentity, StorageError, identity, private};

/// The files that an interrupted formatting can leave behind.
const LEFTOVERS: [&str; 10] =
    [BOOTSTRAP, "lock", "map", "access", "twins", "segments", "promises", "snapshots", "identity", "cluster.toml"];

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
    // Every node that runs writes its process id into the lock.
    let is_used = fs::metadata(layout.lock()).is_ok_and(|lock| lock.len() > 0)
        || identity::is_empty(&layout.snapshots()).is_ok_and(|is_empty| !is_empty);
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
    let path = data.join(BOOTSTRAP);
    let bytes = match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        bytes => bytes.map_err(StorageError::io(&path))?,
    };
    let intact = bytes.split_first_chunk().filter(|(sum, body)| u32::from_be_bytes(**sum) == checksum(body));
    match intact.and_then(|(_, body)| from_slice::<Option<DiskBinding>>(body).ok()) {
        Some(Some(binding)) if binding.node != node => {
            Err(StorageError::OtherNode { path, found: binding.node, expected: node })
        }
        Some(binding) => Ok(binding),
        None => Err(StorageError::BadBinding { path, what: "damaged" }),
    }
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
    /// If an operation fails.
    pub fn bind(self, binding: DiskBinding) -> Result<(), StorageError> {
        self.write(Some(binding))?;
        sync_entry(&self.data)
    }

    fn write(&self, binding: Option<DiskBinding>) -> Result<(), StorageError> {
        let body = to_vec(&binding);
        files::replace_file(&self.data.join(BOOTSTRAP), &[&checksum(&body).to_be_bytes()[..], &body].concat())
    }

    /// Formats the directory. A founder has the cluster's first `users`, and a node without a configuration has
    /// `settings`.
    ///
    /// # Errors
    /// If an operation fails.
    pub fn format(
        self,
        identity: &DirectoryIdentity,
        map: &ClusterMap,
        users: Option<String>,
        settings: Option<&str>,
    ) -> Result<(), StorageError> {
        let marker = self.data.join(BOOTSTRAP);
        if !marker.exists() {
            self.write(None)?;
        }
        for path in identity::entries(&self.data).map_err(StorageError::io(&self.data))? {
            if path != marker {
                if path.is_dir() { files::remove_directory(&path) } else { files::remove_file(&path) }?;
            }
        }
        format_with_users(&self.data, identity, map, users, binding(&self.data, identity.node)?.as_ref())?;
        if let Some(settings) = settings {
            files::replace_file(&settings_file(&self.data), settings.as_bytes())?;
        }
        files::remove_file(&marker)?;
        files::sync_directory(&self.data)
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::ClusterId;

    use super::*;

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
