//! The log's device on real files: segments, promises and the summary.
//!
//! It keeps three invariants:
//!
//! - A failed sync is never retried, because the kernel may have dropped the dirty pages and would then report success
//!   (Rebello et al., "Can Applications Recover from fsync Failures?", 2020).
//! - Only errors that mean lost data are reported as damage. All others remain errors.
//! - Every file in use has a stamp (inode, size, modification time), which reveals that another program has deleted or
//!   replaced it.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::ops::RangeInclusive;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Instant;

use drachma_ledger::wal::device::{Device, fill_unreadable};
use drachma_ledger::wal::index::RecordPosition;
use drachma_ledger::wal::segment::MAX_SEGMENT;
use drachma_ledger::wal::state::GroupLog;
use drachma_ledger::wal::store::DamagedFile;
use drachma_ledger::wal::summary::SegmentSummary;
use drachma_protocol::ids::{GroupId, Slot};

use super::files::{self, DataLayout};
use super::prepare::SegmentPreparer;
use super::shared::{SharedLogState, count};
use super::stamp::{FileStamp, FileStamps};
use super::volume::Volume;
use super::{StorageError, aside, private};

/// Maximum number of segments kept open for reading.
const MAX_OPEN_SEGMENTS: usize = 8;
/// The unit in which a read error loses data, in bytes.
const BLOCK_SIZE: usize = 4096;

/// The log's files in a data directory.
pub(super) struct FileDevice {
    layout: DataLayout,
    /// Creates segments ahead of time; `None` while the directory is being opened.
    preparer: Option<SegmentPreparer>,
    /// The current segment, and one that was created but not written yet.
    current: Option<(u32, File)>,
    next: Option<(u32, File)>,
    promises: BTreeMap<GroupId, File>,
    reading: BTreeMap<u32, File>,
    /// The thread that writes a summary, or has written one.
    summary_thread: Option<JoinHandle<Result<Option<FileStamp>, StorageError>>>,
    /// Whether writing the last summary has failed.
    is_summary_failing: bool,
    pub(super) shared: Arc<SharedLogState>,
    /// The disk; `None` while the directory is being opened.
    volume: Option<Arc<Volume>>,
    /// The files as this process has left them.
    stamps: FileStamps,
    /// The path and stamp of the current segment, which are compared after every commit.
    current_stamp: Option<(PathBuf, FileStamp)>,
    last_write: Option<WriteSample>,
    /// The last write before the previous inspection.
    inspected_write: Option<WriteSample>,
}

/// The first bytes of a write. They reveal that an older copy was written over the current segment, which its
/// ever-changing modification time cannot.
#[derive(Clone, Copy)]
struct WriteSample {
    at: RecordPosition,
    bytes: [u8; 8],
}

impl FileDevice {
    pub(super) fn new(layout: DataLayout) -> FileDevice {
        FileDevice {
            layout,
            preparer: None,
            current: None,
            next: None,
            promises: BTreeMap::new(),
            reading: BTreeMap::new(),
            summary_thread: None,
            is_summary_failing: false,
            shared: Arc::default(),
            volume: None,
            stamps: FileStamps::default(),
            current_stamp: None,
            last_write: None,
            inspected_write: None,
        }
    }

    /// Starts the thread that creates segments ahead of time, and begins to watch the files. It opens those that the
    /// log writes to, so that no write fails because a name is gone.
    pub(super) fn start(&mut self, volume: Arc<Volume>, current: u32, groups: &[GroupId]) -> Result<(), StorageError> {
        let preparer = SegmentPreparer::start(self.layout.clone(), volume.clone());
        self.preparer = Some(preparer.map_err(StorageError::io(&self.layout.log()))?);
        self.volume = Some(volume);
        self.segment(current)?;
        let segments = self.layout.segments()?.into_iter().map(|number| self.layout.segment(number));
        self.stamps.record(segments.chain([self.layout.summary()]));
        groups.iter().try_for_each(|group| self.stamp_promise(*group))
    }

    /// Performs a write that the log cannot do without, waiting for disk space if necessary; see
    /// [`Volume::retry_until_written`].
    fn retry_until_written<T>(
        &mut self,
        mut write: impl FnMut(&mut FileDevice) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        match self.volume.clone() {
            Some(volume) => volume.retry_until_written(|| write(self)),
            None => write(self),
        }
    }

    /// Whether the next start would find the file to which the log writes.
    pub(super) fn has_current_segment(&self) -> bool {
        self.current_stamp.as_ref().is_none_or(|(path, stamp)| stamp.is_at(path))
    }

    /// The files that another program has deleted or changed. Of the `segments` in use, only the newest such one is
    /// named, because its repair releases the earlier ones, too.
    pub(super) fn changed_files(&mut self, segments: RangeInclusive<u32>) -> Vec<DamagedFile> {
        let (first, current) = segments.into_inner();
        let segment = if self.has_current_segment() && !self.is_overwritten() {
            (first..current).rfind(|number| self.stamps.has_changed(&self.layout.segment(*number)))
        } else {
            Some(current)
        };
        self.inspected_write = self.last_write;
        let mut changed: Vec<DamagedFile> =
            segment.into_iter().map(|segment| DamagedFile::Segment(RecordPosition { segment, offset: 0 })).collect();
        let groups = self.promises.keys().filter(|group| self.stamps.has_changed(&self.layout.promise(**group)));
        changed.extend(groups.copied().map(DamagedFile::Promises));
        if !self.is_summarising() {
            self.await_summary();
            changed.extend(self.stamps.has_changed(&self.layout.summary()).then_some(DamagedFile::Summary));
        }
        changed
    }

    fn is_overwritten(&self) -> bool {
        let Some((current, file)) = &self.current else { return false };
        let samples = [self.last_write, self.inspected_write].into_iter().flatten();
        samples.filter(|sample| sample.at.segment == *current).any(|WriteSample { at, bytes }| {
            let mut found = [0; 8];
            file.read_exact_at(&mut found, at.offset.into()).is_ok() && found != bytes
        })
    }

    fn stamp_promise(&mut self, group: GroupId) -> Result<(), StorageError> {
        let stamp = FileStamp::of(self.promise(group)?);
        self.stamps.set(self.layout.promise(group), stamp);
        Ok(())
    }

    pub(super) fn is_summarising(&self) -> bool {
        self.summary_thread.as_ref().is_some_and(|thread| !thread.is_finished())
    }

    /// Writes a summary on another thread, after the previous one. A failure leaves an older summary, which is still
    /// valid. So it is only logged, and a full disk does not stop a log that has space in its segment.
    pub(super) fn summarise(&mut self, summary: SegmentSummary) {
        self.await_summary();
        let path = self.layout.summary();
        let write = move || files::replace_file(&path, &summary.to_bytes()).map(|()| FileStamp::at(&path));
        match std::thread::Builder::new().name("log-summary".into()).spawn(write) {
            Ok(thread) => self.summary_thread = Some(thread),
            Err(error) => self.record_summary(Err(StorageError::io(&self.layout.summary())(error))),
        }
    }

    /// Waits until the summary in progress, if any, is written.
    pub(super) fn await_summary(&mut self) {
        // A panic on that thread would have ended the process.
        if let Some(Ok(written)) = self.summary_thread.take().map(JoinHandle::join) {
            self.record_summary(written);
        }
    }

    fn record_summary(&mut self, written: Result<Option<FileStamp>, StorageError>) {
        if let Ok(Some(stamp)) = &written {
            self.stamps.set(self.layout.summary(), Some(*stamp));
        }
        let was_failing = std::mem::replace(&mut self.is_summary_failing, written.is_err());
        if !was_failing && let Err(error) = written {
            tracing::warn!(
                %error,
                "cannot write the summary of the log: damage to newer records would cost their replicas' votes"
            );
        }
    }

    /// Opens a segment for writing.
    fn segment(&mut self, number: u32) -> Result<&File, StorageError> {
        if self.current.as_ref().is_none_or(|(current, _)| *current != number) {
            let made = self.next.take_if(|(next, _)| *next == number);
            let opened = made.map_or_else(|| open_file(&self.layout.segment(number)), |(_, file)| Ok(file))?;
            let stamp = FileStamp::of(&opened).map(|stamp| (self.layout.segment(number), stamp.without_time()));
            let previous_stamp = std::mem::replace(&mut self.current_stamp, stamp);
            if let Some((_, file)) = self.current.replace((number, opened))
                && let Some((path, begun)) = previous_stamp
            {
                // The previous segment is sealed, so its modification time counts from now on. If it was truncated, it
                // keeps its original stamp, so that the next inspection notices.
                let ended = FileStamp::of(&file).filter(|ended| ended.size == begun.size);
                self.stamps.set(path, ended.or(Some(begun)));
            }
        }
        let (_, file) = self.current.as_ref().expect("the segment was just opened");
        Ok(file)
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

impl Drop for FileDevice {
    /// The directory must not change after its lock is released.
    fn drop(&mut self) {
        self.await_summary();
    }
}

impl Device for FileDevice {
    type Error = StorageError;

    fn segments(&mut self) -> Result<Vec<u32>, StorageError> {
        // The log asks before it uses a segment that an earlier process has prepared. One that was changed is useless.
        let mut numbers = self.retry_until_written(|device| device.layout.segments())?;
        let is_spare = |number: u32| self.current.as_ref().is_some_and(|(current, _)| number > *current);
        numbers.retain(|number| !is_spare(*number) || !self.stamps.has_changed(&self.layout.segment(*number)));
        Ok(numbers)
    }

    fn read_segment(&mut self, segment: u32, into: &mut Vec<u8>) -> Result<(), StorageError> {
        read_whole(&self.layout.segment(segment), into).map(drop)
    }

    fn read(&mut self, at: RecordPosition, into: &mut [u8]) -> Result<usize, StorageError> {
        let path = self.layout.segment(at.segment);
        if !self.reading.contains_key(&at.segment) {
            if self.reading.len() == MAX_OPEN_SEGMENTS {
                self.reading.pop_first();
            }
            match File::open(&path) {
                Err(error) if files::is_damage(&error) => return Ok(0),
                file => self.reading.insert(at.segment, file.map_err(StorageError::io(&path))?),
            };
        }
        let file = &self.reading[&at.segment];
        read_skipping_bad_blocks(|at, into| files::read_at(file, at, into), at.offset.into(), into)
            .map_err(StorageError::io(&path))
    }

    fn write(&mut self, at: RecordPosition, bytes: &[u8]) -> Result<(), StorageError> {
        self.last_write = bytes.first_chunk().map(|first| WriteSample { at, bytes: *first });
        let written = self.segment(at.segment)?.write_all_at(bytes, u64::from(at.offset));
        written.map_err(|error| StorageError::Io { path: self.layout.segment(at.segment), error })
    }

    fn sync(&mut self, segment: u32) -> Result<(), StorageError> {
        let begun = Instant::now();
        let synced = match &self.current {
            Some((current, file)) if *current == segment => file.sync_data(),
            _ => File::open(self.layout.segment(segment)).and_then(|file| file.sync_data()),
        };
        synced.map_err(|error| StorageError::Io { path: self.layout.segment(segment), error })?;
        self.shared.prolong_sync(begun);
        count(&self.shared.counters.syncs, 1);
        let micros = begun.elapsed().as_micros() as u64;
        count(&self.shared.counters.sync_micros, micros);
        self.shared.syncs.add(micros);
        Ok(())
    }

    fn create(&mut self, segment: u32, size: u32, min_size: u32) -> Result<u32, StorageError> {
        let started = Instant::now();
        // The file previously opened under this name is a different one.
        self.reading.remove(&segment);
        let (file, size) = self.retry_until_written(|FileDevice { preparer, layout, .. }| match preparer {
            Some(preparer) => preparer.take(segment, &layout.segment(segment), size, min_size),
            None => Ok((files::make_segment(layout, segment, size.max(min_size))?, size.max(min_size))),
        })?;
        self.next = Some((segment, file));
        count(&self.shared.counters.segment_micros, started.elapsed().as_micros() as u64);
        Ok(size)
    }

    fn prepare(&mut self, segment: u32, size: u32) {
        if let Some(preparer) = &mut self.preparer {
            preparer.prepare(segment, size);
        }
    }

    fn remove(&mut self, segment: u32) -> Result<(), StorageError> {
        self.reading.remove(&segment);
        self.stamps.set(self.layout.segment(segment), None);
        files::remove_large_file(&self.layout.segment(segment))
    }

    fn snapshots(&mut self) -> Result<Vec<(GroupId, Slot)>, StorageError> {
        let found = self.layout.complete_snapshots()?;
        Ok(found.into_iter().map(|found| (found.group, found.slot)).collect())
    }

    fn remove_snapshot(&mut self, group: GroupId, slot: Slot) -> Result<(), StorageError> {
        // The snapshot thread removes the files that it links.
        self.layout.remove_snapshot(group, slot)
    }

    fn sync_names(&mut self) -> Result<(), StorageError> {
        self.retry_until_written(|FileDevice { layout, .. }| {
            for directory in [layout.log(), layout.promises()] {
                layout.make_directory(&directory)?;
                files::sync_directory(&directory)?;
            }
            layout.sync_snapshots()
        })
    }

    fn read_promise(&mut self, group: GroupId) -> Result<Vec<u8>, StorageError> {
        // The open file may have been deleted or replaced.
        self.promises.remove(&group);
        let mut bytes = Vec::new();
        read_whole(&self.layout.promise(group), &mut bytes).map(|_| bytes)
    }

    fn write_promise(&mut self, group: GroupId, offset: usize, bytes: &[u8]) -> Result<(), StorageError> {
        let path = self.layout.promise(group);
        // A new stamp must not hide what another program has done. The repair opens the file again.
        let was_changed = self.promises.contains_key(&group) && self.stamps.has_changed(&path);
        self.retry_until_written(|device| match device.promise(group)?.write_all_at(bytes, offset as u64) {
            // To change part of a block, the kernel reads it first. A new file has other blocks.
            Err(error) if files::is_damage(&error) => {
                let mut content = device.read_promise(group)?;
                content.resize(content.len().max(offset + bytes.len()), 0);
                content[offset..][..bytes.len()].copy_from_slice(bytes);
                files::replace_file(&path, &content)
            }
            written => written.map_err(StorageError::io(&path)),
        })?;
        if was_changed { Ok(()) } else { self.stamp_promise(group) }
    }

    fn remove_promise(&mut self, group: GroupId) -> Result<(), StorageError> {
        self.promises.remove(&group);
        files::remove_file(&self.layout.promise(group))
    }

    fn sync_promise(&mut self, group: GroupId) -> Result<(), StorageError> {
        let begun = Instant::now();
        let synced = self.promise(group)?.sync_data();
        self.shared.prolong_sync(begun);
        synced.map_err(StorageError::io(&self.layout.promise(group)))
    }

    fn read_summary(&mut self) -> Result<Option<Vec<u8>>, StorageError> {
        let mut bytes = Vec::new();
        Ok(read_whole(&self.layout.summary(), &mut bytes)?.then_some(bytes))
    }

    fn write_summary(&mut self, bytes: &[u8]) -> Result<(), StorageError> {
        self.await_summary();
        self.retry_until_written(|device| files::replace_file(&device.layout.summary(), bytes))?;
        self.stamps.record([self.layout.summary()]);
        Ok(())
    }

    fn set_aside(&mut self, group: GroupId, log: &GroupLog, end: RecordPosition) -> Result<(), StorageError> {
        let is_confirmed = false;
        let path = aside::link(&self.layout, group, log, end, is_confirmed)?;
        tracing::error!(
            %group,
            path = %path.display(),
            "a replica may have lost a promise, so it never votes again; its files are kept aside. Run `drachma group member replace-disk` \
             for this node"
        );
        Ok(())
    }
}

/// Reads a file into `into`, and returns whether the file exists. One that the disk cannot open counts as empty.
fn read_whole(path: &Path, into: &mut Vec<u8>) -> Result<bool, StorageError> {
    into.clear();
    let mut read = || {
        let file = File::open(path)?;
        // No intact file is as large, so the rest would make no difference.
        into.resize(file.metadata()?.len().min(u64::from(MAX_SEGMENT) + 1) as usize, 0);
        let count = read_skipping_bad_blocks(|at, into| files::read_at(&file, at, into), 0, into)?;
        into.truncate(count);
        Ok(())
    };
    match read() {
        Err(error) if files::is_damage(&error) => Ok(error.kind() != std::io::ErrorKind::NotFound),
        read => read.map(|()| true).map_err(StorageError::io(path)),
    }
}

/// As [`files::read_at`], but only the blocks that the disk cannot read are lost. Other errors say nothing about the
/// data, and remain errors.
pub(super) fn read_skipping_bad_blocks(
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
        let end = into.len().min(filled + BLOCK_SIZE - at as usize % BLOCK_SIZE);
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
    fn an_injected_sync_time_applies_to_promises_and_to_the_log_and_is_measured() {
        let directory = Directory::formatted();
        let mut files = FileDevice::new(DataLayout::new(&directory.0));
        let segment = files.segments().unwrap()[0];
        files.shared.min_sync_micros.store(30_000, std::sync::atomic::Ordering::Relaxed);
        let begun = Instant::now();
        files.sync_promise(G1).unwrap();
        assert!(begun.elapsed().as_micros() >= 30_000);
        files.sync(segment).unwrap();
        assert!(files.shared.counters.sync_micros.load(std::sync::atomic::Ordering::Relaxed) >= 30_000);
    }

    #[test]
    fn a_file_of_promises_that_cannot_be_changed_in_place_is_replaced() {
        let directory = Directory::formatted();
        let mut files = FileDevice::new(DataLayout::new(&directory.0));
        let mut expected = files.read_promise(G1).unwrap();
        // Writes fail with EIO, because no process maps its lowest addresses.
        files.promises.insert(G1, OpenOptions::new().write(true).open("/proc/self/mem").unwrap());
        for (offset, bytes) in [(BLOCK_SIZE, b"one"), (0, b"two")] {
            files.write_promise(G1, offset, bytes).and_then(|()| files.sync_promise(G1)).unwrap();
            expected[offset..][..3].copy_from_slice(bytes);
        }
        assert_eq!(files.read_promise(G1).unwrap(), expected);
    }
}
