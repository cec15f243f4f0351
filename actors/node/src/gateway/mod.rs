//! The gateway: routes client requests to the roles, and their responses back.
//!
//! [`Ingress`] is its interface for the transport: it maintains the table of clients, and passes requests on as
//! messages. [`GatewayActor`] routes them: all requests of a turn for one role become one message, and all responses of
//! a turn to one client one write. It responds itself to requests that concern the node (maps, counters, latencies). It
//! denies calls for which the user lacks the role, and passes the user's grant on with all others.
//!
//! A *turn* covers the messages that are in the actor's mailbox when it handles the first of them. It ends with an
//! `EndOfTurn` that the actor sends to itself.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use actix::{Actor, ActorContext, Addr, AsyncContext, Context, Handler};
use drachma_protocol::message::moves::OrderResult;
use drachma_protocol::placement::account_locations::{AccountDirectory, AccountLocator};

use drachma_actors::role::{Input, Message};
use drachma_protocol::ids::{AccountId, GroupId, NodeId, Origin};
use drachma_protocol::message::activity::Activity;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::changes::ChangesCall;
use drachma_protocol::message::client::{Call, MapDone, PingCall, PingDone, RefusalReason, Request, Response};
use drachma_protocol::message::erasure::ErasureStatus;
use drachma_protocol::message::faults::FaultsDone;
use drachma_protocol::message::gossip::MapMessage;
use drachma_protocol::message::health::ProblemsPage;
use drachma_protocol::message::members::{ClusterDone, ClusterPage};
use drachma_protocol::message::operator::{
    BootstrapInfo, Counter, LeaderTransferCall, MoveDone, NoArguments, NodeStatus, OperatorAnswer, OperatorCall,
};
use drachma_protocol::message::placer::{EventsCall, PlacementCall};
use drachma_protocol::model::Grant;
use drachma_protocol::placement::cluster::{ClusterOrder, ClusterResult};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::time::{Span, Timestamp};
use tokio::sync::oneshot;

use crate::map_sync::MapSyncDriver;
use crate::map_view::MapView;
use crate::monitor::disk::DiskWatch;
use crate::monitor::erasure;
use crate::monitor::group_view::GroupView;
use crate::monitor::metrics::http::{MonitoringPage, Scrape};
use crate::monitor::metrics::{self, MetricsSnapshot};
use crate::monitor::outcomes::OutcomeCounters;
use crate::monitor::performance::LatencyRecorder;
use crate::monitor::problems::{CHECK_EVERY, NodeHealth, ProblemTracker, RecentGrowth};
use crate::monitor::reports::LoadReporter;
use crate::process::clock::Clock;
use crate::process::counters::Counters;
use crate::process::memory::MemoryWatch;
use crate::roles::mailbox::{EndOfTurn, Halt, MailboxGauge, MailboxRegistry, MapDiscovery, Replies};
use crate::security::{AuditLog, Security};
use crate::storage::{NodeStorage, blocking};
use crate::transport::{ConnectedClient, Faults, InboundHandler, Links, Reachability, ReconnectSignal, admission};

mod access;
mod placer;
mod responder;

use responder::Responder;

/// The clients, by the number of their connection, which is never reused.
#[derive(Clone, Default)]
pub(crate) struct Clients {
    connected: Rc<RefCell<HashMap<u64, Rc<ConnectedClient>>>>,
    // Closed connections that still have unanswered requests; see [`ConnectedClient::orphan`].
    orphans: Rc<RefCell<HashMap<u64, ConnectedClient>>>,
}

impl Clients {
    fn get(&self, connection: u64) -> Option<Rc<ConnectedClient>> {
        self.connected.borrow().get(&connection).cloned()
    }

    /// The unanswered requests for a group, including those of ended connections.
    fn waiting_for(&self, group: GroupId) -> Vec<Origin> {
        let connected = self.connected.borrow();
        let orphans = self.orphans.borrow();
        connected
            .values()
            .map(Rc::as_ref)
            .chain(orphans.values())
            .flat_map(|client| client.waiting_for(group))
            .collect()
    }

    /// Frees the budget of a request whose connection has ended.
    fn answer_orphan(&self, origin: Origin, response: &Response) {
        let mut orphans = self.orphans.borrow_mut();
        let Some(orphan) = orphans.get(&origin.connection) else { return };
        orphan.answer(origin.correlation, response);
        if !orphan.has_pending() {
            orphans.remove(&origin.connection);
        }
    }
}

/// Interval between searches for requests of ended connections that never got a response.
const ORPHAN_EXPIRY_INTERVAL: Duration = Duration::from_secs(60);

/// The requests from one read of a socket, and the grant of its user.
pub(crate) struct RequestBatch(Vec<(Origin, Request)>, Grant);

impl actix::Message for RequestBatch {
    type Result = ();
}

/// Transfers all leaderships of this node. The channel gets a value when that has succeeded or failed. Clients are
/// served meanwhile.
pub(crate) struct TransferAllLeaders(pub(crate) oneshot::Sender<()>);

impl actix::Message for TransferAllLeaders {
    type Result = ();
}

/// A group has stopped on this node, so its roles respond to nothing more.
pub(crate) struct GroupStopped(pub(crate) GroupId);

impl actix::Message for GroupStopped {
    type Result = ();
}

/// Timeout for the roles' status. After that, the responses received so far are used.
const STATUS_POLL_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of scrapes, and of requests for a load report, that wait for the same poll.
const MAX_POLL_WAITERS: usize = 16;

/// A request of the node to its own roles.
#[derive(Clone, Copy, Debug)]
enum InternalRequest {
    /// Transfer leadership to another node.
    TransferAllLeaders,
    /// Transfer leadership while the node keeps running. The result is ignored.
    HandOver,
    /// Return the status of a group, for the poll with this number.
    GroupStatus(GroupId, u64),
}

/// A poll of the roles' status.
struct StatusPoll {
    number: u64,
    // The number of missing responses.
    outstanding: usize,
    views: BTreeMap<GroupId, GroupView>,
    // The requests for a load report that it answers.
    reports: Vec<Origin>,
}

/// The connection number of the node's own requests. Clients are numbered from 1.
const INTERNAL_CONNECTION: u64 = 0;

/// The node's interface for the transport.
pub(crate) struct Ingress {
    /// The mailboxes of the roles.
    pub(crate) registry: MailboxRegistry,
    /// The table of clients, shared with the gateway.
    pub(crate) clients: Clients,
    pub(crate) gateway: Addr<GatewayActor>,
    pub(crate) gauge: Arc<MailboxGauge>,
    /// Makes the links to a peer reconnect at once.
    pub(crate) reconnect: ReconnectSignal,
    pub(crate) map_sync: Rc<MapSyncDriver>,
    pub(crate) counters: Arc<Counters>,
}

impl InboundHandler for Ingress {
    fn on_peer(&self, node: NodeId) {
        self.reconnect.notify(node);
    }

    fn on_map(&self, from: Option<NodeId>, message: &MapMessage) {
        self.map_sync.on_message(from, message);
    }

    fn on_messages(&self, to: Address, mut inputs: Vec<Input>, bytes: usize) {
        if to.role == RoleKind::Placer {
            if !self.registry.gateway().divert_calls(to.group, &mut inputs, bytes) {
                self.counters.peer_messages_dropped.increment();
            }
            if inputs.is_empty() {
                return;
            }
        }
        if self.registry.has(to.group) {
            // Check against the draft map, so that a slow disk does not lock out a new member.
            let map = self.map_sync.draft();
            let is_from_non_member = |input: &mut Input| match input {
                Input::Message { from, message: Message::Paxos(_) } => !map.is_member(to.group, from.node),
                _ => false,
            };
            self.counters.peer_messages_not_member.add(inputs.extract_if(.., is_from_non_member).count() as u64);
        }
        let count = inputs.len() as u64;
        self.registry.with(to.group, to.role, |mailbox| match mailbox {
            None => self.counters.peer_messages_misrouted.add(count),
            Some(mailbox) if mailbox.is_full() => self.counters.peer_messages_dropped.add(count),
            Some(mailbox) => {
                self.counters.peer_messages.add(count);
                mailbox.deliver(inputs, bytes);
            }
        });
    }

    fn on_client(&self, client: Rc<ConnectedClient>) {
        self.clients.connected.borrow_mut().insert(client.connection(), client);
    }

    fn on_requests(&self, requests: Vec<(Origin, Request)>) {
        let Some(client) = requests.first().and_then(|(origin, _)| self.clients.get(origin.connection)) else { return };
        self.gauge.sent(0);
        self.gateway.do_send(RequestBatch(requests, client.grant()));
    }

    fn on_client_gone(&self, connection: u64) {
        if let Some(orphan) = self.clients.connected.borrow_mut().remove(&connection).and_then(|client| client.orphan())
        {
            self.clients.orphans.borrow_mut().insert(connection, orphan);
        }
    }
}

/// Information about the node that the gateway returns on request.
pub(crate) struct NodeContext {
    pub(crate) node: NodeId,
    /// The highest format version that the node supports.
    pub(crate) supported_format: u8,
    /// The cluster's name.
    pub(crate) name: String,
    /// The owners of the shards. Only a hint for clients, so it learns of a move before the cluster map is on disk.
    pub(crate) shards: ShardMap,
    /// The locations of moved accounts, as far as the node's coordinators know them.
    pub(crate) account_locations: AccountDirectory,
    pub(crate) view: MapView,
    pub(crate) map_sync: Rc<MapSyncDriver>,
    pub(crate) disk: Rc<DiskWatch>,
    pub(crate) memory: Arc<MemoryWatch>,
    /// Set while the node reaches no group's majority.
    pub(crate) is_cut_off: Arc<AtomicBool>,
    /// The links of the main thread.
    pub(crate) links: Rc<Links>,
    pub(crate) reachability: Reachability,
    /// The settings that were fixed at bootstrap.
    pub(crate) bootstrap: BootstrapInfo,
    pub(crate) clock: Clock,
    pub(crate) counters: Arc<Counters>,
    /// The injected faults; `None` if fault injection is not allowed.
    pub(crate) faults: Option<Arc<Faults>>,
    /// `None` without TLS.
    pub(crate) security: Option<Arc<Security>>,
}

/// The actor of the gateway.
pub(crate) struct GatewayActor {
    context: NodeContext,
    registry: MailboxRegistry,
    clients: Clients,
    gauge: Arc<MailboxGauge>,
    address: Addr<GatewayActor>,
    recorder: LatencyRecorder,
    // Collected during this turn: the requests for each role, and the clients with responses to write.
    routed: Vec<(GroupId, RoleKind, Vec<Input>)>,
    answered: Vec<u64>,
    is_in_turn: bool,
    // The node's own unanswered requests, by correlation id.
    internal_requests: BTreeMap<u64, InternalRequest>,
    last_internal_request: u64,
    // The number of leadership transfers in progress, and the channel that waits for them.
    leader_transfers: Option<(usize, oneshot::Sender<()>)>,
    // Whether the node is shutting down.
    stopping: bool,
    status_poll: Option<StatusPoll>,
    // The scrapes, and the operators' requests for problems, that wait for the end of a poll.
    scrapes: Vec<Scrape>,
    problem_requests: Vec<Origin>,
    problems: ProblemTracker,
    reporter: LoadReporter,
    duplicates: RecentGrowth,
    oversized: RecentGrowth,
    lost_lines: RecentGrowth,
    kept_replicas: RecentGrowth,
    // The first row of the change stream that a reader has reported as unreadable.
    unreadable: Option<Timestamp>,
    // As of the last poll.
    erasure: Option<ErasureStatus>,
    outcomes: OutcomeCounters,
    activity: Activity,
    log: Arc<dyn NodeStorage>,
}

impl GatewayActor {
    /// A gateway without clients.
    pub(crate) fn new(
        context: NodeContext,
        registry: MailboxRegistry,
        clients: Clients,
        gauge: Arc<MailboxGauge>,
        address: Addr<GatewayActor>,
        log: Arc<dyn NodeStorage>,
    ) -> GatewayActor {
        let recorder = LatencyRecorder::new(context.clock.now());
        GatewayActor {
            context,
            registry,
            clients,
            gauge,
            address,
            recorder,
            routed: Vec::new(),
            answered: Vec::new(),
            is_in_turn: false,
            internal_requests: BTreeMap::new(),
            last_internal_request: 0,
            leader_transfers: None,
            stopping: false,
            status_poll: None,
            scrapes: Vec::new(),
            problem_requests: Vec::new(),
            problems: ProblemTracker::default(),
            reporter: LoadReporter::default(),
            duplicates: RecentGrowth::default(),
            oversized: RecentGrowth::default(),
            lost_lines: RecentGrowth::default(),
            kept_replicas: RecentGrowth::default(),
            unreadable: None,
            erasure: None,
            outcomes: OutcomeCounters::default(),
            activity: Activity::default(),
            log,
        }
    }

    fn begin_turn(&mut self) {
        self.gauge.handled(0);
        if !self.is_in_turn {
            self.is_in_turn = true;
            self.address.do_send(EndOfTurn);
        }
    }

    /// Begins a turn for an event that the mailbox gauge has not counted, such as a timer.
    fn begin_internal_turn(&mut self) {
        self.gauge.sent(0);
        self.begin_turn();
    }

    /// Answers a request that concerns the node, or queues it for its role until the end of the turn.
    fn route(&mut self, origin: Origin, request: Request, by: &Grant) {
        let Responder::Role(role) = Responder::of(&request.call) else {
            let response = match request.call {
                Call::Operator(OperatorCall::ChangeCluster(call)) => return self.change_cluster(origin, call.order),
                Call::Operator(OperatorCall::Resume(_)) => return self.resume(origin, request.group),
                Call::Operator(OperatorCall::Problems(_)) => return self.problem_requests.push(origin),
                Call::Operator(OperatorCall::Load(_)) if self.reporter.waiting.len() < MAX_POLL_WAITERS => {
                    return self.reporter.waiting.push(origin);
                }
                Call::Operator(OperatorCall::Load(_)) => Response::refused(RefusalReason::Overloaded),
                call => self.local_response(origin, &call, by),
            };
            return self.answer(origin, &response);
        };

        // The roles lack the maps for these two checks.
        let group = request.group;
        if let Call::Operator(OperatorCall::ChangeMembers(call)) = &request.call
            && !call.fits(group, &self.context.view.map())
        {
            return self.answer(origin, &Response::refused(RefusalReason::Malformed));
        }
        if let Call::Operator(OperatorCall::MoveAccounts(call)) = &request.call
            && !call.order.fits(&self.context.shards)
        {
            let done = MoveDone { result: OrderResult::TooManyGuests };
            return self.answer(origin, &Response::Operator(OperatorAnswer::MoveAccounts(done)));
        }

        let is_of_operator = matches!(request.call, Call::Operator(_));
        let input = Input::Request { origin, request, by: by.clone() };
        match self.routed.iter_mut().find(|(g, r, _)| (*g, *r) == (group, role)) {
            Some((.., inputs)) => inputs.push(input),
            None if self.registry.has_role(group, role) && !self.context.map_sync.draft().is_placement(group) => {
                self.routed.push((group, role, vec![input]));
            }
            // The placement group serves only operators. Their requests are delivered one by one, because a queued
            // batch would let a client's request through the first arm.
            None => {
                if !is_of_operator || self.registry.deliver(group, role, vec![input]).is_err() {
                    self.context.counters.requests_misrouted.increment();
                    self.answer(origin, &Response::refused(RefusalReason::WrongNode));
                }
            }
        }
    }

    fn change_cluster(&mut self, origin: Origin, order: ClusterOrder) {
        match order {
            // The cluster map only has the owners of shards that have moved.
            ClusterOrder::AbandonGroup(group) if self.context.shards.owners.contains(&group) => {
                let done = ClusterDone { result: ClusterResult::InUse(group) };
                self.answer(origin, &Response::Operator(OperatorAnswer::ChangeCluster(done)));
            }
            order => self.context.map_sync.order(origin, order),
        }
    }

    /// Ends the quarantine of a replica, on disk first.
    fn resume(&mut self, origin: Origin, group: GroupId) {
        if !self.registry.has(group) {
            return self.answer(origin, &Response::refused(RefusalReason::WrongNode));
        }
        let log = self.log.clone();
        let registry = self.registry.clone();
        actix_rt::spawn(async move {
            if blocking(&log, move |log| log.end_quarantine(group)).await.is_ok() {
                registry.quarantine(group, None);
                registry.gateway().deliver(vec![(origin, Response::Operator(OperatorAnswer::Resume(NoArguments {})))]);
            }
        });
    }

    /// Whether the caller is a node that may not make this call. No user has the name of a node.
    fn is_forbidden_to_node(&self, origin: Origin, call: &Call, by: &Grant) -> bool {
        let Call::Operator(call) = call else { return false };
        let Some(node) = by.user().and_then(|user| user.as_str().parse().ok()) else { return false };
        // The node's deadline to join may have passed since it connected.
        let is_late =
            |client: Rc<ConnectedClient>| admission::has_missed_joining(&self.context.view, &client.slot, node);
        !call.is_open_to(node) || self.clients.get(origin.connection).is_none_or(is_late)
    }

    /// Takes a reader's report of a row that it cannot get past. A tenant must not be able to raise an alert, so it
    /// only counts from a reader of everything, or from the HTTP API of a node.
    fn record_unreadable(&mut self, origin: Origin, call: &Call, by: &Grant) {
        let Call::Changes(ChangesCall::Rows(request)) = call else { return };
        let Some(timestamp) = request.reported_unreadable() else { return };
        let is_node = |client: Rc<ConnectedClient>| {
            let caller = self.context.security.as_ref().zip(client.slot.proof.as_ref());
            caller.is_some_and(|(security, proof)| security.node_of(proof).is_some())
        };
        if by.reads_everything() || self.clients.get(origin.connection).is_some_and(is_node) {
            self.unreadable.get_or_insert(timestamp);
        }
    }

    fn local_response(&mut self, origin: Origin, call: &Call, by: &Grant) -> Response {
        match call {
            Call::Grant(_) => Response::Grant(by.clone()),
            Call::Map(call) => self.map(&call.accounts),
            Call::Ping(PingCall { request }) => {
                let client = self.clients.get(origin.connection);
                let waiting = client.is_some_and(|client| client.waits_for(*request));
                Response::Ping(PingDone { request: *request, waiting })
            }
            Call::Operator(OperatorCall::Performance(_)) => {
                let performance = self.recorder.take(self.context.clock.now());
                Response::Operator(OperatorAnswer::Performance(performance))
            }
            Call::Operator(OperatorCall::Activity(call)) => {
                let now = self.context.clock.steady_date(self.context.clock.now());
                Response::Operator(OperatorAnswer::Activity(self.activity.page(now, *call)))
            }
            Call::Operator(OperatorCall::Faults(call)) => {
                let faults = self.context.faults.as_ref();
                if let Some(faults) = faults {
                    faults.set(call.clone());
                }
                Response::Operator(OperatorAnswer::Faults(FaultsDone { allowed: faults.is_some() }))
            }
            Call::Operator(OperatorCall::Bootstrap(_)) => {
                Response::Operator(OperatorAnswer::Bootstrap(self.bootstrap_info(origin)))
            }
            Call::Operator(OperatorCall::Cluster(_)) => {
                let map = (*self.context.view.map()).clone();
                Response::Operator(OperatorAnswer::Cluster(ClusterPage { map }))
            }
            _ => Response::Operator(OperatorAnswer::NodeStatus(self.status())),
        }
    }

    /// The map for clients, with the locations of those `accounts` that have moved.
    fn map(&self, accounts: &[AccountId]) -> Response {
        let NodeContext { shards, account_locations, view, name, .. } = &self.context;
        let has_coordinator = |group| self.registry.with(group, RoleKind::Coordinator, |mailbox| mailbox.is_some());
        if !accounts.is_empty()
            && shards.moved_account_count() > 0
            && !self.registry.groups().into_iter().any(has_coordinator)
        {
            return Response::refused(RefusalReason::WrongNode);
        }
        Response::Map(MapDone { located: account_locations.locate(accounts), ..view.for_clients(shards, name) }.into())
    }

    fn bootstrap_info(&self, origin: Origin) -> BootstrapInfo {
        let client = self.clients.get(origin.connection);
        let caller = self.context.security.as_ref().zip(client.as_ref().and_then(|client| client.slot.proof.as_ref()));
        let access = caller
            .and_then(|(security, proof)| security.node_of(proof).and(security.rules().list))
            .map(|list| list.text().to_owned());
        BootstrapInfo { access: access.unwrap_or_default(), ..self.context.bootstrap.clone() }
    }

    fn status(&self) -> NodeStatus {
        let log = self.log.counters().into_iter().map(|(name, value)| Counter { name: name.to_owned(), value });
        NodeStatus {
            node: self.context.node,
            process: std::process::id(),
            uptime: self.context.clock.now().0,
            actors: self.registry.status(),
            counters: self.context.counters.all().into_iter().chain(log).collect(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            supported_format: self.context.supported_format,
            memory: self.context.memory.status().into(),
            erasure: self.erasure.clone().map(Box::new),
        }
    }

    /// The node is shutting down: transfers each leadership to the most up-to-date follower.
    fn transfer_all_leaders(&mut self, done: oneshot::Sender<()>) {
        self.stopping = true;
        let groups = self.registry.groups();
        if groups.is_empty() {
            return; // Dropping the channel informs the caller.
        }
        self.leader_transfers = Some((groups.len(), done));
        for group in groups {
            self.send_internal(
                InternalRequest::TransferAllLeaders,
                group,
                OperatorCall::LeaderTransfer(LeaderTransferCall { target: None }),
            );
        }
    }

    /// Sends a request to a role of this node. The response arrives like those for clients.
    fn send_internal(&mut self, request: InternalRequest, group: GroupId, call: OperatorCall) {
        self.last_internal_request += 1;
        self.internal_requests.insert(self.last_internal_request, request);
        let origin = Origin { connection: INTERNAL_CONNECTION, correlation: self.last_internal_request };
        self.route(origin, Request { group, call: Call::Operator(call) }, &Grant::UNRESTRICTED);
    }

    fn on_internal_response(&mut self, correlation: u64, response: &Response) {
        match self.internal_requests.remove(&correlation) {
            Some(InternalRequest::TransferAllLeaders) => self.on_leader_transferred(response),
            Some(InternalRequest::GroupStatus(group, poll)) => self.on_role_status(group, poll, response),
            Some(InternalRequest::HandOver) | None => {}
        }
    }

    fn on_scrape(&mut self, scrape: Scrape, ctx: &mut Context<Self>) {
        match scrape.0 {
            // The caller may be gone.
            MonitoringPage::Health | MonitoringPage::Ready if self.stopping => {
                drop(scrape.1.send(Err("the node is stopping\n".to_owned())))
            }
            MonitoringPage::Health => drop(scrape.1.send(Ok("healthy\n".to_owned()))),
            MonitoringPage::Metrics | MonitoringPage::Ready if self.scrapes.len() < MAX_POLL_WAITERS => {
                self.scrapes.push(scrape);
                self.poll_status(ctx);
            }
            MonitoringPage::Metrics | MonitoringPage::Ready => {}
        }
    }

    /// Requests the status of the roles, and their load if a report is wanted, unless a poll is in progress.
    fn poll_status(&mut self, ctx: &mut Context<Self>) {
        if self.status_poll.is_some() {
            return;
        }
        let number = self.last_internal_request;
        use OperatorCall::{InDoubt, LeaderStatus, Moves, ReplicaStatus, Shards};
        let mut calls = [LeaderStatus, ReplicaStatus, InDoubt, Shards, Moves].map(|call| call(NoArguments {})).to_vec();
        // Ask for configuration 0, which does not exist, so that the response carries only the status.
        calls.push(OperatorCall::Placement(PlacementCall { number: Some(0) }));
        calls.push(OperatorCall::Events(EventsCall { ended: 0 }));
        let reports = std::mem::take(&mut self.reporter.waiting);
        if !reports.is_empty() {
            calls.push(OperatorCall::Measure(NoArguments {}));
        }

        let of_group = |group| calls.iter().map(move |call| (group, call.clone()));
        let mut requests: Vec<_> = self.registry.groups().into_iter().flat_map(of_group).collect();
        requests.retain(|(group, call)| match Responder::of(&Call::Operator(call.clone())) {
            Responder::Role(role) => self.registry.has_role(*group, role),
            Responder::Gateway => false,
        });

        self.status_poll = Some(StatusPoll { number, outstanding: requests.len(), views: BTreeMap::new(), reports });
        if requests.is_empty() {
            return self.end_status_poll();
        }
        for (group, call) in requests {
            self.send_internal(InternalRequest::GroupStatus(group, number), group, call);
        }

        // A role that hangs must not block the poll: its silence is reported as a problem.
        ctx.run_later(STATUS_POLL_TIMEOUT, move |gateway, _| {
            if gateway.status_poll.as_ref().is_some_and(|poll| poll.number == number) {
                gateway.internal_requests.retain(|_, request| !matches!(request, InternalRequest::GroupStatus(..)));
                gateway.begin_internal_turn();
                gateway.end_status_poll();
            }
        });
    }

    fn on_role_status(&mut self, group: GroupId, number: u64, response: &Response) {
        let Some(poll) = self.status_poll.as_mut().filter(|poll| poll.number == number) else {
            return;
        };
        let view = poll.views.entry(group).or_default();
        match response {
            Response::Operator(OperatorAnswer::LeaderStatus(status)) => view.leader = Some(status.clone()),
            Response::Operator(OperatorAnswer::ReplicaStatus(status)) => view.replica = Some(status.clone()),
            Response::Operator(OperatorAnswer::InDoubt(page)) => view.in_doubt = Some(page.clone()),
            Response::Operator(OperatorAnswer::Shards(page)) => view.shards.clone_from(&page.shards),
            Response::Operator(OperatorAnswer::Moves(page)) => {
                view.moves = page.moves.clone();
                view.account_moves = page.accounts.clone();
                view.stuck_closings.clone_from(&page.stuck_closings);
            }
            Response::Operator(OperatorAnswer::Measure(load)) => view.load = Some(load.clone()),
            Response::Operator(OperatorAnswer::Placement(page)) => view.placement = Some(page.clone()),
            Response::Operator(OperatorAnswer::Events(page)) => view.events = Some(page.clone()),
            _ => {}
        }
        poll.outstanding -= 1;
        if poll.outstanding == 0 {
            self.end_status_poll();
        }
    }

    fn health(&mut self) -> NodeHealth {
        let NodeContext { disk, reachability, security, counters, clock, .. } = &self.context;
        let now = clock.now();
        let duplicates = counters.twins_refused.get() + counters.map_conflicts.get();
        let oversized = counters.link_oversized_dropped.get() + counters.responses_oversized.get();
        NodeHealth {
            space: disk.space(),
            memory: Some(self.context.memory.status()),
            settings: self.context.memory.settings(),
            stalled: disk.stalled_for(now),
            damage: self.log.damage(),
            links: reachability.peers(),
            certificate_expires: security.as_ref().map(|security| security.expires_in()),
            certificate_due: security.as_ref().and_then(|security| security.due()),
            is_revoked: security.as_ref().is_some_and(|security| security.is_revoked()),
            has_lost_lines: self.lost_lines.has_grown(crate::process::logging::dropped(), now),
            reload_fails: security.as_ref().is_some_and(|security| security.reload_fails()),
            has_duplicates: self.duplicates.has_grown(duplicates, now),
            has_oversized: self.oversized.has_grown(oversized, now),
            unreadable: self.unreadable,
            erasure: self.erasure.clone(),
            access_lag: self.context.map_sync.access_lag().filter(|_| security.is_some()),
            rescuers: security.iter().flat_map(|security| security.rules().rescuers()).collect(),
            unverified: self.context.map_sync.unverified(),
            has_kept_replica: self.kept_replicas.has_grown(counters.replicas_kept_aside.get(), now),
        }
    }

    /// Lets the log take its next step of erasure, and notes how far the node is.
    fn erase(&mut self, views: &BTreeMap<GroupId, GroupView>) {
        let now = self.context.clock.date();
        let last = self.erasure.take();
        let retention = self.context.memory.settings().retention();
        let Some(period) = erasure::period(retention, views) else { return };
        let age = self.log.erase(now, period, last.as_ref().is_some_and(|last| erasure::is_urgent(last, now, period)));
        self.erasure = age.map(|age| erasure::progress(now, period, age, views, last.as_ref()));
    }

    /// Updates the node's problems from the roles' responses, and answers all requests that wait for this poll.
    fn end_status_poll(&mut self) {
        let Some(mut poll) = self.status_poll.take() else { return };
        self.erase(&poll.views);
        self.context.memory.refresh();
        let node = self.context.node;
        let map = self.context.view.map();
        let health = self.health();
        let now = self.context.clock.now();
        self.problems.update(now, node, &map, &health, &poll.views);
        if self.problems.take_new_damage() {
            self.log.scrub_now();
        }

        // The placer's requests for a load report.
        if !poll.reports.is_empty() {
            let node_state =
                (Span(now.0), health.space, self.context.supported_format, self.problems.is_disk_failing(now));
            let report = self.reporter.report(node_state, &mut poll.views, &self.registry, |account| {
                self.context.account_locations.host(account)
            });
            let response = Response::Operator(OperatorAnswer::Load(report));
            for origin in &poll.reports {
                self.answer(*origin, &response);
            }
        }

        // The operators' requests for problems.
        let problems = self.problems.current();
        let is_cut_off = metrics::is_cut_off(node, &map, &health.links, &self.problems.lasting());
        let refuses_users = self.context.security.as_ref().is_some_and(|security| !security.admits_users())
            || self.is_access_outdated();
        self.context.is_cut_off.store(is_cut_off || (refuses_users && health.access_lag.is_some()), Ordering::Relaxed);
        for origin in std::mem::take(&mut self.problem_requests) {
            let page = ProblemsPage { problems: problems.clone() };
            self.answer(origin, &Response::Operator(OperatorAnswer::Problems(page)));
        }

        // Readiness probes and metric scrapes.
        let (metrics, ready): (Vec<_>, Vec<_>) =
            self.scrapes.drain(..).partition(|scrape| scrape.0 == MonitoringPage::Metrics);
        if !ready.is_empty() {
            let readiness = match metrics::readiness(node, &map, &poll.views, &problems) {
                Ok(()) if refuses_users => Err("not ready: waiting for the access list\n".to_owned()),
                Ok(()) if is_cut_off => Err("not ready: no group's majority is reachable\n".to_owned()),
                readiness => readiness.map(|()| "ready\n".to_owned()),
            };
            // The caller may be gone.
            for Scrape(_, reply) in ready {
                drop(reply.send(readiness.clone()));
            }
        }
        if metrics.is_empty() {
            return;
        }
        let snapshot = MetricsSnapshot {
            uptime: self.context.clock.now().0,
            counters: self.context.counters.described(),
            log: self.log.counters().into_iter().collect(),
            syncs: self.log.sync_times(),
            log_credit: self.log.credit(),
            snapshots: self.log.snapshots(),
            scrub: self.log.scrub_status(),
            actors: self.registry.status(),
            requests: self.recorder.totals(&metrics::LATENCY_BOUNDS),
            groups: poll.views,
            map,
            health,
            problems: self.problems.lasting(),
            outcomes: self.outcomes.clone(),
        };
        let text = snapshot.into_text();
        for Scrape(_, reply) in metrics {
            drop(reply.send(Ok(text.clone())));
        }
    }

    /// Handles the response of a leader to a transfer request, whatever its result.
    fn on_leader_transferred(&mut self, response: &Response) {
        tracing::debug!(node = %self.context.node, ?response, "leader transfer at shutdown");
        match self.leader_transfers.take() {
            Some((remaining, done)) if remaining > 1 => self.leader_transfers = Some((remaining - 1, done)),
            // The caller may have timed out.
            Some((_, done)) => drop(done.send(())),
            None => {}
        }
    }

    /// Sends a response to its origin: the node itself, a placer or a client. Only clients' requests are measured.
    fn answer(&mut self, origin: Origin, response: &Response) {
        if origin.connection == INTERNAL_CONNECTION {
            return self.on_internal_response(origin.correlation, response);
        }
        if self.answer_internal_call(origin, response) {
            return;
        }
        let client = self.clients.get(origin.connection);
        let Some((client, waiting)) = client.and_then(|client| {
            let waiting = client.answer(origin.correlation, response)?;
            Some((client, waiting))
        }) else {
            self.clients.answer_orphan(origin, response);
            return self.context.counters.responses_unwanted.increment();
        };
        let now = self.context.clock.now();
        client.touch(now);
        if response.has_denial() {
            self.context.counters.requests_denied.increment();
            if let Some(security) = &self.context.security {
                security.audit.denied(client.slot.address, client.slot.audit_identity().as_ref(), waiting.kind);
            }
        }
        let latency = now.since(waiting.since);
        self.recorder.record(waiting.kind, latency, response);
        let (committed, rejected) = self.outcomes.record(waiting.count, response);
        if committed + rejected > 0 {
            self.activity.record(self.context.clock.steady_date(now), latency, committed, rejected);
        }
        self.answered.push(client.connection());
    }
}

impl Actor for GatewayActor {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Context<Self>) {
        context.run_interval(CHECK_EVERY, |gateway, context| {
            gateway.begin_internal_turn();
            gateway.hand_over_if_outdated();
            gateway.poll_status(context);
        });
        context.run_interval(ORPHAN_EXPIRY_INTERVAL, |gateway, _| {
            gateway.clients.orphans.borrow_mut().retain(|_, orphan| {
                orphan.expire_requests(gateway.context.clock.now());
                orphan.has_pending()
            });
        });
    }
}

impl Handler<RequestBatch> for GatewayActor {
    type Result = ();

    fn handle(&mut self, RequestBatch(requests, by): RequestBatch, ctx: &mut Context<Self>) {
        self.begin_turn();
        for (origin, request) in requests {
            if request.call.permission().is_some_and(|needed| !by.has(needed))
                || self.is_forbidden_to_node(origin, &request.call, &by)
            {
                self.answer(origin, &Response::refused(RefusalReason::Denied));
            } else {
                AuditLog::admitted(&by, &request);
                self.record_unreadable(origin, &request.call, &by);
                if let Some(request) = self.intercept_access(origin, request, &by, ctx) {
                    self.route(origin, request, &by);
                }
            }
        }
        if !self.problem_requests.is_empty() {
            self.poll_status(ctx);
        }
    }
}

impl Handler<Replies> for GatewayActor {
    type Result = ();

    fn handle(&mut self, Replies(replies): Replies, _: &mut Context<Self>) {
        self.begin_turn();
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
                self.context.shards.learn(owners.iter().copied());
                self.context.account_locations.sync_with(&self.context.shards);
                self.context.map_sync.with(|map_sync, _| map_sync.on_own_owners(owners));
            }
            MapDiscovery::AccountLocations(list) => {
                self.context.account_locations.learn(&self.context.shards, list);
                self.context.account_locations.sync_with(&self.context.shards);
            }
            MapDiscovery::Access(list) => self.context.map_sync.with(|map_sync, _| map_sync.on_own_access(list)),
            MapDiscovery::Group(fact) => {
                self.context.map_sync.with(|map_sync, hosted| map_sync.on_own_report(hosted, &fact))
            }
        }
    }
}

impl Handler<GroupStopped> for GatewayActor {
    type Result = ();

    fn handle(&mut self, GroupStopped(group): GroupStopped, _: &mut Context<Self>) {
        self.begin_internal_turn();
        self.routed.retain(|(of, ..)| *of != group);
        // A refusal says nothing about the outcome, so it also fits a command that was proposed.
        for origin in self.clients.waiting_for(group) {
            self.answer(origin, &Response::refused(RefusalReason::WrongNode));
        }
    }
}

impl Handler<TransferAllLeaders> for GatewayActor {
    type Result = ();

    fn handle(&mut self, TransferAllLeaders(done): TransferAllLeaders, _: &mut Context<Self>) {
        self.begin_internal_turn();
        self.transfer_all_leaders(done);
    }
}

impl Handler<Scrape> for GatewayActor {
    type Result = ();

    fn handle(&mut self, scrape: Scrape, ctx: &mut Context<Self>) {
        self.begin_internal_turn();
        self.on_scrape(scrape, ctx);
    }
}

impl Handler<EndOfTurn> for GatewayActor {
    type Result = ();

    fn handle(&mut self, _: EndOfTurn, ctx: &mut Context<Self>) {
        if !self.reporter.waiting.is_empty() {
            self.poll_status(ctx);
        }
        self.is_in_turn = false;
        for (group, role, inputs) in self.routed.drain(..) {
            // If the group has stopped in this turn, `GroupStopped` follows.
            let _ = self.registry.deliver(group, role, inputs);
        }
        self.answered.sort_unstable();
        self.answered.dedup();
        for connection in self.answered.drain(..) {
            if let Some(client) = self.clients.get(connection) {
                client.flush();
            }
        }
    }
}

impl Handler<Halt> for GatewayActor {
    type Result = <Halt as actix::Message>::Result;

    fn handle(&mut self, _: Halt, ctx: &mut Context<Self>) -> Self::Result {
        ctx.stop();
        None
    }
}
