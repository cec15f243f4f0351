//! Holds back the bytes of a connection as a long or narrow link does, for tests and measurements.
//!
//! The bytes stay in their [`Outbox`](super::writer::Outbox), and the line only counts how many of them may not be
//! written yet. So they keep their order, count against the usual budgets, and are lost with their connection.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use drachma_protocol::ids::NodeId;

use super::faults::Faults;

/// A narrow link passes the bytes of this time at once, so a long frame trickles in.
const PIECE_TIME: Duration = Duration::from_millis(5);
/// How late Tokio's timer may be. That would turn a round trip of 10 ms into one of 12.
const TIMER_SLACK: Duration = Duration::from_millis(2);

/// The bytes at the end of an outbox that have not crossed the link to a node yet.
pub(crate) struct DelayLine {
    faults: Arc<Faults>,
    to: NodeId,
    // How many times the link's latency applies.
    crossings: u32,
    // The bytes that wait for the latency to pass, and then for their turn on the link.
    queue: VecDeque<Chunk>,
    // The bytes whose turn it is. They come before those of the queue.
    piece: Option<Chunk>,
    held: usize,
}

#[derive(Clone, Copy)]
struct Chunk {
    due: Instant,
    bytes: usize,
}

impl DelayLine {
    /// The line of a link to a peer, which delays its own messages likewise.
    pub(super) fn one_way(faults: Arc<Faults>, to: NodeId) -> DelayLine {
        DelayLine { faults, to, crossings: 1, queue: VecDeque::new(), piece: None, held: 0 }
    }

    /// The line for the responses to another node's HTTP server. That is a client, which knows no faults, so the
    /// responses also take the time of its requests.
    pub(super) fn round_trip(faults: Arc<Faults>, to: NodeId) -> DelayLine {
        DelayLine { crossings: 2, ..DelayLine::one_way(faults, to) }
    }

    /// Counts bytes that were appended to the outbox.
    pub(super) fn push(&mut self, now: Instant, bytes: usize) {
        self.queue.push_back(Chunk { due: now + self.faults.latency(self.to) * self.crossings, bytes });
        self.held += bytes;
    }

    /// Releases the bytes that have crossed the link by now.
    pub(super) fn advance(&mut self, now: Instant) {
        loop {
            if let Some(piece) = self.piece.take_if(|piece| piece.due <= now) {
                self.held -= piece.bytes;
            }
            let Some(next) = self.queue.front_mut().filter(|next| self.piece.is_none() && next.due <= now) else {
                return;
            };
            let piece = match self.faults.bandwidth(self.to) {
                None => *next,
                Some(bandwidth) => {
                    let bytes_per_second = bandwidth.get() as f64;
                    let bytes = next.bytes.min((bytes_per_second * PIECE_TIME.as_secs_f64()).ceil() as usize);
                    let time = Duration::from_secs_f64(bytes as f64 / bytes_per_second);
                    // Counted from when the bytes were ready, so that a late timer costs no bandwidth.
                    Chunk { due: self.faults.occupy(self.to, next.due, time), bytes }
                }
            };
            next.bytes -= piece.bytes;
            self.queue.pop_front_if(|next| next.bytes == 0);
            self.piece = Some(piece);
        }
    }

    /// The number of bytes that may not be written yet.
    pub(super) fn held(&self) -> usize {
        self.held
    }

    /// When to advance it next; `None` if it holds nothing.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.piece.as_ref().or(self.queue.front()).map(|chunk| chunk.due)
    }

    pub(super) fn clear(&mut self) {
        self.queue = VecDeque::new();
        self.piece = None;
        self.held = 0;
    }
}

/// Sleeps with the precision of the operating system. A caller that gives up leaves a thread busy only briefly.
pub(super) async fn sleep_until(due: Instant) {
    if let Some(coarse) = due.saturating_duration_since(Instant::now()).checked_sub(TIMER_SLACK) {
        tokio::time::sleep(coarse).await;
    }
    let sleep = move || std::thread::sleep(due.saturating_duration_since(Instant::now()));
    // This only fails if the node stops.
    let _ = tokio::task::spawn_blocking(sleep).await;
}

#[cfg(test)]
mod tests {
    use drachma_protocol::message::faults::{FaultsCall, LinkFaults};
    use drachma_protocol::time::Span;

    use super::*;

    const PEER: NodeId = NodeId(2);

    fn faults(latency_millis: u64, bandwidth: u64) -> Arc<Faults> {
        let faults = Faults::new(Duration::ZERO);
        let link =
            LinkFaults { to: PEER, latency: Span::from_millis(latency_millis), bandwidth, ..LinkFaults::default() };
        faults.set(FaultsCall { links: vec![link], ..FaultsCall::default() });
        Arc::new(faults)
    }

    fn held_after(line: &mut DelayLine, start: Instant, millis: u64) -> usize {
        line.advance(start + Duration::from_millis(millis));
        line.held()
    }

    #[test]
    fn a_long_frame_trickles_in_after_the_latency_and_the_rest_passes_when_the_fault_ends() {
        let start = Instant::now();
        let faults = faults(50, 1_000_000);
        let mut line = DelayLine::one_way(faults.clone(), PEER);
        line.push(start, 400_000);
        let held = [49, 56, 151].map(|millis| held_after(&mut line, start, millis));
        assert_eq!(held, [400_000, 395_000, 300_000]);
        faults.set(FaultsCall::default());
        assert_eq!(held_after(&mut line, start, 156), 0);
        assert_eq!(line.deadline(), None);
    }

    #[test]
    fn the_connections_to_a_node_share_its_bandwidth_and_take_turns() {
        let start = Instant::now();
        let faults = faults(0, 1_000_000);
        let mut bulk = DelayLine::one_way(faults.clone(), PEER);
        let mut other = DelayLine::one_way(faults, PEER);
        bulk.push(start, 400_000);
        other.push(start, 10_000);
        for millis in 0..=21 {
            held_after(&mut bulk, start, millis);
            held_after(&mut other, start, millis);
        }
        assert_eq!([bulk.held(), other.held()], [390_000, 0]);
    }

    #[test]
    fn a_response_takes_the_whole_round_trip() {
        let start = Instant::now();
        let mut line = DelayLine::round_trip(faults(15, 0), PEER);
        line.push(start, 100);
        assert_eq!([29, 30].map(|millis| held_after(&mut line, start, millis)), [100, 0]);
    }
}
