//! Routes and retries the shop's requests, as the client library does. Each connection has its own idea of owners and
//! leaders.

use std::ops::Range;

use drachma_protocol::ids::{AccountId, GroupId, NodeId, Slot, TxnId};
use drachma_protocol::message::client::{
    Call, CancelCall, MapCall, QueryCall, QueryDone, ReadCall, RefusalReason, Refused, Request, Response,
    TransactionDone,
};
use drachma_protocol::message::command::{ClientCommand, CommandKind};
use drachma_protocol::message::level::{ReplicaReadCall, ReplicaReadDone};
use drachma_protocol::model::{
    Operation, Outcome, Reason, Reply, Status, Subject, Transaction, Transfer, TransferResult, TxnName,
};
use drachma_protocol::placement::routes::Routes;
use drachma_protocol::rng::Rng;
use drachma_protocol::time::Span;
use drachma_protocol::wire::codec::{Nothing, to_vec};

use super::{ShopAction, ShopAlarm};
use crate::client::ClientOptions;
use crate::client::groups::KnownGroups;
use crate::client::owners::{PlacementCache, says_moved};
use crate::draw::{exponential, permille, pick};
use crate::faults::Swarm;
use crate::history::History;

/// The shop's correlation ids. The raw client on the same connection uses those below and above.
pub(super) const CORRELATIONS: Range<u64> = 1 << 62..1 << 63;
/// The low bits of a correlation id, which distinguish the copies of a request. The last is for its questions about the
/// map.
const MAX_COPIES: u64 = 1 << 24;
/// Mean pause before a retry, in microseconds.
const PAUSE: u64 = 30_000;

#[derive(Debug)]
pub(super) enum RequestBody {
    Transact(TxnId, Transaction),
    Transfer(Transfer),
    Read(AccountId),
    /// Reads of the history of one account.
    Query(Vec<Operation>),
    /// The same, but the first copy goes to any replica, which does not confirm it.
    LocalQuery(Vec<Operation>),
    Cancel(TxnId, Option<TxnName>),
}

pub(super) enum FinalResponse {
    Transacted(Outcome, TransactionDone),
    Replies(Vec<Reply>),
    Settled(Outcome),
    Failed(Status),
}

/// A call, and the index of a request among those of its question.
pub(super) type CallPart = (usize, usize);

#[derive(Debug)]
struct Exchange {
    client: u32,
    body: RequestBody,
    /// `None` if no call waits for it any more. Responses are still evidence.
    part: Option<CallPart>,
    invoked: u64,
    /// Where each copy went.
    copies: Vec<(GroupId, NodeId)>,
}

/// What one connection knows about the cluster.
struct Router {
    map: PlacementCache,
    known_groups: KnownGroups,
    routes: Routes,
}

/// The shop's connections, with all requests sent on them.
pub(super) struct Transport {
    options: ClientOptions,
    nodes: Vec<NodeId>,
    rng: Rng,
    routers: Vec<Router>,
    exchanges: Vec<Exchange>,
    pub(super) actions: Vec<ShopAction>,
}

impl RequestBody {
    /// The account whose group gets it.
    fn first(&self) -> AccountId {
        if let RequestBody::Transact(txn, _) = self { txn.first } else { self.accounts()[0] }
    }

    /// The accounts to locate after `Moved`.
    fn accounts(&self) -> Vec<AccountId> {
        match self {
            RequestBody::Transact(_, transaction) => transaction.subjects().filter_map(Subject::anchor).collect(),
            RequestBody::Transfer(transfer) => vec![transfer.debit, transfer.credit],
            RequestBody::Read(account) | RequestBody::Cancel(TxnId { first: account, .. }, _) => vec![*account],
            RequestBody::Query(reads) | RequestBody::LocalQuery(reads) => {
                reads.iter().take(1).filter_map(|read| read.subjects()[0]?.account()).collect()
            }
        }
    }
}

impl Transport {
    pub(super) fn new(swarm: &Swarm, rng: Rng) -> Transport {
        let router = |_| {
            let known_groups = KnownGroups::new(&swarm.shape);
            Router { map: PlacementCache::new(&swarm.shape.map), routes: known_groups.routes(), known_groups }
        };
        let routers = (0..swarm.client_count).map(router).collect();
        let nodes = swarm.shape.nodes();
        let options = swarm.clients.clone();
        Transport { options, nodes, rng, routers, exchanges: Vec::new(), actions: Vec::new() }
    }

    /// Sends a request until it has a final response; only once if it is no part of a call.
    pub(super) fn ask(&mut self, now: u64, client: u32, body: RequestBody, part: Option<CallPart>) {
        self.exchanges.push(Exchange { client, body, part, invoked: now, copies: Vec::new() });
        for _ in 0..=u8::from(permille(&mut self.rng, self.options.second_copy)) {
            self.send(now, self.exchanges.len() - 1);
        }
    }

    /// Stops waiting for the requests of a call. Their copies may still arrive.
    pub(super) fn abandon(&mut self, call: usize) {
        for exchange in &mut self.exchanges {
            exchange.part.take_if(|part| part.0 == call);
        }
    }

    fn send(&mut self, now: u64, number: usize) {
        let Exchange { client, body: wanted, copies, .. } = &mut self.exchanges[number];
        let Router { map, routes, .. } = &self.routers[*client as usize];
        let group = map.owner_of(wanted.first()).expect("named accounts and names have owners");
        // Any node can say that it has no such group.
        let mut node = routes.target(group).unwrap_or_else(|| pick(&mut self.rng, &self.nodes));
        let deadline = Span(self.options.deadline);
        let epoch = map.epoch;
        let command =
            |kind, body: Vec<u8>| Call::Command(ClientCommand { kind, deadline, epoch, count: 1, body: body.into() });
        let call = match &*wanted {
            RequestBody::Transact(_, transaction) => {
                let across = map.participants(transaction).is_cross_group();
                let at_once = self.rng.chance(60);
                let batch = || to_vec(&vec![transaction.clone()]);
                let (kind, body) = match (across, at_once && transaction.is_small()) {
                    (false, false) => (CommandKind::Transaction, to_vec(transaction)),
                    (true, false) => (CommandKind::TransactionAcross, to_vec(transaction)),
                    (false, true) => (CommandKind::TransactionsAtOnce, batch()),
                    (true, true) => (CommandKind::TransactionsAcrossAtOnce, batch()),
                };
                command(kind, body)
            }
            RequestBody::Transfer(transfer) => {
                let is_across = map.owner_of(transfer.credit) != Some(group);
                let kind = if is_across { CommandKind::TransfersAcross } else { CommandKind::Transfers };
                command(kind, to_vec(&vec![*transfer]))
            }
            RequestBody::Read(account) => Call::Read(ReadCall { account: *account, deadline, epoch }),
            RequestBody::LocalQuery(reads) if copies.is_empty() => {
                if !routes.nodes(group).is_empty() {
                    node = pick(&mut self.rng, routes.nodes(group));
                }
                let operations = reads.clone();
                Call::ReplicaRead(ReplicaReadCall {
                    operations,
                    after: Slot(0),
                    settled: true,
                    deadline: Span(0),
                    epoch,
                })
            }
            RequestBody::Query(reads) | RequestBody::LocalQuery(reads) => {
                Call::Query(QueryCall { operations: reads.clone(), confirmed: true, deadline, epoch })
            }
            RequestBody::Cancel(txn, name) => Call::Cancel(CancelCall { txn: *txn, deadline, name: name.clone() }),
        };
        let correlation = CORRELATIONS.start + number as u64 * MAX_COPIES + copies.len() as u64;
        copies.push((group, node));
        self.actions.push(ShopAction::Send { client: *client, node, correlation, request: Request { group, call } });
        let alarm = ShopAlarm::Retry { correlation, is_silent: true };
        self.actions.push(ShopAction::Wake { at: now + self.options.timeout, alarm });
    }

    /// Sends another copy, unless this one was not the last.
    pub(super) fn retry(&mut self, now: u64, correlation: u64, is_silent: bool) {
        let (number, copy) = split(correlation);
        let exchange = &self.exchanges[number];
        if exchange.part.is_none() || exchange.copies.len() != copy + 1 {
            return;
        }
        let Router { routes, known_groups, .. } = &mut self.routers[exchange.client as usize];
        let (group, node) = exchange.copies[copy];
        // Otherwise several waiting requests would redirect each other past the leader.
        if is_silent && routes.target(group) == Some(node) {
            routes.on_timeout(group);
        }
        if self.options.members_change && known_groups.is_due(now) {
            let node = pick(&mut self.rng, &self.nodes);
            self.ask_for_map(number, node);
        }
        self.send(now, number);
    }

    fn ask_for_map(&mut self, number: usize, node: NodeId) {
        let Exchange { client, ref body, .. } = self.exchanges[number];
        let call = Call::Map(MapCall { epoch: self.routers[client as usize].map.epoch, accounts: body.accounts() });
        let correlation = CORRELATIONS.start + (number as u64 + 1) * MAX_COPIES - 1;
        self.actions.push(ShopAction::Send {
            client,
            node,
            correlation,
            request: Request { group: GroupId::NONE, call },
        });
    }

    /// Handles a response; returns it if it is final, and a call waits for it.
    pub(super) fn on_response(
        &mut self,
        now: u64,
        (from, correlation): (NodeId, u64),
        response: &Response,
        history: &mut History,
    ) -> Option<(CallPart, FinalResponse)> {
        let (number, copy) = split(correlation);
        let exchange = &self.exchanges[number];
        let Router { map, known_groups, routes } = &mut self.routers[exchange.client as usize];
        if let Response::Map(done) = response {
            map.learn(&exchange.body.accounts(), done);
            known_groups.learn(done, routes);
        }
        let (group, _) = *exchange.copies.get(copy)?;
        let mut after = 0;
        let is_local = copy == 0 && matches!(exchange.body, RequestBody::LocalQuery(_));
        match response {
            // A confirmed read follows any refusal, even a denial.
            Response::Refused(_) if is_local => {
                self.retry(now, correlation, false);
                return None;
            }
            Response::ReplicaRead(_) => {}
            Response::Refused(refused) => {
                after = refused.after.0;
                if matches!(
                    refused.why,
                    RefusalReason::NotLeader
                        | RefusalReason::Deposed
                        | RefusalReason::NoQuorum
                        | RefusalReason::WrongNode
                ) {
                    routes.redirect(group, from, refused.leader, refused.why == RefusalReason::NoQuorum);
                }
            }
            _ => routes.confirm(group, from),
        }
        let request = (exchange.client.into(), correlation);
        if let Some(result) = exchange.interpret(now, response, request, history) {
            // Several copies of a request may get a final response, but the call gets only the first.
            return Some((self.exchanges[number].part.take()?, result));
        }
        if says_moved(response) {
            self.ask_for_map(number, from);
        }
        let at = now + 1 + after.max(exponential(&mut self.rng, PAUSE));
        self.actions.push(ShopAction::Wake { at, alarm: ShopAlarm::Retry { correlation, is_silent: false } });
        None
    }
}

/// The number of a request, and of its copy.
fn split(correlation: u64) -> (usize, usize) {
    let own = correlation - CORRELATIONS.start;
    ((own / MAX_COPIES) as usize, (own % MAX_COPIES) as usize)
}

/// Records the outcome of a request without a name. Every repetition must get the same.
fn settle_raw(txn: TxnId, outcome: Outcome, history: &mut History) {
    let first = *history.raw_outcomes.entry(txn).or_insert(outcome);
    if first != outcome {
        history.mismatched_responses.push(format!("{txn} was answered {first:?}, and later {outcome:?}"));
    }
}

impl Exchange {
    /// Records a response; returns what it says, unless the request must be repeated.
    fn interpret(
        &self,
        now: u64,
        response: &Response,
        request: (u64, u64),
        history: &mut History,
    ) -> Option<FinalResponse> {
        // Another copy may have taken effect with other rights.
        let is_in_doubt =
            self.copies.len() > 1 && matches!(self.body, RequestBody::Transact(..) | RequestBody::Cancel(..));
        let denied = FinalResponse::Failed(if is_in_doubt { Status::Unknown } else { Status::Denied });
        // A batch leaves out a transaction without a name that has simply committed.
        let is_raw = matches!(&self.body, RequestBody::Transact(_, transaction) if transaction.name().is_none());
        let unlisted = is_raw.then(|| TransactionDone::from(TransferResult::Done(Outcome::Committed)));
        let done = match response {
            Response::Transaction(done) => Some(done),
            Response::Transactions(done) => done.items.first().map(|item| &item.done).or(unlisted.as_ref()),
            Response::Late(item) => Some(&item.done),
            _ => None,
        };
        match (&self.body, response, done) {
            (_, Response::Refused(Refused { why: RefusalReason::Denied, .. }), _) => Some(denied),
            (_, Response::Refused(refused), _) if refused.why != RefusalReason::Malformed => None,
            (RequestBody::Transact(txn, transaction), _, Some(done)) => match done.result {
                TransferResult::Done(outcome) => {
                    if is_raw {
                        settle_raw(*txn, outcome, history);
                    }
                    // A cancel answers every content.
                    if done.decision.is_some() && outcome != Outcome::Rejected(Reason::Cancelled) {
                        history.answer_payment((self.invoked, now), request, (*txn, transaction), (outcome, done));
                    }
                    Some(FinalResponse::Transacted(outcome, done.clone()))
                }
                TransferResult::Denied => Some(denied),
                _ => None,
            },
            (RequestBody::Transfer(transfer), Response::Transfers(done), _) => {
                match done.items.first().map_or(TransferResult::Done(Outcome::Committed), |item| item.result) {
                    TransferResult::Done(outcome) => {
                        settle_raw(TxnId::from(transfer), outcome, history);
                        Some(FinalResponse::Settled(outcome))
                    }
                    result => (result == TransferResult::Denied).then_some(denied),
                }
            }
            (RequestBody::Read(_), Response::Read(done), _) => {
                Some(FinalResponse::Replies(vec![done.account.map_or(Reply::Done(Nothing {}), Reply::Account)]))
            }
            (RequestBody::Query(_) | RequestBody::LocalQuery(_), Response::Queried(QueryDone { found, .. }), _)
            | (RequestBody::LocalQuery(_), Response::ReplicaRead(ReplicaReadDone { found, .. }), _) => {
                let replies: Vec<_> = found.as_ref()?.iter().map(|found| found.reply.clone()).collect();
                (!replies.iter().any(|reply| matches!(reply, Reply::Later(_))))
                    .then_some(FinalResponse::Replies(replies))
            }
            (RequestBody::Cancel(..), Response::Outcome(done), _) => done.outcome.map(FinalResponse::Settled),
            (body, ..) => {
                history.mismatched_responses.push(format!("{body:?} was answered {response:?}"));
                None
            }
        }
    }
}
