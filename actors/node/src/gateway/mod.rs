//! The gateway: routes clients' requests to the roles, and their responses back.
//!
//! A request comes from the transport through the [`ingress`]. [`access`] decides whether its user may make the call,
//! [`responder`] names the role that serves it, and the [`turn`] batches it with others for that role. Its response
//! returns to the connection that [`clients`] has for it.
//!
//! The gateway responds itself to calls that concern the node, from its [`locations`] or its [`Monitor`]. The calls of
//! placers and closers, and the node's [`own_requests`], take the same route as a client's.
//!
//! The parts own their state, and only this file connects them. All run on the main thread, within one actor.

mod access;
mod clients;
mod expired;
mod ingress;
mod locations;
mod own_requests;
mod responder;
mod turn;

use std::rc::Rc;
use std::time::Duration;

use actix::{Actor, ActorContext, AsyncContext, Context, Handler};
use drachma_actors::role::{Input, Message};
use drachma_config::NodeConfig;
use drachma_protocol::ids::{GroupId, NodeId, Origin};
use drachma_protocol::message::TxnMessage;
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::changes::ChangesCall;
use drachma_protocol::message::client::{Call, PingCall, PingDone, RefusalReason, Request, Response};
use drachma_protocol::message::faults::FaultsDone;
use drachma_protocol::message::members::{ClusterDone, ClusterPage};
use drachma_protocol::message::moves::OrderResult;
use drachma_protocol::message::operator::{
    BootstrapInfo, LeaderHandoverCall, MoveDone, NoArguments, OperatorAnswer, OperatorCall,
};
use drachma_protocol::message::placer::InternalAnswer;
use drachma_protocol::model::Grant;
use drachma_protocol::placement::cluster::{ClusterOrder, ClusterResult};
use tokio::sync::oneshot;

use crate::map_sync::MapSyncDriver;
use crate::monitor::{Monitor, POLL_EVERY, POLL_TIMEOUT, Scrape};
use crate::process::clock::duration;
use crate::roles::group::NodeEnvironment;
use crate::roles::mailbox::{EndOfTurn, Halt, InternalCalls, MapDiscovery, Replies, RoleBatch};
use crate::security::AuditLog;
use crate::storage::blocking;
use crate::transport::faults::MAX_DELAY;
use crate::transport::{InboundHandler, Links};
use access::{AccessControl, Disposition};
use clients::Clients;
use expired::ExpiredHandovers;
use ingress::Ingress;
use locations::Locations;
use own_requests::{OWN_CONNECTION, OwnRequests, Purpose};
use responder::Responder;
use turn::Turn;

/// Interval between searches for requests of ended connections that never got a response.
const ORPHAN_EXPIRY_INTERVAL: Duration = Duration::from_secs(60);

/// The requests from one read of a socket.
struct RequestBatch {
    requests: Vec<(Origin, Request)>,
    by: Grant,
}

impl actix::Message for RequestBatch {
    type Result = ();
}

/// The node is about to stop, and hands each leadership over to the most up-to-date follower. The channel closes when
/// that has succeeded or failed. Clients are served meanwhile.
pub(crate) struct PrepareShutdown(pub(crate) oneshot::Sender<()>);

impl actix::Message for PrepareShutdown {
    type Result = ();
}

/// A group has stopped on this node, so its roles respond to nothing more.
pub(crate) struct GroupStopped(pub(crate) GroupId);

impl actix::Message for GroupStopped {
    type Result = ();
}

pub(crate) struct GatewayActor {
    node: NodeEnvironment,
    map_sync: Rc<MapSyncDriver>,
    // Those of the main thread.
    links: Rc<Links>,
    bootstrap: BootstrapInfo,
    clients: Clients,
    access: AccessControl,
    turn: Turn,
    locations: Locations,
    own_requests: OwnRequests,
    expired_handovers: ExpiredHandovers,
    monitor: Monitor,
}

/// Runs the gateway in `context`, whose address the registry has. Returns its interface for the transport.
pub(crate) fn start(
    context: Context<GatewayActor>,
    config: &NodeConfig,
    node: &NodeEnvironment,
    map_sync: Rc<MapSyncDriver>,
    links: Rc<Links>,
    monitor: Monitor,
) -> Box<dyn InboundHandler> {
    let clients = Clients::default();
    let locations = Locations::new(config, &map_sync.draft().owners);
    let actor = GatewayActor {
        node: node.clone(),
        map_sync: map_sync.clone(),
        links,
        bootstrap: BootstrapInfo {
            configuration: config.bootstrap.clone(),
            settings: config.settings.clone(),
            access: String::new(),
        },
        clients: clients.clone(),
        access: AccessControl::new(node, map_sync.clone(), clients.clone()),
        turn: Turn::new(context.address(), node.registry.gateway().gauge.clone()),
        locations,
        own_requests: OwnRequests::default(),
        expired_handovers: ExpiredHandovers::default(),
        monitor,
    };
    let NodeEnvironment { registry, reconnect, counters, .. } = node.clone();
    Box::new(Ingress { registry, clients, gateway: context.run(actor), reconnect, map_sync, counters })
}

// Requests and responses.
impl GatewayActor {
    fn on_client_request(&mut self, origin: Origin, mut request: Request, by: &Grant) {
        if !self.access.permits(origin, &request.call, by) {
            return self.answer(origin, &Response::refused(RefusalReason::Denied));
        }
        AuditLog::admitted(by, &request);
        // A tenant must not be able to raise an alert, so this report only counts from a reader of everything, or from
        // the HTTP API of a node.
        if let Call::Changes(ChangesCall::Rows(rows)) = &request.call
            && let Some(timestamp) = rows.reported_unreadable()
            && (by.reads_everything() || self.access.is_node(origin))
        {
            self.monitor.on_unreadable_change(timestamp);
        }
        match self.access.intercept(origin, &mut request, by) {
            Disposition::Route => self.route(origin, request, by),
            Disposition::Respond(response) => self.answer(origin, &response),
            Disposition::Deferred => {}
        }
    }

    fn route(&mut self, origin: Origin, request: Request, by: &Grant) {
        let response = match Responder::of(&request.call) {
            Responder::Role(role) => self.forward(origin, request, role, by),
            Responder::Gateway => self.serve(origin, request, by),
        };
        if let Some(response) = response {
            self.answer(origin, &response);
        }
    }

    /// Queues a request for its role until the end of the turn. Returns the response if it is refused instead.
    fn forward(&mut self, origin: Origin, request: Request, role: RoleKind, by: &Grant) -> Option<Response> {
        let NodeEnvironment { identity, registry, counters, .. } = &self.node;
        let group = request.group;
        // The roles lack the maps for these two checks.
        match &request.call {
            Call::Operator(OperatorCall::ChangeMembers(call)) if !call.fits(group, &identity.view.map()) => {
                return Some(Response::refused(RefusalReason::Malformed));
            }
            Call::Operator(OperatorCall::MoveAccounts(call)) if !call.order.fits(self.locations.shards()) => {
                let done = MoveDone { result: OrderResult::TooManyMovedAccounts };
                return Some(Response::Operator(OperatorAnswer::MoveAccounts(done)));
            }
            _ => {}
        }

        let is_of_operator = matches!(request.call, Call::Operator(_));
        let input = Input::Request { origin, request, by: by.clone() };
        // The placement group serves only operators. Their requests are delivered one by one, because a client's
        // request could join a batch unchecked.
        if let Some(batch) = self.turn.batch_for(group, role) {
            batch.inputs.push(input);
        } else if registry.has_role(group, role) && !self.map_sync.draft().is_placement(group) {
            self.turn.add_batch(RoleBatch { group, role, inputs: vec![input] });
        } else if !is_of_operator || registry.deliver(group, role, vec![input]).is_err() {
            counters.requests_misrouted.increment();
            return Some(Response::refused(RefusalReason::WrongNode));
        }
        None
    }

    /// Sends a response to its origin: the node itself, a placer or closer, or a client.
    fn answer(&mut self, origin: Origin, response: &Response) {
        if origin.connection == OWN_CONNECTION {
            return self.on_own_response(origin.correlation, response);
        }
        let Some((from, to, answer)) = InternalAnswer::to(origin, self.node.identity.node, response) else {
            return self.answer_client(origin, response);
        };
        let message = Message::Txn(TxnMessage::Answer(Box::new(answer)));
        if to.node == from.node {
            // The caller's group may have left this node.
            let _ = self.node.registry.deliver(to.group, to.role, vec![Input::Message { from, message }]);
        } else {
            self.links.send(from, to, &message);
            self.links.flush();
        }
    }

    fn answer_client(&mut self, origin: Origin, response: &Response) {
        let NodeEnvironment { clock, counters, security, .. } = &self.node;
        let client = self.clients.get(origin.connection);
        let request = client.as_ref().and_then(|client| client.answer(origin.correlation, response));
        let (Some(client), Some(request)) = (client, request) else {
            self.clients.answer_orphan(origin, response);
            return counters.responses_unwanted.increment();
        };
        let now = clock.now();
        client.touch(now);
        if response.has_denial() {
            counters.requests_denied.increment();
            if let Some(security) = security {
                security.audit.denied(client.slot.address, client.slot.audit_identity().as_ref(), request.kind);
            }
        }
        self.monitor.traffic.record(&request, response, now);
        self.turn.flush_later(origin.connection);
    }
}

// The calls that concern the node. Each method returns `None` if the response follows later.
impl GatewayActor {
    fn serve(&mut self, origin: Origin, Request { group, call }: Request, by: &Grant) -> Option<Response> {
        let NodeEnvironment { identity, registry, faults, .. } = &self.node;
        let answer = match call {
            Call::Grant(_) => return Some(Response::Grant(by.clone())),
            Call::Map(call) => return Some(self.locations.map(&call.accounts, &identity.view, registry)),
            Call::Ping(PingCall { request }) => {
                let waiting = self.clients.get(origin.connection).is_some_and(|client| client.waits_for(request));
                return Some(Response::Ping(PingDone { request, waiting }));
            }
            Call::Operator(OperatorCall::ChangeCluster(call)) => return self.change_cluster(origin, call.order),
            Call::Operator(OperatorCall::Resume(_)) => return self.resume(origin, group),
            Call::Operator(OperatorCall::Problems(_)) => {
                self.monitor.request_problems(origin);
                return None;
            }
            Call::Operator(OperatorCall::Load(_)) => {
                let is_accepted = self.monitor.request_load_report(origin);
                return (!is_accepted).then(|| Response::refused(RefusalReason::Overloaded));
            }
            Call::Operator(OperatorCall::Performance(_)) => {
                OperatorAnswer::Performance(self.monitor.traffic.take_performance())
            }
            Call::Operator(OperatorCall::Activity(call)) => {
                OperatorAnswer::Activity(self.monitor.traffic.activity(call))
            }
            Call::Operator(OperatorCall::Faults(call)) => {
                if let Some(faults) = faults {
                    self.node.log.set_min_sync_time(duration(call.sync_time).min(MAX_DELAY));
                    faults.set(call);
                }
                OperatorAnswer::Faults(FaultsDone { allowed: faults.is_some() })
            }
            Call::Operator(OperatorCall::Bootstrap(_)) => {
                let access = self.access.list_for_node(origin);
                OperatorAnswer::Bootstrap(BootstrapInfo { access, ..self.bootstrap.clone() })
            }
            Call::Operator(OperatorCall::Cluster(_)) => {
                OperatorAnswer::Cluster(ClusterPage { map: (*identity.view.map()).clone() })
            }
            _ => OperatorAnswer::NodeStatus(self.monitor.node_status()),
        };
        Some(Response::Operator(answer))
    }

    fn change_cluster(&self, origin: Origin, order: ClusterOrder) -> Option<Response> {
        // The cluster map cannot check this, because it only has the owners of shards that have moved.
        if let ClusterOrder::AbandonGroup(group) = order
            && self.locations.shards().owners.contains(&group)
        {
            let done = ClusterDone { result: ClusterResult::InUse(group) };
            return Some(Response::Operator(OperatorAnswer::ChangeCluster(done)));
        }
        self.map_sync.order(origin, order);
        None
    }

    /// Ends the quarantine of a replica, on disk first.
    fn resume(&self, origin: Origin, group: GroupId) -> Option<Response> {
        let NodeEnvironment { registry, log, .. } = self.node.clone();
        if !registry.has(group) {
            return Some(Response::refused(RefusalReason::WrongNode));
        }
        actix_rt::spawn(async move {
            if blocking(&log, move |log| log.end_quarantine(group)).await.is_ok() {
                registry.quarantine(group, None);
                registry.gateway().deliver(vec![(origin, Response::Operator(OperatorAnswer::Resume(NoArguments {})))]);
            }
        });
        None
    }
}

// The node's own requests.
impl GatewayActor {
    fn send_own(&mut self, purpose: Purpose, request: Request) {
        let origin = self.own_requests.add(purpose);
        self.route(origin, request, &Grant::UNRESTRICTED);
    }

    fn on_own_response(&mut self, correlation: u64, response: &Response) {
        match self.own_requests.remove(correlation) {
            Some(Purpose::Status(group)) => {
                let is_complete = self.monitor.on_status(group, response);
                if is_complete {
                    self.end_poll();
                }
            }
            Some(Purpose::Shutdown { .. }) => {
                tracing::debug!(node = %self.node.identity.node, ?response, "handover at shutdown");
            }
            Some(Purpose::Handover) | None => {}
        }
    }

    fn hand_over(&mut self, purpose: Purpose, group: GroupId, target: Option<NodeId>) {
        let call = Call::Operator(OperatorCall::LeaderHandover(LeaderHandoverCall { target }));
        self.send_own(purpose, Request { group, call });
    }

    /// Offers the leaderships of a node that serves no users to the peer that has the newer access list.
    fn hand_over_if_outdated(&mut self) {
        let Some(peer) = self.access.peer_with_newer_list() else { return };
        for fact in self.node.identity.view.map().data_groups() {
            if fact.voters.contains(&peer) && self.node.registry.has(fact.group) {
                self.hand_over(Purpose::Handover, fact.group, Some(peer));
            }
        }
    }

    /// Offers the leaderships of a node whose certificate has [`expired`] to the other voters.
    fn hand_over_if_expired(&mut self) {
        if !self.node.security.as_ref().is_some_and(|security| security.has_expired()) {
            self.expired_handovers = ExpiredHandovers::default();
            return;
        }
        let map = self.node.identity.view.map();
        let now = self.node.clock.now();
        for fact in map.open_groups() {
            if self.monitor.leads(fact.group)
                && let Some(successor) = self.expired_handovers.successor(self.node.identity.node, fact, now)
            {
                self.hand_over(Purpose::Handover, fact.group, Some(successor));
            }
        }
    }

    /// Sends the monitor's requests for the roles' status, unless a poll is in progress.
    fn begin_poll(&mut self, context: &mut Context<Self>) {
        let is_served = |request: &Request| match Responder::of(&request.call) {
            Responder::Role(role) => self.node.registry.has_role(request.group, role),
            Responder::Gateway => false,
        };
        let Some(requests) = self.monitor.begin_poll(is_served) else { return };
        if requests.is_empty() {
            return self.end_poll();
        }
        let poll = self.monitor.poll_in_progress();
        for request in requests {
            self.send_own(Purpose::Status(request.group), request);
        }
        context.run_later(POLL_TIMEOUT, move |gateway, _| {
            if gateway.monitor.poll_in_progress() == poll {
                gateway.own_requests.abandon_poll();
                gateway.turn.on_event();
                gateway.end_poll();
            }
        });
    }

    fn end_poll(&mut self) {
        for (origin, response) in self.monitor.end_poll(self.locations.accounts()) {
            self.answer(origin, &response);
        }
    }
}

impl Actor for GatewayActor {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Context<Self>) {
        context.run_interval(POLL_EVERY, |gateway, context| {
            gateway.turn.on_event();
            gateway.hand_over_if_outdated();
            gateway.hand_over_if_expired();
            gateway.begin_poll(context);
        });
        context.run_interval(ORPHAN_EXPIRY_INTERVAL, |gateway, _| {
            gateway.clients.expire_orphans(gateway.node.clock.now());
        });
    }
}

impl Handler<RequestBatch> for GatewayActor {
    type Result = ();

    fn handle(&mut self, RequestBatch { requests, by }: RequestBatch, _: &mut Context<Self>) {
        self.turn.on_message(0);
        for (origin, request) in requests {
            self.on_client_request(origin, request, &by);
        }
    }
}

impl Handler<InternalCalls> for GatewayActor {
    type Result = ();

    fn handle(&mut self, InternalCalls { group, calls, bytes }: InternalCalls, _: &mut Context<Self>) {
        self.turn.on_message(bytes);
        for (from, call) in calls {
            // Check against the draft map, so that a slow disk does not lock out a new member.
            let Some(origin) = call.admit(&self.map_sync.draft(), from, group) else {
                self.node.counters.placer_calls_refused.increment();
                continue;
            };
            if let Some(order) = call.of_placer() {
                AuditLog::ordered(from, group, order);
            }
            let by = call.grant();
            self.route(origin, Request { group, call: call.call }, &by);
        }
    }
}

impl Handler<Replies> for GatewayActor {
    type Result = ();

    fn handle(&mut self, Replies(replies): Replies, _: &mut Context<Self>) {
        self.turn.on_message(0);
        for (origin, response) in replies {
            self.answer(origin, &response);
        }
    }
}

impl Handler<MapDiscovery> for GatewayActor {
    type Result = ();

    fn handle(&mut self, learned: MapDiscovery, _: &mut Context<Self>) {
        match learned {
            MapDiscovery::Owners(owners) => {
                self.locations.learn_owners(&owners);
                self.map_sync.with(|map_sync, _| map_sync.on_own_owners(owners));
            }
            MapDiscovery::AccountLocations(list) => self.locations.learn_accounts(list),
            MapDiscovery::Access(list) => self.map_sync.with(|map_sync, _| map_sync.on_own_access(list)),
            MapDiscovery::Group(fact) => self.map_sync.with(|map_sync, hosted| map_sync.on_own_report(hosted, &fact)),
        }
    }
}

impl Handler<GroupStopped> for GatewayActor {
    type Result = ();

    fn handle(&mut self, GroupStopped(group): GroupStopped, _: &mut Context<Self>) {
        self.turn.on_event();
        self.turn.discard_batches(group);
        // A refusal says nothing about the outcome, so it also fits a command that was proposed.
        for origin in self.clients.waiting_for(group) {
            self.answer(origin, &Response::refused(RefusalReason::WrongNode));
        }
    }
}

impl Handler<PrepareShutdown> for GatewayActor {
    type Result = ();

    fn handle(&mut self, PrepareShutdown(done): PrepareShutdown, _: &mut Context<Self>) {
        self.turn.on_event();
        self.monitor.on_shutdown();
        let done = Rc::new(done);
        for group in self.node.registry.groups() {
            self.hand_over(Purpose::Shutdown { _done: done.clone() }, group, None);
        }
    }
}

impl Handler<Scrape> for GatewayActor {
    type Result = ();

    fn handle(&mut self, scrape: Scrape, _: &mut Context<Self>) {
        self.turn.on_event();
        self.monitor.on_scrape(scrape);
    }
}

impl Handler<EndOfTurn> for GatewayActor {
    type Result = ();

    fn handle(&mut self, _: EndOfTurn, context: &mut Context<Self>) {
        // This comes first, so that the poll's requests are among the turn's batches.
        if self.monitor.wants_poll() {
            self.begin_poll(context);
        }
        self.turn.end(&self.node.registry, &self.clients);
    }
}

impl Handler<Halt> for GatewayActor {
    type Result = <Halt as actix::Message>::Result;

    fn handle(&mut self, _: Halt, context: &mut Context<Self>) -> Self::Result {
        context.stop();
        None
    }
}
