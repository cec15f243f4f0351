//! The gateway: routes client requests to the roles, and their responses back.
//!
//! [`Ingress`] is its interface for the transport: it maintains the table of clients, and passes requests on as
//! messages. [`GatewayActor`] routes them: all requests of a turn for one role become one message, and all responses of
//! a turn to one client one write. It responds itself to requests that concern the node (maps, counters, latencies). It
//! denies calls for which the user lacks the role, and passes the user's grant on with all others.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use actix::{Actor, ActorContext, Addr, AsyncContext, Context, Handler};
use drachma_protocol::message::moves::OrderResult;
use drachma_protocol::placement::guests::{Directory, Hosts};

use drachma_protocol::ids::{AccountId, GroupId, NodeId, Origin};
use drachma_protocol::message::Message;
use drachma_protocol::message::activity::Activity;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::changes::ChangesCall;
use drachma_protocol::message::client::{Call, MapDone, PingCall, PingDone, Request, Response, Why};
use drachma_protocol::message::erasure::ErasureStatus;
use drachma_protocol::message::faults::FaultsDone;
use drachma_protocol::message::health::ProblemsPage;
use drachma_protocol::message::members::{ClusterDone, ClusterPage};
use drachma_protocol::message::operator::{
    Counter, Founding, LeaderTransferCall, MoveDone, NoArguments, NodeStatus, OperatorAnswer, OperatorCall,
};
use drachma_protocol::message::placer::{EventsCall, PlacementCall};
use drachma_protocol::model::Grant;
use drachma_protocol::placement::cluster::{ClusterOrder, ClusterResult};
use drachma_protocol::placement::keeper::MapMessage;
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::role::Input;
use drachma_protocol::time::{Span, Timestamp};
use tokio::sync::oneshot;

use crate::clock::Clock;
use crate::counters::Counters;
use crate::disk::DiskWatch;
use crate::erasure;
use crate::group_view::GroupView;
use crate::keeper::MapKeeper;
use crate::mailbox::{EndOfTurn, Gauge, Halt, Learned, MailboxRegistry, Replies};
use crate::memory::MemoryWatch;
use crate::metrics::http::{Page, Scrape};
use crate::metrics::{self, Snapshot};
use crate::outcomes::Outcomes;
use crate::performance::Recorder;
use crate::problems::{CHECK_EVERY, Problems, Recent, Vitals};
use crate::reports::Reporter;
use crate::security::{Audit, Security};
use crate::shell::{Log, blocking};
use crate::transport::{Bells, Client, Faults, InboundHandler, Links, admission};
use crate::view::View;

mod access;
mod placer;
mod responder;

use responder::Responder;

/// The clients, by the number of their connection, which is never reused.
#[derive(Clone, Default)]
pub(crate) struct Clients {
    connected: Rc<RefCell<HashMap<u64, Rc<Client>>>>,
    // Closed connections that still have unanswered requests; see [`Client::orphan`].
    orphans: Rc<RefCell<HashMap<u64, Client>>>,
}

impl Clients {
    fn get(&self, connection: u64) -> Option<Rc<Client>> {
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
        if !orphan.waits() {
            orphans.remove(&origin.connection);
        }
    }
}

/// Interval between searches for requests of ended connections that never got a response.
const ORPHAN_SWEEP: Duration = Duration::from_secs(60);

/// The requests from one read of a socket, and the grant of its user.
pub(crate) struct Requests(Vec<(Origin, Request)>, Grant);

impl actix::Message for Requests {
    type Result = ();
}

/// Transfers all leaderships of this node. The channel gets a value when that has succeeded or failed. Clients are
/// served meanwhile.
pub(crate) struct TransferAllLeaders(pub(crate) oneshot::Sender<()>);

impl actix::Message for TransferAllLeaders {
    type Result = ();
}

/// A group has stopped on this node, so its roles respond to nothing more.
pub(crate) struct GroupGone(pub(crate) GroupId);

impl actix::Message for GroupGone {
    type Result = ();
}

/// Timeout for the roles' status. After that, the responses received so far are used.
const STATUS_POLL: Duration = Duration::from_millis(500);
/// Maximum number of scrapes, and of requests for a load report, that wait for the same poll.
const SCRAPES: usize = 16;

/// A request of the node to its own roles.
#[derive(Clone, Copy, Debug)]
enum Question {
    /// Transfer leadership to another node.
    TransferAllLeaders,
    /// The same for a node that keeps running, and does not need the result.
    HandOver,
    /// Return the status of a group, for the poll with this number.
    View(GroupId, u64),
}

/// A poll of the roles' status.
struct StatusPoll {
    number: u64,
    // The number of missing responses.
    open: usize,
    views: BTreeMap<GroupId, GroupView>,
    // The requests for a load report that it answers.
    reports: Vec<Origin>,
}

/// The connection number of the node's own requests. Clients are numbered from 1.
const OWN: u64 = 0;

/// The node's interface for the transport.
pub(crate) struct Ingress {
    /// The mailboxes of the roles.
    pub(crate) registry: MailboxRegistry,
    /// The table of clients, shared with the gateway.
    pub(crate) clients: Clients,
    pub(crate) gateway: Addr<GatewayActor>,
    pub(crate) gauge: Arc<Gauge>,
    /// Makes the links to a peer reconnect at once.
    pub(crate) bells: Bells,
    pub(crate) keeper: Rc<MapKeeper>,
    pub(crate) counters: Arc<Counters>,
}

impl InboundHandler for Ingress {
    fn on_peer(&self, node: NodeId) {
        self.bells.ring(node);
    }

    fn on_map(&self, from: Option<NodeId>, message: &MapMessage) {
        self.keeper.on_message(from, message);
    }

    fn on_messages(&self, to: Address, mut inputs: Vec<Input>, bytes: usize) {
        if to.role == RoleKind::Placer {
            if !self.registry.gateway().divert_calls(to.group, &mut inputs, bytes) {
                self.counters.peer_messages_dropped.bump();
            }
            if inputs.is_empty() {
                return;
            }
        }
        if self.registry.has(to.group) {
            // Check against the draft map, so that a slow disk does not lock out a new member.
            let map = self.keeper.draft();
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

    fn on_client(&self, client: Rc<Client>) {
        self.clients.connected.borrow_mut().insert(client.connection(), client);
    }

    fn on_requests(&self, requests: Vec<(Origin, Request)>) {
        let Some(client) = requests.first().and_then(|(origin, _)| self.clients.get(origin.connection)) else { return };
        self.gauge.sent(0);
        self.gateway.do_send(Requests(requests, client.grant()));
    }

    fn on_client_gone(&self, connection: u64) {
        if let Some(orphan) = self.clients.connected.borrow_mut().remove(&connection).and_then(|client| client.orphan())
        {
            self.clients.orphans.borrow_mut().insert(connection, orphan);
        }
    }
}

/// Information about the node that the gateway returns on request.
pub(crate) struct About {
    pub(crate) node: NodeId,
    /// The highest format version that the node supports.
    pub(crate) known_level: u8,
    /// The cluster's name.
    pub(crate) name: String,
    /// The owners of the shards. Only a hint for clients, so it learns of a move before the cluster map is on disk.
    pub(crate) shards: ShardMap,
    /// The locations of moved accounts, as far as the node's coordinators know them.
    pub(crate) guests: Directory,
    pub(crate) view: View,
    pub(crate) keeper: Rc<MapKeeper>,
    pub(crate) disk: Rc<DiskWatch>,
    pub(crate) memory: Arc<MemoryWatch>,
    /// Set while the node reaches no group's majority.
    pub(crate) is_cut_off: Arc<AtomicBool>,
    /// The links of the main thread.
    pub(crate) links: Rc<Links>,
    /// The settings that were fixed at bootstrap.
    pub(crate) founding: Founding,
    pub(crate) clock: Clock,
    pub(crate) counters: Arc<Counters>,
    /// The injected faults; `None` if fault injection is not allowed.
    pub(crate) faults: Option<Arc<Faults>>,
    /// `None` without TLS.
    pub(crate) security: Option<Arc<Security>>,
}

/// The actor of the gateway.
pub(crate) struct GatewayActor {
    about: About,
    registry: MailboxRegistry,
    clients: Clients,
    gauge: Arc<Gauge>,
    own: Addr<GatewayActor>,
    recorder: Recorder,
    // Collected during this turn: the requests for each role, and the clients with responses to write.
    routed: Vec<(GroupId, RoleKind, Vec<Input>)>,
    answered: Vec<u64>,
    turning: bool,
    // The node's own unanswered requests, by correlation id.
    questions: BTreeMap<u64, Question>,
    last_question: u64,
    // The number of leadership transfers in progress, and the channel that waits for them.
    leaving: Option<(usize, oneshot::Sender<()>)>,
    // Whether the node is shutting down.
    stopping: bool,
    poll_status: Option<StatusPoll>,
    // The scrapes, and the operators' requests for problems, that wait for the end of a poll.
    scrapes: Vec<Scrape>,
    operators: Vec<Origin>,
    problems: Problems,
    reporter: Reporter,
    duplicates: Recent,
    oversized: Recent,
    lost_lines: Recent,
    kept: Recent,
    // The first row of the change stream that a reader has reported as unreadable.
    unreadable: Option<Timestamp>,
    // As of the last poll.
    erasure: Option<ErasureStatus>,
    outcomes: Outcomes,
    activity: Activity,
    log: Arc<dyn Log>,
}

impl GatewayActor {
    /// A gateway without clients.
    pub(crate) fn new(
        context: About,
        registry: MailboxRegistry,
        clients: Clients,
        gauge: Arc<Gauge>,
        own: Addr<GatewayActor>,
        log: Arc<dyn Log>,
    ) -> GatewayActor {
        let recorder = Recorder::new(context.clock.now());
        GatewayActor {
            about: context,
            registry,
            clients,
            gauge,
            own,
            recorder,
            routed: Vec::new(),
            answered: Vec::new(),
            turning: false,
            questions: BTreeMap::new(),
            last_question: 0,
            leaving: None,
            stopping: false,
            poll_status: None,
            scrapes: Vec::new(),
            operators: Vec::new(),
            problems: Problems::default(),
            reporter: Reporter::default(),
            duplicates: Recent::default(),
            oversized: Recent::default(),
            lost_lines: Recent::default(),
            kept: Recent::default(),
            unreadable: None,
            erasure: None,
            outcomes: Outcomes::default(),
            activity: Activity::default(),
            log,
        }
    }

    fn begin_turn(&mut self) {
        self.gauge.handled(0);
        if !self.turning {
            self.turning = true;
            self.own.do_send(EndOfTurn);
        }
    }

    /// Begins a turn without a counted message.
    fn begin_own_turn(&mut self) {
        self.gauge.sent(0);
        self.begin_turn();
    }

    /// Answers a request that concerns the node, or queues it for its role until the end of the turn.
    fn route(&mut self, origin: Origin, request: Request, by: &Grant) {
        let Responder::Role(role) = Responder::of(&request.call) else {
            let response = match request.call {
                Call::Operator(OperatorCall::ChangeCluster(call)) => return self.order(origin, call.order),
                Call::Operator(OperatorCall::Resume(_)) => return self.resume(origin, request.group),
                Call::Operator(OperatorCall::Problems(_)) => return self.operators.push(origin),
                Call::Operator(OperatorCall::Load(_)) if self.reporter.waiting.len() < SCRAPES => {
                    return self.reporter.waiting.push(origin);
                }
                Call::Operator(OperatorCall::Load(_)) => Response::refused(Why::Overloaded),
                call => self.own_answer(origin, &call, by),
            };
            return self.answer(origin, &response);
        };

        // The roles lack the maps for these two checks.
        let group = request.group;
        if let Call::Operator(OperatorCall::ChangeMembers(call)) = &request.call
            && !call.fits(group, &self.about.view.map())
        {
            return self.answer(origin, &Response::refused(Why::Malformed));
        }
        if let Call::Operator(OperatorCall::MoveAccounts(call)) = &request.call
            && !call.order.fits(&self.about.shards)
        {
            let done = MoveDone { result: OrderResult::TooManyGuests };
            return self.answer(origin, &Response::Operator(OperatorAnswer::MoveAccounts(done)));
        }

        let is_of_operator = matches!(request.call, Call::Operator(_));
        let input = Input::Request { origin, request, by: by.clone() };
        match self.routed.iter_mut().find(|(g, r, _)| (*g, *r) == (group, role)) {
            Some((.., inputs)) => inputs.push(input),
            None if self.registry.has_role(group, role) && !self.about.keeper.draft().is_placement(group) => {
                self.routed.push((group, role, vec![input]));
            }
            // The placement group serves only operators. Their requests are delivered one by one, because a queued
            // batch would let a client's request through the first arm.
            None => {
                if !is_of_operator || self.registry.deliver(group, role, vec![input]).is_err() {
                    self.about.counters.requests_misrouted.bump();
                    self.answer(origin, &Response::refused(Why::WrongNode));
                }
            }
        }
    }

    fn order(&mut self, origin: Origin, order: ClusterOrder) {
        match order {
            // The cluster map only has the owners of shards that have moved.
            ClusterOrder::AbandonGroup(group) if self.about.shards.owners.contains(&group) => {
                let done = ClusterDone { result: ClusterResult::InUse(group) };
                self.answer(origin, &Response::Operator(OperatorAnswer::ChangeCluster(done)));
            }
            order => self.about.keeper.order(origin, order),
        }
    }

    /// Ends the quarantine of a replica, on disk first.
    fn resume(&mut self, origin: Origin, group: GroupId) {
        if !self.registry.has(group) {
            return self.answer(origin, &Response::refused(Why::WrongNode));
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
    fn is_closed_to_node(&self, origin: Origin, call: &Call, by: &Grant) -> bool {
        let Call::Operator(call) = call else { return false };
        let Some(node) = by.user().and_then(|user| user.as_str().parse().ok()) else { return false };
        // The node's deadline to join may have passed since it connected.
        let is_late = |client: Rc<Client>| admission::has_missed_joining(&self.about.view, &client.place, node);
        !call.is_open_to(node) || self.clients.get(origin.connection).is_none_or(is_late)
    }

    /// Takes a reader's report of a row that it cannot get past. A tenant must not be able to raise an alert, so it
    /// only counts from a reader of everything, or from the HTTP API of a node.
    fn note_unreadable(&mut self, origin: Origin, call: &Call, by: &Grant) {
        let Call::Changes(ChangesCall::Rows(request)) = call else { return };
        let Some(timestamp) = request.reported() else { return };
        let is_node = |client: Rc<Client>| {
            let caller = self.about.security.as_ref().zip(client.place.proof.as_ref());
            caller.is_some_and(|(security, proof)| security.node_of(proof).is_some())
        };
        if by.reads_everything() || self.clients.get(origin.connection).is_some_and(is_node) {
            self.unreadable.get_or_insert(timestamp);
        }
    }

    fn own_answer(&mut self, origin: Origin, call: &Call, by: &Grant) -> Response {
        match call {
            Call::Grant(_) => Response::Grant(by.clone()),
            Call::Map(call) => self.map(&call.accounts),
            Call::Ping(PingCall { request }) => {
                let client = self.clients.get(origin.connection);
                let waiting = client.is_some_and(|client| client.waits_for(*request));
                Response::Ping(PingDone { request: *request, waiting })
            }
            Call::Operator(OperatorCall::Performance(_)) => {
                let performance = self.recorder.take(self.about.clock.now());
                Response::Operator(OperatorAnswer::Performance(performance))
            }
            Call::Operator(OperatorCall::Activity(call)) => {
                let now = self.about.clock.steady_date(self.about.clock.now());
                Response::Operator(OperatorAnswer::Activity(self.activity.page(now, *call)))
            }
            Call::Operator(OperatorCall::Faults(call)) => {
                let faults = self.about.faults.as_ref();
                if let Some(faults) = faults {
                    faults.set(call.clone());
                }
                Response::Operator(OperatorAnswer::Faults(FaultsDone { allowed: faults.is_some() }))
            }
            Call::Operator(OperatorCall::Founding(_)) => {
                Response::Operator(OperatorAnswer::Founding(self.founding(origin)))
            }
            Call::Operator(OperatorCall::Cluster(_)) => {
                let map = (*self.about.view.map()).clone();
                Response::Operator(OperatorAnswer::Cluster(ClusterPage { map }))
            }
            _ => Response::Operator(OperatorAnswer::NodeStatus(self.status())),
        }
    }

    /// The map for clients, with the locations of those `accounts` that have moved.
    fn map(&self, accounts: &[AccountId]) -> Response {
        let About { shards, guests: locations, view, name, .. } = &self.about;
        let has_coordinator = |group| self.registry.with(group, RoleKind::Coordinator, |mailbox| mailbox.is_some());
        if !accounts.is_empty() && shards.guest_count() > 0 && !self.registry.groups().into_iter().any(has_coordinator)
        {
            return Response::refused(Why::WrongNode);
        }
        Response::Map(MapDone { located: locations.locate(accounts), ..view.for_clients(shards, name) }.into())
    }

    fn founding(&self, origin: Origin) -> Founding {
        let client = self.clients.get(origin.connection);
        let caller = self.about.security.as_ref().zip(client.as_ref().and_then(|client| client.place.proof.as_ref()));
        let access = caller
            .and_then(|(security, proof)| security.node_of(proof).and(security.rules().list))
            .map(|list| list.text().to_owned());
        Founding { access: access.unwrap_or_default(), ..self.about.founding.clone() }
    }

    fn status(&self) -> NodeStatus {
        let log = self.log.counters().into_iter().map(|(name, value)| Counter { name: name.to_owned(), value });
        NodeStatus {
            node: self.about.node,
            process: std::process::id(),
            uptime: self.about.clock.now().0,
            actors: self.registry.status(),
            counters: self.about.counters.all().into_iter().chain(log).collect(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            known_level: self.about.known_level,
            memory: self.about.memory.status().into(),
            erasure: self.erasure.clone().map(Box::new),
        }
    }

    /// The node is shutting down: transfers each leadership to the most up-to-date follower.
    fn leave(&mut self, done: oneshot::Sender<()>) {
        self.stopping = true;
        let groups = self.registry.groups();
        if groups.is_empty() {
            return; // Dropping the channel informs the caller.
        }
        self.leaving = Some((groups.len(), done));
        for group in groups {
            self.ask(
                Question::TransferAllLeaders,
                group,
                OperatorCall::LeaderTransfer(LeaderTransferCall { target: None }),
            );
        }
    }

    /// Sends a request to a role of this node. The response arrives like those for clients.
    fn ask(&mut self, request: Question, group: GroupId, call: OperatorCall) {
        self.last_question += 1;
        self.questions.insert(self.last_question, request);
        let origin = Origin { connection: OWN, correlation: self.last_question };
        self.route(origin, Request { group, call: Call::Operator(call) }, &Grant::UNRESTRICTED);
    }

    fn on_own_answer(&mut self, correlation: u64, response: &Response) {
        match self.questions.remove(&correlation) {
            Some(Question::TransferAllLeaders) => self.left(response),
            Some(Question::View(group, poll_status)) => self.viewed(group, poll_status, response),
            Some(Question::HandOver) | None => {}
        }
    }

    fn show(&mut self, scrape: Scrape, ctx: &mut Context<Self>) {
        match scrape.0 {
            // The caller may be gone.
            Page::Health | Page::Ready if self.stopping => {
                drop(scrape.1.send(Err("the node is stopping\n".to_owned())))
            }
            Page::Health => drop(scrape.1.send(Ok("healthy\n".to_owned()))),
            Page::Metrics | Page::Ready if self.scrapes.len() < SCRAPES => {
                self.scrapes.push(scrape);
                self.poll_status(ctx);
            }
            Page::Metrics | Page::Ready => {}
        }
    }

    /// Requests the status of the roles, and their load if a report is wanted, unless a poll is in progress.
    fn poll_status(&mut self, ctx: &mut Context<Self>) {
        if self.poll_status.is_some() {
            return;
        }
        let number = self.last_question;
        use OperatorCall::{InDoubt, LeaderStatus, Moves, ReplicaStatus, Shards};
        let mut calls = [LeaderStatus, ReplicaStatus, InDoubt, Shards, Moves].map(|call| call(NoArguments {})).to_vec();
        // There is no configuration 0, so none is copied.
        calls.push(OperatorCall::Placement(PlacementCall { number: Some(0) }));
        calls.push(OperatorCall::Events(EventsCall { ended: 0 }));
        let reports = std::mem::take(&mut self.reporter.waiting);
        calls.extend(reports.first().map(|_| OperatorCall::Measure(NoArguments {})));

        let of_group = |group| calls.iter().map(move |call| (group, call.clone()));
        let mut requests: Vec<_> = self.registry.groups().into_iter().flat_map(of_group).collect();
        requests.retain(|(group, call)| match Responder::of(&Call::Operator(call.clone())) {
            Responder::Role(role) => self.registry.has_role(*group, role),
            Responder::Gateway => false,
        });

        self.poll_status = Some(StatusPoll { number, open: requests.len(), views: BTreeMap::new(), reports });
        if requests.is_empty() {
            return self.end_status_poll();
        }
        for (group, call) in requests {
            self.ask(Question::View(group, number), group, call);
        }

        // A role that hangs must not block the poll: its silence is reported as a problem.
        ctx.run_later(STATUS_POLL, move |gateway, _| {
            if gateway.poll_status.as_ref().is_some_and(|poll_status| poll_status.number == number) {
                gateway.questions.retain(|_, request| !matches!(request, Question::View(..)));
                gateway.begin_own_turn();
                gateway.end_status_poll();
            }
        });
    }

    fn viewed(&mut self, group: GroupId, number: u64, response: &Response) {
        let Some(poll) = self.poll_status.as_mut().filter(|poll| poll.number == number) else {
            return;
        };
        let view = poll.views.entry(group).or_default();
        match response {
            Response::Operator(OperatorAnswer::LeaderStatus(status)) => view.leader = Some(status.clone()),
            Response::Operator(OperatorAnswer::ReplicaStatus(status)) => view.replica = Some(status.clone()),
            Response::Operator(OperatorAnswer::InDoubt(page)) => view.pending = Some(page.clone()),
            Response::Operator(OperatorAnswer::Shards(page)) => view.shards.clone_from(&page.shards),
            Response::Operator(OperatorAnswer::Moves(page)) => {
                view.moves = page.moves.clone();
                view.orders = page.accounts.clone();
            }
            Response::Operator(OperatorAnswer::Measure(load)) => view.load = Some(load.clone()),
            Response::Operator(OperatorAnswer::Placement(page)) => view.placement = Some(page.clone()),
            Response::Operator(OperatorAnswer::Events(page)) => view.events = Some(page.clone()),
            _ => {}
        }
        poll.open -= 1;
        if poll.open == 0 {
            self.end_status_poll();
        }
    }

    fn vitals(&mut self) -> Vitals {
        let About { disk, links, security, counters, clock, .. } = &self.about;
        let now = clock.now();
        let duplicates = counters.twins_refused.get() + counters.map_conflicts.get();
        let oversized = counters.link_oversized_dropped.get() + counters.responses_oversized.get();
        Vitals {
            space: disk.space(),
            memory: Some(self.about.memory.status()),
            settings: self.about.memory.settings(),
            stalled: disk.stalled_for(now),
            damage: self.log.damage(),
            links: links.states(),
            certificate_expires: security.as_ref().map(|security| security.expires_in()),
            certificate_due: security.as_ref().and_then(|security| security.due()),
            has_lost_lines: self.lost_lines.has_grown(crate::logging::dropped(), now),
            reload_fails: security.as_ref().is_some_and(|security| security.reload_fails()),
            has_duplicates: self.duplicates.has_grown(duplicates, now),
            has_oversized: self.oversized.has_grown(oversized, now),
            unreadable: self.unreadable,
            erasure: self.erasure.clone(),
            access_lag: self.about.keeper.access_lag().filter(|_| security.is_some()),
            rescuers: security.iter().flat_map(|security| security.rules().rescuers()).collect(),
            unverified: self.about.keeper.unverified(),
            has_kept_replica: self.kept.has_grown(counters.replicas_kept_aside.get(), now),
        }
    }

    /// Lets the log take its next step of erasure, and notes how far the node is.
    fn erase(&mut self, views: &BTreeMap<GroupId, GroupView>) {
        let now = self.about.clock.date();
        let last = self.erasure.take();
        let own = self.about.memory.settings().retention();
        let Some(period) = erasure::period(own, views) else { return };
        let age = self.log.erase(now, period, last.as_ref().is_some_and(|last| erasure::hurries(last, now, period)));
        self.erasure = age.map(|age| erasure::progress((now, period), age, views, last.as_ref()));
    }

    /// Updates the node's problems from the roles' responses, and answers all requests that wait for this poll.
    fn end_status_poll(&mut self) {
        let Some(mut poll) = self.poll_status.take() else { return };
        self.erase(&poll.views);
        self.about.memory.refresh();
        let node = self.about.node;
        let map = self.about.view.map();
        let health = self.vitals();
        let now = self.about.clock.now();
        self.problems.update(now, (node, &map), &health, &poll.views);
        if self.problems.take_new_damage() {
            self.log.hurry_scrubber();
        }

        // The placer's requests for a load report.
        if !poll.reports.is_empty() {
            let own = (Span(now.0), health.space, self.about.known_level, self.problems.is_disk_failing(now));
            let report =
                self.reporter.report(own, &mut poll.views, &self.registry, |account| self.about.guests.host(account));
            let response = Response::Operator(OperatorAnswer::Load(report));
            for origin in poll.reports.iter() {
                self.answer(*origin, &response);
            }
        }

        // The operators' requests for problems.
        let problems = self.problems.current();
        let is_cut_off = metrics::is_cut_off(node, &map, &health.links, &self.problems.lasting());
        let is_closed =
            self.about.security.as_ref().is_some_and(|security| !security.admits_users()) || self.is_access_outdated();
        self.about.is_cut_off.store(is_cut_off || is_closed && health.access_lag.is_some(), Ordering::Relaxed);
        for origin in std::mem::take(&mut self.operators) {
            let page = ProblemsPage { problems: problems.clone() };
            self.answer(origin, &Response::Operator(OperatorAnswer::Problems(page)));
        }

        // Readiness probes and metric scrapes.
        let (metrics, ready): (Vec<_>, Vec<_>) = self.scrapes.drain(..).partition(|scrape| scrape.0 == Page::Metrics);
        if !ready.is_empty() {
            let readiness = match metrics::readiness(node, &map, &poll.views, &problems) {
                Ok(()) if is_closed => Err("not ready: waiting for the access list\n".to_owned()),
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
        let snapshot = Snapshot {
            uptime: self.about.clock.now().0,
            counters: self.about.counters.described(),
            log: self.log.counters().into_iter().collect(),
            syncs: self.log.sync_times(),
            log_credit: self.log.credit(),
            snapshots: self.log.snapshots(),
            scrub: self.log.scrub_status(),
            actors: self.registry.status(),
            requests: self.recorder.totals(&metrics::BOUNDS),
            groups: poll.views,
            map,
            vitals: health,
            problems: self.problems.lasting(),
            outcomes: self.outcomes.clone(),
        };
        let text = snapshot.into_text();
        for Scrape(_, reply) in metrics {
            drop(reply.send(Ok(text.clone())));
        }
    }

    /// Handles the response of a leader to a transfer request, whatever its result.
    fn left(&mut self, response: &Response) {
        tracing::debug!(node = %self.about.node, ?response, "leader transfer at shutdown");
        match self.leaving.take() {
            Some((open, done)) if open > 1 => self.leaving = Some((open - 1, done)),
            // The caller may have timed out.
            Some((_, done)) => drop(done.send(())),
            None => {}
        }
    }

    /// Sends a response to its origin: the node itself, a placer or a client. Only clients' requests are measured.
    fn answer(&mut self, origin: Origin, response: &Response) {
        if origin.connection == OWN {
            return self.on_own_answer(origin.correlation, response);
        }
        if self.answer_placer(origin, response) {
            return;
        }
        let client = self.clients.get(origin.connection);
        let Some((client, waiting)) = client.and_then(|client| {
            let waiting = client.answer(origin.correlation, response)?;
            Some((client, waiting))
        }) else {
            self.clients.answer_orphan(origin, response);
            return self.about.counters.responses_unwanted.bump();
        };
        let now = self.about.clock.now();
        client.note(now);
        if response.has_denial() {
            self.about.counters.requests_denied.bump();
            if let Some(security) = &self.about.security {
                security.audit.denied(client.place.address, client.place.audited().as_ref(), waiting.kind);
            }
        }
        let latency = now.since(waiting.since);
        self.recorder.record(waiting.kind, latency, response);
        let (committed, rejected) = self.outcomes.record(waiting.count, response);
        if committed + rejected > 0 {
            self.activity.record(self.about.clock.steady_date(now), latency, committed, rejected);
        }
        self.answered.push(client.connection());
    }
}

impl Actor for GatewayActor {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Context<Self>) {
        context.run_interval(CHECK_EVERY, |gateway, context| {
            gateway.begin_own_turn();
            gateway.hand_over_if_outdated();
            gateway.poll_status(context);
        });
        context.run_interval(ORPHAN_SWEEP, |gateway, _| {
            gateway.clients.orphans.borrow_mut().retain(|_, orphan| {
                orphan.sweep(gateway.about.clock.now());
                orphan.waits()
            });
        });
    }
}

impl Handler<Requests> for GatewayActor {
    type Result = ();

    fn handle(&mut self, Requests(requests, by): Requests, ctx: &mut Context<Self>) {
        self.begin_turn();
        for (origin, request) in requests {
            if request.call.role().is_some_and(|role| !by.has(role))
                || self.is_closed_to_node(origin, &request.call, &by)
            {
                self.answer(origin, &Response::refused(Why::Denied));
            } else {
                Audit::admitted(&by, &request);
                self.note_unreadable(origin, &request.call, &by);
                if let Some(request) = self.intercept_access((origin, request), &by, ctx) {
                    self.route(origin, request, &by);
                }
            }
        }
        if !self.operators.is_empty() {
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

impl Handler<Learned> for GatewayActor {
    type Result = ();

    fn handle(&mut self, learned: Learned, _: &mut Context<Self>) {
        match learned {
            Learned::Owners(owners) => {
                self.about.shards.learn(owners.iter().copied());
                self.about.guests.follow(&self.about.shards);
                self.about.keeper.with(|map_sync, _| map_sync.on_own_owners(owners));
            }
            Learned::Guests(list) => {
                self.about.guests.learn(&self.about.shards, list);
                self.about.guests.follow(&self.about.shards);
            }
            Learned::Access(list) => self.about.keeper.with(|map_sync, _| map_sync.on_own_access(list)),
            Learned::Group(fact) => self.about.keeper.with(|map_sync, hosted| map_sync.on_own_report(hosted, &fact)),
        }
    }
}

impl Handler<GroupGone> for GatewayActor {
    type Result = ();

    fn handle(&mut self, GroupGone(group): GroupGone, _: &mut Context<Self>) {
        self.begin_own_turn();
        self.routed.retain(|(of, ..)| *of != group);
        // A refusal says nothing about the outcome, so it also fits a command that was proposed.
        for origin in self.clients.waiting_for(group) {
            self.answer(origin, &Response::refused(Why::WrongNode));
        }
    }
}

impl Handler<TransferAllLeaders> for GatewayActor {
    type Result = ();

    fn handle(&mut self, TransferAllLeaders(done): TransferAllLeaders, _: &mut Context<Self>) {
        self.begin_own_turn();
        self.leave(done);
    }
}

impl Handler<Scrape> for GatewayActor {
    type Result = ();

    fn handle(&mut self, scrape: Scrape, ctx: &mut Context<Self>) {
        self.begin_own_turn();
        self.show(scrape, ctx);
    }
}

impl Handler<EndOfTurn> for GatewayActor {
    type Result = ();

    fn handle(&mut self, _: EndOfTurn, ctx: &mut Context<Self>) {
        if !self.reporter.waiting.is_empty() {
            self.poll_status(ctx);
        }
        self.turning = false;
        for (group, role, inputs) in self.routed.drain(..) {
            // If the group has stopped in this turn, `GroupGone` follows.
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
