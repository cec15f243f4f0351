//! Connection floods by outsiders, by one user, and by honest clients. `DRACHMA_FLOOD=full` uses 10,000 clients.

use std::io::Write;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use drachma_protocol::ids::NodeId;
use drachma_protocol::message::hello::ConnectionRefusal;
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::wire::frame::{FrameKind, LIMIT_HELLO};
use drachma_tls::{Credentials, Purpose};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{N1, Payer, one_node};
use crate::flood::{PER_TLS_CONNECTION, full, raise_file_limit, resident, with_few_files};
use crate::support::tls::TLS;
use crate::support::{
    RawConnection, Received, ScratchDir, TIMEOUT, TestCluster, client_hello, configuration, hello_frame, raw_frame,
    wait_until,
};

const MIB: usize = 1 << 20;

/// One group, so that the connections share the leader's thread.
fn one_group() -> String {
    configuration(3, &[&[1, 2, 3]]).replace("\"g2\"", "\"g1\"") + TLS
}

/// Connects from 127.0.0.`host` with the timeout and the pauses of the client library, until it is welcomed.
async fn reconnect(host: u8, address: String, credentials: Arc<Credentials>, turn: Arc<Mutex<()>>) -> TcpStream {
    let attempt = || async {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, host], 0).into()).unwrap();
        let stream = socket.connect(address.parse().unwrap()).await.ok()?;
        let (mut stream, _) = drachma_tls::connect(stream, &credentials, None, Purpose::Client).await.ok()?;
        drachma_framing::greet(tokio::io::split(&mut stream), &client_hello(), LIMIT_HELLO).await.ok()?;
        Some(stream.into_inner().0)
    };
    let mut pause = Duration::from_millis(10);
    loop {
        if let Ok(Some(stream)) = timeout(Duration::from_secs(5), attempt()).await {
            return stream;
        }
        sleep(pause).await;
        pause = (pause * 2).min(Duration::from_millis(500));
        // All clients share one thread here. Their retries take turns, or they would starve the running handshakes.
        let _turn = turn.lock().await;
        tokio::task::yield_now().await;
    }
}

/// Performs a node's handshake ten times a second, until the channel is closed. Returns the longest duration.
fn connect_as_node(address: &str, identity: &Path, runs: &mpsc::Receiver<()>) -> Duration {
    let mut config = rustls::ClientConfig::clone(&Credentials::load(identity).unwrap().client());
    config.alpn_protocols = vec![drachma_tls::PEER_PROTOCOL.to_vec()];
    let config = Arc::new(config);
    let mut slowest = Duration::ZERO;
    while runs.recv_timeout(Duration::from_millis(100)) == Err(mpsc::RecvTimeoutError::Timeout) {
        let started_at = Instant::now();
        // Until its first message arrives, a node looks like the clients of its address, and may be displaced.
        assert!((0..3).any(|_| {
            let mut connection = RawConnection::open(address).with_tls(config.clone());
            connection.send_bytes(&hello_frame(&client_hello())) && matches!(connection.receive(), Received::Welcome)
        }));
        slowest = slowest.max(started_at.elapsed());
    }
    slowest
}

#[test]
fn clients_that_reconnect_at_once_cause_no_election() {
    raise_file_limit();
    // The full test runs alone, so it can have the default timeout.
    let (count, leader_timeout) = if full() { (10_000, "\"250ms\"") } else { (600, "\"1s\"") };
    let mut cluster = TestCluster::start("reconnect", &one_group().replace("\"1s\"", leader_timeout));
    let payer = Payer::start(cluster.local.client_options(Some(TIMEOUT)));
    let leader = cluster.leader(1);
    let elections = |node| match cluster.ask(node, 1, OperatorCall::LeaderStatus(NoArguments {})) {
        OperatorAnswer::LeaderStatus(status) => status.elections + status.pre_votes,
        other => panic!("{other:?}"),
    };
    let elections = || cluster.nodes().into_iter().map(elections).sum::<u64>();
    let before = elections();
    let memory = resident(cluster.pid(leader));
    let started_at = Instant::now();
    let credentials = Arc::new(Credentials::load(&cluster.identity("owner")).unwrap());
    let turn = Arc::new(Mutex::new(()));
    let (running, runs) = mpsc::channel();
    let address = cluster.address(leader);
    let own = cluster.identity("n1");
    let node = std::thread::spawn(move || connect_as_node(&address, &own, &runs));
    let _connected = cluster.block_on(async {
        let clients: JoinSet<_> = (0..count)
            .map(|n| reconnect(1 + (n % 100) as u8, cluster.address(leader), credentials.clone(), turn.clone()))
            .collect();
        timeout(4 * TIMEOUT, clients.join_all()).await.expect("all clients get in")
    });
    let grown = resident(cluster.pid(leader)).saturating_sub(memory);
    println!("{count} clients in {:?}; the leader has grown by {} bytes for each", started_at.elapsed(), grown / count);
    drop(running);
    println!("the slowest handshake of a node took {:?}", node.join().expect("a node always gets in"));
    payer.stop();
    assert_eq!(elections(), before);
    assert!(cluster.counter(leader, "clients_open") >= count);
    assert!(grown < 48 * MIB as u64 + count * PER_TLS_CONNECTION);
}

#[test]
fn strangers_and_a_crowd_of_one_user_keep_out_neither_nodes_nor_other_users() {
    raise_file_limit();
    let scratch = ScratchDir::new("tls-few-files");
    let mut cluster = TestCluster::start_as(&with_few_files(&scratch, 400), "tls-places", &one_group());
    cluster.add_users(&["greedy --role reader"]);
    let leader = cluster.leader(1);
    let mut crowd = Vec::new();
    wait_until("one user has taken all places", || {
        crowd.extend((0..30).map(|_| cluster.raw_connection_as("greedy", leader)).filter_map(|mut connection| {
            connection.send_bytes(&hello_frame(&client_hello()));
            matches!(connection.receive(), Received::Welcome).then_some(connection)
        }));
        cluster.counter(leader, "connections_refused") + cluster.counter(leader, "clients_gave_way") > 0
    });
    cluster.raw_client_as("owner", leader);

    // Unauthenticated clients that send nothing, half of their first message, or all of it.
    let first = cluster.raw_connection(leader).sealed(&[]);
    for length in [0, 100, first.len()].repeat(100) {
        let connection = RawConnection::open(&cluster.address(leader));
        let _ = connection.stream().write(&first[..length]);
        crowd.push(connection);
    }
    let followers: Vec<NodeId> = cluster.nodes().into_iter().filter(|node| *node != leader).collect();
    cluster.local.kill_all(&followers).unwrap();
    cluster.local.start(followers[0]).unwrap();
    Payer::start(cluster.local.client_options(Some(TIMEOUT))).stop();
    assert!(cluster.counter(leader, "others_gave_way") > 200);
}

#[test]
fn unfinished_frames_of_one_user_leave_room_for_those_of_others() {
    let cluster = TestCluster::start("tls-partial", &one_node());
    cluster.add_users(&["greedy --role reader"]);
    let frame = raw_frame(FrameKind::Request as u16, 1, &vec![0; 4 * MIB - 100]);
    let before = cluster.counter(N1, "clients_open");
    let mut crowd: Vec<RawConnection> = (0..40).map(|_| cluster.raw_client_as("greedy", N1)).collect();
    for connection in &mut crowd {
        connection.send_bytes(&frame[..3 * MIB]);
    }
    wait_until("the user has at most half of 128 MiB", || cluster.counter(N1, "clients_open") <= before + 64 / 3);
    let mut other = cluster.raw_client_as("owner", N1);
    other.send_bytes(&frame);
    assert_eq!(
        other.expect_goodbye(),
        ConnectionRefusal::Malformed,
        "the whole frame was read; only its body is wrong"
    );
}
