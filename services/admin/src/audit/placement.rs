//! Determines from the audited replicas where shards and accounts are, so that the audit neither misses one that moves
//! nor counts it twice. Has no I/O.

use std::collections::BTreeMap;

use drachma_protocol::ids::{AccountId, GroupId, ShardGeneration, ShardId};
use drachma_protocol::placement::account_locations::{AccountLocator, MovedAccountList};
use drachma_protocol::placement::map::{Ownership, ShardMap};

use super::report::AuditReport;
use crate::account_locations;

/// The groups that have each shard.
#[derive(Debug)]
pub(super) struct Placement {
    groups: BTreeMap<ShardId, Vec<GroupId>>,
    /// Whether every group has listed its shards, at the epoch of its totals.
    is_complete: bool,
    /// The generations of the shards at that epoch, according to their own groups.
    map: ShardMap,
    /// The shard that now holds each moved account.
    hosts: BTreeMap<AccountId, ShardId>,
}

/// The shards of one replica, and the accounts that have moved into them.
pub(super) type ShardListing = (Vec<Ownership>, Vec<MovedAccountList>);

impl Placement {
    /// From the shards that each group has, in a cluster with the layout of `map`. `None` for a group whose shards are
    /// unknown.
    pub(super) fn new(map: &ShardMap, listed: Vec<(GroupId, Option<ShardListing>)>) -> Placement {
        let mut groups: BTreeMap<_, _> =
            (0..).map(ShardId).take(map.owners.len()).map(|shard| (shard, Vec::new())).collect();
        let is_complete = listed.iter().all(|(_, own)| own.is_some());
        let mut map = ShardMap::new(map.layout.clone(), map.owners.clone());
        let mut lists = Vec::new();
        for (group, own) in listed {
            let (shards, locations) = own.unwrap_or_default();
            for ownership in &shards {
                groups.entry(ownership.shard).or_default().push(group);
            }
            map.learn(shards);
            lists.extend(locations);
        }
        Placement { groups, is_complete, hosts: account_locations::hosts(&map, lists), map }
    }

    /// Whether each shard and each account is in exactly one group. Otherwise the sums over all groups mean nothing.
    pub(super) fn is_consistent(&self) -> bool {
        self.has_each_shard_once() && self.map.has_each_account_once()
    }

    fn has_each_shard_once(&self) -> bool {
        self.is_complete && self.groups.values().all(|groups| groups.len() == 1)
    }

    /// The groups that have an account. Empty while the account locations show only one end of a move.
    pub(super) fn groups_of(&self, account: AccountId) -> &[GroupId] {
        let shard = self.hosts.shard_of(&self.map, account).filter(|_| self.map.has_each_account_once());
        shard.and_then(|shard| self.groups.get(&shard)).map_or(&[], Vec::as_slice)
    }

    /// Whether an account has certainly never changed its group: no move has affected its original shard.
    pub(super) fn has_never_moved(&self, account: AccountId) -> bool {
        self.map
            .shard_of(account)
            .and_then(|shard| self.map.ownership(shard))
            .is_some_and(|ownership| ownership.generation == ShardGeneration(1))
    }

    /// Reports the shards that are not in exactly one group. Two owners are a violation only if they were seen
    /// `at_one_moment`.
    pub(super) fn check(&self, at_one_moment: bool, report: &mut AuditReport) {
        if self.has_each_shard_once() && !self.is_consistent() {
            report.incomplete("accounts are between two groups: their move has not ended".to_owned());
        }
        for (shard, groups) in &self.groups {
            match groups[..] {
                [] if self.is_complete => report.incomplete(format!("{shard} is in no group: its move has not ended")),
                [first, second, ..] if at_one_moment => {
                    report.violated(format!("{shard} is in both {first} and {second}"))
                }
                [first, second, ..] => report.incomplete(format!("{shard} has moved between {first} and {second}")),
                _ => {}
            }
        }
    }
}
