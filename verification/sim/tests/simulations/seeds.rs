//! Runs simulator seeds in the test suite: the real roles under every fault and every checker.
//!
//! `DRACHMA_SEEDS` sets the number of seeds, `DRACHMA_SEED_FROM` the first one. `drachma sim` does the same and more.

use std::sync::atomic::AtomicBool;
use std::time::Duration;

use drachma_protocol::model::Transfer;
use drachma_protocol::rng::test_rounds;
use drachma_sim::checkers::{Checkers, ViolationClass, canary::Canary};
use drachma_sim::coverage::{Coverage, CoverageKind};
use drachma_sim::faults::FaultKind;
use drachma_sim::plan::{Overrides, Plan};
use drachma_sim::roles::REAL;
use drachma_sim::run::{Hunt, HuntProgress, LINES, Simulation};
use drachma_sim::shrink::{ShrinkLimits, shrink};
use drachma_sim::trace::TraceRetention;

const SEEDS: u64 = 24;

/// The percentage of seeds that commit each kind of payment, or finish each kind of reading.
const USUAL_SHARES: [(CoverageKind, &str, u64); 15] = [
    (CoverageKind::PaymentSeeds, "payment", 70),
    (CoverageKind::PaymentSeeds, "capture", 50),
    (CoverageKind::PaymentSeeds, "sweep", 60),
    (CoverageKind::PaymentSeeds, "split payment", 40),
    (CoverageKind::PaymentSeeds, "partial payment", 30),
    (CoverageKind::PaymentSeeds, "reversal", 60),
    (CoverageKind::PaymentSeeds, "closing", 80),
    (CoverageKind::PaymentSeeds, "freeze", 55),
    (CoverageKind::PaymentSeeds, "limit", 60),
    (CoverageKind::PaymentSeeds, "forced posting", 50),
    (CoverageKind::PaymentSeeds, "chargeback", 50),
    (CoverageKind::BooksSeeds, "report", 80),
    (CoverageKind::BooksSeeds, "sorted accounts", 50),
    (CoverageKind::BooksSeeds, "list", 70),
    (CoverageKind::BooksSeeds, "events", 70),
];

/// Three standard deviations below the mean number of seeds that have something. Any change of the engine changes the
/// course of every seed, so a bound near the mean would fail by chance.
fn fewest_by_chance(seeds: u64, percent: u64) -> u64 {
    let deviation = (seeds * percent * (100 - percent)).isqrt();
    (seeds * percent).saturating_sub(3 * deviation).div_ceil(100)
}

fn env_number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} is `{text}`, not a number")))
}

#[test]
fn every_seed_passes_all_checkers() {
    let count = env_number("DRACHMA_SEEDS").unwrap_or(test_rounds(SEEDS));
    let from = env_number("DRACHMA_SEED_FROM").unwrap_or(0);
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    println!("{count} seeds from {from}");
    let summary = REAL.hunt(from, count, threads, &|failure| println!("{failure}\n"));
    println!("{summary}");
    assert!(summary.failed.is_empty(), "{} of {count} seeds failed", summary.failed.len());
    assert!(!summary.is_inconclusive(), "{:?}", summary.not_judged);
    assert!(summary.committed > count * 20 && summary.reads > count, "the runs did something");
    // A debug build runs too few seeds to judge their shares.
    if count < SEEDS {
        return;
    }
    for (kind, name, usual_percent) in USUAL_SHARES {
        let seeds = summary.coverage.count(kind, name);
        let least = fewest_by_chance(count, usual_percent);
        assert!(seeds >= least, "only {seeds} of {count} seeds have `{name}`; expected at least {least}");
    }
}

#[test]
#[ignore = "slow: ./check.sh slow-tests"]
fn the_steps_of_transactions_travel_in_bundles() {
    let mut missing = vec!["Begin", "Decide", "Prepare", "Resolve", "Vote", "Resolved", "waiting"];
    // Without overrides, because ordinary seeds must have them.
    let mut with_bundles = 0;
    for seed in 0..24 {
        let coverage = REAL.run_plan(&Plan::of(seed), TraceRetention::NOTHING, u64::MAX).coverage;
        missing.retain(|name| coverage.count(CoverageKind::Batched, name) == 0);
        with_bundles += u64::from(coverage.count(CoverageKind::Batched, "Prepare") > 0);
        if missing.is_empty() && seed >= 4 && 2 * with_bundles > seed + 1 {
            return;
        }
    }
    panic!("{with_bundles} of 24 seeds have bundles; never in one: {missing:?}");
}

#[test]
fn the_change_stream_is_followed_backed_up_and_restored() {
    let with = "delays=0,stream=10000,restore=1,audits=10000,kinds=none,loss=0,safety=3s";
    let mut rows = 0;
    let mut checks = 0;
    let mut readings = 0;
    for seed in 0..2 {
        let outcome = REAL.run_plan(
            &Plan { seed, with: with.parse().expect("it is allowed") },
            TraceRetention::NOTHING,
            u64::MAX,
        );
        assert!(outcome.verdict.has_passed(), "{}", outcome.verdict);
        let count = |name| outcome.coverage.count(CoverageKind::Backup, name);
        assert!(count("check stored") > 0 && count("restored") + count("restored without keys") == 1);
        readings += outcome.coverage.count(CoverageKind::Books, "read after a restore");
        let windows = || outcome.history.windows.iter().map(|record| &record.window);
        rows += windows().map(|window| window.rows.len()).sum::<usize>();
        checks +=
            outcome.history.checks.iter().filter(|check| windows().any(|window| window.until >= check.cut)).count();
    }
    assert!(rows > 20 && checks > 0 && readings > 0, "{rows} rows, {checks} checks, {readings} readings");
}

#[test]
fn locks_expire_and_keys_are_listed_while_shards_move() {
    let with = "size=small,delays=0,revisions=80,shard-moves=300000,stream=40000,restore=1,disasters=3,payments=0,\
                books=0,controls=0,damage=0,members=0,safety=5s";
    let mut coverage = Coverage::default();
    let mut missing = Vec::new();
    for seed in 0..40 {
        let plan = Plan { seed, with: with.parse().expect("it is allowed") };
        let outcome = REAL.run_plan(&plan, TraceRetention::NOTHING, u64::MAX);
        assert!(!outcome.verdict.has_failed(), "{plan}: {}", outcome.verdict);
        coverage.merge(&outcome.coverage);
        missing = coverage.zeros();
        missing.retain(|(kind, name)| *kind == CoverageKind::Key || *name == "revision after a restore");
        if missing.is_empty() {
            break;
        }
    }
    assert!(missing.is_empty(), "never: {missing:?}");
}

#[test]
fn groups_begin_although_founders_are_late_emptied_or_lost() {
    let with = "delays=0,late-founders=50000,kinds=wipe,size=small,repairs=0,operations=5,safety=2s";
    let mut missing = vec!["founder late", "founder emptied", "founder lost"];
    for seed in 0..100 {
        let plan = Plan { seed, with: with.parse().expect("it is allowed") };
        if !plan.draw().0.has(FaultKind::Wipe) {
            continue;
        }
        let outcome = REAL.run_plan(&plan, TraceRetention::NOTHING, u64::MAX);
        assert!(!outcome.verdict.has_failed(), "{plan}: {}", outcome.verdict);
        missing.retain(|name| !outcome.verdict.has_passed() || outcome.coverage.count(CoverageKind::Growth, name) == 0);
        if missing.is_empty() {
            return;
        }
    }
    panic!("never in a run that has passed: {missing:?}");
}

#[test]
fn threads_stall_in_every_way_and_proposals_reach_later_leaderships() {
    let with = "delays=0,stalls=20000,moves=200000,kinds=none,loss=0,damage=0,members=0,upgrade=0,size=small,safety=3s";
    let mut coverage = Coverage::default();
    let mut missing = Vec::new();
    for seed in 0..60 {
        let plan = Plan { seed, with: with.parse().expect("it is allowed") };
        let outcome = REAL.run_plan(&plan, TraceRetention::NOTHING, u64::MAX);
        assert!(outcome.verdict.has_passed(), "{plan}: {}", outcome.verdict);
        coverage.merge(&outcome.coverage);
        missing = coverage.zeros();
        missing.retain(|(kind, _)| *kind == CoverageKind::Stall);
        if missing.is_empty() {
            break;
        }
    }
    assert!(missing.is_empty(), "never: {missing:?}");
}

#[test]
fn a_slow_cluster_keeps_its_leaders_and_commits_across_groups() {
    let calm = "size=small,delays=0,calm=1,clients=2,members=0,stream=0,books=0,audits=0,shard-moves=2000000";
    let has_two_groups = |plan: &Plan| plan.draw().0.shape.groups.len() == 2;
    let slowest_region_preferred = "round-trip=300000,sync=100000,regions=1,zones=3,leader-zone=2";
    for slowness in ["round-trip=1000000,bandwidth=2000", "sync=1000000", slowest_region_preferred] {
        let with: Overrides = format!("{calm},{slowness},safety=40s").parse().expect("it is allowed");
        let plan = (0..).map(|seed| Plan { seed, with: with.clone() }).find(has_two_groups).expect("most seeds do");
        let outcome = REAL.run_plan(&plan, TraceRetention::NOTHING, u64::MAX);
        assert!(outcome.verdict.has_passed(), "{plan}: {}", outcome.verdict);
        let map = plan.draw().0.shape.map;
        let mut committed = outcome.history.transfers.values().filter(|record| record.committed_at().is_some());
        let is_across = |transfer: &Transfer| map.owner_of(transfer.debit) != map.owner_of(transfer.credit);
        assert!(committed.any(|record| is_across(&record.transfer)), "{plan}");
    }
}

#[test]
fn the_access_list_changes_with_and_without_users() {
    for rights in [0, 300_000] {
        let with =
            format!("delays=0,rights={rights},placement=1,upgrade=0,moves=1000000,kinds=none,operations=5,safety=5s");
        let outcome = REAL.run_plan(
            &Plan { seed: 2, with: with.parse().expect("it is allowed") },
            TraceRetention::NOTHING,
            u64::MAX,
        );
        assert!(outcome.verdict.has_passed(), "{}", outcome.verdict);
        assert!(outcome.coverage.count(CoverageKind::Growth, "access list stored") > 0, "{with}");
    }
}

#[test]
fn recoveries_keep_their_promises_and_do_not_disturb_the_run() {
    let run = |seed, disasters: u64| {
        let with = format!("delays=0,disasters={disasters},restore=0,safety=4s").parse().expect("it is allowed");
        REAL.run_plan(&Plan { seed, with }, TraceRetention::NOTHING, u64::MAX)
    };
    let mut missing = vec!["all healthy", "majority lost", "old copy recognised"];
    for seed in 0..12 {
        let outcome = run(seed, 12);
        assert!(!outcome.verdict.has_failed(), "seed {seed}: {}", outcome.verdict);
        if seed == 0 {
            assert_eq!(outcome.hash, run(seed, 0).hash);
        }
        if outcome.verdict.has_passed() {
            missing.retain(|name| outcome.coverage.count(CoverageKind::Disaster, name) == 0);
        }
        if missing.is_empty() && seed >= 2 {
            return;
        }
    }
    panic!("never in a run that has passed: {missing:?}");
}

#[test]
fn two_runs_of_a_seed_are_equal() {
    for seed in 0..test_rounds(5) {
        let first = REAL.run(seed, 0);
        let second = REAL.run(seed, 100);
        assert_eq!(
            (first.hash, first.events, first.length),
            (second.hash, second.events, second.length),
            "seed {seed}"
        );
    }
}

#[test]
#[ignore = "slow: ./check.sh slow-tests"]
fn the_whole_trace_of_a_seed_is_the_same_twice() {
    let trace = |seed| REAL.run_plan(&Plan::of(seed), TraceRetention::bytes(64 << 20), u64::MAX).lines;
    let first = trace(7);
    let second = trace(7);
    assert!(first.len() > 1000 && first == second);
}

#[test]
fn the_load_does_not_grow_without_end_where_all_is_fast() {
    // No faults, and delays of 50 us: each operation is answered at once and starts several others.
    let plan = Plan { seed: 988, with: "size=large,delays=0,safety=15s".parse().expect("it is allowed") };
    let outcome = REAL.run_plan(&plan, TraceRetention::NOTHING, u64::MAX);
    assert!(outcome.verdict.has_passed(), "{}", outcome.verdict);
    assert!(outcome.events < 1_000_000, "{} events", outcome.events);
}

#[test]
#[ignore = "slow: ./check.sh slow-tests"]
fn removing_clients_and_faults_does_not_change_the_first_clients_draws() {
    // Client 0 sends the same requests, whichever other clients exist; its first operation is drawn before any
    // response.
    let plan = |seed: u64, text: &str| Plan { seed, with: text.parse().expect("it is allowed") };
    let first = |seed: u64, text: &str| {
        let history = REAL.run_plan(&plan(seed, text), TraceRetention::NOTHING, u64::MAX).history;
        let records = history.transfers.into_values();
        records.filter(|record| record.invoked == 1).map(|record| format!("{:?}", record.transfer)).collect::<Vec<_>>()
    };
    let begins = |seed: &u64| !first(*seed, "clients=1,operations=1,faults=0,safety=0.1s").is_empty();
    let seed = (11..40).find(begins).expect("the first client of some seed begins with transfers");
    let all = first(seed, "");
    let one = first(seed, "clients=1,faults=0,loss=0");
    assert_eq!(all, one);
    let few =
        REAL.run_plan(&plan(seed, "clients=1,operations=3,batch=1,safety=0.5s"), TraceRetention::NOTHING, u64::MAX);
    assert!(few.history.transfers.len() + few.history.reads.len() <= 20, "{:?}", few.history);
    assert!(few.verdict.has_passed(), "{}", few.verdict);
}

/// Very short runs, for tests of the hunt itself.
fn short() -> Overrides {
    "delays=0,safety=1s".parse().expect("it is allowed")
}

fn only_a_canary() -> Checkers {
    let mut checkers = Checkers::none();
    checkers.add(Box::new(Canary));
    checkers
}

#[test]
fn a_canary_is_reported_with_its_seed_and_how_to_see_it_again() {
    let simulation = Simulation { checkers: &only_a_canary, ..REAL };
    let outcome = simulation.run(4, 0);
    let violation = outcome.verdict.violation().expect("the canary always fails");
    let failure = simulation.explain(&Plan::of(4), &outcome, violation, LINES, None);
    assert_eq!((failure.seed, failure.violation.checker), (4, "canary"));
    assert!(failure.lines.len() > 50);
    assert!(failure.to_string().contains("again: drachma sim --seed 4\n"), "{failure}");
}

#[test]
fn a_canary_failure_shrinks_tenfold_and_its_reported_plan_reproduces_it() {
    let simulation = Simulation { checkers: &only_a_canary, ..REAL };
    let plan = Plan { seed: 4, with: Overrides::default().safety(6_000_000) };
    let never = AtomicBool::new(false);
    let outcome = simulation.run_plan(&plan, TraceRetention::NOTHING, u64::MAX);
    let limits = ShrinkLimits { time: Duration::from_secs(600), runs: 200 };
    let shrunk = shrink(&simulation, &plan, &outcome, limits, &never).expect("it fails");
    assert!(shrunk.events * 10 < shrunk.before && shrunk.runs <= 200, "{shrunk:?}");
    let overrides = shrunk.plan.with.to_string();
    let again = Plan { seed: 4, with: overrides.parse().expect("it is the reported run") };
    let outcome = simulation.run_plan(&again, TraceRetention::NOTHING, u64::MAX);
    assert_eq!(
        (outcome.events, outcome.verdict.violation().map(|found| found.checker)),
        (shrunk.events, Some("canary"))
    );
}

/// Runs `count` seeds that all fail. Returns the number of failures, their worst class, and the number of seeds run.
fn canary_hunt(stop: &AtomicBool, count: u64) -> (u64, Option<ViolationClass>, u64) {
    let simulation = Simulation { checkers: &only_a_canary, ..REAL };
    let progress = HuntProgress::default();
    let trace_lengths = std::sync::Mutex::new(Vec::new());
    let limits = ShrinkLimits { time: Duration::from_secs(600), runs: 5 };
    let hunt =
        Hunt { from: 5, count, with: short(), threads: 2, lines: 10, shrink: Some(limits), stop, progress: &progress };
    let summary = simulation.hunt_for(&hunt, &|failure| {
        trace_lengths.lock().expect("no thread panics").push(failure.lines.len());
    });
    let mut trace_lengths = trace_lengths.into_inner().expect("no thread panics");
    trace_lengths.sort_unstable();
    let expected: &[usize] = if count == 0 || summary.failed.is_empty() { &[] } else { &[0, 0, 10] };
    assert_eq!(trace_lengths, expected, "only the first failure of a checker has its trace");
    (summary.failed.len() as u64, summary.worst(), progress.seeds.into_inner())
}

#[test]
fn a_hunt_counts_its_failures_and_stops_when_told() {
    assert_eq!(canary_hunt(&AtomicBool::new(false), 3), (3, Some(ViolationClass::Safety), 3));
    assert_eq!(canary_hunt(&AtomicBool::new(true), 3), (0, None, 0));
}
