//! Finds dead nodes and failing disks, and a spare for one of them.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::rules::check_zones;
use super::{Action, Observer, Proposal, Situation, rough};
use crate::ids::NodeId;
use crate::message::load::{DeadNode, Outlook};
use crate::placement::cluster::{ClusterMap, GroupFact};
use crate::placement::policy::Setting;
use crate::planted::{Bug, planted};

/// The nodes that a group relies on.
fn members(fact: &GroupFact) -> impl Iterator<Item = NodeId> + use<'_> {
    fact.voters.iter().chain(&fact.read_only).copied()
}

fn groups_of(map: &ClusterMap, node: NodeId) -> impl Iterator<Item = &GroupFact> {
    map.open_groups().filter(move |fact| members(fact).any(|member| member == node))
}

/// Lists the dead nodes, the failing ones and the free spares in `outlook`, and proposes the next replacement.
pub(super) fn propose(observer: &Observer, situation: &Situation<'_>, outlook: &mut Outlook) -> Option<Proposal> {
    let Situation { now, map, policy, .. } = *situation;
    let is_free = |node: &NodeId| is_fit(observer, *node, situation) && !map.open_groups().any(|it| it.has(*node));
    outlook.spares = situation.spares.iter().copied().filter(is_free).collect();
    // A node that was replaced, but is not removed from the cluster yet, is no sign of an outage.
    let in_use: BTreeSet<NodeId> = map.open_groups().flat_map(members).collect();
    let silent: Vec<NodeId> = in_use.iter().copied().filter(|node| observer.is_silent(*node, situation)).collect();
    let is_outage = silent.len() > (in_use.len() / 10).max(1);
    let dead_after = policy.span(Setting::DeadAfter);
    let mut proposal = None;
    let all_dead: Vec<NodeId> = silent.iter().copied().filter(|node| is_dead(observer, *node, situation)).collect();
    let is_failing = |node: &&NodeId| {
        observer.is_failing(**node) && !all_dead.contains(node) && !situation.maintenance.contains(node)
    };
    // Dead nodes come first, because a failing one still votes.
    for &dead in all_dead.iter().chain(in_use.iter().filter(is_failing)) {
        let spare = match () {
            () if situation.replaced.get(&dead) == Some(&true) => Err("its event is paused".to_owned()),
            () if situation.replaced.contains_key(&dead) => Ok(None),
            () if !policy.repairs() => Err("repair is off".to_owned()),
            () if is_outage => {
                Err(format!("{} of {} nodes are silent, which looks like an outage", silent.len(), in_use.len()))
            }
            () => choose_spare(observer, dead, &outlook.spares, situation).map(Some),
        };
        // After a repair that failed or was cancelled, the next one would only fail again.
        let has_waited =
            observer.node(dead).and_then(|it| it.was_replaced).is_none_or(|at| now.since(at) >= dead_after);
        let is_next = proposal.is_none() && has_waited && situation.replaced.values().all(|is_paused| *is_paused);
        let (list, cause) = if all_dead.contains(&dead) {
            (&mut outlook.dead, format!("silent for {}", rough(observer.silence(dead, now))))
        } else {
            (&mut outlook.failing, "has a failing disk".to_owned())
        };
        if let (Ok(Some(spare)), true) = (&spare, is_next) {
            let reason = format!("{dead} {cause}; spare {spare}");
            proposal = Some(Proposal { action: Action::Replace { dead, spare: *spare }, reason });
        }
        list.push(DeadNode { node: dead, obstacle: spare.err() });
    }
    proposal
}

/// Whether a spare may take replicas.
fn is_fit(observer: &Observer, node: NodeId, situation: &Situation<'_>) -> bool {
    observer.is_steady(node, situation) && !observer.is_failing(node)
}

/// Whether the placer, and each of the node's groups that has a leader, have not heard it for `dead_after` (hazard P13).
fn is_dead(observer: &Observer, node: NodeId, situation: &Situation<'_>) -> bool {
    let Situation { now, map, policy, .. } = *situation;
    let dead_after = policy.span(Setting::DeadAfter);
    let mut leaders = groups_of(map, node).filter_map(|fact| observer.group(fact.group, situation));
    let has_waited = |since| planted!(Bug::SilenceInherited => true, else now.since(since) >= dead_after);
    !situation.maintenance.contains(&node)
        && observer.silence(node, now) >= dead_after
        && leaders.all(|state| state.silent.get(&node).copied().is_some_and(has_waited))
}

/// The spare that fits all groups of a dead node: preferably one that has replaced it in others already, then one in its zone, then
/// the one with the most free disk space.
fn choose_spare(
    observer: &Observer,
    dead: NodeId,
    spares: &[NodeId],
    situation: &Situation<'_>,
) -> Result<NodeId, String> {
    let map = situation.map;
    if let Some(fact) = groups_of(map, dead).find(|fact| observer.group(fact.group, situation).is_none()) {
        return Err(format!("{} has no leader", fact.group));
    }
    let full = groups_of(map, dead).filter(|fact| !fact.witnesses.contains(&dead));
    let bytes = full.map(|fact| observer.bytes(fact.group)).fold(0, u64::saturating_add);
    let check = |spare: NodeId| {
        for fact in groups_of(map, dead) {
            if observer.node(spare).is_some_and(|state| state.known_level < fact.level) {
                return Err(format!("spare {spare} runs a version that is too old for {}", fact.group));
            }
            let after: Vec<NodeId> = fact.voters.iter().map(|node| if *node == dead { spare } else { *node }).collect();
            check_zones(map, fact.group, &fact.voters, &after).map_err(|why| format!("with spare {spare}, {why}"))?;
        }
        observer.check_copy(&[spare], bytes, situation).map(|()| spare)
    };
    let may_continue = |spare: &NodeId| {
        situation.unfinished.contains(&(dead, *spare))
            && is_fit(observer, *spare, situation)
            && !groups_of(map, dead).any(|fact| fact.has(*spare))
    };
    let mut spares: Vec<_> =
        situation.spares.iter().copied().filter(|it| spares.contains(it) || may_continue(it)).collect();
    let free = |spare: &NodeId| observer.disk(*spare).map(|disk| disk.free);
    spares.sort_by_key(|spare| (!may_continue(spare), map.zone(*spare) != map.zone(dead), Reverse(free(spare))));
    let none = if situation.spares.is_empty() {
        "there is no spare".to_owned()
    } else {
        format!("no spare is free, and has been up for {}", rough(situation.policy.span(Setting::UpFor)))
    };
    spares.into_iter().map(check).reduce(|first, next| first.or_else(|why| next.or(Err(why)))).unwrap_or(Err(none))
}
