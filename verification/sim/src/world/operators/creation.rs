//! Formats the founders' disks as [`init` and the empty nodes](crate::bootstrap) decide.
//!
//! In most runs, all founders have done that before the roles start. In the others only one has, and the creation goes
//! on beside the roles, the clients and all other faults: a founder gets a late order, or takes the map of a running
//! node. Before a group has chosen its first entry, a minority of its founders may lose their disks, and some of them
//! never return. The group must begin all the same, and only a *bound* disk, one that `init` has recorded for a
//! founder, may ever hold one of its first members.

use std::collections::BTreeMap;

use bytes::Bytes;
use drachma_actors::bootstrap::RestoredDisk;
use drachma_ledger::RESTORED_SLOT;
use drachma_protocol::ids::{DirectoryId, GroupId, Incarnation, NodeId};
use drachma_protocol::placement::cluster::ReconcileAction;
use drachma_protocol::rng::Rng;

use crate::bootstrap::{BootstrapSimulation, PendingFormat, violation};
use crate::checkers::Violation;
use crate::coverage::CoverageKind;
use crate::disk::{Crash, Disk};
use crate::draw::{exponential, pick};
use crate::faults::FaultKind;
use crate::node::Node;
use crate::restore::Machine;
use crate::shape::ClusterShape;
use crate::trace_event::TraceEvent;
use crate::world::cluster::Cluster;
use crate::world::cluster::memberships::Membership;
use crate::world::cluster::nodes::Nodes;
use crate::world::context::Context;
use crate::world::events::Event;
use crate::world::faults::bit_rot::budget;
use crate::world::runtime::Runtime;

/// Mean time between two attempts to empty a founder, in microseconds. A first election takes about as long.
const WIPE_EVERY: u64 = 150_000;

/// The founders' initial state. The default is a new ledger.
#[derive(Default)]
pub(crate) struct Restores {
    /// The time at which the nodes start.
    pub(crate) now: u64,
    pub(crate) machines: BTreeMap<NodeId, Machine>,
    /// The checkers number entries from 0, so for them an entry without commands stands for each restored snapshot.
    pub(crate) logs: BTreeMap<GroupId, Vec<Bytes>>,
}

/// The creation of a run's cluster.
pub(crate) struct Creation {
    bootstrap: BootstrapSimulation,
    restores: Restores,
    rng: Rng,
}

impl Creation {
    pub(crate) fn new(shape: &ClusterShape, restores: Restores, mut rng: Rng) -> Creation {
        let mut disks = Vec::new();
        for (node, machine) in &restores.machines {
            disks.push(RestoredDisk { node: *node, shape: String::new(), digests: machine.digests.clone() });
        }
        Creation { bootstrap: BootstrapSimulation::new(shape.cluster(), disks, rng.fork()), restores, rng }
    }

    /// The first access list: that of the run of `init` which has won.
    pub(crate) fn users(&self) -> String {
        self.bootstrap.spec().and_then(|spec| spec.users.clone()).unwrap_or_default()
    }

    /// Creates the cluster on at least one founder. It starts no node.
    pub(crate) fn begin(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster) -> Result<(), Violation> {
        let swarm = ctx.swarm;
        let Creation { bootstrap, restores, rng } = self;
        ctx.now = restores.now;
        cluster.chosen.clone_from(&restores.logs);
        bootstrap.create()?;
        let cluster_id = bootstrap.spec().expect("the cluster is created").cluster;
        for host in cluster.nodes.iter_mut() {
            let bound = bootstrap.disk(host.id);
            host.directory = DirectoryId(bound.unwrap_or_else(|| rng.next_u128()));
            host.first_directory = host.directory;
            host.disk = Disk::empty(cluster_id, host.id, host.directory, host.disk.map.clone());
            // The node that joins later is no founder.
            if bound.is_none() {
                host.disk.format(host.directory, &[]);
                host.is_waiting = false;
            }
        }
        if swarm.late_founders.is_some() && swarm.kinds.iter().any(|kind| swarm.has(*kind)) {
            ctx.schedule_at(ctx.now, Event::Creation);
        } else {
            bootstrap.finish()?;
        }
        self.format_disks(ctx, cluster);
        Ok(())
    }

    /// Takes one step of the creation.
    pub(crate) fn on_turn(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster, runtime: &mut Runtime) {
        let is_unfinished =
            cluster.nodes.iter().any(|host| host.is_waiting) || cluster.memberships.all().any(is_unstarted);
        let Some(mean) = ctx.swarm.late_founders.filter(|_| is_unfinished && !ctx.healed) else { return };
        let founders = self.founders(&cluster.nodes);
        let Creation { bootstrap, rng, .. } = self;
        let pause = 1 + exponential(rng, mean);
        let node = pick(rng, &founders);
        let peer = pick(rng, &founders);
        let searches = rng.chance(30);
        let wipes = rng.below(WIPE_EVERY) < mean && ctx.swarm.has(FaultKind::Wipe);
        let is_silent = |host: &&Node| host.paused || (!host.is_up() && !host.is_waiting);
        bootstrap.silent = cluster.nodes.iter().filter(is_silent).map(|host| host.id).collect();
        let stepped = bootstrap.step();
        ctx.check(stepped);
        if searches && cluster.reaches(cluster.nodes[node].id, cluster.nodes[peer].id) {
            self.discover_cluster(ctx, &cluster.nodes, node, peer);
        }
        for node in self.format_disks(ctx, cluster) {
            runtime.start(ctx, cluster, node);
        }
        if wipes && self.may_wipe(cluster, node) {
            self.wipe_founder(ctx, cluster, node);
        }
        ctx.schedule_in(pause, Event::Creation);
    }

    /// Completes the creation when the faults end. The healing decides which nodes start.
    pub(crate) fn heal(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster) {
        let finished = self.bootstrap.finish();
        ctx.check(finished);
        let founders = self.founders(&cluster.nodes);
        let peer = founders.iter().copied().find(|peer| !cluster.nodes[*peer].is_waiting).expect("the cluster exists");
        for node in founders {
            self.discover_cluster(ctx, &cluster.nodes, node, peer);
        }
        self.format_disks(ctx, cluster);
        // These were removed from the cluster while they waited.
        for host in cluster.nodes.iter_mut() {
            host.lost |= host.is_waiting;
        }
    }

    fn founders(&self, nodes: &Nodes) -> Vec<usize> {
        (0..nodes.len()).filter(|node| self.bootstrap.disk(nodes[*node].id).is_some()).collect()
    }

    /// Gives a founder, if it waits, the map of a peer.
    fn discover_cluster(&mut self, ctx: &mut Context<'_>, nodes: &Nodes, node: usize, peer: usize) {
        if nodes[node].is_waiting {
            let disk = &nodes[peer].disk;
            let verdict = self.bootstrap.discover_cluster(nodes[node].id, disk.cluster(), disk.map.clone());
            ctx.check(verdict);
        }
    }

    /// Formats the disks of the founders that have decided to, and returns those nodes.
    fn format_disks(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster) -> Vec<usize> {
        let cluster_id = cluster.nodes.cluster_id();
        let mut formatted = Vec::new();
        for (id, PendingFormat { binding, map }) in std::mem::take(&mut self.bootstrap.pending_formats) {
            let node = cluster.nodes.index_of(id).expect("founders are nodes");
            let mut replicas = Vec::new();
            for action in map.reconcile_actions(id, []) {
                if let ReconcileAction::CreateReplica { group, is_witness } = action {
                    let random = Incarnation::new(self.rng.next_u128(), is_witness);
                    replicas.push((group, binding.replica(cluster_id, group, is_witness).unwrap_or(random)));
                }
            }
            let host = &mut cluster.nodes[node];
            host.directory = DirectoryId(binding.disk);
            let restored = binding.restored_replicas(cluster_id, &map);
            host.disk = Disk::empty(cluster_id, id, host.directory, map);
            let mut snapshots = Vec::new();
            for (group, is_witness) in restored {
                if !is_witness {
                    let machine = self.restores.machines.get_mut(&id).expect("every full replica was restored");
                    let installed = host.disk.install(&mut machine.device, group);
                    ctx.check(installed.map_err(|error| violation(format!("{id} cannot found {group}: {error}"))));
                }
                host.disk.expect_snapshot(group, RESTORED_SLOT, &self.restores.logs[&group]);
                snapshots.push((group, RESTORED_SLOT));
            }
            host.disk.format_at(host.directory, &replicas, &snapshots);
            host.is_waiting = false;
            if !host.has_replaced_disk() && cluster.groups_with(id).any(|group| group.members.is_some()) {
                ctx.count(CoverageKind::Growth, "founder late");
            }
            formatted.push(node);
        }
        formatted
    }

    /// Whether none of a founder's groups has begun, and each keeps a majority whose logs are not in doubt without it.
    fn may_wipe(&self, cluster: &Cluster, node: usize) -> bool {
        let id = cluster.nodes[node].id;
        let is_bad = |other: NodeId| {
            other == id || cluster.nodes.iter().any(|host| host.id == other && host.may_have_lost_votes())
        };
        self.bootstrap.survives(id)
            && !cluster.nodes[node].damaged
            && !cluster.nodes.iter().any(budget::is_doubtful)
            && cluster.groups_with(id).next().is_some()
            && cluster.groups_with(id).all(|group| is_unstarted(group) && group.tolerates(is_bad))
    }

    fn wipe_founder(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster, node: usize) {
        cluster.crash(ctx, node, Crash::Kill, 0);
        let host = &mut cluster.nodes[node];
        let id = host.id;
        self.bootstrap.wipe(id);
        host.disk.wipe();
        host.damaged = true;
        host.lost = self.rng.chance(30);
        host.is_waiting = !host.lost;
        let outcome = if host.lost { "founder lost" } else { "founder emptied" };
        ctx.count(CoverageKind::Growth, outcome);
        ctx.record(b"emptied", || TraceEvent::Node(id, "loses its bound disk", outcome.to_owned()));
    }
}

/// Checks that no other disk than the bound one has a first member of a group that was created with the cluster.
pub(crate) fn check(cluster: &Cluster) -> Result<(), Violation> {
    for host in cluster.nodes.iter().filter(|host| host.has_replaced_disk()) {
        for group in cluster.memberships.all().filter(|group| group.is_first) {
            let Some(member) = group.members.as_ref().and_then(|members| members.voter(host.id)) else { continue };
            if member.replica.0 as usize <= group.initial.founders.len()
                && cluster.nodes.has_replica(group.id(), member)
            {
                return Err(violation(format!("{} was emptied, and is a first member of {}", host.id, group.id())));
            }
        }
    }
    Ok(())
}

fn is_unstarted(group: &Membership) -> bool {
    group.is_first && group.members.is_none() && !group.is_closed
}
