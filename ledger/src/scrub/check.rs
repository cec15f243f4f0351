//! Verifies the checksums of one file, about a megabyte at a time. Unpacks pages, but decodes no rows
//! and no entries.

use std::fmt;

use drachma_protocol::ids::GroupId;

use super::device::{DataFile, FileInventory, ReadError, ScrubDevice, TransientError};
use crate::lsm::file::{PageTable, may_be_index};
use crate::snapshot::file::SnapshotName;
use crate::snapshot::mirror::{self, SnapshotChecker, SnapshotCopy, SnapshotHealth};
use crate::wal::index::RecordPosition;
use crate::wal::promise::{self, PromiseSlots};
use crate::wal::segment::{self, ChecksumSeed, RecordKind, SegmentHeader};
use crate::wal::store::DamagedFile;
use crate::wal::summary::SegmentSummary;

/// The bytes of a step, unless a single page, record or chunk is larger.
const STEP_BYTES: usize = 1 << 20;

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ScrubFinding {
    pub file: DataFile,
    pub corruption: FileCorruption,
}

impl ScrubFinding {
    /// This finding as input for [`WalStore::report`](crate::wal::store::WalStore::report), if the file belongs to the
    /// log.
    pub fn as_log_damage(&self) -> Option<DamagedFile> {
        let offset = if let FileCorruption::At(offset) = self.corruption {
            u32::try_from(offset).unwrap_or(u32::MAX)
        } else {
            0
        };
        match self.file {
            DataFile::Segment(segment) => Some(DamagedFile::Segment(RecordPosition { segment, offset })),
            DataFile::Promise(group) => Some(DamagedFile::Promises(group)),
            DataFile::Summary => Some(DamagedFile::Summary),
            DataFile::Metadata(_) | DataFile::Snapshot(..) | DataFile::History(..) => None,
        }
    }
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub enum FileCorruption {
    /// The file does not exist.
    Missing,
    /// A metadata file is damaged, missing or older than its mirror.
    Contents,
    /// The file is damaged, truncated or unreadable at this offset or soon after it. The rest was not checked.
    At(u64),
    /// One or both files of a snapshot are damaged or missing.
    Copies(SnapshotHealth),
    /// A history file has a damaged index, so none of its pages can be found.
    Index,
    /// A history file has these damaged pages, in ascending order.
    Pages(Vec<usize>),
}

impl fmt::Display for FileCorruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FileCorruption::Missing => f.write_str("missing"),
            FileCorruption::Contents => f.write_str("damaged, missing or outdated"),
            FileCorruption::At(offset) => write!(f, "damaged from offset {offset}"),
            FileCorruption::Copies(SnapshotHealth { is_lost: true, .. }) => {
                f.write_str("damaged or missing, with no good copy on this node")
            }
            FileCorruption::Copies(_) => f.write_str("damaged or missing, but the node has a good copy"),
            FileCorruption::Index => f.write_str("damaged index, or cut off"),
            FileCorruption::Pages(pages) => match pages[..] {
                [first, .., last] => write!(f, "{} damaged pages between {first} and {last}", pages.len()),
                _ => pages.iter().try_for_each(|page| write!(f, "damaged page {page}")),
            },
        }
    }
}

pub(super) struct CheckProgress {
    /// In bytes.
    pub(super) read: u64,
    /// The size of the whole file, in bytes.
    pub(super) size: u64,
    /// After the last step: the corruption, if there is any.
    pub(super) end: Option<Option<FileCorruption>>,
}

/// The reason why a check does not continue.
enum CheckEnd {
    Intact,
    Corrupt(FileCorruption),
    Busy,
}

/// Reads from one file, and counts the bytes.
struct Reader<'a, D> {
    device: &'a mut D,
    file: DataFile,
    bytes: Vec<u8>,
    size: u64,
    read: u64,
}

impl<'a, D: ScrubDevice> Reader<'a, D> {
    fn new(device: &'a mut D, file: DataFile) -> Reader<'a, D> {
        Reader { device, file, bytes: Vec::new(), size: 0, read: 0 }
    }

    /// Reads up to `length` bytes. A read error counts as corruption at `offset`.
    fn read(&mut self, offset: u64, length: usize) -> Result<&[u8], CheckEnd> {
        self.size = self.device.read(self.file, offset, length, &mut self.bytes).map_err(|error| match error {
            ReadError::Missing => CheckEnd::Corrupt(FileCorruption::Missing),
            ReadError::Unreadable => corrupt_at(offset),
            ReadError::Busy => CheckEnd::Busy,
        })?;
        self.read += self.bytes.len() as u64;
        Ok(&self.bytes)
    }

    /// As [`read`](Self::read), but a read error gives no bytes.
    fn read_or_empty(&mut self, offset: u64, length: usize) -> Result<&[u8], CheckEnd> {
        match self.read(offset, length) {
            Err(CheckEnd::Corrupt(FileCorruption::At(_))) => Ok(&[]),
            Err(stop) => Err(stop),
            Ok(_) => Ok(&self.bytes),
        }
    }

    /// Fills `into` from a file of a snapshot, and returns the number of bytes. A missing or unreadable file has none.
    fn read_snapshot(
        &mut self,
        name: SnapshotName,
        copy: SnapshotCopy,
        offset: u64,
        into: &mut [u8],
    ) -> Result<usize, TransientError> {
        self.file = DataFile::Snapshot(name.group, name.slot, copy);
        let bytes = match self.read(offset, into.len()) {
            Ok(bytes) => bytes,
            Err(CheckEnd::Busy) => return Err(TransientError),
            Err(CheckEnd::Corrupt(_) | CheckEnd::Intact) => &[],
        };
        into[..bytes.len()].copy_from_slice(bytes);
        Ok(bytes.len())
    }

    fn other(&mut self, file: DataFile) -> Reader<'_, D> {
        Reader::new(self.device, file)
    }
}

fn corrupt_at(offset: u64) -> CheckEnd {
    CheckEnd::Corrupt(FileCorruption::At(offset))
}

/// The check of a file. A step that does not find the file changes nothing.
#[derive(Clone, Debug)]
pub(super) struct FileCheck {
    file: DataFile,
    /// Everything before this offset is checked.
    offset: u64,
    /// For a segment: the sequence number that the next record must have.
    sequence: u64,
    /// For a segment: the checksum of the last record, which the next one must repeat.
    chain: u32,
    seed: ChecksumSeed,
    /// For a segment: whether its records are checked, and only zeros may follow.
    is_past_records: bool,
    /// For a history file: its pages, once its index is read.
    pages: Option<PageTable>,
    bad_pages: Vec<usize>,
    snapshot: Option<SnapshotChecker>,
}

impl FileCheck {
    pub(super) fn new(file: DataFile) -> FileCheck {
        FileCheck {
            file,
            offset: 0,
            sequence: 0,
            chain: 0,
            seed: ChecksumSeed::NONE,
            is_past_records: false,
            pages: None,
            bad_pages: Vec::new(),
            snapshot: None,
        }
    }

    /// The same check under the name that a newer snapshot gives a history file; `None` if that is another file.
    pub(super) fn renamed(self, file: DataFile) -> Option<FileCheck> {
        (file.history_key().is_some() && file.history_key() == self.file.history_key())
            .then_some(FileCheck { file, ..self })
    }

    pub(super) fn step(
        &mut self,
        inventory: &FileInventory,
        device: &mut impl ScrubDevice,
    ) -> Result<CheckProgress, TransientError> {
        let mut reader = Reader::new(device, self.file);
        let stepped = match self.file {
            DataFile::Metadata(name) => Err(if reader.device.is_intact(name)? {
                CheckEnd::Intact
            } else {
                CheckEnd::Corrupt(FileCorruption::Contents)
            }),
            DataFile::Promise(group) => promise(group, inventory, &mut reader),
            DataFile::Summary => summary(inventory, &mut reader),
            DataFile::Segment(number) => self.segment(number, inventory, &mut reader),
            DataFile::Snapshot(group, slot, _) => {
                self.snapshot(SnapshotName { cluster: inventory.owner.cluster, group, slot }, &mut reader)
            }
            DataFile::History(_, _, number) => self.history(number, &mut reader),
        };
        let end = match stepped {
            Ok(()) => None,
            Err(CheckEnd::Intact) => Some(None),
            Err(CheckEnd::Corrupt(corruption)) => Some(Some(corruption)),
            Err(CheckEnd::Busy) => return Err(TransientError),
        };
        Ok(CheckProgress { read: reader.read, size: reader.size, end })
    }

    fn segment(
        &mut self,
        number: u32,
        inventory: &FileInventory,
        reader: &mut Reader<'_, impl ScrubDevice>,
    ) -> Result<(), CheckEnd> {
        let FileInventory { owner, end, .. } = *inventory;
        if self.offset == 0 {
            let header = SegmentHeader::decode(reader.read(0, segment::SEGMENT_HEADER_BYTES as usize)?).ok();
            let header =
                header.filter(|header| (header.owner, header.segment) == (owner, number)).ok_or(corrupt_at(0))?;
            if u64::from(header.size) != reader.size {
                return Err(corrupt_at(reader.size.min(header.size.into())));
            }
            self.offset = segment::SEGMENT_HEADER_BYTES.into();
            self.sequence = header.sequence;
            self.chain = header.chain;
            self.seed = header.seed();
        }
        if self.is_past_records {
            return self.zeros(number, reader);
        }

        // Read one step, or more if its first record is larger.
        let until = if number == end.segment { Some(&end.offset) } else { inventory.outline.ends.get(&number) };
        let until = until.map_or(u64::MAX, |until| u64::from(*until));
        let start = self.offset;
        let bytes = reader.read(start, STEP_BYTES)?;
        if let Some(length) =
            segment::length_at(bytes, self.seed, number, start as u32).filter(|length| *length as usize > STEP_BYTES)
        {
            reader.read(start, length as usize)?;
        }

        // Each record must continue the chain of sequence numbers and checksums.
        while self.offset < until {
            let rest = &reader.bytes[(self.offset - start) as usize..];
            let record = segment::decode(rest, self.seed, number, self.offset as u32).map(|(head, _)| head);
            let Some(head) = record.filter(|head| head.sequence == self.sequence && head.chain == self.chain) else {
                // It may only be cut off by the end of this step.
                return if self.offset > start { Ok(()) } else { Err(self.end_of_records(number, end, reader)) };
            };
            self.offset += u64::from(head.length);
            self.sequence = head.sequence + 1;
            self.chain = head.checksum;
            if head.kind == RecordKind::Continued as u8 {
                return Err(CheckEnd::Intact);
            }
        }
        self.is_past_records = true;
        if number == end.segment { Ok(()) } else { Err(CheckEnd::Intact) }
    }

    /// Decides on a segment whose records end without an end marker, if the log could not be recovered. That is a
    /// harmless torn write if the next segment continues the chain from there.
    fn end_of_records(&self, number: u32, end: RecordPosition, reader: &mut Reader<'_, impl ScrubDevice>) -> CheckEnd {
        match reader
            .other(DataFile::Segment(number + 1))
            .read(0, segment::SEGMENT_HEADER_BYTES as usize)
            .map(SegmentHeader::decode)
        {
            Err(CheckEnd::Busy) => CheckEnd::Busy,
            Ok(Ok(next)) if number < end.segment && next.sequence == self.sequence && next.chain == self.chain => {
                CheckEnd::Intact
            }
            _ => corrupt_at(self.offset),
        }
    }

    /// Checks the unused part of the last segment. The next start would take anything but zeros for a torn write.
    fn zeros(&mut self, number: u32, reader: &mut Reader<'_, impl ScrubDevice>) -> Result<(), CheckEnd> {
        let start = self.offset;
        let length = reader.read(self.offset, STEP_BYTES)?.len();
        if !segment::is_blank(&reader.bytes) {
            // The log may have grown. Whatever it had written before that read is before its present end.
            let end = reader.device.inventory().map_err(|TransientError| CheckEnd::Busy)?.end;
            if end.segment != number {
                return Err(CheckEnd::Intact);
            }
            let written = u64::from(end.offset).saturating_sub(start) as usize;
            if let Some((index, _)) = reader.bytes.iter().enumerate().skip(written).find(|(_, byte)| **byte != 0) {
                return Err(corrupt_at(start + index as u64));
            }
        }
        self.offset += length as u64;
        if length < STEP_BYTES { Err(CheckEnd::Intact) } else { Ok(()) }
    }

    fn snapshot(&mut self, name: SnapshotName, reader: &mut Reader<'_, impl ScrubDevice>) -> Result<(), CheckEnd> {
        let checker = self.snapshot.get_or_insert_with(|| SnapshotChecker::new(name));
        match checker.step(&mut |copy, offset, into| reader.read_snapshot(name, copy, offset, into)) {
            Ok(None) => Ok(()),
            Ok(Some(verdict)) => Err(if verdict.is_damaged() {
                CheckEnd::Corrupt(FileCorruption::Copies(verdict))
            } else {
                CheckEnd::Intact
            }),
            Err(TransientError) => Err(CheckEnd::Busy),
        }
    }

    fn history(&mut self, number: u64, reader: &mut Reader<'_, impl ScrubDevice>) -> Result<(), CheckEnd> {
        let pages = match &mut self.pages {
            Some(pages) => pages,
            none => none.insert(page_table(number, reader)?.ok_or(CheckEnd::Corrupt(FileCorruption::Index))?),
        };
        let ends = &pages.ends;
        let start = self.offset;
        let first = ends.partition_point(|end| *end <= self.offset);
        let until = ends.partition_point(|end| *end <= start + STEP_BYTES as u64).max(first + 1).min(ends.len());
        let end = ends[..until].last().copied().unwrap_or_default();
        let all = reader.read_or_empty(start, (end - start) as usize).map(<[u8]>::to_vec)?;
        let mut bad = Vec::new();
        for page in first..until {
            let from = page.checked_sub(1).map_or(0, |before| ends[before]);
            let bytes = match all.get((from - start) as usize..(ends[page] - start) as usize) {
                Some(bytes) => bytes,
                // One bad sector fails a whole read.
                None => reader.read_or_empty(from, (ends[page] - from) as usize)?,
            };
            if !pages.is_intact(page, bytes) {
                bad.push(page);
            }
        }
        self.offset = end;
        self.bad_pages.append(&mut bad);
        match (until < ends.len(), self.bad_pages.is_empty()) {
            (true, _) => Ok(()),
            (false, true) => Err(CheckEnd::Intact),
            (false, false) => Err(CheckEnd::Corrupt(FileCorruption::Pages(self.bad_pages.clone()))),
        }
    }
}

fn summary(inventory: &FileInventory, reader: &mut Reader<'_, impl ScrubDevice>) -> Result<(), CheckEnd> {
    let is_intact = SegmentSummary::decode(inventory.owner, reader.read(0, segment::MAX_SEGMENT as usize)?).is_ok();
    Err(if is_intact { CheckEnd::Intact } else { CheckEnd::Corrupt(FileCorruption::Contents) })
}

fn promise(
    group: GroupId,
    inventory: &FileInventory,
    reader: &mut Reader<'_, impl ScrubDevice>,
) -> Result<(), CheckEnd> {
    let (replica, _) = inventory.replicas.get(&group).ok_or(CheckEnd::Intact)?;
    let slots = PromiseSlots::decode(*replica, group, reader.read(0, promise::FILE_BYTES)?);
    // A lost or misdirected write leaves an intact, older slot.
    let written = inventory.outline.promises.get(&group);
    if slots.is_intact() && written.is_none_or(|written| *written == slots) {
        return Err(CheckEnd::Intact);
    }
    // The replica may have promised since. Or it may have been deleted, and its group may have come back.
    let current = reader.device.inventory().map_err(|TransientError| CheckEnd::Busy)?;
    let is_same = current.replicas.get(&group).is_some_and(|(current, _)| current == replica)
        && (!slots.is_intact() || current.outline.promises.get(&group) == written);
    Err(if is_same { CheckEnd::Corrupt(FileCorruption::Contents) } else { CheckEnd::Intact })
}

/// The pages of a history file; `None` if its index is damaged.
fn page_table(number: u64, reader: &mut Reader<'_, impl ScrubDevice>) -> Result<Option<PageTable>, CheckEnd> {
    reader.read_or_empty(0, 0)?;
    let Some(end) = reader.size.checked_sub(size_of::<u64>() as u64) else { return Ok(None) };
    let start = reader.read_or_empty(end, size_of::<u64>())?.first_chunk().copied().map(u64::from_be_bytes);
    let Some(start) = start.filter(|start| *start < end) else { return Ok(None) };
    // A damaged offset must not make this read gigabytes.
    if end - start > STEP_BYTES as u64 && !may_be_index(reader.read_or_empty(start, 64)?) {
        return Ok(None);
    }
    Ok(PageTable::from_index(number, start, reader.read_or_empty(start, (end - start) as usize)?))
}

/// The history files that the snapshots link, by group and number, and whether each snapshot could be read.
pub(super) fn history_files(
    inventory: &FileInventory,
    device: &mut impl ScrubDevice,
) -> Result<(Vec<DataFile>, bool), TransientError> {
    let mut files = Vec::new();
    let mut is_complete = true;
    for (group, slot) in inventory.snapshots() {
        let name = SnapshotName { cluster: inventory.owner.cluster, group, slot };
        let mut reader = Reader::new(device, DataFile::Snapshot(group, slot, SnapshotCopy::Primary));
        let numbers =
            mirror::linked_files(&mut |copy, offset, into| reader.read_snapshot(name, copy, offset, into), name)?;
        is_complete &= numbers.is_some();
        files.extend(numbers.into_iter().flatten().map(|number| DataFile::History(group, slot, number)));
    }
    files.sort_unstable();
    files.dedup();
    Ok((files, is_complete))
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::Slot;

    use super::*;
    use crate::lsm::MemoryFile;
    use crate::lsm::pack::tests::file_that_unpacks_wrongly;

    /// A directory with one history file.
    impl ScrubDevice for MemoryFile {
        fn inventory(&mut self) -> Result<FileInventory, TransientError> {
            Err(TransientError)
        }

        fn read(&mut self, _: DataFile, offset: u64, length: usize, into: &mut Vec<u8>) -> Result<u64, ReadError> {
            *into = self.bytes.iter().copied().skip(offset as usize).take(length).collect();
            Ok(self.bytes.len() as u64)
        }

        fn is_intact(&mut self, _: &'static str) -> Result<bool, TransientError> {
            Err(TransientError)
        }

        fn save_cursor(&mut self, _: &[u8]) {}
    }

    #[test]
    fn a_page_that_unpacks_wrongly_is_found() {
        let mut device = file_that_unpacks_wrongly();
        let number = device.number;
        let file = DataFile::History(GroupId(1), Slot(1), number);
        let end = FileCheck::new(file).history(number, &mut Reader::new(&mut device, file));
        assert!(matches!(end, Err(CheckEnd::Corrupt(FileCorruption::Pages(pages))) if pages == [1]));
    }
}
