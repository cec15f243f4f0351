//! Floods: memory stays below the limit in `docs/reference/limits.md#memory`, and the cluster serves on.
//!
//! Small by default. `DRACHMA_FLOOD=full` uses 10,000 connections and 1 GiB of garbage.

use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use drachma_client::{Client, Options, Status};
use drachma_protocol::ids::{AccountId, DirectoryId, Epoch, GroupId, NodeId};
use drachma_protocol::message::client::{Call, QueryCall, Request};
use drachma_protocol::message::hello::{Caller, Hello};
use drachma_protocol::message::operator::{AccountsCall, NoArguments, OperatorCall};
use drachma_protocol::model::{CreateResult, List, ListOf, NewAccount, Operation};
use drachma_protocol::rng::Rng;
use drachma_protocol::time::Span;
use drachma_protocol::wire::frame::{self, FrameKind};

use crate::support::{
    BINARY, RawConnection, Received, ScratchDir, TIMEOUT, TestCluster, client_hello, configuration, hello_frame,
    transfer,
};

const MIB: u64 = 1 << 20;
/// Maximum growth of a node per connection whose client does not read: its task, its tables, and the allocator's
/// overhead.
const PER_CONNECTION: u64 = 16 << 10;
/// The same with TLS, which adds keys, a certificate and a read buffer.
pub(crate) const PER_TLS_CONNECTION: u64 = 24 << 10;
/// Maximum growth for any input: the read buffer, incomplete frames, and the allocator's overhead.
const GARBAGE: u64 = 32 * MIB;
/// Responses that clients have not read, and waiting requests, doubled for the allocator's overhead.
const UNREAD: u64 = 2 * 512 * MIB;

/// Whether `DRACHMA_FLOOD=full` asks for floods of full size.
pub(crate) fn full() -> bool {
    std::env::var("DRACHMA_FLOOD").is_ok_and(|size| size == "full")
}

/// Resident memory of a process, in bytes.
pub(crate) fn resident(pid: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("the node runs");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("a line");
    line.trim().trim_end_matches(" kB").parse::<u64>().expect("a number") * 1024
}

/// Ten thousand connections need more file descriptors than the usual limit.
pub(crate) fn raise_file_limit() {
    let mut limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    limit.current = limit.maximum;
    rustix::process::setrlimit(rustix::process::Resource::Nofile, limit).expect("a limit");
}

/// Starts g1 on n1 to n3, and g2 on n4 to n6. Each node runs on one thread, so that delays are visible. Also returns
/// the leader of g1 and its process id.
fn start(name: &str) -> (TestCluster, NodeId, u32) {
    raise_file_limit();
    let mut cluster = TestCluster::start(name, &configuration(6, &[&[1, 2, 3], &[4, 5, 6]]));
    cluster.assert_serves(1);
    let leader = cluster.leader(1);
    let pid = cluster.pid(leader);
    (cluster, leader, pid)
}

#[derive(Debug, Default)]
struct FloodStats {
    /// The node's peak resident memory, in bytes.
    peak: u64,
    transfers: u64,
    slowest: Duration,
}

/// Runs `flood` on another thread. Meanwhile transfers are made one after the other, and memory is monitored.
fn while_serving(cluster: &TestCluster, pid: u32, flood: impl FnOnce() + Send) -> FloodStats {
    let is_finished = AtomicBool::new(false);
    let peak = AtomicU64::new(0);
    let mut stats = FloodStats::default();
    let options = cluster.local.client_options(Some(TIMEOUT));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            flood();
            is_finished.store(true, Ordering::Release);
        });
        scope.spawn(|| {
            while !is_finished.load(Ordering::Acquire) {
                peak.fetch_max(resident(pid), Ordering::Relaxed);
                std::thread::sleep(Duration::from_millis(2));
            }
        });
        cluster.block_on(async {
            let client = Client::connect(options).await.expect("a new client is accepted");
            while !is_finished.load(Ordering::Acquire) {
                // There and back, within g1 and across groups.
                let (debit, credit) = [(11, 12), (12, 11), (13, 1013), (1013, 13)][stats.transfers as usize % 4];
                let started_at = Instant::now();
                let answer =
                    client.transfer(transfer(1 << 80 | u128::from(stats.transfers), debit, credit, 1), None).await;
                assert_eq!(answer.status, Status::Committed, "{answer:?}");
                stats.slowest = stats.slowest.max(started_at.elapsed());
                stats.transfers += 1;
            }
        });
    });
    stats.peak = peak.into_inner().max(resident(pid));
    assert!(stats.transfers > 0);
    stats
}

#[track_caller]
fn assert_bound(what: &str, before: u64, stats: &FloodStats, bound: u64) {
    let grown = stats.peak.saturating_sub(before);
    println!(
        "{what}: {:.1} MiB before, {:.1} MiB at most, {:.1} MiB more; the bound is {:.1} MiB more; meanwhile {} transfers, \
         the slowest {:?}",
        before as f64 / MIB as f64,
        stats.peak as f64 / MIB as f64,
        grown as f64 / MIB as f64,
        bound as f64 / MIB as f64,
        stats.transfers,
        stats.slowest
    );
    assert!(grown <= bound, "{what}: the node has grown by {grown} bytes; {bound} were allowed");
}

/// Many requests in one write.
fn requests(count: u64, group: u16, call: &Call) -> Vec<u8> {
    let mut out = Vec::new();
    for correlation in 0..count {
        frame::encode(
            &mut out,
            frame::NEWEST,
            FrameKind::Request,
            correlation,
            &Request { group: GroupId(group), call: call.clone() },
        );
    }
    out
}

#[test]
fn connections_that_never_read_cost_little_and_the_cluster_serves() {
    let count = if full() { 10_000 } else { 1_000 };
    let (mut cluster, leader, pid) = start("connections");
    let before = resident(pid);
    let address = cluster.address(leader);
    let mut connections = Vec::new();
    let request_bytes = requests(4, 0, &Call::Operator(OperatorCall::NodeStatus(NoArguments {})));
    let stats = while_serving(&cluster, pid, || {
        for _ in 0..count {
            let mut connection = RawConnection::open(&address);
            connection.hello();
            connection.send_bytes(&request_bytes);
            connections.push(connection);
        }
        // They stay connected, send nothing more, and never read.
        std::thread::sleep(Duration::from_millis(500));
    });
    assert_bound(&format!("{count} connections"), before, &stats, 16 * MIB + count * PER_CONNECTION);
    assert!(cluster.counter(leader, "clients_open") >= count, "all of them are still connected");
    drop(connections);
    cluster.assert_unharmed();
}

#[test]
fn garbage_takes_no_memory_and_the_cluster_serves() {
    let total = if full() { 1024 * MIB } else { 64 * MIB };
    let (mut cluster, leader, pid) = start("garbage");
    let before = resident(pid);
    let address = cluster.address(leader);
    let seed = u64::from(std::process::id());
    println!("seed {seed}");
    let mut connections = 0u64;
    let stats = while_serving(&cluster, pid, || {
        let mut rng = Rng::new(seed);
        let mut garbage: Vec<u8> = (0..MIB / 8).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
        let mut sent = 0;
        while sent < total {
            // One of three: garbage at once; garbage after Hello; and the header of the largest frame, so that the node
            // buffers the rest.
            let mut connection = RawConnection::open(&address);
            let kind = connections % 3;
            if kind != 0 {
                connection.hello();
            }
            let announced = if kind == 2 { (4 * MIB - 8) as u32 } else { rng.next_u64() as u32 };
            garbage[..4].copy_from_slice(&announced.to_be_bytes());
            connections += 1;
            for piece in std::iter::repeat_n(&garbage, 4).flat_map(|garbage| garbage.chunks(64 << 10)) {
                match connection.stream().write(piece) {
                    Ok(count) => sent += count as u64,
                    Err(_) => break, // Refused, and closed.
                }
            }
        }
    });
    println!("{connections} connections");
    assert_bound(&format!("{} MiB of garbage", total / MIB), before, &stats, GARBAGE);
    cluster.assert_unharmed();
}

#[test]
fn unread_responses_take_bounded_memory_and_the_cluster_serves() {
    let count = if full() { 400 } else { 40 };
    let (mut cluster, leader, pid) = start("pages");
    let new: Vec<NewAccount> = (0..8_000)
        .map(|n| NewAccount { id: AccountId(100_000 + n), ledger: 1, code: 1, ..NewAccount::default() })
        .collect();
    let created = cluster.block_on(cluster.client.create_accounts(&new, Some(TIMEOUT)));
    assert!(created.iter().all(|result| matches!(result, Ok(CreateResult::Created | CreateResult::Exists))));
    let moved: Vec<_> = (0..2_000).map(|n| transfer(1 << 90 | n, 20 + n % 2, 21 - n % 2, 1)).collect();
    let answers = cluster.block_on(cluster.client.transfers(&moved, Some(TIMEOUT)));
    assert!(answers.iter().all(|answer| answer.status == Status::Committed));
    let before = resident(pid);
    let address = cluster.address(leader);
    // Requests of some thirty bytes whose responses have thousands of rows, thousands of times in one write.
    let page = AccountsCall { from: 0, limit: u32::MAX, changed: false, reserved: true };
    let of = ListOf::Code(moved[0].code);
    let list = List { of, newest: true, since: None, until: None, from: None, limit: u32::MAX };
    let confirmed = true;
    let deadline = Span::from_millis(10_000);
    let lists = QueryCall { operations: vec![Operation::List(list); 7], confirmed, deadline, epoch: Epoch(1) };
    for (what, call) in [("pages", Call::Operator(OperatorCall::Accounts(page))), ("lists", Call::Query(lists))] {
        let request_bytes = requests(5_000, 1, &call);
        let stats = while_serving(&cluster, pid, || ask_and_never_read(&address, &request_bytes, count));
        assert_bound(&format!("{count} x 5000 {what}"), before, &stats, UNREAD);
    }
    cluster.assert_unharmed();
}

fn ask_and_never_read(address: &str, request_bytes: &[u8], count: usize) {
    let connections: Vec<RawConnection> = (0..count)
        .map(|_| {
            let mut connection = RawConnection::open(address);
            connection.hello();
            connection.stream().set_write_timeout(Some(Duration::from_millis(200))).expect("a timeout");
            let _ = connection.stream().write(request_bytes);
            connection
        })
        .collect();
    // They are disconnected after reading nothing for long enough, which is short here.
    std::thread::sleep(Duration::from_secs(1));
    for connection in &connections {
        connection.stream().set_read_timeout(Some(Duration::from_millis(1))).expect("a timeout");
        let _ = connection.stream().read(&mut [0; 16]);
    }
}

/// The binary, with a limit on the number of open files.
pub(crate) fn with_few_files(scratch: &ScratchDir, files: u32) -> PathBuf {
    scratch.file("node.sh", &format!("#!/bin/sh\nulimit -n {files}\nexec '{BINARY}' \"$@\"\n"));
    let script = scratch.0.join("node.sh");
    std::fs::set_permissions(&script, PermissionsExt::from_mode(0o700)).expect("the test's own file");
    // A process just started by another test may have inherited the open file for a moment; until then it cannot be
    // executed.
    while let Err(error) = Command::new(&script).arg("--version").output() {
        assert_eq!(error.kind(), ErrorKind::ExecutableFileBusy, "{error}");
    }
    script
}

async fn pay(client: &Client, id: u128) -> Status {
    client.transfer(transfer(id, 11, 12, 1), Some(TIMEOUT)).await.status
}

#[test]
fn silent_connections_keep_out_neither_a_restarted_node_nor_a_client() {
    raise_file_limit();
    let scratch = ScratchDir::new("few-files");
    let script = with_few_files(&scratch, 512);
    let mut cluster =
        TestCluster::start_as(&script, "silent", &configuration(3, &[&[1, 2, 3]]).replace("\"g2\"", "\"g1\""));
    assert_eq!(cluster.block_on(pay(&cluster.client, 1)), Status::Committed);
    let leader = cluster.leader(1);
    let followers: Vec<NodeId> = cluster.nodes().into_iter().filter(|node| *node != leader).collect();

    let address = cluster.address(leader);
    let cluster_id = Some(cluster.local.settings().cluster_id());
    let peer = Hello { cluster: cluster_id, caller: Caller::Peer, directory: Some(DirectoryId(1)), ..client_hello() };
    // Open more connections than the node has file descriptors: some without a Hello, and some that claim to be peers.
    let mut silent: Vec<RawConnection> = (0..600).map(|_| RawConnection::open(&address)).collect();
    for node in followers.iter().cycle().take(600) {
        let mut connection = RawConnection::open(&address);
        connection.send_bytes(&hello_frame(&Hello { node: Some(*node), ..peer.clone() }));
        silent.push(connection);
    }
    // Add idle clients until the node evicts `first`. The test's own client has been idle for longer, so it is evicted
    // too.
    let first = cluster.raw_client(leader);
    first.stream().set_nonblocking(true).expect("a socket");
    while first.stream().peek(&mut [0]).is_err() {
        let mut connection = RawConnection::open(&address);
        connection.send_bytes(&hello_frame(&client_hello()));
        if matches!(connection.receive(), Received::Welcome) {
            silent.push(connection);
        }
    }

    // Restart both followers. The leader can only commit if one of them gets a connection.
    cluster.local.kill_all(&followers).expect("killed");
    for node in &followers {
        cluster.local.start(*node).expect("started");
    }
    let options = Options { endpoints: vec![address], ..cluster.local.client_options(Some(TIMEOUT)) };
    cluster.block_on(async {
        let new = Client::connect(options).await.expect("a new client is accepted");
        assert_eq!(pay(&new, 2).await, Status::Committed);
        assert_eq!(pay(&cluster.client, 3).await, Status::Committed, "the disconnected client continues");
    });
    assert!(cluster.counter(leader, "clients_gave_way") > 0);
    drop(silent);
}
