//! The disk under a data directory: its free space, and whether the directory is still in its place.
//!
//! A lack of space for a new file never ends the process. An essential write [takes space from the
//! ballast](Volume::retry_until_written), and then waits. Background work has a [`SpaceBudget`], and starts over when
//! there is more space. Only whole operations are repeated, never a failed sync alone, whose next attempt could report
//! success without having written the data.

use std::fs::{self, File, Metadata};
use std::io::{Error, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use drachma_actors::role::FreeSpace;
use drachma_ledger::wal::segment::LogOwner;
use rustix::fs::{FallocateFlags, fallocate, statvfs};

use super::files::{self, DataLayout};
use super::identity::StoredIdentity;
use super::stamp::{FileStamp, warn_of_change};
use super::{StorageError, private};
use crate::process::locked;

/// The size of the ballast: a file without contents that reserves disk space for emergencies.
const BALLAST: u64 = 4 << 20;
/// The first part of the ballast that is freed for a write. It is small, because a program that fills the disk takes
/// the excess.
const BALLAST_STEP: u64 = 128 << 10;
/// The size of a segment on a disk without space, unless a record needs more.
const SMALLEST_SEGMENT: u64 = 256 << 10;
/// A disk with fewer free inodes counts as having no space.
const MIN_FREE_INODES: u64 = 64;
/// How long the disk counts as having no space after it has refused a write. A quota shows in no other way.
const FULL_AFTER_REFUSAL: Duration = Duration::from_secs(3);
/// The shortest pause before a write that has found no space is repeated.
const SHORTEST_PAUSE: Duration = Duration::from_secs(1);
/// Background work is repeated after this time even without more space, because it may have become smaller.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// How often a write is repeated while another program keeps deleting its files.
const MAX_DELETION_RETRIES: u32 = 100;

/// The disk of a data directory.
pub(super) struct Volume {
    layout: DataLayout,
    /// The bytes by which the log may grow before segments are deleted.
    log_reserve: u64,
    snapshot_bytes: AtomicU64,
    free: AtomicU64,
    total: AtomicU64,
    refused_at: Mutex<Option<Instant>>,
    held: Mutex<Option<HeldDirectory>>,
    is_closing: AtomicBool,
}

/// The directory and the lock of a running node. They stay open, so that no other file gets their inodes.
struct HeldDirectory {
    owner: LogOwner,
    directory: File,
    lock: Arc<File>,
}

impl Volume {
    pub(super) fn new(layout: DataLayout, log_reserve: u64) -> Volume {
        Volume {
            layout,
            log_reserve,
            snapshot_bytes: AtomicU64::new(0),
            // A file system that does not report its size must not prevent all writes.
            free: AtomicU64::new(u64::MAX),
            total: AtomicU64::new(u64::MAX),
            refused_at: Mutex::default(),
            held: Mutex::default(),
            is_closing: AtomicBool::new(false),
        }
    }

    /// Measures the disk, which may block. Returns its size, if the file system reports one.
    pub(super) fn measure(&self) -> Option<u64> {
        let system = statvfs(&self.layout.data).ok().filter(|system| system.f_blocks > 0)?;
        let has_inodes = system.f_files == 0 || system.f_favail >= MIN_FREE_INODES;
        let total = system.f_blocks.saturating_mul(system.f_frsize);
        self.free.store(if has_inodes { system.f_bavail.saturating_mul(system.f_frsize) } else { 0 }, Relaxed);
        self.total.store(total, Relaxed);
        Some(total)
    }

    /// The space as last measured. The reserve covers the log until the next snapshot, as far as a small disk allows,
    /// and for each group a snapshot twice as large as its last one.
    pub(super) fn space(&self) -> FreeSpace {
        let has_refused = locked(&self.refused_at).is_some_and(|at| at.elapsed() < FULL_AFTER_REFUSAL);
        FreeSpace {
            free: if has_refused { 0 } else { self.free.load(Relaxed) },
            reserve: self.log_reserve.min(self.total.load(Relaxed) / 3) + 2 * self.snapshot_bytes.load(Relaxed),
        }
    }

    /// Sets the size of all groups' snapshots.
    pub(super) fn set_snapshot_bytes(&self, bytes: u64) {
        self.snapshot_bytes.store(bytes, Relaxed);
    }

    /// The size for the next segment. It shrinks with the free space, so that no single segment uses up the reserve.
    pub(super) fn segment_size(&self, usual: u32) -> u32 {
        self.measure();
        let affordable = (self.space().free / 4 / SMALLEST_SEGMENT).max(1) * SMALLEST_SEGMENT;
        u64::from(usual).min(affordable) as u32
    }

    /// Remembers an error if the disk itself has refused a write for lack of space.
    pub(super) fn record_error(&self, error: &StorageError) {
        if error.is_disk_full() && matches!(error, StorageError::Io { error, .. } if error.raw_os_error().is_some()) {
            *locked(&self.refused_at) = Some(Instant::now());
        }
    }

    /// Performs an essential write. On a full disk it shrinks the ballast, and then waits for space. It also retries if
    /// another program deletes the files meanwhile. `write` must start over on each call.
    pub(super) fn retry_until_written<T>(
        &self,
        mut write: impl FnMut() -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let mut step = BALLAST_STEP;
        let mut deletions = 0;
        let mut is_waiting = false;
        loop {
            let begun = Instant::now();
            let error = match self.restore_directory().and_then(|()| write()) {
                Ok(written) => return Ok(written),
                Err(error) => error,
            };
            self.record_error(&error);
            if error.is_not_found() && deletions < MAX_DELETION_RETRIES && locked(&self.held).is_some() {
                deletions += 1;
            } else if error.is_disk_full() && self.shrink_ballast(step) {
                step = BALLAST.min(2 * step);
            } else if error.is_disk_full() && !self.is_closing.load(Relaxed) {
                if !std::mem::replace(&mut is_waiting, true) {
                    tracing::error!(%error, "the disk is full; this node continues as soon as you add space");
                }
                std::thread::sleep(SHORTEST_PAUSE.max(begun.elapsed()));
            } else {
                return Err(error);
            }
        }
    }

    /// Frees some bytes of the ballast, and in the end its inode. Returns false if there is none.
    fn shrink_ballast(&self, bytes: u64) -> bool {
        let path = self.layout.ballast();
        let shrink = |file: File| match file.metadata()?.len().checked_sub(bytes) {
            // Some file systems reuse the blocks only once the change is durable.
            Some(rest) => file.set_len(rest).and_then(|()| file.sync_all()),
            None => fs::remove_file(&path),
        };
        private::options().write(true).open(&path).and_then(shrink).is_ok()
    }

    /// Restores the ballast to its full size, if there is space. The node also works without one.
    pub(super) fn fill_ballast(&self) {
        let path = self.layout.ballast();
        let is_whole = fs::metadata(&path).is_ok_and(|ballast| ballast.len() >= BALLAST);
        if is_whole || self.free.load(Relaxed) < self.space().kept_for_log() + BALLAST {
            return;
        }
        let file = private::options().write(true).create(true).truncate(false).open(&path);
        if let Err(error) = file.and_then(|file| Ok(fallocate(file, FallocateFlags::empty(), 0, BALLAST)?)) {
            self.record_error(&StorageError::Io { path, error });
        }
    }

    /// From now on, each [essential write](Self::retry_until_written) first makes sure that the directory and its lock
    /// exist.
    pub(super) fn hold_directory(&self, owner: LogOwner, lock: Arc<File>) -> Result<(), StorageError> {
        let directory = File::open(&self.layout.data).map_err(StorageError::io(&self.layout.data))?;
        if FileStamp::of(&directory).is_none() {
            tracing::warn!("the system call statx fails, so only the scrubber notices deleted files; allow that call");
        }
        *locked(&self.held) = Some(HeldDirectory { owner, directory, lock });
        Ok(())
    }

    /// Ends all waiting for space, because the node stops.
    pub(super) fn stop_waiting(&self) {
        self.is_closing.store(true, Relaxed);
    }

    /// Gives up the directory and its lock.
    pub(super) fn release_directory(&self) {
        *locked(&self.held) = None;
    }

    /// Creates the directory, its lock and the folder of the log again, if they were deleted or replaced.
    fn restore_directory(&self) -> Result<(), StorageError> {
        let mut current = locked(&self.held);
        let Some(current) = current.as_mut() else { return Ok(()) };
        let data = &self.layout.data;
        let held = current.directory.metadata().map_err(StorageError::io(data))?;
        if !fs::metadata(data).is_ok_and(|found| found.dev() == held.dev() && found.ino() == held.ino()) {
            current.directory = self.reopen_directory(&held, current.owner)?;
        }
        let path = self.layout.lock();
        if FileStamp::of(&current.lock).is_some_and(|stamp| !stamp.without_time().is_at(&path)) {
            warn_of_change(&path);
            current.lock = Arc::new(files::lock(&self.layout)?);
            if self.layout.collected().exists() {
                return Err(StorageError::Collected { path: self.layout.collected() });
            }
        }
        self.layout.make_directory(&self.layout.log())
    }

    /// Reopens the data directory if the `held` one was deleted, or replaced by a copy of itself. In every other case,
    /// a repair would write to the wrong disk, destroy another node's data, or prevent a moved directory from being put
    /// back. Stopping on a copy would be worse than repairing it, because a supervisor would restart the node on it.
    fn reopen_directory(&self, held: &Metadata, owner: LogOwner) -> Result<File, StorageError> {
        let data = &self.layout.data;
        let parent = data.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."));
        let current = fs::metadata(data).or_else(|_| fs::metadata(parent));
        let is_same_disk = current.is_ok_and(|current| current.dev() == held.dev());
        let is_own = StoredIdentity::read(&self.layout)?.map_or(held.nlink() == 0, |stored| stored.owner == owner);
        if !is_same_disk || !is_own {
            return Err(StorageError::Displaced { path: data.clone() });
        }
        warn_of_change(data);
        private::make_directory(data).map_err(StorageError::io(data))?;
        files::sync_directory(parent)?;
        File::open(data).map_err(StorageError::io(data))
    }
}

/// The space that one attempt at some background work may take.
#[derive(Clone)]
pub(super) struct SpaceBudget {
    volume: Arc<Volume>,
    kept_free: fn(FreeSpace) -> u64,
    requested: u64,
}

impl SpaceBudget {
    pub(super) fn new(volume: &Arc<Volume>, kept_free: fn(FreeSpace) -> u64) -> SpaceBudget {
        SpaceBudget { volume: volume.clone(), kept_free, requested: 0 }
    }

    fn available(&self) -> u64 {
        self.volume.measure();
        let space = self.volume.space();
        space.free.saturating_sub((self.kept_free)(space))
    }

    /// Fails like a full disk unless these bytes may be written.
    pub(super) fn take(&mut self, bytes: u64) -> Result<(), StorageError> {
        self.requested += bytes;
        if bytes <= self.available() {
            return Ok(());
        }
        let error = Error::new(ErrorKind::StorageFull, "too little free disk space");
        Err(StorageError::Io { path: self.volume.layout.data.clone(), error })
    }

    /// Ends an attempt that has failed. Returns the error unless another attempt may succeed.
    pub(super) fn postpone(self, error: StorageError) -> Result<PostponedWrite, StorageError> {
        if !error.is_disk_full() && !error.is_not_found() {
            return Err(error);
        }
        self.volume.record_error(&error);
        tracing::warn!(%error, "cannot write a snapshot or a file of the history; trying again later");
        Ok(PostponedWrite { attempt: self, since: Instant::now() })
    }
}

/// Background work that has run out of space, or whose files were deleted meanwhile.
pub(super) struct PostponedWrite {
    attempt: SpaceBudget,
    since: Instant,
}

impl PostponedWrite {
    /// Whether to try again: there is a quarter more space than the last attempt asked for, or the longest pause has
    /// passed.
    pub(super) fn is_due(&self) -> bool {
        let paused = self.since.elapsed();
        paused >= LONGEST_PAUSE
            || (paused >= SHORTEST_PAUSE && self.attempt.available() > self.attempt.requested / 4 * 5)
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::message::memory::Pressure;
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn an_essential_write_takes_only_a_part_of_the_ballast_and_other_errors_are_final() {
        let directory = tempfile::tempdir().unwrap();
        let volume = Volume::new(DataLayout::new(directory.path()), 1 << 20);
        let ballast = volume.layout.ballast();
        File::create(&ballast).unwrap().set_len(BALLAST).unwrap();
        let freed = || BALLAST - fs::metadata(&ballast).map_or(0, |file| file.len());
        let write = |bytes: u64, errno: Errno| {
            volume.retry_until_written(|| {
                if freed() >= bytes { Ok(()) } else { Err(StorageError::io(&ballast)(errno.into())) }
            })
        };
        assert!(write(1, Errno::IO).is_err());
        assert_eq!((freed(), volume.space().pressure()), (0, Pressure::None));
        // The step doubles, so the ballast gives one step and then two.
        write(2 * BALLAST_STEP, Errno::DQUOT).unwrap();
        assert_eq!(freed(), 3 * BALLAST_STEP);
        volume.stop_waiting();
        assert!(write(BALLAST + 1, Errno::NOSPC).is_err());
        assert_eq!((ballast.exists(), volume.space().pressure()), (false, Pressure::Exhausted));
    }
}
