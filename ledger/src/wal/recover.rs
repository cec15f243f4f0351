//! Reads a log back, segment by segment, and distinguishes a clean end, a possible truncation and damage; see
//! [`super`].
//!
//! This file finds the breaks in the sequence of records, and the proof of what was synced. `floors.rs` follows the
//! groups through them. A log of the first format is read in the same way, and refused if anything is damaged.
//!
//! # Invariants
//!
//! - Invalid bytes count as a torn write only if nothing proves that they were synced. Even then the groups' logs are
//!   marked as possibly truncated.
//! - The log never continues in a segment that has invalid bytes.
//! - Reading writes nothing, so it can be repeated after a crash.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::GroupId;
use drachma_protocol::log::entry;
use drachma_protocol::log::record::WalRecord;
use drachma_protocol::planted::planted;
use drachma_protocol::wire::codec::{self, DecodeError};

use super::erasure::EntryAges;
use super::floors::Floors;
use super::index::RecordPosition;
use super::segment::{
    self, ChecksumSeed, HeaderError, LogOwner, RecordHead, RecordKind, SEGMENT_HEADER_BYTES, SegmentHeader,
};
use super::state::{GroupLog, InvalidRecord};
use super::summary::SegmentSummary;
use super::writer::{Appender, SegmentState};

/// A place where synced data is missing or invalid.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("segment {segment}, offset {offset}: {corruption}")]
pub struct WalDamage {
    pub segment: u32,
    /// Offset in the segment, in bytes.
    pub offset: u64,
    pub corruption: Corruption,
}

#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum Corruption {
    /// The segment is missing, though others prove that it existed.
    #[error("the segment is missing")]
    Missing,
    #[error("{found} bytes where the segment was made with {expected}")]
    Size {
        /// The size in the header, in bytes.
        expected: u64,
        found: u64,
    },
    /// The header does not match its checksum.
    #[error("the segment's header is damaged")]
    Header,
    /// The format is of another version.
    #[error("version {0} of the format, which this build does not know")]
    Version(u16),
    /// An entry is intact, and has a format version that the node does not know.
    #[error("written by a newer version, at format version {0}")]
    FormatVersion(u8),
    /// The log belongs to another cluster, node or directory.
    #[error("the segment belongs to {} of cluster {}, directory {}", .0.node, .0.cluster, .0.directory)]
    Foreign(Box<LogOwner>),
    /// The header does not continue the previous segment.
    #[error("the segment does not continue the one before")]
    Gap,
    /// A synced record is invalid.
    #[error("a record is damaged or lost; the data after it shows that it was synced")]
    Record,
    /// The log ends here, but another place has a record that was meant to follow.
    #[error("the last write has landed in another place")]
    Misdirected,
    /// There is no record at all. A new log has some before it is used.
    #[error("all records are lost")]
    Empty,
    /// A valid record does not follow the previous one.
    #[error("a record does not follow the one before it")]
    Chain,
    /// The checksum of a record is right, but its content is invalid.
    #[error("a record does not decode: {0}")]
    Decode(#[from] DecodeError),
    #[error("unknown kind {0} of record")]
    Kind(u8),
    /// A group that the node does not have.
    #[error("a record of {0}, which this node does not have")]
    Group(GroupId),
    /// A record that cannot follow the previous ones.
    #[error("{0}")]
    Violation(#[from] InvalidRecord),
}

/// What follows the records of the last segment.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum SegmentEnd {
    /// Zeros.
    Zeros,
    /// Unknown: the file is too short, or the records end before the summary's position.
    Unknown,
    /// Nothing: the last record refers to the next segment.
    Continued,
    /// Other bytes.
    Bad {
        offset: u32,
        /// Whether a later record proves that these bytes were synced. A seeded segment is read on from there instead.
        proof: bool,
    },
}

/// A segment prepared for later use.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct SpareSegment {
    /// Its number: the one after the last used segment.
    pub segment: u32,
    pub size: u64,
    /// Whether it contains only zeros and can be used.
    pub blank: bool,
}

/// The result of reading a log.
#[derive(Debug)]
pub struct Recovery {
    /// Continues the log, with the state of every group. It counts everything as synced; the caller must make sure of
    /// that before any message leaves. If [`Appender::is_ended`], the caller must first begin a segment.
    pub appender: Appender,
    /// The position of the possible truncation, if this recovery found one.
    pub maybe_truncated: Option<RecordPosition>,
    /// Nothing proves that the records from here to the end of the last segment were ever synced.
    pub unsynced: RecordPosition,
    /// These records, after the header if they are the first. They must be written again, because after a failed sync
    /// the page cache and the disk can differ permanently.
    pub unproven: (RecordPosition, Vec<u8>),
    /// The damage that was skipped. Empty for a log of the first format.
    pub damage: Vec<WalDamage>,
    /// The groups that may have lost their last records, according to this recovery.
    pub broken: Vec<GroupId>,
    /// Whether the summary is damaged or missing.
    pub is_summary_damaged: bool,
    /// Whether no complete list of the groups was found.
    pub may_lack_groups: bool,
    /// The log was closed gracefully.
    pub closed: bool,
    /// The segment prepared for later use, if there is one.
    pub spare: Option<SpareSegment>,
}

/// The place up to which the log was read.
#[derive(Debug)]
struct Cursor {
    segment: u32,
    offset: u32,
    /// The segment's size according to its header, and its seed.
    size: u32,
    seed: ChecksumSeed,
    sequence: u64,
    chain: u32,
    /// The sequence number that the last record says was synced, and the position of the first record that says so.
    synced: u64,
    unsynced: RecordPosition,
    /// The last record says that the log was closed.
    closed: bool,
    /// The number of bases that are still missing at the beginning of the segment, unless there was a break since.
    missing: Option<u16>,
    end: SegmentEnd,
}

/// Recovers a log from its segments. Takes them in order, one at a time, each as a whole.
#[derive(Debug)]
pub struct Recoverer {
    owner: LogOwner,
    supported_format: u8,
    cursor: Cursor,
    floors: Floors,
    /// Whether the log has the second format.
    is_v2: bool,
    /// Whether the summary is intact.
    has_summary: bool,
    /// The summary, until its position is reached.
    summary: Option<SegmentSummary>,
    /// `None` once a record follows the summary.
    at_summary: Option<AtSummary>,
    /// Everything up to this sequence number was provably synced.
    proven: u64,
    damage: Vec<WalDamage>,
    suspects: Vec<Suspect>,
    /// The last position that a record in a damaged segment was meant for. A misdirected one lies elsewhere.
    last_intended: Option<RecordPosition>,
    /// The last segment that is missing before a later one. It may have been deleted, because no group needs it.
    gap: Option<u32>,
    /// Whether a complete list of the groups was found.
    knows_groups: bool,
    spare: Option<SpareSegment>,
    unproven: (RecordPosition, Vec<u8>),
    /// See [`Appender`].
    base_segments: BTreeSet<u32>,
    ends: BTreeMap<u32, u32>,
    ages: EntryAges,
}

/// What the summary says about a log that ends at its position.
#[derive(Clone, Copy, Debug)]
struct AtSummary {
    /// Whether the record before the summary is missing.
    is_beyond: bool,
    /// Whether the node has stopped gracefully there.
    is_closed: bool,
}

/// Invalid bytes. They are damage if they were synced, and otherwise a torn write.
#[derive(Debug)]
struct Suspect {
    /// The sequence number of the record before them.
    after: u64,
    damage: WalDamage,
}

impl Recoverer {
    /// A recoverer that has not read anything, and takes entries of any format version.
    pub fn new(owner: LogOwner) -> Recoverer {
        let nowhere = RecordPosition { segment: 0, offset: 0 };
        Recoverer {
            owner,
            supported_format: u8::MAX,
            cursor: Cursor {
                segment: 0,
                offset: 0,
                size: 0,
                seed: ChecksumSeed::NONE,
                sequence: 0,
                chain: 0,
                synced: 0,
                unsynced: nowhere,
                closed: false,
                missing: None,
                end: SegmentEnd::Continued,
            },
            floors: Floors::new(),
            is_v2: false,
            has_summary: false,
            summary: None,
            at_summary: None,
            proven: 0,
            damage: Vec::new(),
            suspects: Vec::new(),
            last_intended: None,
            gap: None,
            knows_groups: false,
            spare: None,
            unproven: (nowhere, Vec::new()),
            base_segments: BTreeSet::new(),
            ends: BTreeMap::new(),
            ages: EntryAges::default(),
        }
    }

    /// Refuses a log that has an entry above this format version, chosen or not.
    pub fn with_supported_format(self, supported_format: u8) -> Recoverer {
        Recoverer { supported_format, ..self }
    }

    /// Sets the summary of a log that has one; `None` if it is damaged.
    pub fn with_summary(self, summary: Option<SegmentSummary>) -> Recoverer {
        let has_summary = summary.is_some();
        Recoverer { is_v2: true, has_summary, summary: planted!(Bug::FloorIgnored => None, else summary), ..self }
    }

    /// Reads the next segment.
    ///
    /// # Errors
    /// If it has something intact that cannot be used: a newer format, or a record that contradicts the others.
    pub fn segment(&mut self, number: u32, bytes: &[u8]) -> Result<(), WalDamage> {
        if let Some(spare) = self.spare.take() {
            // A used segment never follows an unused one.
            self.damage.push(damage(spare.segment, 0, Corruption::Missing));
        }
        self.take_summary(RecordPosition { segment: number, offset: 0 })?;

        // The header has its version at offset 12, and its owner at 16.
        let header = match SegmentHeader::decode(bytes) {
            Err(HeaderError::Version(version)) => return Err(damage(number, 12, Corruption::Version(version))),
            Err(HeaderError::Bad) if self.take_spare(number, bytes) => return Ok(()),
            Err(HeaderError::Bad) => Err(damage(number, 0, Corruption::Header)),
            Ok(header) if header.owner != self.owner => {
                Err(damage(number, 16, Corruption::Foreign(Box::new(header.owner))))
            }
            Ok(header) if header.segment != number => Err(damage(number, 0, Corruption::Gap)),
            Ok(header) => Ok(header),
        };
        match &header {
            Ok(header) => self.begin(header, bytes.len() as u64),
            Err(damage) => self.begin_without_header(damage.clone(), bytes),
        }

        self.cursor.segment = number;
        self.cursor.offset = SEGMENT_HEADER_BYTES;
        self.at_summary = None;
        self.cursor.unsynced = self.position();
        self.read_records(&bytes[..bytes.len().min(self.cursor.size as usize)])?;
        self.find_misdirected_records(bytes);

        // Only a record after the first ones proves that a sync of this segment, and so of its header, succeeded.
        let from = if self.cursor.unsynced.offset == SEGMENT_HEADER_BYTES && header.is_ok() {
            0
        } else {
            self.cursor.unsynced.offset
        };
        let unproven = bytes.get(from as usize..self.cursor.offset as usize).unwrap_or_default();
        self.unproven = (RecordPosition { segment: number, offset: from }, unproven.to_vec());
        Ok(())
    }

    fn position(&self) -> RecordPosition {
        RecordPosition { segment: self.cursor.segment, offset: self.cursor.offset }
    }

    /// Looks for records that belong elsewhere, if the current segment is damaged or has anything after its records.
    ///
    /// The last write before a crash leaves zeros if it goes astray, as if it had never been made. Only the place where
    /// it has landed shows that it may have been acknowledged.
    fn find_misdirected_records(&mut self, bytes: &[u8]) {
        let Cursor { segment: number, offset: end, .. } = self.cursor;
        let mut damage = self.damage.iter().chain(self.suspects.iter().map(|suspect| &suspect.damage));
        let is_damaged = damage.any(|damage| damage.segment == number);
        if is_damaged || !segment::is_blank(bytes.get(end as usize..).unwrap_or_default()) {
            let found = segment::last_intended_position(bytes, ChecksumSeed::for_owner(self.owner), number);
            self.last_intended = self.last_intended.max(found);
        }
    }

    /// Continues with an intact header, in a file of `found` bytes.
    fn begin(&mut self, header: &SegmentHeader, found: u64) {
        let number = header.segment;
        let expected = u64::from(header.size);
        if found != expected {
            self.damage.push(WalDamage {
                segment: number,
                offset: found,
                corruption: Corruption::Size { expected, found },
            });
        }
        let is_next = number == self.cursor.segment + 1;
        let before = header.sequence.saturating_sub(1);
        let is_chained = (before, header.chain) == (self.cursor.sequence, self.cursor.chain);
        // Earlier segments were deleted, or restored by a crash after later ones were deleted. They are not needed, or
        // else `finish` finds out.
        self.gap = if is_next { self.gap } else { Some(number - 1) };
        self.is_v2 |= header.is_seeded;

        if header.is_seeded && header.maybe_truncated {
            // An earlier start found the log truncated here. Repeat its conclusion for the groups whose bases it could
            // not write.
            self.assess_breaks(is_next);
            self.floors.on_break(None, None);
            self.proven = before;
        } else {
            // A header is marked as following a truncation exactly if the previous segment does not announce it.
            let follows = header.maybe_truncated == (self.cursor.end != SegmentEnd::Continued)
                && self.cursor.end != SegmentEnd::Unknown;
            let has_bases = !self.floors.is_complete() || usize::from(header.bases) == self.floors.len();
            if !(is_next && follows && has_bases && is_chained) {
                match self.cursor.end {
                    SegmentEnd::Bad { offset, .. } if is_next => {
                        self.damage.push(damage(self.cursor.segment, offset, Corruption::Record))
                    }
                    SegmentEnd::Zeros | SegmentEnd::Continued if is_next => {
                        self.damage.push(damage(number, 0, Corruption::Gap))
                    }
                    _ => {}
                }
                self.record_break(true);
            }
            if header.maybe_truncated {
                self.floors.mark_truncated();
            }
            // A segment is begun after the one before is synced.
            self.proven = self.proven.max(before);
        }
        if !is_chained {
            self.floors.on_gap();
        }

        let cursor = &mut self.cursor;
        cursor.sequence = before;
        cursor.chain = header.chain;
        cursor.synced = cursor.synced.min(before);
        cursor.size = header.size;
        cursor.seed = header.seed();
        cursor.missing = Some(header.bases);
        self.count_bases(number, 0);
    }

    /// Continues in a segment whose header is unusable. Only seeded records can be found there.
    fn begin_without_header(&mut self, damage: WalDamage, bytes: &[u8]) {
        let number = damage.segment;
        let is_next = damage.segment == self.cursor.segment + 1;
        self.gap = if is_next { self.gap } else { Some(number - 1) };
        self.damage.push(damage);
        // A segment has its full size before the one before announces it.
        let is_missing =
            self.cursor.end == SegmentEnd::Continued && (!is_next || bytes.len() < SEGMENT_HEADER_BYTES as usize);
        self.record_break(
            is_missing || segment::search(bytes, ChecksumSeed::NONE, number, SEGMENT_HEADER_BYTES).next().is_some(),
        );
        self.cursor.size = segment::MAX_SEGMENT;
        self.cursor.seed = ChecksumSeed::for_owner(self.owner);
    }

    /// Counts bases at the beginning of a segment. After the last one, reading could have begun there.
    fn count_bases(&mut self, segment: u32, count: u16) {
        self.cursor.missing = self.cursor.missing.and_then(|missing| missing.checked_sub(count));
        if self.cursor.missing.take_if(|missing| *missing == 0).is_some() {
            self.floors.complete();
            self.base_segments.insert(segment);
            self.knows_groups = true;
        }
    }

    /// Decides whether a segment without a valid header is an unused, prepared one.
    fn take_spare(&mut self, number: u32, bytes: &[u8]) -> bool {
        let body = bytes.get(SEGMENT_HEADER_BYTES as usize..);
        let blank = body.is_some() && segment::is_blank(bytes);
        // Without the record that continues the log here, the segment was never used. With it, a power failure may have
        // torn the header, because the header is synced before any record is written; the bytes in its place do not
        // matter. But a valid record proves that the segment was used, and so does the summary.
        let torn =
            self.cursor.end == SegmentEnd::Continued && body.is_some_and(|body| !self.is_v2 || segment::is_blank(body));
        let follows = self.cursor.segment > 0 && number == self.cursor.segment + 1;
        // A misdirected last write counts, too. A spare would be overwritten before the doubt is durable.
        let has_record = || {
            let seed = ChecksumSeed::for_owner(self.owner);
            segment::last_intended_position(bytes, seed, self.cursor.segment) >= Some(self.position())
                || segment::search(bytes, ChecksumSeed::NONE, number, SEGMENT_HEADER_BYTES).next().is_some()
        };
        let is_used = self.summary.is_some() || (!blank && has_record());
        let is_spare = follows && (blank || torn || self.cursor.end == SegmentEnd::Zeros) && !is_used;
        self.spare = is_spare.then_some(SpareSegment { segment: number, size: bytes.len() as u64, blank });
        is_spare
    }

    /// Notes that the records after the last one are missing, and whether some of them were provably synced.
    fn record_break(&mut self, is_proven: bool) {
        self.record_break_for(None);
        if is_proven {
            self.proven = self.proven.max(self.cursor.sequence.saturating_add(1));
        }
    }

    fn record_break_for(&mut self, only: Option<GroupId>) {
        self.floors.on_break(Some(self.cursor.sequence), only);
        self.ends.entry(self.cursor.segment).or_insert(self.cursor.offset);
        self.cursor.missing = None;
    }

    /// Continues with an intact record that does not follow the previous one.
    fn resume(&mut self, offset: u32, head: &RecordHead) {
        self.floors.on_gap();
        let cursor = &mut self.cursor;
        cursor.offset = offset;
        cursor.sequence = head.sequence.saturating_sub(1);
        cursor.chain = head.chain;
        cursor.synced = 0;
        self.cursor.unsynced = self.position();
    }

    /// Applies the summary if its position is not after `here`. If the records have not led there, they are missing.
    fn take_summary(&mut self, here: RecordPosition) -> Result<(), WalDamage> {
        let Some(summary) = self.summary.take_if(|summary| summary.position <= here) else { return Ok(()) };
        let SegmentSummary { position, sequence, chain, is_closed, bases, .. } = summary;
        if let Some(version) =
            entry::unsupported_version(bases.iter().flat_map(|(_, base)| &base.tail), self.supported_format)
        {
            return Err(damage(position.segment, position.offset, Corruption::FormatVersion(version)));
        }

        let is_beyond = (position, sequence, chain) != (self.position(), self.cursor.sequence, self.cursor.chain);
        if is_beyond {
            if position.segment == self.cursor.segment {
                self.damage.push(damage(self.cursor.segment, self.cursor.offset, Corruption::Record))
            } else {
                self.gap = Some(position.segment)
            }
            self.record_break(false);
            self.floors.on_gap();
            let cursor = &mut self.cursor;
            cursor.unsynced = position.max(RecordPosition { segment: cursor.segment, offset: cursor.offset });
            cursor.segment = cursor.unsynced.segment;
            cursor.offset = cursor.unsynced.offset;
            cursor.end = SegmentEnd::Unknown;
            cursor.sequence = sequence;
            cursor.chain = chain;
            cursor.synced = sequence;
            cursor.closed = false;
        }

        self.floors.apply_summary(&bases);
        self.proven = self.proven.max(sequence);
        self.knows_groups = true;
        self.at_summary = Some(AtSummary { is_beyond, is_closed });
        Ok(())
    }

    /// Reads all records of a segment, skipping damage where that is safe, and classifies its end.
    fn read_records(&mut self, bytes: &[u8]) -> Result<(), WalDamage> {
        let Cursor { segment, seed, .. } = self.cursor;
        self.cursor.end = loop {
            self.take_summary(self.position())?;
            let rest = bytes.get(self.cursor.offset as usize..).unwrap_or_default();
            let Some((head, body)) = segment::decode(rest, seed, segment, self.cursor.offset) else {
                if self.skip(bytes)? {
                    continue;
                }
                break self.end_of(bytes);
            };
            let kind =
                self.read_record(&head, body).map_err(|corruption| damage(segment, self.cursor.offset, corruption))?;
            self.cursor.offset += head.length;
            if kind == RecordKind::Continued {
                break SegmentEnd::Continued;
            }
        };
        self.ends.entry(segment).or_insert(self.cursor.offset);
        Ok(())
    }

    /// Skips invalid bytes up to the next record or the summary's position. Returns false if there is neither.
    fn skip(&mut self, bytes: &[u8]) -> Result<bool, WalDamage> {
        let Cursor { segment, offset, seed, sequence, .. } = self.cursor;
        // Without a seed, bytes that look like a record may be a forgery inside a client's value.
        let may_search = planted!(Bug::DamagedRecordSkipped => true, else seed != ChecksumSeed::NONE);
        let next = if may_search { segment::search(bytes, seed, segment, offset).next() } else { None };
        let until = RecordPosition { segment, offset: next.map_or(u32::MAX, |(offset, _)| offset) };
        if self.summary.as_ref().is_some_and(|summary| summary.position <= until) {
            return self.take_summary(until).map(|()| true);
        }
        let Some((next, head)) = next else { return Ok(false) };
        self.suspects.push(Suspect { after: sequence, damage: damage(segment, offset, Corruption::Record) });
        planted!(
            Bug::DamagedRecordSkipped => self.suspects.clear(),
            Bug::DamageOfOneGroup => {
                let named = [36, 37].map(|at| bytes[offset as usize + at]);
                self.record_break_for(Some(GroupId(u16::from_be_bytes(named))));
            },
            else self.record_break(false)
        );
        self.resume(next, &head);
        Ok(true)
    }

    /// Checks that an intact record follows the previous one, and applies it.
    fn read_record(&mut self, head: &RecordHead, body: &[u8]) -> Result<RecordKind, Corruption> {
        if head.version != self.cursor.seed.version() {
            return Err(Corruption::Version(u16::from(head.version)));
        }
        let Cursor { segment, offset, size, sequence, chain, synced, .. } = self.cursor;
        if (head.sequence.checked_sub(1), head.chain) != (Some(sequence), chain)
            || !(synced..=sequence).contains(&head.synced)
        {
            // No crash leaves an intact record of another history.
            self.damage.push(damage(segment, offset, Corruption::Chain));
            self.record_break(true);
            self.resume(offset, head);
        }

        let kind = RecordKind::ALL.into_iter().find(|kind| *kind as u8 == head.kind);
        let kind = kind.ok_or(Corruption::Kind(head.kind))?;
        if kind != RecordKind::Continued && size - offset - head.length < segment::RECORD_HEAD_BYTES {
            return Err(InvalidRecord("a record leaves no space for the one that ends the segment").into());
        }
        match kind {
            RecordKind::Data => self.apply(head.group, &codec::from_slice(body)?)?,
            RecordKind::Enter => self.floors.add_group(head.group, codec::from_slice(body)?)?,
            RecordKind::Leave => self.floors.remove_group(head.group)?,
            RecordKind::Closed | RecordKind::Continued => {}
        }

        if head.synced > self.cursor.synced {
            self.cursor.unsynced = self.position();
        }
        let cursor = &mut self.cursor;
        cursor.sequence = head.sequence;
        cursor.chain = head.checksum;
        cursor.synced = head.synced;
        cursor.closed = kind == RecordKind::Closed;
        self.proven = self.proven.max(head.synced);
        self.at_summary = None;
        self.is_v2 |= cursor.seed != ChecksumSeed::NONE;
        Ok(kind)
    }

    fn apply(&mut self, id: GroupId, record: &WalRecord) -> Result<(), Corruption> {
        if let Some(version) = entry::unsupported_version(record.entries(), self.supported_format) {
            return Err(Corruption::FormatVersion(version));
        }
        let position = self.position();
        self.ages.record(position.segment, record);
        let applied = self.floors.apply(id, record, position, self.cursor.sequence);
        self.count_bases(position.segment, matches!(record, WalRecord::Base(_)).into());
        planted!(Bug::DamagedRecordSkipped => Ok(()), Bug::DamageOfOneGroup => Ok(()), else applied)
    }

    /// Classifies the bytes after the last record of a segment.
    fn end_of(&self, bytes: &[u8]) -> SegmentEnd {
        let Cursor { segment, offset, seed, sequence, size, .. } = self.cursor;
        if !segment::is_blank(bytes.get(offset as usize..).unwrap_or_default()) {
            let is_proof = |(_, head): (u32, RecordHead)| head.synced > sequence;
            let proof = seed == ChecksumSeed::NONE && segment::search(bytes, seed, segment, offset).any(is_proof);
            return SegmentEnd::Bad { offset, proof };
        }
        let is_beyond = self.at_summary.is_some_and(|summary| summary.is_beyond);
        if is_beyond || bytes.len() < size as usize { SegmentEnd::Unknown } else { SegmentEnd::Zeros }
    }

    /// Whether the current segment was cut off amid its records. No crash does that.
    fn is_cut_short(&self) -> bool {
        let Cursor { segment, offset, end, .. } = self.cursor;
        let is_amid = |found: u64| {
            matches!(end, SegmentEnd::Bad { .. }) || found < u64::from(offset + segment::RECORD_HEAD_BYTES)
        };
        self.damage.iter().any(|damage| match damage.corruption {
            Corruption::Size { expected, found } => damage.segment == segment && found < expected && is_amid(found),
            _ => false,
        })
    }

    /// Decides for the end of the records, and for all breaks so far, whether synced data is lost. Returns the groups
    /// that may have lost records after their floor. `has_next` says whether the next segment exists.
    fn assess_breaks(&mut self, has_next: bool) -> Vec<GroupId> {
        let is_closed = self.at_summary.is_some_and(|summary| summary.is_closed);
        // Without a summary, nothing limits how many records a cut has removed.
        let is_lost = !self.has_summary && self.is_cut_short();
        match self.cursor.end {
            SegmentEnd::Zeros if self.last_intended >= Some(self.position()) => {
                self.damage.push(damage(self.cursor.segment, self.cursor.offset, Corruption::Misdirected));
                self.record_break(false);
            }
            SegmentEnd::Zeros => {}
            SegmentEnd::Continued if has_next => {}
            SegmentEnd::Continued => self.record_break(true),
            // Whatever has removed these records may have removed later ones, too. But none follow a graceful stop.
            SegmentEnd::Unknown if is_closed => {}
            SegmentEnd::Unknown => self.record_break(is_lost),
            SegmentEnd::Bad { offset, proof } => {
                let found = damage(self.cursor.segment, offset, Corruption::Record);
                let proof = proof || is_lost;
                // Without a crash, no write was torn.
                if is_closed {
                    self.damage.push(found)
                } else {
                    self.suspects.push(Suspect { after: self.cursor.sequence, damage: found })
                }
                planted!(Bug::TruncatedTailCut => if proof { self.record_break(true) }, else self.record_break(proof));
            }
        }

        // A crash can only tear what was not synced, so invalid bytes before that point are damage.
        let proven = self.proven;
        let synced = self.suspects.drain(..).filter(|suspect| suspect.after < proven);
        self.damage.extend(synced.map(|suspect| suspect.damage));
        self.floors.mark_broken_groups(proven)
    }

    /// Completes the recovery after the last segment.
    ///
    /// # Errors
    /// If no record and no summary is left, or a log of the first format is damaged.
    pub fn finish(mut self) -> Result<Recovery, WalDamage> {
        self.take_summary(RecordPosition { segment: u32::MAX, offset: u32::MAX })?;
        let broken = self.assess_breaks(self.spare.is_some());
        if self.cursor.end == SegmentEnd::Continued && self.spare.is_none() {
            // The announced segment is missing. Its number is not used again, in case the file comes back.
            self.cursor.segment += 1;
            self.gap = Some(self.cursor.segment);
        }

        let Recoverer { cursor, floors, mut damage, is_v2: is_second, .. } = self;
        let is_complete = floors.is_complete();
        let mut groups = floors.into_logs();
        if let Some(gap) = self.gap {
            // Everything is needed, except for the entries that a base says are in a snapshot.
            let lacks = |log: &GroupLog| !log.holes().is_empty() || (log.recovered().lost_tail && !broken.is_empty());
            let is_cause = damage.is_empty() && (!self.knows_groups || groups.values().any(lacks));
            let is_among_needed = groups.values().filter_map(GroupLog::oldest).any(|oldest| oldest <= gap);
            if gap == cursor.segment || is_cause || is_among_needed {
                damage.push(self::damage(gap, 0, Corruption::Missing));
            }
        }
        if cursor.sequence == 0 || (!is_second && !damage.is_empty()) {
            return Err(damage.into_iter().next().unwrap_or(self::damage(
                cursor.segment,
                SEGMENT_HEADER_BYTES,
                Corruption::Empty,
            )));
        }

        let last_damaged = damage.iter().map(|damage| damage.segment).max();
        let is_summary_damaged = is_second && !self.has_summary;
        if let Some(segment) = last_damaged {
            for log in groups.values_mut() {
                log.record_damaged_segment(segment);
            }
        }

        // Bytes that were skipped may be readable again some day, so nothing is written after them.
        let is_disturbed = is_second && (!is_complete || is_summary_damaged || last_damaged >= Some(cursor.segment));
        let (state, maybe_truncated) = match cursor.end {
            SegmentEnd::Bad { offset, .. } => planted!(
                Bug::TruncatedTailCut =>
                    (if is_disturbed { SegmentState::MaybeTruncated } else { SegmentState::Open }, None),
                else (SegmentState::MaybeTruncated, Some(RecordPosition { segment: cursor.segment, offset }))
            ),
            _ if is_disturbed => (SegmentState::MaybeTruncated, None),
            SegmentEnd::Continued => (SegmentState::Continued, None),
            SegmentEnd::Zeros | SegmentEnd::Unknown => (SegmentState::Open, None),
        };

        let appender = Appender {
            owner: self.owner,
            seed: cursor.seed,
            is_v2: is_second,
            segment: cursor.segment,
            size: cursor.size,
            offset: cursor.offset,
            state,
            sequence: cursor.sequence,
            chain: cursor.chain,
            synced: cursor.sequence,
            groups,
            buffer: Vec::new(),
            promised: BTreeSet::new(),
            base_segments: self.base_segments,
            ends: self.ends,
            ages: self.ages.recovered(),
        };
        Ok(Recovery {
            appender,
            maybe_truncated,
            unsynced: cursor.unsynced,
            unproven: self.unproven,
            damage,
            broken,
            is_summary_damaged,
            may_lack_groups: !self.knows_groups,
            closed: cursor.closed,
            spare: self.spare,
        })
    }
}

fn damage(segment: u32, offset: u32, corruption: Corruption) -> WalDamage {
    WalDamage { segment, offset: offset.into(), corruption }
}
