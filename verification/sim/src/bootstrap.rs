//! The first phase of every run: empty nodes and racing runs of the real `init` create the cluster.
//!
//! Messages are lost, duplicated and reordered, `init` is killed, and founders crash or lose their disks. No role runs
//! yet, so a group counts as begun once all of its founders have a vote. The phase has its own random numbers, and ends
//! with every founder voting in one cluster, which is the state in which the world starts its nodes. It checks that:
//!
//! - all disks with a vote have the same charter;
//! - a disk has a vote only if it was bound to that cluster when its id was recorded;
//! - a record changes only if the operator has asked for that;
//! - without further faults, one more `init` finishes, unless a disk was lost after an id was recorded.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::bootstrap::{Action, Admission, Answer, Binding, Charter, EmptyNode, Init, Order, Step};
use drachma_protocol::ids::{ClusterId, NodeId, ReplicaId};
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::rng::Rng;

use crate::checkers::{Class, Violation};
use crate::draw::pick;

/// The number of machines from which `init` runs, each with its own record and users.
const OPERATORS: usize = 3;
/// More rounds than an undisturbed `init` needs.
const ROUNDS: usize = 10;

type Checked = Result<(), String>;

struct Founder {
    state: EmptyNode,
    cluster: Option<ClusterId>,
    /// The charter under which it may begin its groups.
    vote: Option<Charter>,
}

impl Founder {
    fn answer(&self) -> Answer {
        self.cluster.map_or_else(|| Answer::Empty(self.state.clone()), Answer::Member)
    }
}

struct Run {
    init: Init,
    replaces: Option<ClusterId>,
    unasked: Vec<NodeId>,
    answers: BTreeMap<NodeId, Answer>,
}

struct Site<'a> {
    first: &'a ClusterMap,
    nodes: Vec<NodeId>,
    rng: Rng,
    /// The percentage of lost answers. Three times as many orders are lost, and as many are duplicated.
    loss: u64,
    founders: BTreeMap<NodeId, Founder>,
    runs: [Option<Run>; OPERATORS],
    records: [Option<ClusterId>; OPERATORS],
    orders: Vec<Order>,
    /// Copies of orders that arrive much later.
    delayed: Vec<Order>,
    /// The map of each cluster that was ever recorded, and the disks that were bound to it then.
    clusters: BTreeMap<ClusterId, (ClusterMap, BTreeSet<u128>)>,
}

/// Creates the cluster with the map `first`.
pub(crate) fn create(first: &ClusterMap, seed: u64) -> Result<(), Violation> {
    let violation = |class, text| Violation { checker: "bootstrap", class, text };
    let mut site = Site::new(first, Rng::new(seed));
    match site.suffer().and_then(|()| site.heal()) {
        Ok(()) if site.founders.values().all(|founder| founder.vote.is_some()) => Ok(()),
        Ok(()) => Err(violation(Class::Liveness, "`init` does not finish without faults".to_owned())),
        Err(text) => Err(violation(Class::Safety, text)),
    }
}

impl Site<'_> {
    fn new(first: &ClusterMap, mut rng: Rng) -> Site<'_> {
        let mut site = Site {
            first,
            nodes: first.nodes.iter().map(|fact| fact.node).collect(),
            loss: pick(&mut rng, &[0, 2, 10]),
            rng,
            founders: BTreeMap::new(),
            runs: Default::default(),
            records: Default::default(),
            orders: Vec::new(),
            delayed: Vec::new(),
            clusters: BTreeMap::new(),
        };
        site.empty_all();
        site
    }

    fn empty(&mut self, node: NodeId) {
        let state = EmptyNode { binding: Binding::unbound(node, self.rng.next_u128()), shape: String::new() };
        self.founders.insert(node, Founder { state, cluster: None, vote: None });
    }

    fn empty_all(&mut self) {
        for node in self.nodes.clone() {
            self.empty(node);
        }
    }

    fn suffer(&mut self) -> Checked {
        let size = self.nodes.len().min(10) as u64;
        let loses_disks = self.rng.chance(70);
        let longest = if loses_disks { 1500 } else { 60 };
        for _ in 0..self.rng.below(longest * size) {
            let node = pick(&mut self.rng, &self.nodes);
            let operator = self.rng.below(OPERATORS as u64) as usize;
            match self.rng.below(80 * size) {
                0 if loses_disks => self.empty_all(),
                1 | 2 if loses_disks => self.empty(node),
                // A crash loses only the number of a disk that is not bound yet.
                3 | 4
                    if self.founders[&node].state.binding.charter.is_none()
                        && self.founders[&node].cluster.is_none() =>
                {
                    self.empty(node);
                }
                5 | 6 => self.runs[operator] = None,
                7..=16 => self.orders.extend(take_any(&mut self.rng, &mut self.delayed)),
                17..=36 => self.ask_peer(node)?,
                _ if self.rng.chance(30) => self.deliver()?,
                _ if self.runs[operator].is_some() => self.advance(operator)?,
                _ => {
                    let replaces = self.records[operator].filter(|_| loses_disks && self.rng.chance(70));
                    self.begin(operator, replaces);
                }
            }
        }
        Ok(())
    }

    fn heal(&mut self) -> Checked {
        self.loss = 0;
        let present: BTreeSet<u128> = self.founders.values().map(|founder| founder.state.binding.disk).collect();
        let is_damaged = |cluster: &ClusterId| self.clusters[cluster].1 != present;
        let replaces = self.records[0].filter(is_damaged);
        self.orders.append(&mut self.delayed);
        let damaged: Vec<ClusterId> = self.clusters.keys().copied().filter(is_damaged).collect();
        self.deliver_all()?;
        // Replacing disks belongs to the next phase, so the operator starts over.
        if self.founders.values().any(|founder| founder.cluster.is_some_and(|cluster| damaged.contains(&cluster))) {
            self.empty_all();
        }
        self.begin(0, replaces);
        for _ in 0..ROUNDS * (self.nodes.len() + 1) {
            self.advance(0)?;
            self.deliver_all()?;
        }
        Ok(())
    }

    fn begin(&mut self, operator: usize, replaces: Option<ClusterId>) {
        let init = Init::new(self.nodes.clone(), String::new(), Some(operator.to_string()));
        let init = init.with_record(self.records[operator], replaces);
        self.runs[operator] = Some(Run { init, replaces, unasked: self.nodes.clone(), answers: BTreeMap::new() });
    }

    /// Lets a run ask one founder, or decide once it has asked all.
    fn advance(&mut self, operator: usize) -> Checked {
        let Some(run) = &mut self.runs[operator] else { return Ok(()) };
        if let Some(node) = take_any(&mut self.rng, &mut run.unasked) {
            if !self.rng.chance(self.loss) {
                run.answers.insert(node, self.founders[&node].answer());
            }
            return Ok(());
        }
        run.unasked.clone_from(&self.nodes);
        let replaces = run.replaces;
        let cluster = match run.init.step(std::mem::take(&mut run.answers)) {
            Step::Wait(_) => return Ok(()),
            Step::Send(orders) => {
                self.orders.extend(orders);
                return Ok(());
            }
            Step::Refuse(_) => {
                self.runs[operator] = None;
                return Ok(());
            }
            Step::Create(charter, orders) => {
                let disks = orders.iter().map(|order| order.seen.binding.disk).collect();
                self.clusters.entry(charter.cluster).or_insert_with(|| (self.first.clone(), disks));
                self.orders.extend(orders);
                charter.cluster
            }
            Step::Done(cluster) => {
                self.runs[operator] = None;
                cluster
            }
        };
        match self.records[operator].replace(cluster) {
            Some(old) if old != cluster && Some(old) != replaces => {
                Err(format!("`init` has replaced the recorded cluster {old} by {cluster} without being told to"))
            }
            _ => Ok(()),
        }
    }

    fn deliver_all(&mut self) -> Checked {
        while !self.orders.is_empty() {
            self.deliver()?;
        }
        Ok(())
    }

    fn deliver(&mut self) -> Checked {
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
            Some(Action::Store(binding)) => founder.state.binding = binding,
            Some(Action::Create(charter)) => self.give_vote(node, charter)?,
            None => {}
        }
        Ok(())
    }

    fn ask_peer(&mut self, node: NodeId) -> Checked {
        let peer = pick(&mut self.rng, &self.nodes);
        let (Some(cluster), None) = (self.founders[&peer].cluster, self.founders[&node].cluster) else { return Ok(()) };
        // The peer may not have heard yet that groups have begun.
        let map = if self.rng.chance(30) { self.first } else { &self.clusters[&cluster].0 };
        let founder = self.founders.get_mut(&node).expect("it is a founder");
        match founder.state.on_cluster(cluster, self.first, map) {
            Admission::Founder(charter) => self.give_vote(node, charter),
            Admission::WithoutVote if map.open_groups().any(|fact| fact.may_found() && fact.has(node)) => {
                Err(format!("{node} was emptied, and gets a map with which it may begin a group of {cluster}"))
            }
            Admission::WithoutVote => {
                founder.cluster = Some(cluster);
                Ok(())
            }
            Admission::Wait(_) => Ok(()),
            other => Err(format!("the founder {node} is treated as {other:?}")),
        }
    }

    fn give_vote(&mut self, node: NodeId, charter: Charter) -> Checked {
        let cluster = charter.cluster;
        if let Some(other) =
            self.founders.values().find_map(|other| other.vote.as_ref()).filter(|other| **other != charter)
        {
            return Err(format!("two clusters: {node} creates {charter:?} beside {other:?}"));
        }
        let founder = self.founders.get_mut(&node).expect("it is a founder");
        let recorded = self.clusters.get_mut(&cluster).filter(|(_, disks)| disks.contains(&founder.state.binding.disk));
        let (map, _) =
            recorded.ok_or_else(|| format!("{node} votes in {cluster}, which was not recorded with its disk"))?;
        founder.cluster = Some(cluster);
        founder.vote = Some(charter);
        for fact in map.groups.iter_mut().filter(|fact| fact.has(node)) {
            if fact.founders.iter().all(|member| self.founders[member].vote.is_some()) {
                fact.version = ReplicaId(fact.founders.len() as u32);
            }
        }
        Ok(())
    }
}

fn take_any<T>(rng: &mut Rng, items: &mut Vec<T>) -> Option<T> {
    (!items.is_empty()).then(|| items.swap_remove(rng.below(items.len() as u64) as usize))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shape::Shape;

    #[test]
    fn every_seed_ends_with_one_cluster() {
        for seed in 0..100 {
            let shape = Shape::draw(&mut Rng::new(seed), 1 + seed as u16 % 3);
            assert_eq!(create(&shape.cluster(), seed), Ok(()), "seed {seed}");
        }
    }
}
