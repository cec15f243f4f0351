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

use super::entry;
use super::erasure::Ages;
use super::floors::Floors;
use super::index::Position;
use super::record::Record;
use super::segment::{self, HEADER, Head, Header, HeaderError, Kind, Owner, Seed};
use super::state::{GroupLog, Violation};
use super::summary::Summary;
use super::writer::{Appender, Room};
use crate::ids::GroupId;
use crate::planted::{Bug, planted};
use crate::wire::codec::{self, DecodeError};

/// A place where synced data is missing or invalid.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("segment {segment}, offset {offset}: {flaw}")]
pub struct Damage {
    /// The segment.
    pub segment: u32,
    /// Offset in the segment, in bytes.
    pub offset: u64,
    /// What is wrong there.
    pub flaw: Flaw,
}

/// The kind of damage.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum Flaw {
    /// The segment is missing, though others prove that it existed.
    #[error("the segment is missing")]
    Missing,
    /// The size differs from the one in the header.
    #[error("{found} bytes where the segment was made with {expected}")]
    Size {
        /// The size in the header.
        expected: u64,
        /// The actual size.
        found: u64,
    },
    /// The header does not match its checksum.
    #[error("the segment's header is damaged")]
    Header,
    /// The format is of another version.
    #[error("version {0} of the format, which this build does not know")]
    Version(u16),
    /// An entry is intact, and has a format version that the node does not know.
    #[error("written by a newer version, at format level {0}")]
    Level(u8),
    /// The log belongs to another cluster, node or directory.
    #[error("the segment belongs to {} of cluster {}, directory {}", .0.node, .0.cluster, .0.directory)]
    Foreign(Box<Owner>),
    /// The header does not continue the previous segment.
    #[error("the segment does not continue the one before")]
    Gap,
    /// A synced record is invalid.
    #[error("a record is damaged or lost; what stands behind it shows that it was synced")]
    Record,
    /// There is no record at all. A new log has some before it is used.
    #[error("all records are lost")]
    Empty,
    /// A valid record does not follow the previous one.
    #[error("a record does not follow the one before it")]
    Chain,
    /// The checksum of a record is right, but its content is invalid.
    #[error("a record does not decode: {0}")]
    Decode(#[from] DecodeError),
    /// An unknown kind of record.
    #[error("unknown kind {0} of record")]
    Kind(u8),
    /// A group that the node does not have.
    #[error("a record of {0}, which this node does not have")]
    Group(GroupId),
    /// A record that cannot follow the previous ones.
    #[error("{0}")]
    Violation(#[from] Violation),
}

/// What follows the records of the last segment.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum End {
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
pub struct Spare {
    /// Its number: the one after the last used segment.
    pub segment: u32,
    /// The size in bytes.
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
    pub maybe_truncated: Option<Position>,
    /// Nothing proves that the records from here to the end of the last segment were ever synced.
    pub unsynced: Position,
    /// These records, after the header if they are the first. They must be written again, because after a failed sync
    /// the page cache and the disk can differ permanently.
    pub unproven: (Position, Vec<u8>),
    /// The damage that was skipped. Empty for a log of the first format.
    pub damage: Vec<Damage>,
    /// The groups that may have lost their last records, according to this recovery.
    pub broken: Vec<GroupId>,
    /// Whether the summary is damaged or missing.
    pub is_summary_damaged: bool,
    /// Whether no complete list of the groups was found.
    pub may_lack_groups: bool,
    /// The log was closed gracefully.
    pub closed: bool,
    /// The segment prepared for later use, if there is one.
    pub spare: Option<Spare>,
}

/// The place up to which the log was read.
#[derive(Debug)]
struct Cursor {
    segment: u32,
    /// The offset of the next record.
    offset: u32,
    /// The segment's size according to its header, and its seed.
    size: u32,
    seed: Seed,
    sequence: u64,
    chain: u32,
    /// The sequence number that the last record says was synced, and the position of the first record that says so.
    synced: u64,
    unsynced: Position,
    /// The last record says that the log was closed.
    closed: bool,
    /// The number of bases that are still missing at the beginning of the segment, unless there was a break since.
    missing: Option<u16>,
    end: End,
}

/// Recovers a log from its segments. Takes them in order, one at a time, each as a whole.
#[derive(Debug)]
pub struct Recoverer {
    owner: Owner,
    known_level: u8,
    at: Cursor,
    floors: Floors,
    /// Whether the log has the second format.
    is_second: bool,
    /// Whether the summary is intact.
    has_summary: bool,
    /// The summary, until its position is reached.
    summary: Option<Summary>,
    /// If no record follows the summary: whether the one before it is missing, and whether the node has stopped there.
    at_summary: Option<(bool, bool)>,
    /// Everything up to this sequence number was provably synced.
    proven: u64,
    damage: Vec<Damage>,
    /// Invalid bytes, each after a sequence number. They are damage if they were synced, and otherwise a torn write.
    suspects: Vec<(u64, Damage)>,
    /// The last segment that is missing before a later one. It may have been deleted, because no group needs it.
    gap: Option<u32>,
    /// Whether a complete list of the groups was found.
    knows_groups: bool,
    spare: Option<Spare>,
    unproven: (Position, Vec<u8>),
    /// See [`Appender`].
    based: BTreeSet<u32>,
    ends: BTreeMap<u32, u32>,
    ages: Ages,
}

impl Recoverer {
    /// A recoverer that has not read anything, and takes entries of any format version.
    pub fn new(owner: Owner) -> Recoverer {
        let nowhere = Position { segment: 0, offset: 0 };
        Recoverer {
            owner,
            known_level: u8::MAX,
            at: Cursor {
                segment: 0,
                offset: 0,
                size: 0,
                seed: Seed::NONE,
                sequence: 0,
                chain: 0,
                synced: 0,
                unsynced: nowhere,
                closed: false,
                missing: None,
                end: End::Continued,
            },
            floors: Floors::new(),
            is_second: false,
            has_summary: false,
            summary: None,
            at_summary: None,
            proven: 0,
            damage: Vec::new(),
            suspects: Vec::new(),
            gap: None,
            knows_groups: false,
            spare: None,
            unproven: (nowhere, Vec::new()),
            based: BTreeSet::new(),
            ends: BTreeMap::new(),
            ages: Ages::default(),
        }
    }

    /// Refuses a log that has an entry above this format version, chosen or not.
    pub fn knowing(self, supported_format: u8) -> Recoverer {
        Recoverer { known_level: supported_format, ..self }
    }

    /// Sets the summary of a log that has one; `None` if it is damaged.
    pub fn with_summary(self, summary: Option<Summary>) -> Recoverer {
        let has_summary = summary.is_some();
        Recoverer { is_second: true, has_summary, summary: planted!(Bug::FloorIgnored => None, else summary), ..self }
    }

    /// Reads the next segment.
    ///
    /// # Errors
    /// If it has something intact that cannot be used: a newer format, or a record that contradicts the others.
    pub fn segment(&mut self, number: u32, bytes: &[u8]) -> Result<(), Damage> {
        if let Some(spare) = self.spare.take() {
            // A used segment never follows an unused one.
            self.damage.push(damage(spare.segment, 0, Flaw::Missing));
        }
        self.take_summary(Position { segment: number, offset: 0 })?;

        let header = match Header::decode(bytes) {
            Err(HeaderError::Version(version)) => return Err(damage(number, 12, Flaw::Version(version))),
            Err(HeaderError::Bad) if self.take_spare(number, bytes) => return Ok(()),
            Err(HeaderError::Bad) => Err(damage(number, 0, Flaw::Header)),
            Ok(header) if header.owner != self.owner => Err(damage(number, 16, Flaw::Foreign(Box::new(header.owner)))),
            Ok(header) if header.segment != number => Err(damage(number, 0, Flaw::Gap)),
            Ok(header) => Ok(header),
        };
        match &header {
            Ok(header) => self.begin(header, bytes.len() as u64),
            Err(damage) => self.begin_without_header(damage.clone(), bytes),
        }

        self.at.segment = number;
        self.at.offset = HEADER;
        self.at_summary = None;
        self.at.unsynced = self.position();
        self.records(&bytes[..bytes.len().min(self.at.size as usize)])?;

        // Only a record after the first ones proves that a sync of this segment, and so of its header, succeeded.
        let from = if self.at.unsynced.offset == HEADER && header.is_ok() { 0 } else { self.at.unsynced.offset };
        let unproven = bytes.get(from as usize..self.at.offset as usize).unwrap_or_default();
        self.unproven = (Position { segment: number, offset: from }, unproven.to_vec());
        Ok(())
    }

    fn position(&self) -> Position {
        Position { segment: self.at.segment, offset: self.at.offset }
    }

    /// Continues with an intact header, in a file of `found` bytes.
    fn begin(&mut self, header: &Header, found: u64) {
        let number = header.segment;
        let expected = u64::from(header.size);
        if found != expected {
            self.damage.push(Damage { segment: number, offset: found, flaw: Flaw::Size { expected, found } });
        }
        let is_next = number == self.at.segment + 1;
        let before = header.sequence.saturating_sub(1);
        // Earlier segments were deleted, or restored by a crash after later ones were deleted. They are not needed, or
        // else `finish` finds out.
        self.gap = if is_next { self.gap } else { Some(number - 1) };
        self.is_second |= header.is_seeded;

        if header.is_seeded && header.maybe_truncated {
            // An earlier start found the log truncated here. Repeat its conclusion for the groups whose bases it could
            // not write.
            self.judge(is_next);
            self.floors.interrupt(None, None);
            self.proven = before;
        } else {
            let follows = header.maybe_truncated == (self.at.end != End::Continued) && self.at.end != End::Unknown;
            let has_bases = !self.floors.is_complete() || usize::from(header.bases) == self.floors.len();
            if !(is_next && follows && has_bases && (before, header.chain) == (self.at.sequence, self.at.chain)) {
                match self.at.end {
                    End::Bad { offset, .. } if is_next => {
                        self.damage.push(damage(self.at.segment, offset, Flaw::Record))
                    }
                    End::Zeros | End::Continued if is_next => self.damage.push(damage(number, 0, Flaw::Gap)),
                    _ => {}
                }
                self.break_off(true);
            }
            if header.maybe_truncated {
                self.floors.doubt();
            }
            // A segment is begun after the one before is synced.
            self.proven = self.proven.max(before);
        }

        let cursor = &mut self.at;
        cursor.sequence = before;
        cursor.chain = header.chain;
        cursor.synced = cursor.synced.min(before);
        cursor.size = header.size;
        cursor.seed = header.seed();
        cursor.missing = Some(header.bases);
        self.count_bases(number, 0);
    }

    /// Continues in a segment whose header is unusable. Only seeded records can be found there.
    fn begin_without_header(&mut self, damage: Damage, bytes: &[u8]) {
        let number = damage.segment;
        let is_next = damage.segment == self.at.segment + 1;
        self.gap = if is_next { self.gap } else { Some(number - 1) };
        self.damage.push(damage);
        // A segment has its full size before the one before announces it.
        let is_missing = self.at.end == End::Continued && (!is_next || bytes.len() < HEADER as usize);
        self.break_off(is_missing || segment::search(bytes, Seed::NONE, number, HEADER).next().is_some());
        self.at.size = segment::MAX_SEGMENT;
        self.at.seed = Seed::of(self.owner);
    }

    /// Counts bases at the beginning of a segment. After the last one, reading could have begun there.
    fn count_bases(&mut self, segment: u32, count: u16) {
        self.at.missing = self.at.missing.and_then(|missing| missing.checked_sub(count));
        if self.at.missing.take_if(|missing| *missing == 0).is_some() {
            self.floors.complete();
            self.based.insert(segment);
            self.knows_groups = true;
        }
    }

    /// Decides whether a segment without a valid header is an unused, prepared one.
    fn take_spare(&mut self, number: u32, bytes: &[u8]) -> bool {
        let body = bytes.get(HEADER as usize..);
        let blank = body.is_some() && segment::is_blank(bytes);
        // Without the record that continues the log here, the segment was never used. With it, a power failure may have
        // torn the header, because the header is synced before any record is written; the bytes in its place do not
        // matter. But a valid record proves that the segment was used, and so does the summary.
        let torn = self.at.end == End::Continued && body.is_some_and(|body| !self.is_second || segment::is_blank(body));
        let follows = self.at.segment > 0 && number == self.at.segment + 1;
        let has_record = |seed| !blank && segment::search(bytes, seed, number, HEADER).next().is_some();
        let is_used = self.summary.is_some() || has_record(Seed::of(self.owner)) || has_record(Seed::NONE);
        let is_spare = follows && (blank || torn || self.at.end == End::Zeros) && !is_used;
        self.spare = is_spare.then_some(Spare { segment: number, size: bytes.len() as u64, blank });
        is_spare
    }

    /// Notes that the records after the last one are missing, and whether some of them were provably synced.
    fn break_off(&mut self, is_proven: bool) {
        self.break_for(None);
        if is_proven {
            self.proven = self.proven.max(self.at.sequence.saturating_add(1));
        }
    }

    fn break_for(&mut self, only: Option<GroupId>) {
        self.floors.interrupt(Some(self.at.sequence), only);
        self.ends.entry(self.at.segment).or_insert(self.at.offset);
        self.at.missing = None;
    }

    /// Continues with an intact record that does not follow the previous one.
    fn resume(&mut self, offset: u32, head: &Head) {
        let cursor = &mut self.at;
        cursor.offset = offset;
        cursor.sequence = head.sequence.saturating_sub(1);
        cursor.chain = head.chain;
        cursor.synced = 0;
        self.at.unsynced = self.position();
    }

    /// Applies the summary if its position is not after `here`. If the records have not led there, they are missing.
    fn take_summary(&mut self, here: Position) -> Result<(), Damage> {
        let Some(summary) = self.summary.take_if(|summary| summary.position <= here) else { return Ok(()) };
        let Summary { position, sequence, chain, is_closed, bases, .. } = summary;
        if let Some(version) = entry::newer(bases.iter().flat_map(|(_, base)| &base.tail), self.known_level) {
            return Err(damage(position.segment, position.offset, Flaw::Level(version)));
        }

        let is_beyond = (position, sequence, chain) != (self.position(), self.at.sequence, self.at.chain);
        if is_beyond {
            if position.segment == self.at.segment {
                self.damage.push(damage(self.at.segment, self.at.offset, Flaw::Record))
            } else {
                self.gap = Some(position.segment)
            }
            self.break_off(false);
            let cursor = &mut self.at;
            cursor.unsynced = position.max(Position { segment: cursor.segment, offset: cursor.offset });
            cursor.segment = cursor.unsynced.segment;
            cursor.offset = cursor.unsynced.offset;
            cursor.end = End::Unknown;
            cursor.sequence = sequence;
            cursor.chain = chain;
            cursor.synced = sequence;
            cursor.closed = false;
        }

        self.floors.summarise(&bases);
        self.proven = self.proven.max(sequence);
        self.knows_groups = true;
        self.at_summary = Some((is_beyond, is_closed));
        Ok(())
    }

    /// Reads all records of a segment, skipping damage where that is safe, and classifies its end.
    fn records(&mut self, bytes: &[u8]) -> Result<(), Damage> {
        let Cursor { segment, seed, .. } = self.at;
        self.at.end = loop {
            self.take_summary(self.position())?;
            let rest = bytes.get(self.at.offset as usize..).unwrap_or_default();
            let Some((head, body)) = segment::decode(rest, seed, segment, self.at.offset) else {
                if self.skip(bytes)? {
                    continue;
                }
                break self.end_of(bytes);
            };
            let kind = self.record(&head, body).map_err(|corruption| damage(segment, self.at.offset, corruption))?;
            self.at.offset += head.length;
            if kind == Kind::Continued {
                break End::Continued;
            }
        };
        self.ends.entry(segment).or_insert(self.at.offset);
        Ok(())
    }

    /// Skips invalid bytes up to the next record or the summary's position. Returns false if there is neither.
    fn skip(&mut self, bytes: &[u8]) -> Result<bool, Damage> {
        let Cursor { segment, offset, seed, sequence, .. } = self.at;
        // Without a seed, bytes that look like a record may be a forgery inside a client's value.
        let may_search = planted!(Bug::DamagedRecordSkipped => true, else seed != Seed::NONE);
        let next = if may_search { segment::search(bytes, seed, segment, offset).next() } else { None };
        let until = Position { segment, offset: next.map_or(u32::MAX, |(offset, _)| offset) };
        if self.summary.as_ref().is_some_and(|summary| summary.position <= until) {
            return self.take_summary(until).map(|()| true);
        }
        let Some((next, head)) = next else { return Ok(false) };
        self.suspects.push((sequence, damage(segment, offset, Flaw::Record)));
        planted!(
            Bug::DamagedRecordSkipped => self.suspects.clear(),
            Bug::DamageOfOneGroup => {
                let named = [36, 37].map(|at| bytes[offset as usize + at]);
                self.break_for(Some(GroupId(u16::from_be_bytes(named))));
            },
            else self.break_off(false)
        );
        self.resume(next, &head);
        Ok(true)
    }

    /// Checks that an intact record follows the previous one, and applies it.
    fn record(&mut self, head: &Head, body: &[u8]) -> Result<Kind, Flaw> {
        if head.version != self.at.seed.version() {
            return Err(Flaw::Version(u16::from(head.version)));
        }
        let Cursor { segment, offset, size, sequence, chain, synced, .. } = self.at;
        if (head.sequence.checked_sub(1), head.chain) != (Some(sequence), chain)
            || !(synced..=sequence).contains(&head.synced)
        {
            // No crash leaves an intact record of another history.
            self.damage.push(damage(segment, offset, Flaw::Chain));
            self.break_off(true);
            self.resume(offset, head);
        }

        let kind = Kind::ALL.into_iter().find(|kind| *kind as u8 == head.kind);
        let kind = kind.ok_or(Flaw::Kind(head.kind))?;
        if kind != Kind::Continued && size - offset - head.length < segment::HEAD {
            return Err(Violation("a record leaves no room for the one that ends the segment").into());
        }
        match kind {
            Kind::Data => self.apply(head.group, &codec::from_slice(body)?)?,
            Kind::Enter => self.floors.enter(head.group, codec::from_slice(body)?)?,
            Kind::Leave => self.floors.leave(head.group)?,
            Kind::Closed | Kind::Continued => {}
        }

        if head.synced > self.at.synced {
            self.at.unsynced = self.position();
        }
        let cursor = &mut self.at;
        cursor.sequence = head.sequence;
        cursor.chain = head.checksum;
        cursor.synced = head.synced;
        cursor.closed = kind == Kind::Closed;
        self.proven = self.proven.max(head.synced);
        self.at_summary = None;
        self.is_second |= cursor.seed != Seed::NONE;
        Ok(kind)
    }

    fn apply(&mut self, id: GroupId, record: &Record) -> Result<(), Flaw> {
        if let Some(version) = entry::newer(record.entries(), self.known_level) {
            return Err(Flaw::Level(version));
        }
        let position = self.position();
        self.ages.note(position.segment, record);
        let applied = self.floors.apply(id, record, position, self.at.sequence);
        self.count_bases(position.segment, matches!(record, Record::Base(_)).into());
        planted!(Bug::DamagedRecordSkipped => Ok(()), Bug::DamageOfOneGroup => Ok(()), else applied)
    }

    /// Classifies the bytes after the last record of a segment.
    fn end_of(&self, bytes: &[u8]) -> End {
        let Cursor { segment, offset, seed, sequence, size, .. } = self.at;
        if !segment::is_blank(bytes.get(offset as usize..).unwrap_or_default()) {
            let is_proof = |(_, head): (u32, Head)| head.synced > sequence;
            let proof = seed == Seed::NONE && segment::search(bytes, seed, segment, offset).any(is_proof);
            return End::Bad { offset, proof };
        }
        let is_beyond = self.at_summary.is_some_and(|(is_beyond, _)| is_beyond);
        if is_beyond || bytes.len() < size as usize { End::Unknown } else { End::Zeros }
    }

    /// Whether the current segment was cut off amid its records. No crash does that.
    fn is_cut(&self) -> bool {
        let Cursor { segment, offset, end, .. } = self.at;
        let is_amid = |found: u64| matches!(end, End::Bad { .. }) || found < u64::from(offset + segment::HEAD);
        self.damage.iter().any(|damage| match damage.flaw {
            Flaw::Size { expected, found } => damage.segment == segment && found < expected && is_amid(found),
            _ => false,
        })
    }

    /// Decides for the end of the records, and for all breaks so far, whether synced data is lost. Returns the groups
    /// that may have lost records after their floor. `has_next` says whether the next segment exists.
    fn judge(&mut self, has_next: bool) -> Vec<GroupId> {
        let is_closed = self.at_summary.is_some_and(|(_, is_closed)| is_closed);
        // Without a summary, nothing limits how many records a cut has removed.
        let is_lost = !self.has_summary && self.is_cut();
        match self.at.end {
            End::Zeros => {}
            End::Continued if has_next => {}
            End::Continued => self.break_off(true),
            // Whatever has removed these records may have removed later ones, too. But none follow a graceful stop.
            End::Unknown if is_closed => {}
            End::Unknown => self.break_off(is_lost),
            End::Bad { offset, proof } => {
                let found = damage(self.at.segment, offset, Flaw::Record);
                let proof = proof || is_lost;
                // Without a crash, no write was torn.
                if is_closed {
                    self.damage.push(found)
                } else {
                    self.suspects.push((self.at.sequence, found))
                }
                planted!(Bug::TruncatedTailCut => if proof { self.break_off(true) }, else self.break_off(proof));
            }
        }

        // A crash can only tear what was not synced, so invalid bytes before that point are damage.
        let proven = self.proven;
        self.damage.extend(self.suspects.drain(..).filter(|(after, _)| *after < proven).map(|(_, damage)| damage));
        self.floors.judge(proven)
    }

    /// Completes the recovery after the last segment.
    ///
    /// # Errors
    /// If no record and no summary is left, or a log of the first format is damaged.
    pub fn finish(mut self) -> Result<Recovery, Damage> {
        self.take_summary(Position { segment: u32::MAX, offset: u32::MAX })?;
        let broken = self.judge(self.spare.is_some());
        if self.at.end == End::Continued && self.spare.is_none() {
            // The announced segment is missing. Its number is not used again, in case the file comes back.
            self.at.segment += 1;
            self.gap = Some(self.at.segment);
        }

        let Recoverer { at: cursor, floors, mut damage, is_second, .. } = self;
        let is_complete = floors.is_complete();
        let mut groups = floors.into_logs();
        if let Some(gap) = self.gap {
            // Everything is needed, except for the entries that a base says are in a snapshot.
            let lacks = |log: &GroupLog| !log.holes().is_empty() || log.recovered().lost_tail && !broken.is_empty();
            let is_cause = damage.is_empty() && (!self.knows_groups || groups.values().any(lacks));
            let is_among_needed = groups.values().filter_map(GroupLog::oldest).any(|oldest| oldest <= gap);
            if gap == cursor.segment || is_cause || is_among_needed {
                damage.push(self::damage(gap, 0, Flaw::Missing));
            }
        }
        if cursor.sequence == 0 || !is_second && !damage.is_empty() {
            return Err(damage.into_iter().next().unwrap_or(self::damage(cursor.segment, HEADER, Flaw::Empty)));
        }

        let last_damaged = damage.iter().map(|damage| damage.segment).max();
        let is_summary_damaged = is_second && !self.has_summary;
        if let Some(segment) = last_damaged {
            for log in groups.values_mut() {
                log.note_damaged(segment);
            }
        }

        // Bytes that were skipped may be readable again some day, so nothing is written after them.
        let is_disturbed = is_second && (!is_complete || is_summary_damaged || last_damaged >= Some(cursor.segment));
        let (state, maybe_truncated) = match cursor.end {
            End::Bad { offset, .. } => planted!(
                Bug::TruncatedTailCut => (if is_disturbed { Room::MaybeTruncated } else { Room::Open }, None),
                else (Room::MaybeTruncated, Some(Position { segment: cursor.segment, offset }))
            ),
            _ if is_disturbed => (Room::MaybeTruncated, None),
            End::Continued => (Room::Continued, None),
            End::Zeros | End::Unknown => (Room::Open, None),
        };

        let appender = Appender {
            owner: self.owner,
            seed: cursor.seed,
            is_second,
            segment: cursor.segment,
            size: cursor.size,
            offset: cursor.offset,
            room: state,
            sequence: cursor.sequence,
            chain: cursor.chain,
            synced: cursor.sequence,
            groups,
            buffer: Vec::new(),
            promised: BTreeSet::new(),
            based: self.based,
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

fn damage(segment: u32, offset: u32, corruption: Flaw) -> Damage {
    Damage { segment, offset: offset.into(), flaw: corruption }
}
