//! The files on disk: recovery from segments, and the second copy of promises.

use std::collections::BTreeMap;

use bytes::Bytes;
use drachma_ledger::wal::index::RecordPosition;
use drachma_ledger::wal::promise::{FILE_BYTES, PromiseSlots, SECOND_SLOT_OFFSET, SLOT_BYTES};
use drachma_ledger::wal::recover::{Recoverer, Recovery, WalDamage};
use drachma_ledger::wal::segment::{self, LogOwner, SEGMENT_HEADER_BYTES};
use drachma_ledger::wal::state::GroupLog;
use drachma_ledger::wal::writer::{Appender, SegmentFull};
use drachma_protocol::ids::{Ballot, ClusterId, DirectoryId, GroupId, Incarnation, NodeId, ReplicaId};
use drachma_protocol::log::record::{
    AcceptRecord, LearnRecord, RecoveredLog, SynchroniseRecord, TruncationRecord, WalRecord,
};

use crate::Checked;
use crate::input::FuzzInput;

const OWNER: LogOwner = LogOwner { cluster: ClusterId(11), node: NodeId(2), directory: DirectoryId(33) };
const REPLICA: Incarnation = Incarnation(5);
const GROUPS: [GroupId; 2] = [GroupId(1), GroupId(2)];
/// Small, so that logs have several segments.
const SEGMENT: u32 = SEGMENT_HEADER_BYTES + 700;

/// Recovery from arbitrary bytes, from a good log that was damaged, and from the promises' file. It never panics, and
/// every accepted state is one that the log has been in. If synced records are missing, either it reports a possibly
/// truncated tail, or nothing in the rest of the log shows that they existed.
pub fn log_recovery(data: &[u8]) -> Checked {
    let mut draw = FuzzInput::new(data);
    match draw.below(4) {
        0 => arbitrary_segments(draw),
        1 => promises(draw),
        _ => damaged_log(draw),
    }
}

fn recover(disk: &[Vec<u8>]) -> Result<Recovery, WalDamage> {
    let mut recoverer = Recoverer::new(OWNER);
    for (index, segment) in disk.iter().enumerate() {
        recoverer.segment(index as u32 + 1, segment)?;
    }
    recoverer.finish()
}

/// Segments with a header that may be valid, and arbitrary bytes instead of records.
fn arbitrary_segments(mut draw: FuzzInput<'_>) -> Checked {
    // 0: no segment has a valid header; 1: only the first one has; otherwise all have.
    let header = draw.below(4);
    let size = usize::from(draw.byte()) * 8;
    let rest = draw.rest();
    let segment = |(index, bytes): (usize, &[u8])| {
        let size = SEGMENT_HEADER_BYTES + bytes.len() as u32;
        let mut all = Appender::new(OWNER, size).1.encode();
        if header == 0 || (header == 1 && index > 0) {
            all.truncate(usize::from(header));
        }
        all.extend_from_slice(bytes);
        all
    };
    let disk: Vec<Vec<u8>> = rest.chunks(size.max(1)).take(8).enumerate().map(segment).collect();
    let Ok(recovery) = recover(&disk) else { return Checked::Partly };
    continue_writing(recovery, disk);
    Checked::Fully
}

/// Checks that the recovered log can be continued, and is recovered again afterwards.
fn continue_writing(recovery: Recovery, mut disk: Vec<Vec<u8>>) {
    let before = states(&recovery.appender);
    let mut log =
        Log { appender: recovery.appender, written: Vec::new(), states: Vec::new(), synced: 0, disk: Vec::new() };
    disk.truncate(log.appender.position().segment as usize);
    log.disk = disk;
    let group = before.keys().next().copied().unwrap_or_else(|| {
        log.enter(GROUPS[0]);
        GROUPS[0]
    });
    log.push(group, &WalRecord::Promise(Ballot { round: u64::MAX, replica: ReplicaId(9) }));
    log.sync();
    let again = states(&recover(&log.disk).expect("a continued log is intact").appender);
    let mut others = before.iter().filter(|(other, _)| **other != group);
    assert!(others.all(|(other, state)| again.get(other) == Some(state)), "continuing has lost nothing");
    assert_eq!(again[&group].promise.round, u64::MAX, "the added record is there");
}

/// Every group's state.
type States = BTreeMap<GroupId, RecoveredLog>;

fn states(appender: &Appender) -> States {
    appender.groups().iter().map(|(group, state)| (*group, state.recovered())).collect()
}

/// The position of a record, and the number of records synced when it was written.
#[derive(Clone, Copy)]
struct WrittenRecord {
    from: RecordPosition,
    end: u32,
    synced: u64,
}

/// A log on a disk in memory, with all states that it has been in.
struct Log {
    disk: Vec<Vec<u8>>,
    appender: Appender,
    written: Vec<WrittenRecord>,
    /// The state after 0, 1, 2, ... records.
    states: Vec<States>,
    synced: u64,
}

impl Log {
    fn new() -> Log {
        let mut disk = vec![vec![0; SEGMENT as usize]];
        let (appender, header) = Appender::new(OWNER, SEGMENT);
        disk[0][..SEGMENT_HEADER_BYTES as usize].copy_from_slice(&header.encode());
        let mut log = Log { disk, appender, written: Vec::new(), states: vec![States::new()], synced: 0 };
        for group in GROUPS {
            log.enter(group);
        }
        log.sync();
        log
    }

    /// Remembers the record just appended at `from`, and the state after it.
    fn track_record(&mut self, from: RecordPosition) {
        self.written.push(WrittenRecord { from, end: self.appender.position().offset, synced: self.synced });
        self.states.push(states(&self.appender));
    }

    fn push(&mut self, group: GroupId, record: &WalRecord) {
        self.append(|log| log.push(group, record));
    }

    fn enter(&mut self, group: GroupId) {
        self.append(|log| log.push_enter(group, REPLICA));
    }

    fn append(&mut self, push: impl Fn(&mut Appender) -> Result<(), SegmentFull>) {
        let mut from = self.appender.position();
        while let Err(full) = push(&mut self.appender) {
            self.roll(full.size);
            from = self.appender.position();
        }
        self.track_record(from);
    }

    /// Ends the segment and begins the next one, which starts with a base record: the state of each group.
    fn roll(&mut self, min_size: u32) {
        if !self.appender.is_ended() {
            let from = self.appender.position();
            self.appender.end_segment();
            self.track_record(from);
        }
        self.sync();
        let header = self.appender.begin_segment(min_size.max(SEGMENT));
        let mut segment = header.encode();
        segment.resize(header.size as usize, 0);
        self.disk.push(segment);
        let mut from = RecordPosition { segment: header.segment, offset: SEGMENT_HEADER_BYTES };
        for _ in 0..header.bases {
            let pending = self.appender.pending();
            let bytes = &pending.bytes[(from.offset - SEGMENT_HEADER_BYTES) as usize..];
            let length = segment::claimed_length(bytes).expect("a base of each group is pending");
            let end = from.offset + length;
            self.written.push(WrittenRecord { from, end, synced: self.synced });
            self.states.push(states(&self.appender));
            from.offset = end;
        }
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
        self.synced = self.appender.sequence();
    }
}

/// A record that can follow the state of the group.
fn record(draw: &mut FuzzInput<'_>, log: &GroupLog) -> WalRecord {
    let state = log.recovered();
    let tail = state.tail.len() as u8;
    let ballot = Ballot { round: u64::from(draw.below(9)), replica: ReplicaId(u32::from(draw.below(3))) };
    match draw.below(9) {
        8 => WalRecord::Snapshot(state.start.max(state.chosen).plus(usize::from(draw.below(tail.saturating_add(3))))),
        0 => WalRecord::Promise(ballot),
        1 | 2 => {
            let from = state.chosen.plus(usize::from(draw.below(tail.saturating_add(1))));
            let entries: Vec<Bytes> = (0..draw.below(4)).map(|_| draw.bytes()).collect();
            let chosen = from.plus(usize::from(draw.below(entries.len() as u8 + 1)));
            WalRecord::Synchronise(SynchroniseRecord { ballot, from, entries, chosen })
        }
        3 => {
            let mut entries: Vec<Bytes> = (0..draw.below(4)).map(|_| draw.bytes()).collect();
            // Mostly entries that the log has already.
            let own = usize::from(draw.below(5));
            for (entry, own) in entries.iter_mut().zip(&state.tail).take(own) {
                *entry = own.clone();
            }
            WalRecord::Learn(LearnRecord { start: state.chosen, entries })
        }
        4 => WalRecord::Chosen(state.chosen.plus(usize::from(draw.below(tail.saturating_add(1))))),
        5 => WalRecord::Doubt(TruncationRecord::default()),
        _ => {
            let chosen = state.chosen.plus(usize::from(draw.below(tail.saturating_add(1))));
            WalRecord::Accept(AcceptRecord { slot: log.len(), chosen, entry: draw.bytes() })
        }
    }
}

/// Writes a random log, damages it in up to three places, and checks what is recovered.
fn damaged_log(mut draw: FuzzInput<'_>) -> Checked {
    let mut log = Log::new();
    for _ in 0..draw.below(40) {
        let group = draw.pick(&GROUPS);
        let next = record(&mut draw, &log.appender.groups()[&group]);
        log.push(group, &next);
        if draw.once_in(3) {
            log.sync();
        }
    }
    if draw.once_in(4) && log.appender.push_closed().is_ok() {
        let RecordPosition { segment, offset } = log.appender.position();
        log.track_record(RecordPosition { segment, offset: offset - segment::RECORD_HEAD_BYTES });
    }
    log.write();
    let good = log.disk.clone();
    for _ in 0..draw.below(4) {
        damage(&mut draw, &mut log.disk);
    }
    let Ok(recovery) = recover(&log.disk) else {
        assert_ne!(good, log.disk, "an undamaged log is accepted");
        return Checked::Partly;
    };
    check_recovery(&log, &good, &recovery);
    let disk = std::mem::take(&mut log.disk);
    continue_writing(recovery, disk);
    Checked::Fully
}

/// Damages a disk.
fn damage(draw: &mut FuzzInput<'_>, disk: &mut Vec<Vec<u8>>) {
    let kind = draw.below(6);
    let index = usize::from(draw.byte()) % disk.len().max(1);
    let number = usize::from(draw.byte()) * 256 + usize::from(draw.byte());
    let length = usize::from(draw.byte()) + 1;
    let xor = draw.byte().max(1);
    let Some(segment) = disk.get_mut(index).filter(|segment| !segment.is_empty()) else { return };
    // Mostly in the records, since the header is mostly zeros.
    let at = if number % 8 == 0 { number / 8 } else { SEGMENT_HEADER_BYTES as usize + number / 8 };
    let at = at % segment.len();
    let until = (at + length).min(segment.len());
    match kind {
        0 => segment[at] ^= xor,
        1 => segment[at..until].fill(0),
        2 => segment[at..].fill(0),
        3 => segment[at..until].fill(xor),
        4 => segment.truncate(at),
        _ => drop(disk.remove(index)),
    }
}

/// Checks an accepted log.
fn check_recovery(log: &Log, good: &[Vec<u8>], recovery: &Recovery) {
    let kept = recovery.appender.sequence();
    let without_truncation_flag = |states: &States| -> States {
        states.iter().map(|(group, state)| (*group, RecoveredLog { maybe_truncated: false, ..state.clone() })).collect()
    };
    let found = states(&recovery.appender);
    let expected = &log.states[kept as usize];
    assert_eq!(
        without_truncation_flag(&found),
        without_truncation_flag(expected),
        "the recovered state is the written one"
    );
    let keeps_truncation_flag =
        |(found, expected): (&RecoveredLog, &RecoveredLog)| found.maybe_truncated || !expected.maybe_truncated;
    assert!(found.values().zip(expected.values()).all(keeps_truncation_flag), "doubt does not end by itself");
    if recovery.maybe_truncated.is_some() {
        assert!(found.values().all(|state| state.maybe_truncated), "every group has the doubt");
    }
    // Recovery must not accept a shortened log if an intact later record proves that more records had been synced.
    let intact = |record: &&WrittenRecord| {
        let bytes = |disk: &[Vec<u8>]| {
            let segment = disk.get(record.from.segment as usize - 1)?;
            segment.get(record.from.offset as usize..record.end as usize).map(<[u8]>::to_vec)
        };
        bytes(good).is_some_and(|was| bytes(&log.disk).as_ref() == Some(&was))
    };
    let proof = log.written.iter().skip(kept as usize).filter(intact).find(|record| record.synced > kept);
    assert!(proof.is_none(), "{kept} of {} records, though a later one shows that more were synced", log.synced);
}

/// The file of the promises. After damage to one write, at least the previous promise is found, and never a higher one
/// than was made.
fn promises(mut draw: FuzzInput<'_>) -> Checked {
    let ballot = |round: u8| Ballot { round: u64::from(round), replica: ReplicaId(u32::from(round.min(1))) };
    let (mut slots, mut file) = PromiseSlots::new(REPLICA, GROUPS[0]);
    let last = draw.below(5);
    for round in 1..=last {
        let (at, bytes) = slots.write(ballot(round));
        file[at..at + bytes.len()].copy_from_slice(&bytes);
    }
    let slot = draw.pick(&[0, SECOND_SLOT_OFFSET]);
    for byte in &mut file[slot..slot + SLOT_BYTES] {
        if draw.is_empty() {
            break;
        }
        *byte ^= draw.byte();
    }
    let mut read = PromiseSlots::decode(REPLICA, GROUPS[0], &file);
    let found = read.promise().expect("the other slot is whole");
    assert!(found <= ballot(last) && found >= ballot(last.saturating_sub(1)), "{found} after {last} promises");
    assert_eq!(read.is_intact(), read == slots, "damage to a slot is detected");
    let (at, bytes) = read.write(ballot(last + 1));
    file[at..at + bytes.len()].copy_from_slice(&bytes);
    assert_eq!(file.len(), FILE_BYTES, "a slot is written at its position");
    let read = PromiseSlots::decode(REPLICA, GROUPS[0], &file);
    assert_eq!(read.promise(), Some(ballot(last + 1)), "the next promise is kept");
    PromiseSlots::decode(REPLICA, GROUPS[0], draw.rest());
    Checked::Fully
}
