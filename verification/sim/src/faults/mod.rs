//! Faults: each seed first draws the kinds of faults of its run and their strength (swarm testing), then each fault one
//! by one.
//!
//! The [`Swarm`] has the kinds, and the [`Injector`] draws the faults. Both only decide; the [`world`](crate::world)
//! injects them.

mod bit_rot;
mod description;
mod injector;

pub use bit_rot::{BitRotOptions, DamageKind, DamageSite};
pub(crate) use injector::{Direction, between_sides, bridge, client_links, swizzle};
pub use injector::{DiskDamage, FaultAction, Injector, InjectorView, LoopCrash};

use std::collections::BTreeSet;

use drachma_protocol::ids::NodeId;
use drachma_protocol::message::faults::FailpointStep;
use drachma_protocol::rng::Rng;

use crate::client::ClientOptions;
use crate::client::pending_accounts::LONGEST_TIMEOUT;
use crate::clock::Drift;
use crate::draw::{between, pick};
use crate::network::NetworkOptions;
use crate::shape::ClusterShape;
use crate::slowness::Slowness;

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
    Kill,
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
    Send(FailpointStep),
    Decide,
    /// The coordinator learns that a decision has been applied.
    Decided,
    Snapshot,
    /// A shard moves.
    Move(MoveStep),
    SaveMap,
    CreateReplica,
    DeleteReplica,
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
pub enum TrapPoint {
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
const POINT_NAMES: [(FaultPoint, &str, &str); 24] = [
    (FaultPoint::Append, "before append", "after append"),
    (FaultPoint::Send(FailpointStep::Promise), "before promise", "after promise"),
    (FaultPoint::Send(FailpointStep::Accepted), "before accepted", "after accepted"),
    (FaultPoint::Send(FailpointStep::Heartbeat), "before heartbeat", "after heartbeat"),
    (FaultPoint::Send(FailpointStep::Prepare), "before prepare", "after prepare"),
    (FaultPoint::Send(FailpointStep::Vote), "before vote", "after vote"),
    (FaultPoint::Decide, "before decide", "after decide"),
    (FaultPoint::Decided, "before decided", "after decided"),
    (FaultPoint::Send(FailpointStep::Resolve), "before resolve", "after resolve"),
    (FaultPoint::Send(FailpointStep::Resolved), "before resolved", "after resolved"),
    (FaultPoint::Send(FailpointStep::Answer), "before acknowledge", "after acknowledge"),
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
    (FaultPoint::CreateReplica, "before enter", "after enter"),
    (FaultPoint::DeleteReplica, "before leave", "after leave"),
];

impl TrapPoint {
    /// Every point, with one representative of [`TrapPoint::Effects`].
    pub fn all() -> Vec<TrapPoint> {
        let mut points = vec![
            TrapPoint::BeforeSync,
            TrapPoint::AfterSync,
            TrapPoint::AfterPersisted,
            TrapPoint::AfterRequest,
            TrapPoint::Effects(1),
        ];
        points.extend(POINT_NAMES.into_iter().flat_map(|(step, ..)| [TrapPoint::Before(step), TrapPoint::After(step)]));
        points
    }

    /// Whether this point is only reached while a shard moves.
    fn is_move_step(self) -> bool {
        matches!(self, TrapPoint::Before(FaultPoint::Move(_)) | TrapPoint::After(FaultPoint::Move(_)))
    }

    /// Whether this point is rarely reached unless members or groups change.
    fn is_reconfiguration_step(self) -> bool {
        let (TrapPoint::Before(step) | TrapPoint::After(step)) = self else { return false };
        matches!(step, FaultPoint::SaveMap | FaultPoint::CreateReplica | FaultPoint::DeleteReplica)
    }

    /// Its name in reports and scripts.
    pub fn name(self) -> &'static str {
        let names =
            |step| POINT_NAMES.into_iter().find(|(known, ..)| *known == step).expect("every step has its names");
        match self {
            TrapPoint::BeforeSync => "before sync",
            TrapPoint::AfterSync => "after sync",
            TrapPoint::AfterPersisted => "after what follows a sync",
            TrapPoint::AfterRequest => "after what follows a request",
            TrapPoint::Effects(_) => "in the middle of a step",
            TrapPoint::Before(step) | TrapPoint::After(step) => {
                let (_, before, after) = names(step);
                if self == TrapPoint::Before(step) { before } else { after }
            }
        }
    }

    /// The step, and whether the point is before it, if a real node supports a failpoint there.
    pub fn step(self) -> Option<(FailpointStep, bool)> {
        match self {
            TrapPoint::Before(FaultPoint::Send(step)) => Some((step, true)),
            TrapPoint::After(FaultPoint::Send(step)) => Some((step, false)),
            _ => None,
        }
    }
}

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
pub struct SkippedFaults {
    /// Only the faults before this number are carried out.
    pub from: Option<u64>,
    /// The numbers of single faults left out, from 0.
    pub numbers: BTreeSet<u64>,
    /// The kinds of faults left out.
    pub kinds: BTreeSet<FaultKind>,
}

impl SkippedFaults {
    fn covers(&self, number: u64, kind: FaultKind) -> bool {
        self.from.is_some_and(|from| number >= from) || self.numbers.contains(&number) || self.kinds.contains(&kind)
    }
}

/// Everything that a seed decides about a run. The name comes from swarm testing (Groce et al., 2012), in which each
/// run enables a random subset of the features and faults.
///
/// A *turn* is a scheduled event at which a simulated client or operator acts.
#[derive(Clone, Debug)]
pub struct Swarm {
    pub shape: ClusterShape,
    pub network: NetworkOptions,
    pub disk: DiskOptions,
    /// Only a [`Plan`](crate::plan::Plan) draws it.
    pub slowness: Slowness,
    /// Nothing fails and nothing is lost, from the start of the run.
    pub is_calm: bool,
    /// The damage to stored files. Only a [`Plan`](crate::plan::Plan) draws it.
    pub bit_rot: BitRotOptions,
    pub kinds: Vec<FaultKind>,
    /// The faults that are left out.
    pub skipped: SkippedFaults,
    /// The mean time between faults, in microseconds.
    pub mean_gap: u64,
    /// The mean duration of a fault, in microseconds.
    pub mean_length: u64,
    /// Per 1,000 proposals of a role to the leader on its node: those delivered twice.
    pub duplicate_proposals: u64,
    /// The mean delay of the second delivery, in microseconds.
    pub mean_duplicate_delay: u64,
    /// Per 1,000 inquiries about a transaction in doubt: those sent to all nodes of the group at once.
    pub broadcast_inquiries: u64,
    /// Per 1,000 proposals with a Begin: those delayed on the way to the leader on the same node.
    pub delayed_begins: u64,
    /// The mean of that delay in microseconds. If the node loses leadership meanwhile, the proposal waits until it
    /// leads again.
    pub mean_begin_delay: u64,
    /// Mean time between two stalls of threads at the same point, in microseconds; 0 for none. Only a
    /// [`Plan`](crate::plan::Plan) draws it.
    pub stalls: u64,
    /// The most nodes that may be down at a time, except in a blackout.
    pub max_down: usize,
    pub clients: ClientOptions,
    pub client_count: u32,
    /// Duration of the safety phase, with faults and new operations, in microseconds.
    pub safety: u64,
    pub drift: Drift,
    /// The wall clocks of a majority may be wrong at the same time, so that no node can know the date.
    pub wrong_majority: bool,
    /// Only a quorum of each group is healed at the end; other nodes may stay down or cut off.
    pub quorum_only: bool,
    /// Mean time for which a single link stays broken before another one breaks, in microseconds, if any do. They only
    /// do in runs with partitions or one-way partitions.
    pub broken_links: Option<u64>,
    pub malformed_client: bool,
    /// The malformed client sends requests at every size limit instead. Never drawn at random, because it puts
    /// megabytes into every log.
    pub greedy: bool,
    /// Mean time between handovers of leadership requested by an operator, in microseconds, if there are any.
    pub leader_handovers: Option<u64>,
    /// Mean time between two customers of the [shop](crate::shop), in microseconds, if there is one. Only a
    /// [`Plan`](crate::plan::Plan) draws it.
    pub payments: Option<u64>,
    /// Mean time between two cases of the shop's back office, and between two closings of periods, in microseconds, if
    /// there are any. Only a [`Plan`](crate::plan::Plan) draws it.
    pub controls: Option<u64>,
    /// Mean time between two turns of a client that asks for trial balances, in microseconds, if there is one.
    pub audits: Option<u64>,
    /// Mean time between two turns of a client that reads reports, lists and events, in microseconds, if there is one.
    /// Only a [`Plan`](crate::plan::Plan) draws it.
    pub books: Option<u64>,
    /// Mean time between two turns of a client that follows the change stream, in microseconds, if there is one.
    pub stream: Option<u64>,
    /// A cut of that client's backup is restored after the run.
    pub restores: bool,
    /// The number of disaster drills, each of which assumes a loss of disks and tries a recovery.
    pub disasters: u64,
    /// Mean time between two turns of an operator who moves shards, in microseconds, if there is one.
    pub shard_moves: Option<u64>,
    /// In how many percent of its turns that operator also moves accounts.
    pub account_moves: u64,
    /// The unit of the delays of some messages about accounts that move, in microseconds. Only on request.
    pub late_moves: u64,
    /// Mean time between two turns of an operator who changes members, in microseconds, if there is one.
    pub members: Option<u64>,
    /// The interval between load reports in microseconds, if the placer balances and repairs in this run.
    pub policies: Option<u64>,
    /// The operator who changes members uses witnesses.
    pub witnesses: bool,
    /// The maximum number of groups that this operator adds, if shards move. With 0, it closes none either.
    pub new_groups: usize,
    /// Mean time between two checks by an operator who replaces lost disks, in microseconds, if there is one.
    pub repairs: Option<u64>,
    /// Time between two changes of the users' rights, in microseconds; `None` in a run without users.
    pub rights: Option<u64>,
    /// Mean time between two turns of an operator who upgrades and downgrades nodes, in microseconds, if there is one.
    /// Only a [`Plan`](crate::plan::Plan) draws it.
    pub upgrade: Option<u64>,
    /// Mean time between two steps of the cluster's creation, in microseconds, if it continues while the first founders
    /// run. It only does in runs with faults. Only a [`Plan`](crate::plan::Plan) draws it.
    pub late_founders: Option<u64>,
    /// How long the healed part may take to recover, in microseconds, if not [`Swarm::recovery_bound`].
    pub liveness: Option<u64>,
}

/// Duration of the safety phase in microseconds: rare failures need several faults in sequence.
const SAFETY: u64 = 60_000_000;

impl Swarm {
    pub fn draw(rng: &mut Rng) -> Swarm {
        let leader_handovers = draw_leader_handovers(rng);
        let repairs = draw_repairs(rng);
        let wrong_majority = draw_wrong_majority(rng);
        let rights = draw_rights(rng);
        let shard_moves = draw_shard_moves(rng);
        let mut side_rng = Rng::new(rng.clone().next_u64() ^ 0x006d_656d_6265_7273);
        let broken_links = draw_broken_links(rng);
        let account_moves = draw_account_moves(rng);
        let groups = pick(rng, &[1, 2, 3, 3, 3, 3, 3, 3]);
        let shape = ClusterShape::draw(rng, groups);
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
        // The result is unused, but removing this draw would change the run of every known seed.
        rng.below(4);
        let mut swarm = Swarm {
            network: draw_network_options(rng),
            disk: DiskOptions {
                mean_sync: pick(rng, &[50, 300, 2_000, 10_000]),
                slow: pick(rng, &[0, 0, 2, 20]),
                torn: pick(rng, &[0, 0, 500, 1000]),
            },
            slowness: Slowness::default(),
            is_calm: false,
            bit_rot: BitRotOptions::default(),
            kinds,
            skipped: SkippedFaults::default(),
            mean_gap: pick(rng, &mean_gaps),
            mean_length: pick(rng, &[100_000, 500_000, 2_000_000]),
            duplicate_proposals: pick(rng, &[0, 0, 10, 100]),
            broadcast_inquiries: draw_broadcast_inquiries(rng),
            mean_duplicate_delay: pick(rng, &[200, 5_000, 500_000]),
            delayed_begins: pick(rng, &[0, 0, 0, 10, 100]),
            mean_begin_delay: pick(rng, &[5_000, 500_000]),
            stalls: 0,
            max_down: pick(rng, &[1, 1, 2, shape.nodes().len()]),
            clients: draw_client_options(rng, SAFETY),
            client_count: between(rng, 1, 5) as u32,
            safety: SAFETY,
            drift: pick(rng, &[Drift::None, Drift::Usual, Drift::Usual, Drift::Extreme]),
            quorum_only: rng.chance(40),
            malformed_client: rng.chance(50),
            broken_links,
            greedy: false,
            wrong_majority,
            leader_handovers,
            payments: None,
            controls: None,
            audits: None,
            books: None,
            stream: None,
            restores: false,
            disasters: 0,
            shard_moves: None,
            account_moves,
            late_moves: 0,
            members: None,
            policies: None,
            witnesses: false,
            new_groups: pick(&mut side_rng, &[1, 1, 3]),
            repairs,
            rights,
            upgrade: None,
            late_founders: None,
            liveness: None,
            shape,
        };
        swarm.clients.pace = swarm.clients.pace.div_ceil(swarm.client_count.into());
        swarm.move_shards(shard_moves.filter(|_| groups > 1));
        swarm.change_members(pick(
            &mut side_rng,
            &[None, Some(10_000_000), Some(5_000_000), Some(2_000_000), Some(1_000_000), Some(300_000)],
        ));
        if swarm.members.is_some() && side_rng.chance(40) {
            swarm.witnesses = true;
            swarm.shape.witnesses = pick(&mut side_rng, &[0, 1, 1]);
        }
        swarm.shape.has_placement = side_rng.chance(85);
        let mut side_rng = Rng::new(side_rng.next_u64() ^ 0x6261_6c61_6e63);
        swarm.policies = side_rng.chance(70).then(|| between(&mut side_rng, 200_000, 600_000));
        swarm.shape.zones = pick(&mut side_rng, &[0, 0, 3, 5]);
        swarm.audits =
            pick(&mut Rng::new(side_rng.clone().next_u64() ^ 0x0063_7574), &[None, Some(200_000), Some(30_000)]);
        swarm.stream = pick(&mut Rng::new(side_rng.next_u64() ^ 0x7374_7265_616d), &[None, None, Some(40_000)]);
        swarm.restores = side_rng.chance(50);
        swarm.disasters = pick(&mut side_rng, &[0, 0, 2]);
        swarm
    }

    /// Sets the mean time between two turns of the operator who changes members, and gives it spare nodes.
    pub fn change_members(&mut self, mean: Option<u64>) {
        self.members = mean;
        self.clients.members_change = mean.is_some();
        self.shape.spares.clear();
        // Enough to relocate a group of three after one node is removed.
        let nodes = self.shape.nodes();
        let spares = if mean.is_some() { 6_usize.saturating_sub(nodes.len()).max(1) + 1 } else { 0 };
        self.shape.spares.extend((nodes.last().map_or(1, |last| last.0 + 1)..).map(NodeId).take(spares));
    }

    /// Whether a client aims at every limit.
    pub fn is_greedy(&self) -> bool {
        self.malformed_client && self.greedy
    }

    /// Whether faults of this kind are carried out.
    pub fn has(&self, kind: FaultKind) -> bool {
        self.kinds.contains(&kind) && !self.skipped.kinds.contains(&kind) && self.skipped.from != Some(0)
    }

    /// Sets the mean time between two turns of the operator who moves shards, and prepares the clients for it.
    pub fn move_shards(&mut self, mean: Option<u64>) {
        self.shard_moves = mean;
        self.clients.shards_move = mean.is_some();
        self.clients.pages = if mean.is_some() { 8 } else { 0 };
    }

    /// Removes all faults, but keeps the clients and the operators who move shards and change members.
    pub(crate) fn calm_down(&mut self) {
        self.is_calm = true;
        self.kinds.clear();
        self.network = NetworkOptions::without_faults(self.network.mean_delay);
        self.disk.slow = 0;
        self.bit_rot.gap = None;
        self.shape.lacks_memory = 0;
        self.drift = Drift::Usual;
        self.wrong_majority = false;
        self.quorum_only = false;
        self.upgrade = None;
        self.repairs = None;
        self.leader_handovers = None;
        self.delayed_begins = 0;
    }

    /// The same run on this cluster without random faults: a network with this mean delay in microseconds, good disks
    /// and clocks, and clients that only do the necessary.
    pub(crate) fn without_faults(mut self, shape: ClusterShape, mean_delay: u64) -> Swarm {
        self.shape = shape;
        self.kinds.clear();
        self.rights = None;
        self.audits = None;
        self.stream = None;
        self.disasters = 0;
        self.books = None;
        self.controls = None;
        self.move_shards(None);
        self.members = None;
        self.policies = None;
        self.clients.members_change = false;
        self.drift = Drift::None;
        self.malformed_client = false;
        self.leader_handovers = None;
        self.repairs = None;
        self.duplicate_proposals = 0;
        self.delayed_begins = 0;
        self.broadcast_inquiries = 0;
        self.network = NetworkOptions::without_faults(mean_delay);
        self.disk.mean_sync = 500;
        self.disk.slow = 0;
        self.disk.torn = 0;
        let clients = &mut self.clients;
        clients.beat = 1;
        clients.second_copy = 0;
        clients.give_up = 0;
        clients.shared_ids = 0;
        clients.names = 0;
        clients.revisions = 0;
        clients.bank = 0;
        clients.ledger = 0;
        clients.snapshots = 0;
        clients.adversarial = 0;
        clients.late_copies = 0;
        clients.hurried = 0;
        clients.bursts = 0;
        clients.restarts = 0;
        clients.doubles = 0;
        self
    }

    /// How long the healed part of the cluster may take to recover, in microseconds.
    ///
    /// The bound is the sum of everything that may still have to happen in sequence. Messages sent before the healing
    /// may arrive late and start something new; a slow sync may be in progress. An election may have to be repeated,
    /// with timeouts that have adapted to four times the configured one. A request may wait for its whole deadline
    /// before its client learns that it must retry, and the transaction that holds its locks may be inquired about or
    /// notified only at the longest backoff interval. Then the same again for the requests that waited behind it, and a
    /// second for messages and disks. In a slow cluster, each of these activities also takes a number of commits.
    pub fn recovery_bound(&self) -> u64 {
        if let Some(bound) = self.liveness {
            return bound;
        }
        let late = self.network.straggler_delay * u64::from(self.network.straggler > 0)
            + self.network.mean_delay * 20 * 20 * u64::from(self.network.duplicate > 0);
        let election = 4 * 4 * self.shape.leader_timeout.0;
        // A client may try all other nodes of the group before the leader, and wait for each.
        let nodes = self.shape.groups.iter().map(|(_, nodes)| nodes.len() as u64).max().unwrap_or(1);
        let request = self.clients.deadline + self.clients.timeout * nodes;
        let pause = (8 * self.shape.inquire_after.0).max(LOSS_DETECTION_TIME);
        let sync = 1_000 * self.disk.mean_sync;
        // Pending transfers end by themselves once they have expired and their coordinator was notified again. A date
        // that was ahead runs at half speed.
        let slowness = if self.wrong_majority { 2 } else { 1 };
        let has_holds = self.clients.pending_accounts + self.clients.hostile > 0 || self.payments.is_some();
        // Keys live no longer than holds.
        let expiry = if has_holds || self.clients.revisions > 0 {
            slowness * (2 * LONGEST_TIMEOUT + EXPIRY_RETRY_TIME)
        } else {
            0
        };
        let moves = if self.clients.shards_move { MOVE_TIME + 8 * self.late_moves } else { 0 };
        // Each step of a change may need an election, and clients must then find nodes that they have never heard of.
        let members = if self.clients.members_change { MEMBER_CHANGE_TIME + 2 * election + 2 * request } else { 0 };
        // Old nodes restart, and moves wait until all groups have finalized the upgrade.
        let upgrade = if self.upgrade.is_some() { UPGRADE_TIME + election } else { 0 };
        // The scrubber finds the damage, and a repair may need an election, a peer's snapshot and then a local
        // snapshot.
        let repair = if self.bit_rot.gap.is_some() { 2 * self.bit_rot.scrub_every + election + REPAIR_TIME } else { 0 };
        let activities = [election, moves, members, upgrade, repair].into_iter().filter(|time| *time > 0).count();
        let commits = activities as u64 * COMMITS_PER_ACTIVITY * self.slowness.commit_time();
        let requests = 2 * (request + pause);
        repair + late + sync + election + expiry + moves + members + upgrade + requests + commits + 1_000_000
    }
}

/// The most commits in sequence of an election with its retries, a move, a change of members, an upgrade or a repair.
const COMMITS_PER_ACTIVITY: u64 = 20;
/// The longest time until a coordinator notices that a message to a working group was lost, and the copy is lost, too.
const LOSS_DETECTION_TIME: u64 = 2_000_000;
/// The longest time until a coordinator is notified again that a pending transfer has expired, and until one of its own
/// attempts ends.
const EXPIRY_RETRY_TIME: u64 = 10_000_000;
/// The longest time for a move: the backoff after a failed attempt, another attempt, and its announcement.
const MOVE_TIME: u64 = 14_000_000;
/// The longest time for the maps to spread before and after a change of members, and for the new ones to catch up.
const MEMBER_CHANGE_TIME: u64 = 10_000_000;
/// The longest time for a replica to ask each peer for what it lacks, and to replace the damaged files.
const REPAIR_TIME: u64 = 10_000_000;
/// The longest time for finalizing an upgrade in all groups: an order that finds a replica down, another one, and the
/// next offer of a move.
const UPGRADE_TIME: u64 = 10_000_000;

/// Draws from a separate stream without advancing `rng`, so that a seed's other choices do not depend on this one. The
/// constant is an arbitrary salt.
fn draw_leader_handovers(rng: &Rng) -> Option<u64> {
    let mut own = Rng::new(rng.clone().next_u64() ^ 0x006d_6f76_6573);
    pick(&mut own, &[None, None, Some(5_000_000), Some(1_000_000), Some(200_000)])
}

/// Draws from a separate stream, without advancing `rng`.
fn draw_shard_moves(rng: &Rng) -> Option<u64> {
    let mut own = Rng::new(rng.clone().next_u64() ^ 0x7368_6172_6473);
    pick(&mut own, &[None, Some(5_000_000), Some(2_000_000), Some(1_000_000), Some(400_000)])
}

/// Draws from a separate stream, without advancing `rng`.
fn draw_account_moves(rng: &Rng) -> u64 {
    let mut own = Rng::new(rng.clone().next_u64() ^ 0x6775_6573_7473);
    pick(&mut own, &[0, 30, 60, 100, 100])
}

/// Draws from a separate stream, without advancing `rng`.
fn draw_broken_links(rng: &Rng) -> Option<u64> {
    let mut own = Rng::new(rng.clone().next_u64() ^ 0x006c_696e_6b73);
    pick(&mut own, &[None, Some(2_000_000), Some(10_000_000)])
}

/// Draws from a separate stream, without advancing `rng`.
fn draw_repairs(rng: &Rng) -> Option<u64> {
    let mut own = Rng::new(rng.clone().next_u64() ^ 0x7265_7061_6972);
    pick(&mut own, &[None, Some(200_000), Some(1_000_000), Some(5_000_000)])
}

/// Draws from a separate stream, without advancing `rng`.
fn draw_rights(rng: &Rng) -> Option<u64> {
    let mut own = Rng::new(rng.clone().next_u64() ^ 0x7269_6768_7473);
    pick(&mut own, &[None, Some(2_000), Some(50_000), Some(500_000)])
}

/// Draws from a separate stream, without advancing `rng`.
fn draw_wrong_majority(rng: &Rng) -> bool {
    Rng::new(rng.clone().next_u64() ^ 0x636c_6f63_6b73).chance(20)
}

/// Draws from a separate stream, without advancing `rng`.
fn draw_broadcast_inquiries(rng: &Rng) -> u64 {
    let mut own = Rng::new(rng.clone().next_u64() ^ 0x6172_6f75_6e64);
    pick(&mut own, &[0, 0, 200, 1000])
}

/// Draws from a separate stream, without advancing `rng`.
fn draw_levels(rng: &Rng) -> u64 {
    let mut own = Rng::new(rng.clone().next_u64() ^ 0x6c65_7665_6c73);
    pick(&mut own, &[0, 0, 20, 50])
}

/// The behaviour of the clients, with a number of operations in proportion to the length of the run.
fn draw_client_options(rng: &mut Rng, safety: u64) -> ClientOptions {
    let mut options = ClientOptions::draw(rng);
    options.operations *= safety / 10_000_000;
    options.levels = draw_levels(rng);
    options
}

fn draw_network_options(rng: &mut Rng) -> NetworkOptions {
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
