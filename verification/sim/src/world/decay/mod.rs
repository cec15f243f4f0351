//! Damages any disk at any time, as long as each unit keeps a good copy.
//!
//! A *strike* draws a group and a place, and wounds one of its nodes or all of them. They may be running or stopped, and may restart
//! before they have noticed. [`targets`] finds the bytes and says what they hold, [`budget`] takes back a wound that the promise does
//! not cover, and [`checks`] demands that the rest is found and repaired, which [`audits`] verifies. [`destroy`] breaks the budget on purpose.
//! [`last_copy`] leaves a copy that the budget does not count, but the promise does.

pub(super) mod audits;
pub(super) mod budget;
pub(super) mod checks;
mod destroy;
mod last_copy;
pub(super) mod removals;
pub(super) mod scrubbers;
mod targets;

use std::collections::BTreeMap;

use drachma_protocol::ids::GroupId;
use drachma_protocol::rng::Rng;
use drachma_protocol::wal::store::Store;

use super::World;
use super::census::Group;
use super::events::Event;
use crate::coverage::Kind;
use crate::disk::wounds::{Change, Risk, Wound};
use crate::disk::{Crash, Disk, Refusal};
use crate::draw::{exponential, pick, shuffle};
use crate::faults::{Manner, Place};
use crate::trace_event::TraceEvent;
use destroy::Destroyed;
use targets::{Aim, Target};

/// Interval of the checks, in microseconds.
const LOOK_EVERY: u64 = 250_000;
/// How many targets are tried on a node until one is within the budget.
const TRIES: usize = 4;

/// See the module.
pub(super) struct Decay {
    rng: Rng,
    /// The number of wounds so far.
    wounds: u64,
    /// From when a unit is to be destroyed.
    destroys_at: Option<u64>,
    destroyed: Option<Destroyed>,
    /// For each wound that its running node has not read: the node's start, and for how long it has run since, in microseconds.
    unread: BTreeMap<u64, (u32, u64)>,
    /// Whether a majority of some group has been damaged at one time.
    has_hit_majority: bool,
    audits: audits::Due,
    scrubbers: scrubbers::Scrubbers,
}

impl Decay {
    pub(super) fn new(rng: Rng) -> Decay {
        Decay {
            rng,
            wounds: 0,
            destroys_at: None,
            destroyed: None,
            unread: BTreeMap::new(),
            has_hit_majority: false,
            audits: audits::Due::new(),
            scrubbers: scrubbers::Scrubbers::default(),
        }
    }

    /// Whether some unit has no good copy.
    pub(super) fn has_destroyed(&self) -> bool {
        self.destroyed.is_some()
    }

    /// Whether an entry or all snapshots of a group are destroyed. It reports that only when its read-only members have responded,
    /// too, because each may have the last copy. For rows, `destroy` checks the report of a group that still waits for one.
    pub(super) fn needs_read_only(&self, group: GroupId) -> bool {
        self.destroyed.as_ref().is_some_and(|it| it.group == group && it.place != Place::Rows)
    }
}

/// Schedules the first strike and the checks.
pub(super) fn begin(world: &mut World<'_>) {
    let swarm = world.swarm;
    let now = world.now;
    let decay = &mut world.newest.decay;
    let Some(gap) = swarm.decay.gap else { return };
    let first = exponential(&mut decay.rng, gap);
    let at = swarm.safety / 2 + decay.rng.below(swarm.safety / 3 + 1);
    decay.destroys_at = swarm.decay.destroys.then_some(now + at);
    world.at(now + first, Event::Decay);
    world.at(now + scrubbers::TURN_EVERY, Event::Scrub);
    world.at(now + LOOK_EVERY, Event::Inspect);
}

/// Checks the wounds.
pub(super) fn inspect(world: &mut World<'_>) {
    if world.altered.is_some() {
        return;
    }
    world.at(world.now + LOOK_EVERY, Event::Inspect);
    // Commits write most summaries. An idle log gets its last one here.
    for node in 0..world.nodes.len() {
        if world.newest.decay.rng.chance(30) {
            between_commits(world, node, |disk| disk.with_store(Store::write_summary));
        }
    }
    targets::label(world);
    destroy::on_turn(world);
    last_copy::on_turn(world);
    checks::on_turn(world, LOOK_EVERY);
}

/// Strikes a group.
pub(super) fn strike(world: &mut World<'_>) {
    let options = &world.swarm.decay;
    let Some(gap) = options.gap.filter(|_| !world.healed) else { return };
    let rng = &mut world.newest.decay.rng.fork();
    world.at(world.now + 1 + exponential(rng, gap), Event::Decay);
    targets::label(world);
    let group = draw_group(world, rng);
    // The history and the log have most of the bytes, and most of the code.
    let weight = |place: &Place| if matches!(place, Place::Rows | Place::Log) { 3 } else { 1 };
    let places: Vec<_> = options.places.iter().flat_map(|place| vec![*place; weight(place)]).collect();
    let place = pick(rng, &places);
    let manners: Vec<_> = options.manners.iter().copied().collect();
    let mut nodes = hosts(world, group);
    shuffle(rng, &mut nodes);
    if rng.chance(30) {
        let is_witness = |node: &usize| world.nodes[*node].disk.incarnation(group).is_some_and(|it| it.is_witness());
        nodes.sort_by_key(|node| !is_witness(node));
        nodes.truncate(1);
    }
    let (stops_before, stops_after) = pick(rng, &[(0, 0), (0, 0), (0, 0), (30, 0), (0, 30), (50, 50)]);
    let mut aim = Aim::draw(rng);
    for node in nodes {
        stop(world, node, stops_before, rng);
        let place = if rng.chance(80) { place } else { pick(rng, &places) };
        if wound(world, (node, group), (place, pick(rng, &manners)), &mut aim, rng) {
            stop(world, node, stops_after, rng);
        }
    }
    count_majority(world);
}

/// Damages a node, in place of a fault that could only hit a minority.
pub(super) fn befall(world: &mut World<'_>, node: usize, manner: Manner) -> bool {
    let options = &world.swarm.decay;
    let rng = &mut world.newest.decay.rng.fork();
    let groups: Vec<_> = world.nodes[node].disk.hosted().keys().copied().collect();
    if groups.is_empty() || !options.manners.contains(&manner) {
        return false;
    }
    let group = pick(rng, &groups);
    let place = pick(rng, &options.places.iter().copied().collect::<Vec<_>>());
    wound(world, (node, group), (place, manner), &mut Aim::Anywhere, rng)
}

/// Prefers a group whose members are changing.
fn draw_group(world: &World<'_>, rng: &mut Rng) -> GroupId {
    let mut groups: Vec<_> = world.census.open().into_iter().collect();
    shuffle(rng, &mut groups);
    if rng.chance(80) {
        groups.sort_by_key(|group| !group.founding.is_data());
    }
    let changing = groups.iter().find(|group| !group.is_steady()).filter(|_| rng.chance(50));
    changing.unwrap_or(&groups[0]).id()
}

/// The nodes that have a replica of a group.
fn hosts(world: &World<'_>, group: GroupId) -> Vec<usize> {
    (0..world.nodes.len()).filter(|node| world.nodes[*node].disk.incarnation(group).is_some()).collect()
}

/// Stops a node for a moment in this many percent of the calls, so that its start meets the damage.
fn stop(world: &mut World<'_>, node: usize, percent: u64, rng: &mut Rng) {
    if rng.chance(percent) {
        if rng.chance(30) {
            between_commits(world, node, Disk::stop);
        }
        let crash = pick(rng, &[Crash::Kill, Crash::PowerLoss { torn: 0 }]);
        // A replica that lags may get rows that its peer has swept meanwhile.
        let mean = pick(rng, &[50_000, 50_000, 1_000_000]);
        world.crash(node, crash, 1 + exponential(rng, mean));
    }
}

/// Calls the disk of a running node, unless it is busy with its log.
fn between_commits(world: &mut World<'_>, node: usize, call: impl FnOnce(&mut Disk) -> Result<(), Refusal>) {
    let host = &mut world.nodes[node];
    let is_idle = host.is_up() && !host.paused && !host.syncing;
    if is_idle && let Err(refusal) = call(&mut host.disk) {
        world.disk_failed(node, &refusal);
    }
}

/// Wounds a file of a group on a node; returns false if it has none there that the budget allows.
fn wound(
    world: &mut World<'_>,
    (node, group): (usize, GroupId),
    (place, manner): (Place, Manner),
    aim: &mut Aim,
    rng: &mut Rng,
) -> bool {
    let host = &world.nodes[node];
    let mut targets = if host.damaged || host.lost { Vec::new() } else { targets::find(host, group, place) };
    aim.order(&mut targets, rng);
    for target in targets.iter().take(TRIES) {
        let Some(change) = target.draw_change(&world.nodes[node], (manner, &targets), rng) else { continue };
        let wound = add(world, node, target, change);
        if !budget::allows(world, node, &wound) {
            world.nodes[node].disk.undo(wound.id);
            continue;
        }
        world.nodes[node].is_at_risk |= wound.risk == Risk::Loss;
        *aim = aim.after(target);
        world.count(Kind::Decay, Place::ALL[place as usize].1);
        world.count(Kind::Decay, Manner::ALL[manner as usize].1);
        world.count(Kind::Decay, if world.nodes[node].is_up() { "while it runs" } else { "while it is stopped" });
        show(world, node, target, &wound);
        return true;
    }
    false
}

/// Adds a wound, whatever the budget says.
fn add(world: &mut World<'_>, node: usize, target: &Target, change: Change) -> Wound {
    let host = &mut world.nodes[node];
    let decay = &mut world.newest.decay;
    decay.wounds += 1;
    let (loss, risk) = target.cost(host, &change);
    let wound = Wound { id: decay.wounds, change, loss, risk, is_read: false };
    host.disk.wound(target.spot, wound.clone());
    wound
}

fn show(world: &mut World<'_>, node: usize, target: &Target, wound: &Wound) {
    let id = world.nodes[node].id;
    world.trace.event(world.now, b"wound", || TraceEvent::Node(id, "is wounded", format!("{}: {wound}", target.spot)));
}

/// Counts the run once, if a majority of some group's voters has wounds at this moment.
fn count_majority(world: &mut World<'_>) {
    let is_hit = |group: &Group| {
        let voters = group.voters();
        let nodes = world.nodes.iter();
        2 * nodes.filter(|node| voters.contains(&node.id) && !node.wounds().is_empty()).count() > voters.len()
    };
    if !world.newest.decay.has_hit_majority && world.census.open().any(is_hit) {
        world.newest.decay.has_hit_majority = true;
        world.count(Kind::Decay, "seeds with a damaged majority");
    }
}
