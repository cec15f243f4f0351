//! Tests the decisions of a rolling restart on made-up surveys.

use std::time::Duration;

use drachma_protocol::ids::{Ballot, GroupId, NodeId, Slot};
use drachma_protocol::message::command::Capacity;
use drachma_protocol::message::health::{Impact, Problem};
use drachma_protocol::message::members::FollowerStatus;
use drachma_protocol::message::operator::{LeaderPhase, LeaderStatus, ReplicaStatus};
use drachma_protocol::model::Members;

use super::Process;
use super::view::RestartView;
use crate::health::{Health, ProblemReports};
use crate::replicas::{SurveyedGroup, SurveyedReplica};
use crate::{Error, MemberState, Role};

const G1: GroupId = GroupId(1);
pub(crate) const VOTER: MemberState = MemberState::Member(Role::Voter);
const WITNESS: MemberState = MemberState::Member(Role::Witness);
const READER: MemberState = MemberState::Member(Role::ReadOnly);
const LEARNER: MemberState = MemberState::Joining(Role::Voter);

fn status(state: MemberState) -> ReplicaStatus {
    let end = Slot(100);
    let nothing = Capacity::ZERO;
    ReplicaStatus {
        promise: Ballot::default(),
        accepted: Ballot::default(),
        length: end,
        chosen: end,
        applied: if state == WITNESS { Slot(0) } else { end },
        maybe_truncated: false,
        foreign: false,
        capacity: nothing.into(),
        used: nothing.into(),
        holds: Box::default(),
        ledgers: Box::default(),
        announced: Some(end),
        witness: state == WITNESS,
        start: Slot(0),
        supported_format: 1,
        snapshot_format: 1,
        read_only: state == READER,
        lacks_space: 0,
        claims: Box::default(),
        lineage: Box::default(),
        quarantined: None,
        history: Box::default(),
        damage: Box::default(),
        is_restoring: false,
        retention: Box::default(),
        proof: None,
        is_accepting: true,
        is_counted: [VOTER, WITNESS].contains(&state),
    }
}

fn serving(followers: Vec<FollowerStatus>) -> LeaderStatus {
    LeaderStatus {
        phase: LeaderPhase::Serving,
        ballot: Ballot::default(),
        leader: Some(NodeId(1)),
        no_quorum: false,
        waiting: 0,
        in_flight: 0,
        elections: 0,
        pre_votes: 0,
        old_copies: Vec::new(),
        latency: Box::default(),
        clocks: None,
        differ: Vec::new(),
        members: None,
        followers,
        forked: Vec::new(),
    }
}

/// Five healthy nodes. g1 has these replicas on n1, n2 and so on, and n1 leads it.
pub(crate) fn cluster(states: &[MemberState]) -> Health {
    let placed = || (1..).map(NodeId).zip(states.iter().copied());
    let follower = |(node, state)| FollowerStatus {
        node,
        is_heard: true,
        votes: [VOTER, WITNESS].contains(&state),
        lag: 0,
        has_hole: false,
        copy: None,
    };
    let replica = |(node, state)| SurveyedReplica { node, state, status: Some(status(state)), leader: None };
    let mut replicas: Vec<SurveyedReplica> = placed().map(replica).collect();
    replicas[0].leader = Some(serving(placed().map(follower).collect()));
    let nodes = || (1..=5).map(NodeId);
    Health {
        nodes: nodes().map(|node| (node, format!("{node}:7101"))).collect(),
        groups: vec![SurveyedGroup { id: G1, is_placement: false, members: None, replicas }],
        placement: None,
        refusals: Default::default(),
        reports: ProblemReports(nodes().map(|node| (node, Vec::new())).collect()),
    }
}

/// Two equal surveys of that cluster, after a change.
fn view(states: &[MemberState], change: impl FnOnce(&mut Health)) -> RestartView {
    let mut health = cluster(states);
    change(&mut health);
    let mut view = RestartView::new(health.clone());
    view.advance(health);
    view
}

pub(crate) fn follower(health: &mut Health, node: usize) -> &mut FollowerStatus {
    &mut health.groups[0].replicas[0].leader.as_mut().unwrap().followers[node - 1]
}

pub(crate) fn stop(health: &mut Health, node: u16) {
    health.reports.0.remove(&NodeId(node));
    health.groups[0].replicas[usize::from(node) - 1].status = None;
    follower(health, node.into()).is_heard = false;
}

/// The node has all entries, but is applying them again.
fn replay(health: &mut Health, node: usize) {
    health.groups[0].replicas[node - 1].status.as_mut().unwrap().applied = Slot(99);
}

fn stoppable_nodes(view: &RestartView) -> Vec<u16> {
    (1..=5).filter(|node| view.obstacle(NodeId(*node), &[]).is_none()).collect()
}

#[test]
fn a_node_stops_only_if_a_caught_up_majority_remains() {
    assert_eq!(stoppable_nodes(&view(&[VOTER; 3], |_| {})), [1, 2, 3, 4, 5]);
    assert_eq!(stoppable_nodes(&view(&[VOTER; 3], |health| stop(health, 3))), [3, 4, 5]);
    assert_eq!(stoppable_nodes(&view(&[VOTER; 3], |health| follower(health, 3).votes = false)), [3, 4, 5]);
    assert_eq!(stoppable_nodes(&view(&[VOTER; 5], |health| stop(health, 3))), [1, 2, 3, 4, 5]);
    assert_eq!(stoppable_nodes(&view(&[VOTER, VOTER, WITNESS, READER], |_| {})), [1, 2, 3, 4, 5]);
    assert_eq!(stoppable_nodes(&view(&[VOTER, VOTER, WITNESS, READER], |health| stop(health, 3))), [3, 4, 5]);
    let replaying = view(&[VOTER; 3], |health| replay(health, 3));
    assert_eq!(replaying.obstacle(NodeId(2), &[]).unwrap(), "g1: it would have 1 of 3 voters, without n2, n3");
    assert_eq!(stoppable_nodes(&RestartView::new(cluster(&[VOTER; 3]))), [4, 5], "one survey proves nothing");
}

#[test]
fn a_voter_that_must_first_copy_a_snapshot_replaces_no_other() {
    let copying = |health: &mut Health| health.groups[0].replicas[2].status.as_mut().unwrap().is_accepting = false;
    assert_eq!(stoppable_nodes(&view(&[VOTER; 3], copying)), [3, 4, 5]);
}

#[test]
fn the_placement_group_keeps_its_majority_too() {
    let view = view(&[VOTER; 3], |health| {
        stop(health, 3);
        health.placement = health.groups.pop();
    });
    assert_eq!(stoppable_nodes(&view), [3, 4, 5]);
}

#[test]
fn a_change_of_members_is_waited_for_unless_its_learner_is_down() {
    let changing = |health: &mut Health| {
        let mut members = Members::default();
        members.change.add.push(NodeId(4));
        health.groups[0].members = Some(members);
    };
    assert_eq!(stoppable_nodes(&view(&[VOTER, VOTER, VOTER, LEARNER], changing)), [5]);
    let stuck = view(&[VOTER, VOTER, VOTER, LEARNER], |health| {
        changing(health);
        stop(health, 4);
    });
    assert_eq!(stoppable_nodes(&stuck), [4, 5]);
}

#[test]
fn a_learner_that_is_too_old_for_its_group_is_restarted_first() {
    let view = view(&[VOTER, VOTER, VOTER, LEARNER], |health| {
        let mut members = Members::default();
        members.change.add.push(NodeId(4));
        health.groups[0].members = Some(members);
        let kind = "not_voting".to_owned();
        let text = String::new();
        let advice = String::new();
        let problem =
            Problem { kind, impact: Impact::Replica, group: Some(G1), peer: None, text, advice, is_past: false };
        health.reports.0.insert(NodeId(4), vec![problem]);
    });
    assert_eq!(stoppable_nodes(&view), [4, 5]);
    assert_eq!(view.plan(&[], false).unwrap().iter().map(|step| step.node.0).collect::<Vec<_>>(), [4, 1, 2, 3, 5]);
}

#[test]
fn nodes_that_are_down_come_first() {
    let view = view(&[VOTER; 3], |health| stop(health, 3));
    let order = |nodes: &[NodeId]| view.plan(nodes, false).unwrap().iter().map(|step| step.node.0).collect::<Vec<_>>();
    assert_eq!(order(&[]), [3, 1, 2, 4, 5]);
    assert_eq!(order(&[5, 2, 2].map(NodeId)), [2, 5]);
    assert!(matches!(view.plan(&[NodeId(6)], false), Err(Error::NoSuchNode(NodeId(6)))));
}

#[test]
fn a_group_that_cannot_spare_a_node_needs_permission() {
    for states in [&[VOTER][..], &[VOTER, VOTER], &[VOTER, READER, READER], &[VOTER, WITNESS]] {
        let view = view(states, |_| {});
        assert!(matches!(view.plan(&[], false), Err(Error::NeedsDowntime { node: NodeId(1), group: G1 })));
        assert!(view.plan(&[NodeId(3)], false).is_ok());
        let step = view.plan(&[], true).unwrap().remove(0);
        assert_eq!((step.downtime, step.obstacle), (vec![G1], None));
        assert!(view.handovers(NodeId(1), &[G1], &[]).is_empty());
    }
}

#[test]
fn a_successor_is_a_caught_up_full_voter_and_preferably_restarted() {
    let successors = |view: RestartView, restarted: &[u16]| {
        let restarted: Vec<NodeId> = restarted.iter().copied().map(NodeId).collect();
        view.handovers(NodeId(1), &[], &restarted).iter().map(|(_, successor)| successor.0).collect::<Vec<_>>()
    };
    assert_eq!(successors(view(&[VOTER; 3], |_| {}), &[3]), [3]);
    assert_eq!(successors(view(&[VOTER; 5], |health| replay(health, 3)), &[3]), [2]);
    assert_eq!(successors(view(&[VOTER, WITNESS, READER, VOTER], |_| {}), &[2, 3]), [4]);
    let two_groups = view(&[VOTER; 3], |health| {
        let second = SurveyedGroup { id: GroupId(2), ..health.groups[0].clone() };
        health.groups.push(second);
    });
    assert_eq!(successors(two_groups, &[]), [2, 3]);
}

#[test]
fn a_node_is_back_when_it_votes_and_has_caught_up() {
    let states = [VOTER, VOTER, WITNESS, READER, LEARNER];
    let reason = |node: u16, change: fn(&mut Health)| view(&states, change).not_back_reason(NodeId(node));
    assert!((1..=5).all(|node| reason(node, |_| {}).is_none()));
    assert_eq!(reason(2, |health| replay(health, 2)).unwrap(), "g1: its replica has not caught up");
    assert_eq!(reason(4, |health| replay(health, 4)).unwrap(), "g1: its replica has not caught up");
    assert_eq!(reason(5, |health| replay(health, 5)), None);
    assert_eq!(
        reason(3, |health| follower(health, 3).votes = false).unwrap(),
        "g1: the leader does not count its vote"
    );
    assert_eq!(reason(2, |health| health.groups[0].replicas[0].leader = None).unwrap(), "g1: no leader");
    let broken = |health: &mut Health| {
        let kind = String::new();
        let text = "broken".to_owned();
        let advice = String::new();
        let problem = Problem { kind, impact: Impact::Replica, group: None, peer: None, text, advice, is_past: false };
        health.reports.0.insert(NodeId(2), vec![problem]);
    };
    assert_eq!(reason(2, broken).unwrap(), "g1: broken");
}

#[test]
fn only_a_process_that_is_younger_than_the_restart_is_new() {
    let seconds = Duration::from_secs;
    // A request is sent every 10 s after the restart began.
    let after = |uptimes: &[Option<u64>]| {
        let polls = uptimes.iter().zip(1..);
        polls.fold(Process::Silent, |process, (uptime, poll)| process.next(uptime.map(seconds), seconds(10 * poll)))
    };
    let new = |first, last| Process::New { first: seconds(first), last: seconds(last) };
    assert_eq!(after(&[Some(11), None, Some(31)]), Process::Old, "it was only unreachable");
    assert_eq!(after(&[Some(11), Some(5), Some(15)]), new(5, 15));
    assert_eq!(after(&[Some(5), Some(15), Some(2)]), new(2, 2), "it has crashed meanwhile");
    assert_eq!(after(&[Some(5), None, Some(7)]), new(7, 7));
}
