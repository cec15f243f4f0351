//! The append-only file for the data of a verification that grows with the history.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use drachma_protocol::wire::codec::wire_struct;
use xxhash_rust::xxh3::xxh3_64;

use crate::Error;

/// The place and the checksum of some bytes in a [`ScratchFile`].
#[derive(Clone, Copy)]
pub(crate) struct Block {
    offset: u64,
    size: u64,
    checksum: u64,
}
wire_struct!(Block { offset, size, checksum });

pub(crate) struct ScratchFile {
    file: File,
    /// `None` for a temporary file.
    path: Option<PathBuf>,
    size: u64,
}

impl ScratchFile {
    /// A file that vanishes with the process.
    pub(crate) fn temporary() -> Result<ScratchFile, Error> {
        Ok(ScratchFile { file: tempfile::tempfile().map_err(Error::Temporary)?, path: None, size: 0 })
    }

    /// Opens or creates a file, and drops what was written after it had this size.
    pub(crate) fn open(path: &Path, size: u64) -> Result<ScratchFile, Error> {
        let failed = |cause| Error::Scratch { path: path.to_owned(), cause };
        let opened = OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(path);
        let scratch = ScratchFile { file: opened.map_err(failed)?, path: Some(path.to_owned()), size };
        if scratch.file.metadata().map_err(failed)?.len() < size {
            return Err(scratch.damaged());
        }
        scratch.file.set_len(size).map_err(failed)?;
        Ok(scratch)
    }

    pub(crate) fn append(&mut self, bytes: &[u8]) -> Result<Block, Error> {
        let block = Block { offset: self.size, size: bytes.len() as u64, checksum: xxh3_64(bytes) };
        self.file.write_all_at(bytes, block.offset).map_err(|cause| self.failed(cause))?;
        self.size += block.size;
        Ok(block)
    }

    pub(crate) fn read(&self, block: &Block) -> Result<Vec<u8>, Error> {
        let mut bytes = vec![0; block.size.min(self.size) as usize];
        self.file.read_exact_at(&mut bytes, block.offset).map_err(|cause| self.failed(cause))?;
        if xxh3_64(&bytes) == block.checksum { Ok(bytes) } else { Err(self.damaged()) }
    }

    /// Makes the blocks durable, and returns the file's size.
    pub(crate) fn sync(&self) -> Result<u64, Error> {
        self.file.sync_data().map_err(|cause| self.failed(cause))?;
        Ok(self.size)
    }

    pub(crate) fn damaged(&self) -> Error {
        match &self.path {
            Some(path) => Error::Resume(format!("{} is damaged", path.display())),
            None => Error::Temporary(io::ErrorKind::InvalidData.into()),
        }
    }

    fn failed(&self, cause: io::Error) -> Error {
        match self.path.clone() {
            Some(path) => Error::Scratch { path, cause },
            None => Error::Temporary(cause),
        }
    }
}
