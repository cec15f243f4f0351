//! Tests files and folders that another program deletes or replaces under a running node.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::Path;
use std::sync::Arc;

use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::Slot;

use super::files::{self, DataLayout};
use super::history_tests::{self, with_snapshot};
use super::identity::StoredIdentity;
use super::tests::{Directory, G1, Log, accept, second_format};
use super::volume::Volume;
use super::{LogEvent, NodeStorage, StorageError, check};

impl Log {
    /// Returns once the log thread has inspected its files.
    fn inspect(&self) {
        self.handle.inspect();
        self.handle.inventory().unwrap();
    }
}

fn copy(from: &Path, to: &Path) {
    if from.is_dir() {
        fs::create_dir_all(to).unwrap();
        for entry in files::entries(from).unwrap() {
            copy(&entry, &to.join(entry.file_name().unwrap()));
        }
    } else {
        // The node may rename a temporary file meanwhile.
        let _ = fs::copy(from, to);
    }
}

fn delete(path: &Path) {
    // The node may write a summary meanwhile.
    while path.exists() {
        let _ = fs::remove_file(path).or_else(|_| fs::remove_dir_all(path));
    }
}

fn replace(path: &Path, older: &Path) {
    delete(path);
    copy(older, path);
}

/// Tampers with the file or folder at the first path. The second path has an older copy of it.
type Tampering = fn(&Path, &Path);

const SEGMENT: &str = "segments/00000002.segment";

#[test]
fn an_entry_is_only_acknowledged_in_a_segment_that_a_start_finds() {
    let tamperings: [(&str, Tampering); 7] = [
        (SEGMENT, |path, _| delete(path)),
        (SEGMENT, |path, _| fs::rename(path, path.with_extension("1")).unwrap()),
        (SEGMENT, |path, _| fs::write(path, "").unwrap()),
        (SEGMENT, replace),
        ("segments", |path, _| delete(path)),
        ("", |path, _| delete(path)),
        ("", replace),
    ];
    for (case, (name, tamper)) in tamperings.into_iter().enumerate() {
        let (directory, mut log) = second_format();
        let older = directory.0.with_file_name("older");
        copy(&directory.0, &older);
        tamper(&directory.0.join(name), &older.join(name));
        log.append(G1, vec![accept(9, 9, b"acknowledged")]);
        assert!(matches!(directory.refusal(), StorageError::InUse { .. }), "case {case}");
        log.handle.crash();
        assert_eq!(directory.open().unwrap().groups[&G1].tail, [&b"acknowledged"[..]], "case {case}");
    }
}

#[test]
fn an_older_copy_that_is_written_over_the_current_segment_is_noticed_despite_later_writes() {
    let (directory, mut log) = second_format();
    let older = fs::read(directory.segment(2)).unwrap();
    log.append(G1, vec![accept(9, 9, b"overwritten")]);
    log.inspect();
    assert_eq!(log.handle.damage().found, 0);
    fs::write(directory.segment(2), older).unwrap();
    log.append(G1, vec![accept(10, 10, b"later")]);
    log.inspect();
    assert!(matches!(log.event(), LogEvent::LogDamaged(G1, damage) if damage.until == Slot(10)));
    log.handle.close();
}

#[test]
fn an_idle_node_restores_its_small_files() {
    let (directory, log) = second_format();
    log.handle.change_access(|access| access.denials.push("revoked".to_owned())).unwrap();
    log.handle.close();
    fs::write(directory.0.join("cluster.toml"), "settings").unwrap();
    let log = Log::start(directory.open().unwrap());
    for name in ["identity", "map", "access", "twins", "promises", "summary", "lock", "cluster.toml", "ballast"] {
        delete(&directory.0.join(name));
        log.inspect();
        assert!(directory.0.join(name).exists(), "{name}");
    }
    fs::write(directory.0.join("promises/g2"), "another file").unwrap();
    log.inspect();
    log.inspect();
    assert_eq!(log.handle.damage().found, 8, "its own repairs are no damage");
    log.handle.close();
    assert!(check(&directory.0, FORMAT, |_| {}).unwrap().damaged.is_empty());
}

#[test]
fn a_snapshot_that_has_lost_a_file_is_reported_and_the_next_one_is_whole() {
    for name in ["snapshots/g1-1.snapshot", "twins/g1-1.snapshot", "snapshots/g1-1.history", "snapshots"] {
        let directory = Directory::formatted();
        let (mut log, mut ledger) = with_snapshot(&directory);
        delete(&directory.0.join(name));
        log.inspect();
        assert!(matches!(log.event(), LogEvent::SnapshotDamaged(G1, Slot(1))), "{name}");
        log.snapshot(G1, &mut ledger);
        log.handle.close();
        assert!(check(&directory.0, FORMAT, |_| {}).unwrap().damaged.is_empty(), "{name}");
    }
}

#[test]
fn deleted_history_needs_a_peer_only_if_it_is_neither_open_nor_linked() {
    let directory = Directory::formatted();
    let mut log = Log::start(directory.open().unwrap());
    let mut ledger = history_tests::ledger();
    log.run_task(&mut ledger);
    log.fill(G1, 0, 5);
    delete(&directory.0.join("history"));
    log.snapshot(G1, &mut ledger);
    history_tests::check(&history_tests::load(&directory).unwrap());

    delete(&directory.0.join("history"));
    delete(&directory.0.join("snapshots"));
    log.inspect();
    assert!(matches!(log.event(), LogEvent::HistoryDamaged(G1, _)));
    log.handle.close();
}

#[test]
fn nothing_is_written_in_the_place_of_a_directory_that_was_moved_away() {
    let directory = Directory::formatted();
    let layout = DataLayout::new(&directory.0);
    let volume = Volume::new(layout.clone(), 0);
    volume
        .hold_directory(StoredIdentity::read(&layout).unwrap().unwrap().owner, Arc::new(files::lock(&layout).unwrap()))
        .unwrap();
    let is_refused = || matches!(volume.retry_until_written(|| Ok(())), Err(StorageError::Displaced { .. }));
    assert!(!is_refused());
    fs::rename(&directory.0, directory.0.with_file_name("moved")).unwrap();
    assert!(is_refused() && layout.make_directory(&layout.history()).is_err() && !directory.0.exists());
    fs::create_dir(&directory.0).unwrap();
    assert!(is_refused(), "an empty mount point");
    copy(&Directory::formatted().0, &directory.0);
    assert!(is_refused(), "another directory");
}
