//! Leaders that are killed under load, hand over their leadership, or are shut down gracefully.

use std::time::Duration;

use drachma_client::Status;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::model::Transfer;

use crate::support::load::{Load, LoadPlan, TransferSample, longest_gap, outcomes};
use crate::support::{TestCluster, env_number, text, time_limit};

/// Sufficient for every transfer on an idle machine, and the default of the configuration.
const DEADLINE: Duration = Duration::from_secs(2);

#[test]
fn killing_leaders_under_load_loses_nothing() {
    let mut cluster = TestCluster::by_range("killing_leaders_under_load_loses_nothing");
    let groups = cluster.groups();
    let mut sent = Vec::new();
    for round in 0..env_number("DRACHMA_ROUNDS", 5) {
        let group = groups[round as usize % groups.len()];
        let load = Load::start(&mut cluster, LoadPlan::default());
        load.wait_committed(100 + cluster.rng.below(200) as usize);
        let killed = cluster.await_leader(group, None);
        cluster.local.kill(killed).unwrap();
        let next = cluster.await_leader(group, Some(killed));
        load.wait_committed(200);
        cluster.start_node(killed);
        let answers = load.stop();
        let map = cluster.local.settings().shard_map();
        let touches = |answered: &&TransferSample| {
            let Transfer { debit, credit, .. } = answered.transfer;
            [debit, credit].iter().any(|account| map.owner_of(*account) == Some(group))
        };
        let own = longest_gap(answers.iter().filter(touches));
        let all = longest_gap(answers.iter());
        println!("{group}: {killed} was killed, {next} took over; longest gap {own:?} in the group, {all:?} in all");
        sent.extend(outcomes(&answers));
    }
    cluster.verify(&sent);
}

#[test]
fn a_leader_that_is_moved_under_load_fails_no_request() {
    let mut cluster = TestCluster::with_steady_leaders("a_leader_that_is_moved_under_load_fails_no_request");
    let load = Load::start(&mut cluster, LoadPlan { deadline: time_limit(DEADLINE), ..LoadPlan::default() });
    for round in 0..env_number("DRACHMA_ROUNDS", 9) {
        load.wait_committed(100);
        move_leader(&mut cluster, round);
    }
    load.wait_committed(100);
    let answers = load.stop();
    assert_eq!(unfinished_transfers(&answers), []);
    cluster.verify(&outcomes(&answers));
}

#[test]
fn a_leader_that_is_stopped_hands_over_its_leadership_first_and_fails_no_request() {
    let mut cluster = TestCluster::with_steady_leaders(
        "a_leader_that_is_stopped_hands_over_its_leadership_first_and_fails_no_request",
    );
    let load = Load::start(&mut cluster, LoadPlan { deadline: time_limit(DEADLINE), ..LoadPlan::default() });
    let mut stopped = Vec::new();
    for group in cluster.groups() {
        load.wait_committed(200);
        let leader = cluster.await_leader(group, None);
        cluster.local.stop(&[leader]).unwrap();
        stopped.push(leader);
        let log = std::fs::read_to_string(cluster.local.data().join(format!("{leader}.log"))).unwrap();
        assert!(log.contains("leader_handed_over"), "{leader} stopped without a leader handover:\n{log}");
        let next = cluster.await_leader(group, Some(leader));
        println!("{group}: {leader} was stopped, {next} leads");
    }
    load.wait_committed(200);
    let answers = load.stop();
    assert_eq!(unfinished_transfers(&answers), []);
    for node in stopped {
        cluster.start_node(node);
    }
    cluster.verify(&outcomes(&answers));
}

/// Hands over the leadership of one of the groups to the next node, with the command line.
fn move_leader(cluster: &mut TestCluster, round: u64) -> (GroupId, NodeId, NodeId) {
    let groups = cluster.groups();
    let group = groups[round as usize % groups.len()];
    let leader = cluster.await_leader(group, None);
    let members = cluster.members(group);
    let place = members.iter().position(|node| *node == leader).unwrap();
    let next = members[(place + 1) % members.len()];
    let done = cluster.cli(&["leader", "move", &group.to_string(), &next.to_string(), "--timeout", "30s"]);
    let output = format!("{}{}", text(&done.stdout), text(&done.stderr));
    assert_eq!(done.status.code(), Some(0), "{group} from {leader} to {next}: {output}");
    assert_eq!(cluster.await_leader(group, None), next, "{output}");
    (group, leader, next)
}

/// The transfers without a final response.
fn unfinished_transfers(answers: &[TransferSample]) -> Vec<(Transfer, Status)> {
    outcomes(answers).into_iter().filter(|(_, status)| !status.is_final()).collect()
}
