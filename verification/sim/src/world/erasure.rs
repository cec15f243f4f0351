//! Runs erasure on each node's log, and checks its deadline (hazard R23).
//!
//! After the cluster has recovered and passed all other checks, it stays idle until the deadline. Then no log may have an entry from
//! before, and no snapshot a change of a key or a stored reply. Every value that a client has sent is in one of those entries.

use std::collections::BTreeSet;

use drachma_protocol::ids::{GroupId, NodeId, ShardId};
use drachma_protocol::ledger::{Ledger, retained_since};
use drachma_protocol::message::command::Entry;
use drachma_protocol::time::{Date, Span};
use drachma_protocol::wal::erasure::grace;

use super::World;
use super::events::Event;
use crate::checkers::{Checkers, Class};
use crate::clock::EPOCH;
use crate::coverage::Kind;
use crate::disk::device::File;
use crate::disk::wounds::Wounds;
use crate::node::Node;

/// The interval between two steps of erasure, in microseconds.
const STEP_EVERY: u64 = 50_000;
/// What a deadline of seconds cannot include, in microseconds: a leader's delay of up to a second, and the time of the disks.
const SLACK: u64 = 3_000_000;
/// How long a node that can send but not receive may delay erasure, in microseconds. A replica keeps a snapshot for a second after
/// each of its first 16 offers, so that a peer can fetch it, and an entry may have to wait for two snapshots.
const HELD: u64 = 2 * 16 * 1_000_000;
/// An entry is recognised by this many bytes, which have its log time and its date.
const MARKER: usize = 16;

/// The wait for the deadline.
pub(super) struct Deadline {
    /// When the cluster had recovered, in microseconds.
    pub(super) rested: u64,
    /// The beginnings of the entries that were chosen by then.
    markers: BTreeSet<Vec<u8>>,
}

fn period(world: &World<'_>) -> Span {
    Span(world.swarm.shape.erasure * 1_000_000)
}

/// Lets each log that is between two commits take a step.
pub(super) fn on_turn(world: &mut World<'_>) {
    world.at(world.now + STEP_EVERY, Event::Erase);
    for node in 0..world.nodes.len() {
        let period = period(world);
        let host = &mut world.nodes[node];
        if !host.is_up() || host.paused || host.syncing {
            continue;
        }
        let now = Date(host.clocks.wall(world.now));
        match host.disk.with_store(|store| store.erase(now, period, false)) {
            Ok(groups) if groups.is_empty() => {}
            Ok(groups) => {
                for group in groups {
                    world.snapshot_due(node, group);
                }
                world.run_node(node);
            }
            Err(refusal) => world.disk_failed(node, &refusal),
        }
    }
}

/// As [`World::is_over`], but only after the deadline if the run has one.
pub(super) fn is_over(world: &mut World<'_>) -> bool {
    let Some(Deadline { rested, markers }) = &world.newest.erasure else {
        return world.is_over() && !begin_waiting(world);
    };
    let deadline = rested + period(world).0 + grace(period(world)).0 + SLACK;
    if world.now < deadline {
        return false;
    }
    let nodes = || world.nodes.iter().filter(|node| must_erase(world, node));
    let is_due = |node: &&Node| world.now >= deadline + HELD || !may_be_held(world, node);
    if let Some(text) = nodes().filter(is_due).find_map(|node| remainder(world, node, markers)) {
        world.fail("erasure", Class::Safety, text);
        return true;
    }
    nodes().all(|node| is_due(&node) || remainder(world, node, markers).is_none())
}

/// Whether a node shares a group with one that runs but has not healed, and so may ask for offers of a snapshot in vain.
fn may_be_held(world: &World<'_>, node: &Node) -> bool {
    let unhealed = world.nodes.iter().filter(|other| other.is_up() && !world.healthy.contains(&other.id));
    unhealed.flat_map(|other| other.disk.hosted().keys()).any(|group| node.disk.hosted().contains_key(group))
}

/// Returns false if there is no deadline: without the setting, or while a wrong clock has left dates in the future.
fn begin_waiting(world: &mut World<'_>) -> bool {
    let is_set = |(_, ledger, _): (_, &Ledger, _)| ledger.view().capacity().retention().is_some();
    if world.swarm.shape.erasure == 0 || !world.ending.has_passed() {
        return false;
    }
    let entries = || world.chosen.values().flatten();
    if entries().filter_map(|bytes| Entry::date(bytes)).max() > Some(Date(EPOCH + world.now + SLACK / 10))
        || !world.healthy_replicas().all(is_set)
    {
        world.count(Kind::Growth, "erasure had no deadline");
        return false;
    }
    // A leader's first entry is dated in 1970 if the clocks have not agreed yet, and then stays until a later entry is erased. It
    // neither has a value nor drops one.
    let may_stay = |bytes: &[u8]| Entry::leader(bytes).is_some() && Entry::date(bytes) < Some(Date(EPOCH / 2));
    let due = entries().filter(|bytes| !may_stay(bytes));
    let markers = due.filter_map(|bytes| Some(bytes.get(..MARKER)?.to_vec())).collect();
    world.count(Kind::Growth, "erasure checked");
    world.newest.erasure = Some(Deadline { rested: world.now, markers });
    // They have given their verdicts on a history that has ended.
    world.checkers = Checkers::none();
    true
}

/// Whether nothing excuses a node: its disk is sound, it votes in all its groups, and as a witness it waits for no full replica.
fn must_erase(world: &World<'_>, node: &Node) -> bool {
    let applies = |id: NodeId, group: GroupId| {
        world.admits(group, id) && world.healthy_replicas().any(|(other, _, of)| (other.id, of) == (id, group))
    };
    let is_served = |group: GroupId, is_witness: bool| {
        let voters = world.census.voters(group);
        let mut others = voters.iter().filter(|other| **other != node.id);
        world.census.get(group).is_some_and(|it| !it.is_closed)
            && if is_witness {
                world.admits(group, node.id) && others.all(|other| applies(*other, group))
            } else {
                applies(node.id, group)
            }
    };
    let is_sound = !node.damaged && !node.rotten && node.wounds().is_empty();
    let is_running = node.is_up() && world.healthy.contains(&node.id);
    is_running && is_sound && node.disk.hosted().iter().all(|(group, id)| is_served(*group, id.is_witness()))
}

/// Describes the first thing on a node's disk that should be gone.
fn remainder(world: &World<'_>, node: &Node, markers: &BTreeSet<Vec<u8>>) -> Option<String> {
    let device = node.disk.device();
    let shape = &world.swarm.shape;
    device.files().into_iter().find_map(|(file, _)| {
        let what = match file {
            // The simulated device keeps the bytes of a file that it has lost. On a real one, nothing would be left to erase.
            _ if device.wounds_of(file).is_some_and(Wounds::is_missing) => return None,
            File::Segment(_) => {
                let mut windows = device.bytes(file).windows(MARKER);
                windows.any(|window| window[0] != 0 && markers.contains(window)).then_some("an old entry")?
            }
            File::Snapshot(group, slot) | File::Twin(group, slot) => {
                let ledger = node.disk.peek(slot, &shape.genesis(group), shape.parts)?;
                let shards = (0..shape.map.layout.shards() as u16).map(ShardId);
                let mut queues = shards.filter_map(|shard| ledger.timeline().key_queues(shard)).flatten();
                let has_change = queues.any(|queue| !queue.numbers().is_empty());
                has_change.then_some("a change of a key").or(retained_since(ledger.view()).map(|(_, cause)| cause))?
            }
            _ => return None,
        };
        Some(format!("after the deadline, {file:?} of {} still has {what}", node.id))
    })
}
