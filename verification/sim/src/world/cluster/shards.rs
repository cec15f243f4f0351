//! Tracks where shards and accounts are, according to the newest entry that any replica has applied.

use std::collections::{BTreeMap, BTreeSet};

use drachma_ledger::Ledger;
use drachma_protocol::ids::{AccountId, Epoch, GroupId, MoveId, ShardId, TxnId};
use drachma_protocol::message::client::Response;
use drachma_protocol::message::moves::{Departure, DeparturePhase};
use drachma_protocol::message::operator::PageCall;
use drachma_protocol::model::{Account, PostedTransfer, Sides};
use drachma_protocol::placement::account_locations::{AccountDirectory, MovedAccountList};
use drachma_protocol::placement::map::ShardMap;

use crate::checkers::ShardsUpdate;
use crate::shape::ClusterShape;
use crate::world::checks::all_accounts;

/// The newest state of the shards on any replica.
pub(crate) struct ShardTracker {
    /// The owners according to all commits.
    pub(crate) map: ShardMap,
    /// The transfers that one group has posted as a whole.
    pub(crate) single_group_transfers: BTreeSet<TxnId>,
    groups: BTreeMap<GroupId, GroupShards>,
    /// The account locations that each node knows, by its index and boot.
    directories: BTreeMap<(usize, u32), AccountDirectory>,
}

struct GroupShards {
    epoch: Epoch,
    departures: Vec<Departure>,
    /// Its frozen accounts, with their moves.
    frozen: Vec<(MoveId, Account)>,
    /// The shard of each account that an operator has asked to move, as this group knows it.
    named: BTreeMap<AccountId, Option<ShardId>>,
    /// The number of rows in its log of posted transfers.
    rows: u64,
}

impl GroupShards {
    fn new(shape: &ClusterShape) -> GroupShards {
        GroupShards {
            epoch: shape.map.epoch,
            departures: Vec::new(),
            frozen: Vec::new(),
            named: BTreeMap::new(),
            rows: 0,
        }
    }
}

impl ShardTracker {
    pub(crate) fn new(shape: &ClusterShape) -> ShardTracker {
        ShardTracker {
            map: shape.map.clone(),
            single_group_transfers: BTreeSet::new(),
            groups: shape.groups.iter().map(|(id, _)| (*id, GroupShards::new(shape))).collect(),
            directories: BTreeMap::new(),
        }
    }

    /// Begins to track those of these groups that are new.
    pub(crate) fn add_groups(&mut self, groups: &[GroupId], shape: &ClusterShape) {
        for group in groups {
            self.groups.entry(*group).or_insert_with(|| GroupShards::new(shape));
        }
    }

    /// Reads the state of a replica that has begun the newest entry, and returns its shards if they have changed.
    /// Updates `named`, which has the shard of each account that an order has named.
    pub(crate) fn observe<'a>(
        &'a mut self,
        group: GroupId,
        ledger: &'a Ledger,
        named: &mut BTreeMap<AccountId, ShardId>,
        at: u64,
    ) -> Option<ShardsUpdate<'a>> {
        let known = self.groups.get_mut(&group)?;
        let map = ledger.view().map();
        let departures = ledger.view().departures();
        let frozen = frozen_accounts(ledger, &departures);
        let is_same = map.epoch == known.epoch && departures == known.departures && frozen == known.frozen;
        if map.epoch < known.epoch || is_same {
            return None;
        }
        known.epoch = map.epoch;
        known.departures = departures;
        known.frozen = frozen;
        self.map.learn(map.moved());
        known.named = named.keys().map(|account| (*account, ledger.locations().shard_of(*account))).collect();
        named.extend(known.named.iter().filter_map(|(account, shard)| Some((*account, (*shard)?))));
        Some(ShardsUpdate {
            group,
            map,
            departures: &known.departures,
            frozen: &known.frozen,
            account_shards: &known.named,
            leader: ledger.view().leader(),
            at,
        })
    }

    /// The transfers that a replica has posted before any other. Rows of a copy do not count yet when they are first
    /// seen: the move is committed only after a replica has applied them.
    pub(crate) fn take_newly_posted(&mut self, group: GroupId, ledger: &Ledger) -> Vec<PostedTransfer> {
        let Some(known) = self.groups.get_mut(&group) else { return Vec::new() };
        let mut posted = Vec::new();
        while known.rows < ledger.view().posted_page(&PageCall { from: 0, limit: 0 }).total {
            let page = ledger.view().posted_page(&PageCall { from: known.rows, limit: 1000 });
            known.rows = page.next;
            posted.extend(page.rows);
        }
        self.single_group_transfers
            .extend(posted.iter().filter(|row| row.sides == Sides::Both).map(|row| TxnId::from(&row.transfer)));
        posted
    }

    /// Records the account locations that a coordinator has passed to its node, as the gateway does. `node` is the
    /// node's index and boot.
    pub(crate) fn learn_account_locations(&mut self, node: (usize, u32), list: MovedAccountList) {
        self.directories.retain(|other, _| other.0 != node.0 || *other == node);
        self.directories.entry(node).or_default().learn(&self.map, list);
    }

    /// Adds the locations of those `accounts` that have moved to a node's response with its map.
    pub(crate) fn locate(&mut self, node: (usize, u32), mut response: Response, accounts: &[AccountId]) -> Response {
        if let (Response::Map(done), Some(directory)) = (&mut response, self.directories.get_mut(&node)) {
            directory.sync_with(&done.map);
            done.located = directory.locate(accounts);
        }
        response
    }

    pub(crate) fn undecided(&self) -> Vec<Departure> {
        let all = self.groups.values().flat_map(|group| &group.departures);
        all.filter(|record| !record.phase.is_decided()).copied().collect()
    }
}

fn frozen_accounts(ledger: &Ledger, departures: &[Departure]) -> Vec<(MoveId, Account)> {
    let frozen = || {
        departures
            .iter()
            .filter(|departure| matches!(departure.phase, DeparturePhase::Frozen(_)))
            .map(|departure| departure.id)
    };
    let accounts = if frozen().next().is_some() { all_accounts(ledger) } else { Vec::new() };
    let with_move =
        |account: Account| Some((frozen().find(|id| ledger.locations().is_moving(*id, account.id))?, account));
    accounts.into_iter().filter_map(with_move).collect()
}
