//! Moves a replica aside before it is taken out of the log.
//!
//! `aside/g1-ID` gets hard links to everything that the replica has on disk, laid out like a data directory, so that
//! [`LogReader`](super::LogReader) reads it. That takes no time and no space, but the space is only freed with the
//! directory. The node deletes one named `g1-ID.confirmed` after a few seconds; any other stays until an operator
//! deletes it.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use drachma_ledger::snapshot::mirror::SnapshotCopy;
use drachma_ledger::wal::index::RecordPosition;
use drachma_ledger::wal::state::GroupLog;
use drachma_protocol::ids::GroupId;

use super::files::{self, DataLayout};
use super::{StorageError, private};

const CONFIRMED: &str = "confirmed";
/// If a confirmed directory stays unchanged for this long, its deletion has failed.
const OVERDUE: Duration = Duration::from_secs(60);

/// Links the files of a replica whose records end before `end`. Returns their directory, which is durable.
pub(super) fn link(
    layout: &DataLayout,
    group: GroupId,
    log: &GroupLog,
    end: RecordPosition,
    is_confirmed: bool,
) -> Result<PathBuf, StorageError> {
    let name = layout.aside().join(format!("{group}-{:032x}", log.incarnation().0));
    let aside = DataLayout::new(&if is_confirmed { name.with_extension(CONFIRMED) } else { name });
    // A crash may have interrupted an earlier attempt.
    files::remove_directory(&aside.data)?;
    let linked = layout.linked_history(group, log.start());
    let folders =
        [aside.log(), aside.promises(), aside.linked_history(group, log.start()), aside.snapshots(), aside.mirrors()];
    folders.iter().try_for_each(|path| private::make_directory(path).map_err(StorageError::io(path)))?;
    let mut paths = vec![layout.identity(), layout.promise(group)];
    paths.extend(SnapshotCopy::BOTH.map(|copy| layout.snapshot_copy(group, log.start(), copy)));
    paths.extend(
        layout.segments()?.into_iter().filter(|number| *number <= end.segment).map(|number| layout.segment(number)),
    );
    paths.extend(files::entries(&linked)?);
    for path in paths {
        let to = aside.data.join(path.strip_prefix(&layout.data).unwrap_or(&path));
        match fs::hard_link(&path, &to) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(StorageError::io(&to)(error)),
            _ => {}
        }
    }
    // The node keeps writing to the last segment, starting with the replica's removal.
    files::replace_file(&aside.end(), format!("{} {}\n", end.segment, end.offset).as_bytes())?;
    folders.iter().chain([&layout.aside(), &layout.data]).try_for_each(|path| files::sync_directory(path))?;
    Ok(aside.data)
}

/// Where the records of a replica that was moved aside end; `None` for a data directory.
pub(super) fn end(layout: &DataLayout) -> Option<RecordPosition> {
    let text = fs::read_to_string(layout.end()).ok()?;
    let (segment, offset) = text.trim().split_once(' ')?;
    Some(RecordPosition { segment: segment.parse().ok()?, offset: offset.parse().ok()? })
}

/// Whether a replica is kept aside, on purpose or because its deletion has failed. Also true if the directory is
/// unreadable.
pub(super) fn has_kept(layout: &DataLayout) -> bool {
    !files::entries(&layout.aside()).is_ok_and(|all| all.iter().all(|path| is_pending_deletion(path)))
}

fn is_confirmed(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == CONFIRMED)
}

/// Whether a replica is about to be deleted. Counting it as kept would raise a brief alert whenever a replica leaves.
fn is_pending_deletion(path: &Path) -> bool {
    match fs::metadata(path).and_then(|metadata| metadata.modified()) {
        Ok(changed) => is_confirmed(path) && changed.elapsed().unwrap_or_else(|ahead| ahead.duration()) < OVERDUE,
        Err(error) => error.kind() == ErrorKind::NotFound,
    }
}

/// Deletes the replicas whose removal is confirmed.
pub(super) fn delete_confirmed(layout: &DataLayout) -> Result<(), StorageError> {
    let all = files::entries(&layout.aside())?;
    all.iter().filter(|path| is_confirmed(path)).try_for_each(|path| files::remove_directory(path))
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn a_confirmed_replica_counts_as_kept_once_its_deletion_is_overdue() {
        let scratch = tempfile::tempdir().unwrap();
        let layout = DataLayout::new(scratch.path());
        let replica = layout.aside().join("g1-1.confirmed");
        fs::create_dir_all(&replica).unwrap();
        assert!(!has_kept(&layout));
        fs::File::open(&replica).unwrap().set_modified(SystemTime::now() - 2 * OVERDUE).unwrap();
        assert!(has_kept(&layout));
        delete_confirmed(&layout).unwrap();
        assert!(!has_kept(&layout));
    }
}
