//! Tests that a leadership does not go back and forth if elections are slow.

use drachma_protocol::ids::NodeId;
use drachma_protocol::message::operator::LeaderPhase;

use super::testing::TestGroup;

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);

fn run(group: &mut TestGroup, lines: &[&str]) {
    for line in lines {
        group.command(line);
    }
}

/// A group in which n2 campaigns, has needed 400 ms for its own promise, and waits for the others'.
fn with_slow_candidate() -> TestGroup {
    let mut group = TestGroup::new(3);
    run(&mut group, &["quiet", "run 300", "disk n2 hold", "move n1 n2", "run 400", "disk n2 go"]);
    assert_eq!(group.phase(N2), LeaderPhase::Candidate);
    group
}

#[test]
fn a_disk_that_is_as_slow_as_during_the_election_does_not_stall() {
    let mut group = with_slow_candidate();
    run(&mut group, &["disk n2 hold", "run 800"]);
    assert!(group.leads(N2));
    group.command("run 500");
    assert!(!group.leads(N2));
}

#[test]
fn a_disk_that_has_been_quick_since_the_election_stalls_after_the_usual_time() {
    let mut group = with_slow_candidate();
    run(&mut group, &["run 100", "disk n2 hold", "transfer n2 1"]);
    assert!(group.leads(N2));
    group.command("run 350");
    assert!(!group.leads(N2));
}

#[test]
fn a_winner_that_is_deposed_before_it_serves_leaves_its_rival_as_much_time_as_it_took() {
    let mut group = with_slow_candidate();
    run(&mut group, &["deliver n2 n3 Prepare", "deliver n3 n2 Promise", "cut n2", "drop n2", "run 700"]);
    run(&mut group, &["mend n2", "time 50", "deliver n2 n3", "deliver n3 n2 Refused", "cut n2"]);
    assert_eq!(group.phase(N2), LeaderPhase::Following);
    let pre_votes = group.leader_status(N2).pre_votes;
    group.command("time 700");
    assert_eq!(group.leader_status(N2).pre_votes, pre_votes);
}

#[test]
fn a_leader_whose_quorum_needs_its_successor_does_not_campaign_against_it() {
    let mut group = TestGroup::new(3);
    run(&mut group, &["quiet", "run 300", "crash n3"]);
    run(&mut group, &["disk n2 hold", "transfer n1 1", "run 150", "disk n2 go", "run 100"]);
    let pre_votes = group.leader_status(N1).pre_votes;
    run(&mut group, &["disk n2 hold", "move n1 n2", "run 1000"]);
    assert_eq!((group.phase(N1), group.leader_status(N1).pre_votes), (LeaderPhase::Following, pre_votes));
    run(&mut group, &["disk n2 go", "run 100"]);
    assert!(group.leads(N2));
}

#[test]
fn quick_voters_do_not_depose_each_other_while_the_quorum_needs_a_slow_disk() {
    let mut group = TestGroup::new(5);
    run(&mut group, &["quiet", "run 300", "crash n1", "disk n4 hold", "disk n5 hold", "link n1 down"]);
    // Both disks finish their writes every 700 ms.
    for _ in 0..5 {
        run(&mut group, &["run 700", "disk n4 go", "disk n5 go", "deliver", "disk n4 hold", "disk n5 hold"]);
    }
    let [second, third] = [N2, NodeId(3)].map(|node| group.leader_status(node));
    assert!(group.leads(N2) || group.leads(NodeId(3)), "{second:?} {third:?}");
    assert!(second.elections + third.elections <= 3, "{second:?} {third:?}");
}

#[test]
fn a_leader_with_a_quick_quorum_waits_for_a_successor_with_a_slow_disk() {
    let mut group = TestGroup::new(3);
    run(&mut group, &["quiet", "run 300", "disk n2 hold", "transfer n1 1", "run 600", "disk n2 go", "run 100"]);
    let round = group.leader_status(N1).ballot.round;
    run(&mut group, &["disk n2 hold", "move n1 n2", "run 1200", "disk n2 go", "run 100"]);
    assert!(group.leads(N2));
    assert_eq!(group.leader_status(N2).ballot.round, round + 1);
}
