//! Predicts a cluster's capacity from its shard placement.
//!
//! A transfer across groups costs more than one within a group, and the more groups there are, the more transfers
//! cross. So with a share x of them at c times the cost, n equal groups carry only n / (1 + (c - 1) x) times what one
//! does. Groups are rarely equal, so the busiest one is taken as the limit.

use std::collections::BTreeMap;

use crate::ids::{GroupId, ShardId};

/// The cost of an unbatched transfer across groups, relative to one within a group. Balancing also weighs shards by it.
pub const COST_OF_SINGLES: f64 = 2.8;
/// The cost of a named payment across two groups.
const COST_OF_NAMED: f64 = 4.1;

/// The kinds of payments, single transfers first. The costs are the column "cost across" of `drachma-bench scale`; see
/// docs/reference/performance.md#several-groups.
pub const KINDS: [WorkloadKind; 6] = [
    WorkloadKind { name: "single transfers", cost: COST_OF_SINGLES, has_hashed_home: false },
    WorkloadKind { name: "large batches", cost: 3.6, has_hashed_home: false },
    WorkloadKind { name: "holds and other transactions", cost: 5.0, has_hashed_home: false },
    WorkloadKind { name: "payments whose names end in the payer", cost: COST_OF_NAMED, has_hashed_home: false },
    // Most of the cost of HTTP is the same wherever the accounts are.
    WorkloadKind { name: "such payments over HTTP", cost: 2.6, has_hashed_home: false },
    WorkloadKind { name: "payments with plain names", cost: COST_OF_NAMED, has_hashed_home: true },
];

/// A kind of payment between two accounts.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct WorkloadKind {
    /// What to call it, in the plural.
    pub name: &'static str,
    /// Its cost across two groups relative to that within one, on nodes under full load.
    pub cost: f64,
    /// Whether it also needs the group that the hash of its name gives.
    pub has_hashed_home: bool,
}

impl WorkloadKind {
    /// The payments of this kind that a cluster can carry, relative to a single group. `owners` has the group of each
    /// shard.
    pub fn capacity(&self, traffic: &Traffic, owners: &[GroupId]) -> f64 {
        let load = traffic.load(owners);
        if self.has_hashed_home { load.with_hashed_homes(owners) } else { load }.capacity(self.cost)
    }
}

/// Who pays whom.
#[derive(Clone, Debug)]
pub enum Traffic {
    /// The shards of the two accounts of some recent transfers; at least one.
    Sampled(Vec<(ShardId, ShardId)>),
    /// Every shard pays every shard equally often.
    Random,
}

/// The shares of all transfers that a group takes part in.
#[derive(Clone, Copy, Debug, Default)]
struct Shares {
    within: f64,
    across: f64,
}

/// The traffic of each group under one assignment of shards.
#[derive(Clone, Debug)]
pub struct GroupTraffic(BTreeMap<GroupId, Shares>);

impl Traffic {
    /// `owners` has the group of each shard.
    pub fn load(&self, owners: &[GroupId]) -> GroupTraffic {
        if let Traffic::Sampled(pairs) = self {
            return GroupTraffic::of(pairs.iter().map(|(one, other)| [*one, *other, *one]), owners);
        }
        let shares = |part: f64| Shares { within: part * part, across: 2.0 * part * (1.0 - part) };
        GroupTraffic(parts(owners).into_iter().map(|(group, part)| (group, shares(part))).collect())
    }
}

/// Each group's share of the shards.
fn parts(owners: &[GroupId]) -> BTreeMap<GroupId, f64> {
    let mut parts = BTreeMap::new();
    for group in owners {
        *parts.entry(*group).or_default() += 1.0 / owners.len() as f64;
    }
    parts
}

impl GroupTraffic {
    /// The load of some transfers, each with the shards of its two accounts and of its id. The id of a name without an
    /// explicit home may be in any shard, so such payments cross groups more often than others.
    pub fn of(transfers: impl ExactSizeIterator<Item = [ShardId; 3]>, owners: &[GroupId]) -> GroupTraffic {
        let mut groups = BTreeMap::<GroupId, Shares>::new();
        let share = 1.0 / transfers.len() as f64;
        for shards in transfers {
            let [Some(one), Some(two), Some(three)] = shards.map(|shard| owners.get(usize::from(shard.0))) else {
                continue;
            };
            let distinct = [Some(one), (two != one).then_some(two), (three != one && three != two).then_some(three)];
            let count = distinct.iter().flatten().count();
            for group in distinct.into_iter().flatten() {
                let shares = groups.entry(*group).or_default();
                if count == 1 {
                    shares.within += share;
                } else {
                    shares.across += share;
                }
            }
        }
        GroupTraffic(groups)
    }

    /// The load if each transfer also needs a random shard.
    fn with_hashed_homes(mut self, owners: &[GroupId]) -> GroupTraffic {
        for (group, part) in parts(owners) {
            let shares = self.0.entry(group).or_default();
            let involved = 1.0 - (1.0 - shares.within - shares.across) * (1.0 - part);
            *shares = Shares { within: shares.within * part, across: involved - shares.within * part };
        }
        self
    }

    /// The share of transfers across groups.
    pub fn across(&self) -> f64 {
        let sum = |of: fn(&Shares) -> f64| self.0.values().map(of).sum::<f64>();
        // The bounds keep rounding errors from showing when no transfer crosses.
        (1.0 - sum(|shares| shares.within)).min(sum(|shares| shares.across)).max(0.0)
    }

    /// The transfers that the cluster can carry, relative to a single group. Each group of a transfer across groups
    /// bears half of `cost`.
    pub fn capacity(&self, cost: f64) -> f64 {
        1.0 / self.0.values().map(|shares| shares.within + shares.across * cost / 2.0).fold(f64::EPSILON, f64::max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owners(groups: u16) -> Vec<GroupId> {
        (0..12).map(|shard| GroupId(shard % groups + 1)).collect()
    }

    fn sampled(pairs: impl Iterator<Item = (u16, u16)>) -> Traffic {
        Traffic::Sampled(pairs.map(|(one, other)| (ShardId(one), ShardId(other))).collect())
    }

    #[test]
    fn with_random_partners_more_groups_can_carry_less() {
        let all_pairs = sampled((0..144).map(|pair| (pair / 12, pair % 12)));
        for (groups, expected) in [(1, 1.0), (2, 0.64), (3, 0.79), (4, 0.96), (6, 1.33), (12, 2.47)] {
            for load in [Traffic::Random.load(&owners(groups)), all_pairs.load(&owners(groups))] {
                assert!((load.capacity(5.2) - expected).abs() < 0.01, "{groups} groups: {}", load.capacity(5.2));
                assert!((load.across() - (1.0 - 1.0 / f64::from(groups))).abs() < 1e-9);
            }
        }
    }

    #[test]
    fn named_payments_cross_groups_even_between_accounts_that_are_together() {
        let load = |all: Vec<[u16; 3]>| GroupTraffic::of(all.into_iter().map(|shards| shards.map(ShardId)), &owners(3));
        let together = load((0..9).map(|n| [n / 3, n / 3, n % 3]).collect());
        let random = load((0..27).map(|n| [n / 9, n / 3 % 3, n % 3]).collect());
        assert!((together.across() - 2.0 / 3.0).abs() < 1e-9 && (random.across() - 8.0 / 9.0).abs() < 1e-9);
        assert!((random.capacity(2.8) - 1.03).abs() < 0.01);
        // The estimate for a kind needs no sample of homes.
        let hashed = WorkloadKind { name: "", cost: 2.8, has_hashed_home: true };
        for (traffic, load) in [(sampled((0..3).map(|shard| (shard, shard))), together), (Traffic::Random, random)] {
            assert!((hashed.capacity(&traffic, &owners(3)) - load.capacity(2.8)).abs() < 1e-9);
        }
    }

    #[test]
    fn local_transfers_scale_with_the_groups_and_a_hot_shard_does_not() {
        let capacity = |traffic: Traffic| traffic.load(&owners(4)).capacity(COST_OF_SINGLES);
        assert!((capacity(sampled((0..12).map(|shard| (shard, shard)))) - 4.0).abs() < 1e-9);
        assert!(capacity(sampled((0..12).map(|shard| (0, shard)))) < 1.1);
    }
}
