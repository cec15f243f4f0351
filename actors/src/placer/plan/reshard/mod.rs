//! Plans which accounts should move, so that accounts that pay each other share a group.
//!
//! The accounts of a [`TrafficSample`] of transactions are the vertices of a graph. The planner divides it among the
//! groups, so that few transactions cross groups, few accounts move, and no group gets more than 1.1 times the mean
//! load. Each account that moves gets a host: a shard of its new group. The same input always gives the same plan.

mod graph;
mod hosts;
mod partition;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use smallvec::SmallVec;

use graph::{AdjacencyLists, Graph, Link, MOVE, TRANSACTION};
pub use hosts::HostCapacity;

use drachma_protocol::ids::{AccountId, GroupId};
use drachma_protocol::placement::plan::{CurrentPlacement, PlannedMove};
use drachma_protocol::planted::planted;

/// The most transactions that are read from a cluster's history for a plan.
pub const SAMPLE_LIMIT: usize = 1_000_000;
/// A plan from the history must reduce the share of cross-group transactions by at least this much.
const MIN_GAIN: f64 = 0.05;
/// Its gain must also be this many standard deviations of what chance would give.
const SIGNIFICANCE: f64 = 3.0;

/// The accounts of some transactions, the oldest first.
#[derive(Clone, Debug, Default)]
pub struct TrafficSample {
    accounts: Vec<AccountId>,
    /// Where each transaction's accounts end.
    ends: Vec<usize>,
}

impl TrafficSample {
    /// Adds a transaction. A shard's [reserved account](drachma_protocol::placement::map::ShardMap::reserved) stands
    /// for its keys, which cannot move alone, and the [first account of a name](drachma_protocol::model::TxnName::txn)
    /// for that name.
    pub fn push(&mut self, accounts: impl IntoIterator<Item = AccountId>) {
        let start = self.accounts.len();
        let accounts: SmallVec<AccountId, 4> = accounts.into_iter().collect();
        for account in accounts.iter().copied() {
            // A name moves with its home. But a home that is no party may not exist, so the plan must not count on
            // moving it.
            let account = Some(account.anchor()).filter(|home| accounts.contains(home)).unwrap_or(account);
            if !self.accounts[start..].contains(&account) {
                self.accounts.push(account);
            }
        }
        if self.accounts.len() > start {
            self.ends.push(self.accounts.len());
        }
    }

    pub fn len(&self) -> usize {
        self.ends.len()
    }

    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    fn distinct(&self, range: Range<usize>) -> Vec<AccountId> {
        let mut accounts: Vec<AccountId> = self.transactions(range).flatten().copied().collect();
        accounts.sort_unstable();
        accounts.dedup();
        accounts
    }

    fn transactions(&self, range: Range<usize>) -> impl Iterator<Item = &[AccountId]> {
        range.map(|at| &self.accounts[at.checked_sub(1).map_or(0, |before| self.ends[before])..self.ends[at]])
    }
}

/// Moves, with their effect.
#[derive(Clone, Debug, PartialEq)]
pub struct ReshardProposal {
    /// The moves by account, each with the account's number of transactions in the sample. Empty if there is nothing to
    /// gain.
    pub moves: Vec<(PlannedMove, u64)>,
    /// The effect of the best plan found, even if it is not worth proposing.
    pub effect: ReshardEffect,
}

/// What a plan does to some transactions.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ReshardEffect {
    pub transactions: usize,
    /// The number that cross groups now.
    pub across_now: usize,
    /// The number that cross groups after the plan.
    pub across_after: usize,
    /// The number that cross groups only now, or only after the plan.
    changed: usize,
    /// The load of the busiest group afterwards, relative to the mean.
    pub busiest: f64,
}

impl ReshardEffect {
    /// The effect of these moves on all transactions of a sample.
    pub fn of(moves: &[(PlannedMove, u64)], sample: &TrafficSample, present: &CurrentPlacement) -> ReshardEffect {
        ReshardEffect::on(sample.transactions(0..sample.len()), moves, present)
    }

    fn on<'a>(
        all: impl Iterator<Item = &'a [AccountId]>,
        moves: &[(PlannedMove, u64)],
        present: &CurrentPlacement,
    ) -> ReshardEffect {
        let targets: BTreeMap<AccountId, GroupId> =
            moves.iter().map(|(planned, _)| (planned.account, planned.to)).collect();
        let mut loads: BTreeMap<GroupId, u64> = present.map.owners.iter().map(|group| (*group, 0)).collect();
        let mut effect = ReshardEffect::default();
        let mut groups = Vec::new();
        for accounts in all {
            groups.clear();
            groups.extend(accounts.iter().filter_map(|account| {
                let now = present.group_of(*account)?;
                Some((now, targets.get(account).copied().unwrap_or(now)))
            }));
            for (_, after) in &groups {
                *loads.entry(*after).or_default() += 1;
            }
            let (first_now, first_after) = groups.first().copied().unzip();
            let now = groups.iter().any(|(group, _)| Some(*group) != first_now);
            let after = groups.iter().any(|(_, group)| Some(*group) != first_after);
            effect.transactions += 1;
            effect.across_now += usize::from(now);
            effect.across_after += usize::from(after);
            effect.changed += usize::from(now != after);
        }
        let most = loads.values().max().copied().unwrap_or(0);
        let total = loads.values().sum::<u64>().max(1);
        ReshardEffect { busiest: most as f64 * loads.len() as f64 / total as f64, ..effect }
    }

    /// The share of the transactions that cross groups now, from 0 to 1.
    pub fn share_now(&self) -> f64 {
        self.across_now as f64 / self.transactions.max(1) as f64
    }

    /// That share afterwards.
    pub fn share_after(&self) -> f64 {
        self.across_after as f64 / self.transactions.max(1) as f64
    }

    /// Whether the gain is large, and no accident of a small sample (the sign test).
    fn is_significant(&self) -> bool {
        let gain = self.across_now as f64 - self.across_after as f64;
        self.share_now() - self.share_after() >= MIN_GAIN && gain >= SIGNIFICANCE * (self.changed as f64).sqrt()
    }
}

/// Plans at most `limit` moves for exactly these transactions. Other traffic may gain less, or nothing.
pub fn for_workload(sample: &TrafficSample, present: &CurrentPlacement, limit: usize) -> ReshardProposal {
    let moves = plan(sample, 0..sample.len(), present, limit);
    let effect = ReshardEffect::of(&moves, sample, present);
    ReshardProposal { moves: if effect.across_after < effect.across_now { moves } else { Vec::new() }, effect }
}

/// Plans at most `limit` moves for traffic like this.
///
/// A plan overfits its own sample: for 50,000 random transfers it would promise 45 % across groups, and give 65 %. So
/// it is made from the older two thirds, validated on the rest, and proposed only if it gains five points there.
pub fn from_history(sample: &TrafficSample, present: &CurrentPlacement, limit: usize) -> ReshardProposal {
    let split = sample.len() * 2 / 3;
    let moves = plan(sample, 0..split, present, limit);
    let held_out = planted!(Bug::JudgedOnOwnSample => 0..split, else split..sample.len());
    let effect = ReshardEffect::on(sample.transactions(held_out), &moves, present);
    ReshardProposal { moves: if effect.is_significant() { moves } else { Vec::new() }, effect }
}

/// Plans for some transactions of a sample.
fn plan(
    sample: &TrafficSample,
    range: Range<usize>,
    present: &CurrentPlacement,
    limit: usize,
) -> Vec<(PlannedMove, u64)> {
    let groups: Vec<_> = present.map.owners.iter().copied().collect::<BTreeSet<_>>().into_iter().collect();
    let home = |account: AccountId| groups.binary_search(&present.group_of(account)?).ok();
    let mut accounts = sample.distinct(range.clone());
    accounts.retain(|account| home(*account).is_some() && !present.map.layout.is_reserved(*account));
    let homes: Vec<usize> = accounts.iter().filter_map(|account| home(*account)).collect();

    // Build the graph. What cannot move, such as keys, is a fixed load of its group, and attracts its partners.
    let mut loads = vec![0; accounts.len()];
    let mut fixed = vec![0; groups.len()];
    let mut edges = Vec::new();
    let mut affinities: Vec<_> =
        (0..).zip(&homes).map(|(vertex, home)| Link { vertex, index: *home as u32, weight: MOVE }).collect();
    for transaction in sample.transactions(range) {
        // A star around its first account, so that a long chain costs no more than its length.
        let centre =
            transaction.iter().find_map(|account| accounts.binary_search(account).ok()).map(|index| index as u32);
        for account in transaction {
            if let Ok(vertex) = accounts.binary_search(account) {
                loads[vertex] += 1;
                if let Some(centre) = centre.filter(|centre| *centre != vertex as u32) {
                    edges.push(Link { vertex: centre, index: vertex as u32, weight: TRANSACTION });
                    edges.push(Link { vertex: vertex as u32, index: centre, weight: TRANSACTION });
                }
            } else if let Some(group) = home(*account) {
                fixed[group] += 1;
                affinities.extend(centre.map(|vertex| Link { vertex, index: group as u32, weight: TRANSACTION }));
            }
        }
    }
    let graph = Graph {
        loads,
        edges: AdjacencyLists::new(accounts.len(), edges),
        affinities: AdjacencyLists::new(accounts.len(), affinities),
    };

    // Choose a group for each account, and then a shard within that group.
    let chosen = partition::partition(&graph, &homes, &fixed, limit.min(HostCapacity::new(&present.map).in_cluster()));
    let targets: Vec<GroupId> = chosen.iter().map(|group| groups[*group]).collect();
    let hosts = hosts::choose(&graph, &accounts, &targets, present);
    // An account whose target has no capacity stays.
    let moving = (0..accounts.len()).filter(|vertex| chosen[*vertex] != homes[*vertex] && hosts[*vertex].is_some());
    let line =
        |at: usize| PlannedMove { account: accounts[at], from: groups[homes[at]], to: targets[at], host: hosts[at] };
    moving.map(|vertex| (line(vertex), graph.loads[vertex])).collect()
}
