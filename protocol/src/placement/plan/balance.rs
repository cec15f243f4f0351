//! Evens out the number of shards per group.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::ids::GroupId;

/// New owners for the shards, so that only `groups` have any, and their counts differ by at most one. No such assignment
/// changes fewer owners. Returns `None` if there is no group.
pub fn even_out(owners: &[GroupId], groups: &BTreeSet<GroupId>) -> Option<Vec<GroupId>> {
    let (share, extra) = (owners.len().checked_div(groups.len())?, owners.len() % groups.len());
    // The extra shards go to the fullest groups, which may have them already.
    let mut fullest: Vec<GroupId> = groups.iter().copied().collect();
    fullest.sort_by_cached_key(|group| Reverse(owners.iter().filter(|owner| *owner == group).count()));
    let quota = |(rank, group)| (group, share + usize::from(rank < extra));
    let mut room: BTreeMap<GroupId, usize> = fullest.into_iter().enumerate().map(quota).collect();
    let keep = |owner: &GroupId| {
        let room = room.get_mut(owner)?;
        *room = room.checked_sub(1)?;
        Some(*owner)
    };
    let kept: Vec<Option<GroupId>> = owners.iter().map(keep).collect();
    let mut free = room.into_iter().flat_map(|(group, room)| std::iter::repeat_n(group, room));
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
            && groups.iter().all(|it| allowed.contains(&count(owners, *it)))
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
    fn shards_need_a_group() {
        assert_eq!(even_out(&[GroupId(1)], &groups(0)), None);
    }
}
