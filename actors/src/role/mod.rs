//! The role interface: inputs go in, effects come out.
//!
//! A role is a pure state machine. The shell (or the simulator) calls [`Role::step`] with each input and carries out
//! the effects in order. When no input is left, the role gets [`Input::Turn`]: this is when leaders propose and
//! replicas apply. After each step the shell reads [`Role::deadline`], and at that time provides [`Input::Timer`].
//!
//! # Order of inputs
//!
//! A node's roles may run on several threads. The shell guarantees only the following, and the simulator varies the
//! rest.
//!
//! - Each role has one queue. Messages within a node are neither lost nor repeated, and keep their sender's order.
//! - A step's messages to its own group on its node are queued at once: nothing that these roles send each other in
//!   reaction to one overtakes another.
//! - Replica, leader, mover and placer of a group share a thread, so none of them sleeps through an election.
//! - All roles read the same monotonic clock.
//!
//! In particular, a role must expect these:
//!
//! - Coordinator and participant [may lag](drachma_protocol::message::address::RoleKind::may_lag) behind the others for
//!   any time, or keep running while those stand still. A proposal may then reach a *later* leadership of the same
//!   node. That is harmless, because each command names its attempt or bundle, and with that its ballot.
//! - A step's responses, and its messages to other groups and nodes, may arrive before or after those to its own group.
//! - Each thread has its own connections, so roles may disagree about [`Input::Link`].
//! - Messages between nodes may be lost, repeated and reordered. Those of one role to another usually keep their order,
//!   but only efficiency may depend on that.

mod effects;
mod event;
pub mod local;
mod message;
mod replies;
pub(crate) mod reserve;

pub use effects::{Effect, Effects};
pub use event::{Event, RoleSummary, Timer, Trace};
pub use local::LocalMessage;
pub use message::Message;
pub use replies::ReplyQueue;
pub use reserve::{Share, Shortage};

use std::sync::Arc;

use bytes::Bytes;
use drachma_protocol::durable::PersistToken;
use drachma_protocol::ids::{NodeId, Origin, Slot};
use drachma_protocol::log::record::LogDamage;
use drachma_protocol::message::address::Address;
use drachma_protocol::message::client::Request;
use drachma_protocol::message::memory::Pressure;
use drachma_protocol::model::Grant;
use drachma_protocol::placement::cluster::{ClusterMap, GroupFact};
use drachma_protocol::placement::map::Ownership;
use drachma_protocol::time::{Date, Span, Time};

/// How often replicas get the wall-clock time of their node.
pub const CLOCK_INTERVAL: Span = Span::from_millis(100);

/// How often replicas and leaders get [`Input::Backlog`] while a backlog lasts. A shorter backlog is not reported.
pub const BACKLOG_INTERVAL: Span = Span::from_millis(50);

/// Bytes are flowing between this node and another one, but not as fast as they were sent: a long frame, or a queue of
/// frames, is on its way. Later messages in that direction wait behind it, whatever their group, so their absence is no
/// sign of a failure.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Backlog {
    /// The other node.
    pub node: NodeId,
    pub direction: Direction,
    /// When it began. A message that was overdue by then is not behind it.
    pub since: Time,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Direction {
    /// The bytes are arriving from the other node.
    Inbound,
    /// The other node reports that this node's bytes are arriving.
    Outbound,
}

/// The free space on a node's disk, in bytes. As it shrinks, the least important writers stop first.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct FreeSpace {
    /// The total free space, including the reserve.
    pub free: u64,
    /// The bytes that the node's replicas need for their next segments and snapshots.
    pub reserve: u64,
}

impl FreeSpace {
    /// The value that a replica assumes before the first measurement.
    pub const UNLIMITED: FreeSpace = FreeSpace { free: u64::MAX, reserve: 0 };

    /// The space that copies of shards and new replicas may use.
    pub fn available(self) -> u64 {
        self.free.saturating_sub(self.reserve)
    }

    /// The space that snapshots and merges leave free. They continue after writes are refused, because snapshots free
    /// up space.
    pub fn kept_for_log(self) -> u64 {
        self.reserve / 4
    }

    /// The space that only freezes, elections, backups and operators may use.
    fn kept_for_freezes(self) -> u64 {
        self.reserve / 8
    }

    /// Which writes of clients the disk no longer takes.
    pub fn pressure(self) -> Pressure {
        if self.free < self.kept_for_freezes() {
            Pressure::Exhausted
        } else if self.free < self.reserve / 4 * 3 {
            Pressure::Full
        } else {
            Pressure::None
        }
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct MemoryState {
    /// Whether the node uses four fifths of its memory budget.
    pub is_low: bool,
    /// Whether the node has all but used up that budget.
    pub is_full: bool,
    /// The bytes of that budget that are left.
    pub free: u64,
    /// The bytes of a group's history that may wait behind a flush before applying waits, too.
    pub backlog: u64,
}

#[derive(Clone, Debug)]
pub enum Input {
    /// A message from another role. The shell guarantees that the sender's node is correct.
    Message { from: Address, message: Message },
    Request {
        origin: Origin,
        request: Request,
        /// The user of the connection. The shell guarantees that it has the
        /// [permission](drachma_protocol::message::client::Call::permission) for the call.
        by: Grant,
    },
    /// The records with this token, and all earlier ones, are as durable as the configuration promises.
    Persisted(PersistToken),
    /// The result of [`Effect::Fetch`].
    Fetched {
        /// The position of the first entry.
        start: Slot,
        /// At least one entry, unless the log has none at `start`, or a hole.
        entries: Vec<Bytes>,
    },
    /// The snapshot of [`Effect::Snapshot`] is durable.
    Snapshotted { slot: Slot, bytes: u64 },
    /// The snapshot of [`Effect::Snapshot`] was not written, because some of its rows could not be read.
    SnapshotAbandoned,
    /// The file of the history with this number is damaged or missing. It may have been replaced meanwhile.
    HistoryDamaged { file: u64 },
    /// The result of [`Effect::ReadSnapshot`].
    SnapshotRead {
        slot: Slot,
        offset: u64,
        /// `None` if there is no such snapshot, no piece begins there, or it is damaged.
        piece: Option<Bytes>,
    },
    /// A task of [`Effect::RunTask`] is done.
    TaskDone,
    /// The node's log is long or old, and this group still needs its oldest segment: take a snapshot, even if few
    /// entries were applied since the last one.
    SnapshotDue,
    /// A file of the snapshot of this slot is damaged or missing. Ignored if a newer snapshot has replaced it.
    SnapshotDamaged(Slot),
    /// The running node has found damage in its log. A snapshot lets it delete the damaged segment.
    LogDamaged(LogDamage),
    /// The connection to a node was made or lost.
    Link {
        node: NodeId,
        /// Whether the node is reachable now.
        up: bool,
    },
    /// A connection has a backlog, and makes progress. The replicas and leaders of all groups on both nodes get it
    /// every [`BACKLOG_INTERVAL`]. It may never end, so a role must limit how long it waits because of it.
    Backlog(Backlog),
    /// All groups in the node's cluster map. All roles but the leader get them when they start, and after each change.
    Groups(Vec<GroupFact>),
    /// Owners of shards in the node's cluster map. Coordinators get all of them after the groups, and new ones at once.
    Owners(Vec<Ownership>),
    /// The node's cluster map. The leader and the placer get it when they start, and after each change.
    Map(Arc<ClusterMap>),
    /// Applying the entry at this slot panics. The replica applies nothing from there on, and the leader role does not
    /// campaign. `None` lifts the quarantine. Both roles get it before any other input.
    Quarantine(Option<Slot>),
    /// The time of [`Role::deadline`] has come.
    Timer,
    /// The current wall-clock time of the node. Replicas get it when they start, and then every [`CLOCK_INTERVAL`]
    /// while they are active, because the clock may be changed.
    Clock(Date),
    /// The free space on the node's disk. Replicas get it together with the clock.
    Space(FreeSpace),
    /// The node's memory. Replicas and leaders get it every [`CLOCK_INTERVAL`] while they are active.
    Memory(MemoryState),
    /// No more inputs are waiting: propose or apply entries now.
    Turn,
}

/// A pure state machine.
pub trait Role {
    /// Processes one input at the time `now`, which never goes back, and returns the effects.
    ///
    /// Invalid input from outside is dropped and reported; it changes nothing. A step takes at most 1 ms.
    fn step(&mut self, now: Time, input: Input, effects: &mut Effects);

    /// The latest time at which this role needs [`Input::Timer`].
    fn deadline(&self) -> Option<Time>;

    /// Compacts this role's state after startup, and returns the number of entries left to replay. The shell calls it
    /// until that is 0. It can take longer than a step, and no result depends on it.
    fn finish_start(&mut self) -> u64 {
        0
    }

    /// The state that the role's driver needs when it stops this role.
    fn last_state(&self) -> LastState {
        LastState::default()
    }
}

/// The state of a role that stops.
#[derive(Clone, Copy, Debug, Default)]
pub struct LastState {
    /// Whether it owns a shard. Such a replica is not deleted when its group closes.
    pub owns_shards: bool,
    /// Whether its log may have writes that its group lacks. Such a replica is never deleted.
    pub is_forked: bool,
    /// If a step has panicked: the slot of the entry that it was applying, if any.
    pub applying: Option<Slot>,
}
