//! Tests fault scripts.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::ReplicaId;
use drachma_protocol::message::faults::FailpointStep;
use drachma_protocol::placement::cluster::GroupFact;

use super::*;
use crate::disk::Crash;
use crate::faults::{FaultAction, FaultPoint};

fn groups() -> Vec<(GroupId, Vec<NodeId>)> {
    vec![(GroupId(1), [1, 2, 3].map(NodeId).to_vec()), (GroupId(2), [4, 5, 6].map(NodeId).to_vec())]
}

/// The groups after their first entries.
fn facts() -> Vec<GroupFact> {
    let fact = |(group, nodes)| GroupFact { version: ReplicaId(3), ..GroupFact::bootstrap(group, nodes, Vec::new()) };
    groups().into_iter().map(fact).collect()
}

fn step(verb: Verb, selector: NodeSelector) -> ScriptStep {
    ScriptStep {
        at: 0,
        on: None,
        every: None,
        verbs: vec![verb],
        selector,
        peers: None,
        length: 100,
        share: 10,
        by: 20,
        factor: 2,
        round_trip: 30_000,
        bandwidth: 2_500_000,
        sync_time: 2_000,
    }
}

fn director(steps: Vec<ScriptStep>) -> Director {
    let proves = String::new();
    let simulator_only = None;
    let workload = Workload::Transfer;
    let script = Script {
        proves,
        simulator_only,
        workload,
        clients: 2,
        rate: 100,
        length: 1_000_000,
        gap: None,
        backup: false,
        locks: false,
        steps,
    };
    Director::new(&script, groups(), 5)
}

/// The steps that are due while `leader` leads group 1, all nodes run, and the commit count is `committed`.
fn due(director: &mut Director, now: u64, leader: u16, committed: u64) -> Vec<String> {
    let leaders = BTreeMap::from([(GroupId(1), NodeId(leader))]);
    let running: Vec<NodeId> = (1..=6).map(NodeId).collect();
    let view = DirectorView { groups: &facts(), leaders: &leaders, running: &running, paused: &[], committed };
    director.due(now, &view).into_iter().map(|due_step| due_step.text).collect()
}

#[test]
fn every_verb_has_its_word() {
    let words: BTreeSet<&str> = Verb::all().map(Verb::word).collect();
    assert_eq!(words.len(), Verb::all().count());
    assert_eq!(Verb::SetClocks as usize + 1, words.len(), "every verb has its entry");
    assert!(Verb::all().all(|verb| Verb::of(verb.word()) == Some(verb)));
}

#[test]
fn a_step_is_due_at_its_time_and_again_if_it_says_so() {
    let once = ScriptStep { at: 50, ..step(Verb::Kill, NodeSelector::Nodes(vec![NodeId(3)])) };
    let again = ScriptStep { every: Some(100), ..step(Verb::Pause, NodeSelector::Leader(Some(GroupId(1)))) };
    let mut director = director(vec![once, again]);
    assert_eq!(due(&mut director, 0, 2, 0), ["pause n2 (leader of g1)"]);
    assert_eq!(due(&mut director, 60, 2, 0), ["kill n3"]);
    assert_eq!(due(&mut director, 99, 2, 0), [""; 0]);
    assert_eq!(due(&mut director, 100, 1, 0), ["pause n1 (leader of g1)"]);
}

#[test]
fn a_step_waits_for_its_trigger() {
    let elected = ScriptStep {
        on: Some(Trigger::Elected(GroupId(1))),
        every: Some(1),
        ..step(Verb::Kill, NodeSelector::Leader(None))
    };
    let commits = ScriptStep {
        on: Some(Trigger::Committed(10)),
        every: Some(1),
        ..step(Verb::Move, NodeSelector::Group(GroupId(2)))
    };
    let mut director = director(vec![elected, commits]);
    assert_eq!(due(&mut director, 0, 2, 9), ["kill n2 (leader of g1)"]);
    assert_eq!(due(&mut director, 10, 2, 10), ["transfer leadership in the groups of n4, n5 and n6"]);
    assert_eq!(due(&mut director, 20, 3, 19), ["kill n3 (leader of g1)"]);
    assert_eq!(due(&mut director, 30, 3, 20), ["transfer leadership in the groups of n4, n5 and n6"]);
}

#[test]
fn the_first_node_at_a_point_is_chosen_unless_one_is_named() {
    let point = TrapPoint::After(FaultPoint::Send(FailpointStep::Prepare));
    let at_point = |selector| ScriptStep { on: Some(Trigger::Point(point)), ..step(Verb::Kill, selector) };
    let mut director = director(vec![at_point(NodeSelector::Any), at_point(NodeSelector::Nodes(vec![NodeId(4)]))]);
    let leaders = BTreeMap::new();
    let due_steps = director.due(
        0,
        &DirectorView { groups: &facts(), leaders: &leaders, running: &[NodeId(1)], paused: &[], committed: 0 },
    );
    let texts: Vec<&str> = due_steps.iter().map(|due_step| due_step.text.as_str()).collect();
    assert_eq!(texts, ["kill the first node that sends a prepare", "kill n4 when it sends a prepare"]);
    let acts: Vec<FaultAction> = due_steps.into_iter().flat_map(|due_step| due_step.actions).collect();
    let expected = [None, Some(NodeId(4))].map(|node| FaultAction::CrashAt(node, point, 0, Crash::Kill, 100));
    assert_eq!(acts, expected);
}

#[test]
fn a_step_without_a_target_waits_for_one() {
    let mut director = director(vec![step(Verb::Partition, NodeSelector::Leader(Some(GroupId(2))))]);
    assert_eq!(due(&mut director, 0, 2, 0), [""; 0]);
    let leaders = BTreeMap::from([(GroupId(2), NodeId(6))]);
    let running = [NodeId(6)];
    let due_steps = director
        .due(9, &DirectorView { groups: &facts(), leaders: &leaders, running: &running, paused: &[], committed: 0 });
    let FaultAction::Cut(links, 100) = &due_steps[0].actions[0] else { panic!("{due_steps:?}") };
    assert_eq!(links.len(), 2 * 5, "from n6 to all others and back");
}

#[test]
fn a_membership_change_waits_for_the_previous_one_and_a_removal_triggers_a_step() {
    let replace = ScriptStep { every: Some(1), ..step(Verb::Replace, NodeSelector::Leader(Some(GroupId(1)))) };
    let kill = ScriptStep { on: Some(Trigger::Removed), every: Some(1), ..step(Verb::Kill, NodeSelector::All) };
    let mut director = director(vec![replace, kill]);
    let mut groups = facts();
    let leaders = BTreeMap::from([(GroupId(1), NodeId(2))]);
    let mut due = |now, groups: &[GroupFact]| -> Vec<String> {
        let view = DirectorView { groups, leaders: &leaders, running: &[NodeId(5)], paused: &[], committed: 0 };
        director.due(now, &view).into_iter().map(|due_step| due_step.text).collect()
    };
    assert_eq!(due(0, &groups), ["replace n2 with n5 in g1"]);
    assert_eq!(due(5, &groups), [""; 0], "the order is on its way");
    groups[0].version = ReplicaId(4);
    groups[0].joining = vec![NodeId(5)];
    assert_eq!(due(10, &groups), [""; 0]);
    groups[0].voters[1] = NodeId(5);
    groups[0].joining = Vec::new();
    groups[0].retired = vec![NodeId(2)];
    assert_eq!(due(20, &groups), ["kill all nodes"]);
    assert_eq!(due(30, &groups), [""; 0]);
}

#[test]
fn a_fault_is_described_with_its_figures() {
    let one = ScriptStep { share: 50, ..step(Verb::Lose, NodeSelector::Nodes(vec![NodeId(2)])) };
    let all = ScriptStep { by: 1_500, ..step(Verb::Delay, NodeSelector::All) };
    let expected = ["n2 drops 5 % of its messages", "all nodes delay their messages by about 1.5 ms"];
    assert_eq!(due(&mut director(vec![one, all]), 0, 1, 0), expected);
}

#[test]
fn a_step_with_peers_affects_only_the_links_to_them() {
    let zone =
        |name: &str, nodes: [u16; 2]| NodeSelector::Zone { name: name.to_owned(), nodes: nodes.map(NodeId).to_vec() };
    let between = |verb| ScriptStep { peers: Some(zone("b", [2, 5])), ..step(verb, zone("a", [1, 4])) };
    let mut steps = [Verb::Latency, Verb::Partition, Verb::Throttle, Verb::Lose].map(between).to_vec();
    steps.push(step(Verb::SlowSync, NodeSelector::All));
    let view = DirectorView { groups: &facts(), leaders: &BTreeMap::new(), running: &[], paused: &[], committed: 0 };
    let due = director(steps).due(0, &view);
    let expected = [
        "a round trip takes 30 ms between zone a and zone b",
        "partition zone a from zone b",
        "limit the bandwidth to 20 Mbit/s between zone a and zone b",
        "zone a drops 1 % of its messages to and from zone b",
        "a disk sync takes 2 ms on all nodes",
    ];
    assert_eq!(due.iter().map(|step| &step.text).collect::<Vec<_>>(), expected);
    let [FaultAction::LinkFaults(links, faults, _)] = &due[0].actions[..] else { panic!("{due:?}") };
    assert_eq!((links.len(), faults.latency), (8, 15_000));
    assert_eq!(due[1].actions, [FaultAction::Cut(links.clone(), 100)]);
}

#[test]
fn the_timeline_has_no_leader_that_is_down_or_paused() {
    let [n1, n2] = [1, 2].map(NodeId);
    let mut timeline = Timeline::default();
    let mut observe = |now, running: &[NodeId], paused: &[NodeId], leader| {
        let view = DirectorView { groups: &[], leaders: &BTreeMap::new(), running, paused, committed: 0 };
        timeline.observe(now, &[n1, n2], &view, &[(GroupId(1), leader)]);
    };
    observe(0, &[n1, n2], &[], n1);
    observe(10, &[n2], &[], n1);
    observe(20, &[n2], &[], n2);
    observe(30, &[n1], &[n2], n2);
    observe(40, &[n1], &[n2], n2);
    let spans: Vec<_> = timeline.spans().iter().map(|span| (span.node, span.state, span.from..span.to)).collect();
    let leads = NodeState::Leads(GroupId(1));
    let expected =
        [(n1, leads, 0..10), (n1, NodeState::Down, 10..30), (n2, leads, 20..30), (n2, NodeState::Paused, 30..40)];
    assert_eq!(spans, expected);
}
