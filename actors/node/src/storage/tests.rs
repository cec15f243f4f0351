//! Tests the log with real files.
#![allow(clippy::unwrap_used)]

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use crossbeam_channel::{Receiver, bounded, unbounded};
use drachma_config::{Fsync, StorageConfig};
use drachma_ledger::wal::recover::Corruption;
use drachma_ledger::wal::segment::{RECORD_HEAD_BYTES, SEGMENT_HEADER_BYTES};
use drachma_ledger::wal::summary::SegmentSummary;
use drachma_protocol::durable::PersistToken;
use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::{Ballot, ClusterId, GroupId, NodeId, ReplicaId, Slot};
use drachma_protocol::log::record::{AcceptRecord, LearnRecord, RecoveredLog, SynchroniseRecord, WalRecord};
use drachma_protocol::time::Span;
use tempfile::TempDir;

use super::{
    DirectoryIdentity, LogEvent, LogFull, LogHandle, NodeStorage, RecoveredDirectory, StorageError, format, open,
};
use crate::testing::TIMEOUT;

pub(super) const CLUSTER: ClusterId = ClusterId(42);
pub(super) const NODE: NodeId = NodeId(1);
pub(super) const G1: GroupId = GroupId(1);
pub(super) const G2: GroupId = GroupId(2);
pub(super) const CONFIG: StorageConfig = StorageConfig {
    fsync: Fsync::Always,
    segment_bytes: 1 << 20,
    snapshot_every_bytes: u64::MAX,
    scrub_every: Span::from_millis(3_600_000),
    supported_format: FORMAT,
};

/// The path of a data directory, which does not exist at first and is deleted after the test.
pub(super) struct Directory(pub(super) PathBuf, #[expect(dead_code, reason = "deletes it when dropped")] TempDir);

impl Directory {
    pub(super) fn new() -> Directory {
        let parent = tempfile::tempdir().unwrap();
        Directory(parent.path().join("data"), parent)
    }

    pub(super) fn formatted() -> Directory {
        let directory = Directory::new();
        format(&directory.0, &identity(), &map(&[1, 2])).unwrap();
        directory
    }

    pub(super) fn segment(&self, number: u32) -> PathBuf {
        self.0.join(format!("segments/{number:08}.segment"))
    }

    pub(super) fn open(&self) -> Result<RecoveredDirectory, StorageError> {
        self.open_with(CONFIG)
    }

    pub(super) fn open_with(&self, config: StorageConfig) -> Result<RecoveredDirectory, StorageError> {
        open(&self.0, CLUSTER, NODE, config)
    }

    /// The error with which opening fails.
    pub(super) fn refusal(&self) -> StorageError {
        self.open().map(|_| ()).expect_err("to be refused")
    }
}

/// The offset of the first record after formatting, which writes three: one of 18 bytes that adds each group, and an
/// empty one that closes the log.
const FIRST: u64 = (SEGMENT_HEADER_BYTES + 3 * RECORD_HEAD_BYTES + 2 * 18) as u64;

/// The map of a cluster of this node, with these groups.
pub(super) fn map(groups: &[u16]) -> drachma_protocol::placement::cluster::ClusterMap {
    crate::testing::map(&[(NODE.0, "a:1".to_owned())], groups)
}

pub(super) fn identity() -> DirectoryIdentity {
    DirectoryIdentity { cluster: CLUSTER, node: NODE, bootstrap: "g1: n1 n2 n3\n".into() }
}

/// A running log, and its events.
pub(super) struct Log {
    pub(super) handle: LogHandle,
    events: Receiver<LogEvent>,
    token: u64,
    persisted: RefCell<BTreeMap<GroupId, PersistToken>>,
    /// The groups that were asked for a snapshot.
    pub(super) due: RefCell<Vec<GroupId>>,
}

impl Log {
    pub(super) fn start(opened: RecoveredDirectory) -> Log {
        let (send, events) = unbounded();
        // Threads may still send events after the test.
        let handle = opened.log.start(Arc::new(move |event| drop(send.send(event))));
        Log { handle, events, token: 0, persisted: RefCell::default(), due: RefCell::default() }
    }

    pub(super) fn event(&self) -> LogEvent {
        let event = self.events.recv_timeout(TIMEOUT).expect("the log responds");
        if let LogEvent::Persisted(group, token) = event {
            let before = self.persisted.borrow_mut().insert(group, token);
            assert!(before < Some(token), "tokens of {group} are confirmed in ascending order");
        }
        if let LogEvent::SnapshotDue(group) = event {
            self.due.borrow_mut().push(group);
        }
        event
    }

    /// Appends records without waiting.
    pub(super) fn send(&mut self, group: GroupId, records: Vec<WalRecord>) -> PersistToken {
        self.token += 1;
        self.handle.append(group, PersistToken(self.token), records).unwrap();
        PersistToken(self.token)
    }

    /// Appends records, and waits until they are persisted.
    pub(super) fn append(&mut self, group: GroupId, records: Vec<WalRecord>) {
        let token = self.send(group, records);
        self.wait(group, token);
    }

    pub(super) fn wait(&self, group: GroupId, wanted: PersistToken) {
        while self.persisted.borrow().get(&group) < Some(&wanted) {
            self.event();
        }
    }

    pub(super) fn fetch(&self, group: GroupId, from: u64, until: u64, bytes: usize) -> Vec<Bytes> {
        self.handle.fetch(group, Slot(from), Slot(until), bytes);
        loop {
            if let LogEvent::Fetched(of, start, entries) = self.event() {
                assert_eq!((of, start), (group, Slot(from)));
                return entries;
            }
        }
    }

    pub(super) fn counter(&self, name: &str) -> u64 {
        self.handle.counters().into_iter().find(|(other, _)| *other == name).unwrap().1
    }
}

pub(super) fn ballot(round: u64) -> Ballot {
    Ballot { round, replica: ReplicaId(1) }
}

pub(super) fn accept(slot: u64, chosen: u64, entry: &[u8]) -> WalRecord {
    WalRecord::Accept(AcceptRecord { slot: Slot(slot), chosen: Slot(chosen), entry: Bytes::copy_from_slice(entry) })
}

fn synchronise(round: u64, from: u64, entries: &[&'static [u8]], chosen: u64) -> WalRecord {
    let entries = entries.iter().map(|entry| Bytes::from_static(entry)).collect();
    WalRecord::Synchronise(SynchroniseRecord { ballot: ballot(round), from: Slot(from), entries, chosen: Slot(chosen) })
}

/// Flips one bit of the byte at this offset. A second call restores it.
pub(super) fn flip(path: &Path, at: u64) {
    let file = fs::OpenOptions::new().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[byte[0] ^ 0x20], at).unwrap();
}

/// The offset after the last record of a segment.
fn end_of(path: &Path) -> u64 {
    let bytes = fs::read(path).unwrap();
    bytes.iter().rposition(|byte| *byte != 0).unwrap() as u64 + 1
}

#[test]
fn persisted_records_survive_a_crash_and_a_clean_stop() {
    let directory = Directory::formatted();
    for (round, clean) in [(1, false), (2, true), (3, false)] {
        let opened = directory.open().unwrap();
        assert_eq!(super::identity(&directory.0).unwrap(), Some(identity()));
        let length = 10 * (round - 1);
        let mut log = Log::start(opened);
        log.append(G1, vec![WalRecord::Promise(ballot(round)), synchronise(round, length, &[], 0)]);
        for slot in length..length + 10 {
            log.send(G1, vec![accept(slot, slot, format!("entry {slot}").as_bytes())]);
        }
        log.append(G2, vec![WalRecord::Promise(ballot(round + 5))]);
        log.wait(G1, PersistToken(log.token - 1));
        let entries = log.fetch(G1, 0, 100, usize::MAX);
        let expected: Vec<String> = (0..length + 10).map(|slot| format!("entry {slot}")).collect();
        assert_eq!(entries, expected);
        if clean {
            log.handle.close()
        } else {
            log.handle.crash()
        }

        let opened = directory.open().unwrap();
        let last = length + 9;
        let tail = vec![Bytes::from(format!("entry {last}"))];
        let promise = ballot(round);
        let accepted = ballot(round);
        let chosen = Slot(last);
        let recovered =
            RecoveredLog { promise, accepted, chosen, tail, reached: chosen.next(), ..RecoveredLog::default() };
        let [first, second] = [G1, G2].map(|group| opened.groups[&group].incarnation);
        assert_eq!(opened.groups[&G1], RecoveredLog { incarnation: first, ..recovered });
        assert_eq!(
            opened.groups[&G2],
            RecoveredLog { incarnation: second, promise: ballot(round + 5), ..RecoveredLog::default() }
        );
    }
}

#[test]
fn formatting_is_done_once_and_draws_another_id_each_time() {
    let one = Directory::new();
    fs::create_dir(&one.0).unwrap();
    let first = format(&one.0, &identity(), &map(&[1])).unwrap();
    let error = format(&one.0, &identity(), &map(&[1])).unwrap_err();
    assert!(matches!(error, StorageError::AlreadyFormatted { node: NODE, cluster: CLUSTER, .. }), "{error}");
    let other = Directory::new();
    assert_ne!(format(&other.0, &identity(), &map(&[1])).unwrap(), first);
    assert_eq!(open(&one.0, CLUSTER, NODE, CONFIG).unwrap().directory, first);
    let full = Directory::new();
    fs::create_dir(&full.0).unwrap();
    fs::write(full.0.join("something"), "").unwrap();
    assert!(matches!(format(&full.0, &identity(), &map(&[1])), Err(StorageError::NotEmpty { .. })));
    assert_eq!(fs::read_dir(&full.0).unwrap().count(), 1);
}

#[test]
fn a_missing_empty_or_foreign_directory_is_refused_with_the_reason() {
    let missing = Directory::new();
    assert!(matches!(missing.refusal(), StorageError::Missing { .. }));
    fs::create_dir(&missing.0).unwrap();
    let empty = missing.refusal();
    assert!(matches!(empty, StorageError::NotFormatted { .. }) && empty.to_string().contains("Mount"), "{empty}");
    fs::write(missing.0.join("thesis.tex"), "").unwrap();
    assert!(matches!(missing.refusal(), StorageError::ForeignFiles { .. }));

    let directory = Directory::formatted();
    let open = |cluster, node| open(&directory.0, cluster, node, CONFIG).map(|_| ());
    let error = open(ClusterId(43), NODE).unwrap_err();
    assert!(matches!(&error, StorageError::OtherCluster { .. }), "{error}");
    let error = open(CLUSTER, NodeId(9)).unwrap_err();
    assert!(matches!(error, StorageError::OtherNode { found: NODE, .. }), "{error}");
    flip(&directory.0.join("identity"), 200);
    assert!(matches!(directory.refusal(), StorageError::BadIdentity { .. }));
}

#[test]
fn a_directory_of_another_version_is_refused_with_what_to_do() {
    let directory = Directory::formatted();
    let path = directory.0.join("identity");
    let text = fs::read_to_string(&path).unwrap();
    fs::write(&path, text.replacen("format 8.", "format 9.", 1)).unwrap();
    let error = directory.refusal();
    assert!(matches!(error, StorageError::OtherFormat { found: 9, .. }), "{error}");
    assert!(error.to_string().contains("drachma up --fresh"), "{error}");

    // A damaged file must not get the advice to delete the data.
    fs::write(&path, &text[..42]).unwrap();
    assert!(!matches!(directory.refusal(), StorageError::OtherFormat { .. }));
}

#[test]
fn the_segments_of_another_directory_are_refused() {
    let one = Directory::formatted();
    let other = Directory::formatted();
    fs::copy(one.segment(1), other.segment(1)).unwrap();
    let error = other.refusal();
    assert!(matches!(&error, StorageError::Damaged { what: Corruption::Foreign(_), .. }), "{error}");
}

#[test]
fn a_directory_in_use_is_refused_until_its_log_has_ended() {
    let directory = Directory::formatted();
    let log = Log::start(directory.open().unwrap());
    let error = directory.refusal();
    let pid = std::process::id().to_string();
    assert!(matches!(&error, StorageError::InUse { holder, .. } if *holder == pid), "{error}");
    log.handle.close();
    assert!(directory.open().is_ok());
}

#[test]
fn a_flipped_byte_of_a_synced_record_is_refused_with_file_and_offset() {
    let directory = Directory::formatted();
    let mut log = Log::start(directory.open().unwrap());
    for slot in 0..5 {
        log.append(G1, vec![accept(slot, slot, b"some entry")]);
    }
    log.handle.crash();
    flip(&directory.segment(1), FIRST + 50);
    match directory.refusal() {
        StorageError::Damaged { path, offset, what: Corruption::Record } => {
            assert_eq!((path, offset), (directory.segment(1), FIRST));
        }
        error => panic!("{error}"),
    }
    assert!(directory.refusal().to_string().contains("does not skip damage"));
}

#[test]
fn truncated_and_missing_segments_are_refused() {
    let directory = Directory::formatted();
    let file = fs::OpenOptions::new().write(true).open(directory.segment(1)).unwrap();
    for length in [3 << 20, 4096, 100, 0] {
        file.set_len(length).unwrap();
        assert!(matches!(directory.refusal(), StorageError::Damaged { .. }), "cut to {length}");
    }
    fs::remove_file(directory.segment(1)).unwrap();
    assert!(matches!(directory.refusal(), StorageError::Damaged { what: Corruption::Missing, .. }));
}

/// A damaged end of the log looks like an interrupted write, so it may have had acknowledged entries.
#[test]
fn a_torn_tail_stays_possibly_truncated_over_restarts_until_a_synchronisation() {
    let directory = Directory::formatted();
    let mut log = Log::start(directory.open().unwrap());
    log.append(G1, vec![WalRecord::Promise(ballot(3)), synchronise(3, 0, &[b"a", b"b"], 1)]);
    log.append(G2, vec![synchronise(4, 0, &[b"x"], 0)]);
    log.append(G1, vec![accept(2, 1, b"c")]);
    log.handle.crash();
    flip(&directory.segment(1), end_of(&directory.segment(1)) - 1);
    // Any group may have had a record in the torn tail.
    for _ in 0..3 {
        let opened = directory.open().unwrap();
        assert!(opened.groups.values().all(|group| group.maybe_truncated));
        assert_eq!(opened.groups[&G1].tail, ["b"]);
    }

    // An accept does not clear the flag (g2), but a synchronisation does (g1).
    let mut log = Log::start(directory.open().unwrap());
    assert_eq!(log.fetch(G1, 0, 9, 1000), ["a", "b"]);
    log.append(G2, vec![accept(1, 0, b"y")]);
    log.append(G1, vec![synchronise(5, 1, &[b"b", b"d"], 1)]);
    assert_eq!(log.fetch(G1, 0, 9, 1000), ["a", "b", "d"]);
    log.handle.close();
    let opened = directory.open().unwrap();
    assert_eq!((opened.groups[&G1].maybe_truncated, opened.groups[&G2].maybe_truncated), (false, true));
    assert_eq!(
        (opened.groups[&G1].accepted, &opened.groups[&G1].tail[..]),
        (ballot(5), &["b", "d"].map(Bytes::from)[..])
    );
}

/// A promise that the log has lost is still known, including one made by a synchronisation.
#[test]
fn a_promise_survives_the_truncated_tail_that_had_it() {
    let directory = Directory::formatted();
    let mut log = Log::start(directory.open().unwrap());
    log.append(G1, vec![WalRecord::Promise(ballot(3))]);
    log.append(G2, vec![synchronise(8, 0, &[], 0)]);
    log.handle.crash();
    // Damages both records, because the second one needs the first.
    flip(&directory.segment(1), FIRST + 4);
    let bytes = fs::read(directory.segment(1)).unwrap();
    // The flip has hit the first record's length; undo it here to find the second record.
    let length = u32::from_be_bytes(bytes[FIRST as usize + 4..][..4].try_into().unwrap()) ^ 0x2000_0000;
    flip(&directory.segment(1), FIRST + u64::from(length) + 12);
    let opened = directory.open().unwrap();
    assert_eq!((opened.groups[&G1].promise, opened.groups[&G1].maybe_truncated), (ballot(3), true));
    assert_eq!((opened.groups[&G2].promise, opened.groups[&G2].maybe_truncated), (ballot(8), true));
}

/// A damaged disk must not forget a promise.
#[test]
fn a_replica_that_may_have_lost_both_copies_of_a_promise_is_refused() {
    let directory = Directory::formatted();
    let mut log = Log::start(directory.open().unwrap());
    log.append(G1, vec![WalRecord::Promise(ballot(3))]);
    log.handle.crash();
    // The promise file has two blocks of 4096 bytes. With an intact log, either one is repaired, as is a missing file.
    for at in [20, 4096 + 20] {
        flip(&directory.0.join("promises/g1"), at);
        assert_eq!(directory.open().unwrap().groups[&G1].promise, ballot(3));
    }
    fs::remove_file(directory.0.join("promises/g1")).unwrap();
    assert_eq!(directory.open().unwrap().groups[&G1].promise, ballot(3));

    // With both the file and the log's tail damaged, the latest promise is unknown.
    flip(&directory.0.join("promises/g1"), 4096 + 20);
    flip(&directory.segment(1), end_of(&directory.segment(1)) - 1);
    for _ in 0..2 {
        assert!(matches!(directory.refusal(), StorageError::PromisesLost { group: G1, .. }));
    }
}

#[test]
fn records_over_many_segments_come_back_and_a_large_one_gets_a_segment_that_fits() {
    let directory = Directory::formatted();
    let config = StorageConfig { segment_bytes: 64 << 10, ..CONFIG };
    let mut log = Log::start(directory.open_with(config).unwrap());
    let entry = |slot: u64| Bytes::from(vec![slot as u8; if slot == 40 { 6 << 20 } else { 30_000 }]);
    for slot in 0..180 {
        log.send(G1, vec![accept(slot, slot, &entry(slot))]);
        log.append(G2, vec![accept(slot, slot, &slot.to_be_bytes())]);
    }
    let learned = (170..173).map(entry).collect();
    // Learns entries that the log has already, then new ones.
    log.append(G1, vec![WalRecord::Learn(LearnRecord { start: Slot(179), entries: vec![entry(179)] })]);
    log.append(G1, vec![WalRecord::Learn(LearnRecord { start: Slot(180), entries: learned })]);
    assert!(log.counter("log_segments") > 5);
    let check = |log: &Log| {
        for slot in [0, 39, 40, 41, 100, 179] {
            assert_eq!(log.fetch(G1, slot, slot + 1, 1), [entry(slot)], "slot {slot}");
        }
        assert_eq!(log.fetch(G1, 0, 20, 100_000), (0..3).map(entry).collect::<Vec<_>>());
        assert_eq!(log.fetch(G1, 178, 400, usize::MAX), [178, 179, 170, 171, 172].map(entry));
        assert_eq!(log.fetch(G1, 181, 183, usize::MAX), [171, 172].map(entry));
        assert_eq!(log.fetch(G1, 183, 400, usize::MAX), [] as [Bytes; 0]);
        let numbers: Vec<Vec<u8>> = (0..180u64).map(|slot| slot.to_be_bytes().to_vec()).collect();
        assert_eq!(log.fetch(G2, 0, 180, usize::MAX), numbers);
    };
    check(&log);
    log.handle.crash();
    assert!(fs::metadata(directory.segment(2)).unwrap().len() > 6 << 20);
    let log = Log::start(directory.open_with(config).unwrap());
    check(&log);
    log.handle.close();
    // Each segment except the last one proves that the next is missing.
    let count = fs::read_dir(directory.0.join("segments")).unwrap().count() as u32;
    assert!(count > 5);
    fs::remove_file(directory.segment(3)).unwrap();
    assert!(matches!(directory.refusal(), StorageError::Damaged { what: Corruption::Missing, .. }));
}

#[test]
fn credit_is_used_up_and_given_back() {
    let directory = Directory::formatted();
    let (send, events) = unbounded();
    let (release, released) = bounded::<()>(0);
    let opened = directory.open().unwrap();
    // Blocks the thread in its first event.
    let sink = move |event| {
        let _ = send.send(event);
        let _ = released.recv();
    };
    let log = opened.log.start(Arc::new(sink));
    let all = log.credit();
    let large = |slot| vec![accept(slot, 0, &vec![7; 5 << 20])];
    log.append(G1, PersistToken(1), vec![accept(0, 0, &vec![7; 20 << 20])]).unwrap();
    assert!(matches!(events.recv().unwrap(), LogEvent::Persisted(G1, PersistToken(1))));
    assert_eq!(log.credit(), all, "a large request is admitted when there is no other, and its credit comes back");

    // While the thread is blocked, three appends of 5 MiB use up most of the 16 MiB.
    for slot in 1..=3 {
        log.append(G1, PersistToken(1 + slot), large(slot)).unwrap();
    }
    assert!(log.credit() < 2 << 20);
    assert!(matches!(log.append(G1, PersistToken(5), large(4)), Err(LogFull)));
    log.append(G2, PersistToken(1), vec![accept(0, 0, b"a small one")]).unwrap();
    drop(release);
    let mut last = PersistToken(0);
    while last < PersistToken(4) {
        if let LogEvent::Persisted(G1, token) = events.recv().unwrap() {
            last = token;
        }
    }
    log.append(G1, PersistToken(5), large(4)).unwrap();
    log.close();
    assert_eq!(log.credit(), all);
    assert!(matches!(log.append(G1, PersistToken(6), large(5)), Err(LogFull)), "a closed log refuses");
    assert_eq!(directory.open().unwrap().groups[&G1].tail.len(), 5);
}

#[test]
fn queued_appends_share_one_sync_and_each_group_gets_only_its_last_token() {
    let directory = Directory::formatted();
    let (send, events) = unbounded();
    let (release, released) = bounded::<()>(0);
    // Blocks the thread in its first event, so that the later appends queue up.
    let sink = move |event| {
        let _ = send.send(event);
        let _ = released.recv();
    };
    let log = directory.open().unwrap().log.start(Arc::new(sink));
    log.append(G1, PersistToken(1), vec![accept(0, 0, b"first")]).unwrap();
    assert!(matches!(events.recv().unwrap(), LogEvent::Persisted(G1, PersistToken(1))));
    for slot in 1..100 {
        log.append(G1, PersistToken(slot + 1), vec![accept(slot, 0, b"more")]).unwrap();
        log.append(G2, PersistToken(slot), vec![accept(slot - 1, 0, b"more")]).unwrap();
    }
    drop(release);
    log.close();
    let rest: Vec<String> = events.try_iter().map(|event| format!("{event:?}")).collect();
    assert_eq!(rest, ["Persisted(g1, PersistToken(100))", "Persisted(g2, PersistToken(99))"].map(debug_names));
    let syncs = log.counters().into_iter().find(|(name, _)| *name == "log_syncs").unwrap().1;
    assert_eq!(syncs, 3, "one for the first, one for all others, one for the mark");
}

#[test]
fn enqueued_records_are_written_after_a_wake_up_or_on_closing() {
    let directory = Directory::formatted();
    let (send, events) = unbounded();
    let log = directory.open().unwrap().log.start(Arc::new(move |event: LogEvent| drop(send.send(event))));
    log.enqueue(G1, PersistToken(1), vec![accept(0, 0, b"first")]).unwrap();
    log.wake();
    assert!(matches!(events.recv().unwrap(), LogEvent::Persisted(G1, PersistToken(1))));
    log.enqueue(G1, PersistToken(2), vec![accept(1, 0, b"second")]).unwrap();
    log.close();
    assert!(events.try_iter().any(|event| matches!(event, LogEvent::Persisted(G1, PersistToken(2)))));
}

#[test]
fn a_fetch_finds_what_was_appended_before_it_however_much_is_queued() {
    let directory = Directory::formatted();
    let (send, events) = unbounded();
    let (release, released) = bounded::<()>(0);
    // Blocks the thread in its first event, so that the later appends queue up.
    let sink = move |event| {
        let _ = send.send(event);
        let _ = released.recv();
    };
    let log = directory.open().unwrap().log.start(Arc::new(sink));
    log.append(G1, PersistToken(1), vec![accept(0, 0, b"first")]).unwrap();
    assert!(matches!(events.recv().unwrap(), LogEvent::Persisted(G1, PersistToken(1))));
    // Several batches of each group are queued when the fetch arrives.
    for slot in 1..20 {
        log.append(G2, PersistToken(slot), vec![accept(slot - 1, 0, &vec![2; 300 << 10])]).unwrap();
        log.append(G1, PersistToken(slot + 1), vec![accept(slot, 0, &vec![1; 300 << 10])]).unwrap();
    }
    log.fetch(G1, Slot(19), Slot(20), 1);
    drop(release);
    let found = events.iter().find_map(|event| match event {
        LogEvent::Fetched(group, slot, entries) => Some((group, slot, entries.len())),
        _ => None,
    });
    assert_eq!(found, Some((G1, Slot(19), 1)));
    log.close();
}

fn debug_names(text: &str) -> String {
    text.replace("g1", "GroupId(1)").replace("g2", "GroupId(2)")
}

/// Without syncs, a power failure could change what was chosen.
#[test]
fn under_a_relaxed_policy_a_restarted_machine_counts_as_a_wiped_disk() {
    let never = StorageConfig { fsync: Fsync::Never, ..CONFIG };
    let interval = StorageConfig { fsync: Fsync::Interval(Span::from_millis(1)), ..CONFIG };
    for relaxed in [never, interval] {
        let directory = Directory::formatted();
        let mut log = Log::start(directory.open_with(relaxed).unwrap());
        log.append(G1, vec![WalRecord::Promise(ballot(1)), accept(0, 0, b"a")]);
        log.handle.crash();
        // Only the process was restarted, so everything is there.
        assert_eq!(directory.open_with(relaxed).unwrap().groups[&G1].tail, ["a"]);
        let log = Log::start(directory.open_with(relaxed).unwrap());
        log.handle.close();
        assert!(!directory.0.join("boot").exists(), "a clean stop has synced everything");
        let log = Log::start(directory.open_with(relaxed).unwrap());
        log.handle.crash();
        fs::write(directory.0.join("boot"), "another boot").unwrap();
        for config in [CONFIG, relaxed] {
            assert!(matches!(directory.open_with(config), Err(StorageError::LostWrites { .. })));
        }
    }
}

#[test]
fn the_interval_policy_syncs_an_idle_log() {
    let directory = Directory::formatted();
    let config = StorageConfig { fsync: Fsync::Interval(Span::from_millis(2)), ..CONFIG };
    let mut log = Log::start(directory.open_with(config).unwrap());
    log.append(G1, vec![accept(0, 0, b"a")]);
    let begun = std::time::Instant::now();
    while log.counter("log_syncs") == 0 {
        assert!(begun.elapsed() < TIMEOUT, "no sync after the interval");
        std::thread::yield_now();
    }
    log.handle.close();
}

/// A directory whose log has the second format (the one with a summary), with nine entries in its second segment.
pub(super) fn second_format() -> (Directory, Log) {
    let directory = Directory::formatted();
    let mut log = Log::start(directory.open().unwrap());
    let mut upgraded = map(&[1, 2]);
    upgraded.groups[0].version = ReplicaId(1);
    assert!(!directory.0.join("summary").exists());
    log.handle.save_map(&upgraded).unwrap();
    for slot in 0..9 {
        log.append(G1, vec![accept(slot, slot, &[slot as u8 + 1; 1000])]);
    }
    (directory, log)
}

#[test]
fn a_damaged_entry_is_a_hole_and_the_log_goes_on() {
    let (directory, mut log) = second_format();
    // The entries have 1000 bytes each, so this hits the third from the end: slot 6.
    flip(&directory.segment(2), end_of(&directory.segment(2)) - 2500);
    log.handle.fetch(G1, Slot(6), Slot(9), usize::MAX);
    assert!(matches!(log.event(), LogEvent::LogDamaged(G1, damage) if damage.until == Slot(8)));
    assert!(matches!(log.event(), LogEvent::Fetched(G1, Slot(6), entries) if entries.is_empty()));
    assert_eq!((log.fetch(G1, 7, 9, usize::MAX).len(), log.handle.damage().open), (2, 1));
    log.append(G1, vec![WalRecord::Snapshot(Slot(8))]);
    log.handle.close();
    assert_eq!((log.handle.damage().repaired, directory.segment(2).exists()), (1, false));
    assert!(
        super::check(&directory.0, FORMAT, |_| {})
            .unwrap()
            .damaged
            .keys()
            .all(|path| !path.starts_with(directory.0.join("segments")))
    );
}

#[test]
fn a_prepared_segment_that_vanishes_is_made_again() {
    for is_restarted in [false, true] {
        let directory = Directory::formatted();
        let mut log = Log::start(directory.open().unwrap());
        let mut slot = 0;
        let entry = vec![7; 100_000];
        let mut write = |log: &mut Log| {
            log.append(G1, vec![accept(slot, slot, &entry)]);
            slot += 1;
        };
        while !directory.segment(2).exists() {
            write(&mut log);
        }
        if is_restarted {
            log.handle.close();
            log = Log::start(directory.open().unwrap());
        }
        fs::remove_file(directory.segment(2)).unwrap();
        for _ in 0..45 {
            write(&mut log);
        }
        log.handle.close();
        let recovered = &directory.open().unwrap().groups[&G1];
        assert_eq!((recovered.chosen, recovered.maybe_truncated), (Slot(slot - 1), false));
    }
}

#[test]
fn the_summary_follows_an_idle_log_and_stands_in_for_all_its_segments() {
    let (directory, log) = second_format();
    let owner = log.handle.inventory().unwrap().owner;
    let begun = std::time::Instant::now();
    while SegmentSummary::decode(owner, &fs::read(directory.0.join("summary")).unwrap()).unwrap().bases[0].1.chosen
        < Slot(8)
    {
        assert!(begun.elapsed() < TIMEOUT, "no summary follows the last record");
        std::thread::sleep(Duration::from_millis(10));
    }
    log.handle.crash();
    fs::remove_dir_all(directory.0.join("segments")).unwrap();
    let opened = directory.open().unwrap();
    let RecoveredLog { chosen, tail, maybe_truncated, lost_tail, damage, .. } = &opened.groups[&G1];
    assert_eq!((*chosen, tail.len(), *maybe_truncated, *lost_tail), (Slot(8), 1, true, false));
    assert_eq!(damage.holes, Vec::from([Slot(0)..Slot(8)]));
    assert!(directory.segment(3).exists() && !directory.segment(2).exists(), "no number is used again");
}

#[test]
fn a_replica_that_may_have_lost_a_promise_is_moved_aside() {
    let (directory, log) = second_format();
    log.handle.close();
    fs::remove_file(directory.0.join("promises/g1")).unwrap();
    flip(&directory.segment(2), end_of(&directory.segment(2)) + 9);
    assert_eq!(directory.open().unwrap().groups.into_keys().collect::<Vec<_>>(), [G2]);
    let aside = fs::read_dir(directory.0.join("aside")).unwrap().next().unwrap().unwrap().path();
    assert_eq!(super::LogReader::open(&aside, FORMAT).unwrap().entries(G1, (Slot(0), Slot(9))).unwrap().len(), 9);
}

#[test]
fn a_read_error_costs_its_block_and_other_errors_are_no_damage() {
    use rustix::io::Errno;
    let read = |errno: Errno| {
        // A file of 10,000 zeros whose second block of 4096 bytes is unreadable.
        let disk = |at: u64, into: &mut [u8]| {
            if at < 8192 && at + into.len() as u64 > 4096 {
                return Err(errno.into());
            }
            into.fill(0);
            Ok(into.len().min(10_000usize.saturating_sub(at as usize)))
        };
        let mut bytes = vec![7; 12_000];
        super::device::read_skipping_bad_blocks(disk, 4000, &mut bytes).map(|count| bytes[..count].to_vec())
    };
    assert_eq!(read(Errno::IO).unwrap(), [vec![0; 96], vec![0xff; 4096], vec![0; 1808]].concat());
    assert!(read(Errno::MFILE).is_err() && read(Errno::NOMEM).is_err());
}
