//! Tracks which group has owned which shard and account, and when. A group owns a shard from the moment at which its
//! first replica applies the arrival, until its first replica applies the departure.

use std::collections::BTreeMap;

use drachma_protocol::ids::{AccountId, GroupId, ShardId};
use drachma_protocol::placement::map::ShardMap;

use super::Shards;

/// The time for which a group has had a shard, in microseconds.
#[derive(Clone, Copy, Debug)]
struct Stay {
    group: GroupId,
    from: u64,
    until: Option<u64>,
}

/// The past and present owners of all shards and accounts.
#[derive(Debug)]
pub struct Owners {
    founding: ShardMap,
    /// By shard.
    stays: Vec<Vec<Stay>>,
    /// The periods of the accounts that move orders have named. Other accounts have the periods of their birth shards.
    named: BTreeMap<AccountId, Vec<Stay>>,
}

impl Owners {
    /// The owners before the first move.
    pub fn new(initial_map: &ShardMap) -> Owners {
        let by_shard =
            initial_map.owners.iter().map(|group| vec![Stay { group: *group, from: 0, until: None }]).collect();
        Owners { founding: initial_map.clone(), stays: by_shard, named: BTreeMap::new() }
    }

    /// The map before the first move.
    pub fn founding(&self) -> &ShardMap {
        &self.founding
    }

    /// Records the current shards of a group.
    pub fn see(&mut self, shards: &Shards<'_>) {
        let Shards { group, at, .. } = *shards;
        let update = |periods: &mut Vec<Stay>, is_here: bool| match periods
            .iter_mut()
            .find(|period| period.group == group && period.until.is_none())
        {
            Some(period) if !is_here => period.until = Some(at),
            None if is_here => periods.push(Stay { group, from: at, until: None }),
            _ => {}
        };
        for (account, shard) in shards.named {
            let of_birth = || {
                self.founding.shard_of(*account).map_or_else(Vec::new, |shard| self.stays[usize::from(shard.0)].clone())
            };
            update(self.named.entry(*account).or_insert_with(of_birth), shard.is_some());
        }
        for (periods, owner) in self.stays.iter_mut().zip(&shards.map.owners) {
            update(periods, *owner == group);
        }
    }

    /// The groups that have a shard now.
    pub fn of(&self, shard: ShardId) -> impl Iterator<Item = GroupId> {
        self.stays[usize::from(shard.0)].iter().filter(|period| period.until.is_none()).map(|period| period.group)
    }

    /// Whether an account has ever left a group, alone or with its shard.
    pub fn has_moved(&self, account: AccountId) -> bool {
        self.all_stays(account).iter().any(|period| period.until.is_some())
    }

    /// Whether a group has an account now.
    pub fn has(&self, group: GroupId, account: AccountId) -> bool {
        self.stays(group, account).any(|period| period.until.is_none())
    }

    /// Whether a group had an account at some moment of a period.
    pub fn had_once(&self, group: GroupId, account: AccountId, (from, until): (u64, u64)) -> bool {
        self.stays(group, account).any(|period| period.from <= until && period.until.is_none_or(|left| from <= left))
    }

    /// Whether a group had an account during all of a period.
    pub fn had_always(&self, group: GroupId, account: AccountId, (from, until): (u64, u64)) -> bool {
        self.stays(group, account).any(|period| period.from <= from && period.until.is_none_or(|left| until < left))
    }

    fn stays(&self, group: GroupId, account: AccountId) -> impl Iterator<Item = &Stay> {
        self.all_stays(account).iter().filter(move |period| period.group == group)
    }

    fn all_stays(&self, account: AccountId) -> &[Stay] {
        let of_birth = || self.founding.shard_of(account).map(|shard| &self.stays[usize::from(shard.0)]);
        self.named.get(&account.anchor()).or_else(of_birth).map_or(&[], Vec::as_slice)
    }
}
