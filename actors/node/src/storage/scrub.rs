//! Runs the [scrubber](drachma_ledger::scrub) on the files of a data directory: on a thread of a node, or for
//! `drachma node disk check`.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, unbounded};
use drachma_ledger::scrub::{
    DataFile, FileInventory, ReadError, ScrubCursor, ScrubDevice, ScrubFinding, ScrubStatus, Scrubber, TransientError,
};
use drachma_ledger::snapshot::mirror::SnapshotCopy;
use drachma_protocol::ids::GroupId;
use drachma_protocol::time::{Date, Span};

use super::fatal::AbortOnPanic;
use super::files::{self, DataLayout};
use super::{LogEvent, LogHandle, StorageError, damaged_metadata_files, direct, private};
use crate::process::clock::{Clock, duration};
use crate::process::locked;
use crate::process::progress::ProgressLog;

/// Minimum time between two log lines about the same file, or about failures other than damage.
const WARN_EVERY: Span = Span::from_millis(600_000);
/// Maximum number of damaged files that the scrubber logs in that time.
const LOGGED_LIMIT: usize = 100;
/// The time between two log lines about the progress of a pass over the history.
const PROGRESS_EVERY: Duration = Duration::from_secs(3_600);

/// The scrubber's access to the files of a data directory.
pub(super) struct ScrubFiles<F> {
    pub(super) layout: DataLayout,
    /// Returns the inventory of the log.
    inventory: F,
    /// Whether this process is the directory's node.
    is_running: bool,
    /// When it last began to check each group's snapshot.
    pub(super) begun: BTreeMap<GroupId, Instant>,
    /// The cause of the last [`TransientError`].
    pub(super) error: Option<StorageError>,
}

impl<F> ScrubFiles<F> {
    pub(super) fn new(layout: DataLayout, inventory: F, is_running: bool) -> ScrubFiles<F> {
        ScrubFiles { layout, inventory, is_running, begun: BTreeMap::new(), error: None }
    }

    fn transient_error(&mut self, error: StorageError) -> TransientError {
        self.error = Some(error);
        TransientError
    }
}

impl<F: FnMut() -> Option<FileInventory>> ScrubFiles<F> {
    /// Lets a scrubber take a step on these files.
    pub(super) fn step(&mut self, scrubber: &mut Scrubber, now: Date) -> Option<ScrubFinding> {
        let begun = self.begun.clone();
        let checked = scrubber.status(now).log.bytes;
        let finding = scrubber.step(now, self);
        let is_of_snapshot = matches!(finding, Some(ScrubFinding { file: DataFile::Snapshot(..), .. }));
        // The pass over the history reads snapshots, too, to list their files. A check that is under way must keep its
        // earlier time, or damage that it has seen before a repair would be blamed on the new file.
        if !is_of_snapshot && scrubber.status(now).log.bytes == checked {
            self.begun = begun;
        }
        finding
    }
}

pub(super) fn path(layout: &DataLayout, file: DataFile) -> PathBuf {
    match file {
        DataFile::Metadata(name) => layout.data.join(name),
        DataFile::Promise(group) => layout.promise(group),
        DataFile::Summary => layout.summary(),
        DataFile::Segment(number) => layout.segment(number),
        DataFile::Snapshot(group, slot, copy) => layout.snapshot_copy(group, slot, copy),
        DataFile::History(group, slot, number) => layout.linked_history(group, slot).join(files::rows_file(number)),
    }
}

impl<F: FnMut() -> Option<FileInventory>> ScrubDevice for ScrubFiles<F> {
    fn inventory(&mut self) -> Result<FileInventory, TransientError> {
        let metadata_files = vec!["identity", "twins/identity", "map", "twins/map", "access", "twins/access"];
        Ok(FileInventory { metadata_files, ..(self.inventory)().ok_or(TransientError)? })
    }

    fn read(&mut self, file: DataFile, offset: u64, length: usize, into: &mut Vec<u8>) -> Result<u64, ReadError> {
        if let (DataFile::Snapshot(group, _, SnapshotCopy::Primary), 0) = (file, offset) {
            self.begun.insert(group, Instant::now());
        }
        let path = path(&self.layout, file);
        direct::read(&path, offset, length, into).map_err(|error| match error.kind() {
            std::io::ErrorKind::NotFound => ReadError::Missing,
            _ if files::is_damage(&error) => ReadError::Unreadable,
            _ => {
                self.transient_error(StorageError::Io { path, error });
                ReadError::Busy
            }
        })
    }

    fn is_intact(&mut self, name: &'static str) -> Result<bool, TransientError> {
        let mut failure = None;
        let read = |path: &Path| {
            let mut bytes = Vec::new();
            match direct::read(path, 0, usize::MAX, &mut bytes) {
                Ok(_) => return Some(bytes),
                Err(error) if files::is_damage(&error) => {}
                Err(error) => failure = Some(StorageError::io(path)(error)),
            }
            None
        };
        match (damaged_metadata_files(&self.layout.data, self.is_running, read), failure) {
            (_, Some(error)) | (Err(error @ StorageError::Io { .. }), _) => Err(self.transient_error(error)),
            (Ok(damaged), None) => Ok(!damaged.contains(&self.layout.data.join(name))),
            // No identity is intact.
            (Err(_), None) => Ok(name != "identity"),
        }
    }

    fn save_cursor(&mut self, bytes: &[u8]) {
        // Not synced, because the log would wait for that. A torn cursor only starts the pass again.
        let path = self.layout.scrub_cursor();
        let file = private::options().write(true).create(true).truncate(true).open(path.with_extension("next"));
        let saved = file.and_then(|mut file| file.write_all(bytes));
        if let Err(error) = saved.and_then(|()| fs::rename(path.with_extension("next"), &path)) {
            self.error = Some(StorageError::Io { path, error });
        }
    }
}

enum ScrubRequest {
    ScrubNow,
    Stop,
}

/// Controls the scrubber's thread. Only [`close`](Self::close) blocks.
#[derive(Clone)]
pub(super) struct ScrubHandle {
    requests: Sender<ScrubRequest>,
    /// The status after the last step, and the date of that.
    status: Arc<Mutex<(ScrubStatus, Date)>>,
    clock: Clock,
    thread: Arc<Mutex<Option<JoinHandle<()>>>>,
}

impl ScrubHandle {
    /// Starts the thread, which runs until it is closed.
    pub(super) fn start(
        log: LogHandle,
        every: Span,
        sink: Arc<dyn Fn(LogEvent) + Send + Sync>,
    ) -> std::io::Result<ScrubHandle> {
        let (requests, received) = unbounded();
        let clock = Clock::start();
        let cursor =
            fs::read(log.directory.layout.scrub_cursor()).ok().and_then(|bytes| ScrubCursor::from_bytes(&bytes));
        let now = clock.steady_date(clock.now());
        let scrubber = Scrubber::new(every, now, cursor);
        let status = Arc::new(Mutex::new((scrubber.status(now), now)));
        let handle = ScrubHandle { requests, status, clock, thread: Arc::default() };
        let own = handle.clone();
        let directory_lock = log.directory.lock.upgrade();
        let thread = std::thread::Builder::new().name("scrub".into()).spawn(move || {
            let _guard = AbortOnPanic;
            let _lock = directory_lock;
            own.run(scrubber, &received, &log, &*sink);
        })?;
        *locked(&handle.thread) = Some(thread);
        Ok(handle)
    }

    fn now(&self) -> Date {
        self.clock.steady_date(self.clock.now())
    }

    pub(super) fn scrub_now(&self) {
        // The thread has ended if the node stops.
        let _ = self.requests.send(ScrubRequest::ScrubNow);
    }

    /// The scrubber's status. The ages of its passes keep growing even while the thread hangs in a read.
    pub(super) fn status(&self) -> ScrubStatus {
        let (mut status, at) = *locked(&self.status);
        for pass in [&mut status.log, &mut status.history] {
            pass.age.0 += self.now().since(at).0;
        }
        status
    }

    /// Ends the thread.
    pub(super) fn close(&self) {
        let _ = self.requests.send(ScrubRequest::Stop);
        // A panic on that thread would have ended the process.
        let _ = locked(&self.thread).take().map(JoinHandle::join);
    }

    fn run(&self, mut scrubber: Scrubber, requests: &Receiver<ScrubRequest>, log: &LogHandle, sink: &dyn Fn(LogEvent)) {
        let mut files = ScrubFiles::new(log.directory.layout.clone(), || log.inventory().ok(), true);
        let mut warned = Date(0);
        let mut progress = ProgressLog::new(PROGRESS_EVERY);
        let mut logged = BTreeMap::new();
        loop {
            match requests.recv_timeout(duration(scrubber.deadline().since(self.now()))) {
                Ok(ScrubRequest::ScrubNow) => scrubber.scrub_now(self.now()),
                Ok(ScrubRequest::Stop) | Err(RecvTimeoutError::Disconnected) => return,
                Err(RecvTimeoutError::Timeout) => {}
            }
            let now = self.now();
            if let Some(finding) = files.step(&mut scrubber, now) {
                logged.retain(|_, at| now.since(*at) < WARN_EVERY);
                if logged.len() < LOGGED_LIMIT && !logged.contains_key(&finding.file) {
                    logged.insert(finding.file, now);
                    let path = path(&files.layout, finding.file);
                    tracing::warn!(path = %path.display(), flaw = %finding.corruption, "the scrubber has found damage");
                }
                report(&finding, &files.begun, log, sink);
            }
            if let Some(error) = files.error.take().filter(|_| now.since(warned) >= WARN_EVERY) {
                tracing::warn!(%error, "cannot scrub; trying again");
                warned = now;
            }
            if let Some(done) = scrubber.history_progress() {
                if let Some(estimate) = progress.advance(done) {
                    tracing::info!("scrubbing the history: {estimate}");
                }
            } else {
                progress = ProgressLog::new(PROGRESS_EVERY);
            }
            *locked(&self.status) = (scrubber.status(now), now);
        }
    }
}

/// Passes a finding to the owner of its file, which counts and repairs it.
fn report(finding: &ScrubFinding, begun: &BTreeMap<GroupId, Instant>, log: &LogHandle, sink: &dyn Fn(LogEvent)) {
    match finding.file {
        // The only error is a closed log.
        DataFile::Metadata(_) => _ = log.repair_metadata_file(&path(&log.directory.layout, finding.file)),
        DataFile::Snapshot(group, slot, _) => {
            log.snapshots.report_damage(group, slot, begun.get(&group).copied().unwrap_or_else(Instant::now))
        }
        DataFile::Promise(_) | DataFile::Summary | DataFile::Segment(_) => {
            if let Some(file) = finding.as_log_damage() {
                log.report_damage(file);
            }
        }
        DataFile::History(group, _, number) => sink(LogEvent::HistoryDamaged(group, number)),
    }
}
