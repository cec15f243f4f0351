//! Tests the network of a whole node from outside: what is refused, which connections are closed, and that others
//! continue.

use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use bytes::Bytes;
use drachma_actors::role::{Input, Message};
use drachma_config::NodeLimits;
use drachma_protocol::ids::{Ballot, ClusterId, Epoch, GroupId, NodeId, Slot};
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::client::{Call, MapCall, RefusalReason, Response};
use drachma_protocol::message::command::{ClientCommand, CommandKind};
use drachma_protocol::message::hello::{Caller, ConnectionRefusal, Hello};
use drachma_protocol::message::paxos::{Accept, FetchChosen};
use drachma_protocol::rng::Rng;
use drachma_protocol::time::Span;
use drachma_protocol::wire::frame::{self, FrameKind, LIMIT_CLIENT, LIMIT_HELLO, LIMIT_PEER};

use crate::testing::{
    ClosureFactory, ConnectionEvent, RawConnection, TestNode, client_hello, closure_role, config, config_with_threads,
    count, directory, echo_roles, idle, peer_hello, read, response_of_size, roles_with,
};

const KIB: usize = 1024;

fn refused(response: &Response) -> Option<RefusalReason> {
    match response {
        Response::Refused(refused) => Some(refused.why),
        _ => None,
    }
}

fn command(body: usize) -> Call {
    let body = Bytes::from(vec![0; body]);
    let kind = CommandKind::Transfers;
    Call::Command(ClientCommand { kind, deadline: Span(1), epoch: Epoch(1), count: 1, body })
}

// The frame of a command, with exactly `total` bytes.
fn command_frame(total: usize) -> Vec<u8> {
    let frame = |body| {
        let mut out = Vec::new();
        let request = drachma_protocol::message::client::Request { group: GroupId(1), call: command(body) };
        frame::encode(&mut out, frame::NEWEST, FrameKind::Request, 5, &request);
        out
    };
    let overhead = frame(100 * KIB).len() - 100 * KIB;
    let out = frame(total - overhead);
    assert_eq!(out.len(), total);
    out
}

// The frame of an accept from node 2, with exactly `total` bytes.
fn accept_frame(total: usize) -> Vec<u8> {
    let address = |node, role| Address { node: NodeId(node), group: GroupId(1), role };
    let frame = |entry| {
        let entry = Bytes::from(vec![0; entry]);
        let accept = Accept { ballot: Ballot::default(), slot: Slot(0), chosen: Slot(0), entry };
        let message = Message::Paxos(PaxosMessage::Accept(accept));
        let mut out = Vec::new();
        message.encode_frame(&mut out, frame::NEWEST, address(2, RoleKind::Leader), address(1, RoleKind::Replica));
        out
    };
    let overhead = frame(100 * KIB).len() - 100 * KIB;
    let out = frame(total - overhead);
    assert_eq!(out.len(), total);
    out
}

/// Node 1 of a cluster of two. Node 2 does not run, so that a test can play it.
fn pair() -> TestNode {
    let nodes = [(1, "127.0.0.1:0".to_owned()), (2, "127.0.0.1:1".to_owned())];
    TestNode::start(config(1, &nodes), NodeLimits::default(), echo_roles())
}

fn peer_of(node: &TestNode) -> RawConnection {
    let mut peer = node.caller();
    peer.hello(&peer_hello(2));
    assert!(matches!(peer.receive(), ConnectionEvent::Welcome));
    peer
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn before_hello_a_frame_has_at_most_4_kib() {
    let node = TestNode::echo(NodeLimits::default());
    for (total, refusal) in
        [(LIMIT_HELLO, ConnectionRefusal::Malformed), (LIMIT_HELLO + 1, ConnectionRefusal::TooLarge)]
    {
        let mut caller = node.caller();
        let mut out = Vec::new();
        // The frame's header and the length prefix of the bytes take 23 bytes.
        frame::encode(&mut out, frame::NEWEST, FrameKind::Hello, 0, &Bytes::from(vec![0; total - 23]));
        assert_eq!(out.len(), total);
        caller.send(&out);
        assert_eq!(caller.refusal(), refusal, "{total}");
        caller.end();
    }
    assert_eq!((node.count("frames_too_large"), node.count("frames_malformed")), (1, 1));
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn a_clients_frame_has_at_most_4_mib() {
    let node = TestNode::echo(NodeLimits::default());
    let mut client = node.client();
    client.send(&command_frame(LIMIT_CLIENT));
    assert_eq!(client.response().0, 5);
    client.send(&command_frame(LIMIT_CLIENT + 1));
    assert_eq!(client.refusal(), ConnectionRefusal::TooLarge);
    client.end();
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn a_peers_frame_may_be_64_kib_larger_than_a_clients() {
    let node = pair();
    let mut peer = peer_of(&node);
    peer.send(&accept_frame(LIMIT_PEER));
    node.await_count("peer_messages", 1);
    peer.send(&accept_frame(LIMIT_PEER + 1));
    assert_eq!(peer.refusal(), ConnectionRefusal::TooLarge);
    peer.end();
    assert_eq!(node.count("peer_messages"), 1);
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn partial_peer_frames_beyond_the_memory_limit_are_refused() {
    let nodes = [(1, "127.0.0.1:0".to_owned()), (2, "127.0.0.1:1".to_owned())];
    let limits = NodeLimits { peer_bytes: 2048 * KIB, ..NodeLimits::default() };
    let node = TestNode::start(config(1, &nodes), limits, echo_roles());
    let mut peer = peer_of(&node);
    // The allocated memory counts: up to twice what has arrived.
    let fits = accept_frame(1000 * KIB);
    for sent in 1..=3 {
        peer.send(&fits[..999 * KIB]);
        peer.send(&fits[999 * KIB..]);
        node.await_count("peer_messages", sent);
    }
    peer.send(&accept_frame(3000 * KIB)[..2100 * KIB]);
    assert_eq!(peer.refusal(), ConnectionRefusal::Overloaded);
    peer.end();
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn peer_messages_to_a_full_mailbox_are_dropped_and_counted() {
    let (sender, receiver) = mpsc::channel::<()>();
    let wait = Arc::new(Mutex::new(receiver));
    let factory = ClosureFactory(move |_| {
        let wait = Arc::clone(&wait);
        // A role that blocks at its first message until the test continues it.
        let slow = closure_role(move |_, input, _, _| {
            if let Input::Message { .. } = input {
                let _ = wait.lock().unwrap().recv();
            }
        });
        roles_with(RoleKind::Replica, slow)
    });
    let nodes = [(1, "127.0.0.1:0".to_owned()), (2, "127.0.0.1:1".to_owned())];
    // With a second group, roles have their own threads, and the node continues to read.
    let node = TestNode::start_in(&[1, 2], config_with_threads(1, &nodes), NodeLimits::default(), Arc::new(factory));
    let mut peer = peer_of(&node);
    let frame = accept_frame(LIMIT_PEER);
    // The first message is being handled and does not count. Those after it may have 64 MiB, plus one beyond the limit.
    let most = 1 + (64 << 20) / frame.len() as u64 + 1;
    for sent in 1..=most {
        peer.send(&frame);
        node.await_count("peer_messages", sent);
    }
    assert_eq!(node.count("peer_messages_dropped"), 0);
    peer.send(&frame);
    node.await_count("peer_messages_dropped", 1);
    drop(sender);
    while node.status().actors.iter().any(|actor| actor.role == "replica" && actor.depth > 0) {}
    peer.send(&frame);
    node.await_count("peer_messages", most + 1);
    assert_eq!(node.count("peer_messages_dropped"), 1, "there is room again");
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn a_wrong_checksum_closes_the_connection_and_is_counted() {
    let node = TestNode::echo(NodeLimits::default());
    let mut client = node.client();
    let mut bad = command_frame(200 * KIB);
    bad[150 * KIB] ^= 4;
    client.read(1, 10);
    client.send(&bad);
    assert_eq!(client.response().0, 1, "earlier requests are answered");
    assert_eq!(client.refusal(), ConnectionRefusal::Malformed);
    client.end();
    assert_eq!(node.count("frames_bad_checksum"), 1);
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn garbage_is_refused_at_any_point_and_the_node_serves_on() {
    let node = TestNode::echo(NodeLimits::default());
    let seed = 1;
    let mut rng = Rng::new(seed);
    let garbage: Vec<u8> = (0..1 << 20).map(|_| rng.next_u64() as u8).collect();
    for round in 0..20 {
        let mut caller = if round % 2 == 0 { node.caller() } else { node.client() };
        caller.send(&garbage[round * 1000..]);
        caller.end();
    }
    let mut client = node.client();
    client.read(1, 100);
    assert_eq!(client.response().0, 1);
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn frames_that_do_not_fit_the_connection_state_are_refused() {
    let node = pair();
    let mut early = node.caller();
    early.read(1, 1);
    assert_eq!(early.refusal(), ConnectionRefusal::Malformed, "a request before Hello");
    let mut twice = node.client();
    twice.hello(&client_hello());
    assert_eq!(twice.refusal(), ConnectionRefusal::Malformed, "Hello twice");
    let mut posing = node.client();
    posing.send(&accept_frame(200 * KIB));
    assert_eq!(posing.refusal(), ConnectionRefusal::Malformed, "a peer's message from a client");
    let mut asking = peer_of(&node);
    asking.read(1, 1);
    assert_eq!(asking.refusal(), ConnectionRefusal::Malformed, "a request from a peer");
    let mut other = node.client();
    let mut out = Vec::new();
    frame::encode(&mut out, frame::NEWEST, FrameKind::Request, 1, &7u64);
    other.send(&out);
    assert_eq!(other.refusal(), ConnectionRefusal::Malformed, "a body that is not a request");
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn a_frame_of_another_version_than_agreed_is_malformed() {
    let node = TestNode::echo(NodeLimits::default());
    let mut client = node.client();
    let mut out = command_frame(100 * KIB);
    // Byte 10 is the version. Bytes 4 to 7 are the checksum of everything after them.
    out[10] = frame::NEWEST - 1;
    let checksum = {
        // A frame that is valid except for its version.
        let mut other = Vec::new();
        frame::encode(&mut other, frame::NEWEST, FrameKind::Request, 5, &0u8);
        assert_eq!(other[10], frame::NEWEST);
        crc32c_of(&out[8..])
    };
    out[4..8].copy_from_slice(&checksum.to_be_bytes());
    client.send(&out);
    assert_eq!(client.refusal(), ConnectionRefusal::Malformed);
    assert_eq!(node.count("frames_bad_checksum"), 0);
}

// Computed bit by bit, so that the tests need no other crate.
fn crc32c_of(bytes: &[u8]) -> u32 {
    !bytes.iter().fold(!0u32, |crc, byte| {
        (0..8).fold(crc ^ u32::from(*byte), |crc, _| crc >> 1 ^ if crc & 1 == 1 { 0x82f6_3b78 } else { 0 })
    })
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn other_clusters_other_versions_and_non_members_are_refused() {
    let node = pair();
    let cases = [
        (Hello { cluster: Some(ClusterId(1)), ..client_hello() }, ConnectionRefusal::Cluster),
        (Hello { cluster: Some(ClusterId(1)), ..peer_hello(2) }, ConnectionRefusal::Cluster),
        (Hello { lowest: 5, highest: 6, ..client_hello() }, ConnectionRefusal::Version),
        (peer_hello(3), ConnectionRefusal::Stranger),
        (peer_hello(1), ConnectionRefusal::Stranger),
        (Hello { directory: Some(directory(1)), ..peer_hello(2) }, ConnectionRefusal::Stranger),
        (Hello { caller: Caller::Peer, ..client_hello() }, ConnectionRefusal::Stranger),
    ];
    let count = cases.len() as u64;
    for (hello, refusal) in cases {
        let mut caller = node.caller();
        caller.hello(&hello);
        assert_eq!(caller.refusal(), refusal, "{hello:?}");
        caller.end();
    }
    assert_eq!(node.count("hello_refused"), count);
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn a_connection_without_a_hello_times_out() {
    let node = TestNode::echo(NodeLimits { hello: Span::from_millis(500), ..NodeLimits::default() });
    let mut silent = node.caller();
    assert_eq!(silent.refusal(), ConnectionRefusal::Malformed);
    silent.end();
    assert_eq!(node.count("handshakes_timed_out"), 1);
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn a_frame_that_is_not_finished_in_time_is_given_up() {
    let node = TestNode::echo(NodeLimits { frame: Span::from_millis(30), ..NodeLimits::default() });
    let mut slow = node.client();
    slow.send(&command_frame(100 * KIB)[..50 * KIB]);
    assert_eq!(slow.refusal(), ConnectionRefusal::Malformed);
    assert_eq!(node.count("frames_late"), 1);
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn one_client_more_than_the_limit_is_refused() {
    let node = TestNode::echo(NodeLimits { clients: 2, idle: Span(1), ..NodeLimits::default() });
    let mut clients = [node.client(), node.client()];
    for client in &mut clients {
        client.read(1, 0);
        client.status(); // Ensures that the previous request was read and waits.
    }
    let mut third = node.caller();
    third.hello(&client_hello());
    assert_eq!(third.refusal(), ConnectionRefusal::Overloaded);
    third.end();
    assert_eq!(count(&clients[0].status(), "connections_refused"), 1);
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn the_client_that_is_idle_for_longest_gives_way_to_a_new_one() {
    let node = TestNode::echo(NodeLimits { clients: 2, idle: Span(1), ..NodeLimits::default() });
    let mut first = node.client();
    let mut second = node.client();
    first.status();
    let mut third = node.client();
    assert_eq!(second.refusal(), ConnectionRefusal::Overloaded);
    second.end();
    assert_eq!(count(&first.status(), "clients_gave_way"), 1);
    assert_eq!(count(&third.status(), "clients_open"), 2);
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn clients_of_one_address_do_not_keep_out_those_of_another() {
    let hour = Span::from_millis(3_600_000);
    let node = TestNode::echo(NodeLimits { clients: 3, idle: hour, ..NodeLimits::default() });
    let mut crowd = [node.client(), node.client(), node.client()];
    let mut other = node.caller_from([127, 0, 0, 2]);
    other.hello(&client_hello());
    assert!(matches!(other.receive(), ConnectionEvent::Welcome));
    assert_eq!(crowd[0].refusal(), ConnectionRefusal::Overloaded);
    assert_eq!(count(&other.status(), "clients_open"), 3);
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn connections_that_say_nothing_keep_out_no_node_and_no_client() {
    let nodes = [(1, "127.0.0.1:0".to_owned()), (2, "127.0.0.1:1".to_owned())];
    let limits = NodeLimits { clients: 2, before_hello: 2, idle: Span(1), ..NodeLimits::default() };
    let node = TestNode::start(config(1, &nodes), limits, echo_roles());
    let mut silent: Vec<RawConnection> = (0..10).flat_map(|_| [node.caller(), node.client(), peer_of(&node)]).collect();
    let mut peer = peer_of(&node);
    peer.send(&accept_frame(200 * KIB));
    node.await_count("peer_messages", 1);
    assert_eq!(silent[0].refusal(), ConnectionRefusal::Overloaded, "before Hello");
    assert_eq!(silent[1].refusal(), ConnectionRefusal::Overloaded, "a client");
    assert_eq!(silent[2].refusal(), ConnectionRefusal::Overloaded, "a node's old connection");
    assert!(node.count("connections_open") <= 10, "two before Hello, two clients, and six of a node with one group");
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn a_connection_that_has_said_hello_does_not_give_way_to_those_that_arrive_with_it() {
    let (sender, receiver) = mpsc::channel::<()>();
    let receiver = Arc::new(Mutex::new(receiver));
    let factory = ClosureFactory(move |_| {
        let receiver = Arc::clone(&receiver);
        let stands_still = closure_role(move |_, input, _, _| {
            if let Input::Request { .. } = input {
                let _ = receiver.lock().unwrap().recv();
            }
        });
        roles_with(RoleKind::Leader, stands_still)
    });
    let limits = NodeLimits { before_hello: 32, ..NodeLimits::default() };
    let node = TestNode::start(config(1, &[(1, "127.0.0.1:0".to_owned())]), limits, Arc::new(factory));
    // Block the node's thread, so that all connections and their Hellos are waiting when it resumes.
    node.client().read(1, 1);
    let mut callers: Vec<RawConnection> = (0..500).map(|_| node.caller()).collect();
    for caller in &mut callers {
        caller.hello(&client_hello());
    }
    drop(sender);
    for caller in &mut callers {
        assert!(matches!(caller.receive(), ConnectionEvent::Welcome));
    }
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn a_client_that_never_reads_is_cut_off() {
    let limits = NodeLimits { answer_bytes_per_client: 256 * KIB, ..NodeLimits::default() };
    let node = TestNode::echo(limits);
    let mut deaf = node.client();
    // Ten times the size of the budget and of both sockets' buffers.
    for correlation in 0..400 {
        deaf.read(correlation, 256 * KIB);
    }
    node.await_count("slow_clients_disconnected", 1);
    while node.count("clients_open") > 1 {}
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn a_client_whose_socket_stays_full_is_cut_off() {
    let node = TestNode::echo(NodeLimits { unread: Span::from_millis(50), ..NodeLimits::default() });
    let mut deaf = node.client();
    // Less than its budget, but more than its socket accepts.
    for correlation in 0..20 {
        deaf.read(correlation, 380 * KIB);
    }
    node.await_count("slow_clients_disconnected", 1);
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn unread_answers_of_all_clients_are_bounded_together() {
    let limits = NodeLimits { answer_bytes: 512 * KIB, answer_bytes_reserved: 16 * KIB, ..NodeLimits::default() };
    let node = TestNode::echo(limits);
    let mut deaf: Vec<RawConnection> = (0..4).map(|_| node.client()).collect();
    for (correlation, client) in (0..40).flat_map(|n| (0..4).map(move |c| (n, c))) {
        deaf[client].read(correlation, 256 * KIB);
    }
    node.await_count("slow_clients_disconnected", 1);
    let mut modest = node.client();
    modest.read(1, KIB);
    assert!(
        matches!(modest.receive(), ConnectionEvent::Response(1, Response::Operator(_))),
        "there is always room for a small response"
    );
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn two_thousand_clients_that_never_read_do_not_disturb_another() {
    let limits = NodeLimits { answer_bytes: 64 << 20, ..NodeLimits::default() };
    let node = TestNode::echo(limits);
    let deaf = (0..2_000).map(|_| {
        let mut client = node.caller();
        client.hello(&client_hello());
        for correlation in 0..20 {
            client.read(correlation, 16 * KIB);
        }
        client
    });
    let _deaf: Vec<RawConnection> = deaf.collect();
    let mut client = node.client();
    for correlation in 0..1_000 {
        client.read(correlation, 100);
        assert_eq!(client.response().0, correlation);
    }
    assert!(count(&client.status(), "clients_open") <= 2_001);
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn a_client_with_too_much_unanswered_is_not_read() {
    let (sender, receiver) = mpsc::channel();
    let sender = Mutex::new(sender);
    let factory = ClosureFactory(move |_| {
        let sender = sender.lock().unwrap().clone();
        let mut held = Vec::new();
        // Responds to none of the first ten requests before it receives one for account 99.
        let patient = closure_role(move |_, input, effects, _| {
            let Input::Request { origin, request, .. } = input else { return };
            sender.send(origin.correlation).unwrap();
            if request.call == read(99) {
                for origin in held.drain(..).chain([origin]) {
                    effects.reply(origin, response_of_size(1));
                }
            } else {
                held.push(origin)
            }
        });
        roles_with(RoleKind::Leader, patient)
    });
    let limits = NodeLimits { requests_per_client: 10, ..NodeLimits::default() };
    let node = TestNode::start(config(1, &[(1, "127.0.0.1:0".to_owned())]), limits, Arc::new(factory));
    let mut client = node.client();
    let next_request = || receiver.recv_timeout(Duration::from_secs(20)).unwrap();
    for correlation in 0..10 {
        client.read(correlation, 1);
        assert_eq!(next_request(), correlation);
    }
    client.read(10, 1);
    let mut other = node.client();
    // These round trips give the node time to read the request, if it were going to.
    for _ in 0..100 {
        other.status();
    }
    assert!(receiver.try_recv().is_err(), "the eleventh request is not read");
    other.read(1000, 99);
    assert_eq!((next_request(), next_request()), (1000, 10), "until there is room again");
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn too_many_bytes_of_requests_are_refused_early() {
    let node = TestNode::echo(NodeLimits { request_bytes: 100 * KIB, ..NodeLimits::default() });
    let mut client = node.client();
    client.request(1, 1, command(60 * KIB));
    assert_eq!(refused(&client.response().1), None, "answering it frees its bytes");
    let silent = Arc::new(ClosureFactory(|_| Vec::from(RoleKind::ALL.map(|role| (role, idle())))));
    // This node never answers. One client address gets about half of the limit: enough for two of these requests.
    let limits = NodeLimits { request_bytes: 170 * KIB, ..NodeLimits::default() };
    let node = TestNode::start(config(1, &[(1, "127.0.0.1:0".to_owned())]), limits, silent);
    let mut client = node.client();
    client.request(1, 1, command(40 * KIB));
    client.request(2, 1, command(40 * KIB));
    client.request(3, 1, command(40 * KIB));
    let (correlation, response) = client.response();
    assert_eq!((correlation, refused(&response)), (3, Some(RefusalReason::Overloaded)));
    drop(client);
    let mut other = node.client();
    while count(&other.status(), "clients_open") > 1 {}
    other.request(4, 1, command(20 * KIB));
    other.request(5, 1, command(40 * KIB));
    assert_eq!(other.response().0, 5, "the requests of a client that has gone count until they are answered");
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn unfinished_frames_take_no_capacity_from_requests() {
    let limits = NodeLimits { request_bytes: 1024 * KIB, partial_bytes: 1024 * KIB, ..NodeLimits::default() };
    let node = TestNode::echo(limits);
    let frame = command_frame(300 * KIB);
    let mut slow: Vec<RawConnection> = (0..8).map(|_| node.client()).collect();
    for connection in &mut slow {
        connection.send(&frame[..200 * KIB]);
    }
    let mut client = node.client();
    for correlation in 0..100 {
        client.request(correlation, 1, command(60 * KIB));
        assert_eq!(refused(&client.response().1), None, "request {correlation}");
    }
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn a_correlation_id_that_is_in_use_is_malformed() {
    let node = TestNode::echo(NodeLimits::default());
    let mut client = node.client();
    // A read of size 0 is never answered, so its id stays in use.
    client.read(1, 0);
    client.read(1, 0);
    assert_eq!(client.refusal(), ConnectionRefusal::Malformed);
    let mut client = node.client();
    for _ in 0..3 {
        client.read(1, 10);
        assert_eq!(client.response().0, 1, "answering it frees the correlation id");
    }
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn requests_for_other_groups_are_refused_and_node_requests_are_answered() {
    let node = TestNode::echo(NodeLimits::default());
    let mut client = node.client();
    client.request(1, 2, read(1));
    assert_eq!(refused(&client.response().1), Some(RefusalReason::WrongNode));
    client.request(2, GroupId::NONE.0, read(1));
    assert_eq!(refused(&client.response().1), Some(RefusalReason::WrongNode));
    client.request(3, GroupId::NONE.0, Call::Map(MapCall::default()));
    let (_, Response::Map(map)) = client.response() else { panic!("a map was asked for") };
    assert_eq!((map.map.epoch, map.groups.len(), map.nodes.len()), (Epoch(1), 1, 1));
    let status = client.status();
    let actors: Vec<&str> = status.actors.iter().map(|actor| actor.role.as_str()).collect();
    assert_eq!(actors, ["replica", "leader", "coordinator", "participant", "mover", "gateway"]);
    assert_eq!((status.node, status.process), (NodeId(1), std::process::id()));
    assert!(status.actors[5].handled >= 3);
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn group_0_is_a_group_and_not_the_node() {
    let config = config(1, &[(1, "127.0.0.1:0".to_owned())]);
    let node = TestNode::start_in(&[0], config, NodeLimits::default(), echo_roles());
    let mut client = node.client();
    client.request(1, 0, read(3));
    assert_eq!(client.response(), (1, response_of_size(3)));
    let groups: Vec<GroupId> = client.status().actors.iter().map(|actor| actor.group).collect();
    assert_eq!(groups, [GroupId(0), GroupId(0), GroupId(0), GroupId(0), GroupId(0), GroupId::NONE]);
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn messages_for_a_group_that_is_not_here_are_counted_and_survived() {
    let node = pair();
    let mut peer = peer_of(&node);
    let message = Message::Paxos(PaxosMessage::FetchChosen(FetchChosen { from: Slot(0), mark: None, bytes: 0 }));
    for group in [9, 1] {
        let address = |node, role| Address { node: NodeId(node), group: GroupId(group), role };
        let mut out = Vec::new();
        message.encode_frame(&mut out, frame::NEWEST, address(2, RoleKind::Replica), address(1, RoleKind::Replica));
        peer.send(&out);
    }
    node.await_count("peer_messages", 1);
    assert_eq!(node.count("peer_messages_misrouted"), 1);
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn each_of_several_groups_answers() {
    let config = config_with_threads(1, &[(1, "127.0.0.1:0".to_owned())]);
    let node = TestNode::start_in(&[1, 2], config, NodeLimits::default(), echo_roles());
    let mut client = node.client();
    for correlation in 0..100 {
        client.request(correlation, 1 + (correlation % 2) as u16, read(50));
        assert_eq!(client.response().0, correlation);
    }
    // Five roles per group, and the gateway.
    assert_eq!(client.status().actors.len(), 11);
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn a_stopping_node_sends_its_clients_a_goodbye() {
    let mut node = TestNode::echo(NodeLimits::default());
    let mut client = node.client();
    client.read(1, 1);
    assert_eq!(client.response().0, 1);
    let waiting = std::thread::spawn(move || client.refusal());
    node.stop();
    assert_eq!(waiting.join().unwrap(), ConnectionRefusal::Stopping);
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn answers_of_a_defective_role_that_exceed_a_frame_are_refusals() {
    let node = TestNode::echo(NodeLimits::default());
    let mut client = node.client();
    // The response is a page of the log, which may be as large as a peer's frame.
    client.read(1, LIMIT_PEER);
    assert_eq!(refused(&client.response().1), Some(RefusalReason::Malformed));
    assert_eq!(node.count("responses_oversized"), 1);
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn a_reply_without_a_pending_request_is_counted() {
    let factory = ClosureFactory(|_| {
        let twice = closure_role(|_, input, effects, _| {
            if let Input::Request { origin, .. } = input {
                effects.reply(origin, response_of_size(1));
                effects.reply(origin, response_of_size(1));
            }
        });
        roles_with(RoleKind::Leader, twice)
    });
    let node = TestNode::start(config(1, &[(1, "127.0.0.1:0".to_owned())]), NodeLimits::default(), Arc::new(factory));
    let mut client = node.client();
    client.read(1, 1);
    assert_eq!(client.response().0, 1);
    assert_eq!(count(&client.status(), "responses_unwanted"), 1);
}
