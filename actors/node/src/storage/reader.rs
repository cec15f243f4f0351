//! Reads the log in a data directory, or of a replica that was moved aside, without a node and without changing
//! anything.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use drachma_ledger::wal::state::GroupLog;
use drachma_ledger::wal::store::ReadOnlyStore;
use drachma_protocol::ids::{GroupId, Slot};

use super::device::FileDevice;
use super::files::DataLayout;
use super::identity::StoredIdentity;
use super::{StorageError, aside, open};

/// A read-only view of a log.
pub struct LogReader {
    layout: DataLayout,
    log: ReadOnlyStore<FileDevice>,
}

impl LogReader {
    /// Reads and checks the whole log. It takes no lock; if a node writes meanwhile, its log may look damaged.
    ///
    /// # Errors
    /// If the directory is not a node's, or its log is above `supported_format`, or damaged before it had a summary.
    pub fn open(data: &Path, supported_format: u8) -> Result<LogReader, StorageError> {
        let layout = DataLayout::new(data);
        let stored =
            StoredIdentity::read(&layout)?.ok_or_else(|| StorageError::NoDataDirectory { path: data.to_owned() })?;
        let log =
            ReadOnlyStore::open(FileDevice::new(layout.clone()), stored.owner, aside::end(&layout), supported_format);
        Ok(LogReader { log: log.map_err(|error| open::storage_error(&layout, error))?, layout })
    }

    pub fn groups(&self) -> &BTreeMap<GroupId, GroupLog> {
        self.log.groups()
    }

    /// The damaged files of the log, each with what is wrong with it.
    pub fn damaged_files(&self) -> BTreeMap<PathBuf, String> {
        open::damaged_files(&self.layout, self.log.problems())
    }

    /// About a megabyte of a group's entries in `[from, until)`; none if the log has none at `from`, or a hole.
    ///
    /// # Errors
    /// If a file cannot be read for another reason than damage.
    pub fn entries(&mut self, group: GroupId, range: (Slot, Slot)) -> Result<Vec<Bytes>, StorageError> {
        self.log.entries(group, range).map_err(|error| open::storage_error(&self.layout, error))
    }
}
