//! Evens out the number of shards per group.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{GroupId, ShardId};

use super::capacity::{COST_OF_SINGLES, Traffic};

/// Fewer sampled transfers do not justify a choice of shards.
const MIN_SAMPLE: usize = 2_000;
/// The factor by which a choice by traffic must raise the capacity, measured on the held-out half of the sample.
const MIN_GAIN: f64 = 1.05;

/// New owners for the shards, so that only `groups` have any, and their counts differ by at most one. No such
/// assignment changes fewer owners. Returns `None` if there is no group.
pub fn even_out(owners: &[GroupId], groups: &BTreeSet<GroupId>) -> Option<Vec<GroupId>> {
    let share = owners.len().checked_div(groups.len())?;
    let extra = owners.len() % groups.len();
    // The extra shards go to the fullest groups, which may have them already.
    let mut fullest: Vec<GroupId> = groups.iter().copied().collect();
    fullest.sort_by_cached_key(|group| Reverse(owners.iter().filter(|owner| *owner == group).count()));
    let quota = |(rank, group)| (group, share + usize::from(rank < extra));
    let mut capacity: BTreeMap<GroupId, usize> = fullest.into_iter().enumerate().map(quota).collect();
    let keep = |owner: &GroupId| {
        let capacity = capacity.get_mut(owner)?;
        *capacity = capacity.checked_sub(1)?;
        Some(*owner)
    };
    let kept: Vec<Option<GroupId>> = owners.iter().map(keep).collect();
    let mut free = capacity.into_iter().flat_map(|(group, capacity)| std::iter::repeat_n(group, capacity));
    kept.into_iter().map(|owner| owner.or_else(|| free.next())).collect()
}

/// The number of shards per group below which one shard is too large a step for balancing.
pub const SHARDS_PER_GROUP: usize = 8;

/// The warning for a cluster with fewer than [`SHARDS_PER_GROUP`] shards per data group, unless it has only one group.
pub fn too_few_shards(shards: usize, groups: usize) -> Option<String> {
    (groups > 1 && shards < SHARDS_PER_GROUP * groups).then(|| {
        format!(
            "{shards} shards for {groups} groups are too few to balance the load: create a cluster with at least \
             {SHARDS_PER_GROUP} for each group that it will ever have"
        )
    })
}

/// Improves an assignment that changes `owners` to `planned`. It keeps the number of moves between each pair of groups,
/// but picks the shards that even out the load and keep trading partners together. The choice is made on half of the
/// sample, and only replaces `planned` if it raises the capacity by 5 % on the other half.
pub fn choose_by_traffic(owners: &[GroupId], planned: Vec<GroupId>, traffic: &Traffic) -> Vec<GroupId> {
    let Traffic::Sampled(pairs) = traffic else { return planned };
    if pairs.len() < MIN_SAMPLE {
        return planned;
    }
    let half = |first: usize| pairs.iter().copied().skip(first).step_by(2).collect::<Vec<_>>();
    let chosen = choose(owners, &planned, &half(0));
    let unseen = Traffic::Sampled(half(1));
    let capacity = |owners: &[GroupId]| unseen.load(owners).capacity(COST_OF_SINGLES);
    if capacity(&chosen) >= MIN_GAIN * capacity(&planned) { chosen } else { planned }
}

/// A possible move, and the loads of its two groups afterwards.
struct ShardMove {
    shard: usize,
    to: GroupId,
    source_load: f64,
    target_load: f64,
    /// The change in the sum of the squared loads.
    change: f64,
}

/// Makes the moves one by one, each time the one that lowers the sum of the squared loads most.
fn choose(owners: &[GroupId], planned: &[GroupId], pairs: &[(ShardId, ShardId)]) -> Vec<GroupId> {
    // The load of a cross-group transfer on each of its two groups. A transfer within a group has load 1.
    const SIDE: f64 = COST_OF_SINGLES / 2.0;
    // For each source group, the targets of the moves that it has yet to make.
    let mut quotas: BTreeMap<GroupId, Vec<GroupId>> = BTreeMap::new();
    for (from, to) in owners.iter().zip(planned).filter(|(from, to)| from != to) {
        quotas.entry(*from).or_default().push(*to);
    }

    // Count each shard's internal transfers and partners, and each group's present load.
    let mut within = vec![0.0; owners.len()];
    let mut partners = vec![Vec::new(); owners.len()];
    let mut loads: BTreeMap<GroupId, f64> = owners.iter().chain(planned).map(|group| (*group, 0.0)).collect();
    let indexes = pairs.iter().map(|(one, two)| (usize::from(one.0), usize::from(two.0)));
    for (one, two) in indexes.filter(|(one, two)| *one.max(two) < owners.len()) {
        for (own, other) in [(one, two), (two, one)] {
            *loads.entry(owners[own]).or_default() += if owners[own] == owners[other] { 0.5 } else { SIDE };
            if own == other { within[own] += 0.5 } else { partners[own].push(other) }
        }
    }
    let mut now = owners.to_vec();
    loop {
        let option = |shard: usize| {
            let from = owners[shard];
            let to = *quotas.get(&owners[shard])?.last()?;
            let mut source_load: f64 = loads[&from] - within[shard];
            let mut target_load: f64 = loads[&to] + within[shard];
            for group in partners[shard].iter().map(|partner| now[*partner]) {
                source_load += if group == from { SIDE - 1.0 } else { -SIDE };
                target_load += if group == to { 1.0 - SIDE } else { SIDE };
            }
            let change = source_load.powi(2) + target_load.powi(2) - loads[&from].powi(2) - loads[&to].powi(2);
            Some(ShardMove { change, shard, to, source_load, target_load })
        };
        let options = (0..owners.len()).filter(|shard| now[*shard] == owners[*shard]).filter_map(option);
        let best = options.min_by(|one, other| one.change.total_cmp(&other.change));
        let Some(ShardMove { shard, to, source_load, target_load, .. }) = best else { return now };
        quotas.entry(owners[shard]).or_default().pop();
        loads.extend([(owners[shard], source_load), (to, target_load)]);
        now[shard] = to;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn groups(count: u16) -> BTreeSet<GroupId> {
        (1..=count).map(GroupId).collect()
    }

    fn count(owners: &[GroupId], group: GroupId) -> usize {
        owners.iter().filter(|owner| **owner == group).count()
    }

    fn is_even(owners: &[GroupId], groups: &BTreeSet<GroupId>) -> bool {
        let allowed = owners.len() / groups.len()..=owners.len().div_ceil(groups.len());
        owners.iter().all(|owner| groups.contains(owner))
            && groups.iter().all(|group| allowed.contains(&count(owners, *group)))
    }

    fn moves(before: &[GroupId], after: &[GroupId]) -> usize {
        before.iter().zip(after).filter(|(before, after)| before != after).count()
    }

    #[test]
    fn from_1_to_64_groups_and_back_only_the_share_of_the_joining_or_leaving_group_moves() {
        for shards in [1, 10, 64, 66, 4096] {
            let mut owners = vec![GroupId(1); shards];
            for joined in 2..=64 {
                let after = even_out(&owners, &groups(joined)).unwrap();
                assert!(is_even(&after, &groups(joined)));
                assert_eq!(moves(&owners, &after), shards / usize::from(joined), "{shards} shards, g{joined} joins");
                assert_eq!(even_out(&after, &groups(joined)).as_ref(), Some(&after));
                owners = after;
            }
            let mut left = groups(64);
            // In an order that has nothing to do with that of joining.
            for leaving in (1..64).map(|step| GroupId(step * 27 % 64 + 1)) {
                left.remove(&leaving);
                let after = even_out(&owners, &left).unwrap();
                assert!(is_even(&after, &left));
                assert_eq!(moves(&owners, &after), count(&owners, leaving), "{shards} shards, {leaving} leaves");
                owners = after;
            }
        }
    }

    #[test]
    fn no_even_assignment_needs_fewer_moves() {
        // All assignments of five shards to this many groups.
        let all = |groups: u16| {
            (0..groups.pow(5)).map(move |n| [0, 1, 2, 3, 4].map(|at| GroupId(n / groups.pow(at) % groups + 1)))
        };
        let even: Vec<_> = all(3).filter(|owners| is_even(owners, &groups(3))).collect();
        for owners in all(4) {
            let fewest = even.iter().map(|after| moves(&owners, after)).min();
            assert_eq!(even_out(&owners, &groups(3)).map(|after| moves(&owners, &after)), fewest, "{owners:?}");
        }
    }

    #[test]
    fn a_new_group_gets_shards_that_pay_each_other_and_noise_chooses_nothing() {
        let owners: Vec<GroupId> = (0..48).map(|shard| GroupId(shard / 16 + 1)).collect();
        let planned = even_out(&owners, &groups(4)).unwrap();
        let mut rng = drachma_protocol::rng::Rng::new(1);
        let mut traffic = |partner: fn(u16, u16) -> u16| {
            let mut shard = || rng.below(48) as u16;
            let pairs = (0..8_000).map(|_| (shard(), shard()));
            Traffic::Sampled(pairs.map(|(one, other)| (ShardId(one), ShardId(partner(one, other)))).collect())
        };
        let paired = traffic(|one, _| one ^ 8);
        let random = traffic(|_, other| other);
        let chosen = choose_by_traffic(&owners, planned.clone(), &paired);
        assert!(is_even(&chosen, &groups(4)) && moves(&owners, &chosen) == moves(&owners, &planned));
        assert!(paired.load(&planned).across() > 0.4 && paired.load(&chosen).across() == 0.0);
        assert_eq!(choose_by_traffic(&owners, planned.clone(), &random), planned);
    }

    #[test]
    fn shards_need_a_group() {
        assert_eq!(even_out(&[GroupId(1)], &groups(0)), None);
    }
}
