//! Tests batching and pipelined accepts: with both, with each alone, and with neither.

use drachma_protocol::ids::NodeId;
use drachma_protocol::message::client::Response;

use super::testing::TestGroup;
use crate::leader::PipelineLimits;

const N1: NodeId = NodeId(1);
const TRANSFERS: usize = 20;

/// Three replicas with these limits. n1 leads, and has received the transfers, each in a turn of its own. No follower
/// has heard of them yet.
fn loaded_group(limits: PipelineLimits) -> TestGroup {
    let mut group = TestGroup::new(3);
    group.set_pipeline(limits);
    for line in ["quiet", "run 1000"] {
        group.command(line);
    }
    for id in 1..=TRANSFERS {
        group.command(&format!("transfer n1 {id}"));
    }
    group
}

/// For each round trip to the followers, the number of entries in flight and of the transfers that they commit.
fn round_trips(limits: PipelineLimits) -> Vec<(u64, usize)> {
    let mut group = loaded_group(limits);
    let mut trips = Vec::new();
    while let in_flight @ 1.. = group.leader_status(N1).in_flight {
        for line in ["deliver n1 * Accept", "deliver * n1 Accepted"] {
            group.command(line);
        }
        trips.push((in_flight, group.answers().len()));
    }
    trips
}

#[test]
fn commands_that_meet_a_full_window_share_the_next_entry() {
    assert_eq!(round_trips(PipelineLimits::default()), [(8, 8), (1, 12)]);
}

#[test]
fn with_long_round_trips_further_entries_leave_at_intervals() {
    for (window_slots, expected) in [(8, [8, 9, 10, 11]), (1, [1, 1, 1, 1])] {
        let mut group = TestGroup::new(3);
        group.set_pipeline(PipelineLimits { window_slots, ..PipelineLimits::default() });
        for line in ["quiet", "run 1000", "transfer n1 1", "time 100", "deliver"] {
            group.command(line);
        }
        for id in 2..=TRANSFERS {
            group.command(&format!("transfer n1 {id}"));
        }
        let mut in_flight = Vec::new();
        for id in 21..25 {
            in_flight.push(group.leader_status(N1).in_flight);
            group.command(&format!("transfer n1 {id}"));
            group.command("time 5");
        }
        assert_eq!(in_flight, expected);
    }
}

#[test]
fn without_batching_each_entry_has_one_command() {
    let limits = PipelineLimits { entry_commands: 1, ..PipelineLimits::default() };
    assert_eq!(round_trips(limits), [(8, 8), (8, 8), (4, 4)]);
}

#[test]
fn without_pipelining_one_entry_is_in_flight() {
    let limits = PipelineLimits { window_slots: 1, ..PipelineLimits::default() };
    assert_eq!(round_trips(limits), [(1, 1), (1, 19)]);
}

#[test]
fn with_neither_each_command_takes_a_round_trip() {
    assert_eq!(round_trips(PipelineLimits { entry_commands: 1, window_slots: 1 }), [(1, 1); TRANSFERS]);
}

#[test]
fn with_neither_a_busy_group_changes_its_members_and_its_leader() {
    let mut group = loaded_group(PipelineLimits { entry_commands: 1, window_slots: 1 });
    for line in ["prepare n1 101 103", "commit n1 101 103", "create n4", "members n1 add n4 remove n3", "run 1000"] {
        group.command(line);
    }
    // The payer's money runs out, but a rejection goes through the log as well.
    let committed = |answer: &&Response| matches!(answer, Response::Transfers(_));
    assert_eq!(group.answers().iter().filter(committed).count(), TRANSFERS);

    // Only a voter can take over.
    for line in ["move n1 n4", "run 1000", "transfer n4 21", "run 100"] {
        group.command(line);
    }
    assert!(group.leads(NodeId(4)));
    assert_eq!(group.answers().iter().filter(committed).count(), 1);
    assert_eq!(group.applied(N1), group.applied(NodeId(4)));
}
