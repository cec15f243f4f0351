//! Damage that may cost a node its votes or its disk, and how much of it a group can tolerate. `bit_rot` does the
//! damage that nodes repair by themselves.
//!
//! # Which damage is done
//!
//! A flipped bit or a misdirected write may remove a record that its replica has acknowledged. Such a node counts as
//! damaged until its groups have admitted a replacement disk (see `operators::disks`). Damage is limited so that **in
//! every group a majority of the nodes is undamaged**, in each set of voters while they change (see
//! `cluster::memberships`). This is sufficient for agreement: an entry is chosen when a majority has it, and two
//! majorities have a node in common, so an undamaged node always has it. A damaged node does one of the following:
//!
//! - It detects the damage and stays down: a permanent crash, of a minority.
//! - It detects a possibly truncated tail. Then it counts in an election only if every replica responds, including the
//!   undamaged one that has the entry, or it waits until a leader that others have elected has synchronised it.
//! - It repairs what it has stored twice: a slot of a promise.
//! - It has another directory id, so its group does not admit it.
//! - It has an older copy of its data; its group notices that and no longer admits it.
//!
//! In none of these cases does it vote undetected with less than it had acknowledged. One case would be
//! different: if the very last write of a node is lost, or goes elsewhere and leaves zeros, it looks exactly like a
//! write that was never made. An entry that just one majority has accepted could then be lost by a single such node,
//! even with an undamaged majority: {A, B} have it, A forgets it, {A, C} elect without it. So a misdirected write
//! lands in its own segment, where recovery finds it.
//!
//! # What keeps a group alive
//!
//! If all replicas of a group that may vote are in doubt, it can only elect with all of them; with one of them lost it
//! would be stuck forever, and rightly so. So torn writes (a power loss or a failed sync, which cause doubt without
//! damage) do not happen to the other nodes of a group with a damaged one, and no node is damaged while an undamaged
//! one is in doubt. A torn write only shows at its node's next start, so the two still meet now and then.
//!
//! An added group's first leader needs every replica, so no node is damaged here before a majority of undamaged ones
//! has the first entry. `creation` empties the cluster's founders before that.

use drachma_ledger::wal::segment::{RECORD_HEAD_BYTES, SEGMENT_HEADER_BYTES, claimed_length};
use drachma_protocol::ids::DirectoryId;
use drachma_protocol::rng::Rng;

use super::bit_rot::{BitRot, budget};
use crate::coverage::CoverageKind;
use crate::disk::device::File;
use crate::disk::{Crash, DeviceFault};
use crate::draw::{between, pick};
use crate::faults::{DamageKind, DiskDamage};
use crate::node::Node;
use crate::trace_event::TraceEvent;
use crate::world::cluster::Cluster;
use crate::world::cluster::nodes::Nodes;
use crate::world::context::Context;
use crate::world::runtime::maps::ClusterMaps;

/// Minimum time until a node that could not start is started again, in microseconds.
pub(crate) const RESTART_DELAY: u64 = 50_000;

/// Does this damage to a node's disk, if its groups can tolerate it. If the node crashes, it stays down for `downtime`
/// microseconds.
pub(crate) fn inject(
    ctx: &mut Context<'_>,
    cluster: &mut Cluster,
    maps: &mut ClusterMaps,
    bit_rot: &mut BitRot,
    node: usize,
    disk_damage: DiskDamage,
    downtime: u64,
) {
    // Drawn from a separate stream, so that existing seeds change in nothing else.
    let truncates = Rng::new(cluster.nodes[node].rng.clone().next_u64()).chance(10);
    let disk_damage = if disk_damage == DiskDamage::Rot && truncates && !ctx.is_scripted {
        DiskDamage::Truncate
    } else {
        disk_damage
    };
    let can_repair = ctx.swarm.bit_rot.gap.is_some() && cluster.nodes[node].disk.summarised().is_some();
    let is_injected = match disk_damage {
        DiskDamage::Rot if can_repair => bit_rot.damage_node(ctx, cluster, node, DamageKind::Flip),
        DiskDamage::Misdirect if can_repair => bit_rot.damage_node(ctx, cluster, node, DamageKind::Misdirected),
        DiskDamage::Truncate if can_repair => bit_rot.damage_node(ctx, cluster, node, DamageKind::Truncated),
        DiskDamage::Rot => may_damage(ctx, cluster, node) && flip_bit(&mut cluster.nodes, node),
        DiskDamage::Misdirect => may_damage(ctx, cluster, node) && misdirect_write(&mut cluster.nodes, node),
        DiskDamage::Truncate => may_damage(ctx, cluster, node) && truncate(ctx, cluster, node, downtime),
        DiskDamage::Wipe { formatted } => {
            may_damage(ctx, cluster, node) && wipe(ctx, cluster, maps, node, formatted, downtime)
        }
        DiskDamage::Misread => arm_io_fault(&mut cluster.nodes, node, DeviceFault::Misread),
        DiskDamage::Fill => arm_io_fault(&mut cluster.nodes, node, |_| DeviceFault::Full),
        DiskDamage::FailSync => {
            may_tear(cluster, node)
                && arm_io_fault(&mut cluster.nodes, node, |at| DeviceFault::FailedSync((at % 4) as u32))
        }
    };
    if !is_injected {
        return;
    }
    let id = cluster.nodes[node].id;
    ctx.count(
        CoverageKind::Damage,
        match disk_damage {
            DiskDamage::Rot => "bit flipped",
            DiskDamage::Misdirect => "write misdirected",
            DiskDamage::Truncate => "file truncated",
            DiskDamage::Wipe { formatted: false } => "directory wiped",
            DiskDamage::Wipe { formatted: true } => "directory formatted anew",
            DiskDamage::Misread | DiskDamage::Fill | DiskDamage::FailSync => "disk about to fail",
        },
    );
    ctx.record(b"damage", || TraceEvent::Node(id, "has its disk damaged", format!("{disk_damage:?}")));
    // Damage is mostly detected at the next start.
    if matches!(disk_damage, DiskDamage::Rot | DiskDamage::Misdirect) && ctx.rng.chance(60) {
        let crash = if ctx.rng.chance(50) { Crash::Kill } else { Crash::PowerLoss { torn: 0 } };
        cluster.crash(ctx, node, crash, downtime);
    }
}

/// Whether every group of a node keeps a majority of undamaged nodes, none of them in doubt, if this node is
/// damaged.
pub(crate) fn may_damage(ctx: &Context<'_>, cluster: &Cluster, node: usize) -> bool {
    if cluster.nodes[node].is_waiting {
        return false;
    }
    let id = cluster.nodes[node].id;
    cluster.groups_with(id).all(|group| {
        let involved = group.involved_nodes();
        let voters = group.voters();
        let is_undamaged =
            |other: &&Node| other.id != id && !other.may_have_lost_votes() && involved.contains(&other.id);
        let undamaged = || cluster.nodes.iter().filter(is_undamaged);
        let begun = undamaged().filter(|other| voters.contains(&other.id) && other.disk.has_begun(group.id())).count();
        let is_bad = |other| other == id || cluster.nodes.is_damaged(other);
        group.tolerates(is_bad)
            && group.tolerates_while_unaware(is_bad)
            && begun * 2 > voters.len()
            && !undamaged().any(budget::is_doubtful)
            && (group.is_closed || budget::keeps_copies(ctx, cluster, group, Some(id)))
    })
}

/// Whether any group of a node has a damaged replica.
pub(crate) fn has_damaged_group(cluster: &Cluster, node: usize) -> bool {
    cluster
        .groups_with(cluster.nodes[node].id)
        .any(|group| group.involved_nodes().into_iter().any(|other| cluster.nodes.is_damaged(other)))
}

/// The crash without torn writes if a group could not tolerate the resulting doubt.
pub(crate) fn tolerable_crash(cluster: &Cluster, node: usize, crash: Crash) -> Crash {
    match crash {
        Crash::PowerLoss { .. } if !may_tear(cluster, node) => Crash::PowerLoss { torn: 0 },
        crash => crash,
    }
}

fn flip_bit(nodes: &mut Nodes, node: usize) -> bool {
    let host = &mut nodes[node];
    let files = host.disk.device().files();
    let (file, size) = pick(&mut host.rng, &files);
    let bytes = host.disk.device().bytes(file);
    // Mostly in the used part of the file.
    let used = bytes.iter().rposition(|byte| *byte != 0).map_or(size, |last| last + 1);
    let until = if host.rng.chance(90) { used } else { size };
    if until == 0 {
        return false;
    }
    let at = host.rng.below(until as u64) as usize;
    let flipped = bytes[at] ^ (1 << host.rng.below(8));
    host.disk.device_mut().damage(file, at, &[flipped]);
    host.damaged = true;
    host.has_latent_damage = true;
    true
}

/// A record was written to the wrong location, over or after other records.
fn misdirect_write(nodes: &mut Nodes, node: usize) -> bool {
    let host = &mut nodes[node];
    let segments: Vec<File> = host
        .disk
        .device()
        .files()
        .into_iter()
        .map(|(file, _)| file)
        .filter(|f| matches!(f, File::Segment(_)))
        .collect();
    let file = pick(&mut host.rng, &segments);
    let bytes = host.disk.device().bytes(file).to_vec();
    let records = record_extents(&bytes);
    let Some(end) = records.last().map(|(start, length)| start + length) else { return false };
    let (from, length) = pick(&mut host.rng, &records);
    // Within the records, or immediately after them.
    let to = between(&mut host.rng, u64::from(SEGMENT_HEADER_BYTES), end as u64 + 4096) as usize;
    if to == from || to + length > bytes.len() {
        return false;
    }
    let device = host.disk.device_mut();
    device.damage(file, from, &vec![0; length]);
    device.damage(file, to, &bytes[from..from + length]);
    host.damaged = true;
    host.has_latent_damage = true;
    true
}

/// Truncates a file. It is detected because the size is recorded elsewhere.
fn truncate(ctx: &mut Context<'_>, cluster: &mut Cluster, node: usize, downtime: u64) -> bool {
    // A file is not truncated while it is being written.
    cluster.crash(ctx, node, Crash::Kill, downtime);
    let host = &mut cluster.nodes[node];
    let files = host.disk.device().files();
    let (file, size) = pick(&mut host.rng, &files);
    if size == 0 {
        return false;
    }
    let left = host.rng.below(size as u64) as usize;
    host.disk.device_mut().truncate(file, left);
    host.damaged = true;
    host.has_latent_damage = true;
    true
}

fn wipe(
    ctx: &mut Context<'_>,
    cluster: &mut Cluster,
    maps: &mut ClusterMaps,
    node: usize,
    formatted: bool,
    downtime: u64,
) -> bool {
    cluster.crash(ctx, node, Crash::PowerLoss { torn: 0 }, downtime);
    let map = maps.map_for_new_disk(ctx, &cluster.nodes, cluster.nodes[node].id);
    let host = &mut cluster.nodes[node];
    if host.is_up() {
        return false;
    }
    host.disk.wipe();
    host.damaged = true;
    host.has_latent_damage = false;
    host.is_at_risk = false;
    host.disk_copy = None;
    host.outdated.clear();
    if formatted {
        host.directory = DirectoryId(u128::from(host.rng.next_u64()) | 1 << 100);
        host.disk.map = map;
        host.disk.format(host.directory, &[]);
    }
    true
}

/// Makes one of the next operations of a node's disk fail. Returns whether the node is up.
fn arm_io_fault(nodes: &mut Nodes, node: usize, make_fault: impl Fn(u64) -> DeviceFault) -> bool {
    let host = &mut nodes[node];
    let at = host.rng.next_u64();
    host.disk.device_mut().arm_fault(make_fault(at));
    host.is_up()
}

/// Whether a node goes down again before its recovery is complete.
pub(crate) fn interrupts_start(ctx: &mut Context<'_>, cluster: &mut Cluster, node: usize) -> bool {
    if ctx.healed || ctx.swarm.kinds.is_empty() || cluster.nodes[node].boot == 0 || !ctx.rng.chance(5) {
        return false;
    }
    let torn = if ctx.rng.chance(50) { 1000 } else { 0 };
    let crash = if ctx.rng.chance(30) { Crash::Kill } else { Crash::PowerLoss { torn } };
    let crash = tolerable_crash(cluster, node, crash);
    let host = &mut cluster.nodes[node];
    host.disk.crash_during_start(crash, &mut host.rng);
    ctx.count(CoverageKind::Damage, "crash while it starts");
    true
}

/// Whether a write of a node may be torn: its groups can tolerate the doubt, and it has both copies of each promise.
fn may_tear(cluster: &Cluster, node: usize) -> bool {
    !has_damaged_group(cluster, node) && !budget::has_single_promise(&cluster.nodes[node])
}

/// The offset and length of each record in a segment.
pub(crate) fn record_extents(bytes: &[u8]) -> Vec<(usize, usize)> {
    let mut found = Vec::new();
    let mut at = SEGMENT_HEADER_BYTES as usize;
    while let Some(length) = bytes.get(at..).and_then(claimed_length) {
        if at + length as usize > bytes.len() || length < RECORD_HEAD_BYTES {
            break;
        }
        found.push((at, length as usize));
        at += length as usize;
    }
    found
}
