//! Tests one log under damage of any kind and amount, while it runs and while it is down.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use drachma_ledger::wal::index::RecordPosition;
use drachma_ledger::wal::segment::SEGMENT_HEADER_BYTES;
use drachma_ledger::wal::store::{DamagedFile, LogProblems, ReadOnlyStore, WalStore};
use drachma_ledger::wal::summary::SegmentSummary;
use drachma_protocol::ids::{GroupId, Incarnation, Slot};
use drachma_protocol::log::record::{AcceptRecord, LearnRecord, LogDamage, RecoveredLog, WalRecord};
use drachma_protocol::rng::{Rng, test_rounds};

use super::device::{Device, File};
use super::faults::FaultEffect;
use super::trials::{G1, G2, LogFixture, OWNER, TORN, ballot, entry, flip, inject_fault, synchronise};
use super::{Crash, SEGMENT};
use crate::draw::pick;

/// What the damage of a round has hit.
#[derive(Debug, Default)]
struct Harm {
    is_any: bool,
    summary: bool,
    promises: bool,
    /// A segment, at or after the summary's position.
    tail: bool,
}

/// Two replicas, with what their groups have chosen.
struct Run {
    rng: Rng,
    chosen: BTreeMap<GroupId, Vec<Bytes>>,
    count: u64,
}

impl Run {
    fn entry(&mut self, group: GroupId, slot: u64) -> Bytes {
        self.count += 1;
        let length = if self.rng.chance(20) { 8000 } else { 50 };
        let known = self.chosen.entry(group).or_default().get(slot as usize).cloned();
        known.unwrap_or_else(|| format!("{:length$}", self.count).into())
    }

    /// Begins a commit that a replica could make next. The first one after a start must be a synchronisation.
    fn write(&mut self, log: &mut LogFixture, group: GroupId, is_first: bool) {
        let RecoveredLog { start, chosen, promise, tail, .. } = log.state(group);
        let length = chosen.0 + tail.len() as u64;
        let entries = |run: &mut Run| (0..run.rng.below(4)).map(|n| run.entry(group, chosen.0 + n)).collect::<Vec<_>>();
        let record = match if is_first { 0 } else { self.rng.below(20) } {
            0 | 1 => synchronise(promise.round + 1, chosen.0, entries(self)),
            2 => WalRecord::Promise(ballot(promise.round + 1)),
            3 => WalRecord::Learn(LearnRecord { start: chosen, entries: entries(self) }),
            4 if chosen > start && self.rng.chance(30) => {
                log.snapshot(group, chosen);
                WalRecord::Snapshot(chosen)
            }
            5..=10 => WalRecord::Chosen(Slot(length)),
            _ => {
                let chosen = Slot(chosen.0 + self.rng.below(tail.len() as u64 + 1));
                WalRecord::Accept(AcceptRecord { slot: Slot(length), chosen, entry: self.entry(group, length) })
            }
        };
        let news = if let WalRecord::Learn(learn) = &record { &learn.entries } else { &tail };
        let all = self.chosen.entry(group).or_default();
        let news = news.iter().take(record.chosen().distance_from(chosen)).skip(all.len() - chosen.0 as usize);
        all.extend(news.cloned());
        log.begin(group, &[record]);
    }

    /// Damages some files. Records after the summary never vanish without a trace, because no log could notice that.
    fn harm(&mut self, device: &mut Device, summarised: RecordPosition) -> Harm {
        let mut harm = Harm::default();
        for _ in 0..self.rng.below(4) {
            let mut files = device.files();
            files.retain(|(file, _)| matches!(file, File::Segment(_) | File::Summary | File::Promise(_)));
            let (file, size) = pick(&mut self.rng, &files);
            let used = device.bytes(file).iter().rposition(|byte| *byte != 0).map_or(size, |last| last + 1);
            let at = if self.rng.chance(30) {
                used - 1 - self.rng.below(used.min(300) as u64) as usize
            } else {
                self.rng.below(used as u64) as usize
            };
            let end = size.min(at + 1 + self.rng.below(5000) as usize);
            let is_summarised = |end: usize| {
                matches!(
                    file,
                    File::Segment(segment)
                        if RecordPosition { segment, offset: end as u32 } <= summarised
                )
            };
            let change = match self.rng.below(8) {
                0 => FaultEffect::Missing,
                1 => FaultEffect::Cut(at),
                2 => FaultEffect::Unreadable(at..end),
                3 if is_summarised(end) => FaultEffect::Bytes(at, vec![0; end - at]),
                _ => FaultEffect::Bytes(at, vec![device.bytes(file)[at].wrapping_add(1).max(1)]),
            };
            harm.tail |= matches!(file, File::Segment(_)) && !is_summarised(change.range(size).end);
            harm.summary |= file == File::Summary;
            harm.promises |= matches!(file, File::Promise(_));
            harm.is_any = true;
            inject_fault(device, file, change);
        }
        harm
    }

    /// Checks that the entries of a started log are the chosen ones, or in its holes.
    fn check_entries(&self, log: &mut LogFixture, group: GroupId, context: &str) {
        let state = log.state(group);
        for slot in state.start.0..state.chosen.0 {
            let is_hole = state.damage.holes.iter().any(|hole| hole.contains(&Slot(slot)));
            let expected = (!is_hole).then(|| self.chosen[&group][slot as usize].clone());
            assert!(log.read(group, slot) == expected, "{context}: {group} at {slot}, {:?}", state.damage);
        }
    }
}

/// Everything of a state that a vote depends on.
fn vote(state: &RecoveredLog) -> RecoveredLog {
    RecoveredLog { start: Slot(0), damage: LogDamage::default(), ..state.clone() }
}

/// Orders logs by how up to date they are. Learning an entry may shorten the tail, but only while raising the chosen
/// length.
fn progress(state: &RecoveredLog) -> impl Ord + std::fmt::Debug + use<> {
    (state.accepted, state.chosen, state.tail.len())
}

/// Writes, damages and restarts a log four times. Returns the kinds of recovery that occurred.
fn play(seed: u64) -> BTreeSet<&'static str> {
    let mut seen = BTreeSet::new();
    let mut run = Run { rng: Rng::new(seed), chosen: BTreeMap::new(), count: 0 };
    let mut log = LogFixture::new(OWNER, true);
    for round in 0..4 {
        // Write records. `floor` is the state in the last summary, which recovery must reach if the summary survives.
        let mut floor = [G1, G2].map(|group| log.state(group));
        let mut acknowledged = Vec::new();
        for step in 0..2 + run.rng.below(120) {
            log.0.device_mut().complete_ops();
            acknowledged = [G1, G2].map(|group| log.state(group)).into();
            if run.rng.chance(10) {
                log.summarise();
                floor = [G1, G2].map(|group| log.state(group));
            }
            let group = if step < 2 { [G1, G2][step as usize] } else { pick(&mut run.rng, &[G1, G1, G2]) };
            run.write(&mut log, group, step < 2);
        }

        // Stop or crash with the last commit in progress, and damage the files.
        let written = [G1, G2].map(|group| log.state(group));
        let is_graceful = run.rng.chance(40);
        let crash = pick(&mut run.rng, &[TORN, Crash::Kill]);
        let mut device = if is_graceful { log.stop() } else { log.crash(crash, seed) };
        let summary = SegmentSummary::decode(OWNER, device.bytes(File::Summary)).unwrap();
        // A block that was unreadable may be readable again.
        for (file, _) in device.files().into_iter().filter(|_| run.rng.chance(20)) {
            device.faults_mut(file).unwrap().0.retain(|fault| !matches!(fault.effect, FaultEffect::Unreadable(_)));
        }
        let harm = run.harm(&mut device, summary.position);
        let context = format!("seed {seed}, round {round}, {harm:?}");

        // Open the log read-only, then for writing, perhaps after a start that crashes.
        let Ok(read) = ReadOnlyStore::open(device.clone(), OWNER, None, u8::MAX) else {
            assert!(harm.summary, "{context}: refused, although it has a floor");
            break;
        };
        let is_interrupted = run.rng.chance(30);
        let mut may_have_torn_bases = false;
        if is_interrupted {
            let (started, _) = WalStore::open(device, OWNER, SEGMENT, u8::MAX).unwrap();
            // A start that leaves a damaged segment writes bases into a new one. A power failure can tear them like any
            // other write, so the log then has a bad end although the stop before was graceful.
            may_have_torn_bases = crash == TORN && started.position().segment > summary.position.segment;
            // After a kill, a power failure could take unsynced records that were readable above.
            device = LogFixture(started).crash(crash, seed);
        }
        log = LogFixture::open(device).0;

        // Each replica must recover its voting state, or know that its log may be truncated.
        for (index, group) in [G1, G2].into_iter().enumerate() {
            if !log.0.groups().contains_key(&group) {
                assert!(harm.summary || harm.promises, "{context}: {group} is lost");
                seen.insert("lost");
                log.0.add_groups(&[(group, Incarnation(10 + round))]).unwrap();
                log.summarise();
                continue;
            }
            let state = log.state(group);
            let foreseen = read.groups()[&group].recovered();
            let is_known = [&acknowledged[index], &written[index]].map(vote).contains(&vote(&state));
            assert!(is_known || state.maybe_truncated, "{context}: {group} votes with {:?}", progress(&state));
            assert!(state.promise >= acknowledged[index].promise || harm.summary && harm.promises, "{context}");
            assert!(
                progress(&state) >= progress(&floor[index]) || harm.summary,
                "{context}: {group} is below its floor"
            );
            if is_graceful && !harm.summary && !harm.tail {
                assert!(!foreseen.maybe_truncated, "{context}: {group} is in doubt before the start");
                assert!(!state.maybe_truncated || may_have_torn_bases, "{context}: {group} is in doubt");
            }
            assert!(
                !state.lost_tail || harm.is_any || acknowledged[index].lost_tail,
                "{context}: {group} has lost its tail"
            );
            // On this device, beginning to replace the summary ends its faults, so an interrupted start may bring it
            // back.
            let is_foreseen = state.lost_tail >= foreseen.lost_tail && progress(&state) == progress(&foreseen);
            assert!(
                is_foreseen || is_interrupted && harm.summary,
                "{context}: {group} has {:?}, and a reader saw {:?}",
                (progress(&state), state.lost_tail),
                (progress(&foreseen), foreseen.lost_tail)
            );
            run.check_entries(&mut log, group, &context);
            let kinds = [
                (state.lost_tail, "proven"),
                (state.maybe_truncated, "unproven"),
                (!state.damage.holes.is_empty(), "holes"),
            ];
            seen.insert(kinds.into_iter().find_map(|(is, kind)| is.then_some(kind)).unwrap_or("whole"));
        }
    }
    seen
}

#[test]
fn after_any_damage_a_replica_recovers_its_vote_or_suspects_truncation() {
    let play = |seed| std::panic::catch_unwind(|| play(seed)).unwrap_or_else(|_| ["a failure"].into());
    let seen: BTreeSet<_> = (0..test_rounds(1600)).flat_map(play).collect();
    assert_eq!(seen, ["holes", "lost", "proven", "unproven", "whole"].into());
}

#[test]
fn a_running_log_leaves_a_damaged_segment_and_a_snapshot_deletes_it() {
    for is_new_format in [false, true] {
        let mut log = LogFixture::new(OWNER, is_new_format);
        let at = log.fill(0..9);
        flip(log.0.device_mut(), at[5], 60);
        flip(log.0.device_mut(), at[8], 60);
        assert_eq!(log.0.entries(G1, (Slot(3), Slot(9)), usize::MAX).unwrap(), [entry(3), entry(4)]);
        let damage = LogDamage { holes: Vec::from([Slot(5)..Slot(8)]), until: Slot(8) };
        assert_eq!((log.0.take_damage(), log.0.damaged_segments()), (vec![(G1, damage)], &[at[5].segment].into()));
        assert!(!log.0.report(DamagedFile::Segment(at[5])).unwrap(), "it is known");
        assert_eq!([5, 6, 8].map(|slot| log.read(G1, slot)), [None, Some(entry(6)), Some(entry(8))]);
        log.snapshot(G1, Slot(8));
        log.commit(G1, &[WalRecord::Snapshot(Slot(8))]);
        assert!(log.0.damaged_segments().is_empty());
        let (log, found) = LogFixture::open(log.kill());
        assert_eq!((found, log.state(G1).tail), (LogProblems::default(), vec![entry(8)]));
    }
}

#[test]
fn a_running_log_rewrites_its_small_files_and_leaves_garbage_behind() {
    let mut log = LogFixture::new(OWNER, true);
    log.commit(G1, &[WalRecord::Promise(ballot(3))]);
    let unused = RecordPosition { offset: 30_000, ..log.0.position() };
    flip(log.0.device_mut(), unused, 0);
    inject_fault(log.0.device_mut(), File::Summary, FaultEffect::Missing);
    inject_fault(log.0.device_mut(), File::Promise(G1), FaultEffect::Unreadable(0..4096));
    for file in [DamagedFile::Segment(unused), DamagedFile::Summary, DamagedFile::Promises(G1)] {
        assert!(log.0.report(file).unwrap());
    }
    log.0.device_mut().complete_ops();
    assert_eq!((log.0.take_damage(), LogFixture::open(log.kill()).1), (Vec::new(), LogProblems::default()));
}

#[test]
fn a_lost_promise_costs_only_its_replica_also_if_the_start_is_interrupted() {
    let mut log = LogFixture::new(OWNER, true);
    let last = log.commit(G1, &[WalRecord::Promise(ballot(3))]);
    let mut device = log.kill();
    flip(&mut device, last, 41);
    // The slot with the new promise.
    inject_fault(&mut device, File::Promise(G1), FaultEffect::Bytes(20, vec![9]));
    assert_eq!(LogFixture::open(device.clone()).1.lost, [G1]);
    for seed in 0..60 {
        let (store, _) = WalStore::open(device.clone(), OWNER, SEGMENT, u8::MAX).unwrap();
        let (log, _) = LogFixture::open(LogFixture(store).crash(TORN, seed));
        assert_eq!(log.0.groups().keys().collect::<Vec<_>>(), [&G2], "seed {seed}");
    }
}

#[test]
fn a_hole_keeps_the_damaged_segments_in_case_that_they_can_be_read_again() {
    let mut log = LogFixture::new(OWNER, true);
    let file = File::Segment(log.fill(0..9)[0].segment);
    let mut device = log.stop();
    inject_fault(&mut device, file, FaultEffect::Unreadable(0..SEGMENT as usize));
    let (log, _) = LogFixture::open(device);
    assert_eq!(log.state(G1).damage.holes, Vec::from([Slot(0)..Slot(8)]));
    let mut device = log.stop();
    device.faults_mut(file).unwrap().0.clear();
    let (mut log, found) = LogFixture::open(device);
    assert_eq!((found, log.read(G1, 0)), (LogProblems::default(), Some(entry(0))));
}

#[test]
fn entries_after_a_damaged_base_outlive_a_second_start() {
    let mut log = LogFixture::new(OWNER, true);
    let last = log.fill(0..3)[2];
    assert!(log.0.report(DamagedFile::Segment(RecordPosition { offset: 30_000, ..last })).unwrap());
    let segment = log.fill(3..9)[1].segment;
    log.snapshot(G1, Slot(5));
    log.commit(G1, &[WalRecord::Snapshot(Slot(5))]);
    let mut device = log.stop();
    assert!(device.durable(File::Segment(last.segment)).is_none(), "only the summary has another base");
    flip(&mut device, RecordPosition { segment, offset: SEGMENT_HEADER_BYTES }, 41);
    for start in 0..2 {
        let (mut log, _) = LogFixture::open(device);
        assert_eq!(log.read(G1, 6), Some(entry(6)), "start {start}");
        device = log.stop();
    }
}

#[test]
fn an_interrupted_start_keeps_the_segment_that_the_log_announces() {
    for is_new_format in [false, true] {
        let mut log = LogFixture::new(OWNER, is_new_format);
        let last = log.fill(0..3)[2];
        assert!(log.0.report(DamagedFile::Segment(RecordPosition { offset: 30_000, ..last })).unwrap());
        log.0.device_mut().complete_ops();
        let mut device = log.kill();
        let next = File::Segment(last.segment + 1);
        // A power failure has torn the header of the next segment.
        let zeros = vec![0; device.bytes(next).len() - 20];
        device.damage(next, 20, &zeros);
        for seed in 0..60 {
            let (store, _) = WalStore::open(device.clone(), OWNER, SEGMENT, u8::MAX).unwrap();
            assert_eq!(
                LogFixture::open(LogFixture(store).crash(Crash::Kill, seed)).0.doubts(),
                [(false, false); 2],
                "seed {seed}"
            );
        }
    }
}

#[test]
fn without_a_summary_a_segment_that_is_cut_amid_its_records_is_a_lost_tail() {
    let mut log = LogFixture::new(OWNER, true);
    let at = log.fill(0..9)[5];
    let stopped = log.stop();
    for (left, is_lost) in [(at.offset, true), (at.offset + 60, true), (30_000, false)] {
        let mut device = stopped.clone();
        inject_fault(&mut device, File::Summary, FaultEffect::Missing);
        inject_fault(&mut device, File::Segment(at.segment), FaultEffect::Cut(left as usize));
        assert_eq!(LogFixture::open(device).0.doubts(), [(true, is_lost); 2], "{left} bytes are left");
    }
}
