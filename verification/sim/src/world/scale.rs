//! Measures what an idle cluster and a shard's move cost in messages, as the cluster grows.
//!
//! Each group has three nodes of its own, and the cluster has a placement group and no clients. One move runs
//! undisturbed. In another, the first node that announces the new owner dies, and all announcements are lost.

use std::collections::{BTreeMap, BTreeSet};

use drachma_actors::gossip::persistent_peers;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::gossip::MapMessage;
use drachma_protocol::placement::layout::Layout;
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::rng::Rng;
use drachma_protocol::time::Span;

use super::World;
use super::events::{Event, LinkChange};
use crate::checkers::Checkers;
use crate::disk::Crash;
use crate::faults::Swarm;
use crate::network::Endpoint;
use crate::run::Simulation;
use crate::shape::ClusterShape;

const SECOND: u64 = 1_000_000;
/// Time for the bootstrap and the last repetition of its reports, in microseconds.
const WARM_UP: u64 = 7 * SECOND;
/// The length of each measurement, in seconds.
const WINDOW: u64 = 5;

/// The measurements of one cluster.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Scale {
    pub nodes: u64,
    /// The messages that an idle node sends in a second, on average.
    pub idle: u64,
    /// The most peers that an idle node needs links to, except for the placer's, which polls every node.
    pub links: u64,
    /// An undisturbed move.
    pub announced: Spread,
    /// A move whose announcements are lost.
    pub lost: Spread,
}

/// How the maps learn of one move.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Spread {
    /// The messages of map sync, without digests.
    pub messages: u64,
    /// The whole maps among them.
    pub maps: u64,
    /// All messages beyond those of an idle cluster, including the copy and the reports of log positions.
    pub all: u64,
    /// Microseconds from the commit until the map on every running node's disk has the move; `None` if that takes over
    /// 5 s.
    pub time: Option<u64>,
}

/// The messages of one measurement.
#[derive(Default)]
struct Traffic {
    spread: Spread,
    peers: BTreeMap<NodeId, BTreeSet<NodeId>>,
}

/// Measures a cluster of `groups` groups, at least two.
///
/// # Errors
/// The violation, if a role fails an assertion or two maps conflict.
pub fn measure(simulation: &Simulation<'_>, groups: u16, seed: u64) -> Result<Scale, String> {
    let mut rng = Rng::new(seed);
    let swarm = swarm(groups, &mut rng);
    let role_factory = (simulation.role_factory)(&swarm);
    let mut world = World::new(&swarm, role_factory.as_ref(), Checkers::none(), &mut rng, 0).with_event_limit(0);
    world.run_events();
    run(&mut world, WARM_UP, false);
    let Traffic { spread: idle, mut peers } = run(&mut world, WINDOW * SECOND, false);
    let [announced, lost] = [false, true].map(|is_lost| {
        world.runtime.shard_operator.move_shard(&mut world.ctx, &mut world.cluster, GroupId(1), GroupId(2), 0);
        let spread = run(&mut world, WINDOW * SECOND, is_lost).spread;
        Spread { all: spread.all.saturating_sub(idle.all), ..spread }
    });
    let nodes = world.cluster.nodes.len() as u64;
    let map = swarm.shape.cluster();
    for (node, peers) in &mut peers {
        peers.extend(persistent_peers(&map, *node));
    }
    peers.retain(|node, _| world.cluster.leaders.get(&GroupId(0)) != Some(node));
    let links = peers.values().map(|peers| peers.len() as u64).max().unwrap_or(0);
    let scale = Scale { nodes, idle: idle.all / (nodes * WINDOW), links, announced, lost };
    world.ctx.verdict.violation().map_or(Ok(scale), |violation| Err(violation.text.clone()))
}

fn swarm(groups: u16, rng: &mut Rng) -> Swarm {
    let drawn = Swarm::draw(rng);
    let mut shape = ClusterShape::draw(rng, 1);
    shape.groups =
        (1..=groups).map(|group| (GroupId(group), (3 * group - 2..=3 * group).map(NodeId).collect())).collect();
    shape.map = ShardMap::new(Layout::hash(8 * groups), (0..8 * groups).map(|shard| GroupId(shard / 8 + 1)).collect());
    shape.heartbeat = Span::from_millis(75);
    shape.leader_timeout = Span::from_millis(250);
    shape.has_placement = true;
    shape.snapshot_every = u64::MAX;
    let mut swarm = drawn.without_faults(shape, 200);
    swarm.client_count = 0;
    swarm.safety = 3_600 * SECOND;
    swarm.wrong_majority = false;
    swarm.broken_links = None;
    swarm.broadcast_inquiries = 0;
    swarm
}

/// Runs for `length` microseconds, and counts the messages between nodes.
fn run(world: &mut World<'_>, length: u64, loses_announcements: bool) -> Traffic {
    let end = world.ctx.now + length;
    let epoch = world.cluster.shards.map.epoch;
    let mut traffic = Traffic::default();
    let mut committed = None;
    let mut has_crashed = false;
    while world.ctx.queue.next_at().is_some_and(|at| at < end) && !world.ctx.verdict.has_failed() {
        let Some((at, event)) = world.ctx.queue.pop() else { break };
        world.ctx.now = at;
        let is_save = matches!(event, Event::MapSaved { .. });
        match &event {
            Event::Frame { link: (Endpoint::Node(from), Endpoint::Node(to)), .. } => traffic.count(*from, *to),
            Event::Map { node, from, message } => {
                traffic.count(*from, world.cluster.nodes[*node].id);
                traffic.spread.messages += u64::from(!matches!(message, MapMessage::Digest(_)));
                traffic.spread.maps += u64::from(matches!(message, MapMessage::Map(_)));
                if loses_announcements && matches!(message, MapMessage::Announcement(_)) {
                    if let Some(sender) =
                        world.cluster.nodes.index_of(*from).filter(|_| !std::mem::replace(&mut has_crashed, true))
                    {
                        world.cluster.crash(&mut world.ctx, sender, Crash::Kill, 3_600 * SECOND);
                    }
                    continue;
                }
            }
            // The simulator connects all nodes, and tells some of them late. A real node only opens the links that it
            // keeps.
            Event::Link { node, peer, change: LinkChange::Up, .. } => {
                let host = &world.cluster.nodes[*node];
                if at > SECOND || !persistent_peers(&host.disk.map, host.id).contains(peer) {
                    continue;
                }
            }
            _ => {}
        }
        world.dispatch(event);
        committed = committed.or((world.cluster.shards.map.epoch > epoch).then_some(at));
        if let Some(since) = committed.filter(|_| is_save && traffic.spread.time.is_none()) {
            let owners = world.cluster.shards.map.moved();
            let is_known = world.cluster.nodes.iter().all(|node| !node.is_up() || node.disk.map.owners == owners);
            traffic.spread.time = is_known.then_some(at - since);
        }
    }
    world.ctx.now = end;
    traffic
}

impl Traffic {
    fn count(&mut self, from: NodeId, to: NodeId) {
        self.spread.all += 1;
        self.peers.entry(from).or_default().insert(to);
    }
}
