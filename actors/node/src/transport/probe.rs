//! Detects that a link's connection has gone silent, as when a firewall has forgotten it.
//!
//! TCP would retransmit for minutes. So a link that has sent something follows it with a `Probe`, which the peer
//! echoes. While the probe waits behind a [backlog](super::backlog), the peer's reports of that count instead.

use drachma_protocol::delay::DelayEstimate;
use drachma_protocol::time::{Span, Time};

/// Interval at which a link checks whether it has to send a probe. It adds to the time until a silence is noticed.
pub(super) const PROBE_INTERVAL: Span = Span::from_millis(200);
/// The shortest silence that is suspicious. By then TCP has sent a lost packet twice more.
const MIN_SILENCE: Span = Span::from_millis(600);

/// The probes of a link.
#[derive(Debug, Default)]
pub(super) struct Prober {
    // The probe that waits for its echo.
    open: Option<OpenProbe>,
    echo_time: DelayEstimate,
    // An upper bound of the round trip, from the handshakes. It applies until the connection has echoed a probe.
    handshake_time: Span,
}

#[derive(Clone, Copy, Debug)]
struct OpenProbe {
    sent: Time,
    // When the peer last reported a backlog.
    progress: Option<Time>,
}

impl Prober {
    pub(super) fn on_connected(&mut self, handshake_time: Span) {
        self.handshake_time = handshake_time;
    }

    /// Records that a probe is sent. Returns its body.
    pub(super) fn on_sent(&mut self, now: Time) -> Span {
        self.open = Some(OpenProbe { sent: now, progress: None });
        self.echo_time.upper_bound().max(self.handshake_time)
    }

    pub(super) fn on_echo(&mut self, now: Time) {
        // The time behind a backlog says nothing about the next probe.
        if let Some(probe) = self.open.take().filter(|probe| probe.progress.is_none()) {
            self.echo_time.record(now.since(probe.sent));
            self.handshake_time = Span(0);
        }
    }

    pub(super) fn on_backlog(&mut self, now: Time) {
        if let Some(probe) = &mut self.open {
            probe.progress = Some(now);
        }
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
        prober.on_connected(Span(2 * SECOND));
        prober.on_sent(Time(0));
        assert_eq!(prober.silent_at(), Some(Time(2 * SECOND)));
        prober.on_echo(Time(SECOND));
        assert_eq!(prober.silent_at(), None);
        assert_eq!(prober.on_sent(Time(SECOND)), Span(3 * SECOND));
        assert_eq!(prober.silent_at(), Some(Time(4 * SECOND)));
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
