//! Shared knowledge: which group has had which shard and account, and when. A group has a shard from the moment at which its first
//! replica applies the arrival, until its first replica applies the departure.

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

/// See the module.
#[derive(Debug)]
pub struct Owners {
    founding: ShardMap,
    /// By shard.
    stays: Vec<Vec<Stay>>,
    /// Of the accounts that orders have named. The others have those of their birth shards.
    named: BTreeMap<AccountId, Vec<Stay>>,
}

impl Owners {
    /// The owners before the first move.
    pub fn new(founding: &ShardMap) -> Owners {
        let stays = founding.owners.iter().map(|group| vec![Stay { group: *group, from: 0, until: None }]).collect();
        Owners { founding: founding.clone(), stays, named: BTreeMap::new() }
    }

    /// The map before the first move.
    pub fn founding(&self) -> &ShardMap {
        &self.founding
    }

    /// Takes in the newest shards of a group.
    pub fn see(&mut self, shards: &Shards<'_>) {
        let Shards { group, at, .. } = *shards;
        let see = |stays: &mut Vec<Stay>, is_here: bool| match stays
            .iter_mut()
            .find(|stay| stay.group == group && stay.until.is_none())
        {
            Some(stay) if !is_here => stay.until = Some(at),
            None if is_here => stays.push(Stay { group, from: at, until: None }),
            _ => {}
        };
        for (account, shard) in shards.named {
            let of_birth = || {
                self.founding.shard_of(*account).map_or_else(Vec::new, |shard| self.stays[usize::from(shard.0)].clone())
            };
            see(self.named.entry(*account).or_insert_with(of_birth), shard.is_some());
        }
        for (stays, owner) in self.stays.iter_mut().zip(&shards.map.owners) {
            see(stays, *owner == group);
        }
    }

    /// The groups that have a shard now.
    pub fn of(&self, shard: ShardId) -> impl Iterator<Item = GroupId> {
        self.stays[usize::from(shard.0)].iter().filter(|stay| stay.until.is_none()).map(|stay| stay.group)
    }

    /// Whether an account has ever left a group, alone or with its shard.
    pub fn has_moved(&self, account: AccountId) -> bool {
        self.all_stays(account).iter().any(|stay| stay.until.is_some())
    }

    /// Whether a group has an account now.
    pub fn has(&self, group: GroupId, account: AccountId) -> bool {
        self.stays(group, account).any(|stay| stay.until.is_none())
    }

    /// Whether a group had an account at some moment of a period.
    pub fn had_once(&self, group: GroupId, account: AccountId, (from, until): (u64, u64)) -> bool {
        self.stays(group, account).any(|stay| stay.from <= until && stay.until.is_none_or(|left| from <= left))
    }

    /// Whether a group had an account during all of a period.
    pub fn had_always(&self, group: GroupId, account: AccountId, (from, until): (u64, u64)) -> bool {
        self.stays(group, account).any(|stay| stay.from <= from && stay.until.is_none_or(|left| until < left))
    }

    fn stays(&self, group: GroupId, account: AccountId) -> impl Iterator<Item = &Stay> {
        self.all_stays(account).iter().filter(move |stay| stay.group == group)
    }

    fn all_stays(&self, account: AccountId) -> &[Stay] {
        let of_birth = || self.founding.shard_of(account).map(|shard| &self.stays[usize::from(shard.0)]);
        self.named.get(&account.anchor()).or_else(of_birth).map_or(&[], Vec::as_slice)
    }
}
