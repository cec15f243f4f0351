//! Tests the cluster map file, joining, and replicas that are created and deleted while the log is open.

use std::fs;
use std::path::Path;

use drachma_protocol::ids::{GroupId, NodeId, ReplicaId, Slot};
use drachma_protocol::log::record::{RecoveredLog, WalRecord};
use drachma_protocol::placement::access::AccessVersion;

use super::access_file::AccessFile;
use super::files::DataLayout;
use super::snapshot_tests::ledger;
use super::tests::{CLUSTER, Directory, G1, G2, Log, NODE, accept, ballot, flip, identity, map};
use super::{
    DirectoryIdentity, JoiningDirectory, NodeStorage, StorageError, cluster_map, damaged_metadata_files, format,
    settings_file,
};

#[test]
fn a_saved_map_is_there_after_a_crash() {
    let directory = Directory::formatted();
    let log = Log::start(directory.open().unwrap());
    log.handle.save_map(&map(&[1, 2, 3])).unwrap();
    let late = log.handle.clone();
    log.handle.crash();
    assert!(late.save_map(&map(&[1])).is_err(), "the directory is no longer locked");
    assert_eq!(directory.open().unwrap().map, map(&[1, 2, 3]));
}

#[test]
fn a_missing_access_file_is_damage_if_the_map_names_a_list() {
    let directory = Directory::new();
    let mut adopted = map(&[1, 2]);
    adopted.access = Some(AccessVersion { group: GroupId(0), number: 1 });
    format(&directory.0, &identity(), &adopted).unwrap();
    let file = AccessFile::new(&DataLayout::new(&directory.0), identity().cluster);
    // `open` takes whether the map names a list, and returns the contents and the repaired paths.
    assert!(file.open(true).unwrap().1.is_empty(), "a new directory has lost nothing");
    let copies = ["access", "twins/access"].map(|name| directory.0.join(name));
    for path in &copies {
        fs::remove_file(path).unwrap();
    }
    assert_eq!(file.open(false).unwrap().0, None);
    assert_eq!(file.open(true).unwrap().1, copies);
    assert!(file.open(true).unwrap().1.is_empty());
}

#[test]
fn once_mirrored_either_copy_of_the_map_and_the_identity_is_enough() {
    let directory = Directory::formatted();
    let mut started = map(&[1, 2]);
    let damaged = || damaged_metadata_files(&directory.0, false, |path| fs::read(path).ok()).unwrap();
    let log = Log::start(directory.open().unwrap());
    log.handle.save_map(&started).unwrap();
    assert!(!log.handle.has_mirrors() && !directory.0.join("twins").exists() && damaged().is_empty());
    started.groups[0].version = ReplicaId(1);
    log.handle.save_map(&started).unwrap();
    assert!(log.handle.has_mirrors());
    let older = fs::read(directory.0.join("map")).unwrap();
    // A mirror that lacks the last replacement is damage only if no crash explains it.
    fs::remove_file(directory.0.join("twins/map")).unwrap();
    let found = damaged_metadata_files(&directory.0, true, |path| fs::read(path).ok()).unwrap();
    assert!(damaged().is_empty() && found == [directory.0.join("twins/map")]);
    // A map without the format version does not switch the mirrors off.
    for _ in 0..2 {
        log.handle.save_map(&map(&[1, 2, 3])).unwrap();
    }

    // A running node repairs even both copies, from memory.
    let both = ["map", "twins/map"].map(|name| directory.0.join(name));
    for path in &both {
        flip(path, 30);
    }
    assert_eq!(damaged(), both);
    log.handle.repair_metadata_file(&both[0]).unwrap();
    for _ in 0..3 {
        log.handle.save_map(&map(&[1, 2, 3])).unwrap();
    }
    log.handle.crash();

    // At startup, any fault of one copy is repaired from the other.
    let other = Directory::new();
    format(&other.0, &DirectoryIdentity { node: NodeId(2), ..identity() }, &started).unwrap();
    for name in ["map", "twins/map", "identity", "twins/identity"] {
        let path = directory.0.join(name);
        let faults: [&dyn Fn(); 6] = [
            &|| flip(&path, 31),
            &|| fs::write(&path, "").unwrap(),
            &|| fs::remove_file(&path).unwrap(),
            &|| fs::write(&path, &older).unwrap(),
            &|| _ = fs::copy(other.0.join(path.file_name().unwrap()), &path).unwrap(),
            &|| make_unreadable(&path),
        ];
        for (number, fault) in faults.iter().enumerate() {
            fault();
            assert_eq!(damaged(), std::slice::from_ref(&path), "fault {number}");
            let opened = directory.open().unwrap();
            assert_eq!((&opened.map, opened.log.damage.status().repaired), (&map(&[1, 2, 3]), 1), "{name}, {number}");
            assert!(damaged().is_empty(), "{name}, fault {number}");
        }
    }

    // So is the loss of all mirrors, but not damage to both copies of the map.
    fs::remove_dir_all(directory.0.join("twins")).unwrap();
    assert_eq!(directory.open().unwrap().log.damage.status().repaired, 2);
    for path in &both {
        flip(path, 30);
    }
    assert!(matches!(directory.refusal(), StorageError::BadMap { .. }));
}

/// Replaces a file by one whose reads fail with EIO: a link to the process's memory, whose lowest addresses are never
/// mapped.
pub(super) fn make_unreadable(path: &Path) {
    fs::remove_file(path).unwrap();
    std::os::unix::fs::symlink("/proc/self/mem", path).unwrap();
}

#[test]
fn in_a_new_directory_nothing_stands_in_for_a_missing_or_damaged_map() {
    let directory = Directory::formatted();
    let path = directory.0.join("map");
    assert!(matches!(cluster_map(&directory.0, CLUSTER, NodeId(2)), Err(StorageError::BadMap { .. })));
    flip(&path, 30);
    assert!(matches!(directory.refusal(), StorageError::BadMap { .. }));
    fs::remove_file(&path).unwrap();
    assert!(matches!(directory.refusal(), StorageError::BadMap { what: "missing", .. }));
    assert!(JoiningDirectory::resume(&directory.0, NODE).unwrap().is_none() && directory.segment(1).exists());
}

#[test]
fn a_replica_that_is_created_again_has_nothing_of_the_old_one() {
    let directory = Directory::formatted();
    let opened = directory.open().unwrap();
    let old = opened.groups[&G1].incarnation;
    let mut log = Log::start(opened);
    log.append(G1, vec![WalRecord::Promise(ballot(7))]);
    log.append(G2, vec![accept(0, 0, b"kept")]);
    log.fill(G1, 0, 20);
    log.snapshot(G1, &mut ledger(100, 10));
    // A snapshot and records are still on their way.
    log.handle.snapshot(G1, ledger(200_000, 20).snapshot());
    log.send(G1, vec![accept(20, 20, b"late")]);
    log.handle.delete_replica(G1).unwrap();
    assert_eq!((directory.files("snapshots"), directory.files("promises")), (Vec::new(), vec!["g2".to_owned()]));
    assert_eq!(log.handle.snapshots().len(), 1);

    let new = log.handle.create_replica(G1, true).unwrap();
    assert!(new.incarnation != old && new.incarnation.is_witness());
    assert_eq!(new, RecoveredLog { incarnation: new.incarnation, ..RecoveredLog::default() });
    log.append(G1, vec![accept(0, 0, b"new")]);
    assert_eq!(log.handle.credit(), super::shared::CREDIT);
    log.handle.crash();
    let groups = directory.open().unwrap().groups;
    assert_eq!((groups[&G1].incarnation, groups[&G1].start), (new.incarnation, Slot(0)));
    assert!(groups[&G1].tail == ["new"] && groups[&G2].tail == ["kept"] && groups[&G1].promise < ballot(7));
}

#[test]
fn leftover_files_of_a_deleted_replica_are_removed_at_startup() {
    let directory = Directory::formatted();
    let log = Log::start(directory.open().unwrap());
    log.handle.delete_replica(G1).unwrap();
    log.handle.crash();
    fs::create_dir(directory.0.join("snapshots/g1-5.history")).unwrap();
    for name in ["snapshots/g1-5.snapshot", "snapshots/g1.unfinished", "promises/g1"] {
        fs::write(directory.0.join(name), "left").unwrap();
    }
    assert!(directory.open().unwrap().groups.keys().eq([&G2]));
    assert_eq!((directory.files("snapshots"), directory.files("promises")), (Vec::new(), vec!["g2".to_owned()]));
}

#[test]
fn a_join_can_be_repeated_after_every_step() {
    let directory = Directory::new();
    let data = &directory.0;
    let others = crate::testing::map(&[(2, "a:2".to_owned())], &[1]);
    assert!(JoiningDirectory::resume(data, NODE).unwrap().is_none());
    // Formatting was interrupted before the identity, or before the map.
    format(data, &identity(), &others).unwrap();
    fs::remove_file(data.join("identity")).unwrap();
    assert!(JoiningDirectory::resume(data, NODE).unwrap().is_none() && directory.files("").is_empty());
    fs::write(data.join("lock"), "").unwrap();
    assert!(JoiningDirectory::resume(data, NODE).unwrap().is_none() && directory.files("").is_empty());

    format(data, &identity(), &others).unwrap();
    JoiningDirectory::resume(data, NODE).unwrap().unwrap().discard().unwrap();
    let id = format(data, &identity(), &others).unwrap();
    assert!(matches!(directory.refusal(), StorageError::NotJoined { .. }));
    let joining = JoiningDirectory::resume(data, NODE).unwrap().unwrap();
    assert_eq!(joining.directory(), id);
    assert!(matches!(JoiningDirectory::resume(data, NODE), Err(StorageError::InUse { .. })));
    joining.finish(&map(&[]), Some("text")).unwrap();
    assert!(JoiningDirectory::resume(data, NODE).unwrap().is_none() && settings_file(data).exists());
    assert!(directory.open().unwrap().groups.is_empty());
}
