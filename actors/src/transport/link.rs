//! Connections that this node opens to its peers: one per peer and thread, reopened whenever it fails.
//!
//! A link only sends messages; those of the peer arrive on the link that it opens itself. Frames for a link that is
//! down or full are dropped and counted. The protocols resend them, and nothing here ever blocks. A link reports when
//! it goes up and down, because a broken connection is the first sign that the peer's process has died.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use drachma_framing::{FrameCodec, ReadError, greet};
use drachma_protocol::ids::NodeId;
use drachma_protocol::message::address::Address;
use drachma_protocol::message::faults::FailpointStep;
use drachma_protocol::message::hello::Refusal;
use drachma_protocol::message::{Message, peer};
use drachma_protocol::rng::Rng;
use drachma_protocol::wire::frame::{LIMIT_HELLO, LIMIT_PEER};
use drachma_tls::{Principal, Proof, Purpose, Records};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedReadHalf;
use tokio::sync::Notify;
use tokio_util::codec::Decoder;

use super::faults::{FaultInjector, Faults, spring};
use super::hello::Identity;
use super::writer::Outbox;
use crate::counters::Counters;
use crate::security::Security;
use crate::tasks::Tasks;

/// Bytes of memory that an idle link keeps.
const KEEP: usize = 64 * 1024;
/// The shortest and the longest pause between attempts.
const SHORTEST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);
/// Timeout for connecting and for the handshake.
const PATIENCE: Duration = Duration::from_secs(2);
/// After a connection that lived this long, the next attempt follows without a pause.
const GOOD: Duration = Duration::from_secs(1);
/// Time in milliseconds after which unacknowledged bytes break the connection. By itself, the operating system would
/// retry for a quarter of an hour, and after a partition of a minute wait for another minute.
const SILENCE_MILLIS: u32 = 5_000;

/// The links of one thread.
pub(crate) struct Links {
    budget: usize,
    peers: BTreeMap<NodeId, Peer>,
    // Links with data to flush.
    dirty: RefCell<Vec<NodeId>>,
    counters: Arc<Counters>,
    injector: Option<FaultInjector>,
    security: Option<Arc<Security>>,
}

struct Peer {
    address: String,
    outbox: Rc<Outbox>,
    called: Arc<Notify>,
}

impl Links {
    /// Links to `peers`, except for this node, all of them down. `budget` is the maximum number of bytes that wait for
    /// each.
    pub(crate) fn new(own: NodeId, peers: &[(NodeId, String)], budget: usize, counters: Arc<Counters>) -> Links {
        let peer = |address: &String| Peer {
            address: address.clone(),
            outbox: Rc::new(Outbox::new(KEEP)),
            called: Arc::new(Notify::new()),
        };
        let others = peers.iter().filter(|(node, _)| *node != own);
        let peers = others.map(|(node, address)| (*node, peer(address))).collect();
        Links { budget, peers, dirty: RefCell::default(), counters, injector: None, security: None }
    }

    /// The same links with fault injection.
    pub(crate) fn with_faults(self, faults: Option<Arc<Faults>>, seed: u64) -> Links {
        let budget = self.budget;
        Links { injector: faults.map(|faults| FaultInjector::new(faults, seed, budget)), ..self }
    }

    /// The same links with TLS.
    pub(crate) fn with_security(self, security: Option<Arc<Security>>) -> Links {
        Links { security, ..self }
    }

    /// Appends a message to the outbox of its node.
    pub(crate) fn send(&self, from: Address, to: Address, message: &Message) {
        let Some(peer) = self.peers.get(&to.node) else {
            return self.counters.link_down_dropped.bump();
        };
        if !peer.outbox.is_attached() {
            return self.counters.link_down_dropped.bump();
        }
        if peer.outbox.waiting() >= self.budget {
            return self.counters.link_full_dropped.bump();
        }
        let version = peer.outbox.version();
        match &self.injector {
            None => self.append(peer, from, to, message),
            Some(injector) => {
                let trap = FailpointStep::of(message).and_then(|step| injector.faults.trap_at(step));
                trap.filter(|trap| trap.before).into_iter().for_each(spring);
                if !injector.takes(to.node, &peer.outbox, |out| peer::encode(out, version, from, to, message)) {
                    self.append(peer, from, to, message);
                }
                if let Some(trap) = trap.filter(|trap| !trap.before) {
                    self.flush();
                    spring(trap);
                }
            }
        }
    }

    fn append(&self, peer: &Peer, from: Address, to: Address, message: &Message) {
        let version = peer.outbox.version();
        let added = peer.outbox.append(LIMIT_PEER, |out| peer::encode(out, version, from, to, message));
        if added > LIMIT_PEER {
            self.counters.link_oversized_dropped.bump();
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
            if let Some(peer) = self.peers.get(&node) {
                peer.outbox.flush();
            }
        }
    }

    /// Wake up the links to a peer when it connects, because it is then reachable, too.
    pub(crate) fn bells(&self) -> Vec<(NodeId, Arc<Notify>)> {
        self.peers.iter().map(|(node, peer)| (*node, peer.called.clone())).collect()
    }

    /// Connects, and reconnects whenever a link fails, until the node stops. Calls `tell` when a link goes up or down.
    pub(crate) fn start(&self, identity: &Rc<Identity>, seed: u64, tell: &Rc<dyn Fn(NodeId, bool)>, tasks: &Tasks) {
        let mut rng = Rng::new(seed);
        for (node, peer) in &self.peers {
            let link = Link {
                identity: identity.clone(),
                node: *node,
                address: peer.address.clone(),
                outbox: peer.outbox.clone(),
                called: peer.called.clone(),
                tell: tell.clone(),
                counters: self.counters.clone(),
                faults: self.injector.as_ref().map(|injector| injector.faults.clone()),
                security: self.security.clone(),
                refusal: None,
                rng: rng.fork(),
                up: None,
            };
            tasks.spawn(link.run());
        }
    }
}

struct Link {
    identity: Rc<Identity>,
    node: NodeId,
    address: String,
    outbox: Rc<Outbox>,
    called: Arc<Notify>,
    tell: Rc<dyn Fn(NodeId, bool)>,
    counters: Arc<Counters>,
    faults: Option<Arc<Faults>>,
    security: Option<Arc<Security>>,
    // The last logged problem with a certificate.
    refusal: Option<String>,
    rng: Rng,
    // The last reported state.
    up: Option<bool>,
}

/// The receiving side of a link, and the peer's certificate if it uses TLS.
type Connected = (OwnedReadHalf, Option<Proof>);

/// The reason why a link is down.
#[derive(Debug, thiserror::Error)]
enum LinkError {
    #[error("{0}")]
    Io(#[from] std::io::Error),
    #[error("no response")]
    Late(#[from] tokio::time::error::Elapsed),
    #[error("{0}")]
    Read(#[from] ReadError),
    #[error("wrong node: {0}")]
    Wrong(String),
    #[error("{0}")]
    Certificate(String),
    #[error("disconnected by fault injection")]
    Cut,
}

impl LinkError {
    /// The explanation, if one side does not accept the other's identity.
    fn refusal(&self) -> Option<String> {
        match self {
            LinkError::Io(error) | LinkError::Read(ReadError::Io(error)) => drachma_tls::explain(error),
            LinkError::Read(ReadError::Goodbye(word)) if word.refusal == Refusal::Stranger => Some(word.text.clone()),
            LinkError::Certificate(why) => Some(why.clone()),
            _ => None,
        }
    }
}

impl Link {
    async fn run(mut self) {
        let mut pause = SHORTEST_PAUSE;
        loop {
            let begun = Instant::now();
            let error = self.live().await;
            self.outbox.detach();
            if self.up == Some(true) {
                self.counters.links_lost.bump();
            }
            self.report(false, Some(&error));
            if begun.elapsed() >= GOOD {
                pause = SHORTEST_PAUSE;
            }
            // Between half of it and all of it, so that nodes that lost each other at the same time do not reconnect at
            // the same time.
            let half = u64::try_from(pause.as_micros() / 2).unwrap_or(u64::MAX);
            let wait = Duration::from_micros(half + self.rng.below(half + 1));
            let rung = tokio::time::timeout(wait, self.called.notified()).await.is_ok();
            pause = if rung { SHORTEST_PAUSE } else { (pause * 2).min(LONGEST_PAUSE) };
            if rung {
                // The peer may disconnect again at once, so always pause at least this long.
                tokio::time::sleep(SHORTEST_PAUSE / 4).await;
            }
        }
    }

    // Connects, and returns when the connection has ended.
    async fn live(&mut self) -> LinkError {
        // Boxed, because a handshake is large and rare.
        let (mut socket, proof) = match tokio::time::timeout(PATIENCE, Box::pin(self.connect())).await {
            Ok(Ok(connected)) => connected,
            Ok(Err(error)) => return error,
            Err(late) => return late.into(),
        };
        self.counters.links_made.bump();
        self.report(true, None);
        tokio::select! {
            biased;
            Err(error) = self.last_word(&mut socket) => error.into(),
            () = self.write() => ReadError::Closed.into(),
            Err(error) = self.watch(proof) => error,
        }
    }

    async fn connect(&self) -> Result<Connected, LinkError> {
        if self.faults.as_ref().is_some_and(|faults| faults.cut(self.node)) {
            return Err(LinkError::Cut);
        }
        if let Some(security) = &self.security {
            match self.connect_tls(security).await {
                // The peer has not changed over yet.
                Err(LinkError::Io(error)) if security.allows_plain && drachma_tls::is_plain(&error) => {}
                connected => return connected,
            }
        }
        let mut stream = self.dial().await?;
        self.greet(&mut stream).await?;
        Ok((self.attach(stream, None), None))
    }

    async fn connect_tls(&self, security: &Security) -> Result<Connected, LinkError> {
        let (stream, credentials) = (self.dial().await?, security.credentials());
        let (mut stream, proof) = drachma_tls::connect(stream, &credentials, Some(self.node), Purpose::Peer).await?;
        self.check(security, &proof)?;
        self.greet(&mut stream).await?;
        let (stream, connection) = stream.into_inner();
        Ok((self.attach(stream, Some(Box::new(Records::new(connection)))), Some(proof)))
    }

    async fn dial(&self) -> std::io::Result<TcpStream> {
        let stream = TcpStream::connect(&self.address).await?;
        super::prepare(&stream)?;
        rustix::net::sockopt::set_tcp_user_timeout(&stream, SILENCE_MILLIS)?;
        Ok(stream)
    }

    async fn greet(&self, stream: impl AsyncRead + AsyncWrite) -> Result<(), LinkError> {
        let welcome = greet(tokio::io::split(stream), &self.identity.hello(), LIMIT_HELLO).await?.welcome;
        self.identity.judge_welcome(self.node, &welcome).map_err(LinkError::Wrong)?;
        self.outbox.agree(welcome.version);
        Ok(())
    }

    fn attach(&self, stream: TcpStream, records: Option<Box<Records>>) -> OwnedReadHalf {
        let (reader, writer) = stream.into_split();
        self.outbox.attach(writer, records);
        reader
    }

    fn check(&self, security: &Security, proof: &Proof) -> Result<(), LinkError> {
        match security.identify(proof).map_err(LinkError::Certificate)? {
            Principal::Node(node) if node == self.node => Ok(()),
            _ => Err(LinkError::Certificate(format!("the certificate is not that of {}", self.node))),
        }
    }

    // Fails when the peer's certificate loses its access, so that a revoked node gets no more data.
    async fn watch(&self, proof: Option<Proof>) -> Result<(), LinkError> {
        let Some((security, proof)) = self.security.as_ref().zip(proof) else { return Ok(()) };
        let mut changes = security.changes();
        changes.mark_changed();
        while changes.changed().await.is_ok() {
            self.check(security, &proof)?;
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

    // The peer only ever sends a Goodbye on this connection, so this waits for its end.
    async fn last_word(&self, socket: &mut OwnedReadHalf) -> Result<std::convert::Infallible, ReadError> {
        let (mut codec, mut received, mut buffer) = (FrameCodec::new(LIMIT_HELLO), BytesMut::new(), [0; 512]);
        while let count @ 1.. = socket.read(&mut buffer).await? {
            let mut plain = Vec::new();
            match self.outbox.records() {
                Some(mut records) => records.open(&buffer[..count], &mut plain)?,
                None => plain.extend_from_slice(&buffer[..count]),
            }
            received.extend_from_slice(&plain);
            if let Some(frame) = codec.decode(&mut received)? {
                return Err(frame.unexpected());
            }
        }
        Err(ReadError::Closed)
    }

    fn report(&mut self, up: bool, error: Option<&LinkError>) {
        // A link that is already down would otherwise hide why it stays down.
        let refusal = error.and_then(LinkError::refusal);
        if refusal.is_some() && refusal != self.refusal {
            tracing::warn!(node = %self.identity.node, peer = %self.node, why = refusal, "link refused");
        }
        self.refusal = refusal;
        if self.up == Some(up) {
            return;
        }
        self.up = Some(up);
        let why = error.map(ToString::to_string).unwrap_or_default();
        tracing::info!(node = %self.identity.node, peer = %self.node, up, why, "link");
        (self.tell)(self.node, up);
    }
}
