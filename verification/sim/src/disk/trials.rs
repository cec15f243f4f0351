//! Scripted damage to one log. Each trial tests one rule of the log's recovery, and panics if that rule is broken.
//!
//! They also hunt the planted bugs that need damage beyond the simulator's budget, or a client that knows the log's
//! layout.

use std::ops::Range;

use crate::bugs::Bug;
use bytes::Bytes;
use drachma_actors::replica::{Replica, ReplicaConfig};
use drachma_actors::role::{Effect, Effects, Input, Message, Role};
use drachma_ledger::snapshot::file::SnapshotDevice;
use drachma_ledger::wal::index::RecordPosition;
use drachma_ledger::wal::segment::LogOwner;
use drachma_ledger::wal::store::{self, LogProblems, WalStore};
use drachma_ledger::{Genesis, LedgerLimits};
use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::{AccountId, Ballot, ClusterId, DirectoryId, GroupId, Incarnation, NodeId, ReplicaId, Slot};
use drachma_protocol::log::record::{AcceptRecord, RecoveredLog, SynchroniseRecord, WalRecord};
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::paxos::Heartbeat;
use drachma_protocol::placement::layout::{AccountRange, Layout};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::rng::Rng;
use drachma_protocol::time::Time;

use super::device::{Device, File};
use super::faults::{DiskFault, FaultEffect, PossibleLoss, VoteRisk};
use super::{Crash, SEGMENT};

/// The trial that finds a bug.
pub fn of(bug: Bug) -> Option<fn()> {
    Some(match bug {
        Bug::UnreadableIsBlank => an_unreadable_tail_is_no_clean_end,
        Bug::EntryBesideHole => only_an_unbroken_run_shows_an_entry_chosen,
        Bug::ProvenLossCut => a_proven_loss_is_remembered_until_a_synchronisation,
        Bug::DamageOfOneGroup => a_damaged_record_concerns_every_group,
        Bug::SummaryUnsynced => no_power_failure_looks_like_damage,
        Bug::NewerSnapshotDeleted => a_snapshot_outlives_its_record,
        Bug::OlderLogVotes => a_log_older_than_a_promise_marks_every_group_as_maybe_truncated,
        Bug::ChecksumsUnseeded => a_record_in_a_value_is_not_believed,
        Bug::SummaryKept => a_graceful_stop_vouches_for_no_later_run,
        Bug::KeptBeyondHole => a_replica_keeps_only_the_entries_before_its_hole,
        Bug::FloorIgnored => a_replica_never_starts_from_less_than_its_floor,
        _ => return None,
    })
}

pub(super) const OWNER: LogOwner =
    LogOwner { cluster: ClusterId(1), node: NodeId(1), directory: DirectoryId(0x5eed_0000_0007) };
pub(super) const G1: GroupId = GroupId(1);
pub(super) const G2: GroupId = GroupId(2);
pub(super) const TORN: Crash = Crash::PowerLoss { torn: 1000 };
const NO_DEVICE_FAILURE: &str = "the device does not fail";

/// A running log of two groups.
pub(super) struct LogFixture(pub(super) WalStore<Device>);

impl LogFixture {
    pub(super) fn new(owner: LogOwner, is_new_format: bool) -> LogFixture {
        let groups = [(G1, Incarnation(1)), (G2, Incarnation(2))];
        let device = store::format(Device::default(), owner, &groups, &[], SEGMENT).expect(NO_DEVICE_FAILURE);
        let (mut store, _) = WalStore::open(device, owner, SEGMENT, u8::MAX).expect("a new log opens");
        if is_new_format {
            store.upgrade_format().expect(NO_DEVICE_FAILURE);
        }
        let mut log = LogFixture(store);
        log.summarise();
        log
    }

    pub(super) fn open(device: Device) -> (LogFixture, LogProblems) {
        let (mut store, found) = WalStore::open(device, OWNER, SEGMENT, u8::MAX).expect("the log opens");
        store.device_mut().complete_ops();
        (LogFixture(store), found)
    }

    /// Begins a commit, which a crash may interrupt. Returns the position of the next record before it.
    pub(super) fn begin(&mut self, group: GroupId, records: &[WalRecord]) -> RecordPosition {
        let at = self.0.position();
        let store = &mut self.0;
        records.iter().try_for_each(|record| store.push(group, record)).expect(NO_DEVICE_FAILURE);
        store
            .write()
            .and_then(|_| store.sync())
            .and_then(|()| store.write_promise_copies(true))
            .expect(NO_DEVICE_FAILURE);
        at
    }

    pub(super) fn commit(&mut self, group: GroupId, records: &[WalRecord]) -> RecordPosition {
        let at = self.begin(group, records);
        self.0.device_mut().complete_ops();
        at
    }

    /// Accepts entries of the first group, each in its own commit, and returns their positions.
    pub(super) fn fill(&mut self, slots: Range<u64>) -> Vec<RecordPosition> {
        slots.map(|slot| self.commit(G1, &[accept(slot, entry(slot))])).collect()
    }

    pub(super) fn summarise(&mut self) {
        self.0.write_summary().expect(NO_DEVICE_FAILURE);
        self.0.device_mut().complete_ops();
    }

    /// Makes the file of a snapshot.
    pub(super) fn snapshot(&mut self, group: GroupId, slot: Slot) {
        let device = self.0.device_mut();
        device.begin_snapshot(group).and_then(|()| device.finish_snapshot(group, slot)).expect(NO_DEVICE_FAILURE);
        device.complete_snapshot_ops(group);
    }

    pub(super) fn crash(self, crash: Crash, seed: u64) -> Device {
        let mut device = self.0.into_device();
        device.crash(crash, &mut Rng::new(seed));
        device
    }

    pub(super) fn kill(self) -> Device {
        self.crash(Crash::Kill, 0)
    }

    pub(super) fn stop(mut self) -> Device {
        self.0.close().expect(NO_DEVICE_FAILURE);
        self.summarise();
        self.kill()
    }

    pub(super) fn state(&self, group: GroupId) -> RecoveredLog {
        self.0.groups()[&group].recovered()
    }

    /// Whether each group may be truncated, and whether it has provably lost its tail.
    pub(super) fn doubts(&self) -> [(bool, bool); 2] {
        [G1, G2].map(|group| self.state(group)).map(|state| (state.maybe_truncated, state.lost_tail))
    }

    pub(super) fn read(&mut self, group: GroupId, slot: u64) -> Option<Bytes> {
        self.0.entries(group, (Slot(slot), Slot(slot + 1)), 1).expect(NO_DEVICE_FAILURE).pop()
    }
}

pub(super) fn ballot(round: u64) -> Ballot {
    Ballot { round, replica: ReplicaId(1) }
}

pub(super) fn entry(number: u64) -> Bytes {
    format!("{number:0300}").into()
}

/// Accepts an entry, and shows all earlier ones to be chosen.
pub(super) fn accept(slot: u64, entry: Bytes) -> WalRecord {
    WalRecord::Accept(AcceptRecord { slot: Slot(slot), chosen: Slot(slot), entry })
}

pub(super) fn synchronise(round: u64, from: u64, entries: Vec<Bytes>) -> WalRecord {
    WalRecord::Synchronise(SynchroniseRecord { ballot: ballot(round), from: Slot(from), entries, chosen: Slot(from) })
}

pub(super) fn inject_fault(device: &mut Device, file: File, change: FaultEffect) {
    let fault = DiskFault { id: 0, effect: change, loss: PossibleLoss::Nothing, risk: VoteRisk::None, is_read: false };
    device.faults_mut(file).expect("the file exists").0.push(fault);
}

/// Flips a bit, some bytes into a record.
pub(super) fn flip(device: &mut Device, record: RecordPosition, bytes: usize) {
    let file = File::Segment(record.segment);
    let at = record.offset as usize + bytes;
    device.damage(file, at, &[device.bytes(file)[at] ^ 3]);
}

/// Loses all writes to a segment from a position on, without a trace.
pub(super) fn erase(device: &mut Device, from: RecordPosition) {
    device.damage(File::Segment(from.segment), from.offset as usize, &vec![0; (SEGMENT - from.offset) as usize]);
}

fn holes(state: &RecoveredLog) -> Vec<(u64, u64)> {
    state.damage.holes.iter().map(|hole| (hole.start.0, hole.end.0)).collect()
}

#[cfg_attr(test, test)]
fn an_unreadable_tail_is_no_clean_end() {
    for is_new_format in [false, true] {
        let mut log = LogFixture::new(OWNER, is_new_format);
        let last = log.fill(0..5)[4];
        let mut device = log.kill();
        inject_fault(&mut device, File::Segment(last.segment), FaultEffect::Unreadable(last.offset as usize..8192));
        assert_eq!(LogFixture::open(device).0.doubts(), [(true, false); 2], "an acknowledged entry is gone");
    }
}

#[cfg_attr(test, test)]
fn only_an_unbroken_run_shows_an_entry_chosen() {
    let mut log = LogFixture::new(OWNER, true);
    log.fill(0..8);
    let replaced = log.commit(G1, &[synchronise(2, 7, vec![entry(77)])]);
    log.fill(8..12);
    // Another replica's snapshot does not show that the own entries before it were chosen.
    log.commit(G2, &[accept(0, entry(0)), WalRecord::Snapshot(Slot(1)), accept(1, entry(1)), accept(2, entry(2))]);
    let mut device = log.stop();
    flip(&mut device, replaced, 60);
    let (mut log, _) = LogFixture::open(device);
    assert_eq!((log.read(G1, 7), holes(&log.state(G1))), (None, vec![(7, 8)]), "the old entry was replaced");
    assert!([0, 6, 8, 11].into_iter().all(|slot| log.read(G1, slot) == Some(entry(slot))));
    assert_eq!([0, 1].map(|slot| log.read(G2, slot)), [None, Some(entry(1))]);
}

#[cfg_attr(test, test)]
fn a_proven_loss_is_remembered_until_a_synchronisation() {
    let mut log = LogFixture::new(OWNER, true);
    let at = log.fill(0..9);
    let mut device = log.kill();
    flip(&mut device, at[5], 60);
    for seed in 0..30 {
        // A start that is interrupted changes nothing.
        let (store, _) = WalStore::open(device.clone(), OWNER, SEGMENT, u8::MAX).expect("the log opens");
        let (log, _) = LogFixture::open(LogFixture(store).crash(TORN, seed));
        assert_eq!((log.doubts(), log.state(G1).chosen), ([(true, true); 2], Slot(4)), "seed {seed}");
    }
    let (mut log, _) = LogFixture::open(device);
    log.commit(G1, &[synchronise(2, 4, Vec::new())]);
    assert_eq!(LogFixture::open(log.stop()).0.doubts(), [(false, false), (true, true)]);
}

#[cfg_attr(test, test)]
fn a_damaged_record_concerns_every_group() {
    let mut log = LogFixture::new(OWNER, true);
    let other = log.commit(G2, &[accept(0, entry(0))]);
    log.fill(0..2);
    let mut device = log.kill();
    // The flip changes the record's group id from 2 to 1.
    flip(&mut device, other, 37);
    assert_eq!(LogFixture::open(device).0.doubts(), [(true, true); 2]);
}

#[cfg_attr(test, test)]
fn no_power_failure_looks_like_damage() {
    for seed in 0..40 {
        let mut log = LogFixture::new(OWNER, true);
        log.fill(0..3);
        log.begin(G1, &(3..9).map(|slot| accept(slot, entry(slot))).collect::<Vec<_>>());
        log.0.push(G2, &accept(0, entry(0))).expect(NO_DEVICE_FAILURE);
        assert_eq!(log.0.take_summary(), None, "a record is not synced");
        let (log, found) = LogFixture::open(log.crash(TORN, seed));
        assert!(!found.is_damaged() && !log.state(G1).lost_tail, "seed {seed}: {found:?}");
    }
}

#[cfg_attr(test, test)]
fn a_snapshot_outlives_its_record() {
    for is_new_format in [false, true] {
        let mut log = LogFixture::new(OWNER, is_new_format);
        log.fill(0..9);
        let [_, last] = [3, 6].map(Slot).map(|slot| {
            log.snapshot(G1, slot);
            log.commit(G1, &[WalRecord::Snapshot(slot)])
        });
        let mut device = log.kill();
        flip(&mut device, last, 41);
        let (log, _) = LogFixture::open(LogFixture::open(device).0.kill());
        let has_file = log.0.device().files().iter().any(|(file, _)| *file == File::Snapshot(G1, Slot(6)));
        assert_eq!((log.state(G1).start, has_file), (Slot(6), true), "the older snapshot is deleted");
    }
}

#[test]
fn a_snapshot_that_a_start_has_deleted_does_not_come_back() {
    for seed in 0..30 {
        let mut log = LogFixture::new(OWNER, true);
        log.fill(0..9);
        log.snapshot(G1, Slot(6));
        let device = LogFixture::open(log.kill()).0.crash(TORN, seed);
        assert!(device.files().iter().all(|(file, _)| *file != File::Snapshot(G1, Slot(6))), "seed {seed}");
    }
}

#[cfg_attr(test, test)]
fn a_log_older_than_a_promise_marks_every_group_as_maybe_truncated() {
    for is_new_format in [false, true] {
        let mut log = LogFixture::new(OWNER, is_new_format);
        let tail = log.commit(G2, &[accept(0, entry(0))]);
        log.commit(G1, &[WalRecord::Promise(ballot(5))]);
        let mut device = log.kill();
        erase(&mut device, tail);
        for seed in 0..30 {
            let (store, _) = WalStore::open(device.clone(), OWNER, SEGMENT, u8::MAX).expect("the log opens");
            let (mut log, _) = LogFixture::open(LogFixture(store).crash(TORN, seed));
            assert_eq!(log.state(G1).promise, ballot(5), "seed {seed}");
            // Now the log is as new as the promise file.
            log.commit(G1, &[WalRecord::Promise(ballot(6))]);
            assert_eq!(LogFixture::open(log.kill()).0.doubts(), [(true, is_new_format); 2], "seed {seed}");
        }
    }
}

#[cfg_attr(test, test)]
fn a_record_in_a_value_is_not_believed() {
    // A malicious client builds a record for the offset at which its value will be stored, and embeds it in that value.
    let mut forger = LogFixture::new(LogOwner { directory: DirectoryId(0), ..OWNER }, true);
    let begin = forger.commit(G1, &[accept(0, vec![7; 20].into())]);
    let forged = forger.commit(G2, &[WalRecord::Promise(ballot(9))]);
    let bytes = forger.0.device().bytes(File::Segment(forged.segment));
    let record = &bytes[forged.offset as usize..forger.0.position().offset as usize];
    let mut log = LogFixture::new(OWNER, true);
    assert_eq!(log.commit(G1, &[accept(0, [&[7; 20], record].concat().into())]), begin);
    let mut device = log.kill();
    assert!(device.bytes(File::Segment(forged.segment))[forged.offset as usize..].starts_with(record));
    flip(&mut device, begin, 0);
    assert_eq!(
        LogFixture::open(device).0.doubts(),
        [(true, false); 2],
        "the forged record says that the real one was synced"
    );
}

#[cfg_attr(test, test)]
fn a_graceful_stop_vouches_for_no_later_run() {
    let mut log = LogFixture::new(OWNER, true);
    let first = log.fill(0..3)[0];
    let mut device = log.stop();
    let (mut log, _) = LogFixture::open(device.clone());
    erase(&mut device, first);
    assert_eq!(LogFixture::open(device).0.doubts(), [(false, false); 2], "the summary has all that is lost");
    log.fill(3..5);
    let mut device = log.kill();
    erase(&mut device, first);
    assert_eq!(LogFixture::open(device).0.doubts(), [(true, false); 2], "two acknowledged entries are gone");
}

#[cfg_attr(test, test)]
fn a_replica_keeps_only_the_entries_before_its_hole() {
    let mut log = LogFixture::new(OWNER, true);
    log.commit(G1, &[WalRecord::Promise(ballot(1))]);
    let at = log.fill(0..9);
    let mut device = log.stop();
    flip(&mut device, at[5], 60);
    let map = ShardMap::new(Layout::Range(vec![AccountRange { first: AccountId(1), last: AccountId(2) }]), vec![G1]);
    let config = ReplicaConfig {
        node: NodeId(2),
        group: G1,
        founders: vec![NodeId(1), NodeId(2)],
        has_fixed_founders: false,
        incarnation: Incarnation(1),
        genesis: Genesis {
            group: G1,
            map,
            accounts: 0,
            initial_balance: 0,
            limits: LedgerLimits::default(),
            ancestors: Vec::new(),
        },
        snapshot_every: u64::MAX,
        parts: 1,
        supported_format: FORMAT,
        seed: 1,
    };
    let mut replica = Replica::new(config, LogFixture::open(device).0.state(G1));
    let heartbeat = Heartbeat {
        ballot: ballot(1),
        round: 1,
        length: Slot(9),
        chosen: Slot(9),
        succession: Vec::new(),
        acknowledged: Vec::new(),
        chosen_on_all_disks: Slot(0),
        may_skip_full_disks: false,
        standing: Default::default(),
    };
    let from = Address { node: NodeId(1), group: G1, role: RoleKind::Leader };
    let mut effects = Effects::new(Address { node: NodeId(2), role: RoleKind::Replica, ..from });
    replica.step(
        Time(1),
        Input::Message { from, message: Message::Paxos(PaxosMessage::Heartbeat(heartbeat)) },
        &mut effects,
    );
    let reported = std::iter::from_fn(|| effects.pop()).find_map(|effect| match effect {
        Effect::Send { message: Message::Paxos(PaxosMessage::HeartbeatAck(ack)), .. } => Some(ack.chosen),
        _ => None,
    });
    assert_eq!(reported, Some(Slot(4)), "the damaged record would have shown the fifth entry chosen");
}

#[cfg_attr(test, test)]
fn a_replica_never_starts_from_less_than_its_floor() {
    let mut log = LogFixture::new(OWNER, true);
    let at = log.fill(0..9);
    let before = log.state(G1);
    let mut device = log.stop();
    erase(&mut device, at[3]);
    let (mut log, found) = LogFixture::open(device);
    let state = log.state(G1);
    assert_eq!((holes(&state), found.damage.len()), (vec![(2, 8)], 1));
    assert_eq!(state, RecoveredLog { damage: state.damage.clone(), ..before });
    assert_eq!(log.read(G1, 8), Some(entry(8)), "the unchosen entry was in the summary");
}
