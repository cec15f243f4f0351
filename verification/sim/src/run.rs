//! Runs one seed or many, from setup to verdict.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use crate::checkers::{Checkers, Violation, ViolationClass};
use crate::coverage::{Coverage, CoverageKind, READINGS};
use crate::ending::{NotJudged, RunVerdict};
use crate::faults::Swarm;
use crate::node::SimulatedRoleFactory;
use crate::plan::{Overrides, Plan};
use crate::shop::COMMITS;
use crate::shrink::{ShrinkLimits, ShrunkFailure, shrink};
use crate::trace::TraceRetention;
use crate::world::{RunOutcome, World};

/// The default number of trace lines in a report.
pub const LINES: usize = 60;
/// The maximum length of a line in a report: long batches in hexadecimal are useless.
const LONGEST_LINE: usize = 400;

#[derive(Debug)]
pub struct Failure {
    pub seed: u64,
    pub plan: Plan,
    pub violation: Violation,
    /// The number of events until then.
    pub events: u64,
    /// A smaller run with the same failure.
    pub shrunk: Option<ShrunkFailure>,
    /// The last trace lines of the smallest known run.
    pub lines: Vec<String>,
}

impl Failure {
    /// The smallest plan known to fail like this.
    pub fn smallest(&self) -> &Plan {
        self.shrunk.as_ref().map_or(&self.plan, |shrunk| &shrunk.plan)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for line in &self.lines {
            writeln!(f, "{}", line.chars().take(LONGEST_LINE).collect::<String>())?;
        }
        let Violation { checker, class, text } = &self.violation;
        writeln!(f, "FAILED seed {}: {checker} ({class}): {text}", self.seed)?;
        match &self.shrunk {
            None => writeln!(f, "  {} events", self.events)?,
            Some(shrunk) => {
                let ShrunkFailure { events, before, runs, .. } = shrunk;
                writeln!(
                    f,
                    "  {before} events, shrunk to {events} in {runs} runs; as the seed draws it: {}",
                    self.plan
                )?;
            }
        }
        let again = self.smallest();
        let features = if cfg!(feature = "planted") { " --features planted" } else { "" };
        let built = again.to_string().replacen(
            "drachma",
            &format!("cargo run --release -p drachma-verification{features} --"),
            1,
        );
        write!(f, "  again: {again}\n         {built}")
    }
}

impl fmt::Display for ViolationClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ViolationClass::Safety => "safety",
            ViolationClass::Liveness => "liveness",
            ViolationClass::Crash => "crash",
        })
    }
}

/// How to run a seed.
pub struct Simulation<'a> {
    /// Creates the roles.
    pub role_factory: &'a (dyn Fn(&Swarm) -> Box<dyn SimulatedRoleFactory> + Sync),
    /// Creates the checkers.
    pub checkers: &'a (dyn Fn() -> Checkers + Sync),
}

/// A hunt over many seeds.
pub struct Hunt<'a> {
    pub from: u64,
    pub count: u64,
    /// The values that replace drawn ones.
    pub with: Overrides,
    pub threads: usize,
    /// The number of trace lines in a report.
    pub lines: usize,
    /// The first failure of each checker is shrunk within these limits and reported with its trace.
    pub shrink: Option<ShrinkLimits>,
    /// Set it to stop early.
    pub stop: &'a AtomicBool,
    pub progress: &'a HuntProgress,
}

#[derive(Debug, Default)]
pub struct HuntProgress {
    pub seeds: AtomicU64,
    pub failed: AtomicU64,
    pub events: AtomicU64,
    /// Simulated microseconds so far.
    pub length: AtomicU64,
}

impl HuntProgress {
    fn add(&self, outcome: &RunOutcome) {
        self.seeds.fetch_add(1, Ordering::Relaxed);
        self.failed.fetch_add(outcome.verdict.has_failed().into(), Ordering::Relaxed);
        self.events.fetch_add(outcome.events, Ordering::Relaxed);
        self.length.fetch_add(outcome.length, Ordering::Relaxed);
    }
}

impl Simulation<'_> {
    /// Runs one seed and keeps the last `lines` of its trace.
    pub fn run(&self, seed: u64, lines: usize) -> RunOutcome {
        self.run_plan(&Plan::of(seed), TraceRetention::lines(lines), u64::MAX)
    }

    /// Runs a plan and keeps this part of its trace. Stops without a result after `max_events`.
    pub fn run_plan(&self, plan: &Plan, retention: TraceRetention, max_events: u64) -> RunOutcome {
        let (swarm, mut rng) = plan.draw();
        let role_factory = (self.role_factory)(&swarm);
        let world = World::new(&swarm, role_factory.as_ref(), (self.checkers)(), &mut rng, 0);
        world.with_trace_retention(retention).with_event_limit(max_events).run()
    }

    /// Prepares the report of a failed run: shrinks it if requested, then runs it again with its trace.
    pub fn explain(
        &self,
        plan: &Plan,
        outcome: &RunOutcome,
        violation: &Violation,
        lines: usize,
        shrinking: Option<(ShrinkLimits, &AtomicBool)>,
    ) -> Failure {
        let shrunk = shrinking.and_then(|(limits, stop)| shrink(self, plan, outcome, limits, stop));
        let smallest = shrunk.as_ref().map_or(plan, |shrunk| &shrunk.plan);
        let again = self.run_plan(smallest, TraceRetention::lines(lines), u64::MAX);
        let violation = match again.verdict {
            RunVerdict::Failed(found) if (found.checker, found.class) == (violation.checker, violation.class) => found,
            _ => {
                let text =
                    format!("another run of it ends otherwise: the simulator is not deterministic; {violation:?}");
                Violation { checker: "world", class: ViolationClass::Crash, text }
            }
        };
        let seed = plan.seed;
        let plan = plan.clone();
        Failure { seed, plan, violation, events: outcome.events, shrunk, lines: again.lines }
    }

    /// Runs seeds `from..from + count` on this many threads, and reports each failure with its trace.
    pub fn hunt(&self, from: u64, count: u64, threads: usize, report: &(dyn Fn(&Failure) + Sync)) -> HuntSummary {
        let stop = AtomicBool::new(false);
        let progress = HuntProgress::default();
        let with = Overrides::default();
        self.hunt_for(
            &Hunt { from, count, with, threads, lines: LINES, shrink: None, stop: &stop, progress: &progress },
            report,
        )
    }

    /// Runs a hunt and reports each failure. With shrinking, the first failure of each checker is shrunk and reported
    /// with its trace, the others with the command that repeats them. Without shrinking, all are reported with their
    /// traces.
    pub fn hunt_for(&self, hunt: &Hunt<'_>, report: &(dyn Fn(&Failure) + Sync)) -> HuntSummary {
        let next = AtomicU64::new(0);
        let reported = Mutex::new(BTreeSet::new());
        // Each thread has its own summary; nothing is shared while a seed runs.
        let work = || {
            let mut summary = HuntSummary::default();
            while !hunt.stop.load(Ordering::Relaxed) {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= hunt.count {
                    break;
                }
                let plan = Plan { seed: hunt.from.wrapping_add(number), with: hunt.with.clone() };
                let outcome = self.run_plan(&plan, TraceRetention::NOTHING, u64::MAX);
                hunt.progress.add(&outcome);
                summary.add(plan.seed, &outcome);
                let Some(violation) = outcome.verdict.violation() else { continue };
                let key = (violation.checker, violation.class as u8);
                let is_first = reported.lock().unwrap_or_else(PoisonError::into_inner).insert(key);
                report(&self.explain_one(hunt, &plan, &outcome, violation, is_first));
            }
            summary
        };
        let mut summary = std::thread::scope(|scope| {
            let threads: Vec<_> = (0..hunt.threads.max(1)).map(|_| scope.spawn(work)).collect();
            let mut all = HuntSummary::default();
            for thread in threads {
                match thread.join() {
                    Ok(summary) => all.merge(summary),
                    Err(panic) => std::panic::resume_unwind(panic),
                }
            }
            all
        });
        summary.failed.sort_by_key(|(seed, _)| *seed);
        summary.not_judged.sort_by_key(|(seed, _)| *seed);
        summary
    }

    fn explain_one(
        &self,
        hunt: &Hunt<'_>,
        plan: &Plan,
        outcome: &RunOutcome,
        violation: &Violation,
        is_first: bool,
    ) -> Failure {
        match hunt.shrink {
            Some(limits) if is_first => self.explain(plan, outcome, violation, hunt.lines, Some((limits, hunt.stop))),
            None => self.explain(plan, outcome, violation, hunt.lines, None),
            Some(_) => Failure {
                seed: plan.seed,
                plan: plan.clone(),
                violation: violation.clone(),
                events: outcome.events,
                shrunk: None,
                lines: Vec::new(),
            },
        }
    }
}

/// The greatest value of some measurement, and the run that has it.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct Maximum {
    pub value: u64,
    pub seed: u64,
}

/// The totals of many runs.
#[derive(Debug, Default)]
pub struct HuntSummary {
    pub passed: u64,
    /// Simulated microseconds.
    pub length: u64,
    pub events: u64,
    pub transfers: u64,
    pub committed: u64,
    pub reads: u64,
    /// The seeds that neither passed nor failed, with the reasons.
    pub not_judged: Vec<(u64, NotJudged)>,
    /// The longest recovery after the healing, in simulated microseconds.
    pub longest_recovery: Maximum,
    /// The longest recovery relative to the bound of its run, in thousandths.
    pub tightest_recovery: Maximum,
    /// The counts of everything that happened.
    pub coverage: Coverage,
    pub failed: Vec<(u64, Violation)>,
}

impl HuntSummary {
    fn add(&mut self, seed: u64, outcome: &RunOutcome) {
        let history = &outcome.history;
        self.length += outcome.length;
        self.events += outcome.events;
        self.transfers += history.transfers.len() as u64;
        self.committed += history.transfers.values().filter(|record| record.committed_at().is_some()).count() as u64;
        self.reads += history.reads.len() as u64;
        self.coverage.merge(&outcome.coverage);
        match &outcome.verdict {
            RunVerdict::Passed(_) => {
                self.passed += 1;
                self.longest_recovery = self.longest_recovery.max(Maximum { value: outcome.recovery_time, seed });
                let share = outcome.recovery_time * 1000 / outcome.recovery_bound.max(1);
                self.tightest_recovery = self.tightest_recovery.max(Maximum { value: share, seed });
            }
            RunVerdict::Failed(violation) => self.failed.push((seed, violation.clone())),
            RunVerdict::NotJudged(reason) => self.not_judged.push((seed, *reason)),
        }
    }

    pub fn seeds(&self) -> u64 {
        self.passed + self.failed.len() as u64 + self.not_judged.len() as u64
    }

    /// Whether so few seeds were judged that the hunt proves nothing.
    ///
    /// Now and then the faults of a seed destroy a group. So 5 % of the seeds may lack a verdict, and three
    /// more for the sake of short hunts: 8 of 100, for example. In any case, most seeds must have one.
    pub fn is_inconclusive(&self) -> bool {
        let not_judged = self.not_judged.len() as u64;
        not_judged > 3 + self.seeds() / 20 || 2 * not_judged >= self.seeds()
    }

    fn merge(&mut self, other: HuntSummary) {
        self.passed += other.passed;
        self.length += other.length;
        self.events += other.events;
        self.transfers += other.transfers;
        self.committed += other.committed;
        self.reads += other.reads;
        self.not_judged.extend(other.not_judged);
        self.coverage.merge(&other.coverage);
        self.longest_recovery = self.longest_recovery.max(other.longest_recovery);
        self.tightest_recovery = self.tightest_recovery.max(other.tightest_recovery);
        self.failed.extend(other.failed);
    }

    /// The worst class of failure: safety before crashes before liveness.
    pub fn worst(&self) -> Option<ViolationClass> {
        let classes: Vec<ViolationClass> = self.failed.iter().map(|(_, violation)| violation.class).collect();
        [ViolationClass::Safety, ViolationClass::Crash, ViolationClass::Liveness]
            .into_iter()
            .find(|class| classes.contains(class))
    }
}

impl fmt::Display for HuntSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.coverage)?;
        write!(
            f,
            "{} seeds passed, {} failed, {} not judged; ",
            self.passed,
            self.failed.len(),
            self.not_judged.len()
        )?;
        write!(f, "{} simulated seconds, {} events; ", self.length / 1_000_000, self.events)?;
        writeln!(f, "{} transfers ({} committed), {} reads", self.transfers, self.committed, self.reads)?;
        for (kind, names) in [(CoverageKind::PaymentSeeds, COMMITS), (CoverageKind::BooksSeeds, READINGS)] {
            let seeds = names.iter().map(|name| format!("{name} {}", self.coverage.count(kind, name)));
            writeln!(f, "{} {}", kind.title(), seeds.into_iter().collect::<Vec<_>>().join(", "))?;
        }
        let [majority, destroyed] = ["seeds with a damaged majority", "seeds with a destroyed unit"]
            .map(|name| self.coverage.count(CoverageKind::BitRot, name));
        writeln!(f, "{majority} seeds damaged a majority of a group's replicas at once, {destroyed} destroyed a unit")?;
        let Maximum { value: rest, seed } = self.longest_recovery;
        write!(f, "longest time to come to rest: {:.3} s (seed {seed}), ", rest as f64 / 1e6)?;
        let Maximum { value: share, seed } = self.tightest_recovery;
        write!(f, "at most {}.{} % of a run's bound (seed {seed})", share / 10, share % 10)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_seeds_without_a_verdict_make_a_hunt_inconclusive() {
        let is_inconclusive = |passed, not_judged| {
            let not_judged = vec![(1, NotJudged::TooManyDisksLost); not_judged];
            HuntSummary { passed, not_judged, ..HuntSummary::default() }.is_inconclusive()
        };
        assert!(!is_inconclusive(1, 0));
        assert!(!is_inconclusive(92, 8));
        assert!(is_inconclusive(91, 9));
        assert!(is_inconclusive(1, 1));
        assert!(is_inconclusive(0, 0));
    }

    #[test]
    fn the_worst_of_several_failures_is_told() {
        let summary = |classes: &[ViolationClass]| {
            let violation = |class: &ViolationClass| Violation { checker: "c", class: *class, text: String::new() };
            let failed = classes.iter().map(|class| (1, violation(class))).collect();
            HuntSummary { failed, ..HuntSummary::default() }.worst()
        };
        assert_eq!(summary(&[]), None);
        assert_eq!(summary(&[ViolationClass::Liveness]), Some(ViolationClass::Liveness));
        assert_eq!(summary(&[ViolationClass::Liveness, ViolationClass::Crash]), Some(ViolationClass::Crash));
        assert_eq!(
            summary(&[ViolationClass::Crash, ViolationClass::Safety, ViolationClass::Liveness]),
            Some(ViolationClass::Safety)
        );
    }
}
