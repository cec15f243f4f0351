//! Flow control for everything that a replica fetches from another: entries, snapshots, files and rows.
//!
//! A replica has one request in flight, and chooses the size of the response. The source [announces](send_response) a
//! large response just before it. So the replica measures two times: the *wait* until the response begins, which is a
//! round trip and a read from the disk, and the time that the link needs for its bytes. It asks for as much as the link
//! carries in two waits. That keeps the link busy for two thirds of the time, and bounds the delay of the heartbeats and
//! payments that queue behind a response. TCP's slow start makes a link look narrow at first, so the size at least
//! doubles until a response has taken too long.
//!
//! A late response is not requested again. The replica sends a small *probe*, whose echo travels behind the response.
//! Only an echo that arrives first shows that the request or its response is lost. A source that sends nothing at all
//! for longer than its measured waits explain is *silent*, and another may replace it.
//!
//! Only speed depends on all this. If a network reorders messages, a response may be sent twice.

use drachma_protocol::delay::{DelayEstimate, MAX_TIMEOUT};
use drachma_protocol::ids::NodeId;
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::paxos::FlowSignal;
use drachma_protocol::time::{Span, Time};

use super::common::Context;

/// The time between two probes. It needs no backoff, because a probe is smaller and rarer than a heartbeat.
pub(super) const PROBE_INTERVAL: Span = Span::from_millis(100);
/// How long a response may occupy the link in addition to two waits, and how long a source may spend on reading one.
pub(super) const TARGET_DELAY: Span = Span::from_millis(100);
/// The size of the first response from a source, and the least. A link of 2 Mbit/s needs a quarter of a second for it.
pub(super) const MIN_BYTES: u64 = 64 * 1024;
/// Maximum size of a response. It leaves room in a frame for one more chunk of a snapshot.
pub(super) const MAX_BYTES: u64 = 3 * 1024 * 1024;
/// Smaller responses are not announced.
const ANNOUNCED_BYTES: u64 = MIN_BYTES / 4;
/// A request asks for at most this many times the bytes of the last response, which may take as many times as long as
/// expected.
const GROWTH: u64 = 4;
/// The longest wait for the bytes of one response. A link of 1 Mbit/s needs it for the largest entry.
const LONGEST_RESPONSE: Span = Span(4 * MAX_TIMEOUT.0);

/// Sends a response with this many bytes of content.
pub(super) fn send_response(node: NodeId, response: PaxosMessage, bytes: usize, cx: &mut Context<'_>) {
    if bytes as u64 >= ANNOUNCED_BYTES {
        cx.send(node, PaxosMessage::Flow(FlowSignal::Sending(bytes as u64)));
    }
    cx.send(node, response);
}

pub(super) fn send_probe(node: NodeId, cx: &mut Context<'_>) {
    cx.send(node, PaxosMessage::Flow(FlowSignal::Probe(cx.common.now)));
}

/// A sequence of requests, and what their responses have shown of the link.
#[derive(Clone, Debug, Default)]
pub(super) struct Flow {
    wait: DelayEstimate,
    link: Option<Link>,
    request: Option<Request>,
}

/// The link from the source of the last request.
#[derive(Clone, Copy, Debug)]
struct Link {
    source: NodeId,
    /// The size of the next response.
    bytes: u64,
    /// The shortest wait. The mean would include the responses for other groups, which would then enlarge each other.
    shortest_wait: Option<Span>,
    /// Whether a response has taken longer than its target, or was lost.
    has_reached_limit: bool,
}

#[derive(Clone, Copy, Debug)]
struct Request {
    sent_at: Time,
    probed_at: Time,
    /// When the response was announced.
    began_at: Option<Time>,
    /// The source's silence counts from this time, which is in the future while announced bytes may still be arriving.
    silent_from: Time,
}

impl Link {
    /// How long a response should occupy the link.
    fn target(&self) -> Span {
        Span(2 * self.shortest_wait.unwrap_or_default().0 + TARGET_DELAY.0)
    }
}

impl Flow {
    /// The node that got the last request.
    pub(super) fn source(&self) -> Option<NodeId> {
        self.link.map(|link| link.source)
    }

    /// The bytes to request from a node.
    pub(super) fn budget(&self, node: NodeId) -> u64 {
        self.link.filter(|link| link.source == node).map_or(MIN_BYTES, |link| link.bytes)
    }

    /// Records a request, which replaces the one in flight.
    pub(super) fn on_request(&mut self, source: NodeId, now: Time) {
        if self.source() != Some(source) {
            self.link = Some(Link { source, bytes: MIN_BYTES, shortest_wait: None, has_reached_limit: false });
        }
        self.request = Some(Request { sent_at: now, probed_at: now, began_at: None, silent_from: now });
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.request.is_some()
    }

    /// Stops waiting for the response.
    pub(super) fn cancel(&mut self) {
        self.request = None;
    }

    fn request_to(&mut self, node: NodeId) -> Option<(&mut Request, &mut Link)> {
        self.request.as_mut().zip(self.link.as_mut().filter(|link| link.source == node))
    }

    /// Records that the response, or a part of it, begins to arrive.
    pub(super) fn on_sending(&mut self, node: NodeId, bytes: u64, now: Time) {
        let Some((request, link)) = self.request_to(node) else { return };
        let wait = request.began_at.is_none().then(|| now.since(request.sent_at).min(MAX_TIMEOUT));
        request.began_at.get_or_insert(now);
        link.shortest_wait = link.shortest_wait.into_iter().chain(wait).min();
        let allowed = Span(bytes.saturating_mul(GROWTH * link.target().0) / link.bytes).min(LONGEST_RESPONSE);
        request.silent_from = request.silent_from.max(now + allowed);
        if let Some(wait) = wait {
            self.wait.record(wait);
        }
    }

    /// Records that bytes are arriving from a node. The response may be among them, or behind them.
    pub(super) fn on_heard(&mut self, node: NodeId, now: Time) {
        if let Some((request, _)) = self.request_to(node) {
            request.silent_from = request.silent_from.max(now);
        }
    }

    /// Ends the request with a response of this many bytes, unless it went to another node.
    pub(super) fn on_response(&mut self, node: NodeId, bytes: usize, now: Time) {
        self.on_sending(node, 0, now);
        let Some((request, link)) = self.request_to(node) else { return };
        let took = now.since(request.began_at.unwrap_or(now));
        let target = link.target();
        let fitting = (bytes as u64).saturating_mul(target.0) / took.0.max(target.0 / GROWTH);
        link.has_reached_limit |= took > target;
        let doubled = if link.has_reached_limit { 0 } else { 2 * bytes as u64 };
        // A quick response may have been small only because the source had no more.
        let next = if took <= target { fitting.max(link.bytes).max(doubled) } else { fitting };
        link.bytes = next.clamp(MIN_BYTES, MAX_BYTES);
        self.request = None;
    }

    pub(super) fn next_probe(&self) -> Option<Time> {
        self.request.map(|request| request.probed_at + PROBE_INTERVAL)
    }

    /// Probes the source if its response is late.
    pub(super) fn probe(&mut self, cx: &mut Context<'_>) {
        let now = cx.common.now;
        if let Some((request, link)) = self.request.as_mut().zip(self.link)
            && now.since(request.probed_at) >= PROBE_INTERVAL
        {
            request.probed_at = now;
            send_probe(link.source, cx);
        }
    }

    /// Handles the echo of a probe that was sent at `probed_at`. Returns true, and ends the request, if it shows that no
    /// response is coming.
    pub(super) fn on_echo(&mut self, node: NodeId, probed_at: Time, now: Time) -> bool {
        self.on_heard(node, now);
        let Some((request, link)) = self.request_to(node) else { return false };
        if probed_at <= request.sent_at || probed_at > now {
            return false;
        }
        // A full queue may have dropped the response.
        link.bytes = (link.bytes / 2).max(MIN_BYTES);
        link.has_reached_limit = true;
        self.request = None;
        self.wait.record(now.since(probed_at));
        true
    }

    /// How long the source may take to begin a response: `floor`, or longer if it has been slow.
    pub(super) fn timeout(&self, floor: Span) -> Span {
        self.wait.timeout(floor)
    }

    /// Whether the source of the request in flight has sent nothing for that long.
    pub(super) fn is_silent(&self, floor: Span, now: Time) -> bool {
        self.request.is_some_and(|request| request.silent_from + self.timeout(floor) <= now)
    }

    /// Gives up the request in flight. The next source gets twice the time, because all may be that slow.
    pub(super) fn give_up(&mut self) {
        if self.request.take().is_some() {
            self.wait.back_off();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: NodeId = NodeId(1);

    #[test]
    fn responses_fill_most_of_any_link_and_block_it_briefly() {
        for (round_trip, bytes_per_second) in [(1, 250_000), (30, 2_500_000), (120, 10_000_000), (1_000, 250_000)] {
            let round_trip = Span::from_millis(round_trip);
            let mut flow = Flow::default();
            let mut now = Time(0);
            let mut busy = Span(0);
            for _ in 0..6 {
                let bytes = flow.budget(SOURCE);
                flow.on_request(SOURCE, now);
                now = now + round_trip;
                flow.on_sending(SOURCE, bytes, now);
                busy = Span(bytes * 1_000_000 / bytes_per_second);
                now = now + busy;
                assert!(!flow.is_silent(PROBE_INTERVAL, now), "{flow:?}");
                flow.on_response(SOURCE, bytes as usize, now);
            }
            assert!(busy.0 >= 2 * round_trip.0 && busy.0 <= 2 * round_trip.0 + 300_000, "{busy:?}: {flow:?}");
        }
    }

    #[test]
    fn responses_double_while_tcp_starts_slowly() {
        let round_trip = Span::from_millis(120);
        let mut flow = Flow::default();
        for doublings in 0..5 {
            let bytes = flow.budget(SOURCE);
            assert_eq!(bytes, MIN_BYTES << doublings);
            flow.on_request(SOURCE, Time(0));
            flow.on_sending(SOURCE, bytes, Time(0) + round_trip);
            flow.on_response(SOURCE, bytes as usize, Time(3 * round_trip.0));
        }
    }

    #[test]
    fn only_the_sources_echo_of_a_later_probe_shows_a_loss() {
        let mut flow = Flow::default();
        flow.on_request(SOURCE, Time(10));
        assert!(!flow.on_echo(SOURCE, Time(10), Time(30)), "the probe was for the previous request");
        assert!(!flow.on_echo(SOURCE, Time(u64::MAX), Time(30)), "an earlier process has sent it");
        assert!(!flow.on_echo(NodeId(2), Time(20), Time(30)));
        assert!(flow.on_echo(SOURCE, Time(20), Time(30)));
        assert!(!flow.on_echo(SOURCE, Time(25), Time(35)), "the request is repeated once");
    }

    #[test]
    fn no_announcement_hides_a_dead_source_for_long() {
        let mut flow = Flow::default();
        flow.on_request(SOURCE, Time(0));
        flow.on_sending(SOURCE, u64::MAX, Time(0));
        assert!(flow.is_silent(PROBE_INTERVAL, Time(0) + LONGEST_RESPONSE + PROBE_INTERVAL));
    }
}
