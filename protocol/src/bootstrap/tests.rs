use std::collections::BTreeMap;

use super::*;
use crate::ids::{ClusterId, GroupId, NodeId, ReplicaId};
use crate::placement::cluster::{ClusterMap, GroupFact};

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

fn empty(node: NodeId, disk: u128) -> EmptyNode {
    EmptyNode { binding: Binding::unbound(node, disk), shape: "shape".to_owned() }
}

fn init(users: &str) -> Init {
    Init::new(NODES.to_vec(), "shape".to_owned(), Some(users.to_owned()))
}

struct Site {
    answers: BTreeMap<NodeId, Answer>,
    created: Vec<Charter>,
}

impl Site {
    fn new(disk: u128) -> Site {
        Site { answers: NODES.map(|node| (node, Answer::Empty(empty(node, disk)))).into(), created: Vec::new() }
    }

    fn deliver(&mut self, step: Step) {
        let (Step::Send(orders) | Step::Create(_, orders)) = step else { return };
        for order in orders {
            let node = order.seen.binding.node;
            let Some(Answer::Empty(founder)) = self.answers.get_mut(&node) else { continue };
            match founder.on_order(order) {
                Some(Action::Store(binding)) => founder.binding = binding,
                Some(Action::Create(charter)) => {
                    self.answers.insert(node, Answer::Member(charter.cluster));
                    self.created.push(charter);
                }
                None => {}
            }
        }
    }

    /// Returns the step that follows `steps` others, without its effects.
    fn run(&mut self, mut init: Init, steps: usize) -> Step {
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
            let mut site = Site::new(7);
            let late = site.run(init("a"), first);
            let later = site.run(init("b"), second);
            site.deliver(late);
            site.deliver(later);
            let end = site.run(init("c"), 10);
            assert_eq!(site.created, vec![site.created[0].clone(); 3]);
            assert_eq!(end, Step::Done(site.created[0].cluster));
        }
    }
}

#[test]
fn nothing_is_bound_until_all_founders_answer_alike_twice() {
    let mut site = Site::new(7);
    assert_eq!(site.run(init("a"), 0), Step::Send(Vec::new()));
    site.answers.remove(&NODES[2]);
    assert_eq!(site.run(init("a"), 10), Step::Wait(vec![NODES[2]]));
    site.answers.insert(NODES[2], Answer::Empty(EmptyNode { shape: "other".to_owned(), ..empty(NODES[2], 7) }));
    assert_eq!(site.run(init("a"), 10), Step::Refuse(Refusal::OtherShape(NODES[2], "other".to_owned())));
    assert_eq!(site.answers[&NODES[0]], Answer::Empty(empty(NODES[0], 7)));
}

#[test]
fn a_record_allows_only_its_own_cluster_until_that_is_replaced() {
    let mut site = Site::new(7);
    let Step::Create(Charter { cluster: old, .. }, _) = site.run(init("a"), 5) else { panic!("all are bound") };
    let again = |replaces| init("a").with_record(Some(old), replaces);
    assert_eq!(site.run(again(None), 10), Step::Done(old));
    assert_eq!(site.run(again(Some(old)), 10), Step::Refuse(Refusal::NotEmpty(NODES[0], old)));

    let mut site = Site::new(8);
    for replaces in [None, Some(ClusterId(1))] {
        assert_eq!(site.run(again(replaces), 10), Step::Refuse(Refusal::Recorded(old)));
    }
    let Step::Done(found) = site.run(again(Some(old)), 10) else { panic!("it was told to") };
    assert_eq!(site.run(again(None), 0), Step::Refuse(Refusal::OtherCluster { node: NODES[0], found, expected: old }));
}

#[test]
fn a_founder_that_was_emptied_or_reconfigured_creates_nothing() {
    let mut site = Site::new(7);
    let create = site.run(init("a"), 5);
    site.answers.insert(NODES[1], Answer::Empty(empty(NODES[1], 8)));
    let Some(Answer::Empty(edited)) = site.answers.get_mut(&NODES[2]) else { panic!("it is only bound") };
    edited.shape.push('!');
    assert_eq!(edited.on_order(Order { seen: edited.clone(), bind: None }), None);
    site.deliver(create);
    assert!(matches!(site.run(init("a"), 10), Step::Done(_)));
    assert_eq!(site.created.len(), 1);
}

#[test]
fn only_a_bound_disk_enters_as_a_first_member() {
    let fact = GroupFact::founding(GroupId(1), vec![NODES[1], NODES[0]], vec![NODES[0]]);
    let mut map = ClusterMap::founding(NODES.map(|node| (node, node.to_string())), [fact.clone()]);
    let cluster = ClusterId(5);
    let charter = Charter { cluster, shape: String::new(), users: None };
    let mut bound = empty(NODES[0], 7);
    assert_eq!(bound.binding.replica(cluster, fact.group, true), None);
    bound.binding.charter = Some(charter.clone());
    let member = first_members(cluster, &fact)[0];
    assert_eq!((member.node, member.replica), (NODES[0], ReplicaId(2)));
    assert_eq!(bound.binding.replica(cluster, fact.group, true), Some(member.incarnation));
    assert_eq!(bound.on_cluster(cluster, &map), Admission::Founder(charter));
    assert_eq!(bound.binding.replica(ClusterId(6), fact.group, true), None);
    assert_eq!(bound.on_cluster(ClusterId(6), &map), Admission::WithoutVote);

    map.nodes[2].is_removed = true;
    let admissions = [1, 3, 4].map(|node| empty(NodeId(node), 7).on_cluster(cluster, &map));
    assert_eq!(admissions, [Admission::WithoutVote, Admission::Removed, Admission::NewNode]);
}
