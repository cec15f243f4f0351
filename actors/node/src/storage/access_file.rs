//! The file with the cluster's access list and the node's *denials*: the tokens and certificates that it refuses. The
//! file has a mirror. It exists once the map names a list, or the node has stored a list or a denial.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use drachma_ledger::mirror::MirrorFormat;
use drachma_protocol::ids::ClusterId;
use drachma_protocol::placement::access::AccessList;
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::wire::codec::{from_slice, to_vec};

use super::StorageError;
use super::files::DataLayout;
use super::identity::identity;
use super::mirror::MirroredFile;

const FORMAT: MirrorFormat = MirrorFormat { title: b"Drachma access list\n", version: 1, single_version: None };

#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct StoredAccess {
    /// The last list that the node has taken.
    pub list: Option<Arc<AccessList>>,
    /// The tokens and certificates that this node refuses, as text.
    pub denials: Vec<String>,
}

/// Reads the access file of a data directory; empty if no copy is intact. Changes nothing, so the node may be running.
///
/// # Errors
/// If it is no data directory, or the file has an unknown version.
pub fn stored_access(data: &Path) -> Result<StoredAccess, StorageError> {
    let identity = identity(data)?.ok_or_else(|| StorageError::NoDataDirectory { path: data.to_owned() })?;
    let file = AccessFile::new(&DataLayout::new(data), identity.cluster);
    let found = file.file.read(|bytes| file.decode(bytes).map(drop))?;
    Ok(found.and_then(|found| file.decode(&found.bytes)).unwrap_or_default())
}

/// The access file of a data directory.
pub(super) struct AccessFile {
    file: MirroredFile,
    cluster: ClusterId,
}

impl AccessFile {
    pub(super) fn new(layout: &DataLayout, cluster: ClusterId) -> AccessFile {
        AccessFile { file: MirroredFile::new(&layout.data, "access", FORMAT), cluster }
    }

    /// Gives a new directory an empty file if its map names a list, so that a start can tell that the file was lost.
    pub(super) fn format(&self, map: &ClusterMap) -> Result<(), StorageError> {
        if map.access.is_some() { self.write(&StoredAccess::default()) } else { Ok(()) }
    }

    /// Reads the file, if there is one, and rewrites bad copies. Also returns their paths. If both are bad, the node
    /// must fetch the list again, and has lost its denials.
    pub(super) fn open(&self, is_expected: bool) -> Result<(Option<StoredAccess>, Vec<PathBuf>), StorageError> {
        match self.file.repair(|bytes| self.decode(bytes).map(drop))? {
            Ok(found) => Ok((self.decode(&found.bytes).ok(), found.damaged(false).into_iter().collect::<Vec<_>>())),
            Err(_) if !is_expected && !self.exists() => Ok((None, Vec::new())),
            Err(why) => {
                tracing::error!(
                    why,
                    "both copies of the access list are damaged or missing; repeat any revocation that the list lacks"
                );
                self.write(&StoredAccess::default())?;
                Ok((Some(StoredAccess::default()), self.file.paths().to_vec()))
            }
        }
    }

    /// The copies that are damaged or missing. `read` returns a file's bytes, if it can.
    pub(super) fn damaged(
        &self,
        is_expected: bool,
        is_running: bool,
        mut read: impl FnMut(&Path) -> Option<Vec<u8>>,
    ) -> Result<Vec<PathBuf>, StorageError> {
        // Check for existence before reading, because a running node may create the file meanwhile.
        let paths = self.file.paths();
        let is_expected = is_expected || self.exists();
        if !is_expected {
            return Ok(Vec::new());
        }
        let found = self.file.choose(paths.each_ref().map(|path| read(path)), |bytes| self.decode(bytes).map(drop))?;
        Ok(found.map_or(paths.to_vec(), |found| found.damaged(is_running).into_iter().collect::<Vec<_>>()))
    }

    /// Replaces both copies durably.
    pub(super) fn write(&self, stored: &StoredAccess) -> Result<(), StorageError> {
        self.file.write(&to_vec(&(self.cluster, stored.list.clone(), stored.denials.clone())))
    }

    fn exists(&self) -> bool {
        self.file.paths().iter().any(|path| path.symlink_metadata().is_ok())
    }

    fn decode(&self, bytes: &[u8]) -> Result<StoredAccess, &'static str> {
        let (cluster, list, denials): (ClusterId, _, _) = from_slice(bytes).map_err(|_| "malformed")?;
        if cluster == self.cluster { Ok(StoredAccess { list, denials }) } else { Err("belongs to another cluster") }
    }
}
