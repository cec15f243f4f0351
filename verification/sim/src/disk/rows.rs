//! The files of the history. As with hard links, the running ledger and all snapshots share one file, and its faults.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use bytes::Bytes;
use drachma_ledger::lsm::copy::{CopyName, CopyStore, MemoryCopies};
use drachma_ledger::lsm::{RowDevice, RowFile};
use drachma_ledger::snapshot::HistoryLog;
use drachma_protocol::ids::{GroupId, Slot};
use drachma_protocol::rng::Rng;

use super::faults::FileFaults;

#[derive(Clone, Debug)]
pub struct File {
    number: u64,
    content: Arc<Mutex<Content>>,
}

/// The bytes of a [`File`], with their faults.
#[derive(Debug, Default)]
pub struct Content {
    /// The bytes as they were written.
    pub bytes: Vec<u8>,
    /// The faults injected since, which alter what reads return.
    pub faults: FileFaults,
    /// Its description, once the simulator has seen the file in a ledger.
    pub label: Option<FileDescription>,
}

/// Which rows a history file contains.
#[derive(Clone, Debug)]
pub struct FileDescription {
    pub group: GroupId,
    pub log: HistoryLog,
    /// The position of its first row; nothing for an index.
    pub first: Option<u64>,
    /// The end of each page, in bytes.
    pub ends: Vec<u64>,
    /// A slot by which its rows existed.
    pub slot: Slot,
    /// Whether it has replaced another file, after a repair or garbage collection.
    pub is_rewritten: bool,
}

pub const PAGE: u64 = 64;

impl FileDescription {
    pub fn has(&self, log: HistoryLog, position: u64) -> bool {
        self.log == log
            && self.first.is_some_and(|first| (first..first + PAGE * self.ends.len() as u64).contains(&position))
    }
}

impl File {
    pub fn content(&self) -> MutexGuard<'_, Content> {
        self.content.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A copy of the file without its faults. Later faults in the original do not affect it.
    pub(super) fn without_faults(&self) -> File {
        let content = Content { bytes: self.content().bytes.clone(), ..Content::default() };
        File { number: self.number, content: Arc::new(Mutex::new(content)) }
    }
}

impl RowFile for File {
    fn read(&self, offset: u64, into: &mut [u8]) {
        let Content { bytes, faults, .. } = &mut *self.content();
        faults.read(bytes, usize::try_from(offset).unwrap_or(usize::MAX).min(bytes.len()), into);
    }

    fn size(&self) -> u64 {
        let content = self.content();
        content.faults.size(content.bytes.len()) as u64
    }

    fn number(&self) -> u64 {
        self.number
    }

    fn overwrite(&self, bytes: &[u8]) {
        *self.content() = Content { bytes: bytes.to_vec(), ..Content::default() };
    }
}

/// Creates the files of a disk, and finds those that are still in use. A clone is the same device.
#[derive(Clone, Debug)]
pub struct Files(Arc<Mutex<Directory>>);

#[derive(Debug)]
struct Directory {
    /// Numbers are random, as on a real node. A page's checksum is seeded with the sum of its number and that of its
    /// file, so with consecutive numbers a misplaced page could pass.
    numbers: Rng,
    files: BTreeMap<u64, Weak<Mutex<Content>>>,
}

impl Files {
    pub fn new(seed: u64) -> Files {
        Files(Arc::new(Mutex::new(Directory { numbers: Rng::new(seed), files: BTreeMap::new() })))
    }

    fn directory(&self) -> MutexGuard<'_, Directory> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The file with this number, if a ledger, a task or a snapshot has it.
    pub fn get(&self, number: u64) -> Option<File> {
        Some(File { number, content: self.directory().files.get(&number)?.upgrade()? })
    }
}

/// The device for a task of one group, with the files that its replica copies from a peer.
pub(crate) struct GroupFiles<'a> {
    pub(crate) files: Files,
    pub(crate) copies: &'a mut MemoryCopies,
    /// The copies that the task has completed, with their bytes.
    pub(crate) completed: Vec<(CopyName, Vec<u8>)>,
}

impl RowDevice for GroupFiles<'_> {
    type Error = Infallible;
    type File = File;

    fn create(&mut self) -> Result<File, Infallible> {
        self.files.create()
    }

    fn append(&mut self, file: &mut File, bytes: &[u8]) -> Result<(), Infallible> {
        self.files.append(file, bytes)
    }

    fn copies(&mut self) -> Option<&mut dyn CopyStore> {
        Some(self)
    }
}

impl CopyStore for GroupFiles<'_> {
    fn list(&mut self) -> io::Result<Vec<(CopyName, u64)>> {
        self.copies.list()
    }

    fn write(&mut self, name: CopyName, pieces: &[(u64, Bytes)]) -> io::Result<()> {
        self.copies.write(name, pieces)
    }

    fn open(&mut self, name: CopyName) -> io::Result<Arc<dyn RowFile>> {
        let bytes = self.copies.0.get(&name).ok_or(io::ErrorKind::NotFound)?.clone();
        let file = File { number: name.number, content: Arc::new(Mutex::new(Content { bytes, ..Content::default() })) };
        if name.is_complete {
            self.files.directory().files.insert(file.number, Arc::downgrade(&file.content));
        }
        Ok(Arc::new(file))
    }

    fn complete(&mut self, name: CopyName) -> io::Result<()> {
        self.completed.extend(self.copies.0.get(&name).map(|bytes| (name, bytes.clone())));
        self.copies.complete(name)
    }

    fn remove(&mut self, name: CopyName) -> io::Result<()> {
        self.copies.remove(name)
    }

    fn clear(&mut self) -> io::Result<()> {
        self.copies.clear()
    }
}

impl Default for Files {
    fn default() -> Files {
        Files::new(0)
    }
}

impl RowDevice for Files {
    type Error = Infallible;
    type File = File;

    fn create(&mut self) -> Result<File, Infallible> {
        let mut directory = self.directory();
        let file = File { number: directory.numbers.next_u64(), content: Arc::default() };
        directory.files.insert(file.number, Arc::downgrade(&file.content));
        Ok(file)
    }

    fn append(&mut self, file: &mut File, bytes: &[u8]) -> Result<(), Infallible> {
        file.content().bytes.extend_from_slice(bytes);
        Ok(())
    }
}
