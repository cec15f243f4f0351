//! Fake nodes that speak the protocol and respond as a test defines.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use drachma_client::{Client, Options};
use drachma_framing::{FrameCodec, ReceivedFrame};
use drachma_protocol::ids::{AccountId, ClusterId, GroupId, NodeId, ShardGeneration, ShardId, TransferId};
use drachma_protocol::message::client::{
    Call, GroupNodes, MapDone, NodeAddress, PingCall, PingDone, RefusalReason, Refused, Request, Response,
    TransactionDone, TransactionItem, TransactionsDone, TransfersDone,
};
use drachma_protocol::message::command::{ClientCommand, CommandKind};
use drachma_protocol::message::hello::{ConnectionRefusal, Goodbye, Hello, Welcome};
use drachma_protocol::model::{ItemResult, Transaction, Transfer, TransferResult};
use drachma_protocol::placement::account_locations::Location;
use drachma_protocol::placement::layout::{AccountRange, Layout};
use drachma_protocol::placement::map::{MovedAccountTally, Ownership, ShardMap};
use drachma_protocol::time::Span;
use drachma_protocol::wire::codec::from_slice;
use drachma_protocol::wire::frame::{self, FrameKind, LIMIT_CLIENT};
use futures_util::StreamExt;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tokio_util::codec::FramedRead;

pub(crate) const CLUSTER: ClusterId = ClusterId(0xd7ac);

/// A deadline that passes during a test.
pub(crate) const SHORT_DEADLINE: Option<Duration> = Some(Duration::from_millis(300));

/// The received requests, in order.
pub(crate) type RequestLog = Arc<Mutex<Vec<ReceivedRequest>>>;

pub(crate) fn item(index: u32, result: TransferResult) -> ItemResult {
    ItemResult { index, result, replayed: false }
}

pub(crate) fn committed() -> Reply {
    Reply::Answer(transfers_response(Vec::new()))
}

/// A received request.
pub(crate) struct ReceivedRequest {
    pub(crate) node: u16,
    /// The number of its connection, counted over all nodes from 0.
    pub(crate) connection: u64,
    pub(crate) correlation: u64,
    pub(crate) request: Request,
}

impl ReceivedRequest {
    /// Its command.
    pub(crate) fn command(&self) -> &ClientCommand {
        match &self.request.call {
            Call::Command(command) => command,
            other => panic!("{other:?} is no command"),
        }
    }

    /// Its transfers.
    pub(crate) fn transfers(&self) -> Vec<Transfer> {
        let transfers: Vec<Transfer> = from_slice(&self.command().body).unwrap();
        assert_eq!(transfers.len(), self.command().count as usize, "the envelope's count");
        transfers
    }

    /// Its transactions.
    pub(crate) fn transactions(&self) -> Vec<Transaction> {
        match self.command().kind {
            CommandKind::TransactionsAtOnce | CommandKind::TransactionsAcrossAtOnce => {
                from_slice(&self.command().body).unwrap()
            }
            _ => vec![from_slice(&self.command().body).unwrap()],
        }
    }

    /// The same response for all its transactions.
    pub(crate) fn reply_to_all(&self, done: &TransactionDone) -> Reply {
        if !self.command().kind.is_answered_at_once() {
            return Reply::Answer(Response::Transaction(done.clone()));
        }
        let item = |index| TransactionItem { index, done: done.clone() };
        let items = (0..self.command().count).map(item).collect();
        Reply::Answer(Response::Transactions(TransactionsDone { items }))
    }
}

/// A node's reaction.
pub(crate) enum Reply {
    Answer(Response),
    /// Respond to these correlation ids of the same connection.
    Answers(Vec<(u64, Response)>),
    /// No response, not even to a ping.
    Silence,
    /// No response, and the node says that it still works on the request.
    Working,
    /// The node never got the request, and says so.
    Lost,
    /// Respond after this time, and send nothing else on the connection before.
    Later(Duration, Response),
    HangUp,
    Raw(Vec<u8>),
}

type Handler = dyn Fn(ReceivedRequest) -> Reply + Send + Sync;

/// Several nodes. Accounts 1 to 100 belong to the first group, 101 to 200 to the second, and so on.
pub(crate) struct FakeCluster {
    pub(crate) map: Arc<Mutex<MapDone>>,
    pub(crate) connections: Arc<AtomicU64>,
    tasks: BTreeMap<u16, JoinSet<()>>,
    // Bound, so that no other process gets the port, but not listening, so that connections are refused.
    down: BTreeMap<u16, TcpSocket>,
    // Sockets that keep hanging nodes hanging.
    hanging: Vec<(TcpListener, Vec<TcpStream>)>,
    open: tokio::sync::watch::Sender<u64>,
}

impl FakeCluster {
    /// Starts groups `g1`, `g2` and so on, each with these nodes. Nodes that are `down` refuse connections.
    pub(crate) async fn start(
        groups: &[&[u16]],
        down: &[u16],
        handler: impl Fn(ReceivedRequest) -> Reply + Send + Sync + 'static,
    ) -> FakeCluster {
        FakeCluster::start_with_leader_watch(groups, down, ignoring_leader_watch(handler)).await
    }

    /// Like `start`, but the handler also gets `Call::Leader`, with which a client waits for the next leader.
    pub(crate) async fn start_with_leader_watch(
        groups: &[&[u16]],
        down: &[u16],
        handler: impl Fn(ReceivedRequest) -> Reply + Send + Sync + 'static,
    ) -> FakeCluster {
        let mut sockets = BTreeMap::new();
        for node in groups.iter().flat_map(|nodes| nodes.iter().copied()) {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
            sockets.insert(node, socket);
        }
        let address = |socket: &TcpSocket| socket.local_addr().unwrap().to_string();
        let range =
            |n: usize| AccountRange { first: AccountId(n as u128 * 100 + 1), last: AccountId(n as u128 * 100 + 100) };
        let map = MapDone {
            map: ShardMap::new(
                Layout::Range((0..groups.len()).map(range).collect()),
                (0..groups.len()).map(|n| GroupId(n as u16 + 1)).collect(),
            ),
            groups: (1..).zip(groups).map(|(n, nodes)| group(n, nodes)).collect(),
            nodes: sockets
                .iter()
                .map(|(node, socket)| NodeAddress { node: NodeId(*node), address: address(socket) })
                .collect(),
            name: "fake".to_owned(),
            closed: Vec::new(),
            removed: Vec::new(),
            placement: None,
            located: Vec::new(),
        };
        let mut fake = FakeCluster {
            map: Arc::new(Mutex::new(map)),
            connections: Arc::default(),
            tasks: BTreeMap::new(),
            down: BTreeMap::new(),
            hanging: Vec::new(),
            open: tokio::sync::watch::Sender::new(0),
        };
        let handler: Arc<Handler> = Arc::new(handler);
        for (node, socket) in sockets {
            if down.contains(&node) {
                fake.down.insert(node, socket);
            } else {
                fake.serve(node, socket.listen(1024).unwrap(), Arc::clone(&handler));
            }
        }
        fake
    }

    /// From now on, the map of the nodes has a shard in another group.
    pub(crate) fn move_shard(&self, shard: u16, group: u16) {
        let map = &mut self.map.lock().unwrap().map;
        let generation = ShardGeneration(map.generations[usize::from(shard)].0 + 1);
        map.learn([Ownership {
            shard: ShardId(shard),
            generation,
            owner: GroupId(group),
            moved_accounts: Default::default(),
        }]);
    }

    /// From now on, the nodes say that these accounts have moved from one shard to another.
    pub(crate) fn move_accounts(&self, accounts: &[u128], from: u16, host: u16) {
        let count = accounts.len() as u32;
        // The `crossings` of both ends must cancel out in wrapping arithmetic, where `u64::MAX` is -1.
        self.cross(from, 0, u64::MAX);
        let generation = self.cross(host, count, 1);
        let location = |id: &u128| Location { account: AccountId(*id), shard: ShardId(host), generation };
        self.map.lock().unwrap().located.extend(accounts.iter().map(location));
    }

    /// Publishes one end of an account move: gives the shard a new generation with this tally, and returns the
    /// generation.
    pub(crate) fn cross(&self, shard: u16, count: u32, crossings: u64) -> ShardGeneration {
        let map = &mut self.map.lock().unwrap().map;
        let old = map.ownership(ShardId(shard)).unwrap();
        let generation = ShardGeneration(old.generation.0 + 1);
        map.learn([Ownership { generation, moved_accounts: MovedAccountTally { count, crossings }, ..old }]);
        generation
    }

    fn serve(&mut self, node: u16, listener: TcpListener, handler: Arc<Handler>) {
        let map = Arc::clone(&self.map);
        let connections = Arc::clone(&self.connections);
        let open = self.open.clone();
        self.tasks.entry(node).or_default().spawn(async move {
            let mut serving = JoinSet::new();
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                let connection = connections.fetch_add(1, Ordering::SeqCst);
                let serve = serve(node, connection, stream, Arc::clone(&map), Arc::clone(&handler));
                let open = open.clone();
                serving.spawn(async move {
                    open.send_modify(|open| *open += 1);
                    serve.await;
                    open.send_modify(|open| *open -= 1);
                });
            }
        });
    }

    /// Starts a node that was down.
    pub(crate) fn revive(&mut self, node: u16, handler: impl Fn(ReceivedRequest) -> Reply + Send + Sync + 'static) {
        let listener = self.down.remove(&node).unwrap().listen(1024).unwrap();
        self.serve(node, listener, Arc::new(ignoring_leader_watch(handler)));
    }

    /// Makes a node that was down accept connections without ever responding, like a suspended process.
    pub(crate) fn freeze(&mut self, node: u16) {
        let listener = self.down.remove(&node).unwrap().listen(1024).unwrap();
        self.hanging.push((listener, Vec::new()));
    }

    /// Makes a node that was down not respond at all, not even with a refusal, like a machine without power. (The queue
    /// of its listener is full, so connections are not accepted.)
    pub(crate) async fn cut_off(&mut self, node: u16) {
        let socket = self.down.remove(&node).unwrap();
        let address = socket.local_addr().unwrap();
        let listener = socket.listen(0).unwrap();
        let mut queued = Vec::new();
        while let Ok(stream) = tokio::time::timeout(Duration::from_millis(1), TcpStream::connect(address)).await {
            queued.push(stream.unwrap());
        }
        self.hanging.push((listener, queued));
    }

    /// The address of a node in any state.
    pub(crate) fn address(&self, node: u16) -> String {
        let map = self.map.lock().unwrap();
        map.nodes.iter().find(|known| known.node.0 == node).unwrap().address.clone()
    }

    /// Waits until no connection is open.
    pub(crate) async fn until_all_closed(&self) {
        self.open.subscribe().wait_for(|open| *open == 0).await.unwrap();
    }

    /// The addresses of the running nodes.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        let map = self.map.lock().unwrap();
        let up = map.nodes.iter().filter(|known| self.tasks.contains_key(&known.node.0));
        up.map(|known| known.address.clone()).collect()
    }

    pub(crate) fn options(&self) -> Options {
        Options { cluster: Some(CLUSTER), identity: drachma_client::Identity::None, ..Options::from(self.endpoints()) }
    }

    pub(crate) async fn client(&self) -> Client {
        Client::connect(self.options()).await.unwrap()
    }
}

/// A handler that leaves calls for the next leader without a response, so that the client must find it by its requests.
fn ignoring_leader_watch(
    handler: impl Fn(ReceivedRequest) -> Reply + Send + Sync,
) -> impl Fn(ReceivedRequest) -> Reply + Send + Sync {
    move |received| if matches!(received.request.call, Call::Leader(_)) { Reply::Silence } else { handler(received) }
}

pub(crate) fn group(number: u16, nodes: &[u16]) -> GroupNodes {
    GroupNodes {
        group: GroupId(number),
        nodes: nodes.iter().map(|node| NodeId(*node)).collect(),
        ..GroupNodes::default()
    }
}

async fn serve(node: u16, connection: u64, stream: TcpStream, map: Arc<Mutex<MapDone>>, handler: Arc<Handler>) {
    // Otherwise small responses wait for an acknowledgement, while paused time runs on.
    stream.set_nodelay(true).unwrap();
    let (reader, mut writer) = stream.into_split();
    let mut frames = FramedRead::new(reader, FrameCodec::new(LIMIT_CLIENT));
    let mut greeted = false;
    // For pings: whether the node works on a request.
    let mut working = BTreeMap::new();
    while let Some(Ok(frame)) = frames.next().await {
        let mut out = Vec::new();
        if !greeted {
            greeted = greet(node, &frame.expect(FrameKind::Hello).unwrap().value().unwrap(), &mut out);
        } else if frame.kind == FrameKind::Tunnel {
            let goodbye =
                Goodbye { refusal: ConnectionRefusal::Unreachable, text: "fake nodes have no tunnels".to_owned() };
            frame::encode(&mut out, frame::NEWEST, FrameKind::Goodbye, 0, &goodbye);
        } else {
            let ReceivedFrame { correlation, .. } = frame;
            let request: Request = frame.expect(FrameKind::Request).unwrap().value().unwrap();
            let reply = match request.call {
                Call::Map(ref call) => {
                    let mut map = map.lock().unwrap().clone();
                    map.located.retain(|location| call.accounts.contains(&location.account));
                    Reply::Answer(Response::Map(map.into()))
                }
                Call::Ping(PingCall { request }) => match working.get(&request) {
                    Some(waiting) => Reply::Answer(Response::Ping(PingDone { request, waiting: *waiting })),
                    None => Reply::Silence,
                },
                _ => handler(ReceivedRequest { node, connection, correlation, request }),
            };
            match reply {
                Reply::Answer(response) => {
                    frame::encode(&mut out, frame::NEWEST, FrameKind::Response, correlation, &response)
                }
                Reply::Answers(answers) => {
                    for (correlation, response) in &answers {
                        frame::encode(&mut out, frame::NEWEST, FrameKind::Response, *correlation, response)
                    }
                }
                Reply::Silence => {}
                Reply::Working => drop(working.insert(correlation, true)),
                Reply::Lost => drop(working.insert(correlation, false)),
                Reply::Later(after, response) => {
                    tokio::time::sleep(after).await;
                    frame::encode(&mut out, frame::NEWEST, FrameKind::Response, correlation, &response);
                }
                Reply::HangUp => return,
                Reply::Raw(bytes) => out = bytes,
            }
        }
        if writer.write_all(&out).await.is_err() {
            return;
        }
    }
}

fn greet(node: u16, hello: &Hello, out: &mut Vec<u8>) -> bool {
    if hello.cluster.is_some_and(|cluster| cluster != CLUSTER) {
        let goodbye = Goodbye { refusal: ConnectionRefusal::Cluster, text: "this is another cluster".to_owned() };
        frame::encode(out, frame::NEWEST, FrameKind::Goodbye, 0, &goodbye);
        return false;
    }
    frame::encode(
        out,
        frame::NEWEST,
        FrameKind::Welcome,
        0,
        &Welcome { version: frame::NEWEST, cluster: CLUSTER, node: NodeId(node) },
    );
    true
}

/// A transfer of 1 under `id`.
pub(crate) fn transfer(id: u128, debit: u128, credit: u128) -> Transfer {
    Transfer {
        id: TransferId(id),
        debit: AccountId(debit),
        credit: AccountId(credit),
        amount: 1,
        ledger: 1,
        code: 1,
        ..Transfer::default()
    }
}

/// All transfers committed, except for these.
pub(crate) fn transfers_response(items: Vec<ItemResult>) -> Response {
    Response::Transfers(TransfersDone { items })
}

pub(crate) fn refused(why: RefusalReason, leader: Option<u16>) -> Reply {
    Reply::Answer(Response::Refused(Refused { why, leader: leader.map(NodeId), after: Span(0) }))
}
