//! Connects the clients to the cluster: sends their requests, routes the responses, and shows both to the checkers.
//!
//! A client is addressed by its number. The ordinary clients come first, then the hostile one, and then the operators
//! and the special clients, each at a fixed offset.

mod auditor;
mod bookkeeper;
pub(crate) mod failover;
mod follower;
pub(crate) mod restorer;

use drachma_protocol::ids::{AccountId, NodeId, Origin};
use drachma_protocol::message::client::{Call, Request, Response};
use drachma_protocol::message::operator::OperatorCall;
use drachma_protocol::model::{Grant, Operation, Outcome as TransferOutcome};

use super::cluster::Cluster;
use super::cluster::transport::Transport;
use super::context::Context;
use super::events::Event;
use super::random::{RandomStreams, side_stream};
use crate::checkers::TransferAnswer;
use crate::client::{Alarm, Client, ClientAction};
use crate::coverage::CoverageKind;
use crate::draw::permille;
use crate::faults::Swarm;
use crate::greedy_client::GreedyClient;
use crate::history::BoundedKeyList;
use crate::malformed_client::MalformedClient;
use crate::shop::{COMMITS, Shop, ShopAction, ShopAlarm};
use crate::users::Rights;
use auditor::Auditor;
use bookkeeper::Bookkeeper;
use failover::FailoverProbe;
use follower::Follower;
use restorer::Restorer;

/// How long a client may still take a deposed leader for the leader, in microseconds.
const STALE_LEADER_WINDOW: u64 = 2_000_000;

/// The two clients of the hostile connection. A run uses one of them at most.
struct HostileClients {
    greedy: GreedyClient,
    malformed: MalformedClient,
}

pub(crate) struct Clients {
    /// The clients that run the workload, by number.
    ordinary: Vec<Client>,
    pub(crate) shop: Shop,
    hostile: HostileClients,
    pub(crate) auditor: Auditor,
    pub(crate) follower: Follower,
    pub(crate) bookkeeper: Bookkeeper,
    pub(crate) restorer: Option<Box<Restorer>>,
    pub(crate) failover: Option<FailoverProbe>,
    /// The number of `committed` responses to ordinary clients.
    pub(crate) committed: u64,
    /// Determines the users' rights at all times.
    rights_seed: u64,
}

impl Clients {
    pub(crate) fn new(swarm: &Swarm, streams: &mut RandomStreams) -> Clients {
        let client = |number| Client::new(&swarm.clients, &swarm.shape, streams.clients.fork()).numbered(number);
        Clients {
            ordinary: (0..swarm.client_count).map(client).collect(),
            shop: Shop::new(swarm, side_stream(&streams.base, b"shop")),
            hostile: HostileClients {
                greedy: GreedyClient::new(streams.hostile.clone()),
                malformed: MalformedClient::new(streams.hostile.clone()),
            },
            auditor: Auditor::new(side_stream(&streams.scenarios, b"audit")),
            follower: Follower::new(side_stream(&streams.scenarios, b"follow")),
            bookkeeper: Bookkeeper::new(side_stream(&streams.scenarios, b"books")),
            restorer: None,
            failover: None,
            committed: 0,
            rights_seed: streams.network.clone().next_u64(),
        }
    }

    pub(crate) fn on_alarm(&mut self, ctx: &mut Context<'_>, transport: &mut Transport, client: u32, alarm: Alarm) {
        self.ordinary[client as usize].on_alarm(ctx.now, alarm, &mut ctx.history);
        self.execute_actions(ctx, transport, client);
    }

    pub(crate) fn on_shop_alarm(&mut self, ctx: &mut Context<'_>, transport: &mut Transport, alarm: ShopAlarm) {
        self.shop.on_alarm(ctx.now, alarm, &mut ctx.history);
        self.execute_shop_actions(ctx, transport);
    }

    /// Lets the clients finish their open operations, and begin no new ones.
    pub(crate) fn stop(&mut self, ctx: &mut Context<'_>, transport: &mut Transport) {
        for client in 0..self.ordinary.len() {
            self.ordinary[client].stop(ctx.now, &mut ctx.history);
            self.execute_actions(ctx, transport, client as u32);
        }
        self.shop.stop(ctx.now);
        self.execute_shop_actions(ctx, transport);
    }

    pub(crate) fn on_hostile_turn(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster) {
        if ctx.healed {
            return;
        }
        if ctx.swarm.greedy {
            return self.on_greedy_turn(ctx, cluster);
        }
        let (node, correlation, request) =
            self.hostile.malformed.next_request(ctx.now, &cluster.topology, &mut ctx.history);
        cluster.transport.send_request(ctx, ctx.swarm.client_count, node, correlation, &request);
        let pause = self.hostile.malformed.pause();
        ctx.schedule_in(pause, Event::HostileTurn);
    }

    fn on_greedy_turn(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster) {
        let (group, requests) = self.hostile.greedy.next_requests(&cluster.shards.map);
        if let Some(node) = cluster.leaders.get(&group).copied() {
            for (correlation, request) in requests {
                cluster.transport.send_request(ctx, ctx.swarm.client_count, node, correlation, &request);
            }
        }
        if let Some(pause) = self.hostile.greedy.pause() {
            ctx.schedule_in(pause, Event::HostileTurn);
        }
    }

    /// Routes a response to its client, and shows the checkers what an ordinary client has learnt from it.
    pub(crate) fn on_response(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        client: u32,
        correlation: u64,
        from: NodeId,
        response: &Response,
    ) {
        // Special clients are numbered after the ordinary ones.
        if client == ctx.swarm.client_count + auditor::CLIENT {
            return self.auditor.on_response(ctx, &cluster.shards, correlation, response);
        }
        if client == ctx.swarm.client_count + restorer::CLIENT {
            if let Some(restorer) = &mut self.restorer {
                restorer.on_response(ctx, cluster, correlation, response);
            }
            return;
        }
        if [follower::CLIENT, follower::TENANT].map(|offset| ctx.swarm.client_count + offset).contains(&client) {
            return self.follower.on_response(ctx, cluster, correlation, response);
        }
        if bookkeeper::rights_of(ctx, client).is_some() {
            return self.bookkeeper.on_response(ctx, cluster, from, correlation, response);
        }
        if self.shop.owns_correlation(client, correlation) {
            self.shop.on_response(ctx.now, (from, correlation), response, &mut ctx.history);
            return self.execute_shop_actions(ctx, &mut cluster.transport);
        }
        // The malformed client ignores its responses.
        let Some(requester) = self.ordinary.get_mut(client as usize) else { return };
        // The client appends completed reads to the history, so those beyond this length are new.
        let reads = ctx.history.reads.len();
        let settled = requester.on_response(ctx.now, from, correlation, response, &mut ctx.history);
        for (txn, outcome) in settled {
            self.committed += u64::from(outcome == TransferOutcome::Committed);
            if let Some(probe) = &mut self.failover {
                probe.on_outcome(ctx, from, txn, outcome);
            }
            if outcome == TransferOutcome::Committed {
                share_out_of_band(ctx, cluster, client, txn.first);
            }
            if let Some(record) = ctx.history.answer(ctx.now, txn, outcome) {
                let answered = TransferAnswer { client, record };
                let verdict = ctx.checkers.check_each(|checker| checker.on_answer(&answered));
                ctx.check(verdict);
            }
        }
        for read in reads..ctx.history.reads.len() {
            let verdict = ctx.checkers.check_each(|checker| checker.on_read(client, &ctx.history.reads[read]));
            ctx.check(verdict);
        }
        self.execute_actions(ctx, &mut cluster.transport, client);
    }

    /// Carries out what a client requests.
    fn execute_actions(&mut self, ctx: &mut Context<'_>, transport: &mut Transport, client: u32) {
        for action in self.ordinary[client as usize].take_actions() {
            match action {
                ClientAction::Wake { at, alarm } => ctx.schedule_at(at, Event::Alarm { client, alarm }),
                ClientAction::Send { node, correlation, request } => {
                    ctx.notify_checkers(|checker| checker.on_request(client, &request));
                    transport.send_request(ctx, client, node, correlation, &request);
                }
            }
        }
    }

    fn execute_shop_actions(&mut self, ctx: &mut Context<'_>, transport: &mut Transport) {
        for action in self.shop.actions() {
            match action {
                ShopAction::Wake { at, alarm } => ctx.schedule_at(at, Event::Shop(alarm)),
                ShopAction::Send { client, node, correlation, request } => {
                    ctx.notify_checkers(|checker| checker.on_request(client, &request));
                    transport.send_request(ctx, client, node, correlation, &request);
                }
                ShopAction::Count(name) => count_payment(ctx, name),
            }
        }
    }

    /// The first client that lacks an answer.
    pub(crate) fn pending_work(&self) -> Option<String> {
        let waiting = self.ordinary.iter().enumerate().find(|(_, client)| !client.is_done());
        let waiting =
            waiting.map(|(number, client)| format!("client {number} still waits for {}", client.describe_open()));
        waiting.or_else(|| self.shop.describe_unfinished())
    }

    /// Looks up the user of a request that arrives at a node. Operators keep their rights, and healing restores all
    /// others.
    pub(crate) fn grant_of(
        &self,
        ctx: &mut Context<'_>,
        client: u32,
        node: NodeId,
        origin: Origin,
        request: &Request,
    ) -> Grant {
        if client == ctx.swarm.client_count + follower::TENANT {
            return Rights::tenant(client).grant();
        }
        if let Some(rights) = bookkeeper::rights_of(ctx, client) {
            return rights.grant();
        }
        let Some(period) = ctx.swarm.rights else { return Grant::UNRESTRICTED };
        if matches!(request.call, Call::Operator(OperatorCall::SetAccess(_))) {
            return Rights::admin(client).grant();
        }
        let rights = if ctx.healed || client > ctx.swarm.client_count {
            Rights::all(client)
        } else {
            Rights::at(self.rights_seed, period, client, node, ctx.now, &ctx.swarm.shape)
        };
        ctx.notify_checkers(|checker| checker.on_arrival(origin, request, &rights));
        if let (Call::Query(query), Some(ledger)) = (&request.call, rights.only_readable_ledger()) {
            let ids = query
                .operations
                .iter()
                .filter_map(|operation| if let Operation::Outcome(id) = operation { Some(id) } else { None });
            ctx.history.bounded_reads.extend(ids.map(|id| (ctx.now, id.first, ledger)));
        }
        if let (Call::Query(query), Some(parts)) = (&request.call, rights.only_readable_parts())
            && query.operations.iter().any(|operation| matches!(operation, Operation::Keys(_)))
        {
            ctx.history.bounded_key_lists.push(BoundedKeyList { client, at: ctx.now, parts: parts.clone() });
        }
        rights.grant()
    }
}

/// A client knows that an account has changed. If the account's group has a new leader, another client that knows
/// only the old leader may hear of the change outside the system.
fn share_out_of_band(ctx: &mut Context<'_>, cluster: &Cluster, client: u32, account: AccountId) {
    let deposed = cluster.shards.map.owner_of(account).and_then(|group| cluster.deposed.get(&group));
    let Some((node, _)) = deposed.copied().filter(|(_, since)| ctx.now - since < STALE_LEADER_WINDOW) else { return };
    if permille(&mut ctx.rng, ctx.swarm.clients.stale_read_probes) {
        let client = (client + 1) % ctx.swarm.client_count;
        ctx.schedule_in(1, Event::Alarm { client, alarm: Alarm::TransferReported(account, node) });
    }
}

/// Extends the deadline of a call, if it has one, by the time that a slow cluster needs.
fn with_patience(ctx: &Context<'_>, mut call: Call) -> Call {
    let deadline = match &mut call {
        Call::Cut(call) => &mut call.deadline,
        Call::Read(call) => &mut call.deadline,
        Call::Query(call) => &mut call.deadline,
        Call::Command(call) => &mut call.deadline,
        _ => return call,
    };
    deadline.0 += ctx.swarm.slowness.patience();
    call
}

/// Counts what has happened, and also the seed if it is the first commit of its kind.
fn count_payment(ctx: &mut Context<'_>, name: &'static str) {
    if COMMITS.contains(&name) && ctx.coverage.count(CoverageKind::Payment, name) == 0 {
        ctx.count(CoverageKind::PaymentSeeds, name);
    }
    ctx.count(CoverageKind::Payment, name);
}
