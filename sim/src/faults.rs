//! Faults: each seed first draws the kinds of faults of its run and their strength (swarm testing), then each fault one
//! by one.
//!
//! This file only decides; the [`world`](crate::world) carries out.

use std::collections::BTreeSet;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::faults::FailpointStep;
use drachma_protocol::message::members::MembersCall;
use drachma_protocol::placement::cluster::GroupFact;
use drachma_protocol::rng::Rng;

use crate::client::ClientOptions;
use crate::client::pending_accounts::LONGEST_TIMEOUT;
use crate::clock::{Drift, HOUR};
use crate::disk::Crash;
use crate::draw::{between, exponential, permille, pick, shuffle};
use crate::network::{Endpoint, Link, NetworkOptions, Weather};
use crate::shape::Shape;

/// A kind of fault with a duration. Permanent faults of the network are in [`NetworkOptions`].
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum FaultKind {
    /// Two sides that cannot reach each other.
    Partition,
    /// Two sides, one of which does not receive the other's messages.
    OneWay,
    /// Two majorities with one node in common.
    Bridge,
    /// Clients cannot reach the nodes, or do not get their responses.
    ClientCut,
    /// Links that stall and then deliver in a burst.
    Clog,
    /// All links of some nodes stall, one node after the other, and recover in another order.
    Swizzle,
    /// A process is killed.
    Kill,
    /// A machine loses power.
    PowerLoss,
    /// A node crashes at a chosen point of its work.
    CrashPoint,
    /// A process is killed several times, each time soon after its start; then its machine loses power.
    CrashLoop,
    /// A process is paused and then finds everything that has arrived meanwhile.
    Pause,
    /// A process is paused at a chosen point of its work.
    PausePoint,
    /// Every step of a node takes many times as long.
    Slow,
    /// All nodes of a group are down for a long time.
    GroupLoss,
    /// All nodes go down at once.
    Blackout,
    /// A bit on a disk flips.
    BitRot,
    /// A bit flips during a read from the disk.
    Misread,
    /// A write went to the wrong location.
    Misdirected,
    /// A disk has no space for another file.
    DiskFull,
    /// A sync fails.
    FailedSync,
    /// A data directory is emptied, and perhaps formatted again.
    Wipe,
    /// The monotonic clock of a node jumps forward by up to an hour.
    ClockJump,
    /// The clock of a node runs at a different rate.
    ClockDrift,
    /// The wall clocks of all nodes are set again: some correct, the others an hour off, jumping, too slow or too fast.
    WallClock,
}

impl FaultKind {
    /// Every kind.
    pub const ALL: [FaultKind; 24] = [
        FaultKind::Partition,
        FaultKind::OneWay,
        FaultKind::Bridge,
        FaultKind::ClientCut,
        FaultKind::Clog,
        FaultKind::Swizzle,
        FaultKind::Kill,
        FaultKind::PowerLoss,
        FaultKind::CrashPoint,
        FaultKind::CrashLoop,
        FaultKind::Pause,
        FaultKind::PausePoint,
        FaultKind::Slow,
        FaultKind::GroupLoss,
        FaultKind::Blackout,
        FaultKind::BitRot,
        FaultKind::Misread,
        FaultKind::Misdirected,
        FaultKind::DiskFull,
        FaultKind::FailedSync,
        FaultKind::Wipe,
        FaultKind::ClockJump,
        FaultKind::ClockDrift,
        FaultKind::WallClock,
    ];

    /// Its name in reports.
    pub const fn name(self) -> &'static str {
        match self {
            FaultKind::Partition => "partition",
            FaultKind::OneWay => "one-way partition",
            FaultKind::Bridge => "bridge",
            FaultKind::ClientCut => "clients cut off",
            FaultKind::Clog => "clog",
            FaultKind::Swizzle => "swizzle-clog",
            FaultKind::Kill => "kill",
            FaultKind::PowerLoss => "power loss",
            FaultKind::CrashPoint => "crash at a point",
            FaultKind::CrashLoop => "crash loop",
            FaultKind::Pause => "pause",
            FaultKind::PausePoint => "pause at a point",
            FaultKind::Slow => "slow node",
            FaultKind::GroupLoss => "loss of a group",
            FaultKind::Blackout => "blackout",
            FaultKind::ClockJump => "clock jump",
            FaultKind::ClockDrift => "clock drift",
            FaultKind::WallClock => "wall clock",
            FaultKind::BitRot => "bit rot",
            FaultKind::Misread => "bit rot on read",
            FaultKind::Misdirected => "misdirected write",
            FaultKind::DiskFull => "disk full",
            FaultKind::FailedSync => "failed sync",
            FaultKind::Wipe => "wiped directory",
        }
    }
}

/// A step of a node, before or after which it may crash or be paused.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum FaultPoint {
    /// Records are written to the log.
    Append,
    /// A message leaves the node.
    Leaves(FailpointStep),
    /// A decision is proposed.
    Decide,
    /// The coordinator learns that a decision has been applied.
    Decided,
    /// A snapshot is written.
    Snapshot,
    /// A shard moves.
    Move(MoveStep),
    /// The cluster map is saved.
    SaveMap,
    /// A replica is created.
    Enter,
    /// A replica is deleted.
    Leave,
}

/// A step of a move, in the order in which they happen.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum MoveStep {
    /// The source sends a piece of the copy.
    Piece,
    /// The target acknowledges a piece.
    Progress,
    /// The source proposes an attempt to hand the shard over.
    Drain,
    /// The source sends the last piece of the frozen shard.
    Seal,
    /// The target says that its copy is complete.
    Complete,
    /// The source proposes the commit.
    Commit,
    /// The source sends the decision.
    End,
    /// The target proposes the decision.
    Arrive,
    /// The target acknowledges the decision.
    Ended,
}

/// A point at which a node can crash or be paused.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Point {
    /// The device has finished a sync except for its last step: nothing is durable.
    BeforeSync,
    /// A sync is complete, but no role has been notified.
    AfterSync,
    /// The roles have been notified of a sync and have reacted.
    AfterPersisted,
    /// A client's request has arrived, and the roles have processed it.
    AfterRequest,
    /// Before the step has any effect.
    Before(FaultPoint),
    /// After the step, before anything else.
    After(FaultPoint),
    /// After this many more effects: in the middle of the effects of a step.
    Effects(u32),
}

/// Every step with the names of the points before and after it.
const DEEDS: [(FaultPoint, &str, &str); 24] = [
    (FaultPoint::Append, "before append", "after append"),
    (FaultPoint::Leaves(FailpointStep::Promise), "before promise", "after promise"),
    (FaultPoint::Leaves(FailpointStep::Accepted), "before accepted", "after accepted"),
    (FaultPoint::Leaves(FailpointStep::Heartbeat), "before heartbeat", "after heartbeat"),
    (FaultPoint::Leaves(FailpointStep::Prepare), "before prepare", "after prepare"),
    (FaultPoint::Leaves(FailpointStep::Vote), "before vote", "after vote"),
    (FaultPoint::Decide, "before decide", "after decide"),
    (FaultPoint::Decided, "before decided", "after decided"),
    (FaultPoint::Leaves(FailpointStep::Resolve), "before resolve", "after resolve"),
    (FaultPoint::Leaves(FailpointStep::Resolved), "before resolved", "after resolved"),
    (FaultPoint::Leaves(FailpointStep::Answer), "before acknowledge", "after acknowledge"),
    (FaultPoint::Snapshot, "before snapshot", "after snapshot"),
    (FaultPoint::Move(MoveStep::Piece), "before piece", "after piece"),
    (FaultPoint::Move(MoveStep::Progress), "before progress", "after progress"),
    (FaultPoint::Move(MoveStep::Drain), "before drain", "after drain"),
    (FaultPoint::Move(MoveStep::Seal), "before seal", "after seal"),
    (FaultPoint::Move(MoveStep::Complete), "before complete", "after complete"),
    (FaultPoint::Move(MoveStep::Commit), "before give away", "after give away"),
    (FaultPoint::Move(MoveStep::End), "before move end", "after move end"),
    (FaultPoint::Move(MoveStep::Arrive), "before take over", "after take over"),
    (FaultPoint::Move(MoveStep::Ended), "before move ended", "after move ended"),
    (FaultPoint::SaveMap, "before map", "after map"),
    (FaultPoint::Enter, "before enter", "after enter"),
    (FaultPoint::Leave, "before leave", "after leave"),
];

impl Point {
    /// Every point, with one representative of [`Point::Effects`].
    pub fn all() -> Vec<Point> {
        let mut points =
            vec![Point::BeforeSync, Point::AfterSync, Point::AfterPersisted, Point::AfterRequest, Point::Effects(1)];
        points.extend(DEEDS.into_iter().flat_map(|(deed, ..)| [Point::Before(deed), Point::After(deed)]));
        points
    }

    /// Whether only a move reaches it.
    fn is_of_move(self) -> bool {
        matches!(self, Point::Before(FaultPoint::Move(_)) | Point::After(FaultPoint::Move(_)))
    }

    /// Whether only a change of members or groups reaches it often.
    fn is_of_growth(self) -> bool {
        let (Point::Before(step) | Point::After(step)) = self else { return false };
        matches!(step, FaultPoint::SaveMap | FaultPoint::Enter | FaultPoint::Leave)
    }

    /// Its name in reports and scripts.
    pub fn name(self) -> &'static str {
        let names = |deed| DEEDS.into_iter().find(|(known, ..)| *known == deed).expect("every step has its names");
        match self {
            Point::BeforeSync => "before sync",
            Point::AfterSync => "after sync",
            Point::AfterPersisted => "after what follows a sync",
            Point::AfterRequest => "after what follows a request",
            Point::Effects(_) => "in the middle of a step",
            Point::Before(deed) => names(deed).1,
            Point::After(deed) => names(deed).2,
        }
    }

    /// The step, and whether the point is before it, if a real node supports a failpoint there.
    pub fn step(self) -> Option<(FailpointStep, bool)> {
        match self {
            Point::Before(FaultPoint::Leaves(step)) => Some((step, true)),
            Point::After(FaultPoint::Leaves(step)) => Some((step, false)),
            _ => None,
        }
    }
}

/// How slow and how faulty disks are.
#[derive(Clone, Debug)]
pub struct DiskOptions {
    /// Mean duration of a sync, exponentially distributed, in microseconds.
    pub mean_sync: u64,
    /// Per 1,000 syncs: those that take a hundred times as long.
    pub slow: u64,
    /// Per 1,000 losses of unsynced records: those that leave garbage at the end of the log.
    pub torn: u64,
}

/// Faults that are drawn but not carried out, to find out which of them a failure needs.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Withheld {
    /// Only the faults before this number are carried out.
    pub from: Option<u64>,
    /// The numbers of single faults left out, from 0.
    pub numbers: BTreeSet<u64>,
    /// The kinds of faults left out.
    pub kinds: BTreeSet<FaultKind>,
}

impl Withheld {
    fn covers(&self, number: u64, kind: FaultKind) -> bool {
        self.from.is_some_and(|from| number >= from) || self.numbers.contains(&number) || self.kinds.contains(&kind)
    }
}

/// Everything that a seed decides about a run.
#[derive(Clone, Debug)]
pub struct Swarm {
    /// The cluster.
    pub shape: Shape,
    /// The network.
    pub network: NetworkOptions,
    /// The disks.
    pub disk: DiskOptions,
    /// The kinds of faults in this run.
    pub kinds: Vec<FaultKind>,
    /// The faults that are left out.
    pub withheld: Withheld,
    /// The mean time between faults, in microseconds.
    pub mean_gap: u64,
    /// The mean duration of a fault, in microseconds.
    pub mean_length: u64,
    /// Per 1,000 proposals of a role to the leader on its node: those delivered twice.
    pub echoes: u64,
    /// The mean delay of the second delivery, in microseconds.
    pub mean_echo: u64,
    /// Per 1,000 inquiries about a transaction in doubt: those sent to all nodes of the group at once.
    pub asked_around: u64,
    /// Per 1,000 proposals with a Begin: those delayed on the way to the leader on the same node.
    pub late: u64,
    /// The mean of that delay in microseconds. If the node loses leadership meanwhile, the proposal waits until it
    /// leads again.
    pub mean_late: u64,
    /// The most nodes that may be down at a time, except in a blackout.
    pub most_down: usize,
    /// The behaviour of the clients.
    pub clients: ClientOptions,
    /// The number of clients.
    pub client_count: u32,
    /// Duration of the safety phase, with faults and new operations, in microseconds.
    pub safety: u64,
    /// Drift of the monotonic clocks.
    pub drift: Drift,
    /// The wall clocks of a majority may be wrong at the same time, so that no node can know the date.
    pub wrong_majority: bool,
    /// Only a quorum of each group is healed at the end; other nodes may stay down or cut off.
    pub quorum_only: bool,
    /// A client sends malformed requests.
    pub malformed_client: bool,
    /// Mean time between leadership transfers requested by an operator, in microseconds, if there are any.
    pub moves: Option<u64>,
    /// Mean time between two turns of an operator who moves shards, in microseconds, if there is one.
    pub shard_moves: Option<u64>,
    /// Mean time between two turns of an operator who changes members, in microseconds, if there is one.
    pub members: Option<u64>,
    /// This operator uses witnesses.
    pub witnesses: bool,
    /// The most groups that it founds, if shards move. With none, it closes none either.
    pub new_groups: usize,
    /// Mean time between two checks by an operator who replaces lost disks, in microseconds, if there is one.
    pub repairs: Option<u64>,
    /// Time between two changes of the users' rights, in microseconds; `None` in a run without users.
    pub rights: Option<u64>,
    /// How long the healed part may take to recover, in microseconds, if not [`Swarm::bound`].
    pub liveness: Option<u64>,
}

/// Duration of the safety phase in microseconds: rare failures need several faults in sequence.
const SAFETY: u64 = 60_000_000;

impl Swarm {
    /// Draws a run.
    pub fn draw(rng: &mut Rng) -> Swarm {
        let (moves, repairs, wrong_majority) = (moves(rng), repairs(rng), wrong_majority(rng));
        let (rights, shard_moves) = (rights(rng), shard_moves(rng));
        let mut own = Rng::new(rng.clone().next_u64() ^ 0x006d_656d_6265_7273);
        let groups = pick(rng, &[1, 2, 3, 3, 3, 3, 3, 3]);
        let shape = Shape::draw(rng, groups);
        let mut mean_gaps = [300_000, 1_000_000, 3_000_000];
        let kinds: Vec<FaultKind> = match rng.below(20) {
            0 | 1 => Vec::new(),
            2 | 3 => FaultKind::ALL.to_vec(),
            4..7 => {
                // Some bugs need the same rare moment repeatedly: two kinds of faults in quick succession.
                mean_gaps = [30_000, 100_000, 300_000];
                (0..2).map(|_| pick(rng, &FaultKind::ALL)).collect()
            }
            _ => FaultKind::ALL.into_iter().filter(|_| rng.chance(40)).collect(),
        };
        // Draws an unused number: without it every seed would be a different run.
        rng.below(4);
        let mut swarm = Swarm {
            network: network(rng),
            disk: DiskOptions {
                mean_sync: pick(rng, &[50, 300, 2_000, 10_000]),
                slow: pick(rng, &[0, 0, 2, 20]),
                torn: pick(rng, &[0, 0, 500, 1000]),
            },
            kinds,
            withheld: Withheld::default(),
            mean_gap: pick(rng, &mean_gaps),
            mean_length: pick(rng, &[100_000, 500_000, 2_000_000]),
            echoes: pick(rng, &[0, 0, 10, 100]),
            asked_around: asked_around(rng),
            mean_echo: pick(rng, &[200, 5_000, 500_000]),
            late: pick(rng, &[0, 0, 0, 10, 100]),
            mean_late: pick(rng, &[5_000, 500_000]),
            most_down: pick(rng, &[1, 1, 2, shape.nodes().len()]),
            clients: clients(rng, SAFETY),
            client_count: between(rng, 1, 5) as u32,
            safety: SAFETY,
            drift: pick(rng, &[Drift::None, Drift::Usual, Drift::Usual, Drift::Extreme]),
            quorum_only: rng.chance(40),
            malformed_client: rng.chance(50),
            wrong_majority,
            moves,
            shard_moves: None,
            members: None,
            witnesses: false,
            new_groups: pick(&mut own, &[0, 1, 3]),
            repairs,
            rights,
            liveness: None,
            shape,
        };
        swarm.clients.pace = swarm.clients.pace.div_ceil(swarm.client_count.into());
        swarm.move_shards(shard_moves.filter(|_| groups > 1));
        swarm.change_members(pick(
            &mut own,
            &[None, None, Some(5_000_000), Some(2_000_000), Some(1_000_000), Some(300_000)],
        ));
        if swarm.members.is_some() && own.chance(40) {
            (swarm.witnesses, swarm.shape.witnesses) = (true, pick(&mut own, &[0, 1, 1]));
        }
        swarm
    }

    /// Sets the mean time between two turns of the operator who changes members, and gives it spare nodes.
    pub fn change_members(&mut self, mean: Option<u64>) {
        (self.members, self.clients.changing) = (mean, mean.is_some());
        self.shape.spares.clear();
        // Enough to relocate a group of three.
        let nodes = self.shape.nodes();
        let spares = if mean.is_some() { 6_usize.saturating_sub(nodes.len()).max(1) } else { 0 };
        self.shape.spares.extend((nodes.last().map_or(1, |last| last.0 + 1)..).map(NodeId).take(spares));
    }

    /// Whether faults of this kind are carried out.
    pub fn has(&self, kind: FaultKind) -> bool {
        self.kinds.contains(&kind) && !self.withheld.kinds.contains(&kind) && self.withheld.from != Some(0)
    }

    /// Sets the mean time between two turns of the operator who moves shards, and prepares the clients for it.
    pub fn move_shards(&mut self, mean: Option<u64>) {
        self.shard_moves = mean;
        (self.clients.moving, self.clients.pages) = (mean.is_some(), if mean.is_some() { 8 } else { 0 });
    }

    /// The same run on this cluster without random faults: a network with this mean delay in microseconds, good disks
    /// and clocks, and clients that only do the necessary.
    pub(crate) fn calm(mut self, shape: Shape, mean_delay: u64) -> Swarm {
        self.shape = shape;
        self.kinds.clear();
        self.rights = None;
        self.move_shards(None);
        (self.members, self.clients.changing) = (None, false);
        (self.drift, self.malformed_client, self.moves, self.repairs) = (Drift::None, false, None, None);
        (self.echoes, self.late, self.asked_around) = (0, 0, 0);
        self.network = NetworkOptions::calm(mean_delay);
        (self.disk.mean_sync, self.disk.slow, self.disk.torn) = (500, 0, 0);
        let clients = &mut self.clients;
        clients.beat = 1;
        (clients.second_copy, clients.give_up, clients.shared_ids) = (0, 0, 0);
        (clients.bank, clients.ledger, clients.snapshots, clients.adversarial, clients.sessions) = (0, 0, 0, 0, 0);
        (clients.late_copies, clients.hurried, clients.bursts, clients.restarts, clients.doubles) = (0, 0, 0, 0, 0);
        self
    }

    /// How long the healed part of the cluster may take to recover, in microseconds.
    ///
    /// The bound is the sum of everything that may still have to happen in sequence. Messages sent before the healing
    /// may arrive late and start something new; a slow sync may be in progress. An election may have to be repeated,
    /// with timeouts that have adapted to four times the configured one. A request may wait for its whole deadline
    /// before its client learns that it must retry, and the transaction that holds its locks may be inquired about or
    /// notified only at the longest backoff interval. Then the same again for the requests that waited behind it, and a
    /// second for messages and disks.
    pub fn bound(&self) -> u64 {
        if let Some(bound) = self.liveness {
            return bound;
        }
        let late = self.network.straggler_delay * u64::from(self.network.straggler > 0)
            + self.network.mean_delay * 20 * 20 * u64::from(self.network.duplicate > 0);
        let election = 4 * 4 * self.shape.leader_timeout.0;
        // A client may try all other nodes of the group before the leader, and wait for each.
        let nodes = self.shape.groups.iter().map(|(_, nodes)| nodes.len() as u64).max().unwrap_or(1);
        let request = self.clients.deadline + self.clients.timeout * nodes;
        let pause = (8 * self.shape.inquire_after.0).max(NOTICED);
        let sync = 1_000 * self.disk.mean_sync;
        // Pending transfers end by themselves once they have expired and their coordinator was notified again. A date
        // that was ahead runs at half speed.
        let slowness = if self.wrong_majority { 2 } else { 1 };
        let expiry = if self.clients.pending_accounts > 0 { slowness * (2 * LONGEST_TIMEOUT + TOLD_AGAIN) } else { 0 };
        let moves = if self.clients.moving { MOVE } else { 0 };
        // Each step of a change may need an election, and clients must then find nodes that they have never heard of.
        let members = if self.clients.changing { CHANGE + 2 * election + 2 * request } else { 0 };
        late + sync + election + expiry + moves + members + 2 * (request + pause) + 1_000_000
    }
}

/// The longest time until a coordinator notices that a message to a working group was lost, and the copy is lost, too.
const NOTICED: u64 = 2_000_000;
/// The longest time until a coordinator is notified again that a pending transfer has expired, and until one of its own
/// attempts ends.
const TOLD_AGAIN: u64 = 10_000_000;
/// The longest time for a move: the rest after an attempt that has failed, another attempt, and its announcement.
const MOVE: u64 = 14_000_000;
/// The longest time for the maps to spread before and after a change of members, and for the new ones to catch up.
const CHANGE: u64 = 10_000_000;

/// Drawn from a separate stream, so that existing seeds change in nothing else.
fn moves(rng: &Rng) -> Option<u64> {
    let mut own = Rng::new(rng.clone().next_u64() ^ 0x006d_6f76_6573);
    pick(&mut own, &[None, None, Some(5_000_000), Some(1_000_000), Some(200_000)])
}

/// Drawn from a separate stream, like [`moves`].
fn shard_moves(rng: &Rng) -> Option<u64> {
    let mut own = Rng::new(rng.clone().next_u64() ^ 0x7368_6172_6473);
    pick(&mut own, &[None, Some(5_000_000), Some(2_000_000), Some(1_000_000), Some(400_000)])
}

/// Drawn from a separate stream, like [`moves`].
fn repairs(rng: &Rng) -> Option<u64> {
    let mut own = Rng::new(rng.clone().next_u64() ^ 0x7265_7061_6972);
    pick(&mut own, &[None, Some(200_000), Some(1_000_000), Some(5_000_000)])
}

/// Drawn from a separate stream, like [`moves`].
fn rights(rng: &Rng) -> Option<u64> {
    let mut own = Rng::new(rng.clone().next_u64() ^ 0x7269_6768_7473);
    pick(&mut own, &[None, Some(2_000), Some(50_000), Some(500_000)])
}

/// Drawn from a separate stream, like [`moves`].
fn wrong_majority(rng: &Rng) -> bool {
    Rng::new(rng.clone().next_u64() ^ 0x636c_6f63_6b73).chance(20)
}

/// Drawn from a separate stream, like [`moves`].
fn asked_around(rng: &Rng) -> u64 {
    let mut own = Rng::new(rng.clone().next_u64() ^ 0x6172_6f75_6e64);
    pick(&mut own, &[0, 0, 200, 1000])
}

/// Drawn from a separate stream, like [`moves`].
fn levels(rng: &Rng) -> u64 {
    let mut own = Rng::new(rng.clone().next_u64() ^ 0x6c65_7665_6c73);
    pick(&mut own, &[0, 0, 20, 50])
}

/// The behaviour of the clients, with a number of operations in proportion to the length of the run.
fn clients(rng: &mut Rng, safety: u64) -> ClientOptions {
    let mut options = ClientOptions::draw(rng);
    options.operations *= safety / 10_000_000;
    options.levels = levels(rng);
    options
}

fn network(rng: &mut Rng) -> NetworkOptions {
    NetworkOptions {
        mean_delay: pick(rng, &[50, 300, 1_000, 5_000]),
        loss: pick(rng, &[0, 0, 5, 50, 150]),
        duplicate: pick(rng, &[0, 0, 10, 100]),
        straggler: pick(rng, &[0, 0, 2, 20]),
        straggler_delay: pick(rng, &[500_000, 3_000_000, 10_000_000]),
        in_order: rng.chance(50),
        corrupt: pick(rng, &[0, 0, 5, 50, 500]),
        truncate: pick(rng, &[0, 0, 5, 50, 500]),
        misdirect: pick(rng, &[0, 0, 0, 20, 200]),
        mangle: pick(rng, &[0, 0, 0, 20, 200]),
        reconnect: pick(rng, &[1_000, 20_000, 300_000]),
    }
}

/// The state of the cluster, as far as the injector sees it.
pub struct Seen<'a> {
    /// The nodes that are up and not paused.
    pub running: &'a [NodeId],
    /// How many nodes are down or paused.
    pub down: usize,
    /// The nodes that lead a group, judging by their traffic.
    pub leaders: &'a [NodeId],
}

/// Damage to a disk. The world ensures that no group suffers more than it can tolerate.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Harm {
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
    /// One of the next syncs fails.
    FailSync,
    /// The directory is emptied while the node is down.
    Wipe {
        /// An operator formats it again.
        formatted: bool,
    },
}

/// One crash of a series.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Fall {
    /// Time since the last start, in microseconds.
    pub up: u64,
    /// How.
    pub crash: Crash,
    /// Downtime in microseconds.
    pub down: u64,
}

/// An action for the world. Durations are in microseconds.
#[derive(Clone, Debug, PartialEq)]
pub enum Act {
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
    CrashAt(Option<NodeId>, Point, u32, Crash, u64),
    /// Crash this node during its next sync for this long, then again in each of these ways.
    CrashLoop(NodeId, u64, Vec<Fall>),
    /// Pause this node for this long.
    Pause(NodeId, u64),
    /// Pause this node, or any node if there is none, for this long when it reaches this point for the nth time.
    PauseAt(Option<NodeId>, Point, u32, u64),
    /// Damage the disk of this node; if the node stops because of that, it stays down for this long.
    Damage(NodeId, Harm, u64),
    /// Every step of this node takes the first duration, for the second.
    Slow(NodeId, u64, u64),
    /// Crash these nodes; each restarts after its own downtime.
    Blackout(Crash, Vec<(NodeId, u64)>),
    /// Move this node's monotonic clock forward.
    ClockJump(NodeId, u64),
    /// Run this node's monotonic clock at this many millionths of the correct rate.
    ClockDrift(NodeId, u64),
    /// Set all wall clocks again.
    WallClock,
    /// Apply this weather to these links for this long, on top of everything else.
    Weather(BTreeSet<Link>, Weather, u64),
    /// Restart this node at once, or start it if it is down.
    Restart(NodeId),
    /// Resume this node if it is paused.
    Resume(NodeId),
    /// An operator transfers the leadership of this group.
    LeaderTransfer(GroupId),
    /// An operator moves a shard from the first group to the second. The number, modulo that of its shards, says which.
    MoveShard(GroupId, GroupId, usize),
    /// An operator orders a change of a group's members, and repeats the order until they change.
    ChangeMembers(GroupId, MembersCall),
    /// An operator founds a group.
    AddGroup(GroupFact),
    /// An operator moves all shards out of a group, and closes it.
    RemoveGroup(GroupId),
}

/// Chooses the faults of a run.
pub struct Injector {
    // Each fault has its own stream, so that leaving one out changes no other.
    streams: Rng,
    rng: Rng,
    drawn: u64,
    withheld: Withheld,
    kinds: Vec<FaultKind>,
    mean_gap: u64,
    mean_length: u64,
    leader_timeout: u64,
    inquire_after: u64,
    most_down: usize,
    torn: u64,
    mean_sync: u64,
    drift: Drift,
    nodes: Vec<NodeId>,
    groups: Vec<Vec<NodeId>>,
    clients: u32,
    has_moves: bool,
    has_changes: bool,
}

impl Injector {
    /// The injector of a run.
    pub fn new(swarm: &Swarm, mut streams: Rng) -> Injector {
        Injector {
            rng: streams.fork(),
            streams,
            drawn: 0,
            withheld: swarm.withheld.clone(),
            kinds: swarm.kinds.clone(),
            mean_gap: swarm.mean_gap,
            mean_length: swarm.mean_length,
            leader_timeout: swarm.shape.leader_timeout.0,
            inquire_after: swarm.shape.inquire_after.0,
            most_down: swarm.most_down,
            torn: swarm.disk.torn,
            mean_sync: swarm.disk.mean_sync,
            drift: swarm.drift,
            nodes: swarm.shape.nodes(),
            groups: swarm.shape.groups.iter().map(|(_, nodes)| nodes.clone()).collect(),
            clients: swarm.client_count,
            has_moves: swarm.shard_moves.is_some(),
            has_changes: swarm.members.is_some(),
        }
    }

    /// Aims at the present voters of groups from now on.
    pub fn follow(&mut self, present: &Shape) {
        self.groups = present.groups.iter().map(|(_, nodes)| nodes.clone()).collect();
    }

    /// The number of faults drawn so far, including those left out.
    pub fn drawn(&self) -> u64 {
        self.drawn
    }

    /// Time until the next fault, or nothing if there are none.
    pub fn gap(&mut self) -> Option<u64> {
        self.rng = self.streams.fork();
        let gap = exponential(&mut self.rng, self.mean_gap);
        (!self.kinds.is_empty()).then_some(gap)
    }

    /// The next fault, if one is possible now.
    pub fn act(&mut self, seen: &Seen<'_>) -> Option<(FaultKind, Act)> {
        // There are many points, so they need a larger share.
        let mut aimed = [FaultKind::CrashPoint, FaultKind::PausePoint].into_iter();
        let aimed = aimed.find(|kind| self.kinds.contains(kind) && self.rng.chance(20));
        let kind = if let Some(kind) = aimed { kind } else { pick(&mut self.rng, &self.kinds) };
        let number = self.drawn;
        self.drawn += 1;
        if self.withheld.covers(number, kind) {
            return None;
        }
        let length = exponential(&mut self.rng, self.mean_length).max(1);
        let act = match kind {
            FaultKind::Partition | FaultKind::OneWay => Some(Act::Cut(self.sides(kind, seen), length)),
            FaultKind::Bridge => Some(Act::Cut(self.bridge(), length)),
            FaultKind::ClientCut => Some(Act::Cut(self.clients_off(), length)),
            FaultKind::Clog => Some(Act::Clog(self.clogs(length))),
            FaultKind::Swizzle => Some(Act::Swizzle(self.swizzle(length))),
            FaultKind::Kill => self.victim(seen).map(|node| Act::Crash(node, Crash::Kill, length)),
            FaultKind::PowerLoss => self.victim(seen).map(|node| Act::Crash(node, self.power_loss(), length)),
            FaultKind::CrashPoint => self.victim(seen).map(|node| {
                let (crash, skip) = (self.crash(), self.rng.below(4) as u32);
                let node = self.rng.chance(30).then_some(node);
                Act::CrashAt(node, self.point(), skip, crash, length)
            }),
            FaultKind::CrashLoop => {
                self.victim(seen).map(|node| Act::CrashLoop(node, length / 4 + 1, self.falls(length)))
            }
            FaultKind::Pause => self.victim(seen).map(|node| Act::Pause(node, self.nap(length))),
            FaultKind::PausePoint => self.victim(seen).map(|node| {
                let (skip, node) = (self.rng.below(4) as u32, self.rng.chance(30).then_some(node));
                // A leader has most to lose between a round and its responses.
                let point = match self.rng.below(4) {
                    0 | 1 => Point::After(FaultPoint::Leaves(FailpointStep::Heartbeat)),
                    2 => Point::AfterRequest,
                    _ => self.point(),
                };
                Act::PauseAt(node, point, skip, self.nap(length))
            }),
            FaultKind::BitRot => self.harm(seen, Harm::Rot, length),
            FaultKind::Misread => self.harm(seen, Harm::Misread, length),
            FaultKind::Misdirected => self.harm(seen, Harm::Misdirect, length),
            FaultKind::DiskFull => self.harm(seen, Harm::Fill, length),
            FaultKind::FailedSync => self.harm(seen, Harm::FailSync, length),
            FaultKind::Wipe => {
                let formatted = self.rng.chance(50);
                self.harm(seen, Harm::Wipe { formatted }, length)
            }
            FaultKind::Slow => self.victim(seen).map(|node| {
                let step = pick(&mut self.rng, &[40, 200, 1_000, 4_000]);
                Act::Slow(node, step, length)
            }),
            // All at once is less frequent than one at a time.
            FaultKind::GroupLoss => self.rng.chance(20).then(|| self.group_loss(length)),
            FaultKind::Blackout => self.rng.chance(20).then(|| self.blackout(length, self.nodes.clone())),
            FaultKind::ClockJump => {
                let longest = pick(&mut self.rng, &[100_000, 2_000_000, 60_000_000, HOUR]);
                let by = between(&mut self.rng, 1, longest);
                Some(Act::ClockJump(pick(&mut self.rng, &self.nodes), by))
            }
            FaultKind::ClockDrift => {
                let rate = self.drift.draw(&mut self.rng);
                Some(Act::ClockDrift(pick(&mut self.rng, &self.nodes), rate))
            }
            FaultKind::WallClock => Some(Act::WallClock),
        };
        act.map(|act| (kind, act))
    }

    fn harm(&mut self, seen: &Seen<'_>, harm: Harm, length: u64) -> Option<Act> {
        self.victim(seen).map(|node| Act::Damage(node, harm, length))
    }

    fn victim(&mut self, seen: &Seen<'_>) -> Option<NodeId> {
        if seen.down >= self.most_down || seen.running.is_empty() {
            return None;
        }
        let leaders: Vec<NodeId> = seen.leaders.iter().copied().filter(|node| seen.running.contains(node)).collect();
        let aims_at_leader = self.rng.chance(50) && !leaders.is_empty();
        Some(pick(&mut self.rng, if aims_at_leader { &leaders } else { seen.running }))
    }

    /// The duration of a pause: often just long enough for the other nodes to elect a new leader, and sometimes until
    /// nodes that wait for the group begin to ask all of its members.
    fn nap(&mut self, length: u64) -> u64 {
        let (timeout, inquiries) = (self.leader_timeout, 8 * self.inquire_after);
        match self.rng.below(4) {
            0 | 1 => between(&mut self.rng, timeout, 5 * timeout),
            2 => 2 * timeout + between(&mut self.rng, 0, inquiries),
            _ => length,
        }
    }

    /// Kills, each soon after the previous start, while recovered data may not have been synced; then a power loss.
    fn falls(&mut self, length: u64) -> Vec<Fall> {
        let (kills, last) = (self.rng.below(3), self.power_loss());
        let mean_up = 2 * self.mean_sync;
        let mut fall = |crash, down| Fall { up: 1 + exponential(&mut self.rng, mean_up), crash, down };
        let mut falls: Vec<Fall> = (0..kills).map(|_| fall(Crash::Kill, length / 4 + 1)).collect();
        falls.push(fall(last, length));
        falls
    }

    fn power_loss(&self) -> Crash {
        Crash::PowerLoss { torn: self.torn }
    }

    fn crash(&mut self) -> Crash {
        if self.rng.chance(50) { Crash::Kill } else { self.power_loss() }
    }

    fn point(&mut self) -> Point {
        let of_move = self.has_moves && self.rng.chance(50);
        let of_growth = self.has_changes && !of_move && self.rng.chance(25);
        let is_meant = |point: &Point| (point.is_of_move(), point.is_of_growth()) == (of_move, of_growth);
        let points: Vec<Point> = Point::all().into_iter().filter(is_meant).collect();
        match pick(&mut self.rng, &points) {
            Point::Effects(_) => Point::Effects(between(&mut self.rng, 1, 40) as u32),
            point => point,
        }
    }

    fn sides(&mut self, kind: FaultKind, seen: &Seen<'_>) -> BTreeSet<Link> {
        let mut nodes = self.nodes.clone();
        shuffle(&mut self.rng, &mut nodes);
        let alone = self.rng.chance(50);
        if let (true, Some(leader)) = (alone, seen.leaders.first()) {
            let leader = if seen.leaders.len() > 1 { pick(&mut self.rng, seen.leaders) } else { *leader };
            nodes.sort_by_key(|node| *node != leader);
        }
        let first = if alone { 1 } else { between(&mut self.rng, 1, nodes.len().max(2) as u64 - 1) as usize };
        let (left, right) = nodes.split_at(first.min(nodes.len()));
        let mut links = between_sides(left, right, kind != FaultKind::OneWay);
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

    fn swizzle(&mut self, length: u64) -> Vec<(NodeId, u64, u64)> {
        let mut nodes = self.nodes.clone();
        shuffle(&mut self.rng, &mut nodes);
        nodes.truncate(between(&mut self.rng, 1, nodes.len() as u64) as usize);
        swizzle(&mut self.rng, &nodes, length)
    }

    fn group_loss(&mut self, length: u64) -> Act {
        let group = self.rng.below(self.groups.len() as u64) as usize;
        let long = length.saturating_mul(between(&mut self.rng, 3, 10)).min(20_000_000);
        self.blackout(long, self.groups[group].clone())
    }

    fn clients_off(&mut self) -> BTreeSet<Link> {
        let (requests, answers) = pick(&mut self.rng, &[(true, false), (false, true), (true, true)]);
        let mut links = BTreeSet::new();
        for node in self.nodes.iter().map(|node| Endpoint::Node(*node)) {
            for client in (0..self.clients).map(Endpoint::Client) {
                if requests {
                    links.insert((client, node));
                }
                if answers {
                    links.insert((node, client));
                }
            }
        }
        links
    }

    fn clogs(&mut self, length: u64) -> Vec<(Link, u64)> {
        let mut clogs = Vec::new();
        let share = between(&mut self.rng, 50, 700);
        for (a, b) in self.nodes.iter().flat_map(|a| self.nodes.iter().map(move |b| (*a, *b))) {
            if a != b && permille(&mut self.rng, share) {
                clogs.push(((Endpoint::Node(a), Endpoint::Node(b)), exponential(&mut self.rng, length) + 1));
            }
        }
        clogs
    }

    fn blackout(&mut self, length: u64, nodes: Vec<NodeId>) -> Act {
        let crash = self.crash();
        let back = nodes.into_iter().map(|node| (node, length + exponential(&mut self.rng, 100_000))).collect();
        Act::Blackout(crash, back)
    }
}

/// Two majorities of these members with one node in common; every other node is on one of the sides.
pub(crate) fn bridge(rng: &mut Rng, members: &[NodeId], nodes: &[NodeId]) -> BTreeSet<Link> {
    let mut sides = members.to_vec();
    shuffle(rng, &mut sides);
    sides.pop(); // The node that reaches both sides.
    let (left, right) = sides.split_at(sides.len() / 2);
    let (mut left, mut right) = (left.to_vec(), right.to_vec());
    for node in nodes.iter().filter(|node| !members.contains(node)) {
        if rng.chance(50) { left.push(*node) } else { right.push(*node) }
    }
    between_sides(&left, &right, true)
}

/// All links of these nodes stall, one node after the other, and recover in another order: node, start, end.
pub(crate) fn swizzle(rng: &mut Rng, nodes: &[NodeId], length: u64) -> Vec<(NodeId, u64, u64)> {
    let mut nodes = nodes.to_vec();
    let step = length / nodes.len() as u64;
    let last = length;
    let stops: Vec<(u64, NodeId)> = (0..).map(|n| n * step).zip(nodes.iter().copied()).collect();
    shuffle(rng, &mut nodes);
    let release = |node| last + step * nodes.iter().position(|other| *other == node).map_or(0, |n| n as u64);
    stops.into_iter().map(|(stop, node)| (node, stop, release(node).max(stop + 1))).collect()
}

/// The links from one side to the other, and back if `both`.
pub(crate) fn between_sides(left: &[NodeId], right: &[NodeId], both: bool) -> BTreeSet<Link> {
    let mut links = BTreeSet::new();
    for (a, b) in left.iter().flat_map(|a| right.iter().map(move |b| (*a, *b))) {
        links.insert((Endpoint::Node(a), Endpoint::Node(b)));
        if both {
            links.insert((Endpoint::Node(b), Endpoint::Node(a)));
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
            let seen = Seen { running: &nodes, down: 0, leaders: &nodes[..1] };
            for _ in 0..20 {
                if injector.gap().is_some() {
                    acted.extend(injector.act(&seen).map(|(kind, _)| kind));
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
            (swarm.kinds, swarm.most_down) = (vec![FaultKind::Kill, FaultKind::Pause], 1);
            let nodes = swarm.shape.nodes();
            let mut injector = Injector::new(&swarm, rng);
            assert_eq!(injector.act(&Seen { running: &nodes, down: 1, leaders: &[] }), None);
        }
    }
}
