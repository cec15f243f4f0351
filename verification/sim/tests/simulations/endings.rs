//! Runs that end with moves which wait for a format version must reach their final checks, like any other run.

use drachma_sim::checkers::conservation::Conservation;
use drachma_sim::checkers::{Checker, Checkers, FinalState, Verdict};
use drachma_sim::coverage::CoverageKind;
use drachma_sim::plan::Plan;
use drachma_sim::roles::REAL;
use drachma_sim::run::Simulation;
use drachma_sim::trace::TraceRetention;

const NAME: &str = "planted imbalance";

/// Credits an account of the final state out of nowhere, and shows the result to the checker of conservation.
struct PlantedImbalance;

impl Checker for PlantedImbalance {
    fn name(&self) -> &'static str {
        NAME
    }

    fn at_end(&mut self, end: &FinalState<'_>) -> Verdict {
        let mut groups = end.groups.clone();
        for account in groups.values_mut().flatten().flat_map(|replica| &mut replica.accounts) {
            if account.id.0 == 1 {
                account.credits_posted += 1;
            }
        }
        let mut altered = FinalState::new(end.shape, end.history, &groups, end.stuck);
        altered.map = end.map;
        altered.account_shards = end.account_shards.clone();
        Conservation.at_end(&altered)
    }
}

/// The imbalance comes last, so it is only reached if all other checkers have accepted the real final state.
fn all_checkers_and_then_an_imbalance() -> Checkers {
    let mut checkers = Checkers::all();
    checkers.add(Box::new(PlantedImbalance));
    checkers
}

#[test]
fn an_imbalance_is_found_at_the_end_of_seeds_that_once_skipped_their_final_checks() {
    let simulation = Simulation { checkers: &all_checkers_and_then_an_imbalance, ..REAL };
    for (seed, with) in [(36_762_087, "size=large"), (102, "size=medium"), (103, "size=large,groups=2,replicas=3")] {
        let plan = Plan { seed, with: with.parse().expect("valid overrides") };
        let ending = simulation.run_plan(&plan, TraceRetention::NOTHING, u64::MAX).verdict;
        let is_found = ending
            .violation()
            .is_some_and(|violation| violation.checker == NAME && violation.text.contains("the posted transfers make"));
        assert!(is_found, "{plan}: {ending}");
    }
}

/// Any change of the engine changes the course of a seed, so this test searches for one that has such a move.
#[test]
fn a_move_that_waits_for_a_format_version_is_cancelled_and_the_run_passes() {
    let with = "delays=0,upgrade=300000,shard-moves=400000,safety=6s,books=0,stream=0,payments=0,operations=10";
    for seed in 60_032..61_000 {
        let plan = Plan { seed, with: with.parse().expect("valid overrides") };
        let outcome = REAL.run_plan(&plan, TraceRetention::NOTHING, u64::MAX);
        assert!(!outcome.verdict.has_failed(), "{plan}: {}", outcome.verdict);
        if outcome.verdict.has_passed()
            && outcome.coverage.count(CoverageKind::Growth, "move blocked by a format version") > 0
        {
            return;
        }
    }
    panic!("no run with a blocked move has passed");
}
