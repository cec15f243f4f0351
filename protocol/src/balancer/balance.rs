//! Decides whether a leader or shards should move.
//!
//! Shards move if all of this holds:
//! 1. For a whole period, the busiest group was above `busy_above`, and its load above `skew_above` of the mean.
//! 2. [A few](SHARD_LIMITS) of its shards lower the load by [`LEAST_GAIN`], judged by the source's lowest and the targets'
//!    highest load of that period.
//! 3. All voters of these groups have been up for `up_for`, and the period began after the last event.
//! 4. These shards have [rested](crate::placement::policy::Rest).
//! 5. The targets' disks stay within `disk_limit`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::observer::GroupState;
use super::period::Period;
use super::relief::{Relief, SHARD_LIMITS, Target};
use super::{Action, Observer, Proposal, Situation, rough};
use crate::ids::{GroupId, NodeId, ShardId};
use crate::message::load::{GroupFigures, Outlook, ShardSize};
use crate::placement::cluster::GroupFact;
use crate::placement::policy::Setting;

/// The share by which a step must lower the load of the busiest group that it involves.
const LEAST_GAIN: f64 = 0.1;
/// The share of a group's operations from which one account is named as the reason that nothing helps.
const HOT_ACCOUNT: f64 = 0.3;

/// A data group with a whole period of reports.
type Measured<'a> = (&'a GroupFact, &'a GroupState);

/// The latest load of each data group that reports one.
pub(super) fn figures(observer: &Observer, situation: &Situation<'_>) -> Vec<GroupFigures> {
    let latest = |fact: &GroupFact| {
        let state = observer.group(fact.group, situation)?;
        Some((fact.group, state.leader, state.latest?))
    };
    let all: Vec<_> = situation.map.data_groups().filter_map(latest).collect();
    let mean = all.iter().map(|(.., (_, load))| load).sum::<f64>() / all.len() as f64;
    let figures = |(group, leader, (busy, load)): (GroupId, NodeId, (f64, f64))| {
        let of_mean = if mean > 0.0 { (100.0 * load / mean).round() as u64 } else { 100 };
        GroupFigures { group, leader, busy: busy as u8, load: load.round() as u64, of_mean }
    };
    all.into_iter().map(figures).collect()
}

/// The next step, if any. Notes an overloaded group in `outlook`, and why nothing helps it.
pub(super) fn propose(observer: &Observer, situation: &Situation<'_>, outlook: &mut Outlook) -> Option<Proposal> {
    let policy = situation.policy;
    let is_whole = |state: &&GroupState| state.period.covered() >= policy.span(Setting::SkewFor);
    let states = situation.map.data_groups().map(|fact| (fact, observer.group(fact.group, situation)));
    let groups: Vec<Measured<'_>> =
        states.map(|(fact, it)| Some((fact, it.filter(is_whole)?))).collect::<Option<_>>()?;
    let load = |(_, state): &Measured<'_>| state.period.mean(|it| it.load);
    let mean = groups.iter().map(load).sum::<f64>() / groups.len() as f64;
    let busiest = *groups.iter().max_by(|one, two| load(one).total_cmp(&load(two)))?;
    let source = busiest.0.group;
    let period = &busiest.1.period;
    let is_overloaded = period.lowest(|it| it.busy) >= policy.get(Setting::BusyAbove) as f64
        && period.lowest(|it| it.load) * 100.0 > mean * policy.get(Setting::SkewAbove) as f64;
    outlook.overloaded = is_overloaded.then_some(source);
    if situation.has_events {
        return None;
    }
    let leader = move_leader(observer, &groups, situation);
    if leader.is_some() || !is_overloaded {
        return leader;
    }
    let skew = format!("{source} is {:.0} % busy, {:.1} x mean", period.mean(|it| it.busy), load(&busiest) / mean);
    match move_shards(observer, busiest, &groups, situation) {
        Ok((moves, gain)) => Some(Proposal { action: Action::MoveShards(moves), reason: format!("{skew}; {gain}") }),
        Err(why) => {
            outlook.obstacle = Some(why);
            None
        }
    }
}

/// Why balancing leaves a group alone, if it does (hazard P12).
fn unrest(observer: &Observer, (fact, state): Measured<'_>, situation: &Situation<'_>) -> Option<String> {
    if !fact.joining.is_empty() {
        return Some(format!("the members of {} are changing", fact.group));
    }
    let is_unsteady = |node: &&NodeId| !observer.is_steady(**node, situation) || state.silent.contains_key(node);
    let node = fact.voters.iter().find(is_unsteady)?;
    Some(if situation.maintenance.contains(node) {
        format!("{node} of {} is in maintenance", fact.group)
    } else {
        format!("{node} of {} has not been up for {}", fact.group, rough(situation.policy.span(Setting::UpFor)))
    })
}

/// A transfer from a node that leads at least two groups more than the new leader. Each one lowers the sum of the squares of
/// these counts, so they end.
fn move_leader(observer: &Observer, groups: &[Measured<'_>], situation: &Situation<'_>) -> Option<Proposal> {
    let mut led: BTreeMap<NodeId, usize> = BTreeMap::new();
    for (_, state) in groups.iter() {
        *led.entry(state.leader).or_default() += 1;
    }
    let count = |node: NodeId| led.get(&node).copied().unwrap_or_default();
    let has_rested = |group: GroupId| {
        let rest = situation.policy.span(Setting::RestFor);
        situation.leader_moves.get(&group).is_none_or(|moved| situation.date >= *moved + rest)
    };
    let transfer = |(fact, state): &Measured<'_>| {
        let to =
            fact.voters.iter().copied().filter(|node| !fact.witnesses.contains(node)).min_by_key(|it| count(*it))?;
        let is_due = count(state.leader) >= count(to) + 2 && has_rested(fact.group);
        (is_due && unrest(observer, (fact, state), situation).is_none()).then_some((fact.group, state.leader, to))
    };
    let (group, from, to) =
        groups.iter().filter_map(transfer).min_by_key(|(_, from, to)| Reverse(count(*from) - count(*to)))?;
    let reason = format!("{from} leads {} groups, {to} leads {}", count(from), count(to));
    Some(Proposal { action: Action::MoveLeader(group, to), reason })
}

/// The moves that relieve the busiest group, and their expected result; or why there are none.
fn move_shards(
    observer: &Observer,
    (fact, state): Measured<'_>,
    groups: &[Measured<'_>],
    situation: &Situation<'_>,
) -> Result<(Vec<(ShardId, GroupId)>, String), String> {
    let source = fact.group;
    unrest(observer, (fact, state), situation).map_or(Ok(()), Err)?;
    let mut targets = Vec::new();
    let mut refusal = None;
    for (other, other_state) in groups.iter().copied().filter(|(other, _)| other.group != source) {
        let is_weaker = other.voters.len() < fact.voters.len();
        let weakness = is_weaker.then(|| format!("{} has fewer voters than {source}", other.group));
        match unrest(observer, (other, other_state), situation).or(weakness) {
            Some(why) => refusal = refusal.or(Some(why)),
            None => targets.push(Target { group: other.group, load: other_state.period.highest(|it| it.load) }),
        }
    }
    let check_disks = |target: GroupId, bytes: u64| {
        let nodes = situation.map.group(target).map(GroupFact::full_replicas).unwrap_or_default();
        observer.check_copy(&nodes, bytes, situation)
    };
    let has_room = |target: GroupId, bytes: u64| check_disks(target, bytes).is_ok();
    let has_rested = |shard: &ShardSize| {
        situation.rests.get(&shard.shard).is_none_or(|rest| situation.date >= rest.end(situation.policy))
    };
    let before = state.period.lowest(|it| it.load);
    let search = |shards: &[ShardSize], has_room: &dyn Fn(GroupId, u64) -> bool| {
        let within =
            |limit| Relief::search(&state.period, (source, shards), limit, &targets, situation.shards, has_room);
        let gains_enough = |relief: &Relief| !relief.moves.is_empty() && relief.highest <= before * (1.0 - LEAST_GAIN);
        SHARD_LIMITS.into_iter().map(within).find(gains_enough)
    };
    let rested: Vec<ShardSize> = state.shards.iter().copied().filter(has_rested).collect();
    if let Some(Relief { moves, highest, bytes }) = search(&rested, &has_room) {
        let busy = state.period.mean(|it| it.busy) * highest / before;
        return Ok((moves, format!("busiest afterwards {busy:.0} %; copies {}", size(bytes))));
    }
    let Some(unhindered) = search(&state.shards, &|_, _| true) else {
        return Err(hot_account(&state.period, source).or(refusal).unwrap_or_else(|| {
            let [.., most] = SHARD_LIMITS;
            let gain = LEAST_GAIN * 100.0;
            format!(
                "no {most} shards lower its load by {gain:.0} %; try `drachma shard balance` or `drachma reshard plan`"
            )
        }));
    };
    let full = unhindered.moves.iter().find_map(|(_, target)| check_disks(*target, unhindered.bytes).err());
    Err(full.unwrap_or_else(|| "the shards that would help have moved recently, and rest".to_owned()))
}

fn hot_account(period: &Period, group: GroupId) -> Option<String> {
    let (account, share) = period.hottest().filter(|(_, share)| *share >= HOT_ACCOUNT)?;
    Some(format!("account {account} is in {:.0} % of the operations of {group}, which no move divides", share * 100.0))
}

fn size(bytes: u64) -> String {
    let units = [(1 << 30, "GiB"), (1 << 20, "MiB")];
    let (size, unit) = units.into_iter().find(|(size, _)| bytes >= *size).unwrap_or((1 << 10, "KiB"));
    format!("{:.1} {unit}", bytes as f64 / size as f64)
}
