//! Configures the simulator for a script: no random faults, and clients that run the script's workload.

use drachma_ledger::Genesis;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::rng::Rng;
use drachma_protocol::time::Span;
use drachma_workload::spec::WorkloadSpec;

use super::{Script, Verb};
use crate::clock::Drift;
use crate::faults::Swarm;
use crate::shape::ClusterShape;

/// Mean delay of a message in microseconds, as between processes on one machine.
const DELAY: u64 = 100;
/// Time without a response after which a client tries another node, in microseconds.
const TIMEOUT: u64 = 500_000;
/// Interval at which an operator checks for lost disks, in microseconds.
const REPAIRS: u64 = 200_000;

/// The parameters of a run of this script.
pub fn swarm(script: &Script, shape: ClusterShape, rng: &mut Rng) -> Swarm {
    let accounts = shape.accounts;
    let mut swarm = Swarm::draw(rng).without_faults(shape, DELAY);
    let clients = &mut swarm.clients;
    let all = u64::from(script.clients.max(1));
    // Clients pause between operations and do not make up for delays.
    clients.mean_pause = all * 1_000_000 / script.rate.max(1);
    clients.in_flight = 1;
    clients.operations = u64::MAX;
    clients.pace = u64::MAX;
    clients.timeout = TIMEOUT;
    clients.deadline = 2_000_000;
    clients.play = Some(WorkloadSpec::new(script.workload, accounts));
    clients.shards_move = script.verbs().any(|verb| matches!(verb, Verb::MoveShard | Verb::RemoveGroup));
    clients.members_change = script.verbs().any(Verb::changes_topology);
    // A probe of an old leader would hold up its client, but count in no latency.
    clients.stale_read_probes = 0;
    swarm.client_count = script.clients;
    swarm.safety = script.length;
    swarm.drift = Drift::Usual;
    swarm.wrong_majority = false;
    swarm.broken_links = None;
    swarm.quorum_only = false;
    swarm.repairs = Some(REPAIRS);
    swarm
}

/// The shape of a cluster. Values that are not configurable are those of real nodes: silent groups are probed after 50
/// ms, and transactions in doubt are inquired about after 300 ms.
pub fn shape(
    groups: Vec<(GroupId, Vec<NodeId>)>,
    genesis: &Genesis,
    heartbeat: Span,
    leader_timeout: Span,
) -> ClusterShape {
    ClusterShape {
        groups,
        // Scripts choose their victims by the data groups alone.
        has_placement: false,
        zones: 0,
        leader_zone: None,
        holds: 0,
        lacks_memory: 0,
        erasure: 0,
        witnesses: 0,
        spares: Vec::new(),
        map: genesis.map.clone(),
        accounts: genesis.accounts,
        initial_balance: genesis.initial_balance,
        ancestors: Vec::new(),
        limits: genesis.limits,
        heartbeat,
        leader_timeout,
        probe_after: Span::from_millis(50),
        inquire_after: Span::from_millis(300),
        // So small that every run takes, sends and reads snapshots.
        snapshot_every: 64 << 10,
        parts: 1,
    }
}
