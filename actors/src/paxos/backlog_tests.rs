//! Tests that a leader stays while its messages wait behind a backlog, for a limited time.

use drachma_protocol::ids::NodeId;
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::time::{Span, Time};

use super::testing::TestGroup;
use crate::role::{BACKLOG_INTERVAL, Backlog, Direction, Input};

const N1: NodeId = NodeId(1);
const FOLLOWERS: [NodeId; 2] = [NodeId(2), NodeId(3)];

/// A group whose leader n1 has just lost contact with its followers.
fn group_with_silent_leader() -> TestGroup {
    let mut group = TestGroup::new(3);
    for line in ["quiet", "run 1000", "cut n1"] {
        group.command(line);
    }
    assert!(group.leads(N1));
    group
}

/// Runs the group while n1 has a backlog to both followers, which is reported to the `informed` nodes.
fn run_with_backlog(group: &mut TestGroup, informed: &[NodeId], since: Time, millis: u64) {
    for _ in 0..millis / BACKLOG_INTERVAL.as_millis() {
        group.command(&format!("run {}", BACKLOG_INTERVAL.as_millis()));
        for follower in FOLLOWERS {
            let inbound = Backlog { node: N1, direction: Direction::Inbound, since };
            let outbound = Backlog { node: follower, direction: Direction::Outbound, since };
            for (at, backlog) in [(follower, inbound), (N1, outbound)] {
                if informed.contains(&at) {
                    group.step(at, RoleKind::Leader, Input::Backlog(backlog));
                }
            }
        }
    }
}

const ALL: [NodeId; 3] = [N1, FOLLOWERS[0], FOLLOWERS[1]];

fn has_successor(group: &TestGroup) -> bool {
    FOLLOWERS.iter().any(|node| group.leads(*node))
}

#[test]
fn a_backlog_keeps_the_leader_for_a_limited_time() {
    let mut group = group_with_silent_leader();
    let since = group.now;
    run_with_backlog(&mut group, &ALL, since, 35_000);
    assert!(group.leads(N1) && !has_successor(&group));
    run_with_backlog(&mut group, &ALL, since, 6_000);
    assert!(!group.leads(N1) && has_successor(&group));
}

#[test]
fn a_leader_whose_backlog_stops_is_replaced_as_quickly_as_ever() {
    let mut group = group_with_silent_leader();
    let since = group.now;
    run_with_backlog(&mut group, &ALL, since, 5_000);
    group.command("run 450");
    assert!(!group.leads(N1) && has_successor(&group));
}

#[test]
fn a_backlog_that_begins_after_a_heartbeat_was_due_excuses_nothing() {
    let mut group = group_with_silent_leader();
    for _ in 0..10 {
        let since = group.now - Span::from_millis(10);
        run_with_backlog(&mut group, &ALL, since, 100);
    }
    assert!(!group.leads(N1) && has_successor(&group));
}

#[test]
fn the_backlog_of_a_node_that_has_stepped_down_excuses_nothing() {
    let mut group = group_with_silent_leader();
    let since = group.now;
    run_with_backlog(&mut group, &FOLLOWERS, since, 400);
    assert!(!group.leads(N1) && !has_successor(&group));
    group.command("disk n1 hold");
    group.command("mend n1");
    run_with_backlog(&mut group, &FOLLOWERS, since, 3_000);
    assert!(has_successor(&group));
}
