//! Checks the data directory of a stopped node, without changing it.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};

use drachma_protocol::ids::Incarnation;
use drachma_protocol::ledger::snapshot::twins::Side;
use drachma_protocol::scrub::{self, DataFile, Flaw, Inventory};
use drachma_protocol::wal::index::Position;
use drachma_protocol::wal::segment::Owner;
use drachma_protocol::wal::store::{Outline, ReadOnly};
use rustix::fs::{FlockOperation, flock};

use super::device::Files;
use super::files::Layout;
use super::identity::Stored;
use super::scrub::{ScrubFiles, path};
use super::{StorageError, open};

/// The result of [`check`].
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Checked {
    /// The bytes that were read.
    pub bytes: u64,
    /// The damaged files, each with what is wrong with it.
    pub damaged: BTreeMap<PathBuf, String>,
}

/// Verifies the checksums of all files that a node would use.
///
/// # Errors
/// If it is not a data directory, is in use, has a newer format, or cannot be read for another reason than damage.
pub fn check(data: &Path, known_version: u8) -> Result<Checked, StorageError> {
    let layout = Layout::new(data);
    let mut report = Checked::default();
    let _lock = share(&layout)?;
    let owner = match Stored::read(&layout) {
        Ok(Some(stored)) => stored.owner,
        Ok(None) if !layout.log().is_dir() => return Err(StorageError::NoDataDirectory { path: data.to_owned() }),
        Ok(None) | Err(StorageError::BadIdentity { .. }) => {
            let what = "damaged or missing, and so is its twin; the other files cannot be checked without it";
            return Ok(Checked { bytes: 0, damaged: [(layout.identity(), what.to_owned())].into() });
        }
        Err(error) => return Err(error),
    };
    // For the scrubber of a running node, a small file of a newer version is damage. Here it is not.
    super::damaged_own_files(data, false, |path| std::fs::read(path).ok())?;
    let log = ReadOnly::open(Files::new(layout.clone()), owner, None, known_version);
    let inventory = match log.map_err(|error| open::refusal(&layout, error)) {
        Ok(log) => {
            report.damaged = open::damaged_files(&layout, log.found());
            Inventory::of_stopped(&log, owner)
        }
        Err(StorageError::Damaged { path, offset, what }) => {
            report.damaged.insert(path, format!("offset {offset}: {what}"));
            listed(&layout, owner)?
        }
        Err(error) => return Err(error),
    };

    // Without a readable log, neither the promises nor the last segment can be checked.
    let unknown = inventory.replicas.iter().filter(|(_, (replica, _))| *replica == UNKNOWN);
    let unknown: Vec<DataFile> = unknown.map(|(group, _)| DataFile::Promise(*group)).collect();
    let last = (inventory.end.offset == 0).then_some(DataFile::Segment(inventory.end.segment));
    let mut files = ScrubFiles::new(layout.clone(), || Some(inventory.clone()), false);
    let result = scrub::check_all(&mut files, |file, bytes, corruption| {
        report.bytes += bytes;
        let Some(corruption) = corruption.filter(|_| !unknown.contains(&file) && last != Some(file)) else { return };
        let copies = match (file, &corruption) {
            (DataFile::Snapshot(group, slot, _), Flaw::Copies(verdict)) => {
                let bad = Side::BOTH.into_iter().zip(verdict.is_bad).filter(|(_, is_bad)| *is_bad);
                bad.map(|(side, _)| DataFile::Snapshot(group, slot, side)).collect()
            }
            _ => vec![file],
        };
        for file in copies {
            report.damaged.entry(path(&layout, file)).or_insert(corruption.to_string());
        }
    });
    files.error.filter(|_| result.is_err()).map_or(Ok(report), Err)
}

/// Stands for the id of a replica whose log is unreadable. Its promises cannot be checked.
const UNKNOWN: Incarnation = Incarnation(0);

/// The files in a directory whose log cannot be recovered. The end of its last segment is unknown, and given as
/// offset 0.
fn listed(layout: &Layout, owner: Owner) -> Result<Inventory, StorageError> {
    let segments = layout.segments()?;
    let mut snapshots = layout.whole_snapshots()?;
    snapshots.sort_unstable();
    let [first_segment, segment] = [segments.first(), segments.last()].map(|number| number.copied().unwrap_or(1));
    let replicas = snapshots.into_iter().map(|(group, slot, _)| (group, (UNKNOWN, slot))).collect();
    let end = Position { segment, offset: 0 };
    let outline = Outline::default();
    Ok(Inventory { owner, small_files: Vec::new(), first_segment, end, outline, replicas })
}

/// Keeps nodes out of a directory. Unlike [`lock`](super::files::lock) it writes nothing, so the disk may be mounted
/// read-only.
fn share(layout: &Layout) -> Result<Option<File>, StorageError> {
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
