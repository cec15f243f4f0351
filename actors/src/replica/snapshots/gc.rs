//! Decides when a replica [collects the garbage](drachma_ledger::Ledger::needs_gc) that moves leave in its history,
//! and how fast.
//!
//! A collection reads the whole history, so it waits until the group's moves have ended. Its tasks take at most half of
//! the time and [`RATE`] bytes per second. The files that they replace keep their space until a snapshot links the new
//! ones, so the collector asks for snapshots, and waits for them.

use drachma_ledger::Ledger;
use drachma_ledger::lsm::gc::GcStep;
use drachma_protocol::ids::{Epoch, GroupId};
use drachma_protocol::time::{Span, Time};

use crate::replica::common::Context;
use crate::role::{Effect, Event};

/// Maximum bytes per second that a collection reads and writes, on average.
const RATE: u64 = 64 << 20;
/// A collection begins when the group has had no move for this long.
const QUIET_PERIOD: Span = Span::from_millis(1_000);
/// A move may be paused indefinitely, so a collection waits at most this multiple of its estimated duration, and never
/// longer than [`LONGEST_WAIT`].
const WAIT_FACTOR: u64 = 100;
const LONGEST_WAIT: Span = Span::from_millis(600_000);
/// A move of accounts frees little space, so the collections that it causes are spaced by this multiple of their
/// estimated duration.
const COOLDOWN_FACTOR: u64 = 20;
/// The replaced bytes at which a collection waits for a snapshot, unless snapshots are larger or more frequent.
const REPLACED_LIMIT: u64 = 256 << 20;
/// Free space that is enough for the files of a batch.
const BATCH_SPACE: u64 = 32 << 20;

/// Schedules the garbage collection of a replica.
#[derive(Clone, Debug, Default)]
pub(super) struct GarbageCollector {
    /// The epoch and the owners of the shards at the last turn.
    epoch: Option<Epoch>,
    owners: Vec<GroupId>,
    /// The earliest time for the next collection.
    cooldown_until: Time,
    /// `None` if nothing waits to begin.
    waiting: Option<DueWork>,
    is_collecting: bool,
    task_started_at: Time,
    /// The earliest time for the next task.
    next_task_at: Time,
    /// The bytes that were replaced since the last snapshot was taken.
    replaced: u64,
    wake: Option<Time>,
}

/// Since when work has been due, and when the group last had a move.
#[derive(Clone, Copy, Debug)]
struct DueWork {
    since: Time,
    last_move: Time,
}

/// A snapshot that garbage collection asks for.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum SnapshotRequest {
    /// Moves have ended. A new snapshot frees the imported pieces in the log, and the departed rows in the last
    /// snapshot.
    AfterMoves,
    /// The collection has ended, and the last snapshot still holds this many bytes of replaced files.
    Collected(u64),
    /// The collection cannot continue until a snapshot frees the replaced files.
    Now,
}

impl GarbageCollector {
    /// Whether work is due or in progress.
    pub(super) fn is_busy(&self) -> bool {
        self.waiting.is_some() || self.is_collecting
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.wake
    }

    pub(super) fn on_timer(&mut self, cx: &mut Context<'_>) {
        cx.wake_if_due(&mut self.wake);
    }

    /// Skips the cooldown, because a whole shard or its copy has come or gone.
    pub(super) fn skip_cooldown(&mut self) {
        self.cooldown_until = Time(0);
    }

    /// A snapshot has captured the present files.
    pub(super) fn on_snapshot(&mut self) {
        self.replaced = 0;
    }

    /// Starts or continues a collection if one is due. `snapshot` is the size of the last snapshot in bytes.
    pub(super) fn advance(
        &mut self,
        ledger: &mut Ledger,
        snapshot: u64,
        cx: &mut Context<'_>,
    ) -> Option<SnapshotRequest> {
        let now = cx.common.now;
        let map = ledger.view().map();
        let before = self.epoch.replace(map.epoch);
        if before != Some(map.epoch) && self.owners != map.owners {
            self.owners.clone_from(&map.owners);
            self.skip_cooldown();
        }
        let has_moved = before.is_some_and(|before| before != map.epoch);
        if has_moved || (!self.is_busy() && ledger.needs_gc()) {
            self.on_move(now);
        }

        self.wake = None;
        if !self.is_collecting {
            if self.waiting.is_some() && ledger.has_moves() {
                self.on_move(now);
            }
            if !self.has_waited(ledger.files().rows(), now) {
                return None;
            }
            if !ledger.needs_gc() {
                return Some(SnapshotRequest::AfterMoves);
            }
            ledger.begin_gc();
            self.is_collecting = true;
        }
        self.collect(ledger, snapshot, cx)
    }

    fn on_move(&mut self, now: Time) {
        self.waiting.get_or_insert(DueWork { since: now, last_move: now }).last_move = now;
    }

    /// Whether work was due, and may begin now. `rows` are those of the history.
    fn has_waited(&mut self, rows: u64, now: Time) -> bool {
        let Some(DueWork { since, last_move }) = self.waiting else { return false };
        let duration = rows.saturating_mul(64 * 1_000_000) / RATE; // A row has about 64 bytes.
        let at = (last_move + QUIET_PERIOD).min(since + Span(duration.saturating_mul(WAIT_FACTOR)).min(LONGEST_WAIT));
        self.wake = Some(at.max(self.cooldown_until)).filter(|at| now < *at);
        if self.wake.is_none() {
            self.waiting = None;
            self.cooldown_until = now + Span(duration.saturating_mul(COOLDOWN_FACTOR));
        }
        self.wake.is_none()
    }

    fn collect(&mut self, ledger: &mut Ledger, snapshot: u64, cx: &mut Context<'_>) -> Option<SnapshotRequest> {
        let now = cx.common.now;
        let disk = cx.common.disk;
        // Half of the reserve, because garbage collection is what relieves a full disk.
        let space = disk.free.saturating_sub(disk.reserve / 2);
        let limit = cx.common.config.snapshot_every.min(REPLACED_LIMIT).max(snapshot);
        loop {
            if self.replaced >= limit || space < BATCH_SPACE {
                return (self.replaced > 0).then_some(SnapshotRequest::Now);
            }
            if now < self.next_task_at {
                self.wake = Some(self.next_task_at);
                return None;
            }
            match ledger.gc_step(space) {
                Some(GcStep::Wait) => return None,
                Some(GcStep::Run(task)) => {
                    self.task_started_at = now;
                    cx.effects.trace(Event::GarbageCollection, String::new);
                    cx.effects.push(Effect::RunTask(task));
                    return None;
                }
                Some(GcStep::Ended(cost)) => {
                    self.replaced += cost.replaced;
                    let by_rate = self.task_started_at + Span(cost.io_bytes.saturating_mul(1_000_000) / RATE);
                    self.next_task_at = by_rate.max(now + now.since(self.task_started_at));
                }
                None => {
                    self.is_collecting = false;
                    cx.effects.notice(
                        Event::GarbageCollected,
                        format!("the history has {} bytes", ledger.files().disk_bytes()),
                    );
                    // More rows may have become garbage meanwhile.
                    cx.effects.push(Effect::Continue);
                    return Some(SnapshotRequest::Collected(self.replaced));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A history whose collection takes 64 s.
    const ROWS: u64 = 1 << 26;

    /// The seconds at which collections begin in an hour, if a move ends every ten seconds.
    fn collection_starts(is_of_shards: bool) -> Vec<u64> {
        let mut collector = GarbageCollector::default();
        let mut begun = Vec::new();
        for second in 0..3_600_u64 {
            let now = Time(second * 1_000_000);
            if second.is_multiple_of(10) {
                collector.on_move(now);
                if is_of_shards {
                    collector.skip_cooldown();
                }
            }
            if collector.has_waited(ROWS, now) {
                begun.push(second);
            }
        }
        begun
    }

    #[test]
    fn moves_of_accounts_share_collections_and_those_of_shards_need_no_cooldown() {
        // The cooldown is 20 times 64 s.
        assert_eq!(collection_starts(false), [1, 1_281, 2_561]);
        assert_eq!(collection_starts(true)[..3], [1, 11, 21]);
    }
}
