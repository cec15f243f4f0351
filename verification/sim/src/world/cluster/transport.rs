//! Encodes frames and sends them over the simulated network, breaks connections, and decides when nodes notice that.

use std::collections::BTreeSet;

use bytes::Bytes;
use drachma_actors::role::{Direction, Input, Message};
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::client::{Call, Request, Response};
use drachma_protocol::message::operator::OperatorAnswer;
use drachma_protocol::message::{PaxosMessage, TxnMessage};
use drachma_protocol::wire::frame::{self, FrameError, LIMIT_CLIENT, LIMIT_PEER};

use super::nodes::Nodes;
use crate::checkers::ViolationClass;
use crate::coverage::{self, CoverageKind, Wire};
use crate::draw::{exponential, pick};
use crate::network::{Endpoint, FrameDamage, Link, Network};
use crate::shape::ClusterShape;
use crate::trace_event::{FaultStage, TraceEvent, TracedContent, TracedMessage};
use crate::world::clients::failover::LeaderLoss;
use crate::world::context::Context;
use crate::world::events::{Event, LinkChange};

/// Usual time until a broken or new connection is noticed, in microseconds.
const FAST_DETECTION: u64 = 3_000;
/// Time until a change is noticed without any signal, in microseconds.
const SLOW_DETECTION: u64 = 2_000_000;
/// How long the rest of a frame may take, in microseconds, before the connection is closed. Real nodes use the same
/// value for their peers.
pub(crate) const FRAME_TIMEOUT: u64 = 15_000_000;

/// The connections between nodes, and between clients and nodes.
pub(crate) struct Transport {
    pub(crate) network: Network,
    /// Pairs of nodes: the first has been notified that its link to the second is down.
    pub(crate) known_down: BTreeSet<(NodeId, NodeId)>,
    /// How nodes detect the loss of a peer while a failover is measured.
    pub(crate) measured_loss: Option<LeaderLoss>,
    /// The buffer in which frames are encoded.
    scratch: Vec<u8>,
    frames_sent: u32,
}

impl Transport {
    pub(crate) fn new(network: Network) -> Transport {
        Transport { network, known_down: BTreeSet::new(), measured_loss: None, scratch: Vec::new(), frames_sent: 0 }
    }

    /// Stalls all links of a node until then.
    pub(crate) fn clog(&mut self, ctx: &Context<'_>, nodes: &Nodes, node: NodeId, until: u64) {
        if ctx.healed {
            return;
        }
        let peers = nodes.iter().map(|node| Endpoint::Node(node.id));
        let others: Vec<Endpoint> = peers.chain((0..ctx.swarm.client_count).map(Endpoint::Client)).collect();
        let node = Endpoint::Node(node);
        for other in others.into_iter().filter(|other| *other != node) {
            self.network.clog((node, other), until);
            self.network.clog((other, node), until);
        }
    }

    /// Notifies the new roles of a group of the links that their node knows to be down.
    pub(crate) fn report_down_links(&self, nodes: &mut Nodes, node: usize, group: GroupId) {
        let host = &mut nodes[node];
        for (_, peer) in self.known_down.iter().filter(|(watcher, _)| *watcher == host.id) {
            for role_slot in host.role_slots.iter_mut().filter(|role_slot| role_slot.address.group == group) {
                role_slot.mailbox.push_back(Input::Link { node: *peer, up: false });
            }
        }
    }

    /// Schedules that a node notices the loss or return of another one, if it is still true by then. This is only a
    /// hint, and may be late.
    pub(crate) fn schedule_link_change(
        &self,
        ctx: &mut Context<'_>,
        nodes: &Nodes,
        watcher: usize,
        peer: NodeId,
        change: LinkChange,
    ) {
        let boot = nodes[watcher].boot;
        let soon = ctx.rng.chance(80) || ctx.healed;
        let mean = match self.measured_loss {
            Some(LeaderLoss::Silent) => return,
            Some(LeaderLoss::Noticed) => ctx.swarm.network.mean_delay,
            None if soon => FAST_DETECTION,
            None => SLOW_DETECTION,
        };
        let link = (Endpoint::Node(peer), Endpoint::Node(nodes[watcher].id));
        let delay = self.network.delay(link) + exponential(&mut ctx.rng, mean);
        ctx.schedule_in(1 + delay, Event::Link { node: watcher, boot, peer, change });
    }

    /// Cuts links for `length` microseconds.
    pub(crate) fn cut(&mut self, ctx: &mut Context<'_>, nodes: &Nodes, links: BTreeSet<Link>, length: u64) {
        self.network.cut(&links);
        // Usually a partition only causes silence; sometimes connections break.
        if ctx.rng.chance(30) {
            for (watcher, peer) in node_pairs(nodes, &links) {
                self.schedule_link_change(ctx, nodes, watcher, peer, LinkChange::Down);
            }
        }
        ctx.schedule_in(length, Event::HealLinks(links));
    }

    pub(crate) fn heal_links(&mut self, ctx: &mut Context<'_>, nodes: &Nodes, links: &BTreeSet<Link>) {
        if ctx.healed {
            return; // All links were repaired at once.
        }
        self.network.heal_cut(links);
        ctx.record(b"mend", || TraceEvent::Fault(FaultStage::Ended, format!("{} links restored", links.len())));
        for (watcher, peer) in node_pairs(nodes, links) {
            self.schedule_link_change(ctx, nodes, watcher, peer, LinkChange::Up);
        }
    }

    /// A role asks the nodes of a group one after the other, since it cannot know the leader. Here copies go to all of
    /// them at once, and so also to a deposed leader that does not know it yet.
    pub(crate) fn send_to_whole_group(
        &mut self,
        ctx: &mut Context<'_>,
        topology: &ClusterShape,
        from: Address,
        to: Address,
        message: &Message,
    ) {
        ctx.count(CoverageKind::Wire, coverage::wire(Wire::AskedAround));
        let others = topology.members(to.group).iter().filter(|node| ![to.node, from.node].contains(node));
        for node in others.copied().collect::<Vec<_>>() {
            let to = Address { node, ..to };
            let frame = self.encode(|out| message.encode_frame(out, frame::NEWEST, from, to));
            self.transmit(
                ctx,
                (Endpoint::Node(from.node), Endpoint::Node(node)),
                frame,
                traced_message(0, from, to, message),
            );
        }
    }

    /// Sends a copy to the wrong role, or to another group.
    pub(crate) fn misdirect(
        &mut self,
        ctx: &mut Context<'_>,
        topology: &ClusterShape,
        from: Address,
        to: Address,
        message: &Message,
    ) {
        let role = pick(&mut ctx.rng, &RoleKind::ALL);
        let other = topology.groups_on(to.node).into_iter().find(|group| *group != to.group);
        let (from, to) = match (message, other) {
            // Messages to a participant name their transaction, so a group that does not take part can tell.
            (Message::Txn(TxnMessage::Prepare(_) | TxnMessage::Resolve(_) | TxnMessage::StepBatch(_)), Some(group))
                if ctx.rng.chance(50) =>
            {
                (from, Address { group, ..to })
            }
            _ if role == to.role => return,
            _ => (from, Address { role, ..to }),
        };
        ctx.count(CoverageKind::Wire, coverage::wire(Wire::Misdirected));
        let frame = self.encode(|out| message.encode_frame(out, frame::NEWEST, from, to));
        self.transmit(
            ctx,
            (Endpoint::Node(from.node), Endpoint::Node(to.node)),
            frame,
            traced_message(0, from, to, message),
        );
    }

    /// Sends a copy with invalid log entries, as from a peer with faulty memory.
    pub(crate) fn mangle(&mut self, ctx: &mut Context<'_>, from: Address, to: Address, message: &PaxosMessage) {
        let mut mangled = message.clone();
        let entries = match &mut mangled {
            PaxosMessage::Accept(accept) => std::slice::from_mut(&mut accept.entry),
            PaxosMessage::Synchronise(synchronise) => synchronise.entries.as_mut_slice(),
            _ => return,
        };
        if entries.is_empty() || !self.network.mangles() {
            return;
        }
        let index = ctx.rng.below(entries.len() as u64) as usize;
        let kept_bytes = ctx.rng.below(entries[index].len() as u64) as usize;
        entries[index].truncate(kept_bytes);
        ctx.count(CoverageKind::Wire, coverage::wire(Wire::Mangled));
        let mut bytes = Vec::new();
        let mangled = Message::Paxos(mangled);
        mangled.encode_frame(&mut bytes, frame::NEWEST, from, to);
        self.transmit(
            ctx,
            (Endpoint::Node(from.node), Endpoint::Node(to.node)),
            bytes.into(),
            traced_message(0, from, to, &mangled),
        );
    }

    pub(crate) fn send_request(
        &mut self,
        ctx: &mut Context<'_>,
        client: u32,
        node: NodeId,
        correlation: u64,
        request: &Request,
    ) {
        ctx.count(CoverageKind::Call, request.call.kind());
        if let Call::Command(command) = &request.call {
            ctx.count(CoverageKind::Command, coverage::command(command.kind));
        }
        ctx.notify_checkers(|checker| checker.on_request_copy(client, correlation, request));
        let frame =
            self.encode(|out| frame::encode(out, frame::NEWEST, frame::FrameKind::Request, correlation, request));
        let link = (Endpoint::Client(client), Endpoint::Node(node));
        let (sender, receiver) = link;
        let content = TracedContent::Request(correlation, request);
        self.transmit(ctx, link, frame, TracedMessage { from: sender.into(), to: receiver.into(), number: 0, content });
    }

    /// Encodes a frame into an allocation of exactly its size.
    pub(crate) fn encode(&mut self, encode: impl FnOnce(&mut Vec<u8>)) -> Bytes {
        self.scratch.clear();
        encode(&mut self.scratch);
        Bytes::copy_from_slice(&self.scratch)
    }

    /// Lets the network decide whether, when and in what state a frame arrives, and schedules each arrival.
    pub(crate) fn transmit(&mut self, ctx: &mut Context<'_>, link: Link, frame: Bytes, traced: TracedMessage<'_>) {
        let (sender, receiver) = link;
        let is_for_client = matches!(receiver, Endpoint::Client(_)) && !is_log_page(&traced);
        if frame.len() > if is_for_client { LIMIT_CLIENT } else { frame_limit(link) } {
            return ctx.fail("wire", ViolationClass::Safety, format!("{link:?}: {} bytes fit no frame", frame.len()));
        }
        self.frames_sent = self.frames_sent.wrapping_add(1);
        let traced = TracedMessage { number: self.frames_sent, ..traced };
        let delivery = self.network.send(ctx.now, sender, receiver, frame.len());
        if delivery.first.is_none() {
            ctx.record(b"lost", || TraceEvent::Lost(traced));
            ctx.count(CoverageKind::Wire, coverage::wire(Wire::Lost));
        }
        if delivery.straggles {
            ctx.count(CoverageKind::Wire, coverage::wire(Wire::Straggled));
        }
        if delivery.second.is_some() {
            ctx.count(CoverageKind::Wire, coverage::wire(Wire::Doubled));
        }
        for report in delivery.backlogs {
            ctx.schedule_at(report.at, Event::Backlog { link, report, direction: Direction::Inbound });
        }
        for arrival in [delivery.first, delivery.second].into_iter().flatten() {
            ctx.trace.note(ctx.now, || TraceEvent::Sent(traced, arrival.at - ctx.now));
            let bytes = match arrival.damage {
                FrameDamage::None => frame.clone(),
                damage => Bytes::from(self.network.damaged(damage, &frame)),
            };
            ctx.schedule_at(arrival.at, Event::Frame { link, number: traced.number, arrival, bytes });
        }
    }

    pub(crate) fn on_frame_timeout(&mut self, ctx: &mut Context<'_>, nodes: &Nodes, link: Link, connection: u32) {
        let (stream, current) = self.network.stream(link);
        if current == connection && !stream.bytes.is_empty() {
            ctx.count(CoverageKind::Wire, coverage::wire(Wire::Swallowed));
            self.close(ctx, nodes, link, "waiting for the rest of a frame");
        }
    }

    /// Closes a connection whose frame could not be decoded. Fails the run if the network had not damaged that frame.
    pub(crate) fn refuse(&mut self, ctx: &mut Context<'_>, nodes: &Nodes, link: Link, error: &FrameError) {
        if !self.network.stream(link).0.tainted {
            return ctx.fail(
                "wire",
                ViolationClass::Safety,
                format!("{link:?}: a frame that was not damaged: {error}"),
            );
        }
        ctx.count(CoverageKind::Wire, coverage::wire(Wire::Corrupted));
        self.close(ctx, nodes, link, "at a damaged frame");
    }

    /// Closes a connection, in this direction at once; both nodes will notice.
    pub(crate) fn close(&mut self, ctx: &mut Context<'_>, nodes: &Nodes, link: Link, why: &str) {
        let (sender, receiver) = link;
        ctx.record(b"close", || TraceEvent::Broken(0, sender, receiver, format!("closed {why}")));
        self.network.disconnect(ctx.now, link);
        if let (Endpoint::Node(a), Endpoint::Node(b)) = link {
            for (watcher, peer) in [(a, b), (b, a)] {
                if let Some(watcher) = nodes.index_of(watcher) {
                    self.schedule_link_change(ctx, nodes, watcher, peer, LinkChange::Broken);
                }
            }
        }
    }
}

/// The nodes at the ends of these links, each as the watcher of the other.
fn node_pairs(nodes: &Nodes, links: &BTreeSet<Link>) -> Vec<(usize, NodeId)> {
    let mut pairs = BTreeSet::new();
    for link in links {
        if let (Endpoint::Node(a), Endpoint::Node(b)) = link {
            pairs.extend(nodes.index_of(*a).map(|watcher| (watcher, *b)));
            pairs.extend(nodes.index_of(*b).map(|watcher| (watcher, *a)));
        }
    }
    pairs.into_iter().collect()
}

pub(crate) fn traced_message(number: u32, from: Address, to: Address, message: &Message) -> TracedMessage<'_> {
    TracedMessage { from: from.into(), to: to.into(), number, content: TracedContent::Message(message) }
}

/// Whether it is the one response that may be as large as a frame between nodes.
fn is_log_page(traced: &TracedMessage<'_>) -> bool {
    matches!(traced.content, TracedContent::Response(_, Response::Operator(OperatorAnswer::Log(_))))
}

/// The maximum frame size of a connection.
pub(crate) fn frame_limit(link: Link) -> usize {
    let (sender, _) = link;
    if matches!(sender, Endpoint::Client(_)) { LIMIT_CLIENT } else { LIMIT_PEER }
}
