//! Effects: the actions that a role requests from its *shell*, the node or the simulator that runs it.

use std::collections::VecDeque;
use std::sync::Arc;

use drachma_ledger::lsm::StorageTask;
use drachma_ledger::snapshot::Snapshot;
use drachma_protocol::durable::PersistToken;
use drachma_protocol::ids::{NodeId, Origin, Slot};
use drachma_protocol::log::record::WalRecord;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::client::Response;
use drachma_protocol::message::{PaxosMessage, TxnMessage};
use drachma_protocol::placement::access::AccessList;
use drachma_protocol::placement::account_locations::MovedAccountList;
use drachma_protocol::placement::cluster::GroupFact;
use drachma_protocol::placement::map::Ownership;

use super::event::{Event, Timer, Trace};
use crate::role::{LocalMessage, Message};

/// Something that a role asks of its shell, which carries out effects in order.
#[derive(Clone, Debug)]
pub enum Effect {
    /// Send a message to another role, on this node or another. Messages between nodes may be lost.
    Send {
        to: Address,
        message: Message,
    },
    /// Append records to the log, in this order. Completed by [`Persisted`](super::Input::Persisted).
    Persist {
        /// Identifies the effect; grows with each one.
        token: PersistToken,
        records: Vec<WalRecord>,
    },
    /// Read the entries in `[from, until)` from the log, as many as fit `bytes`, but at least one. Completed by
    /// [`Fetched`](super::Input::Fetched), in the order of the requests. Sees everything persisted before.
    Fetch {
        from: Slot,
        /// The position after the last entry.
        until: Slot,
        /// The approximate maximum size of the result in bytes.
        bytes: usize,
    },
    /// Write a snapshot slowly in the background. Completed by [`Snapshotted`](super::Input::Snapshotted). At most one
    /// at a time.
    Snapshot(Snapshot),
    /// Read a piece of a durable snapshot. Completed by [`SnapshotRead`](super::Input::SnapshotRead), in the order of
    /// the requests.
    ReadSnapshot {
        slot: Slot,
        offset: u64,
    },
    /// Run a task on the ledger's history in the background: flush, merge or read. Completed by
    /// [`TaskDone`](super::Input::TaskDone). Tasks of the same [priority](StorageTask::priority) run in the order of
    /// the requests. One that [decodes](drachma_ledger::lsm::TaskPriority::Decode) needs no completion.
    RunTask(StorageTask),
    Reply {
        to: Origin,
        response: Response,
    },
    /// The role has learned of moves: merge these owners into the node's cluster map, and announce the new ones.
    Owners(Vec<Ownership>),
    /// The coordinator has learned where a shard's moved accounts are: add them to the locations that the node gives
    /// clients.
    AccountLocations(MovedAccountList),
    /// The replica has new members on its disk, or its group is closed: merge this into the node's cluster map.
    Group(GroupFact),
    /// The replica of a placement group has applied this access list: pass it to the node's cluster map sync.
    Access(Arc<AccessList>),
    /// More work is left: provide another [`Turn`](super::Input::Turn), after the inputs that have arrived meanwhile.
    Continue,
    /// Report something to operators and to the simulator's statistics. Has no consequences.
    Trace(Trace),
}

/// The effects of a step, in order.
#[derive(Debug)]
pub struct Effects {
    me: Address,
    queue: VecDeque<Effect>,
}

impl Effects {
    /// An empty list; `me` is the address of the role.
    pub fn new(me: Address) -> Effects {
        Effects { me, queue: VecDeque::new() }
    }

    pub fn send(&mut self, to: Address, message: Message) {
        self.queue.push_back(Effect::Send { to, message });
    }

    /// Sends a message to a role of the same group on `node`.
    pub fn send_paxos(&mut self, node: NodeId, role: RoleKind, message: PaxosMessage) {
        self.send(Address { node, role, ..self.me }, Message::Paxos(message));
    }

    /// Sends a message to a role of the same group on the same node.
    pub fn send_local(&mut self, role: RoleKind, message: LocalMessage) {
        self.send(Address { role, ..self.me }, Message::Local(message));
    }

    /// Sends a message to a role of any group.
    pub fn send_txn(&mut self, to: Address, message: TxnMessage) {
        self.send(to, Message::Txn(message));
    }

    pub fn reply(&mut self, to: Origin, response: Response) {
        self.queue.push_back(Effect::Reply { to, response });
    }

    /// Reports an event.
    pub fn trace(&mut self, event: Event, detail: impl FnOnce() -> String) {
        self.queue.push_back(Effect::Trace(Trace::Event { event, detail: detail(), notable: false }));
    }

    /// Reports that a timer has fired. This only traces; it schedules nothing.
    pub fn timer(&mut self, timer: Timer) {
        self.queue.push_back(Effect::Trace(Trace::Timer(timer)));
    }

    /// Reports an event that operators should see.
    pub fn notice(&mut self, event: Event, detail: String) {
        self.queue.push_back(Effect::Trace(Trace::Event { event, detail, notable: true }));
    }

    pub fn push(&mut self, effect: Effect) {
        self.queue.push_back(effect);
    }

    pub fn pop(&mut self) -> Option<Effect> {
        self.queue.pop_front()
    }

    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }
}
