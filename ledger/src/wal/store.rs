//! Decides in which order the log's bytes are written and synced, and how to recover them: the same code for the files
//! of a node and for simulated disks.
//!
//! - **Open**: read everything, and skip or refuse damage; make the recovered records durable before anything relies on
//!   them; repair the second copies of the promises; after damage or a possible truncation, continue in a new segment;
//!   record what `start.rs` concludes from the other files; replace the summary.
//! - **Commit**: [`push`](WalStore::push) records, [`write`](WalStore::write) and [`sync`](WalStore::sync) the log,
//!   then call [`write_promise_copies`](WalStore::write_promise_copies). A promise's second copy is written after the
//!   first is synced, so no crash tears both.
//! - **Roll over**, as part of a push: create the next segment before the old one refers to it, sync the old one before
//!   writing to the next, and sync the next one's header before any record. The new segment begins with a summary of
//!   all previous records, a base per group.
//! - **Release**, as part of a sync: delete the segments that are no longer needed, oldest first, and the snapshots
//!   replaced by newer ones. A crash may restore any of them; opening the log begins at the first segment
//!   after which none is missing.
//! - **Heal**, when a read or the scrubber finds damage: write nothing more to the damaged segment, and ask the groups
//!   for snapshots, which release it. The state in memory has everything else.
//! - **Erase**, when an entry is old: leave its segment, and ask the groups for snapshots, too.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use drachma_protocol::log::record::{LogDamage, TruncationRecord, WalRecord};

use super::device::Device;
use super::erasure::is_due;
use super::index::RecordPosition;
use super::promise::{self, PromiseSlots};
use super::reader::WalReader;
use super::recover::{Recovery, WalDamage};
use super::segment::{LogOwner, MAX_SEGMENT, RECORD_HEAD_BYTES, SEGMENT_HEADER_BYTES};
pub use super::start::LogProblems;
use drachma_protocol::ids::{Ballot, GroupId, Incarnation, Slot};
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Date, Span};

use super::start::StartupCheck;
use super::state::GroupLog;
use super::summary::SegmentSummary;
use super::writer::Appender;

/// Bytes of entries that a log which is only read returns at once.
const READ_BATCH_BYTES: usize = 1 << 20;

/// The reason why the store cannot be used.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum StoreError<E> {
    #[error("{0}")]
    Device(E),
    /// Data that was on the device is missing or damaged.
    #[error("{0}")]
    Damage(WalDamage),
    /// Both copies of a promise of this group may be lost.
    #[error("the promises of {0} are damaged, and so is the end of the log")]
    PromisesLost(GroupId),
    /// The promise file of this group has another version of the format.
    #[error("the promises of {0} have the format {1}, which this build cannot read")]
    PromiseVersion(GroupId, u16),
    #[error("the summary of the log has the format {0}, which this build cannot read")]
    SummaryVersion(u16),
}

impl<E> From<WalDamage> for StoreError<E> {
    fn from(damage: WalDamage) -> StoreError<E> {
        StoreError::Damage(damage)
    }
}

/// Creates a log on an empty device, with a first segment of `size` bytes, and adds `groups` to it. Those in
/// `snapshots` begin at the given slots. All of it is durable afterwards.
///
/// # Errors
/// If the device fails.
///
/// # Panics
/// As [`WalStore::open`].
pub fn format<D: Device>(
    mut device: D,
    owner: LogOwner,
    groups: &[(GroupId, Incarnation)],
    snapshots: &[(GroupId, Slot)],
    size: u32,
) -> Result<D, D::Error> {
    let (appender, header) = Appender::new(owner, device.create(1, size, SEGMENT_HEADER_BYTES + RECORD_HEAD_BYTES)?);
    device.write(RecordPosition { segment: header.segment, offset: 0 }, &header.encode())?;
    device.sync(header.segment)?;
    let mut store = WalStore::new(device, appender, size);
    store.add_groups(groups)?;
    for (group, slot) in snapshots {
        store.push(*group, &WalRecord::Snapshot(*slot))?;
        store.flush()?;
    }
    // The final record proves that the groups were there: otherwise damage to them would look like an interrupted
    // write.
    store.close()?;
    Ok(store.into_device())
}

/// A file of a running node's log that was found damaged or missing.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum DamagedFile {
    /// A segment, from this position on.
    Segment(RecordPosition),
    Promises(GroupId),
    Summary,
}

/// The information that is needed to check a log's files, beyond their contents.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct LogOutline {
    pub has_summary: bool,
    /// Where the records of each earlier segment end, unless it is known to be damaged. A torn write may follow them.
    pub ends: BTreeMap<u32, u32>,
    /// What was last written to each group's file of promises. Empty for a stopped node.
    pub promises: BTreeMap<GroupId, PromiseSlots>,
}

impl LogOutline {
    fn from_appender(appender: &Appender, is_damaged: impl Fn(u32) -> bool) -> LogOutline {
        let ends = appender.ends.range(..appender.segment).filter(|(segment, _)| !is_damaged(**segment));
        let ends = ends.map(|(segment, end)| (*segment, *end)).collect();
        LogOutline { has_summary: appender.is_v2, ends, promises: BTreeMap::new() }
    }
}

#[derive(Debug)]
pub struct WalStore<D> {
    device: D,
    appender: Appender,
    reader: WalReader,
    promises: BTreeMap<GroupId, PromiseSlots>,
    /// The size of the next segment, if opening the log found a prepared one.
    spare: Option<u32>,
    /// The minimum size of a segment in bytes.
    segment_bytes: u32,
    /// The first segment that may exist.
    first: u32,
    snapshots: BTreeSet<(GroupId, Slot)>,
    /// The group last reported as overdue, and the current segment at that time.
    overdue: Option<(GroupId, u32)>,
    /// The sequence number of the last summary.
    summarised: Option<u64>,
    is_closed: bool,
    /// The damaged segments that are still needed.
    damaged: BTreeSet<u32>,
    /// The damage that has not been reported to the groups yet.
    unreported: Vec<(GroupId, LogDamage)>,
}

impl<D: Device> WalStore<D> {
    /// Opens the log of `owner`. The recovered state is durable when this returns. New segments have
    /// `segment_bytes`, or more if a record needs it.
    ///
    /// # Errors
    /// If the device fails, or nothing of the log is left. In the first format, also if the log is damaged or may have
    /// lost a promise. If it has an entry above `supported_format`, nothing has been written.
    ///
    /// # Panics
    /// If `segment_bytes` is too small for a header and a record's head, or exceeds the maximum size of a segment.
    pub fn open(
        mut device: D,
        owner: LogOwner,
        segment_bytes: u32,
        supported_format: u8,
    ) -> Result<(WalStore<D>, LogProblems), StoreError<D::Error>> {
        let start = StartupCheck::read(&mut device, owner, None, supported_format)?;
        if let Some(group) = start.problems.lost.first().filter(|_| !start.recovery.appender.is_v2) {
            return Err(StoreError::PromisesLost(*group));
        }
        WalStore::resume(device, start, segment_bytes).map_err(StoreError::Device)
    }

    /// Makes the conclusions of a start durable. Each step leaves the evidence for the later ones, so after a crash the
    /// next start concludes the same.
    fn resume(mut device: D, start: StartupCheck, segment_bytes: u32) -> Result<(WalStore<D>, LogProblems), D::Error> {
        let StartupCheck { recovery, problems, mut promises, newer, snapshots } = start;
        let damaged: BTreeSet<u32> = problems.damage.iter().map(|damage| damage.segment).collect();

        // Records that were only in the page cache must reach the disk before a replica acknowledges them.
        planted!(Bug::RecoveredNotSynced => Ok(()), else sync_recovered(&mut device, &recovery, &damaged))?;

        for (group, slots) in &mut promises {
            let promise = recovery.appender.groups()[group].promise().max(slots.promise().unwrap_or_default());
            if !problems.lost.contains(group) {
                // Unless the log was closed gracefully, a slot may be only in the page cache. And a truncation may have
                // removed the copy in the log.
                if !(recovery.closed && slots.is_intact() && slots.promise() == Some(promise)) {
                    rewrite_promises(&mut device, *group, slots, promise)?;
                }
            } else if !newer.contains_key(group) {
                // The next start will take this truncation for an old one, and would then trust the one remaining slot.
                device.remove_promise(*group)?;
            }
        }
        device.sync_names()?;

        let spare = take_spare(&mut device, &recovery)?;
        let first = device.segments()?.into_iter().chain(damaged.first().copied()).min().unwrap_or(1);
        let store = WalStore::new(device, recovery.appender, segment_bytes);
        let mut store = WalStore { promises, spare, first, damaged, ..store };
        store.repair_end()?;
        store.raise_promises(&newer, &problems.lost)?;
        store.adopt_snapshots(&snapshots)?;
        for group in &problems.lost {
            store.device.set_aside(*group, &store.appender.groups()[group], store.appender.position())?;
            store.remove_group(*group)?;
        }

        // The old summary may say that the node stopped gracefully, which would vouch for a tail that is lost later.
        planted!(Bug::SummaryKept => Ok(()), else store.write_summary())?;
        Ok((store, problems))
    }

    /// Records the promises that only their second copies have. They prove that the log has lost its end, with the
    /// records of any group. So every group is durably marked as truncated before the first promise is raised, which
    /// destroys that proof.
    fn raise_promises(&mut self, newer: &BTreeMap<GroupId, Ballot>, lost: &[GroupId]) -> Result<(), D::Error> {
        if newer.is_empty() {
            return Ok(());
        }
        let doubt = WalRecord::Doubt(TruncationRecord { lost_tail: self.appender.is_v2 });
        for group in self.groups().keys().copied().collect::<Vec<_>>() {
            planted!(Bug::OlderLogVotes => Ok(()), else self.push(group, &doubt))?;
        }
        self.flush()?;
        for (group, promise) in newer.iter().filter(|(group, _)| !lost.contains(group)) {
            self.push(*group, &WalRecord::Promise(*promise))?;
        }
        self.flush()?;
        self.write_promise_copies(true)
    }

    /// Begins logs at the snapshots that a start has `adopted`. Only then deletes those to which no log refers.
    /// Loading finds missing ones.
    fn adopt_snapshots(&mut self, adopted: &BTreeMap<GroupId, Slot>) -> Result<(), D::Error> {
        for (group, slot) in adopted {
            self.push(*group, &WalRecord::Snapshot(*slot))?;
            self.flush()?;
        }
        let starts = self.groups().iter().map(|(group, state)| (*group, state.start()));
        self.snapshots = starts.filter(|(_, start)| *start > Slot(0)).collect();
        let found = self.device.snapshots()?.into_iter().collect::<BTreeSet<_>>();
        for (group, slot) in found.difference(&self.snapshots) {
            self.device.remove_snapshot(*group, *slot)?;
            // Its history goes next. If a power cut brought it back without that, a later start could adopt it.
            self.device.sync_names()?;
        }
        Ok(())
    }

    fn new(device: D, appender: Appender, segment_bytes: u32) -> WalStore<D> {
        assert!(
            (SEGMENT_HEADER_BYTES + RECORD_HEAD_BYTES..=MAX_SEGMENT).contains(&segment_bytes),
            "segments of {segment_bytes} bytes"
        );
        WalStore {
            device,
            appender,
            reader: WalReader::new(),
            promises: BTreeMap::new(),
            spare: None,
            segment_bytes,
            first: 1,
            snapshots: BTreeSet::new(),
            overdue: None,
            summarised: None,
            is_closed: false,
            damaged: BTreeSet::new(),
            unreported: Vec::new(),
        }
    }

    /// Switches to the second format, unless the log has it.
    ///
    /// # Errors
    /// If the device fails.
    pub fn upgrade_format(&mut self) -> Result<(), D::Error> {
        if !std::mem::replace(&mut self.appender.is_v2, true) {
            // The summary comes first, because a seeded segment without one is a sign of damage.
            self.flush()?;
            self.write_summary()?;
        }
        if !self.appender.is_seeded() {
            // No larger than the current segment, so that an idle node uses little disk space.
            let usual = self.segment_bytes;
            self.segment_bytes = usual.min(self.appender.segment_size());
            self.leave_segment()?;
            self.segment_bytes = usual;
        }
        Ok(())
    }

    /// Whether [`take_summary`](Self::take_summary) has one.
    pub fn is_summary_due(&self) -> bool {
        // If it described an unsynced record, each power failure would look like damage.
        self.appender.is_v2 && self.is_synced() && self.summarised != Some(self.appender.sequence())
    }

    /// The next summary, if the log has the second format, is synced, and has changed since the last one. Summaries
    /// must be written in order. Skipping one is safe.
    pub fn take_summary(&mut self) -> Option<SegmentSummary> {
        self.is_summary_due().then(|| {
            self.summarised = Some(self.appender.sequence());
            self.appender.summary(self.is_closed)
        })
    }

    /// Writes the next summary, if there is one.
    ///
    /// # Errors
    /// If the device fails.
    pub fn write_summary(&mut self) -> Result<(), D::Error> {
        self.take_summary().map_or(Ok(()), |summary| self.device.write_summary(&summary.to_bytes()))
    }

    /// See [`LogOutline`].
    pub fn outline(&self) -> LogOutline {
        let promises = self.promises.clone();
        LogOutline { promises, ..LogOutline::from_appender(&self.appender, |segment| self.damaged.contains(&segment)) }
    }

    /// Heals damage, or begins to; see [`take_damage`](Self::take_damage). Returns false if it is known, or the file is
    /// no longer needed.
    ///
    /// # Errors
    /// If the device fails.
    pub fn report(&mut self, file: DamagedFile) -> Result<bool, D::Error> {
        let next = self.position();
        match file {
            // A start would take it for a torn write. But nothing reads what follows the end record of a segment.
            DamagedFile::Segment(at) if at.segment == next.segment && at >= next => self.leave_segment()?,
            DamagedFile::Segment(at)
                if (self.first..=next.segment).contains(&at.segment) && !self.damaged.contains(&at.segment) =>
            {
                self.record_damage(at)?;
            }
            DamagedFile::Promises(group) if self.promises.contains_key(&group) => {
                // The first copy must be durable while a slot is written.
                self.flush()?;
                let log = &self.appender.groups()[&group];
                let mut slots = PromiseSlots::decode(log.incarnation(), group, &self.device.read_promise(group)?);
                rewrite_promises(&mut self.device, group, &mut slots, log.promise())?;
                self.promises.insert(group, slots);
                self.device.sync_names()?;
            }
            DamagedFile::Summary if self.appender.is_v2 => {
                self.flush()?;
                self.summarised = None;
                self.write_summary()?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn record_damage(&mut self, at: RecordPosition) -> Result<(), D::Error> {
        self.damaged.insert(at.segment);
        if at.segment == self.position().segment {
            // The bases of the next segment come from memory, so only chosen entries remain in danger.
            self.leave_segment()?;
        }
        // Segments are deleted in order, so this also concerns the groups that only need an earlier one.
        let needs = |state: &GroupLog| state.oldest().is_some_and(|oldest| oldest <= at.segment);
        let concerned = self.appender.groups().iter().filter(|(_, state)| needs(state));
        self.unreported.extend(concerned.map(|(group, state)| (*group, state.damage_from(at))));
        Ok(())
    }

    /// The damage that reads and reports have found since the last call. The replicas must get it before the result of
    /// that read.
    pub fn take_damage(&mut self) -> Vec<(GroupId, LogDamage)> {
        std::mem::take(&mut self.unreported)
    }

    /// The damaged segments that are not deleted yet.
    pub fn damaged_segments(&self) -> &BTreeSet<u32> {
        &self.damaged
    }

    /// Continues in a new segment, whose bases are durable afterwards.
    fn leave_segment(&mut self) -> Result<(), D::Error> {
        self.roll(self.appender.min_segment_bytes())?;
        self.flush()
    }

    fn flush(&mut self) -> Result<(), D::Error> {
        self.write()?;
        self.sync()
    }

    /// Adds groups, each with an empty log. This is durable when it returns.
    ///
    /// # Errors
    /// If the device fails.
    ///
    /// # Panics
    /// If one of them is there already.
    pub fn add_groups(&mut self, groups: &[(GroupId, Incarnation)]) -> Result<(), D::Error> {
        // First the slots, because a group without them may have lost a promise.
        for (group, incarnation) in groups {
            let (slots, content) = PromiseSlots::new(*incarnation, *group);
            assert!(self.promises.insert(*group, slots).is_none(), "{group} is there already");
            self.device.write_promise(*group, 0, &content)?;
            self.device.sync_promise(*group)?;
        }
        self.device.sync_names()?;
        for (group, incarnation) in groups {
            while let Err(full) = self.appender.push_enter(*group, *incarnation) {
                self.roll(full.size)?;
            }
        }
        self.flush()
    }

    /// Removes a group, and deletes the files that only it needs. This is durable when it returns.
    ///
    /// # Errors
    /// If the device fails.
    ///
    /// # Panics
    /// If the group is not there.
    pub fn remove_group(&mut self, group: GroupId) -> Result<(), D::Error> {
        while let Err(full) = self.appender.push_leave(group) {
            self.roll(full.size)?;
        }
        self.flush()?;
        self.promises.remove(&group);
        self.device.remove_promise(group)?;
        self.device.sync_names()
    }

    /// Makes sure that the log can be continued, and read from its current segment on.
    fn repair_end(&mut self) -> Result<(), D::Error> {
        let least = self.appender.min_segment_bytes();
        if self.appender.is_ended() {
            // Record the possible truncation before anything else.
            let size = self.next_segment(least)?;
            self.begin_segment(size)?;
        } else if !self.appender.has_bases() {
            // A crash occurred between the header of this segment and its bases.
            self.roll(least)?;
        }
        self.flush()
    }

    /// Adds a record. It is written when the segment is full or [`write`](Self::write) is called.
    ///
    /// # Errors
    /// If the device fails.
    ///
    /// # Panics
    /// If the group is unknown, or the record cannot follow the previous ones: a role's invariant is broken.
    pub fn push(&mut self, group: GroupId, record: &WalRecord) -> Result<(), D::Error> {
        while let Err(full) = self.appender.push(group, record) {
            self.roll(full.size)?;
        }
        if let WalRecord::Snapshot(slot) = record {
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
        planted!(
            Bug::SummaryUnsynced => if self.appender.is_v2 {
                self.device.write_summary(&self.appender.summary(false).to_bytes())?;
            },
            else {}
        );
        self.device.sync(self.appender.position().segment)?;
        self.appender.synced();
        // Only now are the records durable that make older segments and snapshots unnecessary.
        self.release()
    }

    /// Deletes the segments and snapshots that the durable state no longer needs.
    fn release(&mut self) -> Result<(), D::Error> {
        // A hole may have no other copy, and its segment may be readable again some day.
        let has_hole = !self.damaged.is_empty() && self.groups().values().any(|state| !state.holes().is_empty());
        let oldest = if has_hole { self.first } else { self.appender.release() };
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
            self.damaged.remove(&self.first);
            self.first += 1;
        }
        self.reader.release(oldest);
        self.device.sync_names()
    }

    /// Whether everything pushed is durable in the log.
    pub fn is_synced(&self) -> bool {
        self.appender.is_synced()
    }

    /// Writes the second copy of promises that have risen, and syncs it if `sync`. Must be called after the log with
    /// the first copy is synced, so that a crash never tears both.
    ///
    /// # Errors
    /// If the device fails.
    pub fn write_promise_copies(&mut self, sync: bool) -> Result<(), D::Error> {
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
    /// exception, so that a mostly idle node uses little disk space. So is the one that a new log begins for the second
    /// format.
    pub fn prepare(&mut self) {
        let position = self.appender.position();
        let is_first = position.segment <= 1 + u32::from(self.appender.is_v2);
        if self.spare.is_none() && (!is_first || position.offset >= self.appender.segment_size() / 4) {
            self.device.prepare(position.segment + 1, self.segment_bytes);
        }
    }

    /// Closes the log gracefully: writes a final record and makes everything durable. The next summary says so.
    ///
    /// # Errors
    /// If the device fails.
    pub fn close(&mut self) -> Result<(), D::Error> {
        // The final record says that everything before it is durable.
        self.sync_promises()?;
        self.is_closed = true;
        while let Err(full) = self.appender.push_closed() {
            self.roll(full.size)?;
        }
        self.flush()
    }

    /// The entries of a group in `[from, until)`, as many as fit `bytes`, and up to the first hole. All pushed
    /// records must have been written. A damaged record begins a hole; see [`take_damage`](Self::take_damage).
    ///
    /// # Errors
    /// If the device fails.
    pub fn entries(&mut self, group: GroupId, range: (Slot, Slot), bytes: usize) -> Result<Vec<Bytes>, D::Error> {
        let mut entries = Vec::new();
        // After damage, a new segment may have the entry again.
        for _ in 0..2 {
            let read = self.reader.entries(&mut self.device, &self.appender, group, range, bytes)?;
            entries = read.entries;
            let Some(at) = read.damaged else { break };
            self.record_damage(at)?;
        }
        Ok(entries)
    }

    /// The state of each group as of the last record pushed.
    pub fn groups(&self) -> &BTreeMap<GroupId, GroupLog> {
        self.appender.groups()
    }

    pub fn position(&self) -> RecordPosition {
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
    /// The `placement` group has a small state and writes little. It is reported as soon as it alone needs a segment,
    /// so it never makes the log longer.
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

    /// The date of the oldest entry in any segment, needed or not.
    pub fn oldest_entry(&self) -> Option<Date> {
        self.appender.ages.oldest()
    }

    /// Takes the next step towards deleting old entries, for a `period` of `key_change_seconds`. Call it every second
    /// or so, between two commits. Returns the groups that should take a snapshot. With `force`, they are asked even if
    /// no entry is old.
    ///
    /// # Errors
    /// If the device fails.
    pub fn erase(&mut self, now: Date, period: Span, force: bool) -> Result<Vec<GroupId>, D::Error> {
        self.appender.ages.date_undated(now, period);
        let is_old = |store: &Self| store.oldest_entry().is_some_and(|oldest| is_due(oldest, now, period));
        if !(force || is_old(self)) || !self.appender.ages.begin_round(now, period) {
            return Ok(Vec::new());
        }
        // Only a sync deletes what the last round's snapshots have released, and a node may be configured to sync
        // rarely.
        self.flush()?;
        // While a group keeps an earlier segment, another one in each round would only fill the disk. The new segment
        // repeats the entries that are not known to be chosen, so a later round leaves it, too.
        if is_old(self) && self.segments() == 1 {
            planted!(Bug::IdleLogKeepsValues => Ok(()), else self.leave_segment())?;
        }
        let is_wanted = force || is_old(self);
        Ok(self
            .groups()
            .iter()
            .filter(|(_, log)| is_wanted && log.oldest().is_some())
            .map(|(group, _)| *group)
            .collect())
    }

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
        self.flush()?;
        self.begin_segment(size)
    }

    /// Creates the next segment if necessary, and returns its size.
    fn next_segment(&mut self, least: u32) -> Result<u32, D::Error> {
        let next = self.appender.position().segment + 1;
        match self.spare.take() {
            // It may have vanished since the start. Once the log announces it, that would prove a loss.
            Some(size) if size >= least && self.device.segments()?.contains(&next) => Ok(size),
            _ => self.device.create(next, self.segment_bytes, least),
        }
    }

    /// Begins the next segment, and makes its header durable.
    fn begin_segment(&mut self, size: u32) -> Result<(), D::Error> {
        let header = self.appender.begin_segment(size);
        self.device.write(RecordPosition { segment: header.segment, offset: 0 }, &header.encode())?;
        self.device.sync(header.segment)
    }
}

/// A log that is only read. Nothing is repaired, so it may be that of a running node.
#[derive(Debug)]
pub struct ReadOnlyStore<D> {
    device: D,
    appender: Appender,
    reader: WalReader,
    problems: LogProblems,
}

impl<D: Device> ReadOnlyStore<D> {
    /// Reads the log of `owner`, with the conclusions of a start; if `end` is given, as it was when that was the
    /// position of the next record.
    ///
    /// # Errors
    /// As [`WalStore::open`], except for lost promises.
    pub fn open(
        mut device: D,
        owner: LogOwner,
        end: Option<RecordPosition>,
        supported_format: u8,
    ) -> Result<ReadOnlyStore<D>, StoreError<D::Error>> {
        let StartupCheck { recovery, problems, snapshots, .. } =
            StartupCheck::read(&mut device, owner, end, supported_format)?;
        let mut appender = recovery.appender;
        let next = appender.position();
        let lost_tail = appender.is_v2;
        for (group, log) in &mut appender.groups {
            if problems.is_older_than_promises {
                log.mark_truncated(lost_tail);
            }
            if let Some(slot) = snapshots.get(group) {
                log.apply(&WalRecord::Snapshot(*slot), next).expect("a start only adopts newer snapshots");
            }
        }
        Ok(ReadOnlyStore { device, appender, reader: WalReader::new(), problems })
    }

    pub fn groups(&self) -> &BTreeMap<GroupId, GroupLog> {
        self.appender.groups()
    }

    pub fn position(&self) -> RecordPosition {
        self.appender.position()
    }

    /// See [`LogOutline`].
    pub fn outline(&self) -> LogOutline {
        LogOutline::from_appender(&self.appender, |segment| {
            self.problems.damage.iter().any(|damage| damage.segment == segment)
        })
    }

    /// The problems that a start would find.
    pub fn problems(&self) -> &LogProblems {
        &self.problems
    }

    /// See [`WalStore::entries`].
    ///
    /// # Errors
    /// If the device fails.
    pub fn entries(&mut self, group: GroupId, range: (Slot, Slot)) -> Result<Vec<Bytes>, StoreError<D::Error>> {
        let read = self.reader.entries(&mut self.device, &self.appender, group, range, READ_BATCH_BYTES);
        let mut entries = read.map_err(StoreError::Device)?.entries;
        let (from, until) = range;
        if entries.is_empty() && from < until {
            // Only the summary may have it.
            entries.extend(self.groups().get(&group).and_then(|log| log.unchosen(from)).cloned());
        }
        Ok(entries)
    }
}

/// Makes the recovered records durable, because they may have been only in the page cache. Rewrites all
/// records without proof of a sync: after a failed sync the page cache reports itself clean although the disk differs
/// (Rebello et al., *Can Applications Recover from fsync Failures?*, 2020).
///
/// A damaged segment is left alone, because writing to it may fail. New bases replace what the replicas' votes need of
/// it.
fn sync_recovered<D: Device>(device: &mut D, recovery: &Recovery, damaged: &BTreeSet<u32>) -> Result<(), D::Error> {
    let (at, bytes) = &recovery.unproven;
    if !bytes.is_empty() && !damaged.contains(&at.segment) {
        device.write(*at, bytes)?;
    }
    for number in device.segments()?.into_iter().filter(|number| !damaged.contains(number)) {
        device.sync(number)?;
    }
    device.sync_names()
}

/// Writes a promise to both slots, one after the other, and a damaged one first.
fn rewrite_promises<D: Device>(
    device: &mut D,
    group: GroupId,
    slots: &mut PromiseSlots,
    ballot: Ballot,
) -> Result<(), D::Error> {
    for _ in 0..2 {
        let (at, mut bytes) = slots.write(ballot);
        // A disk that cannot read a block cannot change a part of it either.
        bytes.resize(if at == 0 { promise::SECOND_SLOT_OFFSET } else { promise::SLOT_BYTES }, 0);
        device.write_promise(group, at, &bytes)?;
        device.sync_promise(group)?;
    }
    Ok(())
}

/// The size of the prepared segment, if it is usable.
fn take_spare<D: Device>(device: &mut D, recovery: &Recovery) -> Result<Option<u32>, D::Error> {
    let Some(spare) = recovery.spare else { return Ok(None) };
    match u32::try_from(spare.size) {
        Ok(size) if spare.blank && (SEGMENT_HEADER_BYTES + RECORD_HEAD_BYTES..=MAX_SEGMENT).contains(&size) => {
            Ok(Some(size))
        }
        // It is about to be replaced. The log may announce it, so after a crash its absence would prove a loss.
        _ if recovery.appender.is_ended() => Ok(None),
        _ => {
            device.remove(spare.segment)?;
            device.sync_names()?;
            Ok(None)
        }
    }
}
