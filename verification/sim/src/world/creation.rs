//! Formats the founders' disks as [`init` and the empty nodes](crate::bootstrap) decide.
//!
//! In most runs, all founders have done that before the roles start. In the others only one has, and the creation goes
//! on beside the roles, the clients and all other faults: a founder gets a late order, or takes the map of a running
//! node. Before a group has chosen its first entry, a minority of its founders may lose their disks, and some of them
//! never return. The group must begin all the same, and only a bound disk may ever have one of its first members.

use drachma_protocol::ids::{ClusterId, DirectoryId, Incarnation, NodeId};
use drachma_protocol::placement::cluster::Duty;
use drachma_protocol::rng::Rng;

use super::census::Group;
use super::decay::budget;
use super::{Event, World};
use crate::bootstrap::{Formatting, Site, violation};
use crate::checkers::Violation;
use crate::coverage::Kind;
use crate::disk::{Crash, Disk};
use crate::draw::{exponential, pick};
use crate::faults::FaultKind;
use crate::node::Node;
use crate::shape::Shape;
use crate::trace_event::TraceEvent;

/// Mean time between two attempts to empty a founder, in microseconds. A first election takes about as long.
const EMPTY_EVERY: u64 = 150_000;

/// The creation of a run's cluster.
pub(super) struct Creation {
    site: Site,
    rng: Rng,
}

impl Creation {
    pub(super) fn new(shape: &Shape, mut rng: Rng) -> Creation {
        Creation { site: Site::new(shape.cluster(), rng.fork()), rng }
    }

    /// The first access list: that of the run of `init` which has won.
    pub(super) fn users(&self) -> String {
        self.site.charter().and_then(|charter| charter.users.clone()).unwrap_or_default()
    }
}

impl World<'_> {
    /// The id that `init` has given the cluster.
    pub(super) fn cluster(&self) -> ClusterId {
        self.nodes[0].disk.cluster()
    }
}

/// Creates the cluster on at least one founder. It starts no node.
pub(super) fn begin(world: &mut World<'_>) -> Result<(), Violation> {
    let swarm = world.swarm;
    let Creation { site, rng } = &mut world.creation;
    site.create()?;
    let cluster = site.charter().expect("the cluster is created").cluster;
    for host in &mut world.nodes {
        let bound = site.disk(host.id);
        host.directory = DirectoryId(bound.unwrap_or_else(|| rng.next_u128()));
        host.first_directory = host.directory;
        host.disk = Disk::empty(cluster, host.id, host.directory, host.disk.map.clone());
        // The node that joins later is no founder.
        if bound.is_none() {
            host.disk.format(host.directory, &[]);
            host.is_waiting = false;
        }
    }
    if swarm.late_founders.is_some() && swarm.kinds.iter().any(|kind| swarm.has(*kind)) {
        world.at(world.now, Event::Creation);
    } else {
        site.finish()?;
    }
    format_disks(world);
    Ok(())
}

/// Takes one step of the creation.
pub(super) fn on_turn(world: &mut World<'_>) {
    let is_unfinished = world.nodes.iter().any(|host| host.is_waiting) || world.census.all().any(is_unstarted);
    let Some(mean) = world.swarm.late_founders.filter(|_| is_unfinished && !world.healed) else { return };
    let founders = founders(world);
    let Creation { site, rng } = &mut world.creation;
    let pause = 1 + exponential(rng, mean);
    let node = pick(rng, &founders);
    let peer = pick(rng, &founders);
    let searches = rng.chance(30);
    let empties = rng.below(EMPTY_EVERY) < mean && world.swarm.has(FaultKind::Wipe);
    let is_silent = |host: &&Node| host.paused || !host.is_up() && !host.is_waiting;
    site.silent = world.nodes.iter().filter(is_silent).map(|host| host.id).collect();
    let stepped = site.step();
    world.check(stepped);
    if searches && world.reaches(world.nodes[node].id, world.nodes[peer].id) {
        find(world, node, peer);
    }
    for node in format_disks(world) {
        world.start(node);
    }
    if empties && may_empty(world, node) {
        empty(world, node);
    }
    world.at(world.now + pause, Event::Creation);
}

/// Completes the creation when the faults end. The healing decides which nodes start.
pub(super) fn heal(world: &mut World<'_>) {
    let finished = world.creation.site.finish();
    world.check(finished);
    let founders = founders(world);
    let peer = founders.iter().copied().find(|peer| !world.nodes[*peer].is_waiting).expect("the cluster exists");
    for node in founders {
        find(world, node, peer);
    }
    format_disks(world);
    // These were removed from the cluster while they waited.
    for host in &mut world.nodes {
        host.lost |= host.is_waiting;
    }
}

/// Checks that no other disk than the bound one has a first member of a group that was created with the cluster.
pub(super) fn check(world: &World<'_>) -> Result<(), Violation> {
    for host in world.nodes.iter().filter(|host| host.replaced()) {
        for group in world.census.all().filter(|group| group.is_first) {
            let Some(member) = group.members.as_ref().and_then(|members| members.voter(host.id)) else { continue };
            if member.replica.0 as usize <= group.founding.founders.len() && world.holds(group.id(), member) {
                return Err(violation(format!("{} was emptied, and is a first member of {}", host.id, group.id())));
            }
        }
    }
    Ok(())
}

fn founders(world: &World<'_>) -> Vec<usize> {
    (0..world.nodes.len()).filter(|node| world.creation.site.disk(world.nodes[*node].id).is_some()).collect()
}

fn is_unstarted(group: &Group) -> bool {
    group.is_first && group.members.is_none() && !group.is_closed
}

/// Gives a founder, if it waits, the map of a peer.
fn find(world: &mut World<'_>, node: usize, peer: usize) {
    if world.nodes[node].is_waiting {
        let disk = &world.nodes[peer].disk;
        let found = world.creation.site.find(world.nodes[node].id, disk.cluster(), disk.map.clone());
        world.check(found);
    }
}

/// Formats the disks of the founders that have decided to, and returns those nodes.
fn format_disks(world: &mut World<'_>) -> Vec<usize> {
    let cluster = world.cluster();
    let mut formatted = Vec::new();
    for (id, Formatting { binding, map }) in std::mem::take(&mut world.creation.site.formattings) {
        let node = world.index_of(id).expect("founders are nodes");
        let mut replicas = Vec::new();
        for duty in map.duties(id, []) {
            if let Duty::Enter { group, is_witness } = duty {
                let random = Incarnation::new(world.creation.rng.next_u128(), is_witness);
                replicas.push((group, binding.replica(cluster, group, is_witness).unwrap_or(random)));
            }
        }
        let host = &mut world.nodes[node];
        host.directory = DirectoryId(binding.disk);
        host.disk = Disk::new(cluster, id, host.directory, &replicas, map);
        host.is_waiting = false;
        if !host.replaced() && world.groups_with(id).any(|group| group.members.is_some()) {
            world.count(Kind::Growth, "founder late");
        }
        formatted.push(node);
    }
    formatted
}

/// Whether none of a founder's groups has begun, and each keeps a majority whose logs are not in doubt without it.
fn may_empty(world: &World<'_>, node: usize) -> bool {
    let id = world.nodes[node].id;
    let is_bad = |other: NodeId| other == id || world.nodes.iter().any(|host| host.id == other && host.is_unsure());
    world.creation.site.survives(id)
        && !world.nodes[node].damaged
        && !world.nodes.iter().any(budget::is_doubtful)
        && world.groups_with(id).next().is_some()
        && world.groups_with(id).all(|group| is_unstarted(group) && group.tolerates(is_bad))
}

fn empty(world: &mut World<'_>, node: usize) {
    world.crash(node, Crash::Kill, 0);
    let host = &mut world.nodes[node];
    let id = host.id;
    world.creation.site.empty(id);
    host.disk.wipe();
    host.damaged = true;
    host.lost = world.creation.rng.chance(30);
    host.is_waiting = !host.lost;
    let what = if host.lost { "founder lost" } else { "founder emptied" };
    world.count(Kind::Growth, what);
    world.trace.event(world.now, b"emptied", || TraceEvent::Node(id, "loses its bound disk", what.to_owned()));
}
