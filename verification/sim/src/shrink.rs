//! Shrinks a failing seed to a run that is short enough to read.
//!
//! Greedy descent on the number of events. Each step leaves something out. This changes later draws (which node is
//! asked first, how long a sync takes), so each step is tried with several variations of the draws. A step is accepted
//! if the same checker fails with the same class of failure after fewer events. A run is abandoned as soon as it has
//! more events than the best one so far, so most are cheap.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::checkers::ViolationClass;
use crate::faults::{FaultKind, Swarm};
use crate::plan::{Overrides, Plan};
use crate::run::Simulation;
use crate::trace::TraceRetention;
use crate::world::RunOutcome;

#[derive(Clone, Copy, Debug)]
pub struct ShrinkLimits {
    pub time: Duration,
    pub runs: u64,
}

impl Default for ShrinkLimits {
    fn default() -> ShrinkLimits {
        ShrinkLimits { time: Duration::from_secs(20), runs: 20_000 }
    }
}

#[derive(Clone, Debug)]
pub struct ShrunkFailure {
    pub plan: Plan,
    pub events: u64,
    /// Events of the original run.
    pub before: u64,
    /// The number of runs that the search took.
    pub runs: u64,
}

/// The minimum time to recover, in microseconds. With less, even a healthy cluster fails: that run is short, but does
/// not show the bug.
const MIN_RECOVERY_TIME: u64 = 10_000_000;

/// Up to this number, faults are left out one by one; if there are more, only halves are tried.
const FEW_FAULTS: u64 = 60;

/// Variations of the draws to try per step. Each round without success takes the next number.
const VARIATIONS: [u64; 4] = [1, 4, 12, 30];

/// One way to make a run smaller.
#[derive(Clone, Debug)]
enum Reduction {
    Number(&'static str, u64),
    Kinds(BTreeSet<FaultKind>),
    Without(u64),
    Safety(u64),
    Liveness(u64),
    // Only other draws.
    Vary,
}

impl Reduction {
    fn apply(&self, with: &Overrides) -> Option<Overrides> {
        let with = with.clone();
        match self {
            Reduction::Number(name, value) => with.set(name, *value).ok(),
            Reduction::Kinds(kinds) => Some(with.only(kinds.clone())),
            Reduction::Without(fault) => Some(with.without(*fault)),
            Reduction::Safety(length) => Some(with.safety(*length)),
            Reduction::Liveness(length) => Some(with.liveness(Some(*length))),
            Reduction::Vary => Some(with),
        }
    }
}

struct Search<'a> {
    simulation: &'a Simulation<'a>,
    stop: &'a AtomicBool,
    until: Instant,
    limits: ShrinkLimits,
    wanted: (&'static str, ViolationClass),
    best: Plan,
    // Events of the best run.
    events: u64,
    length: u64,
    faults: u64,
    runs: u64,
    variation: u64,
}

/// Shrinks `plan`, whose run was `outcome`, until a limit is reached, nothing helps any more, or `stop`.
pub fn shrink(
    simulation: &Simulation<'_>,
    plan: &Plan,
    outcome: &RunOutcome,
    limits: ShrinkLimits,
    stop: &AtomicBool,
) -> Option<ShrunkFailure> {
    let violation = outcome.verdict.violation()?;
    let mut search = Search {
        simulation,
        stop,
        until: wall_clock() + limits.time,
        limits,
        wanted: (violation.checker, violation.class),
        best: plan.clone(),
        events: outcome.events,
        length: outcome.length,
        faults: outcome.faults,
        runs: 0,
        variation: plan.with.number("vary").unwrap_or(0),
    };
    search.descend();
    Some(ShrunkFailure { plan: search.best, events: search.events, before: outcome.events, runs: search.runs })
}

/// Real time, which no run can see.
#[expect(clippy::disallowed_methods, reason = "it limits the search between runs; no run depends on it")]
fn wall_clock() -> Instant {
    Instant::now()
}

impl Search<'_> {
    fn descend(&mut self) {
        let mut round = 0;
        while let Some(variations) = VARIATIONS.get(round) {
            let before = self.events;
            for step in self.reductions() {
                if self.is_over() {
                    return;
                }
                self.attempt(&step, *variations);
            }
            // While something helps, the cheap attempts are the best.
            round = if self.events < before { 0 } else { round + 1 };
        }
    }

    fn is_over(&self) -> bool {
        self.runs >= self.limits.runs || self.stop.load(Ordering::Relaxed) || wall_clock() >= self.until
    }

    /// Tries a step with the original draws and with variations.
    fn attempt(&mut self, step: &Reduction, variations: u64) {
        let Some(with) = step.apply(&self.best.with) else { return };
        if with != self.best.with && self.fails_sooner(with.clone()) {
            return;
        }
        for _ in 0..variations {
            self.variation += 1;
            let Ok(varied) = with.clone().set("vary", self.variation) else { return };
            if self.is_over() || self.fails_sooner(varied) {
                return;
            }
        }
    }

    fn fails_sooner(&mut self, with: Overrides) -> bool {
        self.runs += 1;
        let plan = Plan { seed: self.best.seed, with };
        let outcome = self.simulation.run_plan(&plan, TraceRetention::NOTHING, self.events);
        if !self.is_wanted(&outcome) || outcome.events >= self.events || !self.is_stuck_for_good(&plan) {
            return false;
        }
        self.best = plan;
        self.events = outcome.events;
        self.length = outcome.length;
        self.faults = outcome.faults;
        true
    }

    fn is_wanted(&self, outcome: &RunOutcome) -> bool {
        outcome.verdict.violation().is_some_and(|found| (found.checker, found.class) == self.wanted)
    }

    /// With less time to recover, a healthy run would fail, too. So this one must also fail with the original time.
    fn is_stuck_for_good(&self, plan: &Plan) -> bool {
        let with = plan.with.clone().liveness(None);
        !plan.with.has_liveness()
            || self.is_wanted(&self.simulation.run_plan(&Plan { with, ..*plan }, TraceRetention::NOTHING, u64::MAX))
    }

    /// What can be left out of the best run, the largest parts first.
    fn reductions(&self) -> Vec<Reduction> {
        let (swarm, _) = self.best.draw();
        let has = |name| Overrides::value_in(&swarm, name).unwrap_or(0);
        let mut steps = vec![Reduction::Vary];
        let (_, class) = self.wanted;
        if class == ViolationClass::Liveness && swarm.recovery_bound() > MIN_RECOVERY_TIME {
            steps.extend([MIN_RECOVERY_TIME, swarm.recovery_bound() / 2].map(Reduction::Liveness));
        }
        let mut less = |name: &'static str, values: &[u64]| {
            let fewer = values.iter().copied().filter(|value| *value < has(name));
            steps.extend(fewer.map(|value| Reduction::Number(name, value)));
        };
        let clients = has("clients");
        let operations = has("operations");
        let groups = has("groups");
        less("groups", &[1, groups.saturating_sub(1).max(1)]);
        less("replicas", &[3]);
        less("clients", &[1, clients / 2, clients.saturating_sub(1).max(1)]);
        less("operations", &[1, 2, 4, operations / 4, operations / 2, operations * 3 / 4]);
        less("in-flight", &[1]);
        less("batch", &[1]);
        steps.extend(self.shorter(&swarm).map(Reduction::Safety));
        steps.extend(self.fewer_faults(&swarm));
        for option in [
            "destroy",
            "damage",
            "members",
            "new-groups",
            "upgrade",
            "late-founders",
            "witnesses",
            "account-moves",
            "shard-moves",
            "controls",
            "payments",
            "audits",
            "books",
            "stream",
            "disasters",
            "loss",
            "duplicate",
            "straggler",
            "stalls",
            "round-trip",
            "bandwidth",
            "sync",
            "regions",
            "slow",
            "torn",
        ] {
            if has(option) > 0 {
                steps.push(Reduction::Number(option, 0));
            }
        }
        steps
    }

    fn shorter(&self, swarm: &Swarm) -> impl Iterator<Item = u64> {
        let length = swarm.safety.min(self.length);
        [16, 8, 4, 2].into_iter().map(move |part| length / part).chain([length * 3 / 4, length * 15 / 16])
    }

    fn fewer_faults(&self, swarm: &Swarm) -> Vec<Reduction> {
        let mut kinds: BTreeSet<FaultKind> = swarm.kinds.iter().copied().collect();
        kinds.retain(|kind| !swarm.skipped.kinds.contains(kind));
        let mut steps = Vec::new();
        if !kinds.is_empty() {
            steps.push(Reduction::Kinds(BTreeSet::new()));
        }
        if kinds.len() > 1 {
            steps.extend(kinds.iter().map(|kind| Reduction::Kinds(BTreeSet::from([*kind]))));
            let others = |kind| Reduction::Kinds(kinds.iter().copied().filter(|other| other != kind).collect());
            steps.extend(kinds.iter().map(others));
        }
        if self.faults > 0 && !kinds.is_empty() {
            steps.extend(
                [self.faults / 4, self.faults / 2, self.faults - 1].map(|most| Reduction::Number("faults", most)),
            );
            let skipped = &swarm.skipped.numbers;
            steps.extend((0..self.faults.min(FEW_FAULTS)).filter(|n| !skipped.contains(n)).map(Reduction::Without));
        }
        steps
    }
}
