//! Checks the data directory of a stopped node, without changing it.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};

use drachma_ledger::scrub::{self, DataFile, FileCorruption, FileInventory};
use drachma_ledger::snapshot::mirror::SnapshotCopy;
use drachma_ledger::wal::index::RecordPosition;
use drachma_ledger::wal::segment::LogOwner;
use drachma_ledger::wal::store::{LogOutline, ReadOnlyStore};
use drachma_protocol::ids::Incarnation;
use rustix::fs::{FlockOperation, flock};

use super::device::FileDevice;
use super::files::DataLayout;
use super::identity::StoredIdentity;
use super::scrub::{ScrubFiles, path};
use super::{StorageError, open};

/// The result of [`check`].
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct CheckReport {
    /// The bytes that were read.
    pub bytes: u64,
    /// The damaged files, each with what is wrong with it.
    pub damaged: BTreeMap<PathBuf, String>,
}

/// Verifies the checksums of all files that a node would use. `progress` gets the completed fraction.
///
/// # Errors
/// If it is not a data directory, is in use, has a newer format, or cannot be read for another reason than damage.
pub fn check(data: &Path, supported_format: u8, progress: impl FnMut(f64)) -> Result<CheckReport, StorageError> {
    let layout = DataLayout::new(data);
    let mut report = CheckReport::default();
    let _lock = lock_shared(&layout)?;
    let owner = match StoredIdentity::read(&layout) {
        Ok(Some(stored)) => stored.owner,
        Ok(None) if !layout.log().is_dir() => return Err(StorageError::NoDataDirectory { path: data.to_owned() }),
        Ok(None) | Err(StorageError::BadIdentity { .. }) => {
            let what = "damaged or missing, and so is its mirror; the other files cannot be checked without it";
            return Ok(CheckReport { bytes: 0, damaged: [(layout.identity(), what.to_owned())].into() });
        }
        Err(error) => return Err(error),
    };
    let is_running = false;
    // Called only for its error: a metadata file of a newer format must fail the check. The scrub below, which reports
    // the damaged ones, would take it for damage.
    super::damaged_metadata_files(data, is_running, |path| std::fs::read(path).ok())?;
    let log = ReadOnlyStore::open(FileDevice::new(layout.clone()), owner, None, supported_format);
    let inventory = match log.map_err(|error| open::storage_error(&layout, error)) {
        Ok(log) => {
            report.damaged = open::damaged_files(&layout, log.problems());
            FileInventory::from_stopped_store(&log, owner)
        }
        Err(StorageError::Damaged { path, offset, what }) => {
            report.damaged.insert(path, format!("offset {offset}: {what}"));
            inventory_from_listing(&layout, owner)?
        }
        Err(error) => return Err(error),
    };

    // Without a readable log, neither the promises nor the last segment can be checked.
    let unverifiable_promises = inventory.replicas.iter().filter(|(_, (replica, _))| *replica == UNKNOWN_REPLICA);
    let unverifiable_promises: Vec<DataFile> =
        unverifiable_promises.map(|(group, _)| DataFile::Promise(*group)).collect();
    let unverifiable_segment = (inventory.end.offset == 0).then_some(DataFile::Segment(inventory.end.segment));
    let mut files = ScrubFiles::new(layout.clone(), || Some(inventory.clone()), is_running);
    let result = scrub::check_all(&mut files, progress, |file, bytes, corruption| {
        report.bytes += bytes;
        let Some(corruption) = corruption else { return };
        if unverifiable_promises.contains(&file) || unverifiable_segment == Some(file) {
            return;
        }
        let copies = match (file, &corruption) {
            (DataFile::Snapshot(group, slot, _), FileCorruption::Copies(verdict)) => {
                let bad = SnapshotCopy::BOTH.into_iter().zip(verdict.is_bad).filter(|(_, is_bad)| *is_bad);
                bad.map(|(copy, _)| DataFile::Snapshot(group, slot, copy)).collect()
            }
            _ => vec![file],
        };
        for file in copies {
            report.damaged.entry(path(&layout, file)).or_insert(corruption.to_string());
        }
    });
    // If the scrub was aborted, `files` holds the I/O error that caused it.
    match files.error {
        Some(error) if result.is_err() => Err(error),
        _ => Ok(report),
    }
}

/// Stands for the id of a replica whose log is unreadable. Its promises cannot be checked.
const UNKNOWN_REPLICA: Incarnation = Incarnation(0);

/// The files in a directory whose log cannot be recovered. The end of its last segment is unknown, and given as
/// offset 0.
fn inventory_from_listing(layout: &DataLayout, owner: LogOwner) -> Result<FileInventory, StorageError> {
    let segments = layout.segments()?;
    let snapshots = layout.complete_snapshots()?;
    let [first_segment, segment] = [segments.first(), segments.last()].map(|number| number.copied().unwrap_or(1));
    let replicas = snapshots.into_iter().map(|found| (found.group, (UNKNOWN_REPLICA, found.slot))).collect();
    let end = RecordPosition { segment, offset: 0 };
    let outline = LogOutline::default();
    Ok(FileInventory { owner, metadata_files: Vec::new(), first_segment, end, outline, replicas })
}

/// Keeps nodes out of a directory. Unlike [`lock`](super::files::lock) it writes nothing, so the disk may be mounted
/// read-only.
fn lock_shared(layout: &DataLayout) -> Result<Option<File>, StorageError> {
    let path = layout.lock();
    let Ok(file) = File::open(&path) else { return Ok(None) };
    match flock(&file, FlockOperation::NonBlockingLockShared) {
        Ok(()) => Ok(Some(file)),
        Err(rustix::io::Errno::WOULDBLOCK) => {
            let holder = std::fs::read_to_string(&path).unwrap_or_default().trim().to_owned();
            Err(StorageError::InUse { path, holder })
        }
        Err(error) => Err(StorageError::Io { path, error: error.into() }),
    }
}
