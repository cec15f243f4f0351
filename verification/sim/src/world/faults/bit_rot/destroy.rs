//! Destroys every copy of one unit: a page of rows, a chosen entry, or all snapshots of a group.
//!
//! The group may stop, but every answer must still be right, and it must report exactly that unit as lost. Once the
//! faults have ended and the loss is reported, the simulator restores the bytes and restarts the nodes. The cluster
//! must then recover completely, so that the final checks can verify all answers that were given in between.

use std::ops::Range;

use drachma_protocol::ids::{GroupId, NodeId, Slot};
use drachma_protocol::message::damage::Hole;
use drachma_protocol::rng::Rng;

use super::targets::{self, Target};
use super::{BitRot, budget, hosts, trace_fault};
use crate::coverage::CoverageKind;
use crate::disk::Crash;
use crate::disk::device::File;
use crate::disk::faults::{DiskFault, FaultEffect, FaultTarget, PossibleLoss, VoteRisk};
use crate::draw::{between, pick};
use crate::faults::DamageSite;
use crate::node::Node;
use crate::trace_event::{FaultStage, TraceEvent};
use crate::world::cluster::Cluster;
use crate::world::cluster::memberships::Membership;
use crate::world::cluster::nodes::Nodes;
use crate::world::context::Context;
use crate::world::faults::damage::{self, RESTART_DELAY};

/// A unit without a good copy.
#[derive(Debug)]
pub(crate) struct DestroyedUnit {
    pub(crate) group: GroupId,
    pub(crate) site: DamageSite,
    /// A row or slot that is lost on all replicas; nothing for the snapshots.
    position: Option<u64>,
    /// The rows or slots that may be lost with it.
    extent: Range<u64>,
    /// The node index and the id of each disk fault.
    faults: Vec<(usize, u64)>,
}

/// The bytes to invert: node index, file and offset.
pub(crate) type Flips = Vec<(usize, Target, usize)>;

/// Destroys a unit when it is time, and brings it back when its loss was reported.
pub(crate) fn on_turn(ctx: &mut Context<'_>, cluster: &mut Cluster, bit_rot: &mut BitRot) {
    if bit_rot.destroys_at.is_some_and(|at| at <= ctx.now) && !ctx.healed {
        let rng = &mut bit_rot.rng.fork();
        return destroy(ctx, cluster, bit_rot, rng);
    }
    let Some(destroyed) = &bit_rot.destroyed else { return };
    // A replica may still have had the unit in memory.
    let is_unrepaired =
        |(node, id): &(usize, u64)| cluster.nodes[*node].disk_faults().iter().any(|(_, fault)| fault.id == *id);
    let is_reported = ctx.healed
        && is_reported_lost(&cluster.nodes, destroyed)
        && unreplaced_snapshot(&cluster.nodes, destroyed).is_none();
    if is_reported || !destroyed.faults.iter().all(is_unrepaired) {
        ctx.count(CoverageKind::BitRot, if is_reported { "loss reported" } else { "saved from memory" });
        restore_unit(ctx, cluster, bit_rot);
    } else if ctx.healed
        && is_loss_unconfirmable(cluster, destroyed)
        && unreplaced_snapshot(&cluster.nodes, destroyed).is_none()
    {
        restore_unit(ctx, cluster, bit_rot);
    }
}

fn destroy(ctx: &mut Context<'_>, cluster: &mut Cluster, bit_rot: &mut BitRot, rng: &mut Rng) {
    let Some(group) = draw_undamaged_group(cluster, rng) else { return };
    let site = pick(rng, &[DamageSite::Rows, DamageSite::Rows, DamageSite::Log, DamageSite::Snapshots]);
    if !ctx.swarm.bit_rot.sites.contains(&site) {
        return;
    }
    let found = match site {
        DamageSite::Rows => draw_page(&cluster.nodes, group, rng).map(|(position, flips)| (Some(position), flips)),
        DamageSite::Log => draw_entry(cluster, group, rng).map(|(slot, flips)| (Some(slot.0), flips)),
        _ => all_snapshots(&cluster.nodes, group).map(|flips| (None, flips)),
    };
    let Some((position, flips)) = found else { return };
    let Some(faults) = apply_flips(ctx, cluster, bit_rot, group, &flips, u64::MAX) else { return };
    let around = faults.iter().filter_map(|(_, fault)| extent(fault, group));
    let around = around.reduce(|one, other| one.start.min(other.start)..one.end.max(other.end)).unwrap_or(0..0);
    let faults = faults.into_iter().map(|(node, fault)| (node, fault.id)).collect();
    let destroyed = DestroyedUnit { group, site, position, extent: around, faults };
    ctx.record(b"destroy", || {
        TraceEvent::Fault(FaultStage::Injected, format!("destroy every copy of some data: {destroyed:?}"))
    });
    bit_rot.destroys_at = None;
    bit_rot.destroyed = Some(destroyed);
    ctx.count(CoverageKind::BitRot, "seeds with a destroyed unit");
    // A running replica has its state in memory.
    if site != DamageSite::Rows {
        for node in hosts(&cluster.nodes, group) {
            cluster.crash(ctx, node, Crash::Kill, RESTART_DELAY);
        }
    }
}

/// Draws a data group whose members are not changing. Returns it unless a replica is damaged.
pub(crate) fn draw_undamaged_group(cluster: &Cluster, rng: &mut Rng) -> Option<GroupId> {
    let groups: Vec<_> =
        cluster.memberships.data_groups().filter(|membership| membership.is_steady()).map(Membership::id).collect();
    let group = (!groups.is_empty()).then(|| pick(rng, &groups))?;
    let is_bad = |node: &usize| damage::has_damaged_group(cluster, *node) || cluster.nodes[*node].damaged;
    (!hosts(&cluster.nodes, group).iter().any(is_bad) && !budget::needs_peers(&cluster.nodes, group)).then_some(group)
}

/// Flips the bits, and returns each fault with its node. Undoes them all if they may cost a vote, the last copy of
/// another group's unit, or rows or slots of this group from `end` on.
pub(crate) fn apply_flips(
    ctx: &mut Context<'_>,
    cluster: &mut Cluster,
    bit_rot: &mut BitRot,
    group: GroupId,
    flips: &Flips,
    end: u64,
) -> Option<Vec<(usize, DiskFault)>> {
    let mut faults = Vec::new();
    for (node, target, at) in flips {
        let effect = FaultEffect::Bytes(*at, vec![!cluster.nodes[*node].disk.written(target.location)[*at]]);
        faults.push((*node, bit_rot.add_fault(&mut cluster.nodes, *node, target, effect)));
    }
    let is_spared = |other: &Membership| other.id() == group || budget::keeps_copies(ctx, cluster, other, None);
    let is_too_deep =
        |fault: &DiskFault| fault.risk > VoteRisk::None || extent(fault, group).is_some_and(|lost| lost.end > end);
    if faults.iter().any(|(_, fault)| is_too_deep(fault)) || !cluster.memberships.open_groups().all(is_spared) {
        for (node, fault) in faults {
            cluster.nodes[node].disk.remove_fault(fault.id);
        }
        return None;
    }
    for ((node, target, _), (_, fault)) in flips.iter().zip(&faults) {
        trace_fault(ctx, &cluster.nodes, *node, target, fault);
    }
    Some(faults)
}

/// The rows or slots of a group that a disk fault may destroy.
fn extent(fault: &DiskFault, group: GroupId) -> Option<Range<u64>> {
    match &fault.loss {
        PossibleLoss::Rows(_, _, rows, _) => Some(rows.clone()),
        PossibleLoss::Entries(all) => {
            all.iter().find(|(owner, _)| *owner == group).map(|(_, slots)| slots.start.0..slots.end.0)
        }
        PossibleLoss::State(_, slot) => Some(0..slot.0),
        PossibleLoss::Nothing | PossibleLoss::Promise | PossibleLoss::Node => None,
    }
}

fn full_replicas(nodes: &Nodes, group: GroupId) -> impl Iterator<Item = (usize, &Node)> {
    let is_full = move |host: &Node| host.disk.incarnation(group).is_some_and(|replica| !replica.is_witness());
    nodes.iter().enumerate().filter(move |(_, host)| is_full(host))
}

/// The first page of a batch that the snapshots of all full replicas link.
fn draw_page(nodes: &Nodes, group: GroupId, rng: &mut Rng) -> Option<(u64, Flips)> {
    let own = targets::at_site(full_replicas(nodes, group).next()?.1, group, DamageSite::Rows);
    let label = own.get(rng.below(own.len().max(1) as u64) as usize)?.label.as_ref()?;
    let log = label.log;
    let first = label.first?;
    let mut flips = Vec::new();
    for (node, host) in full_replicas(nodes, group) {
        let has_page =
            |target: &Target| target.label.as_ref().is_some_and(|label| (label.log, label.first) == (log, Some(first)));
        if !host.disk.links_rows(group, log, first) {
            return None;
        }
        flips.extend(
            targets::at_site(host, group, DamageSite::Rows)
                .into_iter()
                .filter(has_page)
                .map(|target| (node, target, 0)),
        );
    }
    Some((first, flips))
}

/// Every copy of an entry that all replicas know to be chosen, and that no snapshot has.
fn draw_entry(cluster: &Cluster, group: GroupId, rng: &mut Rng) -> Option<(Slot, Flips)> {
    let nodes = hosts(&cluster.nodes, group);
    let states = || nodes.iter().filter_map(|node| cluster.nodes[*node].disk.acknowledged(group));
    let from = states().map(|state| state.start).max()?;
    let until = states().map(|state| state.chosen).min()?;
    let slot = (from < until).then(|| Slot(between(rng, from.0, until.0 - 1)))?;
    Some((slot, find_entry_copies(cluster, group, slot, &nodes)?))
}

/// Every copy of a chosen entry in the logs of these nodes, if each has one.
pub(crate) fn find_entry_copies(cluster: &Cluster, group: GroupId, slot: Slot, nodes: &[usize]) -> Option<Flips> {
    let entry = cluster.chosen.get(&group)?.get(slot.0 as usize)?;
    let mut flips = Vec::new();
    for &node in nodes {
        let host = &cluster.nodes[node];
        let before = flips.len();
        for target in
            [DamageSite::Log, DamageSite::Tail].into_iter().flat_map(|site| targets::at_site(host, group, site))
        {
            let written = host.disk.written(target.location);
            let find = |part: &Range<usize>| {
                Some(part.start + written[part.clone()].windows(entry.len()).position(|bytes| bytes == entry)?)
            };
            flips.extend(target.parts.iter().filter_map(find).map(|at| (node, target.clone(), at)));
        }
        if flips.len() == before {
            return None;
        }
    }
    Some(flips)
}

/// The first chunk in both files of each snapshot, if no replica has its log from the beginning.
fn all_snapshots(nodes: &Nodes, group: GroupId) -> Option<Flips> {
    let has_begun_later =
        |node: &usize| nodes[*node].disk.acknowledged(group).is_some_and(|state| state.start > Slot(0));
    let mut flips = hosts(nodes, group).iter().all(has_begun_later).then(Vec::new)?;
    for (node, host) in full_replicas(nodes, group) {
        let targets = Some(targets::at_site(host, group, DamageSite::Snapshots)).filter(|files| files.len() == 2)?;
        for target in targets {
            // Part 0 is the header.
            let first_chunk = target.parts[1].start;
            flips.push((node, target, first_chunk));
        }
    }
    Some(flips)
}

/// Whether a hole that a replica of a group calls lost is a part of what was destroyed.
///
/// A replica only asks for the next entry to apply, and names its whole hole if no peer has it. Other damage may have
/// made the hole longer at either end.
pub(crate) fn covers(bit_rot: &BitRot, group: GroupId, hole: &Hole) -> bool {
    let is_within = |unit: &DestroyedUnit| {
        unit.position.is_none()
            || (unit.extent.contains(&hole.start) && (unit.site == DamageSite::Log || hole.end <= unit.extent.end))
            || (unit.site == DamageSite::Log && (hole.start..hole.end).contains(&unit.extent.start))
    };
    bit_rot.destroyed.as_ref().is_some_and(|unit| unit.group == group && is_within(unit))
}

fn is_reported_lost(nodes: &Nodes, destroyed: &DestroyedUnit) -> bool {
    let mut holes = nodes.iter().flat_map(|host| host.damage(destroyed.group).holes);
    holes.any(|hole| {
        hole.is_lost && destroyed.position.is_none_or(|position| (hole.start..hole.end).contains(&position))
    })
}

/// Whether a replica reports the destroyed row as a hole, but cannot know that it is lost.
///
/// A row is lost only if every full member has denied having it, because a silent one may have the last copy, and
/// Lost data sends the operator to a backup. A member that the healing has left dead or cut off never responds, so an
/// open hole is the right report. All other checks still apply: the hole must be reported, and the answers until now
/// and the recovery are checked as in any other run.
fn is_loss_unconfirmable(cluster: &Cluster, destroyed: &DestroyedUnit) -> bool {
    let (DamageSite::Rows, Some(row), Some(group)) =
        (destroyed.site, destroyed.position, cluster.memberships.get(destroyed.group))
    else {
        return false;
    };
    let fact = group.fact();
    let is_silent = |node: &NodeId| !fact.witnesses.contains(node) && !cluster.healthy.contains(node);
    let healthy = cluster.nodes.iter().filter(|host| cluster.healthy.contains(&host.id));
    let mut holes = healthy.flat_map(|host| host.damage(destroyed.group).holes);
    fact.voters.iter().chain(&fact.read_only).any(is_silent)
        && holes.any(|hole| !hole.is_covered && (hole.start..hole.end).contains(&row))
}

/// Finds a replica that keeps running with lost rows but has not replaced its damaged snapshot. A replica that is
/// blocked in the middle of an entry cannot take a snapshot, and is exempt.
fn unreplaced_snapshot(nodes: &Nodes, destroyed: &DestroyedUnit) -> Option<NodeId> {
    let group = destroyed.group;
    let is_idle = |host: &Node| {
        host.ledgers().any(|(of, ledger)| of == group && !ledger.is_busy() && !ledger.files().holes().is_empty())
    };
    let is_own = |location: &FaultTarget| match location {
        FaultTarget::File(File::Snapshot(owner, _) | File::Mirror(owner, _)) => *owner == group,
        _ => false,
    };
    let mut hosts =
        destroyed.faults.iter().map(|(node, _)| &nodes[*node]).filter(|_| destroyed.site == DamageSite::Rows);
    hosts
        .find(|host| is_idle(host) && host.disk_faults().iter().any(|(location, _)| is_own(location)))
        .map(|host| host.id)
}

/// The destroyed unit, which no replica has reported yet.
pub(crate) fn pending_work(nodes: &Nodes, bit_rot: &BitRot) -> Option<String> {
    let destroyed = bit_rot.destroyed.as_ref()?;
    if let Some(node) = unreplaced_snapshot(nodes, destroyed) {
        return Some(format!("{node} takes no snapshot since {destroyed:?}"));
    }
    let holes: Vec<_> = nodes.iter().flat_map(|host| host.damage(destroyed.group).holes).collect();
    Some(format!("no replica reports as lost {destroyed:?}, only {holes:?}"))
}

/// Brings the bytes back. The time for the recovery begins again.
fn restore_unit(ctx: &mut Context<'_>, cluster: &mut Cluster, bit_rot: &mut BitRot) {
    let Some(DestroyedUnit { group, faults, .. }) = bit_rot.destroyed.take() else { return };
    ctx.record(b"revive", || TraceEvent::Fault(FaultStage::Ended, format!("the destroyed data of {group} is back")));
    for (node, id) in faults {
        cluster.nodes[node].disk.remove_fault(id);
    }
    for node in hosts(&cluster.nodes, group) {
        cluster.crash(ctx, node, Crash::Kill, RESTART_DELAY);
    }
    ctx.grace = ctx.grace.max(ctx.now.saturating_sub(ctx.heals_at()));
}
