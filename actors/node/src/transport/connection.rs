//! An inbound connection: first Hello, then a peer's messages or a client's requests.
//!
//! There is one task per connection. It reads when there is data and capacity for it, decodes all complete frames of
//! one read, and passes them on together. It writes what the socket did not accept at once. It enforces three
//! deadlines: for Hello, for the rest of a frame, and for unread responses. Invalid input ends the connection with a
//! typed error. On a peer's connection it also echoes probes, and reports a backlog.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use drachma_actors::role::{Backlog, Direction, Input};
use drachma_framing::reader::{Assembler, FrameSink, READ_BYTES};
use drachma_protocol::ids::{NodeId, Origin};
use drachma_protocol::message::address::Address;
use drachma_protocol::message::client::{Call, Request};
use drachma_protocol::message::gossip::MapMessage;
use drachma_protocol::message::hello::{Caller, ConnectionRefusal, Goodbye, Hello};
use drachma_protocol::message::peer;
use drachma_protocol::time::{Span, Time};
use drachma_protocol::wire::codec::from_slice;
use drachma_protocol::wire::frame::{self, Frame, FrameError, FrameKind, LIMIT_CLIENT, LIMIT_HELLO, LIMIT_PEER};
use drachma_tls::RecordLayer;
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedReadHalf;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::backlog::BacklogWatch;
use super::client::{ClientResources, ConnectedClient, RequestAdmission, duplicate_correlation};
use super::delay_line::DelayLine;
use super::hello::{AdmittedCaller, goodbye};
use super::owner::OwnerUsage;
use super::slots::ConnectionSlot;
use super::{ServerState, admission, tunnel};

/// How often a connection that is not being read searches for abandoned requests.
const EXPIRY_INTERVAL: Span = Span::from_millis(1_000);
/// Timeout for sending the final message and for its being read.
const LINGER: Duration = Duration::from_millis(500);
/// Maximum number of bytes discarded meanwhile. They must be read, because a reset would lose the final message.
const LINGER_BYTES: usize = 1024 * 1024;

#[derive(Debug)]
enum CloseReason {
    /// The other side closed it, or it failed.
    Disconnected,
    Frame(FrameError),
    /// With a final message.
    Goodbye(Goodbye),
    /// Without a final message.
    Silent,
    /// It continues as a tunnel to this node.
    Tunnel(NodeId),
}

impl From<FrameError> for CloseReason {
    fn from(error: FrameError) -> CloseReason {
        CloseReason::Frame(error)
    }
}

enum Remote {
    Unknown,
    Peer(NodeId),
    Client(Rc<ConnectedClient>),
}

/// Handles the frames of a connection.
struct FrameReceiver {
    server: Rc<ServerState>,
    slot: Rc<ConnectionSlot>,
    remote: Remote,
    // The messages of one read, which are passed on together.
    messages: Vec<PeerMessages>,
    requests: Vec<(Origin, Request)>,
    frames: u64,
    backlog: BacklogWatch,
}

struct PeerMessages {
    to: Address,
    inputs: Vec<Input>,
    bytes: usize,
}

/// A time in which the socket has accepted nothing.
#[derive(Clone, Copy)]
struct Stall {
    since: Time,
    // The outbox's progress at that time.
    progress: u64,
}

struct Connection {
    receiver: FrameReceiver,
    assembler: Assembler,
    // Bytes of the assembler that are counted in a budget.
    charged: usize,
    since: Time,
    // Since when the rest of a frame has been missing.
    partial_since: Option<Time>,
    stall: Option<Stall>,
    // A node that stops waits until every connection has sent its final message, but not until it was read.
    _open: TaskTrackerToken,
}

/// Serves a connection until it ends.
pub(crate) async fn serve(
    stream: TcpStream,
    records: Option<Box<RecordLayer>>,
    from: SocketAddr,
    slot: &Rc<ConnectionSlot>,
    server: Rc<ServerState>,
) {
    let node = server.identity.node;
    if let Err(error) = super::configure_socket(&stream) {
        tracing::debug!(%node, %from, %error, "cannot set a socket option");
    }
    let (mut socket, write) = stream.into_split();
    slot.outbox.attach(write, records);
    let stopping = server.tasks.stopping.clone();
    let mut connection = Connection::new(server, slot.clone());
    let end = tokio::select! {
        biased;
        end = connection.run_or_tunnel(&mut socket) => end,
        () = stopping.cancelled() => connection.shutdown_reason(),
    };
    tracing::debug!(%node, %from, ?end, "connection closed");
    // Boxed, so that open connections do not pay for its buffer.
    Box::pin(connection.close(&mut socket, end)).await;
}

impl Connection {
    fn new(server: Rc<ServerState>, slot: Rc<ConnectionSlot>) -> Connection {
        let since = server.clock.now();
        let _open = server.tasks.running.token();
        let receiver = FrameReceiver {
            server,
            slot,
            remote: Remote::Unknown,
            messages: Vec::new(),
            requests: Vec::new(),
            frames: 0,
            backlog: BacklogWatch::default(),
        };
        Connection {
            receiver,
            assembler: Assembler::default(),
            charged: 0,
            since,
            partial_since: None,
            stall: None,
            _open,
        }
    }

    async fn run_or_tunnel(&mut self, socket: &mut OwnedReadHalf) -> CloseReason {
        match self.run(socket).await {
            CloseReason::Tunnel(node) => {
                // Boxed, so that other connections do not pay for its state.
                let tunnel = Box::pin(tunnel::serve(&self.receiver.server, &self.receiver.slot, socket, node));
                tunnel.await.map_or_else(CloseReason::Goodbye, |()| CloseReason::Disconnected)
            }
            end => end,
        }
    }

    async fn run(&mut self, socket: &mut OwnedReadHalf) -> CloseReason {
        let server = self.receiver.server.clone();
        let outbox = self.receiver.slot.outbox.clone();
        // The Hello may have arrived with the end of the TLS handshake.
        if let Err(end) = self.receive(&[]) {
            return end;
        }
        loop {
            if let Some(end) = self.close_reason() {
                return end;
            }
            let should_read = self.should_read();
            let paused = self.receiver.usage().filter(|_| !should_read).cloned();
            let deadline = self.deadline(should_read).map(|at| server.clock.instant(at).into());
            let read = std::future::poll_fn(|cx| {
                server.scratch.poll_read(cx, socket, |bytes| match bytes {
                    [] => Err(CloseReason::Disconnected),
                    _ => self.receive(bytes).map(|()| bytes.len()),
                })
            });
            let wakeup = tokio::select! {
                biased;
                () = outbox.changed() => Wakeup::Changed,
                () = outbox.writable(), if outbox.is_stuck() => Wakeup::Writable,
                result = read, if should_read => Wakeup::Read(result),
                () = wait_for_capacity(paused) => Wakeup::Changed,
                () = until(deadline) => Wakeup::Deadline,
            };
            match wakeup {
                Wakeup::Changed => {}
                Wakeup::Writable => self.receiver.flush(),
                Wakeup::Read(Err(_)) => return CloseReason::Disconnected,
                Wakeup::Read(Ok(Err(end))) => return end,
                // There is more to read; first give other tasks a turn.
                Wakeup::Read(Ok(Ok(READ_BYTES))) => tokio::task::yield_now().await,
                Wakeup::Read(_) => {}
                Wakeup::Deadline => {
                    if let Some(end) = self.on_deadline() {
                        return end;
                    }
                }
            }
        }
    }

    fn close_reason(&self) -> Option<CloseReason> {
        if matches!(&self.receiver.remote, Remote::Client(client) if client.is_disconnected()) {
            return Some(CloseReason::Silent);
        }
        self.receiver.slot.outbox.has_failed().then_some(CloseReason::Disconnected)
    }

    // Tells clients that the node stops, so that they use another one. Peers only see that the connection ends.
    fn shutdown_reason(&self) -> CloseReason {
        match self.receiver.remote {
            Remote::Client(_) if self.receiver.slot.is_tunnel.get() => CloseReason::Silent,
            Remote::Client(_) => {
                CloseReason::Goodbye(goodbye(ConnectionRefusal::Stopping, "this node is shutting down"))
            }
            Remote::Unknown | Remote::Peer(_) => CloseReason::Silent,
        }
    }

    // A client with too many unanswered requests is not read, which creates back-pressure.
    fn should_read(&self) -> bool {
        !matches!(&self.receiver.remote, Remote::Client(client) if client.is_full())
    }

    fn receive(&mut self, bytes: &[u8]) -> Result<(), CloseReason> {
        if self.receiver.slot.certificate.is_none() {
            return self.receive_plain(bytes, 0);
        }
        let server = self.receiver.server.clone();
        let mut plain = server.decrypted.borrow_mut();
        plain.clear();
        let mut records = self.receiver.slot.outbox.records().ok_or(CloseReason::Disconnected)?;
        if let Err(error) = records.open(bytes, &mut plain) {
            server.counters.frames_malformed.increment();
            tracing::debug!(connection = self.receiver.slot.connection, %error, "invalid TLS record");
            return Err(CloseReason::Silent);
        }
        let sealed = records.held();
        let is_closed = records.is_closed();
        drop(records);
        self.receive_plain(&plain, sealed)?;
        if is_closed { Err(CloseReason::Disconnected) } else { Ok(()) }
    }

    // `sealed` is the size of an incomplete TLS record, which counts as part of an incomplete frame.
    fn receive_plain(&mut self, bytes: &[u8], sealed: usize) -> Result<(), CloseReason> {
        let frames = self.receiver.frames;
        let result = self.assembler.feed(bytes, &mut self.receiver);
        self.receiver.dispatch();
        let has_new_frames = self.receiver.frames > frames;
        if has_new_frames && matches!(self.receiver.remote, Remote::Peer(_)) {
            self.receiver.slot.touch(self.receiver.server.clock.now());
        }
        let held = self.assembler.buffered_bytes() + sealed;
        if held == 0 {
            self.partial_since = None;
            self.receiver.backlog.on_drained();
        } else {
            let now = self.receiver.server.clock.now();
            if self.partial_since.is_none() || has_new_frames {
                self.partial_since = Some(now);
            }
            if matches!(self.receiver.remote, Remote::Peer(_)) {
                self.receiver.backlog.on_partial_read(now);
                self.receiver.report_backlog(now);
            }
        }
        result.and_then(|()| self.charge(held))
    }

    // Counts the bytes of incomplete frames in the budget.
    fn charge(&mut self, held: usize) -> Result<(), CloseReason> {
        let Some(budget) = self.receiver.budget() else { return Ok(()) };
        let before = std::mem::replace(&mut self.charged, held);
        budget.release(before);
        let own = self.receiver.usage().map(|usage| {
            let other_frames = usage.partial_bytes.get() - before;
            usage.partial_bytes.set(other_frames + held);
            // Up to twice this frame is counted, so that the owner's large frames leave space for its small ones.
            other_frames + held.min(other_frames)
        });
        let has_space = budget.admits(&self.receiver.slot.grant.borrow(), own, held);
        budget.take(held);
        if !has_space {
            return Err(CloseReason::Goodbye(goodbye(
                ConnectionRefusal::Overloaded,
                "too many bytes of unfinished frames on this node",
            )));
        }
        Ok(())
    }

    fn deadline(&mut self, should_read: bool) -> Option<Time> {
        let limits = self.receiver.server.limits;
        let now = self.receiver.server.clock.now();
        let outbox = &self.receiver.slot.outbox;
        self.stall = outbox.is_stuck().then(|| match self.stall {
            Some(stall) if stall.progress == outbox.progress() => stall,
            _ => Stall { since: now, progress: outbox.progress() },
        });
        if !should_read {
            // A frame cannot be completed while reading is paused, so its timeout starts over.
            self.partial_since = self.partial_since.map(|_| now);
        }
        let hello = matches!(self.receiver.remote, Remote::Unknown).then(|| self.since + limits.hello);
        let frame = self.partial_since.map(|since| since + limits.frame);
        let unread = self.stall.map(|stall| stall.since + limits.unread);
        let expiry = (!should_read).then(|| now + EXPIRY_INTERVAL);
        [hello, frame, unread, expiry, self.receiver.backlog.deadline()].into_iter().flatten().min()
    }

    // Determines which deadline has passed.
    fn on_deadline(&mut self) -> Option<CloseReason> {
        let limits = self.receiver.server.limits;
        let now = self.receiver.server.clock.now();
        let counters = &self.receiver.server.counters;
        let passed = |since: Option<Time>, span: Span| since.is_some_and(|since| since + span <= now);
        if matches!(self.receiver.remote, Remote::Unknown) && passed(Some(self.since), limits.hello) {
            counters.handshakes_timed_out.increment();
            return Some(CloseReason::Goodbye(goodbye(ConnectionRefusal::Malformed, "timed out waiting for Hello")));
        }
        if passed(self.partial_since, limits.frame) {
            counters.frames_late.increment();
            return Some(CloseReason::Goodbye(goodbye(
                ConnectionRefusal::Malformed,
                "timed out waiting for the rest of a frame",
            )));
        }
        if passed(self.stall.map(|stall| stall.since), limits.unread) {
            match &self.receiver.remote {
                Remote::Client(client) => client.disconnect_stalled(),
                _ => return Some(CloseReason::Silent),
            }
        }
        if let Remote::Client(client) = &self.receiver.remote {
            client.expire_requests(now);
        }
        self.receiver.report_backlog(now);
        None
    }

    // Sends the final message, and gives it time to arrive: closing a connection with unread input resets it.
    async fn close(mut self, socket: &mut OwnedReadHalf, end: CloseReason) {
        let reason = match end {
            CloseReason::Disconnected | CloseReason::Silent | CloseReason::Tunnel(_) => return,
            CloseReason::Goodbye(reason) => reason,
            CloseReason::Frame(error) => self.receiver.refuse(error),
        };
        // Free its budget at once, because the final message only needs the socket.
        self.assembler = Assembler::default();
        let outbox = self.receiver.slot.outbox.clone();
        drop(self);
        outbox.append(LIMIT_HELLO, |out| frame::encode(out, frame::NEWEST, FrameKind::Goodbye, 0, &reason));
        let linger = async {
            outbox.flush();
            while outbox.is_stuck() && !outbox.has_failed() {
                outbox.writable().await;
                outbox.flush();
            }
            outbox.detach();
            let mut discarded = 0;
            let mut sink = [0; 4096];
            while discarded < LINGER_BYTES {
                match tokio::io::AsyncReadExt::read(socket, &mut sink).await {
                    Ok(count) if count > 0 => discarded += count,
                    _ => break,
                }
            }
        };
        let _ = tokio::time::timeout(LINGER, linger).await;
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        // Holding nothing exceeds no budget.
        let _ = self.charge(0);
        if let Remote::Client(client) = &self.receiver.remote {
            let server = &self.receiver.server;
            server.counters.clients_open.decrement();
            server.handler.on_client_gone(client.connection());
        }
    }
}

impl FrameSink for FrameReceiver {
    type Stop = CloseReason;

    fn limit(&self) -> usize {
        match self.remote {
            Remote::Unknown => LIMIT_HELLO,
            Remote::Peer(_) => LIMIT_PEER,
            Remote::Client(_) => LIMIT_CLIENT,
        }
    }

    fn on_frame(&mut self, frame: Frame<'_>) -> Result<(), CloseReason> {
        self.frames += 1;
        if !matches!(self.remote, Remote::Unknown) && !frame.has_version(self.slot.outbox.version()) {
            return Err(FrameError::Version.into());
        }
        match (&self.remote, frame.kind) {
            (Remote::Unknown, FrameKind::Hello) => self.on_hello(frame),
            (Remote::Peer(node), FrameKind::Paxos | FrameKind::Txn) => self.on_message(*node, frame),
            (Remote::Peer(_), FrameKind::Probe) => self.on_probe(frame),
            (Remote::Client(client), FrameKind::Request) => {
                let client = client.clone();
                self.on_request(&client, frame)
            }
            // Only right after Hello, so that no response is outstanding.
            (Remote::Client(_), FrameKind::Tunnel) if self.frames == 2 => {
                Err(CloseReason::Tunnel(from_slice(frame.body).map_err(FrameError::Body)?))
            }
            (
                Remote::Peer(node),
                FrameKind::Cluster
                | FrameKind::Digest
                | FrameKind::Report
                | FrameKind::Announcement
                | FrameKind::News
                | FrameKind::AccessWanted
                | FrameKind::AccessList,
            ) => decode_map_message(frame).map(|message| self.server.handler.on_map(Some(*node), &message)),
            (Remote::Client(_), FrameKind::Cluster) if admission::may_introduce(&self.server, &self.slot) => {
                let from = admission::certified_node(&self.server, &self.slot);
                decode_map_message(frame).map(|map| self.server.handler.on_map(from, &map))
            }
            (_, FrameKind::Goodbye) => Err(CloseReason::Disconnected),
            (_, kind) => Err(FrameError::Kind(kind as u16).into()),
        }
    }
}

impl FrameReceiver {
    fn on_hello(&mut self, frame: Frame<'_>) -> Result<(), CloseReason> {
        let server = self.server.clone();
        let hello: Hello = from_slice(frame.body).map_err(FrameError::Body)?;
        let (admitted, welcome) = admission::authenticate(&server, &self.slot, &hello).map_err(|reason| {
            server.counters.hello_refused.increment();
            if hello.caller == Caller::Peer && server.security.is_none() {
                tracing::info!(node = %server.identity.node, ?hello, why = reason.text, "rejected a connection");
            }
            CloseReason::Goodbye(reason)
        })?;
        if let (AdmittedCaller::Peer(node), Some(process)) = (admitted, hello.process) {
            admission::check_process(&server, node, process).map_err(CloseReason::Goodbye)?;
        }
        server.slots.admit(&self.slot, admitted, server.clock.now()).map_err(CloseReason::Goodbye)?;

        self.slot.outbox.set_version(welcome.version);
        self.slot.outbox.append(LIMIT_HELLO, |out| {
            frame::encode(out, frame::NEWEST, FrameKind::Welcome, frame.correlation, &welcome)
        });
        match admitted {
            AdmittedCaller::Peer(node) => {
                self.remote = Remote::Peer(node);
                server.handler.on_peer(node);
            }
            AdmittedCaller::Client => {
                if let Some(faults) = &server.faults
                    && let Some(node) = admission::certified_node(&server, &self.slot)
                    && node != server.identity.node
                {
                    self.slot.outbox.set_delay_line(DelayLine::round_trip(faults.clone(), node));
                }
                let shared = ClientResources {
                    limits: server.limits,
                    counters: server.counters.clone(),
                    requests: server.requests.clone(),
                    answers: server.answers.clone(),
                    usage: server.slots.usage(&self.slot),
                    faults: server.faults.clone(),
                };
                let client = Rc::new(ConnectedClient::new(self.slot.clone(), shared));
                server.counters.clients_open.increment();
                server.handler.on_client(client.clone());
                self.remote = Remote::Client(client);
            }
        }
        self.flush();
        Ok(())
    }

    fn on_message(&mut self, from: NodeId, frame: Frame<'_>) -> Result<(), CloseReason> {
        let peer::PeerFrame { from, to, message } =
            peer::decode(frame, from, self.server.identity.node).map_err(FrameError::Body)?;
        let input = Input::Message { from, message: message.into() };
        let size = frame.body.len();
        match self.messages.iter_mut().find(|batch| batch.to == to) {
            Some(batch) => {
                batch.inputs.push(input);
                batch.bytes += size;
            }
            None => self.messages.push(PeerMessages { to, inputs: vec![input], bytes: size }),
        }
        Ok(())
    }

    fn on_probe(&mut self, frame: Frame<'_>) -> Result<(), CloseReason> {
        let round_trip = from_slice(frame.body).map_err(FrameError::Body)?;
        self.backlog.set_round_trip(round_trip);
        self.send_to_peer(FrameKind::Probe, round_trip);
        Ok(())
    }

    // Tells the roles of both nodes about a backlog, if a report is due.
    fn report_backlog(&mut self, now: Time) {
        let Remote::Peer(node) = self.remote else { return };
        let Some(since) = self.backlog.take_report(now) else { return };
        self.server.handler.on_backlog(Backlog { node, direction: Direction::Inbound, since });
        self.send_to_peer(FrameKind::Backlog, now.since(since));
    }

    // A peer that does not read gets nothing more, which bounds the memory.
    fn send_to_peer(&self, kind: FrameKind, body: Span) {
        let outbox = &self.slot.outbox;
        if !outbox.is_stuck() {
            outbox.append(LIMIT_HELLO, |out| frame::encode(out, outbox.version(), kind, 0, &body));
            outbox.flush();
        }
    }

    fn on_request(&mut self, client: &ConnectedClient, frame: Frame<'_>) -> Result<(), CloseReason> {
        let request: Request = from_slice(frame.body).map_err(FrameError::Body)?;
        let is_lost = self.server.faults.as_ref().is_some_and(|faults| faults.drops_requests());
        if is_lost && !matches!(request.call, Call::Operator(_)) {
            return Ok(());
        }
        let now = self.server.clock.now();
        let admission = client.admit(frame.correlation, &request, frame.body.len(), now);
        client.touch(now);
        match admission {
            RequestAdmission::Admitted => self.requests.push((client.origin(frame.correlation), request)),
            RequestAdmission::Overloaded => {}
            RequestAdmission::Repeated => return Err(CloseReason::Goodbye(duplicate_correlation())),
        }
        Ok(())
    }

    // Passes on everything from one read, as one message per recipient.
    fn dispatch(&mut self) {
        for PeerMessages { to, inputs, bytes } in self.messages.drain(..) {
            self.server.handler.on_messages(to, inputs, bytes);
        }
        if !self.requests.is_empty() {
            self.server.handler.on_requests(std::mem::take(&mut self.requests));
        }
        if matches!(self.remote, Remote::Client(_)) && self.slot.outbox.waiting() > 0 && !self.slot.outbox.is_stuck() {
            self.flush(); // Sends immediate refusals.
        }
    }

    fn flush(&self) {
        match &self.remote {
            Remote::Client(client) => client.flush(),
            _ => {
                self.slot.outbox.flush();
            }
        }
    }

    fn usage(&self) -> Option<&Rc<OwnerUsage>> {
        match &self.remote {
            Remote::Client(client) => Some(client.usage()),
            Remote::Unknown | Remote::Peer(_) => None,
        }
    }

    fn budget(&self) -> Option<Rc<super::Budget>> {
        match self.remote {
            Remote::Unknown => None,
            Remote::Peer(_) => Some(self.server.peers.clone()),
            Remote::Client(_) => Some(self.server.partial.clone()),
        }
    }

    fn refuse(&self, error: FrameError) -> Goodbye {
        let counters = &self.server.counters;
        let (count, refusal) = match error {
            FrameError::TooLarge { .. } => (&counters.frames_too_large, ConnectionRefusal::TooLarge),
            FrameError::Checksum => (&counters.frames_bad_checksum, ConnectionRefusal::Malformed),
            _ => (&counters.frames_malformed, ConnectionRefusal::Malformed),
        };
        count.increment();
        goodbye(refusal, error.to_string())
    }
}

fn decode_map_message(frame: Frame<'_>) -> Result<MapMessage, CloseReason> {
    Ok(MapMessage::decode(frame.kind, frame.body).map_err(FrameError::Body)?)
}

enum Wakeup {
    Changed,
    Writable,
    /// The number of bytes read, unless they end the connection.
    Read(io::Result<Result<usize, CloseReason>>),
    Deadline,
}

async fn wait_for_capacity(usage_of_owner: Option<Rc<OwnerUsage>>) {
    match usage_of_owner {
        Some(usage) => usage.has_capacity.notified().await,
        None => std::future::pending().await,
    }
}

async fn until(deadline: Option<tokio::time::Instant>) {
    match deadline {
        Some(at) => tokio::time::sleep_until(at).await,
        None => std::future::pending().await,
    }
}
