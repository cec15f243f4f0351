//! Reads entries back from the segments.

use std::collections::BTreeSet;

use bytes::Bytes;
use drachma_protocol::ids::{GroupId, Slot};
use drachma_protocol::log::record::WalRecord;
use drachma_protocol::wire::codec;

use super::device::Device;
use super::index::RecordPosition;
use super::segment::{self, ChecksumSeed, RECORD_HEAD_BYTES};
use super::state;
use super::writer::Appender;

/// Bytes read at once, because the following records are usually needed next.
const READ_AHEAD: usize = 256 << 10;

/// Reads records. Written records never change, so its buffer stays valid.
#[derive(Debug)]
pub(super) struct WalReader {
    /// The bytes read last, and their position.
    chunk: Vec<u8>,
    chunk_at: RecordPosition,
    /// The records that were found damaged. They are not read again, because a bad sector takes seconds to fail.
    damaged: BTreeSet<RecordPosition>,
}

#[derive(Debug, Default)]
pub(super) struct LogReadResult {
    pub(super) entries: Vec<Bytes>,
    /// The record at which it has ended, if that was newly found to be damaged.
    pub(super) damaged: Option<RecordPosition>,
}

impl WalReader {
    pub(super) fn new() -> WalReader {
        WalReader { chunk: Vec::new(), chunk_at: RecordPosition { segment: 0, offset: 0 }, damaged: BTreeSet::new() }
    }

    /// Forgets the damage before a segment.
    pub(super) fn release(&mut self, oldest: u32) {
        self.damaged.retain(|position| position.segment >= oldest);
    }

    /// The entries of a group in `[from, until)`, as many as fit `bytes`, up to the first hole. Everything
    /// pushed to the appender must have been written.
    pub(super) fn entries<D: Device>(
        &mut self,
        device: &mut D,
        appender: &Appender,
        group: GroupId,
        (from, until): (Slot, Slot),
        bytes: usize,
    ) -> Result<LogReadResult, D::Error> {
        let mut read = LogReadResult::default();
        let mut size = 0;
        let mut slot = from;
        while slot < until
            && let Some(position) = appender.locate(group, slot).filter(|position| !self.damaged.contains(position))
        {
            let mut record = self.record(device, appender, group, position)?;
            if record.is_none() {
                // The bytes may have been damaged on their way from the disk.
                self.chunk.clear();
                record = self.record(device, appender, group, position)?;
            }
            let has_slot = |(start, entries): &(Slot, Vec<Bytes>)| (*start..start.plus(entries.len())).contains(&slot);
            let Some((start, entries)) = record.filter(has_slot) else {
                self.damaged.insert(position);
                return Ok(LogReadResult { damaged: Some(position), ..read });
            };
            for entry in entries.into_iter().skip(slot.distance_from(start)) {
                // A later record may have replaced the rest.
                if slot >= until || appender.locate(group, slot) != Some(position) {
                    break;
                }
                size += entry.len();
                if size > bytes && !read.entries.is_empty() {
                    return Ok(read);
                }
                read.entries.push(entry);
                slot = slot.next();
            }
        }
        Ok(read)
    }

    /// The entries of a record, with the slot of the first; `None` if it is damaged.
    fn record<D: Device>(
        &mut self,
        device: &mut D,
        appender: &Appender,
        group: GroupId,
        at: RecordPosition,
    ) -> Result<Option<(Slot, Vec<Bytes>)>, D::Error> {
        self.load(device, appender, at, RECORD_HEAD_BYTES as usize)?;
        let Some(length) = segment::claimed_length(self.loaded(at)) else { return Ok(None) };
        // A damaged length must not take a gigabyte of memory, so first check that a long record's last byte exists.
        let last = RecordPosition { offset: at.offset.saturating_add(length - 1), ..at };
        if length as usize > 16 * READ_AHEAD && device.read(last, &mut [0])? == 0 {
            return Ok(None);
        }
        self.load(device, appender, at, length as usize)?;
        let decode = |seed| segment::decode(self.loaded(at), seed, at.segment, at.offset);
        // The segment may have either version of the format.
        let record = decode(ChecksumSeed::for_owner(appender.owner)).or_else(|| decode(ChecksumSeed::NONE));
        let record = record.filter(|(head, _)| head.group == group);
        Ok(record.and_then(|(_, body)| state::entries(codec::from_slice::<WalRecord>(body).ok()?)))
    }

    fn loaded(&self, at: RecordPosition) -> &[u8] {
        let here = at.segment == self.chunk_at.segment && at.offset >= self.chunk_at.offset;
        let chunk = here.then(|| self.chunk.get((at.offset - self.chunk_at.offset) as usize..));
        chunk.flatten().unwrap_or_default()
    }

    /// Reads ahead until the buffer has `least` bytes from `at` on, or the segment or the written part ends.
    fn load<D: Device>(
        &mut self,
        device: &mut D,
        appender: &Appender,
        at: RecordPosition,
        least: usize,
    ) -> Result<(), D::Error> {
        if self.loaded(at).len() >= least {
            return Ok(());
        }
        let written = appender.pending().position;
        let end = if at.segment == written.segment { written.offset } else { u32::MAX };
        let wanted = least.max(READ_AHEAD).min(end.saturating_sub(at.offset) as usize);
        // A failed read must not leave old bytes that look valid.
        self.chunk.clear();
        self.chunk.resize(wanted, 0);
        self.chunk_at = at;
        let filled = device.read(at, &mut self.chunk)?;
        self.chunk.truncate(filled);
        self.chunk.shrink_to(4 * READ_AHEAD);
        Ok(())
    }
}
