//! Tests snapshots with real files.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use drachma_config::StorageConfig;
use drachma_ledger::collections::table::PARTS;
use drachma_ledger::snapshot::file::{
    self, HEADER_BYTES, LedgerSetup, SnapshotDevice, SnapshotName, SnapshotReader, SnapshotWriter,
};
use drachma_ledger::snapshot::mirror::{SnapshotChecker, SnapshotCopy, SnapshotHealth};
use drachma_ledger::{Genesis, Ledger, LedgerLimits};
use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::{GroupId, Incarnation, NodeId, ReplicaId, Slot};
use drachma_protocol::log::record::WalRecord;
use drachma_protocol::message::command::{Entry, EntryContent, LeaderStart};
use drachma_protocol::model::Member;
use drachma_protocol::placement::layout;
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::time::{Date, LogTime};
use drachma_protocol::wire::codec::to_vec;

use super::files::DataLayout;
use super::map_tests::make_unreadable;
use super::snapshot_files::SnapshotFiles;
use super::tests::{CLUSTER, CONFIG, Directory, G1, G2, Log, accept, ballot, flip};
use super::{LogEvent, NodeStorage, StorageError, load};

pub(super) fn genesis(accounts: u64) -> Genesis {
    let map = ShardMap::new(layout::Layout::hash(1), vec![G1]);
    Genesis { group: G1, map, accounts, initial_balance: 7, limits: LedgerLimits::default(), ancestors: Vec::new() }
}

/// An entry that changes the state.
fn entry(slot: u64) -> Vec<u8> {
    let content = EntryContent::LeaderStart(LeaderStart {
        ballot: ballot(slot + 1),
        members: None,
        capacity: drachma_protocol::message::command::Capacity::default(),
    });
    to_vec(&Entry { format: FORMAT, time: LogTime(slot), date: Date(slot), content })
}

/// The state of G1 after this many entries.
pub(super) fn ledger(accounts: u64, length: u64) -> Ledger {
    let mut ledger = Ledger::new(3, &genesis(accounts));
    for slot in 0..length {
        ledger.begin(Slot(slot), entry(slot));
        while !ledger.apply(512, &mut Vec::new()) {}
    }
    ledger
}

fn name(slot: u64) -> SnapshotName {
    SnapshotName { cluster: CLUSTER, group: G1, slot: Slot(slot) }
}

impl Directory {
    fn snapshot(&self, slot: u64) -> PathBuf {
        self.0.join(format!("snapshots/g1-{slot}.snapshot"))
    }

    pub(super) fn files(&self, directory: &str) -> Vec<String> {
        let entries = fs::read_dir(self.0.join(directory)).unwrap();
        let mut names: Vec<String> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort_unstable();
        names
    }

    fn load(&self, accounts: u64, slot: u64) -> Result<Ledger, StorageError> {
        load(&self.0, name(slot), LedgerSetup { seed: 11, genesis: &genesis(accounts), parts: PARTS }, FORMAT)
    }
}

impl Log {
    /// Writes a snapshot, and records it in the log.
    pub(super) fn snapshot(&mut self, group: GroupId, ledger: &mut Ledger) {
        self.handle.snapshot(group, ledger.snapshot());
        loop {
            if let LogEvent::Snapshotted { group: of, slot, .. } = self.event() {
                assert_eq!((of, slot), (group, ledger.applied()));
                return self.append(group, vec![WalRecord::Snapshot(slot)]);
            }
        }
    }

    pub(super) fn piece(&self, slot: u64, offset: u64) -> Option<bytes::Bytes> {
        self.handle.read_snapshot(G1, Slot(slot), offset);
        loop {
            if let LogEvent::SnapshotRead { group, slot: of, offset: at, piece } = self.event() {
                assert_eq!((group, of, at), (G1, Slot(slot), offset));
                return piece;
            }
        }
    }

    /// Appends entries of 16 KiB of a group, all known to be chosen. 250 fill the first segment, then 64 fill one.
    pub(super) fn fill(&mut self, group: GroupId, from: u64, until: u64) {
        for slot in from..until {
            self.send(group, vec![accept(slot, slot, &[7; 16 << 10])]);
        }
        self.append(group, vec![WalRecord::Chosen(Slot(until))]);
    }
}

#[test]
fn a_snapshot_takes_the_place_of_the_log_before_it() {
    let directory = Directory::formatted();
    let mut log = Log::start(directory.open().unwrap());
    let mut first = ledger(1000, 300);
    let mut second = ledger(1000, 600);
    log.fill(G1, 0, 400);
    let before = log.counter("log_segments_used");
    log.snapshot(G1, &mut first);
    assert_eq!(directory.files("snapshots"), ["g1-300.snapshot"]);
    log.fill(G1, 400, 600);
    log.snapshot(G1, &mut second);
    assert_eq!(directory.files("snapshots"), ["g1-600.snapshot"], "the previous snapshot is deleted");
    log.fill(G1, 600, 700);
    let after = log.counter("log_segments_used");
    assert!(before >= 4 && after <= 3, "{before} before, {after} after");
    assert!(!directory.segment(1).exists(), "unnecessary segments are deleted");
    let state = log.handle.snapshots()[0].1;
    let size = SnapshotWriter::COPIES * fs::metadata(directory.snapshot(600)).unwrap().len();
    assert_eq!((state.slot, state.bytes, state.written, state.writing), (Slot(600), size, 2, false));
    assert!(!state.took.is_zero());
    assert_eq!(log.fetch(G1, 600, 700, usize::MAX).len(), 100);
    log.handle.crash();

    // After a restart, the log begins at the snapshot.
    let opened = directory.open().unwrap();
    let recovered = &opened.groups[&G1];
    assert_eq!((recovered.start, recovered.chosen), (Slot(600), Slot(700)));
    assert_eq!(directory.load(1000, 600).unwrap().view().totals(), second.view().totals());
    let mut log = Log::start(opened);
    assert_eq!(log.handle.snapshots()[0].1.bytes, size, "the size is known from the disk");
    assert_eq!(log.fetch(G1, 650, 700, usize::MAX).len(), 50);
    log.fill(G1, 700, 710);
    log.handle.close();
}

#[test]
fn a_segment_is_kept_while_a_group_without_a_snapshot_needs_it() {
    let directory = Directory::formatted();
    let mut log = Log::start(directory.open().unwrap());
    log.fill(G2, 0, 3);
    log.fill(G1, 0, 600);
    log.snapshot(G1, &mut ledger(10, 600));
    log.fill(G1, 600, 700);
    assert!(directory.segment(1).exists(), "it has entries of g2, which has no snapshot");
    log.handle.crash();
    let opened = directory.open().unwrap();
    assert_eq!((opened.groups[&G2].chosen, opened.groups[&G1].start), (Slot(3), Slot(600)));
    let log = Log::start(opened);
    assert_eq!(log.fetch(G2, 0, 3, usize::MAX).len(), 3);
}

#[test]
fn a_quiet_group_that_pins_old_segments_is_asked_for_a_snapshot() {
    let directory = Directory::formatted();
    let config = StorageConfig { snapshot_every_bytes: 1 << 20, ..CONFIG };
    let mut log = Log::start(directory.open_with(config).unwrap());
    log.fill(G2, 0, 3);
    log.fill(G1, 0, 200);
    assert!(log.due.borrow().is_empty(), "four segments of 1 MiB are enough for two groups");
    log.fill(G1, 200, 700);
    assert!(log.due.take().contains(&G1), "the group is busy");

    // Once g1 has a snapshot, only the three entries of g2 keep the first segment.
    log.snapshot(G1, &mut ledger(10, 690));
    log.due.take();
    log.fill(G1, 700, 800);
    let due = log.due.take();
    assert!(!due.is_empty() && due.iter().all(|group| *group == G2), "{due:?}");
    assert!(directory.segment(1).exists());
    log.snapshot(G2, &mut ledger(10, 3));
    log.due.take(); // It may have been reported once more before.
    log.fill(G1, 800, 870);
    assert!(log.due.take().is_empty() && !directory.segment(1).exists());
}

#[test]
fn incomplete_and_unrecorded_snapshots_are_removed_after_a_crash() {
    let directory = Directory::formatted();
    let mut log = Log::start(directory.open().unwrap());
    log.fill(G1, 0, 20);
    log.snapshot(G1, &mut ledger(10, 10));
    log.handle.crash();
    // An incomplete snapshot, a complete one that is not recorded, and unrelated files.
    let mut files = SnapshotFiles::new(DataLayout::new(&directory.0));
    let mut snapshot = SnapshotWriter::new(CLUSTER, G1, ledger(10, 15).snapshot());
    files.begin_snapshot(G1).unwrap();
    files.append_snapshot(G1, &snapshot.next_piece().unwrap()).unwrap();
    fs::copy(directory.snapshot(10), directory.snapshot(12)).unwrap();
    fs::write(directory.0.join("snapshots/g1-007.snapshot"), "").unwrap();
    fs::write(directory.0.join("snapshots/notes"), "").unwrap();
    assert_eq!(directory.files("snapshots").len(), 5);
    let opened = directory.open().unwrap();
    assert_eq!(directory.files("snapshots"), ["g1-007.snapshot", "g1-10.snapshot", "notes"]);
    assert_eq!(opened.groups[&G1].start, Slot(10));
    assert_eq!(directory.load(10, 10).unwrap().applied(), Slot(10));
}

#[test]
fn pieces_are_read_in_any_order_while_the_next_snapshot_is_written() {
    let directory = Directory::formatted();
    let mut log = Log::start(directory.open().unwrap());
    let mut first = ledger(40_000, 20);
    let mut second = ledger(40_000, 30);
    log.fill(G1, 0, 40);
    log.snapshot(G1, &mut first);
    log.handle.snapshot(G1, second.snapshot());
    let mut loader = SnapshotReader::new(Slot(20), 5, &genesis(40_000), 8);
    let mut offsets = vec![HEADER_BYTES];
    let loaded = loop {
        let piece = log.piece(20, loader.offset()).expect("the piece exists");
        if let Some(ledger) = loader.push(&piece).unwrap() {
            break ledger;
        }
        offsets.push(loader.offset());
    };
    assert_eq!(loaded.view().totals(), first.view().totals());
    assert!(offsets.len() > 3, "{offsets:?}");
    for offset in offsets.iter().rev() {
        assert!(log.piece(20, *offset).is_some(), "{offset}");
    }
    for (slot, offset) in [(20, 0), (20, HEADER_BYTES + 1), (20, 1 << 40), (21, HEADER_BYTES)] {
        assert_eq!(log.piece(slot, offset), None, "{slot} at {offset}");
    }
}

#[test]
fn a_log_that_is_closed_gives_up_the_snapshot_that_is_being_written() {
    let directory = Directory::formatted();
    let mut log = Log::start(directory.open().unwrap());
    log.fill(G1, 0, 20);
    let mut large = ledger(100_000, 20);
    log.handle.snapshot(G1, large.snapshot());
    log.handle.close();
    let opened = directory.open().expect("the directory is no longer in use");
    assert_eq!((opened.groups[&G1].start, directory.files("snapshots")), (Slot(0), Vec::new()));
}

#[test]
fn a_damaged_or_missing_snapshot_is_refused_with_file_and_offset() {
    let directory = Directory::formatted();
    let mut log = Log::start(directory.open().unwrap());
    log.fill(G1, 0, 20);
    log.snapshot(G1, &mut ledger(20_000, 20));
    log.handle.close();
    // Without its mirror, any damage makes the snapshot unusable.
    fs::remove_file(DataLayout::new(&directory.0).snapshot_copy(G1, Slot(20), SnapshotCopy::Mirror)).unwrap();
    let path = directory.snapshot(20);
    let good = fs::read(&path).unwrap();
    for at in [0, 9, 20, 50, HEADER_BYTES + 3, HEADER_BYTES + 40, good.len() as u64 / 2, good.len() as u64 - 1] {
        flip(&path, at);
        let error = directory.load(20_000, 20).expect_err("it is damaged");
        let StorageError::SnapshotDamaged { path: file, offset, .. } = &error else { panic!("{error}") };
        assert!(*file == path && *offset <= at, "flipped at {at}: {error}");
        assert!(error.to_string().contains("restore the file"), "{error}");
        flip(&path, at);
    }
    for cut in [0, 30, HEADER_BYTES as usize, good.len() / 2, good.len() - 1] {
        fs::write(&path, &good[..cut]).unwrap();
        let error = directory.load(20_000, 20).expect_err("it is cut");
        assert!(
            matches!(&error, StorageError::SnapshotDamaged { offset, .. } if *offset <= cut as u64),
            "{cut}: {error}"
        );
    }
    fs::write(&path, &good).unwrap();
    assert!(directory.load(20_000, 20).is_ok());
    let other = Genesis { limits: LedgerLimits { waiting: 5, ..LedgerLimits::default() }, ..genesis(20_000) };
    let error = load(&directory.0, name(20), LedgerSetup { seed: 11, genesis: &other, parts: PARTS }, FORMAT)
        .expect_err("of another cluster");
    assert!(matches!(error, StorageError::SnapshotUnusable { .. }), "{error}");
    fs::remove_file(&path).unwrap();
    let error = directory.load(20_000, 20).expect_err("it is missing");
    assert!(matches!(&error, StorageError::SnapshotDamaged { offset: 0, .. }), "{error}");
}

/// A state after one entry, whose snapshot has several chunks. Each log time gives other bytes.
fn begun(time: u64) -> Ledger {
    let members = Some(vec![Member { replica: ReplicaId(1), node: NodeId(1), incarnation: Incarnation(2) }]);
    let content = EntryContent::LeaderStart(LeaderStart { ballot: ballot(1), members, capacity: Default::default() });
    let mut ledger = Ledger::new(3, &genesis(MIRRORED_ACCOUNTS));
    ledger.begin(Slot(0), to_vec(&Entry { format: FORMAT, time: LogTime(time), date: Date(1), content }));
    while !ledger.apply(512, &mut Vec::new()) {}
    ledger
}

const MIRRORED_ACCOUNTS: u64 = 100;

impl Directory {
    /// Writes the snapshot of [`begun`], and returns its paths and its bytes.
    fn write_mirrors(&self, time: u64) -> ([PathBuf; 2], Vec<u8>) {
        let layout = DataLayout::new(&self.0);
        let size = file::write(&mut SnapshotFiles::new(layout.clone()), CLUSTER, G1, begun(time).snapshot()).unwrap();
        let paths = SnapshotCopy::BOTH.map(|copy| layout.snapshot_copy(G1, Slot(1), copy));
        let [first, mirror] = paths.each_ref().map(|path| fs::read(path).unwrap());
        assert!(first == mirror && size == Some(2 * first.len() as u64));
        (paths, first)
    }

    /// The log time of the state that loads, and what a comparison finds.
    fn read_mirrors(&self) -> (Option<u64>, SnapshotHealth) {
        let time = match self.load(MIRRORED_ACCOUNTS, 1) {
            Ok(mut ledger) => Some(ledger.snapshot().time().0),
            Err(error) => {
                assert!(error.is_lost_snapshot(), "{error}");
                None
            }
        };
        let mut files = SnapshotFiles::new(DataLayout::new(&self.0));
        let mut read = |copy, at, into: &mut [u8]| files.read_snapshot((G1, Slot(1), copy), at, into);
        (time, SnapshotChecker::new(name(1)).finish(&mut read).unwrap())
    }
}

fn put(path: &Path, bytes: &[u8]) {
    let _ = fs::remove_file(path);
    fs::write(path, bytes).unwrap();
}

#[test]
fn each_chunk_of_a_snapshot_comes_from_either_file() {
    let directory = Directory::formatted();
    let (paths, good) = directory.write_mirrors(7);
    assert_eq!(directory.read_mirrors(), (Some(7), SnapshotHealth::default()));
    let last = good.len() as u64 - 1;
    // Any fault in one of the two files is survived.
    for (copy, path) in paths.iter().enumerate() {
        let faults: [&dyn Fn(); 8] = [
            &|| flip(path, 13),
            &|| flip(path, HEADER_BYTES + 5),
            &|| flip(path, last / 2),
            &|| flip(path, last),
            &|| put(path, &good[..good.len() / 2]),
            &|| put(path, &vec![0; good.len()]),
            &|| fs::remove_file(path).unwrap(),
            &|| make_unreadable(path),
        ];
        for (number, fault) in faults.iter().enumerate() {
            fault();
            let verdict = SnapshotHealth { is_bad: [copy == 0, copy == 1], is_lost: false };
            assert_eq!(directory.read_mirrors(), (Some(7), verdict), "fault {number} of {}", path.display());
            put(path, &good);
        }
    }

    // So is damage in both files, until it hits the same chunk.
    for (copy, at) in [(0, 20), (1, HEADER_BYTES + 30), (0, last)] {
        flip(&paths[copy], at);
    }
    assert_eq!(directory.read_mirrors(), (Some(7), SnapshotHealth { is_bad: [true, true], is_lost: false }));
    flip(&paths[1], last - 1);
    assert_eq!(directory.read_mirrors(), (None, SnapshotHealth { is_bad: [true, true], is_lost: true }));
}

#[test]
fn two_different_snapshots_of_one_slot_are_detected_and_never_mixed() {
    let directory = Directory::formatted();
    let (_, old) = directory.write_mirrors(7);
    let (paths, new) = directory.write_mirrors(8);
    for (stale, fresh) in [(0, 1), (1, 0)] {
        put(&paths[stale], &old);
        put(&paths[fresh], &new);
        assert_eq!(
            directory.read_mirrors(),
            (Some(8), SnapshotHealth { is_bad: [stale == 0, stale == 1], is_lost: false })
        );
        // The old file has an intact chunk at this offset, which would not fit.
        flip(&paths[fresh], HEADER_BYTES + 30);
        assert_eq!(directory.read_mirrors().0, Some(7));
        put(&paths[fresh], &new);
        flip(&paths[stale], 20);
        assert_eq!(directory.read_mirrors().0, Some(8));
    }
}

#[test]
fn a_running_node_reports_a_damaged_mirror_and_deletes_both_files() {
    let directory = Directory::formatted();
    let mut log = Log::start(directory.open().unwrap());
    log.fill(G1, 0, 3);
    log.snapshot(G1, &mut begun(7));
    let is_reported = |log: &Log| loop {
        if let LogEvent::SnapshotDamaged(group, slot) = log.event() {
            return (group, slot) == (G1, Slot(1));
        }
    };
    flip(&directory.snapshot(1), HEADER_BYTES + 30);
    assert!(log.piece(1, HEADER_BYTES).is_some() && is_reported(&log), "a peer gets the mirror's chunk");

    // With the primary file deleted, the mirror loads, and the next snapshot restores both.
    fs::remove_dir_all(directory.0.join("snapshots")).unwrap();
    log.handle.crash();
    let mut log = Log::start(directory.open().unwrap());
    assert_eq!(directory.read_mirrors().0, Some(7));
    log.handle.compare_snapshot(G1, Slot(1));
    assert!(is_reported(&log));
    log.snapshot(G1, &mut begun(7));
    assert_eq!(directory.read_mirrors(), (Some(7), SnapshotHealth::default()));
    log.snapshot(G1, &mut ledger(10, 2));
    assert_eq!(directory.files("snapshots"), ["g1-2.snapshot"]);
    assert_eq!(directory.files("twins"), ["g1-2.snapshot"]);
}

#[test]
fn damage_of_a_snapshot_is_not_reported_for_its_replacement() {
    let directory = Directory::formatted();
    let mut log = Log::start(directory.open().unwrap());
    log.fill(G1, 0, 3);
    log.snapshot(G1, &mut begun(7));
    let before = Instant::now();
    log.snapshot(G1, &mut begun(7));
    // The first report is from before the replacement, and is dropped. The second one only ends the wait below.
    log.handle.snapshots.report_damage(G1, Slot(1), before);
    log.handle.snapshots.report_damage(G1, Slot(2), Instant::now());
    let first = loop {
        if let LogEvent::SnapshotDamaged(_, slot) = log.event() {
            break slot;
        }
    };
    assert_eq!(first, Slot(2));
}
