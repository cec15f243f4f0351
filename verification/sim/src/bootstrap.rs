//! Empty nodes and racing runs of the real `init`, which create the cluster of a run.
//!
//! Messages are lost, duplicated and reordered, `init` is killed, and founders crash or lose their disks. The operator
//! may give up several clusters before any role has run. The world begins when the first founder creates the one that
//! is kept, and `world/operators/creation.rs` continues from there. This module has its own random numbers, and checks
//! that:
//!
//! - all disks with a vote have the same charter;
//! - a disk has a vote only if it was bound to that cluster when its id was recorded;
//! - in a restored cluster, a disk has a vote only if it has the right restore;
//! - a record changes only if the operator has asked for that;
//! - without further faults, one more `init` lets every bound founder create the cluster.

use std::collections::{BTreeMap, BTreeSet};

use drachma_actors::bootstrap::{
    ClusterSpec, DiskBinding, EmptyNode, FounderAction, FounderState, Init, InitOrder, InitStep, JoinMode, RestoredDisk,
};
use drachma_protocol::ids::{ClusterId, NodeId};
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::rng::Rng;

use crate::checkers::{Violation, ViolationClass};
use crate::draw::pick;

/// The number of machines from which `init` runs, each with its own record and users.
const OPERATORS: usize = 3;
/// More rounds than an undisturbed `init` needs.
const ROUNDS: usize = 10;

type CheckResult = Result<(), Violation>;

/// What a founder formats its disk with.
pub(crate) struct PendingFormat {
    pub(crate) binding: DiskBinding,
    pub(crate) map: ClusterMap,
}

struct Founder {
    state: EmptyNode,
    cluster: Option<ClusterId>,
    /// The charter under which it may begin its groups.
    vote: Option<ClusterSpec>,
}

impl Founder {
    fn answer(&self) -> FounderState {
        self.cluster.map_or_else(|| FounderState::Empty(self.state.clone()), FounderState::Member)
    }
}

struct InitRun {
    init: Init,
    replaces: Option<ClusterId>,
    unasked: Vec<NodeId>,
    answers: BTreeMap<NodeId, FounderState>,
}

/// The founders and the operators' machines.
pub(crate) struct BootstrapSimulation {
    initial_map: ClusterMap,
    nodes: Vec<NodeId>,
    /// The restored disk of each founder that needs one; empty for a new ledger.
    restores: BTreeMap<NodeId, RestoredDisk>,
    rng: Rng,
    /// The percentage of lost answers. Three times as many orders are lost, and as many are duplicated.
    loss: u64,
    founders: BTreeMap<NodeId, Founder>,
    runs: [Option<InitRun>; OPERATORS],
    records: [Option<ClusterId>; OPERATORS],
    orders: Vec<InitOrder>,
    /// Copies of orders that arrive much later.
    delayed: Vec<InitOrder>,
    /// Each cluster that was ever recorded, and the disks that were bound to it then.
    clusters: BTreeMap<ClusterId, BTreeSet<u128>>,
    /// The founders that do not answer `init`.
    pub(crate) silent: BTreeSet<NodeId>,
    /// The disks that the world has yet to format.
    pub(crate) pending_formats: BTreeMap<NodeId, PendingFormat>,
}

impl BootstrapSimulation {
    /// The founders of a cluster with the map `first`. Those without a restore are empty.
    pub(crate) fn new(first: ClusterMap, restores: Vec<RestoredDisk>, mut rng: Rng) -> BootstrapSimulation {
        let mut simulation = BootstrapSimulation {
            nodes: first.nodes.iter().map(|fact| fact.node).collect(),
            restores: restores.into_iter().map(|disk| (disk.node, disk)).collect(),
            loss: pick(&mut rng, &[0, 2, 10]),
            rng,
            founders: BTreeMap::new(),
            runs: Default::default(),
            records: Default::default(),
            orders: Vec::new(),
            delayed: Vec::new(),
            clusters: BTreeMap::new(),
            silent: BTreeSet::new(),
            pending_formats: BTreeMap::new(),
            initial_map: first,
        };
        simulation.wipe_all();
        simulation
    }

    /// The charter of the cluster, once a founder has created it.
    pub(crate) fn spec(&self) -> Option<&ClusterSpec> {
        self.founders.values().find_map(|founder| founder.vote.as_ref())
    }

    pub(crate) fn disk(&self, node: NodeId) -> Option<u128> {
        self.founders.get(&node).map(|founder| founder.state.binding.disk)
    }

    /// Whether the cluster would still exist without this founder's disk.
    pub(crate) fn survives(&self, node: NodeId) -> bool {
        self.founders.iter().any(|(other, founder)| *other != node && founder.vote.is_some())
    }

    /// Gives a founder a new disk, on which its restore is repeated.
    pub(crate) fn wipe(&mut self, node: NodeId) {
        self.pending_formats.remove(&node);
        let binding = DiskBinding::unbound(node, self.rng.next_u128());
        let state = EmptyNode { binding, shape: String::new(), restored: self.restores.get(&node).cloned() };
        self.founders.insert(node, Founder { state, cluster: None, vote: None });
    }

    /// May give the new disk of a founder an unfinished or a wrong restore.
    fn spoil_restore(&mut self, node: NodeId) {
        let restored = &mut self.founders.get_mut(&node).expect("it is a founder").state.restored;
        let Some(disk) = restored else { return };
        match self.rng.below(4) {
            0 => *restored = None,
            1 => disk.shape.push_str("another cut"),
            2 => disk.digests[0].1 = self.rng.next_u128(),
            _ => {}
        }
    }

    fn has_right_restore(&self, node: NodeId) -> bool {
        self.founders[&node].state.restored.as_ref() == self.restores.get(&node)
    }

    fn wipe_all(&mut self) {
        for node in self.nodes.clone() {
            self.wipe(node);
        }
    }

    /// Runs until a founder has created a cluster whose bound disks all exist.
    pub(crate) fn create(&mut self) -> CheckResult {
        let size = self.nodes.len().min(10) as u64;
        let steps_with_losses = if self.rng.chance(70) { self.rng.below(1500 * size) } else { 0 };
        for _ in 0..steps_with_losses {
            let node = pick(&mut self.rng, &self.nodes);
            let peer = pick(&mut self.rng, &self.nodes);
            match (self.rng.below(80 * size), self.founders[&peer].cluster) {
                (0, _) => {
                    self.wipe_all();
                    self.spoil_restore(node);
                }
                (1 | 2, _) => {
                    self.wipe(node);
                    self.spoil_restore(node);
                }
                (3..=22, Some(cluster)) => self.discover_cluster(node, cluster, self.initial_map.clone())?,
                _ => self.step()?,
            }
        }
        if !self.pending_formats.is_empty() || !self.nodes.iter().all(|node| self.has_right_restore(*node)) {
            self.wipe_all();
        }
        for _ in 0..self.rng.below(200 * size) {
            self.step()?;
            if self.keep_or_start_over() {
                return Ok(());
            }
        }
        // An order that is still on its way may create a cluster that has lost a disk, which costs one attempt.
        self.orders.append(&mut self.delayed);
        self.run_undisturbed(2, BootstrapSimulation::keep_or_start_over)
    }

    /// Lets `init` reach every bound founder that has not created the cluster yet.
    pub(crate) fn finish(&mut self) -> CheckResult {
        self.silent.clear();
        let is_done = |founder: &Founder| founder.cluster.is_some() || founder.state.binding.spec.is_none();
        self.run_undisturbed(1, |simulation| simulation.founders.values().all(is_done))
    }

    /// Whether a cluster exists with all of its disks. The operator gives up one that has already lost some.
    fn keep_or_start_over(&mut self) -> bool {
        if self.spec().is_some_and(|spec| self.has_lost_disks(spec.cluster)) {
            self.wipe_all();
        }
        self.spec().is_some()
    }

    fn has_lost_disks(&self, cluster: ClusterId) -> bool {
        self.founders.values().any(|founder| !self.clusters[&cluster].contains(&founder.state.binding.disk))
    }

    /// Takes one random step of a run of `init`, of its orders, or of a fault.
    pub(crate) fn step(&mut self) -> CheckResult {
        let node = pick(&mut self.rng, &self.nodes);
        let operator = self.rng.below(OPERATORS as u64) as usize;
        let founder = &self.founders[&node];
        match self.rng.below(60 * self.nodes.len().min(10) as u64) {
            // A crash loses only the number of a disk that is not bound yet.
            0 | 1 if founder.state.binding.spec.is_none() && founder.cluster.is_none() => self.wipe(node),
            2 | 3 => self.runs[operator] = None,
            4..=13 => self.orders.extend(take_any(&mut self.rng, &mut self.delayed)),
            _ if self.rng.chance(30) => self.deliver()?,
            _ if self.runs[operator].is_some() => self.advance(operator)?,
            _ => {
                let replaces = self.records[operator].filter(|_| self.rng.chance(70));
                self.begin(operator, replaces);
            }
        }
        Ok(())
    }

    fn run_undisturbed(&mut self, attempts: usize, is_done: impl Fn(&mut BootstrapSimulation) -> bool) -> CheckResult {
        let loss = std::mem::take(&mut self.loss);
        for _ in 0..attempts {
            let existing = self.spec().map(|spec| spec.cluster);
            self.begin(0, self.records[0].filter(|old| Some(*old) != existing && self.has_lost_disks(*old)));
            for _ in 0..self.orders.len() + ROUNDS * (2 * self.nodes.len() + 1) {
                if self.orders.is_empty() { self.advance(0) } else { self.deliver() }?;
                if is_done(self) {
                    self.loss = loss;
                    return Ok(());
                }
            }
        }
        Err(Violation {
            class: ViolationClass::Liveness,
            ..violation("`init` does not finish without faults".to_owned())
        })
    }

    fn begin(&mut self, operator: usize, replaces: Option<ClusterId>) {
        let init = Init::new(self.nodes.clone(), String::new(), Some(operator.to_string()));
        let init = if self.restores.is_empty() { init } else { init.with_restore(self.initial_map.clone()) };
        let init = init.with_record(self.records[operator], replaces);
        self.runs[operator] = Some(InitRun { init, replaces, unasked: self.nodes.clone(), answers: BTreeMap::new() });
    }

    /// Lets a run ask one founder, or decide once it has asked all.
    fn advance(&mut self, operator: usize) -> CheckResult {
        let Some(run) = &mut self.runs[operator] else { return Ok(()) };
        if let Some(node) = take_any(&mut self.rng, &mut run.unasked) {
            if !self.rng.chance(self.loss) && !self.silent.contains(&node) {
                run.answers.insert(node, self.founders[&node].answer());
            }
            return Ok(());
        }
        run.unasked.clone_from(&self.nodes);
        let replaces = run.replaces;
        let cluster = match run.init.step(std::mem::take(&mut run.answers)) {
            InitStep::Wait(_) => return Ok(()),
            InitStep::Send(orders) => {
                self.orders.extend(orders);
                return Ok(());
            }
            InitStep::Refuse(_) => {
                self.runs[operator] = None;
                return Ok(());
            }
            InitStep::Create(spec, orders) => {
                for EmptyNode { binding, restored, .. } in orders.iter().map(|order| &order.seen) {
                    if restored.as_ref() != self.restores.get(&binding.node) {
                        return Err(violation(format!(
                            "`init` accepts {} with the restore {restored:?}",
                            binding.node
                        )));
                    }
                }
                let disks = orders.iter().map(|order| order.seen.binding.disk).collect();
                self.clusters.entry(spec.cluster).or_insert(disks);
                self.orders.extend(orders);
                spec.cluster
            }
            InitStep::Done(cluster) => {
                self.runs[operator] = None;
                cluster
            }
        };
        // A run may only overwrite the operator's record of another cluster if it was asked to replace that one.
        match self.records[operator].replace(cluster) {
            Some(old) if old != cluster && Some(old) != replaces => Err(violation(format!(
                "`init` has replaced the recorded cluster {old} by {cluster} without being told to"
            ))),
            _ => Ok(()),
        }
    }

    fn deliver(&mut self) -> CheckResult {
        let Some(order) = take_any(&mut self.rng, &mut self.orders) else { return Ok(()) };
        if self.rng.chance(3 * self.loss) {
            self.delayed.push(order.clone());
        }
        let node = order.seen.binding.node;
        let founder = self.founders.get_mut(&node).expect("orders go to founders");
        // A crash before the write is durable has the same effect as a lost order.
        if founder.cluster.is_some() || self.rng.chance(3 * self.loss) {
            return Ok(());
        }
        match founder.state.on_order(order) {
            Some(FounderAction::Store(binding)) => founder.state.binding = binding,
            Some(FounderAction::Create(spec)) => {
                self.format(node, spec.cluster, self.initial_map.clone());
                self.give_vote(node, spec)?;
            }
            None => {}
        }
        Ok(())
    }

    /// Lets a founder that has no data find a member of `cluster` with this map.
    pub(crate) fn discover_cluster(&mut self, node: NodeId, cluster: ClusterId, map: ClusterMap) -> CheckResult {
        let founder = &self.founders[&node];
        if founder.cluster.is_some() {
            return Ok(());
        }
        match founder.state.on_cluster(cluster, &map) {
            JoinMode::Founder(spec) => self.give_vote(node, spec)?,
            JoinMode::WithoutVote => {}
            JoinMode::Removed => return Ok(()),
            JoinMode::NewNode => return Err(violation(format!("the founder {node} is treated as a new node"))),
        }
        self.format(node, cluster, map);
        Ok(())
    }

    fn format(&mut self, node: NodeId, cluster: ClusterId, map: ClusterMap) {
        let founder = self.founders.get_mut(&node).expect("it is a founder");
        founder.cluster = Some(cluster);
        self.pending_formats.insert(node, PendingFormat { binding: founder.state.binding.clone(), map });
    }

    fn give_vote(&mut self, node: NodeId, spec: ClusterSpec) -> CheckResult {
        let cluster = spec.cluster;
        if !self.has_right_restore(node) {
            return Err(violation(format!("{node} votes with the restore {:?}", self.founders[&node].state.restored)));
        }
        if let Some(other) = self.spec().filter(|other| **other != spec) {
            return Err(violation(format!("two clusters: {node} creates {spec:?} beside {other:?}")));
        }
        let founder = self.founders.get_mut(&node).expect("it is a founder");
        if !self.clusters.get(&cluster).is_some_and(|disks| disks.contains(&founder.state.binding.disk)) {
            return Err(violation(format!("{node} votes in {cluster}, which was not recorded with its disk")));
        }
        founder.vote = Some(spec);
        Ok(())
    }
}

/// A violation of the safety of a cluster's creation.
pub(crate) fn violation(text: String) -> Violation {
    Violation { checker: "bootstrap", class: ViolationClass::Safety, text }
}

fn take_any<T>(rng: &mut Rng, items: &mut Vec<T>) -> Option<T> {
    (!items.is_empty()).then(|| items.swap_remove(rng.below(items.len() as u64) as usize))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shape::ClusterShape;

    #[test]
    fn every_seed_ends_with_one_cluster() {
        for seed in 0..100 {
            let shape = ClusterShape::draw(&mut Rng::new(seed), 1 + seed as u16 % 3);
            let restore = |node| {
                let digests = shape.groups_on(node).into_iter().map(|group| (group, 7)).collect();
                RestoredDisk { node, shape: String::new(), digests }
            };
            let restores = if seed % 2 == 0 { Vec::new() } else { shape.nodes().into_iter().map(restore).collect() };
            let mut simulation = BootstrapSimulation::new(shape.cluster(), restores, Rng::new(seed));
            assert_eq!(simulation.create(), Ok(()), "seed {seed}");
            assert_eq!(simulation.pending_formats.len(), 1, "the others are left to the world");
            assert_eq!(simulation.finish(), Ok(()), "seed {seed}");
            assert!(simulation.founders.values().all(|founder| founder.vote.is_some()), "seed {seed}");
        }
    }
}
