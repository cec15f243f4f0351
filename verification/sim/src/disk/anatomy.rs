//! What the simulator knows about the files of a disk, to inject faults into them and to work out what each fault may
//! lose.

use std::ops::Range;

use drachma_protocol::ids::{GroupId, Slot};
use drachma_protocol::ledger::snapshot::Log;
use drachma_protocol::lsm::RowFile;
use drachma_protocol::wal::index::Position;
use drachma_protocol::wal::summary::Summary;

use super::device::File;
use super::wounds::{Change, Loss, Risk, Spot, Wound, Wounds};
use super::{Disk, State};

/// The end of the log after a commit, with each group's slots that were not known to be chosen then.
pub(super) type Mark = (Position, Vec<(GroupId, Range<Slot>)>);

impl Disk {
    /// Records what the log has up to its present end.
    pub(super) fn mark(&mut self) {
        let State::Up(store) = &self.state else { return };
        let end = store.position();
        let states = self.acknowledged.iter();
        let open = states.map(|(group, state)| (*group, state.chosen..state.chosen.plus(state.tail.len())));
        self.marks.truncate(self.marks.partition_point(|(before, _)| *before < end));
        self.marks.push((end, open.collect()));
    }

    /// The entries that need a part of the log: those in it, and those that it shows chosen. Also whether no later
    /// commit proves that the part was synced.
    pub fn entries_between(&self, from: Position, until: Position) -> (Vec<(GroupId, Range<Slot>)>, bool) {
        let first = self.marks.partition_point(|(end, _)| *end <= from);
        let last = self.marks.partition_point(|(end, _)| *end < until);
        let commits = &self.marks[first.min(last)..self.marks.len().min(last + 1)];
        let of =
            |commit: &Mark, group| commit.1.iter().find(|(other, _)| *other == group).map(|(_, open)| open.clone());
        let entries = self.hosted.keys().filter_map(|group| {
            let before = first.checked_sub(1).and_then(|before| of(&self.marks[before], *group));
            let length = commits.iter().filter_map(|commit| Some(of(commit, *group)?.end)).max()?;
            Some((*group, before.map_or(Slot(0), |open| open.start)..length)).filter(|(_, slots)| !slots.is_empty())
        });
        (entries.collect(), last + 1 >= self.marks.len())
    }

    /// The position of the log's summary, if one is durable.
    pub fn summarised(&self) -> Option<Position> {
        Summary::decode(self.owner, self.device().on_disk(File::Summary)).ok().map(|summary| summary.position)
    }

    /// Whether the log ends in a segment, or may.
    pub fn is_last(&self, segment: u32) -> bool {
        self.marks.last().is_none_or(|(end, _)| segment >= end.segment)
    }

    /// Whether a replica is in doubt by the records that are durable.
    pub fn is_in_doubt(&self) -> bool {
        self.acknowledged.values().any(|state| state.maybe_truncated)
    }

    /// The durable bytes of a file, as if it had no faults.
    pub fn written(&self, target: Spot) -> Vec<u8> {
        match target {
            Spot::File(file) => self.device().durable(file).unwrap_or_default().to_vec(),
            Spot::History(number) => {
                self.history().get(number).map_or_else(Vec::new, |file| file.content().bytes.clone())
            }
        }
    }

    /// The bytes of a small file before it was last replaced.
    pub fn previous(&self, target: Spot) -> Option<&[u8]> {
        let Spot::File(file @ (File::Summary | File::Map(_))) = target else { return None };
        self.device().previous(file)
    }

    /// Whether one file durably has the bytes of another, and only faults that are `harmless`.
    pub fn is_copy(&self, copy: File, original: File, harmless: impl Fn(&Change) -> bool) -> bool {
        let device = self.device();
        let mut faults = device.wounds_of(copy).into_iter().flat_map(|faults| &faults.0);
        device.durable(copy).is_some_and(|bytes| Some(bytes) == device.durable(original))
            && faults.all(|fault| harmless(&fault.change))
    }

    /// Whether the snapshot at which a group's log begins links a file with this row.
    pub fn links_rows(&self, group: GroupId, log: Log, position: u64) -> bool {
        let start = self.acknowledged(group).map(|state| state.start);
        let mut links = self.device().links(group).filter(|(slot, _)| Some(*slot) == start);
        links.any(|(_, file)| file.content().label.as_ref().is_some_and(|label| label.has(log, position)))
    }

    /// Whether the next start reads a file.
    pub fn is_needed(&self, target: Spot) -> bool {
        let is_start = |group, slot| self.acknowledged(group).is_some_and(|state| state.start == slot);
        match target {
            Spot::File(File::Snapshot(group, slot) | File::Twin(group, slot)) => is_start(group, slot),
            Spot::File(_) => true,
            Spot::History(number) => self.acknowledged.iter().any(|(group, state)| {
                self.device().links(*group).any(|(slot, file)| (slot, file.number()) == (state.start, number))
            }),
        }
    }

    /// Whether a fault is in bytes that no record needs. There are two such cases:
    ///
    /// - It lies after the last record of an earlier segment. A start has taken it for a torn write, and the log has
    ///   continued in the next segment. The bytes stay, like those of any torn write, until their segment is deleted.
    /// - Its whole segment is missing, and the log has no entry there or before, and waits for no repair of it. The
    ///   replicas have then learnt its entries again, and no file is left to delete. If they had not, the checkers of
    ///   the entries would fail.
    pub fn is_abandoned(&self, target: Spot, fault: &Wound) -> bool {
        let (State::Up(store), Spot::File(File::Segment(segment))) = (&self.state, target) else { return false };
        let is_missing = self.wounds().iter().any(|(other, known)| *other == target && known.change == Change::Missing);
        let is_used = store.groups().values().any(|log| log.oldest().is_some_and(|oldest| oldest <= segment));
        if is_missing && !is_used && !store.damaged_segments().contains(&segment) {
            return true;
        }
        store.outline().ends.get(&segment).is_some_and(|end| *end as usize <= fault.change.range(usize::MAX).start)
    }

    /// Whether the log knows that a segment is damaged, and so will delete it.
    pub fn awaits_deletion(&self, target: Spot) -> bool {
        let (State::Up(store), Spot::File(File::Segment(segment))) = (&self.state, target) else { return false };
        store.damaged_segments().contains(&segment)
    }

    fn with_wounds(&mut self, target: Spot, change: impl FnOnce(&mut Wounds)) {
        match target {
            Spot::File(file) => self.device_mut().wounds_mut(file).map(change),
            Spot::History(number) => self.history().get(number).map(|file| change(&mut file.content().wounds)),
        };
    }

    /// Injects a fault into a file.
    pub fn wound(&mut self, target: Spot, fault: Wound) {
        self.wounded.push((fault.id, target));
        self.with_wounds(target, |faults| faults.0.push(fault));
    }

    /// Adopts the faults that the `original` of this copy has got since. The two disks share the files of the history.
    pub fn share_wounds(&mut self, original: &Disk) {
        self.wounded.clone_from(&original.wounded);
    }

    /// Removes an injected fault.
    pub fn undo(&mut self, id: u64) {
        if let Some(place) = self.wounded.iter().position(|(other, _)| *other == id) {
            let (_, target) = self.wounded.remove(place);
            self.with_wounds(target, |faults| faults.0.retain(|fault| fault.id != id));
        }
    }

    /// The faults of the files that exist, or should. Some files of the history may be in no use any more.
    pub fn wounds(&self) -> Vec<(Spot, Wound)> {
        let mut found = Vec::new();
        let history = self.history();
        for (id, target) in &self.wounded {
            let own = |faults: &Wounds| {
                faults
                    .0
                    .iter()
                    .filter(|fault| fault.id == *id)
                    .map(|fault| (*target, fault.clone()))
                    .collect::<Vec<_>>()
            };
            found.extend(
                match target {
                    Spot::File(file) => self.device().wounds_of(*file).map(own),
                    Spot::History(number) => history.get(*number).map(|file| own(&file.content().wounds)),
                }
                .unwrap_or_default(),
            );
        }
        let gone =
            found.iter().filter(|(target, fault)| fault.change == Change::Missing && !self.is_missed(*target, fault));
        let gone: Vec<_> = gone.map(|(target, _)| *target).into_iter().collect();
        found.retain(|(target, fault)| !gone.contains(target) && !self.is_like_torn(*target, fault));
        found
    }

    /// Whether a fault has only spoiled the end of a segment that the log has left since. A start cannot tell that from
    /// a torn write, so the node rightly keeps ignoring these bytes. If it does report them, `node disk check` fails
    /// until the segment is gone.
    fn is_like_torn(&self, target: Spot, fault: &Wound) -> bool {
        let (Spot::File(File::Segment(segment)), Loss::Entries(all)) = (target, &fault.loss) else { return false };
        fault.is_read && fault.risk > Risk::None && !self.is_last(segment) && !self.wants(all)
    }

    fn wants(&self, entries: &[(GroupId, Range<Slot>)]) -> bool {
        entries.iter().any(|(group, slots)| self.acknowledged(*group).is_some_and(|state| state.start < slots.end))
    }

    /// Whether a missing file is still wanted. A node cannot delete it when it no longer is.
    fn is_missed(&self, target: Spot, fault: &Wound) -> bool {
        match (target, &fault.loss) {
            (Spot::File(File::Segment(segment)), Loss::Entries(all)) => self.is_last(segment) || self.wants(all),
            (Spot::File(File::Promise(group)), _) => self.hosted.contains_key(&group),
            (Spot::File(_), _) => self.is_needed(target),
            (Spot::History(_), _) => true,
        }
    }
}
