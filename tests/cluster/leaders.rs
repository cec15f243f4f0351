//! Leaders that are killed under load, transfer their leadership, or are shut down gracefully.

use std::time::Duration;

use drachma_client::Status;
use drachma_config::Settings;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::model::Transfer;

use crate::support::load::{Answered, Load, Plan, longest_gap, outcomes};
use crate::support::{Rig, setting, text, time_limit};

/// Sufficient for every transfer on an idle machine, and the default of the configuration.
const DEADLINE: Duration = Duration::from_secs(2);

#[test]
fn killing_leaders_under_load_loses_nothing() {
    let mut rig = Rig::by_range("killing_leaders_under_load_loses_nothing");
    let groups = rig.groups();
    let mut sent = Vec::new();
    for round in 0..setting("DRACHMA_ROUNDS", 5) {
        let group = groups[round as usize % groups.len()];
        let load = Load::start(&mut rig, Plan::default());
        load.wait_committed(100 + rig.rng.below(200) as usize);
        let killed = rig.await_leader(group, None);
        rig.cluster.kill(killed).unwrap();
        let next = rig.await_leader(group, Some(killed));
        load.wait_committed(200);
        rig.start_node(killed);
        let answers = load.stop();
        let map = rig.cluster.settings().shard_map();
        let touches = |answered: &&Answered| {
            let Transfer { debit, credit, .. } = answered.transfer;
            [debit, credit].iter().any(|account| map.owner_of(*account) == Some(group))
        };
        let own = longest_gap(answers.iter().filter(touches));
        let all = longest_gap(answers.iter());
        println!("{group}: {killed} was killed, {next} took over; longest gap {own:?} in the group, {all:?} in all");
        sent.extend(outcomes(&answers));
    }
    rig.verify(&sent);
}

#[test]
fn a_leader_that_is_moved_under_load_fails_no_request() {
    // With the default timeout, one stall of a busy machine deposes the leader that the test has just chosen.
    let settings = Settings::by_range().to_toml().replace("leader_timeout = \"250ms\"", "leader_timeout = \"1s\"");
    let mut rig = Rig::start("a_leader_that_is_moved_under_load_fails_no_request", &settings);
    let load = Load::start(&mut rig, Plan { deadline: time_limit(DEADLINE), ..Plan::default() });
    for round in 0..setting("DRACHMA_ROUNDS", 9) {
        load.wait_committed(100);
        move_leader(&mut rig, round);
    }
    load.wait_committed(100);
    let answers = load.stop();
    assert_eq!(failed(&answers), []);
    rig.verify(&outcomes(&answers));
}

#[test]
fn a_leader_that_is_stopped_transfers_its_leadership_first_and_fails_no_request() {
    let mut rig = Rig::by_range("a_leader_that_is_stopped_transfers_its_leadership_first_and_fails_no_request");
    let load = Load::start(&mut rig, Plan { deadline: time_limit(DEADLINE), ..Plan::default() });
    let mut stopped = Vec::new();
    for group in rig.groups() {
        load.wait_committed(200);
        let leader = rig.await_leader(group, None);
        rig.cluster.stop(&[leader]).unwrap();
        stopped.push(leader);
        let log = std::fs::read_to_string(rig.cluster.data().join(format!("{leader}.log"))).unwrap();
        assert!(log.contains("leader_transferred"), "{leader} stopped without a leader transfer:\n{log}");
        let next = rig.await_leader(group, Some(leader));
        println!("{group}: {leader} was stopped, {next} leads");
    }
    load.wait_committed(200);
    let answers = load.stop();
    assert_eq!(failed(&answers), []);
    for node in stopped {
        rig.start_node(node);
    }
    rig.verify(&outcomes(&answers));
}

/// Transfers the leadership of one of the groups to the next node, with the command line.
fn move_leader(rig: &mut Rig, round: u64) -> (GroupId, NodeId, NodeId) {
    let groups = rig.groups();
    let group = groups[round as usize % groups.len()];
    let leader = rig.await_leader(group, None);
    let members = rig.members(group);
    let place = members.iter().position(|node| *node == leader).unwrap();
    let next = members[(place + 1) % members.len()];
    let done = rig.cli(&["leader", "move", &group.to_string(), &next.to_string(), "--timeout", "30s"]);
    let said = format!("{}{}", text(&done.stdout), text(&done.stderr));
    assert_eq!(done.status.code(), Some(0), "{group} from {leader} to {next}: {said}");
    assert_eq!(rig.await_leader(group, None), next, "{said}");
    (group, leader, next)
}

/// The transfers without a final response.
fn failed(answers: &[Answered]) -> Vec<(Transfer, Status)> {
    outcomes(answers).into_iter().filter(|(_, status)| !status.is_final()).collect()
}
