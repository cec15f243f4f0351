//! Tests that the models find every planted bug within their scope.

use drachma_sim::bugs::Bug;
use drachma_sim::model::{self, ModelName, Options};
use drachma_sim::planted::PlantedBugGuard;

#[test]
#[cfg_attr(debug_assertions, ignore = "minutes in a debug build: `check.sh full` runs it in a release build")]
fn each_planted_bug_is_found_with_a_shortest_path() {
    let paxos = Options { elections: 1, crashes: 1, doubts: 0, timers: 0, ..Options::of(ModelName::Paxos) };
    let doubt = Options { doubts: 1, ..paxos.clone() };
    let commit = Options { elections: 1, crashes: 1, timers: 0, commands: 1, ..Options::of(ModelName::Commit) };
    let votes = Options { invariants: vec!["votes-are-applied".to_owned()], ..commit.clone() };
    let bundles =
        Options { bundles: true, end_at_once: true, timers: 1, depth: Some(17), threads: 1, ..commit.clone() };
    let ends = Options { invariants: vec!["ends-are-known".to_owned()], timers: 0, ..bundles.clone() };
    let moving = Options { elections: 0, crashes: 0, ..Options::of(ModelName::Move) };
    let across = Options { across: true, ..moving.clone() };
    let failover = Options { commands: 0, ..Options::of(ModelName::Move) };
    let cancel = Options { cancels: 1, timers: 0, ..bundles.clone() };
    let general = Options::of(ModelName::Bundles);
    let stamped = Options { invariants: vec!["decisions-follow-votes".to_owned()], ..general.clone() };
    let members = Options { threads: 1, ..Options::of(ModelName::Members) };
    let losses = Options { invariants: vec!["lost-tails".to_owned()], timers: 0, ..members.clone() };
    let stuck = "after a loss of power and of any one node, a leader is elected";
    // Each case has a model, its bounds, a bug, the property that it breaks, and the length of the shortest
    // counterexample.
    let found = [
        (ModelName::Paxos, &paxos, Bug::AcceptedBeforeSync, "durable before said", 1),
        (ModelName::Paxos, &paxos, Bug::PromiseIgnored, "agreement", 9),
        (ModelName::Paxos, &doubt, Bug::TruncatedLogVotes, "agreement", 10),
        (ModelName::Commit, &commit, Bug::VotedOnReceipt, "atomicity", 5),
        (ModelName::Commit, &votes, Bug::VotedOnReceipt, "votes-are-applied", 2),
        (ModelName::Commit, &commit, Bug::ResolvedOnReceipt, "without faults everything comes to rest", 9),
        (ModelName::Commit, &ends, Bug::UnknownBundleEnded, "ends-are-known", 0),
        (ModelName::Commit, &cancel, Bug::CancelNotRecorded, "what is answered is what happened", 2),
        (ModelName::Bundles, &general, Bug::BatchedVotesAllYes, "atomicity", 6),
        (ModelName::Bundles, &general, Bug::BatchedCommitsEarly, "atomicity", 7),
        (ModelName::Bundles, &general, Bug::BundleEndsTogether, "a transaction needs only its own groups", 6),
        (ModelName::Bundles, &stamped, Bug::BatchedVotesAtFirst, "decisions-follow-votes", 6),
        (ModelName::Move, &moving, Bug::ServesUndecided, "one owner, or a complete copy after the commit", 13),
        (ModelName::Move, &moving, Bug::WrittenWhileFrozen, "nothing is lost or doubled", 19),
        (ModelName::Move, &across, Bug::FrozenInDoubt, "nothing is lost or doubled", 21),
        (ModelName::Move, &failover, Bug::FrozenForGood, "without faults everything comes to rest", 10),
        (ModelName::Members, &losses, Bug::LostTailsElect, "lost-tails", 0),
        (ModelName::Members, &members, Bug::NewMembersNotAsked, stuck, 0),
    ];
    for (model, bounds, bug, property, steps) in found {
        let report = {
            let _planting = PlantedBugGuard::new(Some(bug));
            model::check(model, bounds, &|_| {})
        };
        let broken = report.verdicts.iter().find(|verdict| verdict.is_broken());
        let broken = broken.unwrap_or_else(|| panic!("{} is not found: {:?}", bug.name(), report.progress));
        let path = broken.path.as_ref().unwrap();
        println!("{}: {} in {} steps", bug.name(), broken.name, path.len());
        assert_eq!((broken.name, path.len()), (property, steps), "{path:#?}");
    }
}
