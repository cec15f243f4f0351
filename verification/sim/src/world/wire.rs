//! Frames between nodes, and between clients and nodes: encoded, damaged, and decoded by the production decoder.

use bytes::Bytes;

use drachma_protocol::ids::{NodeId, Origin};
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::client::{Call, Request, Response, Why};
use drachma_protocol::message::operator::{OperatorAnswer, OperatorCall};
use drachma_protocol::message::{Message, PaxosMessage, TxnMessage, peer};
use drachma_protocol::model::{Grant, Operation};
use drachma_protocol::role::Input;
use drachma_protocol::wire::codec::{DecodeError, from_slice};
use drachma_protocol::wire::frame::{self, Frame, FrameError, Kind, LIMIT_CLIENT, LIMIT_PEER};

use super::events::{Change, Event};
use super::{World, bookkeeper, follower, late, name, placing};
use crate::checkers::Class;
use crate::coverage::{self, Wire};
use crate::draw::{permille, pick};
use crate::faults::Point;
use crate::network::{Arrival, Damage, Endpoint, Link, Stream};
use crate::trace_event::{Content, Passing, TraceEvent};
use crate::users::Rights;

/// How long the rest of a frame may take, in microseconds, before the connection is closed. Real nodes use the same
/// value for their peers.
pub(super) const REST_OF_FRAME: u64 = 15_000_000;

/// A complete frame, decoded.
enum Came {
    Peer(Address, Input),
    Request(u64, Request),
    Response(u64, Response),
}

impl World<'_> {
    /// Sends a message from one role to another on a different node.
    pub(super) fn send(&mut self, from: Address, to: Address, message: &Message) {
        match message {
            Message::Txn(TxnMessage::Vote(vote)) => self.count(coverage::Kind::Vote, coverage::vote(vote.vote)),
            Message::Local(_) => {
                return self.fail("wire", Class::Safety, format!("{} sent {message:?} to another node", name(from)));
            }
            _ => {}
        }
        match message {
            Message::Paxos(message) => self.count(coverage::Kind::Paxos, message.kind()),
            Message::Txn(message) => self.count(coverage::Kind::Txn, message.kind()),
            Message::Local(_) => {}
        }
        let frame = self.frame(|out| peer::encode(out, frame::NEWEST, from, to, message));
        self.show_message(from, to, message, frame.len());
        let link = (Endpoint::Node(from.node), Endpoint::Node(to.node));
        self.transmit(link, frame, told(0, from, to, message));
        if self.network.misdirects() {
            self.misdirect(from, to, message);
        }
        if let Message::Txn(TxnMessage::Inquire(_)) = message
            && permille(&mut self.rng, self.swarm.asked_around)
        {
            self.ask_around(from, to, message);
        }
        if let Message::Paxos(message) = message {
            self.mangle(from, to, message);
        }
    }

    /// A role asks the nodes of a group one after the other, since it cannot know the leader. Here copies go to all of
    /// them at once, and so also to a deposed leader that does not know it yet.
    fn ask_around(&mut self, from: Address, to: Address, message: &Message) {
        self.count(coverage::Kind::Wire, coverage::wire(Wire::AskedAround));
        let others = self.present.members(to.group).iter().filter(|node| ![to.node, from.node].contains(node));
        for node in others.copied().collect::<Vec<_>>() {
            let to = Address { node, ..to };
            let frame = self.frame(|out| peer::encode(out, frame::NEWEST, from, to, message));
            self.transmit((Endpoint::Node(from.node), Endpoint::Node(node)), frame, told(0, from, to, message));
        }
    }

    /// Sends a copy to the wrong role, or to another group.
    fn misdirect(&mut self, from: Address, to: Address, message: &Message) {
        let role = pick(&mut self.rng, &RoleKind::ALL);
        let other = self.present.groups_on(to.node).into_iter().find(|group| *group != to.group);
        let (from, to) = match (message, other) {
            // Messages to a participant name their transaction, so a group that does not take part can tell.
            (Message::Txn(TxnMessage::Prepare(_) | TxnMessage::Resolve(_) | TxnMessage::TxnBundle(_)), Some(group))
                if self.rng.chance(50) =>
            {
                (from, Address { group, ..to })
            }
            _ if role == to.role => return,
            _ => (from, Address { role, ..to }),
        };
        self.count(coverage::Kind::Wire, coverage::wire(Wire::Misdirected));
        let frame = self.frame(|out| peer::encode(out, frame::NEWEST, from, to, message));
        self.transmit((Endpoint::Node(from.node), Endpoint::Node(to.node)), frame, told(0, from, to, message));
    }

    /// Sends a copy with invalid log entries, as from a peer with faulty memory.
    fn mangle(&mut self, from: Address, to: Address, message: &PaxosMessage) {
        let mut mangled = message.clone();
        let entries = match &mut mangled {
            PaxosMessage::Accept(accept) => std::slice::from_mut(&mut accept.entry),
            PaxosMessage::Synchronise(synchronise) => synchronise.entries.as_mut_slice(),
            _ => return,
        };
        if entries.is_empty() || !self.network.mangles() {
            return;
        }
        let place = self.rng.below(entries.len() as u64) as usize;
        let left = self.rng.below(entries[place].len() as u64) as usize;
        entries[place].truncate(left);
        self.count(coverage::Kind::Wire, coverage::wire(Wire::Mangled));
        let mut bytes = Vec::new();
        let mangled = Message::Paxos(mangled);
        peer::encode(&mut bytes, frame::NEWEST, from, to, &mangled);
        self.transmit((Endpoint::Node(from.node), Endpoint::Node(to.node)), bytes.into(), told(0, from, to, &mangled));
    }

    /// Sends a response to a client.
    pub(super) fn reply(&mut self, from: Address, to: Origin, response: &Response) {
        self.count(coverage::Kind::Response, response.kind());
        if let Response::Refused(refused) = response {
            self.count(coverage::Kind::Refusal, coverage::why(refused.why));
        }
        if let Response::Operator(OperatorAnswer::ReplaceDisk(done)) = response {
            self.count(coverage::Kind::Admission, coverage::admission(done.end));
        }
        if let Response::Operator(OperatorAnswer::LeaderTransfer(done)) = response {
            self.count(coverage::Kind::LeaderTransfer, coverage::leader_transfer(done.end));
        }
        if let Response::Operator(OperatorAnswer::Move(done) | OperatorAnswer::MoveAccounts(done)) = response {
            self.count(coverage::Kind::Order, coverage::order(done.result));
        }
        if to.connection == u64::from(self.swarm.client_count + 3) {
            self.on_operator_reply(from.group, to.correlation, response);
        }
        let frame = self.frame(|out| frame::encode(out, frame::NEWEST, Kind::Response, to.correlation, response));
        let link = (Endpoint::Node(from.node), Endpoint::Client(to.connection as u32));
        let content = Content::Response(to.correlation, response);
        self.transmit(link, frame, Passing { from: from.into(), to: link.1.into(), number: 0, content });
    }

    /// Sends a client's request.
    pub(super) fn ask(&mut self, client: u32, node: NodeId, correlation: u64, request: &Request) {
        self.count(coverage::Kind::Call, request.call.kind());
        if let Call::Command(command) = &request.call {
            self.count(coverage::Kind::Command, coverage::command(command.kind));
        }
        let found = self.checkers.ask(|checker| checker.on_copy(client, correlation, request));
        self.check(found);
        let frame = self.frame(|out| frame::encode(out, frame::NEWEST, Kind::Request, correlation, request));
        let link = (Endpoint::Client(client), Endpoint::Node(node));
        let content = Content::Request(correlation, request);
        self.transmit(link, frame, Passing { from: link.0.into(), to: link.1.into(), number: 0, content });
    }

    /// Encodes a frame and gives it its exact length.
    fn frame(&mut self, encode: impl FnOnce(&mut Vec<u8>)) -> Bytes {
        self.scratch.clear();
        encode(&mut self.scratch);
        Bytes::copy_from_slice(&self.scratch)
    }

    fn transmit(&mut self, link: Link, frame: Bytes, passing: Passing<'_>) {
        let is_for_client = matches!(link.1, Endpoint::Client(_)) && !is_log_page(&passing);
        if frame.len() > if is_for_client { LIMIT_CLIENT } else { limit(link) } {
            return self.fail("wire", Class::Safety, format!("{link:?}: {} bytes fit no frame", frame.len()));
        }
        self.frames = self.frames.wrapping_add(1);
        let passing = Passing { number: self.frames, ..passing };
        let fate = self.network.send(self.now, link.0, link.1);
        if fate.first.is_none() {
            self.trace.event(self.now, b"lost", || TraceEvent::Lost(passing));
            self.count(coverage::Kind::Wire, coverage::wire(Wire::Lost));
        }
        if fate.straggles {
            self.count(coverage::Kind::Wire, coverage::wire(Wire::Straggled));
        }
        if fate.second.is_some() {
            self.count(coverage::Kind::Wire, coverage::wire(Wire::Doubled));
        }
        for arrival in [fate.first, fate.second].into_iter().flatten() {
            self.trace.note(self.now, || TraceEvent::Sent(passing, arrival.at - self.now));
            let bytes = match arrival.damage {
                Damage::None => frame.clone(),
                damage => Bytes::from(self.network.damaged(damage, &frame)),
            };
            self.at(arrival.at, Event::Frame { link, number: passing.number, arrival, bytes });
        }
    }

    /// Bytes arrive on a link. Usually they are one complete frame with nothing pending before it.
    pub(super) fn on_frame(&mut self, (link, number): (Link, u32), arrival: Arrival, bytes: &Bytes) {
        let Some(life) = arrival.life else {
            return self.receive((link, number), bytes, false); // A duplicate or straggler.
        };
        if !self.network.holds(link, life) {
            self.trace.event(self.now, b"reset", || {
                TraceEvent::Broken(number, link.0, link.1, format!("is gone with a frame of {} bytes", bytes.len()))
            });
            return self.count(coverage::Kind::Wire, coverage::wire(Wire::Reset));
        }
        if !self.is_listening(link.1) {
            return self.unheard(link, number);
        }
        let (stream, _) = self.network.stream(link);
        if stream.bytes.is_empty() && arrival.damage == Damage::None {
            return self.receive((link, number), bytes, false);
        }
        stream.bytes.extend_from_slice(bytes);
        stream.tainted |= arrival.damage == Damage::Corrupted;
        self.take_apart((link, number));
        if arrival.damage == Damage::Truncated && self.network.holds(link, life) {
            self.count(coverage::Kind::Wire, coverage::wire(Wire::Truncated));
            self.close(link, "in the middle of a frame");
        }
    }

    /// Takes complete frames off a stream, and ensures that an incomplete rest does not stay forever.
    fn take_apart(&mut self, (link, number): (Link, u32)) {
        loop {
            let (stream, life) = self.network.stream(link);
            let whole = match frame::length(&stream.bytes, limit(link)) {
                Err(error) => return self.refuse(link, &error),
                Ok(Some(whole)) if whole <= stream.bytes.len() => whole,
                Ok(_) if stream.bytes.is_empty() => return,
                Ok(_) => return self.at(self.now + REST_OF_FRAME, Event::Stall { link, life }),
            };
            let Stream { bytes, tainted } = std::mem::take(stream);
            stream.bytes = bytes[whole..].to_vec();
            // After a damaged length the decoder is not at the start of a frame, even if the following bytes are
            // correct.
            stream.tainted = tainted && !stream.bytes.is_empty();
            self.receive((link, number), &bytes[..whole], tainted);
            if !self.network.holds(link, life) || self.ending.has_failed() {
                return; // It was rejected.
            }
        }
    }

    pub(super) fn on_stall(&mut self, link: Link, life: u32) {
        let (stream, current) = self.network.stream(link);
        if current == life && !stream.bytes.is_empty() {
            self.count(coverage::Kind::Wire, coverage::wire(Wire::Swallowed));
            self.close(link, "waiting for the rest of a frame");
        }
    }

    /// A damaged frame was rejected, or the sender has sent something that is not a frame.
    fn refuse(&mut self, link: Link, error: &FrameError) {
        if !self.network.stream(link).0.tainted {
            return self.fail("wire", Class::Safety, format!("{link:?}: a frame that was not damaged: {error}"));
        }
        self.count(coverage::Kind::Wire, coverage::wire(Wire::Corrupted));
        self.close(link, "at a damaged frame");
    }

    /// Closes a connection, in this direction at once; both nodes will notice.
    fn close(&mut self, link: Link, why: &str) {
        self.trace.event(self.now, b"close", || TraceEvent::Broken(0, link.0, link.1, format!("breaks {why}")));
        self.network.break_off(self.now, link);
        if let (Endpoint::Node(a), Endpoint::Node(b)) = link {
            for (watcher, peer) in [(a, b), (b, a)] {
                if let Some(watcher) = self.index_of(watcher) {
                    self.notice(watcher, peer, Change::Broken);
                }
            }
        }
    }

    fn is_listening(&self, endpoint: Endpoint) -> bool {
        match endpoint {
            Endpoint::Client(_) => true,
            Endpoint::Node(node) => self.index_of(node).is_some_and(|node| self.nodes[node].is_up()),
        }
    }

    /// The receiver does not exist any more.
    fn unheard(&mut self, link: Link, number: u32) {
        self.trace
            .note(self.now, || TraceEvent::Broken(number, link.0, link.1, "comes to a node that is down".to_owned()));
    }

    /// Looks up the user of a request that arrives at a node. Operators keep their rights, and healing restores all others.
    fn grant_of(&mut self, client: u32, node: NodeId, origin: Origin, request: &Request) -> Grant {
        if client == self.swarm.client_count + follower::TENANT {
            return Rights::tenant(client).grant();
        }
        if let Some(rights) = bookkeeper::rights_of(self, client) {
            return rights.grant();
        }
        let Some(period) = self.swarm.rights else { return Grant::UNRESTRICTED };
        if matches!(request.call, Call::Operator(OperatorCall::SetAccess(_))) {
            return Rights::admin(client).grant();
        }
        let rights = if self.healed || client > self.swarm.client_count {
            Rights::all(client)
        } else {
            Rights::at(self.rights_seed, period, (client, node), self.now, &self.swarm.shape)
        };
        let found = self.checkers.ask(|checker| checker.on_arrival(origin, request, &rights));
        self.check(found);
        if let (Call::Query(query), Some(ledger)) = (&request.call, rights.only_readable_ledger()) {
            let ids =
                query.operations.iter().filter_map(|it| if let Operation::Outcome(id) = it { Some(id) } else { None });
            self.history.bounded_reads.extend(ids.map(|id| (self.now, id.first, ledger)));
        }
        rights.grant()
    }

    /// Handles a complete frame. `number` is that of its last part.
    fn receive(&mut self, (link, number): (Link, u32), bytes: &[u8], tainted: bool) {
        if !self.is_listening(link.1) {
            return self.unheard(link, number);
        }
        let came = match frame::decode(bytes).and_then(|frame| decode(link, frame).map_err(FrameError::Body)) {
            Ok(came) => came,
            Err(error) => {
                self.network.stream(link).0.tainted |= tainted;
                return self.refuse(link, &error);
            }
        };
        if tainted {
            return self.fail("wire", Class::Safety, format!("{link:?}: a damaged frame passes: {bytes:x?}"));
        }
        match (came, link) {
            (Came::Peer(to, input), (_, Endpoint::Node(node))) => {
                if let Input::Message { from, message } = &input {
                    self.trace.event(self.now, bytes, || TraceEvent::Arrived(told(number, *from, to, message)));
                }
                let Some(node) = self.index_of(node) else { return };
                let delay = late::lateness(self, &input);
                if delay > 0 {
                    let boot = self.nodes[node].boot;
                    return self.at(self.now + delay, Event::Echo { node, boot, to, input: Box::new(input) });
                }
                if let Some(input) = placing::divert(self, node, to, input) {
                    self.nodes[node].receive(to, input);
                }
                self.run_node(node);
            }
            (Came::Request(correlation, request), (Endpoint::Client(client), Endpoint::Node(node))) => {
                let to = Address { node, group: request.group, role: self.assembly.takes(&request) };
                self.trace.event(self.now, bytes, || {
                    let content = Content::Request(correlation, &request);
                    TraceEvent::Arrived(Passing { from: link.0.into(), to: to.into(), number, content })
                });
                let origin = Origin { connection: u64::from(client), correlation };
                let by = self.grant_of(client, node, origin, &request);
                if request.call.role().is_some_and(|role| !by.has(role)) {
                    return self.reply(to, origin, &Response::refused(Why::Denied));
                }
                let Some(node) = self.index_of(node) else { return };
                match &request.call {
                    Call::Map(_) if self.nodes[node].paused => return,
                    Call::Map(call) => {
                        let response = self.map_of(node);
                        let response = self.newest.locate((node, self.nodes[node].boot), response, &call.accounts);
                        return self.reply(to, origin, &response);
                    }
                    // A late order could move the state that was altered on purpose.
                    Call::Operator(OperatorCall::Move(_) | OperatorCall::MoveAccounts(_) | OperatorCall::Close(_))
                        if self.altered.is_some() =>
                    {
                        return;
                    }
                    Call::Operator(OperatorCall::ChangeMembers(it))
                        if !self.lets_through(to.group, correlation, it) =>
                    {
                        return;
                    }
                    _ => {}
                }
                if !self.nodes[node].put(to, Input::Request { origin, request, by }) && !self.nodes[node].paused {
                    return self.reply(to, origin, &Response::refused(Why::WrongNode));
                }
                self.run_node(node);
                if self.nodes[node].is_up() && self.is_trapped_at(node, Point::AfterRequest) {
                    self.spring();
                }
            }
            (Came::Response(correlation, response), (Endpoint::Node(node), Endpoint::Client(client))) => {
                self.trace.event(self.now, bytes, || {
                    let content = Content::Response(correlation, &response);
                    TraceEvent::Arrived(Passing { from: link.0.into(), to: link.1.into(), number, content })
                });
                self.on_response(client, correlation, node, &response);
            }
            _ => self.fail("wire", Class::Safety, format!("{link:?}: a frame of another kind of connection")),
        }
    }
}

/// A message in transit, for the trace.
fn told(number: u32, from: Address, to: Address, message: &Message) -> Passing<'_> {
    Passing { from: from.into(), to: to.into(), number, content: Content::Message(message) }
}

/// Whether it is the one response that may be as large as a frame between nodes.
fn is_log_page(passing: &Passing<'_>) -> bool {
    matches!(passing.content, Content::Response(_, Response::Operator(OperatorAnswer::Log(_))))
}

/// The maximum frame size of a connection.
fn limit(link: Link) -> usize {
    if matches!(link.0, Endpoint::Client(_)) { LIMIT_CLIENT } else { LIMIT_PEER }
}

fn decode(link: Link, frame: Frame<'_>) -> Result<Came, DecodeError> {
    match (link, frame.kind) {
        ((Endpoint::Node(from), Endpoint::Node(to)), _) => {
            let (from, to, message) = peer::decode(frame, from, to)?;
            Ok(Came::Peer(to, Input::Message { from, message }))
        }
        ((Endpoint::Client(_), _), Kind::Request) => Ok(Came::Request(frame.correlation, from_slice(frame.body)?)),
        ((_, Endpoint::Client(_)), Kind::Response) => Ok(Came::Response(frame.correlation, from_slice(frame.body)?)),
        _ => Err(DecodeError::Expected("a frame of this connection")),
    }
}
