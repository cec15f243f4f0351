//! The history files that a replica is copying from a peer. They are in a folder such as `history/g1.copy`, which
//! survives restarts until a snapshot links them.

use std::fs;
use std::io::{Error, ErrorKind, Result};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use drachma_ledger::lsm::RowFile;
use drachma_ledger::lsm::copy::{CopyName, CopyStore};

use super::history::HistoryFiles;
use super::history_file::HistoryFile;
use super::{StorageError, files, private};

fn path_of(history: &HistoryFiles, name: CopyName) -> PathBuf {
    let CopyName { source, seed, number, is_complete } = name;
    let extension = if is_complete { "rows" } else { "unfinished" };
    history.layout.copied_history(history.group).join(format!("{source}-{seed:016x}-{number:016x}.{extension}"))
}

fn name_of(path: &Path) -> Option<CopyName> {
    let mut parts = path.file_stem()?.to_str()?.split('-');
    Some(CopyName {
        source: parts.next()?.parse().ok()?,
        seed: u64::from_str_radix(parts.next()?, 16).ok()?,
        number: u64::from_str_radix(parts.next()?, 16).ok()?,
        is_complete: path.extension()? == "rows",
    })
}

/// Keeps the path in the message, and whether the disk is full.
fn to_io(error: StorageError) -> Error {
    Error::new(if error.is_disk_full() { ErrorKind::StorageFull } else { ErrorKind::Other }, error)
}

impl CopyStore for HistoryFiles {
    fn list(&mut self) -> Result<Vec<(CopyName, u64)>> {
        let directory = self.layout.copied_history(self.group);
        self.layout.make_directory(&directory).map_err(to_io)?;
        let mut found = Vec::new();
        for path in files::entries(&directory).map_err(to_io)? {
            if let Some(name) = name_of(&path)
                && path_of(self, name) == path
            {
                found.push((name, fs::metadata(&path).map_err(StorageError::io(&path)).map_err(to_io)?.len()));
            }
        }
        Ok(found)
    }

    fn write(&mut self, name: CopyName, pieces: &[(u64, Bytes)]) -> Result<()> {
        let path = path_of(self, name);
        let write = || {
            let file = private::options().write(true).create(true).truncate(false).open(&path)?;
            for (offset, bytes) in pieces {
                file.write_all_at(bytes, *offset)?;
            }
            // An I/O error might not be reported once the file is closed.
            file.sync_data()
        };
        write().map_err(StorageError::io(&path)).map_err(to_io)
    }

    fn open(&mut self, name: CopyName) -> Result<Arc<dyn RowFile>> {
        let path = path_of(self, name);
        match HistoryFile::open_at(&self.layout, self.group, path.clone(), name.number).map_err(to_io)? {
            Some(file) => Ok(Arc::new(file)),
            None => Err(to_io(StorageError::io(&path)(ErrorKind::NotFound.into()))),
        }
    }

    fn complete(&mut self, name: CopyName) -> Result<()> {
        let path = path_of(self, name);
        fs::rename(&path, path_of(self, name.completed())).map_err(StorageError::io(&path)).map_err(to_io)
    }

    fn remove(&mut self, name: CopyName) -> Result<()> {
        files::remove_file(&path_of(self, name)).map_err(to_io)
    }

    fn clear(&mut self) -> Result<()> {
        let removed = files::remove_directory(&self.layout.copied_history(self.group));
        removed.inspect_err(|error| tracing::warn!(%error, "cannot delete copied files")).map_err(to_io)
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::{GroupId, NodeId};

    use super::*;
    use crate::storage::files::DataLayout;

    #[test]
    fn copied_files_survive_a_start_and_belong_to_one_group() {
        let directory = tempfile::tempdir().unwrap();
        let start = |group| {
            let mut history = HistoryFiles::new(DataLayout::new(directory.path()));
            history.group = GroupId(group);
            HistoryFiles::clear(&history).unwrap();
            history
        };
        let name = CopyName { source: NodeId(2), seed: u64::MAX, number: 7, is_complete: false };
        let mut store = start(1);
        assert_eq!(store.list().unwrap(), []);
        store.write(name, &[(2, Bytes::from_static(b"ws"))]).unwrap();
        store.write(name, &[(0, Bytes::from_static(b"ro"))]).unwrap();
        assert_eq!(store.list().unwrap(), [(name, 4)]);
        store.complete(name).unwrap();

        assert_eq!(start(2).list().unwrap(), []);
        CopyStore::clear(&mut start(2)).unwrap();
        let mut store = start(1);
        assert_eq!(store.list().unwrap(), [(name.completed(), 4)]);
        let file = store.open(name.completed()).unwrap();
        CopyStore::clear(&mut store).unwrap();
        let mut bytes = [0; 4];
        file.read(0, &mut bytes);
        assert_eq!((&bytes, file.number()), (b"rows", 7));
        assert!(store.write(name, &[]).is_err(), "a late write leaves nothing behind");
    }
}
