//! Detects that a peer's bytes arrive more slowly than they were sent.
//!
//! A sender writes whole frames, so a read that ends within a frame shows that more is on its way. A
//! [backlog](drachma_actors::role::Backlog) lasts for as long as every read ends like that.

use drachma_actors::role::BACKLOG_INTERVAL;
use drachma_protocol::delay::MAX_TIMEOUT;
use drachma_protocol::time::{Span, Time};

/// The longest pause that the length of a backlog excuses. Pauses of a round trip are excused in any case.
const MAX_RECOVERY: Span = Span::from_millis(1_000);

/// Decides when to report the backlog of an inbound connection.
#[derive(Debug, Default)]
pub(super) struct BacklogWatch {
    round_trip: Span,
    current: Option<CurrentBacklog>,
}

#[derive(Clone, Copy, Debug)]
struct CurrentBacklog {
    since: Time,
    last_read: Time,
    next_report: Time,
}

impl BacklogWatch {
    /// Sets an upper bound of the round trip, as the peer has measured it.
    pub(super) fn set_round_trip(&mut self, round_trip: Span) {
        self.round_trip = round_trip.min(MAX_TIMEOUT);
    }

    /// Records a read that has ended between two frames.
    pub(super) fn on_drained(&mut self) {
        self.current = None;
    }

    /// Records a read that has ended within a frame.
    pub(super) fn on_partial_read(&mut self, now: Time) {
        let begun = CurrentBacklog { since: now, last_read: now, next_report: now + BACKLOG_INTERVAL };
        self.current.get_or_insert(begun).last_read = now;
    }

    /// When the next report is due; `None` if there is no backlog, or it makes no progress.
    pub(super) fn deadline(&self) -> Option<Time> {
        let current = self.current?;
        // TCP pauses for a round trip while its window grows, and for longer when a full queue has dropped packets. A
        // sender that dies within a frame on a fast network gets neither allowance, so its failover is not delayed.
        let recovery = current.last_read.since(current.since).min(MAX_RECOVERY);
        Some(current.next_report).filter(|at| *at <= current.last_read + self.round_trip.max(recovery))
    }

    /// When the backlog began, if a report is due now.
    pub(super) fn take_report(&mut self, now: Time) -> Option<Time> {
        self.deadline().filter(|at| *at <= now)?;
        let current = self.current.as_mut()?;
        current.next_report = now + BACKLOG_INTERVAL;
        Some(current.since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The times of the reports, if reads end within a frame at these times. All are in milliseconds.
    fn reports(round_trip: u64, reads: &[u64]) -> Vec<u64> {
        let mut watch = BacklogWatch::default();
        watch.set_round_trip(Span::from_millis(round_trip));
        let mut reports = Vec::new();
        for millis in 0..20_000 {
            let now = Time(millis * 1_000);
            if reads.contains(&millis) {
                watch.on_partial_read(now);
            }
            if let Some(since) = watch.take_report(now) {
                assert_eq!(since, Time(reads[0] * 1_000));
                reports.push(millis);
            }
        }
        reports
    }

    #[test]
    fn a_sender_that_dies_on_a_fast_network_has_no_backlog() {
        assert_eq!(reports(2, &[0, 1, 2, 5]), [0; 0]);
    }

    #[test]
    fn reports_bridge_the_pauses_of_slow_start() {
        assert_eq!(reports(180, &[0, 120]), [50, 100, 150, 200, 250, 300]);
    }

    #[test]
    fn reports_end_after_the_last_byte_whatever_the_peer_claims() {
        let steady: Vec<u64> = (0..=5_000).step_by(10).collect();
        assert_eq!(reports(2, &steady).last(), Some(&6_000));
        assert_eq!(reports(u64::MAX / 1_000, &[0]).last(), Some(&MAX_TIMEOUT.as_millis()));
    }

    #[test]
    fn a_read_that_ends_between_frames_ends_the_backlog() {
        let mut watch = BacklogWatch::default();
        watch.set_round_trip(MAX_TIMEOUT);
        watch.on_partial_read(Time(0));
        watch.on_drained();
        assert_eq!(watch.deadline(), None);
    }
}
