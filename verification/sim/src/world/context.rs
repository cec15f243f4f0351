//! What all parts of the world share: simulated time, the event queue, and the records from which the verdict follows.

use drachma_protocol::rng::Rng;

use super::events::{Event, EventQueue};
use crate::checkers::{Checker, Checkers, Verdict, Violation, ViolationClass};
use crate::coverage::{Coverage, CoverageKind};
use crate::ending::{NotJudged, RunVerdict};
use crate::faults::Swarm;
use crate::history::History;
use crate::node::SimulatedRoleFactory;
use crate::trace::{Trace, TraceRetention};
use crate::trace_event::TraceEvent;

/// The configuration, clock, event queue and records of a run.
pub(crate) struct Context<'a> {
    pub(crate) swarm: &'a Swarm,
    pub(crate) role_factory: &'a dyn SimulatedRoleFactory,
    /// The random stream of the parts that have none of their own.
    pub(crate) rng: Rng,

    /// The simulated time, in microseconds.
    pub(crate) now: u64,
    pub(crate) queue: EventQueue,
    /// When the run began. This is not 0 if it continues an earlier run.
    pub(crate) started_at: u64,
    /// Extra time for the recovery, in microseconds.
    pub(crate) grace: u64,
    /// The number of events after which the run is abandoned.
    pub(crate) max_events: u64,

    /// The faults have ended, and the cluster must recover.
    pub(crate) healed: bool,
    /// The faults come from a script instead of being drawn.
    pub(crate) is_scripted: bool,
    /// The cluster is restored from the backup of another run.
    pub(crate) is_restored: bool,
    /// The last check of the run has corrupted the state of a replica, so responses may be wrong.
    pub(crate) is_state_corrupted: bool,

    pub(crate) checkers: Checkers,
    pub(crate) history: History,
    pub(crate) trace: Trace,
    pub(crate) coverage: Coverage,
    /// The verdict, if the run were to stop now.
    pub(crate) verdict: RunVerdict,
}

impl<'a> Context<'a> {
    pub(crate) fn new(
        swarm: &'a Swarm,
        role_factory: &'a dyn SimulatedRoleFactory,
        checkers: Checkers,
        rng: Rng,
        retention: TraceRetention,
    ) -> Self {
        Context {
            swarm,
            role_factory,
            rng,
            now: 0,
            queue: EventQueue::default(),
            started_at: 0,
            grace: 0,
            max_events: u64::MAX,
            healed: false,
            is_scripted: false,
            is_restored: false,
            is_state_corrupted: false,
            checkers,
            history: History { has_users: swarm.rights.is_some(), ..History::default() },
            trace: Trace::new(retention),
            coverage: Coverage::default(),
            verdict: RunVerdict::NotJudged(NotJudged::Unfinished),
        }
    }

    /// When the faults end.
    pub(crate) fn heals_at(&self) -> u64 {
        self.started_at + self.swarm.safety
    }

    /// Adds an event to the trace. Only the time and `tag` enter the hash; `describe` is called if the trace is kept.
    pub(crate) fn record<'e>(&mut self, tag: &[u8], describe: impl FnOnce() -> TraceEvent<'e>) {
        self.trace.event(self.now, tag, describe);
    }

    /// Calls every checker, and fails the run if one of them objects.
    pub(crate) fn notify_checkers(&mut self, notify: impl FnMut(&mut dyn Checker) -> Verdict) {
        let verdict = self.checkers.check_each(notify);
        self.check(verdict);
    }

    /// Schedules an event `delay` microseconds from now.
    pub(crate) fn schedule_in(&mut self, delay: u64, event: Event) {
        self.queue.push(self.now + delay, event);
    }

    /// Schedules an event at a time, or now if that has passed.
    pub(crate) fn schedule_at(&mut self, at: u64, event: Event) {
        self.queue.push(at.max(self.now), event);
    }

    /// Fails the run, unless it has failed already.
    pub(crate) fn fail(&mut self, checker: &'static str, class: ViolationClass, text: String) {
        self.check(Err(Violation { checker, class, text }));
    }

    /// Fails the run on a violation. Only the first one is kept.
    pub(crate) fn check(&mut self, found: Result<(), Violation>) {
        if let Err(violation) = found
            && !self.verdict.has_failed()
        {
            self.trace.violation(self.now, &violation);
            self.verdict = RunVerdict::Failed(violation);
        }
    }

    /// Shows the checkers the configuration and the initial groups.
    pub(crate) fn start_checkers(&mut self) {
        let swarm = self.swarm;
        let begun = self.checkers.check_each(|checker| {
            checker.on_begin(swarm);
            for fact in &swarm.shape.cluster().groups {
                checker.on_bootstrap(fact);
            }
            Ok(())
        });
        self.check(begun);
    }

    pub(crate) fn count(&mut self, kind: CoverageKind, name: &str) {
        if let Err(text) = self.coverage.add(kind, name) {
            self.fail("coverage", ViolationClass::Crash, text);
        }
    }
}
