//! Takes every copy of a chosen entry but one, which its replica has accepted and does not know to be chosen (hazard D30).
//!
//! The [`budget`](super::budget) does not count such a copy, because it is only of use while the group keeps its leader: a newer one
//! might have chosen another entry. So a follower is stopped with an accepted entry, and as soon as the others have it as chosen, they
//! lose it and restart. The group must heal as from any other damage.

use drachma_protocol::ids::GroupId;
use drachma_protocol::wal::record::Recovered;
use drachma_protocol::wal::store::Store;

use super::super::World;
use super::super::damage::RETRY;
use super::{LOOK_EVERY, between_commits, destroy, hosts};
use crate::disk::Crash;

/// How long the follower stays down, in microseconds: for two turns.
const DOWN: u64 = 2 * LOOK_EVERY + RETRY;

/// Stops a follower, or strikes the peers of one that is down.
pub(super) fn on_turn(world: &mut World<'_>) {
    if !world.swarm.decay.leaves_last_copy || world.healed || world.newest.decay.has_destroyed() {
        return;
    }
    let rng = &mut world.newest.decay.rng.fork();
    let Some(group) = destroy::draw_whole_group(world, rng) else { return };
    let mut nodes = hosts(world, group);
    if nodes.len() < 3 || nodes.iter().any(|node| !world.nodes[*node].wounds().is_empty()) {
        return;
    }
    let may_hold = |node: &usize| {
        let host = &world.nodes[*node];
        let has_entry = |state: &Recovered| !state.incarnation.is_witness() && !state.tail.is_empty();
        let is_follower = world.leaders.get(&group) != Some(&host.id) && world.admits(group, host.id);
        is_follower && host.disk.acknowledged(group).is_some_and(has_entry)
    };
    let down = nodes.iter().copied().find(|node| !world.nodes[*node].is_up());
    match (down.filter(may_hold), nodes.iter().copied().find(may_hold)) {
        (Some(holder), _) => {
            nodes.retain(|node| *node != holder);
            strike(world, group, holder, &nodes);
        }
        (None, Some(follower)) if down.is_none() => world.crash(follower, Crash::Kill, DOWN),
        _ => {}
    }
}

/// Takes from the `others` the first entry that the `holder` has only accepted, if all have it as chosen under the holder's leader.
fn strike(world: &mut World<'_>, group: GroupId, holder: usize, others: &[usize]) {
    let Some(held) = world.nodes[holder].disk.acknowledged(group) else { return };
    let slot = held.chosen;
    let length = held.chosen.plus(held.tail.len());
    let ballot = held.accepted;
    let has_chosen = |state: &Recovered| {
        let is_same_leader = state.promise == ballot && state.leadership.is_some_and(|it| it.ballot == ballot);
        is_same_leader && (state.start..state.chosen).contains(&slot)
    };
    if !others.iter().all(|node| world.nodes[*node].disk.acknowledged(group).is_some_and(has_chosen)) {
        return;
    }
    // Damage after the summary would cost them their votes.
    for node in others {
        between_commits(world, *node, |disk| disk.with_store(Store::write_summary));
    }
    let Some(flips) = destroy::copies(world, group, slot, others) else { return };
    if destroy::flip(world, group, &flips, length.0).is_some() {
        // A running replica has its state in memory.
        for node in others {
            world.crash(*node, Crash::Kill, RETRY);
        }
    }
}
