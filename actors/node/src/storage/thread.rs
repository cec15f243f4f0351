//! The log thread: collects, writes and syncs records, and reports when they are durable.
//!
//! It uses group commit (DeWitt et al., 1984): one write and one sync cover the records that all groups have queued
//! meanwhile.
//!
//! # Invariants
//!
//! - A group's records are written in the order in which they were appended, so one token confirms all earlier ones.
//! - A token is reported only when its records and the second copy of its promises are as durable as configured, and a
//!   restart would find them. Replicas send their votes on that report.
//! - A fetch sees all records that its group appended before it.
//! - After a replica is deleted, none of its requests completes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, unbounded};
use drachma_config::Fsync;
use drachma_ledger::scrub::FileInventory;
use drachma_ledger::wal::store::DamagedFile;
use drachma_protocol::durable::PersistToken;
use drachma_protocol::ids::GroupId;
use drachma_protocol::time::{Date, Span};

use super::fatal::{AbortOnPanic, cannot_start, fail};
use super::handle::{LogHandle, OpenDirectory};
use super::history::{self, HistoryFiles};
use super::open::{self, LogFiles};
use super::shared::{AppendRequest, FetchRequest, LogQueue, LogRequest, SharedLogState, count};
use super::snapshot_files::SnapshotFiles;
use super::snapshot_thread::{self, SnapshotSizes};
use super::stamp::warn_of_change;
use super::volume::Volume;
use super::{LogAge, LogEvent, StorageError, aside, files, quarantine};

/// Approximate number of bytes per sync, unless a single request is larger. Limited, so that a client with large
/// batches does not delay others.
const BATCH_BYTES: usize = 1 << 20;
/// The time between two summaries while the log changes.
const SUMMARY_EVERY: Duration = Duration::from_secs(1);

impl LogFiles {
    /// Starts the log thread, and the threads for snapshots and history. They call `sink` for every event; it must not
    /// block. After a disk error they log it and end the process.
    pub fn start(mut self, sink: Arc<dyn Fn(LogEvent) + Send + Sync>) -> LogHandle {
        let (request_sender, requests) = unbounded();
        let (wake_up_sender, wake_ups) = mpsc::sync_channel(1);
        let queue = LogQueue { requests: request_sender, wake_ups: wake_up_sender };
        // Do not count what opening the directory did.
        let shared = Arc::<SharedLogState>::default();
        self.store.device_mut().shared = shared.clone();
        *shared.placement() = self.placement;
        shared.counters.segments_used.store(self.store.segments().into(), Ordering::Relaxed);

        let volume = self.start_watching().unwrap_or_else(|error| fail(&error));
        let files = SnapshotFiles::new(self.layout.clone());
        let found = std::mem::take(&mut self.snapshots);
        let snapshots =
            snapshot_thread::start(files, self.owner.cluster, found, volume.clone(), self.lock.clone(), sink.clone());
        let snapshots = snapshots.unwrap_or_else(|error| cannot_start("snapshot", &error));
        let history = history::start(&HistoryFiles::new(self.layout.clone()), &volume, &self.lock, &sink);
        let history = history.unwrap_or_else(|error| cannot_start("history", &error));

        let layout = self.layout.clone();
        let lock = Arc::downgrade(&self.lock);
        let directory = Arc::new(OpenDirectory {
            layout,
            metadata: self.metadata.clone(),
            lock,
            volume: volume.clone(),
            damage: self.damage.clone(),
        });
        let log = LogThread::new(self, requests, wake_ups, shared.clone(), snapshots.sizes(), volume.clone(), sink);
        let thread = std::thread::Builder::new().name("log".into()).spawn(move || {
            let _guard = AbortOnPanic;
            log.run().unwrap_or_else(|error| fail(&error));
            volume.release_directory();
        });
        let thread = thread.unwrap_or_else(|error| cannot_start("log", &error));
        LogHandle {
            queue,
            directory,
            shared,
            snapshots,
            history,
            scrubber: None,
            thread: Arc::new(Mutex::new(Some(thread))),
        }
    }

    /// Begins to watch the directory and its disk.
    fn start_watching(&mut self) -> Result<Arc<Volume>, StorageError> {
        // Capped, because snapshots may be configured to be so rare that no disk can hold the log between two.
        let log_reserve = 2 * u64::from(self.store.segment_bytes()) + self.snapshot_every.min(1 << 28);
        let volume = Arc::new(Volume::new(self.layout.clone(), log_reserve));
        volume.hold_directory(self.owner, self.lock.clone())?;
        volume.measure();
        let current = self.store.position().segment;
        let groups: Vec<GroupId> = self.store.groups().keys().copied().collect();
        self.store.device_mut().start(volume.clone(), current, &groups)?;
        Ok(volume)
    }
}

/// How the thread ends.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Shutdown {
    /// After writing everything queued and closing the log gracefully.
    Graceful,
    Abrupt,
}

struct LogThread {
    files: LogFiles,
    requests: Receiver<LogRequest>,
    wake_ups: mpsc::Receiver<()>,
    shared: Arc<SharedLogState>,
    sizes: SnapshotSizes,
    volume: Arc<Volume>,
    /// The unmirrored files that are only read at startup, with their last contents.
    start_files: Vec<(PathBuf, Vec<u8>)>,
    sink: Arc<dyn Fn(LogEvent) + Send + Sync>,
    /// Queued requests by group; no queue is empty.
    queued: BTreeMap<GroupId, VecDeque<AppendRequest>>,
    fetches: VecDeque<FetchRequest>,
    /// The group that was served last.
    last_group: GroupId,
    /// When the oldest unsynced data was written.
    dirty_since: Option<Instant>,
    shutdown: Option<Shutdown>,
    /// Bytes written since the free space was last measured.
    unmeasured: usize,
    /// When the next summary may be written.
    next_summary: Instant,
    /// The damaged segments that the node's status lists.
    damaged: BTreeSet<u32>,
}

impl LogThread {
    fn new(
        files: LogFiles,
        requests: Receiver<LogRequest>,
        wake_ups: mpsc::Receiver<()>,
        shared: Arc<SharedLogState>,
        sizes: SnapshotSizes,
        volume: Arc<Volume>,
        sink: Arc<dyn Fn(LogEvent) + Send + Sync>,
    ) -> LogThread {
        let read = |path: PathBuf| std::fs::read(&path).ok().map(|contents| (path, contents));
        LogThread {
            start_files: [files.layout.boot(), files.layout.settings()].into_iter().filter_map(read).collect(),
            volume,
            next_summary: Instant::now() + SUMMARY_EVERY,
            damaged: files.store.damaged_segments().clone(),
            files,
            requests,
            wake_ups,
            shared,
            sizes,
            sink,
            queued: BTreeMap::new(),
            fetches: VecDeque::new(),
            last_group: GroupId(u16::MAX),
            dirty_since: None,
            shutdown: None,
            unmeasured: 0,
        }
    }

    fn run(mut self) -> Result<(), StorageError> {
        loop {
            self.receive()?;
            if self.shutdown == Some(Shutdown::Abrupt) {
                return Ok(());
            }
            if !self.queued.is_empty() {
                self.commit()?;
            }
            self.sync_if_due()?;
            // One at a time, so that a replica that reads its whole log does not delay the others' syncs.
            if let Some(fetch) = self.ready_fetch() {
                self.fetch(&fetch)?;
            }
            if self.shutdown.is_some() && self.queued.is_empty() && self.fetches.is_empty() {
                return self.close();
            }
            self.summarise_if_due();
            self.publish_damage();
        }
    }

    fn summarise_if_due(&mut self) {
        let store = &mut self.files.store;
        if store.is_summary_due() && Instant::now() >= self.next_summary {
            self.next_summary = Instant::now() + SUMMARY_EVERY;
            if !store.device().is_summarising()
                && let Some(summary) = store.take_summary()
            {
                store.device_mut().summarise(summary);
            }
        }
    }

    /// Passes new damage to the replicas, and keeps the node's status up to date.
    fn publish_damage(&mut self) {
        let LogFiles { store, layout, damage, .. } = &mut self.files;
        for (group, found) in store.take_damage() {
            (self.sink)(LogEvent::LogDamaged(group, found));
        }
        let current = store.damaged_segments();
        if *current != self.damaged {
            for segment in current.difference(&self.damaged) {
                damage.record_found(&layout.segment(*segment));
            }
            for segment in self.damaged.difference(current) {
                damage.record_repaired(&layout.segment(*segment));
            }
            self.damaged.clone_from(current);
        }
    }

    /// Repairs a file, or begins to. Returns its path, unless the damage is known or the file is no longer needed.
    fn repair(&mut self, file: DamagedFile) -> Result<Option<PathBuf>, StorageError> {
        let LogFiles { store, layout, damage, .. } = &mut self.files;
        if !store.report(file)? {
            return Ok(None);
        }
        let (path, is_still_damaged) = match file {
            DamagedFile::Segment(at) => (layout.segment(at.segment), store.damaged_segments().contains(&at.segment)),
            DamagedFile::Promises(group) => (layout.promise(group), false),
            DamagedFile::Summary => (layout.summary(), false),
        };
        damage.record_found(&path);
        if !is_still_damaged {
            damage.record_repaired(&path);
        }
        self.publish_damage();
        Ok(Some(path))
    }

    /// Repairs the files that another program has deleted or changed. Afterwards a restart finds every vote. Chosen
    /// entries that were lost are holes until the groups have taken their snapshots.
    fn inspect(&mut self) -> Result<(), StorageError> {
        self.volume.retry_until_written(|| restore_missing(&mut self.start_files))?;
        let LogFiles { store, metadata, damage, .. } = &mut self.files;
        if let Some(path) = metadata.changed_copy() {
            warn_of_change(&path);
            damage.record_found(&path);
            self.volume.retry_until_written(|| metadata.rewrite())?;
            damage.record_repaired(&path);
        }
        let current = store.position().segment;
        let first = current + 1 - store.segments();
        for file in store.device_mut().changed_files(first..=current) {
            if let Some(path) = self.repair(file)? {
                warn_of_change(&path);
            }
        }
        self.volume.fill_ballast();
        Ok(())
    }

    /// Takes all waiting requests. If there is nothing to do, it first waits to be woken.
    fn receive(&mut self) -> Result<(), StorageError> {
        if self.queued.is_empty() && self.fetches.is_empty() && self.shutdown.is_none() {
            match self.wait() {
                Ok(()) | Err(RecvTimeoutError::Timeout) => {}
                // All handles are gone without closing the log.
                Err(RecvTimeoutError::Disconnected) => self.shutdown = Some(Shutdown::Abrupt),
            }
        }
        while let Ok(request) = self.requests.try_recv() {
            self.on_request(request)?;
        }
        Ok(())
    }

    fn wait(&self) -> Result<(), RecvTimeoutError> {
        let sync = match (self.files.fsync, self.dirty_since) {
            (Fsync::Interval(span), Some(since)) => Some(since + Duration::from_micros(span.0)),
            _ => None,
        };
        match sync.into_iter().chain(self.files.store.is_summary_due().then_some(self.next_summary)).min() {
            Some(deadline) => self.wake_ups.recv_timeout(deadline.saturating_duration_since(Instant::now())),
            None => self.wake_ups.recv().map_err(|_| RecvTimeoutError::Disconnected),
        }
    }

    fn on_request(&mut self, request: LogRequest) -> Result<(), StorageError> {
        match request {
            LogRequest::Append(append) => self.queued.entry(append.group).or_default().push_back(append),
            LogRequest::Fetch(mut fetch) => {
                let queue = self.queued.get(&fetch.group);
                fetch.after = queue.and_then(|queue| queue.back()).map(|append| append.token);
                self.fetches.push_back(fetch);
            }
            LogRequest::CreateReplica(group, incarnation, done) => {
                self.files.store.add_groups(&[(group, incarnation)])?;
                self.dirty_since = None;
                // The caller is gone if the node stops.
                let _ = done.send(self.files.store.groups()[&group].recovered());
            }
            LogRequest::MoveAside { group, is_confirmed, done } => {
                let _ = done.send(self.move_aside(group, is_confirmed)?);
            }
            LogRequest::DeleteReplica(group, done) => {
                self.delete_replica(group)?;
                let _ = done.send(());
            }
            LogRequest::Inventory(done) => {
                _ = done.send(FileInventory::from_store(&self.files.store, self.files.owner))
            }
            LogRequest::Inspect => self.inspect()?,
            LogRequest::ReportDamage(file) => _ = self.repair(file)?,
            LogRequest::MapSaved if self.files.metadata.has_mirrors() => self.files.store.upgrade_format()?,
            LogRequest::MapSaved => {}
            LogRequest::Erase { now, period, is_urgent } => self.erase(now, period, is_urgent)?,
            LogRequest::Close => self.shutdown = self.shutdown.or(Some(Shutdown::Graceful)),
            #[cfg(test)]
            LogRequest::Crash => self.shutdown = Some(Shutdown::Abrupt),
        }
        Ok(())
    }

    fn erase(&mut self, now: Date, period: Span, is_urgent: bool) -> Result<(), StorageError> {
        let LogFiles { store, layout, .. } = &mut self.files;
        for group in store.erase(now, period, is_urgent)? {
            (self.sink)(LogEvent::SnapshotDue(group));
        }
        self.shared.counters.segments_used.store(store.segments().into(), Ordering::Relaxed);
        let age = LogAge { since: store.oldest_entry().unwrap_or(now), has_aside: aside::has_kept(layout) };
        *self.shared.age() = Some(age);
        Ok(())
    }

    /// Links the files of a replica. Returns their directory if it is to be kept.
    fn move_aside(&mut self, group: GroupId, is_confirmed: bool) -> Result<Option<PathBuf>, StorageError> {
        self.sync()?;
        let log = &self.files.store.groups()[&group];
        let end = self.files.store.position();
        let is_kept = !is_confirmed && !log.is_empty();
        let link = || aside::link(&self.files.layout, group, log, end, !is_kept);
        if is_kept {
            return self.volume.retry_until_written(link).map(Some);
        }
        // A full disk must not keep a replica whose space is needed.
        if let Err(error) = link() {
            tracing::warn!(%group, %error, "cannot move a replica aside; deleting it at once");
        }
        Ok(None)
    }

    /// Deletes a replica with its waiting requests, so that a later replica of the group gets none of their results.
    fn delete_replica(&mut self, group: GroupId) -> Result<(), StorageError> {
        let queued = self.queued.remove(&group).unwrap_or_default();
        self.shared.return_credit(queued.iter().map(|append| append.cost).sum());
        self.fetches.retain(|fetch| fetch.group != group);
        quarantine::forget(&self.files.layout, group)?;
        self.files.store.remove_group(group)?;
        self.dirty_since = None;
        self.shared.counters.segments_used.store(self.files.store.segments().into(), Ordering::Relaxed);
        Ok(())
    }

    /// Makes one batch as durable as configured, and reports it.
    fn commit(&mut self) -> Result<(), StorageError> {
        let mut tokens: BTreeMap<GroupId, PersistToken> = BTreeMap::new();
        let mut cost = 0;
        let segment = self.files.store.position().segment;
        while let Some(append) = self.next_append(cost) {
            cost += append.cost;
            count(&self.shared.counters.records, append.records.len() as u64);
            for record in &append.records {
                self.files.store.push(append.group, record)?;
            }
            let last = tokens.insert(append.group, append.token);
            assert!(last < Some(append.token), "the tokens of a group are ascending");
        }

        self.write()?;
        if self.files.fsync == Fsync::Always {
            self.sync()?;
        }
        // Promises are stored a second time, so that a damaged log tail cannot make a replica forget one.
        self.files.store.write_promise_copies(self.files.fsync == Fsync::Always)?;
        // Writes to a deleted segment succeed, but vanish with the process. Nothing is confirmed until that is
        // repaired.
        while !self.files.store.device().has_current_segment() {
            self.inspect()?;
        }

        self.files.store.prepare();
        let new_segments = self.files.store.position().segment - segment;
        count(&self.shared.counters.segments, u64::from(new_segments));
        self.shared.counters.segments_used.store(self.files.store.segments().into(), Ordering::Relaxed);
        self.shared.return_credit(cost);
        for (group, token) in tokens {
            (self.sink)(LogEvent::Persisted(group, token));
        }

        self.unmeasured += cost;
        if self.unmeasured >= BATCH_BYTES {
            self.unmeasured = 0;
            self.volume.measure();
        }
        let placement = *self.shared.placement();
        if let Some(group) =
            self.files.store.overdue(self.files.snapshot_every, |group| self.sizes.bytes(group), placement)
        {
            (self.sink)(LogEvent::SnapshotDue(group));
        }
        Ok(())
    }

    /// The next request for a batch that already has `batch` bytes. The groups take turns, so that none waits for
    /// another's backlog.
    fn next_append(&mut self, batch: usize) -> Option<AppendRequest> {
        let after = self.queued.range((std::ops::Bound::Excluded(self.last_group), std::ops::Bound::Unbounded)).next();
        let (&group, _) = after.or_else(|| self.queued.first_key_value())?;
        let queue = self.queued.get_mut(&group)?;
        if batch > 0 && batch + queue.front()?.cost > BATCH_BYTES {
            return None;
        }
        let append = queue.pop_front();
        if queue.is_empty() {
            self.queued.remove(&group);
        }
        self.last_group = group;
        append
    }

    /// Writes the pending records to the current segment.
    fn write(&mut self) -> Result<(), StorageError> {
        let bytes = self.files.store.write()?;
        count(&self.shared.counters.bytes, bytes as u64);
        if !self.files.store.is_synced() {
            self.dirty_since.get_or_insert_with(Instant::now);
        }
        Ok(())
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        self.files.store.sync()?;
        self.dirty_since = None;
        Ok(())
    }

    fn sync_if_due(&mut self) -> Result<(), StorageError> {
        match (self.files.fsync, self.dirty_since) {
            (Fsync::Interval(span), Some(since)) if since.elapsed() >= Duration::from_micros(span.0) => {
                self.files.store.sync_promises()?;
                self.sync()
            }
            _ => Ok(()),
        }
    }

    /// Takes the first fetch whose group has no earlier append left in the queue.
    fn ready_fetch(&mut self) -> Option<FetchRequest> {
        let next = |group: &GroupId| self.queued.get(group).and_then(VecDeque::front).map(|append| append.token);
        let ready = |fetch: &FetchRequest| next(&fetch.group).is_none_or(|next| Some(next) > fetch.after);
        let index = self.fetches.iter().position(ready)?;
        self.fetches.remove(index)
    }

    fn fetch(&mut self, fetch: &FetchRequest) -> Result<(), StorageError> {
        let entries = self.files.store.entries(fetch.group, (fetch.from, fetch.until), fetch.bytes)?;
        self.publish_damage();
        count(&self.shared.counters.fetches, 1);
        count(&self.shared.counters.fetched_entries, entries.len() as u64);
        (self.sink)(LogEvent::Fetched(fetch.group, fetch.from, entries));
        Ok(())
    }

    /// Closes the log gracefully, after everything queued is written.
    fn close(mut self) -> Result<(), StorageError> {
        let store = &mut self.files.store;
        store.close()?;
        if let Some(summary) = store.take_summary() {
            store.device_mut().summarise(summary);
        }
        store.device_mut().await_summary();
        // Everything is synced now, so a reboot can no longer lose writes.
        open::forget_boot(&self.files.layout)
    }
}

/// Writes the files that are missing. The others are read again, because an operator may edit a configuration.
fn restore_missing(start_files: &mut [(PathBuf, Vec<u8>)]) -> Result<(), StorageError> {
    for (path, contents) in start_files {
        match std::fs::read(&path) {
            Ok(present) => *contents = present,
            Err(error) if files::is_damage(&error) => {
                files::replace_file(path, contents)?;
                warn_of_change(path);
            }
            Err(_) => {}
        }
    }
    Ok(())
}
