//! Tests that links between whole nodes are opened and reopened, and never block.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use drachma_actors::role::{Input, Message};
use drachma_config::NodeLimits;
use drachma_protocol::ids::{Ballot, GroupId, NodeId, Slot};
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::client::{Call, Response};
use drachma_protocol::message::hello::{ConnectionRefusal, Welcome};
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::message::paxos::{Accept, FetchChosen};
use drachma_protocol::placement::cluster::GroupFact;
use drachma_protocol::time::Span;
use drachma_protocol::wire::frame::{self, FrameKind};

use crate::roles::factory::RoleFactory;
use crate::testing::{
    CLUSTER, ClosureFactory, ConnectionEvent, TestNode, closure_role, config, config_with_threads, count, map,
    response_of_size, roles_with,
};

#[derive(Debug, Eq, PartialEq)]
enum LinkEvent {
    Link(u16, bool),
    Message(Address, u64),
}

// A replica that reports what it receives, and greets the replica of a node when the link to it goes up.
fn greeter(sender: Sender<LinkEvent>) -> Arc<dyn RoleFactory> {
    let sender = Mutex::new(sender);
    Arc::new(ClosureFactory(move |_| {
        let sender = sender.lock().unwrap().clone();
        let greet = closure_role(move |_, input, effects, _| match input {
            Input::Link { node, up } => {
                let _ = sender.send(LinkEvent::Link(node.0, up));
                if up {
                    let greeting = PaxosMessage::FetchChosen(FetchChosen { from: Slot(42), mark: None, bytes: 0 });
                    effects.send_paxos(node, RoleKind::Replica, greeting);
                }
            }
            Input::Message { from, message: Message::Paxos(PaxosMessage::FetchChosen(fetch)) } => {
                let _ = sender.send(LinkEvent::Message(from, fetch.from.0));
            }
            _ => {}
        });
        roles_with(RoleKind::Replica, greet)
    }))
}

// Two addresses that were free a moment ago.
fn addresses() -> [(u16, String); 2] {
    let free = [TcpListener::bind("127.0.0.1:0").unwrap(), TcpListener::bind("127.0.0.1:0").unwrap()];
    let address = |index: usize| free[index].local_addr().unwrap().to_string();
    [(1, address(0)), (2, address(1))]
}

fn next(seen: &Receiver<LinkEvent>) -> LinkEvent {
    seen.recv_timeout(Duration::from_secs(20)).expect("something is seen")
}

fn start(id: u16, nodes: &[(u16, String)]) -> (TestNode, Receiver<LinkEvent>) {
    let (sender, seen) = mpsc::channel();
    (TestNode::start(config(id, nodes), NodeLimits::default(), greeter(sender)), seen)
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn links_go_up_and_down_with_the_peers_process_and_come_back() {
    let nodes = addresses();
    let (first, seen_by_first) = start(1, &nodes);
    assert_eq!(next(&seen_by_first), LinkEvent::Link(2, false), "an unreachable peer is reported");
    let replica = |node| Address { node: NodeId(node), group: GroupId(1), role: RoleKind::Replica };
    for _ in 0..2 {
        let (mut second, seen_by_second) = start(2, &nodes);
        let mut both = [next(&seen_by_first), next(&seen_by_first)];
        both.sort_by_key(|seen| matches!(seen, LinkEvent::Message(..)));
        assert_eq!(both, [LinkEvent::Link(2, true), LinkEvent::Message(replica(2), 42)]);
        let mut both = [next(&seen_by_second), next(&seen_by_second)];
        both.sort_by_key(|seen| matches!(seen, LinkEvent::Message(..)));
        assert_eq!(both, [LinkEvent::Link(1, true), LinkEvent::Message(replica(1), 42)]);
        second.stop();
        assert_eq!(next(&seen_by_first), LinkEvent::Link(2, false));
    }
    assert_eq!((first.count("links_made"), first.count("links_lost")), (2, 2));
}

// A leader that sends the replica of node 2 an accept of 1 MiB for each request.
fn bulk_sender() -> Arc<dyn RoleFactory> {
    Arc::new(ClosureFactory(|_| {
        let give = closure_role(|_, input, effects, _| {
            let Input::Request { origin, .. } = input else { return };
            let entry = Bytes::from(vec![0; 1 << 20]);
            let accept = Accept { ballot: Ballot::default(), slot: Slot(0), chosen: Slot(0), entry };
            effects.send_paxos(NodeId(2), RoleKind::Replica, PaxosMessage::Accept(accept));
            effects.reply(origin, response_of_size(1));
        });
        roles_with(RoleKind::Leader, give)
    }))
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn frames_for_a_peer_that_is_down_are_dropped_and_counted() {
    let node = TestNode::start(config(1, &addresses()), NodeLimits::default(), bulk_sender());
    let mut client = node.client();
    client.read(1, 1);
    assert_eq!(client.response().0, 1);
    assert_eq!(count(&client.status(), "link_down_dropped"), 1);
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn frames_for_a_peer_that_does_not_read_are_dropped_beyond_the_budget() {
    let peer = TcpListener::bind("127.0.0.1:0").unwrap();
    let nodes = [(1, "127.0.0.1:0".to_owned()), (2, peer.local_addr().unwrap().to_string())];
    let limits = NodeLimits { link_bytes: 2 << 20, ..NodeLimits::default() };
    let node = TestNode::start(config(1, &nodes), limits, bulk_sender());
    let (mut deaf, _) = peer.accept().unwrap();
    let mut out = Vec::new();
    frame::encode(
        &mut out,
        frame::NEWEST,
        FrameKind::Welcome,
        0,
        &Welcome { version: frame::NEWEST, cluster: CLUSTER, node: NodeId(2) },
    );
    deaf.write_all(&out).unwrap();
    node.await_count("links_made", 1);
    let mut client = node.client();
    for correlation in 0..64 {
        client.read(correlation, 1);
        assert_eq!(client.response().0, correlation, "clients do not wait for a peer");
    }
    // At most 2 MiB, one frame, and the contents of both sockets' buffers are in transit.
    assert!(count(&client.status(), "link_full_dropped") >= 32);
}

// A node with two groups, each with its own threads and links. Neither has a member on n2, which is `peer`.
fn node_with_distant_peer(peer: &TcpListener) -> TestNode {
    let nodes = [(1, "127.0.0.1:0".to_owned()), (2, peer.local_addr().unwrap().to_string())];
    let mut map = map(&nodes, &[]);
    map.groups.extend([1, 2].map(|group| GroupFact::bootstrap(GroupId(group), vec![NodeId(1)], Vec::new())));
    let limits = NodeLimits { link_idle: Span::from_millis(20), ..NodeLimits::default() };
    TestNode::start_with(map, config_with_threads(1, &nodes), limits, bulk_sender())
}

// Accepts a link in the name of n2.
fn accept_link(peer: &TcpListener) -> TcpStream {
    let mut stream = peer.accept().unwrap().0;
    let mut out = Vec::new();
    let welcome = Welcome { version: frame::NEWEST, cluster: CLUSTER, node: NodeId(2) };
    frame::encode(&mut out, frame::NEWEST, FrameKind::Welcome, 0, &welcome);
    stream.write_all(&out).unwrap();
    stream
}

/// Answers whatever arrives with the echo of a probe, so that the node does not give the connection up as silent.
fn echo_probes(mut stream: TcpStream) {
    let mut echo = Vec::new();
    frame::encode(&mut echo, frame::NEWEST, FrameKind::Probe, 0, &Span(0));
    std::thread::spawn(move || {
        let mut received = [0; 4096];
        while stream.read(&mut received).is_ok_and(|bytes| bytes > 0) && stream.write_all(&echo).is_ok() {}
    });
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn a_broken_link_of_a_groups_thread_is_a_problem() {
    let peer = TcpListener::bind("127.0.0.1:0").unwrap();
    let node = node_with_distant_peer(&peer);
    echo_probes(accept_link(&peer));
    drop(peer);
    let mut client = node.client();
    client.read(0, 1);
    assert_eq!(client.response().0, 0);

    let begun = Instant::now();
    loop {
        client.request(1, GroupId::NONE.0, Call::Operator(OperatorCall::Problems(NoArguments {})));
        let (_, Response::Operator(OperatorAnswer::Problems(page))) = client.response() else {
            panic!("the problems were asked for")
        };
        if page.problems.iter().any(|problem| problem.kind == "link_down") {
            break;
        }
        assert!(begun.elapsed() < Duration::from_secs(30), "the link is not among {:?}", page.problems);
        std::thread::sleep(Duration::from_millis(100));
    }
    assert_eq!(node.count("links_lost"), 0, "the main thread's link is still up");
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn a_link_is_opened_for_the_first_frame_and_closed_when_it_is_idle() {
    let peer = TcpListener::bind("127.0.0.1:0").unwrap();
    let node = node_with_distant_peer(&peer);
    let _of_main_thread = accept_link(&peer);
    let mut client = node.client();
    for correlation in 0..2 {
        client.read(correlation, 1);
        assert_eq!(client.response().0, correlation);
        let mut received = Vec::new();
        accept_link(&peer).read_to_end(&mut received).unwrap();
        assert!(received.len() > 1 << 20, "the frame has waited for the connection");
    }
    assert_eq!(["links_made", "links_lost", "link_down_dropped"].map(|name| node.count(name)), [3, 0, 0]);
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn a_silent_connection_is_replaced() {
    let peer = TcpListener::bind("127.0.0.1:0").unwrap();
    let nodes = [(1, "127.0.0.1:0".to_owned()), (2, peer.local_addr().unwrap().to_string())];
    let (sender, seen) = mpsc::channel();
    let _node = TestNode::start(config(1, &nodes), NodeLimits::default(), greeter(sender));
    let mut forgotten = accept_link(&peer);
    assert_eq!(next(&seen), LinkEvent::Link(2, true));
    let _replacement = accept_link(&peer);
    assert_eq!([next(&seen), next(&seen)], [LinkEvent::Link(2, false), LinkEvent::Link(2, true)]);
    forgotten.read_to_end(&mut Vec::new()).unwrap();
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn a_link_to_the_wrong_node_stays_down() {
    let peer = TcpListener::bind("127.0.0.1:0").unwrap();
    let nodes = [(1, "127.0.0.1:0".to_owned()), (2, peer.local_addr().unwrap().to_string())];
    let (sender, seen) = mpsc::channel();
    let node = TestNode::start(config(1, &nodes), NodeLimits::default(), greeter(sender));
    let (mut wrong, _) = peer.accept().unwrap();
    let mut out = Vec::new();
    frame::encode(
        &mut out,
        frame::NEWEST,
        FrameKind::Welcome,
        0,
        &Welcome { version: frame::NEWEST, cluster: CLUSTER, node: NodeId(3) },
    );
    wrong.write_all(&out).unwrap();
    assert_eq!(next(&seen), LinkEvent::Link(2, false));
    // The link reconnects.
    let _again = peer.accept().unwrap();
    assert_eq!(node.count("links_made"), 0);
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn tunnels_are_bounded_in_number_and_memory() {
    // It accepts connections, and never reads.
    let peer = TcpListener::bind("127.0.0.1:0").unwrap();
    let nodes = [(1, "127.0.0.1:0".to_owned()), (2, peer.local_addr().unwrap().to_string())];
    let node = TestNode::start(config(1, &nodes), NodeLimits { tunnels: 4, ..NodeLimits::default() }, bulk_sender());
    let request_tunnel = || {
        let mut connection = node.client();
        connection.send_frame(FrameKind::Tunnel, 0, &NodeId(2));
        connection
    };
    let mut open = Vec::new();
    for _ in 0..2 {
        let mut connection = request_tunnel();
        assert!(matches!(connection.receive(), ConnectionEvent::Other));
        open.push(connection);
    }
    assert_eq!(request_tunnel().refusal(), ConnectionRefusal::Overloaded, "one owner gets half of them");
    drop(open.pop());
    while node.count("tunnels_open") > 1 {
        std::thread::yield_now();
    }
    assert!(matches!(request_tunnel().receive(), ConnectionEvent::Other), "a closed tunnel frees its place");

    let stream = &mut open[0].stream;
    stream.set_write_timeout(Some(Duration::from_millis(200))).unwrap();
    let taken = (0..128).take_while(|_| stream.write_all(&vec![0; 1 << 20]).is_ok()).count();
    assert!(taken < 128, "the node only reads what the other one takes");
}
