//! Follows shards and accounts that move. Like the client library, a client that gets `Moved` asks that node for its
//! map, and retries wherever the merged map says. Copies of the request may still be on their way to the earlier owner.

use std::collections::BTreeMap;
use std::ops::Deref;

use drachma_protocol::ids::{AccountId, GroupId, NodeId, ShardGeneration, ShardId};
use drachma_protocol::message::client::{Call, MapCall, MapDone, RefusalReason, Request, Response};
use drachma_protocol::message::command::CommandKind;
use drachma_protocol::message::level::{Level, WriteResult};
use drachma_protocol::model::{CreateResult, NewAccount, Operation, Transaction, Transfer, TransferResult};
use drachma_protocol::placement::Participants;
use drachma_protocol::placement::account_locations::{AccountLocator, ClientLocationCache};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::planted::planted;
use drachma_protocol::time::Span;

use super::exchange::{Exchange, JobPart, RequestBody};
use super::jobs::PartResult;
use super::{Client, ClientAction, MAX_COPIES, hostile, names};
use crate::draw::pick;
use crate::history::History;

/// The correlation id of a map request that names no accounts. One that names the accounts of request `n` has the id
/// `MAP_CORRELATION - 1 - n`. Map requests are not retried, because the next `Moved` causes another one.
pub(super) const MAP_CORRELATION: u64 = u64::MAX;
/// Mean pause before a retry after `Moved`, in microseconds.
const MOVED_PAUSE: u64 = 10_000;

/// How often an operation is drawn to find one in a given shard.
pub(super) const DRAWS: usize = 8;

/// Where a client believes shards and accounts to be.
pub(crate) struct PlacementCache {
    shards: ShardMap,
    account_locations: ClientLocationCache,
}

/// For the layout, and the owners of shards.
impl Deref for PlacementCache {
    type Target = ShardMap;

    fn deref(&self) -> &ShardMap {
        &self.shards
    }
}

impl PlacementCache {
    pub(crate) fn new(initial_map: &ShardMap) -> PlacementCache {
        PlacementCache { shards: initial_map.clone(), account_locations: ClientLocationCache::default() }
    }

    /// Merges a node's answer to a question about these accounts.
    pub(crate) fn learn(&mut self, accounts: &[AccountId], done: &MapDone) {
        let shards = (0..done.map.owners.len() as u16).map(ShardId);
        self.shards.learn(shards.filter_map(|shard| done.map.ownership(shard)));
        self.account_locations.learn(accounts, &done.map, &done.located);
    }

    pub(super) fn shard_of(&self, account: AccountId) -> Option<ShardId> {
        self.account_locations.shard_of(&self.shards, account)
    }

    pub(crate) fn owner_of(&self, account: AccountId) -> Option<GroupId> {
        self.account_locations.owner_of(&self.shards, account)
    }

    pub(crate) fn participants(&self, transaction: &Transaction) -> Participants {
        transaction.participants_with(&self.shards, &self.account_locations)
    }

    pub(super) fn has_moved(&self, account: AccountId) -> bool {
        self.account_locations.host(account).is_some()
    }

    pub(super) fn forget_account_locations(&mut self) {
        self.account_locations = ClientLocationCache::default();
    }

    /// The shard by which a session token names an account: that of its birth, which never changes.
    pub(super) fn in_token(&self, account: AccountId) -> Option<ShardId> {
        if planted!(Bug::TokenNamesHost) { self.shard_of(account) } else { self.shards.shard_of(account) }
    }
}

/// Whether a response says that something is in another group.
pub(crate) fn says_moved(response: &Response) -> bool {
    let is_moved = |result: TransferResult| result == TransferResult::Moved;
    match response {
        Response::Refused(refused) => refused.why == RefusalReason::Moved,
        Response::Transfers(done) => done.items.iter().any(|item| is_moved(item.result)),
        Response::Written(done) => {
            matches!(&done.result, WriteResult::Transfers(done) if done.items.iter().any(|item| is_moved(item.result)))
        }
        Response::Transaction(done) => is_moved(done.result),
        Response::Transactions(done) => done.items.iter().any(|item| is_moved(item.done.result)),
        Response::Created(done) => done.results.contains(&CreateResult::Moved),
        _ => false,
    }
}

impl Client {
    /// Takes in a node's map, or asks for it if a response calls for that.
    pub(super) fn learn_owners(&mut self, from: NodeId, correlation: u64, response: &Response) {
        let accounts = |number: u64| self.exchanges.get(number as usize).map_or_else(Vec::new, Exchange::accounts);
        if let Response::Map(done) = response {
            let asked = accounts((MAP_CORRELATION - correlation).wrapping_sub(1));
            self.map.learn(&asked, done);
            self.known_groups.learn(done, &mut self.routes);
        } else if self.options.shards_move && says_moved(response) {
            let number = correlation / MAX_COPIES;
            let request = Request {
                group: GroupId::NONE,
                call: Call::Map(MapCall { epoch: self.map.epoch, accounts: accounts(number) }),
            };
            self.actions.push(ClientAction::Send { node: from, correlation: MAP_CORRELATION - 1 - number, request });
        }
    }

    /// Believes that the shard of some account is in a random group, until a node says otherwise.
    pub(super) fn mistake_owner(&mut self) {
        let Some(shard) = self.map.shard_of(self.transfers.account()) else { return };
        let shard = usize::from(shard.0);
        self.map.shards.owners[shard] = pick(&mut self.rng, &self.groups);
        self.map.shards.generations[shard] = ShardGeneration(0);
    }

    /// Uses a shard while it moves. Its last rounds are so short that other operations rarely meet them.
    pub(super) fn use_moving_shard(&mut self, now: u64, shard: ShardId, history: &mut History) {
        if self.stopped || self.workload.is_some() || self.begun >= self.options.operations {
            return;
        }
        self.begun += 1;
        let drawn: Vec<Transfer> = (0..DRAWS).map(|_| self.draw_transfers()[0]).collect();
        let is_in = |transfer: &Transfer| {
            [transfer.debit, transfer.credit].iter().any(|id| self.map.shard_of(*id) == Some(shard))
        };
        let mut accounts = drawn.iter().flat_map(|transfer| [transfer.debit, transfer.credit]);
        let account = accounts.find(|id| self.map.shard_of(*id) == Some(shard)).filter(|_| self.rng.chance(50));
        if let Some(transfer) = drawn.into_iter().find(is_in) {
            self.start_job(now, None, drachma_workload::Operation::Transfers(vec![transfer]), history);
        }
        if self.options.keys > 0 {
            self.change_key_in(now, shard, account, history);
            self.resend_recent_in(now, shard);
        }
        if self.options.revisions > 0 {
            self.use_revisions_in(now, shard, history);
        }
        if self.options.names > 0 {
            names::operation(self, now, history);
        }
        if self.options.hostile > 0 && self.rng.chance(self.options.hostile) {
            hostile::operation(self, now, history);
        }
        if self.options.pending_accounts > 0 {
            self.hold_in(now, shard, history);
        }
    }

    /// Handles the refusal `Moved` of a valid request.
    pub(super) fn on_moved(&mut self, now: u64, correlation: u64) {
        let exchange = &self.exchanges[super::request_number(correlation)];
        if exchange.body.is_for_any_replica() {
            self.routes.advance(exchange.group); // This one may lag permanently.
        }
        self.retry_soon(now, correlation, Span(0), MOVED_PAUSE);
    }

    /// Whether an account that is to be created was refused although some group would take it.
    pub(super) fn is_elsewhere(&self, new: &NewAccount, result: CreateResult) -> bool {
        result == CreateResult::Moved && self.map.shard_of(new.id).is_some() && !self.map.layout.is_reserved(new.id)
    }

    /// The group that gets a transfer, and whether it needs another one.
    pub(super) fn route_of(&self, transfer: &Transfer) -> (GroupId, bool) {
        let debit_owner = self.map.owner_of(transfer.debit);
        let credit_owner = self.map.owner_of(transfer.credit);
        (self.group_of(transfer.debit), debit_owner.is_some() && debit_owner != credit_owner)
    }

    /// The group that gets an operation of a query.
    pub(super) fn group_for(&self, operation: &Operation) -> GroupId {
        operation.subjects()[0]
            .and_then(|subject| subject.owner_with(&self.map, &self.map.account_locations))
            .unwrap_or(self.groups[0])
    }

    /// Replaces a request that is about to be retried, if the map now says something else. Returns whether it did.
    pub(super) fn reroute(&mut self, now: u64, number: usize, history: &mut History) -> bool {
        let exchange = &self.exchanges[number];
        let group = exchange.group;
        let body = exchange.body.clone();
        let elsewhere = |account: AccountId| Some(self.group_of(account)).filter(|owner| *owner != group);
        match body {
            RequestBody::Transfers { kind, transfers, level, .. } => {
                if transfers.iter().all(|transfer| self.route_of(transfer) == (group, kind.is_coordinated())) {
                    return false;
                }
                self.split_transfers(now, number, &transfers, level, history);
            }
            RequestBody::Transaction { kind, txn, transaction, .. } => {
                let participants = self.map.participants(&transaction);
                let became_cross_group = !kind.is_coordinated() && participants.is_cross_group();
                let became_local = kind.is_coordinated()
                    && !participants.is_cross_group()
                    && !participants.share(group).relocated.is_empty();
                let kind = if became_local { CommandKind::Transaction } else { kind };
                if !became_cross_group && !became_local && elsewhere(txn.first).is_none() {
                    return false;
                }
                if became_cross_group || became_local {
                    history.reroute(txn);
                }
                self.send_transaction(
                    now,
                    if became_cross_group { CommandKind::TransactionAcross } else { kind },
                    transaction,
                );
                self.end_standalone(number);
            }
            RequestBody::Create { accounts, record, .. } => {
                let mut answers = history.creations[record].answers.iter();
                if !answers.any(|(_, results)| results.contains(&CreateResult::Moved)) {
                    return false;
                }
                self.create_again(now, number, &accounts, history);
            }
            RequestBody::Query { operations, .. } => {
                let is_right = |operation: &Operation| match operation {
                    Operation::Keys(list) => self.groups_for_list(list).contains(&group),
                    _ => self.group_for(operation) == group,
                };
                if operations.iter().all(is_right) {
                    return false;
                }
                self.close(now, number, PartResult::Moved, history);
            }
            RequestBody::ReplicaRead { read, .. } if elsewhere(read.account).is_some() => {
                self.read_from_replica(now, read.account, read.level);
                self.end_standalone(number);
            }
            RequestBody::Read { account } | RequestBody::Page { account, .. } => {
                return self.send_to(now, number, elsewhere(account));
            }
            RequestBody::Cancel { txn, .. } | RequestBody::Lookup { txn, .. } => {
                return self.send_to(now, number, elsewhere(txn.first));
            }
            _ => return false,
        }
        true
    }

    /// Ends a request without a job, which new ones have replaced.
    fn end_standalone(&mut self, number: usize) {
        self.exchanges[number].is_closed = true;
        self.open -= 1;
    }

    /// Replaces a request by the same one to another group, if there is one.
    fn send_to(&mut self, now: u64, number: usize, group: Option<GroupId>) -> bool {
        let Some(group) = group else { return false };
        let exchange = &mut self.exchanges[number];
        exchange.is_closed = true;
        let body = exchange.body.clone();
        let part = exchange.part.clone();
        self.start_exchange(now, group, body, part);
        true
    }

    /// Sends the transfers of a request again, in one request for each route. Those with an outcome are sent, too: the
    /// new owner must repeat it.
    fn split_transfers(
        &mut self,
        now: u64,
        number: usize,
        transfers: &[Transfer],
        level: Option<Level>,
        history: &mut History,
    ) {
        let part = self.exchanges[number].part.clone();
        for ((group, across), indexes) in by_key(transfers, |transfer| self.route_of(transfer)) {
            let transfers = indexes.iter().map(|index| transfers[*index]).collect();
            let body = match level {
                Some(level) => RequestBody::at_level(transfers, across, level),
                None => RequestBody::transfers(transfers, across),
            };
            let share = self.split_part(part.as_ref(), &indexes);
            self.start_exchange(now, group, body, share);
        }
        self.end_replaced(now, number, history);
    }

    /// Retries the creation of accounts in new requests, one for each of their present owners.
    fn create_again(&mut self, now: u64, number: usize, accounts: &[NewAccount], history: &mut History) {
        if self.stopped {
            return self.close(now, number, PartResult::Unknown, history);
        }
        let part = self.exchanges[number].part.clone();
        for (group, indexes) in by_key(accounts, |account| self.group_of(account.id)) {
            let accounts = indexes.iter().map(|index| accounts[*index]).collect();
            let part = self.split_part(part.as_ref(), &indexes);
            self.create(now, group, accounts, part, history);
        }
        self.end_replaced(now, number, history);
    }

    /// Counts a new request for some items of another one, and returns its part of their job.
    fn split_part(&mut self, parent: Option<&JobPart>, indexes: &[usize]) -> Option<JobPart> {
        let Some(parent) = parent else {
            self.open += 1;
            return None;
        };
        self.add_part(parent.job);
        Some(JobPart { job: parent.job, indexes: indexes.iter().map(|index| parent.indexes[*index]).collect() })
    }

    /// Ends a request after others have taken over its items.
    fn end_replaced(&mut self, now: u64, number: usize, history: &mut History) {
        let Some(part) = self.exchanges[number].part.clone() else { return self.end_standalone(number) };
        self.exchanges[number].is_closed = true;
        self.end_part(now, &part, PartResult::Unknown, history);
    }
}

pub(super) fn by_key<T, K: Ord>(items: &[T], key: impl Fn(&T) -> K) -> BTreeMap<K, Vec<usize>> {
    let mut indexes: BTreeMap<K, Vec<usize>> = BTreeMap::new();
    for (index, item) in items.iter().enumerate() {
        indexes.entry(key(item)).or_default().push(index);
    }
    indexes
}
