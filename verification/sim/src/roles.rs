//! Creates the real roles as a node does. This is the only file that knows their constructors.

use drachma_actors::bootstrap::first_members;
use drachma_actors::coordinator::Coordinator;
use drachma_actors::leader::{Leader, LeaderConfig, PipelineLimits};
use drachma_actors::mover::Mover;
use drachma_actors::participant::Participant;
use drachma_actors::placer::Placer;
use drachma_actors::replica::{Replica, ReplicaConfig};
use drachma_actors::role::{Effects, Input, Role, RoleSummary};
use drachma_actors::two_phase_commit::TxnConfig;
use drachma_ledger::{Genesis, Ledger};
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::client::{Call, Request};
use drachma_protocol::message::command::Capacity;
use drachma_protocol::message::damage::DamageStatus;
use drachma_protocol::message::load::{DiskUse, Measurement};
use drachma_protocol::message::operator::{LeaderStatus, OperatorCall};
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::placement::routes::Routes;
use drachma_protocol::time::{Date, Time};

use crate::checkers::Checkers;
use crate::faults::Swarm;
use crate::node::{RoleInit, SimulatedRole, SimulatedRoleFactory};
use crate::run::Simulation;
use crate::shape::ClusterShape;

/// Each leader draws one, so that changes of keys are dropped at once, soon, or never.
const KEY_CHANGE_BYTES: [u64; 3] = [1_000, 20_000, 1 << 20];
/// The minimum capacity of a coordinator, in transfers.
const MIN_COORDINATOR_CAPACITY: usize = 64;

impl SimulatedRole for Replica {
    fn ledger(&self) -> Option<&Ledger> {
        Some(Replica::ledger(self))
    }

    fn may_vote(&self) -> bool {
        Replica::may_vote(self)
    }

    fn measure(&mut self, now: Time) -> Option<Measurement> {
        Replica::measure(self, now)
    }

    fn corrupt_state(&mut self) {
        Replica::corrupt(self);
    }

    fn damage_status(&self) -> DamageStatus {
        Replica::damage(self)
    }

    fn state_summary(&self) -> RoleSummary {
        Replica::summary(self)
    }
}

/// A replica without a state for the checkers to see.
struct Witness(Replica);

impl Role for Witness {
    fn step(&mut self, now: Time, input: Input, effects: &mut Effects) {
        self.0.step(now, input, effects);
    }

    fn deadline(&self) -> Option<Time> {
        self.0.deadline()
    }
}

impl SimulatedRole for Witness {
    fn may_vote(&self) -> bool {
        self.0.may_vote()
    }

    fn damage_status(&self) -> DamageStatus {
        self.0.damage()
    }

    fn state_summary(&self) -> RoleSummary {
        self.0.summary()
    }
}

macro_rules! hosted {
    ($($role:ident),+) => {$(
        impl SimulatedRole for $role {
            fn state_summary(&self) -> RoleSummary {
                $role::summary(self)
            }
        }
    )+};
}
hosted!(Coordinator, Participant, Mover);

impl SimulatedRole for Placer {
    fn disk(&self, node: NodeId) -> Option<DiskUse> {
        Placer::disk(self, node)
    }

    fn state_summary(&self) -> RoleSummary {
        Placer::summary(self)
    }
}

impl SimulatedRole for Leader {
    fn date(&self, now: Time) -> Option<Date> {
        Leader::date(self, now)
    }

    fn status(&self) -> Option<LeaderStatus> {
        Some(Leader::status(self))
    }

    fn diverged_nodes(&self) -> &[NodeId] {
        Leader::diverged(self)
    }

    fn state_summary(&self) -> RoleSummary {
        Leader::summary(self)
    }
}

pub struct RealRoles {
    shape: ClusterShape,
    first_map: ClusterMap,
}

impl RealRoles {
    pub fn new(shape: ClusterShape) -> RealRoles {
        RealRoles { first_map: shape.cluster(), shape }
    }

    fn txn(&self, me: Address, map: &ClusterMap, seed: u64) -> TxnConfig {
        let routes = Routes::new(map.data_groups().map(|fact| (fact.group, fact.voters.clone())));
        let config = TxnConfig::new(me, routes, self.shape.map.clone(), seed);
        // As small as the shape's limits, but large enough for any batch.
        let limit = self.shape.limits.waiting.clamp(MIN_COORDINATOR_CAPACITY, config.limit);
        let peer_limit = config.peer_limit.min(self.shape.limits.in_doubt_per_group);
        let probe_after = self.shape.probe_after;
        let inquire_after = self.shape.inquire_after;
        TxnConfig { probe_after, inquire_after, limit, peer_limit, ..config }
    }
}

impl SimulatedRoleFactory for RealRoles {
    fn start(&self, init: RoleInit) -> Vec<(RoleKind, Box<dyn SimulatedRole>)> {
        let RoleInit { cluster, node, group, map, recovered, ledger, supported_format, seed } = init;
        let fact = map.group(group).expect("a node saves its map before it creates a replica");
        let founders = fact.founders.clone();
        let incarnation = recovered.incarnation;
        let leader = Leader::new(LeaderConfig {
            node,
            group,
            founders: founders.clone(),
            first_members: self.first_map.group(group).map(|first| first_members(cluster, first)),
            incarnation,
            heartbeat: self.shape.heartbeat,
            leader_timeout: self.shape.leader_timeout,
            restart_wait: match seed / 9 % 4 {
                // Longer than an election, as in production.
                0 => drachma_protocol::time::Span(3 * self.shape.leader_timeout.0),
                _ => LeaderConfig::restart_wait(self.shape.leader_timeout),
            },
            promise: recovered.promise,
            capacity: Capacity {
                key_change_bytes: KEY_CHANGE_BYTES[seed as usize % 3],
                holds: self.shape.holds * (1 + seed / 3 % 3),
                key_change_seconds: self.shape.erasure,
                ..Capacity::default()
            },
            supported_format,
            initial_format: fact.format_version,
            pipeline: PipelineLimits::default(),
            seed,
        });
        let genesis = self.shape.genesis(group);
        let snapshot_every = self.shape.snapshot_every;
        let config = ReplicaConfig {
            node,
            group,
            founders,
            has_fixed_founders: self.first_map.group(group).is_some(),
            incarnation,
            genesis,
            snapshot_every,
            parts: self.shape.parts,
            supported_format,
            seed,
        };
        let replica = match ledger {
            Some(ledger) => Replica::with_ledger(config, recovered, *ledger),
            None => Replica::new(config, recovered),
        };
        let replica: Box<dyn SimulatedRole> =
            if incarnation.is_witness() { Box::new(Witness(replica)) } else { Box::new(replica) };
        let me = |role| Address { node, group, role };
        let txn = |role, salt: u64| self.txn(me(role), &map, seed ^ salt);
        let mut roles: Vec<(_, Box<dyn SimulatedRole>)> =
            vec![(RoleKind::Replica, replica), (RoleKind::Leader, Box::new(leader))];
        for kind in RoleKind::of(fact.kind).iter().copied() {
            match kind {
                RoleKind::Replica | RoleKind::Leader => {}
                RoleKind::Coordinator => roles.push((kind, Box::new(Coordinator::new(txn(kind, 1))))),
                RoleKind::Participant => roles.push((kind, Box::new(Participant::new(txn(kind, 2))))),
                RoleKind::Mover => roles.push((kind, Box::new(Mover::new(txn(kind, 3))))),
                RoleKind::Placer => {
                    let placer = Placer::new(me(kind), map.clone().into(), self.shape.map.clone(), seed ^ 4);
                    roles.push((kind, Box::new(placer)));
                }
            }
        }
        roles
    }

    fn genesis(&self, group: GroupId) -> Option<Genesis> {
        Some(self.shape.genesis(group))
    }

    fn parts(&self) -> usize {
        self.shape.parts
    }

    fn role_for(&self, request: &Request) -> RoleKind {
        match &request.call {
            Call::Command(command) if command.kind.is_coordinated() => RoleKind::Coordinator,
            Call::Operator(
                OperatorCall::LeaderStatus(_)
                | OperatorCall::LeaderHandover(_)
                | OperatorCall::ReplaceDisk(_)
                | OperatorCall::FinalizeUpgrade(_)
                | OperatorCall::ChangeMembers(_),
            ) => RoleKind::Leader,
            Call::Operator(
                OperatorCall::Move(_) | OperatorCall::MoveAccounts(_) | OperatorCall::Moves(_) | OperatorCall::Close(_),
            ) => RoleKind::Mover,
            Call::Operator(OperatorCall::Catalog(_) | OperatorCall::SetAccess(_)) => RoleKind::Placer,
            Call::Query(query) if !query.confirmed => RoleKind::Replica,
            Call::Lookup(_) | Call::ReplicaRead(_) | Call::Changes(_) | Call::Report(_) | Call::Operator(_) => {
                RoleKind::Replica
            }
            _ => RoleKind::Leader,
        }
    }
}

fn assemble(swarm: &Swarm) -> Box<dyn SimulatedRoleFactory> {
    Box::new(RealRoles::new(swarm.shape.clone()))
}

/// The simulation of a hunt: the real roles with every checker.
pub const REAL: Simulation<'static> = Simulation { role_factory: &assemble, checkers: &Checkers::all };
