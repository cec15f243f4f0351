//! A variant of a seed's run, with parts omitted or reduced.
//!
//! Everything has its own random stream (the shape, each client, each node, each fault), so that the remaining parts
//! behave as before, as far as possible. On the command line: `drachma sim --seed 7 --with clients=1,faults=2`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use drachma_protocol::rng::Rng;

use crate::bugs::Bug;
use crate::draw::pick;
use crate::faults::{BitRotOptions, DamageKind, DamageSite, FaultKind, Swarm};
use crate::slowness::{REGIONS, SLOW_SEEDS_PERCENT, Slowness};

/// Everything that determines a run.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Plan {
    pub seed: u64,
    /// The values that replace drawn ones.
    pub with: Overrides,
}

impl Plan {
    /// The unchanged run of a seed.
    pub fn of(seed: u64) -> Plan {
        Plan { seed, with: Overrides::default() }
    }

    /// The size of the run: the requested one, or else the one that the seed draws.
    pub fn size(&self) -> Size {
        self.with.size.unwrap_or_else(|| Size::draw(self.seed))
    }

    /// The parameters of the run, and the random stream from which all others are forked.
    pub fn draw(&self) -> (Swarm, Rng) {
        let mut rng = Rng::new(self.seed);
        let mut swarm = Swarm::draw(&mut rng);
        // From its own stream, so that the other runs stay as they are. A run without faults has no restarts either.
        let mut side_rng = Rng::new(self.seed ^ 0x0075_7067_7261_6465);
        let upgrade = pick(&mut side_rng, &[None, None, None, Some(1_000_000), Some(300_000)]);
        swarm.upgrade = upgrade.filter(|_| !swarm.kinds.is_empty());
        let mut side_rng = Rng::new(self.seed ^ 0x7061_796d_656e_7473);
        swarm.payments = side_rng.chance(88).then(|| pick(&mut side_rng, &[2_000_000, 2_000_000, 1_000_000]));
        swarm.clients.hostile = pick(&mut side_rng, &[0, 0, 0, 0, 5, 15]);
        swarm.books = side_rng.chance(90).then(|| pick(&mut side_rng, &[40_000, 100_000]));
        swarm.controls = side_rng.chance(95).then(|| pick(&mut side_rng, &[4_000_000, 2_000_000]));
        let mut side_rng = Rng::new(self.seed ^ 0x6d65_6d6f_7279);
        swarm.shape.holds = pick(&mut side_rng, &[0, 0, 0, 0, 0, 0, 2, 8]);
        swarm.shape.lacks_memory =
            if swarm.kinds.is_empty() { 0 } else { pick(&mut side_rng, &[0, 0, 0, 0, 0, 0, 10, 30]) };
        let mut side_rng = Rng::new(self.seed ^ 0x0064_6563_6179);
        swarm.bit_rot = BitRotOptions::draw(&mut side_rng);
        swarm.bit_rot.gap = swarm.bit_rot.gap.filter(|_| !swarm.kinds.is_empty() || side_rng.chance(50));
        swarm.shape.parts = pick(&mut side_rng, &[1, 1, 1, 2, 4]);
        swarm.shape.erasure = pick(&mut Rng::new(self.seed ^ 0x0065_7261_7375_7265), &[0, 0, 0, 0, 0, 0, 1, 2]);
        swarm.clients.revisions = pick(&mut Rng::new(self.seed ^ 0x7265_7669_7369_6f6e), &[0, 0, 0, 10, 10, 25, 60]);
        let mut side_rng = Rng::new(self.seed ^ 0x696e_6974);
        swarm.late_founders = side_rng.chance(30).then(|| pick(&mut side_rng, &[3_000, 20_000, 100_000]));
        swarm.shape.leader_zone = (swarm.shape.zones > 3).then_some(2);
        self.size().apply(&mut swarm);
        self.draw_slowness(&mut swarm);
        self.with.apply(&mut swarm);
        self.allow_for_slowness(&mut swarm);
        // After the overrides, which may have removed all faults.
        if self.with.number("stalls").is_none() && FaultKind::ALL.into_iter().any(|kind| swarm.has(kind)) {
            swarm.stalls = pick(&mut Rng::new(self.seed ^ 0x7374_616c_6c73), &[0, 0, 300_000, 2_000_000]);
        }
        if let Some(variation) = self.with.number("vary").filter(|variation| *variation > 0) {
            rng = Rng::new(rng.next_u64() ^ variation.wrapping_mul(0xd134_2543_de82_ef95));
        }
        (swarm, rng)
    }

    /// Makes some runs slow, and a third of those calm. The others stay as they are.
    fn draw_slowness(&self, swarm: &mut Swarm) {
        let mut rng = Rng::new(self.seed ^ 0x736c_6f77_6e65_7373);
        // A greedy client's megabytes would take minutes on a narrow link.
        let is_drawn = rng.chance(SLOW_SEEDS_PERCENT) && self.with.number("greedy").is_none_or(|greedy| greedy == 0);
        let is_slow = self.with.number("delays").map_or(is_drawn, |delays| delays > 0);
        let is_calm = is_slow && rng.chance(33);
        if is_slow {
            swarm.slowness = Slowness::draw(&mut rng);
        }
        // The preferred zone may be the slowest region, which must not make leaders go back and forth.
        if swarm.slowness.has_regions {
            swarm.shape.zones = REGIONS;
            swarm.shape.leader_zone = pick(&mut rng, &[None, Some(0), Some(1), Some(2)]);
        }
        if self.with.number("calm").map_or(is_calm, |calm| calm > 0) {
            swarm.calm_down();
        }
    }

    /// Lets the clients of a slow run wait longer, and leaves time for work between its faults.
    fn allow_for_slowness(&self, swarm: &mut Swarm) {
        let slowness = swarm.slowness;
        swarm.clients.timeout += slowness.patience();
        swarm.clients.deadline += slowness.patience();
        swarm.clients.slowness = slowness;
        swarm.mean_length += slowness.commit_time();
        if self.with.number("gap").is_none() {
            swarm.mean_gap += slowness.commit_time();
        }
        if self.with.safety.is_none() {
            swarm.safety += slowness.patience();
        }
    }
}

/// How large the cluster of a run may be, and how long its faults last.
///
/// Most bugs show in a small cluster within seconds, so most seeds are small, and a hunt tries more combinations of
/// faults in the same time. The other sizes are for bugs that need a third group, five replicas or a long sequence.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Size {
    /// At most two groups of three replicas at first, and 20 seconds of faults: 70 % of the seeds.
    Small,
    /// At most three groups of five replicas at first, and 20 seconds of faults: 20 % of the seeds.
    Medium,
    /// The same clusters, and 60 seconds of faults: 10 % of the seeds.
    Large,
}

impl Size {
    const ALL: [Size; 3] = [Size::Small, Size::Medium, Size::Large];

    fn draw(seed: u64) -> Size {
        // From its own stream, so that requesting another size changes no other draw.
        match Rng::new(seed ^ 0x7369_7a65).below(100) {
            0..70 => Size::Small,
            70..90 => Size::Medium,
            _ => Size::Large,
        }
    }

    /// Reduces a run, which is drawn large, to this size.
    fn apply(self, swarm: &mut Swarm) {
        const SHORT_SAFETY_PHASE: u64 = 20_000_000;
        if self != Size::Large {
            swarm.safety = SHORT_SAFETY_PHASE;
        }
        if self == Size::Small {
            swarm.shape.restrict(2, 3);
            // The number of spare nodes depends on the number of other nodes.
            swarm.change_members(swarm.members);
        }
    }
}

/// The command that repeats the run.
impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "drachma sim --seed {}", self.seed)?;
        if !self.with.is_empty() {
            write!(f, " --with {}", self.with)?;
        }
        match Bug::ALL.iter().find(|bug| bug.is_planted()) {
            Some(bug) => write!(f, " --planted {}", bug.name()),
            None => Ok(()),
        }
    }
}

/// A number of a run that can be set.
struct Knob {
    name: &'static str,
    min: u64,
    max: u64,
    // The value of a run.
    get: fn(&Swarm) -> u64,
    set: fn(&mut Swarm, u64),
}

fn replicas(swarm: &Swarm) -> u64 {
    swarm.shape.groups.iter().map(|(_, nodes)| nodes.len()).max().unwrap_or(1) as u64
}

const fn knob(name: &'static str, max: u64, get: fn(&Swarm) -> u64, set: fn(&mut Swarm, u64)) -> Knob {
    Knob { name, min: 0, max, get, set }
}

impl Knob {
    const fn at_least(mut self, min: u64) -> Knob {
        self.min = min;
        self
    }
}

/// Every number that can be set, in the order in which they are printed and applied.
const KNOBS: &[Knob] = &[
    knob("clients", 1000, |s| s.client_count.into(), |s, n| s.client_count = n as u32).at_least(1),
    knob("operations", 1_000_000, |s| s.clients.operations, |s, n| s.clients.operations = n),
    knob("in-flight", 1000, |s| s.clients.in_flight, |s, n| s.clients.in_flight = n).at_least(1),
    knob("pace", 1000, |s| s.clients.pace, |s, n| s.clients.pace = n).at_least(1),
    knob("batch", 100, |s| s.clients.largest_batch, |s, n| s.clients.largest_batch = n).at_least(1),
    // These two can only be reduced: a seed draws no more than it has.
    knob("groups", 1000, |s| s.shape.groups.len() as u64, |s, n| s.shape.restrict(n as usize, usize::MAX)).at_least(1),
    knob("replicas", 1000, replicas, |s, n| s.shape.restrict(usize::MAX, n as usize)).at_least(1),
    knob("faults", 1_000_000, |s| s.skipped.from.unwrap_or(u64::MAX), |s, n| s.skipped.from = Some(n)),
    knob("gap", 3_600_000_000, |s| s.mean_gap, |s, n| s.mean_gap = n).at_least(1000),
    knob("loss", 1000, |s| s.network.loss, |s, n| s.network.loss = n),
    knob("duplicate", 1000, |s| s.network.duplicate, |s, n| s.network.duplicate = n),
    knob("straggler", 1000, |s| s.network.straggler, |s, n| s.network.straggler = n),
    // `Plan::draw_slowness` applies these two.
    knob("delays", 1, |s| s.slowness.is_slow().into(), |_, _| {}),
    knob("calm", 1, |s| s.is_calm.into(), |_, _| {}),
    knob("round-trip", 10_000_000, |s| s.slowness.round_trip, |s, n| s.slowness.round_trip = n),
    knob("bandwidth", 100_000_000, |s| s.slowness.bandwidth, |s, n| s.slowness.bandwidth = n),
    knob("sync", 10_000_000, |s| s.slowness.sync, |s, n| s.slowness.sync = n),
    knob("regions", 1, |s| s.slowness.has_regions.into(), |s, n| s.slowness.has_regions = n > 0),
    knob("echoes", 1000, |s| s.duplicate_proposals, |s, n| s.duplicate_proposals = n),
    knob("stalls", 3_600_000_000, |s| s.stalls, |s, n| s.stalls = n),
    knob("slow", 1000, |s| s.disk.slow, |s, n| s.disk.slow = n),
    knob("torn", 1000, |s| s.disk.torn, |s, n| s.disk.torn = n),
    knob("damage", 3_600_000_000, |s| s.bit_rot.gap.unwrap_or(0), |s, n| s.bit_rot.gap = (n > 0).then_some(n)),
    knob("destroy", 1, |s| s.bit_rot.destroys.into(), |s, n| s.bit_rot.destroys = n > 0),
    knob("last-copy", 1, |s| s.bit_rot.leaves_last_copy.into(), |s, n| s.bit_rot.leaves_last_copy = n > 0),
    knob("scrub", 3_600_000_000, |s| s.bit_rot.scrub_every, |s, n| s.bit_rot.scrub_every = n).at_least(1),
    knob("pages", 64, |s| s.shape.parts as u64, |s, n| s.shape.parts = n.next_power_of_two() as usize).at_least(1),
    knob("broken-links", 3_600_000_000, |s| s.broken_links.unwrap_or(0), |s, n| s.broken_links = (n > 0).then_some(n)),
    knob("moves", 3_600_000_000, |s| s.leader_handovers.unwrap_or(0), |s, n| s.leader_handovers = (n > 0).then_some(n)),
    knob("stream", 3_600_000_000, |s| s.stream.unwrap_or(0), |s, n| s.stream = (n > 0).then_some(n)),
    knob("restore", 1, |s| s.restores.into(), |s, n| s.restores = n > 0),
    knob("disasters", 1000, |s| s.disasters, |s, n| s.disasters = n),
    knob("audits", 3_600_000_000, |s| s.audits.unwrap_or(0), |s, n| s.audits = (n > 0).then_some(n)),
    knob("books", 3_600_000_000, |s| s.books.unwrap_or(0), |s, n| s.books = (n > 0).then_some(n)),
    knob("shard-moves", 3_600_000_000, |s| s.shard_moves.unwrap_or(0), |s, n| s.move_shards((n > 0).then_some(n))),
    knob("account-moves", 100, |s| s.account_moves, |s, n| s.account_moves = n),
    knob("late-moves", 10_000_000, |s| s.late_moves, |s, n| s.late_moves = n),
    knob("reads", 100, |s| s.clients.reads, |s, n| s.clients.reads = n),
    knob("keys", 100, |s| s.clients.keys, |s, n| s.clients.keys = n),
    knob("revisions", 100, |s| s.clients.revisions, |s, n| s.clients.revisions = n),
    knob("pending", 100, |s| s.clients.pending_accounts, |s, n| s.clients.pending_accounts = n),
    knob("levels", 100, |s| s.clients.levels, |s, n| s.clients.levels = n),
    knob("names", 100, |s| s.clients.names, |s, n| s.clients.names = n),
    knob("payments", 3_600_000_000, |s| s.payments.unwrap_or(0), |s, n| s.payments = (n > 0).then_some(n)),
    knob("controls", 3_600_000_000, |s| s.controls.unwrap_or(0), |s, n| s.controls = (n > 0).then_some(n)),
    knob("flurries", 100, |s| s.clients.flurries, |s, n| s.clients.flurries = n),
    knob("hostile", 100, |s| s.clients.hostile, |s, n| s.clients.hostile = n),
    knob("handed-tokens", 90, |s| s.clients.handed_tokens, |s, n| s.clients.handed_tokens = n),
    knob("members", 3_600_000_000, |s| s.members.unwrap_or(0), |s, n| s.change_members((n > 0).then_some(n))),
    knob(
        "witnesses",
        2,
        |s| s.shape.witnesses.max(s.witnesses.into()) as u64,
        |s, n| {
            s.witnesses = n > 0;
            s.shape.witnesses = n as usize;
        },
    ),
    knob("placement", 1, |s| s.shape.has_placement.into(), |s, n| s.shape.has_placement = n > 0),
    knob("new-groups", 100, |s| s.new_groups as u64, |s, n| s.new_groups = n as usize),
    knob("policies", 60_000_000, |s| s.policies.unwrap_or(0), |s, n| s.policies = (n > 0).then_some(n)),
    knob("zones", 100, |s| s.shape.zones.into(), |s, n| s.shape.zones = n as u16),
    knob(
        "leader-zone",
        100,
        |s| s.shape.leader_zone.map_or(0, |zone| u64::from(zone) + 1),
        |s, n| s.shape.leader_zone = (n as u16).checked_sub(1),
    ),
    knob("repairs", 3_600_000_000, |s| s.repairs.unwrap_or(0), |s, n| s.repairs = (n > 0).then_some(n)),
    knob("upgrade", 3_600_000_000, |s| s.upgrade.unwrap_or(0), |s, n| s.upgrade = (n > 0).then_some(n)),
    knob("late-founders", 60_000_000, |s| s.late_founders.unwrap_or(0), |s, n| s.late_founders = (n > 0).then_some(n)),
    knob("holds", 1_000_000, |s| s.shape.holds, |s, n| s.shape.holds = n),
    knob("queue", 1_000_000, |s| s.shape.limits.waiting as u64, |s, n| s.shape.limits.waiting = n as usize).at_least(2),
    knob("lacks-memory", 100, |s| s.shape.lacks_memory, |s, n| s.shape.lacks_memory = n),
    knob("erasure", 60, |s| s.shape.erasure, |s, n| s.shape.erasure = n),
    knob("rights", 3_600_000_000, |s| s.rights.unwrap_or(0), |s, n| s.rights = (n > 0).then_some(n)),
    knob(
        "greedy",
        1,
        |s| s.is_greedy().into(),
        |s, n| {
            s.malformed_client = n > 0 || s.malformed_client;
            s.greedy = n > 0;
        },
    ),
    knob("vary", u64::MAX, |_| 0, |_, _| {}),
];

/// The longest safety phase, in microseconds.
const LONGEST: u64 = 3_600_000_000;

/// The values that replace drawn ones. Their text is a list such as `clients=1,kinds=kill+pause,safety=1.2s`; see
/// [`Overrides::HELP`].
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Overrides {
    size: Option<Size>,
    numbers: BTreeMap<&'static str, u64>,
    kinds: Option<BTreeSet<FaultKind>>,
    places: Option<BTreeSet<DamageSite>>,
    manners: Option<BTreeSet<DamageKind>>,
    skip: BTreeSet<u64>,
    safety: Option<u64>,
    liveness: Option<u64>,
}

impl Overrides {
    /// The help text of the command line.
    pub const HELP: &'static str = "\
clients=N operations=N (of each) pace=N (of each, per second) in-flight=N batch=N; \
size=SIZE (small, medium or large) groups=N replicas=N (at most what the seed draws for that size); \
kinds=KIND+KIND (or none) faults=N (only the first N) skip=N+N (not these, counted from 0) \
gap=N (microseconds between two faults); safety=DURATION (of faults and load) liveness=DURATION (to come \
to rest: too short, and a sound run fails); \
loss=N duplicate=N straggler=N (of 1000 messages) echoes=N (of 1000 proposals, which come again later) \
delays=N (1 to draw long links, narrow links or slow disks for the whole run; 0 for none) \
round-trip=N sync=N (microseconds) bandwidth=N (kbit/s; 0 for no limit) regions=N (1 for three uneven ones) \
calm=N (1 for no faults of any kind) \
stalls=N (microseconds between two stalls of threads at the same point; 0 for none) \
slow=N (of 1000 syncs) torn=N (of 1000 power losses); \
damage=N (microseconds between two faults that damage any replicas of a group; 0 for none) \
damage-in=PLACE+PLACE damage-by=MANNER+MANNER destroy=N (1 to destroy every copy of a unit) \
last-copy=N (1 to leave only a copy of an entry that is not known to be chosen) \
scrub=N (microseconds in which a scrubber reads everything) pages=N (in a file of rows; a power of two) \
broken-links=N (microseconds for which a single link stays broken, in runs with partitions; 0 for none) \
moves=N (microseconds between two leader handovers; 0 for none) \
audits=N (microseconds between two questions about cuts; 0 for none) \
books=N (microseconds between two turns of a reader of reports, lists and events; 0 for none) \
stream=N (microseconds between two turns of a reader of the change stream, which writes a backup; 0 for none) \
restore=N (1 to restore that backup after the run; 0 for none) \
disasters=N (pretended losses of disks, each with a recovery) \
shard-moves=N (microseconds between two orders to move shards; 0 for none) \
account-moves=N (percent of these turns that move accounts, too) \
late-moves=N (microseconds by which some messages about these accounts are late) \
revisions=N (percent of operations with revisions, lifetimes, locks and lists of keys) \
pending=N (percent of operations with holds, chains and closed accounts) \
keys=N (percent of the remaining operations that use keys) reads=N (percent of the rest that read) \
levels=N (percent of operations with a consistency level) \
names=N (percent of operations with named accounts and shared names; 0 for no names at all) \
payments=N (microseconds between two customers of a shop that pays, captures, sweeps and reverses by name; 0 for none) \
controls=N (microseconds between two freezes, limits or forced postings of that shop, and between two closings; 0 for none) \
flurries=N (percent of operations that are several payments or holds at once) \
hostile=N (percent of operations that aim at derived ids and at the extremes of every field) \
handed-tokens=N (percent of a session's reads of a moved account after which a client that knows no account locations takes over) \
members=N (microseconds between two orders to change members or groups; 0 for none) \
witnesses=N (in each group at first; 0 for none at any time) new-groups=N (at most; 0 to create and close none) \
placement=N (1 to create a placement group; 0 for none) \
policies=N (microseconds between two load reports; 0 for no balancing and repair) zones=N (0 for none) \
leader-zone=N (the preferred zone, counted from 1; 0 for none) \
repairs=N (microseconds between two looks at the disks, lost ones of which are replaced; 0 for none) \
upgrade=N (microseconds between two restarts with another version, or orders to finalize an upgrade; 0 for none) \
late-founders=N (microseconds between two steps of the cluster's creation, in runs with faults; 0 for all at once) \
holds=N (the least limit of open holds; 0 for none) lacks-memory=N (percent of the time, on each node) \
queue=N (the limit of waiting operations in a group) \
erasure=N (seconds after which old values of keys are erased; 0 for never) \
rights=N (microseconds between two changes of the users' rights; 0 for no users) \
greedy=1 (a client that aims at every limit; 0 for none) \
vary=N (other draws within the same run)";

    pub fn is_empty(&self) -> bool {
        *self == Overrides::default()
    }

    pub fn number(&self, name: &str) -> Option<u64> {
        self.numbers.get(name).copied()
    }

    /// The value of this number in a run; nothing if the name is unknown.
    pub fn value_in(swarm: &Swarm, name: &str) -> Option<u64> {
        KNOBS.iter().find(|knob| knob.name == name).map(|knob| (knob.get)(swarm))
    }

    /// Sets a number.
    ///
    /// # Errors
    /// If the name is unknown or the value out of range. The message lists what is allowed.
    pub fn set(mut self, name: &str, value: u64) -> Result<Overrides, String> {
        let Some(knob) = KNOBS.iter().find(|knob| knob.name == name) else {
            return Err(format!("there is no `{name}`; there are: {}", Overrides::HELP));
        };
        if !(knob.min..=knob.max).contains(&value) {
            return Err(format!("{name} is {value}, not from {} to {}", knob.min, knob.max));
        }
        self.numbers.insert(knob.name, value);
        Ok(self)
    }

    /// Restricts the faults to these kinds.
    pub fn only(mut self, kinds: BTreeSet<FaultKind>) -> Overrides {
        self.kinds = Some(kinds);
        self
    }

    /// Leaves out this fault, counted from 0.
    pub fn without(mut self, fault: u64) -> Overrides {
        self.skip.insert(fault);
        self
    }

    /// Sets the length of the safety phase in microseconds.
    pub fn safety(mut self, length: u64) -> Overrides {
        self.safety = Some(length);
        self
    }

    /// Sets the time to recover in microseconds; nothing for the drawn one.
    pub fn liveness(mut self, length: Option<u64>) -> Overrides {
        self.liveness = length;
        self
    }

    /// Whether the time to recover was set.
    pub fn has_liveness(&self) -> bool {
        self.liveness.is_some()
    }

    /// Replaces the drawn values.
    pub fn apply(&self, swarm: &mut Swarm) {
        for knob in KNOBS {
            if let Some(value) = self.numbers.get(knob.name) {
                (knob.set)(swarm, *value);
            }
        }
        if let Some(kinds) = &self.kinds {
            swarm.skipped.kinds = FaultKind::ALL.into_iter().filter(|kind| !kinds.contains(kind)).collect();
        }
        swarm.bit_rot.sites = self.places.clone().unwrap_or_else(|| swarm.bit_rot.sites.clone());
        swarm.bit_rot.kinds = self.manners.clone().unwrap_or_else(|| swarm.bit_rot.kinds.clone());
        swarm.skipped.numbers.extend(&self.skip);
        swarm.safety = self.safety.unwrap_or(swarm.safety);
        swarm.liveness = self.liveness.or(swarm.liveness);
    }
}

/// The name of a kind in a list: that of the type, in lower case with hyphens.
pub fn kind_name(kind: impl fmt::Debug) -> String {
    let mut name = String::new();
    for letter in format!("{kind:?}").chars() {
        if letter.is_uppercase() && !name.is_empty() {
            name.push('-');
        }
        name.extend(letter.to_lowercase());
    }
    name
}

fn join(items: impl Iterator<Item = String>) -> String {
    items.collect::<Vec<String>>().join("+")
}

impl fmt::Display for Overrides {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let numbers = KNOBS.iter().filter_map(|knob| Some(format!("{}={}", knob.name, self.numbers.get(knob.name)?)));
        let size = self.size.iter().map(|size| format!("size={}", kind_name(size)));
        let mut parts: Vec<String> = size.chain(numbers).collect();
        match &self.kinds {
            Some(kinds) if kinds.is_empty() => parts.push("kinds=none".to_owned()),
            Some(kinds) => parts.push(format!("kinds={}", join(kinds.iter().map(|kind| kind_name(*kind))))),
            None => {}
        }
        parts.extend(self.places.iter().map(|places| format!("damage-in={}", join(places.iter().map(kind_name)))));
        parts.extend(
            self.manners.iter().map(|damage_kinds| format!("damage-by={}", join(damage_kinds.iter().map(kind_name)))),
        );
        if !self.skip.is_empty() {
            parts.push(format!("skip={}", join(self.skip.iter().map(u64::to_string))));
        }
        for (name, length) in [("safety", self.safety), ("liveness", self.liveness)] {
            parts.extend(length.map(|length| {
                let text = format!("{}.{:06}", length / 1_000_000, length % 1_000_000);
                format!("{name}={}s", text.trim_end_matches('0').trim_end_matches('.'))
            }));
        }
        f.write_str(&parts.join(","))
    }
}

impl FromStr for Overrides {
    type Err = String;

    fn from_str(text: &str) -> Result<Overrides, String> {
        let mut with = Overrides::default();
        for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            let Some((name, value)) = part.split_once('=') else {
                return Err(format!("`{part}` is not NAME=VALUE; there are: {}", Overrides::HELP));
            };
            with = match name {
                "size" => Overrides { size: Some(parse_name(value, "size", &Size::ALL)?), ..with },
                "kinds" if value == "none" => with.only(BTreeSet::new()),
                "kinds" => with.only(parse_list(value, "kind of fault", &FaultKind::ALL)?),
                "damage-in" => Overrides {
                    places: Some(parse_list(value, "place", &DamageSite::ALL.map(|(site, _)| site))?),
                    ..with
                },
                "damage-by" => Overrides {
                    manners: Some(parse_list(value, "kind of damage", &DamageKind::ALL.map(|(kind, _)| kind))?),
                    ..with
                },
                "skip" => value.split('+').try_fold(with, |with, one| Ok::<_, String>(with.without(number(one)?)))?,
                "safety" => with.safety(duration(value)?),
                "liveness" => with.liveness(Some(duration(value)?)),
                _ if KNOBS.iter().any(|knob| knob.name == name) => with.set(name, number(value)?)?,
                // This fails, and reports the unknown name instead of its value.
                _ => with.set(name, 0)?,
            };
        }
        Ok(with)
    }
}

fn number(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| format!("`{text}` is not a number"))
}

fn parse_list<T: Copy + Ord + fmt::Debug>(text: &str, what: &str, all: &[T]) -> Result<BTreeSet<T>, String> {
    text.split('+').map(|name| parse_name(name, what, all)).collect()
}

fn parse_name<T: Copy + fmt::Debug>(name: &str, what: &str, all: &[T]) -> Result<T, String> {
    let known = all.iter().copied().find(|kind| kind_name(kind) == name);
    known.ok_or_else(|| {
        let names: Vec<String> = all.iter().map(kind_name).collect();
        format!("there is no {what} `{name}`; there are: {}", names.join(", "))
    })
}

/// Parses a duration such as `1.2s`, `300ms` or `15us` into microseconds.
fn duration(text: &str) -> Result<u64, String> {
    let wrong = || format!("`{text}` is not a duration such as 1.2s, 300ms or 15us, of at most an hour");
    let units = [("us", 0), ("ms", 3), ("s", 6)];
    let (digits, places) =
        units.into_iter().find_map(|(unit, places)| Some((text.strip_suffix(unit)?, places))).ok_or_else(wrong)?;
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let is_digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    if fraction.len() > places || whole.len() > 10 || whole.is_empty() || !is_digits(whole) || !is_digits(fraction) {
        return Err(wrong());
    }
    let all: u64 = format!("{whole}{fraction:0<places$}").parse().map_err(|_| wrong())?;
    if all > LONGEST { Err(wrong()) } else { Ok(all) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read_again() {
        for text in [
            "",
            "clients=1,operations=5,faults=2,kinds=kill+pause,safety=1.2s",
            "in-flight=1,batch=1,groups=1,replicas=3,loss=0,duplicate=0,straggler=0,slow=0,torn=0,vary=17",
            "size=large,kinds=none",
            "damage=500000,damage-in=rows+log,damage-by=read-error",
            "kinds=one-way+client-cut+power-loss,skip=0+3+12,safety=0.000015s,liveness=100s",
        ] {
            let with: Overrides = text.parse().expect("it is allowed");
            let printed = with.to_string();
            assert_eq!(printed.parse::<Overrides>(), Ok(with), "{printed}");
            let sorted = |text: &str| text.split(',').map(str::to_owned).collect::<BTreeSet<String>>();
            assert!(sorted(text).len() == sorted(&printed).len(), "{text} became {printed}");
        }
        assert_eq!("safety=300ms".parse::<Overrides>().map(|with| with.to_string()), Ok("safety=0.3s".to_owned()));
    }

    #[test]
    fn what_is_not_allowed_is_named_with_what_is() {
        for (text, part) in [
            ("clients", "`clients` is not NAME=VALUE; there are: clients=N"),
            ("clients=x", "`x` is not a number"),
            ("clients=0", "clients is 0, not from 1 to 1000"),
            ("loss=1001", "loss is 1001, not from 0 to 1000"),
            ("colour=3", "there is no `colour`; there are: clients=N"),
            ("colour=red", "there is no `colour`; there are: clients=N"),
            ("kinds=kill+fire", "there is no kind of fault `fire`; there are: partition, one-way"),
            ("damage-in=roof", "there is no place `roof`; there are: rows, indexes"),
            ("size=huge", "there is no size `huge`; there are: small, medium, large"),
            ("skip=1-2", "`1-2` is not a number"),
            ("safety=5", "`5` is not a duration"),
            ("safety=1.2us", "not a duration"),
            ("safety=3601s", "at most an hour"),
        ] {
            let error = text.parse::<Overrides>().expect_err("it is not allowed");
            assert!(error.contains(part), "{text}: {error}");
        }
    }

    #[test]
    fn every_number_reaches_the_run() {
        for knob in KNOBS.iter().filter(|knob| knob.name != "vary") {
            let value = knob.min.max(1);
            let with = Overrides::default().set(knob.name, value).expect("it is allowed");
            let (swarm, _) = Plan { seed: 3, with }.draw();
            assert_eq!(Overrides::value_in(&swarm, knob.name), Some(value), "{}", knob.name);
        }
        let with: Overrides = "kinds=kill,skip=4,safety=2s".parse().expect("it is allowed");
        let (swarm, _) = Plan { seed: 3, with }.draw();
        assert!(swarm.skipped.kinds.contains(&FaultKind::Pause) && !swarm.skipped.kinds.contains(&FaultKind::Kill));
        assert_eq!((swarm.skipped.numbers, swarm.safety), (BTreeSet::from([4]), 2_000_000));
    }

    #[test]
    fn most_seeds_are_small_and_some_are_as_large_as_possible() {
        let runs: Vec<Swarm> = (0..500).map(|seed| Plan::of(seed).draw().0).collect();
        let count = |is_wanted: fn(&Swarm) -> bool| runs.iter().filter(|run| is_wanted(run)).count();
        assert!(count(|run| run.shape.groups.len() <= 2 && replicas(run) == 3 && run.safety == 20_000_000) > 300);
        assert!(count(|run| run.shape.groups.len() == 3 && replicas(run) == 5 && run.safety == 60_000_000) > 0);
    }

    #[test]
    fn only_the_seeds_that_draw_slowness_differ_from_their_fast_runs() {
        let mut slow = 0u64;
        for seed in 0..500 {
            let (drawn, _) = Plan::of(seed).draw();
            let (fast, _) = Plan { seed, with: "delays=0".parse().expect("it is allowed") }.draw();
            assert_eq!(format!("{drawn:?}") != format!("{fast:?}"), drawn.slowness.is_slow(), "seed {seed}");
            slow += u64::from(drawn.slowness.is_slow());
        }
        assert!(slow.abs_diff(5 * SLOW_SEEDS_PERCENT) < 25, "{slow}");
    }

    #[test]
    fn a_variation_has_the_same_run_and_other_draws() {
        let draw = |vary| Plan { seed: 3, with: Overrides::default().set("vary", vary).expect("it is allowed") }.draw();
        let (plain, mut a) = draw(0);
        let (varied, mut b) = draw(1);
        assert_eq!(format!("{plain:?}"), format!("{varied:?}"));
        assert_ne!(a.next_u64(), b.next_u64());
        assert_eq!(draw(0).1.next_u64(), Plan::of(3).draw().1.next_u64());
    }
}
