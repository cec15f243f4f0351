//! What damage within the budget must lead to: it is found in time, never called lost, and repaired without an operator.

use std::collections::BTreeMap;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::lsm::readable;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::damage::Hole;
use drachma_protocol::placement::cluster::GroupFact;
use drachma_protocol::role::Input;

use super::super::World;
use super::destroy;
use crate::checkers::{Class, Violation};
use crate::coverage::Kind;
use crate::disk::device::File;
use crate::disk::wounds::{Loss, Risk, Spot};
use crate::node::Node;

/// The name of these checks in reports.
pub(in crate::world) const NAME: &str = "healing";

/// Runs the checks; the last time was `passed` microseconds ago.
pub(super) fn on_turn(world: &mut World<'_>, passed: u64) {
    for node in 0..world.nodes.len() {
        forgive(world, node);
        read_unlinked(world, node);
    }
    if let Some(text) = false_alarm(world) {
        world.fail(NAME, Class::Safety, text);
    }
    if let Some(text) = overlooked(world, passed) {
        world.fail(NAME, Class::Liveness, text);
    }
}

/// A node that may have lost the end of its log is as good as any once its groups have synchronised it.
fn forgive(world: &mut World<'_>, node: usize) {
    let host = &mut world.nodes[node];
    let is_whole = |host: &Node| {
        let is_synchronised = host.role_slots.iter().all(|it| it.role.may_vote()) && !host.disk.is_in_doubt();
        is_synchronised && host.wounds().iter().all(|(_, wound)| wound.risk != Risk::Loss)
    };
    if host.is_at_risk && host.is_up() && is_whole(host) {
        host.is_at_risk = false;
        world.count(Kind::Decay, "votes again");
    }
}

/// The scrubber reads only the history files that a snapshot links, since a start drops all others. In the end the checkers will read
/// those, too, so their replica is told as by a reader.
fn read_unlinked(world: &mut World<'_>, node: usize) {
    let host = &mut world.nodes[node];
    if !world.healed || !host.is_up() {
        return;
    }
    for (spot, _) in host.wounds() {
        let Spot::History(file) = spot else { continue };
        let label = host.disk.history().get(file).and_then(|file| file.content().label.clone());
        if let Some(label) = label.filter(|_| !host.disk.is_needed(spot)) {
            let replica = Address { node: host.id, group: label.group, role: RoleKind::Replica };
            host.put(replica, Input::HistoryDamaged { file });
        }
    }
    world.run_node(node);
}

/// A replica that reports `data_lost` for a unit that has a good copy.
fn false_alarm(world: &World<'_>) -> Option<String> {
    world.nodes.iter().filter(|host| !host.damaged).find_map(|host| {
        host.disk.hosted().keys().filter(|group| is_covered(world, **group)).find_map(|group| {
            let mut lost = host.damage(*group).holes.into_iter().filter(|hole| hole.is_lost);
            let hole =
                lost.find(|hole| !destroy::covers(world, *group, hole) && !misses_voter(world, host, *group, hole))?;
            Some(format!("{group} on {} reports {hole} as lost, but there is a good copy", host.id))
        })
    })
}

/// Whether a replica cannot know that a voter exists, and so cannot wait for its copy. The admission is among the entries that the hole
/// keeps it from applying, and its node's map lags. The report ends with the next map.
fn misses_voter(world: &World<'_>, host: &Node, group: GroupId, hole: &Hole) -> bool {
    let applied = host.ledgers().filter(|(of, _)| *of == group);
    let applied = applied.filter_map(|(_, it)| it.view().members().map(|it| GroupFact::of(group, Vec::new(), it)));
    let mapped = host.disk.map.groups.iter().filter(|it| it.group == group).cloned();
    let Some(known) = applied.chain(mapped).max_by_key(|it| it.version) else { return false };
    // A joining node is asked for rows, but not awaited: lost rows may be what keeps it from joining.
    let joining = if hole.what.starts_with("rows of") { Vec::new() } else { known.joining };
    let awaited = [known.voters, known.read_only, joining].concat();
    world.census.voters(group).iter().any(|node| *node != host.id && !awaited.contains(node))
}

/// Whether the budget holds for a group. The replicas of a closed one are deleted in any order.
fn is_covered(world: &World<'_>, group: GroupId) -> bool {
    world.census.get(group).is_some_and(|group| !group.is_closed)
}

/// A wound that its node has not read in more than two periods of running: the pass in which it came, and the next.
fn overlooked(world: &mut World<'_>, passed: u64) -> Option<String> {
    let before = std::mem::take(&mut world.newest.decay.unread);
    let mut unread = BTreeMap::new();
    let limit = 2 * world.swarm.decay.scrub_every + 4 * passed;
    let mut late = None;
    for host in world.nodes.iter().filter(|host| host.is_up() && !host.paused && !host.damaged) {
        // A file is replaced as a whole, and a snapshot with its twin. So its first wound is enough. That of a segment is not
        // listed if it looks like a torn write, but may hide the others from every read; then the log must know of the damage.
        let wounds = host.wounds();
        let is_read = |spot: Spot| wounds.iter().any(|(other, it)| it.is_read && unit(*other) == unit(spot));
        let is_found = |spot: Spot| is_read(spot) || host.disk.awaits_deletion(spot);
        // Only a snapshot names its history files, and a start that cannot read it drops them.
        let is_unnamed = |spot: Spot| {
            let Spot::History(file) = spot else { return false };
            let group = host.disk.history().get(file).and_then(|it| Some(it.content().label.as_ref()?.group));
            wounds.iter().any(|(_, it)| matches!(it.loss, Loss::State(of, _) if Some(of) == group))
        };
        let is_due = |spot: Spot| !is_found(spot) && host.disk.is_needed(spot) && !is_unnamed(spot);
        for (spot, wound) in wounds.iter().filter(|(spot, it)| is_due(*spot) && !host.disk.is_abandoned(*spot, it)) {
            let known = before.get(&wound.id).filter(|(boot, _)| *boot == host.boot);
            let age = known.map_or(0, |(_, age)| age + passed);
            unread.insert(wound.id, (host.boot, age));
            if age > limit {
                late = Some(format!("{} has run for {age} us without reading its damage in {spot}: {wound}", host.id));
            }
        }
    }
    world.newest.decay.unread = unread;
    late
}

fn unit(spot: Spot) -> Spot {
    if let Spot::File(File::Twin(group, slot)) = spot { Spot::File(File::Snapshot(group, slot)) } else { spot }
}

/// Whether a node cannot delete its segments. A witness keeps its entries while a full replica is away.
fn keeps_log(world: &World<'_>, host: &Node) -> bool {
    let mut witnesses = host.disk.hosted().iter().filter(|(_, replica)| replica.is_witness());
    witnesses.any(|(group, _)| {
        let is_there = |node: &NodeId| world.healthy.contains(node) && world.admits(*group, *node);
        !world.census.voters(*group).iter().all(is_there)
    })
}

/// The first healed node whose disk is not clean, or that still reports a hole.
pub(in crate::world) fn unrest(world: &World<'_>) -> Option<String> {
    let is_healed = |host: &&Node| world.healthy.contains(&host.id) && world.is_inside(host.id);
    let unclean = |host: &Node| {
        let keeps_log = keeps_log(world, host);
        let is_due = |spot: &Spot| match spot {
            // The checkers of the end read the rows of all members.
            Spot::History(_) => !host.damaged || world.healthy_replicas().any(|(other, ..)| other.id == host.id),
            Spot::File(file) => !(host.damaged || keeps_log && matches!(file, File::Segment(_))),
        };
        if let Some((spot, wound)) =
            host.wounds().iter().find(|(spot, it)| is_due(spot) && !host.disk.is_abandoned(*spot, it))
        {
            return Some(format!("{} has not repaired {spot}: {wound}", host.id));
        }
        if host.damaged || keeps_log {
            return None;
        }
        if let Some(flaw) = world.index_of(host.id).and_then(|node| world.newest.decay.scrubbers.flaw_of(node)) {
            return Some(format!("the disk of {} is not clean: {flaw}", host.id));
        }
        let (group, damage) = host.disk.hosted().keys().map(|it| (it, host.damage(*it))).find(|(_, it)| it.open > 0)?;
        Some(format!("{group} on {} still reports damage: {damage:?}", host.id))
    };
    world.swarm.decay.gap?;
    destroy::unrest(world).or_else(|| world.nodes.iter().filter(is_healed).find_map(unclean))
}

/// Checks at the end that the disks are clean, and that the rows of every replica add up to the sums that it has kept since it applied
/// them. `stuck` says what has not come to rest.
pub(in crate::world) fn at_end(world: &World<'_>, stuck: Option<&str>) -> Result<(), Violation> {
    if let Some(stuck) = stuck.filter(|_| unrest(world).is_some()) {
        return Err(Violation { checker: NAME, class: Class::Liveness, text: stuck.to_owned() });
    }
    for (host, ledger, group) in world.healthy_replicas() {
        if !readable(|| ledger.files().add_up()).unwrap_or(false) {
            let text = format!("the rows of {group} on {} do not add up", host.id);
            return Err(Violation { checker: NAME, class: Class::Safety, text });
        }
    }
    Ok(())
}
