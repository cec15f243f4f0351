//! How long ago a backup was last current.
//!
//! Each object records when, by its writer's clock, the backup had everything that all groups had acknowledged. The
//! ledger's own dates cannot tell that: those of an idle group stand still, and after a wrong clock they lie ahead, and
//! would look fresh long after the writer has died. They are only used where no writer's time is usable, as in a backup
//! of 0.4.0 or of a recovery.

use std::time::Duration;

use drachma_ledger::backup::chain::BackupTip;
use drachma_protocol::time::{Date, Span};

use crate::Backup;

/// How far another machine's clock may be ahead of this one's.
const CLOCK_TOLERANCE: Span = Span::from_millis(300_000);

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum BackupAge {
    /// The backup has everything that was acknowledged before `end`, which was `age` ago. For the result of a recovery,
    /// that is only its latest date, and its report says what may be missing.
    Known { end: Date, age: Duration },
    /// Its end is dated in the future, so it may have any age.
    Future(Date),
    /// No run has stored any change.
    Empty,
}

impl BackupAge {
    fn at(now: Date, current_at: Option<Date>, tip: &BackupTip) -> BackupAge {
        // Until a writer has caught up, only the timestamps show how far it has come.
        let dated = if tip.complete > Date(0) { tip.complete } else { Date(tip.end.0 / 1000) };
        let ends = || current_at.into_iter().chain([dated]).filter(|end| *end > Date(0));
        match ends().find(|end| *end <= now + CLOCK_TOLERANCE) {
            Some(end) => BackupAge::Known { end, age: Duration::from_micros(now.0.saturating_sub(end.0)) },
            None => ends().min().map_or(BackupAge::Empty, BackupAge::Future),
        }
    }

    /// Whether the backup is known to be at most this old.
    pub fn is_within(self, limit: Duration) -> bool {
        matches!(self, BackupAge::Known { age, .. } if age <= limit)
    }
}

impl Backup {
    /// Its age by this machine's clock.
    pub fn age(&self) -> BackupAge {
        BackupAge::at(Date(drachma_formats::date::now()), self.last.current_at, &self.last.tip)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);

    fn day(number: u64) -> Date {
        Date(number * 86_400_000_000)
    }

    /// The age on day 100. `complete` is the earliest date of any group, and the timestamps have reached `end`.
    fn age(current_at: Option<u64>, complete: u64, end: u64) -> BackupAge {
        let tip = BackupTip { complete: day(complete), end: day(end).into(), ..BackupTip::EMPTY };
        BackupAge::at(day(100), current_at.map(day), &tip)
    }

    fn known(end: u32) -> BackupAge {
        BackupAge::Known { end: day(end.into()), age: DAY * (100 - end) }
    }

    #[test]
    fn the_backup_of_an_idle_cluster_is_as_old_as_its_last_run() {
        assert_eq!(age(Some(100), 10, 10), known(100));
        assert!(known(99).is_within(DAY) && !known(98).is_within(DAY));
    }

    #[test]
    fn dates_that_lie_ahead_do_not_hide_a_dead_writer() {
        assert_eq!(age(Some(10), 400, 400), known(10));
        assert_eq!(age(Some(10), 100, 100), known(10), "nor when their day has come");
        assert_eq!(age(Some(400), 10, 10), known(10), "nor does the writer's own clock");
    }

    #[test]
    fn without_a_writers_time_the_stalest_group_counts() {
        assert_eq!(age(None, 10, 100), known(10));
        assert_eq!(age(None, 0, 10), known(10), "an unfinished first run");
    }

    #[test]
    fn an_unknown_age_is_within_no_limit() {
        let empty = BackupAge::at(day(100), None, &BackupTip::EMPTY);
        assert_eq!([age(None, 400, 400), empty], [BackupAge::Future(day(400)), BackupAge::Empty]);
        assert!(!age(Some(400), 400, 400).is_within(Duration::MAX) && !empty.is_within(Duration::MAX));

        let slightly_ahead = day(100) + CLOCK_TOLERANCE;
        assert!(BackupAge::at(day(100), Some(slightly_ahead), &BackupTip::EMPTY).is_within(Duration::ZERO));
    }
}
