//! Three-node groups in one thread, with zero-latency disks and connections.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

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
use drachma_protocol::log::record::RecoveredLog;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::client::{Call, Request, Response};
use drachma_protocol::message::command::{Capacity, ClientCommand};
use drachma_protocol::model::{Grant, Outcome, TransferResult};
use drachma_protocol::placement::routes::Routes;
use drachma_protocol::time::{Span, Time};

use crate::genesis_of;

/// The roles of some groups.
pub(crate) struct Cluster {
    roles: BTreeMap<Address, Box<dyn Role>>,
    leaders: BTreeMap<GroupId, NodeId>,
    now: Time,
    inbox: VecDeque<(Address, Input)>,
    awake: BTreeSet<Address>,
    /// The number of committed requests.
    pub(crate) committed: usize,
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
    /// Starts these groups, and waits until each has a leader.
    pub(crate) fn new(groups: Vec<GroupId>) -> Cluster {
        let mut roles: BTreeMap<Address, Box<dyn Role>> = BTreeMap::new();
        for group in &groups {
            for (index, node) in nodes(*group).into_iter().enumerate() {
                let seed = u64::from(node.0);
                let genesis = genesis_of(*group, groups.len() as u64);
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
        let inbox = VecDeque::new();
        let awake = BTreeSet::new();
        let mut cluster = Cluster { roles, leaders: BTreeMap::new(), now: Time(0), inbox, awake, committed: 0 };
        while cluster.leaders.len() < groups.len() {
            cluster.now = cluster.now + Span::from_millis(5);
            assert!(cluster.now < Time(0) + Span::from_millis(10_000), "every group gets a leader");
            let is_due = |role: &dyn Role| role.deadline().is_some_and(|due| due <= cluster.now);
            let due = cluster.roles.iter().filter(|(_, role)| is_due(role.as_ref()));
            cluster.inbox.extend(due.map(|(address, _)| (*address, Input::Timer)));
            cluster.settle();
        }
        cluster
    }

    /// Sends requests to a role of the group's leader, and waits until there is nothing left to do.
    pub(crate) fn request(&mut self, group: GroupId, role: RoleKind, commands: impl Iterator<Item = ClientCommand>) {
        let to = Address { node: self.leaders[&group], group, role };
        self.inbox.extend(commands.zip(0..).map(|(command, correlation)| {
            let request = Request { group, call: Call::Command(command) };
            (to, Input::Request { origin: Origin { connection: 1, correlation }, request, by: Grant::UNRESTRICTED })
        }));
        self.settle();
    }

    fn step(&mut self, to: Address, input: Input) {
        let mut effects = Effects::new(to);
        self.roles.get_mut(&to).expect("messages go to roles that exist").step(self.now, input, &mut effects);
        while let Some(effect) = effects.pop() {
            match effect {
                Effect::Send { to: other, .. } if other.role == RoleKind::Placer => {}
                Effect::Send { to: other, message } => {
                    if matches!(message, Message::Local(LocalMessage::Serve(_))) {
                        self.leaders.insert(to.group, to.node);
                    }
                    self.inbox.push_back((other, Input::Message { from: to, message }));
                }
                Effect::Persist { token, .. } => self.inbox.push_back((to, Input::Persisted(token))),
                Effect::Reply { response, .. } => self.committed += usize::from(is_committed(&response)),
                Effect::Continue => {
                    self.awake.insert(to);
                }
                Effect::RunTask(task) => {
                    let Ok(()) = task.execute(&mut MemoryDevice::default());
                    self.inbox.push_back((to, Input::TaskDone));
                }
                Effect::Trace(_) => {}
                // No cluster map is kept here.
                Effect::Group(_) | Effect::Owners(_) | Effect::AccountLocations(_) | Effect::Access(_) => {}
                other => panic!("nothing is read back: {other:?}"),
            }
        }
    }

    /// Passes all inputs to the roles, then gives a turn to every role that had some, until no role has any.
    fn settle(&mut self) {
        loop {
            while let Some((to, input)) = self.inbox.pop_front() {
                self.awake.insert(to);
                self.step(to, input);
            }
            let awake = std::mem::take(&mut self.awake);
            if awake.is_empty() {
                return;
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
