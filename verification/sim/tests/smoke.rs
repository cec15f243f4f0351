//! A few short seeds and a small model, which are quick even without optimisation. The long runs are in `simulations/`.

use drachma_sim::ending::{NotJudged, RunVerdict};
use drachma_sim::model::{self, ModelName, Options};
use drachma_sim::plan::Plan;
use drachma_sim::roles::REAL;
use drachma_sim::trace::TraceRetention;

fn short(seed: u64) -> Plan {
    Plan { seed, with: "size=small,delays=0,safety=2s".parse().expect("valid overrides") }
}

#[test]
fn short_seeds_pass_all_checks() {
    let mut settled = 0;
    for seed in 1..3 {
        let plan = short(seed);
        let outcome = REAL.run_plan(&plan, TraceRetention::NOTHING, u64::MAX);
        assert!(outcome.verdict.has_passed(), "{plan}: {}", outcome.verdict);
        settled += outcome.history.settled();
    }
    assert!(settled > 0, "no transfer has an outcome");
}

#[test]
fn a_run_that_is_stopped_early_is_not_checked() {
    let whole = REAL.run_plan(&short(0), TraceRetention::NOTHING, u64::MAX);
    assert!(whole.verdict.has_passed(), "{}", whole.verdict);
    let stopped = REAL.run_plan(&short(0), TraceRetention::NOTHING, whole.events / 10);
    assert_eq!(stopped.verdict, RunVerdict::NotJudged(NotJudged::Unfinished));
}

#[test]
fn a_transfer_across_groups_is_atomic_in_every_order_of_messages() {
    let bounds = Options { elections: 0, crashes: 0, timers: 0, commands: 1, ..Options::of(ModelName::Commit) };
    let report = model::check(ModelName::Commit, &bounds, &|_| {});
    assert_eq!(report.conclusion(), model::Conclusion::Complete, "{:?}", report.progress);
}
