//! The simulated device: files in memory, a page cache, and the effect of a crash on both.
//!
//! Every change is queued as an operation. [`Device::settle`] completes the queued operations: what was synced is
//! durable, the rest is dirty. [`Device::crash`] cuts the queue at a random point. A killed process has made all calls
//! before that point, and its writes stay in the cache. After a power loss only a random part of the dirty sectors is
//! left. A failed sync marks the dirty bytes of its file as clean without writing all of them: the cache keeps them
//! while the machine runs, and no later sync writes them to the disk (hazard S29).

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;

use drachma_protocol::ids::{GroupId, Slot};
use drachma_protocol::ledger::snapshot::file::SnapshotDevice;
use drachma_protocol::lsm::{MemoryFile, RowFile};
use drachma_protocol::rng::Rng;
use drachma_protocol::wal::device;
use drachma_protocol::wal::index::Position;
use xxhash_rust::xxh3::xxh3_64;

use super::{Crash, Trouble};
use crate::draw::{permille, pick};

/// Page size of the cache, in bytes.
const PAGE: usize = 4096;

/// A file of a node.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum File {
    /// A segment of the log.
    Segment(u32),
    /// The second copy of a group's promise.
    Promise(GroupId),
    /// A complete snapshot.
    Snapshot(GroupId, Slot),
    /// A snapshot that is still being written.
    Unfinished(GroupId),
    /// A history file that a snapshot links to, by its number.
    Linked(GroupId, Slot, u64),
}

/// Why the device refuses an operation.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum DeviceError {
    /// No space for another file.
    Full,
    /// A sync failed.
    Sync,
    /// The file does not exist.
    Missing(File),
    /// A history file is damaged.
    Damaged(u64),
}

impl fmt::Display for DeviceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DeviceError::Full => write!(f, "no space left on the device"),
            DeviceError::Sync => write!(f, "a sync has failed"),
            DeviceError::Missing(file) => write!(f, "{file:?} is missing"),
            DeviceError::Damaged(number) => write!(f, "file {number} of the history is damaged"),
        }
    }
}

impl From<Infallible> for DeviceError {
    fn from(never: Infallible) -> DeviceError {
        match never {}
    }
}

/// One operation.
#[derive(Clone, Debug)]
enum Op {
    Create { file: File, size: usize },
    Write { file: File, offset: usize, bytes: Vec<u8> },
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
    made: bool,
    /// Whether its directory entry is on the disk.
    named: bool,
    /// The file that had its name before a rename, until that entry is on the disk.
    replaced: Option<Box<Content>>,
    /// Content as the process sees it.
    cache: Vec<u8>,
    dirty: Vec<Dirty>,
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
    fn remember(&mut self, offset: usize, length: usize) {
        let (first, last) = (offset / PAGE, (offset + length) / PAGE);
        for dirty in &mut self.dirty {
            dirty.forgotten &= !(first..=last).contains(&(dirty.offset / PAGE));
        }
    }
}

/// The disk of a node.
#[derive(Clone, Debug, Default)]
pub struct Device {
    files: BTreeMap<File, Content>,
    /// Removed, but a crash may bring them back.
    removed: BTreeMap<File, Content>,
    /// Operations since the last completed task.
    ops: Vec<Op>,
    /// The same per group for the snapshot being written. It has its own queue because no sync of the log waits for it.
    beside: BTreeMap<GroupId, Vec<Op>>,
    /// The sizes of the history files when they were linked.
    linked: BTreeMap<u64, u64>,
    trouble: Option<Trouble>,
    /// It has failed; any further call is a bug.
    failed: bool,
}

impl Device {
    /// Sets the next fault.
    pub fn expect(&mut self, trouble: Trouble) {
        self.trouble = Some(trouble);
    }

    /// The operator has freed space.
    pub fn relieve(&mut self) {
        self.trouble = None;
    }

    /// All files with their sizes.
    pub fn files(&self) -> Vec<(File, usize)> {
        self.files.iter().map(|(file, content)| (*file, content.cache.len())).collect()
    }

    /// The bytes of a file as a process sees them.
    pub fn bytes(&self, file: File) -> &[u8] {
        self.files.get(&file).map_or(&[], |content| &content.cache)
    }

    /// Corrupts bytes of a file, on the disk and in the cache.
    pub fn damage(&mut self, file: File, offset: usize, bytes: &[u8]) {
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
        if let Some(content) = self.files.get_mut(&file) {
            content.durable.truncate(left);
            content.cache.truncate(left);
            content.dirty.retain(|dirty| dirty.offset + dirty.bytes.len() <= left);
        }
    }

    /// Completes all queued operations except those of snapshots.
    pub fn settle(&mut self) {
        for op in std::mem::take(&mut self.ops) {
            self.carry_out(op, None);
        }
    }

    /// Completes the queued operations of a group's snapshot.
    pub fn settle_snapshot(&mut self, group: GroupId) {
        for op in self.beside.remove(&group).unwrap_or_default() {
            self.carry_out(op, None);
        }
    }

    /// The process or the machine goes down in the middle of the queued operations.
    pub fn crash(&mut self, crash: Crash, rng: &mut Rng) {
        let mut ops = std::mem::take(&mut self.ops);
        // A failed sync has stopped the process, so everything before it has been done.
        let cut = if self.failed { ops.len() } else { rng.below(ops.len() as u64 + 1) as usize };
        ops.truncate(cut);
        for mut beside in std::mem::take(&mut self.beside).into_values() {
            let is_over = matches!(beside.last(), Some(Op::FailedSync(_)));
            let cut = if is_over { beside.len() } else { rng.below(beside.len() as u64 + 1) as usize };
            beside.truncate(cut);
            ops.extend(beside);
        }
        for op in ops {
            self.carry_out(op, Some(&mut *rng));
        }
        if let Crash::PowerLoss { torn } = crash {
            self.lose(permille(rng, torn), rng);
        }
        self.failed = false;
        if self.trouble != Some(Trouble::Full) {
            self.trouble = None;
        }
        self.files.retain(|_, content| content.made);
        self.files.values_mut().for_each(Content::refresh);
    }

    /// Removes all files.
    pub fn wipe(&mut self) {
        *self = Device::default();
    }

    /// The machine has lost power: of the dirty writes the first ones have reached the disk or, if `torn`, a random set
    /// of their sectors.
    fn lose(&mut self, torn: bool, rng: &mut Rng) {
        for (file, content) in std::mem::take(&mut self.removed) {
            if rng.chance(50) {
                self.files.entry(file).or_insert(content);
            }
        }
        // A rename is atomic: if it is lost, the name is still that of the old file.
        self.files.retain(|_, content| {
            let replaced = content.replaced.take();
            content.named || rng.chance(50) || replaced.map(|old| *content = *old).is_some()
        });
        let mut reached = true;
        for content in self.files.values_mut() {
            content.named = true;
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

    /// Applies one operation below the cache. `luck` decides what a failed sync has written.
    fn carry_out(&mut self, op: Op, luck: Option<&mut Rng>) {
        match op {
            Op::Create { file, size } => {
                let cache = self.files.remove(&file).map_or_else(|| vec![0; size], |content| content.cache);
                let content = Content { durable: vec![0; size], made: true, named: true, cache, ..Content::default() };
                self.files.insert(file, content);
            }
            Op::Write { file, offset, bytes } => {
                // Writing to a file creates it.
                let content = self.files.entry(file).or_default();
                content.made = true;
                content.remember(offset, bytes.len());
                content.dirty.push(Dirty { offset, bytes, forgotten: false });
            }
            Op::Sync(file) => {
                let Some(content) = self.files.get_mut(&file) else { return };
                for dirty in content.dirty.extract_if(.., |dirty| !dirty.forgotten) {
                    put(&mut content.durable, dirty.offset, &dirty.bytes);
                }
            }
            Op::FailedSync(file) => {
                let (Some(content), Some(rng)) = (self.files.get_mut(&file), luck) else { return };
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
                    let replaced = self
                        .files
                        .remove(&to)
                        .and_then(|old| if old.named { Some(Box::new(old)) } else { old.replaced });
                    self.files.insert(to, Content { named: false, replaced, ..content });
                }
            }
            Op::SyncNames => {
                self.removed.clear();
                self.files.values_mut().for_each(|content| (content.named, content.replaced) = (true, None));
            }
        }
    }

    /// Applies an operation to the process's view and queues it for the disk.
    fn note(&mut self, op: Op) {
        self.show(&op);
        self.ops.push(op);
    }

    /// The same for the snapshot of a group.
    fn note_beside(&mut self, group: GroupId, op: Op) {
        self.show(&op);
        self.beside.entry(group).or_default().push(op);
    }

    fn show(&mut self, op: &Op) {
        assert!(!self.failed, "no calls after a failure");
        match op {
            Op::Create { file, size } => {
                let content = self.files.entry(*file).or_default();
                content.cache = vec![0; *size];
            }
            Op::Write { file, offset, bytes } => put(&mut self.files.entry(*file).or_default().cache, *offset, bytes),
            Op::Sync(_) | Op::FailedSync(_) | Op::Remove(_) | Op::Rename(..) | Op::SyncNames => {}
        }
    }

    fn seen(&self, file: File) -> Result<&Content, DeviceError> {
        assert!(!self.failed, "no calls after a failure");
        let removed = self.ops.iter().any(|op| matches!(op, Op::Remove(removed) if *removed == file));
        self.files.get(&file).filter(|_| !removed).ok_or(DeviceError::Missing(file))
    }

    fn fail(&mut self, error: DeviceError) -> DeviceError {
        self.failed = true;
        error
    }

    /// The next sync of a file, and whether it fails.
    fn next_sync(&mut self, file: File) -> (Op, bool) {
        match &mut self.trouble {
            Some(Trouble::FailedSync(0)) => {
                self.trouble = None;
                return (Op::FailedSync(file), true);
            }
            Some(Trouble::FailedSync(left)) => *left -= 1,
            _ => {}
        }
        (Op::Sync(file), false)
    }

    fn sync_file(&mut self, file: File) -> Result<(), DeviceError> {
        let (op, fails) = self.next_sync(file);
        self.note(op);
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
        Ok(numbers.into_iter().filter(|number| self.seen(File::Segment(*number)).is_ok()).collect())
    }

    fn read_segment(&mut self, segment: u32, into: &mut Vec<u8>) -> Result<(), DeviceError> {
        into.clone_from(&self.seen(File::Segment(segment))?.cache);
        Ok(())
    }

    fn read(&mut self, at: Position, into: &mut [u8]) -> Result<usize, DeviceError> {
        let cache = &self.seen(File::Segment(at.segment))?.cache;
        let rest = cache.get(at.offset as usize..).unwrap_or_default();
        let count = rest.len().min(into.len());
        into[..count].copy_from_slice(&rest[..count]);
        if count > 0
            && let Some(Trouble::Misread(at)) = self.trouble
        {
            self.trouble = None;
            into[at as usize % count] ^= 1 << (at % 8);
        }
        Ok(count)
    }

    fn write(&mut self, at: Position, bytes: &[u8]) -> Result<(), DeviceError> {
        let file = File::Segment(at.segment);
        let size = self.seen(file)?.cache.len();
        let offset = at.offset as usize;
        assert!(offset + bytes.len() <= size, "the log writes within its segments");
        self.note(Op::Write { file, offset, bytes: bytes.to_vec() });
        Ok(())
    }

    fn sync(&mut self, segment: u32) -> Result<(), DeviceError> {
        self.seen(File::Segment(segment))?;
        self.sync_file(File::Segment(segment))
    }

    fn create(&mut self, segment: u32, size: u32, least: u32) -> Result<u32, DeviceError> {
        let (file, size) = (File::Segment(segment), size.max(least));
        // A prepared segment can be used like a new one.
        let prepared = self.seen(file).is_ok_and(|content| content.cache.len() >= size as usize);
        if prepared && self.bytes(file).iter().all(|byte| *byte == 0) {
            return Ok(self.bytes(file).len() as u32);
        }
        if self.trouble == Some(Trouble::Full) {
            return Err(self.fail(DeviceError::Full));
        }
        self.note(Op::Create { file, size: size as usize });
        Ok(size)
    }

    fn prepare(&mut self, segment: u32, size: u32) {
        let file = File::Segment(segment);
        if self.seen(file).is_err() && self.trouble != Some(Trouble::Full) {
            self.note(Op::Create { file, size: size as usize });
        }
    }

    fn remove(&mut self, segment: u32) -> Result<(), DeviceError> {
        self.note(Op::Remove(File::Segment(segment)));
        // If it is created again, it must be empty.
        self.settle();
        Ok(())
    }

    fn snapshots(&mut self) -> Result<Vec<(GroupId, Slot)>, DeviceError> {
        let snapshots = self.files.keys().filter_map(|file| match file {
            File::Snapshot(group, slot) => Some((*group, *slot)),
            _ => None,
        });
        Ok(snapshots.collect())
    }

    fn remove_snapshot(&mut self, group: GroupId, slot: Slot) -> Result<(), DeviceError> {
        self.note(Op::Remove(File::Snapshot(group, slot)));
        let linked = self.files.range(File::Linked(group, slot, 0)..=File::Linked(group, slot, u64::MAX));
        for file in linked.map(|(file, _)| *file).collect::<Vec<_>>() {
            self.note(Op::Remove(file));
        }
        Ok(())
    }

    fn sync_names(&mut self) -> Result<(), DeviceError> {
        self.note(Op::SyncNames);
        Ok(())
    }

    fn read_promise(&mut self, group: GroupId) -> Result<Vec<u8>, DeviceError> {
        assert!(!self.failed, "no calls after a failure");
        Ok(self.bytes(File::Promise(group)).to_vec())
    }

    fn write_promise(&mut self, group: GroupId, offset: usize, bytes: &[u8]) -> Result<(), DeviceError> {
        self.note(Op::Write { file: File::Promise(group), offset, bytes: bytes.to_vec() });
        Ok(())
    }

    fn remove_promise(&mut self, group: GroupId) -> Result<(), DeviceError> {
        self.note(Op::Remove(File::Promise(group)));
        Ok(())
    }

    fn sync_promise(&mut self, group: GroupId) -> Result<(), DeviceError> {
        self.sync_file(File::Promise(group))
    }
}

impl SnapshotDevice for Device {
    type Error = DeviceError;

    fn begin_snapshot(&mut self, group: GroupId) -> Result<(), DeviceError> {
        if self.trouble == Some(Trouble::Full) {
            return Err(self.fail(DeviceError::Full));
        }
        self.note_beside(group, Op::Create { file: File::Unfinished(group), size: 0 });
        Ok(())
    }

    fn link(&mut self, group: GroupId, slot: Slot, file: &dyn RowFile) -> Result<u64, DeviceError> {
        let mut bytes = vec![0; file.size() as usize];
        file.read(0, &mut bytes);
        self.linked.insert(file.number(), xxh3_64(&bytes));
        let (file, size) = (File::Linked(group, slot, file.number()), bytes.len());
        // An earlier snapshot of the same slot may refer to the file. A real link never writes it again.
        if !self.seen(file).is_ok_and(|content| content.durable == bytes && content.cache == bytes) {
            self.note_beside(group, Op::Create { file, size });
            self.note_beside(group, Op::Write { file, offset: 0, bytes });
        }
        let (op, fails) = self.next_sync(file);
        self.note_beside(group, op);
        if fails { Err(self.fail(DeviceError::Sync)) } else { Ok(size as u64) }
    }

    /// Damage is detected on opening: a real node would stop when it reads that page and detect the damage on its next
    /// start.
    fn open_linked(
        &mut self,
        group: GroupId,
        slot: Slot,
        number: u64,
    ) -> Result<Option<Arc<dyn RowFile>>, DeviceError> {
        let bytes = self.seen(File::Linked(group, slot, number)).map(|content| content.cache.clone());
        let whole = bytes.ok().filter(|bytes| self.linked.get(&number) == Some(&xxh3_64(bytes)));
        Ok(whole.map(|bytes| Arc::new(MemoryFile { number, bytes }) as Arc<dyn RowFile>))
    }

    fn refuse_linked(&mut self, number: u64) -> DeviceError {
        self.fail(DeviceError::Damaged(number))
    }

    fn append_snapshot(&mut self, group: GroupId, bytes: &[u8]) -> Result<(), DeviceError> {
        let file = File::Unfinished(group);
        let offset = self.bytes(file).len();
        self.note_beside(group, Op::Write { file, offset, bytes: bytes.to_vec() });
        Ok(())
    }

    fn finish_snapshot(&mut self, group: GroupId, slot: Slot) -> Result<(), DeviceError> {
        let (op, fails) = self.next_sync(File::Unfinished(group));
        self.note_beside(group, op);
        if fails {
            return Err(self.fail(DeviceError::Sync));
        }
        self.note_beside(group, Op::Rename(File::Unfinished(group), File::Snapshot(group, slot)));
        self.note_beside(group, Op::SyncNames);
        Ok(())
    }

    fn read_snapshot(
        &mut self,
        group: GroupId,
        slot: Slot,
        offset: u64,
        into: &mut [u8],
    ) -> Result<usize, DeviceError> {
        let file = File::Snapshot(group, slot);
        let Ok(content) = self.seen(file) else { return Ok(0) };
        let rest = content.cache.get(offset as usize..).unwrap_or_default();
        let count = rest.len().min(into.len());
        into[..count].copy_from_slice(&rest[..count]);
        Ok(count)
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
    let (mut at, mut rest) = (offset, bytes);
    while !rest.is_empty() {
        let (piece, behind) = rest.split_at((sector - at % sector).min(rest.len()));
        pieces.push((at, piece));
        (at, rest) = (at + piece.len(), behind);
    }
    pieces
}
