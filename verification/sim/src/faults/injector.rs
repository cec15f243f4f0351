//! Picks a run's faults one by one, from the kinds in its [`Swarm`].

use std::collections::BTreeSet;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::faults::FailpointStep;
use drachma_protocol::message::members::MembersCall;
use drachma_protocol::placement::cluster::GroupFact;
use drachma_protocol::rng::Rng;

use crate::clock::{Drift, HOUR};
use crate::disk::Crash;
use crate::draw::{between, exponential, permille, pick, shuffle};
use crate::network::{Endpoint, Link, LinkFaultRates};
use crate::shape::ClusterShape;

use super::{FaultKind, FaultPoint, SkippedFaults, Swarm, TrapPoint};

/// The state of the cluster, as far as the injector sees it.
pub struct InjectorView<'a> {
    /// The nodes that are up and not paused.
    pub running: &'a [NodeId],
    /// How many nodes are down or paused.
    pub down: usize,
    /// The nodes that lead a group, judging by their traffic.
    pub leaders: &'a [NodeId],
}

/// Damage to a disk. The world ensures that no group suffers more than it can tolerate.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum DiskDamage {
    /// A stored bit flips.
    Rot,
    /// A bit flips in the next read; the disk has the correct data.
    Misread,
    /// A completed write went to the wrong location.
    Misdirect,
    /// The end of a file is missing.
    Truncate,
    /// No space for another file, until the node has stopped because of it.
    Fill,
    FailSync,
    /// The directory is emptied while the node is down.
    Wipe {
        /// An operator formats it again.
        formatted: bool,
    },
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct LoopCrash {
    /// Time since the last start, in microseconds.
    pub up: u64,
    pub crash: Crash,
    /// Downtime in microseconds.
    pub down: u64,
}

/// An action for the world. Durations are in microseconds.
#[derive(Clone, Debug, PartialEq)]
pub enum FaultAction {
    /// Cut these links for this long.
    Cut(BTreeSet<Link>, u64),
    /// Stall these links, each for its duration.
    Clog(Vec<(Link, u64)>),
    /// Stall all links of these nodes, each from one time to another, counted from now.
    Swizzle(Vec<(NodeId, u64, u64)>),
    /// Crash this node; it restarts after this long.
    Crash(NodeId, Crash, u64),
    /// Crash this node, or any node if there is none, when it reaches this point for the nth time; it restarts after
    /// this long.
    CrashAt(Option<NodeId>, TrapPoint, u32, Crash, u64),
    /// Crash this node during its next sync for this long, then again in each of these ways.
    CrashLoop(NodeId, u64, Vec<LoopCrash>),
    /// Pause this node for this long.
    Pause(NodeId, u64),
    /// Pause this node, or any node if there is none, for this long when it reaches this point for the nth time.
    PauseAt(Option<NodeId>, TrapPoint, u32, u64),
    /// Damage the disk of this node; if the node stops because of that, it stays down for this long.
    Damage(NodeId, DiskDamage, u64),
    /// Flip a bit on the disk of this running node.
    Rot(NodeId),
    /// Every step of this node takes the first duration, for the second.
    Slow(NodeId, u64, u64),
    /// Each sync of this node's log takes at least `time`, for `length`.
    SlowSyncs {
        node: NodeId,
        time: u64,
        length: u64,
    },
    /// Crash these nodes; each restarts after its own downtime.
    Blackout(Crash, Vec<(NodeId, u64)>),
    /// Move this node's monotonic clock forward.
    ClockJump(NodeId, u64),
    /// Run this node's monotonic clock at this many millionths of the correct rate.
    ClockDrift(NodeId, u64),
    /// Set all wall clocks again.
    WallClock,
    /// Add these faults to these links for this long, on top of everything else.
    LinkFaults(BTreeSet<Link>, LinkFaultRates, u64),
    /// Restart this node at once, or start it if it is down.
    Restart(NodeId),
    Resume(NodeId),
    /// An operator hands over the leadership of this group.
    LeaderHandover(GroupId),
    /// An operator moves a shard from the first group to the second. The number selects the shard, modulo the first
    /// group's shard count.
    MoveShard(GroupId, GroupId, usize),
    /// An operator orders a change of a group's members, and repeats the order until they change.
    ChangeMembers(GroupId, MembersCall),
    /// An operator bootstraps a group.
    AddGroup(GroupFact),
    /// An operator moves all shards out of a group, and closes it.
    RemoveGroup(GroupId),
}

pub struct Injector {
    // Each fault has its own stream, so that leaving one out changes no other.
    streams: Rng,
    rng: Rng,
    drawn: u64,
    skipped: SkippedFaults,
    kinds: Vec<FaultKind>,
    mean_gap: u64,
    mean_length: u64,
    leader_timeout: u64,
    inquire_after: u64,
    max_down: usize,
    torn: u64,
    mean_sync: u64,
    drift: Drift,
    nodes: Vec<NodeId>,
    groups: Vec<Vec<NodeId>>,
    clients: u32,
    has_moves: bool,
    has_member_changes: bool,
}

impl Injector {
    pub fn new(swarm: &Swarm, mut streams: Rng) -> Injector {
        Injector {
            rng: streams.fork(),
            streams,
            drawn: 0,
            skipped: swarm.skipped.clone(),
            kinds: swarm.kinds.clone(),
            mean_gap: swarm.mean_gap,
            mean_length: swarm.mean_length,
            leader_timeout: swarm.shape.leader_timeout.0,
            inquire_after: swarm.shape.inquire_after.0,
            max_down: swarm.max_down,
            torn: swarm.disk.torn,
            mean_sync: swarm.disk.mean_sync,
            drift: swarm.drift,
            nodes: swarm.shape.nodes(),
            groups: swarm.shape.groups.iter().map(|(_, nodes)| nodes.clone()).collect(),
            clients: swarm.client_count,
            has_moves: swarm.shard_moves.is_some(),
            has_member_changes: swarm.members.is_some(),
        }
    }

    /// Aims at the voters of this topology from now on.
    pub fn set_topology(&mut self, topology: &ClusterShape) {
        self.groups = topology.groups.iter().map(|(_, nodes)| nodes.clone()).collect();
    }

    /// The number of faults drawn so far, including those left out.
    pub fn drawn(&self) -> u64 {
        self.drawn
    }

    /// Time until the next fault, or nothing if there are none.
    pub fn next_gap(&mut self) -> Option<u64> {
        self.rng = self.streams.fork();
        let gap = exponential(&mut self.rng, self.mean_gap);
        (!self.kinds.is_empty()).then_some(gap)
    }

    /// The next fault, if one is possible now.
    pub fn next_fault(&mut self, view: &InjectorView<'_>) -> Option<(FaultKind, FaultAction)> {
        // Faults at trap points are drawn more often than other kinds, because there are many points to cover.
        let mut at_point = [FaultKind::CrashPoint, FaultKind::PausePoint].into_iter();
        let at_point = at_point.find(|kind| self.kinds.contains(kind) && self.rng.chance(20));
        let kind = if let Some(kind) = at_point { kind } else { pick(&mut self.rng, &self.kinds) };
        let number = self.drawn;
        self.drawn += 1;
        if self.skipped.covers(number, kind) {
            return None;
        }
        let duration = exponential(&mut self.rng, self.mean_length).max(1);
        let action = match kind {
            FaultKind::Partition | FaultKind::OneWay => Some(FaultAction::Cut(self.partition(kind, view), duration)),
            FaultKind::Bridge => Some(FaultAction::Cut(self.bridge(), duration)),
            FaultKind::ClientCut => Some(FaultAction::Cut(self.client_partition(), duration)),
            FaultKind::Clog => Some(FaultAction::Clog(self.clogs(duration))),
            FaultKind::Swizzle => Some(FaultAction::Swizzle(self.swizzle(duration))),
            FaultKind::Kill => self.draw_victim(view).map(|node| FaultAction::Crash(node, Crash::Kill, duration)),
            FaultKind::PowerLoss => {
                self.draw_victim(view).map(|node| FaultAction::Crash(node, self.power_loss(), duration))
            }
            FaultKind::CrashPoint => self.draw_victim(view).map(|node| {
                let crash = self.draw_crash_kind();
                let skip = self.rng.below(4) as u32;
                let node = self.rng.chance(30).then_some(node);
                FaultAction::CrashAt(node, self.draw_trap_point(), skip, crash, duration)
            }),
            FaultKind::CrashLoop => self
                .draw_victim(view)
                .map(|node| FaultAction::CrashLoop(node, duration / 4 + 1, self.crash_loop(duration))),
            FaultKind::Pause => {
                self.draw_victim(view).map(|node| FaultAction::Pause(node, self.pause_length(duration)))
            }
            FaultKind::PausePoint => self.draw_victim(view).map(|node| {
                let skip = self.rng.below(4) as u32;
                let node = self.rng.chance(30).then_some(node);
                // A leader has most to lose between a round and its responses.
                let point = match self.rng.below(4) {
                    0 | 1 => TrapPoint::After(FaultPoint::Send(FailpointStep::Heartbeat)),
                    2 => TrapPoint::AfterRequest,
                    _ => self.draw_trap_point(),
                };
                FaultAction::PauseAt(node, point, skip, self.pause_length(duration))
            }),
            FaultKind::BitRot => self.disk_damage(view, DiskDamage::Rot, duration),
            FaultKind::Misread => self.disk_damage(view, DiskDamage::Misread, duration),
            FaultKind::Misdirected => self.disk_damage(view, DiskDamage::Misdirect, duration),
            FaultKind::DiskFull => self.disk_damage(view, DiskDamage::Fill, duration),
            FaultKind::FailedSync => self.disk_damage(view, DiskDamage::FailSync, duration),
            FaultKind::Wipe => {
                let formatted = self.rng.chance(50);
                self.disk_damage(view, DiskDamage::Wipe { formatted }, duration)
            }
            FaultKind::Slow => self.draw_victim(view).map(|node| {
                let step = pick(&mut self.rng, &[40, 200, 1_000, 4_000]);
                FaultAction::Slow(node, step, duration)
            }),
            // All at once is less frequent than one at a time.
            FaultKind::GroupLoss => self.rng.chance(20).then(|| self.group_loss(duration)),
            FaultKind::Blackout => self.rng.chance(20).then(|| self.blackout(duration, self.nodes.clone())),
            FaultKind::ClockJump => {
                let longest = pick(&mut self.rng, &[100_000, 2_000_000, 60_000_000, HOUR]);
                let by = between(&mut self.rng, 1, longest);
                Some(FaultAction::ClockJump(pick(&mut self.rng, &self.nodes), by))
            }
            FaultKind::ClockDrift => {
                let rate = self.drift.draw(&mut self.rng);
                Some(FaultAction::ClockDrift(pick(&mut self.rng, &self.nodes), rate))
            }
            FaultKind::WallClock => Some(FaultAction::WallClock),
        };
        action.map(|action| (kind, action))
    }

    fn disk_damage(&mut self, view: &InjectorView<'_>, damage: DiskDamage, duration: u64) -> Option<FaultAction> {
        self.draw_victim(view).map(|node| FaultAction::Damage(node, damage, duration))
    }

    /// Draws a running node, often a leader, unless too many are down already.
    fn draw_victim(&mut self, view: &InjectorView<'_>) -> Option<NodeId> {
        if view.down >= self.max_down || view.running.is_empty() {
            return None;
        }
        let leaders: Vec<NodeId> = view.leaders.iter().copied().filter(|node| view.running.contains(node)).collect();
        let aims_at_leader = self.rng.chance(50) && !leaders.is_empty();
        Some(pick(&mut self.rng, if aims_at_leader { &leaders } else { view.running }))
    }

    /// The duration of a pause: often just long enough for the other nodes to elect a new leader, and sometimes until
    /// nodes that wait for the group begin to ask all of its members.
    fn pause_length(&mut self, duration: u64) -> u64 {
        let timeout = self.leader_timeout;
        let inquiries = 8 * self.inquire_after;
        match self.rng.below(4) {
            0 | 1 => between(&mut self.rng, timeout, 5 * timeout),
            2 => 2 * timeout + between(&mut self.rng, 0, inquiries),
            _ => duration,
        }
    }

    /// Kills, each soon after the previous start, while recovered data may not have been synced; then a power loss.
    fn crash_loop(&mut self, duration: u64) -> Vec<LoopCrash> {
        let kills = self.rng.below(3);
        let last = self.power_loss();
        let mean_up = 2 * self.mean_sync;
        let mut draw_crash = |crash, down| LoopCrash { up: 1 + exponential(&mut self.rng, mean_up), crash, down };
        let mut crashes: Vec<LoopCrash> = (0..kills).map(|_| draw_crash(Crash::Kill, duration / 4 + 1)).collect();
        crashes.push(draw_crash(last, duration));
        crashes
    }

    fn power_loss(&self) -> Crash {
        Crash::PowerLoss { torn: self.torn }
    }

    fn draw_crash_kind(&mut self) -> Crash {
        if self.rng.chance(50) { Crash::Kill } else { self.power_loss() }
    }

    fn draw_trap_point(&mut self) -> TrapPoint {
        let wants_move = self.has_moves && self.rng.chance(50);
        let wants_reconfiguration = self.has_member_changes && !wants_move && self.rng.chance(25);
        let is_wanted = |point: &TrapPoint| {
            (point.is_move_step(), point.is_reconfiguration_step()) == (wants_move, wants_reconfiguration)
        };
        let points: Vec<TrapPoint> = TrapPoint::all().into_iter().filter(is_wanted).collect();
        match pick(&mut self.rng, &points) {
            TrapPoint::Effects(_) => TrapPoint::Effects(between(&mut self.rng, 1, 40) as u32),
            point => point,
        }
    }

    fn partition(&mut self, kind: FaultKind, view: &InjectorView<'_>) -> BTreeSet<Link> {
        let mut nodes = self.nodes.clone();
        shuffle(&mut self.rng, &mut nodes);
        let alone = self.rng.chance(50);
        if alone && let Some(leader) = view.leaders.first() {
            let leader = if view.leaders.len() > 1 { pick(&mut self.rng, view.leaders) } else { *leader };
            nodes.sort_by_key(|node| *node != leader);
        }
        let first = if alone { 1 } else { between(&mut self.rng, 1, nodes.len().max(2) as u64 - 1) as usize };
        let (left, right) = nodes.split_at(first.min(nodes.len()));
        let direction = if kind == FaultKind::OneWay { Direction::Forward } else { Direction::Both };
        let mut links = between_sides(left, right, direction);
        if kind == FaultKind::OneWay && self.rng.chance(50) {
            links = links.into_iter().map(|(a, b)| (b, a)).collect();
        }
        links
    }

    /// Two majorities of one of the groups, with one node in common.
    fn bridge(&mut self) -> BTreeSet<Link> {
        let group = self.rng.below(self.groups.len() as u64) as usize;
        bridge(&mut self.rng, &self.groups[group], &self.nodes)
    }

    fn swizzle(&mut self, duration: u64) -> Vec<(NodeId, u64, u64)> {
        let mut nodes = self.nodes.clone();
        shuffle(&mut self.rng, &mut nodes);
        nodes.truncate(between(&mut self.rng, 1, nodes.len() as u64) as usize);
        swizzle(&mut self.rng, &nodes, duration)
    }

    fn group_loss(&mut self, duration: u64) -> FaultAction {
        let group = self.rng.below(self.groups.len() as u64) as usize;
        let long = duration.saturating_mul(between(&mut self.rng, 3, 10)).min(20_000_000);
        self.blackout(long, self.groups[group].clone())
    }

    fn client_partition(&mut self) -> BTreeSet<Link> {
        let direction = pick(&mut self.rng, &[Direction::Forward, Direction::Backward, Direction::Both]);
        client_links(self.clients, &self.nodes, direction)
    }

    fn clogs(&mut self, duration: u64) -> Vec<(Link, u64)> {
        let mut clogs = Vec::new();
        let share = between(&mut self.rng, 50, 700);
        for (a, b) in self.nodes.iter().flat_map(|a| self.nodes.iter().map(move |b| (*a, *b))) {
            if a != b && permille(&mut self.rng, share) {
                clogs.push(((Endpoint::Node(a), Endpoint::Node(b)), exponential(&mut self.rng, duration) + 1));
            }
        }
        clogs
    }

    fn blackout(&mut self, duration: u64, nodes: Vec<NodeId>) -> FaultAction {
        let crash = self.draw_crash_kind();
        let downtimes = nodes.into_iter().map(|node| (node, duration + exponential(&mut self.rng, 100_000))).collect();
        FaultAction::Blackout(crash, downtimes)
    }
}

/// Two majorities of these members with one node in common; every other node is on one of the sides.
pub(crate) fn bridge(rng: &mut Rng, members: &[NodeId], nodes: &[NodeId]) -> BTreeSet<Link> {
    let mut sides = members.to_vec();
    shuffle(rng, &mut sides);
    sides.pop(); // The node that reaches both sides.
    let (left, right) = sides.split_at(sides.len() / 2);
    let mut left = left.to_vec();
    let mut right = right.to_vec();
    for node in nodes.iter().filter(|node| !members.contains(node)) {
        if rng.chance(50) { left.push(*node) } else { right.push(*node) }
    }
    between_sides(&left, &right, Direction::Both)
}

/// All links of these nodes stall, one node after the other, and recover in another order: node, start, end.
pub(crate) fn swizzle(rng: &mut Rng, nodes: &[NodeId], duration: u64) -> Vec<(NodeId, u64, u64)> {
    let mut nodes = nodes.to_vec();
    let step = duration / nodes.len() as u64;
    let last = duration;
    let stops: Vec<(u64, NodeId)> = (0..).map(|n| n * step).zip(nodes.iter().copied()).collect();
    shuffle(rng, &mut nodes);
    let release = |node| last + step * nodes.iter().position(|other| *other == node).map_or(0, |n| n as u64);
    stops.into_iter().map(|(stop, node)| (node, stop, release(node).max(stop + 1))).collect()
}

/// Which links between two sides are meant. `Forward` leads from the first side to the second.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Direction {
    Forward,
    Backward,
    Both,
}

pub(crate) fn between_sides(left: &[NodeId], right: &[NodeId], direction: Direction) -> BTreeSet<Link> {
    let left: Vec<Endpoint> = left.iter().copied().map(Endpoint::Node).collect();
    links_to_nodes(&left, right, direction)
}

/// The links between all clients and these nodes. `Forward` is the way of requests.
pub(crate) fn client_links(clients: u32, nodes: &[NodeId], direction: Direction) -> BTreeSet<Link> {
    let clients: Vec<Endpoint> = (0..clients).map(Endpoint::Client).collect();
    links_to_nodes(&clients, nodes, direction)
}

fn links_to_nodes(others: &[Endpoint], nodes: &[NodeId], direction: Direction) -> BTreeSet<Link> {
    let mut links = BTreeSet::new();
    for &other in others {
        for node in nodes.iter().copied().map(Endpoint::Node) {
            if direction != Direction::Backward {
                links.insert((other, node));
            }
            if direction != Direction::Forward {
                links.insert((node, other));
            }
        }
    }
    links
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_is_drawn_and_can_act() {
        let mut acted = BTreeSet::new();
        for seed in 0..100 {
            let mut rng = Rng::new(seed);
            let swarm = Swarm::draw(&mut rng);
            let nodes = swarm.shape.nodes();
            let mut injector = Injector::new(&swarm, rng);
            let view = InjectorView { running: &nodes, down: 0, leaders: &nodes[..1] };
            for _ in 0..20 {
                if injector.next_gap().is_some() {
                    acted.extend(injector.next_fault(&view).map(|(kind, _)| kind));
                }
            }
        }
        assert_eq!(acted.into_iter().collect::<Vec<_>>(), FaultKind::ALL);
    }

    #[test]
    fn a_bridge_leaves_two_majorities_of_a_group_that_share_one_node() {
        for seed in 0..200 {
            let mut rng = Rng::new(seed);
            let swarm = Swarm::draw(&mut rng);
            let links = Injector::new(&swarm, rng).bridge();
            let reaches = |a: NodeId, b: NodeId| !links.contains(&(Endpoint::Node(a), Endpoint::Node(b)));
            let is_bridged = |nodes: &Vec<NodeId>| {
                let heard = |node: &&NodeId| nodes.iter().filter(|other| reaches(**node, **other)).count();
                let all = nodes.iter().filter(|node| heard(node) == nodes.len()).count();
                let halves = nodes.iter().filter(|node| heard(node) == nodes.len() / 2 + 1).count();
                (all, halves) == (1, nodes.len() - 1)
            };
            assert!(swarm.shape.groups.iter().any(|(_, nodes)| is_bridged(nodes)), "seed {seed}");
        }
    }

    #[test]
    fn a_swizzle_stops_nodes_one_by_one_and_releases_them_in_another_order() {
        let mut orders = BTreeSet::new();
        for seed in 0..200 {
            let mut rng = Rng::new(seed);
            let swarm = Swarm::draw(&mut rng);
            let stops = Injector::new(&swarm, rng).swizzle(1_000_000);
            assert!(stops.iter().all(|(_, stop, release)| stop < release));
            assert!(stops.is_sorted_by_key(|(_, stop, _)| *stop));
            orders.insert(stops.is_sorted_by_key(|(.., release)| *release));
        }
        assert_eq!(orders.len(), 2);
    }

    #[test]
    fn no_more_nodes_go_down_than_may() {
        for seed in 0..50 {
            let mut rng = Rng::new(seed);
            let mut swarm = Swarm::draw(&mut rng);
            swarm.kinds = vec![FaultKind::Kill, FaultKind::Pause];
            swarm.max_down = 1;
            let nodes = swarm.shape.nodes();
            let mut injector = Injector::new(&swarm, rng);
            assert_eq!(injector.next_fault(&InjectorView { running: &nodes, down: 1, leaders: &[] }), None);
        }
    }
}
