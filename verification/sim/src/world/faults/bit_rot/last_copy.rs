//! Destroys every copy of a chosen entry but one, which its replica has accepted and does not know to be chosen.
//!
//! The [`budget`](super::budget) does not count such a copy, because it is only of use while the group keeps its
//! leader: a newer one might have chosen another entry. So a follower is stopped with an accepted entry, and as soon as
//! the others have it as chosen, they lose it and restart. The group must heal as from any other damage.

use drachma_ledger::wal::store::WalStore;
use drachma_protocol::ids::GroupId;
use drachma_protocol::log::record::RecoveredLog;

use super::{BitRot, INSPECT_EVERY, between_commits, destroy, hosts};
use crate::disk::Crash;
use crate::world::cluster::Cluster;
use crate::world::context::Context;
use crate::world::faults::damage::RESTART_DELAY;

/// How long the follower stays down, in microseconds: for two turns.
const DOWNTIME: u64 = 2 * INSPECT_EVERY + RESTART_DELAY;

/// Stops a follower, or damages the logs of the peers of one that is down.
pub(crate) fn on_turn(ctx: &mut Context<'_>, cluster: &mut Cluster, bit_rot: &mut BitRot) {
    if !ctx.swarm.bit_rot.leaves_last_copy || ctx.healed || bit_rot.has_destroyed() {
        return;
    }
    let rng = &mut bit_rot.rng.fork();
    let Some(group) = destroy::draw_undamaged_group(cluster, rng) else { return };
    let mut nodes = hosts(&cluster.nodes, group);
    if nodes.len() < 3 || nodes.iter().any(|node| !cluster.nodes[*node].disk_faults().is_empty()) {
        return;
    }
    let may_hold = |node: &usize| {
        let host = &cluster.nodes[*node];
        let has_entry = |state: &RecoveredLog| !state.incarnation.is_witness() && !state.tail.is_empty();
        let is_follower = cluster.leaders.get(&group) != Some(&host.id) && cluster.admits(group, host.id);
        is_follower && host.disk.acknowledged(group).is_some_and(has_entry)
    };
    let down = nodes.iter().copied().find(|node| !cluster.nodes[*node].is_up());
    match (down.filter(may_hold), nodes.iter().copied().find(may_hold)) {
        (Some(holder), _) => {
            nodes.retain(|node| *node != holder);
            damage_other_copies(ctx, cluster, bit_rot, group, holder, &nodes);
        }
        (None, Some(follower)) if down.is_none() => cluster.crash(ctx, follower, Crash::Kill, DOWNTIME),
        _ => {}
    }
}

/// Takes from the `others` the first entry that the `holder` has only accepted, if all have it as chosen under the
/// holder's leader.
fn damage_other_copies(
    ctx: &mut Context<'_>,
    cluster: &mut Cluster,
    bit_rot: &mut BitRot,
    group: GroupId,
    holder: usize,
    others: &[usize],
) {
    let Some(held) = cluster.nodes[holder].disk.acknowledged(group) else { return };
    let slot = held.chosen;
    let length = held.chosen.plus(held.tail.len());
    let ballot = held.accepted;
    let has_chosen = |state: &RecoveredLog| {
        let is_same_leader =
            state.promise == ballot && state.leadership.is_some_and(|leadership| leadership.ballot == ballot);
        is_same_leader && (state.start..state.chosen).contains(&slot)
    };
    if !others.iter().all(|node| cluster.nodes[*node].disk.acknowledged(group).is_some_and(has_chosen)) {
        return;
    }
    // Damage after the summary would cost them their votes.
    for node in others {
        between_commits(ctx, cluster, *node, |disk| disk.with_store(WalStore::write_summary));
    }
    let Some(flips) = destroy::find_entry_copies(cluster, group, slot, others) else { return };
    if destroy::apply_flips(ctx, cluster, bit_rot, group, &flips, length.0).is_some() {
        // A running replica has its state in memory.
        for node in others {
            cluster.crash(ctx, *node, Crash::Kill, RESTART_DELAY);
        }
    }
}
