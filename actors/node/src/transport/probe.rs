//! Detects that a link's connection has gone silent, as when a firewall has forgotten it.
//!
//! TCP would retransmit for minutes. So a link that has sent something follows it with a `Probe`, which the peer
//! echoes. While the probe waits behind a [backlog](super::backlog), the peer's reports of that count instead.
//!
//! The echoes also show when the route to the peer has become much longer. TCP's congestion control takes the added delay
//! for a queue, and keeps such a connection slow: BBR for ten seconds, CUBIC until the next loss.

use drachma_protocol::delay::DelayEstimate;
use drachma_protocol::time::{Span, Time};

/// Interval at which a link checks whether it has to send a probe. It adds to the time until a silence is noticed.
pub(super) const PROBE_INTERVAL: Span = Span::from_millis(200);
/// The shortest silence that is suspicious. By then TCP has sent a lost packet twice more.
const MIN_SILENCE: Span = Span::from_millis(600);
/// A route is *much longer* if its round trip exceeds this many times the connection's shortest one by
/// [`LONGER_ROUTE_MARGIN`]. The margin is more than a busy machine usually adds.
const LONGER_ROUTE_FACTOR: u64 = 4;
const LONGER_ROUTE_MARGIN: Span = Span::from_millis(30);

/// The probes of a link.
#[derive(Debug, Default)]
pub(super) struct Prober {
    // The probe that waits for its echo.
    open: Option<OpenProbe>,
    echo_time: DelayEstimate,
    // An upper bound of the round trip, from the handshakes. It applies until the connection has echoed a probe.
    handshake_time: Span,
    // The shortest round trip of the current connection, and its latest one.
    shortest: Span,
    latest: Span,
}

#[derive(Clone, Copy, Debug)]
struct OpenProbe {
    sent: Time,
    // When the peer last reported a backlog.
    progress: Option<Time>,
}

impl Prober {
    pub(super) fn on_connected(&mut self, connect_time: Span, handshake_time: Span) {
        self.handshake_time = handshake_time;
        self.shortest = connect_time;
        self.latest = connect_time;
    }

    /// Records that a probe is sent. Returns its body.
    pub(super) fn on_sent(&mut self, now: Time) -> Span {
        self.open = Some(OpenProbe { sent: now, progress: None });
        self.echo_time.upper_bound().max(self.handshake_time)
    }

    pub(super) fn on_echo(&mut self, now: Time) {
        // The time behind a backlog says nothing about the next probe.
        if let Some(probe) = self.open.take().filter(|probe| probe.progress.is_none()) {
            self.latest = now.since(probe.sent);
            self.shortest = self.shortest.min(self.latest);
            self.echo_time.record(self.latest);
            self.handshake_time = Span(0);
        }
    }

    pub(super) fn on_backlog(&mut self, now: Time) {
        if let Some(probe) = &mut self.open {
            probe.progress = Some(now);
        }
    }

    /// Whether a round trip shows a much longer route than the current connection has known.
    pub(super) fn is_much_longer(&self, round_trip: Span) -> bool {
        round_trip.0 > LONGER_ROUTE_FACTOR * self.shortest.0 + LONGER_ROUTE_MARGIN.0
    }

    /// Whether the latest echo took that long. A busy peer can be the cause, too.
    pub(super) fn suspects_longer_route(&self) -> bool {
        self.is_much_longer(self.latest)
    }

    /// Gives the next connection more time, in case the old one was only slow.
    pub(super) fn on_replaced(&mut self) {
        self.echo_time.back_off();
    }

    /// From when the connection counts as silent; `None` if no echo is expected.
    pub(super) fn silent_at(&self) -> Option<Time> {
        let limit = self.echo_time.timeout(MIN_SILENCE.max(self.handshake_time));
        self.open.map(|probe| probe.progress.unwrap_or(probe.sent) + limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;

    #[test]
    fn a_long_round_trip_is_no_silence() {
        let mut prober = Prober::default();
        prober.on_connected(Span(SECOND), Span(2 * SECOND));
        prober.on_sent(Time(0));
        assert_eq!(prober.silent_at(), Some(Time(2 * SECOND)));
        prober.on_echo(Time(SECOND));
        assert_eq!(prober.silent_at(), None);
        assert_eq!(prober.on_sent(Time(SECOND)), Span(3 * SECOND));
        assert_eq!(prober.silent_at(), Some(Time(4 * SECOND)));
    }

    #[test]
    fn a_longer_route_is_suspected_until_a_connection_begins_on_it() {
        let suspects_after = |prober: &mut Prober, millis| {
            prober.on_sent(Time(0));
            prober.on_echo(Time(0) + Span::from_millis(millis));
            prober.suspects_longer_route()
        };
        let mut prober = Prober::default();
        prober.on_connected(Span::from_millis(50), Span(0));
        assert_eq!([120, 1, 20, 120].map(|millis| suspects_after(&mut prober, millis)), [false, false, false, true]);
        prober.on_connected(Span::from_millis(120), Span(0));
        assert!(!prober.suspects_longer_route() && !suspects_after(&mut prober, 300));
    }

    #[test]
    fn a_backlog_postpones_the_silence_and_is_not_measured() {
        let mut prober = Prober::default();
        prober.on_sent(Time(0));
        prober.on_backlog(Time(20 * SECOND));
        assert_eq!(prober.silent_at(), Some(Time(20 * SECOND) + MIN_SILENCE));
        prober.on_echo(Time(20 * SECOND));
        assert_eq!(prober.on_sent(Time(20 * SECOND)), Span(0));
    }

    #[test]
    fn a_replacement_doubles_the_limit_until_the_next_echo() {
        let mut prober = Prober::default();
        prober.on_replaced();
        prober.on_sent(Time(0));
        assert_eq!(prober.silent_at(), Some(Time(2 * MIN_SILENCE.0)));
        prober.on_echo(Time(0));
        prober.on_sent(Time(0));
        assert_eq!(prober.silent_at(), Some(Time(MIN_SILENCE.0)));
    }
}
