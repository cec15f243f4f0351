//! Interprets the records of a group. The writer and recovery share this code, so they agree on the result.
//!
//! A *base* is a record with a replica's whole voting state. Recovery starts from the newest intact base, the group's
//! *floor*, which may come from the summary file instead of a segment (see `floors.rs`).
//!
//! # Invariants
//!
//! - The promise and the chosen length never decrease, and no record replaces a chosen entry.
//! - Only a synchronisation changes the accepted ballot, or clears a possible truncation.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use drachma_protocol::ids::{Ballot, Incarnation, Slot};
use drachma_protocol::log::claim::Claims;
use drachma_protocol::log::lineage::{Leadership, LogStart};
use drachma_protocol::log::record::{
    BaseRecord, LearnRecord, LogDamage, NeighbourProgress, RecoveredLog, RememberedAck, SynchroniseRecord, WalRecord,
};
use drachma_protocol::planted::planted;

use super::index::{EntryIndex, RecordPosition};

/// A record that cannot follow the previous ones.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidRecord(pub &'static str);

/// The durable state of a group: the result of its records so far.
///
/// - The log has `chosen` entries known to be chosen, followed by `tail`.
/// - The index has the record of each entry from `start` on; a snapshot has the state before. After damage, the index
///   begins later, and the entries before it are in `earlier`, or in holes.
#[derive(Clone, Debug, Default)]
pub struct GroupLog {
    incarnation: Incarnation,
    promise: Ballot,
    accepted: Ballot,
    start: Slot,
    chosen: Slot,
    tail: VecDeque<Bytes>,
    maybe_truncated: bool,
    lost_tail: bool,
    // The ballot of the last leader whose first entry is below the chosen length.
    leader: Ballot,
    // That leadership, unless entries were skipped since.
    leadership: Option<Leadership>,
    // The greatest length at which the log was accepted under its ballot. Entries that were only learned do not count.
    reached: Slot,
    // The lengths that the other replicas have acknowledged, as far as this one knows.
    remembered: Vec<RememberedAck>,
    // The progress of the other groups, as far as this replica knows.
    neighbours: Vec<NeighbourProgress>,
    // The open and the dismissed claims about this group.
    claims: Claims,
    // For a witness: the point of a full replica's log from which it continued without the earlier entries.
    skipped: LogStart,
    index: EntryIndex,
    // Runs of chosen entries, in ascending order. None is empty.
    earlier: Vec<EntryIndex>,
    // The last segment that recovery has found damaged.
    damaged: Option<u32>,
}

impl GroupLog {
    pub fn new(incarnation: Incarnation) -> GroupLog {
        GroupLog { incarnation, ..GroupLog::default() }
    }

    /// Applies a record at `position`.
    ///
    /// # Errors
    /// If it cannot follow the previous ones. The state is then unspecified and must not be used.
    pub fn apply(&mut self, record: &WalRecord, position: RecordPosition) -> Result<(), InvalidRecord> {
        match record {
            WalRecord::Promise(ballot) => self.promise = self.promise.max(*ballot),
            WalRecord::Accept(accept) => {
                check(accept.slot == self.len(), "an accepted entry does not follow the end of the log")?;
                self.push(&accept.entry, position);
                self.reached = self.reached.max(self.len());
                self.choose(accept.chosen)?;
            }
            WalRecord::Synchronise(synchronise) => self.synchronise(synchronise, position)?,
            WalRecord::Learn(learn) => self.learn(learn, position)?,
            WalRecord::Chosen(chosen) => self.choose(*chosen)?,
            WalRecord::Doubt(truncation) => self.mark_truncated(truncation.lost_tail),
            WalRecord::Base(base) => self.rebase(base, position)?,
            WalRecord::Snapshot(slot) => self.snapshot(*slot)?,
            WalRecord::Remember(rows) => self.remembered.clone_from(rows),
            WalRecord::Neighbours(rows) => self.neighbours.clone_from(rows),
            WalRecord::Claims(claims) => self.claims.clone_from(claims),
            WalRecord::Skip(start) => self.skipped = *start,
        }
        assert_eq!(self.index.len(), self.len(), "the index covers the log");
        Ok(())
    }

    fn synchronise(&mut self, record: &SynchroniseRecord, position: RecordPosition) -> Result<(), InvalidRecord> {
        let inside = record.from >= self.chosen && record.from <= self.len();
        check(inside, "a synchronisation begins outside the part of the log that may be replaced")?;

        self.truncate(record.from);
        for entry in &record.entries {
            self.push(entry, position);
        }
        self.accepted = record.ballot;
        self.reached = self.len();
        self.promise = self.promise.max(record.ballot);
        // The leader's log has every chosen entry, so whatever this log has lost no longer matters.
        self.maybe_truncated = false;
        self.lost_tail = false;
        self.choose(record.chosen)
    }

    fn learn(&mut self, record: &LearnRecord, position: RecordPosition) -> Result<(), InvalidRecord> {
        let inside = record.start >= self.chosen && record.start <= self.len();
        check(inside, "learned entries begin outside the part of the log that may be replaced")?;
        // A replica may know that more is chosen than it has recorded.
        self.choose(record.start)?;
        let overlap = self.tail.len().min(record.entries.len());
        if self.tail.iter().zip(&record.entries).any(|(mine, chosen)| mine != chosen) {
            self.truncate(record.start);
            for entry in &record.entries {
                self.push(entry, position);
            }
        } else {
            // Entries that came from a floor in the summary have no position in a segment, so this may be their only
            // record.
            let mut run = EntryIndex::starting_at(record.start);
            for _ in 0..self.index.start().distance_from(record.start).min(overlap) {
                run.push(position);
            }
            if !run.is_empty() {
                self.earlier.push(run);
            }
            for entry in &record.entries[overlap..] {
                self.push(entry, position);
            }
        }
        self.choose(record.start.plus(record.entries.len()))
    }

    /// Applies a base of a group whose state is known: only the positions of entries change.
    fn rebase(&mut self, base: &BaseRecord, position: RecordPosition) -> Result<(), InvalidRecord> {
        let same = (self.accepted, self.start, self.chosen) == (base.accepted, base.start, base.chosen)
            && self.incarnation == base.incarnation
            && (self.maybe_truncated, self.lost_tail) == (base.maybe_truncated, base.lost_tail)
            && self.promise <= base.promise
            && self.tail.iter().eq(&base.tail);
        check(same, "a base contradicts the records before it")?;
        self.promise = base.promise;
        self.cut_index(self.chosen);
        for _ in &base.tail {
            self.index.push(position);
        }
        Ok(())
    }

    /// Moves the start of the log to `slot`. Entries accepted after it stay: even if those before it differed from what
    /// was chosen, the later ones remain as valid as they were.
    fn snapshot(&mut self, slot: Slot) -> Result<(), InvalidRecord> {
        check(slot >= self.start, "a snapshot is older than the one before")?;
        let known = slot.distance_from(self.chosen).min(self.tail.len());
        self.drop_chosen(known);
        // The snapshot may be another replica's, with other entries than these.
        if slot > self.chosen {
            self.leadership = None;
        }
        self.chosen = self.chosen.max(slot);
        self.start = slot;
        self.index.release(slot);
        self.trim_earlier();
        Ok(())
    }

    fn push(&mut self, entry: &Bytes, position: RecordPosition) {
        self.tail.push_back(entry.clone());
        self.index.push(position);
    }

    fn truncate(&mut self, length: Slot) {
        self.tail.truncate(length.distance_from(self.chosen));
        self.cut_index(length);
    }

    fn cut_index(&mut self, length: Slot) {
        // After a floor from the summary, even unchosen entries may have no record.
        if length < self.index.start() {
            self.index = EntryIndex::starting_at(length);
        }
        self.index.truncate(length);
    }

    fn trim_earlier(&mut self) {
        self.earlier.retain_mut(|run| {
            run.truncate(self.chosen);
            run.release(self.start);
            !run.is_empty()
        });
    }

    fn choose(&mut self, chosen: Slot) -> Result<(), InvalidRecord> {
        check(chosen <= self.len(), "more is chosen than the log has")?;
        self.drop_chosen(chosen.distance_from(self.chosen));
        self.chosen = self.chosen.max(chosen);
        Ok(())
    }

    /// Marks the next `count` entries as chosen, and drops them from memory.
    fn drop_chosen(&mut self, count: usize) {
        for leadership in Leadership::among(self.chosen, self.tail.drain(..count)) {
            self.leader = self.leader.max(leadership.ballot);
            self.leadership = Some(leadership);
        }
    }

    /// Marks the log as possibly truncated, or with `lost_tail` as provably truncated, until the next synchronisation.
    pub fn mark_truncated(&mut self, lost_tail: bool) {
        self.maybe_truncated = true;
        self.lost_tail |= lost_tail;
    }

    /// Marks the log as possibly truncated, until the next synchronisation.
    pub(super) fn mark_maybe_truncated(&mut self) {
        self.mark_truncated(false);
    }

    /// Marks the log as provably truncated, until the next synchronisation.
    pub(super) fn mark_tail_lost(&mut self) {
        self.mark_truncated(true);
    }

    pub fn is_maybe_truncated(&self) -> bool {
        self.maybe_truncated
    }

    pub fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// The number of entries, which is the slot of the next one.
    pub fn len(&self) -> Slot {
        self.chosen.plus(self.tail.len())
    }

    pub fn is_empty(&self) -> bool {
        self.len() == Slot(0)
    }

    /// The highest promise, including synchronisations.
    pub fn promise(&self) -> Ballot {
        self.promise
    }

    pub fn locate(&self, slot: Slot) -> Option<RecordPosition> {
        self.runs().rev().find_map(|run| run.get(slot))
    }

    /// An entry that is not known to be chosen.
    pub(super) fn unchosen(&self, slot: Slot) -> Option<&Bytes> {
        if slot < self.chosen {
            return None;
        }
        self.tail.get(slot.distance_from(self.chosen))
    }

    fn runs(&self) -> impl DoubleEndedIterator<Item = &EntryIndex> {
        self.earlier.iter().chain([&self.index])
    }

    /// The positions of the entries that the records so far show to be chosen.
    pub(super) fn chosen_runs(&self) -> Vec<EntryIndex> {
        let mut last = self.index.clone();
        last.truncate(planted!(Bug::EntryBesideHole => self.len(), else self.chosen));
        self.earlier.iter().cloned().chain([last]).filter(|run| !run.is_empty()).collect()
    }

    /// The first slot of the log. Earlier entries are not needed, because a snapshot has the state before.
    pub fn start(&self) -> Slot {
        self.start
    }

    /// The chosen entries from the start on whose records recovery has not found, in ascending order.
    pub fn holes(&self) -> Vec<Range<Slot>> {
        let mut holes = Vec::new();
        let mut previous_end = self.start;
        for run in self.runs() {
            let gap = previous_end..run.start().min(self.chosen);
            if !gap.is_empty() {
                holes.push(gap);
            }
            previous_end = run.len();
        }
        holes
    }

    /// The segment of the oldest required entry, if there is one.
    pub fn oldest(&self) -> Option<u32> {
        self.runs().find_map(|run| run.get(run.start())).map(|position| position.segment)
    }

    /// The first chosen entry whose record is at or after a position; the chosen length if there is none.
    fn first_at(&self, position: RecordPosition) -> Slot {
        let first = self.runs().find_map(|run| Some(run.first_at(position)).filter(|slot| *slot < run.len()));
        first.unwrap_or(self.chosen).min(self.chosen)
    }

    /// The consequences of damage from a position to the end of its segment.
    pub(super) fn damage_from(&self, position: RecordPosition) -> LogDamage {
        let from = self.first_at(position);
        let until = self.first_after(position.segment);
        LogDamage { holes: (from < until).then_some(from..until).into_iter().collect(), until }
    }

    fn first_after(&self, segment: u32) -> Slot {
        self.first_at(RecordPosition { segment, offset: u32::MAX })
    }

    /// Records the last segment that recovery has found damaged.
    pub(super) fn record_damaged_segment(&mut self, segment: u32) {
        self.damaged = Some(segment);
    }

    fn damage(&self) -> LogDamage {
        let holes = self.holes();
        let until = self.damaged.map(|segment| self.first_after(segment)).max(holes.last().map(|hole| hole.end));
        LogDamage { holes, until: until.filter(|until| *until > self.start).unwrap_or_default() }
    }

    /// The state according to a base, which does not say where entries are. `earlier` locates chosen ones; `index` ends
    /// with the log, and begins at the chosen length or later.
    pub(super) fn from_base(base: &BaseRecord, earlier: Vec<EntryIndex>, index: EntryIndex) -> GroupLog {
        let mut log = GroupLog {
            incarnation: base.incarnation,
            promise: base.promise,
            accepted: planted!(Bug::BaseForgetsAccepted => Ballot::default(), else base.accepted),
            start: base.start,
            chosen: base.chosen,
            tail: base.tail.iter().cloned().collect(),
            maybe_truncated: base.maybe_truncated,
            lost_tail: base.lost_tail,
            leader: base.leader,
            leadership: base.leadership,
            reached: base.reached,
            remembered: base.remembered.clone(),
            neighbours: base.neighbours.clone(),
            claims: (*base.claims).clone(),
            skipped: base.skipped,
            index,
            earlier,
            damaged: None,
        };
        log.trim_earlier();
        log
    }

    /// Summarises all records so far, without the chosen entries.
    pub fn base(&self) -> BaseRecord {
        BaseRecord {
            incarnation: self.incarnation,
            promise: self.promise,
            accepted: self.accepted,
            start: self.start,
            chosen: self.chosen,
            tail: self.tail.iter().cloned().collect(),
            maybe_truncated: self.maybe_truncated,
            leader: self.leader,
            leadership: self.leadership,
            reached: self.reached,
            remembered: self.remembered.clone(),
            neighbours: self.neighbours.clone(),
            claims: Box::new(self.claims.clone()),
            skipped: self.skipped,
            lost_tail: self.lost_tail,
        }
    }

    /// The state from which a replica starts.
    pub fn recovered(&self) -> RecoveredLog {
        RecoveredLog {
            incarnation: self.incarnation,
            start: self.start,
            promise: self.promise,
            accepted: self.accepted,
            chosen: self.chosen,
            tail: self.tail.iter().cloned().collect(),
            maybe_truncated: self.maybe_truncated,
            leader: self.leader,
            leadership: self.leadership,
            reached: self.reached,
            remembered: self.remembered.clone(),
            neighbours: self.neighbours.clone(),
            claims: self.claims.clone(),
            skipped: self.skipped,
            lost_tail: self.lost_tail,
            damage: self.damage(),
        }
    }
}

fn check(holds: bool, violation: &'static str) -> Result<(), InvalidRecord> {
    if holds { Ok(()) } else { Err(InvalidRecord(violation)) }
}

/// The entries in a record, with the position of the first; `None` if it has none.
pub fn entries(record: WalRecord) -> Option<(Slot, Vec<Bytes>)> {
    match record {
        WalRecord::Accept(accept) => Some((accept.slot, vec![accept.entry])),
        WalRecord::Synchronise(synchronise) => Some((synchronise.from, synchronise.entries)),
        WalRecord::Learn(learn) => Some((learn.start, learn.entries)),
        // Contains only the entries that were not chosen yet.
        WalRecord::Base(base) => Some((base.chosen, base.tail)),
        WalRecord::Promise(_)
        | WalRecord::Chosen(_)
        | WalRecord::Doubt(_)
        | WalRecord::Snapshot(_)
        | WalRecord::Remember(_)
        | WalRecord::Neighbours(_)
        | WalRecord::Claims(_)
        | WalRecord::Skip(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::ReplicaId;
    use drachma_protocol::log::record::{AcceptRecord, TruncationRecord};

    use super::*;

    fn bytes(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    fn ballot(round: u64) -> Ballot {
        Ballot { round, replica: ReplicaId(1) }
    }

    fn accept(slot: u64, chosen: u64, entry: &'static str) -> WalRecord {
        WalRecord::Accept(AcceptRecord { slot: Slot(slot), chosen: Slot(chosen), entry: bytes(entry) })
    }

    fn synchronise(round: u64, from: u64, entries: &[&'static str], chosen: u64) -> WalRecord {
        let entries = entries.iter().map(|entry| bytes(entry)).collect();
        WalRecord::Synchronise(SynchroniseRecord {
            ballot: ballot(round),
            from: Slot(from),
            entries,
            chosen: Slot(chosen),
        })
    }

    fn learn(start: u64, entries: &[&'static str]) -> WalRecord {
        WalRecord::Learn(LearnRecord {
            start: Slot(start),
            entries: entries.iter().map(|entry| bytes(entry)).collect(),
        })
    }

    fn after(records: &[WalRecord]) -> Result<GroupLog, InvalidRecord> {
        let mut state = GroupLog::default();
        for (number, record) in records.iter().enumerate() {
            state.apply(record, RecordPosition { segment: 1, offset: number as u32 })?;
        }
        Ok(state)
    }

    /// After these records: the accepted ballot's round, the chosen length, the tail as words, and for each slot the
    /// number of its record.
    fn shape(records: &[WalRecord]) -> (u64, u64, String, Vec<u32>) {
        let state = after(records).unwrap();
        let recovered = state.recovered();
        let words: Vec<_> = recovered.tail.iter().map(|entry| std::str::from_utf8(entry).unwrap()).collect();
        let index = (0..state.len().0).map(|slot| state.locate(Slot(slot)).unwrap().offset).collect();
        (recovered.accepted.round, recovered.chosen.0, words.join(" "), index)
    }

    #[test]
    fn a_synchronisation_replaces_the_end_of_the_log_whole() {
        let old = [synchronise(1, 0, &["a"], 0), accept(1, 1, "b"), accept(2, 1, "c")];
        assert_eq!(shape(&old), (1, 1, "b c".into(), vec![0, 1, 2]));
        let new = [&old[..], &[synchronise(2, 1, &["x"], 1)]].concat();
        assert_eq!(shape(&new), (2, 1, "x".into(), vec![0, 3]));
        let shorter = [&old[..], &[synchronise(2, 2, &[], 2)]].concat();
        assert_eq!(shape(&shorter), (2, 2, String::new(), vec![0, 1]));
    }

    #[test]
    fn learning_keeps_what_agrees_and_drops_what_follows_a_difference() {
        let old = [synchronise(1, 0, &["a", "b", "c"], 1)];
        let same = [&old[..], &[learn(1, &["b"])]].concat();
        assert_eq!(shape(&same), (1, 2, "c".into(), vec![0, 0, 0]));
        let longer = [&old[..], &[learn(1, &["b", "c", "d"])]].concat();
        assert_eq!(shape(&longer), (1, 4, String::new(), vec![0, 0, 0, 1]));
        let further = [&old[..], &[learn(2, &["c"])]].concat();
        assert_eq!(shape(&further), (1, 3, String::new(), vec![0, 0, 0]));
        let other = [&old[..], &[learn(1, &["x"])]].concat();
        assert_eq!(shape(&other), (1, 2, String::new(), vec![0, 1]));
    }

    #[test]
    fn a_synchronisation_raises_the_promise_and_clears_a_possible_truncation() {
        let records = [
            WalRecord::Promise(ballot(3)),
            WalRecord::Promise(ballot(2)),
            WalRecord::Doubt(TruncationRecord::default()),
        ];
        let state = after(&records).unwrap();
        assert_eq!((state.promise(), state.recovered().maybe_truncated), (ballot(3), true));
        let state = after(&[&records[..], &[synchronise(4, 0, &[], 0)]].concat()).unwrap();
        assert_eq!((state.promise(), state.recovered().maybe_truncated), (ballot(4), false));
        let state = after(&[&records[..], &[accept(0, 0, "a")]].concat()).unwrap();
        assert!(state.recovered().maybe_truncated);
    }

    #[test]
    fn a_record_that_contradicts_the_log_is_refused() {
        let old = [synchronise(1, 0, &["a", "b", "c"], 1)];
        let wrong = [
            accept(2, 1, "x"),
            accept(4, 1, "x"),
            accept(3, 5, "x"),
            synchronise(2, 0, &["a"], 1),
            synchronise(2, 4, &["a"], 1),
            synchronise(2, 1, &["a"], 3),
            learn(0, &["a"]),
            learn(4, &["e"]),
            WalRecord::Chosen(Slot(4)),
        ];
        for record in wrong {
            assert!(after(&[&old[..], std::slice::from_ref(&record)].concat()).is_err(), "{record:?}");
        }
        assert!(after(&[&old[..], &[WalRecord::Chosen(Slot(3))]].concat()).is_ok());
        assert!(after(&[&old[..], &[learn(3, &["d"])]].concat()).is_ok());
    }
}
