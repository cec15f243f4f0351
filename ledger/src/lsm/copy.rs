//! Storage for the history files that a replica copies from a peer. Unlike other files, they survive a restart before
//! a snapshot links them.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Result};
use std::sync::Arc;

use bytes::Bytes;
use drachma_protocol::ids::NodeId;

use super::{MemoryFile, RowFile};

/// Identifies a copied file. An index only works with the seed of its log, and replicas differ in their seeds.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct CopyName {
    /// The node that has the original.
    pub source: NodeId,
    /// The seed of its log's hashes.
    pub seed: u64,
    /// The number of the original, which its checksums depend on.
    pub number: u64,
    /// Whether all of it has arrived and was verified.
    pub is_complete: bool,
}

impl CopyName {
    /// The file's name once it is complete.
    pub fn completed(self) -> CopyName {
        CopyName { is_complete: true, ..self }
    }
}

/// The copied files of one group. An error interrupts the copy, which then discards its incomplete files.
#[expect(clippy::missing_errors_doc, reason = "each method fails if the disk does")]
pub trait CopyStore {
    /// All files, with their sizes in bytes.
    fn list(&mut self) -> Result<Vec<(CopyName, u64)>>;

    /// Writes pieces at their offsets, and makes them durable. Creates the file if necessary.
    fn write(&mut self, name: CopyName, pieces: &[(u64, Bytes)]) -> Result<()>;

    /// Opens a file. The result stays readable after the file is removed from here.
    fn open(&mut self, name: CopyName) -> Result<Arc<dyn RowFile>>;

    /// Gives a file its [completed](CopyName::completed) name. A crash may undo that.
    fn complete(&mut self, name: CopyName) -> Result<()>;

    /// Removes a file, if it exists.
    fn remove(&mut self, name: CopyName) -> Result<()>;

    fn clear(&mut self) -> Result<()>;
}

/// Copied files in memory.
#[derive(Clone, Debug, Default)]
pub struct MemoryCopies(pub BTreeMap<CopyName, Vec<u8>>);

impl CopyStore for MemoryCopies {
    fn list(&mut self) -> Result<Vec<(CopyName, u64)>> {
        Ok(self.0.iter().map(|(name, bytes)| (*name, bytes.len() as u64)).collect())
    }

    fn write(&mut self, name: CopyName, pieces: &[(u64, Bytes)]) -> Result<()> {
        let file = self.0.entry(name).or_default();
        for (offset, bytes) in pieces {
            let end = *offset as usize + bytes.len();
            file.resize(file.len().max(end), 0);
            file[*offset as usize..end].copy_from_slice(bytes);
        }
        Ok(())
    }

    fn open(&mut self, name: CopyName) -> Result<Arc<dyn RowFile>> {
        let bytes = self.0.get(&name).ok_or(ErrorKind::NotFound)?.clone();
        Ok(Arc::new(MemoryFile { number: name.number, bytes }))
    }

    fn complete(&mut self, name: CopyName) -> Result<()> {
        let bytes = self.0.remove(&name).ok_or(ErrorKind::NotFound)?;
        self.0.insert(name.completed(), bytes);
        Ok(())
    }

    fn remove(&mut self, name: CopyName) -> Result<()> {
        self.0.remove(&name);
        Ok(())
    }

    fn clear(&mut self) -> Result<()> {
        self.0.clear();
        Ok(())
    }
}
