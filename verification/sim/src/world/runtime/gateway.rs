//! Stands in for a node's gateway: passes the requests of clients and placers to the roles, and sends their messages
//! and responses.

use drachma_actors::role::{Input, Message};
use drachma_protocol::ids::{GroupId, NodeId, Origin};
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::client::{Call, RefusalReason, Request, Response};
use drachma_protocol::message::members::ClusterDone;
use drachma_protocol::message::operator::{OperatorAnswer, OperatorCall};
use drachma_protocol::message::placer::{InternalAnswer, InternalCall};
use drachma_protocol::message::{PaxosMessage, TxnMessage};
use drachma_protocol::model::Grant;
use drachma_protocol::placement::cluster::ClusterOrder;
use drachma_protocol::wire::frame;

use super::{Runtime, balancing, maps, role_name};
use crate::checkers::{SentMessage, ViolationClass};
use crate::coverage::{self, CoverageKind};
use crate::draw::permille;
use crate::faults::TrapPoint;
use crate::network::Endpoint;
use crate::trace_event::{TracedContent, TracedMessage};
use crate::world::cluster::Cluster;
use crate::world::cluster::transport::traced_message;
use crate::world::context::Context;
use crate::world::operators::{MEMBERS_CLIENT, members};

impl Runtime {
    /// Shows a message between roles to everything that watches the traffic.
    pub(crate) fn observe_message(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        from: Address,
        to: Address,
        message: &Message,
        bytes: usize,
    ) {
        if let Message::Paxos(message @ (PaxosMessage::Accept(_) | PaxosMessage::Heartbeat(_))) = message {
            cluster.observe_leader(ctx, from, message);
        }
        self.placer_monitor.on_sent(ctx, cluster, from, to, message);
        self.upgrader.on_sent(ctx, cluster, from, to, message);
        self.steady.on_sent(ctx, cluster, from, to, message);
        let sent = SentMessage { from, to, message, bytes, at: ctx.now };
        ctx.notify_checkers(|checker| checker.on_message(&sent));
    }

    /// Handles an input as a node's gateway does, if it is a placer's or a closer's call. Returns any other input.
    pub(crate) fn intercept_internal_call(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        node: usize,
        to: Address,
        input: Input,
    ) -> Option<Input> {
        match input {
            Input::Message { from, message: Message::Txn(TxnMessage::Call(call)) } if to.role == RoleKind::Placer => {
                self.on_internal_call(ctx, cluster, node, from.node, to.group, *call);
                None
            }
            other => Some(other),
        }
    }

    fn on_internal_call(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        node: usize,
        from: NodeId,
        group: GroupId,
        call: InternalCall,
    ) {
        let Some(origin) = call.admit(cluster.nodes[node].map_sync.draft(), from, group) else { return };
        let is_allowed = self.admit_placer_call(ctx, cluster, group, &call);
        let paused = cluster.nodes[node].paused;
        let id = cluster.nodes[node].id;
        let by = call.grant();
        self.steady.on_call(group, &call.call);
        let request = Request { group, call: call.call };
        let to = Address { node: id, group, role: ctx.role_factory.role_for(&request) };
        let response = match request.call {
            _ if paused && (!is_allowed || group == GroupId::NONE) => return,
            _ if !is_allowed => Response::refused(RefusalReason::Malformed),
            Call::Map(call) => {
                let response = maps::map_response(ctx, &cluster.nodes, node);
                cluster.shards.locate((node, cluster.nodes[node].boot), response, &call.accounts)
            }
            Call::Operator(OperatorCall::Load(_)) => {
                Response::Operator(OperatorAnswer::Load(balancing::node_report(ctx, &mut cluster.nodes, node)))
            }
            Call::Operator(OperatorCall::ChangeCluster(call)) => {
                let (result, writes) =
                    self.maps.with_sync(ctx, cluster, node, |sync, _| (sync.order(call.order), sync.writes_left()));
                // A real node responds once its map is saved. Here the placer has to ask again for that.
                match writes {
                    0 => Response::Operator(OperatorAnswer::ChangeCluster(ClusterDone { result })),
                    _ => Response::refused(RefusalReason::Overloaded),
                }
            }
            _ if cluster.nodes[node].enqueue_input(to, Input::Request { origin, request: request.clone(), by }) => {
                return;
            }
            _ if paused => return,
            _ => Response::refused(RefusalReason::WrongNode),
        };
        self.answer_internal_call(ctx, cluster, to, origin, &response);
    }

    /// Whether an order stays within the fault budgets, which also limit the operator who changes members.
    fn admit_placer_call(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        group: GroupId,
        call: &InternalCall,
    ) -> bool {
        let Some(order) = call.of_placer() else { return true };
        match order {
            // A late order could move the state that was corrupted on purpose.
            call if ctx.is_state_corrupted => !call.is_change(),
            OperatorCall::ChangeMembers(change) => members::admit_order(ctx, cluster, group, call.number, change),
            OperatorCall::Close(_) => self.member_operator.closing == Some(group),
            OperatorCall::ChangeCluster(change) => match &change.order {
                ClusterOrder::BootstrapGroup(fact) if cluster.memberships.get(fact.group).is_none() => {
                    let is_inside = fact.founders.iter().all(|node| cluster.includes(*node));
                    let is_allowed = !ctx.healed && is_inside && members::may_begin(ctx, cluster, fact);
                    if is_allowed {
                        self.member_operator.begin_group(
                            ctx,
                            cluster,
                            &mut self.maps,
                            &mut self.shard_operator,
                            fact.clone(),
                        );
                    }
                    is_allowed
                }
                _ => true,
            },
            _ => true,
        }
    }

    /// Sends a response if the request was a placer's or a closer's, and returns whether it was.
    pub(crate) fn answer_internal_call(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        role: Address,
        origin: Origin,
        response: &Response,
    ) -> bool {
        let Some((from, to, answer)) = InternalAnswer::to(origin, role.node, response) else { return false };
        // The order may be in the log, although its leader was deposed.
        if matches!(response, Response::Operator(_)) {
            members::on_reply(ctx, &mut cluster.memberships, role.group, origin.correlation, response);
        }
        let message = Message::Txn(TxnMessage::Answer(Box::new(answer)));
        match cluster.nodes.index_of(to.node) {
            Some(node) if to.node == from.node => {
                cluster.nodes[node].enqueue_input(to, Input::Message { from, message });
            }
            _ => self.send(ctx, cluster, from, to, &message),
        }
        true
    }

    /// Sends a message from one role to another on a different node.
    pub(crate) fn send(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        from: Address,
        to: Address,
        message: &Message,
    ) {
        match message {
            Message::Paxos(message) => ctx.count(CoverageKind::Paxos, message.kind()),
            Message::Txn(message) => {
                if let TxnMessage::Vote(vote) = message {
                    ctx.count(CoverageKind::Vote, coverage::vote(vote.vote));
                }
                ctx.count(CoverageKind::Txn, message.kind());
            }
            Message::Local(_) => {
                return ctx.fail(
                    "wire",
                    ViolationClass::Safety,
                    format!("{} sent {message:?} to another node", role_name(from)),
                );
            }
        }
        let frame = cluster.transport.encode(|out| message.encode_frame(out, frame::NEWEST, from, to));
        self.observe_message(ctx, cluster, from, to, message, frame.len());
        let link = (Endpoint::Node(from.node), Endpoint::Node(to.node));
        cluster.transport.transmit(ctx, link, frame, traced_message(0, from, to, message));

        // Faults that add copies of the message.
        if cluster.transport.network.misdirects() {
            cluster.transport.misdirect(ctx, &cluster.topology, from, to, message);
        }
        if let Message::Txn(TxnMessage::Inquire(_)) = message
            && permille(&mut ctx.rng, ctx.swarm.broadcast_inquiries)
        {
            cluster.transport.send_to_whole_group(ctx, &cluster.topology, from, to, message);
        }
        if let Message::Paxos(message) = message {
            cluster.transport.mangle(ctx, from, to, message);
        }
    }

    /// Handles a client's request as a node's gateway does: answers or refuses it, or passes it to a role.
    pub(crate) fn on_request(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        to: Address,
        origin: Origin,
        request: Request,
        by: Grant,
    ) {
        if request.call.permission().is_some_and(|needed| !by.has(needed)) {
            return reply(ctx, cluster, to, origin, &Response::refused(RefusalReason::Denied));
        }
        let Some(node) = cluster.nodes.index_of(to.node) else { return };
        self.steady.on_call(to.group, &request.call);

        match &request.call {
            Call::Map(_) if cluster.nodes[node].paused => return,
            Call::Map(call) => {
                let response = maps::map_response(ctx, &cluster.nodes, node);
                let response = cluster.shards.locate((node, cluster.nodes[node].boot), response, &call.accounts);
                return reply(ctx, cluster, to, origin, &response);
            }
            // A late order could move the state that was corrupted on purpose.
            Call::Operator(OperatorCall::Move(_) | OperatorCall::MoveAccounts(_) | OperatorCall::Close(_))
                if ctx.is_state_corrupted =>
            {
                return;
            }
            Call::Operator(OperatorCall::ChangeMembers(call))
                if !members::admit_order(ctx, cluster, to.group, origin.correlation, call) =>
            {
                return;
            }
            _ => {}
        }

        if !cluster.nodes[node].enqueue_input(to, Input::Request { origin, request, by }) && !cluster.nodes[node].paused
        {
            return reply(ctx, cluster, to, origin, &Response::refused(RefusalReason::WrongNode));
        }
        self.run_node(ctx, cluster, node);
        if cluster.nodes[node].is_up() && cluster.traps.is_due_at(node, TrapPoint::AfterRequest) {
            cluster.fire_trap(ctx);
        }
    }
}

/// Sends a response to a client.
pub(crate) fn reply(ctx: &mut Context<'_>, cluster: &mut Cluster, from: Address, to: Origin, response: &Response) {
    ctx.count(CoverageKind::Response, response.kind());
    if let Response::Refused(refused) = response {
        ctx.count(CoverageKind::Refusal, coverage::why(refused.why));
    }
    if let Response::Operator(OperatorAnswer::ReplaceDisk(done)) = response {
        ctx.count(CoverageKind::Admission, coverage::admission(done.end));
    }
    if let Response::Operator(OperatorAnswer::LeaderHandover(done)) = response {
        ctx.count(CoverageKind::LeaderHandover, coverage::leader_handover(done.end));
    }
    if let Response::Operator(OperatorAnswer::Move(done) | OperatorAnswer::MoveAccounts(done)) = response {
        ctx.count(CoverageKind::Order, coverage::order(done.result));
    }
    if to.connection == u64::from(ctx.swarm.client_count + MEMBERS_CLIENT) {
        members::on_reply(ctx, &mut cluster.memberships, from.group, to.correlation, response);
    }
    let frame = cluster
        .transport
        .encode(|out| frame::encode(out, frame::NEWEST, frame::FrameKind::Response, to.correlation, response));
    let link = (Endpoint::Node(from.node), Endpoint::Client(to.connection as u32));
    let (_, receiver) = link;
    let content = TracedContent::Response(to.correlation, response);
    cluster.transport.transmit(
        ctx,
        link,
        frame,
        TracedMessage { from: from.into(), to: receiver.into(), number: 0, content },
    );
}
