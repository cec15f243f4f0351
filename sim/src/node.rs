//! A simulated node: its roles with their mailboxes, its clock and its disk.

use std::collections::{BTreeMap, VecDeque};

use drachma_protocol::durable::PersistToken;
use drachma_protocol::ids::{DirectoryId, GroupId, NodeId, ReplicaId, Slot};
use drachma_protocol::ledger::{Genesis, Ledger};
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::client::Request;
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::rng::Rng;
use drachma_protocol::role::{Effects, Input, Role, Summary};
use drachma_protocol::time::{Date, Time};
use drachma_protocol::wal::record::Recovered;

use crate::clock::{Clock, NOMINAL};
use crate::disk::{Disk, Refusal};
use crate::shape::Shape;

/// The number of parts of a ledger's tables. A run has few rows, and a thousand empty parts would cost more at each
/// start of a replica than they save.
pub const PARTS: usize = 1;

/// A role that the simulator runs.
pub trait Hosted: Role {
    /// The replicated state, if this role has it. For the checkers.
    fn ledger(&self) -> Option<&Ledger> {
        None
    }

    /// The date that this role would give to an entry, if it leads a group.
    fn date(&self, _now: Time) -> Option<Date> {
        None
    }

    /// The nodes whose states diverge, if this role leads a group and has noticed.
    fn differ(&self) -> &[NodeId] {
        &[]
    }

    /// Corrupts the replicated state, if this role has it, as faulty memory does.
    fn damage(&mut self) {}

    /// A summary of its state.
    fn shown(&self) -> Summary {
        Summary::new()
    }

    /// Whether this role's promises count towards a majority. Decides which nodes are healed at the end.
    fn may_vote(&self) -> bool {
        true
    }
}

/// The initial data for the roles of a group on a node.
#[derive(Clone, Debug)]
pub struct RoleInit {
    /// The node.
    pub node: NodeId,
    /// The group.
    pub group: GroupId,
    /// The id of the node's data directory.
    pub directory: DirectoryId,
    /// What the node recovered of the group from its disk.
    pub recovered: Recovered,
    /// The state at which its log begins, if it begins with a snapshot.
    pub ledger: Option<Box<Ledger>>,
    /// A new seed for each start.
    pub seed: u64,
}

/// Creates the roles of a node. [`crate::roles`] creates the real ones; tests of the world have their own.
pub trait Assembly {
    /// The roles of a group on a node that starts with this recovered state.
    fn start(&self, init: RoleInit) -> Vec<(RoleKind, Box<dyn Hosted>)>;

    /// The initial state of a group, if it has ledgers.
    fn genesis(&self, group: GroupId) -> Option<Genesis>;

    /// The role that processes a client's request.
    fn takes(&self, request: &Request) -> RoleKind;
}

/// A role with its mailbox and the state that the simulator keeps for it.
pub struct RoleSlot {
    /// Its address.
    pub address: Address,
    /// The role.
    pub role: Box<dyn Hosted>,
    /// Inputs not processed yet.
    pub mailbox: VecDeque<Input>,
    /// The effects of its last step. Empty between two steps; kept to reuse the memory.
    pub effects: Effects,
    /// It needs another step.
    pub turn: bool,
    /// When it is next told the node's wall clock, if it is a replica.
    pub clock_at: Time,
    /// When the simulator will check its deadline, in simulated time.
    pub armed: Option<u64>,
    /// When its last read from the disk completes: reads complete in order.
    pub fetched: u64,
    /// The slot up to which the checkers have seen it apply.
    pub applied: Slot,
    /// The number of rows in its log of posted transfers at that time.
    pub posted: u64,
}

/// A node.
pub struct Node {
    /// Its id.
    pub id: NodeId,
    /// The number of its starts. Events of an earlier one are ignored.
    pub boot: u32,
    /// Its clocks.
    pub clocks: Clock,
    /// The latest time given to its roles, for which time must not go back.
    pub told: Time,
    /// Duration of each of its steps in microseconds, usually 0.
    pub slow: u64,
    /// A step that takes time is in progress.
    pub busy: bool,
    /// Its roles; none while it is down.
    pub role_slots: Vec<RoleSlot>,
    /// The map that it gives to clients, once its roles have told it of a move.
    pub map: Option<ShardMap>,
    /// It is paused.
    pub paused: bool,
    /// Its data was damaged or wiped in this run, so chosen entries may be missing.
    pub damaged: bool,
    /// Its disk has wrong bytes that nothing may have detected yet.
    pub rotten: bool,
    /// Its data is unusable, so it cannot start again in this run.
    pub lost: bool,
    /// The id of its data directory.
    pub directory: DirectoryId,
    /// Its log.
    pub disk: Disk,
    /// A good disk that was taken out of it, with the id of its directory.
    pub spare: Option<(DirectoryId, Disk)>,
    /// It runs on a disk that was put back, which its groups may have replaced meanwhile.
    pub old_disk: bool,
    /// An old copy of its disk.
    pub copy: Option<Disk>,
    /// It runs on such a copy: the groups that must notice, with its replica id in the copy.
    pub outdated: BTreeMap<GroupId, ReplicaId>,
    /// A sync is in progress.
    pub syncing: bool,
    /// What the current sync makes durable: role slot and token.
    pub in_sync: Vec<(usize, PersistToken)>,
    /// What the next sync will make durable.
    pub unsynced: Vec<(usize, PersistToken)>,
    /// The number of syncs started and completed since the process started.
    pub syncs: (u64, u64),
    /// Reads from the disk that roles have requested, each after this many completed syncs.
    pub fetches: VecDeque<(u64, Wanted)>,
    /// Its own random stream.
    pub rng: Rng,
}

/// Entries that a role wants to read from the disk.
#[derive(Clone, Copy, Debug)]
pub struct Wanted {
    /// The role.
    pub role_slot: usize,
    /// The first slot.
    pub from: Slot,
    /// The slot after the last one.
    pub until: Slot,
    /// Approximate size in bytes.
    pub bytes: usize,
}

impl Node {
    /// A node with replicas of these groups that has never run.
    pub fn new(id: NodeId, groups: Vec<GroupId>, rng: Rng) -> Node {
        let directory = Shape::directory(id);
        Node {
            id,
            boot: 0,
            clocks: Clock::new(NOMINAL),
            told: Time(0),
            slow: 0,
            busy: false,
            role_slots: Vec::new(),
            map: None,
            paused: false,
            damaged: false,
            rotten: false,
            lost: false,
            directory,
            disk: Disk::new(id, directory, groups),
            spare: None,
            old_disk: false,
            copy: None,
            outdated: BTreeMap::new(),
            syncing: false,
            in_sync: Vec::new(),
            unsynced: Vec::new(),
            syncs: (0, 0),
            fetches: VecDeque::new(),
            rng,
        }
    }

    /// Whether it has a different data directory than at the start of the run.
    pub fn replaced(&self) -> bool {
        self.directory != Shape::directory(self.id)
    }

    /// Whether it runs, paused or not.
    pub fn is_up(&self) -> bool {
        !self.role_slots.is_empty()
    }

    /// Its own clock.
    pub fn clock(&self, now: u64) -> Time {
        self.clocks.now(now)
    }

    /// Starts the process; its roles recover from the disk.
    ///
    /// # Errors
    /// If the data on the disk does not allow it to start.
    pub fn start(&mut self, now: u64, groups: &[GroupId], assembly: &dyn Assembly) -> Result<(), Refusal> {
        assert!(!self.is_up(), "the node is down");
        let mut recovered: BTreeMap<GroupId, Recovered> = self.disk.start()?;
        let mut inits = Vec::new();
        for group in groups {
            let recovered = recovered.remove(group).unwrap_or_default();
            let seed = self.rng.next_u64();
            let genesis = assembly.genesis(*group).filter(|_| recovered.start > Slot(0));
            let ledger = match genesis.map(|genesis| self.disk.load(recovered.start, seed, &genesis, PARTS)) {
                Some(Ok(ledger)) => Some(Box::new(ledger)),
                None => None,
                // The other nodes have what is lost here. But a disk that works correctly must never lose a snapshot.
                Some(Err(Refusal::Unusable(_))) if self.damaged => None,
                Some(Err(refusal)) => return Err(refusal),
            };
            inits.push(RoleInit { node: self.id, group: *group, directory: self.directory, recovered, ledger, seed });
        }
        self.boot += 1;
        self.clocks.start(now);
        self.told = Time(0);
        for init in inits {
            let group = init.group;
            for (role, hosted) in assembly.start(init) {
                let address = Address { node: self.id, group, role };
                self.role_slots.push(RoleSlot {
                    address,
                    role: hosted,
                    mailbox: VecDeque::new(),
                    effects: Effects::new(address),
                    turn: true,
                    clock_at: Time(0),
                    armed: None,
                    fetched: 0,
                    applied: Slot(0),
                    posted: 0,
                });
            }
        }
        Ok(())
    }

    /// Stops the process; everything in memory is lost.
    pub fn stop(&mut self) {
        self.role_slots.clear();
        self.map = None;
        self.in_sync.clear();
        self.unsynced.clear();
        self.fetches.clear();
        (self.syncing, self.paused, self.busy, self.syncs) = (false, false, false, (0, 0));
    }

    /// The slot of a role.
    pub fn role_slot_of(&self, address: Address) -> Option<usize> {
        self.role_slots.iter().position(|role_slot| role_slot.address == address)
    }

    /// Puts an input into a mailbox; false if there is no such role.
    pub fn put(&mut self, address: Address, input: Input) -> bool {
        let role_slot = self.role_slot_of(address);
        if let Some(role_slot) = role_slot {
            self.role_slots[role_slot].mailbox.push_back(input);
        }
        role_slot.is_some()
    }

    /// Reorders the inputs from different senders. They have arrived on different sockets while the process was paused,
    /// and sockets are read in any order, often until they are empty.
    pub fn mix(&mut self) {
        let Node { id, role_slots, rng, .. } = self;
        let whole = rng.chance(50);
        for role_slot in role_slots {
            let mut ways: BTreeMap<(u64, NodeId), VecDeque<Input>> = BTreeMap::new();
            for input in role_slot.mailbox.drain(..) {
                let way = match &input {
                    Input::Message { from, .. } => (0, from.node),
                    Input::Request { origin, .. } => (origin.connection + 1, *id),
                    _ => (0, *id),
                };
                ways.entry(way).or_default().push_back(input);
            }
            let mut ways: Vec<VecDeque<Input>> = ways.into_values().collect();
            while !ways.is_empty() {
                let way = rng.below(ways.len() as u64) as usize;
                let count = if whole { ways[way].len() } else { 1 };
                role_slot.mailbox.extend(ways[way].drain(..count));
                ways.retain(|way| !way.is_empty());
            }
        }
    }

    /// Takes out all inputs from other nodes and clients, in the order in which they will be read. Each mailbox keeps
    /// its order; the next mailbox is drawn, either for one input or for all of its inputs.
    pub fn unread(&mut self) -> Vec<(Address, Input)> {
        let Node { id, role_slots, rng, .. } = self;
        let (mut taken, mut left): (Vec<(Address, VecDeque<Input>)>, usize) = (Vec::new(), 0);
        for role_slot in role_slots {
            let is_sent = |input: &Input| match input {
                Input::Message { from, .. } => from.node != *id,
                Input::Request { .. } => true,
                _ => false,
            };
            let (sent, kept): (VecDeque<Input>, VecDeque<Input>) = role_slot.mailbox.drain(..).partition(is_sent);
            role_slot.mailbox = kept;
            left += sent.len();
            taken.push((role_slot.address, sent));
        }
        let mut order = Vec::with_capacity(left);
        let whole = rng.chance(50);
        while order.len() < left {
            taken.retain(|(_, sent)| !sent.is_empty());
            let next = rng.below(taken.len() as u64) as usize;
            let (to, sent) = &mut taken[next];
            let count = if whole { sent.len() } else { 1 };
            order.extend(sent.drain(..count).map(|input| (*to, input)));
        }
        order
    }

    /// A random role slot that has something to do.
    pub fn next_role_slot(&mut self) -> Option<usize> {
        let busy = |role_slot: &&RoleSlot| role_slot.turn || !role_slot.mailbox.is_empty();
        let count = self.role_slots.iter().filter(busy).count();
        if count == 0 {
            return None;
        }
        let chosen = self.rng.below(count as u64) as usize;
        self.role_slots.iter().enumerate().filter(|(_, role_slot)| busy(role_slot)).nth(chosen).map(|(index, _)| index)
    }
}
