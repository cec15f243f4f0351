//! Reassembles the bytes that arrive on a link, decodes them with the production decoder, and delivers each frame to
//! its node or client. A damaged frame must be rejected, and an intact one must not.

use bytes::Bytes;
use drachma_actors::role::{Backlog, Direction, Input};
use drachma_protocol::ids::Origin;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::client::{Request, Response};
use drachma_protocol::message::peer;
use drachma_protocol::time::Time;
use drachma_protocol::wire::codec::{DecodeError, from_slice};
use drachma_protocol::wire::frame::{self, Frame, FrameError};

use super::clients::Clients;
use super::cluster::Cluster;
use super::cluster::nodes::Nodes;
use super::cluster::transport::{FRAME_TIMEOUT, frame_limit, traced_message};
use super::context::Context;
use super::events::Event;
use super::runtime::{Runtime, delays};
use crate::checkers::ViolationClass;
use crate::coverage::{self, CoverageKind, Wire};
use crate::network::{Arrival, BacklogReport, Endpoint, FrameDamage, Link, ReceiveBuffer};
use crate::trace_event::{TraceEvent, TracedContent, TracedMessage};

/// A complete frame, decoded.
enum Received {
    Peer(Address, Input),
    Request(u64, Request),
    Response(u64, Response),
}

/// Bytes arrive on a link. Usually they are one complete frame with nothing pending before it.
pub(crate) fn on_frame(
    ctx: &mut Context<'_>,
    cluster: &mut Cluster,
    runtime: &mut Runtime,
    clients: &mut Clients,
    (link, number): (Link, u32),
    arrival: Arrival,
    bytes: &Bytes,
) {
    let (sender, receiver) = link;
    let Some(connection) = arrival.connection else {
        return receive(ctx, cluster, runtime, clients, (link, number), bytes, false); // A duplicate or straggler.
    };
    if !cluster.transport.network.is_connected(link, connection) {
        ctx.record(b"reset", || {
            TraceEvent::Broken(number, sender, receiver, format!("connection reset, {} bytes lost", bytes.len()))
        });
        return ctx.count(CoverageKind::Wire, coverage::wire(Wire::Reset));
    }
    if !is_listening(&cluster.nodes, receiver) {
        return trace_undelivered(ctx, link, number);
    }
    let (stream, _) = cluster.transport.network.stream(link);
    if stream.bytes.is_empty() && arrival.damage == FrameDamage::None {
        return receive(ctx, cluster, runtime, clients, (link, number), bytes, false);
    }
    stream.bytes.extend_from_slice(bytes);
    stream.tainted |= arrival.damage == FrameDamage::Corrupted;
    drain_stream(ctx, cluster, runtime, clients, link, number);
    if arrival.damage == FrameDamage::Truncated && cluster.transport.network.is_connected(link, connection) {
        ctx.count(CoverageKind::Wire, coverage::wire(Wire::Truncated));
        cluster.transport.close(ctx, &cluster.nodes, link, "in the middle of a frame");
    }
}

/// Tells the replicas and leaders at one end of a link that its backlog makes progress. The receiver passes that on to
/// the sender.
pub(crate) fn on_backlog(
    ctx: &mut Context<'_>,
    cluster: &mut Cluster,
    runtime: &mut Runtime,
    link: Link,
    report: BacklogReport,
    direction: Direction,
) {
    let (Endpoint::Node(sender), Endpoint::Node(receiver)) = link else { return };
    let (own, peer) = if direction == Direction::Inbound { (receiver, sender) } else { (sender, receiver) };
    let network = &cluster.transport.network;
    let Some(node) = cluster.nodes.index_of(own) else { return };
    let host = &mut cluster.nodes[node];
    if !host.is_up() || host.paused || !network.is_connected(link, report.connection) {
        return;
    }

    let back = (Endpoint::Node(receiver), Endpoint::Node(sender));
    if direction == Direction::Inbound && !network.is_cut(back) {
        ctx.schedule_in(1 + network.delay(back), Event::Backlog { link, report, direction: Direction::Outbound });
    }
    let since = Time(host.clock(ctx.now).0.saturating_sub(report.age));
    for role_slot in &mut host.role_slots {
        if matches!(role_slot.address.role, RoleKind::Replica | RoleKind::Leader) {
            role_slot.mailbox.push_back(Input::Backlog(Backlog { node: peer, direction, since }));
        }
    }
    ctx.record(b"backlog", || TraceEvent::Node(own, "has a backlog", format!("{direction:?}, with {peer}")));
    runtime.run_node(ctx, cluster, node);
}

/// Takes complete frames off a stream, and ensures that an incomplete rest does not stay forever.
fn drain_stream(
    ctx: &mut Context<'_>,
    cluster: &mut Cluster,
    runtime: &mut Runtime,
    clients: &mut Clients,
    link: Link,
    number: u32,
) {
    loop {
        let (stream, connection) = cluster.transport.network.stream(link);
        let frame_length = match frame::length(&stream.bytes, frame_limit(link)) {
            Err(error) => return cluster.transport.refuse(ctx, &cluster.nodes, link, &error),
            Ok(Some(frame_length)) if frame_length <= stream.bytes.len() => frame_length,
            Ok(_) if stream.bytes.is_empty() => return,
            Ok(_) => return ctx.schedule_in(FRAME_TIMEOUT, Event::FrameTimeout { link, connection }),
        };
        let ReceiveBuffer { bytes, tainted } = std::mem::take(stream);
        stream.bytes = bytes[frame_length..].to_vec();
        // After a damaged length the decoder is not at the start of a frame, even if the following bytes are
        // correct.
        stream.tainted = tainted && !stream.bytes.is_empty();
        receive(ctx, cluster, runtime, clients, (link, number), &bytes[..frame_length], tainted);
        if !cluster.transport.network.is_connected(link, connection) || ctx.verdict.has_failed() {
            return; // It was rejected.
        }
    }
}

fn is_listening(nodes: &Nodes, endpoint: Endpoint) -> bool {
    match endpoint {
        Endpoint::Client(_) => true,
        Endpoint::Node(node) => nodes.index_of(node).is_some_and(|node| nodes[node].is_up()),
    }
}

/// The receiver does not exist any more.
fn trace_undelivered(ctx: &mut Context<'_>, link: Link, number: u32) {
    let (sender, receiver) = link;
    ctx.trace.note(ctx.now, || TraceEvent::Broken(number, sender, receiver, "the receiver is down".to_owned()));
}

/// Handles a complete frame. `number` identifies its last part in the trace; `tainted` says that the network has
/// corrupted it.
fn receive(
    ctx: &mut Context<'_>,
    cluster: &mut Cluster,
    runtime: &mut Runtime,
    clients: &mut Clients,
    (link, number): (Link, u32),
    bytes: &[u8],
    tainted: bool,
) {
    let (sender, receiver) = link;
    if !is_listening(&cluster.nodes, receiver) {
        return trace_undelivered(ctx, link, number);
    }
    let received = match frame::decode(bytes).and_then(|frame| decode(link, frame).map_err(FrameError::Body)) {
        Ok(received) => received,
        Err(error) => {
            // Only a frame that the network has damaged may fail to decode, and `refuse` checks that.
            let (stream, _) = cluster.transport.network.stream(link);
            stream.tainted |= tainted;
            return cluster.transport.refuse(ctx, &cluster.nodes, link, &error);
        }
    };
    if tainted {
        return ctx.fail("wire", ViolationClass::Safety, format!("{link:?}: a damaged frame passes: {bytes:x?}"));
    }
    match (received, link) {
        (Received::Peer(to, input), (_, Endpoint::Node(node))) => {
            if let Input::Message { from, message } = &input {
                ctx.record(bytes, || TraceEvent::Arrived(traced_message(number, *from, to, message)));
            }
            let Some(node) = cluster.nodes.index_of(node) else { return };
            let delay = delays::message_delay(ctx, &input);
            if delay > 0 {
                let boot = cluster.nodes[node].boot;
                return ctx.schedule_in(delay, Event::LocalInput { node, boot, to, input: Box::new(input) });
            }
            if let Some(input) = runtime.intercept_internal_call(ctx, cluster, node, to, input) {
                cluster.nodes[node].receive(to, input);
            }
            runtime.run_node(ctx, cluster, node);
        }
        (Received::Request(correlation, request), (Endpoint::Client(client), Endpoint::Node(node))) => {
            let to = Address { node, group: request.group, role: ctx.role_factory.role_for(&request) };
            ctx.record(bytes, || {
                let content = TracedContent::Request(correlation, &request);
                TraceEvent::Arrived(TracedMessage { from: sender.into(), to: to.into(), number, content })
            });
            let origin = Origin { connection: u64::from(client), correlation };
            let by = clients.grant_of(ctx, client, node, origin, &request);
            runtime.on_request(ctx, cluster, to, origin, request, by);
        }
        (Received::Response(correlation, response), (Endpoint::Node(node), Endpoint::Client(client))) => {
            ctx.record(bytes, || {
                let content = TracedContent::Response(correlation, &response);
                TraceEvent::Arrived(TracedMessage { from: sender.into(), to: receiver.into(), number, content })
            });
            clients.on_response(ctx, cluster, client, correlation, node, &response);
        }
        _ => ctx.fail("wire", ViolationClass::Safety, format!("{link:?}: a frame of another kind of connection")),
    }
}

fn decode(link: Link, frame: Frame<'_>) -> Result<Received, DecodeError> {
    match (link, frame.kind) {
        ((Endpoint::Node(from), Endpoint::Node(to)), _) => {
            let peer::PeerFrame { from, to, message } = peer::decode(frame, from, to)?;
            Ok(Received::Peer(to, Input::Message { from, message: message.into() }))
        }
        ((Endpoint::Client(_), _), frame::FrameKind::Request) => {
            Ok(Received::Request(frame.correlation, from_slice(frame.body)?))
        }
        ((_, Endpoint::Client(_)), frame::FrameKind::Response) => {
            Ok(Received::Response(frame.correlation, from_slice(frame.body)?))
        }
        _ => Err(DecodeError::Expected("a frame of this connection")),
    }
}
