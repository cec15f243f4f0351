//! Outbound peer connections: one per peer and thread, reconnected on failure.
//!
//! A link only sends messages; those of the peer arrive on the link that it opens itself. Frames for a link that is
//! down or full are dropped and counted. The protocols resend them, and nothing here ever blocks. A link reports when
//! it goes up and down, because a broken connection is the first sign that the peer's process has died.
//!
//! If a [probe](super::probe) finds the connection silent, the link opens a second one beside it, and keeps whichever
//! responds first. So a connection that a firewall has forgotten is replaced, and a peer that was only slow loses no
//! frame. If the route has become much longer, the link moves to a new connection without going down.
//!
//! A thread stays connected to the peers that its [`LinkObserver`] names. It connects to any other node of the cluster
//! map when it has a frame for it, which waits for the first attempt, and closes that link once it is up and idle.
//!
//! A peer that was down while this node joined refuses it. Then this node introduces
//! itself, by sending its map on a client's connection: all nodes that the peer knows may be gone.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use drachma_actors::role::{Backlog, Direction, Message};
use drachma_framing::{FrameCodec, ReadError, ReceivedFrame, greet};
use drachma_protocol::delay::{DelayEstimate, MAX_TIMEOUT};
use drachma_protocol::ids::NodeId;
use drachma_protocol::message::address::Address;
use drachma_protocol::message::hello::{Caller, ConnectionRefusal, Hello};
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::rng::Rng;
use drachma_protocol::time::Span;
use drachma_protocol::wire::frame::{self, FrameKind, LIMIT_HELLO, LIMIT_PEER};
use drachma_tls::{Principal, Purpose, RecordLayer, VerifiedIdentity};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedReadHalf;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, sleep, sleep_until, timeout};
use tokio_util::codec::Decoder;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::delay_line::DelayLine;
use super::faults::{Faults, trigger_failpoint};
use super::hello::LocalIdentity;
use super::injector::FaultInjector;
use super::loss::Endpoints;
use super::probe::{PROBE_INTERVAL, Prober};
use super::resolver::Resolver;
use super::writer::Outbox;
use crate::process::clock::{Clock, duration};
use crate::process::counters::Counters;
use crate::process::locked;
use crate::process::tasks::Tasks;
use crate::security::Security;

/// Bytes of memory that an idle link keeps.
const IDLE_BUFFER_BYTES: usize = 64 * 1024;
/// The shortest and the longest pause between attempts.
const SHORTEST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);
/// The shortest timeout for connecting, and again for the handshake.
const MIN_CONNECT_TIMEOUT: Span = Span::from_millis(2_000);
/// The number of TCP connections that one attempt begins, spread over its timeout, until one is accepted. The operating
/// system repeats a lost SYN only after a second, and would so prolong every outage.
const CONNECTS_PER_ATTEMPT: u32 = 8;
/// After a connection that lasted this long, the backoff starts over.
const STABLE_AFTER: Duration = Duration::from_secs(1);
/// The pause after a new connection has shown that the route is as short as before. It doubles while echoes stay slow.
const FIRST_ROUTE_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_ROUTE_PAUSE: Duration = Duration::from_secs(60);
/// Time in milliseconds after which unacknowledged bytes break the connection. This ends one to a peer that accepts
/// connections but reads nothing; probes find all other failures sooner.
const TCP_USER_TIMEOUT_MILLIS: u32 = MAX_TIMEOUT.as_millis() as u32;

/// The links of one thread.
pub(crate) struct Links {
    // The bytes that may wait for a peer for each data group, and the number of those on this thread; at least 1.
    group_budget: usize,
    groups: Cell<usize>,
    peers: RefCell<BTreeMap<NodeId, Peer>>,
    // The frames for links that are being opened on demand, and the signal that another one is needed.
    pending: RefCell<BTreeMap<NodeId, PendingFrames>>,
    demand: Notify,
    reconnect: ReconnectSignal,
    reachability: Reachability,
    clock: Clock,
    // Links with data to flush.
    dirty: RefCell<Vec<NodeId>>,
    is_flush_due: Cell<bool>,
    counters: Arc<Counters>,
    injector: Option<FaultInjector>,
    security: Option<Arc<Security>>,
}

struct Peer {
    address: String,
    outbox: Rc<Outbox>,
    // The last reported state.
    up: Rc<Cell<Option<bool>>>,
    // Whether it has sent a frame since the last search for idle links.
    is_used: Cell<bool>,
    // Ends the link's task.
    _task: DropGuard,
}

/// Frames that wait for a connection. Its version is not known yet, so each is encoded in every version that has it.
#[derive(Default)]
struct PendingFrames {
    frames: Vec<(u8, Vec<u8>)>,
    bytes: usize,
}

/// Receives the events of a thread's links.
pub(crate) trait LinkObserver {
    /// A link has gone up or down. One that is opened on demand counts as up until it fails.
    fn on_link(&self, node: NodeId, up: bool);
    /// A peer has reported that this node's bytes are arriving more slowly than they were sent.
    fn on_backlog(&self, backlog: Backlog);
    /// The peers to which the node `own` stays connected.
    fn persistent_peers(&self, map: &ClusterMap, own: NodeId) -> BTreeSet<NodeId>;
    /// A peer has said that this node was removed from the cluster.
    fn on_removed(&self, _peer: NodeId) {}
    /// Whether these links introduce the node to peers that do not know it. Those of one thread are enough.
    fn introduces_node(&self) -> bool {
        false
    }
}

/// Wakes up the links of all threads to a peer when it connects, because it is then reachable, too.
#[derive(Clone, Default)]
pub(crate) struct ReconnectSignal(Arc<Mutex<BTreeMap<NodeId, watch::Sender<()>>>>);

impl ReconnectSignal {
    /// Wakes up the links to a node.
    pub(crate) fn notify(&self, node: NodeId) {
        if let Some(sender) = locked(&self.0).get(&node) {
            sender.send_replace(());
        }
    }

    fn subscribe(&self, node: NodeId) -> watch::Receiver<()> {
        locked(&self.0).entry(node).or_default().subscribe()
    }
}

#[derive(Clone, Copy, PartialEq)]
enum LinkHealth {
    Responding,
    /// Up, but the echo of a probe is overdue.
    Silent,
    Down,
}

/// The state of one link. It counts until it is dropped, so a closed link or a stopped thread leaves nothing behind.
#[derive(PartialEq)]
struct LinkState {
    peer: NodeId,
    is_up: bool,
    endpoints: Option<Endpoints>,
    // Why it is down, if one side refuses the other's certificate.
    refusal: Option<String>,
    // Since when it has been down or silent.
    lost_since: Option<Instant>,
}

/// The states of the links of all threads, for the node's problems and metrics.
#[derive(Clone, Default)]
pub(crate) struct Reachability {
    states: Arc<Mutex<Vec<Weak<LinkState>>>>,
    /// Set while the node has lost its links to every group's majority. The monitor sets it, and the first link that
    /// responds again clears it, so that no request is refused after the outage.
    pub(crate) is_isolated: Arc<AtomicBool>,
}

impl Reachability {
    fn publish(&self, state: LinkState) -> Arc<LinkState> {
        let state = Arc::new(state);
        let mut states = locked(&self.states);
        states.retain(|other| other.strong_count() > 0);
        states.push(Arc::downgrade(&state));
        if state.lost_since.is_none() {
            self.is_isolated.store(false, Ordering::Relaxed);
        }
        state
    }

    /// The peers to which a link has been down or silent for at least this long.
    pub(crate) fn lost_for(&self, time: Duration) -> BTreeSet<NodeId> {
        let is_lost = |state: &Arc<LinkState>| state.lost_since.is_some_and(|since| since.elapsed() >= time);
        locked(&self.states).iter().filter_map(Weak::upgrade).filter(is_lost).map(|state| state.peer).collect()
    }

    /// For each peer with a link, whether all links to it are up. A link counts once its first attempt has ended.
    pub(crate) fn peers(&self) -> Vec<(NodeId, bool)> {
        let mut peers: BTreeMap<NodeId, bool> = BTreeMap::new();
        for state in locked(&self.states).iter().filter_map(Weak::upgrade) {
            *peers.entry(state.peer).or_insert(true) &= state.is_up;
        }
        peers.into_iter().collect()
    }

    /// The connections of the links that are up.
    pub(crate) fn connections(&self) -> Vec<(NodeId, Endpoints)> {
        let states = locked(&self.states);
        states.iter().filter_map(Weak::upgrade).filter_map(|state| Some((state.peer, state.endpoints?))).collect()
    }

    /// The peers that run, but to which a link is down because of a certificate, each with the reason.
    pub(crate) fn refusals(&self) -> BTreeMap<NodeId, String> {
        let states = locked(&self.states);
        states.iter().filter_map(Weak::upgrade).filter_map(|state| Some((state.peer, state.refusal.clone()?))).collect()
    }

    /// Whether no peer is reachable, and at least one of them because of a certificate.
    pub(crate) fn is_shut_out(&self) -> bool {
        !self.refusals().is_empty() && self.peers().iter().all(|(_, is_up)| !is_up)
    }
}

impl Links {
    /// Links without peers, until they are started. `budget` is the maximum number of bytes that wait for each, per
    /// group.
    pub(crate) fn new(budget: usize, reconnect: ReconnectSignal, counters: Arc<Counters>) -> Links {
        Links {
            group_budget: budget,
            groups: Cell::new(1),
            peers: RefCell::default(),
            pending: RefCell::default(),
            demand: Notify::new(),
            reconnect,
            reachability: Reachability::default(),
            clock: Clock::start(),
            dirty: RefCell::default(),
            is_flush_due: Cell::new(false),
            counters,
            injector: None,
            security: None,
        }
    }

    pub(crate) fn with_faults(self, faults: Option<Arc<Faults>>, seed: u64) -> Links {
        let budget = self.group_budget;
        Links { injector: faults.map(|faults| FaultInjector::new(faults, seed, budget)), ..self }
    }

    /// The same links, which publish their states in `reachability`.
    pub(crate) fn with_reachability(self, reachability: Reachability) -> Links {
        Links { reachability, ..self }
    }

    /// The same links, which report times of the roles' `clock`.
    pub(crate) fn with_clock(self, clock: Clock) -> Links {
        Links { clock, ..self }
    }

    pub(crate) fn with_security(self, security: Option<Arc<Security>>) -> Links {
        Links { security, ..self }
    }

    /// Sets the number of data groups that use these links. Each has a window of entries to send, so each adds to the
    /// budget.
    pub(crate) fn set_group_count(&self, groups: usize) {
        self.groups.set(groups.max(1));
    }

    /// Whether several data groups use these links, and therefore run on this thread.
    pub(crate) fn is_shared(&self) -> bool {
        self.groups.get() > 1
    }

    fn budget(&self) -> usize {
        self.group_budget.saturating_mul(self.groups.get())
    }

    /// Appends a message to the outbox of its node.
    pub(crate) fn send(&self, from: Address, to: Address, message: &Message) {
        let peers = self.peers.borrow();
        let Some(peer) = peers.get(&to.node).filter(|peer| peer.outbox.is_attached()) else {
            if !self.queue_pending(to.node, |out, version| message.encode_frame(out, version, from, to)) {
                self.counters.link_down_dropped.increment();
            }
            return;
        };
        peer.is_used.set(true);
        if peer.outbox.waiting() >= self.budget() {
            return self.counters.link_full_dropped.increment();
        }
        let version = peer.outbox.version();
        match &self.injector {
            None => self.append(peer, from, to, message),
            Some(injector) => {
                let failpoint = message.failpoint_step().and_then(|step| injector.faults.take_failpoint(step));
                if let Some(failpoint) = failpoint.filter(|failpoint| failpoint.before) {
                    trigger_failpoint(failpoint);
                }
                if !injector.intercept(to.node, &peer.outbox, |out| message.encode_frame(out, version, from, to)) {
                    self.append(peer, from, to, message);
                }
                if let Some(failpoint) = failpoint.filter(|failpoint| !failpoint.before) {
                    self.flush();
                    trigger_failpoint(failpoint);
                }
            }
        }
    }

    fn append(&self, peer: &Peer, from: Address, to: Address, message: &Message) {
        let version = peer.outbox.version();
        let added = peer.outbox.append(LIMIT_PEER, |out| message.encode_frame(out, version, from, to));
        if added > LIMIT_PEER {
            self.counters.link_oversized_dropped.increment();
            tracing::error!(node = %from.node, group = %from.group, to = %to.node, bytes = added, "oversized message");
            return;
        }
        let mut dirty = self.dirty.borrow_mut();
        if !dirty.contains(&to.node) {
            dirty.push(to.node);
        }
    }

    /// Writes as much as the sockets accept.
    pub(crate) fn flush(&self) {
        for node in self.dirty.borrow_mut().drain(..) {
            if let Some(peer) = self.peers.borrow().get(&node) {
                peer.outbox.flush();
            }
        }
    }

    /// Flushes after a handler run. If several groups share the links, the others that are ready run first, so that a
    /// peer gets their messages with one write, and syncs their entries together.
    pub(crate) fn flush_soon(self: &Rc<Self>) {
        if !self.is_shared() {
            self.flush();
        } else if !self.dirty.borrow().is_empty() && !self.is_flush_due.replace(true) {
            let links = self.clone();
            actix_rt::spawn(async move {
                // Actors that the log thread has woken are queued behind a new task.
                tokio::task::yield_now().await;
                links.is_flush_due.set(false);
                links.flush();
            });
        }
    }

    /// Sends a frame to these nodes at once, unless their links are down or full. `encode` appends it for a
    /// connection's version.
    pub(crate) fn send_encoded(&self, nodes: &[NodeId], encode: impl Fn(&mut Vec<u8>, u8)) {
        for node in nodes {
            match self.peers.borrow().get(node).filter(|peer| peer.outbox.is_attached()) {
                Some(peer) => self.send_frame(*node, peer, |out| encode(out, peer.outbox.version())),
                None => _ = self.queue_pending(*node, &encode),
            }
        }
    }

    fn send_frame(&self, node: NodeId, Peer { outbox, is_used, .. }: &Peer, encode: impl Fn(&mut Vec<u8>)) {
        is_used.set(true);
        if outbox.waiting() >= self.budget() {
            return self.counters.link_full_dropped.increment();
        }
        if !self.injector.as_ref().is_some_and(|injector| injector.intercept(node, outbox, &encode)) {
            if outbox.append(LIMIT_PEER, encode) > LIMIT_PEER {
                self.counters.link_oversized_dropped.increment();
            }
            outbox.flush();
        }
    }

    /// Queues a frame for a node without a link, and requests one. Returns false if the link is down instead, or the
    /// queue is full.
    fn queue_pending(&self, node: NodeId, encode: impl Fn(&mut Vec<u8>, u8)) -> bool {
        let mut pending = self.pending.borrow_mut();
        if !self.peers.borrow().contains_key(&node) {
            pending.entry(node).or_default();
            self.demand.notify_one();
        }
        let Some(waiting) = pending.get_mut(&node).filter(|waiting| waiting.bytes < self.budget()) else {
            return false;
        };
        for version in frame::VERSIONS {
            let mut frame = Vec::new();
            encode(&mut frame, version);
            waiting.bytes += frame.len();
            waiting.frames.push((version, frame));
        }
        true
    }

    /// Sends the frames that have waited for an attempt to connect, or drops them if it has failed.
    fn flush_pending(&self, node: NodeId) {
        let Some(PendingFrames { frames, .. }) = self.pending.borrow_mut().remove(&node) else { return };
        let frames_for =
            |version: u8| frames.iter().filter(move |(encoded_for, _)| *encoded_for == version).map(|(_, frame)| frame);
        match self.peers.borrow().get(&node).filter(|peer| peer.outbox.is_attached()) {
            Some(peer) => {
                for frame in frames_for(peer.outbox.version()) {
                    self.send_frame(node, peer, |out| out.extend_from_slice(frame));
                }
            }
            None => self.counters.link_down_dropped.add(frames_for(frame::NEWEST).count() as u64),
        }
    }

    /// Whether the last attempt to reach a node has failed.
    pub(crate) fn is_down(&self, node: NodeId) -> bool {
        self.peers.borrow().get(&node).is_some_and(|peer| peer.up.get() == Some(false))
    }

    /// Whether each open link is up, except for those whose first attempt is in progress.
    pub(crate) fn states(&self) -> Vec<(NodeId, bool)> {
        self.peers.borrow().iter().filter_map(|(node, peer)| Some((*node, peer.up.get()?))).collect()
    }

    /// Opens and closes links until the node or this thread stops. An on-demand link is closed after one to two times
    /// `idle`.
    pub(crate) fn start(
        self: &Rc<Self>,
        identity: &LocalIdentity,
        seed: u64,
        idle: Duration,
        observer: Rc<dyn LinkObserver>,
        tasks: &Tasks,
    ) {
        let links = self.clone();
        let mut view = identity.view.clone();
        let identity = Rc::new(identity.clone());
        let mut rng = Rng::new(seed);
        let spawner = tasks.clone();
        tasks.spawn(async move {
            let mut idle_checks = tokio::time::interval_at(tokio::time::Instant::now() + idle, idle);
            idle_checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                let mut addresses = view.addresses();
                let persistent = observer.persistent_peers(&view.map(), identity.node);
                addresses.remove(&identity.node);
                let closed = links.close_outdated(&addresses, &*observer);

                // Drop the frames for nodes that are not in the map.
                let wanted: Vec<NodeId> = links.pending.borrow().keys().copied().collect();
                for node in wanted.iter().filter(|node| !addresses.contains_key(node)) {
                    links.flush_pending(*node);
                }

                addresses.retain(|node, _| !links.peers.borrow().contains_key(node));
                for (node, address) in addresses {
                    // The observer considers a closed link down, so it must be notified when the new one is up.
                    let is_watched = persistent.contains(&node) || closed.contains(&node);
                    if is_watched || wanted.contains(&node) {
                        links.open(
                            LinkTarget { node, address, is_watched },
                            &identity,
                            &observer,
                            rng.fork(),
                            &spawner,
                        );
                    }
                }

                tokio::select! {
                    () = view.changed() => {}
                    () = links.demand.notified() => {}
                    _ = idle_checks.tick() => links.close_idle(&persistent),
                }
            }
        });
    }

    // Closes the links to nodes that were removed, or have another address. Returns these nodes.
    fn close_outdated(&self, addresses: &BTreeMap<NodeId, String>, observer: &dyn LinkObserver) -> Vec<NodeId> {
        let is_old = |node: &NodeId, peer: &mut Peer| addresses.get(node) != Some(&peer.address);
        let closed: Vec<(NodeId, Peer)> = self.peers.borrow_mut().extract_if(.., is_old).collect();
        for (node, peer) in &closed {
            peer.outbox.detach();
            if peer.up.get() != Some(false) {
                observer.on_link(*node, false);
            }
        }
        closed.into_iter().map(|(node, _)| node).collect()
    }

    // A link that is down stays, because the observer must hear when its peer returns.
    fn close_idle(&self, kept: &BTreeSet<NodeId>) {
        let is_idle = |node: &NodeId, peer: &mut Peer| {
            !peer.is_used.take() && !kept.contains(node) && peer.up.get() == Some(true) && peer.outbox.waiting() == 0
        };
        for (_, peer) in self.peers.borrow_mut().extract_if(.., is_idle) {
            peer.outbox.detach();
        }
    }

    fn open(
        self: &Rc<Self>,
        LinkTarget { node, address, is_watched }: LinkTarget,
        identity: &Rc<LocalIdentity>,
        observer: &Rc<dyn LinkObserver>,
        rng: Rng,
        tasks: &Tasks,
    ) {
        let outbox = Rc::new(Outbox::new(IDLE_BUFFER_BYTES));
        if let Some(injector) = &self.injector {
            outbox.set_delay_line(DelayLine::one_way(injector.faults.clone(), node));
        }
        let up = Rc::new(Cell::new(None));
        let end = CancellationToken::new();
        let link = Link {
            links: self.clone(),
            is_watched,
            identity: identity.clone(),
            node,
            address: address.clone(),
            resolver: Resolver::default(),
            outbox: outbox.clone(),
            reconnect: self.reconnect.subscribe(node),
            observer: observer.clone(),
            counters: self.counters.clone(),
            faults: self.injector.as_ref().map(|injector| injector.faults.clone()),
            security: self.security.clone(),
            refusal: None,
            rng,
            up: up.clone(),
            endpoints: None,
            published: RefCell::default(),
            hello_time: RefCell::default(),
            prober: RefCell::default(),
            responded: Notify::new(),
        };
        let peer = Peer { address, outbox, up, is_used: Cell::new(true), _task: end.clone().drop_guard() };
        self.peers.borrow_mut().insert(node, peer);
        tasks.spawn(async move {
            // The end comes first, so that a closed link reports nothing more.
            tokio::select! {
                biased;
                () = end.cancelled() => {}
                () = link.run() => {}
            }
        });
    }
}

struct LinkTarget {
    node: NodeId,
    address: String,
    // Whether the observer is notified when the link first connects.
    is_watched: bool,
}

struct Link {
    links: Rc<Links>,
    is_watched: bool,
    identity: Rc<LocalIdentity>,
    node: NodeId,
    address: String,
    resolver: Resolver,
    outbox: Rc<Outbox>,
    reconnect: watch::Receiver<()>,
    observer: Rc<dyn LinkObserver>,
    counters: Arc<Counters>,
    faults: Option<Arc<Faults>>,
    security: Option<Arc<Security>>,
    // The last logged problem with a certificate.
    refusal: Option<String>,
    rng: Rng,
    // The last reported state.
    up: Rc<Cell<Option<bool>>>,
    published: RefCell<Option<Arc<LinkState>>>,
    // The ends of the last connection.
    endpoints: Option<Endpoints>,
    // The round trip of Hello. Its backoff applies to attempts to connect.
    hello_time: RefCell<DelayEstimate>,
    prober: RefCell<Prober>,
    // Signals that the peer has sent something on the connection.
    responded: Notify,
}

/// A new TCP connection.
struct Dialled {
    stream: TcpStream,
    // The round trip of TCP's handshake, in which the peer's process takes no part.
    connect_time: Span,
}

/// A connection after its handshake, which carries no frames yet.
struct OpenedConnection {
    stream: TcpStream,
    connect_time: Span,
    version: u8,
    // Both `None` without TLS.
    records: Option<Box<RecordLayer>>,
    certificate: Option<VerifiedIdentity>,
}

/// The reason why a link is down.
#[derive(Debug, thiserror::Error)]
enum LinkError {
    #[error("{0}")]
    Io(#[from] std::io::Error),
    #[error("no response")]
    ConnectTimeout,
    #[error("no response to Hello")]
    HandshakeTimeout,
    #[error("the connection went silent, and was replaced")]
    Replaced,
    #[error("{0}")]
    Read(#[from] ReadError),
    #[error("wrong node: {0}")]
    WrongPeer(String),
    #[error("{0}")]
    Certificate(String),
    #[error("disconnected by fault injection")]
    Cut,
}

impl LinkError {
    fn is_about_certificate(&self) -> bool {
        match self {
            LinkError::Io(error) | LinkError::Read(ReadError::Io(error)) => drachma_tls::is_about_certificate(error),
            // A peer also calls a node a stranger if it has not heard of its joining yet. Only the text differs.
            LinkError::Read(ReadError::Goodbye(reason)) => {
                reason.refusal == ConnectionRefusal::Stranger && reason.text.contains("certificate")
            }
            LinkError::Certificate(_) => true,
            _ => false,
        }
    }

    /// The explanation, if one side does not accept the other's identity.
    fn refusal(&self) -> Option<String> {
        match self {
            LinkError::Io(error) | LinkError::Read(ReadError::Io(error)) => drachma_tls::explain(error),
            LinkError::Read(ReadError::Goodbye(reason))
                if matches!(reason.refusal, ConnectionRefusal::Stranger | ConnectionRefusal::Removed) =>
            {
                Some(reason.text.clone())
            }
            LinkError::Certificate(why) => Some(why.clone()),
            _ => None,
        }
    }
}

/// Reads a connection that is no longer used until the peer closes it. Closing it with unread bytes would reset it, and
/// lose the frames that are still on their way.
async fn drain(socket: Option<OwnedReadHalf>) -> Infallible {
    if let Some(mut socket) = socket {
        while let Ok(1..) = socket.read(&mut [0; 64]).await {}
    }
    std::future::pending().await
}

impl Link {
    async fn run(mut self) {
        let mut pause = SHORTEST_PAUSE;
        loop {
            let begun = Instant::now();
            let Err(error) = self.connect_and_run().await;
            self.close(&error);
            self.on_goodbye(&error).await;
            if begun.elapsed() >= STABLE_AFTER {
                pause = SHORTEST_PAUSE;
            }

            // Exponential backoff with jitter, so that nodes that lost each other together do not reconnect
            // together.
            let half = u64::try_from(pause.as_micros() / 2).unwrap_or(u64::MAX);
            let wait = Duration::from_micros(half + self.rng.below(half + 1));
            let peer_has_called = timeout(wait, self.reconnect.changed()).await.is_ok();
            pause = if peer_has_called { SHORTEST_PAUSE } else { (pause * 2).min(LONGEST_PAUSE) };
            if peer_has_called {
                // The peer may disconnect again at once, so always pause at least this long.
                sleep(SHORTEST_PAUSE / 4).await;
            }
        }
    }

    fn close(&mut self, error: &LinkError) {
        self.outbox.detach();
        if self.up.get() == Some(true) {
            self.counters.links_lost.increment();
        }
        self.report(Some(error));
    }

    async fn on_goodbye(&self, error: &LinkError) {
        let LinkError::Read(ReadError::Goodbye(reason)) = error else { return };
        let map = self.identity.view.map();
        let has_joined = map.node(self.identity.node).is_some_and(|own| own.joined_with.is_some());
        match reason.refusal {
            ConnectionRefusal::Removed => self.observer.on_removed(self.node),
            ConnectionRefusal::Stranger if has_joined && self.observer.introduces_node() => {
                let result = timeout(duration(MAX_TIMEOUT), Box::pin(self.introduce(&map))).await;
                tracing::debug!(node = %self.identity.node, peer = %self.node, ?result, "introduction");
            }
            _ => {}
        }
    }

    async fn introduce(&self, map: &ClusterMap) -> Result<(), LinkError> {
        if let Some(security) = &self.security {
            let stream = self.dial().await?.stream;
            let credentials = security.credentials();
            match drachma_tls::connect(stream, &credentials, Some(self.node), Purpose::Peer).await {
                Ok((stream, certificate)) => {
                    self.check_certificate(security, &certificate)?;
                    return self.send_map(stream, map).await;
                }
                Err(error) if security.allows_plain && drachma_tls::is_plain(&error) => {}
                Err(error) => return Err(error.into()),
            }
        }
        self.send_map(self.dial().await?.stream, map).await
    }

    async fn send_map(&self, stream: impl AsyncRead + AsyncWrite, map: &ClusterMap) -> Result<(), LinkError> {
        let hello = Hello { caller: Caller::Operator, ..self.identity.hello() };
        let mut greeted = greet(tokio::io::split(stream), &hello, LIMIT_HELLO).await?;
        self.identity.check_welcome(self.node, &greeted.welcome).map_err(LinkError::WrongPeer)?;
        let mut out = Vec::new();
        frame::encode(&mut out, greeted.welcome.version, FrameKind::Cluster, 0, map);
        greeted.writer.write_all(&out).await?;
        Ok(greeted.writer.shutdown().await?)
    }

    // Connects, and returns when the connection, or its last replacement, has ended.
    async fn connect_and_run(&mut self) -> Result<Infallible, LinkError> {
        // Boxed, because a handshake is large and rare.
        let mut opened = Box::pin(self.connect()).await?;
        let mut retired = None;
        self.counters.links_made.increment();
        loop {
            let ends = opened.stream.local_addr().ok().zip(opened.stream.peer_addr().ok());
            self.endpoints = ends.map(|(local, remote)| Endpoints { local, remote });
            let (mut socket, writer) = opened.stream.into_split();
            self.outbox.attach(writer, opened.records);
            self.outbox.set_version(opened.version);
            self.prober.get_mut().on_connected(opened.connect_time, self.hello_time.get_mut().upper_bound());
            // Before any other frame, because it tells the peer which pauses are normal.
            self.send_probe();
            self.report(None);
            opened = tokio::select! {
                biased;
                Err(error) = self.read(&mut socket) => return Err(error.into()),
                () = self.write() => return Err(ReadError::Closed.into()),
                Err(error) = self.watch_certificate(opened.certificate) => return Err(error),
                never = drain(retired.take()) => match never {},
                renewal = self.renew_if_rerouted() => {
                    retired = Some(socket);
                    renewal
                }
                replacement = self.replace_if_silent() => {
                    let replacement = replacement?;
                    self.prober.get_mut().on_replaced();
                    // Frames were lost, and another process may run there now.
                    self.close(&LinkError::Replaced);
                    self.counters.links_made.increment();
                    replacement
                }
            };
        }
    }

    // Returns another connection if the route has become much longer, as soon as this one is idle.
    async fn renew_if_rerouted(&self) -> OpenedConnection {
        let mut pause = FIRST_ROUTE_PAUSE;
        loop {
            while !self.prober.borrow().suspects_longer_route() {
                pause = FIRST_ROUTE_PAUSE;
                self.responded.notified().await;
            }
            match Box::pin(self.connect()).await {
                Ok(opened) if self.prober.borrow().is_much_longer(opened.connect_time) => {
                    self.await_idle().await;
                    tracing::debug!(node = %self.identity.node, peer = %self.node, "link renewed for a longer route");
                    return opened;
                }
                Ok(_) | Err(_) => {}
            }
            sleep(pause).await;
            pause = (pause * 2).min(LONGEST_ROUTE_PAUSE);
        }
    }

    // Waits for an echo while no frame is waiting. It shows that nothing was lost, and leaves little to be overtaken.
    async fn await_idle(&self) {
        let expects_echo = || self.prober.borrow().silent_at().is_some();
        loop {
            if !expects_echo() {
                self.send_probe();
            }
            self.responded.notified().await;
            if !expects_echo() && self.outbox.waiting() == 0 {
                return;
            }
        }
    }

    // Returns another connection if this one goes silent, or fails if the peer then proves unreachable.
    async fn replace_if_silent(&self) -> Result<OpenedConnection, LinkError> {
        loop {
            self.probe_until_silent().await;
            self.publish(LinkHealth::Silent, None);
            let replacement = async {
                loop {
                    match Box::pin(self.connect()).await {
                        // The peer's process hangs, and will read the old connection when it continues.
                        Err(LinkError::HandshakeTimeout) => {}
                        result => return result,
                    }
                }
            };
            tokio::select! {
                biased;
                () = self.responded.notified() => self.publish(LinkHealth::Responding, None),
                result = replacement => return result,
            }
        }
    }

    async fn probe_until_silent(&self) {
        let clock = self.links.clock;
        let mut probed = self.outbox.progress();
        loop {
            let now = clock.now();
            let next_check = now + PROBE_INTERVAL;
            let silent_at = self.prober.borrow().silent_at();
            match silent_at {
                Some(at) if at <= now => return,
                None if self.outbox.progress() != probed => {
                    self.send_probe();
                    probed = self.outbox.progress();
                }
                _ => {}
            }
            sleep_until(clock.instant(silent_at.map_or(next_check, |at| at.min(next_check))).into()).await;
        }
    }

    fn send_probe(&self) {
        let round_trip = self.prober.borrow_mut().on_sent(self.links.clock.now());
        let version = self.outbox.version();
        self.outbox.append(LIMIT_HELLO, |out| frame::encode(out, version, FrameKind::Probe, 0, &round_trip));
        self.outbox.flush();
    }

    async fn connect(&self) -> Result<OpenedConnection, LinkError> {
        if self.faults.as_ref().is_some_and(|faults| faults.is_cut(self.node)) {
            return Err(LinkError::Cut);
        }
        let result = match self.connect_with(self.security.as_deref()).await {
            // The peer has not switched to TLS yet.
            Err(LinkError::Io(error))
                if self.security.as_ref().is_some_and(|security| security.allows_plain)
                    && drachma_tls::is_plain(&error) =>
            {
                self.connect_with(None).await
            }
            result => result,
        };
        match result {
            Err(LinkError::ConnectTimeout | LinkError::HandshakeTimeout) => self.hello_time.borrow_mut().back_off(),
            _ => self.hello_time.borrow_mut().end_backoff(),
        }
        result
    }

    async fn connect_with(&self, security: Option<&Security>) -> Result<OpenedConnection, LinkError> {
        let Dialled { stream, connect_time } = self.dial().await?;
        // TLS and Hello each take a round trip, as connecting did.
        let limit = self.connect_timeout().max(4 * duration(connect_time));
        timeout(limit, self.handshake(stream, connect_time, security)).await.map_err(|_| LinkError::HandshakeTimeout)?
    }

    fn connect_timeout(&self) -> Duration {
        duration(self.hello_time.borrow().timeout(MIN_CONNECT_TIMEOUT))
    }

    async fn dial(&self) -> Result<Dialled, LinkError> {
        let clock = self.links.clock;
        let limit = self.connect_timeout();
        let first_result = async {
            let addresses = self.resolver.resolve(&self.address).await?;
            let mut connects = JoinSet::new();
            for index in 0..CONNECTS_PER_ATTEMPT {
                let addresses = addresses.clone();
                connects.spawn(async move {
                    if index > 0 {
                        sleep(limit / CONNECTS_PER_ATTEMPT * index).await;
                    }
                    let begun = clock.now();
                    let connected = TcpStream::connect(&addresses[..]).await;
                    connected.map(|stream| Dialled { stream, connect_time: clock.now().since(begun) })
                });
            }
            connects.join_next().await.expect("there is at least one")?
        };
        let dialled = timeout(limit, first_result).await.map_err(|_| LinkError::ConnectTimeout)??;
        super::configure_socket(&dialled.stream)?;
        rustix::net::sockopt::set_tcp_user_timeout(&dialled.stream, TCP_USER_TIMEOUT_MILLIS)
            .map_err(std::io::Error::from)?;
        Ok(dialled)
    }

    async fn handshake(
        &self,
        mut stream: TcpStream,
        connect_time: Span,
        security: Option<&Security>,
    ) -> Result<OpenedConnection, LinkError> {
        let Some(security) = security else {
            let version = self.greet(&mut stream).await?;
            return Ok(OpenedConnection { stream, connect_time, version, records: None, certificate: None });
        };
        let credentials = security.credentials();
        let (mut stream, certificate) =
            drachma_tls::connect(stream, &credentials, Some(self.node), Purpose::Peer).await?;
        self.check_certificate(security, &certificate)?;
        let version = self.greet(&mut stream).await?;
        let (stream, connection) = stream.into_inner();
        let records = Some(Box::new(RecordLayer::new(connection)));
        Ok(OpenedConnection { stream, connect_time, version, records, certificate: Some(certificate) })
    }

    // Returns the version of the protocol that was agreed on.
    async fn greet(&self, stream: impl AsyncRead + AsyncWrite) -> Result<u8, LinkError> {
        let sent = self.links.clock.now();
        let welcome = greet(tokio::io::split(stream), &self.identity.hello(), LIMIT_HELLO).await?.welcome;
        self.identity.check_welcome(self.node, &welcome).map_err(LinkError::WrongPeer)?;
        if let Some(faults) = &self.faults {
            // The handshake bypasses the delay line, but the link's first timeouts derive from it.
            sleep(2 * faults.latency(self.node)).await;
        }
        self.hello_time.borrow_mut().record(self.links.clock.now().since(sent));
        Ok(welcome.version)
    }

    fn check_certificate(&self, security: &Security, certificate: &VerifiedIdentity) -> Result<(), LinkError> {
        match security.identify(certificate).map_err(LinkError::Certificate)? {
            Principal::Node(node) if node == self.node => Ok(()),
            _ => Err(LinkError::Certificate(format!("the certificate is not that of {}", self.node))),
        }
    }

    // Fails when the peer's certificate loses its access, so that a revoked node gets no more data.
    async fn watch_certificate(&self, certificate: Option<VerifiedIdentity>) -> Result<(), LinkError> {
        let Some((security, certificate)) = self.security.as_ref().zip(certificate) else { return Ok(()) };
        let mut changes = security.changes();
        changes.mark_changed();
        while changes.changed().await.is_ok() {
            self.check_certificate(security, &certificate)?;
        }
        Ok(())
    }

    // Writes what the socket did not accept at once, until it fails.
    async fn write(&self) {
        while !self.outbox.has_failed() {
            tokio::select! {
                biased;
                () = self.outbox.changed() => {}
                () = self.outbox.writable(), if self.outbox.is_stuck() => {
                    self.outbox.flush();
                }
            }
        }
    }

    // Handles the peer's echoes and reports, until it sends a Goodbye or the connection ends.
    async fn read(&self, socket: &mut OwnedReadHalf) -> Result<Infallible, ReadError> {
        let mut codec = FrameCodec::new(LIMIT_HELLO);
        let mut received = BytesMut::new();
        let mut buffer = [0; 512];
        while let count @ 1.. = socket.read(&mut buffer).await? {
            let mut plain = Vec::new();
            match self.outbox.records() {
                Some(mut records) => records.open(&buffer[..count], &mut plain)?,
                None => plain.extend_from_slice(&buffer[..count]),
            }
            received.extend_from_slice(&plain);
            while let Some(frame) = codec.decode(&mut received)? {
                self.on_frame(&frame)?;
            }
        }
        Err(ReadError::Closed)
    }

    fn on_frame(&self, frame: &ReceivedFrame) -> Result<(), ReadError> {
        let now = self.links.clock.now();
        match frame.kind {
            FrameKind::Probe => self.prober.borrow_mut().on_echo(now),
            FrameKind::Backlog => {
                let since = now - frame.value::<Span>()?;
                self.prober.borrow_mut().on_backlog(now);
                self.observer.on_backlog(Backlog { node: self.node, direction: Direction::Outbound, since });
            }
            _ => return Err(frame.unexpected()),
        }
        self.responded.notify_waiters();
        Ok(())
    }

    fn publish(&self, health: LinkHealth, refusal: Option<String>) {
        let mut published = self.published.borrow_mut();
        let lost_before = published.as_ref().and_then(|state| state.lost_since);
        let lost_since = (health != LinkHealth::Responding).then(|| lost_before.unwrap_or_else(Instant::now));
        let is_up = health != LinkHealth::Down;
        let endpoints = self.endpoints.filter(|_| is_up);
        let state = LinkState { peer: self.node, is_up, endpoints, refusal, lost_since };
        if published.as_deref() != Some(&state) {
            *published = Some(self.links.reachability.publish(state));
        }
    }

    // Reports the link as down because of `error`, or else as up.
    fn report(&mut self, error: Option<&LinkError>) {
        let up = error.is_none();
        // A link that is already down would otherwise hide why it stays down.
        let refusal = error.and_then(LinkError::refusal);
        if refusal.is_some() && refusal != self.refusal {
            tracing::warn!(node = %self.identity.node, peer = %self.node, why = refusal, "link refused");
        }
        self.refusal = refusal;
        self.links.flush_pending(self.node);
        let refusal = self.refusal.clone().filter(|_| error.is_some_and(LinkError::is_about_certificate));
        self.publish(error.map_or(LinkHealth::Responding, |_| LinkHealth::Down), refusal);
        let before = self.up.replace(Some(up));
        // An on-demand link counts as up from the start, so its first connection is not reported.
        if before == Some(up) || (up && before.is_none() && !self.is_watched) {
            return;
        }
        let node = self.identity.node;
        let peer = self.node;
        // A link that stays down becomes a problem of the node, and only this line has the reason.
        match error {
            Some(_) if self.refusal.is_some() => {}
            Some(why) => tracing::info!(%node, %peer, address = self.address, %why, "link down"),
            None => tracing::debug!(%node, %peer, "link up"),
        }
        self.observer.on_link(self.node, up);
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::{GroupId, Slot};
    use drachma_protocol::message::PaxosMessage;
    use drachma_protocol::message::address::RoleKind;
    use drachma_protocol::message::paxos::FetchChosen;

    use super::*;

    /// The writes to a peer after each of `groups` groups has had two handler runs: at once, and in the end.
    async fn writes(groups: u16) -> (u64, u64) {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let (_input, output) = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap().into_split();
        let links = Rc::new(Links::new(IDLE_BUFFER_BYTES, ReconnectSignal::default(), Arc::default()));
        let outbox = Rc::new(Outbox::new(IDLE_BUFFER_BYTES));
        outbox.attach(output, None);
        outbox.set_version(frame::NEWEST);
        let (address, up, is_used) = Default::default();
        let peer = Peer { address, outbox: outbox.clone(), up, is_used, _task: CancellationToken::new().drop_guard() };
        links.peers.borrow_mut().insert(NodeId(2), peer);
        links.set_group_count(groups.into());
        let message = Message::Paxos(PaxosMessage::FetchChosen(FetchChosen { from: Slot(0), mark: None, bytes: 0 }));
        for group in (1..=groups).chain(1..=groups).map(GroupId) {
            let [from, to] = [1, 2].map(|node| Address { node: NodeId(node), group, role: RoleKind::Replica });
            links.send(from, to, &message);
            links.flush_soon();
        }
        let at_once = outbox.progress();
        while links.is_flush_due.get() {
            tokio::task::yield_now().await;
        }
        assert_eq!(outbox.waiting(), 0);
        (at_once, outbox.progress())
    }

    fn state(peer: u16, is_up: bool, refusal: Option<String>) -> LinkState {
        LinkState { peer: NodeId(peer), is_up, endpoints: None, refusal, lost_since: (!is_up).then(Instant::now) }
    }

    #[test]
    fn the_first_link_that_responds_ends_an_isolation() {
        let reachability = Reachability::default();
        reachability.is_isolated.store(true, Ordering::Relaxed);
        let _down = reachability.publish(state(2, false, None));
        assert!(reachability.is_isolated.load(Ordering::Relaxed));
        let _up = reachability.publish(state(3, true, None));
        assert!(!reachability.is_isolated.load(Ordering::Relaxed));
        assert_eq!(reachability.lost_for(Duration::ZERO), BTreeSet::from([NodeId(2)]));
        assert_eq!(reachability.lost_for(Duration::MAX), BTreeSet::new());
    }

    #[test]
    fn a_peer_is_reachable_while_all_open_links_to_it_are_up() {
        let reachability = Reachability::default();
        let broken = [2, 3].map(|peer| reachability.publish(state(peer, false, None)));
        let _intact = reachability.publish(state(2, true, None));
        assert_eq!(reachability.peers(), [(NodeId(2), false), (NodeId(3), false)]);
        drop(broken);
        assert_eq!(reachability.peers(), [(NodeId(2), true)]);

        let _opened = reachability.publish(state(4, true, None));
        assert_eq!(reachability.states.lock().unwrap().len(), 2, "closed links take no memory");
    }

    #[test]
    fn a_node_is_only_shut_out_if_a_certificate_is_refused_and_no_peer_is_left() {
        let reachability = Reachability::default();
        let _dead = reachability.publish(state(2, false, None));
        assert!(!reachability.is_shut_out());
        let _refused = reachability.publish(state(3, false, Some("another CA".to_owned())));
        assert!(reachability.is_shut_out());
        let _intact = reachability.publish(state(4, true, None));
        assert!(!reachability.is_shut_out());
    }

    #[test]
    fn groups_that_share_a_link_share_its_writes_and_a_single_one_never_waits() {
        actix_rt::System::new().block_on(async { assert_eq!([writes(1).await, writes(3).await], [(2, 2), (0, 1)]) });
    }
}
