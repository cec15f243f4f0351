//! Simulation events and their queue.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::sync::Arc;

use bytes::Bytes;

use drachma_protocol::ids::{GroupId, NodeId, Slot};
use drachma_protocol::lsm::StorageTask;
use drachma_protocol::message::address::Address;
use drachma_protocol::message::operator::OperatorCall;
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::placement::keeper::MapMessage;
use drachma_protocol::role::Input;

use crate::client::Alarm;
use crate::faults::Fall;
use crate::network::{Arrival, Link, Weather};
use crate::shop::ShopAlarm;

/// An event at a point in simulated time. Those with a `boot` are void after that run of the process.
#[derive(Debug)]
pub(super) enum Event {
    /// The bytes that arrive of a frame, with any damage already applied.
    Frame {
        link: Link,
        number: u32,
        arrival: Arrival,
        bytes: Bytes,
    },
    /// The rest of a frame has not arrived for a long time.
    Stall {
        link: Link,
        life: u32,
    },
    Alarm {
        client: u32,
        alarm: Alarm,
    },
    Shop(ShopAlarm),
    Timer {
        node: usize,
        boot: u32,
        role_slot: usize,
    },
    Again {
        node: usize,
        boot: u32,
        role_slot: usize,
    },
    /// An input from within a role's node: a repeated message of another role, or something left in a socket. Boxed
    /// because it is rare, and every event in the queue takes the space of the largest.
    Echo {
        node: usize,
        boot: u32,
        to: Address,
        input: Box<Input>,
    },
    /// A delayed Begin arrives at its leader, if the coordinator's node still leads under the same ballot.
    Late {
        number: u64,
    },
    /// A step that took time is complete.
    Go {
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
    Link {
        node: usize,
        boot: u32,
        peer: NodeId,
        change: Change,
    },
    /// The creation of the cluster takes a step.
    Creation,
    Fault,
    /// Disks are damaged.
    Decay,
    /// Their damage is checked.
    Inspect,
    /// Their scrubbers read.
    Scrub,
    /// The logs take a step of erasure.
    Erase,
    /// Another single link breaks.
    BreakLink,
    Mend(BTreeSet<Link>),
    /// The weather on these links ends.
    Clear(BTreeSet<Link>, Weather),
    Clog {
        node: NodeId,
        until: u64,
    },
    Start {
        node: usize,
        boot: u32,
    },
    /// A node that has started recently goes down again.
    Relapse {
        node: usize,
        boot: u32,
        falls: Vec<Fall>,
    },
    Resume {
        node: usize,
        boot: u32,
    },
    Hasten {
        node: usize,
        slow: u64,
    },
    /// A client sends malformed requests.
    Strange,
    /// An operator transfers a leadership.
    Move,
    /// An operator decides which shards to move.
    ShardTurn,
    /// It sends an order.
    Order {
        group: GroupId,
        call: OperatorCall,
    },
    /// An operator decides how to change members or groups.
    MemberTurn,
    /// It continues its unfinished work.
    FollowUp,
    Submit,
    /// The auditor asks about a cut.
    Audit,
    /// The follower reads the change stream.
    Stream,
    /// The bookkeeper reads reports, lists and events.
    Books,
    /// The turn of the client that closes periods.
    Periods,
    /// Disks may be lost in pretence, to try a recovery.
    Disaster,
    /// An operator restores a backup.
    Restore,
    /// An operator restarts a node with another version, or orders a raise.
    Upgrade,
    /// A node goes back to the old version while a raise is on its way.
    Downgrade {
        node: usize,
    },
    /// A node's cluster map is on its disk.
    MapSaved {
        node: usize,
        boot: u32,
        map: Arc<ClusterMap>,
    },
    /// A message of another node's keeper arrives.
    Map {
        node: usize,
        from: NodeId,
        message: MapMessage,
    },
    /// The keeper of each node begins a round.
    ExchangeMaps,
    /// An operator checks for lost disks.
    Repair,
    /// The operator puts back a disk that was taken out of a node.
    PutBack {
        node: usize,
    },
    Sample,
    Heal,
    Rest,
    /// A leader is lost, to measure the failover.
    Strike,
    /// The director of a script checks the cluster.
    Look,
}

/// What a node learns about its connection to another one.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Change {
    /// It can be reached.
    Up,
    /// It cannot be reached.
    Down,
    /// The connection broke, but it will be replaced.
    Broken,
}

/// The pending events. Events at the same time run in the order in which they were added.
#[derive(Debug, Default)]
pub(super) struct Queue {
    sequence: u64,
    // Time, sequence number, and index into `events`: a heap moves its elements, and events are large.
    heap: BinaryHeap<Reverse<(u64, u64, usize)>>,
    events: Vec<Option<Event>>,
    free: Vec<usize>,
}

impl Queue {
    pub(super) fn push(&mut self, at: u64, event: Event) {
        self.sequence += 1;
        let place = self.free.pop().unwrap_or(self.events.len());
        if place == self.events.len() {
            self.events.push(None);
        }
        self.events[place] = Some(event);
        self.heap.push(Reverse((at, self.sequence, place)));
    }

    pub(super) fn pop(&mut self) -> Option<(u64, Event)> {
        let Reverse((at, _, place)) = self.heap.pop()?;
        self.free.push(place);
        Some((at, self.events[place].take()?))
    }

    pub(super) fn next_at(&self) -> Option<u64> {
        self.heap.peek().map(|Reverse((at, ..))| *at)
    }
}
