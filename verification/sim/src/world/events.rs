//! Simulation events and their queue.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::sync::Arc;

use bytes::Bytes;
use drachma_actors::role::{Direction, Input};
use drachma_ledger::lsm::StorageTask;
use drachma_protocol::ids::{GroupId, NodeId, Slot};
use drachma_protocol::message::address::Address;
use drachma_protocol::message::gossip::MapMessage;
use drachma_protocol::message::operator::OperatorCall;
use drachma_protocol::placement::cluster::ClusterMap;

use crate::client::Alarm;
use crate::faults::LoopCrash;
use crate::network::{Arrival, BacklogReport, Link, LinkFaultRates};
use crate::shop::ShopAlarm;

/// An event at a point in simulated time. An event with a `boot` is dropped if that run of the node's process has
/// ended.
#[derive(Debug)]
pub(crate) enum Event {
    /// The bytes that arrive of a frame, with any damage already applied.
    Frame {
        link: Link,
        number: u32,
        arrival: Arrival,
        bytes: Bytes,
    },
    /// A node learns that a backlog on a link makes progress: its receiver, or later its sender.
    Backlog {
        link: Link,
        report: BacklogReport,
        direction: Direction,
    },
    /// The rest of a frame has not arrived for a long time.
    FrameTimeout {
        link: Link,
        connection: u32,
    },
    /// A client's timer expires.
    Alarm {
        client: u32,
        alarm: Alarm,
    },
    /// A timer of the shop expires.
    Shop(ShopAlarm),
    /// A role's deadline may have passed.
    Timer {
        node: usize,
        boot: u32,
        role_slot: usize,
    },
    /// A role continues work that it has interrupted.
    Continue {
        node: usize,
        boot: u32,
        role_slot: usize,
    },
    /// An input from within a role's node: a repeated message of another role, or something left in a socket. Boxed
    /// because it is rare, and every event in the queue takes the space of the largest.
    LocalInput {
        node: usize,
        boot: u32,
        to: Address,
        input: Box<Input>,
    },
    /// A delayed Begin arrives at its leader, if the coordinator's node still leads under the same ballot.
    DelayedProposal {
        number: u64,
    },
    /// A stalled thread may continue.
    StallOver {
        node: usize,
        boot: u32,
    },
    /// The thread of a role has replaced its own connection to a peer.
    ThreadReconnects {
        node: usize,
        boot: u32,
        role_slot: usize,
        peer: NodeId,
    },
    /// A step that took time is complete.
    StepDone {
        node: usize,
        boot: u32,
    },
    Synced {
        node: usize,
        boot: u32,
    },
    Fetched {
        node: usize,
        boot: u32,
        role_slot: usize,
        start: Slot,
        entries: Vec<Bytes>,
    },
    Snapshotted {
        node: usize,
        boot: u32,
        role_slot: usize,
        slot: Slot,
        bytes: u64,
    },
    SnapshotRead {
        node: usize,
        boot: u32,
        role_slot: usize,
        slot: Slot,
        offset: u64,
        piece: Option<Bytes>,
    },
    /// Part of a ledger's history has been flushed.
    TaskDone {
        node: usize,
        boot: u32,
        role_slot: usize,
        task: StorageTask,
    },
    /// A node notices a change of its link to a peer.
    Link {
        node: usize,
        boot: u32,
        peer: NodeId,
        change: LinkChange,
    },
    /// The creation of the cluster takes a step.
    Creation,
    /// The injector draws the next fault.
    Fault,
    /// Files on disks are damaged.
    BitRot,
    /// The repairs of damaged files are checked.
    InspectDisks,
    /// The scrubbers take their steps.
    Scrub,
    /// The logs take a step of erasure.
    Erase,
    /// Another single link breaks.
    BreakLink,
    /// A partition ends.
    HealLinks(BTreeSet<Link>),
    /// Temporary faults of these links end.
    EndLinkFaults(BTreeSet<Link>, LinkFaultRates),
    /// All links of a node stall.
    Clog {
        node: NodeId,
        until: u64,
    },
    Start {
        node: usize,
        boot: u32,
    },
    /// A node that has started recently goes down again.
    CrashAgain {
        node: usize,
        boot: u32,
        crashes: Vec<LoopCrash>,
    },
    Resume {
        node: usize,
        boot: u32,
    },
    /// A slow node returns to its normal speed.
    EndSlowdown {
        node: usize,
        slow: u64,
    },
    /// A client sends malformed requests.
    HostileTurn,
    /// An operator hands over a leadership.
    LeaderHandover,
    /// An operator decides which shards to move.
    ShardTurn,
    /// That operator sends an order.
    MoveOrder {
        group: GroupId,
        call: OperatorCall,
    },
    /// An operator decides how to change members or groups.
    MemberTurn,
    /// That operator continues its unfinished work.
    FollowUp,
    /// An operator submits or controls events of the placement group.
    Submit,
    /// The auditor asks about a cut.
    Audit,
    /// The follower reads the change stream.
    Stream,
    /// The bookkeeper reads reports, lists and events.
    Books,
    /// The turn of the client that closes periods.
    Periods,
    /// A disaster drill may begin.
    Disaster,
    /// An operator restores a backup.
    Restore,
    /// An operator restarts a node with another version, or finalizes the upgrade of a group.
    Upgrade,
    /// A node goes back to the old version while the upgrade is being finalized.
    Downgrade {
        node: usize,
    },
    /// A node's cluster map is on its disk.
    MapSaved {
        node: usize,
        boot: u32,
        map: Arc<ClusterMap>,
    },
    /// A message about cluster maps arrives from another node.
    Map {
        node: usize,
        from: NodeId,
        message: MapMessage,
    },
    /// Each node begins a round of syncing its cluster map.
    ExchangeMaps,
    /// An operator checks for lost disks.
    Repair,
    /// The operator puts back a disk that was taken out of a node.
    PutBackDisk {
        node: usize,
    },
    /// The checkers see the accounts of all replicas.
    Sample,
    /// The faults end.
    Heal,
    /// The run ends if the cluster has recovered, or its time is up.
    CheckRecovery,
    /// A leader is lost, to measure the failover.
    KillLeader,
    /// The director of a script checks the cluster.
    PollScript,
}

impl Event {
    /// The node and boot of the process that this event belongs to. It is dropped if that process has ended.
    pub(crate) fn process(&self) -> Option<(usize, u32)> {
        match self {
            Event::Timer { node, boot, .. }
            | Event::Continue { node, boot, .. }
            | Event::LocalInput { node, boot, .. }
            | Event::StallOver { node, boot }
            | Event::ThreadReconnects { node, boot, .. }
            | Event::StepDone { node, boot }
            | Event::Synced { node, boot }
            | Event::Fetched { node, boot, .. }
            | Event::Snapshotted { node, boot, .. }
            | Event::SnapshotRead { node, boot, .. }
            | Event::TaskDone { node, boot, .. }
            | Event::MapSaved { node, boot, .. }
            | Event::Link { node, boot, .. }
            | Event::CrashAgain { node, boot, .. }
            | Event::Resume { node, boot } => Some((*node, *boot)),
            _ => None,
        }
    }
}

/// What a node learns about its connection to another one.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum LinkChange {
    Up,
    Down,
    /// The connection broke, but it will be replaced.
    Broken,
}

/// The pending events. Events at the same time run in the order in which they were added.
#[derive(Debug, Default)]
pub(crate) struct EventQueue {
    sequence: u64,
    // Time, sequence number, and index into `events`: a heap moves its elements, and events are large.
    heap: BinaryHeap<Reverse<(u64, u64, usize)>>,
    events: Vec<Option<Event>>,
    free: Vec<usize>,
}

impl EventQueue {
    pub(crate) fn push(&mut self, at: u64, event: Event) {
        self.sequence += 1;
        let index = self.free.pop().unwrap_or(self.events.len());
        if index == self.events.len() {
            self.events.push(None);
        }
        self.events[index] = Some(event);
        self.heap.push(Reverse((at, self.sequence, index)));
    }

    pub(crate) fn pop(&mut self) -> Option<(u64, Event)> {
        let Reverse((at, _, index)) = self.heap.pop()?;
        self.free.push(index);
        Some((at, self.events[index].take()?))
    }

    pub(crate) fn next_at(&self) -> Option<u64> {
        self.heap.peek().map(|Reverse((at, ..))| *at)
    }
}
