//! Destroys every copy of one unit: a page of rows, a chosen entry, or all snapshots of a group.
//!
//! The group may stop, but every answer must still be right, and it must report exactly that unit as lost. When it has, after the
//! healing, the bytes come back and the nodes restart. The cluster must then recover completely, so that the checkers of the end can
//! judge all answers that were given in between.

use std::ops::Range;

use drachma_protocol::ids::{GroupId, NodeId, Slot};
use drachma_protocol::message::damage::Hole;
use drachma_protocol::rng::Rng;

use super::super::World;
use super::super::census::Group;
use super::super::damage::RETRY;
use super::targets::{self, Target};
use super::{add, budget, hosts, show};
use crate::coverage::Kind;
use crate::disk::Crash;
use crate::disk::device::File;
use crate::disk::wounds::{Change, Loss, Risk, Spot, Wound};
use crate::draw::{between, pick};
use crate::faults::Place;
use crate::node::Node;
use crate::trace_event::TraceEvent;

/// A unit without a good copy.
#[derive(Debug)]
pub(super) struct Destroyed {
    pub(super) group: GroupId,
    pub(super) place: Place,
    /// A row or slot that is lost on all replicas; nothing for the snapshots.
    position: Option<u64>,
    /// The rows or slots that may be lost with it.
    around: Range<u64>,
    /// The wounds, each with its node.
    wounds: Vec<(usize, u64)>,
}

/// Where to flip a bit on each node.
pub(super) type Flips = Vec<(usize, Target, usize)>;

/// Destroys a unit when it is time, and brings it back when its loss was reported.
pub(super) fn on_turn(world: &mut World<'_>) {
    let decay = &mut world.newest.decay;
    if decay.destroys_at.is_some_and(|at| at <= world.now) && !world.healed {
        let rng = &mut decay.rng.fork();
        return destroy(world, rng);
    }
    let Some(destroyed) = &world.newest.decay.destroyed else { return };
    // A replica may still have had the unit in memory.
    let is_open = |(node, id): &(usize, u64)| world.nodes[*node].wounds().iter().any(|(_, wound)| wound.id == *id);
    let is_named = world.healed && is_named(world, destroyed) && unreplaced(world, destroyed).is_none();
    if is_named || !destroyed.wounds.iter().all(is_open) {
        world.count(Kind::Decay, if is_named { "loss reported" } else { "saved from memory" });
        revive(world);
    } else if world.healed && is_hidden(world, destroyed) && unreplaced(world, destroyed).is_none() {
        revive(world);
    }
}

fn destroy(world: &mut World<'_>, rng: &mut Rng) {
    let Some(group) = draw_whole_group(world, rng) else { return };
    let place = pick(rng, &[Place::Rows, Place::Rows, Place::Log, Place::Snapshots]);
    if !world.swarm.decay.places.contains(&place) {
        return;
    }
    let found = match place {
        Place::Rows => a_page(world, group, rng).map(|(position, flips)| (Some(position), flips)),
        Place::Log => an_entry(world, group, rng).map(|(slot, flips)| (Some(slot.0), flips)),
        _ => all_snapshots(world, group).map(|flips| (None, flips)),
    };
    let Some((position, flips)) = found else { return };
    let Some(wounds) = flip(world, group, &flips, u64::MAX) else { return };
    let around = wounds.iter().filter_map(|(_, wound)| extent(wound, group));
    let around = around.reduce(|one, other| one.start.min(other.start)..one.end.max(other.end)).unwrap_or(0..0);
    let wounds = wounds.into_iter().map(|(node, wound)| (node, wound.id)).collect();
    let destroyed = Destroyed { group, place, position, around, wounds };
    world.trace.event(world.now, b"destroy", || TraceEvent::World("FAULT", format!("{destroyed:?}")));
    world.newest.decay.destroys_at = None;
    world.newest.decay.destroyed = Some(destroyed);
    world.count(Kind::Decay, "seeds with a destroyed unit");
    // A running replica has its state in memory.
    if place != Place::Rows {
        for node in hosts(world, group) {
            world.crash(node, Crash::Kill, RETRY);
        }
    }
}

/// Draws a data group whose members are not changing. Returns it unless a replica is damaged.
pub(super) fn draw_whole_group(world: &World<'_>, rng: &mut Rng) -> Option<GroupId> {
    let groups: Vec<_> = world.census.data().filter(|it| it.is_steady()).map(Group::id).into_iter().collect();
    let group = (!groups.is_empty()).then(|| pick(rng, &groups))?;
    let is_bad = |node: &usize| world.is_hurt(*node) || world.nodes[*node].damaged;
    (!hosts(world, group).iter().any(is_bad) && !budget::needs_peers(world, group)).then_some(group)
}

/// Makes the wounds, and returns each with its node. Makes none if they may cost a vote, the last copy of another group's unit, or
/// rows or slots of this group from `end` on.
pub(super) fn flip(world: &mut World<'_>, group: GroupId, flips: &Flips, end: u64) -> Option<Vec<(usize, Wound)>> {
    let mut wounds = Vec::new();
    for (node, target, at) in flips {
        let change = Change::Bytes(*at, vec![!world.nodes[*node].disk.written(target.spot)[*at]]);
        wounds.push((*node, add(world, *node, target, change)));
    }
    let is_spared = |other: &Group| other.id() == group || budget::keeps_copies(world, other, None);
    let is_too_deep = |wound: &Wound| wound.risk > Risk::None || extent(wound, group).is_some_and(|it| it.end > end);
    if wounds.iter().any(|(_, wound)| is_too_deep(wound)) || !world.census.open().all(is_spared) {
        for (node, wound) in wounds {
            world.nodes[node].disk.undo(wound.id);
        }
        return None;
    }
    for ((node, target, _), (_, wound)) in flips.iter().zip(&wounds) {
        show(world, *node, target, wound);
    }
    Some(wounds)
}

/// The rows or slots of a group that a wound may take.
fn extent(wound: &Wound, group: GroupId) -> Option<Range<u64>> {
    match &wound.loss {
        Loss::Rows(_, _, rows, _) => Some(rows.clone()),
        Loss::Entries(all) => all.iter().find(|(of, _)| *of == group).map(|(_, slots)| slots.start.0..slots.end.0),
        Loss::State(_, slot) => Some(0..slot.0),
        Loss::Nothing | Loss::Promise | Loss::Node => None,
    }
}

fn full_replicas<'a>(world: &'a World<'_>, group: GroupId) -> impl Iterator<Item = (usize, &'a Node)> {
    let is_full = move |host: &Node| host.disk.incarnation(group).is_some_and(|it| !it.is_witness());
    world.nodes.iter().enumerate().filter(move |(_, host)| is_full(host))
}

/// The first page of a batch that the snapshots of all full replicas link.
fn a_page(world: &World<'_>, group: GroupId, rng: &mut Rng) -> Option<(u64, Flips)> {
    let own = targets::find(full_replicas(world, group).next()?.1, group, Place::Rows);
    let label = own.get(rng.below(own.len().max(1) as u64) as usize)?.label.as_ref()?;
    let log = label.log;
    let first = label.first?;
    let mut flips = Vec::new();
    for (node, host) in full_replicas(world, group) {
        let is_it = |it: &Target| it.label.as_ref().is_some_and(|it| (it.log, it.first) == (log, Some(first)));
        host.disk.links_rows(group, log, first).then_some(())?;
        flips.extend(targets::find(host, group, Place::Rows).into_iter().filter(is_it).map(|it| (node, it, 0)));
    }
    Some((first, flips))
}

/// Every copy of an entry that all replicas know to be chosen, and that no snapshot has.
fn an_entry(world: &World<'_>, group: GroupId, rng: &mut Rng) -> Option<(Slot, Flips)> {
    let nodes = hosts(world, group);
    let states = || nodes.iter().filter_map(|node| world.nodes[*node].disk.acknowledged(group));
    let from = states().map(|it| it.start).max()?;
    let until = states().map(|it| it.chosen).min()?;
    let slot = (from < until).then(|| Slot(between(rng, from.0, until.0 - 1)))?;
    Some((slot, copies(world, group, slot, &nodes)?))
}

/// Every copy of a chosen entry in the logs of these nodes, if each has one.
pub(super) fn copies(world: &World<'_>, group: GroupId, slot: Slot, nodes: &[usize]) -> Option<Flips> {
    let entry = world.chosen.get(&group)?.get(slot.0 as usize)?;
    let mut flips = Vec::new();
    for &node in nodes {
        let host = &world.nodes[node];
        let before = flips.len();
        for target in [Place::Log, Place::Tail].into_iter().flat_map(|place| targets::find(host, group, place)) {
            let written = host.disk.written(target.spot);
            let find = |part: &Range<usize>| {
                Some(part.start + written[part.clone()].windows(entry.len()).position(|bytes| bytes == entry)?)
            };
            flips.extend(target.parts.iter().filter_map(find).map(|at| (node, target.clone(), at)));
        }
        (flips.len() > before).then_some(())?;
    }
    Some(flips)
}

/// The first chunk in both files of each snapshot, if no replica has its log from the beginning.
fn all_snapshots(world: &World<'_>, group: GroupId) -> Option<Flips> {
    let has_begun_later =
        |node: &usize| world.nodes[*node].disk.acknowledged(group).is_some_and(|it| it.start > Slot(0));
    let mut flips = hosts(world, group).iter().all(has_begun_later).then(Vec::new)?;
    for (node, host) in full_replicas(world, group) {
        let targets = Some(targets::find(host, group, Place::Snapshots)).filter(|it| it.len() == 2)?;
        flips.extend(targets.into_iter().map(|it| (it.parts[1].start, it)).map(|(at, it)| (node, it, at)));
    }
    Some(flips)
}

/// Whether a hole that a replica of a group calls lost is a part of what was destroyed.
///
/// A replica only asks for the next entry to apply, and names its whole hole if no peer has it. Other damage may have made the hole longer
/// at either end.
pub(super) fn covers(world: &World<'_>, group: GroupId, hole: &Hole) -> bool {
    let is_within = |it: &Destroyed| {
        it.position.is_none()
            || it.around.contains(&hole.start) && (it.place == Place::Log || hole.end <= it.around.end)
            || it.place == Place::Log && (hole.start..hole.end).contains(&it.around.start)
    };
    world.newest.decay.destroyed.as_ref().is_some_and(|it| it.group == group && is_within(it))
}

fn is_named(world: &World<'_>, destroyed: &Destroyed) -> bool {
    let mut holes = world.nodes.iter().flat_map(|host| host.damage(destroyed.group).holes);
    holes.any(|hole| hole.is_lost && destroyed.position.is_none_or(|it| (hole.start..hole.end).contains(&it)))
}

/// Whether a replica reports the destroyed row as a hole, but cannot know that it is lost.
///
/// A row is lost only if every full member has denied having it, because a silent one may have the last copy, and `data_lost` sends
/// the operator to a backup. A member that the healing has left dead or cut off never responds, so an open hole is the right report.
/// Nothing else is excused: the hole must be reported, and the answers until now and the recovery are judged as in any other run.
fn is_hidden(world: &World<'_>, destroyed: &Destroyed) -> bool {
    let (Place::Rows, Some(row), Some(group)) =
        (destroyed.place, destroyed.position, world.census.get(destroyed.group))
    else {
        return false;
    };
    let fact = group.fact();
    let is_silent = |node: &NodeId| !fact.witnesses.contains(node) && !world.healthy.contains(node);
    let healthy = world.nodes.iter().filter(|host| world.healthy.contains(&host.id));
    let mut holes = healthy.flat_map(|host| host.damage(destroyed.group).holes);
    fact.voters.iter().chain(&fact.read_only).any(is_silent)
        && holes.any(|hole| !hole.is_covered && (hole.start..hole.end).contains(&row))
}

/// A replica that lives with lost rows, and has not replaced a damaged snapshot (hazard D26). One that waits within an entry cannot.
fn unreplaced(world: &World<'_>, destroyed: &Destroyed) -> Option<NodeId> {
    let group = destroyed.group;
    let is_idle =
        |host: &Node| host.ledgers().any(|(of, it)| of == group && !it.is_busy() && !it.files().holes().is_empty());
    let is_own = |spot: &Spot| matches!(spot, Spot::File(File::Snapshot(of, _) | File::Twin(of, _)) if *of == group);
    let mut hosts =
        destroyed.wounds.iter().map(|(node, _)| &world.nodes[*node]).filter(|_| destroyed.place == Place::Rows);
    hosts.find(|host| is_idle(host) && host.wounds().iter().any(|(spot, _)| is_own(spot))).map(|host| host.id)
}

/// The destroyed unit, which no replica has reported yet.
pub(super) fn unrest(world: &World<'_>) -> Option<String> {
    let destroyed = world.newest.decay.destroyed.as_ref()?;
    if let Some(node) = unreplaced(world, destroyed) {
        return Some(format!("{node} takes no snapshot since {destroyed:?}"));
    }
    let holes: Vec<_> = world.nodes.iter().flat_map(|host| host.damage(destroyed.group).holes).collect();
    Some(format!("no replica reports as lost {destroyed:?}, only {holes:?}"))
}

/// Brings the bytes back. The time for the recovery begins again.
fn revive(world: &mut World<'_>) {
    let Some(Destroyed { group, wounds, .. }) = world.newest.decay.destroyed.take() else { return };
    world.trace.event(world.now, b"revive", || TraceEvent::World("MENDED", format!("the destroyed unit of {group}")));
    for (node, id) in wounds {
        world.nodes[node].disk.undo(id);
    }
    for node in hosts(world, group) {
        world.crash(node, Crash::Kill, RETRY);
    }
    world.grace = world.grace.max(world.now.saturating_sub(world.since + world.swarm.safety));
}
