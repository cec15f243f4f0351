//! The verbs of a fault script.

/// A kind of fault, or its end.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Verb {
    /// Some frames between nodes are lost.
    Lose,
    /// Some frames arrive twice.
    Duplicate,
    /// All frames are delayed and may overtake each other.
    Delay,
    /// Links have a steady round trip, and keep the order of frames.
    Latency,
    /// Links have a limited bandwidth in each direction.
    Throttle,
    /// Some frames have a flipped bit.
    Corrupt,
    /// The connection breaks in the middle of some frames.
    Break,
    /// These nodes and the others cannot reach each other.
    Partition,
    /// The other nodes do not receive messages from these.
    Mute,
    /// These nodes do not receive messages from the others.
    Deafen,
    /// A group is split into two majorities with one node in common.
    Bridge,
    /// Messages between these nodes and the others are held back and then delivered at once.
    Clog,
    /// Nodes are clogged one after the other, and released in another order.
    Swizzle,
    /// Clients and nodes cannot reach each other.
    CutClients,
    /// Requests of clients are lost.
    LoseRequests,
    /// Responses to clients are lost.
    LoseAnswers,
    /// The process is killed (SIGKILL) and restarted later.
    Kill,
    /// The process is killed and restarted at once, or started if it is down.
    Restart,
    /// The process is paused (SIGSTOP) and resumed later.
    Pause,
    /// A paused process is resumed now.
    Resume,
    /// Every step takes many times as long.
    Slow,
    /// Every sync of the disk takes a given time.
    SlowSync,
    /// The machine loses power: unsynced writes may be lost or torn.
    PowerLoss,
    /// The process is killed, and a bit of its files is flipped before it restarts.
    Flip,
    /// A bit of its files is flipped while the process runs.
    Rot,
    /// The process is killed, and bytes of its files are moved before it restarts.
    Misplace,
    /// The process is killed, and a file is truncated before it restarts.
    Truncate,
    /// A bit is flipped during a read from the disk.
    Misread,
    /// The disk is full until the node has stopped because of it.
    Fill,
    FailSync,
    /// The disk is lost. The node starts with an empty one, which its groups must admit.
    Wipe,
    /// The leadership is handed over to another node.
    Move,
    /// A shard moves to another group.
    MoveShard,
    /// A voter of a group is replaced by a node that is not in it.
    Replace,
    /// A group gets two more voters.
    Grow,
    /// A group of five or more loses two voters.
    Shrink,
    /// All voters of a group are replaced.
    Relocate,
    /// A group is bootstrapped on three nodes.
    AddGroup,
    /// The group that was added last gives away its shards, and is closed.
    RemoveGroup,
    /// The monotonic clock jumps forward.
    JumpClock,
    /// The monotonic clock runs at a different rate.
    DriftClock,
    /// The wall clocks of all nodes are set again.
    SetClocks,
}

/// Verb, its word, its faults in the list of `docs/internals/testing.md#inject-faults`, and the reason if it only runs
/// in the simulator.
struct Entry(Verb, &'static str, &'static [u8], Option<&'static str>);

const NO_CLOCK: Option<&str> = Some("real processes share the system clock");

const ENTRIES: [Entry; 42] = [
    Entry(Verb::Lose, "lose", &[1], None),
    Entry(Verb::Duplicate, "duplicate", &[2], None),
    Entry(Verb::Delay, "delay", &[3], None),
    Entry(Verb::Latency, "latency", &[28], None),
    Entry(Verb::Throttle, "throttle", &[29], None),
    Entry(Verb::Corrupt, "corrupt", &[10], None),
    Entry(Verb::Break, "break", &[9], None),
    Entry(Verb::Partition, "partition", &[4], None),
    Entry(Verb::Mute, "mute", &[5], None),
    Entry(Verb::Deafen, "deafen", &[5], None),
    Entry(Verb::Bridge, "bridge", &[6], None),
    Entry(Verb::Clog, "clog", &[7], None),
    Entry(Verb::Swizzle, "swizzle", &[8], None),
    Entry(Verb::CutClients, "cut-clients", &[11], None),
    Entry(Verb::LoseRequests, "lose-requests", &[11], None),
    Entry(Verb::LoseAnswers, "lose-answers", &[11], None),
    Entry(Verb::Kill, "kill", &[12], None),
    Entry(Verb::Restart, "restart", &[17], None),
    Entry(Verb::Pause, "pause", &[14], None),
    Entry(Verb::Resume, "resume", &[14], None),
    Entry(Verb::Slow, "slow", &[15], None),
    Entry(Verb::SlowSync, "slow-sync", &[30], None),
    Entry(Verb::PowerLoss, "power-loss", &[19], Some("the writes of a killed process survive in the page cache")),
    Entry(Verb::Flip, "flip", &[21], None),
    Entry(Verb::Rot, "rot", &[21], None),
    Entry(Verb::Misplace, "misplace", &[22], None),
    Entry(Verb::Truncate, "truncate", &[20], None),
    Entry(Verb::Misread, "misread", &[21], Some("a real disk cannot be made to misread")),
    Entry(Verb::Fill, "fill", &[23], None),
    Entry(Verb::FailSync, "fail-sync", &[23], Some("a real file system cannot be made to fail a sync")),
    Entry(Verb::Wipe, "wipe", &[24, 26], None),
    Entry(Verb::Move, "move", &[26], None),
    Entry(Verb::MoveShard, "move-shard", &[26], None),
    Entry(Verb::Replace, "replace", &[26], None),
    Entry(Verb::Grow, "grow", &[26], None),
    Entry(Verb::Shrink, "shrink", &[26], None),
    Entry(Verb::Relocate, "relocate", &[26], None),
    Entry(Verb::AddGroup, "add-group", &[26], None),
    Entry(Verb::RemoveGroup, "remove-group", &[26], None),
    Entry(Verb::JumpClock, "jump-clock", &[25], NO_CLOCK),
    Entry(Verb::DriftClock, "drift-clock", &[25], NO_CLOCK),
    Entry(Verb::SetClocks, "set-clocks", &[25], NO_CLOCK),
];

impl Verb {
    pub fn all() -> impl Iterator<Item = Verb> {
        ENTRIES.iter().map(|entry| entry.0)
    }

    fn entry(self) -> &'static Entry {
        ENTRIES.iter().find(|entry| entry.0 == self).expect("a test checks that every verb has its entry")
    }

    pub fn word(self) -> &'static str {
        let Entry(_, word, ..) = *self.entry();
        word
    }

    pub fn of(word: &str) -> Option<Verb> {
        Verb::all().find(|verb| verb.word() == word)
    }

    /// The numbers of its faults, regardless of the target.
    pub(super) fn faults(self) -> &'static [u8] {
        let Entry(_, _, faults, _) = *self.entry();
        faults
    }

    /// The reason, if it only runs in the simulator.
    pub fn simulator_only(self) -> Option<&'static str> {
        let Entry(.., reason) = *self.entry();
        reason
    }

    /// Whether it changes members or groups.
    pub fn changes_topology(self) -> bool {
        matches!(self, Verb::Replace | Verb::Grow | Verb::Shrink | Verb::Relocate | Verb::AddGroup | Verb::RemoveGroup)
    }

    /// Whether it affects running nodes for the step's whole length. The others stop a node, or are over at once.
    pub fn is_lasting(self) -> bool {
        use Verb::*;
        let is_unreliable = matches!(self, Lose | Duplicate | Delay | Corrupt | Break | Clog | Swizzle);
        let is_cut = matches!(self, Partition | Mute | Deafen | Bridge | CutClients | LoseRequests | LoseAnswers);
        is_unreliable || is_cut || matches!(self, Latency | Throttle | Slow | SlowSync)
    }

    /// Whether it affects links between nodes whose other ends a step may name.
    pub fn has_peers(self) -> bool {
        use Verb::*;
        let is_unreliable = matches!(self, Lose | Duplicate | Delay | Corrupt | Break | Clog);
        is_unreliable || matches!(self, Latency | Throttle | Partition | Mute | Deafen)
    }

    /// Whether the step's length applies to it.
    pub fn has_length(self) -> bool {
        use Verb::*;
        let is_instant = matches!(self, Restart | Resume | Rot | Move | MoveShard | JumpClock | DriftClock | SetClocks);
        !is_instant && !self.changes_topology()
    }

    /// Whether it can be triggered by a point of a node's work.
    pub fn has_points(self) -> bool {
        matches!(self, Verb::Kill | Verb::Pause | Verb::PowerLoss)
    }
}
