//! Tests `init` against three founders, with runs that stall, race and repeat.
//!
//! An undisturbed run returns `Create` after five other steps, and has ended after ten.

use std::collections::BTreeMap;

use drachma_protocol::ids::{ClusterId, GroupId, NodeId, ReplicaId};
use drachma_protocol::placement::cluster::{ClusterMap, GroupFact};

use super::*;

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

fn empty(node: NodeId, disk: u128) -> EmptyNode {
    EmptyNode { binding: DiskBinding::unbound(node, disk), shape: "shape".to_owned(), restored: None }
}

fn init(users: &str) -> Init {
    Init::new(NODES.to_vec(), "shape".to_owned(), Some(users.to_owned()))
}

struct InitFixture {
    answers: BTreeMap<NodeId, FounderState>,
    created: Vec<ClusterSpec>,
}

impl InitFixture {
    fn new(disk: u128) -> InitFixture {
        InitFixture {
            answers: NODES.map(|node| (node, FounderState::Empty(empty(node, disk)))).into(),
            created: Vec::new(),
        }
    }

    fn deliver(&mut self, step: InitStep) {
        let (InitStep::Send(orders) | InitStep::Create(_, orders)) = step else { return };
        for order in orders {
            let node = order.seen.binding.node;
            let Some(FounderState::Empty(founder)) = self.answers.get_mut(&node) else { continue };
            match founder.on_order(order) {
                Some(FounderAction::Store(binding)) => founder.binding = binding,
                Some(FounderAction::Create(spec)) => {
                    self.answers.insert(node, FounderState::Member(spec.cluster));
                    self.created.push(spec);
                }
                None => {}
            }
        }
    }

    /// Returns the step that follows `steps` others, without its effects.
    fn run(&mut self, mut init: Init, steps: usize) -> InitStep {
        for _ in 0..steps {
            self.deliver(init.step(self.answers.clone()));
        }
        init.step(self.answers.clone())
    }
}

#[test]
fn a_run_that_stalls_at_any_step_agrees_with_another_on_id_and_users() {
    for first in 0..8 {
        for second in 0..8 {
            let mut fixture = InitFixture::new(7);
            // Two runs stall before they send their orders, which then arrive late. A third run completes.
            let late = fixture.run(init("a"), first);
            let later = fixture.run(init("b"), second);
            fixture.deliver(late);
            fixture.deliver(later);
            let end = fixture.run(init("c"), 10);
            assert_eq!(fixture.created, vec![fixture.created[0].clone(); 3]);
            assert_eq!(end, InitStep::Done(fixture.created[0].cluster));
        }
    }
}

#[test]
fn nothing_is_bound_until_all_founders_answer_alike_twice() {
    let mut fixture = InitFixture::new(7);
    assert_eq!(fixture.run(init("a"), 0), InitStep::Send(Vec::new()));
    fixture.answers.remove(&NODES[2]);
    assert_eq!(fixture.run(init("a"), 10), InitStep::Wait(vec![NODES[2]]));
    fixture
        .answers
        .insert(NODES[2], FounderState::Empty(EmptyNode { shape: "other".to_owned(), ..empty(NODES[2], 7) }));
    assert_eq!(fixture.run(init("a"), 10), InitStep::Refuse(InitRefusal::OtherShape(NODES[2], "other".to_owned())));
    assert_eq!(fixture.answers[&NODES[0]], FounderState::Empty(empty(NODES[0], 7)));
}

#[test]
fn a_record_allows_only_its_own_cluster_until_that_is_replaced() {
    let mut fixture = InitFixture::new(7);
    let InitStep::Create(ClusterSpec { cluster: old, .. }, _) = fixture.run(init("a"), 5) else {
        panic!("all are bound")
    };
    let again = |replaces| init("a").with_record(Some(old), replaces);
    assert_eq!(fixture.run(again(None), 10), InitStep::Done(old));
    assert_eq!(fixture.run(again(Some(old)), 10), InitStep::Refuse(InitRefusal::NotEmpty(NODES[0], old)));

    // All founders have new, empty disks. Only naming the recorded cluster allows replacing it.
    let mut fixture = InitFixture::new(8);
    for replaces in [None, Some(ClusterId(1))] {
        assert_eq!(fixture.run(again(replaces), 10), InitStep::Refuse(InitRefusal::Recorded(old)));
    }
    let InitStep::Done(found) = fixture.run(again(Some(old)), 10) else { panic!("it was told to") };
    assert_eq!(
        fixture.run(again(None), 0),
        InitStep::Refuse(InitRefusal::OtherCluster { node: NODES[0], found, expected: old })
    );
}

#[test]
fn a_founder_that_was_emptied_or_reconfigured_creates_nothing() {
    let mut fixture = InitFixture::new(7);
    let create = fixture.run(init("a"), 5);
    fixture.answers.insert(NODES[1], FounderState::Empty(empty(NODES[1], 8)));
    let Some(FounderState::Empty(edited)) = fixture.answers.get_mut(&NODES[2]) else { panic!("it is only bound") };
    edited.shape.push('!');
    assert_eq!(edited.on_order(InitOrder { seen: edited.clone(), bind: None }), None);
    fixture.deliver(create);
    assert!(matches!(fixture.run(init("a"), 10), InitStep::Done(_)));
    assert_eq!(fixture.created.len(), 1);
}

#[test]
fn only_a_bound_disk_enters_as_a_first_member() {
    let fact = GroupFact::bootstrap(GroupId(1), vec![NODES[1], NODES[0]], vec![NODES[0]]);
    let mut map = ClusterMap::bootstrap(NODES.map(|node| (node, node.to_string())), [fact.clone()]);
    let cluster = ClusterId(5);
    let spec = ClusterSpec { cluster, shape: String::new(), users: None, restored: vec![fact.group] };
    let mut bound = empty(NODES[0], 7);
    assert_eq!(bound.binding.replica(cluster, fact.group, true), None);
    assert_eq!(bound.binding.restored_replicas(cluster, &map), []);
    bound.binding.spec = Some(spec.clone());
    assert_eq!(bound.binding.restored_replicas(cluster, &map), [(fact.group, true)]);
    assert_eq!(bound.binding.restored_replicas(ClusterId(6), &map), []);
    let member = first_members(cluster, &fact)[0];
    assert_eq!((member.node, member.replica), (NODES[0], ReplicaId(2)));
    assert_eq!(bound.binding.replica(cluster, fact.group, true), Some(member.incarnation));
    assert_eq!(bound.on_cluster(cluster, &map), JoinMode::Founder(spec));
    assert_eq!(bound.binding.replica(ClusterId(6), fact.group, true), None);
    assert_eq!(bound.on_cluster(ClusterId(6), &map), JoinMode::WithoutVote);

    map.nodes[2].is_removed = true;
    let admissions = [1, 3, 4].map(|node| empty(NodeId(node), 7).on_cluster(cluster, &map));
    assert_eq!(admissions, [JoinMode::WithoutVote, JoinMode::Removed, JoinMode::NewNode]);
}

/// One group, in which n3 is a witness, and so has nothing to restore.
fn restoring_init() -> Init {
    let fact = GroupFact::bootstrap(GroupId(1), NODES.to_vec(), vec![NODES[2]]);
    init("a").with_restore(ClusterMap::bootstrap(NODES.map(|node| (node, node.to_string())), [fact]))
}

fn restore(fixture: &mut InitFixture, node: NodeId, disk: u128, shape: &str, digest: u128) {
    let restored = Some(RestoredDisk { node, shape: shape.to_owned(), digests: vec![(GroupId(1), digest)] });
    fixture.answers.insert(node, FounderState::Empty(EmptyNode { restored, ..empty(node, disk) }));
}

#[test]
fn a_restored_cluster_has_no_empty_or_mixed_founders() {
    let [n1, n2, _] = NODES;
    let mut fixture = InitFixture::new(7);
    let assert_refused = |fixture: &mut InitFixture, refusal| {
        let before = fixture.answers.clone();
        assert_eq!(fixture.run(restoring_init(), 10), InitStep::Refuse(refusal));
        assert_eq!(fixture.answers, before, "no disk is bound");
    };
    assert_refused(&mut fixture, InitRefusal::NotRestored(vec![n1, n2]));
    restore(&mut fixture, n1, 7, "shape", 1);
    assert_refused(&mut fixture, InitRefusal::NotRestored(vec![n2]));
    restore(&mut fixture, n2, 7, "another cut", 1);
    assert_refused(&mut fixture, InitRefusal::OtherRestore(n2, "another cut".to_owned()));
    restore(&mut fixture, n2, 7, "shape", 2);
    assert_refused(&mut fixture, InitRefusal::UnequalRestores(GroupId(1), [n1, n2]));

    restore(&mut fixture, n2, 7, "shape", 1);
    assert!(matches!(fixture.run(restoring_init(), 10), InitStep::Done(_)));
    assert_eq!((fixture.created.len(), &fixture.created[0].restored), (3, &vec![GroupId(1)]));
}

#[test]
fn an_empty_cluster_is_not_created_over_a_restore() {
    let mut fixture = InitFixture::new(7);
    restore(&mut fixture, NODES[1], 7, "restored", 1);
    let refusal = InitRefusal::OtherRestore(NODES[1], "restored".to_owned());
    assert_eq!(fixture.run(init("a"), 10), InitStep::Refuse(refusal));
}

#[test]
fn a_disk_that_is_restored_after_the_binding_creates_nothing() {
    let mut fixture = InitFixture::new(7);
    for node in &NODES[..2] {
        restore(&mut fixture, *node, 7, "shape", 1);
    }
    let create = fixture.run(restoring_init(), 5);
    restore(&mut fixture, NODES[1], 8, "shape", 1);
    fixture.deliver(create);
    assert!(matches!(fixture.run(restoring_init(), 10), InitStep::Done(_)));
    assert_eq!(fixture.created.len(), 2);
}
