//! A simulated client. It follows the rules of the client library, and sometimes does the worst that they allow.
//!
//! Its operations come from the workloads (transfers, bank, ledger) and from its own adversarial ones: conflicts,
//! rejections, lookups, cancels, malformed requests, and in some runs `hostile` ones. An operation is split into
//! requests to single groups, whose results are combined (`jobs`).
//!
//! A request goes to the probable leader; a refusal redirects it, and
//! without a response it goes to the next node. Every retry has the same id and body. Sometimes a second copy is sent
//! to another node at once, or arrives long after. Sometimes the client abandons a request, or restarts and only knows
//! its ids. It then retries, looks up or cancels them, and at the end of the run it settles all of them. If
//! shards or accounts move, it follows them (`owners`).

mod adversarial;
mod batching;
pub mod client_accounts;
mod exchange;
pub(crate) mod groups;
mod hostile;
mod jobs;
mod key_lists;
pub mod key_ranges;
mod keys;
mod levels;
mod lists;
pub mod names;
mod options;
pub(crate) mod owners;
pub mod pending_accounts;
pub(crate) mod revisions;
mod workload;

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{AccountId, Epoch, GroupId, NodeId, ShardId, TxnId};
use drachma_protocol::message::client::{
    Call, RefusalReason, Refused, Request, Response, TransactionItem, TransfersDone,
};
use drachma_protocol::message::command::CommandKind;
use drachma_protocol::model::{ItemResult, Key, Outcome, Transaction, Transfer, TransferResult, Value};

use drachma_protocol::placement::routes::Routes;
use drachma_protocol::rng::Rng;
use drachma_protocol::time::Span;
use drachma_protocol::wire::codec::Encode;
use drachma_workload::bank::Bank;
use drachma_workload::ledger::Ledger;
use drachma_workload::transfer::{Settings, Transfers};
use drachma_workload::{Operation, Workload};

use crate::draw::{between, exponential, permille, pick};
use crate::history::{History, LookupRecord, ReadRecord};
use crate::shape::ClusterShape;
use client_accounts::ClientAccounts;
use exchange::{Exchange, JobPart, RequestBody, outcomes};
use jobs::{Job, PartResult};
use key_lists::KeyListing;
use key_ranges::KeyRanges;
use keys::MultiGroupRead;
use levels::ReadSession;
pub use options::ClientOptions;
use owners::PlacementCache;
use pending_accounts::{OwnHold, PendingAccounts};
use revisions::KnownRevisions;
use workload::WorkloadRun;

/// Maximum number of copies of a request. A correlation id is the request's number times this, plus the number of the
/// copy.
const MAX_COPIES: u64 = 1 << 16;
/// Maximum number of copies of a request with a short deadline.
const HURRIED_COPIES: usize = 3;
/// Mean pause before a refused request is retried, in microseconds.
const REFUSAL_PAUSE: u64 = 10_000;
/// Mean pause before a request is retried that was denied or got no final outcome, in microseconds.
const UNSETTLED_PAUSE: u64 = 30_000;
/// A second in microseconds.
const SECOND: u64 = 1_000_000;
/// Maximum number of cancels in progress at the end of the run.
const MAX_FINAL_CANCELS: usize = 64;
/// The indexes of the other workloads among the generators.
const BANK: usize = 0;
const LEDGER: usize = 1;

#[derive(Debug)]
pub enum ClientAction {
    Send {
        node: NodeId,
        /// The correlation id, which the response repeats.
        correlation: u64,
        request: Request,
    },
    Wake {
        /// The time in microseconds.
        at: u64,
        alarm: Alarm,
    },
}

#[derive(Clone, Copy, Debug)]
pub enum Alarm {
    Begin,
    /// This copy of a request has had no response for too long.
    Timeout(u64),
    /// This copy of a request was refused and should be retried.
    Refused(u64),
    /// Send another copy of this request, as if it had been in transit all the time.
    Late(u64),
    /// Another client reports a transfer to this account, and which node it considers the leader.
    TransferReported(AccountId, NodeId),
    /// The move of this shard has entered another phase.
    Moving(ShardId),
}

pub struct Client {
    options: ClientOptions,
    shape: ClusterShape,
    // The client's view of the present owners. Operations are drawn using the initial map, `shape.map`.
    map: PlacementCache,
    client_accounts: ClientAccounts,
    key_ranges: KeyRanges,
    pending_accounts: PendingAccounts,
    // Candidates for a later capture or release.
    recent_holds: Vec<OwnHold>,
    rng: Rng,
    transfers: Transfers,
    generators: [Box<dyn Workload>; 2],
    // The workload that the client plays exclusively, if any.
    workload: Option<WorkloadRun>,
    // The groups with initial accounts.
    groups: Vec<GroupId>,
    routes: Routes,
    known_groups: groups::KnownGroups,
    exchanges: Vec<Exchange>,
    // The number of requests before the last restart, whose responses are ignored.
    forgotten: usize,
    jobs: BTreeMap<u64, Job>,
    last_job: u64,
    multi_group_reads: BTreeMap<u64, MultiGroupRead>,
    key_listings: BTreeMap<u64, KeyListing>,
    // Transactions to be sent together, by their group and whether they go to its coordinator.
    batches: BTreeMap<(GroupId, bool), Vec<(TxnId, Transaction)>>,
    // The last seen values of keys.
    known_values: BTreeMap<Key, Option<Value>>,
    revisions: KnownRevisions,
    // The client's number.
    number: u64,
    read_session: ReadSession,
    // The index in the history of the list that it reads.
    list: Option<usize>,
    // Unfinished jobs, and requests without a job.
    open: u64,
    begun: u64,
    // The time at which it continues after it has exceeded its pace.
    rests_until: u64,
    stopped: bool,
    // The ids of abandoned requests, whose outcomes are still unknown.
    orphans: BTreeSet<TxnId>,
    // The ids that must still be cancelled at the end.
    unsettled: Vec<TxnId>,
    actions: Vec<ClientAction>,
}

impl Client {
    pub fn new(options: &ClientOptions, shape: &ClusterShape, mut rng: Rng) -> Client {
        let settings = Settings {
            accounts: shape.accounts,
            hot: options.hot,
            hot_percent: options.hot_percent,
            largest_amount: options.largest_amount,
            across_percent: None,
            shared_id_percent: options.shared_ids,
            ..Settings::default()
        };
        let owned = |group: &GroupId| {
            (1..=shape.accounts).any(|id| shape.map.owner_of(AccountId(u128::from(id))) == Some(*group))
        };
        let client_accounts = ClientAccounts::of(shape);
        Client {
            options: options.clone(),
            transfers: Transfers::new(settings, shape.map.clone(), rng.next_u64()),
            generators: generators(&client_accounts, &mut rng),
            workload: options.play.as_ref().map(|play| WorkloadRun::new(play, shape, &mut rng)),
            client_accounts,
            key_ranges: KeyRanges::of(shape),
            pending_accounts: PendingAccounts::of(shape),
            recent_holds: Vec::new(),
            groups: shape.groups.iter().map(|(group, _)| *group).filter(owned).collect(),
            routes: groups::KnownGroups::new(shape).routes(),
            known_groups: groups::KnownGroups::new(shape),
            shape: shape.clone(),
            map: PlacementCache::new(&shape.map),
            rng,
            exchanges: Vec::new(),
            forgotten: 0,
            jobs: BTreeMap::new(),
            last_job: 0,
            multi_group_reads: BTreeMap::new(),
            key_listings: BTreeMap::new(),
            batches: BTreeMap::new(),
            known_values: BTreeMap::new(),
            revisions: KnownRevisions::default(),
            number: 0,
            read_session: ReadSession::default(),
            list: None,
            open: 0,
            begun: 0,
            rests_until: 0,
            stopped: false,
            orphans: BTreeSet::new(),
            unsettled: Vec::new(),
            actions: Vec::new(),
        }
    }

    pub fn numbered(self, number: u32) -> Client {
        Client { number: number.into(), ..self }
    }

    pub fn take_actions(&mut self) -> Vec<ClientAction> {
        std::mem::take(&mut self.actions)
    }

    /// Whether everything is finished, and every id has an outcome.
    pub fn is_done(&self) -> bool {
        self.stopped && self.open == 0 && self.orphans.is_empty()
    }

    pub fn describe_open(&self) -> String {
        let open: Vec<&Exchange> = self.exchanges.iter().filter(|exchange| !exchange.is_closed).collect();
        let operations = self.open;
        let orphans = self.orphans.len();
        format!("{operations} operations, {orphans} orphans, {} requests, the first {:?}", open.len(), open.first())
    }

    fn begin(&mut self, now: u64, history: &mut History) {
        if self.workload.is_some() {
            return self.play(now, history);
        }
        if self.is_ahead(now) {
            return;
        }
        let burst = permille(&mut self.rng, self.options.bursts);
        let most = if burst { self.options.burst } else { self.options.in_flight };
        let mut tries = most;
        while !self.stopped && tries > 0 && self.open < most && self.begun < self.options.operations {
            tries -= 1;
            self.begun += 1;
            if self.rng.chance(self.options.adversarial) {
                self.adversarial(now, history);
                continue;
            }
            // A feature that is off draws no random number, so it does not affect the rest of the run.
            if self.options.hostile > 0 && self.rng.chance(self.options.hostile) {
                hostile::operation(self, now, history);
                continue;
            }
            if self.options.revisions > 0 && self.rng.chance(self.options.revisions) {
                self.revision_operation(now, history);
                continue;
            }
            if self.options.has_flurries() && self.rng.chance(self.options.flurries) {
                return batching::flurry(self, now, history);
            }
            if self.options.pages > 0 && self.rng.chance(self.options.pages) {
                self.next_page(now, history);
                continue;
            }
            if self.options.names > 0 && self.rng.chance(self.options.names) {
                names::operation(self, now, history);
                continue;
            }
            if self.options.pending_accounts > 0 && self.rng.chance(self.options.pending_accounts) {
                self.pending_operation(now, history);
                continue;
            }
            if self.options.levels > 0 && self.rng.chance(self.options.levels) {
                self.at_level(now, history);
                continue;
            }
            if self.rng.chance(self.options.keys) {
                self.key_operation(now, history);
                continue;
            }
            let (generator, operation) = self.draw();
            self.start_job(now, generator, operation, history);
        }
    }

    /// Whether it has begun more operations than its pace allows. Then it only begins a single one in the next second,
    /// from which the load grows again.
    fn is_ahead(&mut self, now: u64) -> bool {
        let second = now / SECOND + 1;
        let is_ahead = self.begun >= self.options.pace.saturating_mul(second);
        if is_ahead && self.rests_until <= now {
            self.rests_until = second * SECOND;
            self.wake(self.rests_until, Alarm::Begin);
        }
        is_ahead
    }

    /// The next operation. If a generator is waiting, plain transfers replace it.
    fn draw(&mut self) -> (Option<usize>, Operation) {
        let choice = self.rng.below(100);
        let bank = self.options.bank;
        let ledger = self.options.ledger;
        let generator = match choice {
            _ if choice < bank => Some(BANK),
            _ if choice < bank + ledger => Some(LEDGER),
            _ => None,
        };
        if let Some(generator) = generator
            && let Some(operation) = self.generators[generator].next()
        {
            return (Some(generator), operation);
        }
        if !self.rng.chance(self.options.reads) {
            return (None, Operation::Transfers(self.draw_transfers()));
        }
        if self.rng.chance(self.options.snapshots) {
            let count = between(&mut self.rng, 2, 4);
            return (None, Operation::Snapshot((0..count).map(|_| self.transfers.account()).collect()));
        }
        (None, Operation::Read(self.transfers.account()))
    }

    /// A batch of one kind, if there are suitable accounts.
    fn draw_transfers(&mut self) -> Vec<Transfer> {
        let group = pick(&mut self.rng, &self.groups);
        let across = self.groups.len() > 1 && self.rng.chance(self.options.across);
        let count = between(&mut self.rng, 1, self.options.largest_batch);
        let mut drawn: Vec<Transfer> = (0..count).map(|_| self.transfers.draw_in(group, across)).collect();
        if permille(&mut self.rng, self.options.doubles) {
            let double = pick(&mut self.rng, &drawn);
            drawn.push(double);
        }
        drawn
    }

    /// Reads an account at its group's previous leader, which must not serve a stale value.
    fn read_at_old_leader(&mut self, now: u64, account: AccountId, node: NodeId, history: &mut History) {
        if !self.stopped {
            self.routes.confirm(self.group_of(account), node);
            self.start_job(now, None, Operation::Read(account), history);
        }
    }

    /// Begins no new operations. Cancels abandoned requests, and reads in each group to check that it works again. The
    /// read also makes the next leader discover entries that were chosen before a blackout and that no client knows.
    pub fn stop(&mut self, now: u64, history: &mut History) {
        self.stopped = true;
        self.send_batches(now);
        for group in self.groups.clone() {
            let account = self.transfers.draw_in(group, false).debit;
            self.start_job(now, None, Operation::Read(account), history);
        }
        self.unsettled = self.orphans.iter().copied().collect();
        for _ in 0..MAX_FINAL_CANCELS {
            self.settle_next(now);
        }
    }

    /// Cancels the next id without an answer.
    fn settle_next(&mut self, now: u64) {
        while let Some(txn) = self.unsettled.pop() {
            if self.orphans.contains(&txn) {
                return self.cancel(now, txn);
            }
        }
    }

    /// Gets the final outcome of an id, or cancels it, if any group is responsible.
    fn cancel(&mut self, now: u64, txn: TxnId) {
        match self.map.owner_of(txn.first) {
            Some(group) => self.send_standalone(
                now,
                group,
                RequestBody::Cancel { txn, name: names::name_of(&self.exchanges, txn) },
            ),
            None => {
                self.orphans.remove(&txn);
            }
        }
    }

    /// Sends a request that belongs to no job.
    fn send_standalone(&mut self, now: u64, group: GroupId, body: RequestBody) {
        self.open += 1;
        self.start_exchange(now, group, body, None);
    }

    fn start_exchange(&mut self, now: u64, group: GroupId, body: RequestBody, part: Option<JobPart>) {
        let hurried = !self.stopped && permille(&mut self.rng, self.options.hurried);
        let deadline = if hurried { between(&mut self.rng, 50, 5_000) } else { self.options.deadline };
        // The version of the shard map does not matter as long as the group owns the data.
        let epoch = if self.rng.chance(2) { Epoch(self.rng.below(9)) } else { self.map.epoch };
        let number = self.exchanges.len();
        self.exchanges.push(Exchange {
            group,
            body,
            part,
            deadline: Span(deadline),
            epoch,
            hurried,
            copies: Vec::new(),
            last_node: None,
            is_closed: false,
            outcomes: Vec::new(),
        });
        self.send(now, number);
        if permille(&mut self.rng, self.options.second_copy) {
            self.routes.advance(group);
            self.send(now, number);
        }
        if permille(&mut self.rng, self.options.late_copies) {
            let at = now + exponential(&mut self.rng, self.options.late_delay);
            self.wake(at, Alarm::Late(number as u64 * MAX_COPIES));
        }
    }

    fn send(&mut self, now: u64, number: usize) {
        // Another copy would get the id of the next request. This one stays open, which fails the liveness check.
        if self.exchanges[number].copies.len() as u64 == MAX_COPIES {
            return;
        }
        let group = self.exchanges[number].group;
        let is_replica_read = matches!(self.exchanges[number].body, RequestBody::ReplicaRead { .. });
        let node = if is_replica_read { self.any_node(group) } else { self.routes.target(group) };
        // Any node can say that it has no such group, which makes the client ask for the map.
        let node = node.unwrap_or_else(|| pick(&mut self.rng, &self.shape.nodes()));
        let exchange = &mut self.exchanges[number];
        if self.stopped {
            // The request must end now, so it needs a deadline that the links allow.
            let for_size = self.options.slowness.patience_for_size(exchange.request().encoded_len() as u64);
            exchange.deadline = exchange.deadline.max(Span(self.options.deadline + for_size));
        }
        let request = exchange.request();
        let correlation = number as u64 * MAX_COPIES + exchange.copies.len() as u64;
        exchange.copies.push(now);
        exchange.last_node = Some(node);
        self.actions.push(ClientAction::Send { node, correlation, request });
        self.wake(now + self.options.timeout, Alarm::Timeout(correlation));
    }

    pub fn on_alarm(&mut self, now: u64, alarm: Alarm, history: &mut History) {
        let correlation = match alarm {
            Alarm::Begin => {
                self.begin(now, history);
                return self.send_batches(now);
            }
            Alarm::TransferReported(account, node) => return self.read_at_old_leader(now, account, node, history),
            Alarm::Moving(shard) => {
                self.use_moving_shard(now, shard, history);
                return self.send_batches(now);
            }
            Alarm::Timeout(correlation) | Alarm::Refused(correlation) | Alarm::Late(correlation) => correlation,
        };
        let number = request_number(correlation);
        if let Alarm::Late(_) = alarm {
            if !self.stopped {
                self.send(now, number);
            }
            return;
        }
        let exchange = &self.exchanges[number];
        if exchange.is_closed || !self.is_last(correlation) {
            return;
        }
        if !self.stopped && exchange.hurried && exchange.copies.len() >= HURRIED_COPIES {
            return self.give_up(now, number, history);
        }
        if let Alarm::Timeout(_) = alarm {
            if !self.stopped && permille(&mut self.rng, self.options.give_up) {
                return self.give_up(now, number, history);
            }
            // Only move on if the silent node is still the target. Otherwise each waiting request would advance the
            // route, and together they would skip the leader.
            let group = self.exchanges[number].group;
            let last_node = self.exchanges[number].last_node;
            if self.routes.target(group) == last_node {
                self.routes.on_timeout(group);
            }
        }
        self.ask_for_groups(now);
        if self.options.shards_move
            && (self.reroute(now, number, history) || self.abandon_if_closed(now, number, history))
        {
            return;
        }
        if !self.rng.chance(50) || !self.retry_unsettled(now, number, history) {
            self.send(now, number);
        }
    }

    /// Retries only transfers without an outcome, because a large batch might otherwise block itself.
    fn retry_unsettled(&mut self, now: u64, number: usize, history: &mut History) -> bool {
        let exchange = &mut self.exchanges[number];
        let (RequestBody::Transfers { transfers, .. }, Some(part)) = (&exchange.body, exchange.part.clone()) else {
            return false;
        };
        if exchange.outcomes.iter().all(Option::is_none) {
            return false;
        }
        let mut open = part.clone();
        let mut settled = part.clone();
        open.indexes = Vec::new();
        settled.indexes = Vec::new();
        let mut rest = Vec::new();
        let mut outcomes = Vec::new();
        for ((transfer, index), outcome) in transfers.iter().zip(&part.indexes).zip(&exchange.outcomes) {
            if outcome.is_some() {
                settled.indexes.push(*index);
                outcomes.push(*outcome);
            } else {
                open.indexes.push(*index);
                rest.push(*transfer);
            }
        }
        let across = matches!(
            exchange.body,
            RequestBody::Transfers { kind: CommandKind::TransfersAcross | CommandKind::TransfersAcrossAtOnce, .. }
        );
        let group = exchange.group;
        exchange.is_closed = true;
        self.add_part(part.job);
        let body = RequestBody::transfers(rest, across);
        self.start_exchange(now, group, body, Some(open));
        self.end_part(now, &settled, PartResult::Transfers(outcomes), history);
        true
    }

    /// Whether a correlation id belongs to the latest copy of its request.
    fn is_last(&self, correlation: u64) -> bool {
        self.exchanges[request_number(correlation)].copies.len() as u64 == correlation % MAX_COPIES + 1
    }

    fn wake(&mut self, at: u64, alarm: Alarm) {
        self.actions.push(ClientAction::Wake { at, alarm });
    }

    /// Abandons a request, whose result is then unknown.
    fn give_up(&mut self, now: u64, number: usize, history: &mut History) {
        let txns = self.exchanges[number].txns();
        self.orphans.extend(txns.iter().copied());
        self.close(now, number, PartResult::Unknown, history);
        // An abandoned request may be waiting or in progress, which is the best moment to cancel it.
        if self.stopped || self.rng.chance(30) {
            for txn in txns {
                self.cancel(now, txn);
            }
        }
    }

    /// Ends a request.
    fn close(&mut self, now: u64, number: usize, end: PartResult, history: &mut History) {
        let exchange = &mut self.exchanges[number];
        if exchange.is_closed {
            return;
        }
        exchange.is_closed = true;
        let part = exchange.part.clone();
        self.end(now, part.as_ref(), end, history);
    }

    /// Ends a part of a job, or a request without a job.
    fn end(&mut self, now: u64, part: Option<&JobPart>, end: PartResult, history: &mut History) {
        match part {
            Some(part) => self.end_part(now, part, end, history),
            None => self.finish_operation(now),
        }
    }

    fn finish_operation(&mut self, now: u64) {
        self.open -= 1;
        if self.stopped {
            return self.settle_next(now);
        }
        if permille(&mut self.rng, self.options.restarts) {
            self.restart();
        }
        let at = now + exponential(&mut self.rng, self.options.mean_pause);
        let at = at.next_multiple_of(self.options.beat);
        if self.workload.as_mut().is_none_or(|workload| workload.schedule(now, at)) {
            self.wake(at, Alarm::Begin);
        }
    }

    /// Restarts the client's process: it only knows the ids that it has used.
    fn restart(&mut self) {
        for exchange in &mut self.exchanges[self.forgotten..] {
            if !exchange.is_closed {
                exchange.is_closed = true;
                self.orphans.extend(exchange.txns());
            }
        }
        self.forgotten = self.exchanges.len();
        self.read_session.forget();
        self.jobs.clear();
        self.multi_group_reads.clear();
        self.batches.clear();
        self.key_listings.clear();
        self.known_values.clear();
        self.revisions = KnownRevisions::default();
        self.map = PlacementCache::new(&self.shape.map);
        self.open = 0;
        self.generators = generators(&self.client_accounts, &mut self.rng);
        self.known_groups = groups::KnownGroups::new(&self.shape);
        self.routes = self.known_groups.routes();
    }

    /// Handles a response; returns the ids with an outcome.
    pub fn on_response(
        &mut self,
        now: u64,
        from: NodeId,
        correlation: u64,
        response: &Response,
        history: &mut History,
    ) -> Vec<(TxnId, Outcome)> {
        self.learn_owners(from, correlation, response);
        let number = request_number(correlation);
        if number < self.forgotten || number >= self.exchanges.len() {
            return Vec::new();
        }
        if let Response::Refused(refused) = response {
            self.on_refused(now, from, correlation, refused, history);
            return Vec::new();
        }
        let sent = self.exchanges[number].copies[(correlation % MAX_COPIES) as usize];
        if !self.exchanges[number].body.is_for_any_replica() {
            self.routes.confirm(self.exchanges[number].group, from);
        }
        let request = (self.number, correlation);
        match (&self.exchanges[number].body, response) {
            (RequestBody::Transfers { transfers, .. }, Response::Transfers(done)) => {
                history.record_first_responses(request, transfers, done);
                let outcomes = outcomes(transfers.len(), done);
                let transfers = transfers.clone();
                self.on_outcomes(now, correlation, &transfers, outcomes, history)
            }
            (RequestBody::Transfers { level: Some(_), kind, .. }, Response::Written(done))
                if !kind.is_coordinated() =>
            {
                self.on_written(now, correlation, done, history)
            }
            (RequestBody::Position { .. }, Response::Position(done)) => {
                self.on_position(now, number, done, history);
                Vec::new()
            }
            (RequestBody::ReplicaRead { .. }, Response::ReplicaRead(done)) => {
                self.on_replica_read(now, number, done, history);
                Vec::new()
            }
            (RequestBody::Page { .. }, Response::Queried(done)) => {
                self.on_page(sent, now, number, done, history);
                Vec::new()
            }
            (RequestBody::Create { record, accounts, .. }, Response::Created(done)) => {
                history.creations[*record].answers.push((now, done.results.clone()));
                let mut results = accounts.iter().zip(&done.results);
                if self.options.shards_move && results.any(|(new, result)| self.is_elsewhere(new, *result)) {
                    self.on_moved(now, correlation);
                    return Vec::new();
                }
                let end =
                    if response.has_denial() { PartResult::Unknown } else { PartResult::Created(done.results.clone()) };
                self.close(now, number, end, history);
                Vec::new()
            }
            (RequestBody::Read { account }, Response::Read(done)) => {
                let read = ReadRecord { account: *account, invoked: sent, completed: now, found: done.account };
                history.reads.push(read);
                self.close(now, number, PartResult::Read(done.account), history);
                Vec::new()
            }
            (RequestBody::Transaction { txn, transaction, .. }, Response::Transaction(done)) => {
                history.record_first_response(request, *txn, done);
                let txn = *txn;
                let operations = transaction.operations.clone();
                let Some(outcome) = self.on_transaction(now, txn, &operations, done, history) else {
                    self.retry_soon(now, correlation, Span(0), UNSETTLED_PAUSE);
                    return Vec::new();
                };
                self.close(now, number, PartResult::Unknown, history);
                vec![(txn, outcome)]
            }
            (RequestBody::Transactions { .. }, Response::Transactions(done)) => {
                self.on_transactions(now, number, done, history)
            }
            (RequestBody::Transfers { transfers, .. }, Response::Late(TransactionItem { index, done }))
                if (*index as usize) < transfers.len() =>
            {
                let transfers = transfers.clone();
                let index = *index as usize;
                let item = ItemResult { index: 0, result: done.result, replayed: done.replayed };
                history.record_first_responses(
                    request,
                    &transfers[index..=index],
                    &TransfersDone { items: vec![item] },
                );
                let mut outcomes = vec![None; transfers.len()];
                if let TransferResult::Done(outcome) = done.result {
                    outcomes[index] = Some(outcome);
                }
                self.on_outcomes(now, correlation, &transfers, outcomes, history)
            }
            (
                RequestBody::Transactions { across, transactions: batch, .. },
                Response::Late(TransactionItem { index, done }),
            ) if (*index as usize) < batch.len() => {
                let (txn, transaction) = batch[*index as usize].clone();
                let done = &batching::with_replies(*across, &transaction, done.clone());
                history.record_first_response((self.number, number as u64 * MAX_COPIES), txn, done);
                let outcome = self.on_transaction(now, txn, &transaction.operations, done, history);
                outcome.map(|outcome| (txn, outcome)).into_iter().collect()
            }
            (RequestBody::Query { operations, .. }, Response::Queried(done))
                if done.found.as_ref().is_none_or(|found| found.len() == operations.len()) =>
            {
                self.close(now, number, PartResult::Queried(done.found.clone()), history);
                Vec::new()
            }
            (RequestBody::Cancel { txn, .. }, Response::Outcome(done)) => {
                let txn = *txn;
                let outcome = done.outcome;
                outcome.map_or_else(Vec::new, |outcome| self.on_settled(now, number, txn, outcome, history))
            }
            (RequestBody::Lookup { txn, .. }, Response::Outcome(done)) => {
                let txn = *txn;
                let outcome = done.outcome;
                history.lookups.push(LookupRecord { txn, invoked: sent, completed: now, outcome });
                match outcome {
                    Some(outcome) => self.on_settled(now, number, txn, outcome, history),
                    None => {
                        self.close(now, number, PartResult::Unknown, history);
                        Vec::new()
                    }
                }
            }
            (RequestBody::Invalid { record, .. }, response) => {
                history.invalid_requests[*record].answers.push((now, response.clone()));
                self.close(now, number, PartResult::Unknown, history);
                Vec::new()
            }
            (body, response) => {
                history.mismatched_responses.push(format!("{body:?} was answered {response:?}"));
                Vec::new()
            }
        }
    }

    /// Handles the outcomes of a request's transfers, and retries it if any is missing. Returns the settled ids.
    fn on_outcomes(
        &mut self,
        now: u64,
        correlation: u64,
        transfers: &[Transfer],
        outcomes: Vec<Option<Outcome>>,
        history: &mut History,
    ) -> Vec<(TxnId, Outcome)> {
        let mut settled = Vec::new();
        for (transfer, outcome) in transfers.iter().zip(&outcomes) {
            let Some(outcome) = *outcome else { continue };
            let txn = TxnId::from(transfer);
            if history.is_sole(transfer) {
                self.orphans.remove(&txn);
                settled.push((txn, outcome));
            } else {
                history.answer_rival(now, transfer, outcome);
                history.answer_hostile(txn, &[drachma_protocol::model::Operation::Transfer(*transfer)], outcome);
            }
        }
        let exchange = &mut self.exchanges[request_number(correlation)];
        // A request without a job is always retried whole, and may never fit the group's capacity at once. So its
        // outcomes are collected over all responses.
        let before = if exchange.part.is_none() { exchange.outcomes.clone() } else { Vec::new() };
        let before = before.into_iter().chain(std::iter::repeat(None));
        let outcomes: Vec<Option<Outcome>> = outcomes.into_iter().zip(before).map(|(new, old)| new.or(old)).collect();
        exchange.outcomes.clone_from(&outcomes);
        let is_closed = exchange.is_closed;
        if outcomes.iter().all(Option::is_some) {
            let exchange = &self.exchanges[request_number(correlation)];
            let needs_positions =
                matches!(&exchange.body, RequestBody::Transfers { kind, level: Some(_), .. } if kind.is_coordinated());
            if needs_positions && !is_closed && !self.stopped {
                self.ask_positions(now, transfers, &outcomes, history);
            }
            self.close(now, request_number(correlation), PartResult::Transfers(outcomes), history);
        } else {
            self.retry_soon(now, correlation, Span(0), UNSETTLED_PAUSE);
        }
        settled
    }

    fn on_settled(
        &mut self,
        now: u64,
        number: usize,
        txn: TxnId,
        outcome: Outcome,
        history: &mut History,
    ) -> Vec<(TxnId, Outcome)> {
        self.orphans.remove(&txn);
        history.settle_id_conflict(now, txn, outcome);
        history.settle_transaction(now, txn, outcome);
        self.close(now, number, PartResult::Unknown, history);
        vec![(txn, outcome)]
    }

    fn on_refused(&mut self, now: u64, from: NodeId, correlation: u64, refused: &Refused, history: &mut History) {
        *history.refusals.entry(refused.why).or_default() += 1;
        let number = request_number(correlation);
        let exchange = &self.exchanges[number];
        let group = exchange.group;
        match refused.why {
            RefusalReason::NotLeader | RefusalReason::Deposed | RefusalReason::NoQuorum | RefusalReason::WrongNode => {
                self.routes.redirect(group, from, refused.leader, refused.why == RefusalReason::NoQuorum);
                return self.retry_soon(now, correlation, refused.after, REFUSAL_PAUSE);
            }
            RefusalReason::Overloaded | RefusalReason::Expired => {
                return self.retry_soon(now, correlation, refused.after, REFUSAL_PAUSE);
            }
            // A denied request is retried, because its rights will come back. But no user may ever cancel a name by its
            // id alone.
            RefusalReason::Denied if matches!(exchange.body, RequestBody::Invalid { call: Call::Cancel(_), .. }) => {}
            RefusalReason::Denied => return self.retry_soon(now, correlation, Span(0), UNSETTLED_PAUSE),
            RefusalReason::Lagging => return self.on_lagging(now, correlation, history),
            RefusalReason::Moved
                if self.options.shards_move && !matches!(exchange.body, RequestBody::Invalid { .. }) =>
            {
                return self.on_moved(now, correlation);
            }
            RefusalReason::Malformed | RefusalReason::Moved | RefusalReason::Level => {}
        }
        match (&exchange.body, refused.why) {
            (RequestBody::Invalid { record, .. }, _) => {
                history.invalid_requests[*record].answers.push((now, Response::Refused(refused.clone())));
            }
            (body, why) => history.mismatched_responses.push(format!("{body:?} was refused: {why:?}")),
        }
        self.close(now, number, PartResult::Unknown, history);
    }

    /// Retries after a short pause, if the refused copy was the last.
    fn retry_soon(&mut self, now: u64, correlation: u64, after: Span, pause: u64) {
        if self.exchanges[request_number(correlation)].is_closed || !self.is_last(correlation) {
            return;
        }
        let at = now + after.0.max(exponential(&mut self.rng, pause)) + 1;
        self.wake(at, Alarm::Refused(correlation));
    }
}

/// The number of the request that a correlation id belongs to, which is its index in `Client::exchanges`.
fn request_number(correlation: u64) -> usize {
    (correlation / MAX_COPIES) as usize
}

fn generators(client_accounts: &ClientAccounts, rng: &mut Rng) -> [Box<dyn Workload>; 2] {
    [
        Box::new(Bank::new(client_accounts.bank.clone(), rng.next_u64())),
        Box::new(Ledger::new(client_accounts.ledger.clone(), rng.next_u64())),
    ]
}
