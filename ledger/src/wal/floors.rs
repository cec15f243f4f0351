//! Follows each group through a log that may have breaks: places where records are missing.
//!
//! A *base* is a record with a replica's whole voting state: both ballots, the chosen length and the unchosen entries.
//! The *floor* of a group is its newest intact base, in a segment or in the summary; its `Enter` record counts as an
//! empty one. A group's state is its floor and the unbroken records after it.
//!
//! # Invariants
//!
//! - A break before the floor leaves the voting state intact, and only makes holes among the chosen entries.
//! - After a break that follows the floor, the log is marked as possibly truncated.
//! - An entry next to a break is only used if it is proven to be chosen.

use std::collections::BTreeMap;

use drachma_protocol::ids::{GroupId, Incarnation, Slot};
use drachma_protocol::log::record::{BaseRecord, WalRecord};
use drachma_protocol::planted::planted;

use super::index::{EntryIndex, RecordPosition};
use super::recover::Corruption;
use super::state::{GroupLog, InvalidRecord};

/// The groups of a log, as far as it was read.
#[derive(Debug)]
pub(super) struct Floors {
    groups: BTreeMap<GroupId, Group>,
    /// Whether there was no break since the list of groups was last known.
    is_complete: bool,
}

#[derive(Debug, Default)]
struct Group {
    /// The floor with the unbroken records after it; `None` if only other records of the group were found.
    log: Option<GroupLog>,
    /// Takes the records between a break and the next floor.
    salvage: Option<ChosenEntryFinder>,
    /// The sequence number of the last record before the first break after the floor.
    broken_after: Option<u64>,
}

/// Finds the chosen entries among records whose predecessors are missing.
///
/// A break may hide a synchronisation that replaced the entries before it. So an entry only counts if a later record of
/// the same unbroken run shows it to be chosen. Then it is right forever, whatever else is lost.
#[derive(Debug, Default)]
struct ChosenEntryFinder {
    /// Runs of chosen entries from before the last [gap](Floors::on_gap) or the first break, in ascending order.
    before_gap: Vec<EntryIndex>,
    /// The later ones.
    chosen: Vec<EntryIndex>,
    /// The last entries of the log that were written since the break, and are not known to be chosen. Some that the log
    /// has dropped may follow. They do no harm: a record replaces them before any can show their slots to be chosen.
    open: EntryIndex,
}

impl ChosenEntryFinder {
    fn after_gap(before_gap: Vec<EntryIndex>) -> ChosenEntryFinder {
        ChosenEntryFinder { before_gap, ..ChosenEntryFinder::default() }
    }

    /// All runs of chosen entries, in ascending order.
    fn into_runs(self) -> Vec<EntryIndex> {
        let mut runs = self.before_gap;
        for mut run in self.chosen {
            run.release(runs.last().map_or(Slot(0), EntryIndex::len));
            if !run.is_empty() {
                runs.push(run);
            }
        }
        runs
    }

    fn apply(&mut self, record: &WalRecord, position: RecordPosition) {
        let from = match record {
            WalRecord::Accept(accept) => accept.slot,
            WalRecord::Synchronise(synchronise) => synchronise.from,
            WalRecord::Learn(learn) => {
                self.choose(learn.start);
                for at in 0..learn.entries.len() {
                    self.push_chosen(learn.start.plus(at), position);
                }
                // The log has kept its later entries, unless it had others in these slots.
                return self.open.release(record.chosen());
            }
            WalRecord::Chosen(chosen) => return self.choose(*chosen),
            // It may be another replica's snapshot, with other entries than these. So it shows none of them to be
            // chosen.
            WalRecord::Snapshot(slot) => return self.open.release(*slot),
            _ => return,
        };
        if from < self.open.start() || from > self.open.len() {
            self.open = EntryIndex::starting_at(from);
        }
        self.open.truncate(from);
        for _ in record.entries() {
            self.open.push(position);
        }
        self.choose(record.chosen());
    }

    fn choose(&mut self, chosen: Slot) {
        let until = chosen.min(self.open.len());
        for slot in (self.open.start().0..until.0).map(Slot) {
            if let Some(position) = self.open.get(slot) {
                self.push_chosen(slot, position);
            }
        }
        self.open.release(until);
    }

    fn push_chosen(&mut self, slot: Slot, position: RecordPosition) {
        // Within a run, positions rise with slots. A learned entry may have been written after the next one.
        let is_earlier = |last: &EntryIndex| last.get(Slot(slot.0.saturating_sub(1))) > Some(position);
        if self.chosen.last().is_none_or(|last| slot > last.len() || (slot == last.len() && is_earlier(last))) {
            self.chosen.push(EntryIndex::starting_at(slot));
        }
        if let Some(last) = self.chosen.last_mut().filter(|last| slot == last.len()) {
            last.push(position);
        }
    }
}

impl Floors {
    /// The beginning of a log, without groups.
    pub(super) fn new() -> Floors {
        Floors { groups: BTreeMap::new(), is_complete: true }
    }

    /// Whether every group is known, and has no break after its floor.
    pub(super) fn is_complete(&self) -> bool {
        self.is_complete
    }

    pub(super) fn len(&self) -> usize {
        self.groups.len()
    }

    /// Notes a break after the record with a sequence number. `None` says that no record is missing, but that the next
    /// bases replace the states.
    ///
    /// Nothing in a damaged record can be trusted, not even its group. So a break concerns all groups; `only` is for
    /// the planted bug.
    pub(super) fn on_break(&mut self, after: Option<u64>, only: Option<GroupId>) {
        self.is_complete = false;
        let only = only.filter(|_| planted!(Bug::DamageOfOneGroup));
        for (_, group) in self.groups.iter_mut().filter(|(id, _)| only.is_none_or(|only| only == **id)) {
            let known = || group.log.as_ref().map(GroupLog::chosen_runs).unwrap_or_default();
            let salvage = group.salvage.take().unwrap_or_else(|| ChosenEntryFinder::after_gap(known()));
            group.salvage = Some(ChosenEntryFinder { open: EntryIndex::default(), ..salvage });
            group.broken_after = group.broken_after.or(after);
        }
    }

    /// Notes that reading continues after a break with something that does not follow the last record. Unlike a torn
    /// write, such a gap may hide that a replica was replaced.
    pub(super) fn on_gap(&mut self) {
        for group in self.groups.values_mut() {
            group.salvage = group.salvage.take().map(|salvage| ChosenEntryFinder::after_gap(salvage.into_runs()));
        }
    }

    pub(super) fn add_group(&mut self, id: GroupId, incarnation: Incarnation) -> Result<(), Corruption> {
        let group = Group { log: Some(GroupLog::new(incarnation)), ..Group::default() };
        // The group may be known already if a break hides the record with which it left.
        match self.groups.insert(id, group) {
            Some(old) if old.salvage.is_none() => Err(InvalidRecord("a group enters that is there already").into()),
            _ => Ok(()),
        }
    }

    pub(super) fn remove_group(&mut self, id: GroupId) -> Result<(), Corruption> {
        if self.groups.remove(&id).is_none() && self.is_complete { Err(Corruption::Group(id)) } else { Ok(()) }
    }

    /// Applies the record that follows sequence number `after`.
    pub(super) fn apply(
        &mut self,
        id: GroupId,
        record: &WalRecord,
        position: RecordPosition,
        after: u64,
    ) -> Result<(), Corruption> {
        if self.is_complete && !self.groups.contains_key(&id) {
            return Err(Corruption::Group(id));
        }
        let group = self.groups.entry(id).or_default();
        match (record, &mut group.log) {
            (_, Some(log)) if group.salvage.is_none() => log.apply(record, position)?,
            (WalRecord::Base(base), _) => group.take_floor(base, Some(position)),
            _ => {
                group.salvage.get_or_insert_default().apply(record, position);
                group.broken_after.get_or_insert(after);
            }
        }
        Ok(())
    }

    /// Applies the bases of the summary, at its position among the records.
    pub(super) fn apply_summary(&mut self, bases: &[(GroupId, BaseRecord)]) {
        for (id, base) in bases {
            let group = self.groups.entry(*id).or_default();
            if group.log.is_none() || group.salvage.is_some() {
                group.take_floor(base, None);
            }
        }
        self.complete();
    }

    /// Records that every group of the log has just had a base. Those that had none have left the log.
    pub(super) fn complete(&mut self) {
        self.groups.retain(|_, group| group.salvage.is_none());
        self.is_complete = true;
    }

    pub(super) fn mark_truncated(&mut self) {
        for log in self.groups.values_mut().filter_map(|group| group.log.as_mut()) {
            log.mark_maybe_truncated();
        }
    }

    /// Marks the groups with a break after their floor as truncated, and returns them. Everything up to `synced` was
    /// provably synced.
    ///
    /// If that includes a missing record, the replica may have acknowledged it, and any number of later ones: it has
    /// `lost_tail`. Otherwise a crash may have torn the last write. A group without a floor gets an empty log that no
    /// promise file matches, so it counts as lost.
    pub(super) fn mark_broken_groups(&mut self, synced: u64) -> Vec<GroupId> {
        let mark = |(id, group): (&GroupId, &mut Group)| {
            let after = group.broken_after.take()?;
            group
                .log
                .get_or_insert_default()
                .mark_truncated(planted!(Bug::ProvenLossCut => false, else after < synced));
            Some(*id)
        };
        self.groups.iter_mut().filter_map(mark).collect()
    }

    pub(super) fn into_logs(self) -> BTreeMap<GroupId, GroupLog> {
        self.groups.into_iter().filter_map(|(id, group)| Some((id, group.log?))).collect()
    }
}

impl Group {
    /// Continues from a base after a break. `position` is that of its record, unless it is in the summary.
    fn take_floor(&mut self, base: &BaseRecord, position: Option<RecordPosition>) {
        // An earlier replica of the group may have been replaced because its log had forked. The empty log of a group
        // that was marked as broken without a floor says nothing about that.
        let is_same =
            self.log.as_ref().is_none_or(|log| [base.incarnation, Incarnation::default()].contains(&log.incarnation()));
        let mut salvage = self.salvage.take().unwrap_or_default();
        if !is_same {
            // Only a gap can have hidden the replacement, so the entries since the last one are not the old replica's.
            salvage.before_gap.clear();
        }
        salvage.choose(base.chosen);
        let length = base.chosen.plus(base.tail.len());
        let index = match position {
            Some(position) => {
                let mut index = EntryIndex::starting_at(base.chosen);
                for _ in &base.tail {
                    index.push(position);
                }
                index
            }
            None if salvage.open.len() == length => std::mem::take(&mut salvage.open),
            None => EntryIndex::starting_at(length),
        };
        self.log = Some(GroupLog::from_base(base, salvage.into_runs(), index));
        self.broken_after = None;
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use drachma_protocol::ids::Ballot;
    use drachma_protocol::log::record::{AcceptRecord, LearnRecord, SynchroniseRecord};
    use drachma_protocol::rng::Rng;

    use super::super::state::entries;
    use super::*;

    /// A record that may follow in `log`. Entries have only two values, so that learned ones often equal the log's.
    fn draw(log: &GroupLog, rng: &mut Rng) -> WalRecord {
        let chosen = log.base().chosen;
        let length = log.len();
        let from = Slot(chosen.0 + rng.below(length.0 - chosen.0 + 1));
        let entries: Vec<_> = (0..=rng.below(3)).map(|_| Bytes::from(vec![rng.below(2) as u8])).collect();
        match rng.below(13) {
            0..5 => WalRecord::Accept(AcceptRecord { slot: length, chosen, entry: entries[0].clone() }),
            5..7 => WalRecord::Synchronise(SynchroniseRecord { ballot: Ballot::default(), from, entries, chosen }),
            7..10 => WalRecord::Learn(LearnRecord { start: from, entries }),
            10 => WalRecord::Chosen(from),
            11 => WalRecord::Base(log.base()),
            _ => WalRecord::Snapshot(Slot(log.start().0 + rng.below(length.0 - log.start().0 + 2))),
        }
    }

    fn at(number: usize) -> RecordPosition {
        RecordPosition { segment: 1, offset: number as u32 }
    }

    /// The log that is found if the records before `first` are missing, and the summary has `base` before the record
    /// `summary`.
    fn recover(records: &[WalRecord], first: usize, summary: usize, base: &BaseRecord) -> GroupLog {
        let id = GroupId(0);
        let mut floors = Floors::new();
        floors.on_break(Some(0), None);
        for number in first..=records.len() {
            if number == summary {
                floors.apply_summary(&[(id, base.clone())]);
            }
            if let Some(record) = records.get(number) {
                floors.apply(id, record, at(number), number as u64).expect("it may follow");
            }
        }
        floors.into_logs().remove(&id).expect("it has a floor")
    }

    #[test]
    fn after_a_break_every_chosen_entry_with_a_record_is_found_and_no_other() {
        for seed in 0..2_000 {
            let mut rng = Rng::new(seed);
            let mut log = GroupLog::default();
            let mut records = Vec::new();
            let mut bases = vec![log.base()];
            for number in 0..16 {
                records.push(draw(&log, &mut rng));
                log.apply(&records[number], at(number)).expect("it may follow");
                bases.push(log.base());
            }
            let entry = |slot: Slot, position: RecordPosition| {
                let (start, entries) = entries(records[position.offset as usize].clone()).expect("it has entries");
                entries[slot.distance_from(start)].clone()
            };
            for first in 0..records.len() {
                let summary = first + rng.below((bases.len() - first) as u64) as usize;
                let found = recover(&records, first, summary, &bases[summary]);
                let context = format!("seed {seed}, from record {first}, summary at {summary}: {records:?}");
                let holes = found.holes();
                for slot in (log.start().0..log.base().chosen.0).map(Slot) {
                    let written = log.locate(slot).expect("the whole log has it");
                    let is_hole = holes.iter().any(|hole| hole.contains(&slot));
                    assert_eq!(found.locate(slot).is_none(), is_hole, "slot {slot}, {context}");
                    let Some(position) = found.locate(slot) else {
                        let learned = records[first..].iter().any(|record| match record {
                            WalRecord::Learn(learn) => (learn.start..record.chosen()).contains(&slot),
                            _ => false,
                        });
                        assert!(written < at(first) && !learned, "slot {slot}, {context}");
                        continue;
                    };
                    assert_eq!(entry(slot, position), entry(slot, written), "slot {slot}, {context}");
                    let damage = found.damage_from(position);
                    assert!(damage.holes.iter().any(|hole| hole.contains(&slot)), "slot {slot}, {context}");
                }
            }
        }
    }
}
