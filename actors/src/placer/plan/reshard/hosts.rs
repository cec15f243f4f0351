//! Chooses the shard in which an account lives in its new group.

use std::cmp::Reverse;
use std::collections::VecDeque;

use drachma_protocol::ids::{AccountId, GroupId, ShardId};
use drachma_protocol::placement::account_locations::{AccountLocator, MOVED_PER_CLUSTER_LIMIT, MOVED_PER_SHARD_LIMIT};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::placement::plan::CurrentPlacement;

use super::graph::Graph;

/// The remaining capacity of each shard for moved accounts. One that is about to leave still counts, because moves run
/// in any order.
#[derive(Clone, Debug)]
pub struct HostCapacity<'a> {
    map: &'a ShardMap,
    /// The moved accounts of each shard, including those that have been given a place.
    moved_accounts: Vec<usize>,
}

impl<'a> HostCapacity<'a> {
    pub fn new(map: &'a ShardMap) -> HostCapacity<'a> {
        HostCapacity { map, moved_accounts: map.moved_accounts.iter().map(|tally| tally.count as usize).collect() }
    }

    /// The number of further moved accounts that the cluster takes.
    pub fn in_cluster(&self) -> usize {
        MOVED_PER_CLUSTER_LIMIT.saturating_sub(self.moved_accounts.iter().sum())
    }

    /// Gives an account a place in a shard of the map; returns whether there is one. Its birth shard always has one.
    pub fn take(&mut self, account: AccountId, host: ShardId) -> bool {
        let is_moved = self.map.shard_of(account) != Some(host);
        let count = &mut self.moved_accounts[usize::from(host.0)];
        let fits = !is_moved || *count < MOVED_PER_SHARD_LIMIT;
        *count += usize::from(is_moved && fits);
        fits
    }

    /// The host for an account without partners in a group: its birth shard if that is there, otherwise the shard with
    /// the fewest moved accounts. `None` if the group has no shard.
    pub fn emptiest(&self, account: AccountId, group: GroupId) -> Option<ShardId> {
        let fewest =
            || self.map.shards_of(group).into_iter().min_by_key(|shard| self.moved_accounts[usize::from(shard.0)]);
        self.birth_shard(account, group).or_else(fewest)
    }

    fn birth_shard(&self, account: AccountId, group: GroupId) -> Option<ShardId> {
        self.map.shard_of(account).filter(|shard| self.map.owner(*shard) == group)
    }
}

/// The shard of each account in its target group; `None` if that has no capacity.
///
/// An account returns to its birth shard if it can. Otherwise it joins its heaviest partner there, so that a later move
/// of that shard takes both.
pub(super) fn choose(
    graph: &Graph,
    accounts: &[AccountId],
    targets: &[GroupId],
    present: &CurrentPlacement,
) -> Vec<Option<ShardId>> {
    let mut vacancies = HostCapacity::new(&present.map);
    let settled = |(account, target): (&AccountId, &GroupId)| {
        let now = present.hosts.shard_of(&present.map, *account).filter(|shard| present.map.owner(*shard) == *target);
        now.or_else(|| vacancies.birth_shard(*account, *target))
    };
    let mut hosts: Vec<Option<ShardId>> = accounts.iter().zip(targets).map(settled).collect();
    let partners = |vertex: usize| graph.edges.of(vertex).filter(move |(other, _)| targets[*other] == targets[vertex]);
    // Hosts spread from the accounts that have one. A community that moves as a whole starts from one of its members.
    let is_near = |vertex: usize| hosts[vertex].is_none() && partners(vertex).any(|(other, _)| hosts[other].is_some());
    let mut queue: VecDeque<usize> = (0..graph.len()).filter(|vertex| is_near(*vertex)).collect();
    let mut is_done: Vec<_> = hosts.iter().map(Option::is_some).collect();
    let mut rest = 0..graph.len();
    while let Some(vertex) = queue.pop_front().or_else(|| rest.next()) {
        if std::mem::replace(&mut is_done[vertex], true) {
            continue;
        }
        let mut near: Vec<(ShardId, u64)> =
            partners(vertex).filter_map(|(other, weight)| Some((hosts[other]?, weight))).collect();
        near.sort_by_key(|(_, weight)| Reverse(*weight));
        let account = accounts[vertex];
        let beside = near.into_iter().map(|(shard, _)| shard).find(|shard| vacancies.take(account, *shard));
        hosts[vertex] = beside
            .or_else(|| vacancies.emptiest(account, targets[vertex]).filter(|shard| vacancies.take(account, *shard)));
        queue.extend(partners(vertex).map(|(other, _)| other).filter(|other| !is_done[*other]));
    }
    hosts
}
