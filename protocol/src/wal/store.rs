//! Decides in which order the log's bytes are written and synced, and how to recover them: the same code for the files
//! of a node and for simulated disks.
//!
//! - **Open**: read everything and refuse damage; make the recovered records durable before anything relies on them
//!   (hazard S29); repair the second copies of the promises, or refuse if a promise may be lost (hazard S27); after a
//!   possible truncation, continue in a new segment (hazard S28).
//! - **Commit**: [`push`](Store::push) records, [`write`](Store::write) and [`sync`](Store::sync) the log, then call
//!   [`keep_promises`](Store::keep_promises). A promise's second copy is written after the first is synced, so no crash
//!   tears both.
//! - **Roll over**, as part of a push: create the next segment before the old one refers to it, sync the old one before
//!   writing to the next, and sync the next one's header before any record. The new segment begins with a summary of
//!   all previous records, a base per group.
//! - **Release**, as part of a sync: delete the segments that are no longer needed, oldest first, and the snapshots
//!   replaced by newer ones (hazard S30). A crash may restore any of them; opening the log begins at the first segment
//!   after which none is missing.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::device::Device;
use super::index::Position;
use super::promise::PromiseSlots;
use super::reader::Reader;
use super::record::Record;
use super::recover::{Damage, Recoverer, Recovery, Spare};
use super::segment::{HEAD, HEADER, MAX_SEGMENT, Owner};
use super::state::GroupLog;
use super::writer::Appender;
use crate::ids::{GroupId, Incarnation, Slot};
use crate::planted::{Bug, planted};

/// Bytes rewritten at once when a log is opened.
const STEP: usize = 1 << 20;

/// The reason why the store cannot be used.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum StoreError<E> {
    /// The device failed.
    #[error("{0}")]
    Device(E),
    /// Data that was on the device is missing or damaged.
    #[error("{0}")]
    Damage(Damage),
    /// Both copies of a promise of this group may be lost (hazard S27).
    #[error("the promises of {0} are damaged, and so is the end of the log")]
    PromisesLost(GroupId),
    /// The promise file of this group has another version of the format.
    #[error("the promises of {0} have the format {1}, which this build cannot read")]
    PromiseVersion(GroupId, u16),
}

impl<E> From<Damage> for StoreError<E> {
    fn from(damage: Damage) -> StoreError<E> {
        StoreError::Damage(damage)
    }
}

/// Creates a log on an empty device, with a first segment of `size` bytes, and takes up `groups`. All of it is durable
/// afterwards.
///
/// # Errors
/// If the device fails.
///
/// # Panics
/// As [`Store::open`].
pub fn format<D: Device>(
    mut device: D,
    owner: Owner,
    groups: &[(GroupId, Incarnation)],
    size: u32,
) -> Result<D, D::Error> {
    let (appender, header) = Appender::new(owner, device.create(1, size, HEADER + HEAD)?);
    device.write(Position { segment: header.segment, offset: 0 }, &header.encode())?;
    device.sync(header.segment)?;
    let mut store = Store::new(device, appender, size);
    store.enter(groups)?;
    // The final record proves that the groups were there: otherwise damage to them would look like an interrupted write.
    store.close()?;
    Ok(store.into_device())
}

/// An open log.
#[derive(Debug)]
pub struct Store<D> {
    device: D,
    appender: Appender,
    reader: Reader,
    promises: BTreeMap<GroupId, PromiseSlots>,
    /// The size of the next segment, if opening the log found a prepared one.
    spare: Option<u32>,
    /// The minimum size of a segment in bytes.
    segment_bytes: u32,
    /// The first segment that may exist.
    first: u32,
    /// The existing snapshots.
    snapshots: BTreeSet<(GroupId, Slot)>,
    /// The group last reported as overdue, and the current segment at that time.
    overdue: Option<(GroupId, u32)>,
}

/// The problems found when a log was opened.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Found {
    /// The position of invalid bytes after the last valid record, unless an earlier opening found them already.
    pub maybe_truncated: Option<Position>,
    /// Groups with a damaged promise slot.
    pub torn_promises: Vec<GroupId>,
}

impl<D: Device> Store<D> {
    /// Opens the log of `owner`. The recovered state is durable when this returns (hazard S29). New segments have
    /// `segment_bytes`, or more if a record needs it.
    ///
    /// # Errors
    /// If the log is damaged, has another owner, or may have lost a promise; or if the device fails. If it has an entry above
    /// `known_level`, nothing has been written.
    ///
    /// # Panics
    /// If `segment_bytes` is too small for a header and a record's head, or exceeds the maximum size of a segment.
    pub fn open(
        mut device: D,
        owner: Owner,
        segment_bytes: u32,
        known_level: u8,
    ) -> Result<(Store<D>, Found), StoreError<D::Error>> {
        let mut recovery = recover(&mut device, owner, None, known_level)?;
        planted!(Bug::RecoveredNotSynced => Ok(()), else harden(&mut device, &recovery)).map_err(StoreError::Device)?;
        let promises = recover_promises(&mut device, &mut recovery)?;
        let torn = promises.iter().filter(|(_, (_, whole))| !whole).map(|(group, _)| *group).collect();
        let found = Found { maybe_truncated: recovery.maybe_truncated, torn_promises: torn };
        let spare = take_spare(&mut device, recovery.spare).map_err(StoreError::Device)?;
        let promises = promises.into_iter().map(|(group, (slots, _))| (group, slots)).collect();
        let first = device.segments().map_err(StoreError::Device)?.first().copied().unwrap_or(1);
        let snapshots = recover_snapshots(&mut device, &recovery.appender)?;
        let store = Store::new(device, recovery.appender, segment_bytes);
        let mut store = Store { promises, spare, first, snapshots, ..store };
        store.repair_end().map_err(StoreError::Device)?;
        Ok((store, found))
    }

    fn new(device: D, appender: Appender, segment_bytes: u32) -> Store<D> {
        assert!((HEADER + HEAD..=MAX_SEGMENT).contains(&segment_bytes), "segments of {segment_bytes} bytes");
        Store {
            device,
            appender,
            reader: Reader::new(),
            promises: BTreeMap::new(),
            spare: None,
            segment_bytes,
            first: 1,
            snapshots: BTreeSet::new(),
            overdue: None,
        }
    }

    /// Takes up groups, each with an empty log. This is durable when it returns.
    ///
    /// # Errors
    /// If the device fails.
    ///
    /// # Panics
    /// If one of them is there already.
    pub fn enter(&mut self, groups: &[(GroupId, Incarnation)]) -> Result<(), D::Error> {
        // First the slots, because a group without them may have lost a promise (hazard S27).
        for (group, incarnation) in groups {
            let (slots, content) = PromiseSlots::new(*incarnation, *group);
            assert!(self.promises.insert(*group, slots).is_none(), "{group} is there already");
            self.device.write_promise(*group, 0, &content)?;
            self.device.sync_promise(*group)?;
        }
        self.device.sync_names()?;
        for (group, incarnation) in groups {
            while let Err(no_room) = self.appender.push_enter(*group, *incarnation) {
                self.roll(no_room.size)?;
            }
        }
        self.write()?;
        self.sync()
    }

    /// Gives up a group, and deletes what only it needs. This is durable when it returns.
    ///
    /// # Errors
    /// If the device fails.
    ///
    /// # Panics
    /// If the group is not there.
    pub fn leave(&mut self, group: GroupId) -> Result<(), D::Error> {
        while let Err(no_room) = self.appender.push_leave(group) {
            self.roll(no_room.size)?;
        }
        self.write()?;
        self.sync()?;
        self.promises.remove(&group);
        self.device.remove_promise(group)?;
        self.device.sync_names()
    }

    /// Makes sure that the log can be continued, and read from its current segment on.
    fn repair_end(&mut self) -> Result<(), D::Error> {
        let least = self.appender.least_segment();
        if self.appender.is_ended() {
            // Record the possible truncation before anything else (hazard S28).
            let size = self.next_segment(least)?;
            self.begin_segment(size)?;
        } else if !self.appender.is_based() {
            // A crash occurred between the header of this segment and its bases.
            self.roll(least)?;
        }
        self.write()?;
        self.sync()
    }

    /// Adds a record. It is written when the segment is full or [`write`](Self::write) is called.
    ///
    /// # Errors
    /// If the device fails.
    ///
    /// # Panics
    /// If the group is unknown, or the record cannot follow the previous ones: a role's invariant is broken.
    pub fn push(&mut self, group: GroupId, record: &Record) -> Result<(), D::Error> {
        while let Err(no_room) = self.appender.push(group, record) {
            self.roll(no_room.size)?;
        }
        if let Record::Snapshot(slot) = record {
            self.snapshots.insert((group, *slot));
        }
        Ok(())
    }

    /// Writes the pushed records, and returns their size in bytes.
    ///
    /// # Errors
    /// If the device fails.
    pub fn write(&mut self) -> Result<usize, D::Error> {
        let pending = self.appender.pending();
        let bytes = pending.bytes.len();
        if bytes > 0 {
            self.device.write(pending.position, pending.bytes)?;
            self.appender.written();
        }
        Ok(bytes)
    }

    /// Makes everything written to the log durable.
    ///
    /// # Errors
    /// If it may not be durable: the store must not be used any more.
    pub fn sync(&mut self) -> Result<(), D::Error> {
        self.device.sync(self.appender.position().segment)?;
        self.appender.synced();
        self.release()
    }

    /// Deletes the segments and snapshots that the durable state no longer needs.
    fn release(&mut self) -> Result<(), D::Error> {
        let oldest = self.appender.release();
        let groups = self.appender.groups();
        let old = |(group, slot): &(GroupId, Slot)| groups.get(group).is_none_or(|state| *slot < state.start());
        let snapshots: Vec<(GroupId, Slot)> = self.snapshots.extract_if(.., old).collect();
        if self.first >= oldest && snapshots.is_empty() {
            return Ok(());
        }
        for (group, slot) in snapshots {
            self.device.remove_snapshot(group, slot)?;
        }
        while self.first < oldest {
            self.device.remove(self.first)?;
            self.first += 1;
        }
        self.device.sync_names()
    }

    /// Whether everything pushed is durable in the log.
    pub fn is_synced(&self) -> bool {
        self.appender.is_synced()
    }

    /// Writes the second copy of promises that have risen, and syncs it if `sync`. Must be called after the log with
    /// the first copy is synced, so that a crash never tears both (hazard S27).
    ///
    /// # Errors
    /// If the device fails.
    pub fn keep_promises(&mut self, sync: bool) -> Result<(), D::Error> {
        for (group, promise) in self.appender.take_promised() {
            let slots = self.promises.get_mut(&group).expect("opening the log creates the slots of every group");
            let (at, bytes) = slots.write(promise);
            self.device.write_promise(group, at, &bytes)?;
            if sync {
                self.device.sync_promise(group)?;
            }
        }
        Ok(())
    }

    /// Makes the second copies of all promises durable.
    ///
    /// # Errors
    /// If the device fails.
    pub fn sync_promises(&mut self) -> Result<(), D::Error> {
        self.promises.keys().try_for_each(|group| self.device.sync_promise(*group))
    }

    /// Starts preparing the next segment early, because this takes a while on a busy disk. The first segment is an
    /// exception, so that a mostly idle node uses little disk space.
    pub fn prepare(&mut self) {
        let position = self.appender.position();
        if self.spare.is_none() && (position.segment > 1 || position.offset >= self.appender.segment_size() / 4) {
            self.device.prepare(position.segment + 1, self.segment_bytes);
        }
    }

    /// Closes the log gracefully: writes a final record and makes everything durable.
    ///
    /// # Errors
    /// If the device fails.
    pub fn close(&mut self) -> Result<(), D::Error> {
        // The final record says that everything before it is durable.
        self.sync_promises()?;
        while let Err(no_room) = self.appender.push_closed() {
            self.roll(no_room.size)?;
        }
        self.write()?;
        self.sync()
    }

    /// The entries of a group in `[from, until)`, as many as fit `bytes`, but at least one if there is any. All pushed
    /// records must have been written.
    ///
    /// # Errors
    /// If the device fails or returns other data than was written.
    pub fn entries(
        &mut self,
        group: GroupId,
        range: (Slot, Slot),
        bytes: usize,
    ) -> Result<Vec<Bytes>, StoreError<D::Error>> {
        self.reader.entries(&mut self.device, &self.appender, group, range, bytes)
    }

    /// The state of each group as of the last record pushed.
    pub fn groups(&self) -> &BTreeMap<GroupId, GroupLog> {
        self.appender.groups()
    }

    /// The position of the next record.
    pub fn position(&self) -> Position {
        self.appender.position()
    }

    /// The minimum size of a new segment in bytes.
    pub fn segment_bytes(&self) -> u32 {
        self.segment_bytes
    }

    /// The number of segments in use: the current one, and earlier ones that are still needed.
    pub fn segments(&self) -> u32 {
        self.appender.position().segment + 1 - self.first
    }

    /// The group that prevents the deletion of old segments, if the log is long. A busy group takes snapshots in time,
    /// but a quiet one would retain everything that busy groups have written since its last entry. Each group is
    /// reported once per segment. A group takes a snapshot after `every` bytes of log, or after as many as its last
    /// snapshot had (`size`), if that is more.
    ///
    /// The `placement` group has a small state and writes little. It is reported as soon as it alone needs a segment, so it never
    /// makes the log longer.
    pub fn overdue(
        &mut self,
        every: u64,
        size: impl Fn(GroupId) -> u64,
        placement: Option<GroupId>,
    ) -> Option<GroupId> {
        let current = self.position().segment;
        let data = || self.groups().iter().filter(|(group, _)| Some(**group) != placement);
        let needed = data().filter_map(|(group, state)| Some((state.oldest()?, *group))).min();
        let is_alone = |group: &GroupId| {
            let oldest = self.groups().get(group).and_then(|state| state.oldest());
            oldest.is_some_and(|oldest| oldest < needed.map_or(current, |(segment, _)| segment))
        };
        let is_late = |(oldest, group): &(u32, GroupId)| {
            // A group writes up to twice as much between two snapshots, and so may every other group meanwhile.
            let enough = size(*group).max(every).saturating_mul(2 * data().count() as u64);
            u64::from(current - oldest) * u64::from(self.segment_bytes) > enough
        };
        let group = placement.filter(is_alone).or_else(|| needed.filter(is_late).map(|(_, group)| group))?;
        (self.overdue.replace((group, current)) != Some((group, current))).then_some(group)
    }

    /// The device.
    pub fn device(&self) -> &D {
        &self.device
    }

    /// The device. The caller must not write to the log through it.
    pub fn device_mut(&mut self) -> &mut D {
        &mut self.device
    }

    /// Returns the device without writing anything.
    pub fn into_device(self) -> D {
        self.device
    }

    /// Continues in the next segment, of at least `least` bytes. Syncs the old one first, whatever the policy, so that
    /// the existence of the new segment proves that nothing before it may be missing.
    fn roll(&mut self, least: u32) -> Result<(), D::Error> {
        // The next segment must exist before the old one refers to it.
        let size = self.next_segment(least)?;
        self.appender.end_segment();
        self.write()?;
        self.sync()?;
        self.begin_segment(size)
    }

    /// Creates the next segment if necessary, and returns its size.
    fn next_segment(&mut self, least: u32) -> Result<u32, D::Error> {
        match self.spare.take() {
            Some(size) if size >= least => Ok(size),
            _ => self.device.create(self.appender.position().segment + 1, self.segment_bytes, least),
        }
    }

    /// Begins the next segment, and makes its header durable.
    fn begin_segment(&mut self, size: u32) -> Result<(), D::Error> {
        let header = self.appender.begin_segment(size);
        self.device.write(Position { segment: header.segment, offset: 0 }, &header.encode())?;
        self.device.sync(header.segment)
    }
}

/// A log that is only read. Nothing is repaired, so it may be that of a running node.
#[derive(Debug)]
pub struct ReadOnly<D> {
    device: D,
    appender: Appender,
    reader: Reader,
}

impl<D: Device> ReadOnly<D> {
    /// Reads the log of `owner`; if `end` is given, as it was when that was the position of the next record.
    ///
    /// # Errors
    /// If the log is damaged, has another owner or an entry above `known_level`, or the device fails.
    pub fn open(
        mut device: D,
        owner: Owner,
        end: Option<Position>,
        known_level: u8,
    ) -> Result<ReadOnly<D>, StoreError<D::Error>> {
        let appender = recover(&mut device, owner, end, known_level)?.appender;
        Ok(ReadOnly { device, appender, reader: Reader::new() })
    }

    /// The state of each group.
    pub fn groups(&self) -> &BTreeMap<GroupId, GroupLog> {
        self.appender.groups()
    }

    /// The position after the last record.
    pub fn position(&self) -> Position {
        self.appender.position()
    }

    /// See [`Store::entries`].
    ///
    /// # Errors
    /// If the device fails or returns other data than before.
    pub fn entries(&mut self, group: GroupId, range: (Slot, Slot)) -> Result<Vec<Bytes>, StoreError<D::Error>> {
        self.reader.entries(&mut self.device, &self.appender, group, range, STEP)
    }
}

fn recover<D: Device>(
    device: &mut D,
    owner: Owner,
    end: Option<Position>,
    known_level: u8,
) -> Result<Recovery, StoreError<D::Error>> {
    let mut recoverer = Recoverer::new(owner).knowing(known_level);
    let mut bytes = Vec::new();
    for number in device.segments().map_err(StoreError::Device)? {
        device.read_segment(number, &mut bytes).map_err(StoreError::Device)?;
        if let Some(end) = end.filter(|end| end.segment == number) {
            bytes.iter_mut().skip(end.offset as usize).for_each(|byte| *byte = 0);
        }
        recoverer.segment(number, &bytes)?;
    }
    Ok(recoverer.finish()?)
}

/// Makes the recovered records durable, because they may have been only in the page cache (hazard S29). Rewrites all
/// records without proof of a sync: after a failed sync the page cache reports itself clean although the disk differs.
fn harden<D: Device>(device: &mut D, recovery: &Recovery) -> Result<(), D::Error> {
    let last = recovery.appender.position();
    // Only a record after the first ones proves that a sync of this segment, and so of its header, succeeded.
    let first = recovery.unsynced.offset;
    let mut at = if first <= HEADER { 0 } else { first };
    let mut bytes = vec![0; STEP.min((last.offset - at) as usize)];
    while at < last.offset {
        let step = bytes.len().min((last.offset - at) as usize);
        let position = Position { segment: last.segment, offset: at };
        let read = device.read(position, &mut bytes[..step])?;
        device.write(position, &bytes[..read])?;
        at += step as u32;
    }
    for number in device.segments()? {
        device.sync(number)?;
    }
    device.sync_names()
}

/// The promise slots of each group, and whether they were intact.
type Slots = BTreeMap<GroupId, (PromiseSlots, bool)>;

/// Reads the second copies of the promises, raises the log's promises to them, and repairs them. Both copies of each
/// promise are durable afterwards.
fn recover_promises<D: Device>(device: &mut D, recovery: &mut Recovery) -> Result<Slots, StoreError<D::Error>> {
    let mut promises = BTreeMap::new();
    let groups: Vec<GroupId> = recovery.appender.groups().keys().copied().collect();
    for group in groups {
        let content = device.read_promise(group).map_err(StoreError::Device)?;
        if let Some(version) = super::promise::other_version(&content) {
            return Err(StoreError::PromiseVersion(group, version));
        }
        let incarnation = recovery.appender.groups()[&group].incarnation();
        let mut slots = PromiseSlots::decode(incarnation, group, &content);
        let (whole, before) = (slots.is_whole(), slots.promise());
        // A slot is written after the log is synced, so a crash never tears both. So if a slot is damaged and the log
        // possibly truncated, a promise may be lost (hazard S27).
        let maybe_truncated = recovery.appender.groups()[&group].recovered().maybe_truncated;
        if (recovery.maybe_truncated.is_some() && !whole) || (maybe_truncated && before.is_none()) {
            return Err(StoreError::PromisesLost(group));
        }
        recovery.raise_promise(group, before.unwrap_or_default());
        let promise = recovery.appender.groups()[&group].promise();
        // Write the promise to both slots, unless the log was closed gracefully: a slot may be only in the page cache,
        // and a truncation may have removed the copy in the log.
        let kept = recovery.closed && whole && before == Some(promise);
        for _ in 0..if kept { 0 } else { 2 } {
            let (at, bytes) = slots.write(promise);
            device.write_promise(group, at, &bytes).map_err(StoreError::Device)?;
            device.sync_promise(group).map_err(StoreError::Device)?;
        }
        promises.insert(group, (slots, whole));
    }
    device.sync_names().map_err(StoreError::Device)?;
    Ok(promises)
}

/// The snapshots at which the groups' logs begin, whether they exist or not; loading finds missing ones. Deletes all
/// others, because no log refers to them.
fn recover_snapshots<D: Device>(
    device: &mut D,
    appender: &Appender,
) -> Result<BTreeSet<(GroupId, Slot)>, StoreError<D::Error>> {
    let groups = appender.groups().iter();
    let needed = groups.map(|(group, state)| (*group, state.start())).filter(|(_, start)| *start > Slot(0));
    let needed: BTreeSet<(GroupId, Slot)> = needed.collect();
    let found: BTreeSet<_> = device.snapshots().map_err(StoreError::Device)?.into_iter().collect();
    for (group, slot) in found.difference(&needed) {
        device.remove_snapshot(*group, *slot).map_err(StoreError::Device)?;
    }
    Ok(needed)
}

/// The size of the prepared segment, if it is usable.
fn take_spare<D: Device>(device: &mut D, spare: Option<Spare>) -> Result<Option<u32>, D::Error> {
    let Some(spare) = spare else { return Ok(None) };
    match u32::try_from(spare.size) {
        Ok(size) if spare.blank && (HEADER + HEAD..=MAX_SEGMENT).contains(&size) => Ok(Some(size)),
        _ => {
            device.remove(spare.segment)?;
            device.sync_names()?;
            Ok(None)
        }
    }
}
