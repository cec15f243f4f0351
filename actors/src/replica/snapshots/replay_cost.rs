//! Estimates the processor time that a restart would spend on the log, so that a snapshot can bound it.
//!
//! Bytes are a poor measure: a megabyte of named payments takes several times as long as one of raw transfers. The
//! estimates are nanoseconds of a slow core, for all threads together. They come from counts, not from a clock, and
//! only decide when this replica takes a snapshot.
//!
//! A snapshot has to repeat the flushed rows whose ids are not in a run yet, which can be most of its cost. So within
//! the last third of the limit, it is taken as soon as a new run is written.

use drachma_ledger::Ledger;
use drachma_ledger::snapshot::HistoryLog;

/// Reading, checking and decoding a byte of an entry.
const ENTRY_BYTE: u64 = 6;
/// A step of applying, whether or not it changes anything.
const STEP: u64 = 600;
/// Encoding and writing a byte of the accounts, keys and holds into a snapshot.
const STATE_BYTE: u64 = 12;
/// The bytes of an open hold in a snapshot, about.
const HOLD_BYTES: u64 = 128;
/// Linking a history file for a snapshot, checking the link, and deleting the previous one.
const LINK: u64 = 40_000;

/// The replay at which a snapshot is due at the latest.
const REPLAY_LIMIT: u64 = 4_000_000_000;
/// The default bytes of log between two snapshots. A higher setting raises the limit in proportion.
const DEFAULT_INTERVAL: u64 = 256 << 20;
/// The limit is at least this many times a snapshot's cost, so that a large state does not make payments dear.
const MIN_GAIN: u64 = 20;

/// The cost of the entries since the last snapshot, and of that snapshot.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ReplayCost {
    entries: u64,
    /// Unknown after another replica's snapshot was installed.
    snapshot: u64,
    /// The value of `entries` when the last run was written.
    at_last_run: u64,
    unlinked_batches: usize,
}

/// A replica's place in the order in which the voters take their snapshots. The leader comes last.
#[derive(Clone, Copy)]
pub(super) struct Turn {
    pub(super) position: usize,
    pub(super) replicas: usize,
}

impl ReplayCost {
    /// Counts the bytes of an entry.
    pub(super) fn on_entry(&mut self, bytes: usize) {
        self.entries = self.entries.saturating_add(bytes as u64 * ENTRY_BYTE);
    }

    /// Counts the last call of [`Ledger::apply`]. `rows_before` was [`of_rows`] before it.
    pub(super) fn on_slice(&mut self, ledger: &Ledger, rows_before: u64) {
        let rows = of_rows(ledger).saturating_sub(rows_before);
        self.entries = self.entries.saturating_add(rows + ledger.last_work() as u64 * STEP);
    }

    /// Takes the number of flushed batches that a snapshot would repeat, after a storage task.
    pub(super) fn on_task_done(&mut self, unlinked_batches: usize) {
        // Single batches come and go all the time.
        if unlinked_batches + 1 < self.unlinked_batches {
            self.at_last_run = self.entries;
        }
        self.unlinked_batches = unlinked_batches;
    }

    /// The cost right after a snapshot of this state.
    pub(super) fn after_snapshot(ledger: &Ledger) -> ReplayCost {
        let used = ledger.view().used();
        let bytes = used.disk_bytes() + used.holds * HOLD_BYTES;
        ReplayCost { snapshot: bytes * STATE_BYTE + ledger.files().count() * LINK, ..ReplayCost::default() }
    }

    /// Whether a snapshot is due. The last replica in turn goes up to the limit, and the others stop a little earlier.
    /// `every` is the setting for the bytes of log.
    pub(super) fn is_due(self, every: u64, Turn { position, replicas }: Turn) -> bool {
        let configured = every.saturating_mul(REPLAY_LIMIT / DEFAULT_INTERVAL).max(REPLAY_LIMIT);
        let limit = configured.max(self.snapshot.saturating_mul(MIN_GAIN));
        let later_turns = (replicas - 1 - position) as u64;
        let head_start = limit / (8 * replicas as u64) * later_turns;
        self.entries >= limit - head_start || self.at_last_run >= limit / 3 * 2 - head_start
    }
}

/// The cost of making, indexing and flushing all rows of the history.
pub(super) fn of_rows(ledger: &Ledger) -> u64 {
    let rows = |log| ledger.files().rows_in(log);
    // A record also stands for decoding and checking its transaction, and for hashing the names.
    rows(HistoryLog::Posted) * 1_000
        + rows(HistoryLog::Ids) * 3_000
        + rows(HistoryLog::Balances) * 1_500
        + rows(HistoryLog::Transitions) * 3_000
        + rows(HistoryLog::Records) * 18_000
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALONE: Turn = Turn { position: 0, replicas: 1 };

    fn after(entries: u64) -> ReplayCost {
        ReplayCost { entries, ..ReplayCost::default() }
    }

    #[test]
    fn near_the_limit_a_snapshot_follows_a_new_run() {
        for (entries, expected) in [(REPLAY_LIMIT / 2, false), (REPLAY_LIMIT / 4 * 3, true)] {
            let mut cost = after(entries);
            let due = [8, 7, 8, 1].map(|unlinked_batches| {
                cost.on_task_done(unlinked_batches);
                cost.is_due(DEFAULT_INTERVAL, ALONE)
            });
            assert_eq!(due, [false, false, false, expected]);
        }
    }

    #[test]
    fn no_replica_waits_beyond_the_limit_and_the_leader_comes_last() {
        let due =
            |entries| [0, 1, 2].map(|position| after(entries).is_due(DEFAULT_INTERVAL, Turn { position, replicas: 3 }));
        assert_eq!(due(REPLAY_LIMIT / 4 * 3), [false; 3]);
        assert_eq!(due(REPLAY_LIMIT - 1), [true, true, false]);
        assert_eq!(due(REPLAY_LIMIT), [true; 3]);
    }

    #[test]
    fn costly_snapshots_and_a_higher_setting_raise_the_limit() {
        let cost = after(REPLAY_LIMIT);
        assert_eq!([1, 2 * DEFAULT_INTERVAL, u64::MAX].map(|every| cost.is_due(every, ALONE)), [true, false, false]);

        let snapshot = 100_000 * LINK;
        assert!(!ReplayCost { snapshot, ..cost }.is_due(DEFAULT_INTERVAL, ALONE));
        assert!(ReplayCost { snapshot, ..after(snapshot * MIN_GAIN) }.is_due(DEFAULT_INTERVAL, ALONE));
    }
}
