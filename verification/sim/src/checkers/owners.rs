//! Tracks which group has owned which shard and account, and when. A group owns a shard from the moment at which its
//! first replica applies the arrival, until its first replica applies the departure.

use std::collections::BTreeMap;

use drachma_protocol::ids::{AccountId, GroupId, ShardId};
use drachma_protocol::placement::map::ShardMap;

use super::ShardsUpdate;

/// The time for which a group has had a shard, in microseconds.
#[derive(Clone, Copy, Debug)]
struct OwnershipPeriod {
    group: GroupId,
    from: u64,
    until: Option<u64>,
}

/// The past and present owners of all shards and accounts.
#[derive(Debug)]
pub struct OwnershipHistory {
    initial_map: ShardMap,
    /// By shard.
    by_shard: Vec<Vec<OwnershipPeriod>>,
    /// The periods of the accounts that move orders have named. Other accounts have the periods of their birth shards.
    by_account: BTreeMap<AccountId, Vec<OwnershipPeriod>>,
}

impl OwnershipHistory {
    /// The owners before the first move.
    pub fn new(initial_map: &ShardMap) -> OwnershipHistory {
        let by_shard = initial_map
            .owners
            .iter()
            .map(|group| vec![OwnershipPeriod { group: *group, from: 0, until: None }])
            .collect();
        OwnershipHistory { initial_map: initial_map.clone(), by_shard, by_account: BTreeMap::new() }
    }

    /// The map before the first move.
    pub fn initial_map(&self) -> &ShardMap {
        &self.initial_map
    }

    /// Records the current shards of a group.
    pub fn update(&mut self, shards: &ShardsUpdate<'_>) {
        let ShardsUpdate { group, at, .. } = *shards;
        let update = |periods: &mut Vec<OwnershipPeriod>, is_here: bool| match periods
            .iter_mut()
            .find(|period| period.group == group && period.until.is_none())
        {
            Some(period) if !is_here => period.until = Some(at),
            None if is_here => periods.push(OwnershipPeriod { group, from: at, until: None }),
            _ => {}
        };
        for (account, shard) in shards.account_shards {
            let of_birth = || {
                self.initial_map
                    .shard_of(*account)
                    .map_or_else(Vec::new, |shard| self.by_shard[usize::from(shard.0)].clone())
            };
            update(self.by_account.entry(*account).or_insert_with(of_birth), shard.is_some());
        }
        for (periods, owner) in self.by_shard.iter_mut().zip(&shards.map.owners) {
            update(periods, *owner == group);
        }
    }

    /// The groups that have a shard now.
    pub fn of(&self, shard: ShardId) -> impl Iterator<Item = GroupId> {
        self.by_shard[usize::from(shard.0)].iter().filter(|period| period.until.is_none()).map(|period| period.group)
    }

    /// Whether an account has ever left a group, alone or with its shard.
    pub fn has_moved(&self, account: AccountId) -> bool {
        self.all_periods(account).iter().any(|period| period.until.is_some())
    }

    pub fn owns(&self, group: GroupId, account: AccountId) -> bool {
        self.periods(group, account).any(|period| period.until.is_none())
    }

    /// Whether a group had an account at some moment of a period.
    pub fn owned_during(&self, group: GroupId, account: AccountId, (from, until): (u64, u64)) -> bool {
        self.periods(group, account).any(|period| period.from <= until && period.until.is_none_or(|left| from <= left))
    }

    /// Whether a group had an account during all of a period.
    pub fn owned_throughout(&self, group: GroupId, account: AccountId, (from, until): (u64, u64)) -> bool {
        self.periods(group, account).any(|period| period.from <= from && period.until.is_none_or(|left| until < left))
    }

    fn periods(&self, group: GroupId, account: AccountId) -> impl Iterator<Item = &OwnershipPeriod> {
        self.all_periods(account).iter().filter(move |period| period.group == group)
    }

    fn all_periods(&self, account: AccountId) -> &[OwnershipPeriod] {
        let of_birth = || self.initial_map.shard_of(account).map(|shard| &self.by_shard[usize::from(shard.0)]);
        self.by_account.get(&account.anchor()).or_else(of_birth).map_or(&[], Vec::as_slice)
    }
}
