//! Tests how a restored directory becomes that of a founder.
#![allow(clippy::unwrap_used)]

use std::fs;

use drachma_actors::bootstrap::{ClusterSpec, DiskBinding, RestoredDisk};
use drachma_ledger::RESTORED_SLOT;
use drachma_ledger::collections::table::PARTS;
use drachma_ledger::restore::UNFOUNDED;
use drachma_ledger::snapshot::file::{self, LedgerSetup, SnapshotName};
use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::{NodeId, Slot};

use super::files::DataLayout;
use super::snapshot_files::SnapshotFiles;
use super::snapshot_tests::{genesis, ledger};
use super::tests::{CLUSTER, CONFIG, Directory, G1, NODE, flip};
use super::{DirectoryIdentity, StorageError, VacantDirectory, binding, is_vacant, load, open, restored};

const SNAPSHOT: &str = "snapshots/g1-1.snapshot";
const MIRROR: &str = "twins/g1-1.snapshot";
const ROWS: &str = "snapshots/g1-1.history/0000000000000001.rows";

/// The work directory of a restore.
fn built(accounts: u64) -> Directory {
    let work = Directory::new();
    fs::create_dir(&work.0).unwrap();
    let mut device = SnapshotFiles::new(DataLayout::new(&work.0));
    file::write(&mut device, UNFOUNDED, G1, ledger(accounts, RESTORED_SLOT.0).snapshot()).unwrap();
    fs::create_dir_all(work.0.join(ROWS).parent().unwrap()).unwrap();
    fs::write(work.0.join(ROWS), "rows").unwrap();
    work
}

fn install(data: &Directory, work: &Directory, digest: u128) -> Result<(), StorageError> {
    let disk = RestoredDisk { node: NODE, shape: String::new(), digests: vec![(G1, digest)] };
    VacantDirectory::lock(&data.0)?.install(&work.0, disk)
}

fn bind(data: &Directory) -> Result<(), StorageError> {
    let spec = ClusterSpec { cluster: CLUSTER, shape: String::new(), users: None, restored: vec![G1] };
    VacantDirectory::lock(&data.0)?.bind(DiskBinding { spec: Some(spec), ..DiskBinding::unbound(NODE, 7) })
}

fn found(data: &Directory) -> Result<(), StorageError> {
    let identity = DirectoryIdentity { cluster: CLUSTER, node: NODE, bootstrap: String::new() };
    let map = crate::testing::map(&[(1, "a:1".to_owned())], &[1]);
    VacantDirectory::lock(&data.0)?.format(&identity, &map, None, None)
}

fn bound(work: &Directory) -> Directory {
    let data = Directory::new();
    install(&data, work, 1).unwrap();
    bind(&data).unwrap();
    data
}

#[test]
fn a_founder_begins_at_its_restored_snapshot_even_after_a_crash() {
    let work = built(10);
    let data = bound(&work);
    let marker = fs::read(data.0.join("bootstrap")).unwrap();
    flip(&data.0.join(SNAPSHOT), 100);
    found(&data).unwrap();
    // A crash leaves the marker, and may leave one of the two files without the cluster's id.
    fs::write(data.0.join("bootstrap"), marker).unwrap();
    fs::copy(work.0.join(MIRROR), data.0.join(MIRROR)).unwrap();
    found(&data).unwrap();

    assert_eq!(open(&data.0, CLUSTER, NODE, CONFIG).unwrap().groups[&G1].start, RESTORED_SLOT);
    assert_eq!(fs::read(data.0.join(SNAPSHOT)).unwrap(), fs::read(data.0.join(MIRROR)).unwrap());
    let name = SnapshotName { cluster: CLUSTER, group: G1, slot: RESTORED_SLOT };
    let loaded = load(&data.0, name, LedgerSetup { seed: 11, genesis: &genesis(10), parts: PARTS }, FORMAT).unwrap();
    assert_eq!(loaded.view().totals(), ledger(10, 1).view().totals());
    assert!(data.0.join(ROWS).exists());
    assert!(matches!(install(&data, &work, 1), Err(StorageError::NotEmpty { .. })), "it has served");
}

#[test]
fn no_founder_is_formatted_without_its_restored_files() {
    let other = built(11);
    for fault in ["history lost", "history renamed", "lost", "damaged", "exchanged"] {
        let data = bound(&built(10));
        let rows = data.0.join(ROWS);
        match fault {
            "history lost" => fs::write(&rows, "").unwrap(),
            "history renamed" => fs::rename(&rows, rows.with_file_name("0000000000000002.rows")).unwrap(),
            _ => {}
        }
        for name in [SNAPSHOT, MIRROR] {
            let path = data.0.join(name);
            match fault {
                "lost" => fs::remove_file(path).unwrap(),
                "damaged" => flip(&path, 100),
                "exchanged" => fs::write(path, fs::read(other.0.join(name)).unwrap()).unwrap(),
                _ => {}
            }
        }
        for result in [bind(&data), found(&data)] {
            assert!(matches!(result, Err(StorageError::RestoreDamaged { group: G1, .. })), "{fault}: {result:?}");
        }
        assert!(is_vacant(&data.0).unwrap());
    }
    let empty = Directory::new();
    bind(&empty).unwrap();
    assert!(matches!(found(&empty), Err(StorageError::RestoreDamaged { .. })));
}

#[test]
fn another_restore_makes_a_new_disk_and_counts_only_once_it_is_finished() {
    let work = built(10);
    let data = bound(&work);
    install(&data, &work, 1).unwrap();
    assert!(binding(&data.0, NODE).unwrap().is_some(), "a repetition changes nothing");

    let partial = built(11);
    fs::remove_file(partial.0.join(MIRROR)).unwrap();
    install(&data, &partial, 2).unwrap_err();
    assert_eq!((binding(&data.0, NODE).unwrap(), restored(&data.0, NODE).unwrap()), (None, None));

    install(&data, &work, 1).unwrap();
    assert!(matches!(restored(&data.0, NodeId(2)), Err(StorageError::OtherNode { .. })));
    found(&data).unwrap();
    assert!(!data.0.join(SNAPSHOT).exists());
    assert_eq!(open(&data.0, CLUSTER, NODE, CONFIG).unwrap().groups[&G1].start, Slot(0));
}
