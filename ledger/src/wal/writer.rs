//! Encodes records, and determines their positions in the log.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{Ballot, GroupId, Incarnation, Slot};
use drachma_protocol::log::record::WalRecord;
use drachma_protocol::planted::planted;
use drachma_protocol::wire::codec::Encode;

use super::erasure::EntryAges;
use super::index::RecordPosition;
use super::segment::{
    self, ChecksumSeed, HeadFields, LogOwner, RECORD_HEAD_BYTES, RecordKind, SEGMENT_HEADER_BYTES, SegmentHeader,
};
use super::state::GroupLog;
use super::summary::SegmentSummary;

/// The current segment has no space for a record. Call [`Appender::end_segment`], then [`Appender::begin_segment`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct SegmentFull {
    /// The minimum size in bytes of a segment with space for the record.
    pub size: u32,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct PendingWrite<'a> {
    pub position: RecordPosition,
    pub bytes: &'a [u8],
}

/// Whether the current segment accepts more records.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum SegmentState {
    /// Yes, as long as there is space.
    Open,
    /// No: it has its end record.
    Continued,
    /// No: it is possibly truncated or damaged, and stays as it is.
    MaybeTruncated,
}

/// Encodes the log and tracks the resulting state. It does no IO itself.
///
/// The owner repeats this cycle: [`push`](Self::push) records, write [`pending`](Self::pending) to the segment, call
/// [`written`](Self::written), sync, call [`synced`](Self::synced).
#[derive(Debug)]
pub struct Appender {
    pub(crate) owner: LogOwner,
    pub(crate) seed: ChecksumSeed,
    /// Whether the log has the second format: new segments are seeded, and it has a summary.
    pub(crate) is_v2: bool,
    pub(crate) segment: u32,
    pub(crate) size: u32,
    /// The offset of the next record, and the end of `buffer`.
    pub(crate) offset: u32,
    pub(crate) state: SegmentState,
    /// The sequence number of the last record.
    pub(crate) sequence: u64,
    /// The checksum of the last record.
    pub(crate) chain: u32,
    /// The sequence number of the last record that is on disk.
    pub(crate) synced: u64,
    pub(crate) groups: BTreeMap<GroupId, GroupLog>,
    pub(crate) buffer: Vec<u8>,
    /// The groups whose promise has risen, and still needs its second copy.
    pub(crate) promised: BTreeSet<GroupId>,
    /// The segments at which reading can begin: the first one, and those that begin with a *base* of each group, a
    /// record with its whole voting state.
    pub(crate) base_segments: BTreeSet<u32>,
    /// Where the unbroken records of each earlier segment end.
    pub(crate) ends: BTreeMap<u32, u32>,
    pub(crate) ages: EntryAges,
}

impl Appender {
    /// A new log without groups, whose first segment has `size` bytes. Returns that segment's header, too, to be
    /// written with [`SegmentHeader::encode`].
    pub fn new(owner: LogOwner, size: u32) -> (Appender, SegmentHeader) {
        let appender = Appender {
            owner,
            seed: ChecksumSeed::NONE,
            is_v2: false,
            segment: 1,
            size,
            offset: SEGMENT_HEADER_BYTES,
            state: SegmentState::Open,
            sequence: 0,
            chain: 0,
            synced: 0,
            groups: BTreeMap::new(),
            buffer: Vec::new(),
            promised: BTreeSet::new(),
            base_segments: BTreeSet::from([1]),
            ends: BTreeMap::new(),
            ages: EntryAges::default(),
        };
        let header = SegmentHeader {
            owner,
            segment: 1,
            size,
            sequence: 1,
            chain: 0,
            maybe_truncated: false,
            is_seeded: false,
            bases: 0,
        };
        (appender, header)
    }

    /// Adds a group, with an empty log.
    ///
    /// # Errors
    /// If the segment has no space for the record. Nothing was added.
    ///
    /// # Panics
    /// If the group is there already.
    pub fn push_enter(&mut self, group: GroupId, incarnation: Incarnation) -> Result<(), SegmentFull> {
        assert!(!self.groups.contains_key(&group), "{group} is there already");
        self.append(group, RecordKind::Enter, 0, |out| incarnation.encode(out))?;
        self.groups.insert(group, GroupLog::new(incarnation));
        Ok(())
    }

    /// Removes a group, with everything in its log.
    ///
    /// # Errors
    /// If the segment has no space for the record. Nothing was added.
    ///
    /// # Panics
    /// If the group is not there.
    pub fn push_leave(&mut self, group: GroupId) -> Result<(), SegmentFull> {
        assert!(self.groups.contains_key(&group), "{group} is not there");
        self.append(group, RecordKind::Leave, 0, |_| {})?;
        self.groups.remove(&group);
        Ok(())
    }

    /// Adds a record of a group to the pending bytes.
    ///
    /// # Errors
    /// If the segment has no space for it. Nothing was added.
    ///
    /// # Panics
    /// If the group is unknown, or the record cannot follow the previous ones: a role's invariant is broken.
    pub fn push(&mut self, group: GroupId, record: &WalRecord) -> Result<(), SegmentFull> {
        let position = RecordPosition { segment: self.segment, offset: self.offset };
        self.append(group, RecordKind::Data, 0, |out| record.encode(out))?;
        self.ages.record(position.segment, record);
        let state = self.groups.get_mut(&group).expect("a node only has roles of its own groups");
        let before = state.promise();
        if let Err(violation) = state.apply(record, position) {
            panic!("{group}: {violation}: {}", record.kind());
        }
        if state.promise() > before {
            self.promised.insert(group);
        }
        Ok(())
    }

    /// Adds the final record of a log that is closed gracefully.
    ///
    /// # Errors
    /// If the segment has no space for it.
    pub fn push_closed(&mut self) -> Result<(), SegmentFull> {
        self.append(GroupId::NONE, RecordKind::Closed, 0, |_| {})
    }

    /// Adds the end record of the segment, if it is still open. There is always space for it.
    pub fn end_segment(&mut self) {
        if self.state == SegmentState::Open {
            self.append(GroupId::NONE, RecordKind::Continued, RECORD_HEAD_BYTES, |_| {})
                .expect("there is always room for the end record");
            self.state = SegmentState::Continued;
            self.ends.insert(self.segment, self.offset);
        }
    }

    /// Begins the next segment, of `size` bytes, and returns its header, which must be synced before anything else is
    /// written there. The pending bytes then contain a base of each group.
    ///
    /// # Panics
    /// If the previous segment was not ended, written and synced.
    pub fn begin_segment(&mut self, size: u32) -> SegmentHeader {
        assert!(self.buffer.is_empty() && self.synced == self.sequence, "the previous segment is not on disk");
        assert!(self.state != SegmentState::Open, "the previous segment has no end record");
        assert!(
            (self.min_segment_bytes()..=segment::MAX_SEGMENT).contains(&size),
            "a segment of {size} bytes is too small"
        );
        let maybe_truncated = self.state == SegmentState::MaybeTruncated;
        self.segment = self.segment.checked_add(1).expect("2^32 segments are never written");
        self.size = size;
        self.offset = SEGMENT_HEADER_BYTES;
        self.state = SegmentState::Open;
        let sequence = self.sequence + 1;
        let chain = self.chain;
        let bases = u16::try_from(self.groups.len()).expect("there are fewer than 2^16 groups");
        let owner = self.owner;
        let segment = self.segment;
        let is_seeded = self.is_v2;
        let header = SegmentHeader { owner, segment, size, sequence, chain, maybe_truncated, is_seeded, bases };
        self.seed = header.seed();
        self.push_bases();
        header
    }

    /// Adds a base of each group, so that earlier segments can be deleted.
    ///
    /// # Panics
    /// If there is no space. A new segment of [`min_segment_bytes`](Self::min_segment_bytes) bytes has enough.
    pub(crate) fn push_bases(&mut self) {
        let bases: Vec<(GroupId, WalRecord)> =
            self.groups.iter().map(|(group, state)| (*group, WalRecord::Base(state.base()))).collect();
        for (group, base) in bases {
            self.push(group, &base).expect("a segment has room for its bases");
        }
        self.base_segments.insert(self.segment);
    }

    /// The minimum size of a segment in bytes, with space for the bases.
    pub(crate) fn min_segment_bytes(&self) -> u32 {
        let mut bytes = Vec::new();
        let base = |state: &GroupLog| {
            bytes.clear();
            WalRecord::Base(state.base()).encode(&mut bytes);
            RECORD_HEAD_BYTES + bytes.len() as u32
        };
        SEGMENT_HEADER_BYTES + RECORD_HEAD_BYTES + self.groups.values().map(base).sum::<u32>()
    }

    /// The oldest segment that any group needs. Earlier ones can be deleted once everything is synced.
    pub(crate) fn release(&mut self) -> u32 {
        let oldest = self.groups.values().filter_map(GroupLog::oldest);
        let needed = planted!(Bug::SegmentsGoEarly => oldest.max(), else oldest.min());
        let needed = needed.unwrap_or(self.segment);
        // Go back to a segment that begins with the bases, or an idle group would lose its promise.
        let oldest = self.base_segments.range(..=needed).next_back().copied().unwrap_or(1);
        self.base_segments.retain(|segment| *segment >= oldest);
        self.ends.retain(|segment, _| *segment >= oldest);
        self.ages.release(oldest);
        oldest
    }

    /// The state of all groups after the last record.
    pub(crate) fn summary(&self, is_closed: bool) -> SegmentSummary {
        let bases = self.groups.iter().map(|(group, state)| (*group, state.base())).collect();
        let Appender { owner, sequence, chain, .. } = *self;
        SegmentSummary { directory: owner.directory, position: self.position(), sequence, chain, is_closed, bases }
    }

    pub(crate) fn is_seeded(&self) -> bool {
        self.seed != ChecksumSeed::NONE
    }

    pub(crate) fn has_bases(&self) -> bool {
        self.base_segments.contains(&self.segment)
    }

    fn append(
        &mut self,
        group: GroupId,
        kind: RecordKind,
        reserve: u32,
        body: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), SegmentFull> {
        let fields = HeadFields {
            seed: self.seed,
            segment: self.segment,
            offset: self.offset,
            chain: self.chain,
            sequence: self.sequence + 1,
            synced: self.synced,
        };
        let start = self.buffer.len();
        let (checksum, length) = segment::encode(&mut self.buffer, fields, group, kind, body);
        let length = u32::try_from(length).expect("a record is at most 1 GiB");

        // Every record leaves space for the segment's end record, which uses that space as its `reserve`.
        let space = if self.state == SegmentState::Open { self.size - self.offset + reserve } else { 0 };
        if length + RECORD_HEAD_BYTES > space {
            self.buffer.truncate(start);
            return Err(SegmentFull { size: self.min_segment_bytes() + length });
        }
        self.offset += length;
        self.sequence += 1;
        self.chain = checksum;
        Ok(())
    }

    /// The bytes to write before the next sync.
    pub fn pending(&self) -> PendingWrite<'_> {
        let offset = self.offset - self.buffer.len() as u32;
        PendingWrite { position: RecordPosition { segment: self.segment, offset }, bytes: &self.buffer }
    }

    /// Confirms that the pending bytes are written, but not yet synced. Keeps the buffer for the next records, unless
    /// one of them was unusually large.
    pub fn written(&mut self) {
        const KEEP: usize = 4 << 20;
        self.buffer.clear();
        self.buffer.shrink_to(KEEP);
    }

    /// Confirms that everything written so far is on disk.
    ///
    /// # Panics
    /// If some bytes are still pending.
    pub fn synced(&mut self) {
        assert!(self.buffer.is_empty(), "some bytes are still pending");
        self.synced = self.sequence;
    }

    /// Whether everything pushed so far is on disk.
    pub fn is_synced(&self) -> bool {
        self.synced == self.sequence
    }

    /// The groups whose promise has risen since the last call, with the new promise. Its second copy must be written
    /// once the records are on disk.
    pub fn take_promised(&mut self) -> Vec<(GroupId, Ballot)> {
        let promised = std::mem::take(&mut self.promised);
        promised.into_iter().filter_map(|group| Some((group, self.groups.get(&group)?.promise()))).collect()
    }

    /// The position of a slot's entry, including pending ones.
    pub fn locate(&self, group: GroupId, slot: Slot) -> Option<RecordPosition> {
        self.groups.get(&group)?.locate(slot)
    }

    /// The state of each group as of the last record pushed.
    pub fn groups(&self) -> &BTreeMap<GroupId, GroupLog> {
        &self.groups
    }

    pub fn position(&self) -> RecordPosition {
        RecordPosition { segment: self.segment, offset: self.offset }
    }

    /// The size of the current segment in bytes.
    pub fn segment_size(&self) -> u32 {
        self.size
    }

    /// Whether a new segment must begin before anything can be pushed.
    pub fn is_ended(&self) -> bool {
        self.state != SegmentState::Open
    }

    /// The sequence number of the last record.
    pub fn sequence(&self) -> u64 {
        self.sequence
    }
}
