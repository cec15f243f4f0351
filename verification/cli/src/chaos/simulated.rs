//! Runs a script on a simulated cluster.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::time::Duration;

use drachma::cli::progress::Progress;
use drachma_bench::driver::{ABANDONED, FailureKind, OutcomeCounts};
use drachma_protocol::ids::NodeId;
use drachma_protocol::model::Outcome;
use drachma_protocol::rng::Rng;
use drachma_sim::coverage::{Coverage, CoverageKind};
use drachma_sim::ending::RunVerdict;
use drachma_sim::history::{PlayedOperation, PlayedResult};
use drachma_sim::roles::REAL;
use drachma_sim::run::LINES;
use drachma_sim::script::{self, Director};
use drachma_sim::trace::TraceRetention;
use drachma_sim::verify::clients;
use drachma_sim::world::{self, InjectedFault, ScriptLog, ScriptObserver, World};

use super::effects::FaultEvidence;
use super::measurements::Measurements;
use super::report::{CheckStatus, Environment, Event, Fault, Report, TestedCluster, Verdict};
use super::{ChaosPlan, interrupt, linearizability};

/// Runs a script to its end, and keeps this part of the trace.
fn simulate(plan: &ChaosPlan, retention: TraceRetention, observer: ScriptObserver) -> (world::RunOutcome, ScriptLog) {
    let ChaosPlan { script, settings, seed, .. } = plan;
    let mut rng = Rng::new(*seed);
    let timers = settings.timers();
    let first = settings.groups()[0].id;
    let shape = script::shape(plan.groups(), &settings.genesis(first), timers.heartbeat, timers.leader_timeout);
    let swarm = script::swarm(script, shape, &mut rng);
    let director = Director::new(script, plan.groups(), rng.next_u64());
    let factory = (REAL.role_factory)(&swarm);
    World::new(&swarm, factory.as_ref(), (REAL.checkers)(), &mut rng, 0)
        .with_trace_retention(retention)
        .run_script(director, observer)
}

pub(super) fn run(plan: &ChaosPlan) -> Report {
    let (report, _) = run_traced(plan, TraceRetention::NOTHING);
    report
}

/// Also returns the run that the report judges, with this part of its trace.
pub(super) fn run_traced(plan: &ChaosPlan, retention: TraceRetention) -> (Report, world::RunOutcome) {
    let ChaosPlan { file, overrides, script, seed, .. } = plan;
    let micros = Duration::from_micros;
    let (outcome, performed) = simulate(plan, retention, show_progress(micros(script.length)));
    let event = |InjectedFault { at, length, verb, text, nodes }| Event {
        at: micros(at),
        text,
        fault: Some(Fault { verb, nodes, length }),
    };
    let mut events: Vec<Event> = performed.done.into_iter().map(event).collect();
    events.extend(performed.triggered.into_iter().map(|(at, text)| Event { at: micros(at), text, fault: None }));
    events.sort_by_key(|event| event.at);
    let simulator = match &outcome.verdict {
        RunVerdict::Failed(_) => {
            // Formatting a trace takes a quarter of the time, so only a run that failed is repeated with one. Lines are
            // shortened, because long batches in hexadecimal are useless.
            let (again, _) = simulate(plan, TraceRetention::lines(LINES), Box::new(|_, _, _| unless_interrupted()));
            for line in &again.lines {
                eprintln!("{}", line.chars().take(400).collect::<String>());
            }
            Verdict::of("simulator", Err(outcome.verdict.to_string()))
        }
        RunVerdict::NotJudged(_) => {
            Verdict { checker: "simulator", state: CheckStatus::Undecided, text: outcome.verdict.to_string() }
        }
        RunVerdict::Passed(_) => {
            let checkers = (REAL.checkers)().names().len();
            Verdict::of("simulator", Ok(format!("the cluster recovered, and {checkers} checkers found no violation")))
        }
    };
    let mut verdicts = vec![simulator, linearizability::check(&clients::from_simulation(&outcome.history))];
    let is_interrupted = interrupt::is_requested();
    if is_interrupted {
        verdicts.retain(|verdict| verdict.state != CheckStatus::Undecided);
    }
    let nodes: BTreeSet<NodeId> = plan.groups().into_iter().flat_map(|(_, nodes)| nodes).collect();
    let mut report = Report {
        script: file.clone(),
        overrides: overrides.clone(),
        proves: script.proves.clone(),
        cluster: TestedCluster {
            nodes: nodes.into_iter().collect(),
            groups: plan.groups(),
            environment: Environment::Simulator,
        },
        seed: *seed,
        workload: script.workload.as_str(),
        clients: script.clients,
        rate: script.rate,
        length: micros(script.length.min(outcome.length)),
        is_interrupted: false,
        events,
        spans: performed.timeline.spans(),
        measurements: measure(&outcome.history.played, outcome.length),
        verdicts,
        trace: None,
    };
    if is_interrupted {
        report.mark_interrupted();
    } else {
        report.check_script(script, &performed.missed, |effect| was_seen(&outcome.coverage, effect));
    }
    (report, outcome)
}

fn was_seen(coverage: &Coverage, effect: FaultEvidence) -> bool {
    let any = |kind, names: &[&str]| names.iter().any(|name| coverage.count(kind, name) > 0);
    match effect {
        FaultEvidence::KilledAt(point) | FaultEvidence::PausedAt(point) => any(CoverageKind::Point, &[point]),
        // The simulated network and disks need no node's cooperation.
        FaultEvidence::LinksFaulty | FaultEvidence::SyncsSlow => true,
        FaultEvidence::DiskDamaged => any(
            CoverageKind::Damage,
            &["bit flipped", "file truncated", "write misdirected", "directory formatted anew"],
        ),
        FaultEvidence::DiskFailed => any(CoverageKind::Damage, &["disk about to fail"]),
        FaultEvidence::LeaderMoved => any(CoverageKind::LeaderHandover, &["Moved"]),
        FaultEvidence::ShardMoving => any(CoverageKind::Order, &["Accepted"]),
        FaultEvidence::MembersChanged => any(CoverageKind::Growth, &["voters exchanged", "voters exchanged in part"]),
        FaultEvidence::GroupAdded => any(CoverageKind::Growth, &["group created"]),
        FaultEvidence::GroupRemoved => any(CoverageKind::Growth, &["group closed"]),
    }
}

/// Shows the faults, the rate and the latency in simulated time, and ends the run at Ctrl-C.
fn show_progress(length: Duration) -> ScriptObserver {
    let mut progress = Progress::new(length);
    let mut shown_faults = 0;
    let mut shown_victims = 0;
    Box::new(move |now, history, log| {
        for (at, text) in &log.triggered[shown_victims..] {
            progress.print_event(Duration::from_micros(*at), text);
        }
        shown_victims = log.triggered.len();
        for fault in &log.done[shown_faults..] {
            progress.print_event(Duration::from_micros(fault.at), &fault.text);
        }
        shown_faults = log.done.len();
        let at = Duration::from_micros(now);
        if at.as_secs() == 0 {
            return unless_interrupted();
        }
        progress.draw(at, |window| {
            let since = at.saturating_sub(window).as_micros() as u64;
            let is_recent = |played: &&PlayedOperation| played.ended.as_ref().is_some_and(|(at, _)| *at > since);
            measure(history.played.iter().filter(is_recent), now).status_line(at, window)
        });
        unless_interrupted()
    })
}

fn unless_interrupted() -> ControlFlow<()> {
    if interrupt::is_requested() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
}

/// An operation that has not ended counts as waiting until `end`, in microseconds.
fn measure<'a>(played: impl IntoIterator<Item = &'a PlayedOperation>, end: u64) -> Measurements {
    const GIVEN_UP: &str = "the client gave up";
    let mut measurements = Measurements::default();
    for PlayedOperation { invoked, ended } in played {
        let mut counts = OutcomeCounts::default();
        match ended.as_ref().map(|(_, result)| result) {
            None => counts.fail(FailureKind::Unknown, ABANDONED, 1),
            Some(PlayedResult::GivenUp) => counts.fail(FailureKind::Unknown, GIVEN_UP, 1),
            // That is setup, not load.
            Some(PlayedResult::Created) => continue,
            Some(PlayedResult::Read) => counts.read += 1,
            Some(PlayedResult::Written(outcomes)) => {
                for outcome in outcomes {
                    match outcome {
                        Some(Outcome::Committed) => counts.committed += 1,
                        Some(Outcome::Rejected(reason)) => counts.fail(FailureKind::Rejected, reason, 1),
                        None => counts.fail(FailureKind::Unknown, GIVEN_UP, 1),
                    }
                }
            }
        }
        let at = ended.as_ref().map_or(end, |(at, _)| *at);
        measurements.record(Duration::from_micros(at), Duration::from_micros(at - invoked), &counts);
    }
    measurements
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operation_that_never_ends_has_waited_until_the_end_of_the_run() {
        let measured = measure(&[PlayedOperation { invoked: 1_000_000, ended: None }], 9_000_000);
        assert_eq!((measured.counts.unknown, measured.counts.failures[0].cause.as_str()), (1, ABANDONED));
        assert_eq!(measured.latencies().map(|latencies| latencies.max), Some(Duration::from_secs(8)));
    }
}
