//! Tests the scrubber on real files, with a clock of its own, and the check of a stopped node.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use drachma_ledger::scrub::{
    DataFile, FileCorruption, FileInventory, ReadError, ScrubCursor, ScrubDevice, Scrubber, TransientError,
};
use drachma_protocol::format::FORMAT;
use drachma_protocol::log::record::WalRecord;
use drachma_protocol::time::{Date, Span};

use super::files::{DataLayout, entries};
use super::history_tests::{LINKED, with_snapshot};
use super::scrub::{ScrubFiles, path};
use super::tests::{Directory, G1, Log, accept, ballot, flip};
use super::{NodeStorage, StorageError, check};

const HOUR: u64 = 3_600_000_000;
const WEEK: Span = Span(7 * 24 * HOUR);

type Hook<'a> = Box<dyn FnMut(DataFile, u64) -> Result<(), ReadError> + 'a>;

/// A directory whose reads may fail, or be overtaken by changes.
struct HookedDevice<'a> {
    files: ScrubFiles<Box<dyn FnMut() -> Option<FileInventory> + 'a>>,
    before_read: Hook<'a>,
}

impl<'a> HookedDevice<'a> {
    fn new(
        directory: &Directory,
        log: &Log,
        hook: impl FnMut(DataFile, u64) -> Result<(), ReadError> + 'a,
    ) -> HookedDevice<'a> {
        let handle = log.handle.clone();
        let layout = DataLayout::new(&directory.0);
        let files = ScrubFiles::new(layout, Box::new(move || handle.inventory().ok()) as _, true);
        HookedDevice { files, before_read: Box::new(hook) }
    }

    /// Runs a new process's scrubber for a while, and returns its findings.
    fn run(&mut self, every: Span, from: Date, length: u64) -> (Vec<(PathBuf, FileCorruption)>, Scrubber) {
        let cursor = fs::read(self.files.layout.scrub_cursor()).ok().and_then(|bytes| ScrubCursor::from_bytes(&bytes));
        let mut scrubber = Scrubber::new(every, from, cursor);
        let mut found = Vec::new();
        while scrubber.deadline().0 < from.0 + length {
            let finding = scrubber.step(scrubber.deadline(), self);
            found.extend(finding.map(|damage| (path(&self.files.layout, damage.file), damage.corruption)));
        }
        (found, scrubber)
    }

    /// The findings of one pass of each kind.
    fn pass(&mut self) -> Vec<(PathBuf, FileCorruption)> {
        let _ = fs::remove_file(self.files.layout.scrub_cursor());
        self.run(WEEK, Date(0), HOUR / 4).0
    }
}

impl ScrubDevice for HookedDevice<'_> {
    fn inventory(&mut self) -> Result<FileInventory, TransientError> {
        self.files.inventory()
    }

    fn read(&mut self, file: DataFile, offset: u64, length: usize, into: &mut Vec<u8>) -> Result<u64, ReadError> {
        if length > 0 {
            (self.before_read)(file, offset)?;
        }
        self.files.read(file, offset, length, into)
    }

    fn is_intact(&mut self, name: &'static str) -> Result<bool, TransientError> {
        self.files.is_intact(name)
    }

    fn save_cursor(&mut self, bytes: &[u8]) {
        self.files.save_cursor(bytes);
    }
}

/// The history files that the snapshot of g1 links, sorted.
fn linked(directory: &Directory) -> Vec<PathBuf> {
    let mut files = entries(&directory.0.join("snapshots/g1-1.history")).unwrap();
    files.sort();
    files
}

/// The files that a start or a request would read.
fn needed(directory: &Directory) -> Vec<PathBuf> {
    let names =
        ["identity", "map", "promises/g1", "promises/g2", "segments/00000001.segment", "snapshots/g1-1.snapshot"];
    names.into_iter().map(|name| directory.0.join(name)).chain(linked(directory)).collect()
}

fn size(path: &Path) -> u64 {
    fs::metadata(path).unwrap().len()
}

fn paths(findings: Vec<(PathBuf, FileCorruption)>) -> BTreeSet<PathBuf> {
    findings.into_iter().map(|(path, _)| path).collect()
}

#[test]
fn listing_the_history_does_not_change_when_the_check_of_a_snapshot_began() {
    let directory = Directory::formatted();
    let (log, _ledger) = with_snapshot(&directory);
    let mut files = HookedDevice::new(&directory, &log, |_, _| Ok(())).files;
    // From minute 1 on, the log has a pass every 30 minutes, and the history every 105.
    let mut scrubber = Scrubber::new(Span(3 * HOUR + HOUR / 2), Date(0), None);
    let mut run_until = |minutes: u64| {
        let end = Date(minutes * HOUR / 60);
        while scrubber.deadline() < end {
            let now = scrubber.deadline();
            assert_eq!(files.step(&mut scrubber, now), None);
        }
        (files.begun[&G1], scrubber.status(end).history.bytes)
    };
    let (first_check, bytes_before) = run_until(100);
    let (check_after_history_pass, bytes_after) = run_until(115);
    let (check_after_log_pass, _) = run_until(125);
    assert!(bytes_after > bytes_before, "{bytes_before}, {bytes_after}");
    assert_eq!(check_after_history_pass, first_check);
    assert!(check_after_log_pass > first_check);
}

#[test]
fn damage_at_the_start_or_the_end_of_any_file_is_found_in_a_running_and_in_a_stopped_node() {
    let directory = Directory::formatted();
    let (log, _ledger) = with_snapshot(&directory);
    let mut device = HookedDevice::new(&directory, &log, |_, _| Ok(()));
    assert_eq!(device.pass(), []);
    assert!(matches!(check(&directory.0, FORMAT, |_| {}), Err(StorageError::InUse { .. })));
    // Without an identity or a snapshot's beginning, the files that depend on them cannot be checked.
    let all = needed(&directory);
    let snapshot = directory.0.join("snapshots/g1-1.snapshot");
    let damaged: BTreeSet<PathBuf> = all[1..].iter().cloned().collect();
    let flip_last = || {
        for path in &damaged {
            flip(path, size(path) - 1);
        }
    };
    let flip_first = || {
        for path in &damaged {
            flip(path, if *path == snapshot { size(path) / 2 } else { 9 });
        }
    };
    // Flipping the same bytes again restores the files.
    for change in [&flip_last as &dyn Fn(), &flip_first] {
        change();
        assert_eq!(paths(device.pass()), damaged);
        change();
    }
    flip(&all[0], 70);
    assert_eq!(device.pass(), [(all[0].clone(), FileCorruption::Contents)]);
    flip(&all[0], 70);
    drop(device);
    log.handle.close();

    // The offline check finds the same damage.
    assert!(check(&directory.0, FORMAT, |_| {}).unwrap().damaged.is_empty());
    flip_last();
    assert_eq!(check(&directory.0, FORMAT, |_| {}).unwrap().damaged.into_keys().collect::<BTreeSet<_>>(), damaged);
    flip_last();
    // The log cannot be recovered, but the other files are checked all the same.
    let segment = directory.segment(1);
    let rows = linked(&directory).remove(0);
    flip(&segment, 20_000);
    fs::remove_file(&rows).unwrap();
    let found = check(&directory.0, FORMAT, |_| {}).unwrap().damaged;
    assert_eq!((found.len(), &*found[&rows], found.contains_key(&segment)), (2, "missing", true), "{found:?}");
}

#[test]
fn only_a_persistent_read_error_marks_its_page_as_damaged() {
    let directory = Directory::formatted();
    let (log, _ledger) = with_snapshot(&directory);
    let is_page = |file, offset| matches!(file, DataFile::History(..)) && offset == 0;
    let unreadable = |file, offset| if is_page(file, offset) { Err(ReadError::Unreadable) } else { Ok(()) };
    let expected: Vec<_> = linked(&directory).into_iter().map(|path| (path, FileCorruption::Pages(vec![0]))).collect();
    assert_eq!(HookedDevice::new(&directory, &log, unreadable).pass(), expected);

    // An error that occurs only at the first read of a file is not reported.
    for error in [ReadError::Busy, ReadError::Unreadable, ReadError::Missing] {
        let mut seen = BTreeSet::new();
        let mut reads = 0;
        let once = |file, _| {
            reads += usize::from(matches!(file, DataFile::History(..)));
            if matches!(file, DataFile::Snapshot(..)) || !seen.insert(file) { Ok(()) } else { Err(error) }
        };
        assert_eq!(HookedDevice::new(&directory, &log, once).pass(), [], "{error:?}");
        assert!(reads > 2 * LINKED);
    }
}

#[test]
fn a_lost_write_of_a_promise_is_found() {
    let directory = Directory::formatted();
    let (mut log, _ledger) = with_snapshot(&directory);
    let path = directory.0.join("promises/g1");
    let older = fs::read(&path).unwrap();
    log.append(G1, vec![WalRecord::Promise(ballot(9))]);
    assert_eq!(HookedDevice::new(&directory, &log, |_, _| Ok(())).pass(), []);
    fs::write(&path, older).unwrap();
    assert_eq!(HookedDevice::new(&directory, &log, |_, _| Ok(())).pass(), [(path, FileCorruption::Contents)]);
}

#[test]
fn records_and_snapshots_that_come_during_a_pass_are_no_damage() {
    let directory = Directory::formatted();
    let (mut log, mut ledger) = with_snapshot(&directory);
    let mut slot = 5;
    let mut read = BTreeSet::new();
    let mut device = HookedDevice::new(&directory, &log, |_, _| Ok(()));
    device.before_read = Box::new(|file, _| {
        match file {
            DataFile::Segment(_) => {
                log.append(G1, vec![accept(slot, slot, &[7; 100])]);
                slot += 1;
            }
            // The old snapshot's directory is deleted, and the new one has the same files.
            DataFile::History(_, _, number) if read.insert(number) && read.len() == 2 => {
                super::history_tests::apply(&mut ledger, &[]);
                log.snapshot(G1, &mut ledger);
                super::files::remove_directory(&directory.0.join("snapshots/g1-1.history")).unwrap();
            }
            _ => {}
        }
        Ok(())
    });
    assert_eq!(device.pass(), []);
    drop(device);
    assert_eq!(read.len(), LINKED);
}

#[test]
fn a_node_that_keeps_restarting_reaches_the_end_of_its_history() {
    let directory = Directory::formatted();
    let (log, _ledger) = with_snapshot(&directory);
    let last = linked(&directory).pop().unwrap();
    flip(&last, 9);
    let mut device = HookedDevice::new(&directory, &log, |_, _| Ok(()));
    // Each process runs for a sixth of the period, and reads a few files after its pause.
    let every = Span(48_000);
    let uptime = 8_000;
    let mut found =
        |start: u64| device.run(every, Date(start * uptime), uptime).0.iter().any(|(path, _)| *path == last);
    let starts = (0..LINKED as u64 * 2).position(&mut found);
    assert!(starts.is_some_and(|starts| starts > 0), "found after {starts:?} restarts");
}

#[test]
fn passes_keep_their_periods_and_start_early_on_request() {
    let directory = Directory::formatted();
    let (log, _ledger) = with_snapshot(&directory);
    let mut reads = [0, 0];
    let count = |file, offset| {
        reads[0] += usize::from(file == DataFile::Promise(G1));
        reads[1] += usize::from(matches!(file, DataFile::History(..)) && offset == 0);
        Ok(())
    };
    let mut device = HookedDevice::new(&directory, &log, count);
    let now = Date(2 * HOUR);
    let every = Span(4 * HOUR);
    let (_, mut scrubber) = device.run(every, Date(0), now.0);
    let status = scrubber.status(now);
    assert_eq!((status.log.period, status.history.period), (Span(HOUR), every));
    assert!(status.log.age < Span(HOUR / 2) && status.history.age < Span(2 * HOUR) && status.history.bytes > 0);
    let (_, restarted) = device.run(every, Date(HOUR), HOUR / 4);
    assert_eq!(restarted.status(now).history.age, status.history.age, "a restart begins no pass");
    let early = Date(HOUR + HOUR * 3 / 4);
    let soon = Span(10_000_000);
    scrubber.scrub_now(early);
    while scrubber.deadline() < early + soon {
        scrubber.step(scrubber.deadline(), &mut device);
    }
    let status = scrubber.status(early + soon);
    assert!(status.log.age <= soon && status.history.age <= soon);
    drop(device);
    // The log had four regular passes, one after the restart, and one on request. The history had two.
    assert_eq!(reads, [4 + 1 + 1, 2 * LINKED]);
}
