//! Locates accounts that have moved.
//!
//! The layout gives each account its *birth shard*. A *moved account* lives in another shard, its *host*. Nodes know
//! the moved accounts of every shard ([`AccountDirectory`]); clients cache those that they use
//! ([`ClientLocationCache`]). Both are hints, like the shard map: a group that lacks an account says so.
//!
//! An account's generation is that of its present shard, and grows with each move. So of two hosts that are reported
//! for an account, the one with the greater generation is the later one.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::map::{Ownership, ShardMap};
use crate::ids::{AccountId, GroupId, ShardGeneration, ShardId};
use crate::wire::codec::wire_struct;

/// Maximum number of moved accounts in a shard.
pub const MOVED_PER_SHARD_LIMIT: usize = 4096;
/// Number of moved accounts in a cluster from which no further move is ordered. Moves in progress may exceed it.
pub const MOVED_PER_CLUSTER_LIMIT: usize = 262_144;
/// Maximum number of accounts in a move.
pub const ACCOUNTS_PER_MOVE_LIMIT: usize = 512;
/// Maximum number of accounts that a client locates with one request: both accounts of a full batch.
pub const LOCATE_LIMIT: usize = 16_384;
/// Maximum number of moved accounts that a client remembers.
pub const CACHED_LOCATIONS: usize = 65_536;

/// Looks up the hosts of moved accounts. `()` assumes that no account has moved.
pub trait AccountLocator {
    /// The host of an account, if it is known to have moved. It is always a valid shard of the cluster.
    fn host(&self, account: AccountId) -> Option<ShardId>;

    /// The present shard of an account or a home of names: its host, or its birth shard. `None` if the id is outside
    /// all ranges.
    fn shard_of(&self, map: &ShardMap, account: AccountId) -> Option<ShardId> {
        self.host(account.anchor()).or_else(|| map.shard_of(account))
    }

    /// The group of an account's present shard; `None` if the id is outside all ranges.
    fn owner_of(&self, map: &ShardMap, account: AccountId) -> Option<GroupId> {
        self.shard_of(map, account).map(|shard| map.owner(shard))
    }
}

impl AccountLocator for () {
    #[inline]
    fn host(&self, _: AccountId) -> Option<ShardId> {
        None
    }
}

impl AccountLocator for BTreeMap<AccountId, ShardId> {
    #[inline]
    fn host(&self, account: AccountId) -> Option<ShardId> {
        self.get(&account).copied()
    }
}

/// The host of a moved account, as of one of that shard's generations.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Location {
    pub account: AccountId,
    /// The shard that hosts the account now.
    pub shard: ShardId,
    /// The host's generation.
    pub generation: ShardGeneration,
}
wire_struct!(Location { account, shard, generation });

/// One account of an order to move accounts.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct AccountMove {
    pub account: AccountId,
    /// Its present shard, as the operator saw it.
    pub from: ShardId,
    /// The shard of the target that gets it. Back in its birth shard, the account no longer counts as moved.
    pub host: ShardId,
}
wire_struct!(AccountMove { account, from, host });

/// The moved accounts of a shard. They do not change within a generation.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct MovedAccountList {
    /// The shard, the generation, and the owner in that generation.
    pub of: Ownership,
    /// The moved accounts, sorted; at most [`MOVED_PER_SHARD_LIMIT`].
    pub accounts: Arc<Vec<AccountId>>,
}
wire_struct!(MovedAccountList { of, accounts });

/// The moved accounts of all shards, as far as a node knows them. About 50 bytes for each moved account.
#[derive(Clone, Debug, Default)]
pub struct AccountDirectory {
    lists: BTreeMap<ShardId, MovedAccountList>,
    hosts: BTreeMap<AccountId, ShardId>,
}

impl AccountLocator for AccountDirectory {
    #[inline]
    fn host(&self, account: AccountId) -> Option<ShardId> {
        self.hosts.host(account)
    }
}

impl AccountDirectory {
    /// Merges a list, unless a later one of its shard is known, or it is invalid for the cluster of `map`. Returns
    /// whether it was taken.
    pub fn learn(&mut self, map: &ShardMap, list: MovedAccountList) -> bool {
        let Ownership { shard, generation, .. } = list.of;
        if map.ownership(shard).is_none()
            || list.accounts.len() > MOVED_PER_SHARD_LIMIT
            || generation <= self.generation(shard)
        {
            return false;
        }
        let accounts = list.accounts.clone();
        for account in self.lists.insert(shard, list).iter().flat_map(|old| old.accounts.iter()) {
            if self.host(*account) == Some(shard) && accounts.binary_search(account).is_err() {
                self.hosts.remove(account);
            }
        }
        for account in accounts.iter() {
            if self.host(*account).is_none_or(|other| self.generation(other) < generation) {
                self.hosts.insert(*account, shard);
            }
        }
        true
    }

    /// Empties the lists of the shards that have no moved accounts according to a map. Returns the owners of the shards
    /// whose lists have to be fetched.
    pub fn sync_with(&mut self, map: &ShardMap) -> Vec<Ownership> {
        let mut lacking = map.moved();
        lacking.retain(|of| {
            if of.moved_accounts.count == 0 && self.lists.contains_key(&of.shard) {
                self.learn(map, MovedAccountList { of: *of, accounts: Arc::default() });
            }
            of.moved_accounts.count > 0 && self.generation(of.shard) < of.generation
        });
        lacking
    }

    /// The latest list of a shard.
    pub fn list(&self, shard: ShardId) -> Option<&MovedAccountList> {
        self.lists.get(&shard)
    }

    /// The moved accounts among the first [`LOCATE_LIMIT`] of some accounts. The home of a moved account's names counts
    /// as one.
    pub fn locate(&self, accounts: &[AccountId]) -> Vec<Location> {
        let locate = |account: &AccountId| {
            self.host(account.anchor()).map(|shard| Location {
                account: *account,
                shard,
                generation: self.generation(shard),
            })
        };
        accounts.iter().take(LOCATE_LIMIT).filter_map(locate).collect()
    }

    fn generation(&self, shard: ShardId) -> ShardGeneration {
        self.lists.get(&shard).map_or(ShardGeneration(0), |list| list.of.generation)
    }
}

/// A client's cache of moved accounts. It holds [`CACHED_LOCATIONS`], and forgets the oldest first.
///
/// After the result `Moved`, a client names the request's accounts in a `MapCall`, and passes the response to
/// [`ClientLocationCache::learn`]. Session tokens name accounts by their birth shards, and never use this cache.
#[derive(Clone, Debug, Default)]
pub struct ClientLocationCache {
    /// `None` for a moved account that has left its host since; it keeps its place in `order`.
    known: BTreeMap<AccountId, Option<(ShardId, ShardGeneration)>>,
    order: VecDeque<AccountId>,
}

impl AccountLocator for ClientLocationCache {
    #[inline]
    fn host(&self, account: AccountId) -> Option<ShardId> {
        self.known.get(&account).copied().flatten().map(|(shard, _)| shard)
    }
}

impl ClientLocationCache {
    /// Merges a node's response about the accounts `asked`: its shard map, which must be of this cluster, and the moved
    /// accounts that it has `found` among them. Returns whether an account's shard has changed.
    ///
    /// A node that does not name an account may just lack a list. So that is remembered under no generation, and never
    /// keeps a later response from naming a host.
    pub fn learn(&mut self, asked: &[AccountId], map: &ShardMap, found: &[Location]) -> bool {
        let found = found.iter().take(LOCATE_LIMIT).filter(|location| map.ownership(location.shard).is_some());
        let found: BTreeMap<AccountId, (ShardId, ShardGeneration)> =
            found.map(|location| (location.account, (location.shard, location.generation))).collect();
        let mut has_changed = false;
        for account in asked.iter().take(LOCATE_LIMIT) {
            let old = self.known.get(&account.anchor()).copied().flatten();
            let new = found.get(account).copied();
            let is_later = match (old, new) {
                (None, new) => new.is_some(),
                (Some((_, old)), Some((_, new))) if new > old => true,
                // A departure raises the host's generation. Only a node that knows of that can contradict.
                (Some((host, generation)), _) => map.ownership(host).is_none_or(|now| now.generation > generation),
            };
            if is_later {
                has_changed |= old.map(|(shard, _)| shard) != new.map(|(shard, _)| shard);
                self.set(account.anchor(), new);
            }
        }
        has_changed
    }

    fn set(&mut self, account: AccountId, location: Option<(ShardId, ShardGeneration)>) {
        if self.known.insert(account, location).is_none() {
            self.order.push_back(account);
        }
        if self.order.len() > CACHED_LOCATIONS {
            self.order.pop_front().and_then(|oldest| self.known.remove(&oldest));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::placement::layout::Layout;
    use crate::placement::map::MovedAccountTally;

    const A: AccountId = AccountId(7);

    fn of(shard: u16, generation: u64, count: usize) -> Ownership {
        let moved_accounts = MovedAccountTally { count: count as u32, crossings: 0 };
        Ownership {
            shard: ShardId(shard),
            generation: ShardGeneration(generation),
            owner: GroupId(shard),
            moved_accounts,
        }
    }

    fn map(owners: &[Ownership]) -> ShardMap {
        let mut map = ShardMap::new(Layout::hash(4), (0..4).map(GroupId).collect());
        map.learn(owners.iter().copied());
        map
    }

    fn list(shard: u16, generation: u64, accounts: &[AccountId]) -> MovedAccountList {
        MovedAccountList { of: of(shard, generation, accounts.len()), accounts: Arc::new(accounts.to_vec()) }
    }

    fn at(shard: u16, generation: u64) -> [Location; 1] {
        [Location { account: A, shard: ShardId(shard), generation: ShardGeneration(generation) }]
    }

    #[test]
    fn the_last_host_wins_in_any_order_of_lists() {
        // From s1 to s2, and back.
        let lists = [list(1, 3, &[A]), list(1, 4, &[]), list(2, 5, &[A]), list(2, 6, &[]), list(1, 7, &[A])];
        for mut order in 0..120 {
            let mut left = lists.to_vec();
            let mut directory = AccountDirectory::default();
            while !left.is_empty() {
                let count = left.len();
                directory.learn(&map(&[]), left.remove(order % count));
                order /= count;
            }
            assert_eq!(directory.locate(&[AccountId(8), A]), at(1, 7));
        }
    }

    #[test]
    fn only_lists_with_moved_accounts_are_fetched() {
        let mut directory = AccountDirectory::default();
        assert_eq!(directory.sync_with(&map(&[of(0, 2, 0), of(1, 3, 1)])), [of(1, 3, 1)]);
        assert!(directory.learn(&map(&[]), list(1, 3, &[A])));
        assert_eq!((directory.sync_with(&map(&[of(1, 3, 1)])), directory.hosts.len()), (vec![], 1));
        assert_eq!((directory.sync_with(&map(&[of(1, 4, 0)])), directory.hosts.len()), (vec![], 0));
    }

    #[test]
    fn invalid_lists_and_locations_are_ignored() {
        let many: Vec<AccountId> = (0..=MOVED_PER_SHARD_LIMIT as u128).map(AccountId).collect();
        assert!(!AccountDirectory::default().learn(&map(&[]), list(1, 2, &many)));
        assert!(AccountDirectory::default().learn(&map(&[]), list(1, 2, &many[1..])));
        assert!(!AccountDirectory::default().learn(&map(&[]), list(4, 2, &[A])));
        assert!(!ClientLocationCache::default().learn(&[A], &map(&[]), &at(4, 2)));
        assert!(!ClientLocationCache::default().learn(&[AccountId(8)], &map(&[]), &at(1, 2)));
    }

    #[test]
    fn a_client_follows_an_account_there_and_back() {
        let mut cache = ClientLocationCache::default();
        assert!(cache.learn(&[A], &map(&[of(2, 5, 1)]), &at(2, 5)));
        assert!(!cache.learn(&[A], &map(&[of(1, 3, 1)]), &at(1, 3)), "this node is behind");
        assert!(!cache.learn(&[A], &map(&[of(2, 5, 1)]), &[]), "this one lacks the list");
        assert_eq!(cache.owner_of(&map(&[]), A), Some(GroupId(2)));
        assert!(cache.learn(&[A], &map(&[of(2, 6, 0)]), &[]));
        assert_eq!(cache.shard_of(&map(&[]), A), map(&[]).shard_of(A));
        assert!(cache.learn(&[A], &map(&[]), &at(2, 5)), "a return is recorded without a generation");
    }

    #[test]
    fn the_home_of_a_moved_accounts_names_is_located_with_it() {
        let home = "a@~7".parse::<crate::model::TxnName>().unwrap().first_at_home().unwrap();
        let map = map(&[]);
        let mut directory = AccountDirectory::default();
        let host = (map.shard_of(A).unwrap().0 + 1) % 4;
        directory.learn(&map, list(host, 3, &[A]));
        for asked in [A, home] {
            let mut cache = ClientLocationCache::default();
            assert!(cache.learn(&[asked], &map, &directory.locate(&[asked])));
            assert_eq!([A, home].map(|account| cache.shard_of(&map, account)), [Some(ShardId(host)); 2]);
        }
    }

    #[test]
    fn the_cache_forgets_the_oldest_location() {
        let mut cache = ClientLocationCache::default();
        let map = map(&[]);
        for account in (0..=CACHED_LOCATIONS as u128).map(AccountId) {
            cache.learn(&[account], &map, &[Location { account, ..at(1, 2)[0] }]);
        }
        assert_eq!((cache.host(AccountId(0)), cache.host(AccountId(1))), (None, Some(ShardId(1))));
        assert_eq!((cache.known.len(), cache.order.len()), (CACHED_LOCATIONS, CACHED_LOCATIONS));
    }
}
