//! The simulated device: files in memory, a page cache, and the effect of a crash on both.
//!
//! Every change is queued as an operation. [`Device::complete_ops`] completes the queued operations: what was synced is
//! durable, the rest is dirty. [`Device::crash`] cuts the queue at a random point. A killed process has made all calls
//! before that point, and its writes stay in the cache. After a power loss only a random part of the dirty sectors is
//! left. A failed sync marks the dirty bytes of its file as clean without writing all of them: the cache keeps them
//! while the machine runs, and no later sync writes them to the disk.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;

use drachma_ledger::lsm::RowFile;
use drachma_ledger::lsm::copy::MemoryCopies;
use drachma_ledger::snapshot::file::SnapshotDevice;
use drachma_ledger::snapshot::mirror::SnapshotCopy;
use drachma_ledger::wal::device;
use drachma_ledger::wal::index::RecordPosition;
use drachma_protocol::ids::{GroupId, Slot};
use drachma_protocol::rng::Rng;

use super::faults::{FileFaults, ReadResult};
use super::{Crash, DeviceFault, rows};
use crate::draw::{permille, pick};

/// Page size of the cache, in bytes.
const PAGE: usize = 4096;

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum File {
    Segment(u32),
    /// The second copy of a group's promise.
    Promise(GroupId),
    Summary,
    Snapshot(GroupId, Slot),
    /// A snapshot that is still being written.
    Unfinished(GroupId),
    /// The mirror of a complete snapshot.
    Mirror(GroupId, Slot),
    /// The mirror of a snapshot that is still being written.
    UnfinishedMirror(GroupId),
    /// The cluster map (0), or its mirror (1).
    Map(u8),
    /// The identity (0), or its mirror (1).
    Identity(u8),
    /// A small file that is about to replace another.
    Replacement,
    /// A history file that a snapshot links to, by its number.
    Linked(GroupId, Slot, u64),
}

impl File {
    pub fn of_snapshot(group: GroupId, slot: Slot, side: SnapshotCopy) -> File {
        if side == SnapshotCopy::Primary { File::Snapshot(group, slot) } else { File::Mirror(group, slot) }
    }
}

/// Why the device refuses an operation.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum DeviceError {
    /// No space for another file.
    Full,
    Sync,
    /// The file does not exist.
    Missing(File),
}

impl fmt::Display for DeviceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DeviceError::Full => write!(f, "no space left on the device"),
            DeviceError::Sync => write!(f, "a sync has failed"),
            DeviceError::Missing(file) => write!(f, "{file:?} is missing"),
        }
    }
}

impl From<Infallible> for DeviceError {
    fn from(never: Infallible) -> DeviceError {
        match never {}
    }
}

#[derive(Clone, Debug)]
enum Op {
    Create {
        file: File,
        size: usize,
    },
    Write {
        file: File,
        offset: usize,
        bytes: Vec<u8>,
    },
    /// Atomic, and durable at once.
    Replace(File, Vec<u8>),
    Sync(File),
    FailedSync(File),
    Remove(File),
    Rename(File, File),
    SyncNames,
}

/// A write that is not on the disk yet.
#[derive(Clone, Debug)]
struct Dirty {
    offset: usize,
    bytes: Vec<u8>,
    /// A failed sync has marked it clean, so no later sync writes it.
    forgotten: bool,
}

#[derive(Clone, Debug, Default)]
struct Content {
    /// Content on the disk.
    durable: Vec<u8>,
    /// The file was created, not only requested.
    is_created: bool,
    /// Whether its directory entry is on the disk.
    has_durable_name: bool,
    /// The file that had its name before a rename, until that entry is on the disk.
    replaced: Option<Box<Content>>,
    /// Content as the process sees it.
    cache: Vec<u8>,
    dirty: Vec<Dirty>,
    /// The bytes of the file that it has replaced.
    previous: Option<Vec<u8>>,
    /// Damage that reads see.
    faults: FileFaults,
    /// The file of the history, if this is a link to one. It has the bytes and the faults.
    linked: Option<rows::File>,
    /// The numbers of the history files that it names, if it is a snapshot.
    names: Vec<u64>,
}

impl Content {
    /// Recomputes the process's view from the rest.
    fn refresh(&mut self) {
        self.cache.clone_from(&self.durable);
        for dirty in &self.dirty {
            put(&mut self.cache, dirty.offset, &dirty.bytes);
        }
    }

    /// A write makes its pages dirty, with everything that the cache has of them.
    fn mark_dirty(&mut self, offset: usize, length: usize) {
        let first = offset / PAGE;
        let last = (offset + length) / PAGE;
        for dirty in &mut self.dirty {
            dirty.forgotten &= !(first..=last).contains(&(dirty.offset / PAGE));
        }
    }
}

#[derive(Clone, Debug, Default)]
pub struct Device {
    files: BTreeMap<File, Content>,
    /// Removed, but a crash may bring them back.
    removed: BTreeMap<File, Content>,
    /// Operations since the last completed task.
    ops: Vec<Op>,
    /// The same per group for the snapshot being written. It has its own queue because no sync of the log waits for it.
    snapshot_ops: BTreeMap<GroupId, Vec<Op>>,
    /// The files of the history, linked or not.
    pub history: rows::Files,
    /// The history files that each group's replica is copying from a peer.
    pub(super) copies: BTreeMap<GroupId, MemoryCopies>,
    /// The files of each group's unfinished snapshot.
    writing: BTreeMap<GroupId, Vec<(SnapshotCopy, File)>>,
    /// Whether a read for a peer has met damage in a snapshot, and the replica does not know yet.
    pub has_unreported_damage: bool,
    /// Whether finishing a snapshot completes its operations, for a caller that reads it at once.
    pub awaits_snapshots: bool,
    pub cursor: Vec<u8>,
    pending_fault: Option<DeviceFault>,
    /// It has failed; any further call is a bug.
    failed: bool,
    /// A write may have been torn since the last start.
    is_torn: bool,
    /// Whether any of its files was ever damaged.
    pub was_damaged: bool,
}

impl Device {
    pub fn arm_fault(&mut self, fault: DeviceFault) {
        self.pending_fault = Some(fault);
    }

    /// Clears the pending fault, as when the operator frees space.
    pub fn disarm_fault(&mut self) {
        self.pending_fault = None;
    }

    pub fn files(&self) -> Vec<(File, usize)> {
        self.files.iter().map(|(file, content)| (*file, content.cache.len())).collect()
    }

    /// The bytes of a file as a process sees them.
    pub fn bytes(&self, file: File) -> &[u8] {
        self.files.get(&file).map_or(&[], |content| &content.cache)
    }

    pub fn faults_mut(&mut self, file: File) -> Option<&mut FileFaults> {
        self.was_damaged = true;
        self.files.get_mut(&file).map(|content| &mut content.faults)
    }

    /// The faults of a file, also while a crash may bring it back.
    pub fn faults_of(&self, file: File) -> Option<&FileFaults> {
        self.files.get(&file).or_else(|| self.removed.get(&file)).map(|content| &content.faults)
    }

    /// The bytes of a file before a rename last replaced it.
    pub fn previous(&self, file: File) -> Option<&[u8]> {
        self.files.get(&file)?.previous.as_deref()
    }

    /// The files of the history that a group's complete snapshots name, each with the slot of the snapshot. An earlier
    /// snapshot of the same slot, or an abandoned one, may have left other links.
    pub fn links(&self, group: GroupId) -> impl Iterator<Item = (Slot, &rows::File)> {
        let links = self.files.range(File::Linked(group, Slot(0), 0)..=File::Linked(group, Slot(u64::MAX), u64::MAX));
        let names = move |slot, number| {
            let mut snapshots =
                SnapshotCopy::BOTH.into_iter().filter_map(|side| self.files.get(&File::of_snapshot(group, slot, side)));
            snapshots.any(|snapshot| snapshot.names.contains(&number))
        };
        links.filter_map(move |(file, content)| match file {
            File::Linked(_, slot, number) if names(*slot, *number) => Some((*slot, content.linked.as_ref()?)),
            _ => None,
        })
    }

    /// The bytes of a file that no crash can change. Nothing while it is created, replaced or removed.
    pub fn durable(&self, file: File) -> Option<&[u8]> {
        let changes = |op: &Op| match op {
            Op::Create { file: other, .. } | Op::Replace(other, _) | Op::Remove(other) | Op::Rename(_, other) => {
                *other == file
            }
            Op::Write { file: other, .. } => *other == file && !matches!(file, File::Segment(_)),
            Op::Sync(_) | Op::FailedSync(_) | Op::SyncNames => false,
        };
        let is_changing = self.ops.iter().chain(self.snapshot_ops.values().flatten()).any(changes);
        let is_clean = |content: &Content| content.dirty.is_empty() || matches!(file, File::Segment(_));
        let content = self
            .files
            .get(&file)
            .filter(|content| content.is_created && content.has_durable_name && is_clean(content) && !is_changing)?;
        Some(&content.durable)
    }

    /// The bytes of a file that have reached the disk, whatever is queued.
    pub fn on_disk(&self, file: File) -> &[u8] {
        self.files.get(&file).map_or(&[], |content| &content.durable)
    }

    /// Deletes the snapshots of a group that has left, also those that its log never recorded.
    pub(super) fn remove_group(&mut self, group: GroupId) {
        self.copies.remove(&group);
        let is_own = |file: &File| match file {
            File::Snapshot(owner, _) | File::Mirror(owner, _) | File::Linked(owner, ..) => *owner == group,
            _ => false,
        };
        for file in self.files.keys().copied().filter(is_own).collect::<Vec<_>>() {
            self.enqueue(Op::Remove(file));
        }
        self.enqueue(Op::SyncNames);
    }

    /// A copy without faults. Reading it changes nothing here.
    pub fn without_faults(&self) -> Device {
        let mut copy = Device { history: rows::Files::default(), ..self.clone() };
        for content in copy.files.values_mut() {
            content.faults = FileFaults::default();
            content.linked = content.linked.as_ref().map(rows::File::without_faults);
        }
        copy
    }

    pub fn has_failed(&self) -> bool {
        self.failed
    }

    /// Whether a sync is going to fail, or a torn write may be there that no start has seen yet.
    pub fn may_tear(&self) -> bool {
        self.is_torn || matches!(self.pending_fault, Some(DeviceFault::FailedSync(_)))
    }

    /// A start has recovered the log.
    pub fn on_started(&mut self) {
        self.is_torn = false;
    }

    /// Replaces a small file atomically. That is durable at once.
    pub(super) fn replace(&mut self, file: File, bytes: Vec<u8>) {
        let content = Content { durable: bytes.clone(), cache: bytes, is_created: true, ..Content::default() };
        self.files.insert(File::Replacement, content);
        self.apply_to_disk(Op::Rename(File::Replacement, file), None);
        self.files.entry(file).and_modify(|content| {
            content.has_durable_name = true;
            content.replaced = None;
        });
    }

    /// Reads a small file; `None` if it is missing or unreadable.
    pub(super) fn read_copy(&mut self, file: File) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        self.read_file(file, &mut bytes).is_ok_and(|read| !read.has_failed).then_some(bytes)
    }

    /// Corrupts bytes of a file, on the disk and in the cache.
    pub fn damage(&mut self, file: File, offset: usize, bytes: &[u8]) {
        self.was_damaged = true;
        if let Some(content) = self.files.get_mut(&file) {
            for image in [&mut content.durable, &mut content.cache] {
                if image.len() >= offset + bytes.len() {
                    put(image, offset, bytes);
                }
            }
        }
    }

    /// Truncates a file, on the disk and in the cache.
    pub fn truncate(&mut self, file: File, left: usize) {
        self.was_damaged = true;
        if let Some(content) = self.files.get_mut(&file) {
            content.durable.truncate(left);
            content.cache.truncate(left);
            content.dirty.retain(|dirty| dirty.offset + dirty.bytes.len() <= left);
        }
    }

    /// Completes all queued operations except those of snapshots.
    pub fn complete_ops(&mut self) {
        for op in std::mem::take(&mut self.ops) {
            self.apply_to_disk(op, None);
        }
    }

    pub fn complete_snapshot_ops(&mut self, group: GroupId) {
        for op in self.snapshot_ops.remove(&group).unwrap_or_default() {
            self.apply_to_disk(op, None);
        }
    }

    /// The process or the machine goes down in the middle of the queued operations.
    pub fn crash(&mut self, crash: Crash, rng: &mut Rng) {
        let mut ops = std::mem::take(&mut self.ops);
        // A failed sync has stopped the process, so everything before it has been done.
        let cut = if self.failed { ops.len() } else { rng.below(ops.len() as u64 + 1) as usize };
        ops.truncate(cut);
        for mut snapshot_ops in std::mem::take(&mut self.snapshot_ops).into_values() {
            let is_over = matches!(snapshot_ops.last(), Some(Op::FailedSync(_)));
            let cut = if is_over { snapshot_ops.len() } else { rng.below(snapshot_ops.len() as u64 + 1) as usize };
            snapshot_ops.truncate(cut);
            ops.extend(snapshot_ops);
        }
        for op in ops {
            self.apply_to_disk(op, Some(&mut *rng));
        }

        // Writes that are only in the page cache survive a killed process, but not a power loss.
        if let Crash::PowerLoss { torn } = crash {
            self.is_torn |= torn > 0;
            self.lose_power(permille(rng, torn), rng);
        }
        self.is_torn |= std::mem::take(&mut self.failed);
        if self.pending_fault != Some(DeviceFault::Full) {
            self.pending_fault = None;
        }
        self.files.retain(|_, content| content.is_created);
        for content in self.files.values_mut() {
            content.refresh();
        }
    }

    pub fn wipe(&mut self) {
        *self = Device { history: self.history.clone(), ..Device::default() };
    }

    /// The machine has lost power: of the dirty writes the first ones have reached the disk or, if `torn`, a random set
    /// of their sectors.
    fn lose_power(&mut self, torn: bool, rng: &mut Rng) {
        // The names of copied files are never synced.
        for copies in self.copies.values_mut() {
            copies.0.retain(|_, _| rng.chance(80));
        }
        for (file, content) in std::mem::take(&mut self.removed) {
            if rng.chance(50) {
                self.files.entry(file).or_insert(content);
            }
        }
        // A rename is atomic: if it is lost, the name is still that of the old file.
        self.files.retain(|_, content| {
            let replaced = content.replaced.take();
            content.has_durable_name || rng.chance(50) || replaced.map(|old| *content = *old).is_some()
        });
        let mut reached = true;
        for content in self.files.values_mut() {
            content.has_durable_name = true;
            for dirty in std::mem::take(&mut content.dirty) {
                if dirty.forgotten {
                    continue;
                }
                if torn {
                    write_sectors(&mut content.durable, dirty.offset, &dirty.bytes, rng);
                } else {
                    reached &= rng.chance(50);
                    if reached {
                        put(&mut content.durable, dirty.offset, &dirty.bytes);
                    }
                }
            }
        }
    }

    /// Applies one operation below the cache. `crash_rng` decides what a failed sync has written.
    fn apply_to_disk(&mut self, op: Op, crash_rng: Option<&mut Rng>) {
        match op {
            Op::Create { file, size } => {
                let new = || Content { cache: vec![0; size], ..Content::default() };
                let Content { cache, linked, names, .. } = self.files.remove(&file).unwrap_or_else(new);
                let content = Content {
                    durable: vec![0; size],
                    is_created: true,
                    has_durable_name: true,
                    cache,
                    linked,
                    names,
                    ..Content::default()
                };
                self.files.insert(file, content);
            }
            Op::Write { file, offset, bytes } => {
                // Writing to a file creates it.
                let content = self.files.entry(file).or_default();
                content.is_created = true;
                content.mark_dirty(offset, bytes.len());
                content.dirty.push(Dirty { offset, bytes, forgotten: false });
            }
            Op::Replace(file, bytes) => {
                let content = self.files.entry(file).or_default();
                let previous = std::mem::replace(&mut content.durable, bytes);
                content.previous = content.is_created.then_some(previous);
                content.is_created = true;
                content.has_durable_name = true;
            }
            Op::Sync(file) => {
                let Some(content) = self.files.get_mut(&file) else { return };
                for dirty in content.dirty.extract_if(.., |dirty| !dirty.forgotten) {
                    put(&mut content.durable, dirty.offset, &dirty.bytes);
                }
            }
            Op::FailedSync(file) => {
                let (Some(content), Some(rng)) = (self.files.get_mut(&file), crash_rng) else { return };
                for dirty in std::mem::take(&mut content.dirty) {
                    write_sectors(&mut content.durable, dirty.offset, &dirty.bytes, rng);
                    for (offset, bytes) in pieces(dirty.offset, &dirty.bytes, PAGE) {
                        content.dirty.push(Dirty { offset, bytes: bytes.to_vec(), forgotten: true });
                    }
                }
            }
            Op::Remove(file) => {
                if let Some(content) = self.files.remove(&file) {
                    self.removed.insert(file, content);
                }
            }
            Op::Rename(from, to) => {
                if let Some(content) = self.files.remove(&from) {
                    let previous = self.files.get(&to).map(|old| old.durable.clone());
                    let replaced = self
                        .files
                        .remove(&to)
                        .and_then(|old| if old.has_durable_name { Some(Box::new(old)) } else { old.replaced });
                    self.files.insert(to, Content { has_durable_name: false, replaced, previous, ..content });
                }
            }
            Op::SyncNames => {
                self.removed.clear();
                for content in self.files.values_mut() {
                    content.has_durable_name = true;
                    content.replaced = None;
                }
            }
        }
    }

    /// Applies an operation to the process's view and queues it for the disk.
    fn enqueue(&mut self, op: Op) {
        self.apply_to_cache(&op);
        self.ops.push(op);
    }

    /// The same for the snapshot of a group.
    fn enqueue_for_snapshot(&mut self, group: GroupId, op: Op) {
        self.apply_to_cache(&op);
        self.snapshot_ops.entry(group).or_default().push(op);
    }

    fn apply_to_cache(&mut self, op: &Op) {
        assert!(!self.failed, "no calls after a failure");
        match op {
            Op::Create { file, size } => {
                let content = self.files.entry(*file).or_default();
                content.cache = vec![0; *size];
                content.faults = FileFaults::default();
                content.names = Vec::new();
            }
            Op::Write { file, offset, bytes } => {
                let content = self.files.entry(*file).or_default();
                put(&mut content.cache, *offset, bytes);
                content.faults.overwrite(&content.cache, &(*offset..offset + bytes.len()));
            }
            Op::Replace(file, bytes) => {
                let content = self.files.entry(*file).or_default();
                content.cache = bytes.clone();
                content.faults = FileFaults::default();
            }
            Op::Sync(_) | Op::FailedSync(_) | Op::Remove(_) | Op::Rename(..) | Op::SyncNames => {}
        }
    }

    /// Looks a file up by its name, as the process does.
    fn look_up(&mut self, file: File) -> Result<&mut Content, DeviceError> {
        assert!(!self.failed, "no calls after a failure");
        let removed = self.ops.iter().any(|op| matches!(op, Op::Remove(removed) if *removed == file));
        let content = self.files.get_mut(&file).filter(|_| !removed);
        content.and_then(|content| content.faults.look_up().then_some(content)).ok_or(DeviceError::Missing(file))
    }

    /// Reads a part of a file, with its faults. All reads of the process go through this or
    /// [`read_file`](Self::read_file).
    fn read_part(&mut self, file: File, offset: u64, into: &mut [u8]) -> Result<ReadResult, DeviceError> {
        let Content { cache, faults, .. } = self.look_up(file)?;
        Ok(faults.read(cache, usize::try_from(offset).unwrap_or(usize::MAX).min(cache.len()), into))
    }

    /// Replaces the contents of `into` by at most `length` bytes of any file, and also returns its size; `None` if it
    /// is missing.
    pub(super) fn read_up_to(
        &mut self,
        file: File,
        offset: u64,
        length: usize,
        into: &mut Vec<u8>,
    ) -> Option<(usize, ReadResult)> {
        let mut read = |bytes: &[u8], faults: &mut FileFaults| {
            let size = faults.size(bytes.len());
            let offset = usize::try_from(offset).unwrap_or(usize::MAX).min(size);
            into.resize(length.min(size - offset), 0);
            faults.look_up().then(|| (size, faults.read(bytes, offset, into)))
        };
        let Content { cache, faults, linked, .. } = self.look_up(file).ok()?;
        let Some(linked) = linked else { return read(cache, faults) };
        let rows::Content { bytes, faults, .. } = &mut *linked.content();
        read(bytes, faults)
    }

    /// Reads a whole file, with its faults.
    fn read_file(&mut self, file: File, into: &mut Vec<u8>) -> Result<ReadResult, DeviceError> {
        let Content { cache, faults, .. } = self.look_up(file)?;
        Ok(faults.read_all(cache, into))
    }

    fn fail(&mut self, error: DeviceError) -> DeviceError {
        self.failed = true;
        error
    }

    /// The next sync of a file, and whether it fails.
    fn next_sync(&mut self, file: File) -> (Op, bool) {
        match &mut self.pending_fault {
            Some(DeviceFault::FailedSync(0)) => {
                self.pending_fault = None;
                return (Op::FailedSync(file), true);
            }
            Some(DeviceFault::FailedSync(left)) => *left -= 1,
            _ => {}
        }
        (Op::Sync(file), false)
    }

    fn sync_file(&mut self, file: File) -> Result<(), DeviceError> {
        let (op, fails) = self.next_sync(file);
        self.enqueue(op);
        if fails { Err(self.fail(DeviceError::Sync)) } else { Ok(()) }
    }
}

impl device::Device for Device {
    type Error = DeviceError;

    fn segments(&mut self) -> Result<Vec<u32>, DeviceError> {
        let numbers = self.files.keys().filter_map(|file| match file {
            File::Segment(number) => Some(*number),
            _ => None,
        });
        let numbers: Vec<u32> = numbers.collect();
        Ok(numbers.into_iter().filter(|number| self.look_up(File::Segment(*number)).is_ok()).collect())
    }

    fn read_segment(&mut self, segment: u32, into: &mut Vec<u8>) -> Result<(), DeviceError> {
        self.read_file(File::Segment(segment), into).map(drop)
    }

    fn read(&mut self, at: RecordPosition, into: &mut [u8]) -> Result<usize, DeviceError> {
        let ReadResult { count, .. } =
            self.read_part(File::Segment(at.segment), at.offset.into(), into).unwrap_or_default();
        if count > 0
            && let Some(DeviceFault::Misread(at)) = self.pending_fault
        {
            self.pending_fault = None;
            into[at as usize % count] ^= 1 << (at % 8);
        }
        Ok(count)
    }

    fn write(&mut self, at: RecordPosition, bytes: &[u8]) -> Result<(), DeviceError> {
        let file = File::Segment(at.segment);
        let size = self.look_up(file)?.cache.len();
        let offset = at.offset as usize;
        assert!(offset + bytes.len() <= size, "the log writes within its segments");
        self.enqueue(Op::Write { file, offset, bytes: bytes.to_vec() });
        Ok(())
    }

    fn sync(&mut self, segment: u32) -> Result<(), DeviceError> {
        self.look_up(File::Segment(segment))?;
        self.sync_file(File::Segment(segment))
    }

    fn create(&mut self, segment: u32, size: u32, least: u32) -> Result<u32, DeviceError> {
        let file = File::Segment(segment);
        let size = size.max(least);
        // A prepared segment can be used like a new one.
        let prepared =
            self.look_up(file).is_ok_and(|content| content.cache.len() >= size as usize && content.faults.0.is_empty());
        if prepared && self.bytes(file).iter().all(|byte| *byte == 0) {
            return Ok(self.bytes(file).len() as u32);
        }
        if self.pending_fault == Some(DeviceFault::Full) {
            return Err(self.fail(DeviceError::Full));
        }
        self.enqueue(Op::Create { file, size: size as usize });
        Ok(size)
    }

    fn prepare(&mut self, segment: u32, size: u32) {
        let file = File::Segment(segment);
        if self.look_up(file).is_err() && self.pending_fault != Some(DeviceFault::Full) {
            self.enqueue(Op::Create { file, size: size as usize });
        }
    }

    fn remove(&mut self, segment: u32) -> Result<(), DeviceError> {
        self.enqueue(Op::Remove(File::Segment(segment)));
        // If it is created again, it must be empty.
        self.complete_ops();
        Ok(())
    }

    fn snapshots(&mut self) -> Result<Vec<(GroupId, Slot)>, DeviceError> {
        let snapshots = self.files.iter().filter_map(|(file, content)| match file {
            File::Snapshot(group, slot) | File::Mirror(group, slot) if !content.faults.is_missing() => {
                Some((*group, *slot))
            }
            _ => None,
        });
        Ok(snapshots.collect::<BTreeSet<_>>().into_iter().collect())
    }

    fn remove_snapshot(&mut self, group: GroupId, slot: Slot) -> Result<(), DeviceError> {
        for side in SnapshotCopy::BOTH {
            self.enqueue(Op::Remove(File::of_snapshot(group, slot, side)));
        }
        let linked = self.files.range(File::Linked(group, slot, 0)..=File::Linked(group, slot, u64::MAX));
        for file in linked.map(|(file, _)| *file).collect::<Vec<_>>() {
            self.enqueue(Op::Remove(file));
        }
        Ok(())
    }

    fn sync_names(&mut self) -> Result<(), DeviceError> {
        self.enqueue(Op::SyncNames);
        Ok(())
    }

    fn read_promise(&mut self, group: GroupId) -> Result<Vec<u8>, DeviceError> {
        let mut bytes = Vec::new();
        Ok(self.read_file(File::Promise(group), &mut bytes).map_or_else(|_| Vec::new(), |_| bytes))
    }

    fn write_promise(&mut self, group: GroupId, offset: usize, bytes: &[u8]) -> Result<(), DeviceError> {
        self.enqueue(Op::Write { file: File::Promise(group), offset, bytes: bytes.to_vec() });
        Ok(())
    }

    fn remove_promise(&mut self, group: GroupId) -> Result<(), DeviceError> {
        self.enqueue(Op::Remove(File::Promise(group)));
        Ok(())
    }

    fn sync_promise(&mut self, group: GroupId) -> Result<(), DeviceError> {
        self.sync_file(File::Promise(group))
    }

    fn read_summary(&mut self) -> Result<Option<Vec<u8>>, DeviceError> {
        let mut bytes = Vec::new();
        Ok(self.read_file(File::Summary, &mut bytes).ok().map(|_| bytes))
    }

    fn write_summary(&mut self, bytes: &[u8]) -> Result<(), DeviceError> {
        self.enqueue(Op::Replace(File::Summary, bytes.to_vec()));
        Ok(())
    }
}

impl SnapshotDevice for Device {
    type Error = DeviceError;

    fn begin_snapshot(&mut self, group: GroupId) -> Result<(), DeviceError> {
        if self.pending_fault == Some(DeviceFault::Full) {
            return Err(self.fail(DeviceError::Full));
        }
        let files = vec![
            (SnapshotCopy::Primary, File::Unfinished(group)),
            (SnapshotCopy::Mirror, File::UnfinishedMirror(group)),
        ];
        for &(_, file) in &files {
            self.enqueue_for_snapshot(group, Op::Create { file, size: 0 });
        }
        self.writing.insert(group, files);
        Ok(())
    }

    fn link(&mut self, group: GroupId, slot: Slot, file: &dyn RowFile) -> Result<u64, DeviceError> {
        for (_, snapshot) in &self.writing[&group] {
            self.files.entry(*snapshot).or_default().names.push(file.number());
        }
        let Some(linked) = self.history.get(file.number()) else { return Ok(0) };
        let size = file.size();
        let file = File::Linked(group, slot, file.number());
        // An earlier snapshot of the same slot may refer to the file.
        if self.look_up(file).is_err() {
            self.enqueue_for_snapshot(group, Op::Create { file, size: 0 });
        }
        // A peer may have copied the earlier file, and returned it under the same number.
        self.files.entry(file).or_default().linked = Some(linked);
        let (op, fails) = self.next_sync(file);
        self.enqueue_for_snapshot(group, op);
        if fails { Err(self.fail(DeviceError::Sync)) } else { Ok(size) }
    }

    fn open_linked(
        &mut self,
        group: GroupId,
        slot: Slot,
        number: u64,
    ) -> Result<Option<Arc<dyn RowFile>>, DeviceError> {
        let linked = self.look_up(File::Linked(group, slot, number)).ok().and_then(|content| content.linked.clone());
        Ok(linked.filter(|file| file.content().faults.look_up()).map(|file| Arc::new(file) as Arc<dyn RowFile>))
    }

    fn append_snapshot(&mut self, group: GroupId, bytes: &[u8]) -> Result<(), DeviceError> {
        for (_, file) in self.writing[&group].clone() {
            let offset = self.bytes(file).len();
            self.enqueue_for_snapshot(group, Op::Write { file, offset, bytes: bytes.to_vec() });
        }
        Ok(())
    }

    fn finish_snapshot(&mut self, group: GroupId, slot: Slot) -> Result<(), DeviceError> {
        let files = self.writing[&group].clone();
        for &(_, file) in &files {
            let (op, fails) = self.next_sync(file);
            self.enqueue_for_snapshot(group, op);
            if fails {
                return Err(self.fail(DeviceError::Sync));
            }
        }
        for (side, file) in files {
            self.enqueue_for_snapshot(group, Op::Rename(file, File::of_snapshot(group, slot, side)));
        }
        self.enqueue_for_snapshot(group, Op::SyncNames);
        if self.awaits_snapshots {
            self.complete_snapshot_ops(group);
        }
        Ok(())
    }

    fn read_snapshot(
        &mut self,
        (group, slot, side): (GroupId, Slot, SnapshotCopy),
        offset: u64,
        into: &mut [u8],
    ) -> Result<usize, DeviceError> {
        let read = self.read_part(File::of_snapshot(group, slot, side), offset, into);
        Ok(read.ok().filter(|read| !read.has_failed).map_or(0, |read| read.count))
    }

    fn record_damaged(&mut self, _: GroupId, _: Slot) {
        self.has_unreported_damage = true;
    }
}

/// Writes into `image`, extending it if necessary.
fn put(image: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    if image.len() < offset + bytes.len() {
        image.resize(offset + bytes.len(), 0);
    }
    image[offset..offset + bytes.len()].copy_from_slice(bytes);
}

/// Writes a random subset of the sectors that the write touches.
fn write_sectors(image: &mut Vec<u8>, offset: usize, bytes: &[u8], rng: &mut Rng) {
    let sector = pick(rng, &[512, PAGE]);
    for (at, piece) in pieces(offset, bytes, sector) {
        if rng.chance(50) {
            put(image, at, piece);
        }
    }
}

/// Splits a write at sector boundaries.
fn pieces(offset: usize, bytes: &[u8], sector: usize) -> Vec<(usize, &[u8])> {
    let mut pieces = Vec::new();
    let mut at = offset;
    let mut rest = bytes;
    while !rest.is_empty() {
        let (piece, behind) = rest.split_at((sector - at % sector).min(rest.len()));
        pieces.push((at, piece));
        at += piece.len();
        rest = behind;
    }
    pieces
}
