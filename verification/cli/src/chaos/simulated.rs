//! Runs a script on a simulated cluster.

use std::time::Duration;

use drachma_protocol::model::Outcome;
use drachma_protocol::rng::Rng;
use drachma_sim::coverage::{Coverage, CoverageKind};
use drachma_sim::ending::RunVerdict;
use drachma_sim::history::History;
use drachma_sim::roles::REAL;
use drachma_sim::run::LINES;
use drachma_sim::script::{self, Director};
use drachma_sim::verify::clients;
use drachma_sim::world::{self, InjectedFault, ScriptLog, World};

use super::effects::FaultEvidence;
use super::report::{CheckStatus, Event, Report, Sample, SampleOutcome, Verdict, format_duration};
use super::{ChaosPlan, linearizability};

/// Runs a script to its end, and keeps this many lines of the trace.
fn simulate(plan: &ChaosPlan, lines: usize) -> (world::RunOutcome, ScriptLog) {
    let ChaosPlan { script, settings, seed, .. } = plan;
    let mut rng = Rng::new(*seed);
    let timers = settings.timers();
    let first = settings.groups()[0].id;
    let shape = script::shape(plan.groups(), &settings.genesis(first), timers.heartbeat, timers.leader_timeout);
    let swarm = script::swarm(script, shape, &mut rng);
    let director = Director::new(script, plan.groups(), rng.next_u64());
    let factory = (REAL.role_factory)(&swarm);
    World::new(&swarm, factory.as_ref(), (REAL.checkers)(), &mut rng, lines).run_script(director)
}

pub(super) fn run(plan: &ChaosPlan) -> Report {
    let ChaosPlan { file, overrides, script, seed, .. } = plan;
    let (outcome, performed) = simulate(plan, 0);
    let micros = Duration::from_micros;
    let event = |InjectedFault { at, length, text }| Event { at: micros(at), length: Some(micros(length)), text };
    let simulator = match &outcome.verdict {
        RunVerdict::Failed(_) => {
            // Formatting a trace takes a quarter of the time, so only a run that failed is repeated with one. Lines are
            // shortened, because long batches in hexadecimal are useless.
            let (again, _) = simulate(plan, LINES);
            for line in &again.lines {
                eprintln!("{}", line.chars().take(400).collect::<String>());
            }
            Verdict::of("simulator", Err(outcome.verdict.to_string()))
        }
        RunVerdict::NotJudged(_) => {
            Verdict { checker: "simulator", state: CheckStatus::Undecided, text: outcome.verdict.to_string() }
        }
        RunVerdict::Passed(_) => {
            let names = (REAL.checkers)().names().join(", ");
            let rest = format_duration(micros(outcome.recovery_time));
            Verdict::of("simulator", Ok(format!("at rest {rest} after the last fault ended; {names} hold")))
        }
    };
    let verdicts = vec![simulator, linearizability::check(&clients::from_simulation(&outcome.history))];
    let mut report = Report {
        script: file.clone(),
        overrides: overrides.clone(),
        proves: script.proves.clone(),
        simulated: true,
        seed: *seed,
        workload: script.workload.as_str(),
        clients: script.clients,
        length: micros(script.length),
        events: performed.done.into_iter().map(event).collect(),
        samples: samples(&outcome.history),
        verdicts,
    };
    report.check_script(script, &performed.missed, |effect| was_seen(&outcome.coverage, effect));
    report
}

fn was_seen(coverage: &Coverage, effect: FaultEvidence) -> bool {
    let any = |kind, names: &[&str]| names.iter().any(|name| coverage.count(kind, name) > 0);
    match effect {
        FaultEvidence::KilledAt(point) | FaultEvidence::PausedAt(point) => any(CoverageKind::Point, &[point]),
        // The simulated network needs no node's cooperation.
        FaultEvidence::LinksFaulty => true,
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

fn samples(history: &History) -> Vec<Sample> {
    let sample = |invoked: u64, answered: Option<(u64, SampleOutcome)>| {
        let (at, end) = answered?;
        Some(Sample { at: Duration::from_micros(at), latency: Duration::from_micros(at - invoked), end })
    };
    let end = |outcome: Outcome| {
        if outcome == Outcome::Committed { SampleOutcome::Committed } else { SampleOutcome::Rejected }
    };
    let transfers = history.transfers.values().map(|record| {
        let answer = record.answers.first().map(|(at, outcome)| (*at, end(*outcome)));
        sample(record.invoked, answer)
    });
    let transactions = history.transactions.values().map(|record| {
        let answer = record.answers.first().map(|answer| (answer.at, end(answer.outcome)));
        sample(record.invoked, answer)
    });
    let reads = history.reads.iter().map(|read| sample(read.invoked, Some((read.completed, SampleOutcome::Read))));
    let queries =
        history.queries.iter().map(|query| sample(query.invoked, Some((query.completed, SampleOutcome::Read))));
    transfers.chain(transactions).chain(reads).chain(queries).flatten().collect()
}
