//! An inbound connection: first Hello, then a peer's messages or a client's requests.
//!
//! There is one task per connection. It reads when there is data and capacity for it, decodes all complete frames of
//! one read, and passes them on together. It writes what the socket did not accept at once. It enforces three
//! deadlines: for Hello, for the rest of a frame, and for unread responses. Invalid input ends the connection with a
//! typed error.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use drachma_framing::reader::{Assembler, FrameSink, READ};
use drachma_protocol::ids::{NodeId, Origin};
use drachma_protocol::message::address::Address;
use drachma_protocol::message::client::{Call, Request};
use drachma_protocol::message::hello::{Caller, Goodbye, Hello, Refusal};
use drachma_protocol::message::peer;
use drachma_protocol::placement::keeper::MapMessage;
use drachma_protocol::role::Input;
use drachma_protocol::time::{Span, Time};
use drachma_protocol::wire::codec::from_slice;
use drachma_protocol::wire::frame::{self, Frame, FrameError, Kind, LIMIT_CLIENT, LIMIT_HELLO, LIMIT_PEER};
use drachma_tls::Records;
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedReadHalf;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::client::{Admission, Client, Shared, repeated};
use super::hello::{Admitted, goodbye};
use super::owner::Usage;
use super::places::Place;
use super::{ServerState, admission, tunnel};

/// How often a connection that is not being read searches for abandoned requests.
const SWEEP: Span = Span::from_millis(1_000);
/// Timeout for sending the final message and for its being read.
const LINGER: Duration = Duration::from_millis(500);
/// Maximum number of bytes discarded meanwhile. They must be read, because a reset would lose the final message.
const LINGER_BYTES: usize = 1024 * 1024;

/// The reason why a connection ends.
#[derive(Debug)]
enum End {
    /// The other side closed it, or it failed.
    Gone,
    /// An invalid frame.
    Frame(FrameError),
    /// With a final message.
    Word(Goodbye),
    /// Without one.
    Silent,
    /// It continues as a tunnel to this node.
    Tunnel(NodeId),
}

impl From<FrameError> for End {
    fn from(error: FrameError) -> End {
        End::Frame(error)
    }
}

enum Side {
    Unknown,
    Peer(NodeId),
    Client(Rc<Client>),
}

/// Handles the frames of a connection.
struct ClientSession {
    server: Rc<ServerState>,
    place: Rc<Place>,
    side: Side,
    // The messages of one read, which are passed on together.
    messages: Vec<(Address, Vec<Input>, usize)>,
    requests: Vec<(Origin, Request)>,
    frames: u64,
}

struct Connection {
    talk: ClientSession,
    assembler: Assembler,
    // Bytes of the assembler that are counted in a budget.
    charged: usize,
    since: Time,
    // Since when the rest of a frame has been missing.
    partial: Option<Time>,
    // Since when the socket has accepted nothing, and the outbox's progress at that time.
    stuck: Option<(Time, u64)>,
    // A node that stops waits until every connection has sent its final message, but not until it was read.
    _open: TaskTrackerToken,
}

/// Serves a connection until it ends.
pub(crate) async fn serve(
    stream: TcpStream,
    records: Option<Box<Records>>,
    from: SocketAddr,
    slot: &Rc<Place>,
    server: Rc<ServerState>,
) {
    let node = server.identity.node;
    if let Err(error) = super::prepare(&stream) {
        tracing::debug!(%node, %from, %error, "cannot set a socket option");
    }
    let (mut socket, write) = stream.into_split();
    slot.outbox.attach(write, records);
    let stopping = server.tasks.stopping.clone();
    let mut connection = Connection::new(server, slot.clone());
    let end = tokio::select! {
        biased;
        end = connection.run_or_tunnel(&mut socket) => end,
        () = stopping.cancelled() => connection.stopped(),
    };
    tracing::debug!(%node, %from, ?end, "connection closed");
    // Boxed, so that open connections do not pay for its buffer.
    Box::pin(connection.close(&mut socket, end)).await;
}

impl Connection {
    fn new(server: Rc<ServerState>, slot: Rc<Place>) -> Connection {
        let since = server.clock.now();
        let _open = server.tasks.running.token();
        let session = ClientSession {
            server,
            place: slot,
            side: Side::Unknown,
            messages: Vec::new(),
            requests: Vec::new(),
            frames: 0,
        };
        Connection {
            talk: session,
            assembler: Assembler::default(),
            charged: 0,
            since,
            partial: None,
            stuck: None,
            _open,
        }
    }

    async fn run_or_tunnel(&mut self, socket: &mut OwnedReadHalf) -> End {
        match self.run(socket).await {
            End::Tunnel(node) => {
                // Boxed, so that other connections do not pay for its state.
                let tunnel = Box::pin(tunnel::serve(&self.talk.server, &self.talk.place, socket, node));
                tunnel.await.map_or_else(End::Word, |()| End::Gone)
            }
            end => end,
        }
    }

    async fn run(&mut self, socket: &mut OwnedReadHalf) -> End {
        let server = self.talk.server.clone();
        let outbox = self.talk.place.outbox.clone();
        // The Hello may have arrived with the end of the TLS handshake.
        if let Err(end) = self.receive(&[]) {
            return end;
        }
        loop {
            if let Some(end) = self.ended() {
                return end;
            }
            let should_read = self.reads();
            let paused = self.talk.usage().filter(|_| !should_read).cloned();
            let deadline = self.deadline(should_read).map(|at| server.clock.instant(at).into());
            let read = std::future::poll_fn(|cx| {
                server.scratch.poll_read(cx, socket, |bytes| (bytes.len(), self.receive(bytes)))
            });
            let wakeup = tokio::select! {
                biased;
                () = outbox.changed() => Woken::Changed,
                () = outbox.writable(), if outbox.is_stuck() => Woken::Writable,
                result = read, if should_read => Woken::Read(result),
                () = room(paused) => Woken::Changed,
                () = until(deadline) => Woken::Late,
            };
            match wakeup {
                Woken::Changed => {}
                Woken::Writable => self.talk.flush(),
                Woken::Read(Err(_) | Ok((0, _))) => return End::Gone,
                Woken::Read(Ok((_, Err(end)))) => return end,
                // There is more to read; first give other tasks a turn.
                Woken::Read(Ok((READ, _))) => tokio::task::yield_now().await,
                Woken::Read(_) => {}
                Woken::Late => {
                    if let Some(end) = self.late() {
                        return end;
                    }
                }
            }
        }
    }

    fn ended(&self) -> Option<End> {
        if matches!(&self.talk.side, Side::Client(client) if client.is_cut_off()) {
            return Some(End::Silent);
        }
        self.talk.place.outbox.has_failed().then_some(End::Gone)
    }

    // Tells clients that the node stops, so that they use another one. Peers only see that the connection ends.
    fn stopped(&self) -> End {
        match self.talk.side {
            Side::Client(_) if self.talk.place.is_tunnel.get() => End::Silent,
            Side::Client(_) => End::Word(goodbye(Refusal::Stopping, "this node is shutting down")),
            Side::Unknown | Side::Peer(_) => End::Silent,
        }
    }

    // A client with too many unanswered requests is not read, which creates back-pressure.
    fn reads(&self) -> bool {
        !matches!(&self.talk.side, Side::Client(client) if client.is_full())
    }

    fn receive(&mut self, bytes: &[u8]) -> Result<(), End> {
        if self.talk.place.proof.is_none() {
            return self.receive_plain(bytes, 0);
        }
        let server = self.talk.server.clone();
        let mut plain = server.decrypted.borrow_mut();
        plain.clear();
        let mut records = self.talk.place.outbox.records().ok_or(End::Gone)?;
        if let Err(error) = records.open(bytes, &mut plain) {
            server.counters.frames_malformed.bump();
            tracing::debug!(connection = self.talk.place.connection, %error, "invalid TLS record");
            return Err(End::Silent);
        }
        let sealed = records.held();
        let is_closed = records.is_closed();
        drop(records);
        self.receive_plain(&plain, sealed)?;
        if is_closed { Err(End::Gone) } else { Ok(()) }
    }

    // `sealed` is the size of an incomplete TLS record, which counts as part of an incomplete frame.
    fn receive_plain(&mut self, bytes: &[u8], sealed: usize) -> Result<(), End> {
        let frames = self.talk.frames;
        let result = self.assembler.feed(bytes, &mut self.talk);
        self.talk.pass_on();
        let has_new_frames = self.talk.frames > frames;
        if has_new_frames && matches!(self.talk.side, Side::Peer(_)) {
            self.talk.place.note(self.talk.server.clock.now(), false);
        }
        let held = self.assembler.held() + sealed;
        if held == 0 {
            self.partial = None;
        } else if self.partial.is_none() || has_new_frames {
            self.partial = Some(self.talk.server.clock.now());
        }
        result.and_then(|()| self.charge(held))
    }

    // Counts the bytes of incomplete frames in the budget.
    fn charge(&mut self, held: usize) -> Result<(), End> {
        let Some(budget) = self.talk.budget() else { return Ok(()) };
        let before = std::mem::replace(&mut self.charged, held);
        budget.give(before);
        let own = self.talk.usage().map(|usage| {
            let other_frames = usage.partial_bytes.get() - before;
            usage.partial_bytes.set(other_frames + held);
            // Up to twice this frame is counted, so that the owner's large frames leave space for its small ones.
            other_frames + held.min(other_frames)
        });
        let has_space = budget.admits(&self.talk.place.grant.borrow(), own, held);
        budget.take(held);
        if !has_space {
            return Err(End::Word(goodbye(Refusal::Overloaded, "too many bytes of unfinished frames on this node")));
        }
        Ok(())
    }

    fn deadline(&mut self, should_read: bool) -> Option<Time> {
        let limits = self.talk.server.limits;
        let now = self.talk.server.clock.now();
        let outbox = &self.talk.place.outbox;
        self.stuck = outbox.is_stuck().then(|| match self.stuck {
            Some((since, progress)) if progress == outbox.progress() => (since, progress),
            _ => (now, outbox.progress()),
        });
        if !should_read {
            self.partial = self.partial.map(|_| now); // The frame could not be completed while reading was paused.
        }
        let hello = matches!(self.talk.side, Side::Unknown).then(|| self.since + limits.hello);
        let frame = self.partial.map(|since| since + self.rest_of_frame());
        let unread = self.stuck.map(|(since, _)| since + limits.unread);
        let expiry = (!should_read).then(|| now + SWEEP);
        [hello, frame, unread, expiry].into_iter().flatten().min()
    }

    fn rest_of_frame(&self) -> Span {
        let limits = self.talk.server.limits;
        if matches!(self.talk.side, Side::Peer(_)) { limits.peer_frame } else { limits.frame }
    }

    // Determines which deadline has passed.
    fn late(&mut self) -> Option<End> {
        let limits = self.talk.server.limits;
        let now = self.talk.server.clock.now();
        let counters = &self.talk.server.counters;
        let passed = |since: Option<Time>, span: Span| since.is_some_and(|since| since + span <= now);
        if matches!(self.talk.side, Side::Unknown) && passed(Some(self.since), limits.hello) {
            counters.handshakes_timed_out.bump();
            return Some(End::Word(goodbye(Refusal::Malformed, "timed out waiting for Hello")));
        }
        if passed(self.partial, self.rest_of_frame()) {
            counters.frames_late.bump();
            return Some(End::Word(goodbye(Refusal::Malformed, "timed out waiting for the rest of a frame")));
        }
        if passed(self.stuck.map(|(since, _)| since), limits.unread) {
            match &self.talk.side {
                Side::Client(client) => client.starve(),
                _ => return Some(End::Silent),
            }
        }
        if let Side::Client(client) = &self.talk.side {
            client.sweep(now);
        }
        None
    }

    // Sends the final message, and gives it time to arrive: closing a connection with unread input resets it.
    async fn close(mut self, socket: &mut OwnedReadHalf, end: End) {
        let reason = match end {
            End::Gone | End::Silent | End::Tunnel(_) => return,
            End::Word(reason) => reason,
            End::Frame(error) => self.talk.refuse(error),
        };
        // Free its budget at once, because the final message only needs the socket.
        self.assembler = Assembler::default();
        let outbox = self.talk.place.outbox.clone();
        drop(self);
        outbox.append(LIMIT_HELLO, |out| frame::encode(out, frame::NEWEST, Kind::Goodbye, 0, &reason));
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
        if let Side::Client(client) = &self.talk.side {
            let server = &self.talk.server;
            server.counters.clients_open.lower();
            server.handler.on_client_gone(client.connection());
        }
    }
}

impl FrameSink for ClientSession {
    type Stop = End;

    fn limit(&self) -> usize {
        match self.side {
            Side::Unknown => LIMIT_HELLO,
            Side::Peer(_) => LIMIT_PEER,
            Side::Client(_) => LIMIT_CLIENT,
        }
    }

    fn on_frame(&mut self, frame: Frame<'_>) -> Result<(), End> {
        self.frames += 1;
        if !matches!(self.side, Side::Unknown) && !frame.has_version(self.place.outbox.version()) {
            return Err(FrameError::Version.into());
        }
        match (&self.side, frame.kind) {
            (Side::Unknown, Kind::Hello) => self.on_hello(frame),
            (Side::Peer(node), Kind::Paxos | Kind::Txn) => self.on_message(*node, frame),
            (Side::Client(client), Kind::Request) => {
                let client = client.clone();
                self.on_request(&client, frame)
            }
            // Only right after Hello, so that no response is outstanding.
            (Side::Client(_), Kind::Tunnel) if self.frames == 2 => {
                Err(End::Tunnel(from_slice(frame.body).map_err(FrameError::Body)?))
            }
            (
                Side::Peer(node),
                Kind::Cluster
                | Kind::Digest
                | Kind::Report
                | Kind::Announcement
                | Kind::News
                | Kind::AccessWanted
                | Kind::AccessList,
            ) => map_in(frame).map(|message| self.server.handler.on_map(Some(*node), &message)),
            (Side::Client(_), Kind::Cluster) if admission::may_introduce(&self.server, &self.place) => {
                let from = admission::certified_node(&self.server, &self.place);
                map_in(frame).map(|map| self.server.handler.on_map(from, &map))
            }
            (_, Kind::Goodbye) => Err(End::Gone),
            (_, kind) => Err(FrameError::Kind(kind as u16).into()),
        }
    }
}

impl ClientSession {
    fn on_hello(&mut self, frame: Frame<'_>) -> Result<(), End> {
        let server = self.server.clone();
        let hello: Hello = from_slice(frame.body).map_err(FrameError::Body)?;
        let (admitted, welcome) = admission::judge(&server, &self.place, &hello).map_err(|reason| {
            server.counters.hello_refused.bump();
            if hello.caller == Caller::Peer && server.security.is_none() {
                tracing::info!(node = %server.identity.node, ?hello, why = reason.text, "rejected a connection");
            }
            End::Word(reason)
        })?;
        if let (Admitted::Peer(node), Some(process)) = (admitted, hello.process) {
            admission::judge_process(&server, node, process).map_err(End::Word)?;
        }
        server.places.admit(&self.place, admitted, server.clock.now()).map_err(End::Word)?;

        self.place.outbox.agree(welcome.version);
        self.place
            .outbox
            .append(LIMIT_HELLO, |out| frame::encode(out, frame::NEWEST, Kind::Welcome, frame.correlation, &welcome));
        match admitted {
            Admitted::Peer(node) => {
                self.side = Side::Peer(node);
                server.handler.on_peer(node);
            }
            Admitted::Client => {
                let shared = Shared {
                    limits: server.limits,
                    counters: server.counters.clone(),
                    requests: server.requests.clone(),
                    answers: server.answers.clone(),
                    usage: server.places.usage(&self.place),
                    faults: server.faults.clone(),
                };
                let client = Rc::new(Client::new(self.place.clone(), shared));
                server.counters.clients_open.bump();
                server.handler.on_client(client.clone());
                self.side = Side::Client(client);
            }
        }
        self.flush();
        Ok(())
    }

    fn on_message(&mut self, from: NodeId, frame: Frame<'_>) -> Result<(), End> {
        let (from, to, message) = peer::decode(frame, from, self.server.identity.node).map_err(FrameError::Body)?;
        let input = Input::Message { from, message };
        let size = frame.body.len();
        match self.messages.iter_mut().find(|(address, ..)| *address == to) {
            Some((_, inputs, bytes)) => {
                inputs.push(input);
                *bytes += size;
            }
            None => self.messages.push((to, vec![input], size)),
        }
        Ok(())
    }

    fn on_request(&mut self, client: &Client, frame: Frame<'_>) -> Result<(), End> {
        let request: Request = from_slice(frame.body).map_err(FrameError::Body)?;
        let is_lost = self.server.faults.as_ref().is_some_and(|faults| faults.lose_requests());
        if is_lost && !matches!(request.call, Call::Operator(_)) {
            return Ok(());
        }
        let now = self.server.clock.now();
        let admission = client.admit(frame.correlation, &request, frame.body.len(), now);
        client.note(now);
        match admission {
            Admission::Admitted => self.requests.push((client.origin(frame.correlation), request)),
            Admission::Overloaded => {}
            Admission::Repeated => return Err(End::Word(repeated())),
        }
        Ok(())
    }

    // Passes on everything from one read, as one message per recipient.
    fn pass_on(&mut self) {
        for (to, inputs, bytes) in self.messages.drain(..) {
            self.server.handler.on_messages(to, inputs, bytes);
        }
        if !self.requests.is_empty() {
            self.server.handler.on_requests(std::mem::take(&mut self.requests));
        }
        if matches!(self.side, Side::Client(_)) && self.place.outbox.waiting() > 0 && !self.place.outbox.is_stuck() {
            self.flush(); // Sends immediate refusals.
        }
    }

    fn flush(&self) {
        match &self.side {
            Side::Client(client) => client.flush(),
            _ => {
                self.place.outbox.flush();
            }
        }
    }

    fn usage(&self) -> Option<&Rc<Usage>> {
        match &self.side {
            Side::Client(client) => Some(client.usage()),
            Side::Unknown | Side::Peer(_) => None,
        }
    }

    fn budget(&self) -> Option<Rc<super::Budget>> {
        match self.side {
            Side::Unknown => None,
            Side::Peer(_) => Some(self.server.peers.clone()),
            Side::Client(_) => Some(self.server.partial.clone()),
        }
    }

    fn refuse(&self, error: FrameError) -> Goodbye {
        let counters = &self.server.counters;
        let (count, refusal) = match error {
            FrameError::TooLarge { .. } => (&counters.frames_too_large, Refusal::TooLarge),
            FrameError::Checksum => (&counters.frames_bad_checksum, Refusal::Malformed),
            _ => (&counters.frames_malformed, Refusal::Malformed),
        };
        count.bump();
        goodbye(refusal, error.to_string())
    }
}

fn map_in(frame: Frame<'_>) -> Result<MapMessage, End> {
    Ok(MapMessage::decode(frame.kind, frame.body).map_err(FrameError::Body)?)
}

enum Woken {
    Changed,
    Writable,
    Read(io::Result<(usize, Result<(), End>)>),
    Late,
}

async fn room(of: Option<Rc<Usage>>) {
    match of {
        Some(usage) => usage.room.notified().await,
        None => std::future::pending().await,
    }
}

async fn until(deadline: Option<tokio::time::Instant>) {
    match deadline {
        Some(at) => tokio::time::sleep_until(at).await,
        None => std::future::pending().await,
    }
}
