//! Frames and connections: limits, checksums, garbage, non-members, and clients that never read.

use std::io::Write;
use std::time::Instant;

use drachma_protocol::ids::{ClusterId, DirectoryId, GroupId, NodeId};
use drachma_protocol::message::client::{Call, MapCall, RefusalReason, Request, Response};
use drachma_protocol::message::command::CommandKind;
use drachma_protocol::message::hello::{Caller, ConnectionRefusal, Hello};
use drachma_protocol::message::operator::{NoArguments, OperatorCall};
use drachma_protocol::rng::Rng;
use drachma_protocol::wire::codec::to_vec;
use drachma_protocol::wire::frame::{self, FrameKind, LIMIT_CLIENT, LIMIT_HELLO};

use crate::support::{
    RawConnection, Received, TIMEOUT, TestCluster, client_hello, hello_frame, raw_command, raw_frame, transfer,
    update_checksum,
};

const N1: NodeId = NodeId(1);

/// A request whose frame has exactly `total` bytes, including the header: a command with garbage as its body.
fn request_of(total: usize) -> Vec<u8> {
    let frame = |body: usize| {
        let call = Call::Command(raw_command(CommandKind::Transfers, 1, vec![0xc1; body]));
        let mut out = Vec::new();
        frame::encode(&mut out, frame::NEWEST, FrameKind::Request, 5, &Request { group: GroupId(1), call });
        out
    };
    let overhead = frame(100_000).len() - 100_000;
    let out = frame(total - overhead);
    assert_eq!(out.len(), total);
    out
}

#[test]
fn a_frame_at_each_limit_passes_and_one_byte_more_is_too_large() {
    let mut cluster = TestCluster::small("limits");
    let before = cluster.quiescent_state();
    let leader = cluster.leader(1);
    // A real Hello is smaller than its limit. A frame at the limit is read and found malformed.
    for (total, refusal) in
        [(LIMIT_HELLO, ConnectionRefusal::Malformed), (LIMIT_HELLO + 1, ConnectionRefusal::TooLarge)]
    {
        let mut connection = cluster.raw_connection(leader);
        connection.send_bytes(&raw_frame(FrameKind::Hello as u16, 0, &vec![0; total - frame::HEADER]));
        assert_eq!(connection.expect_goodbye(), refusal, "{total}");
    }
    // The largest request goes through the log of every replica: chosen, applied, and rejected by all of them in the
    // same way.
    let mut connection = cluster.raw_client(leader);
    connection.send_bytes(&request_of(LIMIT_CLIENT));
    match connection.receive() {
        Received::Answer(5, Response::Refused(refused)) => assert_eq!(refused.why, RefusalReason::Malformed),
        other => panic!("{other:?}"),
    }
    // Refused as soon as its length has arrived: before the rest, and before memory is allocated.
    connection.send_bytes(&request_of(LIMIT_CLIENT + 1)[..8]);
    assert_eq!(connection.expect_goodbye(), ConnectionRefusal::TooLarge);
    assert_eq!(cluster.counter(leader, "frames_too_large"), 2);
    for announced in [0u32, 11, u32::MAX] {
        let mut connection = cluster.raw_client(leader);
        let mut bytes = announced.to_be_bytes().to_vec();
        bytes.resize(64, 0);
        connection.send_bytes(&bytes);
        let refusal = connection.expect_goodbye();
        assert_eq!(
            refusal,
            if announced == u32::MAX { ConnectionRefusal::TooLarge } else { ConnectionRefusal::Malformed }
        );
    }
    assert_eq!(cluster.quiescent_state(), before);
    cluster.assert_unharmed();
}

#[test]
fn bad_frames_close_the_connection_with_a_goodbye_and_are_counted() {
    let mut cluster = TestCluster::small("frames");
    let before = cluster.quiescent_state();
    let map = to_vec(&Request { group: GroupId::NONE, call: Call::Map(MapCall::default()) });
    let good = raw_frame(FrameKind::Request as u16, 1, &map);
    // Flips every bit of the checksum and of the bytes it covers, one at a time. The length has a separate check.
    for bit in 32..good.len() * 8 {
        let mut connection = cluster.raw_client(N1);
        let mut bad = good.clone();
        bad[bit / 8] ^= 1 << (bit % 8);
        connection.send_bytes(&bad);
        assert_eq!(connection.expect_goodbye(), ConnectionRefusal::Malformed, "bit {bit}");
    }
    assert_eq!(cluster.counter(N1, "frames_bad_checksum"), (good.len() * 8 - 32) as u64);
    let version = |version, flags| {
        let mut bad = good.clone();
        bad[10] = version;
        bad[11] = flags;
        update_checksum(&mut bad);
        bad
    };
    let unexpected = [
        version(0, 0),
        version(frame::NEWEST - 1, 0),
        version(255, 0),
        version(frame::NEWEST, 1),
        raw_frame(0, 1, &map),
        raw_frame(4, 1, &map),
        raw_frame(u16::MAX, 1, &map),
        raw_frame(FrameKind::Welcome as u16, 1, &map),
        raw_frame(FrameKind::Response as u16, 1, &map),
        raw_frame(FrameKind::Paxos as u16, 1, &map),
        raw_frame(FrameKind::Txn as u16, 1, &map),
        hello_frame(&client_hello()), // A second Hello.
        raw_frame(FrameKind::Request as u16, 1, &[]),
    ];
    for (n, bytes) in unexpected.iter().enumerate() {
        let mut connection = cluster.raw_client(N1);
        connection.send_bytes(bytes);
        assert_eq!(connection.expect_goodbye(), ConnectionRefusal::Malformed, "{n}");
    }
    // The same before Hello, when only Hello is accepted.
    for bytes in unexpected.iter().filter(|bytes| !bytes.starts_with(&hello_frame(&client_hello())[..8])).chain([&good])
    {
        let mut connection = cluster.raw_connection(N1);
        connection.send_bytes(bytes);
        assert_eq!(connection.expect_goodbye(), ConnectionRefusal::Malformed);
    }
    // Two requests with the same correlation id: the second cannot be distinguished from the first.
    let mut connection = cluster.raw_client(N1);
    let send_transfer = |connection: &mut RawConnection| {
        let body = to_vec(&vec![transfer(1, 199_999, 199_998, 1)]);
        connection.send_request(3, 1, Call::Command(raw_command(CommandKind::Transfers, 1, body)));
    };
    let leader = cluster.leader(1);
    if leader == N1 {
        send_transfer(&mut connection);
        send_transfer(&mut connection);
        loop {
            match connection.receive() {
                Received::Answer(3, _) => {}
                Received::Goodbye(goodbye) => break assert_eq!(goodbye.refusal, ConnectionRefusal::Malformed),
                other => panic!("{other:?}"),
            }
        }
    }
    let after = cluster.quiescent_state();
    assert_eq!(after[&GroupId(2)], before[&GroupId(2)]);
    assert_eq!(after[&GroupId(1)].ledgers, before[&GroupId(1)].ledgers);
    cluster.assert_unharmed();
}

#[test]
fn garbage_on_the_port_is_refused_before_and_after_hello() {
    let mut cluster = TestCluster::small("garbage");
    let before = cluster.quiescent_state();
    let seed = u64::from(std::process::id());
    println!("seed {seed}");
    let mut rng = Rng::new(seed);
    let mut texts: Vec<Vec<u8>> = vec![
        b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n".to_vec(),
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03".to_vec(), // TLS.
        vec![0; 5_000],
        vec![0xff; 5_000],
        b"SSH-2.0-OpenSSH_9.6\r\n".to_vec(),
    ];
    texts.extend((0..60).map(|_| (0..rng.below(9_000) + 24).map(|_| rng.next_u64() as u8).collect()));
    for (n, text) in texts.iter().enumerate() {
        for node in cluster.nodes() {
            let mut connection = cluster.raw_connection(node);
            if n % 2 == 1 {
                connection.hello();
            }
            connection.send_bytes(text);
            // So that the node does not wait for the rest of a possible frame.
            connection.stream().shutdown(std::net::Shutdown::Write).ok();
            match connection.receive() {
                Received::Closed => {}
                Received::Goodbye(goodbye) => {
                    assert!(
                        matches!(goodbye.refusal, ConnectionRefusal::TooLarge | ConnectionRefusal::Malformed),
                        "{n}: {goodbye:?}"
                    );
                }
                other => panic!("{n}: {other:?}"),
            }
        }
    }
    assert_eq!(cluster.quiescent_state(), before);
    cluster.assert_unharmed();
}

#[test]
fn a_non_member_is_refused_as_a_peer_and_another_cluster_as_anything() {
    let mut cluster = TestCluster::small("stranger");
    let cluster_id = cluster.local.settings().cluster_id();
    let peer = Hello {
        lowest: 1,
        highest: frame::NEWEST,
        cluster: Some(cluster_id),
        caller: Caller::Peer,
        node: Some(NodeId(9)),
        directory: Some(DirectoryId(1)),
        process: None,
        token: None,
    };
    let other = Some(ClusterId(cluster_id.0 ^ 1));
    let cases = [
        (peer.clone(), ConnectionRefusal::Stranger),
        (Hello { node: Some(N1), ..peer.clone() }, ConnectionRefusal::Stranger),
        (Hello { node: None, ..peer.clone() }, ConnectionRefusal::Stranger),
        (Hello { node: Some(NodeId(2)), directory: None, ..peer.clone() }, ConnectionRefusal::Stranger),
        (Hello { node: Some(NodeId(2)), cluster: None, ..peer.clone() }, ConnectionRefusal::Stranger),
        (Hello { node: Some(NodeId(2)), cluster: other, ..peer.clone() }, ConnectionRefusal::Cluster),
        (Hello { cluster: other, ..client_hello() }, ConnectionRefusal::Cluster),
        (Hello { cluster: other, caller: Caller::Operator, ..client_hello() }, ConnectionRefusal::Cluster),
        (Hello { lowest: frame::NEWEST + 1, highest: 255, ..client_hello() }, ConnectionRefusal::Version),
        (Hello { lowest: 1, highest: frame::NEWEST - 1, ..client_hello() }, ConnectionRefusal::Version),
        (Hello { lowest: 2, highest: 1, ..client_hello() }, ConnectionRefusal::Version),
    ];
    for (hello, refusal) in &cases {
        let mut connection = cluster.raw_connection(N1);
        connection.send_bytes(&hello_frame(hello));
        assert_eq!(connection.expect_goodbye(), *refusal, "{hello:?}");
    }
    assert_eq!(cluster.counter(N1, "hello_refused"), cases.len() as u64);
    // A connection accepted as a peer may neither send client requests nor anything that is not a message.
    for bytes in
        [request_of(100_000), raw_frame(FrameKind::Paxos as u16, 0, &[0xc1]), raw_frame(FrameKind::Txn as u16, 0, b"x")]
    {
        let mut connection = cluster.raw_connection(N1);
        connection.send_bytes(&hello_frame(&Hello { node: Some(NodeId(2)), ..peer.clone() }));
        assert!(matches!(connection.receive(), Received::Welcome));
        connection.send_bytes(&bytes);
        assert_eq!(connection.expect_goodbye(), ConnectionRefusal::Malformed);
    }
    cluster.assert_unharmed();
}

#[test]
fn a_node_that_comes_back_with_another_directory_is_no_voter() {
    let mut cluster = TestCluster::small("wiped");
    cluster.assert_serves(1);
    let n3 = NodeId(3);
    cluster.local.kill(n3).expect("killed");
    let data = cluster.local.data().to_owned();
    std::fs::remove_dir_all(data.join("n3")).expect("removed");
    cluster.local.start(n3).expect("started");
    let TestCluster { local, client, .. } = &mut cluster;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(local.wait_ready(n3, TIMEOUT)).expect("it serves, and says what it is");
    drop(client.clone());
    let end = Instant::now() + TIMEOUT;
    loop {
        let status = cluster.replica(n3, 1);
        if status.foreign {
            break;
        }
        assert!(Instant::now() < end, "{status:?}");
    }
    cluster.assert_serves(2);
    // Without another voter there is no majority; the non-member does not count.
    let leader = cluster.leader(1);
    let other = [N1, NodeId(2)].into_iter().find(|node| *node != leader).expect("one of two");
    cluster.local.kill(other).expect("killed");
    let answer =
        cluster.block_on(cluster.client.transfer(transfer(77, 1, 2, 1), Some(std::time::Duration::from_secs(2))));
    assert!(!answer.status.is_final(), "{answer:?}");
    cluster.local.start(other).expect("started");
    let answer = cluster.block_on(cluster.client.transfer(transfer(77, 1, 2, 1), Some(TIMEOUT)));
    assert_eq!(answer.status, drachma_client::Status::Committed);
}

#[test]
fn a_client_that_never_reads_is_cut_off_and_nobody_else_notices() {
    let mut cluster = TestCluster::small("unread");
    let leader = cluster.leader(1);
    let connection = cluster.raw_client(leader);
    let mut frames = Vec::new();
    for correlation in 0..1_000 {
        let call = Call::Operator(OperatorCall::NodeStatus(NoArguments {}));
        frame::encode(
            &mut frames,
            frame::NEWEST,
            FrameKind::Request,
            correlation,
            &Request { group: GroupId::NONE, call },
        );
    }
    // The node continues to read until too many responses are waiting; then it closes the connection.
    let started_at = Instant::now();
    let mut sent = 0u64;
    let frame_bytes = frames.len() / 1_000;
    loop {
        // Give each request a new correlation id, which is at bytes 12 to 19 of its frame.
        for request in frames.chunks_exact_mut(frame_bytes) {
            let correlation = u64::from_be_bytes(request[12..20].try_into().unwrap()) + 1_000;
            request[12..20].copy_from_slice(&correlation.to_be_bytes());
            update_checksum(request);
        }
        if connection.stream().write_all(&frames).is_err() {
            break;
        }
        sent += 1_000;
        assert!(started_at.elapsed() < TIMEOUT, "after {sent} requests it is still listened to");
        if sent.is_multiple_of(10_000) {
            cluster.assert_serves(u128::from(sent));
        }
    }
    assert_eq!(cluster.counter(leader, "slow_clients_disconnected"), 1, "after {sent} requests");
    cluster.assert_unharmed();
}
