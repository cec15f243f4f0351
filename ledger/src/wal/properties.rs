//! Tests recovery against a simple model, on small logs with all kinds of records: flips every byte, truncates at every
//! position, and tears, loses and misdirects writes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use drachma_protocol::ids::{Ballot, ClusterId, DirectoryId, GroupId, Incarnation, NodeId, ReplicaId, Slot};
use drachma_protocol::log::claim::{Claim, ClaimSource, Claims};
use drachma_protocol::log::lineage::LogStart;
use drachma_protocol::log::record::{
    AcceptRecord, LearnRecord, LogDamage, RecoveredLog, RememberedAck, SynchroniseRecord, WalRecord,
};
use drachma_protocol::log::record::{NeighbourProgress, TruncationRecord};
use drachma_protocol::rng::{Rng, test_rounds};
use drachma_protocol::time::Date;
use drachma_protocol::wire::codec;

use super::index::RecordPosition;
use super::recover::{Corruption, Recoverer, Recovery, WalDamage};
use super::segment::{self, ChecksumSeed, LogOwner, SEGMENT_HEADER_BYTES, SegmentHeader};
use super::state;
use super::writer::{Appender, SegmentFull};

const OWNER: LogOwner = LogOwner { cluster: ClusterId(11), node: NodeId(2), directory: DirectoryId(33) };
const GROUPS: [GroupId; 3] = [GroupId(0), GroupId(2), GroupId(7)];

/// A simple model of a group: the whole log in one vector.
#[derive(Clone, Debug, Default)]
struct Model {
    incarnation: Incarnation,
    promise: Ballot,
    accepted: Ballot,
    /// Earlier entries are in a snapshot.
    start: usize,
    chosen: usize,
    log: Vec<Bytes>,
    maybe_truncated: bool,
    /// The greatest length at which the log was accepted since the last synchronisation.
    reached: usize,
    remembered: Vec<RememberedAck>,
    neighbours: Vec<NeighbourProgress>,
    claims: Claims,
    skipped: LogStart,
}

impl Model {
    fn recovered(&self) -> RecoveredLog {
        RecoveredLog {
            start: Slot(self.start as u64),
            promise: self.promise,
            accepted: self.accepted,
            chosen: Slot(self.chosen as u64),
            tail: self.log[self.chosen..].to_vec(),
            maybe_truncated: self.maybe_truncated,
            lost_tail: false,
            damage: LogDamage::default(),
            leader: Ballot::default(),
            leadership: None,
            reached: Slot(self.reached as u64),
            remembered: self.remembered.clone(),
            neighbours: self.neighbours.clone(),
            claims: self.claims.clone(),
            skipped: self.skipped,
            incarnation: self.incarnation,
        }
    }

    fn apply(&mut self, record: &WalRecord) {
        self.change(record);
        match record {
            WalRecord::Synchronise(_) => self.reached = self.log.len(),
            WalRecord::Accept(_) => self.reached = self.reached.max(self.log.len()),
            _ => {}
        }
    }

    fn change(&mut self, record: &WalRecord) {
        match record.clone() {
            WalRecord::Promise(ballot) => self.promise = self.promise.max(ballot),
            WalRecord::Accept(accept) => {
                self.log.push(accept.entry);
                self.chosen = self.chosen.max(accept.chosen.0 as usize);
            }
            WalRecord::Synchronise(record) => {
                self.log.truncate(record.from.0 as usize);
                self.log.extend(record.entries);
                self.accepted = record.ballot;
                self.promise = self.promise.max(record.ballot);
                self.chosen = self.chosen.max(record.chosen.0 as usize);
                self.maybe_truncated = false;
            }
            WalRecord::Learn(record) => {
                let start = record.start.0 as usize;
                let end = record.start.0 as usize + record.entries.len();
                let shared = end.min(self.log.len());
                let agrees = self.log[start..shared] == record.entries[..shared - start];
                let rest = if agrees { self.log[shared..].to_vec() } else { Vec::new() };
                self.log.truncate(start);
                self.log.extend(record.entries);
                self.log.extend(rest);
                self.chosen = end;
            }
            WalRecord::Chosen(chosen) => self.chosen = self.chosen.max(chosen.0 as usize),
            WalRecord::Doubt(_) => self.maybe_truncated = true,
            WalRecord::Snapshot(slot) => {
                self.start = slot.0 as usize;
                self.chosen = self.chosen.max(self.start);
                // Entries that this replica never had.
                self.log.resize(self.log.len().max(self.start), Bytes::new());
            }
            WalRecord::Remember(rows) => self.remembered = rows,
            WalRecord::Neighbours(rows) => self.neighbours = rows,
            WalRecord::Claims(claims) => self.claims = claims,
            WalRecord::Skip(other) => self.skipped = other,
            WalRecord::Base(_) => unreachable!("only the log itself writes bases"),
        }
    }

    /// Draws a record that is valid next.
    fn draw(&self, rng: &mut Rng) -> WalRecord {
        let ballot = Ballot { round: rng.below(9), replica: ReplicaId(rng.below(3) as u32) };
        let between = |rng: &mut Rng, low: usize, high: usize| low + rng.below((high - low + 1) as u64) as usize;
        let entries = |rng: &mut Rng, count: usize| (0..count).map(|_| entry(rng)).collect::<Vec<_>>();
        match rng.below(14) {
            13 if ballot.round == 2 => {
                WalRecord::Claims([Claim::new(ClaimSource::BACKUP, Default::default())].into_iter().collect())
            }
            13 if ballot.round < 3 => WalRecord::Neighbours(vec![NeighbourProgress {
                group: GroupId(1),
                mark: Default::default(),
                date: Date(rng.below(9)),
            }]),
            13 if ballot.round < 6 => {
                WalRecord::Skip(LogStart { start: Slot(rng.below(9)), applied: Slot(9), leader: ballot })
            }
            13 => {
                WalRecord::Remember(vec![RememberedAck { replica: ballot.replica, ballot, length: Slot(rng.below(9)) }])
            }
            // Mostly a snapshot of chosen entries; sometimes one from another replica, beyond the end of the log.
            12 if rng.chance(20) => WalRecord::Snapshot(Slot(between(rng, self.start, self.log.len() + 3) as u64)),
            12 => WalRecord::Snapshot(Slot(between(rng, self.start, self.chosen) as u64)),
            0 => WalRecord::Promise(ballot),
            1 | 2 => {
                let from = between(rng, self.chosen, self.log.len());
                let count = rng.below(4) as usize;
                let chosen = Slot(between(rng, 0, from + count) as u64);
                WalRecord::Synchronise(SynchroniseRecord {
                    ballot,
                    from: Slot(from as u64),
                    entries: entries(rng, count),
                    chosen,
                })
            }
            3 | 4 => {
                let start = between(rng, self.chosen, self.log.len());
                let count = rng.below(4) as usize;
                let mut learned = entries(rng, count);
                for (at, entry) in learned.iter_mut().enumerate() {
                    // Mostly the entries that the log has already.
                    if let Some(own) = self.log.get(start + at)
                        && rng.chance(85)
                    {
                        *entry = own.clone();
                    }
                }
                WalRecord::Learn(LearnRecord { start: Slot(start as u64), entries: learned })
            }
            5 => WalRecord::Chosen(Slot(between(rng, 0, self.log.len()) as u64)),
            6 => WalRecord::Doubt(TruncationRecord::default()),
            _ => {
                let slot = self.log.len();
                let chosen = Slot(between(rng, self.chosen.saturating_sub(1), slot + 1) as u64);
                WalRecord::Accept(AcceptRecord { slot: Slot(slot as u64), chosen, entry: entry(rng) })
            }
        }
    }
}

fn entry(rng: &mut Rng) -> Bytes {
    let len = if rng.chance(5) { rng.below(900) } else { rng.below(24) };
    (0..len).map(|_| if rng.chance(50) { 0 } else { rng.below(256) as u8 }).collect()
}

type State = BTreeMap<GroupId, (Incarnation, RecoveredLog)>;

/// The position of a record, and what was synced before it was written.
#[derive(Clone, Copy, Debug)]
struct Written {
    at: RecordPosition,
    end: u32,
    synced: usize,
}

/// A log on a simulated disk, with the state after each record.
struct World {
    rng: Rng,
    disk: Vec<Vec<u8>>,
    appender: Appender,
    models: BTreeMap<GroupId, Model>,
    /// The state after 0, 1, 2, ... records. The end marks of segments count as records that change nothing.
    states: Vec<State>,
    records: Vec<Written>,
    synced: usize,
    /// Whether groups leave, and enter again.
    groups_may_leave: bool,
}

impl World {
    fn new(seed: u64) -> World {
        let mut disk = vec![vec![0; 6000]];
        let (appender, header) = Appender::new(OWNER, 6000);
        disk[0][..SEGMENT_HEADER_BYTES as usize].copy_from_slice(&header.encode());
        let mut world = World {
            rng: Rng::new(seed),
            disk,
            appender,
            models: BTreeMap::new(),
            states: vec![State::new()],
            records: vec![],
            synced: 0,
            groups_may_leave: true,
        };
        for group in GROUPS {
            world.push_to(group);
        }
        world
    }

    fn note_state(&mut self) {
        let states = self.models.iter().map(|(group, model)| (*group, (model.incarnation, model.recovered())));
        self.states.push(states.collect());
    }

    fn note_record(&mut self, at: RecordPosition) {
        let end = self.appender.position().offset;
        self.records.push(Written { at, end, synced: self.synced });
        self.note_state();
    }

    fn write(&mut self) {
        let pending = self.appender.pending();
        let at = pending.position.offset as usize;
        let segment = &mut self.disk[pending.position.segment as usize - 1];
        segment[at..at + pending.bytes.len()].copy_from_slice(pending.bytes);
        self.appender.written();
    }

    fn sync(&mut self) {
        self.write();
        self.appender.synced();
        self.synced = self.records.len();
    }

    /// Ends the segment, and begins one of at least `least` bytes with a base of each group.
    fn roll(&mut self, least: u32) {
        if !self.appender.is_ended() {
            let at = self.appender.position();
            self.appender.end_segment();
            self.note_record(at);
        }
        self.sync();
        let size = least.max(5000);
        let header = self.appender.begin_segment(size);
        self.disk.truncate(header.segment as usize - 1);
        self.disk.push(vec![0; size as usize]);
        let last = self.disk.len() - 1;
        self.disk[last][..SEGMENT_HEADER_BYTES as usize].copy_from_slice(&header.encode());
        let mut at = RecordPosition { segment: header.segment, offset: SEGMENT_HEADER_BYTES };
        for _ in 0..self.models.len() {
            let bytes = &self.appender.pending().bytes[(at.offset - SEGMENT_HEADER_BYTES) as usize..];
            let (head, body) = segment::decode(bytes, ChecksumSeed::NONE, at.segment, at.offset)
                .expect("a base of each group is pending");
            assert!(matches!(codec::from_slice(body), Ok(WalRecord::Base(_))));
            let end = at.offset + head.length;
            self.records.push(Written { at, end, synced: self.synced });
            self.note_state();
            at.offset = end;
        }
    }

    fn push(&mut self) {
        let group = GROUPS[self.rng.below(3) as usize];
        self.push_to(group);
    }

    /// Appends a random record of a group, or the one with which it enters if it is absent.
    fn push_to(&mut self, group: GroupId) {
        let Some(mut model) = self.models.get(&group).cloned() else {
            let incarnation = Incarnation(self.rng.next_u64().into());
            self.append(|log| log.push_enter(group, incarnation));
            return self.note_last(group, Some(Model { incarnation, ..Model::default() }));
        };
        if self.groups_may_leave && self.rng.chance(3) {
            self.append(|log| log.push_leave(group));
            return self.note_last(group, None);
        }
        let record = model.draw(&mut self.rng);
        self.append(|log| log.push(group, &record));
        model.apply(&record);
        self.note_last(group, Some(model));
    }

    fn append(&mut self, push: impl Fn(&mut Appender) -> Result<(), SegmentFull>) {
        while let Err(full) = push(&mut self.appender) {
            self.roll(full.size);
        }
    }

    /// Notes the record that was pushed last, with the state of its group after it.
    fn note_last(&mut self, group: GroupId, model: Option<Model>) {
        let at = self.last_position();
        self.models.remove(&group);
        self.models.extend(model.map(|model| (group, model)));
        self.note_record(at);
    }

    fn last_position(&self) -> RecordPosition {
        let pending = self.appender.pending();
        let segment = pending.position.segment;
        let offset = match self.records.last() {
            Some(last) if last.at.segment == segment => last.end,
            _ => SEGMENT_HEADER_BYTES,
        };
        RecordPosition { segment, offset }
    }

    /// Appends `count` records in batches; the last batch is written, but not synced.
    fn fill(&mut self, count: usize) {
        for _ in 0..count {
            self.push();
            if self.rng.chance(30) {
                self.sync();
            }
        }
        self.sync();
        for _ in 0..1 + self.rng.below(4) {
            self.push();
        }
        self.write();
    }

    /// Checks that every required entry is where the index says.
    fn check_entries(&self, recovery: &Recovery, case: &str) {
        for (group, model) in &self.models {
            for (slot, entry) in model.log.iter().enumerate().skip(model.start) {
                let at = recovery.appender.locate(*group, Slot(slot as u64)).expect("every entry is indexed");
                let bytes = &self.disk[at.segment as usize - 1][at.offset as usize..];
                let (head, body) =
                    segment::decode(bytes, ChecksumSeed::NONE, at.segment, at.offset).expect("a record is there");
                let (start, entries) = state::entries(codec::from_slice(body).unwrap()).expect("it has entries");
                assert_eq!((head.group, &entries[slot - start.0 as usize]), (*group, entry), "{case}");
            }
            assert_eq!(recovery.appender.locate(*group, Slot(model.log.len() as u64)), None, "{case}");
        }
    }

    fn last(&self) -> &State {
        self.states.last().expect("there is a state before the first record")
    }
}

fn recover(disk: &[Vec<u8>]) -> Result<Recovery, WalDamage> {
    recover_without(disk, &BTreeSet::new())
}

/// Recovers a log without some of its segments.
fn recover_without(disk: &[Vec<u8>], gone: &BTreeSet<u32>) -> Result<Recovery, WalDamage> {
    let mut recoverer = Recoverer::new(OWNER);
    for (number, bytes) in (1..).zip(disk) {
        if !gone.contains(&number) {
            recoverer.segment(number, bytes)?;
        }
    }
    recoverer.finish()
}

fn state_of(recovery: &Recovery) -> State {
    let groups = recovery.appender.groups().iter();
    groups.map(|(group, state)| (*group, (state.incarnation(), state.recovered()))).collect()
}

fn maybe_truncated(state: &State) -> State {
    let mut state = state.clone();
    for (_, recovered) in state.values_mut() {
        recovered.maybe_truncated = true;
    }
    state
}

/// The result of recovering a damaged log.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum RecoveryOutcome {
    Whole,
    /// With this many records left.
    MaybeTruncated(usize),
    Refused,
}

/// Recovers a log that was damaged, and checks that the result is a state that the log once had.
fn recover_damaged(world: &World, disk: &[Vec<u8>], case: &str) -> RecoveryOutcome {
    let Ok(recovery) = recover(disk) else { return RecoveryOutcome::Refused };
    let state = state_of(&recovery);
    if recovery.maybe_truncated.is_none() {
        assert_eq!(&state, world.last(), "{case}: recovered a different state without noticing");
        return RecoveryOutcome::Whole;
    }
    let records = recovery.appender.sequence() as usize;
    assert_eq!(state, maybe_truncated(&world.states[records]), "{case}: recovered a state that never existed");
    RecoveryOutcome::MaybeTruncated(records)
}

#[test]
fn any_sequence_of_records_is_recovered() {
    for seed in 0..300 {
        let mut world = World::new(seed);
        for round in 0..4 {
            world.fill(40);
            let recovery = recover(&world.disk).unwrap_or_else(|damage| panic!("seed {seed}: {damage}"));
            assert_eq!(&state_of(&recovery), world.last(), "seed {seed}, round {round}");
            assert_eq!(recovery.appender.sequence() as usize, world.records.len(), "seed {seed}");
            let unsynced = world.records.last().map(|last| world.records[last.synced].at);
            assert_eq!(Some(recovery.unsynced), unsynced, "seed {seed}");
            world.check_entries(&recovery, &format!("seed {seed}"));
            // The next round continues with the recovered log.
            world.appender = recovery.appender;
            world.synced = world.records.len();
        }
    }
}

#[test]
#[ignore = "slow: ./check.sh slow-tests"]
fn every_flipped_byte_gives_the_same_state_or_a_possibly_truncated_prefix_or_is_refused() {
    for seed in 0..test_rounds(6) {
        let mut world = World::new(seed);
        world.fill(50);
        assert!(world.disk.len() > 1, "seed {seed} has more than one segment");
        let synced = world.synced;
        let mut disk = world.disk.clone();
        for number in 0..disk.len() {
            for at in 0..disk[number].len() {
                let mask = 1 << ((at * 7 + seed as usize) % 8);
                disk[number][at] ^= mask;
                let case = format!("seed {seed}, segment {}, byte {at}", number + 1);
                let outcome = recover_damaged(&world, &disk, &case);
                disk[number][at] ^= mask;
                let hit = world.records.iter().position(|record| {
                    record.at.segment as usize == number + 1 && (record.at.offset..record.end).contains(&(at as u32))
                });
                match hit {
                    // Later records prove that this one was synced.
                    Some(record) if record < synced => assert_eq!(outcome, RecoveryOutcome::Refused, "{case}"),
                    Some(record) => assert_eq!(outcome, RecoveryOutcome::MaybeTruncated(record), "{case}"),
                    None if at < SEGMENT_HEADER_BYTES as usize => {
                        assert_eq!(outcome, RecoveryOutcome::Refused, "{case}")
                    }
                    // After the last record.
                    None if number + 1 == disk.len() => {
                        assert_eq!(outcome, RecoveryOutcome::MaybeTruncated(world.records.len()), "{case}");
                    }
                    None => assert_eq!(outcome, RecoveryOutcome::Whole, "{case}"),
                }
            }
        }
    }
}

#[test]
#[ignore = "slow: ./check.sh slow-tests"]
fn a_segment_of_another_size_is_refused_wherever_it_is_cut() {
    let mut world = World::new(1);
    world.fill(60);
    for number in 0..world.disk.len() {
        for cut in 0..world.disk[number].len() {
            let mut disk = world.disk.clone();
            disk[number].truncate(cut);
            let damage = recover(&disk).err().unwrap_or_else(|| panic!("segment {} cut at {cut}", number + 1));
            assert_eq!(damage.segment as usize, number + 1);
        }
        let mut disk = world.disk.clone();
        disk[number].push(0);
        assert!(recover(&disk).is_err());
    }
}

#[test]
fn a_missing_segment_is_detected_if_it_is_still_needed() {
    let mut missed = 0;
    for seed in 0..40 {
        let mut world = World::new(seed);
        world.fill(150);
        for gone in 1..=world.disk.len() as u32 {
            let case = format!("seed {seed}, without segment {gone}");
            match recover_without(&world.disk, &BTreeSet::from([gone])) {
                Ok(recovery) => {
                    assert_eq!(&state_of(&recovery), world.last(), "{case}");
                    world.check_entries(&recovery, &case);
                }
                Err(damage) => {
                    assert_eq!((damage.segment, damage.corruption), (gone, Corruption::Missing), "{case}");
                    missed += 1;
                }
            }
        }
    }
    assert!(missed > 40, "only {missed} were missed");
}

/// Removing the segments that busy groups no longer need loses nothing of an idle group; and a crash may
/// restore any of the removed segments.
#[test]
fn any_subset_of_the_released_segments_may_be_deleted() {
    let mut removed = 0;
    for seed in 0..200 {
        let mut world = World::new(seed);
        for round in 0..3 {
            world.fill(80);
            world.sync();
            let oldest = world.appender.release();
            let gone: BTreeSet<u32> = (1..oldest).filter(|_| world.rng.chance(70)).collect();
            removed += gone.len();
            let case = format!("seed {seed}, round {round}, without {gone:?} of {}", world.disk.len());
            let recovery = recover_without(&world.disk, &gone).unwrap_or_else(|damage| panic!("{case}: {damage}"));
            assert_eq!(&state_of(&recovery), world.last(), "{case}");
            world.check_entries(&recovery, &case);
            world.appender = recovery.appender;
            world.synced = world.records.len();
            assert_eq!(world.appender.release(), oldest, "{case}");
        }
    }
    assert!(removed > 200, "only {removed} segments could go");
}

/// A crash while the last batch is written: any subset of its sectors may be on disk.
#[test]
fn a_torn_write_is_never_taken_for_damage_and_loses_nothing_that_was_synced() {
    let mut truncated = 0;
    for seed in 0..400 {
        let mut world = World::new(seed);
        world.fill(20);
        let synced = world.synced;
        let first = world.records[world.synced].at;
        let end = world.records.last().unwrap().end as usize;
        if first.segment as usize != world.disk.len() {
            continue;
        }
        let mut disk = world.disk.clone();
        let segment = disk.last_mut().unwrap();
        let step = 1 << world.rng.below(10);
        for start in (first.offset as usize..end).step_by(step) {
            if world.rng.chance(50) {
                segment[start..(start + step).min(end)].fill(0);
            }
        }
        let recovery = recover(&disk).unwrap_or_else(|damage| panic!("seed {seed}: {damage}"));
        let records = recovery.appender.sequence() as usize;
        assert!(records >= synced, "seed {seed}: {records} of {synced} synced records");
        let state = &world.states[records];
        let expected = if recovery.maybe_truncated.is_some() { maybe_truncated(state) } else { state.clone() };
        assert_eq!(state_of(&recovery), expected, "seed {seed}");
        truncated += usize::from(recovery.maybe_truncated.is_some());
    }
    assert!(truncated > 100, "only {truncated} torn writes left a possibly truncated log");
}

#[test]
fn a_write_that_was_lost_or_went_elsewhere_is_refused_once_something_was_synced_after_it() {
    for seed in 0..100 {
        let mut world = World::new(seed);
        world.fill(30);
        let batches: Vec<Written> = world.records[..world.synced]
            .chunk_by(|one, other| one.synced == other.synced && one.at.segment == other.at.segment)
            .map(|batch| Written { end: batch[batch.len() - 1].end, ..batch[0] })
            .collect();
        let range = |batch: &Written| batch.at.offset as usize..batch.end as usize;
        for batch in &batches {
            let mut lost = world.disk.clone();
            lost[batch.at.segment as usize - 1][range(batch)].fill(0);
            assert_eq!(recover_damaged(&world, &lost, "lost"), RecoveryOutcome::Refused, "seed {seed}: {batch:?}");

            let other = &batches[world.rng.below(batches.len() as u64) as usize];
            if other.at == batch.at {
                continue;
            }
            let mut misdirected = lost;
            let bytes = world.disk[batch.at.segment as usize - 1][range(batch)].to_vec();
            let target = &mut misdirected[other.at.segment as usize - 1];
            let end = (other.at.offset as usize + bytes.len()).min(target.len());
            target[other.at.offset as usize..end].copy_from_slice(&bytes[..end - other.at.offset as usize]);
            // The write may have destroyed everything that proved the loss; then the log counts as possibly truncated.
            assert_ne!(
                recover_damaged(&world, &misdirected, "misdirected"),
                RecoveryOutcome::Whole,
                "seed {seed}: {batch:?}"
            );
        }
    }
}

/// Tears the last write of a log, so that it is possibly truncated. Returns the number of records left.
fn tear(world: &mut World) -> usize {
    let last = *world.records.last().unwrap();
    world.disk[last.at.segment as usize - 1][last.end as usize - 1] ^= 1;
    let recovery = recover(&world.disk).expect("a possibly truncated log is not refused");
    assert!(recovery.maybe_truncated.is_some() && recovery.appender.is_ended());
    let left = recovery.appender.sequence() as usize;
    world.appender = recovery.appender;
    world.records.truncate(left);
    world.states.truncate(left + 1);
    world.synced = left;
    left
}

#[test]
fn a_possible_truncation_survives_restarts_until_its_group_synchronises() {
    let mut world = World::new(5);
    world.groups_may_leave = false;
    world.fill(30);
    let left = tear(&mut world);
    let before = maybe_truncated(&world.states[left]);
    world.roll(5000);
    for _ in 0..3 {
        // Restart before anything is written.
        let recovery = recover(&world.disk).unwrap();
        assert_eq!((state_of(&recovery), recovery.maybe_truncated), (before.clone(), None));
        world.appender = recovery.appender;
    }
    let chosen = before[&GROUPS[0]].1.chosen;
    let ballot = Ballot { round: 50, replica: ReplicaId(1) };
    let cure = SynchroniseRecord { ballot, from: chosen, entries: vec![], chosen };
    world.appender.push(GROUPS[1], &WalRecord::Promise(ballot)).unwrap();
    world.appender.push(GROUPS[0], &WalRecord::Synchronise(cure)).unwrap();
    assert_eq!(world.appender.take_promised(), vec![(GROUPS[0], ballot), (GROUPS[1], ballot)]);
    world.sync();
    let state = state_of(&recover(&world.disk).unwrap());
    let truncated: Vec<bool> = state.values().map(|(_, recovered)| recovered.maybe_truncated).collect();
    assert_eq!(truncated, [false, true, true]);
}

#[test]
fn a_crash_while_the_next_segment_is_begun_changes_nothing() {
    // The segment is full and ended; the next one exists, but has no header yet.
    let mut world = World::new(8);
    world.fill(30);
    world.sync();
    world.appender.end_segment();
    world.sync();
    assert_eq!(recover(&world.disk).expect_err("the next segment is missing").corruption, Corruption::Missing);
    world.disk.push(vec![0; 5000]);
    let recovery = recover(&world.disk).unwrap();
    assert_eq!(&state_of(&recovery), world.last());
    assert!(recovery.appender.is_ended() && recovery.spare.is_some_and(|spare| spare.blank));
    // The same after a possibly truncated segment.
    let mut world = World::new(8);
    world.fill(30);
    let left = tear(&mut world);
    world.disk.push(vec![0; 5000]);
    let recovery = recover(&world.disk).unwrap();
    assert_eq!(state_of(&recovery), maybe_truncated(&world.states[left]));
    assert!(recovery.maybe_truncated.is_some() && recovery.spare.is_some());
}

#[test]
fn a_prepared_segment_is_only_a_spare_and_what_is_in_it_does_not_matter_unless_it_was_used() {
    let mut world = World::new(9);
    world.fill(10);
    let mut disk = world.disk.clone();
    disk.push(vec![0; 7000]);
    let spare = recover(&disk).unwrap().spare.unwrap();
    assert_eq!((spare.segment as usize, spare.size, spare.blank), (disk.len(), 7000, true));
    disk.last_mut().unwrap()[5000] = 1;
    let recovery = recover(&disk).unwrap();
    assert!(!recovery.spare.unwrap().blank);
    assert_eq!(&state_of(&recovery), world.last());
    disk.push(vec![0; 7000]);
    assert_eq!(recover(&disk).expect_err("no segment follows a spare one").corruption, Corruption::Missing);

    // The last segment without its header: its records prove that it was used.
    let mut world = World::new(9);
    world.fill(40);
    assert!(world.disk.len() > 1);
    world.disk.last_mut().unwrap()[..SEGMENT_HEADER_BYTES as usize].fill(0);
    assert_eq!(recover(&world.disk).expect_err("the segment was used").corruption, Corruption::Header);
}

#[test]
fn after_a_clean_stop_every_flipped_byte_of_a_record_is_refused() {
    let mut world = World::new(10);
    world.fill(20);
    world.sync();
    let at = world.appender.position();
    world.appender.push_closed().unwrap();
    world.note_record(at);
    world.sync();
    let recovery = recover(&world.disk).unwrap();
    assert!(recovery.closed);
    let closing = *world.records.last().unwrap();
    for record in &world.records {
        for at in record.at.offset..record.end {
            let mut disk = world.disk.clone();
            disk[record.at.segment as usize - 1][at as usize] ^= 4;
            let expected = if record.at == closing.at {
                RecoveryOutcome::MaybeTruncated(world.records.len() - 1)
            } else {
                RecoveryOutcome::Refused
            };
            assert_eq!(recover_damaged(&world, &disk, "closed"), expected, "byte {at} of {record:?}");
        }
    }
    // Continues after the final record.
    world.appender = recovery.appender;
    world.fill(20);
    let recovery = recover(&world.disk).unwrap();
    assert_eq!(&state_of(&recovery), world.last());
    assert!(!recovery.closed);
}

/// Two logs of the same shape with different entries: each record of one would fit the other, except for the chain.
#[test]
fn records_and_segments_of_another_history_are_refused() {
    let history = |letter: u8| {
        let mut world = World::new(13);
        for slot in 0..60 {
            let entry = Bytes::from(vec![letter; 100]);
            let record = AcceptRecord { slot: Slot(slot), chosen: Slot(0), entry };
            while let Err(full) = world.appender.push(GROUPS[0], &WalRecord::Accept(record.clone())) {
                world.roll(full.size);
            }
            let at = world.last_position();
            world.note_record(at);
            world.sync();
        }
        world
    };
    let one = history(b'a');
    let other = history(b'b');
    // Both begin with the same groups.
    for record in &one.records[GROUPS.len()..] {
        let number = record.at.segment as usize - 1;
        let range = record.at.offset as usize..record.end as usize;
        let mut disk = one.disk.clone();
        disk[number][range.clone()].copy_from_slice(&other.disk[number][range]);
        // The chain breaks at the record, after the first one, or at the next segment.
        let broken = recover(&disk).err().map(|damage| damage.corruption);
        assert!(matches!(broken, Some(Corruption::Chain | Corruption::Gap)), "{record:?}: {broken:?}");
    }
    for number in 0..one.disk.len() {
        let mut disk = one.disk.clone();
        disk[number] = other.disk[number].clone();
        let broken = recover(&disk).err().map(|damage| damage.corruption);
        assert_eq!(broken, Some(Corruption::Gap), "segment {}", number + 1);
    }
}

#[test]
fn a_segment_begun_after_a_truncated_tail_follows_no_other_tail() {
    let mut world = World::new(14);
    world.fill(60);
    assert!(world.disk.len() > 1);
    let header = SegmentHeader { maybe_truncated: true, ..SegmentHeader::decode(&world.disk[1]).unwrap() };
    world.disk[1][..SEGMENT_HEADER_BYTES as usize].copy_from_slice(&header.encode());
    assert_eq!(recover(&world.disk).expect_err("the previous segment is intact").corruption, Corruption::Gap);
}

#[test]
fn a_log_of_another_owner_is_refused() {
    let mut world = World::new(11);
    world.fill(10);
    let other = LogOwner { directory: DirectoryId(34), ..OWNER };
    let mut recoverer = Recoverer::new(other);
    let damage = recoverer.segment(1, &world.disk[0]).and_then(|()| recoverer.finish()).expect_err("another directory");
    assert_eq!(damage.corruption, Corruption::Foreign(Box::new(OWNER)));
    assert_eq!(recover(&[]).expect_err("nothing").corruption, Corruption::Missing);
}

#[test]
#[should_panic(expected = "does not follow the end of the log")]
fn a_role_that_breaks_its_invariant_is_stopped_before_the_disk() {
    let mut world = World::new(12);
    let record = AcceptRecord { slot: Slot(5), chosen: Slot(0), entry: Bytes::new() };
    let _ = world.appender.push(GROUPS[0], &WalRecord::Accept(record));
}

/// Writes and syncs the pending records.
fn flush(log: &mut Appender, disk: &mut [Vec<u8>]) {
    let pending = log.pending();
    let segment = &mut disk[pending.position.segment as usize - 1];
    segment[pending.position.offset as usize..][..pending.bytes.len()].copy_from_slice(pending.bytes);
    log.written();
    log.synced();
}

fn add_segment(header: &SegmentHeader, disk: &mut Vec<Vec<u8>>) {
    let mut segment = header.encode().to_vec();
    segment.resize(header.size as usize, 0);
    disk.push(segment);
}

/// A log with a group, and the empty beginning of a segment of the second format.
fn log_of_the_second_format(group: GroupId) -> (Appender, Vec<Vec<u8>>) {
    let mut disk = Vec::new();
    let (mut log, header) = Appender::new(OWNER, 5000);
    add_segment(&header, &mut disk);
    log.push_enter(group, Incarnation(1)).unwrap();
    log.end_segment();
    flush(&mut log, &mut disk);
    log.is_v2 = true;
    add_segment(&log.begin_segment(5000), &mut disk);
    (log, disk)
}

fn learn(slot: u64) -> WalRecord {
    WalRecord::Learn(LearnRecord { start: Slot(slot), entries: vec![Bytes::from("entry")] })
}

#[test]
fn a_last_write_that_lands_anywhere_else_in_the_log_leaves_it_possibly_truncated() {
    let group = GROUPS[0];
    let (mut log, mut disk) = log_of_the_second_format(group);
    for slot in 0..3 {
        log.push(group, &learn(slot)).unwrap();
    }
    flush(&mut log, &mut disk);
    let summary = log.summary(false);
    let recover = |disk: &[Vec<u8>]| {
        let mut recoverer = Recoverer::new(OWNER).with_summary(Some(summary.clone()));
        for (number, bytes) in (1..).zip(disk) {
            recoverer.segment(number, bytes).unwrap();
        }
        recoverer.finish().unwrap()
    };
    let end = log.position().offset as usize;
    log.push(group, &learn(3)).unwrap();
    let last_write = log.pending().bytes.to_vec();
    let spare = vec![0; 5000];
    disk.push(spare);

    for segment in 0..disk.len() {
        for offset in (0..5000 - last_write.len()).step_by(17).filter(|offset| (segment, *offset) != (1, end)) {
            let mut misdirected = disk.clone();
            misdirected[segment][offset..][..last_write.len()].copy_from_slice(&last_write);
            let case = format!("at offset {offset} of segment {}", segment + 1);
            let mut recovery = recover(&misdirected);
            assert_eq!(recovery.broken, [group], "{case}");
            assert!(recovery.maybe_truncated.is_some() || !recovery.damage.is_empty(), "{case}");

            // The next crash comes after the new segment's header, and before the bases that record the doubt.
            let header = recovery.appender.begin_segment(5000);
            misdirected.truncate(header.segment as usize - 1);
            add_segment(&header, &mut misdirected);
            assert!(state_of(&recover(&misdirected))[&group].1.maybe_truncated, "{case}");
        }
    }

    // The same damage causes no doubt if the write has also reached its place.
    flush(&mut log, &mut disk);
    disk[1][SEGMENT_HEADER_BYTES as usize..][..last_write.len()].copy_from_slice(&last_write);
    let recovery = recover(&disk);
    assert!(recovery.broken.is_empty() && !recovery.damage.is_empty());
}

/// A log of the second format in which a replica with three entries is replaced. Damage hides that, and the new
/// replica's first entry. Also returns the position of its second one.
fn log_with_a_hidden_replacement(group: GroupId) -> (Appender, Vec<Vec<u8>>, RecordPosition) {
    let (mut log, mut disk) = log_of_the_second_format(group);
    for slot in 0..3 {
        log.push(group, &learn(slot)).unwrap();
    }
    let damage_start = log.position().offset as usize;
    log.push_leave(group).unwrap();
    log.push_enter(group, Incarnation(2)).unwrap();
    log.push(group, &learn(0)).unwrap();
    let intact = log.position();
    log.push(group, &learn(1)).unwrap();
    flush(&mut log, &mut disk);
    disk[1][damage_start..intact.offset as usize].fill(0);
    (log, disk, intact)
}

#[test]
fn damage_that_hides_the_replacement_of_a_replica_costs_only_the_entries_in_it() {
    let group = GROUPS[0];
    for is_torn in [false, true] {
        let (mut log, mut disk, intact) = log_with_a_hidden_replacement(group);
        disk[1][log.position().offset as usize] = is_torn.into();
        // The first start finds the new replica in the summary, and the second in the bases that the first has written.
        for start in 1..=2 {
            let mut recoverer = Recoverer::new(OWNER).with_summary(Some(log.summary(false)));
            for (number, bytes) in (1..).zip(&disk) {
                recoverer.segment(number, bytes).unwrap();
            }
            log = recoverer.finish().unwrap().appender;
            // The old replica's entries must not fill the hole, because its log may have forked.
            let found = [0, 1].map(|slot| log.locate(group, Slot(slot)));
            assert_eq!(found, [None, Some(intact)], "start {start}, torn: {is_torn}");
            log.end_segment();
            flush(&mut log, &mut disk);
            add_segment(&log.begin_segment(5000), &mut disk);
            flush(&mut log, &mut disk);
        }
    }
}

#[test]
fn entries_between_two_gaps_are_not_used_for_a_replica_that_either_gap_may_have_created() {
    let group = GROUPS[0];
    let (mut log, mut disk, _) = log_with_a_hidden_replacement(group);
    // The records that replace the replica again are lost, and the next base has the same slots.
    log.push_leave(group).unwrap();
    log.push_enter(group, Incarnation(3)).unwrap();
    log.push(group, &WalRecord::Learn(LearnRecord { start: Slot(0), entries: vec![Bytes::from("other"); 2] })).unwrap();
    let summary = log.summary(false);
    log.end_segment();
    log.written();
    log.synced();
    add_segment(&log.begin_segment(5000), &mut disk);
    flush(&mut log, &mut disk);
    for summary in [summary, log.summary(false)] {
        let mut recoverer = Recoverer::new(OWNER).with_summary(Some(summary));
        for (number, bytes) in (1..).zip(&disk) {
            recoverer.segment(number, bytes).unwrap();
        }
        let recovered = recoverer.finish().unwrap().appender;
        assert_eq!([0, 1].map(|slot| recovered.locate(group, Slot(slot))), [None, None]);
    }
}
