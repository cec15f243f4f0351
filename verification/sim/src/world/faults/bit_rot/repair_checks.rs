//! Checks that damage within the budget is found in time, never reported as lost, and repaired without an operator.

use std::collections::BTreeMap;

use drachma_actors::role::Input;
use drachma_ledger::lsm::catch_holes;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::damage::Hole;
use drachma_protocol::placement::cluster::GroupFact;

use super::{BitRot, destroy};
use crate::checkers::{Violation, ViolationClass};
use crate::coverage::CoverageKind;
use crate::disk::device::File;
use crate::disk::faults::{FaultTarget, PossibleLoss, VoteRisk};
use crate::node::Node;
use crate::world::cluster::Cluster;
use crate::world::cluster::memberships::Memberships;
use crate::world::cluster::nodes::Nodes;
use crate::world::context::Context;
use crate::world::runtime::Runtime;

/// The name of these checks in reports.
pub(crate) const NAME: &str = "healing";

/// Runs the checks; the last time was `elapsed` microseconds ago.
pub(crate) fn on_turn(ctx: &mut Context<'_>, cluster: &mut Cluster, runtime: &mut Runtime, elapsed: u64) {
    for node in 0..cluster.nodes.len() {
        clear_risk(ctx, &mut cluster.nodes, node);
        read_unlinked(ctx, cluster, runtime, node);
    }
    if let Some(text) = false_alarm(cluster, &runtime.bit_rot) {
        ctx.fail(NAME, ViolationClass::Safety, text);
    }
    if let Some(text) = undetected_fault(ctx, &cluster.nodes, &mut runtime.bit_rot, elapsed) {
        ctx.fail(NAME, ViolationClass::Liveness, text);
    }
}

/// A node that may have lost the end of its log is as good as any once its groups have synchronised it.
fn clear_risk(ctx: &mut Context<'_>, nodes: &mut Nodes, node: usize) {
    let host = &mut nodes[node];
    let has_recovered = |host: &Node| {
        let is_synchronised = host.role_slots.iter().all(|hosted| hosted.role.may_vote()) && !host.disk.is_in_doubt();
        is_synchronised && host.disk_faults().iter().all(|(_, fault)| fault.risk != VoteRisk::Loss)
    };
    if host.is_at_risk && host.is_up() && has_recovered(host) {
        host.is_at_risk = false;
        ctx.count(CoverageKind::BitRot, "votes again");
    }
}

/// Reports damage in history files that no snapshot links, as a failed read would. The scrubber skips these files,
/// because a restart drops them, but the final checks will read them.
fn read_unlinked(ctx: &mut Context<'_>, cluster: &mut Cluster, runtime: &mut Runtime, node: usize) {
    let host = &mut cluster.nodes[node];
    if !ctx.healed || !host.is_up() {
        return;
    }
    for (location, _) in host.disk_faults() {
        let FaultTarget::History(file) = location else { continue };
        let label = host.disk.history().get(file).and_then(|file| file.content().label.clone());
        if let Some(label) = label.filter(|_| !host.disk.is_needed(location)) {
            let replica = Address { node: host.id, group: label.group, role: RoleKind::Replica };
            host.enqueue_input(replica, Input::HistoryDamaged { file });
        }
    }
    runtime.run_node(ctx, cluster, node);
}

/// A replica that reports a unit as lost that has a good copy.
fn false_alarm(cluster: &Cluster, bit_rot: &BitRot) -> Option<String> {
    cluster.nodes.iter().filter(|host| !host.damaged).find_map(|host| {
        host.disk.hosted().keys().filter(|group| is_under_budget(&cluster.memberships, **group)).find_map(|group| {
            let mut lost = host.damage(*group).holes.into_iter().filter(|hole| hole.is_lost);
            let hole = lost.find(|hole| {
                !destroy::covers(bit_rot, *group, hole) && !misses_voter(&cluster.memberships, host, *group, hole)
            })?;
            Some(format!("{group} on {} reports {hole} as lost, but there is a good copy", host.id))
        })
    })
}

/// Whether a replica cannot know that a voter exists, and so cannot wait for its copy. The admission is among the
/// entries that the hole keeps it from applying, and its node's map lags. The report ends with the next map.
fn misses_voter(memberships: &Memberships, host: &Node, group: GroupId, hole: &Hole) -> bool {
    let applied = host.ledgers().filter(|(owner, _)| *owner == group);
    let applied = applied
        .filter_map(|(_, ledger)| ledger.view().members().map(|members| GroupFact::of(group, Vec::new(), members)));
    let mapped = host.disk.map.groups.iter().filter(|fact| fact.group == group).cloned();
    let Some(known) = applied.chain(mapped).max_by_key(|fact| fact.version) else { return false };
    // A joining node is asked for rows, but not awaited: lost rows may be what keeps it from joining.
    let joining = if hole.what.starts_with("rows of") { Vec::new() } else { known.joining };
    let awaited = [known.voters, known.read_only, joining].concat();
    memberships.voters(group).iter().any(|node| *node != host.id && !awaited.contains(node))
}

/// Whether the budget holds for a group. The replicas of a closed one are deleted in any order.
fn is_under_budget(memberships: &Memberships, group: GroupId) -> bool {
    memberships.get(group).is_some_and(|group| !group.is_closed)
}

/// Describes a fault that a running node has not read within two passes of its scrubber: the one during which the fault
/// happened, and the next.
fn undetected_fault(ctx: &Context<'_>, nodes: &Nodes, bit_rot: &mut BitRot, elapsed: u64) -> Option<String> {
    let before = std::mem::take(&mut bit_rot.unread);
    let mut unread = BTreeMap::new();
    let limit = 2 * ctx.swarm.bit_rot.scrub_every + 4 * elapsed;
    let mut late = None;
    for host in nodes.iter().filter(|host| host.is_up() && !host.paused && !host.damaged) {
        // A file is replaced as a whole, and a snapshot together with its mirror, so the node only needs to read one
        // fault in each. A fault in a segment that looks like a torn write is not listed, but may hide the segment's
        // other faults from every read. Those count as found once the log has marked the segment for deletion.
        let faults = host.disk_faults();
        let is_read = |location: FaultTarget| {
            faults.iter().any(|(other, fault)| fault.is_read && repair_unit(*other) == repair_unit(location))
        };
        let is_found = |location: FaultTarget| is_read(location) || host.disk.awaits_deletion(location);
        // Only a snapshot names its history files, and a start that cannot read it drops them.
        let is_unnamed = |location: FaultTarget| {
            let FaultTarget::History(file) = location else { return false };
            let group = host.disk.history().get(file).and_then(|file| Some(file.content().label.as_ref()?.group));
            faults.iter().any(|(_, fault)| matches!(fault.loss, PossibleLoss::State(of, _) if Some(of) == group))
        };
        let is_due =
            |location: FaultTarget| !is_found(location) && host.disk.is_needed(location) && !is_unnamed(location);
        for (location, fault) in
            faults.iter().filter(|(location, fault)| is_due(*location) && !host.disk.is_abandoned(*location, fault))
        {
            let known = before.get(&fault.id).filter(|(boot, _)| *boot == host.boot);
            let age = known.map_or(0, |(_, age)| age + elapsed);
            unread.insert(fault.id, (host.boot, age));
            if age > limit {
                late =
                    Some(format!("{} has run for {age} us without reading its damage in {location}: {fault}", host.id));
            }
        }
    }
    bit_rot.unread = unread;
    late
}

/// Maps a mirror to its snapshot, because the two are repaired together.
fn repair_unit(location: FaultTarget) -> FaultTarget {
    if let FaultTarget::File(File::Mirror(group, slot)) = location {
        FaultTarget::File(File::Snapshot(group, slot))
    } else {
        location
    }
}

/// Whether a node cannot delete its segments. A witness keeps its entries while a full replica is away.
fn keeps_log(cluster: &Cluster, host: &Node) -> bool {
    let mut witnesses = host.disk.hosted().iter().filter(|(_, replica)| replica.is_witness());
    witnesses.any(|(group, _)| {
        let is_there = |node: &NodeId| cluster.healthy.contains(node) && cluster.admits(*group, *node);
        !cluster.memberships.voters(*group).iter().all(is_there)
    })
}

/// The first healed node whose disk is not clean, or that still reports a hole.
pub(crate) fn pending_work(ctx: &Context<'_>, cluster: &Cluster, bit_rot: &BitRot) -> Option<String> {
    let is_healed = |host: &&Node| cluster.healthy.contains(&host.id) && cluster.includes(host.id);
    let unclean = |host: &Node| {
        let keeps_log = keeps_log(cluster, host);
        let is_due = |location: &FaultTarget| match location {
            // The final checks read the rows of all members.
            FaultTarget::History(_) => {
                !host.damaged || cluster.healthy_replicas().any(|(other, ..)| other.id == host.id)
            }
            FaultTarget::File(file) => !(host.damaged || (keeps_log && matches!(file, File::Segment(_)))),
        };
        if let Some((location, fault)) = host
            .disk_faults()
            .iter()
            .find(|(location, fault)| is_due(location) && !host.disk.is_abandoned(*location, fault))
        {
            return Some(format!("{} has not repaired {location}: {fault}", host.id));
        }
        if host.damaged || keeps_log {
            return None;
        }
        if let Some(corruption) = cluster.nodes.index_of(host.id).and_then(|node| bit_rot.scrubbers.corruption_on(node))
        {
            return Some(format!("the disk of {} is not clean: {corruption}", host.id));
        }
        let (group, damage) =
            host.disk.hosted().keys().map(|group| (group, host.damage(*group))).find(|(_, damage)| damage.open > 0)?;
        Some(format!("{group} on {} still reports damage: {damage:?}", host.id))
    };
    // A run without bit rot has nothing to wait for.
    ctx.swarm.bit_rot.gap?;
    destroy::pending_work(&cluster.nodes, bit_rot).or_else(|| cluster.nodes.iter().filter(is_healed).find_map(unclean))
}

/// Checks at the end that the disks are clean, and that the rows of every replica add up to the sums that it has kept
/// since it applied them. `stuck` says what has not come to rest.
pub(crate) fn at_end(
    ctx: &Context<'_>,
    cluster: &Cluster,
    bit_rot: &BitRot,
    stuck: Option<&str>,
) -> Result<(), Violation> {
    if let Some(stuck) = stuck.filter(|_| pending_work(ctx, cluster, bit_rot).is_some()) {
        return Err(Violation { checker: NAME, class: ViolationClass::Liveness, text: stuck.to_owned() });
    }
    for (host, ledger, group) in cluster.healthy_replicas() {
        if !catch_holes(|| ledger.files().verify_sums()).unwrap_or(false) {
            let text = format!("the rows of {group} on {} do not add up", host.id);
            return Err(Violation { checker: NAME, class: ViolationClass::Safety, text });
        }
    }
    Ok(())
}
