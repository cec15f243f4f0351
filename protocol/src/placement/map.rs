//! The shard map: the shard layout, and each shard's owner.

use super::layout::Layout;
use crate::ids::{AccountId, Epoch, GroupId, ShardGeneration, ShardId};
use crate::model::Key;
use crate::planted::planted;
use crate::wire::codec::wire_struct;

/// The owner of a shard in one generation.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Ownership {
    pub shard: ShardId,
    pub generation: ShardGeneration,
    /// The group that owns it in this generation.
    pub owner: GroupId,
    /// A summary of the accounts that have moved to or from it.
    pub moved_accounts: MovedAccountTally,
}
wire_struct!(Ownership { shard, generation, owner, moved_accounts });

/// The sums over the accounts that have moved to or from a shard. They only change with its generation.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct MovedAccountTally {
    /// The number of its [moved accounts](super::account_locations).
    pub count: u32,
    /// A hash of move and account for each departure, less the same for each arrival, modulo 2^64. Over all shards,
    /// they cancel out unless an account is in transit.
    pub crossings: u64,
}
wire_struct!(MovedAccountTally { count, crossings });

/// The assignment of shards to groups, as far as its holder knows.
///
/// A map is only a hint: a group that lacks a shard says so, whatever the map says. Two maps are merged shard by shard,
/// by the greater generation, so no map overrules another as a whole.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ShardMap {
    /// Grows whenever this map learns of a move. Two maps with the same epoch may know different moves.
    pub epoch: Epoch,
    /// How accounts and keys are divided into shards. The same at every epoch.
    pub layout: Layout,
    /// The group that owns each shard, indexed by shard id.
    pub owners: Vec<GroupId>,
    /// The generation of each shard, indexed by shard id.
    pub generations: Vec<ShardGeneration>,
    /// The moved accounts of each shard in that generation, indexed by shard id.
    pub moved_accounts: Vec<MovedAccountTally>,
}
wire_struct!(ShardMap { epoch, layout, owners, generations, moved_accounts });

impl ShardMap {
    /// The map at epoch 1.
    ///
    /// # Panics
    /// If the layout is invalid, or there is not one owner for each shard.
    pub fn new(layout: Layout, owners: Vec<GroupId>) -> ShardMap {
        let generations = vec![ShardGeneration(1); owners.len()];
        let moved_accounts = vec![MovedAccountTally::default(); owners.len()];
        let map = ShardMap { epoch: Epoch(1), layout, owners, generations, moved_accounts };
        assert_eq!(map.check(), Ok(()));
        map
    }

    /// Checks a map received from elsewhere.
    ///
    /// # Errors
    /// If the map is invalid. Its other methods may then panic.
    pub fn check(&self) -> Result<(), &'static str> {
        self.layout.check()?;
        let is_complete =
            [self.owners.len(), self.generations.len(), self.moved_accounts.len()] == [self.layout.shards(); 3];
        if is_complete { Ok(()) } else { Err("there is not one owner for each shard") }
    }

    /// The owner and generation of a shard; `None` if there is no such shard.
    pub fn ownership(&self, shard: ShardId) -> Option<Ownership> {
        let index = usize::from(shard.0);
        Some(Ownership {
            shard,
            generation: *self.generations.get(index)?,
            owner: self.owners[index],
            moved_accounts: self.moved_accounts[index],
        })
    }

    /// The owners of all shards that have moved, or whose accounts have.
    pub fn moved(&self) -> Vec<Ownership> {
        let all = (0..self.owners.len()).filter_map(|index| self.ownership(ShardId(index as u16)));
        all.filter(|ownership| ownership.generation > ShardGeneration(1)).collect()
    }

    /// Merges the owners with a greater generation than this map knows. Returns whether there were any.
    pub fn learn(&mut self, owners: impl IntoIterator<Item = Ownership>) -> bool {
        let mut is_new = false;
        for Ownership { shard, generation, owner, moved_accounts } in owners {
            let index = usize::from(shard.0);
            if let Some(known) = self.generations.get_mut(index).filter(|known| **known < generation) {
                self.epoch = Epoch(self.epoch.0.saturating_add(generation.0 - known.0));
                *known = generation;
                self.owners[index] = owner;
                self.moved_accounts[index] = moved_accounts;
                is_new = true;
            }
        }
        is_new
    }

    /// Whether each account is in exactly one shard at the generations of this map. If not, an account is on its way,
    /// or the map knows only one end of its move. A read of all shards at these generations would then miss it, or see
    /// it twice.
    pub fn has_each_account_once(&self) -> bool {
        planted!(Bug::CrossingsIgnored => return true, else {});
        self.moved_accounts.iter().fold(0, |sum: u64, tally| sum.wrapping_add(tally.crossings)) == 0
    }

    /// The number of moved accounts in all shards.
    pub fn moved_account_count(&self) -> u64 {
        self.moved_accounts.iter().map(|tally| u64::from(tally.count)).sum()
    }

    /// The reserved account of a shard, which balances the opening balances of the others.
    pub fn reserved(shard: ShardId) -> AccountId {
        AccountId(u128::MAX - u128::from(shard.0))
    }

    /// The *birth shard* of an account, which the layout assigns to it; `None` if the id is outside all ranges. An
    /// account can move, so for its present shard see [`AccountLocator`](super::account_locations::AccountLocator).
    #[inline]
    pub fn shard_of(&self, account: AccountId) -> Option<ShardId> {
        self.layout.shard_of(account)
    }

    pub fn shard_of_key(&self, key: &Key) -> ShardId {
        self.layout.shard_of_key(key)
    }

    #[inline]
    pub fn owner(&self, shard: ShardId) -> GroupId {
        self.owners[usize::from(shard.0)]
    }

    pub fn owner_of_key(&self, key: &Key) -> GroupId {
        self.owner(self.shard_of_key(key))
    }

    /// The group of an account's birth shard; `None` if the id is outside all ranges.
    #[inline]
    pub fn owner_of(&self, account: AccountId) -> Option<GroupId> {
        self.shard_of(account).map(|shard| self.owner(shard))
    }

    /// The shards of a group to and from which no account has moved. Their accounts are those that the layout gives
    /// them.
    pub fn plain_shards_of(&self, group: GroupId) -> Vec<ShardId> {
        let mut shards = self.shards_of(group);
        shards.retain(|shard| self.moved_accounts[usize::from(shard.0)] == MovedAccountTally::default());
        shards
    }

    pub fn shards_of(&self, group: GroupId) -> Vec<ShardId> {
        (0..self.owners.len()).filter(|index| self.owners[*index] == group).map(|index| ShardId(index as u16)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::placement::layout::AccountRange;

    #[test]
    fn ranges_hashes_and_reserved_accounts() {
        let range = |first, last| AccountRange { first: AccountId(first), last: AccountId(last) };
        let owners = vec![GroupId(1), GroupId(2)];
        let map = ShardMap::new(Layout::Range(vec![range(1, 10), range(11, 20)]), owners.clone());
        assert_eq!(map.owner_of(AccountId(10)), Some(GroupId(1)));
        assert_eq!(map.owner_of(AccountId(11)), Some(GroupId(2)));
        assert_eq!(map.owner_of(AccountId(21)), None);
        assert_eq!(map.owner_of(AccountId(0)), None);
        assert_eq!(map.owner_of(ShardMap::reserved(ShardId(1))), Some(GroupId(2)));
        let hashed = ShardMap::new(Layout::hash(2), owners);
        let ones = (0..1000).filter(|id| hashed.owner_of(AccountId(*id)) == Some(GroupId(1))).count();
        assert!((400..600).contains(&ones));
        assert!(ShardMap { owners: vec![GroupId(1)], ..hashed }.check().is_err());
    }

    #[test]
    fn maps_are_merged_shard_by_shard() {
        let initial = ShardMap::new(Layout::hash(2), vec![GroupId(1); 2]);
        let at = |shard, generation, owner| Ownership {
            shard: ShardId(shard),
            generation: ShardGeneration(generation),
            owner: GroupId(owner),
            moved_accounts: Default::default(),
        };
        let mut one = initial.clone();
        let mut two = initial;
        assert!(one.learn([at(0, 9, 2), at(1, 2, 2), at(7, 2, 2)]) && two.learn([at(1, 3, 3)]));
        assert!(one.epoch > two.epoch && one.clone().learn(two.moved()));
        assert!(two.learn(one.moved()) && !two.learn(one.moved()));
        assert_eq!((two.moved(), two.epoch), (vec![at(0, 9, 2), at(1, 3, 3)], Epoch(11)));
    }
}
