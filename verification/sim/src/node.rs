//! A simulated node: its roles with their mailboxes, its clock and its disk.
//!
//! Throughout the simulator, `node: usize` is an index into the list of nodes, and `host` is the [`Node`] at that
//! index. A *role slot* is a position in a node's list of roles, and is unrelated to the slots of a log.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use drachma_actors::gossip::ClusterMapSync;
use drachma_actors::role::{Effect, Effects, Input, Message, Role, RoleSummary};
use drachma_ledger::lsm::RowFile;
use drachma_ledger::{Genesis, Ledger};
use drachma_protocol::durable::PersistToken;
use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::{ClusterId, DirectoryId, GroupId, NodeId, ReplicaId, Slot};
use drachma_protocol::log::record::RecoveredLog;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::client::Request;
use drachma_protocol::message::damage::DamageStatus;
use drachma_protocol::message::load::{DiskUse, Measurement};
use drachma_protocol::message::operator::LeaderStatus;
use drachma_protocol::placement::cluster::{ClusterMap, GroupFact, ReconcileAction};
use drachma_protocol::placement::map::Ownership;
use drachma_protocol::rng::Rng;
use drachma_protocol::time::{Date, Time};

use crate::clock::{Clock, NOMINAL};
use crate::disk::faults::{DiskFault, FaultTarget, PossibleLoss};
use crate::disk::{Disk, DiskError, rows};
use crate::shape::ClusterShape;

/// One node in this many has a nearly full disk.
const LOW_SPACE_ONE_IN: u64 = 24;

/// A role that the simulator runs.
pub trait SimulatedRole: Role {
    /// The replicated state, if this role has it. For the checkers.
    fn ledger(&self) -> Option<&Ledger> {
        None
    }

    /// The date that this role would give to an entry, if it leads a group.
    fn date(&self, _now: Time) -> Option<Date> {
        None
    }

    /// The nodes whose states diverge, if this role leads a group and has noticed.
    fn diverged_nodes(&self) -> &[NodeId] {
        &[]
    }

    /// The status, if this is a leader role.
    fn status(&self) -> Option<LeaderStatus> {
        None
    }

    /// The load since the previous call, if this is a replica that serves.
    fn measure(&mut self, _now: Time) -> Option<Measurement> {
        None
    }

    /// What this role knows of a node's disk, if it is a placer.
    fn disk(&self, _node: NodeId) -> Option<DiskUse> {
        None
    }

    /// Corrupts the replicated state, if this role has it, as faulty memory does.
    fn corrupt_state(&mut self) {}

    /// The damage that it knows of, if this is a replica.
    fn damage_status(&self) -> DamageStatus {
        DamageStatus::default()
    }

    fn state_summary(&self) -> RoleSummary {
        RoleSummary::new()
    }

    /// Whether this role's promises count towards a majority. Decides which nodes are healed at the end.
    fn may_vote(&self) -> bool {
        true
    }
}

/// Takes the place of a role whose replica was deleted, so that events for it have no effect.
struct StoppedRole;

impl Role for StoppedRole {
    fn step(&mut self, _now: Time, _input: Input, _effects: &mut Effects) {}

    fn deadline(&self) -> Option<Time> {
        None
    }
}

impl SimulatedRole for StoppedRole {}

/// The initial data for the roles of a group on a node.
#[derive(Clone, Debug)]
pub struct RoleInit {
    pub cluster: ClusterId,
    pub node: NodeId,
    pub group: GroupId,
    pub map: ClusterMap,
    /// What the node recovered of the group from its disk.
    pub recovered: RecoveredLog,
    /// The state at which its log begins, if it begins with a snapshot.
    pub ledger: Option<Box<Ledger>>,
    /// The highest format version that the node knows.
    pub supported_format: u8,
    /// A new seed for each start.
    pub seed: u64,
}

/// Creates the roles of a node. [`crate::roles`] creates the real ones; tests of the world have their own.
pub trait SimulatedRoleFactory {
    /// The roles of a group on a node that starts with this recovered state.
    fn start(&self, init: RoleInit) -> Vec<(RoleKind, Box<dyn SimulatedRole>)>;

    /// The initial state of a group, if it has ledgers.
    fn genesis(&self, group: GroupId) -> Option<Genesis>;

    /// The number of parts of a ledger's tables.
    fn parts(&self) -> usize {
        1
    }

    /// The role that processes a client's request.
    fn role_for(&self, request: &Request) -> RoleKind;
}

/// A role with its mailbox and the state that the simulator keeps for it.
pub struct RoleSlot {
    pub address: Address,
    pub role: Box<dyn SimulatedRole>,
    /// Inputs not processed yet.
    pub mailbox: VecDeque<Input>,
    /// The effects of its last step. Empty between two steps; kept to reuse the memory.
    pub effects: Effects,
    /// Whether the role needs another step, even if its mailbox is empty.
    pub needs_turn: bool,
    /// While its thread is stalled: when it continues, in simulated time.
    pub stalled_until: Option<u64>,
    /// The messages of its last step that roles of its node only get after the stall.
    pub undelivered: Vec<Effect>,
    /// When it next gets readings of the node's wall clock, disk space and memory.
    pub next_readings_at: Time,
    /// When the simulator will check its deadline, in simulated time.
    pub timer_at: Option<u64>,
    /// When its last read from the disk completes: reads complete in order.
    pub fetch_done_at: u64,
    /// The slot up to which the checkers have seen it apply.
    pub applied: Slot,
    /// The number of rows in its log of posted transfers at that time.
    pub posted: u64,
}

/// A fault that prolongs syncs. Its times are in microseconds.
#[derive(Clone, Copy, Debug)]
pub struct SlowSyncs {
    pub time: u64,
    pub until: u64,
}

pub struct Node {
    pub id: NodeId,
    /// How often the node has started. Events that were scheduled during an earlier boot are ignored.
    pub boot: u32,
    /// The highest format version that its program knows. Changes only while it is down.
    pub supported_format: u8,
    pub clocks: Clock,
    /// The latest time given to its roles, for which time must not go back.
    pub last_step_time: Time,
    /// Duration of each of its steps in microseconds, usually 0.
    pub step_duration: u64,
    /// The steady part of each sync of its disk in microseconds, usually 0. It outlasts restarts and the healing.
    pub sync_time: u64,
    /// The faults that prolong the syncs of its log. They outlast restarts, but not the healing.
    pub slow_syncs: Vec<SlowSyncs>,
    /// A step that takes time is in progress.
    pub busy: bool,
    /// Its roles; none while it is down.
    pub role_slots: Vec<RoleSlot>,
    /// Whether the process is running.
    up: bool,
    /// The cluster map in memory, which may not be durable yet. Replicas are created and deleted only according to the
    /// map on disk.
    pub map_sync: ClusterMapSync,
    /// The creation or deletion of a replica that the current sync completes.
    pub reconciling: Option<ReconcileAction>,
    pub paused: bool,
    /// Its data was damaged or wiped in this run, so chosen entries may be missing.
    pub damaged: bool,
    /// Its disk has wrong bytes that nothing may have detected yet.
    pub has_latent_damage: bool,
    /// Disk faults may have destroyed records that it has acknowledged. Unlike a damaged node, it must notice, and
    /// needs no operator.
    pub is_at_risk: bool,
    /// Its data is unusable, so it cannot start again in this run.
    pub lost: bool,
    pub directory: DirectoryId,
    /// The id of its first data directory: for a founder, the number of the disk that `init` has bound.
    pub first_directory: DirectoryId,
    /// It has no data, and waits for its cluster or for `init`.
    pub is_waiting: bool,
    pub disk: Disk,
    /// A good disk that was taken out of it, with the id of its directory.
    pub spare: Option<(DirectoryId, Disk)>,
    /// It runs on a disk that was put back, which its groups may have replaced meanwhile.
    pub runs_on_old_disk: bool,
    pub disk_copy: Option<Disk>,
    /// If the node runs on an old copy of its disk: the groups that must detect the rollback, each with the node's
    /// replica id in that copy.
    pub outdated: BTreeMap<GroupId, ReplicaId>,
    /// The groups that may keep that old copy, because of possibly truncated logs.
    pub outdated_in_doubt: Vec<GroupId>,
    /// Its disk is down to its reserve until the faults end, if the run has faults.
    pub is_low_on_space: bool,
    pub syncing: bool,
    /// A step of erasure waits for the end of the sync.
    pub is_erasure_due: bool,
    /// The writes that the current sync makes durable, each with the role slot to notify.
    pub syncing_writes: Vec<(usize, PersistToken)>,
    /// The writes that wait for the next sync.
    pub unsynced_writes: Vec<(usize, PersistToken)>,
    /// The number of syncs started during this boot.
    pub syncs_started: u64,
    /// The number of syncs completed during this boot.
    pub syncs_completed: u64,
    /// Reads from the disk that roles have requested, each after this many completed syncs.
    pub fetches: VecDeque<(u64, PendingFetch)>,
    /// Its own random stream.
    pub rng: Rng,
}

/// Entries that a role wants to read from the disk.
#[derive(Clone, Copy, Debug)]
pub struct PendingFetch {
    pub role_slot: usize,
    pub from: Slot,
    /// The slot after the last one.
    pub until: Slot,
    /// Approximate size in bytes.
    pub bytes: usize,
}

impl Node {
    /// A node with an empty disk, which gets its ids when the cluster is created.
    pub fn new(id: NodeId, shape: &ClusterShape, rng: Rng) -> Node {
        let directory = DirectoryId(0);
        Node {
            id,
            boot: 0,
            supported_format: FORMAT,
            clocks: Clock::new(NOMINAL),
            last_step_time: Time(0),
            step_duration: 0,
            sync_time: 0,
            slow_syncs: Vec::new(),
            busy: false,
            role_slots: Vec::new(),
            up: false,
            map_sync: ClusterMapSync::new(id, Arc::default(), 0),
            reconciling: None,
            paused: false,
            damaged: false,
            has_latent_damage: false,
            is_at_risk: false,
            lost: false,
            directory,
            first_directory: directory,
            is_waiting: true,
            disk: Disk::empty(ClusterId(0), id, directory, shape.cluster()),
            spare: None,
            runs_on_old_disk: false,
            disk_copy: None,
            outdated: BTreeMap::new(),
            outdated_in_doubt: Vec::new(),
            is_low_on_space: rng.clone().fork().below(LOW_SPACE_ONE_IN) == 0,
            syncing: false,
            is_erasure_due: false,
            syncing_writes: Vec::new(),
            unsynced_writes: Vec::new(),
            syncs_started: 0,
            syncs_completed: 0,
            fetches: VecDeque::new(),
            rng,
        }
    }

    /// Whether it has a different data directory than at the start of the run.
    pub fn has_replaced_disk(&self) -> bool {
        self.directory != self.first_directory
    }

    /// Whether it runs, paused or not.
    pub fn is_up(&self) -> bool {
        self.up
    }

    /// Whether it may have lost promises or entries that it has acknowledged.
    pub fn may_have_lost_votes(&self) -> bool {
        self.damaged || self.is_at_risk
    }

    /// The states of its running full replicas.
    pub fn ledgers(&self) -> impl Iterator<Item = (GroupId, &Ledger)> {
        self.role_slots.iter().filter_map(|hosted| Some((hosted.address.group, hosted.role.ledger()?)))
    }

    /// What its replica of a group reports as damaged; nothing while it is down.
    pub fn damage(&self, group: GroupId) -> DamageStatus {
        let replica = self.role_slot_of(Address { node: self.id, group, role: RoleKind::Replica });
        replica.map(|index| self.role_slots[index].role.damage_status()).unwrap_or_default()
    }

    /// The history files of a group that its ledger uses or a snapshot links, by their numbers.
    pub fn history_files(&self, group: GroupId) -> BTreeMap<u64, rows::File> {
        let files = self.disk.history();
        let ledgers = self.ledgers().filter(|(owner, _)| *owner == group);
        let used =
            ledgers.flat_map(|(_, ledger)| ledger.files().layout()).filter_map(|file| files.get(file.layout.number));
        let start = self.disk.acknowledged(group).map_or(Slot(0), |state| state.start);
        let links = self.disk.device().links(group).filter(|(slot, _)| *slot >= start);
        let all = used.chain(links.map(|(_, file)| file.clone()));
        all.map(|file| (file.number(), file)).collect()
    }

    /// The disk faults that have not been durably repaired.
    pub fn disk_faults(&self) -> Vec<(FaultTarget, DiskFault)> {
        let mut faults = self.disk.faults();
        let mut used = None;
        let numbers =
            || self.disk.hosted().keys().flat_map(|group| self.history_files(*group).into_keys()).collect::<Vec<_>>();
        faults.retain(|(location, _)| match location {
            FaultTarget::History(number) => used.get_or_insert_with(numbers).contains(number),
            FaultTarget::File(_) => true,
        });
        faults
    }

    fn has_lost_state(&self, group: GroupId) -> bool {
        self.disk_faults().iter().any(|(_, fault)| matches!(fault.loss, PossibleLoss::State(of, _) if of == group))
    }

    /// The reading of the node's monotonic clock at the simulated time `now`.
    pub fn clock(&self, now: u64) -> Time {
        self.clocks.now(now)
    }

    /// Starts the process; its roles recover from the disk. Returns the recovered log of each group.
    ///
    /// # Errors
    /// If the data on the disk does not allow it to start.
    pub fn start(
        &mut self,
        now: u64,
        role_factory: &dyn SimulatedRoleFactory,
    ) -> Result<Vec<(GroupId, RecoveredLog)>, DiskError> {
        assert!(!self.is_up(), "cannot start a node that is already up");
        let supported_format = self.supported_format;
        self.disk.supported_format = supported_format;
        let mut logs: Vec<(GroupId, RecoveredLog)> = self.disk.start()?.into_iter().collect();
        let actions = self.reconcile_actions();
        logs.retain(|(group, _)| !actions.contains(&ReconcileAction::DeleteReplica(*group)));

        // Load all snapshots first, so that the node stays down if one fails.
        let mut inits = Vec::new();
        for (group, recovered) in logs.clone() {
            let seed = self.rng.next_u64();
            let has_snapshot = recovered.start > Slot(0) && !recovered.incarnation.is_witness();
            let genesis = role_factory.genesis(group).filter(|_| has_snapshot);
            let ledger =
                match genesis.map(|genesis| self.disk.load(recovered.start, seed, &genesis, role_factory.parts())) {
                    Some(Ok(ledger)) => Some(Box::new(ledger)),
                    None => None,
                    // The other nodes have what is lost here. But a disk that works correctly must never lose a
                    // snapshot.
                    Some(Err(DiskError::Unusable(_))) if self.damaged || self.has_lost_state(group) => None,
                    Some(Err(error)) => return Err(error),
                };
            inits.push(RoleInit {
                cluster: self.disk.cluster(),
                node: self.id,
                group,
                map: self.disk.map.clone(),
                recovered,
                ledger,
                supported_format,
                seed,
            });
        }
        self.boot += 1;
        self.clocks.start(now);
        self.up = true;
        self.last_step_time = Time(0);
        self.map_sync = ClusterMapSync::new(self.id, Arc::new(self.disk.map.clone()), self.rng.clone().next_u64());
        for init in inits {
            self.add_roles(init, role_factory);
        }
        Ok(logs)
    }

    /// Passes the damage that its log has found to the replicas.
    pub fn report_log_damage(&mut self) {
        for (group, damage) in self.disk.take_damage() {
            if let Some(replica) = self.role_slot_of(Address { node: self.id, group, role: RoleKind::Replica }) {
                self.role_slots[replica].mailbox.push_back(Input::LogDamaged(damage));
            }
        }
    }

    pub fn start_group(&mut self, group: GroupId, recovered: RecoveredLog, role_factory: &dyn SimulatedRoleFactory) {
        let map = self.disk.map.clone();
        let supported_format = self.supported_format;
        let seed = self.rng.next_u64();
        let cluster = self.disk.cluster();
        let init = RoleInit { cluster, node: self.id, group, map, recovered, ledger: None, supported_format, seed };
        self.add_roles(init, role_factory);
    }

    fn add_roles(&mut self, init: RoleInit, role_factory: &dyn SimulatedRoleFactory) {
        let group = init.group;
        let first = self.role_slots.len();
        let loaded = init.ledger.as_ref().map(|ledger| ledger.applied());
        let damaged = loaded.filter(|slot| self.disk.is_snapshot_damaged(group, *slot));
        for (role, hosted) in role_factory.start(init) {
            let address = Address { node: self.id, group, role };
            self.role_slots.push(RoleSlot {
                address,
                role: hosted,
                mailbox: damaged
                    .filter(|_| role == RoleKind::Replica)
                    .map(Input::SnapshotDamaged)
                    .into_iter()
                    .collect(),
                effects: Effects::new(address),
                needs_turn: true,
                stalled_until: None,
                undelivered: Vec::new(),
                next_readings_at: Time(0),
                timer_at: None,
                fetch_done_at: 0,
                applied: Slot(0),
                posted: 0,
            });
        }
        self.notify_groups(first);
        self.notify_map(first);
    }

    /// Gives the groups of its map to the roles that talk to other groups, from the role slot `first` on.
    pub fn notify_groups(&mut self, first: usize) {
        let groups: &[GroupFact] = &self.disk.map.groups;
        for role_slot in &mut self.role_slots[first..] {
            if role_slot.address.role != RoleKind::Leader {
                role_slot.mailbox.push_back(Input::Groups(groups.to_vec()));
            }
        }
        self.notify_owners(first, &self.map_sync.draft().owners.clone());
    }

    /// Gives the map on its disk to its leaders and placers, from the role slot `first` on.
    pub fn notify_map(&mut self, first: usize) {
        let map = Arc::new(self.disk.map.clone());
        for role_slot in &mut self.role_slots[first..] {
            if matches!(role_slot.address.role, RoleKind::Leader | RoleKind::Placer) {
                role_slot.mailbox.push_back(Input::Map(map.clone()));
            }
        }
    }

    /// Reports the owners of shards to the node's coordinators, from the role slot `first` on.
    pub fn notify_owners(&mut self, first: usize, owners: &[Ownership]) {
        if owners.is_empty() {
            return;
        }
        for role_slot in &mut self.role_slots[first..] {
            if role_slot.address.role == RoleKind::Coordinator {
                role_slot.mailbox.push_back(Input::Owners(owners.to_vec()));
            }
        }
    }

    /// Stops the roles of a group. Their slots stay, because events name slots by their numbers.
    pub fn stop_group(&mut self, group: GroupId) {
        let Node { role_slots, unsynced_writes: unsynced, fetches, .. } = self;
        unsynced.retain(|(role_slot, _)| role_slots[*role_slot].address.group != group);
        fetches.retain(|(_, wanted)| role_slots[wanted.role_slot].address.group != group);
        for role_slot in role_slots.iter_mut().filter(|role_slot| role_slot.address.group == group) {
            role_slot.role = Box::new(StoppedRole);
            role_slot.address.group = GroupId::NONE;
            role_slot.mailbox.clear();
            role_slot.undelivered.clear();
        }
    }

    /// The actions that make its replicas match the map on its disk.
    pub fn reconcile_actions(&self) -> Vec<ReconcileAction> {
        self.disk
            .map
            .reconcile_actions(self.id, self.disk.hosted().iter().map(|(group, incarnation)| (*group, *incarnation)))
    }

    /// Stops the process; everything in memory is lost.
    pub fn stop(&mut self) {
        self.role_slots.clear();
        self.up = false;
        self.reconciling = None;
        self.syncing_writes.clear();
        self.unsynced_writes.clear();
        self.fetches.clear();
        self.syncing = false;
        self.paused = false;
        self.busy = false;
        self.syncs_started = 0;
        self.syncs_completed = 0;
    }

    pub fn role_slot_of(&self, address: Address) -> Option<usize> {
        self.role_slots.iter().position(|role_slot| role_slot.address == address && address.group != GroupId::NONE)
    }

    /// Puts an input into a mailbox; false if there is no such role.
    pub fn enqueue_input(&mut self, address: Address, input: Input) -> bool {
        let role_slot = self.role_slot_of(address);
        if let Some(role_slot) = role_slot {
            self.role_slots[role_slot].mailbox.push_back(input);
        }
        role_slot.is_some()
    }

    /// Puts another node's message into a mailbox, unless it is a Paxos message from a node that is not a member.
    pub fn receive(&mut self, address: Address, input: Input) {
        match &input {
            Input::Message { from, message: Message::Paxos(_) }
                if !self.map_sync.draft().is_member(address.group, from.node) => {}
            _ => {
                self.enqueue_input(address, input);
            }
        }
    }

    /// Reorders the inputs from different senders. They have arrived on different sockets while the process was paused,
    /// and sockets are read in any order, often until they are empty.
    pub fn shuffle_mailboxes(&mut self) {
        let Node { id, role_slots, rng, .. } = self;
        let drains_socket = rng.chance(50);
        for role_slot in role_slots {
            let mut sockets: BTreeMap<(u64, NodeId), VecDeque<Input>> = BTreeMap::new();
            for input in role_slot.mailbox.drain(..) {
                let socket = match &input {
                    Input::Message { from, .. } => (0, from.node),
                    Input::Request { origin, .. } => (origin.connection + 1, *id),
                    _ => (0, *id),
                };
                sockets.entry(socket).or_default().push_back(input);
            }
            let mut sockets: Vec<VecDeque<Input>> = sockets.into_values().collect();
            while !sockets.is_empty() {
                let socket = rng.below(sockets.len() as u64) as usize;
                let count = if drains_socket { sockets[socket].len() } else { 1 };
                role_slot.mailbox.extend(sockets[socket].drain(..count));
                sockets.retain(|socket| !socket.is_empty());
            }
        }
    }

    /// Takes out all inputs from other nodes and clients, in the order in which they will be read. Each mailbox keeps
    /// its order; the next mailbox is drawn, either for one input or for all of its inputs.
    pub fn take_unread(&mut self) -> Vec<(Address, Input)> {
        let Node { id, role_slots, rng, .. } = self;
        let mut taken: Vec<(Address, VecDeque<Input>)> = Vec::new();
        let mut total: usize = 0;
        for role_slot in role_slots {
            let is_remote = |input: &Input| match input {
                Input::Message { from, .. } => from.node != *id,
                Input::Request { .. } => true,
                _ => false,
            };
            let (remote, kept): (VecDeque<Input>, VecDeque<Input>) = role_slot.mailbox.drain(..).partition(is_remote);
            role_slot.mailbox = kept;
            total += remote.len();
            taken.push((role_slot.address, remote));
        }
        let mut order = Vec::with_capacity(total);
        let drains_mailbox = rng.chance(50);
        while order.len() < total {
            taken.retain(|(_, remote)| !remote.is_empty());
            let next = rng.below(taken.len() as u64) as usize;
            let (to, remote) = &mut taken[next];
            let count = if drains_mailbox { remote.len() } else { 1 };
            order.extend(remote.drain(..count).map(|input| (*to, input)));
        }
        order
    }

    /// A random role slot that has something to do, and is not stalled.
    pub fn next_role_slot(&mut self) -> Option<usize> {
        let busy = |role_slot: &&RoleSlot| {
            (role_slot.needs_turn || !role_slot.mailbox.is_empty()) && role_slot.stalled_until.is_none()
        };
        let count = self.role_slots.iter().filter(busy).count();
        if count == 0 {
            return None;
        }
        let chosen = self.rng.below(count as u64) as usize;
        self.role_slots.iter().enumerate().filter(|(_, role_slot)| busy(role_slot)).nth(chosen).map(|(index, _)| index)
    }
}
