//! Tests the resharding planner, which moves accounts that trade with each other into the same group.

use drachma_protocol::ids::ShardId;
use drachma_protocol::placement::account_locations::MOVED_PER_SHARD_LIMIT;
use drachma_protocol::placement::layout::Layout;
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::rng::Rng;

use super::*;

/// Twelve shards by hash, in three groups.
fn cluster() -> CurrentPlacement {
    CurrentPlacement::new(ShardMap::new(Layout::hash(12), (0..12).map(|shard| GroupId(shard % 3 + 1)).collect()))
}

/// Transfers within communities of `size` consecutive accounts; `hub` percent of them go to one further account
/// instead.
fn traffic(seed: u64, count: usize, (accounts, size): (u64, u64), hub: u64) -> TrafficSample {
    let mut rng = Rng::new(seed);
    let mut sample = TrafficSample::default();
    for _ in 0..count {
        let debit = rng.below(accounts);
        let credit =
            if rng.chance(hub) { accounts } else { debit / size * size + (debit + 1 + rng.below(size - 1)) % size };
        sample.push([debit, credit].map(|id| AccountId(id.into())));
    }
    sample
}

/// The placement after the proposed moves.
fn after(proposal: &ReshardProposal, mut present: CurrentPlacement) -> CurrentPlacement {
    present.hosts.extend(proposal.moves.iter().map(|(planned, _)| (planned.account, planned.host.unwrap())));
    present
}

/// The accounts that are in a group, in order of id. Call it before any account has moved.
fn born_in(present: &CurrentPlacement, group: u16) -> impl Iterator<Item = AccountId> {
    (1..).map(AccountId).filter(move |account| present.group_of(*account) == Some(GroupId(group)))
}

#[test]
fn communities_come_together_and_a_second_plan_has_nothing_to_do() {
    let present = cluster();
    let sample = traffic(1, 9000, (600, 10), 0);
    let proposal = from_history(&sample, &present, usize::MAX);
    let fresh = ReshardEffect::of(&proposal.moves, &traffic(2, 3000, (600, 10), 0), &present);
    assert!(fresh.share_now() > 0.6 && fresh.across_after == 0 && fresh.busiest < 1.15, "{fresh:?}");
    assert!(proposal.moves.len() < 360, "two thirds would move if the present groups did not count");
    for (planned, _) in &proposal.moves {
        assert_eq!(
            (present.group_of(planned.account), planned.host.map(|host| present.map.owner(host))),
            (Some(planned.from), Some(planned.to))
        );
    }
    assert_eq!(from_history(&sample, &present, usize::MAX), proposal);
    assert_eq!(for_workload(&sample, &after(&proposal, present), usize::MAX).moves, []);
}

#[test]
fn a_few_communities_stay_whole_although_each_is_a_third_of_a_group() {
    let present = cluster();
    let mut sample = TrafficSample::default();
    let [one, two, three] = [1, 2, 3].map(|group| born_in(&present, group).take(9).collect::<Vec<_>>());
    for at in (0..9).cycle().take(90) {
        for pair in [[one[at], two[at]], [two[at], three[at]], [three[at], one[at]]] {
            sample.push(pair);
        }
    }
    let ReshardProposal { moves, effect } = for_workload(&sample, &present, usize::MAX);
    assert_eq!((moves.len(), effect.across_now, effect.across_after), (18, 270, 0));
}

#[test]
fn a_plan_that_only_fits_the_noise_of_its_sample_is_not_proposed() {
    let present = cluster();
    let sample = traffic(1, 6000, (1000, 1000), 0);
    let fitted = for_workload(&sample, &present, usize::MAX);
    let fresh = ReshardEffect::of(&fitted.moves, &traffic(2, 6000, (1000, 1000), 0), &present);
    assert!(fitted.effect.share_after() < 0.5 && fresh.share_after() > 0.63, "{:?} {fresh:?}", fitted.effect);
    let validated = from_history(&sample, &present, usize::MAX);
    assert!(validated.moves.is_empty() && validated.effect.share_after() > 0.62, "{:?}", validated.effect);
    // In a tiny sample, a plan can reduce the share of cross-group transactions by five percentage points through luck
    // alone.
    for seed in 0..100 {
        assert_eq!(from_history(&traffic(seed, 60, (12, 12), 0), &present, usize::MAX).moves, [], "seed {seed}");
    }
}

#[test]
fn a_plan_that_is_cut_short_overloads_no_group() {
    let present = cluster();
    let sample = traffic(1, 6000, (900, 10), 30);
    let busiest_now = ReshardEffect::of(&[], &sample, &present).busiest;
    let mut share = 1.0;
    for limit in [20, 100, 300] {
        let ReshardProposal { moves, effect } = for_workload(&sample, &present, limit);
        assert!((limit / 2..=limit).contains(&moves.len()) && effect.share_after() < share, "{limit}: {effect:?}");
        assert!(effect.busiest <= busiest_now.max(1.1), "{limit}: {effect:?}, {busiest_now}");
        share = effect.share_after();
    }
}

#[test]
fn keys_stay_and_attract_their_accounts() {
    let present = cluster();
    let mut sample = TrafficSample::default();
    // The keys of s0 are in g1, and those of s1 in g2. Each trades with an account of the other group.
    let [one, two, three] = [1, 2, 3].map(|group| born_in(&present, group).next().unwrap());
    for (shard, account) in [(0, two), (1, one), (2, three)].repeat(5) {
        sample.push([ShardMap::reserved(ShardId(shard)), account]);
    }
    let moves = for_workload(&sample, &present, usize::MAX).moves;
    let targets: BTreeMap<AccountId, u16> = moves.iter().map(|(planned, _)| (planned.account, planned.to.0)).collect();
    assert_eq!(targets, BTreeMap::from([(one, 2), (two, 1)]));
}

#[test]
fn an_account_goes_to_its_birth_shard_or_to_its_partners_shard_while_that_has_room() {
    let mut present = cluster();
    let near: Vec<_> = born_in(&present, 1).take(2).collect();
    let far: Vec<_> = born_in(&present, 2).take(2).collect();
    let accounts = [near[0], near[1], far[0], far[1]];
    present.hosts.insert(near[1], ShardId(1));
    let link = |vertex, index| Link { vertex, index, weight: 2 };
    let edges = [(0, 1), (0, 2), (2, 3)].into_iter().flat_map(|(a, b)| [link(a, b), link(b, a)]).collect();
    let graph = Graph {
        loads: vec![1; 4],
        edges: AdjacencyLists::new(4, edges),
        affinities: AdjacencyLists::new(4, Vec::new()),
    };
    let hosts = |present: &CurrentPlacement| hosts::choose(&graph, &accounts, &[GroupId(1); 4], present);
    let [first, second] = [near[0], near[1]].map(|account| present.map.shard_of(account));
    assert_eq!(hosts(&present), [first, second, first, first]);

    // Leave space for only one more moved account. An account that returns to its birth shard needs none.
    for tally in &mut present.map.moved_accounts {
        tally.count = MOVED_PER_SHARD_LIMIT as u32;
    }
    present.map.moved_accounts[usize::from(first.unwrap().0)].count -= 1;
    assert_eq!(hosts(&present), [first, second, first, None]);
}

#[test]
fn samples_without_anything_to_move_give_no_plan() {
    let mut sample = TrafficSample::default();
    let single = CurrentPlacement::new(ShardMap::new(Layout::hash(2), vec![GroupId(1); 2]));
    assert_eq!(from_history(&sample, &cluster(), usize::MAX).moves, []);
    sample.push([]);
    sample.push([AccountId(1); 2]);
    assert_eq!((sample.len(), for_workload(&sample, &cluster(), usize::MAX).moves), (1, Vec::new()));
    assert_eq!(for_workload(&traffic(1, 100, (20, 10), 0), &single, usize::MAX).moves, []);
    assert_eq!(for_workload(&traffic(1, 100, (20, 10), 0), &cluster(), 0).moves, []);
}

#[test]
fn a_name_moves_with_its_home_only_if_that_is_a_party() {
    let home = |name: &str| cluster().map.layout.home_of(&name.parse().unwrap());
    let mut sample = TrafficSample::default();
    for name in ["a@~1", "b@~3"] {
        sample.push([home(name), AccountId(1), AccountId(2)]);
    }
    assert_eq!(sample.accounts, [AccountId(1), AccountId(2), home("b@~3"), AccountId(1), AccountId(2)]);
}
