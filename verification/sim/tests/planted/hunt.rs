//! Planted bugs are found, in seeds that pass without them.

use drachma_sim::bugs::Bug;
use drachma_sim::checkers::{Violation, ViolationClass};
use drachma_sim::plan::Plan;
use drachma_sim::planted::{HuntResult, PlantedBugGuard, Seeds, find_seed, hunt};
use drachma_sim::roles::REAL;
use drachma_sim::trace::TraceRetention;

const SEEDS_PER_BUG: u64 = 24;

fn seeds(from: u64, count: u64) -> Seeds {
    Seeds { from, count, threads: std::thread::available_parallelism().map_or(1, usize::from) }
}

fn class(finding: &HuntResult) -> Option<ViolationClass> {
    finding.found.as_ref().map(|(_, violation)| violation.class)
}

/// These three bugs show quickly enough for a debug build.
#[test]
fn bugs_of_replication_commits_and_payments_are_found() {
    for bug in [Bug::AcceptedBeforeSync, Bug::SameAttempt, Bug::ReusedNameReplayed] {
        assert!(find_seed(&REAL, bug, seeds(0, SEEDS_PER_BUG)).is_some(), "{} is not found", bug.name());
    }
}

#[test]
fn a_recovery_that_trusts_old_copies_is_found() {
    for (bug, text) in [(Bug::RecoverClaimsNoLoss, "before the report's date"), (Bug::RecoverCountsOldCopy, "proves")] {
        let found = find_seed(&REAL, bug, seeds(0, SEEDS_PER_BUG));
        assert!(found.as_ref().is_some_and(|(_, violation)| violation.text.contains(text)), "{bug:?}: {found:?}");
    }
}

#[test]
fn the_bugs_of_revisions_and_expiry_are_found() {
    for bug in Bug::ALL.iter().filter(|bug| (Bug::RevisionUnchecked..=Bug::ListMissesShard).contains(bug)) {
        let finding = hunt(&REAL, *bug, seeds(0, 2 * SEEDS_PER_BUG));
        println!("{finding}");
        assert!(finding.found.is_some(), "{} is not found", bug.name());
    }
}

#[test]
fn the_bugs_of_init_are_found() {
    for bug in [
        Bug::EmptiedFounderVotes,
        Bug::OutdatedInitObeyed,
        Bug::InitIgnoresRecord,
        Bug::EmptyFounderAccepted,
        Bug::UnequalFoundersAccepted,
    ] {
        let found = find_seed(&REAL, bug, seeds(0, 4 * SEEDS_PER_BUG));
        assert_eq!(found.map(|(_, violation)| violation.checker), Some("bootstrap"), "{}", bug.name());
    }
}

#[test]
fn slow_seeds_find_the_timers_that_assume_a_fast_cluster() {
    // A group either finds no leader, or keeps losing it.
    assert_eq!(
        class(&hunt(&REAL, Bug::FixedElectionDeadline, seeds(0, SEEDS_PER_BUG))),
        Some(ViolationClass::Liveness)
    );
    let found = hunt(&REAL, Bug::FixedRetry, seeds(0, SEEDS_PER_BUG)).found;
    assert_eq!(found.map(|(_, violation)| violation.checker), Some("resends"));
}

#[test]
fn a_hostile_client_finds_the_derived_id_and_the_date() {
    for (bug, parts) in [
        (Bug::DerivedIdTaken, &["two operations with one derived id"][..]),
        (Bug::DateUnbounded, &["beyond the calendar"]),
        // With this bug, rows that share an id are neither sorted nor paired, so either message may come first.
        (Bug::SidesPairedById, &["Unpaired", "out of order"]),
    ] {
        let found = find_seed(&REAL, bug, seeds(0, SEEDS_PER_BUG));
        let is_found =
            found.as_ref().is_some_and(|(_, violation)| parts.iter().any(|part| violation.text.contains(part)));
        assert!(is_found, "{}: {found:?}", bug.name());
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "minutes in a debug build: `check.sh full` runs it in a release build")]
fn a_write_without_an_agreed_date_is_found() {
    let found = find_seed(&REAL, Bug::WritesWithoutDate, seeds(0, 4 * SEEDS_PER_BUG));
    assert_eq!(found.map(|(_, violation)| violation.checker), Some("dates"));
}

#[test]
fn a_plan_that_is_judged_on_its_own_sample_is_found() {
    assert_eq!(hunt(&REAL, Bug::JudgedOnOwnSample, seeds(0, SEEDS_PER_BUG)).seeds, 1);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "minutes in a debug build: `check.sh full` runs it in a release build")]
fn a_lie_that_is_believed_is_found() {
    let of_access = [Bug::AccessHearsayTaken, Bug::AccessNumbersCompared];
    for bug in [Bug::HearsayBelieved, Bug::DeletedUnconfirmed, Bug::StrangerHeard].into_iter().chain(of_access) {
        assert!(find_seed(&REAL, bug, seeds(0, SEEDS_PER_BUG)).is_some(), "{} is not found", bug.name());
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "minutes in a debug build: `check.sh full` runs it in a release build")]
fn a_hasty_placer_is_found() {
    for bug in [Bug::NoRest, Bug::SilenceInherited] {
        let found = find_seed(&REAL, bug, seeds(0, 4 * SEEDS_PER_BUG));
        println!("{}: {found:?}", bug.name());
        assert!(found.is_some(), "{} is not found", bug.name());
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "minutes in a debug build: `check.sh full` runs it in a release build")]
fn the_bugs_of_names_are_found() {
    let bugs = Bug::ALL.iter().filter(|bug| (Bug::NameAtFirstAccount..=Bug::PosterImports).contains(bug));
    let found: Vec<_> = bugs.map(|bug| (bug.name(), find_seed(&REAL, *bug, seeds(0, SEEDS_PER_BUG)))).collect();
    for (name, found) in &found {
        println!("{name}: {:?}", found.as_ref().map(|(seed, violation)| (seed, violation.checker)));
    }
    assert!(found.iter().all(|(_, found)| found.is_some()));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "minutes in a debug build: `check.sh full` runs it in a release build")]
fn the_bugs_of_payments_are_found_by_their_checker() {
    for bug in Bug::ALL.iter().filter(|bug| (Bug::ReversalIgnoresSlot..=Bug::HoldReversed).contains(bug)) {
        let found = find_seed(&REAL, *bug, seeds(0, SEEDS_PER_BUG));
        let is_expected = |violation: &Violation| match bug {
            // Clients cannot see what a source held at the commit. Only the serial order shows that.
            Bug::SourceSkipped => violation.checker == "cut" && violation.text.contains("a later source pays"),
            _ => violation.checker == "payments",
        };
        assert!(found.as_ref().is_some_and(|(_, violation)| is_expected(violation)), "{}: {found:?}", bug.name());
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "minutes in a debug build: `check.sh full` runs it in a release build")]
fn the_bugs_of_updates_and_closings_are_found() {
    let bugs = Bug::ALL.iter().filter(|bug| (Bug::UpdateUnlocked..=Bug::ClosingReadLast).contains(bug));
    let findings: Vec<_> = bugs.map(|bug| hunt(&REAL, *bug, seeds(0, 4 * SEEDS_PER_BUG))).collect();
    for finding in &findings {
        println!("{finding}");
    }
    assert!(findings.iter().all(|finding| finding.found.is_some()));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "minutes in a debug build: `check.sh full` runs it in a release build")]
fn the_bugs_of_a_recovery_are_found() {
    for bug in [Bug::RecoverPresumesAbort, Bug::RecoverIgnoresOpenItems, Bug::RecoverSkipsEntry, Bug::RecoverKeepsHalf]
    {
        assert!(find_seed(&REAL, bug, seeds(0, SEEDS_PER_BUG)).is_some(), "{} is not found", bug.name());
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "minutes in a debug build: `check.sh full` runs it in a release build")]
fn the_bugs_of_bundles_of_transactions_are_found() {
    for bug in [Bug::BatchedVotesAllYes, Bug::BatchedVotesAtFirst, Bug::BatchedCommitsEarly, Bug::StepBatchHasOneUser] {
        assert!(find_seed(&REAL, bug, seeds(0, SEEDS_PER_BUG)).is_some(), "{} is not found", bug.name());
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "minutes in a debug build: `check.sh full` runs it in a release build")]
fn the_bugs_that_need_many_requests_are_found_by_their_checkers() {
    for (bug, checker) in
        [(Bug::QueueUnbounded, "bounds"), (Bug::RefundUnchecked, "grants"), (Bug::HiddenNameCounts, "names")]
    {
        let found = hunt(&REAL, bug, seeds(0, SEEDS_PER_BUG)).found;
        assert_eq!(found.map(|(_, violation)| violation.checker), Some(checker), "{}", bug.name());
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "minutes in a debug build: `check.sh full` runs it in a release build")]
fn the_bugs_of_bundles_are_found_by_models_and_trials() {
    for bug in [
        Bug::BundleAborted,
        Bug::BundleAwaitsAllVotes,
        Bug::BundleDatedAtHome,
        Bug::BundleDecidedTwice,
        Bug::BundleEndTooEarly,
        Bug::BundleIgnoresAttempt,
        Bug::BundlesForgotten,
        Bug::BundlesUnbounded,
        Bug::LateBundleDecided,
        Bug::LaterLeavesAtOnce,
        Bug::MovedSideSkipped,
        Bug::OutcomeLeavesHeld,
        Bug::OwnIdIsPlain,
        Bug::PlainNeverWaits,
        Bug::VotedAfterEnd,
    ] {
        assert!(hunt(&REAL, bug, seeds(0, SEEDS_PER_BUG)).found.is_some(), "{} is not found", bug.name());
    }
}

#[test]
fn retries_of_a_report_do_not_extend_the_time_to_recover() {
    let with = "books=10000,clients=1,operations=20,safety=3s,damage=0,pages=1,controls=0,members=0,shard-moves=0,\
                policies=0,stream=0,audits=0,payments=0,upgrade=0,delays=0";
    let _planting = PlantedBugGuard::new(Some(Bug::NeverResolved));
    // In other seeds nothing is stuck, or a client is reported first.
    let outcome = (0..40)
        .map(|seed| Plan { seed, with: with.parse().expect("it is allowed") })
        .map(|plan| REAL.run_plan(&plan, TraceRetention::NOTHING, u64::MAX))
        .find(|outcome| outcome.verdict.violation().is_some_and(|found| found.text.contains("waits for its report")))
        .expect("some seed leaves a report waiting");
    assert_eq!(outcome.verdict.violation().map(|found| found.checker), Some("liveness"));
    assert!(
        outcome.recovery_time < 5 * outcome.recovery_bound,
        "{} us, with a bound of {}",
        outcome.recovery_time,
        outcome.recovery_bound
    );
}

// The hunt runs each failing seed again without the bug, and counts it only if that passes.
#[test]
#[cfg_attr(debug_assertions, ignore = "minutes in a debug build: `check.sh full` runs it in a release build")]
fn a_transaction_that_never_resolves_is_a_liveness_violation() {
    assert_eq!(class(&hunt(&REAL, Bug::NeverResolved, seeds(0, SEEDS_PER_BUG))), Some(ViolationClass::Liveness));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "minutes in a debug build: `check.sh full` runs it in a release build")]
fn an_entry_heals_from_a_copy_that_is_only_accepted() {
    let found = hunt(&REAL, Bug::AcceptedCopyRefused, seeds(0, SEEDS_PER_BUG)).found;
    assert!(
        found.as_ref().is_some_and(|(_, violation)| violation.text.contains("as lost, but there is a good copy")),
        "{found:?}"
    );
}

#[test]
#[cfg_attr(debug_assertions, ignore = "minutes in a debug build: `check.sh full` runs it in a release build")]
fn the_first_seed_that_shows_a_bug_does_not_depend_on_the_threads() {
    let found = |threads| hunt(&REAL, Bug::NeverAsks, Seeds { threads, ..seeds(0, SEEDS_PER_BUG) }).found;
    assert!(found(1).is_some());
    assert_eq!(found(1), found(3));
}

#[test]
fn each_trial_of_a_damaged_log_fails_with_its_bug() {
    for (bug, trial) in Bug::ALL.iter().filter_map(|bug| Some((*bug, drachma_sim::disk::trials::of(*bug)?))) {
        assert!(drachma_sim::planted::by_trial(bug, trial).is_some(), "{}", bug.name());
    }
}
