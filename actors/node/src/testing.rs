//! Test doubles for this crate: a log in memory, roles defined by closures, a node on a separate thread, and a client
//! that sends arbitrary bytes.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use drachma_actors::role::{Effect, Effects, Input, Role};
use drachma_config::{Fsync, NodeConfig, NodeLimits, StorageConfig, Timers};
use drachma_framing::{FrameCodec, ReadError, read_blocking};
use drachma_ledger::lsm::StorageTask;
use drachma_ledger::snapshot::Snapshot;
use drachma_ledger::{Genesis, LedgerLimits};
use drachma_protocol::durable::PersistToken;
use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::{AccountId, ClusterId, DirectoryId, Epoch, GroupId, Incarnation, NodeId, Slot};
use drachma_protocol::ids::{Ballot, ReplicaId};
use drachma_protocol::log::record::{RecoveredLog, WalRecord};
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::client::{Call, ReadCall, Request, Response};
use drachma_protocol::message::command::Capacity;
use drachma_protocol::message::hello::{Caller, ConnectionRefusal, Goodbye, Hello, Welcome};
use drachma_protocol::message::operator::{LeaderPhase, LeaderStatus, ReplicaStatus};
use drachma_protocol::message::operator::{LogPage, NoArguments, NodeStatus, OperatorAnswer, OperatorCall};
use drachma_protocol::placement::cluster::{ClusterMap, GroupFact, GroupKind};
use drachma_protocol::placement::layout::Layout;
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::time::{Span, Time};
use drachma_protocol::wire::codec::Encode;
use drachma_protocol::wire::frame::{self, FrameKind, LIMIT_PEER};
use tokio::sync::oneshot;

use crate::node::{LogEventSink, RecoveredDisk, serve};
use crate::roles::factory::{RoleFactory, RoleInit, Roles};
use crate::storage::{LogClosed, LogFull, NodeStorage};

/// Ends a test that hangs. It is no bound on speed: on a busy machine, threads of low priority hardly run.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(300);

/// A log that only records its requests. It never confirms them.
pub(crate) struct TestLog {
    pub(crate) appended: Mutex<Vec<(GroupId, PersistToken)>>,
    pub(crate) wake_ups: AtomicUsize,
    pub(crate) credit: AtomicUsize,
    // The number of further appends to refuse.
    pub(crate) refusals: AtomicUsize,
    // The requests for snapshots: to write one, or to read it from an offset on.
    pub(crate) snapshots: Mutex<Vec<(GroupId, Slot, Option<u64>)>>,
}

impl TestLog {
    pub(crate) fn new() -> Arc<TestLog> {
        Arc::new(TestLog {
            appended: Mutex::default(),
            wake_ups: AtomicUsize::new(0),
            credit: AtomicUsize::new(usize::MAX),
            refusals: AtomicUsize::new(0),
            snapshots: Mutex::default(),
        })
    }

    pub(crate) fn tokens(&self) -> Vec<u64> {
        self.appended.lock().unwrap().iter().map(|(_, token)| token.0).collect()
    }
}

impl NodeStorage for TestLog {
    fn enqueue(&self, group: GroupId, token: PersistToken, _: Vec<WalRecord>) -> Result<(), LogFull> {
        let less = |left: usize| left.checked_sub(1);
        if self.refusals.try_update(Ordering::SeqCst, Ordering::SeqCst, less).is_ok() {
            return Err(LogFull);
        }
        self.appended.lock().unwrap().push((group, token));
        Ok(())
    }

    fn wake(&self) {
        self.wake_ups.fetch_add(1, Ordering::SeqCst);
    }

    fn fetch(&self, _: GroupId, _: Slot, _: Slot, _: usize) {}

    fn snapshot(&self, group: GroupId, snapshot: Snapshot) {
        self.snapshots.lock().unwrap().push((group, snapshot.slot(), None));
    }

    fn read_snapshot(&self, group: GroupId, slot: Slot, offset: u64) {
        self.snapshots.lock().unwrap().push((group, slot, Some(offset)));
    }

    fn run_task(&self, _: GroupId, _: StorageTask) {}

    fn credit(&self) -> usize {
        self.credit.load(Ordering::SeqCst)
    }

    fn save_map(&self, _: &ClusterMap) -> Result<(), LogClosed> {
        Ok(())
    }

    fn create_replica(&self, _: GroupId, is_witness: bool) -> Result<RecoveredLog, LogClosed> {
        Ok(RecoveredLog { incarnation: Incarnation::new(1, is_witness), ..RecoveredLog::default() })
    }

    fn delete_replica(&self, _: GroupId) -> Result<(), LogClosed> {
        Ok(())
    }

    fn close(&self) {}
}

/// A role defined by a closure. Ignores the wall clock.
pub(crate) struct ClosureRole<F> {
    pub(crate) act: F,
    pub(crate) deadline: Option<Time>,
}

impl<F: FnMut(Time, Input, &mut Effects, &mut Option<Time>)> Role for ClosureRole<F> {
    fn step(&mut self, now: Time, input: Input, effects: &mut Effects) {
        if !matches!(input, Input::Clock(_) | Input::Space(_) | Input::Memory(_)) {
            (self.act)(now, input, effects, &mut self.deadline);
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.deadline
    }
}

pub(crate) fn closure_role(
    act: impl FnMut(Time, Input, &mut Effects, &mut Option<Time>) + Send + 'static,
) -> Box<dyn Role + Send> {
    Box::new(ClosureRole { act, deadline: None })
}

pub(crate) fn idle() -> Box<dyn Role + Send> {
    closure_role(|_, _, _, _| {})
}

pub(crate) struct ClosureFactory<F>(pub(crate) F);

impl<F: Fn(GroupId) -> Roles + Send + Sync> RoleFactory for ClosureFactory<F> {
    fn build(&self, init: RoleInit) -> Roles {
        let kinds = RoleKind::of(init.map.group(init.group).map_or(GroupKind::Data, |fact| fact.kind));
        (self.0)(init.group).into_iter().filter(|(kind, _)| kinds.contains(kind)).collect()
    }
}

/// A leader that responds to a read of account n with n bytes, and ignores account 0. The other roles do nothing.
pub(crate) fn echo_roles() -> Arc<dyn RoleFactory> {
    Arc::new(ClosureFactory(|_| roles_with(RoleKind::Leader, closure_role(answer_by_size))))
}

fn answer_by_size(_: Time, input: Input, effects: &mut Effects, _: &mut Option<Time>) {
    let Input::Request { origin, request, .. } = input else { return };
    let size = match request.call {
        Call::Read(read) => usize::try_from(read.account.0).unwrap(),
        _ => 1,
    };
    if size > 0 {
        effects.push(Effect::Reply { to: origin, response: response_of_size(size) });
    }
}

/// A response of about `size` bytes.
pub(crate) fn response_of_size(size: usize) -> Response {
    let entries = vec![Bytes::from(vec![0; size])];
    Response::Operator(OperatorAnswer::Log(LogPage { from: Slot(0), entries, chosen: Slot(0) }))
}

pub(crate) const CLUSTER: ClusterId = ClusterId(77);

pub(crate) fn directory(node: u16) -> DirectoryId {
    DirectoryId(1000 + u128::from(node))
}

/// The map of a new cluster, in which each group has all nodes.
pub(crate) fn map(nodes: &[(u16, String)], groups: &[u16]) -> ClusterMap {
    let ids: Vec<NodeId> = nodes.iter().map(|(node, _)| NodeId(*node)).collect();
    let groups = groups.iter().map(|group| GroupFact::bootstrap(GroupId(*group), ids.clone(), Vec::new()));
    ClusterMap::bootstrap(nodes.iter().map(|(node, address)| (NodeId(*node), address.clone())), groups)
}

/// The configuration of node `id` among `nodes`. All its roles share one thread, and so one link to each peer.
pub(crate) fn config(id: u16, nodes: &[(u16, String)]) -> NodeConfig {
    let map = ShardMap::new(Layout::hash(1), vec![GroupId(1)]);
    let genesis = Genesis {
        group: GroupId(1),
        map,
        accounts: 0,
        initial_balance: 0,
        limits: LedgerLimits::default(),
        ancestors: Vec::new(),
    };
    NodeConfig {
        node: NodeId(id),
        cluster: CLUSTER,
        name: "test".to_owned(),
        bootstrap: String::new(),
        first_groups: Vec::new(),
        settings: String::new(),
        data: std::path::PathBuf::new(),
        listen: nodes.iter().find(|(node, _)| *node == id).unwrap().1.clone(),
        nodes: nodes.iter().map(|(node, address)| (NodeId(*node), address.clone())).collect(),
        seeds: Vec::new(),
        zone: None,
        leader_zones: None,
        genesis,
        timers: Timers {
            heartbeat: Span::from_millis(50),
            leader_timeout: Span::from_millis(200),
            start_wait: Some(Span(0)),
            deadline: Span::from_millis(1000),
        },
        storage: StorageConfig {
            fsync: Fsync::Never,
            segment_bytes: 1 << 20,
            snapshot_every_bytes: u64::MAX,
            scrub_every: Span::from_millis(3_600_000),
            supported_format: FORMAT,
        },
        memory: drachma_config::MemorySettings::default(),
        thread_per_group: Some(false),
        metrics: None,
        http: None,
        tls: None,
        faults: false,
        clock_ahead: 0,
        table_parts: drachma_ledger::collections::table::PARTS,
        pipeline: drachma_actors::leader::PipelineLimits::default(),
        link_delay: Span(0),
    }
}

/// The same, with threads for its groups.
pub(crate) fn config_with_threads(id: u16, nodes: &[(u16, String)]) -> NodeConfig {
    NodeConfig { thread_per_group: Some(true), ..config(id, nodes) }
}

/// A node that runs on a separate thread until it is stopped. Its timeouts use real time, so tests that start one are
/// marked `#[ignore = "gate: starts whole nodes"]`.
pub(crate) struct TestNode {
    pub(crate) address: SocketAddr,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl TestNode {
    /// Starts `config` with the roles of `factory`, in one group of all its nodes.
    pub(crate) fn start(config: NodeConfig, limits: NodeLimits, factory: Arc<dyn RoleFactory>) -> TestNode {
        TestNode::start_in(&[1], config, limits, factory)
    }

    /// Starts a node in these groups.
    pub(crate) fn start_in(
        groups: &[u16],
        config: NodeConfig,
        limits: NodeLimits,
        factory: Arc<dyn RoleFactory>,
    ) -> TestNode {
        let nodes: Vec<_> = config.nodes.iter().map(|(node, address)| (node.0, address.clone())).collect();
        TestNode::start_with(map(&nodes, groups), config, limits, factory)
    }

    /// Starts a node with this cluster map.
    pub(crate) fn start_with(
        map: ClusterMap,
        config: NodeConfig,
        limits: NodeLimits,
        factory: Arc<dyn RoleFactory>,
    ) -> TestNode {
        let (stop, stopped) = oneshot::channel::<()>();
        let (sender, receiver) = mpsc::channel();
        let thread = std::thread::spawn(move || {
            let hosted = map.open_groups().filter(|fact| fact.voters.contains(&config.node));
            let groups = hosted.map(|fact| (fact.group, RecoveredLog::default())).collect();
            let directory = directory(config.node.0);
            let open = || {
                let start = Box::new(|_: LogEventSink| TestLog::new() as Arc<dyn NodeStorage>);
                Ok(RecoveredDisk { directory, map, groups, ledgers: BTreeMap::new(), start })
            };
            let stop = async {
                let _ = stopped.await;
            };
            serve(&config, limits, factory, None, open, |address| sender.send(address).unwrap(), stop).unwrap();
        });
        let address = receiver.recv_timeout(TIMEOUT).expect("the node starts");
        TestNode { address, stop: Some(stop), thread: Some(thread) }
    }

    /// A node with the roles of [`echo_roles`].
    pub(crate) fn echo(limits: NodeLimits) -> TestNode {
        TestNode::start(config(1, &[(1, "127.0.0.1:0".to_owned())]), limits, echo_roles())
    }

    /// Stops the node, and waits until it has ended.
    pub(crate) fn stop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            thread.join().unwrap();
        }
    }

    /// A connected client, after the handshake.
    pub(crate) fn client(&self) -> RawConnection {
        let mut caller = self.caller();
        caller.hello(&client_hello());
        assert!(matches!(caller.receive(), ConnectionEvent::Welcome));
        caller
    }

    /// A connection without a Hello.
    pub(crate) fn caller(&self) -> RawConnection {
        self.caller_from([127, 0, 0, 1])
    }

    /// The same, from another address of this machine.
    pub(crate) fn caller_from(&self, address: [u8; 4]) -> RawConnection {
        use rustix::net::{AddressFamily, SocketType, bind, connect, socket};
        let socket = socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
        bind(&socket, &SocketAddr::from((address, 0))).unwrap();
        connect(&socket, &self.address).unwrap();
        let stream = TcpStream::from(socket);
        stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        stream.set_nodelay(true).unwrap();
        RawConnection { stream, received: BytesMut::new() }
    }

    /// The node's status, requested by a separate client.
    pub(crate) fn status(&self) -> NodeStatus {
        self.client().status()
    }

    pub(crate) fn count(&self, name: &str) -> u64 {
        count(&self.status(), name)
    }

    /// Waits until a counter has at least this value. The test harness ends tests that never finish.
    pub(crate) fn await_count(&self, name: &str, least: u64) {
        let mut asking = self.client();
        while count(&asking.status(), name) < least {
            std::thread::yield_now();
        }
    }
}

impl Drop for TestNode {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.stop();
        }
    }
}

pub(crate) fn count(status: &NodeStatus, name: &str) -> u64 {
    status.counters.iter().find(|counter| counter.name == name).unwrap_or_else(|| panic!("no count {name}")).value
}

pub(crate) fn client_hello() -> Hello {
    Hello {
        lowest: 1,
        highest: frame::NEWEST,
        cluster: None,
        caller: Caller::Client,
        node: None,
        directory: None,
        process: None,
        token: None,
    }
}

pub(crate) fn peer_hello(node: u16) -> Hello {
    Hello {
        cluster: Some(CLUSTER),
        caller: Caller::Peer,
        node: Some(NodeId(node)),
        directory: Some(directory(node)),
        ..client_hello()
    }
}

/// The other end of a connection, for sending arbitrary bytes.
pub(crate) struct RawConnection {
    pub(crate) stream: TcpStream,
    received: BytesMut,
}

#[derive(Debug)]
pub(crate) enum ConnectionEvent {
    Welcome,
    Goodbye(Goodbye),
    Response(u64, Response),
    Other,
    /// The connection was closed or reset.
    End,
}

impl RawConnection {
    pub(crate) fn hello(&mut self, hello: &Hello) {
        self.send_frame(FrameKind::Hello, 0, hello);
    }

    pub(crate) fn send_frame<T: Encode>(&mut self, kind: FrameKind, correlation: u64, body: &T) {
        let mut out = Vec::new();
        frame::encode(&mut out, frame::NEWEST, kind, correlation, body);
        self.send(&out);
    }

    /// Sends bytes. If the connection is closed, the next read reveals it.
    pub(crate) fn send(&mut self, bytes: &[u8]) {
        let _ = self.stream.write_all(bytes);
    }

    pub(crate) fn request(&mut self, correlation: u64, group: u16, call: Call) {
        self.send_frame(FrameKind::Request, correlation, &Request { group: GroupId(group), call });
    }

    /// Reads account `size` of group 1, so that the response has that many bytes.
    pub(crate) fn read(&mut self, correlation: u64, size: usize) {
        self.request(correlation, 1, read(size));
    }

    pub(crate) fn receive(&mut self) -> ConnectionEvent {
        let frame = match read_blocking(&mut self.stream, &mut FrameCodec::new(LIMIT_PEER), &mut self.received) {
            Ok(frame) => frame,
            Err(ReadError::Io(error)) if error.kind() == ErrorKind::WouldBlock => panic!("nothing was heard for 20 s"),
            Err(ReadError::Io(_) | ReadError::Closed) => return ConnectionEvent::End,
            Err(error) => panic!("a node sends good frames: {error}"),
        };
        match frame.kind {
            FrameKind::Welcome => {
                frame.value::<Welcome>().unwrap();
                ConnectionEvent::Welcome
            }
            FrameKind::Goodbye => ConnectionEvent::Goodbye(frame.value().unwrap()),
            FrameKind::Response => ConnectionEvent::Response(frame.correlation, frame.value().unwrap()),
            _ => ConnectionEvent::Other,
        }
    }

    /// The refusal with which the connection ends. Ignores everything before it.
    pub(crate) fn refusal(&mut self) -> ConnectionRefusal {
        loop {
            match self.receive() {
                ConnectionEvent::Goodbye(goodbye) => return goodbye.refusal,
                ConnectionEvent::End => panic!("the connection was closed without a Goodbye"),
                _ => {}
            }
        }
    }

    /// Reads until the connection ends.
    pub(crate) fn end(&mut self) {
        while !matches!(self.receive(), ConnectionEvent::End) {}
    }

    pub(crate) fn response(&mut self) -> (u64, Response) {
        match self.receive() {
            ConnectionEvent::Response(correlation, response) => (correlation, response),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn status(&mut self) -> NodeStatus {
        self.request(u64::MAX, GroupId::NONE.0, Call::Operator(OperatorCall::NodeStatus(NoArguments {})));
        let (_, Response::Operator(OperatorAnswer::NodeStatus(status))) = self.response() else {
            panic!("a status was asked for")
        };
        status
    }
}

pub(crate) fn read(size: usize) -> Call {
    Call::Read(ReadCall { account: AccountId(size as u128), deadline: Span(1), epoch: Epoch(1) })
}

/// The roles of a group, with `played` in place of one of them.
pub(crate) fn roles_with(role: RoleKind, played: Box<dyn Role + Send>) -> Roles {
    let mut roles = Vec::from(RoleKind::ALL.map(|kind| (kind, idle())));
    roles[role as usize].1 = played;
    roles
}

/// A follower that has applied 5,000 entries.
pub(crate) fn follower() -> (LeaderStatus, ReplicaStatus) {
    let ballot = Ballot { round: 3, replica: ReplicaId(1) };
    let leader = LeaderStatus {
        phase: LeaderPhase::Following,
        ballot,
        leader: Some(NodeId(2)),
        no_quorum: false,
        waiting: 0,
        in_flight: 0,
        elections: 0,
        pre_votes: 0,
        old_copies: Vec::new(),
        latency: Box::default(),
        clocks: None,
        differ: Vec::new(),
        forked: Vec::new(),
        followers: Vec::new(),
        members: None,
    };
    let nothing = Capacity::ZERO;
    let replica = ReplicaStatus {
        promise: ballot,
        accepted: ballot,
        length: Slot(5_000),
        chosen: Slot(5_000),
        applied: Slot(5_000),
        maybe_truncated: false,
        foreign: false,
        capacity: nothing.into(),
        used: nothing.into(),
        holds: Box::default(),
        ledgers: Box::default(),
        announced: Some(Slot(5_010)),
        read_only: false,
        start: Slot(0),
        witness: false,
        lacks_space: 0,
        claims: Box::default(),
        lineage: Box::default(),
        quarantined: None,
        history: Default::default(),
        supported_format: FORMAT,
        snapshot_format: FORMAT,
        damage: Default::default(),
        is_restoring: false,
        retention: Box::default(),
        proof: None,
        is_accepting: true,
        is_counted: true,
    };
    (leader, replica)
}
