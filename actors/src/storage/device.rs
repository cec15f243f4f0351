//! The file-backed log device.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Instant;

use drachma_protocol::ids::{GroupId, Slot};
use drachma_protocol::wal::device::{Device, fill_unreadable};
use drachma_protocol::wal::index::Position;
use drachma_protocol::wal::segment::MAX_SEGMENT;
use drachma_protocol::wal::state::GroupLog;
use drachma_protocol::wal::summary::Summary;

use super::files::{self, Layout};
use super::prepare::Preparer;
use super::shared::{Shared, count};
use super::{StorageError, aside, private};

/// Maximum number of segments kept open for reading.
const OPEN: usize = 8;
/// The bytes that a read error costs.
const BLOCK: usize = 4096;

/// The files of a data directory.
pub(super) struct Files {
    layout: Layout,
    /// Creates segments ahead of time; `None` while the directory is being opened.
    preparer: Option<Preparer>,
    /// The current segment, and one that was created but not written yet.
    current: Option<(u32, File)>,
    next: Option<(u32, File)>,
    promises: BTreeMap<GroupId, File>,
    reading: BTreeMap<u32, File>,
    /// The thread that writes a summary, or has written one.
    summarising: Option<JoinHandle<Result<(), StorageError>>>,
    /// Whether the last one has failed.
    is_summary_failing: bool,
    pub(super) shared: Arc<Shared>,
}

impl Files {
    pub(super) fn new(layout: Layout) -> Files {
        Files {
            layout,
            preparer: None,
            current: None,
            next: None,
            promises: BTreeMap::new(),
            reading: BTreeMap::new(),
            summarising: None,
            is_summary_failing: false,
            shared: Arc::default(),
        }
    }

    /// Starts the thread that creates segments ahead of time.
    pub(super) fn start_preparer(&mut self) -> Result<(), StorageError> {
        let preparer = Preparer::start(self.layout.clone()).map_err(StorageError::io(&self.layout.log()))?;
        self.preparer = Some(preparer);
        Ok(())
    }

    /// Whether a summary is being written.
    pub(super) fn is_summarising(&self) -> bool {
        self.summarising.as_ref().is_some_and(|thread| !thread.is_finished())
    }

    /// Writes a summary on another thread, after the previous one. A failure leaves an older summary, which is still true. So it is
    /// only logged, and a full disk does not stop a log that has room in its segment.
    pub(super) fn summarise(&mut self, summary: Summary) {
        self.await_summary();
        let path = self.layout.summary();
        let write = move || files::replace_file(&path, &summary.to_bytes());
        match std::thread::Builder::new().name("log-summary".into()).spawn(write) {
            Ok(thread) => self.summarising = Some(thread),
            Err(error) => self.note_summary(Err(StorageError::io(&self.layout.summary())(error))),
        }
    }

    /// Waits for that thread.
    pub(super) fn await_summary(&mut self) {
        // A panic on that thread would have ended the process.
        if let Some(Ok(written)) = self.summarising.take().map(JoinHandle::join) {
            self.note_summary(written);
        }
    }

    fn note_summary(&mut self, written: Result<(), StorageError>) {
        let was_failing = std::mem::replace(&mut self.is_summary_failing, written.is_err());
        if let (Err(error), false) = (written, was_failing) {
            tracing::warn!(%error, "cannot write the summary of the log: damage to newer records would cost their replicas' votes");
        }
    }

    /// Opens a segment for writing.
    fn segment(&mut self, number: u32) -> Result<&File, StorageError> {
        if self.current.as_ref().is_none_or(|(current, _)| *current != number) {
            let made = self.next.take_if(|(next, _)| *next == number);
            let opened = made.map_or_else(|| open_file(&self.layout.segment(number)), |(_, file)| Ok(file))?;
            self.current = Some((number, opened));
        }
        Ok(&self.current.as_ref().expect("the segment was just opened").1)
    }

    fn promise(&mut self, group: GroupId) -> Result<&File, StorageError> {
        if !self.promises.contains_key(&group) {
            self.layout.make_directory(&self.layout.promises())?;
            let path = self.layout.promise(group);
            let open = private::options().read(true).write(true).create(true).truncate(false).open(&path);
            self.promises.insert(group, open.map_err(StorageError::io(&path))?);
        }
        Ok(&self.promises[&group])
    }
}

impl Drop for Files {
    /// The directory must not change after its lock is released.
    fn drop(&mut self) {
        self.await_summary();
    }
}

impl Device for Files {
    type Error = StorageError;

    fn segments(&mut self) -> Result<Vec<u32>, StorageError> {
        self.layout.segments()
    }

    fn read_segment(&mut self, segment: u32, into: &mut Vec<u8>) -> Result<(), StorageError> {
        read_whole(&self.layout.segment(segment), into).map(drop)
    }

    fn read(&mut self, at: Position, into: &mut [u8]) -> Result<usize, StorageError> {
        let path = self.layout.segment(at.segment);
        if !self.reading.contains_key(&at.segment) {
            if self.reading.len() == OPEN {
                self.reading.pop_first();
            }
            match File::open(&path) {
                Err(error) if files::is_damage(&error) => return Ok(0),
                file => self.reading.insert(at.segment, file.map_err(StorageError::io(&path))?),
            };
        }
        let file = &self.reading[&at.segment];
        read_around(|at, into| files::read_at(file, at, into), at.offset.into(), into).map_err(StorageError::io(&path))
    }

    fn write(&mut self, at: Position, bytes: &[u8]) -> Result<(), StorageError> {
        let written = self.segment(at.segment)?.write_all_at(bytes, u64::from(at.offset));
        written.map_err(StorageError::io(&self.layout.segment(at.segment)))
    }

    fn sync(&mut self, segment: u32) -> Result<(), StorageError> {
        let begun = Instant::now();
        let synced = match &self.current {
            Some((current, file)) if *current == segment => file.sync_data(),
            _ => File::open(self.layout.segment(segment)).and_then(|file| file.sync_data()),
        };
        synced.map_err(StorageError::io(&self.layout.segment(segment)))?;
        count(&self.shared.counters.syncs, 1);
        let micros = begun.elapsed().as_micros() as u64;
        count(&self.shared.counters.sync_micros, micros);
        self.shared.syncs.add(micros);
        Ok(())
    }

    fn create(&mut self, segment: u32, size: u32, least: u32) -> Result<u32, StorageError> {
        let begun = Instant::now();
        // The file previously opened under this name is a different one.
        self.reading.remove(&segment);
        let (file, size) = match &mut self.preparer {
            Some(preparer) => preparer.take(segment, size, least)?,
            None => (files::make_segment(&self.layout, segment, size.max(least))?, size.max(least)),
        };
        self.next = Some((segment, file));
        count(&self.shared.counters.segment_micros, begun.elapsed().as_micros() as u64);
        Ok(size)
    }

    fn prepare(&mut self, segment: u32, size: u32) {
        if let Some(preparer) = &mut self.preparer {
            preparer.prepare(segment, size);
        }
    }

    fn remove(&mut self, segment: u32) -> Result<(), StorageError> {
        self.reading.remove(&segment);
        files::remove_large_file(&self.layout.segment(segment))
    }

    fn snapshots(&mut self) -> Result<Vec<(GroupId, Slot)>, StorageError> {
        let found = self.layout.whole_snapshots()?;
        Ok(found.into_iter().map(|(group, slot, _)| (group, slot)).collect())
    }

    fn remove_snapshot(&mut self, group: GroupId, slot: Slot) -> Result<(), StorageError> {
        // The snapshot thread removes the files that it links.
        self.layout.remove_snapshot(group, slot)
    }

    fn sync_names(&mut self) -> Result<(), StorageError> {
        for directory in [self.layout.log(), self.layout.promises()] {
            self.layout.make_directory(&directory)?;
            files::sync_directory(&directory)?;
        }
        self.layout.sync_snapshots()
    }

    fn read_promise(&mut self, group: GroupId) -> Result<Vec<u8>, StorageError> {
        // The open file may be one that has lost its name.
        self.promises.remove(&group);
        let mut bytes = Vec::new();
        read_whole(&self.layout.promise(group), &mut bytes).map(|_| bytes)
    }

    fn write_promise(&mut self, group: GroupId, offset: usize, bytes: &[u8]) -> Result<(), StorageError> {
        let path = self.layout.promise(group);
        match self.promise(group)?.write_all_at(bytes, offset as u64) {
            // To change part of a block, the kernel reads it first. A new file has other blocks.
            Err(error) if files::is_damage(&error) => {
                let mut content = self.read_promise(group)?;
                content.resize(content.len().max(offset + bytes.len()), 0);
                content[offset..][..bytes.len()].copy_from_slice(bytes);
                files::replace_file(&path, &content)
            }
            written => written.map_err(StorageError::io(&path)),
        }
    }

    fn remove_promise(&mut self, group: GroupId) -> Result<(), StorageError> {
        self.promises.remove(&group);
        files::remove_file(&self.layout.promise(group))
    }

    fn sync_promise(&mut self, group: GroupId) -> Result<(), StorageError> {
        let synced = self.promise(group)?.sync_data();
        synced.map_err(StorageError::io(&self.layout.promise(group)))
    }

    fn read_summary(&mut self) -> Result<Option<Vec<u8>>, StorageError> {
        let mut bytes = Vec::new();
        Ok(read_whole(&self.layout.summary(), &mut bytes)?.then_some(bytes))
    }

    fn write_summary(&mut self, bytes: &[u8]) -> Result<(), StorageError> {
        self.await_summary();
        files::replace_file(&self.layout.summary(), bytes)
    }

    fn set_aside(&mut self, group: GroupId, log: &GroupLog, end: Position) -> Result<(), StorageError> {
        let path = aside::link(&self.layout, (group, log), end, false)?;
        tracing::error!(
            %group,
            path = %path.display(),
            "a replica may have lost a promise, so it never votes again; its files are kept aside. Run `drachma group member replace-disk` \
             for this node"
        );
        Ok(())
    }
}

/// Replaces the contents of `into` by a file, and returns whether that exists. One that the disk cannot open is empty.
fn read_whole(path: &Path, into: &mut Vec<u8>) -> Result<bool, StorageError> {
    into.clear();
    let mut read = || {
        let file = File::open(path)?;
        // No intact file is as large, so the rest would make no difference.
        into.resize(file.metadata()?.len().min(u64::from(MAX_SEGMENT) + 1) as usize, 0);
        let count = read_around(|at, into| files::read_at(&file, at, into), 0, into)?;
        into.truncate(count);
        Ok(())
    };
    match read() {
        Err(error) if files::is_damage(&error) => Ok(error.kind() != std::io::ErrorKind::NotFound),
        read => read.map(|()| true).map_err(StorageError::io(path)),
    }
}

/// As [`files::read_at`], but only the blocks that the disk cannot read are lost. Other errors say nothing about the data, and
/// remain errors (hazard D10).
pub(super) fn read_around(
    read: impl Fn(u64, &mut [u8]) -> std::io::Result<usize>,
    offset: u64,
    into: &mut [u8],
) -> std::io::Result<usize> {
    match read(offset, into) {
        Err(error) if files::is_damage(&error) => {}
        read => return read,
    }
    let mut filled = 0;
    while filled < into.len() {
        let at = offset + filled as u64;
        let end = into.len().min(filled + BLOCK - at as usize % BLOCK);
        match read(at, &mut into[filled..end]) {
            Ok(count) if filled + count < end => return Ok(filled + count),
            Ok(_) => {}
            Err(error) if files::is_damage(&error) => fill_unreadable(&mut into[filled..end]),
            Err(error) => return Err(error),
        }
        filled = end;
    }
    Ok(filled)
}

fn open_file(path: &Path) -> Result<File, StorageError> {
    OpenOptions::new().read(true).write(true).open(path).map_err(StorageError::io(path))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::tests::{Directory, G1};
    use super::*;

    #[test]
    fn a_file_of_promises_that_cannot_be_changed_in_place_is_replaced() {
        let directory = Directory::formatted();
        let mut files = Files::new(Layout::new(&directory.0));
        let mut expected = files.read_promise(G1).unwrap();
        // Writes fail with EIO, because no process maps its lowest addresses.
        files.promises.insert(G1, OpenOptions::new().write(true).open("/proc/self/mem").unwrap());
        for (offset, bytes) in [(BLOCK, b"one"), (0, b"two")] {
            files.write_promise(G1, offset, bytes).and_then(|()| files.sync_promise(G1)).unwrap();
            expected[offset..][..3].copy_from_slice(bytes);
        }
        assert_eq!(files.read_promise(G1).unwrap(), expected);
    }
}
