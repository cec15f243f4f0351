//! Tests that a replica reports that it votes only while its leader counts it. Readiness relies on this.

use drachma_protocol::ids::NodeId;

use super::testing::TestGroup;

const N3: NodeId = NodeId(3);

fn run(group: &mut TestGroup, lines: &[&str]) {
    for line in lines {
        group.command(line);
    }
}

/// A group in which n3 votes, and of whose disk there is an outdated copy.
fn formed(witnesses: u16) -> TestGroup {
    let mut group = TestGroup::with_witnesses(3, witnesses);
    run(&mut group, &["quiet", "run 300", "transfer n1 1", "run 100", "copy n3"]);
    run(&mut group, &["transfer n1 2", "transfer n1 3", "run 100"]);
    assert!((1..=3).all(|node| group.status(NodeId(node)).is_voting()));
    group
}

#[test]
fn a_new_or_old_disk_never_reports_a_vote_before_its_admission() {
    for (witnesses, accident) in [(0, "wipe n3"), (0, "restore n3"), (1, "wipe n3"), (1, "restore n3")] {
        let mut group = formed(witnesses);
        run(&mut group, &["crash n3", accident, "start n3"]);
        for _ in 0..100 {
            assert!(!group.status(N3).is_voting(), "{witnesses} witnesses, {accident}");
            group.command("run 5");
        }
        assert!(group.status(N3).foreign, "{witnesses} witnesses, {accident}: it knows why");

        run(&mut group, &["replace-disk n1 n3", "run 300"]);
        let status = group.status(N3);
        assert!(status.is_voting() && !status.foreign, "{witnesses} witnesses, {accident}");
    }
}

#[test]
fn a_restarted_voter_reports_its_vote_once_the_leader_has_synchronised_it() {
    let mut group = formed(0);
    run(&mut group, &["crash n3", "start n3"]);
    assert!(!group.status(N3).is_voting());
    group.command("run 300");
    assert!(group.status(N3).is_voting());
}

#[test]
fn a_witness_still_reports_its_vote_while_a_full_replica_is_down() {
    let mut group = formed(1);
    run(&mut group, &["crash n1", "link n1 down", "run 1500"]);
    assert!(group.status(NodeId(2)).is_voting() && group.status(N3).is_voting());
}

#[test]
fn a_new_witness_reports_its_vote_only_when_the_group_can_lose_another_disk() {
    let mut group = formed(1);
    run(&mut group, &["crash n3", "wipe n3", "start n3", "run 200"]);
    run(&mut group, &["replace-disk n1 n3", "deliver", "disk n2 hold", "run 200"]);
    assert!(!group.status(N3).is_voting(), "only the leader has the admission on its disk");
    run(&mut group, &["disk n2 go", "run 200"]);
    assert!(group.status(N3).is_voting());
}
