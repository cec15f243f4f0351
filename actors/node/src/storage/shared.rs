//! State shared by the log thread and its handles: requests, credit and counters.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::SyncSender;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use crossbeam_channel::Sender;
use drachma_ledger::scrub::FileInventory;
use drachma_ledger::wal::store::DamagedFile;
use drachma_protocol::durable::PersistToken;
use drachma_protocol::ids::{GroupId, Incarnation, Slot};
use drachma_protocol::log::record::{RecoveredLog, WalRecord};
use drachma_protocol::time::{Date, Span};

use super::{LogAge, LogClosed};
use crate::process::locked;

/// Maximum number of bytes that are queued or being written. Each append takes credit for its size until it is
/// persisted.
pub(super) const CREDIT: usize = 16 << 20;

pub(super) enum LogRequest {
    Append(AppendRequest),
    Fetch(FetchRequest),
    /// Create an empty replica; the channel gets its state when that is durable.
    CreateReplica(GroupId, Incarnation, Sender<RecoveredLog>),
    /// Move a replica aside by hard-linking its files. The channel gets the directory of the links, if that is to be
    /// kept.
    MoveAside {
        group: GroupId,
        is_confirmed: bool,
        done: Sender<Option<PathBuf>>,
    },
    /// Delete a replica; the channel gets a value when that is durable.
    DeleteReplica(GroupId, Sender<()>),
    /// List the files that the log needs.
    Inventory(Sender<FileInventory>),
    /// Repair the files that another program has deleted or changed.
    Inspect,
    ReportDamage(DamagedFile),
    /// Check whether the node writes mirrors and a summary now.
    MapSaved,
    /// Take a step of erasure, and note the age of the log.
    Erase {
        now: Date,
        period: Span,
        is_urgent: bool,
    },
    Close,
    /// Ends the thread; for the files this is like a crash.
    #[cfg(test)]
    Crash,
}

/// The sending side of the log thread's queue.
#[derive(Clone)]
pub(super) struct LogQueue {
    pub(super) requests: Sender<LogRequest>,
    /// An idle thread waits for this instead of the requests, so that it can get several of them at once. The standard
    /// library's channel also does not spin before it sleeps.
    pub(super) wake_ups: SyncSender<()>,
}

impl LogQueue {
    /// Queues a request, and wakes the thread.
    pub(super) fn send(&self, request: LogRequest) -> Result<(), LogClosed> {
        self.requests.send(request).map_err(|_| LogClosed)?;
        self.wake();
        Ok(())
    }

    pub(super) fn wake(&self) {
        // This only fails if a wake-up is pending, or the thread has ended.
        let _ = self.wake_ups.try_send(());
    }
}

/// Records to make durable.
pub(super) struct AppendRequest {
    pub(super) group: GroupId,
    pub(super) token: PersistToken,
    pub(super) records: Vec<WalRecord>,
    /// The credit taken for them.
    pub(super) cost: usize,
}

pub(super) struct FetchRequest {
    pub(super) group: GroupId,
    pub(super) from: Slot,
    pub(super) until: Slot,
    pub(super) bytes: usize,
    /// The group's last append queued before, which must be written first.
    pub(super) after: Option<PersistToken>,
}

/// State shared by the thread and its handles.
#[derive(Default)]
pub(super) struct SharedLogState {
    outstanding: AtomicUsize,
    /// The number of times that credit was returned.
    pub(super) batches: AtomicU64,
    pub(super) counters: LogCounters,
    pub(super) syncs: DurationHistogram,
    /// The injected minimum duration of a sync.
    pub(super) min_sync_micros: AtomicU64,
    /// The placement group in the node's cluster map.
    placement: Mutex<Option<GroupId>>,
    age: Mutex<Option<LogAge>>,
}

/// The upper bounds of the buckets of [`DurationHistogram`], in microseconds.
const BOUNDS: [u64; 12] = [50, 100, 200, 400, 800, 1_600, 3_200, 6_400, 12_800, 51_200, 204_800, 1_638_400];

#[derive(Default)]
pub(super) struct DurationHistogram([AtomicU64; BOUNDS.len()]);

impl DurationHistogram {
    /// Counts a duration in microseconds. Those above the last bound are in no bucket.
    pub(super) fn add(&self, micros: u64) {
        if let Some(bucket) = BOUNDS.iter().position(|bound| micros <= *bound) {
            count(&self.0[bucket], 1);
        }
    }

    /// The upper bound of each bucket in microseconds, with the number of durations up to it and above the previous
    /// one.
    pub(super) fn counts(&self) -> Vec<(u64, u64)> {
        let counts = self.0.iter().map(|count| count.load(Ordering::Relaxed));
        BOUNDS.into_iter().zip(counts).collect()
    }
}

#[derive(Default)]
pub(super) struct LogCounters {
    pub(super) syncs: AtomicU64,
    pub(super) sync_micros: AtomicU64,
    pub(super) records: AtomicU64,
    pub(super) bytes: AtomicU64,
    pub(super) segments: AtomicU64,
    /// The number of segments in use. All other counters only grow.
    pub(super) segments_used: AtomicU64,
    pub(super) segment_micros: AtomicU64,
    pub(super) fetches: AtomicU64,
    pub(super) fetched_entries: AtomicU64,
    pub(super) refused: AtomicU64,
}

impl LogCounters {
    /// All counters by name; times in microseconds.
    pub(super) fn by_name(&self) -> Vec<(&'static str, u64)> {
        let all = [
            ("log_syncs", &self.syncs),
            ("log_sync_us", &self.sync_micros),
            ("log_records", &self.records),
            ("log_bytes", &self.bytes),
            ("log_segments", &self.segments),
            ("log_segments_used", &self.segments_used),
            ("log_segment_us", &self.segment_micros),
            ("log_fetches", &self.fetches),
            ("log_fetched_entries", &self.fetched_entries),
            ("log_refused", &self.refused),
        ];
        all.into_iter().map(|(name, counter)| (name, counter.load(Ordering::Relaxed))).collect()
    }
}

/// Adds to a counter. Relaxed, because nothing depends on its order.
pub(super) fn count(counter: &AtomicU64, by: u64) {
    counter.fetch_add(by, Ordering::Relaxed);
}

impl SharedLogState {
    /// The placement group in the node's cluster map.
    pub(super) fn placement(&self) -> MutexGuard<'_, Option<GroupId>> {
        locked(&self.placement)
    }

    /// The age of the log after the last step of erasure.
    pub(super) fn age(&self) -> MutexGuard<'_, Option<LogAge>> {
        locked(&self.age)
    }

    /// Sleeps until a sync that has just ended has taken its injected minimum time.
    pub(super) fn prolong_sync(&self, begun: Instant) {
        let minimum = Duration::from_micros(self.min_sync_micros.load(Ordering::Relaxed));
        if !minimum.is_zero() {
            std::thread::sleep(minimum.saturating_sub(begun.elapsed()));
        }
    }

    /// Takes credit. A request of any size is accepted if no other is in progress.
    pub(super) fn take_credit(&self, cost: usize) -> bool {
        let take = |taken: usize| (taken == 0 || taken + cost <= CREDIT).then_some(taken + cost);
        self.outstanding.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok()
    }

    /// The number of bytes that can still be queued.
    pub(super) fn credit(&self) -> usize {
        CREDIT.saturating_sub(self.outstanding.load(Ordering::Relaxed))
    }

    pub(super) fn return_credit(&self, cost: usize) {
        let outstanding = self.outstanding.fetch_sub(cost, Ordering::Relaxed);
        assert!(outstanding >= cost, "more credit is returned than was taken");
        count(&self.batches, 1);
    }
}
