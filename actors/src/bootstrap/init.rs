//! The decisions of `drachma cluster init`.
//!
//! The *record* is the cluster id that `init` has stored. A node's *shape* is the part of its configuration that never
//! changes once the cluster exists. A founder is *bound* once its disk stores the [`ClusterSpec`] of the cluster that
//! it is to create; it remains empty until it is ordered to create it.

use std::collections::BTreeMap;

use drachma_protocol::ids::{ClusterId, GroupId, NodeId};
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::planted::planted;
use drachma_protocol::wire::checksum;

use super::node::{ClusterSpec, EmptyNode, InitOrder};
use super::restore;

/// The state that a founder, a node of the initial cluster, reports.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum FounderState {
    Empty(EmptyNode),
    /// It belongs to this cluster.
    Member(ClusterId),
}

/// The next step of `init`. After any step but the last, `init` asks all founders again.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum InitStep {
    /// Pause, because these founders have not answered.
    Wait(Vec<NodeId>),
    /// Send these orders, if any. They may be lost, delayed or duplicated.
    Send(Vec<InitOrder>),
    /// Record this cluster's id durably, and only then send the orders, which create it.
    Create(ClusterSpec, Vec<InitOrder>),
    /// The cluster exists, and no founder that has answered needs an order. Record its id.
    Done(ClusterId),
    Refuse(InitRefusal),
}

/// Why `init` creates no cluster.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum InitRefusal {
    /// All founders are empty, but this cluster is recorded.
    Recorded(ClusterId),
    /// This founder still belongs to the cluster that is to be replaced.
    NotEmpty(NodeId, ClusterId),
    /// A founder belongs to another cluster than the record or another founder says.
    OtherCluster { node: NodeId, found: ClusterId, expected: ClusterId },
    /// This founder has another configuration, with this shape.
    OtherShape(NodeId, String),
    /// These founders of a restored cluster have no finished restore.
    NotRestored(Vec<NodeId>),
    /// This founder's disk was restored for another configuration, with this shape.
    OtherRestore(NodeId, String),
    /// These two founders have restored different states of a group.
    UnequalRestores(GroupId, [NodeId; 2]),
}

/// One run of `init`. Only one at a time may use a record.
#[derive(Clone, Debug)]
pub struct Init {
    founders: Vec<NodeId>,
    shape: String,
    users: Option<String>,
    /// The first map, if the cluster is restored from a backup.
    restored: Option<ClusterMap>,
    recorded: Option<ClusterId>,
    replaces: Option<ClusterId>,
    previous: BTreeMap<NodeId, FounderState>,
}

impl Init {
    /// A run for the nodes of `founders`, which must all have this shape.
    pub fn new(mut founders: Vec<NodeId>, shape: String, users: Option<String>) -> Init {
        founders.sort_unstable();
        Init { founders, shape, users, restored: None, recorded: None, replaces: None, previous: BTreeMap::new() }
    }

    /// Requires that the founders have restored the data groups of the cluster's first `map`.
    #[must_use]
    pub fn with_restore(self, map: ClusterMap) -> Init {
        Init { restored: Some(map), ..self }
    }

    /// Adds the id in the record, and that of a cluster which the operator has given up.
    #[must_use]
    pub fn with_record(self, recorded: Option<ClusterId>, replaces: Option<ClusterId>) -> Init {
        let recorded = if recorded == replaces { None } else { recorded };
        Init { recorded, replaces, ..self }
    }

    /// Decides on the answers to one round of questions, all of which were asked after the previous step.
    pub fn step(&mut self, answers: BTreeMap<NodeId, FounderState>) -> InitStep {
        let step = self.decide(&answers).unwrap_or_else(InitStep::Refuse);
        if let InitStep::Create(spec, _) = &step {
            self.recorded = Some(spec.cluster);
            // The abandoned cluster may only have been bound, never created. The same disks then yield the same id
            // again, and its members must not be refused.
            self.replaces = None;
        }
        self.previous = answers;
        step
    }

    fn decide(&self, answers: &BTreeMap<NodeId, FounderState>) -> Result<InitStep, InitRefusal> {
        let mut empty = Vec::new();
        let mut silent = Vec::new();
        let mut existing = None;
        for node in &self.founders {
            match answers.get(node) {
                Some(FounderState::Empty(founder)) => empty.push(founder),
                Some(FounderState::Member(found)) => existing = Some(self.check_member(*node, *found, existing)?),
                None => silent.push(*node),
            }
        }

        if let Some(cluster) = existing {
            // A founder whose configuration was edited since it was bound takes the right one from its peers instead.
            empty.retain(|founder| founder.binding.spec_of(cluster).is_some_and(|bound| bound.shape == founder.shape));
            return Ok(if empty.is_empty() { InitStep::Done(cluster) } else { InitStep::Send(create_orders(&empty)) });
        }

        if let Some(other) = empty.iter().find(|founder| founder.shape != self.shape) {
            return Err(InitRefusal::OtherShape(other.binding.node, other.shape.clone()));
        }
        restore::check(self.restored.as_ref(), &empty)?;
        if !silent.is_empty() || empty.is_empty() {
            return Ok(InitStep::Wait(silent));
        }
        // A founder never returns to an earlier state, so two equal rounds show all founders at one instant.
        if *answers != self.previous {
            return Ok(InitStep::Send(Vec::new()));
        }
        self.bind_or_create(empty)
    }

    fn check_member(&self, node: NodeId, found: ClusterId, other: Option<ClusterId>) -> Result<ClusterId, InitRefusal> {
        match self.recorded.or(other) {
            _ if self.replaces == Some(found) => Err(InitRefusal::NotEmpty(node, found)),
            Some(expected) if expected != found => Err(InitRefusal::OtherCluster { node, found, expected }),
            _ => Ok(found),
        }
    }

    fn bind_or_create(&self, founders: Vec<&EmptyNode>) -> Result<InitStep, InitRefusal> {
        // As random as the disks' numbers. Runs that see the same disks and shape work on the same cluster.
        let disks = founders.iter().map(|founder| founder.binding.disk);
        let cluster = ClusterId::tagged(disks.fold(checksum(self.shape.as_bytes()).into(), u128::wrapping_add));
        let recorded = planted!(Bug::InitIgnoresRecord => None, else self.recorded);
        if let Some(recorded) = recorded.filter(|recorded| *recorded != cluster) {
            return Err(InitRefusal::Recorded(recorded));
        }
        // Runs may bring different users, so the first founder decides between them.
        let Some(spec) = founders[0].binding.spec_of(cluster) else {
            let restored = self.restored.iter().flat_map(ClusterMap::data_groups).map(|fact| fact.group).collect();
            let spec = ClusterSpec { cluster, shape: self.shape.clone(), users: self.users.clone(), restored };
            return Ok(InitStep::Send(bind_orders(&founders[..1], &spec)));
        };
        let mut unbound = founders.clone();
        unbound.retain(|founder| founder.binding.spec.as_ref() != Some(spec));
        if unbound.is_empty() {
            return Ok(InitStep::Create(spec.clone(), create_orders(&founders)));
        }
        Ok(InitStep::Send(bind_orders(&unbound, spec)))
    }
}

fn bind_orders(founders: &[&EmptyNode], spec: &ClusterSpec) -> Vec<InitOrder> {
    founders.iter().map(|founder| InitOrder { seen: (*founder).clone(), bind: Some(spec.clone()) }).collect()
}

/// Orders each founder to create the cluster to which it is bound.
fn create_orders(founders: &[&EmptyNode]) -> Vec<InitOrder> {
    founders.iter().map(|founder| InitOrder { seen: (*founder).clone(), bind: None }).collect()
}
