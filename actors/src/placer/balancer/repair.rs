//! Finds dead nodes and failing disks, and a spare for one of them.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use drachma_protocol::ids::NodeId;
use drachma_protocol::message::load::{DeadNode, PlacementStatus};
use drachma_protocol::placement::cluster::{ClusterMap, GroupFact};
use drachma_protocol::placement::event::EventState;
use drachma_protocol::placement::policy::Setting;
use drachma_protocol::planted::planted;

use super::rules::check_zones;
use super::{BalancerAction, BalancerInput, BalancerProposal, LoadObserver, format_span};

/// The nodes that a group relies on.
fn members(fact: &GroupFact) -> impl Iterator<Item = NodeId> + use<'_> {
    fact.voters.iter().chain(&fact.read_only).copied()
}

fn groups_of(map: &ClusterMap, node: NodeId) -> impl Iterator<Item = &GroupFact> {
    map.open_groups().filter(move |fact| members(fact).any(|member| member == node))
}

/// Lists the dead nodes, the failing ones and the free spares in `status`, and proposes the next replacement.
pub(super) fn propose(
    observer: &LoadObserver,
    input: &BalancerInput<'_>,
    status: &mut PlacementStatus,
) -> Option<BalancerProposal> {
    let BalancerInput { now, map, policy, .. } = *input;
    let is_free =
        |node: &NodeId| is_eligible(observer, *node, input) && !map.open_groups().any(|group| group.has(*node));
    status.spares = input.spares.iter().copied().filter(is_free).collect();
    // A node that was replaced, but is not removed from the cluster yet, is no sign of an outage.
    let in_use: BTreeSet<NodeId> = map.open_groups().flat_map(members).collect();
    let silent: Vec<NodeId> = in_use.iter().copied().filter(|node| observer.is_silent(*node, input)).collect();
    let is_outage = silent.len() > (in_use.len() / 10).max(1);
    let dead_after = policy.span(Setting::DeadAfter);
    let mut proposal = None;
    let all_dead: Vec<NodeId> = silent.iter().copied().filter(|node| is_dead(observer, *node, input)).collect();
    let is_failing =
        |node: &&NodeId| observer.is_failing(**node) && !all_dead.contains(node) && !input.maintenance.contains(node);
    // Dead nodes come first, because a failing one still votes.
    for &dead in all_dead.iter().chain(in_use.iter().filter(is_failing)) {
        let spare = match input.replaced.get(&dead) {
            Some(EventState::Paused) => Err("its event is paused".to_owned()),
            Some(_) => Ok(None),
            None if !policy.repairs() => Err("repair is off".to_owned()),
            None if is_outage => {
                Err(format!("{} of {} nodes are silent, which looks like an outage", silent.len(), in_use.len()))
            }
            None => choose_spare(observer, dead, &status.spares, input).map(Some),
        };

        // After a repair that failed or was cancelled, wait for `dead_after`: an immediate retry would fail again.
        let has_waited =
            observer.node(dead).and_then(|state| state.was_replaced).is_none_or(|at| now.since(at) >= dead_after);
        let is_next =
            proposal.is_none() && has_waited && input.replaced.values().all(|state| *state == EventState::Paused);
        let (list, cause) = if all_dead.contains(&dead) {
            (&mut status.dead, format!("silent for {}", format_span(observer.silence(dead, now))))
        } else {
            (&mut status.failing, "has a failing disk".to_owned())
        };
        if is_next && let Ok(Some(spare)) = &spare {
            assert!(
                groups_of(map, dead).all(|fact| !fact.has(*spare)),
                "the spare is already in a group that it joins"
            );
            let reason = format!("{dead} {cause}; spare {spare}");
            proposal = Some(BalancerProposal { action: BalancerAction::Replace { dead, spare: *spare }, reason });
        }
        list.push(DeadNode { node: dead, obstacle: spare.err() });
    }
    proposal
}

/// Whether a spare may take replicas.
fn is_eligible(observer: &LoadObserver, node: NodeId, input: &BalancerInput<'_>) -> bool {
    observer.is_stable(node, input) && !observer.is_failing(node)
}

/// Whether the placer, and each of the node's groups that has a leader, have not heard it for `dead_after`.
fn is_dead(observer: &LoadObserver, node: NodeId, input: &BalancerInput<'_>) -> bool {
    let BalancerInput { now, map, policy, .. } = *input;
    let dead_after = policy.span(Setting::DeadAfter);
    let mut leaders = groups_of(map, node).filter_map(|fact| observer.group(fact.group, input));
    let has_waited = |since| planted!(Bug::SilenceInherited => true, else now.since(since) >= dead_after);
    !input.maintenance.contains(&node)
        && observer.silence(node, now) >= dead_after
        && leaders.all(|state| state.silent.get(&node).copied().is_some_and(has_waited))
}

/// The spare that fits all groups of a dead node: preferably one that has replaced it in others already, then one in
/// its zone, then the one with the most free disk space.
fn choose_spare(
    observer: &LoadObserver,
    dead: NodeId,
    spares: &[NodeId],
    input: &BalancerInput<'_>,
) -> Result<NodeId, String> {
    let map = input.map;
    if let Some(fact) = groups_of(map, dead).find(|fact| observer.group(fact.group, input).is_none()) {
        return Err(format!("{} has no leader", fact.group));
    }
    let full = groups_of(map, dead).filter(|fact| !fact.witnesses.contains(&dead));
    let bytes = full.map(|fact| observer.bytes(fact.group)).fold(0, u64::saturating_add);
    let check = |spare: NodeId| {
        for fact in groups_of(map, dead) {
            if observer.node(spare).is_some_and(|state| state.supported_format < fact.format_version) {
                return Err(format!("spare {spare} runs a version that is too old for {}", fact.group));
            }
            let after: Vec<NodeId> = fact.voters.iter().map(|node| if *node == dead { spare } else { *node }).collect();
            check_zones(map, fact.group, &fact.voters, &after).map_err(|why| format!("with spare {spare}, {why}"))?;
        }
        observer.check_copy(&[spare], bytes, input).map(|()| spare)
    };
    let may_continue = |spare: &NodeId| {
        input.unfinished.contains(&(dead, *spare))
            && is_eligible(observer, *spare, input)
            && !groups_of(map, dead).any(|fact| fact.has(*spare))
    };
    let mut spares: Vec<_> =
        input.spares.iter().copied().filter(|spare| spares.contains(spare) || may_continue(spare)).collect();
    let free = |spare: &NodeId| observer.disk(*spare).map(|disk| disk.free);
    spares.sort_by_key(|spare| (!may_continue(spare), map.zone(*spare) != map.zone(dead), Reverse(free(spare))));
    let none = if input.spares.is_empty() {
        "there is no spare".to_owned()
    } else {
        format!("no spare is free, and has been up for {}", format_span(input.policy.span(Setting::UpFor)))
    };
    // Take the first spare that passes, or else report why the preferred one does not.
    spares.into_iter().map(check).reduce(|first, next| first.or_else(|why| next.or(Err(why)))).unwrap_or(Err(none))
}
