//! An operator who replaces lost disks and has the new ones admitted.
//!
//! Until its group has admitted it, a new disk counts for nothing, and the node stays damaged. It is as good as any
//! other once every majority of the voters has a replica that knows of the admission, which is when a leader tells the
//! operator. So another disk may be damaged then.
//!
//! The operator makes mistakes. One is to replace a good disk, and to put it back when the new one is about to be
//! admitted, or has been. The old disk has everything that it ever acknowledged, but it belongs to a group only until
//! that group has replaced it. Such a node counts as damaged until it has a new disk again.
//!
//! The other is to restore an old copy of a disk. The node has then forgotten everything accepted and promised since,
//! and its groups must notice. It counts as damaged until they have removed it and admitted it again. A rollback is
//! only detectable if another node remembers a later acknowledgement, so a copy is restored only if every other member
//! has stored one. No other node may be removed.

use std::collections::BTreeMap;

use drachma_protocol::ids::{Ballot, DirectoryId, GroupId, NodeId, ReplicaId, Slot};
use drachma_protocol::log::record::RecoveredLog;
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::client::{Call, Request};
use drachma_protocol::message::operator::{OperatorCall, ReplaceDiskCall};
use drachma_protocol::model::{Member, Members};

use super::MAINTENANCE_CLIENT;
use crate::checkers::ViolationClass;
use crate::coverage::CoverageKind;
use crate::disk::{Crash, Disk};
use crate::draw::{exponential, pick};
use crate::faults::TrapPoint;
use crate::node::Node;
use crate::trace_event::TraceEvent;
use crate::world::cluster::Cluster;
use crate::world::cluster::memberships::Membership;
use crate::world::cluster::nodes::Nodes;
use crate::world::context::Context;
use crate::world::events::Event;
use crate::world::faults::damage::{self, RESTART_DELAY};
use crate::world::runtime::maps::ClusterMaps;

/// How long a node that has applied the admission of a new disk stays down, so that no other node knows of it: mean in
/// microseconds.
const MEAN_DOWNTIME: u64 = 1_000_000;

/// The operator checks the disks and repairs one.
pub(crate) fn on_turn(ctx: &mut Context<'_>, cluster: &mut Cluster, maps: &mut ClusterMaps) {
    let Some(mean) = ctx.swarm.repairs.filter(|_| !ctx.healed) else { return };
    let pause = 1 + exponential(&mut ctx.rng, mean);
    ctx.schedule_in(pause, Event::Repair);
    for node in 0..cluster.nodes.len() {
        clear_damage_if_readmitted(ctx, cluster, node);
    }
    let mut broken: Vec<usize> = (0..cluster.nodes.len()).filter(|node| cluster.nodes[*node].damaged).collect();
    broken.retain(|node| cluster.nodes[*node].lost || cluster.nodes[*node].is_up());
    if broken.is_empty() {
        // A script defines its faults itself.
        if !ctx.is_scripted {
            make_a_mistake(ctx, cluster, maps);
        }
        return;
    }
    let node = pick(&mut ctx.rng, &broken);
    if cluster.nodes[node].lost || cluster.nodes[node].runs_on_old_disk {
        cluster.crash(ctx, node, Crash::Kill, RESTART_DELAY);
        replace_disk(ctx, &mut cluster.nodes, maps, node);
        return;
    }
    let id = cluster.nodes[node].id;
    let unadmitted: Vec<GroupId> = cluster
        .memberships
        .open_groups()
        .filter(|membership| membership.voters().contains(&id) && !cluster.admits(membership.id(), id))
        .map(|membership| membership.id())
        .collect();
    if !unadmitted.is_empty() {
        let group = pick(&mut ctx.rng, &unadmitted);
        request_disk_replacement(ctx, cluster, id, group);
    }
}

/// Gives a node that is down a new, formatted disk and schedules its start; returns the old disk.
fn replace_disk(ctx: &mut Context<'_>, nodes: &mut Nodes, maps: &mut ClusterMaps, node: usize) -> (DirectoryId, Disk) {
    let map = maps.map_for_new_disk(ctx, nodes, nodes[node].id);
    let host = &mut nodes[node];
    let directory = DirectoryId(u128::from(host.rng.next_u64()) | 1 << 100);
    let disk = Disk::new(host.disk.cluster(), host.id, directory, &[], map);
    let old = (std::mem::replace(&mut host.directory, directory), std::mem::replace(&mut host.disk, disk));
    host.lost = false;
    host.has_latent_damage = false;
    host.runs_on_old_disk = false;
    host.spare = None;
    host.disk_copy = None;
    host.outdated = BTreeMap::new();
    let id = host.id;
    ctx.count(CoverageKind::Damage, "disk replaced");
    ctx.record(b"replaced", || TraceEvent::Node(id, "gets a new disk", String::new()));
    nodes.start_later(ctx, node);
    old
}

/// Makes a mistake now and then, if the groups of a node can tolerate it.
fn make_a_mistake(ctx: &mut Context<'_>, cluster: &mut Cluster, maps: &mut ClusterMaps) {
    let node = ctx.rng.below(cluster.nodes.len() as u64) as usize;
    if !ctx.rng.chance(20) || !cluster.nodes[node].is_up() || !damage::may_damage(ctx, cluster, node) {
        return;
    }
    match ctx.rng.below(3) {
        0 => replace_good_disk(ctx, cluster, maps, node),
        _ => copy_or_roll_back(ctx, cluster, maps, node),
    }
}

/// Restores an old copy of a disk, if there is one that the groups must notice; otherwise makes a copy.
fn copy_or_roll_back(ctx: &mut Context<'_>, cluster: &mut Cluster, maps: &ClusterMaps, node: usize) {
    let noticed = (0..cluster.nodes.len()).find_map(|node| Some((node, groups_that_must_notice(ctx, cluster, node)?)));
    let (node, outdated) = noticed.unwrap_or((node, BTreeMap::new()));
    cluster.crash(ctx, node, Crash::Kill, RESTART_DELAY);
    let host = &mut cluster.nodes[node];
    if host.is_up() || host.disk.is_maybe_truncated() || !host.disk_faults().is_empty() {
        return;
    }
    let id = host.id;
    if outdated.is_empty() {
        host.disk_copy = Some(host.disk.copy());
        return ctx.count(CoverageKind::Damage, "disk copied");
    }
    let Some(mut copy) = host.disk_copy.take() else { return };
    maps.prevent_second_bootstrap(&cluster.nodes, id, &mut copy.map);
    let host = &mut cluster.nodes[node];
    copy.share_faults(&host.disk);
    host.disk = copy;
    host.damaged = true;
    host.outdated = outdated;
    host.outdated_in_doubt.clear();
    ctx.count(CoverageKind::Damage, "old copy put back");
    ctx.record(b"copy", || TraceEvent::Node(id, "gets an old copy of its disk", String::new()));
}

/// The groups that must notice if a node is restored from the copy of its disk, with its replica id in the copy.
/// Nothing if there is none, or if some other member might not know that it had more.
fn groups_that_must_notice(ctx: &Context<'_>, cluster: &Cluster, node: usize) -> Option<BTreeMap<GroupId, ReplicaId>> {
    let host = &cluster.nodes[node];
    let copy = host.disk_copy.as_ref().filter(|_| {
        host.is_up() && damage::may_damage(ctx, cluster, node) && !damage::has_damaged_group(cluster, node)
    })?;
    let mut outdated = BTreeMap::new();
    // Members that were added since have never known it, and removed ones may not know that they are.
    let is_unchanged = |group: &Membership| {
        let version = copy.map.group(group.id()).map(|fact| fact.version);
        !group.is_closed && group.is_steady() && version == group.members.as_ref().map(|members| members.last)
    };
    if copy.hosted() != host.disk.hosted() || !cluster.groups_with(host.id).all(is_unchanged) {
        return None;
    }
    // The copy may have more than was acknowledged at its time. In an idle group, that may be all there is.
    let recovered = copy.copy().start().ok()?;
    for group in cluster.groups_with(host.id).map(Membership::id) {
        let now = host.disk.acknowledged(group)?;
        let then = recovered.get(&group)?;
        if (now.promise, log_progress(now)) == (then.promise, log_progress(then)) {
            continue;
        }
        let replica = cluster.replica_of(group, host.id)?;
        let knows = |other: &NodeId| {
            let known = cluster.nodes.index_of(*other).and_then(|other| cluster.nodes[other].disk.acknowledged(group));
            known.is_some_and(|known| {
                let mut rows = known.remembered.iter().filter(|row| row.replica == replica);
                log_progress(known) > log_progress(then)
                    && rows.any(|row| (row.ballot, row.length) > log_progress(then))
            })
        };
        if !cluster.memberships.voters(group).iter().filter(|other| **other != host.id).all(knows) {
            return None;
        }
        outdated.insert(group, replica);
    }
    Some(outdated).filter(|outdated| !outdated.is_empty())
}

/// A node has started with a possibly truncated log. Its group may then keep an old copy of a disk in two cases:
///
/// - The log is the copy's own. That replica itself says that it may have lost promises and entries, so a shorter log
///   contradicts nothing, and it vouches for no quorum until a leader has synchronised it.
/// - The intact voters are no majority, as when a write was torn before the rollback and shows only now. An election
///   then needs every voter's promise, and keeps them all. That is safe: a torn write was never acknowledged, so each
///   entry that the copy helped to choose is in another promise, and each ballot that it has forgotten is durable at
///   that ballot's candidate. Once synchronised, the copy lacks nothing.
///
/// The checks of safety apply in both cases. The planted bug `old-copy-votes` shows that other copies must be noticed.
pub(crate) fn on_start_in_doubt(cluster: &mut Cluster, started: usize, group: GroupId) {
    let voters = cluster.memberships.voters(group);
    let is_intact = |host: &Node| {
        !host.may_have_lost_votes() && host.disk.acknowledged(group).is_some_and(|log| !log.maybe_truncated)
    };
    let intact = cluster.nodes.iter().filter(|host| voters.contains(&host.id) && is_intact(host)).count();
    let needs_all_voters = 2 * intact <= voters.len();
    for node in 0..cluster.nodes.len() {
        let host = &mut cluster.nodes[node];
        if host.outdated.contains_key(&group) && (node == started || needs_all_voters) {
            host.outdated_in_doubt.push(group);
        }
    }
}

/// A node that runs on an old copy of its disk, and a group that has not noticed. [`on_start_in_doubt`] has the
/// exceptions.
pub(crate) fn unnoticed_rollback(cluster: &Cluster) -> Option<(NodeId, GroupId)> {
    for node in cluster.nodes.iter().filter(|node| cluster.healthy.contains(&node.id)) {
        for (group, replica) in &node.outdated {
            if cluster.replica_of(*group, node.id) == Some(*replica) && !node.outdated_in_doubt.contains(group) {
                return Some((node.id, *group));
            }
        }
    }
    None
}

fn replace_good_disk(ctx: &mut Context<'_>, cluster: &mut Cluster, maps: &mut ClusterMaps, node: usize) {
    ctx.count(CoverageKind::Damage, "good disk taken out");
    cluster.crash(ctx, node, Crash::Kill, RESTART_DELAY);
    cluster.nodes[node].damaged = true;
    let old = replace_disk(ctx, &mut cluster.nodes, maps, node);
    cluster.nodes[node].spare = Some(old);
}

/// Puts back a disk that was taken out of a node.
pub(crate) fn put_back(ctx: &mut Context<'_>, cluster: &mut Cluster, maps: &ClusterMaps, node: usize) {
    let is_tolerable = cluster.nodes[node].damaged || damage::may_damage(ctx, cluster, node);
    if ctx.healed || cluster.nodes[node].spare.is_none() || !is_tolerable {
        return;
    }
    cluster.crash(ctx, node, Crash::Kill, RESTART_DELAY);
    let host = &mut cluster.nodes[node];
    let Some((directory, mut disk)) = host.spare.take() else { return };
    maps.prevent_second_bootstrap(&cluster.nodes, cluster.nodes[node].id, &mut disk.map);
    let host = &mut cluster.nodes[node];
    host.directory = directory;
    host.disk = disk;
    host.damaged = true;
    host.has_latent_damage = false;
    host.lost = false;
    host.runs_on_old_disk = true;
    host.disk_copy = None;
    let id = host.id;
    ctx.count(CoverageKind::Damage, "old disk put back");
    ctx.record(b"put back", || TraceEvent::Node(id, "gets its old disk back", String::new()));
    cluster.nodes.start_later(ctx, node);
}

fn request_disk_replacement(ctx: &mut Context<'_>, cluster: &mut Cluster, node: NodeId, group: GroupId) {
    let nodes = cluster.memberships.voters(group);
    let known = cluster.leaders.get(&group).copied().filter(|_| ctx.rng.chance(90));
    let leader = known.unwrap_or_else(|| pick(&mut ctx.rng, &nodes));
    // Sometimes the operator names the wrong node.
    let node = if ctx.rng.chance(10) { pick(&mut ctx.rng, &ctx.swarm.shape.nodes()) } else { node };
    let call = Call::Operator(OperatorCall::ReplaceDisk(ReplaceDiskCall { node }));
    let correlation = ctx.rng.next_u64();
    cluster.transport.send_request(
        ctx,
        ctx.swarm.client_count + MAINTENANCE_CLIENT,
        leader,
        correlation,
        &Request { group, call },
    );
}

/// Checks that new members dismiss no node with a good disk.
pub(crate) fn check_dismissals(ctx: &mut Context<'_>, nodes: &Nodes, group: GroupId, members: &Members) {
    let is_good = |member: &&Member| nodes.iter().any(|node| node.id == member.node && !node.damaged);
    let dismissed = members.voters.iter().filter(|member| member.incarnation.is_vacant()).find(is_good);
    if let Some(Member { node, .. }) = dismissed {
        let text = format!("{group} has dismissed {node}, whose disk has all that it ever had");
        ctx.fail("members", ViolationClass::Safety, text);
    }
}

/// May put back a disk that a group has just replaced; the replica on node `first` is the first to know.
pub(crate) fn maybe_put_back(ctx: &mut Context<'_>, cluster: &mut Cluster, first: usize, group: GroupId) {
    let admitted =
        |node: &usize| cluster.nodes[*node].spare.is_some() && cluster.admits(group, cluster.nodes[*node].id);
    let Some(node) = (0..cluster.nodes.len()).find(admitted) else { return };
    match ctx.rng.below(4) {
        0 => ctx.schedule_at(ctx.now, Event::PutBackDisk { node }),
        1 => {
            let later = exponential(&mut ctx.rng, ctx.swarm.mean_length);
            ctx.schedule_in(later, Event::PutBackDisk { node });
        }
        // The other nodes do not know yet that the change is chosen, and will not for a while.
        2 => {
            let length = exponential(&mut ctx.rng, MEAN_DOWNTIME);
            cluster.traps.set(
                &cluster.nodes,
                Some(cluster.nodes[first].id),
                TrapPoint::Effects(1),
                0,
                Some(Crash::Kill),
                length,
            );
            ctx.schedule_at(ctx.now, Event::PutBackDisk { node });
        }
        _ => {}
    }
}

/// Checks whether a damaged node is a good member of all its groups again, or has none left.
pub(crate) fn clear_damage_if_readmitted(ctx: &mut Context<'_>, cluster: &mut Cluster, node: usize) {
    let host = &cluster.nodes[node];
    // An old disk may still be a member's while its replacement is in progress, so it must not be relied on.
    let id = host.id;
    let is_another = if host.outdated.is_empty() {
        host.has_replaced_disk()
    } else {
        host.outdated.iter().all(|(group, was)| cluster.replica_of(*group, id) != Some(*was))
    };
    if !host.damaged || !host.is_up() || host.has_latent_damage || host.runs_on_old_disk || !is_another {
        return;
    }
    let votes = |group: GroupId| {
        let mut role_slots = host.role_slots.iter().filter(|role_slot| role_slot.address.group == group);
        cluster.admits(group, id)
            && role_slots.all(|role_slot| role_slot.address.role != RoleKind::Replica || role_slot.role.may_vote())
    };
    if cluster.groups_with(id).all(|group| votes(group.id()) && group.knows_admission(id)) {
        cluster.nodes[node].damaged = false;
        cluster.nodes[node].outdated = BTreeMap::new();
        ctx.count(CoverageKind::Damage, "admitted again");
        ctx.record(b"admitted", || TraceEvent::Node(id, "is readmitted", String::new()));
    }
}

/// The progress of a log: the last ballot under which it accepted entries, and its length.
fn log_progress(state: &RecoveredLog) -> (Ballot, Slot) {
    (state.accepted, state.reached)
}
