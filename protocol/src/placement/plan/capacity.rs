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
}

/// The traffic of each group under one assignment of shards.
#[derive(Clone, Debug)]
pub struct Load(BTreeMap<GroupId, Shares>);

impl Traffic {
    /// `owners` has the group of each shard.
    pub fn load(&self, owners: &[GroupId]) -> Load {
        let mut groups: BTreeMap<GroupId, Shares> = BTreeMap::new();
        match self {
            Traffic::Sampled(pairs) => {
                let (owner, share) = (|shard: &ShardId| owners.get(usize::from(shard.0)), 1.0 / pairs.len() as f64);
                for (one, other) in pairs.iter().filter_map(|(one, other)| Some((*owner(one)?, *owner(other)?))) {
                    if one == other {
                        groups.entry(one).or_default().within += share;
                    } else {
                        [one, other].into_iter().for_each(|group| groups.entry(group).or_default().across += share);
                    }
                }
            }
            Traffic::Random => {
                for group in owners {
                    groups.entry(*group).or_insert_with(|| {
                        let part = owners.iter().filter(|owner| *owner == group).count() as f64 / owners.len() as f64;
                        Shares { within: part * part, across: 2.0 * part * (1.0 - part) }
                    });
                }
            }
        }
        Load(groups)
    }
}

impl Load {
    /// The share of transfers across groups.
    pub fn across(&self) -> f64 {
        self.0.values().map(|shares| shares.across).sum::<f64>() / 2.0
    }

    /// The transfers that the cluster can carry, relative to a single group. The two groups of a transfer share its `cost`.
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
    fn g46_local_transfers_scale_with_the_groups_and_a_hot_shard_does_not() {
        let capacity = |traffic: Traffic| traffic.load(&owners(4)).capacity(COST_OF_SINGLES);
        assert!((capacity(sampled((0..12).map(|shard| (shard, shard)))) - 4.0).abs() < 1e-9);
        assert!(capacity(sampled((0..12).map(|shard| (0, shard)))) < 1.1);
    }
}
