//! Predicts a cluster's capacity from its shard placement (hazard G46).
//!
//! A transfer across groups costs more than one within a group, and the more groups there are, the more transfers cross. So
//! with a share x of them at c times the cost, n equal groups carry only n / (1 + (c - 1) x) times what one does. Groups are
//! rarely equal, so the busiest one is taken as the limit.

use std::collections::BTreeMap;

use crate::ids::{GroupId, ShardId};

/// The cost of a single transfer across groups relative to one within a group, on nodes under full load. See "Capacity of
/// several groups" in docs/reference/performance.md.
pub const COST_OF_SINGLES: f64 = 2.8;
/// The same in large batches.
pub const COST_IN_BATCHES: f64 = 3.6;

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
    /// As `across`, with each transfer divided among its groups.
    parts: f64,
}

/// The traffic of each group under one assignment of shards.
#[derive(Clone, Debug)]
pub struct Load(BTreeMap<GroupId, Shares>);

impl Traffic {
    /// `owners` has the group of each shard.
    pub fn load(&self, owners: &[GroupId]) -> Load {
        if let Traffic::Sampled(pairs) = self {
            return Load::of(pairs.iter().map(|(one, other)| [*one, *other, *one]), owners);
        }
        let mut groups: BTreeMap<GroupId, Shares> = BTreeMap::new();
        for group in owners {
            groups.entry(*group).or_insert_with(|| {
                let part = owners.iter().filter(|owner| *owner == group).count() as f64 / owners.len() as f64;
                Shares { within: part * part, across: 2.0 * part * (1.0 - part), parts: part * (1.0 - part) }
            });
        }
        Load(groups)
    }
}

impl Load {
    /// The load of some transfers, each with the shards of its two accounts and of its id. That of a name is anywhere, so named
    /// payments cross groups more often than others.
    pub fn of(transfers: impl ExactSizeIterator<Item = [ShardId; 3]>, owners: &[GroupId]) -> Load {
        let (mut groups, share) = (BTreeMap::<GroupId, Shares>::new(), 1.0 / transfers.len() as f64);
        for shards in transfers {
            let [Some(one), Some(two), Some(three)] = shards.map(|it| owners.get(usize::from(it.0))) else { continue };
            let distinct = [Some(one), (two != one).then_some(two), (three != one && three != two).then_some(three)];
            let count = distinct.iter().flatten().count();
            for group in distinct.into_iter().flatten() {
                let shares = groups.entry(*group).or_default();
                if count == 1 {
                    shares.within += share;
                } else {
                    (shares.across, shares.parts) = (shares.across + share, shares.parts + share / count as f64);
                }
            }
        }
        Load(groups)
    }

    /// The share of transfers across groups.
    pub fn across(&self) -> f64 {
        self.0.values().map(|shares| shares.parts).sum()
    }

    /// The transfers that the cluster can carry, relative to a single group. Each group of a transfer across groups bears half
    /// of `cost`.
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
    fn g46_with_random_partners_more_groups_can_carry_less() {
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
        let load = |all: Vec<[u16; 3]>| Load::of(all.into_iter().map(|shards| shards.map(ShardId)), &owners(3));
        let together = load((0..9).map(|n| [n / 3, n / 3, n % 3]).collect());
        let random = load((0..27).map(|n| [n / 9, n / 3 % 3, n % 3]).collect());
        assert!((together.across() - 2.0 / 3.0).abs() < 1e-9 && (random.across() - 8.0 / 9.0).abs() < 1e-9);
        assert!((random.capacity(COST_OF_SINGLES) - 1.03).abs() < 0.01);
    }

    #[test]
    fn g46_local_transfers_scale_with_the_groups_and_a_hot_shard_does_not() {
        let capacity = |traffic: Traffic| traffic.load(&owners(4)).capacity(COST_OF_SINGLES);
        assert!((capacity(sampled((0..12).map(|shard| (shard, shard)))) - 4.0).abs() < 1e-9);
        assert!(capacity(sampled((0..12).map(|shard| (0, shard)))) < 1.1);
    }
}
