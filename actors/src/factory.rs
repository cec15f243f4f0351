//! Creates the roles of a group.

use std::hash::{BuildHasher, Hasher, RandomState};

use drachma_protocol::collections::table::PARTS;
use drachma_protocol::ids::{DirectoryId, GroupId, NodeId};
use drachma_protocol::ledger::Ledger;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::paxos::{Leader, LeaderConfig, Replica, ReplicaConfig};
use drachma_protocol::placement::routes::Routes;
use drachma_protocol::role::Role;
use drachma_protocol::txn::{Coordinator, Mover, Participant, TxnConfig};
use drachma_protocol::wal::record::Recovered;

use crate::config::NodeConfig;

/// The data from which a group's roles are created.
#[derive(Debug)]
pub struct RoleInit {
    /// The group.
    pub group: GroupId,
    /// The id of the node's data directory.
    pub directory: DirectoryId,
    /// The recovered state of the group.
    pub recovered: Recovered,
    /// The state at which the log begins; `None` if that is the initial one.
    pub ledger: Option<Box<Ledger>>,
}

/// Creates the roles of a group. Called once per group, on the thread that will run them.
pub trait RoleFactory: Send + Sync {
    /// Returns the roles in the order of [`RoleKind::ALL`](drachma_protocol::message::address::RoleKind::ALL): replica,
    /// leader, coordinator, participant, mover.
    fn build(&self, birth: RoleInit) -> [Box<dyn Role>; 5];
}

/// Creates the real roles of a node.
pub(crate) struct RealRoles(pub(crate) NodeConfig);

// Random per process, because clients choose the ids and must not be able to predict their positions in hash tables.
pub(crate) fn seed() -> u64 {
    RandomState::new().build_hasher().finish()
}

impl RoleFactory for RealRoles {
    fn build(&self, birth: RoleInit) -> [Box<dyn Role>; 5] {
        let RoleInit { group, recovered, ledger, .. } = birth;
        let (config, node) = (&self.0, self.0.node);
        let genesis = config.genesis.iter().find(|genesis| genesis.group == group);
        let genesis = genesis.expect("every group has a genesis").clone();
        let members = config.groups.iter().find(|(id, _)| *id == group);
        let nodes: Vec<NodeId> = members.expect("a group of this node is in its configuration").1.clone();
        let me = Address { node, group, role: RoleKind::Coordinator };
        let txn = || TxnConfig::new(me, Routes::new(config.groups.clone()), genesis.map.clone(), seed());
        let (coordinator, participant, mover) = (Coordinator::new(txn()), Participant::new(txn()), Mover::new(txn()));
        let leader = Leader::new(LeaderConfig {
            node,
            group,
            may_found: true,
            founders: nodes.clone(),
            incarnation: recovered.incarnation,
            heartbeat: config.timers.heartbeat,
            leader_timeout: config.timers.leader_timeout,
            promise: recovered.promise,
            capacity: config.capacity,
            seed: seed(),
        });
        let snapshot_every = config.storage.snapshot_every_bytes;
        let (parts, seed) = (PARTS, seed());
        let replica = ReplicaConfig {
            node,
            group,
            founders: nodes,
            incarnation: recovered.incarnation,
            genesis,
            snapshot_every,
            parts,
            seed,
        };
        let replica = match ledger {
            Some(ledger) => Replica::with_ledger(replica, recovered, *ledger),
            None => Replica::new(replica, recovered),
        };
        [Box::new(replica), Box::new(leader), Box::new(coordinator), Box::new(participant), Box::new(mover)]
    }
}
