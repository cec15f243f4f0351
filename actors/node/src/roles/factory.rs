//! Creates a group's roles.

use std::sync::Arc;

use drachma_actors::bootstrap::first_members;
use drachma_actors::coordinator::Coordinator;
use drachma_actors::leader::{Leader, LeaderConfig};
use drachma_actors::mover::Mover;
use drachma_actors::participant::Participant;
use drachma_actors::placer::Placer;
use drachma_actors::replica::{Replica, ReplicaConfig};
use drachma_actors::role::Role;
use drachma_actors::two_phase_commit::TxnConfig;
use drachma_config::NodeConfig;
use drachma_ledger::{Genesis, Ledger};
use drachma_protocol::ids::GroupId;
use drachma_protocol::log::proof::ProofKey;
use drachma_protocol::log::record::RecoveredLog;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::command::Capacity;
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::placement::routes::Routes;

use crate::process::random_u64;

/// The data from which a group's roles are created.
#[derive(Debug)]
pub struct RoleInit {
    pub group: GroupId,
    /// The node's cluster map, which has the group.
    pub map: Arc<ClusterMap>,
    pub recovered: RecoveredLog,
    /// The state at which the log begins; `None` if that is the initial one.
    pub ledger: Option<Box<Ledger>>,
}

pub type Roles = Vec<(RoleKind, Box<dyn Role + Send>)>;

/// Creates the roles of a group. Called whenever a group starts, on the thread that will run its replica.
pub trait RoleFactory: Send + Sync {
    /// Returns the roles that the group runs; see [`RoleKind::of`].
    fn build(&self, init: RoleInit) -> Roles;
}

/// Creates the real roles of a node.
pub(crate) struct NodeRoleFactory {
    pub(crate) config: NodeConfig,
    /// The limits that a group gets while this node leads it.
    pub(crate) capacity: Capacity,
    pub(crate) proof_key: Option<ProofKey>,
}

impl RoleFactory for NodeRoleFactory {
    fn build(&self, init: RoleInit) -> Roles {
        let RoleInit { group, map, recovered, ledger } = init;
        let config = &self.config;
        let node = config.node;
        let genesis = Genesis { group, ..config.genesis.clone() };
        let fact = map.group(group).expect("a group starts only if the map has it");
        let nodes = fact.founders.clone();
        let groups: Vec<_> = map.data_groups().map(|fact| (fact.group, fact.voters.clone())).collect();
        let shards = genesis.map.clone();
        let me = Address { node, group, role: RoleKind::Coordinator };
        let txn = || TxnConfig::new(me, Routes::new(groups.clone()), shards.clone(), random_u64());
        let supported_format = config.storage.supported_format;
        let first = config.first_groups.iter().find(|first| first.group == group);
        let start_wait = config.timers.start_wait.unwrap_or(drachma_config::Timers::START_WAIT);

        let leader = Leader::new(LeaderConfig {
            node,
            group,
            founders: nodes.clone(),
            first_members: first.map(|first| first_members(config.cluster, first)),
            incarnation: recovered.incarnation,
            heartbeat: config.timers.heartbeat,
            leader_timeout: config.timers.leader_timeout,
            restart_wait: start_wait.max(LeaderConfig::restart_wait(config.timers.leader_timeout)),
            promise: recovered.promise,
            capacity: self.capacity,
            supported_format,
            initial_format: fact.format_version,
            pipeline: config.pipeline,
            seed: random_u64(),
        });

        let snapshot_every = config.storage.snapshot_every_bytes;
        let parts = config.table_parts;
        let replica = ReplicaConfig {
            node,
            group,
            founders: nodes,
            has_fixed_founders: first.is_some(),
            incarnation: recovered.incarnation,
            genesis,
            snapshot_every,
            parts,
            supported_format,
            seed: random_u64(),
        };
        let mut replica = match ledger {
            Some(ledger) => Replica::with_ledger(replica, recovered, *ledger),
            None => Replica::new(replica, recovered),
        };
        if let Some(key) = self.proof_key {
            replica.set_proof_key(key);
        }

        let mut roles: Roles = vec![(RoleKind::Replica, Box::new(replica)), (RoleKind::Leader, Box::new(leader))];
        for kind in RoleKind::of(fact.kind).iter().copied() {
            match kind {
                RoleKind::Replica | RoleKind::Leader => {}
                RoleKind::Coordinator => roles.push((kind, Box::new(Coordinator::new(txn())))),
                RoleKind::Participant => roles.push((kind, Box::new(Participant::new(txn())))),
                RoleKind::Mover => roles.push((kind, Box::new(Mover::new(txn())))),
                RoleKind::Placer => {
                    roles.push((kind, Box::new(Placer::new(me, map.clone(), shards.clone(), random_u64()))))
                }
            }
        }
        roles
    }
}
