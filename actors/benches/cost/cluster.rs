//! Three-node groups in one thread, with zero-latency disks and connections.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use drachma_actors::coordinator::Coordinator;
use drachma_actors::leader::{Leader, LeaderConfig, PipelineLimits};
use drachma_actors::mover::Mover;
use drachma_actors::participant::Participant;
use drachma_actors::replica::{Replica, ReplicaConfig};
use drachma_actors::role::local::LocalMessage;
use drachma_actors::role::{Effect, Effects, Input, Message, Role};
use drachma_actors::two_phase_commit::TxnConfig;
use drachma_ledger::Genesis;
use drachma_ledger::lsm::MemoryDevice;
use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::{Ballot, GroupId, Incarnation, NodeId, Origin};
use drachma_protocol::log::record::{RecoveredLog, WalRecord};
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::client::{Call, Request, Response};
use drachma_protocol::message::command::{Capacity, ClientCommand, Entry, EntryContent};
use drachma_protocol::model::{Grant, Outcome, TransferResult};
use drachma_protocol::placement::routes::Routes;
use drachma_protocol::time::{Date, Span, Time};
use drachma_protocol::wire::codec::from_slice;

/// The roles of some groups.
pub(crate) struct Cluster {
    roles: BTreeMap<Address, Box<dyn Role>>,
    leaders: BTreeMap<GroupId, NodeId>,
    now: Time,
    inbox: VecDeque<(Address, Input)>,
    awake: BTreeSet<Address>,
    /// Syncs that complete when nothing else is left to do.
    syncing: Vec<(Address, Input)>,
    device: MemoryDevice,
    /// The number of committed requests.
    pub(crate) committed: usize,
    /// `None` unless it is being measured, because measuring would add to the instruction counts.
    work: Option<Work>,
}

/// The work of all groups on their leaders' nodes, without the tasks that other threads run.
#[derive(Default)]
pub(crate) struct Work {
    /// The time on the threads that apply the logs.
    pub(crate) group_time: Duration,
    /// The time in coordinators and participants.
    pub(crate) commit_time: Duration,
    /// Each step of a step batch counts as one.
    pub(crate) log_commands: usize,
    pub(crate) log_bytes: usize,
}

impl Work {
    fn add_time(&mut self, role: RoleKind, time: Duration) {
        match role {
            RoleKind::Coordinator | RoleKind::Participant => self.commit_time += time,
            _ => self.group_time += time,
        }
    }

    fn add_records(&mut self, records: &[WalRecord]) {
        for record in records {
            let WalRecord::Accept(accept) = record else { continue };
            self.log_bytes += accept.entry.len();
            let entry: Entry = from_slice(&accept.entry).expect("a leader has encoded it");
            if let EntryContent::Commands(commands) = entry.content {
                self.log_commands += commands.iter().map(|command| command.steps().count()).sum::<usize>();
            }
        }
    }
}

/// The nodes of a group.
fn nodes(group: GroupId) -> Vec<NodeId> {
    (1..=3).map(|node| NodeId((group.0 - 1) * 3 + node)).collect()
}

/// The replica of a group on its node with this index.
pub(crate) fn replica(index: usize, genesis: Genesis) -> Replica {
    let nodes = nodes(genesis.group);
    let node = nodes[index];
    let seed = u64::from(node.0);
    let config = ReplicaConfig {
        node,
        group: genesis.group,
        incarnation: Incarnation(seed.into()),
        founders: nodes,
        has_fixed_founders: false,
        genesis,
        snapshot_every: u64::MAX,
        parts: 1024,
        seed,
        supported_format: FORMAT,
    };
    Replica::new(config, RecoveredLog::default())
}

impl Cluster {
    /// Starts all groups in the map of this genesis, and waits until each has a leader.
    pub(crate) fn new(genesis: &Genesis) -> Cluster {
        let groups: BTreeSet<GroupId> = genesis.map.owners.iter().copied().collect();
        let mut roles: BTreeMap<Address, Box<dyn Role>> = BTreeMap::new();
        for group in &groups {
            for (index, node) in nodes(*group).into_iter().enumerate() {
                let seed = u64::from(node.0);
                let genesis = Genesis { group: *group, ..genesis.clone() };
                let txn = |role| {
                    let routes = Routes::new(groups.iter().map(|group| (*group, nodes(*group))));
                    TxnConfig::new(Address { node, group: *group, role }, routes, genesis.map.clone(), seed)
                };
                let leader = LeaderConfig {
                    node,
                    group: *group,
                    founders: nodes(*group),
                    incarnation: Incarnation(seed.into()),
                    heartbeat: Span::from_millis(50),
                    leader_timeout: Span::from_millis(300),
                    restart_wait: Span(0),
                    promise: Ballot::default(),
                    capacity: Capacity::default(),
                    seed,
                    supported_format: FORMAT,
                    initial_format: FORMAT,
                    pipeline: PipelineLimits::default(),
                    first_members: None,
                };
                let mut add = |role, machine| roles.insert(Address { node, group: *group, role }, machine);
                add(RoleKind::Coordinator, Box::new(Coordinator::new(txn(RoleKind::Coordinator))));
                add(RoleKind::Participant, Box::new(Participant::new(txn(RoleKind::Participant))));
                add(RoleKind::Mover, Box::new(Mover::new(txn(RoleKind::Mover))));
                add(RoleKind::Leader, Box::new(Leader::new(leader)));
                add(RoleKind::Replica, Box::new(replica(index, genesis)));
            }
        }
        let mut cluster = Cluster {
            roles,
            leaders: BTreeMap::new(),
            now: Time(0),
            inbox: VecDeque::new(),
            awake: BTreeSet::new(),
            syncing: Vec::new(),
            device: MemoryDevice::default(),
            committed: 0,
            work: None,
        };
        while cluster.leaders.len() < groups.len() {
            assert!(cluster.now < Time(0) + Span::from_millis(10_000), "every group gets a leader");
            cluster.advance(Span::from_millis(5));
        }
        cluster
    }

    /// Advances the time, fires the timers that are due, and waits until there is nothing left to do.
    pub(crate) fn advance(&mut self, span: Span) {
        self.now = self.now + span;
        for (address, role) in &self.roles {
            if role.deadline().is_some_and(|due| due <= self.now) {
                self.inbox.push_back((*address, Input::Timer));
            }
        }
        self.settle();
    }

    /// Sets the wall clocks of all nodes.
    pub(crate) fn set_date(&mut self, date: Date) {
        let replicas = self.roles.keys().filter(|address| address.role == RoleKind::Replica);
        self.inbox.extend(replicas.map(|address| (*address, Input::Clock(date))));
        self.settle();
    }

    /// Returns the work that `run` causes.
    pub(crate) fn measure(&mut self, run: impl FnOnce(&mut Cluster)) -> Work {
        self.work = Some(Work::default());
        run(self);
        self.work.take().expect("measurements are not nested")
    }

    /// Sends requests to a role of the group's leader, and waits until there is nothing left to do.
    pub(crate) fn request(&mut self, group: GroupId, role: RoleKind, commands: impl Iterator<Item = ClientCommand>) {
        self.send(group, role, commands);
        self.settle();
    }

    /// Queues requests for a role of the group's leader.
    pub(crate) fn send(&mut self, group: GroupId, role: RoleKind, commands: impl Iterator<Item = ClientCommand>) {
        let to = Address { node: self.leaders[&group], group, role };
        self.inbox.extend(commands.zip(0..).map(|(command, correlation)| {
            let request = Request { group, call: Call::Command(command) };
            (to, Input::Request { origin: Origin { connection: 1, correlation }, request, by: Grant::UNRESTRICTED })
        }));
    }

    fn step(&mut self, to: Address, input: Input) {
        let mut effects = Effects::new(to);
        let role = self.roles.get_mut(&to).expect("messages go to roles that exist");
        let is_measured = self.work.is_some() && self.leaders[&to.group] == to.node;
        let begin = is_measured.then(Instant::now);
        role.step(self.now, input, &mut effects);
        if let (Some(work), Some(begin)) = (&mut self.work, begin) {
            work.add_time(to.role, begin.elapsed());
        }
        while let Some(effect) = effects.pop() {
            match effect {
                Effect::Send { to: other, .. } if other.role == RoleKind::Placer => {}
                Effect::Send { to: other, message } => {
                    if matches!(message, Message::Local(LocalMessage::Serve(_))) {
                        self.leaders.insert(to.group, to.node);
                    }
                    self.inbox.push_back((other, Input::Message { from: to, message }));
                }
                Effect::Persist { token, records } => match &mut self.work {
                    None => self.inbox.push_back((to, Input::Persisted(token))),
                    Some(work) => {
                        if is_measured {
                            work.add_records(&records);
                        }
                        // A node decodes an entry on another thread while it syncs. After an instant sync, the
                        // decoding would count as serial time.
                        self.syncing.push((to, Input::Persisted(token)));
                    }
                },
                Effect::Reply { response, .. } => self.committed += usize::from(is_committed(&response)),
                Effect::Continue => {
                    self.awake.insert(to);
                }
                Effect::RunTask(task) => {
                    let Ok(()) = task.execute(&mut self.device);
                    self.inbox.push_back((to, Input::TaskDone));
                }
                Effect::Trace(_) => {}
                // It stays pending, so the replica takes no other.
                Effect::Snapshot(_) => {}
                // No cluster map is kept here.
                Effect::Group(_) | Effect::Owners(_) | Effect::AccountLocations(_) | Effect::Access(_) => {}
                other => panic!("nothing is read back: {other:?}"),
            }
        }
    }

    /// Passes all inputs to the roles, then gives a turn to every role that had some, until no role has any.
    pub(crate) fn settle(&mut self) {
        loop {
            while let Some((to, input)) = self.inbox.pop_front() {
                self.awake.insert(to);
                self.step(to, input);
            }
            let awake = std::mem::take(&mut self.awake);
            if awake.is_empty() {
                if self.syncing.is_empty() {
                    return;
                }
                self.inbox.extend(self.syncing.drain(..));
            }
            for to in awake {
                self.step(to, Input::Turn);
            }
        }
    }
}

fn is_committed(response: &Response) -> bool {
    let committed = TransferResult::Done(Outcome::Committed);
    match response {
        Response::Transfers(done) => done.items.is_empty(),
        Response::Transaction(done) => done.result == committed,
        Response::Transactions(done) => done.items.iter().all(|item| item.done.result == committed),
        _ => false,
    }
}
