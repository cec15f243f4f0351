//! Measures the path to the target of a move, and derives the move's window and timeouts from it.
//!
//! A *trip* lasts from sending a piece until the target acknowledges it: a round trip between the leaders, and a commit
//! in the target's log. The shortest trip shows the distance. Longer ones also show a queue, in a link or in that log.

use drachma_protocol::delay::{DelayEstimate, MAX_TIMEOUT};
use drachma_protocol::time::Span;

/// Maximum number of unacknowledged pieces, besides those that a long path holds.
const WINDOW: u64 = 16;
/// Maximum number of pieces for a long path. With [`WINDOW`], they fill half of a link's buffer.
const PATH_LIMIT: u64 = 112;
/// The pieces for a long path before the first acknowledgement.
const FIRST_PATH_PIECES: u64 = 3;
/// The usual size of a piece in bytes.
const PIECE_BYTES: u64 = 32 * 1024;

/// While the copy keeps up with the writes it is *gentle*: on a short path its window, in pieces, is the ordered rate in
/// bytes per second divided by this. The target's own clients wait behind the pieces in its log, and a small window
/// slows the copy down whenever the target is busy.
const RATE_PER_PIECE: u64 = 16 << 20;

/// A trip that exceeds one and a half times the shortest by this much shrinks the window. Payments wait in the same
/// queues.
const TARGET_DELAY: Span = Span::from_millis(100);

#[derive(Clone, Copy, Debug)]
pub(super) struct Path {
    trip: DelayEstimate,
    shortest_trip: Option<Span>,
    /// The pieces that the path holds without a queue.
    capacity: u64,
}

impl Default for Path {
    fn default() -> Path {
        Path { trip: DelayEstimate::default(), shortest_trip: None, capacity: FIRST_PATH_PIECES }
    }
}

impl Path {
    /// Records the trip of a piece that was sent once.
    pub(super) fn on_acknowledged(&mut self, took: Span, bytes_per_second: u64) {
        self.record(took);
        let has_queue = took.0 > self.trips(3).0 / 2 + TARGET_DELAY.0;
        let used = self.pieces_on_the_way(bytes_per_second);
        self.capacity = if has_queue { used.saturating_sub(1) } else { self.capacity.max(used + 1) };
    }

    /// Records the trip of an offer or a piece.
    pub(super) fn record(&mut self, took: Span) {
        self.trip.record(took);
        self.shortest_trip = Some(self.shortest_trip.unwrap_or(MAX_TIMEOUT).min(took));
    }

    /// The least time for this many trips; zero before the first measurement.
    pub(super) fn trips(&self, count: u64) -> Span {
        Span(self.shortest_trip.unwrap_or_default().0.saturating_mul(count))
    }

    /// How long to wait for a response before asking for it.
    pub(super) fn timeout(&self, floor: Span) -> Span {
        self.trip.timeout(floor)
    }

    /// The pieces that this rate sends in one and a half trips, as far as the path holds them.
    fn pieces_on_the_way(&self, bytes_per_second: u64) -> u64 {
        let bytes = bytes_per_second.saturating_mul(self.trips(3).0 / 2) / 1_000_000;
        (bytes / PIECE_BYTES).min(self.capacity).min(PATH_LIMIT)
    }

    /// The window of a copy that keeps up with the writes.
    pub(super) fn gentle_window(&self, bytes_per_second: u64) -> u64 {
        (bytes_per_second / RATE_PER_PIECE).clamp(1, WINDOW) + self.pieces_on_the_way(bytes_per_second)
    }

    /// The window of a copy that must go as fast as it can.
    pub(super) fn full_window(&self, bytes_per_second: u64) -> u64 {
        WINDOW + self.pieces_on_the_way(bytes_per_second)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RATE: u64 = 4 << 20;

    fn window_after(path: &mut Path, trip_millis: u64) -> u64 {
        for _ in 0..200 {
            path.on_acknowledged(Span::from_millis(trip_millis), RATE);
        }
        path.gentle_window(RATE)
    }

    #[test]
    fn the_window_is_the_rate_times_the_trip_unless_a_queue_grows() {
        assert_eq!(window_after(&mut Path::default(), 2), 1);
        assert_eq!(window_after(&mut Path::default(), 2_000), 1 + PATH_LIMIT);
        let mut path = Path::default();
        assert_eq!(window_after(&mut path, 250), 49);
        assert_eq!(window_after(&mut path, 600), 1);
        assert_eq!(window_after(&mut path, 250), 49);
    }
}
