//! Tests that the models find every planted bug within their scope.

use drachma_protocol::planted::Bug;
use drachma_sim::model::{self, Name, Options};
use drachma_sim::planted::Planting;

#[test]
#[cfg_attr(debug_assertions, ignore = "minutes in a debug build: `check.sh full` runs it in a release build")]
fn each_planted_bug_is_found_with_a_shortest_path() {
    let paxos = Options { elections: 1, crashes: 1, doubts: 0, timers: 0, ..Options::of(Name::Paxos) };
    let doubt = Options { doubts: 1, ..paxos.clone() };
    let commit = Options { elections: 1, crashes: 1, timers: 0, commands: 1, ..Options::of(Name::Commit) };
    let votes = Options { invariants: vec!["votes-are-applied".to_owned()], ..commit.clone() };
    let bundles =
        Options { bundles: true, end_at_once: true, timers: 1, depth: Some(17), threads: 1, ..commit.clone() };
    let late = Options { late_account: true, timers: 0, ..bundles.clone() };
    let locked = Options { locked_account: true, crashes: 0, timers: 0, ..bundles.clone() };
    let ends = Options { invariants: vec!["ends-are-known".to_owned()], timers: 0, ..bundles.clone() };
    let moving = Options { elections: 0, crashes: 0, ..Options::of(Name::Move) };
    let across = Options { across: true, ..moving.clone() };
    let failover = Options { commands: 0, ..Options::of(Name::Move) };
    let cancel = Options { cancels: 1, timers: 0, ..bundles.clone() };
    let general = Options::of(Name::Bundles);
    let stamped = Options { invariants: vec!["decisions-follow-votes".to_owned()], ..general.clone() };
    let members = Options { threads: 1, ..Options::of(Name::Members) };
    let losses = Options { invariants: vec!["lost-tails".to_owned()], timers: 0, ..members.clone() };
    let stuck = "after a loss of power and of any one node, a leader is elected";
    let found = [
        (Name::Paxos, &paxos, Bug::AcceptedBeforeSync, "durable before said", 1),
        (Name::Paxos, &paxos, Bug::PromiseIgnored, "agreement", 9),
        (Name::Paxos, &doubt, Bug::TruncatedLogVotes, "agreement", 10),
        (Name::Commit, &commit, Bug::VotedOnReceipt, "atomicity", 5),
        (Name::Commit, &votes, Bug::VotedOnReceipt, "votes-are-applied", 2),
        (Name::Commit, &commit, Bug::ResolvedOnReceipt, "without faults everything comes to rest", 9),
        (Name::Commit, &late, Bug::VotesForgotten, "what is answered is what happened", 15),
        (Name::Commit, &locked, Bug::VotedAfterEnd, "what is answered is what happened", 17),
        (Name::Commit, &bundles, Bug::OutcomeLeavesHeld, "no attempt is held under an id with an outcome", 15),
        (Name::Commit, &ends, Bug::UnknownBundleEnded, "ends-are-known", 4),
        (Name::Commit, &cancel, Bug::CancelNotRecorded, "what is answered is what happened", 2),
        (Name::Bundles, &general, Bug::BundledVotesAllYes, "atomicity", 6),
        (Name::Bundles, &general, Bug::BundledCommitsEarly, "atomicity", 7),
        (Name::Bundles, &general, Bug::BundleEndsTogether, "a transaction needs only its own groups", 6),
        (Name::Bundles, &stamped, Bug::BundledVotesAtFirst, "decisions-follow-votes", 6),
        (Name::Move, &moving, Bug::ServesUndecided, "one owner, or a complete copy after the commit", 13),
        (Name::Move, &moving, Bug::WrittenWhileFrozen, "nothing is lost or doubled", 19),
        (Name::Move, &across, Bug::FrozenInDoubt, "nothing is lost or doubled", 21),
        (Name::Move, &failover, Bug::FrozenForGood, "without faults everything comes to rest", 10),
        (Name::Members, &losses, Bug::LostTailsElect, "lost-tails", 0),
        (Name::Members, &members, Bug::NewMembersNotAsked, stuck, 0),
    ];
    for (model, bounds, bug, property, steps) in found {
        let report = {
            let _planting = Planting::new(Some(bug));
            model::check(model, bounds, &|_| {})
        };
        let broken = report.verdicts.iter().find(|verdict| verdict.is_broken());
        let broken = broken.unwrap_or_else(|| panic!("{} is not found: {:?}", bug.name(), report.progress));
        let path = broken.path.as_ref().unwrap();
        println!("{}: {} in {} steps", bug.name(), broken.name, path.len());
        assert_eq!((broken.name, path.len()), (property, steps), "{path:#?}");
    }
}
