//! The figures about clients' requests: their latencies, their outcomes, and the recent activity.

use drachma_protocol::message::activity::{Activity, ActivityCall, ActivityPage};
use drachma_protocol::message::client::Response;
use drachma_protocol::message::operator::Performance;
use drachma_protocol::time::Time;

use super::outcomes::{OutcomeCounters, Tally};
use super::performance::LatencyRecorder;
use crate::process::clock::Clock;
use crate::transport::client::PendingRequest;

pub(crate) struct Traffic {
    clock: Clock,
    pub(super) latencies: LatencyRecorder,
    pub(super) outcomes: OutcomeCounters,
    activity: Activity,
}

impl Traffic {
    pub(super) fn new(clock: Clock) -> Traffic {
        let latencies = LatencyRecorder::new(clock.now());
        Traffic { clock, latencies, outcomes: OutcomeCounters::default(), activity: Activity::default() }
    }

    pub(crate) fn record(&mut self, request: &PendingRequest, response: &Response, now: Time) {
        let latency = now.since(request.since);
        self.latencies.record(request.kind, latency, response);
        let Tally { committed, rejected } = self.outcomes.record(request.count, response);
        if committed + rejected > 0 {
            self.activity.record(self.clock.steady_date(now), latency, committed, rejected);
        }
    }

    /// The latencies since the last call.
    pub(crate) fn take_performance(&mut self) -> Performance {
        self.latencies.take(self.clock.now())
    }

    pub(crate) fn activity(&self, call: ActivityCall) -> ActivityPage {
        self.activity.page(self.clock.steady_date(self.clock.now()), call)
    }
}
