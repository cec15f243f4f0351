//! Tests fault injection between whole nodes and towards clients, and that it must be allowed.

use std::net::TcpListener;
use std::sync::mpsc::{self, Receiver};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use drachma_actors::role::{Input, Message};
use drachma_config::{NodeConfig, NodeLimits};
use drachma_protocol::ids::{GroupId, NodeId, Slot};
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::client::{Call, Response};
use drachma_protocol::message::faults::{FaultsCall, LinkFaults};
use drachma_protocol::message::operator::{OperatorAnswer, OperatorCall};
use drachma_protocol::message::paxos::FetchChosen;
use drachma_protocol::time::Span;

use crate::testing::{ClosureFactory, RawConnection, TestNode, closure_role, config, response_of_size, roles_with};

/// For each request, node 1 sends a message to the replica of node 2 and responds. Node 2 reports what it receives.
struct Pair {
    first: TestNode,
    second: TestNode,
    received: Receiver<u64>,
}

fn pair(allowed: bool) -> Pair {
    pair_with(|config| NodeConfig { faults: allowed, ..config })
}

fn pair_with(adjust: impl Fn(NodeConfig) -> NodeConfig) -> Pair {
    let free = [TcpListener::bind("127.0.0.1:0").unwrap(), TcpListener::bind("127.0.0.1:0").unwrap()];
    let address = |index: usize| free[index].local_addr().unwrap().to_string();
    let nodes = [(1, address(0)), (2, address(1))];
    drop(free);
    let config = |id| adjust(config(id, &nodes));
    let (sender, received) = mpsc::channel();
    let sender = Mutex::new(sender);
    let hears = ClosureFactory(move |_| {
        let sender = sender.lock().unwrap().clone();
        let hear = closure_role(move |_, input, _, _| {
            if let Input::Message { message: Message::Paxos(PaxosMessage::FetchChosen(fetch)), .. } = input {
                let _ = sender.send(fetch.from.0);
            }
        });
        roles_with(RoleKind::Replica, hear)
    });
    let asks = ClosureFactory(|_| {
        let ask = closure_role(|_, input, effects, _| {
            let Input::Request { origin, .. } = input else { return };
            let fetch = PaxosMessage::FetchChosen(FetchChosen { from: Slot(origin.correlation), mark: None, bytes: 0 });
            effects.send_paxos(NodeId(2), RoleKind::Replica, fetch);
            effects.reply(origin, response_of_size(1));
        });
        roles_with(RoleKind::Leader, ask)
    });
    let second = TestNode::start(config(2), NodeLimits::default(), Arc::new(hears));
    let first = TestNode::start(config(1), NodeLimits::default(), Arc::new(asks));
    first.await_count("links_made", 1);
    Pair { first, second, received }
}

/// Requests faults; returns whether the node allows them.
fn set_faults(client: &mut RawConnection, call: FaultsCall) -> bool {
    client.request(u64::MAX, GroupId::NONE.0, Call::Operator(OperatorCall::Faults(call)));
    match client.response() {
        (u64::MAX, Response::Operator(OperatorAnswer::Faults(done))) => done.allowed,
        other => panic!("{other:?}"),
    }
}

fn to_second(faults: LinkFaults) -> FaultsCall {
    FaultsCall { links: vec![LinkFaults { to: NodeId(2), ..faults }], ..FaultsCall::default() }
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn fault_injection_is_refused_unless_it_is_enabled() {
    let Pair { first, second: _second, received } = pair(false);
    let mut client = first.client();
    assert!(!set_faults(&mut client, to_second(LinkFaults { cut: true, ..LinkFaults::default() })));
    client.read(1, 1);
    assert_eq!(received.recv_timeout(Duration::from_secs(20)), Ok(1));
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn frames_are_dropped_duplicated_held_and_delayed_on_request() {
    let Pair { first, second: _second, received } = pair(true);
    let mut client = first.client();
    let mut send = |correlation| {
        client.read(correlation, 1);
        assert_eq!(client.response().0, correlation, "clients do not wait for a peer");
    };
    let mut other = first.client();
    let mut fail = |faults| assert!(set_faults(&mut other, to_second(faults)));
    fail(LinkFaults { cut: true, ..LinkFaults::default() });
    send(1);
    // Rates are per thousand, so this affects every frame.
    fail(LinkFaults { lost: 1_000, ..LinkFaults::default() });
    send(2);
    fail(LinkFaults { doubled: 1_000, ..LinkFaults::default() });
    send(3);
    let next = || received.recv_timeout(Duration::from_secs(20)).expect("the message arrives");
    assert_eq!([next(), next()], [3, 3], "the first two were lost, the third came twice");
    fail(LinkFaults { held: true, ..LinkFaults::default() });
    for number in 4..8 {
        send(number);
    }
    fail(LinkFaults { delay: Span(1_000), ..LinkFaults::default() });
    send(8);
    let mut burst = [next(), next(), next(), next(), next()];
    burst.sort_unstable();
    assert_eq!(burst, [4, 5, 6, 7, 8]);
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn a_link_delay_applies_to_every_frame_and_keeps_their_order() {
    let link_delay = Span::from_millis(20);
    let Pair { first, second: _second, received } =
        pair_with(|config| NodeConfig { faults: true, link_delay, ..config });
    let mut client = first.client();
    // The second burst finds the line idle again.
    for burst in [1..=50, 51..=100] {
        let start = std::time::Instant::now();
        for number in burst.clone() {
            client.read(number, 1);
            client.response();
        }
        for number in burst {
            assert_eq!(received.recv_timeout(Duration::from_secs(20)), Ok(number));
            assert!(start.elapsed() >= Duration::from_micros(link_delay.0));
        }
    }
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn frames_arrive_whole_and_in_order_through_a_long_and_narrow_link() {
    let Pair { first, second: _second, received } = pair(true);
    let mut client = first.client();
    // Pieces of five bytes, so that every frame is split.
    let link = LinkFaults { latency: Span::from_millis(50), bandwidth: 1_000, ..LinkFaults::default() };
    assert!(set_faults(&mut client, to_second(link)));
    let start = std::time::Instant::now();
    for number in 1..=10 {
        client.read(number, 1);
        client.response();
    }
    for number in 1..=10 {
        assert_eq!(received.recv_timeout(Duration::from_secs(20)), Ok(number));
        // A frame has more than ten bytes, each of which takes a millisecond.
        assert!(start.elapsed() >= Duration::from_millis(50 + 10 * number));
    }
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn truncated_and_corrupt_frames_are_refused_and_the_link_reconnects() {
    let Pair { first, second, received } = pair(true);
    let mut client = first.client();
    let mut other = first.client();
    for faults in [
        LinkFaults { broken: 1_000, ..LinkFaults::default() },
        LinkFaults { corrupted: 1_000, ..LinkFaults::default() },
    ] {
        assert!(set_faults(&mut other, to_second(faults)));
        let made = first.count("links_made");
        client.read(1, 1);
        client.response();
        first.await_count("links_made", made + 1);
    }
    // The cluster map that is sent on each new link is corrupted, too.
    let refused =
        || ["frames_bad_checksum", "frames_too_large", "frames_malformed"].iter().any(|name| second.count(name) > 0);
    let end = std::time::Instant::now() + Duration::from_secs(20);
    while !refused() {
        assert!(std::time::Instant::now() < end, "a corrupted frame is refused");
        std::thread::yield_now();
    }
    assert!(set_faults(&mut other, FaultsCall::default()));
    let arrived = std::iter::repeat_with(|| {
        client.read(9, 1);
        client.response();
        received.recv_timeout(Duration::from_millis(100)).ok()
    });
    assert_eq!(arrived.take(200).flatten().next(), Some(9), "all corrupted messages were refused");
}

#[test]
#[ignore = "gate: starts whole nodes"]
fn clients_lose_requests_and_answers_and_operators_do_not() {
    let Pair { first, second: _second, received } = pair(true);
    let mut client = first.client();
    let mut other = first.client();
    assert!(set_faults(&mut other, FaultsCall { requests_lost: true, ..FaultsCall::default() }));
    client.read(1, 1);
    // Use the same connection, so that the node reads the request above before the faults change.
    assert!(set_faults(&mut client, FaultsCall { answers_lost: true, ..FaultsCall::default() }));
    client.read(2, 1);
    assert_eq!(received.recv_timeout(Duration::from_secs(20)), Ok(2), "the first request was lost");
    assert!(set_faults(&mut client, FaultsCall::default()));
    client.read(3, 1);
    assert_eq!(client.response().0, 3, "the response to the second was lost");
}
