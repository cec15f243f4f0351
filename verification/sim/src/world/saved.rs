//! Continues from the disks of an earlier world, for tests that prepare a cluster and then change its files.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use drachma_protocol::ids::{GroupId, NodeId, Slot};
use drachma_protocol::rng::Rng;

use super::checks::recovery;
use super::{RunOutcome, World};
use crate::checkers::Checkers;
use crate::disk::{Crash, Disk};
use crate::faults::Swarm;
use crate::history::History;
use crate::node::SimulatedRoleFactory;

/// The final state of a world.
#[derive(Debug, Default)]
pub struct SavedWorld {
    /// When it ended, in simulated microseconds.
    pub now: u64,
    /// The disk of every node, which is down.
    pub disks: BTreeMap<NodeId, Disk>,
    /// The requests and responses of the clients.
    pub history: History,
    /// The longest log that a replica of each group has applied.
    pub applied: BTreeMap<GroupId, Vec<Bytes>>,
    /// Whether it had recovered at the end.
    pub has_recovered: bool,
}

impl SavedWorld {
    pub fn copy(&self) -> SavedWorld {
        let disks = self.disks.iter().map(|(node, disk)| (*node, disk.copy())).collect();
        SavedWorld {
            now: self.now,
            disks,
            history: self.history.clone(),
            applied: self.applied.clone(),
            has_recovered: self.has_recovered,
        }
    }
}

impl<'a> World<'a> {
    /// A world that continues from these disks. `absent` nodes stay down, and a `damaged` one may refuse to start. The
    /// times of the swarm count from now on. If it does not recover, it is not judged.
    pub fn from_saved(
        swarm: &'a Swarm,
        past: SavedWorld,
        role_factory: &'a dyn SimulatedRoleFactory,
        checkers: Checkers,
        rng: &mut Rng,
        absent: &BTreeSet<NodeId>,
        damaged: Option<NodeId>,
    ) -> World<'a> {
        let mut world = World::new(swarm, role_factory, checkers, rng, 0);
        world.ctx.now = past.now;
        world.ctx.history = past.history;
        world.watchdog.is_recovery_optional = true;
        let mut disks = past.disks;
        for node in world.cluster.nodes.iter_mut() {
            if let Some(disk) = disks.remove(&node.id) {
                node.disk = disk;
            }
            node.lost = absent.contains(&node.id);
            node.damaged = damaged == Some(node.id);
        }
        world
    }

    /// Runs to the end and returns the final state, too.
    pub fn run_and_keep(mut self) -> (RunOutcome, SavedWorld) {
        self.run_events();
        let has_recovered = recovery::pending_work(&self.ctx, &self.cluster, &self.runtime, &self.clients).is_none();
        let mut applied: BTreeMap<GroupId, Vec<Bytes>> = BTreeMap::new();
        for (node, ledger, group) in self.cluster.replicas() {
            let log = node.disk.appended(group, Slot(0), ledger.applied()).to_vec();
            let longest = applied.entry(group).or_default();
            if log.len() > longest.len() {
                *longest = log;
            }
        }
        let mut disks = BTreeMap::new();
        for mut node in self.cluster.nodes.take_all() {
            node.disk.crash(Crash::Kill, &mut node.rng);
            disks.insert(node.id, node.disk);
        }
        let now = self.ctx.now;
        let mut outcome = self.outcome();
        let history = std::mem::take(&mut outcome.history);
        (outcome, SavedWorld { now, disks, history, applied, has_recovered })
    }
}
