//! What the simulator knows about the files of a disk, to inject faults into them and to work out what each fault may
//! lose.

use std::ops::Range;

use drachma_ledger::lsm::RowFile;
use drachma_ledger::snapshot::HistoryLog;
use drachma_ledger::wal::index::RecordPosition;
use drachma_ledger::wal::summary::SegmentSummary;
use drachma_protocol::ids::{GroupId, Slot};

use super::device::File;
use super::faults::{DiskFault, FaultEffect, FaultTarget, FileFaults, PossibleLoss, VoteRisk};
use super::{Disk, State};

/// The end of the log after a commit, with each group's slots that were not known to be chosen then.
pub(super) type CommitPoint = (RecordPosition, Vec<(GroupId, Range<Slot>)>);

impl Disk {
    /// Records what the log has up to its present end.
    pub(super) fn record_commit_point(&mut self) {
        let State::Up(store) = &self.state else { return };
        let end = store.position();
        let states = self.acknowledged.iter();
        let open = states.map(|(group, state)| (*group, state.chosen..state.chosen.plus(state.tail.len())));
        self.commit_points.truncate(self.commit_points.partition_point(|(before, _)| *before < end));
        self.commit_points.push((end, open.collect()));
    }

    /// The entries that need a part of the log: those in it, and those that it shows chosen. Also whether no later
    /// commit proves that the part was synced.
    pub fn entries_between(&self, from: RecordPosition, until: RecordPosition) -> (Vec<(GroupId, Range<Slot>)>, bool) {
        let first = self.commit_points.partition_point(|(end, _)| *end <= from);
        let last = self.commit_points.partition_point(|(end, _)| *end < until);
        let commits = &self.commit_points[first.min(last)..self.commit_points.len().min(last + 1)];
        let of = |commit: &CommitPoint, group| {
            commit.1.iter().find(|(other, _)| *other == group).map(|(_, open)| open.clone())
        };
        let entries = self.hosted.keys().filter_map(|group| {
            let before = first.checked_sub(1).and_then(|before| of(&self.commit_points[before], *group));
            let length = commits.iter().filter_map(|commit| Some(of(commit, *group)?.end)).max()?;
            Some((*group, before.map_or(Slot(0), |open| open.start)..length)).filter(|(_, slots)| !slots.is_empty())
        });
        (entries.collect(), last + 1 >= self.commit_points.len())
    }

    /// The position of the log's summary, if one is durable.
    pub fn summarised(&self) -> Option<RecordPosition> {
        SegmentSummary::decode(self.owner, self.device().on_disk(File::Summary)).ok().map(|summary| summary.position)
    }

    /// Whether the log ends in a segment, or may.
    pub fn is_last(&self, segment: u32) -> bool {
        self.commit_points.last().is_none_or(|(end, _)| segment >= end.segment)
    }

    /// Whether a replica is in doubt by the records that are durable.
    pub fn is_in_doubt(&self) -> bool {
        self.acknowledged.values().any(|state| state.maybe_truncated)
    }

    /// The durable bytes of a file, as if it had no faults.
    pub fn written(&self, target: FaultTarget) -> Vec<u8> {
        match target {
            FaultTarget::File(file) => self.device().durable(file).unwrap_or_default().to_vec(),
            FaultTarget::History(number) => {
                self.history().get(number).map_or_else(Vec::new, |file| file.content().bytes.clone())
            }
        }
    }

    /// The bytes of a small file before it was last replaced.
    pub fn previous(&self, target: FaultTarget) -> Option<&[u8]> {
        let FaultTarget::File(file @ (File::Summary | File::Map(_))) = target else { return None };
        self.device().previous(file)
    }

    /// Whether one file durably has the bytes of another, and only faults that are `harmless`.
    pub fn is_copy(&self, copy: File, original: File, harmless: impl Fn(&FaultEffect) -> bool) -> bool {
        let device = self.device();
        let mut faults = device.faults_of(copy).into_iter().flat_map(|faults| &faults.0);
        device.durable(copy).is_some_and(|bytes| Some(bytes) == device.durable(original))
            && faults.all(|fault| harmless(&fault.effect))
    }

    /// Whether the snapshot at which a group's log begins links a file with this row.
    pub fn links_rows(&self, group: GroupId, log: HistoryLog, position: u64) -> bool {
        let start = self.acknowledged(group).map(|state| state.start);
        let mut links = self.device().links(group).filter(|(slot, _)| Some(*slot) == start);
        links.any(|(_, file)| file.content().label.as_ref().is_some_and(|label| label.has(log, position)))
    }

    /// Whether the next start reads a file.
    pub fn is_needed(&self, target: FaultTarget) -> bool {
        let is_start = |group, slot| self.acknowledged(group).is_some_and(|state| state.start == slot);
        match target {
            FaultTarget::File(File::Snapshot(group, slot) | File::Mirror(group, slot)) => is_start(group, slot),
            FaultTarget::File(_) => true,
            FaultTarget::History(number) => self.acknowledged.iter().any(|(group, state)| {
                self.device().links(*group).any(|(slot, file)| (slot, file.number()) == (state.start, number))
            }),
        }
    }

    /// Whether a fault is in bytes that no record needs. There are three such cases:
    ///
    /// - It is in the promise file of a deleted replica, which a crash has left behind. A start only reads the files of
    ///   the groups in its log, and a new replica of the group overwrites the whole file.
    /// - It lies after the last record of an earlier segment. A start has taken it for a torn write, and the log has
    ///   continued in the next segment. The bytes stay, like those of any torn write, until their segment is deleted.
    /// - Its whole segment is missing, and the log has no entry there or before, and waits for no repair of it. The
    ///   replicas have then learnt its entries again, and no file is left to delete. If they had not, the checkers of
    ///   the entries would fail.
    pub fn is_abandoned(&self, target: FaultTarget, fault: &DiskFault) -> bool {
        let State::Up(store) = &self.state else { return false };
        let segment = match target {
            FaultTarget::File(File::Segment(segment)) => segment,
            FaultTarget::File(File::Promise(group)) => return !store.groups().contains_key(&group),
            _ => return false,
        };
        let is_missing =
            self.faults().iter().any(|(other, known)| *other == target && known.effect == FaultEffect::Missing);
        let is_used = store.groups().values().any(|log| log.oldest().is_some_and(|oldest| oldest <= segment));
        if is_missing && !is_used && !store.damaged_segments().contains(&segment) {
            return true;
        }
        store.outline().ends.get(&segment).is_some_and(|end| *end as usize <= fault.effect.range(usize::MAX).start)
    }

    /// Whether the log knows that a segment is damaged, and so will delete it.
    pub fn awaits_deletion(&self, target: FaultTarget) -> bool {
        let (State::Up(store), FaultTarget::File(File::Segment(segment))) = (&self.state, target) else { return false };
        store.damaged_segments().contains(&segment)
    }

    fn with_faults(&mut self, target: FaultTarget, change: impl FnOnce(&mut FileFaults)) {
        match target {
            FaultTarget::File(file) => self.device_mut().faults_mut(file).map(change),
            FaultTarget::History(number) => self.history().get(number).map(|file| change(&mut file.content().faults)),
        };
    }

    pub fn inject_fault(&mut self, target: FaultTarget, fault: DiskFault) {
        self.injected_faults.push((fault.id, target));
        self.with_faults(target, |faults| faults.0.push(fault));
    }

    /// Adopts the faults that the `original` of this copy has got since. The two disks share the files of the history.
    pub fn share_faults(&mut self, original: &Disk) {
        self.injected_faults.clone_from(&original.injected_faults);
    }

    pub fn remove_fault(&mut self, id: u64) {
        if let Some(place) = self.injected_faults.iter().position(|(other, _)| *other == id) {
            let (_, target) = self.injected_faults.remove(place);
            self.with_faults(target, |faults| faults.0.retain(|fault| fault.id != id));
        }
    }

    /// The faults of the files that exist, or should. Some files of the history may be in no use any more.
    pub fn faults(&self) -> Vec<(FaultTarget, DiskFault)> {
        let mut found = Vec::new();
        let history = self.history();
        for (id, target) in &self.injected_faults {
            let own = |faults: &FileFaults| {
                faults
                    .0
                    .iter()
                    .filter(|fault| fault.id == *id)
                    .map(|fault| (*target, fault.clone()))
                    .collect::<Vec<_>>()
            };
            found.extend(
                match target {
                    FaultTarget::File(file) => self.device().faults_of(*file).map(own),
                    FaultTarget::History(number) => history.get(*number).map(|file| own(&file.content().faults)),
                }
                .unwrap_or_default(),
            );
        }
        let gone = found
            .iter()
            .filter(|(target, fault)| fault.effect == FaultEffect::Missing && !self.is_still_needed(*target, fault));
        let gone: Vec<_> = gone.map(|(target, _)| *target).collect();
        found.retain(|(target, fault)| !gone.contains(target) && !self.is_like_torn(*target, fault));
        found
    }

    /// Whether a fault has only spoiled the end of a segment that the log has left since. A start cannot tell that from
    /// a torn write, so the node rightly keeps ignoring these bytes. If it does report them, `node disk check` fails
    /// until the segment is gone.
    fn is_like_torn(&self, target: FaultTarget, fault: &DiskFault) -> bool {
        let (FaultTarget::File(File::Segment(segment)), PossibleLoss::Entries(all)) = (target, &fault.loss) else {
            return false;
        };
        fault.is_read && fault.risk > VoteRisk::None && !self.is_last(segment) && !self.needs_entries(all)
    }

    fn needs_entries(&self, entries: &[(GroupId, Range<Slot>)]) -> bool {
        entries.iter().any(|(group, slots)| self.acknowledged(*group).is_some_and(|state| state.start < slots.end))
    }

    /// Whether a missing file is still wanted. A node cannot delete it when it no longer is.
    fn is_still_needed(&self, target: FaultTarget, fault: &DiskFault) -> bool {
        match (target, &fault.loss) {
            (FaultTarget::File(File::Segment(segment)), PossibleLoss::Entries(all)) => {
                self.is_last(segment) || self.needs_entries(all)
            }
            (FaultTarget::File(File::Promise(group)), _) => self.hosted.contains_key(&group),
            (FaultTarget::File(_), _) => self.is_needed(target),
            (FaultTarget::History(_), _) => true,
        }
    }
}
