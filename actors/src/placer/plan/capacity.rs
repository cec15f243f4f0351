//! Predicts a cluster's capacity from its shard placement.
//!
//! A transfer across groups costs more than one within a group, and the more groups there are, the more transfers
//! cross. So with a share x of them at c times the cost, n equal groups carry only n / (1 + (c - 1) x) times what one
//! does. Groups are rarely equal, so the busiest one is taken as the limit.
//!
//! That limit is either a machine's processors, which all its replicas share, or a group's busiest thread. Crossing
//! groups adds its work mostly to that thread, so the two limits have different costs.

use std::collections::BTreeMap;

use drachma_protocol::ids::{GroupId, ShardId};

// Each cost is that of a payment across two groups, relative to the same payment within one. A third group adds half of
// it again. Machine costs come from `drachma-bench scale`, and thread costs are fitted to `bench/payments.sh ceiling`.

/// A plain payment, which has only a name and transfers. It joins a bundle, so other groups only post their sides.
const COST_OF_PLAIN_PAYMENTS: Cost = Cost { machine: 2.3, thread: 2.2 };
/// Any other named payment, which is a transaction of its own in every group.
const COST_OF_OTHER_PAYMENTS: Cost = Cost { machine: 3.4, thread: 4.1 };
/// An unbatched raw transfer. It joins a bundle too, but the ratio is higher, because it needs so little work within a
/// group. Balancing also weighs shards by it.
pub const COST_OF_SINGLES: f64 = 2.8;
/// A raw transfer in a large batch.
const COST_OF_BATCHES: f64 = 3.6;

/// The kinds of payments, the most common first. See docs/reference/performance.md#several-groups for their costs.
pub const KINDS: [WorkloadKind; 4] = [
    WorkloadKind::named("plain payments", COST_OF_PLAIN_PAYMENTS),
    WorkloadKind::named("with holds, conditions or keys", COST_OF_OTHER_PAYMENTS),
    WorkloadKind::raw("single raw transfers", COST_OF_SINGLES),
    WorkloadKind::raw("large raw batches", COST_OF_BATCHES),
];

/// The processor time of a payment across two groups, relative to that within one, under full load.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Cost {
    /// For whole nodes.
    machine: f64,
    /// For the busiest threads of the groups.
    thread: f64,
}

/// A kind of payment between two accounts.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct WorkloadKind {
    /// Its name in the output.
    pub name: &'static str,
    cost: Cost,
    /// Whether it also needs the group that the hash of its name gives.
    has_hashed_home: bool,
}

/// A cluster's throughput after a change, relative to that before, for each of its possible limits.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ThroughputGain {
    /// If all cores of the busiest machine are in use. The machines count as equally fast.
    pub on_busy_machines: f64,
    /// If every thread has a core, so that a group's busiest thread is the limit.
    pub with_idle_cores: f64,
}

impl WorkloadKind {
    const fn named(name: &'static str, cost: Cost) -> WorkloadKind {
        WorkloadKind { name, cost, has_hashed_home: true }
    }

    /// Raw requests have been measured only for whole nodes, so that cost stands in for the thread's.
    const fn raw(name: &'static str, cost: f64) -> WorkloadKind {
        WorkloadKind { name, cost: Cost { machine: cost, thread: cost }, has_hashed_home: false }
    }

    /// The gain from moving shards. `now` and `after` have the group of each shard, and `machines` has the group of
    /// each replica on each machine.
    pub fn gain(
        &self,
        traffic: &Traffic,
        now: &[GroupId],
        after: &[GroupId],
        machines: &[Vec<GroupId>],
    ) -> ThroughputGain {
        let now = self.load(traffic, now);
        let after = self.load(traffic, after);
        let busiest_machine = |load: &GroupTraffic| load.busiest_machine(self.cost.machine, machines);
        ThroughputGain {
            on_busy_machines: busiest_machine(&now) / busiest_machine(&after),
            with_idle_cores: after.capacity(self.cost.thread) / now.capacity(self.cost.thread),
        }
    }

    fn load(&self, traffic: &Traffic, owners: &[GroupId]) -> GroupTraffic {
        let load = traffic.load(owners);
        if self.has_hashed_home { load.with_hashed_homes(owners) } else { load }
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

impl Shares {
    /// The group's work, relative to that of a single group with all transfers.
    fn work(&self, cost: f64) -> f64 {
        self.within + self.across * cost / 2.0
    }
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
        1.0 / self.0.values().map(|shares| shares.work(cost)).fold(f64::EPSILON, f64::max)
    }

    /// The work of the machine that has most. Every replica applies all transfers of its group.
    fn busiest_machine(&self, cost: f64, machines: &[Vec<GroupId>]) -> f64 {
        let work = |group: &GroupId| self.0.get(group).map_or(0.0, |shares| shares.work(cost));
        machines.iter().map(|groups| groups.iter().map(work).sum::<f64>()).fold(f64::EPSILON, f64::max)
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
        let hashed = WorkloadKind { has_hashed_home: true, ..WorkloadKind::raw("", 2.8) };
        for (traffic, load) in [(sampled((0..3).map(|shard| (shard, shard))), together), (Traffic::Random, random)] {
            assert!((hashed.load(&traffic, &owners(3)).capacity(2.8) - load.capacity(2.8)).abs() < 1e-9);
        }
    }

    #[test]
    fn a_group_on_the_same_machine_adds_a_thread_but_no_processor() {
        let kind = WorkloadKind { name: "", cost: Cost { machine: 2.0, thread: 4.0 }, has_hashed_home: false };
        let local = sampled((0..12).map(|shard| (shard, shard)));
        let shared = vec![vec![GroupId(1), GroupId(2)]];
        let separate = vec![vec![GroupId(1)], vec![GroupId(2)]];
        let overlapping = [shared.clone(), separate.clone()].concat();
        for (traffic, machines, on_busy_machines, with_idle_cores) in [
            (&local, &separate, 2.0, 2.0),
            (&local, &shared, 1.0, 2.0),
            (&local, &overlapping, 1.0, 2.0),
            (&Traffic::Random, &separate, 4.0 / 3.0, 0.8),
            (&Traffic::Random, &shared, 2.0 / 3.0, 0.8),
        ] {
            let gain = kind.gain(traffic, &owners(1), &owners(2), machines);
            assert!((gain.on_busy_machines - on_busy_machines).abs() < 1e-9, "{machines:?}: {gain:?}");
            assert!((gain.with_idle_cores - with_idle_cores).abs() < 1e-9, "{machines:?}: {gain:?}");
        }
    }

    #[test]
    fn three_groups_carry_more_plain_payments_than_one_but_fewer_holds() {
        let machines = [1, 2, 3].map(|group| vec![GroupId(group)]);
        let gain = |cost| WorkloadKind::named("", cost).gain(&Traffic::Random, &owners(1), &owners(3), &machines);
        let plain = gain(COST_OF_PLAIN_PAYMENTS);
        assert!(plain.on_busy_machines > 1.1 && plain.with_idle_cores > 1.1, "{plain:?}");
        let other = gain(COST_OF_OTHER_PAYMENTS);
        assert!(other.on_busy_machines < 1.0 && other.with_idle_cores < 1.0, "{other:?}");
    }

    #[test]
    fn local_transfers_scale_with_the_groups_and_a_hot_shard_does_not() {
        let capacity = |traffic: Traffic| traffic.load(&owners(4)).capacity(COST_OF_SINGLES);
        assert!((capacity(sampled((0..12).map(|shard| (shard, shard)))) - 4.0).abs() < 1e-9);
        assert!(capacity(sampled((0..12).map(|shard| (0, shard)))) < 1.1);
    }
}
