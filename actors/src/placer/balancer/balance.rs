//! Decides whether a leader or shards should move.
//!
//! Shards move if all of this holds:
//! 1. For a whole period, the busiest group was above `busy_above`, and its load above `skew_above` of the mean.
//! 2. Moving [a few](SHARD_LIMITS) of its shards lowers the load by [`MIN_GAIN`], assuming the source's lowest and
//!    the targets' highest load of that period.
//! 3. All voters of these groups have been up for `up_for`, and the period began after the last event.
//! 4. These shards have not [moved recently](drachma_protocol::placement::policy::Cooldown).
//! 5. The targets' disks stay within `disk_limit`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use drachma_protocol::ids::{GroupId, NodeId, ShardId};
use drachma_protocol::message::load::{GroupLoadStatus, PlacementStatus, ShardSize};
use drachma_protocol::placement::cluster::GroupFact;
use drachma_protocol::placement::policy::Setting;

use super::observer::{GroupState, Measurement};
use super::period::LoadPeriod;
use super::rebalance::{RebalancePlan, SHARD_LIMITS, Target};
use super::{BalancerAction, BalancerInput, BalancerProposal, LoadObserver, format_span};

/// The share by which a step must lower the load of the busiest group that it involves.
const MIN_GAIN: f64 = 0.1;
/// An account with at least this share of a group's operations is reported as the reason why no move helps.
const HOT_ACCOUNT_SHARE: f64 = 0.3;

/// A data group with a whole period of reports.
#[derive(Clone, Copy)]
struct MeasuredGroup<'a> {
    fact: &'a GroupFact,
    state: &'a GroupState,
}

/// The latest load of each data group that reports one.
pub(super) fn group_loads(observer: &LoadObserver, input: &BalancerInput<'_>) -> Vec<GroupLoadStatus> {
    let latest = |fact: &GroupFact| {
        let state = observer.group(fact.group, input)?;
        Some((fact.group, state.leader, state.latest?))
    };
    let all: Vec<_> = input.map.data_groups().filter_map(latest).collect();
    let mean = all.iter().map(|(.., latest)| latest.load).sum::<f64>() / all.len() as f64;
    let figures = |(group, leader, Measurement { busy, load })| {
        let of_mean = if mean > 0.0 { (100.0 * load / mean).round() as u64 } else { 100 };
        GroupLoadStatus { group, leader, busy: busy as u8, load: load.round() as u64, of_mean }
    };
    all.into_iter().map(figures).collect()
}

/// The next balancing step, if any. Records an overloaded group in `status`, with the reason if no move helps it.
pub(super) fn propose(
    observer: &LoadObserver,
    input: &BalancerInput<'_>,
    status: &mut PlacementStatus,
) -> Option<BalancerProposal> {
    let policy = input.policy;
    let has_full_period = |state: &&GroupState| state.period.covered() >= policy.span(Setting::SkewFor);
    let mut groups = Vec::new();
    for fact in input.map.data_groups() {
        groups.push(MeasuredGroup { fact, state: observer.group(fact.group, input).filter(has_full_period)? });
    }

    // Only a load that lasted for the whole period counts, so a spike moves nothing.
    let load = |group: &MeasuredGroup<'_>| group.state.period.mean(|slice| slice.load);
    let mean = groups.iter().map(load).sum::<f64>() / groups.len() as f64;
    let busiest = *groups.iter().max_by(|one, two| load(one).total_cmp(&load(two)))?;
    let source = busiest.fact.group;
    let period = &busiest.state.period;
    let is_overloaded = period.lowest(|slice| slice.busy) >= policy.get(Setting::BusyAbove) as f64
        && period.lowest(|slice| slice.load) * 100.0 > mean * policy.get(Setting::SkewAbove) as f64;
    status.overloaded = is_overloaded.then_some(source);
    if input.has_events {
        return None;
    }

    // Moving a leader copies no data, so it is tried first.
    let leader = move_leader(observer, &groups, input);
    if leader.is_some() || !is_overloaded {
        return leader;
    }
    let skew =
        format!("{source} is {:.0} % busy, {:.1} x mean", period.mean(|slice| slice.busy), load(&busiest) / mean);
    match move_shards(observer, busiest, &groups, input) {
        Ok((moves, gain)) => {
            Some(BalancerProposal { action: BalancerAction::MoveShards(moves), reason: format!("{skew}; {gain}") })
        }
        Err(reason) => {
            status.obstacle = Some(reason);
            None
        }
    }
}

/// Why a group is too unstable to take part in balancing, if it is.
fn instability(observer: &LoadObserver, group: MeasuredGroup<'_>, input: &BalancerInput<'_>) -> Option<String> {
    let MeasuredGroup { fact, state } = group;
    if !fact.joining.is_empty() {
        return Some(format!("the members of {} are changing", fact.group));
    }
    let is_unsteady = |node: &&NodeId| !observer.is_stable(**node, input) || state.silent.contains_key(node);
    let node = fact.voters.iter().find(is_unsteady)?;
    Some(if input.maintenance.contains(node) {
        format!("{node} of {} is in maintenance", fact.group)
    } else {
        format!("{node} of {} has not been up for {}", fact.group, format_span(input.policy.span(Setting::UpFor)))
    })
}

/// Proposes a handover from a node that leads at least two groups more than the new leader. Each handover
/// lowers the sum of the squares of these counts, so balancing converges. It never chooses a voter that is slow or
/// outside the preferred zones, from which the group would move its leader away again.
fn move_leader(
    observer: &LoadObserver,
    groups: &[MeasuredGroup<'_>],
    input: &BalancerInput<'_>,
) -> Option<BalancerProposal> {
    let mut led: BTreeMap<NodeId, usize> = BTreeMap::new();
    for group in groups {
        *led.entry(group.state.leader).or_default() += 1;
    }
    let count = |node: NodeId| led.get(&node).copied().unwrap_or_default();
    let has_rested = |group: GroupId| {
        let rest = input.policy.span(Setting::RestFor);
        input.leader_moves.get(&group).is_none_or(|moved| input.date >= *moved + rest)
    };
    let handover = |group: &MeasuredGroup<'_>| {
        let MeasuredGroup { fact, state } = *group;
        let to = fact
            .voters
            .iter()
            .copied()
            .filter(|node| !fact.witnesses.contains(node) && !state.avoided.contains(node))
            .min_by_key(|node| count(*node))?;
        let is_due = count(state.leader) >= count(to) + 2 && has_rested(fact.group);
        (is_due && instability(observer, *group, input).is_none()).then_some((fact.group, state.leader, to))
    };
    let (group, from, to) =
        groups.iter().filter_map(handover).min_by_key(|(_, from, to)| Reverse(count(*from) - count(*to)))?;
    assert_ne!(from, to, "a leader hands over to itself");
    let reason = format!("{from} leads {} groups, {to} leads {}", count(from), count(to));
    Some(BalancerProposal { action: BalancerAction::MoveLeader(group, to), reason })
}

/// The moves that relieve the busiest group, and their expected result; or why there are none.
fn move_shards(
    observer: &LoadObserver,
    busiest: MeasuredGroup<'_>,
    groups: &[MeasuredGroup<'_>],
    input: &BalancerInput<'_>,
) -> Result<(Vec<(ShardId, GroupId)>, String), String> {
    let MeasuredGroup { fact, state } = busiest;
    let source = fact.group;
    if let Some(reason) = instability(observer, busiest, input) {
        return Err(reason);
    }

    // A target must be stable, and have at least as many voters as the source.
    let mut targets = Vec::new();
    let mut refusal = None;
    for other in groups.iter().copied().filter(|other| other.fact.group != source) {
        let group = other.fact.group;
        let is_weaker = other.fact.voters.len() < fact.voters.len();
        let weakness = is_weaker.then(|| format!("{group} has fewer voters than {source}"));
        match instability(observer, other, input).or(weakness) {
            Some(why) => refusal = refusal.or(Some(why)),
            None => targets.push(Target { group, load: other.state.period.highest(|slice| slice.load) }),
        }
    }

    let check_disks = |target: GroupId, bytes: u64| {
        let nodes = input.map.group(target).map(GroupFact::full_replicas).unwrap_or_default();
        observer.check_copy(&nodes, bytes, input)
    };
    let has_space = |target: GroupId, bytes: u64| check_disks(target, bytes).is_ok();
    let has_cooled_down = |shard: &ShardSize| {
        input.cooldowns.get(&shard.shard).is_none_or(|cooldown| input.date >= cooldown.end(input.policy))
    };
    let before = state.period.lowest(|slice| slice.load);
    let search = |shards: &[ShardSize], has_space: &dyn Fn(GroupId, u64) -> bool| {
        let within =
            |limit| RebalancePlan::search(&state.period, source, shards, limit, &targets, input.shards, has_space);
        let gains_enough = |plan: &RebalancePlan| !plan.moves.is_empty() && plan.peak_load <= before * (1.0 - MIN_GAIN);
        SHARD_LIMITS.into_iter().map(within).find(gains_enough)
    };
    let movable: Vec<ShardSize> = state.shards.iter().copied().filter(has_cooled_down).collect();
    if let Some(RebalancePlan { moves, peak_load, bytes }) = search(&movable, &has_space) {
        let busy = state.period.mean(|slice| slice.busy) * peak_load / before;
        return Ok((moves, format!("busiest afterwards {busy:.0} %; copies {}", format_size(bytes))));
    }

    // Search again without the disk limits and cooldowns, to explain which constraint is in the way.
    let Some(unconstrained) = search(&state.shards, &|_, _| true) else {
        return Err(hot_account(&state.period, source).or(refusal).unwrap_or_else(|| {
            let [.., most] = SHARD_LIMITS;
            let gain = MIN_GAIN * 100.0;
            format!(
                "no {most} shards lower its load by {gain:.0} %; try `drachma shard balance` or `drachma reshard plan`"
            )
        }));
    };
    let full = unconstrained.moves.iter().find_map(|(_, target)| check_disks(*target, unconstrained.bytes).err());
    Err(full.unwrap_or_else(|| "the shards that would help have moved recently, and rest".to_owned()))
}

fn hot_account(period: &LoadPeriod, group: GroupId) -> Option<String> {
    let (account, share) = period.hottest().filter(|(_, share)| *share >= HOT_ACCOUNT_SHARE)?;
    Some(format!("account {account} is in {:.0} % of the operations of {group}, which no move divides", share * 100.0))
}

fn format_size(bytes: u64) -> String {
    let units = [(1 << 30, "GiB"), (1 << 20, "MiB")];
    let (size, unit) = units.into_iter().find(|(size, _)| bytes >= *size).unwrap_or((1 << 10, "KiB"));
    format!("{:.1} {unit}", bytes as f64 / size as f64)
}
