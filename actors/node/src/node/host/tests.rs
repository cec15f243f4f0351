//! Tests whole nodes that follow their cluster map.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::sync::{Arc, Mutex, mpsc};

use drachma_actors::role::Input;
use drachma_actors::role::local::LocalMessage;
use drachma_config::{NodeConfig, NodeLimits};
use drachma_protocol::ids::{GroupId, NodeId, ReplicaId, ShardGeneration, ShardId};
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::client::{Call, MapCall, RefusalReason, Response};
use drachma_protocol::message::hello::ConnectionRefusal;
use drachma_protocol::message::members::{ClusterCall, ClusterDone};
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::placement::cluster::{ClusterMap, ClusterOrder, ClusterResult, GroupFact};
use drachma_protocol::placement::map::Ownership;
use drachma_protocol::wire::frame::FrameKind;

use crate::testing::{
    ClosureFactory, ConnectionEvent, RawConnection, TIMEOUT, TestNode, closure_role, config, config_with_threads,
    directory, echo_roles, map, peer_hello, read, response_of_size, roles_with,
};

/// This node, and a peer that does not run.
fn nodes() -> [(u16, String); 2] {
    [(1, "127.0.0.1:0".to_owned()), (2, "127.0.0.1:1".to_owned())]
}

fn peer(node: &TestNode, id: u16) -> RawConnection {
    let mut connection = node.caller();
    connection.hello(&peer_hello(id));
    assert!(matches!(connection.receive(), ConnectionEvent::Welcome));
    connection
}

/// A map in which a group has these voters.
fn voters(group: u16, version: u32, voters: &[u16]) -> ClusterMap {
    let mut map = map(&nodes(), &[group]);
    map.groups[0].version = ReplicaId(version);
    map.groups[0].voters = voters.iter().copied().map(NodeId).collect();
    map
}

fn ask(node: &TestNode, call: Call) -> Response {
    let mut client = node.client();
    client.request(1, GroupId::NONE.0, call);
    client.response().1
}

fn order(node: &TestNode, order: ClusterOrder) -> ClusterResult {
    match ask(node, Call::Operator(OperatorCall::ChangeCluster(ClusterCall { order }))) {
        Response::Operator(OperatorAnswer::ChangeCluster(ClusterDone { result })) => result,
        other => panic!("{other:?}"),
    }
}

fn map_of(node: &TestNode) -> ClusterMap {
    match ask(node, Call::Operator(OperatorCall::Cluster(NoArguments {}))) {
        Response::Operator(OperatorAnswer::Cluster(page)) => page.map,
        other => panic!("{other:?}"),
    }
}

/// The map without the versions of its nodes, which depend on when they started.
fn without_versions(mut map: ClusterMap) -> ClusterMap {
    for fact in &mut map.nodes {
        fact.version = 0;
    }
    map
}

fn await_group(node: &TestNode, group: u16) {
    while !node.status().actors.iter().any(|actor| actor.group == GroupId(group)) {
        std::thread::yield_now();
    }
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn groups_stop_and_start_with_the_map_and_waiting_requests_are_answered() {
    // The group is on the main thread, on its own, or beside another group.
    for (groups, is_apart) in [(&[1][..], true), (&[1, 2], true), (&[1, 2], false)] {
        let config = NodeConfig { thread_per_group: Some(is_apart), ..config(1, &nodes()) };
        let node = TestNode::start_in(groups, config, NodeLimits::default(), echo_roles());
        let mut client = node.client();
        let mut peer = peer(&node, 2);
        for round in 1..=2 {
            // Request 1 stays unanswered; the response to request 2 shows that it has arrived.
            client.read(1, 0);
            client.read(2, 3);
            assert_eq!(client.response(), (2, response_of_size(3)));

            // Take the group away from this node: the waiting request and new ones are refused.
            peer.send_frame(FrameKind::Report, 0, &voters(1, 10 * round, &[2]));
            assert_eq!(client.response(), (1, Response::refused(RefusalReason::WrongNode)));
            client.request(3, 1, read(3));
            assert_eq!(client.response(), (3, Response::refused(RefusalReason::WrongNode)));
            node.await_count("replicas_deleted", round.into());

            // Give it back.
            peer.send_frame(FrameKind::Cluster, 0, &voters(1, 10 * round + 1, &[2, 1]));
            await_group(&node, 1);
        }
        assert_eq!(node.count("replicas_created"), 2);
    }
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn roles_get_the_groups_when_they_start_and_after_each_change() {
    let (sender, receiver) = mpsc::channel();
    let sender = Mutex::new(sender);
    let factory = ClosureFactory(move |group| {
        let sender = sender.lock().unwrap().clone();
        let report = closure_role(move |_, input, _, _| {
            if let Input::Groups(groups) = input {
                let _ = sender.send((group, groups.len()));
            }
        });
        roles_with(RoleKind::Mover, report)
    });
    let node = TestNode::start(config(1, &nodes()), NodeLimits::default(), Arc::new(factory));
    assert_eq!(receiver.recv().unwrap(), (GroupId(1), 1));
    let fact = GroupFact::bootstrap(GroupId(2), vec![NodeId(1)], Vec::new());
    assert!(matches!(order(&node, ClusterOrder::BootstrapGroup(fact)), ClusterResult::Done(_)));
    let mut both = [receiver.recv().unwrap(), receiver.recv().unwrap()];
    both.sort_unstable();
    assert_eq!(both, [(GroupId(1), 2), (GroupId(2), 2)]);
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn coordinators_and_clients_get_announced_owners() {
    let (sender, receiver) = mpsc::channel();
    let factory = ClosureFactory(move |_| {
        let sender = sender.clone();
        let report = closure_role(move |_, input, _, _| {
            if let Input::Owners(owners) = input {
                let _ = sender.send(owners);
            }
        });
        roles_with(RoleKind::Coordinator, report)
    });
    let node = TestNode::start(config(1, &nodes()), NodeLimits::default(), Arc::new(factory));
    let owners = vec![Ownership {
        shard: ShardId(0),
        generation: ShardGeneration(2),
        owner: GroupId(2),
        moved_accounts: Default::default(),
    }];
    let mut peer = peer(&node, 2);
    peer.send_frame(FrameKind::Announcement, 0, &ClusterMap { owners: owners.clone(), ..ClusterMap::default() });
    assert_eq!(receiver.recv().unwrap(), owners);
    let Response::Map(done) = ask(&node, Call::Map(MapCall::default())) else { panic!() };
    assert_eq!(done.map.moved(), owners);
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn each_role_runs_on_its_thread_and_hears_only_of_that_threads_links() {
    let cases = [
        (&[1, 2][..], false, "main main main main main"),
        (&[1], true, "main main g1-txn g1-txn main"),
        (&[1, 2], true, "g1 g1 g1-txn g1-txn g1"),
    ];
    for (groups, is_apart, expected) in cases {
        let (sender, receiver) = mpsc::channel();
        let factory = ClosureFactory(move |group| {
            let reporter = |kind| {
                let sender = sender.clone();
                closure_role(move |_, input, _, _| {
                    if group == GroupId(1) && matches!(input, Input::Link { .. }) {
                        let name = std::fs::read_to_string("/proc/thread-self/comm").unwrap();
                        // The node's main thread inherits the test's name.
                        let name = if name.starts_with('g') { name.trim() } else { "main" };
                        sender.send((kind, name.to_owned())).unwrap();
                    }
                })
            };
            Vec::from(RoleKind::ALL.map(|kind| (kind, reporter(kind))))
        });
        let config = NodeConfig { thread_per_group: Some(is_apart), ..config(1, &nodes()) };
        let mut node = TestNode::start_in(groups, config, NodeLimits::default(), Arc::new(factory));
        let threads: BTreeMap<RoleKind, String> = (0..5).map(|_| receiver.recv_timeout(TIMEOUT).unwrap()).collect();
        assert_eq!(threads.into_values().collect::<Vec<_>>().join(" "), expected);
        node.stop();
        assert_eq!(receiver.try_iter().count(), 0, "each role hears once that the peer is down");
    }
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn a_reaction_on_another_thread_overtakes_no_message_of_the_same_handler_run() {
    const ROUNDS: usize = 5_000;
    let (sender, receiver) = mpsc::channel();
    let factory = ClosureFactory(move |_| {
        // The replica writes to the coordinator first, which writes to the leader at once. The leader begins the next
        // round when it has heard from both.
        let note = || LocalMessage::FreeSpace(0);
        let replica = closure_role(move |_, input, effects, _| {
            if matches!(input, Input::Groups(_) | Input::Message { .. }) {
                effects.send_local(RoleKind::Coordinator, note());
                effects.send_local(RoleKind::Leader, note());
            }
        });
        let coordinator = closure_role(move |_, input, effects, _| {
            if matches!(input, Input::Message { .. }) {
                effects.send_local(RoleKind::Leader, note());
            }
        });
        let sender = sender.clone();
        let mut senders = Vec::new();
        let leader = closure_role(move |_, input, effects, _| {
            let Input::Message { from, .. } = input else { return };
            senders.push(from.role);
            if senders.len() == 2 && sender.send(std::mem::take(&mut senders)).is_ok() {
                effects.send_local(RoleKind::Replica, note());
            }
        });
        vec![(RoleKind::Replica, replica), (RoleKind::Leader, leader), (RoleKind::Coordinator, coordinator)]
    });
    let _node = TestNode::start(config_with_threads(1, &nodes()), NodeLimits::default(), Arc::new(factory));
    for senders in receiver.into_iter().take(ROUNDS) {
        assert_eq!(senders, [RoleKind::Replica, RoleKind::Coordinator]);
    }
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn the_placement_group_shares_the_main_thread_and_serves_only_operators() {
    let (sender, receiver) = mpsc::channel();
    let factory = ClosureFactory(move |_| {
        let _ = sender.send(std::thread::current().id());
        let answer = closure_role(|_, input, effects, _| {
            if let Input::Request { origin, .. } = input {
                effects.reply(origin, response_of_size(1));
            }
        });
        roles_with(RoleKind::Leader, answer)
    });
    let mut map = map(&nodes(), &[1]);
    map.learn_group(&GroupFact::bootstrap_placement(GroupId(7), vec![NodeId(1)]));
    let node = TestNode::start_with(map, config_with_threads(1, &nodes()), NodeLimits::default(), Arc::new(factory));
    assert_eq!(receiver.recv().unwrap(), receiver.recv().unwrap());
    let mut client = node.client();
    let refused = Response::refused(RefusalReason::WrongNode);
    let [status, close] =
        [OperatorCall::LeaderStatus, OperatorCall::Close].map(|variant| Call::Operator(variant(NoArguments {})));
    for (call, response) in [(status, response_of_size(1)), (close, refused.clone()), (read(1), refused)] {
        client.request(1, 7, call);
        assert_eq!(client.response(), (1, response));
    }
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn a_node_is_admitted_when_it_has_joined_and_dismissed_when_it_is_removed() {
    let node = TestNode::start(config(1, &nodes()), NodeLimits::default(), echo_roles());
    let refusal = || {
        let mut connection = node.caller();
        connection.hello(&peer_hello(3));
        connection.refusal()
    };
    let listed = || match ask(&node, Call::Map(MapCall::default())) {
        Response::Map(map) => map.nodes.len(),
        other => panic!("{other:?}"),
    };
    assert_eq!(refusal(), ConnectionRefusal::Stranger);
    let join = |id| ClusterOrder::Join((NodeId(3), "127.0.0.1:2".to_owned(), directory(id)));
    assert!(matches!(order(&node, join(3)), ClusterResult::Done(_)));
    assert!(matches!(order(&node, join(4)), ClusterResult::IdTaken(_)));
    let mut third = peer(&node, 3);
    assert_eq!(listed(), 3);
    assert!(matches!(order(&node, ClusterOrder::RemoveNode(NodeId(3))), ClusterResult::Done(_)));
    assert_eq!((third.refusal(), refusal(), listed()), (ConnectionRefusal::Removed, ConnectionRefusal::Removed, 2));
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn a_second_group_of_one_name_is_reported_and_an_invalid_map_is_refused() {
    let node = TestNode::start(config(1, &nodes()), NodeLimits::default(), echo_roles());
    let before = map_of(&node);
    let mut peer = peer(&node, 2);
    let mut other = voters(1, 9, &[2]);
    other.groups[0].founders = vec![NodeId(2)];
    peer.send_frame(FrameKind::Cluster, 0, &other);
    peer.send_frame(FrameKind::Cluster, 0, &voters(1, 9, &[]));
    assert_eq!(peer.refusal(), ConnectionRefusal::Malformed);
    assert_eq!((node.count("map_conflicts"), without_versions(map_of(&node))), (1, without_versions(before)));
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn a_node_gets_to_know_one_that_joined_while_it_was_away() {
    let free = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let [old, new] = free.map(|listener| listener.local_addr().unwrap().to_string());
    let founders = [(1, old), (2, "127.0.0.1:1".to_owned())];
    let first = TestNode::start(config(1, &founders), NodeLimits::default(), echo_roles());
    let mut newer = map(&founders, &[1]);
    newer.order(ClusterOrder::Join((NodeId(10), new.clone(), directory(10))));
    // It has no group, and the only other node that the first one knows is down.
    let tenth = TestNode::start_with(newer.clone(), config(10, &[(10, new)]), NodeLimits::default(), echo_roles());
    tenth.await_count("maps_received", 1);
    assert_eq!(without_versions(map_of(&first)), without_versions(newer));
}
