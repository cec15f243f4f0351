//! Decides at startup how far each replica can be trusted, by comparing the log, the summary, the promise files and the
//! names of the snapshots. It writes nothing: the store makes its conclusions durable.
//!
//! Each group's promise file has two *promise slots*, which are unrelated to the slots of the log. A group's *floor* is
//! the newest intact record of its whole voting state (see `floors`).

use std::collections::BTreeMap;

use drachma_protocol::ids::{Ballot, GroupId, Slot};
use drachma_protocol::planted::planted;

use super::device::Device;
use super::index::RecordPosition;
use super::promise::{self, PromiseSlots};
use super::recover::{Recoverer, Recovery, WalDamage};
use super::segment::{HeaderError, LogOwner};
use super::state::GroupLog;
use super::store::StoreError;
use super::summary::SegmentSummary;

/// The problems found when a log was opened.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct LogProblems {
    /// The position of invalid bytes after the last valid record, unless an earlier opening found them already.
    pub maybe_truncated: Option<RecordPosition>,
    /// Groups with a damaged promise slot.
    pub torn_promises: Vec<GroupId>,
    pub damage: Vec<WalDamage>,
    /// Whether the summary is damaged or missing.
    pub is_summary_damaged: bool,
    /// Whether a promise file is newer than the log, which therefore has lost its end.
    pub is_older_than_promises: bool,
    /// The groups whose replicas must never vote again, because a promise may be lost.
    pub lost: Vec<GroupId>,
}

impl LogProblems {
    /// Whether any of the problems is one that a crash cannot cause.
    pub fn is_damaged(&self) -> bool {
        !self.damage.is_empty() || self.is_summary_damaged || self.is_older_than_promises || !self.lost.is_empty()
    }
}

/// A recovered log, and what the other files add to it.
#[derive(Debug)]
pub(super) struct StartupCheck {
    pub(super) recovery: Recovery,
    pub(super) problems: LogProblems,
    /// The contents of each group's promise file.
    pub(super) promises: BTreeMap<GroupId, PromiseSlots>,
    /// The promises in those files that are newer than the log's.
    pub(super) newer: BTreeMap<GroupId, Ballot>,
    /// The groups whose logs must begin at a newer snapshot than they have recorded, each with that snapshot's slot.
    pub(super) snapshots: BTreeMap<GroupId, Slot>,
}

impl StartupCheck {
    /// Reads the files of `owner`; if `end` is given, only the records before it, as for a replica that was moved
    /// aside.
    pub(super) fn read<D: Device>(
        device: &mut D,
        owner: LogOwner,
        end: Option<RecordPosition>,
        supported_format: u8,
    ) -> Result<StartupCheck, StoreError<D::Error>> {
        let mut recovery = recover(device, owner, end, supported_format)?;
        let files = device.snapshots().map_err(StoreError::Device)?;
        if recovery.may_lack_groups {
            // A group that has a snapshot but no floor is lost. Give it an empty log, so that its snapshot is moved
            // aside instead of being deleted as unreferenced.
            for (group, _) in &files {
                recovery.appender.groups.entry(*group).or_insert_with(|| {
                    let mut log = GroupLog::default();
                    log.mark_tail_lost();
                    log
                });
            }
        }

        let groups = recovery.appender.groups();
        let mut promises = BTreeMap::new();
        if end.is_none() {
            for (group, log) in groups {
                let content = device.read_promise(*group).map_err(StoreError::Device)?;
                if let Some(version) = promise::other_version(&content) {
                    return Err(StoreError::PromiseVersion(*group, version));
                }
                promises.insert(*group, PromiseSlots::decode(log.incarnation(), *group, &content));
            }
        }

        // A promise file is written after the log is synced. So a newer promise in it proves that the log has lost
        // synced records.
        let newer = promises.iter().filter_map(|(group, slots)| Some((*group, slots.promise()?)));
        let newer: BTreeMap<_, _> = newer.filter(|(group, promise)| *promise > groups[group].promise()).collect();

        // Because of that order, a crash cannot tear both the log and the promise file. But if a promise slot is
        // damaged and the log has just lost its end, both copies of a promise may be gone. An older truncation is
        // harmless, because the startup that found it rewrote both promise slots.
        let is_lost = |group: &GroupId, slots: &PromiseSlots| {
            let is_broken = recovery.broken.contains(group) || !newer.is_empty();
            (is_broken && !slots.is_intact()) || (groups[group].is_maybe_truncated() && slots.promise().is_none())
        };
        let problems = LogProblems {
            maybe_truncated: recovery.maybe_truncated,
            torn_promises: promises.iter().filter(|(_, slots)| !slots.is_intact()).map(|(group, _)| *group).collect(),
            damage: recovery.damage.clone(),
            is_summary_damaged: recovery.is_summary_damaged && end.is_none(),
            is_older_than_promises: !newer.is_empty(),
            lost: promises.iter().filter(|(group, slots)| is_lost(group, slots)).map(|(group, _)| *group).collect(),
        };
        if problems.is_summary_damaged {
            // Without the summary, the end of the log may have vanished without a trace.
            for log in recovery.appender.groups.values_mut() {
                log.mark_maybe_truncated();
            }
        }

        let adopt =
            |(group, log): (&GroupId, &GroupLog)| Some((*group, newest_snapshot(*group, log, &files, &problems)?));
        let snapshots = recovery.appender.groups().iter().filter_map(adopt).collect();
        Ok(StartupCheck { recovery, problems, promises, newer, snapshots })
    }
}

fn recover<D: Device>(
    device: &mut D,
    owner: LogOwner,
    end: Option<RecordPosition>,
    supported_format: u8,
) -> Result<Recovery, StoreError<D::Error>> {
    let mut recoverer = Recoverer::new(owner).with_supported_format(supported_format);
    if let Some(bytes) = device.read_summary().map_err(StoreError::Device)? {
        recoverer = match SegmentSummary::decode(owner, &bytes) {
            Err(HeaderError::Version(version)) => return Err(StoreError::SummaryVersion(version)),
            summary => recoverer.with_summary(summary.ok()),
        };
    }
    let mut bytes = Vec::new();
    for number in device.segments().map_err(StoreError::Device)? {
        device.read_segment(number, &mut bytes).map_err(StoreError::Device)?;
        if let Some(end) = end.filter(|end| end.segment == number) {
            for byte in bytes.iter_mut().skip(end.offset as usize) {
                *byte = 0;
            }
        }
        recoverer.segment(number, &bytes)?;
    }
    Ok(recoverer.finish()?)
}

/// The snapshot at which a log must begin instead of its start, if there is one.
///
/// After damage, the record of the newest snapshot may be lost, and the older snapshot and its entries deleted. A
/// complete snapshot has only chosen entries, so beginning there is always safe: it is what the replica would have
/// recorded next.
fn newest_snapshot(group: GroupId, log: &GroupLog, files: &[(GroupId, Slot)], problems: &LogProblems) -> Option<Slot> {
    let newest = files.iter().filter(|(of, _)| *of == group).map(|(_, slot)| *slot).max()?;
    let is_gone = log.start() > Slot(0) && !files.contains(&(group, log.start()));
    let is_needed =
        planted!(Bug::NewerSnapshotDeleted => false, else is_gone || problems.is_damaged() || log.is_maybe_truncated());
    (is_needed && newest > log.start() && !log.incarnation().is_witness()).then_some(newest)
}
